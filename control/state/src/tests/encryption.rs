//! Tests of the commands that replace secrets by encrypted ones, and of the snapshots that hold those.

use super::snapshot::golden;
use super::*;
use crate::{AccessChange, Encryption, EncryptionChange};
use citius_wire::{AccessKey, ObjectChange, User, UserRole};

fn options(value: &str) -> MountOptions {
    MountOptions(vec![("key".to_owned(), value.into())])
}

fn access_key(id: &str, secret: &str) -> AccessKey {
    AccessKey { name: "trino".to_owned(), id: id.to_owned(), secret: secret.into(), is_administrator: false }
}

fn changes() -> [EncryptionChange; 3] {
    [
        EncryptionChange::ShareKeys(vec!["shared".into()]),
        EncryptionChange::Options { mount: ROOT, generation: 0, options: options("encrypted") },
        EncryptionChange::AccessKey(access_key("id", "encrypted")),
    ]
}

fn encrypted_fixture() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.done(Change::Object(Box::new(ObjectChange::AddKey(access_key("id", "clear")))));
    fixture.done(Change::SetLogFormat(crate::ENCRYPTED_LOG_FORMAT));
    changes().into_iter().for_each(|change| drop(fixture.done(change.into())));
    fixture
}

#[test]
fn a_late_encryption_does_not_bring_back_replaced_secrets() {
    let mut fixture = encrypted_fixture();
    let secrets = |state: &State| {
        (state.mounts.get(ROOT).unwrap().options.clone(), Vec::from_iter(state.objects.access_keys().cloned()))
    };
    assert_eq!(secrets(&fixture.state), (options("encrypted"), vec![access_key("id", "encrypted")]));
    let set =
        Change::MountSet { path: "/".to_owned(), options: options("new"), read_only: None, sync_interval_ms: None };
    let replace = [ObjectChange::RemoveKey("trino".to_owned()), ObjectChange::AddKey(access_key("other", "new"))];
    let later = replace.into_iter().map(|change| Change::Object(Box::new(change))).chain([set]);
    for change in later.chain(changes().map(Change::from)) {
        fixture.state.apply(&Command { caller: None, change }, fixture.now_ms).unwrap();
    }
    assert_eq!(secrets(&fixture.state), (options("new"), vec![access_key("other", "new")]));
}

#[test]
fn a_snapshot_has_the_shared_keys_and_a_backup_lacks_them() {
    let mut fixture = encrypted_fixture();
    fixture.restart();
    assert_eq!(*fixture.state.encryption(), Encryption { shared_keys: vec!["shared".into()], revision: 3 });
    let mut backup = Vec::new();
    fixture.state.freeze_for_backup().unwrap().write_to(&mut backup).unwrap();
    let restored = State::restore(&mut backup.as_slice()).unwrap();
    assert_eq!(*restored.encryption(), Encryption::default());
    assert_eq!(restored.mounts.get(ROOT).unwrap().options, options("encrypted"));
}

#[test]
fn golden_snapshot_and_commands_are_read_and_written() {
    let mut fixture = encrypted_fixture();
    fixture.done(AccessChange::AddUser(User::new("ada", UserRole::Writer)).into());
    fixture.state.users.suspend_credentials(&fixture.state.objects);
    let written = snapshot_of(&fixture.state);
    let golden_snapshot = golden("snapshot-13.bin", &written);
    assert!(written == golden_snapshot, "the format of snapshots has changed without a new version");
    assert!(State::restore(&mut golden_snapshot.as_slice()).unwrap().users.has_suspended_credentials());
    for (name, change) in ["share-keys", "encrypt-options", "encrypt-access-key"].into_iter().zip(changes()) {
        let command = Command { caller: None, change: change.into() };
        assert_eq!(Command::decode(&golden(&format!("{name}.command"), &command.encode())), Ok(command));
    }
}
