//! The state of each page of an extent.

use core::ops::Range;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Must not be touched.
    Absent,
    /// Being allocated or freed by a kernel thread: must not be touched.
    Changing,
    /// May be touched.
    Present,
}

/// Page states of one extent.
pub(super) struct Pages(Box<[State]>);

impl Pages {
    /// `count` pages, all absent.
    pub(super) fn new(count: u32) -> Self {
        Self(vec![State::Absent; count as usize].into())
    }

    pub(super) fn count(&self) -> u32 {
        self.0.len() as u32
    }

    pub(super) fn present_count(&self) -> u32 {
        self.0.iter().filter(|state| **state == State::Present).count() as u32
    }

    /// Number of pages that are not absent.
    pub(super) fn taken_count(&self) -> u32 {
        self.0.iter().filter(|state| **state != State::Absent).count() as u32
    }

    /// Whether every page of the range may be touched.
    pub(super) fn all_present(&self, mut range: Range<u32>) -> bool {
        range.end <= self.count() && range.all(|page| self.0[page as usize] == State::Present)
    }

    /// Whether any page of the range is being allocated or freed.
    pub(super) fn any_changing(&self, mut range: Range<u32>) -> bool {
        range.any(|page| self.0[page as usize] == State::Changing)
    }

    /// The first run of absent pages within `range`.
    pub(super) fn first_absent(&self, range: Range<u32>) -> Option<Range<u32>> {
        let absent = |page: &u32| self.0[*page as usize] == State::Absent;
        let start = range.clone().find(absent)?;
        let end = (start..range.end).find(|page| !absent(page)).unwrap_or(range.end);
        Some(start..end)
    }

    /// Marks pages as being allocated or freed.
    pub(super) fn begin_change(&mut self, range: Range<u32>) {
        for page in range {
            assert!(self.0[page as usize] != State::Changing, "page {page} is already changing");
            self.0[page as usize] = State::Changing;
        }
    }

    /// Marks pages as present or absent after an allocation or a release.
    pub(super) fn finish_change(&mut self, range: Range<u32>, present: bool) {
        for page in range {
            assert!(self.0[page as usize] == State::Changing, "page {page} is not changing");
            self.0[page as usize] = if present { State::Present } else { State::Absent };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_of_absent_pages() {
        let mut pages = Pages::new(70);
        assert_eq!(pages.first_absent(0..70), Some(0..70));
        pages.begin_change(3..5);
        pages.begin_change(64..66);
        assert_eq!(pages.first_absent(0..70), Some(0..3));
        assert_eq!(pages.first_absent(3..70), Some(5..64));
        assert_eq!(pages.first_absent(64..66), None);
        assert!(pages.any_changing(60..65) && !pages.any_changing(5..64));
        pages.finish_change(3..5, true);
        pages.finish_change(64..66, false);
        assert!(pages.all_present(3..5) && !pages.all_present(3..6) && !pages.all_present(64..65));
        assert!(!pages.all_present(69..71), "no page past the end is present");
        assert_eq!(pages.present_count(), 2);
    }
}
