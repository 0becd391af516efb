//! Files and directories on top of the keys of an object store.
//!
//! ```text
//!  UnderStore (paths, staged writes) ── this module ──▶ Protocol (keys, uploads) ── s3/, … ──▶ requests
//! ```
//! Each object has a version, such as an ETag or a generation. Reads send it as a precondition, so that no byte of
//! another version is returned. The version in the answer is compared as well, because some servers ignore the
//! precondition. A directory is a prefix with keys under it, or a marker object ([`DirectoryMarker`]). If an object and
//! a prefix have the same name, the object has that name, unless it is empty. Keys that are no paths have escaped
//! names.
//!
//! | file | contents |
//! |---|---|
//! | `protocol.rs` | [`Protocol`]: the requests that each store implements |
//! | `digest.rs` | checksums of content that is sent and received |
//! | `list.rs` | listings |
//! | `key_pages/` | the pages of a listing; requests those of a large one in parallel |
//! | `escape.rs`, `escaped_paths.rs` | names for keys that are no paths; finds the keys of such names |
//! | `flat_list.rs` | listings without a delimiter: of many directories at once, and in place of a stat |
//! | `markers.rs` | keeps directories, and knows the markers of other tools |
//! | `empty_folders.rs` | directories without any key |
//! | `deleted_prefixes.rs` | prefixes that a bucket with versioning lists although they have no keys |
//! | `properties.rs` | what an object has besides its content |
//! | `metadata.rs` | the headers of that metadata in each store |
//! | `bucket.rs` | reads metadata and sets tags; keeps the attribute objects of directories |
//! | `tree.rs` | renames and deletions |
//! | `conditional_copy.rs` | copies that replace nothing, also where only writes are checked |
//! | `rename_recovery.rs` | finishes interrupted renames |
//! | `write/` | stages, publishes and settles writes, and removes orphaned uploads |
//! | `parts.rs` | part sizes |

mod bucket;
mod conditional_copy;
mod deleted_prefixes;
mod digest;
mod empty_folders;
mod escape;
mod escaped_paths;
mod flat_list;
mod key_pages;
mod list;
mod markers;
mod metadata;
mod parts;
mod properties;
mod protocol;
mod rename_recovery;
mod tree;
mod write;

use std::{
    collections::BTreeMap,
    fmt,
    future::pending,
    num::NonZeroUsize,
    ops::Range,
    sync::{Arc, OnceLock},
};

use async_trait::async_trait;
use futures::{
    StreamExt,
    future::{OptionFuture, join},
};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::{
    conditional_copy::CopyMemory, digest::DigestCheck, escape::is_escaped, escaped_paths::LongSegments,
    markers::KnownMarkers, parts::PartSizes, rename_recovery::KnownCopies,
};
pub(crate) use self::{
    conditional_copy::random_file_id,
    markers::FOLDER_SUFFIX,
    metadata::{TagHeaders, UserNames},
    properties::new_content_type,
    protocol::{no_tags, no_version_ids},
};
pub use self::{
    digest::{Digest, Kind as DigestKind, MD5_READ_BYTES_MAX},
    metadata::MetadataHeaders,
    properties::{NewObject, Properties, TagSet},
    protocol::{
        Content, DirectoryMarker, Head, Key, Keys, ListQuery, ListStart, Object, Protocol, ReadRange, Rules, Upload,
        UploadFencing, Uploads, UploadsStart,
    },
    write::retry_while_unavailable,
};
use citius_store_http::{header_of, http_time_ms};
use citius_understore::{
    ATTRIBUTES_TREE, Bucket, Call, Capabilities, Condition, ConditionCheck, ConditionalRequest, Depth, Direction,
    Error, EventQueue, Failure, FileId, Hedge, Idempotency, Kind, MovedFile, Operation, OrphanedWrite, Pages, ReadSink,
    Result, Seen, Settled, Staged, StagedRecord, Stat, StorePath, SweepReport, Traffic, TreePages, UnderStore,
    VersionToken,
};

/// The maximum number of cached HEAD responses. They save a request if a rename or a metadata query follows a stat.
const SEEN_OBJECTS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("it is not 0");

/// A bucket, or a prefix of one, as an under-store.
#[derive(Debug)]
pub struct ObjectStore {
    inner: Arc<Inner>,
}

/// State that the store shares with its listings and staged writes.
struct Inner {
    /// The URI without its secrets.
    uri: String,
    /// See [`UnderStore::place`].
    place: String,
    /// The mounted prefix, without slashes at its ends.
    prefix: String,
    traffic: Traffic,
    protocol: Box<dyn Protocol>,
    copies: KnownCopies,
    copy_memory: CopyMemory,
    markers: KnownMarkers,
    long_segments: LongSegments,
    /// Recent HEAD responses by path, each with the time at which it arrived.
    seen_objects: Mutex<LruCache<String, (Head, Instant)>>,
    /// The length of the key prefix under which the hidden tree of file attributes is stored. Set once that tree has
    /// been found.
    tree_top_bytes: OnceLock<usize>,
    /// The directories that are also mounted by themselves, each with whether it has a tree of attributes of its own.
    inner_mounts: Mutex<BTreeMap<StorePath, bool>>,
}

/// Written by hand, because the derived output of the clients would contain key ids, proxies and more.
impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoint = self.protocol.endpoint();
        let traffic = self.traffic.totals();
        f.debug_struct("Objects")
            .field("uri", &self.uri)
            .field("endpoint", &endpoint)
            .field("traffic", &traffic)
            .finish()
    }
}

impl ObjectStore {
    /// Mounts a prefix of the bucket that `protocol` accesses. The prefix has no slash at either end.
    pub fn new(uri: String, prefix: String, traffic: Traffic, protocol: Box<dyn Protocol>) -> Self {
        // The endpoint does not count, because one bucket has many: global, regional, private, and those of gateways.
        let bucket = citius_understore::store_location(&uri).split('/').next().unwrap_or_default().to_owned();
        Self::in_bucket(&bucket, uri, prefix, traffic, protocol)
    }

    /// As [`Self::new`], for a service on which `bucket` needs more than the name in the URI to be unique.
    pub(crate) fn in_bucket(
        bucket: &str,
        uri: String,
        prefix: String,
        traffic: Traffic,
        protocol: Box<dyn Protocol>,
    ) -> Self {
        let inner = Inner {
            uri,
            place: format!("{bucket}/{prefix}").trim_end_matches('/').to_owned(),
            prefix,
            traffic,
            protocol,
            copies: KnownCopies::default(),
            copy_memory: CopyMemory::default(),
            markers: KnownMarkers::default(),
            long_segments: LongSegments::default(),
            seen_objects: Mutex::new(LruCache::sparse(SEEN_OBJECTS_MAX)),
            tree_top_bytes: OnceLock::new(),
            inner_mounts: Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }
}

impl Inner {
    fn capabilities(&self) -> Capabilities {
        let rules = self.protocol.rules();
        let prefix_bytes = if self.prefix.is_empty() { 0 } else { self.prefix.len() + 1 };
        // The length of a file may be unknown when its write begins.
        let parts_bytes_max = PartSizes::new(&rules, None).file_bytes_max();
        Capabilities {
            writes: true,
            lists: true,
            create_only: rules.create,
            replace: rules.replace,
            large_writes: rules.complete,
            native_rename: false,
            native_copy: rules.copies_parts,
            real_directories: false,
            descriptors: false,
            file_bytes_max: Some(
                rules.file_bytes_max.map_or(parts_bytes_max, |bytes_max| bytes_max.min(parts_bytes_max)),
            ),
            control_characters: false,
            refused_characters: if rules.changes_backslashes { "\\" } else { "" },
            final_dots: !rules.drops_final_dots,
            path_bytes_max: rules.key_bytes_max.saturating_sub(prefix_bytes),
            expires_uploads: rules.expires_uploads,
        }
    }

    /// The key of a path.
    fn key(&self, path: &StorePath) -> Result<String> {
        if path.as_str().split('/').any(|name| name.starts_with(ATTRIBUTES_TREE)) {
            let reason = format!("names that begin with {ATTRIBUTES_TREE} are kept for the attributes of files");
            return Err(Error::InvalidName { path: path.to_string(), reason });
        }
        let key = match path.as_str() {
            "" => self.prefix.clone(),
            escaped if is_escaped(escaped) => self.prefix_key() + &self.unescape_path(path)?,
            path => self.prefix_key() + path,
        };
        self.protocol.rules().check_storable(&key, path.as_str())?;
        Ok(key)
    }

    /// Refuses a rename between two paths that map to the same key, which is possible with escaped names. Such a rename
    /// would delete the object when it deletes its source.
    fn check_other_key(&self, from: &StorePath, to: &StorePath) -> Result<()> {
        if self.key(from)? != self.key(to)? {
            return Ok(());
        }
        Err(Error::InvalidName { path: to.to_string(), reason: "it is another path of the same key".to_owned() })
    }

    /// The prefix of all keys of this mount.
    fn prefix_key(&self) -> String {
        if self.prefix.is_empty() { String::new() } else { format!("{}/", self.prefix) }
    }

    /// The key of a directory with its slash, which is also the prefix of its entries. Empty for a whole bucket.
    fn dir_key(&self, path: &StorePath) -> Result<String> {
        let key = self.key(path)?;
        Ok(if path.is_root() { self.prefix_key() } else { key + "/" })
    }

    /// The key of a file; an error for the root.
    fn object_key(&self, path: &StorePath) -> Result<String> {
        match self.key(path)? {
            _ if path.is_root() => Err(Error::IsADirectory { path: "/".into() }),
            key if key.is_empty() => Err(Error::IsADirectory { path: path.to_string() }),
            key => Ok(key),
        }
    }

    async fn head(&self, path: &StorePath) -> Result<Head> {
        let head = self.protocol.head(&self.object_key(path)?).await?;
        self.seen_objects.lock().put(path.as_str().to_owned(), (head.clone(), Instant::now()));
        Ok(head)
    }

    /// Returns the object that a stat has just found at a path. Uses the cached HEAD response if it has the version
    /// `token`, and sends a new request otherwise.
    async fn seen_object(&self, path: &StorePath, token: &VersionToken) -> Result<Object> {
        let seen = self.seen_objects.lock().pop(path.as_str()).map(|(head, _)| head.object);
        match seen.filter(|object| Some(&*object.version) == version_text(token)) {
            Some(object) => Ok(object),
            None => Ok(self.head(path).await?.object),
        }
    }

    /// Reads a range of a version. `is_whole` means that the range is the whole object.
    async fn read(
        &self,
        path: &StorePath,
        token: &VersionToken,
        range: Range<u64>,
        is_whole: bool,
        landing: &mut dyn ReadSink,
    ) -> Result<()> {
        let changed = || Error::VersionChanged { path: path.to_string() };
        self.find_long_segments(path).await?;
        let key = self.object_key(path)?;
        if range.is_empty() {
            // An HTTP range cannot be empty. The version is still checked.
            let now = self.stat(path).await?;
            return if now.token == *token { Ok(()) } else { Err(changed()) };
        }
        let version = version_text(token).ok_or_else(changed)?;
        self.read_key(&key, path.as_str(), version, &range, is_whole, landing).await
    }

    /// Like [`Self::read`], for any key, even one that no path can name. Errors call it `path`. The range must not be
    /// empty.
    async fn read_key(
        &self,
        key: &str,
        path: &str,
        version: &str,
        range: &Range<u64>,
        is_whole: bool,
        landing: &mut dyn ReadSink,
    ) -> Result<()> {
        let call = self.traffic.call(Operation::Read, Idempotency::Idempotent);
        let mut progress = ReadProgress::new(is_whole, range);
        loop {
            match self.read_once(&call, path, key, version, &mut progress, landing).await {
                Err(ReadFailure::Interrupted(_)) if self.traffic.wait_to_retry(&call, Failure::Broken).await => {
                    // The connection broke after the last expected byte: the server announced more bytes than expected.
                    // No range is left to request, so read everything again.
                    if progress.left.is_empty() {
                        progress = ReadProgress::new(is_whole, range);
                    }
                }
                Err(ReadFailure::Corrupted(error)) if self.traffic.wait_to_retry(&call, Failure::Broken).await => {
                    tracing::warn!(uri = self.uri, %error, "the content is damaged; reading it again");
                    progress = ReadProgress::new(is_whole, range);
                }
                Err(ReadFailure::Interrupted(error) | ReadFailure::Corrupted(error) | ReadFailure::Failed(error)) => {
                    return Err(error);
                }
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Reads a range of an object into memory.
    async fn read_piece(&self, key: &str, object: &Object, range: &Range<u64>) -> Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let mut landing = |at: u64, piece: &[u8]| {
            let at = (at - range.start) as usize;
            bytes[at..at + piece.len()].copy_from_slice(piece);
        };
        self.read_key(key, key, &object.version, range, *range == (0..object.len), &mut landing).await?;
        Ok(bytes)
    }

    /// Reads the remaining bytes. A retry continues where the last attempt stopped.
    async fn read_once(
        &self,
        call: &Call,
        path: &str,
        key: &str,
        version: &str,
        progress: &mut ReadProgress,
        landing: &mut dyn ReadSink,
    ) -> Result<(), ReadFailure> {
        let Range { start, end } = progress.left;
        let wrong_length = |got| Error::WrongLength { path: path.to_owned(), expected: end - start, got };
        let wanted = ReadRange { range: start..end, is_whole: progress.is_whole };
        let hedge = self.traffic.hedge(Direction::Down, end - start);
        let content = tokio::select! {
            biased;
            content = self.protocol.get(call, key, version, wanted.clone()) => content?,
            content = self.get_hedged(&hedge, key, version, wanted) => content,
        };
        hedge.record_answer();
        if content.version != version {
            return Err(Error::VersionChanged { path: path.to_owned() }.into());
        }
        if content.range != progress.left {
            let got = content.range.end.saturating_sub(content.range.start);
            let is_shifted = got == end - start;
            let path = path.to_owned();
            let expected = start..end;
            let shifted = || Error::WrongRange { path, expected, got: content.range };
            return Err(if is_shifted { shifted() } else { wrong_length(got) }.into());
        }
        if let Some(names) = self.protocol.metadata_headers() {
            let mtime_ms = header_of(&content.headers, "last-modified").map_or(0, http_time_ms);
            landing.receive_headers(names.read_with_tag_count(&content.headers), mtime_ms);
        }
        // When a read resumes after a broken connection, keep the checksum from the first response. It covers the bytes
        // already received as well as the remaining ones.
        if progress.check.is_none() {
            progress.check = content.digest.and_then(|digest| digest.check(end - start));
        }
        // After the first bytes have arrived, the remaining range is no longer the whole object.
        progress.is_whole = false;
        let mut chunks = content.chunks;
        loop {
            let rest = ReadRange { range: progress.left.clone(), is_whole: false };
            let chunk = tokio::select! {
                biased;
                chunk = chunks.next() => chunk,
                content = self.get_hedged(&hedge, key, version, rest), if !progress.left.is_empty() => {
                    chunks = content.chunks;
                    continue;
                }
            };
            let Some(chunk) = chunk else { break };
            let chunk = chunk.map_err(ReadFailure::Interrupted)?;
            let len = chunk.len() as u64;
            if len > end - progress.left.start {
                return Err(wrong_length(progress.left.start - start + len).into());
            }
            landing.receive(progress.left.start, &chunk);
            self.traffic.count_read(len);
            progress.left.start += len;
            match &mut progress.check {
                Some(check) => check.update(&chunk),
                None => landing.confirm(progress.left.start),
            }
            self.traffic.pace_read(len).await;
        }
        if !progress.left.is_empty() {
            return Err(wrong_length(progress.left.start - start).into());
        }
        let damaged = |digest| ReadFailure::Corrupted(Error::ChecksumMismatch { path: path.to_owned(), digest });
        progress.check.take().map_or(Ok(()), |check| check.finish().map_err(damaged))
    }

    /// Requests a range a second time, once `hedge` allows it. Returns only if the store sends exactly that range: any
    /// failure is left to the first request.
    async fn get_hedged(&self, hedge: &Hedge<'_>, key: &str, version: &str, wanted: ReadRange) -> Content {
        let range = wanted.range.clone();
        hedge.until_due(range.end - range.start).await;
        let call = self.traffic.call(Operation::Read, Idempotency::Idempotent);
        let content = self.protocol.get(&call, key, version, wanted).await.ok();
        if let Some(content) = content.filter(|content| content.version == version && content.range == range) {
            return content;
        }
        pending().await
    }

    async fn stat(&self, path: &StorePath) -> Result<Stat> {
        self.stat_with(path, false).await
    }

    /// With `lists_at_once`, it does not wait for the object to be missing before it looks for a directory.
    async fn stat_with(&self, path: &StorePath, lists_at_once: bool) -> Result<Stat> {
        if path.is_root() {
            return Ok(Stat::dir(0));
        }
        if let Some(stat) = self.check_escaped(path).await? {
            return Ok(stat);
        }
        let dir_key = self.dir_key(path)?;
        let early = OptionFuture::from(lists_at_once.then(|| Box::pin(self.has_keys(&dir_key))));
        let (head, has_keys) = join(self.head(path), early).await;
        let empty = match head {
            Ok(head) if head.object.len > 0 => return to_stat(path.as_str(), &head.object),
            Ok(head) => Some(head.object),
            Err(Error::IsADirectory { .. }) => return Ok(Stat::dir(0)),
            Err(Error::NotFound { .. }) => None,
            Err(other) => return Err(other),
        };
        let has_keys = if let Some(answer) = has_keys { answer } else { self.has_keys(&dir_key).await };
        match (has_keys, empty) {
            (Ok(true), _) => Ok(Stat::dir(0)),
            (Ok(false) | Err(Error::PermissionDenied { .. }), Some(empty)) => to_stat(path.as_str(), &empty),
            (Ok(false), None) if self.is_empty_folder(&dir_key).await? => Ok(Stat::dir(0)),
            (Ok(false), None) => Err(Error::NotFound { path: path.to_string() }),
            (Err(error), _) => Err(error),
        }
    }
}

#[async_trait]
impl UnderStore for ObjectStore {
    fn place(&self) -> Option<&str> {
        Some(&self.inner.place)
    }

    fn uri(&self) -> &str {
        &self.inner.uri
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    fn traffic(&self) -> &Traffic {
        &self.inner.traffic
    }

    async fn check(&self) -> Result<()> {
        let Inner { protocol, prefix, uri, .. } = &*self.inner;
        let dir_key = self.inner.dir_key(&StorePath::root())?;
        protocol.check(&dir_key).await?;
        // Mounting an object instead of a prefix would show an empty directory. An empty object may be another
        // program's directory marker.
        let is_object = !prefix.is_empty() && protocol.head(prefix).await.is_ok_and(|head| head.object.len > 0);
        match is_object && !self.inner.has_keys(&dir_key).await? {
            true => Err(Error::NotAFolder { path: uri.clone() }),
            false => Ok(()),
        }
    }

    fn needs_probes(&self) -> bool {
        self.inner.protocol.needs_probes()
    }

    async fn probe(&self, request: ConditionalRequest) -> Result<ConditionCheck> {
        self.inner.probe(request).await
    }

    async fn stat(&self, path: &StorePath) -> Result<Stat> {
        self.inner.stat(path).await
    }

    async fn stat_by_listing(&self, path: &StorePath) -> Result<Stat> {
        self.inner.stat_by_listing(path).await
    }

    fn list_trees_from(&self, first: &StorePath) -> Option<TreePages> {
        flat_list::trees_from(Arc::clone(&self.inner), first)
    }

    fn list(&self, dir: &StorePath, after: &str) -> Pages {
        list::pages(Arc::clone(&self.inner), dir.clone(), after.to_owned())
    }

    async fn read(
        &self,
        path: &StorePath,
        token: &VersionToken,
        range: Range<u64>,
        landing: &mut dyn ReadSink,
    ) -> Result<()> {
        self.inner.read(path, token, range, false, landing).await
    }

    async fn read_whole(
        &self,
        path: &StorePath,
        token: &VersionToken,
        len: u64,
        landing: &mut dyn ReadSink,
    ) -> Result<()> {
        self.inner.read(path, token, 0..len, true, landing).await
    }

    async fn mkdir(&self, path: &StorePath) -> Result<()> {
        match self.inner.stat(path).await {
            Ok(_) => Err(Error::AlreadyExists { path: path.to_string() }),
            Err(Error::NotFound { .. }) => self.mkdir_missing(path).await,
            Err(other) => Err(other),
        }
    }

    async fn mkdir_missing(&self, path: &StorePath) -> Result<()> {
        self.inner.check_escaped(path).await?;
        self.inner.put_new_marker(path).await
    }

    async fn delete_file(&self, path: &StorePath) -> Result<()> {
        // Object stores report success when they delete a missing key, so check first.
        let stat = self.inner.stat(path).await?;
        if !stat.is_file() {
            return Err(Error::IsADirectory { path: path.to_string() });
        }
        self.inner.delete_file(path, &stat.token, tree::Parent::Stays).await
    }

    async fn delete_dir(&self, path: &StorePath, depth: Depth) -> Result<()> {
        if path.is_root() {
            let reason = "it is the root of the mount, which cannot be created, moved or deleted".to_owned();
            return Err(Error::InvalidName { path: "/".into(), reason });
        }
        self.inner.delete_dir(path, depth, tree::Parent::Stays).await
    }

    async fn delete_seen(&self, path: &StorePath, seen: &Seen, depth: Depth) -> Result<()> {
        self.inner.find_long_segments(path).await?;
        match &seen.source {
            Some(token) => self.inner.delete_file(path, token, tree::Parent::Stays).await,
            None => self.delete_dir(path, depth).await,
        }
    }

    async fn rename(&self, from: &StorePath, to: &StorePath, condition: &Condition) -> Result<Stat> {
        if from == to {
            return self.inner.stat(from).await;
        }
        check_outside(from, to)?;
        self.inner.check_escaped(to).await?;
        let source = self.inner.stat(from).await?;
        self.inner.check_other_key(from, to)?;
        if source.is_file() {
            return self.inner.rename_file(from, to, condition).await;
        }
        self.inner.rename_dir(from, to, condition).await
    }

    async fn rename_seen(
        &self,
        from: &StorePath,
        to: &StorePath,
        seen: &Seen,
        condition: &Condition,
    ) -> Result<Vec<MovedFile>> {
        check_outside(from, to)?;
        self.inner.find_long_segments(from).await?;
        self.inner.check_escaped(to).await?;
        self.inner.check_other_key(from, to)?;
        self.inner.rename_seen(from, to, seen, condition).await
    }

    async fn finish_rename(&self, from: &StorePath, to: &StorePath, began_ms: u64) -> Result<Stat> {
        let source = self.inner.stat(from).await?;
        let target = self.inner.stat(to).await;
        match target.map(|target| (source.kind, target.kind)) {
            Ok((Kind::File, Kind::File)) if self.inner.key(from)? != self.inner.key(to)? => {
                self.inner.finish_rename_file(from, to).await
            }
            Ok((Kind::Dir, Kind::Dir)) if !from.contains(to) => self.inner.finish_rename_dir(from, to, began_ms).await,
            _ => self.rename(from, to, &Condition::MustNotExist).await,
        }
    }

    async fn stage(&self, path: &StorePath, file_id: FileId, len_hint: Option<u64>) -> Result<Box<dyn Staged>> {
        self.inner.check_escaped(path).await?;
        Ok(Box::new(write::StagedObject::new(&self.inner, path.clone(), file_id, len_hint)?))
    }

    async fn publish(&self, record: &StagedRecord, condition: &Condition) -> Result<VersionToken> {
        let new = NewObject { file_id: record.file_id, properties: Properties::default() };
        self.inner.find_long_segments(&record.path).await?;
        self.inner.publish_upload(record, &new, condition).await
    }

    async fn settle(&self, record: &StagedRecord) -> Result<Settled> {
        self.inner.find_long_segments(&record.path).await?;
        self.inner.settle(record).await
    }

    async fn sweep(&self, dead: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync)) -> Result<SweepReport> {
        self.inner.sweep(dead).await
    }

    fn key_prefix(&self) -> Option<&str> {
        Some(&self.inner.prefix)
    }

    fn bucket(&self) -> Option<&dyn Bucket> {
        Some(&*self.inner)
    }

    fn event_queue(&self) -> Option<&dyn EventQueue> {
        self.inner.protocol.event_queue()
    }
}

fn check_outside(from: &StorePath, to: &StorePath) -> Result<()> {
    if from.contains(to) {
        return Err(Error::InvalidName {
            path: to.to_string(),
            reason: "a directory cannot be moved into itself".to_owned(),
        });
    }
    Ok(())
}

/// The error that [`Protocol::copy`] returns if it cannot tell that the object now at the target is the copy that it
/// made.
pub(crate) fn replaced_copy(key: &str) -> Error {
    Error::Conflict { path: key.to_owned(), reason: "it was replaced right after it was copied".into() }
}

/// Progress of a read.
struct ReadProgress {
    /// The whole object is requested, and no byte has arrived yet.
    is_whole: bool,
    left: Range<u64>,
    /// Hashes the bytes of all attempts, for comparison with the checksum that the store sent.
    check: Option<DigestCheck>,
}

impl ReadProgress {
    fn new(is_whole: bool, range: &Range<u64>) -> Self {
        Self { is_whole, left: range.clone(), check: None }
    }
}

/// Reason why an attempt to read stopped.
enum ReadFailure {
    /// The connection broke. The bytes received so far may be good.
    Interrupted(Error),
    /// All bytes arrived, but their checksum is wrong.
    Corrupted(Error),
    Failed(Error),
}

impl From<Error> for ReadFailure {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Checks the prefix of a URI, and removes slashes at its end. The prefix is not percent-decoded. Errors call the URI
/// `shown`.
pub fn check_prefix(prefix: &str, shown: &str) -> Result<String> {
    let refuse = |reason: String| Err(Error::InvalidUri { uri: shown.to_owned(), reason });
    let prefix = prefix.trim_end_matches('/');
    if prefix.starts_with('/') {
        return refuse("the prefix begins with a slash; remove it".to_owned());
    }
    if let Err(Error::InvalidName { reason, .. }) = StorePath::parse(prefix) {
        return refuse(format!("the prefix cannot be used: {reason}"));
    }
    Ok(prefix.to_owned())
}

/// The version of an object as a token.
fn token_of(path: &str, version: &str) -> Result<VersionToken> {
    if version.trim_matches('"').is_empty() {
        return Err(Error::store(
            path,
            "the store sent no version for this object, so changes of it cannot be detected",
        ));
    }
    VersionToken::new(version.as_bytes())
}

/// The version that a token contains; `None` if the token is of another kind of store.
pub fn version_text(token: &VersionToken) -> Option<&str> {
    std::str::from_utf8(token.as_bytes()).ok()
}

fn to_stat(path: &str, object: &Object) -> Result<Stat> {
    let token = token_of(path, &object.version)?;
    Ok(Stat::file(object.len, token, object.mtime_ms))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::s3;
    use citius_understore::Secret;

    fn mounted(uri: &str) -> Arc<Inner> {
        let options = [("aws_access_key_id", "k"), ("aws_secret_access_key", "s")];
        let options: BTreeMap<_, _> = options.map(|(name, value)| (name.to_owned(), Secret::new(value))).into();
        s3::open_aws(uri, &options).unwrap().inner
    }

    proptest! {
        /// If a name came back changed, it would be another file.
        #[test]
        fn names_round_trip_through_keys(
            prefix in "([a-z %#+~\\PC&&[^/\\x00-\\x1f\\x7f]]{1,8})?",
            names in prop::collection::vec("[\\PC&&[^/]]{1,20}", 1..5),
        ) {
            let uri = if prefix.is_empty() { "s3://b".to_owned() } else { format!("s3://b/{prefix}") };
            let path = names.join("/");
            let (Ok(path), false) = (StorePath::parse(&path), matches!(prefix.as_str(), "." | "..")) else {
                return Ok(());
            };
            let inner = mounted(&uri);
            let key = inner.object_key(&path).unwrap();
            // The name as a listing of the directory returns it.
            let dir_key = inner.dir_key(&path.parent().unwrap()).unwrap();
            prop_assert_eq!(key.strip_prefix(&dir_key), Some(path.name()));
        }
    }

    #[test]
    fn refuses_unsupported_names() {
        let inner = mounted("s3://b/prefix");
        for bad in ["a\nb", "a\t0a"] {
            let refused = inner.key(&StorePath::parse(bad).unwrap());
            assert!(matches!(refused, Err(Error::InvalidName { .. })), "{bad:?}");
        }
        let long = StorePath::parse(&vec!["x".repeat(250); 5].join("/")).unwrap();
        assert!(matches!(inner.key(&long), Err(Error::NameTooLong { .. })));
        assert!(matches!(inner.object_key(&StorePath::root()), Err(Error::IsADirectory { .. })));
        assert_eq!(inner.dir_key(&StorePath::root()).unwrap(), "prefix/");
        assert_eq!(mounted("s3://b").dir_key(&StorePath::root()).unwrap(), "");
    }
}
