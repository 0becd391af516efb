//! Lists objects and multipart uploads. A page is marked as truncated only if a further entry was seen, so no page is
//! empty while keys remain.

use super::Calls;
use crate::access::NULL_VERSION;
use crate::error::{Result, refusal};
use crate::limits::ANSWER_TIMEOUT;
use crate::names::{etag_of, owner, timestamp};
use crate::objects::{KeyListing, KeyQuery, Listed};
use crate::properties::STORAGE_CLASS_DEFAULT;
use citius_client::Asker;
use citius_wire::{UploadId, UploadName};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::dto::{self, CommonPrefix, EncodingType, Object};
use std::time::Instant;

/// The most entries in one page, as in S3.
const ENTRIES_MAX: i32 = 1000;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'*');
/// The highest upload id. As a listing marker, it skips all multipart uploads of a path.
pub(super) const LAST_UPLOAD: UploadId = UploadId([u8::MAX; 16]);

/// The parameters that all listings share.
struct PageRequest {
    query: KeyQuery,
    entries_max: i32,
    is_encoded: bool,
}

#[derive(Default)]
struct Page {
    objects: Vec<Object>,
    groups: Vec<CommonPrefix>,
    /// If the page is truncated, its last key or common prefix, without URL encoding.
    more_after: Option<String>,
}

pub(super) fn entries_max(wanted: Option<i32>) -> Result<i32> {
    match wanted.unwrap_or(ENTRIES_MAX) {
        ..0 => Err(refusal!(InvalidArgument, "the number of entries cannot be negative")),
        wanted => Ok(wanted.min(ENTRIES_MAX)),
    }
}

impl PageRequest {
    /// Validates the parameters of a listing. `texts` holds the prefix, the delimiter and the marker.
    fn new(texts: [Option<String>; 3], count: Option<i32>, encoding: Option<&EncodingType>) -> Result<Self> {
        if encoding.is_some_and(|encoding| encoding.as_str() != EncodingType::URL) {
            return Err(refusal!(InvalidArgument, "the only encoding-type is url"));
        }
        let [prefix, delimiter, after] = texts.map(Option::unwrap_or_default);
        Ok(Self {
            query: KeyQuery { prefix, delimiter, after },
            entries_max: entries_max(count)?,
            is_encoded: encoding.is_some(),
        })
    }

    fn show(&self, key: &str) -> Option<String> {
        Some(if self.is_encoded { utf8_percent_encode(key, ESCAPED).to_string() } else { crate::xml::text(key) })
    }

    fn delimiter(&self) -> Option<String> {
        self.show(&self.query.delimiter).filter(|delimiter| !delimiter.is_empty())
    }
}

impl Calls {
    fn now(&self) -> Instant {
        self.client.config().runtime.lease_time()
    }

    /// Returns a page that shows the bucket as it is now, or was when its listing `began`.
    async fn page(&self, bucket: &str, request: &PageRequest, with_owner: bool, began: Instant) -> Result<Page> {
        Asker::Since(began).run(Box::pin(self.fill_page(bucket, request, with_owner))).await
    }

    async fn fill_page(&self, bucket: &str, request: &PageRequest, with_owner: bool) -> Result<Page> {
        // A prefix above the mounted ones is refused, because a client would take a partial listing for the whole.
        let (router, _) = self.route(bucket, parent_of(&request.query.prefix)).await?;
        let path_of = move |key: &str| router.route(key).map(|route| route.path_of(key));
        let mut listing = KeyListing::new(self.client.clone(), Box::new(path_of), request.query.clone());
        let mut page = Page::default();
        let mut last = None;
        let mut room = request.entries_max;
        let began = Instant::now();
        while request.entries_max > 0
            && let Some(Listed { key, info }) = listing.next().await?
        {
            // A page that spans many directories can be slow, because each costs a request to the under-store. After
            // `ANSWER_TIMEOUT`, end the page at the next directory boundary.
            let is_late = |last: &String| {
                parent_of(last) != parent_of(&key) && request.query.delimiter != "/" && began.elapsed() > ANSWER_TIMEOUT
            };
            if room == 0 || last.as_ref().is_some_and(is_late) {
                return Ok(Page { more_after: last, ..page });
            }
            match info {
                None => page.groups.push(CommonPrefix { prefix: request.show(&key) }),
                Some(info) => page.objects.push(Object {
                    key: request.show(&key),
                    e_tag: Some(etag_of(&info)),
                    size: Some(info.length.cast_signed()),
                    last_modified: Some(timestamp(info.modified_ms)),
                    owner: with_owner.then(owner),
                    storage_class: Some(dto::ObjectStorageClass::from_static(STORAGE_CLASS_DEFAULT)),
                    ..Default::default()
                }),
            }
            (last, room) = (Some(key), room - 1);
        }
        Ok(page)
    }

    pub(super) async fn list_objects(&self, input: dto::ListObjectsInput) -> Result<dto::ListObjectsOutput> {
        let texts = [input.prefix, input.delimiter, input.marker];
        let request = PageRequest::new(texts, input.max_keys, input.encoding_type.as_ref())?;
        let page = self.page(&input.bucket, &request, true, self.now()).await?;
        Ok(dto::ListObjectsOutput {
            name: Some(input.bucket),
            prefix: request.show(&request.query.prefix),
            delimiter: request.delimiter(),
            marker: request.show(&request.query.after),
            max_keys: Some(request.entries_max),
            encoding_type: input.encoding_type,
            is_truncated: Some(page.more_after.is_some()),
            next_marker: page.more_after.and_then(|key| request.show(&key)),
            contents: Some(page.objects),
            common_prefixes: Some(page.groups),
            request_charged: None,
        })
    }

    pub(super) async fn list_objects_v2(&self, input: dto::ListObjectsV2Input) -> Result<dto::ListObjectsV2Output> {
        let unknown = || refusal!(InvalidArgument, "no listing has returned this continuation token");
        let (after, began) = match input.continuation_token.as_ref().filter(|token| !token.is_empty()) {
            Some(token) => self.tokens.read(token, self.now()).ok_or_else(unknown)?,
            None => (input.start_after.clone().unwrap_or_default(), self.now()),
        };
        let request = PageRequest::new(
            [input.prefix, input.delimiter, Some(after)],
            input.max_keys,
            input.encoding_type.as_ref(),
        )?;
        let page = self.page(&input.bucket, &request, input.fetch_owner == Some(true), began).await?;
        Ok(dto::ListObjectsV2Output {
            name: Some(input.bucket),
            prefix: request.show(&request.query.prefix),
            delimiter: request.delimiter(),
            start_after: input.start_after.and_then(|key| request.show(&key)),
            continuation_token: input.continuation_token,
            max_keys: Some(request.entries_max),
            encoding_type: input.encoding_type,
            key_count: Some((page.objects.len() + page.groups.len()) as i32),
            is_truncated: Some(page.more_after.is_some()),
            next_continuation_token: page.more_after.map(|key| self.tokens.make(&key, began)),
            contents: Some(page.objects),
            common_prefixes: Some(page.groups),
            request_charged: None,
        })
    }

    /// Lists each object with the single version `null`, as in a bucket without versioning.
    pub(super) async fn list_object_versions(
        &self,
        input: dto::ListObjectVersionsInput,
    ) -> Result<dto::ListObjectVersionsOutput> {
        let texts = [input.prefix, input.delimiter, input.key_marker];
        let request = PageRequest::new(texts, input.max_keys, input.encoding_type.as_ref())?;
        let page = self.page(&input.bucket, &request, true, self.now()).await?;
        let null = || Some(NULL_VERSION.to_owned());
        let version = |Object { key, e_tag, size, last_modified, owner, .. }| dto::ObjectVersion {
            key,
            e_tag,
            size,
            last_modified,
            owner,
            version_id: null(),
            is_latest: Some(true),
            ..Default::default()
        };
        Ok(dto::ListObjectVersionsOutput {
            name: Some(input.bucket),
            prefix: request.show(&request.query.prefix),
            delimiter: request.delimiter(),
            key_marker: request.show(&request.query.after),
            max_keys: Some(request.entries_max),
            encoding_type: input.encoding_type,
            is_truncated: Some(page.more_after.is_some()),
            next_version_id_marker: page.more_after.as_ref().and(null()),
            next_key_marker: page.more_after.and_then(|key| request.show(&key)),
            versions: Some(page.objects.into_iter().map(version).collect()),
            common_prefixes: Some(page.groups),
            ..Default::default()
        })
    }

    pub(super) async fn list_multipart_uploads(
        &self,
        input: dto::ListMultipartUploadsInput,
    ) -> Result<dto::ListMultipartUploadsOutput> {
        let texts = [input.prefix, input.delimiter, input.key_marker];
        let request = PageRequest::new(texts, input.max_uploads, input.encoding_type.as_ref())?;
        let query = &request.query;
        let (_, route) = self.route(&input.bucket, parent_of(&query.prefix)).await?;
        let top = route.path_of(&route.prefix);
        let mut room = request.entries_max;
        let mut last = request.query.after.clone();
        let id = input.upload_id_marker.as_deref().and_then(UploadId::from_hex).unwrap_or(LAST_UPLOAD);
        let is_past = last > route.prefix && !last.starts_with(&route.prefix);
        let mut after =
            UploadName { path: if is_past { format!("{top}{}", char::MAX) } else { route.path_of(&last) }, id };
        let mut output = dto::ListMultipartUploadsOutput {
            bucket: Some(input.bucket),
            prefix: request.show(&query.prefix),
            delimiter: request.delimiter(),
            key_marker: request.show(&query.after),
            upload_id_marker: input.upload_id_marker,
            max_uploads: Some(room),
            encoding_type: input.encoding_type,
            is_truncated: Some(false),
            ..Default::default()
        };
        loop {
            let uploads = self.client.open_uploads(route.path_of(&query.prefix), after).await?;
            for upload in &uploads {
                let key = &[&route.prefix, &upload.name.path[top.len()..]].concat();
                let upload_id = Some(upload.name.id.to_string());
                let group = query.group_of(key);
                match group {
                    Some(group) if group <= last.as_str() => continue,
                    _ if room == 0 => {
                        return Ok(dto::ListMultipartUploadsOutput { is_truncated: Some(true), ..output });
                    }
                    Some(group) => output
                        .common_prefixes
                        .get_or_insert_default()
                        .push(CommonPrefix { prefix: request.show(group) }),
                    None => output.uploads.get_or_insert_default().push(dto::MultipartUpload {
                        key: request.show(key),
                        upload_id: upload_id.clone(),
                        initiated: Some(timestamp(upload.began_ms)),
                        owner: Some(owner()),
                        storage_class: Some(dto::StorageClass::from_static(STORAGE_CLASS_DEFAULT)),
                        ..Default::default()
                    }),
                }
                (last, room) = (group.unwrap_or(key).to_owned(), room - 1);
                (output.next_key_marker, output.next_upload_id_marker) = (request.show(&last), upload_id);
            }
            let Some(upload) = uploads.into_iter().next_back() else { return Ok(output) };
            after = upload.name;
        }
    }
}

fn parent_of(key: &str) -> &str {
    key.trim_end_matches(|character| character != '/')
}
