//! Guards the escaped name of a directory that an object hides: `a→/x` for the key `a/x`, beside an object `a`.
//!
//! Unlike other escaped names, it is a second path to its objects, and it ends with the object `a`. So that it passes no
//! permissions, it is closed while the log knows anything at or below `a`. So that nothing is stranded, its files can
//! only be read, deleted, and moved out.

use citius_wire::{
    Callers, Failure, JobOperation, NamespacePath, ObjectOperation, Operation, Status, UserRole::Writer,
};

use super::denied;
use crate::service::Service;

/// The end of such a name.
pub(super) const ESCAPE: char = '\t';

/// What an operation does at a path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PathUse {
    ReadOrRemove,
    Write,
}

impl PathUse {
    /// The uses of the paths of an operation's rule.
    fn of(operation: &Operation) -> [Self; 2] {
        let only_reads_or_removes = match operation {
            Operation::Delete { .. } | Operation::Rename { .. } | Operation::Persist { .. } => true,
            Operation::Object(object) if let ObjectOperation::Change(_) = **object => false,
            Operation::Object(_) => true,
            Operation::Job(job) => !matches!(**job, JobOperation::SetTtl(..)),
            _ => matches!(operation.rule().callers, Callers::Users(role) if role < Writer),
        };
        [if only_reads_or_removes { Self::ReadOrRemove } else { Self::Write }, Self::Write]
    }
}

impl Service {
    pub(super) fn check_hidden_directories(&self, operation: &Operation) -> Result<(), Failure> {
        let mut paths = operation.rule().paths.into_iter().flatten().zip(PathUse::of(operation));
        paths.try_for_each(|(path, path_use)| self.check_hidden_directory(path, path_use))
    }

    pub(super) fn check_hidden_directory(&self, path: &str, path_use: PathUse) -> Result<(), Failure> {
        if !path.contains(ESCAPE) {
            return Ok(());
        }
        let path = NamespacePath::parse(path)?;
        for directory in std::iter::successors(Some(path.clone()), NamespacePath::parent) {
            let Some(object) = self.hiding_object(&directory)? else { continue };
            let advice =
                format!("the tab marks a directory that the object {object} hides, so rename that object first");
            if path_use == PathUse::Write {
                return Err(Failure::new(Status::ReadOnly, format!("cannot write {:?}: {advice}", path.as_str())));
            }
            if self.state(|state| state.has_records_below(&object)) {
                let reason = "its usual paths have permissions, or files that are not persisted";
                return Err(denied(format!("{:?} is closed, because {reason}: {advice}", directory.as_str())));
            }
        }
        Ok(())
    }

    /// `None` unless `directory` has such an escaped name.
    fn hiding_object(&self, directory: &NamespacePath) -> Result<Option<NamespacePath>, Failure> {
        let name = directory.name().and_then(|name| name.strip_suffix(ESCAPE));
        if name.is_none_or(|name| matches!(name, "" | "." | "..")) {
            return Ok(None);
        }
        let mount = self.state(|state| state.resolve(directory).map(|resolution| resolution.mount.id))?;
        if self.mounts.find(mount)?.store()?.capabilities().control_characters {
            return Ok(None);
        }
        directory.as_str().strip_suffix(ESCAPE).map(NamespacePath::parse).transpose()
    }
}
