//! Finds the keys of paths with escaped names (`escape.rs`).
//!
//! An escaped name exists only if the store lists its key, and Citius creates none. Many servers read `a//b` as `a/b`,
//! and some `a/../b` as `b`. A name that merely could be decoded would be a second path to such an object, past the
//! permissions of the first one, or a path out of the mounted prefix.
//!
//! Budget: one or two listings for each escaped name in a path, and nothing for other paths.

use std::num::NonZeroUsize;

use lru::LruCache;
use parking_lot::Mutex;

use super::{
    Inner,
    escape::{Segment, escape, hiding_name, is_escaped, unescape},
    flat_list::STAT_KEYS_MAX,
    list::{KEYS_MAX, name_of},
    protocol::ListStart,
    to_stat,
};
use citius_understore::{Error, Result, Stat, StorePath};

const LONG_SEGMENTS_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("it is not 0");

/// Long segments by their names. A name has the digest of its segment, so an entry is never out of date.
pub(super) struct LongSegments(Mutex<LruCache<String, String>>);

impl Default for LongSegments {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(LONG_SEGMENTS_MAX)))
    }
}

impl Inner {
    /// The part of a path's key behind the mounted prefix. Its long segments must have been found.
    pub(super) fn unescape_path(&self, path: &StorePath) -> Result<String> {
        let segments = path.as_str().split('/').map(|name| {
            let name = hiding_name(name).unwrap_or(name);
            match unescape(name)? {
                Segment::Whole(segment) => Some(segment),
                Segment::Head(_) => self.long_segments.0.lock().get(name).cloned(),
            }
        });
        segments.collect::<Option<Vec<_>>>().map(|segments| segments.join("/")).ok_or_else(|| unlisted_name(path))
    }

    /// Finds the long segments of a path whose version shows that it has existed.
    pub(super) async fn find_long_segments(&self, path: &StorePath) -> Result<()> {
        for escaped in escaped_paths(path) {
            if !Box::pin(self.find_long_segment(&escaped)).await? {
                return Err(Error::NotFound { path: path.to_string() });
            }
        }
        Ok(())
    }

    /// Checks that all escaped names of a path exist. Returns its metadata if the last name is one of them.
    ///
    /// # Errors
    /// `InvalidName` if an escaped name does not exist, because it cannot be created either.
    pub(super) async fn check_escaped(&self, path: &StorePath) -> Result<Option<Stat>> {
        for escaped in escaped_paths(path) {
            match Box::pin(self.stat_escaped(&escaped)).await? {
                Some(stat) if escaped == *path => return Ok(Some(stat)),
                Some(stat) if !stat.is_file() => {}
                _ => return Err(unlisted_name(path)),
            }
        }
        Ok(None)
    }

    async fn stat_escaped(&self, path: &StorePath) -> Result<Option<Stat>> {
        if !self.find_long_segment(path).await? {
            return Ok(None);
        }
        let key = self.key(path)?;
        let dir_key = self.dir_key(path)?;
        let (keys, _) = self.keys(&key, false, STAT_KEYS_MAX, &ListStart::First).await?;
        let object = keys.iter().find(|found| found.name.as_ref() == Ok(&key)).and_then(|found| found.object.as_ref());
        let has_content = object.is_some_and(|object| object.len > 0);
        let is_hidden = hiding_name(path.name()).is_some();
        if has_content == is_hidden
            && (keys.iter().any(|found| name_of(found).starts_with(&dir_key)) || self.has_keys(&dir_key).await?)
        {
            return Ok(Some(Stat::dir(0)));
        }
        // An empty object whose key ends in a slash is the marker of the directory above.
        let file = object.filter(|_| !is_hidden && (has_content || !key.ends_with('/')));
        file.map(|object| to_stat(path.as_str(), object)).transpose()
    }

    /// Returns `false` if the last name of a path is that of a long segment which its directory does not have.
    async fn find_long_segment(&self, path: &StorePath) -> Result<bool> {
        let name = hiding_name(path.name()).unwrap_or(path.name());
        let (Some(Segment::Head(head)), Some(dir)) = (unescape(name), path.parent()) else { return Ok(true) };
        if self.long_segments.0.lock().get(name).is_some() {
            return Ok(true);
        }
        let dir_key = self.dir_key(&dir)?;
        let prefix = format!("{dir_key}{head}");
        let mut next = Some(ListStart::First);
        while let Some(from) = next {
            let (keys, more) = self.keys(&prefix, true, KEYS_MAX, &from).await?;
            let mut segments = keys.iter().filter_map(|key| key.name.as_ref().ok()?.strip_prefix(&dir_key));
            if let Some(segment) = segments.find(|segment| escape(segment.trim_end_matches('/')) == name) {
                self.long_segments.0.lock().put(name.to_owned(), segment.trim_end_matches('/').to_owned());
                return Ok(true);
            }
            next = more.map(ListStart::Token);
        }
        Ok(false)
    }
}

/// The path and its ancestors whose last names are escaped, from the top down.
fn escaped_paths(path: &StorePath) -> Vec<StorePath> {
    let paths = std::iter::successors(Some(path.clone()), StorePath::parent);
    let mut escaped: Vec<_> =
        paths.take_while(|path| is_escaped(path.as_str())).filter(|path| is_escaped(path.name())).collect();
    escaped.reverse();
    escaped
}

fn unlisted_name(path: &StorePath) -> Error {
    let reason = "names on this under-store hold no control characters, except the escaped names that it lists";
    Error::InvalidName { path: path.to_string(), reason: reason.to_owned() }
}
