//! Deferred changes: a mkdir or a delete that is acknowledged once it is logged, and applied to the bucket later.

use crate::old_state::State;
use crate::old_state::command::{Action, PriorVersions, Reply};
use crate::old_state::conditions::PersistCondition;
use crate::old_state::intents::{Intent, IntentId};
use crate::old_state::moves::Move;
use crate::old_state::name_changes::Begun;
use crate::old_state::read::Overlay;
use crate::old_state::write::claimed_failure;
use citius_wire::{Failure, FileKey, MountId, NamespacePath, SUCCESS_MARKER, Status, WriteType};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::iter::successors;

const DEFERRED_FORMAT: u32 = 3;
const DEFERRED_MAX: usize = 1 << 14;
const KEEPS_MOUNT_MS: u64 = 60_000;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    Directory,
    RemovalOfFile(Vec<u8>),
    RemovalOfDirectory,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Deferred {
    pub(crate) mount: MountId,
    pub(crate) lack: Lack,
    pub(crate) since_ms: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum DeferredChange {
    Begin(MountId, Action, PriorVersions),
    CatchUp(String),
    Forget(String),
    Move(Move),
    ForgetMoved(FileKey),
}

enum Plan {
    Keep,
    Add(Lack),
    Undo,
}

#[derive(Clone, Default)]
pub(crate) struct DeferredTable {
    by_directory: BTreeMap<String, BTreeMap<String, Deferred>>,
    count: usize,
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

fn parse(path: &str) -> NamespacePath {
    NamespacePath::parse(path).expect("the table holds only valid paths")
}

impl Deferred {
    fn is_removal(&self) -> bool {
        self.lack != Lack::Directory
    }

    pub(crate) fn overlay(&self) -> Overlay<'static> {
        if self.is_removal() { Overlay::Hidden } else { Overlay::Implied }
    }

    fn intent(&self, path: &NamespacePath) -> (Action, PriorVersions) {
        let path = path.to_string();
        let (action, source) = match &self.lack {
            Lack::Directory => (Action::Mkdir { path, parents: false, attributes: None }, None),
            Lack::RemovalOfFile(token) => (Action::Delete { path, recursive: false }, Some(token.clone())),
            Lack::RemovalOfDirectory => (Action::Delete { path, recursive: false }, None),
        };
        (action, PriorVersions { source, target: None })
    }
}

impl DeferredTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn get(&self, path: &str) -> Option<&Deferred> {
        let (directory, name) = split(path);
        self.by_directory.get(directory)?.get(name)
    }

    pub(crate) fn above(&self, path: &str) -> Option<&Deferred> {
        let directories = successors(Some(path), |path| Some(split(path).0)).skip(1);
        directories.take_while(|directory| !directory.is_empty()).find_map(|directory| self.get(directory))
    }

    pub(crate) fn below(&self, top: &str) -> impl Iterator<Item = (String, &Deferred)> + use<'_> {
        let top = top.trim_end_matches('/');
        let deeper = self.by_directory.range(format!("{top}/")..format!("{top}0"));
        let directories = self.by_directory.get_key_value(top).into_iter().chain(deeper);
        directories.flat_map(|(directory, names)| {
            names.iter().map(move |(name, deferred)| (format!("{directory}/{name}"), deferred))
        })
    }

    fn has_any_below(&self, top: &str) -> bool {
        !self.is_empty() && self.below(top).next().is_some()
    }

    fn is_at_or_above(&self, path: &str) -> bool {
        !self.is_empty() && (self.get(path).is_some() || self.above(path).is_some())
    }

    pub(crate) fn insert(&mut self, path: &str, deferred: Deferred) {
        let (directory, name) = split(path);
        let names = self.by_directory.entry(directory.to_owned()).or_default();
        self.count += usize::from(names.insert(name.to_owned(), deferred).is_none());
    }

    pub(crate) fn remove(&mut self, path: &str) -> Option<Deferred> {
        let (directory, name) = split(path);
        let names = self.by_directory.get_mut(directory)?;
        let removed = names.remove(name)?;
        if names.is_empty() {
            self.by_directory.remove(directory);
        }
        self.count -= 1;
        Some(removed)
    }

    fn take_below(&mut self, top: &str, is_chosen: fn(&Deferred) -> bool) -> Vec<(String, Deferred)> {
        let chosen: Vec<_> =
            self.below(top).filter(|(_, deferred)| is_chosen(deferred)).map(|(path, _)| path).collect();
        chosen.into_iter().filter_map(|path| self.remove(&path).map(|deferred| (path, deferred))).collect()
    }

    pub(crate) fn names_changed(&mut self, action: &Action) {
        match action {
            _ if self.is_empty() => {}
            Action::Delete { path, recursive: true } => drop(self.take_below(path, |_| true)),
            Action::Rename { from, to, .. } => {
                let own = self.remove(from).map(|deferred| (from.clone(), deferred));
                for (path, deferred) in self.take_below(from, |_| true).into_iter().chain(own) {
                    self.insert(&format!("{to}{}", &path[from.len()..]), deferred);
                }
            }
            Action::Delete { .. } | Action::Mkdir { .. } | Action::Link { .. } => {}
        }
    }

    pub(crate) fn take_removals_below(&mut self, top: &str) -> Vec<(String, Deferred)> {
        self.take_below(top, Deferred::is_removal)
    }
}

impl State {
    pub(crate) fn deferred_at(&self, path: &str) -> Option<&Deferred> {
        self.deferred.get(path)
    }

    pub(crate) fn deferred_around(
        &self,
        path: &NamespacePath,
    ) -> impl Iterator<Item = (NamespacePath, &Deferred)> + use<'_> {
        let on_the_way = successors((!self.deferred.is_empty()).then(|| path.clone()), NamespacePath::parent);
        let on_the_way =
            on_the_way.filter_map(|path| self.deferred.get(path.as_str()).map(|deferred| (path, deferred)));
        on_the_way.chain(self.deferred.below(path.as_str()).map(|(path, deferred)| (parse(&path), deferred)))
    }

    pub(crate) fn is_deferred_directory(&self, path: &NamespacePath) -> bool {
        self.deferred.get(path.as_str()).is_some_and(|deferred| !deferred.is_removal())
    }

    pub(crate) fn can_catch_up(&self, path: &NamespacePath) -> bool {
        let is_next = match self.deferred.get(path.as_str()) {
            None => false,
            Some(Deferred { lack: Lack::Directory, .. }) => self.deferred.above(path.as_str()).is_none(),
            Some(_) => !self.deferred.has_any_below(path.as_str()) && self.moved_from(path.as_str()).is_none(),
        };
        is_next && self.resolve(path).is_ok_and(|found| !found.is_changing)
    }

    pub(crate) fn longest_deferred_below(&self, top: &NamespacePath) -> usize {
        self.deferred.below(top.as_str()).map(|(path, _)| path.len() - top.as_str().len()).max().unwrap_or(0)
    }

    pub(crate) fn takes_deferred(&self, mount: MountId) -> bool {
        self.log_format >= DEFERRED_FORMAT && self.is_bucket(mount)
    }

    pub(crate) fn check_caught_up(&self, path: &NamespacePath) -> Result<(), Failure> {
        if self.deferred.is_at_or_above(path.as_str()) { Err(lagging_failure(path)) } else { Ok(()) }
    }

    pub(crate) fn check_tree_caught_up(&self, top: &NamespacePath) -> Result<(), Failure> {
        self.check_caught_up(top)?;
        let has_removal = self.deferred.below(top.as_str()).any(|(_, deferred)| deferred.is_removal());
        if has_removal || self.sources.is_at_or_below(top.as_str()) { Err(lagging_failure(top)) } else { Ok(()) }
    }

    pub(crate) fn check_intent_caught_up(&self, action: &Action) -> Result<(), Failure> {
        if let Some(path) = action.paths().find(|path| self.sources.is_at_or_below(path)) {
            return Err(lagging_failure(&NamespacePath::parse(path)?));
        }
        if self.deferred.is_empty() {
            return Ok(());
        }
        action.paths().enumerate().try_for_each(|(index, path)| {
            let path = NamespacePath::parse(path)?;
            match action {
                Action::Delete { recursive: true, .. } => self.check_caught_up(&path),
                Action::Rename { .. } if index == 0 => self.check_tree_caught_up(&path),
                _ if self.deferred.has_any_below(path.as_str()) => Err(lagging_failure(&path)),
                _ => self.check_caught_up(&path),
            }
        })
    }

    pub(crate) fn check_file_caught_up(&self, path: &NamespacePath, write_type: WriteType) -> Result<(), Failure> {
        let is_allowed = self.deferred.is_empty() || self.fits_unpersisted_file(path.as_str(), write_type);
        match write_type.is_persisted_at_close() {
            _ if !is_allowed => Err(lagging_failure(path)),
            true if self.moved_from(path.as_str()).is_some() => Err(lagging_failure(path)),
            true => self.check_caught_up(path),
            false => Ok(()),
        }
    }

    pub(crate) fn waits_for_deferred(&self, path: &NamespacePath, named_ms: u64) -> bool {
        self.deferred.is_at_or_above(path.as_str())
            || path.name() == Some(SUCCESS_MARKER) && self.removal_before(path, named_ms).is_some()
    }

    pub(crate) fn removal_before(&self, marker: &NamespacePath, named_ms: u64) -> Option<String> {
        let mut below = self.deferred.below(marker.parent_str()?);
        below.find(|(_, deferred)| deferred.is_removal() && deferred.since_ms <= named_ms).map(|(path, _)| path)
    }

    pub(crate) fn take_removed_version(&mut self, path: &str) -> Option<Vec<u8>> {
        let Lack::RemovalOfFile(token) = self.deferred.get(path)?.lack.clone() else { return None };
        self.deferred.remove(path).map(|_| token)
    }

    fn begin_catch_up(&mut self, path: NamespacePath, now_ms: u64) -> Result<Reply, Failure> {
        let deferred = self.deferred.get(path.as_str()).filter(|_| self.can_catch_up(&path));
        let deferred = deferred.ok_or_else(|| claimed_failure(&path))?;
        let (action, versions) = deferred.intent(&path);
        let begun = Begun { mount: deferred.mount, caller: None, versions: &versions, now_ms };
        self.find_writable(&path, begun.mount)?;
        self.check_room_for_intent()?;
        Ok(Reply::Intent(self.claim(&begun, action, &[path], false)))
    }

    pub(crate) fn end_catch_up(&mut self, intent: &Intent, has_succeeded: bool) {
        let path = intent.action.paths().next().expect("an action has a path");
        self.namespace.link(&parse(path), |links| links.claim = None);
        if has_succeeded {
            self.deferred.remove(path);
        }
    }

    pub(crate) fn check_mount_caught_up(&self, top: &NamespacePath, now_ms: u64) -> Result<(), Failure> {
        let is_recent = |(_, deferred): &(String, &Deferred)| now_ms < deferred.since_ms + KEEPS_MOUNT_MS;
        let Some((path, _)) = self.deferred.below(top.as_str()).find(is_recent) else { return Ok(()) };
        let text = format!("cannot unmount {top}: its bucket lacks a change of {path}");
        Err(Failure::new(Status::FileBusy, text))
    }

    pub(crate) fn forget_deferred_below(&mut self, top: &NamespacePath) {
        self.deferred.take_below(top.as_str(), |_| true);
    }

    pub(crate) fn change_deferred(&mut self, change: &DeferredChange, now_ms: u64) -> Result<Reply, Failure> {
        match change {
            DeferredChange::Begin(mount, action, versions) => {
                self.defer(&Begun { mount: *mount, caller: None, versions, now_ms }, action)?;
            }
            DeferredChange::CatchUp(path) => return self.begin_catch_up(NamespacePath::parse(path)?, now_ms),
            DeferredChange::Forget(path) => {
                let path = NamespacePath::parse(path)?;
                if !self.can_catch_up(&path) || self.is_deferred_directory(&path) {
                    return Err(claimed_failure(&path));
                }
                self.deferred.remove(path.as_str());
            }
            DeferredChange::Move(change) => self.defer_move(change, now_ms)?,
            DeferredChange::ForgetMoved(file) => self.forget_moved(*file)?,
        }
        Ok(Reply::Done)
    }

    fn defer(&mut self, begun: &Begun<'_>, action: &Action) -> Result<(), Failure> {
        let paths: Vec<_> = action.paths().map(NamespacePath::parse).collect::<Result<_, _>>()?;
        let plan = self.plan(begun.mount, action, begun.versions).ok_or_else(|| lagging_failure(&paths[0]))?;
        let id = self.begin_change(begun, action)?;
        self.end_deferred_intent(id, begun.now_ms);
        let path = paths[0].as_str();
        match plan {
            Plan::Keep => {}
            Plan::Add(lack) => {
                self.deferred.insert(path, Deferred { mount: begun.mount, lack, since_ms: begun.now_ms })
            }
            Plan::Undo => drop(self.deferred.remove(path)),
        }
        Ok(())
    }

    pub(crate) fn end_deferred_intent(&mut self, id: IntentId, now_ms: u64) {
        let mut intent = self.intents.by_id.remove(&id).expect("it has just begun");
        if let Action::Rename { to, .. } = &intent.action
            && let Some(token) = self.take_removed_version(to)
        {
            intent.versions.target = Some(token);
        }
        self.end_change(&intent, &Ok(()), now_ms);
    }

    pub(crate) fn has_room_for_deferred(&self, count: usize) -> bool {
        self.deferred.count + count <= DEFERRED_MAX
    }

    fn plan(&self, mount: MountId, action: &Action, versions: &PriorVersions) -> Option<Plan> {
        let is_in_bucket = |path: &NamespacePath| self.takes_deferred(mount) && self.find_writable(path, mount).is_ok();
        let path = NamespacePath::parse(action.paths().next()?).ok().filter(is_in_bucket)?;
        let plan = match action {
            _ if self.deferred.above(path.as_str()).is_some_and(Deferred::is_removal) => return None,
            Action::Mkdir { parents: false, .. } => self.plan_mkdir(&path)?,
            Action::Delete { recursive, .. } => self.plan_delete(&path, *recursive, versions)?,
            Action::Rename { to, .. } => self.plan_rename(&path, &NamespacePath::parse(to).ok()?, versions)?,
            Action::Mkdir { parents: true, .. } | Action::Link { .. } => return None,
        };
        let is_allowed = match &plan {
            Plan::Keep | Plan::Undo => true,
            Plan::Add(_) if !self.has_room_for_deferred(1) => false,
            Plan::Add(Lack::Directory) => true,
            Plan::Add(_) => !self.must_see_removal(&path),
        };
        is_allowed.then_some(plan)
    }

    pub(crate) fn must_see_removal(&self, path: &NamespacePath) -> bool {
        path.name() == Some(SUCCESS_MARKER) || self.has_private_at_or_below(path)
    }

    fn plan_mkdir(&self, path: &NamespacePath) -> Option<Plan> {
        match self.deferred.get(path.as_str()) {
            _ if self.namespace.find(path).is_some() => None,
            Some(Deferred { lack: Lack::RemovalOfDirectory, .. }) => Some(Plan::Undo),
            None if !self.deferred.has_any_below(path.as_str()) => Some(Plan::Add(Lack::Directory)),
            _ => None,
        }
    }

    fn plan_delete(&self, path: &NamespacePath, is_recursive: bool, versions: &PriorVersions) -> Option<Plan> {
        let has_writer = self.namespace.find(path).is_some_and(|inode| self.namespace.links(inode).writer.is_some());
        let below = || self.deferred.below(path.as_str());
        match (self.deferred.get(path.as_str()), &versions.source) {
            _ if self.file_at(path).is_some() => self.plan_departure(path),
            (Some(Deferred { lack: Lack::Directory, .. }), _) => {
                (is_recursive || below().next().is_none()).then_some(Plan::Undo)
            }
            (_, None) if has_writer => Some(Plan::Keep),
            (None, _) if is_recursive || self.deferred.above(path.as_str()).is_some() => None,
            (None, Some(token)) => below().next().is_none().then(|| Plan::Add(Lack::RemovalOfFile(token.clone()))),
            (None, None) => {
                below().all(|(_, deferred)| deferred.is_removal()).then_some(Plan::Add(Lack::RemovalOfDirectory))
            }
            (Some(_), _) => None,
        }
    }

    fn plan_rename(&self, from: &NamespacePath, to: &NamespacePath, versions: &PriorVersions) -> Option<Plan> {
        if let Some(file) = self.file_at(from) {
            return self.plan_departure(from).filter(|_| self.can_arrive(to, file.write_type, versions));
        }
        (self.is_deferred_directory(from) && self.is_free_for_directory(to)).then_some(Plan::Keep)
    }

    pub(crate) fn can_arrive(&self, to: &NamespacePath, write_type: WriteType, versions: &PriorVersions) -> bool {
        let is_only_in_log = versions.target.is_none() || !self.deferred.is_at_or_above(to.as_str());
        is_only_in_log && self.fits_unpersisted_file(to.as_str(), write_type)
    }

    pub(crate) fn is_free_for_directory(&self, to: &NamespacePath) -> bool {
        self.deferred.get(to.as_str()).is_none()
            && !self.deferred.has_any_below(to.as_str())
            && !self.deferred.above(to.as_str()).is_some_and(Deferred::is_removal)
            && self.file_at(to).is_none()
            && !self.sources.is_at_or_below(to.as_str())
    }

    fn plan_departure(&self, path: &NamespacePath) -> Option<Plan> {
        match self.condition_at(path)? {
            PersistCondition::Absent => Some(Plan::Keep),
            PersistCondition::Version(_) if self.deferred.above(path.as_str()).is_some() => None,
            PersistCondition::Version(token) => Some(Plan::Add(Lack::RemovalOfFile(token.clone()))),
            PersistCondition::Any => None,
        }
    }

    fn fits_unpersisted_file(&self, path: &str, write_type: WriteType) -> bool {
        let is_free = match self.deferred.get(path) {
            None => true,
            Some(deferred) => matches!(deferred.lack, Lack::RemovalOfFile(_)) && write_type == WriteType::AsyncThrough,
        };
        is_free && !self.deferred.has_any_below(path) && !self.deferred.above(path).is_some_and(Deferred::is_removal)
    }
}

pub(crate) fn lagging_failure(path: &NamespacePath) -> Failure {
    let text = format!(
        "{path} waits until its bucket has an earlier mkdir, rename or delete: `citius cluster` shows the backlog"
    );
    Failure::new(Status::Unavailable, text)
}
