//! Chooses the files that the kernel reads straight from the memory of a worker.
//!
//! The kernel wants all handles of a node to have the same backing file, or none, and a backing file never changes. So the first
//! handle decides, and a node that is passed through keeps its version. For a writer, its name moves on to a new node.

use super::files::Editor;
use super::nodes::Nodes;
use super::{NodeId, OpenFlags, Vfs};
use crate::error::Result;
use rkyv::{Archive, Deserialize, Serialize};
use rustix::io::Errno;
use std::os::fd::{AsFd, BorrowedFd};

/// Shorter files share pages in the worker, and would waste too much of their last one.
const FILE_BYTES_MIN: u64 = 8 << 20;
/// Readers of such a database keep it open, and expect its newest version with each lock.
const SQLITE_HEADER: [u8; 16] = *b"SQLite format 3\0";

/// The kernel's number for a backing file. It stays valid in the next process of the mount.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackingId(pub u32);

/// The kernel's table of the files that reads are passed through to.
pub trait BackingFiles: Send + Sync {
    /// Whether this mount may add any.
    fn is_available(&self) -> bool;
    /// Adds a file; `None` if the kernel refuses it.
    fn open(&self, file: BorrowedFd<'_>) -> Option<BackingId>;
    /// Removes a file. Mappings of it go on.
    fn close(&self, id: BackingId);
}

impl Vfs {
    /// Closes the backing file of a node without handles, so that the worker can evict it.
    pub(super) fn close_unused_backing(&self, nodes: &mut Nodes, id: NodeId) {
        if let Some(backing) = nodes.get(id).ok().and_then(|it| it.record.backing.filter(|_| it.record.handles == 0)) {
            self.config.backing_files.close(backing);
            drop(nodes.update(id, |node| node.record.backing = None));
        }
    }
}

impl Editor<'_> {
    /// Decides how a new handle reads. Fails with `ESTALE` if it needs another node.
    pub(super) async fn choose_backing(&mut self, flags: OpenFlags) -> Result<()> {
        let (record, changes) = (self.record()?, flags.can_write || flags.truncates);
        let is_wanted = !changes && !record.is_mutable;
        match record.backing {
            // The kernel retries only once, and cannot find another node for a path in /proc/PID/fd.
            Some(_) if flags.is_retry && changes => Err(Errno::TXTBSY.into()),
            Some(_) if !flags.is_retry && !is_wanted => self.leave_to_readers(),
            None if is_wanted && record.handles == 0 && self.draft()?.length() >= FILE_BYTES_MIN => {
                Box::pin(self.pass_through()).await
            }
            _ => Ok(()),
        }
    }

    /// If the node is passed through, gives its name to one that is not, and fails with `ESTALE` so that the caller finds that.
    pub(super) fn leave_to_readers(&self) -> Result<()> {
        let (record, path) = (self.record()?, self.vfs.last_path(self.id));
        if record.backing.is_none() {
            return Ok(());
        }
        let mut nodes = self.vfs.nodes.lock();
        if let Some((parent, name)) = nodes.get(self.id)?.record.place.clone() {
            let next = nodes.insert(parent, &name, record.metadata);
            nodes.update(next, |node| (node.record.lookups, node.record.is_mutable) = (0, true))?;
            nodes.update(self.id, |node| node.last_path = path)?;
        }
        Err(Errno::STALE.into())
    }

    /// Whatever keeps a file from being passed through, it can still be read, and the read reports what matters.
    async fn pass_through(&mut self) -> Result<()> {
        let backing_files = &self.vfs.config.backing_files;
        if !backing_files.is_available() {
            return Ok(());
        }
        let Some(file) = self.draft()?.published().await? else { return Ok(()) };
        let Ok(descriptor) = file.descriptor().await else { return Ok(()) };
        let mut header = [0; SQLITE_HEADER.len()];
        rustix::io::pread(&descriptor, &mut header, 0)?;
        self.vfs.nodes.lock().update(self.id, |node| match header {
            SQLITE_HEADER => node.record.is_mutable = true,
            _ => node.record.backing = backing_files.open(descriptor.as_fd()),
        })
    }
}
