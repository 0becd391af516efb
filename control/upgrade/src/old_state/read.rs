//! The queries that commands use.

use super::State;
use super::deferred::Deferred;
use super::files::{WorkerIncarnation, Write, WrittenFile};
use super::intents::Intent;
use super::mounts::Mount;
use super::namespace::Inode;
use super::not_initialized;
use super::workers::Worker;
use super::write::claimed_failure;
use citius_wire::{ClusterId, Epoch, Failure, FileKey, MountId, NamespacePath, Ring, Status, WriteType};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overlay<'a> {
    None,
    Hidden,
    File(WrittenFile),
    Implied,
    Mount(&'a Mount),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Resolution<'a> {
    pub(crate) mount: &'a Mount,
    pub(crate) store_path: &'a str,
    pub(crate) overlay: Overlay<'a>,
    pub(crate) writer: Option<WrittenFile>,
    pub(crate) is_changing: bool,
}

impl State {
    pub(crate) fn resolve<'a>(&'a self, path: &'a NamespacePath) -> Result<Resolution<'a>, Failure> {
        let mut mount = None;
        let mut mount_end = 0;
        let mut overlay = Overlay::None;
        let mut writer = None;
        let mut is_hidden = false;
        let mut is_changing = false;
        for step in self.namespace.walk(path) {
            let links = self.namespace.links(step.inode);
            if links.mount.is_some() {
                (mount, mount_end) = (links.mount, step.end);
            }
            is_changing |= links.claim.is_some_and(|claim| claim.is_deep());
            if step.is_last {
                overlay = self.overlay(step.inode);
                writer = links.writer.map(|slot| self.files.get(slot));
                is_changing |= links.claim.is_some() || writer.is_some_and(|writer| writer.is_unsettled());
            } else {
                is_hidden |= links.file.is_some();
            }
        }
        let mount = mount.map(|id| &self.mounts.by_id[&id]).ok_or_else(not_initialized)?;
        if !self.deferred.is_empty() && overlay == Overlay::None {
            let below = || self.deferred.above(path.as_str()).map(|_| Overlay::Hidden);
            overlay = self.deferred.get(path.as_str()).map(Deferred::overlay).or_else(below).unwrap_or(overlay);
        }
        let store_path = path.as_str().get(mount_end + 1..).unwrap_or_default();
        Ok(Resolution {
            mount,
            store_path,
            overlay: if is_hidden { Overlay::Hidden } else { overlay },
            writer,
            is_changing,
        })
    }

    pub(crate) fn mount_of(&self, path: &NamespacePath) -> Option<&Mount> {
        let mounts = self.namespace.walk(path).filter_map(|step| self.namespace.links(step.inode).mount);
        mounts.last().map(|id| &self.mounts.by_id[&id])
    }

    pub(crate) fn file(&self, key: FileKey) -> Option<WrittenFile> {
        self.files.by_key(key)
    }

    pub(crate) fn write_of(&self, file: WrittenFile) -> Option<&Write> {
        let writer = self.namespace.links(file.inode).writer.filter(|_| !file.is_complete());
        writer.map(|slot| self.files.write(slot))
    }

    pub(crate) fn path_of(&self, file: WrittenFile) -> NamespacePath {
        self.namespace.path(file.inode)
    }

    pub(crate) fn is_lost(&self, file: WrittenFile) -> bool {
        if file.write_type == WriteType::AsyncThrough {
            // A worker that is gone may return with its journal, so only its removal or a failed search proves a loss.
            return self.backlog.get(file.key).is_some_and(|entry| entry.is_lost || self.has_removed_block(file));
        }
        let blocks = file.block_count(file.length).expect("the length was checked when the file was completed");
        file.is_complete() && self.workers.is_any_owner_gone(file.epoch, file.place, blocks)
    }

    pub(crate) fn mount(&self, id: MountId) -> Option<&Mount> {
        self.mounts.by_id.get(&id)
    }

    pub(crate) fn mounts(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.by_id.values()
    }

    pub(crate) fn ring(&self) -> &Arc<Ring> {
        self.workers.ring()
    }

    pub(crate) fn ring_of(&self, epoch: Epoch) -> Option<&Arc<Ring>> {
        self.workers.ring_of(epoch)
    }

    pub(crate) fn workers(&self) -> impl Iterator<Item = &Worker> {
        self.workers.iter()
    }

    pub(crate) fn is_live(&self, publisher: WorkerIncarnation) -> bool {
        self.workers.is_live(publisher)
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.identity.as_ref().map(|identity| identity.cluster)
    }

    pub(crate) fn intents(&self) -> impl Iterator<Item = &Intent> {
        self.intents.by_id.values()
    }

    pub(crate) fn intent(&self, id: super::IntentId) -> Option<&Intent> {
        self.intents.by_id.get(&id)
    }

    pub(crate) fn being_written(&self) -> impl Iterator<Item = WrittenFile> {
        self.files.leased().chain(self.files.unsettled())
    }

    fn overlay(&self, inode: Inode) -> Overlay<'_> {
        let links = self.namespace.links(inode);
        if let Some(id) = links.mount {
            return Overlay::Mount(&self.mounts.by_id[&id]);
        }
        match links.file {
            Some(slot) => Overlay::File(self.files.get(slot)),
            None if self.namespace.is_visible(inode) => Overlay::Implied,
            None => Overlay::None,
        }
    }

    pub(super) fn find_changeable(&self, path: &NamespacePath) -> Result<Option<Inode>, Failure> {
        self.find_with_mount(path).map(|(inode, _)| inode)
    }

    pub(super) fn find_writable(&self, path: &NamespacePath, mount: MountId) -> Result<Option<Inode>, Failure> {
        let (inode, found) = self.find_with_mount(path)?;
        let found = found.map(|id| &self.mounts.by_id[&id]).ok_or_else(not_initialized)?;
        if found.id != mount || found.is_scratch() && found.path != *path {
            let text = format!("the mounts around {path} have just changed: try again");
            return Err(Failure::new(Status::Unavailable, text));
        }
        if found.read_only {
            let text = format!("{path} lies in the mount at {}, which is read-only", found.path);
            return Err(Failure::new(Status::ReadOnly, text));
        }
        Ok(inode)
    }

    fn find_with_mount(&self, path: &NamespacePath) -> Result<(Option<Inode>, Option<MountId>), Failure> {
        let mut mount = None;
        for step in self.namespace.walk(path) {
            let links = self.namespace.links(step.inode);
            mount = links.mount.or(mount);
            if step.is_last {
                return Ok((Some(step.inode), mount));
            }
            if links.claim.is_some_and(|claim| claim.is_deep()) {
                return Err(claimed_failure(&self.namespace.path(step.inode)));
            }
            if links.file.is_some() || links.writer.is_some() {
                let text = format!(
                    "{} is a file, so {path} cannot be created or changed below it",
                    self.namespace.path(step.inode)
                );
                return Err(Failure::new(Status::NotADirectory, text));
            }
        }
        Ok((None, mount))
    }

    pub(super) fn store_path<'a>(&self, mount: MountId, path: &'a NamespacePath) -> &'a str {
        path.relative_to(&self.mounts.by_id[&mount].path).expect("the mount contains the path")
    }
}
