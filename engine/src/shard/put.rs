//! Writes a whole small file with a single request, which runs all the steps that a larger write requests separately.

use super::{AttachedFile, PendingWrite, Shard};
use citius_wire::{BlockId, Failure, Origin, Published, Put, Status, WriteType};
use std::rc::Rc;

impl Shard {
    /// Handles [`Put`]: writes a whole small file. `fill` puts its `length` bytes into their place, unless their
    /// connection has broken.
    ///
    /// # Errors
    /// `Aborted` if this worker has restarted since the write was assigned to it; otherwise the failure of any step.
    pub(crate) async fn put(
        self: &Rc<Self>,
        Put { capability, incarnation, must_sync, closing, .. }: Put,
        length: usize,
        fill: impl AsyncFnOnce(PendingWrite) -> Option<PendingWrite>,
    ) -> Result<Published, Failure> {
        let file = Rc::new(AttachedFile::check(&capability, &self.view().keys, self.now_ms())?);
        let claims = file.for_writing()?;
        let worker_state = self.worker_state()?;
        if incarnation != worker_state.incarnation {
            let words = format!("the worker was restarted while {} was written: write the file again", claims.path);
            return Err(Failure::new(Status::Aborted, words));
        }
        // The request may be a retry, so skip the steps that an earlier attempt has completed.
        if let Some(published) = worker_state.publisher.published(claims.file) {
            return Ok(published);
        }
        let is_sealed = self.blocks.borrow().stat(BlockId { file: claims.file, index: 0 }).is_some();
        if length > 0 && !is_sealed {
            let Some(pending) = fill(self.prepare_write(&file, 0, length).await?).await else {
                drop(file);
                self.drop_abandoned_writes();
                return Err(Failure::new(Status::Unavailable, "the content did not arrive"));
            };
            self.finish_write(&file, pending).await?;
            self.seal(&file, 0, length as u32).await?;
        }
        match claims.origin {
            Origin::Writer { write_type: WriteType::MustCache, .. } => Ok(Published::of(claims.file)),
            Origin::Writer { write_type: WriteType::AsyncThrough, .. } => {
                self.journal(&file, 0)?;
                self.commit(&file, must_sync).await.map(|()| Published::of(claims.file))
            }
            _ => self.publish(&file, length as u64, closing).await,
        }
    }
}
