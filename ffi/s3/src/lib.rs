//! The S3 endpoint. A bucket is a directory below the root, and a key is a path in it. `docs/s3.md` is the guide.
//!
//! ```text
//!  server ──▶ cors ──▶ decoder ──▶ s3s: parses, checks signatures ──▶ access ──▶ calls/ ──▶ objects/, client
//! ```
//!
//! | folder or file | contents |
//! |---|---|
//! | `server` | [`Server`]: its threads, connections and TLS |
//! | `socket` | sends mapped blocks without a copy |
//! | `decoder` | HTTP around s3s: the memory of request bodies, error documents, slow answers |
//! | `access` | keys and their rights; refuses the options that Citius would have to ignore |
//! | `cors` | requests of browsers |
//! | `callers` | the users of requests, and their shares of connections and turns |
//! | `calls/` | the calls of S3 |
//! | `hub/` | the protocol of the Hugging Face Hub, on the same port and with the same keys |
//! | `objects/` | a directory as a bucket: listings in the order of keys, and ranges of files |
//! | `names`, `properties` | keys as paths and versions as ETags; metadata and tags |
//! | `payload` | the bodies of uploads, and their checksums |
//! | `limits`, `error` | the bounds of memory and time; S3's errors for those of Citius |
//!
//! Endpoints keep all essential state in the cluster, so any worker can answer any request.

mod access;
mod callers;
mod calls;
mod cors;
mod decoder;
mod error;
mod hub;
mod limits;
mod names;
mod objects;
mod payload;
mod properties;
mod server;
mod socket;

pub use access::{key_of_user, new_key};
pub use calls::calls_only;
pub use decoder::decode_only;
pub use hub::{HUB_PATH, HUB_TOKEN_PREFIX, hub_token};
pub use server::{Config, Server};

/// The region of all buckets. Requests may be signed for any other too.
pub const REGION: &str = "us-east-1";
