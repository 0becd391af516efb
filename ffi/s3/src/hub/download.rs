//! Serves the download of a file from a Hugging Face repository.
//!
//! Nothing else verifies a large file. Workers fetch it by ranges, but the Hub has a hash only for the whole file. The
//! client, huggingface_hub, checks only the length. So a full or resumed (`Range: bytes=N-`) download is verified here,
//! and its last chunk is sent only if the hash is right. A resumed download is hashed from the file's start, because
//! its client got the earlier bytes from the same cache. Other ranges are not verified.
//!
//! A file with a wrong hash is reported to the master before its download is cut off. Downloads of that file can never
//! be resumed after that: the Hub may send the right bytes by then, while the client still has wrong ones.

use super::refusal::{Refusal, Result};
use super::set_header;
use super::snapshot::Snapshot;
use crate::calls::Calls;
use crate::decoder::body_of;
use crate::objects::RangeReader;
use citius_client::{AsyncClient, AsyncFile};
use citius_hub::{SUSPECT_ATTRIBUTE, Verifier, attribute};
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Method, Request, StatusCode, header};
use hyper::body::Incoming;
use s3s::dto::Range;
use s3s::{Body, HttpResponse};
use std::io;

pub(super) async fn answer(
    calls: &Calls,
    snapshot: &Snapshot<'_>,
    path: &str,
    request: &Request<Incoming>,
) -> Result<HttpResponse> {
    let (file, entry) = snapshot.open(path).await?;
    let asked = request.headers().get(header::RANGE).and_then(|value| Range::parse(value.to_str().ok()?).ok());
    // An empty file has no range. The client for JavaScript asks for one anyway, and takes the length from the answer.
    let asked = asked.filter(|_| entry.size != 0);
    let range = asked.map_or(Ok(0..entry.size), |asked| asked.check(entry.size)).map_err(|_| Refusal::WrongRange)?;
    let mut response = HttpResponse::new(match asked {
        _ if request.method() == Method::HEAD || range.is_empty() => Body::empty(),
        None | Some(Range::Int { last: None, .. }) => {
            if range.start > 0 && attribute(&snapshot.attributes_of(path).await?, SUSPECT_ATTRIBUTE).is_some() {
                return Err(Refusal::NotResumable);
            }
            let whole = calls.download(RangeReader::new(file.clone(), 0..entry.size)).await?;
            verified(whole, Verifier::new(entry.hash(), entry.size), range.clone(), calls.privileged.clone(), file)
        }
        Some(_) => calls.download(RangeReader::new(file, range.clone())).await?,
    });
    if asked.is_some() && !range.is_empty() {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        set_header(&mut response, "content-range", &format!("bytes {}-{}/{}", range.start, range.end - 1, entry.size));
    } else if entry.size == 0 {
        set_header(&mut response, "content-range", "bytes */0");
    }
    set_header(&mut response, "content-length", &(range.end - range.start).to_string());
    set_header(&mut response, "content-type", "application/octet-stream");
    set_header(&mut response, "accept-ranges", "bytes");
    set_header(&mut response, "etag", &format!("\"{}\"", entry.hash()));
    set_header(&mut response, "x-repo-commit", &snapshot.commit);
    Ok(response)
}

/// Hashes the whole file while sending only `range`, which must extend to the end of the file.
fn verified(
    whole: Body,
    mut verifier: Verifier,
    range: core::ops::Range<u64>,
    reporter: AsyncClient,
    file: AsyncFile,
) -> Body {
    let mut offset = 0;
    let pieces = whole.map(move |piece| {
        let piece = piece.map_err(io::Error::other)?;
        verifier.update(&piece);
        let skipped = range.start.saturating_sub(offset).min(piece.len() as u64);
        offset += piece.len() as u64;
        if offset == range.end && !verifier.matches() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "wrong hash"));
        }
        Ok(piece.slice(skipped as usize..))
    });
    body_of(pieces.or_else(move |error| {
        let (reporter, file) = (reporter.clone(), file.clone());
        async move {
            if error.kind() == io::ErrorKind::InvalidData {
                drop_wrong_file(&reporter, &file).await;
            }
            Err(error)
        }
    }))
}

async fn drop_wrong_file(reporter: &AsyncClient, file: &AsyncFile) {
    let path = file.path().as_str();
    match reporter.report_wrong_hash(path).await {
        Ok(()) => {
            drop(file.free().await);
            tracing::error!(path, "a cached file does not match the Hub's hash: it was dropped from the cache");
        }
        // The file stays cached, so the next download and the check in the background find the same.
        Err(error) => {
            tracing::error!(path, %error, "a cached file does not match the Hub's hash, and cannot be dropped")
        }
    }
}
