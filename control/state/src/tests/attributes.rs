//! Tests of owner, mode and times.

use super::*;

/// The paths that have a mode, relative to their mounts.
fn modes(fixture: &Fixture) -> Vec<(&str, u32)> {
    let entries = fixture.state.attributes.iter();
    entries.filter_map(|(_, path, entry)| Some((path.as_str(), entry.attributes.mode?))).collect()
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

#[test]
fn new_content_unsets_only_the_modification_time() {
    let writes: [fn(&mut Fixture); 3] = [
        |fixture| fixture.file(key(1), "/f"),
        |fixture| {
            fixture.done(Change::Create(overwrite(key(1), "/f", WriteType::CacheThrough, Some(b"v1"))));
            fixture.done(intend(key(1)));
            fixture.done(Change::PublishDone { file: key(1), token: b"v2".to_vec() });
        },
        |fixture| {
            let (put, _) = fixture.begun(begin(Action::Put { path: "/f".to_owned(), overwrite: true, record: vec![] }));
            fixture.finish(put, Ok(()));
        },
    ];
    for write in writes {
        let mut fixture = Fixture::new();
        fixture.done(set_attributes("/f", Attributes { modified_ms: Some(7), ..Attributes::default() }));
        fixture.done(chmod("/f", 0o600));
        let shown = |fixture: &Fixture, later_ms| fixture.state.attributes(ROOT, "f", CONTENT_MS + later_ms).unwrap();
        assert_eq!([0, 999, 1000].map(|later_ms| shown(&fixture, later_ms).modified_ms), [Some(7), Some(7), None]);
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
