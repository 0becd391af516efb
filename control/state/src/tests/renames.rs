//! Tests of the uploads that a rename waits for: a stored file stays stored under one of its names, and a rename that
//! the store refuses leaves both names as they were.

use super::*;

const FILE: FileKey = FileKey([0xf1; 16]);
const ATTEMPT: FileKey = FileKey([0xf2; 16]);
const OTHER: FileKey = FileKey([0xf3; 16]);
const OLD: Option<&[u8]> = Some(b"old");

fn attempt() -> Change {
    Change::PersistBegin { file: FILE, attempt: ATTEMPT, publisher: publisher(1, 1) }
}

fn refusal(intent: IntentId) -> Change {
    Change::IntentDone { intent, result: Err(Failure::new(Status::PermissionDenied, "the bucket refuses")) }
}

impl Fixture {
    fn upload_of(&self, rename: IntentId) -> Upload {
        self.state.intents.get(rename).unwrap().upload
    }

    fn destination(&self) -> (NamespacePath, Option<&[u8]>) {
        self.state.in_flight().destination_of(self.state.files.by_key(FILE).unwrap())
    }

    /// Begins to rename a new file of the backlog over one that replaces a stored version.
    fn begin_save(&mut self) -> IntentId {
        self.pending(FILE, "/data/f.tmp", None);
        self.pending(OTHER, "/data/f", OLD);
        self.begun(storing(rename("/data/f.tmp", "/data/f", true))).0
    }
}

#[test]
fn a_file_that_replaces_a_version_is_uploaded_before_the_store_renames_it() {
    for write_type in [WriteType::AsyncThrough, WriteType::MustCache] {
        let mut fixture = Fixture::with_bucket();
        fixture.done(Change::Create(overwrite(FILE, "/data/a", write_type, OLD)));
        fixture.done(Change::Complete { file: FILE, length: 5, attributes: None, after: None });
        let (id, _) = fixture.begun(rename("/data/a", "/data/b", false));
        fixture.restart();
        assert_eq!((fixture.upload_of(id), fixture.destination()), (Upload::ToSource, (path("/data/a"), OLD)));
        assert_eq!(fixture.refused(Change::Create(overwrite(OTHER, "/data/a", write_type, None))), Status::Unavailable);

        fixture.upload(FILE, ATTEMPT, b"new");
        let intent = fixture.state.intents.get(id).unwrap();
        assert_eq!((intent.upload, intent.moves_overlay_file), (Upload::Done, false));
        assert_eq!(intent.versions.source.as_deref(), Some(&b"new"[..]));
        fixture.finish(id, Ok(()));
        assert_eq!(fixture.listed("/data", ""), []);
    }
}

#[test]
fn a_directory_with_a_replaced_version_waits_for_its_backlog_and_takes_other_files_along() {
    let mut fixture = Fixture::with_bucket();
    fixture.done(Change::Create(overwrite(FILE, "/data/d/e/f", WriteType::MustCache, OLD)));
    fixture.done(Change::Complete { file: FILE, length: 5, attributes: None, after: None });
    fixture.pending(key(1), "/data/d/new", None);
    fixture.file(key(2), "/data/d/in-memory");
    let (id, _) = fixture.begun(rename("/data/d", "/data/to", false));
    fixture.upload(FILE, ATTEMPT, b"new");
    assert_eq!(fixture.upload_of(id), Upload::ToSource);
    fixture.upload(key(1), key(3), b"new");
    assert_eq!(fixture.upload_of(id), Upload::Done);
    fixture.finish(id, Ok(()));
    assert_eq!(fixture.listed("/data/to", ""), [("in-memory", Seen::File(key(2)))]);
}

#[test]
fn a_file_is_uploaded_before_it_is_renamed_onto_a_link_of_a_folder() {
    let mut fixture = Fixture::new();
    fixture.file(FILE, "/a");
    let (id, _) = fixture.begun(storing(seeing(rename("/a", "/link", true), None, Some(b""))));
    assert_eq!((fixture.upload_of(id), fixture.destination()), (Upload::ToSource, (path("/a"), None)));
    assert!(fixture.can_persist(FILE));
}

/// Regression: the marker waited for the target, which could not be persisted while the rename had claimed it.
#[test]
fn a_marker_that_a_rename_uploads_waits_only_for_the_files_of_that_rename() {
    for (from, to, count) in [("/data/d/_SUCCESS", "/data/d/part", 0), ("/data/d", "/data/e", 1)] {
        let mut fixture = Fixture::with_bucket();
        fixture.pending(key(1), "/data/d/part", None);
        fixture.pending(FILE, "/data/d/_SUCCESS", OLD);
        let awaited = |fixture: &Fixture| {
            fixture.state.in_flight().files_awaited_by(fixture.state.files.by_key(FILE).unwrap()).count()
        };
        assert_eq!(awaited(&fixture), 1);
        fixture.begun(rename(from, to, true));
        assert_eq!(awaited(&fixture), count);
    }
}

/// Regression: while the bucket refused the new content, everybody could read the old one.
#[test]
fn a_private_object_keeps_its_rights_until_it_is_replaced() {
    let onto_private = || seeing(rename("/data/new", "/data/private", true), None, OLD);
    let mut fixture = Fixture::with_bucket();
    fixture.done(chmod("/data/private", 0o600));
    fixture.pending(FILE, "/data/new", None);
    assert_eq!(fixture.refused(edit(onto_private())), Status::Unavailable);
    let (id, _) = fixture.begun(onto_private());
    assert_eq!(fixture.upload_of(id), Upload::ToTarget);
    fixture.done(refusal(id));
    assert!(fixture.state.entries.stored_entries(DATA, "")["private"].is_private());

    fixture.done(chmod("/data/new", 0o600));
    fixture.done(edit(onto_private()));
}

/// Regression: a new cluster ignored the time, because the object seemed to be another program's.
#[test]
fn a_late_upload_has_the_time_of_its_file_stored_again() {
    let mut fixture = Fixture::with_bucket();
    fixture.pending(FILE, "/data/d/f", None);
    let modified = Some(citius_wire::Time::from_ms(1));
    fixture.done(set_attributes("/data/d/f", Attributes { modified, ..Attributes::default() }));
    fixture.done(Change::Bucket(DATA, Box::new(BucketChange::Stored("d".into(), u64::MAX))));
    fixture.now_ms += 10_000;
    fixture.upload(FILE, ATTEMPT, b"new");
    assert_eq!(fixture.state.entries.unstored(DATA, "d").unwrap().change_of("f"), Some(Changed::Details));
}

/// Regression: a listing reads its names first, and their attributes later. If the upload of a link ended in between,
/// the link was shown as a plain file.
#[test]
fn a_link_that_was_listed_before_its_upload_is_still_a_link() {
    let mut fixture = Fixture::with_bucket();
    let mode = Some(citius_wire::SYMLINK_MODE);
    let terms = Some(Box::new(Attributes::of_mode(mode).into()));
    fixture.done(Change::Create(Create { terms, ..create(FILE, "/data/link", WriteType::AsyncThrough) }));
    fixture.done(Change::Complete { file: FILE, length: 1, attributes: None, after: None });
    let mut listed = citius_wire::FileInfo {
        path: "link".into(),
        kind: citius_wire::EntryKind::File,
        length: 1,
        modified_ms: 0,
        version: FILE,
        persistence: citius_wire::Persistence::Pending,
        block_bytes: 0,
        mount: DATA,
        is_mount: false,
        attributes: None,
        has_acl: false,
        etag: None,
        own: Default::default(),
    };
    fixture.upload(FILE, ATTEMPT, b"new");
    crate::Rights::of(&fixture.state).describe("link", &mut listed);
    assert_eq!(listed.attributes.unwrap().mode, mode);
}

#[test]
fn other_files_move_in_the_log() {
    let mut fixture = Fixture::with_bucket();
    fixture.pending(FILE, "/data/pending", None);
    fixture.file(OTHER, "/data/in-memory");
    for change in [rename("/data/pending", "/data/a", false), storing(rename("/data/in-memory", "/data/b", false))] {
        let (id, _) = fixture.begun(change);
        assert_eq!(fixture.upload_of(id), Upload::None);
    }
    assert_eq!(fixture.refused(attempt()), Status::Unavailable);
}

#[test]
fn the_upload_under_the_new_name_is_the_rename() {
    let mut fixture = Fixture::with_bucket();
    let id = fixture.begin_save();
    let caller = Caller { client: ALICE, serial: Serial(fixture.serial) };
    fixture.restart();
    assert_eq!((fixture.upload_of(id), fixture.destination()), (Upload::ToTarget, (path("/data/f"), OLD)));
    assert_eq!(fixture.listed("/data", ""), [("f", Seen::File(OTHER)), ("f.tmp", Seen::File(FILE))]);
    assert!(!fixture.can_persist(OTHER));

    fixture.upload(FILE, ATTEMPT, b"new");
    assert_eq!((fixture.listed("/data", ""), fixture.state.intents.iter().count()), (vec![], 0));
    let version = FileKey::of_version(DATA, "f", b"new");
    assert_eq!(fixture.state.write_outcomes.get(FILE), Some(WriteOutcome::Persisted(version, false)));
    assert_eq!(fixture.state.sessions.answer(caller), Ok(Some(&Ok(Reply::Done))));
}

#[test]
fn a_refused_rename_cancels_its_upload_and_leaves_both_names() {
    let mut fixture = Fixture::with_bucket();
    let id = fixture.begin_save();
    fixture.done(attempt());
    fixture.done(stage(ATTEMPT));
    fixture.done(refusal(id));
    let (orphan, upload) = fixture.state.orphaned_uploads().next().unwrap();
    assert_eq!((orphan, upload.store_path.as_str()), (ATTEMPT, "f"));
    assert_eq!(fixture.refused(intend(ATTEMPT)), Status::Aborted);
    assert_eq!(fixture.listed("/data", ""), [("f", Seen::File(OTHER)), ("f.tmp", Seen::File(FILE))]);
    assert_eq!((fixture.destination(), fixture.replaces(OTHER)), ((path("/data/f.tmp"), None), OLD));
}

#[test]
fn a_rename_cannot_fail_while_its_upload_may_be_appearing() {
    let mut fixture = Fixture::with_bucket();
    let id = fixture.begin_save();
    for change in [attempt(), intend(ATTEMPT), register(1, 2)] {
        fixture.done(change);
    }
    assert!(!fixture.state.in_flight().can_end_uploads(fixture.state.intents.get(id).unwrap()));
    assert_eq!(fixture.refused(refusal(id)), Status::Unavailable);
    fixture.done(Change::PublishFailed { file: ATTEMPT });
    fixture.done(refusal(id));
}

#[test]
fn a_recovery_abandons_a_rename_with_its_upload() {
    let mut fixture = Fixture::with_bucket();
    fixture.begin_save();
    fixture.done(attempt());
    fixture.done(intend(ATTEMPT));
    let abandoned = fixture.state.recover(Vec::new(), fixture.now_ms, fixture.now_ms);
    fixture.state.validate();
    assert_eq!(abandoned.changes, ["/data/f.tmp", "/data/f"]);
    assert_eq!(fixture.destination(), (path("/data/f.tmp"), None));
}
