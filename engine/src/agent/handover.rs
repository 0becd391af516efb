//! Hands the cache of a drained worker over to other workers. After leaving the ring, the worker tells the next owner
//! of each block to fetch the block from here. The transfers need no lookups at the master and no under-store reads.

use super::SharedWorkerState;
use super::peers::{PeerRequest, shard_for};
use crate::cache::FilePath;
use citius_wire::units::BLOCK_BYTES_DEFAULT;
use citius_wire::{Access, BlockId, Claims, Failure, Origin, Place, ReadAhead, ReadMode, Status};
use futures::{StreamExt, stream};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The maximum number of blocks that are transferred to their next owners at the same time.
const BLOCKS_IN_FLIGHT_MAX: usize = 8;
/// Time limit for handing one cached byte range of a block over to another worker.
const RANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum number of attempts to hand one block over. Its next owner may change as workers join or leave.
const ATTEMPTS_MAX: usize = 4;

/// The part of a block that is cached in one tier (memory or disk) of this worker.
pub(crate) struct HeldBlock {
    pub(crate) block: BlockId,
    pub(crate) file: FilePath,
    pub(crate) place: Place,
    pub(crate) length: u32,
    pub(crate) ranges: Vec<Range<u32>>,
}

impl SharedWorkerState {
    /// Offers each block to the worker that owns it once this worker has left. If a transfer fails, the block is
    /// skipped, and must be fetched from the under-store later.
    pub(crate) async fn hand_on(&self, blocks: Vec<HeldBlock>) {
        // Fetch the current hash ring first. The local copy may still list this worker as the owner of the blocks.
        drop(self.refresh().await);
        let left_behind = &AtomicU64::new(0);
        let hand_on = |held: HeldBlock| async move {
            if let Err(failure) = self.hand_on_block(&held).await
                && left_behind.fetch_add(1, Relaxed) == 0
            {
                tracing::warn!(%failure, "cannot hand a cached block on");
            }
        };
        stream::iter(blocks).for_each_concurrent(BLOCKS_IN_FLIGHT_MAX, hand_on).await;
        if let blocks @ 1.. = left_behind.load(Relaxed) {
            tracing::warn!(blocks, "a part of the cache was not handed on, and will be fetched again");
        }
    }

    async fn hand_on_block(&self, held: &HeldBlock) -> Result<(), Failure> {
        for _ in 1..ATTEMPTS_MAX {
            let epoch = self.view().ring.epoch;
            match self.offer(held).await {
                Err(failure) if failure.status == Status::WrongEpoch => self.refresh().await?,
                Err(_) if self.view().ring.epoch != epoch => {}
                offered => return offered,
            }
        }
        self.offer(held).await
    }

    async fn offer(&self, held: &HeldBlock) -> Result<(), Failure> {
        let view = self.view();
        let Some(owner) = view.zone_ring.owner_before(self.worker, held.place, held.block.index) else { return Ok(()) };
        let [own, peer] = [&self.registration.member, &view.zone_ring.members[owner.member]]
            .map(|member| shard_for(member, held.place, held.block.index));
        let start = u64::from(held.block.index) * u64::from(BLOCK_BYTES_DEFAULT);
        for range in &held.ranges {
            let claims = &Claims {
                file: held.block.file,
                place: held.place,
                mount: held.file.mount,
                path: held.file.path.to_string(),
                origin: Origin::Handover(Box::new(own.clone())),
                length: start + u64::from(held.length),
                block_bytes: BLOCK_BYTES_DEFAULT,
                access: Access::Read,
                user: String::new(),
                expires_ms: self.clock.now_ms() + RANGE_TIMEOUT.as_millis() as u64,
            };
            let request =
                PeerRequest { claims, key: self.signing_key()?, mode: ReadMode::Cache, timeout: RANGE_TIMEOUT };
            // The peer fetches the range.
            let (offset, length) = (start + u64::from(range.start), range.end - range.start);
            self.peers.call_on_file(&peer, &request, |handle| ReadAhead { handle, offset, length }).await?;
        }
        Ok(())
    }
}
