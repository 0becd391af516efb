//! Reads complete files that are in no under-store, from any worker that has a copy.
//!
//! The ring of the file's epoch says which workers got a block. The current ring says where they are now: a restarted
//! worker has another address and perhaps other shards, but the same journal. The master is asked only if they do not
//! have the block: the file may have been copied to other workers since it was opened, and draining ones are not in the
//! ring.

use super::master::unexpected_workers_outcome;
use super::peers::{PeerRequest, shard_for};
use super::{PEER_TIMEOUT, SharedWorkerState};
use bytes::Bytes;
use citius_understore::Piece;
use citius_wire::units::block_length;
use citius_wire::{
    BlockId, Claims, Failure, Holders, Member, Origin, ReadMode, Status, WorkersOperation, WorkersOutcome,
};
use std::ops::Range;
use std::time::Duration;

/// How long a leader is looked for, to ask for the holders of a block.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(5);

impl SharedWorkerState {
    /// Reads verified bytes of a file: whole sectors of one block.
    ///
    /// # Errors
    /// `DataLost` or `Corrupt` if there is no good copy; `Unavailable` if a worker that may have one cannot be asked.
    pub(crate) async fn read_unpersisted(&self, claims: &Claims, range: Range<u64>) -> Result<Bytes, Failure> {
        let (block, _) = locate(claims, &range);
        let mut failure = match self.read_own_copy(claims, range.clone()).await {
            Ok(bytes) => return Ok(bytes),
            Err(failure) => failure,
        };
        let expected = self.expected_holders(claims, block.index).await?;
        if let Some(bytes) = self.read_any_copy(&expected, claims, &range, &mut failure).await {
            return Ok(bytes);
        }
        if let Some(Holders { origin, mut running, down }) = self.present_holders(block).await? {
            running.retain(|member| {
                member.worker != self.worker && (origin != claims.origin || !expected.contains(member))
            });
            let claims = &Claims { origin, ..claims.clone() };
            if let Some(bytes) = self.read_any_copy(&running, claims, &range, &mut failure).await {
                return Ok(bytes);
            }
            if let Some(worker) = down.iter().find(|worker| **worker != self.worker) {
                let index = block.index;
                let path = &claims.path;
                let text = format!(
                    "block {index} of {path} is on worker {worker}, which is not running: start it, or give it up with \
                     `citius workers rm {worker}`"
                );
                return Err(Failure::new(Status::Unavailable, text));
            }
        }
        if failure.status == Status::NotFound {
            let text =
                format!("no worker has block {} of {}: delete the file or write it again", block.index, claims.path);
            return Err(Failure::new(Status::DataLost, text));
        }
        Err(failure)
    }

    /// As [`SharedWorkerState::read_unpersisted`], but asks no other worker.
    ///
    /// # Errors
    /// `NotFound` if this worker has no copy.
    pub(crate) async fn read_own_copy(&self, claims: &Claims, range: Range<u64>) -> Result<Bytes, Failure> {
        let (block, within) = locate(claims, &range);
        // Memory first: a block leaves it only after it has reached the journal.
        match self.read_memory(claims, block, within.clone()).await {
            Err(_) if self.journal.has(block) => {
                self.journal.read(block, block_length(claims.length, claims.block_bytes, block.index), within).await
            }
            read => read,
        }
    }

    /// Copies bytes out of a block, so that a slow under-store never holds memory that writers wait for.
    async fn read_memory(&self, claims: &Claims, block: BlockId, range: Range<u32>) -> Result<Bytes, Failure> {
        let whole = self.borrow_memory(claims, block).await?;
        let range = range.start as usize..range.end as usize;
        let piece = (range.end <= whole.unverified().len()).then(|| whole.slice(range).ok()).flatten();
        piece.and_then(|piece| piece.copied().verified().ok()).ok_or_else(|| {
            Failure::new(Status::Corrupt, format!("block {} of {} is damaged in memory", block.index, claims.path))
        })
    }

    /// Borrows a block in this worker's memory.
    pub(super) async fn borrow_memory(&self, claims: &Claims, block: BlockId) -> Result<Piece, Failure> {
        let shard = self.registration.member.shard_of(claims.place, block.index);
        let shared = self.shards.share_block(shard, block).await.map_err(|failure| {
            let status = if failure.status.is_retryable() { Status::Unavailable } else { Status::NotFound };
            Failure { status, ..failure }
        })?;
        Ok(Piece::of_sectors(shared.bytes, shared.crcs))
    }

    /// The other workers of the current ring that held a block when its file was opened.
    async fn expected_holders(&self, claims: &Claims, index: u32) -> Result<Vec<Member>, Failure> {
        let (Origin::Backlog { epoch } | Origin::Memory { epoch }) = claims.origin else { return Ok(Vec::new()) };
        let ring = match self.ring_of(epoch).await {
            // The ring went with its last file, so this one was copied, persisted or deleted.
            Err(failure) if failure.status == Status::NotFound => return Ok(Vec::new()),
            ring => ring?,
        };
        let replica = ring.replica(claims.place, index).filter(|_| is_journaled(claims));
        let holders = ring.owner(claims.place, index).into_iter().chain(replica);
        let others = holders.map(|holder| ring.members[holder.member].worker).filter(|worker| *worker != self.worker);
        let view = self.view();
        Ok(others.filter_map(|worker| view.ring.member(worker).cloned()).collect())
    }

    /// Asks the master for the holders of a block. `None` if its file was persisted or deleted.
    async fn present_holders(&self, BlockId { file, index }: BlockId) -> Result<Option<Holders>, Failure> {
        match self.master.operate_workers(WorkersOperation::Locate { file, index }, LOCATE_TIMEOUT).await {
            Ok(WorkersOutcome::Holders(holders)) => Ok(Some(holders)),
            Ok(_) => Err(unexpected_workers_outcome()),
            Err(failure) if failure.status == Status::NotFound => Ok(None),
            Err(failure) => Err(Failure { status: Status::Unavailable, ..failure }),
        }
    }

    /// Asks workers in turn. `failure` keeps the answer that leaves the most hope for the block.
    async fn read_any_copy(
        &self,
        members: &[Member],
        claims: &Claims,
        range: &Range<u64>,
        failure: &mut Failure,
    ) -> Option<Bytes> {
        for member in members {
            match self.read_copy_of(member, claims, range.clone()).await {
                Ok(bytes) => return Some(bytes),
                Err(other) if other.status == Status::NotFound || failure.status == Status::Unavailable => {}
                Err(other) if other.status == Status::Corrupt => *failure = other,
                Err(other) => *failure = Failure { status: Status::Unavailable, ..other },
            }
        }
        None
    }

    async fn read_copy_of(&self, member: &Member, claims: &Claims, range: Range<u64>) -> Result<Bytes, Failure> {
        let peer = shard_for(member, claims.place, locate(claims, &range).0.index);
        let request = PeerRequest { claims, key: self.signing_key()?, mode: ReadMode::Resident, timeout: PEER_TIMEOUT };
        self.peers.read(&self.cache, &peer, &request, range).await
    }
}

fn is_journaled(claims: &Claims) -> bool {
    matches!(claims.origin, Origin::Backlog { .. })
}

/// The block that contains a range of a file, and the range within that block.
fn locate(claims: &Claims, range: &Range<u64>) -> (BlockId, Range<u32>) {
    let block_bytes = u64::from(claims.block_bytes);
    let block = BlockId { file: claims.file, index: (range.start / block_bytes) as u32 };
    let start = (range.start % block_bytes) as u32;
    (block, start..start + (range.end - range.start) as u32)
}
