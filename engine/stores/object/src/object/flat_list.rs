//! Recursive listings, which use no delimiter. One such request can list many small directories. It can also replace a
//! stat, because it shows both the object `a` and keys under `a/`.
//!
//! Stores differ in where they sort the keys under `a/`: right after `a`, or after `a-b`. But all stores sort them
//! before `a0`, because `0` is the character after `/`. This file relies only on that.

use std::{collections::BTreeMap, sync::Arc};

use futures::{StreamExt, stream};

use super::{
    Inner,
    escape::is_escaped,
    key_pages::KeyPages,
    list::{KEYS_MAX, entries_of, name_of},
    protocol::{Key, ListStart},
    to_stat,
};
use citius_understore::{Entry, Error, Result, Stat, StorePath, TreePages};

/// The number of keys to list when a listing replaces a stat. It is enough to get past neighbours such as `name.tmp`.
pub(super) const STAT_KEYS_MAX: usize = 8;
/// A recursive listing stops once it has buffered this many keys for directories that are not fully listed yet. A large
/// directory is just as cheap to list on its own.
const HELD_KEYS_MAX: usize = 20 * KEYS_MAX;

/// Whether keys under `dir` can still come after `key` in a listing. `dir` must have no trailing slash, and `key` must
/// not sort before `dir`.
fn can_follow(dir: &str, key: &str) -> bool {
    key.strip_prefix(dir).is_some_and(|rest| rest.bytes().next().is_none_or(|byte| byte <= b'/'))
}

impl Inner {
    /// See [`citius_understore::UnderStore::stat_by_listing`].
    pub(super) async fn stat_by_listing(&self, path: &StorePath) -> Result<Stat> {
        if path.is_root() || is_escaped(path.as_str()) || !self.protocol.rules().is_consistent {
            return self.stat(path).await;
        }
        let key = self.key(path)?;
        let dir_key = self.dir_key(path)?;
        let (keys, more) = match self.keys(&key, false, STAT_KEYS_MAX, &ListStart::First).await {
            Err(error @ (Error::Unreachable { .. } | Error::TimedOut { .. })) => return Err(error),
            // Fall back to a plain stat. The bucket policy may forbid listings, or allow them only for whole
            // directories.
            Err(_) => return self.stat(path).await,
            Ok(listed) => listed,
        };
        // Drop the cached HEAD response for this path. The object's metadata may have changed, and a listing does not
        // show that.
        self.seen_objects.lock().pop(path.as_str());
        let is_past = keys.iter().any(|found| !can_follow(&key, name_of(found)));
        match keys.iter().find(|found| found.name.as_ref() == Ok(&key)).and_then(|found| found.object.as_ref()) {
            Some(object) if object.len > 0 => to_stat(path.as_str(), object),
            _ if keys.iter().any(|found| name_of(found).starts_with(&dir_key)) => Ok(Stat::dir(0)),
            None if self.protocol.has_empty_folders() => self.stat(path).await,
            None if more.is_none() || is_past && self.protocol.lists_in_order() => {
                Err(Error::NotFound { path: path.to_string() })
            }
            _ => self.stat(path).await,
        }
    }
}

/// The state of a recursive listing of sibling directories.
struct TreeListing {
    inner: Arc<Inner>,
    /// The key of the parent directory of the listed trees, with its trailing slash.
    prefix: String,
    /// The keys and common prefixes seen so far for each directory that is not fully listed. The map's keys have no
    /// trailing slash.
    incomplete: BTreeMap<String, Vec<Key>>,
}

/// See [`citius_understore::UnderStore::list_trees_from`].
pub(super) fn trees_from(inner: Arc<Inner>, first: &StorePath) -> Option<TreePages> {
    if is_escaped(first.as_str()) || !inner.protocol.rules().is_consistent || !inner.protocol.lists_in_order() {
        return None;
    }
    let prefix = inner.dir_key(&first.parent()?).ok()?;
    let key_pages = KeyPages::new(Arc::clone(&inner), prefix.clone(), false, Some(inner.key(first).ok()?));
    let listing = TreeListing { inner, prefix, incomplete: BTreeMap::new() };
    let pages = stream::try_unfold((listing, Some(key_pages)), |(mut listing, key_pages)| async move {
        let Some(mut key_pages) = key_pages else { return Ok(None) };
        let page = key_pages.next().await?;
        if !listing.inner.protocol.lists_in_order() {
            return Ok(None);
        }
        let directories = listing.add_page(page.keys, page.is_last).await;
        let has_room = listing.incomplete.values().map(Vec::len).sum::<usize>() < HELD_KEYS_MAX;
        Ok(Some((directories, (listing, (has_room && !page.is_last).then_some(key_pages)))))
    });
    Some(pages.boxed())
}

impl TreeListing {
    /// Adds one page of listed keys, and returns the directories that are now fully listed, with their entries.
    async fn add_page(&mut self, keys: Vec<Key>, is_last: bool) -> Vec<(StorePath, Vec<Entry>)> {
        let last = keys.last().and_then(|key| key.name.clone().ok());
        keys.into_iter().for_each(|key| self.add(key));
        let is_complete = |dir: &str| is_last || last.as_ref().is_some_and(|last| !can_follow(dir, last));
        let complete: Vec<_> = self.incomplete.extract_if(.., |dir, _| is_complete(dir)).collect();
        let mut directories = Vec::new();
        let mount_bytes = self.inner.prefix_key().len();
        for (dir, keys) in complete {
            if let Ok(path) = StorePath::parse(&dir[mount_bytes..])
                && path.as_str() == &dir[mount_bytes..]
                && !path.is_root()
                && !is_escaped(path.as_str())
                && let Some(entries) = entries_of(Arc::clone(&self.inner), path.clone(), keys).await
            {
                directories.push((path, entries));
            }
        }
        directories
    }

    /// Records a listed key as an entry of its directory. A directory that is seen for the first time is in turn
    /// recorded as an entry of its parent.
    fn add(&mut self, mut key: Key) {
        let name = name_of(&key).to_owned();
        let is_text = key.name.is_ok();
        let mut rest = name.as_str();
        while let Some((dir, _)) = rest.rsplit_once('/').filter(|(dir, _)| dir.starts_with(&self.prefix)) {
            if let Some(keys) = self.incomplete.get_mut(dir) {
                return keys.push(key);
            }
            self.incomplete.insert(dir.to_owned(), vec![key]);
            let name = if is_text { Ok } else { Err }(format!("{dir}/"));
            (key, rest) = (Key { name, object: None }, dir);
        }
    }
}
