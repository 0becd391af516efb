//! The table of written files.

use super::cow::CowSlab;
use super::files::{Progress, Write, WrittenFile};
use super::key_index::KeyIndex;
use super::namespace::Inode;
use citius_wire::{Account, Added, Epoch, FileKey, MountId, Place, Usage, WriteType};
use core::num::NonZeroU32;
use hashbrown::HashMap;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileSlot(NonZeroU32);

impl FileSlot {
    pub(super) fn of_complete(index: u32) -> Self {
        Self(NonZeroU32::MIN.saturating_add(2 * index))
    }

    pub(super) fn of_write(index: u32) -> Self {
        Self(NonZeroU32::MIN.saturating_add(2 * index + 1))
    }

    fn is_write(self) -> bool {
        self.0.get().is_multiple_of(2)
    }

    pub(super) fn index(self) -> u32 {
        (self.0.get() - 1) / 2
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Profile {
    mount: MountId,
    epoch: Epoch,
    block_bytes: u32,
    is_async: bool,
    #[rkyv(with = Added<64>)]
    account: Account,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct Particulars {
    key: FileKey,
    place: Place,
    length: u64,
    modified_ms: u64,
}

#[derive(Clone, Copy)]
struct CompleteFile {
    particulars: Particulars,
    inode: Inode,
    profile: NonZeroU32,
}

const _: () = assert!(size_of::<Option<CompleteFile>>() == 48);

impl WrittenFile {
    pub(super) fn split(self) -> (Profile, Particulars) {
        let Self { key, mount, place, write_type, block_bytes, length, epoch, modified_ms, .. } = self;
        let is_async = write_type == WriteType::AsyncThrough;
        (
            Profile { mount, epoch, block_bytes, is_async, account: self.account },
            Particulars { key, place, length, modified_ms },
        )
    }

    fn join(inode: Inode, profile: Profile, particulars: Particulars) -> Self {
        let Profile { mount, epoch, block_bytes, is_async, account } = profile;
        let Particulars { key, place, length, modified_ms } = particulars;
        let write_type = if is_async { WriteType::AsyncThrough } else { WriteType::MustCache };
        let progress = Progress::Complete;
        Self { key, inode, mount, place, write_type, block_bytes, length, epoch, modified_ms, account, progress }
    }
}

#[derive(Clone, Default)]
pub(super) struct FileRows {
    writes: CowSlab<Option<(WrittenFile, Write)>>,
    complete: CowSlab<Option<CompleteFile>>,
    profiles: CowSlab<Profile>,
}

impl FileRows {
    pub(super) fn get(&self, slot: FileSlot) -> WrittenFile {
        if let Some((file, _)) = self.write(slot) {
            return *file;
        }
        let file = self.complete(slot);
        WrittenFile::join(file.inode, self.profiles[file.profile.get() - 1], file.particulars)
    }

    pub(super) fn write(&self, slot: FileSlot) -> Option<&(WrittenFile, Write)> {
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

    fn writes(&self) -> impl Iterator<Item = &(WrittenFile, Write)> {
        self.writes.iter().filter_map(|(_, row)| row.as_ref())
    }
}

struct ProfileUse {
    slot: u32,
    files: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct WriteIndex {
    expiries: BTreeMap<u64, usize>,
    unsettled: BTreeSet<FileKey>,
}

impl WriteIndex {
    fn add(&mut self, file: &WrittenFile, write: &Write) {
        if file.is_unsettled() {
            self.unsettled.insert(file.key);
        } else {
            *self.expiries.entry(write.lease_until_ms).or_default() += 1;
        }
    }

    fn remove(&mut self, file: &WrittenFile, write: &Write) {
        if file.is_unsettled() {
            self.unsettled.remove(&file.key);
        } else if let Some(count @ 2..) = self.expiries.get_mut(&write.lease_until_ms) {
            *count -= 1;
        } else {
            self.expiries.remove(&write.lease_until_ms);
        }
    }
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct FileUsage {
    pub(super) all: Usage,
    pub(super) writes: Usage,
    pub(super) must_cache_bytes: Usage,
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

#[derive(Default)]
pub(super) struct Files {
    rows: FileRows,
    by_key: KeyIndex,
    profile_uses: HashMap<Profile, ProfileUse>,
    write_index: WriteIndex,
    usage: FileUsage,
}

impl Files {
    pub(super) fn usage(&self) -> &FileUsage {
        &self.usage
    }

    pub(super) fn get(&self, slot: FileSlot) -> WrittenFile {
        self.rows.get(slot)
    }

    pub(super) fn write(&self, slot: FileSlot) -> &Write {
        &self.rows.write(slot).expect("the file is being written").1
    }

    pub(super) fn find(&self, key: FileKey) -> Option<FileSlot> {
        self.by_key.find(key, |slot| self.rows.key(slot))
    }

    pub(super) fn prefetch(&self, keys: impl Iterator<Item = FileKey>) {
        self.by_key.prefetch(keys);
    }

    pub(super) fn by_key(&self, key: FileKey) -> Option<WrittenFile> {
        self.find(key).map(|slot| self.get(slot))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = WrittenFile> {
        self.rows.keys().map(|(slot, _)| self.get(slot))
    }

    pub(super) fn writes_count(&self) -> usize {
        self.rows.writes.len()
    }

    pub(super) fn leased_until(&self, time_ms: u64) -> impl Iterator<Item = WrittenFile> {
        let count = self.write_index.expiries.range(..=time_ms).map(|(_, count)| count).sum();
        let due = self.rows.writes().filter(|(file, write)| file.is_leased() && write.lease_until_ms <= time_ms);
        let mut due: Vec<_> = due.take(count).collect();
        due.sort_unstable_by_key(|(file, write)| (write.lease_until_ms, file.key));
        due.into_iter().map(|(file, _)| *file)
    }

    pub(super) fn leased(&self) -> impl Iterator<Item = WrittenFile> {
        self.leased_until(u64::MAX)
    }

    pub(super) fn unsettled(&self) -> impl Iterator<Item = WrittenFile> {
        self.write_index.unsettled.iter().map(|key| self.by_key(*key).expect("an intent belongs to a file"))
    }

    pub(super) fn epochs(&self) -> impl Iterator<Item = (Epoch, u64)> {
        let complete = self.profile_uses.iter().map(|(profile, used)| (profile.epoch, used.files));
        complete.chain(self.rows.writes().map(|(file, _)| (file.epoch, 1)))
    }

    pub(super) fn insert(&mut self, file: WrittenFile, write: Write) -> FileSlot {
        debug_assert!(self.find(file.key).is_none(), "keys are never reused");
        let slot = self.store_write(file, write);
        self.by_key.insert(file.key, slot);
        slot
    }

    pub(super) fn insert_complete(&mut self, file: WrittenFile) -> FileSlot {
        debug_assert!(self.find(file.key).is_none(), "keys are never reused");
        let slot = self.store_complete(file.inode, file.split());
        self.by_key.insert(file.key, slot);
        slot
    }

    pub(super) fn change(&mut self, slot: FileSlot, change: impl FnOnce(&mut u64, &mut Write)) {
        assert!(slot.is_write(), "a complete file is immutable");
        let (file, write) = self.rows.writes[slot.index()].as_mut().expect("a linked slot holds a file");
        self.write_index.remove(file, write);
        change(&mut file.length, write);
        file.progress = write.phase.progress();
        self.write_index.add(file, write);
    }

    pub(super) fn complete(&mut self, slot: FileSlot, file: WrittenFile) -> FileSlot {
        assert_eq!(self.take(slot).key, file.key);
        assert!(!file.write_type.is_persisted_at_close(), "a complete file in the state is in no under-store");
        let completed = self.store_complete(file.inode, file.split());
        self.by_key.replace(file.key, slot, completed);
        completed
    }

    pub(super) fn remove(&mut self, slot: FileSlot) -> WrittenFile {
        let file = self.take(slot);
        self.by_key.remove(file.key, slot);
        file
    }

    pub(super) fn store_write(&mut self, file: WrittenFile, write: Write) -> FileSlot {
        self.write_index.add(&file, &write);
        self.usage.count(&file, Usage::add);
        FileSlot::of_write(self.rows.writes.insert(Some((file, write))))
    }

    pub(super) fn store_complete(&mut self, inode: Inode, (profile, particulars): (Profile, Particulars)) -> FileSlot {
        self.usage.count(&WrittenFile::join(inode, profile, particulars), Usage::add);
        let first_use = || ProfileUse { slot: self.rows.profiles.insert(profile), files: 0 };
        let used = self.profile_uses.entry(profile).or_insert_with(first_use);
        used.files += 1;
        let profile = NonZeroU32::MIN.saturating_add(used.slot);
        FileSlot::of_complete(self.rows.complete.insert(Some(CompleteFile { particulars, inode, profile })))
    }

    pub(super) fn index_keys(&mut self) -> bool {
        KeyIndex::of(self.rows.keys(), |slot| self.rows.key(slot)).map(|index| self.by_key = index).is_some()
    }

    fn take(&mut self, slot: FileSlot) -> WrittenFile {
        self.usage.count(&self.rows.get(slot), Usage::remove);
        if slot.is_write() {
            let (file, write) = self.rows.writes.remove(slot.index()).expect("a linked slot holds a file");
            self.write_index.remove(&file, &write);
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
}
