//! The traffic, URLs and stuck queues that S3 endpoints and POSIX mounts report. This module does no I/O, and takes the
//! time as an argument.

use std::collections::BTreeMap;

use citius_wire::{
    ClientId, Failure, Interface, InterfaceTraffic, LimitUse, NAME_BYTES_MAX, SharedLimit, Status, StuckQueue, Usage,
    WORKERS_MAX, is_at_or_below,
};

use crate::callers::{Principal, Viewer};
use crate::view::BoundedLru;

/// How long the report of an S3 endpoint or a POSIX mount stays valid. After that, its URLs, its disk usage and its
/// stuck queues are no longer shown.
const REPORT_TIMEOUT_MS: u64 = 5000;
const SPOOL_HOLDERS_MAX: usize = 4096;
/// Limits for the stuck queues of all mounts and of one, and for the characters that describe a queue.
const STUCK_MOUNTS_MAX: usize = 256;
const STUCK_QUEUES_MAX: usize = 16;
const STUCK_TEXT_MAX: usize = 2048;

/// The last report of a POSIX mount that cannot send its write-back queue.
struct StuckMount {
    user: String,
    queues: Vec<StuckQueue>,
    reported_ms: u64,
}

pub(crate) struct Interfaces {
    totals: [InterfaceTraffic; Interface::ALL.len()],
    /// The URLs being served, each with its last report and the time of that report.
    urls: BTreeMap<String, (InterfaceTraffic, u64)>,
    /// The last reported spool usage of each user or volume, with the time of the report. Spools are the local files in
    /// which POSIX mounts buffer writes.
    spools: BoundedLru<String, (LimitUse, u64), SPOOL_HOLDERS_MAX>,
    stuck_mounts: BoundedLru<ClientId, StuckMount, STUCK_MOUNTS_MAX>,
}

impl Default for Interfaces {
    fn default() -> Self {
        Self {
            totals: Interface::ALL.map(InterfaceTraffic::none),
            urls: BTreeMap::new(),
            spools: BoundedLru::default(),
            stuck_mounts: BoundedLru::default(),
        }
    }
}

impl Interfaces {
    pub(crate) fn record(&mut self, sender: &Principal, growth: &InterfaceTraffic, now_ms: u64) {
        let total = &mut self.totals[growth.interface as usize];
        total.requests = total.requests.saturating_add(growth.requests);
        total.failures = total.failures.saturating_add(growth.failures);
        total.read_bytes = total.read_bytes.saturating_add(growth.read_bytes);
        total.written_bytes = total.written_bytes.saturating_add(growth.written_bytes);
        total.reread_bytes = total.reread_bytes.saturating_add(growth.reread_bytes);
        self.urls.extend(growth.urls.iter().map(|url| (url.clone(), (growth.clone(), now_ms))));
        for reported in &growth.spool {
            // Any user can send a report and name anybody in it, so the label also shows the sender's authenticated
            // name and address.
            let holder = printable(&reported.user, NAME_BYTES_MAX);
            let user = format!("{holder} at {}@{}", sender.user.name, sender.peer.address);
            self.spools.put(user.clone(), (LimitUse { user, limit: LimitUse::SPOOL.to_owned(), ..*reported }, now_ms));
        }
        if self.urls.len() > WORKERS_MAX {
            self.forget_silent(now_ms);
        }
    }

    /// Replaces the stuck queues of a mount. Their failures get the sender's authenticated name and address.
    pub(crate) fn record_stuck(&mut self, sender: &Principal, queues: &[StuckQueue], now_ms: u64) {
        let (user, address) = (&sender.user.name, sender.peer.address);
        let describe = |StuckQueue { top, changes, failure }: &StuckQueue| {
            let top = printable(top, STUCK_TEXT_MAX);
            let (path, noun) =
                (if top.is_empty() { "/" } else { &top }, if *changes == 1 { "change" } else { "changes" });
            let text = format!(
                "the POSIX mount of {user}@{address} has not been able to send {changes} {noun} at or below {path} from its \
                 write-back queue, and keeps trying: {}",
                printable(&failure.message, STUCK_TEXT_MAX)
            );
            StuckQueue { top, changes: *changes, failure: Failure::new(Status::Busy, text) }
        };
        let queues: Vec<_> = queues.iter().take(STUCK_QUEUES_MAX).map(describe).collect();
        if queues.is_empty() {
            self.stuck_mounts.pop(&sender.client);
        } else {
            self.stuck_mounts.put(sender.client, StuckMount { user: user.clone(), queues, reported_ms: now_ms });
        }
    }

    /// The longest stuck queue that may have changes at or below a path. An ordinary user gets only those of its own
    /// mounts, so that it neither learns of other users' files nor can be held up by their reports.
    pub(crate) fn stuck_queue(&self, path: &str, viewer: Viewer<'_>, now_ms: u64) -> Option<Box<StuckQueue>> {
        let path = path.trim_end_matches('/');
        let queues = self.stuck_queues(now_ms).filter(|(user, _)| viewer.sees_all_of(user)).map(|(_, queue)| queue);
        let around = queues.filter(|queue| is_at_or_below(path, &queue.top) || is_at_or_below(&queue.top, path));
        around.max_by_key(|queue| queue.changes).cloned().map(Box::new)
    }

    pub(crate) fn stuck_changes(&self, now_ms: u64) -> u64 {
        self.stuck_queues(now_ms).fold(0, |sum, (_, queue)| queue.changes.saturating_add(sum))
    }

    /// A warning for each stuck queue.
    pub(crate) fn queue_warnings(&self, viewer: Viewer<'_>, now_ms: u64) -> impl Iterator<Item = String> {
        self.stuck_queues(now_ms).map(move |(user, queue)| {
            if viewer.sees_all_of(user) {
                queue.failure.message.clone()
            } else {
                format!("a POSIX mount cannot send its write-back queue {}", Viewer::HIDDEN)
            }
        })
    }

    /// The stuck queues that were reported recently, each with the user of its mount.
    fn stuck_queues(&self, now_ms: u64) -> impl Iterator<Item = (&str, &StuckQueue)> {
        let mounts = self.stuck_mounts.iter().map(|(_, mount)| mount);
        let recent = mounts.take_while(move |mount| now_ms < mount.reported_ms + REPORT_TIMEOUT_MS);
        recent.flat_map(|mount| mount.queues.iter().map(|queue| (mount.user.as_str(), queue)))
    }

    pub(crate) fn totals(&mut self, now_ms: u64) -> Vec<InterfaceTraffic> {
        self.forget_silent(now_ms);
        let mut totals = self.totals.to_vec();
        self.urls.iter().for_each(|(url, (report, _))| totals[report.interface as usize].urls.push(url.clone()));
        totals
    }

    /// Returns the disk space that POSIX mounts have recently reported for their spools, the local files that buffer
    /// writes.
    pub(crate) fn spool_uses(&self, now_ms: u64) -> Vec<LimitUse> {
        let recent = self
            .spools
            .iter()
            .map(|(_, report)| report)
            .take_while(|(_, reported_ms)| now_ms < reported_ms + REPORT_TIMEOUT_MS);
        recent.map(|(row, _)| row.clone()).collect()
    }

    /// Returns, for each S3 endpoint, the value of `limit` and how much of it each user is using. `limit` selects
    /// either concurrent mutating requests or buffered bytes.
    pub(crate) fn usages(&mut self, limit: SharedLimit, now_ms: u64) -> Vec<(u64, Usage)> {
        self.forget_silent(now_ms);
        let reported = self.urls.values().filter_map(|(report, _)| {
            if limit == SharedLimit::S3Changes { report.turns.clone() } else { report.buffers.clone() }
        });
        reported.map(|(size, held)| (size, Usage::from_iter(held))).collect()
    }

    fn forget_silent(&mut self, now_ms: u64) {
        self.urls.retain(|_, (_, reported_ms)| now_ms < *reported_ms + REPORT_TIMEOUT_MS);
    }
}

fn printable(reported: &str, characters_max: usize) -> String {
    reported.chars().filter(|char| !char.is_control()).take(characters_max).collect()
}
