//! Decides everything that a client fetches or maps ahead. This folder does no I/O, and takes the time as an argument.
//!
//! | file | content |
//! |---|---|
//! | `stream/` | finds the patterns in the reads of one file |
//! | `trees/` | lays the small files of a tree side by side, so that a stream finds the same patterns in them |
//! | `credit` | the limit on the guesses of one stream |
//! | `shares` | divides the memory for read-ahead among large files |
//!
//! All guesses spend one credit: the client fetches at most three times the bytes that it has read, plus 16 MiB. Each file
//! and each tree has the same limit for itself, and the opens of a POSIX mount a lower one, so that none spends what a
//! long-lived client has saved elsewhere.

mod credit;
mod shares;
mod stream;
mod trees;

use super::method::BlockRead;
use citius_wire::units::GRAIN_BYTES;
use core::ops::Range;
use core::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
pub(crate) use credit::whole_grains;
use credit::{ALLOWANCE_BYTES, bytes_in_grains, credit_of, earned_bytes};
use parking_lot::Mutex;
use shares::Shares;
use std::time::Instant;
use stream::WAIT_BYTES;
pub use stream::{Conditions, Outlook, Plan, Stream};
use trees::Trees;
pub use trees::{FileRead, FileTask, Listed, TreeListing};

/// The most that opens may fetch before a program shows that it reads whole files.
const STAKED_BYTES_MAX: u64 = ALLOWANCE_BYTES / 2;

/// The read-ahead of one client. Its threads share it, and each open file has a [`Stream`].
#[derive(Default)]
pub struct Planner {
    /// The credit without the allowance. Threads that plan at the same moment may spend the same bytes, which is cheaper than
    /// a lock for all reads.
    balance_bytes: AtomicI64,
    /// The stakes of opens, less what the reads of small files have earned since.
    staked_bytes: AtomicU64,
    shares: Mutex<Shares>,
    trees: Mutex<Trees>,
}

impl Planner {
    /// Call this before each read within one block. The clock is seldom asked.
    pub fn plan(
        &self,
        stream: &mut Stream,
        read: &Range<u64>,
        outlook: Outlook,
        at: &Conditions,
        now: impl Fn() -> Instant,
    ) -> Plan {
        if read.end - read.start == at.file_bytes {
            return Plan::default();
        }
        let plan = self.with_credit(stream, |stream| stream.plan(read, outlook, at, &now));
        if read.end >= at.file_bytes && plan.sequence_bytes > 0 {
            stream.share_key = None;
        } else if !plan.advance.is_empty() {
            // The part of the block that has been read counts too, because it is evicted only with the rest.
            let needed_bytes = plan.advance.end - at.block(read.start / at.block_bytes).start;
            let key = stream.share_key.get_or_insert_default();
            let bytes = self.shares.lock().record(key, needed_bytes, at.memory_bytes, now());
            // With less than a step, the file would fetch nothing ahead, and never learn of a larger share.
            stream.share_bytes = Some(bytes.max(stream::STEP_BYTES_MIN)).filter(|bytes| *bytes < at.memory_bytes);
        }
        plan
    }

    /// Whether the rest of a block may be fetched, so that it can be mapped. If so, that is paid for.
    pub fn try_complete(&self, stream: &mut Stream, block: u64, read: &BlockRead, at: &Conditions) -> bool {
        read.length == read.block_bytes || self.with_credit(stream, |own| own.try_complete(block, read.read_bytes, at))
    }

    /// Whether an open may read the whole file instead of its first grain. If so, that is paid for.
    pub(crate) fn try_open_whole(&self, stream: &mut Stream, file_bytes: u64) -> bool {
        let bytes = stake_of(file_bytes);
        let add = |staked| Some(staked + bytes).filter(|staked| *staked <= STAKED_BYTES_MAX);
        if (1..=self.credit_bytes()).contains(&bytes) && self.staked_bytes.try_update(Relaxed, Relaxed, add).is_ok() {
            stream.stake_bytes = bytes;
            self.add_credit(-bytes.cast_signed());
        }
        stream.stake_bytes > 0 || file_bytes <= GRAIN_BYTES as u64
    }

    /// Takes back the payment of an open that has fetched nothing in vain.
    pub(crate) fn return_stake(&self, stream: &mut Stream) {
        let bytes = core::mem::take(&mut stream.stake_bytes);
        self.add_credit(bytes.cast_signed());
        self.credit_opens(bytes);
    }

    /// Call this after each read. A small file counts once half of it has been read, so that a program that reads only
    /// headers gets no other files.
    pub fn plan_files(&self, stream: &mut Stream, read: FileRead<'_>) -> Vec<FileTask> {
        let span = stream.returned_bytes..stream.returned_bytes + read.read_bytes;
        stream.returned_bytes = span.end;
        if read.file_bytes > trees::FILE_BYTES_MAX || !span.contains(&(read.file_bytes / 2)) {
            return Vec::new();
        }
        let read = FileRead { has_waited: read.has_waited || stream.waits > 0, ..read };
        // A cached file that its open has read whole shows nothing about the program.
        if stream.stake_bytes + stream.credit.read_bytes() > 0 {
            self.credit_opens(earned_bytes(span.end, true).cast_unsigned());
            self.return_stake(stream);
        }
        // `plan` has booked the pieces of a file, as if each had to be fetched.
        let booked_bytes = earned_bytes(span.end.min(stream.credit.read_bytes()), true);
        self.add_credit(earned_bytes(span.end, read.has_waited) - booked_bytes);
        if !read.may_prefetch {
            return Vec::new();
        }
        // The reader's next open must not find the credit spent.
        let kept_bytes = 2 * stake_of(read.file_bytes);
        let (tasks, spent_bytes) = self.trees.lock().plan(&read, self.credit_bytes().saturating_sub(kept_bytes));
        self.add_credit(-spent_bytes.cast_signed());
        tasks
    }

    /// Takes the result of a [`FileTask::List`].
    pub fn record_listing(&self, listing: &TreeListing, listed: Listed, now: Instant) {
        self.trees.lock().record_listing(listing, listed, now);
    }

    /// Records that one file of a [`FileTask::Load`] has arrived, or never will.
    pub fn record_load(&self, top: &str, has_failed: bool) {
        self.trees.lock().record_load(top, has_failed);
    }

    /// Lets a stream decide with the client's credit, and books what it has earned and spent.
    fn with_credit<T>(&self, stream: &mut Stream, decide: impl FnOnce(&mut Stream) -> T) -> T {
        let before = stream.credit.balance_bytes();
        stream.credit.others_bytes = Some(self.credit_bytes().cast_signed() - before);
        let decision = decide(stream);
        self.add_credit(stream.credit.balance_bytes() - before);
        decision
    }

    fn credit_opens(&self, bytes: u64) {
        self.staked_bytes.update(Relaxed, Relaxed, |staked| staked.saturating_sub(bytes));
    }

    fn credit_bytes(&self) -> u64 {
        credit_of(self.balance_bytes.load(Relaxed))
    }

    /// Whole blocks for reads all over a file may cost more than there is. Other files do not pay for that.
    fn add_credit(&self, bytes: i64) {
        self.balance_bytes.update(Relaxed, Relaxed, |balance| (balance + bytes).max(-ALLOWANCE_BYTES.cast_signed()));
    }
}

/// The credit that it takes to read a file whole at its open. It is 0 for a file that is fetched whole anyway, and for one
/// whose transfer takes longer than another request.
fn stake_of(file_bytes: u64) -> u64 {
    if (GRAIN_BYTES as u64 + 1..=WAIT_BYTES).contains(&file_bytes) { bytes_in_grains(file_bytes) } else { 0 }
}
