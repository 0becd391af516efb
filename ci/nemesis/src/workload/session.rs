//! The calls of one client in one directory. Each is added to the history, with its error turned into an outcome.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use citius_client::{Client, CreateOptions, EntryKind, Error, FileInfo, Persistence, Status, WriteType};
use parking_lot::Mutex;

use super::content::{BLOCK_BYTES, Contents, Size, attributes_of};
use super::format::Format;
use crate::cluster::{Cluster, Host, Mount};
use crate::cue::Cues;
use crate::history::{Call, History, NAMES, Name, Operation, Outcome, Seen};
use crate::interface::Interface;
use crate::random::Random;

/// A directory in which a few clients work briefly. It is then left alone. So if a delayed request changes it later,
/// nothing overwrites that change, and the check at the end of the run sees it.
pub(crate) struct Directory {
    pub(super) path: String,
    pub(super) mount: Mount,
    pub(super) interface: Interface,
    pub(super) contents: Mutex<Contents>,
    /// The format of the append-only list that programs share in this directory. It is set once the list is
    /// initialized.
    pub(super) format: OnceLock<Format>,
    pub(super) last_entry: AtomicU32,
    pub(super) calls: Mutex<Vec<Call>>,
}

impl Directory {
    pub(super) fn new(mount: Mount, interface: Interface, name: &str) -> Self {
        Self {
            path: format!("/{}/{name}", mount.name()),
            mount,
            interface,
            contents: Mutex::default(),
            format: OnceLock::new(),
            last_entry: AtomicU32::new(0),
            calls: Mutex::default(),
        }
    }

    pub(super) fn path_of(&self, name: Name) -> String {
        format!("{}/{}", self.path, NAMES[name])
    }

    pub(crate) fn history(&self) -> History {
        let directory = self.path.clone();
        let calls = self.calls.lock().clone();
        History { directory, renames_by_copy: self.mount == Mount::Bucket, calls }
    }
}

pub(super) struct Session<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) cues: &'a Cues,
    pub(super) directory: &'a Directory,
    pub(super) host: Host,
    pub(super) client: &'a Client,
    pub(super) random: Random,
}

/// The parameters of a write, except for the file name.
#[derive(Clone, Copy)]
pub(super) struct Write {
    pub(super) write_type: WriteType,
    pub(super) overwrite: bool,
    pub(super) size: Size,
}

impl Session<'_> {
    /// Writes a file, and calls `while_open` between its create and its close. Returns whether it was acknowledged.
    pub(super) fn write_with(&mut self, name: Name, write: Write, while_open: impl FnOnce()) -> bool {
        let Write { write_type, overwrite, size } = write;
        let (content, bytes) = self.directory.contents.lock().add(size, &mut self.random);
        let options = CreateOptions { overwrite, parents: true, write_type, block_bytes: BLOCK_BYTES as u32 };
        let outcome = self.record(Operation::Write { name, content, write_type, overwrite }, || {
            let terms = attributes_of(bytes.len() as u64).into();
            let mut writer = match self.client.create_with(&self.directory.path_of(name), options, &terms) {
                Ok(writer) => writer,
                Err(error) if error.status() == Status::AlreadyExists && !overwrite => return Outcome::Exists,
                Err(error) => return refused(&error),
            };
            if let Err(error) = writer.append(bytes) {
                return refused(&error);
            }
            while_open();
            writer.close().map_or_else(|error| Outcome::Unknown(format!("{error:?}")), |_| Outcome::Done)
        });
        outcome == Outcome::Done
    }

    pub(super) fn write(&mut self, name: Name, write: Write) -> bool {
        self.write_with(name, write, || ())
    }

    pub(super) fn rename(&self, from: Name, to: Name, overwrite: bool) -> bool {
        let source = self.directory.path_of(from);
        let target = self.directory.path_of(to);
        self.change(Operation::Rename { from, to, overwrite }, || self.client.rename(&source, &target, overwrite))
    }

    pub(super) fn delete(&self, name: Name) -> bool {
        self.change(Operation::Delete(name), || self.client.delete(&self.directory.path_of(name), false))
    }

    pub(super) fn delete_tree(&self) -> bool {
        self.change(Operation::DeleteTree, || self.client.delete(&self.directory.path, true))
    }

    pub(super) fn read(&self, name: Name) {
        self.record(Operation::Read(name), || self.read_path(&self.directory.path_of(name)));
    }

    pub(super) fn stat(&self, name: Name) {
        self.record(Operation::Stat(name), || self.stat_path(&self.directory.path_of(name)));
    }

    /// Stats a file repeatedly. Of consecutive equal answers, only the first and the last are recorded.
    pub(super) fn watch(&self, name: Name, mut should_continue: impl FnMut() -> bool) {
        let path = self.directory.path_of(name);
        let mut kept: Vec<Call> = Vec::new();
        while should_continue() {
            let call = self.call(Operation::Stat(name), || self.stat_path(&path));
            match &mut kept[..] {
                [.., first, last] if first.outcome == call.outcome && last.outcome == call.outcome => *last = call,
                _ => kept.push(call),
            }
        }
        self.directory.calls.lock().extend(kept);
    }

    pub(super) fn list(&self) {
        self.record(Operation::List, || match self.entries() {
            Ok(entries) => Outcome::Listed(NAMES.map(|name| {
                entries.iter().find(|entry| entry.path == name).map_or(Seen::Absent, |entry| self.identify(entry))
            })),
            Err(error) => refused(&error),
        });
    }

    /// Creates a file directly in the under-store, bypassing Citius.
    pub(super) fn create_in_store(&mut self, name: Name) {
        let (content, bytes) = self.directory.contents.lock().add(Size::Small, &mut self.random);
        self.record(Operation::StoreCreate { name, content }, || {
            match self.cluster.stores.create(&self.directory.path_of(name), bytes) {
                Ok(true) => Outcome::Done,
                Ok(false) => Outcome::Exists,
                Err(error) => Outcome::Unknown(error.to_string()),
            }
        });
    }

    pub(super) fn read_in_store(&self, name: Name) -> Outcome {
        match self.cluster.stores.read(&self.directory.path_of(name)) {
            Ok(None) => Outcome::Saw(Seen::Absent),
            Ok(Some(bytes)) => Outcome::Saw(self.directory.contents.lock().by_bytes(&bytes)),
            Err(error) => Outcome::Refused(error.to_string()),
        }
    }

    pub(super) fn entries(&self) -> Result<Vec<FileInfo>, Error> {
        match self.client.list(&self.directory.path)?.collect::<Result<Vec<_>, _>>() {
            Err(error) if error.status() == Status::NotFound => Ok(Vec::new()),
            entries => entries,
        }
    }

    pub(super) fn read_path(&self, path: &str) -> Outcome {
        let file = match self.client.open(path) {
            Ok(file) => file,
            Err(error) => return failed_lookup(&error),
        };
        let mut bytes = vec![0; file.len() as usize];
        let opened = self.identify(&file.info());
        match (file.read_exact_at(&mut bytes, 0), opened) {
            (Ok(()), _) => Outcome::Saw(self.directory.contents.lock().by_bytes(&bytes)),
            (Err(error), Seen::File(id)) if error.status() == Status::DataLost => Outcome::Saw(Seen::Lost(Some(id))),
            (Err(error), _) => refused(&error),
        }
    }

    pub(super) fn identify(&self, info: &FileInfo) -> Seen {
        match self.directory.contents.lock().by_length(info.length) {
            _ if info.kind == EntryKind::Directory => Seen::Absent,
            Seen::File(id) if info.persistence == Persistence::Lost => Seen::Lost(Some(id)),
            seen => seen,
        }
    }

    pub(super) fn record(&self, operation: Operation, act: impl FnOnce() -> Outcome) -> Outcome {
        let call = self.call(operation, act);
        let outcome = call.outcome.clone();
        self.directory.calls.lock().push(call);
        outcome
    }

    /// Adds a call that has just ended to the history.
    pub(super) fn record_since(&self, began: Duration, operation: Operation, outcome: Outcome) {
        let call = Call { began_us: began.as_micros() as u64, ..self.call(operation, || outcome) };
        self.directory.calls.lock().push(call);
    }

    pub(super) fn pause(&mut self, limit: Duration) {
        std::thread::sleep(limit.mul_f64(self.random.within(0..1000) as f64 / 1000.0));
    }

    fn call(&self, operation: Operation, act: impl FnOnce() -> Outcome) -> Call {
        let began_us = self.cluster.now().as_micros() as u64;
        let outcome = act();
        Call { client: self.host.name, operation, outcome, began_us, ended_us: self.cluster.now().as_micros() as u64 }
    }

    fn stat_path(&self, path: &str) -> Outcome {
        self.client.stat(path).map_or_else(|error| failed_lookup(&error), |info| Outcome::Saw(self.identify(&info)))
    }

    fn change(&self, operation: Operation, act: impl FnOnce() -> Result<(), Error>) -> bool {
        let outcome = self.record(operation, || match act() {
            Ok(()) => Outcome::Done,
            Err(error) => match error.status() {
                Status::AlreadyExists => Outcome::Exists,
                Status::NotFound => Outcome::Missing,
                Status::FileBusy => refused(&error),
                _ => Outcome::Unknown(format!("{error:?}")),
            },
        });
        outcome == Outcome::Done
    }
}

fn refused(error: &Error) -> Outcome {
    Outcome::Refused(format!("{error:?}"))
}

fn failed_lookup(error: &Error) -> Outcome {
    match error.status() {
        Status::NotFound | Status::IsADirectory => Outcome::Saw(Seen::Absent),
        Status::DataLost => Outcome::Saw(Seen::Lost(None)),
        _ => refused(error),
    }
}
