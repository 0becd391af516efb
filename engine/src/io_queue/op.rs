//! The futures of operations. Dropping one never frees memory that the kernel still uses: its slot keeps the memory, as
//! an orphan.

use super::IoHandle;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use std::io;

/// Whether dropping the future cancels the operation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnDrop {
    /// The operation ends soon by itself, or cancelling it half-way would leave an unknown state.
    LetRun,
    /// The operation may wait for a peer for ever.
    Cancel,
}

/// A queued operation. Its output is the kernel's non-negative result, or the error.
#[must_use = "an operation also runs without being awaited, but then its errors are lost"]
pub struct Op {
    state: State,
    on_drop: OnDrop,
}

enum State {
    InFlight { io: IoHandle, slot: u32 },
    Refused(io::Error),
    Taken,
}

impl Op {
    pub(super) fn in_flight(io: IoHandle, slot: u32, on_drop: OnDrop) -> Self {
        Self { state: State::InFlight { io, slot }, on_drop }
    }

    pub(super) fn refused(error: io::Error) -> Self {
        Self { state: State::Refused(error), on_drop: OnDrop::LetRun }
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
            io.orphan_op(*slot, self.on_drop);
        }
    }
}

/// Converts the kernel's result, which is a negative errno for an error.
pub(super) fn result_of(result: i32) -> io::Result<u32> {
    u32::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
}
