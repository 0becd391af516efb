//! Tests of the backups of 0.1.0. Their golden files were written in its format, and cannot be written again.

use super::*;
use citius_wire::{Account, JobId, SharedLimit, Time, TokenId, TtlAction, UploadId, UploadName};
use std::io;

fn restore(name: &str) -> io::Result<State> {
    let path = format!("{}/src/tests/golden/0.1.0-{name}.bin", env!("CARGO_MANIFEST_DIR"));
    State::restore(&mut std::fs::read(path).unwrap().as_slice())
}

#[test]
fn a_backup_without_pending_changes_is_restored() {
    let restored = restore("settled").unwrap();
    restored.validate();
    let state = State::restore(&mut snapshot_of(&restored).as_slice()).unwrap();

    for point in ["/", "/data", "/data-2", "/data/inner/most", "/deep/a", "/deep/er"] {
        assert_eq!(state.tree().mount_of(&path(point)).unwrap().path.as_str(), point);
    }
    assert!(state.mounts.get(DATA).unwrap().generation > 0);
    assert_eq!(Vec::from_iter(state.workers.iter().map(|worker| worker.member.disk_weight)), [0, 1]);
    assert_eq!(state.users.get("ada").unwrap().limits, [("pins".to_owned(), 5)]);
    assert_eq!(state.users.token(TokenId([1; 8]), 0).unwrap().user, "ada");

    let attributes = &state.entries.stored_entries(DATA, "")["f"].attributes;
    assert_eq!((attributes.mode, attributes.modified), (Some(0o600), Some(Time::from_ns(7_000_009))));
    assert_eq!(state.entries.extended_attributes(DATA, "f"), [("n".to_owned(), vec![1])]);
    assert_eq!(state.metadata().properties(&path("/data/d"), None, 0), [("n".to_owned(), "v".to_owned())]);
    assert!(state.metadata().stable_id(&path("/data/f")).is_some() && state.entries.unstored(DATA, "").is_some());
    assert!(state.entries.is_pinned(DATA, "f") && state.cache_rules().any(|rule| rule.quota_bytes == Some(1 << 40)));
    assert_eq!(state.metadata().ttl_action(&path("/data/f")), Some(TtlAction::Free));
    for limit in [SharedLimit::Attributes, SharedLimit::Pins, SharedLimit::Ttls, SharedLimit::Uploads] {
        assert_eq!(state.usage(limit).unwrap().1.of(Account::of("ada")), 1, "{limit:?}");
    }

    assert!(state.jobs.get(JobId(1)).unwrap().spec.is_everywhere);
    let errors = &state.jobs.get(JobId(2)).unwrap().tally.errors;
    assert_eq!(*errors, [Failure::new(Status::NotFound, "one"), Failure::new(Status::UnderStore, "two")]);
    assert_eq!(
        state.objects.upload(&UploadName { path: "/u".into(), id: UploadId([1; 16]) }).unwrap().sources.len(),
        1
    );
    assert_eq!(state.objects.access_keys().next().unwrap().secret.expose(), "secret");
}

#[test]
fn a_backup_with_pending_changes_is_refused_with_advice() {
    for name in ["unpersisted-file", "open-write", "intent", "deferred-mkdir"] {
        let error = restore(name).err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{name}");
        assert!(error.to_string().contains("`citius persist /`"), "{name}: {error}");
    }
}
