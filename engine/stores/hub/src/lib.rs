//! `hf://`: the Hugging Face Hub as a read-only under-store. `docs/models.md` is the guide.
//!
//! The Hub's metadata is cached in the *catalog*, a key-value map that the masters replicate in their Raft log.
//!
//! ```text
//!  master:  stat, list ──▶ revisions ──▶ the catalog in the log ──only if it lacks the answer──▶ api ──▶ transport
//!  worker:  read ────────▶ content ──the version token has the commit and the hash─────────────▶ api ──▶ transport
//! ```
//!
//! - `connect` parses the URI and the options of a mount.
//! - `store` implements the `UnderStore` trait.
//! - `revisions` pins each branch to one commit, and caches that commit's listings.
//! - `memory_catalog` is an in-memory catalog for a store that no master has mounted.
//! - `content` reads and verifies files.
//! - `api` sends requests to the Hub, and interprets its errors.
//! - `transport` follows redirects, and sends the access token only to the Hub.

mod api;
mod connect;
mod content;
mod memory_catalog;
mod revisions;
mod store;
mod transport;

pub use content::SMALL_BYTES_MAX;

use citius_understore::Backend;

pub use connect::{ENDPOINT_OPTION, TOKEN_OPTION};

/// Registers the `hf://` URI scheme as a kind of under-store.
pub const HUB_STORES: &[Backend] = &[Backend::new(&["hf"], connect::open)];
