//! The variables that lead the command to the run. None of them affects the keys or another service of AWS.
//!
//! Those that begin with `CITIUS_RUN_` are for `sitecustomize.py`, the Python package and the jar:
//!
//! | rest of the name | value |
//! |---|---|
//! | `URL` | the gateway, as in `AWS_ENDPOINT_URL_S3` |
//! | `REPLACED_URL` | the user's own `AWS_ENDPOINT_URL_S3` |
//! | `LIBRARIES` | the Python packages that must not see that variable |
//! | `DEFAULT_URL` | the gateway for those packages, if they use the same server as the SDKs |
//! | `AWS_…` | the value that this variable has when the command starts |
//! | `MASTER`, `TOKEN_FILE` | the cache |
//! | `COUNTERS` | see `counters` |
//! | `S3A` | the jar's class for `s3a://` |

use citius_object_stores::SdkSettings;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) const S3_ENDPOINT: &str = "AWS_ENDPOINT_URL_S3";
const ANY_ENDPOINT: &str = "AWS_ENDPOINT_URL";
const S5CMD_ENDPOINT: &str = "S3_ENDPOINT_URL";
const PREFIX: &str = "CITIUS_RUN_";
/// As `CHOICES` in the hook.
const CHOICES: [&str; 6] =
    [S3_ENDPOINT, ANY_ENDPOINT, "AWS_ENDPOINT", "AWS_ACCESS_KEY_ID", "AWS_PROFILE", "AWS_CONFIG_FILE"];
/// The packages on the crate `object_store`.
const OBJECT_STORE_LIBRARIES: &str = "polars deltalake lance";
/// With these, that crate puts the bucket into the name of Amazon's host, and leaves it out for any other.
const BUCKET_IN_HOST: [&str; 2] = ["AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "AWS_S3_EXPRESS"];
const PYTHON_HOOK: &str = include_str!("sitecustomize.py");
const S3A_CLASS: &str = "org.citius.run.MappedS3AFileSystem";

/// Starts this process again without the variables of an outer run, if it has them. It would take that run for the
/// bucket's server, and its cache would fetch through itself.
pub(super) fn leave_outer_run() -> io::Result<()> {
    let outer = |name: &str| variable(&format!("{PREFIX}{name}"));
    let Some(url) = outer("URL") else { return Ok(()) };
    let default_url = outer("DEFAULT_URL");
    let mut command = Command::new(std::env::current_exe()?);
    for (name, value) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(PREFIX.as_bytes())
            || default_url.as_ref().is_some_and(|own| value == **own)
        {
            command.env_remove(name);
        } else if value == *url && [S3_ENDPOINT, S5CMD_ENDPOINT].iter().any(|own| name == *own) {
            match outer("REPLACED_URL").or_else(|| outer(ANY_ENDPOINT).filter(|_| name == S5CMD_ENDPOINT)) {
                Some(own) => command.env(name, own),
                None => command.env_remove(name),
            };
        }
    }
    Err(command.args(std::env::args_os().skip(1)).exec())
}

/// Call it first. `default_url` is the address for requests that name no endpoint in their program's code.
pub(super) fn redirect(command: &mut Command, url: &str, default_url: &str, settings: &SdkSettings) {
    // Polars, Delta and Lance refuse plain HTTP without the second.
    command.env(S3_ENDPOINT, url).env("AWS_ALLOW_HTTP", "true");
    set(command, "URL", url);
    let has_bucket_in_host =
        BUCKET_IN_HOST.into_iter().filter_map(variable).any(|value| citius_store_http::is_true(&value));
    match (variable(S3_ENDPOINT), variable(ANY_ENDPOINT), &settings.endpoint) {
        (Some(own), ..) => set(command, "REPLACED_URL", own),
        // Only a profile names the server. Delta, Lance and pyarrow ignore that, and Polars treats it as its code.
        (None, None, Some(_)) => set(command, "LIBRARIES", format!("{OBJECT_STORE_LIBRARIES} pyarrow")),
        (None, None, None) if has_bucket_in_host => set(command, "LIBRARIES", OBJECT_STORE_LIBRARIES),
        (None, _, server) => {
            set(command, "LIBRARIES", OBJECT_STORE_LIBRARIES);
            // If the code asks for the bucket in the host, the slash stays, and the gateway sees an empty name.
            set(command, "DEFAULT_URL", format!("{default_url}{}", if server.is_none() { "/" } else { "" }));
        }
    }
    // s5cmd reads only this variable, so it may have another endpoint, which it keeps.
    if variable(S5CMD_ENDPOINT).as_deref().map(|own| own.trim_end_matches('/')) == settings.endpoint.as_deref() {
        command.env(S5CMD_ENDPOINT, url);
    }
    if ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"].into_iter().any(|name| variable(name).is_some()) {
        for (name, other) in [("no_proxy", "NO_PROXY"), ("NO_PROXY", "no_proxy")] {
            match variable(name).or_else(|| variable(other)) {
                Some(hosts) if hosts == "*" => command.env(name, hosts),
                Some(hosts) => command.env(name, format!("{hosts},127.0.0.1")),
                None => command.env(name, "127.0.0.1"),
            };
        }
    }
}

/// Lets Python and the jar take part in the run. Call it last.
pub(super) fn add_hooks(command: &mut Command, home: &Path, master: &str, counters: &Path) -> io::Result<()> {
    for name in CHOICES {
        let changed = command.get_envs().find(|(own, _)| *own == name).map(|(_, value)| value.map(OsString::from));
        if let Some(value) = changed.unwrap_or_else(|| std::env::var_os(name)) {
            set(command, name, value);
        }
    }
    set(command, "MASTER", master);
    set(command, "TOKEN_FILE", home.join("token"));
    set(command, "COUNTERS", counters);
    set(command, "S3A", S3A_CLASS);
    let mut folders = write_python_hook(home)?.into_os_string();
    // An empty entry would add the working directory.
    if let Some(own) = std::env::var_os("PYTHONPATH").filter(|own| !own.is_empty()) {
        folders.extend([OsStr::new(":"), &own]);
    }
    command.env("PYTHONPATH", folders);
    Ok(())
}

/// Returns its folder. Each text has its own, because runs of two releases may share the home.
fn write_python_hook(home: &Path) -> io::Result<PathBuf> {
    let folder = home.join("python").join(&blake3::hash(PYTHON_HOOK.as_bytes()).to_hex()[..16]);
    let path = folder.join("sitecustomize.py");
    if !std::fs::read(&path).is_ok_and(|found| found == PYTHON_HOOK.as_bytes()) {
        std::fs::create_dir_all(&folder)?;
        let mut file = tempfile::NamedTempFile::new_in(&folder)?;
        file.write_all(PYTHON_HOOK.as_bytes())?;
        file.persist(path)?;
    }
    Ok(folder)
}

fn set(command: &mut Command, name: &str, value: impl AsRef<OsStr>) {
    command.env(format!("{PREFIX}{name}"), value);
}

pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
