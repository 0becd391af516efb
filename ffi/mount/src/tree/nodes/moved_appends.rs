//! Protects readers when concurrent appends from two hosts change the offsets of bytes that were already read.
//!
//! The processes of a mount see its appends before they are published. If another host publishes its appends first, the
//! local bytes move behind the other host's. A reader that has seen the local bytes would then skip some bytes and
//! repeat others, so its reads from that offset on get `ESTALE`.
//!
//! The mount cannot refuse a read that the page cache serves. So while stale readers exist, newer readers bypass the
//! cache, to avoid filling it. Memory mappings and writers can still fill it, so the kernel is also told not to cache
//! the file's length. The kernel must then ask for the length before each read that reaches the end of the file. That
//! request names the handle, so the mount can recognize a stale reader.

use crate::error::{Error, Result};
use crate::tree::handle::Handle;
use crate::tree::saved::record::{Record, Usage};
use rustix::io::Errno;
use std::collections::HashSet;

#[derive(Default)]
pub(crate) struct MovedAppends {
    /// The offset at which this mount's unpublished appends start. It is set once any of their bytes were exposed to
    /// the kernel, and so possibly to a reader.
    shown_from: Option<u64>,
    /// The lowest offset at which another host's appends were inserted before this mount's unpublished ones. It is kept
    /// until all readers from before that insertion have closed the file.
    moved_from: Option<u64>,
    /// The readers that have opened or locked the file since `moved_from` was last set. They are not stale.
    later_readers: HashSet<Handle>,
}

impl MovedAppends {
    /// Returns the state to use after a server restart. It assumes the worst: all unpublished appends may have been
    /// read. If another host's appends were inserted before them, all readers count as stale.
    pub(crate) fn inherited(record: &Record) -> Self {
        Self {
            shown_from: record.version.filter(|_| record.is_private).map(|base| base.length),
            moved_from: (record.usage == Usage::Overtaken).then_some(0),
            later_readers: HashSet::new(),
        }
    }

    /// Records that the kernel has seen unpublished appends, which start at `base_length`.
    pub(crate) fn note_shown(&mut self, base_length: u64) {
        self.shown_from = Some(base_length);
    }

    pub(crate) fn note_published(&mut self) {
        self.shown_from = None;
    }

    /// Records that the unpublished appends were shifted to the end of a newer version from another host.
    pub(crate) fn note_rebase(&mut self, has_readers: bool) {
        if let Some(from) = self.shown_from.take().filter(|_| has_readers) {
            self.moved_from = Some(self.moved_from.map_or(from, |earlier| earlier.min(from)));
            self.later_readers.clear();
        }
    }

    pub(crate) fn has_stale_readers(&self) -> bool {
        self.moved_from.is_some()
    }

    pub(crate) fn note_open(&mut self, handle: Handle) {
        if self.has_stale_readers() && !handle.can_write() {
            self.later_readers.insert(handle);
        }
    }

    pub(crate) fn note_release(&mut self, handle: Handle, readers_left: u32) {
        self.later_readers.remove(&handle);
        if self.later_readers.len() >= readers_left as usize {
            self.moved_from = None;
            self.later_readers.clear();
        }
    }

    /// Refuses a read that ends at `end` if it includes bytes that have moved since the handle was opened. Bytes move
    /// when another host's appends are inserted before this mount's unpublished ones.
    pub(crate) fn check_read(&self, handle: Handle, end: u64) -> Result<()> {
        if self.moved_from.is_none_or(|from| end <= from) || handle.can_write() || self.later_readers.contains(&handle)
        {
            return Ok(());
        }
        let reason = "another host has appended in front of bytes that this descriptor may have read";
        Err(Error::Explained(Errno::STALE, reason.to_owned()))
    }
}
