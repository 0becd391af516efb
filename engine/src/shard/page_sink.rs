//! Receives bytes from a network: copies them once into their pages and computes their checksums, on tokio's thread.

use crate::agent::{HeaderCache, stored_version};
use crate::index::SectorCrcs;
use crate::tier::mem::LoanedRange;
use citius_understore::ReadSink;
use citius_wire::units::GRAIN_BYTES;
use citius_wire::{Claims, Properties};
use std::sync::Arc;
use tokio::sync::mpsc::UnboundedSender;

/// Confirmed bytes go back to the shard in multiples of this size. Each time costs it a wake-up.
const STEP_BYTES: usize = 1 << 20;

const _: () = assert!(STEP_BYTES.is_multiple_of(GRAIN_BYTES));

/// The news that a shard gets of its fetch, in this order.
pub(super) enum Arrival {
    /// The checksums of the next sectors. They may be served now, and the sink no longer touches them.
    Confirmed(Vec<u32>),
    /// The checksums of the other sectors, which are valid if the fetch succeeds. They are not sent if the object's
    /// label forbids serving it.
    Rest(Vec<u32>),
    End(citius_understore::Result<()>),
}

pub(super) struct PageSink {
    /// The bytes that the shard has not got back yet, and their offset in the file.
    loaned: LoanedRange,
    start: u64,
    at: usize,
    crcs: SectorCrcs,
    may_serve: bool,
    claims: Arc<Claims>,
    headers: Arc<HeaderCache>,
    arrivals: UnboundedSender<Arrival>,
}

impl PageSink {
    pub(super) fn new(
        loaned: LoanedRange,
        start: u64,
        claims: Arc<Claims>,
        headers: Arc<HeaderCache>,
        arrivals: UnboundedSender<Arrival>,
    ) -> Self {
        let crcs = SectorCrcs::with_capacity(loaned.len());
        Self { loaned, start, at: 0, crcs, may_serve: true, claims, headers, arrivals }
    }
}

impl ReadSink for PageSink {
    fn receive(&mut self, offset: u64, bytes: &[u8]) {
        // The store may begin again, also with bytes that the shard has got back.
        if offset <= self.start && self.at > 0 {
            (self.at, self.crcs) = (0, SectorCrcs::with_capacity(self.loaned.len()));
        }
        let bytes = bytes.get(self.start.saturating_sub(offset) as usize..).unwrap_or_default();
        let end = self.at + bytes.len();
        // Checksums the source, which is in the CPU cache. The page is not, and need not be.
        self.crcs.push(bytes);
        self.loaned.bytes_mut()[self.at..end].copy_from_slice(bytes);
        self.at = end;
    }

    fn confirm(&mut self, end: u64) {
        // The last byte stays, so that the end of the fetch has something to complete.
        let confirmed = (end.saturating_sub(self.start) as usize).min(self.loaned.len() - 1);
        let bytes = confirmed - confirmed % STEP_BYTES;
        if bytes > 0 && self.may_serve {
            self.loaned.give_back(bytes);
            (self.start, self.at) = (self.start + bytes as u64, self.at - bytes);
            drop(self.arrivals.send(Arrival::Confirmed(self.crcs.take_first(bytes))));
        }
    }

    fn receive_headers(&mut self, metadata: Properties, mtime_ms: i64) {
        self.may_serve &= self.claims.may_serve(&metadata);
        if let Some(version) = stored_version(&self.claims) {
            self.headers.insert(version, metadata, u64::try_from(mtime_ms).unwrap_or(0));
        }
    }
}

impl Drop for PageSink {
    fn drop(&mut self) {
        if self.may_serve {
            drop(self.arrivals.send(Arrival::Rest(std::mem::take(&mut self.crcs).finish())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::sector_crcs;
    use crate::io_queue::SpanMut;
    use crate::shard::handles::tests::claims;
    use crate::tier::mem::Loans;

    /// The shard may be sending the confirmed bytes, so a store that begins again must not write them a second time.
    #[test]
    fn a_second_attempt_leaves_the_confirmed_bytes_alone() {
        const START: u64 = 1 << 30;
        let length = 2 * STEP_BYTES;
        let (loaned, loan) = Loans::default().lend(SpanMut::from(vec![0; length])).ok().unwrap();
        let (sender, mut arrivals) = tokio::sync::mpsc::unbounded_channel();
        let mut sink = PageSink::new(loaned, START, Arc::new(claims(2 * START)), Arc::new(HeaderCache::new(0)), sender);
        for byte in [1, 2] {
            for (index, piece) in vec![byte; length].chunks(300_000).enumerate() {
                let offset = START + index as u64 * 300_000;
                sink.receive(offset, piece);
                sink.confirm(offset + piece.len() as u64);
            }
        }
        drop(sink);
        let expected = [vec![1; STEP_BYTES], vec![2; STEP_BYTES]];
        assert!(loan.reclaim().ok().unwrap().bytes() == expected.concat());
        assert!(matches!(arrivals.try_recv(), Ok(Arrival::Confirmed(crcs)) if crcs == sector_crcs(&expected[0])));
        assert!(matches!(arrivals.try_recv(), Ok(Arrival::Rest(crcs)) if crcs == sector_crcs(&expected[1])));
    }
}
