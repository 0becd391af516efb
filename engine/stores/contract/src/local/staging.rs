//! Writes to a local under-store: a temporary file, fsync, rename, fsync of the directory.
//!
//! Temporary files are in the hidden folder `.citius-staging` in the mount's root. They are named by file id, so they
//! can be found after a crash without searching the tree. The folder is removed whenever it is empty. The temporary
//! file is beside its target instead, with the hidden name `.citius-staging-<id>`, in these cases:
//! - The target is in another mounted file system below the mount, into which a rename is impossible.
//! - Its directory passes its group or a default ACL on to new files.
//! - This process may not write to the mount's root, or acts for users.
//!
//! No other user can read a temporary file until it gets its attributes. A file that replaces another one inherits the
//! old file's attributes, as if it had been overwritten in place.
//!
//! A published write can be recognized later, because the rename keeps the inode and modification time, and the sealed
//! record contains both.

use std::{
    collections::{HashMap, hash_map::Entry},
    fs::File,
    io::{self, Read},
    os::{fd::OwnedFd, unix::fs::FileExt},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use citius_wire::AttributeChange;
use rustix::{
    fs::{self, AtFlags, FileType, Mode, OFlags, RenameFlags},
    io::Errno,
};

use super::{
    FolderPermissions, Inner,
    attributes::DEFAULT_ACL,
    calls::Call,
    check_version,
    names::Names,
    open_version,
    root::{io_error, to_token},
    temp::{LINK_SUFFIX, Temp, is_same, lost, mtime_ns, open_directory_of, set_attributes},
};
use crate::{
    Condition, Error, FileId, Result, STAGING, Settled, SmallFile, Staged, StagedBody, StagedRecord, StorePath,
    VersionToken, staging_path, staging_path_beside,
};

/// The number of bytes to buffer before writing, so that small writes do not each need a switch to a blocking thread.
const HELD_BYTES_MAX: usize = 1 << 20;
/// How long the empty staging folder stays after the last write.
const FOLDER_IDLE: Duration = Duration::from_millis(200);
/// The number of bytes that one blocking call copies. It must be small, because calls have a short timeout while
/// another call is overdue.
const COPY_BYTES: u64 = 16 << 20;
/// Number of attempts to create a temporary file. Another process may remove the empty staging folder between its
/// creation and its use.
const CREATE_ATTEMPTS_MAX: usize = 64;

/// A write to a local folder in progress.
pub(super) struct LocalStaged {
    inner: Arc<Inner>,
    path: StorePath,
    file_id: FileId,
    temp: String,
    file: Arc<File>,
    /// Whether the temporary file is in a local file system.
    is_local: bool,
    held: Vec<Bytes>,
    held_bytes: usize,
    len: u64,
    sealed: Option<StagedRecord>,
}

/// The directory of a target.
struct Parent {
    dir: OwnedFd,
    /// Whether temporary files for this directory can be created in the staging folder at the mount's root.
    takes_from_root: bool,
}

impl Parent {
    fn open(inner: &Inner, target: &StorePath) -> Result<Self> {
        let dir = inner.root().open_parent(target)?;
        let takes_from_root = inner.permissions == FolderPermissions::OfProcess
            && inner.root().shares_mount_with(&dir)
            && !passes_rights_on(&dir);
        Ok(Self { dir, takes_from_root })
    }

    /// Whether `target` exists but is not a file, for example because it is a directory. Returns false if nothing is
    /// there.
    fn has_no_file_at(&self, inner: &Inner, target: &StorePath) -> bool {
        match fs::statat(&self.dir, target.name(), AtFlags::SYMLINK_NOFOLLOW) {
            Err(_) => false,
            Ok(stat) => match FileType::from_raw_mode(stat.st_mode) {
                FileType::RegularFile => false,
                _ => inner.root().stat(target).is_ok_and(|stat| !stat.is_file()),
            },
        }
    }
}

impl LocalStaged {
    /// Creates the temporary file. The target's directory must exist.
    pub(super) fn create(inner: &Arc<Inner>, path: StorePath, file_id: FileId) -> Result<Self> {
        let parent = Parent::open(inner, &path)?;
        let _claim = inner.root().claim(&parent.dir, &path, 0)?;
        Self::create_for(inner, &parent, path, file_id)
    }

    fn create_for(inner: &Arc<Inner>, parent: &Parent, path: StorePath, file_id: FileId) -> Result<Self> {
        if parent.has_no_file_at(inner, &path) {
            return Err(Error::IsADirectory { path: path.to_string() });
        }
        let mut in_root = parent.takes_from_root;
        let mut temp = if in_root { staging_path(file_id) } else { staging_path_beside(&path, file_id) };
        let mut created = create_temp(inner, &temp, in_root);
        if in_root && matches!(created, Err(Errno::ACCESS | Errno::PERM | Errno::ROFS)) {
            (in_root, temp) = (false, staging_path_beside(&path, file_id));
            created = create_temp(inner, &temp, in_root);
        }
        let file = created.map_err(|errno| io_error(path.as_str(), "create", errno))?;
        let file = Arc::new(File::from(file));
        Ok(Self {
            inner: Arc::clone(inner),
            path,
            file_id,
            temp,
            file,
            is_local: in_root && inner.root().is_local(),
            held: Vec::new(),
            held_bytes: 0,
            len: 0,
            sealed: None,
        })
    }

    /// Stages small files. All of them are written before any is synced. Then one `syncfs` makes them durable, if that
    /// is possible and worthwhile. Otherwise each file is synced. That is still cheap, because the first fsync commits
    /// the file system's journal for all of them.
    pub(super) fn create_all(inner: &Arc<Inner>, files: Vec<SmallFile>) -> Vec<Result<Self>> {
        let whole_sync = if files.len() > 1 { inner.root().whole_sync() } else { None };
        let mut parents = Parents::default();
        let write = |file: SmallFile| -> Result<Self> {
            let parent = parents.get(inner, &file.path, Parent::open)?;
            let _claim = inner.root().claim(&parent.dir, &file.path, file.content.len() as u64)?;
            let mut staged = Self::create_for(inner, parent, file.path, file.file_id)?;
            staged.file.write_all_at(&file.content, 0).map_err(|error| write_error(&staged.path, error))?;
            inner.traffic.count_written(file.content.len() as u64);
            staged.len = file.content.len() as u64;
            Ok(staged)
        };
        let written: Vec<Result<Self>> = files.into_iter().map(write).collect();
        // `syncfs` covers only the folder's own file system, but others may be mounted below the folder.
        let are_in_it = written.iter().flatten().all(|staged| staged.is_local);
        let synced = are_in_it && whole_sync.is_some_and(|whole| whole.finish(written.len(), &inner.single_syncs));
        if !synced {
            written.iter().flatten().for_each(|staged| start_writeback(&staged.file));
        }
        let finish = if synced { identify } else { sync };
        let seal = |mut staged: Self| -> Result<Self> {
            let (inode, mtime_ns) = finish(&staged.file, &staged.path, staged.len)?;
            staged.seal_with(inode, mtime_ns);
            Ok(staged)
        };
        written.into_iter().map(|staged| staged.and_then(seal)).collect()
    }

    fn seal_with(&mut self, inode: u64, mtime_ns: i64) -> StagedRecord {
        let body = StagedBody::Temp { name: self.temp.clone(), inode, mtime_ns, has_attributes: false };
        let record = StagedRecord { path: self.path.clone(), file_id: self.file_id, len: self.len, body };
        self.sealed.insert(record).clone()
    }

    async fn flush(&mut self) -> Result<()> {
        let held = std::mem::take(&mut self.held);
        let held_bytes = std::mem::take(&mut self.held_bytes) as u64;
        let mut at = self.len - held_bytes;
        let file = Arc::clone(&self.file);
        let path = self.path.clone();
        let write = move |inner: &Arc<Inner>| {
            let _claim = inner.root().claim(&file, &path, held_bytes)?;
            for bytes in held {
                file.write_all_at(&bytes, at).map_err(|error| write_error(&path, error))?;
                at += bytes.len() as u64;
                inner.traffic.count_written(bytes.len() as u64);
            }
            Ok(())
        };
        self.inner.blocking(Call::Long, self.path.as_str(), write).await
    }
}

#[async_trait]
impl Staged for LocalStaged {
    fn record(&self) -> StagedRecord {
        self.sealed.clone().unwrap_or_else(|| StagedRecord::named(self.path.clone(), self.file_id))
    }

    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        assert!(self.sealed.is_none(), "the record of a sealed write cannot contain more bytes");
        self.len += bytes.len() as u64;
        self.held_bytes += bytes.len();
        self.held.push(bytes);
        if self.held_bytes >= HELD_BYTES_MAX { self.flush().await } else { Ok(()) }
    }

    /// Lets the kernel copy the bytes. It shares blocks between the two files if the file system supports that. On a
    /// network file system it lets the server make the copy.
    async fn copy(&mut self, from: &StorePath, token: &VersionToken, len: u64) -> Result<()> {
        assert!(self.sealed.is_none() && self.len == 0, "a copy must be the whole write");
        let at = from.clone();
        let expected = token.clone();
        let open = move |inner: &Arc<Inner>| Ok(Arc::new(File::from(open_version(inner, &at, &expected)?)));
        let source = self.inner.blocking(Call::Change, from.as_str(), open).await?;
        let mut got = 0;
        while got < len {
            let source = Arc::clone(&source);
            let file = Arc::clone(&self.file);
            let path = self.path.clone();
            let piece = COPY_BYTES.min(len - got);
            let copy = move |inner: &Arc<Inner>| {
                let _claim = inner.root().claim(&file, &path, piece)?;
                io::copy(&mut (&*source).take(piece), &mut &*file).map_err(|error| write_error(&path, error))
            };
            match self.inner.blocking(Call::Long, self.path.as_str(), copy).await? {
                0 => return Err(Error::WrongLength { path: from.to_string(), expected: len, got }),
                copied => got += copied,
            }
        }
        // Another program can change the file in place during the copy.
        let at = from.clone();
        let expected = token.clone();
        let check = move |_: &Arc<Inner>| check_version(&source, &at, &expected);
        self.inner.blocking(Call::Short, from.as_str(), check).await?;
        self.len = len;
        Ok(())
    }

    async fn seal(&mut self) -> Result<StagedRecord> {
        if let Some(record) = &self.sealed {
            return Ok(record.clone());
        }
        self.flush().await?;
        let file = Arc::clone(&self.file);
        let path = self.path.clone();
        let len = self.len;
        let sync = move |_: &Arc<Inner>| sync(&file, &path, len);
        let (inode, mtime_ns) = self.inner.blocking(Call::Long, self.path.as_str(), sync).await?;
        Ok(self.seal_with(inode, mtime_ns))
    }

    async fn set_attributes(&mut self, change: &AttributeChange) -> Result<()> {
        let mut record = self.seal().await?;
        let change = change.clone();
        let set = move |inner: &Arc<Inner>| {
            let result = set_attributes(inner, &mut record, &change);
            Ok((record, result))
        };
        let (record, result) = self.inner.blocking(Call::Change, self.path.as_str(), set).await?;
        self.sealed = Some(record);
        result
    }

    async fn publish(&mut self, condition: &Condition) -> Result<VersionToken> {
        let record = self.seal().await?;
        let condition = condition.clone();
        let publish = move |inner: &Arc<Inner>| publish(inner, &record, &condition);
        self.inner.blocking(Call::Change, self.path.as_str(), publish).await
    }

    async fn abandon(&mut self) -> Result<()> {
        let temp = self.temp.clone();
        self.inner.blocking(Call::Long, self.path.as_str(), move |inner| remove_temp(inner, &temp)).await
    }
}

impl Drop for LocalStaged {
    fn drop(&mut self) {
        if self.is_local {
            remove_folder_later(&self.inner);
            return;
        }
        // Closing a file on a remote file system sends the remaining data and may block, so close it on a blocking
        // thread. If there is no runtime, closing it on this thread delays no other task.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let inner = Arc::clone(&self.inner);
        let file = Arc::clone(&self.file);
        let path = self.path.clone();
        runtime.spawn(async move {
            let close = move |inner: &Arc<Inner>| {
                drop(file);
                remove_empty_folder(inner);
                Ok(())
            };
            // The result does not matter.
            let _: Result<()> = inner.blocking(Call::Long, path.as_str(), close).await;
        });
    }
}

/// Makes a complete temporary file durable. Returns its inode and modification time.
fn sync(file: &File, path: &StorePath, len: u64) -> Result<(u64, i64)> {
    file.sync_all().map_err(|error| write_error(path, error))?;
    identify(file, path, len)
}

/// Returns the inode and modification time of a complete temporary file.
fn identify(file: &File, path: &StorePath, len: u64) -> Result<(u64, i64)> {
    let stat = fs::fstat(file).map_err(|errno| io_error(path.as_str(), "stat", errno))?;
    if stat.st_size as u64 != len {
        return Err(Error::WrongLength { path: path.to_string(), expected: len, got: stat.st_size as u64 });
    }
    Ok((stat.st_ino, mtime_ns(&stat)))
}

/// Whether new files in a directory get its group, or a default ACL.
fn passes_rights_on(dir: &OwnedFd) -> bool {
    fs::fstat(dir).is_ok_and(|stat| Mode::from_raw_mode(stat.st_mode).contains(Mode::SGID))
        || fs::fgetxattr(dir, DEFAULT_ACL, &mut [0_u8; 0]).is_ok_and(|length| length > 0)
}

fn create_temp(inner: &Inner, temp: &str, in_root: bool) -> Result<OwnedFd, Errno> {
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW;
    let mode = Mode::from_raw_mode(if in_root { 0o666 } else { 0o600 });
    for _ in 0..CREATE_ATTEMPTS_MAX {
        match inner.root().resolve(temp, flags, mode) {
            // Only the owner can read files that are not published yet.
            Err(Errno::NOENT) if in_root => match fs::mkdirat(inner.root().dir(), STAGING, Mode::RWXU) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(errno) => return Err(errno),
            },
            // Left by an earlier attempt for the same file. Ids are never reused, so its content can be deleted.
            Err(Errno::EXIST) => {
                unlink_temp(inner, temp)?;
            }
            other => return other,
        }
    }
    Err(Errno::BUSY)
}

/// Publishes a write of another process, which may have left the staging folder behind.
pub(super) fn publish_record(inner: &Inner, record: &StagedRecord, condition: &Condition) -> Result<VersionToken> {
    let token = publish(inner, record, condition)?;
    remove_empty_folder(inner);
    Ok(token)
}

/// Renames a sealed temporary file to its path.
fn publish(inner: &Inner, record: &StagedRecord, condition: &Condition) -> Result<VersionToken> {
    let parent = inner.root().open_parent(&record.path)?;
    if let Some(token) = rename_into_place(inner, &parent, record, condition)? {
        return Ok(token);
    }
    fs::fsync(&parent).map_err(|errno| io_error(record.path.as_str(), "fsync", errno))?;
    published_version(&parent, record)
}

/// Renames sealed temporary files to their paths, and then syncs each directory once.
pub(super) fn publish_all(inner: &Inner, files: &[(StagedRecord, Condition)]) -> Vec<Result<VersionToken>> {
    let open_parent = |inner: &Inner, path: &StorePath| inner.root().open_parent(path);
    let mut parents = Parents::default();
    let mut rename = |(record, condition): &(StagedRecord, Condition)| {
        let parent = parents.get(inner, &record.path, open_parent)?;
        rename_into_place(inner, parent, record, condition)
    };
    let renamed: Vec<Result<Option<VersionToken>>> = files.iter().map(&mut rename).collect();
    let synced = parents.0.values().try_for_each(fs::fsync);
    let mut version = |(renamed, (record, _)): (Result<Option<VersionToken>>, &(StagedRecord, Condition))| {
        if let Some(token) = renamed? {
            return Ok(token);
        }
        synced.map_err(|errno| io_error(record.path.as_str(), "fsync", errno))?;
        published_version(parents.get(inner, &record.path, open_parent)?, record)
    };
    renamed.into_iter().zip(files).map(&mut version).collect()
}

/// Caches open parent directories while a batch of files is processed, because most of the files have the same parent.
struct Parents<T>(HashMap<StorePath, T>);

impl<T> Default for Parents<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<T> Parents<T> {
    /// Returns the parent directory of `file`. Calls `open` if the directory is not cached yet.
    fn get(&mut self, inner: &Inner, file: &StorePath, open: fn(&Inner, &StorePath) -> Result<T>) -> Result<&T> {
        match self.0.entry(inner.root().parent_of(file)?) {
            Entry::Occupied(known) => Ok(known.into_mut()),
            Entry::Vacant(new) => Ok(new.insert(open(inner, file)?)),
        }
    }
}

/// Returns `count` copies of an error: one for each file of a batch that has failed as a whole.
pub(super) fn repeat_error<T>(error: &Error, count: usize) -> Vec<Result<T>> {
    let again = || match error {
        Error::Unresponsive { target, seconds } => Error::Unresponsive { target: target.clone(), seconds: *seconds },
        Error::MissingFolder { path } => Error::MissingFolder { path: path.clone() },
        other => Error::Store { path: "/".to_owned(), source: other.to_string().into() },
    };
    (0..count).map(|_| Err(again())).collect()
}

/// Starts to write a file to disk, without waiting. An error shows up in the sync that follows.
fn start_writeback(file: &File) {
    // This advice also writes back what is dirty.
    let _ = fs::fadvise(file, 0, None, fs::Advice::DontNeed);
}

/// Renames a sealed temporary file to its final name in `parent`. The caller must sync `parent` afterwards. Returns the
/// file's version if an earlier call has already published it, and `None` if this call did.
fn rename_into_place(
    inner: &Inner,
    parent: &OwnedFd,
    record: &StagedRecord,
    condition: &Condition,
) -> Result<Option<VersionToken>> {
    inner.traffic.count_request();
    let Some(temp) = Temp::open(inner, record)? else {
        // The temporary file is missing. Either an earlier call renamed it and that call's answer was lost, or it was
        // deleted.
        return match published(inner, record)? {
            Some(token) => Ok(Some(token)),
            None => Err(lost(record, "the temporary file is missing")),
        };
    };
    temp.inherit_attributes(parent, record)?;
    let rename = || rename_checked(inner, (&temp.dir, &temp.name), (parent, &record.path), condition);
    temp.keeping_owner(parent, record, rename)?;
    Ok(None)
}

/// Returns the version of a file that was just published, whose directory is durable.
fn published_version(parent: &OwnedFd, record: &StagedRecord) -> Result<VersionToken> {
    let path = record.path.as_str();
    let stat = fs::statat(parent, record.path.name(), AtFlags::SYMLINK_NOFOLLOW)
        .map_err(|errno| io_error(path, "stat", errno))?;
    if !is_same(&stat, record) {
        // Another program replaced the file after the rename. This write was published, but no longer exists.
        return Err(Error::Conflict { path: path.to_owned(), reason: "it was replaced at once".into() });
    }
    Ok(to_token(&stat))
}

/// Renames a file under a condition. `MustNotExist` is checked in the same step, `Replaces` just before it. If an
/// earlier call failed after it created the new name and before it removed the old one, this call finishes the rename.
pub(super) fn rename_checked(
    inner: &Inner,
    (from_dir, from): (&OwnedFd, &str),
    (to_dir, to): (&OwnedFd, &StorePath),
    condition: &Condition,
) -> Result<()> {
    let failed = |errno| io_error(to.as_str(), "rename", errno);
    match condition {
        Condition::Any => {}
        Condition::MustNotExist => {
            match fs::renameat_with(from_dir, from, to_dir, to.name(), RenameFlags::NOREPLACE) {
                // NFS, GlusterFS and CephFS do not support this flag.
                Err(Errno::INVAL | Errno::NOSYS) => {
                    if rename_by_link((from_dir, from), (to_dir, to.name())).map_err(failed)? {
                        return Ok(());
                    }
                }
                other => return other.map_err(failed),
            }
        }
        Condition::Replaces(token) => {
            let conflict = |reason: &str| Err(Error::Conflict { path: to.to_string(), reason: reason.to_owned() });
            match inner.root().stat(to) {
                Ok(stat) if stat.token == *token => {}
                Ok(_) => return conflict("it is another version"),
                Err(Error::NotFound { .. }) => return conflict("it is gone"),
                Err(other) => return Err(other),
            }
        }
    }
    if are_links((from_dir, from), (to_dir, to.name())) {
        // Both names are hard links to the same file. rename(2) would then do nothing and leave both, so unlink the
        // source.
        return fs::unlinkat(from_dir, from, AtFlags::empty()).map_err(failed);
    }
    fs::renameat(from_dir, from, to_dir, to.name()).map_err(failed)
}

/// A name in an open directory.
type NameIn<'a> = (&'a OwnedFd, &'a str);

/// Renames a file to a new name on file systems without `RENAME_NOREPLACE`. Creating a hard link fails if the name
/// exists, even if several processes try at once. Returns false for directories and for file systems without hard
/// links; then the caller must rename, and this function has only checked just before that the name does not exist.
fn rename_by_link(from @ (from_dir, from_name): NameIn<'_>, to @ (to_dir, to_name): NameIn<'_>) -> Result<bool, Errno> {
    match fs::linkat(from_dir, from_name, to_dir, to_name, AtFlags::empty()) {
        Ok(()) => {}
        // An earlier call created the link, or this one did and the file system repeated it because the first answer
        // was lost.
        Err(Errno::EXIST) if are_links(from, to) => {}
        Err(Errno::PERM | Errno::NOSYS | Errno::OPNOTSUPP | Errno::INVAL | Errno::MLINK | Errno::ISDIR) => {
            return match fs::statat(to_dir, to_name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(_) => Err(Errno::EXIST),
                Err(_) => Ok(false),
            };
        }
        Err(errno) => return Err(errno),
    }
    fs::unlinkat(from_dir, from_name, AtFlags::empty())?;
    Ok(true)
}

/// Whether two names are separate directory entries of one file, so that removing one leaves the other. Names that a
/// case-insensitive directory treats as equal are one entry.
fn are_links(a: NameIn<'_>, b: NameIn<'_>) -> bool {
    // Most files have only one name and need no comparison.
    let is_same = |a: &fs::Stat, b: &fs::Stat| (a.st_dev, a.st_ino) == (b.st_dev, b.st_ino);
    let look = |(dir, name): NameIn<'_>| fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok();
    let Some(first) = look(a).filter(|stat| stat.st_nlink > 1) else { return false };
    if !look(b).is_some_and(|second| is_same(&first, &second)) {
        return false;
    }
    match (fs::fstat(a.0), fs::fstat(b.0)) {
        (Ok(one), Ok(other)) if is_same(&one, &other) => a.1 != b.1 && has_entries(b.0, [a.1, b.1]),
        (Ok(_), Ok(_)) => true,
        _ => false,
    }
}

/// Whether a directory has entries with exactly these two names.
fn has_entries(dir: &OwnedFd, names: [&str; 2]) -> bool {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let Ok(entries) = fs::openat(dir, ".", flags, Mode::empty()).and_then(fs::Dir::new) else { return false };
    let named = entries.flatten().filter(|entry| names.map(str::as_bytes).contains(&entry.file_name().to_bytes()));
    named.count() == names.len()
}

/// Deletes the temporary file, then checks whether the file at the path is this write.
pub(super) fn settle(inner: &Inner, record: &StagedRecord) -> Result<Settled> {
    match &record.body {
        StagedBody::Temp { name, .. } => remove_temp(inner, name)?,
        StagedBody::Named => {
            remove_temp(inner, &staging_path(record.file_id))?;
            remove_temp(inner, &staging_path_beside(&record.path, record.file_id))?;
        }
        _ => return Err(Error::BadRecord { reason: "it does not belong to a write to a local file system" }),
    }
    Ok(published(inner, record)?.map_or(Settled::Absent, Settled::Published))
}

/// Returns the version at the record's path if it is this write. A record without an inode proves nothing: it was never
/// sealed, so the write was never published.
fn published(inner: &Inner, record: &StagedRecord) -> Result<Option<VersionToken>> {
    let parent = match inner.root().open_parent(&record.path) {
        Ok(parent) => parent,
        Err(Error::NotFound { .. } | Error::NotADirectory { .. }) => return Ok(None),
        Err(other) => return Err(other),
    };
    match fs::statat(&parent, record.path.name(), AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) if is_same(&stat, record) => {
            // The rename may be visible but not durable yet.
            fs::fsync(&parent).map_err(|errno| io_error(record.path.as_str(), "fsync", errno))?;
            Ok(Some(to_token(&stat)))
        }
        Ok(_) | Err(Errno::NOENT) => Ok(None),
        Err(errno) => Err(io_error(record.path.as_str(), "stat", errno)),
    }
}

/// Lists the files in the staging folder, with their modification times in milliseconds since 1970. Temporary files
/// beside their targets are only known from their records.
pub(super) fn orphans(inner: &Inner) -> Result<Vec<(FileId, i64)>> {
    let folder = match inner.root().resolve(STAGING, OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty()) {
        Ok(folder) => folder,
        Err(Errno::NOENT) => return Ok(Vec::new()),
        Err(errno) => return Err(io_error(STAGING, "open", errno)),
    };
    let mut names = Names::read(&folder, STAGING, "")?;
    let temporary = |name: &[u8]| {
        let file_id = std::str::from_utf8(name).ok().and_then(FileId::from_hex)?;
        let stat = fs::statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        Some((file_id, mtime_ns(&stat) / 1_000_000))
    };
    Ok(names.in_order(0..names.len()).filter_map(temporary).collect())
}

/// Deletes temporary files and returns their number.
pub(super) fn remove(inner: &Inner, dead: Vec<FileId>) -> Result<u64> {
    let count = dead.len() as u64;
    for file_id in dead {
        unlink_temp(inner, &staging_path(file_id)).map_err(|errno| io_error(STAGING, "delete", errno))?;
    }
    remove_empty_folder(inner);
    Ok(count)
}

fn remove_temp(inner: &Inner, temp: &str) -> Result<()> {
    for name in [temp, &format!("{temp}{LINK_SUFFIX}")] {
        unlink_temp(inner, name).map_err(|errno| io_error(temp, "delete", errno))?;
    }
    remove_empty_folder(inner);
    Ok(())
}

/// Deletes a temporary file if it exists.
fn unlink_temp(inner: &Inner, temp: &str) -> Result<(), Errno> {
    match open_directory_of(inner, temp).and_then(|(dir, name)| fs::unlinkat(dir, name, AtFlags::empty())) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(errno) => Err(errno),
    }
}

/// Removes the staging folder once no write has ended for a while. It is not removed at once, because writes tend to
/// come in series, and creating the folder costs as much as writing a small file.
fn remove_folder_later(inner: &Arc<Inner>) {
    inner.writes_ended.fetch_add(1, Relaxed);
    let Ok(runtime) = tokio::runtime::Handle::try_current() else { return remove_empty_folder(inner) };
    if inner.removes_folder.swap(true, Relaxed) {
        return;
    }
    let inner = Arc::downgrade(inner);
    runtime.spawn(async move {
        let mut seen = 0;
        // Stop if the store has been dropped. It then removes the folder itself.
        while let Some(inner) = inner.upgrade() {
            let ended = inner.writes_ended.load(Relaxed);
            if seen == ended {
                inner.removes_folder.store(false, Relaxed);
                return remove_empty_folder(&inner);
            }
            seen = ended;
            drop(inner);
            tokio::time::sleep(FOLDER_IDLE).await;
        }
    });
}

impl Drop for Inner {
    fn drop(&mut self) {
        if *self.removes_folder.get_mut() {
            remove_empty_folder(self);
        }
    }
}

pub(super) fn remove_empty_folder(inner: &Inner) {
    // The folder is not empty, does not exist, or may not be deleted. None of these needs handling.
    let _ = fs::unlinkat(inner.root().dir(), STAGING, AtFlags::REMOVEDIR);
}

fn write_error(path: &StorePath, error: std::io::Error) -> Error {
    match Errno::from_io_error(&error) {
        Some(errno) => io_error(path.as_str(), "write", errno),
        None => Error::Io { path: path.to_string(), operation: "write", source: error },
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn names(folder: &std::path::Path) -> Vec<String> {
        let entries = std::fs::read_dir(folder).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// An entry may be removed only if another entry of the same file remains. A directory that is opened twice still
    /// has only one entry per name.
    #[test]
    fn recognizes_separate_links_to_one_file() {
        let folder = tempfile::tempdir().unwrap();
        let open = |path: &std::path::Path| OwnedFd::from(File::open(path).unwrap());
        std::fs::create_dir(folder.path().join("d")).unwrap();
        std::fs::write(folder.path().join("a"), "a").unwrap();
        let dir = open(folder.path());
        let again = open(folder.path());
        let below = open(&folder.path().join("d"));
        assert!(!are_links((&dir, "a"), (&again, "a")), "the file has one name");
        for link in ["b", "d/a"] {
            std::fs::hard_link(folder.path().join("a"), folder.path().join(link)).unwrap();
        }
        assert!(!are_links((&dir, "a"), (&again, "a")), "both are one entry");
        assert!(are_links((&dir, "a"), (&again, "b")) && are_links((&dir, "a"), (&below, "a")));
        assert!(has_entries(&dir, ["a", "b"]) && !has_entries(&dir, ["a", "B"]));
    }

    /// Regression test: on GlusterFS and CephFS, two writers could create the same file, because its absence was only
    /// checked before.
    #[test]
    fn rename_by_link_never_replaces_and_can_be_resumed() {
        let folder = tempfile::tempdir().unwrap();
        let dir: OwnedFd = File::open(folder.path()).unwrap().into();
        for name in ["a", "b"] {
            std::fs::write(folder.path().join(name), name).unwrap();
        }
        let rename = |from, to| rename_by_link((&dir, from), (&dir, to));
        assert_eq!(rename("a", "c"), Ok(true));
        assert_eq!(rename("b", "c"), Err(Errno::EXIST));
        assert_eq!(rename("none", "d"), Err(Errno::NOENT));
        assert_eq!(std::fs::read(folder.path().join("c")).unwrap(), b"a");
        assert_eq!(names(folder.path()), ["b", "c"]);
        // An earlier call stopped between its two steps.
        std::fs::hard_link(folder.path().join("b"), folder.path().join("d")).unwrap();
        assert_eq!(rename("b", "d"), Ok(true));
        assert_eq!(names(folder.path()), ["c", "d"]);
        // Directories cannot have hard links.
        std::fs::create_dir(folder.path().join("e")).unwrap();
        assert_eq!((rename("e", "f"), rename("e", "d")), (Ok(false), Err(Errno::EXIST)));
    }

    #[test]
    fn rename_onto_another_link_leaves_one_name() {
        let folder = tempfile::tempdir().unwrap();
        let store = crate::LocalStore::new(folder.path().to_owned()).unwrap();
        let path = |name: &str| StorePath::parse(name).unwrap();
        std::fs::write(folder.path().join("a"), "content").unwrap();
        std::fs::hard_link(folder.path().join("a"), folder.path().join("b")).unwrap();
        let renamed = tokio::runtime::Runtime::new()
            .unwrap()
            .block_on(async { crate::UnderStore::rename(&store, &path("a"), &path("b"), &Condition::Any).await });
        assert_eq!(renamed.unwrap().len, 7);
        assert_eq!(names(folder.path()), ["b"]);
    }
}
