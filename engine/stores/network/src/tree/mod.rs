//! The code that all network file systems share.
//!
//! ```text
//!  UnderStore (paths, stats, staged writes) ── Tree ──▶ Protocol (calls by path) ── hdfs, … ──▶ network
//! ```
//! A version consists of length, modification time and any other attribute that the system reports (`version.rs`). Two
//! files that agree in all of them cannot be told apart, so one never replaces the other: the new file gets a later
//! time, or the write fails with [`Error::Conflict`]. If there is no tag, a change by another program is not detected
//! if it happens within one step of the system's clock and keeps the length.
//!
//! A read checks the version again when it has ended. That is enough, because a file that has changed never returns to
//! an earlier version.
//!
//! | file | contents |
//! |---|---|
//! | `protocol.rs` | [`Protocol`]: the calls that a system implements |
//! | `call.rs` | makes the calls, with timeouts and retries |
//! | `list.rs` | listings in name order; recursive deletion |
//! | `staging.rs` | staged writes |
//! | `version.rs` | version tokens |

mod call;
mod list;
mod protocol;
mod staging;
#[cfg(test)]
mod tests;
mod version;

use std::{fmt, ops::Range, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;

pub use self::call::change_timeout;
pub use self::protocol::{Chunks, Listing, Name, Node, NodeKind, Protocol, ReadRange, Rules, Sink, tag_text};
use self::{
    call::{CHANGE, IDEMPOTENT_CHANGE, LOOKUP},
    version::{has_distinct_version, to_stat, version_in},
};
use citius_understore::{
    Acl, AttributeChange, Capabilities, Condition, ConditionalWrite, Depth, Error, FileId, KeptAttributes,
    OrphanedWrite, PATH_BYTES_MAX, Pages, ReadSink, Result, Settled, Staged, StagedRecord, Stat, StorePath,
    SweepReport, Traffic, TrafficSettings, UnderStore, VersionToken,
};

/// Time limit of a mount check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Advice for errors about a server that does not answer.
pub const ADVICE_UNREACHABLE: &str = "check that it runs, its address and the network";

/// A folder of a file system as an under-store.
#[derive(Debug)]
pub struct Tree {
    inner: Arc<Inner>,
}

/// The state that the store shares with its listings and staged writes.
struct Inner {
    /// Without secrets.
    uri: String,
    /// See [`UnderStore::place`].
    place: String,
    traffic: Traffic,
    protocol: Box<dyn Protocol>,
}

/// Not derived, because the clients of the protocols could print secrets.
impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoint = self.protocol.endpoint();
        let traffic = self.traffic.totals();
        f.debug_struct("Tree").field("uri", &self.uri).field("endpoint", &endpoint).field("traffic", &traffic).finish()
    }
}

impl Tree {
    /// An under-store over a protocol, with the traffic settings of its mount.
    pub fn new(uri: String, place: &str, rules: TrafficSettings, protocol: Box<dyn Protocol>) -> Self {
        let place = place.trim_end_matches('/').to_owned();
        Self { inner: Arc::new(Inner { uri, place, traffic: Traffic::new(rules), protocol }) }
    }
}

impl Inner {
    fn capabilities(&self) -> Capabilities {
        let rules = self.protocol.rules();
        Capabilities {
            writes: rules.writes,
            lists: rules.lists,
            create_only: rules.create_only,
            replace: if rules.replaces { ConditionalWrite::Racy } else { ConditionalWrite::Unsupported },
            large_writes: ConditionalWrite::Racy,
            native_rename: true,
            native_copy: rules.copies,
            real_directories: true,
            descriptors: false,
            file_bytes_max: None,
            control_characters: true,
            refused_characters: rules.refused_characters,
            final_dots: true,
            path_bytes_max: PATH_BYTES_MAX,
            expires_uploads: false,
        }
    }

    /// Returns the path as text. Fails if it contains a reserved name, or a character that the store does not allow.
    fn user_path<'a>(&self, path: &'a StorePath) -> Result<&'a str> {
        path.check_unreserved()?;
        self.capabilities().check_name(path)?;
        Ok(path.as_str())
    }

    /// The path as text; fails if users may not create, move or delete it.
    fn changeable_path<'a>(&self, path: &'a StorePath) -> Result<&'a str> {
        if path.is_root() {
            let reason = "it is the root of the mount, which cannot be created, moved or deleted".to_owned();
            return Err(Error::InvalidName { path: "/".into(), reason });
        }
        self.user_path(path)
    }

    async fn get_node(&self, path: &str) -> Result<Node> {
        self.call(LOOKUP, path, || self.protocol.stat(path)).await
    }

    /// The attributes of a path; `None` if it does not exist.
    async fn find_node(&self, path: &str) -> Result<Option<Node>> {
        match self.get_node(path).await {
            Ok(node) => Ok(Some(node)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(other) => Err(other),
        }
    }

    async fn stat(&self, path: &StorePath) -> Result<Stat> {
        let path = self.user_path(path)?;
        to_stat(path, &self.get_node(path).await?)
    }

    /// Sets the mode of a file or directory, if `change` contains one. The owner, who is the mount's user, always keeps
    /// the permissions that Citius needs.
    async fn set_mode(&self, path: &str, kind: NodeKind, change: &AttributeChange) -> Result<()> {
        let mode = match (change.attributes.mode, kind) {
            (Some(mode), NodeKind::File) => mode & 0o777 | 0o400,
            (Some(mode), NodeKind::Dir) => mode & 0o1777 | 0o700,
            (Some(_), NodeKind::Other(what)) => return Err(Error::NotAFile { path: path.to_owned(), what }),
            (None, _) => return Ok(()),
        };
        self.call(IDEMPOTENT_CHANGE, path, || self.protocol.set_mode(path, mode)).await
    }

    /// Checks the condition of a change against the current target.
    fn check_condition(&self, path: &str, target: Option<&Node>, condition: &Condition) -> Result<()> {
        let conflict = |reason: &str| Err(Error::Conflict { path: path.to_owned(), reason: reason.to_owned() });
        match (condition, target) {
            (Condition::MustNotExist, Some(_)) => Err(Error::AlreadyExists { path: path.to_owned() }),
            (_, Some(node)) if node.kind == NodeKind::Dir => Err(Error::IsADirectory { path: path.to_owned() }),
            (_, Some(_)) if !self.protocol.rules().replaces => {
                let store = self.uri.clone();
                let operation = "replace a file in one step; delete it first";
                Err(Error::NotSupported { store, operation })
            }
            (Condition::Replaces(token), Some(node)) => match to_stat(path, node) {
                Ok(stat) if stat.token == *token => Ok(()),
                _ => conflict("it has another version now"),
            },
            (Condition::Replaces(_), None) => conflict("it does not exist any more"),
            (Condition::Any | Condition::MustNotExist, _) => Ok(()),
        }
    }

    /// Gives the file at `path` a later modification time if it has the same version as the `target` that it will
    /// replace. Returns its new attributes; they are unchanged if the system cannot do that.
    async fn make_version_distinct(&self, path: &str, node: Node, target: Option<&Node>) -> Result<Node> {
        let step_ns = self.protocol.rules().mtime_step_ns;
        let Some(target) =
            target.filter(|target| target.is_file() && !has_distinct_version(&node, target, step_ns.unwrap_or(0)))
        else {
            return Ok(node);
        };
        match step_ns {
            Some(step_ns) => {
                let later_ns = target.mtime_ns.saturating_add(step_ns);
                self.call(IDEMPOTENT_CHANGE, path, || self.protocol.set_mtime(path, later_ns)).await?;
            }
            None if self.call(CHANGE, path, || self.protocol.touch(path)).await? => {}
            None => return Ok(node),
        }
        // The system may have rounded the time.
        self.get_node(path).await
    }

    /// Fails if a file has the same version as the target that it would replace.
    fn require_distinct_version(&self, path: &str, node: &Node, target: Option<&Node>) -> Result<()> {
        let step_ns = self.protocol.rules().mtime_step_ns.unwrap_or(0);
        match target {
            Some(target) if target.is_file() && !has_distinct_version(node, target, step_ns) => Err(Error::Conflict {
                path: path.to_owned(),
                reason: "the existing file has the same length and time, so the versions could not be told apart; \
                         write it again"
                    .into(),
            }),
            _ => Ok(()),
        }
    }

    async fn rename(&self, from: &StorePath, to: &StorePath, condition: &Condition) -> Result<Stat> {
        if from != to && from.contains(to) {
            let reason = "a directory cannot be moved into itself".to_owned();
            return Err(Error::InvalidName { path: to.to_string(), reason });
        }
        let source_path = self.changeable_path(from)?;
        let target_path = self.changeable_path(to)?;
        let source = self.get_node(source_path).await?;
        if from == to {
            return to_stat(target_path, &source);
        }
        let target = self.find_node(target_path).await?;
        // Some systems let a directory replace an empty one, but not all can guarantee that.
        let condition = if source.kind == NodeKind::Dir { &Condition::MustNotExist } else { condition };
        self.check_condition(target_path, target.as_ref(), condition)?;
        if source.is_file() {
            let source = self.make_version_distinct(source_path, source, target.as_ref()).await?;
            self.require_distinct_version(target_path, &source, target.as_ref())?;
        }
        let replace = *condition != Condition::MustNotExist;
        self.call(CHANGE, target_path, || self.protocol.rename(source_path, target_path, replace)).await?;
        to_stat(target_path, &self.get_node(target_path).await?)
    }

    async fn delete_dir(&self, path: &StorePath, depth: Depth) -> Result<()> {
        let path = self.changeable_path(path)?;
        if self.get_node(path).await?.kind != NodeKind::Dir {
            return Err(Error::NotADirectory { path: path.to_owned() });
        }
        if depth == Depth::Recursive {
            if !self.call(CHANGE, path, || self.protocol.delete_tree(path)).await? {
                self.delete_recursively(path).await?;
            }
            return Ok(());
        }
        if !self.protocol.rules().delete_dir_checks_empty && !self.is_empty(path).await? {
            return Err(Error::NotEmpty { path: path.to_owned() });
        }
        self.call(CHANGE, path, || self.protocol.delete_dir(path)).await
    }

    /// Checks the mount. `unreachable` holds the error of the last attempt while the server does not answer.
    async fn check(&self, unreachable: &Mutex<Option<Error>>) -> Result<()> {
        self.protocol.check_reachable().await?;
        let stat_root = || async {
            let node = self.protocol.stat("").await;
            *unreachable.lock() = match &node {
                Err(Error::Unreachable { endpoint, reason, advice }) => {
                    Some(Error::Unreachable { endpoint: endpoint.clone(), reason: reason.clone(), advice })
                }
                _ => None,
            };
            node
        };
        match self.call(LOOKUP, "", stat_root).await {
            Ok(node) if node.kind == NodeKind::Dir => {}
            Ok(_) => return Err(Error::NotAFolder { path: self.uri.clone() }),
            Err(Error::NotFound { .. }) => return Err(Error::MissingFolder { path: self.uri.clone() }),
            Err(other) => return Err(other),
        }
        // The folder must also be readable. Not every system has listings.
        match self.is_empty("").await {
            Ok(_) | Err(Error::NotSupported { .. }) => Ok(()),
            Err(other) => Err(other),
        }
    }
}

#[async_trait]
impl UnderStore for Tree {
    fn place(&self) -> Option<&str> {
        Some(&self.inner.place)
    }

    fn uri(&self) -> &str {
        &self.inner.uri
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    fn traffic(&self) -> &Traffic {
        &self.inner.traffic
    }

    fn request_lifetime(&self) -> Duration {
        call::change_timeout(self.inner.traffic.settings().request_timeout)
    }

    async fn check(&self) -> Result<()> {
        let timed_out = || Error::Unreachable {
            endpoint: self.inner.protocol.endpoint().to_owned(),
            reason: format!("no answer within {} s", CHECK_TIMEOUT.as_secs()),
            advice: ADVICE_UNREACHABLE,
        };
        let unreachable = Mutex::new(None);
        let checked = tokio::time::timeout(CHECK_TIMEOUT, self.inner.check(&unreachable)).await;
        match (checked, unreachable.into_inner()) {
            // Prefer the error of the last attempt. It says more than a timeout, or than the refusal to send another
            // attempt.
            (Err(_) | Ok(Err(Error::Unreachable { .. })), Some(unreachable)) => Err(unreachable),
            (Err(_), None) => Err(timed_out()),
            (Ok(checked), _) => checked,
        }
    }

    async fn stat(&self, path: &StorePath) -> Result<Stat> {
        self.inner.stat(path).await
    }

    fn list(&self, dir: &StorePath, after: &str) -> Pages {
        list::pages(Arc::clone(&self.inner), dir, after.to_owned())
    }

    async fn read(
        &self,
        path: &StorePath,
        token: &VersionToken,
        range: Range<u64>,
        landing: &mut dyn ReadSink,
    ) -> Result<()> {
        let inner = &self.inner;
        let path = inner.user_path(path)?;
        let Some(version) = version_in(token) else {
            return Err(Error::VersionChanged { path: path.to_owned() });
        };
        let wanted = ReadRange { offset: range.start, len: range.end.saturating_sub(range.start), version: &version };
        let transferred = match wanted.len {
            0 => Ok(()),
            len if wanted.offset + len > version.len => {
                let got = version.len.saturating_sub(range.start);
                Err(Error::WrongLength { path: path.to_owned(), expected: len, got })
            }
            _ => inner.read_range(path, wanted, landing).await,
        };
        if matches!(transferred, Err(Error::VersionChanged { .. })) {
            return transferred;
        }
        // If the file was replaced meanwhile, that explains any other error, so it takes precedence.
        match inner.get_node(path).await {
            Ok(now) if to_stat(path, &now).is_ok_and(|stat| stat.token == *token) => transferred,
            Ok(_) => Err(Error::VersionChanged { path: path.to_owned() }),
            Err(Error::NotFound { path }) => Err(Error::NotFound { path }),
            Err(other) => Err(transferred.err().unwrap_or(other)),
        }
    }

    fn kept_attributes(&self) -> KeptAttributes {
        if self.inner.protocol.has_modes() { KeptAttributes::Modes } else { KeptAttributes::Nothing }
    }

    fn has_server_acls(&self) -> bool {
        self.inner.protocol.has_acls()
    }

    async fn server_acl(&self, path: &StorePath) -> Result<Option<Acl>> {
        let path = self.inner.user_path(path)?;
        self.inner.call(LOOKUP, path, || self.inner.protocol.acl(path)).await
    }

    async fn set_attributes(&self, path: &StorePath, change: &AttributeChange) -> Result<()> {
        let path = self.inner.user_path(path)?;
        self.inner.set_mode(path, self.inner.get_node(path).await?.kind, change).await
    }

    async fn mkdir(&self, path: &StorePath) -> Result<()> {
        let path = self.inner.changeable_path(path)?;
        // Not every system reports that the directory existed before.
        if self.inner.find_node(path).await?.is_some() {
            return Err(Error::AlreadyExists { path: path.to_owned() });
        }
        self.inner.call(CHANGE, path, || self.inner.protocol.mkdir(path, false)).await
    }

    async fn delete_file(&self, path: &StorePath) -> Result<()> {
        let path = self.inner.changeable_path(path)?;
        // Not every system rejects a directory here.
        if self.inner.get_node(path).await?.kind == NodeKind::Dir {
            return Err(Error::IsADirectory { path: path.to_owned() });
        }
        self.inner.call(CHANGE, path, || self.inner.protocol.delete_file(path)).await
    }

    async fn delete_dir(&self, path: &StorePath, depth: Depth) -> Result<()> {
        self.inner.delete_dir(path, depth).await
    }

    async fn rename(&self, from: &StorePath, to: &StorePath, condition: &Condition) -> Result<Stat> {
        self.inner.rename(from, to, condition).await
    }

    async fn stage(&self, path: &StorePath, file_id: FileId, _len_hint: Option<u64>) -> Result<Box<dyn Staged>> {
        Ok(Box::new(staging::StagedTemp::create(&self.inner, path.clone(), file_id).await?))
    }

    async fn publish(&self, record: &StagedRecord, condition: &Condition) -> Result<VersionToken> {
        self.inner.publish(record, condition).await
    }

    async fn settle(&self, record: &StagedRecord) -> Result<Settled> {
        self.inner.settle(record).await
    }

    async fn sweep(&self, dead: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync)) -> Result<SweepReport> {
        self.inner.sweep(dead).await
    }
}
