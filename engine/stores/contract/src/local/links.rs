//! Symbolic and hard links in a local-folder under-store. Most calls follow a symbolic link, and report its target.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rustix::{
    fd::AsFd,
    fs::{AtFlags, FileType, Mode},
    io::Errno,
};

use super::{
    Inner,
    attributes::path_of,
    root::{Root, io_error, to_token},
};
use crate::{Error, Result, StorePath, VersionToken, fence::BlockingChange};

/// See [`crate::UnderStore::link_target`].
pub(super) fn target(root: &Root, path: &StorePath) -> Result<Option<String>> {
    let fd = match root.open_name(path) {
        Err(Error::NotFound { .. } | Error::NotADirectory { .. }) => return Ok(None),
        fd => fd?,
    };
    let not_text = |_| Error::NotAFile { path: path.to_string(), what: "a symbolic link whose target is not UTF-8" };
    match rustix::fs::readlinkat(&fd, "", Vec::new()) {
        Ok(target) => target.into_string().map(Some).map_err(not_text),
        Err(Errno::NOENT | Errno::INVAL) => Ok(None),
        Err(errno) => Err(io_error(path.as_str(), "readlink", errno)),
    }
}

/// See [`crate::UnderStore::link`].
pub(super) fn hard_link(
    inner: &Inner,
    (from, token): (&StorePath, &VersionToken),
    to: &StorePath,
    change: &BlockingChange,
) -> Result<()> {
    let source = inner.root().open_name(from)?;
    let parent = inner.root().open_parent(to)?;
    let stat = rustix::fs::fstat(&source).map_err(|errno| io_error(from.as_str(), "stat", errno))?;
    let only_copy = || Error::NotSupported { store: inner.uri.clone(), operation: "make this hard link" };
    if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile
        || Mode::from_raw_mode(stat.st_mode).intersects(Mode::SUID | Mode::SGID)
        || to_token(&stat) != *token
    {
        return Err(only_copy());
    }
    change.check(to.as_str())?;
    let source_path = path_of(&source);
    let watched = inner.same_content.watch(source).ok_or_else(only_copy)?;
    match rustix::fs::linkat(rustix::fs::CWD, source_path, &parent, to.name(), AtFlags::SYMLINK_FOLLOW) {
        Err(Errno::PERM | Errno::XDEV | Errno::MLINK | Errno::NOTSUP | Errno::NOSYS) => return Err(only_copy()),
        linked => linked.map_err(|errno| io_error(to.as_str(), "link", errno))?,
    }
    drop(watched);
    rustix::fs::fsync(&parent).map_err(|errno| io_error(to.as_str(), "fsync", errno))
}

/// Refuses to move a symbolic link if its relative target would resolve differently from the new directory. A client
/// that follows links sees an ordinary file, and expects the same content under the new name.
pub(super) fn check_keeps_target(root: &Root, from: &StorePath, to: &StorePath) -> Result<()> {
    if from.parent() == to.parent() || keeps_target(root.open_parent(from)?, from.name(), root.open_parent(to)?) {
        return Ok(());
    }
    let reason = "it is a symbolic link that would lead elsewhere from its new directory; copy it, and then remove it";
    Err(Error::InvalidName { path: from.to_string(), reason: reason.to_owned() })
}

/// Whether one of the directories from `top` down to the parent of `path` is a symbolic link.
pub(super) fn is_behind_link(folder: &Path, top: &StorePath, path: &StorePath) -> bool {
    let mut dirs = std::iter::successors(path.parent(), StorePath::parent).take_while(|dir| top.contains(dir));
    dirs.any(|dir| folder.join(dir.as_str()).is_symlink())
}

/// Finds a symbolic link below `root` that points into `root`, and returns its relative path. Skips unreadable
/// directories.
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
                // The target may be a second link, which lies inside `root` but resolves to a path outside. Checking
                // the target's parent catches that case.
                && (is_inside(&target) || target.parent().is_some_and(is_inside))
            {
                return entry.path().strip_prefix(&root).ok().map(Path::to_owned);
            }
        }
    }
    None
}

/// Whether the symbolic link `name` in `dir` would still point to the same file after a move to `other_dir`. Returns
/// true if it is not a link. Nothing is opened.
fn keeps_target(dir: impl AsFd, name: &str, other_dir: impl AsFd) -> bool {
    let Ok(target) = rustix::fs::readlinkat(&dir, name, Vec::new()) else { return true };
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
