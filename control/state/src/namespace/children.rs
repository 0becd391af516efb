//! The children of one directory, in order of their names.
//!
//! ```text
//! runs: [ a b c ] [ f g ] [ m n o p ]       each a vector of slots, at most RUN_MAX long
//! ```
//!
//! A single sorted vector would move megabytes for each insertion into a large directory, and an unsorted vector would
//! have to be sorted under the read lock for each listing. With runs, an insertion takes two binary searches and moves
//! less than 2 KiB. A lookup takes one binary search for the run, and scans two bytes of hash for each of its names. So
//! no hash table of all names is needed, which would cost memory, and a cache miss for each name that is added or
//! loaded.
//!
//! Invariants: no run is empty, none is longer than `RUN_MAX`, and the names grow from run to run.

use crate::namespace::names::Names;
use core::hash::BuildHasher;
use hashbrown::DefaultHashBuilder;
use std::sync::LazyLock;

/// Length limit of a run.
const RUN_MAX: usize = 256;
/// Two neighbouring runs are merged if they have at most this many slots together.
const RUN_MERGE_MAX: usize = RUN_MAX / 4;

/// Slots in order of their names.
#[derive(Clone, Default)]
pub(crate) struct Children {
    runs: Vec<Run>,
}

#[derive(Clone, Default)]
struct Run {
    slots: Vec<u32>,
    /// The fingerprint of the name of each slot.
    fingerprints: Vec<u16>,
}

impl Run {
    fn len(&self) -> usize {
        self.slots.len()
    }

    fn last_name<'a>(&self, names: &'a Names) -> &'a str {
        names.get(self.slots[self.len() - 1])
    }

    fn position(&self, name: &str, names: &Names) -> Option<usize> {
        /// `contains` compares as many at once.
        const STEP: usize = 32;
        let wanted = fingerprint(name);
        let steps = self.fingerprints.chunks(STEP).enumerate().filter(|(_, step)| step.contains(&wanted));
        let mut candidates = steps.flat_map(|(i, step)| i * STEP..i * STEP + step.len());
        candidates.find(|at| self.fingerprints[*at] == wanted && names.get(self.slots[*at]) == name)
    }

    fn insert(&mut self, at: usize, slot: u32, name: &str) {
        self.slots.insert(at, slot);
        self.fingerprints.insert(at, fingerprint(name));
    }
}

fn fingerprint(name: &str) -> u16 {
    static HASHER: LazyLock<DefaultHashBuilder> = LazyLock::new(DefaultHashBuilder::default);
    (HASHER.hash_one(name) >> 48) as u16
}

impl Children {
    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Whether `name` comes after the names of all children.
    pub(crate) fn all_precede(&self, name: &str, names: &Names) -> bool {
        self.runs.last().is_none_or(|run| run.last_name(names) < name)
    }

    /// Adds a slot whose name comes after all others.
    pub(crate) fn push(&mut self, slot: u32, name: &str) {
        if self.runs.last().is_none_or(|run| run.len() == RUN_MAX) {
            // Most directories need only one.
            self.runs.reserve_exact(usize::from(self.runs.is_empty()));
            self.runs.push(Run::default());
        }
        let run = self.runs.last_mut().expect("there is a run");
        run.insert(run.len(), slot, name);
    }

    /// The slot with this name.
    pub(crate) fn find(&self, name: &str, names: &Names) -> Option<u32> {
        let run = match &self.runs[..] {
            [only] => only,
            _ if self.all_precede(name, names) => return None,
            runs => &runs[self.run_of(name, names)],
        };
        run.position(name, names).map(|at| run.slots[at])
    }

    /// Adds a slot. It must have its name already, and no other child may have that name.
    pub(crate) fn insert(&mut self, slot: u32, names: &Names) {
        let name = names.get(slot);
        // Programs mostly number their files, so names arrive in order. They need no search, and fill whole runs.
        if self.all_precede(name, names) {
            return self.push(slot, name);
        }
        let run_index = self.run_of(name, names);
        let run = &mut self.runs[run_index];
        let at = run.slots.partition_point(|other| names.get(*other) < name);
        debug_assert!(run.slots.get(at).is_none_or(|other| names.get(*other) != name), "{name:?} appears twice");
        if run.len() < RUN_MAX {
            run.insert(at, slot, name);
        } else {
            let mut upper =
                Run { slots: run.slots.split_off(RUN_MAX / 2), fingerprints: run.fingerprints.split_off(RUN_MAX / 2) };
            match at.checked_sub(RUN_MAX / 2) {
                Some(at) if at > 0 => upper.insert(at, slot, name),
                _ => run.insert(at, slot, name),
            }
            self.runs.insert(run_index + 1, upper);
        }
    }

    /// Removes a slot, which must still have its name.
    pub(crate) fn remove(&mut self, slot: u32, names: &Names) {
        let name = names.get(slot);
        let run_index = self.run_of(name, names);
        let run = &mut self.runs[run_index];
        let at = run.position(name, names).expect("the slot is a child");
        assert_eq!(run.slots.remove(at), slot);
        run.fingerprints.remove(at);
        if run.slots.is_empty() {
            self.runs.remove(run_index);
        } else if let Some(next) = self.runs.get(run_index + 1)
            && self.runs[run_index].len() + next.len() <= RUN_MERGE_MAX
        {
            let next = self.runs.remove(run_index + 1);
            self.runs[run_index].slots.extend(next.slots);
            self.runs[run_index].fingerprints.extend(next.fingerprints);
        }
    }

    /// The slots whose names come after `after`. An empty `after` returns all slots, because no name is empty.
    pub(crate) fn after<'a>(&'a self, after: &str, names: &Names) -> impl Iterator<Item = u32> + use<'a> {
        let run_index = self.run_of(after, names);
        let (first, others) = match self.runs.get(run_index) {
            Some(run) => {
                (&run.slots[run.slots.partition_point(|slot| names.get(*slot) <= after)..], &self.runs[run_index + 1..])
            }
            None => (&[][..], &[][..]),
        };
        first.iter().chain(others.iter().flat_map(|run| &run.slots)).copied()
    }

    /// All slots, in order of their names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u32> {
        self.runs.iter().flat_map(|run| &run.slots).copied()
    }

    /// The index of the first run whose last name is not before `name`, or the number of runs.
    fn run_of(&self, name: &str, names: &Names) -> usize {
        self.runs.partition_point(|run| run.last_name(names) < name)
    }

    /// Checks the invariants.
    pub(crate) fn validate(&self, names: &Names) {
        assert!(self.runs.iter().all(|run| !run.slots.is_empty() && run.len() <= RUN_MAX), "run lengths are valid");
        assert!(self.iter().is_sorted_by(|a, b| names.get(*a) < names.get(*b)), "names are in order");
        assert!(self.iter().all(|slot| self.find(names.get(slot), names) == Some(slot)), "every name is found");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// Applies the same steps to runs and to a map, and compares them. A step inserts (`true`) or removes a slot.
    fn compare_with_map(steps: impl Iterator<Item = (bool, u32)>, after: &str) {
        let mut names = Names::default();
        let mut children = Children::default();
        let mut model = BTreeMap::new();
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
        assert_eq!(children.find(after, &names), model.get(after).copied());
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
