//! `citius-perf read-ahead`: replays the recorded reads of real programs through the client's planner of read-ahead.
//!
//! The model is a reader on the worker's host, an empty cache that holds the whole file, and a program that takes no time
//! itself. A request arrives one round trip after it was sent, however long it is. Nothing is timed, so the results do
//! not depend on the machine or the build. `perf/python/record_traces.py` records the traces, and explains their format.

use anyhow::{Context as _, Result};
use citius_client::Config;
use citius_client::raw::{BlockRead, Conditions, Outlook, Planner, ReadMethod};
use citius_wire::units::{BLOCK_BYTES_DEFAULT, GRAIN_BYTES};
use comfy_table::{CellAlignment, Table, presets};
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
/// A quarter of a worker with 4 GiB.
const MEMORY_BYTES: u64 = 1 << 30;

struct Trace {
    name: String,
    file_bytes: u64,
    reads: Vec<Range<u64>>,
}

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
    /// The round trip with which each grain arrives.
    arrivals: Vec<Option<u32>>,
    cost: Cost,
}

impl Worker {
    fn new(trace: &Trace) -> Self {
        Self { arrivals: vec![None; trace.file_bytes.div_ceil(GRAIN) as usize], cost: Cost::default() }
    }

    /// Requests the missing grains of a range, and returns the round trip after which all have arrived.
    fn fetch(&mut self, range: &Range<u64>) -> u32 {
        let grains = &mut self.arrivals[(range.start / GRAIN) as usize..range.end.div_ceil(GRAIN) as usize];
        for missing in grains.split_mut(Option::is_some) {
            self.cost.requests += missing.len().div_ceil(REQUEST_GRAINS_MAX) as u64;
            self.cost.bytes += missing.len() as u64 * GRAIN;
            missing.fill(Some(self.cost.in_a_row + 1));
        }
        grains.iter().flatten().copied().max().unwrap_or(0)
    }

    /// Returns whether the reader had to wait.
    fn read(&mut self, range: &Range<u64>) -> bool {
        let (before, arrival) = (self.cost.in_a_row, self.fetch(range));
        self.cost.in_a_row = before.max(arrival);
        arrival > before
    }
}

impl Trace {
    fn parse(name: String, text: &str) -> Option<Self> {
        let mut lines = text.lines().filter(|line| !line.starts_with('#'));
        let (file_bytes, mut reads, mut end) = (lines.next()?.parse().ok()?, Vec::new(), 0_u64);
        for line in lines {
            let (skip, rest) = line.split_once(' ')?;
            let (length, count) = rest.split_once(' ')?;
            for _ in 0..count.parse().ok()? {
                let start = end.checked_add_signed(skip.parse().ok()?)?;
                end = start.checked_add(length.parse().ok()?).filter(|end| (start + 1..=file_bytes).contains(end))?;
                reads.push(start..end);
            }
        }
        Some(Self { name, file_bytes, reads })
    }

    fn plain(&self) -> Cost {
        let mut worker = Worker::new(self);
        for read in &self.reads {
            worker.read(read);
        }
        worker.cost
    }

    /// Everything that the program will read is requested at once.
    fn foreseen(&self) -> Cost {
        let mut worker = Worker::new(self);
        for read in &self.reads {
            worker.fetch(read);
        }
        let runs = worker.arrivals.split(Option::is_none);
        let requests = runs.map(|run| run.len().div_ceil(REQUEST_GRAINS_MAX) as u64).sum();
        Cost { bytes: worker.cost.bytes, requests, in_a_row: 1 }
    }

    fn planned(&self) -> Cost {
        let (mut worker, mut planner, began) = (Worker::new(self), Planner::default(), Instant::now());
        let mut at = Conditions {
            file_bytes: self.file_bytes,
            block_bytes: BLOCK,
            blocks_ahead: Config::default().readahead_blocks.into(),
            memory_bytes: MEMORY_BYTES,
            is_behind_kernel: false,
            may_prefetch: true,
            has_waited: false,
        };
        let mut blocks = vec![BlockRead::default(); self.file_bytes.div_ceil(BLOCK) as usize];
        let mut unanswered = Vec::new();
        for call in &self.reads {
            for index in call.start / BLOCK..call.end.div_ceil(BLOCK) {
                let (block, trips) = (at.block(index), worker.cost.in_a_row);
                let read = call.start.max(block.start)..call.end.min(block.end);
                for (advance, _) in unanswered.extract_if(.., |(_, sent)| *sent < trips) {
                    planner.record_answer(&advance);
                }
                let plan = planner.plan(&read, Outlook::NeededUntil(call.end), &at, || began + ROUND_TRIP * trips);
                for range in plan.ranges.iter().chain(plan.wants_block.then_some(&block)) {
                    worker.fetch(range);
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
                let completes = method.completes() && planner.try_complete(index, of_block.read_bytes, &at);
                if completes {
                    worker.fetch(&block);
                }
                at.has_waited =
                    worker.read(if completes && method == ReadMethod::CompleteAndMap { &block } else { &read });
            }
        }
        worker.cost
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
        let (plain, planned, foreseen) = (trace.plain(), trace.planned(), trace.foreseen());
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
        let trace = Trace::parse(String::new(), "# two runs\n40000000\n0 16384 4\n1000000 20000000 1\n").unwrap();
        assert_eq!(trace.plain(), Cost { bytes: 613 * GRAIN, requests: 4, in_a_row: 3 });
        assert_eq!(trace.foreseen(), Cost { bytes: 613 * GRAIN, requests: 3, in_a_row: 1 });
        assert!(Trace::parse(String::new(), "10\n0 11 1\n").is_none(), "a read beyond the end");
    }
}
