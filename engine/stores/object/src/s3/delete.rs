//! Deletes objects. If the caller gives a version, it is sent as a precondition, so that a delayed request deletes
//! nothing newer.
//!
//! If a store rejects or misinterprets that precondition before it has ever accepted one, later deletes are sent without
//! it. With any other store, no delete is repeated without its precondition.

use std::sync::atomic::Ordering::Relaxed;

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use http::{Method, StatusCode};
use md5::{Digest, Md5};

use super::{
    S3,
    client::{Failure, Request},
    denials::Action,
    probe::OTHER_ETAG,
    xml::{DeleteAnswer, DeleteError, delete_body},
};
use crate::object::Protocol;
use citius_understore::{Error, Operation, Result};

/// When the version of an object is compared before it is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VersionCheck {
    /// The version is always compared: with a HEAD request, unless the store is known to check the condition.
    Always,
    /// The version is compared only if the store checks the condition itself.
    OnlyByStore,
}

impl S3 {
    pub(super) async fn delete_object(&self, key: &str, version: Option<&str>, check: VersionCheck) -> Result<()> {
        if key.ends_with('/') && self.is_rclone() {
            return self.delete_empty_folder(key).await;
        }
        loop {
            let name = self.client.dialect.delete_condition.filter(|_| !self.has_no_conditional_delete.load(Relaxed));
            let condition = name.zip(version);
            // MinIO and older gateways of Ceph ignore the condition and delete any version.
            let is_checked_by_store = condition.is_some() && self.probes.delete.is_checked();
            if let Some(version) = version.filter(|_| check == VersionCheck::Always && !is_checked_by_store) {
                if !self.has_version(key, version).await? {
                    return Ok(());
                }
                if let Some(name) = name.filter(|_| self.probes.delete.claim()) {
                    let Some(failure) = self.send_delete(key, Some((name, OTHER_ETAG))).await? else { return Ok(()) };
                    self.probes.delete.record(failure.status == 412);
                    continue;
                }
            }
            let Some(failure) = self.send_delete(key, condition).await? else {
                condition.inspect(|_| self.probes.delete.record_accepted());
                return Ok(());
            };
            let is_understood = self.probes.delete.is_understood();
            match (failure.status.as_u16(), condition) {
                (404, _) if failure.code != "NoSuchBucket" => return Ok(()),
                // An earlier attempt whose answer was lost may have deleted the object, or the store did not understand
                // the condition.
                (412, Some((_, version))) if !self.has_version(key, version).await? => return Ok(()),
                (412, Some(_)) if is_understood => return Err(replaced(key)),
                (412, Some(_)) => self.has_no_conditional_delete.store(true, Relaxed),
                (_, Some((name, _))) if !is_understood && failure.rejects_header(name) => {
                    self.has_no_conditional_delete.store(true, Relaxed)
                }
                _ => return Err(self.client.error_of(Action::Delete, key, &failure)),
            }
        }
    }

    pub(super) async fn send_delete(&self, key: &str, condition: Option<(&str, &str)>) -> Result<Option<Failure>> {
        let delete = Request { headers: condition.as_slice(), ..Request::new(Operation::Change, Method::DELETE, key) };
        let answer =
            if condition.is_some() { self.send_conditional(&delete).await? } else { self.client.send(&delete).await? };
        self.versioning.examine(&answer);
        Ok(Failure::of(&answer))
    }

    /// See [`Protocol::try_delete_all`].
    pub(super) async fn try_delete_versions(&self, objects: &[(String, String)]) -> Result<bool> {
        let probe = &self.probes.bulk_delete;
        let (key, version) = &objects[0];
        if self.client.dialect.delete_condition.is_some() && probe.claim() && self.has_version(key, version).await? {
            let failures = self.send_bulk_delete(&[(key.clone(), OTHER_ETAG.to_owned())], true).await?;
            probe.record(failures.iter().any(|(_, failure)| failure.code == "PreconditionFailed"));
        }
        Ok(probe.is_checked() && self.try_delete_with_etags(objects).await?)
    }

    /// Deletes objects in bulk, each on the condition of its ETag. Returns `false` if the store does not support such
    /// conditions.
    async fn try_delete_with_etags(&self, objects: &[(String, String)]) -> Result<bool> {
        if self.client.dialect.delete_condition.is_none() || self.has_no_conditional_bulk_delete.load(Relaxed) {
            return Ok(false);
        }
        let failures = self.send_bulk_delete(objects, true).await?;
        if failures.is_empty() {
            self.probes.bulk_delete.record_accepted();
        }
        let is_misread = self.are_conditions_misread(objects, failures).await?;
        self.has_no_conditional_bulk_delete.fetch_or(is_misread, Relaxed);
        Ok(!is_misread)
    }

    /// Deletes `(key, ETag)` pairs in bulk. The ETags are preconditions if the store supports that, and are otherwise
    /// ignored.
    pub(super) async fn delete_objects(&self, objects: &[(String, String)]) -> Result<()> {
        if self.try_delete_with_etags(objects).await? {
            return Ok(());
        }
        match self.send_bulk_delete(objects, false).await?.first() {
            Some((key, failure)) => Err(self.client.error_of(Action::Delete, key, failure)),
            None => Ok(()),
        }
    }

    /// Whether `failures` show that the store rejects or misinterprets ETag preconditions in bulk deletes. Returns
    /// `false` if all objects turn out to be deleted.
    async fn are_conditions_misread(
        &self,
        objects: &[(String, String)],
        failures: Vec<(String, Failure)>,
    ) -> Result<bool> {
        let is_understood = self.probes.bulk_delete.is_understood();
        for (key, failure) in failures {
            let etag = objects.iter().find(|(sent, _)| *sent == key).map(|(_, etag)| etag);
            match (failure.code.as_str(), etag) {
                ("MalformedXML" | "NotImplemented" | "InvalidArgument" | "InvalidRequest", _) if !is_understood => {
                    return Ok(true);
                }
                ("PreconditionFailed", Some(etag)) if self.has_version(&key, etag).await? => {
                    return if is_understood { Err(replaced(&key)) } else { Ok(true) };
                }
                ("PreconditionFailed", Some(_)) => {}
                _ => return Err(self.client.error_of(Action::Delete, &key, &failure)),
            }
        }
        Ok(false)
    }

    /// Sends a bulk delete. Returns the keys that were not deleted, with the reasons. If the whole request fails, the
    /// failure is reported for the first key.
    async fn send_bulk_delete(&self, objects: &[(String, String)], has_etags: bool) -> Result<Vec<(String, Failure)>> {
        let first = &objects[0].0;
        let content = delete_body(objects, has_etags);
        // Amazon and Alibaba require a digest of this body in a header. MD5 is the one that both accept.
        let digest = BASE64.encode(Md5::digest(&content));
        let request = Request {
            query: &[("delete", "")],
            headers: &[("content-type", "application/xml"), ("content-md5", &digest)],
            content: vec![content],
            ..Request::new(Operation::Change, Method::POST, "")
        };
        let answer = self.client.send(&request).await?;
        if !answer.status.is_success() {
            let failure =
                Failure::of(&answer).ok_or_else(|| Error::store(first, "the store sent no error document"))?;
            return Ok(vec![(first.clone(), failure)]);
        }
        if answer.body.is_empty() {
            // Alibaba sends an empty body if all deletions succeeded.
            return Ok(Vec::new());
        }
        let DeleteAnswer { errors } = answer.document(first)?;
        let failures =
            errors.into_iter().filter(|error| error.code != "NoSuchKey").map(|DeleteError { key, code, message }| {
                // Map the error of one key to the status that a request for this key alone would have had.
                let status = if code == "AccessDenied" { StatusCode::FORBIDDEN } else { answer.status };
                (key, Failure { status, code, message, location: None })
            });
        Ok(failures.collect())
    }

    /// Whether an object still has this version; `false` if it was deleted.
    ///
    /// # Errors
    /// `Conflict` if it has another version.
    pub(super) async fn has_version(&self, key: &str, version: &str) -> Result<bool> {
        match self.head(key).await {
            Ok(head) if head.object.version == version => Ok(true),
            Ok(_) => Err(replaced(key)),
            Err(Error::NotFound { .. }) => Ok(false),
            Err(other) => Err(other),
        }
    }
}

fn replaced(key: &str) -> Error {
    Error::Conflict { path: key.to_owned(), reason: "it was replaced by another program".into() }
}
