//! Writes that miss their mount, and renames that would put files out of reach.

use std::fs;

use citius_client::{Config, CreateOptions, Status};

use crate::support::{Process, files_below, put};

/// Regression: after `mount rm`, or with a mistyped mount, a job wrote its output into the master's home.
#[test]
fn a_missing_mount_does_not_become_a_directory_in_the_home() {
    let (local, data) = super::local_with_folder(&[]);
    put(data.path().join("tree/file"), b"x");
    let folder = data.path().to_str().unwrap();
    local.run(&["mount", "add", "/teams/ada", folder]);
    local.run(&["mount", "add", "/lake", folder]);
    local.run(&["mount", "rm", "/lake"]);
    let client = local.client();
    let with_parents = CreateOptions { parents: true, ..CreateOptions::default() };
    for top in ["/lake", "/dtaa", "/teams/aad"] {
        let mut results = vec![client.mkdir(top, true), client.mkdir(&format!("{top}/out"), true)];
        for path in [top.to_owned(), format!("{top}/out/part-0")] {
            results.push(client.write_file(&path, b"x", with_parents).map(drop));
        }
        for interface in [citius_client::raw::wire::MOUNT_INTERFACE, "java"] {
            results.push(local.client_with(Config { interface, ..Config::default() }).mkdir(top, false));
        }
        for error in results.into_iter().map(Result::unwrap_err) {
            assert_eq!(error.status(), Status::PermissionDenied, "{error}");
            assert!(error.to_string().contains(&format!("nothing is mounted at {top}")), "{error}");
        }
        assert!(!local.try_run(&["cp", "-r", "/data/tree", top]).status.success());
    }
    let root = local.home.join("root");
    assert_eq!(
        fs::read_dir(&root).unwrap().flatten().filter(|entry| entry.file_name() != ".citius-staging").count(),
        0
    );

    local.run(&["mkdir", "/lake"]);
    client.write_file("/lake/out/part-0", b"x", with_parents).unwrap();
    assert_eq!(files_below(&root.join("lake")).len(), 1);
}

/// Regression: after `mount rm`, a job wrote its output into the store of the mount above.
#[test]
fn a_removed_mount_does_not_become_a_directory_of_another_store() {
    let mut local = Process::with_root(&[]);
    let folder = tempfile::tempdir().unwrap();
    local.run(&["mount", "add", "/lake", folder.path().to_str().unwrap()]);
    local.run(&["mount", "rm", "/lake"]);
    assert_eq!(local.terminate(), Some(0));
    local.restart();
    let client = local.client();
    let write = |path| client.write_file(path, b"x", CreateOptions { parents: true, ..CreateOptions::default() });
    let error = write("/lake/out/part-0").unwrap_err();
    assert!(error.to_string().contains("nothing is mounted at /lake"), "{error}");
    write("/lakes/out/part-0").unwrap();
    assert!(client.rename("/lakes", "/lake", false).unwrap_err().to_string().contains("nothing is mounted at /lake"));

    local.run(&["mkdir", "/lake"]);
    client.delete("/lake", false).unwrap();
    write("/lake/out/part-0").unwrap();
}

/// Regression: the rename succeeded, and the deep end of the tree could be neither named nor deleted.
#[test]
fn no_rename_makes_a_tree_that_cannot_be_deleted() {
    let (local, data) = super::local_with_folder(&[]);
    let chain = vec!["d".repeat(200); 15].join("/");
    for top in ["a", "b", "c"] {
        put(data.path().join(format!("{top}/{chain}/file")), b"x");
    }
    let client = local.client();
    let error = client.rename("/data/a", &format!("/data/b/{chain}/a"), false).unwrap_err();
    assert_eq!(error.status(), Status::InvalidName, "{error}");
    client.rename("/data/a", "/data/longer", false).unwrap();

    // Another program can make such a tree all the same.
    fs::rename(data.path().join("c"), data.path().join(format!("b/{chain}/c"))).unwrap();
    client.delete("/data/b", true).unwrap();
    assert!(!data.path().join("b").exists());
    assert_eq!(files_below(&data.path().join("longer")).len(), 1);
}

/// Regression: the advice made a directory where the file was to be.
#[test]
fn the_advice_for_a_file_outside_the_mounts_works() {
    let (local, data) = super::local_with_folder(&[]);
    put(data.path().join("file"), b"x");
    let said = String::from_utf8(local.try_run(&["cp", "/data/file", "/name"]).stderr).unwrap();
    assert!(said.contains("run `citius mkdir /files`, and write /files/name"), "{said}");
    local.run(&["mkdir", "/files"]);
    local.run(&["cp", "/data/file", "/files/name"]);
    assert_eq!(local.text(&["cat", "/files/name"]), "x");
}
