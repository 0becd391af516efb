//! A bounded cache of under-store metadata, separate from the replicated state.
//!
//! The metadata of a file in an under-store can always be fetched again, so it is never replicated. The [`Tolerance`]
//! of each request says how old an entry may be.
//!
//! | file | content |
//! |---|---|
//! | `interval`, `tolerance` | the sync interval of a mount, and the answers that one request may get |
//! | `cache` | the metadata of single paths |
//! | `directories` | remembers the names that listings have shown, and the name ranges known to be empty |
//! | `pages` | stores listings in `cache` and `directories`, and serves listings from them |
//! | `demand` | decides which directory listings to prefetch |

mod cache;
mod demand;
mod directories;
mod found;
mod interval;
mod pages;
mod tolerance;

pub(crate) use cache::{BYTES_PER_NAME, CACHE_BYTES_DEFAULT, MetadataCache};
pub(crate) use demand::{WalkStep, Walks};
pub(crate) use directories::ListingStamp;
pub(crate) use found::{Found, FoundFile};
pub(crate) use interval::SyncInterval;
pub(crate) use pages::{ListedPage, Trust, found_entries};
pub(crate) use tolerance::{AgeLimit, Tolerance};
