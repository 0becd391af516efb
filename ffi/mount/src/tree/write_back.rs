//! Implements write-back. Under a write lease (an exclusive right to change a subtree), the mount acknowledges creates,
//! closes of new files, mkdirs and deletes locally, and queues them. The most recently queued file can also be renamed
//! locally. The module `queue` orders the changes, and `sending` sends them to the cluster.
//!
//! Any other change waits until the queue is empty, and a query to the master waits for the queued changes that affect
//! it. So the cluster only sees states that the local tree has had. A call may wait for the queue while it has an open
//! file locked, unless that file is queued.
//!
//! Expected cost: the first change in a directory costs a lease request and a listing, unless the mount created the
//! directory. Later changes are queued without a request.

use super::editor::Editor;
use super::nodes::Node;
use super::queue::{Change, Need, Queue, Queued, Stage};
use super::sending::is_refusal;
use super::takeover::NameChange;
use super::{NodeId, Vfs};
use crate::error::{Error, Result};
use citius_client::{Attributes, Status, Time};
use citius_rpc::Deadline;
use citius_wire::{LeaseStanding, WriteLeaseId, WriteLeaseStep};
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::FileType;
use std::collections::HashSet;
use std::sync::Once;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, RwLock, RwLockReadGuard};

/// The most names cached per directory. A create can be queued only if the cache shows that its name is free, so
/// creates in larger directories are not queued.
const KNOWN_NAMES_MAX: usize = 2048;
/// The longest path for which changes are queued. Each queued change is saved in a fixed-size slot for a server
/// restart, and a longer path might not fit.
const PATH_BYTES_MAX: usize = 320;

/// A mount without write-back recommends turning it on after this many creates and deletes within `BRISK_PERIOD`.
const BRISK_CHANGES: u32 = 300;
const BRISK_PERIOD: Duration = Duration::from_secs(30);

/// Measures the rate of changes while write-back is off, to decide whether to recommend it. It holds the start of the
/// current period and the count since then.
#[derive(Default)]
pub(super) struct Pace(Option<(Instant, u32)>);

impl Pace {
    /// Whether changes have come fast enough to recommend write-back. Once true, this stays true.
    pub(super) fn is_brisk(&self) -> bool {
        self.0.is_some_and(|(_, changes)| changes >= BRISK_CHANGES)
    }

    /// Counts a create or delete. Returns true once, when the rate first becomes high enough to recommend write-back.
    fn note_change(&mut self, now: Instant) -> bool {
        if self.is_brisk() {
            return false;
        }
        self.0.take_if(|(began, _)| now >= *began + BRISK_PERIOD);
        self.0.get_or_insert((now, 0)).1 += 1;
        self.is_brisk()
    }
}

/// The write-back queue, with the locks and notifications around it.
pub(super) struct WriteBack {
    /// Lock this before the table of nodes.
    queue: Mutex<Queue>,
    /// Notified when the lease changes, and when queued changes are sent or become due.
    pub(super) changed: Notify,
    /// A call holds this lock for reading while it creates a file without telling the master. The write lease is
    /// returned only after all such calls finish.
    pub(super) creating: RwLock<()>,
    asking: tokio::sync::Mutex<()>,
    /// The error that keeps the first queued change from being sent, and when that change first failed.
    pub(super) failure: Mutex<Option<(Error, Instant)>>,
    /// The error of the last change that the cluster refused. The next fsync of a directory reports and clears it.
    pub(super) refusal: Mutex<Option<Error>>,
    pub(super) pace: Mutex<Pace>,
    warning: Once,
}

impl WriteBack {
    pub(super) fn new(queue: Queue) -> Self {
        Self {
            queue: Mutex::new(queue),
            changed: Notify::new(),
            creating: RwLock::default(),
            asking: tokio::sync::Mutex::default(),
            failure: Mutex::default(),
            refusal: Mutex::default(),
            pace: Mutex::default(),
            warning: Once::new(),
        }
    }
}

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
        !self.queue().is_empty()
    }

    /// Sends the queue at once, and queues nothing further.
    pub fn end_write_back(&self) {
        self.queue().close();
        self.write_back.changed.notify_waiters();
    }

    /// Whether write-back is on. Without it, the fsync of a directory has nothing to do.
    pub fn writes_back(&self) -> bool {
        self.config.writes_back
    }

    /// Handles the fsync of a directory by sending the write-back queue. Fails if, since the previous call, the cluster
    /// refused a queued change or a file had to be stored under another name.
    pub async fn sync_directory(&self) -> Result<()> {
        self.wait_for_queue().await?;
        self.write_back.refusal.lock().take().map_or(Ok(()), Err)
    }

    pub(super) fn queue(&self) -> MutexGuard<'_, Queue> {
        self.write_back.queue.lock()
    }

    /// Waits until all changes now in the write-back queue have reached the master.
    pub(super) async fn wait_for_queue(&self) -> Result<()> {
        let last = self.queue().last();
        self.wait_until_sent(last).await
    }

    /// Waits until the master has all queued changes that affect a path.
    pub(super) async fn wait_for_path(&self, path: &str) -> Result<()> {
        let last = self.queue().last_touching(path);
        self.wait_until_sent(last).await
    }

    /// Waits until the changes up to `number` are sent. It times out only if sending is failing, not if it is merely
    /// slow.
    pub(super) async fn wait_until_sent(&self, number: u64) -> Result<()> {
        while !self.queue().has_sent(number) {
            let config = self.client().config();
            let sent = Deadline::on(config.runtime, config.timeout).timeout(self.until_sent(number)).await;
            if let Some((failure, _)) = self.write_back.failure.lock().as_ref().filter(|_| sent.is_none()) {
                let text = format!("an earlier change is still in the queue of the mount: {failure}");
                return Err(citius_client::Error::new(Status::TimedOut, text).into());
            }
        }
        Ok(())
    }

    pub(super) async fn until_sent(&self, number: u64) {
        self.queue().hasten(number);
        self.write_back.changed.notify_waiters();
        self.until(|queue| queue.has_sent(number).then_some(())).await;
    }

    pub(super) async fn until<T>(&self, found: impl Fn(&Queue) -> Option<T>) -> T {
        loop {
            let changed = self.write_back.changed.notified();
            if let Some(found) = found(&self.queue()) {
                return found;
            }
            changed.await;
        }
    }

    pub(super) async fn ask_for_lease(&self, number: u64, step: WriteLeaseStep) -> Result<LeaseStanding> {
        Ok(self.root.client.write_lease(WriteLeaseId { holder: self.holder, number }, step).await?)
    }

    /// Returns a guard if the creation of `path` can be queued. The write lease is kept for as long as the guard
    /// exists.
    pub(super) async fn claim_name(&self, parent: NodeId, path: &str) -> Result<Option<RwLockReadGuard<'_, ()>>> {
        // Do not queue a create in a directory that has an ACL: the new entry may inherit a default ACL, which only the
        // master can apply.
        let has_acl = self.nodes.lock().get(parent)?.record.metadata.has_acl;
        if has_acl || !is_plain(path) || !self.lease_directory(parent).await? {
            return Ok(None);
        }
        let guard = self.write_back.creating.read().await;
        let mut queue = self.queue();
        queue.note_use(self.lease_time());
        Ok(queue.is_free(path, self.lease_time()).then_some(guard))
    }

    /// Tries to put a mkdir into the write-back queue, instead of sending it to the master now.
    pub(super) async fn queue_mkdir(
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
        Ok(self.push(path, Change::Mkdir(attributes.clone())))
    }

    /// Tries to put a delete into the write-back queue. The target must be an empty directory, or a file that is not
    /// open.
    pub(super) async fn queue_delete(
        &self,
        (parent, name): (NodeId, &str),
        path: &str,
        call: &NameChange<'_>,
    ) -> Result<bool> {
        let closed = |node: &Node| {
            let observed = node.source_of_times.map(|(version, _)| version);
            let version = observed.or(node.record.version.map(|version| version.key));
            (node.record.handles == 0).then_some((node.record.id, node.record.metadata.kind(), version))
        };
        let found = self.nodes.lock().child(parent, name).and_then(closed);
        let Some((id, kind, version)) = found.filter(|_| !call.is_resent()) else {
            return Ok(false);
        };
        let seen = version.filter(|_| kind != FileType::Directory);
        // Do not queue the delete of a name that no longer exists: another host may have deleted it just before the
        // lease began.
        let can_queue = self.lease_directory(parent).await?
            && !self.queue().is_free(path, self.lease_time())
            && match kind {
                FileType::Directory => {
                    self.lease_directory(id).await? && self.queue().is_empty_directory(path, self.lease_time())
                }
                _ => seen.is_some(),
            };
        if !can_queue {
            return Ok(false);
        }
        self.note_change(path);
        call.note_queued();
        let is_queued = self.push(path, Change::Delete(seen));
        if is_queued {
            self.nodes.lock().relocate(id, None);
        }
        Ok(is_queued)
    }

    /// Tries to rename the most recently queued file to a free name in its directory. The file is returned locked, so
    /// that it cannot be sent before the caller has renamed its node too. If the server crashes before the node is
    /// renamed, the file is sent under its old name.
    pub(super) async fn rename_queued(&self, (parent, name): (NodeId, &str), path: &str) -> Result<Option<Editor<'_>>> {
        let source = self.nodes.lock().child(parent, name).map(|node| node.record.id);
        let Some(id) = source.filter(|id| self.queue().can_rename(*id) && is_plain(path)) else { return Ok(None) };
        let mut file = self.edit_even_if_queued(id).await?;
        {
            let mut queue = self.queue();
            if !queue.can_rename(id) || !queue.is_free(path, self.lease_time()) {
                return Ok(None);
            }
            let (queued, slot) = queue.rename_newest(path);
            self.nodes.lock().saved().save_queued(&queued, Some(slot)).expect("a plain path fits");
        }
        self.note_change(path);
        file.tracked()?.follow_rename(path.to_owned(), false).await;
        Ok(Some(file))
    }

    /// Queues a change of attributes if the path is a directory that this mount has just created; tar makes many such
    /// changes. Returns whether it was queued.
    pub(super) async fn queue_attributes(&self, id: NodeId, path: &str, attributes: &Attributes) -> Result<bool> {
        Ok(self.queue().is_new_directory(path, self.lease_time())
            && self.lease_directory(id).await?
            && self.push(path, Change::SetAttributes(attributes.clone())))
    }

    /// Whether `path` is a directory with queued changes, so that its node is more current than the master's metadata.
    pub(super) fn is_ahead_of_master(&self, path: &str) -> bool {
        self.queue().is_ahead_at(path, self.lease_time())
    }

    /// Adds a change to the write-back queue, and saves it for a server restart. Returns false if the write lease has
    /// just ended, or the change does not fit.
    fn push(&self, path: &str, change: Change) -> bool {
        let now = self.lease_time();
        let mut queue = self.queue();
        let queued = Queued { number: queue.last() + 1, path: path.to_owned(), change };
        let mut nodes = self.nodes.lock();
        let bytes = match queued.change {
            Change::Publish(id) => nodes.get(id).map_or(0, |node| node.record.metadata.length),
            _ => 0,
        };
        let can_join = queue.covers(path, now) && queue.has_room_for(bytes);
        let Some(slot) = can_join.then(|| nodes.saved().save_queued(&queued, None)).flatten() else {
            return false;
        };
        if let Change::Publish(id) = queued.change {
            drop(nodes.update(id, |node| node.record.set_stage(Stage::Queued)));
        }
        if queue.is_empty() {
            self.write_back.changed.notify_waiters();
        }
        queue.push(queued, slot, bytes, now);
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
        let last = self.queue().last_without_room();
        self.wait_until_sent(last).await?;
        let need = || self.queue().need_of(&path, self.lease_time());
        if let Need::Lease(..) = need() {
            let _turn = self.write_back.asking.lock().await;
            if let Need::Lease(number, step) = need() {
                self.ask_for_tree(number, step).await?;
            }
        }
        if need() == Need::Listing {
            self.learn_names(id, &path).await?;
        }
        Ok(need() == Need::Nothing)
    }

    async fn ask_for_tree(&self, number: u64, step: WriteLeaseStep) -> Result<()> {
        let sent = self.lease_time();
        let answer = match self.restricted_user().await? {
            Some(user) => {
                Err(citius_client::Error::new(Status::Unsupported, format!("{} is no superuser", user.name)).into())
            }
            None => self.ask_for_lease(number, step.clone()).await,
        };
        let is_granted = answer.as_ref().is_ok_and(|standing| *standing != LeaseStanding::Ended);
        self.queue().note_answer((number, &step), is_granted, sent);
        self.write_back.changed.notify_waiters();
        match answer {
            Err(Error::Failed(reason)) if reason.status() == Status::Unsupported => {
                self.write_back
                    .warning
                    .call_once(|| tracing::warn!(%reason, "some changes are async-through, without write-back"));
                Ok(())
            }
            Err(Error::Failed(refusal)) if refusal.status() == Status::FileBusy => Ok(()),
            answer => answer.map(drop),
        }
    }

    async fn learn_names(&self, id: NodeId, path: &str) -> Result<()> {
        let began = self.lease_time();
        let Some(lease) = self.queue().lease_number() else { return Ok(()) };
        self.wait_for_path(path).await?;
        // Collect the local unpublished files before listing the directory at the master. In the other order, a file
        // published in between would be in neither list.
        let mut names: HashSet<_> = self.nodes.lock().drafts_in(id).map(|(name, _)| name.to_owned()).collect();
        let mut published = self.client().list_from(path, "", Some(KNOWN_NAMES_MAX as u64 + 1))?;
        while let Some(info) = published.next().await.transpose()? {
            names.insert(info.path);
        }
        self.queue().note_listing(lease, path, Some(names).filter(|names| names.len() <= KNOWN_NAMES_MAX), began);
        Ok(())
    }
}

impl Editor<'_> {
    pub(super) fn stage(&self) -> Result<Stage> {
        Ok(self.vfs.nodes.lock().get(self.id)?.record.stage)
    }

    /// Queues the publication of a closed new file, if possible. Returns whether the file is in the queue.
    pub(super) async fn queue_publication(&mut self) -> Result<bool> {
        let vfs = self.vfs;
        let stage = self.stage()?;
        if stage != Stage::Unannounced {
            return Ok(stage != Stage::Direct);
        }
        let record = self.record()?;
        let is_announced = vfs.nodes.lock().get(self.id)?.announced_at.is_some();
        let path = vfs.path((self.id, None)).filter(|path| vfs.queue().covers(path, vfs.lease_time()));
        let draft = self.draft_if_any().filter(|draft| draft.is_dirty() && draft.file().version().is_none());
        let Some((path, draft)) = path.zip(draft).filter(|_| !is_announced) else {
            return Ok(false);
        };
        draft.keep_from_replacing();
        // Keep the modification time that the program has seen. git and make would treat a later time as a change.
        let modified = Some(Time::from_ns(record.metadata.modified_ns));
        draft.set_attributes(Attributes { modified, ..Attributes::default() }).await?;
        self.update_node();
        Ok(self.record()?.saved_as.is_some() && vfs.push(&path, Change::Publish(self.id)))
    }

    /// Tries to buffer a write purely locally, which works if the master does not know the file yet and there is room.
    /// Otherwise registers the file with the master, and returns false.
    pub(super) async fn write_unannounced(&mut self, bytes: &[u8], offset: Option<u64>) -> Result<bool> {
        if self.stage()? == Stage::Direct {
            return Ok(false);
        }
        let vfs = self.vfs;
        vfs.queue().note_use(vfs.lease_time());
        let draft = self.draft()?;
        let end = offset.unwrap_or(draft.length()).saturating_add(bytes.len() as u64);
        let has_room = vfs.queue().has_room_for(end);
        if has_room && draft.write_to_spool(bytes, offset) {
            return Ok(true);
        }
        let announced = self.announce().await;
        announced.map(|()| false).map_err(|error| self.fail_draft(error))
    }

    /// Sends the write-back queue if local buffer space is short, so that queued files free the space that open files
    /// need.
    pub(super) async fn wait_for_room(&mut self, bytes: u64) -> Result<()> {
        let vfs = self.vfs;
        if !vfs.config.writes_back || vfs.config.spool.has_spare_room(bytes) {
            return Ok(());
        }
        vfs.wait_for_queue().await.map_err(|error| self.fail_draft(error))
    }

    /// Marks the file's unpublished changes as lost because of an error from the write-back queue, and returns that
    /// error.
    pub(super) fn fail_draft(&mut self, error: Error) -> Error {
        if let Some(draft) = self.draft_if_any() {
            draft.fail(citius_client::Error::new(Status::TimedOut, error.to_string()));
        }
        error
    }

    /// Tells the master about a new file that so far exists only on this mount, and reserves its path as an ordinary
    /// create does. If the master refuses, the file's close reports the error.
    pub(super) async fn announce(&mut self) -> Result<()> {
        if self.stage()? != Stage::Unannounced {
            return Ok(());
        }
        self.vfs.wait_for_queue().await?;
        if let Some(draft) = self.draft_if_any() {
            match draft.take_path_again().await {
                Err(error) if !is_refusal(error.status()) => return Err(error.into()),
                _ => {}
            }
        }
        self.vfs.nodes.lock().update(self.id, |node| node.record.set_stage(Stage::Direct))
    }
}
