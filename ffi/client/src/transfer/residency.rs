//! Finds out how much of a file is cached on the workers that own its blocks, and loads the rest.

use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::paths::parse_path;
use crate::read::residency::load_blocks;
use crate::read::version::Version;
use crate::read::version::requests::ask_shards;
use citius_rpc::{Usage, boxed};
use citius_wire::{Counters, CountersRequest, Epoch, ExitCode, Resident};
use futures::{StreamExt as _, stream};
use std::collections::BTreeSet;
use std::time::Duration;

/// The most files that are queried at the same time.
const FILES_MAX: usize = 16;
/// Time limit for asking all shards for their counters.
const MARK_TIMEOUT: Duration = Duration::from_secs(1);

/// How much of a set of files is cached, in any tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cached {
    /// The number of files that are completely cached.
    pub files: u64,
    /// The cached bytes, summed over all files.
    pub bytes: u64,
}

/// A snapshot of the cluster's membership version (ring epoch) and total eviction count. If two snapshots are equal, no
/// cached block was evicted or lost with a worker between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionMark(Epoch, u64);

impl AsyncClient {
    /// Takes a snapshot of the cluster's eviction count, from [`AsyncClient::worker_counters`].
    pub async fn eviction_mark(&self) -> Option<EvictionMark> {
        self.count_in_shards().await.map(|(epoch, counters)| EvictionMark(epoch, counters.evictions))
    }

    /// The sums of the counters of all workers. It asks every shard directly, because the master's figures lag by a
    /// heartbeat. Returns `None` if a shard does not answer promptly.
    pub async fn worker_counters(&self) -> Option<Counters> {
        self.count_in_shards().await.map(|(_, counters)| counters)
    }

    #[boxed]
    async fn count_in_shards(&self) -> Option<(Epoch, Counters)> {
        let deadline = self.0.deadline().at_most(MARK_TIMEOUT);
        let routes = self.0.fetch_ring(Epoch(0), deadline).await.ok()?;
        let shards: Vec<_> = routes.shards().collect();
        let mut sum = Counters::default();
        for (worker, shard) in shards {
            let mut channel =
                routes.checkout(routes.shard(worker, shard)?, &self.0.peers, Usage::Small, deadline).await.ok()?;
            sum.add(&deadline.timeout(channel.call(&CountersRequest {})).await?.ok()?);
        }
        Some((routes.epoch(), sum))
    }

    /// Whether cached blocks may have been displaced or lost since a result of [`AsyncClient::eviction_mark`].
    pub async fn has_evicted_since(&self, mark: Option<EvictionMark>) -> bool {
        mark.is_none() || mark != self.eviction_mark().await
    }

    /// Asks the workers how much of these files is cached now. A block counts only if it is cached on the worker to
    /// which the hash ring assigns it. Files that cannot be opened, such as deleted ones, count as not cached.
    ///
    /// # Errors
    /// If the master or a worker does not answer.
    pub async fn cached<T: AsRef<str>>(&self, paths: impl Iterator<Item = T>) -> Result<Cached, Error> {
        let ask = |path: T| async move {
            let version = self.open_version(path.as_ref()).await?;
            Ok::<_, Error>((cached_by_block(&self.0, &version).await?.into_iter().sum::<u64>(), version.info.length))
        };
        let mut answers = stream::iter(paths).map(ask).buffer_unordered(FILES_MAX);
        let mut sum = Cached::default();
        while let Some(found) = answers.next().await {
            match found {
                Ok((bytes, length)) => {
                    sum = Cached { files: sum.files + u64::from(bytes == length), bytes: sum.bytes + bytes };
                }
                Err(error) if error.exit_code() == ExitCode::Unavailable => return Err(error),
                Err(_) => {}
            }
        }
        Ok(sum)
    }

    /// Loads the blocks of a file that are not fully cached on their owning worker. Unlike
    /// [`AsyncFile::load`](crate::File::load), it does not move blocks from disk tiers into memory.
    ///
    /// # Errors
    /// As [`AsyncClient::open`] and [`AsyncFile::load`](crate::File::load).
    #[boxed]
    pub async fn load_missing(&self, path: &str) -> Result<(), Error> {
        let version = self.open_version(path).await?;
        let cached = (0..).zip(cached_by_block(&self.0, &version).await?);
        let missing = cached.filter(|(index, bytes)| *bytes < u64::from(version.block_length(*index)));
        let missing = missing.map(|(index, _)| index).collect();
        load_blocks(&self.0, &version, missing).await
    }

    #[boxed]
    async fn open_version(&self, path: &str) -> Result<Version, Error> {
        Version::open(&self.0, &parse_path(path)?, self.0.deadline()).await
    }
}

/// Returns, by block index, how many bytes of each block are cached on the shard that owns it.
#[boxed]
async fn cached_by_block(client: &ClientInner, version: &Version) -> Result<Vec<u64>, Error> {
    let deadline = client.deadline();
    let routes = version.routes(client, deadline).await?;
    let owner_of = |index| {
        let owner = version.owner(&routes, index)?;
        Some((routes.ring().members[owner.member].worker, owner.shard))
    };
    let owners: BTreeSet<_> = (0..version.block_count()).filter_map(owner_of).collect();
    let mut cached = vec![0; version.block_count() as usize];
    for (shard, reply) in ask_shards(client, version, owners, |handle| Resident { handle }, deadline).await? {
        for block in reply.blocks.into_iter().filter(|block| owner_of(block.index) == Some(shard)) {
            if let Some(bytes) = cached.get_mut(block.index as usize) {
                *bytes = block.cached_bytes;
            }
        }
    }
    Ok(cached)
}
