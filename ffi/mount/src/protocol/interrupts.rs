//! Which signals end a call.
//!
//! The kernel reports every signal, also the timers of profilers and `SIGCHLD`. Programs do not expect `EINTR` from a
//! disk, and one that handles Ctrl-C may be finishing a checkpoint. So Ctrl-C ends only calls that change nothing, and
//! other calls end only with their process. Either applies only to a call that goes on after the signal.

use super::messages::{Opcode, Request};
use core::time::Duration;
use rustix::fs::OFlags;
use rustix::process::Signal;

/// The kernel reports only the first signal, so the caller is looked at again and again.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The fate of a call whose caller gets a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnSignal {
    /// It is cancelled by Ctrl-C, and by a fatal signal.
    Cancel,
    /// It is cancelled by a fatal signal. The kernel would never learn of the node or the handle that it makes.
    CancelIfFatal,
    /// A fatal signal lets the caller go, but the call goes on: its draft may have the bytes of other processes.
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

    /// Returns once a thread that has got a signal should stop waiting.
    pub(super) async fn until_stop_is_wanted(self, thread: u32) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if std::fs::read_to_string(format!("/proc/{thread}/status")).is_ok_and(|status| self.wants_stop(&status)) {
                return;
            }
        }
    }

    /// Any fatal signal shows as a pending `SIGKILL`; see proc_pid_status(5).
    fn wants_stop(self, status: &str) -> bool {
        let masks = status.lines().filter_map(|line| line.strip_prefix("SigPnd:").or(line.strip_prefix("ShdPnd:")));
        let pending = masks.flat_map(|mask| u64::from_str_radix(mask.trim(), 16)).fold(0, |all, mask| all | mask);
        let is_pending = |signal: Signal| pending >> (signal.as_raw() - 1) & 1 == 1;
        is_pending(Signal::KILL) || self == Self::Cancel && is_pending(Signal::INT)
    }
}
