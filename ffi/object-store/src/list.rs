//! Lists objects. A prefix is treated as a directory path. If that path is missing or is a file, the listing is empty.
//!
//! A recursive listing goes depth first through several directories at a time. It returns the objects of one directory
//! in the order of their names, and the directories in no fixed order.

use crate::error::{is_absent, of_source};
use crate::store::CitiusStore;
use chrono::DateTime;
use citius_client::{AsyncClient, AsyncListing, EntryKind, FileInfo, FileKey};
use citius_wire::UPLOAD_FILE_PREFIX;
use futures::future::try_join_all;
use futures::stream::{self, BoxStream, StreamExt as _};
use object_store::path::{DELIMITER_CHAR, Path};
use object_store::{Extensions, ListResult, ObjectMeta, Result};

/// The most directories that a recursive listing reads at the same time.
const DIRECTORIES_IN_FLIGHT_MAX: usize = 16;
/// The most entries that a recursive listing reads from a directory before it descends. Together with the depth of the
/// tree, this bounds its memory.
const BATCH_ENTRIES_MAX: usize = 1000;

/// A directory whose entries were not all read yet.
struct Directory {
    location: Path,
    /// The listing in progress. `None` before the first read.
    listing: Option<AsyncListing>,
    /// Whether a recursive listing begins here. The master then lists many directories with each request.
    is_top: bool,
}

/// The state of a recursive listing.
struct TreeListing {
    store: CitiusStore,
    /// Only locations after this one are returned.
    offset: Path,
    stack: Vec<Directory>,
}

impl CitiusStore {
    /// The objects below `prefix` that come after `offset`, in batches.
    pub(crate) fn list_tree(&self, prefix: Path, offset: Path) -> BoxStream<'static, Result<Vec<ObjectMeta>>> {
        let tree = TreeListing {
            store: self.clone(),
            offset,
            stack: vec![Directory { location: prefix, listing: None, is_top: true }],
        };
        stream::try_unfold(tree, TreeListing::next_batch).boxed()
    }

    pub(crate) async fn list_directory(&self, prefix: Path) -> Result<ListResult> {
        let directory = Directory { location: prefix, listing: None, is_top: false };
        Ok(directory.read(self, &Path::ROOT, usize::MAX).await?.0)
    }
}

impl TreeListing {
    async fn next_batch(mut self) -> Result<Option<(Vec<ObjectMeta>, Self)>> {
        if self.stack.is_empty() {
            return Ok(None);
        }
        let mut reads = Vec::new();
        for directory in self.stack.drain(self.stack.len().saturating_sub(DIRECTORIES_IN_FLIGHT_MAX)..) {
            reads.push(directory.read(&self.store, &self.offset, BATCH_ENTRIES_MAX));
        }
        let mut objects = Vec::new();
        for (entries, rest) in try_join_all(reads).await? {
            objects.extend(entries.objects);
            self.stack.extend(rest);
            let children = entries.common_prefixes.into_iter().rev();
            self.stack.extend(children.map(|location| Directory { location, listing: None, is_top: false }));
        }
        Ok(Some((objects, self)))
    }
}

impl Directory {
    /// Reads up to `entries_max` entries, and keeps the objects that sort after `offset` and the subdirectories that
    /// may contain such objects. Also returns `self`, unless the listing is finished.
    async fn read(self, store: &CitiusStore, offset: &Path, entries_max: usize) -> Result<(ListResult, Option<Self>)> {
        let Self { location, listing, is_top } = self;
        let list = if is_top { AsyncClient::list_for_walk } else { AsyncClient::list_from };
        let start = || list(&store.client, &store.path(&location), last_skipped_name(&location, offset), None);
        let mut listing = listing.map_or_else(start, Ok).map_err(|error| of_source(error, &location))?;
        let mut entries =
            ListResult { common_prefixes: Vec::new(), objects: Vec::new(), extensions: Extensions::new() };
        for _ in 0..entries_max {
            let info = match listing.next().await {
                Some(Ok(info)) => info,
                Some(Err(error)) if !is_absent(&error) => return Err(of_source(error, &location)),
                _ => return Ok((entries, None)),
            };
            // Use `Path::parse`, because `Path::join` would percent-encode special characters in the name.
            let child = Path::parse(format!("{location}/{}", info.path))?;
            match info.kind {
                EntryKind::Directory if may_contain_later(&child, offset) => entries.common_prefixes.push(child),
                EntryKind::File if child > *offset && !info.path.starts_with(UPLOAD_FILE_PREFIX) => {
                    entries.objects.push(object_meta(child, &info));
                }
                _ => {}
            }
        }
        Ok((entries, Some(Self { location, listing: Some(listing), is_top })))
    }
}

pub(crate) fn object_meta(location: Path, info: &FileInfo) -> ObjectMeta {
    let modified = i64::try_from(info.modified_ms).ok().and_then(DateTime::from_timestamp_millis);
    ObjectMeta {
        location,
        last_modified: modified.unwrap_or(DateTime::<chrono::Utc>::MAX_UTC),
        size: info.length,
        // An all-zero version means that the under-store's listing gave none, so the object gets no ETag.
        e_tag: (info.version != FileKey([0; 16])).then(|| info.version.to_string()),
        version: None,
    }
}

/// Whether `directory` may contain an object whose path sorts after `offset`.
fn may_contain_later(directory: &Path, offset: &Path) -> bool {
    let (prefix, offset): (_, &str) = (format!("{directory}/"), offset.as_ref());
    prefix.as_str() > offset || offset.starts_with(&prefix)
}

/// Returns a name that the listing of `directory` can start after without missing any object that follows `offset`.
///
/// Starting after the name in `offset` could miss objects. With the offset `a.b`, it would skip the directory `a`,
/// although the object `a/x` sorts after `a.b`.
fn last_skipped_name<'a>(directory: &Path, offset: &'a Path) -> &'a str {
    let offset: &str = offset.as_ref();
    let rest = if directory.is_root() { Some(offset) } else { offset.strip_prefix(&format!("{directory}/")) };
    let mut stem =
        rest.and_then(|rest| rest.split(|character| character <= DELIMITER_CHAR).next()).unwrap_or_default().chars();
    stem.next_back();
    stem.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks `may_contain_later` and `last_skipped_name` against a plain comparison of paths, using names with
    /// characters that sort before and after `/`.
    #[test]
    fn an_offset_skips_no_later_object() {
        let names = ["a", "a b", "a.b", "a.", "a0", "ab", "ab.c", "abc", "b", "-", "é", "éé"];
        let parse = |text: String| Path::parse(text).unwrap();
        let offsets = names.iter().flat_map(|name| [format!("d/{name}"), format!("d/{name}/m"), (*name).to_owned()]);
        for offset in offsets.map(parse) {
            let skipped = last_skipped_name(&Path::from("d"), &offset);
            for name in names {
                let entry = parse(format!("d/{name}"));
                let below = parse(format!("d/{name}/z"));
                assert!(name > skipped || (entry <= offset && below <= offset), "{name} after {offset}");
                assert_eq!(may_contain_later(&entry, &offset), below > offset, "{name} after {offset}");
            }
        }
    }

    #[test]
    fn the_master_skips_the_old_entries_of_a_log() {
        assert_eq!(last_skipped_name(&Path::from("t/log"), &Path::from("t/log/000123.json")), "00012");
        assert_eq!(last_skipped_name(&Path::ROOT, &Path::from("year/x")), "yea");
        assert_eq!(last_skipped_name(&Path::from("t/lo"), &Path::from("t/log/000123.json")), "");
    }
}
