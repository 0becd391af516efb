//! Serves reads of open files. The client library does the read-ahead, as for every other interface.
//!
//! The master caches under-store metadata, so it may open a version that another program has already replaced. Other
//! clients switch to the new version at their first read. On a mount that is too late: the program has seen the old
//! length, and would read the new content only up to that length. So the open makes the first read itself.

use crate::error::Result;
use crate::tree::files::editor::Editor;
use crate::tree::files::versions::Occasion;
use crate::tree::handle::Handle;
use crate::tree::id::NodeId;
use crate::tree::nodes::node::{Filling, Node};
use crate::tree::nodes::open_file::OpenFile;
use crate::tree::tables::path_locks::Access;
use crate::tree::vfs::Vfs;
use citius_client::{Persistence, ReadBytes, Status};
use rustix::io::Errno;
use std::sync::Arc;

impl Vfs {
    /// Counts bytes that the kernel gets, for the estimate of page cache hits.
    pub(crate) fn note_given_to_kernel(&self, id: NodeId, bytes: usize, filling: Filling) {
        match self.nodes.lock().kernel_pages(id) {
            // The read of the withheld page is counted by itself, and shows that the program reads the others.
            Some(pages) if pages.filling == Filling::Withheld && bytes <= self.config.kernel.page_bytes() => {
                pages.filling = Filling::AtOpen;
            }
            Some(pages) => (pages.given_bytes, pages.filling) = (pages.given_bytes + bytes as u64, filling),
            None => {}
        }
    }

    /// Estimates how many bytes a closing handle has read from the kernel's page cache. The mount never sees those
    /// reads. If no FUSE read arrived while the file was open, the handle is assumed to have read everything that
    /// was put into that cache. Otherwise, and for writable or passthrough handles, the count is 0.
    pub(crate) fn bytes_read_in_kernel(&self, id: NodeId, handle: Handle) -> (u64, Filling) {
        match self.nodes.lock().get(id) {
            Ok(Node { record, kernel_pages: pages, .. })
                if !handle.can_write()
                    && matches!(pages.filling, Filling::Earlier | Filling::AtOpen)
                    && record.backing.is_none() =>
            {
                (pages.given_bytes.min(record.metadata.length), pages.filling)
            }
            _ => (0, Filling::ByReads),
        }
    }

    /// Fails with `ESTALE` if this handle may have read unpublished appends that have since moved to higher offsets,
    /// because another host appended first.
    pub fn check_reader(&self, id: NodeId, handle: Handle) -> Result<()> {
        self.nodes.lock().get(id)?.moved_appends.check_read(handle, u64::MAX)
    }

    /// Reads an open file. Returns fewer than `length` bytes only at its end.
    /// `handle` is `None` for the mount's own reads.
    pub async fn read(&self, id: NodeId, handle: Option<Handle>, offset: u64, length: usize) -> Result<ReadBytes> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let content = Arc::clone(&self.nodes.lock().get(id)?.content);
        if let Some(open) = &*content.file.read().await {
            self.check_read(id, handle, open, offset + length as u64)?;
            match open.read(offset, length).await {
                Err(error) if error.errno() == Errno::STALE => {}
                read => return read,
            }
        }
        let mut file = self.edit(id).await?;
        match file.opened()?.read(offset, length).await {
            // The open version is no longer in the cache or the under-store. Retry with the newest version, which has
            // the same bytes if another host only appended.
            Err(error) if error.errno() == Errno::STALE => {
                file.revalidate(Occasion::Stat).await?;
                file.opened()?.read(offset, length).await
            }
            read => read,
        }
    }

    /// Refuses a read of bytes whose offsets have changed while the handle was open. This host's unpublished appends
    /// move to higher offsets if another host appends first. Also records a read of such appends, because they may move
    /// later.
    fn check_read(&self, id: NodeId, handle: Option<Handle>, open: &OpenFile, end: u64) -> Result<()> {
        let mut nodes = self.nodes.lock();
        let Some((handle, appends)) = handle.zip(nodes.moved_appends(id)) else { return Ok(()) };
        appends.check_read(handle, end)?;
        if let Some(base_length) = open.appended_from().filter(|base_length| end > *base_length) {
            appends.note_shown(base_length);
        }
        Ok(())
    }
}

impl Editor<'_> {
    /// Reads from the start of the file to test whether the version just opened is gone from its under-store. If so,
    /// the next open gets the new version. A file that is read whole is put into the kernel's page cache.
    pub(crate) async fn is_replaced_in_store(&mut self) -> Result<bool> {
        let Some(file) = self.opened()?.published().await?.cloned() else { return Ok(false) };
        let info = file.info();
        if info.persistence != Persistence::Persisted || !file.may_be_outdated() {
            return Ok(false);
        }
        let kernel = &self.vfs.config.kernel;
        let read = file.read_at_open(kernel.page_bytes()).await;
        if let Ok(Some((bytes, withheld))) = &read
            && info.length > 0
            && kernel.has_read_shortcuts()
        {
            // Save the version first, so that the next server of the mount knows what the pages hold.
            self.update_node();
            if !self.record()?.has_stale_pages {
                for part in [0..withheld.start, withheld.end..bytes.len()].into_iter().filter(|part| !part.is_empty()) {
                    kernel.store_pages(self.id, part.start as u64, &bytes[part]);
                }
                let filling = if withheld.is_empty() { Filling::AtOpen } else { Filling::Withheld };
                self.vfs.note_given_to_kernel(self.id, bytes.len() - withheld.len(), filling);
            }
        }
        // Other errors do not fail the open. The program gets them if it reads.
        Ok(read.is_err_and(|error| matches!(error.status(), Status::VersionChanged | Status::NotFound)))
    }
}

impl OpenFile {
    async fn read(&self, offset: u64, length: usize) -> Result<ReadBytes> {
        if let Some(copy) = self.tracked().copy().filter(|_| !self.is_private()) {
            return Ok(ReadBytes::Copied(copy.read(offset, length)?));
        }
        let published = if offset < self.length() { self.published().await? } else { None };
        if let Some(page) = published.and_then(|file| file.take_withheld(offset, length)) {
            return Ok(ReadBytes::Copied(page));
        }
        if let Some(view) = published.and_then(|file| file.view_mapped(offset, length)) {
            return Ok(ReadBytes::Mapped(view));
        }
        let mut bytes = vec![0; length];
        let count = match (published, self.draft()) {
            (Some(file), _) => file.read_at(&mut bytes, offset).await?,
            (None, Some(draft)) => draft.read_at(&mut bytes, offset).await?,
            (None, None) => 0,
        };
        bytes.truncate(count);
        Ok(ReadBytes::Copied(bytes))
    }
}
