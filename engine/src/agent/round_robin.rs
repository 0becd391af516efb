//! Reports a long and changing list one page at a time.
//!
//! The caller passes the current list for each page, so a page never names a file that has left the journal. The dirty
//! files in memory are paged by `dirty_files` instead: there can be millions of them, which are too many to collect
//! from the shards and sort for each heartbeat.

use citius_wire::FileKey;

/// The last file that was reported.
#[derive(Debug, Default)]
pub(crate) struct RoundRobin {
    after: Option<FileKey>,
}

impl RoundRobin {
    /// Returns the next files in order of their keys, at most `count_max`. The order starts after the last reported
    /// file and wraps around.
    ///
    /// So a file that stays in the list is reported once in every `files / count_max` pages, whatever other files come
    /// and go.
    pub(crate) fn next_page(&mut self, mut files: Vec<FileKey>, count_max: usize) -> Vec<FileKey> {
        files.sort_unstable();
        files.dedup();
        let start = self.after.map_or(0, |after| files.partition_point(|file| *file <= after));
        files.rotate_left(start);
        files.truncate(count_max);
        self.after = files.last().copied();
        files
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const fn key(i: u8) -> FileKey {
        FileKey([i; 16])
    }

    proptest! {
        /// Regression: with more dirty files than fit into one heartbeat, each heartbeat reported the first ones. If a
        /// task about any other file was lost, its blocks stayed pinned for ever.
        #[test]
        fn reports_every_remaining_file_in_each_round(
            stays in prop::collection::btree_set(any::<u8>(), 1..60),
            changes in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 100),
            count_max in 1_usize..12,
        ) {
            let mut round_robin = RoundRobin::default();
            let mut unreported: BTreeSet<FileKey> = stays.iter().copied().map(key).collect();
            let mut reported_in_round = 0;
            for changing in changes {
                let files: Vec<_> = stays.iter().chain(&changing).copied().map(key).collect();
                let all: BTreeSet<_> = files.iter().copied().collect();
                let page = round_robin.next_page(files, count_max);
                prop_assert_eq!(page.len(), all.len().min(count_max));
                let distinct: BTreeSet<_> = page.iter().copied().collect();
                prop_assert!(distinct.len() == page.len() && distinct.is_subset(&all));
                unreported.retain(|file| !distinct.contains(file));
                reported_in_round += page.len();
                // A round reports each possible key at most once.
                if reported_in_round >= 256 + count_max {
                    prop_assert!(unreported.is_empty(), "not reported in a round: {:?}", unreported);
                    unreported = stays.iter().copied().map(key).collect();
                    reported_in_round = 0;
                }
            }
        }
    }

    #[test]
    fn reports_a_short_list_completely_each_time() {
        let mut round_robin = RoundRobin::default();
        for _ in 0..3 {
            let mut page = round_robin.next_page(vec![key(2), key(1), key(2), key(3)], 3);
            page.sort_unstable();
            assert_eq!(page, [key(1), key(2), key(3)]);
        }
        assert!(round_robin.next_page(Vec::new(), 3).is_empty());
    }
}
