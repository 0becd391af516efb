//! Symbolic links in the source of a move between mounts. Mounted folders show a link as its target, so a job cannot see
//! one; only the master can, by looking at the folder itself.

use std::fs;
use std::path::{Path, PathBuf};

use citius_wire::{Failure, NamespacePath, Status};
use tokio::task::spawn_blocking;

use super::mounts::{Mounted, folder_of};

/// Whether one of the directories from `root` down to `path` is a link. The files behind it do not belong to the moved tree.
pub(super) async fn is_behind_link(mounted: &Mounted, root: &NamespacePath, path: &NamespacePath) -> bool {
    let parents = std::iter::successors(path.parent(), NamespacePath::parent).take_while(|dir| dir.is_under(root));
    let dirs: Vec<_> = parents.filter_map(|dir| local_path(mounted, &dir)).collect();
    !dirs.is_empty() && spawn_blocking(move || dirs.iter().any(|dir| dir.is_symlink())).await.unwrap_or(true)
}

/// Refuses a tree with a link into itself: a move could delete the target before it has read the link. Reads every
/// directory of the tree.
pub(super) async fn check_no_inner_link(mounted: &Mounted, root: &NamespacePath) -> Result<(), Failure> {
    let Some(folder) = local_path(mounted, root) else { return Ok(()) };
    let found = spawn_blocking(move || find_inner_link(&folder)).await;
    let Some(link) = found.map_err(|error| Failure::new(Status::Internal, error.to_string()))? else { return Ok(()) };
    let message = format!(
        "cannot move {root} to another mount: {root}/{} is a symbolic link into it, and would break; \
         use `citius cp -r`, which copies the targets of links, and then `citius rm -r`",
        link.display()
    );
    Err(Failure::new(Status::InvalidArgument, message))
}

/// The place of a path on this machine, if its mount is a folder. The store names that also for `nfs://` and its like.
fn local_path(mounted: &Mounted, path: &NamespacePath) -> Option<PathBuf> {
    let folder = Path::new(folder_of(mounted.store().ok()?.uri()));
    folder.is_absolute().then_some(folder.join(path.relative_to(&mounted.path)?))
}

/// A link below `root` that leads to or through it, relative to `root`. Unreadable directories are left to the job.
fn find_inner_link(root: &Path) -> Option<PathBuf> {
    let root = root.canonicalize().ok()?;
    let is_inside = |path: &Path| path.canonicalize().is_ok_and(|real| real.starts_with(&root));
    let mut dirs = vec![root.clone()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let Ok(kind) = entry.file_type() else { continue };
            if kind.is_dir() {
                dirs.push(entry.path());
            } else if kind.is_symlink()
                && let Ok(target) = fs::read_link(entry.path()).map(|target| dir.join(target))
                // Its target may be another link, which leads out.
                && (is_inside(&target) || target.parent().is_some_and(is_inside))
            {
                return entry.path().strip_prefix(&root).ok().map(Path::to_owned);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn only_links_to_or_through_the_tree_are_found() {
        for (target, is_inner) in
            [("../file", true), (".", true), ("../out", true), ("../../back", true), ("../../other", false)]
        {
            let folder = tempfile::tempdir().unwrap();
            let at = |path: &str| folder.path().join(path);
            fs::create_dir_all(at("tree/dir")).unwrap();
            fs::write(at("tree/file"), "").unwrap();
            fs::write(at("other"), "").unwrap();
            symlink("../other", at("tree/out")).unwrap();
            symlink("tree/file", at("back")).unwrap();
            symlink(target, at("tree/dir/link")).unwrap();
            assert_eq!(find_inner_link(&at("tree")), is_inner.then(|| "dir/link".into()), "{target}");
        }
    }
}
