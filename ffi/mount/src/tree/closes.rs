//! Decides when a draft is published: at fsync, when a process that wrote to it closes it, when its last writable
//! handle is released, and before it is renamed, linked or unlocked. Closes by shells and child processes that did not
//! write publish nothing. Nor does closing a duplicate, if the process is known to still have the file open.
//!
//! No program waits for the release of a handle, so two cases would otherwise reach other hosts too late:
//! - A file that was only created or emptied is published when its opener closes its last descriptor.
//! - If a mapping outlives its descriptor, any write of its pages may be the last. So the mount announces the close
//!   before it answers such a write, which makes the opens of other hosts wait.

use super::editor::Editor;
use super::logs::Log;
use super::nodes::{Node, Nodes};
use super::path_locks::Access;
use super::queue::Stage;
use super::saved::Record;
use super::{Call, Handle, NodeId, Vfs};
use crate::error::{Error, Result};
use citius_client::AsyncClient;
use citius_rpc::race;
use citius_wire::CLOSE_NOTICE;
use core::time::Duration;

const ANNOUNCEMENT_INTERVAL: Duration = CLOSE_NOTICE.checked_div(4).expect("it is not 0");

/// The kind of a close. It answers the [question](Vfs::question_of_close) that decides whether the close publishes the
/// file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Close {
    /// The process that has opened the file has no descriptor of it left.
    Last,
    /// The opener still has a descriptor of the file, or another process is closing it.
    InPassing,
    /// The closing process still has a writable descriptor with the inode number of the file, on this mount.
    OfDuplicate,
    /// The kind of close could not be determined. Written bytes are then published, and so is a new file, because it
    /// replaces nothing.
    Unknown,
}

/// The fact about a closing process that decides whether the close publishes the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseQuestion {
    /// Is this the opener's last descriptor? Asked if the given thread created or emptied the file, and nothing was
    /// written since.
    IsLastOfOpener(u32),
    /// Is the process closing a duplicate? Asked if the process has written to the file.
    IsOfDuplicate,
}

/// The cause of a publication.
#[derive(Clone, Copy)]
pub(super) enum Publication {
    /// A program has caused the publication, for example by a close or an fsync.
    Requested,
    /// A timer has expired for a log file that stays open.
    Interim,
    /// Like `Interim`, for a redirected standard output that is written at offsets.
    OfOutput,
}

impl Vfs {
    /// Returns what `flush` needs to know about the closing process, or `None` if the kind of close makes no
    /// difference.
    pub fn question_of_close(&self, id: NodeId, handle: Handle, owner: u64) -> Option<CloseQuestion> {
        let nodes = self.nodes.lock();
        let node = nodes.get(id).ok().filter(|node| handle.can_write() && node.record.stage != Stage::Queued)?;
        if node.authors.is_empty() {
            return node.opener.map(CloseQuestion::IsLastOfOpener);
        }
        (node.has_author(owner) && nodes.has_one_writer(id)).then_some(CloseQuestion::IsOfDuplicate)
    }

    /// Handles the close of a descriptor: publishes the process's writes, and releases its `fcntl` locks.
    pub async fn flush(&self, id: NodeId, handle: Handle, owner: u64, close: Close) -> Result<()> {
        if !handle.can_write() && !self.nodes.lock().get(id)?.record.uses_locks {
            return Ok(());
        }
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file = self.edit_even_if_queued(id).await?;
        let mut result = file.check(handle);
        if result.is_ok() && handle.can_write() {
            let must_publish = self.nodes.lock().note_close(id, owner, close)?;
            if must_publish && !file.queue_publication().await? {
                result = file.publish().await;
            }
        }
        result.and(file.unlock_all(|lock| !lock.is_flock && lock.owner == owner).await)
    }

    /// Handles `fsync` by publishing the file. If the last draft was lost, this fails even on a read-only handle.
    pub async fn sync(&self, id: NodeId, handle: Handle) -> Result<()> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        self.wait_for_queue().await?;
        let mut file = self.edit(id).await?;
        file.check(handle)?;
        if file.record()?.has_failed {
            return Err(Error::lost("an earlier write of this file has failed: write it again"));
        }
        file.publish().await?;
        // Get a stable id, because the file stays open and other hosts can now rename it.
        if let Some(open) = file.open.as_mut().filter(|_| handle.can_write()) {
            open.tracked_mut().identify().await?;
        }
        Ok(())
    }

    /// Releases a handle after its last descriptor and mapping are gone. `flock_owner` is the owner of its `flock`, if
    /// it had one.
    pub async fn release(&self, id: NodeId, handle: Handle, flock_owner: Option<u64>, call: Call) -> Result<()> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file = self.edit_even_if_queued(id).await?;
        let before = file.record()?;
        if before.released_by == call.id {
            return Ok(());
        }
        let writers = before.writers.saturating_sub(handle.can_write().into());
        // Publish for the last writer, or after a bare truncation. Bytes that another process wrote wait for that
        // process's close.
        let (must_publish, owners) = self.nodes.lock().update(id, |node| {
            node.is_closing = writers == 0 || handle.has_truncated() && node.authors.is_empty();
            let lockers = node.read_lockers.extract_if(|_, used| *used == handle).map(|(owner, _)| owner);
            (node.is_closing, lockers.chain(flock_owner).collect::<Vec<_>>())
        })?;
        let mut published = Ok(());
        if must_publish && !file.queue_publication().await? {
            file.announce_close().await?;
            published = file.publish().await;
        }
        let handles = file.record()?.handles.saturating_sub(1);
        let unlocked = file.unlock_all(|lock| handles == 0 || owners.contains(&lock.owner)).await;
        self.nodes.lock().update(id, |node| {
            node.executions.retain(|running| *running != handle);
            node.moved_appends.note_release(handle, handles.saturating_sub(writers));
            node.record_stale_readers();
            if writers == 0 {
                node.log = Log::default();
            }
            let record = &mut node.record;
            record.handles = handles;
            record.writers = writers;
            record.has_editors &= writers > 0;
            record.has_several_users &= handles > 0;
            record.uses_locks &= handles > 0;
            record.has_locks &= handles > 0;
            record.released_by = call.id;
        })?;
        published.and(unlocked)
    }

    /// Publishes the new, empty files that are left after an unmount. The kernel drops the releases that it has not
    /// sent yet.
    pub async fn finish(&self) -> Result<()> {
        self.publish_where(|record| record.version.is_none() && record.metadata.length == 0).await
    }

    /// Publishes the drafts that are not saved, as `fsync` would.
    pub async fn sync_unsaved(&self) -> Result<()> {
        self.publish_where(Record::is_unsaved).await
    }

    async fn publish_where(&self, is_chosen: fn(&Record) -> bool) -> Result<()> {
        let chosen = |Node { record, .. }: &Node| (record.is_private && is_chosen(record)).then_some(record.id);
        let left: Vec<_> = self.nodes.lock().open().filter_map(chosen).collect();
        let publish = |id| async move { self.edit(id).await?.publish().await };
        futures::future::join_all(left.into_iter().map(publish)).await.into_iter().collect()
    }
}

impl Nodes {
    /// Returns whether the close of a writable descriptor publishes its file.
    fn note_close(&mut self, id: NodeId, owner: u64, close: Close) -> Result<bool> {
        // Trust `OfDuplicate` only with a single writable handle. Otherwise the remaining descriptor may belong to
        // another open.
        if close == Close::OfDuplicate && self.has_one_writer(id) {
            return Ok(false);
        }
        self.update(id, |node| {
            node.expects_close = false;
            node.is_published_by(owner, close)
        })
    }

    /// Whether exactly one writable handle has this node's inode number, so that all writable descriptors are
    /// duplicates.
    fn has_one_writer(&self, id: NodeId) -> bool {
        let versions = self.with_number(id.inode_number()).filter_map(|version| self.get(version).ok());
        versions.map(|node| node.record.writers).sum::<u32>() == 1
    }
}

impl Node {
    fn has_author(&self, owner: u64) -> bool {
        self.authors.contains(&None) || self.authors.contains(&Some(owner))
    }

    fn is_published_by(&self, owner: u64, close: Close) -> bool {
        match close {
            _ if !self.authors.is_empty() => self.has_author(owner),
            Close::Last => true,
            Close::InPassing | Close::OfDuplicate => false,
            Close::Unknown => self.record.version.is_none(),
        }
    }
}

impl Editor<'_> {
    /// Publishes the draft, if there is one. If its close was announced to other hosts, the announcement is renewed
    /// until the publication ends.
    pub(super) async fn publish(&mut self) -> Result<()> {
        let is_announced = self.vfs.nodes.lock().update(self.id, |node| node.announced_at.take().is_some())?;
        let Some((client, path)) = self.place_to_announce().filter(|_| is_announced) else {
            return self.publish_draft(Publication::Requested).await;
        };
        let keep_announcing = async {
            loop {
                client.config().runtime.sleep(ANNOUNCEMENT_INTERVAL).await;
                announce(&client, &path, true).await;
            }
        };
        let published = race(self.publish_draft(Publication::Requested), keep_announcing).await;
        announce(&client, &path, false).await;
        published
    }

    /// Announces the close, so that other hosts' opens wait for the draft. Does nothing if it was announced recently.
    pub(super) async fn announce_close(&mut self) -> Result<()> {
        let vfs = self.vfs;
        let announced_at = vfs.nodes.lock().get(self.id)?.announced_at;
        let is_due = announced_at.is_none_or(|time| vfs.age(time) >= ANNOUNCEMENT_INTERVAL);
        let Some((client, path)) = self.place_to_announce().filter(|_| is_due) else { return Ok(()) };
        announce(&client, &path, true).await;
        vfs.nodes.lock().update(self.id, |node| node.announced_at = Some(vfs.now()))
    }

    /// The client and path with which to announce a close, or `None` if the file has nothing to publish.
    fn place_to_announce(&self) -> Option<(AsyncClient, String)> {
        let file = self.open.as_ref().filter(|open| open.is_dirty())?.tracked();
        Some((file.client().clone(), file.path()?.to_owned()))
    }

    /// Passes the file's permissions to the draft. If another host renames or deletes a private file, the new file that
    /// the draft publishes at the path must be private too.
    async fn keep_rights(&mut self) -> Result<()> {
        let record = self.record()?;
        if record.version.is_some() && record.metadata.has_permissions {
            let rights = self.vfs.for_user(record.file_uid).await?.rights_like(record.metadata).await?;
            self.draft()?.keep_rights(rights);
        }
        Ok(())
    }

    pub(super) async fn publish_draft(&mut self, publication: Publication) -> Result<()> {
        let vfs = self.vfs;
        let id = self.id;
        let is_dirty = self.draft_if_any().is_some_and(|draft| draft.is_dirty());
        if is_dirty {
            if let Err(error) = vfs.wait_for_queue().await {
                // Fail the draft: the caller may release its locks next, and the draft must not be published without
                // them.
                return Err(if let Publication::Requested = publication { self.fail_draft(error) } else { error });
            }
            self.tracked()?.path().into_iter().for_each(|path| vfs.note_change(path));
            self.confirm_locks().await?;
            self.keep_rights().await?;
        }
        let Some(draft) = self.draft_if_any() else { return Ok(()) };
        let note = |write, length| vfs.note_publication(id, write, length);
        let published = match publication {
            Publication::Requested => draft.publish_with(note).await,
            Publication::Interim => draft.publish_interim(note).await,
            Publication::OfOutput => draft.publish_output(note).await,
        };
        if is_dirty {
            // Save the outcome now, before the caller releases any locks. Otherwise the next server could retry a
            // failed draft without them.
            self.update_node();
        }
        published.map_err(Error::of_draft)
    }
}

/// Tells the master that a close begins or ends. A failure loses no data, so it is only logged.
async fn announce(client: &AsyncClient, path: &str, is_closing: bool) {
    if let Err(error) = client.announce_close(path, is_closing).await {
        tracing::warn!(path, %error, "other hosts do not wait for a file that is being closed");
    }
}
