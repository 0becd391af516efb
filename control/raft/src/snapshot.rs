//! Snapshots: the whole state in one file.
//!
//! ```text
//!  0               8            16
//!  | "CTSNAP" 0 1 | header_len | header | body (the machine's) | BLAKE3 of all before (32) |
//!
//!  header: has_last u8, last term u64, last index u64, time_ms u64,
//!          has_members_at u8, members' term u64, members' index u64, members (membership.rs)
//! ```
//! Little endian; the eighth byte is the version. A new snapshot is written to a temporary file, synced and renamed,
//! and its directory is synced, before the previous one is removed. So once there is a snapshot, there is always a
//! complete one. The checksum of the whole file is verified before any part of it is used.

use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};

use bytes::{Buf, BufMut};
use parking_lot::Mutex;

use super::directory::{Directory, File, TEMPORARY_SUFFIX, write_atomically};
use super::error::Error;
use super::log::EntryId;
use super::machine::{AnyMachine, SnapshotWriter};
use super::membership;
use super::types::{LogId, SnapshotMeta, StoredMembership};

const MAGIC: [u8; 8] = *b"CTSNAP\0\x01";
const HEADER_OFFSET: u64 = 16;
const HEADER_BYTES_MAX: u64 = 1 << 20;
const DIGEST_BYTES: u64 = 32;
const BUFFER_BYTES: usize = 1 << 18;
const SUFFIX: &str = ".snapshot";

/// The header of a snapshot: the part of the log that the state covers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SnapshotHeader {
    pub(crate) last: Option<EntryId>,
    pub(crate) members: StoredMembership,
    pub(crate) time_ms: u64,
}

/// An open snapshot file, in the form in which openraft passes snapshots on.
pub(crate) type SnapshotFile = Box<dyn File>;

/// The directory of the current snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotDir {
    dir: Box<dyn Directory>,
    current: Mutex<Option<Current>>,
}

#[derive(Clone, Debug)]
struct Current {
    name: String,
    header: SnapshotHeader,
    bytes: u64,
}

impl SnapshotHeader {
    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last.map(LogId::from), last_membership: self.members.clone() }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_id(&mut bytes, self.last);
        bytes.put_u64_le(self.time_ms);
        put_id(&mut bytes, self.members.log_id().as_ref().map(EntryId::from));
        membership::encode(self.members.membership(), &mut bytes);
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Option<SnapshotHeader> {
        let last = take_id(&mut bytes)?;
        let time_ms = bytes.try_get_u64_le().ok()?;
        let members_at = take_id(&mut bytes)?;
        let members = membership::decode(&mut bytes)?;
        let members = StoredMembership::new(members_at.map(LogId::from), members);
        bytes.is_empty().then_some(SnapshotHeader { last, members, time_ms })
    }
}

fn put_id(bytes: &mut Vec<u8>, id: Option<EntryId>) {
    let EntryId { term, index } = id.unwrap_or_default();
    bytes.put_u8(u8::from(id.is_some()));
    bytes.put_u64_le(term);
    bytes.put_u64_le(index);
}

fn take_id(bytes: &mut &[u8]) -> Option<Option<EntryId>> {
    let some = bytes.try_get_u8().ok()?;
    let id = EntryId { term: bytes.try_get_u64_le().ok()?, index: bytes.try_get_u64_le().ok()? };
    match some {
        0 => Some(None),
        1 => Some(Some(id)),
        _ => None,
    }
}

impl SnapshotDir {
    /// Opens the directory, removes temporary files that a crash left, and restores `machine` from the current snapshot
    /// if there is one.
    pub(crate) fn open(
        dir: Box<dyn Directory>,
        machine: &mut dyn AnyMachine,
    ) -> Result<(SnapshotDir, SnapshotHeader), Error> {
        let remove = |name: &String| dir.remove(name).map_err(Error::io("remove", &dir.path().join(name)));
        let mut found = dir.list().map_err(Error::io("list", dir.path()))?;
        found.iter().filter(|name| name.ends_with(TEMPORARY_SUFFIX)).try_for_each(remove)?;
        found.retain(|name| name.ends_with(SUFFIX));
        found.sort();
        let Some(name) = found.pop() else {
            return Ok((SnapshotDir { dir, current: Mutex::new(None) }, SnapshotHeader::default()));
        };
        let path = dir.path().join(&name);
        let mut file = dir.open(&name).map_err(Error::io("open", &path))?;
        let header = restore(&mut *file, machine).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Error::corrupt(&path, error.to_string()),
            _ => Error::io("read", &path)(error),
        })?;
        let bytes = file.seek(SeekFrom::End(0)).map_err(Error::io("read", &path))?;
        // The log was purged only up to the newest snapshot, so the older ones are not needed.
        found.iter().try_for_each(remove)?;
        let current = Current { name, header: header.clone(), bytes };
        Ok((SnapshotDir { dir, current: Mutex::new(Some(current)) }, header))
    }

    /// Writes a new snapshot and makes it the current one. On an error the old one stays.
    pub(crate) fn write(&self, header: &SnapshotHeader, body: SnapshotWriter) -> io::Result<()> {
        self.replace(header.clone(), |file| write(file, header, body))
    }

    /// Installs a snapshot of another member: restores `machine` from it and makes it the current one.
    pub(crate) fn install(&self, mut from: SnapshotFile, machine: &mut dyn AnyMachine) -> io::Result<SnapshotHeader> {
        // Restoring gives the header, which the name of the copy needs.
        let header = restore(&mut *from, machine)?;
        from.seek(SeekFrom::Start(0))?;
        self.replace(header.clone(), |file| io::copy(&mut from, file).map(drop))?;
        Ok(header)
    }

    /// The header and the open file of the current snapshot.
    pub(crate) fn current(&self) -> io::Result<Option<(SnapshotHeader, SnapshotFile)>> {
        // Under the lock, because a newer snapshot removes the file.
        self.current
            .lock()
            .as_ref()
            .map(|current| Ok((current.header.clone(), self.dir.open(&current.name)?)))
            .transpose()
    }

    /// A file for a snapshot that is arriving or leaving. Its space is freed when it is closed.
    pub(crate) fn unnamed_file(&self, stem: &str) -> io::Result<SnapshotFile> {
        let name = format!("{stem}{TEMPORARY_SUFFIX}");
        let file = self.dir.create(&name)?;
        self.dir.remove(&name)?;
        Ok(file)
    }

    /// The last entry covered by the current snapshot, and the size of its file.
    pub(crate) fn figures(&self) -> (Option<EntryId>, u64) {
        self.current.lock().as_ref().map_or((None, 0), |current| (current.header.last, current.bytes))
    }

    fn replace(&self, header: SnapshotHeader, fill: impl FnOnce(&mut dyn File) -> io::Result<()>) -> io::Result<()> {
        let EntryId { term, index } = header.last.unwrap_or_default();
        // File names sort by age: entries are ordered by term, then by index.
        let name = format!("{term:020}-{index:020}{SUFFIX}");
        let bytes = write_atomically(&*self.dir, &name, fill)?;
        let obsolete = match &mut *self.current.lock() {
            // The leader's snapshot was installed while this one was written.
            Some(current) if current.name > name => Some(name),
            current => current
                .replace(Current { name: name.clone(), header, bytes })
                .map(|old| old.name)
                .filter(|old| *old != name),
        };
        obsolete.map_or(Ok(()), |name| self.dir.remove(&name))
    }
}

/// Writes a whole snapshot to an empty file.
pub(crate) fn write(file: &mut dyn File, header: &SnapshotHeader, body: SnapshotWriter) -> io::Result<()> {
    let mut out = DigestingWriter { to: BufWriter::with_capacity(BUFFER_BYTES, file), digest: blake3::Hasher::new() };
    let encoded = header.encode();
    out.write_all(&MAGIC)?;
    out.write_all(&(encoded.len() as u64).to_le_bytes())?;
    out.write_all(&encoded)?;
    body(&mut out)?;
    let digest = out.digest.finalize();
    out.to.write_all(digest.as_bytes())?;
    out.to.flush()
}

/// Verifies the whole snapshot, and returns its header.
pub(crate) fn verify(file: &mut dyn File) -> io::Result<SnapshotHeader> {
    open_body(file).map(|(header, _)| header)
}

/// Verifies the whole snapshot, then restores `machine` from it.
pub(crate) fn restore(file: &mut dyn File, machine: &mut dyn AnyMachine) -> io::Result<SnapshotHeader> {
    let (header, mut body) = open_body(file)?;
    machine.restore_from(&mut body)?;
    if body.limit() != 0 {
        return Err(damaged("bytes follow its state"));
    }
    Ok(header)
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

fn open_body(file: &mut dyn File) -> io::Result<(SnapshotHeader, io::Take<impl Read>)> {
    let bytes = file.seek(SeekFrom::End(0))?;
    let body_end = bytes.checked_sub(DIGEST_BYTES).filter(|end| *end >= HEADER_OFFSET);
    let body_end = body_end.ok_or_else(|| damaged("it is cut short"))?;

    file.seek(SeekFrom::Start(0))?;
    let mut digest = blake3::Hasher::new();
    digest.update_reader((&mut *file).take(body_end))?;
    let mut stored = [0; DIGEST_BYTES as usize];
    file.read_exact(&mut stored)?;
    if digest.finalize() != stored {
        return Err(damaged("its checksum does not match its content"));
    }

    file.seek(SeekFrom::Start(0))?;
    let mut from = BufReader::with_capacity(BUFFER_BYTES, file).take(body_end);
    let mut prelude = [0; HEADER_OFFSET as usize];
    from.read_exact(&mut prelude)?;
    let (magic, mut header_bytes) = prelude.split_at(MAGIC.len());
    if magic != MAGIC {
        return Err(damaged("it is not a snapshot of this version"));
    }
    let header_bytes = header_bytes.get_u64_le();
    if header_bytes > HEADER_BYTES_MAX.min(body_end - HEADER_OFFSET) {
        return Err(damaged("its header is too long"));
    }
    let mut header = vec![0; header_bytes as usize];
    from.read_exact(&mut header)?;
    let header = SnapshotHeader::decode(&header).ok_or_else(|| damaged("its header is invalid"))?;
    Ok((header, from))
}

struct DigestingWriter<W> {
    to: W,
    digest: blake3::Hasher,
}

impl<W: Write> Write for DigestingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.digest.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use super::super::machine::{Machine, Position};
    use super::*;

    /// A machine whose state is plain bytes.
    #[derive(Default)]
    struct Bytes(Vec<u8>);

    impl Machine for Bytes {
        type Reply = ();

        fn apply(&mut self, _at: Position, _command: &[u8]) -> io::Result<()> {
            Ok(())
        }

        fn snapshot(&self) -> SnapshotWriter {
            let bytes = self.0.clone();
            Box::new(move |out: &mut dyn Write| out.write_all(&bytes))
        }

        fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
            // Always reads four bytes. If there are more, the file is invalid.
            self.0 = vec![0; 4];
            from.read_exact(&mut self.0)
        }
    }

    fn header() -> SnapshotHeader {
        let members = openraft::Membership::new_with_defaults(vec![[1].into()], []);
        let at = EntryId { term: 1, index: 0 };
        SnapshotHeader {
            last: Some(EntryId { term: 2, index: 7 }),
            members: StoredMembership::new(Some(at.into()), members),
            time_ms: 0x55,
        }
    }

    /// The format must not change, because existing snapshots use it.
    #[test]
    fn golden_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let (snapshots, nothing) =
            SnapshotDir::open(crate::directory::local(dir.path()).unwrap(), &mut Bytes::default()).unwrap();
        assert_eq!(nothing, SnapshotHeader::default());
        snapshots.write(&header(), Bytes(b"body".to_vec()).snapshot()).unwrap();
        let name = "00000000000000000002-00000000000000000007.snapshot";
        let mut golden = b"CTSNAP\0\x01".to_vec();
        let mut encoded = Vec::new();
        for (some, term, index) in [(1, 2u64, 7u64), (1, 1, 0)] {
            encoded.push(some);
            encoded.extend(term.to_le_bytes());
            encoded.extend(index.to_le_bytes());
            if term == 2 {
                encoded.extend(0x55u64.to_le_bytes());
            }
        }
        let members = [&[1, 0, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0][..], &[1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 9, 0]];
        encoded.extend(members.concat());
        encoded.extend(b"localhost");
        golden.extend((encoded.len() as u64).to_le_bytes());
        golden.extend(&encoded);
        golden.extend(b"body");
        golden.extend(blake3::hash(&golden).as_bytes());
        assert_eq!(fs::read(dir.path().join(name)).unwrap(), golden);

        let mut machine = Bytes::default();
        let (_, again) = SnapshotDir::open(crate::directory::local(dir.path()).unwrap(), &mut machine).unwrap();
        assert_eq!((again, machine.0), (header(), b"body".to_vec()));
        for cut in 0..encoded.len() {
            assert_eq!(SnapshotHeader::decode(&encoded[..cut]), None, "cut at {cut}");
        }
    }

    /// If the machine leaves bytes unread, the snapshot is not one of its own.
    #[test]
    fn a_state_must_be_read_wholly() {
        let dir = tempfile::tempdir().unwrap();
        let (snapshots, _) =
            SnapshotDir::open(crate::directory::local(dir.path()).unwrap(), &mut Bytes::default()).unwrap();
        snapshots.write(&header(), Bytes(b"longer".to_vec()).snapshot()).unwrap();
        let refused = SnapshotDir::open(crate::directory::local(dir.path()).unwrap(), &mut Bytes::default());
        assert!(matches!(refused, Err(Error::Corrupt { what, .. }) if what.contains("bytes follow its state")));
    }

    /// A failed write leaves the previous snapshot, and no temporary file.
    #[test]
    fn a_failed_write_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (snapshots, _) =
            SnapshotDir::open(crate::directory::local(dir.path()).unwrap(), &mut Bytes::default()).unwrap();
        snapshots.write(&header(), Bytes(b"body".to_vec()).snapshot()).unwrap();
        let later = SnapshotHeader { last: Some(EntryId { term: 2, index: 9 }), ..header() };
        let full: SnapshotWriter = Box::new(|_| Err(io::ErrorKind::StorageFull.into()));
        assert_eq!(snapshots.write(&later, full).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(snapshots.current().unwrap().unwrap().0, header());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
