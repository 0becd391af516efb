//! Tests of the ids that follow files through renames.

use super::*;
use citius_wire::StableId;

fn identify(fixture: &mut Fixture, path: &str) -> StableId {
    fixture.done(Change::Identify(path.to_owned()));
    fixture.state.metadata().stable_id(&NamespacePath::parse(path).unwrap()).unwrap()
}

fn paths<const N: usize>(fixture: &Fixture, ids: [StableId; N]) -> [String; N] {
    ids.map(|id| fixture.state.metadata().locate(id).map_or_else(String::new, |path| path.to_string()))
}

#[test]
fn an_id_follows_renames_and_ends_with_its_file() {
    let mut fixture = Fixture::new();
    let ids = ["/d/f", "/d.f", "/g"].map(|path| identify(&mut fixture, path));
    let steps = [
        (rename("/d", "/e", false), ["/e/f", "/d.f", "/g"]),
        (rename("/g", "/d.f", true), ["/e/f", "", "/d.f"]),
        (delete("/d.f", false), ["/e/f", "", ""]),
        (delete("/e", true), ["", "", ""]),
    ];
    for (change, expected) in steps {
        let (intent, _) = fixture.begun(change);
        fixture.finish(intent, Ok(()));
        fixture.restart();
        assert_eq!(paths(&fixture, ids), expected);
    }
    assert!(!ids.contains(&identify(&mut fixture, "/g")));
}

#[test]
fn a_full_table_ends_its_oldest_id() {
    let mut fixture = Fixture::new();
    let ids = ["/e", "/d", "/d", "/c", "/b", "/a"].map(|path| identify(&mut fixture, path));
    assert_eq!(paths(&fixture, ids), ["", "/d", "/d", "/c", "/b", "/a"]);
}
