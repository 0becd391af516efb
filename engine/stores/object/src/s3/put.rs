//! Conditional PUTs.
//!
//! Stores that are compatible with Amazon S3 may refuse the header of a condition (Backblaze), require an ETag without
//! quotes (Ceph before 17), or ignore the condition and overwrite (the same Ceph in versioned buckets; other stores
//! everywhere). If the service gives no guarantee, a HEAD request checks the target before each PUT, until a probe has
//! shown how the store behaves: after a PUT succeeds, the same PUT is sent again and must be refused.

use bytes::Bytes;
use http::Method;
use parking_lot::Mutex;

use super::{
    S3,
    client::{Failure, Request},
    denials::Action,
    dialect::Version,
};
use crate::object::{NewObject, Protocol, version_text};
use citius_store_http::BufferedResponse;
use citius_understore::{Condition, ConditionCheck, ConditionalRequest, Error, Idempotency, Operation, Result};

/// Largest content that is sent a second time to probe a store.
const PROBE_BYTES_MAX: usize = 1 << 20;

/// How a PUT states its condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConditionForm {
    /// With the ETag as the store sends it.
    Quoted,
    /// With the ETag without its quotes.
    Unquoted,
    /// Without a header, because the store does not support the condition. A HEAD request checks the target just
    /// before.
    Omitted,
}

impl ConditionForm {
    /// The form to try if the store does not understand this one.
    fn next(self) -> Option<Self> {
        match self {
            Self::Quoted => Some(Self::Unquoted),
            Self::Unquoted => Some(Self::Omitted),
            Self::Omitted => None,
        }
    }
}

/// How a store handles a condition on PUT, as far as it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ConditionSupport {
    pub(super) form: ConditionForm,
    /// Whether the service guarantees it, or a probe has shown it.
    pub(super) is_confirmed: bool,
}

/// A conditional PUT, which may take several attempts.
pub(super) struct Put<'a> {
    pub(super) key: &'a str,
    pub(super) content: &'a [Bytes],
    pub(super) new: &'a NewObject,
    pub(super) condition: &'a Condition,
}

impl S3 {
    fn condition_support(&self, condition: &Condition) -> &Mutex<ConditionSupport> {
        if matches!(condition, Condition::Replaces(_)) { &self.replace_support } else { &self.create_support }
    }

    /// Whether requests send this condition to the store.
    pub(super) fn sends_condition(&self, condition: &Condition) -> bool {
        self.condition_support(condition).lock().form != ConditionForm::Omitted
    }

    /// Combines the result of a probe with what ordinary PUTs have shown. If either shows that the store ignores the
    /// precondition, it counts as ignored, and is not sent again.
    pub(super) fn merge_put_support(&self, request: ConditionalRequest, check: ConditionCheck) -> ConditionCheck {
        let mut support = match request {
            ConditionalRequest::CreatingPut => self.create_support.lock(),
            ConditionalRequest::ReplacingPut => self.replace_support.lock(),
            _ => return check,
        };
        if check == ConditionCheck::Ignored {
            *support = ConditionSupport { form: ConditionForm::Omitted, is_confirmed: true };
        }
        if support.form == ConditionForm::Omitted { ConditionCheck::Ignored } else { check }
    }

    /// Puts an object, and returns its version.
    pub(super) async fn put_conditional(&self, put: &Put<'_>) -> Result<String> {
        let Put { key, condition, .. } = *put;
        let known = *self.condition_support(condition).lock();
        let header = self.client.dialect.put_condition(condition);
        if header.is_some() && !known.is_confirmed {
            self.check_target(key, condition).await?;
        }
        let mut form = known.form;
        loop {
            let answer = self.try_put(put, form, Idempotency::Idempotent).await?;
            let Some(failure) = Failure::of(&answer) else {
                let is_new = !known.is_confirmed || form != known.form;
                let answer = match header.is_some() && is_new {
                    true => self.probe_support(put, known, form, answer).await,
                    false => answer,
                };
                self.note_encryption(put.new, &answer);
                let version = self.version(&answer.headers);
                return if version.is_empty() {
                    self.read_back_version(key, put.new.file_id).await
                } else {
                    Ok(version)
                };
            };
            if !known.is_confirmed && form != ConditionForm::Omitted && is_header_rejected(header, &answer) {
                form = ConditionForm::Omitted;
                continue;
            }
            if !self.is_condition_failure(&failure, condition) {
                let is_final = answer.is_final_refusal() && form == known.form;
                return Err(self.client.error_of(Action::Write, key, &failure).unpublished_if(is_final));
            }
            // The target has exactly the version that was to be replaced, so the store did not understand the
            // condition. If the store is known to understand it, the target has changed and changed back.
            if let Condition::Replaces(token) = condition
                && !known.is_confirmed
                && failure.status == 412
                && let Some(next) = form.next()
                && self.client.dialect.version == Version::Etag
                && matches!(self.head(key).await, Ok(head) if Some(head.object.version.as_str()) == version_text(token))
            {
                form = next;
                continue;
            }
            return Err(self.condition_error(key, condition, &failure));
        }
    }

    async fn try_put(&self, put: &Put<'_>, form: ConditionForm, repeat: Idempotency) -> Result<BufferedResponse> {
        let dialect = self.client.dialect;
        let id = put.new.file_id.to_string();
        let mut headers = put.new.properties.headers_with_type("content-type");
        headers.push((dialect.file_id, id.as_str()));
        match (dialect.put_condition(put.condition), form) {
            (Some(whole), ConditionForm::Quoted) => headers.push(whole),
            (Some((name, value)), ConditionForm::Unquoted) => headers.push((name, value.trim_matches('"'))),
            _ => {}
        }
        let digest = dialect.sent_digest(put.content).await;
        headers.extend(digest.as_ref().map(|(name, value)| (*name, value.as_str())));
        let content = put.content.to_vec();
        // A retry is safe even with a condition: the caller recognizes its own object if the store refuses the retry.
        let put = Request::new(Operation::Write, Method::PUT, put.key);
        self.send_conditional(&Request { headers: &headers, content, repeat, ..put }).await
    }

    /// Checks the target with a HEAD request before a change whose condition the store may ignore.
    pub(super) async fn check_target(&self, key: &str, condition: &Condition) -> Result<()> {
        let found = match self.head(key).await {
            Ok(head) => Some(head.object.version),
            // Without permission to list, a missing object is reported as 403.
            Err(Error::NotFound { .. } | Error::PermissionDenied { .. }) => None,
            Err(other) => return Err(other),
        };
        match condition {
            Condition::MustNotExist if found.is_some() => Err(Error::AlreadyExists { path: key.to_owned() }),
            Condition::Replaces(token) if found.as_deref() != version_text(token) => {
                Err(Error::Conflict { path: key.to_owned(), reason: "it was replaced by another program".into() })
            }
            _ => Ok(()),
        }
    }

    /// Tests whether the store enforces the precondition of a PUT that has just succeeded, by sending the same PUT
    /// again. Returns the response that describes the stored object. If the store ignores the precondition, that is
    /// always recorded. Any other finding is recorded only if no other PUT has recorded one since `known` was read.
    async fn probe_support(
        &self,
        put: &Put<'_>,
        known: ConditionSupport,
        form: ConditionForm,
        answer: BufferedResponse,
    ) -> BufferedResponse {
        let remember = |condition_support: ConditionSupport| {
            let mut current = self.condition_support(put.condition).lock();
            if *current == known {
                *current = condition_support;
            }
        };
        // If the PUT replaced an object with the same ETag, its condition still holds, and the probe would succeed.
        let is_other = !matches!(put.condition, Condition::Replaces(token) if version_text(token) == Some(&self.version(&answer.headers)));
        let bytes: usize = put.content.iter().map(Bytes::len).sum();
        let is_new = !known.is_confirmed && *self.condition_support(put.condition).lock() == known;
        if form == ConditionForm::Omitted || !is_new || !is_other || bytes > PROBE_BYTES_MAX {
            remember(ConditionSupport { form, is_confirmed: known.is_confirmed || form == ConditionForm::Omitted });
            return answer;
        }
        // No retries: another program may write the key in the meantime.
        let Ok(again) = self.try_put(put, form, Idempotency::NotReplayable).await else { return answer };
        match Failure::of(&again) {
            None => {
                tracing::info!(
                    endpoint = self.endpoint(),
                    "the store ignores conditions of PUT requests; checking the target before each one"
                );
                *self.condition_support(put.condition).lock() =
                    ConditionSupport { form: ConditionForm::Omitted, is_confirmed: true };
                again
            }
            Some(failure) => {
                if self.is_condition_failure(&failure, put.condition) {
                    remember(ConditionSupport { form, is_confirmed: true });
                }
                answer
            }
        }
    }
}

/// Whether the store refused a request because of its condition header.
pub(super) fn is_header_rejected(header: Option<(&str, &str)>, answer: &BufferedResponse) -> bool {
    header.is_some_and(|(name, _)| Failure::of(answer).is_some_and(|failure| failure.rejects_header(name)))
}
