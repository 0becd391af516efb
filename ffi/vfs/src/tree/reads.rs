//! Reads, and the read-ahead for them.
//!
//! The kernel has 256 KiB in flight for a mount without root, which is 12 MB/s from a store that is 20 ms away. So each read is
//! announced to the client, which has the workers fetch ahead.

use super::path_locks::Access;
use super::{NodeId, Vfs};
use crate::draft::Draft;
use crate::error::Result;
use citius_client::View;
use std::sync::Arc;

/// The result of a read.
pub enum ReadBytes {
    /// The memory of a worker.
    Mapped(View),
    /// A copy.
    Copied(Vec<u8>),
}

impl AsRef<[u8]> for ReadBytes {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Mapped(view) => view,
            Self::Copied(bytes) => bytes,
        }
    }
}

impl Vfs {
    /// Reads an open file. Returns fewer than `length` bytes only at its end.
    pub async fn read(&self, id: NodeId, offset: u64, length: usize) -> Result<ReadBytes> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let content = Arc::clone(&self.nodes.lock().get(id)?.content);
        if let Some(draft) = &*content.draft.read().await {
            return read_draft(draft, offset, length).await;
        }
        read_draft(self.edit(id).await?.draft()?, offset, length).await
    }
}

async fn read_draft(draft: &Draft, offset: u64, length: usize) -> Result<ReadBytes> {
    if offset < draft.length()
        && let Some(file) = draft.published().await?
    {
        file.announce_read(offset..offset + length as u64);
        if let Some(view) = file.view_mapped(offset, length) {
            return Ok(ReadBytes::Mapped(view));
        }
    }
    let mut bytes = vec![0; length];
    let count = draft.read_at(&mut bytes, offset).await?;
    bytes.truncate(count);
    Ok(ReadBytes::Copied(bytes))
}
