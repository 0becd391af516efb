//! Creates shared access signatures.

use base64::{Engine, prelude::BASE64_STANDARD};
use chrono::{SecondsFormat, Utc};
use ring::hmac;

/// An account SAS, by the rules of "Create an account SAS". `from_hours` and `to_hours` are relative to now.
pub(crate) fn account_sas(account: &str, key: &str, rights: &str, from_hours: i64, to_hours: i64) -> String {
    let time = |hours| (Utc::now() + chrono::TimeDelta::hours(hours)).to_rfc3339_opts(SecondsFormat::Secs, true);
    let start = time(from_hours);
    let end = time(to_hours);
    let text = format!("{account}\n{rights}\nb\nsco\n{start}\n{end}\n\nhttps,http\n2022-11-02\n\n");
    let key = hmac::Key::new(hmac::HMAC_SHA256, &BASE64_STANDARD.decode(key).unwrap());
    let signature = BASE64_STANDARD.encode(hmac::sign(&key, text.as_bytes()));
    format!("?sv=2022-11-02&ss=b&srt=sco&sp={rights}&st={start}&se={end}&spr=https,http&sig={signature}")
}
