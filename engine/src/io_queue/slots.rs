//! The table of operations whose completion was not read yet.
//!
//! ```text
//!            insert                 complete               take
//! Vacant ------------> Waiting ---------------> Done ---------------> Vacant
//!                        | future dropped
//!                        v            complete
//!                      Orphan ------------------------------------> Vacant
//! Vacant ------------> Detached ----------------------------------> Vacant
//! ```
//!
//! Invariants:
//! - A slot holds its guard from before the kernel sees the operation until after its completion was read.
//! - The index of a slot is the `user_data` of its operation. It is not reused before that completion.
//! - Nothing here drops a guard, because dropping it may queue further operations. The caller drops it while nothing is
//!   borrowed.

use super::span::Owner;
use std::io;
use std::task::Waker;

/// Operations in flight on one I/O queue: one for each idle connection, and those that a stuck device may hold.
pub(super) const OPS_IN_FLIGHT_MAX: usize = 65_536;

/// Called with the result of a detached operation.
pub(super) type Done = Box<dyn FnOnce(io::Result<u32>)>;

/// The owners of the descriptor and the memory that the kernel may still use.
#[derive(Default)]
#[expect(dead_code, reason = "the fields are only dropped, never read")]
pub(super) struct Guard {
    pub(super) fd: Option<Owner>,
    pub(super) memory: Option<Owner>,
    /// Whether the operation waits for a peer, which may never act.
    pub(super) waits_for_peer: bool,
}

enum Slot {
    Vacant { next: Option<u32> },
    Waiting { guard: Guard, waker: Option<Waker> },
    Orphan { guard: Guard },
    Detached { guard: Guard, done: Done },
    Done { result: i32 },
}

/// Resources released by a completed operation. The caller calls and drops it while nothing is borrowed.
#[derive(Default)]
pub(super) struct Finished {
    pub(super) guard: Guard,
    pub(super) waker: Option<Waker>,
    pub(super) done: Option<Done>,
}

#[derive(Default)]
pub(super) struct Slots {
    slots: Vec<Slot>,
    vacant: Option<u32>,
    in_flight: usize,
}

impl Slots {
    /// Operations whose completion was not read yet.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Operations in flight that complete by themselves: all except those of live futures that wait for a peer.
    pub(super) fn self_completing(&self) -> usize {
        let is_ending = |slot: &&Slot| match slot {
            Slot::Waiting { guard, .. } => !guard.waits_for_peer,
            // An orphan that waited for a peer is being cancelled.
            Slot::Orphan { .. } | Slot::Detached { .. } => true,
            Slot::Vacant { .. } | Slot::Done { .. } => false,
        };
        self.slots.iter().filter(is_ending).count()
    }

    pub(super) fn is_full(&self) -> bool {
        self.in_flight >= OPS_IN_FLIGHT_MAX
    }

    /// Takes a slot for an operation of a future, or of `done` if there is one. The table must not be full.
    pub(super) fn insert(&mut self, guard: Guard, done: Option<Done>) -> u32 {
        let slot = match done {
            Some(done) => Slot::Detached { guard, done },
            None => Slot::Waiting { guard, waker: None },
        };
        self.in_flight += 1;
        match self.vacant {
            Some(index) => {
                let Slot::Vacant { next } = self.slots[index as usize] else {
                    unreachable!("free list names a slot in use")
                };
                self.vacant = next;
                self.slots[index as usize] = slot;
                index
            }
            None => {
                self.slots.push(slot);
                self.slots.len() as u32 - 1
            }
        }
    }

    /// Undoes `insert` for an operation that never reached the kernel.
    pub(super) fn withdraw(&mut self, index: u32) -> (Guard, Option<Done>) {
        let finished = self.complete(index, 0);
        if matches!(self.slots[index as usize], Slot::Done { .. }) {
            self.vacate(index);
        }
        (finished.guard, finished.done)
    }

    /// Records the completion of an operation, and returns what it held.
    ///
    /// # Panics
    /// If the slot has no operation in flight. Then the kernel and the table disagree, and memory may be corrupted
    /// already.
    pub(super) fn complete(&mut self, index: u32, result: i32) -> Finished {
        let slot = std::mem::replace(&mut self.slots[index as usize], Slot::Done { result });
        self.in_flight -= 1;
        match slot {
            Slot::Waiting { guard, waker } => Finished { guard, waker, done: None },
            Slot::Orphan { guard } => {
                self.vacate(index);
                Finished { guard, ..Finished::default() }
            }
            Slot::Detached { guard, done } => {
                self.vacate(index);
                Finished { guard, waker: None, done: Some(done) }
            }
            Slot::Vacant { .. } | Slot::Done { .. } => panic!("a second completion of operation {index}"),
        }
    }

    /// Returns the result of a completed operation and frees its slot. Otherwise stores the waker, and returns the one
    /// that it replaces.
    pub(super) fn poll(&mut self, index: u32, waker: &Waker) -> Result<i32, Option<Waker>> {
        match &mut self.slots[index as usize] {
            Slot::Done { result } => {
                let result = *result;
                self.vacate(index);
                Ok(result)
            }
            Slot::Waiting { waker: present, .. } => match present {
                Some(same) if same.will_wake(waker) => Err(None),
                _ => Err(present.replace(waker.clone())),
            },
            _ => unreachable!("a future polls only its own operation"),
        }
    }

    /// Marks an operation as an orphan. Returns true if it is still in flight, so that it can be cancelled.
    pub(super) fn orphan(&mut self, index: u32) -> (bool, Option<Waker>) {
        match std::mem::replace(&mut self.slots[index as usize], Slot::Done { result: 0 }) {
            Slot::Waiting { guard, waker } => {
                self.slots[index as usize] = Slot::Orphan { guard };
                (true, waker)
            }
            Slot::Done { .. } => {
                self.vacate(index);
                (false, None)
            }
            _ => unreachable!("a future drops only its own operation"),
        }
    }

    /// Ends all operations that have not completed, when the [`IoQueue`](super::IoQueue) is dropped. Their futures get
    /// `ECANCELED`. The caller must leak the returned guards, because the kernel may still use their memory.
    pub(super) fn abandon(&mut self) -> Vec<Finished> {
        let mut left = Vec::new();
        for index in 0..self.slots.len() as u32 {
            if !matches!(self.slots[index as usize], Slot::Vacant { .. } | Slot::Done { .. }) {
                left.push(self.complete(index, -libc::ECANCELED));
            }
        }
        left
    }

    fn vacate(&mut self, index: u32) {
        self.slots[index as usize] = Slot::Vacant { next: self.vacant };
        self.vacant = Some(index);
    }
}
