//! Keeps symbolic links from bypassing rights, and from passing for plain files.
//!
//! The store follows the real links of a mounted folder with the rights of the server, so a user's rights must also be
//! checked at the end of the way. That costs one stat in the folder for each name of the path. Superusers need none.
//!
//! Only clients read the target of a link that is stored as a file, as in a bucket. So a request that would have to
//! follow one fails with `Unsupported`. A reader then finds the real path, and a change fails for good. POSIX mounts are
//! exempt, because their kernel has followed the links already. That costs a lookup in the state for each name of a
//! changed or missing path, in a mount that has attributes. The store is asked only about a path that is marked as a
//! link, because another program may have replaced it.

use std::sync::Arc;

use citius_understore::{LocalStat, StorePath};
use citius_wire::{Failure, LINKS_MAX, Label, NamespacePath, Operation, SYMLINK_MODE, Status, WriteTerms};

use super::Resolver;
use super::labels::Ask;
use super::resolve::{PathEntry, ResolvedPath, relative_to_mount};
use crate::callers::Principal;
use crate::failure;
use crate::path_locks::LockRequest;
use crate::state::{Create, State};
use crate::stores::table::Mounted;

/// Whether to follow a link that is the last name of a path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastName {
    Followed,
    Kept,
}

/// With `permissions=folder`, the store follows no link for a user.
fn follows_links(mounted: &Mounted) -> bool {
    mounted.folder_permissions.is_none() && mounted.folder().is_some()
}

/// Whether the store may follow a link at this path. It never waits, and so answers true in a remote file system.
pub(super) fn may_be_link(mounted: &Mounted, store_path: &str) -> bool {
    let stat = || mounted.open()?.local()?.stat_local(&StorePath::parse(store_path).ok()?).ok();
    follows_links(mounted)
        && match stat() {
            Some(LocalStat::Found(stat)) => stat.own.link.is_some(),
            Some(LocalStat::Missing) => false,
            Some(LocalStat::OtherFileSystem) | None => true,
        }
}

impl Resolver {
    /// Returns the path without links that `path` leads to. Returns `None` if there is no link on the way, or one that
    /// the store refuses to follow.
    pub(crate) async fn behind_links(
        &self,
        path: &NamespacePath,
        last: LastName,
    ) -> Result<Option<NamespacePath>, Failure> {
        let Some(mounted) = self.leader.find_mount(path).ok().filter(|mounted| follows_links(mounted)) else {
            return Ok(None);
        };
        let mut ahead = Vec::from_iter(relative_to_mount(&mounted, path).rsplit('/').map(str::to_owned));
        let mut passed = Vec::new();
        let mut links = 0;
        while let Some(name) = ahead.pop() {
            match name.as_str() {
                "" | "." => continue,
                ".." if passed.is_empty() => return Ok(None),
                ".." => drop(passed.pop()),
                _ => passed.push(name),
            }
            let at = passed.join("/");
            if ahead.is_empty() && last == LastName::Kept || !may_be_link(&mounted, &at) {
                continue;
            }
            let failed = |error| failure::of_store("looking at", &error, path);
            let at = StorePath::parse(&at).map_err(failed)?;
            let Some(target) = mounted.store()?.link_target(&at).await.map_err(failed)? else { continue };
            links += 1;
            if target.starts_with('/') || links > LINKS_MAX {
                return Ok(None);
            }
            passed.pop();
            ahead.extend(target.rsplit('/').map(str::to_owned));
        }
        (links > 0).then(|| mounted.namespace_path(&passed.join("/"))).transpose()
    }
}

/// Returns the topmost path above `path`, or at it with `Followed`, that is marked as a link.
fn first_link(state: &State, path: &NamespacePath, last: LastName) -> Option<NamespacePath> {
    let mount = state.mount_of(path).filter(|mount| state.has_attributes(mount.id))?;
    let store_path = path.relative_to(&mount.path)?;
    let above = store_path.match_indices('/').map(|(slash, _)| slash);
    let mut ends = above.chain((last == LastName::Followed).then_some(store_path.len()));
    let end = ends.find(|end| state.is_link(mount.id, &store_path[..*end]))?;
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

impl Resolver {
    /// Replaces the failure of a read by `Unsupported` if a link is the reason why the path was not found.
    pub(crate) async fn blame_link(&self, reader: &Principal, path: &str, last: LastName, failure: Failure) -> Failure {
        let blamed = async {
            let path = NamespacePath::parse(path).ok()?;
            let link = self.leader.state(|state| first_link(state, &path, last))?;
            let resolved = Box::pin(self.resolve(&link, self.leader.now_ms())).await;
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

    /// Refuses a validated create that would replace a link of either kind by anything but another link.
    pub(crate) async fn check_replaces_no_link(
        &self,
        principal: &Principal,
        path: &NamespacePath,
        create: &Create,
    ) -> Result<(), Failure> {
        let writes_link = |terms: &WriteTerms| {
            terms.attributes.mode == Some(SYMLINK_MODE)
                || Label::read_foreign(&terms.properties).is_some_and(|label| label.is_link())
        };
        if !create.overwrite || principal.is_posix_mount() || create.terms.as_deref().is_some_and(writes_link) {
            return Ok(());
        }
        let is_pending = self.leader.state(|state| state.file_at(path).is_some());
        if !is_pending && create.replaces.is_none() {
            return Ok(());
        }
        let mounted = self.leader.stores.find(create.mount)?;
        let store_path = relative_to_mount(&mounted, path);
        if !is_pending {
            // The validation has just looked the file up, and may have seen its label.
            if let Some(found) = self.cache.last(mounted.id, store_path) {
                self.learn_label(&ResolvedPath::cached(Arc::clone(&mounted), found), path, Ask::IfLikely).await?;
            }
            if (mounted.folder_permissions.is_some() || may_be_link(&mounted, store_path))
                && Box::pin(self.resolve_uncached(path)).await?.entry.is_link()
            {
                return Err(refusal(path, path));
            }
        }
        if self.leader.state(|state| state.is_link(mounted.id, store_path)) { Err(refusal(path, path)) } else { Ok(()) }
    }

    async fn is_link_file(&self, resolved: &ResolvedPath, path: &NamespacePath) -> Result<bool, Failure> {
        self.learn_label(resolved, path, Ask::IfLikely).await?;
        Ok(matches!(resolved.entry, PathEntry::MemoryFile(_) | PathEntry::StoredFile(_))
            && self.leader.state(|state| state.is_link(resolved.mounted.id, resolved.store_path(path))))
    }
}
