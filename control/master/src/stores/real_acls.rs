//! Gives access checks the POSIX ACLs that files have in a mounted folder or in HDFS.
//!
//! Checks cannot wait. A local file system is asked on the spot, but the names of the ids in its answer may come from a
//! directory server. So each request first looks up those names, or the whole ACLs of a remote file system.
//!
//! Cost: one getxattr, or one request in each sync interval, for each name in the path of a user's request. Superusers need none.

use std::sync::Arc;
use std::time::Duration;

use citius_understore::{Error, StorePath};
use citius_wire::{Acl, AclEntry, AclTag, Failure, NamespacePath, Status};
use parking_lot::Mutex;

use super::folder_permissions::{FolderPermissions, Names};
use super::table::Mounted;
use crate::view::{AgeLimit, BoundedLru, Found, Tolerance};

/// Limit for the different ACLs of one mount whose names are kept. It is far more than the requests in progress need.
const ACLS_MAX: usize = 1 << 12;
/// Limit for the paths of one mount whose ACLs are kept, with the same margin.
const PATHS_MAX: usize = 1 << 16;

/// A server's answer about the ACL of a path.
struct ServerAcl {
    acl: Option<Arc<Acl>>,
    /// The file or directory that was at the path. A rename or a write brings another file, with another ACL.
    found: Found,
    requested_ms: u64,
}

pub(super) struct RealAcls {
    /// The ACLs of the local file system, by their encoding.
    named: Mutex<BoundedLru<Vec<u8>, Arc<Acl>, ACLS_MAX>>,
    remote: Arc<FolderPermissions>,
    of_server: Mutex<BoundedLru<String, ServerAcl, PATHS_MAX>>,
}

impl RealAcls {
    pub(super) fn new(folder: &str) -> Self {
        Self { named: Mutex::default(), remote: FolderPermissions::new(folder), of_server: Mutex::default() }
    }
}

impl Mounted {
    /// Returns the encoded ACL of a path, or `None` if reading it could wait.
    fn local_acl(&self, store_path: &str) -> Option<Option<Vec<u8>>> {
        let Ok(path) = StorePath::parse(store_path) else { return Some(None) };
        match self.open()?.local()?.access_acl(&path) {
            Err(Error::NotFound { .. } | Error::NotADirectory { .. }) => Some(None),
            read => read.ok(),
        }
    }

    /// See [`crate::state::Stores::real_acl`].
    pub(super) fn real_acl(&self, store_path: &str) -> Option<Arc<Acl>> {
        let unread = || Some(Acl(vec![AclEntry { tag: AclTag::Mask, rights: 0 }]).into());
        if self.checked()?.has_server_acls() {
            return self.real_acls.of_server.lock().get(store_path).map_or_else(unread, |known| known.acl.clone());
        }
        self.folder()?;
        let known = match self.local_acl(store_path) {
            Some(encoded) => self.real_acls.named.lock().get(&encoded?).cloned(),
            None => match self.real_acls.remote.get(store_path) {
                Some(permissions) if !permissions.access.is_extended() => return None,
                permissions => permissions.map(|permissions| permissions.access.clone().into()),
            },
        };
        known.or_else(unread)
    }

    /// Prepares [`Self::real_acl`] for a path of HDFS, at which the store has `found`.
    pub(crate) async fn read_server_acl(
        &self,
        path: &NamespacePath,
        found: &Found,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let store_path = self.relative(path);
        let Some(store) = self.open().filter(|store| store.has_server_acls() && *found != Found::Nothing) else {
            return Ok(());
        };
        let of_server = &self.real_acls.of_server;
        let known_ms =
            of_server.lock().get(store_path).filter(|known| known.found == *found).map(|known| known.requested_ms);
        if known_ms
            .is_some_and(|known_ms| Tolerance::new(self.interval, AgeLimit::OfMount, now_ms).since.accepts(known_ms))
        {
            return Ok(());
        }
        let acl = match store.server_acl(&self.store_path(path)?).await {
            Ok(acl) => acl.map(Arc::new),
            // The request itself reports that.
            Err(error) if error.is_not_found() => None,
            // During an outage the last known ACL stays in force, as the mode does.
            Err(_) if known_ms.is_some() => return Ok(()),
            Err(error) => return Err(crate::failure::of_store("reading the ACL of", &error, path)),
        };
        of_server.lock().put(store_path.to_owned(), ServerAcl { acl, found: found.clone(), requested_ms: now_ms });
        Ok(())
    }

    /// Prepares [`Self::real_acl`] for a path of a folder.
    pub(crate) async fn read_folder_acl(&self, store_path: &str) -> Result<(), Failure> {
        if self.folder().is_none() {
            return Ok(());
        }
        let RealAcls { named, remote, .. } = &self.real_acls;
        let read = match self.local_acl(store_path) {
            Some(None) => Ok(()),
            Some(Some(encoded)) => {
                let bytes = encoded.clone();
                let read = crate::raft::host::unblock(move || Names::default().decode(&bytes)).await;
                read.map(|acl| drop(named.lock().put(encoded, acl.into())))
            }
            None if remote.is_newer_than(store_path, Duration::from_millis(self.interval.as_ms())) => Ok(()),
            // During an outage the last known ACL stays in force, as the mode does.
            None => match Arc::clone(remote).read_down_to(store_path).await {
                Err(_) if remote.get(store_path).is_some() => Ok(()),
                read => read.map(drop),
            },
        };
        read.map_err(|error| {
            Failure::new(Status::Unavailable, format!("cannot read an ACL in the folder of {}: {error}", self.path))
        })
    }
}
