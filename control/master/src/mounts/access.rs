//! Tracks which workers can use each mount's under-store, and whether this master and its workers see the same
//! directory behind a local-folder mount.
//!
//! A worker that cannot use an under-store is given no files to write to it, as long as another worker can. Each
//! worker's folder is compared with the master's. A worker that matched earlier may stop matching although its own
//! folder is unchanged. If there are at least as many such workers as workers that still match, the master concludes
//! that its own folder has changed. The mount is then *disputed*, and degraded until they agree again.
//!
//! This information is kept only in memory, because workers repeat their reports and comparisons.

use std::collections::BTreeMap;
use std::time::Duration;

use citius_wire::{
    AccessReport, Failure, FolderComparison, Incarnation, Member, MountId, Operation, Outcome, Place, Ring, Status,
    WorkerId, WriteType,
};
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::Mounts;
use crate::callers::Viewer;
use crate::state::WorkerIncarnation;
use crate::stores::table::Mounted;

/// A new leader delays changes until most workers have confirmed that they see the same local-folder under-stores as
/// the leader. This is the longest delay.
const FIRST_COMPARISONS_TIMEOUT: Duration = Duration::from_secs(3);
const FIRST_COMPARISONS_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A new write-through file should go to a worker that can use its under-store. The search for such a worker tries at
/// most this many hash ring positions, multiplied by the number of workers.
const PLACES_PER_WORKER_MAX: u64 = 32;
/// Limit for the workers that one warning names.
const NAMED_MAX: usize = 5;

/// Whether a worker and the master see the same directory behind a local-folder mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Same,
    Different,
    /// The worker's folder does not match this master's folder, but it did match a master's folder in an earlier
    /// comparison.
    NoLongerSame,
}

/// The workers that must not persist files, by mount.
pub(crate) type Excluded = HashMap<MountId, Vec<WorkerId>>;

/// Whether one worker can use one mount's under-store: its last error, and how its local folder compares with the
/// master's.
struct Entry {
    incarnation: Incarnation,
    fault: Option<String>,
    verdict: Option<Verdict>,
}

/// The state of each live worker for each mount. This type does no I/O.
#[derive(Default)]
struct Table(HashMap<MountId, BTreeMap<WorkerId, Entry>>);

impl Table {
    fn entry(&mut self, mount: MountId, by: WorkerIncarnation) -> &mut Entry {
        let new = || Entry { incarnation: by.incarnation, fault: None, verdict: None };
        let entry = self.0.entry(mount).or_default().entry(by.worker).or_insert_with(new);
        if entry.incarnation != by.incarnation {
            *entry = new();
        }
        entry
    }

    fn report(&mut self, by: WorkerIncarnation, faults: &[(MountId, String)]) {
        self.0.values_mut().filter_map(|entries| entries.get_mut(&by.worker)).for_each(|entry| entry.fault = None);
        for (mount, fault) in faults {
            self.entry(*mount, by).fault = Some(fault.clone());
        }
    }

    fn of(&self, mount: MountId) -> impl Iterator<Item = (WorkerId, &Entry)> {
        self.0.get(&mount).into_iter().flatten().map(|(worker, entry)| (*worker, entry))
    }

    fn is_disputed(&self, mount: MountId) -> bool {
        let count = |verdict| self.of(mount).filter(|(_, entry)| entry.verdict == Some(verdict)).count();
        count(Verdict::NoLongerSame) >= count(Verdict::Same).max(1)
    }
}

/// Tracks which workers can use each mount's under-store. Lock order: its mutex is taken before the state lock.
pub(crate) struct StoreAccess {
    table: Mutex<Table>,
    /// Whether any worker ran on another host when this master became the leader. Only such a worker can reveal that a
    /// shared file system is not mounted on the master's host.
    has_remote_workers: bool,
}

impl StoreAccess {
    pub(crate) fn new(ring: &Ring) -> Self {
        let system = rustix::system::uname();
        let is_remote = |member: &Member| member.host.as_bytes() != system.nodename().to_bytes();
        Self { table: Mutex::default(), has_remote_workers: ring.members.iter().any(is_remote) }
    }

    /// Returns the workers that cannot use a mount's under-store, sorted by id.
    pub(crate) fn faulty_workers(&self, mount: MountId) -> Vec<WorkerId> {
        self.table.lock().of(mount).filter(|(_, entry)| entry.fault.is_some()).map(|(worker, _)| worker).collect()
    }
}

impl Mounts {
    pub(crate) fn record_access(&self, report: &AccessReport) -> Outcome {
        let by = WorkerIncarnation { worker: report.worker, incarnation: report.incarnation };
        if self.leader.state(|state| state.workers().is_live(by)) {
            self.store_access.table.lock().report(by, &report.faults);
        }
        Outcome::Done
    }

    pub(crate) async fn compare_folder(&self, comparison: &FolderComparison) -> Result<Outcome, Failure> {
        let FolderComparison { worker, incarnation, mount, folder: theirs, same_as, ref sample } = *comparison;
        let unknown = |why: String| {
            Failure::new(Status::UnderStore, format!("the master cannot look at the folder of mount {mount}: {why}"))
        };
        let mounted = self.leader.stores.get(mount).ok_or_else(|| unknown("it was removed".to_owned()))?;
        let folder = mounted.folder().ok_or_else(|| unknown(mounted.open_error().unwrap_or_default()))?;
        let own = folder.id().await.map_err(|error| unknown(error.to_string()))?;
        let is_same = match sample {
            _ if own == theirs || Some(own) == same_as => true,
            Some(sample) => folder.has(sample.clone()).await.map_err(|error| unknown(error.to_string()))?,
            None => return Ok(Outcome::SameFolder(None)),
        };
        let by = WorkerIncarnation { worker, incarnation };
        if self.leader.state(|state| state.workers().is_live(by)) {
            let mut table = self.store_access.table.lock();
            table.entry(mount, by).verdict = Some(match (is_same, same_as) {
                (true, _) => Verdict::Same,
                (false, None) => Verdict::Different,
                (false, Some(_)) => Verdict::NoLongerSame,
            });
            self.update_dispute(&table, &mounted);
        }
        Ok(Outcome::SameFolder(is_same.then(|| Box::new(own))))
    }

    /// Forgets the workers that have left and the mounts that were removed.
    pub(crate) fn prune_access(&self) {
        let mut table = self.store_access.table.lock();
        self.leader.state(|state| {
            table.0.retain(|mount, entries| {
                entries.retain(|&worker, entry| {
                    state.workers().is_live(WorkerIncarnation { worker, incarnation: entry.incarnation })
                });
                state.mounts().get(*mount).is_some()
            });
        });
        self.leader.stores.all().iter().for_each(|mounted| self.update_dispute(&table, mounted));
    }

    fn update_dispute(&self, table: &Table, mounted: &Mounted) {
        if mounted.is_disputed() != table.is_disputed(mounted.id) {
            // The mount's cache is cleared, because it may have metadata of the wrong folder.
            self.resolver.view.cache.changed_under(mounted.id, "");
            mounted.set_disputed(!mounted.is_disputed());
            tracing::warn!(mount = %mounted.path, "{}", mounted.open_error().as_deref().unwrap_or("a degraded mount is open again"));
        }
    }

    /// Delays the first changes of a term until workers have checked that they see the same local-folder under-stores
    /// as this master. A leader on which a shared file system is not mounted would otherwise write to its own disk.
    pub(crate) async fn wait_for_first_comparisons(&self, operations: &[Operation]) {
        let is_early =
            || self.store_access.has_remote_workers && self.leader.started.elapsed() < FIRST_COMPARISONS_TIMEOUT;
        let is_compared = |mounted: &Mounted| {
            let count = self.store_access.table.lock().of(mounted.id).count();
            mounted.folder().is_none() || mounted.is_home_root || 2 * count > self.leader.current_ring().members.len()
        };
        while is_early() && operations.iter().any(Operation::is_mutation) {
            if self.leader.stores.all().iter().all(|mounted| is_compared(mounted)) {
                return;
            }
            tokio::time::sleep(FIRST_COMPARISONS_POLL_INTERVAL).await;
        }
    }

    /// Chooses the placement value of a new file, which determines the workers that own its blocks. For a write-through
    /// file, it avoids giving the upload to a worker that cannot use the under-store.
    pub(crate) fn place_of_new_file(&self, mount: MountId, store_path: &str, write_type: WriteType) -> Place {
        let place = Place::of_path(mount, store_path);
        let faulty = self.store_access.faulty_workers(mount);
        if faulty.is_empty() || matches!(write_type, WriteType::MustCache | WriteType::AsyncThrough) {
            return place;
        }
        place_avoiding(&self.leader.current_ring(), place, &faulty)
    }

    /// Returns, for each mount, the workers that must not persist its files because they cannot use its under-store. If
    /// no worker can, none is excluded, so that the failed attempts show the reason in the backlog. All are excluded
    /// while the mount is disputed, which means that the master and the workers see different folders at its local
    /// path.
    pub(crate) fn excluded_from_persisting(&self) -> Excluded {
        let ring = self.leader.state(|state| state.workers().persisting_ring());
        let excluded = self.leader.stores.all().into_iter().filter_map(|mounted| {
            if mounted.is_disputed() {
                return Some((mounted.id, ring.members.iter().map(|member| member.worker).collect()));
            }
            let faulty = self.store_access.faulty_workers(mounted.id);
            ring.members.iter().any(|member| !faulty.contains(&member.worker)).then_some((mounted.id, faulty))
        });
        excluded.collect()
    }

    /// Describes which workers cannot use a mount, and gives the first worker's error.
    pub(crate) fn describe_faults(&self, mounted: &Mounted, viewer: Viewer<'_>) -> Option<String> {
        let ring = self.leader.current_ring();
        let table = self.store_access.table.lock();
        let fault_of = |(worker, entry): (_, &Entry)| Some((&*ring.member(worker)?.data_address, entry.fault.clone()?));
        let faults: Vec<(&str, String)> = table.of(mounted.id).filter_map(fault_of).collect();
        let reason = viewer.cause(&faults.first()?.1);
        let names = some_of(&Vec::from_iter(faults.iter().map(|(address, _)| *address)), NAMED_MAX);
        let noun = if faults.len() == 1 { "worker" } else { "workers" };
        let effect = if faults.len() < ring.members.len() { "other workers do that" } else { "no worker can" };
        Some(format!(
            "the {noun} at {names} cannot read or write the under-store of {}, and {effect}: {reason}; repair the access from \
             there, which is noticed within seconds",
            mounted.path
        ))
    }
}

/// Lists the first `named_max` names for a warning, and counts the others.
pub(crate) fn some_of(names: &[&str], named_max: usize) -> String {
    match names.split_at_checked(named_max) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Tries placement values, starting at `place`, until a file's first block hashes to a worker that is not in `faulty`.
/// Returns `place` if none is found.
fn place_avoiding(ring: &Ring, place: Place, faulty: &[WorkerId]) -> Place {
    let is_able = |member: &Member| faulty.binary_search(&member.worker).is_err();
    let count = if ring.members.iter().any(is_able) { PLACES_PER_WORKER_MAX * ring.members.len() as u64 } else { 0 };
    let mut places = (0..count).map(|step| Place(place.0.wrapping_add(step)));
    places
        .find(|place| ring.owner(*place, 0).is_some_and(|owner| is_able(&ring.members[owner.member])))
        .unwrap_or(place)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNT: MountId = MountId(1);

    #[test]
    fn only_workers_that_had_a_match_dispute_a_folder() {
        use Verdict::{Different, NoLongerSame, Same};
        let is_disputed = |verdicts: &[Verdict]| {
            let mut table = Table::default();
            for (verdict, id) in verdicts.iter().zip(1..) {
                let by = WorkerIncarnation { worker: WorkerId(id), incarnation: Incarnation(1) };
                table.entry(MOUNT, by).verdict = Some(*verdict);
            }
            table.is_disputed(MOUNT)
        };
        assert!(!is_disputed(&[]) && !is_disputed(&[Different, Different]));
        assert!(is_disputed(&[NoLongerSame]));
        assert!(is_disputed(&[NoLongerSame, Same]), "the worker on the leader's host lacks the folder too");
        assert!(!is_disputed(&[NoLongerSame, Same, Same]), "one worker has kept a folder that was replaced");
    }
}
