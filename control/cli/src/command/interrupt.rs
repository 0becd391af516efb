//! Handles Ctrl-C during a copy or a job: incomplete files are removed, and the job is cancelled, before the process
//! exits.
//!
//! A writer holds a lease on its path until it aborts the write or the lease expires. If the command exited without
//! aborting, the next copy to the same path would be refused until then.

use crate::error::CliError;
use crate::output::eprint_line;
use crate::signals::StopSignals;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long an interrupted copy may go on. One that waits for memory or for the backlog could take minutes to notice.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Records whether SIGINT or SIGTERM has arrived.
pub(crate) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Handles SIGINT, SIGTERM and SIGHUP from now on. The second signal exits the process immediately, and so does
    /// [`CLEANUP_TIMEOUT`]. `cleanup` tells the user what happens until then.
    pub(crate) fn watch(cleanup: &'static str) -> Result<Self, CliError> {
        let is_interrupted = Arc::new(AtomicBool::new(false));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let guard = runtime.enter();
        let mut stop = StopSignals::listen()?.with_hangup()?;
        drop(guard);
        let flag = Arc::clone(&is_interrupted);
        std::thread::spawn(move || {
            runtime.block_on(async {
                loop {
                    tokio::select! {
                        () = stop.next() => {}
                        () = tokio::time::sleep(CLEANUP_TIMEOUT), if flag.load(Ordering::Relaxed) => {}
                    }
                    if flag.swap(true, Ordering::Relaxed) {
                        eprint_line!("exiting before that is done: changes that were under way may still take effect");
                        std::process::exit(i32::from(CliError::interrupted().code()));
                    }
                    eprint_line!("interrupted: {cleanup}; press Ctrl-C again to exit immediately");
                }
            });
        });
        Ok(Self(is_interrupted))
    }

    /// Called between two steps of a copy.
    ///
    /// # Errors
    /// Fails after SIGINT or SIGTERM.
    pub(crate) fn check(&self) -> Result<(), CliError> {
        if self.0.load(Ordering::Relaxed) { Err(CliError::interrupted()) } else { Ok(()) }
    }
}
