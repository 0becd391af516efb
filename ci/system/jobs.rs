//! Jobs and TTLs: they outlive shells, masters and workers, can be cancelled, and lose no data.

use crate::bucket::Prefix;
use crate::cluster::worker;
use crate::http_api::Api;
use crate::support::{Process, files_below, noise, poll, put};
use citius_client::raw::wire::{JobOperation, Moved, TaskId};
use citius_client::{CreateOptions, JobKind, JobSpec, Status};
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;
use tempfile::TempDir;

const SLOW_FILES: u64 = 60;
const SLOW_FILE_BYTES: usize = 512 << 10;

pub(crate) fn mount_folder(process: &Process, path: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    process.run(&["mount", "add", path, folder.path().to_str().unwrap()]);
    folder
}

/// Mounts a bucket at `/slow`, whose directory `d` takes half a minute to read until [`speed_up`].
fn mount_slow_bucket(process: &Process, name: &str) -> Prefix {
    let prefix = Prefix::new(name);
    prefix.put_all((0..SLOW_FILES).map(|i| (format!("d/{}/{i}", i % 3), noise(SLOW_FILE_BYTES, i))));
    let uri = prefix.uri();
    let options = prefix.options();
    let mount = ["mount", "add", "/slow", &uri, "--option", "read_bytes_per_second=1MiB"];
    process.run(&mount.into_iter().chain(options.iter().map(String::as_str)).collect::<Vec<_>>());
    prefix
}

fn speed_up(process: &Process) {
    process.run(&["mount", "set", "/slow", "--option", "read_bytes_per_second=off"]);
}

/// Checks the files that came from the slow bucket, and returns their number.
fn count_copies(folder: &TempDir) -> u64 {
    let copies = files_below(folder.path())
        .into_iter()
        .filter_map(|file| Some((file.file_name()?.to_str()?.parse().ok()?, file)));
    copies.inspect(|(i, file)| assert!(fs::read(file).unwrap() == noise(SLOW_FILE_BYTES, *i), "{file:?}")).count()
        as u64
}

fn wait_for_job(process: &Process, id: &str, condition: impl Fn(&Value) -> bool) -> Value {
    poll("the job has come far enough", || {
        let job =
            serde_json::from_slice(&process.try_run(&["--json", "job", "show", id]).stdout).unwrap_or(Value::Null);
        if condition(&job) { Ok(job) } else { Err(job.to_string()) }
    })
}

fn is_under_way(job: &Value) -> bool {
    job["state"] == "running" && job["files"].as_u64() > Some(0)
}

/// Waits for the success of a job over the slow bucket.
fn complete(process: &Process, id: &str) -> Value {
    speed_up(process);
    let job = wait_for_job(process, id, |job| job["ended_ms"].is_u64());
    assert_eq!((&job["state"], &job["files"]), (&json!("succeeded"), &json!(SLOW_FILES)), "{job}");
    job
}

/// The files are split among three tasks, whose boundaries fall inside directories. The names are chosen so that
/// sorting whole paths gives another order than sorting each directory.
#[test]
fn tasks_cover_each_file_once() {
    let local = Process::with_root(&[]);
    let data = mount_folder(&local, "/data");
    let dirs = ["x/a", "x/a/5.d", "x/a-b", "x/a.b/c", "y"];
    for (dir, i) in dirs.iter().flat_map(|dir| (0..700).map(move |i| (dir, i))) {
        put(data.path().join(format!("{dir}/{i}")), &vec![1; i]);
    }
    let id = local.text(&["load", "--detach", "/data/x", "/data/y"]);
    assert!(local.fails(0, &["job", "watch", id.trim()]).contains("loaded 3500 files"));
    let job = local.json(&["job", "ls"]);
    assert_eq!((&job["tasks"], &job["found_files"], &job["bytes"]), (&json!(3), &json!(3500), &json!(5 * 699 * 350)));
    assert!(local.text(&["job", "ls"]).contains("/data/x and 1 more"));
    assert!(local.text(&["job", "show", "1"]).contains("3500 of 3500, 0 failed"));
    local.fails(3, &["job", "show", "2"]);
}

#[test]
fn a_tree_of_several_tasks_moves_to_another_mount() {
    let local = Process::with_root(&[]);
    let from = mount_folder(&local, "/from");
    let to = mount_folder(&local, "/to");
    let name = |i: u64| format!("d/{}/{i}", i % 4);
    (0..1100).for_each(|i| put(from.path().join(name(i)), &noise(10, i)));
    fs::create_dir(from.path().join("d/empty")).unwrap();
    local.run(&["cp", "--write-type", "must-cache", "/from/d/0/0", "/from/d/in-memory"]);
    assert_eq!(local.json(&["mv", "/from/d", "/to"]), json!({ "files": 1101, "failed": 0, "bytes": 11_010 }));
    (0..1100).for_each(|i| assert_eq!(fs::read(to.path().join(name(i))).unwrap(), noise(10, i)));
    assert_eq!(fs::read(to.path().join("d/in-memory")).unwrap(), noise(10, 0));
    assert!(to.path().join("d/empty").is_dir());
    assert_eq!(local.text(&["ls", "/from"]), "");
}

/// After the restart, the job finds the files that it has already copied, and must accept them. It must not accept
/// another program's file that merely has the right length.
#[test]
fn a_copy_outlives_its_shell_and_the_cluster() {
    let mut local = Process::with_root(&[]);
    let _bucket = mount_slow_bucket(&local, "job-copy");
    let to = mount_folder(&local, "/to");
    let foreign = to.path().join("d/2/8");
    put(&foreign, &[0; SLOW_FILE_BYTES]);
    let mut shell = local.command(&["cp", "-r", "/slow/d", "/to"]).spawn().unwrap();
    wait_for_job(&local, "1", is_under_way);
    shell.kill().and_then(|()| shell.wait()).unwrap();
    local.kill();
    local.restart();
    speed_up(&local);
    let said = local.fails(7, &["job", "watch", "1"]);
    assert!(said.contains("59 files copied, 1 failed") && said.contains("/to/d/2/8 already exists"), "{said}");
    assert!(fs::read(&foreign).unwrap() == [0; SLOW_FILE_BYTES]);
    fs::remove_file(foreign).unwrap();
    assert_eq!(count_copies(&to), SLOW_FILES - 1);
}

/// The test keeps a target file open for writing. This simulates a copy from before the restart that the master has
/// neither completed nor aborted yet.
#[test]
fn a_repeated_copy_waits_for_a_target_that_is_being_written() {
    let mut local = Process::with_root(&[]);
    let _bucket = mount_slow_bucket(&local, "job-busy");
    let to = mount_folder(&local, "/to");
    local.run(&["cp", "-r", "--detach", "/slow/d", "/to"]);
    wait_for_job(&local, "1", is_under_way);
    local.kill();
    local.restart();
    // This is the last file that the job copies.
    let mut writer = local.client().create("/to/d/2/8", CreateOptions::default()).unwrap();
    speed_up(&local);
    wait_for_job(&local, "1", |job| job["files"] == SLOW_FILES - 1);
    writer.append(&noise(SLOW_FILE_BYTES, 8)).unwrap();
    writer.close().unwrap();
    complete(&local, "1");
    assert_eq!(count_copies(&to), SLOW_FILES);
}

#[test]
fn a_move_survives_a_new_master_and_a_worker_that_was_taken_for_dead() {
    let mut master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let frozen = worker(&master);
    let bucket = mount_slow_bucket(&master, "job-move");
    let to = mount_folder(&master, "/to");
    master.run(&["mv", "--detach", "/slow/d", "/to"]);
    wait_for_job(&master, "1", is_under_way);
    master.set_flag("--listen", &master.endpoint());
    master.kill();
    master.restart();
    wait_for_job(&master, "1", is_under_way);

    frozen.signal("STOP");
    wait_for_job(&master, "1", |job| job["state"] == "waiting");
    let _successor = worker(&master);
    wait_for_job(&master, "1", is_under_way);
    frozen.signal("CONT");
    assert!(complete(&master, "1")["retries"].as_u64() > Some(0));
    assert_eq!(count_copies(&to), SLOW_FILES);
    assert!((0..SLOW_FILES).all(|i| !bucket.has(&format!("d/{}/{i}", i % 3))));
}

#[test]
fn a_move_goes_on_under_the_next_leader() {
    let mut leader = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let address = leader.endpoint();
    let token = leader.home.join("token").display().to_string();
    let join = || Process::start(&["master", "--listen", "127.0.0.1:0", "--join", &address, "--token-file", &token]);
    let follower = join();
    let _third = join();
    let _worker = worker(&leader);
    let _bucket = mount_slow_bucket(&leader, "job-leader");
    let to = mount_folder(&leader, "/to");
    let mut shell = leader.command(&["mv", "/slow/d", "/to"]).spawn().unwrap();
    wait_for_job(&leader, "1", is_under_way);
    leader.kill();
    complete(&follower, "1");
    assert!(shell.wait().unwrap().success());
    assert_eq!(count_copies(&to), SLOW_FILES);
}

/// The job needs a worker with the ability `rare`. There is none, so the test can claim the task itself and then stop
/// reporting.
#[test]
fn a_silent_attempt_loses_its_task_and_its_write() {
    let local = Process::with_root(&[]);
    let client = local.client();
    let job = client
        .submit_job(JobSpec { ability: Some("rare".into()), ..JobSpec::new(JobKind::Free, vec!["/".into()]) })
        .unwrap();
    let claim = JobOperation::Claim(TaskId { job, number: 0 }, client.cluster().unwrap().workers[0].worker);
    client.job_operation(claim, Duration::ZERO).unwrap();
    let writer = client.create("/late", CreateOptions::default()).unwrap();
    poll("the task is released", || match client.job(job, Duration::from_secs(1)).unwrap() {
        job if job.lacks_worker && job.retries == 1 => Ok(()),
        job => Err(format!("{job:?}")),
    });
    assert_eq!(writer.close().unwrap_err().status(), Status::Aborted);
    assert_eq!(client.mkdir("/later", false).unwrap_err().status(), Status::Aborted);
    assert_eq!(local.text(&["ls", "/"]), "");
}

#[test]
fn cancelled_jobs_leave_each_file_whole_in_one_place() {
    let local = Process::with_root(&[]);
    let bucket = mount_slow_bucket(&local, "job-cancel");
    let to = mount_folder(&local, "/to");
    local.run(&["mv", "--detach", "/slow/d", "/to"]);
    wait_for_job(&local, "1", is_under_way);
    let job = local.json(&["job", "cancel", "1"]);
    let left = (0..SLOW_FILES).filter(|i| bucket.has(&format!("d/{}/{i}", i % 3))).count() as u64;
    assert_eq!((&job["state"], &job["files"]), (&json!("cancelled"), &json!(count_copies(&to))));
    assert!(left > 0 && left + count_copies(&to) == SLOW_FILES);
    assert!(local.client().writers("/").unwrap().is_empty());
    assert!(local.fails(1, &["job", "watch", "1"]).contains("was cancelled"));

    let mut shell = local.command(&["load", "--jobs", "1", "/slow"]).spawn().unwrap();
    wait_for_job(&local, "2", is_under_way);
    rustix::process::kill_process(rustix::process::Pid::from_child(&shell), rustix::process::Signal::INT).unwrap();
    assert_eq!(shell.wait().unwrap().code(), Some(130));
    wait_for_job(&local, "2", |job| job["state"] == "cancelled");
}

#[test]
fn only_detached_jobs_wait_for_a_worker() {
    let master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let data = mount_folder(&master, "/data");
    put(data.path().join("f"), b"f");
    assert!(master.fails(5, &["--timeout", "6s", "cp", "/data/f", "/data/attached"]).contains("start `citius worker`"));
    assert_eq!(master.json(&["cp", "--detach", "/data/f", "/data/detached"])["state"], "waiting");
    master.fails(2, &["cp", "--detach", "/data/f", "./f"]);
    let _worker = worker(&master);
    master.run(&["job", "watch", "2"]);
    assert_eq!(master.text(&["ls", "/data"]), "detached\nf\n");
    master.run(&["cp", "--write-type", "must-cache", "/data/f", "/data/memory"]);
    master.run(&["job", "watch", master.text(&["persist", "--detach", "/data"]).trim()]);
    assert!(data.path().join("memory").exists());
}

#[test]
fn a_source_is_deleted_only_while_it_and_its_copy_are_unchanged() {
    let local = Process::with_root(&[]);
    let data = mount_folder(&local, "/data");
    let client = local.client();
    let version = |path| client.stat(path).unwrap().version;
    let copied = || {
        ["a", "b"].iter().for_each(|name| put(data.path().join(name), b"old"));
        Some((version("/data/a"), version("/data/b")))
    };
    let delete = |versions| {
        let moved = Moved { root: "/data/a".into(), from: "/data/a".into(), to: "/data/b".into(), versions };
        client.job_operation(JobOperation::DeleteMoved(moved.into()), Duration::ZERO).err().map(|error| error.status())
    };
    for (changed, status) in [("a", Status::VersionChanged), ("b", Status::Conflict)] {
        let versions = copied();
        put(data.path().join(changed), b"newer");
        assert_eq!(delete(versions), Some(status));
    }
    assert_eq!(delete(None), Some(Status::Conflict), "a file has taken the place of a directory");
    let versions = copied();
    let writer = client.create("/data/a", CreateOptions { overwrite: true, ..CreateOptions::default() }).unwrap();
    assert_eq!(delete(versions), Some(Status::FileBusy));
    writer.close().unwrap();
    assert!(data.path().join("a").exists());
    assert_eq!(delete(copied()), None);
    assert!(!data.path().join("a").exists());
}

#[test]
fn a_move_loses_nothing_through_a_second_mount_or_a_link() {
    let local = Process::with_root(&[]);
    let data = mount_folder(&local, "/data");
    local.run(&["mount", "add", "/again", data.path().to_str().unwrap()]);
    put(data.path().join("kept/f"), b"f");
    assert!(local.fails(2, &["mv", "--force", "/data/kept/f", "/again/kept/f"]).contains("same file"));
    assert!(local.fails(2, &["mv", "/data/kept", "/again/kept/inside"]).contains("into itself"));
    local.fails(2, &["mv", "--force", "/data/kept", "/again"]);
    local.run(&["cp", "--write-type", "must-cache", "/data/kept/f", "/data/memory"]);
    assert!(local.fails(2, &["mv", "/data/memory", "/again"]).contains("same file"));

    put(data.path().join("d/own"), b"own");
    std::os::unix::fs::symlink("../kept", data.path().join("d/link")).unwrap();
    assert!(local.fails(7, &["mv", "/data/d", "/moved"]).contains("symbolic link"));
    assert_eq!(local.text(&["cat", "/data/kept/f", "/data/memory", "/moved/link/f", "/moved/own"]), "fffown");

    // Use the layout of a Hugging Face cache, in which symlinks point to blobs. Regression: a move deleted the blobs
    // before it had read the links to them.
    put(data.path().join("model/blobs/1"), b"weights");
    std::os::unix::fs::symlink("blobs/1", data.path().join("model/latest")).unwrap();
    assert!(local.fails(2, &["mv", "/data/model", "/model"]).contains("/data/model/latest is a symbolic link"));
    local.run(&["cp", "-r", "/data/model", "/model"]);
    local.run(&["rm", "-r", "/data/model"]);
    assert_eq!(local.text(&["cat", "/model/latest"]), "weights");
}

#[test]
fn a_ttl_frees_by_default_and_deletes_only_if_asked() {
    let mut local = Process::with_root(&[]);
    let data = mount_folder(&local, "/data");
    put(data.path().join("d/f"), &noise(5000, 1));
    local.run(&["load", "--ttl", "1ms", "/data/d"]);
    let freed = wait_for_job(&local, "2", |job| job["state"] == "succeeded");
    assert_eq!((&freed["kind"], &freed["bytes"]), (&json!("ttl-free"), &json!(5000)));

    let copy = |code, ttl, from, to| local.fails(code, &["cp", "-r", "--ttl", ttl, "--ttl-action", "delete", from, to]);
    let file = tempfile::NamedTempFile::new().unwrap();
    let outside = format!("file:{}", file.path().display());
    copy(0, "7d", "/data/d", "/data/week");
    copy(2, "7", "/data/d", "/data/no-unit");
    // These copies fail, or would merge into an existing directory. They must not leave a TTL that deletes the files
    // that were already there.
    copy(1, "1ms", "/data/week/f", "/data/d/f");
    copy(1, "1ms", &outside, "/data/d/f");
    copy(2, "1ms", "/data/week/.", "/data/d");
    copy(0, "1ms", &outside, "/data/brief");
    local.run(&["mv", "/data/week", "/data/renamed"]);
    local.kill();
    local.restart();
    wait_for_job(&local, "5", |job| job["state"] == "succeeded");
    assert_eq!(local.json(&["ttl", "ls"])["path"], "/data/renamed");
    local.run(&["ttl", "set", "/data/renamed", "1ms", "--action", "delete"]);
    wait_for_job(&local, "6", |job| job["state"] == "succeeded");
    assert_eq!(files_below(data.path()), [data.path().join("d/f")]);
    local.fails(3, &["ttl", "rm", "/data/renamed"]);
    local.fails(3, &["ttl", "set", "/data/renamed", "1h"]);
}

/// Regression: when the mount at the destination of a running move was replaced, the move went on writing into the new
/// mount.
#[test]
fn mounts_stay_as_they_are_at_the_paths_of_an_active_job() {
    let master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let from = mount_folder(&master, "/from");
    let _to = mount_folder(&master, "/to");
    let other = tempfile::tempdir().unwrap();
    put(from.path().join("d/e/f"), b"f");
    master.run(&["mv", "--detach", "/from/d/e", "/to"]);
    let other = other.path().to_str().unwrap();
    let changes: [&[&str]; 4] =
        [&["rm", "/to"], &["rm", "/from"], &["add", "/from/d", other], &["add", "/to/e/g", other]];
    for change in changes {
        assert!(master.fails(1, &[&["mount"], change].concat()).contains("citius job cancel 1"));
    }
    master.run(&["mount", "add", "/to/beside", other]);
    master.run(&["job", "cancel", "1"]);
    master.run(&["mount", "rm", "/from"]);
}

/// Regression: a TTL outlived its directory, and then deleted the next directory of the same name.
#[test]
fn a_ttl_ends_with_its_directory_in_whatever_way() {
    let local = Process::with_root(&[]);
    let bucket = Prefix::new("ttl-ends");
    let folder = tempfile::tempdir().unwrap();
    let client = local.client();
    let set_ttl = |path: &str| local.run(&["ttl", "set", path, "1h", "--action", "delete"]);
    let ttls = || client.ttls().unwrap().into_iter().map(|ttl| ttl.path).collect::<Vec<_>>();
    bucket.put_all(["deleted/d/f", "renamed/f", "kept/f", "kept/g"].map(|name| (name.to_owned(), vec![1])));
    bucket.mount_at(&local, "/lake", "1h");
    ["deleted", "deleted/d", "renamed", "kept"].iter().for_each(|name| drop(set_ttl(&format!("/lake/{name}"))));
    local.run(&["rm", "/lake/deleted/d/f", "/lake/kept/f"]);
    local.run(&["mv", "/lake/renamed/f", "/lake/f"]);
    assert_eq!(ttls().len(), 4, "emptied directories stay");
    local.run(&["rm", "-r", "/lake/deleted", "/lake/renamed"]);
    assert_eq!(ttls(), ["/lake/kept"]);

    // Another program removes directories. The sync interval is so long that the master notices this only when a client
    // changes those paths.
    local.run(&["mount", "add", "/data", folder.path().to_str().unwrap(), "--sync-interval", "1h"]);
    for name in ["made", "written", "moved/d"] {
        put(folder.path().join(name).join("f"), b"f");
        set_ttl(&format!("/data/{name}"));
    }
    ["made", "written", "moved"].iter().for_each(|name| fs::remove_dir_all(folder.path().join(name)).unwrap());
    put(folder.path().join("new/d/f"), b"f");
    client.mkdir("/data/made", false).unwrap();
    client
        .create("/data/written/d/f", CreateOptions { parents: true, ..CreateOptions::default() })
        .unwrap()
        .close()
        .unwrap();
    client.rename("/data/new", "/data/moved", false).unwrap();
    assert_eq!(ttls(), ["/lake/kept"]);

    put(local.root().join("watched/f"), b"f");
    set_ttl("/watched");
    fs::remove_dir_all(local.root().join("watched")).unwrap();
    poll("the TTL has ended", || if ttls() == ["/lake/kept"] { Ok(()) } else { Err(format!("{:?}", ttls())) });
}

#[test]
fn jobs_and_ttls_over_http() {
    let local = Process::with_root(&[]);
    let data = mount_folder(&local, "/data");
    let api = Api::of(&local);
    put(data.path().join("f"), b"f");
    api.expect(400, "POST /jobs", &json!({ "kind": "copy", "paths": ["/data/f"] }));
    api.expect(400, "POST /jobs", &json!({ "kind": "copy", "paths": ["/data"], "targets": ["/data/in"] }));
    api.expect(
        400,
        "POST /jobs",
        &json!({ "kind": "load", "paths": ["/data/f"], "ttl_ms": 1, "ttl_action": "delete" }),
    );
    api.expect(200, "POST /jobs", &json!({ "kind": "move", "paths": ["/data/f"], "targets": ["/g"] }));
    local.run(&["job", "watch", "1"]);
    api.expect(204, "POST /job/cancel", &json!({ "id": 1 }));
    api.expect(404, "POST /job/cancel", &json!({ "id": 2 }));
    assert_eq!(api.get("/job?id=1")["state"], "succeeded");
    assert_eq!(api.get("/jobs"), json!([local.json(&["job", "ls"])]));
    api.expect(204, "PUT /ttls", &json!({ "path": "/g", "ttl_ms": 3_600_000 }));
    assert_eq!(api.get("/ttls")[0]["action"], "free");
    api.expect(204, "DELETE /ttls?path=/g", &Value::Null);
    assert_eq!(api.get("/ttls"), json!([]));
}
