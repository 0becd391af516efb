//! Limits the cache memory taken by files that clients map as a whole or read by FUSE passthrough. Such files cannot be
//! evicted, so without a limit they could fill the cache and block all writes.
//!
//! The kernel does not report when a client closes such a file. So the file's blocks stay counted until the limit is
//! reached. Only then do the shards ask the kernel which blocks are still in use, with one system call for each block.

use super::message::ask;
use super::{AttachedFile, Shard};
use citius_wire::{Failure, Status};

impl Shard {
    /// Checks that a client may map this whole file. Mapped files cannot be evicted, so enough other memory must remain
    /// for writes.
    ///
    /// # Errors
    /// `NoSpace`.
    pub(super) async fn check_file_map_limit(&self, file: &AttachedFile) -> Result<(), Failure> {
        let fits = || self.cache.shared.ask(|cache| cache.can_keep_file_map(file.claims.file));
        // A file that cannot be fetched again is never evicted anyway. Mapping it ties up no further memory, so the
        // limit does not apply.
        if !file.has_source() || fits() {
            return Ok(());
        }
        let shards = self.cache.shared.shards();
        futures::future::join_all(shards.iter().map(|inbox| ask(inbox, Self::forget_closed_file_maps))).await;
        if fits() {
            return Ok(());
        }
        let text = format!(
            "keeping {} in memory would leave writers no room: close or unmap other files, or give the worker \
             more --memory",
            file.claims.path
        );
        Err(Failure::new(Status::NoSpace, text))
    }

    /// Finds out how much memory file maps really hold.
    fn forget_closed_file_maps(&self) {
        for cached in self.cache.in_file_maps().into_iter().filter_map(|id| self.indexed(id)) {
            if cached.memory.mapped_inode().is_none() {
                cached.entry.set_in_file_map(false);
            }
        }
    }
}
