//! Checks the rule of freshness in docs/guarantees.md. The simulator and the nemesis run the same programs, each in its own
//! [`World`] and under its own faults.
//!
//! | file | content |
//! |---|---|
//! | `table` | another program, which writes, replaces and deletes the objects of a table |
//! | `reader` | clients that poll and scan that table, some of which may not read its private objects |
//! | `editor` | a client that rewrites files which another program has just replaced |
//! | `model` | decides whether an answer is too old; no I/O |

mod editor;
mod model;
mod reader;
mod table;

use std::ops::Range;

pub use editor::edit;
pub use model::Role;
pub use reader::Reader;
pub use table::Table;

/// The mode of a private object, as s3fs writes it into the header `x-amz-meta-mode`.
pub const PRIVATE_MODE: u32 = 0o100_600;

/// A broken guarantee, with its details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// An answer is older than the rule allows, or than an earlier answer to the same program.
    Stale(String),
    /// An answer shows a version that the bucket has never had.
    NeverWritten(String),
    /// A rewrite has erased a change that the bucket had before the file was read.
    LostUpdate(String),
    /// A stranger has read a private object.
    PrivateRead(String),
}

/// A change that another program makes in the bucket.
#[derive(Clone, Debug)]
pub enum Change {
    /// Writes an object with this content.
    Put(Vec<u8>),
    /// The same with [`PRIVATE_MODE`].
    PutPrivate(Vec<u8>),
    /// Deletes the object.
    Delete,
}

/// The clock, the random numbers and the bucket of a test.
pub trait World: Sync {
    /// The path at which the keys of [`Self::change`] are mounted, without a final slash.
    const MOUNT: &'static str;

    /// The time on a clock that no fault changes.
    fn now_us(&self) -> u64;
    /// Whether the programs should end.
    fn is_over(&self) -> bool;
    /// A random number.
    fn random(&self, range: Range<u64>) -> u64;
    /// Waits for a random time.
    fn sleep_ms(&self, range: Range<u64>) -> impl Future<Output = ()> + Send;
    /// Changes an object without Citius. Returns false if the outcome is unknown.
    fn change(&self, key: &str, change: Change) -> bool;
    /// Counts an event that shows what a run has covered.
    fn count(&self, event: &'static str, key: &str);
    /// Reports a violation.
    fn fail(&self, violation: Violation);

    /// True in this share of the calls.
    fn chance(&self, percent: u64) -> bool {
        self.random(0..100) < percent
    }

    /// One of the choices, at random.
    fn choose<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.random(0..choices.len() as u64) as usize]
    }
}
