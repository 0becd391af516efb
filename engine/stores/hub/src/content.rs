//! Reads files. The Hub has one hash for each file, so only whole files can be verified.
//!
//! Configurations, code and tokenizers are small. They are always fetched whole, and verified before anybody gets a
//! byte. Larger files are fetched by ranges.
//!
//! A larger file that has once failed its hash is *suspect*. A worker first reads it to its end, and keeps a digest of
//! each piece. If the whole has the right hash, it serves the pieces that have their digests, and otherwise nothing.
//!
//! Expected cost: one request for a small file, and one for each range of a large one. Each file may add one redirect.
//! A suspect file adds one whole download for each worker.

use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use citius_hub::{Repository, Verifier, sha256};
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
/// The maximum number of suspect files whose digests stay in memory.
const SUSPECTS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("it is not zero");
/// The part of a suspect file that has a digest of its own.
const PIECE_BYTES: u64 = 1 << 20;
/// The part of a suspect file that one request fetches for its verification.
const STEP_BYTES: u64 = 32 * PIECE_BYTES;
/// The last field in the version token of a suspect file.
const SUSPECT: &str = ":suspect";

pub(crate) struct Content {
    api: Arc<Api>,
    /// The small files that are being read, by URL.
    kept: Mutex<LruCache<String, KeptFile>>,
    /// By hash.
    suspects: Mutex<LruCache<String, Arc<Suspect>>>,
}

#[derive(Default)]
struct Suspect {
    /// The hash and the digests of the pieces so far. A read that is cancelled leaves its progress to the next.
    progress: tokio::sync::Mutex<Option<(Verifier, Vec<Vec<u8>>)>>,
    /// The digests of all pieces, once the whole has had the right hash.
    digests: OnceCell<Vec<Vec<u8>>>,
    /// How often the whole has had a wrong hash. The reads that have waited for one verification all fail with it.
    failures: AtomicU64,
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
/// A suspect file has a further field, and so another version, for which nothing from before is cached.
pub(crate) fn token_of(Listed { entry, commit }: &Listed, is_suspect: bool) -> Result<VersionToken> {
    let suffix = if is_suspect { SUSPECT } else { "" };
    VersionToken::new(format!("{commit}:{}:{}{suffix}", entry.hash(), entry.size).as_bytes())
}

fn parse_token(token: &VersionToken) -> Option<(&str, &str, u64)> {
    let mut fields = std::str::from_utf8(token.as_bytes()).ok()?.split(':');
    Some((fields.next()?, fields.next()?, fields.next()?.parse().ok()?))
}

impl Content {
    pub(crate) fn new(api: Arc<Api>) -> Self {
        Self { api, kept: Mutex::new(LruCache::new(KEPT_FILES_MAX)), suspects: Mutex::new(LruCache::new(SUSPECTS_MAX)) }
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
            if token.as_bytes().ends_with(SUSPECT.as_bytes()) || self.suspects.lock().contains(hash) {
                return self.read_suspect(&file, range, sink).await;
            }
            let read = self.read_range(&file, range, sink).await;
            if matches!(read, Err(Error::ChecksumMismatch { .. })) {
                self.suspect(&file);
            }
            return read;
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

    fn suspect(&self, file: &File<'_>) -> Arc<Suspect> {
        Arc::clone(self.suspects.lock().get_or_insert(file.hash.to_owned(), Arc::default))
    }

    /// Reads the pieces around a range, and passes the range on if they have their digests.
    async fn read_suspect(&self, file: &File<'_>, range: Range<u64>, sink: &mut dyn ReadSink) -> Result<()> {
        let suspect = self.suspect(file);
        let failures = suspect.failures.load(Relaxed);
        let digests = suspect.digests.get_or_try_init(|| self.verify(file, &suspect, failures)).await?;
        let first = range.start / PIECE_BYTES;
        let start = first * PIECE_BYTES;
        let content = self.fetch(file, start..range.end.next_multiple_of(PIECE_BYTES)).await?;
        if content
            .chunks(PIECE_BYTES as usize)
            .zip(&digests[first as usize..])
            .any(|(piece, own)| sha256(piece) != *own)
        {
            return Err(mismatch(file));
        }
        sink.receive(range.start, &content[(range.start - start) as usize..(range.end - start) as usize]);
        Ok(())
    }

    /// Reads a file to its end, and returns the digests of its pieces if it has the right hash. `failures` is the count
    /// of the suspect when the read began.
    async fn verify(&self, file: &File<'_>, suspect: &Suspect, failures: u64) -> Result<Vec<Vec<u8>>> {
        if suspect.failures.load(Relaxed) > failures {
            return Err(mismatch(file));
        }
        let mut progress = suspect.progress.lock().await;
        let (verifier, digests) = progress.get_or_insert_with(|| (Verifier::new(file.hash, file.length), Vec::new()));
        for start in (digests.len() as u64 * PIECE_BYTES..file.length).step_by(STEP_BYTES as usize) {
            let content = self.fetch(file, start..start + STEP_BYTES).await?;
            verifier.update(&content);
            digests.extend(content.chunks(PIECE_BYTES as usize).map(sha256));
        }
        match progress.take() {
            Some((verifier, digests)) if verifier.matches() => Ok(digests),
            _ => {
                suspect.failures.fetch_add(1, Relaxed);
                Err(mismatch(file))
            }
        }
    }

    /// Returns the bytes of a range, which may reach past the end of the file.
    async fn fetch(&self, file: &File<'_>, range: Range<u64>) -> Result<Vec<u8>> {
        let range = range.start..range.end.min(file.length);
        let mut content = Vec::with_capacity((range.end - range.start) as usize);
        self.read_range(file, range, &mut |_: u64, bytes: &[u8]| content.extend_from_slice(bytes)).await?;
        Ok(content)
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
