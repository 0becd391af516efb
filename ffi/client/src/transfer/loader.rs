//! Loads many files into the memory of the workers. Each block goes to its *owner*, the worker to which it hashes.
//!
//! ```text
//! paths ──many per call──► master: opened ──► blocks ──a bounded number at once──► their owners ──► each file is reported
//! ```
//!
//! Files are opened in batches, and each block costs one request and one reply. Memory use does not grow with the
//! number of files.

use crate::calls::retry::Retry;
use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::paths::parse_path;
use crate::read::file::AsyncFile;
use crate::read::residency::BLOCKS_IN_FLIGHT_MAX;
use crate::read::version::dispatch::{Target, dispatch, dispatch_retrying};
use crate::read::version::requests::load_at;
use crate::read::version::{Opener, Version};
use citius_rpc::{Deadline, boxed};
use citius_wire::{LoadReason, Persistence, Status};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use futures::{Stream, StreamExt as _, TryStreamExt as _, future, stream};
use parking_lot::Mutex;
use std::sync::Arc;

/// The most files opened by one call to the master.
const OPENS_MAX: usize = 128;
/// The most blocks of one file that are copied to every host at the same time. Each takes a connection to every host.
const SPREADING_BLOCKS_MAX: usize = 4;

/// Selects the workers into which a file is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadScope {
    /// Load each block only into the worker to which it hashes (its owner) in this client's zone.
    Owners,
    /// Load each block into its owner in every zone. A file that is not persisted has only one owner.
    Zones,
    /// As `Zones`, and also load each block into one worker on every other host. A file that is not
    /// persisted fails with `Unsupported`.
    Everywhere,
}

impl AsyncClient {
    /// Loads many files into the memory of their workers, with at most `blocks_in_flight_max` blocks requested at the
    /// same time. The files share calls to the master and connections to the workers, which suits many small files.
    ///
    /// Yields each file once, in any order, with its length in bytes or its error.
    pub fn load_all<T: AsRef<str>, Paths: Stream<Item = T>>(
        &self,
        scope: LoadScope,
        blocks_in_flight_max: usize,
        paths: Paths,
    ) -> impl Stream<Item = (T, Result<u64, Error>)> + use<T, Paths> {
        let loader = Arc::new(Loader {
            client: Arc::clone(&self.0),
            scope,
            spread_bytes: 0.into(),
            loaded: 0.into(),
            is_cluster_down: false.into(),
        });
        paths
            .ready_chunks(OPENS_MAX)
            .then(move |files| Arc::clone(&loader).open(files))
            .flat_map(stream::iter)
            .flat_map(|file| {
                stream::iter(0..file.steps()).map(move |index| Box::pin(Arc::clone(&file).load_block(index)))
            })
            .buffer_unordered(blocks_in_flight_max.clamp(1, BLOCKS_IN_FLIGHT_MAX))
            .filter_map(future::ready)
    }
}

/// The state that the files of one call share.
struct Loader {
    client: Arc<ClientInner>,
    scope: LoadScope,
    /// The total size of the files that this call has tried to copy to every host. It is checked against each worker's
    /// memory.
    spread_bytes: AtomicU64,
    /// Blocks loaded so far.
    loaded: AtomicU64,
    /// Set if the most recently finished block used up its retries. Later blocks then get one attempt, so that
    /// thousands of files do not each wait for the full timeout.
    is_cluster_down: AtomicBool,
}

/// A file that is being loaded.
struct FileLoad<T> {
    loader: Arc<Loader>,
    file: Result<AsyncFile, Error>,
    /// The progress of the file. The last block to finish takes it and reports the result.
    progress: Mutex<Option<Progress<T>>>,
}

struct Progress<T> {
    item: T,
    steps_done: u32,
    /// The first error. No more blocks are requested after it.
    failure: Option<Error>,
}

impl Loader {
    async fn open<T: AsRef<str>>(self: Arc<Self>, items: Vec<T>) -> Vec<Arc<FileLoad<T>>> {
        let paths = items.iter().map(|item| parse_path(item.as_ref())).collect();
        let opened = Version::open_all(&self.client, paths, Opener::Program).await;
        let start = |(item, opened): (T, Result<Version, Error>)| {
            let file = opened.map(|version| AsyncFile::from_version(&self.client, version));
            let progress = Mutex::new(Some(Progress { item, steps_done: 0, failure: None }));
            Arc::new(FileLoad { loader: Arc::clone(&self), file, progress })
        };
        items.into_iter().zip(opened).map(start).collect()
    }

    async fn load_block(&self, version: &Version, index: u32) -> Result<(), Error> {
        let client = &self.client;
        loop {
            let loaded_before = self.loaded.load(Ordering::Relaxed);
            let is_down = self.is_cluster_down.load(Ordering::Relaxed);
            let retry = Retry::new(client.transfer_deadline(), client).single_attempt(is_down);
            let load = async {
                let targets = self.targets(version, index, retry.deadline()).await?;
                let requests = targets.into_iter().map(|target| load_at(target, index, LoadReason::Requested));
                dispatch_retrying(client, version, requests.collect(), retry).await
            };
            let result = load.await;
            let status = result.as_ref().err().map(Error::status);
            // Retry a timeout if other blocks were loaded meanwhile, because this block may only have been queued
            // behind them.
            if status != Some(Status::TimedOut) || self.loaded.load(Ordering::Relaxed) == loaded_before {
                self.loaded.fetch_add(result.is_ok().into(), Ordering::Relaxed);
                self.is_cluster_down.store(status.is_some_and(Status::is_retryable), Ordering::Relaxed);
                return result.map(drop);
            }
        }
    }

    /// The owners into which a block is loaded.
    async fn targets(&self, version: &Version, index: u32, deadline: Deadline) -> Result<Vec<Target>, Error> {
        let mut targets = vec![Target::Block(index)];
        if self.scope != LoadScope::Owners && version.info.persistence == Persistence::Persisted {
            let routes = version.routes(&self.client, deadline).await?;
            let others = routes.owners_in_other_zones(version.place(), index);
            targets.extend(others.map(|owner| Target::Shard(routes.ring().members[owner.member].worker, owner.shard)));
        }
        Ok(targets)
    }

    /// Copies a file's blocks to every host, after the workers that own them have loaded them.
    #[boxed]
    async fn spread(&self, version: &Version) -> Result<(), Error> {
        let client = &self.client;
        if version.info.persistence != Persistence::Persisted {
            let message = "only persisted files are copied to every host: run `citius persist` first";
            return Err(Error::new(Status::Unsupported, message).with_path(&version.path));
        }
        let routes = &version.routes(client, client.deadline()).await?;
        let bytes = self.spread_bytes.fetch_add(version.info.length, Ordering::Relaxed) + version.info.length;
        if let Some(small) = routes.ring().members.iter().find(|member| member.memory_bytes() < bytes) {
            let message = format!("the files do not fit into the memory of {}: load fewer on every host", small.host);
            return Err(Error::new(Status::NoSpace, message).with_path(&version.path));
        }
        let spread_block = |index| async move {
            let copy = |(worker, shard)| load_at(Target::Shard(worker, shard), index, LoadReason::Copy);
            let requests = routes.copiers(version.place(), index).map(copy).collect();
            dispatch(client, version, requests, client.transfer_deadline()).await.map(drop)
        };
        stream::iter(0..version.block_count()).map(Ok).try_for_each_concurrent(SPREADING_BLOCKS_MAX, spread_block).await
    }
}

impl<T> FileLoad<T> {
    /// The number of `load_block` calls for the file: one per block, and at least one so that every file is reported.
    fn steps(&self) -> u32 {
        self.file.as_ref().map_or(0, |file| file.0.current().block_count()).max(1)
    }

    /// Loads one block. Returns the result for the whole file if this block is the last to finish.
    async fn load_block(self: Arc<Self>, index: u32) -> Option<(T, Result<u64, Error>)> {
        let has_failed = self.progress.lock().as_ref()?.failure.is_some();
        let loaded = match &self.file {
            Ok(file) if has_failed || file.0.current().block_count() == 0 => Ok(()),
            Ok(file) => self.loader.load_block(file.0.current(), index).await,
            Err(error) => Err(error.clone()),
        };
        let Progress { item, failure, .. } = self.progress.lock().take_if(|progress| {
            progress.steps_done += 1;
            progress.failure = progress.failure.take().or(loaded.err());
            progress.steps_done == self.steps()
        })?;
        let is_replaced =
            |error: &Error| matches!(error.status(), Status::VersionChanged | Status::DataLost | Status::NotFound);
        let result = match (&self.file, failure) {
            // The file was replaced during the load. `AsyncFile::load` switches to the new version.
            (Ok(file), Some(error)) if is_replaced(&error) => file.load().await.map(|()| file.len()),
            (_, Some(error)) => Err(error),
            (file, None) => file.as_ref().map(AsyncFile::len).map_err(Error::clone),
        };
        match (&self.file, result, self.loader.scope) {
            (Ok(file), Ok(length), LoadScope::Everywhere) => {
                Some((item, self.loader.spread(file.0.current()).await.map(|()| length)))
            }
            (_, result, _) => Some((item, result)),
        }
    }
}
