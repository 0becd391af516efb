//! Passes the parts of an upload on to the under-store while further ones arrive.
//!
//! The endpoint that gets the first parts begins a tentative write of the object, and appends them in order. If it also
//! gets the completion, and that begins with the same parts, only the rest is left to do. Nothing depends on this: the
//! parts stay until the completion, which can always begin anew.
//!
//! Budget: the store gets the bytes twice if the head start is of no use, as when another endpoint gets the completion.

use super::Calls;
use super::writes::{Shortcuts, Target};
use crate::error::Result;
use citius_client::{AsyncWriter, CreateOptions, Status};
use citius_wire::{Part, Upload, UploadId, WriteTerms};
use core::time::Duration;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use tokio::sync::{Semaphore, mpsc, oneshot};

/// The least length of a part in S3, but for the last one.
const PART_BYTES_MIN: u64 = 5 << 20;
/// Each write holds a block of its worker's memory.
const WRITES_MAX: usize = 4;
/// A head start is given up after this time without a part.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The uploads of an endpoint that have got parts lately.
pub(super) struct HeadStarts {
    uploads: Mutex<HashMap<UploadId, mpsc::UnboundedSender<Event>>>,
    writes: Semaphore,
}

enum Event {
    Part(Part),
    Completion(oneshot::Sender<HeadStart>),
}

/// A tentative write, and the attempts at the parts that it has.
struct HeadStart {
    writer: AsyncWriter,
    parts: Vec<UploadId>,
}

impl Default for HeadStarts {
    fn default() -> Self {
        Self { uploads: Mutex::default(), writes: Semaphore::new(WRITES_MAX) }
    }
}

impl Calls {
    /// Takes a part that the log has.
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

    /// Gives the tentative write the terms of the completion, if it fits. Returns it with the number of its parts.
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
        if fits && writer.set_terms(target.terms.clone()).await.is_ok() && self.make_directory_of(target).await.is_ok()
        {
            return Some((writer, parts.len()));
        }
        Box::pin(writer.abort()).await;
        None
    }

    /// A tentative write has made none, because listings must not show an unfinished upload.
    async fn make_directory_of(&self, target: &Target) -> Result<()> {
        let Some(directory) = target.key.path.parent_str() else { return Ok(()) };
        match self.client.stat(directory).await {
            Err(error) if error.status() == Status::NotFound => Ok(self.client.mkdir(directory, true).await?),
            found => Ok(found.map(drop)?),
        }
    }

    async fn follow(self, upload: Upload, mut events: mpsc::UnboundedReceiver<Event>) {
        let mut head_start = None;
        match Box::pin(self.pass_parts_on(&upload, &mut events, &mut head_start)).await {
            Some(completion) => head_start = head_start.and_then(|begun| completion.send(begun).err()),
            None => self.end_head_start(upload.name.id),
        }
        drop(events);
        if let Some(HeadStart { writer, .. }) = head_start {
            let directory = writer.path().parent();
            Box::pin(writer.abort()).await;
            // The write may have kept it from vanishing with its last key.
            self.prune(directory).await;
        }
    }

    /// Runs until the completion asks for the write, or until that is of no use.
    async fn pass_parts_on(
        &self,
        upload: &Upload,
        events: &mut mpsc::UnboundedReceiver<Event>,
        head_start: &mut Option<HeadStart>,
    ) -> Option<oneshot::Sender<HeadStart>> {
        let mut waiting = BTreeMap::new();
        let mut _turn = None;
        loop {
            // The completion must not wait for all parts that the store is behind: it cannot send blanks yet.
            while let Some(HeadStart { writer, parts }) = head_start
                && events.is_empty()
                && !events.is_closed()
                && let Some(part) = waiting.remove(&(parts.len() + 1))
            {
                self.append_part(writer, upload, &part, Shortcuts::None).await.ok()?;
                parts.push(part.attempt);
            }
            match tokio::time::timeout(IDLE_TIMEOUT, events.recv()).await.ok()?? {
                Event::Part(part) => drop(waiting.insert(usize::from(part.number), part)),
                Event::Completion(completion) => return Some(completion),
            }
            // One part gains nothing, and is often completed much later.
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
        Ok(Box::pin(self.client.create_with(&upload.name.path, options, &terms)).await?)
    }
}
