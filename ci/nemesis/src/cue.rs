//! A fault's request that clients begin the work that it endangers most. Chance alone would rarely bring the two together.

use parking_lot::Mutex;

#[derive(Clone, Copy)]
pub(crate) enum Cue {
    /// Write pending files into the bucket, and delete or replace them.
    Supersede,
    /// Write an output and `_SUCCESS` into the bucket.
    Success,
    /// Delete a directory of the bucket, and write it again.
    Rewrite,
}

#[derive(Default)]
pub(crate) struct Cues(Mutex<Vec<Cue>>);

impl Cues {
    pub(crate) fn give(&self, cue: Cue, times: usize) {
        self.0.lock().extend(std::iter::repeat_n(cue, times));
    }

    pub(crate) fn take(&self) -> Vec<Cue> {
        std::mem::take(&mut self.0.lock())
    }
}
