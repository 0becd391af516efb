//! The further calls of object stores: the metadata of objects, and a hidden tree with the attributes of directories.
//!
//! ```text
//!  PREFIX/d/file                                         a user's object
//!  PREFIX/.citius-attributes/d/.citius-attributes.json   the attributes of the entries of d
//! ```
//! The tree is apart from the users' objects, because programs read every object in the directory of a table. No path
//! leads into it. A mount without a tree of its own uses that of a prefix above it, so that a part of a bucket keeps
//! its attributes when it is mounted by itself. The store does not look into the objects of the tree.

use async_trait::async_trait;
use bytes::Bytes;

use crate::{Result, Stat, StorePath, VersionToken};

/// The name of the tree of attributes. All names that begin with it are reserved.
pub const ATTRIBUTES_TREE: &str = ".citius-attributes";
/// The largest attribute object, with room for more than a million entries.
pub const ATTRIBUTES_BYTES_MAX: u64 = 256 << 20;
/// The standard headers that stores keep with an object.
pub const CONTENT_HEADERS: [&str; 6] =
    ["content-type", "content-encoding", "content-language", "content-disposition", "cache-control", "expires"];
/// The beginning of the names of user metadata, whatever the store itself calls them.
pub const USER_METADATA_PREFIX: &str = "x-amz-meta-";
/// The name of the tags of an object. Its value is a query string.
pub const TAGS: &str = "tags";
/// The content type of an object that was given none.
pub const CONTENT_TYPE_DEFAULT: &str = "application/octet-stream";

/// Names and values: [`CONTENT_HEADERS`], user metadata and [`TAGS`]. The default content type is left out.
pub type ObjectMetadata = Vec<(String, String)>;

/// The directories that have attribute objects.
#[derive(Debug, Clone, Default)]
pub struct AttributeListing {
    /// Each directory, with the metadata of its attribute object.
    pub directories: Vec<(StorePath, Stat)>,
    /// Whether all other directories have none.
    pub is_complete: bool,
}

/// The content of an attribute object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttributeObject {
    /// Its bytes.
    pub content: Bytes,
    /// Its version.
    pub token: VersionToken,
}

/// The further calls of an object store; see [`UnderStore::bucket`](crate::UnderStore::bucket).
#[async_trait]
pub trait Bucket: Send + Sync {
    /// Whether the store itself copies the ranges of [`Staged::append_copy`](crate::Staged::append_copy), as far as its
    /// answers so far show.
    fn copies_ranges(&self) -> bool;

    /// Whether [`UnderStore::mkdir_missing`](crate::UnderStore::mkdir_missing) is known to replace nothing, even if the
    /// path is not missing after all.
    fn checks_new_directories(&self) -> bool;

    /// The metadata of a version. It has tags only if the store counts them in the answer to a HEAD request.
    ///
    /// Budget: no request right after a stat of the object, otherwise one; and one more for tags.
    ///
    /// # Errors
    /// `VersionChanged` if the object has another version.
    async fn metadata(&self, path: &StorePath, token: &VersionToken) -> Result<ObjectMetadata>;

    /// The tags of an object as a query string; `None` if the store has no tags, or does not show them to these keys.
    async fn tags(&self, path: &StorePath) -> Result<Option<String>>;

    /// Replaces the tags of an object. Its version stays.
    ///
    /// # Errors
    /// `NotSupported` if the store has no tags.
    async fn set_tags(&self, path: &StorePath, tags: &str) -> Result<()>;

    /// Lists the directories at and below `top` that have attribute objects, with at most `pages_max` requests in a
    /// row. Keys that may list the mount, but not the tree, find none.
    async fn list_attributes(&self, top: &StorePath, pages_max: usize) -> Result<AttributeListing>;

    /// Reads the attribute object of a directory. `listed` saves a request if it is still current.
    async fn read_attributes(&self, directory: &StorePath, listed: Option<&Stat>) -> Result<Option<AttributeObject>>;

    /// If the mount uses the tree of a prefix above it: the attribute objects of the directories above the mount, from
    /// the top down, each with the name of the entry that leads to the mount.
    async fn read_outer_attributes(&self) -> Result<Vec<(String, Bytes)>>;

    /// Writes the attribute object of a directory, in the place of the version `replaces` or of nothing.
    ///
    /// # Errors
    /// `AlreadyExists` or `Conflict` if something else is there, `TooLarge` beyond [`ATTRIBUTES_BYTES_MAX`].
    async fn write_attributes(
        &self,
        directory: &StorePath,
        content: Bytes,
        replaces: Option<&VersionToken>,
    ) -> Result<VersionToken>;

    /// Deletes a version of the attribute object of a directory.
    ///
    /// # Errors
    /// `Conflict` if it has another version.
    async fn delete_attributes(&self, directory: &StorePath, token: &VersionToken) -> Result<()>;
}
