//! Moves the blocks of a cached file into one memfd, because FUSE passes a file through to exactly one other.
//!
//! ```text
//!  the shard of block 0:     Find ──joined?── no ──▶ Lend ──▶ reserve, copy, verify, seal ──▶ Move ──▶ Open, Mark
//!  the shard of each block:  answers these five steps         (on other threads)
//! ```
//!
//! Budget: the first request copies the file, and needs its size in memory again until then. Later ones cost two
//! messages for each block.
//!
//! A joined file leaves memory as a whole, and extra copies leave first. So if a file has any, only they move into it.
//! The blocks that this worker owns keep their own memory too.
//!
//! Rejected: fetching into one memfd from the start. It could not be sealed before the last block has arrived, so no client could map
//! the others, and files that are never passed through would lose eviction by blocks.

use super::map::no_descriptor;
use super::memory::failure_of;
use super::write::stopping;
use super::{AttachedFile, BlockRange, Shard, ShardMessage, SharedBlock, add};
use crate::cache::{Cache, Event, Purpose};
use crate::tier::mem::{Backing, FilePart, JoinedFile, Memory};
use citius_wire::units::{PAGE_BYTES, block_count};
use citius_wire::{BlockId, Failure, Status};
use core::ops::Range;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::oneshot::{self, Sender};

/// A request to the shard of a block. It drops the sender unless it has all of the block in memory.
pub(crate) enum JoinStep {
    /// Asks where it is.
    Find(Sender<FoundBlock>),
    /// Asks for a descriptor of the joined file that it is in.
    Open(Sender<Result<OwnedFd, Failure>>),
    /// Asks for its bytes. It is not evicted while they are lent.
    Lend(Sender<SharedBlock>),
    /// Makes a range of a joined file its memory.
    Move(Arc<JoinedFile>, Range<usize>, Sender<()>),
    /// Says whether a client holds the joined file, and asks whether that is a change.
    Mark(bool, Sender<bool>),
}

pub(crate) struct FoundBlock {
    joined_inode: Option<u64>,
    is_extra: bool,
}

impl Shard {
    /// Answers [`citius_wire::MapFile`].
    ///
    /// # Errors
    /// `NotFound`, `NoSpace`, `Corrupt`; `Unsupported` if this worker joins no files.
    pub(crate) async fn map_file(self: &Rc<Self>, file: &AttachedFile) -> Result<OwnedFd, Failure> {
        let first = file.whole_block(0)?.block;
        self.verify_kept(first).await;
        let hold = self.blocks.borrow().memory(first).ok_or_else(|| not_cached(file))?.entry.hold();
        // Further requests for the file wait here, and then find it joined.
        let _joining = hold.growing.lock().await;
        let found = self.ask_shards(file, |_, reply| JoinStep::Find(reply)).await?;
        let has_extras = found.iter().any(|block| block.is_extra);
        let moves = |index: &u32| !has_extras || found[*index as usize].is_extra;
        let parts: Vec<_> = (0..found.len() as u32).filter(moves).collect();
        let inode_of = |index: u32| found[index as usize].joined_inode;
        if parts.iter().any(|index| inode_of(*index).is_none() || inode_of(*index) != inode_of(parts[0])) {
            self.join(file, &parts, has_extras).await?;
        }
        let descriptor = self.ask_shards_of(file, &parts[..1], |_, reply| JoinStep::Open(reply)).await?.remove(0)?;
        self.mark_as_file_map(file).await?;
        add(&self.counters.maps, 1);
        add(&self.counters.hits, 1);
        add(&self.counters.read_bytes, file.right.length);
        Ok(descriptor)
    }

    /// Marks first and checks then, so that files which are opened at the same time see each other. The caller has a
    /// descriptor already, so no shard takes the file for closed.
    async fn mark_as_file_map(&self, file: &AttachedFile) -> Result<(), Failure> {
        let changes = self.ask_shards(file, |_, reply| JoinStep::Mark(true, reply)).await?;
        if changes.contains(&true)
            && let Err(refusal) = self.check_file_map_limit(file, 0).await
        {
            self.ask_shards(file, |_, reply| JoinStep::Mark(false, reply)).await?;
            return Err(refusal);
        }
        Ok(())
    }

    /// `parts` are the blocks that move.
    async fn join(&self, file: &AttachedFile, parts: &[u32], is_extra: bool) -> Result<(), Failure> {
        let bytes = file.right.length.next_multiple_of(PAGE_BYTES as u64);
        self.check_joinable(file, bytes, is_extra)?;
        self.check_file_map_limit(file, bytes).await?;
        let blocks = self.ask_shards(file, |_, reply| JoinStep::Lend(reply)).await?;
        // Like a reader, the mount can do without, so it waits only for evictions.
        let granted = (&mut self.cache.shared.reserve(bytes, Purpose::Read(None)).answer).await;
        granted.map_err(|_| stopping())?.map_err(|refusal| failure_of(&refusal))?;
        let joined = self.copy_blocks(blocks).await.inspect_err(|failure| {
            tracing::warn!(path = file.right.path, %failure, "cannot join the blocks of a file");
            self.cache.send([Event::Freed { bytes }]);
        })?;
        // An empty part, which frees the pages if no block takes them.
        let owner = FilePart::new(&self.pool, Arc::new(joined), 0..0);
        let step = |block: &BlockRange, reply| {
            let start = block.block_start as usize;
            JoinStep::Move(Arc::clone(owner.file()), start..start + block.block_length as usize, reply)
        };
        self.ask_shards_of(file, parts, step).await.map(drop)
    }

    /// Makes sure that nothing is evicted for a copy that cannot be made.
    fn check_joinable(&self, file: &AttachedFile, bytes: u64, is_extra: bool) -> Result<(), Failure> {
        if self.pool.backing() == Backing::Hugetlb || !JoinedFile::is_supported() {
            let text = "passthrough needs a worker with --hugepage-pool=false, and the sysctl fs.leases-enable=1";
            return Err(Failure::new(Status::Unsupported, text));
        }
        let (usage, is_pinned) =
            self.cache.shared.ask(|cache| (cache.memory_usage(), cache.is_pinned(file.right.file)));
        let fixed_bytes = usage.written_bytes() + usage.pinned_bytes + usage.mapped_bytes;
        let evictable_bytes = if is_pinned || !file.has_source() { 0 } else { bytes };
        let displaces_own = is_extra && self.cache.shared.ask(Cache::room_for_extras) < 2 * bytes;
        if fixed_bytes + evictable_bytes + bytes > usage.capacity_bytes || displaces_own {
            let text = format!("{} does not fit into memory twice: give the worker more --memory", file.right.path);
            return Err(Failure::new(Status::NoSpace, text));
        }
        Ok(())
    }

    async fn copy_blocks(&self, blocks: Vec<SharedBlock>) -> Result<JoinedFile, Failure> {
        let (backing, (reply, answer)) = (self.pool.backing(), oneshot::channel());
        let copy = move || {
            let sources: Vec<_> = blocks.iter().map(|block| (block.as_ref(), block.crcs())).collect();
            let joined = JoinedFile::copy_of(&sources, backing);
            drop(blocks);
            drop(reply.send(joined));
        };
        // A thread that this one starts would be pinned to its core.
        self.node()?.runtime.spawn(async move { drop(tokio::task::spawn_blocking(copy)) });
        answer.await.map_err(|_| stopping())?.map_err(|error| {
            let is_corrupt = error.kind() == io::ErrorKind::InvalidData;
            Failure::new(if is_corrupt { Status::Corrupt } else { Status::NoSpace }, error.to_string())
        })
    }

    /// Sends a step for each block, and returns the answers in the order of the blocks.
    async fn ask_shards<T>(
        &self,
        file: &AttachedFile,
        step: impl Fn(&BlockRange, Sender<T>) -> JoinStep,
    ) -> Result<Vec<T>, Failure> {
        if file.right.length > self.cache.shared.memory_bytes {
            return Err(not_cached(file));
        }
        let all = Vec::from_iter(0..block_count(file.right.length, file.right.block_bytes) as u32);
        self.ask_shards_of(file, &all, step).await
    }

    /// The same for some blocks.
    async fn ask_shards_of<T>(
        &self,
        file: &AttachedFile,
        indexes: &[u32],
        step: impl Fn(&BlockRange, Sender<T>) -> JoinStep,
    ) -> Result<Vec<T>, Failure> {
        let (right, view, worker, inboxes) =
            (&file.right, self.view(), self.node()?.worker, self.cache.shared.shards());
        let member = view.ring.members.iter().position(|member| member.worker == worker);
        let member = member.ok_or_else(|| not_cached(file))?;
        let mut answers = Vec::new();
        for &index in indexes {
            let (block, (reply, answer)) = (file.whole_block(index)?, oneshot::channel());
            if let Some(inbox) = inboxes.get(usize::from(view.ring.copy_holder(member, right.place, index).shard)) {
                drop(inbox.send(ShardMessage::Join(block.block, step(&block, reply))));
            }
            answers.push(answer);
        }
        futures::future::try_join_all(answers).await.map_err(|_| not_cached(file))
    }

    pub(super) async fn take_join_step(self: &Rc<Self>, block: BlockId, step: JoinStep) {
        self.verify_kept(block).await;
        match step {
            JoinStep::Find(reply) => {
                let blocks = self.blocks.borrow();
                let Some(cached) = blocks.crcs(block).and(blocks.memory(block)) else { return };
                let inode = if let Memory::Part(part) = &cached.memory { Some(part.file().inode()) } else { None };
                if inode.is_some() {
                    // The reads of a mount are invisible here, so its open counts as one.
                    cached.entry.record_read(cached.memory.length() as u32);
                }
                let _ = reply.send(FoundBlock { joined_inode: inode, is_extra: cached.entry.is_extra() });
            }
            JoinStep::Open(reply) => {
                if let Some(Memory::Part(part)) = self.blocks.borrow().memory(block).map(|cached| &cached.memory) {
                    drop(reply.send(part.file().descriptor().map_err(|error| no_descriptor(&error))));
                }
            }
            JoinStep::Mark(is_in_map, reply) => {
                if let Some(cached) = self.blocks.borrow().memory(block) {
                    let _ = reply.send(cached.entry.set_in_file_map(is_in_map));
                }
            }
            JoinStep::Lend(reply) => drop(self.lend_for_join(block).map(|lent| reply.send(lent))),
            JoinStep::Move(file, range, reply) => {
                if self.move_block(block, &Memory::Part(FilePart::new(&self.pool, file, range))) {
                    // The pool would keep the old memory for reuse, and so hold a small file twice.
                    self.release_returned();
                    self.pool.trim().await;
                    let _ = reply.send(());
                }
            }
        }
    }

    fn lend_for_join(&self, block: BlockId) -> Option<SharedBlock> {
        let blocks = self.blocks.borrow();
        let (crcs, cached, length) = (blocks.crcs(block)?, blocks.memory(block)?, blocks.stat(block)?.length);
        cached.entry.record_read(length);
        cached.entry.count_served(length as usize);
        self.shared_blocks.share(cached.memory.span(0..length as usize), crcs.into(), cached.entry.hold())
    }
}

fn not_cached(file: &AttachedFile) -> Failure {
    Failure::new(Status::NotFound, format!("{} is not completely in the memory of this worker", file.right.path))
}
