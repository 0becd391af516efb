//! Pins of files and whole directories. A failure of one file is part of the [`Report`].

use crate::Mount;
use crate::text::human_bytes;
use citius_client::{Client, Error, FileInfo, Operation, Status, Walk, WalkEntry, WalkError};
use std::cell::{OnceCell, RefCell};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

/// Number of blocks that are loaded in parallel, unless the caller chooses.
pub const BLOCKS_IN_FLIGHT_DEFAULT: u16 = 64;
/// Maximum number of files that are listed before they are loaded.
const LISTED_AHEAD_MAX: usize = 256;
/// Maximum number of errors in a report.
const MESSAGES_MAX: usize = 20;
/// How long a load lists its files before it starts.
const SIZING_TIMEOUT: Duration = Duration::from_secs(2);
const PIN_ADVICE: &str =
    "pin less, remove other pins (`citius pin --list`), or give the workers more --memory or a --tier";

/// The result of an operation on many files.
#[derive(Debug, Default)]
pub struct Report {
    /// Files for which it succeeded.
    pub files: u64,
    /// Files for which it failed.
    pub failed: u64,
    /// Bytes that were freed, or that were loaded and are still cached.
    pub bytes: u64,
    /// Effects that the user may not expect.
    pub warnings: Vec<String>,
    /// The first failures.
    pub errors: Vec<Error>,
    /// Whether more files were left untried, because nothing answers.
    pub is_cut_short: bool,
}

impl Report {
    fn add(&mut self, result: Result<u64, Error>) {
        match result {
            Ok(bytes) => (self.files, self.bytes) = (self.files + 1, self.bytes + bytes),
            Err(error) => {
                self.failed += 1;
                self.errors.push(error);
                self.errors.truncate(MESSAGES_MAX);
            }
        }
    }

    /// Counts only what is cached now of the loaded `files`, and says what is missing. Later blocks may have displaced
    /// earlier ones.
    pub(crate) fn count_cached(
        &mut self,
        client: &Client,
        files: impl Iterator<Item = Result<WalkEntry, WalkError>> + Send,
    ) {
        match client.cached(files.flatten()) {
            Ok(cached) if cached.bytes < self.bytes => {
                let stayed = human_bytes(cached.bytes);
                let loaded = human_bytes(self.bytes);
                self.warnings.push(format!(
                    "only {stayed} of {loaded} stayed in the cache, and {} of {} files completely: {}. `citius stat PATH` \
                     shows how much of a file is cached",
                    cached.files.min(self.files),
                    self.files,
                    reasons_for_eviction(client, self.bytes)
                ));
                (self.files, self.bytes) = (cached.files.min(self.files), cached.bytes);
            }
            Ok(_) => {}
            Err(error) => self.warnings.push(format!("cannot check how much stayed in the cache: {error}")),
        }
    }
}

/// The reasons that may have kept loaded `bytes` out of the cache.
fn reasons_for_eviction(client: &Client, bytes: u64) -> String {
    let rules = client.cache_rules().unwrap_or_default();
    let capacity = crate::status(client).map_or(u64::MAX, |cluster| cluster.room_bytes);
    let pinned: u64 = rules.iter().filter(|rule| rule.is_pinned).map(|rule| rule.used_bytes).sum();
    let reasons = [
        (bytes > capacity).then(|| format!("the files are larger than the cache of {}", human_bytes(capacity))),
        rules.iter().any(|rule| rule.quota_bytes.is_some()).then(|| "quotas may apply (`citius quota ls`)".to_owned()),
        (pinned > 0).then(|| format!("pins take {} (`citius pin --list`)", human_bytes(pinned))),
    ];
    let reasons: Vec<_> = reasons.into_iter().flatten().collect();
    if reasons.is_empty() { "other data took the room, or a worker was lost".to_owned() } else { reasons.join("; ") }
}

/// Lists the files of a load until they exceed `capacity_bytes`, and returns their length so far. Returns `None` if they
/// fit, or if finding that out would delay the load much. The load meets and reports the errors of this listing again.
pub fn bytes_beyond(client: &Client, paths: &[String], capacity_bytes: u64) -> Option<u64> {
    let (client, paths, started) = (client.clone(), paths.to_vec(), Instant::now());
    let (sender, found) = sync_channel(1);
    // One page of a listing can take as long as the store's timeout.
    thread::spawn(move || {
        let mut bytes = 0_u64;
        for file in Walk::files(&client, &paths).take_while(|_| started.elapsed() < SIZING_TIMEOUT).flatten() {
            bytes = bytes.saturating_add(file.info.length);
            if bytes > capacity_bytes {
                return sender.send(bytes).is_ok();
            }
        }
        false
    });
    found.recv_timeout(SIZING_TIMEOUT).ok()
}

/// Follows an operation. The total grows while files are found.
pub trait Progress {
    /// A file of this length was found.
    fn add_total(&self, _bytes: u64) {}
    /// This many more bytes are done.
    fn advance(&self, _bytes: u64) {}
}

impl Progress for () {}

/// Loads files until one does not fit. That error is returned apart from the report.
fn load_files(
    client: &Client,
    mut files: impl Iterator<Item = Result<WalkEntry, WalkError>> + Send,
    blocks_in_flight: u16,
    progress: &dyn Progress,
) -> (Report, Option<Error>) {
    let report = RefCell::new(Report::default());
    let stopped_by = OnceCell::new();
    let message = "the files are pinned, and the workers go on loading them: see `citius pin --list`";
    let unfinished = Error::new(Status::TimedOut, message);
    let started = Instant::now();
    thread::scope(|scope| {
        // Lists files while earlier ones are loaded, until the receiver is dropped.
        let (sender, receiver) = sync_channel(LISTED_AHEAD_MAX);
        scope.spawn(move || files.all(|entry| sender.send(entry).is_ok()));
        let next = |may_wait: bool| loop {
            if stopped_by.get().is_some() || report.borrow().is_cut_short {
                return None;
            }
            if !client.config().may_wait(&unfinished, started.elapsed()) {
                let mut report = report.borrow_mut();
                report.add(Err(unfinished.clone()));
                report.is_cut_short = true;
                return None;
            }
            let entry = if may_wait { receiver.recv().ok()? } else { receiver.try_recv().ok()? };
            match entry {
                Ok(entry) => {
                    progress.add_total(entry.info.length);
                    return Some(entry);
                }
                Err(error) => report.borrow_mut().add(Err(error.into())),
            }
        };
        client.load_all(usize::from(blocks_in_flight), next, |entry, loaded| {
            progress.advance(entry.info.length);
            match loaded {
                Err(error) if error.status() == Status::NoSpace => drop(stopped_by.set(error)),
                loaded => report.borrow_mut().add(loaded),
            }
        });
    });
    (report.into_inner(), stopped_by.into_inner())
}

/// Pins paths and loads their files.
///
/// # Errors
/// `NoSpace` if the files do not fit, because such a pin would leave no room for any other file. Their size is checked
/// before anything is evicted, and the new pins are taken back if a worker runs out of room later. Otherwise as
/// [`Client::pin`].
pub fn pin(client: &Client, paths: &[String], blocks_in_flight: u16, progress: &dyn Progress) -> Result<Report, Error> {
    let rules = client.cache_rules()?;
    let cluster = crate::status(client)?;
    let mut targets = client.stat_all(paths).map(|(_, found)| found).collect::<Result<Vec<_>, _>>()?;
    targets.sort_by(|one, other| one.path.cmp(&other.path));
    targets.dedup_by(|one, other| one.path == other.path);
    let outermost = outermost_paths(&targets);
    let mut paths: Vec<String> = targets.into_iter().map(|target| target.path).collect();
    let files = || Walk::files_of_same_mount(client, &outermost);

    // Loading meets the errors of this listing again, and reports them.
    let bytes = files().flatten().map(|file| file.info.length).sum();
    let size = human_bytes(bytes);
    let capacity = human_bytes(cluster.capacity_bytes());
    if cluster.capacity_bytes() == 0 {
        let message = "no worker is running, so nothing can be loaded: start `citius worker`";
        return Err(Error::new(Status::Unavailable, message));
    }
    if bytes > cluster.capacity_bytes() {
        let message = format!("{size} do not fit into the cache of {capacity}, so no pin was added: {PIN_ADVICE}");
        return Err(Error::new(Status::NoSpace, message));
    }

    set_pinned(client, &paths, true)?.into_iter().collect::<Result<(), _>>()?;
    let (mut report, stopped_by) = load_files(client, files(), blocks_in_flight, progress);
    if let Some(cause) = stopped_by {
        paths.retain(|path| !rules.iter().any(|rule| rule.is_pinned && rule.path == *path));
        set_pinned(client, &paths, false)?.into_iter().collect::<Result<(), _>>()?;
        let message = format!("the files do not fit into the cache, so no pin was added: {PIN_ADVICE} ({cause})");
        return Err(Error::new(Status::NoSpace, message));
    }
    if !report.is_cut_short {
        report.count_cached(client, files());
    }
    if bytes > cluster.memory_bytes() {
        let memory = human_bytes(cluster.memory_bytes());
        report
            .warnings
            .push(format!("{size} are more than the workers' memory of {memory}; the rest has to go to disk"));
    }
    report.warnings.extend(paths.iter().flat_map(|path| uncovered_mounts(&cluster.mounts, path, "pin")));
    Ok(report)
}

/// Pins or unpins all paths without loading them, and returns the result of each.
///
/// # Errors
/// As [`Client::wait_for_workers`].
pub fn set_pinned(client: &Client, paths: &[String], is_pinned: bool) -> Result<Vec<Result<(), Error>>, Error> {
    let operations = paths.iter().map(|path| Operation::SetPinned { path: path.clone(), is_pinned });
    let results = client.batch(operations.collect());
    if results.iter().any(Result::is_ok) {
        client.wait_for_workers()?;
    }
    Ok(results.into_iter().map(|result| result.map(drop)).collect())
}

/// Warnings that a `rule`, which is a pin or a quota, does not cover the mounts below its directory.
pub fn uncovered_mounts(mounts: &[Mount], dir: &str, rule: &str) -> Vec<String> {
    // Scratch directories have neither pins nor quotas, so the advice would be wrong for them.
    let below = mounts
        .iter()
        .filter(|mount| mount.scratch.is_none())
        .map(|mount| &mount.path)
        .filter(|path| is_below(path, dir));
    below
        .map(|path| format!("the {rule} does not cover {path}, which is another mount and needs a {rule} of its own"))
        .collect()
}

/// Leaves out the paths that another one covers, so that no file counts twice.
fn outermost_paths(targets: &[FileInfo]) -> Vec<String> {
    let is_covered =
        |inner: &FileInfo| targets.iter().any(|outer| outer.mount == inner.mount && is_below(&inner.path, &outer.path));
    targets.iter().filter(|target| !is_covered(target)).map(|target| target.path.clone()).collect()
}

/// Whether a path lies inside a directory, at any depth.
fn is_below(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir.trim_end_matches('/')).is_some_and(|rest| rest.len() > 1 && rest.starts_with('/'))
}
