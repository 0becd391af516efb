//! An object store in memory, plugged in below the adapter that all object stores share. It tests how the adapter
//! handles keys, markers, uploads and conditions, without a server and with every fault that a server or a network can
//! have.
//!
//! Listings are in key order, conditions are checked, and each write gives its key a new version.
//! [`EmulatedStore`] selects whose other behaviour is emulated.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use parking_lot::Mutex;

use citius_object_stores::object::{
    Content, DigestKind, DirectoryMarker, Head, Key, Keys, ListQuery, ListStart, NewObject, Object, ObjectStore,
    Properties, Protocol, ReadRange, Rules, Upload, UploadFencing, Uploads, UploadsStart, version_text,
};
use citius_store_http::{DOT_SEGMENTS, has_dot_segments};
use citius_understore::{
    Call, Condition, ConditionCheck, ConditionalRequest, ConditionalWrite, Error, FileId, Part, Result, Traffic,
    UnderStore,
};

/// Limits of the bucket: small, so that small tests reach them.
const RULES: Rules = Rules {
    key_bytes_max: 1024,
    changes_backslashes: false,
    drops_final_dots: false,
    small_bytes_max: 1 << 20,
    part_bytes: 1 << 20,
    part_bytes_max: 1 << 30,
    has_equal_parts: false,
    file_bytes_max: None,
    delete_keys_max: 3,
    create: ConditionalWrite::Atomic,
    replace: ConditionalWrite::Atomic,
    complete: ConditionalWrite::Atomic,
    upload_fencing: UploadFencing::Abort,
    directory_marker: DirectoryMarker::WithSlash,
    copies_parts: true,
    expires_uploads: false,
    is_consistent: true,
};
/// Delay of [`RequestFault::Slow`].
const SLOW: Duration = Duration::from_secs(12);
/// Bytes of one chunk of content.
const CHUNK_BYTES: usize = 64 << 10;
/// Largest range with a digest when [`EmulatedStore::Azure`] is emulated.
const DIGEST_BYTES_MAX: u64 = 256 << 10;
/// Uploads per page of a listing.
const UPLOADS_PAGE: usize = 100;
/// The beginning of the token of an empty page.
const AFTER_EMPTY_PAGE: &str = "\0empty page:";

/// The requests of an object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Request {
    /// Metadata of an object.
    Head,
    /// Content of an object.
    Get,
    /// One page of a key listing.
    Keys,
    /// Write of a whole object.
    Put,
    /// Write of an empty object that marks a directory.
    PutMarker,
    /// Deletion of an object.
    Delete,
    /// Copy of an object within the store.
    Copy,
    /// Start of a multipart upload.
    BeginUpload,
    /// Upload of one part.
    PutPart,
    /// Completion of an upload, which creates the object.
    CompleteUpload,
    /// Abort of an upload.
    AbortUpload,
    /// One page of a listing of uploads.
    Uploads,
}

/// The fault that is injected into one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RequestFault {
    /// No fault.
    None,
    /// Fails with HTTP 500 and is not executed.
    Fail,
    /// Is rejected because the server is overloaded: 429 or 503.
    Throttled,
    /// Is rejected because the credentials have expired.
    Expired,
    /// Is executed, but the connection is reset before the response.
    AnswerLost,
    /// Is executed, but the client stops waiting for the response.
    TimedOut,
    /// The server does not accept connections.
    Unreachable,
    /// Is executed after a delay.
    Slow,
    /// The response reports a version that does not exist.
    OtherVersion,
    /// The listing still contains the object that was deleted last.
    StaleKeys,
    /// Content ends early, as if it were complete.
    Truncated,
    /// The connection breaks in the middle of the content.
    CutOff,
    /// The response promises more content than there is: the connection breaks after the last byte.
    Overlong,
    /// The response contains a shorter range than requested.
    WrongRange,
    /// The condition is ignored and the current content is sent.
    ConditionIgnored,
    /// One bit of the content is flipped on the way.
    Damaged,
}

/// The object store whose behaviour the bucket emulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EmulatedStore {
    /// Amazon S3: uploads have ids and can be aborted; the marker of a directory is an object under its prefix; only
    /// whole objects have a digest.
    #[default]
    Amazon,
    /// Azure: parts belong to the key and cannot be removed, and a completed write ends all other uploads of its key;
    /// the marker of a directory is an object beside its prefix; every range that is short enough has a digest.
    Azure,
}

type Hook = dyn Fn(Request, &str) -> RequestFault + Send + Sync;

#[derive(Debug, Clone)]
struct StoredObject {
    content: Bytes,
    version: u64,
    file_id: Option<FileId>,
    /// Whether the object marks a directory whose key is this one plus a slash.
    is_marker: bool,
}

#[derive(Debug)]
struct PendingUpload {
    key: String,
    /// None if parts arrived for an upload that was never started.
    file_id: Option<FileId>,
    parts: BTreeMap<u32, Bytes>,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, StoredObject>,
    uploads: BTreeMap<u64, PendingUpload>,
    /// The object that was deleted last, for [`RequestFault::StaleKeys`].
    deleted: Option<(String, StoredObject)>,
    serial: u64,
}

/// An object store in memory. Clones share their content.
#[derive(Clone)]
pub struct Bucket {
    state: Arc<Mutex<State>>,
    traffic: Traffic,
    emulated: EmulatedStore,
    has_empty_pages: bool,
    ignores_conditions: bool,
    hook: Arc<Hook>,
    damage_counts: Arc<DamageCounts>,
}

/// Counts of bodies that were sent with a flipped bit, with and without a digest.
#[derive(Debug, Default)]
struct DamageCounts {
    with_digest: AtomicU64,
    without_digest: AtomicU64,
}

impl Default for Bucket {
    fn default() -> Self {
        Self::with_faults(|_, _| RequestFault::None)
    }
}

impl Bucket {
    /// An empty bucket. The hook chooses the fault of each request, by the request and its key or prefix.
    pub fn with_faults(hook: impl Fn(Request, &str) -> RequestFault + Send + Sync + 'static) -> Self {
        Self {
            state: Arc::default(),
            traffic: Traffic::default(),
            emulated: EmulatedStore::default(),
            has_empty_pages: false,
            ignores_conditions: false,
            hook: Arc::new(hook),
            damage_counts: Arc::default(),
        }
    }

    /// Selects the store to emulate. Call it while the bucket is still empty.
    #[must_use]
    pub fn emulating(self, emulated: EmulatedStore) -> Self {
        Self { emulated, ..self }
    }

    /// Sends an empty page before each page of keys, as Amazon does while it skips delete markers.
    #[must_use]
    pub fn with_empty_pages(self) -> Self {
        Self { has_empty_pages: true, ..self }
    }

    /// Accepts and ignores the conditions of deletes and on the target of a copy, as MinIO does.
    #[must_use]
    pub fn ignoring_conditions(self) -> Self {
        Self { ignores_conditions: true, ..self }
    }

    /// Another client of the same bucket, with faults and corruption counters of its own.
    #[must_use]
    pub fn client_with_faults(&self, hook: impl Fn(Request, &str) -> RequestFault + Send + Sync + 'static) -> Self {
        Self { hook: Arc::new(hook), damage_counts: Arc::default(), ..self.clone() }
    }

    /// The under-store at a prefix of the bucket. The prefix has no slash at either end.
    pub fn mount(&self, prefix: &str) -> Arc<dyn UnderStore> {
        let uri = format!("bucket://memory/{prefix}");
        let traffic = Traffic::default();
        let protocol = Self { traffic: traffic.clone(), ..self.clone() };
        Arc::new(ObjectStore::new(uri, prefix.to_owned(), traffic, Box::new(protocol)))
    }

    /// Writes an object directly, as another program would.
    pub fn put_object(&self, key: &str, content: impl Into<Bytes>) {
        let mut state = self.state.lock();
        state.serial += 1;
        let stored = StoredObject { content: content.into(), version: state.serial, file_id: None, is_marker: false };
        state.objects.insert(key.to_owned(), stored);
    }

    /// Makes later objects newer by this many milliseconds.
    pub fn pass_time(&self, ms: u64) {
        // The number of a version is the time of its last change, too.
        self.state.lock().serial += ms;
    }

    /// Reads an object directly, as another program would.
    pub fn object(&self, key: &str) -> Option<Bytes> {
        self.state.lock().objects.get(key).map(|stored| stored.content.clone())
    }

    /// All keys, in order.
    pub fn all_keys(&self) -> Vec<String> {
        self.state.lock().objects.keys().cloned().collect()
    }

    /// Number of bodies that were sent corrupted: with a digest, and without one.
    pub fn damaged(&self) -> (u64, u64) {
        (self.damage_counts.with_digest.load(Relaxed), self.damage_counts.without_digest.load(Relaxed))
    }

    /// Number of uploads that were neither completed nor aborted.
    pub fn pending_uploads(&self) -> usize {
        self.state.lock().uploads.len()
    }

    /// The key under which an object is stored. Azure's markers of directories lie beside the prefix, without the
    /// slash.
    fn stored_key<'a>(&self, key: &'a str) -> &'a str {
        match (self.emulated, key.strip_suffix('/')) {
            (EmulatedStore::Azure, Some(stored_key)) => stored_key,
            _ => key,
        }
    }

    /// On Azure, a completed write drops the parts of all other uploads of its key.
    fn drop_other_uploads(&self, state: &mut State, key: &str) {
        if self.emulated == EmulatedStore::Azure {
            state.uploads.retain(|_, upload| upload.key != key);
        }
    }

    async fn store_part(&self, key: &str, upload_id: &str, number: u32, content: Vec<Bytes>) -> Result<Part> {
        let fault = self.apply_fault(Request::PutPart, key).await?;
        let mut state = self.state.lock();
        let id: u64 = upload_id.parse().map_err(|error| Error::store(key, error))?;
        if self.emulated == EmulatedStore::Azure {
            let upload = || PendingUpload { key: key.to_owned(), file_id: None, parts: BTreeMap::new() };
            state.uploads.entry(id).or_insert_with(upload);
        }
        let upload = state.uploads.get_mut(&id).ok_or_else(|| Error::NotFound { path: key.to_owned() })?;
        let content = concat_chunks(&content);
        let part = Part { number, len: content.len() as u64, tag: number.to_string() };
        upload.parts.insert(number, content);
        unless_lost(fault, key, part)
    }

    /// Applies the fault of a request as far as it prevents execution, and returns what remains to be applied.
    async fn apply_fault(&self, request: Request, key: &str) -> Result<RequestFault> {
        self.traffic.count_request();
        // Lets other tasks run between any two requests, as on a real server.
        tokio::task::yield_now().await;
        match (self.hook)(request, key) {
            RequestFault::Fail => Err(Error::store(key, "HTTP 500, injected by a test")),
            RequestFault::Throttled => {
                let endpoint = "memory".into();
                let reason = "503 SlowDown, injected by a test".into();
                Err(Error::Throttled { endpoint, reason, retry_after: None })
            }
            RequestFault::Expired => {
                let endpoint = "memory".into();
                let reason = "the token has expired, injected by a test".into();
                Err(Error::WrongKeys { endpoint, reason, advice: "wait" })
            }
            RequestFault::Slow => {
                tokio::time::sleep(SLOW).await;
                Ok(RequestFault::None)
            }
            RequestFault::Unreachable => Err(unreachable("nobody listens, injected by a test")),
            fault => Ok(fault),
        }
    }
}

fn unreachable(reason: &str) -> Error {
    Error::Unreachable { endpoint: "memory".into(), reason: reason.into(), advice: "wait" }
}

/// The response, unless the fault loses it.
fn unless_lost<T>(fault: RequestFault, key: &str, answer: T) -> Result<T> {
    match fault {
        RequestFault::AnswerLost => Err(Error::store(key, "the connection was reset, injected by a test")),
        RequestFault::TimedOut => Err(Error::TimedOut { path: key.to_owned(), seconds: 0 }),
        _ => Ok(answer),
    }
}

/// A page without keys, whose token holds its own start.
fn empty_page(from: &ListStart) -> Keys {
    let token = match from {
        ListStart::First => AFTER_EMPTY_PAGE.to_owned(),
        ListStart::After(key) => format!("{AFTER_EMPTY_PAGE}key {key}"),
        ListStart::Token(token) => format!("{AFTER_EMPTY_PAGE}token {token}"),
    };
    Keys { keys: Vec::new(), next: Some(token) }
}

fn start_of_empty_page(token: &str) -> ListStart {
    match token[AFTER_EMPTY_PAGE.len()..].split_once(' ') {
        None => ListStart::First,
        Some(("key", key)) => ListStart::After(key.to_owned()),
        Some((_, token)) => ListStart::Token(token.to_owned()),
    }
}

fn to_etag(version: u64) -> String {
    format!("\"{version:016x}\"")
}

impl StoredObject {
    fn object(&self) -> Object {
        Object {
            len: self.content.len() as u64,
            version: to_etag(self.version),
            mtime_ms: self.version as i64,
            properties: None,
        }
    }
}

impl State {
    fn compare(&self, key: &str, condition: &Condition) -> Result<()> {
        match (condition, self.objects.get(key)) {
            (Condition::MustNotExist, Some(_)) => Err(Error::AlreadyExists { path: key.to_owned() }),
            (Condition::Replaces(token), found)
                if found.map(|stored| to_etag(stored.version)).as_deref() != version_text(token) =>
            {
                Err(Error::Conflict { path: key.to_owned(), reason: "another version exists, or none".into() })
            }
            _ => Ok(()),
        }
    }

    fn put(&mut self, key: &str, content: Bytes, file_id: Option<FileId>) -> String {
        self.serial += 1;
        let stored = StoredObject { content, version: self.serial, file_id, is_marker: false };
        let version = to_etag(stored.version);
        self.objects.insert(key.to_owned(), stored);
        version
    }
}

fn concat_chunks(content: &[Bytes]) -> Bytes {
    content.concat().into()
}

#[async_trait]
impl Protocol for Bucket {
    fn endpoint(&self) -> &str {
        "memory"
    }

    fn rules(&self) -> Rules {
        match self.emulated {
            EmulatedStore::Amazon => RULES,
            EmulatedStore::Azure => Rules {
                changes_backslashes: true,
                drops_final_dots: true,
                upload_fencing: UploadFencing::Deadline,
                directory_marker: DirectoryMarker::WithoutSlash,
                expires_uploads: true,
                delete_keys_max: 1,
                ..RULES
            },
        }
    }

    async fn check(&self, prefix: &str) -> Result<()> {
        self.apply_fault(Request::Keys, prefix).await.map(drop)
    }

    fn check_key(&self, key: &str) -> Result<()> {
        match self.emulated == EmulatedStore::Azure && has_dot_segments(key) {
            true => Err(Error::InvalidName { path: key.to_owned(), reason: DOT_SEGMENTS.to_owned() }),
            false => Ok(()),
        }
    }

    fn needs_probes(&self) -> bool {
        self.ignores_conditions
    }

    async fn probe(&self, request: ConditionalRequest, _prefix: &str) -> Result<ConditionCheck> {
        let is_copy = matches!(request, ConditionalRequest::CreatingCopy | ConditionalRequest::ReplacingCopy);
        Ok(if is_copy && self.ignores_conditions { ConditionCheck::Ignored } else { ConditionCheck::Checked })
    }

    async fn head(&self, key: &str) -> Result<Head> {
        let fault = self.apply_fault(Request::Head, key).await?;
        let state = self.state.lock();
        let stored = state.objects.get(key).ok_or_else(|| Error::NotFound { path: key.to_owned() })?;
        if stored.is_marker {
            return Err(Error::IsADirectory { path: key.to_owned() });
        }
        let mut object = stored.object();
        if fault == RequestFault::OtherVersion {
            object.version = to_etag(u64::MAX);
        }
        unless_lost(fault, key, Head { object, file_id: stored.file_id, metadata: Vec::new() })
    }

    async fn get(&self, _call: &Call, key: &str, version: &str, wanted: ReadRange) -> Result<Content> {
        let range = wanted.range;
        assert!(!range.is_empty(), "a GET needs a range that is not empty");
        let fault = self.apply_fault(Request::Get, key).await?;
        let stored = self.state.lock().objects.get(key).cloned();
        let stored = stored.ok_or_else(|| Error::NotFound { path: key.to_owned() })?;
        let found = to_etag(stored.version);
        if found != version && fault != RequestFault::ConditionIgnored {
            return Err(Error::VersionChanged { path: key.to_owned() });
        }
        let end = range.end.min(stored.content.len() as u64);
        let mut sent = range.start.min(end)..end;
        if fault == RequestFault::WrongRange {
            sent.end = sent.start + (sent.end - sent.start) / 2;
        }
        let mut content = stored.content.slice(sent.start as usize..sent.end as usize);
        let has_digest = match self.emulated {
            EmulatedStore::Amazon => wanted.is_whole && content.len() == stored.content.len(),
            EmulatedStore::Azure => content.len() as u64 <= DIGEST_BYTES_MAX,
        };
        let digest =
            if has_digest { Some(DigestKind::Crc64Nvme.of(std::slice::from_ref(&content)).await) } else { None };
        if fault == RequestFault::Damaged && !content.is_empty() {
            let mut bytes = content.to_vec();
            let at = bytes.len() / 2;
            bytes[at] ^= 1 << (at % 8);
            content = bytes.into();
            let count = if has_digest { &self.damage_counts.with_digest } else { &self.damage_counts.without_digest };
            count.fetch_add(1, Relaxed);
        }
        let mut chunks: Vec<_> = content.chunks(CHUNK_BYTES).map(|chunk| Ok(content.slice_ref(chunk))).collect();
        let half = chunks.len() / 2;
        match fault {
            RequestFault::Truncated => chunks.truncate(half),
            RequestFault::CutOff => {
                chunks.truncate(half);
                chunks.push(Err(unreachable("the connection was reset, injected by a test")));
            }
            RequestFault::Overlong => chunks.push(Err(unreachable("the connection was reset, injected by a test"))),
            _ => {}
        }
        let version = if fault == RequestFault::OtherVersion { to_etag(u64::MAX) } else { found };
        unless_lost(
            fault,
            key,
            Content { range: sent, version, digest, headers: Default::default(), chunks: stream::iter(chunks).boxed() },
        )
    }

    /// The objects of this bucket have none.
    async fn properties(&self, key: &str, version: &str) -> Result<Properties> {
        let is_current = self.head(key).await?.object.version == version;
        is_current.then(Properties::default).ok_or_else(|| Error::VersionChanged { path: key.to_owned() })
    }

    fn can_split_listings(&self) -> bool {
        self.emulated == EmulatedStore::Amazon
    }

    async fn keys(&self, ask: &ListQuery<'_>) -> Result<Keys> {
        let fault = self.apply_fault(Request::Keys, ask.prefix).await?;
        let start = match ask.from {
            ListStart::Token(token) if token.starts_with(AFTER_EMPTY_PAGE) => start_of_empty_page(token),
            from if self.has_empty_pages => return unless_lost(fault, ask.prefix, empty_page(from)),
            from => from.clone(),
        };
        let mut state = self.state.lock();
        let from = match &start {
            ListStart::First => Bound::Included(ask.prefix),
            ListStart::After(key) | ListStart::Token(key) => Bound::Excluded(key.as_str()),
        };
        let mut keys: Vec<Key> = Vec::new();
        let mut last = None;
        let mut folded = None::<String>;
        let mut next = None;
        let stale = state
            .deleted
            .clone()
            .filter(|(key, _)| fault == RequestFault::StaleKeys && !state.objects.contains_key(key));
        if let Some((key, stored)) = &stale {
            state.objects.insert(key.clone(), stored.clone());
        }
        for (key, stored) in state.objects.range::<str, _>((from, Bound::Unbounded)) {
            let Some(rest) = key.strip_prefix(ask.prefix) else {
                if key.as_str() < ask.prefix { continue } else { break }
            };
            // Skips keys below a common prefix that was already listed, on this page or on the one before the token.
            let is_folded = |prefix: &Option<String>| prefix.as_ref().is_some_and(|prefix| key.starts_with(prefix));
            if is_folded(&folded)
                || matches!(&start, ListStart::Token(token) if token.ends_with('/') && key.starts_with(token))
            {
                continue;
            }
            if keys.len() == ask.count_max {
                next = last;
                break;
            }
            let prefix = rest.split_once('/').filter(|_| ask.is_delimited);
            let (name, object) = match prefix {
                Some((first, _)) => (format!("{}{first}/", ask.prefix), None),
                None if stored.is_marker => (format!("{key}/"), Some(stored.object())),
                None => (key.clone(), Some(stored.object())),
            };
            folded = object.is_none().then(|| name.clone());
            last = Some(if stored.is_marker { key.clone() } else { name.clone() });
            keys.push(Key { name: Ok(name), object });
        }
        if let Some((key, _)) = &stale {
            state.objects.remove(key);
        }
        unless_lost(fault, ask.prefix, Keys { keys, next })
    }

    async fn put(
        &self,
        key: &str,
        content: Vec<Bytes>,
        &NewObject { file_id, .. }: &NewObject,
        condition: &Condition,
    ) -> Result<String> {
        let fault = self.apply_fault(Request::Put, key).await?;
        let mut state = self.state.lock();
        state.compare(key, condition)?;
        self.drop_other_uploads(&mut state, key);
        unless_lost(fault, key, state.put(key, concat_chunks(&content), Some(file_id)))
    }

    async fn put_marker(&self, key: &str) -> Result<()> {
        let fault = self.apply_fault(Request::PutMarker, key).await?;
        let mut state = self.state.lock();
        let at = self.stored_key(key);
        state.put(at, Bytes::new(), None);
        state.objects.get_mut(at).expect("the marker was just inserted").is_marker = at != key;
        unless_lost(fault, key, ())
    }

    async fn delete(&self, key: &str, version: Option<&str>) -> Result<()> {
        let fault = self.apply_fault(Request::Delete, key).await?;
        let mut state = self.state.lock();
        let stored_key = self.stored_key(key);
        if stored_key != key && !state.objects.get(stored_key).is_some_and(|stored| stored.is_marker) {
            return unless_lost(fault, key, ());
        }
        let key = stored_key;
        let found = state.objects.get(key).map(|stored| to_etag(stored.version));
        if found.is_some() && version.is_some() && version != found.as_deref() {
            return Err(Error::Conflict { path: key.to_owned(), reason: "another write replaced the object".into() });
        }
        state.deleted = state.objects.remove_entry(key).or(state.deleted.take());
        unless_lost(fault, key, ())
    }

    async fn delete_seen(&self, key: &str, version: &str) -> Result<()> {
        self.delete(key, (!self.ignores_conditions).then_some(version)).await
    }

    async fn copy(&self, from: &str, object: &Object, to: &str, condition: &Condition) -> Result<Object> {
        let fault = self.apply_fault(Request::Copy, from).await?;
        let mut state = self.state.lock();
        let source = state.objects.get(from).cloned().ok_or_else(|| Error::NotFound { path: from.to_owned() })?;
        if to_etag(source.version) != object.version {
            return Err(Error::VersionChanged { path: from.to_owned() });
        }
        state.compare(to, if self.ignores_conditions { &Condition::Any } else { condition })?;
        state.put(to, source.content, source.file_id);
        unless_lost(fault, from, state.objects[to].object())
    }

    async fn copy_parts(&self, from: &str, object: &Object, to: &str, upload_id: &str) -> Result<Vec<Part>> {
        let fault = self.apply_fault(Request::Copy, from).await?;
        let source = self.state.lock().objects.get(from).cloned();
        let source = source.ok_or_else(|| Error::NotFound { path: from.to_owned() })?;
        if to_etag(source.version) != object.version {
            return Err(Error::VersionChanged { path: from.to_owned() });
        }
        let content = unless_lost(fault, from, source.content)?;
        let half = content.len() / 2;
        let first = self.store_part(to, upload_id, 1, vec![content.slice(..half)]).await?;
        Ok(vec![first, self.store_part(to, upload_id, 2, vec![content.slice(half..)]).await?])
    }

    fn copies_ranges(&self) -> bool {
        self.rules().copies_parts
    }

    /// Ignores the version, as some stores do.
    async fn copy_part(
        &self,
        from: &str,
        _: &Object,
        to: &str,
        upload_id: &str,
        number: u32,
        range: std::ops::Range<u64>,
    ) -> Result<Part> {
        let fault = self.apply_fault(Request::Copy, from).await?;
        let content = self.state.lock().objects.get(from).map(|source| source.content.clone());
        let content = content.filter(|content| content.len() as u64 >= range.end);
        let content =
            unless_lost(fault, from, content.ok_or_else(|| Error::VersionChanged { path: from.to_owned() })?)?;
        self.store_part(to, upload_id, number, vec![content.slice(range.start as usize..range.end as usize)]).await
    }

    async fn begin_upload(&self, key: &str, &NewObject { file_id, .. }: &NewObject) -> Result<String> {
        let fault = self.apply_fault(Request::BeginUpload, key).await?;
        let mut state = self.state.lock();
        state.serial += 1;
        let id = state.serial;
        state.uploads.insert(id, PendingUpload { key: key.to_owned(), file_id: Some(file_id), parts: BTreeMap::new() });
        unless_lost(fault, key, id.to_string())
    }

    async fn put_part(
        &self,
        key: &str,
        upload_id: &str,
        number: u32,
        content: Vec<Bytes>,
        _: &NewObject,
    ) -> Result<Part> {
        self.store_part(key, upload_id, number, content).await
    }

    async fn complete_upload(
        &self,
        key: &str,
        upload_id: &str,
        parts: &[Part],
        &NewObject { file_id, .. }: &NewObject,
        condition: &Condition,
    ) -> Result<String> {
        let fault = self.apply_fault(Request::CompleteUpload, key).await?;
        let mut state = self.state.lock();
        let id: Option<u64> = upload_id.parse().ok();
        let lost = || Error::StagedLost {
            path: key.to_owned(),
            file_id: file_id.to_string(),
            reason: "the upload was aborted or completed".into(),
        };
        state.compare(key, condition)?;
        let upload = id.and_then(|id| state.uploads.get(&id));
        let Some(upload) = upload.filter(|upload| parts.iter().all(|part| upload.parts.contains_key(&part.number)))
        else {
            let others = state.objects.get(key).is_some_and(|stored| stored.file_id != Some(file_id));
            let reason = "another write has ended this one".to_owned();
            let is_conflict = others && self.emulated == EmulatedStore::Azure;
            return Err(if is_conflict { Error::Conflict { path: key.to_owned(), reason } } else { lost() });
        };
        let owner = upload.file_id.unwrap_or(file_id);
        assert_eq!((upload.key.as_str(), owner), (key, file_id), "an upload belongs to one file");
        let upload = id.and_then(|id| state.uploads.remove(&id)).ok_or_else(lost)?;
        let content: Vec<Bytes> = parts.iter().map(|part| upload.parts[&part.number].clone()).collect();
        self.drop_other_uploads(&mut state, key);
        unless_lost(fault, key, state.put(key, concat_chunks(&content), Some(file_id)))
    }

    async fn abort_upload(&self, key: &str, upload_id: &str) -> Result<()> {
        let fault = self.apply_fault(Request::AbortUpload, key).await?;
        if let (Ok(id), EmulatedStore::Amazon) = (upload_id.parse(), self.emulated) {
            self.state.lock().uploads.remove(&id);
        }
        unless_lost(fault, key, ())
    }

    async fn uploads(&self, prefix: &str, from: Option<&UploadsStart>) -> Result<Uploads> {
        let fault = self.apply_fault(Request::Uploads, prefix).await?;
        if self.emulated == EmulatedStore::Azure {
            return unless_lost(fault, prefix, Uploads::default());
        }
        let after: u64 = from.and_then(|from| from.id.parse().ok()).unwrap_or(0);
        let state = self.state.lock();
        let mut found = state.uploads.range(after + 1..).filter(|(_, upload)| upload.key.starts_with(prefix));
        let uploads: Vec<Upload> = (&mut found)
            .take(UPLOADS_PAGE)
            .map(|(id, upload)| Upload {
                key: Some(upload.key.clone()),
                id: id.to_string(),
                file_id: None,
                begun_ms: 0,
            })
            .collect();
        let next = found.next().and(uploads.last());
        let next = next.map(|last| UploadsStart { key: last.key.clone().unwrap_or_default(), id: last.id.clone() });
        unless_lost(fault, prefix, Uploads { uploads, next })
    }
}
