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

use super::callers::USERS_MAX;
use super::dormant::Dormant;
use super::slots::{PAGE_BYTES, SLOT_BYTES_MIN, Slots};
use super::{BackingId, Metadata, NodeId};
use citius_client::FileVersion;
use citius_wire::{ClientId, FileKey, Serial, StableId};
use rkyv::{Archive, Deserialize, Serialize, rancor};
use rustix::fs::{FallocateFlags, fallocate};
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The format version of the state that is saved for a server restart: the nodes and their unpublished changes.
const VERSION: u32 = 9;
const SLOT_BYTES: usize = 512;
const SLOT_UNIT_BYTES: usize = 32;
const LENGTH_BITS: u32 = 9;
/// A flag in the 16-bit head of a slot.
const IS_SPLIT: u16 = 1 << 13;

const _: () = assert!(2 + size_of::<ArchivedRecord>() + super::NAME_BYTES_MAX <= SLOT_BYTES);

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct Header {
    version: u32,
    /// The id under which the mount holds file locks at the master. It is the client id of the mount's first server
    /// process.
    pub(super) holder: ClientId,
    /// The client id of the last server process that may have started writes.
    pub(super) client: ClientId,
}

/// The id of the cluster client that the mount used for one user. The uid is saved with it, because a restarted server
/// must act as the same user to abort that client's unfinished writes.
#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct UserClient {
    pub(super) uid: u32,
    pub(super) client: ClientId,
}

/// A cluster request that may already have taken effect. It is saved so that a restarted FUSE server can find out the
/// result, instead of applying the change twice.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unanswered {
    /// The last request that created, removed or renamed an entry of this directory. Saving one is enough, because the
    /// kernel runs only one such call per directory at a time.
    Naming { call: u64, request: Request },
    /// The write that is sending a file's buffered changes to the cluster as a new version.
    Publication { write: FileKey, length: u64 },
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// A change of the namespace, such as a mkdir, delete or rename. `step` numbers the requests of a FUSE call that
    /// needs several.
    Change { step: u8, id: (ClientId, Serial) },
    /// The write that creates the file of a link or symlink.
    Write(FileKey),
    /// A mkdir or delete that was added to the write-back queue, or was about to be.
    Queued,
}

/// The state of an open file with respect to the write-back queue.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// The file does not use the queue. Its changes go to the cluster directly.
    #[default]
    Direct,
    /// The file is new and unknown to the master. Only the write lease keeps other hosts from taking its name.
    Unannounced,
    /// The file is closed and waits in the queue. Its queue entry counts as an open handle.
    Queued,
}

/// How programs use a file. Only `Plain` files are eligible for FUSE passthrough.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Usage {
    #[default]
    Plain,
    /// The file is used like a log or a database, whose readers must see changes.
    Mutable,
    /// Like `Mutable`, but some readers have a stale view. They read this host's unpublished appends. Then another host
    /// appended first, which moved those bytes to later offsets. See `moved_appends`.
    Overtaken,
}

/// The part of a node that is saved so that it survives a server restart.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) id: NodeId,
    /// The node's parent directory and name. `None` for the root, and after the node is deleted or replaced.
    pub(super) place: Option<(NodeId, String)>,
    /// The parent and name that this node had until a newer version of the file replaced it. A bind mount may still
    /// lead to this node, and the node's locks still apply to that path.
    pub(super) former_place: Option<(NodeId, String)>,
    /// The FUSE lookup count.
    pub(super) lookups: u64,
    pub(super) metadata: Metadata,
    /// The version that was opened or published last.
    pub(super) version: Option<FileVersion>,
    /// The open file's stable id, which survives renames and new versions.
    pub(super) stable_id: Option<StableId>,
    /// The user whose permissions the open file uses.
    pub(super) file_uid: u32,
    /// The user that holds all of the file's locks at the master.
    pub(super) locks_uid: u32,
    pub(super) handles: u32,
    /// The number of writable handles.
    pub(super) writers: u32,
    /// Whether a writer has opened the file without `O_APPEND`. It stays set until the last writable handle is
    /// released.
    pub(super) has_editors: bool,
    /// Whether more than one user has shared the open file.
    pub(super) has_several_users: bool,
    /// The call ids of the last open, release and rename. They keep a resent call from being applied twice.
    pub(super) opened_by: u64,
    pub(super) released_by: u64,
    pub(super) renamed_by: u64,
    /// The call id of the last write that was published.
    pub(super) written_by: u64,
    /// The number that identifies the local file in which the node's unpublished changes are saved.
    pub(super) saved_as: Option<u64>,
    pub(super) unanswered: Option<Unanswered>,
    /// Incremented when unpublished writes are lost. Handles from an older epoch can no longer write.
    pub(super) epoch: u16,
    /// Whether some of the file's content exists only in this mount.
    pub(super) is_private: bool,
    /// Whether the file's last unpublished writes were lost. If so, renaming or linking the file fails.
    pub(super) has_failed: bool,
    /// Whether a lock was asked for since the file was opened.
    pub(super) uses_locks: bool,
    /// Whether this mount holds a lock on the file at the master.
    pub(super) has_locks: bool,
    /// Whether the kernel's page cache may hold outdated content of the file, and must be invalidated.
    pub(super) has_stale_pages: bool,
    /// With FUSE passthrough, the file from which the kernel serves all handles of this node.
    pub(super) backing: Option<BackingId>,
    pub(super) usage: Usage,
    /// Whether the kernel was ever allowed to cache the node, or its listing, under a lease.
    pub(super) was_leased: bool,
    pub(super) stage: Stage,
}

impl Record {
    /// Returns a copy with `place` and `former_place` left empty, which avoids allocating their names.
    pub(super) fn without_places(&self) -> Self {
        Self { place: None, former_place: None, ..*self }
    }

    /// Sets the file's write-back state and adjusts `handles`, because the write-back queue counts as one handle of a
    /// queued file.
    pub(super) fn set_stage(&mut self, stage: Stage) {
        let handles_of = |stage| u32::from(stage == Stage::Queued);
        self.handles = self.handles.saturating_sub(handles_of(self.stage)) + handles_of(stage);
        self.stage = stage;
    }

    /// Records that the write-back queue has taken the file over, with its saved draft.
    pub(super) fn hand_to_queue(&mut self) {
        self.set_stage(Stage::Queued);
        self.saved_as = None;
    }

    pub(super) fn is_mutable(&self) -> bool {
        self.usage >= Usage::Mutable
    }

    pub(super) fn make_mutable(&mut self) {
        self.usage = self.usage.max(Usage::Mutable);
    }

    /// Whether the end of this process would lose some of the file's content.
    pub(super) fn is_unsaved(&self) -> bool {
        self.is_private && self.saved_as.is_none() && self.stage != Stage::Queued
    }

    /// Whether the file is open for writing, but only to append.
    pub(super) fn has_only_appenders(&self) -> bool {
        self.writers > 0 && !self.has_editors
    }

    /// Whether the file's handles switch to the newest version whenever a lock is taken.
    pub(super) fn follows_locks(&self) -> bool {
        self.uses_locks && self.backing.is_none()
    }
}

pub(super) struct SavedNodes {
    file: File,
    slots: Slots,
    /// To answer sooner, `readdir` returns the first part of a large directory before it has fetched the rest. For each
    /// such directory, this holds the last name of the first part, and the slot where it is saved. See `directories`.
    splits: HashMap<NodeId, (String, usize)>,
}

/// The saved state that the previous FUSE server process of this mount has left.
#[derive(Default)]
pub(super) struct Inheritance {
    pub(super) header: Option<Header>,
    pub(super) users: Vec<UserClient>,
    pub(super) nodes: InheritedNodes,
}

/// The nodes that an earlier process saved, with their slots.
#[derive(Default)]
pub(super) struct InheritedNodes {
    pub(super) records: Vec<(usize, Record)>,
    pub(super) dormant: Vec<usize>,
}

impl SavedNodes {
    /// Reads the saved state. An empty file means a new mount, and gets a header that names `client`.
    pub(super) fn open(file: File, client: ClientId) -> io::Result<(Self, Inheritance)> {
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
            left.nodes.dormant.push(slot);
        } else if head & IS_SPLIT != 0 {
            let (directory, name) = content.split_first_chunk()?;
            self.splits.insert(NodeId(u64::from_le_bytes(*directory)), (str::from_utf8(name).ok()?.to_owned(), slot));
        } else {
            left.nodes.records.push((slot, rkyv::from_bytes::<_, rancor::Failure>(content).ok()?));
        }
        Some(())
    }

    pub(super) fn save_header(&self, holder: ClientId, client: ClientId) {
        let header = Header { version: VERSION, holder, client };
        self.write(0, &rkyv::to_bytes::<rancor::Failure>(&header).expect(OUT_OF_MEMORY));
    }

    pub(super) fn allocate(&mut self) -> usize {
        self.slots.allocate(SLOT_BYTES)
    }

    /// Writes a node's `Record` to the state file, and returns its slot. That takes one system call, unless the node
    /// was stored in compact (dormant) form and must move to a larger slot.
    pub(super) fn save(&mut self, slot: usize, record: &Record) -> usize {
        let archive = rkyv::api::high::to_bytes_in::<_, rancor::Failure>(record, Vec::with_capacity(SLOT_BYTES));
        self.replace(slot, SLOT_BYTES, &archive.expect(OUT_OF_MEMORY))
    }

    /// Saves a node in its compact (dormant) form, and returns its new slot. Returns `None` if that would save no
    /// space.
    pub(super) fn save_dormant(&mut self, slot: usize, node: &Dormant) -> Option<usize> {
        let packed = node.pack()?;
        let slot_bytes = (2 + packed.len()).next_multiple_of(SLOT_UNIT_BYTES).max(SLOT_BYTES_MIN);
        (slot_bytes < SLOT_BYTES).then(|| self.replace(slot, slot_bytes, &packed))
    }

    pub(super) fn load_dormant(&self, slot: usize) -> Dormant {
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
    pub(super) fn split_of(&self, directory: NodeId) -> Option<&str> {
        self.splits.get(&directory).map(|(name, _)| name.as_str())
    }

    /// Sets the name at which a large directory's listing is split into two parts, unless one is already set. Returns
    /// the name in effect.
    pub(super) fn split_after(&mut self, directory: NodeId, name: &str) -> &str {
        if !self.splits.contains_key(&directory) {
            let slot = self.allocate();
            self.write_with(IS_SPLIT, slot, &[&directory.0.to_le_bytes(), name.as_bytes()].concat());
            self.splits.insert(directory, (name.to_owned(), slot));
        }
        &self.splits[&directory].0
    }

    pub(super) fn forget_split(&mut self, directory: NodeId) {
        if let Some((_, slot)) = self.splits.remove(&directory) {
            self.free(slot);
        }
    }

    pub(super) fn save_user(&self, index: usize, user: UserClient) {
        assert!(index < USERS_MAX);
        self.write((1 + index) * SLOT_BYTES, &rkyv::to_bytes::<rancor::Failure>(&user).expect(OUT_OF_MEMORY));
    }

    pub(super) fn free(&mut self, slot: usize) {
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
