//! A shard's part in memory that outlives the process: it records its clean blocks, and verifies those of the previous
//! worker.
//!
//! A block that was taken over enters the index only when it is verified, so warm reads know nothing of all this. A
//! background task verifies one block after the other, and a reader who needs one earlier verifies it at once.

use super::Shard;
use super::cached_block::CachedBlock;
use super::fetch::pieces;
use crate::cache::{EntryId, Event};
use crate::executor::{Queue, STEP_BYTES_MAX};
use crate::index::verify_sectors;
use crate::tier::mem::Memory;
use crate::warm_restart::{Keeper, Label, Record, ShardShare};
use citius_wire::{BlockId, FileKey};
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct KeptBlocks {
    keeper: OnceCell<Arc<Keeper>>,
    unverified: RefCell<BTreeMap<BlockId, Rc<Unverified>>>,
}

struct Unverified {
    label: Label,
    memory: Memory,
    verification: tokio::sync::OnceCell<()>,
}

/// The cached ranges of a block, with their checksums.
type CachedRanges = Vec<(Range<u32>, Vec<u32>)>;

impl KeptBlocks {
    /// Drops the unverified blocks of a file.
    pub(super) fn remove_file(&self, file: FileKey) {
        let blocks = BlockId { file, index: 0 }..=BlockId { file, index: u32::MAX };
        self.unverified.borrow_mut().extract_if(blocks, |_, _| true).for_each(drop);
    }
}

/// Recording.
impl Shard {
    /// Records a block of an under-store for the next worker, with the bytes that it has now.
    pub(super) fn keep(&self, block: BlockId) {
        let (Some(keeper), blocks) = (self.kept.keeper.get(), self.blocks.borrow()) else { return };
        let (Some(CachedBlock { memory, entry }), Some(stat)) = (blocks.memory(block), blocks.stat(block)) else {
            return;
        };
        let Some(file) = self.cache.shared.ask(|cache| cache.lasting_path(entry.id)) else { return };
        let Some((memfd, slot)) = memory.hold_in(keeper) else { return };
        let place = entry.place;
        let serial = keeper.next_number();
        let Some(record) = keeper.record(&Label { block, length: stat.length, place, file, serial, memfd, slot })
        else {
            return;
        };
        for range in blocks.valid_ranges(block) {
            let hit = blocks.lookup(block, range.start, range.end - range.start).expect("the range is valid");
            record.set_crcs(range.start, hit.crcs);
        }
        memory.record().replace(Some(record));
    }

    /// Carries out [`Command::Relabel`](crate::cache::Command::Relabel).
    pub(super) fn relabel(&self, id: EntryId) {
        if let Some(cached) = self.indexed(id) {
            cached.memory.record().take();
            self.keep(cached.entry.block.get());
        }
    }

    /// Records the sectors that a block of an under-store has got from `offset` on.
    pub(super) fn keep_fetched(&self, block: BlockId, memory: &Memory, offset: u32, crcs: &[u32]) {
        if let Some(record) = &*memory.record().borrow() {
            return record.set_crcs(offset, crcs);
        }
        self.keep(block);
    }

    /// Leaks the recorded blocks of a stopping shard, because dropping them would erase and free them.
    pub(super) fn leave_to_keeper(&self) {
        let blocks = self.blocks.borrow();
        let memories = blocks.iter().map(|(_, cached)| &cached.memory);
        memories.filter(|memory| memory.record().borrow().is_some()).cloned().for_each(std::mem::forget);
        std::mem::forget(self.kept.unverified.take());
    }
}

/// Taking over.
impl Shard {
    /// Takes over memory of the previous worker, whose pages the cache has granted.
    pub(super) fn adopt(self: &Rc<Self>, share: ShardShare) {
        self.kept.keeper.get_or_init(|| share.keeper);
        let pool = self.pool.clone();
        self.executor.spawn(async move { pool.free_released().await });

        let mut blocks = self.pool.adopt(&self.slab, share.memfds, share.pages);
        blocks.extend(share.parts.into_iter().filter_map(|part| part.adopt(&self.pool)));
        // The cache learns of them in their former order, which determines evictions and the version that a pin holds.
        blocks.sort_unstable_by_key(|(label, _)| label.serial);
        let order: Vec<_> = blocks.iter().map(|(label, _)| label.block).collect();
        let unverified = |(label, memory): (Label, Memory)| {
            (label.block, Rc::new(Unverified { label, memory, verification: tokio::sync::OnceCell::new() }))
        };
        self.kept.unverified.replace(blocks.into_iter().map(unverified).collect());
        let this = Rc::clone(self);
        self.executor.spawn_in(Queue::Background, async move {
            for block in order {
                this.verify_kept(block).await;
            }
            this.cache.shared.end_restoring();
        });
    }

    /// If a block waits for its verification, verifies it, moves it into the index unless it is damaged, and returns
    /// true.
    pub(super) async fn verify_kept(&self, block: BlockId) -> bool {
        let Some(kept) = self.kept.unverified.borrow().get(&block).cloned() else { return false };
        let verify = async || {
            let ranges = self.verified_ranges(&kept).await;
            let is_wanted = self.kept.unverified.borrow_mut().remove(&block).is_some();
            match ranges {
                Some(ranges) if is_wanted => self.insert_verified(&kept, ranges),
                Some(_) => {}
                None => tracing::warn!(%block, "a block of the previous worker is damaged; it will be fetched again"),
            }
        };
        // Boxed, so that the tasks of cold reads stay small.
        Box::pin(kept.verification.get_or_init(verify)).await;
        true
    }

    /// Returns `None` if any cached byte of the block is wrong.
    async fn verified_ranges(&self, Unverified { label, memory, .. }: &Unverified) -> Option<CachedRanges> {
        let read = |record: &Record| -> CachedRanges {
            let steps =
                record.cached_ranges(label.length).into_iter().flat_map(|range| pieces(range, STEP_BYTES_MAX as u32));
            steps.map(|range| (range.clone(), record.crcs(&range).collect())).collect()
        };
        let ranges = memory.record().borrow().as_ref().map(read)?;
        for (range, crcs) in &ranges {
            self.executor.step(range.len()).await;
            let span = memory.span(range.start as usize..range.end as usize);
            // SAFETY: the block is not in the index, so nothing writes it.
            #[allow(unsafe_code)]
            verify_sectors(unsafe { span.bytes() }, crcs).ok()?;
        }
        let is_complete = ranges.iter().map(|(range, _)| range.end - range.start).sum::<u32>() == label.length;
        (is_complete || !is_immutable(memory)).then_some(ranges)
    }

    fn insert_verified(&self, Unverified { label, memory, .. }: &Unverified, ranges: CachedRanges) {
        let mut blocks = self.blocks.borrow_mut();
        let block = label.block;
        if blocks.stat(block).is_some() {
            return;
        }
        let hold = self.cache.insert_kept(label, memory);
        let inserted =
            blocks.insert(block, label.length, CachedBlock { memory: memory.clone(), entry: Rc::clone(&hold) });
        debug_assert!(inserted.is_ok(), "it was not found");
        // Otherwise each restart would write all pinned blocks again.
        let is_stored = (self.cache.shared.stored(block))
            .is_some_and(|stored| ranges.iter().all(|(range, _)| stored.file.contains(range)));
        for (range, crcs) in ranges {
            let fetch = blocks.begin_fetch(block, range).expect("the ranges are distinct grains of a new block");
            blocks.complete_fetch(fetch, &crcs);
        }
        self.mark_if_extra(&hold);
        self.cache.send((!is_stored).then_some(Event::Filled(hold.id)));
    }
}

fn is_immutable(memory: &Memory) -> bool {
    matches!(memory, Memory::Block(block) if block.is_exported()) || matches!(memory, Memory::Part(_))
}
