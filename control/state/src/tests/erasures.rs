//! Tests of the erasures that workers fetch.

use super::*;

fn carry_out(fixture: &mut Fixture, change: Change) {
    let (intent, _) = fixture.begun(change);
    fixture.finish(intent, Ok(()));
}

/// The paths of the erasures since the last call.
fn next_paths(fixture: &Fixture, done: &mut u64) -> Vec<String> {
    let erasures = fixture.state.erasures.after(&fixture.state.mounts, *done);
    assert_eq!((erasures.has_more, erasures.intact_mounts), (false, None));
    *done = erasures.until;
    Vec::from_iter(erasures.list.into_iter().map(|erasure| erasure.path))
}

#[test]
fn removed_and_replaced_paths_are_erased_and_new_ones_are_not() {
    let (mut fixture, done) = (Fixture::new(), &mut 0);
    fixture.file(key(1), "/new");
    fixture.pending(key(2), "/replaced", Some(b"v1"));
    assert_eq!(next_paths(&fixture, done), ["replaced"]);
    carry_out(&mut fixture, rename("/a", "/b", true));
    assert_eq!(next_paths(&fixture, done), ["b", "a"]);
    for (path, is_recursive) in [("/file", false), ("/tree", true)] {
        let (intent, _) = fixture.begun(delete(path, is_recursive));
        fixture.finish(intent, Err(Failure::new(Status::PermissionDenied, "the store refuses")));
    }
    assert_eq!(next_paths(&fixture, done), ["tree"], "a recursive delete may have stopped halfway");
    fixture.done(Change::MountRemove { path: "/data".to_owned() });
    assert_eq!(next_paths(&fixture, done), [""]);
    assert_eq!(next_paths(&fixture, &mut u64::MAX.clone()), [""; 0]);
}

#[test]
fn a_change_is_erased_in_all_mounts_that_show_its_path() {
    let (mut fixture, done) = (Fixture::new(), &mut 0);
    for (path, uri) in [("/inner", "s3a://bucket/dir/"), ("/other", "s3://bucket2/dir"), ("/outer", "/data")] {
        fixture.done(Change::MountAdd { path: path.to_owned(), spec: spec(uri), permissions: None });
    }
    let cases: [(_, &[_]); 4] = [
        ("/data/dir/file", &["file", "dir/file"]),
        ("/data/dir", &["", "dir"]),
        ("/data/dirt", &["dirt"]),
        ("/file", &["root/file", "file"]),
    ];
    for (path, erased) in cases {
        carry_out(&mut fixture, delete(path, true));
        assert_eq!(next_paths(&fixture, done), erased, "{path}");
    }
    fixture.state.erase_freed(&citius_wire::NamespacePath::parse("/inner/file").unwrap(), 0);
    assert_eq!(next_paths(&fixture, done), ["dir/file", "file"]);
    fixture.done(Change::MountRemove { path: "/inner".to_owned() });
    assert_eq!(next_paths(&fixture, done), [""], "the files of a removed mount still exist");
}

#[test]
fn a_worker_that_has_missed_too_much_erases_only_the_mounts_that_have_changed() {
    let mut fixture = Fixture::new();
    (0..20).for_each(|number| carry_out(&mut fixture, delete(&format!("/data/{number}"), false)));
    let first = fixture.state.erasures.after(&fixture.state.mounts, 0);
    assert_eq!((first.intact_mounts, first.has_more), (Some(vec![ROOT]), true));
    let second = fixture.state.erasures.after(&fixture.state.mounts, first.until);
    assert_eq!((&second.list[0].path, second.intact_mounts), (&first.until.to_string(), None));

    fixture.state.recover(Vec::new(), 0, 0);
    assert_eq!(fixture.state.erasures.after(&fixture.state.mounts, 20).intact_mounts, Some(Vec::new()));
}
