//! Counts the calls of a program, for `citius top` and the metrics. Every interface is built on this client, so this
//! covers them all.
//!
//! A call adds to atomic counters (`counts`). Once a second the session's poll takes them to the leader; a client that
//! has no other reason to poll does so only if it has made calls.

pub(crate) mod counts;

use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::namespace::path_of;
use crate::read::file::FileState;
use citius_rpc::{Spent, measure};
use citius_wire::{
    AccessOperation, AccessOutcome, ActivityInfo, ActivityReport, CallKind, NameChange, NamespacePath, Operation, split,
};
use core::sync::atomic::Ordering::Relaxed;
use core::time::Duration;
use counts::{Bytes, Counts, DirectoryKey};
use futures::FutureExt as _;
use std::sync::Arc;
use std::time::Instant;

pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a process that ends should wait for the master to take its last report.
pub const LAST_REPORT_TIMEOUT: Duration = Duration::from_millis(200);

/// Makes the reports of one client. It outlives the client by one report.
pub(crate) struct Reporter {
    counts: Arc<Counts>,
    /// The name of the client, and the name that it shares with other runs of its program.
    names: [String; 2],
    has_reported: bool,
    pub(crate) due: Instant,
}

impl Reporter {
    /// Takes the calls since the last report, if there were any.
    pub(crate) fn take(&mut self, is_last: bool) -> Option<Box<ActivityReport>> {
        let (directories, latencies) = self.counts.take();
        if directories.is_empty() && latencies.is_empty() {
            return None;
        }
        // A loop in a shell starts hundreds of processes a second. Each alone would be too light to be listed.
        let is_brief = !core::mem::replace(&mut self.has_reported, true) && is_last;
        Some(Box::new(ActivityReport { client: self.names[usize::from(is_brief)].clone(), directories, latencies }))
    }

    pub(crate) fn has_client(&self) -> bool {
        Arc::strong_count(&self.counts) > 1
    }
}

impl AsyncClient {
    /// The heaviest users, clients, mounts and directories of the last seconds. Only superusers get the calls of
    /// others.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn activity(&self) -> Result<ActivityInfo, Error> {
        match self.operate_access(AccessOperation::Activity).await? {
            Some(AccessOutcome::Activity(info)) => Ok(*info),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Reports the latest calls and the counts of `meter` now, which are otherwise lost if the process ends within a
    /// second. Waits for the master for at most `timeout`, and ignores its errors.
    pub async fn report_now(&self, meter: Option<&crate::TrafficMeter>, timeout: Duration) {
        self.0.session.report_now(meter, timeout).await;
    }
}

impl ClientInner {
    /// The counters, which the first call creates. `None` if counting is turned off.
    #[inline]
    fn counts(&self) -> Option<&Counts> {
        self.config.counts_calls.then(|| &**self.counts.get_or_init(|| self.start_counting()))
    }

    #[cold]
    fn start_counting(&self) -> Arc<Counts> {
        let counts = Arc::new(Counts::new());
        let program = std::fs::read_to_string("/proc/self/comm").unwrap_or_default();
        let (program, host) = (program.trim_end(), &self.host);
        let names = match (&self.config.key_name, self.config.forwarded_for) {
            (Some(key), _) => [(); 2].map(|()| format!("key {key}")),
            (None, Some(address)) => [(); 2].map(|()| address.to_string()),
            (None, None) => [format!("{program}[{}]@{host}", std::process::id()), format!("{program}@{host}")],
        };
        let due = self.config.runtime.now() + REPORT_INTERVAL;
        self.session.keep_reporting(Reporter { counts: Arc::clone(&counts), names, has_reported: false, due });
        counts
    }

    /// Runs a call, and measures it.
    pub(crate) fn timed<F: Future + Unpin>(&self, call: F) -> impl Future<Output = (F::Output, Spent)> + use<F> {
        if self.config.counts_calls {
            measure(self.config.runtime, call).left_future()
        } else {
            call.map(|output| (output, Spent::default())).right_future()
        }
    }

    /// Counts a call on a name, in its directory.
    pub(crate) fn count_at(&self, kind: CallKind, path: &str, spent: Spent) {
        self.count(kind, split(path).0, spent, Bytes::default());
    }

    pub(crate) fn count_listing(&self, directory: &NamespacePath, spent: Spent) {
        self.count(CallKind::List, directory.as_str(), spent, Bytes::default());
    }

    pub(crate) fn count_write(&self, path: &NamespacePath, spent: Spent, length: usize) {
        let bytes = Bytes { written: length as u64, ..Bytes::default() };
        self.count(CallKind::Write, split(path.as_str()).0, spent, bytes);
    }

    fn count(&self, kind: CallKind, directory: &str, spent: Spent, bytes: Bytes) {
        self.counts().inspect(|counts| counts.count(kind, (&DirectoryKey::of(directory), directory), spent, bytes));
    }

    /// Counts an operation of the master, if it is one that programs make on files.
    pub(crate) fn count_operation(&self, operation: &Operation, spent: Spent) {
        let kind = match operation {
            Operation::Stat { .. } => CallKind::Stat,
            Operation::Open { .. } => CallKind::Open,
            Operation::Create { .. } | Operation::Mkdir { .. } | Operation::Link(..) => CallKind::Create,
            Operation::Delete { .. } => CallKind::Delete,
            Operation::Rename { .. } | Operation::Exchange(..) => CallKind::Rename,
            Operation::Edit(edit) => match edit.change {
                NameChange::Mkdir { .. } => CallKind::Create,
                NameChange::Delete { .. } | NameChange::DeleteSeen(..) => CallKind::Delete,
                NameChange::Rename { .. } => CallKind::Rename,
            },
            Operation::SetAttributes { .. } | Operation::Object(_) => CallKind::Other,
            _ => return,
        };
        path_of(operation).inspect(|path| self.count_at(kind, path, spent));
    }
}

impl FileState {
    /// Runs a read and counts it. `length_of` gives the bytes in its result, or `None` if the caller has to read them
    /// in another way.
    pub(crate) async fn counted<F: Future + Unpin>(
        &self,
        read: F,
        length_of: fn(&F::Output) -> Option<usize>,
    ) -> F::Output {
        let (output, spent) = self.client.timed(read).await;
        match length_of(&output) {
            Some(length) => self.count_read(length, Some(spent)),
            None if spent.waits.store_us > 0 => self.count_read(0, Some(spent)),
            None => {}
        }
        output
    }

    /// Counts a read. `spent` is `None` for a short one from mapped memory.
    #[inline]
    pub(crate) fn count_read(&self, length: usize, spent: Option<Spent>) {
        let Some(counts) = self.client.counts() else { return };
        let (version, read) = (self.current(), length as u64);
        // A worker tells of all missed bytes of a block when it is mapped, and they are read only later.
        let taken = version.missed_bytes.try_update(Relaxed, Relaxed, |left| (left > 0).then(|| left - left.min(read)));
        let bytes = Bytes { read, missed: taken.unwrap_or(0).min(read), written: 0 };
        let key = (&version.directory, version.path.as_str());
        match spent {
            Some(spent) => counts.count(CallKind::Read, key, spent, bytes),
            None => counts.count_mapped(key, bytes),
        }
    }
}
