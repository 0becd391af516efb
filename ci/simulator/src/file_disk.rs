//! A directory in memory, for snapshots. A crash may lose the names and the bytes that were not synced.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;

use citius_raft::host::{Directory, File};
use parking_lot::Mutex;

use crate::executor::{chance, random_index};

/// A handle to the directory of one host.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileDisk(Arc<Mutex<Names>>);

#[derive(Debug, Default)]
struct Names {
    visible: BTreeMap<String, Arc<Mutex<Inode>>>,
    durable: BTreeMap<String, Arc<Mutex<Inode>>>,
}

#[derive(Debug, Default)]
struct Inode {
    bytes: Vec<u8>,
    synced_len: usize,
}

#[derive(Debug)]
struct OpenFile {
    inode: Arc<Mutex<Inode>>,
    position: u64,
}

impl FileDisk {
    /// The host has lost power.
    pub(crate) fn crash(&self) {
        let mut names = self.0.lock();
        if chance(50) {
            names.durable = names.visible.clone();
        }
        names.visible = names.durable.clone();
        for inode in names.visible.values() {
            let Inode { bytes, synced_len } = &mut *inode.lock();
            *synced_len += random_index(bytes.len() - *synced_len + 1);
            bytes.truncate(*synced_len);
        }
    }
}

impl Directory for FileDisk {
    fn path(&self) -> &Path {
        Path::new("simulated")
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().visible.keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.0.lock().visible.insert(name.to_owned(), Arc::default());
        self.open(name)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        let inode = self.0.lock().visible.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(OpenFile { inode, position: 0 }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut names = self.0.lock();
        let inode = names.visible.remove(from).ok_or(io::ErrorKind::NotFound)?;
        names.visible.insert(to.to_owned(), inode);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.lock().visible.remove(name).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }

    fn sync(&self) -> io::Result<()> {
        let mut names = self.0.lock();
        names.durable = names.visible.clone();
        Ok(())
    }
}

impl OpenFile {
    fn with_cursor<T>(&mut self, access: impl FnOnce(&mut Cursor<&mut Vec<u8>>) -> T) -> T {
        let mut inode = self.inode.lock();
        let mut cursor = Cursor::new(&mut inode.bytes);
        cursor.set_position(self.position);
        let result = access(&mut cursor);
        self.position = cursor.position();
        result
    }
}

impl File for OpenFile {
    fn sync(&mut self) -> io::Result<()> {
        let mut inode = self.inode.lock();
        inode.synced_len = inode.bytes.len();
        Ok(())
    }
}

impl Read for OpenFile {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.with_cursor(|cursor| cursor.read(into))
    }
}

impl Write for OpenFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.with_cursor(|cursor| cursor.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for OpenFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.with_cursor(|cursor| cursor.seek(to))
    }
}
