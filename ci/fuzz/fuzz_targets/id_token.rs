//! Fuzzes the decoding and verification of OpenID Connect ID tokens. No input may pass the signature check, because
//! nobody has the private keys.
#![no_main]

mod corpus;
#[path = "../../../control/oidc/src/id_token.rs"]
mod id_token;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::json;

/// Seed ID tokens. Each has three lines: header, claims and signature.
const SAMPLES: [&str; 2] = [
    "{\"alg\":\"RS256\",\"kid\":\"1\"}\n{\"iss\":\"i\",\"aud\":[\"a\"],\"sub\":\"system:serviceaccount:n:a\",\"exp\":2000,\"nbf\":1}\nx",
    "{\"alg\":\"ES256\"}\n{\"iss\":\"i\",\"aud\":\"a\",\"email\":\"a@b\",\"email_verified\":true,\"groups\":[\"/g\"],\"exp\":2e3}\nx",
];

libfuzzer_sys::fuzz_target!(init: corpus::seed(SAMPLES), |input: &[u8]| {
    check(&String::from_utf8_lossy(input));
    check(&input.splitn(3, |byte| *byte == b'\n').map(|part| BASE64.encode(part)).collect::<Vec<_>>().join("."));
});

fn check(text: &str) {
    drop(citius_wire::SignIn::with_id_token(text));
    let Some(token) = id_token::IdToken::decode(text).filter(|token| token.is_from("i", "a")) else { return };
    drop(["sub", "email"].map(|claim| token.subject(claim, std::time::Duration::from_secs(1000))));
    assert!(token.groups("groups").all(|name| !name.starts_with('/')));
    let modulus = BASE64.encode([0xc5; 256]);
    let coordinate = BASE64.encode([0xc5; 32]);
    assert!(!token.is_signed_by(&json!({ "kty": "RSA", "kid": "1", "n": modulus, "e": "AQAB" })));
    assert!(!token.is_signed_by(&json!({ "kty": "EC", "x": coordinate, "y": coordinate })));
}
