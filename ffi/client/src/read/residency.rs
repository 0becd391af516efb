//! Finds, loads and frees the blocks of a file in the workers, without reading them.

use crate::client::ClientInner;
use crate::error::Error;
use crate::read::file::{AsyncFile, FileState};
use crate::read::version::Version;
use crate::read::version::dispatch::{dispatch, no_worker_running};
use crate::read::version::requests::{Replies, ask_shards, load_at_owner};
use citius_rpc::boxed;
use citius_wire::{Free, Handle, LoadReason, Request, Resident, ResidentBlock, WorkerId};
use core::ops::Range;

/// The most blocks requested at once, even if the caller allows more. Further requests would only wait in the sockets.
pub(crate) const BLOCKS_IN_FLIGHT_MAX: usize = 1024;

/// A block in the cache of a worker, completely or in part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockResidence {
    /// The worker that holds the block.
    pub worker: WorkerId,
    /// The shard of that worker.
    pub shard: u16,
    /// The block, and how much of it is resident.
    pub block: ResidentBlock,
}

/// The worker to read a block from. Schedulers can use it to place work near its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockLocation {
    /// Offset of the block in the file, in bytes.
    pub offset: u64,
    /// Length of the block in bytes.
    pub length: u32,
    /// The worker that owns the block.
    pub worker: WorkerId,
    /// Host name of that worker.
    pub host: String,
    /// `HOST:PORT` of that worker's data listener.
    pub address: String,
}

impl AsyncFile {
    /// Loads all blocks of the file into the memory of their workers, and waits until they are there. The wait for each
    /// block may take up to [`Config::transfer_timeout`](crate::Config::transfer_timeout).
    ///
    /// # Errors
    /// `NoSpace` if the blocks do not fit; otherwise as [`AsyncFile::read_at`].
    #[boxed]
    pub async fn load(&self) -> Result<(), Error> {
        let client = &self.0.client;
        let load = |version| load_blocks(client, version, (0..Version::block_count(version)).collect());
        self.0.with_version(client.transfer_deadline(), load, |()| false).await
    }

    /// Drops the file's clean blocks from all tiers of all workers, unless the file is pinned in the cache, and unmaps
    /// them in this client. Returns the number of bytes dropped.
    ///
    /// # Errors
    /// As [`AsyncFile::read_at`].
    #[boxed]
    pub async fn free(&self) -> Result<u64, Error> {
        self.0.client.blocks.unmap_file(self.0.current().key());
        let replies = self.0.ask_shards(|handle| Free { handle }).await?;
        Ok(replies.into_iter().map(|(_, freed)| freed.bytes).sum())
    }

    /// The blocks that workers have in any tier, completely or in part, sorted by block index.
    ///
    /// # Errors
    /// As [`AsyncFile::read_at`].
    #[boxed]
    pub async fn resident(&self) -> Result<Vec<BlockResidence>, Error> {
        let mut blocks = Vec::new();
        for ((worker, shard), reply) in self.0.ask_shards(|handle| Resident { handle }).await? {
            blocks.extend(reply.blocks.into_iter().map(|block| BlockResidence { worker, shard, block }));
        }
        blocks.sort_by_key(|residence| (residence.block.index, residence.worker));
        Ok(blocks)
    }

    /// The workers to read the blocks of a range from, in file order. `range` is in bytes; the part past the end of the
    /// file is ignored. Workers are not contacted.
    ///
    /// # Errors
    /// `Unavailable` if no worker is running or the master cannot be reached.
    pub async fn locations(&self, range: Range<u64>) -> Result<Vec<BlockLocation>, Error> {
        let version = self.0.current();
        let routes = version.routes(&self.0.client, self.0.client.deadline()).await?;
        let block_bytes = u64::from(version.info.block_bytes);
        let end = range.end.min(version.info.length);
        if range.start >= end {
            return Ok(Vec::new());
        }
        let indexes = (range.start / block_bytes) as u32..end.div_ceil(block_bytes) as u32;
        let locate = |index| {
            let owner =
                routes.owner(version.place(), index).ok_or_else(|| no_worker_running().with_path(self.path()))?;
            let member = &routes.ring().members[owner.member];
            Ok(BlockLocation {
                offset: u64::from(index) * block_bytes,
                length: version.block_length(index),
                worker: member.worker,
                host: member.host.clone(),
                address: member.data_address.clone(),
            })
        };
        indexes.map(locate).collect()
    }
}

impl FileState {
    /// Sends a request to each shard that may hold blocks of the file.
    async fn ask_shards<R: Request<Reply: Send>>(&self, build: fn(Handle) -> R) -> Result<Replies<R>, Error> {
        let client = &self.client;
        let deadline = self.client.deadline();
        let ask = |version| async move {
            let shards = Version::live_shards(version, client, deadline).await?;
            ask_shards(client, version, shards, build, deadline).await
        };
        self.with_version(deadline, ask, |_| false).await
    }
}

/// Asks the workers that own these blocks to load them into memory, and waits until they have. A worker decides
/// how many it fetches at once, and drops the others if the call is cancelled.
#[boxed]
pub(crate) async fn load_blocks(client: &ClientInner, version: &Version, indexes: Vec<u32>) -> Result<(), Error> {
    for part in indexes.chunks(BLOCKS_IN_FLIGHT_MAX) {
        let requests = part.iter().map(|&index| load_at_owner(index, LoadReason::Requested)).collect();
        dispatch(client, version, requests, client.transfer_deadline()).await?;
    }
    Ok(())
}
