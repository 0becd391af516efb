//! Reads the owners, modes and ACLs of files in a local-folder under-store that is mounted with `permissions=folder`.
//!
//! Access checks run under the lock of the replicated state, where blocking I/O is not allowed. So each request first
//! reads the permissions of its paths into a table.
//!
//! Users may change the folder meanwhile. So a path is walked with directory descriptors, without following symbolic
//! links, and a client's open is valid only if it finds the same inode as that walk. Modifications run with the user's
//! uid and gid, so the kernel checks them again.
//!
//! Cost: one switch to a blocking thread. Each path component or listed entry then takes an open, a stat and up to two
//! getxattr calls.

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use citius_wire::{Acl, Permissions};
use hashbrown::HashMap;
use nix::unistd::{Group, User};
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use tokio::sync::Semaphore;

use crate::view::BoundedLru;

/// Limit for the paths whose permissions are cached. It is far more than the requests in progress need.
const PATHS_MAX: usize = 1 << 16;
/// Limit for the threads that read one mounted folder, so that a hung network file system cannot tie up more of them.
const READERS_MAX: usize = 16;
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// The size of the buffer for an ACL, which holds 1,023 entries.
const ACL_BYTES_MAX: usize = 8 << 10;

pub(crate) struct FolderPermissions {
    folder: PathBuf,
    /// The permissions of each path, with the time at which the read began.
    by_path: Mutex<BoundedLru<String, (Instant, Arc<Permissions>), PATHS_MAX>>,
    readers: Arc<Semaphore>,
}

/// The inode numbers and permissions that one `read` call has found, by path.
pub(crate) type Walk = HashMap<String, Step>;

pub(crate) struct Step {
    /// The inode number, or `None` if the path was not found.
    pub(crate) inode: Option<u64>,
    pub(crate) permissions: Arc<Permissions>,
}

/// Caches the user and group names of uids and gids during one request. An id without a name is shown as its number.
#[derive(Default)]
pub(super) struct Names {
    users: HashMap<u32, String>,
    groups: HashMap<u32, String>,
}

impl FolderPermissions {
    pub(crate) fn new(folder: &str) -> Arc<Self> {
        let readers = Semaphore::new(READERS_MAX).into();
        Arc::new(Self { folder: folder.into(), by_path: Mutex::default(), readers })
    }

    /// Returns the permissions that the last [`FolderPermissions::read`] found for this path.
    pub(crate) fn get(&self, store_path: &str) -> Option<Arc<Permissions>> {
        self.by_path.lock().get(store_path).map(|(_, permissions)| Arc::clone(permissions))
    }

    pub(super) fn is_newer_than(&self, store_path: &str, age: Duration) -> bool {
        self.by_path.lock().get(store_path).is_some_and(|(began, _)| began.elapsed() < age)
    }

    /// Reads the permissions of a path and of its ancestors.
    pub(super) async fn read_down_to(self: Arc<Self>, store_path: &str) -> io::Result<Walk> {
        let above = store_path.match_indices('/').map(|(end, _)| &store_path[..end]);
        self.read(above.chain(["", store_path]).map(str::to_owned).collect()).await
    }

    /// Reads the permissions of these paths on a blocking thread. `store_paths` must include the ancestors of each
    /// path.
    pub(crate) async fn read(self: Arc<Self>, store_paths: BTreeSet<String>) -> io::Result<Walk> {
        let reading = async {
            let reader = Arc::clone(&self.readers).acquire_owned().await;
            crate::raft::host::unblock(move || {
                let _reader = reader;
                self.walk(&store_paths)
            })
            .await
        };
        tokio::time::timeout(READ_TIMEOUT, reading).await?
    }

    fn walk(&self, store_paths: &BTreeSet<String>) -> io::Result<Walk> {
        let began = Instant::now();
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let mut names = Names::default();
        let mut walk = Walk::new();
        // The paths are sorted depth-first, so only the descriptors along one path are open at a time.
        let mut ordered: Vec<_> = store_paths.iter().collect();
        ordered.sort_by(|one, other| one.split('/').cmp(other.split('/')));
        let mut above = Vec::<Result<File, Errno>>::new();
        for store_path in ordered {
            above.truncate(store_path.split('/').count());
            let name = store_path.rsplit_once('/').map_or(store_path.as_str(), |(_, name)| name);
            let file = match above.last() {
                None => Ok(rustix::fs::open(&self.folder, flags, Mode::empty())?.into()),
                Some(Ok(directory)) => {
                    rustix::fs::openat(directory, name, flags | OFlags::NOFOLLOW, Mode::empty()).map(File::from)
                }
                Some(Err(errno)) => Err(*errno),
            };
            let (inode, permissions) = match &file {
                Ok(file) => file
                    .metadata()
                    .and_then(|metadata| Ok((Some(metadata.ino()), names.permissions_of(file, &metadata)?)))?,
                Err(Errno::NOENT | Errno::NOTDIR) => (None, Permissions::of_missing_path()),
                Err(Errno::ACCESS) => (None, Permissions::closed()),
                Err(errno) => return Err((*errno).into()),
            };
            above.push(file);
            let permissions = Arc::new(permissions);
            let mut by_path = self.by_path.lock();
            if by_path.get(store_path).is_none_or(|(at, _)| *at <= began) {
                by_path.put(store_path.clone(), (began, Arc::clone(&permissions)));
            }
            walk.insert(store_path.clone(), Step { inode, permissions });
        }
        Ok(walk)
    }
}

impl Names {
    fn permissions_of(&mut self, file: &File, metadata: &Metadata) -> io::Result<Permissions> {
        let owner = Some(user_name(&mut self.users, metadata.uid()));
        let group = Some(group_name(&mut self.groups, metadata.gid()));
        // Deny access to a symbolic link. A read-only store would follow the link with the worker's rights, so nothing
        // would check that the user may enter the directories that lead to the target.
        if metadata.is_symlink() {
            return Ok(Permissions { owner, group, ..Permissions::closed() });
        }
        // The ACLs are read through /proc, because fgetxattr refuses an O_PATH descriptor.
        let path = &format!("/proc/self/fd/{}", file.as_raw_fd());
        let access = self.acl(path, "system.posix_acl_access")?.unwrap_or_else(|| Acl::of_mode(metadata.mode()));
        let default = if metadata.is_dir() { self.acl(path, "system.posix_acl_default")? } else { None };
        Ok(Permissions { owner, group, flags: metadata.mode() & 0o7000, access, default: default.unwrap_or_default() })
    }

    fn acl(&mut self, path: &str, name: &str) -> io::Result<Option<Acl>> {
        let mut value = [0; ACL_BYTES_MAX];
        let length = match rustix::fs::getxattr(path, name, &mut value[..]) {
            Err(Errno::NODATA | Errno::NOTSUP) => return Ok(None),
            length => length?,
        };
        self.decode(&value[..length]).map(Some)
    }

    pub(super) fn decode(&mut self, value: &[u8]) -> io::Result<Acl> {
        let Self { users, groups } = self;
        let acl = Acl::from_linux(value, |id| user_name(users, id), |id| group_name(groups, id));
        acl.ok_or_else(|| io::Error::other("an ACL has an unknown format"))
    }
}

/// Returns the name of a uid, or its number if it has no account. The POSIX mount makes the same call of `nix`.
/// Sharing it would make a common crate, and so every client, depend on that library.
fn user_name(known: &mut HashMap<u32, String>, id: u32) -> String {
    let find = || User::from_uid(id.into()).ok().flatten().map_or_else(|| id.to_string(), |user| user.name);
    known.entry(id).or_insert_with(find).clone()
}

fn group_name(known: &mut HashMap<u32, String>, id: u32) -> String {
    let find = || Group::from_gid(id.into()).ok().flatten().map_or_else(|| id.to_string(), |group| group.name);
    known.entry(id).or_insert_with(find).clone()
}
