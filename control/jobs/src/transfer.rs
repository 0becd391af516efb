//! The tasks of copy and move.
//!
//! A move copies a file to its under-store, and then asks the master to delete the source if both still have the
//! versions that the task has seen. So at every moment at least one of them exists.
//!
//! Success markers are left to a final task, which begins when all others have ended, and walks the sources again.

use crate::attempt::Attempt;
use crate::share::{self, Entry};
use citius_client::closed_mode;
use citius_client::{
    Acl, AclChange, AclEdit, Attributes, Client, CreateOptions, EntryKind, Error, Expected, File, FileKey, LoadScope,
    PUT_BYTES_MAX, Status, Time, WriteType, is_link, none_if_missing,
};
use citius_wire::{AclTag, JobKind, JobOperation, Moved, NamespacePath, SYMLINK_MODE, Tally, is_at_or_below};
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

/// Size of a read or write.
const CHUNK_BYTES: usize = 4 << 20;
/// A copy that must be cached is read and written up to this length. A bucket copies a longer one, which is then loaded.
const READ_COPY_BYTES_MAX: u64 = 1 << 20;
/// The blocks of such a copy that are loaded at once.
const LOADED_BLOCKS_MAX: usize = 4;
/// How often a task copies a file that changes meanwhile.
const COPIES_MAX: u32 = 3;
/// How often a repeated task tries a target that is being written.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn run(attempt: &Attempt) -> Result<(), Error> {
    if attempt.job.kind == JobKind::Move && attempt.id.number == 0 {
        let settings = settings_below(&attempt.client, &attempt.job.paths[0])?;
        let warnings =
            settings.iter().map(|setting| format!("{setting} does not move to another mount: set it there again"));
        attempt.add(&Tally { warnings: warnings.chain(properties_warning(attempt)?).collect(), ..Tally::default() });
    }
    let mut files = share::list(attempt, Some(&|dir| create_directory(attempt, dir)))?;
    if attempt.job.kind == JobKind::Move {
        attempt.count_vanished(files.len() as u64, files.iter().map(|file| file.info.length).sum());
    }
    files.retain(|file| NamespacePath::copy_round(&file.path) == 0);
    let (small, large): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| file.info.length <= PUT_BYTES_MAX as u64);
    attempt.for_each_small(&small, |file| transfer(attempt, file));
    attempt.for_each(&large, |file| transfer(attempt, file));
    Ok(())
}

/// The final task: transfers the success markers unless anything has failed, and removes the directories of a move.
pub(crate) fn finish(attempt: &Attempt) -> Result<(), Error> {
    let job = attempt.client.job(attempt.id.job, Duration::ZERO)?;
    // The other tasks have found the markers, and not transferred them. One that was repeated may have found other files.
    let markers_left = job.found_files.saturating_sub(job.tally.files);
    if job.tally.failed == 0 && (markers_left > 0 || job.retries > 0) {
        transfer_markers(attempt, markers_left)?;
    }
    if attempt.job.kind == JobKind::Move && !attempt.has_failed() { remove_source_directories(attempt) } else { Ok(()) }
}

fn transfer_markers(attempt: &Attempt, expected: u64) -> Result<(), Error> {
    let mut markers = Vec::new();
    let mut has_others = false;
    for (root, path) in attempt.job.paths.iter().enumerate() {
        if let Some(info) = none_if_missing(attempt.client.stat(path))? {
            has_others |= find_markers(attempt, Entry { root, path: path.clone(), info }, &mut markers)?;
        }
    }
    // A marker that is newer than the first walk may vouch for files that this walk has missed.
    if markers.len() as u64 > expected || has_others && attempt.job.kind == JobKind::Move && !markers.is_empty() {
        let message = "the source has got new files meanwhile, so its success markers were left out: repeat the job";
        return Err(Error::new(Status::Conflict, message));
    }
    markers.sort_by_key(|marker| NamespacePath::copy_round(&marker.path));
    let rounds =
        markers.chunk_by(|one, other| NamespacePath::copy_round(&one.path) == NamespacePath::copy_round(&other.path));
    for round in rounds.take_while(|_| !attempt.has_failed()) {
        attempt.for_each(round, |marker| transfer(attempt, marker));
    }
    Ok(())
}

/// Collects the success markers at and below an entry. Returns whether a directory there has other files.
fn find_markers(attempt: &Attempt, entry: Entry, markers: &mut Vec<Entry>) -> Result<bool, Error> {
    if entry.info.kind == EntryKind::File {
        markers.extend((NamespacePath::copy_round(&entry.path) > 0).then_some(entry));
        return Ok(false);
    }
    let mut has_others = false;
    for info in attempt.client.list(&entry.path)? {
        attempt.check()?;
        let Some(info) = none_if_missing(info)? else { break };
        let path = format!("{}/{}", entry.path.trim_end_matches('/'), info.path);
        has_others |= info.kind == EntryKind::File && NamespacePath::copy_round(&path) == 0;
        has_others |= find_markers(attempt, Entry { root: entry.root, path, info }, markers)?;
    }
    Ok(has_others)
}

fn transfer(attempt: &Attempt, file: &Entry) {
    let to = target_of(attempt, file.root, &file.path);
    let mut transfer = Transfer { attempt, file, to, overwrite: attempt.job.overwrite, bytes_counted: 0 };
    let result = transfer.run();
    if result.is_err() {
        transfer.set_progress(0);
    }
    attempt.record(result.map(|()| 0));
}

/// Names the pins, quotas and TTLs at and below a normalized path other than `/`, such as "the pin of /data/x".
///
/// # Errors
/// If the master does not answer.
pub fn settings_below(client: &Client, top: &str) -> Result<Vec<String>, Error> {
    let rules = client.cache_rules()?;
    let ttls = client.ttls()?;
    let pins = rules.iter().filter(|rule| rule.is_pinned).map(|rule| ("pin", &rule.path));
    let quotas = rules.iter().filter(|rule| rule.quota_bytes.is_some()).map(|rule| ("quota", &rule.path));
    let all = pins.chain(quotas).chain(ttls.iter().map(|ttl| ("TTL", &ttl.path)));
    Ok(all.filter(|(_, path)| is_at_or_below(path, top)).map(|(name, path)| format!("the {name} of {path}")).collect())
}

/// Files that have appeared meanwhile keep their directories.
fn remove_source_directories(attempt: &Attempt) -> Result<(), Error> {
    for (root, path) in attempt.job.paths.iter().enumerate() {
        if none_if_missing(attempt.client.stat(path))?.is_some_and(|info| info.kind == EntryKind::Directory) {
            remove_directory(attempt, root, path)?;
        }
    }
    Ok(())
}

/// Returns whether it was removed.
fn remove_directory(attempt: &Attempt, root: usize, dir: &str) -> Result<bool, Error> {
    let mut is_empty = true;
    for info in attempt.client.list(dir)? {
        attempt.check()?;
        let Some(info) = none_if_missing(info)? else { return Ok(true) };
        let path = format!("{dir}/{}", info.path);
        if info.kind == EntryKind::Directory {
            is_empty &= remove_directory(attempt, root, &path)?;
        } else {
            let message = format!("{path} was created during the move, and stays where it is");
            attempt.fail(&Error::new(Status::NotEmpty, message));
            is_empty = false;
        }
    }
    Ok(is_empty && delete_source(attempt, root, dir, None).inspect_err(|error| attempt.fail(error)).is_ok())
}

/// Warns of a move between two mounts of one bucket that may be unable to read each other.
fn properties_warning(attempt: &Attempt) -> Result<Option<String>, Error> {
    let mounts = attempt.client.mounts()?;
    let mount_of = |path| citius_client::mount_of(&mounts, path);
    let Some((from, to)) = mount_of(&attempt.job.paths[0]).zip(mount_of(&attempt.job.targets[0])) else {
        return Ok(None);
    };
    Ok((from.shares_bucket_with(to) && from.options != to.options).then(|| {
        format!(
            "{} and {} have different options: if the second cannot read the objects of the first, they lose their encryption \
             key, storage class and other properties",
            from.path, to.path
        )
    }))
}

fn create_directory(attempt: &Attempt, dir: &Entry) -> Result<(), Error> {
    let to = target_of(attempt, dir.root, &dir.path);
    attempt.client.copy_directory(&dir.path, &to).map_err(|cause| match cause.status() {
        Status::AlreadyExists => {
            Error::new(cause.status(), format!("cannot replace the file {to} by a directory: delete it first"))
        }
        _ => cause,
    })?;
    if attempt.job.kind == JobKind::Move { copy_attributes(attempt, dir, &to) } else { Ok(()) }
}

/// Copies the attributes of a moved entry. Like mv(1), it skips an owner or a group that the user may not assign.
fn copy_attributes(attempt: &Attempt, from: &Entry, to: &str) -> Result<(), Error> {
    // Other copies get their final mode when they are created. A move sets it afterwards, because it also keeps the
    // extended attributes and the ACL, which have to be set before the mode.
    let client = &attempt.client;
    // The new mode may take away the right to set extended attributes.
    client.copy_extended_attributes(&from.path, to)?;
    let mut attributes = from.info.attributes.as_deref().cloned().unwrap_or_default();
    if from.info.kind == EntryKind::File {
        // A file's times were already copied with its content.
        attributes = attributes.take_rights();
    }
    if attributes.is_empty() {
        return Ok(());
    }
    let mut source = client.permissions(&from.path)?;
    let user = client.whoami()?;
    if !user.is_superuser() {
        attributes.owner = None;
        if attributes.group.take_if(|group| !user.is_in(group)).is_some() {
            // The copy gets a different group. Limit that group to the rights that the source gives to "other".
            let of_others = source.access.get(&AclTag::Other).unwrap_or(0);
            source
                .access
                .0
                .iter_mut()
                .filter(|entry| entry.tag == AclTag::OwningGroup)
                .for_each(|entry| entry.rights &= of_others);
            attributes.mode = attributes.mode.map(|mode| mode & (source.mode() | !0o070));
        }
    }
    // Set the ACL before the mode. The mode's group bits hold the ACL's mask, and would otherwise apply to the group.
    if attributes.mode.is_some() && (source.access.is_extended() || !source.default.0.is_empty()) {
        let replace = |acl: Acl| AclEdit { strip: true, set: acl.0, remove: Vec::new() };
        client.change_acl(to, AclChange { access: replace(source.access), default: replace(source.default) })?;
    }
    if attributes.is_empty() { Ok(()) } else { client.set_attributes(to, attributes) }
}

fn delete_source(
    attempt: &Attempt,
    root: usize,
    from: &str,
    versions: Option<(FileKey, FileKey)>,
) -> Result<(), Error> {
    let to = target_of(attempt, root, from);
    let moved = Moved { root: attempt.job.paths[root].clone(), from: from.to_owned(), to, versions };
    attempt.client.job_operation(JobOperation::DeleteMoved(Box::new(moved)), Duration::ZERO).map(drop)
}

fn target_of(attempt: &Attempt, root: usize, path: &str) -> String {
    let target = &attempt.job.targets[root];
    let below = &path[attempt.job.paths[root].len()..];
    if below.is_empty() { target.clone() } else { format!("{}{below}", target.trim_end_matches('/')) }
}

/// The copy or move of one file.
struct Transfer<'a> {
    attempt: &'a Attempt,
    file: &'a Entry,
    to: String,
    overwrite: bool,
    bytes_counted: u64,
}

impl Transfer<'_> {
    /// Starts again if the source has changed, or if its first read has shown that it is a link.
    fn run(&mut self) -> Result<(), Error> {
        let mut copies = 1;
        loop {
            match self.transfer_version() {
                Err(error) if error.status() == Status::VersionChanged && copies < COPIES_MAX => copies += 1,
                result => return result,
            }
        }
    }

    fn transfer_version(&mut self) -> Result<(), Error> {
        let source = self.attempt.client.open(&self.file.path)?;
        let copy = match self.write_when_free(&source) {
            // An earlier attempt may have written it.
            Err(exists) if exists.status() == Status::AlreadyExists && self.attempt.task.retries > 0 => {
                let target = self.attempt.client.open(&self.to)?;
                self.compare(&source, &target, &exists)?;
                target.info().version
            }
            written => written?,
        };
        if self.attempt.job.kind != JobKind::Move {
            return Ok(());
        }
        // The target is the task's own from now on.
        self.overwrite = true;
        let read = source.info();
        if is_link(&read) {
            // The master cannot compare the copy, because a real link in a folder has the version of its target.
            return self.attempt.client.delete_file(&self.file.path, Expected::Version(read.version));
        }
        copy_attributes(self.attempt, self.file, &self.to)?;
        delete_source(self.attempt, self.file.root, &self.file.path, Some((read.version, copy)))
    }

    /// A write of an earlier attempt holds the target until the master has learnt whether it was published.
    fn write_when_free(&mut self, source: &File) -> Result<FileKey, Error> {
        let attempt = self.attempt;
        let started = Instant::now();
        let may_wait = || attempt.task.retries > 0 && started.elapsed() < Duration::from_millis(attempt.job.timeout_ms);
        loop {
            match self.write(source) {
                Err(busy) if busy.status() == Status::FileBusy && may_wait() => attempt.check()?,
                written => return written,
            }
            std::thread::sleep(BUSY_INTERVAL);
        }
    }

    fn write(&mut self, source: &File) -> Result<FileKey, Error> {
        let attempt = self.attempt;
        let write_type =
            if attempt.job.kind == JobKind::Move { Some(WriteType::Through) } else { attempt.job.write_type };
        let options = CreateOptions {
            overwrite: self.overwrite,
            write_type: write_type.unwrap_or_default(),
            ..CreateOptions::default()
        };
        let attributes = self.attributes_of_copy(source);
        if is_link(&source.info()) {
            return self.write_link(source, options, attributes);
        }
        let counted = Cell::from_mut(&mut self.bytes_counted);
        let has_read = Cell::new(false);
        let on_progress = |bytes| {
            has_read.set(bytes > 0);
            attempt.recount(counted.replace(bytes), bytes);
            !attempt.should_stop()
        };
        let is_cached = write_type == Some(WriteType::CacheThrough);
        let is_large_object = || source.as_async().is_in_bucket() && source.len() > READ_COPY_BYTES_MAX;
        let written = if is_cached && !is_large_object() {
            attempt.client.copy_by_reading(source, &self.to, options, &attributes, &on_progress)
        } else {
            attempt.client.copy_with_attributes(source, &self.to, options, &attributes, &on_progress)
        }?;
        if is_cached && !has_read.get() && written.length > READ_COPY_BYTES_MAX {
            // The bucket has made the copy. It is complete even if the cache has no room for it.
            let (mut path, should_continue) = (Some(&self.to), || !attempt.should_stop());
            attempt.client.load_all_while(
                LoadScope::Owners,
                LOADED_BLOCKS_MAX,
                |_| path.take(),
                |_, _| {},
                &should_continue,
            );
        }
        self.set_progress(written.length);
        Ok(written.version)
    }

    fn write_link(
        &mut self,
        source: &File,
        options: CreateOptions,
        mut attributes: Attributes,
    ) -> Result<FileKey, Error> {
        let client = &self.attempt.client;
        let target = source.read_link()?;
        attributes.mode = Some(SYMLINK_MODE);
        if self.attempt.job.kind == JobKind::Move && client.whoami()?.is_superuser() {
            let old = source.info().attributes.unwrap_or_default();
            (attributes.owner, attributes.group) = (old.owner, old.group);
        }
        let mut writer = client.create_with(&self.to, options, &attributes.into())?;
        writer.append(target.as_bytes())?;
        let written = writer.close()?;
        self.set_progress(source.len());
        Ok(written.version)
    }

    /// A moved file keeps its times, and stays closed to others until it has all of its rights.
    fn attributes_of_copy(&self, source: &File) -> Attributes {
        let info = source.info();
        let Attributes { mode, modified, accessed, .. } = info.attributes.as_deref().cloned().unwrap_or_default();
        if self.attempt.job.kind != JobKind::Move {
            return Attributes::default();
        }
        let modified = modified.or(Some(Time::from_ms(info.modified_ms)));
        Attributes { modified, accessed, ..Attributes::of_mode(closed_mode(mode).map(|_| 0o600)) }
    }

    /// Fails with `different` unless the files have the same bytes.
    fn compare(&mut self, source: &File, target: &File, different: &Error) -> Result<(), Error> {
        let mut other = Vec::new();
        let mut at = 0;
        read_chunks(source, |chunk| {
            other.resize(chunk.len(), 0);
            if target.read_at(&mut other, at)? != chunk.len() || other != chunk {
                return Err(different.clone());
            }
            at += chunk.len() as u64;
            self.set_progress(at);
            self.attempt.check()
        })?;
        if target.len() == at { Ok(()) } else { Err(different.clone()) }
    }

    fn set_progress(&mut self, bytes: u64) {
        self.attempt.recount(std::mem::replace(&mut self.bytes_counted, bytes), bytes);
    }
}

/// Passes all bytes of a file to `process`, some megabytes at a time.
///
/// # Errors
/// The first error of a read or of `process`.
pub fn read_chunks<E: From<Error>>(file: &File, mut process: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    with_buffer(|buffer| {
        let mut at = 0;
        loop {
            // Reads to the end instead of asking for the length: that would fix a version that may have been replaced
            // already, while the first read switches to the new version.
            let count = file.read_at(buffer, at)?;
            process(&buffer[..count])?;
            at += count as u64;
            if count < buffer.len() {
                return Ok(());
            }
        }
    })
}

/// Passes a buffer for copying, which each thread keeps: clearing a new one takes longer than copying a small file.
pub fn with_buffer<T>(work: impl FnOnce(&mut [u8]) -> T) -> T {
    thread_local!(static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK_BYTES]));
    BUFFER.with_borrow_mut(|buffer| work(buffer))
}
