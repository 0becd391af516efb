//! Presents a directory tree as a bucket of objects.
//!
//! - `keys` lists a tree in the byte order of its keys.
//! - `metadata` caches the object metadata of under-store buckets.
//! - `range` streams a byte range of a file.

mod keys;
mod metadata;
mod range;

pub(crate) use keys::{KeyListing, KeyQuery, Listed};
pub(crate) use metadata::MetadataCache;
pub(crate) use range::RangeReader;
