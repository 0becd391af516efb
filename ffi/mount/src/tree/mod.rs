//! Presents a directory of the namespace as a POSIX file system. It has close-to-open consistency between hosts, and
//! behaves like a local disk within one host. Changes to an open file are buffered in a *draft*, until they are
//! *published* to the cluster as a new version.
//!
//! - `nodes` and `table` track the files and directories that the kernel knows. `dormant` compacts the unused ones.
//! - `saved` keeps a copy of the nodes for a server restart, and `slots` allocates space in that copy.
//! - `path_locks` serializes renames and deletes with the calls that use their paths.
//! - `metadata` defines the result of `stat`. `attributes` handles lookups, metadata changes and extended attributes.
//! - `callers` runs calls with each user's permissions. `acls` handles ACLs and the permissions of new entries.
//! - `handle` encodes file handles. `open_file` holds the state that they share, and `editor` locks it.
//! - `files` opens, creates and writes files. `closes` and `logs` decide when a draft is published.
//! - `write_back` acknowledges changes locally, under the `write_lease` that `lease_keeping` renews.
//! - `backlog` waits for changes that reach the under-store in the background.
//! - `versions` decides what an open file does when another host has changed it.
//! - `moved_appends` protects readers when another host's appends shift the local ones.
//! - `takeover` resumes drafts and interrupted calls after a server restart.
//! - `reads` serves reads. `passthrough` lets the kernel read files directly from a worker's memory.
//! - `names` handles mkdir, link, delete and rename. `directories` handles listings.
//! - `leases` tracks the names and attributes that the kernel caches until the master recalls them.
//! - `links` reports the copies that emulate hard links as one inode.
//! - `locks` implements `flock` and `fcntl` locks.
//! - `space` finds the size and use of scratch directories, for `statfs`.
//!
//! The lock order is paths, then an open file, then advisory locks. No call waits while it has the node table locked.
//! The kernel checks permissions before a call, and the master during it.

mod acls;
mod attributes;
mod backlog;
mod callers;
mod closes;
mod directories;
mod dormant;
mod editor;
mod files;
mod handle;
mod lease_keeping;
mod leases;
mod links;
mod locks;
mod logs;
mod metadata;
mod moved_appends;
mod names;
mod nodes;
mod open_file;
mod passthrough;
mod path_locks;
mod reads;
mod saved;
mod slots;
mod space;
mod table;
mod takeover;
mod versions;
mod write_back;
mod write_lease;

pub use closes::{Close, CloseQuestion};
pub use directories::{DirEntry, ListingCache};
pub use files::Write;
pub use handle::{Attempt, Handle, OpenFlags, Opened};
pub use leases::LeasedName;
pub use logs::{LOG_CHECK_INTERVAL, LogKind};
pub use metadata::{Accounts, Metadata, MetadataChange};
pub use nodes::NodeId;
pub use passthrough::{BackingFiles, BackingId};
pub use versions::StatPurpose;

use crate::error::Result;
use callers::{Caller, Callers, ROOT_UID};
use citius_client::{
    AsyncClient, CommitQueue, CreateOptions, Draft, NamespacePath, SpoolSpace, TrackedFile, WriteType,
};
use citius_wire::ClientId;
use core::time::Duration;
use nodes::{Node, Nodes};
use parking_lot::Mutex;
use path_locks::{Access, PathGuard, PathLocks};
use rustix::io::Errno;
use saved::{SavedNodes, UserClient};
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Instant;
use write_lease::WriteLease;

const NAME_BYTES_MAX: usize = 255;

/// The settings of a [`Vfs`].
pub struct Config {
    /// The directory of the namespace that the mount shows.
    pub root: NamespacePath,
    /// Whether a published file is stored in the cache, the under-store or both, and whether publishing waits for the
    /// upload.
    pub write_type: WriteType,
    /// Whether the upload of a `cache-through` file with a temporary name is delayed until the file is renamed.
    pub holds_back_temporary: bool,
    /// Whether new files, mkdirs and deletes are acknowledged locally, and sent to the cluster later. This requires
    /// `async-through`, a single-user mount, and a task that runs [`Vfs::write_back`].
    pub writes_back: bool,
    /// The local storage for unpublished changes to files. The changes survive a server restart if it was set up with
    /// [`SpoolSpace::saving_in`].
    pub spool: SpoolSpace,
    /// The users of this host.
    pub users: Box<dyn Accounts>,
    /// The groups of this host.
    pub groups: Box<dyn Accounts>,
    /// Registers backing files with the kernel for FUSE passthrough.
    pub backing_files: Box<dyn BackingFiles>,
    /// Whether this is a multi-user mount, where each call has the permissions of the cluster user with the caller's
    /// name; see [`Vfs::for_user`]. The kernel must then cache no metadata.
    pub acts_for_callers: bool,
    /// How long a mount with `acts_for_callers` caches metadata for each user.
    pub attribute_timeout: Duration,
    /// Whether the kernel checks modes before a call. Otherwise only the master does.
    pub kernel_checks_modes: bool,
}

/// A node with its metadata.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// The node.
    pub node: NodeId,
    /// The metadata of the node.
    pub metadata: Metadata,
    /// The value of `st_ino`.
    pub inode_number: u64,
    /// The value of `st_nlink`. It is normally 1, more for emulated hard links, and 0 once the file is deleted or
    /// another is renamed over it.
    pub links: u32,
    /// Whether the kernel may cache the metadata. This is false while the file has unpublished changes, is an emulated
    /// hard link, or has stale readers. A reader is stale if it has read local appends, and another host's appends were
    /// then inserted before them (see `moved_appends`).
    pub is_cacheable: bool,
    /// How long the kernel may cache the name and metadata, unless the master recalls the lease. It is zero without a
    /// lease.
    pub leased_for: Duration,
}

/// Identifies a FUSE request that must take effect only once, even if the server dies before answering and the kernel
/// resends it.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// The id of the call. It is unique within the mount, and never 0.
    pub id: u64,
    /// Whether the previous server process had already received this call.
    pub is_resent: bool,
}

/// A file or directory to create.
#[derive(Clone, Copy, Debug)]
pub struct NewNode<'a> {
    /// The parent directory.
    pub parent: NodeId,
    /// The name of the new entry.
    pub name: &'a str,
    /// The requested permission bits.
    pub mode: u32,
    /// The permission bits to clear. They are ignored if the parent has a default ACL.
    pub umask: u32,
    /// The user who creates the entry.
    pub uid: u32,
    /// The group of the creating user.
    pub gid: u32,
}

/// A mounted file system, accessed with the permissions of one user. Any number of calls can be in flight, and each can
/// be cancelled. Cancelling a change to a file loses the file's unpublished writes. Calls that find or create a name
/// increment the node's FUSE lookup count, and [`Vfs::forget`] decrements it.
#[derive(Clone)]
pub struct Vfs {
    caller: Arc<Caller>,
    shared: Arc<Shared>,
}

impl core::ops::Deref for Vfs {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// The state that the users of a mount share.
pub struct Shared {
    root: Arc<Caller>,
    callers: Mutex<Callers>,
    config: Config,
    holder: ClientId,
    /// The cluster clients of the previous FUSE server process, whose unfinished writes must be aborted. Empty for a
    /// new mount.
    predecessors: Vec<UserClient>,
    nodes: Mutex<Nodes>,
    paths: PathLocks,
    listings: directories::Listings,
    leases: leases::Leases,
    write_back: write_back::WriteBack,
    left_in_backlog: Mutex<backlog::LeftInBacklog>,
    scratch_usages: Mutex<space::ScratchUsages>,
}

/// Names the target of a call: a node itself if the name is `None`, and otherwise the entry with that name in the
/// directory node.
type Target<'a> = (NodeId, Option<&'a str>);

impl Vfs {
    /// Starts a mount, or takes one over from a previous server process. `saved` is an in-memory file for the mount's
    /// state. It is empty for a new mount, and is handed from each server process to the next.
    ///
    /// # Errors
    /// If `saved` cannot be read, or was written by a release with another format.
    pub fn new(client: AsyncClient, config: Config, saved: File) -> io::Result<Self> {
        let (saved, left) = SavedNodes::open(saved, client.id())?;
        let backed: Vec<_> =
            left.nodes.records.iter().filter_map(|(_, record)| record.backing.map(|_| record.id)).collect();
        let own = left.header.map(|header| UserClient { uid: ROOT_UID, client: header.client });
        let lease = if config.writes_back && own.is_some() { WriteLease::inherited() } else { WriteLease::default() };
        let queue = CommitQueue::open(client.clone(), config.spool.clone())?;
        let queued = queue.files().iter().map(|file| file.draft).collect();
        let shared = Shared {
            holder: left.header.map_or(client.id(), |header| header.holder),
            predecessors: own.into_iter().chain(left.users).collect(),
            nodes: Mutex::new(Nodes::new(saved, left.nodes, &config.spool, queued)),
            paths: PathLocks::default(),
            listings: directories::Listings::new(),
            leases: leases::Leases::default(),
            write_back: write_back::WriteBack::new(queue, lease),
            left_in_backlog: Mutex::default(),
            scratch_usages: Mutex::default(),
            callers: Mutex::default(),
            root: Caller::new(ROOT_UID, client),
            config,
        };
        let vfs = Self { caller: Arc::clone(&shared.root), shared: Arc::new(shared) };
        backed.into_iter().for_each(|id| vfs.close_unused_backing(&mut vfs.nodes.lock(), id));
        Ok(vfs)
    }

    /// Whether another process has served the mount before.
    pub fn is_taken_over(&self) -> bool {
        !self.predecessors.is_empty()
    }

    /// After a restart of the FUSE server, aborts the previous process's unfinished writes and takes over its write
    /// lease. Names created with `O_EXCL` stay reserved. Call this before serving any request.
    pub async fn abort_previous_writers(&self) -> Result<()> {
        let abort = |UserClient { uid, client }| async move {
            let successor = if uid == ROOT_UID { self.root.client.clone() } else { self.connect(uid).await? };
            Ok(successor.abort_writes_of(client).await?)
        };
        self.inherit_lease().await;
        let aborted = futures::future::join_all(self.predecessors.iter().copied().map(abort)).await;
        // Only now overwrite the previous process's client id in the saved state. If this process dies earlier, the
        // next one still finds that id, and can abort that client's writes.
        self.nodes.lock().saved().save_header(self.holder, self.root.client.id());
        drop(self.write_back.queue.take_over());
        aborted.into_iter().collect()
    }

    /// Whether some changes exist only in this mount, and would be lost if it ended now.
    pub fn has_drafts(&self) -> bool {
        self.has_queued_changes() || self.nodes.lock().open().any(|node| node.record.is_private)
    }

    /// The local storage for the mount's unpublished changes.
    pub(crate) fn spool(&self) -> &SpoolSpace {
        &self.config.spool
    }

    /// Whether this process should not exit yet, because an open file's changes have no saved local copy, or the
    /// write-back queue is not empty.
    pub fn has_unsaved_drafts(&self) -> bool {
        self.has_queued_changes() || self.nodes.lock().open().any(|node| node.record.is_unsaved())
    }

    /// The entry of a node as the mount has last seen it.
    pub fn known_entry(&self, id: NodeId) -> Result<Entry> {
        self.nodes.lock().get(id).map(Node::entry)
    }

    /// Decreases the lookup count of a node, for FUSE's `FORGET`.
    pub fn forget(&self, node: NodeId, count: u64) {
        self.nodes.lock().forget(node, count);
    }

    fn client(&self) -> &AsyncClient {
        &self.caller.client
    }

    fn create_options(&self) -> CreateOptions {
        CreateOptions { write_type: self.config.write_type, ..CreateOptions::default() }
    }

    /// Starts a draft (a buffer of unpublished changes) for a file. The local storage that it uses counts against the
    /// per-user limit of `uid`, unless that user is root.
    fn new_draft(&self, file: TrackedFile, uid: u32) -> Draft {
        let mut draft = Draft::of_mount(file, self.config.write_type, self.config.spool.for_user(uid), self.holder);
        if draft.file().path().is_some_and(|path| self.is_temporary(path)) {
            draft.hold_back_temporary();
        }
        draft
    }

    /// Returns the paths of all scratch directories (cache-only mounts without an under-store). The list is empty if
    /// the master does not answer.
    async fn scratch_mounts(&self) -> Vec<String> {
        let mounts = self.client().mounts().await.unwrap_or_default();
        mounts.into_iter().filter(|mount| mount.scratch.is_some()).map(|mount| mount.path).collect()
    }

    fn is_in_any(&self, id: NodeId, directories: &[String]) -> bool {
        self.last_path(id).is_some_and(|path| directories.iter().any(|top| citius_wire::is_at_or_below(&path, top)))
    }

    fn now(&self) -> Instant {
        self.client().config().runtime.now()
    }

    fn age(&self, time: Instant) -> Duration {
        self.client().config().runtime.elapsed(time)
    }

    /// The path in the namespace; `None` if the node has no name.
    fn path(&self, (node, name): Target<'_>) -> Option<String> {
        let root = self.config.root.as_str().trim_end_matches('/');
        let below = self.nodes.lock().path(node)?;
        let is_root = root.is_empty() && below.is_empty();
        Some([root, &below, if name.is_some() || is_root { "/" } else { "" }, name.unwrap_or_default()].concat())
    }

    /// The best known path of a node: its current path, else the path that it had until a newer version replaced it,
    /// else the path to which another host moved it.
    fn last_path(&self, id: NodeId) -> Option<String> {
        self.path((id, None)).or_else(|| {
            let nodes = self.nodes.lock();
            let node = nodes.get(id).ok()?;
            let Some((parent, name)) = node.record.former_place.clone() else { return node.moved_to.clone() };
            drop(nodes);
            self.path((parent, Some(&name)))
        })
    }

    /// As `last_path`, but a deleted file gets a made-up path that no other mount uses.
    fn path_or_placeholder(&self, id: NodeId) -> String {
        self.last_path(id).unwrap_or_else(|| format!("/{}/{}", self.holder, id.0))
    }

    async fn lock_paths<const N: usize>(
        &self,
        targets: [Target<'_>; N],
        access: Access,
    ) -> ([Option<String>; N], PathGuard<'_>) {
        loop {
            let moves = self.nodes.lock().moves;
            let paths = targets.map(|target| self.path(target));
            let guard = self.paths.lock(paths.iter().flatten().cloned().collect(), access).await;
            if moves == self.nodes.lock().moves || paths == targets.map(|target| self.path(target)) {
                return (paths, guard);
            }
        }
    }

    /// Like [`Vfs::lock_paths`], but fails if a target has no valid path.
    async fn lock_names<const N: usize>(
        &self,
        targets: [Target<'_>; N],
        access: Access,
    ) -> Result<([String; N], PathGuard<'_>)> {
        if targets.iter().any(|(_, name)| name.is_some_and(|name| name.len() > NAME_BYTES_MAX)) {
            return Err(Errno::NAMETOOLONG.into());
        }
        let (paths, guard) = self.lock_paths(targets, access).await;
        if paths.contains(&None) {
            return Err(Errno::NOENT.into());
        }
        Ok((paths.map(Option::unwrap_or_default), guard))
    }
}
