//! A directory as a bucket of objects.
//!
//! | file | contents |
//! |---|---|
//! | `keys` | lists a tree in the byte order of its keys |
//! | `range` | streams a range of a file |

mod keys;
mod range;

pub(crate) use keys::{KeyListing, KeyQuery, Listed};
pub(crate) use range::RangeReader;
