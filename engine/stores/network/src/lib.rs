//! Under-stores that are network file systems: HDFS, WebDAV and plain web servers, SFTP, and the services of OpenDAL.
//!
//! ```text
//!  UnderStore ◀── tree/: versions, name order and staged writes, built on calls by path
//!                     ▲ Protocol: stat, list, read, create, rename, …
//!        hdfs/   webdav/   sftp/   opendal/
//! ```
//! | folder | contents |
//! |---|---|
//! | `tree/` | the code that all network file systems share |
//! | `hdfs/` | `hdfs://` |
//! | `webdav/` | `webdav://`, `http://` |
//! | `sftp/` | `sftp://` (feature `sftp`) |
//! | `opendal/` | `opendal+SERVICE://`, read-only (feature `opendal`) |

#[cfg(test)]
#[path = "../../object/src/document.rs"]
mod document;
mod hdfs;
#[cfg(feature = "opendal")]
mod opendal;
#[cfg(feature = "sftp")]
mod sftp;
pub mod tree;
mod webdav;

use std::sync::Arc;

use citius_understore::Backend;

#[cfg(test)]
const REGISTRY: citius_understore::Registry = citius_understore::Registry::new(&[NETWORK_STORES]);

/// The backends of this crate.
pub const NETWORK_STORES: &[Backend] = &[
    Backend::new(&["hdfs"], |spec| Ok(Arc::new(hdfs::open(spec)?))).with_aliases(hdfs::ALIASES, hdfs::translate),
    Backend::new(&["http", "https", "webdav", "webdavs", "dav", "davs"], |spec| Ok(Arc::new(webdav::open(spec)?)))
        .with_aliases(webdav::ALIASES, webdav::translate),
    #[cfg(feature = "sftp")]
    Backend::new(&["sftp"], |spec| Ok(Arc::new(sftp::open(spec)?))),
    #[cfg(not(feature = "sftp"))]
    Backend::not_built(&["sftp"], "sftp"),
    #[cfg(feature = "opendal")]
    Backend::new(&[opendal::SCHEME], |spec| Ok(Arc::new(opendal::open(spec)?))),
    #[cfg(not(feature = "opendal"))]
    Backend::not_built(&["opendal+"], "opendal"),
];
