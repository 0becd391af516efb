//! The frames of a single `stat`, which is most of what masters are asked.
//!
//! They are an ordinary [`Batch`] and its reply. But their shape is fixed, so they are read and written
//! here directly, in a fraction of the time of rkyv's general code. Tests compare the two byte by byte.
//!
//! ```text
//!  request: | zeros | path | Operation: tag, string, unused           | first u64 | vector |
//!  reply:   | zeros | path | Ok, Outcome: tag, FileInfo: string, ...  |             vector |
//! ```
//! A string and a vector are eight bytes that point back to their content.

use crate::added::{Layout, append_archive};
use crate::attributes::Attributes;
use crate::codec::{Encoder, Head};
use crate::frame::{Flags, HEADER_ALIGN, Kind, PRELUDE_BYTES, Prelude, write_checksum};
use crate::meta::{Batch, BatchReply, FileInfo, Operation, Outcome};
use crate::path::PATH_BYTES_MAX;
use crate::status::Failure;
use core::ops::RangeInclusive;
use rkyv::Archived;

const OPERATION_BYTES: usize = size_of::<Archived<Operation>>();
const RESULT_BYTES: usize = size_of::<Archived<Result<Outcome, Failure>>>();
const POINTER_BYTES: usize = 8;
const SERIAL_BYTES: usize = 8;
const ATTRIBUTES_BYTES: usize = size_of::<Archived<Attributes>>();
const TAG_SOME: u8 = 1;
const TAG_STAT: u8 = 0;
const TAGS_OK_INFO: [u8; 2] = [0, 1];
/// rkyv stores a shorter string in the place of its pointer.
const PATH_BYTES: RangeInclusive<usize> = POINTER_BYTES + 1..=PATH_BYTES_MAX;

/// A request that consists of one `stat`.
#[derive(Clone, Copy, Debug)]
pub struct SingleStat<'a> {
    request_id: u64,
    path: &'a str,
}

/// The archive of the attributes in a reply, or nothing. It follows the path.
pub struct StatAttributes(Vec<u8>);

impl StatAttributes {
    /// `None` if the reply needs the general encoder.
    #[inline]
    pub fn of(info: &FileInfo) -> Option<Self> {
        let mut archive = Vec::new();
        let is_plain = |attributes: &Attributes| append_archive(attributes, &mut archive) == Layout::Plain;
        (!info.has_acl && info.etag.is_none() && info.attributes.as_deref().is_none_or(is_plain))
            .then_some(Self(archive))
    }
}

impl<'a> SingleStat<'a> {
    /// Recognises the request. `None` says nothing about the frame: decode it in the general way.
    #[inline]
    pub fn recognise(head: &Head<'a>) -> Option<Self> {
        let Prelude { kind: Kind::Batch, flags: Flags(0), payload_len: 0, request_id, .. } = head.prelude else {
            return None;
        };
        let (rest, vector) = head.header.split_last_chunk::<POINTER_BYTES>()?;
        let (rest, operation) = rest.split_last_chunk::<{ OPERATION_BYTES + SERIAL_BYTES }>()?;
        let length = usize::from(operation[1] & 0x3f) | usize::from(operation[2]) << 6;
        let is_stat = *vector == vector_of_one(operation.len())
            && operation[0] == TAG_STAT
            && PATH_BYTES.contains(&length)
            && operation[1..=POINTER_BYTES] == string(length, size_of_val(&TAG_STAT));
        let start = rest.len().checked_sub(length).filter(|_| is_stat)?;
        Some(Self { request_id, path: str::from_utf8(&rest[start..]).ok()? })
    }

    /// The path, as the client has sent it.
    pub fn path(&self) -> &'a str {
        self.path
    }

    /// Appends the reply, with the path of the request in place of that in `info`, and without [`FileInfo::own`].
    #[inline]
    pub fn reply(&self, encoder: &mut Encoder, out: &mut Vec<u8>, info: FileInfo) {
        match StatAttributes::of(&info) {
            Some(attributes) => self.reply_directly(out, &info, &attributes),
            None => self.reply_with(
                encoder,
                out,
                Ok(Outcome::Info(FileInfo { path: self.path.to_owned(), own: Default::default(), ..info })),
            ),
        }
    }

    /// Appends any reply, in the general way.
    pub fn reply_with(&self, encoder: &mut Encoder, out: &mut Vec<u8>, result: Result<Outcome, Failure>) {
        encoder.reply::<Batch>(out, self.request_id, &Ok(BatchReply { results: vec![result] }));
    }

    /// As [`Self::reply`], with these attributes in the place of those in `info`.
    #[inline]
    pub fn reply_directly(&self, out: &mut Vec<u8>, info: &FileInfo, StatAttributes(attributes): &StatAttributes) {
        // All fields are named, so that a new one is not left out by mistake. The last three stay zero.
        let FileInfo {
            path: _,
            kind,
            length,
            modified_ms,
            version,
            persistence,
            block_bytes,
            mount,
            is_mount,
            attributes: _,
            has_acl: _,
            own: _,
            etag: _,
        } = info;
        let header_len =
            (self.path.len() + attributes.len() + RESULT_BYTES + POINTER_BYTES).next_multiple_of(HEADER_ALIGN);
        let start = out.len();
        out.resize(start + PRELUDE_BYTES + header_len, 0);
        let frame = &mut out[start..];
        let prelude = Prelude {
            kind: Kind::Batch,
            flags: Flags::REPLY,
            header_len: header_len as u32,
            header_crc: 0,
            payload_len: 0,
            request_id: self.request_id,
        };
        frame[..PRELUDE_BYTES].copy_from_slice(&prelude.to_bytes());

        let result_at = frame.len() - RESULT_BYTES - POINTER_BYTES;
        let attributes_at = result_at - attributes.len();
        frame[attributes_at - self.path.len()..attributes_at].copy_from_slice(self.path.as_bytes());
        if !attributes.is_empty() {
            frame[attributes_at..result_at].copy_from_slice(attributes);
            frame[result_at + 53] = TAG_SOME;
            frame[result_at + 54..][..4].copy_from_slice(&(offset_back(ATTRIBUTES_BYTES + 54) as u32).to_le_bytes());
        }
        let result = &mut frame[result_at..][..RESULT_BYTES + POINTER_BYTES];
        result[0..2].copy_from_slice(&TAGS_OK_INFO);
        result[2..10].copy_from_slice(&string(self.path.len(), attributes.len() + TAGS_OK_INFO.len()));
        result[10] = *kind as u8;
        result[11..19].copy_from_slice(&length.to_le_bytes());
        result[19..27].copy_from_slice(&modified_ms.to_le_bytes());
        result[27..43].copy_from_slice(&version.0);
        result[43] = *persistence as u8;
        result[44..48].copy_from_slice(&block_bytes.to_le_bytes());
        result[48..52].copy_from_slice(&mount.0.to_le_bytes());
        result[52] = u8::from(*is_mount);
        result[RESULT_BYTES..].copy_from_slice(&vector_of_one(RESULT_BYTES));
        write_checksum(frame);
    }
}

/// A string whose content ends `gap` bytes before it: the length, with the bits `10` inserted above its lowest six, and
/// the offset.
#[inline]
fn string(length: usize, gap: usize) -> [u8; POINTER_BYTES] {
    let marked_length = (length & 0x3f | 0x80 | (length & !0x3f) << 2) as u64;
    (marked_length | offset_back(length + gap) << 32).to_le_bytes()
}

/// A vector whose only item starts `distance` bytes before it: the offset, and the length.
#[inline]
fn vector_of_one(distance: usize) -> [u8; POINTER_BYTES] {
    (offset_back(distance) | 1 << 32).to_le_bytes()
}

#[inline]
fn offset_back(distance: usize) -> u64 {
    (distance as u32).wrapping_neg().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EntryKind, FileKey, MountId, Persistence, Serial};

    fn request(operations: Vec<Operation>) -> Vec<u8> {
        let mut frame = Vec::new();
        Encoder::default().request(&mut frame, 77, &Batch { first: Serial(5), operations }, 0);
        frame
    }

    fn head(frame: &[u8]) -> Head<'_> {
        let (prelude, header) = frame.split_first_chunk().unwrap();
        Head { prelude: Prelude::parse(prelude).unwrap(), header }
    }

    #[test]
    fn agrees_with_the_general_code_for_every_length_of_path() {
        use Persistence::{Lost, MemoryOnly, Pending, Persisted};
        for length in 0..=PATH_BYTES_MAX + 1 {
            let path = "ü".repeat(length / 2) + &"/".repeat(length % 2);
            let frame = request(vec![Operation::Stat { path: path.clone() }]);
            let stat = SingleStat::recognise(&head(&frame));
            assert_eq!(stat.map(|stat| stat.path), PATH_BYTES.contains(&length).then_some(path.as_str()));
            let Some(stat) = stat else { continue };
            let info = FileInfo {
                path,
                kind: [EntryKind::File, EntryKind::Directory][length / 4 % 2],
                length: 0x0102_0304_0506_0708,
                modified_ms: 0x1112_1314_1516_1718,
                version: FileKey(*b"0123456789abcdef"),
                persistence: [Persisted, MemoryOnly, Lost, Pending][length % 4],
                block_bytes: 0x2122_2324,
                mount: MountId(0x4142_4344),
                is_mount: length % 3 == 0,
                attributes: (length % 5 == 0).then(|| {
                    Box::new(Attributes {
                        owner: Some("o".repeat(length % 19)),
                        modified: Some(crate::Time::from_ns(length as u64 % 2)),
                        ..Attributes::of_mode(Some(0o640))
                    })
                }),
                has_acl: length % 103 == 0,
                etag: (length % 107 == 0).then(|| "etag".to_owned()),
                own: Default::default(),
            };
            let mut direct = vec![9];
            let mut general = vec![9];
            stat.reply(&mut Encoder::default(), &mut direct, FileInfo { path: String::new(), ..info.clone() });
            Encoder::default().reply::<Batch>(
                &mut general,
                77,
                &Ok(BatchReply { results: vec![Ok(Outcome::Info(info))] }),
            );
            assert_eq!(direct, general);
        }
    }

    #[test]
    fn recognises_nothing_that_the_general_code_reads_otherwise() {
        let stat = |path: &str| Operation::Stat { path: path.to_owned() };
        for good in [1, 2].map(|count| request(vec![stat("/data/table/part-1"); count])) {
            for (at, byte) in (PRELUDE_BYTES..good.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
                let mut frame = good.clone();
                frame[at] = byte;
                if let Some(single) = SingleStat::recognise(&head(&frame)) {
                    assert_eq!(head(&frame).read::<Batch>().unwrap().operations, [stat(single.path)]);
                }
            }
        }
    }
}
