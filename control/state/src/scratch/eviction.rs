//! Evicts the least recently used scratch files when a mount exceeds its size, a worker is full, or the master's tables
//! fill up.

use super::ScratchState;
use super::recency::{UseNumber, counted_bytes};
use crate::{Effect, WrittenFile};
use citius_wire::units::{block_length, human_bytes};
use citius_wire::{Failure, FileKey, MountId, Ring, SharedLimit, Status, WorkerId, shell_operand};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Limit for the files of all scratch directories together.
const SCRATCH_FILES_MAX: usize = if cfg!(test) { 16 } else { 10_000_000 };
/// Scratch files are evicted when one of these metadata tables is more than `CROWDED_PERCENT` full. The percentage is
/// so low that eviction begins before any user reaches their fair share of the table.
const TABLES: [SharedLimit; 3] = [SharedLimit::Attributes, SharedLimit::XattrBytes, SharedLimit::MetadataBytes];
const CROWDED_PERCENT: u64 = 40;

impl ScratchState {
    /// Evicts the least recently used files with blocks on a worker, until `bytes` bytes are freed there or only files
    /// in use are left.
    pub fn evict_from(&mut self, worker: WorkerId, bytes: u64) -> Vec<Effect> {
        let bytes_there = |file: WrittenFile| {
            let ring = self.state.workers.ring_at(file.epoch);
            let own = blocks_of(file, &ring).filter(|(member, _)| ring.members[*member].worker == worker);
            own.map(|(_, length)| counted_bytes(length.into())).sum()
        };
        let victims = self.oldest_of_all(bytes, bytes_there);
        self.evict(victims)
    }

    /// Chooses the files to evict so that `file` fits into its mount when it is closed with `length` bytes.
    pub(super) fn victims_for(&self, file: WrittenFile, length: u64, now_ms: u64) -> Result<Vec<FileKey>, Failure> {
        let usage = self.usage(file.mount).unwrap_or_default();
        let refuse = |status, reason: &str| {
            let mount = &self.state.mounts.by_id[&file.mount].path;
            let [length, size] = [length, usage.size_bytes].map(human_bytes);
            let text = format!(
                "a file of {length} does not fit into the {size} of the scratch directory {mount}{reason}: raise that \
                 with `citius mount set {} --size SIZE`",
                shell_operand(&mount)
            );
            Err(Failure::new(status, text))
        };
        let Some(room_for_others) = usage.size_bytes.checked_sub(counted_bytes(length)) else {
            return refuse(Status::NoSpace, "");
        };
        let replaced_bytes = self.state.tree().complete_file_at(file.inode).map_or(0, weight);
        let needed = (usage.used_bytes - replaced_bytes).saturating_sub(room_for_others);
        let victims = first_with(needed, self.unused(file.mount), weight);
        if victims.iter().map(|(_, victim)| weight(*victim)).sum::<u64>() >= needed {
            return Ok(keys_of(victims));
        }
        let mut short_lived = self.holds.short_lived(now_ms).filter_map(|key| self.state.files.by_key(key));
        let may_wait = short_lived.any(|open| open.mount == file.mount);
        refuse(if may_wait { Status::Busy } else { Status::NoSpace }, " beside its open files")
    }

    pub(super) fn victims_over_size(&self) -> Vec<FileKey> {
        keys_of(self.recency.usages().flat_map(|(mount, usage)| {
            first_with(usage.used_bytes.saturating_sub(usage.size_bytes), self.unused(mount), weight)
        }))
    }

    /// Chooses the two least recently used files for eviction if there are too many scratch files, or a metadata table
    /// is too full. This runs at each close. A close adds at most one file, so evicting two makes the total shrink.
    pub(super) fn victims_for_tables(&self) -> Vec<FileKey> {
        let mut tables = TABLES.into_iter().filter_map(|limit| self.state.usage(limit));
        let is_crowded = self.state.files.len() > SCRATCH_FILES_MAX
            || tables.any(|(size, usage)| usage.total() * 100 > size * CROWDED_PERCENT);
        if is_crowded { self.oldest_of_all(2, |_| 1) } else { Vec::new() }
    }

    pub(super) fn evict(&mut self, victims: impl IntoIterator<Item = FileKey>) -> Vec<Effect> {
        let victims = Vec::from_iter(victims);
        for file in victims.iter().filter_map(|key| self.state.files.by_key(*key)) {
            self.recency.usage_mut(file.mount).evicted_files += 1;
        }
        self.remove_files(&victims)
    }

    /// Deletes closed files from the scratch namespace. If a new version is being written at such a path, the path's
    /// attributes are kept for it.
    pub fn remove_files(&mut self, files: &[FileKey]) -> Vec<Effect> {
        for &key in files {
            let Some(slot) = self.state.files.find(key) else { continue };
            let file = self.state.files.get(slot);
            if self.state.namespace.links(file.inode).writer.is_none() {
                let path = self.state.tree().path_of(file);
                let store_path = self.state.mounts.store_path(file.mount, &path);
                self.state.entries.change(file.mount, store_path, core::mem::take);
            }
            self.state.remove_complete_file(slot);
        }
        let effects = self.state.take_effects();
        self.settle(effects)
    }

    /// The files of a mount that nobody reads, replaces, renames or locks, the least recently used first.
    fn unused(&self, mount: MountId) -> impl Iterator<Item = (UseNumber, WrittenFile)> {
        let state = &self.state;
        let closed = self.recency.oldest(mount).filter(|(_, key)| !self.holds.is_held(*key));
        closed.filter_map(|(used, key)| Some((used, state.files.by_key(key)?))).filter(move |(_, file)| {
            let links = state.namespace.links(file.inode);
            let is_locked = !state.locks.0.is_empty() && state.locks.is_locked(state.tree().path_of(*file).as_str());
            links.writer.is_none() && links.claim.is_none() && !is_locked
        })
    }

    fn oldest_of_all(&self, amount: u64, measure: impl Fn(WrittenFile) -> u64) -> Vec<FileKey> {
        let of_mount = |(mount, _)| first_with(amount, self.unused(mount), &measure);
        let mut candidates: Vec<_> = self.recency.usages().flat_map(of_mount).collect();
        candidates.sort_unstable_by_key(|(used, _)| *used);
        keys_of(first_with(amount, candidates.into_iter(), measure))
    }
}

/// Narrows `ring` to the workers that have blocks of the file, so that only they are told of its removal. The whole
/// ring is returned if the file has at least as many blocks as there are workers.
pub(super) fn owners_of(file: WrittenFile, ring: Arc<Ring>) -> Arc<Ring> {
    if file.block_count(file.length).is_none_or(|blocks| blocks as usize >= ring.members.len()) {
        return ring;
    }
    let owners: BTreeSet<_> = blocks_of(file, &ring).map(|(member, _)| member).collect();
    Arc::new(Ring { epoch: ring.epoch, members: owners.iter().map(|member| ring.members[*member].clone()).collect() })
}

/// Yields, for each block of a file, the index of its worker in `ring` and its length.
fn blocks_of(file: WrittenFile, ring: &Ring) -> impl Iterator<Item = (usize, u32)> {
    (0..file.block_count(file.length).unwrap_or(0)).filter_map(move |index| {
        Some((ring.owner(file.place, index)?.member, block_length(file.length, file.block_bytes, index)))
    })
}

/// Takes eviction candidates in order until they free `amount` in total, or none is left. Candidates that would free
/// nothing are skipped.
fn first_with(
    mut amount: u64,
    mut candidates: impl Iterator<Item = (UseNumber, WrittenFile)>,
    measure: impl Fn(WrittenFile) -> u64,
) -> Vec<(UseNumber, WrittenFile)> {
    let mut chosen = Vec::new();
    while amount > 0
        && let Some((used, file)) = candidates.next()
    {
        let part = measure(file);
        chosen.extend((part > 0).then_some((used, file)));
        amount = amount.saturating_sub(part);
    }
    chosen
}

fn weight(file: WrittenFile) -> u64 {
    counted_bytes(file.length)
}

fn keys_of(files: impl IntoIterator<Item = (UseNumber, WrittenFile)>) -> Vec<FileKey> {
    files.into_iter().map(|(_, file)| file.key).collect()
}
