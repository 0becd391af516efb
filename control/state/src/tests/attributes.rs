//! Tests of owner, mode and times.

use super::*;
use citius_wire::{EXTENDED_BYTES_MAX, ExtendedChange, SYMLINK_MODE};

/// The paths that have a mode, relative to their mounts.
fn modes(fixture: &Fixture) -> Vec<(&str, u32)> {
    let entries = fixture.state.entries.iter();
    entries.filter_map(|(_, path, entry)| Some((path.as_str(), entry.attributes.as_ref()?.attributes.mode?))).collect()
}

#[test]
fn attributes_follow_renames_and_deletes_of_their_subtree_only() {
    let mut fixture = Fixture::new();
    for (at, mode) in [("/d", 1), ("/d/e/f", 2), ("/d.txt", 3), ("/d0", 4), ("/to/stale", 5)] {
        fixture.done(chmod(at, mode));
    }
    let (failed, _) = fixture.begun(delete("/d", true));
    assert_eq!(fixture.refused(chmod("/d", 7)), Status::Unavailable);
    assert_eq!(fixture.refused(chmod("/d/e", 7)), Status::Unavailable);
    fixture.finish(failed, Err(Failure::new(Status::PermissionDenied, "the store refuses")));

    let (renamed, _) = fixture.begun(rename("/d", "/to", false));
    fixture.finish(renamed, Ok(()));
    assert_eq!(modes(&fixture), [("d.txt", 3), ("d0", 4), ("to", 1), ("to/e/f", 2)]);
    let (deleted, _) = fixture.begun(delete("/to", true));
    fixture.finish(deleted, Ok(()));
    assert_eq!(modes(&fixture), [("d.txt", 3), ("d0", 4)]);
}

/// In a bucket, another program can put an object where a private directory is.
#[test]
fn a_file_takes_nothing_from_the_directory_that_it_hides() {
    let rename = |from: &str, to: &str| Action::Rename { from: from.to_owned(), to: to.to_owned(), overwrite: true };
    for action in [rename("/d", "/e"), rename("/e", "/d"), Action::Delete { path: "/d".to_owned(), recursive: false }] {
        let mut fixture = Fixture::new();
        fixture.done(chmod("/d/private", 0o600));
        let (intent, _) = fixture.begun(seeing(begin(action), Some(b"v1"), None));
        fixture.finish(intent, Ok(()));
        assert_eq!(modes(&fixture), [("d/private", 0o600)]);
    }
}

#[test]
fn new_content_unsets_only_the_modification_time() {
    let writes: [fn(&mut Fixture); 2] = [
        |fixture| fixture.file(key(1), "/f"),
        |fixture| {
            fixture.done(Change::Create(overwrite(key(1), "/f", WriteType::CacheThrough, Some(b"v1"))));
            fixture.done(intend(key(1)));
            fixture.done(Change::PublishDone { file: key(1), token: b"v2".to_vec() });
        },
    ];
    for write in writes {
        let mut fixture = Fixture::new();
        fixture.done(set_attributes(
            "/f",
            Attributes { modified: Some(citius_wire::Time::from_ms(7)), ..Attributes::default() },
        ));
        fixture.done(chmod("/f", 0o600));
        let shown = |fixture: &Fixture, later_ms| {
            rights(&fixture.state).attributes(ROOT, "f", citius_wire::EntryKind::File, CONTENT_MS + later_ms).unwrap()
        };
        assert_eq!(
            [0, 999, 1000].map(|later_ms| shown(&fixture, later_ms).modified.map(|time| time.ms)),
            [Some(7), Some(7), None]
        );
        write(&mut fixture);
        assert_eq!(*shown(&fixture, 0), Attributes { mode: Some(0o600), ..Attributes::default() });
    }
}

#[test]
fn an_aborted_write_keeps_attributes_only_for_an_existing_file() {
    let mut fixture = Fixture::new();
    fixture.file(key(9), "/in-memory");
    for (number, at, replaces) in [(1, "/new", None), (2, "/stored", Some(&b"v1"[..])), (3, "/in-memory", None)] {
        fixture.done(Change::Create(overwrite(key(number), at, WriteType::CacheThrough, replaces)));
        fixture.done(chmod(at, 1));
        fixture.done(Change::Abort { file: key(number), reason: AbortReason::Writer });
    }
    assert_eq!(modes(&fixture), [("in-memory", 1), ("stored", 1)]);
}

#[test]
fn a_full_table_takes_changes_but_no_new_paths_until_a_mount_is_removed() {
    let mut fixture = Fixture::new();
    for number in 0..8 {
        fixture.done(chmod(&format!("/data/{number}"), 1));
    }
    assert_eq!(fixture.refused(chmod("/more", 1)), Status::NoSpace);
    fixture.done(chmod("/data/0", 2));
    fixture.done(Change::MountRemove { path: "/data".to_owned() });
    fixture.done(chmod("/more", 1));
    assert_eq!(modes(&fixture), [("more", 1)]);
}

#[test]
fn extended_attributes_are_bounded_and_survive_a_rename_and_a_restart() {
    let set = |path: &str, bytes: Option<usize>| {
        let change = ExtendedChange { path: path.into(), name: "n".into(), value: bytes.map(|count| vec![1; count]) };
        Change::SetExtendedAttribute { mount: ROOT, change: Box::new(change) }
    };
    let mut fixture = Fixture::new();
    assert_eq!(fixture.refused(set("/a", Some(EXTENDED_BYTES_MAX))), Status::NoSpace);
    for at in ["/a", "/b", "/b"] {
        fixture.done(set(at, Some(EXTENDED_BYTES_MAX - 1)));
    }
    assert_eq!(fixture.refused(set("/d/c", Some(1))), Status::NoSpace);
    fixture.done(set("/a", None));
    fixture.done(set("/d/c", Some(1)));
    let (renamed, _) = fixture.begun(rename("/d", "/e", false));
    fixture.finish(renamed, Ok(()));
    fixture.restart();
    assert_eq!(fixture.state.entries.extended_attributes(ROOT, "e/c"), [("n".to_owned(), vec![1])]);
}

#[test]
fn a_symbolic_link_ignores_chmod_and_ends_with_other_content() {
    let mut fixture = Fixture::new();
    fixture.done(Change::Create(create(key(1), "/link", WriteType::MustCache)));
    fixture.done(chmod("/link", SYMLINK_MODE));
    fixture.done(Change::Complete { file: key(1), length: 1, attributes: None, after: None });
    fixture.done(chmod("/link", 0o600));
    assert_eq!(modes(&fixture), [("link", SYMLINK_MODE)]);
    fixture.done(Change::Create(overwrite(key(2), "/link", WriteType::MustCache, None)));
    fixture.done(Change::Complete { file: key(2), length: 1, attributes: None, after: None });
    assert_eq!(modes(&fixture), []);
}

/// rsync sets the time and then renames. The copy in the bucket has a new time, which once looked like another
/// program's change.
#[test]
fn a_time_survives_a_rename_in_an_object_store() {
    let mut fixture = Fixture::new();
    fixture.done(set_attributes(
        "/data/f",
        Attributes { modified: Some(citius_wire::Time::from_ms(7)), ..Attributes::default() },
    ));
    fixture.now_ms += 60_000;
    let (renamed, _) = fixture.begun(rename("/data/f", "/data/g", false));
    fixture.finish(renamed, Ok(()));
    let shown = |later_ms| {
        rights(&fixture.state)
            .attributes(DATA, "g", citius_wire::EntryKind::File, fixture.now_ms + later_ms)?
            .modified
            .map(|time| time.ms)
    };
    assert_eq!([0, 2000, 2001].map(shown), [Some(7), Some(7), None]);
}

pub(super) fn rights(state: &crate::State) -> crate::Rights<'_> {
    crate::Rights::of(state)
}
