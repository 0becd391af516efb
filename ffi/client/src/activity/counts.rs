//! The calls of a client since its last report, by directory and by kind. Counting takes no lock and no allocation.
//!
//! The table has a few rows for each depth of directories. A call takes the row of its directory, or claims a free one.
//! If all rows of that depth are taken, the call counts for the parent. So a thousand directories that are read evenly
//! show up as the one that contains them. Each report frees all rows, and the hottest directories claim them first.
//!
//! A call that ends while its row is being freed counts for the next directory in that row.

use citius_rpc::Spent;
use citius_wire::{
    Activity, CallKind, LATENCY_BUCKETS, Latency, REPORTED_DIRECTORIES_MAX, REPORTED_NAME_BYTES_MAX, Waits,
};
use core::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use core::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize};
use core::time::Duration;

/// Deeper directories count for their ancestor at this depth.
const DEPTH_MAX: usize = 8;
const ROWS_PER_DEPTH: usize = 8;
/// The last row is that of the root.
const ROOT: usize = DEPTH_MAX * ROWS_PER_DEPTH;
/// The counters of mapped reads exist this many times, so that threads seldom share a cache line.
const STRIPES: usize = 8;
/// The keys of a row without a directory, and of one whose name is being written.
const FREE: u64 = 0;
const CLAIMED: u64 = 1;

const _: () = assert!(ROOT + 1 == REPORTED_DIRECTORIES_MAX && REPORTED_NAME_BYTES_MAX == u8::MAX as usize);

/// The hashes of a directory and its ancestors, from the top down.
#[derive(Clone, Copy, Default)]
pub(crate) struct DirectoryKey {
    hashes: [u64; DEPTH_MAX],
    /// The lengths of their paths.
    lengths: [u8; DEPTH_MAX],
    depth: u8,
}

impl DirectoryKey {
    pub(crate) fn of(directory: &str) -> Self {
        let mut key = Self::default();
        let (mut hash, mut length) = (0xcbf2_9ce4_8422_2325_u64, 0_usize);
        for (depth, name) in directory.split_terminator('/').skip(1).take(DEPTH_MAX).enumerate() {
            length += 1 + name.len();
            let Ok(length) = u8::try_from(length) else { break };
            // FNV-1a.
            hash = name
                .bytes()
                .chain(*b"/")
                .fold(hash, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
            (key.hashes[depth], key.lengths[depth], key.depth) = (hash.max(CLAIMED + 1), length, depth as u8 + 1);
        }
        key
    }
}

/// The bytes of one call.
#[derive(Clone, Copy, Default)]
pub(crate) struct Bytes {
    pub(crate) read: u64,
    pub(crate) missed: u64,
    pub(crate) written: u64,
}

#[derive(Default)]
struct AtomicLatency {
    buckets: [AtomicU64; LATENCY_BUCKETS],
    sum_us: AtomicU64,
}

impl AtomicLatency {
    fn record(&self, duration: Duration) {
        add(&self.buckets[Latency::bucket_of(duration)], 1);
        add(&self.sum_us, duration.as_micros() as u64);
    }

    fn take(&self) -> Latency {
        Latency::new(&self.buckets.each_ref().map(take), take(&self.sum_us))
    }
}

/// A histogram for each kind of call.
#[derive(Default)]
pub(crate) struct CallLatencies([AtomicLatency; CallKind::NAMES.len()]);

impl CallLatencies {
    pub(crate) fn record(&self, kind: CallKind, duration: Duration) {
        self.0[kind as usize].record(duration);
    }

    /// Returns the histograms and resets them. The list is empty if there was no call.
    pub(crate) fn take(&self) -> Vec<Latency> {
        let latencies = self.0.each_ref().map(AtomicLatency::take);
        if latencies.iter().any(|latency| latency.count() > 0) { latencies.into() } else { Vec::new() }
    }
}

struct Row {
    name: [AtomicU8; REPORTED_NAME_BYTES_MAX],
    name_length: AtomicU8,
    latency: AtomicLatency,
    /// The fields of [`Waits`] and then those of [`Bytes`].
    sums: [AtomicU64; 6],
}

/// For each row, the number of mapped reads and their bytes.
#[repr(align(128))]
struct Stripe([[AtomicU64; 2]; ROOT + 1]);

pub(crate) struct Counts {
    keys: [AtomicU64; ROOT],
    rows: Box<[Row]>,
    stripes: Box<[Stripe]>,
    latencies: CallLatencies,
}

impl Counts {
    pub(crate) fn new() -> Self {
        let row = |_| {
            let (name_length, latency, sums) = Default::default();
            Row { name: [const { AtomicU8::new(0) }; _], name_length, latency, sums }
        };
        Self {
            keys: [const { AtomicU64::new(FREE) }; _],
            rows: (0..=ROOT).map(row).collect(),
            stripes: (0..STRIPES).map(|_| Stripe(core::array::from_fn(|_| Default::default()))).collect(),
            latencies: CallLatencies::default(),
        }
    }

    /// Counts a call. `key` is that of `path`, or of its parent.
    pub(crate) fn count(&self, kind: CallKind, (key, path): (&DirectoryKey, &str), spent: Spent, bytes: Bytes) {
        let row = &self.rows[self.row_of(key, path)];
        let Waits { master_us, worker_us, store_us } = spent.waits;
        let amounts = [master_us, worker_us, store_us, bytes.read, bytes.missed, bytes.written];
        row.sums.iter().zip(amounts).for_each(|(sum, amount)| add(sum, amount));
        row.latency.record(spent.total);
        self.latencies.record(kind, spent.total);
    }

    /// Counts a read that was over too soon to be worth two looks at the clock. It goes into the first bucket.
    #[inline]
    pub(crate) fn count_mapped(&self, (key, path): (&DirectoryKey, &str), bytes: Bytes) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static STRIPE: usize = THREADS.fetch_add(1, Relaxed) % STRIPES;
        }
        let row = self.row_of(key, path);
        let [reads, read_bytes] = &self.stripes[STRIPE.with(|stripe| *stripe)].0[row];
        add(reads, 1);
        add(read_bytes, bytes.read);
        let [.., missed_bytes, _] = &self.rows[row].sums;
        add(missed_bytes, bytes.missed);
    }

    fn row_of(&self, key: &DirectoryKey, path: &str) -> usize {
        for depth in (0..usize::from(key.depth)).rev() {
            for row in depth * ROWS_PER_DEPTH..(depth + 1) * ROWS_PER_DEPTH {
                let found = self.keys[row].load(Relaxed);
                if found == key.hashes[depth] {
                    return row;
                }
                if found == FREE && self.keys[row].compare_exchange(FREE, CLAIMED, Acquire, Relaxed).is_ok() {
                    let Row { name, name_length, .. } = &self.rows[row];
                    let bytes = path.bytes().take(key.lengths[depth].into());
                    name.iter().zip(bytes).for_each(|(cell, byte)| cell.store(byte, Relaxed));
                    name_length.store(key.lengths[depth], Relaxed);
                    self.keys[row].store(key.hashes[depth], Release);
                    return row;
                }
            }
        }
        ROOT
    }

    /// Returns the calls by directory and by kind, and starts again from zero. Only one thread at a time may call it.
    pub(crate) fn take(&self) -> (Vec<(String, Activity)>, Vec<Latency>) {
        let mut directories = vec![("/".to_owned(), self.take_row(ROOT))];
        for (row, key) in self.keys.iter().enumerate().filter(|(_, key)| key.load(Acquire) > CLAIMED) {
            let Row { name, name_length, .. } = &self.rows[row];
            let name = Vec::from_iter(name[..name_length.load(Relaxed).into()].iter().map(|byte| byte.load(Relaxed)));
            directories.push((String::from_utf8_lossy(&name).into_owned(), self.take_row(row)));
            key.store(FREE, Release);
        }
        directories.retain(|(_, activity)| *activity != Activity::default());
        (directories, self.latencies.take())
    }

    fn take_row(&self, row: usize) -> Activity {
        let Row { latency, sums, .. } = &self.rows[row];
        let [reads, mapped_bytes] =
            [0, 1].map(|which| self.stripes.iter().map(|stripe| take(&stripe.0[row][which])).sum::<u64>());
        add(&latency.buckets[0], reads);
        add(&self.latencies.0[CallKind::Read as usize].buckets[0], reads);
        let [master_us, worker_us, store_us, read_bytes, missed_bytes, written_bytes] = sums.each_ref().map(take);
        Activity {
            latency: latency.take(),
            waits: Waits { master_us, worker_us, store_us },
            read_bytes: read_bytes + mapped_bytes,
            missed_bytes,
            written_bytes,
        }
    }
}

/// Most amounts are zero, and must not make a cache line travel.
fn add(counter: &AtomicU64, amount: u64) {
    if amount > 0 {
        counter.fetch_add(amount, Relaxed);
    }
}

fn take(counter: &AtomicU64) -> u64 {
    if counter.load(Relaxed) > 0 { counter.swap(0, Relaxed) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(counts: &Counts, path: &str) {
        counts.count_mapped(
            (&DirectoryKey::of(citius_wire::split(path).0), path),
            Bytes { read: 10, ..Bytes::default() },
        );
    }

    fn calls(counts: &Counts) -> Vec<(String, u64)> {
        counts.take().0.into_iter().map(|(name, activity)| (name, activity.latency.count())).collect()
    }

    #[test]
    fn directories_without_a_row_count_for_their_parent() {
        let counts = Counts::new();
        (0..1000).for_each(|class| read(&counts, &format!("/data/train/{class}/image")));
        let found = calls(&counts);
        assert_eq!(found[..2], [("/data/train".to_owned(), 992), ("/data/train/0".to_owned(), 1)]);
        assert_eq!(found.len(), 1 + ROWS_PER_DEPTH);

        read(&counts, "/data/train/999/image");
        assert_eq!(calls(&counts), [("/data/train/999".to_owned(), 1)], "the report has freed the rows");
        assert_eq!(counts.take(), (Vec::new(), Vec::new()));
    }

    #[test]
    fn long_and_deep_paths_count_for_an_ancestor() {
        let counts = Counts::new();
        for path in ["/f", &format!("/a/{}/f", "é".repeat(127)), "/1/2/3/4/5/6/7/8/9/f"] {
            read(&counts, path);
        }
        assert_eq!(calls(&counts), ["/", "/a", "/1/2/3/4/5/6/7/8"].map(|name| (name.to_owned(), 1)));
    }

    #[test]
    fn reports_during_calls_have_whole_names_and_count_each_call_once() {
        const READS: u64 = 20_000;
        let counts = Counts::new();
        let directories = ["/aaaaaaaaaaaaaaaa", "/bb", "/cccccc"];
        let mut sum = Activity::default();
        let mut report = || {
            for (name, activity) in counts.take().0 {
                assert!(name == "/" || directories.contains(&&*name), "{name}");
                sum.add(&activity);
            }
        };
        std::thread::scope(|scope| {
            let counts = &counts;
            let read_all = |path: String| scope.spawn(move || (0..READS).for_each(|_| read(counts, &path)));
            let threads = directories.map(|directory| read_all(format!("{directory}/f")));
            while !threads.iter().all(|thread| thread.is_finished()) {
                report();
            }
        });
        report();
        // These have ended while their row was freed.
        (0..ROWS_PER_DEPTH).for_each(|row| sum.add(&counts.take_row(row)));
        assert_eq!((sum.latency.count(), sum.read_bytes), (3 * READS, 30 * READS));
    }
}
