//! The compact in-memory form of a node that has not been used for a while. Most nodes of a large tree are in this
//! form.
//!
//! The serialized node is mostly zero bytes, so the packed form omits them. It begins with the unpacked length as a
//! `u16`. Each group of 8 bytes then becomes a one-byte bitmap of its nonzero bytes, followed by those bytes.

use super::nodes::{Node, Stamp};
use super::reads::KernelPages;
use super::saved::Record;
use citius_wire::FileKey;
use rkyv::{Archive, Deserialize, Serialize, rancor};
use std::sync::Arc;

/// The compact form of an unused node, without its caches and without the state of an open file.
#[derive(Archive, Serialize, Deserialize)]
pub(super) struct Dormant {
    pub(super) record: Record,
    pub(super) changed_at: Stamp,
    source_of_times: Option<(FileKey, Option<u64>)>,
    given_bytes: u64,
}

impl Dormant {
    /// Converts a node to its compact form. Returns `None` if the node is in use, is no longer in any directory, or has
    /// state that the compact form cannot hold.
    pub(super) fn of(node: &Node) -> Option<Self> {
        let record = &node.record;
        let is_in_use = record.handles > 0 || record.backing.is_some() || Arc::strong_count(&node.content) > 1;
        let has_draft = record.is_private || record.saved_as.is_some() || node.failure.is_some();
        (record.place.is_some() && !is_in_use && !has_draft && node.link.is_none()).then(|| Self {
            record: record.clone(),
            changed_at: node.changed_at,
            source_of_times: node.source_of_times,
            given_bytes: node.kernel_pages.given_bytes,
        })
    }

    pub(super) fn wake(self) -> Node {
        let Self { record, changed_at, source_of_times, given_bytes } = self;
        let kernel_pages = KernelPages { given_bytes, has_missed: false };
        Node { changed_at, source_of_times, kernel_pages, ..Node::of(record) }
    }

    pub(super) fn pack(&self) -> Option<Vec<u8>> {
        let archive = rkyv::to_bytes::<rancor::Failure>(self).ok()?;
        let mut packed = Vec::with_capacity(archive.len());
        packed.extend(u16::try_from(archive.len()).ok()?.to_le_bytes());
        for group in archive.chunks(8) {
            packed.push(group.iter().rev().fold(0, |bits, byte| bits << 1 | u8::from(*byte != 0)));
            packed.extend(group.iter().filter(|byte| **byte != 0));
        }
        Some(packed)
    }

    pub(super) fn unpack(packed: &[u8]) -> Option<Self> {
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
