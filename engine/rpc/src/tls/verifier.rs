//! The client's TLS configuration. The TLS handshake accepts any certificate. The server is authenticated afterwards:
//! by the token handshake, and by `check_chain` if the client has CA certificates.

use core::net::Ipv4Addr;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore, SignatureScheme, version};
use std::sync::Arc;

/// The prefix of the subject name of a cluster's certificate authority.
const AUTHORITY_NAME: &[u8] = b"Citius CA ";

/// The cryptography of all TLS connections.
#[expect(deprecated, reason = "rustls prefers aws-lc, for post-quantum key exchange; all other cryptography is ring's")]
pub fn crypto_provider() -> CryptoProvider {
    use rustls::crypto::ring::{default_provider, kx_group};
    // rustls would begin with P-384, for which ring has no fast code.
    CryptoProvider { kx_groups: vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1], ..default_provider() }
}

/// Makes [`crypto_provider`] the default of the process, which reqwest needs. An earlier default stays.
pub fn install_crypto_provider() {
    drop(crypto_provider().install_default());
}

/// Creates a client session. Sessions share no state, so a forked process inherits no held lock and no session ticket.
pub(super) fn client() -> Result<ClientConnection, Error> {
    let provider = crypto_provider();
    let verifier = Arc::new(AnyCertificate(provider.signature_verification_algorithms));
    // Allow only TLS 1.3, because in older versions the exported channel binding is not unique to a session.
    let builder = ClientConfig::builder_with_provider(provider.into()).with_protocol_versions(&[&version::TLS13])?;
    let mut config = builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.resumption = Resumption::disabled();
    // Passing an IP address keeps rustls from sending a server name (SNI).
    ClientConnection::new(Arc::new(config), ServerName::from(Ipv4Addr::UNSPECIFIED))
}

/// Checks that a Citius authority among `authorities` has signed the server's certificate. Host names are not compared,
/// because a cluster's authority signs only for its own servers. Other authorities are ignored, since public ones sign
/// for everybody.
pub(super) fn check_chain(chain: &[CertificateDer<'_>], authorities: &[u8]) -> Result<(), Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(authorities).map_while(Result::ok));
    roots.roots.retain(|root| root.subject.windows(AUTHORITY_NAME.len()).any(|text| text == AUTHORITY_NAME));
    let server = chain.first().ok_or(Error::NoCertificatesPresented)?.try_into()?;
    let algorithms = crypto_provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&server, &roots, &[], UnixTime::now(), algorithms)
}

/// Accepts any certificate whose key has signed the handshake. Its validity period and host names are not checked.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
