//! Cuts a write into parts, and sends as many of them at once as its share of the worker's budget allows.
//!
//! A slow part is sent a second time. The request that loses may still land, even after the winner. It has the same
//! content, but may give the part another tag, which the completion must name. Such a part is *unsettled* until a third
//! request has followed both. A write does not wait for that: it names the winner's tag, and if the store refuses the
//! completion, it settles its parts and completes again.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::{RemoteHandle, select},
    stream,
};
use tokio::{sync::oneshot, task::JoinError};

use super::{StagedObject, retry_while_unavailable};
use crate::object::{DigestKind, Inner, parts::PartSizes, properties::NewObject, protocol::Object};
use citius_understore::{Direction, Error, PARTS_MAX, Part, Piece, Result, SHARE_BYTES_MIN, StagedBody, StagedRecord};

/// An upload that is being filled.
pub(in crate::object) struct UploadTarget {
    pub(in crate::object) key: String,
    pub(in crate::object) upload_id: String,
    pub(in crate::object) new: Arc<NewObject>,
}

/// The parts that a task has added to an upload.
pub(super) struct Sent {
    parts: Vec<Part>,
    /// Whether no request for them can still land, and so undo a replacement.
    is_replaceable: bool,
    unsettled: Option<Unsettled>,
}

/// The task that gives a part its final tag.
pub(super) type Unsettled = RemoteHandle<Result<Part>>;

impl Sent {
    /// Parts that cannot be replaced.
    pub(super) fn fixed(parts: Vec<Part>) -> Self {
        Self { parts, is_replaceable: false, unsettled: None }
    }
}

impl StagedObject {
    /// Adds bytes to the buffer, and sends each full part. The first one waits for more bytes, because it may be all of
    /// a small file. The bytes are split at the exact part size, without being copied.
    pub(super) async fn buffer(&mut self, piece: Piece) -> Result<()> {
        let mut rest = 0..piece.unverified().len();
        loop {
            let room = (self.part_sizes.part_bytes(self.next_number) - self.buffered_bytes) as usize;
            let count = rest.len().min(room);
            if count > 0 {
                self.buffered.push(piece.slice(rest.start..rest.start + count)?);
                (self.buffered_bytes, rest.start) = (self.buffered_bytes + count as u64, rest.start + count);
            }
            if count < room || rest.is_empty() && self.upload_id.is_none() {
                return Ok(());
            }
            self.send_part().await?;
        }
    }

    /// Sends the buffered bytes as one part.
    pub(super) async fn send_part(&mut self) -> Result<()> {
        let content = self.buffered.clone();
        self.start_next_part(|inner, upload, number| inner.send_replaceable(upload, number, content)).await?;
        (self.buffered, self.buffered_bytes) = (Vec::new(), 0);
        Ok(())
    }

    pub(super) async fn start_next_part<F: Future<Output = Result<Sent>> + Send + 'static>(
        &mut self,
        make: impl FnOnce(Arc<Inner>, UploadTarget, u32) -> F,
    ) -> Result<()> {
        if self.next_number as usize > PARTS_MAX {
            return Err(Error::store(self.path.as_str(), "the file has more parts than an upload may have"));
        }
        self.start_part(self.next_number, make).await?;
        self.next_number += 1;
        Ok(())
    }

    /// Waits until the share allows another part, and has a task `make` it.
    pub(super) async fn start_part<F: Future<Output = Result<Sent>> + Send + 'static>(
        &mut self,
        number: u32,
        make: impl FnOnce(Arc<Inner>, UploadTarget, u32) -> F,
    ) -> Result<()> {
        let upload_id = self.upload_id().await?;
        let bytes = self.part_sizes.part_bytes(number);
        let reservation = self.share.reserve(bytes, &self.inner.traffic).await;
        while let Some(Some(done)) = self.in_flight.next().now_or_never() {
            self.note_done(done)?;
        }
        let (part, share) = (make(Arc::clone(&self.inner), self.upload_target(upload_id), number), self.share.clone());
        self.in_flight.push(tokio::spawn(async move {
            let sent = part.await?;
            // A short last part would make the link look faster than it is.
            if sent.parts.iter().all(|part| part.len >= bytes) {
                share.deliver(reservation);
            }
            Ok(sent)
        }));
        Ok(())
    }

    /// Waits until the store has taken all parts.
    pub(super) async fn collect_parts(&mut self) -> Result<()> {
        while let Some(done) = self.in_flight.next().await {
            self.note_done(done)?;
        }
        while let Some(Some(settled)) = self.unsettled.next().now_or_never() {
            replace_part(&mut self.parts, settled?);
        }
        Ok(())
    }

    pub(super) fn note_done(&mut self, done: Result<Result<Sent>, JoinError>) -> Result<()> {
        let Sent { parts, is_replaceable, unsettled } =
            done.map_err(|error| Error::store(self.path.as_str(), error))??;
        self.replaceable.extend(parts.iter().filter(|_| is_replaceable).map(|part| part.number));
        self.parts.extend(parts);
        self.unsettled.extend(unsettled);
        Ok(())
    }

    /// Waits for the unsettled parts of a sealed upload. Returns whether that has changed a tag in its record.
    pub(super) async fn settle_parts(&mut self) -> Result<bool> {
        let Some(StagedRecord { body: StagedBody::Upload { parts, .. }, .. }) = &mut self.sealed else {
            return Ok(false);
        };
        let mut has_changed = false;
        while let Some(settled) = self.unsettled.try_next().await? {
            has_changed |= replace_part(parts, settled);
        }
        Ok(has_changed)
    }
}

impl Inner {
    /// Sends a part, which can be replaced if it has taken only one request. Retries are counted for the whole mount, so
    /// those of other requests count too.
    pub(super) async fn send_replaceable(
        self: Arc<Self>,
        upload: UploadTarget,
        number: u32,
        content: Vec<Piece>,
    ) -> Result<Sent> {
        let (won, winner) = oneshot::channel();
        let mut sending = Box::pin(async move {
            let retries = self.traffic.retries();
            let (part, attempts) = self.send_hedged(&upload, number, content, |part| drop(won.send(part))).await?;
            Ok::<_, Error>((part, attempts == 1 && self.traffic.retries() == retries))
        });
        tokio::select! {
            biased;
            sent = &mut sending => sent.map(|(part, is_replaceable)| Sent { is_replaceable, ..Sent::fixed(vec![part]) }),
            Ok(part) = winner => {
                let (task, unsettled) = sending.map(|sent| sent.map(|(part, _)| part)).remote_handle();
                tokio::spawn(task);
                Ok(Sent { unsettled: Some(unsettled), ..Sent::fixed(vec![part]) })
            }
        }
    }

    /// Sends a part, and waits for its final tag.
    pub(super) async fn send_part(&self, upload: &UploadTarget, number: u32, content: Vec<Piece>) -> Result<Part> {
        self.send_hedged(upload, number, content, drop).await.map(|(part, _)| part)
    }

    /// The same, and also returns how often the part was passed to the protocol. `on_unsettled` gets the winner's tag.
    async fn send_hedged(
        &self,
        upload: &UploadTarget,
        number: u32,
        content: Vec<Piece>,
        on_unsettled: impl FnOnce(Part),
    ) -> Result<(Part, u32)> {
        let UploadTarget { key, upload_id, new } = upload;
        let len = content.iter().map(|piece| piece.unverified().len() as u64).sum();
        self.traffic.pace_write(len).await;
        let attempts = AtomicU32::new(0);
        let counted = |part| (part, attempts.load(Relaxed));
        let put = || async {
            let put = || {
                attempts.fetch_add(1, Relaxed);
                self.protocol.put_pieces(key, upload_id, number, &content, new)
            };
            retry_while_unavailable(put).await.inspect(|_| self.traffic.count_written(len))
        };
        let hedge = self.traffic.hedge(Direction::Up, len);
        let mut first = pin!(put());
        tokio::select! {
            biased;
            part = &mut first => return part.inspect(|_| hedge.record_answer()).map(counted),
            () = hedge.until_due(len), if self.protocol.takes_parts_twice() => {}
        }
        let second = pin!(put());
        let (part, loser) = match select(first, second).await.factor_first() {
            (Ok(part), loser) => (part, Some(loser)),
            (Err(_), other) => (other.await?, None),
        };
        hedge.record_answer();
        let bytes = Piece::verify_all(&content)?;
        if part.tag.is_empty()
            || part.tag.trim_matches('"').eq_ignore_ascii_case(&DigestKind::Md5.of(&bytes).await.to_hex())
        {
            return Ok(counted(part));
        }
        // It is unknown which of the two the store keeps, so a third request follows both.
        on_unsettled(part);
        if let Some(loser) = loser {
            drop(loser.await);
        }
        put().await.map(counted)
    }

    /// Makes the parts of a copy. If the store cannot, they are read and sent, a block at a time.
    pub(in crate::object) async fn copy_into_upload(
        &self,
        upload: &UploadTarget,
        from: &str,
        object: &Object,
    ) -> Result<Vec<Part>> {
        let rules = self.protocol.rules();
        if rules.copies_parts {
            match self.protocol.copy_parts(from, object, &upload.key, &upload.upload_id).await {
                Err(Error::NotSupported { .. }) => {}
                copied => return copied,
            }
        }
        let sizes = PartSizes::new(&rules, Some(object.len));
        let mut parts = Vec::new();
        let mut start = 0;
        let mut number = 0;
        while start < object.len {
            number += 1;
            let range = start..object.len.min(start + sizes.part_bytes(number));
            start = range.end;
            parts.push(async move {
                let content = retry_while_unavailable(|| self.read_piece(from, object, &range)).await?;
                self.send_part(upload, number, vec![Bytes::from(content).into()]).await
            });
        }
        let at_once = SHARE_BYTES_MIN.div_ceil(sizes.part_bytes(number.max(1)));
        stream::iter(parts).buffered(at_once as usize).try_collect().await
    }
}

/// Returns whether that has changed a tag.
fn replace_part(parts: &mut [Part], new: Part) -> bool {
    let old = parts.iter_mut().find(|old| old.number == new.number && old.tag != new.tag);
    old.map(|old| *old = new).is_some()
}
