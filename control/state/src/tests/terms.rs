//! Tests of the attributes and conditions that come with a create, a close or a mkdir.

use super::attributes::rights;
use super::*;
use crate::{SetOccasion, SetOnFile};
use citius_wire::{AttributeChange, EntryKind, Expected, StableId, Time, WriteTerms};

const TIME: Time = Time::from_ns(1_000_000_007);

fn dated(mode: u32) -> Attributes {
    Attributes { mode: Some(mode), modified: Some(TIME), ..Attributes::default() }
}

fn create_with(number: u8, write_type: WriteType, replaces: Option<&[u8]>, terms: WriteTerms) -> Change {
    Change::Create(Create { terms: Some(terms.into()), ..overwrite(key(number), "/f", write_type, replaces) })
}

fn publish(number: u8) -> Change {
    Change::PublishDone { file: key(number), token: vec![number] }
}

fn set_on_file(name: &str, attributes: Attributes, occasion: SetOccasion) -> Change {
    let change = AttributeChange { attributes, ..AttributeChange::default() };
    Change::SetOnFile(SetOnFile { mount: ROOT, store_path: name.into(), change, occasion }.into())
}

/// Returns the mode and modification time that are shown for `/f` if the under-store reports the time `content_ms`.
fn shown(fixture: &Fixture, content_ms: u64) -> (Option<u32>, Option<Time>) {
    let attributes = rights(&fixture.state).attributes(ROOT, "f", EntryKind::File, content_ms).unwrap_or_default();
    (attributes.mode, attributes.modified)
}

#[test]
fn narrow_rights_come_before_the_content_and_all_else_with_it() {
    for (old, new, meanwhile) in [(0o644, 0o600, 0o600), (0o600, 0o644, 0o600), (0o604, 0o640, 0o600)] {
        let fixture = &mut Fixture::new();
        fixture.done(chmod("/f", old));
        fixture.done(create_with(1, WriteType::Through, Some(b"old"), dated(new).into()));
        assert_eq!(shown(fixture, CONTENT_MS), (Some(old), None));
        fixture.done(intend(key(1)));
        fixture.restart();
        assert_eq!(shown(fixture, CONTENT_MS), (Some(meanwhile), None));
        fixture.done(publish(1));
        fixture.restart();
        assert_eq!(shown(fixture, CONTENT_MS), (Some(new), Some(TIME)));
        fixture.done(set_on_file("f", dated(new), SetOccasion::Publication));
        assert_eq!(shown(fixture, TIME.ms), (Some(new), Some(TIME)));
        assert_eq!(shown(fixture, CONTENT_MS + 1000), (Some(new), None), "another program has changed it");
    }
}

#[test]
fn a_crowded_log_keeps_of_a_folders_files_only_the_modes_that_may_keep_somebody_out() {
    let fixture = &mut Fixture::new();
    let is_kept = |fixture: &mut Fixture, name: &str, mode, occasion| {
        fixture.done(set_attributes(&format!("/{name}"), dated(mode)));
        fixture.done(set_on_file(name, dated(mode), occasion));
        fixture.state.entries.attributes(ROOT, name).is_some()
    };
    let published = (0..100).filter(|name| is_kept(fixture, &name.to_string(), 0o755, SetOccasion::Publication));
    assert_eq!(published.count(), 4);
    assert!(is_kept(fixture, "private", 0o640, SetOccasion::Publication));
    assert!(is_kept(fixture, "protected", 0o444, SetOccasion::Request { modified_ms_max: None }));
    fixture.done(crate::AccessChange::AddUser(citius_wire::User::new("ada", citius_wire::UserRole::Writer)).into());
    assert!(is_kept(fixture, "with users", 0o755, SetOccasion::Publication));
}

/// A chmod wins over the mode of a write in progress. Otherwise a writer could undo what an administrator has done
/// meanwhile.
#[test]
fn a_chmod_during_a_write_overrules_its_rights() {
    let fixture = &mut Fixture::new();
    fixture.done(create_with(1, WriteType::Through, Some(b"old"), dated(0o666).into()));
    for change in [chmod("/f", 0o600), intend(key(1)), publish(1)] {
        fixture.done(change);
    }
    assert_eq!(shown(fixture, CONTENT_MS), (Some(0o600), Some(TIME)));
}

#[test]
fn the_attributes_of_a_close_win_and_end_with_a_failed_publication() {
    let fixture = &mut Fixture::new();
    fixture.done(create_with(1, WriteType::Through, None, dated(0o666).into()));
    let attributes = Some(Attributes::of_mode(Some(0o400)).into());
    let publisher = publisher(1, 1);
    fixture.done(Change::PublishIntent {
        file: key(1),
        length: 5,
        record: RECORD.to_vec(),
        publisher,
        attributes,
        is_labelled: false,
    });
    assert_eq!(shown(fixture, CONTENT_MS), (Some(0o400), None));
    fixture.done(Change::PublishFailed { file: key(1) });
    assert_eq!(shown(fixture, CONTENT_MS), (None, None));

    fixture.done(create_with(2, WriteType::MustCache, None, dated(0o666).into()));
    assert_eq!(
        fixture.refused(Change::Complete { file: key(2), length: 1, attributes: Some(dated(!0).into()), after: None }),
        Status::InvalidArgument
    );
    fixture.done(Change::Complete {
        file: key(2),
        length: 1,
        attributes: Some(Attributes::of_mode(Some(0o640)).into()),
        after: None,
    });
    let modified_ms = fixture.state.files.by_key(key(2)).unwrap().modified_ms;
    assert_eq!(shown(fixture, modified_ms), (Some(0o640), Some(TIME)));
}

#[test]
fn a_create_whose_terms_do_not_hold_takes_no_path() {
    let fixture = &mut Fixture::new();
    let Reply::Identified(id) = fixture.by(ALICE, Change::Identify("/f".to_owned())).unwrap().reply else { panic!() };
    let replaces = Expected::Version(FileKey::of_version(ROOT, "f", b"1"));
    let create = |id, token: &[u8]| {
        create_with(1, WriteType::Through, Some(token), WriteTerms { id: Some(id), replaces, ..dated(0o600).into() })
    };
    assert_eq!(fixture.refused(create(id, b"2")), Status::VersionChanged);
    assert_eq!(fixture.refused(create(StableId(id.0 + 1), b"1")), Status::NotFound);
    assert_eq!(shown(fixture, CONTENT_MS), (None, None));
    fixture.done(create(id, b"1"));
}

#[test]
fn a_directory_gets_its_attributes_only_if_it_is_made() {
    for (result, mode) in [(Ok(()), Some(0o700)), (Err(Failure::new(Status::AlreadyExists, "it exists")), None)] {
        let fixture = &mut Fixture::new();
        let attributes = Some(Attributes::of_mode(Some(0o700)).into());
        let (intent, _) = fixture.begun(begin(Action::Mkdir { path: "/f".to_owned(), parents: false, attributes }));
        fixture.restart();
        fixture.finish(intent, result);
        assert_eq!(shown(fixture, CONTENT_MS).0, mode);
    }
}

#[test]
fn a_command_keeps_its_added_fields() {
    for time in [Time::from_ms(7), TIME] {
        let change = set_attributes("/f", Attributes { modified: Some(time), ..Attributes::default() });
        let command = Command { caller: None, change };
        assert_eq!(Command::decode(&command.append_to(vec![0; 3])[3..]), Ok(command));
    }
}
