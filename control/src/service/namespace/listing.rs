//! Directory listings: the pages of the under-store, merged in name order with the names in the state.
//!
//! ```text
//!  state:  chunks of at most 1,000 names after the last one, each under its own short read lock ─┐
//!                                                                                               ├▶ merge ▶ pages
//!  store:  pages of at most 1,000 names, one held at a time ────────────────────────────────────┘
//! ```
//! If both sides have a name, the state wins; a name that the state hides is left out. Neither side is ever in memory as a
//! whole. Each page is sent before the next one is requested, so a slow reader slows down the listing. The state is read
//! before the under-store, for the reason given in `resolve`.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::future::Future;

use citius_understore::{Page, Pages};
use citius_wire::{Failure, FileInfo, LIST_PAGE_ENTRIES_MAX, List, ListPage, NamespacePath, Status};
use futures::StreamExt;

use super::reading::list_entry;
use super::resolve::{MemoryFile, PathEntry, not_found, parse_store_path, relative_to_mount};
use crate::metadata_cache::{Found, ListingStamp};
use crate::service::mounts::table::Mounted;
use crate::service::{Service, failure};
use crate::state::{Intent, Overlay, State};

/// Receives all pages of a listing except the last.
pub(crate) trait PageSink: Send {
    /// Sends a page. Waits while the reader is slow.
    fn page(&mut self, page: ListPage) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// A name in a directory, as the state knows it.
struct StateEntry {
    name: String,
    entry: PathEntry,
}

/// The state's side of the merge.
struct StateCursor {
    chunk: VecDeque<StateEntry>,
    /// The last name of the last chunk.
    after: String,
    is_finished: bool,
}

/// The under-store's side of the merge.
struct StoreCursor {
    /// `None` if the under-store has no such directory, or has no more pages.
    pages: Option<Pages>,
    entries: VecDeque<citius_understore::Entry>,
    unnameable: u64,
    asked: ListingStamp,
    /// Whether the last entry contradicted the metadata cache, because another program has changed it.
    has_foreign_change: bool,
}

impl Service {
    /// Lists a directory. Sends all pages except the last to `sink`, and returns the last.
    pub(crate) async fn list(&self, list: List, sink: &mut impl PageSink) -> Result<ListPage, Failure> {
        self.check_read_lease()?;
        let path = NamespacePath::parse(&list.path)?;
        self.wait_for_locks(&path, self.namespace.locks.wait_until_readable(path.as_str())).await?;
        self.wait_for_renamed_files(&path).await?;
        let (mount, is_known_directory) = self.state(|state| {
            let resolution = state.resolve(&path)?;
            match resolution.overlay {
                Overlay::Hidden => Err(not_found(&path)),
                Overlay::File(_) => Err(not_a_directory(&path)),
                Overlay::None => Ok((resolution.mount.id, false)),
                Overlay::Implied | Overlay::Mount(_) => Ok((resolution.mount.id, true)),
            }
        })?;
        let mounted = self.mounts.find(mount)?;
        let mut state_cursor = StateCursor { chunk: VecDeque::new(), after: list.after.clone(), is_finished: false };
        self.refill_from_state(&path, &mut state_cursor);
        let mut store_cursor = self.open_store_cursor(&mounted, &path, &list.after, is_known_directory).await?;

        let mut remaining = if list.limit == 0 { u64::MAX } else { list.limit };
        let mut page = ListPage { entries: Vec::new(), unnameable: 0 };
        while remaining > 0 {
            if state_cursor.chunk.is_empty() && !state_cursor.is_finished {
                let (after, unnameable) = (state_cursor.after.clone(), store_cursor.unnameable);
                self.refill_from_state(&path, &mut state_cursor);
                // A file that was persisted since the store's page was read is in neither of them.
                store_cursor = self.open_store_cursor(&mounted, &path, &after, true).await?;
                store_cursor.unnameable = store_cursor.unnameable.max(unnameable);
            }
            if store_cursor.entries.is_empty() {
                self.refill_from_store(&path, &mut store_cursor).await?;
            }
            let Some(info) = self.next_entry(&mounted, &path, &mut state_cursor, &mut store_cursor)? else { break };
            if std::mem::take(&mut store_cursor.has_foreign_change) {
                // Its client may hand the names to others, which must not open older versions.
                drop(self.recall_for_path(&path).await);
            }
            // The state hides this name.
            let Some(info) = info else { continue };
            if page.entries.len() == LIST_PAGE_ENTRIES_MAX {
                page.unnameable = store_cursor.unnameable;
                self.add_listed_attributes(relative_to_mount(&mounted, &path), &mut page.entries);
                sink.page(std::mem::replace(&mut page, ListPage { entries: Vec::new(), unnameable: 0 })).await?;
            }
            page.entries.push(info);
            remaining -= 1;
        }
        page.unnameable = store_cursor.unnameable;
        self.add_listed_attributes(relative_to_mount(&mounted, &path), &mut page.entries);
        Ok(page)
    }

    /// Waits for the renames of files into or out of a directory that the under-store may have begun. Another reader may have seen
    /// one of their names changed already, so this one must not see the other unchanged. Directories may take hours, and are listed
    /// as far as they have got.
    async fn wait_for_renamed_files(&self, directory: &NamespacePath) -> Result<(), Failure> {
        for (path, ended) in self.namespace.locks.renames_in(directory) {
            let moves_it = |it: &Intent| {
                (it.moves_overlay_file || it.versions.source.is_some()) && it.action.paths().any(|own| own == &*path)
            };
            if self.state(|state| state.intents().any(moves_it)) {
                self.wait_for_locks(directory, ended).await?;
            }
        }
        Ok(())
    }

    /// Starts to list the under-store, and reads the first page.
    async fn open_store_cursor(
        &self,
        mounted: &Mounted,
        path: &NamespacePath,
        after: &str,
        may_be_missing: bool,
    ) -> Result<StoreCursor, Failure> {
        let pages = mounted.store()?.list(&parse_store_path(mounted, path)?, after);
        let asked = self.namespace.cache.listing_stamp(self.now_ms());
        let mut cursor = StoreCursor {
            pages: Some(pages),
            entries: VecDeque::new(),
            unnameable: 0,
            asked,
            has_foreign_change: false,
        };
        match self.refill_from_store(path, &mut cursor).await {
            Err(failure) if failure.status == Status::NotFound && may_be_missing => cursor.pages = None,
            other => other?,
        }
        Ok(cursor)
    }

    /// Reads the next chunk of names from the state.
    fn refill_from_state(&self, path: &NamespacePath, state_cursor: &mut StateCursor) {
        state_cursor.chunk = self.state(|state| {
            let children = state.children(path, &state_cursor.after).take(LIST_PAGE_ENTRIES_MAX);
            children.map(|(name, overlay)| state_entry(state, name, overlay)).collect()
        });
        state_cursor.is_finished = state_cursor.chunk.len() < LIST_PAGE_ENTRIES_MAX;
        if let Some(last) = state_cursor.chunk.back() {
            state_cursor.after.clone_from(&last.name);
        }
    }

    /// Reads pages from the under-store until one has an entry.
    async fn refill_from_store(&self, path: &NamespacePath, store_cursor: &mut StoreCursor) -> Result<(), Failure> {
        while store_cursor.entries.is_empty() {
            let Some(pages) = &mut store_cursor.pages else { return Ok(()) };
            match pages.next().await {
                None => store_cursor.pages = None,
                Some(Err(error)) => return Err(failure::of_store("listing", &error, path)),
                Some(Ok(Page { entries, refused })) => {
                    store_cursor.unnameable += refused.len() as u64;
                    store_cursor.entries = entries.into();
                }
            }
        }
        Ok(())
    }

    /// The next entry in name order; the state wins if both sides have the name. `None` at the end, `Some(None)` for a name
    /// that the state hides.
    fn next_entry(
        &self,
        mounted: &Mounted,
        path: &NamespacePath,
        state_cursor: &mut StateCursor,
        store_cursor: &mut StoreCursor,
    ) -> Result<Option<Option<FileInfo>>, Failure> {
        let order = match (state_cursor.chunk.front(), store_cursor.entries.front()) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(in_state), Some(entry)) => in_state.name.as_str().cmp(&entry.name),
        };
        if order != Ordering::Less {
            let in_store = store_cursor.entries.pop_front().expect("the store has the next name");
            if order == Ordering::Greater {
                let found = self.cache_listed(mounted, path, &in_store, store_cursor);
                return Ok(Some(list_entry(mounted.id, in_store.name, &found.into())));
            }
        }
        let in_state = state_cursor.chunk.pop_front().expect("the state has the next name");
        let mount = match in_state.entry {
            // A mount point belongs to the mount that begins there.
            PathEntry::Directory { is_mount: true, .. } => {
                let at = path.join(&in_state.name)?;
                self.state(|state| state.mount_of(&at).map_or(mounted.id, |mount| mount.id))
            }
            _ => mounted.id,
        };
        Ok(Some(list_entry(mount, in_state.name, &in_state.entry)))
    }

    /// Converts a listed entry, and keeps it in the metadata cache like the answer to a `stat`.
    fn cache_listed(
        &self,
        mounted: &Mounted,
        path: &NamespacePath,
        entry: &citius_understore::Entry,
        cursor: &mut StoreCursor,
    ) -> Found {
        let directory = relative_to_mount(mounted, path);
        let store_path = if directory.is_empty() { entry.name.clone() } else { format!("{directory}/{}", entry.name) };
        let found = Found::of_stat(mounted.id, &store_path, &entry.stat, None);
        if mounted.interval != crate::metadata_cache::SyncInterval::Zero {
            let cached = self.namespace.cache.last(mounted.id, &store_path);
            cursor.has_foreign_change = cached.is_some_and(|cached| found.differs_from(&cached));
            self.namespace.cache.keep_listed(&cursor.asked, mounted.id, &store_path, found.clone());
        }
        found
    }
}

fn state_entry(state: &State, name: &str, overlay: Overlay<'_>) -> StateEntry {
    let directory = |is_mount| PathEntry::Directory { modified_ms: 0, is_mount };
    let entry = match overlay {
        Overlay::None | Overlay::Hidden => PathEntry::Missing,
        Overlay::File(file) => PathEntry::MemoryFile(MemoryFile::from_state(state, file)),
        Overlay::Implied => directory(false),
        Overlay::Mount(_) => directory(true),
    };
    StateEntry { name: name.to_owned(), entry }
}

pub(crate) fn not_a_directory(path: &NamespacePath) -> Failure {
    Failure::new(Status::NotADirectory, format!("{path} is a file, not a directory"))
}
