//! The directories of queued changes. Another client can remove or rename them once the mount has lost its write lease.
//! So each new entry carries their rights, with which they are made again.
//!
//! Budget: one stat for each directory and lease, unless the queue has made the directory, and one more if it has an ACL.

use super::{CommitQueue, Entry, QueuedChange, Reach, ancestors, is_refusal};
use crate::error::{Error, none_if_missing};
use citius_wire::{Acl, AclChange, AclEdit, Attributes, Status, is_at_or_below};
use futures::future::try_join_all;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// Limit for the directories whose rights are remembered.
const DIRECTORIES_MAX: usize = 1 << 16;
/// The mode of a directory until it has its rights, or if those are not known.
const CLOSED_MODE: u32 = 0o700;
const GROUP_BITS: u32 = 0o070;

/// The owner, group, mode and ACLs of a directory.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rights {
    /// Owner, group and mode.
    attributes: Attributes,
    /// The access ACL and the default ACL, if it has either.
    acls: Option<(Acl, Acl)>,
}

/// The rights that directories will have once the queue is sent.
#[derive(Default)]
pub(super) struct KnownRights(BTreeMap<String, Rights>);

impl KnownRights {
    /// The rights of the directories that a change needs, from its own upwards, as far as they are known.
    pub(super) fn of_parents(&self, path: &str, change: &QueuedChange) -> Vec<Rights> {
        match change {
            QueuedChange::Put(_) | QueuedChange::Mkdir(_) => {
                ancestors(path).skip(1).map_while(|directory| self.0.get(directory).cloned()).collect()
            }
            QueuedChange::Delete(_) | QueuedChange::SetAttributes(_) => Vec::new(),
        }
    }

    pub(super) fn note(&mut self, path: &str, change: &QueuedChange) {
        match change {
            QueuedChange::Mkdir(attributes) => {
                self.0.insert(path.to_owned(), Rights { attributes: attributes.clone().take_rights(), acls: None });
            }
            QueuedChange::SetAttributes(set) if let Some(Rights { attributes, .. }) = self.0.get_mut(path) => {
                *attributes = set.clone().take_rights().or(attributes.take_rights());
            }
            QueuedChange::Delete(None) => drop(self.0.remove(path)),
            _ => {}
        }
    }
}

impl CommitQueue {
    /// Asks the master for the rights of the directories of a path, unless they are known. Call this before a new entry
    /// is pushed.
    ///
    /// # Errors
    /// As [`CommitQueue::wait`], or any status that the master returns.
    pub async fn learn_parents(&self, path: &str) -> Result<(), Error> {
        if self.inner.lock().rights.0.len() >= DIRECTORIES_MAX {
            self.wait("/", Reach::Stores).await?;
            self.inner.lock().rights.0.clear();
        }
        let unknown: Vec<_> = {
            let inner = self.inner.lock();
            inner.schedule.directories_of(path).filter(|directory| !inner.rights.0.contains_key(*directory)).collect()
        };
        let asked: Vec<_> = unknown.into_iter().map(|directory| self.learn_rights(directory)).collect();
        try_join_all(asked).await.map(drop)
    }

    /// Forgets the rights at and below a path, which is changed without the queue.
    pub fn forget_rights(&self, top: &str) {
        let known = &mut self.inner.lock().rights.0;
        if known.remove(top).is_some() {
            known.extract_if(format!("{top}/")..format!("{top}0"), |_, _| true).for_each(drop);
        }
    }

    async fn learn_rights(&self, directory: &str) -> Result<(), Error> {
        let Some(info) = none_if_missing(self.client.stat(directory).await)? else { return Ok(()) };
        let mut rights = Rights { attributes: info.attributes.unwrap_or_default().take_rights(), acls: None };
        if info.has_acl {
            let permissions = self.client.permissions(directory).await?;
            rights.attributes.mode = Some(permissions.mode());
            rights.acls = Some((permissions.access, permissions.default));
        }
        self.inner.lock().rights.0.insert(directory.to_owned(), rights);
        Ok(())
    }

    /// Makes the missing directories of a change again.
    pub(super) async fn make_parents(&self, entry: &Entry) -> Result<(), Error> {
        let closed = Rights { attributes: Attributes::of_mode(Some(CLOSED_MODE)), acls: None };
        let directories: Vec<_> = self.inner.lock().schedule.directories_of(&entry.path).collect();
        let (mut made, mut result) = (Vec::new(), Ok(()));
        for (level, directory) in directories.into_iter().enumerate().rev() {
            if !is_at_or_below(entry.target(), directory) {
                break;
            }
            let rights = entry.parents.get(level).unwrap_or(&closed);
            let at_first = Attributes::of_mode(rights.attributes.mode.and(Some(CLOSED_MODE)));
            let making = match none_if_missing(self.client.stat(directory).await) {
                Ok(Some(_)) => continue,
                Ok(None) => self.client.mkdir_with(directory, false, &at_first).await,
                Err(error) => Err(error),
            };
            match making {
                Ok(()) => made.push((directory, rights)),
                Err(error) if error.status() == Status::AlreadyExists => {}
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        // Children go first, because a mode may close their directory.
        for (directory, rights) in made.into_iter().rev() {
            self.give_rights(directory, rights).await?;
        }
        result
    }

    /// An ordinary user cannot give a directory away, nor to a foreign group. Its own group then gains nothing.
    async fn give_rights(&self, directory: &str, Rights { attributes, acls }: &Rights) -> Result<(), Error> {
        let owners = Attributes { mode: None, ..attributes.clone() };
        let has_group = self.try_chown(directory, owners.clone()).await?
            || self.try_chown(directory, Attributes { owner: None, ..owners }).await?;
        let Some(mode) = attributes.mode.filter(|_| has_group || acls.is_none()) else { return Ok(()) };
        let mode = if has_group { mode } else { mode & (!GROUP_BITS | mode << 3) };
        // The directory may have inherited an ACL that it did not have.
        if acls.is_some() || self.client.stat(directory).await?.has_acl {
            let (access, default) = acls.clone().unwrap_or_else(|| (Acl::of_mode(mode), Acl::default()));
            let [access, default] =
                [access, default].map(|acl| AclEdit { strip: true, remove: Vec::new(), set: acl.0 });
            self.client.change_acl(directory, AclChange { access, default }).await?;
        }
        self.client.set_attributes(directory, Attributes::of_mode(Some(mode))).await
    }

    /// Returns false if that is refused.
    async fn try_chown(&self, directory: &str, owners: Attributes) -> Result<bool, Error> {
        let set = if owners.is_empty() { Ok(()) } else { self.client.set_attributes(directory, owners).await };
        set.map(|()| true).or_else(|error| if is_refusal(error.status()) { Ok(false) } else { Err(error) })
    }
}
