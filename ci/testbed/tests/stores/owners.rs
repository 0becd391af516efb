//! The owners and groups of the files that Citius writes into a folder. These tests need root.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use citius_understore::{
    AttributeChange, Attributes, Condition, Error, FileId, LocalStore, MountSpec, Result, Staged, StagedBody,
    StagedRecord, UnderStore, act_for,
};
use citius_wire::SYMLINK_MODE;

use crate::files::path;

fn folder_of_users(root: &Path) -> Arc<dyn UnderStore> {
    citius_testbed::open(&MountSpec::new(root.to_str().unwrap()).option("permissions", "folder")).unwrap()
}

async fn sealed(store: &dyn UnderStore, at: &str, content: &[u8], id: u8) -> (Box<dyn Staged>, StagedRecord) {
    let mut staged = store.stage(&path(at), FileId([id; 16]), None).await.unwrap();
    staged.write(Bytes::copy_from_slice(content)).await.unwrap();
    let record = staged.seal().await.unwrap();
    (staged, record)
}

fn chmod(mode: u32) -> AttributeChange {
    AttributeChange { attributes: Attributes::of_mode(Some(mode)), ..AttributeChange::default() }
}

fn mode_of(path: impl AsRef<Path>) -> u32 {
    fs::symlink_metadata(path).unwrap().mode() & 0o7777
}

/// A new file in a setgid directory gets the directory's group, as if a program had created it there directly. A
/// replaced file keeps its owner, but loses setuid and setgid.
#[tokio::test]
async fn written_files_have_the_rights_of_files_written_in_place() {
    let outer = tempfile::tempdir().unwrap();
    let root = outer.path();
    let store = LocalStore::new(root.to_owned()).unwrap();
    fs::create_dir(root.join("team")).unwrap();
    std::os::unix::fs::chown(root.join("team"), None, Some(100)).unwrap();
    fs::set_permissions(root.join("team"), Permissions::from_mode(0o2775)).unwrap();
    fs::write(root.join("theirs"), "old").unwrap();
    std::os::unix::fs::chown(root.join("theirs"), Some(1000), Some(1000)).unwrap();
    fs::set_permissions(root.join("theirs"), Permissions::from_mode(0o6710)).unwrap();
    for (number, name) in ["team/new", "theirs"].into_iter().enumerate() {
        let mut staged = store.stage(&path(name), FileId([number as u8; 16]), None).await.unwrap();
        staged.write("new".into()).await.unwrap();
        staged.publish(&Condition::Any).await.unwrap();
    }
    let rights = |name: &str| {
        fs::metadata(root.join(name))
            .map(|metadata| (metadata.uid(), metadata.gid(), metadata.mode() & 0o7777))
            .unwrap()
    };
    assert_eq!(rights("team/new").1, 100);
    assert_eq!(rights("theirs"), (1000, 1000, 0o710));
    assert_eq!(fs::read_dir(root.join("team")).unwrap().count(), 1, "a temporary file is left");
}

#[tokio::test]
async fn changes_for_a_user_have_only_the_rights_of_that_user() {
    let outer = tempfile::tempdir().unwrap();
    let root = outer.path();
    fs::set_permissions(root, Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(root.join("own")).unwrap();
    std::os::unix::fs::chown(root.join("own"), Some(4321), None).unwrap();
    fs::write(root.join("own/theirs"), "kept").unwrap();
    symlink("own", root.join("link")).unwrap();
    let store = folder_of_users(root);
    let is_denied = |result: Result<()>| matches!(result, Err(Error::PermissionDenied { .. }));
    act_for(Some("4321"), async {
        let (mut staged, record) = sealed(&*store, "own/new", b"content", 1).await;
        let StagedBody::Temp { name, .. } = &record.body else { panic!("{record:?}") };
        assert_eq!(mode_of(root.join(name)), 0o600);
        staged.publish(&Condition::MustNotExist).await.unwrap();
        store.set_attributes(&path("own/new"), &chmod(0o4700)).await.unwrap();
        assert!(is_denied(store.set_attributes(&path("own/theirs"), &chmod(0o777)).await));
        assert!(is_denied(sealed(&*store, "own/theirs", b"new", 2).await.0.publish(&Condition::Any).await.map(drop)));
        for refused in ["directory", "link/directory"] {
            assert!(is_denied(store.mkdir(&path(refused)).await), "{refused}");
        }
    })
    .await;
    assert!(is_denied(act_for(Some("no-such-user"), store.mkdir(&path("own/directory"))).await));
    assert_eq!((fs::metadata(root.join("own/new")).unwrap().uid(), mode_of(root.join("own/new"))), (4321, 0o700));
    assert_eq!(fs::read(root.join("own/theirs")).unwrap(), b"kept");
    // The threads have their own ids again.
    for name in 0..8 {
        store.mkdir(&path(&name.to_string())).await.unwrap();
        assert_eq!(fs::metadata(root.join(name.to_string())).unwrap().uid(), 0);
    }
}

#[tokio::test]
async fn new_content_of_another_user_keeps_the_owner_unless_it_is_private_or_a_link() {
    let root = tempfile::tempdir().unwrap();
    fs::set_permissions(root.path(), Permissions::from_mode(0o777)).unwrap();
    let store = folder_of_users(root.path());
    for (name, mode, expected) in [
        ("inherited", None, (1234, 0o777)),
        ("private", Some(0o600), (4321, 0o600)),
        ("link", Some(SYMLINK_MODE), (4321, 0o777)),
    ] {
        let file = root.path().join(name);
        fs::write(&file, "old").unwrap();
        std::os::unix::fs::chown(&file, Some(1234), Some(1234)).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o4777)).unwrap();
        act_for(Some("4321"), async {
            let (mut staged, _) = sealed(&*store, name, b"new", 1).await;
            if let Some(mode) = mode {
                staged.set_attributes(&chmod(mode)).await.unwrap();
            }
            assert!(matches!(staged.publish(&Condition::MustNotExist).await, Err(Error::AlreadyExists { .. })));
            staged.publish(&Condition::Any).await.unwrap();
        })
        .await;
        assert_eq!((fs::symlink_metadata(&file).unwrap().uid(), mode_of(&file)), expected, "{name}");
    }
}
