//! Reads the backups of Citius 0.1.0, if nothing was pending in them.
//!
//! Their sections of lasting state have today's layout: mounts, workers, users, entries, jobs, lineage and objects. All
//! others may have changed, so they are never decoded. Only the root at the end of their archive is looked at:
//!
//! ```text
//!  0     1         9         17                  25                    33        46
//!  | tag | nodes   | names   | profiles of files | rare links          | unused  |      a section of the tree
//!                            | offset, count u32 | offset, count u32   |
//! ```
//!
//! A mount point, an open write and an intent's claim each give their name a rare link. So a tree without profiles,
//! and with as many rare links as there are mounts, holds only the mount points, and can be built from those.

use crate::snapshot::invalid;
use std::io;

/// The version in the header of their snapshots.
pub(crate) const VERSION: u32 = 8;
/// The size of a section's root.
pub(crate) const ROOT_BYTES: usize = 46;
const PROFILE_COUNT_AT: usize = 21;
const RARE_LINK_COUNT_AT: usize = 29;

const TREE_TAG: u8 = 16;
/// Intents, their beginnings, the backlog, its conditions, exchanges, deferred changes and their sources.
const PENDING_TAGS: [u8; 7] = [8, 12, 15, 20, 36, 37, 39];
/// Outcomes of writes, sessions, locks, reserving writes, kept names and write leases. They concern only clients of
/// 0.1.0, which cannot connect any more.
const CLIENT_TAGS: [u8; 6] = [7, 9, 26, 31, 32, 38];

/// The findings in the sections that were read so far.
#[derive(Default)]
pub(crate) struct OldBackup {
    rare_link_count: u64,
}

impl OldBackup {
    /// Whether the archive of a section is to be decoded. Fails if it holds pending changes.
    pub(crate) fn keeps(&mut self, archive: &[u8]) -> io::Result<bool> {
        let root = archive.last_chunk::<ROOT_BYTES>().ok_or_else(|| invalid("a section is too short"))?;
        let count = |at: usize| u32::from_le_bytes([root[at], root[at + 1], root[at + 2], root[at + 3]]);
        match root[0] {
            TREE_TAG if count(PROFILE_COUNT_AT) > 0 => Err(pending()),
            TREE_TAG => {
                self.rare_link_count += u64::from(count(RARE_LINK_COUNT_AT));
                Ok(false)
            }
            tag if PENDING_TAGS.contains(&tag) => Err(pending()),
            tag => Ok(!CLIENT_TAGS.contains(&tag)),
        }
    }

    /// Checks, after the last section, that the tree had no open write.
    pub(crate) fn check_only_mounts(&self, mount_count: usize) -> io::Result<()> {
        if self.rare_link_count == mount_count as u64 { Ok(()) } else { Err(pending()) }
    }
}

fn pending() -> io::Error {
    let text = "it is of Citius 0.1.0, and has open writes or changes that are not persisted. With the old program, stop \
                all writers, run `citius persist /`, and make a new backup";
    io::Error::new(io::ErrorKind::Unsupported, text)
}
