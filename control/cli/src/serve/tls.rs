//! The TLS settings of a server process.

use crate::args::TlsFlags;
use crate::error::CliError;
use citius_client::{TlsMode, Token};
use citius_tls::{Acceptor, CertificateFiles};
use std::path::Path;
use std::sync::Arc;

/// A server's sources of TLS certificates: the files that its flags name, if any, and the token from which the
/// cluster's own authority is derived.
pub(super) struct Tls {
    files: Option<Arc<CertificateFiles>>,
    token: Token,
}

impl Tls {
    /// Reads the certificate files that the flags name, and warns if TLS is off.
    pub(super) fn prepare(flags: &TlsFlags, token: &Token) -> Result<Self, CliError> {
        if TlsMode::of_process() == TlsMode::Off {
            tracing::warn!(
                "TLS is off: anybody on the network can read and change files, paths and the keys of under-stores"
            );
        }
        let files = open_files(flags.tls_cert.as_deref(), flags.tls_key.as_deref(), "--tls-cert and --tls-key")?;
        Ok(Self { files, token: token.clone() })
    }

    /// Returns a TLS acceptor for a server that clients may reach under any of `names`, under this machine's host name,
    /// or under the host part of the address `advertise`.
    pub(super) fn acceptor(&self, names: impl IntoIterator<Item = String>, advertise: Option<&str>) -> Acceptor {
        let advertised = advertise.and_then(|address| address.rsplit_once(':')).map(|(host, _)| host.to_owned());
        let mut acceptor = Acceptor::new(&self.token, names.into_iter().chain(advertised).chain([super::host_name()]));
        acceptor.files.clone_from(&self.files);
        acceptor
    }
}

pub(super) fn open_files(
    certificate: Option<&Path>,
    key: Option<&Path>,
    flags: &str,
) -> Result<Option<Arc<CertificateFiles>>, CliError> {
    match (certificate, key) {
        (None, None) => Ok(None),
        (Some(certificate), Some(key)) => CertificateFiles::open(certificate, key)
            .map(|files| Some(Arc::new(files)))
            .map_err(|error| CliError::failure(error.to_string())),
        _ => Err(CliError::usage(format!("TLS needs both {flags}"))),
    }
}
