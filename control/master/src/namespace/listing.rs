//! Directory listings: the pages of the under-store, merged in name order with the names in the masters' replicated
//! state.
//!
//! ```text
//!  state:  chunks of at most 1,000 names after the last one, each under its own short read lock ─┐
//!                                                                                               ├▶ merge ▶ pages
//!  store:  pages of at most 1,000 names, one held at a time ────────────────────────────────────┘
//! ```
//! If both sides have a name, the state wins; a name that the state hides is left out. Neither side is ever in memory
//! as a whole. Each page is sent before the next one is requested, so a slow reader slows down the listing. The state
//! is read before the under-store. In the other order, a file that is persisted between the two reads could be missing
//! from both.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;

use citius_wire::{Failure, FileInfo, LIST_PAGE_ENTRIES_MAX, List, ListPage, NamespacePath, Status};
use futures::future::try_join;

use super::reading::list_entry;
use super::resolve::{PathEntry, not_a_directory, not_found, state_entry};
use super::{Reader, Resolver};
use crate::callers::{Links, Parts};
use crate::leader::leases::is_unsettled;
use crate::leader::wall_ms;
use crate::state::{Intent, Overlay, State, join};
use crate::stores::table::Mounted;
use crate::view::{AgeLimit, Found, FoundFile, Since, StoreListing, Tolerance};

/// Receives all pages of a listing except the last.
pub(crate) trait PageSink: Send {
    /// Sends a page. Waits while the reader is slow.
    fn page(&mut self, page: ListPage) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Removes from the entry of a real link what the reader may not know.
    fn screen_link(&self, _: &mut FileInfo) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// A listing's position in the names from the replicated state, which are merged with those from the under-store.
struct StateCursor {
    /// The next directory entries from the replicated state, each with its name.
    chunk: VecDeque<(String, PathEntry)>,
    /// The last name of the last chunk.
    after: String,
    is_finished: bool,
}

/// A listing's position in the names from the under-store, which are merged with those from the replicated state.
#[derive(Default)]
struct StoreCursor {
    /// `None` if the under-store has no such directory, or has no more pages.
    listing: Option<StoreListing>,
    entries: VecDeque<(String, Found)>,
    unnameable: u64,
}

impl<F: FnMut(ListPage) -> Result<(), Failure> + Send> PageSink for F {
    async fn page(&mut self, page: ListPage) -> Result<(), Failure> {
        self(page)
    }
}

impl StoreCursor {
    async fn refill(&mut self, resolver: &Resolver) -> Result<(), Failure> {
        if let Some(listing) = &mut self.listing {
            self.entries = listing.next(&resolver.view).await?.entries.into();
            self.unnameable = self.unnameable.max(listing.unnameable);
            self.listing.take_if(|_| self.entries.is_empty());
        }
        Ok(())
    }
}

impl Reader {
    /// Lists a directory. Sends all pages except the last to `sink`, and returns the last.
    pub(crate) async fn list(
        &self,
        (list, age_limit): (List, AgeLimit),
        parts: Parts,
        links: Links,
        sink: &mut impl PageSink,
    ) -> Result<ListPage, Failure> {
        self.leader.check_read_lease()?;
        let began_ms = self.leader.now_ms();
        let path = NamespacePath::parse(&list.path)?;
        self.resolver.wait_for_locks(&path, self.resolver.locks.wait_until_readable(path.as_str())).await?;
        self.wait_for_renamed_files(&path).await?;
        let (mount, is_known_directory) = self.leader.state(|state| {
            let resolution = state.tree().resolve(&path)?;
            match resolution.overlay {
                Overlay::Hidden => Err(not_found(&path)),
                Overlay::File(_) => Err(not_a_directory(&path)),
                Overlay::None => Ok((resolution.mount.id, false)),
                Overlay::Implied | Overlay::Mount(_) => Ok((resolution.mount.id, true)),
            }
        })?;
        let mounted = self.leader.stores.find(mount)?;
        if links == Links::Seen && !list.is_ahead {
            self.resolver.view.note_shown(&mounted, mounted.relative(&path));
        }
        let mut state_cursor = StateCursor { chunk: VecDeque::new(), after: list.after.clone(), is_finished: false };
        self.refill_from_state(&path, &mut state_cursor);
        let opening = self.open_store_cursor(&mounted, &path, (&list, age_limit, began_ms), is_known_directory);
        let (mut store_cursor, ()) = Box::pin(try_join(opening, self.resolver.stored.load_directory(&path))).await?;
        let wall_clock_ms = wall_ms();
        let mut remaining = if list.limit == 0 { u64::MAX } else { list.limit };
        let mut page = ListPage { entries: Vec::new(), unnameable: 0 };
        let mut hidden_links = 0;
        // S3 listings show no attributes.
        let may_have_labels = links != Links::FollowedAsObjects
            && self.leader.state(|state| state.entries().is_bucket(mount) && state.entries().has_attributes(mount));
        let mut unlabelled = Vec::new();
        while remaining > 0 {
            if state_cursor.chunk.is_empty() && !state_cursor.is_finished {
                let rest = List { after: state_cursor.after.clone(), ..list.clone() };
                let unnameable = store_cursor.unnameable;
                self.refill_from_state(&path, &mut state_cursor);
                // Restart the under-store listing, so that it is newer than the names just read from the replicated
                // state. Persisting moves a file from the state to the store, so with an older page of the store, both
                // sides could miss the file.
                store_cursor = self.open_store_cursor(&mounted, &path, (&rest, age_limit, began_ms), true).await?;
                store_cursor.unnameable = store_cursor.unnameable.max(unnameable);
            }
            if store_cursor.entries.is_empty() {
                store_cursor.refill(&self.resolver).await?;
            }
            if let Some((name, Found::File(file))) = store_cursor.entries.front().filter(|_| may_have_labels) {
                self.collect_unlabelled(&mounted, &path, name, file, &mut unlabelled);
            }
            let Some(info) = self.next_entry(&mounted, &path, links, &mut state_cursor, &mut store_cursor)? else {
                break;
            };
            // `info` is `None` for a name that may still be in the under-store, but that the replicated state hides.
            let Some(mut info) = info.filter(|info| !parts.hides(info, wall_clock_ms)) else { continue };
            if info.own.link.is_some() {
                Box::pin(sink.screen_link(&mut info)).await;
            }
            let Some(info) = links.listed(info) else {
                hidden_links += 1;
                continue;
            };
            if page.entries.len() == LIST_PAGE_ENTRIES_MAX {
                page.unnameable = store_cursor.unnameable + hidden_links;
                Box::pin(self.resolver.learn_listed_labels(&mounted, &std::mem::take(&mut unlabelled))).await?;
                self.add_listed_attributes(&mounted, &path, links, &mut page.entries).await?;
                sink.page(std::mem::replace(&mut page, ListPage { entries: Vec::new(), unnameable: 0 })).await?;
            }
            page.entries.push(info);
            remaining -= 1;
        }
        page.unnameable = store_cursor.unnameable + hidden_links;
        Box::pin(self.resolver.learn_listed_labels(&mounted, &unlabelled)).await?;
        self.add_listed_attributes(&mounted, &path, links, &mut page.entries).await?;
        Ok(page)
    }

    /// Adds a listed file to `files` if it probably has a label that is not known yet.
    fn collect_unlabelled(
        &self,
        mounted: &Mounted,
        directory: &NamespacePath,
        name: &str,
        file: &FoundFile,
        files: &mut Vec<(String, FoundFile)>,
    ) {
        let store_path = join(mounted.relative(directory), name);
        let is_new = files.last().is_none_or(|(last, _)| *last != store_path);
        if is_new && self.leader.state(|state| self.resolver.expects_label(state, mounted.id, &store_path, file)) {
            files.push((store_path, file.clone()));
        }
    }

    /// Waits for running renames of files into or out of a directory, so that they appear atomic. Another reader may
    /// already have seen the new name appear, so this listing must not show the old one. Directory renames may take
    /// hours, so they are awaited only if they are part of an exchange of two paths. Otherwise the listing shows their
    /// partial progress.
    async fn wait_for_renamed_files(&self, directory: &NamespacePath) -> Result<(), Failure> {
        for (path, ended) in self.resolver.locks.renames_in(directory) {
            let moves_it = |intent: &Intent| {
                (intent.moves_overlay_file || intent.versions.source.is_some())
                    && intent.action.paths().any(|own| own == &*path)
            };
            let is_exchanged = |state: &State| {
                state.intents().exchanges().flat_map(|exchange| &exchange.paths).any(|own| **own == *path)
            };
            if self.leader.state(|state| state.intents().iter().any(moves_it) || is_exchanged(state)) {
                self.resolver.wait_for_locks(directory, ended).await?;
            }
        }
        Ok(())
    }

    /// Starts to list the under-store, and reads the first page.
    async fn open_store_cursor(
        &self,
        mounted: &Arc<Mounted>,
        path: &NamespacePath,
        (list, age_limit, began_ms): (&List, AgeLimit, u64),
        may_be_missing: bool,
    ) -> Result<StoreCursor, Failure> {
        if self.leader.state(|state| state.pending().is_deferred_directory(path)) {
            return Ok(StoreCursor::default());
        }
        let age_limit = match list.freshness {
            // Another reader may already have seen the result of a running change in the under-store.
            _ if self.leader.state(|state| is_unsettled(state, path)) => AgeLimit::Zero,
            _ if list.may_be_cached => age_limit,
            Some(_) => age_limit.binding(),
            None => AgeLimit::Zero,
        };
        let tolerance = Tolerance::new(mounted.interval, age_limit, began_ms);
        if list.begins_walk && tolerance.since != Since::NEVER {
            self.resolver.view.expect_walk(&mounted.source, path, &list.after, tolerance);
        }
        match self.resolver.view.list(&mounted.source, path, &list.after, tolerance).await {
            Ok((listing, page)) => Ok(StoreCursor {
                unnameable: listing.unnameable,
                listing: (!page.entries.is_empty()).then_some(listing),
                entries: page.entries.into(),
            }),
            Err(failure) if failure.status == Status::NotFound && may_be_missing => Ok(StoreCursor::default()),
            Err(failure) => Err(failure),
        }
    }

    /// Reads the next chunk of names from the state.
    fn refill_from_state(&self, path: &NamespacePath, state_cursor: &mut StateCursor) {
        state_cursor.chunk = self.leader.state(|state| {
            let children = state.tree().children(path, &state_cursor.after).take(LIST_PAGE_ENTRIES_MAX);
            let entry_of = |overlay| state_entry(&self.leader, state, overlay).unwrap_or(PathEntry::Missing);
            children.map(|(name, overlay)| (name.to_owned(), entry_of(overlay))).collect()
        });
        state_cursor.is_finished = state_cursor.chunk.len() < LIST_PAGE_ENTRIES_MAX;
        if let Some((last, _)) = state_cursor.chunk.back() {
            state_cursor.after.clone_from(last);
        }
    }

    /// Returns the next entry in name order. If both the replicated state and the under-store have a name, the state
    /// wins. Returns `None` at the end, and `Some(None)` for a name that the state hides.
    fn next_entry(
        &self,
        mounted: &Mounted,
        path: &NamespacePath,
        links: Links,
        state_cursor: &mut StateCursor,
        store_cursor: &mut StoreCursor,
    ) -> Result<Option<Option<FileInfo>>, Failure> {
        let order = match (state_cursor.chunk.front(), store_cursor.entries.front()) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some((in_state, _)), Some((in_store, _))) => in_state.cmp(in_store),
        };
        let mut own_mode = None;
        if order != Ordering::Less {
            let (name, found) = store_cursor.entries.pop_front().expect("the store has the next name");
            if order == Ordering::Greater {
                return Ok(Some(list_entry(mounted.id, name, &found.into(), links)));
            }
            if let Found::Directory { own, .. } = found {
                own_mode = own.mode;
            }
        }
        let (name, mut entry) = state_cursor.chunk.pop_front().expect("the state has the next name");
        if let PathEntry::Directory { is_mount: false, own, .. } = &mut entry {
            own.mode = own_mode;
        }
        let mount = match entry {
            // A mount point belongs to the mount that begins there.
            PathEntry::Directory { is_mount: true, .. } => {
                let at = path.join(&name)?;
                self.leader.state(|state| state.tree().mount_of(&at).map_or(mounted.id, |mount| mount.id))
            }
            _ => mounted.id,
        };
        Ok(Some(list_entry(mount, name, &entry, links)))
    }

    /// Lists a directory from its store, for a check of the master's own. `visit` gets each page.
    pub(crate) async fn list_uncached(
        &self,
        directory: &NamespacePath,
        links: Links,
        mut visit: impl FnMut(ListPage) -> Result<(), Failure> + Send,
    ) -> Result<(), Failure> {
        let list = List { path: directory.to_string(), ..List::default() };
        self.list((list, AgeLimit::Zero), Parts::Shown, links, &mut visit).await.and_then(visit)
    }
}
