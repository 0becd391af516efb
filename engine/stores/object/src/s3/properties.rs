//! Reads the properties of an object, in the form of the request headers that set them on a copy.
//!
//! A CopyObject request preserves the content type, metadata and tags. It resets the storage class, encryption,
//! retention and ACL to the bucket's defaults, unless headers set them. A multipart copy preserves no properties.
//! Sources: the references of CopyObject and CreateMultipartUpload at Amazon and Alibaba, and of `PUT Object` in
//! Google's XML API.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use chrono::Utc;
use futures::future::{try_join, try_join3};
use http::{HeaderMap, Method};
use md5::{Digest, Md5};
use tokio::{sync::Mutex, time::Instant};

use super::{
    S3,
    client::{Failure, Request},
    xml::{AclAnswer, OwnershipAnswer, TaggingAnswer},
};
use crate::object::{Object, Properties, Protocol, TagSet, no_tags};
use citius_store_http::{BufferedResponse, Document, header_of, rfc3339_ms};
use citius_understore::{CONTENT_HEADERS, Error, Operation, Result};

const RETENTION_MODE: &str = "x-amz-object-lock-mode";
const RETAIN_UNTIL: &str = "x-amz-object-lock-retain-until-date";
const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";
/// How long to cache whether a bucket has ACLs enabled. Copies need to know this to preserve an object's ACL.
const ACL_SETTING_INTERVAL: Duration = Duration::from_secs(60);

/// Whether the bucket allows object ACLs, and when that was checked. At Amazon, new buckets have had ACLs disabled
/// since 2023.
#[derive(Default)]
pub(super) struct AclSetting(Mutex<Option<(bool, Instant)>>);

impl S3 {
    /// Reads all properties of an object version, and the id of the write that created it. Headers, ACL and tags each
    /// take a request, and are read concurrently.
    pub(super) async fn all_properties(&self, key: &str, version: &str) -> Result<(Properties, Option<String>)> {
        let dialect = self.client.dialect;
        let (head, grants, tags) = try_join3(self.head_of(key, version), self.grants(key), self.read_tags(key)).await?;
        let is_metadata = |name: &str| name.starts_with(dialect.metadata.user_prefix) && name != dialect.file_id;
        let mut properties = Properties::select(&head, |name| CONTENT_HEADERS.contains(&name) || is_metadata(name));
        properties.append(self.storage_properties(&head));
        properties.append(grants);
        if let Some((headers, tags)) = dialect.metadata.tags.zip(tags) {
            properties.push_tags(headers.request, &tags);
        }
        Ok((properties, header_of(&head, dialect.file_id).map(str::to_owned)))
    }

    /// Reads the properties of an object that CopyObject does not preserve, such as its storage class and ACL.
    ///
    /// Cost: one request if `object` comes from a listing, plus a concurrent one if the bucket has ACLs.
    pub(super) async fn uncopied_properties(&self, key: &str, object: &Object) -> Result<Properties> {
        let of_storage = async {
            match &object.properties {
                Some(properties) => Ok(properties.clone()),
                None => Ok(self.storage_properties(&self.head_of(key, &object.version).await?)),
            }
        };
        let (of_storage, mut properties) = try_join(of_storage, self.grants(key)).await?;
        properties.append(of_storage);
        Ok(properties)
    }

    async fn head_of(&self, key: &str, version: &str) -> Result<HeaderMap> {
        let headers = self.send_head(key).await?.headers;
        if self.version(&headers) != version {
            return Err(Error::VersionChanged { path: key.to_owned() });
        }
        Ok(headers)
    }

    pub(super) fn storage_properties(&self, head: &HeaderMap) -> Properties {
        // Leave out a retention period that has ended, because the store would refuse it.
        let now_ms =
            self.client.web.traffic.server_now_ms().map_or_else(|| Utc::now().timestamp_millis(), u64::cast_signed);
        let is_retained = header_of(head, RETAIN_UNTIL).is_some_and(|until| rfc3339_ms(until) > now_ms);
        let mut properties = Properties::select(head, |name| match name {
            RETENTION_MODE | RETAIN_UNTIL => is_retained,
            LEGAL_HOLD => header_of(head, LEGAL_HOLD) == Some("ON"),
            _ => self.client.dialect.uncopied_headers.contains(&name),
        });
        properties.append(self.client.dialect.metadata.storage_settings(head));
        properties
    }

    async fn grants(&self, key: &str) -> Result<Properties> {
        let acl = if self.client.dialect.has_grants && self.has_acls().await {
            self.document::<AclAnswer>(key, "acl").await?
        } else {
            None
        };
        Ok(acl.map(AclAnswer::into_properties).unwrap_or_default())
    }

    /// Whether objects in the bucket can have ACLs. This is assumed unless the bucket's ownership controls say
    /// otherwise.
    async fn has_acls(&self) -> bool {
        let mut known = self.acl_setting.0.lock().await;
        if let Some((has_acls, _)) = known.filter(|(_, at)| at.elapsed() < ACL_SETTING_INTERVAL) {
            return has_acls;
        }
        let answer = self.subresource("", "ownershipControls").await.ok().flatten();
        // A server that ignores the `?ownershipControls` query returns a bucket listing instead. Use that listing to
        // detect `rclone serve s3`, which needs workarounds.
        if let Some(answer) = &answer
            && let Ok(page) = answer.document("")
        {
            self.examine_listing(answer, &page);
        }
        let ownership = answer.and_then(|answer| answer.document("").ok());
        known.insert((ownership.is_none_or(OwnershipAnswer::has_acls), Instant::now())).0
    }

    pub(super) async fn read_tags(&self, key: &str) -> Result<Option<TagSet>> {
        if self.client.dialect.metadata.tags.is_none() {
            return Ok(None);
        }
        Ok(self.document::<TaggingAnswer>(key, "tagging").await?.map(|answer| answer.tag_set))
    }

    pub(super) async fn write_tags(&self, key: &str, tags: &TagSet) -> Result<()> {
        // Check first that the server supports tags. A server that ignores `?tagging` would treat the request as a
        // plain PUT, and overwrite the object with the tag XML.
        if self.read_tags(key).await?.is_none() {
            return Err(no_tags(self.endpoint()));
        }
        let content = tags.to_xml(TaggingAnswer::ROOT);
        let digest = BASE64.encode(Md5::digest(&content));
        let request = Request {
            query: &[("tagging", "")],
            headers: &[("content-type", "application/xml"), ("content-md5", &digest)],
            content: vec![content.into()],
            ..Request::new(Operation::Change, Method::PUT, key)
        };
        match Failure::of(&self.client.send(&request).await?) {
            None => Ok(()),
            Some(failure) if matches!(failure.status.as_u16(), 405 | 501) => Err(no_tags(self.endpoint())),
            Some(failure) => Err(self.client.to_error(key, &failure)),
        }
    }

    /// Reads a subresource of an object, such as its ACL. Returns `None` if the store does not support it, or the
    /// credentials may not read it.
    async fn document<T: Document>(&self, key: &str, name: &str) -> Result<Option<T>> {
        if self.needs_probes() {
            // As a side effect, this call detects whether the server is `rclone serve s3`, which `is_rclone` reports
            // below.
            self.has_acls().await;
        }
        let answer = if self.is_rclone() { None } else { self.subresource(key, name).await? };
        Ok(answer.and_then(|answer| answer.document(key).ok()))
    }

    async fn subresource(&self, key: &str, name: &str) -> Result<Option<BufferedResponse>> {
        let request = Request { query: &[(name, "")], ..Request::new(Operation::Stat, Method::GET, key) };
        let answer = self.client.send(&request).await?;
        match Failure::of(&answer) {
            None => Ok(Some(answer)),
            Some(failure) if matches!(failure.status.as_u16(), 400 | 403..=405 | 501) => Ok(None),
            // The moto S3 emulator returns a bare 500 for the ACL of any multipart object. Retries have already failed,
            // so continue without the ACL.
            Some(failure)
                if name == "acl" && failure.status == 500 && failure.code.is_empty() && self.needs_probes() =>
            {
                tracing::warn!(key, "the store fails to show the grants of an object, so its copy gets none");
                Ok(None)
            }
            Some(failure) => Err(self.client.to_error(key, &failure)),
        }
    }
}
