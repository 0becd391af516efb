//! Tests of modification times in buckets, and of the replicated state as a write-back cache of the attributes stored
//! there.

use super::*;
use crate::{BucketChange, Changed, LabelledObject, Stamped, StoredEntry};
use citius_wire::{Label, LabelAuthor, SYMLINK_MODE};

fn of_bucket(change: BucketChange) -> Change {
    Change::Bucket(DATA, Box::new(change))
}

fn with_bucket() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.done(of_bucket(BucketChange::Recognize));
    fixture
}

fn with_mode(mode: u32) -> StoredEntry {
    StoredEntry { attributes: Attributes { mode: Some(mode), ..Attributes::default() }, ..StoredEntry::default() }
}

fn change_of(fixture: &Fixture, directory: &str, name: &str) -> Option<Changed> {
    fixture.state.entries.unstored(DATA, directory)?.change_of(name)
}

fn store(fixture: &mut Fixture, directory: &str) {
    let last = fixture.state.entries.unstored(DATA, directory).unwrap().last;
    fixture.done(of_bucket(BucketChange::Stored(directory.to_owned(), last)));
}

#[test]
fn attributes_from_before_a_bucket_is_recognized_are_stored_too() {
    let mut fixture = Fixture::new();
    fixture.done(chmod("/data/d/f", 0o600));
    fixture.done(of_bucket(BucketChange::Recognize));
    fixture.restart();
    assert_eq!(change_of(&fixture, "d", "f"), Some(Changed::Privacy));
}

#[test]
fn a_change_that_a_write_has_missed_stays_unstored_and_keeps_its_directory() {
    let mut fixture = with_bucket();
    fixture.done(chmod("/data/d/f", 0o755));
    let written = fixture.state.entries.unstored(DATA, "d").unwrap().last;
    fixture.done(chmod("/data/d/g", 0o755));
    fixture.done(chmod("/data/d/sub/h", 0o755));
    fixture.done(of_bucket(BucketChange::Stored("d".to_owned(), written)));
    assert_eq!(["f", "g"].map(|name| change_of(&fixture, "d", name)), [None, Some(Changed::Rights)]);
    assert_eq!(fixture.refused(of_bucket(BucketChange::Evict("d".to_owned()))), Status::FileBusy);
    store(&mut fixture, "d");
    assert_eq!(Vec::from_iter(fixture.state.entries.stored_entries(DATA, "d").into_keys()), ["f", "g"]);
    fixture.done(of_bucket(BucketChange::Evict("d".to_owned())));
    assert_eq!(fixture.state.entries.described_paths(DATA), 1);
    assert!(fixture.state.entries.unstored(DATA, "d").is_none(), "an eviction is no removal");
}

#[test]
fn a_directory_with_a_write_is_not_evicted() {
    let mut fixture = with_bucket();
    fixture.done(of_bucket(BucketChange::Load(vec![("d/f".to_owned(), Some(with_mode(0o600)))])));
    fixture.done(Change::Create(create(key(1), "/data/d/sub/new", WriteType::CacheThrough)));
    assert_eq!(fixture.refused(of_bucket(BucketChange::Evict("d".to_owned()))), Status::FileBusy);
}

/// Two clusters share a bucket. One makes a directory private. The other adds a file to the directory, which updates
/// the directory's modification time. Both changes must survive.
#[test]
fn a_new_time_does_not_undo_the_chmod_of_another_cluster() {
    let mut fixture = with_bucket();
    fixture.done(of_bucket(BucketChange::Load(vec![("d".to_owned(), Some(with_mode(0o775)))])));
    fixture.file(key(1), "/data/d/f");
    fixture.done(chmod("/data/own", 0o640));
    let theirs = ["d", "own"].map(|name| (name.to_owned(), Some(with_mode(0o700))));
    fixture.done(of_bucket(BucketChange::Load(theirs.into())));
    let entries = fixture.state.entries.stored_entries(DATA, "");
    assert_eq!(entries["d"].attributes.mode, Some(0o700));
    assert_eq!(entries["d"].stamp.as_ref().unwrap().subject, Stamped::Directory);
    assert_eq!(entries["own"].attributes.mode, Some(0o640));
}

#[test]
fn a_rename_changes_the_objects_and_the_times_of_both_directories() {
    let mut fixture = with_bucket();
    fixture.done(of_bucket(BucketChange::Load(vec![("a/d/f".to_owned(), Some(with_mode(0o600)))])));
    let (intent, _) = fixture.begun(rename("/data/a/d", "/data/b/d", false));
    fixture.finish(intent, Ok(()));
    assert_eq!(change_of(&fixture, "a/d", "f"), Some(Changed::Rights));
    assert_eq!(change_of(&fixture, "b/d", "f"), Some(Changed::Privacy));
    assert_eq!(
        ["a", "b"].map(|name| fixture.state.entries.stamp(DATA, name).unwrap().modified_ms),
        [fixture.now_ms; 2]
    );
}

/// During a rename, every write of the target directory's attributes to the bucket must include the permissions of
/// arriving private files, because the files may appear right after that write.
#[test]
fn the_target_of_a_rename_is_private_in_the_bucket_for_as_long_as_the_rename_lasts() {
    let mut fixture = with_bucket();
    let entries = [("a/f", 0o600), ("a/d/g", 0o600), ("a/d/open", 0o644)];
    fixture.done(of_bucket(BucketChange::Load(
        entries.map(|(path, mode)| (path.to_owned(), Some(with_mode(mode)))).into(),
    )));
    let names = |fixture: &Fixture, directory| {
        Vec::from_iter(fixture.state.entries.entries_to_store(&fixture.state.intents, DATA, directory).into_keys())
    };
    let (of_file, _) = fixture.begun(rename("/data/a/f", "/data/b/f", false));
    let (of_directory, _) = fixture.begun(rename("/data/a/d", "/data/b/e", false));
    assert_eq!([names(&fixture, "b"), names(&fixture, "b/e")], [["f"], ["g"]]);
    assert_eq!(
        fixture.state.entries.directories_of_private_arrivals(fixture.state.intents.get(of_directory).unwrap()),
        ["b/e"]
    );
    fixture.finish(of_file, Err(Failure::new(Status::UnderStore, "no")));
    assert!(names(&fixture, "b").is_empty());
}

#[test]
fn automatic_times_never_reach_an_index() {
    let mut fixture = with_bucket();
    fixture.pending(key(1), "/data/d/f", None);
    fixture.upload(key(1), key(2), b"v1");
    assert!(fixture.state.entries.stamp(DATA, "d/f").is_some() && fixture.state.entries.stamp(DATA, "d").is_some());
    assert_eq!(fixture.state.entries.unstored_directories(DATA).count(), 0);
    fixture.done(of_bucket(BucketChange::Evict("d".to_owned())));
    assert!(fixture.state.entries.stamp(DATA, "d/f").is_none());
}

fn rights(owner: Option<&str>, mode: u32) -> Attributes {
    Attributes { owner: owner.map(str::to_owned), ..Attributes::of_mode(Some(mode)) }
}

fn rights_at(fixture: &Fixture, store_path: &str) -> Attributes {
    let rights = crate::Rights::of(&fixture.state);
    rights.attributes(DATA, store_path, citius_wire::EntryKind::File, 0).unwrap_or_default().take_rights()
}

fn learn(fixture: &mut Fixture, token: &[u8], attributes: Attributes, is_own: bool) {
    let author = if is_own { LabelAuthor::Citius { is_narrowed: false } } else { LabelAuthor::Other };
    let label = Label { attributes, author, ..Label::default() };
    let stamp = fixture.state.entries.stamp(DATA, "f").cloned();
    let object = LabelledObject { path: "f".into(), token: token.to_vec(), modified_ms: 1, label, stamp };
    fixture.done(of_bucket(BucketChange::Labels(vec![object])));
}

#[test]
fn a_label_describes_a_path_without_attributes_and_changes_no_index() {
    let mut fixture = with_bucket();
    learn(&mut fixture, b"v1", rights(Some("alice"), 0o600), true);
    fixture.restart();
    assert_eq!(rights_at(&fixture, "f"), rights(Some("alice"), 0o600));
    assert!(fixture.state.entries.stamp(DATA, "f").unwrap().is_guarded);
    learn(&mut fixture, b"v2", rights(None, SYMLINK_MODE), false);
    assert_eq!(rights_at(&fixture, "f"), rights(None, SYMLINK_MODE));
    learn(&mut fixture, b"v3", Attributes::default(), false);
    assert_eq!(rights_at(&fixture, "f"), Attributes::default());
    assert!(fixture.state.entries.unstored(DATA, "").is_none());
}

#[test]
fn a_label_only_narrows_the_rights_of_its_path() {
    let bobs = |mode| rights(Some("bob"), mode);
    for (label, is_own, expected) in [
        (rights(None, 0o777), false, bobs(0o640)),
        (rights(None, 0o604), false, bobs(0o600)),
        (rights(Some("alice"), 0o666), true, bobs(0o640)),
        (bobs(0o600), true, bobs(0o600)),
        (rights(Some("alice"), 0o600), true, rights(Some(citius_wire::ADMIN_USER), 0o600)),
    ] {
        let mut fixture = with_bucket();
        fixture.done(set_attributes("/data/f", bobs(0o640)));
        learn(&mut fixture, b"theirs", label, is_own);
        assert_eq!(rights_at(&fixture, "f"), expected);
    }
}

#[test]
fn an_entry_counts_for_the_version_that_it_names() {
    let mut fixture = with_bucket();
    learn(&mut fixture, b"v1", rights(None, 0o600), true);
    fixture.done(chmod("/data/f", 0o644));
    learn(&mut fixture, b"v1", rights(None, 0o600), true);
    assert_eq!(fixture.state.entries.stored_entries(DATA, "")["f"].attributes.mode, Some(0o644));
}

/// s3fs changes a mode by copying the object onto itself, and a copy of the bucket is younger too.
#[test]
fn only_another_program_narrows_a_younger_object_with_the_content_of_a_write() {
    for (is_narrowed, expected) in [(false, 0o664), (true, 0o600)] {
        let mut fixture = with_bucket();
        let (subject, basis) = (Stamped::Version(b"v1".to_vec()), crate::Basis::Write);
        let stamp = Some(crate::Stamp { modified_ms: 1, stamped_ms: 1, subject, basis, is_guarded: false });
        let entry = StoredEntry { stamp, ..with_mode(0o664) };
        fixture.done(of_bucket(BucketChange::Load(vec![("f".to_owned(), Some(entry))])));
        for modified_ms in [60_000, 120_000] {
            let author = LabelAuthor::Citius { is_narrowed };
            let label = Label { attributes: rights(None, 0o600), author, ..Label::default() };
            let stamp = fixture.state.entries.stamp(DATA, "f").cloned();
            let object = LabelledObject { path: "f".into(), token: b"v1".to_vec(), modified_ms, label, stamp };
            fixture.done(of_bucket(BucketChange::Labels(vec![object])));
            assert_eq!(rights_at(&fixture, "f").mode, Some(expected), "stored at {modified_ms}");
        }
    }
}

/// Another cluster has stored a private file and its index while a file of the same name was pending here.
#[test]
fn the_winner_of_a_conflict_keeps_its_attributes() {
    let mut fixture = with_bucket();
    fixture.pending(key(1), "/data/f", None);
    fixture.done(chmod("/data/f", 0o666));
    let subject = Stamped::Version(b"theirs".to_vec());
    let stamp = crate::Stamp { modified_ms: 1, stamped_ms: 1, subject, basis: crate::Basis::Write, is_guarded: false };
    let theirs = StoredEntry { stamp: Some(stamp), ..with_mode(0o600) };
    fixture.done(of_bucket(BucketChange::Load(vec![("f".to_owned(), Some(theirs.clone()))])));
    fixture.restart();
    assert_eq!(fixture.state.entries.stored_entries(DATA, "")["f"], theirs);
    fixture.done(pending(PendingChange::RecordConflict { file: key(1), name: "g".into() }));
    assert_eq!(["f", "g"].map(|name| rights_at(&fixture, name).mode), [Some(0o600), Some(0o666)]);
}
