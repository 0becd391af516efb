//! Lets an administrator see, rebuild and remove the indexes of a bucket, one directory at a time.

use citius_understore::StorePath;
use citius_wire::{Failure, IndexInfo, NamespacePath, Status};
use futures::TryStreamExt;

use super::Mounts;
use crate::failure;
use crate::join::join_bounded;
use crate::namespace::labels::LABELS_AT_ONCE_MAX;
use crate::state::{is_said_by, join};
use crate::stores::table::Mounted;
use crate::view::{Found, FoundFile};

impl Mounts {
    /// Compares the index of a directory with the labels of its objects. Costs one request for each entry of a file.
    pub(crate) async fn inspect_index(&self, path: &NamespacePath) -> Result<IndexInfo, Failure> {
        let mounted = self.leader.find_mount(path)?;
        let directory = mounted.store_path(path)?;
        let (bytes, entries) = match self.resolver.stored.read_index(path).await {
            Err(failure) if !failure.status.is_retryable() => {
                return Ok(IndexInfo { fault: Some(failure.message), ..IndexInfo::default() });
            }
            read => read?,
        };
        let store = mounted.store()?;
        let entries = Vec::from_iter(entries);
        let is_needed = async |i: usize| {
            let (name, entry) = &entries[i];
            let at = StorePath::parse(join(directory.as_str(), name).trim_end_matches('/'))?;
            match (store.stat(&at).await, store.bucket()) {
                (Ok(stat), Some(bucket)) if stat.is_file() => {
                    Ok(!is_said_by(entry, &bucket.label(&at, &stat.token).await?.unwrap_or_default()))
                }
                (Err(error), _) if error.is_not_found() => Ok(false),
                (stat, _) => stat.map(|_| entry.has_attributes()),
            }
        };
        let needed = join_bounded(entries.len(), LABELS_AT_ONCE_MAX, is_needed).await;
        let mut info = IndexInfo { bytes, entries: entries.len() as u64, ..IndexInfo::default() };
        for ((_, entry), is_needed) in entries.iter().zip(needed) {
            let count = match entry {
                entry if entry.is_link() => &mut info.only_links,
                entry if entry.is_private() => &mut info.only_private,
                _ => &mut info.only_others,
            };
            *count += u64::from(is_needed.map_err(|error| failure::of_store("looking at", &error, path))?);
        }
        Ok(info)
    }

    /// Reads the labels of a directory's objects, and writes the index from them and from what the masters know. Costs
    /// one request for each object whose label is unknown.
    pub(crate) async fn rebuild_index(&self, path: &NamespacePath) -> Result<(), Failure> {
        let mounted = self.leader.find_mount(path)?;
        check_indexes_are_writable(&mounted)?;
        self.resolver.stored.load_directory(path).await?;
        self.resolver.stored.adopt_mode_of_marker(path).await?;
        let directory = mounted.store_path(path)?;
        let mut pages = mounted.store()?.list(&directory, "");
        loop {
            let page = match pages.try_next().await {
                Ok(Some(page)) => page,
                Err(error) if !error.is_not_found() => return Err(failure::of_store("listing", &error, path)),
                Ok(None) | Err(_) => break,
            };
            let file = |entry: &citius_understore::Entry| -> Option<(String, FoundFile)> {
                let store_path = join(directory.as_str(), &entry.name);
                let file = Found::of_stat(mounted.id, &store_path, &entry.stat, None).file()?.clone();
                Some((store_path, file))
            };
            for files in Vec::from_iter(page.entries.iter().filter_map(file)).chunks(LABELS_AT_ONCE_MAX) {
                let files = Vec::from_iter(files.iter().map(|(store_path, file)| (store_path.as_str(), file)));
                self.resolver.require_labels(&mounted, &files).await?;
            }
        }
        self.resolver.stored.rewrite_index(path).await
    }

    pub(crate) async fn remove_index(&self, path: &NamespacePath) -> Result<(), Failure> {
        self.leader.find_mount(path)?.check_writable(path)?;
        self.resolver.stored.remove_index(path).await?;
        drop(self.leader.recall_for_path(path).await);
        Ok(())
    }
}

fn check_indexes_are_writable(mounted: &Mounted) -> Result<(), Failure> {
    if mounted.stores_attributes() {
        return Ok(());
    }
    let message =
        format!("the mount at {} writes no indexes, because it is read-only or has attributes=masters", mounted.path);
    Err(Failure::new(Status::Unsupported, message))
}
