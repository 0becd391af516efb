//! Refuses the rename of a directory that would make a path below it too long to be stored, or to be named again.
//!
//! An object store checks its own keys, because it lists them for the rename anyway.

use citius_understore::{StorePath, UnderStore};
use citius_wire::{Failure, NamespacePath, PATH_BYTES_MAX, Status};
use futures::StreamExt;

use super::Intents;
use crate::namespace::resolve::{parse_store_path, relative_to_mount};
use crate::stores::table::Mounted;

/// The most entries of a folder that a rename looks at, so that it stays quick. A single chain of directories with a
/// path of the greatest length has fewer. A recursive delete removes a deep tree that this search has missed.
const SEARCHED_ENTRIES_MAX: usize = PATH_BYTES_MAX;

impl Intents {
    /// Budget: no request to a remote store.
    pub(super) async fn check_room_below(
        &self,
        mounted: &Mounted,
        from: &NamespacePath,
        to: &NamespacePath,
    ) -> Result<(), Failure> {
        let room = path_room(mounted, to)?;
        let store = &**mounted.store()?;
        let harm = if self.leader.state(|state| state.longest_path_below(from)) > room {
            "could never be persisted"
        } else if to.as_str().len() > from.as_str().len()
            && store.local().is_some()
            && has_longer_path(store, parse_store_path(mounted, from)?, room).await
        {
            "could no longer be read or deleted"
        } else {
            return Ok(());
        };
        let message = format!(
            "a file below {from} {harm} below {to}, because its path would be too long for the under-store: choose a \
             shorter name"
        );
        Err(Failure::new(Status::InvalidName, message))
    }
}

/// Whether a path below `top` is found that adds more than `room` bytes to it. Directories that cannot be listed are
/// passed over, because a rename does not need to read them.
async fn has_longer_path(store: &dyn UnderStore, top: StorePath, room: usize) -> bool {
    let mut searched = 0;
    let mut directories = vec![(top, 0)];
    while let Some((directory, bytes)) = directories.pop() {
        let mut pages = store.list(&directory, "");
        while searched < SEARCHED_ENTRIES_MAX
            && let Some(Ok(page)) = pages.next().await
        {
            searched += page.entries.len();
            for entry in page.entries {
                let bytes = bytes + "/".len() + entry.name.len();
                if bytes > room {
                    return true;
                }
                if !entry.stat.is_file() && entry.stat.own.link.is_none() {
                    directories.extend(directory.join(&entry.name).ok().map(|below| (below, bytes)));
                }
            }
        }
    }
    false
}

/// Returns how many bytes longer a path could be without exceeding the length limit of the namespace or the
/// under-store.
pub(crate) fn path_room(mounted: &Mounted, path: &NamespacePath) -> Result<usize, Failure> {
    let in_store =
        mounted.store()?.capabilities().path_bytes_max.saturating_sub(relative_to_mount(mounted, path).len());
    Ok(in_store.min(PATH_BYTES_MAX - path.as_str().len()))
}
