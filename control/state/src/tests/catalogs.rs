//! Tests of catalogs: the key-value records that a versioned under-store keeps in the Raft log.

use super::*;
use crate::CatalogChange;

#[test]
fn a_catalog_keeps_first_values_within_its_limit_and_ends_with_its_mount() {
    let mut fixture = Fixture::new();
    let mount = fixture.state.mounts.iter().find(|mount| mount.path.as_str() == "/data").unwrap().id;
    let change = |removed: &[&str], added: &[(&str, &str)]| {
        let removed = removed.iter().map(ToString::to_string).collect();
        let added = added.iter().map(|(key, value)| (key.to_string(), value.as_bytes().to_vec())).collect();
        Change::Catalog(Box::new(CatalogChange { mount, removed, added }))
    };
    fixture.done(change(&[], &[("a1", "x"), ("a2", "x"), ("b", "x")]));
    fixture.done(change(&["a"], &[("a1", "y"), ("b", "y")]));
    assert_eq!(fixture.refused(change(&["b"], &[("c", &"x".repeat(1011))])), Status::NoSpace);
    fixture.done(change(&[], &[("c", &"x".repeat(1010))]));
    fixture.restart();
    let catalog = fixture.state.catalogs.get(mount).unwrap();
    assert_eq!(catalog.keys(""), ["a1", "b", "c"]);
    assert_eq!(["a1", "b"].map(|key| catalog.get(key).unwrap()[0]), *b"yx");
    fixture.done(Change::MountRemove { path: "/data".into() });
    assert!(fixture.state.catalogs.get(mount).is_none());
    assert_eq!(fixture.refused(change(&[], &[("d", "")])), Status::NotFound);
}
