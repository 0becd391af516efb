//! The memory budget: who gets pages, which blocks make room, and who is refused.
//!
//! Pages are counted from their grant until a shard has really freed them, whoever uses them meanwhile. The sizes of
//! blocks only estimate what an eviction will free: small blocks share pages, and a reply may still be sent from an
//! evicted block.
//!
//! Blocks are also evicted for the buffers of uploads. Those take no pages, so a stalled store makes no writer wait.

use super::Cache;
use super::entries::{Class, Entry};
use super::event::{Command, EntryId, MemoryUsage, Purpose, Refusal, Ticket};
use super::writers::{Growth, WriteRequest};
use citius_wire::FileKey;
use citius_wire::units::PAGE_BYTES;
use std::collections::{BTreeMap, VecDeque};

/// How long writers and loads wait for memory that others will release, while none of their kind gets any.
const WAIT_TIMEOUT_MS: u64 = 300_000;
/// How long a writer waits when only clients can help, by unmapping blocks, receiving their replies or closing files.
const CLIENT_TIMEOUT_MS: u64 = 5_000;
/// The same for a load, whose client can read without the cache.
const UNMAP_TIMEOUT_MS: u64 = 100;
/// How long a read waits for evictions before it bypasses the cache.
const READ_TIMEOUT_MS: u64 = 1_000;
/// Blocks are evicted for waiting requests of at most one part in this many of the memory, so a long queue does not
/// empty it.
const DEMAND_PART: u64 = 8;
/// Loads evict nothing while one part in this many of the memory is being fetched.
const FETCHING_PART: u64 = 2;
/// Local writers get whole blocks while unfinished blocks take at most one part in this many of the room.
const MAP_WRITE_PART: u64 = 4;

/// A waiting read or load.
#[derive(Clone, Copy)]
struct ReadRequest {
    ticket: Ticket,
    entry: Option<EntryId>,
    bytes: u64,
    since_ms: u64,
    is_load: bool,
    is_speculative: bool,
}

#[derive(Default)]
pub(super) struct Budget {
    pub(super) capacity_bytes: u64,
    memfds_max: u64,
    granted_bytes: u64,
    pub(super) buffered_bytes: u64,
    reads: VecDeque<ReadRequest>,
    /// Bytes that a trim of each shard may free, before and after it was ordered.
    spare: BTreeMap<u16, u64>,
    trimming: BTreeMap<u16, u64>,
    write_granted_ms: u64,
    read_granted_ms: u64,
    /// See [`Cache::tick_budget`].
    hopeful_ms: u64,
}

impl Budget {
    pub(super) fn new(capacity_bytes: u64, memfds_max: u64) -> Self {
        Self { capacity_bytes, memfds_max, ..Self::default() }
    }

    fn free_bytes(&self) -> u64 {
        self.capacity_bytes - self.granted_bytes
    }

    /// The bytes that reads and loads are waiting for.
    pub(super) fn awaited_bytes(&self) -> u64 {
        self.reads.iter().map(|request| request.bytes).sum()
    }

    pub(super) fn release(&mut self, bytes: u64) {
        self.granted_bytes = self.granted_bytes.checked_sub(bytes).expect("only granted pages are freed");
    }

    pub(super) fn add_spare(&mut self, shard: u16, bytes: u64) {
        let spare = self.spare.entry(shard).or_default();
        *spare = (*spare + bytes).min(self.capacity_bytes);
    }

    pub(super) fn end_trim(&mut self, shard: u16) {
        self.trimming.remove(&shard);
    }
}

impl Cache {
    /// The memory that cannot be evicted, by reason.
    pub(crate) fn memory_usage(&self) -> MemoryUsage {
        let totals = self.entries.memory();
        MemoryUsage {
            capacity_bytes: self.budget.capacity_bytes,
            unpersisted_bytes: totals.of(Class::Kept) + totals.of(Class::Draining),
            writing_bytes: self.writers.held_bytes(),
            pinned_bytes: totals.of(Class::Pinned),
            scratch_bytes: totals.scratch_bytes,
            mapped_bytes: totals.of(Class::Mapped),
            fetching_bytes: totals.busy_bytes,
        }
    }

    /// Whether the buffers of uploads are at most `bytes_max`, and fit beside the blocks that cannot be evicted.
    pub(crate) fn buffers_fit(&self, bytes_max: u64) -> bool {
        let written_bytes = self.writers.held_bytes() + self.entries.memory().of(Class::Draining);
        self.budget.buffered_bytes <= self.room().saturating_sub(written_bytes).min(bytes_max)
    }

    pub(crate) fn waiting_writers(&self) -> usize {
        self.writers.requests().count()
    }

    /// Whether a writer or a reader waits for blocks to leave memory. Loads do not count: they are background work too.
    pub(crate) fn is_urgent(&self) -> bool {
        !self.writers.admitted.is_empty() || self.budget.reads.iter().any(|request| !request.is_load)
    }

    pub(super) fn reserve(&mut self, ticket: Ticket, bytes: u64, purpose: Purpose) {
        let since_ms = self.now_ms;
        match purpose {
            Purpose::Write { shard, writer, claim_bytes } => {
                let growth = if claim_bytes == 0 { Growth::Complete } else { Growth::InFrames { shard } };
                self.writers.enqueue(WriteRequest { ticket, writer, bytes, since_ms }, claim_bytes, growth);
                if self.writers.is_spilling(writer) {
                    self.spill_instead(ticket);
                }
            }
            Purpose::MapWrite(writer) if self.writers.held_bytes() + bytes <= self.room() / MAP_WRITE_PART => {
                self.writers.enqueue(WriteRequest { ticket, writer, bytes, since_ms }, bytes, Growth::Mapped);
            }
            Purpose::MapWrite(_) => self.refuse(ticket),
            Purpose::Read(entry) | Purpose::Load(entry) | Purpose::Speculation(entry) => {
                let is_speculative = matches!(purpose, Purpose::Speculation(_));
                let is_load = matches!(purpose, Purpose::Load(_));
                self.enqueue_read(ReadRequest { ticket, entry, bytes, since_ms, is_load, is_speculative });
            }
        }
    }

    fn enqueue_read(&mut self, request: ReadRequest) {
        let entry = request.entry.and_then(|id| self.entries.get(id));
        if let Some(limit_bytes) = entry.and_then(|entry| self.entries.rules().quota_in_the_way(entry, request.bytes)) {
            return self.commands.push(Command::Refuse(request.ticket, Refusal::Quota { limit_bytes }));
        }
        // Nothing is evicted for a request that cannot fit anyway.
        let own_bytes = entry.filter(|entry| entry.class() == Class::Evictable).map_or(0, |entry| entry.size.bytes);
        let written_bytes = self.writers.held_bytes() + self.entries.memory().of(Class::Draining);
        if own_bytes + request.bytes + written_bytes > self.room_max() {
            return self.refuse(request.ticket);
        }
        if let Some(id) = request.entry {
            self.entries.update(id, |entry| entry.requests += 1);
        }
        let at = self.budget.reads.partition_point(|earlier| earlier.is_speculative <= request.is_speculative);
        self.budget.reads.insert(at, request);
    }

    /// Removes a request from its queue.
    pub(super) fn withdraw(&mut self, ticket: Ticket) {
        let reads = &mut self.budget.reads;
        match reads.iter().position(|request| request.ticket == ticket).and_then(|at| reads.remove(at)) {
            Some(ReadRequest { entry: Some(id), .. }) => self.entries.update(id, |entry| entry.requests -= 1),
            Some(_) => {}
            None => self.writers.withdraw(ticket),
        }
    }

    pub(super) fn refuse(&mut self, ticket: Ticket) {
        self.withdraw(ticket);
        self.commands.push(Command::Refuse(ticket, Refusal::Full(self.memory_usage())));
    }

    /// The memory that can be had by waiting, if clients unmap their blocks.
    pub(super) fn room_max(&self) -> u64 {
        let totals = self.entries.memory();
        let pinned = if self.can_move_pins() { 0 } else { totals.of(Class::Pinned) };
        self.budget.capacity_bytes.saturating_sub(totals.of(Class::Kept) + pinned)
    }

    /// Whether pinned blocks can leave memory for a device. A block that waits for its first bytes has nothing to store
    /// yet, but it will, so it counts only if a device has room for it.
    pub(super) fn can_move_pins(&self) -> bool {
        let has_bytes = |entry: &Entry| entry.has_unstored_bytes || self.entries.stored(entry.block).is_some();
        let mut pins = self.entries.movable_pins().map(|(_, entry)| entry);
        pins.find(|entry| has_bytes(entry) || self.fits_below(entry)).is_some_and(|entry| self.can_leave_memory(entry))
    }

    /// The memory that can be had by waiting.
    pub(super) fn room(&self) -> u64 {
        self.room_max().saturating_sub(self.entries.memory().of(Class::Mapped))
    }

    /// Grants free pages: to writers first, because readers can bypass the cache, and to each kind in order.
    pub(super) fn grant(&mut self) {
        self.writers.admit(self.room(), self.now_ms);
        while let Some(&WriteRequest { ticket, bytes, .. }) = self.writers.admitted.front() {
            if !self.try_grant(ticket, bytes) {
                return;
            }
            self.writers.grant_first(self.now_ms);
            self.budget.write_granted_ms = self.now_ms;
        }
        while let Some(&ReadRequest { ticket, bytes, .. }) = self.budget.reads.front()
            && self.try_grant(ticket, bytes)
        {
            self.withdraw(ticket);
            self.budget.read_granted_ms = self.now_ms;
        }
    }

    fn try_grant(&mut self, ticket: Ticket, bytes: u64) -> bool {
        let is_free = bytes <= self.budget.free_bytes();
        if is_free {
            self.budget.granted_bytes += bytes;
            self.commands.push(Command::Grant(ticket));
        }
        is_free
    }

    /// Evicts blocks for the waiting requests, for the headroom, and for the limit on memfds.
    pub(super) fn make_room(&mut self) {
        let is_speculative =
            self.writers.admitted.is_empty() && self.budget.reads.front().is_some_and(|read| read.is_speculative);
        let buffered_bytes = self.budget.buffered_bytes - self.budget.buffered_bytes % PAGE_BYTES as u64;
        let mut shortage = (self.demand(is_speculative) + buffered_bytes).saturating_sub(self.budget.free_bytes());
        if shortage > 0 {
            shortage = shortage.saturating_sub(self.trim());
        }
        let staying_max = self.budget.capacity_bytes - self.headroom(self.budget.capacity_bytes, 0);
        loop {
            let totals = self.entries.memory();
            let is_short = totals.of(Class::Leaving) < shortage;
            let lacks_headroom = staying_max < self.budget.capacity_bytes && totals.staying() > staying_max;
            let lacks_memfds = totals.files > self.budget.memfds_max;
            if !is_short && !lacks_headroom && !lacks_memfds {
                return;
            }
            let may_move_pins = lacks_memfds || is_short && self.must_move_pins();
            let victim = match is_speculative && !lacks_headroom && !lacks_memfds {
                true => self.idle_victim(),
                false => self.victim().or_else(|| self.pinned_victim().filter(|_| may_move_pins)),
            };
            let Some(victim) = victim else { return };
            self.demote(victim);
        }
    }

    /// Takes the clean parts of a joined file out of memory. If only some have fitted below the limit of pins, they
    /// go too, and are loaded again: they would hold the memory of all.
    pub(super) fn demote_file(&mut self, file: FileKey) {
        let can_go = |(_, entry): &(EntryId, &Entry)| {
            entry.size.is_joined && matches!(entry.class(), Class::Evictable | Class::Pinned)
        };
        let blocks = self.entries.of_file(file).filter(can_go);
        let blocks: Vec<_> = blocks.map(|(id, entry)| (id, entry.is_pinned && !self.can_leave_memory(entry))).collect();
        for (id, loses_pin) in blocks {
            if loses_pin {
                self.entries.update(id, |entry| (entry.is_pinned, entry.is_over_pin_limit) = (false, true));
            }
            self.demote(id);
        }
    }

    /// Bytes of the requests that are next in line.
    fn demand(&self, is_speculative: bool) -> u64 {
        let capacity = self.budget.capacity_bytes;
        let may_load = self.entries.memory().own_busy_bytes() < capacity / FETCHING_PART;
        let reads = self
            .budget
            .reads
            .iter()
            .take_while(|read| (may_load || !read.is_load) && read.is_speculative == is_speculative);
        let mut demand = 0;
        for bytes in self.writers.admitted.iter().map(|request| request.bytes).chain(reads.map(|request| request.bytes))
        {
            demand += bytes;
            if demand > self.budget.free_bytes().max(capacity / DEMAND_PART) {
                break;
            }
        }
        demand
    }

    /// Has the shards free their spare pages, and returns how many bytes that may bring.
    fn trim(&mut self) -> u64 {
        let Budget { spare, trimming, .. } = &mut self.budget;
        spare.retain(|&shard, &mut bytes| {
            let is_trimming = trimming.contains_key(&shard);
            if !is_trimming {
                trimming.insert(shard, bytes);
                self.commands.push(Command::Trim { shard });
            }
            is_trimming
        });
        spare.values().chain(trimming.values()).sum()
    }

    fn victim(&mut self) -> Option<EntryId> {
        self.entries.victim(None).or_else(|| self.preloaded_victim())
    }

    fn pinned_victim(&self) -> Option<EntryId> {
        let (id, entry) = self.entries.movable_pins().find(|(_, entry)| !entry.is_held)?;
        self.can_leave_memory(entry).then_some(id)
    }

    /// Whether a pinned block is on a device, or could move to one.
    pub(super) fn can_leave_memory(&self, entry: &Entry) -> bool {
        !entry.has_unstored_bytes || self.fits_below(entry)
    }

    /// Whether the next request may push pinned blocks to a device. An unpinned block that fits beside them may not: it
    /// waits for the blocks that are being fetched, or else a parallel load would displace all pins.
    fn must_move_pins(&self) -> bool {
        let Some(read) = self.budget.reads.front().filter(|_| self.writers.admitted.is_empty()) else { return true };
        let entry = read.entry.and_then(|id| self.entries.get(id));
        let usage = self.memory_usage();
        let fixed_bytes = usage.pinned_bytes + usage.written_bytes();
        entry.is_some_and(|entry| entry.is_pinned)
            || fixed_bytes + entry.map_or(0, |entry| entry.size.bytes) + read.bytes > usage.capacity_bytes
    }

    /// A read that has nothing to wait for or has waited too long, or a write whose block can never fit.
    pub(super) fn impossible_request(&self) -> Option<Ticket> {
        let is_too_large = |request: &&WriteRequest| self.writers.bytes_after(request) > self.room_max();
        self.hopeless_read().or_else(|| self.writers.queued.iter().find(is_too_large).map(|request| request.ticket))
    }

    fn is_evicting(&self) -> bool {
        self.entries.memory().leaving > 0 || !self.budget.trimming.is_empty()
    }

    fn hopeless_read(&self) -> Option<Ticket> {
        let is_evicting = self.is_evicting();
        let is_releasing = is_evicting || self.entries.memory().own_busy_bytes() > 0;
        let load_timeout_ms = if is_releasing { WAIT_TIMEOUT_MS } else { UNMAP_TIMEOUT_MS };
        let ends_ms = |request: &ReadRequest| match request.is_load {
            true => request.since_ms.max(self.budget.read_granted_ms) + load_timeout_ms,
            false if is_evicting => request.since_ms + READ_TIMEOUT_MS,
            false => 0,
        };
        self.budget.reads.iter().find(|request| self.now_ms >= ends_ms(request)).map(|request| request.ticket)
    }

    /// A write that cannot be spilled, and has nothing to wait for or has waited too long.
    pub(super) fn hopeless_write(&self) -> Option<Ticket> {
        let writers = &self.writers;
        let totals = self.entries.memory();
        let oldest = writers.requests().min_by_key(|request| request.since_ms)?;
        if writers.is_deadlocked() && totals.of(Class::Mapped) == 0 {
            // One has to give up its pages: the one that began last.
            let holders = writers.queued.iter().filter(|request| writers.bytes_after(request) > request.bytes);
            return holders.max_by_key(|request| request.writer).map(|request| request.ticket);
        }
        let since_ms = oldest.since_ms.max(self.budget.write_granted_ms);
        let hopeful_ms = if self.is_evicting() { self.now_ms } else { self.budget.hopeful_ms };
        let ends_ms = (since_ms + WAIT_TIMEOUT_MS).min(since_ms.max(hopeful_ms) + CLIENT_TIMEOUT_MS);
        (self.now_ms >= ends_ms).then_some(oldest.ticket)
    }

    /// Notes whether waiting writers can still expect memory without the help of clients.
    pub(super) fn tick_budget(&mut self) {
        let totals = self.entries.memory();
        if totals.of(Class::Draining) > 0 || !self.writers.admitted.is_empty() {
            self.spills.draining_ms = self.now_ms;
        }
        let is_releasing = self.is_evicting() || totals.busy_bytes + totals.of(Class::Draining) > 0;
        if is_releasing || self.writers.is_any_active(self.now_ms) {
            self.budget.hopeful_ms = self.now_ms;
        }
    }

    #[cfg(test)]
    pub(super) fn validate_budget(&self) {
        assert!(self.budget.granted_bytes <= self.budget.capacity_bytes);
        let first_write = self.writers.admitted.front().map(|request| request.bytes);
        let first = first_write.or(self.budget.reads.front().map(|request| request.bytes));
        assert!(first.is_none_or(|bytes| bytes > self.budget.free_bytes()), "nobody waits for free pages");
    }
}
