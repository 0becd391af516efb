//! Batches: operations of one group share directory lookups and a log entry, and nothing else.

use crate::client::{Client, status};
use crate::http::page;
use crate::rig::{Rig, register};
use citius_wire::{
    Attributes, Batch, Claims, Encoder, Failure, FileKey, Operation, Outcome, Place, Serial, Status, WriteType,
};
use std::collections::HashSet;
use std::fs;
use std::io::Write as _;

fn create(path: &str, overwrite: bool, parents: bool) -> Operation {
    Operation::Create {
        path: path.into(),
        overwrite,
        parents,
        write_type: WriteType::MustCache,
        block_bytes: 0,
        terms: None,
        claiming: Default::default(),
    }
}

fn new(path: impl AsRef<str>) -> Operation {
    create(path.as_ref(), false, false)
}

/// The status of each result of a batch; `None` for success.
fn statuses(results: &[Result<Outcome, Failure>]) -> Vec<Option<Status>> {
    results.iter().map(|result| result.as_ref().err().map(|failure| failure.status)).collect()
}

fn rig() -> (Rig, Client) {
    let rig = Rig::new();
    let mut client = rig.client();
    register(&mut client, 1, 1);
    (rig, client)
}

/// Every possible refusal, each between two operations that succeed, all in one group. Each operation has its own
/// result, and a retry of the whole batch returns the same files.
#[test]
fn refused_create_does_not_affect_its_neighbours() {
    let (rig, mut client) = rig();
    let root = rig.root();
    fs::create_dir_all(root.join("d/below")).unwrap();
    fs::write(root.join("d/file"), "here").unwrap();
    std::os::unix::fs::symlink("/etc", root.join("d/out")).unwrap();
    std::os::unix::fs::symlink("file", root.join("d/link")).unwrap();
    client.memory_file("/d/memory", 1);
    client.create("/d/writing", WriteType::MustCache).unwrap();
    let refused = [
        (new("/d/file"), Status::AlreadyExists),
        (new("/d/link"), Status::AlreadyExists),
        (new("/d/memory"), Status::AlreadyExists),
        (new("/d/below"), Status::IsADirectory),
        (new("/d/writing"), Status::FileBusy),
        (new("/d/out"), Status::AlreadyExists),
        (new("/d/out/passwd"), Status::EscapesMount),
        (new("/d/file/x"), Status::NotADirectory),
        (new("/nowhere/x"), Status::NotFound),
        (new("/d/.citius-staging"), Status::InvalidName),
        (new("relative"), Status::InvalidArgument),
        (new(format!("/d/{}", "n".repeat(256))), Status::InvalidName),
    ];
    let mut operations = vec![new("/d/new-0")];
    let mut expected = vec![None];
    for (i, (operation, status)) in refused.into_iter().enumerate() {
        operations.extend([operation, new(format!("/d/new-{}", i + 1))]);
        expected.extend([Some(status), None]);
    }
    // The logged command names the old version that the new one replaces.
    operations.push(create("/d/file", true, false));
    expected.push(None);

    let first = client.serial;
    let results = client.batch(operations.clone());
    assert_eq!(statuses(&results), expected);
    let keys = |results: &[Result<Outcome, Failure>]| -> Vec<FileKey> {
        let created = results.iter().flatten();
        created.map(|outcome| if let Outcome::Created(created) = outcome { created.file } else { panic!() }).collect()
    };
    let files = keys(&results);
    assert_eq!(files.iter().collect::<HashSet<_>>().len(), files.len(), "each file has its own key");
    assert_eq!(keys(&client.batch_at(first, operations)), files, "a retry returns the files of the first attempt");
}

/// A group looks up its parent directory once. The next group looks it up again, and so sees changes that others made.
#[test]
fn each_group_looks_up_its_directory_again() {
    let (rig, mut client) = rig();
    let dir = rig.root().join("d");
    let all = |from: usize| (from..from + 3).map(|i| new(format!("/d/{i}"))).collect::<Vec<_>>();
    assert_eq!(statuses(&client.batch(all(0))), [Some(Status::NotFound); 3]);
    fs::create_dir(&dir).unwrap();
    assert_eq!(statuses(&client.batch(all(0))), [None; 3]);
    fs::write(dir.join("4"), "somebody else's").unwrap();
    assert_eq!(statuses(&client.batch(all(3))), [None, Some(Status::AlreadyExists), None]);
    fs::remove_dir_all(&dir).unwrap();
    assert_eq!(statuses(&client.batch(all(6))), [Some(Status::NotFound); 3]);
    fs::write(&dir, "a file now").unwrap();
    assert_eq!(statuses(&client.batch(all(6))), [Some(Status::NotADirectory); 3]);
}

/// The first create with `parents` creates the directory for all operations that follow.
#[test]
fn parent_directory_created_by_one_create_serves_the_next() {
    let (rig, mut client) = rig();
    let batch = vec![new("/a/b/0"), create("/a/b/1", false, true), new("/a/b/2"), create("/a/b/3", false, true)];
    assert_eq!(statuses(&client.batch(batch)), [Some(Status::NotFound), None, None, None]);
    assert!(rig.root().join("a/b").is_dir());
}

/// Several clients send batches larger than a group, over several directories, at the same time. Each result belongs to
/// its operation, and all acknowledged files exist after a restart.
#[test]
fn results_are_in_order_and_survive_a_restart() {
    let (mut rig, mut client) = rig();
    for dir in 0..3 {
        client.mkdir(&format!("/d{dir}"), false).unwrap();
    }
    let path = |writer: usize, i: usize| format!("/d{}/{writer}-{i}", i % 3);
    let writers: Vec<_> = (0..4)
        .map(|writer| {
            let mut client = rig.client_as(10 + writer as u8);
            std::thread::spawn(move || {
                let created = client.batch((0..1500).map(|i| new(path(writer, i))).collect());
                let files = created.into_iter().map(|outcome| match outcome.unwrap() {
                    Outcome::Created(created) => created.file,
                    other => panic!("{other:?}"),
                });
                let complete = files.zip(0..).map(|(file, i)| Operation::Complete {
                    file,
                    length: 1 + i % 7,
                    attributes: None,
                    after: None,
                });
                let completed = client.batch(complete.collect());
                assert!(completed.iter().all(Result::is_ok), "a file is completed under the key it was given");
            })
        })
        .collect();
    for writer in writers {
        writer.join().unwrap();
    }
    rig.restart();
    let mut client = rig.client();
    for writer in 0..4 {
        for i in (0..1500).step_by(97) {
            assert_eq!(client.stat(&path(writer, i)).unwrap().length, 1 + i as u64 % 7, "{}", path(writer, i));
        }
    }
    assert_eq!(status(client.create("/d0/0-0", WriteType::MustCache)), Status::AlreadyExists);
}

/// An operation sees the effects of earlier ones in its batch, even if it needs a directory that the batch creates.
/// Regression: all lookups used to happen before the first directory was created.
#[test]
fn operations_see_directories_created_in_the_same_batch() {
    let (rig, mut client) = rig();
    let mkdir = |path: &str, parents| Operation::Mkdir { path: path.into(), parents, attributes: None };
    let batch = vec![
        mkdir("/d", false),
        new("/d/f"),
        mkdir("/d/e", false),
        mkdir("/d/e/g", false),
        mkdir("/a/b/c", true),
        new("/a/x"),
        new("/a/b/x"),
        new("/a/b/c/d/x"),
        mkdir("/z", false),
        new("/y"),
    ];
    let mut expected = vec![None; batch.len()];
    expected[7] = Some(Status::NotFound);
    assert_eq!(statuses(&client.batch(batch)), expected);
    assert!(rig.root().join("d/e/g").is_dir() && rig.root().join("a/b/c").is_dir());
}

/// Creates in one directory have the same results in one batch as alone.
#[test]
fn creates_in_one_directory_have_the_results_of_single_ones() {
    let (mut rig, mut client) = rig();
    let keys = register(&mut client, 1, 1).view.keys;
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir_all(folder.path().join("d/below")).unwrap();
    fs::write(folder.path().join("d/file"), "here").unwrap();
    client.mount("/m", folder.path().to_str().unwrap(), Some(-1)).unwrap();
    client.memory_file("/m/d/memory", 1);
    let mut batches = Vec::new();
    for (i, (middle, status)) in [
        ("first-0", Some(Status::FileBusy)),
        ("ordinary", None),
        ("ordinary", Some(Status::FileBusy)),
        ("file", Some(Status::AlreadyExists)),
        ("memory", Some(Status::AlreadyExists)),
        ("below", Some(Status::IsADirectory)),
        (".citius-staging", Some(Status::InvalidName)),
    ]
    .into_iter()
    .enumerate()
    {
        let paths = [format!("d/first-{i}"), format!("d/{middle}"), format!("d/last-{i}")];
        let operations: Vec<_> = paths.iter().map(|path| new(format!("/m/{path}"))).collect();
        let serial = 1000 + 3 * i as u64;
        let results = client.batch_at(serial, operations.clone());
        assert_eq!(statuses(&results), [None, status, None], "{middle}");
        for (result, path) in results.iter().zip(paths) {
            let Ok(Outcome::Created(created)) = result else { continue };
            let claims = Claims::check(&created.capability, &keys, 0).unwrap();
            assert_eq!(
                (claims.file, claims.place, claims.path),
                (created.file, Place::of_path(claims.mount, &path), path)
            );
        }
        batches.push((serial, operations, results));
    }
    rig.restart();
    let file = |result| if let Ok(Outcome::Created(created)) = result { Some(created.file) } else { None };
    for (serial, operations, results) in batches {
        assert!(rig.client().batch_at(serial, operations).into_iter().map(file).eq(results.into_iter().map(file)));
    }
}

#[test]
fn a_batch_of_creates_takes_one_entry_of_the_log() {
    let (rig, mut client) = rig();
    let entries = || -> u64 {
        page(&rig, "/metrics")
            .lines()
            .find_map(|line| line.strip_prefix("citius_master_log_entries_total ")?.parse().ok())
            .unwrap()
    };
    let before = entries();
    assert_eq!(statuses(&client.batch((0..100).map(|i| new(format!("/part-{i:02}"))).collect())), [None; 100]);
    assert!(entries() - before <= 2, "the leader may log the time of day meanwhile");
}

/// A pipelined stat reuses the path lookup of the stat before it. Its result must not depend on which stat that was, so
/// all pairs of paths are tried.
#[test]
fn pipelined_stats_have_the_results_of_a_batch() {
    let (_rig, mut client) = rig();
    let folder = tempfile::tempdir().unwrap();
    for name in ["store/a", "store/deep/b", "stored/c", "stored/hidden"] {
        fs::create_dir_all(folder.path().join(name).parent().unwrap()).unwrap();
        fs::write(folder.path().join(name), name).unwrap();
    }
    client.mount("/mount", folder.path().to_str().unwrap(), Some(-1)).unwrap();
    let Ok(Outcome::Created(created)) = client.one(create("/mount/stored/hidden", true, false)) else { panic!() };
    client.done(Operation::Complete { file: created.file, length: 1, attributes: None, after: None }).unwrap();
    let names = ["store", "store/a", "store/none", "store/deep/b", "store/../stored/c", "stored/c", "stored/hidden"];
    let stats = names.map(|name| Operation::Stat { path: format!("/mount/{name}") });
    let check = |client: &mut Client| {
        for pair in stats.iter().flat_map(|first| stats.iter().map(|second| vec![first.clone(), second.clone()])) {
            let expected = client.batch(pair.clone());
            let mut frames = Vec::new();
            for stat in pair {
                Encoder::default().request(&mut frames, 0, &Batch { first: Serial(1), operations: vec![stat] }, 0);
            }
            client.stream.write_all(&frames).unwrap();
            for result in expected {
                assert_eq!(client.receive::<Batch>().unwrap().2.unwrap().results, [result]);
            }
        }
    };
    check(&mut client);
    let attributes = Box::new(Attributes { mode: Some(0o600), ..Attributes::default() });
    client.done(Operation::SetAttributes { path: "/mount/store/a".into(), attributes }).unwrap();
    check(&mut client);
}
