//! The S3 endpoint. A bucket is a mounted bucket or a directory below the root, and a key is a path in it.
//! `docs/s3.md` is the guide.
//!
//! ```text
//!  server ──▶ cors ──▶ decoder ──▶ s3s: parses, checks signatures ──▶ access ──▶ calls/ ──▶ objects/, client
//! ```
//!
//! - `server` has [`Server`], which runs the threads, connections and TLS.
//! - `socket` sends memory-mapped blocks without a copy.
//! - `decoder` limits the memory of request bodies, adds details to errors, and keeps slow responses alive.
//! - `access` checks access keys, and refuses the S3 options that Citius does not support.
//! - `cors` checks cross-origin requests from browsers.
//! - `callers` identifies users, and limits each user's connections and concurrent modifying requests.
//! - `calls/` implements the S3 operations.
//! - `hub/` serves the Hugging Face Hub API, on the same port and with the same access keys.
//! - `objects/` lists a directory tree in key order, and streams byte ranges of files.
//! - `routes` decides which mount serves a key. `fetched` keeps the master's tables of mounts and access keys.
//! - `names` converts keys to paths and versions to ETags. `properties` stores metadata and tags.
//! - `payload` reads the bodies of uploads, and verifies their checksums.
//! - `xml` keeps the control characters of names intact in answers.
//! - `limits` defines memory limits and timeouts. `error` converts Citius errors to S3 errors.
//!
//! Endpoints keep all essential state in the cluster, so any worker can answer any request.

mod access;
mod callers;
mod calls;
mod cors;
mod decoder;
mod error;
mod fetched;
mod hub;
mod limits;
mod names;
mod objects;
mod payload;
mod properties;
mod routes;
mod server;
mod socket;
mod xml;

pub use access::{key_of_user, new_key};
pub use calls::calls_only;
pub use decoder::decode_only;
pub use hub::{HUB_PATH, HUB_TOKEN_PREFIX, hub_token};
pub use routes::real_name;
pub use server::{Config, Server};

/// The region of all buckets. Requests may be signed for any other too.
pub const REGION: &str = "us-east-1";

/// The runtime for the endpoint's client. With it, the thread that a reply wakes also answers the request.
pub const CLIENT_RUNTIME: &dyn citius_rpc::Runtime = &citius_rpc::Tokio;
