//! Joins the permissions in the log with those that files have in mounted folders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use citius_wire::{Failure, MountId, NamespacePath, Opened, Operation, Origin, READ, Right, Status, User};

use crate::service::Service;
use crate::service::mounts::folder_permissions::Walk;
use crate::state::{Rights, State};

impl Service {
    /// Decides on rights under a short lock. [`Service::read_folders`] must have seen the paths.
    pub(crate) fn rights<T>(&self, decide: impl FnOnce(Rights<'_>) -> T) -> T {
        self.state(|state| self.rights_in(state, decide))
    }

    /// The same, for a caller that has the lock.
    pub(crate) fn rights_in<T>(&self, state: &State, decide: impl FnOnce(Rights<'_>) -> T) -> T {
        decide(Rights {
            state,
            folders: &|id, store_path| self.mounts.get(id)?.folder_permissions.as_ref()?.get(store_path),
        })
    }

    /// Whether a request for this path must wait for [`Service::read_folders`].
    #[inline]
    pub(crate) fn needs_folders(&self, state: &State, path: &str) -> bool {
        self.mounts.has_folder_permissions()
            && NamespacePath::parse(path)
                .is_ok_and(|path| state.mounts().any(|it| it.has_folder_permissions() && path.is_under(&it.path)))
    }

    /// Makes an open find the file that the folder has now. The number of a cached inode may belong to another file by now.
    pub(super) async fn refresh_before_open(&self, operation: &Operation) -> Result<(), Failure> {
        let path = match operation {
            Operation::Open { path, .. } | Operation::OpenIfCached(path) => path,
            Operation::OpenMoved(open) => &open.path,
            _ => return Ok(()),
        };
        if self.state(|state| self.needs_folders(state, path)) {
            Box::pin(self.resolve_uncached(&NamespacePath::parse(path)?)).await?;
        }
        Ok(())
    }

    /// Checks that a user may read the very file that was opened. A rename may have put it at its path after the first check.
    pub(super) async fn check_opened(&self, user: &User, opened: &Opened) -> Result<(), Failure> {
        let (walks, path) = (self.read_folders(&[&opened.info.path]).await?, NamespacePath::parse(&opened.info.path)?);
        self.state(|state| {
            let folders = &|id, store_path: &str| Some(Arc::clone(&walks.get(&id)?.get(store_path)?.permissions));
            Rights { state, folders }.check_rights(user, &path, READ)?;
            let Some(walk) = walks.get(&opened.info.mount) else { return Ok(()) };
            let right = Right::check(&opened.capability, state.keys(), 0)?;
            match (walk.get(&right.path).and_then(|step| step.inode), right.origin) {
                // The version token of a folder begins with the inode, and workers serve only that version.
                (Some(inode), Origin::UnderStore { token }) if token.starts_with(&inode.to_le_bytes()) => Ok(()),
                _ => Err(Failure::new(Status::Busy, format!("{path} was replaced while it was opened"))),
            }
        })
    }

    /// Reads the permissions of these paths and of the directories above them, where their mounts use those of a folder.
    pub(crate) async fn read_folders(
        &self,
        paths: &[impl AsRef<str> + Sync],
    ) -> Result<BTreeMap<MountId, Walk>, Failure> {
        let mut walks = BTreeMap::new();
        if !self.mounts.has_folder_permissions() {
            return Ok(walks);
        }
        let mut by_mount = BTreeMap::<MountId, BTreeSet<String>>::new();
        self.state(|state| {
            let with_ancestors =
                |path: &str| std::iter::successors(NamespacePath::parse(path).ok(), NamespacePath::parent);
            for path in paths.iter().flat_map(|path| with_ancestors(path.as_ref())) {
                if let Some(mount) = state.mount_of(&path).filter(|it| it.has_folder_permissions()) {
                    by_mount.entry(mount.id).or_default().extend(path.relative_to(&mount.path).map(str::to_owned));
                }
            }
        });
        for (id, store_paths) in by_mount {
            let mounted = self.mounts.find(id)?;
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
}
