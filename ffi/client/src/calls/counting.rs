//! Measures calls, and adds them to the counts that the session reports; see `activity`.

use crate::activity::counts::{Bytes, Counts, DirectoryKey};
use crate::activity::meter::TrafficMeter;
use crate::activity::{REPORT_INTERVAL, Reporter};
use crate::client::{AsyncClient, ClientInner};
use crate::paths::path_of;
use citius_rpc::{Spent, measure};
use citius_wire::{CallKind, NameChange, NamespacePath, Operation, split};
use core::time::Duration;
use futures::FutureExt as _;
use std::sync::Arc;

impl AsyncClient {
    /// Reports the latest calls and the counts of `meter` now, which are otherwise lost if the process ends within a
    /// second. Waits for the master for at most `timeout`, and ignores its errors.
    pub async fn report_now(&self, meter: Option<&TrafficMeter>, timeout: Duration) {
        self.0.session.report_now(meter, timeout).await;
    }
}

impl TrafficMeter {
    /// Has a poll of the client's session take the counts every second, and never returns. Calls `prepare` before each.
    pub async fn keep_reporting(self: &Arc<Self>, client: &AsyncClient, prepare: impl Fn()) {
        loop {
            client.config().runtime.sleep(REPORT_INTERVAL).await;
            prepare();
            client.0.session.report_traffic(Arc::clone(self));
        }
    }
}

impl ClientInner {
    /// The counters, which the first call creates. `None` if counting is turned off.
    #[inline]
    pub(crate) fn counts(&self) -> Option<&Counts> {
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
