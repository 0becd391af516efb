//! Sends those parts of an upload again whose bytes the writer has changed.
//!
//! A part is replaced only after its one request has been answered. If it was hedged or repeated, a request with the old
//! bytes could land after the new ones, and not every store would notice that at the completion.

use std::ops::Range;

use bytes::Bytes;
use futures::StreamExt;

use super::StagedObject;
use citius_understore::{Error, REWRITE, Result};

impl StagedObject {
    /// See [`citius_understore::Staged::rewrite`].
    pub(super) async fn replace_parts(&mut self, offset: u64, bytes: &Bytes, changed: &[Range<u64>]) -> Result<()> {
        let store = self.inner.uri.clone();
        let refusal = || Error::NotSupported { store: store.clone(), operation: REWRITE };
        // Copied parts have other lengths than `part_sizes` says.
        let has_copies =
            !self.sources.is_empty() || self.short_range.is_some() || self.copied.is_some() || self.append.is_some();
        let end = offset + bytes.len() as u64;
        let is_within = end <= self.len && changed.iter().all(|range| offset <= range.start && range.end <= end);
        if self.sealed.is_some() || has_copies || !is_within || !self.inner.protocol.takes_parts_twice() {
            return Err(refusal());
        }
        let mut part = 0..0;
        // The last number is that of the bytes in the buffer.
        for number in 1..=self.next_number {
            part = part.end..self.len.min(part.end + self.part_sizes.part_bytes(number));
            if !changed.iter().any(|range| range.start < part.end && part.start < range.end) {
                continue;
            }
            if part.start < offset || part.end > end {
                return Err(refusal());
            }
            let content = vec![bytes.slice((part.start - offset) as usize..(part.end - offset) as usize).into()];
            if number == self.next_number {
                if part.end - part.start != self.buffered_bytes {
                    return Err(refusal());
                }
                self.buffered = content;
            } else if self.take_back(number).await? {
                self.start_part(number, |inner, upload, number| inner.send_replaceable(upload, number, content))
                    .await?;
            } else {
                return Err(refusal());
            }
        }
        Ok(())
    }

    /// Waits for a part, and removes it from the upload. Returns whether it may be replaced.
    async fn take_back(&mut self, number: u32) -> Result<bool> {
        while self.parts.iter().all(|part| part.number != number)
            && let Some(done) = self.in_flight.next().await
        {
            self.note_done(done)?;
        }
        self.parts.retain(|part| part.number != number);
        Ok(self.replaceable.remove(&number))
    }
}
