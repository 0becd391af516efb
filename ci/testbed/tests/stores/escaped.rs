//! Checks that an object store's objects are usable even if their keys are not valid paths, such as `d//x`.

use citius_understore::{Condition, Depth, Entry, Error, StorePath, UnderStore};
use futures::TryStreamExt;

/// Returns unusual object keys, relative to the mount. Each test object contains its own key.
pub(crate) fn odd_keys() -> Vec<String> {
    let short = [
        "/top",
        "../up",
        "d/",
        "d//x",
        "d///y",
        "d/-",
        "d/.",
        "d/./x",
        "d/.-",
        "d/..",
        "d/../../x",
        "d/a",
        "d/a/hidden",
        "d/a-b",
        "d/a\nb",
        "d/a\tb/x",
        "d/a\x7f",
        "d/e/.",
        "d/e/..",
        "d/z\0",
        "d/ü\r",
    ];
    let long = ["a".to_owned(), "b".repeat(40), "c".repeat(40), "d".repeat(40) + "/x", "e".to_owned()];
    short.map(str::to_owned).into_iter().chain(long.map(|rest| format!("d/{}{rest}", "x".repeat(230)))).collect()
}

async fn entries(store: &dyn UnderStore, dir: &StorePath, after: &str) -> Vec<Entry> {
    let pages: Vec<_> = store.list(dir, after).try_collect().await.unwrap();
    assert!(pages.iter().all(|page| page.refused.is_empty()), "{pages:?}");
    pages.into_iter().flat_map(|page| page.entries).collect()
}

/// Returns all files with their content, and all directories, parents first. The files are read through `reader`, a
/// second mount that has not listed them.
async fn walk(store: &dyn UnderStore, reader: &dyn UnderStore) -> (Vec<(StorePath, String)>, Vec<StorePath>) {
    let mut files = Vec::new();
    let mut dirs = vec![StorePath::root()];
    let mut next = 0;
    while let Some(dir) = dirs.get(next).cloned() {
        next += 1;
        let all = entries(store, &dir, "").await;
        assert!(all.is_sorted_by(|a, b| a.name < b.name), "{all:?}");
        for (at, Entry { name, stat }) in all.iter().enumerate() {
            assert_eq!(entries(store, &dir, name).await, all[at + 1..], "after {name:?}");
            let path = dir.join(name).unwrap();
            assert_eq!(store.stat(&path).await.unwrap().token, stat.token, "{path:?}");
            assert_eq!(store.stat_by_listing(&path).await.unwrap().token, stat.token, "{path:?}");
            if !stat.is_file() {
                dirs.push(path);
                continue;
            }
            let mut content = Vec::new();
            let mut sink = |_: u64, bytes: &[u8]| content.extend_from_slice(bytes);
            reader.read_whole(&path, &stat.token, stat.len, &mut sink).await.unwrap();
            files.push((path, String::from_utf8(content).unwrap()));
        }
    }
    (files, dirs)
}

/// Lists, reads and renames the objects of [`odd_keys`], and deletes their emptied directories. `store` and `reader`
/// are two mounts of the same bucket.
pub(crate) async fn check_odd_keys(store: &dyn UnderStore, reader: &dyn UnderStore) {
    let path = |text: &str| StorePath::parse(text).unwrap();
    let contents = |files: &[(StorePath, String)]| {
        let mut contents: Vec<_> = files.iter().map(|(_, content)| content.clone()).collect();
        contents.sort();
        contents
    };
    let mut expected = odd_keys();
    expected.sort();
    assert_eq!(contents(&walk(store, reader).await.0), expected);

    store.rename(&path("d"), &path("moved"), &Condition::MustNotExist).await.unwrap();
    let (files, dirs) = walk(store, reader).await;
    assert_eq!(contents(&files), expected);
    for dir in &dirs[1..] {
        let refused = store.delete_dir(dir, Depth::Empty).await;
        assert!(matches!(refused, Err(Error::NotEmpty { .. })), "{dir:?}: {refused:?}");
    }

    // Handle deeper files first. A directory with the same name as an object is shown under an escaped name, which is
    // valid only while that object exists.
    let mut dirs = dirs[1..].to_vec();
    for (number, (file, _)) in files.iter().enumerate().rev() {
        store.rename(file, &path(&format!("plain-{number}")), &Condition::MustNotExist).await.unwrap();
        while let Some(dir) = dirs.pop_if(|dir| !files[..number].iter().any(|(left, _)| dir.contains(left))) {
            store.delete_dir(&dir, Depth::Empty).await.unwrap();
        }
    }
    let (files, dirs) = walk(store, reader).await;
    assert_eq!((contents(&files), dirs.len()), (expected, 1));
}
