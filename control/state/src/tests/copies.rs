//! Tests the replication of unpersisted files when workers die, restart, drain or are removed.

use super::*;
use citius_wire::WorkerState;

const FILE: FileKey = FileKey([0xf1; 16]);

fn change(change: WorkerChange) -> Change {
    Change::Workers(Box::new(change))
}

fn drain(worker: u64) -> Change {
    change(WorkerChange::Drain(publisher(worker, 1)))
}

fn gone(worker: u64) -> Change {
    Change::WorkerGone { worker: WorkerId(worker), incarnation: Incarnation(1) }
}

/// Creates a cluster with workers numbered from 1, and a file of one block.
fn cluster(workers: u64, write_type: WriteType) -> Fixture {
    let mut fixture = Fixture::new();
    (2..=workers).for_each(|worker| drop(fixture.done(register(worker, 1))));
    fixture.done(Change::Create(create(FILE, "/data/f", write_type)));
    fixture.done(Change::Complete { file: FILE, length: 5, attributes: None, after: None });
    fixture
}

impl Fixture {
    fn exposure(&self) -> Exposure {
        self.state.copies().exposure(self.state.files.by_key(FILE).unwrap())
    }

    fn holders(&self) -> Vec<u64> {
        self.state
            .workers
            .holders_of(self.state.files.by_key(FILE).unwrap(), 0)
            .map(|holder| holder.member.worker.0)
            .collect()
    }

    fn needed(&self) -> Vec<u64> {
        self.exposure().needed.iter().map(|worker| worker.0).collect()
    }

    fn copy(&mut self) {
        self.done(change(WorkerChange::Copied { file: FILE, epoch: self.exposure().target.unwrap().epoch }));
    }

    fn is_file_lost(&self) -> bool {
        self.state.copies().is_lost(self.state.files.by_key(FILE).unwrap())
    }
}

#[test]
fn dead_copy_is_replaced_by_the_current_ring_only() {
    let mut fixture = cluster(4, WriteType::AsyncThrough);
    assert!(!fixture.state.workers.has_degraded_ring() && fixture.exposure().target.is_none());
    let before = fixture.holders();
    fixture.done(gone(before[0]));
    assert_eq!((fixture.exposure().running_copies, fixture.needed()), (Some(1), vec![before[1]]));

    let outdated = fixture.exposure().target.unwrap().epoch;
    fixture.done(register(5, 1));
    fixture.done(change(WorkerChange::Copied { file: FILE, epoch: outdated }));
    assert_eq!(fixture.holders(), before);
    fixture.copy();
    assert_eq!(fixture.exposure(), Exposure { running_copies: Some(2), ..Exposure::default() });
    assert!(!fixture.state.workers.has_degraded_ring());
}

#[test]
fn a_file_gets_a_copy_in_the_second_zone_when_one_appears() {
    let mut fixture = cluster(2, WriteType::AsyncThrough);
    let Change::Register { member, backing, memory_bytes } = register(3, 1) else { unreachable!() };
    fixture.done(Change::Register { member: Member { zone: "b".into(), ..member }, backing, memory_bytes });
    assert!(fixture.state.workers.has_degraded_ring());
    fixture.copy();
    assert!(fixture.holders().contains(&3) && !fixture.state.workers.has_degraded_ring());
}

#[test]
fn stopped_holder_is_not_forgotten_for_nothing() {
    let mut fixture = cluster(2, WriteType::AsyncThrough);
    fixture.done(drain(1));
    assert_eq!((fixture.exposure().target, fixture.needed()), (None, vec![2]));
}

#[test]
fn restarted_holder_counts_only_when_it_has_verified_its_copy() {
    let mut fixture = cluster(2, WriteType::AsyncThrough);
    fixture.done(register(2, 2));
    fixture.done(drain(1));
    assert!(fixture.needed().contains(&1));
    fixture.copy();
    assert_eq!(fixture.needed(), [2]);
}

#[test]
fn copy_moves_to_a_second_host_when_one_joins() {
    let mut fixture = cluster(2, WriteType::AsyncThrough);
    let member = Member { host: "other".to_owned(), ..member(3, 1) };
    fixture.done(Change::Register { member, backing: String::new(), memory_bytes: 1 });
    fixture.copy();
    assert!(fixture.holders().contains(&3) && fixture.exposure().target.is_none());
}

#[test]
fn must_cache_file_of_a_draining_worker_becomes_pending() {
    // Without another worker, the file goes to the journal of the draining one.
    for (workers, holders_after) in [(1, 1), (3, 2)] {
        let mut fixture = cluster(workers, WriteType::MustCache);
        let owner = fixture.holders()[0];
        fixture.done(drain(owner));
        assert!(fixture.state.workers.ring().member(WorkerId(owner)).is_none());
        assert!(!fixture.state.workers.persisting_ring().members.is_empty());
        assert_eq!((fixture.state.backlog().files(), fixture.needed()), (1, vec![owner]));
        fixture.copy();
        fixture.done(gone(owner));
        assert!(!fixture.is_file_lost());
        assert_eq!(fixture.holders().len(), holders_after);
    }
}

#[test]
fn file_that_is_closed_during_a_drain_enters_the_backlog_and_is_named_if_lost() {
    let mut fixture = Fixture::new();
    fixture.done(Change::Create(create(FILE, "/data/f", WriteType::MustCache)));
    fixture.done(drain(1));
    fixture.done(Change::Complete { file: FILE, length: 5, attributes: None, after: None });
    assert_eq!(fixture.state.backlog().files(), 1);
    fixture.done(gone(1));
    assert!(fixture.is_file_lost() && fixture.needed() == [1]);
    fixture.done(register(1, 2));
    assert!(fixture.needed().is_empty(), "it does not hold up the next drain");
}

#[test]
fn success_marker_of_a_draining_worker_waits_for_the_files_on_others() {
    let mut fixture = Fixture::new();
    fixture.done(Change::Create(create(FILE, "/data/out/_SUCCESS", WriteType::MustCache)));
    fixture.done(register(2, 1));
    fixture.done(drain(1));
    fixture.file(key(1), "/data/out/part");
    fixture.file(key(2), "/data/beside");
    fixture.done(Change::Complete { file: FILE, length: 5, attributes: None, after: None });
    let awaited = fixture.state.in_flight().files_awaited_by(fixture.state.files.by_key(FILE).unwrap());
    assert_eq!(Vec::from_iter(awaited.map(|file| file.key)), [key(1)]);
    assert_eq!(fixture.state.backlog().files(), 2);
}

#[test]
fn drain_lasts_for_one_incarnation_and_is_in_snapshots() {
    let mut fixture = Fixture::new();
    for change in [drain(1), gone(1), register(1, 1)] {
        fixture.done(change);
    }
    fixture.state = State::restore(&mut snapshot_of(&fixture.state).as_slice()).unwrap();
    assert_eq!(fixture.state.workers.state_of(WorkerId(1)), Some(WorkerState::Draining));
    fixture.done(register(1, 2));
    fixture.done(drain(1));
    assert_eq!(fixture.state.workers.state_of(WorkerId(1)), Some(WorkerState::Live));
}

#[test]
fn file_is_lost_when_all_holders_of_a_block_are_removed() {
    let mut fixture = cluster(2, WriteType::AsyncThrough);
    let remove = |worker| change(WorkerChange::Remove(WorkerId(worker)));
    assert_eq!(fixture.refused(remove(1)), Status::Conflict);
    for change in [gone(1), gone(2), remove(1)] {
        fixture.done(change);
        assert!(!fixture.is_file_lost());
    }
    fixture.done(remove(2));
    assert!(fixture.is_file_lost() && fixture.holders().is_empty());
    fixture.done(register(2, 2));
    assert!(!fixture.is_file_lost(), "it may have brought its journal");
}
