//! The events that the cache handles, and the commands that it answers with.

use citius_wire::{BlockId, CacheRule, Erasure, FileKey, MountId, is_at_or_below};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Identifies one copy of a block, in memory or on a device. Never reused. The cache numbers the copies that it orders
/// itself from [`EntryId::OWN_MIN`] on, so callers stay below.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct EntryId(pub(crate) u64);

impl EntryId {
    pub(super) const OWN_MIN: Self = Self(1 << 63);
}

/// Identifies a request for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ticket(pub(crate) u64);

/// Identifies a block that is being written. Later blocks have higher numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WriterId(pub(crate) u64);

/// A file or directory in an under-store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FilePath {
    pub(crate) mount: MountId,
    /// Without slashes at its ends; empty for the root of the mount.
    pub(crate) path: Arc<str>,
}

impl FilePath {
    pub(crate) fn new(mount: MountId, path: &str) -> Self {
        Self { mount, path: path.trim_matches('/').into() }
    }

    /// The directories above the path from the root down, and the path itself.
    pub(super) fn ancestors(&self) -> impl Iterator<Item = &str> {
        let ends = self.path.match_indices('/').map(|(at, _)| at).chain([self.path.len()]).filter(|end| *end > 0);
        [""].into_iter().chain(ends.map(|end| &self.path[..end]))
    }

    pub(super) fn is_within(&self, directory: &Self) -> bool {
        self.mount == directory.mount && is_at_or_below(&self.path, &directory.path)
    }
}

/// Whether a block may leave memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Retention {
    /// Yes: it can be read again from elsewhere.
    Clean,
    /// Soon: it is on its way to an under-store, so waiting for its memory makes sense.
    Draining,
    /// Not before its file is deleted or persisted.
    Kept,
}

/// The space that a copy takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Size {
    pub(crate) bytes: u64,
    /// Whether it has a memfd or a file of its own. Their number is limited too.
    pub(crate) has_file: bool,
    /// Whether it is a part of a joined file, whose memory is freed only as a whole.
    pub(crate) is_joined: bool,
}

/// How a block enters memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Arrival {
    /// Empty and held, to be filled for a reader.
    Fetched(Key),
    /// Complete, from a writer.
    Written(Key, Retention),
}

/// The future of a block's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Key {
    /// It names a version in an under-store.
    Final,
    /// It names a write. The block gets another key when its file is persisted, and is not recorded on a device before.
    Provisional,
    /// It names a write with an unusual block size. The persisted file has other blocks, so this one stays off the
    /// devices.
    Temporary,
    /// It names a file of a scratch directory. The block is always pinned: it may move to a device, but only the master
    /// evicts it.
    Scratch,
}

/// The use of requested memory. It determines how long the request may wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Purpose {
    /// Bytes for a reader who can bypass the cache: waits briefly, and only for evictions. Names the held block, if it
    /// exists.
    Read(Option<EntryId>),
    /// A whole block to load or map: also waits for other loads.
    Load(Option<EntryId>),
    /// A block that may never be read: comes last, and waits only for the eviction of idle blocks.
    Speculation(Option<EntryId>),
    /// The next pages of a block that may grow to `claim_bytes`: waits its turn. With a claim of 0 they are all of its
    /// pages; such a block is about to be sealed, and is not spilled.
    Write { shard: u16, writer: WriterId, claim_bytes: u64 },
    /// A whole block for a local writer to map. Refused unless memory is plentiful; the writer then sends frames.
    MapWrite(WriterId),
}

/// Counters that tell when the pinned files should be compared with the cache again. They only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PinState {
    /// The number of the pin that a copy got last.
    pub serial: u64,
    /// Versions of pinned files that have entered the cache. Each may have replaced others.
    pub arrivals: u64,
    /// Copies of pinned files that have left the cache, or whose version is gone.
    pub losses: u64,
}

/// All files that exist at or below a pinned path.
#[derive(Clone, Debug)]
pub struct PinListing {
    /// The mount.
    pub mount: MountId,
    /// The path in its under-store.
    pub path: String,
    /// [`PinState::serial`] before the listing began.
    pub serial: u64,
    /// By version.
    pub files: BTreeMap<FileKey, ListedFile>,
}

/// A file of a [`PinListing`].
#[derive(Clone, Debug)]
pub struct ListedFile {
    /// Its path in the under-store.
    pub path: String,
    /// The indexes of the blocks that this worker owns, in order.
    pub owned_blocks: Vec<u32>,
}

/// Something that happened. Events about unknown ids are ignored, because they may cross a command.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A shard needs pages. Answered by [`Command::Grant`] or [`Command::Refuse`], at once or later.
    Reserve {
        ticket: Ticket,
        bytes: u64,
        purpose: Purpose,
    },
    /// A request is no longer needed.
    Cancel(Ticket),
    /// A block being written was sealed, spilled or dropped.
    WriteEnded(WriterId),
    /// Answers [`Command::Spill`] or [`Refusal::Spill`]: the block stays in memory, because it is in use or the disk
    /// has failed.
    NotSpilled {
        writer: WriterId,
        has_failed: bool,
    },
    /// A shard gives granted pages back.
    Freed {
        bytes: u64,
    },
    /// An upload has copied bytes into a buffer. As many bytes of the memory are kept free, until [`Event::Unbuffered`].
    Buffered {
        bytes: u64,
    },
    Unbuffered {
        bytes: u64,
    },
    /// A shard keeps unused pages, which [`Command::Trim`] would free.
    Spare {
        shard: u16,
        bytes: u64,
    },
    /// Answers [`Command::Trim`].
    Trimmed {
        shard: u16,
    },

    /// A block entered the index of a shard. `at_ms` is by the clock of [`Event::Erased`], and 0 for a block of an earlier
    /// run.
    Inserted {
        id: EntryId,
        shard: u16,
        block: BlockId,
        file: FilePath,
        size: Size,
        arrival: Arrival,
        at_ms: u64,
    },
    Resized(EntryId, Size),
    /// A block got bytes that did not come from a device.
    Filled(EntryId),
    /// A user asked to load this block, so its version is the current one at this path.
    Loaded(EntryId, FilePath),
    /// A copy was read again.
    Read(EntryId),
    /// A block is in use and must stay (true), or no longer (false).
    Held(EntryId, bool),
    Retained(EntryId, Retention),
    /// Another worker owns this block (true), or no longer does (false).
    Extra(EntryId, bool),
    /// Answers [`Command::Evict`]: the block is in use again, and stays.
    Spared(EntryId),
    /// A client may hold a block with its whole file, and would not give it back (true); or no client does any more
    /// (false).
    InFileMap(EntryId, bool),
    /// A block cannot be freed, because clients keep it mapped. Also answers [`Command::Evict`].
    Mapped(EntryId),
    /// The last of these clients has unmapped it.
    Unmapped(EntryId),
    /// A block left memory, or a copy on a device is damaged or unwanted. Also answers [`Command::Evict`].
    Removed(EntryId),
    /// A block of a joined file is being evicted. That frees nothing until the others have left memory too.
    JoinedFileLeaving(FileKey),
    /// A block of a file being written gets other content. Its copies so far must never get the key of the file.
    Superseded(BlockId),
    /// A written file is persisted under a new key.
    Rekeyed {
        from: FileKey,
        to: FileKey,
    },
    /// These two keys name the same file, which was renamed.
    OtherKey(FileKey, FileKey),
    /// A reader names a file by this key.
    Asked(FileKey),

    /// A copy was found on a device at start.
    Restored {
        id: EntryId,
        device: usize,
        block: BlockId,
        file: FilePath,
        bytes: u64,
    },
    /// Answers [`Command::Store`] with the size of the new file, or `None` if there is none.
    Stored {
        target: EntryId,
        bytes: Option<u64>,
    },
    /// The file system of a device has no space, although the cache is below its capacity.
    DeviceFull(usize),
    DeviceFailed(usize),

    /// The pins and this worker's shares of the quotas have changed.
    Rules(Vec<CacheRule>),
    /// Content must leave the devices. `until_ms` is the erasure's `cached_until_ms` by this worker's clock, or later.
    Erased {
        erasure: Box<Erasure>,
        number: u64,
        until_ms: u64,
    },
    /// A block gets bytes from a worker that has carried out the erasures up to this number.
    Copied(BlockId, u64),
    /// The blocks with this key are those of the current version at this path, since this time of the log.
    Renamed(FileKey, FilePath, u64),
    Listed(Box<PinListing>),
    /// Time has passed, on a monotonic clock.
    Tick {
        now_ms: u64,
    },
    /// The worker stops, so all copies to devices are due. Repeat it until [`Cache::is_flushed`](super::Cache::is_flushed).
    Stopping,
}

/// Something to do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Command {
    /// The requested pages belong to the shard, until [`Event::Freed`].
    Grant(Ticket),
    Refuse(Ticket, Refusal),
    /// Remove a block from memory.
    Evict {
        shard: u16,
        id: EntryId,
    },
    /// Move an unfinished block to the worker's disk.
    Spill {
        shard: u16,
        writer: WriterId,
    },
    /// Free the pages of removed blocks.
    Trim {
        shard: u16,
    },
    /// Write a new file with the bytes of a block in memory, of an older file, or of both.
    Store {
        target: EntryId,
        device: usize,
        memory: Option<(u16, EntryId)>,
        file: Option<EntryId>,
    },
    /// Enter a file into the index of its device, so that it is found after a restart.
    Record {
        id: EntryId,
        block: BlockId,
        file: FilePath,
        other_key: Option<FileKey>,
    },
    /// A block in memory was renamed or erased: update its record for the next run of the worker.
    Relabel {
        shard: u16,
        id: EntryId,
    },
    /// Delete a file.
    Delete(EntryId),
}

/// Why there is no memory. Displays as a message for users.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Refusal {
    Full(MemoryUsage),
    Quota {
        limit_bytes: u64,
    },
    /// The block is cached, but its pin is not kept.
    PinLimit {
        limit_bytes: u64,
    },
    /// The writer must go on in a file on the worker's disk.
    Spill,
}

/// The memory that cannot be evicted, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct MemoryUsage {
    pub(crate) capacity_bytes: u64,
    pub(crate) unpersisted_bytes: u64,
    pub(crate) writing_bytes: u64,
    pub(crate) pinned_bytes: u64,
    /// The part of `pinned_bytes` that belongs to scratch files.
    pub(crate) scratch_bytes: u64,
    pub(crate) mapped_bytes: u64,
    pub(crate) fetching_bytes: u64,
}

impl MemoryUsage {
    /// Bytes of writes that are not in an under-store.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.unpersisted_bytes + self.writing_bytes
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        let usage = match self {
            Self::Full(usage) => usage,
            Self::Spill => return write!(f, "other unfinished files hold the memory: write fewer files at once"),
            Self::PinLimit { limit_bytes } => {
                let limit = mib(*limit_bytes);
                return write!(
                    f,
                    "pins may take {limit} MiB of this worker's memory, and the rest is for writers: unpin files, or give \
                     the worker more --memory or a --tier"
                );
            }
            Self::Quota { limit_bytes } => {
                let limit = mib(*limit_bytes);
                return write!(
                    f,
                    "the block does not fit into a quota of {limit} MiB on this worker: see `citius quota`"
                );
            }
        };
        let reasons = [
            (usage.unpersisted_bytes, "hold unpersisted files", "persist or delete must-cache files"),
            (
                usage.writing_bytes,
                "are being written",
                "write fewer files at once, or make room on the disk of --journal",
            ),
            (usage.pinned_bytes - usage.scratch_bytes, "are pinned", "unpin files"),
            (usage.scratch_bytes, "hold scratch files", "close or delete scratch files"),
            (usage.mapped_bytes, "are mapped by clients", "close maps and views, and end or continue stopped programs"),
            (usage.fetching_bytes, "are being fetched", "try again"),
        ];
        let reasons = || reasons.iter().filter(|(bytes, ..)| *bytes > 0);
        write!(f, "the memory tier is full: it has {} MiB", mib(usage.capacity_bytes))?;
        reasons().try_for_each(|(bytes, reason, _)| write!(f, ", {} MiB {reason}", mib(*bytes)))?;
        write!(f, ". Give the worker more with --memory")?;
        reasons().try_for_each(|(.., advice)| write!(f, ", or {advice}"))
    }
}
