//! A new file that the master does not know until its close has put it into the [queue](crate::CommitQueue).

use super::Draft;
use super::spool::Need;
use super::state::{Progress, State};
use crate::error::Error;

impl Draft {
    /// As [`Draft::create_exclusively`], but without contacting the master. The caller must know that the name is free,
    /// and keep other clients from taking it.
    pub fn create_unannounced(&mut self) {
        self.state = State::created(false);
    }

    /// Writes only to the local buffer (the spool). Returns false if that is not possible, for example because the
    /// spool is full or the file is already being sent to the cluster. The caller must then use [`Draft::write`].
    pub fn write_to_spool(&mut self, bytes: &[u8], offset: Option<u64>) -> bool {
        let start = offset.unwrap_or(self.length());
        let progress = Progress { streamed: 0, spooled_bytes: 0 };
        let is_written = self.writer.is_none()
            && !bytes.is_empty()
            && self.check().is_ok()
            && self.state.write(offset, bytes.len() as u64, progress).is_ok()
            && self.spool.write(start, bytes, Need::SpareCopy).is_ok();
        if is_written {
            self.spool.extend_checksum(start, bytes);
            self.attributes.modified = None;
            self.state.written(start..start + bytes.len() as u64);
        }
        is_written
    }

    /// The CRC32 of the content, which must all be in the spool.
    pub(crate) fn checksum(&self) -> Result<u32, Error> {
        self.spool.checksum(self.length())
    }
}
