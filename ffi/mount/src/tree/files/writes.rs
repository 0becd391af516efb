//! Opens, creates and writes files. All handles of a node share one open file, so each sees the writes of the others at
//! once.

use crate::error::{Error, Result};
use crate::tree::call::{Call, NewNode, Write};
use crate::tree::files::editor::Editor;
use crate::tree::files::versions::{Occasion, Standing};
use crate::tree::handle::{Attempt, Handle, OpenFlags, Opened};
use crate::tree::id::NodeId;
use crate::tree::metadata::{Entry, Metadata, now_ns};
use crate::tree::nodes::open_file::OpenFile;
use crate::tree::saved::record::{Record, Stage, Usage};
use crate::tree::tables::path_locks::Access;
use crate::tree::vfs::Vfs;
use citius_client::{AsyncFile, Attributes, Draft, FILE_BYTES_MAX, Loss, Status, Time, TrackedFile};
use rustix::fs::FileType;
use rustix::io::Errno;

/// The minimum file size for a server-side copy in the under-store. Smaller files are copied faster through the cache.
const STORE_COPY_BYTES_MIN: u64 = 1 << 20;
/// The lengths of scratch files that are read without the page cache. The kernel reads a shorter one in one request anyway.
pub(crate) const PAGE_FILE_BYTES: core::ops::RangeInclusive<u64> = (128 << 10) + 1..=4 << 20;
const WRITE_RIGHTS: u32 = 0o222;

impl Vfs {
    /// Opens the newest version of a file. `ESTALE` asks the caller to look its path up again, and to retry.
    pub async fn open(&self, id: NodeId, flags: OpenFlags, call: Call) -> Result<Opened> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file = self.edit_even_if_queued(id).await?;
        if file.was_queued && (flags.may_change() || !file.open_queued()) {
            drop(file);
            file = self.edit(id).await?;
        }
        // Refuse to truncate a running program. The kernel checks this too, but only after this call has emptied the
        // file.
        if flags.truncates && !flags.can_write && !self.nodes.lock().get(id)?.executions.is_empty() {
            return Err(Errno::TXTBSY.into());
        }
        file.authorize(flags).await?;
        if let Some(path) = self.last_path(id).filter(|_| flags.truncates) {
            self.check_earlier_read(&path, Some(id)).await?;
        }
        if let Err(error) = file.prepare_open(flags).await {
            if flags.can_write {
                // The kernel may retry this failed open for writing, so disable FUSE passthrough for the file now.
                // Otherwise a reader could open the file in passthrough mode before the retry, which would lock the
                // writer out.
                self.nodes.lock().mark_mutable(id);
            }
            return Err(error);
        }
        if let Some(path) = self.last_path(id).filter(|_| flags.may_change()) {
            file.check_writable().await?;
            if !self.config.kernel_checks_modes {
                if file.record()?.metadata.mode & WRITE_RIGHTS == 0 {
                    return Err(Errno::ACCESS.into());
                }
                self.authorize_write(&path).await?;
            }
        }
        if let Some(path) = self.last_path(id).filter(|_| flags.is_appender()) {
            self.client().check_before_append(&path).await;
        }
        if !flags.truncates
            && !flags.is_appender()
            && let Some(published) = file.opened()?.published().await?
        {
            if let Some(path) = self.last_path(id).filter(|_| flags.can_write) {
                self.check_loss(&path, Loss::Edited(published.info().version)).await?;
            }
            published.note_read(flags.can_write);
        }
        file.choose_backing(flags).await?;
        let is_direct = flags.is_direct || !flags.may_change() && !flags.executes && file.is_read_once().await?;
        file.copy_if_scratch_code(flags).await;
        file.add_handle(OpenFlags { is_direct, ..flags }, call).await
    }

    /// Fails with `EBUSY` if a program is about to replace or remove a file that was read here in an outdated version. After `ESTALE`
    /// the kernel would repeat the call by itself.
    pub(crate) async fn check_earlier_read(&self, path: &str, replaced: Option<NodeId>) -> Result<()> {
        let modified_ms =
            replaced.and_then(|id| Some(self.nodes.lock().get(id).ok()?.record.metadata.modified_ns / 1_000_000));
        self.check_loss(path, modified_ms.map_or(Loss::Removed, |modified_ms| Loss::Replaced { modified_ms })).await
    }

    pub(crate) async fn check_loss(&self, path: &str, loss: Loss) -> Result<()> {
        self.client().check_earlier_read(path, loss, self.config.write_type).await.map_err(|error| {
            match error.status() {
                Status::Conflict => Error::Explained(Errno::BUSY, error.to_string()),
                _ => error.into(),
            }
        })
    }

    /// Creates a file and opens it. Other hosts see the file only once it is published. Until then the name is
    /// reserved, so that their `O_EXCL` creates fail. A create with `O_APPEND` but without `O_EXCL` reserves nothing.
    pub async fn create(&self, new: NewNode<'_>, flags: OpenFlags, call: Call) -> Result<(Entry, Opened)> {
        let ([path], _guard) = self.lock_names([(new.parent, Some(new.name))], Access::Use).await?;
        if call.is_resent {
            self.undo_create(&new, call).await?;
        }
        let (metadata, attributes) = self.describe_new(&path, FileType::RegularFile, &new).await?;
        if self.is_temporary(&path) || !self.config.writes_back && citius_wire::has_temporary_name(&path) {
            // Learn whether it is in a scratch directory, where such a file is not held back, and is cheaper to close.
            self.scratch_usage(new.parent).await;
        }
        let mut draft = self.new_file(&path);
        // Bypass the write-back queue for a file opened with `O_APPEND`. It is typically a log file, which stays open
        // for long and to which other hosts may append too.
        let claim = if flags.appends { None } else { self.claim_name(new.parent, &path).await? };
        self.note_change(&path);
        match claim {
            Some(_) if flags.is_exclusive => draft.create_unannounced(),
            Some(_) => {}
            None => self.create_in_cluster(&mut draft, &path, flags).await?,
        }
        if draft.file().version().is_none() {
            draft.set_attributes(attributes).await?;
        }
        let id = self.insert_new(&new, metadata)?;
        let mut file = self.edit(id).await?;
        file.begin(self, OpenFile::Drafting(draft));
        if claim.is_some() {
            self.nodes.lock().update(id, |node| node.record.set_stage(Stage::Unannounced))?;
        }
        let opened = file.add_handle(flags, call).await.inspect_err(|_| self.forget(id, 1))?;
        drop(file);
        Ok((self.nodes.lock().get(id)?.entry(), opened))
    }

    async fn create_in_cluster(&self, draft: &mut Draft, path: &str, flags: OpenFlags) -> Result<()> {
        self.wait_for_path(path).await?;
        match flags.is_exclusive {
            true => draft.create_exclusively().await.map_err(exists_if_busy)?,
            false => draft.create_unless_there().await?,
        }
        if !draft.holds_path() && flags.may_change() {
            self.authorize_write(path).await?;
        }
        if flags.appends {
            draft.yield_path().await;
        }
        Ok(())
    }

    /// Writes all bytes. After a failure, the file reverts to its last published version, and further writes and closes
    /// on its writable handles fail.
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
        self.check_not_linked(id)?;
        file.adopt()?;
        if !file.write_unannounced(write.bytes, write.offset).await? {
            file.wait_for_room(write.bytes.len() as u64).await?;
            file.draft()?.write(write.bytes, write.offset).await.map_err(Error::of_draft)?;
        }
        let cached_from = file.opened()?.appended_from().filter(|_| !handle.is_direct());
        let expects_close = self.nodes.lock().change(id, |node| {
            if let Some(base_length) = cached_from {
                node.moved_appends.note_shown(base_length);
            }
            node.record.metadata.touch();
            node.authors.insert(write.author);
            node.log.note_write(&write);
            node.may_be_mapped |= node.record.has_locks && write.call.is_none();
            node.written_by = write.call.map_or(node.written_by, |call| call.id);
            if !handle.has_truncated() && node.record.version.is_some_and(|version| version.length > 0) {
                node.record.make_mutable();
            }
            node.expects_close
        })?;
        if write.call.is_none() && !expects_close { file.announce_close().await } else { Ok(()) }
    }

    /// Asks the under-store to copy a whole file into a new, empty file, and publishes the copy. Returns the length, or
    /// fails with `EOPNOTSUPP` if the caller should read and write instead.
    pub async fn copy(&self, from: NodeId, to: NodeId, handle: Handle, bytes_max: u64) -> Result<u64> {
        let ([_, path], _guard) = self.lock_paths([(from, None), (to, None)], Access::Use).await;
        let source = self.edit(from).await?.opened()?.published().await?.cloned();
        let mut file = self.edit(to).await?;
        file.check(handle)?;
        let draft = file.draft()?;
        let is_new = path.is_some() && draft.file().version().is_none() && draft.length() == 0;
        let source = source.filter(|source| is_new && (STORE_COPY_BYTES_MIN..=bytes_max).contains(&source.len()));
        let source = source.ok_or(Errno::OPNOTSUPP)?;
        self.wait_for_queue(to).await?;
        draft.publish_copy(&source, &|write| self.note_publication(to, write, source.len())).await?;
        Ok(draft.length())
    }

    /// Starts the draft (buffer of unpublished changes) for a file that does not exist yet.
    pub(crate) fn new_file(&self, path: &str) -> Box<Draft> {
        Box::new(self.new_draft(TrackedFile::new(self.client(), path), self.caller.uid))
    }

    pub(crate) fn insert_new(&self, new: &NewNode<'_>, metadata: Metadata) -> Result<NodeId> {
        let mut nodes = self.nodes.lock();
        nodes.change(new.parent, |parent| parent.record.metadata.touch())?;
        let id = nodes.insert(new.parent, new.name, Record { metadata, ..Record::default() });
        nodes.change(id, |_| id)
    }
}

/// Converts an error to `EEXIST` if another host has taken the name. That host is either writing a file there, or has
/// created a directory there since the lookup.
pub(crate) fn exists_if_busy(error: citius_client::Error) -> Error {
    match error.status() {
        Status::FileBusy | Status::Conflict | Status::IsADirectory => Errno::EXIST.into(),
        _ => error.into(),
    }
}

impl Editor<'_> {
    pub(crate) async fn truncate(&mut self, handle: Option<Handle>, length: u64) -> Result<()> {
        if handle.is_none() {
            self.authorize(OpenFlags { truncates: true, ..OpenFlags::default() }).await?;
        }
        self.adopt()?;
        match handle {
            Some(handle) => self.check(handle).and_then(|()| self.vfs.check_not_linked(self.id))?,
            None if self.is_old_version()? || self.revalidate(Occasion::Open).await? != Standing::Current => {
                return Err(Errno::STALE.into());
            }
            None => self.check_writable().await?,
        }
        if length == 0 {
            if let Some(path) = self.vfs.last_path(self.id) {
                self.vfs.check_earlier_read(&path, Some(self.id)).await?;
            }
            self.leave_to_readers()?;
        }
        self.vfs.nodes.lock().update(self.id, |node| node.may_be_mapped |= node.record.has_locks)?;
        self.draft()?.set_length(length).await?;
        if handle.is_none() { self.publish().await } else { Ok(()) }
    }

    /// Fails with `EROFS` if the file's under-store is read-only, and with `EOPNOTSUPP` if the file has a hard link.
    /// Programs expect that from `open`, but the cluster would report it only later, when the written data is committed.
    async fn check_writable(&mut self) -> Result<()> {
        let vfs = self.vfs;
        let Some(mut file) = self.tracked()?.content().await?.cloned() else { return Ok(()) };
        let Some(path) = vfs.last_path(self.id) else { return Ok(()) };
        // Another handle may have kept this version open since before a link or `citius mount set`.
        if self.record()?.handles > 0
            && let Ok(newest) = vfs.client().open(&path).await
        {
            file = newest;
        }
        if file.is_read_only() {
            return Err(Errno::ROFS.into());
        }
        if file.info().own.has_other_names {
            // The delete of the other name may be in the write-back queue.
            vfs.wait_for_stores(&[path]).await?;
        }
        Ok(vfs.client().check_sole_name(&file, vfs.create_options()).await?)
    }

    /// Whether a reader should bypass the page cache, because the file is like a page of a KV cache, which is read whole
    /// and seldom again.
    async fn is_read_once(&mut self) -> Result<bool> {
        let may_bypass = self.vfs.config.kernel.has_read_shortcuts() && self.record()?.writers == 0;
        let open = self.opened()?;
        Ok(may_bypass
            && PAGE_FILE_BYTES.contains(&open.length())
            && open.published().await?.is_some_and(AsyncFile::is_scratch))
    }

    /// Whether the node is open but no longer has a path, for example because a newer version has replaced it.
    fn is_old_version(&self) -> Result<bool> {
        Ok(self.record()?.handles > 0 && self.vfs.path((self.id, None)).is_none())
    }

    /// Switches the node's open file to the newest version before a handle is added. Fails with `ESTALE` if the kernel
    /// should look the path up again and retry the open.
    async fn prepare_open(&mut self, flags: OpenFlags) -> Result<()> {
        let vfs = self.vfs;
        if !flags.is_retry() && vfs.path((self.id, None)).is_none() {
            return Err(Errno::STALE.into());
        }
        let known = self.record()?;
        let standing = self.open_newest(flags).await?;
        let length = self.open.as_ref().map(OpenFile::length);
        match (standing, flags.attempt) {
            // The length has changed. `ESTALE` makes the kernel repeat the lookup, and so learn the new length.
            (Standing::Current, Attempt::First) if length != Some(known.metadata.length) => Err(Errno::STALE.into()),
            (Standing::Current, _) => Ok(()),
            (_, Attempt::First | Attempt::Unknown) => Err(Errno::STALE.into()),
            (Standing::Replaced, Attempt::Last) if !flags.is_appender() => Err(Errno::STALE.into()),
            // The version is no longer at the path, but this mount still has it open, so use it. That is correct in
            // both possible cases: the version was current when the kernel looked the path up, or the program is
            // reopening one of its file descriptors.
            _ if length.is_some() => Ok(()),
            // An open for appending is on its last attempt, and the file has vanished since the lookup, as happens in
            // log rotation. Create a new file. This assumes that the program passed `O_CREAT`. The kernel does not
            // forward that flag, but nearly all programs that append set it.
            _ if flags.is_appender()
                && let Some(path) = vfs.last_path(self.id) =>
            {
                self.begin(vfs, OpenFile::Drafting(vfs.new_file(&path)));
                vfs.nodes.lock().update(self.id, |node| node.record.has_stale_pages = true)
            }
            (_, Attempt::AfterLookup) => Err(Errno::NOENT.into()),
            (_, Attempt::Last) => Err(Errno::STALE.into()),
        }
    }

    /// Empties the file. Fails with `ESTALE` if another program has removed it from its bucket. The kernel then creates
    /// it, with the mode that the program has asked for, which an open does not tell.
    async fn truncate_at_open(&mut self, flags: OpenFlags) -> Result<()> {
        let may_retry = flags.attempt != Attempt::Last && self.record()?.handles == 0 && !self.vfs.config.writes_back;
        let is_doubtful = may_retry && self.opened()?.published().await?.is_some_and(|file| file.may_be_outdated());
        let draft = self.draft()?;
        draft.set_length(0).await?;
        if !draft.is_dirty() {
            let modified = Some(Time { is_automatic: true, ..Time::from_ns(now_ns()) });
            draft.set_attributes(Attributes { modified, ..Attributes::default() }).await?;
        } else if is_doubtful && draft.finds_file_gone().await {
            *self.open = None;
            return Err(Errno::STALE.into());
        }
        Ok(())
    }

    async fn add_handle(&mut self, flags: OpenFlags, call: Call) -> Result<Opened> {
        let vfs = self.vfs;
        if flags.is_appender() {
            self.draft()?.prepare_appends().await?;
        } else if flags.can_write && !flags.truncates {
            let draft = self.draft()?;
            draft.file_mut().identify().await?;
            if draft.file().stable_id().is_none() && !draft.is_private() {
                // The file has no stable id, because another host has just moved it away from this path. Writes could
                // not be published to it, so fail the open.
                return Err(Errno::STALE.into());
            }
        }
        if flags.truncates {
            self.truncate_at_open(flags).await?;
            vfs.nodes.lock().change(self.id, |node| node.record.metadata.touch())?;
        }
        let is_dirty = self.opened()?.is_dirty();
        // If another host has appended first, this host's unpublished appends have moved to higher offsets. Record that
        // before adding the handle. The new handle has not seen the old offsets, so it must not count as a stale
        // reader.
        self.note_rebase()?;
        vfs.nodes.lock().update(self.id, |node| {
            let record = &mut node.record;
            node.opened_at = Some(vfs.now());
            node.compared_at = node.compared_at.or(node.opened_at);
            if record.handles == 0 || flags.can_write {
                node.uncopied_since = node.opened_at;
            }
            node.expects_close |= flags.can_write && record.writers == 0;
            if flags.can_write && is_dirty {
                node.opener = Some(flags.thread);
            }
            if core::mem::replace(&mut record.opened_by, call.id) != call.id {
                record.handles += 1;
                record.writers += u32::from(flags.can_write);
            }
            record.has_editors |= flags.can_write && !flags.appends;
            record.has_failed &= !flags.can_write;
            if flags.is_appender() {
                record.make_mutable();
            } else if flags.truncates && record.usage == Usage::Mutable {
                record.usage = Usage::Plain;
            }
            let needs_flush = record.writers > 0 || record.uses_locks || record.is_mutable();
            let is_direct = flags.is_direct || !flags.can_write && node.moved_appends.has_stale_readers();
            let handle = Handle::new(vfs.caller.uid, OpenFlags { is_direct, ..flags }, record.epoch, call);
            node.moved_appends.note_open(handle);
            node.executions.extend(flags.executes.then_some(handle));
            Opened { handle, backing: record.backing, needs_flush }
        })
    }
}
