//! The compact in-memory form of a node that has not been used for a while. Most nodes of a large tree are in this
//! form.
//!
//! The serialized node is mostly zero bytes, so the packed form omits them. It begins with the unpacked length as a
//! `u16`. Each group of 8 bytes then becomes a one-byte bitmap of its nonzero bytes, followed by those bytes.

use crate::tree::id::Stamp;
use crate::tree::saved::record::Record;
use citius_wire::FileKey;
use rkyv::{Archive, Deserialize, Serialize, rancor};

/// The compact form of an unused node, without its caches and without the state of an open file.
#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct Dormant {
    pub(crate) record: Record,
    pub(crate) changed_at: Stamp,
    pub(crate) source_of_times: Option<(FileKey, Option<u64>)>,
    pub(crate) given_bytes: u64,
}

impl Dormant {
    pub(crate) fn pack(&self) -> Option<Vec<u8>> {
        let archive = rkyv::to_bytes::<rancor::Failure>(self).ok()?;
        let mut packed = Vec::with_capacity(archive.len());
        packed.extend(u16::try_from(archive.len()).ok()?.to_le_bytes());
        for group in archive.chunks(8) {
            packed.push(group.iter().rev().fold(0, |bits, byte| bits << 1 | u8::from(*byte != 0)));
            packed.extend(group.iter().filter(|byte| **byte != 0));
        }
        Some(packed)
    }

    pub(crate) fn unpack(packed: &[u8]) -> Option<Self> {
        let (length, rest) = packed.split_first_chunk()?;
        let mut archive = vec![0; u16::from_le_bytes(*length).into()];
        let mut rest = rest.iter().copied();
        for group in archive.chunks_mut(8) {
            let bits = rest.next()?;
            for (_, byte) in group.iter_mut().enumerate().filter(|(at, _)| bits >> at & 1 == 1) {
                *byte = rest.next()?;
            }
        }
        rkyv::from_bytes::<Self, rancor::Failure>(&archive).ok()
    }
}
