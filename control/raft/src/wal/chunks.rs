//! The files of the log. Each is named after the offset at which it starts, which is where the one before it ends.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use crate::private;

/// How far a file is filled with zeros ahead of its records.
static ZEROS: [u8; 256 << 10] = [0; _];
/// Larger writes gain less from zeros than these cost.
const SMALL_WRITE_BYTES_MAX: usize = 32 << 10;

/// The directory of the files.
#[derive(Clone)]
pub(super) struct Chunks {
    pub(super) dir: PathBuf,
    /// A file with this many bytes of records is full.
    pub(super) full_bytes: u64,
}

/// The last file.
pub(super) struct OpenChunk {
    file: File,
    records_end: u64,
    zeros_end: u64,
    full_bytes: u64,
}

impl Chunks {
    /// As in `r-00_000_000_000_016_777_301.wal`.
    pub(super) fn path(&self, start: u64) -> PathBuf {
        let mut digits = format!("{start:020}");
        (2..digits.len()).step_by(3).rev().for_each(|at| digits.insert(at, '_'));
        self.dir.join(format!("r-{digits}.wal"))
    }

    /// The offsets at which files start, in order.
    pub(super) fn list(&self) -> io::Result<Vec<u64>> {
        let parse = |name: &str| name.strip_prefix("r-")?.strip_suffix(".wal")?.replace('_', "").parse::<u64>().ok();
        let mut starts = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            starts.extend(entry?.file_name().to_str().and_then(parse));
        }
        starts.sort_unstable();
        Ok(starts)
    }

    /// Opens or creates a file, cuts it to `length`, and makes it durable.
    pub(super) fn open(&self, start: u64, length: u64) -> io::Result<OpenChunk> {
        let file = private::open_file(&self.path(start))?;
        file.set_len(length)?;
        file.sync_all()?;
        File::open(&self.dir)?.sync_all()?;
        Ok(OpenChunk { file, records_end: length, zeros_end: length, full_bytes: self.full_bytes })
    }

    /// Removes a file durably, so that a crash between two removals leaves no gap.
    pub(super) fn remove(&self, start: u64) -> io::Result<()> {
        fs::remove_file(self.path(start))?;
        File::open(&self.dir)?.sync_all()
    }
}

impl OpenChunk {
    /// Zeros never reach beyond `full_bytes`, so a full file ends with its last record.
    pub(super) fn append(&mut self, records: &[u8]) -> io::Result<()> {
        self.file.write_all_at(records, self.records_end)?;
        self.records_end += records.len() as u64;
        if self.records_end > self.zeros_end && records.len() <= SMALL_WRITE_BYTES_MAX {
            let count = self.full_bytes.saturating_sub(self.records_end).min(ZEROS.len() as u64);
            self.zeros_end = self.records_end + count;
            // They only save time. A disk without room for them may still have some for records.
            drop(self.file.write_at(&ZEROS[..count as usize], self.records_end));
        }
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Writes the records from `offset` on once more, durably. After a failed sync the kernel takes their pages for
    /// clean.
    pub(super) fn rewrite_from(&self, offset: u64) -> io::Result<()> {
        let mut records = vec![0; (self.records_end - offset) as usize];
        self.file.read_exact_at(&mut records, offset)?;
        self.file.write_all_at(&records, offset)?;
        self.sync()
    }

    /// Removes the zeros.
    pub(super) fn trim(&self) -> io::Result<()> {
        self.file.set_len(self.records_end)
    }
}
