//! Counts the requests of a mount by process, while `citius profile` watches.
//!
//! That command reads an extended attribute again and again. Each read returns the requests since the previous one of
//! the same thread. While nobody watches, a request costs one atomic load.

use super::messages::{Opcode, Request};
use citius_rpc::Spent;
use citius_wire::{CallKind, Latency, Layout, Waits, append_archive, read_archive};
use core::sync::atomic::{AtomicBool, Ordering::Relaxed};
use core::time::Duration;
use parking_lot::Mutex;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::Instant;

pub(super) const PROFILE_ATTRIBUTE: &str = "user.citius.profile";
/// A viewer that has not asked for this long is forgotten.
pub const PROFILE_TIMEOUT: Duration = Duration::from_secs(90);
/// A further viewer replaces the one that has been silent longest.
const VIEWERS_MAX: usize = 8;
/// Further processes share one row for each kind of request.
const ROWS_MAX: usize = 160;
const PROGRAMS_MAX: usize = 4096;
const ROOT_UID: u32 = 0;
/// The longest value of an extended attribute in Linux.
const PROFILE_BYTES_MAX: usize = 64 << 10;

/// The requests that a mount has answered in an interval.
#[derive(Archive, Serialize, Deserialize, Debug, Default)]
pub struct Profile {
    /// The length of the interval.
    pub interval_us: u64,
    /// One for each process and kind of request, the one with the most time first.
    pub rows: Vec<ProfileRow>,
}

/// The requests of one kind from one process.
#[derive(Archive, Serialize, Deserialize, Debug, Default)]
pub struct ProfileRow {
    /// The process; 0 if it is not known.
    pub pid: u32,
    /// The name of its program.
    pub program: String,
    /// The name of the FUSE request, in lower case.
    pub call: String,
    /// Their number and durations.
    pub latency: Latency,
    /// Their waits.
    pub waits: Waits,
}

impl Profile {
    /// Returns the requests on the mount that contains `directory`, since this thread last asked. The first answer is
    /// empty. Only root gets the requests of other users.
    ///
    /// # Errors
    /// `Unsupported` if `directory` is not in a mount of Citius, or of a release with another format.
    pub fn take(directory: &Path) -> io::Result<Self> {
        let mut value = vec![0; PROFILE_BYTES_MAX];
        match rustix::fs::getxattr(directory, PROFILE_ATTRIBUTE, &mut value[..]) {
            Ok(length) => read_archive(&value[..length], Layout::Plain).ok_or(io::ErrorKind::Unsupported.into()),
            Err(rustix::io::Errno::NODATA) => Err(io::ErrorKind::Unsupported.into()),
            Err(errno) => Err(errno.into()),
        }
    }
}

/// The id of a process, and the name of its program.
type Process = (u32, String);

/// The thread that has sent a request, and its user.
#[derive(Clone, Copy, PartialEq)]
struct Sender {
    uid: u32,
    thread: u32,
}

struct Viewer {
    sender: Sender,
    since: Instant,
    rows: HashMap<(Process, Opcode), (Latency, Waits)>,
}

#[derive(Default)]
pub(super) struct Profiler {
    is_watched: AtomicBool,
    /// The one that has been silent longest comes first.
    viewers: Mutex<Vec<Viewer>>,
    /// The program of each process. It is emptied with each profile, because ids are reused and programs change.
    programs: Mutex<HashMap<u32, String>>,
}

impl Profiler {
    /// Counts a request. Its reply must not be sent yet, so that its process still exists.
    pub(super) fn count(&self, request: &Request, pid: u32, spent: Spent) {
        if self.is_watched.load(Relaxed) {
            let sender = Sender { uid: request.uid, thread: request.thread };
            self.add(sender, &(self.with_program(pid), request.opcode), spent, Instant::now());
        }
    }

    /// The value of [`PROFILE_ATTRIBUTE`] for the sender of `request`.
    pub(super) fn answer(&self, request: &Request) -> Vec<u8> {
        self.take(Sender { uid: request.uid, thread: request.thread }, Instant::now())
    }

    fn add(&self, sender: Sender, key: &(Process, Opcode), spent: Spent, now: Instant) {
        let mut viewers = self.viewers.lock();
        viewers.retain(|viewer| now < viewer.since + PROFILE_TIMEOUT);
        self.is_watched.store(!viewers.is_empty(), Relaxed);
        let sees =
            |viewer: Sender| [ROOT_UID, sender.uid].contains(&viewer.uid) && (viewer != sender || sender.thread == 0);
        for Viewer { rows, .. } in viewers.iter_mut().filter(|viewer| sees(viewer.sender)) {
            let has_room = rows.len() < ROWS_MAX || rows.contains_key(key);
            let key = if has_room { key.clone() } else { ((0, "(others)".to_owned()), key.1) };
            let (latency, waits) = rows.entry(key).or_default();
            latency.record(spent.total);
            waits.add(spent.waits);
        }
    }

    fn take(&self, sender: Sender, now: Instant) -> Vec<u8> {
        self.programs.lock().clear();
        let mut viewers = self.viewers.lock();
        let earlier = viewers.extract_if(.., |viewer| viewer.sender == sender).next();
        if viewers.len() == VIEWERS_MAX {
            viewers.remove(0);
        }
        viewers.push(Viewer { sender, since: now, rows: HashMap::new() });
        self.is_watched.store(true, Relaxed);
        drop(viewers);
        let mut profile = Profile::default();
        if let Some(Viewer { since, rows, .. }) = earlier {
            profile.interval_us = now.duration_since(since).as_micros() as u64;
            profile.rows.extend(rows.into_iter().map(|(((pid, program), opcode), (latency, waits))| ProfileRow {
                pid,
                program,
                call: format!("{opcode:?}").to_lowercase(),
                latency,
                waits,
            }));
            profile.rows.sort_by_key(|row| core::cmp::Reverse(row.latency.sum_us));
        }
        let mut value = Vec::new();
        append_archive(&profile, &mut value);
        value
    }

    fn with_program(&self, pid: u32) -> Process {
        if let Some(known) = self.programs.lock().get(&pid) {
            return (pid, known.clone());
        }
        // Unlike most of `/proc`, this file takes no lock that a process may hold while it waits for the mount.
        let program = match std::fs::read(format!("/proc/{pid}/comm")) {
            Ok(name) => String::from_utf8_lossy(&name).trim_end().to_owned(),
            Err(_) => if pid == 0 { "(kernel)" } else { "(unknown)" }.to_owned(),
        };
        let mut programs = self.programs.lock();
        if programs.len() < PROGRAMS_MAX {
            programs.insert(pid, program.clone());
        }
        (pid, program)
    }
}

impl Opcode {
    /// The histogram that this request goes into.
    pub(super) fn kind(self) -> CallKind {
        use Opcode::*;
        match self {
            Lookup | GetAttr => CallKind::Stat,
            Open | OpenDir => CallKind::Open,
            ReadDirPlus => CallKind::List,
            Read => CallKind::Read,
            Create | Mknod | Mkdir | Symlink | Link => CallKind::Create,
            Write => CallKind::Write,
            Flush | Fsync => CallKind::Close,
            Unlink | Rmdir => CallKind::Delete,
            Rename | Rename2 => CallKind::Rename,
            _ => CallKind::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(profiler: &Profiler, sender: Sender, now: Instant) -> Vec<ProfileRow> {
        let value = profiler.take(sender, now);
        assert!(value.len() <= PROFILE_BYTES_MAX, "{}", value.len());
        read_archive::<Profile>(&value, Layout::Plain).expect("it is a profile").rows
    }

    #[test]
    fn only_root_sees_other_users_and_counting_ends_with_the_last_viewer() {
        let (profiler, now) = (Profiler::default(), Instant::now());
        let viewers = [ROOT_UID, 1, 2].map(|uid| Sender { uid, thread: 100 + uid });
        viewers.iter().for_each(|viewer| assert!(rows(&profiler, *viewer, now).is_empty()));
        let read = |sender: Sender, now| {
            profiler.add(sender, &((sender.thread, "cat".to_owned()), Opcode::Read), Spent::default(), now);
        };
        read(Sender { uid: 1, thread: 7 }, now);
        read(viewers[0], now);
        assert_eq!(viewers.map(|viewer| rows(&profiler, viewer, now).len()), [1, 1, 0]);
        read(Sender { uid: 1, thread: 7 }, now + PROFILE_TIMEOUT);
        assert!(!profiler.is_watched.load(Relaxed));
    }

    #[test]
    fn any_number_of_processes_fits_into_the_attribute() {
        let (profiler, now) = (Profiler::default(), Instant::now());
        let viewer = Sender { uid: ROOT_UID, thread: 1 };
        rows(&profiler, viewer, now);
        let slowest = Spent { total: Duration::from_secs(1000), ..Spent::default() };
        for thread in 2..5002 {
            let key = ((thread, char::REPLACEMENT_CHARACTER.to_string().repeat(15)), Opcode::from(thread % 64));
            profiler.add(Sender { uid: 1, thread }, &key, slowest, now);
        }
        assert_eq!(rows(&profiler, viewer, now).iter().map(|row| row.latency.count()).sum::<u64>(), 5000);
    }
}
