//! Handles `PutObject` and `CopyObject`. The master checks preconditions such as `If-Match` while the write has
//! exclusive access to the path, so conditional writes are atomic across all clients.

use super::Calls;
use super::reads::{Conditions, Object, precondition_failed};
use crate::access::check_option;
use crate::decoder::Exchange;
use crate::error::{Error, Result, refusal};
use crate::limits::PIECE_BYTES;
use crate::names::{Key, directory_etag, etag_of, etag_of_version, now_ms, timestamp};
use crate::objects::RangeReader;
use crate::payload::Payload;
use crate::properties::{
    ENCRYPTION, MARKER, Replaced, STORAGE_CLASS, TAGS, find, has_storage_settings, of_copy, properties_of, replacing,
    with_encryption,
};
use citius_client::{AsyncFile, AsyncWriter, CopyTarget, CreateOptions, FileKey, Persistence, Status, Written};
use citius_wire::{Expected, Properties, TagLookup, WriteTerms, is_storage_property};
use http::{HeaderMap, header};
use s3s::dto::{
    CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopySource, ETag, ETagCondition, PutObjectInput,
    PutObjectOutput,
};
use s3s::{S3Request, S3Response};

/// An object to write.
pub(super) struct Target {
    pub(super) key: Key,
    pub(super) terms: WriteTerms,
    pub(super) options: CreateOptions,
}

/// Describes a new object, for the response to its write.
pub(super) struct Stored {
    pub(super) etag: ETag,
    /// At least the properties that describe its encryption.
    pub(super) encryption: Properties,
}

impl From<ETag> for Stored {
    fn from(etag: ETag) -> Self {
        Self { etag, encryption: Properties::new() }
    }
}

impl From<Written> for Stored {
    fn from(Written { version, etag, encryption, .. }: Written) -> Self {
        Self { etag: etag_of_version(version, etag), encryption }
    }
}

/// Whether a write may use server-side copies, which can fail where sending all bytes would succeed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shortcuts {
    Allowed,
    None,
}

/// Opens the source object of a copy request, and checks the request's preconditions on it.
macro_rules! open_source {
    ($calls:expr, $input:expr) => {
        $calls.open_source(
            &$input.copy_source,
            $crate::calls::reads::Conditions {
                if_match: &$input.copy_source_if_match,
                if_none_match: &$input.copy_source_if_none_match,
                if_modified_since: &$input.copy_source_if_modified_since,
                if_unmodified_since: &$input.copy_source_if_unmodified_since,
            },
        )
    };
}
pub(super) use open_source;

impl Target {
    fn has_condition(&self) -> bool {
        !self.options.overwrite || self.terms.replaces != Expected::Anything
    }
}

impl Calls {
    pub(super) async fn target(
        &self,
        bucket: &str,
        key: &str,
        headers: &HeaderMap,
        properties: Properties,
    ) -> Result<Target> {
        let condition = |name| {
            let parsed = headers.get(name).map(|value| ETagCondition::parse_http_header(value.as_bytes()));
            parsed.transpose().map_err(|_| refusal!(InvalidArgument, "a condition must be * or one ETag"))
        };
        let if_match = condition(header::IF_MATCH)?;
        let if_none_match = condition(header::IF_NONE_MATCH)?;
        if if_none_match.as_ref().is_some_and(|condition| !condition.is_any()) {
            return Err(refusal!(NotImplemented, "as in S3, If-None-Match of a write must be *"));
        }
        let key = self.key_to_change(bucket, key).await?;
        let replaces = self.expected(&key, if_match.as_ref()).await?;
        Ok(Target {
            key,
            terms: WriteTerms { replaces, properties, ..WriteTerms::default() },
            options: CreateOptions {
                overwrite: if_none_match.is_none(),
                parents: if_match.is_none(),
                ..CreateOptions::default()
            },
        })
    }

    /// Creates the writer, after waiting for any other writer of the path. An exclusive write waits too, because the
    /// other write may fail and leave the key free.
    pub(super) async fn create(&self, Target { key, terms, options }: &Target) -> Result<AsyncWriter> {
        let created = self.client.in_turn(|| self.client.create_with(key.path.as_str(), *options, terms)).await;
        // A write with `If-Match` expects an existing object, so it gets `NotFound` unchanged. Other writes create
        // their parent directories. For them, `NotFound` can only come from a race, so it becomes an error that the
        // client retries.
        let writer =
            created.map_err(|error| if options.parents { retry_if_missing(error.into()) } else { error.into() })?;
        // If the mount was removed just before, the file would go to the mount above. From now on the writer keeps it.
        let error = match self.confirm(&key.route).await {
            Ok(Some(_)) => return Ok(writer),
            Ok(None) => refusal!(ServiceUnavailable, "the mount of {} has just been removed", key.path),
            Err(error) => error,
        };
        writer.abort().await;
        Err(error)
    }

    /// Turns the failure of a write into an S3 error. After most kinds of failure, it also removes the empty
    /// parent directories that the write may have created.
    pub(super) async fn conclude(&self, target: &Target, written: Result<Stored>) -> Result<Stored> {
        let Err(error) = written else { return written };
        match error.status() {
            Some(Status::AlreadyExists | Status::VersionChanged | Status::Conflict) if target.has_condition() => {
                return Err(precondition_failed());
            }
            Some(
                Status::NotADirectory
                | Status::IsADirectory
                | Status::TimedOut
                | Status::Unavailable
                | Status::FileBusy,
            ) => {}
            _ if !target.options.parents => {}
            _ => self.prune(target.key.path.parent()).await,
        }
        Err(error)
    }

    /// Describes a version that an earlier attempt has written. If it has been replaced since, only its key is known.
    pub(super) async fn describe_written(&self, key: &Key, version: FileKey) -> Result<Stored> {
        match self.open_key(key).await {
            Ok(mut object) if object.info.version == version => {
                self.add_headers(&mut object, 0).await.map_err(retry_if_changed)?;
                Ok(Stored { etag: etag_of(&object.info), encryption: object.properties })
            }
            Err(error) if !error.is_absent() => Err(error),
            _ => Ok(etag_of_version(version, None).into()),
        }
    }

    pub(super) async fn put_object(
        &self,
        mut request: S3Request<PutObjectInput>,
    ) -> Result<S3Response<PutObjectOutput>> {
        let mut payload = Payload::receive(request.input.body.take(), &request).await?;
        let stored = self.put(request, &mut payload).await;
        payload.discard_rest().await;
        let Stored { etag, encryption } = stored?;
        let output = with_encryption!(encryption, PutObjectOutput { e_tag: Some(etag), ..Default::default() });
        Ok(S3Response::with_headers(output, payload.verified.0))
    }

    async fn put(&self, mut request: S3Request<PutObjectInput>, payload: &mut Payload) -> Result<Stored> {
        check_form_fields(&request)?;
        let properties = properties_of!(request.input)?;
        let target = self.target(&request.input.bucket, &request.input.key, &request.headers, properties).await?;
        if target.key.is_directory {
            return self.put_directory(target, payload.length).await;
        }
        let written = async { self.receive(self.create(&target).await?, payload, |_| ()).await };
        self.conclude(&target, written.await).await
    }

    pub(super) async fn receive(
        &self,
        mut writer: AsyncWriter,
        payload: &mut Payload,
        mut inspect: impl FnMut(&[u8]),
    ) -> Result<Stored> {
        let filled = async {
            while let Some(bytes) = payload.next().await? {
                self.meter.count_written(bytes.len());
                inspect(&bytes);
                writer.append(&bytes).await?;
            }
            Ok(())
        };
        close(filled.await, writer).await
    }

    async fn put_directory(&self, Target { key, mut terms, options }: Target, length: u64) -> Result<Stored> {
        if length > 0 || terms.replaces != Expected::Anything {
            return Err(refusal!(
                InvalidRequest,
                "a key that ends with a slash is a directory, which has no content and no versions"
            ));
        }
        // A directory has no content to encrypt. Clients such as S3A send these headers with every PUT.
        terms.properties.retain(|(name, _)| !is_storage_property(name));
        match self.client.mkdir(key.path.as_str(), options.overwrite).await {
            Err(error) if error.status() == Status::AlreadyExists && !options.overwrite => {
                return Err(precondition_failed());
            }
            made => made?,
        }
        terms.properties.push((MARKER.to_owned(), String::new()));
        let marked = async {
            let Object { info, properties, .. } = self.open_key(&key).await?;
            self.set_properties(info, replacing(&properties, terms.properties)).await
        };
        marked.await.map(|()| directory_etag().into()).map_err(retry_if_changed)
    }

    pub(super) async fn open_source(&self, source: &CopySource, conditions: Conditions<'_>) -> Result<Object> {
        let CopySource::Bucket { bucket, key, version_id } = source else {
            return Err(refusal!(NotImplemented, "the source must be BUCKET/KEY"));
        };
        // A copy of a cached version would undo another program's write, if it goes onto its source or is part of a move.
        let mut object = self.open_version(bucket, key, version_id.as_deref()).await?.revalidated().await?;
        if object.is_modified(conditions).await? { Ok(object) } else { Err(precondition_failed()) }
    }

    pub(super) async fn copy_object(
        &self,
        mut request: S3Request<CopyObjectInput>,
    ) -> Result<S3Response<CopyObjectOutput>> {
        let given = properties_of!(request.input)?;
        let input = &request.input;
        let replaced = Replaced {
            has_metadata: is_replaced(input.metadata_directive.as_ref().map(|directive| directive.as_str()))?,
            has_tags: is_replaced(input.tagging_directive.as_ref().map(|directive| directive.as_str()))?,
            has_class: input.storage_class.is_some(),
        };
        let source = open_source!(self, input).await?;
        let copy_source_version_id = source.version_id.clone();
        let mut target = self.target(&input.bucket, &input.key, &request.headers, given).await?;
        if let Some(file) = &source.file {
            target.terms.sources = self.client.sources_of_copy(file).await?;
        }
        let Stored { etag, encryption } =
            self.copy(source, target, replaced, &Exchange::of(&request.extensions)).await?;
        let result =
            CopyObjectResult { e_tag: Some(etag), last_modified: Some(timestamp(now_ms())), ..Default::default() };
        let output =
            CopyObjectOutput { copy_object_result: Some(result), copy_source_version_id, ..Default::default() };
        Ok(S3Response::new(with_encryption!(encryption, output)))
    }

    /// Copies an object. `target` has the properties of the request.
    ///
    /// Cost for a small object within a bucket: the HEAD of the source, and the copy.
    async fn copy(
        &self,
        mut source: Object,
        mut target: Target,
        replaced: Replaced,
        exchange: &Exchange,
    ) -> Result<Stored> {
        let given = core::mem::take(&mut target.terms.properties);
        let is_current_file = source.file.is_some() && source.version_id.is_none();
        let is_onto_itself = target.key.path.as_str() == source.info.path && is_current_file;
        // The under-store keeps the tags of what it copies, so they need not be read. Tags that the masters keep are
        // sent with the copy, and so must be current.
        if is_current_file && !is_onto_itself && !target.key.is_directory && !replaced.has_tags {
            if find(&source.properties, TAGS).is_some() {
                source = source.with_stored_metadata().await?;
            } else if let Some(file) = &source.file {
                source.properties = file.metadata(TagLookup::IfCounted).await.map_err(retry_if_changed)?;
                source.properties.retain(|(name, _)| name != TAGS);
            }
            target.terms.properties = self.properties_of_copy(&source, &target, given.clone(), replaced).await?;
            if let Some(copied) = self.copy_in_store(&source, &target, exchange).await {
                return self.conclude(&target, copied).await;
            }
        }
        let source = source.with_stored_metadata().await?;
        let has_settings = replaced.has_class || find(&given, ENCRYPTION).is_some();
        target.terms.properties = self.properties_of_copy(&source, &target, given, replaced).await?;
        // A copy of an object onto itself only changes metadata. That can be done in place in a local-folder
        // under-store, but in an object store the object must be rewritten.
        let is_in_folder = source.info.persistence == Persistence::Persisted
            && !source.file.as_ref().is_some_and(AsyncFile::is_in_bucket);
        if target.key.is_directory {
            self.put_directory(target, source.info.length).await
        } else if is_onto_itself && !replaced.has_metadata && !replaced.has_tags && !has_settings {
            Err(refusal!(
                InvalidRequest,
                "a copy of an object onto itself must replace its metadata, {ENCRYPTION} or {STORAGE_CLASS}"
            ))
        } else if is_onto_itself
            && !target.has_condition()
            && is_in_folder
            && !has_storage_settings(&target.terms.properties)
        {
            let etag = etag_of(&source.info);
            self.set_properties(source.info, replacing(&source.properties, target.terms.properties)).await?;
            Ok(etag.into())
        } else {
            let shortcuts = if is_current_file { Shortcuts::Allowed } else { Shortcuts::None };
            let is_rewrite = is_onto_itself && !target.has_condition();
            if is_rewrite {
                target.terms.replaces = Expected::Version(source.info.version);
            }
            let copied = self.copy_by_writing(source.file, &target, shortcuts, exchange).await;
            if is_rewrite { copied.map_err(retry_if_changed) } else { self.conclude(&target, copied).await }
        }
    }

    async fn properties_of_copy(
        &self,
        source: &Object,
        target: &Target,
        given: Properties,
        replaced: Replaced,
    ) -> Result<Properties> {
        let is_same_bucket = self.mounts.recent().await?.share_bucket([source.info.mount, target.key.route.mount.id]);
        Ok(of_copy(&source.properties, given, replaced, is_same_bucket))
    }

    /// Has the under-store copy an object. Returns `None` if it cannot.
    async fn copy_in_store(&self, source: &Object, target: &Target, exchange: &Exchange) -> Option<Result<Stored>> {
        let Target { key, terms, options } = target;
        let file = source.file.as_ref()?;
        let on_progress = || {
            exchange.allow_padding();
            true
        };
        let copy =
            || self.client.copy_in_store_to(file, CopyTarget::new(key.path.as_str(), *options, terms), on_progress);
        match self.client.in_turn(copy).await {
            Err(error) if error.status() == Status::Unsupported => None,
            Err(error) if error.status() == Status::VersionChanged => Some(Err(retry_if_changed(error))),
            copied => Some(copied.map(Stored::from).map_err(Error::from)),
        }
    }

    /// Writes a copy like any other object. With `shortcuts`, the under-store still copies a large content.
    async fn copy_by_writing(
        &self,
        source: Option<AsyncFile>,
        target: &Target,
        mut shortcuts: Shortcuts,
        exchange: &Exchange,
    ) -> Result<Stored> {
        loop {
            let mut writer = self.create(target).await?;
            exchange.allow_padding();
            let filled = match &source {
                Some(file) => append_file(&mut writer, file.clone(), shortcuts).await,
                None => Ok(()),
            };
            let shortcut = writer.has_reused().then(|| writer.key());
            let closed = close(filled, writer).await;
            let Some(write) = shortcut.filter(|_| closed.is_err()) else { return closed };
            match self.client.outcome_of_write(write).await {
                Ok(Some(version)) => return self.describe_written(&target.key, version).await,
                Ok(None) => shortcuts = Shortcuts::None,
                Err(_) => return closed,
            }
        }
    }
}

pub(super) async fn append_file(writer: &mut AsyncWriter, file: AsyncFile, shortcuts: Shortcuts) -> Result<()> {
    if shortcuts == Shortcuts::Allowed && writer.can_copy(&file, file.len()) {
        return Ok(writer.append_copy(&file, 0..file.len()).await?);
    }
    append(writer, RangeReader::new(file, 0..u64::MAX), |_| ()).await
}

pub(super) async fn append(
    writer: &mut AsyncWriter,
    mut reader: RangeReader,
    mut inspect: impl FnMut(&[u8]),
) -> Result<()> {
    while reader.remaining() > 0 {
        // Copy the source bytes instead of mapping them, because a mapped block could pin the worker memory that the
        // writer is waiting for.
        let bytes = reader.next(false, PIECE_BYTES).await.map_err(retry_if_changed)?;
        inspect(bytes.as_ref());
        writer.append(bytes.as_ref()).await?;
    }
    Ok(())
}

/// Commits the file if writing its content succeeded (`filled` is `Ok`). Otherwise aborts the write, so that others can
/// write the path.
pub(super) async fn close(filled: Result<()>, writer: AsyncWriter) -> Result<Stored> {
    let closed = match filled {
        Ok(()) => writer.close().await.map_err(Error::from),
        Err(error) => {
            writer.abort().await;
            Err(error)
        }
    };
    closed.map(Stored::from).map_err(retry_if_missing)
}

/// Turns the `NotFound` of a write into a retryable error, because clients do not retry a 404. During a write,
/// `NotFound` means that a directory, a mount or a worker's state has just disappeared.
fn retry_if_missing(error: Error) -> Error {
    if error.status() == Some(Status::NotFound) { retry_if_changed(error) } else { error }
}

/// Turns the error from another client's concurrent change into a retryable 503, so that it does not look like a failed
/// precondition.
pub(super) fn retry_if_changed(error: impl Into<Error>) -> Error {
    match error.into() {
        Error::Cluster(error) if matches!(error.status(), Status::VersionChanged | Status::NotFound) => {
            refusal!(ServiceUnavailable, "{error}")
        }
        error => error,
    }
}

fn is_replaced(directive: Option<&str>) -> Result<bool> {
    match directive {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(_) => Err(refusal!(InvalidArgument, "a directive must be COPY or REPLACE")),
    }
}

/// Refuses unsupported options in a POST form. They are in form fields, where neither `access` nor [`Payload`] sees
/// them.
fn check_form_fields(S3Request { input, method, .. }: &S3Request<PutObjectInput>) -> Result<()> {
    if method != http::Method::POST {
        return Ok(());
    }
    check_option("x-amz-acl", input.acl.as_ref().map_or("", |acl| acl.as_str()))?;
    check_option(ENCRYPTION, input.server_side_encryption.as_ref().map_or("", |how| how.as_str()))?;
    let texts = [
        &input.checksum_crc32,
        &input.checksum_crc32c,
        &input.checksum_crc64nvme,
        &input.checksum_sha1,
        &input.checksum_sha256,
        &input.content_md5,
        &input.sse_customer_key,
    ];
    let has_options = input.object_lock_mode.is_some() || input.object_lock_legal_hold_status.is_some();
    if has_options
        || texts.into_iter().any(Option::is_some)
        || input.if_match.is_some()
        || input.if_none_match.is_some()
    {
        return Err(refusal!(
            NotImplemented,
            "a form cannot have checksums, conditions, SSE-C or an object lock: use a presigned PUT"
        ));
    }
    Ok(())
}
