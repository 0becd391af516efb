//! Test infrastructure of Citius: starters of real servers, scripted servers, in-memory stores, and the conformance
//! suite that every under-store must pass.
//!
//! | file | contents |
//! |---|---|
//! | `servers/` | starters of real servers, emulators, and proxies that authenticate, count, delay or corrupt |
//! | `conformance/` | [`conformance()`]: checks the contract of an under-store, point by point |
//! | `bucket.rs` | [`Bucket`]: an object store in memory, with injected faults |
//! | `memory.rs` | [`MemoryStore`]: `memory://` |
//! | `example.rs` | `example://`: the worked example of engine/stores/README.md |
//! | `fault.rs` | [`FaultyStore`]: wraps a store and injects faults |
//! | `split.rs` | [`SplitStore`]: writes through one store and reads through another |
//! | `fuse.rs` | [`FuseFolder`]: a mounted file system that can stop answering |
//! | `process.rs` | runs a test in its own process, and finds the built programs |
//! | `with_bucket.rs` | the program that shares one S3 server among test processes |
//! | `run_conformance.rs` | the program that runs the conformance suite on a user's own store |
//! | `record.rs` | records suite results for ci/record/under-stores.md |

#![allow(clippy::missing_panics_doc)]

mod bucket;
mod conformance;
mod example;
mod fault;
mod fuse;
mod memory;
mod process;
mod record;
pub mod servers;
mod split;

use std::sync::Arc;
use std::time::{Duration, Instant};

use citius_network_stores::NETWORK_STORES;
use citius_object_stores::OBJECT_STORES;
use citius_understore::{Backend, Error, FOLDERS, MountSpec, Registry, Result, UnderStore};

pub use bucket::{Bucket, EmulatedStore, Request, RequestFault};
pub use conformance::{Outcome, OwnDirectory, Point, Report, conformance, conformance_except, points};
pub use fault::{Fault, FaultyStore, Operation};
pub use fuse::FuseFolder;
pub use memory::MemoryStore;
pub use process::{build_dir, is_subprocess, run_in_subprocess};
pub use record::{RECORD_DIR_VARIABLE, Suite, SuiteResult};
pub use split::SplitStore;

/// All backends of Citius, and the in-memory ones that exist only for tests.
pub const REGISTRY: Registry = Registry::new(&[FOLDERS, OBJECT_STORES, NETWORK_STORES, IN_MEMORY]);

const IN_MEMORY: &[Backend] = &[
    Backend::new(&["example"], |spec| Ok(Arc::new(example::open(spec)?))),
    Backend::new(&["memory"], |spec| Ok(MemoryStore::named(&spec.uri))),
];

/// Returns pseudo-random bytes, which do not compress and are the same in every run.
pub fn noise(length: usize, seed: u64) -> Vec<u8> {
    // BLAKE3 is optimised in every profile. A generator in this crate would take longer than most tests.
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// Installs the TLS implementation of the process. Clients of the crate `object_store` need it before they are created;
/// [`open`] installs it, too.
pub fn install_tls() {
    drop(citius_store_http::client_builder());
}

/// Opens an under-store of any kind, in-memory ones included.
///
/// # Errors
/// Those of [`Registry::open`].
pub fn open(spec: &MountSpec) -> Result<Arc<dyn UnderStore>> {
    REGISTRY.open(spec)
}

/// Repeats the check of a store until it succeeds. A check waits for 5 s at most, because a user is waiting; a server
/// on a busy machine may need longer.
///
/// # Errors
/// The last error, after a minute.
pub async fn check_patiently(store: &dyn UnderStore) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match store.check().await {
            Err(Error::Unreachable { .. }) if Instant::now() < deadline => {}
            checked => return checked,
        }
    }
}
