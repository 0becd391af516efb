//! Tests that a discard gives up the pending changes at and below its path, and nothing else.

use super::*;

pub(super) fn discard(path: &str) -> Change {
    pending(PendingChange::Discard(path.to_owned()))
}

#[test]
fn discarded_paths_show_what_the_bucket_has() {
    let mut fixture = Fixture::with_bucket();
    fixture.done(edit(mkdir("/data/d/new", false)));
    fixture.done(edit(seeing(delete("/data/d/removed", false), Some(b"v1"), None)));
    fixture.pending(key(1), "/data/d/new/f", None);
    fixture.pending(key(2), "/data/d/overwritten", Some(b"v1"));
    fixture.pending(key(3), "/data/d2", Some(b"v1"));
    fixture.done(Change::PersistBegin { file: key(2), attempt: key(4), publisher: publisher(1, 1) });
    fixture.done(stage(key(4)));

    let effects = fixture.done(discard("/data/d"));
    let (mut dropped, _) = dropped_and_aborted(&effects, &fixture);
    dropped.sort();
    assert_eq!(dropped, [key(1), key(2)]);
    assert!(effects.contains(&Effect::OrphanedUpload(key(4))));
    assert_eq!(fixture.refused(intend(key(4))), Status::Aborted);
    assert_eq!((fixture.listed("/data", ""), fixture.deferred()), (vec![("d2", Seen::File(key(3)))], vec![]));
    assert_eq!(fixture.replaces(key(3)), Some(&b"v1"[..]));
}

#[test]
fn only_a_version_that_shows_again_keeps_the_mode_of_its_path() {
    let mut fixture = Fixture::with_bucket();
    fixture.done(edit(mkdir("/data/d/directory", false)));
    fixture.pending(key(1), "/data/d/new", None);
    fixture.pending(key(2), "/data/d/overwritten", Some(b"v1"));
    for name in ["directory", "new", "overwritten"] {
        fixture.done(chmod(&format!("/data/d/{name}"), 0o600));
    }
    fixture.done(discard("/data/d"));
    let entries = fixture.state.entries.stored_entries(DATA, "d");
    let private = entries.iter().filter(|(_, entry)| entry.attributes.mode == Some(0o600));
    assert_eq!(Vec::from_iter(private.map(|(name, _)| name.to_string())), ["overwritten"]);
}

#[test]
fn nothing_is_discarded_while_it_is_written_or_may_be_reaching_the_bucket() {
    let mut fixture = Fixture::with_bucket();
    fixture.done(Change::Create(create(key(1), "/data/open/f", WriteType::AsyncThrough)));
    assert_eq!(fixture.refused(discard("/data/open")), Status::FileBusy);
    fixture.pending(key(2), "/data/uploading/f", None);
    fixture.done(Change::PersistBegin { file: key(2), attempt: key(3), publisher: publisher(1, 1) });
    fixture.done(intend(key(3)));
    fixture.done(edit(mkdir("/data/flushing", false)));
    fixture.begin_flush("/data/flushing").unwrap();
    fixture.pending(key(4), "/data/renaming/f", None);
    fixture.begun(rename("/data/renaming", "/data/renamed", false));
    for path in ["/data/uploading", "/data/flushing", "/data/renaming/f"] {
        assert_eq!(fixture.refused(discard(path)), Status::Unavailable, "{path}");
    }
    assert_eq!(fixture.refused(discard("/data")), Status::InvalidArgument);
}

/// Regression: a link came back as a plain file, and a program without its mode.
#[test]
fn stored_content_that_shows_again_has_its_former_attributes() {
    let mut fixture = Fixture::with_bucket();
    for name in ["deleted", "overwritten", "renamed-onto"] {
        fixture.done(chmod(&format!("/data/d/{name}"), 0o755));
    }
    let before = fixture.state.entries.stored_entries(DATA, "d");
    fixture.done(edit(seeing(delete("/data/d/deleted", false), Some(b"v1"), None)));
    fixture.pending(key(1), "/data/d/overwritten", Some(b"v1"));
    fixture.done(chmod("/data/d/overwritten", 0o666));
    fixture.pending(key(2), "/data/d/new", None);
    fixture.done(edit(seeing(rename("/data/d/new", "/data/d/renamed-onto", true), None, Some(b"v1"))));
    fixture.restart();
    fixture.done(discard("/data/d"));
    assert_eq!(fixture.state.entries.stored_entries(DATA, "d"), before);
}
