//! Tests conflicts between unpersisted files and other programs that write the same paths in the under-store. The tests
//! use `must-cache` files, which are uploaded only on `citius persist`, so the other program always writes first.

use crate::bucket::Prefix;
use crate::support::{Process, noise, poll, put};
use citius_client::{BlockingDraft, Client, CreateOptions, Error, OpenMode, SpoolSpace, Status, WriteType};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use tempfile::TempDir;

fn write_as(write_type: WriteType, client: &Client, path: &str, bytes: &[u8]) -> Result<(), Error> {
    let mut writer =
        client.create(path, CreateOptions { write_type, block_bytes: 0, overwrite: true, parents: true })?;
    writer.append(bytes)?;
    writer.close().map(drop)
}

fn write(client: &Client, path: &str, bytes: &[u8]) {
    write_as(WriteType::MustCache, client, path, bytes).unwrap();
}

fn folder() -> (TempDir, Process) {
    let folder = tempfile::tempdir().unwrap();
    let local = Process::local(&[&format!("--mount=/data={}", folder.path().display())]);
    (folder, local)
}

/// Returns the alternative name in `/data` under which Citius has kept a file that lost a write conflict.
fn kept_name(client: &Client, name: &str) -> String {
    let mut names = client.list("/data").unwrap().map(|entry| entry.unwrap().path);
    names.find(|kept| kept.starts_with(&format!("_{name}.conflict-"))).unwrap()
}

#[test]
fn conflict_keeps_both_contents_and_is_reported_until_it_is_resolved() {
    let (folder, mut local) = folder();
    let client = local.client();
    let at = |name: &str| folder.path().join(name);
    ["overwritten", "deleted"].iter().for_each(|name| put(at(name), b"old"));
    ["created", "overwritten", "deleted", "twice"]
        .iter()
        .for_each(|name| write(&client, &format!("/data/{name}"), b"ours"));
    let contested = ["created", "overwritten", "twice"];
    contested.iter().for_each(|name| put(at(name), b"theirs"));
    fs::remove_file(at("deleted")).unwrap();
    write(&client, "/data/twice", b"ours");
    let error = write_as(WriteType::Through, &client, "/data/created", b"unseen").unwrap_err();
    assert_eq!(error.status(), Status::Conflict);

    assert!(local.fails(1, &["persist", "/data"]).contains("another program wrote /data/created"));
    assert_eq!(fs::read(at("deleted")).unwrap(), b"ours");
    let kept = contested.map(|name| kept_name(&client, name));
    for (name, kept) in contested.iter().zip(&kept) {
        assert_eq!(local.run(&["cat", &format!("/data/{name}")]), b"theirs");
        assert_eq!(fs::read(at(kept)).unwrap(), b"ours");
    }
    assert!(local.log().contains("another program wrote the path of a pending file"));
    local.kill();
    local.restart();
    assert!(local.text(&["cluster"]).contains("conflict 1 of 3"));
    assert!(local.fails(1, &["persist", "/data/twice"]).contains(&kept[2]));
    local.run(&["persist", "/data/deleted"]);

    local.run(&["rm", &format!("/data/{}", kept[0])]);
    local.run(&["mv", "--force", &format!("/data/{}", kept[1]), "/data/overwritten"]);
    fs::remove_file(at(&kept[2])).unwrap();
    local.run(&["persist", "/data"]);
    assert!(!local.text(&["cluster"]).contains("conflict"));
}

#[test]
fn unpersisted_file_is_renamed_and_deleted_without_what_others_put_at_its_path() {
    let (folder, local) = folder();
    let client = local.client();
    let theirs = ["a/theirs", "b/theirs", "c", "d"].map(|name| folder.path().join(name));
    put(&theirs[3], b"old");
    ["a", "b", "c", "d"].iter().for_each(|name| write(&client, &format!("/data/{name}"), b"ours"));
    theirs.iter().for_each(|path| put(path, b"theirs"));
    client.start_persist("/data/a").unwrap();
    let failure = poll("an attempt fails", || client.cluster().unwrap().backlog.failure.ok_or_else(String::new));
    assert!(failure.message.contains("`citius mv /data/a NEW`"), "{failure}");

    client.rename("/data/a", "/data/saved", false).unwrap();
    client.delete("/data/b", true).unwrap();
    client.rename("/data/c", "/data/saved too", false).unwrap();
    client.delete("/data/d", false).unwrap();
    client.persist("/data").unwrap();
    theirs.iter().for_each(|path| assert_eq!(fs::read(path).unwrap(), b"theirs"));
    ["saved", "saved too"].iter().for_each(|name| assert_eq!(fs::read(folder.path().join(name)).unwrap(), b"ours"));
}

/// Regression: the directories came back with the default mode, which opened the file to everybody on the host.
#[test]
fn directories_that_another_program_has_removed_come_back_with_their_modes() {
    let (folder, mut local) = folder();
    let client = local.client();
    let at = |name: &str| folder.path().join(name);
    let mode = |name: &str| fs::metadata(at(name)).unwrap().permissions().mode() & 0o777;
    for (name, mode) in [("theirs", 0o750), ("theirs/sub", 0o711), ("forgotten", 0o750)] {
        fs::create_dir(at(name)).unwrap();
        fs::set_permissions(at(name), PermissionsExt::from_mode(mode)).unwrap();
    }
    local.run(&["mkdir", "/data/ours"]);
    local.run(&["chmod", "710", "/data/ours"]);
    ["theirs/sub", "ours"].iter().for_each(|name| write(&client, &format!("/data/{name}/file"), b"secret"));
    ["theirs", "ours"].iter().for_each(|name| fs::remove_dir_all(at(name)).unwrap());
    client.persist("/data").unwrap();
    assert_eq!(["theirs", "theirs/sub", "ours"].map(mode), [0o750, 0o711, 0o710]);

    // A new leader has never seen the mode. The staging folder's name is taken, so that nothing is persisted before.
    fs::remove_dir_all(at(".citius-staging")).unwrap();
    put(at(".citius-staging"), b"");
    write_as(WriteType::AsyncThrough, &client, "/data/forgotten/file", b"secret").unwrap();
    local.kill();
    fs::remove_dir(at("forgotten")).unwrap();
    fs::remove_file(at(".citius-staging")).unwrap();
    local.restart();
    local.run(&["persist", "/data"]);
    assert_eq!(mode("forgotten"), 0o700);
}

/// Regression: the close of a log that had nothing left to publish succeeded, although its bytes were not at its path.
#[test]
fn close_of_a_flushed_log_reports_its_conflict() {
    let (folder, local) = folder();
    let client = local.client();
    let options = CreateOptions { write_type: WriteType::AsyncThrough, ..CreateOptions::default() };
    // The staging folder's name is taken, so that the other program writes first.
    let staging = folder.path().join(".citius-staging");
    drop(fs::remove_dir_all(&staging));
    put(&staging, b"");
    let [mut log, mut calm] = ["/data/log", "/data/calm"].map(|path| {
        let mut log = BlockingDraft::open(&client, path, OpenMode::Create, options, SpoolSpace::temporary()).unwrap();
        log.write(b"ours", None).unwrap();
        log.publish_log().unwrap();
        log
    });
    put(folder.path().join("log"), b"theirs");
    fs::remove_file(staging).unwrap();
    poll("the conflict is found", || match client.persist("/data") {
        Err(error) if error.status() == Status::Conflict => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(log.publish().unwrap_err().status(), Status::Conflict);
    calm.publish().unwrap();
}

#[test]
fn open_file_does_not_bring_back_a_directory_that_another_client_has_moved() {
    let (folder, local) = folder();
    let client = local.client();
    let options = CreateOptions { parents: true, ..CreateOptions::default() };
    let mut draft =
        BlockingDraft::open(&client, "/data/private/file", OpenMode::Create, options, SpoolSpace::temporary()).unwrap();
    draft.write(b"secret", None).unwrap();
    local.run(&["mv", "/data/private", "/data/archive"]);
    assert_eq!(draft.publish().unwrap_err().status(), Status::NotFound);
    assert!(!folder.path().join("private").exists());
}

#[test]
fn bucket_keeps_the_commits_of_others_and_takes_no_own_copy_for_one() {
    // A shared server would lengthen the prefix, which `long_directory` counts.
    let prefix = Prefix::alone("conflicts/bucket");
    let local = prefix.local();
    let client = local.client();
    // Use an object that is large enough for a multipart upload. The copy that a rename makes of it has a different
    // ETag, which must not be mistaken for another program's write.
    prefix.put("old/large", noise(20 << 20, 1));
    write(&client, "/data/old/large", b"ours");
    let error = client.rename("/data/old", &format!("/data/{}", long_directory(&client)), false).unwrap_err();
    assert!(error.status() == Status::InvalidName && error.to_string().contains("never be persisted"), "{error}");
    client.rename("/data/old", "/data/new", false).unwrap();
    client.persist("/data/new").unwrap();
    assert_eq!(prefix.get("new/large").unwrap(), b"ours");

    write(&client, "/data/temporary", b"ours");
    client.rename("/data/temporary", "/data/1.json", false).unwrap();
    prefix.put("1.json", b"theirs".to_vec());
    assert_eq!(client.persist("/data").unwrap_err().status(), Status::Conflict);
    assert_eq!(local.run(&["cat", "/data/1.json"]), b"theirs");
    assert_eq!(prefix.get(&kept_name(&client, "1.json")).unwrap(), b"ours");
}

/// Returns an unused path whose object key, including the test's prefix, is two bytes below S3's length limit.
fn long_directory(client: &Client) -> String {
    let parent = vec!["d".repeat(199); 4].join("/");
    client.mkdir(&format!("/data/{parent}"), true).unwrap();
    format!("{parent}/{}", "e".repeat(1022 - "conflicts/bucket/".len() - parent.len() - 1))
}
