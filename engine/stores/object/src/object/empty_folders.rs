//! Handles empty directories that have no marker object. They occur in object stores that are backed by a file system
//! ([`Protocol::has_empty_folders`]).
//!
//! Only a listing with a delimiter shows such a directory, as a common prefix. Renames and deletions treat it as if it
//! had a marker.
//!
//! This costs one more listing for the stat of a missing path, and one for each directory of a tree that is renamed or
//! deleted. Other stores pay nothing.
//!
//! [`Protocol::has_empty_folders`]: super::Protocol::has_empty_folders

use super::{
    Inner,
    list::name_of,
    protocol::{Key, Object},
};
use citius_understore::Result;

impl Inner {
    /// Whether `dir_key` is an empty directory without a marker object. Only stores backed by a file system have those.
    pub(super) async fn is_empty_folder(&self, dir_key: &str) -> Result<bool> {
        let Some(key) = dir_key.strip_suffix('/').filter(|_| self.protocol.has_empty_folders()) else {
            return Ok(false);
        };
        Ok(self.sorted_keys(key).await?.iter().any(|found| name_of(found) == dir_key))
    }

    /// Returns a made-up directory marker for each empty folder at or below a directory.
    pub(super) async fn empty_folders(&self, dir_key: &str) -> Result<Vec<Key>> {
        let mut markers = Vec::new();
        let mut unvisited = Vec::from_iter(self.protocol.has_empty_folders().then(|| dir_key.to_owned()));
        while let Some(dir) = unvisited.pop() {
            let entries = self.sorted_keys(&dir).await?;
            if entries.is_empty() && (dir != dir_key || self.is_empty_folder(dir_key).await?) {
                let marker = Object { len: 0, version: String::new(), mtime_ms: 0, properties: None };
                markers.push(Key { name: Ok(dir.clone()), object: Some(marker) });
            }
            let prefixes = entries.into_iter().filter(|entry| entry.object.is_none()).flat_map(|entry| entry.name);
            unvisited.extend(prefixes.filter(|prefix| prefix.len() > dir.len()));
        }
        Ok(markers)
    }
}
