//! The owners, modes and ACLs of the files in a folder that is mounted with `permissions=folder`.
//!
//! Rights are decided under the lock of the state, where nothing may wait for a file system. So each request first reads its paths into a table.
//!
//! Budget: one hop to a blocking thread, and a stat and up to two getxattr for each name of a path or a listing.

use std::io::{self, ErrorKind};
use std::num::NonZeroUsize;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use citius_wire::{Acl, Permissions};
use hashbrown::HashMap;
use lru::LruCache;
use nix::unistd::{Group, User};
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::Semaphore;

/// Far more than the requests in progress have.
const PATHS_MAX: NonZeroUsize = NonZeroUsize::new(1 << 16).expect("it is not zero");
/// Threads that a folder can hold if its server hangs.
const READERS_MAX: usize = 16;
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Room for 1,023 entries.
const ACL_BYTES_MAX: usize = 8 << 10;

pub(crate) struct FolderPermissions {
    folder: PathBuf,
    /// With the time at which their reading began.
    by_path: Mutex<LruCache<String, (Instant, Arc<Permissions>)>>,
    readers: Arc<Semaphore>,
}

/// The names of uids and gids, each looked up once for a request. An id without a name is written as its number.
#[derive(Default)]
struct Names {
    users: HashMap<u32, String>,
    groups: HashMap<u32, String>,
}

impl FolderPermissions {
    pub(crate) fn new(folder: &str) -> Arc<Self> {
        let (by_path, readers) = (LruCache::sparse(PATHS_MAX).into(), Semaphore::new(READERS_MAX).into());
        Arc::new(Self { folder: folder.into(), by_path, readers })
    }

    /// As of the last [`FolderPermissions::read`] of this path.
    pub(crate) fn get(&self, store_path: &str) -> Option<Arc<Permissions>> {
        self.by_path.lock().get(store_path).map(|(_, permissions)| Arc::clone(permissions))
    }

    pub(crate) async fn read(self: Arc<Self>, store_paths: Vec<String>) -> io::Result<()> {
        let reading = async {
            let reader = Arc::clone(&self.readers).acquire_owned().await;
            crate::raft::host::unblock(move || {
                let (_reader, mut names) = (reader, Names::default());
                store_paths.into_iter().try_for_each(|store_path| self.read_one(store_path, &mut names))
            })
            .await
        };
        tokio::time::timeout(READ_TIMEOUT, reading).await?
    }

    fn read_one(&self, store_path: String, names: &mut Names) -> io::Result<()> {
        let began = Instant::now();
        // The root gets a slash at its end, so a link to the folder itself is followed.
        let permissions = match names.permissions_of(&self.folder.join(&store_path)) {
            // A path that is not persisted yet is open to those who can reach it, as it will be afterwards.
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) && !store_path.is_empty() =>
            {
                Permissions { access: Acl::of_mode(0o755), ..Permissions::closed() }
            }
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Permissions::closed(),
            found => found?,
        };
        let mut by_path = self.by_path.lock();
        if by_path.get(&store_path).is_none_or(|(at, _)| *at <= began) {
            by_path.put(store_path, (began, permissions.into()));
        }
        Ok(())
    }
}

impl Names {
    fn permissions_of(&mut self, path: &Path) -> io::Result<Permissions> {
        let metadata = path.symlink_metadata()?;
        // The store follows a link with the worker's rights, past the directories that guard its target. So a link belongs to nobody.
        if metadata.is_symlink() {
            return Ok(Permissions::closed());
        }
        let access = self.acl(path, "system.posix_acl_access")?.unwrap_or_else(|| Acl::of_mode(metadata.mode()));
        let default = if metadata.is_dir() { self.acl(path, "system.posix_acl_default")? } else { None };
        Ok(Permissions {
            owner: Some(user_name(&mut self.users, metadata.uid())),
            group: Some(group_name(&mut self.groups, metadata.gid())),
            flags: metadata.mode() & 0o7000,
            access,
            default: default.unwrap_or_default(),
        })
    }

    fn acl(&mut self, path: &Path, name: &str) -> io::Result<Option<Acl>> {
        let mut value = [0; ACL_BYTES_MAX];
        let length = match rustix::fs::lgetxattr(path, name, &mut value[..]) {
            Err(Errno::NODATA | Errno::NOTSUP) => return Ok(None),
            length => length?,
        };
        let Self { users, groups } = self;
        let acl = Acl::from_linux(&value[..length], |id| user_name(users, id), |id| group_name(groups, id));
        acl.map(Some).ok_or_else(|| io::Error::other("an ACL has an unknown format"))
    }
}

fn user_name(known: &mut HashMap<u32, String>, id: u32) -> String {
    let find = || User::from_uid(id.into()).ok().flatten().map_or_else(|| id.to_string(), |it| it.name);
    known.entry(id).or_insert_with(find).clone()
}

fn group_name(known: &mut HashMap<u32, String>, id: u32) -> String {
    let find = || Group::from_gid(id.into()).ok().flatten().map_or_else(|| id.to_string(), |it| it.name);
    known.entry(id).or_insert_with(find).clone()
}
