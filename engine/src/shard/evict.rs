//! Takes blocks out of memory: because the cache says so, or because their file was freed, deleted or persisted.
//!
//! The pages of a block that a client maps cannot be freed. Such a block is *recalled*: clients learn of it and unmap
//! it, and the shard sees from the kernel when the last one has. Until then it counts against the memory, and goes on
//! serving.

use super::cached_block::CachedBlock;
use super::{AttachedFile, Shard};
use crate::cache::{AccessKind, EntryId, Event, Key, Retention};
use crate::index::BlockStat;
use crate::tier::mem::Memory;
use citius_wire::units::BLOCK_BYTES_DEFAULT;
use citius_wire::{BlockId, Claims, FileKey, Freed, Origin, Recalled};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// How long an eviction waits for clients to unmap a block, before the cache chooses another.
const RECALL_TIMEOUT: Duration = Duration::from_millis(30);
/// The kernel does not notify when a mapping ends. The interval of asking it doubles between these bounds.
const RECALL_INTERVAL_MIN: Duration = Duration::from_millis(1);
const RECALL_INTERVAL_MAX: Duration = Duration::from_millis(25);
/// With more recalled blocks than this, the interval grows in proportion.
const RECALLS_PER_INTERVAL: usize = 64;
/// The most memfds in one reply to a client.
const RECALLED_MAX: usize = 4096;

impl Shard {
    /// The block of an entry, if it is in the index.
    pub(super) fn indexed(&self, id: EntryId) -> Option<CachedBlock> {
        let block = self.cache.entry(id)?.block.get();
        self.blocks.borrow().memory(block).filter(|cached| cached.entry.id == id).cloned()
    }

    /// Carries out [`Command::Evict`](crate::cache::Command::Evict). A block that has left the index answers when it is
    /// dropped.
    pub(super) fn evict(self: &Rc<Self>, id: EntryId) {
        let Some(cached) = self.indexed(id) else { return };
        if !cached.entry.can_evict() {
            self.cache.send([Event::Spared(id)]);
        } else if let Some(inode) = cached.memory.mapped_inode() {
            if self.cache.shared.ask(|cache| cache.is_taken_for_idle(id)) {
                return self.cache.send([Event::Spared(id), Event::Read(id)]);
            }
            self.start_recall(cached, inode);
        } else {
            if matches!(&cached.memory, Memory::Part(part) if part.file().begin_eviction()) {
                self.cache.send([Event::JoinedFileLeaving(cached.entry.block.get().file)]);
            }
            self.counters.borrow_mut().evictions += 1;
            self.remove_block(cached.entry.block.get());
        }
    }

    /// Removes a block from the index, whatever its state.
    pub(super) fn remove_block(self: &Rc<Self>, block: BlockId) {
        let Some(cached) = self.blocks.borrow_mut().remove(block) else { return };
        cached.entry.set_retention(Retention::Clean);
        if let Some(inode) = cached.memory.mapped_inode() {
            self.start_recall(cached, inode);
        }
    }

    /// Gives a complete block other memory with the same bytes. Returns false if the block is not here.
    pub(super) fn move_block(self: &Rc<Self>, block: BlockId, memory: &Memory) -> bool {
        let replace = || {
            let mut blocks = self.blocks.borrow_mut();
            let entry = Rc::clone(&blocks.crcs(block).and(blocks.memory(block))?.entry);
            blocks.replace_memory(block, CachedBlock { memory: memory.clone(), entry })
        };
        let Some(CachedBlock { memory: old, entry }) = replace() else { return false };
        entry.resize(memory);
        if old.record().take().is_some() {
            self.keep(block);
        }
        if let Some(inode) = old.mapped_inode() {
            // The old memory counts as a block of its own until clients have unmapped it.
            let hold = self.cache.insert_fetched(block, Key::Temporary, entry.place, entry.file.clone(), &old);
            hold.set_in_file_map(entry.set_in_file_map(false));
            self.cache.send([Event::Mapped(hold.id)]);
            self.start_recall(CachedBlock { memory: old, entry: Rc::clone(&hold) }, inode);
        }
        true
    }

    fn remove_blocks(self: &Rc<Self>, file: FileKey, test: impl Fn(&BlockStat) -> bool) {
        let blocks: Vec<_> = self.blocks.borrow().blocks_of(file).filter(test).collect();
        blocks.into_iter().for_each(|stat| self.remove_block(stat.id));
    }

    fn start_recall(self: &Rc<Self>, cached: CachedBlock, inode: u64) {
        let this = Rc::clone(self);
        self.executor.spawn(async move { this.recall(&cached, inode).await });
    }

    async fn recall(self: &Rc<Self>, cached: &CachedBlock, inode: u64) {
        let entry = &cached.entry;
        let recalled = &self.cache.shared.recalled;
        recalled.send_modify(|recalled| {
            recalled.version += 1;
            recalled.inodes.push(inode);
        });
        let is_victim = self.indexed(entry.id).is_some() && !entry.is_in_file_map();
        let gives_up = Instant::now() + if is_victim { RECALL_TIMEOUT } else { Duration::ZERO };
        let mut interval = RECALL_INTERVAL_MIN;
        let mut has_given_up = false;
        while cached.memory.mapped_inode().is_some() {
            if Instant::now() >= gives_up && !std::mem::replace(&mut has_given_up, true) {
                self.cache.send([Event::Mapped(entry.id)]);
            }
            if self.sleep(interval).await.is_err() {
                return;
            }
            let batches = recalled.borrow().inodes.len().div_ceil(RECALLS_PER_INTERVAL) as u32;
            interval = (interval * 2).min(RECALL_INTERVAL_MAX * batches);
        }
        recalled.send_modify(|recalled| {
            recalled.version += 1;
            // The blocks of a joined file have the same inode, and each has listed it.
            if let Some(at) = recalled.inodes.iter().position(|other| *other == inode) {
                recalled.inodes.remove(at);
            }
        });
        entry.set_in_file_map(false);
        match self.indexed(entry.id) {
            Some(_) if has_given_up => self.cache.send([Event::Unmapped(entry.id)]),
            Some(_) => self.evict(entry.id),
            None => {}
        }
    }

    /// Waits until the recalled memfds are others than in the version `seen`.
    pub(crate) async fn recalled(&self, seen: u64) -> Recalled {
        let mut changes = self.cache.shared.recalled.subscribe();
        let recalled = changes.wait_for(|recalled| recalled.version != seen).await.expect("the shard has the sender");
        Recalled {
            version: recalled.version,
            inodes: recalled.inodes.iter().rev().take(RECALLED_MAX).copied().collect(),
        }
    }

    /// Gives the blocks of a written file its new key `to`, because the file is now persisted.
    ///
    /// Files of an under-store have blocks of the default size. Blocks of another size are dropped, unless the whole
    /// file is one short block, which is the same in both layouts.
    pub(super) fn rekey(self: &Rc<Self>, from: FileKey, to: FileKey) {
        let block_bytes = self.writes.block_bytes(from);
        self.writes.forget(from);
        self.remove_blocks(from, |stat| {
            // Readers of the new key could not wait for fetches that run under the old one.
            !stat.is_complete || !block_bytes.is_some_and(|bytes| survives_rekey(bytes, stat.id.index, stat.length))
        });
        let moving: Vec<_> = self.blocks.borrow().blocks_of(from).map(|stat| BlockId { file: to, ..stat.id }).collect();
        moving.iter().for_each(|block| self.remove_block(*block));
        self.blocks.borrow_mut().rekey(from, to);
        self.cache.send([Event::Rekeyed { from, to }]);
        for block in moving {
            if let Some(cached) = self.blocks.borrow().memory(block) {
                cached.entry.block.set(block);
                cached.entry.set_retention(Retention::Clean);
                let length = self.blocks.borrow().stat(block).map_or(0, |stat| stat.length);
                cached.entry.sample(length, 0..length, AccessKind::Fill, 0);
                self.keep(block);
            }
        }
    }

    /// Drops all blocks of a deleted file, dirty ones too.
    pub(super) fn drop_file(self: &Rc<Self>, file: FileKey) {
        self.writes.forget(file);
        self.abort_waiting_writes(file);
        self.files.close(file);
        self.remove_blocks(file, |_| true);
        self.cache.send(self.cache.shared.stored_blocks(file).iter().map(|(_, stored)| Event::Removed(stored.id)));
    }

    /// Drops the clean blocks of a file from all tiers, unless it is pinned or not persisted.
    pub(crate) fn free(self: &Rc<Self>, file: &AttachedFile) -> Freed {
        if file.token.is_none() || self.cache.shared.ask(|cache| cache.is_pinned(file.claims.file)) {
            return Freed { bytes: 0 };
        }
        self.kept.remove_file(file.claims.file);
        let mut bytes = 0;
        for block in self.resident(file).blocks.iter().filter(|block| !block.dirty) {
            self.remove_block(BlockId { file: file.claims.file, index: block.index });
            bytes += block.cached_bytes;
        }
        self.cache.send(self.own_stored_blocks(file).iter().map(|(_, stored)| Event::Removed(stored.id)));
        Freed { bytes }
    }

    fn is_journaled(&self, block: BlockId) -> bool {
        self.worker_state.get().is_some_and(|worker_state| worker_state.journal.has(block))
    }

    /// The kind of key that a block of `length` bytes has.
    pub(super) fn key_of(&self, claims: &Claims, index: u32, length: u32) -> Key {
        match claims.origin {
            Origin::UnderStore { .. } | Origin::Handover(_) => Key::Final,
            _ if self.is_scratch(claims) => Key::Scratch,
            // Only the holders of a pending file are told when it is persisted or deleted.
            Origin::Backlog { .. } if !self.is_journaled(BlockId { file: claims.file, index }) => Key::Temporary,
            _ if survives_rekey(claims.block_bytes, index, length) => Key::Provisional,
            _ => Key::Temporary,
        }
    }
}

/// Whether a block of a file that is written with `block_bytes` is also a block of the persisted file.
fn survives_rekey(block_bytes: u32, index: u32, length: u32) -> bool {
    block_bytes == BLOCK_BYTES_DEFAULT || index == 0 && length < block_bytes.min(BLOCK_BYTES_DEFAULT)
}
