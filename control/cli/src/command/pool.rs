//! A thread pool that processes the files of a command while they are listed, and collects the failures.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::{counted, eprint_line, human_bytes, json_line};
use citius_api::cache::Report;
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread;

/// Results of all tasks of a command.
#[derive(Default)]
pub(crate) struct Summary {
    /// Number of successful tasks.
    pub(crate) succeeded: u64,
    /// The first [`FAILURES_MAX`] failures.
    pub(crate) failures: Vec<CliError>,
    /// Number of failed tasks.
    pub(crate) failed: u64,
    /// Bytes that were processed.
    pub(crate) bytes: u64,
    /// Whether there were more tasks, which were not tried because nothing answered.
    pub(crate) is_cut_short: bool,
}

/// Maximum number of failures to report.
const FAILURES_MAX: usize = 20;

impl Summary {
    /// Adds the result of a task.
    pub(crate) fn add(&mut self, result: Result<(), CliError>) {
        match result {
            Ok(()) => self.succeeded += 1,
            Err(error) => {
                self.failed += 1;
                if self.failures.len() < FAILURES_MAX {
                    self.failures.push(error);
                }
            }
        }
    }

    /// Adds the results of further tasks.
    pub(crate) fn merge(&mut self, other: Self) {
        self.succeeded += other.succeeded;
        self.failed += other.failed;
        self.bytes += other.bytes;
        self.is_cut_short |= other.is_cut_short;
        self.failures.extend(other.failures);
        self.failures.truncate(FAILURES_MAX);
    }

    /// Adds the results of an operation on many files.
    pub(crate) fn with(mut self, report: Report) -> Self {
        self.succeeded += report.files;
        self.failed += report.failed;
        self.bytes += report.bytes;
        self.is_cut_short |= report.is_cut_short;
        self.failures.extend(report.errors.into_iter().map(CliError::from));
        self.failures.truncate(FAILURES_MAX);
        self
    }

    /// Prints the summary, and returns an error if any task failed. `verb` is a past participle such as `copied`.
    pub(crate) fn finish(mut self, global: &GlobalArgs, verb: &str) -> Result<(), CliError> {
        if global.json {
            let summary = json!({ "files": self.succeeded, "failed": self.failed, "bytes": self.bytes });
            json_line(&mut std::io::stdout().lock(), &summary)?;
        } else if !global.quiet && (self.succeeded > 0 || self.failed == 0) {
            eprint_line!("{verb} {} ({})", counted(self.succeeded, "file"), human_bytes(self.bytes));
        }
        match self.failures.pop() {
            None => Ok(()),
            Some(only) if self.succeeded == 0 && self.failed == 1 && !self.is_cut_short => Err(only),
            Some(last) => {
                self.failures.push(last);
                let rest = if self.is_cut_short { "; the others were not tried, because nothing answers" } else { "" };
                let message = format!("{} {verb}, {} failed{rest}", counted(self.succeeded, "file"), self.failed);
                let is_outage = self.succeeded == 0 && self.failures.iter().any(CliError::is_unavailable);
                let error = if is_outage { CliError::unavailable(message) } else { CliError::partial(message) };
                Err(error.with_previous(self.failures))
            }
        }
    }
}

/// Queue of the tasks, and of errors that prevented a task.
pub(crate) struct TaskSender<'a, Task> {
    queue: SyncSender<Result<Task, CliError>>,
    is_stopped: &'a AtomicBool,
}

impl<Task> TaskSender<'_, Task> {
    /// Adds a task, or an error.
    ///
    /// # Errors
    /// If no more tasks are processed.
    pub(crate) fn send(&self, task: Result<Task, CliError>) -> Result<(), CliError> {
        let stopped = || CliError::unavailable("stopped, because nothing answers");
        if self.is_stopped.load(Ordering::Relaxed) {
            return Err(stopped());
        }
        self.queue.send(task).map_err(|_| stopped())
    }
}

/// Runs `process` on `threads` threads for each task that `produce` sends. `produce` runs on the calling thread. A task
/// can consist of several files, with a result for each.
///
/// After a task has waited for an answer until its timeout, the remaining ones are dropped: each would wait as long.
pub(crate) fn run<Task: Send>(
    threads: u16,
    produce: impl FnOnce(&TaskSender<'_, Task>) -> Result<(), CliError>,
    process: impl Fn(Task) -> Vec<Result<(), CliError>> + Sync,
) -> Summary {
    let is_stopped = AtomicBool::new(false);
    let has_dropped = AtomicBool::new(false);
    let (queue, receiver) = sync_channel::<Result<Task, CliError>>(usize::from(threads) * 4);
    let sender = TaskSender { queue, is_stopped: &is_stopped };
    let receiver = Mutex::new(receiver);
    let summary = Mutex::new(Summary::default());
    let add = |result| summary.lock().unwrap_or_else(PoisonError::into_inner).add(result);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(task) = next(&receiver) {
                    if is_stopped.load(Ordering::Relaxed) {
                        has_dropped.store(true, Ordering::Relaxed);
                        continue;
                    }
                    let results = task.map_or_else(|error| vec![Err(error)], &process);
                    if results.iter().flat_map(|result| result.as_ref().err()).any(CliError::is_unavailable) {
                        is_stopped.store(true, Ordering::Relaxed);
                    }
                    results.into_iter().for_each(add);
                }
            });
        }
        let produced = produce(&sender);
        drop(sender);
        match produced {
            Err(_) if is_stopped.load(Ordering::Relaxed) => has_dropped.store(true, Ordering::Relaxed),
            Err(error) => add(Err(error)),
            Ok(()) => {}
        }
    });
    let summary = summary.into_inner().unwrap_or_else(PoisonError::into_inner);
    Summary { is_cut_short: has_dropped.into_inner(), ..summary }
}

fn next<Task>(receiver: &Mutex<Receiver<Task>>) -> Option<Task> {
    receiver.lock().unwrap_or_else(PoisonError::into_inner).recv().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const QUIET: GlobalArgs = GlobalArgs {
        act_for: None,
        tls: citius_client::TlsMode::Auto,
        home: None,
        master: None,
        token_file: None,
        json: false,
        quiet: true,
        literal: false,
        timeout: Duration::ZERO,
        has_timeout: false,
    };

    /// Regression: each of 50,000 files waited for its own timeout when the server had died. Later, those that were not
    /// tried were not mentioned if they had been listed before.
    #[test]
    fn stops_when_nothing_answers_and_says_that_there_were_more() {
        for count in [3, 1000] {
            let tried = Mutex::new(0);
            let summary = run(
                1,
                |tasks| (0..count).try_for_each(|i| tasks.send(Ok(i))),
                |_| {
                    *tried.lock().unwrap() += 1;
                    vec![Err(CliError::unavailable("no answer"))]
                },
            );
            assert_eq!((*tried.lock().unwrap(), summary.succeeded, summary.failed), (1, 0, 1));
            let said = summary.finish(&QUIET, "copied").unwrap_err();
            assert!(said.message().contains("the others were not tried"), "{}", said.message());
            assert!(said.is_unavailable(), "nothing was copied, so the result is not partial");
        }
    }

    #[test]
    fn processes_each_task_once_and_counts_failures() {
        let seen = Mutex::new(Vec::new());
        let summary = run(
            3,
            |tasks| {
                (0..1000).for_each(|i| tasks.send(Ok(i)).unwrap());
                tasks.send(Err(CliError::failure("not found"))).unwrap();
                Ok(())
            },
            |i| {
                seen.lock().unwrap().push(i);
                vec![if i % 10 == 0 { Err(CliError::failure(i.to_string())) } else { Ok(()) }]
            },
        );
        let mut seen = seen.into_inner().unwrap();
        seen.sort_unstable();
        assert!(seen.into_iter().eq(0..1000));
        assert_eq!((summary.succeeded, summary.failed, summary.failures.len()), (900, 101, FAILURES_MAX));
        assert_eq!(summary.finish(&QUIET, "copied").unwrap_err().code(), 7);
    }
}
