//! A capability: a signed, expiring permission to read or write one version of one file.
//!
//! The master signs it at `open` or `create`. A worker checks it once per connection and can then serve the file
//! without asking the master, cache misses included: the capability names the file's path in the under-store and the
//! version that its bytes must have. Anyone who holds it can use it, so it is sent only over connections that have
//! proven the token.
//!
//! ```text
//! +----------------------+-----------------------------------------------+
//! | Claims, rkyv archive | MAC: keyed BLAKE3 of the archive, 32 bytes    |
//! +----------------------+-----------------------------------------------+
//! ```

use crate::ids::{ClusterId, Epoch, FileKey, MountId, Place, WorkerId};
use crate::status::{Failure, Status};
use core::fmt;
use rkyv::{Archive, Deserialize, Serialize};

/// Bytes of the MAC.
pub const MAC_BYTES: usize = 32;
/// The longest capability: a path of 4,096 bytes, a version token, and the other fields.
pub const CAPABILITY_BYTES_MAX: usize = 8 << 10;

/// The secret with which masters sign capabilities and workers check them. Its `Debug` output hides it.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq)]
pub struct MacKey(pub [u8; 32]);

impl MacKey {
    /// A hash that is no secret.
    pub fn digest(&self) -> ClusterId {
        ClusterId(FileKey::of_version(MountId(0), "cluster", &self.0).0)
    }
}

impl fmt::Debug for MacKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MacKey(..)")
    }
}

/// The bytes of signed [`Claims`] in a message. `Debug` prints only their length: anyone who reads a capability in a
/// log could use it.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq)]
pub struct Capability(Vec<u8>);

impl<Bytes: Into<Vec<u8>>> From<Bytes> for Capability {
    fn from(bytes: Bytes) -> Self {
        Self(bytes.into())
    }
}

impl core::ops::Deref for Capability {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{} bytes>", self.0.len())
    }
}

/// The access that a capability grants.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[rkyv(derive(Debug, Clone, Copy, PartialEq, Eq))]
#[repr(u8)]
pub enum Access {
    /// Read the file.
    Read = 1,
    /// Write, seal and publish its blocks, and read what was written.
    Write = 2,
}

/// The source of a file's bytes when no worker has them in its cache.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The under-store, in exactly this version.
    UnderStore {
        /// The version token; every fetch is conditional on it.
        token: Vec<u8>,
        /// Whether the master knew the object's label. If not, workers refuse an object whose label
        /// [guards](crate::Label::guards) it with `VersionChanged`, so that the client opens it again.
        is_checked: bool,
    },
    /// No source: the file exists only in the memory of workers, so a missing block is lost.
    Memory {
        /// The epoch of the ring that placed the blocks.
        epoch: Epoch,
    },
    /// The writer: the file is still being written, and the holder of the capability sends its blocks.
    Writer {
        /// When the write counts as complete.
        write_type: WriteType,
        /// The epoch of the ring that places the blocks.
        epoch: Epoch,
    },
    /// The workers that got the blocks of an `async-through` file, which keep them until the file is persisted.
    Backlog {
        /// The epoch of the ring that placed the blocks.
        epoch: Epoch,
    },
    /// The cache of a draining worker, which has signed the capability itself. The file is in an under-store, but the
    /// worker does not know its token, nor its length beyond the block that it hands on.
    // Boxed, because a larger variant would change the layout of all capabilities.
    Handover(Box<ShardAddress>),
}

/// A shard of a worker.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, Hash)]
pub struct ShardAddress {
    /// The worker.
    pub worker: WorkerId,
    /// `HOST:PORT` of its data listener.
    pub address: String,
    /// The number of the shard.
    pub shard: u16,
}

/// Where a written file is stored when `close` returns.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Default)]
#[rkyv(derive(Debug, Clone, Copy, PartialEq, Eq))]
#[repr(u8)]
pub enum WriteType {
    /// Complete in the under-store, and cached.
    #[default]
    CacheThrough = 1,
    /// Complete in the under-store.
    Through = 2,
    /// Complete in the memory of workers only; lost when they lose it.
    MustCache = 3,
    /// Complete in the memory of workers on two hosts, or else synced to a worker's disk; persisted in the background.
    AsyncThrough = 4,
}

impl WriteType {
    /// The name used by the command line, the documentation and status output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::CacheThrough => "cache-through",
            Self::Through => "through",
            Self::MustCache => "must-cache",
            Self::AsyncThrough => "async-through",
        }
    }

    /// All write types, in the order of the documentation.
    pub const ALL: [Self; 4] = [Self::CacheThrough, Self::Through, Self::MustCache, Self::AsyncThrough];

    /// Whether `close` waits until the file is in the under-store.
    pub const fn is_persisted_at_close(self) -> bool {
        matches!(self, Self::CacheThrough | Self::Through)
    }
}

impl core::str::FromStr for WriteType {
    type Err = Failure;

    fn from_str(name: &str) -> Result<Self, Failure> {
        Self::ALL.into_iter().find(|write_type| write_type.name() == name).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            Failure::invalid(format!("{name:?} is not a write type: use one of {names}"))
        })
    }
}

/// The signed content of a capability.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The file, in one version.
    pub file: FileKey,
    /// The hash that places its blocks on workers.
    pub place: Place,
    /// The mount that contains it.
    pub mount: MountId,
    /// Its path in the mount's under-store.
    pub path: String,
    /// The source of its bytes on a cache miss.
    pub origin: Origin,
    /// Its length in bytes; 0 for a file being written.
    pub length: u64,
    /// Its block size in bytes.
    pub block_bytes: u32,
    /// The access granted.
    pub access: Access,
    /// The user for whom the master signed it.
    pub user: String,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: u64,
}

impl Claims {
    /// Whether the master knew the label of the file's object, or the file can have none.
    pub fn is_checked(&self) -> bool {
        !matches!(self.origin, Origin::UnderStore { is_checked: false, .. })
    }

    /// Whether an object with this metadata may be served.
    pub fn may_serve(&self, metadata: &[(String, String)]) -> bool {
        self.is_checked() || crate::Label::read(metadata).is_none_or(|label| !label.guards())
    }

    /// Signs it with `key` and returns the capability.
    pub fn sign(&self, key: &MacKey) -> Vec<u8> {
        /// Few capabilities are longer.
        const BYTES_COMMON: usize = 256;
        let mut bytes = rkyv::api::high::to_bytes_in::<_, rkyv::rancor::Error>(self, Vec::with_capacity(BYTES_COMMON))
            .expect("serializing into memory fails only when memory runs out");
        let mac = blake3::keyed_hash(&key.0, &bytes);
        bytes.extend_from_slice(mac.as_bytes());
        debug_assert!(bytes.len() <= CAPABILITY_BYTES_MAX);
        bytes
    }

    /// Returns the content of a capability without any check, for a client that has it from the master.
    pub fn read_unchecked(capability: &[u8]) -> Option<Self> {
        let archive = capability.get(..capability.len().checked_sub(MAC_BYTES)?)?;
        rkyv::from_bytes::<Self, rkyv::rancor::Error>(archive).ok()
    }

    /// Checks MAC and expiry, and returns the signed content.
    ///
    /// # Errors
    /// `CapabilityForged` if none of `keys` signed exactly these bytes; `CapabilityExpired` if one did, but it has
    /// expired.
    pub fn check(capability: &[u8], keys: &[MacKey], now_ms: u64) -> Result<Self, Failure> {
        let forged = || Failure::new(Status::CapabilityForged, "this cluster did not sign the capability");
        if capability.len() <= MAC_BYTES || capability.len() > CAPABILITY_BYTES_MAX {
            return Err(forged());
        }
        let (archive, mac) = capability.split_at(capability.len() - MAC_BYTES);
        // blake3::Hash compares in constant time.
        let mac = blake3::Hash::from_slice(mac).map_err(|_| forged())?;
        if !keys.iter().any(|key| blake3::keyed_hash(&key.0, archive) == mac) {
            return Err(forged());
        }
        let claims = rkyv::from_bytes::<Self, rkyv::rancor::Error>(archive).map_err(|_| forged())?;
        if now_ms >= claims.expires_ms {
            return Err(Failure::new(Status::CapabilityExpired, "the capability has expired: open the file again"));
        }
        Ok(claims)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims() -> Claims {
        Claims {
            file: FileKey([1; 16]),
            place: Place(2),
            mount: MountId(3),
            path: "a/ü %#+".into(),
            origin: Origin::UnderStore { token: b"etag".to_vec(), is_checked: true },
            length: 5,
            block_bytes: 64 << 20,
            access: Access::Read,
            user: "me".into(),
            expires_ms: 1_000,
        }
    }

    #[test]
    fn accepts_capability_signed_with_any_of_the_keys() {
        let old = MacKey([1; 32]);
        let new = MacKey([2; 32]);
        let keys = [new.clone(), old.clone()];
        for key in [&old, &new] {
            assert_eq!(Claims::check(&claims().sign(key), &keys, 999), Ok(claims()));
        }
    }

    #[test]
    fn expires_at_the_exact_millisecond() {
        let key = MacKey([1; 32]);
        let error = Claims::check(&claims().sign(&key), std::slice::from_ref(&key), 1_000).unwrap_err();
        assert_eq!(error.status, Status::CapabilityExpired);
    }

    #[test]
    fn rejects_flipped_bits_and_truncation() {
        let key = MacKey([1; 32]);
        let good = claims().sign(&key);
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let error = Claims::check(&bad, std::slice::from_ref(&key), 0).unwrap_err();
            assert_eq!(error.status, Status::CapabilityForged);
        }
        for length in 0..good.len() {
            assert!(Claims::check(&good[..length], std::slice::from_ref(&key), 0).is_err());
        }
    }

    #[test]
    fn debug_output_hides_the_key() {
        assert_eq!(format!("{:?}", MacKey([7; 32])), "MacKey(..)");
    }
}
