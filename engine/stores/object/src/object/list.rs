//! Listings: pages of keys and prefixes, sorted by name, without directory markers.
//!
//! A directory is a prefix with keys under it, or a marker: an empty object whose key ends in a slash, or one whose key
//! has no slash ([`DirectoryMarker`]). The marker of the listed directory itself is not an entry, and neither are those
//! of other tools (`markers.rs`).
//!
//! In the diagram, a *segment* is the path component of a key that follows the listed directory. A name that is too
//! long is shortened to a prefix, its *head*, plus a digest. Names with the same head must then be sorted again.
//!
//! ```text
//!  keys ──▶ segments, sorted (NameOrder) ──▶ escaped names, sorted within a head (escape.rs) ──▶ pages
//! ```

use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    sync::Arc,
};

use futures::{StreamExt, TryStreamExt, stream};

use super::{
    Inner,
    escape::{escape, escape_hidden, head_of, is_empty_or_dots, segment_before},
    key_pages::KeyPages,
    markers::is_folder_marker,
    protocol::{DirectoryMarker, Key, Keys, ListQuery, ListStart, Object},
    to_stat,
};
use citius_understore::{
    ATTRIBUTES_TREE, Entry, Error, PAGE_ENTRIES_MAX, Page, Pages, Refusal, Result, Stat, StorePath, check_component,
    name_order::{self, NameOrder},
    report_progress,
};

/// Keys requested per page.
pub(super) const KEYS_MAX: usize = 1000;
const REFUSALS_BUFFERED_MAX: usize = PAGE_ENTRIES_MAX;
/// The maximum number of consecutive empty pages in a listing. S3 returns empty pages while it skips delete markers;
/// this allows for a hundred million of them.
const EMPTY_PAGES_MAX: usize = 100_000;
/// A name that is too long is shortened to a prefix plus a digest. A listing buffers the names with the same prefix to
/// sort them again, and this is the limit on their number.
const SAME_HEAD_NAMES_MAX: usize = 100_000;
/// The maximum number of entries that are sorted in memory if the store does not list in order. They take about 300 MB.
const UNSORTED_KEYS_MAX: usize = 1_000_000;
const REPEATED_TOKEN: &str = "the store returned the same continuation token twice, so the listing would never end";

impl Inner {
    /// Returns the next page of keys that begin with `prefix`, sorted, and the continuation token. The page is empty
    /// only at the end of the listing, because this skips empty pages, which S3 sends while it passes delete markers.
    pub(super) async fn keys(
        &self,
        prefix: &str,
        is_delimited: bool,
        count_max: usize,
        from: &ListStart,
    ) -> Result<(Vec<Key>, Option<String>)> {
        if prefix.len() > self.protocol.rules().key_bytes_max {
            // The prefix is longer than any key can be. Send no request, because some stores would reject it.
            return Ok((Vec::new(), None));
        }
        let mut page = self.page_of_keys(&ListQuery { prefix, is_delimited, count_max, from }).await?;
        let mut empty_pages = 0;
        while page.keys.is_empty()
            && let Some(token) = page.next
        {
            empty_pages += 1;
            if empty_pages > EMPTY_PAGES_MAX {
                return Err(Error::store(prefix, format!("the store sent {EMPTY_PAGES_MAX} empty pages in a row")));
            }
            // Ask for the largest page size, even if the caller wants fewer keys. Some stores count the deleted keys
            // that they skip against the page size, so small pages would take many more requests.
            let from = &ListStart::Token(token);
            page = self.page_of_keys(&ListQuery { prefix, is_delimited, count_max: KEYS_MAX, from }).await?;
        }
        // Stores return objects and common prefixes as two sorted lists. Merge them.
        page.keys.sort_by(|a, b| name_of(a).cmp(name_of(b)));
        Ok((page.keys, page.next))
    }

    pub(super) async fn page_of_keys(&self, query: &ListQuery<'_>) -> Result<Keys> {
        let page = self.protocol.keys(query).await?;
        if let ListStart::Token(token) = query.from {
            if page.next.as_ref() == Some(token) {
                return Err(Error::store(query.prefix, REPEATED_TOKEN));
            }
            report_progress();
        }
        // Many servers treat the prefix `a//` as `a/`, and wrongly return the keys of `a/`. Such a server has no keys
        // under `a//`, so discard its answer and return an empty listing.
        let is_odd = query.prefix.split('/').rev().skip(1).any(is_empty_or_dots);
        if is_odd && page.keys.iter().any(|key| !name_of(key).starts_with(query.prefix)) {
            return Ok(Keys { keys: Vec::new(), next: None });
        }
        Ok(page)
    }

    /// Lists all keys and common prefixes of a directory, sorted and deduplicated in memory. This works even if the
    /// store lists them in no order or repeats them.
    pub(super) async fn sorted_keys(&self, dir_key: &str) -> Result<Vec<Key>> {
        let mut sorted = BTreeMap::new();
        let mut tokens = HashSet::new();
        let mut from = ListStart::First;
        while sorted.len() <= UNSORTED_KEYS_MAX {
            let (keys, next) = self.keys(dir_key, true, KEYS_MAX, &from).await?;
            sorted.extend(keys.into_iter().map(|key| (name_of(&key).to_owned(), key)));
            match next {
                None => return Ok(sorted.into_values().collect()),
                Some(token) if tokens.insert(token.clone()) => from = ListStart::Token(token),
                Some(_) => return Err(Error::store(dir_key, REPEATED_TOKEN)),
            }
        }
        let operation = "list so large a directory, because it does not sort its keys";
        Err(Error::NotSupported { store: self.protocol.endpoint().to_owned(), operation })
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
    /// The unescaped name after which the store starts listing; empty to start at the first key.
    start: String,
    order: NameOrder<Object>,
    /// The prefix that the names in `same_head` share. Very long names are shortened to a prefix plus a digest, which
    /// changes their order, so they are buffered there and sorted again. `None` if the last listed name was not that
    /// long.
    head: Option<String>,
    same_head: BTreeMap<String, Stat>,
    entries: VecDeque<Entry>,
    refused: VecDeque<Refusal>,
    /// `None` after the last page.
    key_pages: Option<KeyPages>,
    is_first_page: bool,
    has_entries: bool,
}

/// The pages of a directory's entries that follow the name `after`, in name order.
pub(super) fn pages(inner: Arc<Inner>, dir: StorePath, after: String) -> Pages {
    let pages = async move {
        if inner.check_escaped(&dir).await?.is_some_and(|stat| stat.is_file()) {
            return Err(Error::NotADirectory { path: dir.to_string() });
        }
        let next_page =
            |mut listing: Listing| async move { Ok::<_, Error>(listing.page().await?.map(|page| (page, listing))) };
        Ok(stream::try_unfold(Listing::new(inner, dir, after)?, next_page))
    };
    stream::once(pages).try_flatten().boxed()
}

/// Converts all keys and common prefixes of a directory to entries. Returns `None` if one cannot be converted.
pub(super) async fn entries_of(inner: Arc<Inner>, dir: StorePath, mut keys: Vec<Key>) -> Option<Vec<Entry>> {
    let mut listing = Listing { key_pages: None, ..Listing::new(inner, dir, String::new()).ok()? };
    let mut entries = Vec::new();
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
        let start = segment_before(&after).to_owned();
        let start_key = (!start.is_empty()).then(|| format!("{prefix}{start}"));
        let key_pages = Some(KeyPages::new(Arc::clone(&inner), prefix.clone(), true, start_key));
        Ok(Self {
            inner,
            dir,
            prefix,
            after,
            start,
            order: NameOrder::default(),
            head: None,
            same_head: BTreeMap::new(),
            entries: VecDeque::new(),
            refused: VecDeque::new(),
            key_pages,
            is_first_page: true,
            has_entries: false,
        })
    }

    /// Returns the next page of entries, or `None` at the end of the listing.
    async fn page(&mut self) -> Result<Option<Page>> {
        loop {
            self.name_ordered().await?;
            if self.entries.len() >= PAGE_ENTRIES_MAX || self.refused.len() >= REFUSALS_BUFFERED_MAX {
                break;
            }
            let Some(key_pages) = self.key_pages.take() else {
                self.end_head();
                break;
            };
            self.fetch(key_pages).await?;
        }
        let mut page = Page::default();
        page.entries.extend(self.entries.drain(..PAGE_ENTRIES_MAX.min(self.entries.len())));
        let room = PAGE_ENTRIES_MAX - page.entries.len();
        page.refused.extend(self.refused.drain(..room.min(self.refused.len())));
        if page == Page::default() {
            debug_assert!(
                self.key_pages.is_none() && self.refused.is_empty(),
                "an empty page would end the stream early"
            );
            return Ok(None);
        }
        Ok(Some(page))
    }

    /// Takes the listed names whose position in the sort order is final, escapes them, and queues them as entries.
    async fn name_ordered(&mut self) -> Result<()> {
        while let Some((segment, entry)) = self.order.pop() {
            let (name, stat) = match entry {
                name_order::Entry::Object(object) | name_order::Entry::Empty(object) => {
                    (escape(&segment).into_owned(), to_stat(&segment, &object))
                }
                name_order::Entry::Dir if !self.is_hidden_at_start(&segment).await? => {
                    (escape(&segment).into_owned(), Ok(Stat::dir(0)))
                }
                name_order::Entry::Dir | name_order::Entry::HiddenDir => (escape_hidden(&segment), Ok(Stat::dir(0))),
            };
            let head = head_of(&segment);
            if head != self.head.as_deref() {
                self.end_head();
                self.head = head.map(str::to_owned);
            }
            match (check_component(&name), stat) {
                _ if name <= self.after => {}
                (Err(reason), _) => self.refuse(name, reason),
                (_, Err(_)) => self.refuse(name, "the store sent no version for it"),
                (_, Ok(stat)) if head.is_none() => self.entries.push_back(Entry { name, stat }),
                (_, Ok(stat)) if self.same_head.len() < SAME_HEAD_NAMES_MAX => drop(self.same_head.insert(name, stat)),
                _ => return Err(Error::store(&self.prefix, "too many long names begin alike to sort them")),
            }
        }
        Ok(())
    }

    fn end_head(&mut self) {
        self.entries.extend(std::mem::take(&mut self.same_head).into_iter().map(|(name, stat)| Entry { name, stat }));
    }

    /// Whether the directory `segment` is hidden by a non-empty object of the same name. A listing that resumes right
    /// after that name does not see the object, so this asks the store with a HEAD request.
    async fn is_hidden_at_start(&self, segment: &str) -> Result<bool> {
        if self.start.is_empty() || segment != self.start {
            return Ok(false);
        }
        match self.inner.protocol.head(&format!("{}{segment}", self.prefix)).await {
            Ok(head) => Ok(head.object.len > 0),
            Err(error) if error.is_transient() => Err(error),
            Err(_) => Ok(false),
        }
    }

    async fn fetch(&mut self, mut key_pages: KeyPages) -> Result<()> {
        let is_first_page = std::mem::take(&mut self.is_first_page);
        let (keys, is_last) = match key_pages.next().await? {
            page if self.inner.protocol.lists_in_order() => (page.keys, page.is_last),
            // The earlier pages were treated as sorted, so this listing cannot be continued.
            _ if !is_first_page => {
                return Err(Error::store(&self.prefix, "the store turned out not to sort its keys; try again"));
            }
            page if page.is_last && self.start.is_empty() => (page.keys, true),
            _ => (self.inner.sorted_keys(&self.prefix).await?, true),
        };
        let keys = self.inner.without_deleted_prefixes(&self.prefix, keys).await?;
        self.has_entries |= !keys.is_empty();
        let has_slash = self.inner.protocol.rules().directory_marker == DirectoryMarker::WithSlash;
        if has_slash && keys.first().is_some_and(|key| key.object.is_some() && name_of(key) == self.prefix) {
            // Remember that this directory has a marker object. Programs often list a directory and then delete its
            // files, and each delete would otherwise have to check for the marker.
            self.inner.markers.remember(&self.dir);
        }
        if !self.has_entries && is_last && !self.dir.is_root() {
            let has_others = !self.start.is_empty() && self.inner.has_keys(&self.prefix).await?;
            if !has_others {
                self.check_is_directory().await?;
            }
        }
        for key in keys {
            self.add(key);
        }
        for segment in self.order.unresolved_names() {
            let is_dir = segment >= self.start && self.is_directory(&segment).await?;
            self.order.resolve(segment, is_dir);
        }
        if is_last {
            self.order.finish();
        } else {
            self.key_pages = Some(key_pages);
        }
        Ok(())
    }

    async fn is_directory(&self, segment: &str) -> Result<bool> {
        match self.inner.has_keys(&format!("{}{segment}/", self.prefix)).await {
            // Some stores reject a prefix with an empty or dot segment. They cannot have such a directory.
            Err(Error::InvalidName { .. } | Error::NameTooLong { .. } | Error::Store { .. })
                if is_empty_or_dots(segment) =>
            {
                Ok(false)
            }
            listed => listed,
        }
    }

    /// Checks that the listed path is a directory, after its listing has returned no keys. It can still be one, because
    /// some directory markers have keys outside the directory's prefix.
    async fn check_is_directory(&self) -> Result<()> {
        if self.inner.stat_by_listing(&self.dir).await?.is_file() {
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
        let segment = name.strip_suffix('/').unwrap_or(name).to_owned();
        if segment < self.start || segment.starts_with(ATTRIBUTES_TREE) {
            return;
        }
        let has_marker_without_slash = self.inner.protocol.rules().directory_marker == DirectoryMarker::WithoutSlash;
        match key.object {
            Some(object) if name.is_empty() && object.len > 0 => {
                self.order.push(segment, name_order::Entry::Object(object))
            }
            // The marker of the listed directory.
            _ if name.is_empty() => {}
            Some(_) if name.ends_with('/') && has_marker_without_slash => self.order.push_marker(segment),
            // An object whose key ends in a slash marks a subdirectory. The store may list it as an object instead of
            // as a common prefix.
            Some(_) if name.ends_with('/') => self.order.push(segment, name_order::Entry::Dir),
            Some(object) if is_folder_marker(name, &object) => {}
            Some(object) if object.len == 0 => self.order.push(segment, name_order::Entry::Empty(object)),
            Some(object) => self.order.push(segment, name_order::Entry::Object(object)),
            None => self.order.push(segment, name_order::Entry::Dir),
        }
    }

    fn refuse(&mut self, name: String, reason: &'static str) {
        self.refused.push_back(Refusal { name, reason });
    }
}
