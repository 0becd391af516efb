//! Staged writes to an under-store, and the record with which another process can finish or undo one.
//!
//! ```text
//! stage ──write──▶ seal ──▶ StagedRecord ─(the control plane logs an Intent)─▶ publish ──▶ VersionToken
//!                                               │ crash, or no answer
//!                                               └────────▶ settle ──▶ Published(token) | Absent | Unknowable
//! ```
//! A copy within the store takes the same steps, with `copy` instead of `write`.
//!
//! Before `publish`, nothing of a write is visible at its path. A record is small and self-contained: any process can
//! publish a temporary file or a multipart upload. The bytes of a small put are only in the process that staged it, so
//! other processes can settle its record but not publish it. Some stores can neither delete nor abort a pending
//! publication; for them the record contains a time after which nobody may publish it.
//!
//! # Encoding of the record (little endian)
//! ```text
//! version u8 = 1 | body u8 | file_id [16] | len u64 | path: u16 n, n bytes | body...
//! body 0 named   nothing: only path and id are known
//! body 1 temp    inode u64 | mtime_ns i64 | name: u16 n, n bytes
//! body 2 upload  id: u16 n, n bytes | parts: u32 n, each: number u32 | len u64 | tag: u16 n, n bytes
//! body 3 small   publish_by_ms u64
//! body 4 timed   publish_by_ms u64 | as upload
//! body 5 temp    as 1, for a file that has got its attributes
//! body 6 append  publish_by_ms u64 | version: u16 n, n bytes
//! ```

use std::{
    fmt,
    ops::Range,
    sync::LazyLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use async_trait::async_trait;
use bytes::Bytes;
use citius_wire::AttributeChange;
use rustix::time::{ClockId, clock_gettime};

use crate::{Condition, Error, ObjectMetadata, Piece, Result, STAGING, StorePath, UploadShare, VersionToken};

/// Maximum number of parts of an upload, as in S3.
pub const PARTS_MAX: usize = 10_000;
const RECORD_VERSION: u8 = 1;
/// The operation that [`Error::NotSupported`] names if a store cannot copy files.
pub const COPY: &str = "copy a file by itself";
/// The same if it cannot [rewrite](Staged::rewrite) bytes.
pub const REWRITE: &str = "replace bytes of an unfinished write";
/// The same if it takes no [parts of another upload](Staged::begin_upload), or not these.
pub const JOIN_PARTS: &str = "join these parts into an object";

/// Id of a file being written, assigned by the control plane. Never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId(pub [u8; 16]);

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FileId {
    /// Parses 32 lower-case hex digits, as [`fmt::Display`] writes them.
    pub fn from_hex(hex: &str) -> Option<Self> {
        if hex.len() != 32 || !hex.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b)) {
            return None;
        }
        u128::from_str_radix(hex, 16).ok().map(|value| Self(value.to_be_bytes()))
    }
}

/// An uploaded part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// Position in the file, from 1.
    pub number: u32,
    /// Length in bytes.
    pub len: u64,
    /// The store's identifier of the part (an ETag).
    pub tag: String,
}

/// Location of the bytes of a staged write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StagedBody {
    /// Unknown: the record has only path and id. That is enough to clean up and to check the path.
    Named,
    /// A temporary file in the same file system.
    Temp {
        /// Its path, relative to the mount.
        name: String,
        /// Its inode. The rename keeps it.
        inode: u64,
        /// Its modification time after the last byte, in nanoseconds. The rename keeps it.
        mtime_ns: i64,
        /// Whether its attributes have been set. If not, it inherits those of the file that it replaces.
        has_attributes: bool,
    },
    /// The parts of a multipart upload.
    Upload {
        /// The store's id of the upload.
        upload_id: String,
        /// The parts; empty before the seal.
        parts: Vec<Part>,
        /// The deadline for publishing, as in `Small`. It is set when the write is sealed, and only on stores that
        /// cannot abort an upload reliably.
        publish_by_ms: Option<u64>,
    },
    /// The bytes are in the memory of the process that staged the write.
    Small {
        /// No publish request is sent after this time (by [`steady_now_ms`]), so that `settle` can wait until then.
        /// See [`StagedRecord::not_published_since`].
        publish_by_ms: u64,
    },
    /// As `Small`, for bytes that the store adds to an existing object. That object keeps the id of an earlier write.
    Append {
        /// The deadline for publishing, as in `Small`.
        publish_by_ms: u64,
        /// The only version of the object to which the bytes may be added.
        version: String,
    },
}

/// Describes a staged write. The control plane logs it before the publication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StagedRecord {
    /// The path at which the file will appear.
    pub path: StorePath,
    /// The id of the file.
    pub file_id: FileId,
    /// Length in bytes.
    pub len: u64,
    /// Location of the bytes.
    pub body: StagedBody,
}

/// Outcome of a write, determined after a crash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Settled {
    /// The file at the path is this write, in this version.
    Published(VersionToken),
    /// The write was not published, and never will be.
    Absent,
    /// An [append](StagedBody::Append) can no longer happen, and its file has changed. Nothing shows by whose write,
    /// because another writer may have added the same bytes.
    Unknowable,
}

/// A temporary file or upload that a write left behind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OrphanedWrite {
    /// A temporary file of Citius.
    Temp {
        /// The file that was being written.
        file_id: FileId,
        /// Modification time in milliseconds since 1970.
        mtime_ms: i64,
    },
    /// A multipart upload below the mounted prefix. S3 returns neither its creator nor its metadata, so it may belong
    /// to another program: the caller decides by upload id and age. On Swift it may also be an unfinished copy of a
    /// file that was written long ago; only its age shows that.
    Upload {
        /// The target path.
        path: StorePath,
        /// The id of the upload.
        upload_id: String,
        /// The file that was being written, if the store returns it.
        file_id: Option<FileId>,
        /// Start time in milliseconds since 1970.
        begun_ms: i64,
    },
}

/// Result of a garbage collection ([`UnderStore::sweep`](crate::UnderStore::sweep)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SweepReport {
    /// Number of orphaned writes found.
    pub seen: u64,
    /// Number of orphaned writes deleted.
    pub removed: u64,
}

/// A write in progress in this process. If it is dropped without [`Staged::publish`], its temporary file or upload
/// remains until [`crate::UnderStore::settle`]. Call [`Staged::abandon`] to clean up at once.
#[async_trait]
pub trait Staged: Send + Sync {
    /// Returns the write's record in its current state. If the caller logs it early, it can find and remove exactly
    /// this write's leftovers after a crash that happens before the seal.
    fn record(&self) -> StagedRecord;

    /// Sets the metadata of the new object, which is sent with the request that creates the object. For a copy, it
    /// replaces the source's metadata, but for tags and storage settings that it does not name. Call this before
    /// writing the first byte. Metadata that the store cannot hold is left out, and
    /// a store that is not a [`crate::Bucket`] holds none.
    fn set_metadata(&mut self, metadata: &ObjectMetadata) {
        let _ = metadata;
    }

    /// Lets the write have as many bytes in flight as `share` allows, and not only one block. Call this before writing
    /// the first byte. Only a store that takes parts in parallel uses it.
    fn set_share(&mut self, share: UploadShare) {
        let _ = share;
    }

    /// After the publication, returns the metadata that says how an object store has encrypted the object. That may be
    /// by a default of the bucket.
    fn take_encryption(&mut self) -> ObjectMetadata {
        ObjectMetadata::new()
    }

    /// Appends bytes. When this returns they may be buffered, uploaded or written.
    async fn write(&mut self, bytes: Bytes) -> Result<()>;

    /// Appends bytes that may not be verified yet. If they are damaged, this or a later call up to the seal fails.
    async fn write_piece(&mut self, piece: Piece) -> Result<()> {
        self.write(piece.verified()?).await
    }

    /// Makes the store copy all `len` bytes of a version of one of its own files, instead of receiving bytes with
    /// [`Staged::write`]. In an object store the copy gets the properties of its source,
    /// such as its encryption key, so the adapter reads and sends the bytes itself if the store cannot copy.
    /// The copy may still be in progress when this returns. A missing version, or a store that
    /// cannot copy after all, may then be reported by the seal or the publication.
    async fn copy(&mut self, from: &StorePath, token: &VersionToken, len: u64) -> Result<()>;

    /// Appends a byte range of another file in the same store. `len` is the length of that whole file. If the store
    /// [copies ranges](crate::Bucket::copies_ranges), the bytes need not pass through this process. As with
    /// [`Staged::copy`], a failure may be reported only by a later call. Only a [`crate::Bucket`] supports this.
    async fn append_copy(&mut self, from: &StorePath, token: &VersionToken, len: u64, range: Range<u64>) -> Result<()> {
        let _ = (token, len, range);
        Err(Error::NotSupported { store: from.to_string(), operation: COPY })
    }

    /// Replaces bytes that were written earlier. `bytes` is the new content at `offset`, and differs from the old only
    /// within `changed`, which are ranges of the file. After an error the write must be abandoned.
    ///
    /// # Errors
    /// `NotSupported` if the store cannot take the change without a new write.
    async fn rewrite(&mut self, offset: u64, bytes: Bytes, changed: &[Range<u64>]) -> Result<()> {
        let _ = (offset, bytes, changed);
        Err(Error::NotSupported { store: self.record().path.to_string(), operation: REWRITE })
    }

    /// Begins a multipart upload with the metadata and the label of this write, whose parts any process can then
    /// [send](Staged::put_part). [`Staged::record`] describes it. Only a store that
    /// [takes such parts](crate::Bucket::joins_parts) supports this.
    async fn begin_upload(&mut self) -> Result<()> {
        Err(Error::NotSupported { store: self.record().path.to_string(), operation: JOIN_PARTS })
    }

    /// Sends a part to such an upload for the path of this write, and returns its tag. A request may land late, so a
    /// number must always get the same content.
    async fn put_part(&self, upload: &StagedRecord, number: u32, content: Vec<Piece>) -> Result<String> {
        let _ = (number, content);
        Err(Error::NotSupported { store: upload.path.to_string(), operation: JOIN_PARTS })
    }

    /// Makes all `parts` of such an upload the whole content of this write, which is then sealed and has the upload's id.
    fn take_parts(&mut self, upload: &StagedRecord, parts: Vec<Part>) -> Result<()> {
        let _ = parts;
        Err(Error::NotSupported { store: upload.path.to_string(), operation: JOIN_PARTS })
    }

    /// Makes every byte durable in the store, and returns the record that is needed to publish the write. The bytes of
    /// a small put stay in memory instead. A second call returns a new record, with a new deadline if the record has
    /// one.
    async fn seal(&mut self) -> Result<StagedRecord>;

    /// Sets attributes on a sealed write. It first inherits the attributes of the file that it will replace, and then
    /// `change` is applied, as far as the store [keeps](crate::UnderStore::kept_attributes) such attributes. Seal the
    /// write again afterwards to get its new record, even if this call fails.
    ///
    /// In a bucket, `change` becomes the object's [label](citius_wire::Label). That can be done from the start, but
    /// only until a multipart upload has begun.
    async fn set_attributes(&mut self, change: &AttributeChange) -> Result<()> {
        let _ = change;
        Err(Error::NotSupported { store: self.record().path.to_string(), operation: "set attributes" })
    }

    /// Makes the sealed write visible. If the error [refuses](Error::refuses_publication) the publication, it did not
    /// happen. After any other error the outcome is unknown until [`crate::UnderStore::settle`]. After every error,
    /// settle or abandon.
    async fn publish(&mut self, condition: &Condition) -> Result<VersionToken>;

    /// Cancels the write and deletes what was staged.
    async fn abandon(&mut self) -> Result<()>;
}

/// The clock for the deadlines in records, in milliseconds since 1970. It reads the system time once, at its first use
/// in this process, and is monotonic from then on. It keeps counting while the machine is suspended.
pub fn steady_now_ms() -> u64 {
    static START: LazyLock<(Duration, Duration)> =
        LazyLock::new(|| (since_boot(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()));
    let (boot, wall) = *START;
    (wall + since_boot().saturating_sub(boot)).as_millis() as u64
}

fn since_boot() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

impl StagedRecord {
    /// Creates a record of a write of which only path and id are known.
    pub fn named(path: StorePath, file_id: FileId) -> Self {
        Self { path, file_id, len: 0, body: StagedBody::Named }
    }

    /// Lowers the record's publication deadline to `since_ms`, a time of [`steady_now_ms`]. The caller guarantees that
    /// no publish request was sent after that time, so `settle` has to wait only for earlier requests. Pass zero if no
    /// request is in flight.
    pub fn not_published_since(self, since_ms: u64) -> Self {
        self.map_time_limit(|publish_by_ms| since_ms.min(publish_by_ms))
    }

    /// Lowers the record's deadline after [`Staged::publish`] has failed with `error`. The caller must not try to
    /// publish it again.
    pub fn after_failure(self, error: &Error) -> Self {
        self.not_published_since(if error.refuses_publication() { 0 } else { steady_now_ms() })
    }

    /// Whether the record has a deadline, and at most `time` is left until then.
    pub fn expires_within(&self, time: Duration) -> bool {
        match self.body {
            StagedBody::Small { publish_by_ms }
            | StagedBody::Append { publish_by_ms, .. }
            | StagedBody::Upload { publish_by_ms: Some(publish_by_ms), .. } => {
                Duration::from_millis(publish_by_ms.saturating_sub(steady_now_ms())) <= time
            }
            StagedBody::Named | StagedBody::Temp { .. } | StagedBody::Upload { publish_by_ms: None, .. } => false,
        }
    }

    /// Converts the record's deadline from this process's clock to another clock, whose current time is `now_ms`. Call
    /// this before the record leaves the process.
    pub fn exported(self, now_ms: u64) -> Self {
        self.shift_time_limit(steady_now_ms(), now_ms)
    }

    /// The inverse of [`Self::exported`], for a record that comes from another process.
    pub fn imported(self, now_ms: u64) -> Self {
        self.shift_time_limit(now_ms, steady_now_ms())
    }

    fn shift_time_limit(self, from_ms: u64, to_ms: u64) -> Self {
        self.map_time_limit(|ms| if ms == 0 { 0 } else { ms.saturating_add(to_ms).saturating_sub(from_ms) })
    }

    fn map_time_limit(mut self, change: impl FnOnce(u64) -> u64) -> Self {
        match &mut self.body {
            StagedBody::Small { publish_by_ms }
            | StagedBody::Append { publish_by_ms, .. }
            | StagedBody::Upload { publish_by_ms: Some(publish_by_ms), .. } => {
                *publish_by_ms = change(*publish_by_ms);
            }
            StagedBody::Named | StagedBody::Temp { .. } | StagedBody::Upload { publish_by_ms: None, .. } => {}
        }
        self
    }

    /// Encodes the record as shown in the module documentation.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + self.path.as_str().len());
        let tag = match &self.body {
            StagedBody::Named => 0,
            StagedBody::Temp { has_attributes: false, .. } => 1,
            StagedBody::Temp { has_attributes: true, .. } => 5,
            StagedBody::Upload { publish_by_ms: None, .. } => 2,
            StagedBody::Upload { publish_by_ms: Some(_), .. } => 4,
            StagedBody::Small { .. } => 3,
            StagedBody::Append { .. } => 6,
        };
        out.extend_from_slice(&[RECORD_VERSION, tag]);
        out.extend_from_slice(&self.file_id.0);
        out.extend_from_slice(&self.len.to_le_bytes());
        put_text(&mut out, self.path.as_str());
        match &self.body {
            StagedBody::Named => {}
            StagedBody::Temp { name, inode, mtime_ns, .. } => {
                out.extend_from_slice(&inode.to_le_bytes());
                out.extend_from_slice(&mtime_ns.to_le_bytes());
                put_text(&mut out, name);
            }
            StagedBody::Upload { upload_id, parts, publish_by_ms } => {
                if let Some(publish_by_ms) = publish_by_ms {
                    out.extend_from_slice(&publish_by_ms.to_le_bytes());
                }
                put_text(&mut out, upload_id);
                out.extend_from_slice(&(parts.len() as u32).to_le_bytes());
                for part in parts {
                    out.extend_from_slice(&part.number.to_le_bytes());
                    out.extend_from_slice(&part.len.to_le_bytes());
                    put_text(&mut out, &part.tag);
                }
            }
            StagedBody::Small { publish_by_ms } => out.extend_from_slice(&publish_by_ms.to_le_bytes()),
            StagedBody::Append { publish_by_ms, version } => {
                out.extend_from_slice(&publish_by_ms.to_le_bytes());
                put_text(&mut out, version);
            }
        }
        out
    }

    /// Decodes a record.
    ///
    /// # Errors
    /// `BadRecord` for anything that [`StagedRecord::encode`] did not write.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let mut reader = Reader(bytes);
        if reader.array::<1>()? != [RECORD_VERSION] {
            return Err(Error::BadRecord { reason: "its version is unknown" });
        }
        let [tag] = reader.array::<1>()?;
        let file_id = FileId(reader.array()?);
        let len = u64::from_le_bytes(reader.array()?);
        let path = StorePath::parse(&reader.text()?)?;
        let body = match tag {
            0 => StagedBody::Named,
            1 | 5 => StagedBody::Temp {
                inode: u64::from_le_bytes(reader.array()?),
                mtime_ns: i64::from_le_bytes(reader.array()?),
                name: reader.text()?,
                has_attributes: tag == 5,
            },
            2 | 4 => {
                let publish_by_ms = if tag == 4 { Some(u64::from_le_bytes(reader.array()?)) } else { None };
                let upload_id = reader.text()?;
                let count = u32::from_le_bytes(reader.array()?) as usize;
                if count > PARTS_MAX {
                    return Err(Error::BadRecord { reason: "it has more parts than an upload may have" });
                }
                let mut parts = Vec::new();
                for _ in 0..count {
                    let number = u32::from_le_bytes(reader.array()?);
                    let len = u64::from_le_bytes(reader.array()?);
                    parts.push(Part { number, len, tag: reader.text()? });
                }
                StagedBody::Upload { upload_id, parts, publish_by_ms }
            }
            3 => StagedBody::Small { publish_by_ms: u64::from_le_bytes(reader.array()?) },
            6 => StagedBody::Append { publish_by_ms: u64::from_le_bytes(reader.array()?), version: reader.text()? },
            _ => return Err(Error::BadRecord { reason: "its body is of an unknown kind" }),
        };
        if !reader.0.is_empty() {
            return Err(Error::BadRecord { reason: "bytes are left over" });
        }
        Ok(Self { path, file_id, len, body })
    }
}

/// The path of a temporary file in the staging folder of a file system.
pub fn staging_path(file_id: FileId) -> String {
    format!("{STAGING}/{file_id}")
}

/// The path of a temporary file beside its target, for targets to which a file from the staging folder cannot be moved.
pub fn staging_path_beside(path: &StorePath, file_id: FileId) -> String {
    let name = format!("{STAGING}-{file_id}");
    match path.parent() {
        Some(parent) if !parent.is_root() => format!("{parent}/{name}"),
        _ => name,
    }
}

/// Sorts parts and checks that they are numbered 1..=n.
pub fn ordered_parts(path: &StorePath, mut parts: Vec<Part>) -> Result<Vec<Part>> {
    parts.sort_by_key(|part| part.number);
    let whole = parts.iter().zip(1..).all(|(part, number)| part.number == number);
    if parts.is_empty() || parts.len() > PARTS_MAX || !whole {
        return Err(Error::Store {
            path: path.to_string(),
            source: "the parts of the upload are not numbered 1, 2, 3... without a gap".into(),
        });
    }
    Ok(parts)
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    let len = u16::try_from(text.len()).expect("paths, upload ids and etags are shorter than 64 KiB");
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(text.as_bytes());
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(Error::BadRecord { reason: "it is cut short" })?;
        self.0 = rest;
        Ok(*head)
    }

    fn text(&mut self) -> Result<String> {
        let len = usize::from(u16::from_le_bytes(self.array()?));
        if len > self.0.len() {
            return Err(Error::BadRecord { reason: "it is cut short" });
        }
        let (head, rest) = self.0.split_at(len);
        self.0 = rest;
        String::from_utf8(head.to_vec()).map_err(|_| Error::BadRecord { reason: "a text in it is not UTF-8" })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record(body: StagedBody) -> StagedRecord {
        StagedRecord { path: StorePath::parse("d/f").unwrap(), file_id: FileId([7; 16]), len: 0x0102, body }
    }

    #[test]
    fn golden_bytes() {
        let mut expected = vec![1, 3];
        expected.extend([7; 16]);
        expected.extend([2, 1, 0, 0, 0, 0, 0, 0, 3, 0, b'd', b'/', b'f', 9, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(record(StagedBody::Small { publish_by_ms: 9 }).encode(), expected);
        let append = record(StagedBody::Append { publish_by_ms: 9, version: "v".into() }).encode();
        assert_eq!(append, [&citius_wire::APPEND_RECORD_START[..], &expected[2..], b"\x01\0v"].concat());
        // A timed upload starts like a small put and continues like an upload.
        let upload = |publish_by_ms| record(StagedBody::Upload { upload_id: "u".into(), parts: vec![], publish_by_ms });
        expected[1] = 4;
        expected.extend([1, 0, b'u', 0, 0, 0, 0]);
        assert_eq!(upload(Some(9)).encode(), expected);
        expected[1] = 2;
        expected.drain(31..39);
        assert_eq!(upload(None).encode(), expected);
    }

    #[test]
    fn every_prefix_and_every_suffix_is_refused() {
        let parts = vec![Part { number: 1, len: 5, tag: "\"e\"".into() }];
        for publish_by_ms in [None, Some(9)] {
            let parts = parts.clone();
            let bytes = record(StagedBody::Upload { upload_id: "u".into(), parts, publish_by_ms }).encode();
            for end in 0..bytes.len() {
                assert!(matches!(StagedRecord::decode(&bytes[..end]), Err(Error::BadRecord { .. })), "{end}");
            }
            let mut longer = bytes;
            longer.push(0);
            assert!(StagedRecord::decode(&longer).is_err());
        }
    }

    #[test]
    fn file_ids_round_trip_as_hex() {
        let id = FileId([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 255]);
        assert_eq!(id.to_string(), "000102030405060708090a0b0c0d0eff");
        assert_eq!(FileId::from_hex(&id.to_string()), Some(id));
        assert_eq!(FileId::from_hex("000102030405060708090A0B0C0D0EFF"), None);
        assert_eq!(FileId::from_hex("+00102030405060708090a0b0c0d0eff"), None);
    }

    fn body() -> impl Strategy<Value = StagedBody> {
        prop_oneof![
            Just(StagedBody::Named),
            (any::<u64>(), ".{0,40}")
                .prop_map(|(publish_by_ms, version)| StagedBody::Append { publish_by_ms, version }),
            (any::<u64>(), any::<i64>(), "[a-z/]{0,20}", any::<bool>()).prop_map(
                |(inode, mtime_ns, name, has_attributes)| StagedBody::Temp { name, inode, mtime_ns, has_attributes }
            ),
            (
                "[ -~]{0,40}",
                prop::collection::vec((any::<u32>(), any::<u64>(), "\\PC{0,9}"), 0..20),
                any::<Option<u64>>()
            )
                .prop_map(|(upload_id, parts, publish_by_ms)| StagedBody::Upload {
                    upload_id,
                    parts: parts.into_iter().map(|(number, len, tag)| Part { number, len, tag }).collect(),
                    publish_by_ms,
                }),
            any::<u64>().prop_map(|publish_by_ms| StagedBody::Small { publish_by_ms }),
        ]
    }

    proptest! {
        #[test]
        fn records_round_trip(path in "[a-zü %#+]{1,9}(/[a-z]{1,9}){0,3}", id: [u8; 16], len: u64, body in body()) {
            let record = StagedRecord { path: StorePath::parse(&path).unwrap(), file_id: FileId(id), len, body };
            prop_assert_eq!(StagedRecord::decode(&record.encode()).unwrap(), record);
        }

        #[test]
        fn hostile_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = StagedRecord::decode(&bytes);
        }
    }
}
