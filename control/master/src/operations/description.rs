//! Describes how each operation runs in a batch: how it is grouped and which paths it locks. The rights that it needs
//! and its name in the audit log are in `citius_wire::Rule`, which clients and workers use too.

use citius_wire::{
    AccessOperation, Failure, FileKey, JobKind, JobOperation, NamespacePath, ObjectOperation, Operation,
};

use crate::namespace::overlap::into_itself;
use crate::path_locks::{LockRequest, LockScope};

/// The class of an operation. Only consecutive operations of the same class in a batch are executed together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// Read-only operations.
    Read,
    /// Operations that create, delete, rename or change paths, which stay locked until the change is applied.
    Name,
    /// Exchanges of two paths, executed one by one.
    Exchange,
    /// Operations on a file being written, which is identified by its `FileKey` rather than its path.
    File,
    /// Changes of mounts, executed one by one.
    Mount,
    /// Changes to the backlog of files that wait to be persisted, executed one by one.
    Backlog,
    /// Steps in making a written file visible in its under-store, which take their own path locks. They run
    /// concurrently, so that the Raft log commits them together.
    Publication,
    /// Operations on jobs that lock no path, executed one by one.
    Job,
}

/// The effect of an operation of the class [`Class::Name`] on the paths that it locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// The operation reads or changes a path that must exist.
    Update,
    /// The operation creates a file, and with `parents` the directories above it.
    CreateFile {
        parents: bool,
    },
    CreateDirectory {
        parents: bool,
    },
    /// The operation removes its first path.
    Remove,
    /// The operation removes its first path, and creates its last one.
    Rename,
}

/// How an operation is grouped within a batch, and which paths it locks.
pub(super) struct Description {
    pub(super) class: Class,
    /// The paths that the operation must lock, or the failure if a path is invalid.
    pub(super) locks: Result<Vec<LockRequest>, Failure>,
    purpose: Purpose,
}

impl Description {
    /// Describes an operation. `is_attempt` tells whether a file id belongs to a background attempt to persist a file,
    /// rather than to a client's write. `deleted_path_of` returns the path of a write if a deferred delete waits there.
    pub(super) fn of(operation: &Operation, is_attempt: impl FnOnce(FileKey) -> bool) -> Self {
        let unlocked = |class| Self { class, locks: Ok(Vec::new()), purpose: Purpose::Update };
        let named = |purpose, locks| Self { class: Class::Name, locks, purpose };
        let on = |purpose, path: &str, scope| named(purpose, lock(path, scope).map(|request| vec![request]));
        let update = |path: &str| on(Purpose::Update, path, LockScope::Name);
        let remove = |path: &str| on(Purpose::Remove, path, LockScope::Tree);
        match operation {
            // A new file locks the subtree too: a change below its path could make a directory there.
            &Operation::Create { ref path, parents, .. } => on(Purpose::CreateFile { parents }, path, LockScope::Tree),
            &Operation::Mkdir { ref path, parents, .. } => {
                on(Purpose::CreateDirectory { parents }, path, LockScope::Name)
            }
            Operation::Delete { path, .. } | Operation::Discard { path } => remove(path),
            Operation::Rename { from, to, .. } => named(Purpose::Rename, locks_of_rename(from, to)),
            Operation::Link(from, to) => named(Purpose::CreateFile { parents: false }, locks_of_link(from, to)),
            Operation::Exchange(one, other) => {
                Self { class: Class::Exchange, locks: locks_of_rename(one, other), purpose: Purpose::Update }
            }
            Operation::Identify(path)
            | Operation::RecordConflict { path, .. }
            | Operation::SetAttributes { path, .. }
            | Operation::SetPinned { path, .. }
            | Operation::SetQuota { path, .. } => update(path),
            Operation::SetExtendedAttribute(change) => update(&change.path),
            Operation::Access(access) if let AccessOperation::ChangeAcl(path, _) = &**access => update(path),
            Operation::Object(object) if let Some(path) = object.changed_path() => match **object {
                ObjectOperation::Change(_) => update(path),
                _ => remove(path),
            },
            Operation::Job(job) => match &**job {
                JobOperation::SetTtl(path, _) => update(path),
                JobOperation::DeleteExpired(path) => remove(path),
                JobOperation::DeleteMoved(moved) => named(Purpose::Remove, locks_of_move(&moved.from, &moved.to)),
                _ => unlocked(Class::Job),
            },
            Operation::MountAdd { .. } | Operation::MountRemove { .. } | Operation::MountSet { .. } => {
                unlocked(Class::Mount)
            }
            Operation::Persist { .. } | Operation::PersistReport(_) => unlocked(Class::Backlog),
            Operation::PublishDone { .. } => unlocked(Class::Publication),
            Operation::PublishIntent { file, .. } if is_attempt(*file) => unlocked(Class::Publication),
            other if other.is_mutation() => unlocked(Class::File),
            _ => unlocked(Class::Read),
        }
    }

    /// The path at which the operation creates a file or directory.
    pub(super) fn created_path(&self) -> Option<&NamespacePath> {
        let last = self.locks.as_ref().ok()?.last()?;
        (!matches!(self.purpose, Purpose::Update | Purpose::Remove)).then_some(&last.path)
    }

    /// The path that the operation deletes or renames away.
    pub(super) fn removed_path(&self) -> Option<&NamespacePath> {
        let first = self.locks.as_ref().ok()?.first()?;
        matches!(self.purpose, Purpose::Remove | Purpose::Rename).then_some(&first.path)
    }

    /// The path that must exist before the operation runs.
    pub(super) fn required_path(&self) -> Option<NamespacePath> {
        let last = &self.locks.as_ref().ok()?.last()?.path;
        match self.purpose {
            Purpose::Update => Some(last.clone()),
            Purpose::CreateFile { parents: false } | Purpose::CreateDirectory { parents: false } | Purpose::Rename => {
                last.parent()
            }
            Purpose::CreateFile { parents: true } | Purpose::CreateDirectory { parents: true } | Purpose::Remove => {
                None
            }
        }
    }

    /// The directories that the operation creates, or may create.
    pub(super) fn created_directories(&self) -> impl Iterator<Item = NamespacePath> {
        let (deepest, has_parents) = match self.purpose {
            Purpose::CreateDirectory { parents } => (self.created_path().cloned(), parents),
            Purpose::CreateFile { parents: true } => (self.created_path().and_then(NamespacePath::parent), true),
            _ => (None, false),
        };
        let directories = std::iter::successors(deepest, move |directory| directory.parent().filter(|_| has_parents));
        directories.take_while(|directory| !directory.is_root())
    }
}

fn lock(path: &str, scope: LockScope) -> Result<LockRequest, Failure> {
    NamespacePath::parse(path).map(|path| LockRequest { path, scope })
}

/// Returns the path locks for a rename. If one path contains the other, only the outer one is locked; such a rename is
/// refused later, under that lock.
fn locks_of_rename(from: &str, to: &str) -> Result<Vec<LockRequest>, Failure> {
    let from = lock(from, LockScope::Rename)?;
    let to = lock(to, LockScope::Rename)?;
    Ok(match (to.path.is_under(&from.path), from.path.is_under(&to.path)) {
        (true, _) => vec![from],
        (_, true) => vec![to],
        _ => vec![from, to],
    })
}

/// Returns the path locks for a hard link. If the locks of the two paths conflict, as for a link to itself, only the
/// new name is locked; such a link is refused later, under that lock.
fn locks_of_link(from: &str, to: &str) -> Result<Vec<LockRequest>, Failure> {
    let from = lock(from, LockScope::Name)?;
    let to = lock(to, LockScope::Tree)?;
    Ok(if from.conflicts_with(&to) { vec![to] } else { vec![from, to] })
}

/// Returns the locks for deleting the source of a move. The copy is locked too, so that a move in the other direction
/// cannot delete it at the same time.
fn locks_of_move(from: &str, to: &str) -> Result<Vec<LockRequest>, Failure> {
    let from = lock(from, LockScope::Tree)?;
    let to = lock(to, LockScope::Name)?;
    if from.conflicts_with(&to) {
        return Err(into_itself(JobKind::Move, &from.path, &to.path));
    }
    Ok(vec![from, to])
}
