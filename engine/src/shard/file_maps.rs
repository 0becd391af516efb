//! Keeps the files that clients hold as a whole within the limit of the cache, so that writers have room.
//!
//! The kernel does not tell when a client closes such a file. So its blocks count until the limit is in the way, and
//! only then do the shards ask the kernel, with one system call for each of these blocks.

use super::{AttachedFile, Shard, ShardMessage};
use citius_wire::{Failure, Status};
use tokio::sync::oneshot;

impl Shard {
    /// Checks that the blocks which are marked as in file maps, among them this file, leave writers their room.
    ///
    /// # Errors
    /// `NoSpace`.
    pub(super) async fn check_file_map_limit(&self, file: &AttachedFile) -> Result<(), Failure> {
        let fits = || self.cache.shared.ask(|cache| cache.can_keep_file_map(file.right.file));
        // A file without a source is not evicted anyway.
        if !file.has_source() || fits() {
            return Ok(());
        }
        let mut answers = Vec::new();
        for inbox in self.cache.shared.shards() {
            let (reply, answer) = oneshot::channel();
            drop(inbox.send(ShardMessage::ForgetClosedFileMaps(reply)));
            answers.push(answer);
        }
        futures::future::join_all(answers).await;
        if fits() {
            return Ok(());
        }
        let text = format!(
            "keeping {} in memory would leave writers no room: close or unmap other files, or give the worker \
             more --memory",
            file.right.path
        );
        Err(Failure::new(Status::NoSpace, text))
    }

    pub(super) fn forget_closed_file_maps(&self) {
        for cached in self.cache.in_file_maps().into_iter().filter_map(|id| self.indexed(id)) {
            if cached.memory.mapped_inode().is_none() {
                cached.entry.set_in_file_map(false);
            }
        }
    }
}
