//! Implements write-back. Under a write lease (an exclusive right to change a subtree), the mount acknowledges creates,
//! closes of new files, mkdirs and deletes locally, and puts them into a [`CommitQueue`]. The most recently queued file
//! can also be renamed locally. `tables/write_lease` has the state of the lease.
//!
//! Any other change waits until the queued changes of its under-store are sent, and a query to the master waits for
//! those that affect it. A call may wait for the queue while it has an open file locked.
//!
//! Expected cost: the first change in a directory costs a lease request and a listing, unless the mount created the
//! directory. Later changes are queued without a request.

use crate::error::{Error, Result};
use crate::tree::files::editor::Editor;
use crate::tree::files::takeover::NameChange;
use crate::tree::id::NodeId;
use crate::tree::nodes::node::Node;
use crate::tree::nodes::open_file::OpenFile;
use crate::tree::saved::record::Stage;
use crate::tree::tables::queue::Pace;
use crate::tree::tables::write_lease::{Need, WriteLease};
use crate::tree::vfs::Vfs;
use citius_client::{
    Attributes, CommitQueue, EntryKind, FileVersion, QueueEvent, QueuedChange, Reach, Status, is_refusal,
};
use citius_wire::{SUCCESS_MARKER, WriteLeaseStep};
use parking_lot::MutexGuard;
use rustix::fs::FileType;
use std::collections::HashSet;
use tokio::sync::RwLockReadGuard;

/// The most names cached per directory. In a larger directory, each queued create first asks the master for its name.
const KNOWN_NAMES_MAX: usize = 2048;
/// The longest path for which changes are queued. Every under-store accepts it, also below a long prefix.
const PATH_BYTES_MAX: usize = 320;
/// The bits of a directory's mode that let its owner change its entries, and the sticky bit.
const OWNER_MAY_CHANGE: u32 = 0o300;
const STICKY: u32 = 0o1000;
const READ_BY_ALL: u32 = 0o444;

/// Whether every kind of under-store accepts this path. Only such paths are queued, because a later refusal would not
/// reach the program.
fn is_plain(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    path.len() <= PATH_BYTES_MAX
        && !name.contains(|character: char| character.is_control() || "\\:".contains(character))
        && !name.ends_with(['.', ' ', '$'])
        && !name.starts_with(".citius")
}

impl Vfs {
    /// Whether the mount has acknowledged changes that the master does not have.
    pub fn has_queued_changes(&self) -> bool {
        !self.write_back.queue.is_empty()
    }

    /// Queues nothing further. The lease is then returned, which sends the queue at once.
    pub fn end_write_back(&self) {
        self.lease().close();
        self.write_back.changed.notify_waiters();
    }

    /// Handles the fsync of a directory by sending the write-back queue. Also fails if, since the previous call, a
    /// queued change has left the queue without taking effect, or a file had to be stored under another name.
    pub async fn sync_directory(&self, id: NodeId) -> Result<()> {
        self.sync_queue(id).await?;
        self.write_back.refusal.lock().take().map_or(Ok(()), Err)?;
        self.sync_held_back(id).await
    }

    /// As `wait_for_queue`, for an `fsync`, which fails as soon as a change is denied.
    pub(crate) async fn sync_queue(&self, id: NodeId) -> Result<()> {
        let path = if self.has_queued_changes() { self.last_path(id) } else { None };
        let Some(path) = path else { return Ok(()) };
        Ok(self.write_back.queue.sync(&path).await?)
    }

    pub(crate) fn lease(&self) -> MutexGuard<'_, WriteLease> {
        self.write_back.lease.lock()
    }

    /// Waits until the master has the queued changes of the under-stores at and below a node.
    pub(crate) async fn wait_for_queue(&self, id: NodeId) -> Result<()> {
        let path = if self.has_queued_changes() { self.last_path(id) } else { None };
        self.wait_for_stores(path.as_slice()).await
    }

    pub(crate) async fn wait_for_stores(&self, paths: &[impl AsRef<str>]) -> Result<()> {
        for path in paths {
            self.write_back.queue.wait(path.as_ref(), Reach::Stores).await?;
        }
        Ok(())
    }

    /// Waits until the master has all queued changes that affect a path.
    pub(crate) async fn wait_for_path(&self, path: &str) -> Result<()> {
        Ok(self.write_back.queue.wait(path, Reach::Path).await?)
    }

    /// Updates the node of a file that has left the queue, or records a refusal for the next fsync of a directory.
    pub(crate) fn note_event(&self, event: QueueEvent<'_>) {
        match event {
            QueueEvent::Delayed(error) => {
                tracing::warn!(%error, "cannot send a change yet; it is kept, and later ones wait")
            }
            QueueEvent::Refused(text) => {
                tracing::warn!("{text}");
                *self.write_back.refusal.lock() = Some(Error::lost(text));
            }
            QueueEvent::Sent { tag, version, kept_at } => {
                kept_at.into_iter().for_each(|path| self.note_change(path));
                let id = NodeId(tag);
                let mut nodes = self.nodes.lock();
                if nodes.get(id).is_ok_and(|node| node.record.stage == Stage::Queued) {
                    drop(nodes.change(id, |node| node.note_sent(version, kept_at)));
                    if version.is_none() || kept_at.is_some() {
                        nodes.relocate(id, None);
                    }
                    nodes.forget(id, 0);
                }
            }
        }
    }

    /// Returns a guard if the creation of `path` can be queued. The write lease is kept for as long as the guard
    /// exists.
    pub(crate) async fn claim_name(&self, parent: NodeId, path: &str) -> Result<Option<RwLockReadGuard<'_, ()>>> {
        // Do not queue a create in a directory that has an ACL: the new entry may inherit a default ACL, which only the
        // master can apply.
        let has_acl = self.nodes.lock().get(parent)?.record.metadata.has_acl;
        if has_acl || !is_plain(path) || !self.lease_directory(parent).await? {
            return Ok(None);
        }
        self.write_back.queue.learn_parents(path).await?;
        let guard = self.write_back.creating.read().await;
        self.lease().note_use(self.lease_time());
        let is_free = self.lease().is_free(path, self.lease_time());
        let must_ask = self.lease().is_in_large_directory(path, self.lease_time());
        // The name is free only if the lease was held until the answer.
        let is_free = is_free
            || must_ask && self.stat_if_there(path).await?.is_none() && self.lease().covers(path, self.lease_time());
        Ok(is_free.then_some(guard))
    }

    /// Tries to put a mkdir into the write-back queue, instead of sending it to the master now.
    pub(crate) async fn queue_mkdir(
        &self,
        (parent, path): (NodeId, &str),
        attributes: &Attributes,
        call: &NameChange<'_>,
    ) -> Result<bool> {
        if call.is_resent() || self.claim_name(parent, path).await?.is_none() {
            return Ok(false);
        }
        self.note_change(path);
        call.note_queued();
        Ok(self.push(path, &QueuedChange::Mkdir(attributes.clone())))
    }

    /// Tries to put a delete into the write-back queue. The target must be an empty directory, or a file that is not
    /// open.
    pub(crate) async fn queue_delete(
        &self,
        (parent, name): (NodeId, &str),
        path: &str,
        call: &NameChange<'_>,
    ) -> Result<bool> {
        let closed = |node: &Node| (node.record.handles == 0).then_some((node.record.id, node.record.metadata));
        let found = self.nodes.lock().child(parent, name).and_then(closed);
        let Some((id, metadata)) = found.filter(|_| !call.is_resent()) else { return Ok(false) };
        // A bucket must see these deletes before the master acknowledges them. If it refused one, a new file could not
        // take the name, so the program has to learn of it.
        if name == SUCCESS_MARKER || metadata.has_acl || metadata.mode & READ_BY_ALL != READ_BY_ALL {
            return Ok(false);
        }
        // Do not queue the delete of a name that no longer exists: another host may have deleted it just before the
        // lease began.
        if !self.lease_directory(parent).await? || self.lease().is_free(path, self.lease_time()) {
            return Ok(false);
        }
        let seen = match metadata.kind() {
            FileType::Directory
                if self.lease_directory(id).await? && self.lease().is_empty_directory(path, self.lease_time()) =>
            {
                None
            }
            FileType::Directory => return Ok(false),
            _ if let Some(version) = self.observed_version(id) => Some(version),
            _ => match self.stat_if_there(path).await? {
                Some(info) if info.kind == EntryKind::File && info.own.link.is_none() => Some(info.version),
                _ => return Ok(false),
            },
        };
        self.note_change(path);
        call.note_queued();
        let is_queued = self.push(path, &QueuedChange::Delete(seen));
        if is_queued {
            self.nodes.lock().relocate(id, None);
        }
        Ok(is_queued)
    }

    /// The version that the master last reported for a file, unless this mount may have changed it since.
    fn observed_version(&self, id: NodeId) -> Option<citius_client::FileKey> {
        let nodes = self.nodes.lock();
        let node = nodes.get(id).ok()?;
        let is_current = node.observed_at? >= node.changed_at.max(nodes.renamed_at);
        node.source_of_times.filter(|_| is_current).map(|(version, _)| version)
    }

    /// Tries to rename the most recently queued file to a free name in its directory, and returns its node.
    pub(crate) fn rename_queued(&self, (parent, name): (NodeId, &str), [old, new]: [&str; 2]) -> Option<NodeId> {
        let id = self.nodes.lock().child(parent, name).filter(|node| node.record.stage == Stage::Queued)?.record.id;
        let mut lease = self.lease();
        if !is_plain(new) || !lease.is_free(new, self.lease_time()) || !self.write_back.queue.rename_newest(id.0, new) {
            return None;
        }
        lease.forget_name(old);
        drop(lease);
        self.note_change(new);
        Some(id)
    }

    /// Queues a change of attributes if the path is a directory that this mount has just created; tar makes many such
    /// changes. Returns whether it was queued.
    pub(crate) async fn queue_attributes(&self, id: NodeId, path: &str, attributes: &Attributes) -> Result<bool> {
        Ok(self.lease().is_new_directory(path, self.lease_time())
            && (attributes.owner.is_none() && attributes.group.is_none() || self.restricted_user().await?.is_none())
            && self.lease_directory(id).await?
            && self.push(path, &QueuedChange::SetAttributes(attributes.clone())))
    }

    /// Whether `path` is a directory with queued changes, so that its node is more current than the master's metadata.
    /// While the queue fails, the node also stands in without a lease. Otherwise every path through it would time out.
    pub(crate) fn is_ahead_of_master(&self, path: &str) -> bool {
        let queue = &self.write_back.queue;
        queue.has_changes(path, Reach::Path)
            && (queue.failure().is_some() || self.lease().knows(path, self.lease_time()))
    }

    /// Adds a change to the write-back queue, and saves it for a server restart. Returns false if the write lease has
    /// just ended, or the change does not fit.
    fn push(&self, path: &str, change: &QueuedChange) -> bool {
        let now = self.lease_time();
        let mut lease = self.lease();
        // The table stays locked until the node knows that it is queued, because the file may be sent at once.
        let mut nodes = self.nodes.lock();
        if !lease.covers(path, now) || !self.write_back.queue.push(path, change.clone()) {
            return false;
        }
        if let QueuedChange::Put(file) = change {
            drop(nodes.update(NodeId(file.tag), |node| node.record.hand_to_queue()));
        }
        lease.note_queued(path, change, now);
        true
    }

    /// Gets a write lease on a directory, caches its listing, and waits for room in the queue. Returns whether changes
    /// in the directory can now be queued. The kernel has locked the directory, so its entries do not change meanwhile.
    async fn lease_directory(&self, id: NodeId) -> Result<bool> {
        if !self.config.writes_back {
            let could = self.config.kernel_checks_modes && !self.config.acts_for_callers;
            if could && self.write_back.pace.lock().note_change(self.now()) {
                // Do not recommend write-back for scratch (cache-only) directories, which do not support write leases.
                if self.is_in_any(id, &self.scratch_mounts().await) {
                    *self.write_back.pace.lock() = Pace::default();
                    return Ok(false);
                }
                tracing::warn!(
                    "programs create or delete many files here, which is several times faster with --write-back"
                );
            }
            return Ok(false);
        }
        let Some(path) = self.path((id, None)) else { return Ok(false) };
        let mode = self.nodes.lock().get(id)?.record.metadata.mode;
        let is_restricted = self.restricted_user().await?.is_some();
        // The kernel checks the local account, and only the master knows the rights of the cluster's user. So for an
        // ordinary user, only changes that the master is sure to allow are queued.
        if is_restricted && mode & (OWNER_MAY_CHANGE | STICKY) != OWNER_MAY_CHANGE {
            return Ok(false);
        }
        self.write_back.queue.wait(&path, Reach::Room).await?;
        let need = || self.lease().need_of(&path, self.lease_time());
        if let Need::Lease(..) = need() {
            let _turn = self.write_back.asking.lock().await;
            if let Need::Lease(number, step) = need() {
                self.ask_for_tree(number, step).await?;
            }
        }
        if need() == Need::Listing {
            if is_restricted && self.authorize_write(&path).await.is_err() {
                self.lease().pause([path], self.lease_time());
                return Ok(false);
            }
            self.learn_names(id, &path).await?;
        }
        Ok(need() == Need::Nothing)
    }

    async fn ask_for_tree(&self, number: u64, step: WriteLeaseStep) -> Result<()> {
        if matches!(step, WriteLeaseStep::Take(_)) {
            self.write_back.queue.prepare(self.config.root.as_str(), self.holder).await?;
        }
        let sent = self.lease_time();
        let answer = self.ask_for_lease(number, step.clone()).await;
        self.lease().note_answer((number, &step), answer.is_ok(), sent);
        self.write_back.changed.notify_waiters();
        match answer {
            Err(Error::Failed(reason)) if reason.status() == Status::Unsupported => {
                self.write_back
                    .warning
                    .call_once(|| tracing::warn!(%reason, "some changes are async-through, without write-back"));
                Ok(())
            }
            Err(Error::Failed(refusal)) if matches!(refusal.status(), Status::FileBusy | Status::PermissionDenied) => {
                Ok(())
            }
            answer => answer,
        }
    }

    async fn learn_names(&self, id: NodeId, path: &str) -> Result<()> {
        let began = self.lease_time();
        let Some(lease) = self.lease().lease_number() else { return Ok(()) };
        self.wait_for_path(path).await?;
        // Collect the local unpublished files before listing the directory at the master. In the other order, a file
        // published in between would be in neither list.
        let mut names: HashSet<_> = self.nodes.lock().drafts_in(id).map(|(name, _)| name.to_owned()).collect();
        let mut published = self.client().list_from(path, "", Some(KNOWN_NAMES_MAX as u64 + 1))?;
        while let Some(info) = published.next().await.transpose()? {
            names.insert(info.path);
        }
        self.lease().note_listing(lease, path, Some(names).filter(|names| names.len() <= KNOWN_NAMES_MAX), began);
        Ok(())
    }
}

impl Node {
    /// Makes a queued file an ordinary one, which is opened again at its next use.
    fn note_sent(&mut self, version: Option<(citius_client::FileKey, u64)>, kept_at: Option<&str>) {
        self.record.set_stage(Stage::Direct);
        self.record.version = version.map(|(key, length)| FileVersion::new(key, length));
        self.moved_to = kept_at.map(str::to_owned);
        self.note_clean();
        self.record.is_private = false;
        if version.is_none() {
            self.fail(Error::lost("the cluster has refused this file; the log of the mount says where it is kept"));
        }
    }
}

impl Editor<'_> {
    pub(crate) fn stage(&self) -> Result<Stage> {
        Ok(self.vfs.nodes.lock().get(self.id)?.record.stage)
    }

    /// Queues the publication of a closed new file, if possible. Returns whether the file is in the queue.
    pub(crate) async fn queue_publication(&mut self) -> Result<bool> {
        let vfs = self.vfs;
        if self.was_queued || self.stage()? != Stage::Unannounced {
            return Ok(self.was_queued);
        }
        let is_announced = vfs.nodes.lock().get(self.id)?.announced_at.is_some();
        let path = vfs.path((self.id, None)).filter(|path| vfs.lease().covers(path, vfs.lease_time()));
        let is_new = self.draft_if_any().is_some_and(|draft| draft.is_dirty() && draft.file().version().is_none());
        let Some(path) = path.filter(|_| is_new && !is_announced) else {
            return Ok(false);
        };
        if vfs.write_back.queue.learn_parents(&path).await.is_err() {
            return Ok(false);
        }
        self.keep_time().await?;
        self.update_node();
        let (id, saved_as) = (self.id, self.record()?.saved_as);
        let put =
            saved_as.zip(self.draft_if_any()).and_then(|(number, draft)| CommitQueue::put_of(draft, number, id.0));
        let is_queued = put.is_some_and(|put| vfs.push(&path, &put));
        if is_queued && let Some(OpenFile::Drafting(draft)) = self.open.take() {
            *self.open = Some(OpenFile::Queued(draft));
        }
        Ok(is_queued)
    }

    /// Opens a queued file for reading. Returns false if it is leaving the queue.
    pub(crate) fn open_queued(&mut self) -> bool {
        let vfs = self.vfs;
        if self.open.is_none()
            && let Some(path) = vfs.path((self.id, None))
            && let Some(saved) = vfs.write_back.queue.load(self.id.0, &path)
        {
            let mut draft = vfs.new_file(&path);
            draft.restore(saved);
            *self.open = Some(OpenFile::Queued(draft));
        }
        self.open.is_some()
    }

    /// Tries to buffer a write purely locally, which works if the master does not know the file yet and there is room.
    /// Otherwise registers the file with the master, and returns false.
    pub(crate) async fn write_unannounced(&mut self, bytes: &[u8], offset: Option<u64>) -> Result<bool> {
        if self.stage()? == Stage::Direct {
            return Ok(false);
        }
        let vfs = self.vfs;
        vfs.lease().note_use(vfs.lease_time());
        let draft = self.draft()?;
        let end = offset.unwrap_or(draft.length()).saturating_add(bytes.len() as u64);
        let has_room = vfs.write_back.queue.has_room_for(end);
        if has_room && draft.write_to_spool(bytes, offset) {
            return Ok(true);
        }
        let announced = self.announce().await;
        announced.map(|()| false).map_err(|error| self.fail_draft(error))
    }

    /// Sends the write-back queue if local buffer space is short, so that queued files free the space that open files
    /// need.
    pub(crate) async fn wait_for_room(&mut self, bytes: u64) -> Result<()> {
        let vfs = self.vfs;
        if !vfs.config.writes_back || vfs.config.spool.has_spare_room(bytes) {
            return Ok(());
        }
        vfs.wait_for_queue(self.id).await.map_err(|error| self.fail_draft(error))
    }

    /// Marks the file's unpublished changes as lost because of an error from the write-back queue, and returns that
    /// error.
    pub(crate) fn fail_draft(&mut self, error: Error) -> Error {
        if let Some(draft) = self.draft_if_any() {
            draft.fail(citius_client::Error::new(Status::TimedOut, error.to_string()));
        }
        error
    }

    /// Tells the master about a new file that so far exists only on this mount, and reserves its path as an ordinary
    /// create does. If the master refuses, the file's close reports the error.
    pub(crate) async fn announce(&mut self) -> Result<()> {
        if self.stage()? != Stage::Unannounced {
            return Ok(());
        }
        self.vfs.wait_for_queue(self.id).await?;
        if let Some(draft) = self.draft_if_any() {
            match draft.take_path_again().await {
                Err(error) if !is_refusal(error.status()) => return Err(error.into()),
                _ => {}
            }
        }
        self.vfs.nodes.lock().update(self.id, |node| node.record.set_stage(Stage::Direct))
    }
}
