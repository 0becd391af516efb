//! Signed requests to the S3 endpoint of a worker. They come from the worker's own host, and so need no TLS.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use citius_client::raw::wire::{AccessKey, ObjectChange};
use citius_client::{Client, wait};
use ring::{digest, hmac};

use super::http::{Reply, Request};
use super::network::Host;

pub(super) const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7703);
/// The time limit of a request. It exceeds the endpoint's own timeouts, so that the endpoint answers first. If the
/// client gave up first, the history checker would learn nothing about the outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
const KEY_ID: &str = "CKNEMESIS";
const SECRET: &str = "secret";
const SIGNED_HEADERS: &str = "host;x-amz-content-sha256;x-amz-date";
const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

#[derive(Clone, Copy, Default)]
pub(crate) struct S3Request<'a> {
    pub(crate) method: &'a str,
    /// The file's path in Citius, which is also the URL path. It must not need percent-encoding.
    pub(crate) path: &'a str,
    /// The query string. Its `name=value` pairs must be sorted by name, as the signature requires.
    pub(crate) query: &'a str,
    /// Extra header lines, each ending in CRLF.
    pub(crate) headers: &'a str,
    pub(crate) body: &'a [u8],
}

impl S3Request<'_> {
    /// Enters the worker's network namespace on the calling thread, and sends the request to the worker's S3 endpoint.
    pub(crate) fn send(&self, worker: Host) -> Result<Reply> {
        worker.enter()?;
        let Self { method, path, query, headers, body } = *self;
        let target = if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") };
        let headers = self.signature_headers() + headers;
        Request { method, target: &target, headers: &headers, body }.send(ADDRESS, REQUEST_TIMEOUT)
    }

    /// The headers that sign the request with AWS Signature Version 4.
    fn signature_headers(&self) -> String {
        let Self { method, path, query, .. } = self;
        let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace(['-', ':'], "");
        let scope = format!("{}/us-east-1/s3/aws4_request", &time[..8]);
        let signed = format!("host:{ADDRESS}\nx-amz-content-sha256:{UNSIGNED}\nx-amz-date:{time}\n");
        let canonical = format!("{method}\n{path}\n{query}\n{signed}\n{SIGNED_HEADERS}\n{UNSIGNED}");
        let hash = hex(digest::digest(&digest::SHA256, canonical.as_bytes()).as_ref());
        let sign = |key: Vec<u8>, text: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
        };
        let key = scope.split('/').fold(format!("AWS4{SECRET}").into_bytes(), sign);
        let signature = hex(&sign(key, &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{hash}")));
        format!(
            "x-amz-content-sha256: {UNSIGNED}\r\nx-amz-date: {time}\r\nAuthorization: AWS4-HMAC-SHA256 \
             Credential={KEY_ID}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={signature}\r\n"
        )
    }
}

pub(super) fn add_key(client: &Client) -> Result<()> {
    let key = AccessKey { name: "nemesis".into(), id: KEY_ID.into(), secret: SECRET.into(), is_administrator: false };
    Ok(wait(client.as_async().change_objects(ObjectChange::AddKey(key)))??)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
