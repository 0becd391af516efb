//! Admission of writers: who may grow an unfinished block next.
//!
//! The pages of an unfinished block cannot be evicted, and its final length is unknown. If writers just took pages,
//! each could end up with a part of a block, and none could finish. If each reserved a whole block, two slow writers
//! would lock everybody else out of 128 MiB. So there are two rules:
//!
//! - **Safety**, by the banker's algorithm (Dijkstra, EWD108): a writer gets pages only if it can still finish its
//!   block, at once or after others that can.
//! - **Turns**: a new block reserves its full size, but only for [`TURN_MS`]. Fast writers finish within their turn, so
//!   they do not spread over all memory and then depend on a slow one. Slow writers keep only what they have written.
//!   There are no turns while many writers are idle: a program that opens many files would wait a turn for each.

use super::event::{Ticket, WriterId};
use std::cell::OnceCell;
use std::collections::{BTreeMap, VecDeque};

/// How long a new block reserves its full size.
pub(super) const TURN_MS: u64 = 250;
/// After this time without a request, others no longer leave room for a writer or wait for it.
pub(super) const STALL_MS: u64 = 2_000;
/// With more idle writers than this, new blocks need no turn.
const IDLE_WRITERS_MAX: usize = 4;

/// How a block gets its pages.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Growth {
    /// All at once, just before it is sealed.
    #[default]
    Complete,
    /// All at once, for a local writer that maps them.
    Mapped,
    /// One by one. Only such a block can be spilled.
    InFrames { shard: u16 },
}

/// A request for pages.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteRequest {
    pub(super) ticket: Ticket,
    pub(super) writer: WriterId,
    pub(super) bytes: u64,
    pub(super) since_ms: u64,
}

/// An unfinished block.
#[derive(Default)]
struct Writer {
    claim_bytes: u64,
    /// Bytes of its admitted requests.
    held_bytes: u64,
    turn_ends_ms: u64,
    granted_ms: u64,
    /// When it was last found in use by an order to spill it.
    spared_ms: u64,
    growth: Growth,
    is_waiting: bool,
    is_spilling: bool,
}

impl Writer {
    /// Bytes that it may still ask for. No block grows beyond the room that there is.
    fn need(&self, room: u64) -> u64 {
        self.claim_bytes.min(room).saturating_sub(self.held_bytes)
    }

    /// Whether it has pages, and has not asked for more within `idle_ms`.
    fn is_idle(&self, idle_ms: u64, now_ms: u64) -> bool {
        self.held_bytes > 0 && !self.is_waiting && now_ms >= self.granted_ms + idle_ms
    }
}

/// The unfinished blocks. Each has at most one request, which is first *queued*, then *admitted*, and then granted as
/// soon as the pages are free.
#[derive(Default)]
pub(super) struct Writers {
    writers: BTreeMap<WriterId, Writer>,
    pub(super) queued: VecDeque<WriteRequest>,
    pub(super) admitted: VecDeque<WriteRequest>,
    held_bytes: u64,
}

impl Writers {
    /// Bytes of all admitted requests.
    pub(super) fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    /// The size of a block after a queued request.
    pub(super) fn bytes_after(&self, request: &WriteRequest) -> u64 {
        self.writers[&request.writer].held_bytes + request.bytes
    }

    /// Whether a writer has pages and does not wait, so that it may finish and release them.
    fn is_any_running(&self) -> bool {
        self.writers.values().any(|writer| writer.held_bytes > 0 && !writer.is_waiting)
    }

    /// Whether such a writer has also been heard of lately, or is being spilled.
    pub(super) fn is_any_active(&self, now_ms: u64) -> bool {
        let mut running = self.writers.values().filter(|writer| writer.held_bytes > 0 && !writer.is_waiting);
        running.any(|writer| writer.is_spilling || !writer.is_idle(STALL_MS, now_ms))
    }

    /// The room that lets each waiting block go on up to `block_bytes_max`, beside the blocks that local writers map.
    pub(super) fn room_for_waiting(&self, block_bytes_max: u64) -> u64 {
        let admitted = self.admitted.iter().map(|request| &self.writers[&request.writer]);
        let admitted = admitted.filter(|writer| writer.growth != Growth::Mapped).map(|writer| writer.held_bytes);
        let Some(largest) = self.queued.iter().map(|request| self.bytes_after(request)).chain(admitted).max() else {
            return 0;
        };
        let mapped = self.writers.values().filter(|writer| writer.growth == Growth::Mapped);
        largest.min(block_bytes_max) + mapped.map(|writer| writer.held_bytes).sum::<u64>()
    }

    /// The bytes that other writers must give up, so that any queued one could finish its block.
    pub(super) fn lacking_bytes(&self, room: u64) -> u64 {
        let need = self.queued.iter().map(|request| self.writers[&request.writer].need(room)).max();
        need.map_or(0, |need| (self.held_bytes + need).saturating_sub(room))
    }

    pub(super) fn enqueue(&mut self, request: WriteRequest, claim_bytes: u64, growth: Growth) {
        let writer = self.writers.entry(request.writer).or_default();
        if writer.growth == Growth::Complete && growth == Growth::Complete {
            // It asks again only if its allocation has fallen short, and it has given the unused pages back.
            self.held_bytes -= std::mem::take(&mut writer.held_bytes);
        }
        writer.claim_bytes = claim_bytes.max(writer.held_bytes + request.bytes);
        (writer.growth, writer.is_waiting) = (growth, true);
        self.queued.push_back(request);
    }

    /// Admits the queued requests that both rules allow, in order. `room` is the memory that is free, evictable,
    /// draining or in unfinished blocks.
    pub(super) fn admit(&mut self, room: u64, now_ms: u64) {
        while let Some(at) = self.next_to_admit(room, now_ms) {
            let request = self.queued.remove(at).expect("a position in the queue");
            let writer = self.writers.get_mut(&request.writer).expect("a request has a writer");
            if writer.held_bytes == 0 {
                writer.turn_ends_ms = now_ms + TURN_MS;
            }
            writer.held_bytes += request.bytes;
            self.held_bytes += request.bytes;
            self.admitted.push_back(request);
        }
    }

    fn next_to_admit(&self, room: u64, now_ms: u64) -> Option<usize> {
        let available = room.saturating_sub(self.held_bytes);
        // Computed only when memory is tight or a block begins.
        let reserved = OnceCell::new();
        let idle = OnceCell::new();
        let banks = OnceCell::new();
        let has_turn = |need: u64| {
            let in_turn = || self.writers.values().filter(|writer| now_ms < writer.turn_ends_ms);
            let reserved: u64 = *reserved.get_or_init(|| in_turn().map(|writer| writer.need(room)).sum());
            let count_idle = || self.writers.values().filter(|writer| writer.is_idle(TURN_MS, now_ms)).count();
            reserved == 0 || reserved + need <= available || *idle.get_or_init(count_idle) > IDLE_WRITERS_MAX
        };
        let is_safe = |request: &WriteRequest, writer: &Writer| {
            let both = || [self.bank(room, |_| false), self.bank(room, |other| other.is_idle(STALL_MS, now_ms))];
            writer.need(room) <= available
                || banks.get_or_init(both).iter().any(|bank| bank.can_finish(request, writer))
        };
        let fitting = || self.queued.iter().enumerate().filter(|(_, request)| request.bytes <= available);
        let allowed = fitting().find(|(_, request)| {
            let writer = &self.writers[&request.writer];
            let needs_turn = writer.held_bytes == 0 && request.bytes < writer.claim_bytes;
            (!needs_turn || has_turn(writer.need(room))) && is_safe(request, writer)
        });
        // If the room has shrunk, nobody may be safe. The largest block goes on then: it may end before its claim.
        let largest = || fitting().max_by_key(|(_, request)| self.writers[&request.writer].held_bytes);
        allowed.or_else(|| largest().filter(|_| self.is_deadlocked())).map(|(at, _)| at)
    }

    /// Whether all writers that have pages are queued.
    pub(super) fn is_deadlocked(&self) -> bool {
        !self.queued.is_empty() && self.admitted.is_empty() && !self.is_any_running()
    }

    /// The writers as the banker sees them, without the excluded ones and their pages.
    fn bank(&self, room: u64, is_excluded: impl Fn(&Writer) -> bool) -> Bank {
        let available = room.saturating_sub(self.held_bytes);
        let included = || self.writers.iter().filter(|(_, writer)| writer.held_bytes > 0 && !is_excluded(writer));
        let room = room.min(available + included().map(|(_, writer)| writer.held_bytes).sum::<u64>());
        let mut by_need: Vec<_> = included().map(|(id, writer)| (writer.need(room), writer.held_bytes, *id)).collect();
        by_need.sort_unstable();
        Bank { room, available, by_need }
    }

    /// Ends the first admitted request, whose pages are free now.
    pub(super) fn grant_first(&mut self, now_ms: u64) {
        let request = self.admitted.pop_front().expect("a request to grant");
        let writer = self.writers.get_mut(&request.writer).expect("a request has a writer");
        (writer.is_waiting, writer.granted_ms) = (false, now_ms);
    }

    /// Removes a request without granting it.
    pub(super) fn withdraw(&mut self, ticket: Ticket) {
        for (requests, is_admitted) in [(&mut self.queued, false), (&mut self.admitted, true)] {
            let at = requests.iter().position(|request| request.ticket == ticket);
            let Some(request) = at.and_then(|at| requests.remove(at)) else { continue };
            let writer = self.writers.get_mut(&request.writer).expect("a request has a writer");
            writer.is_waiting = false;
            if is_admitted {
                writer.held_bytes -= request.bytes;
                self.held_bytes -= request.bytes;
            }
        }
    }

    /// Forgets a block. Returns its request, if it had one.
    pub(super) fn end(&mut self, id: WriterId) -> Option<Ticket> {
        let ticket = self.requests().find(|request| request.writer == id).map(|request| request.ticket);
        ticket.inspect(|ticket| self.withdraw(*ticket));
        self.held_bytes -= self.writers.remove(&id)?.held_bytes;
        ticket
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = &WriteRequest> {
        self.admitted.iter().chain(&self.queued)
    }

    #[cfg(test)]
    pub(super) fn validate(&self) {
        assert_eq!(self.held_bytes, self.writers.values().map(|writer| writer.held_bytes).sum::<u64>());
        assert!(self.requests().all(|request| self.writers[&request.writer].is_waiting));
        assert_eq!(self.requests().count(), self.writers.values().filter(|writer| writer.is_waiting).count());
    }
}

/// Spilling.
impl Writers {
    pub(super) fn is_spilling(&self, id: WriterId) -> bool {
        self.writers[&id].is_spilling
    }

    pub(super) fn spillable_requests(&self) -> impl Iterator<Item = &WriteRequest> {
        self.queued.iter().filter(|request| matches!(self.writers[&request.writer].growth, Growth::InFrames { .. }))
    }

    /// Chooses the writers that have been idle longest, until `bytes` are being spilled. Returns them with their
    /// shards.
    pub(super) fn begin_spills(&mut self, bytes: u64, idle_ms: u64, now_ms: u64) -> Vec<(u16, WriterId)> {
        let spilling = self.writers.values().filter(|writer| writer.is_spilling);
        let mut rest = bytes.saturating_sub(spilling.map(|writer| writer.held_bytes).sum());
        let is_due = |writer: &Writer| writer.is_idle(idle_ms, now_ms) && now_ms >= writer.spared_ms + idle_ms;
        let mut idle: Vec<_> =
            self.writers.iter_mut().filter(|(_, writer)| !writer.is_spilling && is_due(writer)).collect();
        idle.sort_by_key(|(_, writer)| writer.granted_ms);
        let mut chosen = Vec::new();
        for (id, writer) in idle {
            if rest > 0
                && let Growth::InFrames { shard } = writer.growth
            {
                (writer.is_spilling, rest) = (true, rest.saturating_sub(writer.held_bytes));
                chosen.push((shard, *id));
            }
        }
        chosen
    }

    /// Removes a queued request, whose block is spilled instead.
    pub(super) fn withdraw_to_spill(&mut self, ticket: Ticket) {
        let id = self.queued.iter().find(|request| request.ticket == ticket).expect("a queued request").writer;
        self.withdraw(ticket);
        self.writers.get_mut(&id).expect("a request has a writer").is_spilling = true;
    }

    pub(super) fn cancel_spill(&mut self, id: WriterId, now_ms: u64) {
        if let Some(writer) = self.writers.get_mut(&id) {
            (writer.is_spilling, writer.spared_ms) = (false, now_ms);
        }
    }
}

struct Bank {
    room: u64,
    available: u64,
    /// Needed and held bytes of each writer, the smallest need first.
    by_need: Vec<(u64, u64, WriterId)>,
}

impl Bank {
    /// Whether a writer can finish after its request, if those who need less finish first.
    fn can_finish(&self, request: &WriteRequest, writer: &Writer) -> bool {
        let own_need = writer.need(self.room).saturating_sub(request.bytes);
        let mut available = self.available - request.bytes;
        for (need, held, _) in self.by_need.iter().filter(|(.., id)| *id != request.writer) {
            if own_need <= available || *need > available {
                break;
            }
            available += held;
        }
        own_need <= available
    }
}
