//! The ring: the live workers of an epoch, and the function that gives the owner of each block.
//!
//! Blocks are placed by weighted rendezvous hashing (Thaler and Ravishankar 1998, weighted as by Schindelhauer and
//! Schomaker 2005): every worker has a score for every block, and the worker with the highest score owns the block.
//! When a worker joins, only the blocks that it now owns move; when one leaves, only the blocks that it owned. Master,
//! workers and clients all run this code on the same ring, so the result must be the same on every machine. Therefore
//! the code uses only additions, multiplications and divisions of IEEE doubles, whose results are exactly specified,
//! and not the logarithm of the platform's math library.
//!
//! A block of a persisted file also has an owner in each zone, for the readers there: the zone's worker with the highest
//! score. So the owner in the whole ring is also the owner in its own zone.

use crate::ids::{Epoch, Incarnation, Place, WorkerId};
use crate::units::PAGE_BYTES;
use rkyv::{Archive, Deserialize, Serialize};

/// The most workers in a ring.
pub const WORKERS_MAX: usize = 4096;

/// A live worker, with everything needed to choose it and to connect to it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub worker: WorkerId,
    /// Its incarnation; blocks in memory are lost when it ends.
    pub incarnation: Incarnation,
    /// `HOST:PORT` of its data listener.
    pub data_address: String,
    /// Path of its Unix socket, for clients on the same host; empty if it has none.
    pub socket_path: String,
    /// The name of its host, by which clients know that a worker is on theirs.
    pub host: String,
    /// Number of shards.
    pub shards: u16,
    /// Its share of the blocks relative to the other workers: the bytes that it can cache, in pages of 2 MiB.
    pub weight: u64,
    /// The part of `weight` that only disks have room for.
    #[rkyv(with = crate::Added<53>)]
    pub disk_weight: u64,
    /// The name of its zone, such as a cloud's availability zone; empty if it has none.
    #[rkyv(with = crate::Added<174>)]
    pub zone: String,
}

impl Member {
    /// The size of its memory tier.
    pub fn memory_bytes(&self) -> u64 {
        self.weight.saturating_sub(self.disk_weight).saturating_mul(PAGE_BYTES as u64)
    }

    /// Its score for a block. The member with the highest one owns the block.
    pub fn score(&self, place: Place, index: u32) -> f64 {
        score(mix(block_hash(place, index) ^ mix(self.worker.0)), self.weight)
    }

    /// The shard that holds a block if this worker does.
    pub fn shard_of(&self, place: Place, index: u32) -> u16 {
        shard_of(block_hash(place, index), self.shards)
    }
}

/// The live workers of one epoch, in order of their ids.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Ring {
    /// The version of this ring.
    pub epoch: Epoch,
    /// Its workers.
    pub members: Vec<Member>,
}

/// The owner of a block: a worker and one of its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// Index into [`Ring::members`].
    pub member: usize,
    /// The shard of that worker.
    pub shard: u16,
}

impl Ring {
    /// The owner of block `index` of a file with this `place`; `None` if the ring has no workers.
    pub fn owner(&self, place: Place, index: u32) -> Option<Owner> {
        self.owner_among(|_| true, place, index)
    }

    /// The owner of a persisted block for the readers in `zone`. Readers without a zone, or in a zone without workers,
    /// use the owner in the whole ring.
    pub fn owner_in(&self, zone: &str, place: Place, index: u32) -> Option<Owner> {
        if zone.is_empty() {
            return self.owner(place, index);
        }
        self.owner_among(|member| member.zone == zone, place, index).or_else(|| self.owner(place, index))
    }

    /// The ring of the workers that serve the readers in `zone`; see [`Ring::owner_in`].
    #[must_use]
    pub fn of_zone(&self, zone: &str) -> Self {
        let members = Vec::from_iter(self.members.iter().filter(|member| member.zone == zone).cloned());
        if zone.is_empty() || members.is_empty() { self.clone() } else { Self { epoch: self.epoch, members } }
    }

    /// The owner that the block would have without the worker `joined`. This was its owner until `joined` joined,
    /// because a join moves blocks only to the worker that joins.
    pub fn owner_before(&self, joined: WorkerId, place: Place, index: u32) -> Option<Owner> {
        self.owner_among(|member| member.worker != joined, place, index)
    }

    /// All members in the order in which they would own a block if the earlier ones left.
    pub fn ranking(&self, place: Place, index: u32) -> impl Iterator<Item = &Member> {
        let mut scored: Vec<_> = self.members.iter().map(|member| (member.score(place, index), member)).collect();
        scored.sort_by(|one, other| other.0.total_cmp(&one.0));
        scored.into_iter().map(|(_, member)| member)
    }

    /// The holder of the second copy of an `async-through` block: the best worker in another zone than the owner, or
    /// else on another host, or else the second best. `None` with fewer than two workers.
    pub fn replica(&self, place: Place, index: u32) -> Option<Owner> {
        let owner = &self.members[self.owner(place, index)?.member];
        self.owner_among(|member| member.zone != owner.zone, place, index)
            .or_else(|| self.owner_among(|member| member.host != owner.host, place, index))
            .or_else(|| self.owner_before(owner.worker, place, index))
    }

    fn owner_among(&self, is_eligible: impl Fn(&Member) -> bool, place: Place, index: u32) -> Option<Owner> {
        let block = block_hash(place, index);
        let best = match &self.members[..] {
            [only] if is_eligible(only) => 0,
            members => {
                let mut best = (None, f64::NEG_INFINITY);
                for (i, member) in members.iter().enumerate() {
                    if !is_eligible(member) {
                        continue;
                    }
                    let score = member.score(place, index);
                    if score > best.1 {
                        best = (Some(i), score);
                    }
                }
                best.0?
            }
        };
        Some(Owner { member: best, shard: shard_of(block, self.members[best].shards) })
    }

    /// The shard of a member that keeps its copy of a block, whoever owns the block.
    ///
    /// # Panics
    /// If there is no such member.
    pub fn copy_holder(&self, member: usize, place: Place, index: u32) -> Owner {
        Owner { member, shard: self.members[member].shard_of(place, index) }
    }

    /// The member with this id.
    pub fn member(&self, worker: WorkerId) -> Option<&Member> {
        self.members.iter().find(|member| member.worker == worker)
    }
}

const fn block_hash(place: Place, index: u32) -> u64 {
    mix(place.0 ^ mix((index as u64).wrapping_add(0x9e37_79b9_7f4a_7c15)))
}

/// Chooses the shard by `hash * shards / 2^64`, which is even and needs no division.
///
/// It hashes the complement of `block`, so that the result does not depend on the score of any worker. The hash of
/// `block` itself is the one that scores worker 0. This worker owns the blocks for which that hash is high, so all of
/// them would go to its last shards.
fn shard_of(block: u64, shards: u16) -> u16 {
    ((u128::from(mix(!block)) * u128::from(shards.max(1))) >> 64) as u16
}

/// The finalizer of SplitMix64 (Steele, Lea and Flood 2014): every input bit affects every output bit.
const fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// The weighted rendezvous score: `weight / -ln(u)`, where u is the hash scaled into (0, 1).
fn score(hash: u64, weight: u64) -> f64 {
    // 52 random bits plus one half are exact in a double and keep u strictly inside (0, 1), so the logarithm is finite
    // and not zero. With 53 bits the sum would be rounded, and the largest hash would give u = 1.
    let u = ((hash >> 12) as f64 + 0.5) / (1_u64 << 52) as f64;
    weight.max(1) as f64 / -ln(u)
}

/// The last power in the series. z is at most 0.172, so the omitted terms are below 0.172^22 = 2e-17.
const LN_TERM_LAST: i32 = 21;

/// Natural logarithm from the exponent and an atanh series, with a relative error of 1e-15 and the same result on every
/// machine.
fn ln(x: f64) -> f64 {
    debug_assert!(x > 0.0 && x < 1.0);
    let bits = x.to_bits();
    let mut exponent = ((bits >> 52) & 0x7ff) as i64 - 1023;
    let mut mantissa = f64::from_bits((bits & ((1 << 52) - 1)) | (1023 << 52));
    // The highest scores come from x just below 1. There the terms for exponent and mantissa must not cancel each other
    // out, so the mantissa is kept near 1, from both sides.
    if mantissa > core::f64::consts::SQRT_2 {
        mantissa *= 0.5;
        exponent += 1;
    }
    let z = (mantissa - 1.0) / (mantissa + 1.0);
    let square = z * z;
    let mut sum = 0.0;
    let mut k = LN_TERM_LAST;
    while k >= 1 {
        sum = sum * square + 1.0 / f64::from(k);
        k -= 2;
    }
    exponent as f64 * core::f64::consts::LN_2 + 2.0 * z * sum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(weights: &[u64]) -> Ring {
        Ring {
            epoch: Epoch(1),
            members: weights
                .iter()
                .enumerate()
                .map(|(i, &weight)| Member {
                    worker: WorkerId(i as u64 + 1),
                    incarnation: Incarnation(1),
                    data_address: String::new(),
                    socket_path: String::new(),
                    host: String::new(),
                    shards: 3,
                    weight,
                    disk_weight: 0,
                    zone: String::new(),
                })
                .collect(),
        }
    }

    #[test]
    fn logarithm_is_close_to_the_standard_library() {
        for i in 1..10_000 {
            let x = f64::from(i) / 10_000.0;
            assert!((ln(x) / x.ln() - 1.0).abs() < 1e-14, "{x}");
        }
        // The two ends of the range that `score` uses.
        for x in [0.5 / (1_u64 << 52) as f64, 1.0 - 0.5 / (1_u64 << 52) as f64, 1.0 - 1e-9] {
            assert!((ln(x) / x.ln() - 1.0).abs() < 1e-14, "{x}");
        }
    }

    #[test]
    fn scores_are_finite_and_grow_with_hash_and_weight() {
        let hashes = [0, 1 << 12, 1 << 32, 1 << 63, (1 << 63) + (1 << 12), u64::MAX - (1 << 12), u64::MAX];
        for pair in hashes.windows(2) {
            assert!(0.0 < score(pair[0], 1) && score(pair[0], 1) < score(pair[1], 1), "{pair:?}");
        }
        assert!(score(u64::MAX, u64::MAX).is_finite() && score(0, 0) > 0.0);
        assert!(score(7, 2) > score(7, 1));
    }

    #[test]
    fn golden_owners() {
        let ring = ring(&[1, 1, 2]);
        let owners: Vec<_> =
            (0..8).map(|i| ring.owner(Place(0x1234_5678_9abc_def0), i).map(|o| (o.member, o.shard))).collect();
        assert_eq!(format!("{owners:?}"), GOLDEN_OWNERS);
    }
    /// Computed by an independent program with the logarithm of another library.
    const GOLDEN_OWNERS: &str = "[Some((0, 1)), Some((2, 2)), Some((2, 1)), Some((2, 2)), \
        Some((1, 1)), Some((2, 0)), Some((0, 1)), Some((2, 0))]";

    #[test]
    fn load_follows_weight_and_shards_are_even() {
        let ring = ring(&[1, 1, 2]);
        let mut members = [0; 3];
        let mut shards = [0; 3];
        for i in 0..40_000_u32 {
            let owner = ring.owner(Place(u64::from(i) * 77), i % 5).unwrap();
            members[owner.member] += 1;
            shards[usize::from(owner.shard)] += 1;
        }
        for (found, ideal) in members.iter().zip([10_000, 10_000, 20_000]) {
            assert!((*found as f64 - f64::from(ideal)).abs() < 500.0, "{members:?}");
        }
        assert!(shards.iter().all(|n| (12_500..14_200).contains(n)), "{shards:?}");
    }

    /// Worker 0 once used only its last shards, because the same hash gave its score and chose the shard.
    #[test]
    fn shards_of_every_worker_are_even() {
        let mut ring = ring(&[1; 8]);
        for (i, member) in ring.members.iter_mut().enumerate() {
            member.worker = WorkerId(i as u64);
        }
        let mut shards = [[0; 3]; 8];
        for i in 0..48_000 {
            let owner = ring.owner(Place(i), 0).unwrap();
            shards[owner.member][usize::from(owner.shard)] += 1;
        }
        assert!(shards.as_flattened().iter().all(|n| (1_800..2_200).contains(n)), "{shards:?}");
    }

    #[test]
    fn join_moves_blocks_only_to_the_new_worker() {
        let before = ring(&[5, 5]);
        let after = ring(&[5, 5, 5]);
        for i in 0..10_000 {
            let old = before.owner(Place(i), 0).unwrap();
            let new = after.owner(Place(i), 0).unwrap();
            assert!(new.member == old.member || new.member == 2);
            assert_eq!(after.owner_before(after.members[2].worker, Place(i), 0), Some(old));
        }
    }

    #[test]
    fn readers_stay_in_their_zone_and_second_copies_leave_it() {
        let mut ring = ring(&[1; 6]);
        for (i, member) in ring.members.iter_mut().enumerate() {
            (member.host, member.zone) = (i.to_string(), ["a", "b", "c"][i % 3].to_owned());
        }
        let zone_of = |owner: Option<Owner>| ring.members[owner.unwrap().member].zone.as_str();
        for place in (0..1000).map(Place) {
            let owner = ring.owner(place, 0);
            assert_ne!(zone_of(ring.replica(place, 0)), zone_of(owner));
            assert_eq!([zone_of(owner), "", "no workers"].map(|zone| ring.owner_in(zone, place, 0)), [owner; 3]);
            for zone in ["a", "b", "c"] {
                let (near, member) = (ring.of_zone(zone), &ring.members[ring.owner_in(zone, place, 0).unwrap().member]);
                assert_eq!((&*member.zone, member), (zone, &near.members[near.owner(place, 0).unwrap().member]));
            }
        }
        assert!(ring.of_zone("") == ring && ring.of_zone("no workers") == ring);
    }

    #[test]
    fn empty_ring_has_no_owners() {
        assert_eq!(Ring::default().owner(Place(1), 0), None);
        let single = ring(&[5]);
        assert_eq!(single.owner_before(single.members[0].worker, Place(1), 0), None);
    }
}
