//! The queue of write-back: changes that were acknowledged to a program, and that the cluster does not have yet.
//!
//! The queue is a file in the spool, beside the content of its files. So any later process can send it, and needs
//! nothing else of the one that has made it.
//!
//! - `schedule` decides what is sent when, and in which order.
//! - `log` is the queue's file.
//! - `sending` commits runs of changes to the cluster, and handles refusals.
//! - `parents` makes the directories of a change again, with the rights that they had.

mod log;
mod parents;
mod schedule;
mod sending;

use crate::activity::REPORT_INTERVAL;
use crate::client::AsyncClient;
use crate::draft::{Draft, SavedDraft, SpoolHold, SpoolSpace};
use crate::error::Error;
use citius_rpc::{Deadline, race};
use citius_wire::{Added, Attributes, ClientId, ClusterId, FileKey, Status};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use log::{Log, Record};
use parents::{KnownRights, Rights};
use parking_lot::Mutex;
use rkyv::{Archive, Deserialize, Serialize};
use schedule::{Run, Schedule, ancestors};
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::sync::Notify;

pub use log::QUEUE_FILE;
pub use schedule::Reach;
pub use sending::is_refusal;

/// A change in the queue.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum QueuedChange {
    /// Creates a file; see [`CommitQueue::put_of`].
    Put(QueuedFile),
    /// Creates a directory.
    Mkdir(Attributes),
    /// Deletes this version of a file, or a directory if the version is `None`.
    Delete(Option<FileKey>),
    /// Sets the attributes of a directory.
    SetAttributes(Attributes),
}

/// A new file whose content is a saved draft.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct QueuedFile {
    /// The number by which the owner of the queue knows the file.
    pub tag: u64,
    /// The number of the saved draft.
    pub draft: u64,
    length: u64,
    /// The attributes that were set after its close. They override those of the draft.
    attributes: Attributes,
    /// The spool is not synced, so a crash of the machine may damage the content.
    crc: u32,
    /// The last write that may have committed the file.
    write: Option<FileKey>,
    /// The path that it gets, since its own was refused.
    kept_at: Option<String>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
struct Entry {
    number: u64,
    path: String,
    change: QueuedChange,
    /// The rights of its directories, from its own upwards.
    #[rkyv(with = Added<1001>)]
    parents: Vec<Rights>,
}

/// The mount for which a queue is sent.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct QueueOwner {
    /// The cluster.
    pub cluster: ClusterId,
    /// The user whose rights the changes have.
    pub user: String,
    /// The directory that the mount shows. No refused file is kept outside it.
    pub root: String,
    /// The id under which the mount holds its write lease.
    pub holder: ClientId,
    /// The last client that may have begun writes for the queue.
    pub client: ClientId,
    /// The paths at which under-stores are mounted.
    stores: Vec<String>,
}

/// News for the owner of a queue.
#[derive(Clone, Copy, Debug)]
pub enum QueueEvent<'a> {
    /// A file has left the queue.
    Sent {
        /// See [`QueuedFile::tag`].
        tag: u64,
        /// Its version in the cluster and its length; `None` if the cluster has refused it under every name.
        version: Option<(FileKey, u64)>,
        /// Its path, if that is not the one with which it was queued.
        kept_at: Option<&'a str>,
    },
    /// A change has left the queue without taking effect at its path. The text says what has become of it.
    Refused(&'a str),
    /// Sending has begun to fail. The change is kept, and the later ones of its under-store wait.
    Delayed(&'a Error),
}

/// A queue of changes. Each under-store gets its changes in order, and none waits for another.
pub struct CommitQueue {
    client: AsyncClient,
    spool: SpoolSpace,
    inner: Mutex<Inner>,
    /// Notified when changes are added, sent or awaited, and when sending fails.
    changed: Notify,
}

struct Inner {
    schedule: Schedule,
    log: Log,
    /// The room in the spool that queued files take, by the numbers of their changes.
    holds: BTreeMap<u64, SpoolHold>,
    rights: KnownRights,
}

impl Inner {
    /// Saves the new form of changes that are in the queue.
    fn update(&mut self, entries: Vec<Entry>) -> io::Result<()> {
        self.log.append(entries.iter().cloned().map(Record::Entry))?;
        entries.into_iter().for_each(|entry| self.schedule.update(entry));
        Ok(())
    }
}

impl CommitQueue {
    /// Opens the queue in the folder in which `spool` saves drafts, with the changes that an earlier process has left.
    /// If the spool saves no drafts, the queue takes no changes.
    ///
    /// # Errors
    /// If the queue's file cannot be read, or is of another release.
    pub fn open(client: AsyncClient, spool: SpoolSpace) -> io::Result<Self> {
        let (log, entries) = Log::open(spool.saved_folder())?;
        let mut schedule = Schedule::default();
        schedule.set_stores(log.owner().map_or(&[], |owner| &owner.stores));
        let holds = entries.iter().map(|entry| (entry.number, spool.hold(entry.bytes()))).collect();
        for entry in entries {
            schedule.push(entry, None);
        }
        let inner = Mutex::new(Inner { schedule, log, holds, rights: KnownRights::default() });
        Ok(Self { client, spool, inner, changed: Notify::new() })
    }

    /// The mount that has made the changes, or is ready to.
    pub fn owner(&self) -> Option<QueueOwner> {
        self.inner.lock().log.owner().cloned()
    }

    /// Records that this process sends the changes from now on.
    ///
    /// # Errors
    /// If the queue's file cannot be written.
    pub fn take_over(&self) -> io::Result<()> {
        let Some(owner) = self.owner() else { return Ok(()) };
        self.inner.lock().log.set_owner(QueueOwner { client: self.client.id(), ..owner })
    }

    /// Makes an empty queue ready for the changes of a mount. Costs one request, and two more at the first call.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn prepare(&self, root: &str, holder: ClientId) -> Result<(), Error> {
        let (cluster, user) = match self.owner() {
            Some(owner) => (owner.cluster, owner.user),
            None => (self.client.cluster().await?.cluster, self.client.whoami().await?.name),
        };
        let stores: Vec<_> = self.client.mounts().await?.into_iter().map(|mount| mount.path).collect();
        let mut inner = self.inner.lock();
        if inner.schedule.is_empty() {
            inner.schedule.set_stores(&stores);
            inner.rights = KnownRights::default();
            let owner = QueueOwner { cluster, user, root: root.to_owned(), holder, client: self.client.id(), stores };
            inner.log.set_owner(owner).map_err(unwritable)?;
        }
        Ok(())
    }

    /// The number of changes in the queue.
    pub fn len(&self) -> usize {
        self.inner.lock().schedule.entries().count()
    }

    /// Whether the cluster has all changes.
    pub fn is_empty(&self) -> bool {
        self.inner.lock().schedule.is_empty()
    }

    /// The files in the queue.
    pub fn files(&self) -> Vec<QueuedFile> {
        self.inner.lock().schedule.entries().filter_map(Entry::file).cloned().collect()
    }

    /// Whether a file of this length fits into the queue.
    pub fn has_room_for(&self, length: u64) -> bool {
        self.inner.lock().schedule.has_room_for(length)
    }

    /// Whether changes within this reach of a path are queued.
    pub fn has_changes(&self, path: &str, reach: Reach) -> bool {
        !self.inner.lock().schedule.awaited(path, reach).is_empty()
    }

    /// The error or the long wait that has kept changes from being sent for the longest time, and that time.
    pub fn failure(&self) -> Option<(Error, Duration)> {
        self.inner.lock().schedule.longest_delay(self.client.config().runtime.now())
    }

    /// Adds a change, and saves it for a later process. Returns false if it cannot be saved. The caller must keep other
    /// clients away from the path until the change is sent.
    pub fn push(&self, path: &str, change: QueuedChange) -> bool {
        let mut inner = self.inner.lock();
        let parents = inner.rights.of_parents(path, &change);
        let entry = Entry { number: inner.schedule.next_number(), path: path.to_owned(), change, parents };
        if !inner.schedule.has_room_for(entry.bytes()) || inner.log.append([Record::Entry(entry.clone())]).is_err() {
            return false;
        }
        inner.rights.note(path, &entry.change);
        inner.holds.insert(entry.number, self.spool.hold(entry.bytes()));
        if inner.schedule.push(entry, Some(self.client.config().runtime.now())) {
            self.changed.notify_waiters();
        }
        true
    }

    /// Describes a new file for [`CommitQueue::push`]. `draft` must be saved as `number`. Once the change is in the
    /// queue, the saved draft belongs to the queue, and the caller drops `draft`. Reads the content from the
    /// first byte that was not written in order.
    pub fn put_of(draft: &Draft, number: u64, tag: u64) -> Option<QueuedChange> {
        let crc = draft.checksum().ok()?;
        Some(QueuedChange::Put(QueuedFile {
            tag,
            draft: number,
            length: draft.length(),
            attributes: Attributes::default(),
            crc,
            write: None,
            kept_at: None,
        }))
    }

    /// Gives the file with this tag another name in its directory, if it is the newest change of its under-store and its
    /// sending has not begun. The cluster then never sees the old name. Returns whether the file was renamed.
    pub fn rename_newest(&self, tag: u64, path: &str) -> bool {
        let mut inner = self.inner.lock();
        let Some(newest) =
            inner.schedule.unsent_newest(path).filter(|entry| entry.file().is_some_and(|file| file.tag == tag))
        else {
            return false;
        };
        let renamed = Entry { path: path.to_owned(), ..newest.clone() };
        inner.update(vec![renamed]).is_ok()
    }

    /// Sets attributes of the file with this tag, unless its sending has begun. Returns whether they were set.
    pub fn set_attributes(&self, tag: u64, path: &str, attributes: &Attributes) -> bool {
        let mut inner = self.inner.lock();
        let Some((entry, file)) =
            inner.schedule.file_at(path, tag).filter(|(entry, _)| inner.schedule.is_unsent(entry))
        else {
            return false;
        };
        let file = QueuedFile { attributes: attributes.clone().or(file.attributes.clone()), ..file.clone() };
        let changed = Entry { change: QueuedChange::Put(file), ..entry.clone() };
        inner.update(vec![changed]).is_ok()
    }

    /// Opens the content of the file with this tag for reading, if it is still in the queue.
    pub fn load(&self, tag: u64, path: &str) -> Option<SavedDraft> {
        let number = self.inner.lock().schedule.file_at(path, tag)?.1.draft;
        SavedDraft::load(&self.spool, number)
    }

    /// Sends the changes that are now within this reach of a path, and waits until the cluster has them.
    ///
    /// # Errors
    /// `TimedOut` if sending them has failed for [`Config::timeout`](crate::Config::timeout). They stay in the queue.
    pub async fn wait(&self, path: &str, reach: Reach) -> Result<(), Error> {
        let awaited = self.inner.lock().schedule.awaited(path, reach);
        if awaited.is_empty() {
            return Ok(());
        }
        self.inner.lock().schedule.hasten(&awaited);
        self.changed.notify_waiters();
        let mut deadline = self.client.0.deadline();
        loop {
            let changed = self.changed.notified();
            if self.inner.lock().schedule.has_sent(&awaited) {
                return Ok(());
            }
            if deadline.timeout(changed).await.is_none() {
                let failure =
                    self.inner.lock().schedule.oldest_failure(|store| awaited.iter().any(|(own, _)| *own == store));
                if let Some((failure, _)) = failure {
                    let text = format!("an earlier change is still in the queue of the mount: {failure}");
                    return Err(Error::new(Status::TimedOut, text));
                }
                deadline = deadline.renewed();
            }
        }
    }

    /// As [`CommitQueue::wait`] for all changes of the under-stores at and below a path.
    ///
    /// # Errors
    /// Also `UnderStore`, as soon as one of the changes is denied again. It stays in the queue.
    pub async fn sync(&self, path: &str) -> Result<(), Error> {
        let began = self.client.config().runtime.now();
        let awaited = self.inner.lock().schedule.awaited(path, Reach::Stores);
        let denied = async {
            loop {
                let changed = self.changed.notified();
                if let Some(denial) = self.inner.lock().schedule.denial_since(&awaited, began) {
                    return Err(Error::new(Status::UnderStore, denial.message()));
                }
                changed.await;
            }
        };
        race(self.wait(path, Reach::Stores), denied).await
    }

    /// Sends changes when they are due, and never returns. Cancelling it loses nothing, but only a new queue on the same
    /// folder can go on.
    pub async fn run(&self, report: &(dyn Fn(QueueEvent<'_>) + Sync)) {
        race(self.keep_sending(report), self.keep_reporting()).await;
    }

    /// Tells the leader of stuck changes. Nothing else does once the mount has given up its write lease.
    async fn keep_reporting(&self) {
        let stuck_queues = || self.inner.lock().schedule.stuck_queues();
        let mut was_stuck = false;
        loop {
            let changed = self.changed.notified();
            if !was_stuck && stuck_queues().is_empty() {
                changed.await;
                continue;
            }
            self.client.config().runtime.sleep(REPORT_INTERVAL).await;
            let stuck = stuck_queues();
            was_stuck = !stuck.is_empty();
            self.client.0.session.report(|report| report.stuck_queues = Some(stuck));
        }
    }

    async fn keep_sending(&self, report: &(dyn Fn(QueueEvent<'_>) + Sync)) {
        let runtime = self.client.config().runtime;
        let mut runs = FuturesUnordered::new();
        loop {
            let changed = self.changed.notified();
            let (due, rest) = self.inner.lock().schedule.next_runs(runtime.now());
            runs.extend(due.into_iter().map(|run| self.send_run(run, report)));
            let woken = async {
                match rest {
                    Some(rest) => Deadline::on(runtime, rest).timeout(changed).await.unwrap_or(()),
                    None => changed.await,
                }
            };
            match runs.is_empty() {
                true => woken.await,
                false => race(async { runs.next().await.unwrap_or(()) }, woken).await,
            }
        }
    }

    /// Ends a run, and takes `entries` out of the queue. Its file is written before any content is removed.
    fn finish(&self, run: &Run, entries: &[&Entry], result: Result<(), Error>) {
        let mut inner = self.inner.lock();
        let Inner { schedule, log, holds, .. } = &mut *inner;
        for entry in entries {
            schedule.remove(entry);
            holds.remove(&entry.number);
        }
        schedule.end_run(run.store, result, !entries.is_empty(), self.client.config().runtime.now());
        self.changed.notify_waiters();
        // Without that record, the next process finds out that the change has been made, or keeps a second copy.
        if log
            .finish(
                entries.iter().map(|entry| entry.number),
                || schedule.entries().cloned().collect(),
                schedule.is_empty(),
            )
            .is_ok()
        {
            drop(inner);
            entries.iter().filter_map(|entry| entry.file()).for_each(|file| self.spool.remove_saved(file.draft));
        }
    }
}

impl Entry {
    fn file(&self) -> Option<&QueuedFile> {
        if let QueuedChange::Put(file) = &self.change { Some(file) } else { None }
    }

    fn bytes(&self) -> u64 {
        self.file().map_or(0, |file| file.length)
    }

    /// The path that the change gets in the cluster.
    fn target(&self) -> &str {
        self.file().and_then(|file| file.kept_at.as_deref()).unwrap_or(&self.path)
    }
}

fn unwritable(error: impl core::fmt::Display) -> Error {
    Error::new(Status::Unavailable, format!("cannot write the queue in the spool: {error}"))
}
