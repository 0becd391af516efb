//! The futures of operations. Dropping one never frees memory that the kernel still uses: its slot keeps the memory, as
//! an orphan.

use super::IoHandle;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use std::io;

/// A queued operation. Its output is the kernel's non-negative result, or the error.
#[must_use = "dropping an operation cancels it"]
pub struct Op {
    state: State,
}

enum State {
    InFlight { io: IoHandle, slot: u32 },
    Refused(io::Error),
    Taken,
}

impl Op {
    pub(super) fn in_flight(io: IoHandle, slot: u32) -> Self {
        Self { state: State::InFlight { io, slot } }
    }

    pub(super) fn refused(error: io::Error) -> Self {
        Self { state: State::Refused(error) }
    }
}

impl Future for Op {
    type Output = io::Result<u32>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let State::InFlight { io, slot } = &self.state {
            let Some(result) = io.poll_op(*slot, cx.waker()) else { return Poll::Pending };
            self.state = State::Taken;
            return Poll::Ready(result_of(result));
        }
        match std::mem::replace(&mut self.state, State::Taken) {
            State::Refused(error) => Poll::Ready(Err(error)),
            _ => panic!("an operation polled after it was done"),
        }
    }
}

impl Drop for Op {
    fn drop(&mut self) {
        if let State::InFlight { io, slot } = &self.state {
            io.orphan_op(*slot);
        }
    }
}

/// Converts the kernel's result, which is a negative errno for an error.
pub(super) fn result_of(result: i32) -> io::Result<u32> {
    u32::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
}
