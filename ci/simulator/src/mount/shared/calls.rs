//! The calls of the programs that share a store, and the record of each.
//!
//! Each write has a text of its own, such as `<17>`. A file consists of such texts, and the target of a link is one. So
//! any content tells which calls have written it.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use citius_client::WriteType;
use citius_mount::{MetadataChange, OpenFlags};
use rustix::io::Errno;

use crate::executor::{choose, random, sleep_ms};
use crate::mount::Result;
use crate::mount::kernel::{Kernel, Settings};
use crate::network::Machine;
use crate::store::is_folder;

pub(super) type Name = &'static str;

pub(super) const NAMES: [Name; 3] = ["a", "b", TEMPORARY];
const TEMPORARY: Name = "a.tmp";
const MODES: [u32; 3] = [0o600, 0o644, 0o755];

/// A party knows of the changes of another party only through the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Party {
    Cluster,
    OtherCluster,
    OtherProgram,
}

/// The place where a program runs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Caller {
    /// The files that the store has before any cluster starts.
    Setup,
    OtherProgram,
    Mount(usize, Settings),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Write { name: Name, text: String, how: How },
    Rename { from: Name, to: Name, replaces: bool },
    Delete { name: Name },
    Chmod { name: Name, mode: u32 },
    Read { name: Name },
}

/// The ways to write a text. All of them create a missing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum How {
    Replace,
    Append,
    Exclusive,
    Symlink,
}

/// An operation, from its first system call to the end of its last.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) caller: Caller,
    pub(super) operation: Operation,
    pub(super) began_us: u64,
    pub(super) ended_us: u64,
    /// Only a read returns content.
    pub(super) result: Result<Option<String>>,
    /// Whether the store may have executed a request of this call although the call has failed: it has lost answers, or
    /// has begun to refuse in the middle of the call.
    pub(super) is_in_doubt: bool,
}

impl Party {
    pub(super) fn of(sender: Machine) -> Party {
        match sender {
            Machine::Operator => Party::OtherProgram,
            Machine::OtherMaster | Machine::OtherWorker => Party::OtherCluster,
            _ => Party::Cluster,
        }
    }
}

impl Operation {
    pub(super) fn write(name: Name, how: How) -> Operation {
        static WRITES: AtomicU64 = AtomicU64::new(0);
        Operation::Write { name, text: format!("<{}>", WRITES.fetch_add(1, Ordering::Relaxed)), how }
    }

    pub(super) fn chmod(name: Name) -> Operation {
        Operation::Chmod { name, mode: choose(&MODES) }
    }

    /// The next one or two operations of a program.
    pub(super) fn random(caller: Caller) -> Vec<Operation> {
        let [name, other] =
            choose(&[["a", "b"], ["a", "b"], ["a", TEMPORARY], ["b", "a"], ["b", "a"], [TEMPORARY, "a"]]);
        if matches!(caller, Caller::OtherProgram) {
            return vec![match random(0..if is_folder() { 7 } else { 5 }) {
                0 => Operation::Delete { name },
                1..5 => Operation::write(name, How::Replace),
                5 => Operation::write(name, How::Symlink),
                _ => Operation::chmod(name),
            }];
        }
        let save = |how, replaces| {
            vec![
                Operation::write(TEMPORARY, how),
                Operation::Rename { from: TEMPORARY, to: choose(&["a", "b"]), replaces },
            ]
        };
        match random(0..20) {
            0..2 => vec![Operation::write(name, How::Replace)],
            2..4 => vec![Operation::write(name, How::Append)],
            4 => vec![Operation::write(name, How::Exclusive)],
            5 => vec![Operation::write(name, How::Symlink)],
            6..8 => save(How::Replace, true),
            8..10 => save(How::Replace, false),
            10 => save(How::Symlink, true),
            11..14 => vec![Operation::Rename { from: name, to: other, replaces: choose(&[true, true, false]) }],
            14..17 => vec![Operation::Delete { name }],
            17 => vec![Operation::chmod(name)],
            _ => vec![Operation::Read { name }],
        }
    }

    /// The names whose content the operation changes.
    pub(super) fn changed_names(&self) -> Vec<Name> {
        match *self {
            Operation::Write { name, .. } | Operation::Delete { name } => vec![name],
            Operation::Rename { from, to, .. } => vec![from, to],
            Operation::Chmod { .. } | Operation::Read { .. } => Vec::new(),
        }
    }

    pub(super) async fn run(&self, kernel: &'static Kernel, directory: &str) -> Result<Option<String>> {
        let path = |name| format!("{directory}/{name}");
        match self.clone() {
            Operation::Write { name, text, how: How::Symlink } => kernel.symlink(text, &path(name)).await?,
            Operation::Write { name, text, how } => {
                let flags = OpenFlags {
                    can_write: true,
                    truncates: how == How::Replace,
                    appends: how == How::Append,
                    is_exclusive: how == How::Exclusive,
                    ..OpenFlags::default()
                };
                let file = kernel.open_or_create(&path(name), flags).await?;
                let written = file.write(if flags.appends { None } else { Some(0) }, text).await;
                sleep_ms(0..choose(&[1, 1, 100])).await;
                file.close().await.and(written)?;
            }
            Operation::Rename { from, to, replaces } => kernel.rename(&path(from), &path(to), replaces).await?,
            Operation::Delete { name } => kernel.unlink(&path(name)).await?,
            Operation::Chmod { name, mode } => {
                let change = MetadataChange { mode: Some(mode), ..MetadataChange::default() };
                kernel.set_attributes(&path(name), change).await?;
            }
            Operation::Read { name } => return read(kernel, &path(name)).await.map(Some),
        }
        Ok(None)
    }
}

/// The content of a file, or the target of a link.
pub(super) async fn read(kernel: &'static Kernel, path: &str) -> Result<String> {
    match kernel.read_file(path).await {
        Err(Errno::LOOP) => kernel.read_link(path).await,
        content => content,
    }
}

impl Call {
    pub(super) fn party(&self) -> Party {
        match self.caller {
            Caller::Setup | Caller::OtherProgram => Party::OtherProgram,
            Caller::Mount(_, settings) if settings.is_of_other_cluster => Party::OtherCluster,
            Caller::Mount(..) => Party::Cluster,
        }
    }

    /// Whether the call promises that the store has its change when it returns.
    pub(super) fn waits_for_store(&self) -> bool {
        let is_lasting = self.operation.changed_names().last().is_some_and(|name| *name != TEMPORARY);
        is_lasting
            && matches!(self.caller, Caller::Mount(_, settings) if settings.write_type == WriteType::CacheThrough)
    }

    /// Whether the call has failed in a way that promises that it has no effect.
    pub(super) fn is_refused(&self) -> bool {
        match self.result {
            Ok(_) | Err(Errno::TIMEDOUT) => false,
            Err(_) if self.is_in_doubt => false,
            Err(errno) => self.waits_for_store() || [Errno::NOENT, Errno::EXIST, Errno::LOOP].contains(&errno),
        }
    }

    /// The last moment at which the call can choose the version that it acts on. A master goes on with a call that has
    /// timed out.
    pub(super) fn deadline_us(&self) -> u64 {
        if self.result == Err(Errno::TIMEDOUT) { u64::MAX } else { self.ended_us }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3} to {:.3} ", self.began_us as f64 / 1e6, self.ended_us as f64 / 1e6)?;
        match self.caller {
            Caller::Mount(host, settings) => {
                let promise = if settings.writes_back { "write-back" } else { settings.write_type.name() };
                write!(f, "mount-{host} ({:?}, {promise})", self.party())?;
            }
            caller => write!(f, "{caller:?}")?,
        }
        write!(f, ": {:?}", self.operation)?;
        match &self.result {
            Ok(None) => Ok(()),
            Ok(Some(content)) => write!(f, " -> {content}"),
            Err(errno) => write!(f, " -> {errno}{}", if self.is_in_doubt { ", in doubt" } else { "" }),
        }
    }
}
