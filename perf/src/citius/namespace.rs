//! A master with many complete must-cache files: its memory, and how long it takes to restart.

use super::Citius;
use crate::context::Context;
use crate::cpu::{Stopwatch, TimeSpent};
use crate::measure::Side;
use anyhow::{Result, bail, ensure};
use citius_client::{Client, Config, Operation, Outcome, WriteType};
use std::io::Write as _;
use std::time::Instant;

const FILES_PER_DIRECTORY: usize = 1000;
/// Clients that write at the same time.
const WRITERS: usize = 4;

/// A master whose files were all created and completed by clients.
pub(crate) struct Namespace {
    /// Resident memory of the whole process just after the last file was completed, divided by the number of files.
    pub(crate) bytes_per_file: f64,
    files: usize,
    citius: Citius,
}

impl Namespace {
    pub(crate) fn fill(context: &Context, files: usize) -> Result<Self> {
        ensure!(
            files > 0 && files.is_multiple_of(FILES_PER_DIRECTORY),
            "give a multiple of {FILES_PER_DIRECTORY} files"
        );
        let citius = Citius::start_cluster(context, 1)?;
        let stopwatch = Stopwatch::start(Some(citius.process()))?;
        let directories: Vec<usize> = (0..files / FILES_PER_DIRECTORY).collect();
        std::thread::scope(|scope| {
            let shares = directories.chunks(directories.len().div_ceil(WRITERS));
            let writers: Vec<_> =
                shares.map(|share| scope.spawn(|| write(&citius.client(Config::default())?, share))).collect();
            writers
                .into_iter()
                .try_for_each(|writer| writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })?;
        let bytes_per_file = citius.resident_bytes()? as f64 / files as f64;
        let TimeSpent { seconds, cpu_seconds } = stopwatch.stop()?;
        let snapshot_mib = citius.metric("snapshot_bytes")? >> 20;
        let log_mib = citius.metric("log_bytes")? >> 20;
        let took = format!("{seconds:.1} s ({cpu_seconds:.1} s of CPU)");
        writeln!(std::io::stderr(), "  {files} files in {took}: {snapshot_mib} MiB of snapshot, {log_mib} MiB of log")?;
        Ok(Self { bytes_per_file, files, citius })
    }
}

impl Side for Namespace {
    /// Returns the seconds per million files from starting a killed master until it has answered a `stat`.
    fn round(&mut self, _seed: u64) -> Result<f64> {
        self.citius.kill()?;
        let start = Instant::now();
        self.citius.start_again()?;
        let client = self.citius.client(Config::default())?;
        client.stat(&path_of(self.files - 1))?;
        let seconds = start.elapsed().as_secs_f64();
        let cpu_time = self.citius.cpu_time()?;
        writeln!(std::io::stderr(), "  restarted in {seconds:.2} s ({:.2} s of CPU)", cpu_time.as_secs_f64())?;
        ensure!(client.cluster()?.inodes > self.files as u64, "files were lost in the restart");
        Ok(seconds * 1e6 / self.files as f64)
    }
}

fn write(client: &Client, directories: &[usize]) -> Result<()> {
    let run = |operations| client.batch(operations).into_iter().collect::<Result<Vec<_>, _>>();
    run(directories
        .iter()
        .map(|number| Operation::Mkdir { path: directory_of(*number), parents: false, attributes: None })
        .collect())?;
    for directory in directories {
        let creates = (0..FILES_PER_DIRECTORY).map(|i| Operation::Create {
            path: path_of(directory * FILES_PER_DIRECTORY + i),
            overwrite: false,
            parents: false,
            write_type: WriteType::MustCache,
            block_bytes: 0,
            terms: None,
            claiming: Default::default(),
        });
        let completes = run(creates.collect())?.into_iter().map(|outcome| match outcome {
            Outcome::Created(created) => {
                Ok(Operation::Complete { file: created.file, length: 0, attributes: None, after: None })
            }
            other => bail!("creating a file returned {other:?}"),
        });
        run(completes.collect::<Result<_>>()?)?;
    }
    Ok(())
}

fn directory_of(number: usize) -> String {
    format!("/table-{number:05}")
}

/// Names have 21 bytes, which are part of the memory that is measured.
fn path_of(number: usize) -> String {
    format!("{}/part-{number:08}.parquet", directory_of(number / FILES_PER_DIRECTORY))
}
