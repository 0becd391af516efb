//! Finds out whether a bucket on an S3-compatible server has versioning.
//!
//! In such a bucket, MinIO and others go on listing a common prefix under which only delete markers are left. Amazon
//! does not. `object/deleted_prefixes.rs` removes these prefixes from listings.
//!
//! Cost: one request in the first check of a mount, and none at Amazon. If the credentials may not ask, or versioning is
//! enabled later, the first HEAD or DELETE response with a version shows it.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use http::Method;

use super::{
    S3,
    client::{Failure, Request},
    xml::VersioningAnswer,
};
use crate::object::Protocol;
use citius_store_http::BufferedResponse;
use citius_understore::{Operation, Result};

/// How long a check waits for the bucket's setting. The mount works without it.
const SETTING_TIMEOUT: Duration = Duration::from_secs(2);

/// A mount's knowledge of the versioning of its bucket.
#[derive(Default)]
pub(super) struct Versioning {
    is_asked: AtomicBool,
    /// Whether versioning is enabled, or was once. Delete markers stay when it is suspended.
    is_found: AtomicBool,
}

impl Versioning {
    /// Looks for signs of versioning in the response to a HEAD or DELETE. Responses to PUTs prove nothing, because
    /// Garage gives each a version id although it has no versioning.
    pub(super) fn examine(&self, answer: &BufferedResponse) {
        let has_version = answer.header("x-amz-version-id").is_some_and(|id| !matches!(id, "" | "null"));
        if has_version || answer.header("x-amz-delete-marker") == Some("true") {
            self.is_found.store(true, Relaxed);
        }
    }
}

impl S3 {
    /// Whether the bucket has versioning or had it once; `None` if the store does not tell these credentials.
    pub(super) async fn read_versioning(&self) -> Result<Option<bool>> {
        let ask = Request { query: &[("versioning", "")], ..Request::new(Operation::List, Method::GET, "") };
        let answer = self.client.send(&ask).await?;
        if Failure::of(&answer).is_some() {
            return Ok(None);
        }
        let VersioningAnswer { status } = answer.document(&self.client.bucket)?;
        Ok(Some(!status.is_empty()))
    }

    /// Asks for the bucket's setting once, if listings depend on it.
    pub(super) async fn learn_versioning(&self) {
        if self.is_compatible_server()
            && !self.versioning.is_asked.swap(true, Relaxed)
            && let Ok(Ok(Some(true))) = tokio::time::timeout(SETTING_TIMEOUT, self.read_versioning()).await
        {
            self.versioning.is_found.store(true, Relaxed);
        }
    }

    pub(super) fn may_list_deleted_prefixes(&self) -> bool {
        self.versioning.is_found.load(Relaxed) && self.is_compatible_server()
    }

    /// Whether the server speaks S3 but is not Amazon's. An option can name one of Amazon's endpoints too.
    fn is_compatible_server(&self) -> bool {
        self.needs_probes() && !self.endpoint().contains(".amazonaws.")
    }
}
