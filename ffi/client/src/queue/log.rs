//! The file of a queue. It exists only while the queue has changes.
//!
//! ```text
//!  | "CITIUSQ1" | record | record | …        record: | length u32 | CRC32 u32 | layout u8 | rkyv archive of Record |
//! ```
//!
//! Little endian; the length and the checksum cover the layout and the archive. Records are only appended, and the last
//! one about a change counts. The file ends at its first incomplete record, which no program was told of.
//!
//! Budget: one write for each change, and two for each run. Nothing is synced: as on a local disk, a program that must
//! survive a crash of the machine calls `fsync`, which sends the queue.

use super::{Entry, QueueOwner};
use citius_wire::{Layout, append_archive, read_archive};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The name of a queue's file in its folder.
pub const QUEUE_FILE: &str = "queue";
/// A user creates this file beside the queue's to give up the changes that are refused, until the queue is empty.
const GIVE_UP_FILE: &str = "give-up";
const MAGIC: &[u8; 8] = b"CITIUSQ1";
/// The file is written anew when it has grown by this much.
const GROWTH_BYTES_MAX: u64 = if cfg!(test) { 1000 } else { 16 << 20 };

#[derive(Archive, Serialize, Deserialize)]
pub(super) enum Record {
    Owner(QueueOwner),
    Entry(Entry),
    /// The change with this number has left the queue.
    Done(u64),
}

pub(super) struct Log {
    path: Option<PathBuf>,
    owner: Option<QueueOwner>,
    file: Option<File>,
    /// The end of the last complete record.
    length: u64,
    /// The length at which the file was opened or last written anew.
    first_length: u64,
}

impl Log {
    /// Reads the file in `folder`, if there is one, and returns its changes in order.
    pub(super) fn open(folder: Option<&Path>) -> io::Result<(Self, Vec<Entry>)> {
        let path = folder.map(|folder| folder.join(QUEUE_FILE));
        let mut log = Self { path, owner: None, file: None, length: 0, first_length: 0 };
        let Some(path) = log.path.as_ref().filter(|path| path.exists()) else { return Ok((log, Vec::new())) };
        let bytes = fs::read(path)?;
        let foreign = || io::Error::other(format!("{} is damaged, or of another release", path.display()));
        let mut rest = bytes.strip_prefix(MAGIC).ok_or_else(foreign)?;
        let mut entries = BTreeMap::new();
        while let Some((content, later)) = split_record(rest) {
            match decode(content).ok_or_else(foreign)? {
                Record::Owner(owner) => log.owner = Some(owner),
                Record::Entry(entry) => drop(entries.insert(entry.number, entry)),
                Record::Done(number) => drop(entries.remove(&number)),
            }
            rest = later;
        }
        log.owner.as_ref().ok_or_else(foreign)?;
        let file = File::options().write(true).open(path)?;
        log.length = (bytes.len() - rest.len()) as u64;
        file.set_len(log.length)?;
        log.first_length = log.length;
        log.file = Some(file);
        if entries.is_empty() {
            log.remove()?;
        }
        Ok((log, entries.into_values().collect()))
    }

    pub(super) fn owner(&self) -> Option<&QueueOwner> {
        self.owner.as_ref()
    }

    pub(super) fn give_up_file(&self) -> PathBuf {
        self.path.as_deref().unwrap_or(Path::new("")).with_file_name(GIVE_UP_FILE)
    }

    pub(super) fn set_owner(&mut self, owner: QueueOwner) -> io::Result<()> {
        self.owner = Some(owner.clone());
        if self.file.is_some() { self.append([Record::Owner(owner)]) } else { Ok(()) }
    }

    pub(super) fn append(&mut self, records: impl IntoIterator<Item = Record>) -> io::Result<()> {
        let Some(file) = &self.file else { return self.write_anew(records) };
        let bytes = encode(Vec::new(), records);
        file.write_all_at(&bytes, self.length).inspect_err(|_| drop(file.set_len(self.length)))?;
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Records that changes have left the queue. `left` returns the others.
    pub(super) fn finish(
        &mut self,
        numbers: impl Iterator<Item = u64>,
        left: impl FnOnce() -> Vec<Entry>,
        is_empty: bool,
    ) -> io::Result<()> {
        if is_empty {
            self.remove()
        } else if self.length > self.first_length + GROWTH_BYTES_MAX {
            self.write_anew(left().into_iter().map(Record::Entry))
        } else {
            self.append(numbers.map(Record::Done))
        }
    }

    fn write_anew(&mut self, records: impl IntoIterator<Item = Record>) -> io::Result<()> {
        let (path, owner) = self.path.as_ref().zip(self.owner.clone()).ok_or(io::ErrorKind::NotFound)?;
        let bytes = encode(MAGIC.to_vec(), [Record::Owner(owner)].into_iter().chain(records));
        let new = path.with_extension("new");
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        file.write_all_at(&bytes, 0)
            .and_then(|()| fs::rename(&new, path))
            .inspect_err(|_| drop(fs::remove_file(&new)))?;
        self.length = bytes.len() as u64;
        self.first_length = self.length;
        self.file = Some(file);
        Ok(())
    }

    fn remove(&mut self) -> io::Result<()> {
        let Some(path) = self.file.take().and(self.path.as_ref()) else { return Ok(()) };
        drop(fs::remove_file(self.give_up_file()));
        fs::remove_file(path)
    }
}

fn encode(mut bytes: Vec<u8>, records: impl IntoIterator<Item = Record>) -> Vec<u8> {
    for record in records {
        let mut content = vec![0];
        content[0] = u8::from(append_archive(&record, &mut content) == Layout::WithTable);
        bytes.extend((content.len() as u32).to_le_bytes());
        bytes.extend(crc32fast::hash(&content).to_le_bytes());
        bytes.extend(content);
    }
    bytes
}

/// Returns the verified content of the first record, and the bytes after it.
fn split_record(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (crc, rest) = rest.split_first_chunk()?;
    let (content, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    (!content.is_empty() && crc32fast::hash(content) == u32::from_le_bytes(*crc)).then_some((content, rest))
}

fn decode(content: &[u8]) -> Option<Record> {
    let (layout, archive) = content.split_first()?;
    read_archive(archive, if *layout == 0 { Layout::Plain } else { Layout::WithTable })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::queue::QueuedChange;
    use citius_wire::{ClientId, ClusterId};

    fn entry(number: u64) -> Entry {
        Entry { number, path: format!("/{number}"), change: QueuedChange::Delete(None), parents: Vec::new() }
    }

    fn new_log(folder: &Path) -> Log {
        let (mut log, _) = Log::open(Some(folder)).unwrap();
        let id = ClientId([1; 16]);
        let (user, root, stores) = ("bo".into(), "/".into(), Vec::new());
        log.set_owner(QueueOwner { cluster: ClusterId([2; 16]), user, root, holder: id, client: id, stores }).unwrap();
        log
    }

    #[test]
    fn a_file_that_ends_at_any_byte_gives_its_complete_records_and_takes_more() {
        let folder = tempfile::tempdir().unwrap();
        let mut log = new_log(folder.path());
        let ends = [1, 2, 3].map(|number| (log.append([Record::Entry(entry(number))]).unwrap(), log.length).1);
        let path = folder.path().join(QUEUE_FILE);
        let bytes = fs::read(&path).unwrap();
        for length in ends[0]..=ends[2] {
            fs::write(&path, &bytes[..length as usize]).unwrap();
            Log::open(Some(folder.path())).unwrap().0.append([Record::Entry(entry(9))]).unwrap();
            let complete = (1..).zip(ends).filter(|(_, end)| *end <= length).map(|(number, _)| number);
            assert_eq!(Log::open(Some(folder.path())).unwrap().1, Vec::from_iter(complete.chain([9]).map(entry)));
        }
        fs::write(&path, b"CITIUSQ0").unwrap();
        assert!(Log::open(Some(folder.path())).is_err() && path.exists());
    }

    #[test]
    fn a_queue_that_never_empties_keeps_a_short_file_and_an_empty_one_has_none() {
        let folder = tempfile::tempdir().unwrap();
        let mut log = new_log(folder.path());
        log.append([Record::Entry(entry(0))]).unwrap();
        for number in 1..200 {
            log.append([Record::Entry(entry(number))]).unwrap();
            log.finish([number].into_iter(), || vec![entry(0)], false).unwrap();
            assert!(log.length < 3 * GROWTH_BYTES_MAX);
            assert_eq!(Log::open(Some(folder.path())).unwrap().1, [entry(0)]);
        }
        log.finish([0].into_iter(), Vec::new, true).unwrap();
        assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    }
}
