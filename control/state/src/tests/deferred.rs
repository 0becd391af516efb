//! Tests of namespace changes that are acknowledged before their bucket has applied them.

use super::*;
use crate::{BucketChange, DeferredChange, ExchangeChange, Lack, Move, MovedObject, PersistCondition, Source};

const TOKEN: &[u8] = b"stored";

fn with_bucket() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.done(Change::Bucket(mount_of("/data"), Box::new(BucketChange::Recognize)));
    fixture
}

/// Converts an `IntentBegin` command into the same change in deferred form, which the bucket applies later. `source` is
/// the version token of the object that is renamed or deleted.
fn deferred(intent: Change, source: Option<&[u8]>) -> Change {
    let Change::IntentBegin { mount, action, .. } = intent else { panic!("{intent:?}") };
    let versions = PriorVersions { source: source.map(<[u8]>::to_vec), target: None };
    Change::Deferred(Box::new(DeferredChange::Begin(mount, action, versions)))
}

impl Fixture {
    fn pending_file(&mut self, file: FileKey, path: &str) {
        self.done(Change::Create(create(file, path, WriteType::AsyncThrough)));
        self.done(Change::Complete { file, length: 5, attributes: None });
    }

    fn lacks(&self) -> Vec<(String, Lack)> {
        self.state.deferred_around(&path("/")).map(|(path, change)| (path.into_string(), change.lack.clone())).collect()
    }

    fn begin_catch_up(&mut self, text: &str) -> Option<IntentId> {
        let applied = self.apply(None, Change::Deferred(Box::new(DeferredChange::CatchUp(text.to_owned())))).ok()?;
        let Reply::Intent(id) = applied.reply else { panic!("{applied:?}") };
        Some(id)
    }

    #[track_caller]
    fn catch_up(&mut self, text: &str) {
        let id = self.begin_catch_up(text).unwrap();
        self.finish(id, Ok(()));
    }

    fn can_persist(&self, file: FileKey) -> bool {
        self.state.can_persist(self.state.file(file).unwrap())
    }
}

#[test]
fn a_deferred_directory_is_known_and_renamed_without_its_bucket_and_goes_there_before_its_files() {
    let mut fixture = with_bucket();
    fixture.done(deferred(mkdir("/data/a", false), None));
    fixture.done(deferred(mkdir("/data/a/d", false), None));
    fixture.pending_file(key(1), "/data/a/c");
    fixture.done(deferred(rename("/data/a", "/data/b", false), None));
    fixture.restart();
    assert_eq!(fixture.listed("/data/b", ""), [("c", Seen::File(key(1))), ("d", Seen::Implied)]);
    assert_eq!([fixture.seen("/data/a"), fixture.seen("/data/b/other")], [Seen::None, Seen::Hidden]);
    let through = Change::Create(create(key(2), "/data/b/through", WriteType::CacheThrough));
    assert_eq!(fixture.refused(through.clone()), Status::Unavailable);
    assert!(!fixture.can_persist(key(1)) && fixture.begin_catch_up("/data/b/d").is_none());

    let id = fixture.begin_catch_up("/data/b").unwrap();
    fixture.finish(id, Err(Failure::new(Status::PermissionDenied, "the bucket refuses")));
    assert_eq!(fixture.lacks().len(), 2);
    fixture.catch_up("/data/b");
    assert!(fixture.can_persist(key(1)));
    fixture.done(through);
}

#[test]
fn changes_that_cancel_out_leave_nothing_for_the_bucket() {
    let mut fixture = with_bucket();
    fixture.done(deferred(mkdir("/data/new", false), None));
    fixture.pending_file(key(1), "/data/new/file");
    assert_eq!(fixture.refused(deferred(delete("/data/new", false), None)), Status::NotEmpty);
    fixture.done(deferred(delete("/data/new/file", false), None));
    fixture.done(deferred(delete("/data/new", false), None));
    fixture.done(deferred(delete("/data/stored", false), None));
    fixture.done(deferred(mkdir("/data/stored", false), None));
    assert_eq!((fixture.lacks(), fixture.state.backlog().files()), (vec![], 0));
}

#[test]
fn a_removed_version_stays_hidden_until_it_is_deleted_or_replaced() {
    let mut fixture = with_bucket();
    fixture.done(deferred(delete("/data/file", false), Some(TOKEN)));
    assert_eq!(fixture.listed("/data", ""), [("file", Seen::Hidden)]);
    let unpersisted = Change::Create(create(key(9), "/data/file", WriteType::MustCache));
    assert_eq!(fixture.refused(unpersisted), Status::Unavailable);
    fixture.pending_file(key(1), "/data/file");
    assert_eq!(fixture.state.persist_condition(key(1)), &PersistCondition::Version(TOKEN.to_vec()));
    assert!(fixture.lacks().is_empty() && fixture.begin_catch_up("/data/file").is_none());

    fixture.done(deferred(rename("/data/file", "/data/moved", false), Some(TOKEN)));
    assert_eq!(fixture.lacks(), [("/data/file".to_owned(), Lack::RemovalOfFile(TOKEN.to_vec()))]);
    assert_eq!(fixture.state.persist_condition(key(1)), &PersistCondition::Absent);

    // A write may stay open while the deferred change at its path is being applied to the bucket, but cannot be closed
    // until that has finished.
    fixture.done(Change::Create(create(key(2), "/data/file", WriteType::AsyncThrough)));
    let id = fixture.begin_catch_up("/data/file").unwrap();
    let complete = Change::Complete { file: key(2), length: 5, attributes: None };
    assert_eq!(fixture.refused(complete.clone()), Status::Unavailable);
    fixture.finish(id, Ok(()));
    fixture.done(complete);
    assert_eq!(fixture.state.persist_condition(key(2)), &PersistCondition::Absent);
}

#[test]
fn removals_go_before_a_marker_a_rename_and_the_end_of_their_mount() {
    let mut fixture = with_bucket();
    fixture.done(deferred(delete("/data/out/old/part", false), Some(TOKEN)));
    fixture.done(deferred(delete("/data/out/old", false), None));
    fixture.pending_file(key(1), "/data/out/_SUCCESS");
    assert_eq!(fixture.refused(rename("/data/out", "/data/other", false)), Status::Unavailable);
    assert!(fixture.begin_catch_up("/data/out/old").is_none());
    fixture.catch_up("/data/out/old/part");
    assert!(!fixture.can_persist(key(1)));
    fixture.catch_up("/data/out/old");
    assert!(fixture.can_persist(key(1)));

    fixture.done(deferred(delete("/data/out/_SUCCESS", false), None));
    fixture.done(deferred(delete("/data/refused", false), Some(TOKEN)));
    let unmount = Change::MountRemove { path: "/data".to_owned() };
    assert_eq!(fixture.refused(unmount.clone()), Status::FileBusy);
    fixture.now_ms += 60_000;
    fixture.done(unmount);
    assert_eq!(fixture.lacks(), []);
}

#[test]
fn the_removal_of_a_private_file_or_a_marker_is_not_deferred_nor_continued_by_a_recovery() {
    let mut fixture = with_bucket();
    fixture.done(chmod("/data/private", 0o600));
    for text in ["/data/private", "/data/_SUCCESS"] {
        assert_eq!(fixture.refused(deferred(delete(text, false), Some(TOKEN))), Status::Unavailable);
    }
    fixture.done(chmod("/data/directory/private", 0o600));
    assert_eq!(fixture.refused(deferred(delete("/data/directory", false), None)), Status::Unavailable);
    fixture.done(deferred(delete("/data/public", false), Some(TOKEN)));
    assert_eq!(fixture.state.recover(Vec::new(), fixture.now_ms, fixture.now_ms).changes, ["/data/public"]);
    assert_eq!(fixture.lacks(), []);
}

/// The fixture checks all invariants after each command, and that a refusal changes nothing.
#[test]
fn commands_in_any_order_keep_the_invariants_and_the_bucket_can_always_catch_up() {
    const PATHS: [&str; 6] = ["/data/a", "/data/b", "/data/a/a", "/data/a/b", "/data/b/a", "/data/a/a/a"];
    const SEEDS: u8 = if option_env!("CITIUS_FULL_SIZE").is_some() { 200 } else { 60 };
    for seed in 0..SEEDS {
        let mut fixture = with_bucket();
        let mut intents = Vec::new();
        for step in 1..60 {
            let draw = |salt: u8, count: usize| citius_wire::stable_hash("", &[seed, step, salt]) as usize % count;
            let [one, other] = [0, 1].map(|salt| PATHS[draw(salt, PATHS.len())]);
            let write_type = [WriteType::AsyncThrough, WriteType::MustCache, WriteType::CacheThrough][draw(2, 3)];
            let intent =
                [mkdir(one, false), delete(one, draw(3, 4) == 0), rename(one, other, true)][draw(4, 3)].clone();
            let change = match draw(5, 10) {
                0..=3 => deferred(intent, (draw(6, 3) == 0).then_some(TOKEN)),
                4 => intent,
                5 => Change::Create(overwrite(key(step), one, write_type, None)),
                6 => match fixture.state.resolve(&path(one)).unwrap().writer {
                    Some(writer) => Change::Complete { file: writer.key, length: 5, attributes: None },
                    None => continue,
                },
                7 => {
                    intents.extend(fixture.begin_catch_up(one));
                    continue;
                }
                _ => {
                    let refusal = Failure::new(Status::UnderStore, "the bucket refuses");
                    intents.pop().map(|id| fixture.finish(id, if draw(7, 3) == 0 { Err(refusal) } else { Ok(()) }));
                    continue;
                }
            };
            if let Ok(Applied { reply: Reply::Intent(id), .. }) = fixture.by(ALICE, change) {
                intents.push(id);
            }
        }
        fixture.restart();
        intents.into_iter().for_each(|id| drop(fixture.finish(id, Ok(()))));
        while let Some((next, _)) =
            fixture.lacks().into_iter().find(|(text, _)| fixture.state.can_catch_up(&path(text)))
        {
            fixture.catch_up(&next);
        }
        assert_eq!(fixture.lacks(), [], "seed {seed}");
    }
}

/// Builds a deferred rename that covers these objects and directories of the bucket. Each object comes with the file id
/// that it will get.
fn moved(from: &str, to: &str, files: &[(&str, FileKey)], directories: &[&str]) -> Change {
    let Change::IntentBegin { mount, action, .. } = rename(from, to, true) else { unreachable!() };
    let object = |&(path, key): &(&str, FileKey)| MovedObject {
        key,
        source: Source { path: path.to_owned(), token: TOKEN.to_vec() },
        length: 5,
        stored_ms: 7,
    };
    let change = Move {
        mount,
        action,
        versions: PriorVersions { source: directories.is_empty().then(|| TOKEN.to_vec()), target: None },
        files: files.iter().map(object).collect(),
        directories: directories.iter().map(|path| (*path).to_owned()).collect(),
    };
    Change::Deferred(Box::new(DeferredChange::Move(change)))
}

#[test]
fn the_source_of_a_moved_file_stays_in_the_bucket_until_that_file_ends() {
    let mut fixture = with_bucket();
    fixture.done(moved("/data/d/log", "/data/log.1", &[("/data/d/log", key(1))], &[]));
    fixture.restart();
    assert_eq!([fixture.seen("/data/d/log"), fixture.seen("/data/log.1")], [Seen::Hidden, Seen::File(key(1))]);
    assert_eq!(fixture.state.file(key(1)).unwrap().modified_ms, 7);
    assert!(fixture.begin_catch_up("/data/d/log").is_none() && fixture.can_persist(key(1)));
    fixture.pending_file(key(2), "/data/d/log");
    assert!(!fixture.can_persist(key(2)));
    let through = Change::Create(overwrite(key(3), "/data/d/log", WriteType::CacheThrough, Some(TOKEN)));
    let exchange = Change::Exchange(Box::new(ExchangeChange::Begin(["/data/x".into(), "/data/d".into()])));
    for change in [through, exchange, delete("/data/d", true), rename("/data/d", "/data/e", false)] {
        assert_eq!(fixture.refused(change), Status::Unavailable);
    }
    fixture.done(deferred(delete("/data/log.1", false), None));
    assert!(fixture.can_persist(key(2)));
}

/// The rename may have been undone because its source is archived. That object must then not be overwritten.
#[test]
fn a_rename_that_is_undone_keeps_its_source_from_an_open_writer() {
    let mut fixture = with_bucket();
    fixture.done(moved("/data/log", "/data/log.1", &[("/data/log", key(1))], &[]));
    fixture.pending_file(key(2), "/data/log");
    fixture.done(Change::Create(overwrite(key(3), "/data/log", WriteType::AsyncThrough, Some(TOKEN))));
    fixture.done(Change::Deferred(Box::new(DeferredChange::ForgetMoved(key(1)))));
    fixture.done(Change::Complete { file: key(3), length: 5, attributes: None });
    assert_eq!(*fixture.state.persist_condition(key(3)), PersistCondition::Absent);
}

#[test]
fn moved_files_never_wait_for_each_other() {
    let mut fixture = with_bucket();
    fixture.done(moved("/data/a", "/data/t", &[("/data/a", key(1))], &[]));
    fixture.done(moved("/data/b", "/data/a", &[("/data/b", key(2))], &[]));
    assert!(fixture.can_persist(key(1)) && !fixture.can_persist(key(2)));
    for to in ["/data/b", "/data/_SUCCESS"] {
        assert_eq!(fixture.refused(deferred(rename("/data/t", to, false), None)), Status::Unavailable);
    }
    fixture.done(deferred(rename("/data/a", "/data/b", false), None));
    assert_eq!(
        [fixture.seen("/data/b"), fixture.seen("/data/a")],
        [Seen::None, Seen::Hidden],
        "it is back at its source"
    );
    assert_eq!(fixture.state.backlog().files(), 1);
}

#[test]
fn a_moved_directory_leaves_removals_behind_and_takes_its_pending_files_along() {
    let mut fixture = with_bucket();
    fixture.done(deferred(delete("/data/a/gone", false), Some(TOKEN)));
    fixture.done(deferred(mkdir("/data/a/new", false), None));
    fixture.pending_file(key(1), "/data/a/new/f");
    fixture.done(moved("/data/a", "/data/b", &[("/data/a/old", key(2))], &["/data/a"]));
    let removal = || Lack::RemovalOfFile(TOKEN.to_vec());
    let lacks = [
        ("/data/a", Lack::RemovalOfDirectory),
        ("/data/b", Lack::Directory),
        ("/data/a/gone", removal()),
        ("/data/a/old", removal()),
        ("/data/b/new", Lack::Directory),
    ];
    assert_eq!(fixture.lacks(), lacks.map(|(path, lack)| (path.to_owned(), lack)));
    assert_eq!(fixture.listed("/data/b", ""), [("new", Seen::Implied), ("old", Seen::File(key(2)))]);
    assert_eq!(*fixture.state.persist_condition(key(2)), PersistCondition::Absent);
    fixture.done(Change::Deferred(Box::new(DeferredChange::ForgetMoved(key(2)))));
    assert_eq!(fixture.listed("/data/b", ""), [("new", Seen::Implied)]);
    assert!(fixture.state.deferred_at("/data/a/old").is_none(), "its source may only have seemed to be gone");
}
