//! CLOCK: evicts in the order of arrival, but gives a block that was read again a second chance.
//!
//! Source: Corbató, "A paging experiment with the Multics system", MIT Project MAC, 1968.

use citius_cli::policy::{Item, Policy, Queue};

#[derive(Default)]
pub(crate) struct Clock {
    /// Whether each block was read since it entered the queue.
    queue: Queue<bool>,
}

impl Policy for Clock {
    fn insert(&mut self, item: Item) {
        self.queue.push(item.id, false);
    }

    fn touch(&mut self, id: u64) {
        if let Some(was_read) = self.queue.get_mut(id) {
            *was_read = true;
        }
    }

    fn resize(&mut self, _id: u64, _bytes: u64) {}

    fn remove(&mut self, id: u64) {
        self.queue.remove(id);
    }

    fn evict(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<u64> {
        loop {
            let (id, was_read) = self.queue.pop(can_evict)?;
            if !was_read {
                return Some(id);
            }
            self.queue.push(id, false);
        }
    }
}
