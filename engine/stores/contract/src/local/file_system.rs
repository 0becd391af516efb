//! Distinguishes local file systems, whose bytes are on this machine's devices or in its memory, from remote ones.
//!
//! A remote file system may wait for a server that is slow or unreachable, or for a program: NFS, CephFS, GlusterFS and
//! everything on FUSE. Unknown kinds count as remote. That costs a change of thread, but never blocks a caller.

use std::{
    os::fd::OwnedFd,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use rustix::fs::{self, FsWord};

/// Bytes that a disk writes in the time that the sync of one small file takes.
const BYTES_PER_SYNC: u64 = 64 << 10;

const EXT: FsWord = 0xef53;
const XFS: FsWord = 0x5846_5342;
const BTRFS: FsWord = 0x9123_683e;
const F2FS: FsWord = 0xf2f5_2010;
const TMPFS: FsWord = 0x0102_1994;
const RAMFS: FsWord = 0x8584_58f6;
const HUGETLBFS: FsWord = 0x9584_58f6;
const ZFS: FsWord = 0x2fc1_2fc1;
const BCACHEFS: FsWord = 0xca45_1a4e;
const JFS: FsWord = 0x3153_464a;
const NILFS: FsWord = 0x3434;
const MSDOS: FsWord = 0x4d44;
const EXFAT: FsWord = 0x2011_bab0;
const NTFS3: FsWord = 0x7366_746e;
const ISOFS: FsWord = 0x9660;
const UDF: FsWord = 0x1501_3346;
const SQUASHFS: FsWord = 0x7371_7368;
const EROFS: FsWord = 0xe0f5_e1e2;
/// Overlayfs, which containers use as their root. It counts as local, because its layers almost always are.
const OVERLAY: FsWord = 0x794c_7630;

/// Whether file systems of this kind are local.
pub(super) fn is_local(magic: FsWord) -> bool {
    matches!(magic, EXT | XFS | BTRFS | F2FS | TMPFS)
        || matches!(magic, RAMFS | HUGETLBFS | ZFS | BCACHEFS | JFS | NILFS | OVERLAY)
        || matches!(magic, MSDOS | EXFAT | NTFS3 | ISOFS | UDF | SQUASHFS | EROFS)
}

/// Whether the offsets in indexed directories are hashes of names, so that reading can begin at any offset.
pub(super) fn orders_names_by_hash(magic: FsWord) -> bool {
    magic == EXT
}

/// Whether `syncfs` makes all files of such a file system durable and reports all errors. Others may do nothing, or
/// keep errors to themselves.
pub(super) fn syncs_as_a_whole(magic: FsWord) -> bool {
    matches!(magic, EXT | XFS | BTRFS | F2FS)
}

/// A descriptor for syncing many files with one `syncfs`. It must be opened before the files are written, because the
/// kernel reports only the write errors that occur after the open.
pub(super) struct WholeSync(pub(super) OwnedFd);

impl WholeSync {
    /// Syncs the whole file system, if that is cheaper than syncing `files` small files one by one. If this returns
    /// false, the caller must sync each file itself.
    ///
    /// `syncfs` also writes the dirty pages of other programs. So it is used only once the single-file syncs since the
    /// last `syncfs`, counted in `single_syncs`, would cost as much as writing all dirty pages. The total cost is then
    /// at most twice that of the best choice, however much other programs write.
    pub(super) fn finish(self, files: usize, single_syncs: &AtomicU64) -> bool {
        let files = files as u64;
        let single = single_syncs.fetch_add(files, Relaxed) + files;
        let is_done = dirty_bytes().is_some_and(|dirty| dirty <= single.saturating_mul(BYTES_PER_SYNC))
            && fs::syncfs(&self.0).is_ok();
        if is_done {
            single_syncs.store(0, Relaxed);
        }
        is_done
    }
}

/// Bytes in memory that have yet to be written to any file system.
fn dirty_bytes() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/meminfo").ok()?;
    let dirty = counters.lines().find_map(|line| line.strip_prefix("Dirty:"))?;
    dirty.trim().strip_suffix(" kB")?.parse::<u64>().ok().map(|kib| kib << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_systems_of_servers_and_programs_are_remote() {
        let nfs = 0x6969;
        let fuse = 0x6573_5546;
        let ceph = 0x00c3_6400;
        let plan9 = 0x0102_1997;
        let smb = 0xfe53_4d42;
        let unknown = 0x1234_5678;
        let lustre = 0x0bd0_0bd0;
        for magic in [nfs, fuse, ceph, plan9, smb, lustre, unknown] {
            assert!(!is_local(magic), "{magic:x}");
        }
        assert!(is_local(OVERLAY));
        assert!(is_local(EXT));
    }

    #[test]
    fn dirty_memory_is_known() {
        assert!(dirty_bytes().is_some());
    }
}
