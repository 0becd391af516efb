//! Divides the memory of the previous worker among the shards of this one, and frees what does not fit.

use super::{HeldMemfd, Keeper, Label, MemfdId, Record};
use crate::tier::mem::{Grant, KeptMemfd, KeptPart, hugepages_in};
use citius_wire::ClusterId;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The memfds of the previous worker. If this is dropped, the keeper still has them.
pub(crate) struct Takeover {
    pub(crate) keeper: Arc<Keeper>,
    pub(super) memfds: BTreeMap<MemfdId, OwnedFd>,
}

/// The memory that one shard takes over.
pub(crate) struct ShardShare {
    pub(crate) keeper: Arc<Keeper>,
    pub(crate) memfds: Vec<KeptMemfd>,
    /// The pages of the memfds, and hugepages that were freed and must be reserved again.
    pub(crate) pages: u32,
    /// Its blocks in joined files, which it may share with other shards.
    pub(crate) parts: Vec<KeptPart>,
}

impl Takeover {
    /// The pages that the memfds have taken from the system's hugepage pool.
    pub(crate) fn hugepages(&self) -> u32 {
        self.memfds.values().map(hugepages_in).sum()
    }

    /// Keeps the newest blocks of `cluster` that fit into `grant`. Blocks while the others are freed. Also returns the
    /// pages of the joined files, which are in no share. Without blocks, no erasure up to `last_erasure` was missed.
    pub(crate) fn divide(
        self,
        cluster: ClusterId,
        last_erasure: u64,
        grant: &Grant,
        shards: u16,
        shard_of: impl Fn(&Label) -> u16,
    ) -> (Vec<ShardShare>, u32) {
        let Self { keeper, memfds } = self;
        let mut records = keeper.catalog.open(cluster);
        if records.is_empty() {
            keeper.note_erased(last_erasure);
        }
        records.sort_unstable_by_key(|(label, _)| Reverse(label.serial));
        keeper.number_next.fetch_max(records.first().map_or(0, |(newest, _)| newest.serial + 1), Ordering::Relaxed);
        let owners = owners(&records, &shard_of);
        let open = |(id, memfd)| {
            let held = HeldMemfd { id, keeper: Some(Arc::clone(&keeper)) };
            Some((id, KeptMemfd::open(memfd, held, grant.backing)?))
        };
        let mut memfds: BTreeMap<_, _> = memfds.into_iter().filter_map(open).collect();
        let mut pages_left = grant.pages;
        let empty = |_| ShardShare { keeper: Arc::clone(&keeper), memfds: Vec::new(), pages: 0, parts: Vec::new() };
        let mut shares: Vec<_> = (0..shards).map(empty).collect();
        let mut joined = BTreeMap::new();
        for (label, record) in records {
            let id = label.memfd;
            let shard = shard_of(&label);
            if let Some((_, memfd)) = memfds.extract_if(id..=id, |_, memfd| memfd.is_joined(&label)).next() {
                joined.extend(memfd.into_joined(grant.backing, &mut pages_left).map(|file| (id, file)));
            }
            if let Some(file) = joined.get(&id) {
                shares[usize::from(shard)].parts.push(KeptPart { file: Arc::clone(file), label, record });
            } else if let Some(memfd) = memfds.get_mut(&id).filter(|_| owners[&id] == shard) {
                memfd.add(label, record, &mut pages_left);
            }
        }
        for (id, memfd) in memfds {
            let Some(memfd) = memfd.free_unused_pages() else { continue };
            let share = &mut shares[usize::from(owners[&id])];
            share.pages += memfd.page_count();
            share.memfds.push(memfd);
        }
        shares[0].pages += grant.hugepages_kept.saturating_sub(shares.iter().map(|share| share.pages).sum());
        (shares, joined.values().map(|file| file.page_count()).sum())
    }
}

/// The shard of each memfd. If the number of shards has changed, the objects of a slab segment belong to several, and
/// the one with the most bytes gets it.
fn owners(records: &[(Label, Record)], shard_of: impl Fn(&Label) -> u16) -> BTreeMap<MemfdId, u16> {
    let mut bytes = BTreeMap::<MemfdId, BTreeMap<u16, u64>>::new();
    for (label, _) in records {
        *bytes.entry(label.memfd).or_default().entry(shard_of(label)).or_default() += u64::from(label.length);
    }
    let largest = |by_shard: BTreeMap<u16, u64>| by_shard.into_iter().max_by_key(|(_, bytes)| *bytes);
    bytes.into_iter().filter_map(|(memfd, by_shard)| Some((memfd, largest(by_shard)?.0))).collect()
}
