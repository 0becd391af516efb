//! A file is persisted only if a precondition holds at its path in the under-store. These tests check how overwrites
//! and renames change that precondition, and how conflicts with other programs are recorded.

use super::*;

pub(super) fn forget(path: &str) -> Change {
    pending(PendingChange::Forget(path.to_owned()))
}

pub(super) fn conflict(file: FileKey, name: &str) -> Change {
    pending(PendingChange::RecordConflict { file, name: name.to_owned() })
}

impl Fixture {
    fn kept_paths(&self) -> Vec<String> {
        self.state.metadata().conflicts().map(|conflict| conflict.kept_at.into_string()).collect()
    }
}

#[test]
fn renamed_file_takes_the_condition_of_its_target() {
    let mut fixture = Fixture::new();
    fixture.pending(key(1), "/a", None);
    fixture.pending(key(2), "/b", Some(b"b"));
    fixture.carry_out(rename("/a", "/b", true));
    assert_eq!(fixture.replaces(key(1)), Some(&b"b"[..]));

    fixture.pending(key(3), "/a", None);
    fixture.carry_out(rename("/a", "/c", false));
    assert_eq!(fixture.replaces(key(3)), None);
    fixture.carry_out(seeing(rename("/c", "/d", true), None, Some(b"d")));
    assert_eq!(fixture.replaces(key(3)), Some(&b"d"[..]));
}

#[test]
fn version_that_was_just_persisted_is_no_conflict_for_its_successor() {
    let mut fixture = Fixture::new();
    fixture.pending(key(1), "/f", None);
    fixture.done(Change::PersistBegin { file: key(1), attempt: key(2), publisher: publisher(1, 1) });
    fixture.done(intend(key(2)));
    fixture.done(Change::Create(overwrite(key(3), "/f", WriteType::AsyncThrough, None)));
    assert_eq!(fixture.refused(conflict(key(1), "kept")), Status::Unavailable);
    assert_eq!(fixture.refused(forget("/f")), Status::Unavailable);
    fixture.done(Change::PublishDone { file: key(2), token: b"own".to_vec() });
    fixture.done(Change::Complete { file: key(3), length: 5, attributes: None, after: None });
    assert_eq!(fixture.replaces(key(3)), Some(&b"own"[..]));
}

#[test]
fn new_condition_cancels_the_attempt_and_reaches_the_next_writer() {
    let mut fixture = Fixture::new();
    fixture.pending(key(1), "/f", Some(b"gone"));
    fixture.done(Change::PersistBegin { file: key(1), attempt: key(2), publisher: publisher(1, 1) });
    fixture.done(Change::Create(overwrite(key(3), "/f", WriteType::Through, Some(b"gone"))));
    fixture.done(forget("/f"));
    assert_eq!(fixture.refused(intend(key(2))), Status::Aborted);
    assert_eq!(fixture.by(ALICE, intend(key(3))).unwrap().reply, Reply::Condition { mount: ROOT, replaces: None });
}

#[test]
fn conflicts_are_bounded_and_follow_their_files_until_these_are_renamed_or_deleted() {
    let mut fixture = Fixture::new();
    (1..=3).for_each(|number| fixture.pending(key(number), &format!("/d/{number}"), Some(b"old")));
    assert_eq!(fixture.refused(conflict(key(1), "2")), Status::AlreadyExists);
    fixture.done(conflict(key(1), "one"));
    fixture.done(conflict(key(2), "two"));
    assert_eq!(fixture.refused(conflict(key(3), "three")), Status::NoSpace);
    assert_eq!((fixture.seen("/d/1"), fixture.seen("/d/one")), (Seen::None, Seen::File(key(1))));
    assert_eq!(fixture.replaces(key(1)), None);

    fixture.restart();
    assert_eq!(fixture.replaces(key(3)), Some(&b"old"[..]));
    fixture.done(forget("/d/3"));
    fixture.carry_out(rename("/d", "/e", false));
    fixture.restart();
    assert_eq!(fixture.kept_paths(), ["/e/one", "/e/two"]);
    assert_eq!(fixture.state.metadata().conflicts().next().unwrap().path, path("/e/1"));
    fixture.carry_out(rename("/e/one", "/e/1", true));
    assert_eq!(fixture.kept_paths(), ["/e/two"]);
    fixture.carry_out(delete("/e", true));
    assert!(fixture.kept_paths().is_empty());
}

/// Regression: the conflict file had the default mode, so everybody could read what was written into a private file.
#[test]
fn a_conflict_file_is_as_private_as_the_file_of_the_folder_that_it_was_to_replace() {
    for (own, published) in [(0o600, Some(0o600)), (0o644, None)] {
        let mut fixture = Fixture::new();
        let create = overwrite(key(1), "/f", WriteType::AsyncThrough, Some(b"old"));
        fixture.done(Change::Create(Create { replaced_mode: Some(own), ..create }));
        fixture.done(Change::Complete { file: key(1), length: 5, attributes: None, after: None });
        fixture.restart();
        fixture.done(conflict(key(1), "kept"));
        let file = fixture.state.files.by_key(key(1)).unwrap();
        assert_eq!(fixture.state.attributes_to_publish(crate::Outgoing::Logged(file), None).attributes.mode, published);
    }
}
