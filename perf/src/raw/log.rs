//! Appends to the log alone, with a sync after each entry: the minimal cost of durable commands.

use crate::citius::creates::{SyncGroup, Workload, directory_of, path_of};
use crate::cpu;
use crate::measure::Side;
use anyhow::{Context as _, Result};
use citius_control::raft::{Config, bench::RawLog};
use citius_control::state::{Caller, Change, Command, Create};
use citius_wire::{ClientId, FileKey, MountId, Place, Serial, WriteType};
use std::time::Instant;
use tempfile::TempDir;

/// Appends the commands that the creates of a round lead to. Several form one entry, and each entry is synced.
pub(crate) struct Log {
    workload: Workload,
    group: SyncGroup,
    core: usize,
    log: RawLog,
    _folder: TempDir,
}

impl Log {
    /// Opens a new log in the folder for temporary files, which also contains the home of Citius.
    pub(crate) fn open(core: usize, workload: Workload, group: SyncGroup) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("citius-perf-log-").tempdir().context("making a folder")?;
        // Opening the log starts its flusher thread, which inherits the core.
        let log = on_core(core, || Ok(RawLog::open(folder.path(), &Config::default())?))?;
        Ok(Self { workload, group, core, log, _folder: folder })
    }
}

/// The command for one create.
fn command(directory: &str, number: usize) -> Vec<u8> {
    let caller = Caller { client: ClientId([7; 16]), serial: Serial(number as u64) };
    let create = Create {
        path: path_of(directory, number),
        mount: MountId(1),
        place: Place(1),
        file: FileKey([1; 16]),
        write_type: WriteType::MustCache,
        block_bytes: 64 << 20,
        overwrite: false,
        replaces: None,
        replaced_mode: None,
        epoch: None,
        holder: None,
        terms: None,
    };
    Command { caller: Some(caller), change: Change::Create(create) }.encode()
}

impl Side for Log {
    /// Returns creates per second of elapsed time.
    fn round(&mut self, seed: u64) -> Result<f64> {
        let workload = self.workload;
        let directory = directory_of(seed);
        let group = self.group.creates();
        let Workload { batches, batch, .. } = workload;
        let commands: Vec<_> =
            (0..batches * batch).map(|i| (i / batch * batch / group, command(&directory, i))).collect();
        let log = &mut self.log;
        on_core(self.core, || {
            let start = Instant::now();
            for entry in commands.chunk_by(|(one, _), (other, _)| one == other) {
                log.append(entry.iter().map(|(_, command)| command.as_slice()))?;
            }
            Ok((batches * batch) as f64 / start.elapsed().as_secs_f64())
        })
    }
}

/// Runs `work` on a new thread that is pinned to a core.
fn on_core<T: Send>(core: usize, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(move || {
            cpu::pin(core)?;
            work()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_the_commands_of_creates() {
        let core = cpu::Cores::choose().unwrap().server;
        let workload = Workload { batches: 3, batch: 4, depth: 1 };
        let mut log = Log::open(core, workload, SyncGroup::of_all_in_flight(workload)).unwrap();
        assert!(log.round(1).unwrap() > 0.0);
        let command = Command::decode(&command("/d", 5)).unwrap();
        assert!(matches!(command.change, Change::Create(create) if create.path == "/d/part-000005"));
    }
}
