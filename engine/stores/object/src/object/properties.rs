//! The properties of an object: what it has besides its content. A rename or a copy keeps them.

use http::HeaderMap;
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;

use citius_store_http::STRICT;
use citius_understore::FileId;

/// The standard headers that stores keep with an object.
pub(crate) const CONTENT_HEADERS: [&str; 6] =
    ["content-type", "content-encoding", "content-language", "content-disposition", "cache-control", "expires"];

/// Content type, metadata, tags, encryption, storage class and the like, as headers of a request that creates an object. Only
/// the [`Protocol`](super::Protocol) that has read them understands them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Properties(Vec<(String, String)>);

/// An object that is being written.
#[derive(Debug, Clone)]
pub struct NewObject {
    /// The id of the write, which is stored in the object's metadata.
    pub file_id: FileId,
    /// Those of the source, if the object is a copy; otherwise none.
    pub properties: Properties,
}

impl Properties {
    /// The headers of an answer that `is_property` selects by name.
    pub(crate) fn select(headers: &HeaderMap, is_property: impl Fn(&str) -> bool) -> Self {
        let selected = headers.iter().filter(|(name, _)| is_property(name.as_str()));
        Self(
            selected
                .map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into()))
                .collect(),
        )
    }

    pub(crate) fn push(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.0.push((name.into(), value.into()));
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Adds the header with the tags, unless there are none.
    pub(crate) fn push_tags(&mut self, name: &str, TagSet { tags }: &TagSet) {
        let encode = |text| utf8_percent_encode(text, STRICT);
        let pairs: Vec<_> = tags.iter().map(|tag| format!("{}={}", encode(&tag.key), encode(&tag.value))).collect();
        if !pairs.is_empty() {
            self.push(name, pairs.join("&"));
        }
    }

    /// The headers.
    pub(crate) fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The headers, with a default for the content type, whose header is `type_header`.
    pub(crate) fn headers_with_type<'a>(&'a self, type_header: &'a str) -> Vec<(&'a str, &'a str)> {
        let has_type = self.headers().any(|(name, _)| name == type_header);
        self.headers().chain((!has_type).then_some((type_header, "application/octet-stream"))).collect()
    }
}

/// The tags of an object, as the XML of Amazon, Alibaba and Azure has them.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct TagSet {
    #[serde(default, rename = "Tag")]
    tags: Vec<Tag>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tag {
    key: String,
    #[serde(default)]
    value: String,
}
