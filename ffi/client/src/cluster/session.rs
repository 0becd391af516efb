//! The client's session: one background task renews its claims and its metadata leases, and brings their recalls.
//!
//! No call waits for that task. It polls about three times a second while the client uses metadata leases or has a
//! write lease, and otherwise only when a claim or a report of calls is due. It ends when it has nothing to renew or to
//! report. A report also names the workers that reads pass by: they may still send heartbeats, so only clients can tell
//! the master.

use super::fallback::Fallback;
use crate::activity::meter::TrafficMeter;
use crate::activity::{REPORT_INTERVAL, Reporter};
use crate::error::Error;
use crate::exit::ExitCheck;
use crate::metadata::MetadataCache;
use citius_rpc::{Backoff, Deadline, Masters, Runtime, race};
use citius_wire::{
    ActivityReport, Batch, Claim, HoldId, Operation, Outcome, Poll, Polled, RECALL_POLL_INTERVAL, Report, SESSION_TERM,
    Serial, Standing, Status,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// How many times a claim is renewed within its timeout.
const RENEWALS_PER_TIMEOUT: u32 = 4;
/// How long the closes of scratch files are collected. A closed file stays protected from eviction for about this long.
const RELEASE_INTERVAL: Duration = Duration::from_millis(20);
/// The longest that the task sleeps, so that it ends soon after the last claim.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Limit for the claims of one poll, and for its released holds. The others follow in the next one.
const POLLED_MAX: usize = 10_000;
/// A poll waits long enough to find the successor of a leader that has gone silent.
const POLL_TIMEOUT: Duration = Duration::from_secs(4);
/// The backoff after a failed poll.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), RECALL_POLL_INTERVAL);

/// The session of one client. Its task outlives the client for as long as the master may wait for an acknowledgement.
pub(crate) struct Session {
    masters: Arc<Masters>,
    fallback: Arc<Fallback>,
    metadata: Arc<Mutex<MetadataCache>>,
    runtime: &'static dyn Runtime,
    /// Lock order: this is locked before `metadata`.
    table: Mutex<Table>,
    woken: Notify,
    answered: Notify,
    /// Sends the last report if the process exits first.
    pub(crate) at_exit: OnceLock<ExitCheck>,
}

#[derive(Default)]
struct Table {
    rows: BTreeMap<u64, Row>,
    last_number: u64,
    /// The holds whose release is still to be sent, and the time to send them.
    released: Option<(Vec<HoldId>, Instant)>,
    reporter: Option<Reporter>,
    /// The meter whose counts the next poll takes. They add up there while an earlier poll hangs.
    due_meter: Option<Arc<TrafficMeter>>,
    /// The report for the next poll.
    report: Report,
    task: Task,
}

struct Row {
    claim: Claim,
    interval: Duration,
    /// When the claim must be renewed; `None` once it has ended.
    due: Option<Instant>,
    /// The master's last answer, and when that poll was sent.
    answer: Option<(Standing, Instant)>,
}

#[derive(Clone, Copy, Default)]
enum Task {
    #[default]
    None,
    /// It looks at the table again before it sleeps or ends.
    Busy,
    Sleeping(Instant),
}

/// A claim that is renewed until this is dropped.
pub struct KeptClaim {
    session: Arc<Session>,
    number: u64,
}

impl Session {
    pub(crate) fn new(
        masters: Arc<Masters>,
        fallback: Arc<Fallback>,
        metadata: Arc<Mutex<MetadataCache>>,
        runtime: &'static dyn Runtime,
    ) -> Arc<Self> {
        let (woken, answered, at_exit) = Default::default();
        Arc::new(Self { masters, fallback, metadata, runtime, table: Mutex::default(), woken, answered, at_exit })
    }

    /// Starts to renew a claim that the master has just granted for `timeout`.
    ///
    /// # Errors
    /// `Unavailable` if no task can be started.
    pub(crate) fn keep(self: &Arc<Self>, claim: Claim, timeout: Duration) -> Result<KeptClaim, Error> {
        let interval = (timeout / RENEWALS_PER_TIMEOUT).max(RELEASE_INTERVAL);
        let due = self.runtime.now() + if let Claim::Trees(_) = claim { Duration::ZERO } else { interval };
        let mut table = self.table.lock();
        self.run_by(&mut table, due)?;
        table.last_number += 1;
        let number = table.last_number;
        table.rows.insert(number, Row { claim, interval, due: Some(due), answer: None });
        Ok(KeptClaim { session: Arc::clone(self), number })
    }

    /// Starts to poll for recalls of metadata leases. The cache may be used only while polls succeed, so if the task
    /// cannot start, every call asks the master.
    pub(crate) fn poll_for_leases(self: &Arc<Self>) {
        if self.run_by(&mut self.table.lock(), self.runtime.now()).is_err() {
            self.metadata.lock().on_failed_poll(self.runtime.lease_time());
        }
    }

    /// Starts to report the client's calls. If the task cannot start, they are not reported.
    pub(crate) fn keep_reporting(self: &Arc<Self>, reporter: Reporter) {
        let mut table = self.table.lock();
        let due = table.reporter.insert(reporter).due;
        drop(self.run_by(&mut table, due));
    }

    /// Has the next poll take the counts of a meter, and sends that soon.
    pub(crate) fn report_traffic(self: &Arc<Self>, meter: Arc<TrafficMeter>) {
        self.table.lock().due_meter = Some(meter);
        self.report(|_| ());
    }

    /// See [`AsyncClient::report_now`](crate::AsyncClient::report_now).
    pub(crate) async fn report_now(&self, meter: Option<&TrafficMeter>, timeout: Duration) {
        let activity = self.table.lock().reporter.as_mut().and_then(|reporter| self.take_report(reporter, true));
        let report = Report { activity, traffic: meter.and_then(TrafficMeter::take), ..Report::default() };
        if report != Report::default() {
            let deadline = Deadline::on(self.runtime, timeout);
            let batch = batch_of(Poll { report, ..Poll::default() });
            drop(deadline.timeout(self.masters.send_once(&batch, deadline)).await);
        }
    }

    /// While the masters are away, calls go unreported, and no poll waits for them.
    fn take_report(&self, reporter: &mut Reporter, is_last: bool) -> Option<Box<ActivityReport>> {
        reporter.take(is_last).filter(|_| self.fallback.standby().is_none())
    }

    fn due_report(&self, table: &mut Table, now: Instant) -> Option<Box<ActivityReport>> {
        let mut reporter = table.reporter.take_if(|reporter| reporter.due <= now)?;
        let is_last = !reporter.has_client();
        let report = self.take_report(&mut reporter, is_last);
        reporter.due = now + REPORT_INTERVAL;
        table.reporter = (!is_last).then_some(reporter);
        report
    }

    /// Adds to the report of the next poll, and sends that soon. Without a task, it is lost.
    pub(crate) fn report(self: &Arc<Self>, add: impl FnOnce(&mut Report)) {
        let mut table = self.table.lock();
        add(&mut table.report);
        drop(self.run_by(&mut table, self.runtime.now()));
    }

    /// Makes sure that the task looks at the table no later than `due`.
    fn run_by(self: &Arc<Self>, table: &mut Table, due: Instant) -> Result<(), Error> {
        match table.task {
            Task::None => self.runtime.spawn(Box::pin(Arc::clone(self).run())).map_err(|error| {
                Error::new(Status::Unavailable, format!("cannot start a thread to renew leases: {error}"))
            })?,
            Task::Sleeping(until) if due < until => self.woken.notify_one(),
            Task::Sleeping(_) | Task::Busy => return Ok(()),
        }
        table.task = Task::Busy;
        Ok(())
    }

    async fn run(self: Arc<Self>) {
        let mut backoff = POLL_BACKOFF;
        loop {
            let sent_at = self.runtime.lease_time();
            let (poll, numbers) = match self.next_poll(sent_at) {
                Ok(next) => next,
                Err(None) => return,
                Err(Some(until)) => {
                    race(self.woken.notified(), self.runtime.sleep_until(until)).await;
                    continue;
                }
            };
            let leases = poll.leases;
            let Some(Polled { recalls, standings }) = self.send(poll).await else {
                self.metadata.lock().on_failed_poll(self.runtime.lease_time());
                self.runtime.sleep(backoff.next_pause(self.runtime)).await;
                continue;
            };
            backoff = POLL_BACKOFF;
            if let Some(leases) = leases {
                self.metadata.lock().on_recalls(leases, sent_at..self.runtime.lease_time(), recalls);
            }
            self.note_standings(numbers.into_iter().zip(standings), sent_at);
            // The next poll acknowledges the recalls.
            let unhandled = self.metadata.lock().watches.unhandled();
            if let Some(handled) = unhandled {
                race(handled, self.runtime.sleep(RECALL_POLL_INTERVAL)).await;
            }
        }
    }

    fn note_standings(&self, standings: impl Iterator<Item = (u64, Standing)>, sent_at: Instant) {
        let mut table = self.table.lock();
        for (number, standing) in standings {
            table.rows.entry(number).and_modify(|row| row.note_answer(standing, sent_at, self.runtime.now()));
        }
        self.answered.notify_waiters();
    }

    /// Returns the poll to send now, with the rows of its claims. If none is due, the error is the time until which the
    /// task sleeps, or `None` if it ends.
    fn next_poll(&self, sent_at: Instant) -> Result<(Poll, Vec<u64>), Option<Instant>> {
        let now = self.runtime.now();
        let mut table = self.table.lock();
        let leases = self.metadata.lock().next_poll(sent_at);
        let due = table.rows.iter().filter(|(_, row)| row.due.is_some_and(|due| due <= now)).take(POLLED_MAX);
        let (numbers, claims): (Vec<_>, Vec<_>) = due.map(|(number, row)| (*number, row.claim.clone())).unzip();
        let (mut released, release_at) = table.released.take_if(|(_, at)| *at <= now).unwrap_or((Vec::new(), now));
        if released.len() > POLLED_MAX {
            table.released = Some((released.split_off(POLLED_MAX), release_at));
        }
        let traffic = table.due_meter.take().and_then(|meter| meter.take());
        let report =
            Report { activity: self.due_report(&mut table, now), traffic, ..core::mem::take(&mut table.report) };
        if leases.is_none() && claims.is_empty() && released.is_empty() && report == Report::default() {
            let dues = table.rows.values().filter_map(|row| row.due).chain(table.released.iter().map(|(_, at)| *at));
            let dues = dues.chain(table.reporter.iter().map(|reporter| reporter.due));
            let until = dues.min().map(|due| due.min(now + SLEEP_MAX));
            table.task = until.map_or(Task::None, Task::Sleeping);
            return Err(until);
        }
        table.task = Task::Busy;
        let expects_recall = claims.iter().any(|claim| matches!(claim, Claim::Trees(_)));
        let can_wait = leases.map_or(expects_recall, |(_, can_wait)| can_wait) && claims.len() < POLLED_MAX;
        Ok((Poll { leases: leases.map(|(leases, _)| leases), claims, released, can_wait, report }, numbers))
    }

    /// Sends a poll once. If it fails, its report and its releases are lost, and those holds expire by themselves.
    async fn send(&self, poll: Poll) -> Option<Polled> {
        let deadline = Deadline::on(self.runtime, POLL_TIMEOUT);
        let watch_leases = async {
            self.runtime.sleep(SESSION_TERM).await;
            loop {
                self.metadata.lock().on_failed_poll(self.runtime.lease_time());
                self.runtime.sleep(RECALL_POLL_INTERVAL).await;
            }
        };
        let leases = poll.leases.map(|_| Poll { leases: poll.leases, can_wait: poll.can_wait, ..Poll::default() });
        let from_masters = async { self.masters.send_once(&batch_of(poll), deadline).await.ok() };
        let call = async {
            // A standby grants leases in mounts that never change. Claims must wait for a master. Hedging the poll also
            // finds a silent leader while the cache still answers, which shortens the pause of the first read.
            let Some(leases) = leases else { return from_masters.await };
            self.fallback.hedge(&batch_of(leases), deadline, from_masters, |reply| Some(reply.ok()?.results)).await
        };
        match race(call, watch_leases).await?.pop()? {
            Ok(Outcome::Polled(polled)) => Some(*polled),
            _ => None,
        }
    }
}

fn batch_of(poll: Poll) -> Batch {
    Batch { first: Serial(0), operations: vec![Operation::Poll(Box::new(poll))] }
}

impl Row {
    /// A write lease is part of every poll until it is recalled, because the recall comes as the answer to one.
    fn note_answer(&mut self, standing: Standing, sent_at: Instant, now: Instant) {
        self.due = match (&standing, &self.claim) {
            (Standing::Ended(_), _) => None,
            (Standing::Held, Claim::Trees(_)) => Some(now),
            _ => Some(now + self.interval),
        };
        self.answer = Some((standing, sent_at));
    }
}

impl KeptClaim {
    /// The master's answer to the last renewal, and the [lease time](Runtime::lease_time) at which that was sent. Failing
    /// to reach the master does not end a claim. Only a reply of the master can.
    pub fn standing(&self) -> Option<(Standing, Instant)> {
        self.session.table.lock().rows[&self.number].answer.clone()
    }

    /// Waits until the master has answered a poll.
    pub fn next_answer(&self) -> impl Future<Output = ()> {
        self.session.answered.notified()
    }

    /// Why the claim was lost, if it was.
    pub(crate) fn lost(&self) -> Option<Error> {
        if let (Standing::Ended(reason), _) = self.standing()? { Some(reason.into()) } else { None }
    }
}

impl Drop for KeptClaim {
    fn drop(&mut self) {
        let session = &self.session;
        let mut table = session.table.lock();
        if let Some(Row { claim: Claim::Hold(id), .. }) = table.rows.remove(&self.number) {
            let due = session.runtime.now() + RELEASE_INTERVAL;
            table.released.get_or_insert((Vec::new(), due)).0.push(id);
            // Without a task, the hold expires by itself.
            drop(session.run_by(&mut table, due));
        }
    }
}
