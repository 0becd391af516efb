//! Files being written: writer leases, visibility, capabilities and retries.

use crate::client::{Client, status};
use crate::rig::{Rig, eventually, register, store_path};
use citius_understore::{Condition, FileId, StagedRecord, VersionToken};
use citius_wire::{
    Access, Claims, ClientId, Created, Failure, FileKey, Incarnation, Operation, Origin, Outcome, Persistence, Status,
    WorkerId, WriteType,
};
use std::fs;

/// Acts as the worker of a write: stages the content, logs the intent, publishes, and logs the publication.
pub(crate) fn publish(
    rig: &Rig,
    client: &mut Client,
    path: &str,
    created: &Created,
    content: &'static [u8],
) -> Result<FileKey, Failure> {
    let (record, condition) = log_publish_intent(rig, client, path, created, content)?;
    let token = rig.runtime.as_ref().unwrap().block_on(rig.root_store().publish(&record, &condition));
    let token = token.map_err(|error| Failure::new(Status::Conflict, error.to_string()))?;
    match client.one(Operation::PublishDone { file: created.file, token: token.as_bytes().to_vec() })? {
        Outcome::Persisted { file } => Ok(file),
        other => panic!("{other:?}"),
    }
}

/// Stages the content and logs the intent to publish it.
pub(crate) fn log_publish_intent(
    rig: &Rig,
    client: &mut Client,
    path: &str,
    created: &Created,
    content: &'static [u8],
) -> Result<(StagedRecord, Condition), Failure> {
    log_publish_intent_as(Incarnation(1), rig, client, path, created, content)
}

pub(crate) fn log_publish_intent_as(
    incarnation: Incarnation,
    rig: &Rig,
    client: &mut Client,
    path: &str,
    created: &Created,
    content: &'static [u8],
) -> Result<(StagedRecord, Condition), Failure> {
    let record = rig.runtime.as_ref().unwrap().block_on(async {
        let store = rig.root_store();
        let mut staged = store.stage(&store_path(path), FileId(created.file.0), None).await.unwrap();
        staged.write(content.into()).await.unwrap();
        staged.seal().await.unwrap()
    });
    let intent = Operation::PublishIntent {
        file: created.file,
        length: content.len() as u64,
        record: record.encode(),
        worker: WorkerId(1),
        incarnation,
        attributes: None,
        staged_attributes: None,
    };
    match client.one(intent)? {
        Outcome::Intent { replaces: None } => Ok((record, Condition::MustNotExist)),
        Outcome::Intent { replaces: Some(token) } => {
            Ok((record, Condition::Replaces(VersionToken::new(&token).unwrap())))
        }
        other => panic!("{other:?}"),
    }
}

fn writing_rig() -> (Rig, Client) {
    let rig = Rig::new();
    let mut client = rig.client();
    register(&mut client, 1, 1);
    (rig, client)
}

#[test]
fn file_is_invisible_until_published() {
    let (rig, mut client) = writing_rig();
    let created = client.create("/f", WriteType::CacheThrough).unwrap();
    assert!(!client.exists("/f") && client.names("/").is_empty());
    let key = publish(&rig, &mut client, "/f", &created, b"content").unwrap();
    let info = client.stat("/f").unwrap();
    assert_eq!((info.version, info.length, info.persistence), (key, 7, Persistence::Persisted));
    assert_eq!(fs::read(rig.root().join("f")).unwrap(), b"content");
    assert_eq!(rig.temporary_files(), [""; 0]);
}

#[test]
fn overwrite_keeps_the_old_file_until_the_new_one_is_published() {
    let (rig, mut client) = writing_rig();
    fs::write(rig.root().join("f"), "old").unwrap();
    let old = client.stat("/f").unwrap();
    assert_eq!(status(client.create("/f", WriteType::CacheThrough)), Status::AlreadyExists);
    let created = client.create_as("/f", WriteType::CacheThrough, true, false).unwrap();
    assert_eq!(client.stat("/f").unwrap(), old);
    publish(&rig, &mut client, "/f", &created, b"newer").unwrap();
    assert_eq!(client.stat("/f").unwrap().length, 5);

    // Another program changes the file between create and close: it is not overwritten.
    let created = client.create_as("/f", WriteType::CacheThrough, true, false).unwrap();
    fs::write(rig.root().join("f"), "somebody else's").unwrap();
    let (record, condition) = log_publish_intent(&rig, &mut client, "/f", &created, b"mine").unwrap();
    let conflict = rig.runtime.as_ref().unwrap().block_on(rig.root_store().publish(&record, &condition));
    assert!(matches!(conflict, Err(citius_understore::Error::Conflict { .. })));
    let store = rig.root_store();
    rig.runtime.as_ref().unwrap().block_on(store.settle(&record)).unwrap();
    client.done(Operation::PublishFailed { file: created.file }).unwrap();
    assert_eq!(client.stat("/f").unwrap().length, 15);
    assert_eq!(rig.temporary_files(), [""; 0]);
}

#[test]
fn a_path_has_one_writer_at_a_time() {
    let (rig, mut client) = writing_rig();
    let mut other = rig.client_as(2);
    let created = client.create("/f", WriteType::MustCache).unwrap();
    assert_eq!(status(other.create("/f", WriteType::MustCache)), Status::FileBusy);
    assert_eq!(
        status(other.done(Operation::Complete { file: created.file, length: 1, attributes: None, after: None })),
        Status::PermissionDenied
    );
    assert_eq!(client.renew(citius_wire::Claim::Write(created.file)), citius_wire::Standing::Held);
    client.done(Operation::Abort { file: created.file }).unwrap();
    client.done(Operation::Abort { file: created.file }).unwrap();
    assert_eq!(
        status(client.done(Operation::Complete { file: created.file, length: 1, attributes: None, after: None })),
        Status::Aborted
    );
    other.create("/f", WriteType::MustCache).unwrap();

    // A delete aborts the write.
    fs::write(rig.root().join("g"), "old").unwrap();
    let created = client.create_as("/g", WriteType::MustCache, true, false).unwrap();
    other.delete("/g", false).unwrap();
    let failure =
        client.done(Operation::Complete { file: created.file, length: 1, attributes: None, after: None }).unwrap_err();
    assert!(failure.status == Status::Aborted && failure.message.contains("deleted"), "{failure}");
    assert!(!client.exists("/g"));
}

#[test]
fn create_needs_an_existing_directory_or_parents() {
    let (rig, mut client) = writing_rig();
    assert_eq!(status(client.create("/a/b/f", WriteType::CacheThrough)), Status::NotFound);
    let created = client.create_as("/a/b/f", WriteType::CacheThrough, false, true).unwrap();
    assert!(rig.root().join("a/b").is_dir());
    publish(&rig, &mut client, "/a/b/f", &created, b"x").unwrap();
    assert_eq!(status(client.create("/a/b", WriteType::CacheThrough)), Status::IsADirectory);
    assert_eq!(status(client.create("/a/b/f/g", WriteType::CacheThrough)), Status::NotADirectory);
    assert_eq!(status(client.create("/", WriteType::CacheThrough)), Status::IsADirectory);
    let odd = Operation::Create {
        path: "/odd".into(),
        overwrite: false,
        parents: false,
        write_type: WriteType::Through,
        block_bytes: 4096,
        terms: None,
        claiming: Default::default(),
    };
    assert_eq!(status(client.one(odd)), Status::InvalidArgument);
}

#[test]
fn create_fails_without_workers() {
    let rig = Rig::new();
    let failure = rig.client().create("/f", WriteType::CacheThrough).unwrap_err();
    assert!(failure.status == Status::Unavailable && failure.message.contains("citius worker"), "{failure}");
}

/// The capabilities that a master signs pass the check of the workers.
#[test]
fn capabilities_have_all_that_a_worker_checks() {
    let rig = Rig::new();
    let mut client = rig.client();
    let keys = register(&mut client, 1, 1).view.keys;
    fs::create_dir(rig.root().join("d")).unwrap();
    fs::write(rig.root().join("d/f"), "12345").unwrap();
    let opened = client.open("/d/f").unwrap();
    let claims = Claims::check(&opened.capability, &keys, opened.expires_ms - 1).unwrap();
    assert_eq!((claims.path.as_str(), claims.length, claims.access), ("d/f", 5, Access::Read));
    assert_eq!((claims.file, claims.place, claims.user.as_str()), (opened.info.version, opened.place, "owner"));
    let Origin::UnderStore { token, .. } = claims.origin else { panic!("{:?}", claims.origin) };
    assert_eq!(FileKey::of_version(claims.mount, "d/f", &token), claims.file);
    let expired = Claims::check(&opened.capability, &keys, opened.expires_ms).unwrap_err();
    assert_eq!(expired.status, Status::CapabilityExpired);
    assert_eq!(status(client.open("/d")), Status::IsADirectory);
    assert_eq!(status(client.open("/nothing")), Status::NotFound);

    let created = client.create("/d/new", WriteType::Through).unwrap();
    let claims = Claims::check(&created.capability, &keys, 0).unwrap();
    assert_eq!((claims.access, claims.path.as_str(), claims.file), (Access::Write, "d/new", created.file));
    assert_eq!(claims.origin, Origin::Writer { write_type: WriteType::Through, epoch: created.epoch });
    // A write capability must last much longer than a read capability, which expires after an hour and is renewed.
    // Regression: writes that took longer than an hour used to fail.
    assert!(claims.expires_ms > opened.expires_ms + 24 * 3_600_000);
}

/// A retry with the same serials returns the results of the first attempt, also after a restart of the master.
#[test]
fn retry_returns_the_recorded_results() {
    let (mut rig, mut client) = writing_rig();
    fs::write(rig.root().join("x"), "").unwrap();
    fs::create_dir(rig.root().join("e")).unwrap();
    let operations = vec![
        Operation::Create {
            path: "/e/f".into(),
            overwrite: false,
            parents: false,
            write_type: WriteType::MustCache,
            block_bytes: 0,
            terms: None,
            claiming: Default::default(),
        },
        Operation::Mkdir { path: "/d".into(), parents: false, attributes: None },
        Operation::Delete { path: "/x".into(), recursive: false },
        Operation::MountAdd {
            path: "/m".into(),
            uri: "memory://retry".into(),
            options: vec![],
            read_only: false,
            sync_interval_ms: None,
            permissions: None,
        },
    ];
    let first = client.batch_at(100, operations.clone());
    let file = |results: &[Result<Outcome, Failure>]| match &results[0] {
        Ok(Outcome::Created(created)) => created.file,
        other => panic!("{other:?}"),
    };
    for i in 0..3 {
        let again = client.batch_at(100, operations.clone());
        assert!(again.iter().all(Result::is_ok), "{again:?}");
        assert_eq!(file(&again), file(&first));
        if i == 0 {
            rig.restart();
            client = rig.client();
        }
    }
    let with_new_serials = client.batch_at(200, operations);
    let statuses: Vec<_> = with_new_serials.into_iter().map(status).collect();
    assert_eq!(statuses, [Status::FileBusy, Status::AlreadyExists, Status::NotFound, Status::AlreadyExists]);
}

#[test]
fn write_is_aborted_when_its_lease_expires() {
    let mut rig = Rig::new();
    rig.stop();
    rig.start(|config| config.lease_ms = 200);
    let mut client = rig.client();
    register(&mut client, 1, 1);
    let created = client.create("/f", WriteType::MustCache).unwrap();
    assert_eq!(created.lease_ms, 200);
    // Detect the end of the lease by letting another client create the file. Polling with renewals would keep extending
    // the lease.
    let mut other = rig.client_as(2);
    eventually("the lease ends", || other.create("/f", WriteType::MustCache).is_ok());
    let failure =
        client.done(Operation::Complete { file: created.file, length: 1, attributes: None, after: None }).unwrap_err();
    assert!(failure.status == Status::Aborted && failure.message.contains("lease"), "{failure}");
}

/// Memory-only files are lost with their worker. They stay listed as lost, and can be deleted or overwritten.
#[test]
fn memory_only_files_of_a_gone_worker_are_lost() {
    let (_rig, mut client) = writing_rig();
    client.memory_file("/a", 5);
    client.memory_file("/b", 5);
    client.memory_file("/empty", 0);
    register(&mut client, 1, 2);
    assert_eq!(client.stat("/a").unwrap().persistence, Persistence::Lost);
    assert_eq!(client.stat("/empty").unwrap().persistence, Persistence::MemoryOnly, "there was nothing to lose");
    assert_eq!(status(client.open("/a")), Status::DataLost);
    assert_eq!(client.list("/").unwrap()[0].persistence, Persistence::Lost);
    client.delete("/a", false).unwrap();
    let created = client.create_as("/b", WriteType::MustCache, true, false).unwrap();
    client.done(Operation::Complete { file: created.file, length: 6, attributes: None, after: None }).unwrap();
    assert_eq!(client.stat("/b").unwrap().persistence, Persistence::MemoryOnly);
}

/// Regression test: a FUSE server was killed during a create, and the create finished only after the next server had
/// aborted the dead one's writes. The path then stayed busy for a minute.
#[test]
fn a_late_create_of_a_dead_client_does_not_keep_its_path() {
    let rig = Rig::new();
    let mut dead = rig.client_as(8);
    let mut next = rig.client_as(9);
    register(&mut next, 1, 1);
    next.done(Operation::AbortWrites(ClientId([8; 16]))).unwrap();
    dead.create("/f", WriteType::Through).unwrap();
    next.create("/f", WriteType::Through).unwrap();
}
