//! `citius-perf read-ahead`: replays the recorded reads of real programs through the client's planner of read-ahead.
//!
//! The model is a reader on the worker's host, an empty cache that holds all files, and a program that takes no time itself.
//! A request or a listing arrives one round trip after it was sent, however long it is. Each process has its own planner.
//! Nothing is timed, so the results do not depend on the machine or the build. `perf/python/record_traces.py` records the
//! traces, and explains their format.

use anyhow::{Context as _, Result};
use citius_client::Config;
use citius_client::raw::{
    BlockRead, Conditions, FileRead, FileTask, Listed, Outlook, Planner, ReadMethod, Stream, TreeListing,
};
use citius_wire::units::{BLOCK_BYTES_DEFAULT, GRAIN_BYTES};
use comfy_table::{CellAlignment, Table, presets};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

/// The folders of `perf/traces`. Change the planner by the results of the first, and judge it by those of the second.
const HALVES: [&str; 2] = ["tuning", "held-out"];
const GRAIN: u64 = GRAIN_BYTES as u64;
const BLOCK: u64 = BLOCK_BYTES_DEFAULT as u64;
const MIB: u64 = 1 << 20;
/// The longest request that a worker sends.
const REQUEST_GRAINS_MAX: usize = (16 * MIB / GRAIN) as usize;
const ROUND_TRIP: Duration = Duration::from_millis(20);
const WORKER_BYTES: u64 = 4 << 30;

struct Trace {
    name: String,
    /// The length of each file, by its path.
    files: BTreeMap<String, u64>,
    processes: Vec<Vec<Open>>,
    is_behind_kernel: bool,
}

/// The path and the reads of an open file.
type Open = (String, Vec<Range<u64>>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cost {
    bytes: u64,
    requests: u64,
    in_a_row: u32,
}

/// The costs of a trace without read-ahead, with the planner, and with a planner that knows the future.
struct Comparison {
    name: String,
    plain: Cost,
    planned: Cost,
    foreseen: Cost,
}

/// A worker that fetches each grain once.
struct Worker {
    /// For each file, the round trip with which each grain arrives.
    arrivals: BTreeMap<String, Vec<Option<u32>>>,
    cost: Cost,
}

#[derive(Default)]
struct Process {
    planner: Planner,
    /// The round trips that it has waited for, and the files that it has opened.
    trips: u32,
    opens: usize,
    /// Its tasks, each with the round trip that ends it. A load has the top of its tree.
    listings: Vec<(TreeListing, u32)>,
    loads: Vec<(String, u32)>,
}

impl Worker {
    fn new(trace: &Trace) -> Self {
        let arrivals =
            trace.files.iter().map(|(path, bytes)| (path.clone(), vec![None; bytes.div_ceil(GRAIN) as usize]));
        Self { arrivals: arrivals.collect(), cost: Cost::default() }
    }

    /// Requests the missing grains of a range after `trips` round trips, and returns the one after which all have arrived.
    fn fetch(&mut self, path: &str, range: &Range<u64>, trips: u32) -> u32 {
        let grains = self.arrivals.get_mut(path).expect("a trace names its files");
        let grains = &mut grains[(range.start / GRAIN) as usize..range.end.div_ceil(GRAIN) as usize];
        for missing in grains.split_mut(Option::is_some) {
            self.cost.requests += missing.len().div_ceil(REQUEST_GRAINS_MAX) as u64;
            self.cost.bytes += missing.len() as u64 * GRAIN;
            missing.fill(Some(trips + 1));
        }
        grains.iter().flatten().copied().fold(trips, u32::max)
    }
}

impl Process {
    fn read_planned(&mut self, trace: &Trace, worker: &mut Worker, (path, reads): &Open, began: Instant) {
        let time = |trips: u32| began + ROUND_TRIP * trips;
        let mut at = Conditions {
            file_bytes: trace.files[path],
            block_bytes: BLOCK,
            blocks_ahead: Config::default().readahead_blocks.into(),
            memory_bytes: WORKER_BYTES / 4,
            is_behind_kernel: trace.is_behind_kernel,
            may_prefetch: true,
            has_waited: false,
        };
        let mut blocks = vec![BlockRead::default(); at.file_bytes.div_ceil(BLOCK) as usize];
        let (mut stream, mut unanswered) = (Stream::default(), Vec::new());
        for call in reads {
            let first_trip = self.trips;
            for index in call.start / BLOCK..call.end.div_ceil(BLOCK) {
                let (block, trips) = (at.block(index), self.trips);
                let read = call.start.max(block.start)..call.end.min(block.end);
                for (advance, _) in unanswered.extract_if(.., |(_, sent)| *sent < trips) {
                    stream.record_answer(&advance);
                }
                let plan = self.planner.plan(&mut stream, &read, Outlook::NeededUntil(call.end), &at, || time(trips));
                for range in plan.ranges.iter().chain(plan.wants_block.then_some(&block)) {
                    worker.fetch(path, range, trips);
                }
                unanswered.push((plan.advance, trips));
                let (of_block, length) = (&mut blocks[index as usize], read.end - read.start);
                *of_block = BlockRead {
                    block_bytes: block.end - block.start,
                    length,
                    sequence_bytes: plan.sequence_bytes,
                    reads: of_block.reads + 1,
                    read_bytes: of_block.read_bytes + length,
                };
                let method = of_block.read_method();
                let completes = method.completes() && self.planner.try_complete(&mut stream, index, of_block, &at);
                if completes {
                    worker.fetch(path, &block, trips);
                }
                let awaited = if completes && method == ReadMethod::CompleteAndMap { &block } else { &read };
                self.trips = worker.fetch(path, awaited, trips);
                at.has_waited = self.trips > trips;
            }
            let read = FileRead {
                path,
                file_bytes: at.file_bytes,
                read_bytes: call.end - call.start,
                has_waited: self.trips > first_trip,
                may_prefetch: true,
                time: time(first_trip)..time(self.trips),
            };
            self.plan_files(trace, worker, &mut stream, read);
        }
    }

    fn plan_files(&mut self, trace: &Trace, worker: &mut Worker, stream: &mut Stream, read: FileRead<'_>) {
        let trips = self.trips;
        for (listing, _) in self.listings.extract_if(.., |(_, arrival)| *arrival <= trips) {
            self.planner.record_listing(&listing, trace.list(&listing), read.time.end);
        }
        for (top, _) in self.loads.extract_if(.., |(_, arrival)| *arrival <= trips) {
            self.planner.record_load(&top, false);
        }
        for task in self.planner.plan_files(stream, read) {
            match task {
                FileTask::List(listing) => self.listings.push((listing, trips + 1)),
                FileTask::Load(top, names, _) => {
                    for path in names.iter().map(|name| format!("{top}/{name}")) {
                        self.loads.push((top.clone(), worker.fetch(&path, &(0..trace.files[&path]), trips)));
                    }
                }
            }
        }
    }
}

impl Trace {
    fn parse(name: String, text: &str) -> Option<Self> {
        let mut trace = Self { name, files: BTreeMap::new(), processes: vec![Vec::new()], is_behind_kernel: false };
        let (mut directory, mut paths) = ("/", Vec::new());
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let opens = trace.processes.last_mut()?;
            match Vec::from_iter(line.split(' '))[..] {
                ["kernel"] => trace.is_behind_kernel = true,
                ["process"] => trace.processes.push(Vec::new()),
                ["directory", path] => directory = path,
                ["file", name, bytes] => {
                    paths.push(format!("{directory}{name}"));
                    trace.files.insert(paths.last()?.clone(), bytes.parse().ok()?);
                }
                ["open", number] => opens.push((paths.get(number.parse::<usize>().ok()?)?.clone(), Vec::new())),
                [skip, length, count] => {
                    let (path, reads) = opens.last_mut()?;
                    for _ in 0..count.parse::<u64>().ok()? {
                        let start = reads.last().map_or(0, |read| read.end).checked_add_signed(skip.parse().ok()?)?;
                        let end = start.checked_add(length.parse().ok()?)?;
                        reads.push((start < end && end <= trace.files[&*path]).then_some(start..end)?);
                    }
                }
                _ => return None,
            }
        }
        Some(trace)
    }

    fn list(&self, listing: &TreeListing) -> Listed {
        let top = format!("{}/", listing.top);
        let below = self.files.iter().filter_map(|(path, bytes)| Some((path.strip_prefix(&top)?, *bytes)));
        let is_tree = !listing.extensions.is_empty();
        let names = below.filter(|(name, _)| **name > *listing.after && (is_tree || !name.contains('/')));
        let names = Vec::from_iter(names.take(listing.limit));
        let files = names.iter().filter(|(name, bytes)| listing.wants(name, *bytes));
        let files = files.map(|(name, bytes)| ((*name).to_owned(), *bytes)).collect();
        Listed { files, is_complete: names.len() < listing.limit, memory_bytes: WORKER_BYTES }
    }

    /// Lets the process that is furthest behind `read` its next file, until all have ended.
    fn replay(&self, read: impl Fn(&mut Process, &mut Worker, &Open)) -> Worker {
        let mut worker = Worker::new(self);
        let mut processes = Vec::from_iter(self.processes.iter().map(|opens| (Process::default(), opens)));
        loop {
            let running = processes.iter_mut().filter(|(process, opens)| process.opens < opens.len());
            let Some((process, opens)) = running.min_by_key(|(process, _)| process.trips) else { return worker };
            let open = &opens[process.opens];
            read(process, &mut worker, open);
            process.opens += 1;
            worker.cost.in_a_row = worker.cost.in_a_row.max(process.trips);
        }
    }

    /// The costs without read-ahead, and if everything that the program will read is requested at once.
    fn baselines(&self) -> [Cost; 2] {
        let worker = self.replay(|process, worker, (path, reads)| {
            process.trips = reads.iter().fold(process.trips, |trips, read| worker.fetch(path, read, trips));
        });
        let runs = worker.arrivals.values().flat_map(|grains| grains.split(Option::is_none));
        let requests = runs.map(|run| run.len().div_ceil(REQUEST_GRAINS_MAX) as u64).sum();
        [worker.cost, Cost { bytes: worker.cost.bytes, requests, in_a_row: 1 }]
    }

    fn planned(&self) -> Cost {
        let began = Instant::now();
        self.replay(|process, worker, open| process.read_planned(self, worker, open, began)).cost
    }
}

fn compare(half: &str) -> Result<Vec<Comparison>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("traces").join(half);
    let mut comparisons = Vec::new();
    for entry in std::fs::read_dir(&folder).with_context(|| format!("listing {}", folder.display()))? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().display().to_string();
        let trace = Trace::parse(name, &std::fs::read_to_string(&path)?);
        let trace = trace.with_context(|| format!("{} is not a trace", path.display()))?;
        let ([plain, foreseen], planned) = (trace.baselines(), trace.planned());
        comparisons.push(Comparison { name: trace.name, plain, planned, foreseen });
    }
    comparisons.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(comparisons)
}

/// The geometric mean of the planner's requests in a row, divided by those of another side.
fn mean_ratio(comparisons: &[Comparison], other: fn(&Comparison) -> Cost) -> f64 {
    let ratios = comparisons.iter().map(|trace| f64::from(trace.planned.in_a_row) / f64::from(other(trace).in_a_row));
    (ratios.map(f64::ln).sum::<f64>() / comparisons.len() as f64).exp()
}

pub(crate) fn run() -> Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "Each cell has: without read-ahead / with the planner / with a planner that knows the future.")?;
    for half in HALVES {
        let comparisons = compare(half)?;
        let mut table = Table::new();
        table.load_style(presets::ASCII_MARKDOWN).set_header([half, "MiB fetched", "requests", "requests in a row"]);
        for Comparison { name, plain, planned, foreseen } in &comparisons {
            let cell = |show: fn(&Cost) -> String| [plain, planned, foreseen].map(show).join(" / ");
            table.add_row([
                name.clone(),
                cell(|cost| format!("{:.1}", cost.bytes as f64 / MIB as f64)),
                cell(|cost| cost.requests.to_string()),
                cell(|cost| cost.in_a_row.to_string()),
            ]);
        }
        table.column_iter_mut().skip(1).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
        let [to_plain, to_foreseen] =
            [mean_ratio(&comparisons, |trace| trace.plain), mean_ratio(&comparisons, |trace| trace.foreseen)];
        writeln!(out, "\n{table}\n\nRequests in a row, in the geometric mean:")?;
        writeln!(out, "{to_plain:.3} of those without read-ahead, {to_foreseen:.1}x those with a known future")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_trace_stays_within_its_credit_and_most_wait_far_less() {
        for half in HALVES {
            let comparisons = compare(half).unwrap();
            for Comparison { name, plain, planned, .. } in &comparisons {
                let saves_tenfold = 10 * planned.in_a_row <= plain.in_a_row;
                assert!(planned.bytes <= 3 * plain.bytes + 16 * MIB || saves_tenfold, "{name}: {planned:?}, {plain:?}");
                assert!(planned.in_a_row <= plain.in_a_row, "{name}: {planned:?}, {plain:?}");
            }
            assert!(mean_ratio(&comparisons, |trace| trace.plain) <= 0.25, "{half}");
        }
    }

    #[test]
    fn the_baselines_count_grains_requests_and_round_trips() {
        let parse = |text: &str| Trace::parse(String::new(), text);
        let [plain, foreseen] =
            parse("# two runs\nfile a 40000000\nopen 0\n0 16384 4\n1000000 20000000 1\n").unwrap().baselines();
        assert_eq!(plain, Cost { bytes: 613 * GRAIN, requests: 4, in_a_row: 3 });
        assert_eq!(foreseen, Cost { bytes: 613 * GRAIN, requests: 3, in_a_row: 1 });
        let job = parse("file a 10\nfile b 10\nopen 0\n0 10 1\nprocess\nopen 1\n0 10 1\nopen 0\n0 10 1\n").unwrap();
        assert_eq!(job.baselines()[0], Cost { bytes: 2 * GRAIN, requests: 2, in_a_row: 1 });
        assert!(parse("file a 10\nopen 0\n0 11 1\n").is_none(), "a read beyond the end");
    }
}
