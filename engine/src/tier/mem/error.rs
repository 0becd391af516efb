//! Errors of the memory tier.

use std::io;

/// An error of the memory tier. The tier is unchanged after each of them.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MemError {
    /// The pool has too few free pages. The caller requests them from the cache.
    #[error("the shard's memory is full: {wanted_pages} pages wanted, {free_pages} free")]
    NoPages {
        /// Requested pages.
        wanted_pages: u32,
        /// Pages that were free.
        free_pages: u32,
    },
    /// The kernel refused pages that the shard had been granted, because another process took them.
    #[error("the system refused {pages} pages of the memory tier: {source}")]
    PagesLost {
        /// Refused pages.
        pages: u32,
        /// The error of the system.
        source: io::Error,
    },
    /// The range or the block is being written.
    #[error("the memory is being written")]
    Busy,
    /// A client still maps a block that it said it had finished.
    #[error("the writer still maps the block: unmap it before closing the file")]
    StillMapped,
    /// A block from a local writer breaks a rule.
    #[error("a block from a local writer was refused: {why}")]
    Refused {
        /// The broken rule.
        why: &'static str,
    },
    /// A system call failed.
    #[error("memory tier: {call}: {source}")]
    System {
        /// The system call.
        call: &'static str,
        /// The error of the system.
        source: io::Error,
    },
}

impl MemError {
    /// For `map_err`: adds the name of the failed call.
    pub(super) fn system<E: Into<io::Error>>(call: &'static str) -> impl FnOnce(E) -> Self {
        move |source| Self::System { call, source: source.into() }
    }
}
