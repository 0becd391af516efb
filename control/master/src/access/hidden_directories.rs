//! Restricts access to hidden directories. If a bucket has both the keys `a` and `a/x`, the file `a` hides the
//! directory `a`. Citius then shows the directory under an escaped name that ends with a tab (written `→` here):
//! `a→/x`.
//!
//! Unlike other escaped names, this one is a second path to the same objects, and it disappears when the object `a` is
//! deleted. Two rules follow:
//! - Access through `a→` is refused while the masters store permissions for the unescaped paths, such as `a/x`.
//!   Otherwise the escaped path would bypass those permissions.
//! - Files below the escaped name can only be read, deleted and moved out. A new file would become unreachable when the
//!   escaped name disappears.

use citius_wire::UserRole::Writer;
use citius_wire::{Callers, Failure, JobOperation, NamespacePath, ObjectOperation, Operation, Status};

use super::Access;
use crate::callers::{ESCAPE, denied, hiding_name};

/// Whether an operation writes to a path, or only reads or removes it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PathUse {
    ReadOrRemove,
    Write,
}

impl PathUse {
    /// Returns whether an operation writes to its first path, or only reads or removes it. For a job, the answer
    /// applies to its source paths. Any other path, such as a rename's target, always counts as written.
    fn of(operation: &Operation) -> Self {
        let is_written = match operation {
            Operation::Delete { .. } | Operation::Rename { .. } | Operation::Persist { .. } => false,
            Operation::Object(object) => matches!(**object, ObjectOperation::Change(_)),
            Operation::Job(job) => match &**job {
                JobOperation::Submit(spec) => spec.ttl.is_some() && spec.targets.is_empty(),
                other => !matches!(other, JobOperation::DeleteMoved(_)),
            },
            _ => !matches!(operation.rule().callers, Callers::Users(role) if role < Writer),
        };
        if is_written { Self::Write } else { Self::ReadOrRemove }
    }
}

impl Access {
    pub(super) fn check_hidden_directories(&self, operation: &Operation) -> Result<(), Failure> {
        let source_use = PathUse::of(operation);
        if let Operation::Job(job) = operation
            && let JobOperation::Submit(spec) = &**job
        {
            spec.paths.iter().try_for_each(|path| self.check_hidden_directory(path, source_use))?;
            return spec.targets.iter().try_for_each(|path| self.check_hidden_directory(path, PathUse::Write));
        }
        let mut paths = operation.rule().paths.into_iter().flatten().zip([source_use, PathUse::Write]);
        paths.try_for_each(|(path, path_use)| self.check_hidden_directory(path, path_use))
    }

    pub(super) fn check_hidden_directory(&self, path: &str, path_use: PathUse) -> Result<(), Failure> {
        if !path.contains(ESCAPE) {
            return Ok(());
        }
        let path = NamespacePath::parse(path)?;
        for directory in std::iter::successors(Some(path.clone()), NamespacePath::parent) {
            let Some(object) = self.hiding_object(&directory)? else { continue };
            if path_use == PathUse::Write {
                let rule = "a name that ends in a tab is kept for a hidden directory, which takes no writes";
                return Err(Failure::new(Status::ReadOnly, format!("cannot write {:?}: {rule}", path.as_str())));
            }
            if self.leader.state(|state| state.metadata().has_records_of_directory(&object)) {
                return Err(denied(format!(
                    "{:?} is closed, because {object} or a path below it has permissions or is not persisted: name its \
                     files without the tab",
                    directory.as_str()
                )));
            }
        }
        Ok(())
    }

    /// If a bucket has both an object `a` and a directory `a/`, Citius shows the directory as `a` followed by a tab.
    /// Given such a directory, returns the path of the object. Returns `None` for other names, and in stores whose
    /// names may really contain tabs.
    fn hiding_object(&self, directory: &NamespacePath) -> Result<Option<NamespacePath>, Failure> {
        if directory.name().and_then(hiding_name).is_none() {
            return Ok(None);
        }
        if self.leader.find_mount(directory)?.store()?.capabilities().control_characters {
            return Ok(None);
        }
        directory.as_str().strip_suffix(ESCAPE).map(NamespacePath::parse).transpose()
    }
}
