//! A file being written, for blocking code.

use super::{forward, interrupt, wait};
use crate::error::Error;
use crate::write::writer::{AsyncWriter, Written};
use citius_rpc::{Deadline, STOP_CHECK_INTERVAL, block_on};
use citius_wire::{Attributes, NamespacePath};
use std::io;

/// Writes one file from start to end, as an [`AsyncWriter`] whose calls block.
///
/// No reader sees the file before [`Writer::close`] returns. Dropping the writer without closing it discards the file.
/// Also implements [`io::Write`]; a buffer around it is not needed.
pub struct Writer(pub(super) AsyncWriter);

impl Writer {
    forward! { AsyncWriter:
        fn path() -> &NamespacePath;
        fn position() -> u64;
    }

    /// As [`AsyncWriter::append`], blocking. It has the same errors.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        // An interruption can cancel the append before the writer has seen it. Fail the writer, so that the file is not
        // published without these bytes.
        wait(self.0.append(bytes)).inspect_err(|_| self.0.mark_interrupted())?
    }

    /// As [`AsyncWriter::close`], blocking. It has the same errors.
    pub fn close(mut self) -> Result<Written, Error> {
        wait(self.0.complete(&[], Attributes::default()))?
    }

    /// Discards the file. Dropping the writer does the same.
    pub fn abort(self) {
        drop(self);
    }
}

impl From<AsyncWriter> for Writer {
    fn from(writer: AsyncWriter) -> Self {
        Self(writer)
    }
}

impl io::Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes)?;
        Ok(bytes.len())
    }

    /// Reports an earlier write failure, but makes nothing durable or visible. Only [`Writer::close`] does that.
    fn flush(&mut self) -> io::Result<()> {
        Ok(self.0.check_failure()?)
    }
}

impl Drop for Writer {
    /// Discards the file and waits until its path is released, because the program may exit or rewrite the path next.
    fn drop(&mut self) {
        if interrupt::was_interrupted() {
            block_on(Deadline::after(STOP_CHECK_INTERVAL).timeout(self.0.discard()));
        } else {
            drop(wait(self.0.discard()));
        }
    }
}

impl core::fmt::Debug for Writer {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.0.fmt(f)
    }
}
