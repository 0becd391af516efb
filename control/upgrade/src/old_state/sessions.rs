//! Sessions: the recorded answers to each client, so that a retry after a lost answer gets the answer to the first
//! attempt.

use super::command::{Caller, Reply};
use citius_wire::{ClientId, Failure, OPERATIONS_MAX, Serial, Status};
use lru::LruCache;
use std::collections::VecDeque;
use std::sync::Arc;

pub(crate) const ANSWERS_PER_CLIENT_MAX: usize = 4096;
pub(crate) const CLIENTS_MAX: usize = 10_000;
pub(crate) const ANSWERS_MAX: usize = 1 << 20;

const _: () = assert!(ANSWERS_PER_CLIENT_MAX >= OPERATIONS_MAX, "a whole batch can be retried");
const _: () = assert!(ANSWERS_MAX > ANSWERS_PER_CLIENT_MAX, "recording an answer never drops its own client");

pub(crate) type Answer = Result<Reply, Failure>;

#[derive(Clone, Default)]
pub(super) struct Session {
    pub(super) answers: VecDeque<(Serial, Answer)>,
    pub(super) floor: Serial,
}

pub(super) struct Sessions {
    by_client: LruCache<ClientId, Arc<Session>>,
    answers_count: usize,
}

impl Sessions {
    pub(super) fn new() -> Self {
        Self { by_client: LruCache::unbounded(), answers_count: 0 }
    }

    pub(super) fn answer(&self, caller: Caller) -> Result<Option<&Answer>, Failure> {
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

    pub(super) fn count_unanswered(&self, first: Caller) -> usize {
        if !matches!(self.answer(first), Ok(None)) {
            return 0;
        }
        let session = self.by_client.peek(&first.client);
        let next = session.and_then(|session| session.answers.get(session.search(first.serial).err()?));
        next.and_then(|(serial, _)| usize::try_from(serial.0 - first.serial.0).ok()).unwrap_or(usize::MAX)
    }

    pub(super) fn record(&mut self, caller: Caller, answer: Answer) {
        self.record_all(caller.client, [(caller.serial, answer)]);
    }

    pub(super) fn record_all(&mut self, client: ClientId, answers: impl IntoIterator<Item = (Serial, Answer)>) {
        let session = Arc::make_mut(self.by_client.get_or_insert_mut(client, Arc::default));
        for (serial, answer) in answers {
            match session.search(serial) {
                Ok(_) => unreachable!("an operation is answered only once"),
                Err(i) => session.answers.insert(i, (serial, answer)),
            }
            self.answers_count += 1;
            if session.answers.len() > ANSWERS_PER_CLIENT_MAX
                && let Some((dropped, _)) = session.answers.pop_front()
            {
                session.floor = dropped;
                self.answers_count -= 1;
            }
        }
        while self.by_client.len() > CLIENTS_MAX || self.answers_count > ANSWERS_MAX {
            let (_, inactive) = self.by_client.pop_lru().expect("there is a client");
            self.answers_count -= inactive.answers.len();
        }
    }

    pub(super) fn replace_answer(&mut self, caller: Caller, answer: Option<Answer>) {
        let Some(session) = self.by_client.peek_mut(&caller.client).map(Arc::make_mut) else { return };
        let Ok(i) = session.search(caller.serial) else { return };
        match answer {
            Some(answer) => session.answers[i].1 = answer,
            None => {
                session.answers.remove(i);
                self.answers_count -= 1;
            }
        }
    }

    pub(super) fn restore(&mut self, client: ClientId, session: Session) -> bool {
        let sorted = session.answers.iter().is_sorted_by(|a, b| a.0 < b.0);
        let above_floor =
            session.floor == Serial(0) || session.answers.iter().all(|(serial, _)| *serial > session.floor);
        self.answers_count += session.answers.len();
        let in_bounds = session.answers.len() <= ANSWERS_PER_CLIENT_MAX;
        self.by_client.put(client, Arc::new(session)).is_none() && sorted && above_floor && in_bounds
    }
}

impl Session {
    fn search(&self, serial: Serial) -> Result<usize, usize> {
        match self.answers.back() {
            None => Err(0),
            Some((last, _)) if *last < serial => Err(self.answers.len()),
            Some(_) => self.answers.binary_search_by_key(&serial, |(serial, _)| *serial),
        }
    }
}
