//! Open files. All handles of a node share one draft, so each sees the writes of the others at once.
//!
//! A draft is published by fsync, by the close of a process that has written to it, by its last writable handle, and before it
//! gets another name or loses a lock. Shells and child processes close a file in passing, which publishes nothing.

use super::locks::LockState;
use super::metadata::{NS_PER_MS, now_ns};
use super::nodes::{Node, Nodes};
use super::path_locks::Access;
use super::reads::Preread;
use super::saved::Record;
use super::{BackingId, Call, Entry, Metadata, NewNode, NodeId, Vfs};
use crate::error::{Error, Result};
use citius_client::{Attributes, Base, Draft, FILE_BYTES_MAX, OpenMode, StableId, Status};
use citius_wire::is_at_or_below;
use rustix::fs::FileType;
use rustix::io::Errno;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedRwLockWriteGuard, RwLock};

/// A shorter file is copied faster through the cache than by its under-store.
const STORE_COPY_BYTES_MIN: u64 = 1 << 20;
const WRITE_RIGHTS: u32 = 0o222;
/// The bits of an epoch or a call that a handle has room for.
const NUMBER_MASK: u64 = (1 << 30) - 1;

/// An open file. It has no state of its own, so it is valid in the next process too: its user, the epoch of its node, and a bit each for
/// `O_TRUNC` and for writing. A reader needs no epoch, and has the id of its call instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handle(pub u64);

impl Handle {
    /// Whether it was opened for writing.
    pub fn can_write(self) -> bool {
        self.0 & 1 == 1
    }

    /// The user who has opened it. Calls with it act for that user, whoever makes them.
    pub fn uid(self) -> u32 {
        (self.0 >> 32) as u32
    }

    fn has_truncated(self) -> bool {
        self.0 & 2 == 2
    }

    /// Fails if bytes that it may have written are lost.
    fn check(self, node: &Node) -> Result<()> {
        let is_valid = !self.can_write() || self.0 >> 2 & NUMBER_MASK == u64::from(node.record.epoch) & NUMBER_MASK;
        if is_valid { Ok(()) } else { Err(node.failure.unwrap_or(Errno::IO).into()) }
    }
}

/// The result of an open.
#[derive(Clone, Copy, Debug)]
pub struct Opened {
    /// The new handle.
    pub handle: Handle,
    /// The file that the kernel must pass it through to.
    pub backing: Option<BackingId>,
    /// Whether its closes need [`Vfs::flush`]. If a reader without it takes an `fcntl` lock after all, its release ends that.
    pub needs_flush: bool,
}

/// How a file is opened.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenFlags {
    /// `O_WRONLY` or `O_RDWR`.
    pub can_write: bool,
    /// `O_TRUNC`.
    pub truncates: bool,
    /// `O_APPEND`.
    pub appends: bool,
    /// `O_EXCL`.
    pub is_exclusive: bool,
    /// Whether the caller has just looked the path up again, because the last attempt has failed with `ESTALE`.
    pub is_retry: bool,
}

/// A write.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    /// The bytes.
    pub bytes: &'a [u8],
    /// `None` appends.
    pub offset: Option<u64>,
    /// The process whose close publishes them, as an owner of locks. If it is unknown, any close of a writable handle does.
    pub author: Option<u64>,
    /// A file has one such call at a time. `None` for the pages of a mapping, which can be written twice.
    pub call: Option<Call>,
}

/// The state that the handles of a node share.
#[derive(Default)]
pub(super) struct Content {
    /// There while the node is open, but not before its first use by this process.
    pub(super) draft: Arc<RwLock<Option<Box<Draft>>>>,
    pub(super) locks: Mutex<LockState>,
    pub(super) preread: parking_lot::Mutex<Option<Preread>>,
}

/// Exclusive access to the content of a node. Dropping it brings the node up to date, also if the call was cancelled.
pub(super) struct Editor<'a> {
    pub(super) vfs: &'a Vfs,
    pub(super) id: NodeId,
    pub(super) content: Arc<Content>,
    draft: OwnedRwLockWriteGuard<Option<Box<Draft>>>,
}

impl Vfs {
    /// Opens the newest version of a file. `ESTALE` asks the caller to look its path up again, and to retry.
    pub async fn open(&self, id: NodeId, flags: OpenFlags, call: Call) -> Result<Opened> {
        let ([path], _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file = self.edit(id).await?;
        Box::pin(file.authorize(flags)).await?;
        let known = file.record()?;
        let is_current = match file.draft_if_open() {
            // Another process has opened it since the lookup. The caller does not retry twice.
            Some(_) if flags.is_retry && !known.follows_versions() => true,
            Some(_) if path.is_none() => flags.is_retry,
            None if path.is_none() => false,
            _ => file.open_newest(flags).await? && (flags.is_retry || file.draft()?.length() == known.metadata.length),
        };
        if !is_current {
            if flags.can_write {
                // No reader must get it passed through before the retry.
                self.nodes.lock().update(id, |node| node.record.is_mutable = true)?;
            }
            return Err(
                if flags.is_retry && self.path((id, None)).is_none() { Errno::NOENT } else { Errno::STALE }.into()
            );
        }
        if let Some(path) = path.filter(|_| flags.can_write || flags.truncates) {
            self.check_writable(&path).await?;
            if !self.config.kernel_checks_modes {
                if file.record()?.metadata.mode & WRITE_RIGHTS == 0 {
                    return Err(Errno::ACCESS.into());
                }
                Box::pin(self.authorize_write(&path)).await?;
            }
        }
        file.choose_backing(flags).await?;
        file.add_handle(flags, call).await
    }

    /// Creates a file and opens it. Other hosts see it once it is published, but cannot create it exclusively from now on.
    pub async fn create(&self, new: NewNode<'_>, flags: OpenFlags, call: Call) -> Result<(Entry, Opened)> {
        let ([path], _guard) = self.lock_names([(new.parent, Some(new.name))], Access::Use).await?;
        if call.is_resent {
            Box::pin(self.undo_create(&new, call)).await?;
        }
        let (metadata, attributes) = Box::pin(self.describe_new(&path, FileType::RegularFile, &new)).await?;
        let mut draft = self.new_draft(&path, None);
        match flags.is_exclusive {
            true => draft = self.create_exclusively(&path).await?,
            false => draft.create_unless_there().await?,
        }
        if !draft.holds_path() && (flags.can_write || flags.truncates) {
            self.authorize_write(&path).await?;
        }
        if flags.appends {
            // A log stays open for long, and other hosts append too.
            draft.yield_path().await;
        }
        if draft.base().is_none() {
            draft.set_attributes(attributes).await?;
        }
        let id = self.insert_new(&new, metadata)?;
        let mut file = self.edit(id).await?;
        file.begin(self, draft);
        let opened = file.add_handle(flags, call).await.inspect_err(|_| self.forget(id, 1))?;
        drop(file);
        Ok((self.nodes.lock().get(id)?.entry(), opened))
    }

    /// Writes all bytes. After a failure the file is as it was last published, and none of its handles can write or close it.
    pub async fn write(&self, id: NodeId, handle: Handle, write: Write<'_>) -> Result<()> {
        if write.offset.is_some_and(|offset| offset.saturating_add(write.bytes.len() as u64) > FILE_BYTES_MAX) {
            return Err(Errno::FBIG.into());
        }
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file = self.edit(id).await?;
        file.check(handle)?;
        if let Some(call) = write.call.filter(|call| call.is_resent)
            && self.nodes.lock().get(id)?.written_by == call.id
        {
            return Ok(());
        }
        file.adopt()?;
        file.draft()?.write(write.bytes, write.offset).await.map_err(Error::of_draft)?;
        self.nodes.lock().change(id, |node| {
            node.record.metadata.touch();
            node.authors.insert(write.author);
            node.written_by = write.call.map_or(node.written_by, |call| call.id);
            node.record.is_mutable |=
                !handle.has_truncated() && node.record.version.is_some_and(|(_, length)| length > 0);
        })
    }

    /// Has the under-store copy all of a file into a new, empty one, which that publishes. Returns the length, or fails with
    /// `EOPNOTSUPP` if the caller should read and write instead.
    pub async fn copy(&self, from: NodeId, to: NodeId, handle: Handle, bytes_max: u64) -> Result<u64> {
        let ([_, path], _guard) = self.lock_paths([(from, None), (to, None)], Access::Use).await;
        let source = self.edit(from).await?.draft()?.published().await?;
        let mut file = self.edit(to).await?;
        file.check(handle)?;
        let draft = file.draft()?;
        let is_new = path.is_some() && draft.base().is_none() && draft.length() == 0;
        let source = source.filter(|it| is_new && (STORE_COPY_BYTES_MIN..=bytes_max).contains(&it.len()));
        let source = source.ok_or(Errno::OPNOTSUPP)?;
        draft.publish_copy(&source, &|write| self.note_publication(to, write, source.len())).await?;
        Ok(draft.length())
    }

    /// A process closes a descriptor: publishes what it has written, and ends its `fcntl` locks.
    pub async fn flush(&self, id: NodeId, handle: Handle, owner: u64) -> Result<()> {
        if !handle.can_write() && !self.nodes.lock().get(id)?.record.uses_locks {
            return Ok(());
        }
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file = self.edit(id).await?;
        let is_author = self.nodes.lock().get(id)?.authors.iter().any(|author| author.is_none_or(|it| it == owner));
        let mut result = file.check(handle);
        if result.is_ok() && is_author && handle.can_write() {
            result = file.publish().await;
        }
        result.and(file.unlock_all(|lock| !lock.is_flock && lock.owner == owner).await)
    }

    /// Publishes a file. Fails also for a reader's handle if the last draft was lost.
    pub async fn sync(&self, id: NodeId, handle: Handle) -> Result<()> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file = self.edit(id).await?;
        file.check(handle)?;
        if file.record()?.has_failed {
            return Err(Errno::IO.into());
        }
        file.publish().await?;
        // Other hosts can rename it from now on, and it stays open.
        if let Some(draft) = file.draft_if_open().filter(|_| handle.can_write()) {
            draft.identify().await?;
        }
        Ok(())
    }

    /// Ends a handle, after its last descriptor and mapping. `flock_owner` is the owner of its `flock`, if it had one.
    pub async fn release(&self, id: NodeId, handle: Handle, flock_owner: Option<u64>, call: Call) -> Result<()> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file = self.edit(id).await?;
        let Record { handles, writers, released_by, .. } = file.record()?;
        if released_by == call.id {
            return Ok(());
        }
        let (handles, writers) = (handles.saturating_sub(1), writers.saturating_sub(handle.can_write().into()));
        // The bytes of another process wait for its own close.
        let (must_publish, owners) = self.nodes.lock().update(id, |node| {
            node.is_closing = writers == 0 || handle.has_truncated() && node.authors.is_empty();
            let lockers = node.read_lockers.extract_if(|_, used| *used == handle).map(|(owner, _)| owner);
            (node.is_closing, lockers.chain(flock_owner).collect::<Vec<_>>())
        })?;
        let published = if must_publish { file.publish().await } else { Ok(()) };
        let unlocked = file.unlock_all(|lock| handles == 0 || owners.contains(&lock.owner)).await;
        self.nodes.lock().update(id, |Node { record, .. }| {
            (record.handles, record.writers, record.uses_locks) = (handles, writers, record.uses_locks && handles > 0);
            (record.has_locks, record.released_by) = (record.has_locks && handles > 0, call.id);
        })?;
        published.and(unlocked)
    }

    /// Publishes the new, empty files that are left after an unmount. The kernel drops the releases that it has not sent yet.
    pub async fn finish(&self) -> Result<()> {
        self.publish_where(|it| it.version.is_none() && it.metadata.length == 0).await
    }

    /// Publishes the drafts that are not saved, as `fsync` would.
    pub async fn sync_unsaved(&self) -> Result<()> {
        self.publish_where(Record::is_unsaved).await
    }

    async fn publish_where(&self, is_chosen: fn(&Record) -> bool) -> Result<()> {
        let is_left = |it: &&Record| it.is_private && is_chosen(it);
        let left: Vec<_> = self.nodes.lock().open().map(|node| &node.record).filter(is_left).map(|it| it.id).collect();
        let publish = |id| async move { self.edit(id).await?.publish().await };
        futures::future::join_all(left.into_iter().map(publish)).await.into_iter().collect()
    }

    /// Runs `invalidate` if the kernel may have cached pages of another version of a file.
    pub async fn if_pages_are_stale(&self, id: NodeId, invalidate: impl Future<Output = ()>) {
        let stale = |it: &Node| it.record.has_stale_pages.then_some((it.record.version, it.record.epoch));
        let Some(before) = self.nodes.lock().get(id).ok().and_then(stale) else { return };
        invalidate.await;
        drop(self.nodes.lock().update(id, |node| node.record.has_stale_pages &= stale(node) != Some(before)));
    }

    /// The caller has locked the path of the node.
    pub(super) async fn edit(&self, id: NodeId) -> Result<Editor<'_>> {
        let content = Arc::clone(&self.nodes.lock().get(id)?.content);
        let mut file = Editor { vfs: self, id, draft: Arc::clone(&content.draft).write_owned().await, content };
        if file.draft.is_none() {
            file.resume().await?;
        }
        Ok(file)
    }

    pub(super) async fn create_exclusively(&self, path: &str) -> Result<Draft> {
        let (options, spool) = (self.create_options(), self.config.spool.clone());
        Draft::open(self.client(), path, OpenMode::Create, options, spool).await.map_err(exists_if_busy)
    }

    pub(super) fn insert_new(&self, new: &NewNode<'_>, metadata: Metadata) -> Result<NodeId> {
        let mut nodes = self.nodes.lock();
        nodes.change(new.parent, |parent| parent.record.metadata.touch())?;
        let id = nodes.insert(new.parent, new.name, metadata);
        nodes.change(id, |_| id)
    }

    /// Programs expect this error from `open`. The cluster would give it only for the publication.
    async fn check_writable(&self, path: &str) -> Result<()> {
        let mounts = Box::pin(self.client().mounts()).await?;
        let above = mounts.iter().filter(|mount| is_at_or_below(path, mount.path.trim_end_matches('/')));
        let is_read_only = above.max_by_key(|mount| mount.path.len()).is_some_and(|mount| mount.read_only);
        if is_read_only { Err(Errno::ROFS.into()) } else { Ok(()) }
    }
}

/// A name that another host is writing is taken.
pub(super) fn exists_if_busy(error: citius_client::Error) -> Error {
    if matches!(error.status(), Status::FileBusy | Status::Conflict) { Errno::EXIST.into() } else { error.into() }
}

impl Editor<'_> {
    pub(super) fn draft_if_open(&mut self) -> Option<&mut Draft> {
        self.draft.as_deref_mut()
    }

    pub(super) fn draft(&mut self) -> Result<&mut Draft> {
        self.draft_if_open().ok_or(Errno::IO.into())
    }

    /// The record of the node, without its place.
    pub(super) fn record(&self) -> Result<Record> {
        Ok(self.vfs.nodes.lock().get(self.id)?.record.without_place())
    }

    fn check(&self, handle: Handle) -> Result<()> {
        handle.check(self.vfs.nodes.lock().get(self.id)?)
    }

    pub(super) async fn publish(&mut self) -> Result<()> {
        let (vfs, id, is_dirty) = (self.vfs, self.id, self.draft_if_open().is_some_and(|draft| draft.is_dirty()));
        if is_dirty {
            Box::pin(self.confirm_locks()).await?;
        }
        let Some(draft) = self.draft_if_open() else { return Ok(()) };
        let published =
            draft.publish_with(|write, length| vfs.note_publication(id, write, length)).await.map_err(Error::of_draft);
        if is_dirty {
            // The call may go on to give up locks. The next process must not find a failed draft then, and try it again.
            self.update_node();
        }
        published
    }

    /// Returns true if another host has just moved or deleted the open file. The node has no name then.
    pub(super) async fn has_left(&mut self) -> Result<bool> {
        let Some(draft) = self.draft.as_deref_mut() else { return Ok(false) };
        Box::pin(draft.follow_stable_id()).await?;
        Ok(detach_if_moved(draft, &mut self.vfs.nodes.lock(), self.id))
    }

    /// As [`Editor::revalidate`]. The first open of a version also makes sure that it can still be read.
    async fn open_newest(&mut self, flags: OpenFlags) -> Result<bool> {
        let known = self.record()?;
        if !self.revalidate().await? {
            return Ok(false);
        }
        let is_new = self.draft()?.base().map(|base| (base.version, base.length)) != known.version;
        if is_new && known.handles == 0 && !flags.truncates && Box::pin(self.is_replaced_in_store()).await? {
            *self.draft = None;
            // The kernel has the time of the old version.
            self.vfs.nodes.lock().update(self.id, |node| node.record.has_stale_pages = true)?;
            return Box::pin(self.switch_to_newest()).await;
        }
        Ok(true)
    }

    /// Returns whether the node still is the newest version of the file with its name.
    pub(super) async fn revalidate(&mut self) -> Result<bool> {
        Ok(!self.has_left().await? && self.switch_to_newest().await?)
    }

    /// Brings the draft to the newest version, unless it has other changes than appends. If the file is gone, or is only read in an older
    /// version and uses no locks, the node loses its name instead, and this returns false.
    pub(super) async fn switch_to_newest(&mut self) -> Result<bool> {
        let (vfs, id) = (self.vfs, self.id);
        let Some(path) = vfs.last_path(id) else { return Ok(false) };
        let newer = match self.draft_if_open() {
            Some(draft) => draft.newer_version().await,
            None => Box::pin(vfs.client().open(&path)).await.map(Some),
        };
        let can_switch =
            self.draft.as_ref().is_none_or(|draft| draft.has_only_appended()) || self.record()?.follows_versions();
        let newer = match newer {
            Ok(None) => return Ok(true),
            Err(error) if matches!(error.status(), Status::NotFound | Status::IsADirectory) => None,
            newer => newer?.map(|file| (Metadata::of(&file.info(), &vfs.config), file)),
        };
        let last_path = newer.as_ref().map(|_| path.clone());
        let Some((metadata, file)) = newer.filter(|(it, _)| can_switch && it.kind() == FileType::RegularFile) else {
            let mut nodes = vfs.nodes.lock();
            nodes.relocate(id, None);
            return nodes.update(id, |node| node.last_path = last_path).map(|()| false);
        };
        let info = file.info();
        vfs.nodes.lock().update(id, |node| {
            let Record { version, metadata: Metadata { length, .. }, .. } = node.record;
            node.record.has_stale_pages |= length != info.length || version.is_some_and(|(key, _)| key != info.version);
            node.observe(&info, metadata);
        })?;
        match self.draft_if_open() {
            Some(draft) => draft.switch_to(file)?,
            None => self.begin_with(vfs, &path, Base::of(file), None),
        }
        Ok(true)
    }

    pub(super) async fn truncate(&mut self, handle: Option<Handle>, length: u64) -> Result<()> {
        if handle.is_none() {
            Box::pin(self.authorize(OpenFlags { truncates: true, ..OpenFlags::default() })).await?;
        }
        self.adopt()?;
        match handle {
            Some(handle) => self.check(handle)?,
            None if self.vfs.path((self.id, None)).is_none() || !self.revalidate().await? => {
                return Err(Errno::STALE.into());
            }
            None => {}
        }
        self.leave_to_readers()?;
        self.draft()?.set_length(length).await?;
        if handle.is_none() { self.publish().await } else { Ok(()) }
    }

    /// Saves the draft, and copies its state to the node.
    pub(super) fn update_node(&mut self) {
        let saved_as = self.save();
        let Some(draft) = &mut *self.draft else { return };
        let mut nodes = self.vfs.nodes.lock();
        detach_if_moved(draft, &mut nodes, self.id);
        let (was_private, was_saved_as) =
            nodes.get(self.id).map_or((false, None), |node| (node.record.is_private, node.record.saved_as));
        let (is_changed, describe) =
            (was_private || draft.is_private(), |node: &mut Node| describe(draft, saved_as, node));
        let has_content = if is_changed { nodes.change(self.id, describe) } else { nodes.update(self.id, describe) };
        if !has_content.unwrap_or(false) {
            nodes.relocate(self.id, None);
            *self.draft = None;
        }
        drop(nodes);
        if let Some(number) = was_saved_as.filter(|_| was_saved_as != saved_as) {
            self.vfs.config.spool.remove_saved(number);
        }
    }

    pub(super) fn begin_with(&mut self, user: &Vfs, path: &str, base: Base, stable_id: Option<StableId>) {
        self.begin(user, user.new_draft(path, Some(base)).with_stable_id(stable_id));
    }

    pub(super) fn begin(&mut self, user: &Vfs, mut draft: Draft) {
        draft.outlives_mode = true;
        *self.draft = Some(Box::new(draft));
        drop(user.nodes.lock().update(self.id, |node| node.record.draft_uid = user.caller.uid));
    }

    async fn add_handle(&mut self, flags: OpenFlags, call: Call) -> Result<Opened> {
        let draft = self.draft()?;
        if flags.appends || flags.can_write && !flags.truncates {
            draft.identify().await?;
            if draft.stable_id().is_none() && !draft.is_private() {
                // Another host has just moved it, so the writes would have nowhere to go.
                return Err(Errno::STALE.into());
            }
        }
        if flags.truncates {
            draft.set_length(0).await?;
            if !draft.is_dirty() {
                let now = Attributes { modified_ms: Some(now_ns() / NS_PER_MS), ..Attributes::default() };
                draft.set_attributes(now).await?;
            }
            self.vfs.nodes.lock().change(self.id, |node| node.record.metadata.touch())?;
        }
        self.vfs.nodes.lock().update(self.id, |Node { record, .. }| {
            if core::mem::replace(&mut record.opened_by, call.id) != call.id {
                (record.handles, record.writers) = (record.handles + 1, record.writers + u32::from(flags.can_write));
            }
            record.has_failed &= !flags.can_write;
            record.is_mutable = flags.can_write && flags.appends || record.is_mutable && !flags.truncates;
            let number = if flags.can_write { record.epoch.into() } else { call.id };
            let handle = Handle(
                u64::from(self.vfs.caller.uid) << 32
                    | (number & NUMBER_MASK) << 2
                    | u64::from(flags.truncates) << 1
                    | u64::from(flags.can_write),
            );
            let needs_flush = record.writers > 0 || record.uses_locks || record.is_mutable;
            Opened { handle, backing: record.backing, needs_flush }
        })
    }
}

impl Drop for Editor<'_> {
    fn drop(&mut self) {
        self.update_node();
        let mut nodes = self.vfs.nodes.lock();
        if !nodes.get(self.id).is_ok_and(|node| node.record.handles > 0) {
            self.vfs.close_unused_backing(&mut nodes, self.id);
            nodes.forget(self.id, 0);
            drop(nodes);
            *self.content.preread.lock() = None;
            *self.draft = None;
        }
    }
}

fn detach_if_moved(draft: &mut Draft, nodes: &mut Nodes, id: NodeId) -> bool {
    let is_moved = draft.take_moved();
    if is_moved {
        nodes.relocate(id, None);
        drop(nodes.update(id, |node| node.last_path = draft.path().map(str::to_owned)));
    }
    is_moved
}

/// Copies the state of a draft to its node. Returns false if the draft is lost, and there is no version to go back to.
fn describe(draft: &mut Draft, saved_as: Option<u64>, node: &mut Node) -> bool {
    (node.record.saved_as, node.record.publishing) = (saved_as, None);
    (node.is_closing, node.record.stable_id) = (false, draft.stable_id());
    node.record.version = draft.base().map(|base| (base.version, base.length));
    node.record.has_stale_pages |= draft.take_rebased();
    if let Err(error) = draft.check() {
        draft.revert();
        node.fail(Error::of_draft(error).errno());
        if node.record.version.is_none() {
            return false;
        }
    }
    if !draft.is_dirty() {
        node.authors.clear();
        node.record.written_by = node.written_by;
        // From its publication on, a file has the time that other hosts see.
        node.source_of_times.take_if(|_| node.record.is_private);
    }
    node.record.is_private = draft.is_private() && node.record.handles > 0;
    node.record.metadata.length = draft.length();
    true
}
