//! Diagnoses the under-store of a mount, for `citius mount check`.

use citius_understore::{Diagnosis, Evidence, MountSpec, Outcome, Probe, Registry, diagnose, diagnose_open};
use citius_wire::{CheckedAbility, CheckedStep, Failure, MountCheckup, NamespacePath, Secret, Status, StepResult};

use super::Mounts;
use crate::callers::Viewer;
use crate::failure::status_of_mount;
use crate::stores::table::store_spec;

/// Diagnoses an under-store before it is mounted. Needs no master; must be called inside a tokio runtime.
pub async fn check_under_store(
    under_stores: Registry,
    uri: &str,
    options: &[(String, Secret)],
    read_only: bool,
    may_write: bool,
) -> MountCheckup {
    let spec: MountSpec = store_spec(uri, options, read_only);
    to_checkup(diagnose(&under_stores, &spec, probe(may_write)).await)
}

impl Mounts {
    /// Diagnoses the under-store of a mount.
    pub(crate) async fn check_mount(&self, path: &NamespacePath, may_write: bool) -> Result<MountCheckup, Failure> {
        let not_a_mount = || {
            let words = format!(
                "{path} is not a mount: see them with `citius mount ls`, or check an under-store by its URI, a folder as \
                 file://{path}"
            );
            Failure::new(Status::NotFound, words)
        };
        let mounted = self.mount_at(path).and_then(|id| self.leader.stores.get(id)).ok_or_else(not_a_mount)?;
        if mounted.is_scratch() {
            let words = "a scratch directory has no under-store to check; `citius mount ls` shows its use".to_owned();
            let step =
                CheckedStep { name: "store".to_owned(), result: StepResult::Skipped, words, status: None, took_us: 0 };
            return Ok(MountCheckup { uri: mounted.uri_shown.clone(), steps: vec![step], abilities: Vec::new() });
        }
        let diagnosis = match mounted.open() {
            Some(store) => diagnose_open(store, mounted.read_only, probe(may_write)).await,
            // The store is not open, so the diagnosis starts from its URI and options to find out why.
            None => diagnose(&self.leader.config.under_stores, &mounted.spec, probe(may_write)).await,
        };
        let mut checkup = to_checkup(diagnosis);
        let fault = if mounted.is_disputed() {
            mounted.open_error()
        } else {
            self.describe_faults(&mounted, Viewer::SUPERUSER)
        };
        if let Some(words) = fault.filter(|_| checkup.failure().is_none()) {
            let name = "workers".to_owned();
            let status = Some(Status::UnderStore);
            checkup.steps.push(CheckedStep { name, result: StepResult::Failed, words, status, took_us: 0 });
        }
        Ok(checkup)
    }
}

fn probe(may_write: bool) -> Probe {
    if may_write { Probe::Write } else { Probe::Read }
}

fn to_checkup(diagnosis: Diagnosis) -> MountCheckup {
    let steps = diagnosis.steps.into_iter().map(|step| {
        let (result, words, status) = match step.outcome {
            Outcome::Passed(words) => (StepResult::Passed, words, None),
            Outcome::Failed(words, class) => (StepResult::Failed, words, Some(status_of_mount(class))),
            Outcome::Skipped(words) => (StepResult::Skipped, words, None),
        };
        CheckedStep { name: step.name.to_owned(), result, words, status, took_us: step.took.as_micros() as u64 }
    });
    let abilities = diagnosis.abilities.into_iter().map(|ability| CheckedAbility {
        name: ability.name.to_owned(),
        answer: ability.answer.into_owned(),
        is_seen: ability.evidence == Evidence::Observed,
    });
    MountCheckup { uri: diagnosis.uri, steps: steps.collect(), abilities: abilities.collect() }
}
