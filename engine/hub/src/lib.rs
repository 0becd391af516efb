//! The paths, listings and hashes of the Hugging Face Hub, without I/O. This crate is shared by the `hf://`
//! under-store, which is a client of the Hub, and by the workers' Hub-compatible HTTP endpoint.
//!
//! | file | contents |
//! |---|---|
//! | `names` | [`Place`], [`Repository`]: the paths below `hf://` |
//! | `tree` | [`TreeEntry`]: a file or directory in a listing, and its form as extended attributes |
//! | `hash` | [`Verifier`]: compares content with the hash that the Hub lists |

mod hash;
mod names;
mod tree;

pub use hash::{Verifier, is_object_id, sha256};
pub use names::{BRANCH_DEFAULT, Kind, NO_OWNER, Place, Repository, URI_PREFIX};
pub use tree::{
    BRANCH_ATTRIBUTE, BRANCHES_PREFIX, COMMIT_ATTRIBUTE, EntryType, LIBRARY_ATTRIBUTE, REFS_ATTRIBUTE,
    SUSPECT_ATTRIBUTE, TAGS_PREFIX, TASK_ATTRIBUTE, TRUSTED_ATTRIBUTE, TreeEntry, attribute,
};
