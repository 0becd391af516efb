//! Tests of namespace changes that are acknowledged before their bucket has applied them.

use super::*;

const TOKEN: &[u8] = b"stored";

/// The change of an `IntentBegin` as an edit. `source` is the version token of the object that is renamed or deleted.
fn deferred(intent: Change, source: Option<&[u8]>) -> Change {
    edit(seeing(intent, source, None))
}

impl Fixture {
    /// The paths of the deferred changes, with what the bucket has there.
    pub(super) fn deferred(&self) -> Vec<(String, Stored)> {
        let all = self.state.pending.deferred_around(&path("/"));
        all.map(|(path, change)| (path.into_string(), change.stored.clone())).collect()
    }

    pub(super) fn begin_flush(&mut self, text: &str) -> Option<IntentId> {
        let applied = self.apply(None, pending(PendingChange::Flush(text.to_owned()))).ok()?;
        let Reply::Intent(id) = applied.reply else { panic!("{applied:?}") };
        Some(id)
    }

    #[track_caller]
    fn flush(&mut self, text: &str) {
        let id = self.begin_flush(text).unwrap();
        self.finish(id, Ok(()));
    }
}

#[test]
fn a_deferred_directory_is_known_and_renamed_without_its_bucket_and_goes_there_before_its_files() {
    let mut fixture = Fixture::with_bucket();
    fixture.done(deferred(mkdir("/data/a", false), None));
    fixture.done(deferred(mkdir("/data/a/d", false), None));
    fixture.pending(key(1), "/data/a/c", None);
    fixture.done(deferred(rename("/data/a", "/data/b", false), None));
    fixture.restart();
    assert_eq!(fixture.listed("/data/b", ""), [("c", Seen::File(key(1))), ("d", Seen::Implied)]);
    assert_eq!([fixture.seen("/data/a"), fixture.seen("/data/b/other")], [Seen::None, Seen::Hidden]);
    let through = Change::Create(create(key(2), "/data/b/through", WriteType::CacheThrough));
    assert_eq!(fixture.refused(through.clone()), Status::Unavailable);
    assert!(!fixture.can_persist(key(1)) && fixture.begin_flush("/data/b/d").is_none());

    let id = fixture.begin_flush("/data/b").unwrap();
    fixture.finish(id, Err(Failure::new(Status::PermissionDenied, "the bucket refuses")));
    assert_eq!(fixture.deferred().len(), 2);
    fixture.flush("/data/b");
    assert!(fixture.can_persist(key(1)));
    fixture.done(through);
}

#[test]
fn changes_that_cancel_out_leave_nothing_for_the_bucket() {
    let mut fixture = Fixture::with_bucket();
    fixture.done(deferred(mkdir("/data/new", false), None));
    fixture.pending(key(1), "/data/new/file", None);
    assert_eq!(fixture.refused(deferred(delete("/data/new", false), None)), Status::NotEmpty);
    fixture.done(deferred(delete("/data/new/file", false), None));
    fixture.done(deferred(delete("/data/new", false), None));
    fixture.done(deferred(delete("/data/stored", false), None));
    fixture.done(deferred(mkdir("/data/stored", false), None));
    assert_eq!((fixture.deferred(), fixture.state.backlog().files()), (vec![], 0));
}

#[test]
fn a_removed_version_stays_hidden_until_it_is_deleted_or_replaced() {
    let mut fixture = Fixture::with_bucket();
    fixture.done(deferred(delete("/data/file", false), Some(TOKEN)));
    assert_eq!(fixture.listed("/data", ""), [("file", Seen::Hidden)]);
    let unpersisted = Change::Create(create(key(9), "/data/file", WriteType::MustCache));
    assert_eq!(fixture.refused(unpersisted), Status::Unavailable);
    fixture.pending(key(1), "/data/file", None);
    assert_eq!(fixture.replaces(key(1)), Some(TOKEN));
    assert!(fixture.deferred().is_empty() && fixture.begin_flush("/data/file").is_none());

    fixture.done(deferred(delete("/data/file", false), None));
    assert_eq!(fixture.deferred(), [("/data/file".to_owned(), Stored::File(TOKEN.to_vec()))]);

    // A write may stay open while the deferred change at its path is being applied to the bucket, but cannot be closed
    // until that has finished.
    fixture.done(Change::Create(create(key(2), "/data/file", WriteType::AsyncThrough)));
    let id = fixture.begin_flush("/data/file").unwrap();
    let complete = Change::Complete { file: key(2), length: 5, attributes: None, after: None };
    assert_eq!(fixture.refused(complete.clone()), Status::Unavailable);
    fixture.finish(id, Ok(()));
    fixture.done(complete);
    assert_eq!(fixture.replaces(key(2)), None);
}

#[test]
fn removals_go_before_a_marker_a_rename_and_the_end_of_their_mount() {
    let mut fixture = Fixture::with_bucket();
    fixture.done(deferred(delete("/data/out/old/part", false), Some(TOKEN)));
    fixture.done(deferred(delete("/data/out/old", false), None));
    fixture.pending(key(1), "/data/out/_SUCCESS", None);
    assert_eq!(fixture.refused(rename("/data/out", "/data/other", false)), Status::Unavailable);
    assert!(fixture.begin_flush("/data/out/old").is_none());
    fixture.flush("/data/out/old/part");
    assert!(!fixture.can_persist(key(1)));
    fixture.flush("/data/out/old");
    assert!(fixture.can_persist(key(1)));

    fixture.done(deferred(delete("/data/out/_SUCCESS", false), None));
    fixture.done(deferred(delete("/data/refused", false), Some(TOKEN)));
    let unmount = Change::MountRemove { path: "/data".to_owned() };
    assert_eq!(fixture.refused(unmount.clone()), Status::FileBusy);
    fixture.now_ms += 60_000;
    fixture.done(unmount);
    assert_eq!(fixture.deferred(), []);
}

#[test]
fn the_removal_of_a_private_file_or_a_marker_is_not_deferred_nor_continued_by_a_recovery() {
    let mut fixture = Fixture::with_bucket();
    fixture.done(chmod("/data/private", 0o600));
    for text in ["/data/private", "/data/_SUCCESS"] {
        assert_eq!(fixture.refused(deferred(delete(text, false), Some(TOKEN))), Status::Unavailable);
    }
    fixture.done(chmod("/data/directory/private", 0o600));
    assert_eq!(fixture.refused(deferred(delete("/data/directory", false), None)), Status::Unavailable);
    fixture.done(deferred(delete("/data/public", false), Some(TOKEN)));
    assert_eq!(fixture.state.recover(Vec::new(), fixture.now_ms, fixture.now_ms).changes, ["/data/public"]);
    assert_eq!(fixture.deferred(), []);
}

/// The fixture checks all invariants after each command, and that a refusal changes nothing.
#[test]
fn commands_in_any_order_keep_the_invariants_and_the_bucket_can_always_catch_up() {
    const PATHS: [&str; 6] = ["/data/a", "/data/b", "/data/a/a", "/data/a/b", "/data/b/a", "/data/a/a/a"];
    const SEEDS: u8 = if option_env!("CITIUS_FULL_SIZE").is_some() { 200 } else { 60 };
    for seed in 0..SEEDS {
        let mut fixture = Fixture::with_bucket();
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
                6 => match fixture.state.tree().resolve(&path(one)).unwrap().writer {
                    Some(writer) => Change::Complete { file: writer.key, length: 5, attributes: None, after: None },
                    None => continue,
                },
                7 => {
                    intents.extend(fixture.begin_flush(one));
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
            fixture.deferred().into_iter().find(|(text, _)| fixture.state.tree().can_flush(&path(text)))
        {
            fixture.flush(&next);
        }
        assert_eq!(fixture.deferred(), [], "seed {seed}");
    }
}

/// Another program can replace a stored object at any moment, so only its store can rename it.
#[test]
fn the_rename_of_what_is_stored_is_never_deferred() {
    let mut fixture = Fixture::with_bucket();
    fixture.pending(key(1), "/data/overwritten", Some(TOKEN));
    fixture.pending(key(2), "/data/directory/new", None);
    for (from, source) in [("/data/object", Some(TOKEN)), ("/data/overwritten", None), ("/data/directory", None)] {
        assert_eq!(fixture.refused(deferred(rename(from, "/data/to", false), source)), Status::Unavailable, "{from}");
    }
}

#[test]
fn a_renamed_directory_waits_for_its_removals_and_takes_its_other_pending_changes_along() {
    let mut fixture = Fixture::with_bucket();
    fixture.done(deferred(delete("/data/a/gone", false), Some(TOKEN)));
    fixture.done(deferred(mkdir("/data/a/new", false), None));
    fixture.pending(key(1), "/data/a/new/f", None);
    let exchange = Change::Exchange(Box::new(ExchangeChange::Begin(["/data/x".into(), "/data/a".into()])));
    for change in [exchange, rename("/data/a", "/data/b", false)] {
        assert_eq!(fixture.refused(change), Status::Unavailable);
    }
    fixture.flush("/data/a/gone");
    fixture.carry_out(rename("/data/a", "/data/b", false));
    assert_eq!(fixture.deferred(), [("/data/b/new".to_owned(), Stored::Nothing)]);
    assert_eq!(fixture.listed("/data/b/new", ""), [("f", Seen::File(key(1)))]);
}

/// The version may have been forgotten because another program has replaced it. That object must not be overwritten.
#[test]
fn a_forgotten_removal_keeps_its_path_from_an_open_writer() {
    let mut fixture = Fixture::with_bucket();
    fixture.done(deferred(delete("/data/log", false), Some(TOKEN)));
    fixture.done(Change::Create(overwrite(key(1), "/data/log", WriteType::AsyncThrough, Some(TOKEN))));
    fixture.done(conditions::forget("/data/log"));
    fixture.done(Change::Complete { file: key(1), length: 5, attributes: None, after: None });
    assert_eq!(fixture.replaces(key(1)), None);
}
