//! Reads the real modes that the checks of a user's request need, where a file system cannot be asked without waiting.
//!
//! Budget: one stat in the store for each name of a path, unless the metadata cache has it.

use std::iter::successors;
use std::sync::Arc;

use citius_wire::{Acl, ExitCode, Failure, NamespacePath, User};

use super::Resolver;
use super::real_links::LastName;
use crate::state::{RealMode, Stores};
use crate::stored_attributes::Use;
use crate::stores::table::Mounted;
use crate::view::{AgeLimit, Found};

impl Resolver {
    /// Reads the modes of these paths and of their ancestors, also in the other mounts of their files.
    pub(crate) async fn read_real_modes(&self, user: &User, paths: &[impl AsRef<str> + Sync]) -> Result<(), Failure> {
        if user.is_superuser() {
            return Ok(());
        }
        for path in paths.iter().filter_map(|path| NamespacePath::parse(path.as_ref()).ok()) {
            let mounted = self.leader.find_mount(&path)?;
            for (other, store_path) in self.leader.stores.other_paths(mounted.id, mounted.relative(&path)) {
                let other_mount = self.leader.stores.find(other)?;
                let other = other_mount.namespace_path(&store_path)?;
                Box::pin(self.leader.read_folders(&[other.as_str()])).await?;
                if other_mount.open().is_some() {
                    // If the other mount's keys fail, the masters' copy counts. The path's own mount reads the same indexes.
                    drop(Box::pin(self.stored.load(&[other.as_str()], Use::Name)).await);
                }
                Box::pin(self.read_modes_down_to(other)).await?;
            }
            Box::pin(self.read_modes_down_to(path)).await?;
        }
        Ok(())
    }

    /// Reads the ACL that another program has given a file in its under-store, if users are held to it.
    pub(crate) async fn real_acl(&self, path: &NamespacePath) -> Result<Option<Arc<Acl>>, Failure> {
        let mounted = self.leader.find_mount(path)?;
        if !mounted.has_modes() || !self.enforces_real_mode(&mounted, mounted.relative(path)) {
            return Ok(None);
        }
        let path = self.behind_links(path, LastName::Followed).await?.unwrap_or_else(|| path.clone());
        self.read_modes_down_to(path.clone()).await?;
        let (stores, store_path) = (&self.leader.stores, mounted.relative(&path));
        let exists = matches!(stores.real_mode(mounted.id, store_path), RealMode::Of(..));
        Ok(exists.then(|| stores.real_acl(mounted.id, store_path)).flatten())
    }

    fn enforces_real_mode(&self, mounted: &Mounted, store_path: &str) -> bool {
        self.leader.state(|state| {
            state.mounts().get(mounted.id).is_some_and(|mount| state.modes().enforces_real_mode(mount, store_path))
        })
    }

    async fn read_modes_down_to(&self, path: NamespacePath) -> Result<(), Failure> {
        for at in successors(Some(path), NamespacePath::parent) {
            let mounted = self.leader.find_mount(&at)?;
            let store_path = mounted.relative(&at);
            let is_needed = self.enforces_real_mode(&mounted, store_path);
            if is_needed {
                Box::pin(mounted.read_folder_acl(store_path)).await?;
            }
            if !is_needed || mounted.local_mode(store_path).is_some() {
                continue;
            }
            let since = self.view.tolerance(&mounted, AgeLimit::OfMount).since;
            let found = match self.view.cache.fresh(mounted.id, store_path, since) {
                Some(found) => Ok(found),
                None => self.stat_uncached(&mounted, &at).await,
            };
            match found {
                Ok(found) => {
                    mounted.read_server_acl(&at, &found, self.leader.now_ms()).await?;
                    mounted.keep_remote_mode(store_path, &found);
                }
                // The store refuses the path to the servers too, and the request itself reports that.
                Err(failure) if failure.status.exit_code() != ExitCode::Unavailable => {
                    mounted.keep_remote_mode(store_path, &Found::Nothing);
                }
                // During an outage the last known mode stays in force, so that mounts below this one go on working.
                Err(_) if mounted.remote_mode(store_path).is_some() => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }
}
