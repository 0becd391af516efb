//! Presents a directory tree as a bucket of objects.
//!
//! - `keys` lists a tree in the byte order of its keys.
//! - `outages` limits the wait for headers from a bucket that is down.
//! - `range` streams a byte range of a file.

mod keys;
mod outages;
mod range;

pub(crate) use keys::{KeyListing, KeyQuery, Listed};
pub(crate) use outages::Outages;
pub(crate) use range::RangeReader;
