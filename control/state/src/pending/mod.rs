//! Pending changes: how each under-store differs from the namespace.
//!
//! One table says for a path what its store has, and what the namespace wants there.
//!
//! | stored | wanted | the flusher has to |
//! |---|---|---|
//! | nothing | a directory | make the directory |
//! | a version, or a directory | nothing | remove it |
//! | a version | a file | replace that version |
//! | nothing | a file | upload it where no file is. Most files are new, so this takes no record |
//!
//! 1. An edit changes only what is wanted. What is stored stays with the path, and only an answer of the store changes
//!    it. When the two agree, the record goes, so changes that cancel out need no code.
//! 2. Citius replaces or removes only the stored version that the record names. Anything else at that path is another
//!    program's.
//! 3. Citius defers only what it holds. What is stored is renamed by its store, while the caller waits.
//!
//! The rest of the state treats a *deferred* mkdir or delete as if the bucket had already made it.
//!
//! - `table` holds the records.
//! - `edits` decides which changes the log can make alone, and makes them.
//! - `order` says what must reach a store before what, and `markers` what a `_SUCCESS` file waits for.
//! - `backlog` has the files that are due for an upload, and the attempts at it.
//! - `renames` has the uploads that a rename waits for.
//! - `conflicts` moves a file aside when another program has taken its path, and `parents` has the rights of a
//!   directory that such a program has removed.

mod backlog;
mod conflicts;
mod edits;
mod markers;
mod order;
mod parents;
mod renames;
mod table;

pub use backlog::{Backlog, BacklogEntry, PersistAttempt};
pub use conflicts::Conflict;
pub use renames::Upload;
pub use table::PendingTable;

use crate::changes::Begun;
use crate::command::{Action, PriorVersions, Reply};
use crate::entries::StoredEntry;
use crate::files::WrittenFile;
use crate::namespace::Namespace;
use crate::read::Overlay;
use crate::writes::claimed_failure;
use crate::{Intents, Metadata, State, Tree};
use citius_wire::{Failure, FileKey, MountId, NamespacePath};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// The content of a path in its under-store, as Citius has last seen it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    /// Nothing that Citius may replace or remove.
    Nothing,
    /// A directory.
    Directory,
    /// The file with this version token.
    File(Vec<u8>),
}

/// The content of a path in the namespace.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The path was deleted.
    Nothing,
    /// A new directory.
    Directory,
    /// The unpersisted file at the path, or the one that is being written there.
    File,
}

/// A path at which the under-store differs from the namespace.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The under-store's side.
    pub stored: Stored,
    /// The attributes that the stored content had, for a discard. Extended attributes are left out, because they can be
    /// large.
    pub attributes: Option<Box<StoredEntry>>,
    /// The mode that the stored file has in a file system. An upload inherits it there, unless it meets a conflict.
    pub own_mode: Option<u16>,
    /// The namespace's side.
    pub wanted: Wanted,
    /// When the change was made.
    pub since_ms: u64,
}

/// A command for pending changes. The proposer holds the locks on its paths. Unless a variant says otherwise, it
/// returns [`Reply::Done`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum PendingChange {
    /// Makes a change in the log alone. The fields are those of [`Change::IntentBegin`](crate::Change::IntentBegin).
    Edit(MountId, Action, PriorVersions),
    /// Begins to make the deferred mkdir or delete of this path in its bucket. Returns [`Reply::Intent`].
    Flush(String),
    /// Records that this path no longer has the stored content that was to be replaced or removed.
    Forget(String),
    /// Gives up all pending changes at and below a path, which then shows what its under-store has.
    Discard(String),
    /// Renames an unpersisted file, because another program has written its path, and records the conflict.
    RecordConflict {
        /// The file.
        file: FileKey,
        /// Its new name, in the same directory.
        name: String,
    },
    /// Records the name that the file at this path was to have, or drops that record because the file is gone.
    SetConflict(String, Option<String>),
}

/// The uploads and changes of names that are on their way to an under-store: where each goes, and what waits for what.
#[derive(Clone, Copy)]
pub struct InFlight<'a> {
    pub(crate) tree: Tree<'a>,
    pub(crate) backlog: &'a Backlog,
    pub(crate) intents: &'a Intents,
}

impl Stored {
    fn of_file(token: Option<&[u8]>) -> Self {
        token.map_or(Self::Nothing, |token| Self::File(token.to_vec()))
    }

    /// The version token, if it is a file.
    pub fn token(&self) -> Option<&[u8]> {
        if let Self::File(token) = self { Some(token) } else { None }
    }
}

impl Pending {
    /// Whether the table needs no record of this.
    fn goes_without_saying(&self) -> bool {
        matches!(
            (&self.stored, self.wanted),
            (Stored::Nothing, Wanted::Nothing | Wanted::File) | (Stored::Directory, Wanted::Directory)
        )
    }

    fn is_deferred(&self) -> bool {
        self.wanted != Wanted::File
    }

    fn is_removal(&self) -> bool {
        self.wanted == Wanted::Nothing
    }

    /// How a deferred change shows in the namespace.
    pub(crate) fn overlay(&self) -> Overlay<'static> {
        if self.is_removal() { Overlay::Hidden } else { Overlay::Implied }
    }
}

impl PendingTable {
    /// The token of the stored version that the unpersisted file at a path, or the one being written there, may
    /// replace. `None` means that the under-store must have no file there.
    pub fn replaced_token(&self, path: &NamespacePath) -> Option<&[u8]> {
        self.get(path.as_str()).filter(|pending| !pending.is_deferred())?.stored.token()
    }

    /// The deferred changes of `path`, its ancestors and its descendants. Allocates their paths.
    pub fn deferred_around(&self, path: &NamespacePath) -> impl Iterator<Item = (NamespacePath, &Pending)> + use<'_> {
        let own = self.has_deferred().then(|| path.clone());
        let on_the_way = std::iter::successors(own, NamespacePath::parent)
            .filter_map(|path| self.deferred(path.as_str()).map(|deferred| (path, deferred)));
        on_the_way.chain(self.deferred_below(path.as_str()).map(|(path, deferred)| (parse(&path), deferred)))
    }

    /// Whether a path is a directory that so far exists only in the log, and not in the bucket.
    pub fn is_deferred_directory(&self, path: &NamespacePath) -> bool {
        self.deferred(path.as_str()).is_some_and(|deferred| !deferred.is_removal())
    }

    /// Records which version a file will replace. `entry` has the attributes of that version.
    pub(crate) fn note_stored_file(
        &mut self,
        path: &NamespacePath,
        token: Option<&[u8]>,
        entry: Option<StoredEntry>,
        own_mode: Option<u16>,
        now_ms: u64,
    ) {
        let (stored, attributes) = (Stored::of_file(token), kept_of(entry));
        self.set(path.as_str(), Pending { stored, attributes, own_mode, wanted: Wanted::File, since_ms: now_ms });
    }

    /// Drops the stored version of a path at which no file is left to replace it.
    pub(crate) fn release_stored_file(&mut self, namespace: &Namespace, path: &NamespacePath) {
        let links = namespace.links_at(path);
        if links.file.is_none() && links.writer.is_none() && self.replaced_token(path).is_some() {
            self.remove(path.as_str());
        }
    }
}

impl Metadata<'_> {
    /// The mode that an unpersisted file will inherit in a file system, from the stored file that it replaces.
    pub fn replaced_mode(self, file: WrittenFile) -> Option<u16> {
        if self.tree.pending.is_empty() || self.entries.is_bucket(file.mount) {
            return None;
        }
        self.tree.pending.get(self.tree.path_of(file).as_str())?.own_mode
    }

    /// Returns the attributes of the content that the under-store has at a path.
    pub(crate) fn entry_of_stored(self, path: &NamespacePath) -> Option<StoredEntry> {
        match self.tree.pending.get(path.as_str()) {
            Some(pending) => pending.attributes.as_deref().cloned(),
            None => self.stored_entry(path),
        }
    }
}

impl State {
    pub(crate) fn change_pending(&mut self, change: &PendingChange, now_ms: u64) -> Result<Reply, Failure> {
        match change {
            PendingChange::Edit(mount, action, versions) => {
                self.edit(&Begun { mount: *mount, caller: None, versions, must_store: false, now_ms }, action)?
            }
            PendingChange::Flush(path) => return self.begin_flush(NamespacePath::parse(path)?, now_ms),
            PendingChange::Forget(path) => self.forget_stored(&NamespacePath::parse(path)?)?,
            PendingChange::Discard(path) => self.discard(&NamespacePath::parse(path)?)?,
            PendingChange::RecordConflict { file, name } => self.record_conflict(*file, name)?,
            PendingChange::SetConflict(path, name) => {
                self.set_conflict(&NamespacePath::parse(path)?, name.as_deref())?
            }
        }
        Ok(Reply::Done)
    }

    fn forget_stored(&mut self, path: &NamespacePath) -> Result<(), Failure> {
        if self.pending.deferred(path.as_str()).is_some()
            && (!self.tree().can_flush(path) || self.pending.is_deferred_directory(path))
        {
            return Err(claimed_failure(path));
        }
        if let Some(file) = self.tree().file_at(path) {
            self.in_flight().check_not_persisting(file.inode)?;
            // Its worker still uses the old condition.
            self.cancel_attempt(file.key);
        }
        self.pending.remove(path.as_str());
        Ok(())
    }

    fn discard(&mut self, top: &NamespacePath) -> Result<(), Failure> {
        self.tree().check_no_mount(top, "discard")?;
        let affected = self.in_flight().affected_files(top, self.tree().find_changeable(top)?, "discard")?;
        if let Some(writer) = affected.writers.first() {
            let path = self.tree().path_of(self.files.get(*writer));
            let text = format!("{path} is being written: try again when it is closed");
            return Err(Failure::new(citius_wire::Status::FileBusy, text));
        }
        let mut records = self.pending.take_below(top.as_str(), |_| true);
        records.extend(self.pending.remove(top.as_str()).map(|pending| (top.to_string(), pending)));
        let (mount, _) = self.tree().locate_in_mount(top)?;
        let mount = mount.id;
        let records: BTreeMap<_, _> = records.into_iter().collect();
        for slot in affected.files {
            let path = self.tree().path_of(self.files.get(slot));
            self.remove_complete_file(slot);
            if !records.contains_key(path.as_str()) {
                self.entries.remove_at(mount, self.mounts.store_path(mount, &path));
            }
            self.lineage.path_changed(|| path);
        }
        for (path, Pending { stored, attributes, .. }) in records {
            let path = parse(&path);
            let store_path = self.mounts.store_path(mount, &path);
            match stored {
                Stored::Nothing => self.entries.remove_at(mount, store_path),
                _ => self.entries.restore_entry(mount, store_path, *attributes.unwrap_or_default()),
            }
        }
        Ok(())
    }
}

fn kept_of(entry: Option<StoredEntry>) -> Option<Box<StoredEntry>> {
    entry.map(|entry| Box::new(StoredEntry { extended: Vec::new(), ..entry }))
}

fn parse(path: &str) -> NamespacePath {
    NamespacePath::parse(path).expect("the table holds only valid paths")
}
