//! Protects the inputs of lineage records under all their names.
//!
//! A changed path is resolved through the links of its folder, and through all mounts that show the same place. An input
//! is not resolved, because each link on its way could be changed too. Instead, a record whose input has a link is not
//! relied on, so its outputs are persisted at once.
//!
//! Cost: none while no record is active. Otherwise a change in a folder takes one stat for each name of its path, and the
//! end of a first run lists the inputs that are in folders.

use citius_wire::{EntryKind, Failure, LineageId, NamespacePath, Status, is_at_or_below};

use super::Reader;
use super::real_links::LastName;
use super::resolve::PathEntry;
use crate::callers::Links;
use crate::folders::{folder_of_store, real_path};
use crate::state::{Change, Fate, LineageChange};
use crate::stores::table::Mounted;

/// Where a mount's files are stored. If two servers have buckets of one name, a checkpoint merely comes early.
fn location(mounted: &Mounted) -> Option<String> {
    let store = mounted.open().filter(|_| !mounted.is_scratch())?;
    let top = match folder_of_store(&**store) {
        Some(folder) if store.local().is_some() => real_path(&folder).to_str()?.to_owned(),
        _ => store.uri().split_once("://")?.1.to_owned(),
    };
    Some(top.trim_end_matches('/').to_owned())
}

impl Reader {
    /// Lets a change pass once no lineage record needs what it changes.
    ///
    /// # Errors
    /// As [`Self::wait_for_checkpoints`].
    pub(crate) async fn after_dependants(&self, change: Change) -> Result<Change, Failure> {
        for (path, fate) in self.leader.state(|state| state.lineage().paths_at_stake(&change)) {
            Box::pin(self.release_input(&NamespacePath::parse(&path)?, fate)).await?;
        }
        Ok(change)
    }

    async fn release_input(&self, path: &NamespacePath, fate: Fate) -> Result<(), Failure> {
        let behind_links = self.resolver.behind_links(path, LastName::Kept).await?;
        let mut others = self.names_in_other_mounts(behind_links.as_ref().unwrap_or(path))?;
        others.extend(behind_links.map(NamespacePath::into_string));
        let names = others.iter().map(String::as_str).chain([path.as_str()]);
        self.wait_for_checkpoints(
            &self.leader.state(|state| Vec::from_iter(names.flat_map(|name| state.lineage().dependants(name, fate)))),
        )?;
        // The state itself notices only the name in the command.
        for name in others {
            for id in self.leader.state(|state| state.lineage().first_readers_of(&name)) {
                self.note_changed_input(id, name.clone()).await?;
            }
        }
        Ok(())
    }

    fn names_in_other_mounts(&self, path: &NamespacePath) -> Result<Vec<String>, Failure> {
        let own = self.leader.find_mount(path)?;
        let Some(top) = location(&own) else { return Ok(Vec::new()) };
        let stored = format!("{top}/{}", own.relative(path));
        let stored = stored.trim_end_matches('/');
        let name_in = |other: &Mounted| {
            let top = location(other)?;
            let below = if is_at_or_below(stored, &top) {
                &stored[top.len()..]
            } else {
                is_at_or_below(&top, stored).then_some("")?
            };
            Some(other.namespace_path(below.trim_start_matches('/')).ok()?.into_string())
        };
        Ok(self
            .leader
            .stores
            .all()
            .iter()
            .filter(|other| other.id != own.id)
            .filter_map(|other| name_in(other))
            .collect())
    }

    async fn note_changed_input(&self, id: LineageId, path: String) -> Result<(), Failure> {
        self.leader.propose(None, Change::Lineage(Box::new(LineageChange::ChangedInput(id, path)))).await.map(drop)
    }

    /// Stops relying on a record if an input is a symbolic link, lies behind one or contains one. Call it after the first
    /// run, whose reads have shown the master all links of a bucket that matter.
    pub(crate) async fn check_inputs_for_links(&self, id: LineageId) -> Result<(), Failure> {
        for input in self.leader.state(|state| state.lineage().inputs_for_rerun(id).to_vec()) {
            let input = NamespacePath::parse(&input)?;
            if self.resolver.behind_links(&input, LastName::Followed).await?.is_some() {
                return self.note_changed_input(id, input.into_string()).await;
            }
            let below = self.leader.stores.all().into_iter().map(|mounted| mounted.path.clone());
            for top in
                Vec::from_iter(below.filter(|path| *path != input && path.is_under(&input)).chain([input.clone()]))
            {
                if let Some(link) = self.first_link_in(top).await? {
                    return self.note_changed_input(id, link.into_string()).await;
                }
            }
        }
        Ok(())
    }

    /// The first link at or below `top`, within its mount.
    async fn first_link_in(&self, top: NamespacePath) -> Result<Option<NamespacePath>, Failure> {
        let resolved = self.resolver.resolve(&top).await?;
        let mut link =
            self.leader.state(|state| state.metadata().first_link_in(resolved.mounted.id, resolved.store_path(&top)));
        let must_list = resolved.mounted.folder().is_some() && matches!(resolved.entry, PathEntry::Directory { .. });
        let mut pending = Vec::from_iter(must_list.then_some(top));
        while link.is_none()
            && let Some(directory) = pending.pop()
        {
            let listed = self.list_uncached(&directory, Links::Seen, |page| {
                for entry in page.entries {
                    if entry.own.link.is_some() {
                        link = Some(directory.join(&entry.path)?);
                    } else if entry.kind == EntryKind::Directory && !entry.is_mount {
                        pending.push(directory.join(&entry.path)?);
                    }
                }
                Ok(())
            });
            match listed.await {
                // The command could not read it either.
                Err(failure) if matches!(failure.status, Status::NotFound | Status::PermissionDenied) => {}
                listed => listed?,
            }
        }
        Ok(link)
    }
}
