//! Edits: changes of names that the log makes alone. A mkdir or delete that leaves work for the bucket is *deferred*.
//!
//! ```text
//!  Edit ──▶ deferred ─────Flush─────▶ an intent ──IntentDone──▶ gone from the log
//!            │   ▲                        │ fails
//!            │   └────────────────────────┘
//!            └──▶ undone by a later edit, or forgotten: the bucket never hears of it
//! ```
//!
//! A flush begins with an intent like every other change of a store, so it is protected against delayed requests in the
//! same way.
//!
//! Invariants:
//! - While the mkdir of a directory is deferred, nothing below that directory is sent to the bucket. So the replicated
//!   state knows all entries of the directory, and can rename it without the bucket.
//! - Below a directory whose removal is deferred, there can only be other deferred removals.
//! - A removal is never deferred if the path's mode or ACL restricts reading. The path's permissions are kept in the
//!   replicated state and would be deleted at once, while the bucket still had the object that they protect.

use super::order::lagging_failure;
use super::{Pending, Stored, Upload, Wanted, kept_of, parse};
use crate::changes::Begun;
use crate::changes::event::{FollowsNames, NamesChanged};
use crate::changes::intents::Intent;
use crate::command::{Action, PriorVersions, Reply};
use crate::writes::claimed_failure;
use crate::{Backlog, Metadata, PendingTable, State, Tree};
use citius_wire::{Failure, MountId, NamespacePath, SUCCESS_MARKER};

/// Limit for deferred changes. Beyond it, a change is acknowledged only after the bucket has applied it.
const DEFERRED_MAX: usize = if cfg!(test) { 8 } else { 1 << 14 };

impl PendingTable {
    /// Lets a file that was just closed take the place of a deferred removal at its path.
    pub(crate) fn want_file(&mut self, path: &NamespacePath) {
        if let Some(deferred) = self.deferred(path.as_str()).cloned() {
            self.set(path.as_str(), Pending { wanted: Wanted::File, ..deferred });
        }
    }

    /// Returns by how many bytes the longest deferred path below `top` is longer than `top`.
    pub(crate) fn longest_deferred_below(&self, top: &NamespacePath) -> usize {
        self.deferred_below(top.as_str()).map(|(path, _)| path.len() - top.as_str().len()).max().unwrap_or(0)
    }

    fn adds_work(&self, path: &NamespacePath, left: &Pending) -> bool {
        !left.goes_without_saying() && self.deferred(path.as_str()).is_none()
    }
}

impl FollowsNames for PendingTable {
    /// Drops the records of what was deleted or replaced, and moves those of what was renamed.
    fn names_changed(&mut self, NamesChanged { intent, paths, replaced, .. }: &NamesChanged<'_>) {
        match (&intent.action, paths) {
            (Action::Delete { recursive, .. }, [path]) => {
                self.remove(path.as_str());
                if *recursive {
                    self.take_below(path.as_str(), |_| true);
                }
            }
            (_, [_, to]) if intent.moves_overlay_file => {
                self.note_stored_file(to, intent.versions.target.as_deref(), replaced.clone(), None, intent.began_ms)
            }
            (_, [from, to]) => {
                self.remove(to.as_str());
                let own = self.remove(from.as_str()).map(|pending| (from.to_string(), pending));
                for (path, pending) in self.take_below(from.as_str(), |_| true).into_iter().chain(own) {
                    self.set(&format!("{to}{}", &path[from.as_str().len()..]), pending);
                }
            }
            _ => {}
        }
    }
}

impl Tree<'_> {
    /// The stored versions at the paths of an action. `seen` counts only where the log does not know better.
    pub(crate) fn prior_versions(self, paths: &[NamespacePath], seen: &PriorVersions) -> PriorVersions {
        let version = |path: Option<&NamespacePath>, seen: &Option<Vec<u8>>| match path {
            Some(path) if self.file_at(path).is_some() || self.pending.deferred(path.as_str()).is_some() => {
                self.pending.get(path.as_str())?.stored.token().map(Vec::from)
            }
            _ => seen.clone(),
        };
        PriorVersions { source: version(paths.first(), &seen.source), target: version(paths.get(1), &seen.target) }
    }

    /// Returns what the bucket has at the path of a mkdir that can be deferred.
    fn plan_mkdir(self, path: &NamespacePath) -> Option<Stored> {
        match self.pending.deferred(path.as_str()) {
            _ if self.namespace.find(path).is_some() => None,
            Some(Pending { stored: Stored::Directory, .. }) => Some(Stored::Directory),
            None if !self.pending.has_deferred_below(path.as_str()) => Some(Stored::Nothing),
            _ => None,
        }
    }

    /// Returns what the bucket has at the path of a delete that can be deferred.
    fn plan_delete(self, path: &NamespacePath, is_recursive: bool, seen: &PriorVersions) -> Option<Stored> {
        let has_writer = self.namespace.links_at(path).writer.is_some();
        let mut below = self.pending.deferred_below(path.as_str());
        match (self.pending.deferred(path.as_str()), &seen.source) {
            _ if self.file_at(path).is_some() => Some(Stored::of_file(self.pending.replaced_token(path))),
            (Some(Pending { wanted: Wanted::Directory, .. }), _) => {
                (is_recursive || below.next().is_none()).then_some(Stored::Nothing)
            }
            (deferred, None) if has_writer => Some(deferred.map_or(Stored::Nothing, |removal| removal.stored.clone())),
            (None, _) if is_recursive || self.pending.above(path.as_str()).is_some() => None,
            (None, Some(token)) => below.next().is_none().then(|| Stored::File(token.clone())),
            (None, None) => below.all(|(_, deferred)| deferred.is_removal()).then_some(Stored::Directory),
            (Some(_), _) => None,
        }
    }
}

impl Metadata<'_> {
    /// Whether a delete of this path must reach the bucket before it is acknowledged. There are two such cases. If
    /// permissions restrict reading at or below the path, the objects must not outlive those permissions. And an old
    /// `_SUCCESS` file, which marks a job's output as complete, must not remain beside the next job's partial output.
    pub fn must_see_removal(self, path: &NamespacePath) -> bool {
        path.name() == Some(SUCCESS_MARKER) || self.has_private_at_or_below(path)
    }

    /// Returns the first path of an edit, and the record that the edit leaves there. Returns `None` if the log cannot
    /// make the change alone.
    fn plan(
        self,
        backlog: &Backlog,
        mount: MountId,
        action: &Action,
        seen: &PriorVersions,
    ) -> Option<(NamespacePath, Pending)> {
        let is_in_bucket =
            |path: &NamespacePath| self.entries.is_bucket(mount) && self.tree.find_writable(path, mount).is_ok();
        let path = NamespacePath::parse(action.paths().next()?).ok().filter(is_in_bucket)?;
        let (stored, wanted) = match action {
            _ if self.tree.pending.above(path.as_str()).is_some_and(Pending::is_removal) => return None,
            Action::Mkdir { parents: false, .. } => (self.tree.plan_mkdir(&path)?, Wanted::Directory),
            Action::Delete { recursive, .. } => (self.tree.plan_delete(&path, *recursive, seen)?, Wanted::Nothing),
            Action::Rename { to, .. }
                if self.can_rename_in_log(backlog, &path, &NamespacePath::parse(to).ok()?, seen) =>
            {
                (Stored::Nothing, Wanted::Nothing)
            }
            _ => return None,
        };
        let left = Pending { stored, attributes: None, own_mode: None, wanted, since_ms: 0 };
        let can_wait = || {
            self.tree.pending.deferred_count() < DEFERRED_MAX && !(left.is_removal() && self.must_see_removal(&path))
        };
        (!self.tree.pending.adds_work(&path, &left) || can_wait()).then_some((path, left))
    }

    /// Whether the bucket has nothing of the source of a rename, and need not make room at its target.
    fn can_rename_in_log(
        self,
        backlog: &Backlog,
        from: &NamespacePath,
        to: &NamespacePath,
        seen: &PriorVersions,
    ) -> bool {
        let Some(file) = self.tree.file_at(from) else {
            return self.tree.pending.is_deferred_directory(from)
                && self.tree.pending.deferred(to.as_str()).is_none()
                && !self.tree.pending.has_deferred_below(to.as_str())
                && !self.tree.pending.above(to.as_str()).is_some_and(Pending::is_removal)
                && self.tree.file_at(to).is_none();
        };
        self.upload_before_rename(backlog, [from, to], seen, false) == Upload::None
            && (seen.target.is_none() || !self.tree.pending.has_deferred_at_or_above(to.as_str()))
            && self.tree.pending.fits_unpersisted_file(to.as_str(), file.write_type)
    }
}

impl State {
    /// Whether [`PendingChange::Edit`](super::PendingChange::Edit) can make this change. If `may_defer` is false, only
    /// changes that give the bucket nothing to do later are accepted, such as the rmdir of a deferred directory.
    pub fn can_edit(&self, mount: MountId, action: &Action, versions: &PriorVersions, may_defer: bool) -> bool {
        let may_defer = may_defer && !self.mounts.get(mount).is_some_and(crate::Mount::is_write_through);
        self.metadata()
            .plan(&self.backlog, mount, action, versions)
            .is_some_and(|(path, left)| may_defer || !self.pending.adds_work(&path, &left))
    }

    pub(super) fn edit(&mut self, begun: &Begun<'_>, action: &Action) -> Result<(), Failure> {
        let first = NamespacePath::parse(action.paths().next().unwrap_or_default())?;
        let (path, left) = self
            .metadata()
            .plan(&self.backlog, begun.mount, action, begun.versions)
            .ok_or_else(|| lagging_failure(&first))?;
        let attributes = kept_of(self.metadata().entry_of_stored(&path));
        let id = self.begin_change(begun, action)?;
        let intent = self.intents.by_id.remove(&id).expect("it has just begun");
        self.end_change(&intent, &Ok(()), begun.now_ms);
        self.pending.set(path.as_str(), Pending { attributes, since_ms: begun.now_ms, ..left });
        Ok(())
    }

    pub(super) fn begin_flush(&mut self, path: NamespacePath, now_ms: u64) -> Result<Reply, Failure> {
        let deferred = self.pending.deferred(path.as_str()).filter(|_| self.tree().can_flush(&path));
        let action = match deferred.ok_or_else(|| claimed_failure(&path))?.wanted {
            Wanted::Directory => Action::Mkdir { path: path.to_string(), parents: false, attributes: None },
            _ => Action::Delete { path: path.to_string(), recursive: false },
        };
        let mount = self.tree().locate_in_mount(&path)?.0.id;
        self.tree().find_writable(&path, mount)?;
        self.check_room_for_intent()?;
        let begun = Begun { mount, caller: None, versions: &PriorVersions::default(), must_store: false, now_ms };
        Ok(Reply::Intent(self.claim(&begun, action, &[path])))
    }

    /// Ends the flush of a deferred change. The rest of the state was already updated by the edit.
    pub(crate) fn end_flush(&mut self, intent: &Intent, has_succeeded: bool, now_ms: u64) {
        let path = intent.action.paths().next().expect("an action has a path");
        self.namespace.link(&parse(path), |links| links.claim = None);
        // Open files could still fetch the object until now.
        if has_succeeded && self.pending.remove(path).is_some_and(|flushed| flushed.stored.token().is_some()) {
            self.erasures.erase_removed(&self.mounts, intent.mount, &intent.store_path, now_ms);
        }
    }
}
