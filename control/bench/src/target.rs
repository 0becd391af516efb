//! The interfaces through which a workload reaches the files of one directory. All calls block, from any thread.

use bytes::Bytes;
use citius_client::{Client, CreateOptions, Error, File, FileMap, Status, WriteType};
use citius_understore::{Condition, FileId, Stat, StorePath, UnderStore};
use parking_lot::RwLock;
use std::collections::HashMap;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::runtime::Handle;

/// A directory. Names are relative to it.
pub trait Target: Sync {
    /// Opens a file for reading.
    fn open(&self, name: &str) -> Result<Box<dyn Reader + '_>, Error>;

    /// Creates a file, and returns when it is closed. `content` is called once, and hands the bytes to its argument.
    fn write(&self, name: &str, length: u64, content: Producer<'_>) -> Result<(), Error>;

    /// Returns the length of a file in bytes.
    fn stat(&self, name: &str) -> Result<u64, Error>;

    /// Drops what this host caches of a file outside Citius.
    fn drop_cached(&self, name: &str) -> Result<(), Error> {
        let _ = name;
        Ok(())
    }
}

/// Produces the content of a file, in pieces.
pub type Producer<'a> = &'a mut dyn FnMut(&mut dyn FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error>;

/// An open file.
pub trait Reader {
    /// Fills the whole buffer.
    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<(), Error>;
}

/// The Rust client, on which the libraries of all languages are built.
#[derive(Clone)]
pub struct Library {
    /// The connection.
    pub client: Client,
    /// The directory, without a slash at its end.
    pub directory: String,
    /// The write type of new files.
    pub write_type: WriteType,
}

impl Library {
    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }
}

impl Target for Library {
    fn open(&self, name: &str) -> Result<Box<dyn Reader + '_>, Error> {
        Ok(Box::new(self.client.open(&self.path(name))?))
    }

    fn write(&self, name: &str, _length: u64, content: Producer<'_>) -> Result<(), Error> {
        let options = CreateOptions { write_type: self.write_type, ..CreateOptions::default() };
        let mut writer = self.client.create(&self.path(name), options)?;
        content(&mut |piece| writer.append(piece))?;
        writer.close().map(drop)
    }

    fn stat(&self, name: &str) -> Result<u64, Error> {
        Ok(self.client.stat(&self.path(name))?.length)
    }
}

impl Reader for File {
    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<(), Error> {
        self.read_exact_at(buffer, offset)
    }
}

/// The library, with reads that copy from a map of the whole file.
pub struct Mapped(pub Library);

impl Target for Mapped {
    fn open(&self, name: &str) -> Result<Box<dyn Reader + '_>, Error> {
        Ok(Box::new(self.0.client.open(&self.0.path(name))?.map()?))
    }

    fn write(&self, name: &str, length: u64, content: Producer<'_>) -> Result<(), Error> {
        self.0.write(name, length, content)
    }

    fn stat(&self, name: &str) -> Result<u64, Error> {
        self.0.stat(name)
    }
}

impl Reader for FileMap {
    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<(), Error> {
        let bytes = self.get(offset as usize..offset as usize + buffer.len());
        buffer.copy_from_slice(bytes.ok_or_else(|| Error::new(Status::Corrupt, "a mapped file is too short"))?);
        Ok(())
    }
}

/// A folder of this machine: a POSIX mount of Citius, or an under-store.
pub struct Folder {
    /// The directory.
    pub directory: PathBuf,
    /// Whether a write ends with `fsync`, which an under-store needs to promise as much as Citius does at `close`.
    pub must_sync: bool,
}

impl Folder {
    fn call<T>(&self, name: &str, call: impl FnOnce(&PathBuf) -> io::Result<T>) -> Result<T, Error> {
        let path = self.directory.join(name);
        call(&path).map_err(|error| of_io(&path, &error))
    }
}

fn of_io(path: &std::path::Path, error: &io::Error) -> Error {
    let status = if error.kind() == io::ErrorKind::NotFound { Status::NotFound } else { Status::UnderStore };
    Error::new(status, format!("{}: {error}", path.display()))
}

impl Target for Folder {
    fn open(&self, name: &str) -> Result<Box<dyn Reader + '_>, Error> {
        self.call(name, |path| Ok(Box::new((std::fs::File::open(path)?, path.clone())) as _))
    }

    fn write(&self, name: &str, _length: u64, content: Producer<'_>) -> Result<(), Error> {
        let mut file = self.call(name, |path| std::fs::File::create(path))?;
        content(&mut |piece| self.call(name, |_| file.write_all(piece)))?;
        // Dropping a file ignores the errors of its close, so the reading that follows a run has to find them.
        self.call(name, |_| if self.must_sync { file.sync_all() } else { Ok(()) })
    }

    fn stat(&self, name: &str) -> Result<u64, Error> {
        self.call(name, |path| Ok(path.metadata()?.len()))
    }

    fn drop_cached(&self, name: &str) -> Result<(), Error> {
        use rustix::fs::{Advice, fadvise};
        self.call(name, |path| Ok(fadvise(std::fs::File::open(path)?, 0, None, Advice::DontNeed)?))
    }
}

impl Reader for (std::fs::File, PathBuf) {
    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<(), Error> {
        self.0.read_exact_at(buffer, offset).map_err(|error| of_io(&self.1, &error))
    }
}

/// An under-store that this process calls itself, or Citius' own S3 endpoint.
pub struct Store {
    store: Arc<dyn UnderStore>,
    directory: String,
    runtime: Handle,
    /// The files that were opened before. Programs have this from a listing, so that a read takes only its GET.
    known: RwLock<HashMap<String, Stat>>,
}

impl Store {
    /// `directory` is relative to the store's URI. The store runs on `runtime`.
    pub fn new(store: Arc<dyn UnderStore>, directory: String, runtime: Handle) -> Self {
        Self { store, directory, runtime, known: RwLock::default() }
    }

    fn path(&self, name: &str) -> Result<StorePath, Error> {
        StorePath::parse(format!("{}/{name}", self.directory).trim_start_matches('/')).map_err(|error| of_store(&error))
    }

    fn wait<T>(&self, call: impl Future<Output = citius_understore::Result<T>>) -> Result<T, Error> {
        self.runtime.block_on(call).map_err(|error| of_store(&error))
    }
}

fn of_store(error: &citius_understore::Error) -> Error {
    Error::new(error.status(), error.to_string())
}

impl Target for Store {
    fn open(&self, name: &str) -> Result<Box<dyn Reader + '_>, Error> {
        let path = self.path(name)?;
        let known = self.known.read().get(name).cloned();
        let stat = known.map_or_else(|| self.wait(self.store.stat(&path)), Ok)?;
        self.known.write().insert(name.to_owned(), stat.clone());
        Ok(Box::new((self, path, stat)))
    }

    fn write(&self, name: &str, length: u64, content: Producer<'_>) -> Result<(), Error> {
        let mut id = FileId([0; 16]);
        getrandom::fill(&mut id.0).map_err(|error| Error::new(Status::Internal, error.to_string()))?;
        let mut staged = self.wait(self.store.stage(&self.path(name)?, id, Some(length)))?;
        let written = content(&mut |piece| self.wait(staged.write(Bytes::copy_from_slice(piece))))
            .and_then(|()| self.wait(staged.seal()))
            .and_then(|_| self.wait(staged.publish(&Condition::Any)));
        if written.is_err() {
            drop(self.wait(staged.abandon()));
        }
        written.map(drop)
    }

    fn stat(&self, name: &str) -> Result<u64, Error> {
        Ok(self.wait(self.store.stat(&self.path(name)?))?.len)
    }
}

impl Reader for (&Store, StorePath, Stat) {
    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<(), Error> {
        let (target, path, stat) = self;
        let range = offset..offset + buffer.len() as u64;
        let mut sink = |at: u64, bytes: &[u8]| buffer[(at - offset) as usize..][..bytes.len()].copy_from_slice(bytes);
        target.wait(target.store.read(path, &stat.token, range, &mut sink))
    }
}
