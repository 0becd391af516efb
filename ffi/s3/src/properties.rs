//! Stores S3 metadata as Citius properties. Most properties are named after their HTTP headers.

use crate::error::{Result, refusal};
pub(crate) use citius_wire::{
    ENCRYPTION_PROPERTY as ENCRYPTION, PARTS_PROPERTY as PARTS, STORAGE_CLASS_PROPERTY as STORAGE_CLASS,
    TAG_COUNT_PROPERTY as TAG_COUNT, TAGS_PROPERTY as TAGS,
};
use citius_wire::{Properties, is_storage_setting};
use core::ops::Range;
use s3s::dto::{Metadata, StorageClass, Tag};
use std::collections::BTreeMap;
use url::form_urlencoded;

pub(crate) const USER_PREFIX: &str = "x-amz-meta-";
/// The property that holds a bucket's CORS rules as JSON.
pub(crate) const CORS: &str = "cors";
/// The property that marks a directory as created explicitly, by a PUT of a key that ends with a slash.
pub(crate) const MARKER: &str = "marker";
/// The default content type. It is never stored as a property. Most data tools set no other metadata, so the masters
/// need to store no properties for their objects.
pub(crate) const CONTENT_TYPE_DEFAULT: &str = "application/octet-stream";

/// The properties that refine `ENCRYPTION`.
pub(crate) const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
pub(crate) const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";
pub(crate) const KMS_CONTEXT: &str = "x-amz-server-side-encryption-context";
/// The default storage class. Like the default content type, it is not stored as a property.
pub(crate) const STORAGE_CLASS_DEFAULT: &str = "STANDARD";

/// S3's limits on user metadata and tags.
const USER_BYTES_MAX: usize = 2048;
const TAG_KEY_CHARS_MAX: usize = 128;
const TAG_VALUE_CHARS_MAX: usize = 256;
pub(crate) const OBJECT_TAGS_MAX: usize = 10;
pub(crate) const BUCKET_TAGS_MAX: usize = 50;
/// The part lengths of a multipart object are stored run-length encoded. An object that needs more runs than this is
/// reported as having a single part.
const RUNS_MAX: usize = 128;

/// Extracts the object metadata from a `PutObject`, `CopyObject` or `CreateMultipartUpload` request.
macro_rules! properties_of {
    ($input:expr) => {{
        let input = &mut $input;
        let headers = [
            ("cache-control", input.cache_control.take()),
            ("content-disposition", input.content_disposition.take()),
            ("content-encoding", input.content_encoding.take().map($crate::properties::without_chunking)),
            ("content-language", input.content_language.take()),
            (
                "content-type",
                input.content_type.take().filter(|value| value != $crate::properties::CONTENT_TYPE_DEFAULT),
            ),
            ("expires", input.expires.take()),
            ($crate::properties::ENCRYPTION, input.server_side_encryption.take().map(|how| how.as_str().to_owned())),
            ($crate::properties::KMS_KEY, input.ssekms_key_id.take()),
            ($crate::properties::KMS_CONTEXT, input.ssekms_encryption_context.take()),
            ($crate::properties::BUCKET_KEY, input.bucket_key_enabled.map(|is_enabled| is_enabled.to_string())),
            ($crate::properties::STORAGE_CLASS, $crate::properties::unusual_class(input.storage_class.as_ref())),
        ];
        $crate::properties::collect(headers, input.metadata.take(), input.tagging.as_deref())
    }};
}
pub(crate) use properties_of;

/// Adds the encryption in `$properties` to a response. Clients need it to know whether an ETag is an MD5.
macro_rules! with_encryption {
    ($properties:expr, $output:expr) => {{
        let (properties, mut output) = (&$properties, $output);
        let property = |name| $crate::properties::find(properties, name);
        output.server_side_encryption = property($crate::properties::ENCRYPTION).map(|how| how.to_owned().into());
        output.ssekms_key_id = property($crate::properties::KMS_KEY).map(str::to_owned);
        output.bucket_key_enabled = property($crate::properties::BUCKET_KEY).and_then(|value| value.parse().ok());
        output
    }};
}
pub(crate) use with_encryption;

pub(crate) fn unusual_class(class: Option<&StorageClass>) -> Option<String> {
    class.map(StorageClass::as_str).filter(|class| *class != STORAGE_CLASS_DEFAULT).map(str::to_owned)
}

/// Selects the properties that a copy takes from its request instead of its source.
#[derive(Clone, Copy)]
pub(crate) struct Replaced {
    pub(crate) has_metadata: bool,
    pub(crate) has_tags: bool,
    pub(crate) has_class: bool,
}

/// The properties of a copy. Within a bucket, it keeps the encryption and storage class of its source, unless `given`
/// names others.
pub(crate) fn of_copy(source: &Properties, given: Properties, replaced: Replaced, is_same_bucket: bool) -> Properties {
    let [has_encryption, has_bucket_key] = [ENCRYPTION, BUCKET_KEY].map(|name| find(&given, name).is_some());
    let is_replaced = |name: &str| match name {
        TAGS => replaced.has_tags,
        STORAGE_CLASS => replaced.has_class,
        BUCKET_KEY => has_encryption || has_bucket_key,
        _ if is_storage_setting(name) => has_encryption,
        _ => replaced.has_metadata,
    };
    let is_kept = |name: &str| {
        !matches!(name, PARTS | MARKER | TAG_COUNT | citius_wire::LABEL_PROPERTY)
            && !is_replaced(name)
            && (is_same_bucket || !is_storage_setting(name))
    };
    let kept = source.iter().filter(|(name, _)| is_kept(name)).cloned();
    let mut properties: Properties = kept.chain(given.into_iter().filter(|(name, _)| is_replaced(name))).collect();
    // The under-store gives a copy the class of its source unless it is told another, even the default.
    if is_same_bucket && find(source, STORAGE_CLASS).is_some() && find(&properties, STORAGE_CLASS).is_none() {
        properties.push((STORAGE_CLASS.to_owned(), STORAGE_CLASS_DEFAULT.to_owned()));
    }
    properties
}

pub(crate) fn has_storage_settings(properties: &Properties) -> bool {
    properties.iter().any(|(name, _)| is_storage_setting(name))
}

pub(crate) fn collect(
    headers: [(&str, Option<String>); 11],
    user: Option<Metadata>,
    tags: Option<&str>,
) -> Result<Properties> {
    if user.iter().flatten().map(|(name, value)| name.len() + value.len()).sum::<usize>() > USER_BYTES_MAX {
        return Err(refusal!(MetadataTooLarge, "user metadata may have {USER_BYTES_MAX} bytes"));
    }
    let has = |wanted: &str| headers.iter().any(|(name, value)| *name == wanted && value.is_some());
    if !has(ENCRYPTION) && [KMS_KEY, KMS_CONTEXT].into_iter().any(has) {
        return Err(refusal!(InvalidArgument, "a KMS key or context needs the header {ENCRYPTION}: aws:kms"));
    }
    let tags = encode_tags(decode_tags(tags.unwrap_or_default()), OBJECT_TAGS_MAX)?;
    let own = headers
        .into_iter()
        .chain([(TAGS, tags)])
        .filter_map(|(name, value)| Some((name.to_owned(), value.filter(|value| !value.is_empty())?)));
    let user = user.into_iter().flatten().map(|(name, value)| (format!("{USER_PREFIX}{name}"), value));
    Ok(own.chain(user.filter(|(name, _)| !name.eq_ignore_ascii_case(citius_wire::LABEL_PROPERTY))).collect())
}

/// Removes `aws-chunked` from a `Content-Encoding`, because it describes the request and not the object.
pub(crate) fn without_chunking(encodings: String) -> String {
    if !encodings.contains("aws-chunked") {
        return encodings;
    }
    encodings.split(',').map(str::trim).filter(|encoding| *encoding != "aws-chunked").collect::<Vec<_>>().join(", ")
}

pub(crate) fn find<'a>(properties: &'a [(String, String)], wanted: &str) -> Option<&'a str> {
    properties.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
}

/// The changes that turn the `old` properties into the `new` ones.
pub(crate) fn replacing(old: &[(String, String)], new: Properties) -> Vec<(String, Option<String>)> {
    old.iter()
        .map(|(name, _)| (name.clone(), None))
        .chain(new.into_iter().map(|(name, value)| (name, Some(value))))
        .collect()
}

pub(crate) fn decode_tags(text: &str) -> Vec<Tag> {
    form_urlencoded::parse(text.as_bytes())
        .into_owned()
        .map(|(key, value)| Tag { key: Some(key), value: Some(value) })
        .collect()
}

/// As [`decode_tags`], for an XML document.
pub(crate) fn shown_tags(text: &str) -> Vec<Tag> {
    let show = |text: Option<String>| text.as_deref().map(crate::xml::text);
    decode_tags(text).into_iter().map(|tag| Tag { key: show(tag.key), value: show(tag.value) }).collect()
}

/// Validates tags and encodes them as a query string. Returns `None` if there are no tags.
pub(crate) fn encode_tags(tags: Vec<Tag>, count_max: usize) -> Result<Option<String>> {
    let count = tags.len();
    let pairs: BTreeMap<_, _> =
        tags.into_iter().map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())).collect();
    let fits = |(key, value): (&String, &String)| {
        (1..=TAG_KEY_CHARS_MAX).contains(&key.chars().count()) && value.chars().count() <= TAG_VALUE_CHARS_MAX
    };
    if count > count_max || pairs.len() < count || !pairs.iter().all(fits) {
        return Err(refusal!(
            InvalidTag,
            "up to {count_max} tags are allowed, with distinct keys of 1 to {TAG_KEY_CHARS_MAX} characters and values of up to {TAG_VALUE_CHARS_MAX}"
        ));
    }
    if !pairs.iter().flat_map(|(key, value)| key.chars().chain(value.chars())).all(crate::xml::is_allowed) {
        return Err(refusal!(InvalidTag, "a tag must not contain control characters"));
    }
    Ok((count > 0).then(|| form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish()))
}

pub(crate) fn encode_parts(lengths: &[u64]) -> Option<String> {
    let runs: Vec<_> = lengths.chunk_by(u64::eq).map(|run| format!("{}*{}", run[0], run.len())).collect();
    (lengths.len() > 1 && runs.len() <= RUNS_MAX).then(|| runs.join(","))
}

/// Decodes the stored part lengths of a multipart object into byte ranges. Returns `None` unless they add up to the
/// object's length.
pub(crate) fn decode_parts(text: &str, length: u64) -> Option<Vec<Range<u64>>> {
    let mut parts = Vec::new();
    let mut end = 0_u64;
    for run in text.split(',').take(RUNS_MAX) {
        let (part_bytes, count) = run.split_once('*')?;
        for _ in 0..count.parse::<u16>().ok()? {
            let start = end;
            end = end.checked_add(part_bytes.parse().ok()?)?;
            parts.push(start..end);
        }
    }
    (end == length).then_some(parts)
}
