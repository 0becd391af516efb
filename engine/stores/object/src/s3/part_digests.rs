//! Decides what protects the content of a part: the SHA-256 in its signature, a CRC that the store checks, or both.
//!
//! SHA-256 costs as much as all other work on an uploaded byte. Over HTTPS, TLS already keeps others from changing the
//! content, so a CRC that the store checks is enough against damage. The SHA-256 is dropped once the store has shown
//! that it does, by returning the CRC of a part. So is the comparison with the checksums of the sectors, from which
//! that CRC is combined.
//!
//! A store other than Amazon's is probed first, with an upload of one byte, once for each mount. It must refuse a wrong
//! CRC. It must also complete that upload, because it could take such parts, and then refuse them when they can no longer
//! be sent again.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::Method;
use tokio::sync::OnceCell;

use super::{
    S3,
    client::{Failure, Request},
    probe::probe_key,
};
use crate::object::{NewObject, Properties, Protocol, random_file_id};
use citius_store_http::BufferedResponse;
use citius_understore::{Condition, Idempotency, Operation, Part, Piece, Result};

const CRC_HEADER: &str = "x-amz-checksum-crc32";
/// Tells the signer to leave the content out.
const UNSIGNED: (&str, &str) = ("x-amz-content-sha256", "UNSIGNED-PAYLOAD");

/// Tracks whether one store checks the CRCs of parts. By default none is sent.
#[derive(Debug, Default)]
pub(super) struct PartDigests {
    /// The beginning of the keys of the mount, for the probe, or `None` if no CRC is sent.
    prefix: Option<String>,
    /// Whether the store takes parts with a CRC.
    takes_crc: OnceCell<bool>,
    is_checked: AtomicBool,
}

/// The CRC of one part.
pub(super) struct PartCrc {
    base64: String,
    /// Whether the signature leaves the content out.
    is_alone: bool,
}

impl PartDigests {
    pub(super) fn new(is_amazon: bool, bucket_url: &str, prefix: &str) -> Self {
        let prefix = bucket_url
            .starts_with("https://")
            .then(|| if prefix.is_empty() { String::new() } else { format!("{prefix}/") });
        Self { prefix, takes_crc: OnceCell::new_with(is_amazon.then_some(true)), ..Self::default() }
    }

    /// Learns from the store's answer to a part. Returns false if nothing has checked the content, so that the part must
    /// be sent again.
    pub(super) fn confirm(&self, crc: Option<&PartCrc>, answer: &BufferedResponse) -> bool {
        let Some(crc) = crc else { return true };
        let is_checked = answer.header(CRC_HEADER) == Some(&crc.base64);
        self.is_checked.store(is_checked, Relaxed);
        is_checked || !crc.is_alone
    }
}

impl PartCrc {
    fn new(crc: u32, is_alone: bool) -> Self {
        Self { base64: BASE64_STANDARD.encode(crc.to_be_bytes()), is_alone }
    }

    pub(super) fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        [(CRC_HEADER, self.base64.as_str())].into_iter().chain(self.is_alone.then_some(UNSIGNED))
    }
}

impl S3 {
    /// Returns the CRC to send with a part, and verifies the part unless the store is known to check that CRC. A part
    /// that is sent again is always verified and signed.
    pub(super) async fn protect_part(&self, content: &[Piece], is_first_try: bool) -> Result<Option<PartCrc>> {
        let takes_crc = self.takes_crc().await;
        let is_alone = takes_crc && is_first_try && self.part_digests.is_checked.load(Relaxed);
        if !is_alone {
            Piece::verify_all(content)?;
        }
        Ok(if takes_crc { Some(PartCrc::new(Piece::crc_of(content).await, is_alone)) } else { None })
    }

    async fn takes_crc(&self) -> bool {
        let Some(prefix) = &self.part_digests.prefix else { return false };
        let probe = async {
            let found = self.probe_crc(&probe_key(prefix)).await;
            tracing::debug!(endpoint = self.endpoint(), ?found, "probed whether the store checks the CRCs of parts");
            found.unwrap_or(false)
        };
        *self.part_digests.takes_crc.get_or_init(|| Box::pin(probe)).await
    }

    async fn probe_crc(&self, key: &str) -> Result<bool> {
        let new = NewObject { file_id: random_file_id(), properties: Properties::default() };
        let upload_id = self.begin_upload(key, &new).await?;
        let probed = self.complete_probe(key, &upload_id, &new).await;
        if !matches!(probed, Ok(true)) {
            // If the abort fails, garbage collection removes the upload later.
            drop(self.abort_upload(key, &upload_id).await);
        }
        probed
    }

    /// Sends two parts with the CRC of the first, and completes the upload if only that one is taken.
    async fn complete_probe(&self, key: &str, upload_id: &str, new: &NewObject) -> Result<bool> {
        let [content, other] = [b"-", b"+"].map(|byte| vec![Bytes::from_static(byte)]);
        let crc = PartCrc::new(Piece::crc_of(&[content[0].clone().into()]).await, true);
        let headers = Vec::from_iter(crc.headers());
        let queries = ["1", "2"].map(|number| [("partNumber", number), ("uploadId", upload_id)]);
        let [right, wrong] = [(&queries[0], content), (&queries[1], other)].map(|(query, content)| {
            // A retry would take the refusal for damage on the way.
            let repeat = Idempotency::NotReplayable;
            Request { query, headers: &headers, content, repeat, ..Request::new(Operation::Write, Method::PUT, key) }
        });
        let (right, wrong) = tokio::try_join!(self.client.send(&right), self.client.send(&wrong))?;
        let is_refused = Failure::of(&wrong).is_some_and(|failure| failure.status == 400);
        let is_checked = is_refused && self.part_digests.confirm(Some(&crc), &right);
        let Some(tag) = right.header("etag").filter(|_| is_checked) else { return Ok(false) };
        let parts = [Part { number: 1, len: 1, tag: tag.to_owned() }];
        let completed = self.complete_upload(key, upload_id, &parts, new, &Condition::Any).await;
        drop(self.send_change(Method::DELETE, key, &[]).await);
        completed.map(|_| true)
    }
}
