//! The requests that each object store implements. Files, directories, sorted listings, staged writes and renames are
//! built on them once for all stores.
//!
//! Keys are complete: they contain the mounted prefix, and errors name them. The version of an object is a text that
//! the store returns and accepts in preconditions, such as an ETag or a generation. Different content has different
//! versions.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::HeaderMap;

use super::{
    digest::Digest,
    metadata::MetadataHeaders,
    properties::{NewObject, Properties, TagSet},
};
use citius_store_http::{DOT_SEGMENTS, has_dot_segments};
use citius_understore::{
    COPY, Call, Condition, ConditionCheck, ConditionalRequest, ConditionalWrite, Error, EventQueue, FileId,
    ObjectMetadata, Part, Piece, Result,
};

/// Length, version and time of an object.
#[derive(Debug, Clone)]
pub struct Object {
    /// Length in bytes.
    pub len: u64,
    /// Empty if the store sends none.
    pub version: String,
    /// Time of the last change in milliseconds since 1970; zero if the store records none.
    pub mtime_ms: i64,
    /// The object's properties, if the response included them. They save [`Protocol::copy`] a request.
    pub properties: Option<Properties>,
}

/// The answer to a HEAD request: an object, and the id of the Citius write that created it.
#[derive(Debug, Clone)]
pub struct Head {
    /// Length, version and time.
    pub object: Object,
    /// The id in the object's metadata; `None` if another program wrote the object.
    pub file_id: Option<FileId>,
    /// Its metadata, without the values of tags.
    pub metadata: ObjectMetadata,
}

/// A range of an object to read.
#[derive(Debug, Clone)]
pub struct ReadRange {
    /// Bytes to read.
    pub range: Range<u64>,
    /// Whether the range is the whole object.
    pub is_whole: bool,
}

/// Content of an object, from the start of the requested range.
pub struct Content {
    /// The range that the store says it sends.
    pub range: Range<u64>,
    /// The version of the object.
    pub version: String,
    /// The checksum of exactly this range, if the store sent one.
    pub digest: Option<Digest>,
    /// The headers of the answer, which have the object's metadata.
    pub headers: HeaderMap,
    /// The content in pieces.
    pub chunks: BoxStream<'static, Result<Bytes>>,
}

/// A key or common prefix in a listing.
#[derive(Debug)]
pub struct Key {
    /// The decoded name. If the key is not UTF-8, the error has it with replacement characters.
    pub name: std::result::Result<String, String>,
    /// `None` for a common prefix.
    pub object: Option<Object>,
}

/// The start of a page of keys.
#[derive(Debug, Clone)]
pub enum ListStart {
    /// The first key.
    First,
    /// The first key behind this one.
    After(String),
    /// The token that the previous page ended with.
    Token(String),
}

/// A request for a page of keys.
#[derive(Debug)]
pub struct ListQuery<'a> {
    /// Beginning of all keys.
    pub prefix: &'a str,
    /// Whether keys with a slash behind the prefix are grouped into common prefixes.
    pub is_delimited: bool,
    /// Largest number of keys to return.
    pub count_max: usize,
    /// Start of the page.
    pub from: &'a ListStart,
}

/// A page of keys, in the store's order.
#[derive(Debug)]
pub struct Keys {
    /// Keys and common prefixes.
    pub keys: Vec<Key>,
    /// Token of the next page; `None` on the last one. A page without keys may have one too.
    pub next: Option<String>,
}

/// A multipart upload in progress.
#[derive(Debug)]
pub struct Upload {
    /// `None` if the key is not UTF-8.
    pub key: Option<String>,
    /// The store's id of the upload.
    pub id: String,
    /// The Citius write that the upload belongs to, if the upload id or the store tells.
    pub file_id: Option<FileId>,
    /// Start of the upload in milliseconds since 1970.
    pub begun_ms: i64,
}

/// A page of uploads in progress.
#[derive(Debug, Default)]
pub struct Uploads {
    /// Uploads on this page.
    pub uploads: Vec<Upload>,
    /// Start of the next page; `None` on the last one.
    pub next: Option<UploadsStart>,
}

/// The start of a page of uploads.
#[derive(Debug, Clone)]
pub struct UploadsStart {
    /// The last key of the previous page.
    pub key: String,
    /// The last upload id of the previous page.
    pub id: String,
}

/// The way to make sure that an upload of unknown outcome cannot be completed later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UploadFencing {
    /// An aborted upload can never be completed.
    Abort,
    /// The store cannot cancel an upload without side effects for readers or other writers of the key. So, as with a
    /// PUT, no request to complete the upload is sent after a deadline. Once that has passed, an abort removes whatever
    /// can be removed.
    Deadline,
}

/// The key of the object that marks a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirectoryMarker {
    /// `dir/`: the directory's key with its slash, which is also among the keys under its prefix.
    WithSlash,
    /// `dir`: the key without the slash, with metadata that marks it as a directory. [`Protocol::head`] reports it as a
    /// directory. Callers of `Protocol` still refer to the marker as `dir/`, but listings return it where `dir` sorts.
    WithoutSlash,
}

/// Limits and guarantees of an object store.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// Largest length of a key.
    pub key_bytes_max: usize,
    /// Whether the store reads a backslash in a key as a slash.
    pub changes_backslashes: bool,
    /// Whether the store drops the dots before a slash and at the end of a key.
    pub drops_final_dots: bool,
    /// Largest write that is sent as a single PUT.
    pub small_bytes_max: u64,
    /// Length of the first parts of an upload. Parts grow if a file would otherwise have too many.
    pub part_bytes: u64,
    /// Largest length of a part.
    pub part_bytes_max: u64,
    /// Whether all parts of an upload but the last must have one length, as at Cloudflare R2.
    pub has_equal_parts: bool,
    /// Largest object, if that is less than all parts could hold.
    pub file_bytes_max: Option<u64>,
    /// Keys that one request may delete.
    pub delete_keys_max: usize,
    /// How a PUT checks that no object exists at its key.
    pub create: ConditionalWrite,
    /// How a PUT checks that it replaces a given version.
    pub replace: ConditionalWrite,
    /// How preconditions on the completion of an upload are checked.
    pub complete: ConditionalWrite,
    /// How a later completion of an upload is prevented.
    pub upload_fencing: UploadFencing,
    /// The key of directory markers.
    pub directory_marker: DirectoryMarker,
    /// Whether the store can copy parts of an upload from existing objects: [`Protocol::copy_parts`].
    pub copies_parts: bool,
    /// Whether the store itself removes parts that never became an object, so that no garbage collection is needed.
    pub expires_uploads: bool,
    /// Whether answers, listings included, show all changes that the store has acknowledged.
    pub is_consistent: bool,
}

impl Rules {
    /// Refuses a key that the store would refuse, truncate or change into another. Errors call it `shown`.
    pub(super) fn check_storable(&self, key: &str, shown: &str) -> Result<()> {
        // The segments `.` and `..` are left to `Protocol::check_key`, because a listing can show them.
        let ends_in_dot = |name: &str| name.ends_with('.') && !matches!(name, "." | "..");
        if key.len() > self.key_bytes_max {
            let reason = format!("the key, with the mounted prefix, is longer than {} bytes", self.key_bytes_max);
            return Err(Error::NameTooLong { path: shown.to_owned(), reason });
        }
        let reason = if self.changes_backslashes && key.contains('\\') {
            "the store would take its backslash for a slash, and reach another file".to_owned()
        } else if self.drops_final_dots && key.split('/').any(ends_in_dot) {
            "the store would drop the dot at the end of a name, and reach another file".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::InvalidName { path: shown.to_owned(), reason })
    }
}

/// The error of [`Protocol::set_tags`] for a store without tags.
pub(crate) fn no_tags(endpoint: &str) -> Error {
    Error::NotSupported { store: endpoint.to_owned(), operation: "keep the tags of objects" }
}

/// The error of [`Protocol::head_version`] for a store without version ids.
pub(crate) fn no_version_ids(endpoint: &str) -> Error {
    Error::NotSupported { store: endpoint.to_owned(), operation: "read a version by its id" }
}

/// The requests of an object store. They are retried inside, so errors are final.
#[async_trait]
pub trait Protocol: Send + Sync {
    /// The name of the server in error messages.
    fn endpoint(&self) -> &str;

    /// Limits and guarantees of the store.
    fn rules(&self) -> Rules;

    /// Checks address, credentials, bucket and permissions by listing keys under a prefix.
    async fn check(&self, prefix: &str) -> Result<()>;

    /// Whether test requests are needed to find out which preconditions the store enforces. If not, it treats the
    /// preconditions of copies in the way that [`Rules`] states for PUTs.
    fn needs_probes(&self) -> bool {
        false
    }

    /// Finds out once whether the store checks the condition of a kind of request. The keys of the probe's own objects
    /// begin with `prefix`.
    async fn probe(&self, request: ConditionalRequest, prefix: &str) -> Result<ConditionCheck> {
        let _ = (request, prefix);
        Ok(ConditionCheck::Unknown)
    }

    /// Refuses a key that no URL can name. As a rule, that is one with `.` or `..` between slashes.
    fn check_key(&self, key: &str) -> Result<()> {
        match has_dot_segments(key) {
            true => Err(Error::InvalidName { path: key.to_owned(), reason: DOT_SEGMENTS.to_owned() }),
            false => Ok(()),
        }
    }

    /// The object at a key.
    ///
    /// # Errors
    /// `NotFound` if no object exists, `IsADirectory` if it is a directory marker.
    async fn head(&self, key: &str) -> Result<Head>;

    /// The version of an object that has this id in a bucket with versioning. [`Protocol::get`] can read it.
    ///
    /// # Errors
    /// `NotFound` if there is no such version, `NotSupported` if the store has no such ids.
    async fn head_version(&self, key: &str, id: &str) -> Result<Head> {
        let _ = (key, id);
        Err(no_version_ids(self.endpoint()))
    }

    /// Reads content of a version, as a request of `call`.
    ///
    /// # Errors
    /// `VersionChanged` if the object has another version.
    async fn get(&self, call: &Call, key: &str, version: &str, wanted: ReadRange) -> Result<Content>;

    /// The properties of a version, to give them to a copy.
    ///
    /// # Errors
    /// `VersionChanged` if the object has another version.
    async fn properties(&self, key: &str, version: &str) -> Result<Properties>;

    /// The headers of the metadata of objects; `None` if the store keeps none.
    fn metadata_headers(&self) -> Option<&'static MetadataHeaders> {
        None
    }

    /// The tags of an object; `None` if the store has no tags, or does not show them to these keys.
    async fn tags(&self, key: &str) -> Result<Option<TagSet>> {
        let _ = key;
        Ok(None)
    }

    /// Replaces the tags of an object.
    ///
    /// # Errors
    /// `NotSupported` if the store has no tags.
    async fn set_tags(&self, key: &str, tags: &TagSet) -> Result<()> {
        let _ = (key, tags);
        Err(no_tags(self.endpoint()))
    }

    /// Whether each page of a listing continues the order of the one before it, as far as the answers so far show.
    fn lists_in_order(&self) -> bool {
        true
    }

    /// Whether a listing without a delimiter needs a prefix that ends in a slash, and fails with `NotSupported` otherwise.
    fn lists_only_directories(&self) -> bool {
        false
    }

    /// Whether the store lists in byte order from any [`ListStart::After`], as far as the answers so far show. Large
    /// listings are then requested in parallel.
    fn can_split_listings(&self) -> bool {
        false
    }

    /// Whether a directory can exist without any key, as far as the answers so far show. [`Protocol::delete`] of the
    /// key of its marker removes such a directory.
    fn has_empty_folders(&self) -> bool {
        false
    }

    /// Whether a common prefix stays listed for minutes after its last key is deleted, unless the key of its marker is
    /// deleted too. SeaweedFS 4.48 does that.
    fn keeps_emptied_prefixes(&self) -> bool {
        false
    }

    /// Whether a listing may show a common prefix whose keys are all deleted, as far as the answers so far show.
    fn lists_deleted_prefixes(&self) -> bool {
        false
    }

    /// Lists a page of keys.
    async fn keys(&self, listing: &ListQuery<'_>) -> Result<Keys>;

    /// Puts a whole object, and returns its version.
    ///
    /// # Errors
    /// `AlreadyExists` or `Conflict` if the condition does not hold, as far as [`Rules`] promises an atomic check.
    async fn put(&self, key: &str, content: Vec<Bytes>, new: &NewObject, condition: &Condition) -> Result<String>;

    /// Like [`Protocol::put`], with the content of a version of the object `from`, which the store copies with one
    /// request. The new object gets the tags of `from`, unless it has its own. Returns `None` if the store has no such
    /// request or has refused it for certain, for whatever reason.
    async fn put_from(
        &self,
        key: &str,
        from: &str,
        source: &Object,
        new: &NewObject,
        condition: &Condition,
    ) -> Result<Option<String>> {
        let _ = (key, from, source, new, condition);
        Ok(None)
    }

    /// As [`citius_understore::Bucket::encryption_setting`].
    fn encryption_setting(&self) -> Option<&'static str> {
        None
    }

    /// Returns the encryption that the store has reported when it accepted this write, a moment ago.
    fn take_encryption(&self, write: FileId) -> Option<Properties> {
        let _ = write;
        None
    }

    /// Puts an empty object that marks a directory. `key` ends in a slash. A store that cannot hold such a key gets a
    /// hidden object in the directory.
    async fn put_marker(&self, key: &str) -> Result<()>;

    /// Whether the store is known to check the condition of [`Protocol::put_new_marker`].
    fn checks_markers(&self) -> bool {
        false
    }

    /// Like [`Protocol::put_marker`], but does not overwrite an existing object if the store
    /// [enforces](Protocol::checks_markers) that precondition. Returns `false` if the name is taken, but possibly by an
    /// earlier attempt of this call whose answer was lost.
    ///
    /// # Errors
    /// `AlreadyExists` if it was taken before this call.
    async fn put_new_marker(&self, key: &str) -> Result<bool> {
        self.put_marker(key).await.map(|()| true)
    }

    /// Deletes a key if it has this version. A missing key is no error. If the store cannot compare versions, the
    /// version is checked just before.
    ///
    /// # Errors
    /// `Conflict` if the object has another version.
    async fn delete(&self, key: &str, version: Option<&str>) -> Result<()>;

    /// Deletes a key that the caller has just seen with this version. Unlike [`Protocol::delete`], it sends no extra
    /// request to check the version. The version is only a precondition, for stores that enforce one, so that a delayed
    /// request cannot delete a newer object.
    ///
    /// # Errors
    /// `Conflict` if the store has found another version.
    async fn delete_seen(&self, key: &str, version: &str) -> Result<()> {
        self.delete(key, (self.rules().replace == ConditionalWrite::Atomic).then_some(version)).await
    }

    /// Deletes keys with their versions like [`Protocol::delete_seen`], at most [`Rules::delete_keys_max`] with one
    /// request.
    async fn delete_all_seen(&self, objects: &[(String, String)]) -> Result<()> {
        for (key, version) in objects {
            self.delete_seen(key, version).await?;
        }
        Ok(())
    }

    /// Deletes keys like [`Protocol::delete`], at most [`Rules::delete_keys_max`] with one request. Returns `false` if
    /// the store is not known to compare their versions; they must then be deleted one by one.
    async fn try_delete_all(&self, objects: &[(String, String)]) -> Result<bool> {
        let _ = objects;
        Ok(false)
    }

    /// Fails if the store could not hold a copy of the object at `to`, even though that key is not too long by itself.
    async fn check_copy(&self, from: &str, to: &str) -> Result<()> {
        let _ = (from, to);
        Ok(())
    }

    /// Copies an object with its properties if it still has the given version, and checks the copy. A consistent store
    /// returns the version that this call has made, never a later one.
    ///
    /// # Errors
    /// `VersionChanged` if the source has another version. `AlreadyExists` or `Conflict` if the condition on the target
    /// does not hold, as far as the store checks it. `Conflict` also if only the object at the target can show whether
    /// the copy was made.
    async fn copy(&self, from: &str, object: &Object, to: &str, condition: &Condition) -> Result<Object>;

    /// Renames an object in one step if it still has the given version, which it keeps. Returns `false` if the store
    /// cannot.
    ///
    /// # Errors
    /// As [`Protocol::copy`].
    async fn rename(&self, from: &str, object: &Object, to: &str, condition: &Condition) -> Result<bool> {
        let _ = (from, object, to, condition);
        Ok(false)
    }

    /// Whether [`Protocol::prepare_append`] is worth a try.
    fn appends(&self) -> bool {
        false
    }

    /// Returns the headers with which the store can add `content` to this version of an object, or `None` if it cannot.
    /// An append changes no metadata, so the object must have the `properties` already.
    ///
    /// # Errors
    /// `VersionChanged` or `NotFound` if the key no longer has this version.
    async fn prepare_append(
        &self,
        key: &str,
        object: &Object,
        content: &[Bytes],
        properties: &Properties,
    ) -> Result<Option<Properties>> {
        let _ = (key, object, content, properties);
        Ok(None)
    }

    /// Adds `content` to an object if it still has the given version, and returns its new version.
    ///
    /// # Errors
    /// One that [refuses the publication](Error::refuses_publication) only if no request can have had an effect.
    async fn append(&self, key: &str, object: &Object, content: Vec<Bytes>, headers: &Properties) -> Result<String> {
        let _ = (key, object, content, headers);
        Err(Error::NotSupported { store: self.endpoint().to_owned(), operation: "append" }.unpublished_if(true))
    }

    /// Starts a multipart upload, and returns its id.
    async fn begin_upload(&self, key: &str, new: &NewObject) -> Result<String>;

    /// Sends one part. A part that is sent again replaces itself.
    async fn put_part(
        &self,
        key: &str,
        upload_id: &str,
        number: u32,
        content: Vec<Bytes>,
        new: &NewObject,
    ) -> Result<Part>;

    /// The same for bytes that may not be verified yet. A store that checks their CRC can leave that out.
    async fn put_pieces(
        &self,
        key: &str,
        upload_id: &str,
        number: u32,
        content: &[Piece],
        new: &NewObject,
    ) -> Result<Part> {
        self.put_part(key, upload_id, number, Piece::verify_all(content)?, new).await
    }

    /// Whether a part may be sent again although the store has taken it, or is still receiving it.
    fn takes_parts_twice(&self) -> bool {
        false
    }

    /// Fills an upload with a copy of an object if that still has the given version, and returns the parts.
    ///
    /// # Errors
    /// `VersionChanged` if the source has another version, `NotSupported` if the store cannot copy parts.
    async fn copy_parts(&self, from: &str, object: &Object, to: &str, upload_id: &str) -> Result<Vec<Part>> {
        let _ = (from, object, to, upload_id);
        Err(Error::NotSupported { store: self.endpoint().to_owned(), operation: COPY })
    }

    /// Whether [`Protocol::copy_part`] is worth a try.
    fn copies_ranges(&self) -> bool {
        false
    }

    /// Copies a range of an object as one part of an upload. Some stores ignore the source's version, and copy whatever
    /// the key holds at that moment.
    ///
    /// # Errors
    /// As [`Protocol::copy_parts`].
    async fn copy_part(
        &self,
        from: &str,
        object: &Object,
        to: &str,
        upload_id: &str,
        number: u32,
        range: Range<u64>,
    ) -> Result<Part> {
        let _ = (from, object, to, upload_id, number, range);
        Err(Error::NotSupported { store: self.endpoint().to_owned(), operation: COPY })
    }

    /// Combines the parts of an upload into an object, and returns its version.
    ///
    /// # Errors
    /// `StagedLost` if the upload no longer exists, `AlreadyExists` or `Conflict` if the condition does not hold.
    async fn complete_upload(
        &self,
        key: &str,
        upload_id: &str,
        parts: &[Part],
        new: &NewObject,
        condition: &Condition,
    ) -> Result<String>;

    /// Ends an upload without creating an object. A missing upload is no error. With [`UploadFencing::Abort`] the
    /// upload can never be completed afterwards.
    async fn abort_upload(&self, key: &str, upload_id: &str) -> Result<()>;

    /// Lists a page of uploads in progress whose keys begin with `prefix`.
    async fn uploads(&self, prefix: &str, from: Option<&UploadsStart>) -> Result<Uploads>;

    /// The queue with the bucket's change events, if the mount names one.
    fn event_queue(&self) -> Option<&dyn EventQueue> {
        None
    }
}
