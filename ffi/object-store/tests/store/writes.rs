//! Tests concurrent writers, and uploads whose parts are dropped or left behind.

use crate::server::{MIB, Server, content, locations, pattern};
use citius_client::{Config, MountOptions, Status};
use futures::future::join_all;
use object_store::path::Path;
use object_store::{Error, ObjectStore as _, ObjectStoreExt as _, PutMode, UpdateVersion};
use std::time::Duration;

#[tokio::test]
async fn concurrent_puts_take_turns_and_one_creates_or_updates() {
    let server = Server::start();
    let store = server.store().await;
    let location = Path::from("log/0.json");
    let put_all = |mode: PutMode| {
        join_all((0..6).map(|writer: u8| store.put_opts(&location, vec![writer].into(), mode.clone().into())))
    };
    let created = put_all(PutMode::Create).await;
    let losers = created.iter().filter(|result| matches!(result, Err(Error::AlreadyExists { .. })));
    assert_eq!(losers.count(), 5, "{created:?}");
    let winner = created.iter().position(Result::is_ok).unwrap();
    assert_eq!(content(&store, "log/0.json").await, vec![winner as u8]);
    let replaced = put_all(PutMode::Overwrite).await;
    assert!(replaced.iter().all(Result::is_ok), "{replaced:?}");

    let update = |e_tag: Option<String>| PutMode::Update(UpdateVersion { e_tag, version: None });
    let e_tag = store.head(&location).await.unwrap().e_tag;
    let updated = put_all(update(e_tag.clone())).await;
    let losers = updated.iter().filter(|result| matches!(result, Err(Error::Precondition { .. })));
    assert_eq!(losers.count(), 5, "{updated:?}");
    let winner = updated.iter().position(Result::is_ok).unwrap();
    for (name, e_tag) in [("log/0.json", Some("foreign".to_owned())), ("missing/0.json", e_tag)] {
        let result = store.put_opts(&Path::from(name), "x".into(), update(e_tag).into()).await;
        assert!(matches!(result, Err(Error::Precondition { .. })), "{name}: {result:?}");
    }
    store.put_opts(&location, "x".into(), update(None).into()).await.unwrap_err();
    assert_eq!(content(&store, "log/0.json").await, vec![winner as u8]);
    assert!(!server.stored("missing").exists());
}

#[tokio::test]
async fn a_put_does_not_report_an_unfinished_upload_as_an_object() {
    let server = Server::start();
    let store = server.store().await;
    let location = Path::from("file");
    let upload = store.put_multipart(&location).await.unwrap();
    let impatient = server.store_with(Config { timeout: Duration::from_secs(3), ..Config::default() }).await;
    let error = impatient.put_opts(&location, "a".into(), PutMode::Create.into()).await.unwrap_err();
    let Error::Generic { source, .. } = error else { panic!("{error}") };
    assert_eq!(source.downcast_ref::<citius_client::Error>().unwrap().status(), Status::FileBusy);
    drop(upload);
    store.put_opts(&location, "b".into(), PutMode::Create.into()).await.unwrap();
}

#[tokio::test]
async fn parts_that_are_dropped_or_left_behind_leave_no_gap() {
    let server = Server::start();
    let store = server.store().await;
    let data = pattern(24 * MIB);
    let mut upload = store.put_multipart(&Path::from("file")).await.unwrap();
    let mut left_behind = upload.put_part(data.slice(..12 << 20).into());
    assert!(futures::poll!(&mut left_behind).is_pending());
    upload.put_part(data.slice(12 << 20..13 << 20).into()).await.unwrap();
    let mut cancelled = upload.put_part(data.slice(13 << 20..23 << 20).into());
    assert!(futures::poll!(&mut cancelled).is_pending());
    drop(cancelled);
    for start in (23 << 20..24 << 20).step_by(128) {
        drop(upload.put_part(data.slice(start..start + 128).into()));
    }
    let e_tag = upload.complete().await.unwrap().e_tag;
    left_behind.await.unwrap();
    assert!(content(&store, "file").await == data);
    assert_eq!(store.head(&Path::from("file")).await.unwrap().e_tag, e_tag);
    upload.put_part("late".into()).await.unwrap_err();
    upload.complete().await.unwrap_err();
}

#[tokio::test]
async fn an_abort_during_a_part_keeps_the_old_object() {
    let server = Server::start();
    let store = server.store().await;
    let location = Path::from("file");
    store.put(&location, "old".into()).await.unwrap();
    let mut upload = store.put_multipart(&location).await.unwrap();
    let mut started = upload.put_part(pattern(4 * MIB).into());
    let queued = upload.put_part("x".into());
    assert!(futures::poll!(&mut started).is_pending());
    upload.abort().await.unwrap();
    queued.await.unwrap_err();
    upload.complete().await.unwrap_err();
    assert_eq!(content(&store, "file").await, "old");
    store.put(&location, "new".into()).await.unwrap();
}

#[tokio::test]
async fn an_upload_that_overtakes_another_makes_it_fail() {
    let server = Server::start();
    let store = server.store().await;
    let location = Path::from("file");
    let mut first = store.put_multipart(&location).await.unwrap();
    let mut second = store.put_multipart(&location).await.unwrap();
    first.put_part("first".into()).await.unwrap();
    second.put_part("second".into()).await.unwrap();
    second.complete().await.unwrap();
    first.complete().await.unwrap_err();
    first.abort().await.unwrap();
    assert_eq!(content(&store, "file").await, "second");
    assert_eq!(std::fs::read_dir(server.stored("")).unwrap().flatten().filter(is_temporary).count(), 0);
}

fn is_temporary(entry: &std::fs::DirEntry) -> bool {
    entry.file_name().to_string_lossy().starts_with(".citius-upload-")
}

#[tokio::test]
async fn temporary_files_are_shown_only_when_their_program_must_have_died() {
    let server = Server::start();
    let dead = std::fs::File::create(server.stored(".citius-upload-dead")).unwrap();
    dead.set_modified(std::time::SystemTime::now() - std::time::Duration::from_secs(2 * 60 * 60)).unwrap();
    server.put_cold(".citius-upload-live", b"", 0);
    let store = server.store().await;
    let mut listing = store.client().list("/data").unwrap();
    assert_eq!(listing.next().await.unwrap().unwrap().path, ".citius-upload-dead");
    assert!(listing.next().await.is_none());
    assert!(locations(&store).await.is_empty());
}

#[tokio::test]
async fn a_read_only_mount_denies_changes() {
    let server = Server::start();
    let store = server.store().await;
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("file"), "kept").unwrap();
    let options = MountOptions { read_only: true, ..MountOptions::default() };
    store.client().mount_add("/archive", &format!("file://{}", folder.path().display()), options).await.unwrap();
    let store = store.with_root(Path::from("archive"));
    let location = Path::from("file");
    for result in [store.put(&location, "x".into()).await.map(drop), store.delete(&location).await] {
        assert!(matches!(result, Err(Error::PermissionDenied { .. })), "{result:?}");
    }
}
