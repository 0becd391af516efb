//! The bytes of test files. Each word of 8 bytes is a function of its file and its position, so a reader can check any
//! range, and no store can compress or deduplicate it.

use crate::offsets::mix;

pub(crate) const WORD_BYTES: usize = 8;
/// [`Content::matches_samples`] checks one word in this many bytes, but no more than [`SAMPLES_MAX`].
const SAMPLE_INTERVAL_BYTES: usize = 4096;
const SAMPLES_MAX: usize = 16;

/// The content of the file with this number. Offsets are multiples of 8.
#[derive(Clone, Copy, Debug, Default)]
pub struct Content(pub u64);

impl Content {
    fn word_at(self, offset: u64) -> [u8; WORD_BYTES] {
        // `mix(0)` is 0, which unwritten memory would match.
        mix((self.0 << 40) + offset / WORD_BYTES as u64 + 1).to_le_bytes()
    }

    /// Fills a buffer with the bytes from `offset` on.
    pub fn fill(self, buffer: &mut [u8], offset: u64) {
        for (word, at) in buffer.as_chunks_mut().0.iter_mut().zip((offset..).step_by(WORD_BYTES)) {
            *word = self.word_at(at);
        }
    }

    /// Whether these are the bytes from `offset` on.
    pub fn matches(self, bytes: &[u8], offset: u64) -> bool {
        self.matches_every(WORD_BYTES, bytes, offset)
    }

    /// Like [`Self::matches`], for a few evenly spaced words. That is cheap enough for a timed read from memory.
    pub fn matches_samples(self, bytes: &[u8], offset: u64) -> bool {
        self.matches_every(
            bytes.len().div_ceil(SAMPLES_MAX).max(1).next_multiple_of(SAMPLE_INTERVAL_BYTES),
            bytes,
            offset,
        )
    }

    fn matches_every(self, interval: usize, bytes: &[u8], offset: u64) -> bool {
        let mut pieces = bytes.chunks(interval).zip((offset..).step_by(interval));
        pieces.all(|(piece, at)| piece.first_chunk() == Some(&self.word_at(at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_files_other_offsets_and_changed_bytes_do_not_match() {
        let mut bytes = vec![0; 8192];
        assert!(!Content(0).matches_samples(&bytes[..8], 0));
        Content(3).fill(&mut bytes, 24);
        assert!(Content(3).matches(&bytes, 24) && Content(3).matches(&bytes[8..], 32));
        assert!(!Content(3).matches_samples(&bytes, 32) && !Content(4).matches_samples(&bytes, 24));
        bytes[5000] ^= 1;
        assert!(!Content(3).matches(&bytes, 24));
    }
}
