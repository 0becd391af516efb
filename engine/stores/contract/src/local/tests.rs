//! Tests of behaviour that only local file systems have: links, special files, changes in place.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, File, OpenOptions, Permissions},
    io::Write,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt, symlink},
    },
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use citius_wire::{Acl, Attributes, LinkEnd, SYMLINK_MODE, Time};
use futures::TryStreamExt;
use tempfile::TempDir;

use super::*;
use crate::{PAGE_ENTRIES_MAX, Page, StagedBody};

fn folder() -> (TempDir, LocalStore) {
    let outer = tempfile::tempdir().unwrap();
    fs::create_dir(outer.path().join("mounted")).unwrap();
    let store = LocalStore::new(outer.path().join("mounted")).unwrap();
    store.inner.current_root(0).unwrap();
    (outer, store)
}

fn seen(store: &LocalStore, at: &str) -> Stat {
    match store.stat_local(&path(at)).unwrap() {
        LocalStat::Found(stat) => stat,
        other => panic!("{at}: {other:?}"),
    }
}

fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

async fn pages(store: &LocalStore, dir: &str) -> Vec<Page> {
    store.list(&path(dir), "").try_collect().await.unwrap()
}

async fn sealed(store: &LocalStore, at: &str, content: &[u8], id: u8) -> (Box<dyn Staged>, StagedRecord) {
    let mut staged = store.stage(&path(at), FileId([id; 16]), None).await.unwrap();
    staged.write(Bytes::copy_from_slice(content)).await.unwrap();
    let record = staged.seal().await.unwrap();
    (staged, record)
}

fn end_of(stat: &Stat) -> Option<LinkEnd> {
    stat.own.link.as_ref().map(|link| link.end)
}

fn chmod(mode: u32) -> AttributeChange {
    AttributeChange { attributes: Attributes::of_mode(Some(mode)), ..AttributeChange::default() }
}

/// All paths below a folder, without following links.
fn tree(at: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut stack = vec![at.to_owned()];
    while let Some(dir) = stack.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let entry = entry.unwrap();
            found.insert(entry.path().strip_prefix(at).unwrap().to_string_lossy().into_owned());
            if entry.file_type().unwrap().is_dir() {
                stack.push(entry.path());
            }
        }
    }
    found
}

#[tokio::test]
async fn follows_links_only_within_the_mount() {
    let (outer, store) = folder();
    let root = outer.path().join("mounted");
    fs::write(outer.path().join("secret"), "secret").unwrap();
    fs::create_dir_all(root.join("dir/sub")).unwrap();
    fs::write(root.join("file"), "inside").unwrap();
    symlink("../file", root.join("dir/good")).unwrap();
    symlink("../../secret", root.join("dir/bad")).unwrap();
    symlink(outer.path().join("secret"), root.join("dir/absolute")).unwrap();
    symlink(root.join("file"), root.join("dir/absolute-inside")).unwrap();
    symlink("..", root.join("up")).unwrap();
    symlink("nowhere", root.join("dir/dangling")).unwrap();
    symlink("loop", root.join("dir/loop")).unwrap();
    symlink("../dir", root.join("dir/back")).unwrap();
    let held = File::open(outer.path()).unwrap();
    let magic = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&held));
    symlink(magic, root.join("dir/magic")).unwrap();

    let good = store.stat(&path("dir/good")).await.unwrap();
    assert_eq!(good.token, store.stat(&path("file")).await.unwrap().token);
    assert_eq!(store.link_target(&path("dir/good")).await.unwrap().as_deref(), Some("../file"));
    assert_eq!(store.link_target(&path("file")).await.unwrap(), None);
    // An absolute link is refused even if it leads back into the mount, because its meaning depends on where the folder
    // is mounted.
    for bad in ["dir/bad", "dir/absolute", "dir/absolute-inside", "up/secret", "up", "dir/magic/secret"] {
        let refused = store.stat(&path(bad)).await;
        let is_only_link = refused.as_ref().is_ok_and(|stat| end_of(stat) == Some(LinkEnd::Outside));
        assert!(is_only_link || matches!(refused, Err(Error::EscapesMount { .. })), "{bad}: {refused:?}");
        let read = store.open_local(&path(bad), &good.token).await;
        assert!(matches!(read, Err(Error::EscapesMount { .. })), "{bad}: {read:?}");
    }
    let staged = store.stage(&path("up/new"), FileId([1; 16]), None).await;
    assert!(matches!(staged.err(), Some(Error::EscapesMount { .. })));
    assert!(matches!(store.mkdir(&path("up/new")).await, Err(Error::EscapesMount { .. })));
    assert!(matches!(store.delete_file(&path("up/secret")).await, Err(Error::EscapesMount { .. })));
    let moved = store.rename(&path("file"), &path("up/file"), &Condition::Any).await;
    assert!(matches!(moved, Err(Error::EscapesMount { .. })));

    let page = pages(&store, "dir").await.remove(0);
    let ends: Vec<_> = page.entries.iter().map(|entry| (entry.name.as_str(), end_of(&entry.stat))).collect();
    let out = Some(LinkEnd::Outside);
    assert_eq!(
        ends,
        [
            ("absolute", out),
            ("absolute-inside", out),
            ("back", Some(LinkEnd::Above)),
            ("bad", out),
            ("dangling", Some(LinkEnd::Nowhere)),
            ("good", Some(LinkEnd::Inside)),
            ("loop", out),
            ("magic", out),
            ("sub", None),
        ]
    );
    let before = fs::metadata(outer.path().join("secret")).unwrap();
    let dated = Attributes { modified: Some(Time::from_ms(7000)), ..chmod(0o777).attributes };
    store.set_attributes(&path("dir/bad"), &AttributeChange { attributes: dated, ..chmod(0) }).await.unwrap();
    assert!(store.set_attributes(&path("up/secret"), &chmod(0o777)).await.is_err());
    assert_eq!(fs::symlink_metadata(root.join("dir/bad")).unwrap().mtime(), 7);
    let after = fs::metadata(outer.path().join("secret")).unwrap();
    assert_eq!((after.mode(), after.mtime()), (before.mode(), before.mtime()));
    assert_eq!(fs::read(outer.path().join("secret")).unwrap(), b"secret");
}

#[tokio::test]
async fn recursive_deletion_does_not_follow_links() {
    let (outer, store) = folder();
    let root = outer.path().join("mounted");
    fs::create_dir(outer.path().join("outside")).unwrap();
    fs::write(outer.path().join("outside/kept"), "kept").unwrap();
    fs::create_dir_all(root.join("dir/a/b/c")).unwrap();
    fs::create_dir(root.join("neighbour")).unwrap();
    fs::write(root.join("neighbour/kept"), "kept").unwrap();
    symlink("../../outside", root.join("dir/out")).unwrap();
    symlink("../neighbour", root.join("dir/near")).unwrap();
    for name in 0..3000 {
        fs::write(root.join(format!("dir/a/b/{name}")), "x").unwrap();
    }
    store.delete_dir(&path("dir"), Depth::Recursive).await.unwrap();
    let left = tree(outer.path());
    let expected = ["mounted", "mounted/neighbour", "mounted/neighbour/kept", "outside", "outside/kept"];
    assert_eq!(left, expected.map(str::to_owned).into());
    // A link to a directory is an entry of its own. Deleting it leaves the directory.
    symlink("neighbour", root.join("link")).unwrap();
    store.delete_file(&path("link")).await.unwrap();
    assert!(root.join("neighbour/kept").exists());
}

#[tokio::test]
async fn listing_reports_names_that_cannot_be_served() {
    let (outer, store) = folder();
    let root = outer.path().join("mounted");
    fs::write(root.join(OsStr::from_bytes(b"not-\xff-utf8")), "x").unwrap();
    fs::write(root.join("fine\n\t"), "x").unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(root.join("socket")).unwrap();
    rustix::fs::mknodat(rustix::fs::CWD, root.join("pipe"), rustix::fs::FileType::Fifo, Mode::RWXU, 0).unwrap();
    let page = pages(&store, "").await.remove(0);
    assert_eq!(page.entries.iter().map(|entry| entry.name.as_str()).collect::<Vec<_>>(), ["fine\n\t"]);
    let refused: Vec<_> = page.refused.iter().map(|refusal| refusal.reason).collect();
    assert_eq!(refused, ["the name is not UTF-8", "a pipe", "a socket"]);
    // Opening a pipe must neither block nor succeed.
    let token = VersionToken::new(&[]).unwrap();
    assert!(matches!(store.open_local(&path("pipe"), &token).await, Err(Error::NotAFile { what: "a pipe", .. })));
    assert!(matches!(store.stat(&path("socket")).await, Err(Error::NotAFile { .. })));
}

#[tokio::test]
async fn lists_a_hundred_thousand_names_in_order() {
    const COUNT: usize = 100_000;
    let (outer, store) = folder();
    let root = outer.path().join("mounted");
    for name in 0..COUNT {
        File::create(root.join(format!("{:05}", (name * 7919) % COUNT))).unwrap();
    }
    let mut stream = store.list(&StorePath::root(), "");
    let mut next = 0;
    while let Some(page) = stream.try_next().await.unwrap() {
        assert!(page.entries.len() <= PAGE_ENTRIES_MAX && page.refused.is_empty());
        for entry in page.entries {
            assert_eq!(entry.name, format!("{next:05}"));
            assert!(entry.stat.is_file());
            next += 1;
        }
    }
    assert_eq!(next, COUNT);
}

#[tokio::test]
async fn detects_a_change_in_place_after_reading() {
    let (outer, store) = folder();
    let file = outer.path().join("mounted/f");
    fs::write(&file, vec![1; 3 << 20]).unwrap();
    let token = seen(&store, "f").token;
    let (fd, version) = store.open_local(&path("f"), &token).await.unwrap().unwrap();
    let flags = rustix::fs::fcntl_getfl(&fd).unwrap();
    assert!(!flags.contains(rustix::fs::OFlags::NONBLOCK), "io_uring would answer EAGAIN");
    version.check(&path("f"), &fd).unwrap();
    let mut received = 0;
    let mut sink = |_: u64, bytes: &[u8]| {
        if received == 0 {
            // Before 6.13, kernels stamp times in ticks of up to 10 ms.
            std::thread::sleep(Duration::from_millis(20));
            OpenOptions::new().write(true).open(&file).unwrap().write_all_at(&[2], 0).unwrap();
        }
        received += bytes.len();
    };
    let read = store.read(&path("f"), &token, 0..3 << 20, &mut sink).await;
    assert!(matches!(read, Err(Error::VersionChanged { .. })), "{read:?}");
    let checked = version.check(&path("f"), &fd);
    assert!(matches!(checked, Err(Error::VersionChanged { .. })));
}

#[tokio::test]
async fn reading_a_truncated_file_fails() {
    let (outer, store) = folder();
    let file = outer.path().join("mounted/f");
    fs::write(&file, vec![1; 3 << 20]).unwrap();
    let token = seen(&store, "f").token;
    let mut sink = |_: u64, _: &[u8]| OpenOptions::new().write(true).open(&file).unwrap().set_len(100).unwrap();
    let read = store.read(&path("f"), &token, 0..3 << 20, &mut sink).await;
    assert!(matches!(read, Err(Error::WrongLength { .. } | Error::VersionChanged { .. })), "{read:?}");
}

#[tokio::test]
async fn replaced_file_keeps_its_permissions() {
    let (outer, store) = folder();
    let file = outer.path().join("mounted/f");
    fs::write(&file, "old").unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
    let token = seen(&store, "f").token;
    let (mut staged, _) = sealed(&store, "f", b"new", 1).await;
    staged.publish(&Condition::Replaces(token)).await.unwrap();
    assert_eq!(fs::read(&file).unwrap(), b"new");
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o7777, 0o640);
}

#[tokio::test]
async fn temporary_files_are_hidden_and_can_be_cleaned_up() {
    let (outer, store) = folder();
    let root = outer.path().join("mounted");
    let (staged, record) = sealed(&store, "f", b"content", 9).await;
    // Simulates a crash of the process that staged the write.
    std::mem::forget(staged);
    assert_eq!(tree(&root).len(), 2, "a folder and a temporary in it: {:?}", tree(&root));
    assert!(pages(&store, "").await.iter().all(|page| page.entries.is_empty() && page.refused.is_empty()));
    for reserved in [".citius-staging", ".citius-staging/x", ".citius-staging-x", "d/.citius-staging-x"] {
        assert!(matches!(store.stat(&path(reserved)).await, Err(Error::InvalidName { .. })), "{reserved}");
        let staged = store.stage(&path(reserved), FileId([1; 16]), None).await;
        assert!(matches!(staged.err(), Some(Error::InvalidName { .. })), "{reserved}");
    }
    // A restart with the same folder.
    let again = LocalStore::new(root.clone()).unwrap();
    let kept = again.sweep(&|_| false).await.unwrap();
    assert_eq!((kept.seen, kept.removed), (1, 0));
    assert_eq!(again.settle(&record).await.unwrap(), Settled::Absent);
    assert!(tree(&root).is_empty(), "{:?}", tree(&root));
    assert_eq!(again.sweep(&|_| true).await.unwrap(), SweepReport::default());
    // Similar names of users are not touched.
    fs::write(root.join(".citius-stagingx"), "user's").unwrap();
    assert!(again.stat(&path(".citius-stagingx")).await.unwrap().is_file());
}

#[tokio::test]
async fn settle_does_not_accept_another_file_with_the_same_content() {
    let (outer, store) = folder();
    let file = outer.path().join("mounted/f");
    let (mut staged, record) = sealed(&store, "f", b"same", 3).await;
    staged.publish(&Condition::Any).await.unwrap();
    assert!(matches!(store.settle(&record).await.unwrap(), Settled::Published(_)));
    // Another program writes the same bytes to the same name, as a new file.
    fs::write(file.with_extension("tmp"), "same").unwrap();
    fs::rename(file.with_extension("tmp"), &file).unwrap();
    assert_eq!(store.settle(&record).await.unwrap(), Settled::Absent);
    assert_eq!(fs::read(&file).unwrap(), b"same");
}

#[tokio::test]
async fn does_not_publish_a_changed_temporary_file() {
    let (outer, store) = folder();
    let (mut staged, record) = sealed(&store, "f", b"content", 4).await;
    let StagedBody::Temp { name, .. } = &record.body else { panic!("a local write has a temporary file: {record:?}") };
    std::thread::sleep(Duration::from_millis(20));
    let temp = outer.path().join("mounted").join(name);
    OpenOptions::new().append(true).open(temp).unwrap().write_all(b"more").unwrap();
    for published in [staged.publish(&Condition::Any).await, store.publish(&record, &Condition::Any).await] {
        assert!(matches!(published, Err(Error::StagedLost { .. })), "{published:?}");
    }
    assert!(matches!(store.stat(&path("f")).await, Err(Error::NotFound { .. })));
}

/// If path resolution ever let a record lead out of the mount, `settle` would delete the file that the record names. So
/// these records only name files in this test's own folder.
#[tokio::test]
async fn hostile_records_cannot_leave_the_mount() {
    let (outer, store) = folder();
    let secret = outer.path().join("secret");
    fs::write(&secret, "secret").unwrap();
    let inode = fs::metadata(&secret).unwrap().ino();
    let absolute = secret.to_str().unwrap();
    for name in ["../secret", absolute, ""] {
        let body = StagedBody::Temp { name: name.into(), inode, mtime_ns: 0, has_attributes: false };
        let record = StagedRecord { path: path("f"), file_id: FileId([0; 16]), len: 6, body };
        assert!(store.publish(&record, &Condition::Any).await.is_err(), "{name}");
        let _ = store.settle(&record).await;
        assert_eq!(fs::read(&secret).unwrap(), b"secret", "{name} led out of the mount");
    }
}

/// Regression: reads showed the old folder, and writes went into it after it had been moved away.
#[tokio::test]
async fn folder_at_the_mounted_path_is_used_after_it_was_replaced() {
    let (outer, store) = folder();
    let root = outer.path().join("mounted");
    fs::write(root.join("f"), "old").unwrap();
    assert_eq!(store.stat(&path("f")).await.unwrap().len, 3);
    fs::rename(&root, outer.path().join("moved")).unwrap();
    std::thread::sleep(Duration::from_millis(20));
    assert!(matches!(store.check().await, Err(Error::MissingFolder { .. })));
    assert!(matches!(store.stat_local(&path("f")), Err(Error::MissingFolder { .. })));
    assert!(store.stage(&path("new"), FileId([1; 16]), None).await.is_err());

    fs::create_dir(&root).unwrap();
    fs::write(root.join("f"), "newer").unwrap();
    std::thread::sleep(Duration::from_millis(20));
    store.check().await.unwrap();
    assert!(matches!(store.stat_local(&path("f")).unwrap(), LocalStat::Found(stat) if stat.len == 5));
    let mut staged = store.stage(&path("new"), FileId([1; 16]), None).await.unwrap();
    staged.write("content".into()).await.unwrap();
    staged.publish(&Condition::MustNotExist).await.unwrap();
    assert!(root.join("new").exists() && !outer.path().join("moved/new").exists());
}

/// Regression: `rm -r` of a link to a directory reported success, but removed nothing.
#[tokio::test]
async fn deleting_a_link_to_a_directory_removes_the_link() {
    let (outer, store) = folder();
    let root = outer.path().join("mounted");
    fs::create_dir(root.join("real")).unwrap();
    fs::write(root.join("real/f"), "kept").unwrap();
    symlink("real", root.join("link")).unwrap();
    store.delete_dir(&path("link"), Depth::Recursive).await.unwrap();
    assert!(root.join("link").symlink_metadata().is_err());
    assert!(root.join("real/f").exists());
}

/// Regression: renaming a relative link replaced a file with a dangling link, and then reported that the source was
/// missing.
#[tokio::test]
async fn a_link_is_renamed_only_if_it_keeps_its_target() {
    let (outer, store) = folder();
    let root = outer.path().join("mounted");
    fs::create_dir(root.join("snapshot")).unwrap();
    fs::write(root.join("blob"), "linked").unwrap();
    fs::write(root.join("good"), "kept").unwrap();
    symlink("../blob", root.join("snapshot/link")).unwrap();
    let refused = store.rename(&path("snapshot/link"), &path("good"), &Condition::Any).await;
    assert!(matches!(refused, Err(Error::InvalidName { .. })), "{refused:?}");
    store.rename(&path("snapshot/link"), &path("snapshot/renamed"), &Condition::Any).await.unwrap();
    assert_eq!(
        ["good", "snapshot/renamed"].map(|name| fs::read_to_string(root.join(name)).unwrap()),
        ["kept", "linked"]
    );
}

/// Looking up a name in an open directory returns the same as looking up the whole path, errors included.
#[test]
fn lookup_in_directory_equals_lookup_by_path() {
    let (outer, store) = folder();
    let root = outer.path().join("mounted");
    fs::write(outer.path().join("secret"), "secret").unwrap();
    fs::create_dir_all(root.join("d/below")).unwrap();
    fs::write(root.join("d/file"), "content").unwrap();
    fs::write(root.join("d/ü %#+"), "odd").unwrap();
    rustix::fs::mknodat(rustix::fs::CWD, root.join("d/pipe"), rustix::fs::FileType::Fifo, 0o600.into(), 0).unwrap();
    symlink("file", root.join("d/link")).unwrap();
    symlink("../d/below", root.join("d/up-and-down")).unwrap();
    symlink("nothing", root.join("d/dangling")).unwrap();
    symlink("loop", root.join("d/loop")).unwrap();
    symlink("../../secret", root.join("d/out")).unwrap();
    symlink(outer.path().join("secret"), root.join("d/absolute")).unwrap();
    symlink("d", root.join("linked")).unwrap();

    let names = ["file", "ü %#+", "below", "link", "up-and-down", "dangling", "loop", "out", "absolute", "pipe"];
    let other = ["nothing", ".citius-staging-x", ".citius-stagingx", "", ".", "..", "below/..", "x/../file", "a\0b"];
    let long = "n".repeat(256);
    for dir in ["d", "linked"] {
        let opened = store.open_local_dir(&path(dir)).unwrap();
        for name in names.into_iter().chain(other).chain([long.as_str()]) {
            let whole = path(dir).join(name).and_then(|path| store.stat_local(&path));
            let seen = opened.stat_local(name);
            assert_eq!(format!("{seen:?}"), format!("{whole:?}"), "{dir}/{name}");
            assert_eq!(
                matches!(seen, Ok(LocalStat::OtherFileSystem)),
                ["out", "absolute"].contains(&name),
                "{dir}/{name}"
            );
        }
    }
    assert!(store.open_local_dir(&path("d/file")).is_err() && store.open_local_dir(&path("nothing")).is_err());
    assert!(matches!(store.open_local_dir(&path("d/out")), Err(Error::EscapesMount { .. })));
}

/// The kernel refuses a path of 4,096 bytes, although it would accept the last name. Both ways of looking it up refuse
/// it.
#[test]
fn too_long_paths_are_refused_in_open_directories() {
    let (outer, store) = folder();
    let mut names = vec!["x".repeat(239); 15];
    names.push("x".repeat(240));
    // Create each directory relative to its parent's descriptor, because the absolute path would be too long.
    let mut dir = File::open(outer.path().join("mounted")).unwrap();
    for name in &names {
        rustix::fs::mkdirat(&dir, name, 0o700.into()).unwrap();
        dir = File::from(rustix::fs::openat(&dir, name, rustix::fs::OFlags::RDONLY, Mode::empty()).unwrap());
    }
    let dir = path(&names.join("/"));
    let opened = store.open_local_dir(&dir).unwrap();
    for (name_bytes, is_refused) in [(254, false), (255, true)] {
        let name = "y".repeat(name_bytes);
        let whole = store.stat_local(&dir.join(&name).unwrap());
        assert_eq!(matches!(whole, Err(Error::NameTooLong { .. })), is_refused, "{whole:?}");
        assert_eq!(matches!(opened.stat_local(&name), Err(Error::NameTooLong { .. })), is_refused);
    }
}

#[tokio::test]
async fn a_file_appears_with_its_attributes_and_hands_them_on() {
    let (outer, store) = folder();
    let file = outer.path().join("mounted/f");
    let (mut staged, _) = sealed(&store, "f", b"content", 1).await;
    let change = AttributeChange {
        attributes: Attributes { modified: Some(Time::from_ns(1_500_000_007)), ..chmod(0o6750).attributes },
        access_acl: Some(
            "user::rwx,user:1234:r--,user:unknown:rwx,group::---,mask::r-x,other::---".parse::<Acl>().unwrap(),
        ),
        extended: vec![("user.origin".into(), Some(b"test".to_vec()))],
        ..AttributeChange::default()
    };
    staged.set_attributes(&change).await.unwrap();
    let record = staged.seal().await.unwrap();
    let token = staged.publish(&Condition::MustNotExist).await.unwrap();
    assert_eq!(store.settle(&record).await.unwrap(), Settled::Published(token.clone()));
    let stat = seen(&store, "f");
    assert_eq!((stat.own.mode, stat.mtime_ms, stat.own.extra_ns), (Some(0o750), 1500, 7));

    sealed(&store, "f", b"next", 2).await.0.publish(&Condition::Replaces(token)).await.unwrap();
    assert_eq!(store.extended_attributes(&path("f")).await.unwrap(), [("user.origin".into(), b"test".to_vec())]);
    let mut value = [0; 100];
    let length = rustix::fs::getxattr(&file, "system.posix_acl_access", &mut value[..]).unwrap();
    let acl = Acl::from_linux(&value[..length], |id| id.to_string(), |id| id.to_string()).unwrap();
    assert_eq!(acl.to_string(), "user::rwx,user:1234:r--,group::---,mask::r-x,other::---");
}

#[tokio::test]
async fn a_write_becomes_a_link_only_if_its_content_is_a_target() {
    let (outer, store) = folder();
    let root = outer.path().join("mounted");
    for (id, (name, content)) in (1..).zip([("link", &b"/somewhere"[..]), ("binary", b"a\0b"), ("empty", b"")]) {
        let (mut staged, _) = sealed(&store, name, content, id).await;
        assert_eq!(staged.set_attributes(&chmod(SYMLINK_MODE)).await.is_ok(), name == "link");
        let record = staged.seal().await.unwrap();
        let token = staged.publish(&Condition::MustNotExist).await.unwrap();
        assert_eq!(store.settle(&record).await.unwrap(), Settled::Published(token));
    }
    assert_eq!(fs::read_link(root.join("link")).unwrap(), Path::new("/somewhere"));
    assert_eq!(fs::read(root.join("binary")).unwrap(), b"a\0b");
    assert_eq!(tree(&root), ["binary", "empty", "link"].map(str::to_owned).into());
}

#[tokio::test]
async fn versions_are_alike_only_across_own_changes_of_names_and_attributes() {
    let (outer, store) = folder();
    let file = outer.path().join("mounted/f");
    // Before 6.13, kernels stamp times in ticks of up to 10 ms.
    let next_token = || {
        std::thread::sleep(Duration::from_millis(20));
        seen(&store, "f").token
    };
    fs::write(&file, "old").unwrap();
    let first = next_token();
    store.set_attributes(&path("f"), &chmod(0o600)).await.unwrap();
    store.link(&path("f"), &next_token(), &path("second")).await.unwrap();
    assert_eq!(fs::metadata(&file).unwrap().nlink(), 2);
    assert!(matches!(store.link(&path("f"), &next_token(), &path("second")).await, Err(Error::AlreadyExists { .. })));
    store.delete_file(&path("second")).await.unwrap();
    let versions = store.versions_like(&first);
    assert_eq!((versions.len(), versions.last()), (4, Some(&next_token())));

    fs::write(&file, "new").unwrap();
    next_token();
    store.set_attributes(&path("f"), &chmod(0o644)).await.unwrap();
    assert!(!store.versions_like(&next_token()).contains(&first));
}
