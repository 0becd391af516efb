//! A copy of the node table in a memfd, from which the next server process of a mount restores its state.
//!
//! ```text
//!  page:  | slot | slot | … of one size |       the first slot has the Header, the next USERS_MAX a UserClient each
//!  slot:  | head u16 | content |
//!  head:  | 3 flags | 4 bits: 32-byte units that the slot is shorter than 512 | 9 bits: length, 0 if free |
//! ```
//!
//! A slot of 512 bytes holds a serialized `Record`, unless its flags name another type. A shorter slot holds a dormant
//! node: one that the kernel has not used lately, and that is kept in a compact form.
//!
//! No slot crosses a page, so a process that is killed has written all of it or nothing. A node that moves gets its
//! new slot before it frees the old one. Empty pages are given back to the system.

use crate::tree::call::NAME_BYTES_MAX;
use crate::tree::id::NodeId;
use crate::tree::saved::dormant::Dormant;
use crate::tree::saved::record::{ArchivedRecord, Record};
use crate::tree::saved::slots::{PAGE_BYTES, SLOT_BYTES_MIN, Slots};
use citius_wire::ClientId;
use rkyv::{Archive, Deserialize, Serialize, rancor};
use rustix::fs::{FallocateFlags, fallocate};
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The maximum number of local users that have a cluster client at once. A further user replaces the least recently
/// active one that has no open file and no running call.
pub(crate) const USERS_MAX: usize = 256;

/// The format version of the state that is saved for a server restart: the nodes and their unpublished changes.
const VERSION: u32 = 9;
const SLOT_BYTES: usize = 512;
const SLOT_UNIT_BYTES: usize = 32;
const LENGTH_BITS: u32 = 9;
/// A flag in the 16-bit head of a slot.
const IS_SPLIT: u16 = 1 << 13;

const _: () = assert!(2 + size_of::<ArchivedRecord>() + NAME_BYTES_MAX <= SLOT_BYTES);

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(crate) struct Header {
    version: u32,
    /// The id under which the mount holds file locks at the master. It is the client id of the mount's first server
    /// process.
    pub(crate) holder: ClientId,
    /// The client id of the last server process that may have started writes.
    pub(crate) client: ClientId,
}

/// The id of the cluster client that the mount used for one user. The uid is saved with it, because a restarted server
/// must act as the same user to abort that client's unfinished writes.
#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(crate) struct UserClient {
    pub(crate) uid: u32,
    pub(crate) client: ClientId,
}

pub(crate) struct SavedNodes {
    file: File,
    slots: Slots,
    /// To answer sooner, `readdir` returns the first part of a large directory before it has fetched the rest. For each
    /// such directory, this holds the last name of the first part, and the slot where it is saved. See `directories`.
    splits: HashMap<NodeId, (String, usize)>,
}

/// The saved state that the previous FUSE server process of this mount has left.
#[derive(Default)]
pub(crate) struct Inheritance {
    pub(crate) header: Option<Header>,
    pub(crate) users: Vec<UserClient>,
    /// The nodes that an earlier process saved, with their slots.
    pub(crate) records: Vec<(usize, Record)>,
    pub(crate) dormant: Vec<usize>,
}

impl SavedNodes {
    /// Reads the saved state. An empty file means a new mount, and gets a header that names `client`.
    pub(crate) fn open(file: File, client: ClientId) -> io::Result<(Self, Inheritance)> {
        let mut bytes = vec![0; file.metadata()?.len() as usize];
        file.read_exact_at(&mut bytes, 0)?;
        let foreign = || {
            io::Error::other(
                "this release cannot read what an earlier one has saved of the mount: to upgrade, mount again",
            )
        };
        let mut saved = Self { file, slots: Slots::default(), splits: HashMap::new() };
        let mut left = Inheritance::default();
        (0..=USERS_MAX).for_each(|index| saved.slots.claim(index * SLOT_BYTES, SLOT_BYTES));
        for (page, start) in bytes.chunks(PAGE_BYTES).zip((0..).step_by(PAGE_BYTES)) {
            let (first_head, _) = split_slot(page).ok_or_else(foreign)?;
            let slot_bytes = SLOT_BYTES - usize::from(first_head >> LENGTH_BITS & 0xF) * SLOT_UNIT_BYTES;
            for (bytes, slot) in page.chunks(slot_bytes).zip((start..).step_by(slot_bytes)) {
                let (head, content) = split_slot(bytes).ok_or_else(foreign)?;
                if !content.is_empty() {
                    saved.slots.claim(slot, slot_bytes);
                    saved.inherit(slot, head, content, &mut left).ok_or_else(foreign)?;
                }
            }
            saved.clear_if_unused(start);
        }
        if left.header.is_none() {
            saved.save_header(client, client);
        }
        Ok((saved, left))
    }

    /// Decodes one saved slot. Returns `None` if this release cannot read it.
    fn inherit(&mut self, slot: usize, head: u16, content: &[u8], left: &mut Inheritance) -> Option<()> {
        if slot == 0 {
            let header = rkyv::from_bytes::<Header, rancor::Failure>(content).ok();
            left.header = Some(header.filter(|header| header.version == VERSION)?);
        } else if slot <= USERS_MAX * SLOT_BYTES {
            left.users.push(rkyv::from_bytes::<_, rancor::Failure>(content).ok()?);
        } else if self.slots.size_of(slot) < SLOT_BYTES {
            left.dormant.push(slot);
        } else if head & IS_SPLIT != 0 {
            let (directory, name) = content.split_first_chunk()?;
            self.splits.insert(NodeId(u64::from_le_bytes(*directory)), (str::from_utf8(name).ok()?.to_owned(), slot));
        } else {
            left.records.push((slot, rkyv::from_bytes::<_, rancor::Failure>(content).ok()?));
        }
        Some(())
    }

    pub(crate) fn save_header(&self, holder: ClientId, client: ClientId) {
        let header = Header { version: VERSION, holder, client };
        self.write(0, &rkyv::to_bytes::<rancor::Failure>(&header).expect(OUT_OF_MEMORY));
    }

    pub(crate) fn allocate(&mut self) -> usize {
        self.slots.allocate(SLOT_BYTES)
    }

    /// Writes a node's `Record` to the state file, and returns its slot. That takes one system call, unless the node
    /// was stored in compact (dormant) form and must move to a larger slot.
    pub(crate) fn save(&mut self, slot: usize, record: &Record) -> usize {
        let archive = rkyv::api::high::to_bytes_in::<_, rancor::Failure>(record, Vec::with_capacity(SLOT_BYTES));
        self.replace(slot, SLOT_BYTES, &archive.expect(OUT_OF_MEMORY))
    }

    /// Saves a node in its compact (dormant) form, and returns its new slot. Returns `None` if that would save no
    /// space.
    pub(crate) fn save_dormant(&mut self, slot: usize, node: &Dormant) -> Option<usize> {
        let packed = node.pack()?;
        let slot_bytes = (2 + packed.len()).next_multiple_of(SLOT_UNIT_BYTES).max(SLOT_BYTES_MIN);
        (slot_bytes < SLOT_BYTES).then(|| self.replace(slot, slot_bytes, &packed))
    }

    pub(crate) fn load_dormant(&self, slot: usize) -> Dormant {
        let mut bytes = [0; SLOT_BYTES];
        let count = self.file.read_at(&mut bytes[..self.slots.size_of(slot)], slot as u64).unwrap_or(0);
        split_slot(&bytes[..count])
            .and_then(|(_, packed)| Dormant::unpack(packed))
            .expect("only the mount writes its file")
    }

    fn replace(&mut self, old: usize, slot_bytes: usize, content: &[u8]) -> usize {
        let slot = if self.slots.size_of(old) == slot_bytes { old } else { self.slots.allocate(slot_bytes) };
        self.write(slot, content);
        if slot != old {
            self.free(old);
        }
        slot
    }

    /// A large directory is listed in two parts, so that `readdir` can return the first part early. Returns the last
    /// name of the first part, or `None` if this directory has not been split.
    pub(crate) fn split_of(&self, directory: NodeId) -> Option<&str> {
        self.splits.get(&directory).map(|(name, _)| name.as_str())
    }

    /// Sets the name at which a large directory's listing is split into two parts, unless one is already set. Returns
    /// the name in effect.
    pub(crate) fn split_after(&mut self, directory: NodeId, name: &str) -> &str {
        if !self.splits.contains_key(&directory) {
            let slot = self.allocate();
            self.write_with(IS_SPLIT, slot, &[&directory.0.to_le_bytes(), name.as_bytes()].concat());
            self.splits.insert(directory, (name.to_owned(), slot));
        }
        &self.splits[&directory].0
    }

    pub(crate) fn forget_split(&mut self, directory: NodeId) {
        if let Some((_, slot)) = self.splits.remove(&directory) {
            self.free(slot);
        }
    }

    pub(crate) fn save_user(&self, index: usize, user: UserClient) {
        assert!(index < USERS_MAX);
        self.write((1 + index) * SLOT_BYTES, &rkyv::to_bytes::<rancor::Failure>(&user).expect(OUT_OF_MEMORY));
    }

    pub(crate) fn free(&mut self, slot: usize) {
        self.write(slot, &[]);
        self.slots.free(slot);
        self.clear_if_unused(slot - slot % PAGE_BYTES);
    }

    /// Punches a hole for a page without used slots. The page then takes no memory, and can be reused for slots of any
    /// size.
    fn clear_if_unused(&self, page_start: usize) {
        if self.slots.size_of(page_start) == 0 {
            let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(&self.file, mode, page_start as u64, PAGE_BYTES as u64).expect(OUT_OF_MEMORY);
        }
    }

    fn write(&self, slot: usize, archive: &[u8]) {
        self.write_with(0, slot, archive);
    }

    fn write_with(&self, flags: u16, slot: usize, archive: &[u8]) {
        let slot_bytes = self.slots.size_of(slot);
        let missing_units = ((SLOT_BYTES - slot_bytes) / SLOT_UNIT_BYTES) as u16;
        let bytes = [&(flags | missing_units << LENGTH_BITS | archive.len() as u16).to_le_bytes(), archive].concat();
        assert!(bytes.len() <= slot_bytes);
        self.file.write_all_at(&bytes, slot as u64).expect(OUT_OF_MEMORY);
    }
}

/// Splits a slot into its 16-bit header and its content. If the state file ends before the header is complete, the slot
/// counts as free.
fn split_slot(bytes: &[u8]) -> Option<(u16, &[u8])> {
    let (head, rest) = bytes.split_first_chunk().unwrap_or((&[0; 2], &[]));
    let head = u16::from_le_bytes(*head);
    Some((head, rest.get(..usize::from(head % (1 << LENGTH_BITS)))?))
}

const OUT_OF_MEMORY: &str = "saving a node fails only when memory runs out";
