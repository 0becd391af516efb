//! The limit on all guesses in a file: at most three times the bytes that the program has read, plus 16 MiB. Both sides
//! count whole grains, as workers fetch them, and count each grain once.

use citius_wire::units::GRAIN_BYTES;
use core::ops::Range;
use rangemap::RangeSet;

pub(super) const FETCHED_PER_READ: u64 = 3;
pub(super) const ALLOWANCE_BYTES: u64 = 16 << 20;
/// A set with more ranges forgets them. Their grains count again if they are read or fetched again.
const RANGES_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Credit {
    read: Grains,
    /// Includes the grains that were read.
    fetched: Grains,
    /// Credit for gaps, beyond the limit.
    pub(super) granted_bytes: u64,
    /// The client's credit without the balance of this file, or `None` if only the file's own limit applies.
    pub(super) others_bytes: Option<i64>,
}

impl Credit {
    /// Records bytes that the program needs. Returns whether some of them are new.
    pub(super) fn earn(&mut self, read: &Range<u64>) -> bool {
        let is_new = self.read.insert(read);
        if is_new {
            self.fetched.insert(read);
        }
        is_new
    }

    pub(super) fn read_bytes(&self) -> u64 {
        self.read.bytes
    }

    /// The most bytes that may be fetched in all for a program that has read `read_bytes`.
    pub(super) fn limit_bytes(&self, read_bytes: u64) -> u64 {
        FETCHED_PER_READ * read_bytes + ALLOWANCE_BYTES + self.granted_bytes
    }

    /// The bytes that this file has earned, less those that it has fetched.
    pub(super) fn balance_bytes(&self) -> i64 {
        (FETCHED_PER_READ * self.read.bytes + self.granted_bytes).cast_signed() - self.fetched.bytes.cast_signed()
    }

    pub(super) fn left_bytes(&self, read_bytes: u64) -> u64 {
        let of_client =
            self.others_bytes.map_or(u64::MAX, |bytes| (bytes + self.balance_bytes()).max(0).cast_unsigned());
        self.limit_bytes(read_bytes).saturating_sub(self.fetched.bytes).min(of_client)
    }

    /// The bytes around a range that are paid for, without a gap.
    pub(super) fn paid_around(&self, range: &Range<u64>) -> Range<u64> {
        let [start, end] = [range.start, range.end - 1].map(|offset| self.fetched.ranges.get(&offset));
        start.map_or(range.start, |paid| paid.start)..end.map_or(range.end, |paid| paid.end)
    }

    pub(super) fn spend(&mut self, range: &Range<u64>) {
        self.fetched.insert(range);
    }

    /// Spends the credit for a range, if enough is left.
    pub(super) fn try_spend(&mut self, range: &Range<u64>, read_bytes: u64) -> bool {
        let has_enough = self.fetched.missing_bytes(range) <= self.left_bytes(read_bytes);
        if has_enough {
            self.spend(range);
        }
        has_enough
    }
}

#[derive(Default)]
struct Grains {
    ranges: RangeSet<u64>,
    bytes: u64,
}

impl Grains {
    fn missing_bytes(&self, range: &Range<u64>) -> u64 {
        self.ranges.gaps(&whole_grains(range)).map(|gap| gap.end - gap.start).sum()
    }

    /// Returns whether a grain was added.
    fn insert(&mut self, range: &Range<u64>) -> bool {
        let missing_bytes = self.missing_bytes(range);
        if missing_bytes > 0 {
            if self.ranges.len() >= RANGES_MAX {
                self.ranges.clear();
            }
            self.ranges.insert(whole_grains(range));
            self.bytes += missing_bytes;
        }
        missing_bytes > 0
    }
}

/// The credit that the read of a small file brings. One that has waited has fetched the file itself.
pub(super) fn earned_bytes(file_bytes: u64, has_waited: bool) -> i64 {
    ((FETCHED_PER_READ - u64::from(has_waited)) * bytes_in_grains(file_bytes)).cast_signed()
}

/// The credit of a client or a tree with this balance.
pub(super) fn credit_of(balance_bytes: i64) -> u64 {
    ALLOWANCE_BYTES.saturating_add_signed(balance_bytes)
}

pub(super) fn bytes_in_grains(bytes: u64) -> u64 {
    whole_grains(&(0..bytes)).end
}

pub(crate) fn whole_grains(range: &Range<u64>) -> Range<u64> {
    let grain = GRAIN_BYTES as u64;
    range.start / grain * grain..range.end.next_multiple_of(grain)
}
