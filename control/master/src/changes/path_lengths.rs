//! Refuses changes that would need a longer path than a store can take, or than can be named again.
//!
//! In the rename of a stored directory, an object store checks its own keys, because it lists them anyway.

use citius_understore::{StorePath, UnderStore};
use citius_wire::{Attributes, Failure, NamespacePath, Operation, PATH_BYTES_MAX};
use futures::StreamExt;

use super::Intents;
use crate::callers::Principal;
use crate::path_locks::LockRequest;
use crate::stores::table::Mounted;

/// The most entries of a folder that a rename looks at, so that it stays quick. A single chain of directories with a
/// path of the greatest length has fewer. A recursive delete removes a deep tree that this search has missed.
const SEARCHED_ENTRIES_MAX: usize = PATH_BYTES_MAX;

impl Intents {
    /// Refuses to give attributes to a path in a bucket if its directory can have no index.
    pub(crate) fn check_room_for_index(
        &self,
        principal: &Principal,
        operation: &Operation,
        locks: &[LockRequest],
    ) -> Result<(), Failure> {
        let user = &principal.user;
        let named = |has_attributes: bool| if has_attributes { Some(locks.first()?.path.clone()) } else { None };
        let closed = |file, set: &Attributes| {
            // An automatic time stays with the masters.
            let is_stored =
                set.has_rights() || set.accessed.is_some() || set.modified.is_some_and(|time| !time.is_automatic);
            if is_stored { Some(self.leader.open_write(file)?.path) } else { None }
        };
        let path = match operation {
            Operation::SetAttributes { .. } | Operation::Access(_) => named(true),
            Operation::SetExtendedAttribute(change) => named(change.value.is_some()),
            // A user's new name gets an owner.
            Operation::Mkdir { attributes, .. } => named(attributes.is_some() || !user.is_superuser()),
            Operation::Create { terms, .. } => {
                // Among users, a POSIX mount sends the mode with the close, whose failure many programs ignore.
                let gets_mode = principal.is_posix_mount() && self.leader.state(|state| state.users().has_added());
                named(
                    terms.as_ref().is_some_and(|terms| !terms.attributes.is_empty())
                        || !user.is_superuser()
                        || gets_mode,
                )
            }
            Operation::Complete { file, attributes: Some(set), .. } => closed(*file, set),
            Operation::PublishIntent { file, attributes: Some(set), .. } => closed(*file, &set.attributes),
            _ => None,
        };
        let Some(path) = path else { return Ok(()) };
        self.leader.find_mount(&path).map_or(Ok(()), |mounted| check_index_of(&mounted, &path))
    }

    /// Refuses a rename that would move attributes to a directory without an index. The state must have them all.
    pub(super) fn check_room_for_moved_attributes(
        &self,
        mounted: &Mounted,
        from: &NamespacePath,
        to: &NamespacePath,
    ) -> Result<(), Failure> {
        let (from, store_path_to) = (mounted.relative(from), mounted.relative(to));
        let deepest =
            self.leader.state(|state| state.entries().deepest_indexed_target(mounted.id, from, store_path_to));
        deepest.map_or(Ok(()), |path| check_index_of(mounted, &mounted.namespace_path(&path)?))
    }

    /// Budget: no request to a remote store.
    pub(super) async fn check_room_below(
        &self,
        mounted: &Mounted,
        from: &NamespacePath,
        to: &NamespacePath,
    ) -> Result<(), Failure> {
        let room = path_room(mounted, to)?;
        let store = &**mounted.store()?;
        // The key of a directory's marker has a slash more.
        let marker_bytes = usize::from(store.bucket().is_some());
        let harm = if self.leader.state(|state| state.tree().longest_path_below(from)) + marker_bytes > room {
            "could never be persisted"
        } else if to.as_str().len() > from.as_str().len()
            && store.local().is_some()
            && has_longer_path(store, mounted.store_path(from)?, room).await
        {
            "could no longer be read or deleted"
        } else {
            return Ok(());
        };
        let message = format!(
            "a file below {from} {harm} below {to}, because its path would be too long for the under-store: choose a \
             shorter name"
        );
        Err(Failure::name_too_long(message))
    }
}

/// Checks that the bucket can store the index that has the attributes of this path.
fn check_index_of(mounted: &Mounted, path: &NamespacePath) -> Result<(), Failure> {
    let Some(bucket) = mounted.bucket() else { return Ok(()) };
    let directory = mounted.store_path(path)?.parent();
    if !mounted.stores_attributes() || directory.is_none_or(|directory| bucket.can_have_attributes(&directory)) {
        return Ok(());
    }
    Err(Failure::name_too_long(format!(
        "{path} can have no owner, mode or time of its own, because the key of its directory's index would be too long \
         for the bucket: choose a shorter path"
    )))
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
    let in_store = mounted.store()?.capabilities().path_bytes_max.saturating_sub(mounted.relative(path).len());
    Ok(in_store.min(PATH_BYTES_MAX - path.as_str().len()))
}
