//! Decides which partly written blocks are moved from memory to a file on the worker's disk.
//!
//! A writer that waits for memory gets it only if other writers finish their blocks. But a program that writes many
//! files at once may finish none until the end. So the blocks of idle writers are *spilled*: further writes go to a
//! file, and the block needs memory again only when it is complete. Writers that wait for an under-store are not
//! spilled, because that wait is the intended backpressure.

use super::Cache;
use super::event::{Command, Refusal, Ticket, WriterId};
use super::writers::{STALL_MS, TURN_MS};

/// How long a writer waits for other writers to free memory, before its own block is spilled to disk.
pub(super) const WAIT_MS_MAX: u64 = 2_000;
/// How long nothing is spilled after the disk has refused a block.
const FAILURE_PAUSE_MS: u64 = 60_000;
/// Partly written blocks should take at most `1 / UNFINISHED_PART` of the available memory, so that some is left for
/// readers. Above that, the blocks of stalled writers are moved to disk.
const UNFINISHED_PART: u64 = 2;

#[derive(Default)]
pub(super) struct Spills {
    paused_until_ms: u64,
    /// The last time at which memory was about to become free without spilling, because blocks were being uploaded or
    /// writers were waiting for evictions. A writer's wait counts towards `WAIT_MS_MAX` only from this time on.
    pub(super) draining_ms: u64,
}

impl Cache {
    fn can_spill(&self) -> bool {
        self.now_ms >= self.spills.paused_until_ms
    }

    /// Moves the partly written blocks of idle writers to disk, so that each queued writer has memory to finish its
    /// block.
    pub(super) fn spill_for_queued(&mut self) {
        self.spill(self.writers.lacking_bytes(self.room()), TURN_MS);
    }

    pub(super) fn tick_spills(&mut self) {
        self.spill(self.writers.held_bytes().saturating_sub(self.room() / UNFINISHED_PART), STALL_MS);
    }

    /// Starts spills until at least `bytes` are leaving memory. Only writers that have been idle for `idle_ms` are
    /// chosen.
    fn spill(&mut self, bytes: u64, idle_ms: u64) {
        if bytes > 0 && self.can_spill() {
            let chosen = self.writers.begin_spills(bytes, idle_ms, self.now_ms);
            self.commands.extend(chosen.into_iter().map(|(shard, writer)| Command::Spill { shard, writer }));
        }
    }

    /// Chooses a queued request for memory whose writer should continue its block on disk instead. That happens if the
    /// request has waited too long, or if the writers are deadlocked over memory.
    pub(super) fn request_to_spill(&self) -> Option<Ticket> {
        if self.writers.queued.is_empty() || !self.can_spill() {
            return None;
        }
        let is_deadlocked = self.writers.is_deadlocked();
        let due = self.writers.spillable_requests().filter(|request| {
            is_deadlocked && self.writers.bytes_after(request) > request.bytes
                || self.now_ms >= request.since_ms.max(self.spills.draining_ms) + WAIT_MS_MAX
        });
        due.max_by_key(|request| request.writer).map(|request| request.ticket)
    }

    /// Refuses a writer's request for memory, and tells the writer to continue its block on disk instead.
    pub(super) fn spill_instead(&mut self, ticket: Ticket) {
        self.writers.withdraw_to_spill(ticket);
        self.commands.push(Command::Refuse(ticket, Refusal::Spill));
    }

    pub(super) fn cancel_spill(&mut self, writer: WriterId, has_failed: bool) {
        self.writers.cancel_spill(writer, self.now_ms);
        if has_failed {
            self.spills.paused_until_ms = self.now_ms + FAILURE_PAUSE_MS;
        }
    }
}
