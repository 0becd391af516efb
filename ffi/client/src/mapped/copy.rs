//! Copies out of mapped blocks at full memory speed for every alignment of the buffer.
//!
//! From 2112 bytes up to the size at which copies bypass the CPU caches, glibc before 2.40 copies with `rep movsb`.
//! AMD's Zen 3 and 4 execute it up to 20 times slower if the target starts 1 to 31 bytes after the source, modulo the
//! page size (glibc bug 30994). This is the usual case: blocks start at a page boundary, and `malloc` returns large
//! buffers that start 16 bytes after one. Shorter copies use a loop in all versions of glibc.

/// The page size, modulo which the CPU compares addresses.
const PAGE_BYTES: usize = 4096;
/// Copies are slow if the target starts less than this after the source.
const FAST_DISTANCE_MIN: usize = 32;
/// Copies of this length use a loop.
const LOOP_BYTES: usize = 2048;
/// Copies of this length bypass the caches and are fast.
const BYPASS_BYTES_MIN: usize = 1 << 20;

/// Same as [`slice::copy_from_slice`].
///
/// # Panics
/// If the lengths differ.
pub(crate) fn copy(from: &[u8], into: &mut [u8]) {
    assert_eq!(from.len(), into.len(), "source and target have different lengths");
    let distance = (into.as_ptr() as usize).wrapping_sub(from.as_ptr() as usize) % PAGE_BYTES;
    if !(1..FAST_DISTANCE_MIN).contains(&distance) || !(LOOP_BYTES..BYPASS_BYTES_MIN).contains(&from.len()) {
        into.copy_from_slice(from);
        return;
    }
    for (into, from) in into.chunks_mut(LOOP_BYTES).zip(from.chunks(LOOP_BYTES)) {
        into.copy_from_slice(from);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_all_bytes_at_every_alignment() {
        let from: Vec<u8> = (0..3 * PAGE_BYTES).map(|index| (index % 251) as u8).collect();
        let mut into = vec![0; 4 * PAGE_BYTES];
        for length in [0, 1, LOOP_BYTES, LOOP_BYTES + 1, 2 * LOOP_BYTES, 3 * PAGE_BYTES - 1, 3 * PAGE_BYTES] {
            // All distances modulo the page size.
            for start in 0..PAGE_BYTES {
                into.fill(0);
                copy(&from[..length], &mut into[start..start + length]);
                assert!(into[start..start + length] == from[..length], "{length} bytes at {start}");
            }
        }
    }
}
