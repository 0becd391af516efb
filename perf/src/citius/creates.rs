//! Creates files in batches. Each create is durable before it is acknowledged.

use super::Citius;
use super::server::CALL_TIMEOUT;
use crate::measure::Side;
use anyhow::{Context as _, Result, ensure};
use citius_client::raw::{Connection, Deadline};
use citius_client::{Client, Config, Operation, WriteType};
use citius_wire::{Batch, Serial};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

/// The creates to request in each round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    /// Number of batches.
    pub(crate) batches: usize,
    /// Creates in a batch.
    pub(crate) batch: usize,
    /// Batches in flight.
    pub(crate) depth: usize,
}

impl Workload {
    /// Creates in flight, which is the most that can share one sync.
    pub(crate) fn in_flight(self) -> usize {
        self.batch * self.depth
    }
}

/// How many creates shared one sync of the log in the last round. Before the first round, all creates in flight.
#[derive(Clone, Debug)]
pub(crate) struct SyncGroup(Rc<Cell<usize>>);

impl SyncGroup {
    /// The value before the first round.
    pub(crate) fn of_all_in_flight(workload: Workload) -> Self {
        Self(Rc::new(Cell::new(workload.in_flight())))
    }

    /// Number of creates that share one sync.
    pub(crate) fn creates(&self) -> usize {
        self.0.get()
    }

    fn update(&self, creates: usize, syncs: u64) {
        self.0.set(creates.div_ceil(syncs.max(1) as usize));
    }
}

/// Creates files through one connection to the master.
pub(crate) struct Creates {
    client: Client,
    connection: Connection,
    workload: Workload,
    group: SyncGroup,
    serial_next: u64,
    /// The CPU time that the replying master used in the last round.
    cpu_seconds: f64,
    citius: Citius,
}

impl Creates {
    /// Each round updates `group`.
    pub(crate) fn on(citius: Citius, workload: Workload, group: SyncGroup) -> Result<Self> {
        let client = citius.client(Config::default())?;
        let connection = citius.master()?;
        Ok(Self { client, connection, workload, group, serial_next: 1, cpu_seconds: 0.0, citius })
    }

    fn queue(&mut self, directory: &str, batch: usize) {
        let operations = (0..self.workload.batch).map(|i| Operation::Create {
            path: path_of(directory, batch * self.workload.batch + i),
            overwrite: false,
            parents: false,
            write_type: WriteType::MustCache,
            block_bytes: 0,
            terms: None,
            claiming: Default::default(),
        });
        let batch = Batch { first: Serial(self.serial_next), operations: operations.collect() };
        self.serial_next += self.workload.batch as u64;
        self.connection.queue(&batch);
    }
}

/// The path of the file with this number.
pub(crate) fn path_of(directory: &str, number: usize) -> String {
    format!("{directory}/part-{number:06}")
}

/// The directory for the files of a round.
pub(crate) fn directory_of(seed: u64) -> String {
    format!("/creates-{seed:08}")
}

impl Side for Creates {
    /// Returns creates per second of elapsed time.
    fn round(&mut self, seed: u64) -> Result<f64> {
        let workload = self.workload;
        let deadline = Deadline::after(CALL_TIMEOUT);
        let directory = directory_of(seed);
        self.client.mkdir(&directory, false)?;
        let syncs = self.citius.metric("log_syncs_total")?;
        let cpu_time = self.citius.cpu_time()?;
        let start = Instant::now();
        let mut sent = 0;
        let mut replied = 0;
        while replied < workload.batches {
            while sent < workload.batches && sent - replied < workload.depth {
                self.queue(&directory, sent);
                sent += 1;
            }
            self.connection.flush(deadline)?;
            self.connection.receive(0, deadline)?;
            let reply = self.connection.reply::<Batch>()?;
            ensure!(reply.results.len() == workload.batch, "the reply to a batch has {} results", reply.results.len());
            reply.results.into_iter().collect::<Result<Vec<_>, _>>().context("creating a file")?;
            replied += 1;
        }
        let seconds = start.elapsed().as_secs_f64();
        self.cpu_seconds = (self.citius.cpu_time()? - cpu_time).as_secs_f64();
        let creates = workload.batches * workload.batch;
        self.group.update(creates, self.citius.metric("log_syncs_total")? - syncs);
        self.client.delete(&directory, true)?;
        Ok(creates as f64 / seconds)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        Some(self.cpu_seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_is_that_of_the_last_round() {
        let group = SyncGroup::of_all_in_flight(Workload { batches: 9, batch: 64, depth: 4 });
        let same = group.clone();
        assert_eq!(same.creates(), 256);
        group.update(1000, 9);
        assert_eq!(same.creates(), 112);
        group.update(10, 0);
        assert_eq!(same.creates(), 10);
    }
}
