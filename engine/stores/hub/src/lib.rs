//! `hf://`: the Hugging Face Hub as a read-only under-store. `docs/models.md` is the guide.
//!
//! ```text
//!  master:  stat, list ──▶ revisions ──▶ the catalog in the log ──only if it lacks the answer──▶ api ──▶ transport
//!  worker:  read ────────▶ content ──the version token has the commit and the hash─────────────▶ api ──▶ transport
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `connect` | the URI and the options of a mount |
//! | `store` | the contract of under-stores |
//! | `revisions` | keeps each branch at one commit, with the listings of that commit |
//! | `memory_catalog` | the catalog of a store that is not a master's |
//! | `content` | reads and verifies files |
//! | `api` | the requests to the Hub, and the meaning of its refusals |
//! | `transport` | follows redirects, and sends the token only to the Hub |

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

/// The backend of this crate.
pub const HUB_STORES: &[Backend] = &[Backend::new(&["hf"], connect::open)];
