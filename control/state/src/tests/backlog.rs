//! Attempts to persist a file, against every change of its path at every step.

use super::*;

const PATH: &str = "/data/d/f";
const FILE: FileKey = FileKey([0xf1; 16]);
const ATTEMPT: FileKey = FileKey([0xf2; 16]);
const OTHER: FileKey = FileKey([0xf3; 16]);

fn attempt(attempt: FileKey, incarnation: u64) -> Change {
    Change::PersistBegin { file: FILE, attempt, publisher: publisher(1, incarnation) }
}

/// A pending file whose upload has begun.
fn staging() -> Fixture {
    let mut fixture = Fixture::new();
    let create = Change::Create(create(FILE, PATH, WriteType::AsyncThrough));
    for change in [
        create,
        Change::Complete { file: FILE, length: 5, attributes: None, after: None },
        attempt(ATTEMPT, 1),
        stage(ATTEMPT),
    ] {
        fixture.done(change);
    }
    fixture
}

/// Changes of the file's path, each with a fixture in which it is the next step.
fn changes() -> impl Iterator<Item = (Fixture, Change)> {
    let changes = [
        (None, delete(PATH, false)),
        (None, delete("/data/d", true)),
        (None, rename(PATH, "/data/g", false)),
        (None, rename("/data/d", "/data/e", false)),
        (None, rename("/data/g", PATH, true)),
        (Some(WriteType::AsyncThrough), Change::Complete { file: OTHER, length: 1, attributes: None, after: None }),
        (Some(WriteType::CacheThrough), intend(OTHER)),
    ];
    changes.into_iter().map(|(writer, change)| {
        let mut fixture = staging();
        if let Some(write_type) = writer {
            fixture.done(Change::Create(overwrite(OTHER, PATH, write_type, None)));
        }
        (fixture, change)
    })
}

#[test]
fn staged_files_are_passed_over_until_they_are_old_or_renamed() {
    let mut fixture = Fixture::new();
    for (file, path) in [(FILE, "/data/_temporary/task/f"), (OTHER, "/data/g")] {
        fixture.done(Change::Create(create(file, path, WriteType::AsyncThrough)));
        fixture.done(Change::Complete { file, length: 5, attributes: None, after: None });
    }
    let count =
        |fixture: &Fixture, since_ms| fixture.state.backlog().without_staged_since(mount_of(PATH), since_ms).count();
    assert_eq!([0, u64::MAX].map(|since_ms| count(&fixture, since_ms)), [1, 2]);
    for (from, to, expected) in [
        ("/data/_temporary/task", "/data/out", 2),
        ("/data/g", "/data/_temporary/g", 1),
        ("/data/out", "/data/.spark-staging-1", 0),
    ] {
        let (intent, _) = fixture.begun(rename(from, to, false));
        fixture.finish(intent, Ok(()));
        assert_eq!(count(&fixture, 0), expected, "{from}");
        fixture.restart();
        assert_eq!(count(&fixture, 0), expected, "{from}");
    }
}

#[test]
fn change_before_the_intent_cancels_the_attempt() {
    for (mut fixture, change) in changes() {
        assert!(fixture.done(change.clone()).contains(&Effect::OrphanedUpload(ATTEMPT)), "{change:?}");
        assert_eq!(fixture.refused(intend(ATTEMPT)), Status::Aborted);
        assert_eq!(fixture.refused(attempt(key(1), 1)), Status::Unavailable);
    }
}

#[test]
fn change_after_the_intent_waits_for_its_outcome() {
    for (mut fixture, change) in changes() {
        fixture.done(intend(ATTEMPT));
        assert_eq!(fixture.refused(change.clone()), Status::Unavailable, "{change:?}");
        fixture.done(Change::PublishDone { file: ATTEMPT, token: b"v1".to_vec() });
        assert_eq!((fixture.seen(PATH), fixture.state.backlog().files()), (Seen::None, 0));
        assert_eq!(
            fixture.state.pending.replaced_token(&path(PATH)),
            fixture.state.files.by_key(OTHER).map(|_| &b"v1"[..])
        );
        fixture.done(change);
    }
}

#[test]
fn intent_of_a_dead_worker_is_settled_before_the_next_attempt() {
    let mut fixture = staging();
    fixture.done(intend(ATTEMPT));
    fixture.done(register(1, 2));
    assert_eq!(fixture.refused(intend(ATTEMPT)), Status::Aborted);
    assert_eq!(fixture.refused(attempt(key(1), 2)), Status::Unavailable);
    fixture.done(Change::PublishFailed { file: ATTEMPT });
    assert!(!fixture.state.copies().is_lost(fixture.state.files.by_key(FILE).unwrap()));
    fixture.done(attempt(key(1), 2));
}

#[test]
fn file_is_not_acknowledged_without_its_second_copy() {
    let mut fixture = Fixture::new();
    fixture.done(register(2, 1));
    let create = create(FILE, PATH, WriteType::AsyncThrough);
    let ring = fixture.state.workers.ring();
    let replica = ring.members[ring.replica(create.place, 0).unwrap().member].worker;
    fixture.done(Change::Create(create));
    fixture.done(register(replica.0, 2));
    assert_eq!(
        fixture.refused(Change::Complete { file: FILE, length: 5, attributes: None, after: None }),
        Status::Aborted
    );
}
