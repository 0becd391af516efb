//! The certificate authority of a cluster. Its key is derived from the cluster's token, so every server has it without
//! storing or sending it, and its certificate is the same everywhere, byte for byte.
//!
//! The keys are ECDSA on P-256, because browsers accept no Ed25519.

use citius_wire::Token;
use core::time::Duration;
use p256::ecdsa::{self, DerSignature, signature::Signer as _};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm, SigningKey, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::time::SystemTime;

const KEY_CONTEXT: &str = "citius 2026-12-29 key of the certificate authority";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// A certificate is valid for this long after it is issued.
const LIFETIME: Duration = DAY.saturating_mul(7);
/// A certificate's validity starts this long before it is issued, for clients whose clock is behind.
const BACKDATING: Duration = DAY;

/// A certificate chain that starts with the server's certificate, and the server's private key.
pub(crate) struct Identity {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

pub(crate) struct Authority {
    key: ecdsa::SigningKey,
    /// The public key, as an uncompressed curve point.
    public_key: Vec<u8>,
}

impl Authority {
    pub(crate) fn of(token: &Token) -> Result<Self, Error> {
        let key = ecdsa::SigningKey::from_slice(&blake3::derive_key(KEY_CONTEXT, &token.0));
        let key = key.map_err(|_| Error::CouldNotParseKeyPair)?;
        Ok(Self { public_key: key.verifying_key().to_sec1_point(false).as_bytes().to_vec(), key })
    }

    /// Generates a private key and a certificate for these host names and addresses. The returned chain ends with the
    /// CA's certificate.
    pub(crate) fn issue(&self, names: Vec<String>, now: SystemTime) -> Result<Identity, Error> {
        let own = self.parameters();
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut server = CertificateParams::new(names)?;
        server.distinguished_name = common_name("Citius server".to_owned());
        (server.not_before, server.not_after) = ((now - BACKDATING).into(), (now + LIFETIME).into());
        server.is_ca = IsCa::ExplicitNoCa;
        server.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        server.use_authority_key_identifier_extension = true;
        let chain =
            vec![server.signed_by(&key, &Issuer::from_params(&own, self))?.into(), own.self_signed(self)?.into()];
        Ok(Identity { chain, key: key.into() })
    }

    fn parameters(&self) -> CertificateParams {
        let mut own = CertificateParams::default();
        // Make the name unique to the cluster, because a client that trusts several clusters looks an issuer up by its
        // name.
        own.distinguished_name = common_name(format!("Citius CA {}", &blake3::hash(self.der_bytes()).to_hex()[..16]));
        (own.not_before, own.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2120, 1, 1));
        own.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        own.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        own
    }
}

impl PublicKeyData for Authority {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for Authority {
    /// The same message always gets the same signature (RFC 6979).
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: DerSignature = self.key.try_sign(message).map_err(|_| Error::RemoteKeyError)?;
        Ok(signature.as_bytes().to_vec())
    }
}

fn common_name(text: String) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::UnixTime;
    use rustls::{ClientConfig, ClientConnection, HandshakeKind, NamedGroup, RootCertStore, ServerConnection};

    const TOKEN: Token = Token([0xa5; 32]);
    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn chain(token: &Token) -> Vec<CertificateDer<'static>> {
        let names = ["node1", "*.s3.example", "10.0.0.1"].map(str::to_owned).into();
        Authority::of(token).unwrap().issue(names, SystemTime::UNIX_EPOCH + NOW).unwrap().chain
    }

    /// Users install the CA certificate on their clients, so its bytes must not change when a dependency is upgraded.
    #[test]
    fn a_token_always_gives_the_same_authority() {
        assert_eq!(&blake3::hash(&chain(&TOKEN)[1]).to_hex()[..32], "8f86aa429628ee7c4bd6ea414e94a7b1");
    }

    /// The libraries default to P-384, whose handshakes take so long that reconnecting clients starve a busy master.
    #[test]
    fn a_handshake_takes_one_hello_and_only_fast_curves() {
        let issued = Authority::of(&TOKEN).unwrap().issue(vec!["node1".to_owned()], SystemTime::now()).unwrap();
        assert_eq!(KeyPair::try_from(issued.key.secret_der()).unwrap().algorithm(), &PKCS_ECDSA_P256_SHA256);
        let mut roots = RootCertStore::empty();
        roots.add(issued.chain[1].clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(citius_rpc::crypto_provider().into());
        let config = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let mut client =
            ClientConnection::new(config.with_no_client_auth().into(), "node1".try_into().unwrap()).unwrap();
        let mut server = ServerConnection::new(crate::acceptor::rpc_config(issued).unwrap()).unwrap();
        let mut hello = Vec::new();
        client.write_tls(&mut hello).unwrap();
        server.read_tls(&mut &hello[..]).unwrap();
        server.process_new_packets().unwrap();
        let group = server.negotiated_key_exchange_group().map(|group| group.name());
        assert_eq!((group, server.handshake_kind()), (Some(NamedGroup::X25519), Some(HandshakeKind::Full)));
    }

    #[test]
    fn a_certificate_is_valid_only_for_its_cluster_names_and_week() {
        let mut roots = RootCertStore::empty();
        roots.add(chain(&TOKEN).remove(1)).unwrap();
        let provider = citius_rpc::crypto_provider().into();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build().unwrap();
        let is_valid = |token: &Token, name: &str, at: Duration| {
            let name = name.try_into().unwrap();
            let at = UnixTime::since_unix_epoch(at);
            verifier.verify_server_cert(&chain(token)[0], &[], &name, &[], at).is_ok()
        };
        for name in ["node1", "bucket.s3.example", "10.0.0.1"] {
            assert!(is_valid(&TOKEN, name, NOW), "{name}");
        }
        assert!(!is_valid(&TOKEN, "node2", NOW) && !is_valid(&TOKEN.for_clients(), "node1", NOW));
        assert!(is_valid(&TOKEN, "node1", NOW - BACKDATING) && is_valid(&TOKEN, "node1", NOW + LIFETIME));
        assert!(!is_valid(&TOKEN, "node1", NOW + LIFETIME + DAY));
    }
}
