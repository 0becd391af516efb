//! Loads many files into worker memory from one thread.
//!
//! ```text
//! paths ──many per call──► master: opened ──► queue ──by owner──► pipelines, one connection each ──► reported
//!                                                                      │ retryable failure
//!                                                                      └──► File::load on another thread, with retries
//! ```
//!
//! A file takes a share of one call to the master, and for each block one request and one reply, which travel together
//! with those of other blocks.
//!
//! - At most `blocks_in_flight_max` blocks are requested at the same time, and at most [`PIPELINE_BLOCKS_MAX`] on one
//!   connection, which is the number of requests that a worker queues there.
//! - At most [`OPENS_MAX`] files are opened in advance. No more are opened while `blocks_in_flight_max` files wait for
//!   a retry, so memory use does not grow with the number of files.
//! - Each file is reported once, when none of its blocks is in flight any more.
//! - If all files of a round of retries fail, files are not retried until some block is loaded. Otherwise thousands of
//!   files would each wait for an unavailable cluster.

use crate::client::{Client, ClientInner};
use crate::config::MEMBERSHIP_CHECK_INTERVAL;
use crate::connection::Fault;
use crate::dispatch::no_worker_running;
use crate::error::Error;
use crate::file::File;
use crate::namespace::parse_path;
use crate::peer::{Checkout, Peer, Usage};
use crate::retry::is_retryable;
use crate::routes::Routes;
use crate::version::{Version, open_operation, parse_opened};
use citius_wire::{Epoch, Failure, NamespacePath, Owner, Ring, Status, Warm, WorkerId};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::collections::VecDeque;
use std::collections::hash_map::{Entry, HashMap};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// Files opened by one call to the master, and files opened before their blocks are requested.
const OPENS_MAX: usize = 128;
/// Blocks requested at the same time on one connection, which is the number of requests that a worker queues there.
const PIPELINE_BLOCKS_MAX: usize = 256;
/// Files retried at the same time.
const RETRY_THREADS_MAX: usize = 64;
/// Poll interval for new input.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Client {
    /// Loads many files into the memory of their workers. Blocks until each file is loaded or has failed.
    ///
    /// At most `blocks_in_flight_max` blocks are requested at the same time. The files share calls to the master and
    /// connections to the workers, which suits many small files.
    ///
    /// `next` returns the paths. If its argument is `true`, it may block, and `None` means that there are no more
    /// files. If it is `false`, `next` must not block, and `None` means that there is no path yet. `done` is called
    /// once for each file, in any order, with the length of the file in bytes or the error.
    pub fn load_all<T: AsRef<str> + Send>(
        &self,
        blocks_in_flight_max: usize,
        next: impl FnMut(bool) -> Option<T>,
        done: impl FnMut(T, Result<u64, Error>),
    ) {
        self.load_all_while(blocks_in_flight_max, next, done, &|| true);
    }

    /// As [`Client::load_all`], but returns as soon as `should_continue` is false, also in the middle of a file. `done` is
    /// not called for unfinished files.
    pub fn load_all_while<T: AsRef<str> + Send>(
        &self,
        blocks_in_flight_max: usize,
        next: impl FnMut(bool) -> Option<T>,
        done: impl FnMut(T, Result<u64, Error>),
        should_continue: &dyn Fn() -> bool,
    ) {
        let loader = Loader {
            client: &self.0,
            blocks_in_flight_max: blocks_in_flight_max.max(1),
            next,
            done,
            files: HashMap::new(),
            id_next: 0,
            queue: VecDeque::new(),
            pipelines: HashMap::new(),
            in_flight: 0,
            failed_files: Vec::new(),
            is_cluster_down: false,
            ring_checked_at: Instant::now(),
        };
        loader.run(should_continue);
    }
}

struct Loader<'a, T, Next, Done> {
    client: &'a Arc<ClientInner>,
    blocks_in_flight_max: usize,
    next: Next,
    done: Done,
    files: HashMap<u64, FileLoad<T>>,
    id_next: u64,
    /// Files with blocks that are still to be requested.
    queue: VecDeque<u64>,
    pipelines: HashMap<(WorkerId, u16), Pipeline>,
    /// Blocks requested and not answered yet.
    in_flight: usize,
    /// Files to retry.
    failed_files: Vec<(T, Version)>,
    /// Whether all files of the last round of retries failed.
    is_cluster_down: bool,
    ring_checked_at: Instant,
}

/// A file that is being loaded.
struct FileLoad<T> {
    file: T,
    version: Version,
    /// The next block to request.
    next: u32,
    /// Blocks requested and not answered yet.
    in_flight: u32,
    failure: Option<LoadFailure>,
}

impl Pipeline {
    /// Converts a failure on the connection.
    fn failed(&self, fault: Fault) -> Error {
        Error::from_fault(fault, self.connection.peer().name())
    }
}

impl<T> FileLoad<T> {
    fn has_more_blocks(&self) -> bool {
        self.failure.is_none() && self.next < self.version.block_count()
    }
}

/// Why a file was not loaded. No more of its blocks are requested.
enum LoadFailure {
    /// The file is loaded again, with retries.
    Retryable(Error),
    /// A retry cannot help.
    Fatal(Error),
}

/// One connection to a shard.
struct Pipeline {
    connection: Checkout,
    /// The file that each request in flight belongs to, by request id.
    files_by_request: HashMap<u64, u64>,
    has_queued: bool,
    answered_at: Instant,
}

impl<T, Next, Done> Loader<'_, T, Next, Done>
where
    T: AsRef<str> + Send,
    Next: FnMut(bool) -> Option<T>,
    Done: FnMut(T, Result<u64, Error>),
{
    fn run(mut self, should_continue: &dyn Fn() -> bool) {
        loop {
            if !should_continue() {
                // Connections with requests in flight are closed, not reused.
                return;
            }
            let is_ended = self.open_more();
            self.send_requests();
            if self.in_flight > 0 {
                self.poll_pipelines();
            } else if !self.failed_files.is_empty() {
                self.retry_failed_files();
            } else if is_ended && self.queue.is_empty() {
                break;
            }
        }
        for (_, pipeline) in self.pipelines {
            pipeline.connection.release(&self.client.dialer);
        }
    }

    /// Opens more files, unless enough are open. Returns `true` if there are no more; this is only known when nothing
    /// else is left to do.
    fn open_more(&mut self) -> bool {
        if self.queue.len() > OPENS_MAX / 2 || self.failed_files.len() >= self.blocks_in_flight_max {
            return false;
        }
        let is_idle = self.in_flight == 0 && self.queue.is_empty() && self.failed_files.is_empty();
        let mut opening = Vec::new();
        while opening.len() < OPENS_MAX - self.queue.len() {
            let may_wait = is_idle && opening.is_empty();
            let Some(file) = (self.next)(may_wait) else { return self.open(opening, may_wait) };
            match parse_path(file.as_ref()) {
                Ok(path) => opening.push((file, path)),
                Err(error) => (self.done)(file, Err(error)),
            }
        }
        self.open(opening, false)
    }

    fn open(&mut self, opening: Vec<(T, NamespacePath)>, is_ended: bool) -> bool {
        if opening.is_empty() {
            return is_ended;
        }
        let operations: Vec<_> = opening.iter().map(|(_, path)| open_operation(self.client, path)).collect();
        let outcomes = self.client.execute_batch(&operations);
        for ((file, path), outcome) in opening.into_iter().zip(outcomes) {
            let opened = parse_opened(self.client, &path, outcome);
            match opened.and_then(|opened| Version::from_opened(self.client, &path, opened)) {
                Ok(version) if version.block_count() == 0 => (self.done)(file, Ok(0)),
                Ok(version) => {
                    let load = FileLoad { file, version, next: 0, in_flight: 0, failure: None };
                    self.files.insert(self.id_next, load);
                    self.queue.push_back(self.id_next);
                    self.id_next += 1;
                }
                Err(error) => (self.done)(file, Err(error)),
            }
        }
        false
    }

    /// Requests as many blocks as may be in flight.
    fn send_requests(&mut self) {
        while self.in_flight < self.blocks_in_flight_max
            && let Some(&id) = self.queue.front()
        {
            let load = self.files.get_mut(&id).expect("a queued file is not reported yet");
            match queue_block(self.client, &mut self.pipelines, id, load) {
                Ok(Queued::Yes) => {
                    load.next += 1;
                    load.in_flight += 1;
                    self.in_flight += 1;
                    if load.next == load.version.block_count() {
                        self.queue.pop_front();
                    }
                }
                // The owner of this block is busy. Files behind it in the queue wait as well, until a reply arrives.
                Ok(Queued::NoRoom) => break,
                Err(failure) => {
                    load.failure = Some(failure);
                    self.queue.pop_front();
                    self.finish_file(id);
                }
            }
        }
        let deadline = self.client.deadline();
        let queued = self.pipelines.iter_mut().filter(|(_, pipeline)| pipeline.has_queued);
        let broken: Vec<_> = queued
            .filter_map(|(&shard, pipeline)| {
                pipeline.has_queued = false;
                let fault = pipeline.connection.flush(deadline).err()?;
                Some((shard, pipeline.failed(fault)))
            })
            .collect();
        for (shard, error) in broken {
            self.close_pipeline(shard, || LoadFailure::Retryable(error.clone()));
        }
    }

    /// Waits briefly for replies, and processes those that have arrived.
    fn poll_pipelines(&mut self) {
        let busy: Vec<_> = self
            .pipelines
            .iter()
            .filter(|(_, pipeline)| !pipeline.files_by_request.is_empty())
            .map(|(&at, _)| at)
            .collect();
        let mut polled: Vec<_> = busy
            .iter()
            .map(|shard| PollFd::from_borrowed_fd(self.pipelines[shard].connection.socket(), PollFlags::IN))
            .collect();
        let interval = Timespec { tv_sec: 0, tv_nsec: POLL_INTERVAL.as_nanos() as _ };
        match poll(&mut polled, Some(&interval)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
        let ready: Vec<_> = polled.iter().map(|fd| !fd.revents().is_empty()).collect();
        drop(polled);
        for (shard, is_ready) in busy.into_iter().zip(ready) {
            if is_ready {
                self.receive_replies(shard);
            } else {
                self.check_timeout(shard);
            }
        }
    }

    fn receive_replies(&mut self, shard: (WorkerId, u16)) {
        let deadline = self.client.deadline();
        loop {
            let pipeline = self.pipelines.get_mut(&shard).expect("the polled pipeline exists");
            let answered = match pipeline.connection.receive(0, deadline) {
                Ok(prelude) => pipeline.files_by_request.remove(&prelude.request_id),
                Err(fault) => {
                    let error = pipeline.failed(fault);
                    return self.close_pipeline(shard, || LoadFailure::Retryable(error.clone()));
                }
            };
            let Some(id) = answered else {
                let error = pipeline.failed(Fault::Unexpected("it sent a reply to an unknown request"));
                return self.close_pipeline(shard, || LoadFailure::Fatal(error.clone()));
            };
            pipeline.answered_at = Instant::now();
            let is_last = pipeline.connection.buffered() == 0;
            let failure = match pipeline.connection.reply::<Warm>() {
                Ok(_) => {
                    self.is_cluster_down = false;
                    None
                }
                Err(fault) => Some(classify(self.client, fault, pipeline.connection.peer())),
            };
            self.finish_block(id, failure);
            if is_last {
                return;
            }
        }
    }

    /// Closes a connection without replies, if its worker left the ring or the time limit of a transfer has passed.
    fn check_timeout(&mut self, shard: (WorkerId, u16)) {
        let allowed = self.client.transfer_deadline().allowed();
        let pipeline = &self.pipelines[&shard];
        let silent_for = pipeline.answered_at.elapsed();
        if silent_for > allowed {
            let error = pipeline.failed(Fault::TimedOut(allowed));
            return self.close_pipeline(shard, || LoadFailure::Fatal(error.clone()));
        }
        if silent_for < MEMBERSHIP_CHECK_INTERVAL || self.ring_checked_at.elapsed() < MEMBERSHIP_CHECK_INTERVAL {
            return;
        }
        let error = pipeline.failed(Fault::TimedOut(silent_for));
        self.ring_checked_at = Instant::now();
        // If the master does not answer, the worker may still be in the ring.
        let Ok(routes) = self.client.fetch_ring(Epoch(0), self.client.deadline()) else { return };
        if !routes.shards().any(|member| member == shard) {
            self.close_pipeline(shard, || LoadFailure::Retryable(error.clone()));
        }
    }

    /// Closes a connection. The requests in flight on it fail with `failure`.
    fn close_pipeline(&mut self, shard: (WorkerId, u16), failure: impl Fn() -> LoadFailure) {
        let pipeline = self.pipelines.remove(&shard).expect("a pipeline is closed only once");
        pipeline.connection.peer().close_idle();
        for id in pipeline.files_by_request.into_values() {
            self.finish_block(id, Some(failure()));
        }
    }

    /// Records the result of one block.
    fn finish_block(&mut self, id: u64, failure: Option<LoadFailure>) {
        let load = self.files.get_mut(&id).expect("a file with blocks in flight is not reported yet");
        load.in_flight -= 1;
        self.in_flight -= 1;
        if load.has_more_blocks() && failure.is_some() {
            self.queue.retain(|&queued| queued != id);
        }
        match (&load.failure, &failure) {
            (None, _) | (Some(LoadFailure::Retryable(_)), Some(LoadFailure::Fatal(_))) => load.failure = failure,
            _ => {}
        }
        self.finish_file(id);
    }

    /// Reports a file, or queues it for a retry, once none of its blocks is in flight or still to be requested.
    fn finish_file(&mut self, id: u64) {
        let load = &self.files[&id];
        if load.in_flight > 0 || load.has_more_blocks() {
            return;
        }
        let FileLoad { file, version, failure, .. } = self.files.remove(&id).expect("the file was found above");
        match failure {
            None => (self.done)(file, Ok(version.info.length)),
            Some(LoadFailure::Retryable(_)) if !self.is_cluster_down => self.failed_files.push((file, version)),
            Some(LoadFailure::Retryable(error) | LoadFailure::Fatal(error)) => {
                let error = error.with_path(&version.path);
                (self.done)(file, Err(error));
            }
        }
    }

    /// Loads the failed files again, each with its own retries.
    fn retry_failed_files(&mut self) {
        let (client, threads) = (self.client, self.failed_files.len().min(RETRY_THREADS_MAX));
        let files = Mutex::new(core::mem::take(&mut self.failed_files).into_iter());
        let (sender, receiver) = mpsc::channel();
        let next = || files.lock().unwrap_or_else(PoisonError::into_inner).next();
        thread::scope(|scope| {
            for _ in 0..threads {
                let (sender, next) = (sender.clone(), &next);
                scope.spawn(move || {
                    while let Some((file, version)) = next() {
                        let length = version.info.length;
                        let loaded = File::from_version(client, version).load().map(|()| length);
                        // The receiver lives until all senders are dropped.
                        drop(sender.send((file, loaded)));
                    }
                });
            }
            drop(sender);
            self.is_cluster_down = true;
            for (file, loaded) in receiver {
                self.is_cluster_down &= loaded.as_ref().is_err_and(|error| error.status().is_retryable());
                (self.done)(file, loaded);
            }
        });
    }
}

/// Whether a block was requested.
enum Queued {
    Yes,
    /// The owner already has as many requests as allowed.
    NoRoom,
}

/// Queues the request for the next block of a file on the connection to its owner.
fn queue_block<T>(
    client: &Arc<ClientInner>,
    pipelines: &mut HashMap<(WorkerId, u16), Pipeline>,
    id: u64,
    load: &FileLoad<T>,
) -> Result<Queued, LoadFailure> {
    let (version, deadline) = (&load.version, client.deadline());
    let routes = version.routes(client, deadline).map_err(LoadFailure::Fatal)?;
    // The retry waits until a worker is running.
    let owner = routes.owner(version.place(), load.next).ok_or_else(|| LoadFailure::Retryable(no_worker_running()))?;
    let shard = (routes.ring().members[owner.member].worker, owner.shard);
    let pipeline = match pipelines.entry(shard) {
        Entry::Occupied(pipeline) => pipeline.into_mut(),
        Entry::Vacant(place) => {
            let connection = connect(client, &routes, owner).map_err(|fault| {
                let peer = routes.peer(owner, &client.peers);
                LoadFailure::Retryable(Error::from_fault(fault, peer.name()))
            })?;
            place.insert(Pipeline {
                connection,
                files_by_request: HashMap::new(),
                has_queued: false,
                answered_at: Instant::now(),
            })
        }
    };
    if pipeline.files_by_request.len() >= PIPELINE_BLOCKS_MAX {
        return Ok(Queued::NoRoom);
    }
    if pipeline.files_by_request.is_empty() {
        pipeline.answered_at = Instant::now();
    }
    let warm = Warm { capability: version.access().capability.to_vec(), index: load.next };
    pipeline.files_by_request.insert(pipeline.connection.queue(&warm), id);
    pipeline.has_queued = true;
    Ok(Queued::Yes)
}

/// Connects to a shard. The connection does not count against the limit for calls, so that loaders cannot deadlock by
/// waiting for each other's connections.
pub(crate) fn connect(client: &ClientInner, routes: &Routes, owner: Owner) -> Result<Checkout, Fault> {
    loop {
        let peer = routes.peer(owner, &client.peers);
        match client.checkout(&peer, Usage::LongLived, client.deadline()) {
            Err(Fault::Refused(_)) if peer.is_unix() && routes.fall_back_to_tcp(owner) => {}
            connected => return connected,
        }
    }
}

/// Decides whether a failed request can be retried.
fn classify(client: &Arc<ClientInner>, fault: Fault, peer: &Arc<Peer>) -> LoadFailure {
    let can_retry = match fault.status() {
        Status::WrongEpoch | Status::CapabilityExpired | Status::VersionChanged | Status::DataLost => true,
        _ => is_retryable(&fault),
    };
    if let Fault::Failed(Failure { ring: Some(ring), .. }) = &fault {
        client.install_ring(Ring::clone(ring));
    }
    let error = Error::from_fault(fault, peer.name());
    if can_retry { LoadFailure::Retryable(error) } else { LoadFailure::Fatal(error) }
}
