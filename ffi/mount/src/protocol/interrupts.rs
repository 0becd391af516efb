//! Decides which signals interrupt a call on the mount.
//!
//! The kernel reports every signal, including profiler timers and `SIGCHLD`. Programs do not expect `EINTR` from a
//! disk, and a program that handles Ctrl-C may be finishing a checkpoint. So Ctrl-C interrupts only calls that change
//! nothing, and other calls are interrupted only by a fatal signal. A call that finishes soon after the signal is not
//! interrupted. The exception to all this is a wait for a file lock, which any signal ends.

use super::messages::{Opcode, Request};
use core::time::Duration;
use rustix::fs::OFlags;
use rustix::process::Signal;

/// How often the caller's pending signals are polled. The kernel reports only the first signal.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How a call is treated when its caller gets a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnSignal {
    /// The call is cancelled by Ctrl-C, and by a fatal signal.
    Cancel,
    /// Only a fatal signal cancels the call. The call must not finish in the background, because the kernel would never
    /// learn of the inode or handle that it creates.
    CancelIfFatal,
    /// A fatal signal unblocks the caller, but the call finishes in the background. Cancelling it could lose other
    /// processes' buffered writes to the same file.
    Finish,
}

impl OnSignal {
    pub(super) fn of(request: &Request) -> Self {
        use Opcode::*;
        let changes = OFlags::WRONLY | OFlags::RDWR | OFlags::TRUNC;
        match request.opcode {
            Open if request.arguments().u32s().is_ok_and(|[flags]| flags & changes.bits() == 0) => Self::Cancel,
            Lookup | GetAttr | ReadLink | Read | GetXattr | ListXattr | GetLock | OpenDir | ReadDirPlus => Self::Cancel,
            Open | Create | Mknod | Mkdir | Symlink => Self::CancelIfFatal,
            _ => Self::Finish,
        }
    }

    /// Polls the pending signals of the calling program's `thread`, and returns once one of them should interrupt its
    /// call.
    pub(super) async fn until_stop_is_wanted(self, thread: u32) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if std::fs::read_to_string(format!("/proc/{thread}/status")).is_ok_and(|status| self.wants_stop(&status)) {
                return;
            }
        }
    }

    /// Whether the signals pending in `status` should end the call. Any fatal signal shows as `SIGKILL`; see
    /// proc_pid_status(5).
    fn wants_stop(self, status: &str) -> bool {
        let masks = status.lines().filter_map(|line| line.strip_prefix("SigPnd:").or(line.strip_prefix("ShdPnd:")));
        let pending = masks.flat_map(|mask| u64::from_str_radix(mask.trim(), 16)).fold(0, |all, mask| all | mask);
        let is_pending = |signal: Signal| pending >> (signal.as_raw() - 1) & 1 == 1;
        is_pending(Signal::KILL) || self == Self::Cancel && is_pending(Signal::INT)
    }
}
