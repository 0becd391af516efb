//! Divides the time of a call among the master, workers and under-stores.
//!
//! Connections note in a thread-local cell which server the running future waits for, and [`measure`] reads that after
//! each poll. So the code in between passes nothing on, and a measurement takes no lock, allocation or system call.

use crate::runtime::Runtime;
use citius_wire::Waits;
use core::cell::Cell;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::Poll;
use core::time::Duration;

/// The server at the other end of a connection. A call that waits for both counts as waiting for the greater one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Server {
    /// A master.
    Master,
    /// A worker.
    Worker,
}

/// The time of one call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spent {
    /// From its start to its end.
    pub total: Duration,
    /// The parts of that time in which it waited.
    pub waits: Waits,
}

/// The events of one poll.
#[derive(Clone, Copy)]
struct Notes {
    /// The server with which bytes were exchanged.
    used: Option<Server>,
    /// The server that the future is left waiting for.
    awaited: Option<Server>,
    /// By [`Server`], the longest wait for an under-store that a reply has told of, in microseconds.
    store_us: [u64; 2],
}

impl Notes {
    const NONE: Self = Self { used: None, awaited: None, store_us: [0; 2] };
}

thread_local! {
    static NOTES: Cell<Notes> = const { Cell::new(Notes::NONE) };
}

fn note(more: Notes) {
    let notes = NOTES.get();
    NOTES.set(Notes {
        used: notes.used.max(more.used),
        awaited: notes.awaited.max(more.awaited),
        store_us: [0, 1].map(|server| notes.store_us[server].max(more.store_us[server])),
    });
}

/// Notes the result of polling something that depends on `server`, and returns it.
pub(crate) fn note_poll<T>(server: Server, poll: Poll<T>) -> Poll<T> {
    let server = Some(server);
    note(if poll.is_ready() {
        Notes { used: server, ..Notes::NONE }
    } else {
        Notes { awaited: server, ..Notes::NONE }
    });
    poll
}

/// Notes that up to `wait_us` of the time for which the running call has waited for `server` passed in an under-store.
pub fn note_store_wait(server: Server, wait_us: u64) {
    let mut notes = Notes::NONE;
    notes.store_us[server as usize] = wait_us;
    note(notes);
}

/// Awaits something that another call brings from `server`. This call is then waiting for that server too.
pub fn waiting_for<F: Future + Unpin>(server: Server, mut other: F) -> impl Future<Output = F::Output> {
    poll_fn(move |context| note_poll(server, Pin::new(&mut other).poll(context)))
}

/// Runs `call`, and tells where its time went. Measurements may be nested.
pub fn measure<F: Future + Unpin>(runtime: &dyn Runtime, mut call: F) -> impl Future<Output = (F::Output, Spent)> {
    let began = runtime.now();
    let mut stopwatch = Stopwatch::default();
    poll_fn(move |context| {
        let outer = NOTES.replace(Notes::NONE);
        let polled = Pin::new(&mut call).poll(context);
        stopwatch.advance(runtime.now().saturating_duration_since(began), NOTES.get());
        note(outer);
        polled.map(|output| (output, stopwatch.spent))
    })
}

#[derive(Default)]
struct Stopwatch {
    spent: Spent,
    /// The server that the previous poll has left the call waiting for.
    awaited: Option<Server>,
}

impl Stopwatch {
    /// Accounts for the time up to the end of a poll, which is `total` after the start of the call.
    fn advance(&mut self, total: Duration, notes: Notes) {
        let passed_us = total.as_micros().saturating_sub(self.spent.total.as_micros()) as u64;
        self.spent.total = total;
        let Waits { master_us, worker_us, store_us } = &mut self.spent.waits;
        let of_servers = [master_us, worker_us];
        // A reply may be there at once, because the server has run on this core.
        if let Some(server) = core::mem::replace(&mut self.awaited, notes.awaited).or(notes.used) {
            *of_servers[server as usize] += passed_us;
        }
        for (of_server, reported_us) in of_servers.into_iter().zip(notes.store_us) {
            let moved_us = reported_us.min(*of_server);
            *of_server -= moved_us;
            *store_us += moved_us;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{System, block_on};
    use core::pin::pin;

    #[test]
    fn time_goes_to_the_awaited_server_unless_its_reply_names_the_store() {
        let awaits = |server| Notes { awaited: Some(server), ..Notes::NONE };
        let mut stopwatch = Stopwatch::default();
        for (us, notes) in [
            (1, awaits(Server::Master)),
            (101, Notes { store_us: [30, 0], ..awaits(Server::Worker) }),
            // A timer wakes the call before the reply.
            (1101, awaits(Server::Worker)),
            (2101, Notes { store_us: [0, 1500], ..Notes::NONE }),
            // A pause of the client, and a reply that takes no second poll.
            (9000, Notes::NONE),
            (9005, Notes { used: Some(Server::Master), store_us: [0, 0], awaited: None }),
        ] {
            stopwatch.advance(Duration::from_micros(us), notes);
        }
        assert_eq!(stopwatch.spent.waits, Waits { master_us: 75, worker_us: 500, store_us: 1530 });
        stopwatch.advance(Duration::from_micros(9005), Notes { store_us: [u64::MAX; 2], ..Notes::NONE });
        assert_eq!(stopwatch.spent.waits, Waits { master_us: 0, worker_us: 0, store_us: 2105 });
    }

    #[test]
    fn an_outer_measurement_sees_the_waits_of_an_inner_one() {
        let pause = (&System as &dyn Runtime).sleep(Duration::from_millis(20));
        let inner = pin!(measure(&System, waiting_for(Server::Worker, pause)));
        let (((), inner), outer) = block_on(measure(&System, inner));
        for Spent { waits, .. } in [inner, outer] {
            assert!(waits.worker_us > 0 && waits.master_us == 0 && waits.store_us == 0, "{waits:?}");
        }
    }
}
