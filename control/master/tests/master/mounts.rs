//! Mounts: invalid and nested ones, read-only ones, new options, and unreachable under-stores.

use crate::client::status;
use crate::rig::{Rig, eventually, register};
use citius_testbed::servers::scripted;
use citius_wire::{FileKey, ObjectOperation, OpenVersion, Operation, Outcome, Place, Status, TagLookup, WriteType};
use std::fs;
use std::sync::{Arc, Mutex};

fn add(path: &str, uri: &str, read_only: bool) -> Operation {
    Operation::MountAdd {
        path: path.into(),
        uri: uri.into(),
        options: vec![],
        read_only,
        sync_interval_ms: None,
        permissions: None,
    }
}

#[test]
fn invalid_mounts_are_refused_with_the_store_error() {
    let rig = Rig::new();
    let mut client = rig.client();
    let file = rig.home.path().join("file");
    fs::write(&file, "").unwrap();
    let file = file.to_str().unwrap();
    for (uri, expected, words) in [
        ("gopher://x", Status::InvalidArgument, "unknown"),
        ("memory://query/prefix?x=y", Status::InvalidArgument, "must not contain a query"),
        ("relative/path", Status::InvalidArgument, "neither an absolute path"),
        ("/no/such/folder", Status::InvalidArgument, "does not exist"),
        (file, Status::InvalidArgument, "not a folder"),
    ] {
        let failure = client.one(add("/m", uri, false)).unwrap_err();
        assert!(failure.status == expected && failure.message.contains(words), "{uri}: {failure:?}");
    }
    let twice = Operation::MountAdd {
        path: "/m".into(),
        uri: "memory://twice".into(),
        options: vec![("a".into(), "1".into()), ("a".into(), "2".into())],
        read_only: false,
        sync_interval_ms: None,
        permissions: None,
    };
    assert_eq!(status(client.one(twice)), Status::InvalidArgument);
    let mut odd = add("/m", "memory://odd", false);
    if let Operation::MountAdd { sync_interval_ms, .. } = &mut odd {
        *sync_interval_ms = Some(-5);
    }
    assert_eq!(status(client.one(odd)), Status::InvalidArgument);
    assert_eq!(status(client.one(add("/", "memory://root", false))), Status::AlreadyExists);
    assert!(!client.exists("/m"), "nothing was mounted");
}

#[test]
fn mounts_can_be_nested_hide_the_store_below_and_be_removed() {
    let rig = Rig::new();
    let mut client = rig.client();
    let outer = tempfile::tempdir().unwrap();
    let inner = tempfile::tempdir().unwrap();
    fs::create_dir(rig.root().join("m")).unwrap();
    fs::write(rig.root().join("m/hidden"), "").unwrap();
    fs::write(inner.path().join("f"), "").unwrap();
    let Outcome::Mount(info) = client.one(add("/m", outer.path().to_str().unwrap(), false)).unwrap() else { panic!() };
    assert_eq!((info.path.as_str(), info.sync_interval_ms), ("/m", 0));
    assert_eq!(status(client.one(add("/m", inner.path().to_str().unwrap(), false))), Status::AlreadyExists);
    client.mount("/m/deep/er", inner.path().to_str().unwrap(), None).unwrap();
    assert!(!client.exists("/m/hidden") && client.exists("/m/deep/er/f"));
    assert_eq!(client.names("/m"), ["deep"]);
    let listed = client.list("/m/deep").unwrap();
    assert!(listed.len() == 1 && listed[0].is_mount && listed[0].path == "er");
    let remove = |path: &str| Operation::MountRemove { path: path.into(), force: false };
    assert_eq!(status(client.one(remove("/m"))), Status::InvalidArgument);
    assert_eq!(status(client.one(remove("/"))), Status::InvalidArgument);
    assert_eq!(status(client.one(remove("/nothing"))), Status::NotFound);
    assert_eq!(status(client.delete("/m", true)), Status::InvalidArgument);
    client.done(remove("/m/deep/er")).unwrap();
    client.done(remove("/m")).unwrap();
    assert!(client.exists("/m/hidden"));
    assert!(inner.path().join("f").exists(), "the under-store keeps its files");
}

#[test]
fn read_only_mount_refuses_changes() {
    let rig = Rig::new();
    let mut client = rig.client();
    register(&mut client, 1, 1);
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("f"), "content").unwrap();
    fs::create_dir(folder.path().join("there")).unwrap();
    client.one(add("/ro", folder.path().to_str().unwrap(), true)).unwrap();
    assert_eq!(client.stat("/ro/f").unwrap().length, 7);
    assert_eq!(status(client.create("/ro/new", WriteType::CacheThrough)), Status::ReadOnly);
    assert_eq!(status(client.create("/ro/new", WriteType::MustCache)), Status::ReadOnly);
    assert_eq!(status(client.mkdir("/ro/d", false)), Status::ReadOnly);
    assert_eq!(status(client.mkdir("/ro/there/d", true)), Status::ReadOnly);
    assert_eq!(status(client.mkdir("/ro/there", false)), Status::AlreadyExists);
    for there in ["/ro", "/ro/there"] {
        client.mkdir(there, true).expect("programs ask for their folder with its parents, whether it is there or not");
    }
    assert_eq!(status(client.delete("/ro/f", false)), Status::ReadOnly);
    assert_eq!(status(client.rename("/ro/f", "/ro/g", false)), Status::ReadOnly);
    assert!(folder.path().join("f").exists());
}

/// New options may point a mount to another store. Regression test for two bugs: if metadata was cached for ever, files
/// that the old store lacked were never found in the new one. And the mount's traffic totals restarted at zero, so sums
/// over all mounts decreased.
#[test]
fn setting_options_clears_the_cache_and_keeps_traffic_totals() {
    let rig = Rig::new();
    let mut client = rig.client();
    let folder = tempfile::tempdir().unwrap();
    client.mount("/m", folder.path().to_str().unwrap(), Some(-1)).unwrap();
    assert!(!client.exists("/m/f"));
    fs::write(folder.path().join("f"), "").unwrap();
    assert!(!client.exists("/m/f"), "the missing file is cached");
    let mut counted = || {
        let Outcome::Mounts(mounts) = client.one(Operation::MountList).unwrap() else { panic!() };
        let traffic = &mounts.iter().find(|mount| mount.path == "/m").unwrap().traffic;
        (traffic.other_requests, traffic.saved_requests)
    };
    let before = counted();
    assert!(before.0 > 0 && before.1 > 0, "{before:?}");
    let set = Operation::MountSet {
        path: "/m".into(),
        options: vec![],
        unset: vec![],
        read_only: None,
        sync_interval_ms: None,
    };
    assert!(matches!(rig.client_as(2).one(set).unwrap(), Outcome::Mount(_)));
    let after = counted();
    assert!(after.0 >= before.0 && after.1 >= before.1, "{before:?}, then {after:?}");
    assert!(client.exists("/m/f"));
}

/// If a mounted folder is missing, the master starts with a warning, and opens the mount once the folder is back.
#[test]
fn unreachable_mount_is_degraded_until_it_opens() {
    let mut rig = Rig::new();
    let other = tempfile::tempdir().unwrap();
    let folder = other.path().join("away");
    fs::create_dir(&folder).unwrap();
    rig.client().mount("/away", folder.to_str().unwrap(), None).unwrap();
    rig.stop();
    fs::rename(&folder, other.path().join("hidden")).unwrap();
    rig.start(|_| {});
    let mut client = rig.client();
    eventually("reads get an error that clients do not retry", || status(client.stat("/away/f")) == Status::UnderStore);
    assert_eq!(status(client.list("/away")), Status::UnderStore);
    let version = FileKey([2; 16]);
    let moved = OpenVersion { path: "/away/f".into(), version, place: Place(3) };
    assert_eq!(status(client.one(Operation::OpenMoved(Box::new(moved)))), Status::UnderStore);
    let metadata = ObjectOperation::StoredMetadata("/away/f".into(), version, TagLookup::Always);
    assert_eq!(status(client.one(Operation::Object(Box::new(metadata)))), Status::UnderStore);
    let Outcome::Cluster(cluster) = client.one(Operation::Cluster).unwrap() else { panic!() };
    assert!(
        cluster.warnings.iter().any(|warning| warning.contains("/away") && warning.contains("does not exist")),
        "{cluster:?}"
    );
    assert!(client.exists("/"), "other mounts work");
    fs::rename(other.path().join("hidden"), &folder).unwrap();
    fs::write(folder.join("f"), "").unwrap();
    eventually("the mount opens again", || client.stat("/away/f").is_ok());
}

/// A web server without WebDAV that has one file, and the methods of all requests that it received.
fn web_server() -> (String, Arc<Mutex<Vec<String>>>) {
    let methods = Arc::<Mutex<Vec<String>>>::default();
    let recorded = Arc::clone(&methods);
    let endpoint = scripted(usize::MAX, move |head| {
        let mut words = head.split(' ');
        let method = words.next().unwrap();
        let path = words.next().unwrap_or_default();
        recorded.lock().unwrap().push(method.to_owned());
        let status = match (method, path) {
            ("HEAD", "/folder/f") => "200 OK\r\ncontent-length: 10\r\netag: \"one\"",
            ("HEAD", "/folder/") => "403 Forbidden\r\ncontent-length: 0",
            ("HEAD", _) => "404 Not Found\r\ncontent-length: 0",
            _ => "405 Method Not Allowed\r\ncontent-length: 0",
        };
        format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n").into_bytes()
    });
    (format!("{}/folder", endpoint.unwrap()), methods)
}

/// The capabilities of a store are known once it is mounted, and are checked before anything is logged or sent.
#[test]
fn store_without_write_support_gets_no_write_requests() {
    let rig = Rig::new();
    let mut client = rig.client();
    let (uri, methods) = web_server();
    client.one(add("/web", &uri, false)).unwrap();
    assert!(matches!(client.one(Operation::Stat { path: "/web/f".into() }).unwrap(), Outcome::Info(_)));
    let create = |path: &str, write_type| Operation::Create {
        path: path.into(),
        overwrite: true,
        parents: true,
        write_type,
        block_bytes: 0,
        terms: None,
        claiming: Default::default(),
    };
    let changes = [
        create("/web/new", WriteType::Through),
        create("/web/f", WriteType::MustCache),
        create("/web/d/new", WriteType::Through),
        Operation::Mkdir { path: "/web/d".into(), parents: false, attributes: None },
        Operation::Delete { path: "/web/f".into(), recursive: false },
        Operation::Rename { from: "/web/f".into(), to: "/web/g".into(), overwrite: false },
    ];
    for change in changes {
        let failure = client.one(change.clone()).unwrap_err();
        assert_eq!(failure.status, Status::ReadOnly, "{change:?}: {failure}");
        assert!(failure.message.contains("takes no writes") && failure.message.contains(&uri), "{failure}");
    }
    let received = methods.lock().unwrap();
    assert!(received.iter().all(|method| method == "PROPFIND" || method == "HEAD"), "{received:?}");
}
