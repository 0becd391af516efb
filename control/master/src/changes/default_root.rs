//! Keeps writes that miss their mount out of other stores.
//!
//! The default root is a folder in the master's home, which no backup has. A program with a mistyped or removed mount in
//! its paths would make its directories there, and succeed. So once a cluster has had a mount, a name that could be a
//! mount's is made only by a plain mkdir of that very name. In any other store, that holds for the paths of removed
//! mounts.

use citius_wire::{Failure, NamespacePath, Status, is_part_name, shell_operand};

use super::Intents;
use crate::callers::Principal;
use crate::namespace::resolve::PathEntry;
use crate::stores::table::{HOME_ROOT, Mounted};

/// The kind of entry that is about to get a name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Creation {
    File,
    /// A directory whose parents are not created with it.
    PlainDirectory,
    Other,
}

impl Intents {
    /// Checks a name that is about to be created.
    pub(crate) async fn check_meant_for_root(
        &self,
        principal: &Principal,
        mounted: &Mounted,
        path: &NamespacePath,
        new: Creation,
    ) -> Result<(), Failure> {
        // The parts of an S3 upload lie in the root of their mount, and the upload's own path is checked.
        if path.name().is_some_and(is_part_name) {
            return Ok(());
        }
        let guarded = self.leader.state(|state| {
            if state.mounts().has_had_others() && state.mounts().get(mounted.id)?.uri == HOME_ROOT {
                let top = beside_mounts(path, |above| state.mounts().iter().any(|mount| mount.path.is_under(above)));
                return Some((top, "the master's home instead, which no backup has"));
            }
            let mut around = state.mounts().removed().iter().filter(|removed| path.is_under(removed));
            Some((around.rfind(|removed| removed.is_under(&mounted.path))?.clone(), "the mount above it instead"))
        });
        let Some((top, place)) = guarded else { return Ok(()) };
        let is_meant = if top == *path {
            new == Creation::PlainDirectory && !principal.makes_parents_one_by_one()
        } else {
            !Box::pin(self.resolver.is_missing(&top)).await?
        };
        if is_meant {
            return Ok(());
        }
        let advice = match top.parent().zip(top.name()).filter(|_| top == *path && new == Creation::File) {
            // A directory of this name would be in the file's way.
            Some((above, name)) => {
                let directory = above.join("files")?;
                let file = directory.join(name)?;
                match Box::pin(self.resolver.resolve_uncached(&directory)).await?.entry {
                    PathEntry::Missing => format!("run `citius mkdir {}`, and write {file}", shell_operand(&directory)),
                    _ => format!("write into a directory, such as {directory}"),
                }
            }
            None => format!("first run `citius mkdir {}`", shell_operand(&top)),
        };
        let message = format!(
            "nothing is mounted at {top}: `citius mount ls` shows the mounts; to keep files in {place}, {advice}"
        );
        Err(Failure::new(Status::PermissionDenied, message))
    }
}

/// Returns the first directory of a path that does not lead to a mount, or else the path itself.
fn beside_mounts(path: &NamespacePath, leads_to_mount: impl Fn(&NamespacePath) -> bool) -> NamespacePath {
    let mut top = path.clone();
    while let Some(above) = top.parent().filter(|above| !leads_to_mount(above)) {
        top = above;
    }
    top
}
