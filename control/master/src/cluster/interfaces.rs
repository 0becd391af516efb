//! The traffic and the URLs that S3 endpoints and POSIX mounts report. This module does no I/O, and takes the time as
//! an argument.

use std::collections::BTreeMap;

use citius_wire::{Interface, InterfaceTraffic, LimitUse, NAME_BYTES_MAX, SharedLimit, Usage, WORKERS_MAX};

use crate::bounded::BoundedLru;
use crate::callers::Principal;

/// How long the report of an S3 endpoint or a POSIX mount stays valid. After that, its URLs and its disk usage are no
/// longer shown.
const URL_TIMEOUT_MS: u64 = 5000;
const SPOOL_HOLDERS_MAX: usize = 4096;

pub(crate) struct Interfaces {
    totals: [InterfaceTraffic; Interface::ALL.len()],
    /// The URLs being served, each with its last report and the time of that report.
    urls: BTreeMap<String, (InterfaceTraffic, u64)>,
    /// The last reported spool usage of each user or volume, with the time of the report. Spools are the local files in
    /// which POSIX mounts buffer writes.
    spools: BoundedLru<String, (LimitUse, u64), SPOOL_HOLDERS_MAX>,
}

impl Default for Interfaces {
    fn default() -> Self {
        Self {
            totals: Interface::ALL.map(InterfaceTraffic::none),
            urls: BTreeMap::new(),
            spools: BoundedLru::default(),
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
            let holder: String = reported.user.chars().filter(|char| !char.is_control()).take(NAME_BYTES_MAX).collect();
            let user = format!("{holder} at {}@{}", sender.user.name, sender.peer.address);
            self.spools.put(user.clone(), (LimitUse { user, limit: LimitUse::SPOOL.to_owned(), ..*reported }, now_ms));
        }
        if self.urls.len() > WORKERS_MAX {
            self.forget_silent(now_ms);
        }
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
            .take_while(|(_, reported_ms)| now_ms < reported_ms + URL_TIMEOUT_MS);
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
        self.urls.retain(|_, (_, reported_ms)| now_ms < *reported_ms + URL_TIMEOUT_MS);
    }
}
