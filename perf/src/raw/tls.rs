//! The TLS baseline for benchmarks: plain rustls over the connections of [`tcp`](super::tcp), with the cipher suite
//! that Citius negotiates.

use anyhow::{Context as _, Result};
use citius_rpc::crypto_provider;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

const NAME: &str = "localhost";
/// The most bytes that are encrypted per send system call, the same as in Citius. With rustls's default of 64 KiB, the
/// baseline would need more calls.
const SEND_BYTES_MAX: usize = 256 << 10;

pub(crate) type ClientStream = StreamOwned<ClientConnection, TcpStream>;

/// Accepts a TLS connection. It first sends a new certificate unencrypted, with a length prefix, for the client to
/// trust.
pub(crate) fn accept(mut socket: TcpStream) -> Result<StreamOwned<ServerConnection, TcpStream>> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = CertificateDer::from(CertificateParams::new([NAME.to_owned()])?.self_signed(&key)?);
    socket.write_all(&[&(certificate.len() as u16).to_le_bytes()[..], &certificate].concat())?;
    let builder =
        ServerConfig::builder_with_provider(crypto_provider().into()).with_safe_default_protocol_versions()?;
    let config = builder.with_no_client_auth().with_single_cert(vec![certificate], key.into())?;
    let mut tls = ServerConnection::new(config.into())?;
    tls.set_buffer_limit(Some(SEND_BYTES_MAX));
    Ok(StreamOwned::new(tls, socket))
}

pub(crate) fn connect(mut socket: TcpStream) -> Result<ClientStream> {
    let mut length = [0; 2];
    socket.read_exact(&mut length).context("receiving the certificate")?;
    let mut certificate = vec![0; u16::from_le_bytes(length).into()];
    socket.read_exact(&mut certificate).context("receiving the certificate")?;
    let mut roots = RootCertStore::empty();
    roots.add(certificate.into())?;
    let builder =
        ClientConfig::builder_with_provider(crypto_provider().into()).with_safe_default_protocol_versions()?;
    let config = builder.with_root_certificates(roots).with_no_client_auth();
    Ok(StreamOwned::new(ClientConnection::new(config.into(), NAME.try_into()?)?, socket))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{PageKind, WorkingSet};
    use crate::raw::tcp::{Client, Workload, serve};
    use citius_bench::Offsets;
    use std::net::{Ipv4Addr, TcpListener};

    #[test]
    fn returns_the_right_bytes() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let [served, set] = [(); 2].map(|()| WorkingSet::new(8 << 20, PageKind::Small).unwrap());
        std::thread::spawn(move || serve(&listener, &served, accept));
        let workload = Workload { requests: 12, length: 1 << 20, depth: 4 };
        let check = |offset, bytes: &[u8], _| assert!(bytes == &set[offset as usize..][..workload.length], "{offset}");
        let mut client = Client::connect_with(address, connect).unwrap();
        client.run(workload, &mut Offsets::new(0, set.len(), workload.length), check).unwrap();
    }
}
