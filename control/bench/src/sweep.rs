//! Measures each combination of workload, size, interface and concurrency, and the under-store beside it.

use crate::target::{Library, Target};
use crate::{Files, Run, Sample, Workload};
use citius_client::{Error, WriteType};
use serde::Serialize;
use std::time::Duration;

/// The threads that create and verify files.
const SETUP_CONCURRENCY: usize = 16;
/// The gain ends at the first setting that reaches this part of the best throughput.
const GAIN_FRACTION: f64 = 0.9;

/// A way to reach the directory of a sweep through Citius.
pub struct Interface {
    /// Its name in results.
    pub name: &'static str,
    /// The directory.
    pub target: Box<dyn Target>,
    /// Whether it differs from another interface only in its warm reads.
    pub only_reads_warm: bool,
}

/// The settings to measure, in a new and empty directory.
pub struct Sweep<'a> {
    /// Prepares the directory and the cache.
    pub library: Library,
    /// The interfaces to measure.
    pub interfaces: Vec<Interface>,
    /// The same directory in its under-store, if this process can reach that.
    pub store: Option<Box<dyn Target>>,
    /// Each workload with the size of its operations in bytes, a multiple of 8.
    pub workloads: Vec<(Workload, u64)>,
    /// The numbers of threads, in rising order.
    pub concurrencies: Vec<usize>,
    /// The length of the large file, and the most bytes of any other set of files. It is at least the largest size.
    pub bytes: u64,
    /// The most files in a set.
    pub count: u64,
    /// The duration of each measurement.
    pub time: Duration,
    /// See [`Run::is_cancelled`].
    pub is_cancelled: &'a (dyn Fn() -> bool + Sync),
}

/// Where the bytes of a measurement came from, according to the counters of the workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cache {
    /// The files were freed before, and were fetched.
    Cold,
    /// Nothing was fetched from any under-store.
    Warm,
    /// The files had been read before, but the workers fetched something, or did not tell.
    Mixed,
}

/// One measurement.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The workload.
    pub workload: Workload,
    /// The name of the interface.
    pub interface: &'static str,
    /// The bytes of each operation.
    pub size: u64,
    /// The number of threads.
    pub concurrency: usize,
    /// Whether the files were freed before.
    #[serde(skip)]
    pub was_freed: bool,
    /// `None` for workloads that read no content.
    pub cache: Option<Cache>,
    /// The bytes that all workers have fetched meanwhile, for any client.
    pub fetched_bytes: Option<u64>,
    /// The result through Citius.
    #[serde(flatten)]
    pub figures: Figures,
    /// The result of the same operations on the under-store.
    pub store: Option<Figures>,
}

/// The result of one run.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Figures {
    /// The number of finished operations.
    pub operations: u64,
    /// The time that they took together.
    pub seconds: f64,
    /// Operations per second.
    pub per_second: f64,
    /// Bytes per second.
    pub bytes_per_second: f64,
    /// The median time of an operation in nanoseconds.
    pub p50_ns: u64,
    /// The 99th percentile.
    pub p99_ns: u64,
}

impl Figures {
    fn of(Sample { mut latencies, seconds }: Sample, size: u64) -> Self {
        let operations = latencies.count();
        let per_second = operations as f64 / seconds;
        let [p50_ns, p99_ns] = [50.0, 99.0].map(|percent| latencies.percentile(percent));
        Self { operations, seconds, per_second, bytes_per_second: per_second * size as f64, p50_ns, p99_ns }
    }

    /// Bytes per second, or operations per second if they carry no bytes.
    pub fn throughput(&self) -> f64 {
        if self.bytes_per_second > 0.0 { self.bytes_per_second } else { self.per_second }
    }
}

impl Sweep<'_> {
    /// The number of rows that [`Self::run`] reports.
    pub fn row_count(&self) -> usize {
        self.workloads.iter().map(|(workload, _)| self.series(*workload).count() * self.concurrencies.len()).sum()
    }

    /// Measures everything, and reports each row. The caller removes the directory.
    ///
    /// # Errors
    /// As [`Run::measure`].
    pub fn run(&self, mut report: impl FnMut(Row)) -> Result<(), Error> {
        let mut created = Vec::new();
        for &(workload, size) in &self.workloads {
            let files = self.files_of(workload, size);
            if workload != Workload::Write && !created.contains(&files.prefix) {
                let library = Library { write_type: WriteType::CacheThrough, ..self.library.clone() };
                library.client.mkdir(&library.path(&files.prefix), false)?;
                self.setup(&library, &files).create()?;
                created.push(files.prefix.clone());
            }
            let of_store = match &self.store {
                Some(store) => self.measure_all(&**store, &files, (workload, size), false)?,
                None => Vec::new(),
            };
            for (interface, was_freed) in self.series(workload) {
                let results = self.measure_all(&*interface.target, &files, (workload, size), was_freed)?;
                for (i, (figures, fetched_bytes)) in results.into_iter().enumerate() {
                    let cache = reads_content(workload).then_some(match fetched_bytes {
                        Some(0) => Cache::Warm,
                        _ if was_freed => Cache::Cold,
                        _ => Cache::Mixed,
                    });
                    let (interface, concurrency) = (interface.name, self.concurrencies[i]);
                    let store = of_store.get(i).map(|(figures, _)| *figures);
                    report(Row {
                        workload,
                        interface,
                        size,
                        concurrency,
                        was_freed,
                        cache,
                        fetched_bytes,
                        figures,
                        store,
                    });
                }
            }
        }
        Ok(())
    }

    /// The interfaces of a workload, each with whether its files are freed first.
    fn series(&self, workload: Workload) -> impl Iterator<Item = (&Interface, bool)> {
        let all = self.interfaces.iter().flat_map(|interface| [(interface, true), (interface, false)]);
        all.filter(move |(interface, is_freed)| match is_freed {
            true => matches!(workload, Workload::Large | Workload::Small) && !interface.only_reads_warm,
            false => reads_content(workload) || !interface.only_reads_warm,
        })
    }

    fn files_of(&self, workload: Workload, size: u64) -> Files {
        let (name, length) = match workload {
            Workload::Large | Workload::Random => ("large", self.bytes),
            Workload::Small => ("small", size),
            Workload::Metadata => ("small", self.bytes.min(4096)),
            Workload::Write => ("written", size),
        };
        Files { prefix: format!("{name}-{length}/"), count: self.count.min(self.bytes / length), length }
    }

    fn setup<'a>(&'a self, target: &'a dyn Target, files: &'a Files) -> Run<'a> {
        let concurrency = SETUP_CONCURRENCY.min(files.count as usize);
        Run { concurrency, is_cancelled: self.is_cancelled, ..Run::new(target, files) }
    }

    /// Returns the figures and the fetched bytes for each concurrency.
    fn measure_all(
        &self,
        target: &dyn Target,
        files: &Files,
        (workload, size): (Workload, u64),
        is_freed: bool,
    ) -> Result<Vec<(Figures, Option<u64>)>, Error> {
        let client = &self.library.client;
        let fetched = || client.worker_counters().map(|counters| counters.fetched_bytes);
        // While one reader has the large file mapped, the next need not map and verify it again.
        let is_large = matches!(workload, Workload::Large | Workload::Random);
        let _kept = if is_large && !is_freed { Some(target.open(&files.name(0))?) } else { None };
        if reads_content(workload) {
            self.setup(target, files).verify()?;
        }
        let measure = |&concurrency: &usize| {
            let once = if is_large { files.length / size } else { files.count };
            let operations_max = if is_freed || workload == Workload::Write { once } else { u64::MAX };
            let run = Run { concurrency, time: self.time, operations_max, ..self.setup(target, files) };
            if is_freed {
                self.free(target, files)?;
            }
            let before = fetched();
            let sample = if workload == Workload::Write { self.write(run) } else { run.measure(workload, size) }?;
            let fetched_bytes = fetched().zip(before).and_then(|(after, before)| after.checked_sub(before));
            Ok((Figures::of(sample, size), fetched_bytes))
        };
        self.concurrencies.iter().map(measure).collect()
    }

    fn free(&self, target: &dyn Target, files: &Files) -> Result<(), Error> {
        (0..files.count).map(|number| files.name(number)).try_for_each(|name| {
            target.drop_cached(&name)?;
            self.library.client.open(&self.library.path(&name))?.free().map(drop)
        })
    }

    /// Writes into a new directory, verifies the files, and removes them.
    fn write(&self, run: Run<'_>) -> Result<Sample, Error> {
        let unique = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let files = Files { prefix: format!("written-{unique}/"), ..run.files.clone() };
        let directory = self.library.path(&files.prefix);
        self.library.client.mkdir(&directory, false)?;
        let sample = Run { files: &files, ..run }.measure(Workload::Write, files.length)?;
        self.setup(run.target, &Files { count: sample.latencies.count(), ..files }).verify_written()?;
        self.library.client.delete(&directory, true)?;
        Ok(sample)
    }
}

fn reads_content(workload: Workload) -> bool {
    !matches!(workload, Workload::Metadata | Workload::Write)
}

/// The setting at which the gain ends, for one workload, interface and state of the cache.
#[derive(Debug)]
pub struct Gain<'a> {
    /// The row with the fewest threads, and then the smallest size, that reaches 90% of the best throughput.
    pub row: &'a Row,
    /// Whether that takes the most threads that were tried, so that more might gain more.
    pub may_go_on: bool,
}

/// Finds where the gain ends. Files of different sizes are different workloads, but a program can choose its reads.
pub fn gains(rows: &[Row]) -> Vec<Gain<'_>> {
    let series_of = |row: &Row| {
        let size = if matches!(row.workload, Workload::Large | Workload::Random) { 0 } else { row.size };
        (row.workload, row.interface, row.was_freed, size)
    };
    let mut all = Vec::new();
    for series in rows.iter().map(series_of) {
        if !all.contains(&series) {
            all.push(series);
        }
    }
    let gain_of = |series| {
        let rows = rows.iter().filter(|row| series_of(row) == series);
        let best = rows.clone().map(|row| row.figures.throughput()).fold(0.0, f64::max);
        let good = rows.clone().filter(|row| row.figures.throughput() >= GAIN_FRACTION * best);
        let row = good.min_by_key(|row| (row.concurrency, row.size))?;
        Some(Gain { row, may_go_on: rows.clone().all(|other| other.concurrency <= row.concurrency) })
    };
    all.into_iter().filter_map(gain_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gains_of(workload: Workload, results: &[(u64, usize, f64)]) -> Vec<(u64, usize, bool)> {
        let row = |&(size, concurrency, bytes_per_second)| Row {
            workload,
            interface: "library",
            size,
            concurrency,
            was_freed: false,
            cache: None,
            fetched_bytes: None,
            figures: Figures { bytes_per_second, ..Figures::default() },
            store: None,
        };
        let rows = Vec::from_iter(results.iter().map(row));
        gains(&rows).iter().map(|gain| (gain.row.size, gain.row.concurrency, gain.may_go_on)).collect()
    }

    #[test]
    fn the_gain_ends_at_the_cheapest_setting_near_the_best() {
        let results = [(8, 1, 10.0), (8, 4, 40.0), (8, 16, 95.0), (64, 1, 50.0), (64, 4, 91.0), (64, 16, 100.0)];
        assert_eq!(gains_of(Workload::Large, &results), [(64, 4, false)]);
        assert_eq!(gains_of(Workload::Write, &results), [(8, 16, true), (64, 4, false)]);
    }
}
