//! Maps a whole file as one piece of memory.
//!
//! ```text
//! reserve address space ──► for each block, many at a time:   ask the worker of this host for the block's memfd
//!                                                             ──► map it at its offset ──► verify its checksums
//! ```
//!
//! Blocks that other workers own are copied by the local worker, which keeps them for all processes of the host. Some
//! blocks are copied into this process instead: those of a file that is only in the memory of another worker, those
//! that stay corrupt in the memory of the local one, and a few that it cannot keep, because it is full or the file was
//! changed a moment ago.

use crate::error::Error;
use crate::mapped::file_map::FileMap;
use crate::mapped::mapping::{PlaceError, Reservation};
use crate::read::file::{AsyncFile, FileState};
use crate::read::mapped::map_error;
use crate::read::version::Version;
use crate::read::version::dispatch::{Target, dispatch};
use crate::read::version::requests::{MapRequest, ReadRequest};
use crate::stats::add;
use citius_rpc::{boxed, unblock};
use citius_wire::units::BLOCK_BYTES_DEFAULT;
use citius_wire::{MapMode, Mapped, ReadMode, Status, Window};
use core::sync::atomic::{AtomicU64, Ordering};
use futures::TryStreamExt as _;
use futures::stream::FuturesUnordered;
use rustix::fd::OwnedFd;
use std::sync::Arc;

/// Bytes of one file that are copied into this process because the worker cannot keep them.
const UNCACHED_BYTES_MAX: u64 = 256 << 20;
/// Blocks that are requested at once, before the window has grown.
const FIRST_BLOCKS: u64 = 8;
/// Attempts to map a block whose bytes do not match their checksums.
const ATTEMPTS_MAX: usize = 2;

impl AsyncFile {
    /// Maps the whole file into contiguous, read-only memory, without copying it. All processes of the host share this
    /// memory.
    ///
    /// Waits until the worker of this host holds the whole file and the checksums are verified. What it does not hold,
    /// it fetches from the workers that do, or from the under-store. Each block may take
    /// [`Config::transfer_timeout`](crate::Config::transfer_timeout).
    ///
    /// # Errors
    /// `Unsupported` if no worker runs on this host, or mapping is turned off in the configuration; `NoSpace` if the
    /// file does not fit into the worker's memory; otherwise as [`AsyncFile::read_at`].
    #[boxed]
    pub async fn map(&self) -> Result<FileMap, Error> {
        let file = &self.0;
        let map = file.with_version(file.client.transfer_deadline(), |version| file.map_all(version), |_| true);
        file.counted(core::pin::pin!(map), |map| Some(map.as_ref().map_or(0, |map| map.len()))).await
    }
}

impl FileState {
    async fn map_all(&self, version: &Version) -> Result<FileMap, Error> {
        let client = &*self.client;
        if version.info.length == 0 {
            return Ok(FileMap { region: None });
        }
        if let Some(region) = client.file_maps.get(version.key()) {
            return Ok(FileMap { region: Some(region) });
        }
        let cannot =
            |why: &str| Error::new(Status::Unsupported, format!("cannot map the file: {why}; use reads instead"));
        if !client.config.map {
            return Err(cannot("mapping is turned off in this client's configuration"));
        }
        let memory_bytes = version.routes(client, client.deadline()).await?.local_memory_bytes();
        if memory_bytes == 0 {
            return Err(cannot("no worker runs on this host"));
        }
        if version.info.length > memory_bytes {
            let message = format!(
                "cannot map the file: it has {} bytes, and the workers of this host have {memory_bytes} bytes of memory; use reads \
                 instead, or start them with more --memory",
                version.info.length
            );
            return Err(Error::new(Status::NoSpace, message));
        }
        let reservation = Reservation::new(version.info.length).map_err(|error| map_error(error, "the file"))?;
        let reservation = Arc::new(reservation);
        let uncached_bytes = AtomicU64::new(0);
        let began = client.config.runtime.now();
        let (mut placing, mut window) = (FuturesUnordered::new(), Window::EAGER);
        for index in 0..version.block_count() {
            while placing.len() as u64 >= FIRST_BLOCKS + window.growth_bytes() / u64::from(BLOCK_BYTES_DEFAULT) {
                placing.try_next().await?;
                window.record(version.info.block_bytes.into(), client.config.runtime.elapsed(began));
            }
            placing.push(self.place_block(version, &reservation, index, &uncached_bytes));
        }
        placing.try_collect::<()>().await?;
        let region = Arc::new(Arc::into_inner(reservation).expect("all blocks are placed").into_region());
        client.file_maps.insert(version.key(), &region);
        Ok(FileMap { region: Some(region) })
    }

    /// Puts one block into its place.
    async fn place_block(
        &self,
        version: &Version,
        reservation: &Arc<Reservation>,
        index: u32,
        uncached_bytes: &AtomicU64,
    ) -> Result<(), Error> {
        let client = &*self.client;
        let offset = u64::from(index) * u64::from(version.info.block_bytes);
        for _ in 0..ATTEMPTS_MAX {
            let mut request = self.request_shared(version, index).await;
            if request.as_ref().is_err_and(|error| error.status() == Status::NoSpace)
                && client.blocks.unmap_idle(&client.stats)
            {
                request = self.request_shared(version, index).await;
            }
            if request.as_ref().is_err_and(|error| error.status() == Status::NoSpace) {
                let length = u64::from(version.block_length(index));
                if uncached_bytes.fetch_add(length, Ordering::Relaxed) + length <= UNCACHED_BYTES_MAX {
                    break;
                }
            }
            let Some((descriptor, mapped)) = request? else { break };
            let shared = Arc::clone(reservation);
            let map = move || shared.map(offset as usize, &descriptor, &mapped);
            // Verifying takes most of the time, so the blocks of a large file use several cores.
            let placed = if version.block_count() > 1 { unblock(map).await } else { Ok(map()) };
            match placed.map_err(|error| Error::new(Status::Unavailable, format!("cannot map the file: {error}")))? {
                Ok(()) => {
                    add(&client.stats.maps, 1);
                    return Ok(());
                }
                Err(PlaceError::Corrupt(bad)) => {
                    add(&client.stats.refetches, 1);
                    self.refetch(version, offset + u64::from(bad.start), client.transfer_deadline()).await?;
                }
                Err(PlaceError::Map(error)) => return Err(map_error(error, "the file")),
            }
        }
        let length = version.block_length(index) as usize;
        let block = reservation.private(offset as usize, length).map_err(|error| map_error(error, "the file"))?;
        let pieces = ReadRequest::pieces(&client.stats, version, offset, block.content, ReadMode::Cache).collect();
        dispatch(client, version, pieces, client.transfer_deadline()).await?;
        block.mark_filled();
        Ok(())
    }

    /// Asks the worker of this host for a block. Returns `None` if this host can have no shared copy of it.
    async fn request_shared(&self, version: &Version, index: u32) -> Result<Option<(OwnedFd, Mapped)>, Error> {
        let client = &*self.client;
        let routes = version.routes(client, client.deadline()).await?;
        let is_local = version.has_local_owner(&routes, index);
        let (mode, target) = match (is_local, version.is_in_memory_only()) {
            (true, true) => (MapMode::Complete, Target::Block(index)),
            (true, false) => (MapMode::Copy, Target::Block(index)),
            (false, true) => return Ok(None),
            (false, false) => {
                let member = routes.local_member().ok_or_else(|| {
                    Error::new(
                        Status::Unsupported,
                        "cannot map the file: the worker of this host has left; use reads instead",
                    )
                })?;
                let shard = routes.ring().copy_holder(member, version.place(), index).shard;
                (MapMode::Copy, Target::Shard(routes.ring().members[member].worker, shard))
            }
        };
        let request = || MapRequest { index, mode, target, mapped: Ok(None) };
        let deadline = client.transfer_deadline();
        self.retry_while_busy(deadline, || self.request_memory(version, request(), deadline)).await
    }
}
