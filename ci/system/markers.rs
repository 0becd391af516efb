//! Copies and moves write `_SUCCESS` after the other files, and only if none of them has failed.

use crate::jobs::mount_folder;
use crate::support::{Process, put};
use citius_client::{CreateOptions, Status};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Writes a table. Its markers sort before its parts.
fn put_table(top: &Path, parts: u32) {
    (0..parts).for_each(|part| put(top.join(format!("day/part-{part}")), b"rows"));
    ["_SUCCESS", "day/_SUCCESS"].iter().for_each(|marker| put(top.join(marker), b""));
}

fn assert_markers_came_last(top: &Path) {
    let changed = |path: &Path| fs::metadata(path).map(|found| (found.ctime(), found.ctime_nsec())).unwrap();
    let last = fs::read_dir(top.join("day")).unwrap().map(|entry| changed(&entry.unwrap().path())).max().unwrap();
    assert!(changed(&top.join("day/_SUCCESS")) == last && changed(&top.join("_SUCCESS")) >= last);
}

#[test]
fn copies_and_moves_write_markers_last_and_not_after_a_failure() {
    let local = Process::local(&[]);
    let [from, to] = ["/from", "/to"].map(|path| mount_folder(&local, path));
    let [from_here, to_here] = [&from, &to].map(|folder| format!("file:{}", folder.path().display()));
    // More than 1,024 entries make several tasks.
    let ways = [
        ("upload", &["cp", "-r"][..], &*from_here, "/to", 9),
        ("download", &["cp", "-r"], "/from", &to_here, 9),
        ("copy", &["cp", "-r"], "/from", "/to", 1100),
        ("small-copy", &["cp", "-r"], "/from", "/to", 9),
    ];
    for (name, command, source, target, parts) in ways {
        put_table(&from.path().join(name), parts);
        let copy = to.path().join(name);
        put(copy.join("day/part-1"), b"in the way");
        let paths = [&*format!("{source}/{name}"), target];
        assert!(!local.try_run(&[command, &paths].concat()).status.success(), "{name}");
        assert!(copy.join("day/part-2").exists() && !copy.join("_SUCCESS").exists(), "{name}");
        assert!(!copy.join("day/_SUCCESS").exists(), "{name}");
        assert_eq!(local.json(&[command, &["-f"], &paths].concat())["files"], parts + 2, "{name}");
        assert_markers_came_last(&copy);
    }
    local.run(&["mv", "/from/upload", "/to/moved"]);
    assert_markers_came_last(&to.path().join("moved"));
    assert!(!from.path().join("upload").exists());
}

#[test]
fn a_marker_among_the_sources_of_a_move_waits_for_the_others() {
    let local = Process::local(&[]);
    let [from, to] = ["/from", "/to"].map(|path| mount_folder(&local, path));
    put_table(from.path(), 3);
    for (folder, target) in [(from.path().join("near"), "/from/near"), (to.path().to_owned(), "/to")] {
        put(folder.join("part-1"), b"in the way");
        assert!(!local.try_run(&["mv", "/from/day/_SUCCESS", "/from/day/part-1", target]).status.success());
        assert!(!folder.join("_SUCCESS").exists());
    }
    local.run(&["mv", "-f", "/from/day/*", "/to"]);
    assert!(to.path().join("_SUCCESS").exists());
}

#[test]
fn a_batch_of_writes_leaves_its_marker_out_after_a_failure() {
    let local = Process::local(&[]);
    let _data = mount_folder(&local, "/data");
    let files = ["/data/_SUCCESS", "/data/missing/part", "/data/part"].map(|path| (path, &b""[..]));
    let written = local.client().write_files(&files, CreateOptions::default());
    let statuses = Vec::from_iter(written.into_iter().map(|result| result.err().map(|error| error.status())));
    assert_eq!(statuses, [Some(Status::Aborted), Some(Status::NotFound), None]);
}
