//! Streams the parts of a multipart upload to the under-store while further parts are still arriving.
//!
//! The endpoint that receives the first parts starts a tentative write of the object (a *head start*), and appends the
//! parts in order. If the same endpoint gets a completion that begins with those parts, only the remaining parts have
//! to be written. This is only an optimization: all parts are kept until the completion, which can always start from
//! scratch.
//!
//! Expected cost: if the head start cannot be used, the bytes are uploaded to the store twice. That happens, for
//! example, when another endpoint gets the completion request.

use super::Calls;
use super::writes::{Shortcuts, Target, append_file};
use crate::error::Result;
use citius_client::{AsyncWriter, CreateOptions};
use citius_wire::{Part, Upload, UploadId, WriteTerms};
use core::time::Duration;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use tokio::sync::{Semaphore, mpsc, oneshot};

/// S3's minimum length for every part except the last.
const PART_BYTES_MIN: u64 = 5 << 20;
/// The most multipart uploads that are streamed to the under-store before their completion. Each holds a block of its
/// worker's memory.
const WRITES_MAX: usize = 4;
/// An endpoint starts writing an object before its multipart upload is complete. It aborts that write once no part
/// has been on its way for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Tracks the multipart uploads for which this endpoint has recently received parts, so that it can start writing their
/// objects early.
pub(super) struct HeadStarts {
    uploads: Mutex<HashMap<UploadId, mpsc::UnboundedSender<Event>>>,
    /// The upload of each part that is being received. There are at most `CHANGES_MAX`.
    arriving: Mutex<Vec<UploadId>>,
    writes: Semaphore,
}

/// Keeps an upload from counting as idle while one of its parts is being received.
pub(super) struct ArrivingPart<'a>(&'a HeadStarts, UploadId);

impl Drop for ArrivingPart<'_> {
    fn drop(&mut self) {
        let mut arriving = self.0.arriving.lock();
        if let Some(at) = arriving.iter().position(|upload| *upload == self.1) {
            arriving.swap_remove(at);
        }
    }
}

enum Event {
    Part(Part),
    Completion(oneshot::Sender<HeadStart>),
}

/// A write of an object that was started early, while the parts of its multipart upload are still arriving. `parts`
/// identifies the parts appended so far.
struct HeadStart {
    writer: AsyncWriter,
    parts: Vec<UploadId>,
}

impl Default for HeadStarts {
    fn default() -> Self {
        Self { uploads: Mutex::default(), arriving: Mutex::default(), writes: Semaphore::new(WRITES_MAX) }
    }
}

impl HeadStarts {
    pub(super) fn expect_part(&self, upload: UploadId) -> ArrivingPart<'_> {
        self.arriving.lock().push(upload);
        ArrivingPart(self, upload)
    }

    /// Waits for the next event of an upload. Returns `None` if the upload has ended, or is idle.
    async fn next_event(
        &self,
        upload: UploadId,
        events: &mut mpsc::UnboundedReceiver<Event>,
        idle_timeout: Duration,
    ) -> Option<Event> {
        loop {
            match tokio::time::timeout(idle_timeout, events.recv()).await {
                Ok(event) => return event,
                Err(_) if self.arriving.lock().contains(&upload) => {}
                // A part may have arrived just now.
                Err(_) => return events.try_recv().ok(),
            }
        }
    }
}

impl Calls {
    /// Passes an uploaded part to the background task that streams the upload to the under-store ahead of its
    /// completion. The first part of at least `PART_BYTES_MIN` starts that task.
    pub(super) fn pass_on(&self, upload: &Upload, part: Part) {
        let mut uploads = self.head_starts.uploads.lock();
        if part.length >= PART_BYTES_MIN && !uploads.contains_key(&upload.name.id) {
            let (sender, events) = mpsc::unbounded_channel();
            uploads.insert(upload.name.id, sender);
            tokio::spawn(self.clone().follow(upload.clone(), events));
        }
        if let Some(sender) = uploads.get(&upload.name.id) {
            drop(sender.send(Event::Part(part)));
        }
    }

    pub(super) fn end_head_start(&self, upload: UploadId) {
        self.head_starts.uploads.lock().remove(&upload);
    }

    /// Lets a `CompleteMultipartUpload` request take over the write that was started while parts were still arriving.
    /// The parts written so far must be the first ones in `chosen`. Applies the request's preconditions and metadata to
    /// the write. Returns the writer and the number of parts already written.
    pub(super) async fn take_head_start(
        &self,
        upload: UploadId,
        chosen: &[&Part],
        target: &Target,
    ) -> Option<(AsyncWriter, usize)> {
        let (sender, reply) = oneshot::channel();
        self.head_starts.uploads.lock().remove(&upload)?.send(Event::Completion(sender)).ok()?;
        let HeadStart { mut writer, parts } = reply.await.ok()?;
        let fits = chosen.iter().take(parts.len()).map(|part| &part.attempt).eq(&parts)
            && target.terms.sources.is_empty()
            && (target.options.overwrite || writer.is_new_file());
        if fits && writer.set_terms(target.terms.clone()).await.is_ok() {
            return Some((writer, parts.len()));
        }
        writer.abort().await;
        None
    }

    async fn follow(self, upload: Upload, mut events: mpsc::UnboundedReceiver<Event>) {
        let mut head_start = None;
        match self.pass_parts_on(&upload, &mut events, &mut head_start).await {
            Some(completion) => head_start = head_start.and_then(|begun| completion.send(begun).err()),
            None => self.end_head_start(upload.name.id),
        }
        drop(events);
        if let Some(HeadStart { writer, .. }) = head_start {
            let directory = writer.path().parent();
            writer.abort().await;
            // Remove the parent directory if it is empty and was created implicitly. Deleting its last object normally
            // does that. But if the delete ran while the aborted write was in progress, the write may have prevented
            // the removal.
            self.prune(directory).await;
        }
    }

    /// Starts writing the object before its multipart upload is complete, and appends parts as they arrive. Returns a
    /// reply channel when `CompleteMultipartUpload` asks to take the write over, or `None` after an error or a timeout.
    async fn pass_parts_on(
        &self,
        upload: &Upload,
        events: &mut mpsc::UnboundedReceiver<Event>,
        head_start: &mut Option<HeadStart>,
    ) -> Option<oneshot::Sender<HeadStart>> {
        let mut waiting = BTreeMap::new();
        let mut _turn = None;
        loop {
            // Stop appending as soon as an event arrives, because it may be a `CompleteMultipartUpload` request. While
            // that request waits to take over the write, it cannot send keep-alive whitespace, so its client could time
            // out.
            while let Some(HeadStart { writer, parts }) = head_start
                && events.is_empty()
                && !events.is_closed()
                && let Some(part) = waiting.remove(&(parts.len() + 1))
            {
                append_file(writer, self.open_part(upload, &part).await.ok()?, Shortcuts::None).await.ok()?;
                parts.push(part.attempt);
            }
            match self.head_starts.next_event(upload.name.id, events, IDLE_TIMEOUT).await? {
                Event::Part(part) => drop(waiting.insert(usize::from(part.number), part)),
                Event::Completion(completion) => return Some(completion),
            }
            // Start writing the object only once part 1 and another part have arrived. A single-part upload gains
            // nothing from an early start, and is often completed much later.
            if head_start.is_none() && waiting.len() > 1 && waiting.contains_key(&1) {
                _turn = Some(self.head_starts.writes.try_acquire().ok()?);
                let writer = self.begin_tentatively(upload).await.ok()?;
                if !head_start.insert(HeadStart { writer, parts: Vec::new() }).writer.is_tentative() {
                    return None;
                }
            }
        }
    }

    async fn begin_tentatively(&self, upload: &Upload) -> Result<AsyncWriter> {
        let terms = WriteTerms {
            properties: upload.properties.clone(),
            completes: Some((upload.name.id, Default::default())),
            is_tentative: true,
            ..WriteTerms::default()
        };
        let options = CreateOptions { overwrite: true, ..CreateOptions::default() };
        Ok(self.client.create_with(&upload.name.path, options, &terms).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A part that took longer than the timeout ended the head start, and the object was sent to the store twice.
    #[tokio::test]
    async fn an_upload_is_not_idle_while_a_part_arrives() {
        let (head_starts, upload) = (HeadStarts::default(), UploadId([1; 16]));
        let (_sender, mut events) = mpsc::unbounded_channel();
        let _of_another_upload = head_starts.expect_part(UploadId([2; 16]));
        let arriving = head_starts.expect_part(upload);
        let mut next = core::pin::pin!(head_starts.next_event(upload, &mut events, Duration::from_millis(1)));
        assert!(tokio::time::timeout(Duration::from_millis(20), &mut next).await.is_err());
        drop(arriving);
        assert!(next.await.is_none());
    }
}
