//! POSIX ACLs as the extended attributes of Linux, and the permissions of new entries.
//!
//! ```text
//!  value: | version u32 | entry | entry | …        entry: | tag u16 | rights u16 | id u32 |        all little-endian
//! ```
//!
//! Budget: the kernel asks for an ACL in most checks of permissions. That costs a request only if `stat` has said that there is one.

use super::metadata::{PERMISSIONS, SET_GID, now_ns};
use super::path_locks::Access;
use super::{Accounts, Config, Metadata, MetadataChange, NewNode, NodeId, Vfs};
use crate::error::Result;
use citius_client::{Attributes, FileInfo, Status};
use citius_wire::{Acl, AclChange, AclEdit, AclEntry, AclTag, Permissions};
use rustix::fs::FileType;
use rustix::io::Errno;
use std::sync::Arc;
use std::time::Instant;

const VERSION: [u8; 4] = 2u32.to_le_bytes();
const OWNER: u8 = 1;
const USER: u8 = 2;
const OWNING_GROUP: u8 = 4;
const GROUP: u8 = 8;
const MASK: u8 = 0x10;
const OTHER: u8 = 0x20;
const NO_ID: u32 = u32::MAX;
/// A name that this host does not know gets one of these ids, so that getfacl shows its entry and setfacl keeps it.
const UNKNOWN_IDS: core::ops::Range<u32> = 4_200_000_000..4_290_000_000;
/// The bits of a mode that an ACL has too.
const RIGHTS: u32 = 0o777;

/// One of the two ACLs of a path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AclKind {
    Access,
    Default,
}

impl AclKind {
    pub(super) const NAMES: [(&str, Self); 2] =
        [("system.posix_acl_access", Self::Access), ("system.posix_acl_default", Self::Default)];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::NAMES.into_iter().find(|(own, _)| *own == name).map(|(_, kind)| kind)
    }
}

impl Vfs {
    /// The value of the extended attribute of an ACL.
    pub(super) async fn acl_value(&self, id: NodeId, kind: AclKind) -> Result<Option<Vec<u8>>> {
        if !self.nodes.lock().get(id)?.record.metadata.has_acl {
            return Ok(None);
        }
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        Ok(self.acl(id, kind).await?.map(|acl| encode(&acl, &self.config)))
    }

    /// Replaces an ACL, or removes it if `value` is `None`.
    pub(super) async fn set_acl(&self, id: NodeId, kind: AclKind, value: Option<&[u8]>) -> Result<()> {
        let ([path], guard) = self.lock_names([(id, None)], Access::Use).await?;
        let (old, shown) = (self.acl(id, kind).await?, self.nodes.lock().get(id)?.record.metadata);
        let new = match (value, kind) {
            (Some(value), _) => decode(value, old.as_ref(), &self.config).ok_or(Errno::INVAL)?,
            (None, _) if old.is_none() => return Ok(()),
            (None, AclKind::Access) => Acl::of_mode(shown.mode),
            (None, AclKind::Default) => Acl::default(),
        };
        let mode = if kind == AclKind::Access { shown.mode & !RIGHTS | new.mode() } else { shown.mode };
        if kind == AclKind::Access && old.is_none() && !new.is_extended() {
            // `cp -p` sets each mode this way.
            drop(guard);
            let chmod = MetadataChange { mode: Some(mode), ..MetadataChange::default() };
            return self.set_metadata(id, None, None, chmod).await.map(drop);
        }
        let mut file = self.edit(id).await?;
        file.publish().await?;
        let change = match kind {
            AclKind::Access => AclChange { access: replace_by(new), ..AclChange::default() },
            // A directory without a mode is open to all in the cluster, and must keep the mode that it shows here.
            AclKind::Default
                if self.client().stat(&path).await?.attributes.and_then(|it| it.mode).is_none() && !shown.has_acl =>
            {
                AclChange { access: replace_by(Acl::of_mode(mode)), default: replace_by(new) }
            }
            AclKind::Default => AclChange { default: replace_by(new), ..AclChange::default() },
        };
        self.client().change_acl(&path, change).await?;
        self.nodes.lock().change(id, |node| {
            node.record.metadata = Metadata { mode, has_acl: true, changed_ns: now_ns(), ..node.record.metadata };
            node.permissions = None;
        })
    }

    /// The metadata of a new entry, and the attributes that it must be given because the master would choose others.
    pub(super) async fn describe_new(&self, kind: FileType, new: &NewNode<'_>) -> Result<(Metadata, Attributes)> {
        let (config, parent) = (&self.config, self.nodes.lock().get(new.parent)?.record.metadata);
        let default = if kind == FileType::Symlink { None } else { self.acl(new.parent, AclKind::Default).await? };
        let mode = new.mode & default.as_ref().map_or(!new.umask, |acl| acl.mode() | !RIGHTS);
        let mut metadata = Metadata { has_acl: default.is_some(), ..parent.of_child(kind, &NewNode { mode, ..*new }) };
        let mut attributes = metadata.to_attributes(config);
        if default.is_some() {
            attributes.mode = Some(metadata.mode & PERMISSIONS);
        }
        if !config.acts_for_callers && attributes.owner.is_none() && attributes.group.is_none() {
            return Ok((metadata, attributes));
        }
        let group = config.groups.name(metadata.gid);
        match self.restricted_user().await? {
            Some(user) => {
                let is_inherited = parent.mode & SET_GID != 0;
                if !is_inherited && !user.is_in(&group) {
                    metadata.gid = config.groups.id(user.primary_group()).unwrap_or(config.groups.default_id());
                }
                let group = Some(group).filter(|it| !is_inherited && user.is_in(it) && it != user.primary_group());
                (attributes.owner, attributes.group) = (None, group);
            }
            // Otherwise it would have those of the root of its mount, where other users may write.
            None if config.acts_for_callers => {
                (attributes.owner, attributes.group) = (Some(config.users.name(metadata.uid)), Some(group));
                attributes.mode.get_or_insert(metadata.mode & PERMISSIONS);
            }
            None => {}
        }
        Ok((metadata, attributes))
    }

    /// Gives the copy of a file its ACL, and returns those of its attributes that the caller can give.
    pub(super) async fn copy_permissions(&self, source: FileInfo, parent: NodeId, to: &str) -> Result<Attributes> {
        let mut attributes = *source.attributes.unwrap_or_default();
        if source.has_acl || attributes.mode.is_some() && self.nodes.lock().get(parent)?.record.metadata.has_acl {
            let access = replace_by(self.client().permissions(&source.path).await?.access);
            self.client().change_acl(to, AclChange { access, ..AclChange::default() }).await?;
        }
        if (attributes.owner.is_some() || attributes.group.is_some())
            && let Some(user) = self.restricted_user().await?
        {
            (attributes.owner, attributes.group) = (None, attributes.group.filter(|group| user.is_in(group)));
        }
        Ok(attributes)
    }

    /// An ACL, if it says more than the mode. The caller has locked the path.
    async fn acl(&self, id: NodeId, kind: AclKind) -> Result<Option<Acl>> {
        let record = self.nodes.lock().get(id)?.record.clone();
        let is_new = record.is_private && record.version.is_none();
        let acl = match (kind, record.place) {
            _ if !record.metadata.has_acl => return Ok(None),
            (AclKind::Default, _) => self.permissions(id).await?.map(|it| it.default.clone()),
            (AclKind::Access, Some((parent, _))) if is_new => {
                self.permissions(parent).await?.map(|it| it.default.clone())
            }
            (AclKind::Access, _) => self.permissions(id).await?.map(|it| it.access.clone()),
        };
        Ok(match kind {
            AclKind::Access => acl.filter(Acl::is_extended).map(|acl| acl.with_mode(record.metadata.mode)),
            AclKind::Default => acl.filter(|acl| !acl.0.is_empty()),
        })
    }

    /// `None` if the node is no longer at its path.
    async fn permissions(&self, id: NodeId) -> Result<Option<Arc<Permissions>>> {
        let (known, changed_ns) =
            self.nodes.lock().get(id).map(|node| (node.permissions.clone(), node.record.metadata.changed_ns))?;
        let is_recent = |(_, asked): &(_, Instant)| asked.elapsed() < self.config.attribute_timeout;
        let Some(path) = self.path((id, None)).filter(|_| !known.as_ref().is_some_and(is_recent)) else {
            return Ok(known.map(|(permissions, _)| permissions));
        };
        let permissions = match Box::pin(self.client().permissions(&path)).await {
            Err(error) if error.status() == Status::NotFound => return Ok(None),
            permissions => Arc::new(permissions?),
        };
        // On other mounts the kernel keeps ACLs, for as long as attributes.
        self.nodes.lock().update(id, |node| {
            if self.config.acts_for_callers && node.record.metadata.changed_ns == changed_ns {
                node.permissions = Some((Arc::clone(&permissions), Instant::now()));
            }
            Some(permissions)
        })
    }
}

fn replace_by(acl: Acl) -> AclEdit {
    AclEdit { strip: true, remove: Vec::new(), set: acl.0 }
}

fn tag_and_id(tag: &AclTag, config: &Config) -> (u8, u32) {
    let unknown = |name| UNKNOWN_IDS.start + (NodeId::ROOT.of_child(name).0 % UNKNOWN_IDS.len() as u64) as u32;
    let id = |of: &dyn Accounts, name| of.id(name).filter(|id| *id != NO_ID).unwrap_or_else(|| unknown(name));
    match tag {
        AclTag::Owner => (OWNER, NO_ID),
        AclTag::User(name) => (USER, id(&*config.users, name.as_str())),
        AclTag::OwningGroup => (OWNING_GROUP, NO_ID),
        AclTag::Group(name) => (GROUP, id(&*config.groups, name.as_str())),
        AclTag::Mask => (MASK, NO_ID),
        AclTag::Other => (OTHER, NO_ID),
    }
}

fn encode(acl: &Acl, config: &Config) -> Vec<u8> {
    let mut entries: Vec<_> = acl.0.iter().map(|entry| (tag_and_id(&entry.tag, config), entry.rights)).collect();
    entries.sort_unstable();
    let words = entries.into_iter().flat_map(|((tag, id), rights)| [[tag, 0, rights, 0], id.to_le_bytes()]);
    [VERSION].into_iter().chain(words).flatten().collect()
}

/// Ids that `old` has keep their names.
fn decode(value: &[u8], old: Option<&Acl>, config: &Config) -> Option<Acl> {
    let (entries, []) = value.strip_prefix(&VERSION)?.as_chunks() else { return None };
    let entry = |&[tag, _, rights, _, id @ ..]: &[u8; 8]| {
        let id = u32::from_le_bytes(id);
        let known = old.and_then(|old| old.0.iter().find(|entry| tag_and_id(&entry.tag, config) == (tag, id)));
        let tag = match (known, tag) {
            (Some(known), _) => known.tag.clone(),
            (_, OWNER) => AclTag::Owner,
            (_, USER) => AclTag::User(config.users.name(id)),
            (_, OWNING_GROUP) => AclTag::OwningGroup,
            (_, GROUP) => AclTag::Group(config.groups.name(id)),
            (_, MASK) => AclTag::Mask,
            (_, OTHER) => AclTag::Other,
            _ => return None,
        };
        Some(AclEntry { tag, rights })
    };
    let mut entries = entries.iter().map(entry).collect::<Option<Vec<_>>>()?;
    entries.sort_by(|one, other| one.tag.cmp(&other.tag));
    Some(Acl(entries))
}
