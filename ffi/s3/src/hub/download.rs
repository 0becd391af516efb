//! Serves the download of a file from a Hugging Face repository.
//!
//! Nothing else verifies a large file. Workers fetch it by ranges, but the Hub has a hash only for the whole file. The
//! client, huggingface_hub, checks only the length. So a full or resumed (`Range: bytes=N-`) download is verified here,
//! and its last chunk is sent only if the hash is right. A resumed download is hashed from the file's start, because
//! its client got the earlier bytes from the same cache. Other ranges are not verified.

use super::refusal::{Refusal, Result};
use super::set_header;
use super::snapshot::Snapshot;
use crate::calls::Calls;
use crate::decoder::body_of;
use crate::objects::RangeReader;
use citius_hub::Verifier;
use futures::StreamExt as _;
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
            let whole = calls.download(RangeReader::new(file, 0..entry.size)).await?;
            verified(whole, Verifier::new(entry.hash(), entry.size), range.clone(), snapshot.path_of(path))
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

/// Hashes the whole file while sending only `range`, which must extend to the end of the file. A file with a wrong hash
/// stays cached on purpose. If it were refetched at once, a resumed download would pass the check, although the client
/// still has wrong bytes from its first attempt.
fn verified(whole: Body, mut verifier: Verifier, range: core::ops::Range<u64>, path: String) -> Body {
    let mut offset = 0;
    body_of(whole.map(move |piece| {
        let piece = piece.map_err(io::Error::other)?;
        verifier.update(&piece);
        let skipped = range.start.saturating_sub(offset).min(piece.len() as u64);
        offset += piece.len() as u64;
        if offset == range.end && !verifier.matches() {
            tracing::error!(path, "a cached file does not match the Hub's hash; drop it with `citius free`");
            return Err(io::Error::other("wrong hash"));
        }
        Ok(piece.slice(skipped as usize..))
    }))
}
