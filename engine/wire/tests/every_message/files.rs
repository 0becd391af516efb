//! Samples of the metadata of files.

use super::NOW_MS;
use citius_wire::*;

pub(super) fn attributes() -> Box<citius_wire::Attributes> {
    let (owner, group) = (Some("ada".into()), Some("engineers".into()));
    Box::new(citius_wire::Attributes { owner, group, mode: Some(0o640), modified_ms: None, accessed_ms: Some(NOW_MS) })
}

pub(super) fn file_info() -> FileInfo {
    FileInfo {
        path: "a b".into(),
        kind: EntryKind::File,
        length: 5,
        modified_ms: 1_800_000_000_000,
        version: FileKey([2; 16]),
        persistence: Persistence::MemoryOnly,
        block_bytes: 64 << 20,
        mount: MountId(1),
        is_mount: false,
        attributes: Some(attributes()),
        has_acl: false,
    }
}

pub(super) fn directory_info() -> FileInfo {
    FileInfo {
        path: "/".into(),
        kind: EntryKind::Directory,
        length: 0,
        modified_ms: 0,
        version: FileKey([0; 16]),
        persistence: Persistence::Persisted,
        block_bytes: 0,
        mount: MountId(0),
        is_mount: true,
        attributes: None,
        has_acl: false,
    }
}
