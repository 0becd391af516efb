//! Recovery: a restarted master completes or cleans up what was interrupted.

use crate::client::{Client, status};
use crate::rig::{Rig, eventually, heartbeat, register, store_path};
use crate::writes::{log_publish_intent, log_publish_intent_as};
use citius_control::{FaultHook, FaultPoint};
use citius_testbed::{Bucket, Fault, FaultyStore};
use citius_understore::{Backend, FOLDERS, FileId, Registry};
use citius_wire::{Claim, Failure, FileKey, Incarnation, Operation, Outcome, Standing, Status, WriteType};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// The master crashes before an intent is carried out, or before its result is logged. For each kind of intent, a
/// client that retries gets the result of one execution.
#[test]
fn retried_change_happens_once_after_a_crash_at_each_step() {
    type Prepare = fn(&Path, &mut Client);
    type Ask = fn() -> Operation;
    type Check = fn(&Path, &mut Client);
    let cases: [(&str, Prepare, Ask, Check); 5] = [
        (
            "mkdir",
            |_, _| {},
            || Operation::Mkdir { path: "/d".into(), parents: false, attributes: None },
            |root, client| assert!(root.join("d").is_dir() && client.exists("/d")),
        ),
        (
            "mkdir with parents",
            |_, _| {},
            || Operation::Mkdir { path: "/d/e/f".into(), parents: true, attributes: None },
            |root, client| assert!(root.join("d/e/f").is_dir() && client.exists("/d/e/f")),
        ),
        (
            "delete a tree",
            |root, client| {
                fs::create_dir_all(root.join("d/e")).unwrap();
                fs::write(root.join("d/e/f"), "x").unwrap();
                client.memory_file("/d/m", 3);
            },
            || Operation::Delete { path: "/d".into(), recursive: true },
            |root, client| assert!(!root.join("d").exists() && !client.exists("/d") && !client.exists("/d/m")),
        ),
        (
            "rename over a file",
            |root, _| {
                fs::write(root.join("a"), "new").unwrap();
                fs::write(root.join("b"), "older").unwrap();
            },
            || Operation::Rename { from: "/a".into(), to: "/b".into(), overwrite: true },
            |root, client| {
                assert_eq!(fs::read(root.join("b")).unwrap(), b"new");
                assert!(!client.exists("/a") && client.stat("/b").unwrap().length == 3);
            },
        ),
        (
            "rename a directory with files in memory",
            |root, client| {
                fs::create_dir(root.join("d")).unwrap();
                fs::write(root.join("d/f"), "x").unwrap();
                client.memory_file("/d/m", 3);
            },
            || Operation::Rename { from: "/d".into(), to: "/e".into(), overwrite: false },
            |root, client| {
                assert!(root.join("e/f").exists() && !root.join("d").exists());
                assert!(client.exists("/e/f") && client.exists("/e/m") && !client.exists("/d/m"));
            },
        ),
    ];
    for point in [FaultPoint::IntentLogged, FaultPoint::IntentActed] {
        for (name, prepare, ask, check) in &cases {
            eprintln!("{name}, crashing at {point:?}");
            let mut rig = Rig::with(|config| config.fault = Some(FaultHook::new(move |here| here == point)));
            let mut client = rig.client();
            register(&mut client, 1, 1);
            prepare(&rig.root(), &mut client);
            assert_eq!(status(client.batch_at(500, vec![ask()]).remove(0)), Status::Unavailable);
            rig.crash();
            rig.start(|_| {});
            let mut client = rig.client();
            // The retry waits until the master knows what became of the first attempt.
            eventually("the retry gets a result", || match client.batch_at(500, vec![ask()]).remove(0) {
                Ok(outcome) => outcome == Outcome::Done,
                Err(failure) => {
                    assert_eq!(failure.status, Status::Unavailable, "{name}: {failure}");
                    false
                }
            });
            check(&rig.root(), &mut client);
            eventually("no temporary file is left", || rig.temporary_files().is_empty());
            let Outcome::Cluster(cluster) = client.one(Operation::Cluster).unwrap() else { panic!() };
            assert!(
                !cluster.warnings.iter().any(|warning| warning.contains("namespace change")),
                "{:?}",
                cluster.warnings
            );
        }
    }
}

/// Regression test: a delete used to hide its paths as soon as it was logged. If the delete was then abandoned, files
/// that readers had seen vanish came back.
#[test]
fn readers_see_a_name_until_it_is_really_deleted() {
    for (point, is_left) in [(FaultPoint::IntentLogged, true), (FaultPoint::IntentActed, false)] {
        let rig = Rig::with(|config| config.fault = Some(FaultHook::new(move |here| here == point)));
        fs::create_dir(rig.root().join("d")).unwrap();
        fs::write(rig.root().join("d/f"), "x").unwrap();
        let mut client = rig.client();
        assert!(client.exists("/d/f"));
        client.batch_at(500, vec![Operation::Delete { path: "/d".into(), recursive: true }]).remove(0).unwrap_err();
        assert_eq!([client.exists("/d"), client.exists("/d/f")], [is_left; 2], "at {point:?}");
    }
}

/// A rename without `overwrite` is interrupted before its under-store has done anything. If another program creates the
/// target in the meantime, the resumed rename leaves it alone.
#[test]
fn resumed_rename_does_not_overwrite_a_new_target() {
    let mut rig = Rig::with(|config| config.fault = Some(FaultHook::new(|here| here == FaultPoint::IntentLogged)));
    fs::write(rig.root().join("a"), "ours").unwrap();
    let mut client = rig.client();
    let rename = || Operation::Rename { from: "/a".into(), to: "/b".into(), overwrite: false };
    client.batch_at(1, vec![rename()]).remove(0).unwrap_err();
    rig.crash();
    fs::write(rig.root().join("b"), "another's").unwrap();
    rig.start(|_| {});
    let mut client = rig.client();
    let refused = eventually_refused(&mut client, rename);
    assert_eq!(refused.status, Status::AlreadyExists, "{refused}");
    assert_eq!(fs::read(rig.root().join("a")).unwrap(), b"ours");
    assert_eq!(fs::read(rig.root().join("b")).unwrap(), b"another's");
}

/// Retries an operation until its intent has failed, and returns the failure.
fn eventually_refused(client: &mut Client, ask: impl Fn() -> Operation) -> Failure {
    let mut refused = None;
    eventually("the retry gets a result", || {
        let failure = client.batch_at(1, vec![ask()]).remove(0).unwrap_err();
        let is_over = failure.status != Status::Unavailable;
        refused = is_over.then_some(failure);
        is_over
    });
    refused.unwrap()
}

/// A test case for an interrupted delete or rename: the request, and whether it took effect before the crash.
struct Interrupted {
    ask: Operation,
    happened: bool,
    /// The path and content of each file that must exist after the restart.
    after: &'static [(&'static str, &'static str)],
}

/// The master crashes during a change. No client retries the change, but other programs put new files at its paths. The
/// restarted master must not touch those files. Regression: it used to delete `results/new`, and to move a new `a` over
/// `b`.
#[test]
fn restart_leaves_files_that_came_after_an_interrupted_change() {
    let delete = |path: &str| Operation::Delete { path: path.into(), recursive: true };
    let rename = |from: &str, to: &str| Operation::Rename { from: from.into(), to: to.into(), overwrite: true };
    let cases = [
        Interrupted {
            ask: delete("/results"),
            happened: false,
            after: &[("results/new", "new"), ("results/old", "old")],
        },
        Interrupted { ask: delete("/results"), happened: true, after: &[("results/new", "new")] },
        Interrupted { ask: delete("/a"), happened: true, after: &[("a", "new a")] },
        Interrupted { ask: rename("/a", "/b"), happened: true, after: &[("a", "new a"), ("b", "a")] },
        Interrupted { ask: rename("/a", "/b"), happened: false, after: &[("a", "new a"), ("b", "b")] },
        Interrupted {
            ask: rename("/results", "/moved"),
            happened: true,
            after: &[("moved/old", "old"), ("results/new", "new")],
        },
    ];
    for Interrupted { ask, happened, after } in cases {
        let point = if happened { FaultPoint::IntentActed } else { FaultPoint::IntentLogged };
        let mut rig = Rig::with(|config| config.fault = Some(FaultHook::new(move |here| here == point)));
        let root = rig.root();
        fs::create_dir(root.join("results")).unwrap();
        for (name, content) in [("results/old", "old"), ("a", "a"), ("b", "b")] {
            fs::write(root.join(name), content).unwrap();
        }
        rig.client().batch_at(1, vec![ask.clone()]).remove(0).unwrap_err();
        rig.crash();
        fs::create_dir_all(root.join("results")).unwrap();
        fs::write(root.join("results/new"), "new").unwrap();
        fs::write(root.join("a"), "new a").unwrap();
        rig.start(|_| {});
        let mut client = rig.client();
        eventually("no intent is pending", || {
            let Outcome::Cluster(cluster) = client.one(Operation::Cluster).unwrap() else { panic!() };
            !cluster.warnings.iter().any(|warning| warning.contains("namespace change"))
        });
        for (name, content) in after {
            assert_eq!(fs::read_to_string(root.join(name)).unwrap(), *content, "{name} after {ask:?}, {happened}");
            assert!(client.exists(&format!("/{name}")), "{name} after {ask:?}, {happened}");
        }
    }
}

/// The worker dies after its intent to publish is logged, and before it reports the result. The master finds out
/// whether the file was published, logs that or cleans up, and the writer learns the result when it retries.
#[test]
fn settles_publications_of_gone_workers() {
    for is_published in [true, false] {
        let mut rig = Rig::new();
        let mut client = rig.client();
        register(&mut client, 1, 1);
        let created = client.create("/f", WriteType::CacheThrough).unwrap();
        let (record, condition) = log_publish_intent(&rig, &mut client, "/f", &created, b"content").unwrap();
        let mut token = None;
        if is_published {
            let store = rig.root_store();
            token = Some(rig.runtime.as_ref().unwrap().block_on(store.publish(&record, &condition)).unwrap());
        }
        assert_eq!(status(client.delete("/f", false)), Status::Unavailable, "a delete waits for the publication");
        rig.crash();
        rig.start(|_| {});
        let mut client = rig.client();
        // A new incarnation of the worker: the one that published is gone.
        register(&mut client, 1, 2);
        eventually("it is settled", || client.renew(Claim::Write(created.file)) != Standing::Held);
        assert_eq!(client.exists("/f"), is_published);
        assert_eq!(rig.root().join("f").exists(), is_published);
        eventually("no temporary file is left", || rig.temporary_files().is_empty());
        if let Some(token) = token {
            // The publisher reports late, and gets the same result.
            let done = Operation::PublishDone { file: created.file, token: token.as_bytes().to_vec() };
            let Outcome::Persisted { file } = client.one(done).unwrap() else { panic!() };
            assert_eq!(client.stat("/f").unwrap().version, file);
        }
    }
}

/// Regression: while the master waited for the deadline of one PUT, it settled nothing else, in any mount.
#[test]
fn a_publication_that_is_slow_to_settle_delays_no_later_one() {
    static SLOW_CALLS: AtomicUsize = AtomicUsize::new(0);
    const SLOW: &[Backend] = &[Backend::new(&["slow"], |_| {
        Ok(Arc::new(FaultyStore::new(Bucket::default().mount(""), |operation, _| match operation {
            citius_testbed::Operation::Settle => {
                SLOW_CALLS.fetch_add(1, Relaxed);
                Fault::Delay(Duration::from_secs(3_600))
            }
            _ => Fault::None,
        })))
    })];
    let rig = Rig::with(|config| config.under_stores = Registry::new(&[FOLDERS, SLOW]));
    let mut client = rig.client();
    client.mount("/slow", "slow://bucket", None).unwrap();
    register(&mut client, 1, 1);
    let slow = client.create("/slow/f", WriteType::CacheThrough).unwrap();
    log_publish_intent(&rig, &mut client, "/f", &slow, b"content").unwrap();
    register(&mut client, 1, 2);
    eventually("the master waits for the store", || SLOW_CALLS.load(Relaxed) > 0);

    fs::create_dir(rig.root().join("d")).unwrap();
    let later = client.create("/d/g", WriteType::CacheThrough).unwrap();
    log_publish_intent_as(Incarnation(2), &rig, &mut client, "/d/g", &later, b"content").unwrap();
    register(&mut client, 1, 3);
    eventually(
        "the later one is settled",
        || matches!(client.renew(Claim::Write(later.file)), Standing::Ended(failure) if failure.status == Status::Aborted),
    );
    assert_eq!(SLOW_CALLS.load(Relaxed), 1);
}

/// Temporary files of unknown writes are deleted at the next start. Those of a write in progress are kept, as are those
/// of another cluster that uses the same folder. Regression: a restart removed the file that the other was writing.
#[test]
fn deletes_orphaned_temporary_files() {
    let mut rig = Rig::new();
    let mut client = rig.client();
    register(&mut client, 1, 1);
    let active = client.create("/active", WriteType::CacheThrough).unwrap().file;
    let mut orphaned = active;
    orphaned.0[4..].fill(0xdd);
    let foreign = FileKey([!active.0[0]; 16]);
    // Stop the master before staging the files, because the search for orphaned files that the worker's registration
    // triggered may still be running.
    rig.crash();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for file in [active, orphaned, foreign] {
            let store = rig.root_store();
            let mut staged = store.stage(&store_path("x"), FileId(file.0), None).await.unwrap();
            staged.write("bytes".into()).await.unwrap();
            staged.seal().await.unwrap();
        }
    });
    assert_eq!(rig.temporary_files().len(), 3);
    rig.start(|_| {});
    eventually("the orphaned file is deleted", || {
        let left = rig.temporary_files();
        left.len() == 2 && left.contains(&active.to_string()) && left.contains(&foreign.to_string())
    });
}

#[test]
fn keeps_unknown_temporary_files_until_a_recovery_is_finished() {
    let mut rig = Rig::new();
    let mut client = rig.client();
    register(&mut client, 1, 1);
    let mut unknown = client.create("/active", WriteType::CacheThrough).unwrap().file;
    unknown.0[4..].fill(0xdd);
    rig.crash();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut staged = rig.root_store().stage(&store_path("x"), FileId(unknown.0), None).await.unwrap();
        staged.write("bytes".into()).await.unwrap();
        staged.seal().await.unwrap();
    });
    citius_control::RecoveredState::from_home(rig.home.path()).unwrap().install(rig.home.path()).unwrap();
    rig.start(|_| {});
    // A master sweeps as soon as it starts.
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert_eq!(rig.temporary_files(), [unknown.to_string()]);
    rig.client_as(2).one(Operation::Masters(Box::new(citius_wire::MastersOperation::FinishRecovery))).unwrap();
    eventually("the unknown file is deleted", || rig.temporary_files().is_empty());
}

/// The master deletes the staged data of an aborted write, if the write has logged it.
#[test]
fn cleans_up_aborted_writes() {
    let rig = Rig::new();
    let mut client = rig.client();
    register(&mut client, 1, 1);
    let created = client.create("/f", WriteType::CacheThrough).unwrap();
    let record = rig.runtime.as_ref().unwrap().block_on(async {
        let store = rig.root_store();
        let mut staged = store.stage(&store_path("f"), FileId(created.file.0), None).await.unwrap();
        staged.write("bytes".into()).await.unwrap();
        staged.seal().await.unwrap()
    });
    client.done(Operation::StageStarted { file: created.file, record: record.encode() }).unwrap();
    client.done(Operation::Abort { file: created.file }).unwrap();
    eventually("the staged data is deleted", || rig.temporary_files().is_empty());
    eventually("the cleanup is logged", || match client.one(Operation::Cluster).unwrap() {
        Outcome::Cluster(cluster) => !cluster.warnings.iter().any(|warning| warning.contains("aborted write")),
        other => panic!("{other:?}"),
    });
    client.ask(&heartbeat(1, 1)).unwrap();
}

/// The master crashes before or after each of the three renames.
#[test]
fn exchange_happens_once_after_a_crash_at_each_step() {
    let exchange = || Operation::Exchange("/a".into(), "/d/b".into());
    for (point, rename) in [FaultPoint::IntentLogged, FaultPoint::IntentActed]
        .into_iter()
        .flat_map(|point| [0, 1, 2].map(|rename| (point, rename)))
    {
        let passed = AtomicUsize::new(0);
        let crashes = move |here| here == point && passed.fetch_add(1, Relaxed) == rename;
        let mut rig = Rig::with(|config| config.fault = Some(FaultHook::new(crashes)));
        let root = rig.root();
        fs::create_dir(root.join("d")).unwrap();
        fs::write(root.join("a"), "first").unwrap();
        fs::write(root.join("d/b"), "the second").unwrap();
        assert_eq!(status(rig.client().batch_at(500, vec![exchange()]).remove(0)), Status::Unavailable);
        rig.crash();
        rig.start(|_| {});
        let mut client = rig.client();
        eventually("the listing has waited for it", || {
            rig.client_as(2).list("/").is_ok_and(|names| {
                assert!(names.iter().map(|info| &info.path).eq(["a", "d"]), "{names:?}");
                true
            })
        });
        eventually("the retry gets a result", || match client.batch_at(500, vec![exchange()]).remove(0) {
            Err(failure) if failure.status.is_retryable() => false,
            result => result.unwrap() == Outcome::Done,
        });
        let contents = ["a", "d/b"].map(|name| fs::read_to_string(root.join(name)).unwrap());
        assert_eq!(contents, ["the second", "first"], "{point:?} of rename {rename}");
        assert!(
            fs::read_dir(&root).unwrap().all(|entry| !entry
                .unwrap()
                .file_name()
                .to_string_lossy()
                .contains("exchange"))
        );
    }
}

/// The second path has a mount below it, so it cannot move.
#[test]
fn refused_exchange_puts_the_first_file_back() {
    let rig = Rig::with(|_| {});
    let below = tempfile::tempdir().unwrap();
    fs::create_dir(rig.root().join("d")).unwrap();
    fs::write(rig.root().join("a"), "first").unwrap();
    let mut client = rig.client();
    client.mount("/d/m", below.path().to_str().unwrap(), None).unwrap();
    let refused = client.one(Operation::Exchange("/a".into(), "/d".into())).unwrap_err();
    assert!(refused.message.contains("/d/m is a mount"), "{refused}");
    assert_eq!(fs::read(rig.root().join("a")).unwrap(), b"first");
    assert_eq!(status(client.one(Operation::Exchange("/a".into(), "/missing".into()))), Status::NotFound);
}
