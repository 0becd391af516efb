//! Finds symbolic links, which all other calls show as their targets. A move out of the store must know them.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rustix::{fd::AsFd, fs::AtFlags};

use crate::StorePath;

/// Whether one of the directories from `top` down to `path` is a link.
pub(super) fn is_behind_link(folder: &Path, top: &StorePath, path: &StorePath) -> bool {
    let mut dirs = std::iter::successors(path.parent(), StorePath::parent).take_while(|dir| top.contains(dir));
    dirs.any(|dir| folder.join(dir.as_str()).is_symlink())
}

/// A link below `root` that leads to or through it, relative to `root`. Skips unreadable directories.
pub(super) fn find_inner_link(root: &Path) -> Option<PathBuf> {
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

/// Whether the link `name` in `dir` would lead to the same file if it were in `other_dir`. Nothing is opened.
pub(super) fn leads_to_same(dir: impl AsFd, name: &str, other_dir: impl AsFd) -> bool {
    let Ok(target) = rustix::fs::readlinkat(&dir, name, Vec::new()) else { return false };
    let id_from = |dir| rustix::fs::statat(dir, &target, AtFlags::empty()).ok().map(|stat| (stat.st_dev, stat.st_ino));
    id_from(dir.as_fd()) == id_from(other_dir.as_fd())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::fs::symlink;

    use super::*;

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
