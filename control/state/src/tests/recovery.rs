//! Tests that a state restored from a backup abandons its operations in progress, keeps its files, and reuses no id.

use super::jobs::{submit, task, ttl};
use super::*;
use citius_wire::{JobId, JobKind, JobState, TtlAction};

const NOW_MS: u64 = 1_800_000_000_000;
const PENDING: FileKey = FileKey([0xf1; 16]);

fn recover(fixture: &mut Fixture, now_ms: u64) -> Abandoned {
    let abandoned = fixture.state.recover(vec![(1, "old:7700".to_owned())], fixture.now_ms, now_ms);
    fixture.state = State::restore(&mut snapshot_of(&fixture.state).as_slice()).unwrap();
    fixture.state.validate();
    fixture.now_ms = now_ms;
    abandoned
}

fn add_pending(fixture: &mut Fixture, file: FileKey, path: &str) {
    fixture.done(Change::Create(create(file, path, WriteType::AsyncThrough)));
    fixture.done(Change::Complete { file, length: 5, attributes: None, after: None });
}

#[test]
fn work_in_progress_ends_and_is_reported() {
    let mut fixture = Fixture::new();
    add_pending(&mut fixture, PENDING, "/pending");
    fixture.done(Change::PersistBegin { file: PENDING, attempt: key(1), publisher: publisher(1, 1) });
    fixture.done(Change::Create(create(key(2), "/open", WriteType::AsyncThrough)));
    fixture.done(Change::Create(create(key(3), "/publishing", WriteType::Through)));
    fixture.done(intend(key(3)));
    fixture.done(ttl("/expired", 0, TtlAction::Delete));
    fixture.done(JobChange::Expire.into());
    fixture.done(ttl("/later", 1000, TtlAction::Delete));
    fixture.done(ttl("/cached", 1000, TtlAction::Free));
    fixture.done(submit(JobKind::Move, "/source"));
    let executor = fixture.claim(task(2, 0));
    fixture.begun(rename("/data/from", "/data/to", false));

    let abandoned = recover(&mut fixture, NOW_MS);
    assert_eq!(abandoned.writes, [path("/open"), path("/publishing")]);
    assert_eq!(abandoned.changes, ["/data/from", "/data/to"]);
    assert_eq!(abandoned.jobs, [JobId(1), JobId(2)]);
    assert_eq!(abandoned.ttls.iter().map(|ttl| &*ttl.path).collect::<Vec<_>>(), ["/expired", "/later"]);
    let state = &fixture.state;
    assert_eq!(
        (state.files.being_written().count(), state.intents.iter().count(), state.jobs.active().count()),
        (0, 0, 0)
    );
    assert_eq!(state.jobs.get(JobId(2)).unwrap().state(), JobState::Cancelled);
    assert_eq!(state.ttls(None).map(|ttl| ttl.path).collect::<Vec<_>>(), ["/cached"]);
    assert!(state.can_persist(state.files.by_key(PENDING).unwrap()));
    assert_eq!(fixture.by(executor, delete("/source", false)).unwrap_err().status, Status::Aborted);
}

#[test]
fn ids_are_not_reused_even_if_one_state_is_recovered_twice() {
    let ids = |recovered_ms: Option<u64>| {
        let mut fixture = Fixture::new();
        drop(recovered_ms.map(|now_ms| recover(&mut fixture, now_ms)));
        for change in [mount_add("/new"), register(2, 1), submit(JobKind::Move, "/source")] {
            fixture.done(change);
        }
        let state = fixture.state;
        let mount = state.mounts.iter().last().unwrap().id.0.into();
        ([mount, state.workers.ring().epoch.0, state.jobs.totals().submitted, state.view_version()], state)
    };
    let all = [None, Some(0), Some(NOW_MS), Some(NOW_MS + 60_000)].map(ids);
    for pair in all.windows(2) {
        let (earlier, old) = &pair[0];
        let (later, new) = &pair[1];
        assert!(earlier.iter().zip(later).all(|(earlier, later)| earlier + 50 < *later), "{earlier:?} {later:?}");
        assert!(old.is_superseded_by(new.view_version()) && !new.is_superseded_by(old.view_version()));
        let key_of = |state: &State| FileKey(state.identity.key_prefix().repeat(4).try_into().unwrap());
        assert!(!old.identity.is_own_key(key_of(new)), "an old master would delete this file");
        assert!(new.identity.is_own_key(key_of(new)) && new.identity.is_own_key(key_of(&all[0].1)));
    }
}

#[test]
fn only_an_old_file_that_no_worker_has_is_forgotten() {
    let mut fixture = Fixture::new();
    add_pending(&mut fixture, PENDING, "/old");
    recover(&mut fixture, NOW_MS);
    let new = FileKey(fixture.state.identity.key_prefix().repeat(4).try_into().unwrap());
    add_pending(&mut fixture, new, "/new");
    assert_eq!(fixture.refused(Change::ForgetOutdated { file: PENDING }), Status::Unavailable);
    for (file, attempt) in [(PENDING, key(1)), (new, key(2))] {
        fixture.done(Change::PersistBegin { file, attempt, publisher: publisher(1, 1) });
        fixture.done(Change::PersistFailed { attempt, is_lost: true });
    }
    assert_eq!(fixture.refused(Change::ForgetOutdated { file: new }), Status::Unavailable);
    assert_eq!(fixture.done(Change::ForgetOutdated { file: PENDING }), [], "copies stay until the end of the recovery");
    assert_eq!((fixture.seen("/old"), fixture.seen("/new")), (Seen::None, Seen::File(new)));

    assert!(fixture.state.identity.is_recovering());
    fixture.done(Change::FinishRecovery);
    assert!(!fixture.state.identity.is_recovering());
}
