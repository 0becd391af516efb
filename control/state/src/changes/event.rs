//! The event that tells the subjects of the state of a mkdir, link, delete or rename that has succeeded.

use crate::{Intent, Mounts, State, StoredEntry, WrittenFile};
use citius_wire::NamespacePath;

/// A change of names that has succeeded. The tree of names has it already.
pub(crate) struct NamesChanged<'a> {
    pub(crate) intent: &'a Intent,
    /// The paths of its action. The source of a rename comes first.
    pub(crate) paths: &'a [NamespacePath],
    /// The unpersisted file that a rename has moved to its target.
    pub(crate) moved_file: Option<WrittenFile>,
    /// The attributes of the stored content that was at the target of a rename.
    pub(crate) replaced: Option<StoredEntry>,
    pub(crate) mounts: &'a Mounts,
    pub(crate) now_ms: u64,
    /// The same moment as a [time of day](State::time_of_day_ms).
    pub(crate) day_ms: u64,
}

/// A subject that keeps something by path. It sees only the event and itself, so the order of subjects does not matter.
pub(crate) trait FollowsNames {
    fn names_changed(&mut self, event: &NamesChanged<'_>);
}

impl State {
    pub(super) fn announce(&mut self, intent: &Intent, paths: &[NamespacePath], now_ms: u64) {
        let moved_file = paths.get(1).and_then(|to| self.tree().file_at(to));
        let replaced = paths.get(1).and_then(|to| self.metadata().entry_of_stored(to));
        let day_ms = self.time_of_day_ms(now_ms);
        let Self { mounts, backlog, entries, erasures, lineage, locks, pending, .. } = self;
        let event = NamesChanged { intent, paths, moved_file, replaced, mounts, now_ms, day_ms };
        let subjects: [&mut dyn FollowsNames; _] = [backlog, entries, erasures, lineage, locks, pending];
        subjects.into_iter().for_each(|subject| subject.names_changed(&event));
    }
}
