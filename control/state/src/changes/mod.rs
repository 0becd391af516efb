//! Commands that change names: mkdir, link, delete and rename.
//!
//! Each one is an intent: it is logged, executed in the under-store, and then logged as done. The state changes in
//! these steps:
//!
//! | | at `IntentBegin` | at `IntentDone`, if the under-store succeeded |
//! |---|---|---|
//! | mkdir, link | the name is claimed | |
//! | delete | the name is claimed; writes at and below it are aborted | files in memory at and below it are dropped |
//! | rename | both names are claimed; writes at and below both are aborted | files at and below move |
//!
//! A rename becomes visible only when the under-store has made it. Otherwise a reader could find the file under neither
//! name. Both claims cover everything below the names, so the files that move at the end are those that were there at
//! the beginning. For the same reason files in memory stay until a delete is done: if it fails, an older version in the
//! under-store must not take their place. Readers see each name until it is really gone, because a delete can fail.
//!
//! `intents` has the changes that an under-store is about to make, and `exchanges` the renames that swap two paths.
//! `event` tells the other subjects of a change that has succeeded.

pub(crate) mod event;
pub(crate) mod exchanges;
pub(crate) mod intents;

use crate::changes::intents::{Claim, INTENTS_MAX, Intent, IntentId, Purpose};
use crate::command::{Action, Caller, PriorVersions, Reply};
use crate::files::AbortReason;
use crate::files::table::FileSlot;
use crate::namespace::{Inode, Links};
use crate::pending::Upload;
use crate::writes::{claimed_failure, exists_failure, publishing_failure};
use crate::{InFlight, State, Tree};
use citius_wire::{Failure, MountId, NamespacePath, PATH_BYTES_MAX, SharedLimit, Status, shell_operand, shell_word};

impl Action {
    /// The purpose for which the action claims its names.
    pub(crate) fn purpose(&self) -> Purpose {
        match self {
            Self::Mkdir { .. } | Self::Link { .. } => Purpose::Mkdir,
            Self::Delete { .. } => Purpose::Delete,
            Self::Rename { .. } => Purpose::Rename,
        }
    }

    /// The names that the action claims. The source of a rename comes first.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        let (first, second) = match self {
            Self::Mkdir { path, .. } | Self::Delete { path, .. } | Self::Link { to: path, .. } => (path, None),
            Self::Rename { from, to, .. } => (from, Some(to)),
        };
        std::iter::once(first).chain(second).map(String::as_str)
    }
}

/// The files and writes at and below a path that is about to be deleted or moved.
#[derive(Default)]
pub(crate) struct AffectedFiles {
    pub(crate) files: Vec<FileSlot>,
    pub(crate) writers: Vec<FileSlot>,
    /// The length of the longest path among them, in bytes after the first path.
    path_bytes_max: usize,
}

/// The circumstances in which an intent begins.
pub(crate) struct Begun<'a> {
    pub(crate) mount: MountId,
    pub(crate) caller: Option<Caller>,
    pub(crate) versions: &'a PriorVersions,
    pub(crate) must_store: bool,
    pub(crate) now_ms: u64,
}

impl Tree<'_> {
    fn check_mkdir(self, path: &NamespacePath, mount: MountId, parents: bool) -> Result<(), Failure> {
        let Some(inode) = self.find_writable(path, mount)? else { return Ok(()) };
        let links = self.namespace.links(inode);
        if links.claim.is_some() {
            return Err(claimed_failure(path));
        }
        if links.writer.is_some() {
            let text = format!("{path} is being written as a file: choose another name");
            return Err(Failure::new(Status::FileBusy, text));
        }
        let is_directory = self.namespace.has_children(inode);
        if links.mount.is_some() || links.file.is_some() || (is_directory && !parents) {
            let what = if links.file.is_some() { "a file" } else { "a directory" };
            return Err(Failure::new(Status::AlreadyExists, format!("{path} already exists, as {what}")));
        }
        Ok(())
    }

    pub(crate) fn check_no_mount(self, path: &NamespacePath, verb: &str) -> Result<(), Failure> {
        if self.namespace.links_at(path).mount.is_none() {
            return Ok(());
        }
        let text = if path.is_root() {
            format!("cannot {verb} /: it is the root of the namespace; name the paths in it instead")
        } else {
            format!("cannot {verb} {path}: it is a mount; remove it with `citius mount rm {}`", shell_operand(&path))
        };
        Err(Failure::invalid(text))
    }
}

impl InFlight<'_> {
    /// Checks that names and the items linked to them agree in both directions.
    pub(super) fn validate_links(self) {
        let mut files = 0;
        let mut mounts = 0;
        let mut claims = 0;
        for (inode, _) in self.tree.namespace.subtree(Inode::ROOT) {
            let Links { file, writer, mount, claim } = self.tree.namespace.links(inode);
            let path = self.tree.namespace.path(inode);
            for slot in [file, writer].into_iter().flatten() {
                let written = self.tree.files.get(slot);
                files += 1;
                assert_eq!(written.inode, inode);
                assert_eq!(written.is_complete(), Some(slot) == file, "{path}: exactly the complete files are visible");
                assert_eq!(self.tree.mount_of(&path).map(|mount| mount.id), Some(written.mount));
                assert!(!self.tree.namespace.has_children(inode), "{path}: a file has no children");
                let longest = written.block_count(written.length);
                assert!(longest.is_some(), "{path}: the number of its blocks fits");
                assert!(written.write_type.is_persisted_at_close() || written.is_leased() || written.is_complete());
            }
            if let Some(id) = mount {
                mounts += 1;
                assert_eq!(self.tree.mounts.by_id.get(&id).map(|mount| &mount.path), Some(&path));
                assert!(file.is_none() && writer.is_none() && claim.is_none(), "{path}: a mount has no other links");
            }
            if let Some(claim) = claim {
                claims += 1;
                let intent = self.intents.by_id.get(&claim.intent).expect("a claim belongs to an intent");
                assert_eq!(intent.action.purpose(), claim.purpose);
                assert!(intent.action.paths().any(|claimed| claimed == path.as_str()), "{path} belongs to the intent");
                let is_flush = self.tree.pending.deferred(path.as_str()).is_some();
                assert!(writer.is_none() || is_flush, "{path}: claiming a name ends its write");
            }
        }
        assert_eq!(files, self.tree.files.len());
        assert_eq!(mounts, self.tree.mounts.by_id.len());
        assert_eq!(claims, self.intents.by_id.values().map(|intent| intent.action.paths().count()).sum::<usize>());
    }

    fn check_delete(self, path: &NamespacePath, mount: MountId, recursive: bool) -> Result<AffectedFiles, Failure> {
        self.tree.check_no_mount(path, "delete")?;
        let inode = self.tree.find_writable(path, mount)?;
        let affected = self.affected_files(path, inode, "delete")?;
        if !recursive && inode.is_some_and(|inode| self.tree.namespace.has_children(inode)) {
            let text = format!(
                "{path} is a directory, and it has files that exist only in memory or are being written: delete it \
                 recursively, or delete them first"
            );
            return Err(Failure::new(Status::NotEmpty, text));
        }
        Ok(affected)
    }

    /// Returns the writes that a rename aborts.
    fn check_rename(
        self,
        from: &NamespacePath,
        to: &NamespacePath,
        mount: MountId,
        overwrite: bool,
    ) -> Result<Vec<FileSlot>, Failure> {
        let refuse = |status, text: String| Err(Failure::new(status, text));
        self.tree.check_no_mount(from, "rename")?;
        self.tree.check_no_mount(to, "rename over")?;
        if self.tree.mount_of(from).map(|mount| mount.id) != self.tree.mount_of(to).map(|mount| mount.id) {
            let text = format!(
                "{from} and {to} are in different mounts: `citius mv {} {}` moves it by copying",
                shell_operand(&from),
                shell_word(&to)
            );
            return refuse(Status::CrossMount, text);
        }
        if to.is_under(from) {
            return refuse(
                Status::InvalidArgument,
                format!("{from} cannot be moved to {to}, which is the same path or inside it"),
            );
        }
        if from.is_under(to) {
            return refuse(Status::AlreadyExists, format!("{to} is a directory that contains {from}"));
        }
        let from_inode = self.tree.find_writable(from, mount)?;
        let to_inode = self.tree.find_changeable(to)?;
        let mut moved = self.affected_files(from, from_inode, "rename")?;
        let replaced = self.affected_files(to, to_inode, "rename over")?;
        let is_directory = |inode: Option<Inode>| inode.is_some_and(|inode| self.tree.namespace.has_children(inode));
        if is_directory(to_inode) || (!replaced.files.is_empty() && !overwrite) {
            return Err(exists_failure(to));
        }
        if is_directory(from_inode) && !replaced.files.is_empty() {
            return refuse(
                Status::NotADirectory,
                format!("{to} is a file and {from} is a directory: delete {to} first"),
            );
        }
        if to.as_str().len() + moved.path_bytes_max.max(self.tree.pending.longest_deferred_below(from)) > PATH_BYTES_MAX
        {
            let text = format!("a path below {from} would be longer than {PATH_BYTES_MAX} bytes below {to}");
            return Err(Failure::name_too_long(text));
        }
        moved.writers.extend(replaced.writers);
        Ok(moved.writers)
    }

    /// Collects the files and writes at and below a path. Fails if one of them must not be deleted or moved now.
    pub(crate) fn affected_files(
        self,
        path: &NamespacePath,
        inode: Option<Inode>,
        verb: &str,
    ) -> Result<AffectedFiles, Failure> {
        let mut affected = AffectedFiles::default();
        let Some(inode) = inode else { return Ok(affected) };
        for (member, path_bytes) in self.tree.namespace.subtree(inode) {
            let links = self.tree.namespace.links(member);
            if links.mount.is_some() {
                let at = self.tree.namespace.path(member);
                let text = format!(
                    "cannot {verb} {path}: {at} is a mount; remove it with `citius mount rm {}`",
                    shell_operand(&at)
                );
                return Err(Failure::invalid(text));
            }
            if links.claim.is_some() {
                return Err(claimed_failure(&self.tree.namespace.path(member)));
            }
            if links.writer.is_some_and(|writer| self.tree.files.get(writer).is_unsettled()) {
                return Err(publishing_failure(&self.tree.namespace.path(member)));
            }
            self.check_not_persisting(member)?;
            affected.files.extend(links.file);
            affected.writers.extend(links.writer);
            affected.path_bytes_max = affected.path_bytes_max.max(path_bytes);
        }
        Ok(affected)
    }
}

impl State {
    pub(crate) fn intent_begin(&mut self, begun: &Begun<'_>, action: &Action) -> Result<Reply, Failure> {
        self.tree().check_intent_caught_up(action)?;
        self.begin_change(begun, action).map(Reply::Intent)
    }

    /// Checks an action, and claims its names.
    pub(crate) fn begin_change(&mut self, begun: &Begun<'_>, action: &Action) -> Result<IntentId, Failure> {
        let mount = begun.mount;
        self.check_room_for_intent()?;
        match action {
            Action::Mkdir { path, parents, attributes } => {
                let path = NamespacePath::parse(path)?;
                self.tree().check_mkdir(&path, mount, *parents)?;
                self.reservations.check_not_kept(path.as_str(), &[])?;
                attributes.iter().try_for_each(|attributes| self.check_new_attributes(mount, &path, attributes))?;
                let action =
                    Action::Mkdir { path: path.to_string(), parents: *parents, attributes: attributes.clone() };
                self.mounts.forget_removed(&path);
                Ok(self.claim(begun, action, &[path]))
            }
            Action::Link { from, to } => {
                let [from, to] = [NamespacePath::parse(from)?, NamespacePath::parse(to)?];
                self.tree().find_writable(&from, mount)?;
                self.tree().check_mkdir(&to, mount, false)?;
                self.reservations.check_not_reserved(&self.files, &self.namespace, &to)?;
                self.check_room_for_attributes(mount, &to)?;
                Ok(self.claim(begun, Action::Link { from: from.to_string(), to: to.to_string() }, &[to]))
            }
            Action::Delete { path, recursive } => {
                let path = NamespacePath::parse(path)?;
                let affected = self.in_flight().check_delete(&path, mount, *recursive)?;
                self.cancel_attempts_below(&path);
                let action = Action::Delete { path: path.as_str().to_owned(), recursive: *recursive };
                let id = self.claim(begun, action, &[path]);
                affected.writers.iter().for_each(|slot| self.abort_write(*slot, AbortReason::Deleted));
                Ok(id)
            }
            Action::Rename { from, to, overwrite } => {
                let from = NamespacePath::parse(from)?;
                let to = NamespacePath::parse(to)?;
                let writers = self.in_flight().check_rename(&from, &to, mount, *overwrite)?;
                if !overwrite {
                    self.reservations.check_not_reserved(&self.files, &self.namespace, &to)?;
                }
                self.cancel_attempts_below(&from);
                self.cancel_attempts_below(&to);
                let action = Action::Rename { from: from.to_string(), to: to.to_string(), overwrite: *overwrite };
                let id = self.claim(begun, action, &[from.clone(), to]);
                self.begin_uploads(id, &from, begun.now_ms);
                writers.iter().for_each(|slot| self.abort_write(*slot, AbortReason::Renamed));
                Ok(id)
            }
        }
    }

    pub(crate) fn check_room_for_intent(&self) -> Result<(), Failure> {
        self.check_share(SharedLimit::NameChanges, 1)?;
        if self.intents.is_full() {
            let text = format!("{INTENTS_MAX} changes of names are in progress: try again when some are done");
            return Err(Failure::new(Status::Busy, text));
        }
        if !self.namespace.has_room() {
            let text = "the master holds as many names as it can: delete must-cache files";
            return Err(Failure::new(Status::NoSpace, text));
        }
        Ok(())
    }

    /// Adds the intent and claims its paths.
    pub(crate) fn claim(&mut self, begun: &Begun<'_>, action: Action, paths: &[NamespacePath]) -> IntentId {
        let id = self.intents.next_id();
        let claim = Claim { intent: id, purpose: action.purpose() };
        for path in paths {
            self.namespace.link(path, |links| links.claim = Some(claim));
        }
        let store_path =
            |path: Option<&NamespacePath>| path.map_or("", |path| self.mounts.store_path(begun.mount, path)).to_owned();
        let intent = Intent {
            id,
            caller: begun.caller,
            mount: begun.mount,
            action,
            store_path: store_path(paths.first()),
            store_path_to: store_path(paths.get(1)),
            moves_overlay_file: self.tree().file_at(&paths[0]).is_some(),
            upload: match paths {
                [from, to] => {
                    self.metadata().upload_before_rename(&self.backlog, [from, to], begun.versions, begun.must_store)
                }
                _ => Upload::None,
            },
            versions: self.tree().prior_versions(paths, begun.versions),
            began_ms: begun.now_ms,
        };
        self.intents.by_id.insert(id, intent);
        id
    }

    pub(crate) fn intent_done(
        &mut self,
        id: IntentId,
        result: &Result<(), Failure>,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        self.end_uploads(id)?;
        // The previous leader may have logged it too.
        let Some(intent) = self.intents.by_id.remove(&id) else { return Ok(Reply::Done) };
        // No other intent begins at the path of a deferred change.
        if intent.action.paths().any(|path| self.pending.deferred(path).is_some()) {
            self.end_flush(&intent, result.is_ok(), now_ms);
        } else {
            self.end_change(&intent, result, now_ms);
        }
        Ok(Reply::Done)
    }

    /// Releases the names of an intent that has left the table, and changes them if it has succeeded.
    pub(crate) fn end_change(&mut self, intent: &Intent, result: &Result<(), Failure>, now_ms: u64) {
        let paths: Vec<NamespacePath> =
            intent.action.paths().map(|path| NamespacePath::parse(path).expect("the path was parsed before")).collect();
        // A replaced file has nothing below it.
        let deleted_or_replaced = match (&intent.action, &paths[..]) {
            (Action::Delete { .. }, [path]) | (_, [_, path]) => Some(path),
            _ => None,
        };
        if let (Some(path), Ok(())) = (deleted_or_replaced, result)
            && let Some(inode) = self.namespace.find(path)
        {
            let members = self.namespace.subtree(inode).map(|(member, _)| member);
            let files: Vec<FileSlot> = members.filter_map(|member| self.namespace.links(member).file).collect();
            files.into_iter().for_each(|slot| self.remove_complete_file(slot));
        }
        for path in &paths {
            let inode = self.namespace.find(path).expect("a claimed name is in the tree");
            self.namespace.relink(inode, |links| links.claim = None);
        }
        if let ([from, to], Ok(())) = (&paths[..], result)
            && let Some(inode) = self.namespace.find(from)
        {
            self.namespace.relocate(inode, to);
            self.update_staged(self.tree().files_below(to).collect());
        }
        if result.is_ok() {
            self.announce(intent, &paths, now_ms);
            self.intents.advance_exchange(&mut self.sessions, &intent.action);
        } else if matches!(intent.action, Action::Delete { recursive: true, .. }) {
            // It may have stopped halfway.
            self.erasures.erase_removed(&self.mounts, intent.mount, &intent.store_path, now_ms);
        }
        self.sessions.answer_intent(intent.caller, result);
    }
}
