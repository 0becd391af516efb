//! Decides what protects the content of a part: the SHA-256 in its signature, a CRC that the store checks, or both.
//!
//! SHA-256 costs as much as all other work on an uploaded byte. Over HTTPS, TLS already keeps others from changing the
//! content, so a CRC that the store checks is enough against damage. The SHA-256 is dropped once the store has shown
//! that it does, by returning the CRC of a part. Only Amazon's own endpoints are tried: another store may take such
//! parts, and then refuse to complete their upload, when they can no longer be sent again.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;

use crate::object::DigestKind;
use citius_store_http::BufferedResponse;

const CRC_HEADER: &str = "x-amz-checksum-crc32";
/// Tells the signer to leave the content out.
const UNSIGNED: (&str, &str) = ("x-amz-content-sha256", "UNSIGNED-PAYLOAD");

/// Tracks whether one store checks the CRCs of parts. By default none is sent.
#[derive(Debug, Default)]
pub(super) struct PartDigests {
    sends_crc: bool,
    is_checked: AtomicBool,
}

/// The CRC of one part.
pub(super) struct PartCrc {
    base64: String,
    /// Whether the signature leaves the content out.
    is_alone: bool,
}

impl PartDigests {
    pub(super) fn new(is_amazon: bool, bucket_url: &str) -> Self {
        Self { sends_crc: is_amazon && bucket_url.starts_with("https://"), ..Self::default() }
    }

    /// The CRC to send with a part. A part that is sent again is always signed.
    pub(super) async fn crc_of(&self, content: &[Bytes], is_first_try: bool) -> Option<PartCrc> {
        if !self.sends_crc {
            return None;
        }
        let base64 = DigestKind::Crc32.of(content).await.to_base64();
        Some(PartCrc { base64, is_alone: is_first_try && self.is_checked.load(Relaxed) })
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
    pub(super) fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        [(CRC_HEADER, self.base64.as_str())].into_iter().chain(self.is_alone.then_some(UNSIGNED))
    }
}
