//! Tests of pins and quotas.

use super::*;
use citius_wire::CACHE_RULES_MAX;

fn paths(fixture: &Fixture) -> Vec<String> {
    fixture
        .state
        .cache_rules()
        .map(|rule| fixture.state.mounts.path_in(rule.mount, &rule.path).unwrap().into_string())
        .collect()
}

/// Carries out a change of names, and returns the effects of its end.
fn carry_out(fixture: &mut Fixture, change: Change) -> Vec<Effect> {
    let (intent, _) = fixture.begun(change);
    fixture.done(Change::IntentDone { intent, result: Ok(()) })
}

#[test]
fn pin_and_quota_of_a_path_are_independent() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.done(pin("/data", true)), [Effect::View]);
    assert_eq!(fixture.refused(quota("/data", None)), Status::NotFound);
    fixture.done(quota("/data", Some(7)));
    let failure = fixture.by(ALICE, pin("/data/f", false)).unwrap_err();
    assert!(failure.message.ends_with("`citius unpin /data`"), "{failure}");
    fixture.done(pin("/data", false));
    assert_eq!(fixture.refused(pin("/data", false)), Status::NotFound);
    assert_eq!(fixture.state.cache_rules().next().unwrap().quota_bytes, Some(7));
    fixture.done(quota("/data", None));
    assert!(paths(&fixture).is_empty());
}

#[test]
fn rules_follow_renames_and_deletes_of_their_subtree_only() {
    let mut fixture = Fixture::new();
    for change in [quota("/d", Some(1)), pin("/d/e/f", true), pin("/d.txt", true), pin("/data/d", true)] {
        fixture.done(change);
    }
    let (failed, _) = fixture.begun(delete("/d", true));
    assert_eq!(fixture.refused(pin("/d", true)), Status::Unavailable);
    fixture.finish(failed, Err(Failure::new(Status::PermissionDenied, "the store refuses")));

    assert_eq!(carry_out(&mut fixture, rename("/d", "/to", false)), [Effect::View]);
    assert_eq!(paths(&fixture), ["/d.txt", "/to", "/to/e/f", "/data/d"]);
    assert_eq!(carry_out(&mut fixture, delete("/to", true)), [Effect::View]);
    assert_eq!(paths(&fixture), ["/d.txt", "/data/d"]);
}

#[test]
fn rules_outlast_the_files_that_they_cover() {
    let mut fixture = Fixture::new();
    for change in [pin("/d", true), pin("/model", true), quota("/e", Some(1))] {
        fixture.done(change);
    }
    for change in [delete("/d/f", false), delete("/e/f", false), rename("/model.new", "/model", true)] {
        carry_out(&mut fixture, change);
    }
    assert_eq!(paths(&fixture), ["/d", "/e", "/model"]);
}

#[test]
fn rules_end_when_their_paths_can_no_longer_be_named() {
    let mut fixture = Fixture::new();
    let long = format!("/{}", "n".repeat(250)).repeat(10);
    for at in ["/data/f", "/hidden/f", "/kept", &format!("/d{long}")] {
        fixture.done(pin(at, true));
    }
    fixture.done(Change::MountRemove { path: "/data".to_owned() });
    fixture.done(mount_add("/hidden"));
    carry_out(&mut fixture, rename("/d", &long, false));
    assert_eq!(paths(&fixture), ["/kept"]);
}

#[test]
fn a_full_table_takes_changes_but_no_new_paths() {
    let mut fixture = Fixture::new();
    for number in 0..CACHE_RULES_MAX {
        let command = Command { caller: None, change: pin(&format!("/{number}"), true) };
        fixture.state.apply(&command, fixture.now_ms).unwrap();
    }
    assert_eq!(fixture.refused(pin("/more", true)), Status::NoSpace);
    fixture.done(quota("/0", Some(1)));
    fixture.done(pin("/1", false));
    fixture.done(pin("/more", true));
}
