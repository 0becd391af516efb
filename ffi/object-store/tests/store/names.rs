//! Tests directories, mounts and long listings.

use crate::server::{Server, content, locations};
use futures::TryStreamExt as _;
use object_store::path::Path;
use object_store::{Error, ObjectStore as _, ObjectStoreExt as _};

#[tokio::test]
async fn a_directory_is_no_object_and_stays_when_emptied() {
    let server = Server::start();
    let store = server.store().await;
    let [dir, file, below, other] = ["dir", "dir/file", "dir/file/below", "other"].map(Path::from);
    store.put(&file, "x".into()).await.unwrap();
    for source in [&dir, &below] {
        let read = store.get_ranges(source, &[0..1, 0..1]).await.map(drop);
        let renamed = store.rename(source, &other).await;
        let copied = store.copy(source, &other).await;
        for result in [read, renamed, copied, store.delete(source).await] {
            assert!(matches!(result, Err(Error::NotFound { .. })), "{source}: {result:?}");
        }
        for result in [store.put(source, "y".into()).await.map(drop), store.copy(&file, source).await] {
            assert!(matches!(result, Err(Error::Generic { .. })), "{source}: {result:?}");
        }
        store.rename(&file, source).await.unwrap_err();
    }
    assert_eq!(locations(&store).await, ["dir/file"]);
    store.delete(&file).await.unwrap();
    assert!(matches!(store.delete(&dir).await, Err(Error::NotFound { .. })));
    assert_eq!(store.list_with_delimiter(None).await.unwrap().common_prefixes, [dir]);
}

#[tokio::test]
async fn renames_within_and_between_mounts_respect_the_target() {
    let server = Server::start();
    let store = server.store().await.with_root(Path::ROOT);
    let [from, taken_here, taken_there, free] = ["data/a", "data/b", "other/b", "other/new/c"].map(Path::from);
    store.put(&from, "moved".into()).await.unwrap();
    for taken in [&taken_here, &taken_there] {
        store.put(taken, "kept".into()).await.unwrap();
    }
    for to in [&from, &taken_here, &taken_there] {
        for result in [store.rename_if_not_exists(&from, to).await, store.copy_if_not_exists(&from, to).await] {
            assert!(matches!(&result, Err(Error::AlreadyExists { path, .. }) if *path == to.to_string()), "{result:?}");
        }
    }
    store.rename(&from, &from).await.unwrap();
    store.copy(&from, &from).await.unwrap();
    store.rename_if_not_exists(&from, &free).await.unwrap();
    assert_eq!(locations(&store).await, ["data/b", "other/b", "other/new/c"]);
    assert_eq!(content(&store, "other/b").await, "kept");
    assert_eq!(content(&store, "other/new/c").await, "moved");
}

#[tokio::test]
async fn lists_wide_and_long_directories_from_any_offset() {
    let server = Server::start();
    let long = (0..2100).map(|index| format!("t/{index:04}.json"));
    let wide = (0..40).map(|index| format!("t/{:04}/deep/x", index * 50));
    let mut all: Vec<_> = long.chain(wide).collect();
    all.sort();
    for name in &all {
        std::fs::create_dir_all(server.stored(name).parent().unwrap()).unwrap();
        std::fs::write(server.stored(name), "").unwrap();
    }
    let store = server.store().await;
    assert!(locations(&store).await == all);
    let listed = store.list_with_delimiter(Some(&Path::from("t"))).await.unwrap();
    assert_eq!((listed.objects.len(), listed.common_prefixes.len()), (2100, 40));
    for offset in ["t/1900.json", "t/1900/deep/x", "t/2099.json"] {
        let listing = store.list_with_offset(None, &Path::from(offset));
        let mut listed: Vec<_> = listing.map_ok(|meta| meta.location.to_string()).try_collect().await.unwrap();
        listed.sort();
        assert_eq!(listed, all[all.partition_point(|name| name.as_str() <= offset)..], "{offset}");
    }
}
