//! The file system of a mount: its tables, and the paths of its nodes.

use crate::error::Result;
use crate::tree::call::NAME_BYTES_MAX;
use crate::tree::config::Config;
use crate::tree::id::NodeId;
use crate::tree::metadata::Entry;
use crate::tree::nodes::node::Node;
use crate::tree::nodes::tree::Nodes;
use crate::tree::saved::file::{SavedNodes, UserClient};
use crate::tree::tables::backlog::LeftInBacklog;
use crate::tree::tables::leases::Leases;
use crate::tree::tables::listings::Listings;
use crate::tree::tables::path_locks::{Access, PathGuard, PathLocks};
use crate::tree::tables::queue::WriteBack;
use crate::tree::tables::space::ScratchUsages;
use crate::tree::tables::users::{Caller, Callers, ROOT_UID};
use crate::tree::tables::write_lease::WriteLease;
use citius_client::{AsyncClient, CommitQueue, CreateOptions, Draft, SpoolSpace, TrackedFile};
use citius_wire::ClientId;
use core::time::Duration;
use parking_lot::Mutex;
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Instant;

/// A mounted file system, accessed with the permissions of one user. Any number of calls can be in flight, and each can
/// be cancelled. Cancelling a change to a file loses the file's unpublished writes. Calls that find or create a name
/// increment the node's FUSE lookup count, and [`Vfs::forget`] decrements it.
#[derive(Clone)]
pub struct Vfs {
    pub(crate) caller: Arc<Caller>,
    pub(crate) shared: Arc<Shared>,
}

impl core::ops::Deref for Vfs {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// The state that the users of a mount share.
pub struct Shared {
    pub(crate) root: Arc<Caller>,
    pub(crate) callers: Mutex<Callers>,
    pub(crate) config: Config,
    pub(crate) holder: ClientId,
    /// The cluster clients of the previous FUSE server process, whose unfinished writes must be aborted. Empty for a
    /// new mount.
    pub(crate) predecessors: Vec<UserClient>,
    pub(crate) nodes: Mutex<Nodes>,
    pub(crate) paths: PathLocks,
    pub(crate) listings: Listings,
    pub(crate) leases: Leases,
    pub(crate) write_back: WriteBack,
    pub(crate) left_in_backlog: Mutex<LeftInBacklog>,
    pub(crate) scratch_usages: Mutex<ScratchUsages>,
}

/// Names the target of a call: a node itself if the name is `None`, and otherwise the entry with that name in the
/// directory node.
pub(crate) type Target<'a> = (NodeId, Option<&'a str>);

impl Vfs {
    /// Starts a mount, or takes one over from a previous server process. `saved` is an in-memory file for the mount's
    /// state. It is empty for a new mount, and is handed from each server process to the next.
    ///
    /// # Errors
    /// If `saved` cannot be read, or was written by a release with another format.
    pub fn new(client: AsyncClient, config: Config, saved: File) -> io::Result<Self> {
        let (saved, left) = SavedNodes::open(saved, client.id())?;
        let backed: Vec<_> = left.records.iter().filter_map(|(_, record)| record.backing.map(|_| record.id)).collect();
        let own = left.header.map(|header| UserClient { uid: ROOT_UID, client: header.client });
        let lease = if config.writes_back && own.is_some() { WriteLease::inherited() } else { WriteLease::default() };
        let queue = CommitQueue::open(client.clone(), config.spool.clone())?;
        let queued = queue.files().iter().map(|file| file.draft).collect();
        let shared = Shared {
            holder: left.header.map_or(client.id(), |header| header.holder),
            predecessors: own.into_iter().chain(left.users).collect(),
            nodes: Mutex::new(Nodes::new(saved, left.records, left.dormant, &config.spool, queued)),
            paths: PathLocks::default(),
            listings: Listings::new(),
            leases: Leases::default(),
            write_back: WriteBack::new(queue, lease),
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

    pub(crate) fn client(&self) -> &AsyncClient {
        &self.caller.client
    }

    pub(crate) fn create_options(&self) -> CreateOptions {
        CreateOptions { write_type: self.config.write_type, ..CreateOptions::default() }
    }

    /// Starts a draft (a buffer of unpublished changes) for a file. The local storage that it uses counts against the
    /// per-user limit of `uid`, unless that user is root.
    pub(crate) fn new_draft(&self, file: TrackedFile, uid: u32) -> Draft {
        let mut draft = Draft::of_mount(file, self.config.write_type, self.config.spool.for_user(uid), self.holder);
        if draft.file().path().is_some_and(|path| self.is_temporary(path) && !self.is_known_scratch(path)) {
            draft.hold_back_temporary();
        }
        draft
    }

    /// Returns the paths of all scratch directories (cache-only mounts without an under-store). The list is empty if
    /// the master does not answer.
    pub(crate) async fn scratch_mounts(&self) -> Vec<String> {
        let mounts = self.client().mounts().await.unwrap_or_default();
        mounts.into_iter().filter(|mount| mount.scratch.is_some()).map(|mount| mount.path).collect()
    }

    pub(crate) fn is_in_any(&self, id: NodeId, directories: &[String]) -> bool {
        self.last_path(id).is_some_and(|path| directories.iter().any(|top| citius_wire::is_at_or_below(&path, top)))
    }

    pub(crate) fn now(&self) -> Instant {
        self.client().config().runtime.now()
    }

    pub(crate) fn age(&self, time: Instant) -> Duration {
        self.client().config().runtime.elapsed(time)
    }

    /// The path in the namespace; `None` if the node has no name.
    pub(crate) fn path(&self, (node, name): Target<'_>) -> Option<String> {
        let root = self.config.root.as_str().trim_end_matches('/');
        let below = self.nodes.lock().path(node)?;
        let is_root = root.is_empty() && below.is_empty();
        Some([root, &below, if name.is_some() || is_root { "/" } else { "" }, name.unwrap_or_default()].concat())
    }

    /// The best known path of a node: its current path, else the path that it had until a newer version replaced it,
    /// else the path to which another host moved it.
    pub(crate) fn last_path(&self, id: NodeId) -> Option<String> {
        self.path((id, None)).or_else(|| {
            let nodes = self.nodes.lock();
            let node = nodes.get(id).ok()?;
            let Some((parent, name)) = node.record.former_place.clone() else { return node.moved_to.clone() };
            drop(nodes);
            self.path((parent, Some(&name)))
        })
    }

    /// As `last_path`, but a deleted file gets a made-up path that no other mount uses.
    pub(crate) fn path_or_placeholder(&self, id: NodeId) -> String {
        self.last_path(id).unwrap_or_else(|| format!("/{}/{}", self.holder, id.0))
    }

    pub(crate) async fn lock_paths<const N: usize>(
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
    pub(crate) async fn lock_names<const N: usize>(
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
