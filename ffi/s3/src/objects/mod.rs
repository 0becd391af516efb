//! Presents a directory tree as a bucket of objects.
//!
//! - `keys` lists a tree in the byte order of its keys.
//! - `range` streams a byte range of a file.

mod keys;
mod range;

pub(crate) use keys::{KeyListing, KeyQuery, Listed};
pub(crate) use range::RangeReader;
