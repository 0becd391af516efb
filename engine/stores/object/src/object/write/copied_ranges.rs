//! Appends byte ranges of existing objects to a multipart upload, using server-side part copies.
//!
//! Only the last part of an upload may be short. So the start of a range is downloaded if it is needed to fill the
//! previous part. A short range is downloaded entirely, unless it ends the file.
//!
//! Copying costs one request for each 128 MiB, and at the end one HEAD for each source.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use super::{Sent, StagedObject, UploadTarget, retry_while_unavailable};
use crate::object::{Inner, protocol::Object, version_text};
use citius_understore::{Error, PARTS_MAX, Part, Result, StorePath, UploadShare, VersionToken};

/// A file that consists of one range of at most this size is downloaded and uploaded again, which is faster than a
/// multipart upload with a server-side copy.
pub(super) const COPIED_BYTES_MIN: u64 = 1 << 20;
const COPIED_PART_BYTES: u64 = 128 << 20;
const CHECKS_IN_FLIGHT_MAX: usize = 32;

/// The object, in a specific version, from which ranges are copied.
pub(super) struct Source {
    pub(super) key: String,
    pub(super) object: Object,
}

pub(super) struct CopiedRange {
    pub(super) source: Arc<Source>,
    pub(super) range: Range<u64>,
}

impl CopiedRange {
    fn len(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Splits off the first `count` bytes, or the whole range if it is shorter.
    fn take(&mut self, count: u64) -> Self {
        let start = self.range.start;
        self.range.start += count.min(self.len());
        Self { source: Arc::clone(&self.source), range: start..self.range.start }
    }
}

impl StagedObject {
    pub(super) async fn add_range(&mut self, mut rest: CopiedRange) -> Result<()> {
        while rest.len() > 0 {
            let part_bytes = self.part_sizes.part_bytes(self.next_number);
            // The part size normally grows so that the upload stays within the limit on the number of parts. While half
            // of the part numbers are unused, a part of the initial size is still acceptable.
            let has_numbers = self.next_number as usize <= PARTS_MAX / 2;
            let bytes_min = if has_numbers { self.inner.protocol.rules().part_bytes } else { part_bytes };
            let copied_bytes = COPIED_PART_BYTES.max(part_bytes);
            if self.buffered_bytes >= part_bytes {
                self.send_part().await?;
            } else if self.buffered_bytes > 0 || !self.inner.protocol.copies_ranges() {
                self.read_range(rest.take(part_bytes - self.buffered_bytes)).await?;
            } else if rest.len() < bytes_min {
                self.short_range = Some(rest.take(bytes_min));
            } else {
                let count = if rest.len() < copied_bytes + bytes_min { rest.len() } else { copied_bytes };
                self.copy_part(rest.take(count.min(self.inner.protocol.rules().part_bytes_max))).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn read_short_range(&mut self) -> Result<()> {
        let Some(short) = self.short_range.take() else { return Ok(()) };
        self.read_range(short).await
    }

    pub(super) async fn copy_last_range(&mut self) -> Result<()> {
        let is_worthwhile = |last: &mut CopiedRange| self.upload_id.is_some() || last.len() > COPIED_BYTES_MIN;
        match self.short_range.take_if(is_worthwhile) {
            Some(last) => self.copy_part(last).await,
            None => self.read_short_range().await,
        }
    }

    /// Checks that no source has changed. Call this after all parts are copied, because some stores ignore the
    /// condition of a part copy.
    pub(super) async fn check_sources(&self) -> Result<()> {
        let checks: Vec<_> = self.sources.iter().map(|source| self.inner.check_source(source)).collect();
        stream::iter(checks).buffer_unordered(CHECKS_IN_FLIGHT_MAX).try_collect().await
    }

    async fn read_range(&mut self, copied: CopiedRange) -> Result<()> {
        let content = self.inner.read_range(&copied, &self.share).await?;
        self.buffer(content.into()).await
    }

    async fn copy_part(&mut self, copied: CopiedRange) -> Result<()> {
        let Source { key, object } = &*copied.source;
        if self.sources.last().is_none_or(|last| last.key != *key || last.object.version != object.version) {
            self.sources.push(Arc::clone(&copied.source));
        }
        let share = self.share.clone();
        self.start_next_part(|inner, upload, number| async move {
            inner.copy_part(&upload, number, &copied, &share).await.map(|part| Sent::fixed(vec![part]))
        })
        .await
    }
}

impl Inner {
    pub(super) async fn source(&self, path: &StorePath, token: &VersionToken, len: u64) -> Result<Source> {
        self.find_long_segments(path).await?;
        let key = self.object_key(path)?;
        let version = version_text(token).ok_or_else(|| Error::VersionChanged { path: path.to_string() })?.to_owned();
        Ok(Source { key, object: Object { len, version, mtime_ms: 0, properties: None } })
    }

    async fn check_source(&self, Source { key, object }: &Source) -> Result<()> {
        let found = retry_while_unavailable(|| self.protocol.head(key)).await?.object;
        if found.version == object.version { Ok(()) } else { Err(Error::VersionChanged { path: key.clone() }) }
    }

    async fn read_range(&self, copied: &CopiedRange, share: &UploadShare) -> Result<Bytes> {
        let (Source { key, object }, room) = (&*copied.source, share.room_for_buffer(copied.len()));
        Ok(room.fill(retry_while_unavailable(|| self.read_piece(key, object, &copied.range)).await?.into()))
    }

    /// Copies a range as one part. If the store turns out not to support that, the range is downloaded and sent
    /// instead.
    async fn copy_part(
        &self,
        upload: &UploadTarget,
        number: u32,
        copied: &CopiedRange,
        share: &UploadShare,
    ) -> Result<Part> {
        let Source { key, object } = &*copied.source;
        let copy =
            || self.protocol.copy_part(key, object, &upload.key, &upload.upload_id, number, copied.range.clone());
        match retry_while_unavailable(copy).await {
            Err(Error::NotSupported { .. }) => {
                self.send_part(upload, number, vec![self.read_range(copied, share).await?.into()]).await
            }
            part => part,
        }
    }
}
