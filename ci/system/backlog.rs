//! Pending changes of a bucket: what an administrator can do with refused ones, what they cost, and what `persist`
//! leaves for a new cluster.

use crate::async_through::{options, write};
use crate::bucket::Prefix;
use crate::support::{Process, files_below, poll};
use crate::users::mode;
use citius_client::raw::wire::{NameChange, SYMLINK_MODE};
use citius_client::{Client, Status, WriteType};
use citius_testbed::servers::CountingProxy;
use serde_json::Value;

/// Starts a cluster that has the bucket at `/data`, behind a proxy that denies each change of a key with `refused` in
/// it.
fn local_behind_policy(bucket: &Prefix) -> (Process, CountingProxy) {
    let upstream = bucket.endpoint().strip_prefix("http://").unwrap();
    let proxy = CountingProxy::start_with_policy(upstream, |request| {
        !request.method.is_safe() && request.uri.path().contains("refused")
    });
    let proxy = proxy.unwrap();
    (bucket.local_at(&proxy.endpoint()), proxy)
}

fn defer(client: &Client, changes: impl IntoIterator<Item = NameChange>) {
    let edits = changes.into_iter().map(|change| change.with(WriteType::AsyncThrough));
    client.batch(edits.collect()).into_iter().for_each(|result| drop(result.unwrap()));
}

/// Waits until `citius backlog ls` shows this many changes with a failure, and returns them as sorted lines.
fn wait_for_failures(local: &Process, count: usize) -> Vec<String> {
    poll("the changes fail", || {
        let listed = local.text(&["--json", "backlog", "ls", "/data"]);
        let changes = listed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let failing = changes.filter(|change| change["failure"].is_string());
        let line = |change: Value| ["change", "path"].map(|name| change[name].as_str().unwrap()).join(" ");
        let mut lines = Vec::from_iter(failing.map(line));
        lines.sort();
        if lines.len() == count { Ok(lines) } else { Err(listed.clone()) }
    })
}

#[test]
fn changes_that_the_bucket_denies_are_listed_saved_and_discarded() {
    let bucket = Prefix::new("backlog/denied");
    bucket.put_all(["refused-delete", "refused-overwrite"].map(|name| (name.to_owned(), b"old".to_vec())));
    let (local, _proxy) = local_behind_policy(&bucket);
    let client = local.client();
    defer(&client, [NameChange::Mkdir("/data/refused-mkdir".into(), None)]);
    defer(&client, [NameChange::Delete("/data/refused-delete".into())]);
    let files = ["refused-mkdir/inner", "refused-new", "refused-overwrite"];
    files.iter().for_each(|name| write(&client, &format!("/data/{name}"), name.as_bytes()));
    let mut in_memory = client.create("/data/refused-mkdir/memory", options(WriteType::MustCache)).unwrap();
    in_memory.append(b"refused-mkdir/memory").unwrap();
    in_memory.close().unwrap();
    let files = [&files[..], &["refused-mkdir/memory"]].concat();
    let failing = [
        "delete /data/refused-delete",
        "mkdir /data/refused-mkdir",
        "upload /data/refused-mkdir/inner",
        "upload /data/refused-mkdir/memory",
        "upload /data/refused-new",
        "upload /data/refused-overwrite",
    ];
    assert_eq!(wait_for_failures(&local, failing.len()), failing);
    assert!(local.text(&["backlog", "ls"]).contains("/data/refused-mkdir/inner"));
    local.fails(3, &["backlog", "ls", "/data/mistyped"]);

    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [saved, discarded] = folders.each_ref().map(|folder| folder.path().to_str().unwrap());
    local.fails(3, &["backlog", "save", "/data/mistyped", saved]);
    local.run(&["backlog", "save", "/data", saved]);
    // A discard is refused while a retry of the change may be reaching the bucket.
    poll("all changes are discarded", || {
        local.try_run(&["backlog", "discard", "/data", "--save", discarded]);
        let left = client.pending_changes("/data").unwrap();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
    for folder in &folders {
        assert_eq!(files_below(folder.path()).len(), files.len());
        for name in &files {
            assert_eq!(std::fs::read(folder.path().join("data").join(name)).unwrap(), name.as_bytes());
        }
    }
    for name in ["refused-delete", "refused-overwrite"] {
        assert_eq!(client.read_file(&format!("/data/{name}")).unwrap(), b"old");
    }
    for name in ["refused-mkdir", "refused-new"] {
        assert_eq!(client.stat(&format!("/data/{name}")).unwrap_err().status(), Status::NotFound);
    }
    local.run(&["persist", "/data"]);
}

/// Regression: the copies had the default mode, so everybody could read them.
#[test]
fn the_copies_of_a_rename_that_may_not_delete_keep_their_rights() {
    let bucket = Prefix::new("backlog/copies");
    bucket.put_all(["kept-file", "kept-directory/f", "old"].map(|name| (name.to_owned(), name.as_bytes().to_vec())));
    let upstream = bucket.endpoint().strip_prefix("http://").unwrap();
    let proxy = CountingProxy::start_with_policy(upstream, |request| {
        request.method == "DELETE" && request.uri.path().contains("kept")
    });
    let proxy = proxy.unwrap();
    let local = bucket.local_at(&proxy.endpoint());
    let client = local.client();
    for (from, to, private) in
        [("kept-file", "kept-new", 0o600), ("kept-file", "old", 0o600), ("kept-directory", "d", 0o700)]
    {
        let [from, to] = [from, to].map(|name| format!("/data/{name}"));
        client.set_attributes(&from, mode(private)).unwrap();
        let refusal = client.rename(&from, &to, true).unwrap_err();
        assert_eq!(refusal.status(), Status::PermissionDenied);
        assert!(refusal.message().ends_with(&format!("a copy stays at {to}")), "{refusal}");
        assert_eq!(client.stat(&to).unwrap().attributes.and_then(|attributes| attributes.mode), Some(private), "{to}");
    }
    // If the keys may delete the copy, nothing of the rename stays.
    let refusal = client.rename("/data/kept-file", "/data/new", false).unwrap_err();
    assert!(refusal.status() == Status::PermissionDenied && !refusal.message().contains("a copy"), "{refusal}");
    assert_eq!(client.stat("/data/new").unwrap_err().status(), Status::NotFound);
    assert!(!bucket.entries("").iter().any(|(name, _)| name == "new"));
}

#[test]
fn a_deferred_delete_takes_little_more_than_one_request() {
    const FILES: u64 = 200;
    let bucket = Prefix::new("backlog/deletes");
    let names = || (0..FILES).map(|number| format!("d/{number:03}"));
    bucket.put_all(names().chain(["d/kept".to_owned()]).map(|name| (name, vec![1])));
    let (local, proxy) = local_behind_policy(&bucket);
    let client = local.client();
    // Like `rm -r`, the test lists the directory first. The deletes are then checked against that listing.
    assert_eq!(client.list("/data/d").unwrap().count() as u64, FILES + 1);

    let before = proxy.requests();
    defer(&client, names().map(|name| NameChange::Delete(format!("/data/{name}"))));
    client.persist("/data").unwrap();
    let requests = proxy.requests() - before;
    assert_eq!(bucket.entries("d"), [("kept".to_owned(), false)]);
    assert!(requests * 10 <= FILES * 12, "{requests} requests for {FILES} deletes");
}

#[test]
fn uploads_that_keep_failing_do_not_starve_a_new_file() {
    /// Several times the upload slots of a worker.
    const FILES: usize = 100;
    let bucket = Prefix::new("backlog/starved");
    let (local, _proxy) = local_behind_policy(&bucket);
    let client = local.client();
    (0..FILES).for_each(|number| write(&client, &format!("/data/refused-{number}"), b"content"));
    wait_for_failures(&local, FILES);

    write(&client, "/data/new", b"new");
    poll("the new file is uploaded unasked", || bucket.get("new").ok_or_else(String::new));
    assert_eq!(client.read_file("/data/refused-0").unwrap(), b"content");
}

#[test]
fn persist_leaves_modes_and_links_for_a_new_cluster() {
    let bucket = Prefix::new("backlog/attributes");
    let mut first = bucket.local();
    let client = first.client();
    defer(&client, [NameChange::Mkdir("/data/d".into(), Some(mode(0o775).into()))]);
    write(&client, "/data/d/script", b"true");
    client.set_attributes("/data/d/script", mode(0o755)).unwrap();
    let terms = mode(SYMLINK_MODE).into();
    let mut link = client.create_with("/data/d/link", options(WriteType::AsyncThrough), &terms).unwrap();
    link.append(b"script").unwrap();
    link.close().unwrap();
    first.run(&["persist", "/data"]);
    first.kill();

    let second = bucket.local();
    let client = second.client();
    for (path, mode) in [("/data/d", 0o775), ("/data/d/script", 0o755), ("/data/d/link", SYMLINK_MODE)] {
        assert_eq!(client.stat(path).unwrap().attributes.and_then(|attributes| attributes.mode), Some(mode), "{path}");
    }
    assert_eq!(client.read_file("/data/d/link").unwrap(), b"true");
}
