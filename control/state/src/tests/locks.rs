//! Tests of advisory locks.

use super::*;
use citius_wire::{Lock, LockChange, LockedFile};

const WRITE: Lock = Lock { owner: 1, first: 0, last: 9, pid: 1, is_exclusive: true, is_flock: false };
const READ: Lock = Lock { is_exclusive: false, ..WRITE };

fn set(holder: u8, path: &str, locks: &[Lock], is_held: bool) -> Change {
    let file = LockedFile { holder: ClientId([holder; 16]), number: 7, path: path.to_owned() };
    Change::SetLocks(Box::new(LockChange { file, locks: locks.to_vec(), is_held }))
}

/// Ends the locks that are in the way of a change, as the leader does if they have expired. Returns their number.
fn end_locks_in_the_way(fixture: &mut Fixture, change: Change) -> usize {
    let Change::SetLocks(change) = change else { unreachable!() };
    let claims = fixture.state.locks_in_the_way(&change);
    claims.iter().for_each(|claim| drop(fixture.apply(None, Change::ending(claim).unwrap()).unwrap()));
    claims.len()
}

#[test]
fn only_overlapping_locks_of_one_kind_conflict_also_after_a_restart() {
    let mut fixture = Fixture::new();
    fixture.done(set(1, "/f", &[READ], false));
    fixture.restart();
    assert_eq!(fixture.refused(set(2, "/f", &[Lock { first: 9, ..WRITE }], false)), Status::FileBusy);
    fixture.done(set(2, "/f", &[READ, Lock { first: 10, last: 10, ..WRITE }, Lock { is_flock: true, ..WRITE }], false));
    fixture.done(set(1, "/f", &[], true));
    fixture.done(set(2, "/f", &[WRITE], true));
}

#[test]
fn a_silent_holder_loses_its_locks_only_to_a_rival_and_is_told() {
    let mut fixture = Fixture::new();
    fixture.done(set(1, "/f", &[WRITE], false));
    assert_eq!(end_locks_in_the_way(&mut fixture, set(2, "/g", &[WRITE], false)), 0);
    assert_eq!(end_locks_in_the_way(&mut fixture, set(2, "/f", &[Lock { is_flock: true, ..WRITE }], false)), 0);
    fixture.done(set(1, "/f", &[WRITE], true));
    assert_eq!(fixture.refused(set(2, "/f", &[READ], false)), Status::FileBusy);
    assert_eq!(end_locks_in_the_way(&mut fixture, set(2, "/f", &[READ], false)), 1);
    fixture.done(set(2, "/f", &[READ], false));
    fixture.done(set(2, "/f", &[], true));
    assert_eq!(fixture.refused(set(1, "/f", &[WRITE], true)), Status::Aborted);
}

#[test]
fn locks_stay_with_a_renamed_or_deleted_file() {
    let mut fixture = Fixture::new();
    fixture.done(set(1, "/d/f", &[WRITE], false));
    let (renamed, _) = fixture.begun(rename("/d", "/e", false));
    fixture.finish(renamed, Ok(()));
    fixture.done(set(2, "/d/f", &[WRITE], false));
    fixture.done(set(1, "/d/f", &[WRITE], true));
    assert_eq!(fixture.refused(set(3, "/e/f", &[WRITE], false)), Status::FileBusy);
    let (deleted, _) = fixture.begun(delete("/e", true));
    fixture.finish(deleted, Ok(()));
    fixture.done(set(3, "/e/f", &[WRITE], false));
    fixture.done(set(1, "/d/f", &[WRITE], true));
}

#[test]
fn in_a_full_table_all_locks_are_in_the_way() {
    let mut fixture = Fixture::new();
    (1..=4).for_each(|holder| drop(fixture.done(set(holder, "/f", &[READ], false))));
    assert_eq!(fixture.refused(set(5, "/g", &[READ], false)), Status::NoSpace);
    assert_eq!(end_locks_in_the_way(&mut fixture, set(5, "/g", &[READ], false)), 4);
    fixture.done(set(5, "/g", &[READ], false));
}
