//! Sandboxes the commands that non-administrators submit to run on workers. Without a sandbox, a command would have the
//! rights of the worker's system user, and could read the cluster's token and every local-folder under-store. The
//! sandbox exposes only the system's programs and the working directory, and hides other processes. If the worker runs
//! as root, the command runs as `nobody`.

use crate::launch::words;
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The start of the bubblewrap command line. The network is not isolated, because the command needs the cluster.
const ISOLATION: [&[&str]; 5] = [
    &["bwrap", "--die-with-parent", "--new-session", "--unshare-pid", "--unshare-ipc", "--cap-drop", "ALL"],
    &["--proc", "/proc"],
    &["--dev", "/dev", "--chmod", "1777", "/dev/shm"],
    &["--perms", "1777", "--tmpfs", "/tmp"],
    &["--ro-bind-try", "/sys/devices/system/cpu", "/sys/devices/system/cpu"],
];
/// The id of the user `nobody`, and of its group.
const NOBODY: u32 = 65534;
const SYSTEM: [&str; 6] = ["/usr", "/bin", "/sbin", "/lib", "/lib64", "/opt"];
/// The name prefixes of the entries in `/etc` that are visible in the sandbox, because programs need them.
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

/// Returns the command-line prefix that runs a program in the sandbox, with `folder` as its writable working directory.
/// The program can also read the system's directories and those in `programs`, except for the paths in `private`.
pub(crate) fn sandbox_words(
    programs: impl Iterator<Item = PathBuf>,
    private: &[PathBuf],
    folder: &Path,
) -> Vec<String> {
    let settings = fs::read_dir("/etc").into_iter().flatten().flatten();
    let settings =
        settings.filter(|entry| SETTINGS.iter().any(|name| entry.file_name().to_string_lossy().starts_with(name)));
    let mut visible: Vec<_> = SYSTEM.into_iter().chain(["/etc/ssl/certs"]).map(PathBuf::from).collect();
    visible.extend(settings.map(|entry| entry.path()));
    for directory in programs.filter(|path| path.is_absolute() && path.parent().is_some()) {
        if !visible.iter().any(|above| directory.starts_with(above)) {
            visible.push(directory);
        }
    }
    let private: Vec<_> = private.iter().filter_map(|path| real_path(path)).collect();
    let (directories, files): (Vec<_>, Vec<_>) = private.into_iter().partition(|path| path.is_dir());
    // Paths are compared by their real names, because links can show one directory under several names.
    let visible = visible.into_iter().filter_map(|shown| Some((shown.canonicalize().ok()?, shown)));
    let visible: Vec<_> = visible.filter(|(real, _)| !is_version_of(&files, real)).collect();
    let names_of = |path: &Path| {
        Vec::from_iter(visible.iter().filter_map(|(real, shown)| Some(shown.join(path.strip_prefix(real).ok()?))))
    };
    let mut all = Options(words(&ISOLATION.concat()));
    visible.iter().for_each(|(_, shown)| all.bind("--ro-bind-try", shown));
    // The order matters, because a mount covers all earlier mounts below it. So private files are hidden first, from
    // the top directory down, and private directories are covered last.
    for parent in files.iter().filter_map(|file| file.parent()).collect::<BTreeSet<_>>() {
        names_of(parent).iter().for_each(|shown| all.show_without(&files, parent, shown));
    }
    directories.iter().flat_map(|path| names_of(path)).for_each(|shown| all.add("--tmpfs", &[&shown]));
    all.bind("--bind", folder);
    all.add("--chdir", &[folder]);
    // If the worker runs as root, setpriv switches the command to the user `nobody`. It needs `CAP_SETUID` and
    // `CAP_SETGID` for that, and the command does not keep them. A user namespace would not be enough: the process
    // would see another uid, but still count as the owner of root's files.
    let as_nobody = format!(
        "--cap-add CAP_SETUID --cap-add CAP_SETGID -- setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups --inh-caps=-all --"
    );
    all.0.extend(if is_root() { as_nobody.as_str() } else { "--" }.split(' ').map(str::to_owned));
    all.0
}

/// If the worker runs as root, makes the sandbox user `nobody` the owner of a working directory and of its direct
/// entries.
pub(crate) fn hand_over(folder: &Path) -> io::Result<()> {
    if !is_root() {
        return Ok(());
    }
    let give = |path: &Path| std::os::unix::fs::lchown(path, Some(NOBODY), None);
    fs::read_dir(folder)?.try_for_each(|entry| give(&entry?.path()))?;
    // Let the folder's group enter it. Once `nobody` owns the folder, bubblewrap has access only as a member of that
    // group.
    fs::set_permissions(folder, fs::Permissions::from_mode(0o750))?;
    give(folder)
}

/// The command line of bubblewrap.
struct Options(Vec<String>);

impl Options {
    fn add(&mut self, option: &str, paths: &[&Path]) {
        self.0.extend([option.to_owned()].into_iter().chain(paths.iter().map(|path| path.display().to_string())));
    }

    fn bind(&mut self, option: &str, path: &Path) {
        // The parent is created explicitly, because directories that bubblewrap creates implicitly are closed to other
        // users.
        path.parent().into_iter().for_each(|parent| self.add("--dir", &[parent]));
        self.add(option, &[path, path]);
    }

    /// Hides `files` by covering their directory with a tmpfs and binding its other entries into that. A mount over the
    /// file itself would vanish when the file is rotated or replaced.
    fn show_without(&mut self, files: &[PathBuf], real: &Path, shown: &Path) {
        self.add("--tmpfs", &[shown]);
        // The tmpfs is world-readable. Leave it empty if the sandbox user `nobody` could not enter the real directory.
        if is_root() && !real.metadata().is_ok_and(|metadata| metadata.permissions().mode() & 0o001 != 0) {
            return;
        }
        for entry in
            fs::read_dir(real).into_iter().flatten().flatten().filter(|entry| !is_version_of(files, &entry.path()))
        {
            let path = shown.join(entry.file_name());
            match path.read_link() {
                Ok(target) => self.add("--symlink", &[&target, &path]),
                Err(_) => self.add("--ro-bind-try", &[&path, &path]),
            }
        }
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Resolves the links in a path. The file itself need not exist, because it is missing for a moment while it is
/// rotated.
fn real_path(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    path.canonicalize().ok().or_else(|| Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?)))
}

/// Whether `path` is one of `files`, or a rotated copy of one, such as `audit.jsonl.1.gz` for `audit.jsonl`.
fn is_version_of(files: &[PathBuf], path: &Path) -> bool {
    let rest = |file: &PathBuf| path.as_os_str().as_encoded_bytes().strip_prefix(file.as_os_str().as_encoded_bytes());
    files.iter().any(|file| matches!(rest(file), Some([] | [b'.', ..])))
}
