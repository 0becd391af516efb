//! Decides which path serves a key of a bucket. There is no I/O here.
//!
//! 1. If a mount has the URI `s3://NAME` or `s3://NAME/PREFIX`, `NAME` is a *real name*. Its keys are those of the
//!    real bucket, and only the mounts of that bucket serve them.
//! 2. Any other name is the directory `/NAME`. Its keys are served if they are in a mount, but in the mount at `/` only
//!    if the administrator has allowed that.
//!
//! Invariant: a key that these rules do not serve is refused, and the refusal says how to mount it.

use citius_client::{MountInfo, NamespacePath, Status};
use citius_wire::{Failure, MountId, shell_operand, shell_word};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The schemes of the stores that S3 clients can use directly, each with the name of its service.
const SCHEMES: [(&str, &str); 5] = [("s3", "s3"), ("s3a", "s3"), ("gs", "gs"), ("gcs", "gs"), ("oss", "oss")];

/// The routes that follow from the mounts at one moment.
pub(crate) struct Routes {
    /// All mounts, by their mount points.
    mounts: HashMap<String, Mount>,
    /// The mounts of each real name, the preferred one first.
    real: BTreeMap<String, Vec<Part>>,
    /// Whether the directories of the mount at `/` are buckets.
    serves_root: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    pub(crate) path: NamespacePath,
    pub(crate) id: MountId,
    pub(crate) is_read_only: bool,
    /// See [`MountInfo::bucket`]. It is shared, because each request clones its mount.
    pub(crate) bucket: Option<Arc<str>>,
}

/// A mount of a real bucket, or of a prefix in it.
struct Part {
    mount: Mount,
    /// Empty, or with a slash at its end.
    prefix: String,
    /// The service, and [`MountInfo::server`].
    server: String,
}

/// The directory that has the keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// Empty, or with a slash at its end.
    pub(crate) prefix: String,
    pub(crate) directory: NamespacePath,
    pub(crate) mount: Mount,
}

/// Returns the name of the bucket that a mount's URI names, if S3 clients reach it by that name.
pub fn real_name(uri: &str) -> Option<&str> {
    split(uri).map(|(_, bucket, _)| bucket)
}

/// Splits a URI into service, bucket and prefix.
fn split(uri: &str) -> Option<(&'static str, &str, &str)> {
    let (scheme, rest) = uri.split_once("://")?;
    let (_, service) = SCHEMES.into_iter().find(|(own, _)| scheme.eq_ignore_ascii_case(own))?;
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    Some((service, bucket, prefix.trim_end_matches('/')))
}

impl Route {
    /// The path of a key that this route serves, as text that is not validated yet.
    pub(crate) fn path_of(&self, key: &str) -> String {
        let rest = key.strip_prefix(&self.prefix).unwrap_or_default();
        format!("{}/{rest}", self.directory.as_str().trim_end_matches('/'))
    }

    /// A directory that belongs to the route's mount as long as the route is right. One stat checks that.
    pub(crate) fn anchor(&self) -> &NamespacePath {
        // The root is always there, but a directory in it is a bucket only while it exists.
        if self.mount.path.is_root() { &self.directory } else { &self.mount.path }
    }

    /// Whether it agrees with rule 2, which puts all keys of a bucket below `/BUCKET`.
    pub(crate) fn is_in_directory(&self, bucket: &str) -> bool {
        self.path_of(&self.prefix) == format!("/{bucket}/{}", self.prefix)
    }
}

impl Mount {
    fn route(&self, prefix: &str, directory: NamespacePath) -> Route {
        Route { prefix: prefix.to_owned(), directory, mount: self.clone() }
    }
}

impl Part {
    fn route(&self) -> Route {
        self.mount.route(&self.prefix, self.mount.path.clone())
    }

    /// The prefix without its slash counts too, because clients ask whether it is an object before they list it.
    fn has(&self, key: &str) -> bool {
        key.starts_with(&self.prefix) || self.prefix.strip_suffix('/') == Some(key)
    }
}

impl Routes {
    pub(crate) fn new(infos: &[MountInfo], serves_root: bool) -> Self {
        let mut routes = Self { mounts: HashMap::new(), real: BTreeMap::new(), serves_root };
        for info in infos {
            let Ok(path) = NamespacePath::parse(&info.path) else { continue };
            let mount =
                Mount { path, id: info.mount, is_read_only: info.read_only, bucket: info.bucket().map(Arc::from) };
            if let Some((service, bucket, prefix)) = split(&info.uri) {
                let server = format!("{service}{}", info.server());
                let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
                routes.real.entry(bucket.to_owned()).or_default().push(Part { mount: mount.clone(), prefix, server });
            }
            routes.mounts.insert(info.path.clone(), mount);
        }
        for (bucket, parts) in &mut routes.real {
            // Reads and writes of a key take the same mount, because each mount has its own cache of metadata.
            // The jar chooses in the same way (Route.java).
            parts.sort_by_cached_key(|Part { mount, prefix, .. }| {
                (Reverse(prefix.len()), mount.is_read_only, mount.path.to_string())
            });
            if let Some(own) = parts.iter().find(|part| part.route().is_in_directory(bucket)) {
                let server = own.server.clone();
                parts.retain(|part| part.server == server);
            }
        }
        routes
    }

    /// The real names, in order.
    pub(crate) fn real_names(&self) -> impl Iterator<Item = &str> {
        self.real.keys().map(String::as_str)
    }

    /// Returns the route of a key. For a listing, pass its prefix up to the last slash.
    pub(crate) fn of_key(&self, bucket: &str, key: &str) -> Result<Route, Failure> {
        let Some(parts) = self.parts(bucket)? else {
            let mount = self.mount_of(&format!("/{bucket}/{key}"))?;
            if mount.path.is_root() && !self.serves_root {
                return Err(self.not_mounted(bucket, key));
            }
            return Ok(mount.route("", NamespacePath::root().join(bucket)?));
        };
        let mut hiding = None;
        for part in parts.iter().filter(|part| part.has(key)) {
            let route = part.route();
            let mount = self.mount_of(&route.path_of(key))?;
            // An administrator who mounts something at /BUCKET/PREFIX has asked for it to show in that bucket.
            if mount.id == part.mount.id || route.is_in_directory(bucket) {
                return Ok(mount.route(&part.prefix, route.directory));
            }
            hiding = Some(&mount.path);
        }
        Err(match hiding {
            None => self.not_mounted(bucket, key),
            Some(path) => refusal(format!(
                "the mount at {path} hides s3://{bucket}/{key}: mount the bucket at a further path, with \
                 `citius mount add PATH {}`",
                shell_operand(&format_args!("s3://{bucket}"))
            )),
        })
    }

    /// Returns the directory that stands for a bucket as a whole, and keeps its tags and CORS rules. A bucket exists if
    /// any of its keys is served.
    pub(crate) fn of_bucket(&self, bucket: &str) -> Result<Route, Failure> {
        if let Some(part) = self.parts(bucket)?.and_then(|parts| parts.iter().min_by_key(|part| part.prefix.len())) {
            return Ok(part.route());
        }
        let directory = NamespacePath::root().join(bucket)?;
        let mount = self.mount_of(directory.as_str())?;
        if !mount.path.is_root() || self.serves_root || self.mounts.values().any(|it| it.path.is_under(&directory)) {
            return Ok(mount.route("", directory));
        }
        Err(self.not_mounted(bucket, ""))
    }

    /// The error for a key that no mount serves.
    pub(crate) fn not_mounted(&self, bucket: &str, key: &str) -> Failure {
        let advice = match self.real.get(bucket).and_then(|parts| parts.first()) {
            Some(Part { prefix, .. }) => format!("s3://{bucket}/{prefix} is; to serve the whole bucket, run"),
            None => "run".to_owned(),
        };
        // A mount cannot be added above another one.
        let is_taken = self.mounts.values().any(|mount| mount.path.names().next() == Some(bucket));
        let path = if is_taken { "PATH".to_owned() } else { format!("/{bucket}") };
        refusal(format!(
            "s3://{bucket}/{key} is not mounted in Citius: {advice} `citius mount add {} {}`",
            shell_operand(&path),
            shell_word(&format_args!("s3://{bucket}"))
        ))
    }

    pub(crate) fn share_bucket(&self, mounts: [MountId; 2]) -> bool {
        let [one, other] = mounts.map(|id| self.mounts.values().find(|mount| mount.id == id)?.bucket.as_ref());
        one.is_some() && one == other
    }

    pub(crate) fn is_real(&self, bucket: &str) -> bool {
        self.real.contains_key(bucket)
    }

    fn parts(&self, bucket: &str) -> Result<Option<&[Part]>, Failure> {
        let Some(parts) = self.real.get(bucket) else { return Ok(None) };
        match parts.iter().find(|part| part.server != parts[0].server) {
            None => Ok(Some(parts)),
            Some(other) => Err(refusal(format!(
                "the mounts at {} and {} have buckets named {bucket} on different servers: use the name of a mount \
                 point as the bucket, or choose one with `citius mount add {} {}`",
                parts[0].mount.path,
                other.mount.path,
                shell_operand(&format_args!("/{bucket}")),
                shell_word(&format_args!("s3://{bucket}"))
            ))),
        }
    }

    fn mount_of(&self, path: &str) -> Result<&Mount, Failure> {
        let above = path.rmatch_indices('/').map(|(at, _)| &path[..at.max(1)]);
        let found = [path].into_iter().chain(above).find_map(|path| self.mounts.get(path));
        found.ok_or_else(|| Failure::new(Status::Unavailable, "the cluster has no root yet"))
    }
}

/// Clients take status 404 for "it does not exist": they read an empty table, or create the bucket and go on. This
/// status becomes 403, at which they stop.
fn refusal(message: String) -> Failure {
    Failure::new(Status::PermissionDenied, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each mount is `PATH URI`, optionally followed by `ro` or an endpoint.
    fn routes(mounts: &[&str], serves_root: bool) -> Routes {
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
                is_default_root: false,
                failure: None,
                inherits_permissions: true,
                scratch: None,
                degraded_reason: None,
            }
        };
        Routes::new(&Vec::from_iter(["/ /folder-of-root"].iter().chain(mounts).zip(1..).map(info)), serves_root)
    }

    /// The path of `BUCKET/KEY`, or the message of its refusal.
    fn find(routes: &Routes, object: &str) -> String {
        let (bucket, key) = object.split_once('/').unwrap();
        routes.of_key(bucket, key).map_or_else(|refusal| refusal.message, |route| route.path_of(key))
    }

    #[test]
    fn a_bucket_has_its_real_name_and_that_of_its_mount_point() {
        let routes = routes(&["/lake s3://b", "/deep/er s3a://c/p/q/", "/data /folder"], false);
        let found = ["b/k", "lake/k", "c/p/q/k/", "c/p/q", "deep/er/k", "data/k"].map(|object| find(&routes, object));
        assert_eq!(found, ["/lake/k", "/lake/k", "/deep/er/k/", "/deep/er/", "/deep/er/k", "/data/k"]);
        for object in ["c/", "c/p/", "c/p/q2", "c/k", "deep/", "deep/k", "other/k"] {
            assert!(find(&routes, object).contains("is not mounted"), "{object}");
        }
        assert_eq!(["b", "c", "deep", "other"].map(|name| routes.of_bucket(name).is_ok()), [true, true, true, false]);
    }

    #[test]
    fn the_longest_prefix_wins_and_then_a_writable_mount() {
        let routes = routes(&["/all s3://b ro", "/old s3://b/out ro", "/new s3://b/out", "/newer s3://b/out"], false);
        assert_eq!(
            ["b/k", "b/out/k", "b/outer"].map(|object| find(&routes, object)),
            ["/all/k", "/new/k", "/all/outer"]
        );
        assert_eq!(routes.of_bucket("b").unwrap().directory.as_str(), "/all");
    }

    #[test]
    fn a_real_name_never_leads_to_another_store() {
        let routes = routes(&["/b /folder", "/lake s3://b/p", "/lake/kv scratch:", "/c s3://c/p"], true);
        assert_eq!(["b/p/k", "c/p/k", "made/k"].map(|object| find(&routes, object)), ["/lake/k", "/c/k", "/made/k"]);
        assert!(find(&routes, "b/k").contains("`citius mount add PATH s3://b`"));
        assert!(find(&routes, "c/k").contains("s3://c/p/ is;"));
        assert!(find(&routes, "b/p/kv/k").contains("/lake/kv hides"));
    }

    #[test]
    fn mounts_share_a_bucket_if_their_uris_name_the_same() {
        let routes = routes(&["/b s3://b", "/p s3a://b/p", "/c s3://c", "/f file:///f"], false);
        let pairs = [[2, 3], [2, 4], [1, 1], [5, 5], [2, 9], [9, 9]];
        assert_eq!(pairs.map(|ids| routes.share_bucket(ids.map(MountId))), [true, false, false, false, false, false]);
    }

    #[test]
    fn a_mount_at_the_path_of_a_key_shows_in_the_bucket() {
        let route = routes(&["/b s3://b", "/b/kv scratch:"], false).of_key("b", "kv/k").unwrap();
        assert_eq!((route.path_of("kv/k"), route.anchor().as_str()), ("/b/kv/k".to_owned(), "/b/kv"));
    }

    #[test]
    fn a_name_on_two_servers_is_refused_until_one_is_mounted_at_that_name() {
        let mounts = ["/one s3://b http://one", "/two s3://b/p http://two", "/b s3://b http://one/"];
        assert!(find(&routes(&mounts[..2], false), "b/p/k").contains("different servers"));
        assert_eq!(find(&routes(&mounts, false), "b/p/k"), "/b/p/k");
    }
}
