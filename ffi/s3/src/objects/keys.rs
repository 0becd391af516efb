//! Lists a tree as S3 lists a bucket: in the byte order of the keys.
//!
//! Key order differs from the order of a tree walk. The directory `a` precedes the file `a.txt`, but its keys begin
//! with `a/`, which follows it. So a directory is deferred until a later name has been seen. A directory is a key
//! itself, `a/`, if it is empty or has properties.
//!
//! A recursive listing announces its walk, so the bucket gets one request per 1,000 keys, and one per 1,000 entries of the
//! top directory. Starting in the middle of a directory also costs a few stats.

use citius_client::{AsyncClient, EntryKind, Error, FileInfo, Status};
use citius_wire::{Failure, LIST_PAGE_ENTRIES_MAX, UPLOAD_FILE_PREFIX};
use futures::future::{join, join_all};
use futures::{StreamExt as _, TryStreamExt as _};
use std::collections::VecDeque;

/// The most sibling directories that are listed ahead in parallel. That happens only while directories have at most
/// `SMALL_ENTRIES_MAX` entries.
const DIRECTORIES_AHEAD_MAX: usize = 32;
const SMALL_ENTRIES_MAX: usize = 100;
/// The entries in a page of a directory, but for the first. A page that reaches beyond what the master has cached waits for
/// the bucket, even if the listing ends before those entries.
const LATER_ENTRIES_MAX: usize = LIST_PAGE_ENTRIES_MAX / 4;

/// Selects the keys to list. An empty field has no effect.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyQuery {
    /// The prefix of the keys, which may end in the middle of a name.
    pub(crate) prefix: String,
    /// Keys that contain this delimiter after the prefix are rolled up into common prefixes.
    pub(crate) delimiter: String,
    /// The listing starts after this key or common prefix.
    pub(crate) after: String,
}

/// An entry of a listing.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    /// The object's key or, if the delimiter rolls several keys up, their common prefix.
    pub(crate) key: String,
    /// The metadata of the key, or `None` for a common prefix.
    pub(crate) info: Option<FileInfo>,
}

/// Returns the path of a key, or the reason why the key is not served.
type PathOf = Box<dyn Fn(&str) -> Result<String, Failure> + Send + Sync>;

/// A listing of the keys of a bucket. It holds a few pages of names for each level of the tree, and no
/// connection.
pub(crate) struct KeyListing {
    client: AsyncClient,
    path_of: PathOf,
    /// The query. Its `after` field advances to the last entry that was returned.
    query: KeyQuery,
    stack: Vec<Directory>,
    is_started: bool,
}

#[derive(Default)]
struct Directory {
    /// The key of the directory. It is empty for the top directory, and otherwise ends with a slash.
    key: String,
    page: VecDeque<FileInfo>,
    /// The name after which the next page begins; `None` at the end.
    more_after: Option<String>,
    /// Subdirectories that are held back because other entries may sort before their `name/` keys. Each name is a
    /// prefix of the next one, as with `a` and `a.b`. Their keys sort in reverse (`a.b/` before `a/`), so the last has
    /// the lowest key.
    deferred: Vec<FileInfo>,
    /// Whether the directory itself is listed as a key.
    is_key: bool,
    /// Subdirectories whose first page was prefetched together with that of an earlier sibling.
    ahead: Vec<Directory>,
    /// How many subdirectories to prefetch next time. The number grows while they turn out to be small.
    ahead_max: usize,
}

impl KeyQuery {
    /// Whether the directory with this key is the top of a recursive listing of all its entries.
    fn begins_walk(&self, key: &str) -> bool {
        self.delimiter.is_empty() && key == self.prefix
    }

    /// Returns the common prefix into which the delimiter rolls a key up, or `None` if the key is listed by itself.
    pub(crate) fn group_of<'a>(&self, key: &'a str) -> Option<&'a str> {
        let rest = key.strip_prefix(&self.prefix).filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..self.prefix.len() + rest.find(&self.delimiter)? + self.delimiter.len()])
    }
}

impl KeyListing {
    /// Starts a listing. If the directory of its prefix does not exist, the listing is empty.
    pub(crate) fn new(client: AsyncClient, path_of: PathOf, query: KeyQuery) -> Self {
        Self { client, path_of, query, stack: Vec::new(), is_started: false }
    }

    /// The next entry; `None` at the end. After an error or a cancellation, begin a new listing.
    ///
    /// # Errors
    /// As [`AsyncClient::list`].
    pub(crate) async fn next(&mut self) -> Result<Option<Listed>, Error> {
        while let Some((key, info)) = self.next_name().await? {
            let prefix = &self.query.prefix;
            let after = &self.query.after;
            let listed = match self.query.group_of(&key) {
                Some(group) => Listed { key: group.to_owned(), info: None },
                None if info.kind == EntryKind::File => Listed { key, info: Some(info) },
                None => {
                    let is_needed = (key.starts_with(prefix) || prefix.starts_with(&key))
                        && (key > *after || after.starts_with(&key));
                    if !is_needed || !self.enter(&key).await? {
                        continue;
                    }
                    Listed { key, info: Some(info) }
                }
            };
            if listed.key > self.query.after && listed.key.starts_with(&self.query.prefix) {
                self.query.after.clone_from(&listed.key);
                return Ok(Some(listed));
            }
        }
        Ok(None)
    }

    /// Returns the next file or directory in key order. The walk starts at the deepest directory that the query's
    /// prefix names.
    async fn next_name(&mut self) -> Result<Option<(String, FileInfo)>, Error> {
        if !core::mem::replace(&mut self.is_started, true) {
            let key = self.query.prefix.trim_end_matches(|character| character != '/').to_owned();
            if !can_be_path(&key) {
                return Ok(None);
            }
            // A link shows as a file. The listing of its path follows it, or finds that it leads to no directory.
            let top = self.open(&key).await?;
            if top.is_key {
                self.stack.push(Directory { ahead: vec![top], ..Directory::default() });
                return Ok(self.find(&key).await?.map(|info| (key, FileInfo { kind: EntryKind::Directory, ..info })));
            }
            self.stack.push(top);
        }
        while let Some(mut directory) = self.stack.pop() {
            if directory.page.is_empty() {
                self.read_page(&mut directory).await?;
            }
            let found = directory.take_next();
            if found.is_some() || directory.more_after.is_some() {
                self.stack.push(directory);
            }
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Descends into a directory. Returns whether the directory itself is listed as a key.
    async fn enter(&mut self, key: &str) -> Result<bool, Error> {
        let known =
            self.stack.last_mut().and_then(|parent| parent.ahead.extract_if(.., |frame| frame.key == key).next());
        let directory = match known {
            Some(directory) => directory,
            None => self.open_with_siblings(key).await?,
        };
        let is_key = directory.is_key;
        self.stack.push(directory);
        Ok(is_key)
    }

    async fn open_with_siblings(&mut self, key: &str) -> Result<Directory, Error> {
        let keys = self.stack.last().map_or_else(Vec::new, |parent| parent.next_directories(&self.query.prefix));
        let opens: Vec<_> = keys.iter().map(|key| self.open(key)).collect();
        let (directory, siblings) = join(self.open(key), join_all(opens)).await;
        let directory = directory?;
        if let Some(parent) = self.stack.last_mut() {
            // Drop the siblings that failed to open. They are opened again when the listing reaches them.
            parent.ahead = siblings.into_iter().flatten().collect();
            let is_small = directory.page.len() <= SMALL_ENTRIES_MAX;
            parent.ahead_max = if is_small { DIRECTORIES_AHEAD_MAX.min(4 * parent.ahead_max + 2) } else { 0 };
        }
        Ok(directory)
    }

    /// Starts listing a directory, at the first page that can contain keys that match the query.
    async fn open(&self, key: &str) -> Result<Directory, Error> {
        let first = (&self.query.after).max(&self.query.prefix);
        let name = first.strip_prefix(key).and_then(|rest| rest.split('/').next()).unwrap_or_default();
        let mut directory =
            Directory { key: key.to_owned(), more_after: Some(name.to_owned()), ..Directory::default() };
        let skipped = skipped_names(name)
            .map(|name| [key, name].concat())
            .filter(|skipped| skipped.starts_with(&self.query.prefix));
        let skipped: Vec<_> = skipped.collect();
        let finds: Vec<_> = skipped.iter().map(|key| self.find(key)).collect();
        let (exists, found) = join(self.read_page(&mut directory), join_all(finds)).await;
        for info in found.into_iter().rev().filter_map(Result::transpose) {
            directory.page.push_front(info?);
        }
        let path = (self.path_of)(key)?;
        directory.is_key = exists?
            && name.is_empty()
            && !key.is_empty()
            && (directory.page.is_empty() || !self.client.directory_properties(&path).await?.is_empty());
        Ok(directory)
    }

    /// Reads the next page of a directory. Returns false if the directory is gone, or the caller may not read it.
    async fn read_page(&self, directory: &mut Directory) -> Result<bool, Error> {
        let Some(after) = directory.more_after.take() else { return Ok(true) };
        // Ask for the first page without an entry limit, because the client library caches only unlimited listings.
        let count = if after.is_empty() { LIST_PAGE_ENTRIES_MAX } else { LATER_ENTRIES_MAX };
        let limit = (!after.is_empty()).then_some(count as u64);
        let path = (self.path_of)(&directory.key)?;
        let list = async {
            let list = if self.query.begins_walk(&directory.key) {
                AsyncClient::list_for_walk
            } else {
                AsyncClient::list_from
            };
            list(&self.client, &path, &after, limit)?.into_stream().take(count).try_collect().await
        };
        let Some(page) = self.unless_hidden(&directory.key, list.await)? else { return Ok(false) };
        directory.page = page;
        let wanted = self.query.prefix.strip_prefix(&directory.key).unwrap_or_default();
        let last = directory.page.get(count - 1).filter(|last| last.path.starts_with(wanted));
        directory.more_after = last.map(|last| last.path.clone());
        Ok(true)
    }

    /// Treats missing and forbidden entries as absent, because S3 cannot refuse just a part of a listing. A permission
    /// error is still returned if the query's prefix starts with the entry's key, as it does for the directory that the
    /// client asked to list. So is a refusal by the under-store: a sync would delete the keys that the listing lacks.
    fn unless_hidden<T>(&self, key: &str, result: Result<T, Error>) -> Result<Option<T>, Error> {
        let is_hidden = |error: &Error| match error.status() {
            Status::NotFound | Status::NotADirectory | Status::InvalidName => true,
            // A link that points outside a local-folder under-store is in no listing, so no key begins with it.
            Status::EscapesMount => true,
            Status::PermissionDenied => !error.is_from_store() && !self.query.prefix.starts_with(key),
            _ => false,
        };
        match result {
            Err(error) if is_hidden(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Looks up the metadata of one key. As in a listing, the result's `path` holds only the last component.
    async fn find(&self, key: &str) -> Result<Option<FileInfo>, Error> {
        if !can_be_path(key) {
            return Ok(None);
        }
        let path = (self.path_of)(key)?;
        let info = match self.unless_hidden(key, self.client.stat(&path).await) {
            // Treat special files as absent. Directory listings omit them, and this stat stands in for a listing entry.
            Err(error) if error.status() == Status::Unsupported => None,
            found => found?,
        };
        let name = key.split_terminator('/').next_back().unwrap_or_default();
        Ok(info.map(|info| FileInfo { path: name.to_owned(), ..info }))
    }
}

impl Directory {
    /// Returns the keys of the subdirectories to prefetch.
    fn next_directories(&self, prefix: &str) -> Vec<String> {
        let directories = self.deferred.iter().rev().chain(&self.page).filter(|info| info.kind == EntryKind::Directory);
        let keys = directories.take(self.ahead_max).map(|info| format!("{}{}/", self.key, info.path));
        keys.filter(|key| key.starts_with(prefix)).collect()
    }

    /// Takes the entry with the lowest key. Returns `None` at the end, or if the next page is needed to decide.
    fn take_next(&mut self) -> Option<(String, FileInfo)> {
        loop {
            let is_due = |info: &mut FileInfo| match self.page.front() {
                Some(next) => info.path.bytes().chain(*b"/").lt(next.path.bytes()),
                None => self.more_after.is_none(),
            };
            if let Some(info) = self.deferred.pop_if(is_due) {
                return Some((format!("{}{}/", self.key, info.path), info));
            }
            match self.page.pop_front()? {
                info if info.path.starts_with(UPLOAD_FILE_PREFIX) => {}
                info if info.kind == EntryKind::Directory => self.deferred.push(info),
                info => return Some((format!("{}{}", self.key, info.path), info)),
            }
        }
    }
}

fn can_be_path(key: &str) -> bool {
    !key.split_terminator('/').any(|name| matches!(name, "" | "." | ".."))
}

/// Returns, in order, the names that must be looked up separately when a listing resumes after `name`.
///
/// These names do not sort after `name`, so the resumed directory listing skips them. But if one is a directory, its
/// key ends with a slash and does sort after `name`. For `a.txt`, the names are `a` and `a.txt`, because the keys `a/`
/// and `a.txt/` both follow `a.txt`.
fn skipped_names(name: &str) -> impl Iterator<Item = &str> {
    let ends = name.match_indices(|character| character < '/').map(|(at, _)| at).chain([name.len()]);
    ends.filter(|end| *end > 0).map(|end| &name[..end])
}
