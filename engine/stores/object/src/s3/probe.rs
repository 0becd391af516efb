//! Finds out which preconditions (such as `If-Match`) a store enforces, if its provider does not document that.
//!
//! A *probe* is a request whose precondition is false. A store that ignores the precondition executes the request, so
//! probes use their own temporary objects. Listings hide these objects, even if a crash leaves them behind. Each kind
//! of request is probed once per mount.
//!
//! Expected cost: three to six requests for a probe.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use http::Method;
use tokio::sync::OnceCell;

use super::{
    S3,
    client::{Failure, Request},
    dialect::Header,
    xml::complete_body,
};
use crate::object::{FOLDER_SUFFIX, NewObject, Properties, Protocol, random_file_id};
use citius_store_http::BufferedResponse;
use citius_understore::{ConditionCheck, ConditionalRequest, Error, Operation, Result};

/// An ETag that no object has.
pub(super) const OTHER_ETAG: &str = "\"00000000000000000000000000000000\"";

/// Records which request preconditions a mount's store was found to enforce.
pub(super) struct Probes {
    /// The result for each kind of request, in the order of [`ConditionalRequest::ALL`].
    checks: [OnceCell<ConditionCheck>; ConditionalRequest::ALL.len()],
    pub(super) delete: DeleteProbe,
    pub(super) bulk_delete: DeleteProbe,
}

/// Records whether the store enforces preconditions on deletes. To find out, the first real delete is sent with a wrong
/// ETag. If the store ignores that, it only deletes an object that the caller wanted deleted.
pub(super) struct DeleteProbe {
    is_sent: AtomicBool,
    is_checked: AtomicBool,
    is_understood: AtomicBool,
}

impl Probes {
    pub(super) fn new(is_guaranteed: bool) -> Self {
        let known = || AtomicBool::new(is_guaranteed);
        let probe = || DeleteProbe { is_sent: known(), is_checked: known(), is_understood: known() };
        Self { checks: Default::default(), delete: probe(), bulk_delete: probe() }
    }

    /// Whether a probe has shown that the store checks the condition.
    pub(super) fn is_checked(&self, request: ConditionalRequest) -> bool {
        self.checks[request as usize].get() == Some(&ConditionCheck::Checked)
    }

    /// Whether a probe has shown that the store ignores, rejects or misreads the condition.
    pub(super) fn is_ignored(&self, request: ConditionalRequest) -> bool {
        self.checks[request as usize].get() == Some(&ConditionCheck::Ignored)
    }
}

impl DeleteProbe {
    /// Whether the store is known to check the condition.
    pub(super) fn is_checked(&self) -> bool {
        self.is_checked.load(Relaxed)
    }

    /// Returns true to the first caller, which must send the probe. A probe without a clear answer is not repeated.
    pub(super) fn claim(&self) -> bool {
        !self.is_sent.swap(true, Relaxed)
    }

    pub(super) fn record(&self, was_refused: bool) {
        self.is_checked.store(was_refused, Relaxed);
    }

    /// Whether the store has accepted the condition with a right ETag. A later refusal then means what it says.
    pub(super) fn is_understood(&self) -> bool {
        self.is_understood.load(Relaxed)
    }

    pub(super) fn record_accepted(&self) {
        self.is_understood.store(true, Relaxed);
    }
}

/// A new key for the temporary object of a probe.
pub(super) fn probe_key(prefix: &str) -> String {
    format!("{prefix}.citius-probe-{}{FOLDER_SUFFIX}", random_file_id())
}

impl S3 {
    /// See [`Protocol::probe`]. A probe that hit a transient error is repeated by the next call.
    pub(super) async fn probe_once(&self, request: ConditionalRequest, prefix: &str) -> Result<ConditionCheck> {
        let known = &self.probes.checks[request as usize];
        let check = *known.get_or_try_init(|| self.probe_with_own_objects(request, prefix)).await?;
        Ok(self.merge_put_support(request, check))
    }

    async fn probe_with_own_objects(&self, request: ConditionalRequest, prefix: &str) -> Result<ConditionCheck> {
        use ConditionalRequest::{CopyOfVersion, CreatingCopy, ReplacingCopy};

        let count = if matches!(request, CreatingCopy | ReplacingCopy | CopyOfVersion) { 2 } else { 1 };
        let keys: Vec<_> = (0..count).map(|_| probe_key(prefix)).collect();
        let check = self.send_probe(request, &keys).await;
        // Ignore errors: a leftover probe object does no harm, because Citius leaves it out of listings.
        join_all(keys.iter().map(|key| self.send_change(Method::DELETE, key, &[]))).await;
        match check {
            Err(
                error @ (Error::PermissionDenied { .. }
                | Error::InvalidName { .. }
                | Error::NameTooLong { .. }
                | Error::NotFound { .. }
                | Error::Store { .. }),
            ) => {
                tracing::warn!(endpoint = self.endpoint(), ?request, %error, "cannot probe a condition of the store");
                Ok(ConditionCheck::Unknown)
            }
            check => check,
        }
    }

    /// Sends a request whose condition cannot hold. The first key is the target, and the last key is the source of a
    /// copy.
    async fn send_probe(&self, request: ConditionalRequest, keys: &[String]) -> Result<ConditionCheck> {
        use ConditionalRequest::*;

        let puts: Vec<_> = keys.iter().map(|key| self.put_empty(key)).collect();
        let versions = try_join_all(puts).await?;
        let target = keys[0].as_str();
        let source = self.source(&keys[keys.len() - 1]);
        let source = (self.client.dialect.copy_source, source.as_str());
        let condition = match request {
            CreatingPut | CreatingCompletion | CreatingCopy => ("if-none-match", "*"),
            ReplacingPut | ReplacingCompletion | ReplacingCopy | DeletionOfVersion => ("if-match", OTHER_ETAG),
            CopyOfVersion => (self.client.dialect.copy_condition, OTHER_ETAG),
        };
        let answer = match request {
            CreatingPut | ReplacingPut => self.send_change(Method::PUT, target, &[condition]).await?,
            CreatingCompletion | ReplacingCompletion => self.upload_one_byte(target, condition).await?,
            CreatingCopy | ReplacingCopy | CopyOfVersion => {
                self.send_change(Method::PUT, target, &[source, condition]).await?
            }
            DeletionOfVersion => self.send_change(Method::DELETE, target, &[condition]).await?,
        };
        let is_checked = match Failure::of(&answer) {
            None => false,
            // Try the correct ETag as well, because a store that misreads ETags refuses every copy.
            Some(failure) if failure.status == 412 && request == ReplacingCopy => {
                let headers = [source, ("if-match", versions[0].as_str())];
                Failure::of(&self.send_change(Method::PUT, target, &headers).await?).is_none()
            }
            Some(failure) if failure.status == 412 => true,
            Some(failure) if failure.rejects_header(condition.0) => false,
            Some(failure) => return Err(self.client.to_error(target, &failure)),
        };
        Ok(if is_checked { ConditionCheck::Checked } else { ConditionCheck::Ignored })
    }

    pub(super) async fn send_change(
        &self,
        method: Method,
        key: &str,
        headers: &[(&str, &str)],
    ) -> Result<BufferedResponse> {
        self.client.send(&Request { headers, ..Request::new(Operation::Change, method, key) }).await
    }

    /// Creates an empty object, and returns its version.
    async fn put_empty(&self, key: &str) -> Result<String> {
        let answer = self.client.send_checked(&Request::new(Operation::Change, Method::PUT, key)).await?;
        Ok(self.version(&answer.headers))
    }

    /// Makes a multipart upload with `condition`, and returns the response to its completion. The upload has one byte,
    /// because some stores refuse an empty part.
    async fn upload_one_byte(&self, key: &str, condition: Header) -> Result<BufferedResponse> {
        let new = NewObject { file_id: random_file_id(), properties: Properties::default() };
        let upload_id = self.begin_upload(key, &new).await?;
        let completed = async {
            let part = self.put_part(key, &upload_id, 1, vec![Bytes::from_static(b"-")], &new).await?;
            let complete = Request {
                query: &[("uploadId", upload_id.as_str())],
                headers: &[("content-type", "application/xml"), condition],
                content: vec![complete_body(&[part])],
                ..Request::new(Operation::Write, Method::POST, key)
            };
            self.client.send(&complete).await
        };
        let completed = completed.await;
        // If the abort fails, garbage collection removes the upload later.
        let _ = self.abort_upload(key, &upload_id).await;
        completed
    }
}
