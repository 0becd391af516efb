//! Memory that outlives the worker process. A second process, the [keeper](citius_keeper), holds a duplicate of each
//! memfd with clean blocks, and of a catalog of these blocks. The next worker in the same home takes them over.
//!
//! ```text
//!  shards --Hold, Release--> thread --socket pair--> keeper --<home>/keeper.sock--> next worker
//!     +--writes--> catalog (a memfd) -------------------^
//! ```
//!
//! | file | purpose |
//! |---|---|
//! | `catalog` | where each block is, and its checksums |
//! | `takeover` | chooses the blocks that stay, and their shards |
//!
//! `tier/mem/kept.rs` turns the memfds into blocks again, and `shard/kept.rs` verifies them. An orderly stop saves
//! nothing, so it takes the same path as a crash. A shard never blocks on the keeper.

mod catalog;
mod takeover;

pub(crate) use catalog::{Label, Record};
pub(crate) use citius_keeper::DescriptorId as MemfdId;
pub(crate) use takeover::{ShardShare, Takeover};

use catalog::Catalog;
use citius_keeper::{Format, Link};
use rustix::fs::{MemfdFlags, memfd_create};
use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::oneshot;

/// Version of the catalog, the layout of slabs, and the meaning of file keys. Releases with the same one take
/// over each other's memory.
const FORMAT: Format = Format(4);
/// The catalog may grow to one part in this many of the memory: enough for files of 4 KiB with paths of 400 bytes.
const CATALOG_PART: u64 = 8;

/// How a worker finds its keeper. The home is a directory of this worker alone, which other users cannot enter.
#[derive(Clone, Debug)]
pub enum KeeperConfig {
    /// It takes over from the child of the previous worker, and starts its own.
    Child {
        /// The home of both.
        home: PathBuf,
        /// A program and its arguments, which calls [`citius_keeper::run_child`]. With `None`, kept memory is freed.
        command: Option<(PathBuf, Vec<OsString>)>,
    },
    /// It uses the standalone keeper with this home.
    Standalone(PathBuf),
}

/// The memory that stays when a worker has stopped.
#[derive(Clone, Copy, Debug)]
pub struct KeptMemory {
    /// Allocated bytes.
    pub bytes: u64,
    /// The process that holds them, unless it is standalone.
    pub process_id: Option<u32>,
}

/// A worker's handle of its keeper.
pub(crate) struct Keeper {
    catalog: Arc<Catalog>,
    link: Link,
    number_next: AtomicU64,
}

/// The keeper holds a memfd for as long as this lives.
pub(crate) struct HeldMemfd {
    pub(crate) id: MemfdId,
    keeper: Option<Arc<Keeper>>,
}

impl Keeper {
    /// Starts a keeper, and moves the memfds of the previous one to it: so they also survive a start that fails.
    /// Blocks.
    pub(crate) fn start(config: &KeeperConfig, memory_bytes: u64) -> io::Result<Option<Takeover>> {
        let (link, mut memfds) = match config {
            KeeperConfig::Standalone(home) => Link::connect(home, FORMAT)?,
            KeeperConfig::Child { home, command } => {
                let warn =
                    |error: &io::Error| tracing::warn!("cannot take over the memory of the previous keeper: {error}");
                let memfds = citius_keeper::take_over(home, FORMAT).inspect_err(warn).unwrap_or_default();
                let Some((program, arguments)) = command else { return Ok(None) };
                let mut command = Command::new(program);
                command.args(arguments);
                (Link::start_child(command, FORMAT)?, memfds)
            }
        };
        let catalog_memfd = match memfds.remove(&MemfdId::CATALOG) {
            Some(memfd) => memfd,
            None => memfd_create("citius-catalog", MemfdFlags::CLOEXEC)?,
        };
        let catalog = Catalog::map(&catalog_memfd, memory_bytes / CATALOG_PART)?;
        // The link logs a failure.
        drop(link.hold(MemfdId::CATALOG, catalog_memfd).blocking_recv());
        for (id, memfd) in &memfds {
            drop(link.hold(*id, memfd.try_clone()?).blocking_recv());
        }
        let number_next = AtomicU64::new(memfds.keys().last().unwrap_or(&MemfdId::CATALOG).0 + 1);
        let keeper = Arc::new(Self { catalog, link, number_next });
        Ok(Some(Takeover { keeper, memfds }))
    }

    /// A number above those of all memfds and labels so far.
    pub(crate) fn next_number(&self) -> u64 {
        self.number_next.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn hold(self: &Arc<Self>, memfd: OwnedFd) -> HeldMemfd {
        let id = MemfdId(self.next_number());
        self.link.hold(id, memfd);
        HeldMemfd { id, keeper: Some(Arc::clone(self)) }
    }

    /// See [`Catalog::add`].
    pub(crate) fn record(&self, label: &Label) -> Option<Record> {
        self.catalog.add(label)
    }

    /// The number of the last erasure whose blocks have left the catalog.
    pub(crate) fn erased_until(&self) -> u64 {
        self.catalog.erased_until().load(Ordering::Acquire)
    }

    pub(crate) fn note_erased(&self, until: u64) {
        self.catalog.erased_until().store(until, Ordering::Release);
    }

    /// The memory that the keeper holds after all earlier requests; `None` if nothing.
    pub(crate) async fn measure(&self) -> Option<KeptMemory> {
        let bytes = self.link.measure().await.ok()?;
        (bytes > 0).then_some(KeptMemory { bytes, process_id: self.link.child_id() })
    }
}

impl HeldMemfd {
    /// The result completes when the keeper has closed the memfd, or has ended.
    pub(crate) fn release(mut self) -> oneshot::Receiver<u64> {
        self.keeper.take().expect("a memfd is released once").link.release(self.id)
    }
}

impl Drop for HeldMemfd {
    fn drop(&mut self) {
        if let Some(keeper) = &self.keeper {
            keeper.link.release(self.id);
        }
    }
}
