//! Handles `GetObject` and `HeadObject`. The first chunk is read before the response starts, so that a failure gets a
//! proper error document and a replaced file can be retried. A later failure closes the connection.
//!
//! If the metadata is cached under a lease and the block is memory-mapped, a get needs no copy. The headers of an object
//! in a bucket take one request to a worker, which has got them with the content.

use super::Calls;
use super::writes::retry_if_changed;
use crate::decoder::body_of;
use crate::error::{Error, Result, refusal};
use crate::limits::{PIECE_BYTES, SMALL_PIECE_BYTES};
use crate::names::{Key, etag_of, timestamp, version_of};
use crate::objects::RangeReader;
use crate::properties::{
    CONTENT_TYPE_DEFAULT, PARTS, STORAGE_CLASS, STORAGE_CLASS_DEFAULT, TAG_COUNT, TAGS, USER_PREFIX, decode_parts,
    decode_tags, find, with_encryption,
};
use crate::socket::piece_of;
use bytes::Bytes;
use citius_client::{AsyncFile, EntryKind, FileInfo, ReadBytes, Status};
use citius_wire::{Failure, Properties, TagLookup};
use core::ops::Range;
use futures::{StreamExt as _, stream};
use http::header;
use s3s::Body;
use s3s::dto::{
    self, ETag, ETagCondition, GetObjectInput, GetObjectOutput, HeadObjectInput, HeadObjectOutput, Timestamp,
};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::OwnedSemaphorePermit;

/// How many times a `GetObject` or `HeadObject` is attempted if the file keeps being replaced meanwhile.
const VERSIONS_MAX: u32 = 8;
/// If a client takes longer than this to receive a chunk, further chunks are copied instead of memory-mapped, so that
/// the client does not pin blocks in the worker's memory.
const VIEW_TIMEOUT: Duration = Duration::from_secs(1);

/// One version of an object.
pub(super) struct Object {
    pub(super) info: FileInfo,
    /// The object's metadata. Initially it has only the part that the masters store, and not the part in the
    /// under-store's bucket.
    pub(super) properties: Properties,
    /// The open file, or `None` for a directory.
    pub(super) file: Option<AsyncFile>,
    /// The id by which the request has named this version, if any.
    pub(super) version_id: Option<String>,
    etag: ETag,
}

/// The HTTP preconditions of a read; see RFC 9110, section 13.2.2.
pub(super) struct Conditions<'a> {
    pub(super) if_match: &'a Option<ETagCondition>,
    pub(super) if_none_match: &'a Option<ETagCondition>,
    pub(super) if_modified_since: &'a Option<Timestamp>,
    pub(super) if_unmodified_since: &'a Option<Timestamp>,
}

/// A buffer of response data. A full-size buffer also holds a permit, which counts it against `PIECES_MAX` until it has
/// been sent.
struct Piece {
    bytes: Vec<u8>,
    _share: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

/// Checks the preconditions of a `GetObject` or `HeadObject`, and returns the requested range; see [`Object::select`].
macro_rules! select {
    ($object:ident, $input:ident) => {{
        // The client may know of a newer version than the cache, from an event or a catalog.
        if $input.if_match.as_ref().and_then(ETagCondition::as_etag).is_some_and(|etag| *etag != $object.etag) {
            $object = Box::pin($object.revalidated()).await?;
        }
        let conditions = Conditions {
            if_match: &$input.if_match,
            if_none_match: &$input.if_none_match,
            if_modified_since: &$input.if_modified_since,
            if_unmodified_since: &$input.if_unmodified_since,
        };
        if !$object.is_modified(conditions).await? {
            let etag = format!("\"{}\"", $object.etag.value());
            return Err(refusal!(NotModified, "Not Modified").with_header(header::ETAG, &etag));
        }
        $object.select($input.range, $input.part_number)?
    }};
}

/// Builds the response to a `GetObject` or `HeadObject`, without a body.
macro_rules! describe {
    ($object:ident, $selected:expr, $output:ident) => {{
        let (part, parts_count) = $selected;
        let length = $object.info.length;
        let property = |name| find(&$object.properties, name).map(str::to_owned);
        let range = part.clone().unwrap_or(0..length);
        let output = $output {
            accept_ranges: Some("bytes".to_owned()),
            content_length: Some((range.end - range.start).cast_signed()),
            content_range: part
                .filter(|range| !range.is_empty())
                .map(|range| format!("bytes {}-{}/{length}", range.start, range.end - 1)),
            parts_count,
            e_tag: Some($object.etag.clone()),
            last_modified: Some(timestamp($object.info.modified_ms)),
            cache_control: property("cache-control"),
            content_disposition: property("content-disposition"),
            content_encoding: property("content-encoding"),
            content_language: property("content-language"),
            content_type: property("content-type").or_else(|| Some(CONTENT_TYPE_DEFAULT.to_owned())),
            expires: property("expires"),
            metadata: Some($object.user_metadata()),
            storage_class: property(STORAGE_CLASS).map(Into::into),
            version_id: $object.version_id.clone(),
            ..Default::default()
        };
        with_encryption!($object.properties, output)
    }};
}

impl Object {
    pub(super) fn of_file(file: AsyncFile, version_id: Option<&str>) -> Self {
        let (info, properties) = (file.info(), file.properties().to_vec());
        Self { etag: etag_of(&info), info, properties, file: Some(file), version_id: version_id.map(str::to_owned) }
    }

    /// Evaluates the conditions of a read. Returns false if the client already has this version.
    ///
    /// # Errors
    /// `PreconditionFailed` if the client requires another version.
    pub(super) async fn is_modified(&mut self, conditions: Conditions<'_>) -> Result<bool> {
        // A file gets a new version, and so a new ETag, when it is persisted to the under-store. Accept the old ETag in
        // `If-Match` if the content is the same, so that a download in ranges can continue.
        if let (Some(ETagCondition::ETag(etag)), Some(file)) = (conditions.if_match, &self.file)
            && *etag != self.etag
            && self.version_id.is_none()
            && let Some(earlier) = version_of(etag)
            && file.has_content_of(earlier).await
        {
            self.etag = etag.clone();
        }
        let matches = |condition: &ETagCondition| condition.as_etag().is_none_or(|etag| etag.weak_cmp(&self.etag));
        let is_same = |etag: &Option<ETagCondition>, since: &Option<Timestamp>| {
            // Round the time down, because HTTP dates have whole seconds.
            etag.as_ref()
                .map(matches)
                .or_else(|| since.as_ref().map(|since| timestamp(self.info.modified_ms / 1000 * 1000) <= *since))
        };
        if is_same(conditions.if_match, conditions.if_unmodified_since) == Some(false) {
            return Err(precondition_failed());
        }
        Ok(is_same(conditions.if_none_match, conditions.if_modified_since) != Some(true))
    }

    /// Adds the object's current metadata and tags from the under-store's bucket.
    pub(super) async fn with_stored_metadata(mut self) -> Result<Self> {
        if let Some(file) = &self.file {
            self.properties = file.metadata(TagLookup::Always).await.map_err(retry_if_changed)?;
        }
        Ok(self)
    }

    fn parts(&self) -> Option<Vec<Range<u64>>> {
        decode_parts(find(&self.properties, PARTS)?, self.info.length)
    }

    /// Returns the requested byte range, or `None` for the whole object. If a part was requested, also returns the
    /// number of parts.
    pub(super) fn select(
        &self,
        range: Option<dto::Range>,
        part: Option<i32>,
    ) -> Result<(Option<Range<u64>>, Option<i32>)> {
        let length = self.info.length;
        match (range, part) {
            (None, None) => Ok((None, None)),
            (Some(_), Some(_)) => Err(refusal!(InvalidRequest, "ask for a range or for a part, not for both")),
            (Some(range), None) => match range.check(length) {
                Ok(range) => Ok((Some(range), None)),
                Err(_) => Err(refusal!(InvalidRange, "the object has {length} bytes")
                    .with_header(header::CONTENT_RANGE, &format!("bytes */{length}"))),
            },
            (None, Some(number)) => {
                let parts = self.parts().unwrap_or_else(|| Vec::from_iter(Some(0..length)));
                let part = (1..).zip(&parts).find(|(own, _)| *own == number);
                let (_, range) =
                    part.ok_or_else(|| refusal!(InvalidPart, "the object has the parts 1 to {}", parts.len()))?;
                Ok((Some(range.clone()), Some(parts.len() as i32)))
            }
        }
    }

    fn user_metadata(&self) -> dto::Metadata {
        self.properties
            .iter()
            .filter(|(name, _)| name != citius_wire::LABEL_PROPERTY)
            .filter_map(|(name, value)| Some((name.strip_prefix(USER_PREFIX)?.to_owned(), value.clone())))
            .collect()
    }
}

impl Calls {
    pub(super) async fn open(&self, bucket: &str, key: &str) -> Result<Object> {
        let assumed = match self.assumed_key(bucket, key) {
            Some(assumed) => match self.open_key(&assumed).await {
                Ok(object) if object.info.mount == assumed.route.mount.id => return Ok(object),
                opened => opened.err().map(|error| (assumed, error)),
            },
            None => None,
        };
        let opened = match (Box::pin(self.key(bucket, key)).await, assumed) {
            (Ok(confirmed), Some((assumed, error))) if confirmed == assumed => Err(error),
            (Ok(confirmed), _) => Box::pin(self.open_key(&confirmed)).await,
            (Err(error), _) => Err(error),
        };
        match opened {
            Err(error) if error.is_absent() => Err(refusal!(NoSuchKey, "there is no object {key:?}")),
            opened => opened,
        }
    }

    /// Adds the headers that an object has in its bucket. `offset` is that of bytes which were just read, or else 0.
    pub(super) async fn add_headers(&self, object: &mut Object, offset: u64) -> Result<(), citius_client::Error> {
        if let Some(file) = &object.file {
            object.properties = match file.headers(offset).await {
                // A cached object stays readable while its bucket is away.
                Err(error) if error.status() == citius_client::Status::UnderStore => file.properties().to_vec(),
                headers => headers?,
            };
        }
        Ok(())
    }

    pub(super) async fn open_key(&self, key: &Key) -> Result<Object> {
        if !key.is_directory {
            return Ok(Object::of_file(self.client.open(key.path.as_str()).await?, None));
        }
        let info = self.client.stat(key.path.as_str()).await?;
        if info.kind != EntryKind::Directory {
            return Err(Failure::new(Status::NotADirectory, format!("{} is a file", key.path)).into());
        }
        let properties = self.client.directory_properties(key.path.as_str()).await?;
        Ok(Object { etag: etag_of(&info), info, properties, file: None, version_id: None })
    }

    pub(super) async fn head_object(&self, input: HeadObjectInput) -> Result<HeadObjectOutput> {
        let mut versions = 0;
        loop {
            let mut object = self.open_version(&input.bucket, &input.key, input.version_id.as_deref()).await?;
            let selected = select!(object, input);
            versions += 1;
            match self.add_headers(&mut object, 0).await {
                Err(error) if error.status() == Status::VersionChanged && versions < VERSIONS_MAX => continue,
                added => added?,
            }
            return Ok(describe!(object, selected, HeadObjectOutput));
        }
    }

    pub(super) async fn get_object(&self, input: GetObjectInput) -> Result<GetObjectOutput> {
        let mut versions = 0;
        loop {
            let mut object = self.open_version(&input.bucket, &input.key, input.version_id.as_deref()).await?;
            let selected = select!(object, input);
            let Some(file) = object.file.clone() else { return Ok(describe!(object, selected, GetObjectOutput)) };
            let range = selected.0.clone().unwrap_or(0..object.info.length);
            versions += 1;
            // The content comes first, because its fetch brings the headers.
            let fetched = async {
                let body = self.download(RangeReader::new(file, range.clone())).await?;
                self.add_headers(&mut object, range.start).await.map(|()| body)
            };
            let body = match fetched.await {
                Err(error) if error.status() == Status::VersionChanged && versions < VERSIONS_MAX => continue,
                fetched => fetched?,
            };
            let tag_count = match find(&object.properties, TAGS) {
                Some(tags) => Some(decode_tags(tags).len() as i32),
                None => find(&object.properties, TAG_COUNT).and_then(|count| count.parse().ok()),
            };
            let output = describe!(object, selected, GetObjectOutput);
            return Ok(GetObjectOutput { body: Some(body.into()), tag_count, ..output });
        }
    }

    pub(super) async fn get_object_attributes(
        &self,
        input: dto::GetObjectAttributesInput,
    ) -> Result<dto::GetObjectAttributesOutput> {
        let mut object = self.open_version(&input.bucket, &input.key, input.version_id.as_deref()).await?;
        self.add_headers(&mut object, 0).await.map_err(retry_if_changed)?;
        let class = find(&object.properties, STORAGE_CLASS).unwrap_or(STORAGE_CLASS_DEFAULT);
        let counted = |parts: Vec<_>| dto::GetObjectAttributesParts {
            total_parts_count: Some(parts.len() as i32),
            ..Default::default()
        };
        Ok(dto::GetObjectAttributesOutput {
            object_parts: object.parts().map(counted),
            object_size: Some(object.info.length.cast_signed()),
            last_modified: Some(timestamp(object.info.modified_ms)),
            storage_class: Some(class.to_owned().into()),
            version_id: object.version_id,
            e_tag: Some(object.etag),
            ..Default::default()
        })
    }

    pub(crate) async fn download(&self, mut reader: RangeReader) -> Result<Body, citius_client::Error> {
        let first = self.next_piece(&mut reader, true).await?;
        if reader.remaining() == 0 {
            return Ok(first.into());
        }
        let next = async |(calls, mut reader, viewed_at): (Self, RangeReader, Option<Instant>)| {
            if reader.remaining() == 0 {
                return Ok(None);
            }
            let is_fast = viewed_at.is_some_and(|at| at.elapsed() < VIEW_TIMEOUT);
            let piece = calls
                .next_piece(&mut reader, is_fast)
                .await
                .inspect_err(|error| tracing::warn!(%error, "an S3 download is cut off"));
            piece.map(|piece| Some((piece, (calls, reader, is_fast.then(Instant::now)))))
        };
        Ok(body_of(
            stream::iter([Ok(first)]).chain(stream::try_unfold((self.clone(), reader, Some(Instant::now())), next)),
        ))
    }

    async fn next_piece(&self, reader: &mut RangeReader, may_map: bool) -> Result<Bytes, citius_client::Error> {
        let is_large = reader.remaining() > SMALL_PIECE_BYTES as u64;
        let share = is_large.then(|| Arc::clone(&self.pieces).try_acquire_owned().ok()).flatten();
        let bytes = reader.next(may_map, if share.is_some() { PIECE_BYTES } else { SMALL_PIECE_BYTES }).await?;
        self.meter.count_read(&bytes);
        Ok(match bytes {
            ReadBytes::Mapped(view) => piece_of(view),
            ReadBytes::Copied(bytes) => Bytes::from_owner(Piece { bytes, _share: share }),
        })
    }
}

pub(super) fn precondition_failed() -> Error {
    refusal!(PreconditionFailed, "the object does not meet the condition of the request")
}
