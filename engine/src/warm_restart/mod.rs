//! Memory that outlives the worker process. A second process, the *keeper*, holds a duplicate of each memfd with clean blocks,
//! and of a catalog of these blocks. The next worker in the same home takes them over, and starts a keeper of its own.
//!
//! ```text
//!  shards --Hold, Release--> thread --socket pair--> keeper --<home>/keeper.sock--> next worker
//!     +--writes--> catalog (a memfd) -------------------^
//! ```
//!
//! | file | purpose |
//! |---|---|
//! | `process` | the keeper |
//! | `protocol` | its messages |
//! | `link` | starts a keeper, calls it, and takes over from the previous one |
//! | `catalog` | where each block is, and its checksums |
//! | `takeover` | chooses the blocks that stay, and their shards |
//!
//! `tier/mem/kept.rs` turns the memfds into blocks again, and `shard/kept.rs` verifies them. An orderly stop saves nothing, so
//! it takes the same path as a crash. A shard never blocks on the keeper.

mod catalog;
mod link;
mod process;
mod protocol;
mod takeover;

pub(crate) use catalog::{Label, Record};
pub use process::run_keeper;
pub(crate) use protocol::MemfdId;
pub(crate) use takeover::{ShardShare, Takeover};

use catalog::Catalog;
use link::Link;
use protocol::Message;
use rustix::fs::{MemfdFlags, memfd_create};
use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use tokio::sync::oneshot;

/// Version of the messages, the catalog, the layout of slabs, and the meaning of file keys. Releases with the same one take
/// over each other's memory.
const FORMAT: u32 = 3;
/// The catalog may grow to one part in this many of the memory: enough for files of 4 KiB with paths of 400 bytes.
const CATALOG_PART: u64 = 8;

/// How a worker finds the previous keeper, and starts its own.
#[derive(Clone, Debug)]
pub struct KeeperConfig {
    /// A directory of this worker alone, which other users cannot enter.
    pub home: PathBuf,
    /// A program and its arguments, which calls [`run_keeper`] for `home`. With `None`, kept memory is freed.
    pub command: Option<(PathBuf, Vec<OsString>)>,
}

/// The memory that stays when a worker has stopped.
#[derive(Clone, Copy, Debug)]
pub struct KeptMemory {
    /// Allocated bytes.
    pub bytes: u64,
    /// The process that holds them.
    pub process_id: u32,
}

/// A worker's handle of its keeper.
pub(crate) struct Keeper {
    catalog: Arc<Catalog>,
    /// At most two for each memfd, and none waits for longer than the keeper may be silent.
    requests: mpsc::Sender<(Message, oneshot::Sender<u64>)>,
    process_id: u32,
    number_next: AtomicU64,
}

/// The keeper holds a memfd for as long as this lives.
pub(crate) struct HeldMemfd {
    pub(crate) id: MemfdId,
    keeper: Option<Arc<Keeper>>,
}

impl Keeper {
    /// Starts a keeper, and moves the memfds of the previous one to it: so they also survive a start that fails. Blocks.
    pub(crate) fn start(config: &KeeperConfig, memory_bytes: u64) -> io::Result<Option<Takeover>> {
        let taken = link::take_memfds(&config.home);
        let warn = |error: &io::Error| tracing::warn!("cannot take over the memory of the previous keeper: {error}");
        let mut memfds = taken.inspect_err(warn).unwrap_or_default();
        let Some((program, arguments)) = &config.command else { return Ok(None) };
        let catalog_memfd = match memfds.remove(&MemfdId::CATALOG) {
            Some(memfd) => memfd,
            None => memfd_create("citius-catalog", MemfdFlags::CLOEXEC)?,
        };
        let catalog = Catalog::map(&catalog_memfd, memory_bytes / CATALOG_PART)?;
        let mut command = Command::new(program);
        command.args(arguments);
        let mut link = Link::start(command)?;
        link.call(&Message::Hold(MemfdId::CATALOG, catalog_memfd))?;
        for (id, memfd) in &memfds {
            link.call(&Message::Hold(*id, memfd.try_clone()?))?;
        }
        let (requests, queue) = mpsc::channel();
        let number_next = AtomicU64::new(memfds.keys().last().unwrap_or(&MemfdId::CATALOG).0 + 1);
        let keeper = Arc::new(Self { catalog, requests, process_id: link.process_id(), number_next });
        std::thread::Builder::new().name("citius-keeper".to_owned()).spawn(move || forward(queue, link))?;
        Ok(Some(Takeover { keeper, memfds }))
    }

    /// A number above those of all memfds and labels so far.
    pub(crate) fn next_number(&self) -> u64 {
        self.number_next.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn hold(self: &Arc<Self>, memfd: OwnedFd) -> HeldMemfd {
        let id = MemfdId(self.next_number());
        self.request(Message::Hold(id, memfd));
        HeldMemfd { id, keeper: Some(Arc::clone(self)) }
    }

    /// See [`Catalog::add`].
    pub(crate) fn record(&self, label: &Label) -> Option<Record> {
        self.catalog.add(label)
    }

    /// The memory that the keeper holds after all earlier requests; `None` if nothing.
    pub(crate) async fn measure(&self) -> Option<KeptMemory> {
        let bytes = self.request(Message::Measure).await.ok()?;
        (bytes > 0).then_some(KeptMemory { bytes, process_id: self.process_id })
    }

    /// The answer is an error if the keeper has ended.
    fn request(&self, message: Message) -> oneshot::Receiver<u64> {
        let (reply, answer) = oneshot::channel();
        drop(self.requests.send((message, reply)));
        answer
    }
}

impl HeldMemfd {
    /// The result completes when the keeper has closed the memfd, or has ended.
    pub(crate) fn release(mut self) -> oneshot::Receiver<u64> {
        self.keeper.take().expect("a memfd is released once").request(Message::Release(self.id))
    }
}

impl Drop for HeldMemfd {
    fn drop(&mut self) {
        if let Some(keeper) = &self.keeper {
            keeper.request(Message::Release(self.id));
        }
    }
}

fn forward(queue: mpsc::Receiver<(Message, oneshot::Sender<u64>)>, mut link: Link) {
    for (message, reply) in queue {
        match link.call(&message) {
            Ok(result) => drop(reply.send(result)),
            Err(error) => {
                return tracing::warn!("memory will be empty after a restart, because the keeper has failed: {error}");
            }
        }
    }
}
