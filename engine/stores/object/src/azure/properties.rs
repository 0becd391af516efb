//! Reads the properties of a blob, and converts them to the request headers that set them on a copy.
//!
//! Copy Blob keeps content type and metadata by itself, but not the tier and the tags, and it takes no encryption
//! scope.

use http::Method;

use super::{Azure, FILE_ID_HEADER, METADATA_HEADERS, METADATA_PREFIX, client::Request, xml::TagsAnswer};
use crate::object::{Properties, TagSet};
use citius_store_http::{BufferedResponse, Document};
use citius_understore::{CONTENT_HEADERS, Error, Operation, Result};

pub(super) const ENCRYPTION_SCOPE: &str = "x-ms-encryption-scope";

impl Azure {
    /// Sends a HEAD request for a blob. Fails with `VersionChanged` if the blob's ETag is not `version`.
    pub(super) async fn head_of(&self, key: &str, version: &str) -> Result<BufferedResponse> {
        let head = self.send_head(key).await?;
        if head.header("etag") != Some(version) {
            return Err(Error::VersionChanged { path: key.to_owned() });
        }
        Ok(head)
    }

    pub(super) async fn all_properties(&self, key: &str, head: &BufferedResponse) -> Result<Properties> {
        let is_metadata = |name: &str| name.starts_with(METADATA_PREFIX) && name != FILE_ID_HEADER;
        let mut properties = Properties::select(&head.headers, |name| name == ENCRYPTION_SCOPE || is_metadata(name));
        // Azure does not store the `Expires` header.
        for name in CONTENT_HEADERS.into_iter().filter(|name| *name != "expires") {
            head.header(name).into_iter().for_each(|value| properties.push(format!("x-ms-blob-{name}"), value));
        }
        properties.append(self.uncopied_properties(key, head).await?);
        Ok(properties)
    }

    /// Refuses to rename a blob if the copy that the rename makes would get a different encryption key. Costs one
    /// request if the blob has an encryption scope.
    pub(super) async fn check_default_scope(&self, head: &BufferedResponse) -> Result<()> {
        let Some(scope) = head.header(ENCRYPTION_SCOPE) else { return Ok(()) };
        let request = Request { query: &[("restype", "container")], ..Request::new(Operation::Stat, Method::HEAD, "") };
        if self.client.send_checked(&request).await?.header("x-ms-default-encryption-scope") == Some(scope) {
            return Ok(());
        }
        let operation = "rename a blob with an encryption scope of its own; copy it through Citius and delete it";
        Err(Error::NotSupported { store: self.client.web.endpoint.clone(), operation })
    }

    /// The properties that Copy Blob does not keep by itself. Costs one request if the blob has tags.
    pub(super) async fn uncopied_properties(&self, key: &str, head: &BufferedResponse) -> Result<Properties> {
        let mut properties = METADATA_HEADERS.storage_settings(&head.headers).without(|name| name == ENCRYPTION_SCOPE);
        if head.header("x-ms-tag-count").is_some_and(|count| count != "0") {
            properties.push_tags("x-ms-tags", &self.read_tags(key).await?);
        }
        Ok(properties)
    }

    pub(super) async fn read_tags(&self, key: &str) -> Result<TagSet> {
        let request = Request { query: &[("comp", "tags")], ..Request::new(Operation::Stat, Method::GET, key) };
        Ok(self.client.send_checked(&request).await?.document::<TagsAnswer>(key)?.tag_set)
    }

    pub(super) async fn write_tags(&self, key: &str, tags: &TagSet) -> Result<()> {
        let request = Request {
            query: &[("comp", "tags")],
            headers: &[("content-type", "application/xml")],
            content: vec![tags.to_xml(TagsAnswer::ROOT).into()],
            ..Request::new(Operation::Change, Method::PUT, key)
        };
        self.client.send_checked(&request).await.map(drop)
    }
}
