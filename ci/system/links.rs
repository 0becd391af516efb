//! Symbolic links through the client and the commands: those that are stored as files, and the real ones of a folder.

use crate::bucket::Prefix;
use crate::support::{Process, put};
use crate::users::{Team, mode, write};
use citius_client::raw::wire::{MOUNT_INTERFACE, SYMLINK_MODE};
use citius_client::{BlockingDraft, Client, Config, CreateOptions, Error, OpenMode, SpoolSpace, Status, WriteType};
use std::fs;

/// The links of `/data/tree` that lead to no file: name, target, and the status of an open.
const BROKEN: [(&str, &str, Status); 4] = [
    ("absolute", "/data/tree/blob", Status::EscapesMount),
    ("dangling", "nothing", Status::NotFound),
    ("directory", "../kept", Status::IsADirectory),
    ("loop", "loop", Status::InvalidArgument),
];

fn link(client: &Client, path: &str, target: &str) {
    let mut writer = client.create_with(path, CreateOptions::default(), &mode(SYMLINK_MODE).into()).unwrap();
    writer.append(target.as_bytes()).unwrap();
    writer.close().unwrap();
}

fn start_with_tree(bucket: &Prefix) -> (Process, Client) {
    bucket.put("tree/blob", b"weights".to_vec());
    bucket.put("kept/f", b"kept".to_vec());
    let local = bucket.local();
    let client = local.client();
    link(&client, "/data/tree/model", "blob");
    link(&client, "/data/tree/chain", "../tree/model");
    BROKEN.iter().for_each(|(name, target, _)| link(&client, &format!("/data/tree/{name}"), target));
    (local, client)
}

#[test]
fn libraries_follow_a_link_or_fail() {
    let bucket = Prefix::new("links/read");
    let (local, client) = start_with_tree(&bucket);
    // The second round is answered from the client's cache.
    for _ in 0..2 {
        assert_eq!(client.read_file("/data/tree/model").unwrap(), b"weights");
        assert_eq!(client.read_files(&["/data/tree/chain"]).remove(0).unwrap(), b"weights");
        assert_eq!(client.open("/data/tree/chain").unwrap().len(), 7);
        assert_eq!(client.stat("/data/tree/chain").unwrap().length, 7);
        let lengths = Vec::from_iter(client.list("/data/tree").unwrap().map(|info| info.unwrap().length));
        assert_eq!(lengths, [15, 7, 7, 7, 7, 4, 7]);
    }
    for (name, _, status) in BROKEN {
        assert_eq!(client.read_file(&format!("/data/tree/{name}")).unwrap_err().status(), status, "{name}");
    }
    let options = CreateOptions::default();
    let edit = BlockingDraft::open(&client, "/data/tree/model", OpenMode::Existing, options, SpoolSpace::temporary());
    assert_eq!(edit.err().map(|error| error.status()), Some(Status::Unsupported));
    let mount = local.client_with(Config { interface: MOUNT_INTERFACE, ..Config::default() });
    assert_eq!(mount.read_file("/data/tree/model").unwrap(), b"blob");

    local.run(&["rm", "/data/tree/model", "/data/tree/dangling"]);
    assert_eq!(local.text(&["cat", "/data/tree/blob"]), "weights");
    local.run(&["rm", "-r", "/data/tree"]);
    assert!(bucket.has("kept/f"));
}

#[test]
fn reads_go_through_a_link_to_a_directory() {
    let bucket = Prefix::new("links/through");
    let (local, client) = start_with_tree(&bucket);
    link(&client, "/data/kept/up", "../tree/directory/../tree/model");
    let names = |path| client.list(path).unwrap().map(|info| Ok(info?.path)).collect::<Result<Vec<_>, Error>>();
    // The second round meets the master's fast paths, and the client's cache.
    for _ in 0..2 {
        assert_eq!(client.read_file("/data/tree/directory/f").unwrap(), b"kept");
        assert_eq!(client.read_files(&["/data/tree/directory/up"]).remove(0).unwrap(), b"weights");
        let info = client.stat("/data/tree/directory/up").unwrap();
        assert_eq!((info.path.as_str(), info.length), ("/data/tree/directory/up", 7));
        assert_eq!(names("/data/tree/directory").unwrap(), ["f", "up"]);
        assert_eq!(local.text(&["cat", "/data/tree/directory/f"]), "kept");
        assert_eq!(client.stat("/data/tree/directory/none").unwrap_err().status(), Status::NotFound);
        assert_eq!(names("/data/tree/model").unwrap_err().status(), Status::NotADirectory);
        assert_eq!(names("/data/tree/absolute").unwrap_err().status(), Status::EscapesMount);
        assert_eq!(client.stat("/data/tree/loop/f").unwrap_err().status(), Status::InvalidArgument);
    }
}

#[test]
fn no_change_takes_a_link_for_a_file() {
    let bucket = Prefix::new("links/change");
    let (local, client) = start_with_tree(&bucket);
    let folder = tempfile::tempdir().unwrap();
    put(folder.path().join("blob"), b"weights");
    std::os::unix::fs::symlink("blob", folder.path().join("model")).unwrap();
    std::os::unix::fs::symlink("nothing", folder.path().join("dangling")).unwrap();
    local.run(&["mount", "add", "/folder", folder.path().to_str().unwrap()]);
    for write_type in [WriteType::CacheThrough, WriteType::AsyncThrough, WriteType::MustCache] {
        let options = CreateOptions { overwrite: true, parents: true, write_type, ..CreateOptions::default() };
        for path in ["/data/tree/model", "/data/tree/directory/new/f", "/folder/model", "/folder/dangling"] {
            assert_eq!(client.write_file(path, b"new", options).unwrap_err().status(), Status::Unsupported, "{path}");
        }
    }
    let refused = [
        client.mkdir("/data/tree/directory/new/deep", true),
        client.delete("/data/tree/directory/f", false),
        client.rename("/data/tree/blob", "/data/tree/directory/blob", true),
        client.set_attributes("/data/tree/model", mode(0o600)),
    ];
    assert_eq!(refused.map(|result| result.unwrap_err().status()), [Status::Unsupported; 4]);
    let dangling = format!("file:{}/dangling", folder.path().display());
    for (command, to) in [("cp", "/data/tree/model"), ("mv", "/data/tree/directory"), ("cp", &dangling)] {
        assert!(local.fails(1, &[command, "-f", "/data/kept/f", to]).contains("symbolic link"), "{to}");
    }
    local.run(&["chmod", "-R", "700", "/data/tree"]);
    for path in ["/data/tree/model", "/folder/model"] {
        assert_eq!(client.read_file(path).unwrap(), b"weights");
    }
    assert!(folder.path().join("dangling").is_symlink());
    // A link still replaces a link, and so does a rename.
    local.run(&["cp", "-f", "/data/tree/dangling", "/data/tree/chain"]);
    client.rename("/data/kept/f", "/data/tree/model", true).unwrap();
    assert_eq!(client.read_file("/data/tree/model").unwrap(), b"kept");
}

#[test]
fn a_link_does_not_replace_its_target() {
    let bucket = Prefix::new("links/onto-target");
    let (local, client) = start_with_tree(&bucket);
    let out = tempfile::tempdir().unwrap();
    put(out.path().join("blob"), b"weights");
    let download = format!("file:{}/blob", out.path().display());
    for (command, to) in [("cp", "/data/tree/blob"), ("mv", "/data/tree/blob"), ("cp", &download)] {
        for from in ["/data/tree/model", "/data/tree/chain"] {
            let output = local.try_run(&[command, "-f", from, to]);
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && error.contains("may be its target"), "{command} {from} {to}: {error}");
        }
    }
    assert_eq!(client.read_file("/data/tree/chain").unwrap(), b"weights");
    assert_eq!(fs::read(out.path().join("blob")).unwrap(), b"weights");
}

#[test]
fn copies_and_moves_keep_links() {
    let bucket = Prefix::new("links/copy");
    let (local, client) = start_with_tree(&bucket);
    let [folder, out] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    local.run(&["mount", "add", "/folder", folder.path().to_str().unwrap()]);
    local.run(&["cp", "-r", "/data/tree", "/data/copy"]);
    local.run(&["cp", "-r", "/data/copy", &format!("file:{}/tree", out.path().display())]);
    local.run(&["mv", "/data/copy", "/folder/tree"]);
    assert!(!bucket.has("copy/model"));
    for (name, target) in BROKEN.map(|(name, target, _)| (name, target)).into_iter().chain([("model", "blob")]) {
        for top in [&folder, &out] {
            assert_eq!(fs::read_link(top.path().join("tree").join(name)).unwrap().to_str(), Some(target));
        }
    }
    assert_eq!(client.read_file("/folder/tree/model").unwrap(), b"weights");
}

/// Rights were once checked only for the path as written, so that a link from before the first user opened everything.
#[test]
fn real_links_lead_past_no_rights() {
    let team = Team::start(&[]);
    let at = |path: &str| team.folder.path().join(path);
    write(&team.client("ada"), "/data/team/key").unwrap();
    put(at("open/f"), b"public");
    for (name, target) in [("current", "team"), ("key", "open/../current/key"), ("other", "open")] {
        std::os::unix::fs::symlink(target, at(name)).unwrap();
    }
    let [bo, eve] = ["bo", "eve"].map(|user| team.client(user));
    // These also fill the master's cache, from which its fast paths answer.
    for path in ["/data/current/key", "/data/key"] {
        assert_eq!(bo.read_file(path).unwrap(), b"secret");
    }
    assert_eq!(eve.read_file("/data/other/f").unwrap(), b"public");
    let refused = [
        eve.read_file("/data/current/key").map(drop),
        eve.read_file("/data/key").map(drop),
        eve.stat("/data/current/key").map(drop),
        eve.list("/data/current").unwrap().next().unwrap().map(drop),
        write(&eve, "/data/current/key"),
        write(&eve, "/data/current/new"),
        eve.delete("/data/current/key", false),
        eve.rename("/data/current/key", "/data/taken", false),
    ];
    assert_eq!(refused.map(|result| result.err().map(|error| error.status())), [Some(Status::PermissionDenied); 8]);
    drop(eve.delete("/data/current", true));
    drop(write(&eve, "/data/key"));
    assert_eq!(team.admin.permissions("/data/team/key").unwrap().owner.as_deref(), Some("ada"));
    assert!(at("team/key").exists());
}
