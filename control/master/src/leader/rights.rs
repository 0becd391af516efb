//! Looks up the user of a connection and the effective permissions of paths. These combine the permissions in the
//! replicated state with those of the files in local-folder under-stores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use citius_wire::{Failure, MountId, NamespacePath, Status, User};

use super::{Leader, Scope};
use crate::callers::{Peer, Principal};
use crate::state::{Rights, State};
use crate::stores::folder_permissions::Walk;

impl Leader {
    /// Runs a permission check while briefly locking the state. Call [`Self::read_folders`] for the paths first.
    pub(crate) fn rights<T>(&self, decide: impl FnOnce(Rights<'_>) -> T) -> T {
        self.state(|state| self.rights_in(state, decide))
    }

    /// Like `rights`, for a caller that has already locked the state.
    pub(crate) fn rights_in<T>(&self, state: &State, decide: impl FnOnce(Rights<'_>) -> T) -> T {
        decide(Rights {
            state,
            folders: &|id, store_path| self.stores.get(id)?.folder_permissions.as_ref()?.get(store_path),
            stores: &*self.stores,
            is_current: self.scope == Scope::Scratch || state.entries().learning_term() == self.term,
        })
    }

    /// Whether a permission check on this path must first load permissions from a local-folder under-store with
    /// [`Self::read_folders`].
    #[inline]
    pub(crate) fn needs_folders(&self, state: &State, path: &str) -> bool {
        self.stores.has_folder_permissions()
            && NamespacePath::parse(path).is_ok_and(|path| {
                state.mounts().iter().any(|mount| mount.has_folder_permissions() && path.is_under(&mount.path))
            })
    }

    /// Reads the permissions of these paths and of the directories above them, in mounts with `permissions=folder`.
    pub(crate) async fn read_folders(
        &self,
        paths: &[impl AsRef<str> + Sync],
    ) -> Result<BTreeMap<MountId, Walk>, Failure> {
        let mut walks = BTreeMap::new();
        if !self.stores.has_folder_permissions() {
            return Ok(walks);
        }
        let mut by_mount = BTreeMap::<MountId, BTreeSet<String>>::new();
        self.state(|state| {
            let with_ancestors =
                |path: &str| std::iter::successors(NamespacePath::parse(path).ok(), NamespacePath::parent);
            for path in paths.iter().flat_map(|path| with_ancestors(path.as_ref())) {
                if let Some(mount) = state.tree().mount_of(&path).filter(|mount| mount.has_folder_permissions()) {
                    by_mount.entry(mount.id).or_default().extend(path.relative_to(&mount.path).map(str::to_owned));
                }
            }
        });
        for (id, store_paths) in by_mount {
            let mounted = self.stores.find(id)?;
            let Some(folder) = mounted.folder_permissions.clone() else { continue };
            let walk = Box::pin(folder.read(store_paths)).await.map_err(|error| {
                Failure::new(
                    Status::Unavailable,
                    format!("cannot read permissions in the folder of {}: {error}", mounted.path),
                )
            })?;
            walks.insert(id, walk);
        }
        Ok(walks)
    }

    /// Finds the user of a connection.
    ///
    /// # Errors
    /// `Unauthenticated` if the token has expired or is revoked; `PermissionDenied` if it may not act for the user that
    /// it names.
    pub(crate) fn principal_of(&self, peer: &Arc<Peer>) -> Result<Principal, Failure> {
        let now_ms = self.now_ms();
        self.state(|state| peer.principal(state, now_ms))
    }

    /// Checks that the caller's token is still valid and its user is unchanged; see [`Principal::check_current`].
    pub(crate) fn check_current(&self, principal: &Principal) -> Result<(), Failure> {
        if principal.peer.is_admin() {
            return Ok(());
        }
        let now_ms = self.now_ms();
        self.state(|state| principal.check_current(state, now_ms))
    }

    /// Checks that a user has the `wanted` rights on a path, which is given as an unparsed string from a client's
    /// request.
    pub(crate) fn check_rights(&self, user: &User, path: &str, wanted: u8) -> Result<(), Failure> {
        if user.is_superuser() {
            return Ok(());
        }
        let path = NamespacePath::parse(path)?;
        self.rights(|rights| rights.check_rights(user, &path, wanted))
    }
}
