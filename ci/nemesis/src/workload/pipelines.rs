//! Throughout the run, pipelines of three lineage records write `must-cache` tables, and delete their first table.
//!
//! No history is recorded. The checks are that a table with `_SUCCESS` in the under-store is whole, and that each table
//! whose record was acknowledged, and that was not deleted, reaches the store without a reader.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use citius_client::{Client, LineageId, LineageSpec, LineageState};
use parking_lot::Mutex;

use crate::checker::{Kind, Violation};
use crate::cluster::{Cluster, Mount, wait_until};
use crate::random::Random;

const STEPS: usize = 3;
const PARTS: usize = 6;
const PIPELINE_INTERVAL: Duration = Duration::from_secs(3);
/// A step that takes longer is left to itself.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a table may take to reach the store after the faults.
const STORE_TIMEOUT: Duration = Duration::from_secs(180);
/// Each part is the first part of the input, if there is one, and its own number.
const SCRIPT: &str = r#"mkdir o; : >first; [ -z "$CITIUS_INPUT" ] || "$0" cat "$CITIUS_INPUT/1" >first
    for i in $(seq "$1"); do (cat first; echo "$i") >"o/$i"; done
    "$0" -q cp -r --write-type must-cache ./o "$CITIUS_OUTPUT"
    "$0" -q cp --write-type must-cache file:/dev/stdin "$CITIUS_OUTPUT/_SUCCESS" </dev/null"#;

struct Table {
    path: String,
    step: usize,
    record: LineageId,
}

#[derive(Default)]
pub(crate) struct Pipelines {
    begun: AtomicU64,
    /// The acknowledged tables that were not seen in the store yet.
    awaited: Mutex<Vec<Table>>,
    whole: Mutex<u64>,
    violations: Mutex<Vec<Violation>>,
}

impl Pipelines {
    /// Runs pipelines until the run is over. One that fails is given up, because any call may fail during a fault.
    pub(super) fn run(&self, cluster: &Cluster, client: &Client, mut random: Random, is_over: &AtomicBool) {
        while !is_over.load(Relaxed) {
            let number = self.begun.fetch_add(1, Relaxed);
            let directory = format!("/{}/pipeline-{number}", random.pick(&Mount::ALL).name());
            let delays_ms = [(); STEPS].map(|()| random.pick(&[0, 2_000, 15_000]));
            drop(self.run_one(cluster, client, &directory, delays_ms));
            thread::sleep(PIPELINE_INTERVAL);
        }
    }

    fn run_one(&self, cluster: &Cluster, client: &Client, directory: &str, delays_ms: [u64; STEPS]) -> Result<()> {
        let citius = cluster.program().to_string_lossy();
        let path_of = |step: usize| format!("{directory}/{step}");
        for (step, checkpoint_delay_ms) in delays_ms.into_iter().enumerate() {
            let spec = LineageSpec {
                command: ["bash", "-ec", SCRIPT, &citius, &PARTS.to_string()].map(String::from).into(),
                inputs: step.checked_sub(1).map(path_of).into_iter().collect(),
                outputs: vec![path_of(step)],
                checkpoint_delay_ms,
                ..LineageSpec::default()
            };
            let record = client.lineage_submit(&spec)?.id;
            if client.lineage_wait_for(record, STEP_TIMEOUT)?.is_none() {
                return Ok(());
            }
            self.awaited.lock().push(Table { path: path_of(step), step, record });
            self.check_store(cluster);
        }
        self.awaited.lock().retain(|table| table.path != path_of(0));
        Ok(client.delete(&path_of(0), true)?)
    }

    /// Checks the awaited tables that have their marker in the store.
    fn check_store(&self, cluster: &Cluster) {
        let is_stored = |table: &Table| -> Result<bool> {
            if cluster.stores.read(&format!("{}/_SUCCESS", table.path))?.is_none() {
                return Ok(false);
            }
            for part in 1..=PARTS {
                let stored = cluster.stores.read(&format!("{}/{part}", table.path))?;
                if stored != Some(format!("{}{part}\n", "1\n".repeat(table.step)).into_bytes()) {
                    self.note(Kind::OutOfOrder, table, &format!("has _SUCCESS, but its part {part} is {stored:?}"));
                }
            }
            *self.whole.lock() += 1;
            Ok(true)
        };
        self.awaited.lock().retain(|table| !is_stored(table).unwrap_or(false));
    }

    /// Returns a summary, and the violations of the whole run.
    pub(crate) fn audit(self, cluster: &Cluster) -> Result<(String, Vec<Violation>)> {
        let client = cluster.connect(STEP_TIMEOUT)?;
        // A command can fail because of a fault, and Citius then waits for its operator.
        let failed = Vec::from_iter(client.lineages()?.into_iter().filter(|info| info.state == LineageState::Failed));
        let is_awaited = |id| self.awaited.lock().iter().any(|table| table.record == id);
        let repeated = Vec::from_iter(failed.iter().map(|info| info.id).filter(|id| is_awaited(*id)));
        repeated.iter().try_for_each(|id| client.lineage_start_recompute(*id))?;
        drop(wait_until(STORE_TIMEOUT, || {
            self.check_store(cluster);
            self.awaited.lock().is_empty()
        }));
        for table in self.awaited.lock().iter() {
            let found = client.lineage(table.record).map(|info| (info.state, info.failure));
            self.note(Kind::Lost, table, &format!("never reached the store; its record is {found:?}"));
        }
        let summary = format!(
            "{} tables of {} pipelines were compared; {} needed `lineage recompute`",
            self.whole.lock(),
            self.begun.load(Relaxed),
            repeated.len()
        );
        Ok((summary, self.violations.into_inner()))
    }

    fn note(&self, kind: Kind, table: &Table, evidence: &str) {
        self.violations.lock().push(Violation { kind, evidence: format!("{} {evidence}", table.path) });
    }
}
