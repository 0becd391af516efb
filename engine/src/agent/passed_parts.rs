//! Passes the parts of S3 clients' multipart uploads on to their bucket; [`citius_wire::PassStep`] has the steps.
//!
//! A part goes to the worker that holds its first block, and is sent from that block's memory. The requests for one part
//! take turns, so the completion waits for a part that is under way, and does not send it again.

use super::SharedWorkerState;
use super::master::unexpected_outcome;
use super::publication::{MASTER_TIMEOUT, Publication};
use super::publish::final_failure;
use citius_understore::{FileId, Piece, StagedRecord, UploadShare};
use citius_wire::units::{PAGE_BYTES, block_count, block_length};
use citius_wire::{
    BlockId, BucketUpload, Claims, Failure, FileKey, NamespacePath, ObjectChange, ObjectOperation, ObjectOutcome,
    Operation, Origin, Outcome, Part, PassPart, PassStep, Passed, Status, Upload, UploadId, UploadName,
};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The largest part that is passed on.
const PART_BYTES_MAX: u64 = 256 << 20;
/// Parts that may be under way or waiting.
const PARTS_MAX: usize = 16 << 10;
/// How long a request that is not awaited waits all the same, so that an S3 client does not outrun the bucket.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The uploads of which this worker is sending parts.
pub(crate) struct PassedParts {
    uploads: Mutex<HashMap<UploadId, Weak<Sending>>>,
    room: Semaphore,
}

/// The state that the parts of one upload share.
struct Sending {
    share: UploadShare,
    /// By part number. 0 stands for the begin of the upload.
    turns: Mutex<HashMap<u16, Arc<tokio::sync::Mutex<()>>>>,
}

impl Default for PassedParts {
    fn default() -> Self {
        Self { uploads: Mutex::default(), room: Semaphore::new(PARTS_MAX) }
    }
}

impl Sending {
    async fn turn(&self, number: u16) -> tokio::sync::OwnedMutexGuard<()> {
        let turn = Arc::clone(self.turns.lock().entry(number).or_default());
        turn.lock_owned().await
    }
}

impl SharedWorkerState {
    /// Answers [`PassPart`] for the file of `claims`.
    pub(crate) async fn pass_part(self: Arc<Self>, claims: Arc<Claims>, request: PassPart) -> Result<(), Failure> {
        let PassPart { upload, number, is_awaited, .. } = request;
        let sent = self.runtime.clone().spawn(async move {
            let sent = self.send_part(&claims, &upload, number).await;
            sent.inspect_err(|failure| tracing::debug!(upload.path, number, %failure, "cannot pass a part on"))
        });
        let sent = if is_awaited { sent.await } else { timeout(ANSWER_TIMEOUT, sent).await.unwrap_or(Ok(Ok(()))) };
        // The client must neither retry, nor take the failure for one of the part's file.
        sent.map_err(|_| crate::error::stopping())?
            .map_err(|failure| Failure::new(Status::Unsupported, failure.message))
    }

    /// Has a write take over the bucket's upload, whose parts must have `length` bytes.
    pub(super) async fn take_parts(
        &self,
        claims: &Claims,
        publication: &mut Publication<'_>,
        name: &UploadName,
        length: u64,
    ) -> Result<(), Failure> {
        let (upload, parts) = self.parts_to_pass(name, None).await.map_err(final_failure)?;
        let in_bucket = upload.in_bucket.filter(|upload| upload.is_open()).ok_or_else(|| refusal("it has no parts"))?;
        let sent = |(part, number): (Part, u32)| match part.passed {
            Passed::Sent(tag) if u32::from(part.number) == number => {
                Ok(citius_understore::Part { number, len: part.length, tag })
            }
            _ => Err(refusal("it lacks a part")),
        };
        let parts = parts.into_iter().zip(1..).map(sent).collect::<Result<Vec<_>, _>>()?;
        let lengths = Vec::from_iter(parts.iter().map(|part| part.len));
        let store = self.store(claims.mount).await?;
        if lengths.iter().sum::<u64>() != length || !store.bucket().is_some_and(|bucket| bucket.joins_parts(&lengths)) {
            return Err(refusal("the lengths of the parts do not fit"));
        }
        if publication.label_text().await? != in_bucket.label {
            return Err(refusal("the object needs other rights than it was given"));
        }
        let taken = PassStep::Taken { file: claims.file, parts: parts.len() as u16 };
        self.log_step(name, taken).await.map_err(final_failure)?;
        Ok(publication.take_parts(&record_of(&in_bucket)?, parts).await?)
    }

    async fn send_part(self: &Arc<Self>, claims: &Claims, name: &UploadName, number: u16) -> Result<(), Failure> {
        let store = self.store(claims.mount).await?;
        let qualifies = matches!(claims.origin, Origin::Backlog { .. })
            && number > 0
            && claims.length <= PART_BYTES_MAX
            && store.bucket().is_some_and(|bucket| bucket.joins_parts(&[claims.length]));
        let room = qualifies.then(|| self.passed_parts.room.try_acquire().ok()).flatten();
        let _room = room.ok_or_else(|| refusal("it takes no such part now"))?;
        let sending = self.sending(name.id);
        let _turn = sending.turn(number).await;
        let reservation = sending.share.reserve(claims.length, store.traffic()).await;
        let Some(upload) = self.upload_lacking(claims, name, number, &sending).await? else { return Ok(()) };
        let content = self.content_of_part(claims, &sending.share).await?;
        let record = record_of(&upload)?;
        let sent = async {
            store.stage(&record.path, record.file_id, None).await?.put_part(&record, number.into(), content).await
        };
        let tag = sent.await.map_err(|error| error.to_failure("writing", &name.path))?;
        sending.share.deliver(reservation);
        self.log_step(name, PassStep::Sent { number, tag }).await
    }

    fn sending(&self, id: UploadId) -> Arc<Sending> {
        let mut uploads = self.passed_parts.uploads.lock();
        uploads.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let sending = Arc::new(Sending { share: self.budget.upload(FileId(id.0)), turns: Mutex::default() });
            uploads.retain(|_, other| other.strong_count() > 0);
            uploads.insert(id, Arc::downgrade(&sending));
            sending
        })
    }

    /// Returns the bucket's upload, which it begins if necessary, or `None` if that has the part.
    ///
    /// One answer of the master must show both the upload and the part. Only then does the master mark a later part with
    /// other content as [`Passed::Never`].
    async fn upload_lacking(
        self: &Arc<Self>,
        claims: &Claims,
        name: &UploadName,
        number: u16,
        sending: &Sending,
    ) -> Result<Option<Box<BucketUpload>>, Failure> {
        let ask = || self.state_of_part(claims, name, number);
        let mut answer = ask().await?;
        if answer.0 == Passed::NotYet && answer.1.in_bucket.is_none() {
            let _turn = sending.turn(0).await;
            answer = ask().await?;
            if answer.1.in_bucket.is_none() {
                self.begin_in_bucket(claims, answer.1).await?;
                answer = ask().await?;
            }
        }
        match (answer.0, answer.1.in_bucket.filter(|upload| upload.is_open())) {
            (Passed::NotYet, Some(upload)) => Ok(Some(upload)),
            (Passed::Sent(_), Some(_)) => Ok(None),
            _ => Err(refusal("the part was replaced, or the upload is being completed")),
        }
    }

    /// Asks the master about the part in the file of `claims`. One that another file has replaced must not be sent.
    async fn state_of_part(
        &self,
        claims: &Claims,
        name: &UploadName,
        number: u16,
    ) -> Result<(Passed, Upload), Failure> {
        let (upload, mut parts) = self.parts_to_pass(name, Some(number)).await?;
        let is_this_file = |part: &Part| claims.path == format!("{}{}", upload.file_prefix(), part.attempt);
        let part = parts.pop().filter(|part| is_this_file(part) && part.length == claims.length);
        Ok((part.map_or(Passed::Never, |part| part.passed), upload))
    }

    /// If several workers do this at once, the log keeps the first upload, and the others abort theirs.
    async fn begin_in_bucket(self: &Arc<Self>, part: &Claims, upload: Upload) -> Result<(), Failure> {
        let (path, top) = (NamespacePath::parse(&upload.name.path)?, NamespacePath::parse(&upload.directory)?);
        let path = path.relative_to(&top).ok_or_else(|| refusal("its mount has changed"))?;
        let id = FileKey::of_version(part.mount, path, &part.file.0);
        let mut publication = Publication::new(self, part.mount, path, id, None);
        publication.offer_metadata(Some(upload.properties));
        let label = publication.label_text().await?;
        let record = publication.begin_upload().await?.encode();
        let begun = PassStep::Begun(BucketUpload { id, mount: part.mount, record, label });
        let Err(failure) = self.log_step(&upload.name, begun).await else { return Ok(()) };
        // If the log has the upload after all, its parts are refused, and the completion copies them.
        publication.abandon().await;
        if failure.status == Status::AlreadyExists { Ok(()) } else { Err(failure) }
    }

    /// Borrows the blocks of a part that are in this worker's memory, and reads the others into buffers, if those fit.
    async fn content_of_part(&self, claims: &Claims, share: &UploadShare) -> Result<Vec<Piece>, Failure> {
        let mut content = Vec::new();
        for index in 0..block_count(claims.length, claims.block_bytes) as u32 {
            let length = block_length(claims.length, claims.block_bytes, index);
            let borrowed = self.borrow_memory(claims, BlockId { file: claims.file, index }).await.ok();
            if let Some(block) = borrowed.filter(|block| block.unverified().len() == length as usize) {
                content.push(block);
                continue;
            }
            let start = u64::from(index) * u64::from(claims.block_bytes);
            let end = start + u64::from(length);
            for offset in (start..end).step_by(PAGE_BYTES) {
                let piece = offset..end.min(offset + PAGE_BYTES as u64);
                let room = share.room_for_buffer(piece.end - piece.start);
                if !room.fits() {
                    return Err(refusal("the worker's memory has no room for the part"));
                }
                content.push(room.fill(self.read_unpersisted(claims, piece).await?).into());
            }
        }
        Ok(content)
    }

    async fn parts_to_pass(&self, name: &UploadName, number: Option<u16>) -> Result<(Upload, Vec<Part>), Failure> {
        let query = Operation::Object(Box::new(ObjectOperation::PartsToPass(name.clone(), number)));
        match self.master.operate(query, MASTER_TIMEOUT).await? {
            Outcome::Object(ref outcome) if let ObjectOutcome::Upload(upload, parts) = &**outcome => {
                Ok((upload.clone(), parts.clone()))
            }
            other => Err(unexpected_outcome(&other, FileKey(name.id.0))),
        }
    }

    async fn log_step(&self, name: &UploadName, step: PassStep) -> Result<(), Failure> {
        let change = ObjectOperation::Change(ObjectChange::Pass(name.clone(), Box::new(step)));
        self.master.report(Operation::Object(Box::new(change)), FileKey(name.id.0), MASTER_TIMEOUT).await
    }
}

fn record_of(upload: &BucketUpload) -> Result<StagedRecord, Failure> {
    StagedRecord::decode(&upload.record).map_err(|error| refusal(&error.to_string()))
}

fn refusal(reason: &str) -> Failure {
    Failure::new(Status::Unsupported, format!("the bucket cannot make the object from the client's parts: {reason}"))
}
