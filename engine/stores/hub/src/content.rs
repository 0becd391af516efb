//! Reads files. The Hub has one hash for each file, so only whole files can be verified.
//!
//! Configurations, code and tokenizers are small. They are always fetched whole, and verified before anybody gets a
//! byte. Larger files are fetched by ranges.
//!
//! Expected cost: one request for a small file, and one for each range of a large one. Each file may add one redirect.

use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use citius_hub::{Repository, Verifier};
use citius_store_http::StreamedResponse;
use citius_understore::{Error, Failure, Idempotency, Operation, ReadSink, Result, VersionToken};
use futures::StreamExt;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::api::Api;
use crate::revisions::Listed;

/// A file of up to this many bytes is fetched as a whole, and verified before any of it is returned.
pub const SMALL_BYTES_MAX: u64 = 8 << 20;
/// The maximum number of small files that stay in memory while the worker reads the rest of their ranges.
const KEPT_FILES_MAX: NonZeroUsize = NonZeroUsize::new(16).expect("it is not zero");

pub(crate) struct Content {
    api: Arc<Api>,
    /// The small files that are being read, by URL.
    kept: Mutex<LruCache<String, KeptFile>>,
}

#[derive(Default)]
struct KeptFile {
    content: Arc<OnceCell<Bytes>>,
    requested_bytes: u64,
}

/// A version of a file.
struct File<'a> {
    url: String,
    shown: String,
    hash: &'a str,
    length: u64,
}

/// Builds a file's version token, `commit:hash:size`. A worker needs no other metadata to download the file.
pub(crate) fn token_of(Listed { entry, commit }: &Listed) -> Result<VersionToken> {
    VersionToken::new(format!("{commit}:{}:{}", entry.hash(), entry.size).as_bytes())
}

fn parse_token(token: &VersionToken) -> Option<(&str, &str, u64)> {
    let mut fields = std::str::from_utf8(token.as_bytes()).ok()?.split(':');
    Some((fields.next()?, fields.next()?, fields.next()?.parse().ok()?))
}

impl Content {
    pub(crate) fn new(api: Arc<Api>) -> Self {
        Self { api, kept: Mutex::new(LruCache::new(KEPT_FILES_MAX)) }
    }

    pub(crate) async fn read(
        &self,
        repository: &Repository,
        path: &str,
        token: &VersionToken,
        range: Range<u64>,
        sink: &mut dyn ReadSink,
    ) -> Result<()> {
        let shown = format!("{repository}/{path}");
        let Some((commit, hash, length)) = parse_token(token).filter(|(.., length)| range.end <= *length) else {
            return Err(Error::VersionChanged { path: shown });
        };
        let file = File { url: self.api.file_url(&repository.at(commit), path), shown, hash, length };
        if range.is_empty() {
            return Ok(());
        }
        if length > SMALL_BYTES_MAX {
            return self.read_range(&file, range, sink).await;
        }
        let kept = self.keep(&file, range.end - range.start);
        let content = kept.get_or_try_init(|| self.fetch_small(&file)).await?;
        sink.receive(range.start, &content[range.start as usize..range.end as usize]);
        Ok(())
    }

    /// Returns the buffer for a small file's content, which all reads of that file share. The buffer is kept in an LRU
    /// cache for later reads, until the reads have requested as many bytes in total as the file has.
    fn keep(&self, file: &File<'_>, requested_bytes: u64) -> Arc<OnceCell<Bytes>> {
        let mut all = self.kept.lock();
        let mut kept = all.pop(&file.url).unwrap_or_default();
        let content = Arc::clone(&kept.content);
        kept.requested_bytes += requested_bytes;
        if kept.requested_bytes < file.length {
            all.put(file.url.clone(), kept);
        }
        content
    }

    async fn fetch_small(&self, file: &File<'_>) -> Result<Bytes> {
        let content = self.api.get(file.url.clone(), &file.shown, Operation::Read).await?.body;

        self.count(&content).await;
        let mut verifier = Verifier::new(file.hash, file.length);
        verifier.update(&content);
        if verifier.matches() && content.len() as u64 == file.length { Ok(content) } else { Err(mismatch(file)) }
    }

    /// Reads a range of a file into `sink`. If the connection breaks, the read resumes where it stopped.
    async fn read_range(&self, file: &File<'_>, mut rest: Range<u64>, sink: &mut dyn ReadSink) -> Result<()> {
        let traffic = &self.api.client.traffic;
        let call = traffic.call(Operation::Read, Idempotency::Idempotent);
        let mut verifier = (rest == (0..file.length)).then(|| Verifier::new(file.hash, file.length));
        loop {
            let path = file.shown.clone();
            let mut chunks = match self.api.get_range(file.url.clone(), &path, &rest, &call).await? {
                StreamedResponse::Streaming { range, chunks, .. } if range == rest => chunks,
                StreamedResponse::Streaming { range, .. } => {
                    return Err(Error::WrongRange { path, expected: rest, got: range });
                }
                StreamedResponse::Failed(answer) => return Err(self.api.refusal(&path, &answer)),
            };

            let expected = rest.end - rest.start;
            let mut got = 0;
            while let Some(Ok(chunk)) = chunks.next().await {
                got += chunk.len() as u64;
                if got > expected {
                    return Err(Error::WrongLength { path, expected, got });
                }
                sink.receive(rest.start, &chunk);
                rest.start += chunk.len() as u64;
                match &mut verifier {
                    Some(verifier) => verifier.update(&chunk),
                    None => sink.confirm(rest.start),
                }
                self.count(&chunk).await;
            }
            if rest.is_empty() {
                return if verifier.is_none_or(|verifier| verifier.matches()) { Ok(()) } else { Err(mismatch(file)) };
            }
            if !traffic.wait_to_retry(&call, Failure::Broken).await {
                return Err(Error::WrongLength { path, expected, got });
            }
        }
    }

    async fn count(&self, received: &[u8]) {
        let traffic = &self.api.client.traffic;
        traffic.count_read(received.len() as u64);
        traffic.pace_read(received.len() as u64).await;
    }
}

fn mismatch(file: &File<'_>) -> Error {
    Error::ChecksumMismatch { path: file.shown.clone(), digest: "the Hub's hash" }
}
