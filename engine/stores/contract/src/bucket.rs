//! The calls that only object stores have: the metadata of objects, and a hidden tree with the attributes of
//! directories.
//!
//! ```text
//!  PREFIX/d/file                                         a user's object
//!  PREFIX/.citius-attributes/d/.citius-attributes        the index: the attributes of the entries of d
//! ```
//! The tree is kept apart from the users' objects, because query engines read every object in a table's directory.
//! Clients cannot address it. A mount without a tree of its own uses the tree of a parent prefix, so that a part of a
//! bucket keeps its attributes when it is mounted by itself, and a mount uses the trees of the mounts inside it.
//! The under-store adapter treats the tree's objects as
//! opaque bytes.

use async_trait::async_trait;
use bytes::Bytes;
use citius_wire::Label;

use crate::{Result, Stat, StorePath, VersionToken};

/// The name of the hidden directory in a bucket where Citius stores file attributes. All names that begin with it are
/// reserved.
pub const ATTRIBUTES_TREE: &str = ".citius-attributes";
/// The maximum size of the hidden object that stores the attributes of one directory's entries. It is enough for more
/// than a million entries.
pub const ATTRIBUTES_BYTES_MAX: u64 = 256 << 20;
/// The standard headers that stores keep with an object.
pub const CONTENT_HEADERS: [&str; 6] =
    ["content-type", "content-encoding", "content-language", "content-disposition", "cache-control", "expires"];
/// The prefix of user metadata names. Citius uses S3's prefix for every kind of object store.
pub const USER_METADATA_PREFIX: &str = "x-amz-meta-";
/// The metadata name under which an object's tags are passed. The value has the form of a URL query string.
pub const TAGS: &str = "tags";
/// A name in the metadata of a copy. It says that this metadata has all that the copy is to get but for tags, including
/// the storage settings, so that the source need not be asked for its properties.
pub const DESCRIBES_COPY: &str = "describes-copy";
/// The content type of an object that was given none.
pub const CONTENT_TYPE_DEFAULT: &str = "application/octet-stream";

/// The content type that the extension of a name suggests, unless that is the default.
pub fn content_type_of(name: &str) -> Option<&'static str> {
    mime_guess::from_path(name).first_raw().filter(|content_type| *content_type != CONTENT_TYPE_DEFAULT)
}

/// An object's metadata as name-value pairs: [`CONTENT_HEADERS`], user metadata and [`TAGS`]. The default content type
/// is left out.
pub type ObjectMetadata = Vec<(String, String)>;

/// The directories that have an *attribute object*: a hidden object with the attributes of the directory's entries.
#[derive(Debug, Clone, Default)]
pub struct AttributeListing {
    /// Each directory, with the metadata of its attribute object.
    pub directories: Vec<(StorePath, Stat)>,
    /// Whether the listing is complete, so that no other directory has an attribute object.
    pub is_complete: bool,
    /// The reason why the tree of an outer prefix is not used although it exists: the keys may not read it.
    pub outer_refusal: Option<String>,
}

/// The content of the hidden object that stores the attributes of one directory's entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttributeObject {
    /// The bytes of the object.
    pub content: Bytes,
    /// The version of the object.
    pub token: VersionToken,
}

/// The calls that only an object store has; see [`UnderStore::bucket`](crate::UnderStore::bucket).
#[async_trait]
pub trait Bucket: Send + Sync {
    /// Whether [`Staged::append_copy`](crate::Staged::append_copy) copies ranges on the server side, judging by the
    /// store's responses so far.
    fn copies_ranges(&self) -> bool;

    /// The size of the parts of an upload of unknown length, until it is huge.
    fn part_bytes(&self) -> u32;

    /// Whether the store takes parts [from any process](crate::Staged::put_part), and is not known to refuse an object of
    /// parts with these lengths. The caller sees to it that only the last is shorter than 5 MiB.
    fn joins_parts(&self, lengths: &[u64]) -> bool;

    /// Whether [`UnderStore::mkdir_missing`](crate::UnderStore::mkdir_missing) is known never to overwrite an object,
    /// even if the path turns out to exist.
    fn checks_new_directories(&self) -> bool;

    /// Gives an existing directory a marker object, unless it has one.
    async fn keep_directory(&self, dir: &StorePath) -> Result<()>;

    /// Deletes the key `dir/` of a directory that has entries, if the store's markers are such keys.
    async fn delete_marker(&self, dir: &StorePath) -> Result<()>;

    /// Deletes the file with this version, or else an empty directory. Unlike
    /// [`UnderStore::delete_seen`](crate::UnderStore::delete_seen), this writes no marker for the parent, which may
    /// therefore vanish.
    async fn delete_key(&self, path: &StorePath, version: Option<&VersionToken>) -> Result<()>;

    /// Removes what some servers keep of a prefix after its last key is gone. The caller has just found it missing.
    async fn forget_prefix(&self, dir: &StorePath) -> Result<()>;

    /// Like [`UnderStore::stat`](crate::UnderStore::stat), for a path that is as likely to be a directory as a file.
    /// It asks for both at once, which costs two requests and one round trip.
    async fn stat_both_ways(&self, path: &StorePath) -> Result<Stat>;

    /// The metadata of one version of an object. Tags are included only if the store reports a tag count in its HEAD
    /// response.
    ///
    /// Cost: one request, or none right after a stat of the object. Tags take one more request.
    ///
    /// # Errors
    /// `VersionChanged` if the object has another version.
    async fn metadata(&self, path: &StorePath, token: &VersionToken) -> Result<ObjectMetadata>;

    /// The label of one version of an object, or `None` if it has none. Costs one request, or none right after a stat.
    ///
    /// # Errors
    /// `VersionChanged` if the object has another version.
    async fn label(&self, path: &StorePath, token: &VersionToken) -> Result<Option<Label>>;

    /// The mode that s3fs or GeeseFS has put into the marker of a directory. Costs one request.
    async fn mode_of_marker(&self, dir: &StorePath) -> Result<Option<u32>>;

    /// Whether a stat has just seen the metadata of this version, so that [`Self::label`] needs no request.
    fn has_seen_label(&self, path: &StorePath, token: &VersionToken) -> bool;

    /// Whether objects can get the storage setting of this name, such as an encryption or a storage class.
    fn has_storage_setting(&self, name: &str) -> bool;

    /// The storage setting with which the mount asks for the encryption of new objects, if it does.
    fn encryption_setting(&self) -> Option<&'static str>;

    /// Looks up a version of an object by the id that a bucket with versioning has given it. The token in the result
    /// is good only for reads. Costs one request.
    ///
    /// # Errors
    /// `NotFound` if there is no such version, `NotSupported` if the store has no such ids.
    async fn stat_version(&self, path: &StorePath, id: &str) -> Result<(Stat, ObjectMetadata)>;

    /// The tags of an object as a query string; `None` if the store does not support tags, or the credentials may not
    /// read them.
    async fn tags(&self, path: &StorePath) -> Result<Option<String>>;

    /// Replaces the tags of an object, without changing the object's version.
    ///
    /// # Errors
    /// `NotSupported` if the store does not support tags.
    async fn set_tags(&self, path: &StorePath, tags: &str) -> Result<()>;

    /// Names the directories that are also mounted by themselves. If such a mount has made a tree of its own, the next
    /// listing finds it, and that tree is used for all directories in it. Each costs a request for each listing.
    fn set_inner_mounts(&self, directories: Vec<StorePath>);

    /// Whether the key of a directory's attribute object is short enough for the store. Costs no request.
    fn can_have_attributes(&self, directory: &StorePath) -> bool;

    /// Lists the directories at and below `top` whose entries have attributes stored in hidden objects. Makes at most
    /// `pages_max` sequential requests. The result is empty if the credentials may list the mount but not these
    /// objects.
    async fn list_attributes(&self, top: &StorePath, pages_max: usize) -> Result<AttributeListing>;

    /// Reads the hidden object with the attributes of a directory's entries. `listed` is the object's metadata from an
    /// earlier listing; if it is still current, one request is saved.
    async fn read_attributes(&self, directory: &StorePath, listed: Option<&Stat>) -> Result<Option<AttributeObject>>;

    /// The version of a directory's attribute object, which need not be readable. Costs one request.
    async fn find_attributes(&self, directory: &StorePath) -> Result<Option<VersionToken>>;

    /// Reads the attributes of the directories above the mounted prefix. They exist only if this mount shares the
    /// hidden attribute tree of a parent prefix. Returns one pair per directory, from the top down: the name of its
    /// child on the way to the mount, and the content of its attribute object.
    async fn read_outer_attributes(&self) -> Result<Vec<(String, Bytes)>>;

    /// Writes the hidden object with the attributes of a directory's entries. `replaces` is the version that the object
    /// must have now, or `None` if it must not exist yet.
    ///
    /// # Errors
    /// `AlreadyExists` or `Conflict` if something else is there, `TooLarge` beyond [`ATTRIBUTES_BYTES_MAX`].
    async fn write_attributes(
        &self,
        directory: &StorePath,
        content: Bytes,
        replaces: Option<&VersionToken>,
    ) -> Result<VersionToken>;

    /// Deletes the hidden object with the attributes of a directory's entries, if it still has the version `token`.
    ///
    /// # Errors
    /// `Conflict` if it has another version.
    async fn delete_attributes(&self, directory: &StorePath, token: &VersionToken) -> Result<()>;
}
