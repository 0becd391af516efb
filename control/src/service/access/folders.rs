//! Joins the permissions in the log with those that files have in mounted folders.

use std::collections::{BTreeMap, BTreeSet};

use citius_wire::{Failure, MountId, NamespacePath, Status};

use crate::service::Service;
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

    /// Reads the permissions of these paths and of the directories above them, where their mounts use those of a folder.
    pub(crate) async fn read_folders(&self, paths: &[impl AsRef<str> + Sync]) -> Result<(), Failure> {
        if !self.mounts.has_folder_permissions() {
            return Ok(());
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
            Box::pin(folder.read(store_paths.into_iter().collect())).await.map_err(|error| {
                Failure::new(
                    Status::Unavailable,
                    format!("cannot read permissions in the folder of {}: {error}", mounted.path),
                )
            })?;
        }
        Ok(())
    }
}
