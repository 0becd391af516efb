//! Tests of write leases, which let a FUSE mount change a directory tree without asking the master first.

use super::*;
use crate::WriteLease;
use citius_wire::WriteLeaseStep::{Extend, Inherit, Return, Take};
use citius_wire::{WriteLeaseId, WriteLeaseStep};

const OF_ALICE: WriteLease = WriteLease { client: ALICE, id: WriteLeaseId { holder: ALICE, number: 1 } };
const OF_BOB: WriteLease = WriteLease { client: BOB, id: WriteLeaseId { holder: BOB, number: 1 } };

fn step(lease: WriteLease, step: WriteLeaseStep) -> Change {
    Change::WriteLease(Box::new((lease, step)))
}

fn write(number: u8, path: &str) -> Change {
    Change::Create(create(key(number), path, WriteType::AsyncThrough))
}

#[test]
fn a_tree_is_leased_only_to_a_client_that_is_alone_and_keeps_others_out() {
    let mut fixture = Fixture::new();
    fixture.by(BOB, write(1, "/data/busy/file")).unwrap();
    assert_eq!(fixture.refused(step(OF_ALICE, Take("/data".into()))), Status::FileBusy);
    assert_eq!(fixture.refused(step(OF_ALICE, Take("/".into()))), Status::Unsupported);
    fixture.done(step(OF_ALICE, Take("/data/a/b".into())));
    fixture.restart();
    for top in ["/data/a", "/data/a/b", "/data/a/b/c"] {
        assert_eq!(fixture.refused(step(OF_BOB, Take(top.into()))), Status::FileBusy);
    }
    for change in [write(2, "/data/a/b/file"), rename("/data/a", "/data/moved", false)] {
        assert_eq!(fixture.by(BOB, change).unwrap_err().status, Status::Unavailable);
    }
    fixture.by(BOB, write(3, "/data/a/bb")).unwrap();
    fixture.by(ALICE, write(4, "/data/a/b/file")).unwrap();
}

#[test]
fn the_next_process_inherits_a_lease_and_late_requests_do_nothing_to_it() {
    let mut fixture = Fixture::new();
    let inherited = WriteLease { client: BOB, ..OF_ALICE };
    fixture.done(step(OF_ALICE, Take("/data/a".into())));
    fixture.done(step(OF_ALICE, Extend("/data/b".into())));
    fixture.done(step(inherited, Inherit));
    fixture.done(step(OF_ALICE, Return));
    assert_eq!(fixture.refused(step(OF_ALICE, Extend("/data/c".into()))), Status::FileBusy);
    assert_eq!(fixture.state.write_leases.around("/data").collect::<Vec<_>>(), [inherited; 2]);
    fixture.done(step(inherited, Return));
    assert_eq!(fixture.state.write_leases.iter().count(), 0);
}
