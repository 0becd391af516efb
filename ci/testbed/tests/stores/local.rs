//! Folders whose file system stops answering, like NFS, GlusterFS and CephFS while their server is down.

use std::time::Duration;

use citius_testbed::FuseFolder;
use citius_understore::{CallTimeouts, Error, LocalStat, LocalStore, Page, Result, StorePath, UnderStore};
use futures::TryStreamExt;

fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

/// Regression: when the server of a folder went down, every thread that used the folder hung: on the master the threads
/// that serve all clients, on workers the shards.
#[tokio::test]
async fn hung_file_system_times_out() {
    let fuse = FuseFolder::mount(&[("f", b"content")]).unwrap();
    let timeouts = CallTimeouts {
        short: Duration::from_millis(300),
        long: Duration::from_millis(300),
        overdue: Duration::from_millis(30),
    };
    let store = LocalStore::with_timeouts(fuse.path().to_owned(), timeouts).unwrap();
    store.check().await.unwrap();
    assert!(store.local().is_none(), "a FUSE folder must not be used on the calling thread");
    let stat = store.stat(&path("f")).await.unwrap();
    let mut read = Vec::new();
    let mut sink = |_: u64, bytes: &[u8]| read.extend_from_slice(bytes);
    store.read(&path("f"), &stat.token, 0..7, &mut sink).await.unwrap();
    assert_eq!(read, b"content");
    let listed: Vec<Page> = store.list(&path(""), "").try_collect().await.unwrap();
    assert_eq!(listed[0].entries[0].name, "f");

    fuse.hang();
    for _ in 0..3 {
        let error = store.stat(&path("f")).await.unwrap_err();
        let target = format!("file://{}/f", fuse.path().display());
        assert!(matches!(&error, Error::Unresponsive { target: named, .. } if *named == target), "{error}");
        let read = store.read(&path("f"), &stat.token, 0..7, &mut |_: u64, _: &[u8]| {}).await;
        assert!(matches!(read, Err(Error::Unresponsive { .. })), "{read:?}");
        let listed: Result<Vec<Page>> = store.list(&path(""), "").try_collect().await;
        assert!(matches!(listed, Err(Error::Unresponsive { .. })), "{listed:?}");
        assert!(matches!(store.check().await, Err(Error::Unresponsive { .. })));
    }
    assert!(matches!(store.find_inner_link(&path("")).await, Err(Error::Unresponsive { .. })));
    assert!(matches!(store.is_behind_link(&path("d"), &path("d/f")).await, Err(Error::Unresponsive { .. })));
    // Opening such a folder does not hang either: nothing is read before the first call.
    let late = LocalStore::with_timeouts(fuse.path().to_owned(), timeouts).unwrap();
    assert!(late.local().is_none());
    assert!(matches!(late.check().await, Err(Error::Unresponsive { .. })));

    fuse.resume();
    while store.stat(&path("f")).await.is_err() {}
    assert_eq!(store.stat(&path("f")).await.unwrap(), stat);
}

/// A local folder may contain the mount point of a hung file system.
#[tokio::test]
async fn file_system_mounted_below_a_local_folder_is_not_used_on_the_calling_thread() {
    let fuse = FuseFolder::mount(&[("f", b"content")]).unwrap();
    // The mount point lies in the temporary folder, which is local.
    let above = fuse.path().parent().unwrap();
    let name = fuse.path().file_name().unwrap().to_str().unwrap();
    let store = LocalStore::new(above.to_owned()).unwrap();
    store.check().await.unwrap();
    let file = path(name).join("f").unwrap();
    let stat = store.stat(&file).await.unwrap();
    fuse.hang();
    let local = store.local().expect("the folder itself is local");
    assert_eq!(local.stat_local(&path(name)).unwrap(), LocalStat::OtherFileSystem);
    assert_eq!(local.stat_local(&file).unwrap(), LocalStat::OtherFileSystem);
    assert_eq!(local.open_local_dir(&path("")).unwrap().stat_local(name).unwrap(), LocalStat::OtherFileSystem);
    assert!(local.open_local_dir(&path(name)).is_err());
    assert!(!fuse.has_pending_request());
    fuse.resume();
    assert!(
        store.open_local(&file, &stat.token).await.unwrap().is_none(),
        "a shard would read the file through its io_uring"
    );
}
