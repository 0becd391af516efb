//! Under-stores that are object stores: Amazon S3 and compatible stores, Google Cloud Storage, Alibaba OSS, Azure Blob
//! Storage and OpenStack Swift.
//!
//! ```text
//!  UnderStore ◀── object/: files, directories and staged writes on top of keys
//!                     ▲ Protocol: requests for keys
//!            s3/   azure/   swift/
//!                     │
//!             citius-store-http: signatures, limits, retries, counters
//! ```
//! | folder | contents |
//! |---|---|
//! | `object/` | code that all object stores share |
//! | `s3/` | `s3://`, `gs://`, `oss://` |
//! | `azure/` | `abfs://`, `wasb://`, `az://` |
//! | `swift/` | `swift://`: logins and requests |
//! | `login/` | runs the logins of Amazon, Google, Azure and Alibaba, which a library implements |
//! | `connect.rs` | the options for connections, which the stores share |
//! | `settings.rs` | a mount's options above what it inherits; refuses options that would have no effect |
//! | `ini.rs` | the files of settings of Amazon's and Azure's tools |
//! | `key_file.rs` | credential files, which are read again when they change |

mod azure;
mod connect;
#[cfg(test)]
mod document;
mod ini;
mod key_file;
mod login;
pub mod object;
mod s3;
mod settings;
mod swift;

use std::sync::Arc;

use citius_understore::Backend;

pub use s3::{KeyIssuer, ListedBucket, S3_METADATA, SdkKeys, SdkSettings, list_buckets};

/// The backends of this crate.
pub const OBJECT_STORES: &[Backend] = &[
    Backend::new(&["s3", "s3a"], |spec| Ok(Arc::new(s3::open_aws(&spec.uri, &spec.options)?)))
        .with_aliases(s3::AWS_ALIASES, s3::translate_aws),
    Backend::new(&["gs", "gcs"], |spec| Ok(Arc::new(s3::open_gcs(&spec.uri, &spec.options)?)))
        .with_aliases(s3::GCS_ALIASES, s3::translate_gcs),
    Backend::new(&["oss"], |spec| Ok(Arc::new(s3::open_oss(&spec.uri, &spec.options)?)))
        .with_aliases(s3::OSS_ALIASES, s3::translate_oss),
    Backend::new(&["abfs", "abfss", "wasb", "wasbs", "az", "azure"], |spec| {
        Ok(Arc::new(azure::open(&spec.uri, &spec.options)?))
    })
    .with_aliases(azure::ALIASES, azure::translate),
    Backend::new(&["swift"], |spec| Ok(Arc::new(swift::open(&spec.uri, &spec.options)?)))
        .with_aliases(swift::ALIASES, swift::translate),
];

/// Builds mount options from pairs.
#[cfg(test)]
fn options(pairs: &[(&str, &str)]) -> std::collections::BTreeMap<String, citius_understore::Secret> {
    citius_understore::MountSpec::with("", pairs).options
}

/// Request signatures, for `citius run` and for test servers, which check them.
pub mod signature {
    pub use crate::azure::SharedKey;
    pub use crate::s3::v4::{AWS4, AWS4_EXPRESS, AWS4_EXPRESS_SESSION, AccessKeys, GOOG4, OSS4, Scheme, Scope, aws4};
}
