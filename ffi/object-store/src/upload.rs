//! Implements a multipart upload as a single file write, to which the parts are appended in the order of the `put_part`
//! calls.
//!
//! The future of a part first drives the earlier parts, and completes only when its own bytes are written. So parts can
//! be polled in any order, or dropped. The upload buffers only unfinished parts, so a caller bounds its memory by
//! limiting the parts in flight.
//!
//! If the path has another writer, the upload cannot wait for it as a put does: one task may feed both writes, and
//! would deadlock. The upload then writes a temporary file in the same directory, which listings hide, and renames it
//! at the end.

use crate::error::of_target;
use crate::store::CitiusStore;
use crate::write::{append, put_result};
use async_trait::async_trait;
use citius_client::{AsyncWriter, Error, Status};
use citius_rpc::race;
use citius_wire::UPLOAD_FILE_PREFIX;
use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};
use futures::FutureExt as _;
use futures::future::{self, BoxFuture, OptionFuture, Shared};
use object_store::path::Path;
use object_store::{MultipartUpload, PutPayload, PutResult, Result, UploadPart};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// A counter that, together with the client id, makes the names of temporary files unique.
static TEMPORARY_NEXT: AtomicU64 = AtomicU64::new(0);

/// A shared future that appends one part. Any task can drive it, and dropping one clone does not cancel it.
type Append = Shared<BoxFuture<'static, Result<(), Error>>>;

/// The writer, until the upload is completed or aborted.
type SharedWriter = Arc<futures::lock::Mutex<Option<AsyncWriter>>>;

/// The parts that are not written yet, oldest first. Only the first may have started. A failed part stays at the front,
/// so all later parts fail too.
#[derive(Default)]
struct PartQueue(Mutex<VecDeque<Append>>);

/// A multipart upload in progress. Dropping it and the futures of its parts discards the file.
pub(crate) struct Upload {
    store: CitiusStore,
    location: Path,
    /// The path of the temporary file, if the upload does not write to `location` directly.
    temporary: Option<String>,
    /// The writer of the file. `None` once `complete` or `abort` was called.
    writer: Option<SharedWriter>,
    parts: Arc<PartQueue>,
}

impl Upload {
    pub(crate) async fn start(store: &CitiusStore, location: &Path) -> Result<Self, Error> {
        let client = &store.client;
        let options = store.create_options(true);
        let (writer, temporary) = match client.create(&store.path(location), options).await {
            Err(error) if error.status() == Status::FileBusy => {
                let number = TEMPORARY_NEXT.fetch_add(1, Ordering::Relaxed);
                let name = format!("{UPLOAD_FILE_PREFIX}{}-{number}", client.id());
                let path = store.path(&location.parent().unwrap_or_default().join(name));
                (client.create(&path, options).await?, Some(path))
            }
            created => (created?, None),
        };
        let writer = Some(Arc::new(futures::lock::Mutex::new(Some(writer))));
        Ok(Self { store: store.clone(), location: location.clone(), temporary, writer, parts: Arc::default() })
    }

    async fn publish(&mut self) -> Result<PutResult, Error> {
        let writer = self.writer.take().ok_or_else(ended)?;
        let last = self.parts.0.lock().back().cloned();
        if let Some(last) = last {
            self.parts.write_through(&last).await?;
        }
        let writer = writer.lock().await.take().ok_or_else(ended)?;
        let written = writer.close().await?;
        let Some(temporary) = &self.temporary else { return Ok(put_result(Some(written.version))) };
        if let Err(error) = self.store.rename_file(temporary, &self.store.path(&self.location), true).await {
            drop(self.store.client.delete(temporary, false).await);
            return Err(error);
        }
        // Return no ETag: the rename may change the version, and a stat could already see the next writer's version.
        Ok(put_result(None))
    }
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, payload: PutPayload) -> UploadPart {
        let Some(writer) = self.writer.clone() else {
            return future::ready(Err(of_target(ended(), &self.location))).boxed();
        };
        let part = async move {
            let mut writer = writer.lock().await;
            append(writer.as_mut().ok_or_else(ended)?, &payload).await
        };
        let part = part.boxed().shared();
        self.parts.0.lock().push_back(part.clone());
        let parts = Arc::clone(&self.parts);
        let location = self.location.clone();
        async move { parts.write_through(&part).await.map_err(|error| of_target(error, &location)) }.boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.publish().await.map_err(|error| of_target(error, &self.location))
    }

    async fn abort(&mut self) -> Result<()> {
        let first = self.parts.0.lock().drain(..).next();
        let Some(writer) = self.writer.take() else { return Ok(()) };
        // Poll the first part's future while waiting for the writer's lock. That future may hold the lock, and would
        // never release it if nobody else polls it.
        let drive_first = async {
            OptionFuture::from(first).await;
            future::pending().await
        };
        let writer = race(async { writer.lock().await.take() }, drive_first).await;
        if let Some(writer) = writer {
            writer.abort().await;
        }
        Ok(())
    }
}

impl fmt::Debug for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Upload({} to {})", self.location, self.store)
    }
}

impl PartQueue {
    /// Writes the parts up to and including `last`.
    async fn write_through(&self, last: &Append) -> Result<(), Error> {
        loop {
            // Read the queue before checking whether `last` has finished. In the other order, another task could finish
            // and dequeue `last` in between, and the empty queue would be mistaken for an aborted upload.
            let first = self.0.lock().front().cloned();
            if let Some(result) = last.peek() {
                return result.clone();
            }
            let first = first.ok_or_else(ended)?;
            first.clone().await?;
            self.0.lock().pop_front_if(|front| front.ptr_eq(&first));
        }
    }
}

fn ended() -> Error {
    Error::new(Status::Aborted, "the upload was already completed or aborted: start a new one")
}
