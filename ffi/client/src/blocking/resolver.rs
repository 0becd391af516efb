//! Finds the path of the namespace for the names by which programs know a file: its URI in a store, or its path in a
//! folder of this machine. Such a folder is a POSIX mount of Citius, or is mounted in Citius.
//!
//! Invariant: an absolute path keeps its meaning in the namespace, unless it lies in a POSIX mount whose mount point the
//! namespace lacks.

use super::Client;
use crate::error::{Error, none_if_missing};
use crate::paths::mount_of;
use citius_wire::{MountInfo, PATH_BYTES_MAX, Status, shell_operand, without_file_scheme};
use rustix::io::Errno;
use std::cmp::Reverse;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

/// The type of a POSIX mount of Citius in the kernel's table.
pub const FILE_SYSTEM_TYPE: &str = "fuse.citius";
/// Has the id of the cluster, a space, and the path in the namespace.
const LOCATION_ATTRIBUTE: &str = "user.citius.location";
/// How long a list of the cluster's mounts serves further reads.
const MOUNTS_AGE_MAX: Duration = Duration::from_secs(1);
/// Schemes that name the same objects.
const SCHEME_FAMILIES: [&[&str]; 3] =
    [&["s3", "s3a", "s3n"], &["gs", "gcs"], &["abfs", "abfss", "wasb", "wasbs", "az", "azure"]];

/// Turns URIs of stores and paths in mounted folders into paths of the namespace. Use it with one cluster. It knows the
/// POSIX mounts that existed when it was made. The default knows none.
#[derive(Default)]
pub struct PathResolver {
    /// The innermost ones come first.
    folders: Vec<Folder>,
    /// The cluster's mounts, and when they were asked for. Nobody waits for the lock, which a fork may have inherited.
    mounts: Mutex<Option<(Instant, Arc<[MountInfo]>)>>,
}

/// A POSIX mount. Its answers are asked for outside of the cells, so that a fork never inherits a locked one.
struct Folder {
    dir: PathBuf,
    /// The directory of the namespace that it shows.
    root: OnceLock<String>,
    /// Whether the namespace has the path `dir` too.
    is_in_namespace: OnceLock<bool>,
}

/// The directories of this machine at which Citius is mounted. See proc_pid_mountinfo(5).
pub fn mounted_directories() -> Vec<PathBuf> {
    let all = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    let kind = format!(" - {FILE_SYSTEM_TYPE} ");
    let unescape =
        |dir: &str| dir.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\");
    let directory = |line: &str| Some(unescape(line.split(' ').nth(4)?).into());
    String::from_utf8_lossy(&all).lines().filter(|line| line.contains(&kind)).filter_map(directory).collect()
}

impl PathResolver {
    /// Reads the kernel's table of mounts.
    pub fn of_this_machine() -> Self {
        let mut directories = mounted_directories();
        directories.sort_by(|one, other| other.cmp(one));
        let folder = |dir| Folder { dir, root: OnceLock::new(), is_in_namespace: OnceLock::new() };
        Self { folders: directories.into_iter().map(folder).collect(), ..Self::default() }
    }

    /// Whether [`PathResolver::resolve`] may change this text. This makes no system call.
    pub fn may_change(&self, text: &str) -> bool {
        if text.starts_with('/') { self.folder_of(text.as_ref()).is_some() } else { !is_of_citius(text) }
    }

    /// The POSIX mount in which a path of this machine lies.
    pub fn mount_point(&self, text: &str) -> Option<&Path> {
        let is_path = split_uri(text).is_none();
        Some(&self.folder_of(&local_path(text).filter(|_| is_path)?)?.dir)
    }

    /// Replaces each URI of a store, and each path in a mounted folder, by its path in the namespace. Wildcards stay.
    ///
    /// # Errors
    /// `InvalidArgument` for a URI that no mount has, or that buckets on several servers have, and for a path in the
    /// POSIX mount of another cluster. `TimedOut` if a POSIX mount does not answer.
    pub fn resolve<'a>(&self, client: &Client, texts: impl IntoIterator<Item = &'a mut String>) -> Result<(), Error> {
        self.resolve_with(client, texts, None)
    }

    /// As [`PathResolver::resolve`], but with a list of the mounts that is up to a second old, if that has the URI. A change
    /// must not use it, because another store may have been mounted at that path meanwhile.
    ///
    /// # Errors
    /// As [`PathResolver::resolve`].
    pub fn resolve_for_reading(&self, client: &Client, text: &mut String) -> Result<(), Error> {
        let earlier = self.mounts.try_lock().ok().and_then(|earlier| earlier.clone());
        let recent = earlier.filter(|(asked, _)| asked.elapsed() < MOUNTS_AGE_MAX);
        self.resolve_with(client, [text], recent.as_ref().map(|(_, mounts)| &**mounts))
    }

    fn resolve_with<'a>(
        &self,
        client: &Client,
        texts: impl IntoIterator<Item = &'a mut String>,
        recent: Option<&[MountInfo]>,
    ) -> Result<(), Error> {
        let mut current = None;
        let mut find = |uri: &str| {
            if let Some(path) = recent.and_then(|mounts| path_of_uri(mounts, uri).ok()?) {
                return Ok(Some(path));
            }
            let mounts = current.take().map_or_else(|| self.ask_for_mounts(client), Ok)?;
            path_of_uri(current.insert(mounts), uri)
        };
        for text in texts.into_iter().filter(|text| self.may_change(text)) {
            let found = if split_uri(text.trim_start()).is_some() {
                Some(find(text)?.ok_or_else(|| not_mounted(text))?)
            } else if let Some(path) = local_path(text) {
                let is_server_here = client.master().parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
                match self.folder_of(&path) {
                    Some(folder) => folder.resolve(client, &path, text.starts_with('/'))?,
                    None if is_server_here => find(&format!("file:{}", path.display()))?,
                    None => None,
                }
            } else {
                None
            };
            if let Some(path) = found {
                // A slash at the end asks for a directory.
                *text = if text.ends_with('/') && !path.ends_with('/') { path + "/" } else { path };
            }
        }
        Ok(())
    }

    fn ask_for_mounts(&self, client: &Client) -> Result<Arc<[MountInfo]>, Error> {
        let (asked, mounts) = (Instant::now(), Arc::<[MountInfo]>::from(client.mounts()?));
        if let Ok(mut earlier) = self.mounts.try_lock() {
            *earlier = Some((asked, Arc::clone(&mounts)));
        }
        Ok(mounts)
    }

    fn folder_of(&self, path: &Path) -> Option<&Folder> {
        self.folders.iter().find(|folder| path.starts_with(&folder.dir))
    }
}

impl Folder {
    fn resolve(&self, client: &Client, path: &Path, is_absolute: bool) -> Result<Option<String>, Error> {
        let dir = self.dir.to_string_lossy();
        if is_absolute && self.is_in_namespace.get().is_none() {
            let _ = self.is_in_namespace.set(none_if_missing(client.stat(&dir)).map_or(true, |found| found.is_some()));
        }
        if is_absolute && self.is_in_namespace.get() == Some(&true) {
            return Ok(None);
        }
        if self.root.get().is_none() {
            let has_failed = || Error::new(Status::Unavailable, format!("the mount at {dir} fails; its log says why"));
            let _ = self.root.set(client.path_in_mount(&self.dir)?.ok_or_else(has_failed)?);
        }
        Ok(self
            .root
            .get()
            .zip(path.strip_prefix(&self.dir).ok().and_then(Path::to_str))
            .map(|(root, rest)| join(root, rest)))
    }
}

impl Client {
    /// The path in the namespace of a file or directory in a POSIX mount of this machine. `None` for any other path.
    ///
    /// # Errors
    /// `TimedOut` if the mount does not answer, and `InvalidArgument` if it shows another cluster.
    pub fn path_in_mount(&self, local: &Path) -> Result<Option<String>, Error> {
        // A system call has no time limit but that of the mount.
        let (path, (answer, answered)) = (local.to_owned(), std::sync::mpsc::channel());
        std::thread::spawn(move || {
            let mut location = vec![0; 2 * PATH_BYTES_MAX];
            let length = rustix::fs::getxattr(path, LOCATION_ATTRIBUTE, &mut location[..]);
            answer.send(length.map(|length| String::from_utf8_lossy(&location[..length]).into_owned()))
        });
        let local = local.display();
        let location = match answered.recv_timeout(self.config().timeout).unwrap_or(Err(Errno::TIMEDOUT)) {
            Err(Errno::TIMEDOUT) => {
                let text =
                    format!("the mount of {local} does not answer in time; `citius cluster` or its log says why");
                return Err(Error::new(Status::TimedOut, text));
            }
            location => location.unwrap_or_default(),
        };
        let Some((cluster, path)) = location.split_once(' ') else { return Ok(None) };
        if cluster != self.cluster()?.cluster.to_string() {
            let master = self.master();
            return Err(invalid(format!(
                "{local} is in a mount of the cluster {cluster}, not of {master}: connect to that one"
            )));
        }
        Ok(Some(path.to_owned()))
    }
}

fn is_of_citius(text: &str) -> bool {
    text.is_empty() || text.split_once(':').is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("citius"))
}

/// The absolute form of a path of this machine. That of a relative path has no link in its existing directories. `None`
/// if it has a `..` that only the kernel could follow.
fn local_path(text: &str) -> Option<PathBuf> {
    let mut path = std::path::absolute(text).ok()?;
    if !text.starts_with('/') {
        let directories = path.ancestors().skip(usize::from(path.file_name().is_some()));
        let mut resolved =
            directories.filter_map(|dir| Some(dir.canonicalize().ok()?.join(path.strip_prefix(dir).ok()?)));
        path = resolved.next()?.components().collect();
    }
    (path.to_str().is_some() && path.iter().all(|name| name != "..")).then_some(path)
}

/// Splits a URI into the first scheme of its family, and the rest.
fn split_uri(text: &str) -> Option<(String, &str)> {
    if text.starts_with("file:/") {
        return Some(("file".to_owned(), without_file_scheme(text)));
    }
    let is_scheme = |scheme: &str| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-".contains(&byte));
    let (scheme, rest) = text.split_once("://").filter(|(scheme, _)| is_scheme(scheme))?;
    let scheme = scheme.to_ascii_lowercase();
    let family = SCHEME_FAMILIES.iter().find(|family| family.contains(&scheme.as_str()));
    Some((family.map_or(scheme, |family| family[0].to_owned()), rest))
}

/// Chooses as the S3 endpoint does: the mount with the longest prefix, then a writable one, then the first by path.
fn path_of_uri(mounts: &[MountInfo], uri: &str) -> Result<Option<String>, Error> {
    let Some((scheme, location)) = split_uri(uri) else {
        return Err(invalid("a URI cannot begin with a space".to_owned()));
    };
    // It would lead out of the mount.
    if location.split('/').any(|name| name == "..") {
        return Err(invalid("a URI cannot have the name `..`".to_owned()));
    }
    let mut found = Vec::from_iter(mounts.iter().filter_map(|mount| {
        let folder = mount.uri.starts_with('/').then(|| ("file".to_owned(), mount.uri.as_str()));
        let (_, top) = folder.or_else(|| split_uri(&mount.uri)).filter(|(own, _)| *own == scheme)?;
        let top = top.trim_end_matches('/');
        let rest = location.strip_prefix(top).filter(|rest| rest.is_empty() || rest.starts_with('/'));
        // `hf://` has all repositories.
        let path = join(&mount.path, if top.is_empty() && scheme != "file" { location } else { rest? });
        (mount_of(mounts, &path)?.mount == mount.mount).then_some((Reverse(top.len()), mount, path))
    }));
    found.sort_by_key(|(length, mount, _)| (*length, mount.read_only, &mount.path));
    match found.iter().find(|(_, other, _)| other.server() != found[0].1.server()) {
        Some((.., other)) => Err(invalid(format!("the URI could be {} or {other}, on different servers", found[0].2))),
        None => Ok(found.into_iter().next().map(|(.., path)| path)),
    }
}

fn join(directory: &str, rest: &str) -> String {
    match rest.trim_start_matches('/') {
        "" => directory.to_owned(),
        rest => format!("{}/{rest}", directory.trim_end_matches('/')),
    }
}

/// Names only the bucket or server, because the rest of a URI may have a password or a signature.
fn not_mounted(uri: &str) -> Error {
    let (scheme, location) = split_uri(uri).unwrap_or_default();
    let server = location.split(['/', '?']).next().unwrap_or_default();
    let server = if scheme == "abfs" { server } else { server.rsplit('@').next().unwrap_or_default() };
    let store = if scheme == "file" { "FOLDER".to_owned() } else { format!("{scheme}://{server}") };
    invalid(format!("no mount has this URI: mount it with `citius mount add PATH {}`", shell_operand(&store)))
}

fn invalid(message: String) -> Error {
    Error::new(Status::InvalidArgument, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::MountId;

    /// Each mount is `PATH URI`, optionally followed by `ro` or an endpoint.
    fn resolve(mounts: &[&str], uri: &str) -> Result<Option<String>, Error> {
        let info = |(line, id): (&&str, _)| {
            let words = Vec::from_iter(line.split(' '));
            let endpoints = words[2..].iter().filter(|word| **word != "ro");
            MountInfo {
                mount: MountId(id),
                path: words[0].to_owned(),
                uri: words[1].to_owned(),
                options: endpoints.map(|url| ("aws_endpoint".to_owned(), url.to_string())).collect(),
                read_only: words.contains(&"ro"),
                sync_interval_ms: 0,
                traffic: Box::default(),
                attributed_paths: 0,
                holds_back: false,
                inherits_permissions: true,
                scratch: None,
                degraded_reason: None,
                is_default_root: false,
                failure: None,
            }
        };
        path_of_uri(&Vec::from_iter(mounts.iter().zip(1..).map(info)), uri)
    }

    #[test]
    fn a_uri_leads_to_the_mount_that_shows_it() {
        let mounts =
            ["/a s3://b ro", "/b s3://b/", "/b/hidden /other", "/year s3a://b/2026", "/hub hf://", "/f file:///srv"];
        for (uri, path) in [
            ("s3://b", Some("/b")),
            ("S3A://b/2026x/*.csv", Some("/b/2026x/*.csv")),
            ("s3://b/2026/d/f", Some("/year/d/f")),
            ("s3://b/hidden/f", Some("/a/hidden/f")),
            ("hf://org/model", Some("/hub/org/model")),
            ("file:/srv/x", Some("/f/x")),
            ("file:///other/x", Some("/b/hidden/x")),
            ("file:///srv2", None),
            ("s3://bb/f", None),
            ("gs://b/f", None),
        ] {
            assert_eq!(resolve(&mounts, uri).unwrap().as_deref(), path, "{uri}");
        }
    }

    #[test]
    fn a_uri_that_could_be_misread_is_refused() {
        assert!(resolve(&["/a s3://b http://one", "/b s3://b/p http://two"], "s3://b/p/f").is_err());
        assert!(resolve(&["/a s3://b"], "s3://b/../f").is_err());
        assert!(resolve(&["/a s3://b"], " s3://b/f").is_err());
        assert!(!not_mounted("sftp://user:hidden@host/f?hidden").to_string().contains("hidden"));
    }
}
