//! Sessions: the recorded answers to each client, so that a retry after a lost answer gets the answer to the first
//! attempt.
//!
//! There are three limits: on the answers of a client (the lowest serials are dropped first), on clients (the least
//! recently active one in the log is dropped first), and on all answers (whole sessions of inactive clients are
//! dropped). If a serial is at or below one whose answer was dropped, it is refused, because nobody can tell whether
//! the operation was executed.

use crate::command::{Caller, Reply};
use citius_wire::{ClientId, Failure, OPERATIONS_MAX, Serial, Status};
use lru::LruCache;
use std::collections::VecDeque;
use std::sync::Arc;

/// Limit for the answers recorded for one client: one batch.
pub const ANSWERS_PER_CLIENT_MAX: usize = 4096;
/// Limit for clients.
pub const CLIENTS_MAX: usize = 10_000;
/// Limit for the answers of all clients.
pub const ANSWERS_MAX: usize = 1 << 20;

const _: () = assert!(ANSWERS_PER_CLIENT_MAX >= OPERATIONS_MAX, "a whole batch can be retried");
const _: () = assert!(ANSWERS_MAX > ANSWERS_PER_CLIENT_MAX, "recording an answer never drops its own client");

/// The result of a command.
pub type Answer = Result<Reply, Failure>;

/// The answers of one client, by serial.
#[derive(Clone, Default)]
pub(crate) struct Session {
    pub(crate) answers: VecDeque<(Serial, Answer)>,
    /// The highest serial whose answer was dropped.
    pub(crate) floor: Serial,
}

/// All sessions, ordered by their last activity in the log.
pub struct Sessions {
    /// A session is copied when it is changed while a snapshot has it too.
    by_client: LruCache<ClientId, Arc<Session>>,
    answers_count: usize,
}

impl Default for Sessions {
    fn default() -> Self {
        Self { by_client: LruCache::unbounded(), answers_count: 0 }
    }
}

impl Sessions {
    /// The recorded answer to an operation, if there is one.
    ///
    /// # Errors
    /// `TimedOut` if it was dropped.
    pub fn answer(&self, caller: Caller) -> Result<Option<&Answer>, Failure> {
        let Some(session) = self.by_client.peek(&caller.client) else { return Ok(None) };
        match session.search(caller.serial) {
            Ok(i) => Ok(Some(&session.answers[i].1)),
            Err(_) if caller.serial <= session.floor && session.floor > Serial(0) => Err(Failure::new(
                Status::TimedOut,
                format!(
                    "operation {} of this client was retried too late to tell whether it was executed: check its path \
                     before you try again",
                    caller.serial
                ),
            )),
            Err(_) => Ok(None),
        }
    }

    /// Records the answer to an operation that has none yet.
    pub(crate) fn record(&mut self, Caller { client, serial }: Caller, answer: Answer) {
        let session = Arc::make_mut(self.by_client.get_or_insert_mut(client, Arc::default));
        session
            .answers
            .insert(session.search(serial).expect_err("an operation is answered only once"), (serial, answer));
        self.answers_count += 1;
        if session.answers.len() > ANSWERS_PER_CLIENT_MAX
            && let Some((dropped, _)) = session.answers.pop_front()
        {
            session.floor = dropped;
            self.answers_count -= 1;
        }
        while self.by_client.len() > CLIENTS_MAX || self.answers_count > ANSWERS_MAX {
            let (_, inactive) = self.by_client.pop_lru().expect("there is a client");
            self.answers_count -= inactive.answers.len();
        }
    }

    /// All sessions, the least recently active first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ClientId, &Arc<Session>)> {
        self.by_client.iter().rev()
    }

    /// Adds a session from a snapshot. Sessions must come in the order of [`Sessions::iter`]. Returns whether it is
    /// valid.
    pub(crate) fn restore(&mut self, client: ClientId, session: Session) -> bool {
        let sorted = session.answers.iter().is_sorted_by(|a, b| a.0 < b.0);
        let above_floor =
            session.floor == Serial(0) || session.answers.iter().all(|(serial, _)| *serial > session.floor);
        self.answers_count += session.answers.len();
        let in_bounds = session.answers.len() <= ANSWERS_PER_CLIENT_MAX;
        self.by_client.put(client, Arc::new(session)).is_none() && sorted && above_floor && in_bounds
    }

    /// Records the result for the operation that waits for it. After a failure that may pass, a retry begins anew.
    pub(crate) fn answer_intent(&mut self, caller: Option<Caller>, result: &Result<(), Failure>) {
        let Some(Caller { client, serial }) = caller else { return };
        let Some(session) = self.by_client.peek_mut(&client).map(Arc::make_mut) else { return };
        let Ok(i) = session.search(serial) else { return };
        if result.as_ref().is_err_and(|failure| failure.status.is_retryable()) {
            session.answers.remove(i);
            self.answers_count -= 1;
        } else {
            session.answers[i].1 = result.clone().map(|()| Reply::Done);
        }
    }

    pub(crate) fn validate(&self) {
        assert!(self.by_client.len() <= CLIENTS_MAX && self.answers_count <= ANSWERS_MAX);
        assert_eq!(self.answers_count, self.iter().map(|(_, session)| session.answers.len()).sum::<usize>());
        for (_, session) in self.iter() {
            assert!(session.answers.len() <= ANSWERS_PER_CLIENT_MAX);
            assert!(session.answers.iter().is_sorted_by(|a, b| a.0 < b.0), "serials grow");
        }
    }
}

impl Session {
    /// Checks the last serial first, because serials mostly come in order.
    fn search(&self, serial: Serial) -> Result<usize, usize> {
        match self.answers.back() {
            None => Err(0),
            Some((last, _)) if *last < serial => Err(self.answers.len()),
            Some(_) => self.answers.binary_search_by_key(&serial, |(serial, _)| *serial),
        }
    }
}
