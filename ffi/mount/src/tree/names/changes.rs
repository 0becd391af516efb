//! Calls that create, remove and move names.

use crate::error::{Error, Result};
use crate::tree::call::{Call, NewNode};
use crate::tree::files::editor::Editor;
use crate::tree::files::takeover::NameChange;
use crate::tree::files::writes::exists_if_busy;
use crate::tree::id::NodeId;
use crate::tree::metadata::{Entry, Metadata, now_ns};
use crate::tree::nodes::tree::Nodes;
use crate::tree::tables::path_locks::Access;
use crate::tree::vfs::Vfs;
use citius_client::{
    AsyncFile, Attributes, CopyTarget, EntryKind, Loss, PathChange, Persistence, Status, WriteTerms, WriteType,
};
use citius_rpc::Deadline;
use citius_wire::is_at_or_below;
use core::time::Duration;
use rustix::fs::FileType;
use rustix::io::Errno;

/// Before an open file is deleted, it is copied to local storage so that it stays readable. Up to this length, the copy
/// takes a round trip or two and has no time limit. `link` uses the same limit for copying through the cache.
const QUICK_COPY_BYTES_MAX: u64 = 16 << 20;
/// How long a delete waits for a large, uncached open file to be copied to local storage. It is short because the
/// kernel keeps the directory locked meanwhile.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(1);

/// A directory entry, given as the parent's node and the entry's name.
type Name<'a> = (NodeId, &'a str);

/// An open file whose path is being changed by a rename.
struct MovedFile {
    id: NodeId,
    path: String,
    /// Whether the open version is the current version at the old path.
    is_current: bool,
}

/// The state of the target of a rename, as this mount knows it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    MustBeFree,
    /// This mount has seen an entry there, which the rename replaces.
    Seen,
    /// The name seemed to be free. If it is not, the rename replaces the entry only after a check of that answer.
    Unseen,
}

impl Vfs {
    /// Creates a directory.
    pub async fn mkdir(&self, new: NewNode<'_>, call: Call) -> Result<Entry> {
        let ([path], _guard) = self.lock_names([(new.parent, Some(new.name))], Access::Use).await?;
        let (metadata, attributes) = self.describe_new(&path, FileType::Directory, &new).await?;
        let change = self.name_change(new.parent, call);
        if self.queue_mkdir((new.parent, &path), &attributes, &change).await? {
            let id = self.insert_new(&new, metadata)?;
            let mut nodes = self.nodes.lock();
            let of_parent = nodes.get(new.parent)?.mount_has_permissions;
            return nodes.update(id, |node| {
                node.mount_has_permissions = of_parent;
                node.entry()
            });
        }
        self.begin_change(&[&path]).await?;
        match change.execute(0, PathChange::Mkdir { path: &path, parents: false, attributes: &attributes }, &path).await
        {
            Err(made) if made.status() == Status::AlreadyExists && change.was_queued() => {}
            made => made.map_err(exists_if_busy)?,
        }
        self.note_new_directory(&path);
        self.finish_new((new.parent, new.name), &path).await
    }

    /// Creates a symbolic link, stored as a file with the mode `S_IFLNK` whose content is the target. In a local-folder
    /// under-store it becomes a real symbolic link.
    pub async fn symlink(&self, new: NewNode<'_>, target: &[u8], call: Call) -> Result<Entry> {
        let ([path], _guard) = self.lock_names([(new.parent, Some(new.name))], Access::Use).await?;
        let (_, attributes) = self.describe_new(&path, FileType::Symlink, &NewNode { mode: 0o777, ..new }).await?;
        self.begin_change(&[&path]).await?;
        self.write_link(&path, target, attributes, &self.name_change(new.parent, call)).await?;
        self.finish_new((new.parent, new.name), &path).await
    }

    async fn write_link(
        &self,
        path: &str,
        target: &[u8],
        attributes: Attributes,
        change: &NameChange<'_>,
    ) -> Result<()> {
        if !change.is_written().await? {
            let mut draft = self.new_file(path);
            draft.create_exclusively().await.map_err(exists_if_busy)?;
            draft.set_attributes(attributes).await?;
            draft.write(target, None).await?;
            draft.publish_with(|write, _| change.note_write(write)).await.map_err(exists_if_busy)?;
        }
        Ok(())
    }

    /// The target of a symbolic link.
    pub async fn read_link(&self, id: NodeId) -> Result<Vec<u8>> {
        let ([Some(path)], _guard) = self.lock_paths([(id, None)], Access::Use).await else {
            return Err(Errno::STALE.into());
        };
        let is_real = async || Ok::<_, Error>(self.stat_if_there(&path).await?.ok_or(Errno::STALE)?.own.link.is_some());
        if !is_real().await? {
            let target = self.read_link_file(&path).await;
            // Citius stores a new link as a plain file that contains the target. Persisting it to a local-folder
            // under-store turns it into a real symbolic link. If that has just happened, the read above followed the
            // link and may have failed. So after a failure, check again.
            if target.is_ok() || !is_real().await? {
                return target;
            }
        }
        Ok(self.client().link_target(&path).await?.ok_or(Errno::STALE)?.into_bytes())
    }

    async fn read_link_file(&self, path: &str) -> Result<Vec<u8>> {
        let file = self.client().open(path).await?;
        if Metadata::of(&file.info(), &self.config).kind() != FileType::Symlink {
            return Err(Errno::STALE.into());
        }
        Ok(file.read_link().await?.into())
    }

    /// Gives a file a second name, which must not exist yet. This is atomic across hosts. A closed file in a
    /// local-folder under-store gets a real hard link if possible; any other file is copied. Both names are reported as
    /// one inode, and neither can be changed in place while both exist.
    pub async fn link(&self, id: NodeId, (parent, name): Name<'_>, call: Call) -> Result<Entry> {
        let ([from, to], _guard) = self.lock_names([(id, None), (parent, Some(name))], Access::Use).await?;
        self.begin_change(&[&to]).await?;
        let mut file = self.edit(id).await?;
        file.publish_for_new_name().await?;
        let change = self.name_change(parent, call);
        let found = self.stat_if_there(&from).await?.ok_or(Errno::NOENT)?;
        if found.own.link.is_some() {
            let target = self.client().link_target(&from).await?.ok_or(Errno::STALE)?;
            let (attributes, _) = self.permissions_of_copy(found, parent).await?;
            self.write_link(&to, target.as_bytes(), attributes, &change).await?;
            return self.finish_new((parent, name), &to).await;
        }
        // If the file is open, copy it instead of making a real hard link. In a local-folder under-store, adding or
        // removing a hard link changes the file's version. Readers of the old version can continue only as long as the
        // leading master remembers that change. But a copy would not count as a link of the file's other real names.
        let may_link = found.own.mode.is_some() && (file.record()?.handles == 0 || found.own.has_other_names);
        let version = if may_link && self.link_in_folder([&from, &to], &change).await? {
            self.client().stat(&from).await?.version
        } else {
            let source = self.client().open(&from).await?;
            self.copy_as_link((id, &source), (parent, &to), &change).await?;
            // Only warn on failure: the link exists by now, and a program that uses it as a lock must see success.
            if let Err(error) = self.client().copy_extended_attributes(&from, &to).await {
                tracing::warn!(%error, "a link lacks extended attributes of its file");
            }
            source.info().version
        };
        drop(file);
        self.nodes.lock().change(id, |node| node.record.metadata.changed_ns = now_ns())?;
        let copy = self.finish_new((parent, name), &to).await?;
        let mut nodes = self.nodes.lock();
        if nodes.get(id)?.record.writers > 0 {
            nodes.update(id, |node| node.linked_as = Some(copy.node))?;
            nodes.update(copy.node, |node| node.linked_as = Some(id))?;
        }
        match nodes.get(copy.node)?.source_of_times {
            Some((of_copy, _)) => nodes.join_as_links((id, version), (copy.node, of_copy)),
            None => Ok(copy),
        }
    }

    /// Tries to make a real hard link. Returns false if the file must be copied instead.
    async fn link_in_folder(&self, [from, to]: [&str; 2], change: &NameChange<'_>) -> Result<bool> {
        if change.is_written().await? {
            return Ok(false);
        }
        match change.execute(0, PathChange::Link { from, to }, to).await {
            Err(refusal) if refusal.status() == Status::Unsupported => Ok(false),
            linked => linked.map(|()| true).map_err(exists_if_busy),
        }
    }

    async fn copy_as_link(
        &self,
        (id, source): (NodeId, &AsyncFile),
        (parent, to): (NodeId, &str),
        change: &NameChange<'_>,
    ) -> Result<()> {
        let (attributes, acl) = self.permissions_of_copy(source.info(), parent).await?;
        if change.is_written().await? {
            return Ok(());
        }
        let note = |write| change.note_write(write);
        let terms = WriteTerms { link_of: Some(source.path().to_string()), ..attributes.into() };
        let mut target = CopyTarget::new(to, self.create_options(), &terms);
        target.acl = acl.as_ref();
        target.on_create = &note;
        // Copy from the cache only if this mount wrote the file. Another program's object may have an encryption key,
        // which only a server-side copy keeps.
        let is_written_here = self.nodes.lock().get(id)?.written_by != 0;
        let copied = if is_written_here && source.is_in_bucket() && source.len() <= QUICK_COPY_BYTES_MAX {
            self.client().copy_from_cache(source, target).await
        } else {
            self.client().copy_to(source, target, |_| true).await
        };
        copied.map(drop).map_err(exists_if_busy)
    }

    /// Deletes a file or an empty directory. An open file stays usable through a local copy and through cached data.
    pub async fn remove(&self, (parent, name): Name<'_>, call: Call) -> Result<()> {
        let ([path], _guard) = self.lock_names([(parent, Some(name))], Access::Change).await?;
        self.check_earlier_read(&path, None).await?;
        let change = self.name_change(parent, call);
        if self.queue_delete((parent, name), &path, &change).await? {
            return self.finish_removal((parent, name), None).await;
        }
        self.note_change(&path);
        self.wait_for_stores(&[&path]).await?;
        let victim = self.prepare_removal((parent, name), &path, &change).await?;
        let is_new = victim.as_ref().is_some_and(Editor::is_new);
        match change.execute(0, PathChange::Delete { path: &path, recursive: false }, &path).await {
            Err(missing) if missing.status() == Status::NotFound && (is_new || change.was_queued()) => {}
            deleted => deleted?,
        }
        self.finish_removal((parent, name), victim).await
    }

    /// Renames a file or directory. Open files at or below it are published first, and stay open. A file that was just
    /// added to the write-back queue may be renamed within the queue instead.
    pub async fn rename(&self, from: Name<'_>, to: Name<'_>, overwrite: bool, call: Call) -> Result<()> {
        let ([old, new], guard) = self.lock_names([(from.0, Some(from.1)), (to.0, Some(to.1))], Access::Change).await?;
        let may_stay_queued = from.0 == to.0 && !call.is_resent && self.has_no_other_nodes([from, to]);
        if may_stay_queued && let Some(id) = self.rename_queued(from, [&old, &new]) {
            return self.move_node(id, [from, to], call);
        }
        let replaced = self.nodes.lock().child(to.0, to.1).and_then(|node| node.compared_at.and(Some(node.record.id)));
        for (path, replaced) in [(&old, None)].into_iter().chain(overwrite.then_some((&new, replaced))) {
            self.check_earlier_read(path, replaced).await?;
        }
        self.begin_change(&[&old, &new]).await?;
        let target = match replaced {
            _ if !overwrite => Target::MustBeFree,
            Some(_) => Target::Seen,
            None => Target::Unseen,
        };
        self.rename_locked([from, to], [&old, &new], target, call).await?;
        drop(guard);
        let is_directory =
            self.nodes.lock().child(to.0, to.1).is_some_and(|node| node.record.metadata.kind() == FileType::Directory);
        if is_directory { self.upload_renamed([&old, &new]).await } else { Ok(()) }
    }

    async fn rename_locked(
        &self,
        [from, to]: [Name<'_>; 2],
        [old, new]: [&str; 2],
        target: Target,
        call: Call,
    ) -> Result<()> {
        let source = self.nodes.lock().child(from.0, from.1).map(|node| node.entry());
        let Some(source) = source else {
            let is_done = self.nodes.lock().child(to.0, to.1).is_some_and(|node| node.record.renamed_by == call.id);
            return if is_done { Ok(()) } else { Err(Errno::NOENT.into()) };
        };
        self.edit(source.node).await?.publish_for_new_name().await?;
        let change = self.name_change(from.0, call);
        let moved = self.prepare_move([old, new], &change).await?;
        let victim = self.prepare_removal(to, new, &change).await?;
        let is_directory = source.metadata.kind() == FileType::Directory;
        self.rename_in_cluster(&change, [old, new], is_directory, target).await?;
        self.finish_removal(to, victim).await?;
        self.follow_move(moved).await;
        self.move_node(source.node, [from, to], call)
    }

    /// Whether a rename affects only its source node: the destination has no node, and no older version is open under
    /// either name.
    fn has_no_other_nodes(&self, names @ [_, to]: [Name<'_>; 2]) -> bool {
        let nodes = self.nodes.lock();
        nodes.child(to.0, to.1).is_none() && names.into_iter().all(|name| nodes.older_versions(name).is_empty())
    }

    fn move_node(&self, id: NodeId, [from, to]: [Name<'_>; 2], call: Call) -> Result<()> {
        let mut nodes = self.nodes.lock();
        let older = nodes.older_versions(from);
        note_move(&mut nodes, (id, older), [from, to], call)?;
        nodes.relocate(id, Some((to.0, to.1.to_owned())));
        Ok(())
    }

    /// Swaps two files or directories. Their open files are published first, and stay open.
    pub async fn exchange(&self, names: [Name<'_>; 2], call: Call) -> Result<()> {
        let ([one, other], _guard) =
            self.lock_names(names.map(|(parent, name)| (parent, Some(name))), Access::Change).await?;
        self.begin_change(&[&one, &other]).await?;
        let [one, other] = [one.as_str(), other.as_str()];
        let found =
            |(parent, name)| self.nodes.lock().child(parent, name).map(|node| (node.record.id, node.record.renamed_by));
        let [Some((first, renamed_by)), Some((second, _))] = names.map(found) else { return Err(Errno::NOENT.into()) };
        if renamed_by == call.id {
            return Ok(());
        }
        for id in [first, second] {
            self.edit(id).await?.publish_for_new_name().await?;
        }
        let change = self.name_change(names[0].0, call);
        let mut moved = self.prepare_move([one, other], &change).await?;
        moved.extend(self.prepare_move([other, one], &change).await?);
        if !change.has_reached(0) {
            self.upload_temporary([one, other]).await?;
        }
        change.execute(0, PathChange::Exchange(one, other), one).await?;
        self.follow_move(moved).await;
        let mut nodes = self.nodes.lock();
        let [older_first, older_second] = names.map(|name| nodes.older_versions(name));
        note_move(&mut nodes, (first, older_first), names, call)?;
        note_move(&mut nodes, (second, older_second), [names[1], names[0]], call)?;
        nodes.swap_places(first, second);
        Ok(())
    }

    /// Publishes the open files at and below a path that is about to be renamed, and returns them with their new paths.
    async fn prepare_move(&self, [old, new]: [&str; 2], change: &NameChange<'_>) -> Result<Vec<MovedFile>> {
        let mut moved = Vec::new();
        for (id, path) in self.open_at_or_below(old) {
            let mut is_current = self.path((id, None)).is_some();
            if is_current {
                let mut file = self.edit(id).await?;
                file.publish().await?;
                is_current = change.has_reached(0) || matches!(file.opened()?.newer_version().await, Ok(None));
            }
            moved.push(MovedFile { id, path: format!("{new}{}", &path[old.len()..]), is_current });
        }
        Ok(moved)
    }

    async fn follow_move(&self, moved: Vec<MovedFile>) {
        for MovedFile { id, path, is_current } in moved {
            // Skip files that were closed during the rename. The rename's path locks normally prevent that, but they do
            // not cover a node that is open on an old, replaced version of a file.
            if let Ok(mut file) = self.edit(id).await
                && let Ok(tracked) = file.tracked()
            {
                tracked.follow_rename(path, is_current).await;
            }
        }
    }

    async fn rename_in_cluster(
        &self,
        change: &NameChange<'_>,
        [old, new]: [&str; 2],
        is_directory: bool,
        target: Target,
    ) -> Result<()> {
        // A file that keeps a temporary name stays held back.
        let is_held_back = self.is_temporary(new) && self.client().can_hold_back(new).await?;
        let write_type = if is_held_back { WriteType::AsyncThrough } else { self.config.write_type };
        let rename = |step, overwrite| {
            change.execute_as(step, PathChange::Rename { from: old, to: new, overwrite }, old, write_type)
        };
        if !change.has_reached(1) {
            let refusal = match rename(0, target == Target::Seen).await {
                Err(error) if error.status() == Status::AlreadyExists && target != Target::MustBeFree => error,
                renamed => return Ok(renamed?),
            };
            if !is_directory {
                // The process was told that the target is missing.
                self.check_loss(new, Loss::REPLACED).await?;
            } else if self.client().stat(new).await?.kind != EntryKind::Directory {
                return Err(refusal.into());
            }
        }
        // POSIX lets a directory replace an empty one.
        if is_directory && !change.has_reached(2) {
            change.execute(1, PathChange::Delete { path: new, recursive: false }, new).await?;
        }
        Ok(rename(2, !is_directory).await?)
    }

    /// Prepares for a change that bypasses the write-back queue. It drops the queue's cached listings at and below
    /// `paths`, and waits until the queued changes of their under-stores are sent.
    async fn begin_change(&self, paths: &[&str]) -> Result<()> {
        for path in paths {
            self.note_change(path);
            self.lease().forget_tree(path);
        }
        self.wait_for_stores(paths).await
    }

    async fn finish_new(&self, (parent, name): Name<'_>, path: &str) -> Result<Entry> {
        self.nodes.lock().change(parent, |parent| parent.record.metadata.touch())?;
        self.look_up_locked(parent, name, path).await
    }

    /// Returns the open files at or below a path, including nodes that still read an older version.
    fn open_at_or_below(&self, top: &str) -> Vec<(NodeId, String)> {
        let open: Vec<_> = self.nodes.lock().open().map(|node| node.record.id).collect();
        let named = open.into_iter().filter_map(|id| Some((id, self.last_path(id)?)));
        named.filter(|(_, path)| is_at_or_below(path, top)).collect()
    }

    async fn prepare_removal(
        &self,
        (parent, name): Name<'_>,
        path: &str,
        change: &NameChange<'_>,
    ) -> Result<Option<Editor<'_>>> {
        let Some(entry) = self.nodes.lock().child(parent, name).map(|node| node.entry()) else { return Ok(None) };
        let is_draft = |(id, _): &(NodeId, _)| self.nodes.lock().get(*id).is_ok_and(|node| node.record.is_private);
        if entry.metadata.kind() == FileType::Directory && self.open_at_or_below(path).iter().any(is_draft) {
            return Err(Errno::NOTEMPTY.into());
        }
        let mut file = self.edit(entry.node).await?;
        if file.has_left().await? {
            // The open file is no longer at this path, so this removal normally does not affect it. But if the call was
            // resent after a restart, the previous server process may have deleted the file for this same call. In that
            // case return the file, so that the caller marks it as deleted.
            let is_gone = file.tracked()?.path().is_none();
            return Ok((change.has_reached(0) && is_gone).then_some(file));
        }
        file.announce_permissions().await?;
        if file.record()?.backing.is_none() && file.open.is_some() {
            // Copy the open file to local storage so that it stays readable. Lack of space must not prevent a delete,
            // so a failed copy is not an error. Later reads report the missing bytes.
            let record = file.record()?;
            if file.keep_content(path).await.is_err() && record.writers == 0 && !record.is_private {
                // Drop the incomplete local copy. It could not survive a server restart, so keeping it would make an
                // upgrade of the mount wait until the file is closed.
                file.drop_draft();
            }
            file.update_node();
        }
        Ok(Some(file))
    }

    /// The path of a hard link that was made while a file was open for writing. If the file loses its own name, its
    /// writers go on with that one.
    fn heir_of(&self, id: NodeId) -> Option<String> {
        let nodes = self.nodes.lock();
        let link = nodes.get(id).ok().filter(|node| node.record.writers > 0)?.linked_as?;
        // A later file of the same name can have the same node id.
        let is_same_file = nodes.get(link).ok()?.linked_as == Some(id);
        drop(nodes);
        self.path((link, None)).filter(|_| is_same_file)
    }

    /// Fails with `EOPNOTSUPP` while an open file has a second name that it got on this mount. The cluster would refuse the
    /// change only at the close, whose error many programs ignore.
    pub(crate) fn check_not_linked(&self, id: NodeId) -> Result<()> {
        let Some(link) = self.heir_of(id) else { return Ok(()) };
        let Some(path) = self.path((id, None)) else { return Ok(()) };
        let reason =
            format!("{path} cannot be changed in place, because the change would not reach its hard link {link}");
        Err(Error::Explained(Errno::OPNOTSUPP, reason))
    }

    async fn finish_removal(&self, (parent, name): Name<'_>, victim: Option<Editor<'_>>) -> Result<()> {
        if let Some(mut file) = victim {
            let heir = self.heir_of(file.id);
            if let Some(open) = &mut *file.open {
                match heir {
                    // The delete is done. Without a stable id, the writes still go to that path.
                    Some(path) => drop(open.tracked_mut().follow_link(path).await),
                    None => open.unlink().await,
                }
                // Save the file's state as unlinked before removing the node's name. Otherwise a restarted server would
                // think that another host deleted the file.
                if open.draft().is_none_or(|draft| draft.check().is_ok()) {
                    file.update_node();
                }
            }
            self.nodes.lock().relocate(file.id, None);
        }
        let older = self.nodes.lock().older_versions((parent, name));
        for id in older {
            // Older versions of the file may still be open. Mark them as deleted too, unless they have a stable id,
            // which survives renames. Such a version may belong to a file that another host renamed before this delete,
            // and the master can find its current path from the id.
            if let Ok(mut file) = self.edit(id).await
                && let Some(open) = file.open.as_mut().filter(|open| open.tracked().stable_id().is_none())
            {
                open.unlink().await;
            }
            self.nodes.lock().set_former_place(id, None);
        }
        self.nodes.lock().change(parent, |parent| parent.record.metadata.touch())
    }
}

/// Records a rename: updates the timestamps, and points the still-open older versions of the file to the new name. The
/// caller then renames the node itself.
fn note_move(
    nodes: &mut Nodes,
    (id, older): (NodeId, Vec<NodeId>),
    [from, to]: [Name<'_>; 2],
    call: Call,
) -> Result<()> {
    nodes.change(from.0, |parent| parent.record.metadata.touch())?;
    nodes.change(id, |node| {
        node.record.metadata.changed_ns = now_ns();
        node.record.renamed_by = call.id;
    })?;
    nodes.renamed_at = nodes.stamp;
    older.into_iter().for_each(|id| nodes.set_former_place(id, Some((to.0, to.1.to_owned()))));
    Ok(())
}

impl Editor<'_> {
    /// Copies an open file to local storage so that it stays readable after its deletion, unless that needs a long
    /// download.
    async fn keep_content(&mut self, path: &str) -> Result<()> {
        let client = self.tracked()?.client().clone();
        let length = self.tracked()?.version().map_or(0, |version| version.length);
        let is_at_hand = length <= QUICK_COPY_BYTES_MAX
            || self.tracked()?.content().await?.is_some_and(|file| file.info().persistence != Persistence::Persisted)
            || client.cached([path.to_owned()].into_iter()).await.is_ok_and(|cached| cached.files == 1);
        let copy = self.draft()?.spool_base();
        if is_at_hand {
            return Ok(copy.await?);
        }
        Ok(Deadline::on(client.config().runtime, DOWNLOAD_TIMEOUT).timeout(copy).await.ok_or(Errno::TIMEDOUT)??)
    }

    /// Publishes a file before a rename or link. Fails if writes to the file were lost, because many programs ignore
    /// the result of `close` and would rename an incomplete file into place.
    ///
    /// While the file is open for writing, every call reports the loss. After that, only the next call does, so a retry
    /// succeeds. For a directory, lost writes to a file below it are likewise reported by only one call.
    async fn publish_for_new_name(&mut self) -> Result<()> {
        let has_failed = self.vfs.nodes.lock().update(self.id, |node| {
            let has_failed = node.record.has_failed;
            node.record.has_failed &= node.record.writers > 0;
            has_failed
        })?;
        let lacks_a_file = self.vfs.nodes.lock().take_losses_below(self.id);
        if has_failed || lacks_a_file {
            let text = "a write of it has failed, so it gets no new name: write it again, or repeat this call";
            let path = self.vfs.last_path(self.id).unwrap_or_default();
            return Err(citius_client::Error::new(Status::Aborted, text).with_path(path).into());
        }
        self.publish().await
    }
}
