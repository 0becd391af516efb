//! Commands that change names: mkdir, link, delete and rename.

use super::State;
use super::command::{Action, Caller, PriorVersions, Reply};
use super::file_table::FileSlot;
use super::files::AbortReason;
use super::intents::{Claim, INTENTS_MAX, Intent, IntentId, Purpose};
use super::namespace::Inode;
use super::write::{claimed_failure, exists_failure, publishing_failure};
use citius_wire::{Failure, MountId, NamespacePath, PATH_BYTES_MAX, SharedLimit, Status};

impl Action {
    pub(super) fn purpose(&self) -> Purpose {
        match self {
            Self::Mkdir { .. } | Self::Link { .. } => Purpose::Mkdir,
            Self::Delete { .. } => Purpose::Delete,
            Self::Rename { .. } => Purpose::Rename,
        }
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        let (first, second) = match self {
            Self::Mkdir { path, .. } | Self::Delete { path, .. } | Self::Link { to: path, .. } => (path, None),
            Self::Rename { from, to, .. } => (from, Some(to)),
        };
        std::iter::once(first).chain(second).map(String::as_str)
    }
}

#[derive(Default)]
struct AffectedFiles {
    files: Vec<FileSlot>,
    writers: Vec<FileSlot>,
    path_bytes_max: usize,
}

pub(super) struct Begun<'a> {
    pub(super) mount: MountId,
    pub(super) caller: Option<Caller>,
    pub(super) versions: &'a PriorVersions,
    pub(super) now_ms: u64,
}

impl State {
    pub(super) fn intent_begin(&mut self, begun: &Begun<'_>, action: &Action) -> Result<Reply, Failure> {
        self.check_intent_caught_up(action)?;
        self.begin_change(begun, action).map(Reply::Intent)
    }

    pub(super) fn begin_change(&mut self, begun: &Begun<'_>, action: &Action) -> Result<IntentId, Failure> {
        let mount = begun.mount;
        self.check_room_for_intent()?;
        match action {
            Action::Mkdir { path, parents, attributes } => {
                let path = NamespacePath::parse(path)?;
                self.check_mkdir(&path, mount, *parents)?;
                self.reservations.check_not_kept(path.as_str(), &[], begun.now_ms)?;
                attributes.iter().try_for_each(|attributes| self.check_new_attributes(mount, &path, attributes))?;
                let action =
                    Action::Mkdir { path: path.to_string(), parents: *parents, attributes: attributes.clone() };
                Ok(self.claim(begun, action, &[path], false))
            }
            Action::Link { from, to } => {
                let [from, to] = [NamespacePath::parse(from)?, NamespacePath::parse(to)?];
                self.find_writable(&from, mount)?;
                self.check_mkdir(&to, mount, false)?;
                self.check_not_reserved(&to, begun.now_ms)?;
                self.check_room_for_attributes(mount, &to)?;
                Ok(self.claim(begun, Action::Link { from: from.to_string(), to: to.to_string() }, &[to], false))
            }
            Action::Delete { path, recursive } => {
                let path = NamespacePath::parse(path)?;
                let affected = self.check_delete(&path, mount, *recursive)?;
                self.cancel_attempts_below(&path);
                let action = Action::Delete { path: path.as_str().to_owned(), recursive: *recursive };
                let moves_overlay_file = self.file_at(&path).is_some();
                let id = self.claim(begun, action, &[path], moves_overlay_file);
                affected.writers.iter().for_each(|slot| self.abort_write(*slot, AbortReason::Deleted));
                Ok(id)
            }
            Action::Rename { from, to, overwrite } => {
                let from = NamespacePath::parse(from)?;
                let to = NamespacePath::parse(to)?;
                let (writers, moves_overlay_file) = self.check_rename(&from, &to, mount, *overwrite)?;
                self.check_rename_of_moved(&from, &to)?;
                if !overwrite {
                    self.check_not_reserved(&to, begun.now_ms)?;
                }
                self.cancel_attempts_below(&from);
                self.cancel_attempts_below(&to);
                let from_text = from.as_str().to_owned();
                let to_text = to.as_str().to_owned();
                let action = Action::Rename { from: from_text, to: to_text, overwrite: *overwrite };
                let id = self.claim(begun, action, &[from, to], moves_overlay_file);
                writers.iter().for_each(|slot| self.abort_write(*slot, AbortReason::Renamed));
                Ok(id)
            }
        }
    }

    pub(super) fn check_room_for_intent(&self) -> Result<(), Failure> {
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

    fn check_mkdir(&self, path: &NamespacePath, mount: MountId, parents: bool) -> Result<(), Failure> {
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

    fn check_delete(&self, path: &NamespacePath, mount: MountId, recursive: bool) -> Result<AffectedFiles, Failure> {
        self.check_no_mount(path, "delete")?;
        let inode = self.find_writable(path, mount)?;
        let affected = self.affected_files(path, inode, "delete")?;
        if !recursive && inode.is_some_and(|inode| self.namespace.has_children(inode)) {
            let text = format!(
                "{path} is a directory, and it has files that exist only in memory or are being written: delete it \
                 recursively, or delete them first"
            );
            return Err(Failure::new(Status::NotEmpty, text));
        }
        Ok(affected)
    }

    fn check_rename(
        &self,
        from: &NamespacePath,
        to: &NamespacePath,
        mount: MountId,
        overwrite: bool,
    ) -> Result<(Vec<FileSlot>, bool), Failure> {
        let refuse = |status, text: String| Err(Failure::new(status, text));
        self.check_no_mount(from, "rename")?;
        self.check_no_mount(to, "rename over")?;
        if self.mount_of(from).map(|mount| mount.id) != self.mount_of(to).map(|mount| mount.id) {
            let text = format!("{from} and {to} are in different mounts");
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
        let from_inode = self.find_writable(from, mount)?;
        let to_inode = self.find_changeable(to)?;
        let mut moved = self.affected_files(from, from_inode, "rename")?;
        let replaced = self.affected_files(to, to_inode, "rename over")?;
        let is_directory = |inode: Option<Inode>| inode.is_some_and(|inode| self.namespace.has_children(inode));
        if is_directory(to_inode) || (!replaced.files.is_empty() && !overwrite) {
            return Err(exists_failure(to));
        }
        if is_directory(from_inode) && !replaced.files.is_empty() {
            return refuse(
                Status::NotADirectory,
                format!("{to} is a file and {from} is a directory: delete {to} first"),
            );
        }
        if to.as_str().len() + moved.path_bytes_max.max(self.longest_deferred_below(from)) > PATH_BYTES_MAX {
            let text = format!("a path below {from} would be longer than {PATH_BYTES_MAX} bytes below {to}");
            return refuse(Status::InvalidName, text);
        }
        let moves_overlay_file = from_inode.is_some_and(|inode| self.namespace.links(inode).file.is_some());
        moved.writers.extend(replaced.writers);
        Ok((moved.writers, moves_overlay_file))
    }

    pub(super) fn check_no_mount(&self, path: &NamespacePath, verb: &str) -> Result<(), Failure> {
        let is_mount = |inode| self.namespace.links(inode).mount.is_some();
        if !self.namespace.find(path).is_some_and(is_mount) {
            return Ok(());
        }
        let text = if path.is_root() {
            format!("cannot {verb} /: it is the root of the namespace; name the paths in it instead")
        } else {
            format!("cannot {verb} {path}: it is a mount")
        };
        Err(Failure::new(Status::InvalidArgument, text))
    }

    fn affected_files(&self, path: &NamespacePath, inode: Option<Inode>, verb: &str) -> Result<AffectedFiles, Failure> {
        let mut affected = AffectedFiles::default();
        let Some(inode) = inode else { return Ok(affected) };
        for (member, path_bytes) in self.namespace.subtree(inode) {
            let links = self.namespace.links(member);
            if links.mount.is_some() {
                let at = self.namespace.path(member);
                let text = format!("cannot {verb} {path}: {at} is a mount");
                return Err(Failure::new(Status::InvalidArgument, text));
            }
            if links.claim.is_some() {
                return Err(claimed_failure(&self.namespace.path(member)));
            }
            if links.writer.is_some_and(|writer| self.files.get(writer).is_unsettled()) {
                return Err(publishing_failure(&self.namespace.path(member)));
            }
            self.check_not_persisting(member)?;
            affected.files.extend(links.file);
            affected.writers.extend(links.writer);
            affected.path_bytes_max = affected.path_bytes_max.max(path_bytes);
        }
        Ok(affected)
    }

    pub(super) fn claim(
        &mut self,
        begun: &Begun<'_>,
        action: Action,
        paths: &[NamespacePath],
        moves_overlay_file: bool,
    ) -> IntentId {
        let id = self.intents.next_id();
        let claim = Claim { intent: id, purpose: action.purpose() };
        for path in paths {
            self.namespace.link(path, |links| links.claim = Some(claim));
        }
        let store_path =
            |path: Option<&NamespacePath>| path.map_or("", |path| self.store_path(begun.mount, path)).to_owned();
        let intent = Intent {
            id,
            caller: begun.caller,
            mount: begun.mount,
            action,
            store_path: store_path(paths.first()),
            store_path_to: store_path(paths.get(1)),
            moves_overlay_file,
            versions: begun.versions.clone(),
            began_ms: begun.now_ms,
        };
        self.intents.by_id.insert(id, intent);
        id
    }

    pub(super) fn intent_done(&mut self, id: IntentId, result: &Result<(), Failure>, now_ms: u64) -> Reply {
        // The previous leader may have logged it too.
        let Some(intent) = self.intents.by_id.remove(&id) else { return Reply::Done };
        // No other intent begins at the path of a deferred change.
        if intent.action.paths().any(|path| self.deferred_at(path).is_some()) {
            self.end_catch_up(&intent, result.is_ok());
        } else {
            self.end_change(&intent, result, now_ms);
        }
        Reply::Done
    }

    pub(super) fn end_change(&mut self, intent: &Intent, result: &Result<(), Failure>, now_ms: u64) {
        let paths: Vec<NamespacePath> =
            intent.action.paths().map(|path| NamespacePath::parse(path).expect("the path was parsed before")).collect();
        if let ([from, to], Ok(())) = (&paths[..], result) {
            self.rename_conditions(intent, from, to);
        }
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
            self.requeue_marker(to, intent.began_ms);
        }
        if result.is_ok() {
            self.update_entries(intent, now_ms);
            self.lineage.names_changed(&intent.action, &paths);
            self.locks.names_changed(&intent.action);
            self.deferred.names_changed(&intent.action);
            self.advance_exchange(&intent.action);
            paths.iter().skip(1).for_each(|to| self.end_if_moved_back(to, now_ms));
        }
        self.answer_intent(intent.caller, result);
    }

    pub(super) fn answer_intent(&mut self, caller: Option<Caller>, result: &Result<(), Failure>) {
        if let Some(caller) = caller {
            let answer = match result {
                Ok(()) => Some(Ok(Reply::Done)),
                Err(failure) if failure.status.is_retryable() => None,
                Err(failure) => Some(Err(failure.clone())),
            };
            self.sessions.replace_answer(caller, answer);
        }
    }
}
