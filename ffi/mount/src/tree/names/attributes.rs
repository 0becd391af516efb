//! Lookups, metadata and extended attributes.

use crate::error::Result;
use crate::tree::files::versions::{Occasion, StatPurpose};
use crate::tree::handle::Handle;
use crate::tree::id::{NodeId, Stamp};
use crate::tree::metadata::{Entry, Metadata, MetadataChange, Sighting, now_ns};
use crate::tree::names::acls::AclKind;
use crate::tree::nodes::node::Node;
use crate::tree::nodes::tree::Nodes;
use crate::tree::saved::record::{Record, Stage};
use crate::tree::tables::path_locks::Access;
use crate::tree::vfs::Vfs;
use citius_client::{Attributes, EntryKind, FILE_BYTES_MAX, FileInfo, Persistence, none_if_missing};
use citius_wire::{SYMLINK_MODE, is_at_or_below};
use core::time::Duration;
use rustix::fs::{FileType, XattrFlags};
use rustix::io::Errno;

/// Only extended attributes with this prefix, and ACLs, are stored. The frequent queries of the kernel and `ls` for
/// other names are answered without a request.
const USER_PREFIX: &str = citius_wire::USER_ATTRIBUTE_PREFIX;
/// Extended attributes with this prefix show and control the cache. They are not listed, so that `cp` and similar tools
/// do not copy them.
const OWN_PREFIX: &str = "user.citius.";
const OWNER_READS_AND_WRITES: u32 = 0o600;

impl Vfs {
    /// Finds a name in a directory.
    pub async fn lookup(&self, parent: NodeId, name: &str) -> Result<Entry> {
        let ([path], _guard) = self.lock_names([(parent, Some(name))], Access::Use).await?;
        let entry = self.look_up_locked(parent, name, &path).await?;
        if entry.metadata.kind() != FileType::Directory {
            self.listings.note_file_lookup();
        }
        Ok(entry)
    }

    pub(crate) async fn look_up_locked(&self, parent: NodeId, name: &str, path: &str) -> Result<Entry> {
        if self.lease().is_free(path, self.lease_time()) {
            return self.enter(parent, name, None, Sighting::new(Stamp::MAX));
        }
        let is_ahead = self.is_ahead_of_master(path);
        let (known, asked_at) = {
            let mut nodes = self.nodes.lock();
            match nodes.child(parent, name).map(|node| &node.record) {
                Some(&Record { id, .. }) if is_ahead => return count_lookup(&mut nodes, id),
                Some(&Record { id, is_private: true, file_uid, .. }) if file_uid == self.caller.uid => {
                    return count_lookup(&mut nodes, id);
                }
                known => (known.map(|record| record.id), nodes.stamp),
            }
        };
        self.wait_for_closed_files(known).await;
        let (info, seen) = self.look_at(path, asked_at).await?;
        let is_read_in_another_version = |node: &&Node| {
            let is_other = node.record.version.zip(info.as_ref()).is_some_and(|(open, info)| open.key != info.version);
            node.record.handles > 0 && !node.record.has_editors && !node.record.is_private && is_other
        };
        let outdated =
            self.nodes.lock().child(parent, name).filter(is_read_in_another_version).map(|node| node.record.id);
        if let Some(node) = outdated {
            match self.edit(node).await?.revalidate(Occasion::Stat).await {
                // The users who have the old version open are denied access to the new one. Detach their node from the
                // name, so that the new version gets a separate node.
                Err(error) if error.errno() == Errno::ACCESS => self.nodes.lock().relocate(node, None),
                revalidated => revalidated.map(drop)?,
            }
        }
        let entry = self.enter(parent, name, info.as_ref(), seen)?;
        Ok(self.with_lease_of(path, entry, info, asked_at))
    }

    /// Finds or creates the node for a name, given its metadata `info` from the cluster, and increments the node's FUSE
    /// lookup count.
    pub(crate) fn enter(&self, parent: NodeId, name: &str, info: Option<&FileInfo>, seen: Sighting) -> Result<Entry> {
        let found = info.map(|info| (info, Metadata::of(info, &self.config)));
        let mut nodes = self.nodes.lock();
        if let Some(node) = nodes.child(parent, name) {
            let id = node.record.id;
            let kind = node.record.metadata.kind();
            let is_newer_here =
                node.record.is_private || node.changed_at > seen.asked_at && kind != FileType::Directory;
            match found.filter(|(_, metadata)| metadata.kind() == kind) {
                _ if is_newer_here => return count_lookup(&mut nodes, id),
                Some((info, metadata)) => {
                    nodes.update(id, |node| self.observe(node, info, metadata, seen))?;
                    return Ok(seen.date(count_lookup(&mut nodes, id)?));
                }
                None if info.is_none() => nodes.note_missing(id),
                None => nodes.relocate(id, None),
            }
        }
        let (info, metadata) = found.ok_or(Errno::NOENT)?;
        // A lease usually follows, and saying so now saves the node once less.
        let id = nodes.insert(parent, name, Record { metadata, was_leased: self.uses_leases(), ..Record::default() });
        nodes.update(id, |node| self.observe(node, info, metadata, seen))?;
        Ok(seen.date(nodes.get(id)?.entry()))
    }

    /// Returns the uid whose permissions the open file uses, or `None` if the file is not open. An `fstat` runs as this
    /// user. Its FUSE request carries no handle, and its caller may be a different user who was passed the descriptor.
    pub fn user_of_open(&self, id: NodeId) -> Option<u32> {
        self.nodes.lock().get(id).ok().filter(|node| node.record.handles > 0).map(|node| node.record.file_uid)
    }

    /// Returns the metadata of a node. For an open file, this is the metadata of the version that its handles read,
    /// which may not be the newest. It does reflect appends by other hosts.
    pub async fn metadata(&self, id: NodeId, purpose: StatPurpose) -> Result<Entry> {
        let ([path], _guard) = self.lock_paths([(id, None)], Access::Use).await;
        if self.nodes.lock().get(id)?.is_closing {
            drop(self.edit_even_if_queued(id).await?);
        }
        let is_ahead = path.as_ref().is_some_and(|path| self.is_ahead_of_master(path));
        let (record, is_observed, asked_at) = {
            let nodes = self.nodes.lock();
            let node = nodes.get(id)?;
            if let Some(entry) = self.leased_entry(node) {
                return Ok(entry);
            }
            if node.record.is_private || is_ahead || self.is_viewer(node) {
                node.note_time_shown();
                return Ok(node.entry());
            }
            let is_in_scratch = || path.as_ref().is_some_and(|path| self.is_known_scratch(path));
            if let Some(age) = self.age_of_recent_directory(node).filter(|_| is_in_scratch()) {
                return Ok(Entry { age, ..node.entry() });
            }
            (node.record.without_places(), node.source_of_times.is_some(), nodes.stamp)
        };
        if record.handles > 0 && (is_observed || path.is_none()) {
            return if record.has_editors { self.known_entry(id) } else { self.watch(id, purpose).await };
        }
        let Some(path) = path.or_else(|| self.last_path(id)) else { return self.known_entry(id) };
        self.wait_for_closed_files(Some(id)).await;
        let (info, seen) = match self.look_at(&path, asked_at).await {
            Err(error) if error.errno() == Errno::ACCESS && self.user_of_open(id).is_some() => {
                (None, Sighting::new(asked_at))
            }
            found => found?,
        };
        let kind = record.metadata.kind();
        let found = info.map(|info| (Metadata::of(&info, &self.config), info));
        let found = found.filter(|(metadata, _)| metadata.kind() == kind);
        let entry = self.nodes.lock().update(id, |node| {
            match &found {
                _ if node.changed_at > asked_at && kind != FileType::Directory => {}
                Some((metadata, info)) => self.observe(node, info, *metadata, seen),
                // The entry is gone. `ESTALE` makes the kernel look the path up again.
                None if node.record.handles == 0 => return Err(Errno::STALE),
                None => {}
            }
            Ok(seen.date(node.entry()))
        })??;
        Ok(self.with_lease_of(&path, entry, found.map(|(_, info)| info), asked_at))
    }

    /// Puts an entry under the lease that covers `info`, which a stat of `path` has just returned.
    fn with_lease_of(&self, path: &str, entry: Entry, info: Option<FileInfo>, asked_at: Stamp) -> Entry {
        let info = info.filter(|_| self.uses_leases());
        let Some((info, lease)) = info.and_then(|info| self.client().lease_of(path, &info).map(|lease| (info, lease)))
        else {
            return entry;
        };
        self.with_lease(entry, &info, &lease, asked_at)
    }

    /// The age of a directory's attributes, if the kernel could still have them, had this mount not changed its entries.
    /// It asks again after each such change. In a scratch directory the mount's own time of the change will do.
    fn age_of_recent_directory(&self, node: &Node) -> Option<Duration> {
        let is_shared = !self.config.acts_for_callers && node.record.metadata.kind() == FileType::Directory;
        Some(self.age(node.compared_at?)).filter(|age| is_shared && *age < self.config.attribute_timeout)
    }

    /// Changes a node's metadata. A truncation by path is published to the cluster at once. A truncation through a
    /// handle is published when the truncating process closes the file; see [`Write::author`](crate::tree::Write::author).
    pub async fn set_metadata(
        &self,
        id: NodeId,
        handle: Option<Handle>,
        author: Option<u64>,
        mut change: MetadataChange,
    ) -> Result<Entry> {
        if change.length.is_some_and(|length| length > FILE_BYTES_MAX) {
            return Err(Errno::FBIG.into());
        }
        let ([path], _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file =
            if change.length.is_some() { self.edit(id).await? } else { self.edit_even_if_queued(id).await? };
        let locks_out =
            change.mode.is_some_and(|mode| !mode & OWNER_READS_AND_WRITES != 0) && file.record()?.is_private;
        let is_foreign = file.is_of_another_user()?;
        let mut must_publish = false;
        if (change.uid.is_some() || change.gid.is_some() || locks_out) && self.restricted_user().await?.is_some() {
            // Ignore a chown to the uid or gid that `stat` already reports. `cp -a` and tar make such calls. The
            // reported id may be a placeholder for an owner or group whose name this host does not know, and must not
            // overwrite that name.
            let shown = file.record()?.metadata;
            (change.uid, change.gid) =
                (change.uid.filter(|id| *id != shown.uid), change.gid.filter(|id| *id != shown.gid));
            // Publish buffered writes before a chown or chmod that may take the caller's access away. Afterwards the
            // master might refuse the writes, and they would be lost.
            must_publish = change.uid.or(change.gid).is_some() || locks_out && file.record()?.version.is_some();
        }
        let mut attributes = change.to_attributes(&self.config)?;
        // A file that was only just created gets the current time anyway. A recorded one would add an attribute object
        // to its bucket.
        if change.is_touch && !file.was_queued && file.record()?.is_untouched() {
            (attributes.accessed, attributes.modified) = (None, None);
        }
        path.iter().for_each(|path| self.left_in_backlog.lock().note(path));
        let set_in_queue = |path: &String| self.write_back.queue.set_attributes(id.0, path, &attributes);
        let is_set_in_queue =
            file.was_queued && !must_publish && !is_foreign && path.as_ref().is_some_and(set_in_queue);
        if file.was_queued && !is_set_in_queue {
            drop(file);
            file = self.edit(id).await?;
        }
        if let Some(length) = change.length {
            file.truncate(handle, length).await?;
            change.modified_ns.get_or_insert_with(now_ns);
        }
        if must_publish || is_foreign && !attributes.is_empty() {
            file.publish().await?;
        }
        let path = match &*file.open {
            Some(open) if !is_foreign => open.tracked().path().map(str::to_owned),
            Some(_) => path,
            None => self.last_path(id),
        };
        let is_queued = match &path {
            Some(path) => is_set_in_queue || self.queue_attributes(id, path, &attributes).await?,
            None => false,
        };
        if !is_queued && !attributes.is_empty() && file.stage()? == Stage::Direct {
            self.wait_for_queue(id).await?;
        }
        match (file.draft_if_any().filter(|_| !is_foreign), path.filter(|_| !is_queued)) {
            (Some(draft), _) => draft.set_attributes(attributes).await?,
            (None, Some(path)) if !attributes.is_empty() => {
                let has_rights = attributes.has_rights();
                self.client().set_attributes(&path, attributes).await?;
                if has_rights {
                    self.write_back.queue.forget_rights(&path);
                }
            }
            (None, _) => {}
        }
        self.nodes.lock().change(id, |node| {
            change.apply(&mut node.record.metadata);
            // Setting the time counts as a write, so that the close publishes the file. `touch` relies on this.
            node.authors.extend(change.modified_ns.map(|_| author));
        })?;
        drop(file);
        self.nodes.lock().get(id).map(Node::entry)
    }

    /// The names of the extended attributes that users have set, and of the ACLs.
    pub async fn extended_names(&self, id: NodeId) -> Result<Vec<String>> {
        let mut names: Vec<_> = match self.extended_attributes(id).await {
            // Return an empty list instead of an error, because `ls -l` also asks about files that its user may not
            // read.
            Err(error) if error.errno() == Errno::ACCESS => Vec::new(),
            all => all?.into_iter().map(|(name, _)| name).collect(),
        };
        for (name, kind) in AclKind::NAMES {
            names.extend(self.acl_value(id, kind).await?.map(|_| name.to_owned()));
        }
        Ok(names)
    }

    async fn extended_attributes(&self, id: NodeId) -> Result<Vec<(String, Vec<u8>)>> {
        let ([Some(path)], _guard) = self.lock_paths([(id, None)], Access::Use).await else { return Ok(Vec::new()) };
        self.wait_for_path(&path).await?;
        Ok(self.client().extended_attributes(&path).await?)
    }

    /// Returns the value of an extended attribute. docs/mount.md lists the special attributes that the mount itself
    /// provides.
    pub async fn extended_attribute(&self, id: NodeId, name: &str) -> Result<Vec<u8>> {
        if let Some(kind) = AclKind::named(name) {
            return Ok(self.acl_value(id, kind).await?.ok_or(Errno::NODATA)?);
        }
        if !name.starts_with(USER_PREFIX) {
            return Err(Errno::OPNOTSUPP.into());
        }
        let Some(own) = name.strip_prefix(OWN_PREFIX) else {
            let found = self.extended_attributes(id).await?.into_iter().find(|(other, _)| other == name);
            return Ok(found.ok_or(Errno::NODATA)?.1);
        };
        let ([path], _guard) = self.lock_names([(id, None)], Access::Use).await?;
        if own == "location" {
            return Ok(format!("{} {path}", self.client().cluster().await?.cluster).into_bytes());
        }
        if own == "drafts" && id == NodeId::ROOT {
            return Ok(self.config.spool.saved_folder().ok_or(Errno::NODATA)?.as_os_str().as_encoded_bytes().to_vec());
        }
        if own == "queue_error" && id == NodeId::ROOT {
            return Ok(self.write_back.queue.failure().ok_or(Errno::NODATA)?.0.to_string().into_bytes());
        }
        let record = self.nodes.lock().get(id)?.record.clone();
        let number = match own {
            "pinned" => {
                let rules = self.client().cache_rules().await?;
                rules.iter().any(|rule| rule.is_pinned && is_at_or_below(&path, rule.path.trim_end_matches('/'))).into()
            }
            "passthrough" if id == NodeId::ROOT => self.config.kernel.can_pass_through().into(),
            "wants_write_back" => self.write_back.pace.lock().is_brisk().into(),
            "passthrough" => record.backing.is_some().into(),
            _ if record.metadata.kind() != FileType::RegularFile => return Err(Errno::NODATA.into()),
            "cached_bytes" | "persisted" if record.is_private => 0,
            "cached_bytes" => self.client().cached([path].into_iter()).await?.bytes,
            "persisted" => (self.client().stat(&path).await?.persistence == Persistence::Persisted).into(),
            _ => return Err(Errno::NODATA.into()),
        };
        Ok(number.to_string().into_bytes())
    }

    /// Sets an extended attribute, or removes it if `value` is `None`. A file that has never been published is
    /// published first.
    pub async fn set_extended_attribute(
        &self,
        id: NodeId,
        name: &str,
        value: Option<&[u8]>,
        flags: XattrFlags,
    ) -> Result<()> {
        if let Some(kind) = AclKind::named(name) {
            return self.set_acl(id, kind, value).await;
        }
        if !name.starts_with(USER_PREFIX) {
            return Err(Errno::OPNOTSUPP.into());
        }
        let ([path], _guard) = self.lock_names([(id, None)], Access::Use).await?;
        self.left_in_backlog.lock().note(&path);
        self.wait_for_queue(id).await?;
        let mut file = self.edit(id).await?;
        if file.is_new() {
            file.publish().await?;
        }
        // In a folder, this gives the file a new version.
        self.nodes.lock().change(id, |_| ())?;
        match (name.strip_prefix(OWN_PREFIX), value) {
            (Some("pinned"), Some(b"1")) => return Ok(self.client().pin(&path).await?),
            (Some("pinned"), Some(b"0") | None) => return Ok(self.client().unpin(&path).await?),
            (Some("pinned"), _) => return Err(Errno::INVAL.into()),
            (Some(_), _) => return Err(Errno::PERM.into()),
            (None, _) => {}
        }
        match self.client().extended_attributes(&path).await?.iter().any(|(other, _)| other == name) {
            true if flags.contains(XattrFlags::CREATE) => return Err(Errno::EXIST.into()),
            false if flags.contains(XattrFlags::REPLACE) || value.is_none() => return Err(Errno::NODATA.into()),
            _ => self.client().set_extended_attribute(&path, name, value).await?,
        }
        self.nodes.lock().change(id, |node| node.record.metadata.changed_ns = now_ns())
    }

    pub(crate) async fn stat_if_there(&self, path: &str) -> Result<Option<FileInfo>> {
        Ok(self.look_at(path, Stamp::MAX).await?.0)
    }

    /// As [`Self::stat_if_there`], for an answer that the kernel will cache.
    pub(crate) async fn look_at(&self, path: &str, asked_at: Stamp) -> Result<(Option<FileInfo>, Sighting)> {
        self.wait_for_path(path).await?;
        let (info, age) = none_if_missing(self.client().stat_with_age(path).await)?.unzip();
        let info = if path == self.config.root.as_str() { info } else { info.map(without_following) };
        Ok((info, Sighting { asked_at, age: age.unwrap_or_default() }))
    }
}

/// Converts the metadata of a symbolic link to describe the link itself, as `lstat` does. This is needed for
/// local-folder under-stores, where the cluster reports the metadata of the link's target.
pub(crate) fn without_following(info: FileInfo) -> FileInfo {
    let Some(link) = info.own.link.as_deref().copied() else { return info };
    let Attributes { owner, group, .. } = *info.attributes.clone().unwrap_or_default();
    let attributes =
        Attributes { owner, group, mode: Some(SYMLINK_MODE), modified: Some(link.modified), accessed: None };
    FileInfo {
        kind: EntryKind::File,
        length: link.length,
        attributes: Some(Box::new(attributes)),
        has_acl: false,
        ..info
    }
}

fn count_lookup(nodes: &mut Nodes, id: NodeId) -> Result<Entry> {
    nodes.update(id, |node| {
        node.record.lookups += 1;
        node.note_time_shown();
        node.entry()
    })
}
