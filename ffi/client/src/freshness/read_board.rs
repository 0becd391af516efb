//! A program may read a file through a POSIX mount and replace it through a library, or the other way round. The two run in
//! different processes, so each also posts its [`Read`]s on a *board*: a file in `/dev/shm` that only the program's user can
//! open.
//!
//! ```text
//!  0      8           16                 32
//!  | tag  | opened_ms | version, or zeros |      one slot; a hash of the reader and the path gives its place and its tag
//! ```
//!
//! A later read displaces an earlier one of the same slot. The file is not mapped, so neither a full `/dev/shm` nor a
//! truncation can kill a process. A read that cannot be posted guards only the changes through its own interface.

use super::Read;
use citius_wire::{ClusterId, FileKey, MountId};
use rustix::fs::OFlags;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::PathBuf;

const SLOTS: u64 = 1 << 17;
const MISSING: FileKey = FileKey([0; 16]);

type Slot = [[u8; 8]; 4];

/// A process, and the kind of interface through which it reads.
#[derive(Clone, Copy)]
pub(crate) struct Reader {
    pub(crate) cluster: ClusterId,
    pub(crate) user: u32,
    pub(crate) process: u32,
    pub(crate) is_mount: bool,
}

impl Reader {
    pub(crate) fn other_kind(self) -> Self {
        Self { is_mount: !self.is_mount, ..self }
    }

    /// The offset and the tag of the slot for a path. The hash is the same in every build.
    fn slot_of(self, path: &str) -> (u64, [u8; 8]) {
        let mut reader = [self.is_mount.into(); 21];
        reader[..16].copy_from_slice(&self.cluster.0);
        reader[16..20].copy_from_slice(&self.process.to_le_bytes());
        let hash = u128::from_le_bytes(FileKey::of_version(MountId(0), path, &reader).0);
        ((hash >> 64) as u64 % SLOTS * size_of::<Slot>() as u64, (hash as u64).to_le_bytes())
    }
}

/// The board of the user who has called last.
pub(crate) struct ReadBoard {
    directory: PathBuf,
    file: Option<File>,
    /// The user and the second, since 1970, for which `file` was last verified. So most posts take one system call.
    verified: Option<(u32, u64)>,
}

impl Default for ReadBoard {
    fn default() -> Self {
        Self { directory: "/dev/shm".into(), file: None, verified: None }
    }
}

impl ReadBoard {
    pub(crate) fn post(&mut self, reader: Reader, path: &str, read: Read) {
        let (offset, tag) = reader.slot_of(path);
        let mut slot: Slot = [tag, read.opened_ms.to_le_bytes(), [0; 8], [0; 8]];
        slot[2..].as_flattened_mut().copy_from_slice(&read.version.unwrap_or(MISSING).0);
        let now = Some((reader.user, read.opened_ms / 1_000));
        let file = if self.verified == now { self.file.as_ref() } else { self.file_of(reader.user) };
        drop(file.map(|file| file.write_at(slot.as_flattened(), offset)));
        self.verified = now;
    }

    pub(crate) fn find(&mut self, reader: Reader, path: &str) -> Option<Read> {
        let ((offset, tag), mut slot) = (reader.slot_of(path), Slot::default());
        self.file_of(reader.user)?.read_exact_at(slot.as_flattened_mut(), offset).ok()?;
        let version = FileKey(slot[2..].as_flattened().try_into().ok()?);
        (slot[0] == tag).then(|| Read::at((version != MISSING).then_some(version), u64::from_le_bytes(slot[1])))
    }

    pub(crate) fn remove(&mut self, reader: Reader, path: &str) {
        if self.find(reader, path).is_some() {
            drop(self.file.as_ref().map(|file| file.write_at(Slot::default().as_flattened(), reader.slot_of(path).0)));
        }
    }

    /// Any user can put a file at the board's name, and a logout may delete the board.
    fn file_of(&mut self, user: u32) -> Option<&File> {
        let is_board =
            |file: &File| file.metadata().is_ok_and(|it| it.is_file() && it.uid() == user && it.nlink() == 1);
        if !self.file.as_ref().is_some_and(is_board) {
            (self.file, self.verified) = (self.open(user).ok().filter(is_board), None);
        }
        self.file.as_ref()
    }

    fn open(&self, user: u32) -> io::Result<File> {
        let path = self.directory.join(format!("citius-reads-{user}"));
        let mut options = File::options();
        options
            .read(true)
            .write(true)
            .mode(0o600)
            .custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed());
        // Even root may not use `O_CREAT` on another user's file in a sticky directory.
        match options.open(&path) {
            Err(error)
                if error.kind() == ErrorKind::NotFound && [0, user].contains(&rustix::process::geteuid().as_raw()) =>
            {
                let file = options.create_new(true).open(&path)?;
                fchown(&file, Some(user), None).map(|()| file)
            }
            opened => opened,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library() -> Reader {
        Reader { cluster: ClusterId([1; 16]), user: rustix::process::geteuid().as_raw(), process: 7, is_mount: false }
    }

    fn boards(directory: &tempfile::TempDir) -> [ReadBoard; 2] {
        [(); 2].map(|()| ReadBoard { directory: directory.path().into(), ..ReadBoard::default() })
    }

    #[test]
    fn a_read_is_found_only_for_its_reader_and_path_until_it_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let ([mut one, mut other], reader) = (boards(&directory), library());
        let [content, miss] = [Read::at(Some(FileKey([2; 16])), 10), Read::at(None, 20)];
        one.post(reader, "/f", content);
        one.post(reader, "/g", miss);
        assert_eq!(["/f", "/g", "/h"].map(|path| other.find(reader, path)), [Some(content), Some(miss), None]);
        let strangers =
            [reader.other_kind(), Reader { process: 8, ..reader }, Reader { cluster: ClusterId([2; 16]), ..reader }];
        assert_eq!(strangers.map(|stranger| other.find(stranger, "/f")), [None; 3]);
        other.remove(reader, "/f");
        assert_eq!(["/f", "/g"].map(|path| one.find(reader, path)), [None, Some(miss)]);
    }

    #[test]
    fn a_deleted_board_is_made_again_and_a_link_in_its_place_is_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let ([mut one, mut other], reader) = (boards(&directory), library());
        let mut reads = (1..).map(|second| Read::at(None, second * 1_000));
        let [board, target] =
            [&format!("citius-reads-{}", reader.user), "target"].map(|name| directory.path().join(name));
        one.post(reader, "/f", reads.next().unwrap());
        std::fs::remove_file(&board).unwrap();
        let read = reads.next().unwrap();
        one.post(reader, "/g", read);
        assert_eq!(["/f", "/g"].map(|path| other.find(reader, path)), [None, Some(read)]);
        std::fs::write(&target, b"").unwrap();
        for link in [std::os::unix::fs::symlink::<&PathBuf, &PathBuf>, std::fs::hard_link] {
            std::fs::remove_file(&board).unwrap();
            link(&target, &board).unwrap();
            one.post(reader, "/f", reads.next().unwrap());
            assert_eq!(std::fs::read(&target).unwrap(), b"");
        }
    }
}
