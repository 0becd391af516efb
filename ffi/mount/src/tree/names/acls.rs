//! Exposes POSIX ACLs as Linux extended attributes, and computes the permissions of new files and directories.
//!
//! Expected cost: the kernel asks for the ACL in most permission checks. That costs a request to the master only if
//! `stat` has reported that the file has an ACL.

use crate::error::Result;
use crate::tree::call::NewNode;
use crate::tree::config::{Accounts, Config};
use crate::tree::id::NodeId;
use crate::tree::metadata::{Metadata, MetadataChange, PERMISSIONS, now_ns};
use crate::tree::tables::path_locks::Access;
use crate::tree::vfs::Vfs;
use citius_client::{Attributes, FileInfo, Status};
use citius_wire::{Acl, AclChange, AclEdit, AclTag, Permissions, SETGID};
use rustix::fs::FileType;
use rustix::io::Errno;
use std::sync::Arc;
use std::time::Instant;

const NO_ID: u32 = u32::MAX;
/// The numeric ids for users and groups that an ACL names but this host does not know. With such an id, `getfacl` can
/// show the entry and `setfacl` keeps it.
const UNKNOWN_IDS: core::ops::Range<u32> = 4_200_000_000..4_290_000_000;
/// The `rwx` bits for owner, group and others: the part of a mode that an ACL also expresses.
const RIGHTS: u32 = 0o777;
const GROUP_RIGHTS: u32 = 0o070;

/// One of the two ACLs of a path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AclKind {
    Access,
    Default,
}

impl AclKind {
    pub(crate) const NAMES: [(&str, Self); 2] =
        [("system.posix_acl_access", Self::Access), ("system.posix_acl_default", Self::Default)];

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::NAMES.into_iter().find(|(own, _)| *own == name).map(|(_, kind)| kind)
    }
}

impl Vfs {
    /// Returns a node's ACL, encoded as the value of its Linux extended attribute.
    pub(crate) async fn acl_value(&self, id: NodeId, kind: AclKind) -> Result<Option<Vec<u8>>> {
        if !self.nodes.lock().get(id)?.record.metadata.has_acl {
            return Ok(None);
        }
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        Ok(self.acl(id, kind).await?.map(|acl| acl.to_linux(|tag| id_of(tag, &self.config))))
    }

    /// Replaces an ACL, or removes it if `value` is `None`.
    pub(crate) async fn set_acl(&self, id: NodeId, kind: AclKind, value: Option<&[u8]>) -> Result<()> {
        let ([path], guard) = self.lock_names([(id, None)], Access::Use).await?;
        self.left_in_backlog.lock().note(&path);
        let old = self.acl(id, kind).await?;
        let shown = self.nodes.lock().get(id)?.record.metadata;
        let new = match (value, kind) {
            (Some(value), _) => decode(value, old.as_ref(), &self.config).ok_or(Errno::INVAL)?,
            (None, _) if old.is_none() => return Ok(()),
            (None, AclKind::Access) => Acl::of_mode(shown.mode),
            (None, AclKind::Default) => Acl::default(),
        };
        let mode = if kind == AclKind::Access { shown.mode & !RIGHTS | new.mode() } else { shown.mode };
        if kind == AclKind::Access && old.is_none() && !new.is_extended() {
            // The new ACL only has `rwx` bits for owner, group and others, so apply it as a chmod. This case is common,
            // because `cp -p` sets modes through ACLs.
            drop(guard);
            let chmod = MetadataChange { mode: Some(mode), ..MetadataChange::default() };
            return self.set_metadata(id, None, None, chmod).await.map(drop);
        }
        self.wait_for_queue(id).await?;
        let mut file = self.edit(id).await?;
        file.publish().await?;
        let change = match kind {
            AclKind::Access => AclChange { access: replace_by(new), ..AclChange::default() },
            // This directory has no stored mode, so the cluster treats it as open to all, although the mount shows a
            // narrower mode. Store the shown mode together with the default ACL. Otherwise the directory would appear
            // open to all after this change.
            AclKind::Default
                if self.client().stat(&path).await?.attributes.and_then(|set| set.mode).is_none() && !shown.has_acl =>
            {
                AclChange { access: replace_by(Acl::of_mode(mode)), default: replace_by(new) }
            }
            AclKind::Default => AclChange { default: replace_by(new), ..AclChange::default() },
        };
        self.client().change_acl(&path, change).await?;
        self.write_back.queue.forget_rights(&path);
        self.nodes.lock().change(id, |node| {
            node.record.metadata = Metadata { mode, has_acl: true, changed_ns: now_ns(), ..node.record.metadata };
            node.permissions = None;
        })
    }

    /// Returns the metadata of a new entry, and the attributes to set explicitly because the master's defaults would
    /// differ.
    pub(crate) async fn describe_new(
        &self,
        path: &str,
        kind: FileType,
        new: &NewNode<'_>,
    ) -> Result<(Metadata, Attributes)> {
        let config = &self.config;
        let parent = self.nodes.lock().get(new.parent)?.record.metadata;
        let default = if kind == FileType::Symlink { None } else { self.acl(new.parent, AclKind::Default).await? };
        let mode = new.mode & default.as_ref().map_or(!new.umask, |acl| acl.mode() | !RIGHTS);
        let mut metadata = Metadata { has_acl: default.is_some(), ..parent.of_child(kind, &NewNode { mode, ..*new }) };
        let mut attributes = metadata.to_attributes(config);
        if default.is_some() {
            attributes.mode = Some(metadata.mode & PERMISSIONS);
        }
        let may_inherit =
            config.acts_for_callers || parent.has_permissions && self.mount_has_permissions(new.parent, path).await?;
        if !may_inherit && attributes.owner.is_none() && attributes.group.is_none() {
            return Ok((metadata, attributes));
        }
        let group = config.groups.name(metadata.gid);
        match self.restricted_user().await? {
            Some(user) => {
                let is_inherited = parent.mode & SETGID != 0;
                if !is_inherited && !user.is_in(&group) {
                    metadata.gid = config.groups.id(user.primary_group()).unwrap_or(config.groups.default_id());
                }
                let group =
                    Some(group).filter(|group| !is_inherited && user.is_in(group) && group != user.primary_group());
                (attributes.owner, attributes.group) = (None, group);
            }
            // Set owner, group and mode explicitly. Otherwise the new entry would inherit them from its directory,
            // which might let other users write to the entry.
            None if may_inherit => {
                (attributes.owner, attributes.group) = (Some(config.users.name(metadata.uid)), Some(group));
                attributes.mode.get_or_insert(metadata.mode & PERMISSIONS);
            }
            None => {}
        }
        Ok((metadata, attributes))
    }

    /// Whether the under-store mount that contains `path` has default permissions, which apply to entries that have no
    /// permissions of their own. The answer is cached in the directory's node for the attribute timeout.
    async fn mount_has_permissions(&self, directory: NodeId, path: &str) -> Result<bool> {
        let known = self.nodes.lock().get(directory)?.mount_has_permissions;
        if let Some((answer, _)) = known.filter(|(_, asked)| self.age(*asked) < self.config.attribute_timeout) {
            return Ok(answer);
        }
        let asked = self.now();
        let mounts = self.client().mounts().await?;
        let mount = citius_client::mount_of(&mounts, path).ok_or(Errno::NOENT)?;
        let answer = mount.inherits_permissions
            || self.client().stat(&mount.path).await?.attributes.as_deref().is_some_and(Attributes::has_rights);
        self.nodes.lock().update(directory, |node| node.mount_has_permissions = Some((answer, asked))).map(|()| answer)
    }

    /// Works out the permissions for a copy of `source` in the directory `parent`. Returns the attributes of `source`
    /// that the caller is allowed to set, and the ACL to set on the copy, if it needs one.
    pub(crate) async fn permissions_of_copy(
        &self,
        source: FileInfo,
        parent: NodeId,
    ) -> Result<(Attributes, Option<AclChange>)> {
        let mut acl = None;
        let mut attributes = *source.attributes.unwrap_or_default();
        if source.has_acl || attributes.mode.is_some() && self.nodes.lock().get(parent)?.record.metadata.has_acl {
            let access = replace_by(self.client().permissions(&source.path).await?.access);
            acl = Some(AclChange { access, ..AclChange::default() });
        }
        self.keep_givable(&mut attributes).await.map(|()| (attributes, acl))
    }

    /// Returns permissions for a new file that are no wider than those in `metadata`. The group bits are kept only if
    /// the new file gets the same group and the old file has no ACL. Otherwise they could apply to additional users, so
    /// the group gets no more than the bits for others.
    pub(crate) async fn rights_like(&self, metadata: Metadata) -> Result<Attributes> {
        let mut rights = metadata.to_attributes(&self.config);
        self.keep_givable(&mut rights).await?;
        let mode = metadata.mode & PERMISSIONS;
        let of_group = if rights.group.is_some() && !metadata.has_acl { GROUP_RIGHTS } else { (mode & 0o7) << 3 };
        Ok(Attributes { mode: Some(mode & (!GROUP_RIGHTS | of_group)), ..rights })
    }

    /// Removes from `attributes` what the caller may not assign to a file: any owner, and a group that the caller is
    /// not a member of. For a superuser, nothing is removed.
    async fn keep_givable(&self, attributes: &mut Attributes) -> Result<()> {
        if (attributes.owner.is_some() || attributes.group.is_some())
            && let Some(user) = self.restricted_user().await?
        {
            attributes.owner = None;
            attributes.group.take_if(|group| !user.is_in(group));
        }
        Ok(())
    }

    /// Returns a node's access or default ACL. Returns `None` if it has none, or if the access ACL adds nothing to the
    /// mode. The caller must have locked the path.
    async fn acl(&self, id: NodeId, kind: AclKind) -> Result<Option<Acl>> {
        let record = self.nodes.lock().get(id)?.record.clone();
        let is_new = record.is_private && record.version.is_none();
        let acl = match (kind, record.place) {
            _ if !record.metadata.has_acl => return Ok(None),
            (AclKind::Default, _) => self.permissions(id).await?.map(|permissions| permissions.default.clone()),
            (AclKind::Access, Some((parent, _))) if is_new => {
                self.permissions(parent).await?.map(|permissions| permissions.default.clone())
            }
            (AclKind::Access, _) => self.permissions(id).await?.map(|permissions| permissions.access.clone()),
        };
        Ok(match kind {
            AclKind::Access => acl.filter(Acl::is_extended).map(|acl| acl.with_mode(record.metadata.mode)),
            AclKind::Default => acl.filter(|acl| !acl.0.is_empty()),
        })
    }

    /// Returns the permissions of a node. Uses the cached ones if they are recent, or if the node no longer has a path,
    /// as after an unlink. Returns `None` if the master does not find the path, or if there is neither a path nor a
    /// cached value.
    async fn permissions(&self, id: NodeId) -> Result<Option<Arc<Permissions>>> {
        let (known, changed_ns) =
            self.nodes.lock().get(id).map(|node| (node.permissions.clone(), node.record.metadata.changed_ns))?;
        let is_recent = |(_, asked): &(_, Instant)| self.age(*asked) < self.config.attribute_timeout;
        let Some(path) = self.path((id, None)).filter(|_| !known.as_ref().is_some_and(is_recent)) else {
            return Ok(known.map(|(permissions, _)| permissions));
        };
        let permissions = match self.client().permissions(&path).await {
            Err(error) if error.status() == Status::NotFound => return Ok(None),
            permissions => Arc::new(permissions?),
        };
        // Cache the ACLs only on a multi-user mount. On other mounts, the kernel caches them itself.
        self.nodes.lock().update(id, |node| {
            if self.config.acts_for_callers && node.record.metadata.changed_ns == changed_ns {
                node.permissions = Some((Arc::clone(&permissions), self.now()));
            }
            Some(permissions)
        })
    }
}

fn replace_by(acl: Acl) -> AclEdit {
    AclEdit { strip: true, remove: Vec::new(), set: acl.0 }
}

fn id_of(tag: &AclTag, config: &Config) -> u32 {
    let unknown = |name| UNKNOWN_IDS.start + (NodeId::ROOT.of_child(name).0 % UNKNOWN_IDS.len() as u64) as u32;
    let id = |of: &dyn Accounts, name| of.id(name).filter(|id| *id != NO_ID).unwrap_or_else(|| unknown(name));
    match tag {
        AclTag::User(name) => id(&*config.users, name.as_str()),
        AclTag::Group(name) => id(&*config.groups, name.as_str()),
        _ => NO_ID,
    }
}

/// Parses an ACL in Linux's xattr format. That format has numeric ids, but the cluster stores names. Each id is first
/// matched against the entries of the `old` ACL, which preserves the names that this host does not know.
fn decode(value: &[u8], old: Option<&Acl>, config: &Config) -> Option<Acl> {
    let with_id = |id| {
        old.into_iter()
            .flat_map(|old| &old.0)
            .map(|entry| entry.tag.clone())
            .filter(move |tag| id_of(tag, config) == id)
    };
    let user = |id| with_id(id).find_map(|tag| if let AclTag::User(name) = tag { Some(name) } else { None });
    let group = |id| with_id(id).find_map(|tag| if let AclTag::Group(name) = tag { Some(name) } else { None });
    Acl::from_linux(
        value,
        |id| user(id).unwrap_or_else(|| config.users.name(id)),
        |id| group(id).unwrap_or_else(|| config.groups.name(id)),
    )
}
