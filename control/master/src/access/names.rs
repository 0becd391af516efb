//! Checks the rights to create, delete and rename, and assigns permissions to new paths. The caller holds the path
//! locks.
//!
//! Invariant: the permissions of a new path are written to the Raft log before the path exists, so it is never open to
//! more users than it should be. That log entry is called a *claim*.

use std::sync::Arc;

use citius_wire::{
    Attributes, EntryKind, Failure, ListPage, NamespacePath, Permissions, READ, SEARCH, Status, User, WRITE,
};

use super::Access;
use super::checks::check_owners;
use super::hidden_directories::PathUse;
use crate::callers::Links;
use crate::namespace::batch_cache::BatchCache;
use crate::namespace::resolve::{PathEntry, not_found};
use crate::state::{AccessChange, Stores};
use crate::stored_attributes::Use;
use crate::stores::table::Mounted;
use crate::view::Found;

/// A name that was just found missing, and is about to be created.
#[derive(Clone, Copy)]
pub(crate) struct NewName<'a> {
    pub(crate) mounted: &'a Arc<Mounted>,
    pub(crate) path: &'a NamespacePath,
    pub(crate) kind: EntryKind,
    /// Whether missing parents are created along with the name. Otherwise they must exist.
    pub(crate) makes_parents: bool,
    /// The attributes that the caller has requested for the new name.
    pub(crate) attributes: Option<&'a Attributes>,
}

/// The permissions to log for a new path. No owner is recorded for a superuser's files, so they show the owner of their
/// mount, even if they inherit an ACL.
pub(crate) fn recorded_permissions(user: &User, new: &Permissions) -> Permissions {
    let group = new.group.clone().filter(|group| !user.is_superuser() || group != user.primary_group());
    Permissions { owner: new.owner.clone().filter(|_| !user.is_superuser()), group, ..new.clone() }
}

impl Access {
    /// Checks that a user may create a path, and writes the permissions of the path and of its missing parents to the
    /// Raft log. A superuser usually needs no log entry.
    pub(crate) async fn claim_name(
        &self,
        user: &User,
        new: NewName<'_>,
        batch_cache: &BatchCache,
    ) -> Result<(), Failure> {
        if user.is_superuser() && new.makes_parents && self.leader.state(|state| state.users().has_added()) {
            Box::pin(self.clear_vanished_parents(new, batch_cache)).await?;
        }
        if self.needs_claim(user, new.path) { Box::pin(self.log_claims(user, new, batch_cache)).await } else { Ok(()) }
    }

    /// Clears the recorded permissions of parent directories that a user owned and that were since deleted outside
    /// Citius. Otherwise the directories that a superuser now creates at those paths would get the old permissions.
    async fn clear_vanished_parents(&self, new: NewName<'_>, batch_cache: &BatchCache) -> Result<(), Failure> {
        let mut entry = new.path.clone();
        while let Some(directory) = entry.parent().filter(|directory| *directory != new.mounted.path) {
            if self.leader.state(|state| state.modes().has_user_as_owner(&directory)) {
                let checked = self.resolver.check_parent(&entry, batch_cache).await;
                // Do not clear permissions that were recorded only recently, even if the directory is missing. They are
                // recorded before a directory is created, so its creation may still be in progress.
                if self.recent_claims.contains(&directory, self.leader.now_ms())
                    || !checked.is_err_and(|failure| failure.status == Status::NotFound)
                {
                    break;
                }
                self.leader
                    .propose(None, AccessChange::ClearPermissions(directory.to_string(), new.mounted.id).into())
                    .await?;
            }
            entry = directory;
        }
        Ok(())
    }

    /// Whether creating `path` needs a log entry, to give it permissions or to clear those that an earlier file left
    /// there.
    pub(crate) fn needs_claim(&self, user: &User, path: &NamespacePath) -> bool {
        !user.is_superuser()
            || self
                .leader
                .state(|state| state.metadata().may_inherit_acl(path) || state.modes().has_user_as_owner(path))
    }

    async fn log_claims(&self, user: &User, new: NewName<'_>, batch_cache: &BatchCache) -> Result<(), Failure> {
        let NewName { mounted, path, kind, makes_parents, attributes } = new;
        let mut names = vec![path.clone()];
        let mut top = path.clone();
        while let Err(failure) = self.resolver.check_parent(&top, batch_cache).await {
            top = top.parent().filter(|_| makes_parents && failure.status == Status::NotFound).ok_or(failure)?;
            names.push(top.clone());
        }
        let directory = top.parent().unwrap_or_else(NamespacePath::root);
        self.leader.rights(|rights| rights.check_rights(user, &directory, WRITE | SEARCH))?;
        // The cache may have missed a file that another program created at this path. Recording the user as the owner
        // would let them read that file. So unless they could read it anyway, ask the under-store whether the path is
        // really missing.
        let is_secret = self.leader.rights(|rights| rights.check_rights(user, path, READ)).is_err();
        if is_secret && self.leader.state(|state| state.pending().deferred(path.as_str()).is_some()) {
            self.leader.state(|state| state.pending().check_caught_up(path))?;
        }
        let is_taken = is_secret && self.resolver.stat_uncached(mounted, path).await? != Found::Nothing;
        if is_taken
            || self.leader.has_writer(path)
            || self.leader.state(|state| state.metadata().is_awaited_directory(path))
        {
            let message = format!("another client or program is writing {path}: try again when it is done");
            return Err(Failure::new(Status::FileBusy, message));
        }
        let mut above = self.leader.rights(|rights| rights.permissions(&directory, true))?;
        let mut changes = Vec::new();
        if user.is_superuser()
            && above.default.0.is_empty()
            && self.leader.state(|state| state.modes().has_user_as_owner(path))
            && self.resolver.stat_uncached(mounted, path).await? == Found::Nothing
        {
            let change = AccessChange::ClearPermissions(path.to_string(), mounted.id).into();
            changes.push(change);
        }
        while let Some(name) = names.pop()
            && (!user.is_superuser() || !above.default.0.is_empty())
        {
            above = above.of_new_entry(user, kind == EntryKind::Directory || !names.is_empty());
            let own = recorded_permissions(user, &above);
            let claim = if names.is_empty() { AccessChange::ClaimName } else { AccessChange::ClaimParent };
            if kind == EntryKind::Directory || !names.is_empty() {
                self.recent_claims.record(&name, self.leader.now_ms());
            }
            // With the mount option `permissions=folder`, new parent directories need no log entry. They are created
            // under the user's OS identity, and the local file system stores their permissions.
            if names.is_empty() || mounted.folder_permissions.is_none() {
                changes.push(claim(name.into_string(), mounted.id, own).into());
            }
        }
        // Validate the requested owner and group before logging the new path's permissions, which would stay behind if
        // the request were refused afterwards.
        attributes.iter().try_for_each(|attributes| check_owners(user, path, attributes, above.group.as_deref()))?;
        self.leader.propose_each(changes).await
    }

    async fn is_free(&self, path: &NamespacePath) -> Result<bool, Failure> {
        Ok(self.resolver.is_missing(path).await? && !self.leader.has_writer(path))
    }

    /// Checks that a user could write a file now, for work that will do so later.
    pub(super) async fn check_could_write(&self, user: &User, path: &NamespacePath) -> Result<(), Failure> {
        self.resolver.read_permissions(&[path.as_str()], Use::Contents).await?;
        self.resolver.read_real_modes(user, &[path.as_str()]).await?;
        self.leader.rights(|rights| rights.check_rights(user, path, 0))?;
        let mut existing = path.clone();
        let mut wanted = WRITE;
        while matches!(self.resolver.resolve(&existing).await?.entry, PathEntry::Missing)
            && let Some(parent) = existing.parent()
        {
            (existing, wanted) = (parent, WRITE | SEARCH);
        }
        self.leader.rights(|rights| rights.check_rights(user, &existing, wanted))
    }

    /// Checks that a user may delete a path. For a recursive delete the whole tree is checked in advance, so a refusal
    /// deletes nothing, unlike `rm -r` on Linux.
    pub(super) async fn check_removal(
        &self,
        user: &User,
        path: &NamespacePath,
        is_recursive: bool,
    ) -> Result<(), Failure> {
        if let Err(refusal) = self.leader.rights(|rights| rights.check_unlink(user, path)) {
            self.leader.rights(|rights| rights.check_rights(user, path, 0))?;
            return Err(if self.is_free(path).await? { not_found(path) } else { refusal });
        }
        if is_recursive {
            Box::pin(self.resolver.stored.load_tree(path)).await?;
        }
        if !is_recursive
            || user.is_superuser()
            || self.leader.rights(|rights| rights.is_tree_open_to(user, path))
            || !matches!(self.resolver.resolve_uncached(path).await?.entry, PathEntry::Directory { .. })
        {
            return Ok(());
        }
        // The tree must be listed to check it. The replicated state has only the paths with explicit permissions, and
        // does not know which of them are directories.
        let mut pending = vec![path.clone()];
        while let Some(directory) = pending.pop() {
            self.check_hidden_directory(directory.as_str(), PathUse::ReadOrRemove)?;
            self.resolver.read_real_modes(user, &[directory.as_str()]).await?;
            let check = |page: ListPage| {
                self.leader.rights(|rights| {
                    if !page.entries.is_empty() || page.unnameable > 0 {
                        rights.check_rights(user, &directory, READ | WRITE | SEARCH)?;
                    }
                    page.entries.into_iter().try_for_each(|entry| {
                        let path = directory.join(&entry.path)?;
                        rights
                            .check_unlink(user, &path)
                            .map(|()| pending.extend((entry.kind == EntryKind::Directory).then_some(path)))
                    })
                })
            };
            match self.reader.list_uncached(&directory, Links::Followed, check).await {
                Err(failure) if failure.status == Status::NotFound => {}
                checked => checked?,
            }
        }
        Ok(())
    }

    /// Copies the inherited permissions onto a path that is about to be renamed, so that it keeps them. This costs a
    /// stat and a log entry. It is skipped if the path would inherit the same permissions from its new parent.
    pub(crate) async fn keep_permissions(
        &self,
        user: &User,
        from: &NamespacePath,
        to: &NamespacePath,
    ) -> Result<(), Failure> {
        // A real mode protects a file only as long as the file does not inherit the user as its owner.
        let keeps_real_mode = !user.is_superuser() && self.leader.find_mount(from)?.has_modes();
        if !self.leader.state(|state| state.modes().would_inherit_otherwise(from, to, keeps_real_mode)) {
            return Ok(());
        }
        let entry = self.resolver.resolve_uncached(from).await?.entry;
        let kind = if matches!(entry, PathEntry::Directory { .. }) { EntryKind::Directory } else { EntryKind::File };
        let change = AccessChange::KeepPermissions { path: from.to_string(), kind, payer: user.account() };
        self.leader.propose(None, change.into()).await.map(drop)
    }

    /// Refuses a user's rename that would move files away from rights that the masters keep for another mount.
    fn check_moves_all_rights(&self, from: &NamespacePath) -> Result<(), Failure> {
        let mounted = self.leader.find_mount(from)?;
        let store_path = mounted.relative(from);
        for (id, at) in self.leader.stores.other_paths(mounted.id, store_path) {
            let other = self.leader.stores.find(id)?;
            if other.keeps_attributes_in_masters
                && self.leader.state(|state| state.modes().has_attributes_within(id, &at))
            {
                let path = other.namespace_path(&at)?;
                let message = format!("{from} has rights as {path}, which would not move with it: rename it there");
                return Err(Failure::new(Status::PermissionDenied, message));
            }
        }
        Ok(())
    }

    /// Checks the permissions for a rename by the rules of rename(2).
    pub(super) async fn check_rename(
        &self,
        user: &User,
        from: &NamespacePath,
        to: &NamespacePath,
    ) -> Result<(), Failure> {
        self.check_removal(user, from, false).await?;
        self.check_moves_all_rights(from)?;
        let directory = to.parent().unwrap_or_else(NamespacePath::root);
        self.leader.rights(|rights| rights.check_rights(user, &directory, WRITE | SEARCH))?;
        if let Err(refusal) = self.leader.rights(|rights| rights.check_unlink(user, to))
            && !self.is_free(to).await?
        {
            return Err(refusal);
        }
        // Moving a directory to another parent needs write access to it, as on Linux, where its `..` entry changes.
        match self.leader.rights(|rights| rights.check_rights(user, from, WRITE)) {
            Err(refusal)
                if from.parent_str() != to.parent_str()
                    && matches!(self.resolver.resolve_uncached(from).await?.entry, PathEntry::Directory { .. }) =>
            {
                Err(refusal)
            }
            _ => Ok(()),
        }
    }
}
