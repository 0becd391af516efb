//! A signed JSON Web Token (RFC 7515 and 7519), checked as OpenID Connect Core 3.1.3.7 asks.
//!
//! Invariant: signatures are verified only with public keys that the provider has published. A token cannot supply its
//! own key, nor choose the algorithm `none` or a symmetric one. Verification uses the `ring` crate, like the rest of
//! Citius; the `jsonwebtoken` crate would add a second cryptography library.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use citius_wire::UserRole;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;
use std::time::Duration;

/// How far the provider's clock may be ahead.
const SKEW_SECONDS_MAX: f64 = 60.0;

/// A decoded token. Nothing in it can be trusted until [`IdToken::is_signed_by`] holds.
pub(crate) struct IdToken<'a> {
    header: Value,
    claims: Value,
    signed: &'a str,
    signature: Vec<u8>,
}

/// The user whose identity a sign-in has proved.
#[derive(Debug, PartialEq, Eq)]
pub struct Subject {
    /// The Citius user name. A Kubernetes service account becomes `NAME@NAMESPACE.svc`, because user names cannot
    /// contain colons.
    pub user: String,
    /// The time that the token has left.
    pub lifetime: Duration,
    /// The role with which an unknown user is added; `None` if such a user is refused.
    pub role_if_new: Option<UserRole>,
    /// The groups that the ID token lists for the user, or `None` if groups are managed in Citius instead.
    pub groups: Option<Vec<String>>,
}

impl Subject {
    /// Creates the subject for a user who must already exist, and whose groups are not changed.
    pub fn new(user: String, lifetime: Duration) -> Self {
        Self { user, lifetime, role_if_new: None, groups: None }
    }
}

impl<'a> IdToken<'a> {
    pub(crate) fn decode(text: &'a str) -> Option<Self> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let json = |part| serde_json::from_slice(&bytes(part)?).ok();
        Some(Self { header: json(header)?, claims: json(claims)?, signed, signature: bytes(signature)? })
    }

    pub(crate) fn is_from(&self, issuer: &str, audience: &str) -> bool {
        let named = &self.claims["aud"];
        self.claims["iss"] == issuer
            && (named == audience || named.as_array().is_some_and(|all| all.iter().any(|listed| listed == audience)))
    }

    /// Whether the token has a valid signature by `key`, which is a JSON Web Key (RFC 7517).
    pub(crate) fn is_signed_by(&self, key: &Value) -> bool {
        let fits =
            |field: &str| key[field].is_null() || self.header[field].is_null() || key[field] == self.header[field];
        let is_for_signing = key["use"].is_null() || key["use"] == "sig";
        self.header["crit"].is_null() && fits("kid") && fits("alg") && is_for_signing && self.verify(key).is_some()
    }

    fn verify(&self, key: &Value) -> Option<()> {
        let part = |name: &str| bytes(key[name].as_str()?);
        let message = self.signed.as_bytes();
        let rsa = |algorithm| {
            // Leading zeros are stripped, because some providers write the modulus as a signed number.
            let n = part("n")?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<_>>();
            RsaPublicKeyComponents { n, e: part("e")? }.verify(algorithm, message, &self.signature).ok()
        };
        let ecdsa = |algorithm: &'static signature::EcdsaVerificationAlgorithm| {
            let uncompressed = [vec![4], part("x")?, part("y")?].concat();
            UnparsedPublicKey::new(algorithm, uncompressed).verify(message, &self.signature).ok()
        };
        match (key["kty"].as_str()?, self.header["alg"].as_str()?) {
            ("RSA", "RS256") => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            ("RSA", "RS384") => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            ("RSA", "RS512") => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            ("RSA", "PS256") => rsa(&signature::RSA_PSS_2048_8192_SHA256),
            ("EC", "ES256") => ecdsa(&signature::ECDSA_P256_SHA256_FIXED),
            ("EC", "ES384") => ecdsa(&signature::ECDSA_P384_SHA384_FIXED),
            _ => None,
        }
    }

    /// Checks that the token is valid at the Unix time `now`, and reads the user name from the claim named `claim`.
    pub(crate) fn subject(&self, claim: &str, now: Duration) -> Result<Subject, &'static str> {
        let from_now = |name: &str| self.claims[name].as_f64().map(|seconds| seconds - now.as_secs_f64());
        let lifetime = from_now("exp").and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let lifetime = lifetime.ok_or("the ID token has expired")?;
        if !self.claims["nbf"].is_null() && from_now("nbf").is_none_or(|seconds| seconds > SKEW_SECONDS_MAX) {
            return Err("the ID token is not valid yet");
        }
        // Amazon Cognito sends `email_verified` as a string instead of a boolean.
        if claim == "email" && self.claims["email_verified"] != true && self.claims["email_verified"] != "true" {
            return Err("the provider has not verified the email address");
        }
        let name = self.claims[claim].as_str().ok_or("the ID token lacks the claim that names its user")?;
        let user = match name.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':')) {
            Some((namespace, account)) => format!("{account}@{namespace}.svc"),
            None => name.to_owned(),
        };
        Ok(Subject::new(user, lifetime))
    }

    /// Returns the group names in a claim, which is a list or a single string. Leading slashes are stripped, because
    /// Keycloak writes groups as paths.
    pub(crate) fn groups(&self, claim: &str) -> impl Iterator<Item = &str> {
        let value = &self.claims[claim];
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        values.iter().filter_map(Value::as_str).map(|name| name.trim_start_matches('/'))
    }
}

fn bytes(base64: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(base64).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as P256, EcdsaKeyPair, KeyPair as _};
    use serde_json::json;

    /// Signs a token with a new key pair. Returns the token, and the public key as a JSON Web Key.
    fn sign(header: &Value, claims: &Value) -> (String, Value) {
        let random = ring::rand::SystemRandom::new();
        let text = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&P256, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(&P256, pkcs8.as_ref(), &random).unwrap();
        let signed = [header, claims].map(|part| text(part.to_string().as_bytes())).join(".");
        let (x, y) = key.public_key().as_ref()[1..].split_at(32);
        let signature = text(key.sign(&random, signed.as_bytes()).unwrap().as_ref());
        (format!("{signed}.{signature}"), json!({ "kty": "EC", "kid": "1", "x": text(x), "y": text(y) }))
    }

    #[test]
    fn only_the_published_key_with_its_algorithm_signs() {
        for (header, is_valid) in [
            (json!({ "alg": "ES256", "kid": "1" }), true),
            (json!({ "alg": "ES256" }), true),
            (json!({ "alg": "ES256", "kid": "2" }), false),
            (json!({ "alg": "ES256", "crit": ["later"] }), false),
            (json!({ "alg": "RS256" }), false),
            (json!({}), false),
        ] {
            let (text, key) = sign(&header, &json!({}));
            let (_, other_key) = sign(&header, &json!({}));
            let token = IdToken::decode(&text).unwrap();
            assert_eq!([&key, &other_key].map(|key| token.is_signed_by(key)), [is_valid, false], "{header}");
        }
    }

    #[test]
    fn claims_name_the_user_while_the_token_is_valid() {
        for (claim, claims, user) in [
            ("sub", json!({ "sub": "ada", "exp": 1010, "nbf": 1060 }), Some("ada")),
            ("sub", json!({ "sub": "system:serviceaccount:ml:train", "exp": 1010 }), Some("train@ml.svc")),
            ("email", json!({ "email": "a@b", "email_verified": true, "exp": 1010 }), Some("a@b")),
            ("email", json!({ "email": "a@b", "exp": 1010 }), None),
            ("sub", json!({ "sub": "ada", "exp": 999 }), None),
            ("sub", json!({ "sub": "ada", "exp": 2000, "nbf": 1061 }), None),
            ("sub", json!({ "sub": "ada" }), None),
            ("sub", json!({ "exp": 1010 }), None),
        ] {
            let found =
                IdToken::decode(&sign(&json!({}), &claims).0).unwrap().subject(claim, Duration::from_secs(1000));
            let expected = user.map(|user| Subject::new(user.to_owned(), Duration::from_secs(10)));
            assert_eq!(found.ok(), expected, "{claims}");
        }
    }
}
