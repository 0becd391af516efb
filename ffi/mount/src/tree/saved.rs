//! A copy of the table of nodes in a file in memory, from which the next process of a mount goes on.
//!
//! ```text
//!  page:  | slot | slot | … 8 of 512 bytes |        slot 0 of the file has the Header, and the next USERS_MAX a UserClient each
//!  slot:  | length u16, 0 if free | rkyv archive of a Record, or of a Queued change if the length has that flag |
//! ```
//!
//! No slot crosses a page, so a process that is killed has written all of it or nothing.

use super::callers::USERS_MAX;
use super::queue::{Queued, Stage};
use super::{BackingId, Metadata, NodeId};
use citius_client::FileVersion;
use citius_wire::{ClientId, FileKey, Layout, Serial, StableId, append_archive, read_archive};
use rkyv::{Archive, Deserialize, Serialize, rancor};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// It also covers the format of saved drafts.
const VERSION: u32 = 7;
const SLOT_BYTES: usize = 512;
/// Flags in the length of a slot.
const IS_QUEUED: u16 = 1 << 15;
const HAS_TABLE: u16 = 1 << 14;

const _: () = assert!(2 + size_of::<ArchivedRecord>() + super::NAME_BYTES_MAX <= SLOT_BYTES);

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct Header {
    version: u32,
    /// The holder of the mount's locks: the client of its first process.
    pub(super) holder: ClientId,
    /// The client of the last process that may have written.
    pub(super) client: ClientId,
}

/// The client that has acted for a user. Only that user can abort its writes.
#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct UserClient {
    pub(super) uid: u32,
    pub(super) client: ClientId,
}

/// A request that may have taken effect without an answer to its call.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unanswered {
    /// The last one that has changed a name in a directory. The kernel allows one such call at a time.
    Naming { call: u64, request: Request },
    /// The write that is publishing the draft of a file.
    Publication { write: FileKey, length: u64 },
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// A mkdir, delete or rename. Some calls take several steps.
    Change { step: u8, id: (ClientId, Serial) },
    /// The write of a link.
    Write(FileKey),
    /// A mkdir or delete that has joined the queue, or was just about to.
    Queued,
}

/// How a file is used.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Usage {
    #[default]
    Plain,
    /// Like a log or a database, whose readers must see changes.
    Mutable,
    /// The same, and some of its readers have seen appends that have moved since (`moved_appends`).
    Overtaken,
}

/// The part of a node that outlives a process.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) id: NodeId,
    /// Its directory and its name. `None` for the root, and once it is deleted or replaced.
    pub(super) place: Option<(NodeId, String)>,
    /// The place that it has lost to a newer version. A bind mount still leads to the node, and its locks are still
    /// those of that path.
    pub(super) former_place: Option<(NodeId, String)>,
    /// How often the kernel has been told of it.
    pub(super) lookups: u64,
    pub(super) metadata: Metadata,
    /// The version that was opened or published last.
    pub(super) version: Option<FileVersion>,
    /// That of its open file.
    pub(super) stable_id: Option<StableId>,
    /// The user that its open file acts for.
    pub(super) file_uid: u32,
    /// The user that holds all its locks at the master.
    pub(super) locks_uid: u32,
    pub(super) handles: u32,
    /// Those of the handles that can write.
    pub(super) writers: u32,
    /// Whether one of the writers may do more than append.
    pub(super) has_editors: bool,
    /// Whether its open file has acted for more than one user.
    pub(super) has_several_users: bool,
    /// The ids of its last calls of these kinds.
    pub(super) opened_by: u64,
    pub(super) released_by: u64,
    pub(super) renamed_by: u64,
    /// That of the last write that was published.
    pub(super) written_by: u64,
    /// The number of the file that its draft is saved in.
    pub(super) saved_as: Option<u64>,
    pub(super) unanswered: Option<Unanswered>,
    /// Grows when a draft is lost. Older handles can write no more.
    pub(super) epoch: u16,
    /// Whether some of its content is only in this mount.
    pub(super) is_private: bool,
    /// Whether its last draft was lost, so that it must not get another name.
    pub(super) has_failed: bool,
    /// Whether a lock was asked for since it was opened.
    pub(super) uses_locks: bool,
    /// Whether the master has granted it a lock that it has not given up.
    pub(super) has_locks: bool,
    /// Whether the kernel may have pages of another version.
    pub(super) has_stale_pages: bool,
    /// The file that all of its handles are passed through to.
    pub(super) backing: Option<BackingId>,
    pub(super) usage: Usage,
    /// Whether the kernel was ever allowed to cache it, or its listing, under a lease.
    pub(super) was_leased: bool,
    pub(super) stage: Stage,
}

impl Record {
    /// A copy that needs no allocation.
    pub(super) fn without_places(&self) -> Self {
        Self { place: None, former_place: None, ..*self }
    }

    /// Also counts the handle of the queue.
    pub(super) fn set_stage(&mut self, stage: Stage) {
        let handles_of = |stage| u32::from(stage == Stage::Queued);
        self.handles = self.handles.saturating_sub(handles_of(self.stage)) + handles_of(stage);
        self.stage = stage;
    }

    pub(super) fn is_mutable(&self) -> bool {
        self.usage >= Usage::Mutable
    }

    pub(super) fn make_mutable(&mut self) {
        self.usage = self.usage.max(Usage::Mutable);
    }

    /// Whether the end of this process would lose some of its content.
    pub(super) fn is_unsaved(&self) -> bool {
        self.is_private && self.saved_as.is_none()
    }

    /// Whether it is open for writing, but only to append.
    pub(super) fn has_only_appenders(&self) -> bool {
        self.writers > 0 && !self.has_editors
    }

    /// Whether its handles go on with the newest version at each lock.
    pub(super) fn follows_locks(&self) -> bool {
        self.uses_locks && self.backing.is_none()
    }
}

pub(super) struct SavedNodes {
    file: File,
    slot_count: usize,
    free_slots: Vec<usize>,
}

/// The state that an earlier process has left.
#[derive(Default)]
pub(super) struct Inheritance {
    pub(super) header: Option<Header>,
    pub(super) users: Vec<UserClient>,
    pub(super) records: Vec<(usize, Record)>,
    pub(super) queued: Vec<(usize, Queued)>,
}

impl SavedNodes {
    /// Reads the file. If it is empty, `client` starts the mount.
    pub(super) fn open(file: File, client: ClientId) -> io::Result<(Self, Inheritance)> {
        let mut bytes = vec![0; file.metadata()?.len() as usize];
        file.read_exact_at(&mut bytes, 0)?;
        let foreign = || {
            io::Error::other(
                "this release cannot read what an earlier one has saved of the mount: to upgrade, mount again",
            )
        };
        let (mut saved, mut left) =
            (Self { file, slot_count: 1 + USERS_MAX, free_slots: Vec::new() }, Inheritance::default());
        for (slot, bytes) in bytes.chunks(SLOT_BYTES).enumerate() {
            let (length, rest) = bytes.split_first_chunk().ok_or_else(foreign)?;
            let length = u16::from_le_bytes(*length);
            match rest.get(..(length & !(IS_QUEUED | HAS_TABLE)).into()).ok_or_else(foreign)? {
                archive if slot == 0 => {
                    let header = rkyv::from_bytes::<Header, rancor::Failure>(archive).ok();
                    left.header = Some(header.filter(|header| header.version == VERSION).ok_or_else(foreign)?);
                }
                [] if slot <= USERS_MAX => {}
                archive if slot <= USERS_MAX => {
                    left.users.push(rkyv::from_bytes::<UserClient, rancor::Failure>(archive).map_err(|_| foreign())?);
                }
                [] => saved.free_slots.push(slot),
                archive if length & IS_QUEUED != 0 => {
                    let layout = if length & HAS_TABLE == 0 { Layout::Plain } else { Layout::WithTable };
                    left.queued.push((slot, read_archive(archive, layout).ok_or_else(foreign)?));
                }
                archive => {
                    let record = rkyv::from_bytes::<Record, rancor::Failure>(archive).map_err(|_| foreign())?;
                    left.records.push((slot, record));
                }
            }
            saved.slot_count = saved.slot_count.max(slot + 1);
        }
        if left.header.is_none() {
            saved.save_header(client, client);
        }
        Ok((saved, left))
    }

    pub(super) fn save_header(&self, holder: ClientId, client: ClientId) {
        let header = Header { version: VERSION, holder, client };
        self.write(0, &rkyv::to_bytes::<rancor::Failure>(&header).expect(OUT_OF_MEMORY));
    }

    pub(super) fn allocate(&mut self) -> usize {
        self.free_slots.pop().unwrap_or_else(|| {
            self.slot_count += 1;
            self.slot_count - 1
        })
    }

    /// Budget: one system call.
    pub(super) fn save(&self, slot: usize, record: &Record) {
        let buffer = Vec::with_capacity(SLOT_BYTES);
        self.write(slot, &rkyv::api::high::to_bytes_in::<_, rancor::Failure>(record, buffer).expect(OUT_OF_MEMORY));
    }

    /// Saves a change in the slot that it has, or in a new one. Returns that slot; `None` if it is too long for one.
    pub(super) fn save_queued(&mut self, queued: &Queued, slot: Option<usize>) -> Option<usize> {
        let mut archive = Vec::with_capacity(SLOT_BYTES);
        let flags = if append_archive(queued, &mut archive) == Layout::Plain { 0 } else { HAS_TABLE };
        let slot = (2 + archive.len() <= SLOT_BYTES).then(|| slot.unwrap_or_else(|| self.allocate()))?;
        self.write_with(IS_QUEUED | flags, slot, &archive);
        Some(slot)
    }

    pub(super) fn save_user(&self, index: usize, user: UserClient) {
        assert!(index < USERS_MAX);
        self.write(1 + index, &rkyv::to_bytes::<rancor::Failure>(&user).expect(OUT_OF_MEMORY));
    }

    pub(super) fn free(&mut self, slot: usize) {
        self.write(slot, &[]);
        self.free_slots.push(slot);
    }

    fn write(&self, slot: usize, archive: &[u8]) {
        self.write_with(0, slot, archive);
    }

    fn write_with(&self, flags: u16, slot: usize, archive: &[u8]) {
        let bytes = [&(archive.len() as u16 | flags).to_le_bytes(), archive].concat();
        assert!(bytes.len() <= SLOT_BYTES);
        self.file.write_all_at(&bytes, (slot * SLOT_BYTES) as u64).expect(OUT_OF_MEMORY);
    }
}

const OUT_OF_MEMORY: &str = "saving a node fails only when memory runs out";
