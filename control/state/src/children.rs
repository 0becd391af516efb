//! The children of one directory, in order of their names.
//!
//! ```text
//! runs: [ a b c ] [ f g ] [ m n o p ]       each a vector of slots, at most RUN_MAX long
//! ```
//!
//! A single sorted vector would move megabytes for each insertion into a large directory, and an unsorted vector would
//! have to be sorted under the read lock for each listing. With runs, an insertion takes two binary searches and moves
//! at most 2 KiB. Invariants: no run is empty, none is longer than `RUN_MAX`, and the names grow from run to run.

use super::names::Names;

/// Length limit of a run.
const RUN_MAX: usize = 512;
/// Two neighbouring runs are merged if they have at most this many slots together.
const RUN_MERGE_MAX: usize = RUN_MAX / 4;

/// Slots in order of their names.
#[derive(Clone, Default)]
pub(super) struct Children {
    runs: Vec<Vec<u32>>,
}

impl Children {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Whether `name` comes after the names of all children.
    pub(super) fn all_precede(&self, name: &str, names: &Names) -> bool {
        self.runs.last().is_none_or(|run| names.get(run[run.len() - 1]) < name)
    }

    /// Adds a slot whose name comes after all others.
    pub(super) fn push(&mut self, slot: u32) {
        match self.runs.last_mut().filter(|run| run.len() < RUN_MAX) {
            Some(run) => run.push(slot),
            None => self.runs.push(vec![slot]),
        }
    }

    /// Adds a slot. It must have its name already, and no other child may have that name.
    pub(super) fn insert(&mut self, slot: u32, names: &Names) {
        let name = names.get(slot);
        // Programs mostly number their files, so names arrive in order. They need no search, and fill whole runs.
        if self.all_precede(name, names) {
            return self.push(slot);
        }
        let run_index = self.run_of(name, names);
        let run = &mut self.runs[run_index];
        let at = run.partition_point(|other| names.get(*other) < name);
        debug_assert!(run.get(at).is_none_or(|other| names.get(*other) != name), "{name:?} appears twice");
        if run.len() < RUN_MAX {
            run.insert(at, slot);
        } else {
            let mut upper = run.split_off(RUN_MAX / 2);
            match at.checked_sub(RUN_MAX / 2) {
                Some(at) if at > 0 => upper.insert(at, slot),
                _ => run.insert(at, slot),
            }
            self.runs.insert(run_index + 1, upper);
        }
    }

    /// Removes a slot, which must still have its name.
    pub(super) fn remove(&mut self, slot: u32, names: &Names) {
        let name = names.get(slot);
        let run_index = self.run_of(name, names);
        let run = &mut self.runs[run_index];
        let at = run.partition_point(|other| names.get(*other) < name);
        assert_eq!(run.get(at), Some(&slot), "{name:?} is a child");
        run.remove(at);
        if run.is_empty() {
            self.runs.remove(run_index);
        } else if let Some(next) = self.runs.get(run_index + 1)
            && self.runs[run_index].len() + next.len() <= RUN_MERGE_MAX
        {
            let next = self.runs.remove(run_index + 1);
            self.runs[run_index].extend(next);
        }
    }

    /// The slots whose names come after `after`. An empty `after` returns all slots, because no name is empty.
    pub(super) fn after<'a>(&'a self, after: &str, names: &Names) -> impl Iterator<Item = u32> + use<'a> {
        let run_index = self.run_of(after, names);
        let (first, others) = match self.runs.get(run_index) {
            Some(run) => (&run[run.partition_point(|slot| names.get(*slot) <= after)..], &self.runs[run_index + 1..]),
            None => (&[][..], &[][..]),
        };
        first.iter().chain(others.iter().flatten()).copied()
    }

    /// All slots, in order of their names.
    pub(super) fn iter(&self) -> impl Iterator<Item = u32> {
        self.runs.iter().flatten().copied()
    }

    /// The index of the first run whose last name is not before `name`, or the number of runs.
    fn run_of(&self, name: &str, names: &Names) -> usize {
        self.runs.partition_point(|run| names.get(run[run.len() - 1]) < name)
    }

    /// Checks the invariants.
    pub(super) fn validate(&self, names: &Names) {
        assert!(self.runs.iter().all(|run| !run.is_empty() && run.len() <= RUN_MAX), "run lengths are valid");
        assert!(self.iter().is_sorted_by(|a, b| names.get(*a) < names.get(*b)), "names are in order");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// Applies the same steps to runs and to a map, and compares them. A step inserts (`true`) or removes a slot.
    fn compare_with_map(steps: impl Iterator<Item = (bool, u32)>, after: &str) {
        let (mut names, mut children, mut model) = (Names::default(), Children::default(), BTreeMap::new());
        for (add, slot) in steps {
            let name = format!("{:04}", slot.wrapping_mul(7919) % 10_000);
            match (add, model.contains_key(&name)) {
                (true, false) => {
                    names.set(slot, &name);
                    children.insert(slot, &names);
                    model.insert(name, slot);
                }
                (false, true) => {
                    children.remove(slot, &names);
                    names.clear(slot);
                    model.remove(&name);
                }
                _ => {}
            }
        }
        children.validate(&names);
        assert_eq!(children.is_empty(), model.is_empty());
        assert!(children.iter().eq(model.values().copied()));
        let rest = model.iter().filter(|(name, _)| name.as_str() > after).map(|(_, slot)| *slot);
        assert!(children.after(after, &names).eq(rest));
    }

    #[test]
    fn runs_are_split_merged_and_removed() {
        let all = || (0..5_000).map(|slot| (true, slot));
        compare_with_map(all(), "2500");
        compare_with_map(all().chain((0..5_000).filter(|slot| slot % 37 != 0).map(|slot| (false, slot))), "2500");
        compare_with_map(all().chain((0..5_000).map(|slot| (false, slot))), "");
    }

    proptest! {
        #[test]
        fn behaves_like_a_map(steps in prop::collection::vec((any::<bool>(), 0_u32..3_000), 0..4_000), after in "[0-9]{0,4}") {
            compare_with_map(steps.into_iter(), &after);
        }
    }
}
