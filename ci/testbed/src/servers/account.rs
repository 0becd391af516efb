//! A Google service account: generates its key file and verifies the tokens that were signed with the key.
//!
//! Verifies Google's "Self-signed JWTs": RS256 with the key that the header names, the account as issuer and subject, a
//! scope, and at most one hour between issue and expiry.

use std::io;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use chrono::Utc;
use ring::signature::{RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};
use serde::{Deserialize, de::DeserializeOwned};

use super::setup;
use citius_understore::Secret;

const EMAIL: &str = "storage@citius-test.iam.gserviceaccount.com";
const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// Allowed clock difference in seconds.
const SKEW_S: i64 = 60;
const LIFE_S_MAX: i64 = 3600;

/// A service account with one key.
#[derive(Debug, Clone)]
pub struct ServiceAccount {
    key_id: String,
    /// PKCS 8, as PEM.
    private_key: Secret,
    /// PKCS 1, as DER.
    public_key: Vec<u8>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: String,
}

#[derive(Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    scope: String,
    iat: i64,
    exp: i64,
}

impl ServiceAccount {
    /// Creates the account with a new key.
    ///
    /// # Errors
    /// If `openssl` cannot create a key.
    pub fn generate() -> io::Result<Self> {
        let folder = setup::temp_folder("account")?;
        let file = folder.path().join("key.pem");
        let file = file.to_str().ok_or_else(|| io::Error::other("the path of the temporary folder is not UTF-8"))?;
        setup::openssl(&["genpkey", "-quiet", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048", "-out", file])?;
        let private_key = Secret::new(std::fs::read_to_string(file)?);
        let public_key = setup::openssl(&["rsa", "-in", file, "-RSAPublicKey_out", "-outform", "DER"])?;
        Ok(Self { key_id: setup::random_key()?, private_key, public_key })
    }

    /// The key file in the format that Google's console issues.
    pub fn key_file(&self) -> String {
        let file = serde_json::json!({
            "type": "service_account",
            "project_id": "citius-test",
            "private_key_id": self.key_id,
            "private_key": self.private_key.expose(),
            "client_email": EMAIL,
            "client_id": "1",
            "auth_uri": "https://accounts.google.com/o/oauth2/auth",
            "token_uri": "https://oauth2.googleapis.com/token",
        });
        file.to_string()
    }

    /// The id of the key.
    pub fn key_id(&self) -> &str {
        &self.key_id
    }

    /// A line from the middle of the private key, which must never appear in logs or errors.
    pub fn secret_line(&self) -> &str {
        self.private_key.expose().lines().nth(5).unwrap_or_default()
    }

    /// Whether the token was signed with this account's key and is valid now.
    pub(super) fn has_signed(&self, token: &str) -> bool {
        self.check(token).is_some()
    }

    fn check(&self, token: &str) -> Option<()> {
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, &self.public_key);
        key.verify(message.as_bytes(), &BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
        let (header, claims): (Header, Claims) = (part(header)?, part(claims)?);
        let now = Utc::now().timestamp();
        let is_ours = header.alg == "RS256" && header.kid == self.key_id && claims.iss == EMAIL && claims.sub == EMAIL;
        let is_now = claims.iat <= now + SKEW_S && now < claims.exp && claims.exp - claims.iat <= LIFE_S_MAX;
        (is_ours && is_now && claims.scope.split(' ').any(|scope| scope == SCOPE)).then_some(())
    }
}

fn part<T: DeserializeOwned>(encoded: &str) -> Option<T> {
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use ring::{rand::SystemRandom, signature};

    use super::*;

    fn token(account: &ServiceAccount, header: &serde_json::Value, claims: &serde_json::Value) -> String {
        let encoded = [header, claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let lines: String = account.private_key.expose().lines().filter(|line| !line.starts_with('-')).collect();
        let der = base64::prelude::BASE64_STANDARD.decode(lines).unwrap();
        let pair = signature::RsaKeyPair::from_pkcs8(&der).unwrap();
        let mut signed = vec![0; pair.public().modulus_len()];
        pair.sign(&signature::RSA_PKCS1_SHA256, &SystemRandom::new(), encoded.as_bytes(), &mut signed).unwrap();
        format!("{encoded}.{}", BASE64_URL_SAFE_NO_PAD.encode(signed))
    }

    /// Tests that use this verifier prove nothing if it accepts everything.
    #[test]
    fn accepts_only_valid_tokens_signed_by_this_key() {
        let account = ServiceAccount::generate().unwrap();
        let other = ServiceAccount::generate().unwrap();
        let now = Utc::now().timestamp();
        let header = |key: &str| serde_json::json!({"alg": "RS256", "typ": "JWT", "kid": key});
        let claims = |issuer: &str, scope: &str, from: i64, to: i64| {
            let from = now + from;
            let to = now + to;
            serde_json::json!({"iss": issuer, "sub": issuer, "scope": scope, "iat": from, "exp": to})
        };
        let good = token(&account, &header(&account.key_id), &claims(EMAIL, SCOPE, 0, 3600));
        assert!(account.has_signed(&good));
        assert!(!other.has_signed(&good));
        let forged = token(&other, &header(&account.key_id), &claims(EMAIL, SCOPE, 0, 3600));
        assert!(!account.has_signed(&forged));
        for (issuer, scope, from, to) in [
            ("x@y", SCOPE, 0, 3600),
            (EMAIL, "https://www.googleapis.com/auth/drive", 0, 3600),
            (EMAIL, SCOPE, -3600, -1),
            (EMAIL, SCOPE, 120, 3600),
            (EMAIL, SCOPE, 0, 7200),
        ] {
            assert!(!account.has_signed(&token(&account, &header(&account.key_id), &claims(issuer, scope, from, to))));
        }
    }
}
