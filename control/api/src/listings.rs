//! Snapshots of directories and searches, for pages at any offset and in any order.
//!
//! Under-stores list only forwards by name, and a folder reads all its names for every listing. A scroll bar needs a
//! total and random access. So one thread lists the directory once, and pages are cut from the entries that it has
//! found so far.
//!
//! The thread pauses while nobody asks for pages, because requests to an under-store cost money. Memory is bounded by
//! [`BYTES_MAX`] for each listing; every second, the least recently used ones are dropped until all together fit that
//! too.

use crate::{FileState, Kind};
use citius_client::raw::memory_budget;
use citius_client::{Client, EntryKind, Error, FileInfo, Status, TokenId, Walk, WalkError};
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use utoipa::ToSchema;

const LISTINGS_MAX: usize = 64;
/// About four million entries with short names. It is less where memory is short.
const BYTES_MAX: usize = 256 << 20;
/// A listing that nobody has asked for this long pauses.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A listing that nobody has asked for this long is dropped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a request waits for its page to fill.
const PAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// Requests are woken after this many entries, so a smaller directory is complete in its first page.
const WAKE_ENTRIES: u64 = 1000;

/// The content of a listing.
#[derive(PartialEq, Eq)]
pub(crate) struct Scope {
    /// The user's token whose rights it shows.
    pub(crate) token: Option<TokenId>,
    pub(crate) path: String,
    /// If not empty, the listing has all names below `path` that contain this lowercase text.
    pub(crate) search: String,
}

/// The choice and order of the entries of a listing.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Order {
    /// Lowercase text that names must contain.
    pub(crate) filter: String,
    pub(crate) sort: Sort,
    pub(crate) is_descending: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Sort {
    #[default]
    Name,
    Length,
    Modified,
}

/// A file or directory in a listing.
#[derive(Clone, Serialize, ToSchema)]
pub(crate) struct Entry {
    /// Its name; in a search, its path below the directory.
    #[schema(value_type = String)]
    name: Box<str>,
    kind: Kind,
    /// Length in bytes.
    length: u64,
    /// Time of the last change, in milliseconds since 1970; 0 if it is unknown.
    modified_ms: u64,
    state: FileState,
    /// True for a mount point.
    is_mount: bool,
}

/// Consecutive entries of a listing.
#[derive(Serialize, ToSchema)]
pub(crate) struct EntryPage {
    /// The id with which to ask for other pages.
    listing: String,
    /// Entries so far that pass the filter.
    total: usize,
    /// Names looked at so far.
    scanned: u64,
    /// True once the listing no longer grows.
    is_complete: bool,
    /// True if it ended early, at about four million entries.
    is_truncated: bool,
    /// Names that Citius cannot represent, and directories that a search could not list.
    skipped: u64,
    entries: Vec<Entry>,
}

/// All listings, the most recently used first.
#[derive(Default)]
pub(crate) struct Listings(Mutex<Vec<Arc<Listing>>>);

pub(crate) struct Listing {
    id: String,
    scope: Scope,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    table: Table,
    asked: Instant,
    scanned: u64,
    skipped: u64,
    end: Option<Result<(), Error>>,
}

impl Listings {
    /// Finds a listing by its id, or starts a new one.
    pub(crate) fn open(&self, client: &Client, id: Option<&str>, scope: Scope) -> Result<Arc<Listing>, Error> {
        let mut all = self.0.lock();
        let listing = match all.iter().position(|listing| Some(&*listing.id) == id && listing.scope == scope) {
            Some(at) => all.remove(at),
            None => Listing::start(client.clone(), scope)?,
        };
        all.insert(0, Arc::clone(&listing));
        if all.len() > LISTINGS_MAX {
            // Open pages list small directories again and again, which must not push out a large one.
            let is_cheap = |listing: &Arc<Listing>| listing.state.lock().scanned <= WAKE_ENTRIES;
            // The token with the most listings loses one.
            let count_of = |token: &Option<TokenId>| all.iter().filter(|other| other.scope.token == *token).count();
            let largest = all.iter().map(|listing| listing.scope.token).max_by_key(count_of).flatten();
            let mut own = (0..all.len()).rev().filter(|at| all[*at].scope.token == largest);
            let victim = own.clone().find(|at| *at >= LISTINGS_MAX / 2 && is_cheap(&all[*at])).or(own.next());
            all.remove(victim.unwrap_or(LISTINGS_MAX)).cancel();
        }
        Ok(listing)
    }

    /// Drops the listings that are idle or do not fit into the memory.
    pub(crate) fn expire(&self) {
        let mut bytes = 0;
        let is_expired = |listing: &mut Arc<Listing>| {
            let state = listing.state.lock();
            bytes += state.table.bytes;
            bytes > memory_budget(BYTES_MAX) || state.asked.elapsed() > IDLE_TIMEOUT
        };
        let expired: Vec<_> = self.0.lock().extract_if(.., is_expired).collect();
        expired.iter().for_each(|listing| listing.cancel());
    }
}

impl Listing {
    fn start(client: Client, scope: Scope) -> Result<Arc<Self>, Error> {
        let state = State { table: Table::default(), asked: Instant::now(), scanned: 0, skipped: 0, end: None };
        let listing = Arc::new(Self {
            id: crate::ticket::random_id()?,
            scope,
            state: Mutex::new(state),
            changed: Condvar::new(),
        });
        let this = Arc::clone(&listing);
        let scan =
            move || this.end(if this.scope.search.is_empty() { this.list(&client) } else { this.search(&client) });
        let thread = std::thread::Builder::new().name("citius-listing".to_owned()).spawn(scan);
        thread.map_err(|cause| Error::new(Status::Busy, format!("cannot start a thread for the listing: {cause}")))?;
        Ok(listing)
    }

    /// Returns the entries at these positions. Waits a moment if they are not there yet.
    pub(crate) fn page(&self, order: Order, range: Range<u32>) -> Result<EntryPage, Error> {
        let mut state = self.state.lock();
        state.asked = Instant::now();
        self.changed.notify_all();
        let is_early = |state: &mut State| {
            state.end.is_none() && (state.scanned < WAKE_ENTRIES || state.table.entries.len() < range.end as usize)
        };
        self.changed.wait_while_for(&mut state, is_early, PAGE_TIMEOUT);
        let is_complete = state.end.clone().transpose()?.is_some();
        let (total, entries) = state.table.page(order, range);
        let scanned = state.scanned;
        let skipped = state.skipped;
        let is_truncated = state.table.is_full;
        Ok(EntryPage { listing: self.id.clone(), total, scanned, is_complete, is_truncated, skipped, entries })
    }

    /// Removes the entries that the caller could no longer list. Reading the extended attributes of a directory takes
    /// the same right.
    pub(crate) fn still_visible(&self, client: &Client, mut page: EntryPage) -> Result<EntryPage, Error> {
        client.extended_attributes(&self.scope.path)?;
        let directory_of = |entry: &Entry| Some(format!("{}/{}", self.scope.path, entry.name.rsplit_once('/')?.0));
        let mut open: BTreeSet<_> = page.entries.iter().filter_map(directory_of).collect();
        open.retain(|directory| client.extended_attributes(directory).is_ok());
        page.entries.retain(|entry| directory_of(entry).is_none_or(|directory| open.contains(&directory)));
        Ok(page)
    }

    fn list(&self, client: &Client) -> Result<(), Error> {
        let mut infos = client.list(&self.scope.path)?;
        while let Some(info) = infos.next().transpose()?
            && self.add(Some(Entry::new(&info.path, &info)))
        {}
        self.state.lock().skipped = infos.unnameable();
        Ok(())
    }

    fn search(&self, client: &Client) -> Result<(), Error> {
        let mut walk = Walk::new(client, &self.scope.path)?;
        let top = walk.next().transpose()?.filter(|top| top.info.kind == EntryKind::Directory);
        let is_file = || Error::new(Status::NotADirectory, format!("{} is a file, not a directory", self.scope.path));
        let top = top.ok_or_else(is_file)?;
        for found in walk {
            match found {
                Ok(found) => {
                    let below = found.path[top.path.len()..].trim_start_matches('/');
                    let is_match = contains(&found.info.path, &self.scope.search);
                    if !self.add(is_match.then(|| Entry::new(below, &found.info))) {
                        break;
                    }
                }
                Err(WalkError::SkippedNames { count, .. }) => self.state.lock().skipped += count,
                Err(WalkError::Failed(_)) => self.state.lock().skipped += 1,
            }
        }
        Ok(())
    }

    /// Counts a name, keeps its entry, and returns whether to go on.
    fn add(&self, entry: Option<Entry>) -> bool {
        let mut state = self.state.lock();
        state.scanned += 1;
        if let Some(entry) = entry {
            state.table.push(entry);
        }
        if state.scanned.is_multiple_of(WAKE_ENTRIES) {
            self.changed.notify_all();
            self.changed.wait_while(&mut state, |state| state.end.is_none() && state.asked.elapsed() > PAUSE_TIMEOUT);
        }
        state.end.is_none() && !state.table.is_full
    }

    fn cancel(&self) {
        self.end(Err(Error::new(Status::Busy, "too many directories are being listed at once: try again")));
    }

    fn end(&self, result: Result<(), Error>) {
        self.state.lock().end.get_or_insert(result);
        self.changed.notify_all();
    }
}

impl Entry {
    fn new(name: &str, info: &FileInfo) -> Self {
        let kind = info.kind.into();
        let state = info.persistence.into();
        Self {
            name: name.into(),
            kind,
            length: info.length,
            modified_ms: info.modified_ms,
            state,
            is_mount: info.is_mount,
        }
    }
}

/// Entries in the order of their names, and an index of them in the order that was last asked for.
#[derive(Default)]
struct Table {
    entries: Vec<Entry>,
    bytes: usize,
    is_full: bool,
    order: Order,
    /// The positions of those of the first `indexed` entries that pass the filter, sorted ascending.
    index: Vec<u32>,
    indexed: usize,
}

impl Table {
    fn push(&mut self, entry: Entry) {
        let bytes = self.bytes + size_of::<Entry>() + size_of::<u32>() + entry.name.len();
        self.is_full |= bytes > memory_budget(BYTES_MAX);
        if !self.is_full {
            self.bytes = bytes;
            self.entries.push(entry);
        }
    }

    /// The number of entries that pass the filter, and those at the positions in `range`.
    fn page(&mut self, order: Order, range: Range<u32>) -> (usize, Vec<Entry>) {
        let Self { entries, index, .. } = self;
        if order != self.order {
            (self.order, self.indexed) = (order, 0);
            index.clear();
        }
        let entry = |at: &u32| &entries[*at as usize];
        if self.indexed < entries.len() {
            let added = self.indexed as u32..entries.len() as u32;
            index.extend(added.filter(|at| contains(&entry(at).name, &self.order.filter)));
            self.indexed = entries.len();
            // The sort is stable, so ties stay in the order of names.
            match self.order.sort {
                Sort::Name => {}
                Sort::Length => index.sort_by_key(|at| entry(at).length),
                Sort::Modified => index.sort_by_key(|at| entry(at).modified_ms),
            }
        }
        let positions = range.start as usize..index.len().min(range.end as usize);
        let positions = positions.map(|at| if self.order.is_descending { index.len() - 1 - at } else { at });
        (index.len(), positions.map(|at| entry(&index[at]).clone()).collect())
    }
}

fn contains(name: &str, lowercase: &str) -> bool {
    lowercase.is_empty() || name.to_lowercase().contains(lowercase)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &str, length: u64) -> Entry {
        Entry {
            name: name.into(),
            kind: Kind::File,
            length,
            modified_ms: 0,
            state: FileState::Persisted,
            is_mount: false,
        }
    }

    #[test]
    fn pages_of_a_growing_table_equal_a_fresh_sort() {
        let mut table = Table::default();
        for i in 0..300 {
            table.push(entry(&format!("N{i:03}"), i * 7 % 11));
            let filter = ["", "1", "n0"][i as usize / 20 % 3];
            let is_descending = i / 50 % 2 == 1;
            let mut expected: Vec<_> = table.entries.iter().map(|entry| (entry.length, entry.name.clone())).collect();
            expected.retain(|(_, name)| name.contains(&filter.to_uppercase()));
            expected.sort();
            if is_descending {
                expected.reverse();
            }
            let (total, page) =
                table.page(Order { filter: filter.to_owned(), sort: Sort::Length, is_descending }, 3..20);
            assert_eq!(total, expected.len());
            assert!(page.into_iter().map(|entry| (entry.length, entry.name)).eq(expected.into_iter().take(20).skip(3)));
        }
    }

    #[test]
    fn a_full_table_takes_no_more_entries() {
        let mut table = Table { bytes: memory_budget(BYTES_MAX) - 100, ..Table::default() };
        ["a", "a name that no longer fits", "c"].iter().for_each(|name| table.push(entry(name, 0)));
        assert!(table.is_full && table.entries.len() == 1 && table.bytes <= BYTES_MAX);
    }
}
