//! Decides which worker is offered which task, and keeps the progress of running attempts. No I/O.
//!
//! Nothing here is logged: a new leader learns it again from the next polls and reports.

use citius_wire::{
    ClientId, JobInfo, JobKind, JobState, LineageId, SharedLimit, Tally, TaskId, TaskOffer, Usage, WORKER_TASKS_MAX,
    WorkerId,
};
use hashbrown::HashMap;

use crate::state::{Job, State, Task, account_of};

/// How long a task that was offered to one worker is reserved for that worker.
const OFFER_MS: u64 = 1000;
/// An attempt that does not report for this long loses its task, even if its worker is in the ring.
const SILENCE_MS_MAX: u64 = 30_000;
/// The most tasks of one job that a worker runs at a time. With two, one task can list its files while the other
/// processes its own.
const TASKS_PER_WORKER_MAX: u16 = 2;
/// The most lineage commands that a worker runs at a time. They may take only half of its task slots, because a command
/// may submit a job and wait for it, and that job needs slots too.
const COMMANDS_PER_WORKER_MAX: u64 = WORKER_TASKS_MAX as u64 / 2;

#[derive(Default)]
pub(crate) struct TaskBoard {
    /// The worker to which each task is offered, and when the offer expires. The key is the task's id and the number of
    /// its earlier attempts.
    offers: HashMap<(TaskId, u32), (WorkerId, u64)>,
    /// The last report of each attempt, with its time.
    reports: HashMap<ClientId, (Tally, u64)>,
    /// The abilities, such as lineage runners, that each worker named in its last poll.
    abilities: HashMap<WorkerId, Vec<String>>,
}

impl TaskBoard {
    /// Chooses a task to offer to `worker`. It comes from the eligible job with the fewest running tasks, so that a
    /// large job does not hold up small ones.
    pub(crate) fn offer(
        &mut self,
        state: &State,
        worker: WorkerId,
        abilities: &[String],
        now_ms: u64,
    ) -> Option<TaskOffer> {
        if !state.workers().is_in_ring(worker) {
            return None;
        }
        self.abilities.insert(worker, abilities.to_vec());
        let has_room = |job: &&Job| {
            let held = job.tasks.iter().filter(|task| self.holder(task, now_ms) == Some(worker)).count();
            held < usize::from(job.spec.parallelism.clamp(1, TASKS_PER_WORKER_MAX))
        };
        let [tasks, commands] =
            [SharedLimit::Tasks, SharedLimit::LineageCommands].map(|limit| self.usage(state, limit, worker, now_ms));
        let has_share = |job: &Job, limit, (size, usage): &(u64, Usage)| {
            state.job_owner(job.id).and_then(|owner| state.users().get(owner)).is_none_or(|user| {
                let share = usage.share(limit, *size, user.account());
                share.used < share.allowance(user)
            })
        };
        let may_start = |job: &Job| {
            has_share(job, SharedLimit::Tasks, &tasks)
                && match job.spec.kind {
                    JobKind::Recompute(id) => {
                        commands.1.total() < COMMANDS_PER_WORKER_MAX
                            && has_share(job, SharedLimit::LineageCommands, &commands)
                            && !state.lineage().is_blocked(LineageId(id))
                    }
                    _ => true,
                }
        };
        let is_due = |job: &Job, task: &Task| {
            task.due_ms <= now_ms
                && self.holder(task, now_ms).is_none()
                && (job.tasks.len() == 1 || !task.spec.is_final(&job.spec))
        };
        let (job, task) = state
            .jobs()
            .active()
            .filter(|job| self.can_run(worker, job))
            .filter(has_room)
            .filter_map(|job| Some((job, job.tasks.iter().find(|task| is_due(job, task))?)))
            .filter(|(job, _)| may_start(job))
            .min_by_key(|(job, _)| job.attempts().count())?;
        self.offers.insert((task.id, task.spec.retries), (worker, now_ms + OFFER_MS));
        Some(TaskOffer { owner: state.job_owner(job.id).map(str::to_owned), id: task.id, job: job.spec.clone() })
    }

    /// The size and the usage of [`SharedLimit::Tasks`] or [`SharedLimit::LineageCommands`] on a worker.
    pub(crate) fn usage(&self, state: &State, limit: SharedLimit, worker: WorkerId, now_ms: u64) -> (u64, Usage) {
        let is_of_all = limit == SharedLimit::Tasks;
        let jobs = state.jobs().active().filter(|job| is_of_all || matches!(job.spec.kind, JobKind::Recompute(_)));
        let held = jobs.flat_map(|job| &job.tasks).filter(|task| self.holder(task, now_ms) == Some(worker));
        let size = if is_of_all { WORKER_TASKS_MAX as u64 } else { COMMANDS_PER_WORKER_MAX };
        (size, held.map(|task| (account_of(state.job_owner(task.id.job)), 1)).collect())
    }

    pub(crate) fn record(&mut self, client: ClientId, tally: Tally, now_ms: u64) {
        self.reports.insert(client, (tally, now_ms));
    }

    /// A job with the progress of its running attempts.
    pub(crate) fn info(&self, state: &State, job: &Job) -> JobInfo {
        let mut info = job.info();
        for (tally, _) in job.attempts().filter_map(|(_, attempt)| self.reports.get(&attempt.client)) {
            info.tally.add(tally);
        }
        info.lacks_worker = info.state == JobState::Waiting
            && !state.workers().ring().members.iter().any(|member| self.can_run(member.worker, job));
        info
    }

    /// Whether any worker in the ring has this ability. Returns `None` if that is not known yet, because no worker has
    /// reported the ability, and either the ring is empty or some workers have not polled.
    pub(crate) fn has_ability(&self, state: &State, ability: &str) -> Option<bool> {
        let known: Vec<_> =
            state.workers().ring().members.iter().map(|member| self.abilities.get(&member.worker)).collect();
        let has_it = known.iter().flatten().any(|abilities| abilities.iter().any(|offered| offered == ability));
        (has_it || !known.is_empty() && !known.contains(&None)).then_some(has_it)
    }

    /// Forgets expired offers, departed workers and finished attempts. Returns the running attempts that have not
    /// reported for `SILENCE_MS_MAX`.
    pub(crate) fn sweep(&mut self, state: &State, now_ms: u64) -> Vec<(TaskId, ClientId)> {
        self.offers.retain(|_, (_, until_ms)| now_ms < *until_ms);
        self.abilities.retain(|worker, _| state.workers().is_in_ring(*worker));
        let mut before = std::mem::take(&mut self.reports);
        let mut silent = Vec::new();
        for (task, attempt) in state.jobs().active().flat_map(Job::attempts) {
            let (tally, reported_ms) = before.remove(&attempt.client).unwrap_or_else(|| (Tally::default(), now_ms));
            if now_ms >= reported_ms + SILENCE_MS_MAX {
                silent.push((task, attempt.client));
            }
            self.record(attempt.client, tally, reported_ms);
        }
        silent
    }

    /// The worker that runs a task, or is about to claim it.
    fn holder(&self, task: &Task, now_ms: u64) -> Option<WorkerId> {
        let offer = self.offers.get(&(task.id, task.spec.retries)).filter(|(_, until_ms)| now_ms < *until_ms);
        task.attempt.map(|attempt| attempt.worker).or(offer.map(|(worker, _)| *worker))
    }

    fn can_run(&self, worker: WorkerId, job: &Job) -> bool {
        self.abilities.get(&worker).is_some_and(|has| job.spec.ability.iter().all(|needed| has.contains(needed)))
    }
}
