//! A bounded queue of jobs, the threads that run them, and their results.
//!
//! ```text
//! submit ──► pending ──► running, one per thread ──► completed ──► wait
//!                                                        └──► eventfd, readable while it is not empty
//! ```
//!
//! All jobs together, from submission until their results are taken, are at most `entries_max`.

use crate::error::Error;
use rustix::event::{EventfdFlags, eventfd};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Work for a thread of the pool.
pub(crate) trait Job: Send + 'static {
    /// Does the work, and returns the number of bytes.
    fn run(&mut self) -> Result<usize, Error>;
}

/// A job that has ended, with its result.
pub(crate) struct Completed<J> {
    pub(crate) job: J,
    pub(crate) result: Result<usize, Error>,
}

/// A queue with its threads. Dropping it discards the jobs that have not started, and waits for those that have.
pub(crate) struct JobPool<J: Job> {
    shared: Arc<Shared<J>>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared<J> {
    entries_max: usize,
    state: Mutex<State<J>>,
    /// Signalled when a job is pending, or the queue closes.
    has_pending: Condvar,
    /// Signalled when a job has completed, or none is left.
    has_completed: Condvar,
    eventfd: OwnedFd,
}

struct State<J> {
    pending: VecDeque<J>,
    running: usize,
    completed: VecDeque<Completed<J>>,
    is_closed: bool,
}

impl<J> State<J> {
    fn entries(&self) -> usize {
        self.pending.len() + self.running + self.completed.len()
    }
}

impl<J: Job> JobPool<J> {
    pub(crate) fn new(entries_max: usize, thread_count: usize) -> io::Result<Self> {
        let eventfd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let state = State { pending: VecDeque::new(), running: 0, completed: VecDeque::new(), is_closed: false };
        let shared = Arc::new(Shared {
            entries_max,
            state: Mutex::new(state),
            has_pending: Condvar::new(),
            has_completed: Condvar::new(),
            eventfd,
        });
        let mut pool = Self { shared, threads: Vec::new() };
        for _ in 0..thread_count {
            let shared = Arc::clone(&pool.shared);
            let thread = thread::Builder::new().name("citius-queue".to_owned()).spawn(move || shared.run_jobs());
            pool.threads.push(thread?);
        }
        Ok(pool)
    }

    /// Accepts jobs in their order, as many as there is room for, and returns their number.
    pub(crate) fn submit(&self, jobs: impl Iterator<Item = J>) -> usize {
        let mut state = self.shared.lock();
        let room = self.shared.entries_max - state.entries();
        let before = state.pending.len();
        state.pending.extend(jobs.take(room));
        let accepted = state.pending.len() - before;
        drop(state);
        for _ in 0..accepted.min(self.threads.len()) {
            self.shared.has_pending.notify_one();
        }
        accepted
    }

    /// Takes up to `count` results. Waits for the first one, unless no job is left or the time is over; without `timeout`,
    /// for ever.
    pub(crate) fn wait(&self, count: usize, timeout: Option<Duration>) -> Vec<Completed<J>> {
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let mut state = self.shared.lock();
        while state.completed.is_empty() && state.entries() > 0 {
            let condition = &self.shared.has_completed;
            state = match deadline {
                None => condition.wait(state).unwrap_or_else(PoisonError::into_inner),
                Some(deadline) => {
                    let rest = deadline.saturating_duration_since(Instant::now());
                    if rest.is_zero() {
                        return Vec::new();
                    }
                    condition.wait_timeout(state, rest).unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
        let count = count.min(state.completed.len());
        let taken: Vec<_> = state.completed.drain(..count).collect();
        if count > 0 && state.completed.is_empty() {
            let _ = rustix::io::read(&self.shared.eventfd, &mut [0; 8]);
            if state.entries() == 0 {
                // Others that wait would do so in vain.
                self.shared.has_completed.notify_all();
            }
        }
        taken
    }

    /// Readable while there are results.
    pub(crate) fn eventfd(&self) -> BorrowedFd<'_> {
        self.shared.eventfd.as_fd()
    }
}

impl<J: Job> Shared<J> {
    /// Jobs run outside the lock, so a panic cannot leave the state half-changed.
    fn lock(&self) -> MutexGuard<'_, State<J>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run_jobs(&self) {
        let mut state = self.lock();
        while !state.is_closed {
            let Some(mut job) = state.pending.pop_front() else {
                state = self.has_pending.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            state.running += 1;
            drop(state);
            let result = catch_unwind(AssertUnwindSafe(|| job.run()))
                .unwrap_or_else(|payload| Err(Error::from_panic(&*payload)));
            state = self.lock();
            state.running -= 1;
            if state.completed.is_empty() {
                // The counter is 0 here, so this cannot fail.
                let _ = rustix::io::write(&self.eventfd, &1_u64.to_ne_bytes());
            }
            state.completed.push_back(Completed { job, result });
            self.has_completed.notify_one();
        }
    }
}

impl<J: Job> Drop for JobPool<J> {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.is_closed = true;
        let discarded = core::mem::take(&mut state.pending);
        drop(state);
        drop(discarded);
        self.shared.has_pending.notify_all();
        for thread in self.threads.drain(..) {
            // Panics of jobs were caught.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::Status;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use std::sync::mpsc::{Receiver, Sender, channel};

    /// Ends when the test says so.
    struct Gate(usize, Receiver<()>);

    impl Job for Gate {
        fn run(&mut self) -> Result<usize, Error> {
            self.1.recv().map_err(|_| Error::new(Status::Aborted, "dropped"))?;
            assert!(self.0 != 13, "unlucky");
            Ok(self.0)
        }
    }

    fn gates(numbers: core::ops::Range<usize>) -> (Vec<Sender<()>>, Vec<Gate>) {
        numbers.map(|number| (number, channel())).map(|(number, (open, gate))| (open, Gate(number, gate))).unzip()
    }

    fn is_readable(pool: &JobPool<Gate>) -> bool {
        let now = Timespec { tv_sec: 0, tv_nsec: 0 };
        poll(&mut [PollFd::new(&pool.eventfd(), PollFlags::IN)], Some(&now)).unwrap() == 1
    }

    #[test]
    fn queue_is_bounded_until_results_are_taken() {
        let pool = JobPool::new(3, 2).unwrap();
        let (opens, jobs) = gates(0..5);
        assert_eq!(pool.submit(jobs.into_iter()), 3);
        assert!(pool.wait(9, Some(Duration::ZERO)).is_empty());
        assert!(!is_readable(&pool));
        opens[1].send(()).unwrap();
        let first = pool.wait(9, None);
        assert_eq!(first.len(), 1);
        assert_eq!(*first[0].result.as_ref().unwrap(), 1);
        assert!(!is_readable(&pool), "all results were taken");
        let (more_opens, more) = gates(5..7);
        assert_eq!(pool.submit(more.into_iter()), 1);
        for open in [&opens[0], &opens[2], &more_opens[0]] {
            open.send(()).unwrap();
        }
        let mut numbers = Vec::new();
        while numbers.len() < 3 {
            numbers.extend(pool.wait(1, None).into_iter().map(|done| done.result.unwrap()));
        }
        numbers.sort_unstable();
        assert_eq!(numbers, [0, 2, 5]);
        assert!(pool.wait(1, None).is_empty(), "nothing is left to wait for");
    }

    #[test]
    fn panic_of_a_job_is_its_result() {
        let pool = JobPool::new(4, 1).unwrap();
        let (opens, jobs) = gates(13..15);
        pool.submit(jobs.into_iter());
        opens.iter().for_each(|open| open.send(()).unwrap());
        let first = pool.wait(1, None).remove(0).result.unwrap_err();
        assert!(first.errno() == libc::EIO && first.to_string().contains("unlucky"), "{first}");
        assert_eq!(pool.wait(1, None).remove(0).result.unwrap(), 14);
    }

    #[test]
    fn dropping_waits_for_running_jobs_and_discards_others() {
        let pool = JobPool::new(4, 1).unwrap();
        let (opens, jobs) = gates(0..3);
        pool.submit(jobs.into_iter());
        // Whether the first job has started or not, its end lets the pool end.
        opens[0].send(()).unwrap();
        drop(opens);
        drop(pool);
    }
}
