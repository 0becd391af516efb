//! Keeps the bytes of scratch files that stay open. The cluster loses such files with its leader or a worker, and a
//! program that has mapped one would then die of SIGBUS.
//!
//! The kernel does not report mappings, but a mapping keeps its handle open. So a file is copied once it has been open
//! for a while, which the pages of a KV cache never are. Programs and shared libraries are copied by their open.

use crate::tree::files::editor::Editor;
use crate::tree::handle::OpenFlags;
use crate::tree::id::NodeId;
use crate::tree::nodes::node::Node;
use crate::tree::nodes::open_file::OpenFile;
use crate::tree::vfs::Vfs;
use citius_client::{AsyncFile, LocalCopy};
use core::time::Duration;
use std::sync::Arc;

const OPEN_DURATION_MIN: Duration = Duration::from_secs(1);

impl Vfs {
    /// Copies the scratch files that have stayed open for reading. Each version gets one attempt.
    pub(crate) async fn copy_open_scratch_files(&self) {
        let is_due = |node: &&Node| {
            node.record.writers == 0 && node.uncopied_since.is_some_and(|since| self.age(since) >= OPEN_DURATION_MIN)
        };
        let take_turn = |node: &mut Node| {
            node.uncopied_since = None;
            (Arc::clone(&node.content), node.record.file_uid)
        };
        let due: Vec<_> = self.nodes.lock().open().filter(is_due).map(|node| node.record.id).collect();
        for id in due {
            let Ok((content, uid)) = self.nodes.lock().update(id, take_turn) else { continue };
            let file = uncopied_scratch_file(content.file.read().await.as_ref()).await;
            // No lock is held, so that a long copy delays no other call on the file.
            if let Some(file) = file
                && let Some(copy) = self.copy_to_spool(&file, uid).await
                && let Some(open) = &mut *content.file.write().await
            {
                open.tracked_mut().keep_copy(copy);
            }
        }
    }

    async fn copy_to_spool(&self, file: &AsyncFile, uid: u32) -> Option<LocalCopy> {
        let copy = LocalCopy::of(file, &self.spool().for_user(uid)).await;
        let path = file.path();
        copy.inspect_err(|error| tracing::warn!(%path, %error, "an open scratch file will not outlast a restart")).ok()
    }
}

impl Editor<'_> {
    /// Copies a scratch file at its open, if it is a program or a shared library.
    pub(crate) async fn copy_if_scratch_code(&mut self, flags: OpenFlags) {
        let is_library = |(_, name): &(NodeId, String)| name.split('.').skip(1).any(|suffix| suffix == "so");
        let is_code = |node: &Node| flags.executes || node.record.place.as_ref().is_some_and(is_library);
        if flags.may_change() || !self.vfs.nodes.lock().get(self.id).is_ok_and(is_code) {
            return;
        }
        if let Some(file) = uncopied_scratch_file(self.open.as_ref()).await
            && let Some(copy) = self.vfs.copy_to_spool(&file, self.vfs.caller.uid).await
            && let Ok(tracked) = self.tracked()
        {
            tracked.keep_copy(copy);
        }
    }
}

/// A file that is passed through needs no copy, because the kernel holds its bytes.
async fn uncopied_scratch_file(open: Option<&OpenFile>) -> Option<AsyncFile> {
    match open? {
        OpenFile::Reading(file) if file.copy().is_none() => {
            file.content().await.ok()?.filter(|file| file.is_scratch()).cloned()
        }
        _ => None,
    }
}
