//! Supports multi-user mounts, which run each call with the permissions of the calling user. Each user has a separate
//! cluster client, and so a separate metadata cache.
//!
//! Nodes, unpublished writes and the kernel's caches are shared between users. These rules keep them from revealing
//! anything that the master would deny to a user:
//! - The kernel caches no attributes or listings, so it asks about each directory of a path on behalf of the caller. A
//!   node's cached metadata is given only to users whom the master has recently allowed to see it. Names do stay
//!   cached, because a refused lookup would detach them for all users.
//! - Cached pages and passthrough backing files can be reached only through an open, which the master must allow even
//!   if another user already has the file open.
//! - A file that several users have open is tracked by its stable id, not by its path, so that none of them gains
//!   access to a different file that later takes the path.
//! - A handle has the permissions of the user who opened it. Buffered changes are published as the user who made the
//!   first of them.

use crate::error::{Error, Result};
use crate::tree::files::editor::Editor;
use crate::tree::files::versions::{Occasion, Standing};
use crate::tree::handle::OpenFlags;
use crate::tree::id::NodeId;
use crate::tree::metadata::{Metadata, Sighting};
use crate::tree::nodes::node::{Node, Viewer};
use crate::tree::saved::file::{USERS_MAX, UserClient};
use crate::tree::tables::users::{Caller, ROOT_UID};
use crate::tree::vfs::Vfs;
use citius_client::{AsyncClient, AsyncFile, Attributes, FileInfo, Status, connect_patiently, open_if_there};
use citius_wire::{ADMIN_USER, CLIENT_USER, User};
use rustix::fs::FileType;
use rustix::io::Errno;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// The cache limits of each user's cluster client. A full metadata cache takes about 8 MB.
const CACHED_NAMES_MAX: usize = 16 << 10;
const MAPPED_BLOCKS_MAX: usize = 64;
/// How long the mount caches a user's role and groups, or the master's refusal to let the mount impersonate that user.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(1);

impl Vfs {
    /// Returns a view of this mount that runs calls with the permissions of the local user `uid`, if
    /// [`acts_for_callers`](crate::tree::Config::acts_for_callers) is set.
    ///
    /// # Errors
    /// `EACCES` if the cluster does not let the mount impersonate that user; `EUSERS` if too many other users have
    /// files open.
    pub async fn for_user(&self, uid: u32) -> Result<Self> {
        let caller = match self.connected(uid)? {
            Some(caller) => caller,
            None => self.add_caller(Caller::new(uid, self.connect(uid).await?))?,
        };
        Ok(Self { caller, shared: Arc::clone(&self.shared) })
    }

    fn connected(&self, uid: u32) -> Result<Option<Arc<Caller>>> {
        if uid == ROOT_UID || !self.config.acts_for_callers {
            return Ok(Some(Arc::clone(&self.root)));
        }
        let mut callers = self.callers.lock();
        if let Some((caller, used)) = callers.connected.iter_mut().find(|(caller, _)| caller.uid == uid) {
            *used = self.now();
            return Ok(Some(Arc::clone(caller)));
        }
        callers.refused.retain(|_, at| self.age(*at) < ANSWER_AGE_MAX);
        if callers.refused.contains_key(&uid) { Err(Errno::ACCESS.into()) } else { Ok(None) }
    }

    pub(crate) async fn connect(&self, uid: u32) -> Result<AsyncClient> {
        let name = self.config.users.name(uid);
        let own = &self.root.client;
        let refuse = |reason: &str| {
            self.callers.lock().refused.insert(uid, self.now());
            let text = format!("the mount cannot act for {name} (uid {uid}): {reason}");
            Err(citius_client::Error::new(Status::PermissionDenied, text).into())
        };
        if [ADMIN_USER, CLIENT_USER].contains(&&*name) {
            return refuse("that is the name of a built-in user of the cluster");
        }
        let config = citius_client::Config {
            acts_for: Some(name.clone()),
            cached_names_max: CACHED_NAMES_MAX,
            mapped_blocks_max: MAPPED_BLOCKS_MAX,
            stays_connected: false,
            ..own.config().clone()
        };
        let connect = || AsyncClient::connect(own.endpoint(), config.clone());
        match connect_patiently(config.runtime, config.timeout, connect, citius_client::Error::is_absence).await {
            Err(error) if error.status() == Status::Unauthenticated => refuse(&error.to_string()),
            client => Ok(client?.with_masters_of(own)),
        }
    }

    fn add_caller(&self, new: Arc<Caller>) -> Result<Arc<Caller>> {
        let connected = &mut self.callers.lock().connected;
        let mut nodes = self.nodes.lock();
        if let Some((first, _)) = connected.iter().find(|(caller, _)| caller.uid == new.uid) {
            return Ok(Arc::clone(first));
        }
        let mut index = connected.len();
        if index < USERS_MAX {
            connected.push((Arc::clone(&new), self.now()));
        } else {
            let busy: HashSet<_> =
                nodes.open().flat_map(|node| [node.record.file_uid, node.record.locks_uid]).collect();
            let is_idle = |caller: &Arc<Caller>| Arc::strong_count(caller) == 1 && !busy.contains(&caller.uid);
            let idle = (0..USERS_MAX).filter(|at| is_idle(&connected[*at].0));
            index = idle.min_by_key(|at| connected[*at].1).ok_or(Errno::USERS)?;
            connected[index] = (Arc::clone(&new), self.now());
        }
        nodes.saved().save_user(index, UserClient { uid: new.uid, client: new.client.id() });
        Ok(new)
    }

    /// Returns the caller's cluster user, or `None` for a superuser.
    pub(crate) async fn restricted_user(&self) -> Result<Option<Arc<User>>> {
        // Under a write lease, a change must not wait for the master. The answer is from the lease's beginning.
        let is_leased = self.lease().lease_number().is_some();
        let known = self.caller.user.lock().clone().filter(|(_, asked)| is_leased || self.age(*asked) < ANSWER_AGE_MAX);
        let (user, _) = match known {
            Some(known) => known,
            None => {
                let user = Arc::new(self.client().whoami().await?);
                self.caller.user.lock().insert((user, self.now())).clone()
            }
        };
        Ok(Some(user).filter(|user| !user.is_superuser()))
    }

    /// Checks that the caller may write a path, by sending an empty change of attributes. The master accepts it only
    /// from the owner and from users with write access, and records the caller in its audit log.
    pub(crate) async fn authorize_write(&self, path: &str) -> Result<()> {
        let is_checked = self.config.kernel_checks_modes && !self.config.acts_for_callers;
        if is_checked || self.restricted_user().await?.is_none() {
            return Ok(());
        }
        match self.client().set_attributes(path, Attributes::default()).await {
            Err(error) if error.status() != Status::NotFound => Err(Error::Failed(error)),
            _ => Ok(()),
        }
    }

    /// On a multi-user mount, waits until the just-closed new files of a directory are committed to the cluster. Each
    /// commit updates the directory's modification time. Without the wait, a caller could get the old time, and later
    /// see it change for no apparent reason when another user's lookup refreshes it.
    pub(crate) async fn wait_for_closed_files(&self, directory: Option<NodeId>) {
        let Some(directory) = directory.filter(|_| self.config.acts_for_callers) else { return };
        let is_closed = |Node { record, is_closing, .. }: &&Node| {
            *is_closing && record.version.is_none() && record.place.as_ref().is_some_and(|place| place.0 == directory)
        };
        let closed: Vec<_> = self.nodes.lock().open().filter(is_closed).map(|node| Arc::clone(&node.content)).collect();
        for content in closed {
            drop(content.file.read().await);
        }
    }

    /// Updates a node with metadata from the master, and records that the caller may see it.
    pub(crate) fn observe(&self, node: &mut Node, info: &FileInfo, metadata: Metadata, seen: Sighting) {
        let (now, asked_at, age) = (self.now(), seen.asked_at, seen.age.spent());
        let permissions = |metadata: Metadata| (metadata.mode, metadata.uid, metadata.gid, metadata.has_acl);
        let is_overtaken = node.changed_at > asked_at && permissions(metadata) != permissions(node.record.metadata);
        node.observe(info, metadata);
        node.observed_at = info.own.link.is_none().then_some(asked_at);
        node.compared_at = now.checked_sub(age);
        if self.config.acts_for_callers && !is_overtaken {
            let uid = self.caller.uid;
            let changed_ns = node.record.metadata.changed_ns;
            node.viewers.retain(|viewer| viewer.uid != uid && now < viewer.until);
            let until = now + self.config.attribute_timeout.saturating_sub(age);
            node.viewers.push(Viewer { uid, asked_at, changed_ns, until });
        }
    }

    /// Whether the node's cached metadata may still be shown to the caller. The master must have allowed that recently,
    /// and the node must be unchanged since. A directory counts as changed only if its ctime differs, so writing to a
    /// file in it does not count.
    pub(crate) fn is_viewer(&self, node: &Node) -> bool {
        let is_unchanged = |viewer: &Viewer| match node.record.metadata.kind() {
            FileType::Directory => node.record.metadata.changed_ns == viewer.changed_ns,
            _ => node.changed_at <= viewer.asked_at,
        };
        node.viewers
            .iter()
            .any(|viewer| viewer.uid == self.caller.uid && is_unchanged(viewer) && self.now() < viewer.until)
    }
}

fn is_refusal(error: &citius_client::Error) -> bool {
    matches!(error.status(), Status::PermissionDenied | Status::Unauthenticated)
}

impl Editor<'_> {
    /// Whether the file is open with the permissions of a user other than the caller.
    pub(crate) fn is_of_another_user(&self) -> Result<bool> {
        Ok(self.open.is_some() && self.record()?.file_uid != self.vfs.caller.uid)
    }

    /// On a multi-user mount, switches the open file to the caller's cluster client, and so to the caller's
    /// permissions. Does nothing if the file has unpublished changes.
    pub(crate) fn adopt(&mut self) -> Result<()> {
        let vfs = self.vfs;
        if let Some(open) = self.open.as_mut().filter(|open| vfs.config.acts_for_callers && !open.is_private()) {
            open.tracked_mut().switch_client(vfs.client());
            if let Some(draft) = open.draft_mut() {
                draft.switch_space(vfs.config.spool.for_user(vfs.caller.uid));
            }
            vfs.nodes.lock().update(self.id, |Node { record, .. }| {
                record.has_several_users |= record.handles > 0 && record.file_uid != vfs.caller.uid;
                record.file_uid = vfs.caller.uid;
            })?;
        }
        Ok(())
    }

    /// If the file is new and was created by another user, sends its permissions to the master. The master needs them
    /// to check whether the caller may access the file.
    pub(crate) async fn announce_permissions(&mut self) -> Result<()> {
        if self.is_of_another_user()?
            && let Some(draft) = self.draft_if_any()
            && !draft.announce_attributes().await?
        {
            self.publish().await?;
        }
        Ok(())
    }

    /// On a multi-user mount, asks the master whether the caller may open the file. An explicit check is needed in two
    /// cases: reads may be served from unpublished local content, and writes may be published as another user. In
    /// neither case would the master see a request from the caller.
    pub(crate) async fn authorize(&mut self, flags: OpenFlags) -> Result<()> {
        let vfs = self.vfs;
        let record = self.record()?;
        let is_foreign = self.is_of_another_user()?;
        if !vfs.config.acts_for_callers || record.is_private && record.version.is_none() && !is_foreign {
            return Ok(());
        }
        let Some(path) = vfs.path((self.id, None)) else {
            // The node no longer has a path, as after an unlink, so the master cannot check read access. Refuse the
            // open here if it is the kernel's retry after `ESTALE` and the file is open as another user. Root is
            // exempt.
            let is_refused = flags.is_retry() && is_foreign && vfs.caller.uid != ROOT_UID;
            return match vfs.last_path(self.id).filter(|_| flags.may_change()) {
                _ if is_refused => Err(Errno::ACCESS.into()),
                Some(path) => vfs.authorize_write(&path).await,
                None => Ok(()),
            };
        };
        self.announce_permissions().await?;
        if flags.may_change() {
            vfs.authorize_write(&path).await?;
        }
        if is_foreign || record.is_private || flags.is_retry() {
            let file = open_if_there(vfs.client(), &path).await?;
            if is_foreign && record.version.is_some() {
                self.share(file).await?;
            }
        }
        self.adopt()
    }

    /// Lets the caller share a file that another user has open, if that file is still at its path. `allowed` is the
    /// result of opening the path as the caller. It proves only that the caller may read the file that is at the path
    /// now.
    async fn share(&mut self, allowed: Option<AsyncFile>) -> Result<()> {
        let vfs = self.vfs;
        let record = self.record()?;
        let Some(allowed) = allowed else {
            vfs.nodes.lock().note_missing(self.id);
            return Err(Errno::STALE.into());
        };
        // Find out whether the open file is tracked only by its path. Such a file could later switch to a different
        // file at that path, so it needs a stable id before users share it.
        let stands_for_path = record.handles > 0 && record.stable_id.is_none() && record.backing.is_none();
        let standing = if stands_for_path {
            self.identify_for_own_user().await
        } else {
            self.adopt()?;
            self.revalidate(Occasion::Open).await
        };
        match standing {
            Ok(Standing::Current) => {}
            Ok(Standing::Replaced | Standing::Gone) => return Err(Errno::STALE.into()),
            Err(Error::Failed(error)) if stands_for_path && is_refusal(&error) => {
                vfs.nodes.lock().displace(self.id, Metadata::of(&allowed.info(), &vfs.config));
                return Err(Errno::STALE.into());
            }
            Err(error) => return Err(error),
        }
        // From now on, make all reads through `allowed`, which has the caller's permissions. The user who opened the
        // file first might lose read access while the caller still has it.
        if let Some(open) = &mut *self.open
            && let Some(version) = open.tracked().version()
            && version.is(&allowed).await
        {
            open.tracked_mut().read_through(allowed);
        }
        Ok(())
    }

    /// Ties the open file to the stable id (an id that survives renames) of the file now at its path.
    ///
    /// This first checks that the user who has the file open may read the file that is now at the path. That may be a
    /// different file, even if its bytes are equal. Without the check, the user could read later versions of a
    /// forbidden file, because the mount may fetch them with other users' permissions.
    async fn identify_for_own_user(&mut self) -> Result<Standing> {
        let standing = self.revalidate(Occasion::Open).await?;
        let Some(open) = self.open.as_mut().filter(|_| standing == Standing::Current) else { return Ok(standing) };
        open.tracked_mut().identify().await?;
        self.update_node();
        // Check again, because another file may have taken the path before `identify` fetched the stable id.
        self.revalidate(Occasion::Open).await
    }
}
