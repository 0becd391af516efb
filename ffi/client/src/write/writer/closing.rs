//! Ends a write: sends the last bytes, and has the file kept as its write type requires.

use super::{AsyncWriter, Written};
use crate::error::Error;
use crate::write::block_writer::Target;
use crate::write::put::put;
use crate::write::replication;
use citius_rpc::{Server, Spent, boxed, note_store_wait};
use citius_wire::{
    Attributes, CallKind, Closing, FileKey, Operation, Outcome, PUT_BYTES_MAX, Published, Status, WriteType,
};
use std::borrow::Cow;
use std::sync::Arc;

impl AsyncWriter {
    /// Completes the file. When this returns, the data is where the write type requires it, and readers see the file.
    ///
    /// Gives up after [`Config::transfer_timeout`](crate::Config::transfer_timeout) without progress.
    ///
    /// # Errors
    /// The first failure of this writer. The file is then not acknowledged. It is discarded, unless it was already
    /// complete when the failure occurred.
    pub async fn close(self) -> Result<Written, Error> {
        self.close_with(&[]).await
    }

    /// Appends `last` and closes the file. If that is all of a small file, it is sent without a copy.
    pub(super) async fn close_with(mut self, last: &[u8]) -> Result<Written, Error> {
        let written = self.complete(last, Attributes::default()).await;
        self.discard().await;
        written
    }

    /// As [`AsyncWriter::close_with`], with further attributes. It is left to the caller to discard the file after a
    /// failure.
    #[boxed]
    pub(crate) async fn complete(&mut self, last: &[u8], attributes: Attributes) -> Result<Written, Error> {
        let content = self.end_content(last).await?;
        self.is_interrupted = true;
        let (result, spent) = Arc::clone(&self.client).timed(self.finish(content.as_deref(), attributes)).await;
        self.client.count_at(CallKind::Close, self.path.as_str(), spent);
        let Published { file: version, etag, encryption, .. } = self.record_failure(result).await?;
        self.unfinished.keep();
        Ok(Written {
            path: self.path.to_string(),
            length: self.length,
            version,
            write_type: self.created.write_type,
            etag,
            encryption,
        })
    }

    /// Sends all remaining content to the workers, for a file whose close does not wait for the under-store. Closing
    /// the file afterwards takes only one entry in the master's log.
    pub(crate) async fn prepare_close(&mut self) -> Result<(), Error> {
        let content = self.end_content(&[]).await?;
        self.is_interrupted = true;
        let (result, spent) = Arc::clone(&self.client).timed(self.leave_with_workers(content.as_deref())).await;
        self.client.count_at(CallKind::Close, self.path.as_str(), spent);
        self.record_failure(result).await
    }

    /// The request that closes the file, once the workers have its content. It fails unless the write `after` is closed.
    pub(crate) fn closing(&self, attributes: &Attributes, after: Option<FileKey>) -> Operation {
        let attributes = (!attributes.is_empty()).then(|| Box::new(attributes.clone()));
        Operation::Complete { file: self.created.file, length: self.length, attributes, after }
    }

    /// Records that the master has accepted that request.
    pub(crate) fn note_closed(&mut self) {
        self.unfinished.keep();
    }

    /// Whether the close sends the whole file with a single put, if the file ends at `length`.
    pub(crate) fn can_put(&self, length: u64) -> bool {
        self.buffer.len() as u64 == self.length && length <= PUT_BYTES_MAX as u64
    }

    /// Takes the last bytes of the file. Returns its content, which is then not sent yet, if that fits into a single put.
    async fn end_content<'a>(&mut self, last: &'a [u8]) -> Result<Option<Cow<'a, [u8]>>, Error> {
        self.check_failure()?;
        if self.has_changes() {
            return Err(Error::new(Status::Internal, "tried to close a file whose changes were not sent"));
        }
        if self.length == 0 && !last.is_empty() && !self.is_with_workers && self.can_put(last.len() as u64) {
            self.length = last.len() as u64;
            self.client.count_write(&self.path, Spent::default(), last.len());
            return Ok(Some(last.into()));
        }
        if !last.is_empty() {
            self.append(last).await?;
        }
        Ok(self.can_put(self.length).then(|| core::mem::take(&mut self.buffer).into()))
    }

    /// Publishes the file, or leaves it with the workers and tells the master. `content` is from `end_content`.
    #[boxed]
    async fn finish(&mut self, content: Option<&[u8]>, attributes: Attributes) -> Result<Published, Error> {
        if self.created.write_type.is_persisted_at_close() {
            return self.deliver(content, attributes).await;
        }
        self.leave_with_workers(content).await?;
        match self.client.execute(self.closing(&attributes, None), self.client.deadline()).await? {
            Outcome::Done => Ok(Published::of(self.created.file)),
            _ => Err(self.client.protocol_error("its reply to completing a file is of another kind")),
        }
    }

    #[boxed]
    async fn leave_with_workers(&mut self, content: Option<&[u8]>) -> Result<(), Error> {
        if core::mem::replace(&mut self.is_with_workers, true) {
            return Ok(());
        }
        self.send_patches().await?;
        self.deliver(content, Attributes::default()).await.map(drop)
    }

    /// Sends what the workers still lack, and has them keep the file as its write type requires.
    async fn deliver(&mut self, content: Option<&[u8]>, attributes: Attributes) -> Result<Published, Error> {
        if self.block_filled > 0 && content.is_none() {
            self.end_block().await?;
        }
        let is_stored = self.created.write_type.is_persisted_at_close();
        let closing = Closing { attributes, metadata: self.created.metadata.take().filter(|_| is_stored) };
        let target = Target { client: &self.client, routes: &self.routes, created: &self.created };
        let published = Published::of(self.created.file);
        match (content, self.created.write_type) {
            (Some(content), _) => put(target, content, closing).await.inspect(|_| {
                if is_stored {
                    note_store_wait(Server::Worker, u64::MAX);
                }
            }),
            (None, WriteType::MustCache) => Ok(published),
            (None, WriteType::AsyncThrough) => replication::commit(target, self.index).await.map(|()| published),
            (None, _) => self.publisher.publish(target, self.length, closing).await,
        }
    }
}
