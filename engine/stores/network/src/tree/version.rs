//! Versions of files: length, modification time, and the tag of the system.
//!
//! Bytes of a token (little endian): `mtime_ns i64 | len u64 | tag...`. The token holds the length so that a read knows
//! the end of its version without a request.

use citius_understore::{Error, Result, Stat, TOKEN_BYTES_MAX, VersionToken};

use super::protocol::{Node, NodeKind};

/// The longest tag that fits into a token. Longer ones are replaced by two hashes.
const TAG_BYTES_MAX: usize = TOKEN_BYTES_MAX - 16;

/// Converts a node to a stat. Fails for nodes that are neither files nor directories.
pub(super) fn to_stat(path: &str, node: &Node) -> Result<Stat> {
    let mtime_ms = node.mtime_ns.div_euclid(1_000_000);
    let mut stat = match node.kind {
        NodeKind::Dir => Stat::dir(mtime_ms),
        NodeKind::File => Stat::file(node.len, token_of(node), mtime_ms),
        NodeKind::Other(what) => return Err(Error::NotAFile { path: path.to_owned(), what }),
    };
    stat.own.mode = node.mode.and_then(|mode| u16::try_from(mode).ok());
    Ok(stat)
}

fn token_of(node: &Node) -> VersionToken {
    let mut bytes = Vec::with_capacity(16 + node.tag.len().min(TAG_BYTES_MAX));
    bytes.extend_from_slice(&node.mtime_ns.to_le_bytes());
    bytes.extend_from_slice(&node.len.to_le_bytes());
    bytes.extend_from_slice(bounded(&node.tag).as_bytes());
    VersionToken::new(&bytes).expect("times, lengths and bounded tags are within the bound")
}

/// Decodes a token; `None` if another type of store made it.
pub(super) fn version_in(token: &VersionToken) -> Option<Node> {
    let (mtime, rest) = token.as_bytes().split_first_chunk()?;
    let (len, tag) = rest.split_first_chunk()?;
    let tag = std::str::from_utf8(tag).ok()?.to_owned();
    let len = u64::from_le_bytes(*len);
    let mtime_ns = i64::from_le_bytes(*mtime);
    Some(Node { kind: NodeKind::File, len, mtime_ns, tag, mode: None })
}

fn bounded(tag: &str) -> std::borrow::Cow<'_, str> {
    if tag.len() <= TAG_BYTES_MAX {
        return tag.into();
    }
    format!("{:016x}{:016x}", hash_of(tag, 0), hash_of(tag, 1)).into()
}

/// Whether a new file has another version than the `target` that it replaces. If times can be set (`step_ns` is not
/// zero), the time must be later, so that the version also differs from all earlier ones at this path.
pub(super) fn has_distinct_version(node: &Node, target: &Node, step_ns: i64) -> bool {
    node.len != target.len
        || if step_ns > 0 { node.mtime_ns > target.mtime_ns } else { node.mtime_ns != target.mtime_ns }
        || node.tag != target.tag
}

/// The hash of a tag in a staged record; zero for an empty tag.
pub(super) fn hash_tag(tag: &str) -> u64 {
    if tag.is_empty() { 0 } else { hash_of(tag, 2).max(1) }
}

/// FNV-1a. The result is stored in records, so it must not change; the seed gives different hashes of one text.
fn hash_of(text: &str, seed: u8) -> u64 {
    let fold = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    std::iter::once(&seed).chain(text.as_bytes()).fold(0xcbf2_9ce4_8422_2325, fold)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(len: u64, mtime_ns: i64, tag: &str) -> Node {
        Node { kind: NodeKind::File, len, mtime_ns, tag: tag.to_owned(), mode: None }
    }

    proptest! {
        #[test]
        fn tokens_round_trip(len: u64, mtime_ns: i64, tag in "\\PC{0,60}") {
            let node = file(len, mtime_ns, &tag);
            prop_assert_eq!(version_in(&token_of(&node)), Some(node));
        }

        #[test]
        fn hostile_tokens_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = version_in(&VersionToken::new(&bytes).unwrap());
        }
    }

    #[test]
    fn tokens_of_different_tags_differ() {
        let long = "x".repeat(TAG_BYTES_MAX);
        let tags = ["", "a", "b", &long, &format!("{long}y"), &format!("{long}z")];
        let tokens: std::collections::BTreeSet<_> = tags.iter().map(|tag| token_of(&file(1, 2, tag))).collect();
        assert_eq!(tokens.len(), tags.len());
    }

    #[test]
    fn length_time_and_tag_distinguish_versions() {
        let old = file(5, 100, "t");
        assert!(!has_distinct_version(&old, &old, 0) && !has_distinct_version(&old, &old, 1));
        assert!(has_distinct_version(&file(6, 100, "t"), &old, 1) && has_distinct_version(&file(5, 100, "u"), &old, 1));
        assert!(has_distinct_version(&file(5, 101, "t"), &old, 1) && has_distinct_version(&file(5, 99, "t"), &old, 0));
        // An earlier time could be the one of an older version.
        assert!(!has_distinct_version(&file(5, 99, "t"), &old, 1));
    }
}
