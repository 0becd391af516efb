//! A resident block in the index.

use super::grains::{GrainSet, grains_of};
use citius_wire::BlockId;
use citius_wire::units::{GRAIN_BYTES, SECTOR_BYTES};
use core::ops::Range;

/// Properties of a resident block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockStat {
    /// The block's id.
    pub id: BlockId,
    /// Length of the block in bytes.
    pub length: u32,
    /// Number of valid bytes.
    pub bytes_valid: u32,
    /// Whether all grains are valid.
    pub is_complete: bool,
}

/// A resident block in the index.
pub(super) struct Entry<M> {
    pub(super) id: BlockId,
    pub(super) length: u32,
    pub(super) memory: M,
    pub(super) valid: GrainSet,
    pub(super) in_flight: GrainSet,
    /// Number of fetches in flight.
    pub(super) fetches: u32,
    pub(super) crcs: Box<[u32]>,
    pub(super) is_complete: bool,
    /// Neighbours in the list of the file's blocks.
    pub(super) older_sibling: Option<u32>,
    pub(super) newer_sibling: Option<u32>,
}

impl<M> Entry<M> {
    pub(super) fn new(id: BlockId, length: u32, memory: M) -> Self {
        let grains = length.div_ceil(GRAIN_BYTES as u32);
        Self {
            id,
            length,
            memory,
            valid: GrainSet::new(grains),
            in_flight: GrainSet::new(grains),
            fetches: 0,
            crcs: vec![0; (length as usize).div_ceil(SECTOR_BYTES)].into(),
            is_complete: grains == 0,
            older_sibling: None,
            newer_sibling: None,
        }
    }

    pub(super) fn grain_count(&self) -> u32 {
        self.length.div_ceil(GRAIN_BYTES as u32)
    }

    /// Whether all bytes of `range` are valid.
    pub(super) fn has(&self, range: &Range<u32>) -> bool {
        self.is_complete || self.valid.contains_all(grains_of(range))
    }

    pub(super) fn stat(&self) -> BlockStat {
        let grain = GRAIN_BYTES as u32;
        let mut bytes_valid = self.valid.len() * grain;
        let last = self.grain_count().saturating_sub(1);
        // The last grain may be short.
        if self.length > 0 && self.valid.contains(last) {
            bytes_valid -= (last + 1) * grain - self.length;
        }
        BlockStat { id: self.id, length: self.length, bytes_valid, is_complete: self.is_complete }
    }

    /// The bytes of ascending grains. Adjacent grains are merged.
    pub(super) fn ranges_of(&self, grains: impl Iterator<Item = u32>) -> Vec<Range<u32>> {
        join_adjacent(grains.map(|grain| self.bytes_of(&(grain..grain + 1))))
    }

    /// The byte range of `grains` within the block.
    pub(super) fn bytes_of(&self, grains: &Range<u32>) -> Range<u32> {
        let grain = GRAIN_BYTES as u32;
        grains.start * grain..(grains.end * grain).min(self.length)
    }
}

/// The sectors that contain bytes of `range`.
pub(crate) fn sectors_of(range: &Range<u32>) -> Range<usize> {
    if range.is_empty() {
        return 0..0;
    }
    range.start as usize / SECTOR_BYTES..(range.end as usize).div_ceil(SECTOR_BYTES)
}

/// Joins each range with the one before it, if it starts where that one ends.
pub(crate) fn join_adjacent(parts: impl Iterator<Item = Range<u32>>) -> Vec<Range<u32>> {
    let mut ranges: Vec<Range<u32>> = Vec::new();
    for part in parts {
        match ranges.last_mut() {
            Some(last) if last.end == part.start => last.end = part.end,
            _ => ranges.push(part),
        }
    }
    ranges
}
