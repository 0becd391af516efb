//! Loads a certificate supplied by an administrator, and reloads it periodically, because tools such as certbot and
//! cert-manager renew it by replacing its files.

use crate::acceptor::http_config;
use crate::authority::Identity;
use citius_wire::read_key_list;
use core::time::Duration;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

/// After this time, the next connection reloads the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// A certificate and its key in PEM files.
#[derive(Debug)]
pub struct CertificateFiles {
    certificate: PathBuf,
    key: PathBuf,
    loaded: Mutex<(Instant, Arc<ServerConfig>)>,
}

impl CertificateFiles {
    /// Reads the certificate of the server, followed by those of its issuers, and its private key.
    ///
    /// # Errors
    /// If a file cannot be read or parsed, or the key is not that of the certificate. The message names the file.
    pub fn open(certificate: &Path, key: &Path) -> io::Result<Self> {
        let loaded = Mutex::new((Instant::now(), load(certificate, key)?));
        Ok(Self { certificate: certificate.to_owned(), key: key.to_owned(), loaded })
    }

    /// Returns the TLS configuration, reloading the files if that is due. If they are invalid, the previous
    /// configuration is kept, because a renewal may have replaced only one of the two files so far.
    pub(crate) fn get(&self, now: Instant) -> Arc<ServerConfig> {
        let (read_at, config) = &mut *self.loaded.lock();
        if now.saturating_duration_since(*read_at) >= RELOAD_INTERVAL {
            *read_at = now;
            match load(&self.certificate, &self.key) {
                Ok(renewed) => *config = renewed,
                Err(error) => tracing::warn!("{error}; the previous certificate stays in use"),
            }
        }
        Arc::clone(config)
    }
}

fn load(certificate: &Path, key: &Path) -> io::Result<Arc<ServerConfig>> {
    let invalid =
        |file: &Path, why: &dyn core::fmt::Display| io::Error::other(format!("cannot use {}: {why}", file.display()));
    let read = |file: &Path| std::fs::File::open(file).and_then(read_key_list).map_err(|error| invalid(file, &error));
    // Drop the parser's errors, because they quote the file, which may hold a private key.
    let chain = CertificateDer::pem_slice_iter(&read(certificate)?)
        .collect::<Result<_, _>>()
        .map_err(|_| invalid(certificate, &"it is not PEM"))?;
    let key = PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|_| invalid(key, &"it has no private key in PEM"))?;
    http_config(Identity { chain, key }).map_err(|error| invalid(certificate, &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::Authority;
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use citius_wire::Token;
    use std::time::SystemTime;

    #[test]
    fn replaced_files_are_used_once_both_fit() {
        let folder = tempfile::tempdir().unwrap();
        let certificate = folder.path().join("certificate");
        let key = folder.path().join("key");
        let issue = || Authority::of(&Token([1; 32])).unwrap().issue(Vec::new(), SystemTime::now()).unwrap();
        let write = |file: &Path, label: &str, der: &[u8]| {
            let text = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der));
            std::fs::write(file, text).unwrap();
        };
        let old = issue();
        let new = issue();
        write(&certificate, "CERTIFICATE", &old.chain[0]);
        write(&key, "PRIVATE KEY", old.key.secret_der());
        let files = CertificateFiles::open(&certificate, &key).unwrap();
        let start = Instant::now();
        let first = files.get(start);

        write(&certificate, "CERTIFICATE", &new.chain[0]);
        assert!(CertificateFiles::open(&certificate, &key).is_err());
        assert!(Arc::ptr_eq(&first, &files.get(start + RELOAD_INTERVAL)));
        write(&key, "PRIVATE KEY", new.key.secret_der());
        assert!(Arc::ptr_eq(&first, &files.get(start + RELOAD_INTERVAL)));
        assert!(!Arc::ptr_eq(&first, &files.get(start + 2 * RELOAD_INTERVAL)));
    }
}
