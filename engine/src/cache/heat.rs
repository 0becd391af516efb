//! When a block on a device moves up into memory.
//!
//! Moving a block costs as much as reading all of it once, and pays only if the block is read again before it is
//! evicted. So it moves when readers have taken more than its size from the device within one *window*: the time in
//! which all devices together deliver as many bytes as the memory holds. A hot set that fits into memory moves up in
//! its second pass. Scans and uniform reads of more data than that move nothing.

/// Readers must take one part in this many more than the size, because the sectors of unaligned reads overlap.
const MARGIN_PART: u64 = 8;

/// Recent reads of one block.
#[derive(Default)]
pub(crate) struct Heat {
    window_end: u64,
    read_bytes: u64,
}

/// A read from a device.
pub(crate) struct DeviceRead {
    pub(crate) bytes: u64,
    /// Bytes of the block that are on the device.
    pub(crate) block_bytes: u64,
    /// Bytes that readers took from all devices before this read.
    pub(crate) total_bytes: u64,
    pub(crate) memory_bytes: u64,
}

impl Heat {
    /// Records a read, and returns whether the block should move up now.
    pub(crate) fn record(&mut self, read: &DeviceRead) -> bool {
        if read.total_bytes >= self.window_end {
            *self = Self { window_end: read.total_bytes + read.memory_bytes, read_bytes: 0 };
        }
        self.read_bytes += read.bytes;
        let is_hot = self.read_bytes > read.block_bytes + read.block_bytes / MARGIN_PART;
        if is_hot {
            *self = Self::default();
        }
        is_hot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The blocks that move up when `blocks` of 64 units are read in a loop, with memory for 10 of them.
    fn promotions(blocks: u64, passes: u64) -> usize {
        let mut heats: Vec<_> = (0..blocks).map(|_| Heat::default()).collect();
        let is_promoted = |total_bytes: &u64| {
            let read = DeviceRead { bytes: 1, block_bytes: 64, total_bytes: *total_bytes, memory_bytes: 640 };
            heats[(total_bytes / 64 % blocks) as usize].record(&read)
        };
        (0..blocks * passes * 64).filter(is_promoted).count()
    }

    #[test]
    fn only_a_loop_that_fits_into_memory_moves_up() {
        assert_eq!(promotions(8, 1), 0);
        assert_eq!(promotions(8, 2), 8);
        assert_eq!(promotions(12, 5), 0);
    }
}
