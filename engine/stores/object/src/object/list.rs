//! Listings: pages of keys and prefixes, sorted by name, without directory markers.
//!
//! A directory is a prefix with keys under it, or a marker: an empty object whose key ends in a slash, or one whose key
//! has no slash ([`DirectoryMarker`]). The marker of the listed directory itself is not an entry, and neither are those of
//! other tools (`markers.rs`).

use std::{collections::VecDeque, sync::Arc};

use futures::{StreamExt, stream};

use super::{
    Inner,
    markers::is_folder_marker,
    protocol::{DirectoryMarker, Key, Keys, ListQuery, ListStart, Object},
    to_stat,
};
use citius_understore::{
    Entry, Error, PAGE_ENTRIES_MAX, Page, Pages, Refusal, Result, Stat, StorePath, check_component,
    name_order::{self, NameOrder},
    report_progress,
};

/// Keys requested per page.
pub(super) const KEYS_MAX: usize = 1000;
const REFUSALS_BUFFERED_MAX: usize = PAGE_ENTRIES_MAX;

impl Inner {
    /// One page of keys that begin with `prefix`, in order, and the token of the next page.
    pub(super) async fn keys(
        &self,
        prefix: &str,
        is_delimited: bool,
        count_max: usize,
        from: &ListStart,
    ) -> Result<(Vec<Key>, Option<String>)> {
        if prefix.len() > self.protocol.rules().key_bytes_max {
            // No key is that long, and some stores refuse such a request.
            return Ok((Vec::new(), None));
        }
        let Keys { mut keys, next } = self.protocol.keys(&ListQuery { prefix, is_delimited, count_max, from }).await?;
        // Stores return objects and common prefixes as two sorted lists. Merge them.
        keys.sort_by(|a, b| name_of(a).cmp(name_of(b)));
        if let (Some(next), ListStart::Token(from)) = (&next, from)
            && next == from
        {
            return Err(Error::store(
                prefix,
                "the store returned the same continuation token twice, so the listing would never end",
            ));
        }
        if matches!(from, ListStart::Token(_)) {
            report_progress();
        }
        Ok((keys, next))
    }

    /// Whether any key begins with `dir_key`, which ends in a slash, or is empty for the whole bucket.
    pub(super) async fn has_keys(&self, dir_key: &str) -> Result<bool> {
        Ok(!self.keys(dir_key, false, 1, &ListStart::First).await?.0.is_empty())
    }
}

pub(super) fn name_of(key: &Key) -> &str {
    match &key.name {
        Ok(name) | Err(name) => name,
    }
}

/// A listing in progress.
struct Listing {
    inner: Arc<Inner>,
    dir: StorePath,
    /// Key of the directory, with its slash.
    prefix: String,
    /// Entries up to and including this name are left out.
    after: String,
    order: NameOrder<Object>,
    refused: VecDeque<Refusal>,
    /// Start of the next page; `None` after the last one.
    next: Option<ListStart>,
    has_entries: bool,
}

/// The pages of a directory behind `after`, in name order.
///
/// Keys of names behind `after` are also behind the key `after` itself, because they are the name, or the name and a
/// slash. A listing that starts at that key therefore misses nothing. It may return names that are not wanted.
pub(super) fn pages(inner: Arc<Inner>, dir: StorePath, after: String) -> Pages {
    stream::try_unfold(Some(Listing::new(inner, dir, after)), |state| async move {
        let Some(state) = state else { return Ok(None) };
        let mut listing = state?;
        let page = listing.page().await?;
        Ok(page.map(|page| (page, Some(Ok(listing)))))
    })
    .boxed()
}

/// The entries of a directory whose keys and common prefixes are all known; `None` if one of them cannot be served.
pub(super) async fn entries_of(inner: Arc<Inner>, dir: StorePath, mut keys: Vec<Key>) -> Option<Vec<Entry>> {
    let (mut listing, mut entries) =
        (Listing { next: None, ..Listing::new(inner, dir, String::new()).ok()? }, Vec::new());
    keys.sort_by(|a, b| name_of(a).cmp(name_of(b)));
    keys.into_iter().for_each(|key| listing.add(key));
    listing.order.finish();
    while let Some(page) = listing.page().await.ok()? {
        entries.extend(page.refused.is_empty().then_some(page.entries)?);
    }
    Some(entries)
}

impl Listing {
    fn new(inner: Arc<Inner>, dir: StorePath, after: String) -> Result<Self> {
        let prefix = inner.dir_key(&dir)?;
        let next = if after.is_empty() { ListStart::First } else { ListStart::After(format!("{prefix}{after}")) };
        let (order, refused) = (NameOrder::default(), VecDeque::new());
        Ok(Self { inner, dir, prefix, after, order, refused, next: Some(next), has_entries: false })
    }

    /// The next full page, or the last entries.
    async fn page(&mut self) -> Result<Option<Page>> {
        while self.order.ready() < PAGE_ENTRIES_MAX && self.refused.len() < REFUSALS_BUFFERED_MAX {
            let Some(from) = self.next.take() else { break };
            self.fetch(&from).await?;
        }
        let mut page = Page::default();
        while page.entries.len() < PAGE_ENTRIES_MAX
            && let Some((name, entry)) = self.order.pop()
        {
            let stat = match entry {
                name_order::Entry::Dir => Ok(Stat::dir(0)),
                name_order::Entry::Object(object) | name_order::Entry::Empty(object) => to_stat(&name, &object),
            };
            match stat {
                Ok(stat) => page.entries.push(Entry { name, stat }),
                Err(_) => self.refuse(name, "the store sent no version for it"),
            }
        }
        for name in self.order.take_shadowed() {
            self.refuse(format!("{name}/"), "an object of the same name hides this directory");
        }
        let room = PAGE_ENTRIES_MAX - page.entries.len();
        page.refused.extend(self.refused.drain(..room.min(self.refused.len())));
        if page == Page::default() {
            debug_assert!(self.next.is_none() && self.refused.is_empty(), "an empty page would end the stream early");
            return Ok(None);
        }
        Ok(Some(page))
    }

    async fn fetch(&mut self, from: &ListStart) -> Result<()> {
        let (keys, next) = self.inner.keys(&self.prefix, true, KEYS_MAX, from).await?;
        self.has_entries |= !keys.is_empty();
        if !self.has_entries && next.is_none() && !self.dir.is_root() {
            let has_others = !self.after.is_empty() && self.inner.has_keys(&self.prefix).await?;
            if !has_others {
                self.check_is_directory().await?;
            }
        }
        for key in keys {
            self.add(key);
        }
        for name in self.order.unresolved_names() {
            let is_wanted = name.as_str() > self.after.as_str();
            let is_dir = is_wanted && self.inner.has_keys(&format!("{}{name}/", self.prefix)).await?;
            self.order.resolve(name, is_dir);
        }
        self.next = next.map(ListStart::Token);
        if self.next.is_none() {
            self.order.finish();
        }
        Ok(())
    }

    /// Called if no key is under the prefix. Succeeds if the path is a directory whose marker is not under its prefix.
    async fn check_is_directory(&self) -> Result<()> {
        if self.inner.stat(&self.dir).await?.is_file() {
            return Err(Error::NotADirectory { path: self.dir.to_string() });
        }
        Ok(())
    }

    fn add(&mut self, key: Key) {
        let name = match key.name {
            Ok(name) => name,
            Err(lossy) => return self.refuse(lossy, "the key is not UTF-8"),
        };
        let Some(name) = name.strip_prefix(&self.prefix) else {
            return self.refuse(name, "the store listed a key outside the requested prefix");
        };
        if name.is_empty() {
            if self.after.is_empty() && key.object.is_some_and(|object| object.len > 0) {
                self.refuse(
                    ".".to_owned(),
                    "the directory's own key, which ends in a slash, is an object with content",
                );
            }
            return;
        }
        let base_name = name.strip_suffix('/').unwrap_or(name);
        // An empty name, from a key with two slashes in a row, is still reported as refused.
        if !self.after.is_empty() && base_name <= self.after.as_str() {
            return;
        }
        if let Err(reason) = check_component(base_name) {
            return self.refuse(name.to_owned(), reason);
        }
        if base_name.contains(|c: char| c.is_ascii_control()) {
            return self.refuse(name.escape_debug().to_string(), "the name contains a control character");
        }
        let has_marker_without_slash = self.inner.protocol.rules().directory_marker == DirectoryMarker::WithoutSlash;
        match key.object {
            Some(_) if name.ends_with('/') && has_marker_without_slash => self.order.push_marker(base_name.to_owned()),
            // A marker is listed as an object if the delimiter was not applied to it.
            Some(_) if name.ends_with('/') => self.order.push(base_name.to_owned(), name_order::Entry::Dir),
            Some(object) if is_folder_marker(name, &object) => {}
            Some(object) if object.len == 0 => self.order.push(base_name.to_owned(), name_order::Entry::Empty(object)),
            Some(object) => self.order.push(base_name.to_owned(), name_order::Entry::Object(object)),
            None => self.order.push(base_name.to_owned(), name_order::Entry::Dir),
        }
    }

    fn refuse(&mut self, name: String, reason: &'static str) {
        self.refused.push_back(Refusal { name, reason });
    }
}
