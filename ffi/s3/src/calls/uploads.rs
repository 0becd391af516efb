//! Handles multipart uploads. The masters' replicated log records each upload and its parts, so any worker can serve
//! any request.
//!
//! The offset of a part is unknown until the upload is completed, so each part is stored as a hidden `async-through`
//! file. It is durable in the workers' journals, and is normally deleted before it would reach the under-store.
//! A bucket also gets each part as it arrives (`passed_parts`). Otherwise the completion copies the parts into the object.
//! A part whose source is an object in the under-store's bucket can take two server-side copies instead: first to a
//! hidden object, and at completion into the final object.

use super::Calls;
use super::listings::{LAST_UPLOAD, entries_max};
use super::writes::{Shortcuts, Stored, Target, append, append_file, close, open_source, retry_if_changed};
use crate::decoder::Exchange;
use crate::error::{Error, Result, refusal};
use crate::limits::PIECE_BYTES;
use crate::names::{etag, now_ms, owner, timestamp};
use crate::objects::RangeReader;
use crate::payload::{ALGORITHMS, Algorithm, Payload};
use crate::properties::{
    ENCRYPTION, PARTS, STORAGE_CLASS, STORAGE_CLASS_DEFAULT, encode_parts, find, properties_of, with_encryption,
};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use citius_client::{AsyncFile, AsyncWriter, CALLS_IN_FLIGHT_MAX, CreateOptions, Status, WriteType, none_if_missing};
use citius_wire::{
    ObjectChange, PART_NUMBER_MAX, Part, Passed, UPLOAD_FILE_PREFIX, Upload, UploadId, UploadName, UploadPhase,
    WriteTerms,
};
use core::ops::Range;
use core::time::Duration;
use futures::{StreamExt as _, stream};
use http::HeaderMap;
use s3s::crypto::{Checksum as _, Crc64Nvme};
use s3s::dto::{self, CompletedPart, ETag};
use s3s::{S3Request, S3Response};
use std::collections::BTreeSet;

/// How often an endpoint looks for expired uploads.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

impl Calls {
    pub(super) async fn create_multipart_upload(
        &self,
        mut input: dto::CreateMultipartUploadInput,
    ) -> Result<dto::CreateMultipartUploadOutput> {
        let properties = properties_of!(input)?;
        let key = self.key_to_change(&input.bucket, &input.key).await?;
        let id = new_id()?;
        if key.is_directory {
            return Err(refusal!(InvalidRequest, "a key that ends with a slash is a directory, which has no parts"));
        }
        let name = UploadName { path: key.path.into_string(), id };
        self.client.change_objects(ObjectChange::BeginUpload(name, properties.clone())).await?;
        let output = dto::CreateMultipartUploadOutput {
            bucket: Some(input.bucket),
            key: crate::xml::repeated(input.key),
            upload_id: Some(id.to_string()),
            checksum_algorithm: input.checksum_algorithm,
            checksum_type: input.checksum_type,
            ..Default::default()
        };
        Ok(with_encryption!(properties, output))
    }

    pub(super) async fn upload_part(
        &self,
        mut request: S3Request<dto::UploadPartInput>,
    ) -> Result<S3Response<dto::UploadPartOutput>> {
        let mut payload = Payload::receive(request.input.body.take(), &request).await?;
        let input = &request.input;
        let stored = async {
            let (upload, _) =
                self.open_upload(self.name_of(&input.bucket, &input.key, &input.upload_id).await?, false).await?;
            let (part, writer) = self.begin_part(&upload, input.part_number, WriteType::AsyncThrough).await?;
            let mut crc = Crc64Nvme::new();
            self.receive(writer, &mut payload, |bytes| crc.update(bytes)).await?;
            let checksum = payload.verified.1.clone();
            let part = Part { length: payload.length, digest: crc.finalize(), checksum, ..part };
            let etag = self.add_part(&upload, part.clone()).await?;
            self.pass_on(&upload, &part).await;
            Ok::<_, Error>(Stored { etag, encryption: upload.properties })
        };
        let stored = stored.await;
        payload.discard_rest().await;
        let Stored { etag, encryption } = stored?;
        let output = with_encryption!(encryption, dto::UploadPartOutput { e_tag: Some(etag), ..Default::default() });
        Ok(S3Response::with_headers(output, payload.verified.0))
    }

    pub(super) async fn upload_part_copy(
        &self,
        request: S3Request<dto::UploadPartCopyInput>,
    ) -> Result<S3Response<dto::UploadPartCopyOutput>> {
        let input = &request.input;
        let source = open_source!(self, input).await?;
        let copy_source_version_id = source.version_id;
        let file = source.file.ok_or_else(|| refusal!(InvalidRequest, "the source is a directory"))?;
        let range = match input.copy_source_range.as_deref().map(dto::Range::parse) {
            None => 0..file.len(),
            Some(Ok(dto::Range::Int { first, last: Some(last) })) if last < file.len() => first..last + 1,
            Some(Ok(dto::Range::Int { last: Some(_), .. })) => {
                return Err(refusal!(InvalidRange, "the source has {} bytes", file.len()));
            }
            Some(_) => return Err(refusal!(InvalidArgument, "the range of the source must be bytes=FIRST-LAST")),
        };
        let (upload, _) =
            self.open_upload(self.name_of(&input.bucket, &input.key, &input.upload_id).await?, false).await?;
        for source in
            self.client.sources_of_copy(&file).await?.into_iter().filter(|source| !upload.sources.contains(source))
        {
            let change = ObjectChange::AddSource(upload.name.clone(), Box::new(source));
            self.client.change_objects(change).await.map_err(unless_ended)?;
        }
        Exchange::of(&request.extensions).allow_padding();
        let part = match self.copy_part_in_store(&upload, input.part_number, &file, range.clone()).await {
            Some(part) => part,
            None => {
                let (part, mut writer) = self.begin_part(&upload, input.part_number, WriteType::AsyncThrough).await?;
                let length = range.end - range.start;
                let mut crc = Crc64Nvme::new();
                close(append(&mut writer, RangeReader::new(file, range), |bytes| crc.update(bytes)).await, writer)
                    .await?;
                Part { length, digest: crc.finalize(), ..part }
            }
        };
        let last_modified = Some(timestamp(part.modified_ms));
        let e_tag = Some(self.add_part(&upload, part).await?);
        let copy_part_result = Some(dto::CopyPartResult { e_tag, last_modified, ..Default::default() });
        let output = dto::UploadPartCopyOutput { copy_part_result, copy_source_version_id, ..Default::default() };
        Ok(S3Response::new(with_encryption!(upload.properties, output)))
    }

    /// Tries to create a part by a server-side copy. Returns `None` on any failure. The caller then reads and writes
    /// the bytes itself, and reports the error if that fails too.
    async fn copy_part_in_store(
        &self,
        upload: &Upload,
        number: i32,
        file: &AsyncFile,
        range: Range<u64>,
    ) -> Option<Part> {
        if !file.is_in_bucket() {
            return None;
        }
        let (part, mut writer) = self.begin_part(upload, number, WriteType::Through).await.ok()?;
        close(writer.append_copy(file, range.clone()).await.map_err(Error::from), writer).await.ok()?;
        let mut crc = Crc64Nvme::new();
        crc.update(format!("{} from {}", file.info().version, range.start).as_bytes());
        Some(Part { length: range.end - range.start, digest: crc.finalize(), ..part })
    }

    /// Creates the file for a part. Each attempt gets its own file, so a retry never waits for a request that the
    /// client has abandoned.
    async fn begin_part(&self, upload: &Upload, number: i32, write_type: WriteType) -> Result<(Part, AsyncWriter)> {
        let Ok(number @ 1..=PART_NUMBER_MAX) = u16::try_from(number) else {
            return Err(refusal!(InvalidArgument, "parts have the numbers 1 to {PART_NUMBER_MAX}"));
        };
        let attempt = new_id()?;
        let options = CreateOptions { write_type, ..CreateOptions::default() };
        // A part can reach the bucket as an object of its own, which must be encrypted like the final one.
        let properties = upload.properties.iter().filter(|(name, _)| name.starts_with(ENCRYPTION)).cloned().collect();
        let terms = WriteTerms { properties, ..WriteTerms::default() };
        let writer = self.privileged.create_with(&upload.path_of_part(attempt), options, &terms).await?;
        let (checksum, passed) = (Vec::new(), Passed::NotYet);
        Ok((Part { number, attempt, length: 0, digest: [0; 8], modified_ms: now_ms(), checksum, passed }, writer))
    }

    async fn add_part(&self, upload: &Upload, part: Part) -> Result<ETag> {
        let added = self.client.change_objects(ObjectChange::AddPart(upload.name.clone(), part.clone())).await;
        let etag = etag_of(&part);
        if added.as_ref().is_err_and(|error| error.status() == Status::Aborted) {
            self.delete_parts(upload, vec![part]).await;
        }
        added.map(|()| etag).map_err(unless_ended)
    }

    pub(super) async fn complete_multipart_upload(
        &self,
        mut request: S3Request<dto::CompleteMultipartUploadInput>,
    ) -> Result<S3Response<dto::CompleteMultipartUploadOutput>> {
        let chosen =
            request.input.multipart_upload.take().and_then(|upload| upload.parts).filter(|parts| !parts.is_empty());
        let chosen = chosen.ok_or_else(|| refusal!(MalformedXML, "an upload needs at least one part"))?;
        let name = self.name_of(&request.input.bucket, &request.input.key, &request.input.upload_id).await?;
        let Stored { etag, encryption } = match self.complete(name.clone(), &chosen, &request).await {
            Ok(stored) => stored,
            // An earlier attempt to complete this upload may have succeeded, even while this attempt was waiting to
            // write the object.
            Err(error) => match self.phase_after(name, &error).await? {
                UploadPhase::Open => return Err(error),
                UploadPhase::Completed(version, digest) if digest == digest_of(&chosen) => {
                    self.describe_written(&self.key(&request.input.bucket, &request.input.key).await?, version).await?
                }
                _ => return Err(no_such_upload()),
            },
        };
        let input = request.input;
        let output = dto::CompleteMultipartUploadOutput {
            location: Some(request.uri.path().to_owned()),
            bucket: Some(input.bucket),
            key: crate::xml::repeated(input.key),
            e_tag: Some(etag),
            ..Default::default()
        };
        Ok(S3Response::new(with_encryption!(encryption, output)))
    }

    /// Returns the state of an upload after an attempt to complete it has failed.
    ///
    /// If a precondition failed, the cause may be an earlier attempt that has just written the object. The master may
    /// not have recorded that success yet, so in that case this first waits until the path has no writer.
    async fn phase_after(&self, name: UploadName, error: &Error) -> Result<UploadPhase> {
        if matches!(error, Error::Refused(refusal) if *refusal.code() == s3s::S3ErrorCode::PreconditionFailed) {
            let is_free = || async {
                match self.client.writers(&name.path).await?.iter().any(|writer| writer.path == name.path) {
                    true => Err(citius_client::Error::new(Status::FileBusy, "another request is writing the object")),
                    false => Ok(()),
                }
            };
            self.client.in_turn(is_free).await?;
        }
        Ok(self.client.upload(name, false).await.map_err(unless_ended)?.0.phase)
    }

    async fn complete(
        &self,
        name: UploadName,
        chosen: &[CompletedPart],
        request: &S3Request<dto::CompleteMultipartUploadInput>,
    ) -> Result<Stored> {
        let (upload, parts) = self.open_upload(name, true).await?;
        let input = &request.input;
        let used = choose(&parts, chosen)?;
        let lengths: Vec<_> = used.iter().map(|part| part.length).collect();
        if input.mpu_object_size.is_some_and(|size| size.cast_unsigned() != lengths.iter().sum::<u64>()) {
            return Err(refusal!(InvalidRequest, "the parts do not add up to x-amz-mp-object-size"));
        }
        let mut target = self.target(&input.bucket, &input.key, &request.headers, upload.properties.clone()).await?;
        target.terms.properties.extend(encode_parts(&lengths).map(|text| (PARTS.to_owned(), text)));
        target.terms.sources.clone_from(&upload.sources);
        target.terms.completes = Some((upload.name.id, digest_of(chosen)));
        let is_passed_on = used.len() == parts.len() && self.may_take(&upload, &parts);
        let joined = self.join_parts(&upload, (&used, is_passed_on), &target, request).await;
        let stored = self.conclude(&target, joined).await?;
        self.delete_parts(&upload, parts).await;
        Ok(stored)
    }

    /// Writes the object in the cheapest way that works: from the parts that the bucket has, with server-side copies, or
    /// by sending all bytes.
    async fn join_parts<T>(
        &self,
        upload: &Upload,
        (parts, mut is_passed_on): (&[&Part], bool),
        target: &Target,
        request: &S3Request<T>,
    ) -> Result<Stored> {
        let mut shortcuts = Shortcuts::Allowed;
        let mut unchecked = Some(&request.headers);
        loop {
            let mut writer = self.create(target).await?;
            Exchange::of(&request.extensions).allow_padding();
            if let Some(headers) = unchecked.take()
                && let Err(error) = self.check_content(upload, parts, headers).await
            {
                return close(Err(error), writer).await;
            }
            is_passed_on = is_passed_on && self.pass_rest_on(upload, parts).await;
            let filled = async {
                if is_passed_on {
                    return self.take_parts(upload, parts, &mut writer).await;
                }
                for part in parts {
                    append_file(&mut writer, self.open_part(upload, part).await?, shortcuts).await?;
                }
                Ok(())
            };
            let filled = filled.await;
            let has_reused = writer.has_reused();
            match close(filled, writer).await {
                Err(error) if error.status() == Some(Status::TimedOut) => return Err(error),
                Err(_) if is_passed_on => is_passed_on = false,
                Err(_) if has_reused => shortcuts = Shortcuts::None,
                closed => return closed,
            }
        }
    }

    /// Verifies the object checksum in a `CompleteMultipartUpload` by reading all parts, unless the checksums of the
    /// parts already prove it.
    async fn check_content(&self, upload: &Upload, parts: &[&Part], headers: &HeaderMap) -> Result<()> {
        let Some((algorithm, given)) = checksum_of_content(headers, parts) else { return Ok(()) };
        let mut hasher = (algorithm.start)();
        for part in parts {
            let mut reader = RangeReader::new(self.open_part(upload, part).await?, 0..part.length);
            while reader.remaining() > 0 {
                hasher.add(reader.next(false, PIECE_BYTES).await.map_err(retry_if_changed)?.as_ref());
            }
        }
        algorithm.verify(given, &hasher.finish())
    }

    pub(super) async fn open_part(&self, upload: &Upload, part: &Part) -> Result<AsyncFile> {
        match self.privileged.open(&upload.path_of_part(part.attempt)).await {
            Ok(file) if file.len() == part.length => Ok(file),
            Err(error) if !matches!(error.status(), Status::NotFound | Status::DataLost) => Err(error.into()),
            _ => Err(refusal!(InvalidPart, "part {} is lost: upload it again", part.number)),
        }
    }

    pub(super) async fn abort_multipart_upload(
        &self,
        input: dto::AbortMultipartUploadInput,
    ) -> Result<dto::AbortMultipartUploadOutput> {
        self.abort(self.name_of(&input.bucket, &input.key, &input.upload_id).await?).await.map(|()| Default::default())
    }

    pub(super) async fn abort_uploads_below(&self, directory: &str) -> Result<()> {
        let start = || UploadName { path: String::new(), id: LAST_UPLOAD };
        while let Some(upload) = self.client.open_uploads(format!("{directory}/"), start()).await?.pop() {
            self.abort(upload.name).await?;
        }
        Ok(())
    }

    /// Aborts an upload and deletes its parts. Like a completion, it is idempotent.
    async fn abort(&self, name: UploadName) -> Result<()> {
        let (upload, parts) = self.client.upload(name.clone(), true).await.map_err(unless_ended)?;
        if upload.phase != UploadPhase::Aborted {
            let abort = || self.client.change_objects(ObjectChange::AbortUpload(name.clone()));
            self.client.in_turn(abort).await.map_err(unless_ended)?;
            self.delete_parts(&upload, parts).await;
        }
        Ok(())
    }

    pub(super) async fn list_parts(&self, input: dto::ListPartsInput) -> Result<dto::ListPartsOutput> {
        let (upload, parts) =
            self.open_upload(self.name_of(&input.bucket, &input.key, &input.upload_id).await?, true).await?;
        let class = find(&upload.properties, STORAGE_CLASS).unwrap_or(STORAGE_CLASS_DEFAULT);
        let after = input.part_number_marker.unwrap_or(0);
        let count_max = entries_max(input.max_parts)?;
        let mut later = parts.iter().filter(|part| i32::from(part.number) > after).map(|part| dto::Part {
            part_number: Some(part.number.into()),
            e_tag: Some(etag_of(part)),
            size: Some(part.length.cast_signed()),
            last_modified: Some(timestamp(part.modified_ms)),
            ..Default::default()
        });
        let page: Vec<_> = later.by_ref().take(count_max as usize).collect();
        Ok(dto::ListPartsOutput {
            bucket: Some(input.bucket),
            key: crate::xml::repeated(input.key),
            upload_id: Some(input.upload_id),
            owner: Some(owner()),
            storage_class: Some(class.to_owned().into()),
            max_parts: Some(count_max),
            part_number_marker: Some(after),
            is_truncated: Some(later.next().is_some()),
            next_part_number_marker: page.last().and_then(|part| part.part_number),
            parts: Some(page),
            ..Default::default()
        })
    }

    async fn name_of(&self, bucket: &str, key: &str, id: &str) -> Result<UploadName> {
        let key = match self.key_to_change(bucket, key).await {
            Err(error) if error.is_absent() => None,
            key => Some(key?).filter(|key| !key.is_directory),
        };
        let found = key.zip(UploadId::from_hex(id));
        found.map(|(key, id)| UploadName { path: key.path.into_string(), id }).ok_or_else(no_such_upload)
    }

    async fn open_upload(&self, name: UploadName, with_parts: bool) -> Result<(Upload, Vec<Part>)> {
        let found = self.client.upload(name, with_parts).await.map_err(unless_ended)?;
        if found.0.phase == UploadPhase::Open { Ok(found) } else { Err(no_such_upload()) }
    }

    /// Deletes the files that hold these parts, ignoring errors. The periodic cleanup later deletes any leftovers,
    /// including replaced parts and the files of failed requests.
    async fn delete_parts(&self, upload: &Upload, parts: Vec<Part>) {
        let delete =
            |part: Part| async move { drop(self.privileged.delete(&upload.path_of_part(part.attempt), false).await) };
        stream::iter(parts).for_each_concurrent(CALLS_IN_FLIGHT_MAX, delete).await;
    }

    /// Periodically cleans up expired uploads. Every endpoint does this, which is safe because each step is idempotent.
    pub(crate) async fn keep_expiring_uploads(&self, timeout: Duration) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL.min(timeout)).await;
            if let Err(Error::Cluster(error)) = self.expire_uploads(timeout).await {
                tracing::warn!(%error, "cannot delete expired multipart uploads yet; retrying");
            }
        }
    }

    async fn expire_uploads(&self, timeout: Duration) -> Result<()> {
        loop {
            let mut ended = self.client.expired_uploads(timeout.as_millis() as u64).await?;
            if ended.is_empty() {
                return Ok(());
            }
            for upload in Vec::from_iter(ended.extract_if(.., |upload| upload.phase == UploadPhase::Open)) {
                self.abort(upload.name).await?;
            }
            let (directories, mut result): (BTreeSet<_>, _) =
                (ended.iter().map(|upload| upload.directory.clone()).collect(), Ok(()));
            // Continue after an error, so that one unreachable under-store does not block the cleanup of the others.
            for directory in directories {
                let own = ended.extract_if(.., |upload| upload.directory == directory).collect();
                result = result.and(self.forget_uploads(&directory, own).await);
            }
            result?;
        }
    }

    /// Deletes the leftover part files of completed or aborted uploads, using one listing of their directory. Then
    /// removes the uploads from the masters' state.
    async fn forget_uploads(&self, directory: &str, uploads: Vec<Upload>) -> Result<()> {
        let prefixes: Vec<_> = uploads.iter().map(Upload::file_prefix).collect();
        let mut listing = self.client.list_from(directory, UPLOAD_FILE_PREFIX, None)?;
        while let Some(entry) = listing.next().await {
            match none_if_missing(entry)?.map(|info| info.path) {
                Some(name) if prefixes.iter().any(|prefix| name.starts_with(prefix)) => {
                    none_if_missing(self.client.delete(&format!("{directory}/{name}"), false).await)?;
                }
                Some(name) if name.starts_with(UPLOAD_FILE_PREFIX) => {}
                Some(_) => break,
                None => {}
            }
        }
        let forget = |upload: Upload| self.client.change_objects(ObjectChange::ForgetUpload(upload.name));
        Ok(futures::future::try_join_all(uploads.into_iter().map(forget)).await.map(drop)?)
    }
}

/// Makes an id from the current time and 80 random bits, so that the uploads of a key are listed in the order in which
/// they started.
fn new_id() -> Result<UploadId> {
    let mut id = (u128::from(now_ms()) << 80).to_be_bytes();
    getrandom::fill(&mut id[6..]).map_err(|error| refusal!(InternalError, "no random numbers: {error}"))?;
    Ok(UploadId(id))
}

/// Derives a part's ETag from its length and a digest of its content (or of its source, for a server-side copy).
/// Retries must get the same ETag, because an abandoned attempt may arrive after its retry and replace it.
fn etag_of(part: &Part) -> ETag {
    etag(format_args!("{:016x}{:016x}", u64::from_be_bytes(part.digest), part.length))
}

fn no_such_upload() -> Error {
    refusal!(NoSuchUpload, "this key has no such upload: it may have been completed or aborted, or have expired")
}

fn unless_ended(error: citius_client::Error) -> Error {
    if matches!(error.status(), Status::NotFound | Status::Aborted) { no_such_upload() } else { error.into() }
}

fn choose<'a>(parts: &'a [Part], chosen: &[CompletedPart]) -> Result<Vec<&'a Part>> {
    if !chosen.is_sorted_by(|one, next| one.part_number < next.part_number) {
        return Err(refusal!(InvalidPartOrder, "list the parts in ascending order, each once"));
    }
    let find = |wanted: &CompletedPart| {
        let part = &parts[parts.binary_search_by_key(&wanted.part_number?, |part| part.number.into()).ok()?];
        let mut checksums = [
            &wanted.checksum_crc32,
            &wanted.checksum_crc32c,
            &wanted.checksum_crc64nvme,
            &wanted.checksum_sha1,
            &wanted.checksum_sha256,
        ]
        .into_iter()
        .flatten();
        let has_checksum = checksums.all(|given| {
            given.is_empty() || part.checksum.is_empty() || *given == BASE64_STANDARD.encode(&part.checksum)
        });
        (has_checksum && wanted.e_tag.as_ref()?.weak_cmp(&etag_of(part))).then_some(part)
    };
    let missing = |wanted: &CompletedPart| {
        refusal!(InvalidPart, "part {} is missing, or has another ETag or checksum", wanted.part_number.unwrap_or(0))
    };
    chosen.iter().map(|wanted| find(wanted).ok_or_else(|| missing(wanted))).collect()
}

fn digest_of(chosen: &[CompletedPart]) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    let mut digest = [0; 16];
    for part in chosen {
        hasher
            .update(&part.part_number.unwrap_or(0).to_le_bytes())
            .update(part.e_tag.as_ref().map_or("", ETag::value).as_bytes());
    }
    hasher.finalize_xof().fill(&mut digest);
    digest
}

/// Returns the checksum of a `CompleteMultipartUpload` request if it can be verified only by reading the content.
/// Returns `None` if the request has no checksum, or one that follows from the checksums of the parts: a composite
/// checksum, or the CRC of the whole object.
fn checksum_of_content<'a>(headers: &'a HeaderMap, parts: &[&Part]) -> Option<(Algorithm, &'a [u8])> {
    let (algorithm, given) = ALGORITHMS
        .into_iter()
        .filter(Algorithm::is_of_objects)
        .find_map(|algorithm| Some((algorithm, headers.get(algorithm.header)?)))?;
    let given = given.as_bytes().split(|byte| *byte == b'-').next()?;
    let mut composite = (algorithm.start)();
    parts.iter().for_each(|part| composite.add(&part.checksum));
    let is_right = |computed: Vec<u8>| algorithm.verify(given, &computed).is_ok();
    let is_proven = parts.iter().all(|part| !part.checksum.is_empty())
        && (is_right(composite.finish())
            || algorithm.combine(parts.iter().map(|part| (&part.checksum[..], part.length))).is_some_and(is_right));
    (!is_proven).then_some((algorithm, given))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_crc_of_an_object_follows_from_those_of_its_parts() {
        let pieces = [&b"one"[..], b"", b"and the longer rest"];
        for (algorithm, is_crc) in ALGORITHMS.into_iter().zip([true, true, true, false, false]) {
            let checksum_of = |bytes: &[u8]| {
                let mut hasher = (algorithm.start)();
                hasher.add(bytes);
                hasher.finish()
            };
            let parts = pieces.map(|bytes| Part {
                number: 1,
                attempt: UploadId([0; 16]),
                length: bytes.len() as u64,
                digest: [0; 8],
                modified_ms: 0,
                checksum: checksum_of(bytes),
                passed: Passed::NotYet,
            });
            let needs_reading = |content: &[u8]| {
                let value = BASE64_STANDARD.encode(checksum_of(content)).try_into().unwrap();
                let headers = HeaderMap::from_iter([(http::HeaderName::from_static(algorithm.header), value)]);
                checksum_of_content(&headers, &parts.each_ref()).is_some()
            };
            assert_eq!(
                [needs_reading(&pieces.concat()), needs_reading(b"other")],
                [!is_crc, true],
                "{}",
                algorithm.header
            );
        }
    }
}
