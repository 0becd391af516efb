//! Tests the ordering of changes: races between write types, what readers see meanwhile, and that `_SUCCESS` is
//! persisted after its data.

use crate::client::{Client, status};
use crate::rig::{Rig, TOKEN, eventually, mount_bucket, register, with_buckets};
use crate::writes::{log_publish_intent, publish};
use citius_control::{FaultHook, FaultPoint};
use citius_testbed::Bucket;
use citius_wire::{
    AccessOperation, Attributes, ClientId, Failure, FileKey, Incarnation, NameChange, Operation, Outcome, PersistJob,
    PersistReport, Status, User, UserRole, WorkerId, WriteType,
};
use std::collections::VecDeque;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

/// How long a change is paused before it is logged, unless the competing operation ends first. No test result depends
/// on this value.
const HOLD_TIMEOUT: Duration = Duration::from_millis(500);

/// A sender that signals that a change is paused, and a receiver that waits for its release.
type Hold = (mpsc::Sender<()>, mpsc::Receiver<()>);

/// A test master that can pause a change after it has checked the under-store and before it is logged.
struct Race {
    rig: Rig,
    /// How to pause each of the next changes, in order. `None` lets a change pass.
    holds: Arc<Mutex<VecDeque<Option<Hold>>>>,
}

impl Race {
    fn new() -> Self {
        let holds = Arc::new(Mutex::new(VecDeque::<Option<Hold>>::new()));
        let armed = Arc::clone(&holds);
        let hook = FaultHook::new(move |point| {
            let hold = armed.lock().unwrap().pop_front_if(|_| point == FaultPoint::ChangesPrepared).flatten();
            if let Some((held, released)) = hold {
                held.send(()).unwrap();
                let _ = tokio::task::block_in_place(|| released.recv_timeout(HOLD_TIMEOUT));
            }
            false
        });
        let rig = Rig::with(|config| {
            with_buckets(config);
            config.fault = Some(hook);
        });
        register(&mut rig.client(), 1, 1);
        Self { rig, holds }
    }

    /// Runs `rival` while `operation` is paused just before being logged. Returns whether each succeeded.
    fn run(&self, operation: Operation, rival: impl FnOnce() -> bool) -> (bool, bool) {
        let mut client = self.rig.client_as(2);
        self.run_with(move || client.one(operation).is_ok(), rival)
    }

    /// Like `run`, for a function whose first change is paused.
    fn run_with(&self, paused: impl FnOnce() -> bool + Send + 'static, rival: impl FnOnce() -> bool) -> (bool, bool) {
        let (held, is_held) = mpsc::channel();
        let (release, released) = mpsc::channel();
        self.holds.lock().unwrap().push_back(Some((held, released)));
        let held = std::thread::spawn(paused);
        is_held.recv_timeout(Duration::from_secs(60)).unwrap();
        let has_rival_won = rival();
        drop(release);
        (held.join().unwrap(), has_rival_won)
    }
}

fn create(path: &str, write_type: WriteType) -> Operation {
    Operation::Create {
        path: path.into(),
        overwrite: false,
        parents: true,
        write_type,
        block_bytes: 0,
        terms: None,
        claiming: Default::default(),
    }
}

fn create_through(path: &str) -> Operation {
    create(path, WriteType::Through)
}

fn rename(from: &str, to: &str) -> Operation {
    Operation::Rename { from: from.into(), to: to.into(), overwrite: false }
}

/// Regression test: one client could create and persist a file between the under-store `stat` and the log entry of
/// another client's exclusive create.
#[test]
fn exclusive_create_has_one_winner_whatever_the_write_types() {
    let race = Race::new();
    let mut client = race.rig.client();
    client.memory_file("/temporary", 0);
    for (name, operation) in [("a", create("/a", WriteType::AsyncThrough)), ("b", rename("/temporary", "/b"))] {
        let created = client.create(&format!("/{name}"), WriteType::CacheThrough).unwrap();
        let (record, condition) = log_publish_intent(&race.rig, &mut client, name, &created, b"first").unwrap();
        let winners = race.run(operation, || {
            let store = race.rig.root_store();
            let token = race.rig.runtime.as_ref().unwrap().block_on(store.publish(&record, &condition)).unwrap();
            client.one(Operation::PublishDone { file: created.file, token: token.as_bytes().to_vec() }).is_ok()
        });
        assert_eq!(winners, (false, true), "{name}");
    }
}

#[test]
fn no_directory_is_made_at_the_path_of_an_unpersisted_file() {
    let race = Race::new();
    let mut client = race.rig.client();
    let mkdir = Operation::Mkdir { path: "/b/d".into(), parents: true, attributes: None };
    for (name, below) in [("a", create_through("/a/f")), ("b", mkdir)] {
        let winners = race.run(create(&format!("/{name}"), WriteType::AsyncThrough), || client.one(below).is_ok());
        assert_eq!(winners, (true, false), "{name}");
    }
    client.memory_file("/c", 0);
    for below in [create("/a/f", WriteType::Through), create_through("/c/d/f")] {
        assert_eq!(status(client.one(below)), Status::NotADirectory);
    }
    let results = client.batch(vec![create("/e", WriteType::MustCache), create("/e/f", WriteType::MustCache)]);
    assert!(results[0].is_ok() && results[1].is_err());
    assert!(["a", "b", "c", "e"].iter().all(|name| !race.rig.root().join(name).exists()));
}

/// Regression test: a FUSE server was killed during a create, and its replacement repeated the create. The replacement
/// got the path lock before the first create was aborted, so an ordinary user's `cp` failed with `EEXIST`.
#[test]
fn a_create_that_waits_for_that_of_a_dead_client_gets_the_path() {
    let race = Race::new();
    let add_user = AccessOperation::AddUser(User::new("pod", UserRole::Writer));
    let attributes = Box::new(Attributes { mode: Some(0o777), ..Attributes::default() });
    race.rig.client().done(Operation::Access(Box::new(add_user))).unwrap();
    race.rig.client().done(Operation::SetAttributes { path: "/".into(), attributes }).unwrap();
    let [mut dead, mut successor] =
        [2, 3].map(|id| Client::connect_for("pod", race.rig.master().rpc_address(), &TOKEN, id));
    let winners = race.run_with(
        move || dead.one(create_through("/f")).is_ok(),
        || {
            successor.done(Operation::AbortWrites(ClientId([2; 16]))).unwrap();
            successor.one(create_through("/f")).is_ok()
        },
    );
    assert_eq!(winners, (true, true));
}

/// Regression test: a new file takes over the deferred delete of the object at its path. A create that had been checked
/// just before that file's close knew of neither, so the deleted object stayed, and a rotated log had its lines twice.
#[test]
fn a_deleted_object_does_not_survive_a_race_of_two_new_files() {
    fn close(client: &mut Client, file: FileKey) -> bool {
        client.done(Operation::Complete { file, length: 0, attributes: None, after: None }).is_ok()
    }
    let race = Race::new();
    let [mut first, mut second] = [1, 2].map(|id| race.rig.client_as(id));
    let bucket = Bucket::default();
    bucket.put_object("log", "old");
    mount_bucket(&mut first, "rotated", &bucket);
    let delete = NameChange::Delete("/b/log".into()).with(WriteType::AsyncThrough);
    first.done(delete.clone()).unwrap();
    let file = first.create("/b/log", WriteType::AsyncThrough).unwrap().file;
    let overwrite = move || {
        let created = second.create_as("/b/log", WriteType::AsyncThrough, true, false);
        created.is_ok_and(|created| close(&mut second, created.file))
    };
    let (_, is_closed) = race.run_with(overwrite, || close(&mut first, file));
    assert!(is_closed);
    first.done(delete).unwrap();
    eventually("the object is deleted", || bucket.object("log").is_none());
}

/// Regression test: an exchange swaps two paths through a temporary name, which it must lock. A background upload of
/// the file under that name used to make the exchange stop halfway. This test uses a delete, which needs the same lock
/// as an upload.
#[test]
fn an_exchange_locks_the_name_that_it_sets_aside() {
    let race = Race::new();
    ["a", "b"].iter().for_each(|name| fs::write(race.rig.root().join(name), name).unwrap());
    // Lets the exchange itself and its first two renames pass, so that the last rename is held.
    race.holds.lock().unwrap().extend([None, None, None]);
    let winners = race.run(Operation::Exchange("/a".into(), "/b".into()), || {
        let mut names =
            fs::read_dir(race.rig.root()).unwrap().flat_map(|entry| entry.unwrap().file_name().into_string());
        let aside = names.find(|name| name.contains("exchange")).unwrap();
        race.rig.client().delete(&format!("/{aside}"), false).is_ok()
    });
    assert_eq!(winners, (true, false));
}

/// Regression test for a deadlock: an exchange of two paths kept its locks while it waited for a file to be published,
/// and publishing needed one of those locks.
#[test]
fn an_exchange_gives_way_to_a_publication_at_its_second_path() {
    let (rig, mut client) = rig_with_worker();
    ["a", "b"].iter().for_each(|name| fs::write(rig.root().join(name), name).unwrap());
    let created = client.create_as("/b", WriteType::Through, true, false).unwrap();
    let (record, condition) = log_publish_intent(&rig, &mut client, "/b", &created, b"new").unwrap();
    let exchange = || rig.client_as(2).batch_at(500, vec![Operation::Exchange("/a".into(), "/b".into())]).remove(0);
    assert_eq!(status(exchange()), Status::Unavailable);
    assert_eq!(fs::read(rig.root().join("a")).unwrap(), b"a");

    let token = rig.runtime.as_ref().unwrap().block_on(rig.root_store().publish(&record, &condition)).unwrap();
    client.one(Operation::PublishDone { file: created.file, token: token.as_bytes().to_vec() }).unwrap();
    exchange().unwrap();
    assert_eq!(["a", "b"].map(|name| fs::read_to_string(rig.root().join(name)).unwrap()), ["new", "a"]);
}

/// A client batches unrelated operations, so one that waits for a path lock must not hold up the rest.
#[test]
fn a_batch_that_waits_for_one_path_changes_the_others() {
    let (held, is_held) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let hold = Mutex::new(Some((held, released)));
    let hook = FaultHook::new(move |point| {
        let hold = hold.lock().unwrap().take_if(|_| point == FaultPoint::ChangesPrepared);
        if let Some((held, released)) = hold {
            held.send(()).unwrap();
            let _ = tokio::task::block_in_place(|| released.recv());
        }
        false
    });
    let rig = Rig::with(|config| config.fault = Some(hook));
    let mkdir = |name: &str| Operation::Mkdir { path: format!("/{name}"), parents: true, attributes: None };
    let mut first = rig.client_as(2);
    let mut second = rig.client_as(3);
    std::thread::scope(|scope| {
        let _release = release;
        scope.spawn(|| first.one(mkdir("b")).unwrap());
        is_held.recv_timeout(Duration::from_secs(60)).unwrap();
        scope.spawn(|| assert!(second.batch(["a", "b", "c"].map(mkdir).into()).iter().all(Result::is_ok)));
        eventually("the other directories are made", || ["a", "c"].iter().all(|name| rig.root().join(name).exists()));
        assert!(!rig.root().join("b").exists());
    });
}

fn rig_with_worker() -> (Rig, Client) {
    let rig = Rig::new();
    let mut client = rig.client();
    register(&mut client, 1, 1);
    (rig, client)
}

/// Mounts a new folder at `/cached`, whose metadata is cached for ever.
fn mount_cached(client: &mut Client) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    client.mount("/cached", folder.path().to_str().unwrap(), Some(-1)).unwrap();
    folder
}

fn log_intent(client: &mut Client, file: FileKey, length: u64) {
    let worker = WorkerId(1);
    let incarnation = Incarnation(1);
    client
        .one(Operation::PublishIntent {
            file,
            length,
            record: Vec::new(),
            worker,
            incarnation,
            attributes: None,
            staged_attributes: None,
        })
        .unwrap();
}

/// A new file is visible in the under-store before the master has logged its publication, so cached metadata may be
/// stale in between.
#[test]
fn cached_metadata_is_not_used_during_a_publication() {
    let (_rig, mut client) = rig_with_worker();
    let folder = mount_cached(&mut client);
    let file = client.create("/cached/f", WriteType::Through).unwrap().file;
    log_intent(&mut client, file, 3);
    assert!(!client.exists("/cached/f"));
    fs::write(folder.path().join("f"), "new").unwrap();
    assert_eq!(client.stat("/cached/f").unwrap().length, 3);
}

/// Regression test: when a file was persisted, the master forgot the unpersisted version before it updated the metadata
/// cache, so readers could briefly see an older version.
#[test]
fn readers_never_go_back_while_write_types_overwrite_each_other() {
    let (rig, mut client) = rig_with_worker();
    let folder = mount_cached(&mut client);
    let acknowledged = &AtomicU64::new(0);
    let is_done = &AtomicBool::new(false);
    let mut reader = rig.client_as(2);
    std::thread::scope(|scope| {
        let reading = scope.spawn(move || {
            let deadline = std::time::Instant::now() + Duration::from_secs(120);
            while !is_done.load(Ordering::SeqCst) && std::time::Instant::now() < deadline {
                let least = acknowledged.load(Ordering::SeqCst);
                for seen in reader.batch(vec![Operation::Stat { path: "/cached/f".into() }; 32]) {
                    let length = if let Ok(Outcome::Info(info)) = seen { info.length } else { 0 };
                    assert!(length >= least, "version {length} after version {least}");
                }
            }
        });
        // Each version is one byte longer than the last, so the length identifies it.
        for length in (1..=200).take_while(|_| !reading.is_finished()) {
            let write_type = [WriteType::CacheThrough, WriteType::AsyncThrough][length % 2];
            let created = client.create_as("/cached/f", write_type, true, false).unwrap();
            if write_type == WriteType::AsyncThrough {
                client
                    .done(Operation::Complete {
                        file: created.file,
                        length: length as u64,
                        attributes: None,
                        after: None,
                    })
                    .unwrap();
            } else {
                log_intent(&mut client, created.file, length as u64);
                fs::write(folder.path().join("f"), vec![0; length]).unwrap();
                client.one(Operation::PublishDone { file: created.file, token: vec![length as u8] }).unwrap();
            }
            acknowledged.store(length as u64, Ordering::SeqCst);
        }
        is_done.store(true, Ordering::SeqCst);
    });
}

fn close_pending(client: &mut Client, path: &str) {
    // The pause gives each file its own millisecond, because files are ordered by the time of their close.
    std::thread::sleep(Duration::from_millis(3));
    let file = client.create_as(path, WriteType::AsyncThrough, false, true).unwrap().file;
    client.done(Operation::Complete { file, length: 0, attributes: None, after: None }).unwrap();
}

/// Acts as a worker that reports no running uploads. Returns the persist jobs that the master assigns, sorted by path.
fn orders(client: &mut Client, failed: Vec<(FileKey, Failure)>) -> Vec<PersistJob> {
    let report = PersistReport { worker: WorkerId(1), incarnation: Incarnation(1), running: Vec::new(), failed };
    let Ok(Outcome::PersistOrders(mut orders)) = client.one(Operation::PersistReport(Box::new(report))) else {
        panic!("no orders");
    };
    orders.start.sort_by(|one, other| one.source.path.cmp(&other.source.path));
    orders.start
}

fn ordered_paths(client: &mut Client) -> Vec<String> {
    orders(client, Vec::new()).into_iter().map(|job| job.source.path).collect()
}

#[test]
fn pending_marker_waits_for_earlier_files_only() {
    let (_rig, mut client) = rig_with_worker();
    for path in ["/beside", "/out/marker", "/attempt/part", "/out/day/_SUCCESS"] {
        close_pending(&mut client, path);
    }
    client.rename("/attempt/part", "/out/day/part", false).unwrap();
    client.rename("/out/marker", "/out/_SUCCESS", false).unwrap();
    close_pending(&mut client, "/out/later");
    assert_eq!(ordered_paths(&mut client), ["beside", "out/day/part", "out/later"]);
    client.delete("/out/day/part", false).unwrap();
    assert_eq!(ordered_paths(&mut client), ["beside", "out/day/_SUCCESS", "out/later"]);
    client.delete("/out/day", true).unwrap();
    assert_eq!(ordered_paths(&mut client), ["beside", "out/_SUCCESS", "out/later"]);
}

#[test]
fn marker_that_is_persisted_at_once_waits_for_earlier_files_only() {
    let (rig, mut client) = rig_with_worker();
    let open = client.create_as("/open/_SUCCESS", WriteType::Through, false, true).unwrap();
    fs::write(rig.root().join("stored"), "").unwrap();
    ["/open/part", "/out/day/part"].iter().for_each(|path| close_pending(&mut client, path));
    assert_eq!(status(publish(&rig, &mut client, "open/_SUCCESS", &open, b"")), Status::Busy);
    let marker = "/out/_SUCCESS";
    for operation in [create(marker, WriteType::CacheThrough), rename("/stored", marker), create_through(marker)] {
        let failure = client.one(operation).unwrap_err();
        assert!(failure.status == Status::Busy && failure.message.contains("/out/day/part"), "{failure}");
    }

    assert_eq!(status(client.batch_at(1, vec![rename("/stored", marker)]).remove(0)), Status::Busy);
    close_pending(&mut client, "/out/later");
    client.delete("/out/day/part", false).unwrap();
    client.batch_at(1, vec![rename("/stored", marker)]).remove(0).unwrap();
    assert!(rig.root().join("out/_SUCCESS").exists());
}

#[test]
fn marker_behind_a_lost_file_says_so() {
    let (_rig, mut client) = rig_with_worker();
    ["/out/part", "/out/_SUCCESS"].iter().for_each(|path| close_pending(&mut client, path));
    let attempt = orders(&mut client, Vec::new()).remove(0).attempt;
    orders(&mut client, vec![(attempt, Failure::new(Status::DataLost, "no copy"))]);
    let Ok(Outcome::Backlog(backlog)) =
        client.one(Operation::Backlog { path: "/out/_SUCCESS".into(), until_ms: u64::MAX })
    else {
        panic!("no backlog");
    };
    let failure = backlog.failure.unwrap();
    assert!(failure.message.contains("/out/part") && failure.message.contains("/out/_SUCCESS waits"), "{failure}");
    assert_eq!((backlog.files, backlog.failing_files, failure.status), (1, 1, Status::DataLost));
    assert_eq!(status(client.one(create_through("/_SUCCESS"))), Status::DataLost);
}
