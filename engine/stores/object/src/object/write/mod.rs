//! Writes to an object store: a single PUT for a small file, or a multipart upload.
//!
//! Every object that Citius writes has its file id in the metadata, so a HEAD request shows which write created it. A
//! small write is buffered and sent as one PUT at publication. The parts of a larger write are sent while it is
//! written (`sending.rs`). A copy gets the properties of its source. The store itself fills its parts if it can;
//! otherwise, and if the copy is small, the bytes are read and sent again. A small copy that its own metadata describes
//! takes one request instead, in place of the PUT. Ranges of other objects become parts too (`copied_ranges.rs`).
//! A write can also take over parts that other processes have sent (`passed_parts.rs`).
//! Some stores add bytes to an object in place, and such a write has no id there (`appending.rs`).
//!
//! **Ending a write of unknown outcome.** An aborted upload can never be completed. A PUT cannot be taken back, so it
//! has a deadline: after the record's `publish_by_ms` no PUT is sent, and none is waited for. Settling waits until that
//! time and the lifetime of a request are over. It waits even if the object is there already: a publisher that missed
//! the answer repeats its PUT, which would undo any later change of the path. If a store cannot be made to refuse an
//! upload ([`UploadFencing::Deadline`]), its completion has the same deadline. Its parts are removed only after the
//! upload is known to be unpublished, because they may be the published content.
//!
//! **Leftovers of a crash.** An upload that was started but not yet logged remains. [`Inner::sweep`] lists all uploads
//! under the prefix. Most stores show neither the metadata nor the creator of an unfinished upload, so the caller must
//! decide by upload id and age; see [`OrphanedWrite::Upload`].

mod appending;
mod copied_ranges;
mod passed_parts;
mod rewriting;
mod sending;

use std::{collections::BTreeSet, future::poll_fn, ops::Range, pin::pin, sync::Arc, task::Poll, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    StreamExt, TryFutureExt, TryStreamExt,
    stream::{self, FuturesUnordered},
};
use tokio::task::JoinHandle;

use self::appending::Append;
use self::copied_ranges::{COPIED_BYTES_MIN, CopiedRange, Source};
pub(super) use self::passed_parts::can_join;
pub(super) use self::sending::UploadTarget;
use self::sending::{Sent, Unsettled};
use super::{
    Inner,
    parts::PartSizes,
    properties::{NewObject, Properties},
    protocol::{Upload, UploadFencing},
    to_stat, token_of, version_text,
};
use citius_understore::{
    AttributeChange, Budget, Condition, ConditionCheck, ConditionalRequest, ConditionalWrite, DESCRIBES_COPY, Error,
    FileId, ObjectMetadata, OrphanedWrite, Part, Piece, Result, Settled, Staged, StagedBody, StagedRecord, Status,
    StorePath, SweepReport, UploadShare, VersionToken, catch_up_time, ordered_parts, steady_now_ms, time_to_send,
};

/// The time after its seal within which a write must be published, if only a deadline can stop it. That applies to
/// single PUTs, and to uploads that cannot be aborted. The time to send the bytes is added.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a request in the middle of a write is retried while its server is unavailable. A restart takes less.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause between two such retries.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Pages of uploads that one garbage collection reads.
const SWEEP_PAGES_MAX: usize = 1000;
/// Uploads that are aborted at once. Each may take seconds.
const ABORTS_IN_FLIGHT_MAX: usize = 32;

/// A staged write to an object store.
pub(super) struct StagedObject {
    inner: Arc<Inner>,
    path: StorePath,
    key: String,
    new: Arc<NewObject>,
    /// The properties of `new` without its label, and the attributes for that label.
    unlabelled: Properties,
    label: AttributeChange,
    /// Whether the caller has set the metadata in `new`.
    has_own_metadata: bool,
    /// A storage setting that the caller has asked for, and that the store does not have. It fails the write.
    unsupported_setting: Option<&'static str>,
    /// Whether that metadata says all about a copy; see [`DESCRIBES_COPY`].
    describes_copy: bool,
    /// The source of a small copy, which the store is to make with the request that publishes it.
    copied: Option<Source>,
    append: Option<Append>,
    part_sizes: PartSizes,
    share: UploadShare,
    buffered: Vec<Piece>,
    buffered_bytes: u64,
    /// A range to copy that is too short for any part but the last. It is held back until it is known whether more
    /// bytes follow. The buffer is empty while this is set.
    short_range: Option<CopiedRange>,
    /// The objects of which the store has copied ranges.
    sources: Vec<Arc<Source>>,
    len: u64,
    /// `None` while all content is buffered.
    upload_id: Option<String>,
    /// Whether that upload has begun before this write.
    is_taken_over: bool,
    parts: Vec<Part>,
    /// The numbers of those that may be replaced.
    replaceable: BTreeSet<u32>,
    next_number: u32,
    in_flight: FuturesUnordered<JoinHandle<Result<Sent>>>,
    unsettled: FuturesUnordered<Unsettled>,
    sealed: Option<StagedRecord>,
    /// Whether a publication may have succeeded, or may still succeed.
    may_be_published: bool,
}

impl StagedObject {
    pub(super) fn new(inner: &Arc<Inner>, path: StorePath, file_id: FileId, len_hint: Option<u64>) -> Result<Self> {
        let key = inner.object_key(&path)?;
        inner.capabilities().check_len(&path, len_hint.unwrap_or(0))?;
        let rules = inner.protocol.rules();
        Ok(Self {
            inner: Arc::clone(inner),
            path,
            key,
            new: Arc::new(NewObject { file_id, properties: Properties::default() }),
            unlabelled: Properties::default(),
            label: AttributeChange::default(),
            has_own_metadata: false,
            unsupported_setting: None,
            describes_copy: false,
            copied: None,
            append: None,
            part_sizes: PartSizes::new(&rules, len_hint),
            share: Budget::default().upload(file_id),
            buffered: Vec::new(),
            buffered_bytes: 0,
            short_range: None,
            sources: Vec::new(),
            len: 0,
            upload_id: None,
            is_taken_over: false,
            parts: Vec::new(),
            replaceable: BTreeSet::new(),
            next_number: 1,
            in_flight: FuturesUnordered::new(),
            unsettled: FuturesUnordered::new(),
            sealed: None,
            may_be_published: false,
        })
    }

    fn record(&self, body: StagedBody) -> StagedRecord {
        StagedRecord { path: self.path.clone(), file_id: self.new.file_id, len: self.len, body }
    }

    fn check_settings(&self) -> Result<()> {
        let Some(operation) = self.unsupported_setting else { return Ok(()) };
        Err(Error::NotSupported { store: self.inner.uri.clone(), operation })
    }

    async fn upload_id(&mut self) -> Result<String> {
        self.check_settings()?;
        while self.upload_id.is_none() {
            let begin = || self.inner.protocol.begin_upload(&self.key, &self.new);
            match retry_while_unavailable(begin).await {
                Err(error) if self.drop_tags_after(&error) => {}
                begun => self.upload_id = Some(begun?),
            }
        }
        Ok(self.upload_id.clone().expect("the upload was just started"))
    }

    fn set_properties(&mut self, unlabelled: Properties) {
        let headers = self.inner.protocol.metadata_headers();
        let properties =
            headers.map_or_else(|| unlabelled.clone(), |headers| headers.with_label(&unlabelled, &self.label));
        self.unlabelled = unlabelled;
        self.new = Arc::new(NewObject { file_id: self.new.file_id, properties });
    }

    /// Drops the caller's tags if they may be the reason why a request was refused, and returns whether it did. Some
    /// servers do not support tags, and some credentials may not set them. The content must be stored anyway.
    fn drop_tags_after(&mut self, error: &Error) -> bool {
        let tags = self.inner.protocol.metadata_headers().and_then(|headers| headers.tags);
        let rest = self.unlabelled.without(|name| tags.is_some_and(|tags| tags.request == name));
        let is_refusal = matches!(error.status(), Status::PermissionDenied | Status::UnderStore);
        if !self.has_own_metadata || !is_refusal || rest == self.unlabelled {
            return false;
        }
        tracing::warn!(key = self.key, %error, "the store refuses an object with tags; sending it without them");
        self.set_properties(rest);
        true
    }

    /// Adds those properties of its source to a copy that its own metadata does not replace.
    async fn take_properties_of(&mut self, source: &Source) -> Result<()> {
        let mut properties = self.inner.protocol.properties(&source.key, &source.object.version).await?;
        if let Some(headers) = self.inner.protocol.metadata_headers().filter(|_| self.has_own_metadata) {
            properties = headers.of_copy(&properties, &self.unlabelled);
        }
        self.set_properties(properties);
        Ok(())
    }

    /// Publishes a small copy with one request. If the store cannot do that safely, or refuses, this reads the source
    /// into the buffer and returns `None`. The PUT that follows also finds out which condition has failed, if any.
    async fn publish_copy(&mut self, record: &StagedRecord, condition: &Condition) -> Result<Option<VersionToken>> {
        let (Some(source), StagedBody::Small { publish_by_ms }) = (&self.copied, &record.body) else { return Ok(None) };
        let Source { key: from, object } = source;
        let inner = Arc::clone(&self.inner);
        if inner.checks_copy(condition).await {
            let mut is_refused = false;
            let copy = async {
                let version = inner.protocol.put_from(&self.key, from, object, &self.new, condition).await?;
                is_refused = version.is_none();
                version.map_or(Ok(VersionToken::empty()), |version| token_of(self.path.as_str(), &version))
            };
            let token = inner.publish_before(record, *publish_by_ms, publish_timeout(record.len), copy).await?;
            if !is_refused {
                return Ok(Some(token));
            }
        }
        let source = Source { key: from.clone(), object: object.clone() };
        let read = async {
            self.take_properties_of(&source).await?;
            if self.len > 0 {
                let content = inner.read_piece(&source.key, &source.object, &(0..self.len)).await?;
                self.buffered = vec![Bytes::from(content).into()];
            }
            self.copied = None;
            Ok(None)
        };
        read.await.map_err(|error: Error| {
            let error = if error.is_not_found() { Error::VersionChanged { path: source.key.clone() } } else { error };
            error.unpublished_if(true)
        })
    }

    /// Prepares for appending `count` bytes: checks the new length against the store's limit, and downloads a short
    /// range that was held back.
    async fn grow(&mut self, count: u64) -> Result<()> {
        assert!(self.sealed.is_none(), "a sealed write takes no bytes");
        self.give_up_append().await?;
        self.len += count;
        self.inner.capabilities().check_len(&self.path, self.len)?;
        self.read_short_range().await
    }

    fn upload_target(&self, upload_id: String) -> UploadTarget {
        UploadTarget { key: self.key.clone(), upload_id, new: Arc::clone(&self.new) }
    }

    /// Sends everything except the publication itself. Returns the upload and its parts, or `None` for a single PUT.
    async fn complete(&mut self) -> Result<Option<(String, Vec<Part>)>> {
        self.check_settings()?;
        if self.prepare_append().await? {
            return Ok(None);
        }
        self.copy_last_range().await?;
        if self.upload_id.is_none() && self.buffered_bytes <= self.inner.protocol.rules().small_bytes_max {
            // Damage must be found before the intent to publish is logged.
            self.buffered = Piece::verify_all(&self.buffered)?.into_iter().map(Piece::from).collect();
            self.inner.traffic.pace_write(self.buffered_bytes).await;
            return Ok(None);
        }
        if self.buffered_bytes > 0 {
            self.send_part().await?;
        }
        let upload_id = self.upload_id().await?;
        self.collect_parts().await?;
        self.check_sources().await?;
        let parts = ordered_parts(&self.path, std::mem::take(&mut self.parts))?;
        let sent: u64 = parts.iter().map(|part| part.len).sum();
        if sent != self.len {
            // A part has failed, or the source of a copy has another length than its listing says.
            return Err(Error::WrongLength { path: self.path.to_string(), expected: self.len, got: sent });
        }
        Ok(Some((upload_id, parts)))
    }
}

#[async_trait]
impl Staged for StagedObject {
    fn record(&self) -> StagedRecord {
        match (&self.sealed, &self.upload_id) {
            (Some(record), _) => record.clone(),
            (None, Some(id)) => self.record(upload_body(id, Vec::new(), None)),
            (None, None) => self.record(StagedBody::Named),
        }
    }

    fn set_metadata(&mut self, metadata: &ObjectMetadata) {
        assert!(self.len == 0 && self.upload_id.is_none(), "an upload gets its metadata when it begins");
        if let Some(headers) = self.inner.protocol.metadata_headers() {
            self.set_properties(headers.write(metadata));
            self.has_own_metadata = true;
            self.describes_copy = metadata.iter().any(|(name, _)| name == DESCRIBES_COPY);
            self.unsupported_setting = headers.unsupported_setting(metadata);
        }
    }

    async fn set_attributes(&mut self, label: &AttributeChange) -> Result<()> {
        let is_append = self.append.is_some() && self.sealed.is_some();
        if self.upload_id.is_some() || is_append || self.inner.protocol.metadata_headers().is_none() {
            return Err(Error::NotSupported { store: self.inner.uri.clone(), operation: "change an upload's label" });
        }
        self.label = label.clone();
        self.set_properties(self.unlabelled.clone());
        Ok(())
    }

    fn take_encryption(&mut self) -> ObjectMetadata {
        let Some(names) = self.inner.protocol.metadata_headers() else { return ObjectMetadata::new() };
        let reported = self.inner.protocol.take_encryption(self.new.file_id);
        let all = reported.as_ref().unwrap_or(&self.new.properties).headers();
        let encryption = all.filter(|(name, _)| names.encryption.contains(name));
        encryption.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn set_share(&mut self, share: UploadShare) {
        self.share = share;
    }

    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        let Some(bytes) = self.hold_bytes(bytes) else { return Ok(()) };
        self.grow(bytes.len() as u64).await?;
        self.buffer(bytes.into()).await
    }

    async fn write_piece(&mut self, piece: Piece) -> Result<()> {
        if self.append.is_some() {
            return self.write(piece.verified()?).await;
        }
        self.grow(piece.unverified().len() as u64).await?;
        self.buffer(piece).await
    }

    async fn rewrite(&mut self, offset: u64, bytes: Bytes, changed: &[Range<u64>]) -> Result<()> {
        self.replace_parts(offset, &bytes, changed).await
    }

    async fn begin_upload(&mut self) -> Result<()> {
        self.upload_id().await.map(drop)
    }

    async fn put_part(&self, upload: &StagedRecord, number: u32, content: Vec<Piece>) -> Result<String> {
        self.pass_part(upload, number, content).await
    }

    fn take_parts(&mut self, upload: &StagedRecord, parts: Vec<Part>) -> Result<()> {
        self.take_over(upload, parts)
    }

    async fn append_copy(&mut self, from: &StorePath, token: &VersionToken, len: u64, range: Range<u64>) -> Result<()> {
        let source = Arc::new(self.inner.source(from, token, len).await?);
        let Some(copied) = self.hold_range(CopiedRange { source, range }) else { return Ok(()) };
        self.grow(copied.range.end - copied.range.start).await?;
        self.add_range(copied).await
    }

    async fn copy(&mut self, from: &StorePath, token: &VersionToken, len: u64) -> Result<()> {
        assert!(self.sealed.is_none() && self.len == 0, "a copy must be the whole content of a write");
        self.inner.capabilities().check_len(&self.path, len)?;
        let source = self.inner.source(from, token, len).await?;
        if self.describes_copy && len <= self.inner.protocol.rules().small_bytes_max.min(COPIED_BYTES_MIN) {
            (self.copied, self.len) = (Some(source), len);
            return Ok(());
        }
        let inner = Arc::clone(&self.inner);
        let is_copied = len > COPIED_BYTES_MIN && inner.protocol.copies_ranges();
        if len > 0 && len <= inner.protocol.rules().small_bytes_max && !is_copied {
            let whole = 0..len;
            let (taken, content) =
                tokio::join!(self.take_properties_of(&source), inner.read_piece(&source.key, &source.object, &whole));
            return self.write(taken.and(content)?.into()).await;
        }
        self.take_properties_of(&source).await?;
        let Source { key: from_key, object } = source;
        if len == 0 {
            return Ok(());
        }
        let upload_id = self.upload_id().await?;
        let upload = self.upload_target(upload_id);
        self.in_flight.push(tokio::spawn(async move {
            inner.copy_into_upload(&upload, &from_key, &object).await.map(Sent::fixed)
        }));
        self.len = len;
        Ok(())
    }

    async fn seal(&mut self) -> Result<StagedRecord> {
        let uploaded = match &self.sealed {
            Some(StagedRecord { body: StagedBody::Upload { upload_id, parts, .. }, .. }) => {
                Some((upload_id.clone(), parts.clone()))
            }
            Some(_) => None,
            None => self.complete().await?,
        };
        // The deadline is counted from here, because only the publication remains.
        let bytes_to_send =
            if uploaded.is_some() { 0 } else { self.append.as_ref().map_or(self.len, Append::added_bytes) };
        let limit_ms = steady_now_ms() + publish_timeout(bytes_to_send).as_millis() as u64;
        let body = match uploaded {
            Some((upload_id, parts)) => {
                let is_timed = self.inner.protocol.rules().upload_fencing == UploadFencing::Deadline;
                upload_body(&upload_id, parts, is_timed.then_some(limit_ms))
            }
            None if let Some(append) = &self.append => {
                StagedBody::Append { publish_by_ms: limit_ms, version: append.version().to_owned() }
            }
            None => StagedBody::Small { publish_by_ms: limit_ms },
        };
        let record = self.record(body);
        Ok(self.sealed.insert(record).clone())
    }

    async fn publish(&mut self, condition: &Condition) -> Result<VersionToken> {
        let record = match &self.sealed {
            Some(record) => record.clone(),
            None => self.seal().await?,
        };
        let was_tried = std::mem::replace(&mut self.may_be_published, true);
        let published = match (self.publish_copy(&record, condition).await.transpose(), &record.body) {
            (Some(copied), _) => copied,
            (None, StagedBody::Small { publish_by_ms }) => {
                let content = Piece::verify_all(&self.buffered)?;
                self.inner.put_small(&record, &self.new, content, condition, *publish_by_ms).await
            }
            (None, StagedBody::Append { publish_by_ms, .. }) => {
                self.publish_append(&record, *publish_by_ms, condition).await
            }
            _ => self.inner.publish_upload(&record, &self.new, condition).await,
        };
        let error = match published {
            Ok(token) if self.is_taken_over => return self.check_replaced(condition).await.map(|()| token),
            Ok(token) => return Ok(token),
            Err(error) => error,
        };
        if error.refuses_publication() || matches!(error, Error::Expired { .. }) {
            // This attempt failed for certain, but an earlier one may still succeed.
            self.may_be_published = was_tried;
        }
        let has_other_parts = !error.refuses_publication() && self.settle_parts().await.unwrap_or(false);
        if !has_other_parts && !self.drop_tags_after(&error) {
            return Err(error);
        }
        // Retry with the final tags of the parts, or without the object's tags. If the first request may still take
        // effect, report its error, because a refusal of the retry would wrongly say that nothing was published.
        self.publish(condition).await.map_err(|second| if error.refuses_publication() { second } else { error })
    }

    async fn abandon(&mut self) -> Result<()> {
        for task in &self.in_flight {
            task.abort();
        }
        self.unsettled.clear();
        let Some(upload_id) = self.upload_id.take() else { return Ok(()) };
        match &self.sealed {
            // Do not simply abort the upload: an earlier request to publish it may still succeed, and would need its
            // parts.
            Some(record)
                if self.may_be_published && self.inner.protocol.rules().upload_fencing == UploadFencing::Deadline =>
            {
                self.inner.settle(record).await.map(drop)
            }
            _ => self.inner.protocol.abort_upload(&self.key, &upload_id).await,
        }
    }
}

impl Drop for StagedObject {
    fn drop(&mut self) {
        for task in &self.in_flight {
            task.abort();
        }
    }
}

/// Retries a request while its server is unavailable or throttles, because the bytes of a long write cannot be produced
/// again. A part that is sent twice replaces itself.
pub async fn retry_while_unavailable<T, F: Future<Output = Result<T>>>(mut call: impl FnMut() -> F) -> Result<T> {
    let deadline = tokio::time::Instant::now() + UNAVAILABLE_TIMEOUT;
    loop {
        match call().await {
            Err(Error::Unreachable { .. } | Error::Throttled { .. }) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

impl Inner {
    /// Whether the store itself checks the version of a copy's source, and `condition` on its target.
    async fn checks_copy(&self, condition: &Condition) -> bool {
        let rules = self.protocol.rules();
        let (of_puts, request) = match condition {
            Condition::Any => return false,
            Condition::MustNotExist => (rules.create, ConditionalRequest::CreatingCopy),
            Condition::Replaces(_) => (rules.replace, ConditionalRequest::ReplacingCopy),
        };
        let is_checked = async |request| matches!(self.probe(request).await, Ok(ConditionCheck::Checked));
        of_puts == ConditionalWrite::Atomic
            && (!self.protocol.needs_probes()
                || is_checked(ConditionalRequest::CopyOfVersion).await && is_checked(request).await)
    }

    /// Sends the single PUT of a small write before its deadline.
    async fn put_small(
        &self,
        record: &StagedRecord,
        new: &NewObject,
        content: Vec<Bytes>,
        condition: &Condition,
        publish_by_ms: u64,
    ) -> Result<VersionToken> {
        let path = &record.path;
        let key = &self.object_key(&record.path)?;
        let put = async {
            let rules = self.protocol.rules();
            let compares = match condition {
                Condition::Any => ConditionalWrite::Atomic,
                Condition::MustNotExist => rules.create,
                Condition::Replaces(_) => rules.replace,
            };
            if compares != ConditionalWrite::Atomic {
                match self.check_condition(path, record.file_id, condition).await {
                    Ok(()) => {}
                    Err(AlreadyPublished(token)) => return Ok(token),
                    Err(Refused(error)) => return Err(error),
                }
            }
            let version = self.protocol.put(key, content, new, condition).await?;
            self.traffic.count_written(record.len);
            token_of(path.as_str(), &version)
        };
        self.publish_before(record, publish_by_ms, publish_timeout(record.len), put).await
    }

    /// Completes an upload. Any process may do this.
    pub(super) async fn publish_upload(
        &self,
        record: &StagedRecord,
        new: &NewObject,
        condition: &Condition,
    ) -> Result<VersionToken> {
        let path = &record.path;
        let (upload_id, parts, publish_by_ms) = match &record.body {
            StagedBody::Upload { upload_id, parts, publish_by_ms } => {
                (upload_id, ordered_parts(path, parts.clone())?, *publish_by_ms)
            }
            StagedBody::Small { .. } | StagedBody::Append { .. } => {
                let reason = "its bytes were in the memory of the process that staged it";
                let file_id = record.file_id.to_string();
                return Err(Error::StagedLost { path: path.to_string(), file_id, reason: reason.into() });
            }
            _ => return Err(Error::BadRecord { reason: "it does not describe a write to an object store" }),
        };
        let key = &self.object_key(path)?;
        let parts = &parts;
        // Each attempt checks the condition again, because the key may have changed while the store was unavailable.
        let complete = retry_while_unavailable(|| async move {
            match self.check_condition(path, record.file_id, condition).await {
                Ok(()) => {}
                Err(AlreadyPublished(token)) => return Ok(token),
                Err(Refused(error)) => return Err(error),
            }
            // If the upload was completed but the answer was lost, `published_or` below recognizes the object.
            let version = self.protocol.complete_upload(key, upload_id, parts, new, condition).await?;
            token_of(path.as_str(), &version)
        });
        match (self.protocol.rules().upload_fencing, publish_by_ms) {
            (UploadFencing::Abort, _) => complete.or_else(|error| self.published_or(record, error)).await,
            (UploadFencing::Deadline, Some(publish_by_ms)) => {
                self.publish_before(record, publish_by_ms, publish_timeout(0), complete).await
            }
            (UploadFencing::Deadline, None) => {
                Err(Error::BadRecord { reason: "it describes an upload that was not sealed" })
            }
        }
    }

    /// Runs a publication, and stops waiting at the record's deadline or after `publish_timeout`.
    async fn publish_before(
        &self,
        record: &StagedRecord,
        publish_by_ms: u64,
        publish_timeout: Duration,
        publication: impl Future<Output = Result<VersionToken>>,
    ) -> Result<VersionToken> {
        let left_ms = publish_by_ms.saturating_sub(steady_now_ms());
        if left_ms == 0 {
            return self.published_or(record, Error::Expired { path: record.path.to_string() }).await;
        }
        let limit = Duration::from_millis(left_ms).min(publish_timeout);
        // `timeout` polls its future before its timer, so a process frozen past the deadline could send a retry.
        let mut publication = pin!(publication);
        let in_time =
            poll_fn(|cx| if steady_now_ms() < publish_by_ms { publication.as_mut().poll(cx) } else { Poll::Pending });
        match tokio::time::timeout(limit, in_time).await {
            Ok(Ok(token)) => Ok(token),
            // If an answer was lost, the request was retried, and the store may have refused the retry because our own
            // first attempt had created the object.
            Ok(Err(error)) => self.published_or(record, error).await,
            // A request may be in transit, so the write must be settled even if its object exists.
            Err(_) => Err(Error::TimedOut { path: record.path.to_string(), seconds: limit.as_secs() }),
        }
    }

    /// Checks the condition just before a publication, because some stores ignore it.
    async fn check_condition(
        &self,
        path: &StorePath,
        file_id: FileId,
        condition: &Condition,
    ) -> Result<(), PublishBlocked> {
        if *condition == Condition::Any {
            return Ok(());
        }
        let found = match self.head(path).await {
            Ok(head) => Some(head),
            Err(Error::NotFound { .. }) => None,
            Err(other) => return Err(Refused(other)),
        };
        if let Some(head) = &found
            && head.file_id == Some(file_id)
        {
            return Err(match token_of(path.as_str(), &head.object.version) {
                Ok(token) => AlreadyPublished(token),
                Err(error) => Refused(error),
            });
        }
        match (condition, found) {
            (Condition::MustNotExist, Some(_)) => Err(Refused(Error::AlreadyExists { path: path.to_string() })),
            (Condition::Replaces(token), Some(head)) if Some(head.object.version.as_str()) != version_text(token) => {
                Err(Refused(Error::Conflict { path: path.to_string(), reason: "it has another version now".into() }))
            }
            (Condition::Replaces(_), None) => {
                Err(Refused(Error::Conflict { path: path.to_string(), reason: "it was deleted".into() }))
            }
            _ => Ok(()),
        }
    }

    /// The version at the path if this write created it; otherwise `error`.
    async fn published_or(&self, record: &StagedRecord, error: Error) -> Result<VersionToken> {
        match self.published(record).await {
            Ok(Some(token)) => Ok(token),
            _ => Err(error),
        }
    }

    async fn published(&self, record: &StagedRecord) -> Result<Option<VersionToken>> {
        match self.head(&record.path).await {
            Ok(head) if head.file_id == Some(record.file_id) => {
                Ok(Some(to_stat(record.path.as_str(), &head.object)?.token))
            }
            Ok(_) | Err(Error::NotFound { .. } | Error::IsADirectory { .. }) => Ok(None),
            Err(other) => Err(other),
        }
    }

    pub(super) async fn settle(&self, record: &StagedRecord) -> Result<Settled> {
        let (upload_id, publish_by_ms) = match &record.body {
            StagedBody::Upload { upload_id, publish_by_ms, .. } => (Some(upload_id), *publish_by_ms),
            StagedBody::Small { publish_by_ms } => (None, Some(*publish_by_ms)),
            StagedBody::Append { publish_by_ms, version } => {
                return self.settle_append(record, version, *publish_by_ms).await;
            }
            StagedBody::Named => (None, None),
            StagedBody::Temp { .. } => {
                return Err(Error::BadRecord { reason: "it does not describe a write to an object store" });
            }
        };
        let abort = async || match upload_id {
            Some(upload_id) => self.protocol.abort_upload(&self.object_key(&record.path)?, upload_id).await,
            None => Ok(()),
        };
        let upload_fencing = self.protocol.rules().upload_fencing;
        if upload_fencing == UploadFencing::Abort {
            abort().await?;
        }
        let timeout = publish_timeout(if upload_id.is_some() { 0 } else { record.len });
        let mut settled = self.published(record).await?;
        if let Some(publish_by_ms) = publish_by_ms
            && wait_until_expired(publish_by_ms, timeout, self.traffic.settings().request_timeout).await
        {
            settled = self.published(record).await?.or(settled);
        }
        if let Some(token) = settled {
            return Ok(Settled::Published(token));
        }
        if upload_fencing == UploadFencing::Deadline {
            abort().await?;
        }
        Ok(Settled::Absent)
    }

    pub(super) async fn sweep(
        &self,
        dead: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync),
    ) -> Result<SweepReport> {
        let prefix = self.dir_key(&StorePath::root())?;
        let mut swept = SweepReport::default();
        let mut from = None;
        for _ in 0..SWEEP_PAGES_MAX {
            let page = self.protocol.uploads(&prefix, from.as_ref()).await?;
            let mut abandoned = Vec::new();
            for Upload { key, id, file_id, begun_ms } in page.uploads {
                // Citius never writes a key that it cannot name.
                let Some(key) = key else { continue };
                let path = key.strip_prefix(&prefix).and_then(|path| StorePath::parse(path).ok());
                let Some(path) = path.filter(|path| !path.is_root()) else { continue };
                swept.seen += 1;
                if dead(&OrphanedWrite::Upload { path, upload_id: id.clone(), file_id, begun_ms }) {
                    abandoned.push((key, id));
                }
            }
            swept.removed += abandoned.len() as u64;
            let aborts =
                abandoned.into_iter().map(|(key, id)| async move { self.protocol.abort_upload(&key, &id).await });
            stream::iter(aborts).buffer_unordered(ABORTS_IN_FLIGHT_MAX).try_collect::<Vec<()>>().await?;
            from = page.next;
            if from.is_none() {
                break;
            }
        }
        Ok(swept)
    }
}

/// Reason not to send a publication.
enum PublishBlocked {
    AlreadyPublished(VersionToken),
    Refused(Error),
}
use PublishBlocked::{AlreadyPublished, Refused};

fn upload_body(upload_id: &str, parts: Vec<Part>, publish_by_ms: Option<u64>) -> StagedBody {
    StagedBody::Upload { upload_id: upload_id.to_owned(), parts, publish_by_ms }
}

/// Time limit of a publication that sends this many bytes.
fn publish_timeout(bytes_to_send: u64) -> Duration {
    PUBLISH_TIMEOUT + time_to_send(bytes_to_send)
}

/// Waits until no publication with this deadline can succeed any more, in a store that has just answered. Returns
/// whether it had to wait.
async fn wait_until_expired(publish_by_ms: u64, publish_timeout: Duration, request_lifetime: Duration) -> bool {
    if publish_by_ms == 0 {
        return false;
    }
    let safe_after_ms = publish_by_ms.saturating_add(request_lifetime.as_millis() as u64);
    let wait = Duration::from_millis(safe_after_ms.saturating_sub(steady_now_ms()));
    // The upper limit keeps a damaged record from blocking a recovery for ever.
    tokio::time::sleep(wait.clamp(catch_up_time(request_lifetime), publish_timeout + request_lifetime)).await;
    true
}
