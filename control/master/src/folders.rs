//! Tells whether two paths of this machine overlap: a copy and its source, or two mounted folders.
//!
//! Paths are compared by device and inode, so symbolic links, hard links and bind mounts hide nothing.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use citius_understore::{FOLDERS, Registry, UnderStore};

use crate::stores::table::store_spec;

/// Time limit for searching a copy's source tree for symbolic links. When it runs out, the copy goes ahead.
pub(crate) const LINK_SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Device and inode.
type FileId = (u64, u64);

/// Where a mounted folder is on this machine.
#[derive(Clone)]
pub(crate) struct FolderLocation {
    /// Its path without links.
    path: PathBuf,
    /// The ids of the folder and of its ancestors, innermost first.
    ids: Vec<FileId>,
    /// Whether it belongs to the Linux account of this process.
    pub(crate) is_own: bool,
}

impl FolderLocation {
    pub(crate) fn of(folder: &Path) -> std::io::Result<Self> {
        let path = folder.canonicalize()?;
        let is_own = fs::metadata(&path)?.uid() == nix::unistd::geteuid().as_raw();
        Ok(Self { ids: ids_around(&path), path, is_own })
    }

    /// Returns the way from `outer` down to this folder, if it is that folder or lies inside it. The paths count too,
    /// because a folder gets another id when it is replaced.
    pub(crate) fn path_in(&self, outer: &Self) -> Option<&str> {
        let mut around = self.path.ancestors().zip(&self.ids);
        let (top, _) = around.find(|(path, id)| outer.ids.first() == Some(id) || *path == outer.path)?;
        self.path.strip_prefix(top).ok()?.to_str()
    }
}

/// Returns the local directory that a mount's URI refers to, or `None` if the under-store is not a local folder.
pub fn mounted_folder(uri: &str) -> Option<PathBuf> {
    folder_of_store(&*Registry::new(&[FOLDERS]).open(&store_spec(uri, &[], false)).ok()?)
}

pub(crate) fn folder_of_store(store: &dyn UnderStore) -> Option<PathBuf> {
    store.uri().strip_prefix("file://").map(PathBuf::from)
}

/// Whether `to`, which need not exist, is `from` or lies inside it, directly or through a symbolic link below either
/// path. If the source is read through a local-folder mount, `mount` is that mount's root: links that leave the root or
/// lead to an ancestor are then not followed.
pub fn is_copy_into_source(from: &Path, to: &Path, mount: Option<&Path>) -> bool {
    let around_target = ids_around(to);
    // The source may not be persisted yet, and so have no inode on disk. Then only the paths can be compared.
    let Some(source) = id_of(from) else { return real_path(to).starts_with(real_path(from)) };
    if around_target.contains(&source) {
        return true;
    }
    let is_followed = |link: &Path, dir: &Path, id: &FileId| {
        mount.and_then(id_of).is_none_or(|mount| ids_around(link).contains(&mount) && !ids_around(dir).contains(id))
    };
    let can_reach_target = mount.and_then(id_of).is_none_or(|mount| around_target.contains(&mount));
    let started = Instant::now();
    let mut linked = HashSet::from([source]);
    // The source directories still to search, each with the corresponding destination directory if that exists.
    let mut pending = vec![(from.to_owned(), to.is_dir().then(|| to.to_owned()))];
    while let Some((dir, target)) = pending.pop().filter(|_| started.elapsed() < LINK_SEARCH_TIMEOUT) {
        if !can_reach_target && target.is_none() {
            continue;
        }
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let Some(kind) = entry.file_type().ok().filter(|kind| kind.is_dir() || kind.is_symlink()) else { continue };
            let path = entry.path();
            let target = target.as_ref().map(|target| target.join(entry.file_name()));
            if kind.is_symlink() {
                let Some(id) = id_of(&path).filter(|id| path.is_dir() && is_followed(&path, &dir, id)) else {
                    continue;
                };
                if around_target.contains(&id) {
                    return true;
                }
                if !linked.insert(id) {
                    continue;
                }
            }
            if target.as_ref().is_some_and(|target| target.is_symlink() && ids_around(target).contains(&source)) {
                return true;
            }
            pending.push((path, target.filter(|target| target.is_dir())));
        }
    }
    false
}

fn id_of(path: &Path) -> Option<FileId> {
    fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Returns the ids of a path and its ancestors after resolving symbolic links. Components that do not exist are
/// skipped.
fn ids_around(path: &Path) -> Vec<FileId> {
    real_path(path).ancestors().filter_map(id_of).collect()
}

/// Makes a path absolute and resolves its symbolic links. Unlike `canonicalize`, this accepts trailing components that
/// do not exist.
pub fn real_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve = |ancestor: &Path| Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?));
    // Collecting the components removes the trailing slash that joining an empty path leaves.
    path.ancestors().find_map(resolve).unwrap_or(path).components().collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_on_either_side_are_followed_as_the_copy_would() {
        for (link, target, to, is_inside_locally, is_inside_in_mount) in [
            ("mount/link", "from/dir", "mount/link/new/deep", true, true),
            ("mount/link", "from/dir", "mount/from2", false, false),
            ("mount/from/dir/link", "../../out", "mount/out/new", true, true),
            ("mount/from/dir/link", "../../out", "mount/new", false, false),
            ("mount/out/dir", "../from/dir", "mount/out", true, true),
            ("mount/from/link", "..", "mount/new", true, false),
            ("mount/from/link", "../../outside", "outside/new", true, false),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let at = |path: &str| folder.path().join(path);
            ["mount/from/dir", "mount/out", "outside"].iter().for_each(|dir| fs::create_dir_all(at(dir)).unwrap());
            symlink(target, at(link)).unwrap();
            let is_inside = |mount| is_copy_into_source(&at("mount/from"), &at(to), mount);
            let mount = at("mount");
            assert_eq!(
                (is_inside(None), is_inside(Some(&mount))),
                (is_inside_locally, is_inside_in_mount),
                "{link} {to}"
            );
        }
    }
}
