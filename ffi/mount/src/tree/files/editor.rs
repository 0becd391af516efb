//! Gives exclusive access to the open file of a node, and copies the file's state back to the node afterwards.

use crate::error::{Error, Result};
use crate::tree::handle::Handle;
use crate::tree::id::NodeId;
use crate::tree::nodes::node::Node;
use crate::tree::nodes::open_file::{Content, OpenFile};
use crate::tree::nodes::tree::Nodes;
use crate::tree::saved::record::{Record, Stage};
use crate::tree::vfs::Vfs;
use citius_client::{Draft, TrackedFile};
use rustix::io::Errno;
use std::sync::Arc;
use tokio::sync::OwnedRwLockWriteGuard;

/// An exclusive lock on the open file of a node. Dropping it updates the node, even if the call was cancelled.
pub(crate) struct Editor<'a> {
    pub(crate) vfs: &'a Vfs,
    pub(crate) id: NodeId,
    pub(crate) content: Arc<Content>,
    /// Whether the file was in the write-back queue when it was locked. It can leave the queue at any moment.
    pub(crate) was_queued: bool,
    pub(crate) open: OwnedRwLockWriteGuard<Option<OpenFile>>,
}

impl Vfs {
    /// Locks the open file of a node. If the file is in the write-back queue, this first waits until it has been sent
    /// to the cluster. The caller must have locked the node's path.
    pub(crate) async fn edit(&self, id: NodeId) -> Result<Editor<'_>> {
        loop {
            let file = self.edit_even_if_queued(id).await?;
            if !file.was_queued {
                return Ok(file);
            }
            drop(file);
            self.wait_for_stores(&[self.last_path(id).unwrap_or_default()]).await?;
        }
    }

    /// As `edit`, but leaves a queued file in the queue. Such a file cannot be changed, and may not be open.
    pub(crate) async fn edit_even_if_queued(&self, id: NodeId) -> Result<Editor<'_>> {
        let content = Arc::clone(&self.nodes.lock().get(id)?.content);
        let open = Arc::clone(&content.file).write_owned().await;
        let was_queued = self.nodes.lock().get(id)?.record.stage == Stage::Queued;
        let mut file = Editor { vfs: self, id, open, content, was_queued };
        if !was_queued {
            file.reopen().await?;
        }
        Ok(file)
    }
}

impl Editor<'_> {
    /// Opens the file again after a server restart, or after it has left the write-back queue.
    async fn reopen(&mut self) -> Result<()> {
        self.open.take_if(|open| matches!(open, OpenFile::Queued(_)));
        if self.open.is_none() { self.resume().await } else { Ok(()) }
    }

    pub(crate) fn opened(&mut self) -> Result<&mut OpenFile> {
        self.open.as_mut().ok_or_else(|| Error::lost("the content of this open file is lost: open it again"))
    }

    pub(crate) fn tracked(&mut self) -> Result<&mut TrackedFile> {
        self.opened().map(OpenFile::tracked_mut)
    }

    pub(crate) fn draft_if_any(&mut self) -> Option<&mut Draft> {
        self.open.as_mut()?.draft_mut()
    }

    /// Returns the open file's draft (its buffer of unpublished changes), and starts one if the file has only been read
    /// so far.
    pub(crate) fn draft(&mut self) -> Result<&mut Draft> {
        if matches!(*self.open, Some(OpenFile::Reading(_))) {
            let uid = self.record()?.file_uid;
            if let Some(OpenFile::Reading(file)) = self.open.take() {
                *self.open = Some(OpenFile::Drafting(Box::new(self.vfs.new_draft(file, uid))));
            }
        }
        self.opened()?.draft_mut().ok_or_else(refusal_of_change)
    }

    /// Discards the file's buffer of unpublished changes, and keeps the file open for reading.
    pub(crate) fn drop_draft(&mut self) {
        *self.open = match self.open.take() {
            Some(OpenFile::Drafting(draft)) => Some(OpenFile::Reading(draft.into_file())),
            other => other,
        };
    }

    /// Whether the file is open, and has never been published.
    pub(crate) fn is_new(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.tracked().version().is_none())
    }

    /// Returns a copy of the node's `Record`. To avoid allocations, the name fields `place` and `former_place` are left
    /// empty.
    pub(crate) fn record(&self) -> Result<Record> {
        Ok(self.vfs.nodes.lock().get(self.id)?.record.without_places())
    }

    pub(crate) fn check(&self, handle: Handle) -> Result<()> {
        self.vfs.nodes.lock().get(self.id)?.check(handle)
    }

    /// Makes `open` the node's open file, and records that it is accessed with the permissions of `user`.
    pub(crate) fn begin(&mut self, user: &Vfs, open: OpenFile) {
        *self.open = Some(open);
        drop(user.nodes.lock().update(self.id, |node| node.record.file_uid = user.caller.uid));
    }

    /// Updates the node at once if its unpublished changes have been rebased onto a newer version from another host.
    pub(crate) fn note_rebase(&mut self) -> Result<()> {
        if !self.draft_if_any().is_some_and(Draft::take_rebased) {
            return Ok(());
        }
        self.vfs.nodes.lock().update(self.id, Node::note_rebase)
    }

    /// Saves the unpublished changes so that they survive a server restart, and copies the state of the open file to
    /// the node.
    pub(crate) fn update_node(&mut self) {
        let saved_as = self.save();
        let Some(open) = self.open.as_mut().filter(|open| !matches!(open, OpenFile::Queued(_))) else { return };
        let mut nodes = self.vfs.nodes.lock();
        detach_if_moved(open.tracked_mut(), &mut nodes, self.id);
        let before = nodes.get(self.id).map(|node| node.record.without_places()).unwrap_or_default();
        let is_changed = before.is_private || open.is_private();
        let describe = |node: &mut Node| describe(open, saved_as, node);
        let has_content = if is_changed { nodes.change(self.id, describe) } else { nodes.update(self.id, describe) };
        if !has_content.unwrap_or(false) {
            nodes.relocate(self.id, None);
            *self.open = None;
        }
        drop(nodes);
        if let Some(number) = before.saved_as.filter(|_| before.saved_as != saved_as) {
            self.vfs.config.spool.remove_saved(number);
        }
    }
}

impl Drop for Editor<'_> {
    fn drop(&mut self) {
        self.update_node();
        let mut nodes = self.vfs.nodes.lock();
        let record = nodes.get(self.id).map(|node| node.record.without_places()).unwrap_or_default();
        if record.handles == 0 {
            self.vfs.close_unused_backing(&mut nodes, self.id);
            nodes.forget(self.id, 0);
            drop(nodes);
            *self.open = None;
        } else if record.stage == Stage::Queued && record.handles == 1 {
            *self.open = None;
        } else if record.writers == 0 && !record.is_private && record.saved_as.is_none() {
            drop(nodes);
            self.drop_draft();
        }
    }
}

impl Node {
    /// Records that the cluster has all changes of the file.
    pub(crate) fn note_clean(&mut self) {
        self.authors.clear();
        self.moved_appends.note_published();
        self.opener = None;
        self.log.note_clean();
        self.record.written_by = self.written_by;
        // Once the file is published, take its times from the cluster again, so that they match what other hosts see.
        self.source_of_times.take_if(|_| self.record.is_private);
    }
}

/// Detaches a node from its name if another host has moved or deleted its file. Returns whether that was the case.
pub(crate) fn detach_if_moved(file: &mut TrackedFile, nodes: &mut Nodes, id: NodeId) -> bool {
    let is_moved = file.take_moved();
    if is_moved {
        nodes.relocate(id, None);
        nodes.set_former_place(id, None);
        drop(nodes.update(id, |node| node.moved_to = file.path().map(str::to_owned)));
    }
    is_moved
}

/// Copies the state of an open file to its node. Returns false if the file's unpublished changes are lost, and there is
/// no published version to revert to.
fn describe(open: &mut OpenFile, saved_as: Option<u64>, node: &mut Node) -> bool {
    node.is_closing = false;
    node.record.saved_as = saved_as;
    node.record.unanswered = None;
    node.record.stable_id = open.tracked().stable_id();
    node.record.version = open.tracked().version();
    if let Some(draft) = open.draft_mut() {
        if draft.take_rebased() {
            node.note_rebase();
        }
        if let Err(error) = draft.check() {
            draft.revert();
            node.fail(Error::of_draft(error));
            if node.record.version.is_none() {
                return false;
            }
        }
    }
    if !open.is_dirty() {
        if node.record.stage == Stage::Unannounced {
            node.record.set_stage(Stage::Direct);
        }
        node.note_clean();
    }
    node.record.is_private = open.is_private() && node.record.handles > 0;
    node.record.metadata.length = open.length();
    true
}

pub(crate) fn refusal_of_change() -> Error {
    let reason = "a file cannot be changed in place while its readers are passed through: close them, or mount with \
                  --passthrough=false";
    Error::Explained(Errno::TXTBSY, reason.to_owned())
}
