//! The entries of the Hugging Face Hub's directory listings. The `hf://` under-store exposes their hashes as extended
//! attributes, from which a worker's Hub-compatible endpoint rebuilds the entries.

use serde::{Deserialize, Serialize};

use crate::hash::{is_hex, is_object_id};

/// The extended attribute that holds the commit id. Every path in a repository has it.
pub const COMMIT_ATTRIBUTE: &str = "user.hub.commit";
/// The name of an extended attribute of the directory `NAME@COMMIT`, which holds a repository at one commit. The
/// attribute's value names a branch or tag that the mount currently resolves to that commit.
pub const BRANCH_ATTRIBUTE: &str = "user.hub.branch";
/// The extended attribute of a model's directory that holds its task, such as `text-generation`.
pub const TASK_ATTRIBUTE: &str = "user.hub.pipeline_tag";
/// The extended attribute of a model's directory that holds the library that loads it, such as `transformers`.
pub const LIBRARY_ATTRIBUTE: &str = "user.hub.library_name";
/// The extended attribute of the default branch's directory that lists branches and tags. Each line has a commit, a
/// space, and a name such as `refs/heads/v1`, as in the output of `git show-ref`.
pub const REFS_ATTRIBUTE: &str = "user.hub.refs";
/// The extended attribute of the directory `kernels/OWNER` that says whether the Hub trusts this publisher's code:
/// `true` or `false`.
pub const TRUSTED_ATTRIBUTE: &str = "user.hub.trusted";
/// The extended attribute of a file that the Hub has once sent with another hash. Its value is `true`.
pub const SUSPECT_ATTRIBUTE: &str = "user.hub.suspect";
/// The prefix of a branch in [`REFS_ATTRIBUTE`].
pub const BRANCHES_PREFIX: &str = "refs/heads/";
/// The prefix of a tag in [`REFS_ATTRIBUTE`].
pub const TAGS_PREFIX: &str = "refs/tags/";
const OID_ATTRIBUTE: &str = "user.hub.oid";
const SHA256_ATTRIBUTE: &str = "user.hub.sha256";
/// The length of a Git LFS pointer file, not counting the number in its `size` line.
const POINTER_BYTES: usize = 125;

/// An entry in the answer to `/api/models/ID/tree/REVISION`.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub struct TreeEntry {
    /// File or directory.
    #[serde(rename = "type")]
    pub kind: EntryType,
    /// The entry's path in the repository.
    pub path: String,
    /// The length of the file in bytes.
    #[serde(default)]
    pub size: u64,
    /// The id of the entry's git object. For a file in Git LFS, that object is only the pointer file.
    oid: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    lfs: Option<LargeFile>,
}

/// The kind of a [`TreeEntry`].
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum EntryType {
    /// A file.
    File,
    /// A directory.
    Directory,
    /// Anything else, such as a submodule.
    #[serde(other)]
    Unknown,
}

#[derive(Serialize, Deserialize, Clone, Debug)]
#[serde(rename_all = "camelCase")]
struct LargeFile {
    oid: String,
    size: u64,
    #[serde(default)]
    pointer_size: usize,
}

impl TreeEntry {
    /// Rebuilds an entry from the extended attributes that [`Self::attributes`] has produced.
    pub fn with_attributes(kind: EntryType, path: String, size: u64, attributes: &[(String, Vec<u8>)]) -> Self {
        let pointer_size = POINTER_BYTES + size.to_string().len();
        let lfs = attribute(attributes, SHA256_ATTRIBUTE).map(|oid| LargeFile { oid, size, pointer_size });
        Self { kind, path, size, oid: attribute(attributes, OID_ATTRIBUTE).unwrap_or_default(), lfs }
    }

    /// Converts the entry's hashes to extended attributes.
    pub fn attributes(self) -> impl Iterator<Item = (String, Vec<u8>)> {
        let all = [(OID_ATTRIBUTE, self.oid)].into_iter().chain(self.lfs.map(|lfs| (SHA256_ATTRIBUTE, lfs.oid)));
        all.map(|(name, value)| (name.to_owned(), value.into_bytes()))
    }

    /// The hash of the file's content, which is also its ETag.
    pub fn hash(&self) -> &str {
        self.lfs.as_ref().map_or(&self.oid, |lfs| &lfs.oid)
    }

    /// Whether the hash of the entry's content is well-formed.
    pub fn has_valid_hash(&self) -> bool {
        self.lfs.as_ref().map_or_else(|| is_object_id(&self.oid), |lfs| is_hex(&lfs.oid, 64))
    }
}

/// The text of one of the extended attributes of a path.
pub fn attribute(attributes: &[(String, Vec<u8>)], name: &str) -> Option<String> {
    let (_, value) = attributes.iter().find(|(own, _)| own == name)?;
    String::from_utf8(value.clone()).ok()
}
