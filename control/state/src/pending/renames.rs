//! The uploads that a rename waits for. They run under the rename's claim, so no later write can cancel them.
//!
//! A file that is stored must stay stored under one of its names, with the rights that its store keeps for it. So if an
//! unpersisted file replaces a stored version, it is uploaded before the store renames it.

use super::parse;
use crate::changes::intents::{Intent, IntentId};
use crate::command::PriorVersions;
use crate::entries::StoredEntry;
use crate::files::WrittenFile;
use crate::{Backlog, InFlight, Metadata, State, Tree};
use citius_wire::{Failure, NamespacePath};
use rkyv::{Archive, Deserialize, Serialize};

/// Where the files of the backlog at and below the source of a rename are uploaded before the rename ends.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upload {
    /// They stay in the backlog, and move in the log.
    None,
    /// To their old paths. The store then renames them.
    ToSource,
    /// To the target. The source is one file of which the store has nothing, so this upload is the rename. If the store
    /// refuses it, both names stay as they were.
    ToTarget,
    /// They were uploaded to their old paths.
    Done,
}

impl Upload {
    /// Whether the rename still waits for it.
    pub fn is_awaited(self) -> bool {
        matches!(self, Self::ToSource | Self::ToTarget)
    }
}

impl Tree<'_> {
    /// The paths of the complete, unpersisted files at and below `top` that replace a stored version.
    pub fn files_replacing_versions(self, top: &NamespacePath) -> Vec<NamespacePath> {
        let own = self.pending.replaced_token(top).map(|_| top.clone());
        let below = self.pending.below(top.as_str(), |pending| !pending.is_deferred()).map(|(path, _)| parse(&path));
        own.into_iter().chain(below).filter(|path| self.file_at(path).is_some()).collect()
    }
}

impl<'a> InFlight<'a> {
    /// The files that an intent still waits for. Allocates.
    pub fn uploads_of(self, intent: &Intent) -> Vec<WrittenFile> {
        let source = intent.action.paths().next().filter(|_| intent.upload.is_awaited()).map(parse);
        let files = source.iter().flat_map(|source| self.tree.files_below(source));
        files.filter(|file| self.backlog.get(file.key).is_some()).collect()
    }

    /// The rename that waits for the upload of a file, if there is one.
    pub fn rename_awaiting(self, file: WrittenFile) -> Option<&'a Intent> {
        if self.intents.by_id.is_empty() || !file.is_complete() {
            return None;
        }
        let path = self.tree.path_of(file);
        let namespace = self.tree.namespace;
        let claim =
            namespace.walk(&path).find_map(|step| namespace.links(step.inode).claim.filter(|claim| claim.is_deep()))?;
        let is_source = |intent: &&Intent| intent.action.paths().next().is_some_and(|from| path.is_under(&parse(from)));
        self.intents.get(claim.intent).filter(|intent| intent.upload.is_awaited()).filter(is_source)
    }

    /// The path at which a file appears in its under-store, and the token of the version that it may replace there.
    /// Allocates.
    pub fn destination_of(self, file: WrittenFile) -> (NamespacePath, Option<&'a [u8]>) {
        if let Some(rename) = self.rename_awaiting(file).filter(|rename| rename.upload == Upload::ToTarget) {
            return (parse(rename.action.paths().last().unwrap_or_default()), rename.versions.target.as_deref());
        }
        let path = self.tree.path_of(file);
        let token = self.tree.pending.replaced_token(&path);
        (path, token)
    }

    /// Whether a rename can end without its uploads. It cannot while one of them may be appearing in the store.
    pub fn can_end_uploads(self, rename: &Intent) -> bool {
        self.uploads_of(rename).iter().all(|file| self.check_not_persisting(file.inode).is_ok())
    }
}

impl Metadata<'_> {
    /// Decides what a rename uploads. With `must_store`, its caller waits until a renamed file is stored.
    pub fn upload_before_rename(
        self,
        backlog: &Backlog,
        [from, to]: [&NamespacePath; 2],
        seen: &PriorVersions,
        must_store: bool,
    ) -> Upload {
        let is_in_bucket = self.tree.mount_of(to).is_some_and(|mount| self.entries.is_bucket(mount.id));
        let has_target = seen.target.is_some() || self.tree.pending.replaced_token(to).is_some();
        // The target takes the rights of the source, which must not open the content that its bucket still has.
        let exposes_target = || {
            has_target
                && self.stored_entry(to).filter(StoredEntry::is_private).is_some_and(|target| {
                    let source = self.stored_entry(from).unwrap_or_default();
                    source.clone().with_rights_of(&target) != source
                })
        };
        match self.tree.file_at(from) {
            _ if !self.tree.files_replacing_versions(from).is_empty() => Upload::ToSource,
            // In a file system, an upload follows a symbolic link, and takes over the attributes of the file that it
            // replaces. Only the store's own rename leaves nothing of the target.
            Some(_) if has_target && !is_in_bucket => Upload::ToSource,
            Some(file) if backlog.get(file.key).is_some() && (must_store || exposes_target()) => Upload::ToTarget,
            Some(_) if exposes_target() => Upload::ToSource,
            _ => Upload::None,
        }
    }
}

impl State {
    /// Adds the `must-cache` files that a new rename waits for to the backlog.
    pub(crate) fn begin_uploads(&mut self, id: IntentId, from: &NamespacePath, now_ms: u64) {
        if self.intents.by_id[&id].upload == Upload::ToSource {
            for path in self.tree().files_replacing_versions(from).iter().chain([from]) {
                self.tree().file_at(path).into_iter().for_each(|file| self.enqueue(file, now_ms));
            }
        }
    }

    /// Lets the rename that waits for a file go on, now that the file is stored as the version `token`.
    pub(super) fn advance_rename(&mut self, file: WrittenFile, token: &[u8], now_ms: u64) {
        let Some(id) = self.in_flight().rename_awaiting(file).map(|rename| rename.id) else { return };
        let rename = self.intents.by_id.get_mut(&id).expect("it was just found");
        if rename.upload == Upload::ToTarget {
            let rename = self.intents.by_id.remove(&id).expect("it was just found");
            self.end_change(&rename, &Ok(()), now_ms);
            return;
        }
        if core::mem::take(&mut rename.moves_overlay_file) {
            rename.versions.source = Some(token.to_vec());
        }
        let source = parse(rename.action.paths().next().unwrap_or_default());
        if self.tree().files_below(&source).all(|other| other.key == file.key || self.backlog.get(other.key).is_none())
        {
            self.intents.by_id.entry(id).and_modify(|rename| rename.upload = Upload::Done);
        }
    }

    /// Cancels the uploads of a rename that ends without them.
    pub(crate) fn end_uploads(&mut self, id: IntentId) -> Result<(), Failure> {
        let files = self.intents.get(id).map(|intent| self.in_flight().uploads_of(intent)).unwrap_or_default();
        files.iter().try_for_each(|file| self.in_flight().check_not_persisting(file.inode))?;
        files.iter().for_each(|file| self.cancel_attempt(file.key));
        Ok(())
    }
}
