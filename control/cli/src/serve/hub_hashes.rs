//! Compares the large files of the Hugging Face Hub with their hashes, once the cluster has cached them completely.
//!
//! The Hub only has a hash of the whole file, but each worker fetches only some of the file's blocks. So the worker
//! with the first block reads the whole file as an ordinary client, and tells the master if it is wrong. The
//! file then gets a new version, of which workers serve only verified bytes.

use citius_client::raw::wire::{MountId, MountInfo};
use citius_client::{Client, Config, Endpoint, Error, File, FileKey, ReadType};
use citius_engine::CachedFiles;
use citius_hub::{EntryType, TreeEntry, URI_PREFIX, Verifier};
use citius_hub_store::SMALL_BYTES_MAX;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// How often the local worker's cache is polled for files to verify. Polling needs no network request.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The longest pause between two checks of a file that is not fully cached yet. The pause doubles after each check.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(120);
const PIECE_BYTES: usize = 1 << 20;

/// Verifies files until it is dropped.
pub(super) struct HashChecker {
    _stop: mpsc::Sender<()>,
}

#[derive(Clone, Copy)]
enum Progress {
    Due { at: Instant, pause: Duration },
    Done,
}

impl HashChecker {
    pub(super) fn start(cached: CachedFiles, endpoint: Endpoint) -> std::io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            let mut known = HashMap::new();
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                known = check_due_files(&cached, &endpoint, &known);
            }
        };
        thread::Builder::new().name("citius-hashes".to_owned()).spawn(run)?;
        Ok(Self { _stop: stop })
    }
}

/// Verifies the cached files whose check is due. Returns the updated verification state of each cached file.
fn check_due_files(
    cached: &CachedFiles,
    endpoint: &Endpoint,
    known: &HashMap<FileKey, Progress>,
) -> HashMap<FileKey, Progress> {
    // Most rounds have no file to check, and make no connection.
    let cluster = LazyCell::new(|| -> Result<(Client, Vec<MountInfo>), Error> {
        let client = Client::connect(endpoint.clone(), Config::without_leases())?;
        let mounts = client.mounts()?;
        Ok((client, mounts))
    });
    let advance = |version, mount, path: &str| {
        let pause = match known.get(&version) {
            None => POLL_INTERVAL,
            Some(Progress::Due { at, pause }) if *at <= Instant::now() => RETRY_INTERVAL_MAX.min(*pause * 2),
            Some(other) => return *other,
        };
        let checked = cluster
            .as_ref()
            .map_err(Error::clone)
            .and_then(|(client, mounts)| check(client, mounts, mount, path))
            .inspect_err(|error| tracing::debug!(%error, "cannot verify a file; will retry"));
        if matches!(checked, Ok(true)) { Progress::Done } else { Progress::Due { at: Instant::now() + pause, pause } }
    };
    let files = cached.beginning_here(URI_PREFIX, SMALL_BYTES_MAX);
    files.into_iter().map(|(version, mount, path)| (version, advance(version, mount, &path))).collect()
}

/// Returns whether a file is completely cached and matches its hash. On a mismatch, it logs an error and reports the
/// file to the master.
fn check(client: &Client, mounts: &[MountInfo], mount: MountId, store_path: &str) -> Result<bool, Error> {
    let Some(mount) = mounts.iter().find(|info| info.mount == mount) else { return Ok(false) };
    let path = format!("{}/{store_path}", mount.path);
    let file = client.open_with(&path, ReadType::NoCache)?;
    let entry =
        TreeEntry::with_attributes(EntryType::File, path.clone(), file.len(), &client.extended_attributes(&path)?);
    // Check that the path still has the version that was opened. If the repository was updated to a newer commit
    // meanwhile, the hash may belong to another version.
    if client.cached([&path].into_iter())?.files == 0 || client.stat(&path)?.version != file.info().version {
        return Ok(false);
    }
    if has_hash(&file, entry.hash())? {
        tracing::info!(path, "a cached file matches the Hub's hash");
        return Ok(true);
    }
    client.report_wrong_hash(&path)?;
    // No open finds the old version any more. This takes it from the programs that have it open too.
    drop(file.free());
    tracing::error!(
        path,
        "a cached file does not match the Hub's hash: it was dropped from the cache; restart the programs that have \
         read it"
    );
    Ok(false)
}

fn has_hash(file: &File, hash: &str) -> Result<bool, Error> {
    let mut verifier = Verifier::new(hash, file.len());
    let mut piece = vec![0; PIECE_BYTES];
    for offset in (0..file.len()).step_by(PIECE_BYTES) {
        let count = file.read_at(&mut piece, offset)?;
        verifier.update(&piece[..count]);
    }
    Ok(verifier.matches())
}
