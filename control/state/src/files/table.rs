//! The table of written files.
//!
//! ```text
//!            ┌─▶ writes:    the file, its writer and phase                  at most WRITES_MAX
//!  by_key ───┤
//!            └─▶ complete:  48 bytes each ──▶ profiles: mount, epoch, block size, write type, account
//! ```
//!
//! There can be millions of complete files, so they keep nothing of their writer, and share the fields in which few of
//! them differ. Slots are not part of the replicated state: they change when it is restored.

use crate::cow::CowSlab;
use crate::files::key_index::KeyIndex;
use crate::files::{Phase, Progress, Write, WrittenFile};
use crate::namespace::Inode;
use citius_wire::{Account, Epoch, FileKey, MountId, Place, Usage, WriteType};
use core::num::NonZeroU32;
use hashbrown::HashMap;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeSet;

/// The position of a file: the lowest bit tells in which table. Never 0, so that an `Option` of it takes four bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileSlot(NonZeroU32);

impl FileSlot {
    pub(crate) fn of_complete(index: u32) -> Self {
        Self(NonZeroU32::MIN.saturating_add(2 * index))
    }

    pub(crate) fn of_write(index: u32) -> Self {
        Self(NonZeroU32::MIN.saturating_add(2 * index + 1))
    }

    fn is_write(self) -> bool {
        self.0.get().is_multiple_of(2)
    }

    pub(crate) fn index(self) -> u32 {
        (self.0.get() - 1) / 2
    }
}

/// The fields that many files have in common.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Profile {
    mount: MountId,
    epoch: Epoch,
    block_bytes: u32,
    is_async: bool,
    account: Account,
}

/// The other fields of a complete file.
#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(crate) struct Particulars {
    key: FileKey,
    place: Place,
    length: u64,
    modified_ms: u64,
}

#[derive(Clone, Copy)]
struct CompleteFile {
    particulars: Particulars,
    inode: Inode,
    /// One more than the slot of its profile.
    profile: NonZeroU32,
}

const _: () = assert!(size_of::<Option<CompleteFile>>() == 48);

impl WrittenFile {
    /// The two parts in which a complete file is stored.
    pub(crate) fn split(self) -> (Profile, Particulars) {
        let Self { key, mount, place, write_type, block_bytes, length, epoch, modified_ms, .. } = self;
        let is_async = write_type == WriteType::AsyncThrough;
        (
            Profile { mount, epoch, block_bytes, is_async, account: self.account },
            Particulars { key, place, length, modified_ms },
        )
    }

    /// The reverse of [`WrittenFile::split`].
    fn join(inode: Inode, profile: Profile, particulars: Particulars) -> Self {
        let Profile { mount, epoch, block_bytes, is_async, account } = profile;
        let Particulars { key, place, length, modified_ms } = particulars;
        let write_type = if is_async { WriteType::AsyncThrough } else { WriteType::MustCache };
        let progress = Progress::Complete;
        Self { key, inode, mount, place, write_type, block_bytes, length, epoch, modified_ms, account, progress }
    }
}

/// The files without their indices. Cheap to clone, for a snapshot.
#[derive(Clone, Default)]
pub(crate) struct FileRows {
    writes: CowSlab<Option<(WrittenFile, Write)>>,
    complete: CowSlab<Option<CompleteFile>>,
    profiles: CowSlab<Profile>,
}

impl FileRows {
    pub(crate) fn get(&self, slot: FileSlot) -> WrittenFile {
        if let Some((file, _)) = self.write(slot) {
            return *file;
        }
        let file = self.complete(slot);
        WrittenFile::join(file.inode, self.profiles[file.profile.get() - 1], file.particulars)
    }

    /// A file with its write; `None` if it is complete.
    pub(crate) fn write(&self, slot: FileSlot) -> Option<&(WrittenFile, Write)> {
        slot.is_write().then(|| self.writes[slot.index()].as_ref().expect("a linked slot holds a file"))
    }

    fn complete(&self, slot: FileSlot) -> &CompleteFile {
        self.complete[slot.index()].as_ref().expect("a linked slot holds a file")
    }

    fn key(&self, slot: FileSlot) -> FileKey {
        self.write(slot).map_or_else(|| self.complete(slot).particulars.key, |(file, _)| file.key)
    }

    fn keys(&self) -> impl Iterator<Item = (FileSlot, FileKey)> {
        let writes = self.writes.iter().filter_map(|(i, row)| Some((FileSlot::of_write(i), row.as_ref()?.0.key)));
        let complete = self.complete.iter();
        writes.chain(complete.filter_map(|(i, row)| Some((FileSlot::of_complete(i), row.as_ref()?.particulars.key))))
    }
}

struct ProfileUse {
    slot: u32,
    files: u64,
}

/// The files of each account.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct FileUsage {
    pub(crate) all: Usage,
    pub(crate) writes: Usage,
    pub(crate) must_cache_bytes: Usage,
}

impl FileUsage {
    fn count(&mut self, file: &WrittenFile, change: impl Fn(&mut Usage, Account, u64)) {
        change(&mut self.all, file.account, 1);
        if !file.is_complete() {
            change(&mut self.writes, file.account, 1);
        } else if file.write_type == WriteType::MustCache {
            change(&mut self.must_cache_bytes, file.account, file.length);
        }
    }
}

/// All written files.
#[derive(Default)]
pub struct Files {
    rows: FileRows,
    by_key: KeyIndex,
    profile_uses: HashMap<Profile, ProfileUse>,
    /// The files with a logged intent.
    unsettled: BTreeSet<FileKey>,
    usage: FileUsage,
}

impl Files {
    pub(crate) fn usage(&self) -> &FileUsage {
        &self.usage
    }

    pub(crate) fn get(&self, slot: FileSlot) -> WrittenFile {
        self.rows.get(slot)
    }

    /// The write of a file that is not complete.
    pub(crate) fn write(&self, slot: FileSlot) -> &Write {
        &self.rows.write(slot).expect("the file is being written").1
    }

    /// The files as they are now, for a snapshot.
    pub(crate) fn freeze(&self) -> FileRows {
        self.rows.clone()
    }

    pub(crate) fn find(&self, key: FileKey) -> Option<FileSlot> {
        self.by_key.find(key, |slot| self.rows.key(slot))
    }

    /// A written file that is not persisted.
    pub fn by_key(&self, key: FileKey) -> Option<WrittenFile> {
        self.find(key).map(|slot| self.get(slot))
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.writes.len() + self.rows.complete.len()
    }

    /// All files, in an order that differs between members.
    pub(crate) fn iter(&self) -> impl Iterator<Item = WrittenFile> {
        self.rows.keys().map(|(slot, _)| self.get(slot))
    }

    /// Number of files that are not complete.
    pub(crate) fn writes_count(&self) -> usize {
        self.rows.writes.len()
    }

    /// The files that are not complete, in an order that differs between members.
    pub(crate) fn writes(&self) -> impl Iterator<Item = &(WrittenFile, Write)> {
        self.rows.writes.iter().filter_map(|(_, row)| row.as_ref())
    }

    /// Files with a lease, by key. Allocates.
    pub fn leased(&self) -> impl Iterator<Item = WrittenFile> {
        let mut files = Vec::from_iter(self.writes().map(|(file, _)| *file).filter(WrittenFile::is_leased));
        files.sort_unstable_by_key(|file| file.key);
        files.into_iter()
    }

    /// Files with a logged intent, by key.
    pub fn unsettled(&self) -> impl Iterator<Item = WrittenFile> {
        self.unsettled.iter().map(|key| self.by_key(*key).expect("an intent belongs to a file"))
    }

    /// Numbers of files with the epoch that places them, in any order. An epoch may appear several times.
    pub(crate) fn epochs(&self) -> impl Iterator<Item = (Epoch, u64)> {
        let complete = self.profile_uses.iter().map(|(profile, used)| (profile.epoch, used.files));
        complete.chain(self.writes().map(|(file, _)| (file.epoch, 1)))
    }

    /// Adds a file that is being written. Its key must be new.
    pub(crate) fn insert(&mut self, file: WrittenFile, write: Write) -> FileSlot {
        debug_assert!(self.find(file.key).is_none(), "keys are never reused");
        let slot = self.store_write(file, write);
        self.by_key.insert(file.key, slot);
        slot
    }

    /// Changes the length or the write of a file that is not complete.
    pub(crate) fn change(&mut self, slot: FileSlot, change: impl FnOnce(&mut u64, &mut Write)) {
        assert!(slot.is_write(), "a complete file is immutable");
        let (file, write) = self.rows.writes[slot.index()].as_mut().expect("a linked slot holds a file");
        self.unsettled.remove(&file.key);
        change(&mut file.length, write);
        file.progress = write.phase.progress();
        self.unsettled.extend(file.is_unsettled().then_some(file.key));
    }

    /// Replaces a write or a file with a complete file of the same key, and returns the slot of that.
    pub(crate) fn complete(&mut self, slot: FileSlot, file: WrittenFile) -> FileSlot {
        assert_eq!(self.take(slot).key, file.key);
        assert!(!file.write_type.is_persisted_at_close(), "a complete file in the state is in no under-store");
        let completed = self.store_complete(file.inode, file.split());
        self.by_key.replace(file.key, slot, completed);
        completed
    }

    /// Removes a file and returns it.
    pub(crate) fn remove(&mut self, slot: FileSlot) -> WrittenFile {
        let file = self.take(slot);
        self.by_key.remove(file.key, slot);
        file
    }

    /// Stores a write without indexing its key; see [`Files::index_keys`].
    pub(crate) fn store_write(&mut self, file: WrittenFile, write: Write) -> FileSlot {
        self.unsettled.extend(file.is_unsettled().then_some(file.key));
        self.usage.count(&file, Usage::add);
        FileSlot::of_write(self.rows.writes.insert(Some((file, write))))
    }

    /// Stores a complete file without indexing its key; see [`Files::index_keys`].
    pub(crate) fn store_complete(&mut self, inode: Inode, (profile, particulars): (Profile, Particulars)) -> FileSlot {
        self.usage.count(&WrittenFile::join(inode, profile, particulars), Usage::add);
        let first_use = || ProfileUse { slot: self.rows.profiles.insert(profile), files: 0 };
        let used = self.profile_uses.entry(profile).or_insert_with(first_use);
        used.files += 1;
        let profile = NonZeroU32::MIN.saturating_add(used.slot);
        FileSlot::of_complete(self.rows.complete.insert(Some(CompleteFile { particulars, inode, profile })))
    }

    /// Indexes the files of a snapshot, once their number is known. Returns whether their keys are distinct.
    pub(crate) fn index_keys(&mut self) -> bool {
        KeyIndex::of(self.rows.keys(), |slot| self.rows.key(slot)).map(|index| self.by_key = index).is_some()
    }

    /// Removes a file, but not its key from the index.
    fn take(&mut self, slot: FileSlot) -> WrittenFile {
        self.usage.count(&self.rows.get(slot), Usage::remove);
        if slot.is_write() {
            let (file, _) = self.rows.writes.remove(slot.index()).expect("a linked slot holds a file");
            self.unsettled.remove(&file.key);
            return file;
        }
        let file = self.get(slot);
        self.rows.complete.remove(slot.index());
        let (profile, _) = file.split();
        let used = self.profile_uses.get_mut(&profile).expect("a profile is kept as long as its files");
        used.files -= 1;
        if used.files == 0 {
            self.rows.profiles.remove(used.slot);
            self.profile_uses.remove(&profile);
        }
        file
    }

    /// Files that are not complete yet. Allocates.
    pub fn being_written(&self) -> impl Iterator<Item = WrittenFile> {
        self.leased().chain(self.unsettled())
    }

    /// Checks that the indices match the files.
    pub(crate) fn validate(&self) {
        assert_eq!((self.by_key.len(), self.iter().count()), (self.len(), self.len()));
        assert!(self.rows.keys().all(|(slot, key)| self.find(key) == Some(slot)));
        for (file, write) in self.writes() {
            assert!(file.progress == write.phase.progress() && !file.is_complete());
            let is_published = file.write_type.is_persisted_at_close();
            assert!(is_published || write.phase == Phase::Writing, "only the backlog publishes other files");
        }
        assert_eq!(self.unsettled, self.iter().filter(WrittenFile::is_unsettled).map(|file| file.key).collect());
        let mut usage = FileUsage::default();
        self.iter().for_each(|file| usage.count(&file, Usage::add));
        assert_eq!(usage, self.usage);
        assert_eq!(self.profile_uses.len(), self.rows.profiles.len());
        for (profile, used) in &self.profile_uses {
            let files = self.iter().filter(|file| file.is_complete() && file.split().0 == *profile).count();
            assert!(files > 0 && files as u64 == used.files && self.rows.profiles[used.slot] == *profile);
        }
    }
}
