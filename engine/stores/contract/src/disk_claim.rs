//! Keeps user data from filling a disk completely. The last free space is reserved for a master's log and snapshots.
//!
//! Every file system has the reserve, because a worker cannot tell whether a master shares its disk: that master may
//! run in another container. This process's writes in flight are added up, so that concurrent writes cannot each count
//! on the same free space.
//!
//! Each reservation costs one `fstat` and one `fstatfs`. Neither reads a local disk.

use std::{collections::BTreeMap, io, os::fd::AsFd};

use parking_lot::Mutex;

/// The minimum disk space that is kept free for a master, unless that is more than half of the disk. Even with little
/// metadata, a master's log grows to 48 MiB between two snapshots.
const RESERVE_BYTES_MIN: u64 = 64 << 20;
const RESERVE_BYTES_MAX: u64 = 2 << 30;
/// The maximum number of inodes that are kept free for a master's log. Reserving bytes is not enough, because empty
/// files could use up all inodes.
const RESERVE_INODES_MAX: u64 = 1024;

/// The bytes that this process is writing, by device.
static CLAIMED_BYTES: Mutex<BTreeMap<u64, u64>> = Mutex::new(BTreeMap::new());

/// A reservation of disk space for a write in flight. Keep it until the bytes are written.
#[derive(Debug)]
#[must_use]
pub struct DiskClaim {
    device: u64,
    bytes: u64,
    spare_bytes: u64,
}

impl DiskClaim {
    /// Claims room on the file system of an open file or directory.
    ///
    /// # Errors
    /// `StorageFull`, with a message for the user, if the write would use space that is kept free for a master's log.
    pub fn take(file: impl AsFd, bytes: u64) -> io::Result<Self> {
        let device = rustix::fs::fstat(&file)?.st_dev;
        let claimed_bytes = *CLAIMED_BYTES.lock().entry(device).and_modify(|sum| *sum += bytes).or_insert(bytes);
        let mut claim = Self { device, bytes, spare_bytes: u64::MAX };
        let disk = rustix::fs::fstatvfs(&file)?;
        let reserve_inodes = RESERVE_INODES_MAX.min(disk.f_files / 8);
        if disk.f_favail < reserve_inodes {
            let usage = format!("{} of its {} inodes are free", disk.f_favail, disk.f_files);
            return Err(refusal(&usage, &reserve_inodes.to_string()));
        }
        // A file system without a limit, such as ramfs, reports no size.
        if disk.f_blocks > 0 {
            let size = disk.f_blocks.saturating_mul(disk.f_frsize);
            let free = disk.f_bavail.saturating_mul(disk.f_frsize);
            claim.spare_bytes = free.checked_sub(reserve_bytes(size) + claimed_bytes).ok_or_else(|| {
                let needed = claimed_bytes.div_ceil(1 << 20);
                let usage = format!("{} of its {} MiB are free, writes need {needed} MiB", free >> 20, size >> 20);
                refusal(&usage, &format!("{} MiB", reserve_bytes(size) >> 20))
            })?;
        }
        Ok(claim)
    }

    /// The free disk space at the time of this reservation, minus this process's reservations and the space kept for a
    /// master's log. `u64::MAX` if the file system reports no size.
    pub fn spare_bytes(&self) -> u64 {
        self.spare_bytes
    }
}

impl Drop for DiskClaim {
    fn drop(&mut self) {
        CLAIMED_BYTES.lock().entry(self.device).and_modify(|sum| *sum -= self.bytes);
    }
}

fn reserve_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / 8).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX).min(disk_bytes / 2)
}

fn refusal(usage: &str, reserve: &str) -> io::Error {
    let text = format!(
        "the disk is full: {usage}, and the last {reserve} are reserved for the log of a master; delete files there, \
         or enlarge the disk"
    );
    io::Error::new(io::ErrorKind::StorageFull, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_an_eighth_within_its_bounds() {
        assert_eq!([16, 200, 8192, 1 << 20].map(|mib| reserve_bytes(mib << 20) >> 20), [8, 64, 1024, 2048]);
    }
}
