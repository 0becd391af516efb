//! Control of the cache: read types, pins and quotas, and the use of the cache that workers report.

use crate::data::ReadMode;
use crate::ids::MountId;
use crate::path::PATH_BYTES_MAX;
use crate::report::WorkerInfo;
use core::str::FromStr;
use rkyv::{Archive, Deserialize, Serialize};

/// The name of the memory tier. Users name the disk tiers.
pub const MEMORY_TIER: &str = "mem";

/// The most paths with a pin or a quota. Every view and every heartbeat names all of them.
pub const CACHE_RULES_MAX: usize = 512;

const _: () = assert!(CACHE_RULES_MAX * PATH_BYTES_MAX <= crate::frame::HEADER_BYTES_MAX / 2);

/// The effect of reading a file on the cache. An open may choose it; otherwise the mount does.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum ReadType {
    /// Misses go to memory. A block on disk moves to memory once it is read much, mapped or loaded.
    #[default]
    Cache = 1,
    /// Like `Cache`, but a block on disk moves to memory at its first read.
    CachePromote = 2,
    /// Cached bytes are served from where they are. Nothing is cached or moved.
    NoCache = 3,
}

impl ReadType {
    /// All read types, in the order of the documentation.
    pub const ALL: [Self; 3] = [Self::Cache, Self::CachePromote, Self::NoCache];

    /// The mount option that sets the read type. It is for the master, and never reaches the under-store.
    pub const MOUNT_OPTION: &str = "read_type";

    /// The name used by the command line, the documentation and status output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cache => "cache",
            Self::CachePromote => "cache-promote",
            Self::NoCache => "no-cache",
        }
    }

    /// The mode of the reads that a client sends for it.
    pub const fn mode(self) -> ReadMode {
        match self {
            Self::Cache => ReadMode::Cache,
            Self::CachePromote => ReadMode::Promote,
            Self::NoCache => ReadMode::NoCache,
        }
    }
}

/// Also accepts Alluxio's spelling, such as `NO_CACHE`.
impl FromStr for ReadType {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let name = name.replace('_', "-");
        // The error omits the name: values of mount options are treated as secrets.
        let found = Self::ALL.into_iter().find(|read_type| read_type.name().eq_ignore_ascii_case(&name));
        found.ok_or_else(|| format!("unknown read type: use one of {}", Self::ALL.map(Self::name).join(", ")))
    }
}

/// The pin and the quota of a path, as workers see them.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CacheRule {
    /// The mount.
    pub mount: MountId,
    /// The path in its under-store, as in [`Claims::path`](crate::Claims::path); empty for the whole mount.
    pub path: String,
    /// Whether the blocks of the covered files never leave the cache.
    pub is_pinned: bool,
    /// The most bytes that the covered files may take, in all tiers of all workers together.
    pub quota_bytes: Option<u64>,
    /// The user whose share the pin takes; `None` for a superuser.
    pub pinned_by: Option<Box<crate::User>>,
}

impl CacheRule {
    /// Whether a path is that of the rule, or lies below it.
    pub fn covers(&self, mount: MountId, path: &str) -> bool {
        mount == self.mount && is_at_or_below(path, &self.path)
    }
}

/// Whether a path of an under-store is `top` or lies below it. An empty `top` is the root.
pub fn is_at_or_below(path: &str, top: &str) -> bool {
    path.strip_prefix(top).is_some_and(|rest| top.is_empty() || rest.is_empty() || rest.starts_with('/'))
}

/// The directory and the name of a path. The root, of the namespace or of an under-store, is the empty string.
pub fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// The inverse of [`split`].
pub fn join(directory: &str, name: &str) -> String {
    if directory.is_empty() { name.to_owned() } else { format!("{directory}/{name}") }
}

/// The pin and the quota of a path, as users see them.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CacheRuleInfo {
    /// The mount. The rule does not cover other mounts below its path.
    pub mount: MountId,
    /// The path in the namespace.
    pub path: String,
    /// See [`CacheRule::is_pinned`].
    pub is_pinned: bool,
    /// See [`CacheRule::quota_bytes`].
    pub quota_bytes: Option<u64>,
    /// The bytes that the covered files take in all tiers, by the last heartbeats of the live workers.
    pub used_bytes: u64,
}

/// The use of one worker's cache. That of its memory is in [`Counters`](crate::Counters).
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct CacheUsage {
    /// The devices of its disk tiers, fastest tier first.
    pub devices: Vec<DeviceUsage>,
    /// The bytes that each rule covers.
    pub rules: Vec<RuleUsage>,
    /// The misses that it would have had with other sizes.
    pub prediction: Prediction,
}

/// The sizes of a cache for which misses are predicted, as multiples of its present size.
pub const PREDICTED_SIZES: [f64; 6] = [0.25, 0.5, 1.0, 2.0, 4.0, 8.0];

/// Recent reads, and their predicted misses. Older reads count less. Only the sum over all workers gives a ratio,
/// because the owner of a block counts the misses of the programs that read a copy of it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Prediction {
    /// The bytes that programs have read.
    pub read_bytes: u64,
    /// The bytes that they would have missed at each of the [`PREDICTED_SIZES`].
    pub missed_bytes: [u64; PREDICTED_SIZES.len()],
}

impl Prediction {
    /// Adds the prediction of another worker. Sums saturate, because the numbers come from the network.
    pub fn add(&mut self, other: &Self) {
        self.read_bytes = self.read_bytes.saturating_add(other.read_bytes);
        self.missed_bytes = core::array::from_fn(|i| self.missed_bytes[i].saturating_add(other.missed_bytes[i]));
    }

    /// The hit ratio at each size, from 0 to 1; `None` without reads.
    pub fn hit_ratios(&self) -> Option<[f64; PREDICTED_SIZES.len()]> {
        let ratio = |missed| self.read_bytes.saturating_sub(missed) as f64 / self.read_bytes as f64;
        (self.read_bytes > 0).then(|| self.missed_bytes.map(ratio))
    }
}

/// One device of a disk tier.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceUsage {
    /// The name of its tier.
    pub tier: String,
    /// Its folder on the worker's machine.
    pub path: String,
    /// The bytes that it may hold.
    pub capacity_bytes: u64,
    /// The bytes that it holds.
    pub used_bytes: u64,
    /// The blocks that it holds, completely or in part.
    pub blocks: u64,
    /// Bytes read from it since the worker started.
    pub read_bytes: u64,
    /// Bytes written to it since the worker started.
    pub written_bytes: u64,
    /// Whether it is in use.
    pub state: DeviceState,
}

/// Whether a device is in use. The first two variants are encoded as `None` and `Some` of an `Option<String>`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub enum DeviceState {
    /// It serves its blocks.
    #[default]
    Working,
    /// It is out of use until its worker restarts, for this reason.
    Failed(String),
    /// Reads pass it by until it answers again.
    Hung,
}

impl DeviceState {
    /// Why the device has failed, if it has.
    pub fn failure(&self) -> Option<&str> {
        if let Self::Failed(reason) = self { Some(reason) } else { None }
    }
}

/// One tier of a worker: its memory, or the sum of the working devices of a disk tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierUsage<'a> {
    /// Its name.
    pub name: &'a str,
    /// The bytes that it may hold.
    pub capacity_bytes: u64,
    /// The bytes that it holds.
    pub used_bytes: u64,
}

impl WorkerInfo {
    /// Its tiers, fastest first.
    pub fn tiers(&self) -> impl Iterator<Item = TierUsage<'_>> {
        let memory = TierUsage {
            name: MEMORY_TIER,
            capacity_bytes: self.counters.memory_capacity_bytes,
            used_bytes: self.counters.memory_used_bytes,
        };
        let disks = self.devices.chunk_by(|one, other| one.tier == other.tier).map(|devices| {
            let working = || devices.iter().filter(|device| device.state.failure().is_none());
            TierUsage {
                name: &devices[0].tier,
                capacity_bytes: working().map(|device| device.capacity_bytes).fold(0, u64::saturating_add),
                used_bytes: working().map(|device| device.used_bytes).fold(0, u64::saturating_add),
            }
        });
        core::iter::once(memory).chain(disks)
    }
}

/// The bytes that a [`CacheRule`] covers on one worker.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct RuleUsage {
    /// The mount of the rule.
    pub mount: MountId,
    /// The path of the rule.
    pub path: String,
    /// The bytes in all tiers. Those that may be evicted count only for a quota.
    pub used_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_covers_whole_names_of_its_mount() {
        let rule = |path: &str| CacheRule {
            mount: MountId(1),
            path: path.into(),
            is_pinned: true,
            quota_bytes: None,
            pinned_by: None,
        };
        let covered = ["a/b", "a/b/c", "a/bc", "a", ""].map(|path| rule("a/b").covers(MountId(1), path));
        assert_eq!(covered, [true, true, false, false, false]);
        assert!(rule("").covers(MountId(1), "a") && !rule("").covers(MountId(2), "a"));
    }

    #[test]
    fn read_types_parse_in_both_spellings() {
        assert_eq!(ReadType::ALL.map(|read_type| read_type.name().parse()), ReadType::ALL.map(Ok));
        assert_eq!("CACHE_PROMOTE".parse(), Ok(ReadType::CachePromote));
        assert!("none".parse::<ReadType>().unwrap_err().contains("cache, cache-promote, no-cache"));
    }
}
