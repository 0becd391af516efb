//! Keeps a symbolic link that is stored as a file, as in a bucket, from passing for a plain file.
//!
//! Only clients read the target of such a link. So a request that would have to follow one fails with `Unsupported`. A
//! reader then finds the real path, and a change fails for good. POSIX mounts are exempt, because their kernel has
//! followed the links already.
//!
//! Cost: a lookup in the state for each name of a changed or missing path, in a mount that has attributes. The store is
//! asked only about a path that is marked as a link, because another program may have replaced it.

use citius_wire::{Failure, Label, NamespacePath, Operation, SYMLINK_MODE, Status, WriteTerms};

use super::Resolver;
use super::real_links::LastName;
use super::resolve::{PathEntry, ResolvedPath};
use crate::callers::Principal;
use crate::path_locks::LockRequest;
use crate::state::State;

/// Returns the topmost path above `path`, or at it with `Followed`, that is marked as a link.
fn first_link(state: &State, path: &NamespacePath, last: LastName) -> Option<NamespacePath> {
    let mount = state.tree().mount_of(path).filter(|mount| state.entries().has_attributes(mount.id))?;
    let store_path = path.relative_to(&mount.path)?;
    let above = store_path.match_indices('/').map(|(slash, _)| slash);
    let mut ends = above.chain((last == LastName::Followed).then_some(store_path.len()));
    let end = ends.find(|end| state.entries().is_link(mount.id, &store_path[..*end]))?;
    NamespacePath::parse(&path.as_str()[..path.as_str().len() - store_path.len() + end]).ok()
}

fn is_absent(failure: &Failure) -> bool {
    matches!(failure.status, Status::NotFound | Status::NotADirectory)
}

/// Whether a stat or an open may have failed because of a link, and so needs [`Resolver::blame_link`].
pub(super) fn may_be_behind_link(state: &State, path: &str, failure: &Failure) -> bool {
    is_absent(failure)
        && NamespacePath::parse(path).is_ok_and(|path| first_link(state, &path, LastName::Kept).is_some())
}

fn refusal(path: &NamespacePath, link: &NamespacePath) -> Failure {
    let message = if path == link {
        format!("{path} is a symbolic link: name its target, remove the link first, or use a POSIX mount")
    } else {
        format!("{path} lies behind the symbolic link {link}: name its real path, or use a POSIX mount")
    };
    Failure::new(Status::Unsupported, message)
}

/// The file may be the link's target, whose content would be lost. The master cannot tell, because it reads no link.
fn link_over_file(path: &NamespacePath) -> Failure {
    let message =
        format!("a symbolic link cannot replace the file {path}, which may be its target: remove the file first");
    Failure::new(Status::Unsupported, message)
}

impl Resolver {
    /// Replaces the failure of a read by `Unsupported` if a link is the reason why the path was not found.
    pub(crate) async fn blame_link(&self, reader: &Principal, path: &str, last: LastName, failure: Failure) -> Failure {
        let blamed = async {
            let path = NamespacePath::parse(path).ok()?;
            let link = self.leader.state(|state| first_link(state, &path, last))?;
            let resolved = Box::pin(self.resolve(&link)).await;
            match async { self.is_link_file(&resolved?, &link).await }.await {
                Ok(is_link) => is_link.then(|| refusal(&path, &link)),
                Err(failure) => Some(failure),
            }
        };
        if is_absent(&failure) && !reader.is_posix_mount() { blamed.await.unwrap_or(failure) } else { failure }
    }

    /// Refuses a change behind a link, and one of a link's mode, ACL or time.
    pub(crate) async fn check_follows_no_link(
        &self,
        principal: &Principal,
        operation: &Operation,
        locks: &[LockRequest],
    ) -> Result<(), Failure> {
        if principal.is_posix_mount() {
            return Ok(());
        }
        let last = if operation.describes_content() { LastName::Followed } else { LastName::Kept };
        for LockRequest { path, .. } in locks {
            if let Some(link) = self.leader.state(|state| first_link(state, path, last))
                && self.is_link_file(&Box::pin(self.resolve_uncached(&link)).await?, &link).await?
            {
                return Err(refusal(path, &link));
            }
        }
        Ok(())
    }

    /// Refuses to replace a link, also a real one of a folder, by anything but another link, and a file by a link.
    pub(crate) async fn check_replaces_no_link(
        &self,
        principal: &Principal,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        terms: Option<&WriteTerms>,
    ) -> Result<(), Failure> {
        // A program such as s3fs has followed the links itself, as the kernel has for a POSIX mount.
        let is_foreign_link =
            |terms: &WriteTerms| Label::read_foreign(&terms.properties).is_some_and(|label| label.is_link());
        if principal.is_posix_mount() || terms.is_some_and(is_foreign_link) {
            return Ok(());
        }
        let writes_link = terms.is_some_and(|terms| terms.attributes.mode == Some(SYMLINK_MODE));
        match (writes_link, self.is_any_link(resolved, path).await?) {
            (false, true) => Err(refusal(path, path)),
            (true, false) => Err(link_over_file(path)),
            _ => Ok(()),
        }
    }

    /// Refuses to rename a link that is stored as a file over the existing file at `to`.
    pub(crate) async fn check_link_replaces_no_file(
        &self,
        (source, from): (&ResolvedPath, &NamespacePath),
        (target, to): (&ResolvedPath, &NamespacePath),
    ) -> Result<(), Failure> {
        if self.is_link_file(source, from).await? && !self.is_any_link(target, to).await? {
            return Err(link_over_file(to));
        }
        Ok(())
    }

    async fn is_any_link(&self, resolved: &ResolvedPath, path: &NamespacePath) -> Result<bool, Failure> {
        Ok(resolved.entry.is_link() || self.is_link_file(resolved, path).await?)
    }

    async fn is_link_file(&self, resolved: &ResolvedPath, path: &NamespacePath) -> Result<bool, Failure> {
        self.learn_label(resolved, path).await?;
        Ok(matches!(resolved.entry, PathEntry::MemoryFile(_) | PathEntry::StoredFile(_))
            && self.leader.state(|state| state.entries().is_link(resolved.mounted.id, resolved.store_path(path))))
    }
}
