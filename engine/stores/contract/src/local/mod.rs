//! `file:` under-stores: a folder of this machine, or of a file system mounted on it (NFS, GlusterFS, CephFS).
//!
//! Names can contain any UTF-8 text. A version consists of inode, size, modification time and change time in
//! nanoseconds, so a rename, a chmod or a new hard link also creates a new version. `same_content.rs` remembers which
//! versions this store has created in that way, without changing the content. `version.rs` deals with changes of
//! content that these fields do not show.
//!
//! The folder may be replaced while it is mounted. So its path is looked up again, at most every 10 ms, and before each
//! change.
//!
//! Calls to the file system run on tokio's blocking threads, because its server may be unreachable. Their number and
//! time are limited for each mount. For the same reason the folder is opened by the first call, not before. If the file
//! system is local, that is on this machine, it also answers on the calling thread, and the engine reads through
//! descriptors ([`LocalReads`]). Files in other file systems mounted below the folder need [`UnderStore::stat`] and
//! [`UnderStore::read`].
//!
//! - `file_system.rs` knows which file systems are local; `calls.rs` limits the calls; `identity.rs` compares folders.
//! - `root.rs` resolves paths beneath the folder; `directory.rs` looks up names in one directory, and `names.rs`
//!   reads all of them; `list.rs` lists and deletes trees; `links.rs` finds symbolic links; `staging.rs` writes;
//!   `temp.rs` has its sealed files; `attributes.rs` sets modes, times and the like.

mod attributes;
mod calls;
mod directory;
mod file_system;
mod identity;
mod links;
mod list;
mod names;
mod root;
mod same_content;
mod staging;
mod temp;
mod version;

use std::{
    collections::VecDeque,
    fs::File,
    ops::Range,
    os::{fd::OwnedFd, unix::fs::FileExt},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use citius_wire::AttributeChange;
use parking_lot::{Mutex, RwLock};
use rustix::{
    fs::{self, AtFlags, Mode},
    io::Errno,
    time::{ClockId, clock_gettime},
};

pub use self::{
    calls::CallTimeouts,
    directory::LocalDirectory,
    identity::Folder,
    version::{LocalVersion, Stability},
};
use self::{
    calls::{Call, Calls, NoAnswer},
    root::{Root, io_error, to_token},
    same_content::SameContent,
    staging::LocalStaged,
};
use crate::{
    Capabilities, Condition, ConditionalWrite, Depth, Error, FileId, KeptAttributes, LocalReads, LocalStat, MovedFile,
    OrphanedWrite, PATH_BYTES_MAX, Pages, ReadSink, Result, Seen, Settled, SmallFile, Staged, StagedRecord, Stat,
    StorePath, SweepReport, Traffic, UnderStore, VersionToken,
    account::{AsUser, current_user},
    fence::BlockingChange,
};

/// The minimum interval between checks that the mounted path still leads to the same folder, when metadata is read from
/// a local file system. The check is a `stat`, which costs as much as the rest of the call.
const LOOKUP_INTERVAL_MS: u64 = 10;
/// The maximum number of versions of growing files that are remembered.
const GROWING_MAX: usize = 256;
/// Number of bytes read by one blocking call.
const READ_BYTES: usize = 1 << 20;

/// A mounted folder.
#[derive(Debug)]
pub struct LocalStore {
    inner: Arc<Inner>,
}

/// Whose permissions are used to change files in the folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FolderPermissions {
    /// The permissions of this process. Symbolic links are followed within the folder.
    OfProcess,
    /// The permissions of [the user](crate::act_for). Symbolic links are not followed, because a link would bypass the
    /// permissions of the directories above its target.
    OfUsers,
}

/// State that blocking calls and listings share.
#[derive(Debug)]
struct Inner {
    folder: PathBuf,
    /// Opened by the first call, and again after the folder was replaced or its file system remounted.
    root: RwLock<Option<Arc<Root>>>,
    /// When the folder's path was last looked up, in milliseconds since the machine started.
    looked_up_ms: AtomicU64,
    /// The number of writes that have ended. `removes_folder` is set while a task waits to remove the staging folder.
    writes_ended: AtomicU64,
    removes_folder: AtomicBool,
    /// Small files that were synced one by one since the last sync of the whole file system.
    single_syncs: AtomicU64,
    /// Recently opened versions of files that may be growing. They are remembered because readers on other threads may
    /// open the same version later, when the file has already grown.
    growing: Mutex<VecDeque<LocalVersion>>,
    same_content: SameContent,
    permissions: FolderPermissions,
    uri: String,
    traffic: Traffic,
    calls: Calls,
}

impl Inner {
    /// Returns the open folder.
    fn root(&self) -> Arc<Root> {
        self.root.read().clone().expect("every call first opens the folder")
    }

    /// Returns the folder at the mounted path. Opens the folder if no call has done so yet, or if it has been replaced.
    /// The check for a replacement is skipped if the last one was less than `interval_ms` ago. This blocks on the file
    /// system.
    ///
    /// # Errors
    /// `MissingFolder` if nothing is at the path.
    fn current_root(&self, interval_ms: u64) -> Result<Arc<Root>> {
        let now = clock_gettime(ClockId::MonotonicCoarse);
        let now_ms = now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000;
        let opened = self.root.read().clone();
        if let Some(root) = &opened {
            let is_recent = now_ms.saturating_sub(self.looked_up_ms.load(Relaxed)) < interval_ms;
            if is_recent || root.is_current() {
                if !is_recent {
                    self.looked_up_ms.store(now_ms, Relaxed);
                }
                return Ok(Arc::clone(root));
            }
        }
        let now = Root::open(self.folder.clone(), self.permissions)?;
        match &opened {
            // The remote file system is no longer mounted. Keep the old descriptor, so that calls fail until it is
            // mounted again; see `reopen_root`.
            Some(root) if root.is_beneath_lost_mount(&now) => return Ok(Arc::clone(root)),
            Some(_) => tracing::info!(uri = self.uri, "another folder is at this path now"),
            None => {}
        }
        let root = Arc::new(now);
        *self.root.write() = Some(Arc::clone(&root));
        self.looked_up_ms.store(now_ms, Relaxed);
        Ok(root)
    }

    fn remember_growing(&self, version: &LocalVersion) {
        if version.may_grow() {
            let mut growing = self.growing.lock();
            growing.push_front(version.clone());
            growing.truncate(GROWING_MAX);
        }
    }

    /// Opens the folder again if its file system was remounted. Called after an error that may mean that the whole file
    /// system was lost.
    fn reopen_root(&self) {
        let root = self.root();
        let Some(now) = root.reopened() else { return };
        let mut held = self.root.write();
        if held.as_ref().is_some_and(|held| Arc::ptr_eq(held, &root)) {
            tracing::info!(uri = self.uri, "opened the folder again, because its file system was remounted");
            *held = Some(Arc::new(now));
        }
    }

    /// Runs a call for `path` on a blocking thread.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        call: Call,
        path: &str,
        work: impl FnOnce(&Arc<Self>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let inner = Arc::clone(self);
        let acts_for_user = call == Call::Change && self.permissions == FolderPermissions::OfUsers;
        let user = acts_for_user.then(current_user).flatten().map(|user| (user, path.to_owned()));
        let made = self.calls.make(call, move || {
            inner.current_root(0)?;
            let as_user = user.map(|(user, path)| AsUser::begin(&user, &path)).transpose()?;
            let done = work(&inner);
            drop(as_user);
            if done.as_ref().is_err_and(may_affect_all_files) {
                inner.reopen_root();
            }
            done
        });
        made.await.unwrap_or_else(|no_answer| match no_answer {
            NoAnswer::TimedOut(timeout) => {
                let target = if path.is_empty() { self.uri.clone() } else { format!("{}/{path}", self.uri) };
                Err(Error::Unresponsive { target, seconds: timeout.as_secs() })
            }
            NoAnswer::ShuttingDown => Err(Error::Cancelled { path: self.uri.clone() }),
        })
    }
}

impl LocalStore {
    /// Creates a store for a folder with an absolute path. The first call opens it.
    pub fn new(folder: PathBuf) -> Result<Self> {
        Self::with_timeouts(folder, CallTimeouts::default())
    }

    /// Creates a store with other timeouts.
    ///
    /// # Errors
    /// `InvalidUri` if the path is not absolute.
    pub fn with_timeouts(folder: PathBuf, timeouts: CallTimeouts) -> Result<Self> {
        Self::with(folder, timeouts, FolderPermissions::OfProcess)
    }

    pub(crate) fn with(folder: PathBuf, timeouts: CallTimeouts, permissions: FolderPermissions) -> Result<Self> {
        let uri = format!("file://{}", folder.display());
        if !folder.is_absolute() {
            let reason = "the path is not absolute; write file:///path/to/folder".to_owned();
            return Err(Error::InvalidUri { uri, reason });
        }
        let traffic = Traffic::default();
        let calls = Calls::new(timeouts);
        let (root, looked_up_ms, growing, writes_ended, removes_folder, single_syncs) = Default::default();
        let inner = Inner {
            folder,
            root,
            looked_up_ms,
            growing,
            writes_ended,
            removes_folder,
            single_syncs,
            same_content: SameContent::default(),
            permissions,
            uri,
            traffic,
            calls,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Runs `work` on a blocking thread, and counts it as one request in the mount's statistics.
    async fn operation<T: Send + 'static>(
        &self,
        call: Call,
        path: &StorePath,
        work: impl FnOnce(&Arc<Inner>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.inner.traffic.count_request();
        self.inner.blocking(call, path.as_str(), work).await
    }

    /// Like [`Self::operation`], for a call that changes names or attributes. Any of its system calls may take long, so
    /// `work` must check that it may still go on (`BlockingChange::check`) just before each system call that changes
    /// something.
    async fn change<T: Send + 'static>(
        &self,
        path: &StorePath,
        work: impl FnOnce(&Inner, &BlockingChange) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (change, _abandon_on_drop) = BlockingChange::new();
        self.operation(Call::Change, path, move |inner| work(inner, &change)).await
    }
}

#[async_trait]
impl UnderStore for LocalStore {
    fn uri(&self) -> &str {
        &self.inner.uri
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities {
            writes: true,
            lists: true,
            create_only: ConditionalWrite::Atomic,
            replace: ConditionalWrite::Racy,
            large_writes: ConditionalWrite::Racy,
            native_rename: true,
            native_copy: true,
            real_directories: true,
            descriptors: true,
            file_bytes_max: None,
            control_characters: true,
            refused_characters: "",
            final_dots: true,
            path_bytes_max: PATH_BYTES_MAX,
            expires_uploads: false,
        }
    }

    fn traffic(&self) -> &Traffic {
        &self.inner.traffic
    }

    /// Zero for a local file system, where no request can still be in transit after its system call has returned.
    fn request_lifetime(&self) -> Duration {
        if self.local().is_some() { Duration::ZERO } else { self.inner.traffic.settings().request_timeout }
    }

    async fn check(&self) -> Result<()> {
        self.operation(Call::Short, &StorePath::root(), |inner| inner.root().check()).await
    }

    async fn stat(&self, path: &StorePath) -> Result<Stat> {
        let at = path.clone();
        self.operation(Call::Short, path, move |inner| inner.root().stat(&at)).await
    }

    fn list(&self, dir: &StorePath, after: &str) -> Pages {
        list::pages(Arc::clone(&self.inner), dir.clone(), after.to_owned())
    }

    async fn read(
        &self,
        path: &StorePath,
        token: &VersionToken,
        range: Range<u64>,
        sink: &mut dyn ReadSink,
    ) -> Result<()> {
        self.inner.traffic.count_content();
        let at = path.clone();
        let expected = token.clone();
        let is_empty = range.is_empty();
        // The file is also closed on the blocking thread, because closing it may wait for a server.
        let opened = self.operation(Call::Short, path, move |inner| {
            let file = File::from(open_version(inner, &at, &expected)?);
            Ok((!is_empty).then_some(file))
        });
        let mut file = opened.await?;
        let mut buffer = Vec::new();
        let mut offset = range.start;
        while let Some(open) = file.take() {
            let want = usize::try_from(range.end - offset).unwrap_or(usize::MAX).min(READ_BYTES);
            buffer.resize(want, 0);
            let mut chunk = buffer;
            let range = range.clone();
            let at = path.clone();
            let expected = token.clone();
            let read = self.inner.blocking(Call::Short, path.as_str(), move |_| {
                let failed = |source| Error::Io { path: at.to_string(), operation: "read", source };
                let got = open.read_at(&mut chunk, offset).map_err(failed)?;
                if got == 0 {
                    let expected = range.end - range.start;
                    let got = offset - range.start;
                    return Err(Error::WrongLength { path: at.to_string(), expected, got });
                }
                if offset + (got as u64) < range.end {
                    return Ok((Some(open), chunk, got));
                }
                // Another program can change the file in place during the read, so the version is checked again at the
                // end.
                check_version(&open, &at, &expected)?;
                Ok((None, chunk, got))
            });
            let got;
            (file, buffer, got) = read.await?;
            sink.receive(offset, &buffer[..got]);
            self.inner.traffic.count_read(got as u64);
            offset += got as u64;
        }
        Ok(())
    }

    async fn is_behind_link(&self, top: &StorePath, path: &StorePath) -> Result<bool> {
        let top = top.clone();
        let at = path.clone();
        self.operation(Call::Short, path, move |inner| Ok(links::is_behind_link(&inner.folder, &top, &at))).await
    }

    async fn find_inner_link(&self, dir: &StorePath) -> Result<Option<PathBuf>> {
        let at = dir.clone();
        self.operation(Call::Long, dir, move |inner| Ok(links::find_inner_link(&inner.folder.join(at.as_str())))).await
    }

    fn kept_attributes(&self) -> KeptAttributes {
        match self.inner.permissions {
            FolderPermissions::OfProcess => KeptAttributes::AllButOwners,
            FolderPermissions::OfUsers => KeptAttributes::All,
        }
    }

    async fn set_attributes(&self, path: &StorePath, change: &AttributeChange) -> Result<()> {
        let at = path.clone();
        let wanted = change.clone();
        self.change(path, move |inner, change| attributes::set_at(inner, &at, &wanted, change)).await
    }

    async fn extended_attributes(&self, path: &StorePath) -> Result<Vec<(String, Vec<u8>)>> {
        let at = path.clone();
        self.operation(Call::Short, path, move |inner| {
            let all = attributes::extended(&inner.root().open_name(&at)?);
            all.map_err(|errno| io_error(at.as_str(), "getxattr", errno))
        })
        .await
    }

    async fn link_target(&self, path: &StorePath) -> Result<Option<String>> {
        let at = path.clone();
        self.operation(Call::Short, path, move |inner| links::target(&inner.root(), &at)).await
    }

    async fn link(&self, from: &StorePath, token: &VersionToken, to: &StorePath) -> Result<()> {
        let from = from.clone();
        let token = token.clone();
        let at = to.clone();
        self.change(to, move |inner, change| links::hard_link(inner, (&from, &token), &at, change)).await
    }

    fn versions_like(&self, token: &VersionToken) -> Vec<VersionToken> {
        self.inner.same_content.versions_like(token)
    }

    async fn mkdir(&self, path: &StorePath) -> Result<()> {
        let at = path.clone();
        self.change(path, move |inner, change| {
            let parent = inner.root().open_parent(&at)?;
            let _claim = inner.root().claim(&parent, &at, 0)?;
            let mode = Mode::from_raw_mode(0o777);
            change.check(at.as_str())?;
            fs::mkdirat(&parent, at.name(), mode).map_err(|errno| io_error(at.as_str(), "mkdir", errno))?;
            fs::fsync(&parent).map_err(|errno| io_error(at.as_str(), "fsync", errno))
        })
        .await
    }

    async fn delete_file(&self, path: &StorePath) -> Result<()> {
        let at = path.clone();
        self.change(path, move |inner, change| {
            let parent = inner.root().open_parent(&at)?;
            let failed = |errno| io_error(at.as_str(), "delete", errno);
            change.check(at.as_str())?;
            let linked = inner.same_content.watch_other_names(&parent, at.name());
            fs::unlinkat(&parent, at.name(), AtFlags::empty()).map_err(failed)?;
            drop(linked);
            fs::fsync(&parent).map_err(failed)
        })
        .await
    }

    /// If `path` is a symbolic link to a directory, only the link is deleted.
    async fn delete_dir(&self, path: &StorePath, depth: Depth) -> Result<()> {
        let at = path.clone();
        self.change(path, move |inner, change| {
            let parent = inner.root().open_parent(&at)?;
            let failed = |errno| io_error(at.as_str(), "delete", errno);
            let is_link = fs::statat(&parent, at.name(), AtFlags::SYMLINK_NOFOLLOW)
                .is_ok_and(|stat| fs::FileType::from_raw_mode(stat.st_mode) == fs::FileType::Symlink);
            let flags = if is_link { AtFlags::empty() } else { AtFlags::REMOVEDIR };
            change.check(at.as_str())?;
            match fs::unlinkat(&parent, at.name(), flags) {
                Err(Errno::NOTEMPTY | Errno::EXIST) if depth == Depth::Recursive => {
                    list::delete_tree(&parent, at.name(), at.as_str(), change)?;
                }
                other => other.map_err(failed)?,
            }
            fs::fsync(&parent).map_err(failed)
        })
        .await
    }

    async fn rename(&self, from: &StorePath, to: &StorePath, condition: &Condition) -> Result<Stat> {
        let at = from.clone();
        let to = to.clone();
        let condition = condition.clone();
        self.change(from, move |inner, change| {
            links::check_keeps_target(&inner.root(), &at, &to)?;
            rename(inner, &at, &to, &condition, change)
        })
        .await
    }

    async fn rename_seen(
        &self,
        from: &StorePath,
        to: &StorePath,
        seen: &Seen,
        condition: &Condition,
    ) -> Result<Vec<MovedFile>> {
        let at = from.clone();
        let to = to.clone();
        let seen = seen.clone();
        let condition = condition.clone();
        self.change(from, move |inner, change| {
            seen.check_kind(&at, &inner.root().stat(&at)?)?;
            if !seen.is_link() {
                links::check_keeps_target(&inner.root(), &at, &to)?;
            }
            rename(inner, &at, &to, &condition, change).map(|_| Vec::new())
        })
        .await
    }

    async fn stage(&self, path: &StorePath, file_id: FileId, _len_hint: Option<u64>) -> Result<Box<dyn Staged>> {
        let at = path.clone();
        let staged = self.operation(Call::Change, path, move |inner| LocalStaged::create(inner, at, file_id)).await?;
        Ok(Box::new(staged))
    }

    async fn stage_all(&self, files: Vec<SmallFile>) -> Vec<Result<Box<dyn Staged>>> {
        let count = files.len();
        let stage = move |inner: &Arc<Inner>| Ok(LocalStaged::create_all(inner, files));
        match self.operation(Call::Change, &StorePath::root(), stage).await {
            Ok(staged) => staged.into_iter().map(|staged| Ok(Box::new(staged?) as Box<dyn Staged>)).collect(),
            Err(error) => staging::repeat_error(&error, count),
        }
    }

    async fn publish_all(&self, files: &mut [(Box<dyn Staged>, Condition)]) -> Vec<Result<VersionToken>> {
        let records: Vec<_> = files.iter().map(|(staged, condition)| (staged.record(), condition.clone())).collect();
        let count = records.len();
        let publish = move |inner: &Arc<Inner>| Ok(staging::publish_all(inner, &records));
        let published = self.operation(Call::Change, &StorePath::root(), publish).await;
        published.unwrap_or_else(|error| staging::repeat_error(&error, count))
    }

    async fn publish(&self, record: &StagedRecord, condition: &Condition) -> Result<VersionToken> {
        let sealed = record.clone();
        let condition = condition.clone();
        let publish = move |inner: &Arc<Inner>| staging::publish_record(inner, &sealed, &condition);
        self.inner.blocking(Call::Change, record.path.as_str(), publish).await
    }

    async fn settle(&self, record: &StagedRecord) -> Result<Settled> {
        let left = record.clone();
        self.operation(Call::Short, &record.path, move |inner| staging::settle(inner, &left)).await
    }

    async fn sweep(&self, dead: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync)) -> Result<SweepReport> {
        let root = StorePath::root();
        let orphans = self.operation(Call::Short, &root, |inner| staging::orphans(inner)).await?;
        let seen = orphans.len() as u64;
        let is_dead = |&(file_id, mtime_ms): &_| dead(&OrphanedWrite::Temp { file_id, mtime_ms });
        let dead = orphans.into_iter().filter(is_dead).map(|(file_id, _)| file_id).collect();
        let removed = self.operation(Call::Short, &root, |inner| staging::remove(inner, dead)).await?;
        Ok(SweepReport { seen, removed })
    }

    async fn open_local(&self, path: &StorePath, token: &VersionToken) -> Result<Option<(OwnedFd, LocalVersion)>> {
        if self.inner.root.read().as_ref().is_some_and(|root| !root.is_local()) {
            return Ok(None);
        }
        let at = path.clone();
        let expected = token.clone();
        self.operation(Call::Short, path, move |inner| {
            let (fd, stat) = inner.root().open_file(&at)?;
            if !inner.root().is_local() || !inner.root().shares_mount_with(&fd) {
                return Ok(None);
            }
            let version = if stat.token == expected {
                let version = LocalVersion::of_open_file(&at, &fd, &expected)?;
                inner.remember_growing(&version);
                version
            } else {
                let growing = inner.growing.lock().iter().find(|version| version.is(&expected)).cloned();
                let version = growing.ok_or_else(|| Error::VersionChanged { path: at.to_string() })?;
                version.check(&at, &fd)?;
                version
            };
            Ok(Some((fd, version)))
        })
        .await
    }

    fn folder(&self) -> Option<Folder> {
        Some(Folder(Arc::clone(&self.inner)))
    }

    fn local(&self) -> Option<&dyn LocalReads> {
        self.inner.root.read().as_ref().is_some_and(|root| root.is_local()).then_some(self)
    }
}

impl LocalReads for LocalStore {
    fn stat_local(&self, path: &StorePath) -> Result<LocalStat> {
        self.inner.traffic.count_request();
        self.inner.current_root(LOOKUP_INTERVAL_MS)?.stat_local(path)
    }

    fn access_acl(&self, path: &StorePath) -> Result<Option<Vec<u8>>> {
        attributes::access_acl(&*self.inner.current_root(LOOKUP_INTERVAL_MS)?, path)
    }

    fn open_local_dir(&self, path: &StorePath) -> Result<LocalDirectory> {
        self.inner.current_root(LOOKUP_INTERVAL_MS)?;
        LocalDirectory::open(&self.inner, path)
    }
}

/// Whether the failure may affect the whole file system.
fn may_affect_all_files(error: &Error) -> bool {
    matches!(error, Error::Io { .. } if error.is_transient()) || matches!(error, Error::MissingFolder { .. })
}

fn open_version(inner: &Inner, path: &StorePath, token: &VersionToken) -> Result<OwnedFd> {
    let (fd, stat) = inner.root().open_file(path)?;
    if stat.token == *token { Ok(fd) } else { Err(Error::VersionChanged { path: path.to_string() }) }
}

fn check_version(fd: impl rustix::fd::AsFd, path: &StorePath, token: &VersionToken) -> Result<()> {
    let stat = fs::fstat(fd).map_err(|errno| io_error(path.as_str(), "stat", errno))?;
    if to_token(&stat) == *token { Ok(()) } else { Err(Error::VersionChanged { path: path.to_string() }) }
}

fn rename(
    inner: &Inner,
    from: &StorePath,
    to: &StorePath,
    condition: &Condition,
    change: &BlockingChange,
) -> Result<Stat> {
    if from != to && from.contains(to) {
        let reason = "a directory cannot be moved into itself".to_owned();
        return Err(Error::InvalidName { path: to.to_string(), reason });
    }
    let from_dir = inner.root().open_parent(from)?;
    let to_dir = inner.root().open_parent(to)?;
    let stat = fs::statat(&from_dir, from.name(), AtFlags::SYMLINK_NOFOLLOW)
        .map_err(|errno| io_error(from.as_str(), "stat", errno))?;
    if from == to {
        return inner.root().stat(to);
    }
    let is_dir = fs::FileType::from_raw_mode(stat.st_mode) == fs::FileType::Directory;
    // The kernel would let a directory replace an empty one, but no other store can do that.
    let condition = if is_dir { &Condition::MustNotExist } else { condition };
    change.check(from.as_str())?;
    let moved = inner.same_content.watch_name(&from_dir, from.name());
    let replaced = inner.same_content.watch_other_names(&to_dir, to.name());
    staging::rename_checked(inner, (&from_dir, from.name()), (&to_dir, to), condition)?;
    drop((moved, replaced));
    for dir in [&to_dir, &from_dir] {
        fs::fsync(dir).map_err(|errno| io_error(to.as_str(), "fsync", errno))?;
    }
    inner.root().stat(to)
}

#[cfg(test)]
mod tests;
