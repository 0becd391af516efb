//! Decides which bytes of an open file are fetched ahead.
//!
//! Each read continues one of a few *cursors*, or begins one.
//! - A cursor that moves forward or backward gets a window that grows with its way, gaps included.
//! - Cursors that begin at equal distances have a *stride*, and get the next pieces.
//! - Reads all over the file get each block that they touch.
//!
//! All of these spend the same [`Credit`]. Only a forward reader without gaps gets read-ahead before a store has made it
//! wait.

use super::credit::{ALLOWANCE_BYTES, Credit, FETCHED_PER_READ};
use citius_wire::Window;
use core::ops::Range;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

const CURSORS_MAX: usize = 16;
/// A cursor is steady after this many reads, or bytes. Before that, its reads may come from a single page fault, and its
/// window is only as long as its way.
const STEADY_READS_MIN: u64 = 5;
const STEADY_BYTES_MIN: u64 = 8 << 20;
/// The window of a steady cursor is this multiple of its way, as far as the credit allows.
const WINDOW_PER_READ: u64 = 4;
const STEADY_WINDOW_BYTES_MIN: u64 = 1 << 20;
/// The first window in a range that is consumed as a stream. It needs no credit, because the caller has asked for it.
const STREAM_WINDOW_BYTES: u64 = 32 << 20;
/// A window advances in steps of at least this size, because under-stores bill each request. `STEP_BYTES_MAX` is the
/// largest request that a worker sends.
pub(super) const STEP_BYTES_MIN: u64 = 256 << 10;
const STEP_BYTES_MAX: u64 = 16 << 20;
/// The requests into which a window is split, and the same while its reader keeps waiting for the store.
const REQUESTS_PER_WINDOW: u64 = 32;
const REQUESTS_PER_AWAITED_WINDOW: u64 = 128;
/// The first window in one large read call.
const NEEDED_BYTES_MAX: u64 = REQUESTS_PER_AWAITED_WINDOW * STEP_BYTES_MAX;
/// A wait for a store takes about as long as receiving this many bytes, so it is seldom worth splitting twice as many.
pub(super) const WAIT_BYTES: u64 = 1 << 20;
/// The longest gap that a cursor skips.
const GAP_BYTES_MAX: u64 = WAIT_BYTES / 2;
/// While only one in this many reads of new bytes has waited, each skip earns `WAIT_BYTES` of credit for its gap.
const READS_PER_WAIT_MIN: u64 = 10;
/// The waits after which a cursor that skips, or moves backward, gets a window.
const WAITS_MIN: u64 = 3;
/// Reads of threads and of a POSIX mount arrive out of order, by up to this many of their lengths and bytes.
const REORDERED_READS_MAX: u64 = 4;
const REORDERED_BYTES_MAX: u64 = 4 << 20;
/// The kernel reads up to this many of its requests ahead of a program, and up to two thirds of a cursor's way. Those
/// bytes are a guess already, and earn nothing.
const KERNEL_READS_AHEAD: u64 = 2;
const STRIDE_SKIPS_MIN: u64 = 3;
/// The skips of a stride may differ by two pages, because a POSIX mount gets whole pages to read. They may also differ by
/// this part of a piece, because compressed pieces are not equally long.
const DEVIATION_BYTES_MAX: u64 = 8 << 10;
const DEVIATION_PART: u64 = 8;
/// The most pieces of a stride that are fetched ahead. Each takes a request.
const PIECES_MAX: u64 = 64;
/// Reads are all over the file after this many backward jumps of over a quarter of it. Shuffled records reach that after
/// about 30 reads, while a scan of some columns never does.
const JUMPS_BACK_MIN: u64 = 8;

/// The caller's knowledge of the bytes that follow a read.
#[derive(Clone, Copy, Debug)]
pub enum Outlook {
    /// It knows nothing.
    Unknown,
    /// This read is one piece of a larger read call, which ends at this offset.
    NeededUntil(u64),
    /// The caller is consuming a byte range as a stream. The range ends at this offset.
    StreamedUntil(u64),
}

/// The facts about a file and its client at the time of a read.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// Length of the file.
    pub file_bytes: u64,
    /// Length of its full blocks.
    pub block_bytes: u64,
    /// See [`Config::readahead_blocks`](crate::Config::readahead_blocks).
    pub blocks_ahead: u64,
    /// The memory for the read-ahead of all files, or 0 if that is not known yet.
    pub memory_bytes: u64,
    /// Whether the reads include the kernel's own read-ahead.
    pub is_behind_kernel: bool,
    /// Whether patterns other than sequential reads get read-ahead.
    pub may_prefetch: bool,
    /// Whether a worker has reported a wait for a slow store since the previous read.
    pub has_waited: bool,
}

/// The decision after one read.
#[derive(Debug, Default)]
pub struct Plan {
    /// The ranges to fetch now, the nearest first. Usually there are none.
    pub ranges: Vec<Range<u64>>,
    /// The part of a forward window that those ranges make up. Pass it to [`Stream::record_answer`] when they have
    /// arrived.
    pub advance: Range<u64>,
    /// The offset up to which the next blocks may be mapped ahead, or 0. Mapping a block fetches its missing bytes, and would
    /// overtake the smaller requests for them. A stream maps nothing, because its receiver may be slow, and a worker cannot
    /// evict a mapped block.
    pub mappable_until: u64,
    /// Whether to fetch the whole block of the read, if idle memory allows.
    pub wants_block: bool,
    /// The bytes that the program has read in order up to here, or 0 if gaps make up over a quarter of them.
    pub sequence_bytes: u64,
}

/// The read-ahead of one open file.
#[derive(Default)]
pub struct Stream {
    pub(super) credit: Credit,
    /// The most recently used first.
    cursors: VecDeque<Cursor>,
    unanswered: Vec<Range<u64>>,
    /// The reads that would have waited without read-ahead, and those that have.
    new_reads: u64,
    pub(super) waits: u64,
    /// The time from which the cursors' windows count.
    began: Option<Instant>,
    /// How far this file may fetch ahead, while other files take the rest of the memory for that.
    pub(super) share_bytes: Option<u64>,
    /// Holds that share until the file is closed, or read to its end.
    pub(super) share_key: Option<Arc<()>>,
    /// The last block that was larger than that share. Its beginning may have been evicted.
    crowded_block: Option<u64>,
    /// The reads of new bytes outside any sequence, and the offset of the last one.
    jumps: u64,
    last_jump: u64,
    jumps_back: u64,
    /// None of these is fetched whole again. Otherwise each small read in a file larger than the cache could fetch a block.
    fetched_blocks: BTreeSet<u64>,
    /// The sum of the reads that have ended.
    pub(super) returned_bytes: u64,
    /// The credit that the open has spent on reading the whole file, until reads show that this was of use.
    pub(super) stake_bytes: u64,
}

#[derive(Default)]
struct Cursor {
    /// The offset of its first read.
    origin: u64,
    span: Range<u64>,
    reads: u64,
    read_bytes: u64,
    waits: u64,
    /// Covers its span and its windows.
    fetched: Range<u64>,
    /// The end of the program's last call. A call that spans several blocks counts as one read.
    needed_until: u64,
    /// Counts the blocks that the reader has had to wait for.
    window: Window,
    stride: Stride,
}

/// The equal skips that have led from the offset `first` to the origin of a cursor.
#[derive(Clone, Copy, Default)]
struct Stride {
    first: u64,
    skips: u64,
    piece_bytes: u64,
    /// The largest error so far in predicting a skip.
    deviation_bytes: u64,
    /// The number of the last skip whose piece has been fetched.
    fetched_skips: u64,
}

impl Stream {
    /// Records a read within one block. The clock is asked only once for each block of a cursor.
    pub(super) fn plan(
        &mut self,
        read: &Range<u64>,
        outlook: Outlook,
        at: &Conditions,
        now: impl FnOnce() -> Instant,
    ) -> Plan {
        let needed_until = if let Outlook::NeededUntil(end) = outlook { end.min(at.file_bytes) } else { 0 };
        let is_new = self.credit.earn(&(read.start..read.end.max(needed_until)));
        self.new_reads += u64::from(is_new);
        self.waits += u64::from(at.has_waited);
        let found = self.cursors.iter().position(|cursor| cursor.is_continued_by(read));
        let mut cursor = match found.and_then(|index| self.cursors.remove(index)) {
            Some(cursor) => cursor,
            None => Cursor::at(read.start, self.stride_to(read.start, at)),
        };
        let block_end = read.end.next_multiple_of(at.block_bytes);
        if cursor.span.end + at.block_bytes <= block_end {
            let is_waiting = self.unanswered.iter().any(|range| range.start < block_end && read.start < range.end);
            let now = now();
            let elapsed = now.saturating_duration_since(*self.began.get_or_insert(now));
            cursor.window.record(if is_waiting { cursor.read_bytes.min(at.block_bytes) } else { 0 }, elapsed);
        }
        let block = read.start / at.block_bytes;
        if self.share_bytes.is_some_and(|bytes| bytes < at.block(block).end - at.block(block).start) {
            self.crowded_block = Some(block);
        }
        cursor.record(read, needed_until, at.has_waited);
        let room_bytes = self.room_bytes(&cursor, read, at);
        let mut plan = self.plan_window(&mut cursor, read, outlook, room_bytes, at);
        if cursor.reads == 1 && cursor.stride.skips >= STRIDE_SKIPS_MIN {
            self.plan_pieces(&mut cursor, room_bytes, at, &mut plan.ranges);
        }
        plan.wants_block = is_new && plan.sequence_bytes == 0 && at.may_prefetch && self.plan_block(read.start, at);
        self.cursors.truncate(CURSORS_MAX - 1);
        self.cursors.push_front(cursor);
        plan
    }

    /// Records that the [`Plan::advance`] has arrived, or never will.
    pub fn record_answer(&mut self, advance: &Range<u64>) {
        self.unanswered.retain(|unanswered| unanswered != advance);
    }

    pub(crate) fn forget_cursors(&mut self) {
        self.cursors.clear();
    }

    /// The process has read `read_bytes` of the block, perhaps through other handles.
    pub(super) fn try_complete(&mut self, block: u64, read_bytes: u64, at: &Conditions) -> bool {
        let read_bytes = read_bytes.max(self.credit.read_bytes());
        self.crowded_block != Some(block) && self.credit.try_spend(&at.block(block), read_bytes)
    }

    /// The most bytes that may be unread: a few blocks, and more while the reader catches up with them.
    fn room_bytes(&self, cursor: &Cursor, read: &Range<u64>, at: &Conditions) -> u64 {
        let near_bytes = read.end.next_multiple_of(at.block_bytes) - read.end + at.blocks_ahead * at.block_bytes;
        match self.share_bytes.unwrap_or(at.memory_bytes) {
            0 => near_bytes,
            share_bytes if at.blocks_ahead == 0 => near_bytes.min(share_bytes),
            share_bytes => (near_bytes + cursor.window.growth_bytes()).min(share_bytes),
        }
    }

    fn plan_window(
        &mut self,
        cursor: &mut Cursor,
        read: &Range<u64>,
        outlook: Outlook,
        room_bytes: u64,
        at: &Conditions,
    ) -> Plan {
        let (Range { start, end }, fetched) = (cursor.span.clone(), cursor.fetched.clone());
        let lead_bytes = if at.is_behind_kernel { KERNEL_READS_AHEAD * (read.end - read.start) } else { 0 };
        let way_bytes = (end - start).saturating_sub(lead_bytes).max((end - start) / 3);
        let is_dense = cursor.read_bytes >= (end - start) - (end - start) / 4;
        let is_sequential = cursor.reads > 1 && is_dense && !cursor.is_backward();
        let is_skipping =
            !is_sequential && at.may_prefetch && cursor.waits >= WAITS_MIN && cursor.reads >= STEADY_READS_MIN;
        if is_skipping && !is_dense && self.new_reads >= READS_PER_WAIT_MIN * self.waits {
            self.credit.granted_bytes += WAIT_BYTES;
        }
        let Stride { skips, piece_bytes, deviation_bytes, fetched_skips, .. } = cursor.stride;
        // A piece that was too large to be fetched ahead needs a window.
        let is_in_piece =
            fetched_skips >= skips.max(STRIDE_SKIPS_MIN) && end - start <= piece_bytes + 2 * deviation_bytes;
        let wanted_bytes = if !(is_sequential || is_skipping) || is_in_piece {
            0
        } else if cursor.reads < STEADY_READS_MIN && way_bytes < STEADY_BYTES_MIN {
            way_bytes.max(STEP_BYTES_MIN)
        } else {
            // A cursor takes no credit that another one has earned.
            let own_bytes = (FETCHED_PER_READ - 1) * way_bytes + ALLOWANCE_BYTES;
            (WINDOW_PER_READ * way_bytes).clamp(STEADY_WINDOW_BYTES_MIN, own_bytes)
        };
        let left_bytes = self.credit.left_bytes(self.credit.read_bytes().saturating_sub(end - start - way_bytes));
        let paid = self.credit.paid_around(&fetched);
        let paid_bytes = if cursor.is_backward() { start - paid.start } else { paid.end - end };
        let window_bytes = wanted_bytes.min(room_bytes).min(paid_bytes + left_bytes);
        let request_bytes = cursor.request_bytes(window_bytes, at);
        let mut plan = Plan { sequence_bytes: if is_sequential { way_bytes } else { 0 }, ..Plan::default() };
        if cursor.is_backward() && window_bytes > 0 {
            let ahead = start.saturating_sub(window_bytes).next_multiple_of(step_of(window_bytes))..fetched.start;
            cursor.fetched.start = ahead.start.min(fetched.start);
            plan.ranges.extend(split(ahead, request_bytes).rev());
        } else {
            let guessed = at.window_end(end, window_bytes);
            let until = match outlook {
                Outlook::Unknown => guessed,
                Outlook::NeededUntil(_) => {
                    // These bytes are no guess, so they need not wait for the window to grow.
                    let memory_bytes =
                        if at.blocks_ahead == 0 { 0 } else { self.share_bytes.unwrap_or(at.memory_bytes) };
                    guessed.max(cursor.needed_until.min(end + memory_bytes.min(NEEDED_BYTES_MAX).max(room_bytes)))
                }
                Outlook::StreamedUntil(until) => {
                    let window_bytes = STREAM_WINDOW_BYTES + cursor.window.growth_bytes();
                    at.window_end(end, window_bytes.min(room_bytes)).min(until)
                }
            };
            if until > fetched.end {
                (plan.advance, cursor.fetched.end) = (fetched.end..until, until);
                self.unanswered.push(plan.advance.clone());
                let owed =
                    self.unanswered.iter().find(|range| cursor.waits > 0 && (start..until).contains(&range.start));
                let is_streamed = matches!(outlook, Outlook::StreamedUntil(_));
                let near_end =
                    if is_streamed { 0 } else { at.block(read.start / at.block_bytes + at.blocks_ahead).end };
                plan.mappable_until = owed.map_or(until, |range| range.start).min(near_end);
                if until == guessed && !is_streamed {
                    plan.ranges.extend(split(plan.advance.clone(), request_bytes));
                } else {
                    plan.ranges.push(plan.advance.clone());
                }
            }
        }
        plan.ranges.iter().for_each(|range| self.credit.spend(range));
        plan
    }

    /// The stride of a cursor that begins at `offset`. It continues that of another cursor, which then ends, or the
    /// distance between two others.
    fn stride_to(&mut self, offset: u64, at: &Conditions) -> Stride {
        let continued = |cursor: &Cursor, stride: Stride| {
            let error_bytes = stride.offset_after(stride.skips + 1, cursor.origin)?.abs_diff(offset);
            let piece_bytes = cursor.span.end - cursor.origin;
            (error_bytes <= DEVIATION_BYTES_MAX.max(piece_bytes / DEVIATION_PART)).then(|| Stride {
                skips: stride.skips + 1,
                piece_bytes,
                deviation_bytes: stride.deviation_bytes.max(error_bytes),
                ..stride
            })
        };
        let cursors = || self.cursors.iter().enumerate();
        let known = cursors().find_map(|(index, cursor)| Some((index, continued(cursor, cursor.stride)?)));
        let from = |first: &Cursor| Stride { first: first.origin, skips: 1, ..Stride::default() };
        let begun = || {
            let mut slow = cursors().filter(|(_, second)| at.may_prefetch && (at.has_waited || second.waits > 0));
            slow.find_map(|(index, second)| {
                let mut earlier = self.cursors.range(index + 1..);
                Some((index, earlier.find_map(|first| continued(second, from(first)))?))
            })
        };
        let Some((index, stride)) = known.or_else(begun) else { return Stride::default() };
        if stride.skips >= STRIDE_SKIPS_MIN {
            self.cursors.remove(index);
        }
        stride
    }

    fn plan_pieces(&mut self, cursor: &mut Cursor, room_bytes: u64, at: &Conditions, ranges: &mut Vec<Range<u64>>) {
        let stride = &mut cursor.stride;
        let (margin, piece_bytes) = (2 * stride.deviation_bytes, stride.piece_bytes);
        let pieces = stride.skips.min(PIECES_MAX).min(room_bytes / (piece_bytes + 2 * margin).max(1));
        for skips in stride.fetched_skips.max(stride.skips) + 1..=stride.skips + pieces {
            let Some(start) = stride.offset_after(skips, cursor.origin).filter(|start| *start < at.file_bytes) else {
                return;
            };
            let piece = start.saturating_sub(margin)..(start + piece_bytes + margin).min(at.file_bytes);
            if !self.credit.try_spend(&piece, self.credit.read_bytes()) {
                return;
            }
            stride.fetched_skips = skips;
            ranges.push(piece);
        }
    }

    /// Records a jump to new bytes, and returns whether to fetch their block. Single blocks would save few waits, so that
    /// begins only when the credit and the waits so far together pay for the whole file.
    fn plan_block(&mut self, offset: u64, at: &Conditions) -> bool {
        self.jumps += 1;
        self.jumps_back += u64::from(offset + at.file_bytes / 4 < core::mem::replace(&mut self.last_jump, offset));
        let is_paid = self.credit.limit_bytes(self.credit.read_bytes()) + self.jumps * WAIT_BYTES >= at.file_bytes;
        let block = offset / at.block_bytes;
        let wants_block = self.jumps_back >= JUMPS_BACK_MIN && is_paid && self.fetched_blocks.insert(block);
        if wants_block {
            self.credit.spend(&at.block(block));
        }
        wants_block
    }
}

impl Conditions {
    /// The bytes of the block with this index.
    pub fn block(&self, index: u64) -> Range<u64> {
        (index * self.block_bytes).min(self.file_bytes)..((index + 1) * self.block_bytes).min(self.file_bytes)
    }

    /// The end of the last whole step of a window, or that of the file.
    fn window_end(&self, start: u64, window_bytes: u64) -> u64 {
        let (end, step) = (start + window_bytes, step_of(window_bytes));
        if end >= self.file_bytes { self.file_bytes } else { end / step * step }
    }
}

impl Cursor {
    fn at(origin: u64, stride: Stride) -> Self {
        Self { origin, span: origin..origin, fetched: origin..origin, stride, ..Self::default() }
    }

    fn is_backward(&self) -> bool {
        self.origin - self.span.start > self.span.end - self.origin
    }

    /// A read continues a cursor across a short gap, or if it has only overtaken others.
    fn is_continued_by(&self, read: &Range<u64>) -> bool {
        let Range { start, end } = self.span;
        let head = if self.is_backward() { start } else { end };
        let distance = read.start.saturating_sub(head) + head.saturating_sub(read.end);
        let length = read.end - read.start;
        let is_near = distance <= (REORDERED_READS_MAX * length).min(REORDERED_BYTES_MAX);
        distance <= GAP_BYTES_MAX
            || self.reads <= 2 && read.end == start
            || is_near && 2 * (self.read_bytes + length) > end.max(read.end) - start.min(read.start)
    }

    /// The size of the requests for a window. The credit keeps a young window short, and it grows only as its bytes arrive.
    /// Many small requests bring them sooner than a few large ones.
    fn request_bytes(&self, window_bytes: u64, at: &Conditions) -> u64 {
        // `window` counts whole blocks, so in the first one a single wait has to do.
        let is_awaited =
            self.window.growth_bytes() >= at.block_bytes || self.waits > 0 && self.read_bytes < at.block_bytes;
        if is_awaited && window_bytes <= REQUESTS_PER_WINDOW * WAIT_BYTES {
            return WAIT_BYTES;
        }
        let requests = if is_awaited { REQUESTS_PER_AWAITED_WINDOW } else { REQUESTS_PER_WINDOW };
        (window_bytes / requests).next_power_of_two().clamp(2 * WAIT_BYTES, STEP_BYTES_MAX)
    }

    fn record(&mut self, read: &Range<u64>, needed_until: u64, has_waited: bool) {
        // A read that is repeated counts once.
        if read.end != self.span.end {
            self.reads += u64::from(read.start != self.span.end || read.end > self.needed_until);
            self.read_bytes += read.end - read.start;
        }
        self.waits += u64::from(has_waited);
        self.needed_until = needed_until;
        self.span = self.span.start.min(read.start)..self.span.end.max(read.end);
        self.fetched = self.fetched.start.min(read.start)..self.fetched.end.max(read.end);
    }
}

impl Stride {
    /// The offset after this many skips of the mean length so far, unless that is outside any file. The skips so far
    /// have led to `last`.
    fn offset_after(&self, skips: u64, last: u64) -> Option<u64> {
        let distance = (i128::from(last) - i128::from(self.first)) * i128::from(skips);
        u64::try_from(i128::from(self.first) + distance.checked_div(self.skips.into())?).ok()
    }
}

/// The size of the steps in which a window advances. One request is slower than the link, so a short window has eight
/// steps. A long one has at most 16, because each step in flight takes a connection.
fn step_of(window_bytes: u64) -> u64 {
    let step = (window_bytes / 8).next_power_of_two().clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
    step.max((window_bytes / 16).next_power_of_two())
}

/// Splits a part of a window into the ranges that are fetched in parallel.
fn split(range: Range<u64>, step: u64) -> impl DoubleEndedIterator<Item = Range<u64>> {
    let pieces = range.start / step..range.end.div_ceil(step);
    let piece = move |index: u64| (index * step).max(range.start)..((index + 1) * step).min(range.end);
    pieces.map(piece).filter(|piece| !piece.is_empty())
}

#[cfg(test)]
mod tests;
