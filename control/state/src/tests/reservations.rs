//! Tests that a path created with `O_EXCL` stays reserved when a failure aborts its write. Regression: another host was
//! able to create the path after the abort.

use super::*;

const HOLDER: ClientId = ClientId([0x40; 16]);
const SUCCESSOR: ClientId = ClientId([0x50; 16]);

fn reserve(file: FileKey, holder: ClientId) -> Change {
    Change::Create(Create { holder: Some(holder), ..create(file, "/lock", WriteType::CacheThrough) })
}

/// Returns a state in which Alice has created a file with `O_EXCL`, and the command `fault` has aborted her write.
fn after(fault: Change) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.done(reserve(key(1), HOLDER));
    fixture.restart();
    fixture.apply(None, fault).unwrap();
    fixture.restart();
    assert!(fixture.state.files.by_key(key(1)).is_none());
    fixture
}

fn restarted() -> Change {
    Change::Abort { file: key(1), reason: AbortReason::Restarted }
}

fn refusal_of_bob(fixture: &mut Fixture, change: Change) -> Option<Status> {
    fixture.by(BOB, change).err().map(|failure| failure.status)
}

#[test]
fn only_the_holder_gets_the_name_after_a_fault() {
    for fault in [restarted(), Change::PublishFailed { file: key(1) }, register(1, 2)] {
        let mut fixture = after(fault);
        let plain = Change::Create(overwrite(key(2), "/lock", WriteType::MustCache, None));
        for change in [reserve(key(2), BOB), plain, mkdir("/lock", false)] {
            assert_eq!(refusal_of_bob(&mut fixture, change), Some(Status::FileBusy));
        }
        assert_eq!(refusal_of_bob(&mut fixture, rename("/other", "/lock", false)), Some(Status::AlreadyExists));
        fixture.by(SUCCESSOR, reserve(key(3), HOLDER)).unwrap();
        assert_eq!(refusal_of_bob(&mut fixture, rename("/other", "/lock", false)), Some(Status::AlreadyExists));
    }
}

#[test]
fn a_kept_name_lasts_as_long_as_the_claim_of_its_write() {
    let mut fixture = after(restarted());
    let claim = (citius_wire::Claim::Write(key(1)), ALICE);
    assert_eq!(Vec::from_iter(fixture.state.claims()), std::slice::from_ref(&claim));
    assert_eq!(fixture.state.check_claim(&claim), Ok(()));
    assert_eq!(fixture.state.check_claim(&(claim.0.clone(), BOB)).unwrap_err().status, Status::Aborted);
    assert_eq!(refusal_of_bob(&mut fixture, reserve(key(2), BOB)), Some(Status::FileBusy));
    fixture.apply(None, Change::ending(&claim).unwrap()).unwrap();
    assert_eq!(refusal_of_bob(&mut fixture, reserve(key(2), BOB)), None);
}

#[test]
fn only_its_writer_gives_a_kept_name_up() {
    let mut fixture = after(restarted());
    let abort = || Change::Abort { file: key(1), reason: AbortReason::Writer };
    fixture.by(BOB, abort()).unwrap();
    assert_eq!(refusal_of_bob(&mut fixture, reserve(key(2), BOB)), Some(Status::FileBusy));
    fixture.done(abort());
    assert_eq!(refusal_of_bob(&mut fixture, reserve(key(2), BOB)), None);
}
