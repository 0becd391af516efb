//! Tests of the groups of names whose hard links are copies.

use super::*;
use citius_wire::WriteTerms;

fn link(number: u8, from: &str, to: &str) -> Change {
    let terms = WriteTerms { link_of: Some(from.to_owned()), ..WriteTerms::default() };
    Change::Create(Create { terms: Some(terms.into()), ..create(key(number), to, WriteType::Through) })
}

fn write(fixture: &mut Fixture, number: u8, create: Change) {
    for change in [create, intend(key(number)), Change::PublishDone { file: key(number), token: vec![number] }] {
        fixture.done(change);
    }
}

fn others(fixture: &mut Fixture, name: &str) -> String {
    fixture.restart();
    fixture.state.entries.linked_names(ROOT, name).collect::<Vec<_>>().join(" ")
}

#[test]
fn names_stay_linked_through_renames_until_only_one_is_left() {
    let fixture = &mut Fixture::new();
    write(fixture, 1, link(1, "/a", "/d/b"));
    write(fixture, 2, link(2, "/d/b", "/c"));
    assert_eq!(others(fixture, "a"), "c d/b");
    for (change, expected) in [(delete("/c", false), "d/b"), (rename("/d", "/e", false), "e/b")] {
        let (intent, _) = fixture.begun(change);
        fixture.finish(intent, Ok(()));
        assert_eq!(others(fixture, "a"), expected);
    }
    write(fixture, 3, Change::Create(overwrite(key(3), "/e/b", WriteType::Through, Some(&[1]))));
    assert!(!fixture.state.entries.has(ROOT, "a") && !fixture.state.entries.has(ROOT, "e/b"));
}

#[test]
fn a_link_counts_from_its_create_to_its_abort() {
    let fixture = &mut Fixture::new();
    fixture.done(link(1, "/a", "/b"));
    assert_eq!(others(fixture, "a"), "b");
    fixture.done(Change::Abort { file: key(1), reason: AbortReason::Writer });
    assert_eq!(others(fixture, "a"), "");
}

#[test]
fn a_link_to_another_mount_or_beyond_the_limit_is_refused() {
    let fixture = &mut Fixture::new();
    assert_eq!(fixture.refused(link(1, "/data/a", "/b")), Status::CrossMount);
    write(fixture, 1, link(1, "/a", "/b"));
    write(fixture, 2, link(2, "/c", "/d"));
    assert_eq!(fixture.refused(link(3, "/e", "/f")), Status::NoSpace);
}
