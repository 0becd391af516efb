//! Tests of mkdir, delete and rename.

use super::*;

fn failed(status: Status) -> Result<(), Failure> {
    Err(Failure::new(status, "the under-store would not do it"))
}

#[test]
fn a_delete_aborts_writes_at_once_and_drops_files_when_it_is_done() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/d/f");
    fixture.file(key(2), "/d/sub/g");
    fixture.file(key(3), "/e");
    fixture.done(Change::Create(create(key(4), "/d/w", WriteType::CacheThrough)));
    fixture.done(stage(key(4)));
    let (intent, effects) = fixture.begun(delete("/d", true));
    assert_eq!(dropped_and_aborted(&effects, &fixture), (vec![key(4)], vec![(key(4), AbortReason::Deleted)]));
    for (at, seen) in [("/d", Seen::Implied), ("/d/f", Seen::File(key(1))), ("/d/what/the/store/has", Seen::None)] {
        assert_eq!(fixture.seen(at), seen, "{at}");
        let at = citius_wire::NamespacePath::parse(at).unwrap();
        assert!(fixture.state.tree().resolve(&at).unwrap().is_changing, "cached metadata of {at} must not be used");
    }
    let logged = fixture.state.intents.get(intent).unwrap();
    assert_eq!((logged.store_path.as_str(), logged.store_path_to.as_str(), logged.mount), ("d", "", ROOT));

    let (mut forgotten, _) = dropped_and_aborted(&fixture.finish(intent, Ok(())), &fixture);
    forgotten.sort();
    assert_eq!(forgotten, [key(1), key(2)]);
    assert_eq!((fixture.seen("/d"), fixture.state.intents.iter().count()), (Seen::None, 0));
    let close = fixture.refused(Change::Complete { file: key(4), length: 1, attributes: None, after: None });
    assert_eq!(close, Status::Aborted);
    assert_eq!(fixture.finish(intent, Ok(())), [], "the next leader may repeat it");
}

/// An older version in the under-store appeared in place of a file in memory whose deletion had failed.
#[test]
fn a_failed_delete_keeps_files_in_memory() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/data/f");
    let (intent, effects) = fixture.begun(delete("/data/f", false));
    assert_eq!((fixture.seen("/data/f"), effects), (Seen::File(key(1)), vec![]));
    fixture.finish(intent, failed(Status::UnderStore));
    assert_eq!(fixture.seen("/data/f"), Seen::File(key(1)));
}

#[test]
fn invalid_deletes_are_refused() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/d/f");
    fixture.done(mount_add("/m/inner"));
    for (change, status) in [
        (delete("/d", false), Status::NotEmpty),
        (delete("/", true), Status::InvalidArgument),
        (delete("/data", true), Status::InvalidArgument),
        (delete("/m", true), Status::InvalidArgument),
        (delete("/d/f/x", false), Status::NotADirectory),
        (begin(Action::Delete { path: "/d/../..".to_owned(), recursive: true }), Status::EscapesMount),
    ] {
        assert_eq!(fixture.refused(change.clone()), status, "{change:?}");
    }
    let action = Action::Delete { path: "/d/f".to_owned(), recursive: false };
    let elsewhere = Change::IntentBegin { mount: DATA, action, versions: PriorVersions::default(), must_store: false };
    assert_eq!(fixture.refused(elsewhere), Status::Unavailable, "the mounts have changed");
}

#[test]
fn claimed_names_refuse_other_operations() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/to/sibling");
    let (first, _) = fixture.begun(delete("/del", true));
    let (second, _) = fixture.begun(rename("/from", "/to/x", false));
    let (third, _) = fixture.begun(mkdir("/new/dir", false));
    for change in [
        Change::Create(create(key(9), "/del", WriteType::MustCache)),
        Change::Create(create(key(9), "/del/f", WriteType::MustCache)),
        Change::Create(create(key(9), "/from/f", WriteType::MustCache)),
        Change::Create(create(key(9), "/to/x/f", WriteType::MustCache)),
        Change::Create(create(key(9), "/new/dir", WriteType::MustCache)),
        delete("/del", true),
        delete("/del/x", true),
        delete("/from", true),
        delete("/to", true),
        delete("/new", true),
        rename("/to", "/elsewhere", false),
        rename("/elsewhere", "/from", false),
        rename("/from/a", "/b", false),
        mkdir("/del/x", true),
        mkdir("/new/dir", true),
    ] {
        assert_eq!(fixture.refused(change.clone()), Status::Unavailable, "{change:?}");
    }
    // Mkdir claims only the name of the directory, not the names below it.
    fixture.done(Change::Create(create(key(2), "/new/dir/f", WriteType::MustCache)));
    fixture.begun(mkdir("/new/other", false));
    for intent in [first, second, third] {
        fixture.finish(intent, Ok(()));
    }
    fixture.done(Change::Create(create(key(3), "/del/f", WriteType::MustCache)));
}

#[test]
fn invalid_mkdirs_are_refused() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/d/f");
    fixture.done(Change::Create(create(key(2), "/w", WriteType::MustCache)));
    for (change, status) in [
        (mkdir("/d/f", true), Status::AlreadyExists),
        (mkdir("/d", false), Status::AlreadyExists),
        (mkdir("/data", true), Status::AlreadyExists),
        (mkdir("/w", true), Status::FileBusy),
        (mkdir("/w/x", true), Status::NotADirectory),
    ] {
        assert_eq!(fixture.refused(change.clone()), status, "{change:?}");
    }
    fixture.begun(mkdir("/d", true));
}

#[test]
fn a_renamed_file_keeps_its_blocks() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/data/a");
    fixture.done(register(2, 1));
    let before = fixture.state.files.by_key(key(1)).unwrap();
    let (intent, effects) = fixture.begun(rename("/data/a", "/data/deep/b", false));
    assert_eq!(effects, []);
    let logged = fixture.state.intents.get(intent).unwrap();
    assert!(logged.moves_overlay_file);
    assert_eq!((logged.store_path.as_str(), logged.store_path_to.as_str()), ("a", "deep/b"));
    assert_eq!(fixture.seen("/data/a"), Seen::File(key(1)), "the file is always visible under one of its names");
    fixture.finish(intent, Ok(()));
    assert_eq!((fixture.seen("/data/a"), fixture.seen("/data/deep/b")), (Seen::None, Seen::File(key(1))));
    assert_eq!(fixture.seen("/data/deep"), Seen::Implied);
    let after = fixture.state.files.by_key(key(1)).unwrap();
    assert_eq!(after, before, "placement, epoch and inode stay the same");
    assert_eq!(fixture.state.tree().path_of(after), path("/data/deep/b"));
}

#[test]
fn a_failed_rename_moves_nothing() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/a");
    fixture.file(key(2), "/b");
    let (intent, _) = fixture.begun(rename("/a", "/b", true));
    fixture.finish(intent, failed(Status::UnderStore));
    assert_eq!((fixture.seen("/a"), fixture.seen("/b")), (Seen::File(key(1)), Seen::File(key(2))));
}

#[test]
fn a_rename_replaces_an_existing_file() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/a");
    fixture.file(key(2), "/b");
    assert_eq!(fixture.refused(rename("/a", "/b", false)), Status::AlreadyExists);
    let (intent, _) = fixture.begun(rename("/a", "/b", true));
    assert_eq!(dropped_and_aborted(&fixture.finish(intent, Ok(())), &fixture), (vec![key(2)], vec![]));
    assert_eq!((fixture.seen("/a"), fixture.seen("/b")), (Seen::None, Seen::File(key(1))));
    // The moved file may exist only in the under-store. Then the state knows just the file that it replaces.
    let (intent, _) = fixture.begun(rename("/stored", "/b", true));
    assert!(!fixture.state.intents.get(intent).unwrap().moves_overlay_file);
    assert_eq!(dropped_and_aborted(&fixture.finish(intent, Ok(())), &fixture), (vec![key(1)], vec![]));
    assert_eq!(fixture.seen("/b"), Seen::None);
    assert_eq!(fixture.state.tree().inode_count(), 2);
}

#[test]
fn renaming_a_directory_moves_its_files_and_aborts_its_writes() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/d/f");
    fixture.file(key(2), "/d/sub/g");
    fixture.done(Change::Create(create(key(3), "/d/sub/w", WriteType::CacheThrough)));
    fixture.done(Change::Create(create(key(4), "/e", WriteType::CacheThrough)));
    let (intent, effects) = fixture.begun(rename("/d", "/e", false));
    let (_, mut aborted) = dropped_and_aborted(&effects, &fixture);
    aborted.sort_by_key(|(file, _)| *file);
    assert_eq!(aborted, [(key(3), AbortReason::Renamed), (key(4), AbortReason::Renamed)]);
    fixture.finish(intent, Ok(()));
    assert_eq!(fixture.listed("/e", ""), [("f", Seen::File(key(1))), ("sub", Seen::Implied)]);
    assert_eq!(fixture.seen("/e/sub/g"), Seen::File(key(2)));
    assert_eq!(fixture.seen("/d"), Seen::None);

    let (intent, _) = fixture.begun(rename("/e/sub", "/e/bus", false));
    fixture.finish(intent, Ok(()));
    assert_eq!(fixture.seen("/e/bus/g"), Seen::File(key(2)), "within one directory");
}

#[test]
fn invalid_renames_are_refused() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/d/f");
    fixture.file(key(2), "/g");
    fixture.done(mount_add("/m/inner"));
    let long = format!("/{}", vec!["n".repeat(250); 16].join("/"));
    for (change, status) in [
        (rename("/g", "/data/g", false), Status::CrossMount),
        (rename("/data/g", "/g", false), Status::CrossMount),
        (rename("/data", "/x", false), Status::InvalidArgument),
        (rename("/g", "/data", true), Status::InvalidArgument),
        (rename("/m", "/x", false), Status::InvalidArgument),
        (rename("/g", "/m", true), Status::InvalidArgument),
        (rename("/g", "/g", true), Status::InvalidArgument),
        (rename("/d", "/d/x", true), Status::InvalidArgument),
        (rename("/d/f", "/d", true), Status::AlreadyExists),
        (rename("/g", "/d", true), Status::AlreadyExists),
        (rename("/d", "/g", true), Status::NotADirectory),
        (rename("/g/x", "/y", true), Status::NotADirectory),
        (rename("/", "/y", true), Status::InvalidArgument),
    ] {
        assert_eq!(fixture.refused(change.clone()), status, "{change:?}");
    }
    fixture.file(key(3), &format!("/deep/{}", "n".repeat(200)));
    assert_eq!(fixture.refused(rename("/deep", &long, false)), Status::InvalidName, "a path would be too long");
}
