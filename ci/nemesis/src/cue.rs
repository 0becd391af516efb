//! Lets the fault injector ask the test clients for the workload that its next fault is most likely to break. By chance
//! alone, the fault would rarely hit that workload.

use parking_lot::Mutex;

use crate::trap::Traps;

#[derive(Clone, Copy)]
pub(crate) enum Cue {
    /// Write files that are uploaded to the bucket in the background, and delete or replace them meanwhile.
    Supersede,
    /// Write a job's output files into the bucket, and then its `_SUCCESS` marker.
    Success,
    /// Delete a directory of the bucket, and write it again.
    Rewrite,
    /// Pass a file lock from a program on one FUSE mount to a program on another.
    Handover,
    /// Compete for a file with `O_EXCL`.
    LockFile,
}

/// A point in a test program's work at which a fault can be injected into the FUSE server that it uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// The program has locked a file that another host has just changed, and is about to read it.
    LockHandedOver,
    /// The program has written data, and is about to make it visible to other hosts.
    Written,
    /// The program keeps a file open that it has created with `O_EXCL`.
    CreatedExclusively,
}

#[derive(Default)]
pub(crate) struct Cues {
    pub(crate) moments: Traps<Moment>,
    given: Mutex<Vec<Cue>>,
}

impl Cues {
    pub(crate) fn give(&self, cue: Cue, times: usize) {
        self.given.lock().extend(std::iter::repeat_n(cue, times));
    }

    pub(crate) fn take(&self) -> Vec<Cue> {
        std::mem::take(&mut self.given.lock())
    }
}
