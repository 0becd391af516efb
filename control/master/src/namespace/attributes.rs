//! Adds owner, mode and times to the replies of `stat`, `open` and listings.

use std::collections::BTreeMap;

use citius_understore::{Error as StoreError, KeptAttributes};
use citius_wire::{EntryKind, Failure, FileInfo, MountId, NamespacePath, Outcome, RESERVED_ATTRIBUTE_PREFIX};

use super::{Reader, Resolver};
use crate::callers::Links;
use crate::failure;
use crate::state::{State, join, split};
use crate::stored_attributes::Use;
use crate::stores::table::Mounted;

impl Reader {
    /// Returns the extended attributes of a path, merging those in the log with those on the file in the under-store.
    pub(crate) async fn extended_attributes(&self, path: &NamespacePath) -> Result<Outcome, Failure> {
        // Read the replicated state before the file. An attribute is removed from the state only after it was set on
        // the file, so this order misses none.
        let (mount, in_log) = self.leader.state(|state| {
            let found = state.tree().resolve(path)?;
            let in_log = state.entries().extended_attributes(found.mount.id, found.store_path);
            Ok::<_, Failure>((found.mount.id, in_log.to_vec()))
        })?;
        let mounted = self.leader.stores.find(mount)?;
        let mut all = BTreeMap::new();
        let store = mounted.store()?;
        if store.kept_attributes() >= KeptAttributes::AllButOwners || !store.capabilities().writes {
            match store.extended_attributes(&mounted.store_path(path)?).await {
                Err(StoreError::NotFound { .. } | StoreError::NotADirectory { .. }) => {}
                on_file => all.extend(on_file.map_err(|error| failure::of_store("looking at", &error, path))?),
            }
        }
        all.extend(in_log.into_iter().filter(|(name, _)| !name.starts_with(RESERVED_ATTRIBUTE_PREFIX)));
        Ok(Outcome::ExtendedAttributes(all.into_iter().collect()))
    }

    /// Fills in the owner, mode and times of each entry in a directory listing.
    pub(super) async fn add_listed_attributes(
        &self,
        mounted: &Mounted,
        directory: &NamespacePath,
        links: Links,
        entries: &mut Vec<FileInfo>,
    ) -> Result<(), Failure> {
        let in_folders = entries.iter().filter(|info| info.is_mount || mounted.folder_permissions.is_some());
        let in_folders: Vec<_> = in_folders.map(|info| format!("{directory}/{}", info.path)).collect();
        let walks = self.leader.read_folders(&in_folders).await;
        // Load the file attributes that the bucket stores for this directory. This is repeated for each page, because
        // they may have been evicted during a long listing.
        self.resolver.stored.load_directory(directory).await?;
        let directory = mounted.relative(directory);
        // Fail on unreadable permissions only if the listed mount itself takes its permissions from a local folder.
        // Otherwise the error comes from a nested mount, whose missing folder must not fail this listing.
        if mounted.folder_permissions.is_some()
            && let Some(walk) = walks?.get(&mounted.id)
        {
            // The listing may contain wrong names: it may come from the cache, or a symbolic link may have replaced the
            // directory and led elsewhere. So keep only the names that exist in the local folder or lead to a nested
            // mount.
            let is_there = |name: &str| {
                walk.get(format!("{directory}/{name}").trim_start_matches('/')).is_some_and(|step| step.inode.is_some())
            };
            let leads_to_mount = |name: &str| {
                mounted.namespace_path(&join(directory, name)).is_ok_and(|path| {
                    self.leader.state(|state| state.mounts().iter().any(|mount| mount.path.is_under(&path)))
                })
            };
            entries.retain(|info| is_there(&info.path) || leads_to_mount(&info.path));
        }
        self.leader.state(|state| {
            for info in entries {
                if self.may_have_attributes(state, info) || info.modified_ms == 0 || info.is_mount {
                    let store_path = if info.is_mount { String::new() } else { join(directory, &info.path) };
                    self.add_attributes(state, &store_path, info);
                } else {
                    // Any path but the root's will do here, because this mount has no per-path attributes to look up.
                    self.leader.rights_in(state, |rights| rights.show_mode("-", info));
                }
                links.trim_entry(info);
            }
        });
        Ok(())
    }

    /// Adds the recorded attributes of a path to `info`. A modification time that Citius has recorded replaces the
    /// under-store's.
    #[inline]
    pub(super) fn add_attributes(&self, state: &State, store_path: &str, info: &mut FileInfo) {
        let is_undated = info.kind == EntryKind::Directory && info.modified_ms == 0;
        self.leader.rights_in(state, |rights| {
            if self.may_have_attributes(state, info) {
                rights.describe(store_path, info);
            }
            rights.show_mode(store_path, info);
        });
        if is_undated {
            self.date_directory(state, store_path, info);
        }
    }

    /// Fills in a modification time for a directory that has none in its under-store.
    fn date_directory(&self, state: &State, store_path: &str, info: &mut FileInfo) {
        let times = &self.resolver.directory_times;
        let is_set = info.attributes.as_ref().is_some_and(|attributes| attributes.modified.is_some());
        let dated_ms =
            state.entries().directory_dated_ms(info.mount, store_path).filter(|_| is_set || info.modified_ms > 0);
        let changed_ms = match dated_ms {
            // `dated_ms` is when the directory's modification time was recorded. Only a later change overrides that
            // time. For a time that a user has set in a local-folder under-store, `dated_ms` is 0 (unknown), and
            // nothing overrides it.
            Some(dated_ms) => times.changed_ms(info.mount, store_path).filter(|ms| *ms > dated_ms && dated_ms > 0),
            None => {
                Some(times.changed_or_first_seen_ms(info.mount, store_path, state.time_of_day_ms(self.leader.now_ms())))
            }
        };
        if let Some(changed_ms) = changed_ms {
            info.modified_ms = changed_ms;
            info.attributes.iter_mut().for_each(|attributes| attributes.modified = None);
        }
    }

    #[inline]
    fn may_have_attributes(&self, state: &State, info: &FileInfo) -> bool {
        state.entries().described_paths(info.mount) + state.entries().learned_paths(info.mount) > 0
            || self.leader.stores.has_folder_permissions()
    }
}

impl Resolver {
    /// Loads the permissions of these paths and their ancestors from the under-stores that keep them: buckets and local
    /// folders.
    pub(crate) async fn read_permissions(&self, paths: &[impl AsRef<str> + Sync], purpose: Use) -> Result<(), Failure> {
        self.leader.read_folders(paths).await?;
        self.stored.load(paths, purpose).await
    }

    /// Advances the in-memory modification time of the parent directory after a path was created or removed. This is
    /// for changes that record no such time in the replicated state.
    pub(crate) fn note_changed_entry(&self, mount: MountId, store_path: &str) {
        self.directory_times.note_change(mount, split(store_path).0, self.leader.time_of_day_ms());
    }
}
