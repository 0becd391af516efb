//! Presents a directory tree as a bucket of objects.
//!
//! - `keys` lists a tree in the byte order of its keys.
//! - `range` streams a byte range of a file.
//! - `tokens` makes and reads the continuation tokens of listings.

mod keys;
mod range;
mod tokens;

pub(crate) use keys::{KeyListing, KeyQuery, Listed};
pub(crate) use range::RangeReader;
pub(crate) use tokens::Tokens;
