//! An open file, which can be read at any offset and from any thread.
//!
//! Once a handle has returned data or metadata, it is *pinned*: it never switches to a version with other content. If
//! the file is replaced before that, the client opens the new version by itself. The versions form a linked list, whose
//! last element is the current one.

use crate::calls::retry::Retry;
use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::paths::parse_path;
use crate::read::ahead::opening::WithheldPage;
use crate::read::ahead::planner::Stream;
use crate::read::version::{Version, is_same_content};
use crate::stats::add;
use citius_rpc::Deadline;
use citius_wire::{Claims, FileInfo, FileKey, NamespacePath, Origin, ReadType, etag_of_token};
use core::fmt;
use core::sync::atomic::{AtomicUsize, Ordering};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;

/// A file open for reading, for async code.
///
/// Cloning is cheap; all clones are the same handle, which any number of threads can use at the same time.
///
/// A handle reads one version of the file. If the file is replaced, the handle switches to the new version only if it
/// has not returned any data, length or metadata yet. Otherwise reads return bytes that are still cached, or fail with
/// `VersionChanged`; open the path again to read the new version.
pub struct AsyncFile(pub(crate) Arc<FileState>);

pub(crate) struct FileState {
    pub(crate) client: Arc<ClientInner>,
    first: Version,
    /// This lock is held while the current version is replaced, or while the handle is pinned to it.
    version_lock: Mutex<()>,
    pub(crate) stream: Mutex<Stream>,
    pub(crate) withheld: Mutex<Option<WithheldPage>>,
    /// The clones of the handle. Tasks in the background hold this state too, but do not count.
    handles: AtomicUsize,
    closed: Notify,
}

impl Clone for AsyncFile {
    fn clone(&self) -> Self {
        self.0.handles.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(&self.0))
    }
}

impl Drop for AsyncFile {
    fn drop(&mut self) {
        if self.0.handles.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.closed.notify_waiters();
        }
    }
}

impl AsyncClient {
    /// Opens a file for reading. Waits until the master answers, for at most
    /// [`Config::timeout`](crate::Config::timeout); the file's content is not read yet. A symbolic link is followed,
    /// with this client's rights.
    ///
    /// # Errors
    /// `NotFound`, `IsADirectory`, `DataLost` if the only copies of an unpersisted file are gone, or another status
    /// that the master returns.
    pub async fn open(&self, path: &str) -> Result<AsyncFile, Error> {
        let opened = self.0.open_last_name(&parse_path(path)?).await?;
        Ok(AsyncFile::from_version(&self.0, self.0.follow_link(opened).await?).for_program())
    }

    /// Like [`AsyncClient::open`], but `read_type` overrides the read type set for the client or the mount.
    ///
    /// With [`ReadType::NoCache`] reads go through a socket, since mapping a block caches it. [`AsyncFile::load`],
    /// [`AsyncFile::view`] and [`AsyncFile::map`] cache with every read type.
    ///
    /// # Errors
    /// As [`AsyncClient::open`].
    pub async fn open_with(&self, path: &str, read_type: ReadType) -> Result<AsyncFile, Error> {
        let opened = self.0.open_last_name(&parse_path(path)?).await?;
        let mut version = self.0.follow_link(opened).await?;
        version.read_type = read_type;
        Ok(AsyncFile::from_version(&self.0, version).for_program())
    }
}

impl AsyncFile {
    /// Creates a handle that initially reads the version `first`.
    pub(crate) fn from_version(client: &Arc<ClientInner>, first: Version) -> Self {
        let client = Arc::clone(client);
        let (version_lock, stream, withheld, closed) = Default::default();
        Self(Arc::new(FileState { client, first, version_lock, stream, withheld, handles: 1.into(), closed }))
    }

    /// Length of the file in bytes.
    ///
    /// This call pins the handle to the current version of the file, so that later reads match the returned length.
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> u64 {
        self.0.pinned().info.length
    }

    /// Returns the file's metadata. Like [`AsyncFile::len`], this pins the handle to the current version.
    pub fn info(&self) -> FileInfo {
        self.0.pinned().info.clone()
    }

    /// Returns the properties (metadata and tags) that the masters store for this version; see also
    /// [`AsyncFile::metadata`]. Like [`AsyncFile::len`], this pins the handle to the current version.
    pub fn properties(&self) -> &[(String, String)] {
        &self.0.pinned().properties
    }

    /// The ETag that this version has in its bucket, without quotes. `None` if it was not persisted when it was opened,
    /// or if its under-store has no ETags. Asks nobody. Like [`AsyncFile::len`], this pins the handle.
    pub fn etag_in_store(&self) -> Option<String> {
        match Claims::read_unchecked(&self.0.pinned().access().capability)?.origin {
            Origin::UnderStore { token, .. } => etag_of_token(&token).map(str::to_owned),
            _ => None,
        }
    }

    /// Whether this handle's content is the same as that of `earlier`, a version key from [`AsyncFile::info`].
    /// Comparing keys is not enough, because a file gets a new key when it is persisted or recomputed. May ask the
    /// master, and returns false if the master does not answer.
    pub async fn has_content_of(&self, earlier: FileKey) -> bool {
        let current = self.0.pinned();
        let client = &self.0.client;
        self.0.versions().any(|version| version.key() == earlier && version.is_pinned.load(Ordering::Acquire))
            || is_same_content(client, earlier, current.key(), client.deadline()).await
    }

    /// The path that was opened, or that of its target if it was known to be a symbolic link.
    pub fn path(&self) -> &NamespacePath {
        &self.0.first.path
    }

    /// The mount in which the file was opened.
    pub fn mount(&self) -> citius_wire::MountId {
        self.0.first.info.mount
    }
}

impl fmt::Debug for AsyncFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "File({}, {} bytes)", self.path(), self.0.current().info.length)
    }
}

impl FileState {
    /// Ends when the last clone of the handle is gone.
    pub(crate) async fn until_closed(&self) {
        let closed = self.closed.notified();
        if self.handles.load(Ordering::SeqCst) > 0 {
            closed.await;
        }
    }

    /// The newest version that this handle has opened. Nearly always the handle has opened only one.
    pub(crate) fn current(&self) -> &Version {
        let mut version = &self.first;
        while let Some(next) = version.replacement.get() {
            version = next;
        }
        version
    }

    /// All versions that were opened, the current one last.
    pub(super) fn versions(&self) -> impl Iterator<Item = &Version> {
        core::iter::successors(Some(&self.first), |version| version.replacement.get().map(|next| &**next))
    }

    /// Runs `action` on the current version. If the file was replaced and the handle is not yet pinned to its version,
    /// opens the new version and runs `action` on that. `returns_bytes` tells whether a result contains data of the
    /// file, which pins the version.
    pub(crate) async fn with_version<'a, T, Action: Future<Output = Result<T, Error>>>(
        &'a self,
        deadline: Deadline,
        mut action: impl FnMut(&'a Version) -> Action,
        returns_bytes: fn(&T) -> bool,
    ) -> Result<T, Error> {
        let mut retry = Retry::new(deadline, &self.client);
        loop {
            let version = self.current();
            match action(version).await {
                Ok(result) if !returns_bytes(&result) || self.pin(version) => return Ok(result),
                // Another call replaced the version in the meantime.
                Ok(_) => {}
                Err(error) => self.recover(version, error, &mut retry, false).await?,
            }
        }
    }

    /// Returns the current version, and pins the handle to it so that later reads never switch to other content.
    pub(crate) fn pinned(&self) -> &Version {
        loop {
            let version = self.current();
            if self.pin(version) {
                return version;
            }
        }
    }

    /// Pins the handle to `version`, so that later reads never switch to other content. Called before data of that
    /// version is returned. Returns `false` if it is too late, because the handle has switched to a newer version.
    pub(super) fn pin(&self, version: &Version) -> bool {
        if version.is_pinned.load(Ordering::Acquire) {
            return true;
        }
        let _version_lock = self.version_lock.lock();
        let is_current = version.replacement.get().is_none();
        if is_current {
            version.is_pinned.store(true, Ordering::Release);
        }
        is_current
    }

    /// Makes `next` the successor of `version`, unless there already is one. Returns `false` if `version` is pinned and
    /// `next` has different content, or if the file has become a link.
    pub(super) fn replace(&self, version: &Version, mut next: Version, has_same_bytes: bool) -> bool {
        if version.became_link(&next.info) {
            return false;
        }
        let _version_lock = self.version_lock.lock();
        let is_pinned = version.is_pinned.load(Ordering::Acquire);
        if version.replacement.get().is_none() && (has_same_bytes || !is_pinned) {
            (next.read_type, next.is_pinned) = (version.read_type, is_pinned.into());
            version.replacement.get_or_init(|| Box::new(next));
            add(&self.client.stats.reopens, 1);
        }
        version.replacement.get().is_some()
    }
}
