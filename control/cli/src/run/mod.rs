//! `citius run`: runs a command whose S3 requests pass through this process.
//!
//! ```text
//!  command ──▶ gateway: checks the signature ──▶ reads: content from the cache, after a HEAD in the bucket
//!                                            └─▶ store: all else, signed again with the same keys
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `gateway` | the HTTP server |
//! | `request` | checks a request's signature, and signs it for the store |
//! | `chunks` | does the same for the chunks of an upload |
//! | `keys` | knows the command's keys, and gets those of a role for it |
//! | `memory_file` | passes secrets to other processes |
//! | `store` | sends requests to the command's own endpoint |
//! | `reads` | answers a `GetObject` from the cache |
//! | `cache` | mounts buckets in the user's cache |
//! | `environment` | the variables of the command, and `sitecustomize.py`, which adapts them to its Python libraries |
//! | `counters` | what the command has read past the gateway |
//! | `child` | the command, its signals and its exit |
//!
//! Invariant: the bucket decides every request, with the command's own keys. The cache supplies only the bytes of a
//! version that the bucket has just named. So no right, condition or listing is imitated, and no change ever waits here.
//! The Python package and the jar keep that rule: they send the HEAD themselves, and then map the bytes.

mod cache;
mod child;
mod chunks;
mod counters;
mod environment;
mod gateway;
mod keys;
mod memory_file;
mod reads;
mod request;
mod store;

use crate::args::{GlobalArgs, RunArgs};
use crate::error::CliError;
use crate::output::{counted, eprint_line, human_bytes};
use cache::Cache;
use citius_client::raw::wire::read_settings;
use citius_object_stores::SdkSettings;
use counters::Counters;
use gateway::{Gateway, Totals};
use keys::Keys;
use request::MeantServer;
use serde_json::json;
use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use store::Store;

const THREADS_MAX: usize = 4;
/// A line with this word follows the run, as those below do.
const ENDPOINT_VARIABLE_IN_TEXT: &str = "aws_endpoint_url_s3";
/// These two libraries read no variable that could redirect them safely.
const LINES_TO_ADD: [(&str, &str); 2] = [
    (
        "duckdb",
        r#"duckdb.sql(f"SET s3_endpoint='{os.environ['AWS_ENDPOINT_URL_S3'][7:]}'; SET s3_url_style='path'; SET s3_use_ssl=false")"#,
    ),
    ("pyiceberg", r#"catalog.properties["s3.endpoint"] = os.environ["AWS_ENDPOINT_URL_S3"]"#),
];

/// Runs `citius run`.
pub(crate) fn run(global: &GlobalArgs, args: &RunArgs) -> Result<ExitCode, CliError> {
    environment::leave_outer_run()?;
    let settings = SdkSettings::of_environment()
        .map_err(|reason| CliError::usage(format!("cannot cache the command's S3 requests: {reason}")))?;
    let settings = Arc::new(settings);
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let ((listener, url), (default_listener, default_url)) = (listen()?, listen()?);
    let mut command = Command::new(&args.command[0]);
    environment::redirect(command.args(&args.command[1..]), &url, &default_url, &settings);
    let mut keys = Keys::new(Arc::clone(&settings))?;
    runtime.block_on(keys.redirect(&mut command, &url))?;

    let (meant, meant_by_default) = match (environment::variable(environment::S3_ENDPOINT), &settings.endpoint) {
        (Some(_), _) => (MeantServer::Known, MeantServer::Known),
        (None, None) => (MeantServer::KnownIfSigned, MeantServer::KnownWithBucket),
        (None, Some(_)) => (MeantServer::Unknown, MeantServer::Known),
    };
    let (store, cache) = (Store::new(settings)?, runtime.block_on(async { Cache::find_or_start(global, args) })?);
    let counters = Counters::new(&cache.home)?;
    environment::add_hooks(&mut command, &cache.home, &cache.endpoint.master, counters.path())?;
    let gateway = Arc::new(Gateway::new(store, cache, keys));
    for (listener, meant) in [(listener, meant), (default_listener, meant_by_default)] {
        let listener = runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
        runtime.spawn(Arc::clone(&gateway).accept(listener, meant));
    }
    let status = child::run(&mut command)?;
    let totals = runtime.block_on(gateway.totals(counters.finish()));
    runtime.block_on(gateway.cache.withdraw_keys());
    citius_rpc::end_runtime(runtime);

    if !global.quiet {
        print_totals(global, &totals);
    }
    let text = program_text(&args.command);
    if !global.quiet && !global.json && !text.contains(ENDPOINT_VARIABLE_IN_TEXT) {
        for (library, line) in LINES_TO_ADD.into_iter().filter(|(library, _)| text.contains(library)) {
            eprint_line!("citius: {library} reads past the cache; to change that, add this line:\n  {line}");
        }
    }
    match totals.failure() {
        Some(error) if status.success() => return Err(error),
        Some(error) => error.report(global.json),
        None => {}
    }
    Ok(child::exit_like(status))
}

/// Returns a listener and its URL.
fn listen() -> std::io::Result<(TcpListener, String)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    listener.set_nonblocking(true)?;
    let url = format!("http://{}", listener.local_addr()?);
    Ok((listener, url))
}

/// The words of the command, and the text of the small files that they name, in lower case. Modules that these import
/// are not seen.
fn program_text(command: &[OsString]) -> String {
    let is_file = |word: &&OsString| std::fs::metadata(word).is_ok_and(|found| found.is_file());
    let scripts =
        command.iter().filter(is_file).filter_map(|file| std::fs::File::open(file).and_then(read_settings).ok());
    let words = command.iter().map(|word| word.to_string_lossy().into_owned());
    Vec::from_iter(words.chain(scripts)).join("\n").to_lowercase()
}

/// Prints to standard error, also as JSON, because standard output is the command's.
fn print_totals(global: &GlobalArgs, totals: &Totals) {
    let Totals { read_bytes, saved_bytes, uncached_reads, uncached_reason, .. } = totals;
    if global.json {
        let totals = json!({
            "read_bytes": read_bytes,
            "saved_bytes": saved_bytes,
            "uncached_reads": uncached_reads,
            "uncached_reason": uncached_reason,
        });
        return eprint_line!("{totals}");
    }
    let uncached = uncached_reason.as_deref().map(|reason| {
        format!("; {} bypassed it: {}", counted(*uncached_reads, "read"), crate::output::escape_unprintable(reason))
    });
    let (saved, read) = (human_bytes(*saved_bytes), human_bytes(*read_bytes));
    eprint_line!("citius: saved {saved} of the {read} read through the cache{}", uncached.unwrap_or_default());
}
