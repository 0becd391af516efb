//! The sandbox of a command that no administrator has written. It runs as the worker's user of the operating system, who can read the
//! cluster's token and every mounted folder. So it sees only the system's programs and its own working directory, and no other process.

use crate::launch::words;
use std::path::{Path, PathBuf};

/// Bubblewrap, without the network: the command needs the cluster.
const ISOLATION: [&str; 19] = [
    "bwrap",
    "--die-with-parent",
    "--new-session",
    "--unshare-pid",
    "--unshare-ipc",
    "--cap-drop",
    "ALL",
    "--proc",
    "/proc",
    // The user may be root, who needs no capability to write there.
    "--ro-bind",
    "/proc/sys",
    "/proc/sys",
    "--dev",
    "/dev",
    "--tmpfs",
    "/tmp",
    "--ro-bind-try",
    "/sys/devices/system/cpu",
    "/sys/devices/system/cpu",
];
const SYSTEM: [&str; 6] = ["/usr", "/bin", "/sbin", "/lib", "/lib64", "/opt"];
/// The beginnings of the names in `/etc` that programs need.
const SETTINGS: [&str; 12] = [
    "alternatives",
    "fonts",
    "group",
    "host",
    "java",
    "ld.so.",
    "localtime",
    "nsswitch.conf",
    "os-release",
    "passwd",
    "python",
    "resolv.conf",
];

/// The words that run a following program in the sandbox. `programs` are further directories that it can read, but for the `private`
/// paths in them.
pub(crate) fn sandbox_words(
    programs: impl Iterator<Item = PathBuf>,
    private: &[PathBuf],
    folder: &Path,
) -> Vec<String> {
    let settings = std::fs::read_dir("/etc").into_iter().flatten().flatten();
    let settings =
        settings.filter(|entry| SETTINGS.iter().any(|name| entry.file_name().to_string_lossy().starts_with(name)));
    let mut visible: Vec<_> = SYSTEM.into_iter().chain(["/etc/ssl/certs"]).map(PathBuf::from).collect();
    visible.extend(settings.map(|entry| entry.path()));
    for directory in programs.filter(|path| path.is_absolute() && path.parent().is_some()) {
        if !visible.iter().any(|above| directory.starts_with(above)) {
            visible.push(directory);
        }
    }
    let mut all = words(&ISOLATION);
    let mut add = |option: &str, paths: &[&Path]| {
        all.extend([option.to_owned()].into_iter().chain(paths.iter().map(|path| path.display().to_string())));
    };
    visible.iter().for_each(|path| add("--ro-bind-try", &[path, path]));
    // Links can show one directory under several names.
    for (shown, real) in visible.iter().filter_map(|path| Some((path, path.canonicalize().ok()?))) {
        for secret in private.iter().filter_map(|path| path.canonicalize().ok()) {
            match secret.strip_prefix(&real).map(|rest| shown.join(rest)) {
                Ok(path) if secret.is_dir() => add("--tmpfs", &[&path]),
                Ok(path) => add("--ro-bind", &[Path::new("/dev/null"), &path]),
                Err(_) => {}
            }
        }
    }
    add("--bind", &[folder, folder]);
    add("--chdir", &[folder]);
    add("--", &[]);
    all
}
