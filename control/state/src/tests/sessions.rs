//! Tests of sessions: retries get the answer to the first attempt.

use super::*;
use crate::clients::sessions::Sessions;

fn caller(client: ClientId, serial: u64) -> Caller {
    Caller { client, serial: Serial(serial) }
}

#[test]
fn a_retry_gets_the_first_answer_and_no_effects() {
    let mut fixture = Fixture::new();
    let first = Change::Create(create(key(1), "/f", WriteType::MustCache));
    let reply = fixture.apply(Some(caller(BOB, 7)), first).unwrap().reply;
    // The proposer of the retry generated another key.
    let retry = Change::Create(create(key(2), "/f", WriteType::MustCache));
    let again = fixture.apply(Some(caller(BOB, 7)), retry.clone()).unwrap();
    assert_eq!(again, Applied { reply, effects: vec![] });
    assert!(fixture.state.files.by_key(key(2)).is_none());
    assert_eq!(fixture.apply(Some(caller(ALICE, 1_007)), retry).unwrap_err().status, Status::FileBusy);
}

#[test]
fn refusals_are_recorded_unless_they_invite_a_retry() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/f");
    let change = || Change::Create(create(key(2), "/f", WriteType::MustCache));
    let refused = fixture.apply(Some(caller(BOB, 1)), change()).unwrap_err();
    let (intent, _) = fixture.begun(delete("/f", false));
    let waiting = fixture.apply(Some(caller(BOB, 2)), change()).unwrap_err();
    assert_eq!((refused.status, waiting.status), (Status::AlreadyExists, Status::Unavailable));
    fixture.finish(intent, Ok(()));
    assert_eq!(fixture.apply(Some(caller(BOB, 1)), change()), Err(refused), "the recorded answer");
    assert!(fixture.apply(Some(caller(BOB, 2)), change()).is_ok(), "executed again");
}

#[test]
fn the_result_of_an_intent_replaces_the_recorded_answer() {
    let mut fixture = Fixture::new();
    let ask =
        |fixture: &mut Fixture| fixture.apply(Some(caller(BOB, 1)), delete("/f", false)).map(|applied| applied.reply);
    let Ok(Reply::Intent(intent)) = ask(&mut fixture) else { panic!("an intent begins") };
    assert_eq!(ask(&mut fixture), Ok(Reply::Intent(intent)), "still in progress");
    let not_found = Failure::new(Status::NotFound, "there is no /f, so nothing was deleted");
    fixture.finish(intent, Err(not_found.clone()));
    assert_eq!(ask(&mut fixture), Err(not_found));
    assert_eq!(fixture.state.intents.iter().count(), 0);

    let Ok(applied) = fixture.apply(Some(caller(BOB, 2)), delete("/g", false)) else { panic!("an intent begins") };
    let Reply::Intent(intent) = applied.reply else { panic!("{applied:?}") };
    fixture.finish(intent, Ok(()));
    assert_eq!(fixture.state.sessions.answer(caller(BOB, 2)), Ok(Some(&Ok(Reply::Done))));

    let Ok(applied) = fixture.apply(Some(caller(BOB, 3)), delete("/h", false)) else { panic!("an intent begins") };
    let Reply::Intent(intent) = applied.reply else { panic!("{applied:?}") };
    fixture.finish(intent, Err(Failure::new(Status::Unavailable, "the under-store does not answer now")));
    assert_eq!(fixture.state.sessions.answer(caller(BOB, 3)), Ok(None), "a retry is executed again");
}

#[test]
fn answers_per_client_are_limited() {
    let mut sessions = Sessions::default();
    let count = ANSWERS_PER_CLIENT_MAX as u64;
    for serial in 1..=count {
        sessions.record(caller(ALICE, serial), Ok(Reply::Done));
    }
    assert!(sessions.answer(caller(ALICE, 1)).unwrap().is_some(), "at the limit");
    sessions.record(caller(ALICE, count + 1), Ok(Reply::Done));
    sessions.validate();
    assert_eq!(sessions.answer(caller(ALICE, 1)).unwrap_err().status, Status::TimedOut, "above the limit");
    assert!(sessions.answer(caller(ALICE, 2)).unwrap().is_some());
    assert!(sessions.answer(caller(BOB, 1)).unwrap().is_none());
}

fn numbered(number: u64) -> ClientId {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    ClientId(bytes)
}

#[test]
fn the_least_recently_active_client_is_dropped_first() {
    let mut sessions = Sessions::default();
    for number in 0..CLIENTS_MAX as u64 {
        sessions.record(caller(numbered(number), 1), Ok(Reply::Done));
    }
    sessions.record(caller(numbered(0), 2), Ok(Reply::Done));
    sessions.record(caller(ALICE, 1), Ok(Reply::Done));
    sessions.validate();
    let is_known = |number| sessions.answer(caller(numbered(number), 1)).unwrap().is_some();
    assert!(is_known(0) && !is_known(1) && is_known(2));
}

#[test]
fn total_answers_are_limited() {
    let mut sessions = Sessions::default();
    let clients = (ANSWERS_MAX / ANSWERS_PER_CLIENT_MAX) as u64;
    let last = caller(numbered(0), ANSWERS_PER_CLIENT_MAX as u64);
    for number in 0..clients {
        for serial in 1..=ANSWERS_PER_CLIENT_MAX as u64 {
            sessions.record(caller(numbered(number), serial), Ok(Reply::Done));
        }
    }
    assert!(sessions.answer(last).unwrap().is_some(), "at the limit");
    sessions.record(caller(ALICE, 1), Ok(Reply::Done));
    sessions.validate();
    assert!(sessions.answer(last).unwrap().is_none(), "above the limit the least recently active client is dropped");
    assert!(sessions.answer(caller(numbered(1), 1)).unwrap().is_some());
}
