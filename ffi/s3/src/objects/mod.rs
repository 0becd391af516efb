//! Presents a directory tree as a bucket of objects.
//!
//! | file | contents |
//! |---|---|
//! | `keys` | lists a tree in the byte order of its keys |
//! | `range` | streams a range of a file |

mod keys;
mod metadata;
mod range;

pub(crate) use keys::{KeyListing, KeyQuery, Listed};
pub(crate) use metadata::MetadataCache;
pub(crate) use range::RangeReader;
