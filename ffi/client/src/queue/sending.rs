//! Commits a run of queued changes to the cluster.
//!
//! ```text
//!  mkdirs ──▶ creates ──▶ content, to the workers ──▶ closes, in order ──▶ attributes            or: deletes
//! ```
//!
//! Budget: each step is one request and one entry of the log for the whole run. Mkdirs and deletes of directories take
//! one entry for each level of the tree. The content shares the syncs of the workers' journals.
//!
//! The changes are already acknowledged, so a failure cannot be returned to the program. Each is retried until the
//! cluster accepts it, another client's change makes it pointless, or a user gives it up. A file whose name cannot be had
//! is kept under another one.

use super::schedule::Run;
use super::{CommitQueue, Entry, QueueEvent, QueuedChange, QueuedFile, unwritable};
use crate::draft::SavedDraft;
use crate::error::Error;
use crate::wait_observer::observing_waits;
use crate::write::writer::AsyncWriter;
use citius_wire::{
    Attributes, FileKey, NAME_BYTES_MAX, NameChange, NamespacePath, Operation, Status, WriteType, conflict_name, split,
    stable_hash,
};
use core::time::Duration;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, HashSet};

/// If the path of a queued file stays busy for this long, another host is writing it, and the file is kept under
/// another name. A failed attempt of our own can also keep the path busy, but only for a minute.
const BUSY_MAX: Duration = Duration::from_secs(90);
/// A file of at least this length goes straight to its under-store if the workers' journals have no room for it,
/// because it may never fit.
const UNJOURNALED_BYTES_MIN: u64 = 4 << 20;
/// Limit for the files of a run whose content is on its way at the same time. Each takes a descriptor.
const FILES_IN_FLIGHT_MAX: usize = 256;
const CHUNK_BYTES: u64 = 1 << 20;
/// The bits of a mode that a file keeps if it has to leave its directory, which may have protected it.
const OWNER_BITS: u32 = 0o700;
const USUAL_FILE_MODE: u32 = 0o644;

/// Whether the error is a definite refusal, which an immediate retry would only repeat.
pub fn is_refusal(status: Status) -> bool {
    use Status::*;
    is_about_others(status) || is_denial(status) || matches!(status, InvalidArgument | InvalidName | Unsupported)
}

/// Whether a change has found something else at its path than the mount had seen there.
fn is_about_others(status: Status) -> bool {
    use Status::*;
    let is_about_names = matches!(status, NotFound | AlreadyExists | NotEmpty | NotADirectory | IsADirectory);
    is_about_names || matches!(status, VersionChanged | Conflict | FileBusy)
}

/// Whether a change lacks a right, which somebody may yet grant.
pub(super) fn is_denial(status: Status) -> bool {
    matches!(status, Status::PermissionDenied | Status::ReadOnly)
}

/// A run that is being sent.
struct Sending<'a> {
    queue: &'a CommitQueue,
    run: &'a Run,
    report: &'a (dyn Fn(QueueEvent<'_>) + Sync),
    /// The changes that leave the queue.
    done: Vec<&'a Entry>,
    /// The directories that another client has made first. They keep that client's attributes.
    foreign: HashSet<&'a str>,
}

impl CommitQueue {
    pub(super) async fn send_run(&self, run: Run, report: &(dyn Fn(QueueEvent<'_>) + Sync)) {
        let mut sending = Sending { queue: self, run: &run, report, done: Vec::new(), foreign: HashSet::new() };
        let note_wait = |reason, waited| {
            self.inner.lock().schedule.note_wait(run.store, reason, waited);
            self.changed.notify_waiters();
        };
        let result = observing_waits(sending.send(), note_wait).await;
        if let (Err(error), None) = (&result, &run.failure) {
            report(QueueEvent::Delayed(error));
        }
        self.finish(&run, &sending.done, result);
    }
}

impl<'a> Sending<'a> {
    async fn send(&mut self) -> Result<(), Error> {
        let entries = &self.run.entries;
        let depth = |entry: &Entry| entry.path.matches('/').count() as isize;
        let mut names: Vec<_> = entries.iter().filter_map(|entry| Some((entry, name_change(entry)?))).collect();
        names.sort_by_key(|(entry, _)| match entry.change {
            QueuedChange::Delete(Some(_)) => isize::MIN,
            QueuedChange::Delete(None) => -depth(entry),
            _ => depth(entry),
        });
        self.change_names(names).await?;
        self.put_files(entries.iter().filter_map(|entry| Some((entry, entry.file()?))).collect()).await?;
        self.set_attributes().await
    }

    /// After a change that must be retried, a later refusal may be its consequence, so that one is retried too.
    async fn change_names(&mut self, changes: Vec<(&'a Entry, NameChange)>) -> Result<(), Error> {
        let (entries, operations): (Vec<_>, Vec<_>) =
            changes.into_iter().map(|(entry, change)| (entry, change.with(WriteType::AsyncThrough))).unzip();
        let mut result = Ok(());
        let results = self.execute(&operations).await;
        for (entry, sent) in entries.into_iter().zip(results) {
            match sent {
                Ok(()) => self.done.push(entry),
                Err(error) if result.is_ok() => result = self.settle(entry, error).await,
                Err(_) => {}
            }
        }
        if !self.foreign.is_empty() {
            let mut inner = self.queue.inner.lock();
            let is_foreign = |entry: &&Entry| {
                matches!(entry.change, QueuedChange::SetAttributes(_)) && self.foreign.contains(&*entry.path)
            };
            let spare =
                |entry: &Entry| Entry { change: QueuedChange::SetAttributes(Attributes::default()), ..entry.clone() };
            let spared = inner.schedule.entries().filter(is_foreign).map(spare).collect();
            inner.update(spared).map_err(unwritable)?;
        }
        result
    }

    /// Lets a mkdir, a delete or a change of attributes leave the queue after an error, unless it must be retried.
    async fn settle(&mut self, entry: &'a Entry, error: Error) -> Result<(), Error> {
        let error = match (error.status(), &entry.change) {
            (Status::NotFound, QueuedChange::Mkdir(_)) => match self.queue.make_parents(entry).await {
                Ok(()) => return Err(error),
                Err(refusal) => refusal,
            },
            (Status::NotFound | Status::AlreadyExists, _) => {
                let is_foreign = error.status() == Status::AlreadyExists && entry.number > self.run.begun;
                self.foreign.extend(is_foreign.then_some(&*entry.path));
                self.done.push(entry);
                return Ok(());
            }
            _ => error,
        };
        let fate = match error.status() {
            status if is_about_others(status) => "comes too late",
            status if is_refusal(status) || status == Status::NoSpace => {
                self.check_given_up(entry, &error).map(|()| "was given up")?
            }
            _ => return Err(error),
        };
        (self.report)(QueueEvent::Refused(&format!("a change of {} {fate}: {}", entry.path, error.message())));
        self.done.push(entry);
        Ok(())
    }

    /// Returns the error that keeps a refused change in the queue, unless a user has given up such changes.
    fn check_given_up(&self, entry: &Entry, refusal: &Error) -> Result<(), Error> {
        let file = self.queue.inner.lock().log.give_up_file();
        if file.exists() {
            return Ok(());
        }
        let text = format!(
            "a change of {} is refused: {}; remove the cause, or give the change up by creating the file {} on the host \
             of the mount",
            entry.path,
            refusal.message(),
            file.display()
        );
        Err(Error::new(refusal.status(), text))
    }

    async fn set_attributes(&mut self) -> Result<(), Error> {
        let mut by_path: BTreeMap<&str, (Attributes, Vec<&Entry>)> = BTreeMap::new();
        for entry in &self.run.entries {
            let QueuedChange::SetAttributes(attributes) = &entry.change else { continue };
            if attributes.is_empty() || self.foreign.contains(&*entry.path) {
                self.done.push(entry);
                continue;
            }
            let (merged, entries) = by_path.entry(&entry.path).or_default();
            *merged = attributes.clone().or(core::mem::take(merged));
            entries.push(entry);
        }
        // Children go first, because a mode may close their directory.
        let set = |(path, (attributes, _)): (&&str, &(Attributes, _))| Operation::SetAttributes {
            path: (*path).to_owned(),
            attributes: Box::new(attributes.clone()),
        };
        let results = self.execute(&by_path.iter().rev().map(set).collect::<Vec<_>>()).await;
        for ((_, entries), sent) in by_path.into_values().rev().zip(results) {
            if let Err(error) = sent {
                self.settle(entries[0], error).await?;
                self.done.pop();
            }
            self.done.extend(entries);
        }
        Ok(())
    }

    /// Commits files up to the first one that fails.
    async fn put_files(&mut self, mut files: Vec<(&'a Entry, &'a QueuedFile)>) -> Result<(), Error> {
        while let Some(&(entry, file)) = files.first()
            && let Some(version) = self.committed_earlier(entry, file).await?
        {
            self.note_sent(entry, Some(version));
            files.remove(0);
        }
        let Some(&(_, first)) = files.first() else { return Ok(()) };
        let had_no_room = self.run.failure.as_ref().is_some_and(|(error, _)| error.status() == Status::NoSpace);
        if had_no_room && first.length >= UNJOURNALED_BYTES_MIN {
            return self.store_directly(files[0]).await;
        }
        let (mut writers, mut failure) = self.fill_writers(&files, WriteType::AsyncThrough).await;
        self.note_writes(&files, &writers)?;
        let mut after = None;
        let closes: Vec<_> = writers
            .iter()
            .map(|(writer, attributes)| writer.closing(attributes, after.replace(writer.key())))
            .collect();
        let mut count = 0;
        for (closed, (writer, _)) in self.execute(&closes).await.into_iter().zip(&mut writers) {
            if let Err(error) = closed {
                failure = Some(error);
                break;
            }
            writer.note_closed();
            self.note_sent(files[count].0, Some(writer.key()));
            count += 1;
        }
        // If this fails, only the mount reports these conflicts.
        let conflicts: Vec<_> = files[..count].iter().filter_map(|(entry, _)| conflict_of(entry)).collect();
        self.execute(&conflicts).await;
        futures::future::join_all(writers.drain(count..).map(|(writer, _)| writer.abort())).await;
        match failure {
            Some(error) => self.make_way(files[count], error).await,
            None => Ok(()),
        }
    }

    /// Every failure is reported as `NoSpace`, because the under-store's own status may look like a refusal of the name.
    async fn store_directly(&mut self, file: (&'a Entry, &'a QueuedFile)) -> Result<(), Error> {
        let (mut writers, failure) = self.fill_writers(&[file], WriteType::CacheThrough).await;
        self.note_writes(&[file], &writers)?;
        let stored = match (writers.pop(), failure) {
            (Some((mut writer, attributes)), _) => writer.complete(&[], attributes).await,
            (None, failure) => Err(failure.expect("a file has a writer or a failure")),
        };
        let no_room = |error| Error::new(Status::NoSpace, format!("no journal has room for it, and {error}"));
        self.note_sent(file.0, Some(stored.map_err(no_room)?.version));
        Ok(())
    }

    /// Creates files and sends their content. Returns the writers up to the first failure, with their attributes.
    async fn fill_writers(
        &self,
        files: &[(&'a Entry, &'a QueuedFile)],
        write_type: WriteType,
    ) -> (Vec<(AsyncWriter, Attributes)>, Option<Error>) {
        let created = self.queue.client.create_all(files.iter().map(|(entry, _)| entry.target()), write_type).await;
        let fills: Vec<_> = created.into_iter().zip(files).map(|(writer, (_, file))| self.fill(writer, file)).collect();
        let mut filled = stream::iter(fills).buffered(FILES_IN_FLIGHT_MAX);
        let mut writers = Vec::new();
        while let Some(writer) = filled.next().await {
            match writer {
                Ok(writer) => writers.push(writer),
                Err(error) => return (writers, Some(error)),
            }
        }
        (writers, None)
    }

    async fn fill(
        &self,
        writer: Result<AsyncWriter, Error>,
        file: &QueuedFile,
    ) -> Result<(AsyncWriter, Attributes), Error> {
        let mut writer = writer?;
        let saved = self.load(file)?;
        let mut crc = crc32fast::Hasher::new();
        for start in (0..file.length).step_by(CHUNK_BYTES as usize) {
            let chunk = saved.read(start..file.length.min(start + CHUNK_BYTES))?;
            crc.update(&chunk);
            writer.append(&chunk).await?;
        }
        if crc.finalize() != file.crc {
            return Err(Error::new(Status::DataLost, "its content in the spool is damaged"));
        }
        if writer.write_type() == WriteType::AsyncThrough {
            writer.prepare_close().await?;
        }
        Ok((writer, file.attributes.clone().or(saved.into_attributes())))
    }

    fn load(&self, file: &QueuedFile) -> Result<SavedDraft, Error> {
        let unreadable = || Error::new(Status::DataLost, "its content in the spool cannot be read");
        SavedDraft::load(&self.queue.spool, file.draft).ok_or_else(unreadable)
    }

    /// Saves the ids of writes that are about to be closed, so that no file is committed twice.
    fn note_writes(&self, files: &[(&Entry, &QueuedFile)], writers: &[(AsyncWriter, Attributes)]) -> Result<(), Error> {
        let noted = files.iter().zip(writers).map(|((entry, file), (writer, _))| Entry {
            change: QueuedChange::Put(QueuedFile { write: Some(writer.key()), ..(*file).clone() }),
            ..(*entry).clone()
        });
        self.queue.inner.lock().update(noted.collect()).map_err(unwritable)
    }

    /// Returns the version of a file whose last close has taken effect, although no answer has said so.
    async fn committed_earlier(&self, entry: &Entry, file: &QueuedFile) -> Result<Option<FileKey>, Error> {
        let client = &self.queue.client;
        let Some(write) = file.write else { return Ok(None) };
        match client.outcome_of_write(write).await {
            Err(forgotten) if forgotten.status() == Status::NotFound => {}
            known => return known,
        }
        let found = client.open(entry.target()).await.ok();
        let Some(found) = found.filter(|found| found.len() == file.length) else { return Ok(None) };
        let mut crc = crc32fast::Hasher::new();
        for start in (0..file.length).step_by(CHUNK_BYTES as usize) {
            let mut chunk = vec![0; CHUNK_BYTES.min(file.length - start) as usize];
            found.read_exact_at(&mut chunk, start).await?;
            crc.update(&chunk);
        }
        Ok((crc.finalize() == file.crc).then(|| found.info().version))
    }

    fn note_sent(&mut self, entry: &'a Entry, version: Option<FileKey>) {
        if let Some(QueuedFile { tag, length, kept_at, .. }) = entry.file() {
            let version = version.map(|key| (key, *length));
            (self.report)(QueueEvent::Sent { tag: *tag, version, kept_at: kept_at.as_deref() });
        }
        self.done.push(entry);
    }

    /// Prepares the retry of a file that has failed: makes its missing directory, or gives it another name. A file that
    /// no name helps leaves the queue, and stays in the spool as a plain file.
    async fn make_way(&mut self, (entry, file): (&'a Entry, &'a QueuedFile), error: Error) -> Result<(), Error> {
        let error = match error.status() {
            Status::NotFound => match self.queue.make_parents(entry).await {
                Ok(()) => return Err(error),
                Err(refusal) => refusal,
            },
            _ => error,
        };
        let is_refused = match error.status() {
            Status::FileBusy => self
                .run
                .failure
                .as_ref()
                .is_some_and(|(last, lasted)| last.status() == Status::FileBusy && *lasted >= BUSY_MAX),
            status if is_denial(status) => self.check_given_up(entry, &error).map(|()| true)?,
            status => is_refusal(status),
        };
        let is_damaged =
            error.status() == Status::DataLost && self.queue.spool.is_damaged(file.draft, file.crc, file.length);
        if !is_refused && !is_damaged {
            return Err(error);
        }
        let (path, reason) = (&entry.path, error.message());
        if let Some(kept_at) = self.aside(entry).filter(|_| is_refused) {
            (self.report)(QueueEvent::Refused(&format!("{path} is kept as {kept_at}: {reason}")));
            let mut attributes = file.attributes.clone();
            if split(&kept_at).0 != split(path).0 {
                let mode = attributes.mode.or_else(|| self.load(file).ok()?.into_attributes().mode);
                attributes.mode = Some(mode.unwrap_or(USUAL_FILE_MODE) & OWNER_BITS);
            }
            let change =
                QueuedChange::Put(QueuedFile { kept_at: Some(kept_at), write: None, attributes, ..file.clone() });
            self.queue.inner.lock().update(vec![Entry { change, ..entry.clone() }]).map_err(unwritable)?;
            return Err(error);
        }
        let text = match self.load(file).and_then(|saved| saved.export(path.rsplit('/').next().unwrap_or_default())) {
            Ok(copy) => format!("{path} cannot be stored, and is kept on this host as {}: {reason}", copy.display()),
            Err(_) if is_damaged => format!("{path} is lost, probably in a crash of this machine: {reason}"),
            Err(unsaved) => return Err(unsaved),
        };
        (self.report)(QueueEvent::Refused(&text));
        self.note_sent(entry, None);
        // The later files of the run are still to be sent.
        Err(error)
    }

    /// The next path for a refused file: a `.conflict-` name beside it, and then one in each directory above.
    fn aside(&self, entry: &Entry) -> Option<String> {
        let root = NamespacePath::parse(&self.queue.owner()?.root).ok()?;
        let beside = NamespacePath::parse(entry.target()).ok()?.parent()?;
        let directory = if entry.target() == entry.path { beside } else { beside.parent()? };
        let (client, serial) = self.queue.client.new_change_id();
        let tag = stable_hash(&serial.to_string(), &client.0) as u32;
        let name = conflict_name(entry.path.rsplit('/').next()?, tag, NAME_BYTES_MAX);
        Some(directory.join(&name).ok().filter(|_| directory.is_under(&root))?.into_string())
    }

    async fn execute(&self, operations: &[Operation]) -> Vec<Result<(), Error>> {
        self.queue.client.batch(operations.to_vec()).await.into_iter().map(|result| result.map(drop)).collect()
    }
}

fn conflict_of(entry: &Entry) -> Option<Operation> {
    let name = entry.path.rsplit('/').next()?.to_owned();
    Some(Operation::RecordConflict { path: entry.file()?.kept_at.clone()?, name })
}

fn name_change(entry: &Entry) -> Option<NameChange> {
    let path = entry.path.clone();
    match &entry.change {
        QueuedChange::Mkdir(attributes) => {
            Some(NameChange::Mkdir(path, (!attributes.is_empty()).then(|| attributes.clone().into())))
        }
        QueuedChange::Delete(seen) => Some(NameChange::DeleteSeen(path, *seen)),
        QueuedChange::Put(_) | QueuedChange::SetAttributes(_) => None,
    }
}
