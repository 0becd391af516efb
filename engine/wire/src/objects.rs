//! The calls that object protocols need besides those on files: properties, conditions, multipart uploads and access keys.

use crate::acl::Permissions;
use crate::added::Added;
use crate::attributes::Attributes;
use crate::ids::{FileKey, StableId, UploadId};
use crate::secret::Secret;
use rkyv::{Archive, Deserialize, Serialize};

/// The beginning of the names of files that belong to unfinished uploads. Listings of objects leave them out.
pub const UPLOAD_FILE_PREFIX: &str = ".citius-upload-";
/// The rest of the name of a part: two ids and a dash. Clients have temporary files with the same prefix.
const PART_IDS_BYTES: usize = 65;
/// The property of a directory that exists only for the keys below it. Only such a directory is pruned.
pub const IMPLIED_PROPERTY: &str = "implied";
/// The property with the lengths of the parts of a multipart upload, as runs: `8388608*3,100*1`.
pub const PARTS_PROPERTY: &str = "parts";
/// The property with the tags of an object or a bucket, as a query string.
pub const TAGS_PROPERTY: &str = "tags";
/// The highest number of a part, as in S3.
pub const PART_NUMBER_MAX: u16 = 10_000;
/// Uploads in one reply.
pub const UPLOADS_LISTED_MAX: usize = 256;

/// Whether a name is that of a file which holds a part of a multipart upload. The master shows those only to S3
/// endpoints.
pub fn is_part_name(name: &str) -> bool {
    name.strip_prefix(UPLOAD_FILE_PREFIX).is_some_and(|ids| ids.len() == PART_IDS_BYTES)
}

/// Names and values that describe one version of a file, such as its content type, or a directory. New content ends them.
pub type Properties = Vec<(String, String)>;

/// An operation on objects. Those that name no outcome return `Outcome::Done`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum ObjectOperation {
    /// A change that needs only the log.
    Change(ObjectChange),
    /// Deletes a file, but no directory. It fails with `FileBusy` instead of aborting a write, and with `PermissionDenied`
    /// below a symbolic link, as do the next two.
    DeleteFile(String, Expected),
    /// Deletes an empty directory, but no file.
    DeleteDirectory(String),
    /// Deletes an empty directory that has [`IMPLIED_PROPERTY`], and no other property, attributes, pin, quota or TTL.
    /// Fails with `NotEmpty` for any other directory.
    PruneDirectory(String),
    /// Returns [`ObjectOutcome::Properties`] of a directory, without [`IMPLIED_PROPERTY`]. Those of a file come with
    /// its open.
    DirectoryProperties(String),
    /// Returns [`ObjectOutcome::Upload`], with its parts if the flag is set.
    Upload(UploadName, bool),
    /// Returns [`ObjectOutcome::Uploads`] that are open, whose paths begin with this text, and that follow this name.
    OpenUploads(String, UploadName),
    /// Returns [`ObjectOutcome::Uploads`] that have ended a while ago, or have been idle for this many milliseconds.
    ExpiredUploads(u64),
    /// Returns [`ObjectOutcome::Keys`].
    Keys,
    /// Returns as [`ObjectOutcome::Properties`] the metadata that a bucket has for this version of a file, or fails
    /// with `VersionChanged`.
    StoredMetadata(String, FileKey, TagLookup),
    /// Returns as [`ObjectOutcome::Properties`] the metadata for the object that a publication creates, by its key or
    /// that of its attempt. Returns `Outcome::Done` for a copy that keeps the metadata of its source.
    MetadataOfWrite {
        /// The key.
        id: FileKey,
        /// Whether the under-store copies the content.
        is_copy: bool,
    },
}

/// When the tags of an object are read, which takes a request of its own.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum TagLookup {
    /// If the store says that it has some. Not every store does.
    IfCounted,
    /// Always.
    Always,
}

/// A change that is logged as it is.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum ObjectChange {
    /// Replaces the terms of a file that the caller is writing.
    SetTerms(FileKey, WriteTerms),
    /// Sets properties, or removes those without a value.
    SetProperties {
        /// A file or directory.
        path: String,
        /// Its present version, or the change fails with `VersionChanged`; `None` for a directory.
        version: Option<FileKey>,
        /// The other properties stay.
        changes: Vec<(String, Option<String>)>,
    },
    /// Begins a multipart upload, for a file with these properties.
    BeginUpload(UploadName, Properties),
    /// Adds or replaces a part, whose file is complete.
    AddPart(UploadName, Part),
    /// Ends an open upload, or fails with `FileBusy` during its completion. The caller deletes its files.
    AbortUpload(UploadName),
    /// Forgets an upload that has ended, once its files are deleted.
    ForgetUpload(UploadName),
    /// Adds a key, whose name and id must be new.
    AddKey(AccessKey),
    /// Revokes the key with this name or id.
    RemoveKey(String),
    /// Adds to the [sources](Upload::sources) of an open upload.
    AddSource(UploadName, Box<Permissions>),
}

/// The result of an [`ObjectOperation`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum ObjectOutcome {
    /// Names and values.
    Properties(Properties),
    /// An upload, and its parts in order.
    Upload(Upload, Vec<Part>),
    /// Up to [`UPLOADS_LISTED_MAX`] uploads without their properties, in the order of their names.
    Uploads(Vec<Upload>),
    /// All access keys, with their secrets.
    Keys(Vec<AccessKey>),
}

/// The file that a change expects at its path. It fails with `NotFound` if there is none, and with `VersionChanged` for another.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expected {
    /// There is no condition.
    #[default]
    Anything,
    /// Any file.
    File,
    /// This version, or the one that it got when it was persisted.
    Version(FileKey),
}

/// The condition of a write, and the changes that take effect in the same step as its content.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteTerms {
    /// The file that it may replace.
    pub replaces: Expected,
    /// Those of the new version.
    pub properties: Properties,
    /// An upload to this path, and a digest of the chosen parts. Unless it is open, setting the terms fails with `Aborted`.
    pub completes: Option<(UploadId, [u8; 16])>,
    /// The file gets them with its content. A change of its rights during the write overrules those among them.
    #[rkyv(with = Added<23>)]
    pub attributes: Attributes,
    /// The id that the path must have. The write fails with `NotFound` if that file has left it.
    #[rkyv(with = Added<24>)]
    pub id: Option<StableId>,
    /// Whether a program has the file open for writing. Its owner can then replace it, whatever mode it has got since.
    #[rkyv(with = Added<25>)]
    pub is_open: bool,
    /// Whether the write is only a head start for the upload that it `completes`, until it gets other terms. Any
    /// change that it is in the way of ends it, and so does the upload's abort. A superuser's may lack its directory in a bucket.
    #[rkyv(with = Added<47>)]
    pub is_tentative: bool,
    /// The permissions of the private files whose bytes it copies. The create gives it a mode that keeps the same users
    /// out, or fails with `PermissionDenied` if its user cannot.
    #[rkyv(with = Added<55>)]
    pub sources: Vec<Permissions>,
}

/// Identifies a multipart upload.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct UploadName {
    /// The file that it will become.
    pub path: String,
    /// Its id.
    pub id: UploadId,
}

/// A multipart upload. Its parts are files of their own, so any worker takes any part.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    /// Its name.
    pub name: UploadName,
    /// The directory of its files: the root of its mount.
    pub directory: String,
    /// Those of the file.
    pub properties: Properties,
    /// Its start, in milliseconds since 1970.
    pub began_ms: u64,
    /// Its last change, by the clock of the log.
    pub changed_ms: u64,
    /// Whether it has ended.
    pub phase: UploadPhase,
    /// The permissions of the private files from which parts were copied; see [`WriteTerms::sources`].
    #[rkyv(with = Added<56>)]
    pub sources: Vec<Permissions>,
}

/// The progress of an upload.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum UploadPhase {
    /// It takes parts.
    Open,
    /// It has become this version, from the parts with this digest.
    Completed(FileKey, [u8; 16]),
    /// It was aborted, or has expired.
    Aborted,
}

/// A part of an upload.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// From 1 to [`PART_NUMBER_MAX`].
    pub number: u16,
    /// Distinguishes the attempts at this number, and names the file.
    pub attempt: UploadId,
    /// Length in bytes.
    pub length: u64,
    /// A digest of its content, so that all attempts with the same bytes are equally good.
    pub digest: [u8; 8],
    /// Its arrival, in milliseconds since 1970.
    pub modified_ms: u64,
    /// The verified checksum that came with it, if any; at most 64 bytes.
    pub checksum: Vec<u8>,
}

/// A key with which S3 clients sign their requests.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AccessKey {
    /// Its name, for people.
    pub name: String,
    /// The access key id.
    pub id: String,
    /// The secret access key.
    pub secret: Secret,
    /// Whether it has the rights of the cluster's token, and not only those of the client token.
    pub is_administrator: bool,
}

impl ObjectOperation {
    /// Whether it goes through the log.
    pub const fn is_mutation(&self) -> bool {
        matches!(self, Self::Change(_) | Self::DeleteFile(..) | Self::DeleteDirectory(_) | Self::PruneDirectory(_))
    }

    /// The file or directory that it changes.
    pub fn changed_path(&self) -> Option<&str> {
        match self {
            Self::DeleteFile(path, _)
            | Self::DeleteDirectory(path)
            | Self::PruneDirectory(path)
            | Self::Change(ObjectChange::SetProperties { path, .. }) => Some(path),
            _ => None,
        }
    }
}

impl From<Attributes> for WriteTerms {
    fn from(attributes: Attributes) -> Self {
        Self { attributes, ..Self::default() }
    }
}

impl Upload {
    /// The beginning of the names of its files.
    pub fn file_prefix(&self) -> String {
        format!("{UPLOAD_FILE_PREFIX}{}-", self.name.id)
    }

    /// The path of the file of a part.
    pub fn path_of_part(&self, attempt: UploadId) -> String {
        format!("{}/{}{attempt}", self.directory.trim_end_matches('/'), self.file_prefix())
    }
}
