//! Messages between a client and a worker's shard.
//!
//! ```text
//! client                                shard
//!   handshake                    <->             the acceptor passes the socket to the shard in the hello
//!   Attach{capability}           ->
//!                                <-     Attached{handle}
//!   Read{handle, offset, length} ->              any number in flight, answered in any order
//!                                <-     ReadReply{offset, crcs} + payload
//! ```
//!
//! All offsets are offsets in the file, and the range of one request lies within one block. The reply to a read
//! contains whole sectors with the checksum of each; the last sector of a file may be short.

use crate::capability::Capability;
use crate::ids::{FileKey, Handle, Incarnation, WorkerId};
use crate::objects::Properties;
use crate::writes::Closing;
use core::fmt;
use core::ops::Range;
use rkyv::with::InlineAsBox;
use rkyv::{Archive, Deserialize, Serialize};

/// The most bytes in one read or write.
pub const TRANSFER_BYTES_MAX: u32 = 4 << 20;
/// The most bytes of a small file: one that a [`Put`] writes.
pub const PUT_BYTES_MAX: usize = 256 << 10;
/// The most changed bytes in a [`Patch`].
pub const PATCH_BYTES_MAX: usize = 2 << 20;
/// The most ranges that they may be in.
pub const PATCH_RANGES_MAX: usize = 4096;
/// The most [`Stage::copied`] ranges of one block.
pub const COPIED_RANGES_MAX: usize = 64;

const _: () = assert!(TRANSFER_BYTES_MAX as usize + crate::units::SECTOR_BYTES * 2 <= crate::frame::PAYLOAD_BYTES_MAX);

/// Attaches a capability to this connection.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Attach {
    /// The capability from `open` or `create`.
    pub capability: Capability,
}

/// Answers [`Attach`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attached {
    /// Identifies the capability in later requests on this connection.
    pub handle: Handle,
    /// The number of the last [erasure](crate::Erasure) that the worker has carried out. Another worker must apply the
    /// later ones to the bytes that it gets.
    pub erased_until: u64,
}

/// A [`Read`] of all of a small file, which carries its capability instead of a handle. That saves the round trip of an
/// [`Attach`] that no second read would use. The reply is that of the `Read`, also in its [`Kind`](crate::Kind).
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Get {
    /// The file.
    pub file: Attach,
    /// Its length.
    pub length: u32,
    /// As in a [`Read`].
    pub mode: ReadMode,
}

impl Get {
    /// The read that this stands for. Its handle means nothing.
    pub const fn read(&self) -> Read {
        Read { handle: Handle(0), length: self.length, offset: 0, mode: self.mode }
    }
}

/// Releases a handle.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct Detach {
    /// The handle to release.
    pub handle: Handle,
}

/// Reports success, for requests without a result.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done {}

/// Reads bytes of one block.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    /// The file.
    pub handle: Handle,
    /// Number of bytes: at most [`TRANSFER_BYTES_MAX`], and within the block.
    pub length: u32,
    /// Offset in the file.
    pub offset: u64,
    /// The effect of the read on the worker's cache.
    pub mode: ReadMode,
}

/// The effect of a read on the cache.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Default)]
#[rkyv(derive(Debug, Clone, Copy, PartialEq, Eq))]
#[repr(u8)]
pub enum ReadMode {
    /// Fetches missing data and caches it.
    #[default]
    Cache = 1,
    /// Fetches missing data but does not cache it.
    NoCache = 2,
    /// Like `Cache`, but also fetches again the sectors whose checksum did not match at the reader.
    Refetch = 3,
    /// Fetches nothing: data that is not cached is `NotFound`. A worker reads from the former owner of a block this
    /// way, and a publisher from a block that is not sealed yet.
    Resident = 4,
    /// Like `Cache`, but also moves a block that is on disk to memory at once.
    Promote = 5,
    /// Like `NoCache`, whoever owns the block. A worker that cannot use the under-store reads through another one this
    /// way.
    Relay = 6,
    /// Like `Relay`, for a worker that caches the bytes: those of a file that is being changed are refused with
    /// `NoSpace`.
    RelayToCache = 7,
    /// Reads an extra copy, and waits for bytes that are on their way. Others are `NotFound`, until enough of the block
    /// has been asked for: a worker with room to spare then copies it.
    IfCopied = 8,
    /// Like `IfCopied`, but the worker makes room and copies the block at once. It follows a redirection.
    Copy = 9,
}

/// Answers [`Read`]. The payload contains the bytes from `offset` on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ReadReply {
    /// Offset of the payload in the file: the start of the first requested sector.
    pub offset: u64,
    /// The CRC32 of each sector of the payload.
    pub crcs: Box<[u32]>,
}

/// The form of [`ReadReply`] that a shard encodes. It borrows the checksums from their table, and its archive is the
/// same.
#[derive(Archive, Serialize)]
pub struct ReadReplyView<'a> {
    /// See [`ReadReply::offset`].
    pub offset: u64,
    /// See [`ReadReply::crcs`].
    #[rkyv(with = InlineAsBox)]
    pub crcs: &'a [u32],
}

/// Fetches bytes of one block into the cache without sending them. Bytes in a disk tier stay there.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct ReadAhead {
    /// The file.
    pub handle: Handle,
    /// Number of bytes. Those past the end of the block are ignored.
    pub length: u32,
    /// Offset in the file.
    pub offset: u64,
}

/// Asks the owner of a block for a worker to copy it from, and offers the sender as a source for later ones. The reply
/// comes when the owner has all of the block. Only for the cluster's token.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct FindSource {
    /// The file.
    pub file: Attach,
    /// The block.
    pub index: u32,
    /// The sender.
    pub copier: WorkerId,
    /// The sources that have failed it so far.
    pub failed: Vec<WorkerId>,
}

/// Answers [`FindSource`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundSource {
    /// A worker that has the block, or is getting it.
    pub worker: WorkerId,
    /// The bytes of the block that were fetched for readers, and that none has got yet. They are the copier's misses.
    pub unused_bytes: u32,
}

/// Appends the payload to one block of a file being written. Each byte is written once, from the start of the block to
/// its end.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct Write {
    /// The file; its capability must allow writing.
    pub handle: Handle,
    /// Offset in the file. It must be the end of the bytes already written to this block.
    pub offset: u64,
}

/// Marks a block of a file being written as complete.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct Seal {
    /// The file.
    pub handle: Handle,
    /// The block.
    pub index: u32,
    /// Bytes in the block. Only the last block of a file may be shorter than the block size.
    pub length: u32,
}

/// Tells the publisher (the worker that owns block 0) that a block is sealed, so that it can stage the block. Blocks
/// are staged in order.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Stage {
    /// The file.
    pub handle: Handle,
    /// The block.
    pub index: u32,
    /// Bytes in the block.
    pub length: u32,
    /// Those that begin in the block, in order. They may reach into later blocks. A block that has no other bytes need
    /// not be written at all.
    pub copied: Vec<CopiedRange>,
}

/// Tells the publisher how much of the next block its owner has received, so that the whole
/// [parts](crate::Created::part_bytes) among those bytes are uploaded before the block is sealed. The block must be written
/// with [`Write`], and no range of the file may be copied.
///
/// This is a hint, and the writer can ignore the reply. The block's [`Stage`] uploads what is left, and reports any
/// failure.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct StageParts {
    /// The file.
    pub handle: Handle,
    /// The block.
    pub index: u32,
    /// Bytes in the block so far. A part counts once a whole sector follows it.
    pub length: u32,
}

/// Bytes of a file being written that its bucket copies from another of its objects.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CopiedRange {
    /// Their offset in the file being written.
    pub offset: u64,
    /// The file that has them, in the same mount.
    pub source: Attach,
    /// Their place in that file.
    pub range: Range<u64>,
}

/// Has the under-store fill a file being written with a copy of another of its files, so that no blocks are sent. The
/// reply comes when the copy is complete.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct StageCopy {
    /// The file being written.
    pub handle: Handle,
    /// The capability of the source file, from `open`.
    pub capability: Capability,
}

/// Reports that the publisher has staged a block. The worker that holds the block may evict it now, because it is in
/// the under-store.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct Staged {
    /// The file.
    pub handle: Handle,
    /// The block.
    pub index: u32,
}

/// Has the owner of a staged block discard all of its copies, so that the writer can write and seal it again. The file
/// must not be published before a [`Restage`] of the block.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct Reopen {
    /// The file.
    pub handle: Handle,
    /// The block.
    pub index: u32,
}

/// Has the publisher upload again those parts that have changed in a reopened block. Any failure ends the write.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Restage {
    /// The file.
    pub handle: Handle,
    /// The block.
    pub index: u32,
    /// Bytes in the block, as before.
    pub length: u32,
    /// Ranges of the file within the block. They cover all changed bytes.
    pub changed: Vec<Range<u64>>,
}

/// Has the publisher make the complete file visible in the under-store. When the reply arrives, `close` returns.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Publish {
    /// The file.
    pub handle: Handle,
    /// The length of the file. All its blocks must be staged; that of a small file need only be sealed.
    pub length: u64,
    /// The rest of its close.
    pub closing: Closing,
}

/// Answers [`Publish`]: the file is in the under-store.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// The new key of the file, which replaces the one it was written under.
    pub file: FileKey,
    /// The ETag that its bucket has given it, without quotes.
    pub etag: Option<String>,
    /// The properties that say how its bucket has encrypted it.
    pub encryption: Properties,
}

impl Published {
    /// The reply for a file about which nothing but its key is to be said.
    pub const fn of(file: FileKey) -> Self {
        Self { file, etag: None, encryption: Vec::new() }
    }
}

/// Writes all of a small file, which is the payload, and has at most [`PUT_BYTES_MAX`]. It stands for [`Attach`],
/// [`Write`] and [`Seal`], and then for [`Publish`] or [`Commit`] if the write type needs one. The reply has a new key
/// only if the file was published. It can be repeated.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Put {
    /// The capability from `create`.
    pub capability: Capability,
    /// The run of the worker in the ring of the file. A later one refuses the request: it cannot know whether this one
    /// has published the file.
    pub incarnation: Incarnation,
    /// As [`Commit::must_sync`].
    pub must_sync: bool,
    /// The CRC32 of the payload.
    pub crc: u32,
    /// As [`Publish::closing`].
    pub closing: Closing,
}

/// Writes a block of an `async-through` file that is the same block of a pending one, with some changes. Both files
/// must have the same epoch, place and block size, and so the same holders. Each holder of the block gets this request,
/// and reuses the bytes in its journal. It fails with `NotFound` if the source has left the journal. After the
/// reply, the block is on its way to the disk, and a [`Commit`] may follow.
#[derive(Archive, Serialize, Deserialize, Clone)]
pub struct Patch {
    /// The file being written.
    pub handle: Handle,
    /// The pending file.
    pub source: Attach,
    /// The content of the changed ranges; at most [`PATCH_BYTES_MAX`].
    pub bytes: Vec<u8>,
    /// The block to make.
    pub block: PatchedBlock,
}

/// The shape of the block that a [`Patch`] makes.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PatchedBlock {
    /// Its index in both files.
    pub index: u32,
    /// Its new length in bytes. What it grows by is zero, unless it is changed.
    pub length: u32,
    /// As offsets in the block; at most [`PATCH_RANGES_MAX`].
    pub changed: Vec<Range<u32>>,
}

impl fmt::Debug for Patch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Patch({}, {} bytes)", self.handle, self.bytes.len())
    }
}

/// Has a worker promise to keep its sealed blocks of an `async-through` file until the file is persisted. The writer
/// sends it to one shard of each such worker before it completes the file.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct Commit {
    /// The file.
    pub handle: Handle,
    /// Whether the reply waits until the blocks are synced to the worker's journal.
    pub must_sync: bool,
}

/// Loads one complete block into memory. It carries its capability instead of a handle, since no read may follow.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Load {
    /// The capability from `open`.
    pub capability: Capability,
    /// The block.
    pub index: u32,
    /// Why it is wanted.
    pub reason: LoadReason,
}

/// Why a block is loaded, which decides what it may displace.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LoadReason {
    /// A user has asked for it.
    #[default]
    Requested,
    /// A reader is about to reach it. It displaces what that read would.
    Upcoming,
    /// A reader may want it at some time. It displaces only idle blocks, and otherwise fails with `NoSpace`.
    Speculative,
    /// A user wants it on the host of this worker, whoever owns it.
    Copy,
}

/// Requests the headers of an object in a bucket. A worker caches those that arrive with content, so it goes to the
/// owner of a block that was just read. If the worker has none that are current, it asks the master.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Describe {
    /// The object.
    pub file: Attach,
    /// Its path in the namespace.
    pub path: String,
    /// Its modification time. A rewrite with the same content keeps the version, so older headers are not used.
    pub modified_ms: u64,
    /// A hash of the properties that the masters keep for it, which reveals changes of its tags.
    pub properties_hash: u64,
}

/// Answers [`Describe`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// The object's metadata, with either its tags or their [number](crate::TAG_COUNT_PROPERTY).
    pub headers: Properties,
}

/// Drops the clean blocks of a file from the cache of this shard.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct Free {
    /// The file.
    pub handle: Handle,
}

/// Answers [`Free`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freed {
    /// Bytes dropped from the cache.
    pub bytes: u64,
}

/// Lists the blocks of a file that this shard has cached.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct Resident {
    /// The file.
    pub handle: Handle,
}

/// One block that this shard has cached, completely or in part.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ResidentBlock {
    /// The index of the block.
    pub index: u32,
    /// Valid bytes in memory.
    pub memory_bytes: u64,
    /// Valid bytes on disk.
    pub disk_bytes: u64,
    /// The name of the disk tier that holds them; empty if none does.
    pub disk_tier: String,
    /// Bytes that are valid in any tier, each counted once.
    pub cached_bytes: u64,
    /// Whether all its bytes are valid.
    pub complete: bool,
    /// Whether it is not yet in the under-store.
    pub dirty: bool,
}

/// Answers [`Resident`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ResidentReply {
    /// The cached blocks, sorted by index.
    pub blocks: Vec<ResidentBlock>,
}

/// Requests a read-only descriptor of one block. Unix socket only.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct Map {
    /// The file.
    pub handle: Handle,
    /// The block.
    pub index: u32,
    /// How to treat a block that the shard does not hold completely.
    pub mode: MapMode,
}

/// Treatment of a block that a client wants to map and that the shard does not hold completely.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[rkyv(derive(Debug, Clone, Copy, PartialEq, Eq))]
#[repr(u8)]
pub enum MapMode {
    /// Nothing: the block is `NotFound`.
    Resident = 1,
    /// It fetches the missing parts, if it owns the block.
    Complete = 2,
    /// Like `Complete`, but also for blocks of other workers. It keeps a copy, which the clients of its host share.
    Copy = 3,
    /// Like `Copy`, for a reader who can do without: `NoSpace` if the copy would displace a block that the worker owns.
    CopyIfRoom = 4,
}

/// Answers [`Map`]. The descriptor is sent with this frame: a sealed memfd of the block or of its whole file, which
/// never changes.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Mapped {
    /// Bytes in the block. A memfd of one block consists of whole pages, and is zero after these bytes.
    pub length: u32,
    /// The CRC32 of each sector.
    pub crcs: Vec<u32>,
    /// The start of the block in the memfd, in bytes: a multiple of the page size.
    pub offset: u64,
}

/// Requests a read-only descriptor of a sealed memfd with exactly the bytes of a file, which the worker has verified.
/// It goes to the shard that has block 0. Unix socket only.
///
/// Nothing is fetched, and no copy is awaited: the reply is `NotFound` unless the blocks are joined in such a memfd. If
/// the worker has them all in memory, it then begins to join them, or answers `NoSpace`.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct MapFile {
    /// The file.
    pub handle: Handle,
}

/// Tells a worker that a client will send [`MapFile`]. From now on it joins the blocks of each file of at least
/// [`JOINED_BYTES_MIN`](crate::units::JOINED_BYTES_MIN) that it has completely. The reply comes when it has done so for
/// the files that it has fetched before. It goes to any shard. Unix socket only.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct JoinFiles {}

/// Requests a descriptor through which the client writes one block. Unix socket only. Unmap the block before [`Seal`],
/// which returns it to the shard.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct MapWrite {
    /// The file; its capability must allow writing.
    pub handle: Handle,
    /// The block.
    pub index: u32,
}

/// Asks which blocks the worker wants its clients to unmap. A long poll: the reply comes when that list has another
/// version than `seen`. Unix socket only.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct Recall {
    /// The version of the last reply; 0 at first.
    pub seen: u64,
}

/// Answers [`Recall`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Recalled {
    /// The version of this list.
    pub version: u64,
    /// The inode numbers of the memfds to unmap.
    pub inodes: Vec<u64>,
}

/// Requests the counters of a shard.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct CountersRequest {}
