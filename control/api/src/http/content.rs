//! Routes that read and write the bytes of files.
//!
//! Both directions hold one piece in memory, and wait for the peer without holding a thread. Content is always sent as
//! an attachment of an unknown type, so a browser never runs it.

use super::error::ApiError;
use super::extract::{BODY_TIMEOUT, Body, Caller, Params, Target};
use super::{PREFIX, Reply, Routes};
use crate::ticket::{self, Purpose};
use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use citius_client::{CreateOptions, File, Status, Writer};
use futures::{Stream, StreamExt, stream};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

/// Bytes of one call to the client.
const PIECE_BYTES: usize = 1 << 20;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(download, upload)).routes(routes!(create_download))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct DownloadParams {
    /// The file.
    pub(super) path: String,
    /// Replaces the header `Authorization`, in the URLs from `/downloads`.
    pub(super) ticket: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct UploadParams {
    /// The file. Missing directories are created.
    path: String,
    /// Replace an existing file.
    overwrite: Option<bool>,
    /// `cache-through` (the default), `through`, `must-cache` or `async-through`.
    write_type: Option<String>,
}

/// A file that was written.
#[derive(Serialize, ToSchema)]
struct Uploaded {
    /// Its path.
    path: String,
    /// Its length in bytes.
    length: u64,
    /// Its version.
    version: String,
}

/// A link to one file.
#[derive(Serialize, ToSchema)]
struct Download {
    /// Path and query of the link. It needs no header, and works for a minute.
    url: String,
}

/// The content of a file, or one range of it.
///
/// If the file is replaced meanwhile, the response breaks off: it never mixes two versions.
#[utoipa::path(get, path = "/content", tag = "files",
    params(DownloadParams, ("Range" = Option<String>, Header, description = "One range, such as `bytes=0-99`.")),
    responses((status = OK, content_type = "application/octet-stream"),
        (status = PARTIAL_CONTENT, content_type = "application/octet-stream")))]
async fn download(caller: Caller, Params(params): Params<DownloadParams>, headers: HeaderMap) -> Reply<Response> {
    let file = caller.run(move |client| client.open(&params.path)).await?;
    let info = file.info();
    let length = info.length;
    let etag = format!("\"{}\"", info.version);
    let is_current = headers.get(header::IF_RANGE).is_none_or(|known| *known == etag);
    let asked =
        headers.get(header::RANGE).filter(|_| is_current).and_then(|text| parse_range(text.to_str().ok()?, length));
    if asked.as_ref().is_some_and(Range::is_empty) {
        let error = ApiError::invalid(format!("the range is outside the file, which has {length} bytes"));
        let content_range = [(header::CONTENT_RANGE, format!("bytes */{length}"))];
        return Ok((content_range, error.with_code(StatusCode::RANGE_NOT_SATISFIABLE)).into_response());
    }
    let range = asked.clone().unwrap_or(0..length);
    let mut pieces = Box::pin(read_pieces(caller, file.clone(), range.clone()));
    // An error can have a status only before the first byte is sent. The first read also fixes the version.
    let first = pieces.next().await.transpose()?;
    if file.info().version != info.version {
        return Err(ApiError::new(Status::VersionChanged, format!("{} has just changed: try again", info.path)));
    }
    let name = utf8_percent_encode(info.path.rsplit('/').next().unwrap_or_default(), NON_ALPHANUMERIC);
    let head = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{name}")),
        (header::CONTENT_LENGTH, (range.end - range.start).to_string()),
        (header::ACCEPT_RANGES, "bytes".to_owned()),
        (header::ETAG, etag),
    ];
    let code = if asked.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    let content_range =
        asked.map(|range| [(header::CONTENT_RANGE, format!("bytes {}-{}/{length}", range.start, range.end - 1))]);
    let body = stream::iter(first.map(Ok)).chain(pieces).map(|piece| piece.map_err(|error| error.message));
    Ok((code, head, content_range, axum::body::Body::from_stream(body)).into_response())
}

fn read_pieces(caller: Caller, file: File, range: Range<u64>) -> impl Stream<Item = Reply<Bytes>> {
    let end = range.end;
    stream::iter(range.step_by(PIECE_BYTES)).then(move |offset| {
        let caller = caller.clone();
        let file = file.clone();
        let mut piece = vec![0; (end - offset).min(PIECE_BYTES as u64) as usize];
        async move { caller.run(move |_| file.read_exact_at(&mut piece, offset).map(|()| piece.into())).await }
    })
}

/// Parses a `Range` header (RFC 9110, 14.1.2). The result is empty if the range lies outside the file, and `None` if
/// the header is to be ignored: it is malformed, or has several ranges.
fn parse_range(header: &str, length: u64) -> Option<Range<u64>> {
    match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", count) => Some(length.saturating_sub(count.parse().ok()?)..length),
        (first, "") => Some(first.parse().ok()?..length),
        (first, last) => {
            let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
            (first <= last).then(|| first..last.saturating_add(1).min(length))
        }
    }
}

/// Writes a file. It appears when the whole body has arrived, or not at all.
#[utoipa::path(put, path = "/content", tag = "files", params(UploadParams),
    request_body(content_type = "application/octet-stream"), responses((status = OK, body = Uploaded)))]
async fn upload(
    caller: Caller,
    Params(params): Params<UploadParams>,
    headers: HeaderMap,
    body: axum::body::Body,
) -> Reply<Json<Uploaded>> {
    // Ignoring them would store a fragment as the whole file, or replace a file that the caller wants to keep.
    let unsupported = [
        header::CONTENT_RANGE,
        header::CONTENT_ENCODING,
        header::IF_MATCH,
        header::IF_NONE_MATCH,
        header::IF_UNMODIFIED_SINCE,
    ];
    if let Some(name) = unsupported.iter().find(|name| headers.contains_key(*name)) {
        return Err(ApiError::invalid(format!(
            "an upload cannot have the header {name}: send the whole file as it is"
        )));
    }
    let create = move |client: &citius_client::Client| {
        let write_type = params.write_type.as_deref().map(str::parse).transpose()?.unwrap_or_default();
        let options =
            CreateOptions { overwrite: params.overwrite == Some(true), parents: true, write_type, block_bytes: 0 };
        Ok(Upload(Some(Box::new(client.create(&params.path, options)?))))
    };
    let mut upload = caller.run(create).await?;
    let mut chunks = body.into_data_stream().fuse();
    while !chunks.is_done() {
        let mut piece = Vec::new();
        while piece.len() < PIECE_BYTES {
            let chunk =
                tokio::time::timeout(BODY_TIMEOUT, chunks.next()).await.map_err(|_| ApiError::body_timed_out())?;
            let Some(chunk) = chunk else { break };
            piece.extend_from_slice(&chunk.map_err(|_| ApiError::invalid("the body broke off; nothing was written"))?);
        }
        upload = caller.run(move |_| upload.append(&piece)).await?;
    }
    let written = caller.run(|_| upload.into_writer().close()).await?;
    Ok(Json(Uploaded { path: written.path, length: written.length, version: written.version.to_string() }))
}

/// A writer that an asynchronous task may drop: aborting a write waits for the master.
struct Upload(Option<Box<Writer>>);

impl Upload {
    fn into_writer(mut self) -> Box<Writer> {
        self.0.take().expect("only a dropped upload has no writer")
    }

    fn append(self, bytes: &[u8]) -> Result<Self, citius_client::Error> {
        let mut writer = self.into_writer();
        writer.append(bytes)?;
        Ok(Self(Some(writer)))
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let (Some(writer), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn_blocking(|| writer.abort());
        }
    }
}

/// Creates a link with which a browser can save one file.
#[utoipa::path(post, path = "/downloads", tag = "files", request_body = Target, responses((status = OK, body = Download)))]
async fn create_download(caller: Caller, Body(Target { path }): Body<Target>) -> Reply<Json<Download>> {
    let path = caller.run(move |client| Ok(client.open(&path)?.info().path)).await?;
    let ticket = ticket::issue(&caller.token, Purpose::Download(&path), crate::now_ms())?;
    let path = utf8_percent_encode(&path, NON_ALPHANUMERIC);
    Ok(Json(Download { url: format!("{PREFIX}/content?path={path}&ticket={ticket}") }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_cut_to_the_file_or_ignored() {
        let parse = |text: &str| parse_range(&format!("bytes={text}"), 10);
        for (text, range) in
            [("0-0", 0..1), ("3-", 3..10), ("-4", 6..10), ("-99", 0..10), ("9-18446744073709551615", 9..10)]
        {
            assert_eq!(parse(text), Some(range), "{text}");
        }
        assert!(["10-", "11-12", "-0"].iter().all(|text| parse(text).unwrap().is_empty()));
        assert!(["", "-", "5-4", "0-1,3-4", "a-b"].iter().all(|text| parse(text).is_none()));
    }
}
