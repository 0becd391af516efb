//! The message queue of a shard, for other threads, with an eventfd that wakes the shard's event loop.
//!
//! Warm reads never pass through it. Messages are rare (a new connection, a new view, a publisher that wants a block),
//! so a mutex around a queue is enough. It is held only for a push or a swap.

use crate::executor::signal_eventfd;
use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Messages that may wait for a shard.
pub(crate) const INBOX_MESSAGES_MAX: usize = 64 << 10;

pub(crate) struct Inbox<Message> {
    waiting: Mutex<VecDeque<Message>>,
    eventfd: OwnedFd,
}

impl<Message> Inbox<Message> {
    /// Creates an empty inbox that signals `eventfd` when a message arrives.
    pub(crate) fn new(eventfd: OwnedFd) -> Arc<Self> {
        Arc::new(Self { waiting: Mutex::new(VecDeque::new()), eventfd })
    }

    /// Adds a message, or returns it if the inbox is full. It blocks only while another thread adds or takes messages.
    pub(crate) fn send(&self, message: Message) -> Result<(), Message> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.len() >= INBOX_MESSAGES_MAX {
            return Err(message);
        }
        waiting.push_back(message);
        self.signal_if_first(waiting);
        Ok(())
    }

    /// Adds a message even if the inbox is full. Only for messages that must not be lost, and whose number has another
    /// bound.
    pub(crate) fn send_unbounded(&self, message: Message) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.push_back(message);
        self.signal_if_first(waiting);
    }

    fn signal_if_first(&self, waiting: MutexGuard<'_, VecDeque<Message>>) {
        let is_first = waiting.len() == 1;
        drop(waiting);
        if is_first {
            signal_eventfd(&self.eventfd);
        }
    }

    /// Takes all messages, in order.
    pub(crate) fn take(&self) -> VecDeque<Message> {
        std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{EventfdFlags, eventfd};

    #[test]
    fn signals_once_for_many_messages_and_refuses_past_the_limit() {
        let inbox = Inbox::new(eventfd(0, EventfdFlags::NONBLOCK).unwrap());
        for i in 0..INBOX_MESSAGES_MAX {
            inbox.send(i).unwrap();
        }
        assert_eq!(inbox.send(7).unwrap_err(), 7);
        inbox.send_unbounded(INBOX_MESSAGES_MAX);
        let mut count = [0; 8];
        rustix::io::read(&inbox.eventfd, &mut count).unwrap();
        assert_eq!(u64::from_ne_bytes(count), 1);
        assert!(inbox.take().into_iter().eq(0..=INBOX_MESSAGES_MAX));
        assert!(inbox.take().is_empty());
    }
}
