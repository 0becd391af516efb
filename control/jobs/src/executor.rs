//! Asks the master for tasks, and gives each a thread. The master holds a poll until a task is due, so a job starts at
//! once.

use crate::attempt::Attempt;
use crate::{cache, transfer};
use citius_client::{Client, Config, Endpoint, Error};
use citius_wire::{JobId, JobKind, JobOperation, JobOutcome, TaskOffer, TtlAction, WORKER_TASKS_MAX, WorkerId};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The pause after a failed poll, and while no thread is free.
const PAUSE: Duration = Duration::from_millis(100);
/// Directories are walked recursively, and a path has up to 2,048 names. Only the used part takes memory.
const STACK_BYTES: usize = 32 << 20;
/// Above the time for which the master holds a poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// Computes the outputs of the lineage record with this number.
pub type Handler = Arc<dyn Fn(&Attempt, u64) -> Result<(), Error> + Send + Sync>;

/// The configuration of an [`Executor`].
pub struct ExecutorConfig {
    /// The cluster, with the token of an administrator.
    pub endpoint: Endpoint,
    /// The worker of this process. Tasks are taken away when it leaves the ring.
    pub worker: WorkerId,
    /// See [`citius_wire::JobSpec::ability`].
    pub abilities: Vec<String>,
    /// Runs the tasks of `recompute` jobs.
    pub recompute: Handler,
}

/// Runs tasks until it is dropped. Running tasks then stop without a result, and are repeated when the worker has left.
pub struct Executor {
    is_stopped: Arc<AtomicBool>,
}

impl Executor {
    /// Starts to poll in the background.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn start(config: ExecutorConfig) -> std::io::Result<Self> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let mut poller =
            Poller { config: Arc::new(config), is_stopped: Arc::clone(&is_stopped), client: None, tasks: Vec::new() };
        thread::Builder::new().name("citius-jobs".to_owned()).spawn(move || poller.run())?;
        Ok(Self { is_stopped })
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

struct Poller {
    config: Arc<ExecutorConfig>,
    is_stopped: Arc<AtomicBool>,
    client: Option<Client>,
    tasks: Vec<RunningTask>,
}

struct RunningTask {
    job: JobId,
    /// Shared by the tasks of this job.
    turn: Arc<Mutex<()>>,
    thread: JoinHandle<()>,
}

impl Poller {
    fn run(&mut self) {
        while !self.is_stopped.load(Ordering::Relaxed) {
            self.tasks.retain(|task| !task.thread.is_finished());
            if self.tasks.len() >= WORKER_TASKS_MAX {
                thread::sleep(PAUSE);
            } else if let Err(error) = self.poll() {
                tracing::debug!(%error, "cannot ask the master for tasks; retrying");
                thread::sleep(PAUSE);
            }
        }
    }

    fn poll(&mut self) -> Result<(), Error> {
        let client = match &self.client {
            Some(client) => client.clone(),
            None => {
                let config = Config { timeout: POLL_TIMEOUT, ..Config::default() };
                self.client.insert(Client::connect(self.config.endpoint.clone(), config)?).clone()
            }
        };
        let poll = JobOperation::Poll { worker: self.config.worker, abilities: self.config.abilities.clone() };
        if let Some(JobOutcome::Offer(Some(offer))) = client.job_operation(poll, Duration::ZERO)?
            && !self.is_stopped.load(Ordering::Relaxed)
        {
            self.spawn(client.endpoint(), *offer);
        }
        Ok(())
    }

    /// If anything fails before the claim, the master offers the task again.
    fn spawn(&mut self, endpoint: Endpoint, offer: TaskOffer) {
        let config = Arc::clone(&self.config);
        let is_stopped = Arc::clone(&self.is_stopped);
        let job = offer.id.job;
        let turn =
            self.tasks.iter().find(|task| task.job == job).map_or_else(Arc::default, |task| Arc::clone(&task.turn));
        let its_turn = Arc::clone(&turn);
        let run = move || match Attempt::claim(endpoint, config.worker, offer, is_stopped) {
            Ok(attempt) => attempt.run(|| execute(&attempt, &config, &its_turn)),
            Err(error) => tracing::debug!(%error, "cannot claim a task"),
        };
        match thread::Builder::new().name("citius-task".to_owned()).stack_size(STACK_BYTES).spawn(run) {
            Ok(thread) => self.tasks.push(RunningTask { job, turn, thread }),
            Err(error) => tracing::warn!(%error, "cannot start a thread for a task"),
        }
    }
}

fn execute(attempt: &Attempt, config: &ExecutorConfig, turn: &Mutex<()>) -> Result<(), Error> {
    match attempt.job.kind {
        JobKind::Load => cache::load(attempt, turn),
        JobKind::Free | JobKind::Expire(TtlAction::Free) => cache::free(attempt),
        JobKind::Expire(TtlAction::Delete) => cache::delete_expired(attempt),
        JobKind::Persist => cache::persist(attempt),
        JobKind::Copy | JobKind::Move if attempt.task.is_final(&attempt.job) => transfer::finish(attempt),
        JobKind::Copy | JobKind::Move => transfer::run(attempt),
        JobKind::Recompute(record) => (config.recompute)(attempt, record),
    }
}
