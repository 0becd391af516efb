//! The claims of a client's session, and creates that are answered before they are logged.

use crate::client::{Client, status};
use crate::rig::{Rig, eventually, heartbeat, register};
use citius_wire::{
    Claim, Claiming, ClientId, Failure, FileKey, Heartbeat, Lock, LockChange, LockedFile, Operation, Outcome, Standing,
    Status, WriteLeaseId, WriteLeaseRequest, WriteLeaseStep, WriteType,
};

fn rig_with_worker() -> (Rig, Client) {
    let rig = Rig::new();
    let mut client = rig.client();
    register(&mut client, 1, 1);
    (rig, client)
}

fn provisional(path: &str) -> Operation {
    Operation::Create {
        path: path.into(),
        overwrite: false,
        parents: false,
        write_type: WriteType::MustCache,
        block_bytes: 0,
        terms: None,
        claiming: Claiming::Provisional,
    }
}

fn key_of(result: Result<Outcome, Failure>) -> FileKey {
    match result.unwrap() {
        Outcome::Created(created) => created.file,
        other => panic!("{other:?}"),
    }
}

fn close(file: FileKey) -> Operation {
    Operation::Complete { file, length: 0, attributes: None, after: None }
}

#[test]
fn a_poll_renews_only_the_claims_that_it_names() {
    let rig = Rig::with(|config| config.lease_ms = 3_000);
    let (mut client, mut other) = (rig.client(), rig.client_as(2));
    register(&mut client, 1, 1);
    let [kept, forgotten] = ["/kept", "/forgotten"].map(|path| client.create(path, WriteType::MustCache).unwrap().file);
    eventually("the forgotten write ends", || {
        assert_eq!(client.renew(Claim::Write(kept)), Standing::Held);
        assert_ne!(other.renew(Claim::Write(forgotten)), Standing::Held);
        other.create("/forgotten", WriteType::MustCache).is_ok()
    });
    assert!(
        matches!(client.renew(Claim::Write(forgotten)), Standing::Ended(failure) if failure.message.contains("lease"))
    );
    client.done(close(kept)).unwrap();
}

#[test]
fn logged_claims_outlast_the_leader_and_one_poll_brings_a_recall() {
    let (mut rig, mut client) = rig_with_worker();
    let holder = ClientId([9; 16]);
    let id = WriteLeaseId { holder, number: 1 };
    let lease = |step| Operation::WriteLease(Box::new(WriteLeaseRequest { id, step }));
    let lock = Lock { owner: 1, first: 0, last: 0, pid: 1, is_exclusive: true, is_flock: true };
    let file = LockedFile { holder, number: 7, path: "/locked".into() };
    client.mkdir("/d", false).unwrap();
    client.done(lease(WriteLeaseStep::Take("/d".into()))).unwrap();
    client.done(Operation::SetLocks(Box::new(LockChange { file, locks: vec![lock], is_held: false }))).unwrap();
    let write = client.create("/f", WriteType::MustCache).unwrap().file;
    rig.restart();

    let (mut client, mut other) = (rig.client(), rig.client_as(2));
    for claim in [Claim::Trees(id), Claim::Locks(holder, 7), Claim::Write(write)] {
        assert_eq!(client.renew(claim), Standing::Held);
    }
    assert!(matches!(client.renew(Claim::Locks(holder, 8)), Standing::Ended(_)));
    std::thread::scope(|scope| {
        scope.spawn(|| other.mkdir("/d/e", false).unwrap());
        eventually("the lease is recalled", || client.renew(Claim::Trees(id)) == Standing::Recalled);
        client.done(lease(WriteLeaseStep::Return)).unwrap();
    });
    assert!(matches!(client.renew(Claim::Trees(id)), Standing::Ended(_)));
}

#[test]
fn a_provisional_create_takes_its_name_like_any_other() {
    let (rig, mut client) = rig_with_worker();
    let mut other = rig.client_as(2);
    client.mkdir("/d", false).unwrap();
    let [contested, deleted, parent] = ["/f", "/d/f", "/g"].map(|path| key_of(client.one(provisional(path))));
    assert_eq!(client.renew(Claim::Write(contested)), Standing::Held);
    let reply = other.ask(&Heartbeat { dirty: vec![contested], ..heartbeat(1, 1) }).unwrap();
    assert!(reply.tasks.is_empty(), "a worker keeps its blocks: {:?}", reply.tasks);

    assert_eq!(status(other.one(provisional("/f"))), Status::FileBusy);
    assert_eq!(status(other.mkdir("/g/below", true)), Status::NotADirectory);
    other.delete("/d", true).unwrap();
    assert!(client.done(close(deleted)).unwrap_err().message.contains("deleted"));
    [contested, parent].into_iter().for_each(|file| client.done(close(file)).unwrap());
}

#[test]
fn the_retry_of_a_provisional_create_gets_the_same_write() {
    let (_rig, mut client) = rig_with_worker();
    let [first, second] = [(); 2].map(|()| key_of(client.batch_at(5, vec![provisional("/f")]).remove(0)));
    assert_eq!(first, second);
}

/// The leader logs a provisional create by itself within a second, so a few may survive.
#[test]
fn a_provisional_create_is_lost_with_the_leader_or_the_ring_unless_it_was_confirmed() {
    let (mut rig, mut client) = rig_with_worker();
    let mut attempt = 0;
    for loses_leader in [false, true] {
        eventually("a create is lost", || {
            attempt += 1;
            let paths = ["confirmed", "lost"].map(|name| format!("/{name}-{attempt}"));
            let [confirmed, file] = paths.each_ref().map(|path| key_of(client.one(provisional(path))));
            assert_eq!(status(client.one(Operation::PersistedKey { file: confirmed })), Status::FileBusy);
            if loses_leader {
                rig.crash();
                rig.start(|_| {});
                client = rig.client();
            } else {
                register(&mut client, 1 + attempt, 1);
            }
            client.done(close(confirmed)).unwrap();
            let Err(failure) = client.done(close(file)) else { return false };
            assert_eq!(failure.status, Status::Aborted);
            client.create(&paths[1], WriteType::MustCache).is_ok()
        });
    }
}
