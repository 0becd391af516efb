//! Gets the publisher the bytes of a file being written, from a shard of this worker or from another worker.

use super::peers::{PeerRequest, shard_for};
use super::{PEER_TIMEOUT, SharedWorkerState};
use crate::shard::keeps_blocks;
use citius_understore::{Piece, UploadShare};
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{BlockId, Claims, Failure, Member, Origin, ReadMode, Staged, Status};
use std::ops::Range;

/// How far a block must have come for a read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fill {
    /// It is sealed, and ends with the range.
    Sealed,
    /// It has the range, which is whole sectors, and may still grow.
    Growing,
}

impl SharedWorkerState {
    /// Reads bytes of a block. The range begins with a sector.
    pub(super) async fn read_written(
        &self,
        claims: &Claims,
        (index, range): (u32, Range<usize>),
        fill: Fill,
        share: &UploadShare,
    ) -> Result<Piece, Failure> {
        let Origin::Writer { epoch, .. } = claims.origin else {
            return Err(Failure::new(Status::PermissionDenied, "only a file being written can be staged"));
        };
        let ring = self.ring_of(epoch).await?;
        let owner = ring
            .owner(claims.place, index)
            .ok_or_else(|| Failure::new(Status::Unavailable, "the ring of this file has no workers"))?;
        let member = &ring.members[owner.member];
        if member.worker == self.worker {
            return self.borrow_written(claims, owner.shard, (index, range), fill).await;
        }
        let peer = shard_for(member, claims.place, index);
        let room = share.room_for_buffer(range.len() as u64);
        let start = u64::from(index) * u64::from(claims.block_bytes);
        let mode = if fill == Fill::Sealed { ReadMode::Cache } else { ReadMode::Resident };
        let request = PeerRequest { claims, key: self.signing_key()?, mode, timeout: PEER_TIMEOUT };
        let in_file = start + range.start as u64..start + range.end as u64;
        let read = self.peers.read(&self.cache, &peer, &request, in_file).await;
        read.map(|bytes| room.fill(bytes).into()).map_err(|failure| {
            let is_here = |other: &Member| other.worker == member.worker && other.incarnation == member.incarnation;
            if !failure.status.is_retryable() || self.view().ring.members.iter().any(is_here) {
                return failure;
            }
            // A retry cannot help: the only copy was lost with its worker.
            let words = format!("block {index} of {} was lost with its worker: write the file again", claims.path);
            Failure::new(Status::Aborted, words)
        })
    }

    async fn borrow_written(
        &self,
        claims: &Claims,
        shard: u16,
        (index, range): (u32, Range<usize>),
        fill: Fill,
    ) -> Result<Piece, Failure> {
        let block = BlockId { file: claims.file, index };
        let (shared, skipped) = match fill {
            Fill::Sealed => (self.shards.share_block(shard, block).await?, range.start),
            Fill::Growing => (self.shards.share_range(shard, block, range.clone()).await?, 0),
        };
        if shared.bytes.len() != skipped + range.len() {
            let (found, length) = (shared.bytes.len(), range.end);
            return Err(Failure::invalid(format!("block {index} has {found} bytes, but the request says {length}")));
        }
        Ok(Piece::of_sectors(shared.bytes.slice(skipped..), &shared.crcs[skipped / SECTOR_BYTES..]))
    }

    /// Tells the shard that holds a block that the under-store has the block too. If that fails, the block only stays
    /// pinned until the file is published.
    pub(super) async fn notify_staged(&self, claims: &Claims, index: u32) {
        let Origin::Writer { epoch, .. } = claims.origin else { return };
        let Ok(ring) = self.ring_of(epoch).await else { return };
        let Some(owner) = ring.owner(claims.place, index) else { return };
        let member = &ring.members[owner.member];
        if member.worker == self.worker {
            let block = BlockId { file: claims.file, index };
            return self.shards.notify_staged(owner.shard, block, keeps_blocks(claims));
        }
        let peer = shard_for(member, claims.place, index);
        let Ok(key) = self.signing_key() else { return };
        let request = PeerRequest { claims, key, mode: ReadMode::Cache, timeout: PEER_TIMEOUT };
        if let Err(failure) = self.peers.call_on_file(&peer, &request, |handle| Staged { handle, index }).await {
            tracing::debug!(%failure, "cannot tell a worker that its block is staged");
        }
    }
}
