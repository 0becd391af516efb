//! Ghost entries: the history of recently evicted blocks, by which a policy recognises a block that returns.

use super::queue::Queue;
use super::weight;

/// The most ghosts of one policy. They take about 100 MiB, which only a tier with a million evicted blocks reaches.
const GHOSTS_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };

/// The history `H` of the most recently evicted blocks, by key.
pub(super) struct Ghosts<H> {
    queue: Queue<Ghost<H>>,
    /// The sum of the weights that the blocks had.
    bytes: u64,
    bytes_max: u64,
}

struct Ghost<H> {
    bytes: u64,
    history: H,
}

impl<H> Ghosts<H> {
    /// Remembers as many blocks as would fit into `bytes_max`.
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { queue: Queue::default(), bytes: 0, bytes_max }
    }

    /// Remembers an evicted block, and forgets the oldest ones beyond the bounds.
    pub(super) fn add(&mut self, key: u64, history: H, bytes: u64) {
        // Keys are hashes, so two blocks may share one.
        self.take(key);
        self.queue.push(key, Ghost { bytes: weight(bytes), history });
        self.bytes += weight(bytes);
        while (self.bytes > self.bytes_max || self.queue.len() > GHOSTS_MAX)
            && let Some((_, oldest)) = self.queue.pop(|_| true)
        {
            self.bytes -= oldest.bytes;
        }
    }

    /// Removes and returns the history of a block.
    pub(super) fn take(&mut self, key: u64) -> Option<H> {
        let ghost = self.queue.remove(key)?;
        self.bytes -= ghost.bytes;
        Some(ghost.history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_ghost_is_forgotten_past_either_bound() {
        for (bytes_max, count_max) in [(3 * weight(0), 3), (u64::MAX, GHOSTS_MAX as u64)] {
            let mut ghosts = Ghosts::new(bytes_max);
            (0..=count_max).for_each(|key| ghosts.add(key, key, 0));
            assert_eq!((ghosts.take(0), ghosts.take(1)), (None, Some(1)));
        }
    }
}
