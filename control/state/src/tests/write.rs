//! Tests of writes, from create to the end.

use super::*;
use citius_wire::{Claim, units};

fn abort(number: u8, reason: AbortReason) -> Change {
    Change::Abort { file: key(number), reason }
}

fn published(number: u8) -> Change {
    Change::PublishDone { file: key(number), token: b"etag".to_vec() }
}

#[test]
fn a_must_cache_file_is_visible_once_it_is_complete() {
    let mut fixture = Fixture::new();
    let applied = fixture.by(ALICE, Change::Create(create(key(1), "/d/f", WriteType::MustCache))).unwrap();
    assert_eq!(applied, Applied { reply: Reply::Created { file: key(1), epoch: Epoch(1) }, effects: vec![] });
    assert_eq!((fixture.seen("/d/f"), fixture.seen("/d")), (Seen::None, Seen::None));
    let file_path = path("/d/f");
    assert_eq!(fixture.state.tree().resolve(&file_path).unwrap().writer.unwrap().key, key(1));
    assert_eq!(fixture.listed("/", ""), [("data", Seen::Mount(DATA))]);

    fixture.now_ms += 5;
    assert_eq!(fixture.done(Change::Complete { file: key(1), length: 9, attributes: None, after: None }), []);
    assert_eq!((fixture.seen("/d/f"), fixture.seen("/d")), (Seen::File(key(1)), Seen::Implied));
    assert_eq!(fixture.listed("/", ""), [("d", Seen::Implied), ("data", Seen::Mount(DATA))]);
    let file = fixture.state.files.by_key(key(1)).unwrap();
    assert_eq!((file.length, file.modified_ms, file.is_complete()), (9, fixture.now_ms, true));
    assert_eq!(fixture.state.tree().path_of(file), path("/d/f"));
    assert_eq!(fixture.seen("/d/f/below"), Seen::Hidden, "nothing exists below a file");
    assert!(fixture.state.tree().resolve(&file_path).unwrap().writer.is_none());
}

#[test]
fn nothing_can_be_created_below_a_file() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/f");
    assert_eq!(fixture.refused(Change::Create(create(key(2), "/f/x/y", WriteType::MustCache))), Status::NotADirectory);
    assert_eq!(fixture.refused(mkdir("/f/x", true)), Status::NotADirectory);
    assert_eq!(fixture.refused(rename("/x", "/f/x", true)), Status::NotADirectory);
}

#[test]
fn invalid_creates_are_refused() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/d/f");
    fixture.done(Change::Create(create(key(2), "/busy", WriteType::MustCache)));
    fixture.done(Change::MountAdd {
        path: "/ro".to_owned(),
        spec: MountSpec { read_only: true, ..spec("s3://b") },
        permissions: None,
    });
    let base = |path: &str| create(key(9), path, WriteType::MustCache);
    let token_too_long = vec![0; TOKEN_BYTES_MAX + 1];
    for (create, status) in [
        (base("/d/f"), Status::AlreadyExists),
        (base("/d"), Status::IsADirectory),
        (base("/"), Status::IsADirectory),
        (base("/data"), Status::IsADirectory),
        (base("/busy"), Status::FileBusy),
        (base("/busy/below"), Status::NotADirectory),
        (base("no path"), Status::InvalidArgument),
        (Create { mount: DATA, ..base("/x") }, Status::Unavailable),
        (Create { mount: MountId(3), ..base("/ro/x") }, Status::ReadOnly),
        (Create { block_bytes: BLOCK_BYTES_MIN + 1, ..base("/x") }, Status::InvalidArgument),
        (Create { replaces: Some(b"v1".to_vec()), ..base("/x") }, Status::AlreadyExists),
        (Create { overwrite: true, replaces: Some(token_too_long), ..base("/x") }, Status::InvalidArgument),
        (Create { epoch: Some(Epoch(7)), ..base("/x") }, Status::Aborted),
        (Create { file: key(1), ..base("/x") }, Status::InvalidArgument),
        (Create { file: key(2), ..base("/x") }, Status::InvalidArgument),
    ] {
        let case = format!("{create:?}");
        assert_eq!(fixture.refused(Change::Create(create)), status, "{case}");
    }
    let nobody = fixture.apply(None, Change::Create(base("/x"))).unwrap_err();
    assert_eq!(nobody.status, Status::InvalidArgument);
    fixture.done(Change::WorkerGone { worker: WorkerId(1), incarnation: Incarnation(1) });
    assert_eq!(fixture.refused(Change::Create(base("/x"))), Status::Unavailable, "no worker");
}

#[test]
fn a_path_has_one_writer_until_its_lease_expires() {
    let mut fixture = Fixture::new();
    fixture.done(Change::Create(create(key(1), "/f", WriteType::CacheThrough)));
    let second = |number| Change::Create(create(key(number), "/f", WriteType::CacheThrough));
    let busy = fixture.by(BOB, second(2)).unwrap_err();
    assert_eq!(busy.status, Status::FileBusy);
    assert!(busy.message.contains("60 s"), "{busy}");
    let again = fixture.done(Change::Create(create(key(1), "/f", WriteType::CacheThrough)));
    assert_eq!(again, [], "the same write with another serial");

    fixture.done(stage(key(1)));
    let claim = (Claim::Write(key(1)), ALICE);
    assert_eq!(Vec::from_iter(fixture.state.claims()), std::slice::from_ref(&claim));
    let effects = fixture.apply(None, Change::ending(&claim).unwrap()).unwrap().effects;
    fixture.by(BOB, second(2)).unwrap();
    assert_eq!(dropped_and_aborted(&effects, &fixture), (vec![key(1)], vec![(key(1), AbortReason::LeaseExpired)]));
    assert!(effects.contains(&Effect::OrphanedUpload(key(1))));
    let late = fixture.state.check_claim(&claim).unwrap_err();
    assert_eq!(late.status, Status::Aborted);
    assert!(late.message.contains("lease"), "{late}");
}

#[test]
fn a_must_cache_overwrite_becomes_visible_at_complete() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/f");
    fixture.done(Change::Create(overwrite(key(2), "/f", WriteType::MustCache, None)));
    assert_eq!(fixture.seen("/f"), Seen::File(key(1)));
    fixture.done(abort(2, AbortReason::Writer));
    assert_eq!(fixture.seen("/f"), Seen::File(key(1)), "an aborted overwrite leaves the old file");
    fixture.done(Change::Create(overwrite(key(3), "/f", WriteType::MustCache, None)));
    let effects = fixture.done(Change::Complete { file: key(3), length: 1, attributes: None, after: None });
    assert_eq!(dropped_and_aborted(&effects, &fixture), (vec![key(1)], vec![]));
    assert_eq!(fixture.seen("/f"), Seen::File(key(3)));
    assert!(fixture.state.files.by_key(key(1)).is_none());
}

#[test]
fn a_persisted_overwrite_becomes_visible_at_publish_done() {
    let mut fixture = Fixture::new();
    fixture.pending(key(1), "/f", Some(b"v1"));
    fixture.done(Change::Create(overwrite(key(2), "/f", WriteType::CacheThrough, None)));
    fixture.done(stage(key(2)));
    let intent = fixture.by(BOB, intend(key(2))).unwrap();
    assert_eq!(intent.reply, Reply::Condition { mount: ROOT, replaces: Some(b"v1".to_vec()) });
    assert_eq!(fixture.seen("/f"), Seen::File(key(1)));
    let done = fixture.by(BOB, published(2)).unwrap();
    let to = FileKey::of_version(ROOT, "f", b"etag");
    assert_eq!(done.reply, Reply::Persisted(to, false));
    let ring = fixture.state.workers.ring().clone();
    assert_eq!(
        done.effects,
        [Effect::Forget { file: key(1), ring: ring.clone() }, Effect::Rekey { from: key(2), to, ring }]
    );
    assert_eq!(fixture.seen("/f"), Seen::None, "the under-store has it");
    assert_eq!(fixture.state.tree().inode_count(), 2, "/ and /data");
}

#[test]
fn publishing_steps_can_be_repeated_with_other_serials() {
    let mut fixture = Fixture::new();
    fixture.done(Change::Create(create(key(1), "/data/f", WriteType::Through)));
    assert_eq!(fixture.refused(published(1)), Status::Protocol, "no intent is logged");
    for _ in 0..2 {
        assert_eq!(fixture.done(stage(key(1))), []);
    }
    let other_record = Change::StageStarted { file: key(1), record: b"upload 8".to_vec(), publisher: None };
    assert_eq!(fixture.refused(other_record), Status::FileBusy);
    let other_publisher = Change::PublishIntent {
        file: key(1),
        length: 5,
        record: RECORD.to_vec(),
        publisher: publisher(1, 9),
        attributes: None,
        is_labelled: false,
    };
    assert_eq!(fixture.refused(other_publisher.clone()), Status::Aborted, "this incarnation is not in the ring");
    for _ in 0..2 {
        assert_eq!(fixture.by(BOB, intend(key(1))).unwrap().reply, Reply::Condition { mount: DATA, replaces: None });
    }
    assert_eq!(fixture.refused(other_publisher), Status::Unavailable, "another publisher has begun");
    let to = FileKey::of_version(DATA, "f", b"etag");
    let first = fixture.by(BOB, published(1)).unwrap();
    assert_eq!(first.reply, Reply::Persisted(to, false));
    assert!(matches!(first.effects[..], [Effect::Forget { .. }]), "a write-through file leaves nothing in memory");
    assert_eq!(fixture.by(BOB, published(1)).unwrap(), Applied { reply: Reply::Persisted(to, false), effects: vec![] });
    assert_eq!(fixture.state.write_outcomes.get(key(1)), Some(WriteOutcome::Persisted(to, false)));
    assert_eq!(fixture.done(abort(1, AbortReason::Writer)), [], "nothing is left to abort");
}

#[test]
fn a_logged_intent_is_settled_and_not_aborted() {
    let mut fixture = Fixture::new();
    fixture.done(Change::Create(create(key(1), "/f", WriteType::CacheThrough)));
    fixture.done(intend(key(1)));
    assert_eq!(fixture.state.claims().count(), 0, "its lease cannot expire");
    assert_eq!(fixture.refused(abort(1, AbortReason::Writer)), Status::Unavailable);
    assert_eq!(fixture.refused(Change::Create(create(key(2), "/f", WriteType::CacheThrough))), Status::FileBusy);
    assert_eq!(fixture.refused(delete("/f", false)), Status::Unavailable);
    assert_eq!(fixture.refused(rename("/f", "/g", false)), Status::Unavailable);
    assert_eq!(fixture.refused(rename("/g", "/f", true)), Status::Unavailable);
    let effects = fixture.done(Change::PublishFailed { file: key(1) });
    assert_eq!(dropped_and_aborted(&effects, &fixture), (vec![key(1)], vec![(key(1), AbortReason::PublishFailed)]));
    assert_eq!(fixture.state.orphaned_uploads().count(), 0, "the publisher has cleaned up before it reports a failure");
    assert_eq!(fixture.done(Change::PublishFailed { file: key(1) }), []);
    assert_eq!(fixture.refused(published(1)), Status::Aborted);
}

#[test]
fn each_write_type_refuses_the_commands_of_the_others() {
    let mut fixture = Fixture::new();
    fixture.done(Change::Create(create(key(1), "/m", WriteType::MustCache)));
    fixture.done(Change::Create(create(key(2), "/c", WriteType::CacheThrough)));
    assert_eq!(fixture.refused(stage(key(1))), Status::InvalidArgument);
    assert_eq!(fixture.refused(intend(key(1))), Status::InvalidArgument);
    assert_eq!(fixture.refused(Change::PublishFailed { file: key(1) }), Status::InvalidArgument);
    assert_eq!(
        fixture.refused(Change::Complete { file: key(2), length: 1, attributes: None, after: None }),
        Status::InvalidArgument
    );
}

#[test]
fn complete_is_idempotent_and_final() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/f");
    assert_eq!(fixture.done(Change::Complete { file: key(1), length: 5, attributes: None, after: None }), []);
    assert_eq!(fixture.state.check_claim(&(Claim::Write(key(1)), ALICE)), Ok(()));
    assert_eq!(
        fixture.refused(Change::Complete { file: key(1), length: 6, attributes: None, after: None }),
        Status::InvalidArgument
    );
    assert_eq!(fixture.refused(abort(1, AbortReason::Writer)), Status::InvalidArgument);
    let too_long = u64::from(BLOCK_BYTES_MIN) * (u64::from(u32::MAX) + 1);
    assert!(units::block_count(too_long, BLOCK_BYTES_MIN) > u64::from(u32::MAX));
    fixture.done(Change::Create(create(key(2), "/g", WriteType::MustCache)));
    assert_eq!(
        fixture.refused(Change::Complete { file: key(2), length: too_long, attributes: None, after: None }),
        Status::InvalidArgument
    );
}

#[test]
fn complete_fails_if_a_block_is_lost() {
    let mut fixture = Fixture::new();
    fixture.done(register(2, 1));
    let length = 40 * u64::from(BLOCK_BYTES_MIN);
    fixture.done(Change::Create(create(key(1), "/f", WriteType::MustCache)));
    let ring = fixture.state.workers.ring().clone();
    let place = fixture.state.files.by_key(key(1)).unwrap().place;
    let other = 1 - ring.owner(place, 0).unwrap().member;
    let other = &ring.members[other];
    fixture.done(Change::WorkerGone { worker: other.worker, incarnation: other.incarnation });
    assert_eq!(
        fixture.refused(Change::Complete { file: key(1), length, attributes: None, after: None }),
        Status::Aborted
    );
}

#[test]
fn clients_can_change_only_their_own_writes() {
    let mut fixture = Fixture::new();
    fixture.done(Change::Create(create(key(1), "/f", WriteType::MustCache)));
    assert_eq!(fixture.state.check_claim(&(Claim::Write(key(1)), BOB)).unwrap_err().status, Status::PermissionDenied);
    for change in
        [Change::Complete { file: key(1), length: 1, attributes: None, after: None }, abort(1, AbortReason::Writer)]
    {
        assert_eq!(fixture.by(BOB, change).unwrap_err().status, Status::PermissionDenied);
    }
    fixture.apply(None, abort(1, AbortReason::Writer)).unwrap();
    assert_eq!(fixture.state.write_outcomes.get(key(1)), Some(WriteOutcome::Aborted(AbortReason::Writer)));
}

#[test]
fn record_and_token_sizes_are_limited() {
    let mut fixture = Fixture::new();
    fixture.done(Change::Create(create(key(1), "/f", WriteType::CacheThrough)));
    let record = |bytes| Change::StageStarted { file: key(1), record: vec![0; bytes], publisher: None };
    assert_eq!(fixture.refused(record(RECORD_BYTES_MAX + 1)), Status::InvalidArgument);
    fixture.done(record(RECORD_BYTES_MAX));
    fixture.done(intend(key(1)));
    let done = |bytes| Change::PublishDone { file: key(1), token: vec![0; bytes] };
    assert_eq!(fixture.refused(done(TOKEN_BYTES_MAX + 1)), Status::InvalidArgument);
    fixture.done(done(TOKEN_BYTES_MAX));
}

#[test]
fn the_number_of_write_outcomes_is_limited() {
    use crate::files::WriteOutcomes;
    let mut write_outcomes = WriteOutcomes::default();
    let numbered = |number: u32| {
        let mut bytes = [0; 16];
        bytes[..4].copy_from_slice(&number.to_le_bytes());
        FileKey(bytes)
    };
    for number in 0..=WRITE_OUTCOMES_MAX as u32 {
        write_outcomes.record(numbered(number), WriteOutcome::Aborted(AbortReason::Writer));
    }
    write_outcomes.validate();
    assert!(write_outcomes.get(numbered(0)).is_none() && write_outcomes.get(numbered(1)).is_some());
}

#[test]
fn a_close_fails_unless_the_write_that_it_must_follow_was_completed() {
    let mut fixture = Fixture::new();
    let close =
        |file, after| Change::Complete { file: key(file), length: 5, attributes: None, after: Some(key(after)) };
    for number in 1..=4 {
        fixture.done(Change::Create(create(key(number), &format!("/{number}"), WriteType::AsyncThrough)));
    }
    assert_eq!(fixture.refused(close(2, 1)), Status::Aborted);
    fixture.done(Change::Abort { file: key(1), reason: AbortReason::Writer });
    assert_eq!(fixture.refused(close(2, 1)), Status::Aborted);

    fixture.done(Change::Complete { file: key(2), length: 5, attributes: None, after: None });
    fixture.done(close(3, 2));
    fixture.upload(key(3), key(9), b"v1");
    fixture.done(close(4, 3));
}
