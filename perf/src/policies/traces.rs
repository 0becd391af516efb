//! Synthetic traces: the blocks that a workload reads, in order. One read is one pass over a block, as a policy sees
//! it.

use citius_bench::Offsets;

/// The length of a trace, in reads for each block of the data set. Cold misses then cost at most 2 points.
const READS_PER_BLOCK: u64 = 50;
/// The skew of popularity: the default of YCSB (Cooper and others, SoCC 2010).
const ZIPF_EXPONENT: f64 = 0.99;
/// Reads between two new blocks in `latest`: YCSB's workload D has 5% inserts.
const READS_PER_NEW_BLOCK: u64 = 20;
/// Resolution of random fractions.
const FRACTIONS: usize = 1 << 48;

/// A workload.
pub(super) struct Trace {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    pub(super) reads: Vec<u64>,
}

/// All traces, for a data set of this many blocks.
pub(super) fn all(blocks: u64, seed: u64) -> Vec<Trace> {
    let trace = |name, description, read: &dyn Fn(&mut Jobs, u64) -> u64| {
        let mut jobs = Jobs::new(blocks, seed);
        Trace { name, description, reads: (0..blocks * READS_PER_BLOCK).map(|time| read(&mut jobs, time)).collect() }
    };
    vec![
        trace("zipf", "queries: a few blocks get most reads", &|jobs, _| jobs.query()),
        trace("scan", "queries alternate with scans of new data", &|jobs, time| {
            if (time / blocks).is_multiple_of(2) { jobs.query() } else { jobs.scan() }
        }),
        trace("loop", "epochs over half as many blocks, in order", &|jobs, _| jobs.epoch()),
        trace("shuffled", "epochs over all blocks, each in a new order", &|jobs, _| jobs.shuffled_epoch()),
        trace("mixed", "queries, scan and loop at once, a third each", &|jobs, time| match time % 3 {
            0 => jobs.query(),
            1 => jobs.scan(),
            _ => jobs.epoch(),
        }),
        // The other traces reward frequency. This one shows what that costs where only recency counts.
        trace("latest", "the newest blocks get most reads", &|jobs, time| {
            blocks + time / READS_PER_NEW_BLOCK - jobs.query()
        }),
    ]
}

/// Three kinds of job, each with blocks of its own.
struct Jobs {
    blocks: u64,
    random: Offsets,
    /// For each block of the data set, the popularity of it and all blocks before it.
    cumulative: Vec<f64>,
    scanned: u64,
    looped: u64,
    /// The blocks that a shuffled epoch has yet to read.
    unread: Vec<u64>,
}

impl Jobs {
    fn new(blocks: u64, seed: u64) -> Self {
        let sums = (1..=blocks).scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-ZIPF_EXPONENT);
            Some(*sum)
        });
        Self {
            blocks,
            random: Offsets::new(seed, FRACTIONS, 1),
            cumulative: sums.collect(),
            scanned: 0,
            looped: 0,
            unread: Vec::new(),
        }
    }

    /// A block of the data set, by Zipf's law; block 0 is the most popular.
    fn query(&mut self) -> u64 {
        let point = self.random.next_offset() as f64 / FRACTIONS as f64 * self.cumulative[self.cumulative.len() - 1];
        self.cumulative.partition_point(|sum| *sum < point) as u64
    }

    /// The next block of a loop that is half as large as the data set.
    fn epoch(&mut self) -> u64 {
        self.looped += 1;
        self.blocks + self.looped % (self.blocks / 2)
    }

    fn shuffled_epoch(&mut self) -> u64 {
        if self.unread.is_empty() {
            self.unread.extend(0..self.blocks);
        }
        self.unread.swap_remove(self.random.next_offset() as usize % self.unread.len())
    }

    /// A block that is never read again.
    fn scan(&mut self) -> u64 {
        self.scanned += 1;
        2 * self.blocks + self.scanned
    }
}
