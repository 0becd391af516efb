//! Ids, each a type of its own, so that ids of different things cannot be mixed up. Each prints in the form that users
//! see.

use blake3::hazmat::{ContextKey, HasherExt, hash_derive_key_context};
use core::cmp::Ordering;
use core::fmt;
use rkyv::{Archive, Deserialize, Serialize};
use std::sync::LazyLock;

macro_rules! id128 {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Hash)]
        pub struct $name(pub [u8; 16]);

        /// The order of the bytes, without a call of `memcmp`.
        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", u128::from_be_bytes(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }

        impl $name {
            /// Parses the 32 hexadecimal digits that `Display` writes.
            pub fn from_hex(text: &str) -> Option<Self> {
                crate::hex::from_hex(text).map(Self)
            }
        }
    };
}

macro_rules! id_number {
    ($(#[$doc:meta])* $name:ident($int:ty)) => {
        $(#[$doc])*
        #[derive(
            Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord,
        )]
        pub struct $name(pub $int);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id128! {
    /// Identifies one version of one file. For a file in an under-store it is a BLAKE3 hash of mount, path and version
    /// token (see [`FileKey::of_version`]); for a file that is not there yet it is an id created in the log.
    FileKey
}
id128! {
    /// Identifies one run of a client process. Together with a [`Serial`] it makes retries idempotent.
    ClientId
}
id128! {
    /// Identifies a multipart upload, or an attempt at one of its parts. Later ones sort later.
    UploadId
}
id128! {
    /// Identifies a cluster. It is created when the first master of the cluster starts.
    ClusterId
}

impl ClientId {
    /// The id of a worker as a client of other workers.
    pub fn of_peer(worker: WorkerId) -> Self {
        Self((u128::from(u64::MAX) << 64 | u128::from(worker.0)).to_le_bytes())
    }

    /// Whether this is an id of [`Self::of_peer`].
    pub fn is_peer(self) -> bool {
        self.0[8..] == [0xff; 8]
    }

    /// The id of a worker as a client of the master. Each run has its own, and so its own serial numbers.
    pub fn of_worker(worker: WorkerId, incarnation: Incarnation) -> Self {
        Self((u128::from(incarnation.0) << 64 | u128::from(worker.0)).to_le_bytes())
    }
}

id_number! {
    /// Identifies a mount. It is never reused within a cluster.
    MountId(u32)
}
/// Identifies a worker, which is all shards of one node. It is a random number, printed as 16 hexadecimal digits. A
/// worker keeps it over restarts; see [`Incarnation`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WorkerId(pub u64);

impl fmt::Display for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WorkerId({self})")
    }
}

id_number! {
    /// Identifies one run of a worker process. The blocks in its memory are lost when the run ends.
    Incarnation(u64)
}
id_number! {
    /// The version of the ring of live workers.
    Epoch(u64)
}
id_number! {
    /// Identifies a file or directory through renames and new versions, until it is deleted or a rename replaces it.
    /// Under-stores have no such id, so the log keeps it, and only for paths whose id was asked for. Numbers are never
    /// reused.
    StableId(u64)
}
id_number! {
    /// Identifies the hold that one open has on a file of a scratch directory.
    HoldId(u64)
}

impl StableId {
    /// Limit for ids. Beyond it the oldest ends, because nothing tells the log of files that other programs delete.
    pub const COUNT_MAX: usize = 1 << 20;

    /// Whether that limit can have ended this id by the time that `newer` was issued.
    pub fn may_have_expired_by(self, newer: Self) -> bool {
        newer.0.saturating_sub(self.0) >= Self::COUNT_MAX as u64
    }
}

id_number! {
    /// Identifies a lineage record. Numbers begin at 1 and are never reused.
    LineageId(u64)
}
id_number! {
    /// The number of a job. Numbers begin at 1 and are never reused.
    JobId(u64)
}
id_number! {
    /// The number that a client gives to one of its operations. Numbers increase, and the state machine ignores
    /// duplicates.
    Serial(u64)
}
id_number! {
    /// Identifies a capability on the connection to which it is attached.
    Handle(u32)
}

/// Identifies a block: a range of fixed size in one version of a file.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct BlockId {
    /// The file, in one version.
    pub file: FileKey,
    /// The index of the block in the file, from 0.
    pub index: u32,
}

impl fmt::Display for BlockId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.file, self.index)
    }
}

impl FileKey {
    /// The key of a file in an under-store: 128 bits of a BLAKE3 hash of mount, path and version token.
    ///
    /// Path and token are preceded by their lengths, so two different triples never hash the same bytes.
    pub fn of_version(mount: MountId, path: &str, token: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("citius 2026 file key of an under-store version");
        hasher.update(&mount.0.to_le_bytes());
        hasher.update(&(path.len() as u64).to_le_bytes());
        hasher.update(path.as_bytes());
        hasher.update(&(token.len() as u64).to_le_bytes());
        hasher.update(token);
        Self(first_bytes(&hasher.finalize()))
    }

    /// The key of the cached blocks of this version. A link or a private object is *guarded*, and has a key of its own.
    /// So its blocks cannot be read with a capability that a master has signed without knowing its label.
    #[must_use]
    pub fn of_blocks(self, is_guarded: bool) -> Self {
        if is_guarded { Self(self.0.map(|byte| !byte)) } else { self }
    }
}

/// A 64-bit hash of a name and of further bytes that is the same in every process and release.
pub fn stable_hash(name: &str, bytes: &[u8]) -> u64 {
    u128::from_le_bytes(FileKey::of_version(MountId(0), name, bytes).0) as u64
}

/// Places the blocks of a file on workers: a hash of mount and path, fixed when the file is created.
///
/// It depends on the path and not on the file key. So a file that is written, persisted and re-keyed stays on the
/// workers that have its blocks, and a new version of a file goes to the same workers as the old one.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Place(pub u64);

impl Place {
    /// The place of the file at `path` in the under-store of `mount`.
    pub fn of_path(mount: MountId, path: &str) -> Self {
        // Hashing the context takes as long as hashing the path, so it is done once.
        static CONTEXT: LazyLock<ContextKey> = LazyLock::new(|| hash_derive_key_context("citius 2026 place of a path"));
        let mut hasher = blake3::Hasher::new_from_context_key(&CONTEXT);
        hasher.update(&mount.0.to_le_bytes());
        hasher.update(path.as_bytes());
        Self(u64::from_le_bytes(first_bytes(&hasher.finalize())))
    }
}

fn first_bytes<const N: usize>(hash: &blake3::Hash) -> [u8; N] {
    *hash.as_bytes().first_chunk().expect("a hash is longer")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_its_own_hex_form_only() {
        let key = FileKey::of_version(MountId(7), "a/b", b"etag");
        assert_eq!(FileKey::from_hex(&key.to_string()), Some(key));
        assert_eq!(FileKey::from_hex("00"), None);
        assert_eq!(FileKey::from_hex(&"zz".repeat(16)), None);
        assert_eq!(FileKey::from_hex(&"+1".repeat(16)), None);
        assert_eq!(FileKey::from_hex(&"é".repeat(16)), None);
    }

    #[test]
    fn worker_id_prints_the_same_in_logs_and_output() {
        // A log once printed 11068046444225730969 for the worker that `citius cluster` shows as 9999999999999999.
        let worker = WorkerId(0xab_cdef);
        assert_eq!(
            (worker.to_string().as_str(), format!("{worker:?}").as_str()),
            ("0000000000abcdef", "WorkerId(0000000000abcdef)")
        );
    }

    #[test]
    fn file_key_depends_on_each_part_separately() {
        let key = |mount, path, token: &str| FileKey::of_version(MountId(mount), path, token.as_bytes());
        let base = key(1, "ab", "c");
        assert_ne!(base, key(2, "ab", "c"));
        assert_ne!(base, key(1, "a", "bc"));
        assert_ne!(base, key(1, "ab", "d"));
        assert_eq!(base, key(1, "ab", "c"));
    }
}
