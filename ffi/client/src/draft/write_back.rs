//! Write-back of a new `async-through` file, which is sent to the cluster only after it is closed. By then the program
//! cannot be told of a failure, so all of these calls keep the content when they fail.

use super::spool::Need;
use super::state::{Progress, State, Step};
use super::streaming::End;
use super::{Draft, Error, FileKey, Status, WriteType};

impl Draft {
    /// As [`Draft::create_exclusively`], but without contacting the master. The caller must know that the name is free,
    /// and keep other clients from taking it.
    pub fn create_unannounced(&mut self) {
        self.state = State::created(false);
    }

    /// Writes only to the local buffer (the spool). Returns false if that is not possible, for example because the
    /// spool is full or the file is already being sent to the cluster. The caller must then use [`Draft::write`].
    pub fn write_to_spool(&mut self, bytes: &[u8], offset: Option<u64>) -> bool {
        let start = offset.unwrap_or(self.length());
        let progress = Progress { streamed: 0, spooled_bytes: 0 };
        let is_written = self.writer.is_none()
            && !bytes.is_empty()
            && self.check().is_ok()
            && self.state.write(offset, bytes.len() as u64, progress).is_ok()
            && self.spool.write(start, bytes, Need::SpareCopy).is_ok();
        if is_written {
            self.attributes.modified = None;
            self.state.written(start..start + bytes.len() as u64);
        }
        is_written
    }

    /// Forbids overwriting: publishing this file will fail if another file exists at its path.
    pub fn keep_from_replacing(&mut self) {
        self.state.make_exclusive();
    }

    /// Does every step of a publication except making the file visible, so that many files can be sent in parallel and
    /// still appear in order. Errors are ignored here, because [`Draft::try_to_publish`] tries again.
    pub async fn prepare_publication(&mut self) {
        let prepare = async {
            self.writer().await?;
            self.stream_until(End::OfFile).await?;
            self.writer().await?.prepare_close().await
        };
        if prepare.await.is_err() {
            self.abort_writer_for_restart().await;
        }
    }

    /// Undoes `prepare_publication`, and frees the space that it took in the cluster.
    pub async fn withdraw_publication(&mut self) {
        self.abort_writer_for_restart().await;
    }

    /// As [`Draft::publish_with`], but tries once, and keeps the changes after any failure.
    ///
    /// # Errors
    /// `AlreadyExists` if a file is at the path. That file may be from an earlier attempt of this draft, if the reply
    /// was lost and the master has since forgotten the attempt.
    pub async fn try_to_publish(&mut self, before_close: impl Fn(FileKey, u64)) -> Result<(), Error> {
        if let Some(write) = self.unanswered {
            match self.file.client.outcome_of_write(write).await {
                Ok(Some(key)) => return self.finish_publication(write, key, self.length()).await,
                Err(error) if error.status() != Status::NotFound => return Err(error),
                Ok(None) | Err(_) => self.unanswered = None,
            }
        }
        self.begin(Step::Publishing)?;
        let sent = parking_lot::Mutex::new(None);
        let note = |write, length| {
            *sent.lock() = Some(write);
            before_close(write, length);
        };
        let result = self.write_out(note, &self.retries()).await;
        if result.is_err() {
            self.unanswered = sent.into_inner();
            self.abort_writer_for_restart().await;
        }
        self.state.survive();
        result
    }

    /// As `try_to_publish`, but writes as `cache-through`, for a file that does not fit into the workers' journals.
    ///
    /// # Errors
    /// Every failure is reported as `NoSpace`. With the under-store's own status, the caller could wrongly conclude
    /// that the file cannot be created under this name.
    pub async fn try_to_store(&mut self, before_close: impl Fn(FileKey, u64)) -> Result<(), Error> {
        let own = core::mem::replace(&mut self.options.write_type, WriteType::CacheThrough);
        let stored = self.try_to_publish(before_close).await;
        self.options.write_type = own;
        stored.map_err(|error| Error::new(Status::NoSpace, format!("no journal has room for it, and {error}")))
    }
}
