//! The users that a shared mount acts for. Each has a client of its own, and so its own cache of the master's answers.
//!
//! Nodes, drafts and the kernel's caches are shared. These rules keep them from showing a user what the master would
//! not:
//! - The kernel keeps no attributes and no listings, so it asks for each directory of a path, in the name of the
//!   caller. A node answers only the users to whom the master has just shown it. Names stay cached: a refused lookup
//!   would detach them for all users.
//! - Pages and backing files are reached only by an open, which the master must allow also if another user has the file
//!   open.
//! - A file that several users have open has a stable id, so that none of them is led to another file at its path.
//! - A handle acts for the user who has opened it. A draft is published for the user who has made its first change.

use super::editor::Editor;
use super::nodes::{Node, Stamp};
use super::saved::UserClient;
use super::versions::{Occasion, Standing};
use super::{Metadata, NodeId, OpenFlags, Vfs};
use crate::error::{Error, Result};
use citius_client::{AsyncClient, AsyncFile, Attributes, FileInfo, Status, connect_patiently, open_if_there};
use citius_wire::{ADMIN_USER, CLIENT_USER, User};
use parking_lot::Mutex;
use rustix::fs::FileType;
use rustix::io::Errno;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Root can read the token of the mount, so it has the rights of that. So has everybody on a mount that acts for
/// nobody.
pub(super) const ROOT_UID: u32 = 0;
/// Users with a client. A further one replaces the one that has been idle for the longest time.
pub(super) const USERS_MAX: usize = 256;
/// The caches of each user's client: about 8 MB of names, and mapped blocks.
const CACHED_NAMES_MAX: usize = 16 << 10;
const MAPPED_BLOCKS_MAX: usize = 64;
/// How long the role and groups of a user, or a refusal to act for one, are remembered.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(1);

/// A user of this host.
pub(super) struct Caller {
    pub(super) uid: u32,
    pub(super) client: AsyncClient,
    user: Mutex<Option<(Arc<User>, Instant)>>,
}

impl Caller {
    pub(super) fn new(uid: u32, client: AsyncClient) -> Arc<Self> {
        Arc::new(Self { uid, client, user: Mutex::default() })
    }
}

/// Locked before the nodes.
#[derive(Default)]
pub(super) struct Callers {
    /// With the time of the last call. The index is that of the saved copy.
    connected: Vec<(Arc<Caller>, Instant)>,
    refused: HashMap<u32, Instant>,
}

/// An answer of the master that has shown a node to a user.
pub(super) struct Viewer {
    uid: u32,
    asked_at: Stamp,
    changed_ns: u64,
    until: Instant,
}

impl Vfs {
    /// The same mount with the rights of a user of this host, if it [acts for its
    /// callers](super::Config::acts_for_callers).
    ///
    /// # Errors
    /// `EACCES` if the cluster does not let it act for that user; `EUSERS` if too many others have files open.
    pub async fn for_user(&self, uid: u32) -> Result<Self> {
        let caller = match self.connected(uid)? {
            Some(caller) => caller,
            None => self.add_caller(Caller::new(uid, Box::pin(self.connect(uid)).await?))?,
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

    pub(super) async fn connect(&self, uid: u32) -> Result<AsyncClient> {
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
            ..own.config().clone()
        };
        let connect = || AsyncClient::connect(own.endpoint(), config.clone());
        match connect_patiently(config.runtime, config.timeout, connect, citius_client::Error::is_absence).await {
            Err(error) if error.status() == Status::Unauthenticated => refuse(&error.to_string()),
            client => Ok(client?),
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

    /// The caller as a user of the cluster, unless that is a superuser. A master that knows no users restricts nobody.
    pub(super) async fn restricted_user(&self) -> Result<Option<Arc<User>>> {
        let known = self.caller.user.lock().clone().filter(|(_, asked)| self.age(*asked) < ANSWER_AGE_MAX);
        let (user, _) = match known {
            Some(known) => known,
            None => match Box::pin(self.client().whoami()).await {
                Err(error) if error.status() == Status::Unsupported => return Ok(None),
                user => self.caller.user.lock().insert((Arc::new(user?), self.now())).clone(),
            },
        };
        Ok(Some(user).filter(|user| !user.is_superuser()))
    }

    /// The master allows an empty change of attributes to the owner and to those who may write, and names them in its
    /// audit log.
    pub(super) async fn authorize_write(&self, path: &str) -> Result<()> {
        let is_checked = self.config.kernel_checks_modes && !self.config.acts_for_callers;
        if is_checked || self.restricted_user().await?.is_none() {
            return Ok(());
        }
        match Box::pin(self.client().set_attributes(path, Attributes::default())).await {
            Err(error) if error.status() != Status::NotFound => Err(Error::Failed(error)),
            _ => Ok(()),
        }
    }

    /// Waits for the new files of a directory that are being published after their close. Otherwise the question of
    /// another user would show all users a change of its time that no call explains.
    pub(super) async fn wait_for_closed_files(&self, directory: Option<NodeId>) {
        let Some(directory) = directory.filter(|_| self.config.acts_for_callers) else { return };
        let is_closed = |Node { record, is_closing, .. }: &&Node| {
            *is_closing && record.version.is_none() && record.place.as_ref().is_some_and(|place| place.0 == directory)
        };
        let closed: Vec<_> = self.nodes.lock().open().filter(is_closed).map(|node| Arc::clone(&node.content)).collect();
        for content in closed {
            drop(content.file.read().await);
        }
    }

    /// Takes the metadata that the master has shown to the caller.
    pub(super) fn observe(&self, node: &mut Node, info: &FileInfo, metadata: Metadata, asked_at: Stamp) {
        let permissions = |metadata: Metadata| (metadata.mode, metadata.uid, metadata.gid, metadata.has_acl);
        let is_overtaken = node.changed_at > asked_at && permissions(metadata) != permissions(node.record.metadata);
        node.observe(info, metadata);
        if self.config.acts_for_callers && !is_overtaken {
            let (uid, now, changed_ns) = (self.caller.uid, self.now(), node.record.metadata.changed_ns);
            node.viewers.retain(|viewer| viewer.uid != uid && now < viewer.until);
            node.viewers.push(Viewer { uid, asked_at, changed_ns, until: now + self.config.attribute_timeout });
        }
    }

    /// Whether that answer still holds. As in the kernel, writing a file does not end the one for its directory.
    pub(super) fn is_viewer(&self, node: &Node) -> bool {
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
    /// Whether the file is open, and acts for another user than the caller.
    pub(super) fn is_of_another_user(&self) -> Result<bool> {
        Ok(self.open.is_some() && self.record()?.file_uid != self.vfs.caller.uid)
    }

    /// Lets the open file act for the caller, unless it has changes.
    pub(super) fn adopt(&mut self) -> Result<()> {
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

    /// Tells the master the permissions of another user's new file, so that it can decide about the caller.
    pub(super) async fn announce_permissions(&mut self) -> Result<()> {
        if self.is_of_another_user()?
            && let Some(draft) = self.draft_if_any()
            && !Box::pin(draft.announce_attributes()).await?
        {
            Box::pin(self.publish()).await?;
        }
        Ok(())
    }

    /// Has the master allow an open that a draft would answer by itself, or whose writes another user might publish.
    pub(super) async fn authorize(&mut self, flags: OpenFlags) -> Result<()> {
        let (vfs, record, is_foreign) = (self.vfs, self.record()?, self.is_of_another_user()?);
        if !vfs.config.acts_for_callers || record.is_private && record.version.is_none() && !is_foreign {
            return Ok(());
        }
        let Some(path) = vfs.path((self.id, None)) else {
            // The master knows no permissions of a file without a name.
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
                Box::pin(self.share(file)).await?;
            }
        }
        self.adopt()
    }

    /// Lets the caller join another user's open file, if that is still the one at its path. `allowed` is the caller's
    /// own open of the path, which says nothing about the rights on any other content.
    async fn share(&mut self, allowed: Option<AsyncFile>) -> Result<()> {
        let vfs = self.vfs;
        let record = self.record()?;
        let Some(allowed) = allowed else {
            vfs.nodes.lock().note_missing(self.id);
            return Err(Errno::STALE.into());
        };
        // Otherwise no handle can be led to another file.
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
        // The other user may lose the right to read before the caller does.
        if let Some(open) = &mut *self.open
            && let Some(version) = open.tracked().version()
            && version.is(&allowed).await
        {
            open.tracked_mut().read_through(allowed);
        }
        Ok(())
    }

    /// Ties the open file to the file at its path, if its own user may read that. Even one with the same bytes may be
    /// another file, and from now on it is followed with the rights of any user.
    async fn identify_for_own_user(&mut self) -> Result<Standing> {
        let standing = self.revalidate(Occasion::Open).await?;
        let Some(open) = self.open.as_mut().filter(|_| standing == Standing::Current) else { return Ok(standing) };
        Box::pin(open.tracked_mut().identify()).await?;
        self.update_node();
        // The path may have got another file in between.
        self.revalidate(Occasion::Open).await
    }
}
