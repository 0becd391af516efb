//! The operations of each workload, and the threads that repeat them.
//!
//! An operation counts when it has returned, and the clock runs until the last one has. A timed read checks up to 16
//! words; [`Run::verify`] checks every byte, outside the measurement.

use crate::content::WORD_BYTES;
use crate::target::Target;
use crate::{Content, Latencies, Offsets};
use citius_client::{Error, Status};
use parking_lot::RwLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Files are written and verified in pieces of this size.
const PIECE_BYTES: u64 = 4 << 20;

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// Reads one large file in order. Each thread has a part of it.
    Large,
    /// Reads one large file at random offsets.
    Random,
    /// Opens a file and reads all of it.
    Small,
    /// Asks for the length of a file.
    Metadata,
    /// Creates a file, writes it and closes it.
    Write,
}

impl Workload {
    /// The name on the command line and in results.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Large => "large",
            Self::Random => "random",
            Self::Small => "small",
            Self::Metadata => "metadata",
            Self::Write => "write",
        }
    }
}

/// Files of one length, named `PREFIX0`, `PREFIX1` and so on. Each has the [`Content`] of its number.
#[derive(Clone, Debug)]
pub struct Files {
    /// The beginning of their names.
    pub prefix: String,
    /// Their number.
    pub count: u64,
    /// The length of each in bytes, a multiple of 8.
    pub length: u64,
}

impl Files {
    /// The name of a file.
    pub fn name(&self, number: u64) -> String {
        format!("{}{number}", self.prefix)
    }

    /// The offset and the length of each piece of a file.
    fn pieces(&self) -> impl Iterator<Item = (u64, usize)> {
        (0..self.length).step_by(PIECE_BYTES as usize).map(|at| (at, PIECE_BYTES.min(self.length - at) as usize))
    }
}

/// The threads that work on some files, and when they stop.
#[derive(Clone, Copy)]
pub struct Run<'a> {
    /// The interface.
    pub target: &'a dyn Target,
    /// The files. [`Workload::Large`] and [`Workload::Random`] read only the first.
    pub files: &'a Files,
    /// The number of threads.
    pub concurrency: usize,
    /// No operation begins after this time.
    pub time: Duration,
    /// The most operations, of all threads together; `u64::MAX` for no limit.
    pub operations_max: u64,
    /// The seed of random offsets.
    pub seed: u64,
    /// Is asked before each operation. If it is true, the run fails with `Aborted`.
    pub is_cancelled: &'a (dyn Fn() -> bool + Sync),
}

/// The result of a run.
#[derive(Debug)]
pub struct Sample {
    /// The time of each finished operation. There is at least one.
    pub latencies: Latencies,
    /// The time from the start to the end of the last operation.
    pub seconds: f64,
}

/// One thread's operation. Its argument counts the operations of all threads.
type Operation<'a> = Box<dyn FnMut(u64) -> Result<(), Error> + 'a>;

impl<'a> Run<'a> {
    /// One thread, which makes one operation for each file.
    pub fn new(target: &'a dyn Target, files: &'a Files) -> Self {
        let operations_max = files.count;
        Self { target, files, concurrency: 1, time: Duration::MAX, operations_max, seed: 0, is_cancelled: &|| false }
    }

    /// Creates the files for the workloads that read.
    pub fn create(&self) -> Result<(), Error> {
        self.write(|number, piece, at| Content(number).fill(piece, at)).map(drop)
    }

    /// Reads and checks every byte of the files that [`Self::create`] has made.
    pub fn verify(&self) -> Result<(), Error> {
        self.read_files(|number, piece, at| Content(number).matches(piece, at)).map(drop)
    }

    /// Reads and checks every byte of the files that [`Workload::Write`] has made.
    pub fn verify_written(&self) -> Result<(), Error> {
        let matches = |number, piece: &[u8], at| {
            let (stamp, rest) = piece.split_at(WORD_BYTES);
            Content(number).matches(stamp, at) && Content::default().matches(rest, WORD_BYTES as u64)
        };
        self.read_files(matches).map(drop)
    }

    /// Measures a workload. `size` is the length of a read of the large file in bytes: a multiple of 8, and at most the
    /// file's length.
    ///
    /// # Errors
    /// The first failure of an operation, or `Corrupt` for wrong bytes.
    pub fn measure(&self, workload: Workload, size: u64) -> Result<Sample, Error> {
        let Files { count, length, .. } = *self.files;
        match workload {
            Workload::Large => self.read_ranges(size, |thread| {
                let reads = length / size;
                let first = reads * thread as u64 / self.concurrency as u64;
                let end = (reads * (thread as u64 + 1) / self.concurrency as u64).max(first + 1);
                (first..end).cycle().map(move |read| read * size)
            }),
            Workload::Random => self.read_ranges(size, |thread| {
                let mut offsets = Offsets::new(self.seed ^ (thread as u64) << 32, length as usize, size as usize);
                std::iter::repeat_with(move || offsets.next_offset())
            }),
            Workload::Small => self.read_files(|number, piece, at| Content(number).matches_samples(piece, at)),
            Workload::Metadata => self.repeat(|_| {
                Ok(Box::new(move |turn| {
                    let name = self.files.name(turn % count);
                    check(self.target.stat(&name)? == length, &name)
                }))
            }),
            // Generating all bytes would take as long as writing them, so only the first word of each piece differs.
            Workload::Write => self.write(|number, piece, at| Content(number).fill(&mut piece[..WORD_BYTES], at)),
        }
    }

    fn read_ranges<I>(&self, size: u64, offsets: impl Fn(usize) -> I + Sync) -> Result<Sample, Error>
    where
        I: Iterator<Item = u64>,
    {
        let name = &self.files.name(0);
        self.repeat(|thread| {
            let (reader, mut offsets) = (self.target.open(name)?, offsets(thread));
            let mut buffer = vec![1; size as usize];
            Ok(Box::new(move |_| {
                let offset = offsets.next().expect("the offsets never end");
                reader.read(&mut buffer, offset)?;
                check(Content(0).matches_samples(&buffer, offset), name)
            }))
        })
    }

    fn read_files(&self, matches: fn(u64, &[u8], u64) -> bool) -> Result<Sample, Error> {
        self.repeat(|_| {
            let mut buffer = vec![1; self.files.length.min(PIECE_BYTES) as usize];
            Ok(Box::new(move |turn| {
                let number = turn % self.files.count;
                let name = self.files.name(number);
                let reader = self.target.open(&name)?;
                self.files.pieces().try_for_each(|(at, length)| {
                    self.check_not_cancelled()?;
                    reader.read(&mut buffer[..length], at)?;
                    check(matches(number, &buffer[..length], at), &name)
                })
            }))
        })
    }

    fn write(&self, prepare: fn(u64, &mut [u8], u64)) -> Result<Sample, Error> {
        self.repeat(|_| {
            let mut buffer = vec![0; self.files.length.min(PIECE_BYTES) as usize];
            Content::default().fill(&mut buffer, 0);
            Ok(Box::new(move |number| {
                self.target.write(&self.files.name(number), self.files.length, &mut |append| {
                    self.files.pieces().try_for_each(|(at, length)| {
                        self.check_not_cancelled()?;
                        prepare(number, &mut buffer[..length], at);
                        append(&buffer[..length])
                    })
                })
            }))
        })
    }

    /// Has each thread prepare its operation, starts the clock, and repeats the operations.
    fn repeat<'o>(&self, prepare: impl Fn(usize) -> Result<Operation<'o>, Error> + Sync) -> Result<Sample, Error> {
        let (turns, has_failed) = (AtomicU64::new(0), AtomicBool::new(false));
        // Unlike a barrier, this lock also releases the threads if one of them cannot be started.
        let start = RwLock::new(Instant::now());
        let (ready, all_ready) = std::sync::mpsc::channel::<()>();
        let work = |thread, ready| {
            let operation = prepare(thread);
            drop(ready);
            let started = *start.read();
            let times =
                operation.and_then(|operation| self.run_thread(thread, operation, started, &turns, &has_failed));
            has_failed.fetch_or(times.is_err(), Relaxed);
            times
        };
        let results = std::thread::scope(|scope| {
            let mut started = start.write();
            let spawn = |thread| {
                let (work, ready) = (&work, ready.clone());
                std::thread::Builder::new().spawn_scoped(scope, move || work(thread, ready))
            };
            let threads: Result<Vec<_>, _> = (0..self.concurrency).map(spawn).collect();
            has_failed.fetch_or(threads.is_err(), Relaxed);
            drop(ready);
            all_ready.recv().expect_err("the threads only drop their senders");
            *started = Instant::now();
            drop(started);
            let threads = threads.map_err(|error| Error::new(Status::NoSpace, format!("no more threads: {error}")))?;
            let join = |thread: std::thread::ScopedJoinHandle<'_, _>| thread.join().expect("no operation panics");
            threads.into_iter().map(join).collect::<Result<Vec<(Latencies, Duration)>, Error>>()
        })?;
        let mut sample = Sample { latencies: Latencies::default(), seconds: 0.0 };
        for (latencies, elapsed) in results {
            sample.latencies.merge(latencies);
            sample.seconds = sample.seconds.max(elapsed.as_secs_f64());
        }
        Ok(sample)
    }

    /// Returns the times of the thread's operations, and the time from the start to the end of its last one.
    fn run_thread(
        &self,
        thread: usize,
        mut operation: Operation<'_>,
        started: Instant,
        turns: &AtomicU64,
        has_failed: &AtomicBool,
    ) -> Result<(Latencies, Duration), Error> {
        // Fetching a shared counter takes as long as a small read from memory, so a run without a limit has none.
        let mut own_turns = (thread as u64..).step_by(self.concurrency);
        let mut latencies = Latencies::default();
        let mut ended = Duration::ZERO;
        let mut began = started.elapsed();
        while ended < self.time && !has_failed.load(Relaxed) {
            self.check_not_cancelled()?;
            let turn =
                if self.operations_max == u64::MAX { own_turns.next() } else { Some(turns.fetch_add(1, Relaxed)) };
            let Some(turn) = turn.filter(|turn| *turn < self.operations_max) else { break };
            operation(turn)?;
            ended = started.elapsed();
            latencies.add(ended - began);
            began = ended;
        }
        Ok((latencies, ended))
    }

    fn check_not_cancelled(&self) -> Result<(), Error> {
        if (self.is_cancelled)() { Err(Error::new(Status::Aborted, "the benchmark was cancelled")) } else { Ok(()) }
    }
}

fn check(is_right: bool, name: &str) -> Result<(), Error> {
    if is_right { Ok(()) } else { Err(Error::new(Status::Corrupt, format!("{name} differs from what was written"))) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::target::Folder;
    use std::os::unix::fs::FileExt as _;

    fn folder() -> (tempfile::TempDir, Folder) {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().to_owned();
        (temporary, Folder { directory, must_sync: false })
    }

    #[test]
    fn writes_count_the_files_that_exist() {
        let (temporary, target) = folder();
        let files = Files { prefix: "f".into(), count: 1000, length: 4096 };
        for (prefix, time) in [("all", Duration::MAX), ("some", Duration::from_nanos(1))] {
            let files = Files { prefix: prefix.into(), ..files.clone() };
            let run = Run { concurrency: 7, time, ..Run::new(&target, &files) };
            let count = run.measure(Workload::Write, 0).unwrap().latencies.count();
            let names = std::fs::read_dir(temporary.path()).unwrap().map(|entry| entry.unwrap().file_name());
            assert_eq!(names.filter(|name| name.to_string_lossy().starts_with(prefix)).count() as u64, count);
            assert_eq!(count, if time == Duration::MAX { 1000 } else { 7 });
            Run::new(&target, &Files { count, ..files }).verify_written().unwrap();
        }
    }

    #[test]
    fn wrong_bytes_fail_every_workload_that_reads_them() {
        let (temporary, target) = folder();
        let files = Files { prefix: "f".into(), count: 1, length: 8192 };
        let run = Run { concurrency: 3, operations_max: 500, ..Run::new(&target, &files) };
        Run::new(&target, &files).create().unwrap();
        let reads = [Workload::Large, Workload::Random, Workload::Small];
        assert!(reads.iter().all(|workload| run.measure(*workload, 8192).unwrap().latencies.count() == 500));
        let file = std::fs::File::options().write(true).open(temporary.path().join("f0")).unwrap();
        file.write_all_at(b"xx", 5000).unwrap();
        assert_eq!(run.verify().unwrap_err().status(), Status::Corrupt);
        file.write_all_at(b"xx", 4096).unwrap();
        assert!(reads.iter().all(|workload| run.measure(*workload, 8192).unwrap_err().status() == Status::Corrupt));
    }
}
