//! Guards the escaped name of a directory that an object hides: `a→/x` for the key `a/x`, beside an object `a`.
//!
//! Unlike other escaped names, it is a second path to its objects, and it ends with the object `a`. So that it passes no
//! permissions, only superusers can read there while the log knows anything at or below `a`, and nobody can remove. So that nothing is stranded, its files can
//! only be read, deleted, and moved out.

use citius_wire::UserRole::Writer;
use citius_wire::{Callers, Failure, JobOperation, NamespacePath, ObjectOperation, Operation, Status, User};

use super::Access;
use crate::callers::{ESCAPE, denied, hiding_name};

/// The use that an operation makes of a path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PathUse {
    Read,
    Remove,
    Write,
}

impl PathUse {
    /// The use of the first path of an operation's rule. A second one is always written.
    fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Delete { .. } | Operation::Rename { .. } => Self::Remove,
            Operation::Persist { .. } => Self::Read,
            Operation::Object(object) if !matches!(**object, ObjectOperation::Change(_)) => Self::Remove,
            Operation::Job(job) => match &**job {
                JobOperation::Submit(spec) if spec.ttl.is_none() || !spec.targets.is_empty() => Self::Read,
                JobOperation::DeleteMoved(_) => Self::Remove,
                _ => Self::Write,
            },
            _ if matches!(operation.rule().callers, Callers::Users(role) if role < Writer) => Self::Read,
            _ => Self::Write,
        }
    }
}

impl Access {
    pub(super) fn check_hidden_directories(&self, user: &User, operation: &Operation) -> Result<(), Failure> {
        let mut paths = operation.rule().paths.into_iter().flatten().zip([PathUse::of(operation), PathUse::Write]);
        paths.try_for_each(|(path, path_use)| self.check_hidden_directory(user, path, path_use))
    }

    pub(super) fn check_hidden_directory(&self, user: &User, path: &str, path_use: PathUse) -> Result<(), Failure> {
        if !path.contains(ESCAPE) || path_use == PathUse::Read && user.is_superuser() {
            return Ok(());
        }
        let path = NamespacePath::parse(path)?;
        for directory in std::iter::successors(Some(path.clone()), NamespacePath::parent) {
            let Some(object) = self.hiding_object(&directory)? else { continue };
            if path_use == PathUse::Write {
                let rule = "a name that ends in a tab is kept for a hidden directory, which takes no writes";
                return Err(Failure::new(Status::ReadOnly, format!("cannot write {:?}: {rule}", path.as_str())));
            }
            if self.leader.state(|state| state.has_records_below(&object)) {
                return Err(denied(format!(
                    "{:?} is closed, because {object} or a path below it has attributes or is not persisted: name its files \
                     without the tab",
                    directory.as_str()
                )));
            }
        }
        Ok(())
    }

    /// `None` unless `directory` has such an escaped name.
    fn hiding_object(&self, directory: &NamespacePath) -> Result<Option<NamespacePath>, Failure> {
        if directory.name().and_then(hiding_name).is_none() {
            return Ok(None);
        }
        let mount = self.leader.state(|state| state.resolve(directory).map(|resolution| resolution.mount.id))?;
        if self.leader.stores.find(mount)?.store()?.capabilities().control_characters {
            return Ok(None);
        }
        directory.as_str().strip_suffix(ESCAPE).map(NamespacePath::parse).transpose()
    }
}
