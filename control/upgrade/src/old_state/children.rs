//! The children of one directory, in order of their names.

use super::names::Names;
use core::hash::BuildHasher;
use hashbrown::DefaultHashBuilder;
use std::sync::LazyLock;

const RUN_MAX: usize = 256;
const RUN_MERGE_MAX: usize = RUN_MAX / 4;

#[derive(Clone, Default)]
pub(super) struct Children {
    runs: Vec<Run>,
}

#[derive(Clone, Default)]
struct Run {
    slots: Vec<u32>,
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
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn all_precede(&self, name: &str, names: &Names) -> bool {
        self.runs.last().is_none_or(|run| run.last_name(names) < name)
    }

    pub(super) fn push(&mut self, slot: u32, name: &str) {
        if self.runs.last().is_none_or(|run| run.len() == RUN_MAX) {
            // Most directories need only one.
            self.runs.reserve_exact(usize::from(self.runs.is_empty()));
            self.runs.push(Run::default());
        }
        let run = self.runs.last_mut().expect("there is a run");
        run.insert(run.len(), slot, name);
    }

    pub(super) fn find(&self, name: &str, names: &Names) -> Option<u32> {
        let run = match &self.runs[..] {
            [only] => only,
            _ if self.all_precede(name, names) => return None,
            runs => &runs[self.run_of(name, names)],
        };
        run.position(name, names).map(|at| run.slots[at])
    }

    pub(super) fn insert(&mut self, slot: u32, names: &Names) {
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

    pub(super) fn remove(&mut self, slot: u32, names: &Names) {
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

    pub(super) fn iter(&self) -> impl Iterator<Item = u32> {
        self.runs.iter().flat_map(|run| &run.slots).copied()
    }

    fn run_of(&self, name: &str, names: &Names) -> usize {
        self.runs.partition_point(|run| run.last_name(names) < name)
    }
}
