//! The contract of an under-store: what every adapter guarantees, whatever system is behind it.
//!
//! - Paths are [`StorePath`]s relative to the mount. A path names a file or a directory. Where a store allows both
//!   under one name, the file wins unless it is empty, and the hidden directory is listed under an escaped name.
//! - A directory stays until it is removed, also if the store has only keys and its last entry is deleted or renamed.
//!   Only [`Bucket::delete_key`] lets it vanish.
//! - A [`VersionToken`] is opaque, and equal only for equal content. Every read carries one, and fails with
//!   [`Error::VersionChanged`](crate::Error::VersionChanged) rather than return bytes of another version.
//! - Listings are sorted by name in byte order, contain each name once, and come in bounded pages. Names that cannot be
//!   served are reported beside the entries and never fail the listing. Citius' own temporary files are never listed.
//! - A write is staged, sealed and published, and settled after a crash: see [`crate::Staged`]. A copy is a write whose
//!   bytes the store takes from one of its own files.
//!
//! To add a system, implement [`UnderStore`] and add a line to the crate's table of [`Backend`](crate::Backend)s.

use std::{fmt, ops::Range, os::fd::OwnedFd, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use citius_wire::{Acl, AttributeChange, OwnAttributes};
use futures::stream::BoxStream;
use futures::{StreamExt, stream};

use crate::{
    Bucket, Catalog, Error, FileId, LocalDirectory, LocalVersion, ObjectMetadata, OrphanedWrite, Result, Settled,
    Staged, StagedRecord, StorePath, SweepReport, Traffic,
};

/// Maximum number of entries and refusals in one page of a listing, together.
pub const PAGE_ENTRIES_MAX: usize = 1000;
/// Maximum length of a version token in bytes.
pub const TOKEN_BYTES_MAX: usize = 256;

/// Identifies one version of one file, in the store's own way. Opaque.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VersionToken(Arc<[u8]>);

impl VersionToken {
    /// Wraps a token.
    ///
    /// # Errors
    /// `BadRecord` if it is longer than [`TOKEN_BYTES_MAX`].
    pub fn new(bytes: &[u8]) -> Result<Self> {
        if bytes.len() > TOKEN_BYTES_MAX {
            return Err(Error::BadRecord { reason: "a version token is longer than 256 bytes" });
        }
        Ok(Self(Arc::from(bytes)))
    }

    /// The empty token, which directories have. In [`Seen`] it means a symbolic link itself rather than the link's
    /// target.
    pub fn empty() -> Self {
        Self(Arc::from([]))
    }

    /// The token's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for VersionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(&self.0) {
            Ok(text) if text.chars().all(|c| c.is_ascii_graphic()) => f.write_str(text),
            _ => self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}")),
        }
    }
}

/// The kind of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A file.
    File,
    /// A directory.
    Dir,
}

/// Metadata of a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stat {
    /// The kind.
    pub kind: Kind,
    /// Length in bytes; zero for a directory.
    pub len: u64,
    /// The version; empty for a directory.
    pub token: VersionToken,
    /// Modification time in milliseconds since 1970; zero where the store keeps none, as for directories that are only
    /// prefixes.
    pub mtime_ms: i64,
    /// The mode, and other attributes that only file systems have. A symbolic link that cannot be followed is reported
    /// as a file that cannot be read.
    pub own: OwnAttributes,
}

impl Stat {
    /// Creates the metadata of a file.
    pub fn file(len: u64, token: VersionToken, mtime_ms: i64) -> Self {
        Self { kind: Kind::File, len, token, mtime_ms, own: OwnAttributes::default() }
    }

    /// Creates the metadata of a directory.
    pub fn dir(mtime_ms: i64) -> Self {
        Self { kind: Kind::Dir, ..Self::file(0, VersionToken::empty(), mtime_ms) }
    }

    /// Whether this is a file.
    pub fn is_file(&self) -> bool {
        self.kind == Kind::File
    }
}

/// An entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The last component of its path.
    pub name: String,
    /// Its metadata.
    pub stat: Stat,
}

/// A name that exists in the store but cannot be served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The name; characters that cannot be shown are replaced.
    pub name: String,
    /// The reason, for users.
    pub reason: &'static str,
}

/// Up to [`PAGE_ENTRIES_MAX`] names of a directory. Pages continue each other in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// Entries that can be served.
    pub entries: Vec<Entry>,
    /// Names that cannot.
    pub refused: Vec<Refusal>,
}

/// The pages of a listing.
pub type Pages = BoxStream<'static, Result<Page>>;

/// The results of [`UnderStore::list_trees_from`]. Each item belongs to one request, and holds the directories whose
/// listing that request has completed, with all their entries.
pub type TreePages = BoxStream<'static, Result<Vec<(StorePath, Vec<Entry>)>>>;

/// Receives the bytes of a read.
///
/// `receive` is called with consecutive offsets, from the start of the range to its end, on the thread that received
/// the bytes from the network. It should copy them, compute checksums, and return. The offset may return to the start
/// of the range: then the bytes received so far may be damaged and must be discarded. If the read fails, no received
/// byte may be used. Neither applies to bytes that were confirmed.
pub trait ReadSink: Send {
    /// Receives bytes that start at `offset` of the file.
    fn receive(&mut self, offset: u64, bytes: &[u8]);

    /// Confirms the received bytes before the offset `end`, which may then be used at once. The store has checked their
    /// version, and has no digest to compare them with later. A store need not confirm anything.
    fn confirm(&mut self, end: u64) {
        let _ = end;
    }

    /// Receives the metadata that an object store has sent in front of the bytes, with the number of tags in place of
    /// the tags. `mtime_ms` is the time at which the object was written.
    fn receive_headers(&mut self, metadata: ObjectMetadata, mtime_ms: i64) {
        let _ = (metadata, mtime_ms);
    }
}

impl<F: FnMut(u64, &[u8]) + Send> ReadSink for F {
    fn receive(&mut self, offset: u64, bytes: &[u8]) {
        self(offset, bytes);
    }
}

/// How a store checks the condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConditionalWrite {
    /// In one step with the write.
    Atomic,
    /// Just before the write. Another program can write in between.
    Racy,
    /// Not at all. An existing file cannot be replaced.
    Unsupported,
}

/// A kind of conditional request to an object store. Stores have added support for these one at a time, and most
/// silently accept a condition that they do not enforce.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConditionalRequest {
    /// A PUT that requires that no object exists at its key.
    CreatingPut,
    /// A PUT that requires a given version at its key.
    ReplacingPut,
    /// The completion of a multipart upload that requires that no object exists at its key.
    CreatingCompletion,
    /// The completion of a multipart upload that requires a given version at its key.
    ReplacingCompletion,
    /// A copy that requires that no object exists at its target.
    CreatingCopy,
    /// A copy that requires a given version at its target.
    ReplacingCopy,
    /// A copy that requires a given version of its source.
    CopyOfVersion,
    /// A deletion that requires a given version of the object.
    DeletionOfVersion,
}

impl ConditionalRequest {
    /// All kinds, in the order of their declaration.
    pub const ALL: [Self; 8] = [
        Self::CreatingPut,
        Self::ReplacingPut,
        Self::CreatingCompletion,
        Self::ReplacingCompletion,
        Self::CreatingCopy,
        Self::ReplacingCopy,
        Self::CopyOfVersion,
        Self::DeletionOfVersion,
    ];
}

/// The result of a probe, which is a request that is deliberately sent with a false precondition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConditionCheck {
    /// The store checks the condition.
    Checked,
    /// The store ignores the condition, or does not understand it.
    Ignored,
    /// The store did not allow the probe.
    Unknown,
}

/// The features that an under-store supports. The adapter and its callers use them to choose how to do an operation,
/// and `citius mount check` shows them. An adapter derives them from what it knows about its server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities {
    /// Whether the store accepts writes. If not, the fields about writes mean nothing.
    pub writes: bool,
    /// Whether directories can be listed. If not, files can only be found by path.
    pub lists: bool,
    /// How a small write checks that the file does not exist.
    pub create_only: ConditionalWrite,
    /// How a small write checks that it replaces the expected version.
    pub replace: ConditionalWrite,
    /// How multipart writes check both conditions.
    pub large_writes: ConditionalWrite,
    /// Whether a directory is renamed in one step. If not, every file in it is copied.
    pub native_rename: bool,
    /// Whether the store itself can copy files ([`Staged::copy`](crate::Staged::copy)). For some stores this is known
    /// only after the first attempt.
    pub native_copy: bool,
    /// Whether directories exist on their own. If not, they are key prefixes and marker objects.
    pub real_directories: bool,
    /// Whether [`UnderStore::local`] can return file descriptors.
    pub descriptors: bool,
    /// Maximum length of a file in bytes; `None` if only the store knows.
    pub file_bytes_max: Option<u64>,
    /// Whether new names can contain ASCII control characters. Object stores reserve those characters for escaping keys
    /// that are not valid file names.
    pub control_characters: bool,
    /// Other characters that names cannot contain, besides the slash and NUL.
    pub refused_characters: &'static str,
    /// Whether a name can end in a dot. A store that would drop the dot must refuse the name, which is another file's.
    pub final_dots: bool,
    /// Maximum length in bytes of a path below the mount. The server itself may refuse shorter paths, because it also
    /// counts the path of the mounted folder.
    pub path_bytes_max: usize,
    /// Whether the store deletes abandoned uploads by itself after a while, so that a sweep finds none.
    pub expires_uploads: bool,
}

impl Capabilities {
    /// Checks that a path contains only characters that this store allows in names.
    pub fn check_name(&self, path: &StorePath) -> Result<()> {
        let refuse = |reason| Err(Error::InvalidName { path: path.to_string(), reason });
        if !self.control_characters && path.as_str().contains(|c: char| c.is_ascii_control()) {
            return refuse("names on this under-store hold no control characters".to_owned());
        }
        if !self.final_dots && path.as_str().split('/').any(|name| name.ends_with('.')) {
            return refuse("names on this under-store do not end in a dot".to_owned());
        }
        match path.as_str().chars().find(|character| self.refused_characters.contains(*character)) {
            Some(character) => refuse(format!("names on this under-store hold no {character:?}")),
            None => Ok(()),
        }
    }

    /// Checks that a file is not longer than this store allows.
    pub fn check_len(&self, path: &StorePath, len: u64) -> Result<()> {
        match self.file_bytes_max {
            Some(bytes_max) if len > bytes_max => Err(Error::TooLarge { path: path.to_string(), bytes_max }),
            _ => Ok(()),
        }
    }
}

/// The file attributes that a store can keep on its own files. Citius never sets setuid or setgid. Unless this process
/// is root, the owner always keeps the permission to read a file and to use a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeptAttributes {
    /// None.
    Nothing,
    /// Only modes. Times are not set, because the store's version tokens are derived from them.
    Modes,
    /// Modes, times, ACLs, extended attributes, symbolic and hard links.
    AllButOwners,
    /// All of the above, plus owners and groups. Such a store [acts for users](crate::act_for), and follows no symbolic
    /// link.
    All,
}

/// Condition on the target of a publication or a rename.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// None: replace whatever exists.
    Any,
    /// Nothing exists at the target.
    MustNotExist,
    /// This version exists at the target.
    Replaces(VersionToken),
}

/// Scope of a directory deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Deletes the directory only if it is empty.
    Empty,
    /// Deletes the directory with everything in it. Can be repeated after a failure, and then continues. Object stores
    /// keep what other programs write there meanwhile, and then report `NotEmpty`.
    Recursive,
}

/// The versions that the caller has just found at the source and target of a deletion or rename. Passing them in saves
/// the requests to look them up again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seen {
    /// The file to delete or rename; `None` for a directory.
    pub source: Option<VersionToken>,
    /// The file at the target of a rename; `None` if nothing is there.
    pub target: Option<VersionToken>,
}

impl Seen {
    /// Whether the source is a symbolic link, and the caller means the link itself rather than its target.
    pub fn is_link(&self) -> bool {
        self.source.as_ref().is_some_and(|token| token.as_bytes().is_empty())
    }

    /// Fails with `NotFound` if the source is no longer of the kind (file, directory or link) that the caller saw.
    /// Another program has then replaced it, and the caller did not mean the replacement.
    pub(crate) fn check_kind(&self, source: &StorePath, stat: &Stat) -> Result<()> {
        let is_same = if self.is_link() { stat.own.link.is_some() } else { stat.is_file() == self.source.is_some() };
        if is_same { Ok(()) } else { Err(Error::NotFound { path: source.to_string() }) }
    }
}

/// A file that a rename has copied. Its versions before and after the rename are known to have the same content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovedFile {
    /// The file's path relative to the renamed directory, with a leading slash. Empty if the file itself was renamed.
    pub suffix: String,
    /// Its version before the rename.
    pub source: VersionToken,
    /// Its modification time before the rename, in milliseconds since 1970.
    pub source_mtime_ms: i64,
    /// Its metadata now. The time may be a second off.
    pub copy: Stat,
}

/// A queue into which a store puts messages about its changes.
#[async_trait]
pub trait EventQueue: Send + Sync {
    /// Waits some seconds for messages, and returns their bodies. The next call removes them from the queue.
    async fn receive(&self) -> Result<Vec<String>>;
}

/// An open under-store. All methods can be called concurrently, inside a tokio runtime.
#[async_trait]
pub trait UnderStore: Send + Sync + fmt::Debug {
    /// The mounted URI, without secrets.
    fn uri(&self) -> &str;

    /// Names the bucket or server, followed by the path of the mounted directory in it, without a final slash. Mounts of
    /// the same files give the same place, whatever their scheme, user and keys. `None` for a folder, which is known by
    /// its inode, and for a store whose files depend on more than a place.
    fn place(&self) -> Option<&str> {
        None
    }

    /// The abilities of this store.
    fn capabilities(&self) -> Capabilities;

    /// The request counters, limits and retries of this store.
    fn traffic(&self) -> &Traffic;

    /// How long a request can still take effect after its sender has stopped waiting for it, or has died.
    fn request_lifetime(&self) -> Duration {
        self.traffic().settings().request_timeout
    }

    /// Finds out within seconds whether the mount works: the connection, the keys, the bucket or folder, the
    /// permissions.
    async fn check(&self) -> Result<()>;

    /// Whether it is undocumented which preconditions the server enforces, as for many S3-compatible servers.
    /// [`Self::capabilities`] then assumes that it enforces them, until a write or a probe shows otherwise.
    fn needs_probes(&self) -> bool {
        false
    }

    /// Finds out whether the server itself checks the condition of a kind of request, if it [needs
    /// probes](Self::needs_probes). The first call for each kind writes and deletes hidden objects.
    async fn probe(&self, request: ConditionalRequest) -> Result<ConditionCheck> {
        let _ = request;
        Ok(ConditionCheck::Unknown)
    }

    /// Returns the metadata of a path.
    async fn stat(&self, path: &StorePath) -> Result<Stat>;

    /// Like [`Self::stat`], for a path that is probably missing or a directory. An object store can then answer with
    /// one listing, instead of first asking for an object.
    async fn stat_by_listing(&self, path: &StorePath) -> Result<Stat> {
        self.stat(path).await
    }

    /// Lists the names in a directory that come after `after` in byte order. An empty `after` lists all.
    fn list(&self, dir: &StorePath, after: &str) -> Pages;

    /// Lists the directory `first`, the sibling directories that sort after it, and all their subdirectories, with many
    /// directories per request. The result may omit any of them. Returns `None` if the store can list only one
    /// directory at a time.
    fn list_trees_from(&self, first: &StorePath) -> Option<TreePages> {
        let _ = first;
        None
    }

    /// Reads `range` of the version `token` into `sink`: all of it, or an error.
    async fn read(
        &self,
        path: &StorePath,
        token: &VersionToken,
        range: Range<u64>,
        sink: &mut dyn ReadSink,
    ) -> Result<()>;

    /// Reads all `len` bytes of a version, like [`Self::read`]. Stores that provide a digest of the whole file verify
    /// it here.
    async fn read_whole(
        &self,
        path: &StorePath,
        token: &VersionToken,
        len: u64,
        sink: &mut dyn ReadSink,
    ) -> Result<()> {
        self.read(path, token, 0..len, sink).await
    }

    /// Creates a directory. Its parent must exist.
    async fn mkdir(&self, path: &StorePath) -> Result<()>;

    /// Like [`Self::mkdir`], for a path that the caller has just found missing.
    async fn mkdir_missing(&self, path: &StorePath) -> Result<()> {
        self.mkdir(path).await
    }

    /// Opens exactly this version for reading by io_uring. Returns `None` if the file is in no local file system: then
    /// use [`UnderStore::read`].
    async fn open_local(&self, path: &StorePath, token: &VersionToken) -> Result<Option<(OwnedFd, LocalVersion)>> {
        let _ = (path, token);
        Ok(None)
    }

    /// Whether one of the directories from `top` down to `path` is a symbolic link, so that `path` is not part of the
    /// tree at `top`. Only local-folder stores can tell; the others return false.
    async fn is_behind_link(&self, top: &StorePath, path: &StorePath) -> Result<bool> {
        let _ = (top, path);
        Ok(false)
    }

    /// Finds a symbolic link below `dir` that points into that same tree or passes through it, and returns the link's
    /// path relative to `dir`. Reads every directory of the tree. Only local-folder stores can find links.
    async fn find_inner_link(&self, dir: &StorePath) -> Result<Option<PathBuf>> {
        let _ = dir;
        Ok(None)
    }

    /// The attributes that [`Self::set_attributes`] and [`Staged::set_attributes`] take.
    fn kept_attributes(&self) -> KeptAttributes {
        KeptAttributes::Nothing
    }

    /// Sets attributes of a file or directory, durably. On a symbolic link, only the times and the owner are set. After
    /// a failure, some of the attributes may have been set.
    async fn set_attributes(&self, path: &StorePath, change: &AttributeChange) -> Result<()> {
        let _ = (path, change);
        Err(Error::NotSupported { store: self.uri().to_owned(), operation: "set attributes" })
    }

    /// Returns those extended attributes of a path that [`Self::set_attributes`] could have set. A read-only store may
    /// also return information about its files as extended attributes.
    async fn extended_attributes(&self, path: &StorePath) -> Result<Vec<(String, Vec<u8>)>> {
        let _ = path;
        Ok(Vec::new())
    }

    /// Whether [`Self::server_acl`] can find anything. The ACLs of a folder are read from its files instead.
    fn has_server_acls(&self) -> bool {
        false
    }

    /// The access ACL that the store's server has for a path; `None` if the mode says it all.
    async fn server_acl(&self, path: &StorePath) -> Result<Option<Acl>> {
        let _ = path;
        Ok(None)
    }

    /// The target of a symbolic link; `None` if the path is not a link.
    async fn link_target(&self, path: &StorePath) -> Result<Option<String>> {
        let _ = path;
        Err(Error::NotSupported { store: self.uri().to_owned(), operation: "read a symbolic link" })
    }

    /// Creates the hard link `to` to the file `from`, which must have the version `token`. `to` must not exist yet.
    ///
    /// # Errors
    /// `NotSupported` if this file can only be copied there.
    async fn link(&self, from: &StorePath, token: &VersionToken, to: &StorePath) -> Result<()> {
        let _ = (from, token, to);
        Err(Error::NotSupported { store: self.uri().to_owned(), operation: "make a hard link" })
    }

    /// Returns the versions that are known to have the same content as `token`, oldest first. Such versions arise when
    /// this store changes only a file's names or attributes. Empty if no other version is known.
    fn versions_like(&self, token: &VersionToken) -> Vec<VersionToken> {
        let _ = token;
        Vec::new()
    }

    /// Deletes a file. If the store can compare versions, a request that arrives late does not delete a newer one.
    async fn delete_file(&self, path: &StorePath) -> Result<()>;

    /// Deletes a directory.
    async fn delete_dir(&self, path: &StorePath, depth: Depth) -> Result<()>;

    /// Renames a file or directory and returns the metadata of the target. The target of a directory must not exist.
    /// For stores that copy, [`Self::finish_rename`] continues after a failure.
    async fn rename(&self, from: &StorePath, to: &StorePath, condition: &Condition) -> Result<Stat>;

    /// Deletes the file or directory that the caller has just seen.
    ///
    /// # Errors
    /// `NotFound` or `NotADirectory` if it is of the other kind by now. A store that compares versions may report a
    /// `Conflict`.
    async fn delete_seen(&self, path: &StorePath, seen: &Seen, depth: Depth) -> Result<()> {
        seen.check_kind(path, &self.stat(path).await?)?;
        if seen.source.is_some() { self.delete_file(path).await } else { self.delete_dir(path, depth).await }
    }

    /// Like [`Self::rename`], when the caller has just looked up both paths and checked `condition`. Returns the files
    /// that the rename has copied. For a large directory, only some of them are returned.
    ///
    /// # Errors
    /// `NotFound` if the source is of the other kind by now.
    async fn rename_seen(
        &self,
        from: &StorePath,
        to: &StorePath,
        seen: &Seen,
        condition: &Condition,
    ) -> Result<Vec<MovedFile>> {
        seen.check_kind(from, &self.stat(from).await?)?;
        self.rename(from, to, condition).await.map(|_| Vec::new())
    }

    /// Resumes an interrupted rename on a store that renames by copying (see [`Capabilities::native_rename`]).
    /// `began_ms` is when the rename began, in milliseconds since 1970 by the store's clock.
    ///
    /// Copies that already exist are kept. Files in a source directory that have changed since the rename began are not
    /// moved. If another program has created the target, it is left alone, and the rename fails with `AlreadyExists`.
    async fn finish_rename(&self, from: &StorePath, to: &StorePath, began_ms: u64) -> Result<Stat> {
        let _ = (from, to, began_ms);
        Err(Error::NotSupported { store: self.uri().to_owned(), operation: "continue a rename" })
    }

    /// Starts a write. `len_hint` determines part sizes; a wrong hint costs requests but is never incorrect. The caller
    /// has checked that `path` is not a directory: object stores do not check again.
    async fn stage(&self, path: &StorePath, file_id: FileId, len_hint: Option<u64>) -> Result<Box<dyn Staged>>;

    /// Stages and seals small files. The results have the order of the files.
    async fn stage_all(&self, files: Vec<SmallFile>) -> Vec<Result<Box<dyn Staged>>> {
        let stage = |file: SmallFile| async move {
            let mut staged = self.stage(&file.path, file.file_id, Some(file.content.len() as u64)).await?;
            staged.write(file.content).await?;
            staged.seal().await?;
            Ok(staged)
        };
        let staged: Vec<_> = files.into_iter().map(stage).collect();
        stream::iter(staged).buffered(SMALL_FILES_IN_FLIGHT_MAX).collect().await
    }

    /// Publishes sealed writes, each under its condition; see [`Staged::publish`]. The results have the order of the
    /// files.
    async fn publish_all(&self, files: &mut [(Box<dyn Staged>, Condition)]) -> Vec<Result<VersionToken>> {
        let published: Vec<_> = files.iter_mut().map(|(staged, condition)| staged.publish(condition)).collect();
        stream::iter(published).buffered(SMALL_FILES_IN_FLIGHT_MAX).collect().await
    }

    /// Publishes a sealed write, from any process, and returns the version that is now at its path. Repeating a
    /// successful call succeeds again, unless another program has written there since.
    async fn publish(&self, record: &StagedRecord, condition: &Condition) -> Result<VersionToken>;

    /// Determines the outcome of a write after a crash. First makes sure that the write cannot appear any more; then
    /// checks whether the file at the path is provably this write. Deletes temporary files. Idempotent.
    async fn settle(&self, record: &StagedRecord) -> Result<Settled>;

    /// Finds temporary files and uploads that writes left behind, and deletes those for which `dead` returns true.
    async fn sweep(&self, dead: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync)) -> Result<SweepReport>;

    /// Gives the store the catalog of its mount. Only masters call this.
    fn use_catalog(&self, catalog: Arc<dyn Catalog>) {
        let _ = catalog;
    }

    /// Moves the branches at, above and below `path` to their newest commits, if the store has revisions. Returns the
    /// directories that show another revision now.
    async fn update_revisions(&self, path: &StorePath) -> Result<Vec<StorePath>> {
        let _ = path;
        Ok(Vec::new())
    }

    /// Whether the store's credentials belong to a person, who may have accepted licences for its content. By default,
    /// other users have no access to such a mount.
    fn is_personal(&self) -> bool {
        false
    }

    /// The mounted key prefix, without leading or trailing slashes, if this is an object store. The keys in the store's
    /// change events include this prefix.
    fn key_prefix(&self) -> Option<&str> {
        None
    }

    /// The additional operations of an object store; `None` for other stores.
    fn bucket(&self) -> Option<&dyn Bucket> {
        None
    }

    /// The queue with the store's change events, if the mount names one.
    fn event_queue(&self) -> Option<&dyn EventQueue> {
        None
    }

    /// The mounted folder, if this is a local-folder store. The same path may lead to a different folder on each
    /// machine.
    fn folder(&self) -> Option<crate::Folder> {
        None
    }

    /// Access to file descriptors and metadata on the calling thread, if the store is a local file system. Returns
    /// `None` for a network file system, whose server may be slow or unreachable. Also returns `None` until a first
    /// call has found out which kind of file system it is.
    fn local(&self) -> Option<&dyn LocalReads> {
        None
    }
}

/// The maximum number of small files that are written concurrently, on stores that need separate requests for each
/// file.
const SMALL_FILES_IN_FLIGHT_MAX: usize = 32;

/// A file that is written as a whole.
#[derive(Debug, Clone)]
pub struct SmallFile {
    /// Its path.
    pub path: StorePath,
    /// The id of the write.
    pub file_id: FileId,
    /// Its content.
    pub content: Bytes,
}

/// Result of a stat on the calling thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalStat {
    /// A file or directory.
    Found(Stat),
    /// Nothing exists there.
    Missing,
    /// The path leads into another file system than the mount's own, which may be slow or unreachable. Use
    /// [`UnderStore::stat`].
    OtherFileSystem,
}

/// Access that only a local file system offers: descriptors for the engine's io_uring, and metadata on the calling
/// thread. Calls block for the duration of a system call and never leave the file system of the mounted folder.
pub trait LocalReads: Send + Sync {
    /// Returns the metadata of a path, on this thread.
    fn stat_local(&self, path: &StorePath) -> Result<LocalStat>;

    /// Returns the POSIX access ACL of a path as Linux encodes it, if it has one. A link has none.
    fn access_acl(&self, path: &StorePath) -> Result<Option<Vec<u8>>>;

    /// Opens a directory to look up names in it, on this thread. A directory in another file system fails with
    /// `EscapesMount`, although [`UnderStore::stat`] may find it.
    fn open_local_dir(&self, path: &StorePath) -> Result<LocalDirectory>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_bounded_and_print_readably() {
        assert!(VersionToken::new(&[0; TOKEN_BYTES_MAX]).is_ok());
        assert!(VersionToken::new(&[0; TOKEN_BYTES_MAX + 1]).is_err());
        assert_eq!(format!("{:?}", VersionToken::new(b"\"abc\"").unwrap()), "\"abc\"");
        assert_eq!(format!("{:?}", VersionToken::new(&[1, 255]).unwrap()), "01ff");
    }
}
