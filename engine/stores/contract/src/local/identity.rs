//! Checks whether two processes see the same directory at the path of a local-folder under-store.
//!
//! On one machine they compare [`FolderId`]s. Across machines, one creates a probe file (a [`FolderSample`]), and the
//! other looks for it. The file is empty and has a random, reserved name, so a network file system cannot answer the
//! lookup from a stale cache. These calls are not counted in the mount's traffic statistics.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{Arc, LazyLock},
};

use citius_wire::{FolderId, FolderSample};
use rustix::{
    fs::{self, AtFlags, Mode, OFlags},
    io::Errno,
};

use super::{
    Inner,
    calls::Call,
    root::{Root, io_error},
};
use crate::{FileId, Result, STAGING, is_reserved};

/// The kernel's boot id. If it cannot be read, a random id is used, which matches no other process.
static BOOT: LazyLock<[u8; 16]> = LazyLock::new(|| {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    FileId::from_hex(&text.trim().replace('-', "")).unwrap_or_else(random_id).0
});

/// The root directory of a local-folder under-store. If it is missing or hangs, these methods fail with the same errors
/// as the store's own.
#[derive(Debug)]
pub struct Folder(pub(super) Arc<Inner>);

impl Folder {
    /// The id of the directory that the store uses now.
    pub async fn id(&self) -> Result<FolderId> {
        let id = |inner: &Arc<Inner>, root: &Root| {
            let stat = fs::fstat(root.dir()).map_err(|errno| io_error(&inner.uri, "stat", errno))?;
            Ok(FolderId { boot: *BOOT, device: stat.st_dev, inode: stat.st_ino })
        };
        // On a local disk, stat on this thread. Every write calls this, and a switch to a blocking thread would cost
        // more than the stat.
        if self.0.root.read().as_ref().is_some_and(|root| root.is_local()) {
            return id(&self.0, &*self.0.current_root(0)?);
        }
        self.0.blocking(Call::Short, "", move |inner| id(inner, &inner.root())).await
    }

    /// Creates a probe file that another process can look for, to confirm that both see the same directory. If
    /// `may_write` is false or the creation fails, picks an existing entry, or reports that the directory is empty.
    /// Pass the result to [`Folder::remove_sample`] afterwards.
    pub async fn take_sample(&self, may_write: bool) -> Result<FolderSample> {
        let take = move |inner: &Arc<Inner>| {
            let root = inner.root();
            let name = format!("{STAGING}-{}", random_id());
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY;
            let sample = match may_write && root.resolve(&name, flags, Mode::RUSR).is_ok() {
                true => entry(&root, &name),
                false => first_entry(&root),
            };
            sample.map_err(|errno| io_error(&inner.uri, "list", errno))
        };
        self.0.blocking(Call::Short, "", take).await
    }

    /// Deletes the probe file that `take_sample` has created. Does nothing if it picked an existing entry.
    pub async fn remove_sample(&self, sample: FolderSample) -> Result<()> {
        let remove = move |inner: &Arc<Inner>| match &sample {
            FolderSample::Entry { name, .. } if is_reserved(name) => {
                fs::unlinkat(inner.root().dir(), name, AtFlags::empty())
                    .map_err(|errno| io_error(name, "delete", errno))
            }
            _ => Ok(()),
        };
        self.0.blocking(Call::Short, "", remove).await
    }

    /// Whether this directory contains the entry that another process got from `take_sample`. If so, both processes see
    /// the same directory. For `FolderSample::Empty`, whether this directory is empty too.
    pub async fn has(&self, sample: FolderSample) -> Result<bool> {
        let has = move |inner: &Arc<Inner>| {
            let found = match &sample {
                FolderSample::Entry { name, .. } if name.contains('/') => return Ok(false),
                FolderSample::Entry { name, .. } => entry(&inner.root(), name),
                FolderSample::Empty => first_entry(&inner.root()),
            };
            match found {
                Ok(found) => Ok(found == sample),
                Err(Errno::NOENT) => Ok(false),
                Err(errno) => Err(io_error(&inner.uri, "stat", errno)),
            }
        };
        self.0.blocking(Call::Short, "", has).await
    }
}

fn entry(root: &Root, name: &str) -> Result<FolderSample, Errno> {
    let inode = fs::statat(root.dir(), name, AtFlags::SYMLINK_NOFOLLOW)?.st_ino;
    Ok(FolderSample::Entry { name: name.to_owned(), inode })
}

fn first_entry(root: &Root) -> Result<FolderSample, Errno> {
    for found in fs::Dir::new(root.resolve(".", OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty())?)? {
        if let Ok(name) = found?.file_name().to_str()
            && !matches!(name, "." | "..")
            && !is_reserved(name)
        {
            return entry(root, name);
        }
    }
    Ok(FolderSample::Empty)
}

fn random_id() -> FileId {
    let half = || u128::from(RandomState::new().hash_one(0));
    FileId((half() << 64 | half()).to_be_bytes())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::{LocalStore, UnderStore};

    #[tokio::test]
    async fn a_sample_is_found_only_in_its_own_folder_and_leaves_nothing() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let open = |at: usize| LocalStore::new(dirs[at].path().to_owned()).unwrap().folder().unwrap();
        let one = open(0);
        let same = open(0);
        let other = open(1);
        assert_eq!(one.id().await.unwrap(), same.id().await.unwrap());
        assert_ne!(one.id().await.unwrap(), other.id().await.unwrap());
        assert_eq!(one.take_sample(false).await.unwrap(), FolderSample::Empty);
        dirs.iter().for_each(|dir| std::fs::write(dir.path().join("file"), "").unwrap());
        assert!(!other.has(FolderSample::Empty).await.unwrap());
        for may_write in [true, false] {
            let sample = one.take_sample(may_write).await.unwrap();
            assert!(same.has(sample.clone()).await.unwrap() && !other.has(sample.clone()).await.unwrap());
            one.remove_sample(sample).await.unwrap();
            let names: Vec<_> =
                std::fs::read_dir(dirs[0].path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            assert_eq!(names, ["file"]);
        }
    }
}
