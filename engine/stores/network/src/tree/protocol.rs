//! The interface that a network file system implements: calls by path. Everything else that such systems have in common
//! (versions, listings in name order, staged writes, conditions) is built on it once.
//!
//! Paths are relative to the mounted folder, which is the empty path, and may be those of temporary files. Errors name
//! them. The server may still execute a call after its caller has given it up.

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;

use citius_understore::{Acl, COPY, ConditionalWrite, Error, Result};

/// The type of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeKind {
    /// A file.
    File,
    /// A directory.
    Dir,
    /// Neither of the two; the text describes it in errors.
    Other(&'static str),
}

/// The attributes of a file or directory, as the system reports them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// File, directory or neither.
    pub kind: NodeKind,
    /// Bytes; zero if this is not a file.
    pub len: u64,
    /// Last modification in nanoseconds since 1970, in the resolution of the system; zero if it reports none.
    pub mtime_ns: i64,
    /// Anything else that distinguishes versions, such as an etag; empty if there is nothing.
    pub tag: String,
    /// Permission bits, if the system has them.
    pub mode: Option<u32>,
}

/// Converts an etag to a [`Node::tag`] by removing its `W/` marker and its quotes. Neither is reliable: a server may
/// drop the marker when the file gets older, and may use quotes only in headers.
pub fn tag_text(etag: &str) -> &str {
    etag.strip_prefix("W/").unwrap_or(etag).trim_matches('"')
}

impl Node {
    /// The attributes of a directory.
    pub fn dir(mtime_ns: i64) -> Self {
        Self { kind: NodeKind::Dir, len: 0, mtime_ns, tag: String::new(), mode: None }
    }

    /// Whether this is a file.
    pub fn is_file(&self) -> bool {
        self.kind == NodeKind::File
    }
}

/// A name in a directory. If the name is not UTF-8, this is an `Err` with a lossy conversion of it.
pub type Name = std::result::Result<String, String>;

/// The names of a directory in the order of the system, without `.` and `..`.
pub type Listing = BoxStream<'static, Result<DirEntry>>;

/// A name with the attributes of its file or directory.
pub(super) type DirEntry = (Name, Node);

/// A byte range of one version of a file.
#[derive(Debug, Clone, Copy)]
pub struct ReadRange<'a> {
    /// The offset of the first byte.
    pub offset: u64,
    /// Never zero; the range never ends past the end of the version.
    pub len: u64,
    /// The expected version: the length, modification time and tag that the file had.
    pub version: &'a Node,
}

/// The content of a file, in order.
pub type Chunks = BoxStream<'static, Result<Bytes>>;

/// Writes a new file. If it is dropped, the file stays as it is.
#[async_trait]
pub trait Sink: Send + Sync {
    /// Appends bytes. They may still be in transit when this returns.
    async fn write(&mut self, bytes: Bytes) -> Result<()>;

    /// Makes the server copy the first `len` bytes of another file, instead of receiving bytes from [`Self::write`].
    /// Called only if [`Rules::copies`] is set, and never for an empty file.
    async fn copy(&mut self, from: &str, len: u64) -> Result<()> {
        let _ = len;
        Err(Error::NotSupported { store: from.to_owned(), operation: COPY })
    }

    /// Waits until every byte is as durable as the system can make it. Nothing is written afterwards.
    async fn finish(&mut self) -> Result<()>;
}

/// The guarantees and abilities of a system.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// Whether it accepts writes.
    pub writes: bool,
    /// Whether it can list a directory.
    pub lists: bool,
    /// How a rename that must not replace anything checks that the target does not exist.
    pub create_only: ConditionalWrite,
    /// Whether a rename can replace an existing file.
    pub replaces: bool,
    /// The resolution of modification times in nanoseconds, if they can be set. Versions then stay distinct, because a
    /// new file gets a later time than the file that it replaces.
    pub mtime_step_ns: Option<i64>,
    /// Whether a renamed file keeps its tag.
    pub keeps_tags: bool,
    /// Whether the server can copy files ([`Sink::copy`]).
    pub copies: bool,
    /// Whether the system itself refuses to delete a directory that is not empty.
    pub delete_dir_checks_empty: bool,
    /// ASCII characters that are not allowed in names, besides the slash and NUL.
    pub refused_characters: &'static str,
}

/// A connected network file system.
#[async_trait]
pub trait Protocol: Send + Sync {
    /// The name of the server in errors.
    fn endpoint(&self) -> &str;

    /// The guarantees of the system. They may be weaker until a first call has detected what the server supports.
    fn rules(&self) -> Rules;

    /// Checks that a server answers, or returns the reason. It must end within the seconds of a mount check, even if
    /// other calls wait longer for a failover.
    async fn check_reachable(&self) -> Result<()> {
        Ok(())
    }

    /// The attributes of a path. Symbolic links are not followed. Also `NotFound` for a path below a file.
    async fn stat(&self, path: &str) -> Result<Node>;

    /// Lists a directory. The first item is an error if the path is not a directory.
    fn list(&self, dir: &str) -> Listing;

    /// Reads a byte range in order, and never more. Fails with `VersionChanged` if the file is visibly another version
    /// than the one of `range`; the caller checks the version again after the read.
    async fn read(&self, path: &str, range: ReadRange<'_>) -> Result<Chunks>;

    /// Creates a file at a path that does not exist. The file is temporary, and errors about its content name it
    /// `shown`. Fails with `AlreadyExists`, or with `NotFound` if its directory does not exist.
    async fn create(&self, path: &str, shown: &str) -> Result<Box<dyn Sink>>;

    /// Creates a directory. A private one is accessible to its owner only, if the system can do that. Fails with
    /// `AlreadyExists` if the system reports that, and with `NotFound` if the parent does not exist.
    async fn mkdir(&self, path: &str, is_private: bool) -> Result<()>;

    /// Renames a file or directory atomically. An existing target, which is never a directory, is replaced in the same
    /// step if `replace` is set; otherwise this fails with `AlreadyExists`. Fails with `NotFound` if the source or the
    /// directory of the target does not exist.
    async fn rename(&self, from: &str, to: &str, replace: bool) -> Result<()>;

    /// Deletes a file, or a node that is neither file nor directory.
    async fn delete_file(&self, path: &str) -> Result<()>;

    /// Deletes a directory that was empty a moment ago. Fails with `NotEmpty` if the system refuses to delete others.
    async fn delete_dir(&self, path: &str) -> Result<()>;

    /// Deletes a directory with everything below it. Returns false if the system cannot do that in one call.
    async fn delete_tree(&self, path: &str) -> Result<bool> {
        let _ = path;
        Ok(false)
    }

    /// Sets a modification time. Called only if [`Rules::mtime_step_ns`] is set.
    async fn set_mtime(&self, path: &str, mtime_ns: i64) -> Result<()> {
        let _ = (path, mtime_ns);
        Ok(())
    }

    /// Gives a file a later modification time on a system where times cannot be set. Returns false if that is
    /// impossible.
    async fn touch(&self, path: &str) -> Result<bool> {
        let _ = path;
        Ok(false)
    }

    /// Whether its nodes have permission bits.
    fn has_modes(&self) -> bool {
        false
    }

    /// Sets permission bits. Called only if nodes have them.
    async fn set_mode(&self, path: &str, mode: u32) -> Result<()> {
        let _ = (path, mode);
        Ok(())
    }

    /// Whether its nodes can have ACLs.
    fn has_acls(&self) -> bool {
        false
    }

    /// The access ACL of a node; `None` if the mode says it all.
    async fn acl(&self, path: &str) -> Result<Option<Acl>> {
        let _ = path;
        Ok(None)
    }
}
