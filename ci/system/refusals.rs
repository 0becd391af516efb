//! Tests that no command copies or moves a file or directory into itself, or silently replaces or drops a setting such
//! as a TTL.

use crate::bucket::Prefix;
use crate::http_api::Api;
use crate::paths::{cluster, names_in};
use crate::support::{Process, poll, put};
use citius_client::raw::wire::{Edit, NameChange};
use citius_client::{Client, Error, JobKind, JobSpec, Operation, Ttl, TtlAction, WriteType};
use rustix::io::Errno;
use serde_json::json;
use std::os::unix::fs::symlink;

const FAILURE: i32 = 1;
const USAGE: i32 = 2;

/// Changes a name as a POSIX mount with `async-through` does.
fn defer(client: &Client, change: NameChange) -> Result<(), Error> {
    let edit = Operation::Edit(Box::new(Edit { change, write_type: WriteType::AsyncThrough }));
    client.batch(vec![edit]).remove(0).map(drop)
}

fn assert_refused(local: &Process, from: &str, to: &str) {
    for command in [["cp", "-rf"], ["mv", "-f"]] {
        let said = local.fails(USAGE, &[command, [from, to]].concat());
        assert!(said.contains("to itself"), "{command:?} {from} {to}: {said}");
    }
}

#[test]
fn nothing_is_copied_or_moved_into_itself_through_folders() {
    let (data, local) = cluster(&["tree/sub/f", "out/g", "linking/h"]);
    let links = tempfile::tempdir().unwrap();
    let at = |name: &str| data.path().join(name);
    symlink(at("tree/sub"), links.path().join("sub")).unwrap();
    symlink("tree/sub", at("alias")).unwrap();
    symlink("../out", at("linking/out")).unwrap();
    symlink("g", at("out/link")).unwrap();
    let before = names_in(&data);
    local.run(&["mount", "add", "/linked", links.path().join("sub").to_str().unwrap()]);
    local.run(&["mount", "add", "/outer/out", at("out").to_str().unwrap()]);
    local.run(&["mount", "add", "/target/sub", at("tree").to_str().unwrap()]);
    assert_refused(&local, "/data/tree", "/linked/new");
    assert_refused(&local, "/data/tree/sub/f", "/linked/f");
    assert_refused(&local, "/data/linking", "/outer/out/new");
    assert_refused(&local, "/data/out/link", "/data/out/g");

    let here = |name: &str| format!("file:{}", at(name).display());
    for (from, to) in [
        ("/data/tree", "/data/alias/new"),
        ("/data/tree/.", "/target"),
        ("/outer", "/data/out/new"),
        ("/outer", here("out/new").as_str()),
        ("/data/out/g", here("out/g").as_str()),
        (here("out/g").as_str(), "/outer/out/g"),
        (here("linking").as_str(), "/outer/out/new"),
    ] {
        assert!(local.fails(USAGE, &["cp", "-rf", from, to]).contains("to itself"), "{from} {to}");
    }
    let job = json!({ "kind": "copy", "paths": ["/data/tree"], "targets": ["/linked/new"] });
    Api::of(&local).expect(400, "POST /jobs", &job);
    assert_eq!(names_in(&data), before);
    local.run(&["cp", "-r", "/data/linking", "/linked"]);
    assert_eq!(local.text(&["cat", "/data/tree/sub/linking/out/g"]), "out/g");
}

#[test]
fn nothing_is_copied_or_moved_into_itself_through_two_mounts_of_a_bucket() {
    let local = Process::local(&[]);
    let bucket = Prefix::new("itself");
    let inner = Prefix::new("itself/d/empty");
    bucket.put("d/f", vec![1]);
    bucket.mount_at(&local, "/lake", "0");
    inner.mount_through(inner.endpoint(), &local, "/inner", &["--option", "hedge=on"]);
    let uri = bucket.uri().replace("s3:", "s3a:");
    let options = bucket.options();
    let mount = ["mount", "add", "/again", &uri, "--option", "read_type=no-cache"];
    local.run(&mount.into_iter().chain(options.iter().map(String::as_str)).collect::<Vec<_>>());
    assert_refused(&local, "/lake/d", "/again/d/new");
    assert_refused(&local, "/lake/d/f", "/again/d/f");
    assert_refused(&local, "/lake/d", "/inner/new");
    let moved = local.try_run(&["mv", "/lake/d", "/again/d2"]);
    assert!(
        moved.status.success() && String::from_utf8_lossy(&moved.stderr).contains("lose their encryption key"),
        "{moved:?}"
    );
    assert!(bucket.has("d2/f"));
}

/// Regression: `load --ttl`, and `ttl set` without an action, silently replaced a TTL whose action was to delete the
/// file.
#[test]
fn a_ttl_is_not_replaced_by_one_with_the_other_action() {
    let (_data, local) = cluster(&["deleted", "freed", "busy"]);
    local.run(&["ttl", "set", "/data/deleted", "1h", "--action", "delete"]);
    local.run(&["ttl", "set", "/data/freed", "1h"]);
    let client = local.client();
    let ttl = Some(Ttl { duration_ms: 1, action: TtlAction::Free });
    let before = client.ttls().unwrap();
    for command in [
        &["ttl", "set", "/data/deleted", "1d"][..],
        &["ttl", "set", "/data/freed", "1d", "--action", "delete"],
        &["load", "--ttl", "1d", "/data/deleted"],
        &["cp", "-f", "--ttl", "1d", "/data/freed", "/data/deleted"],
        &["mv", "-f", "/data/deleted", "/data/freed"],
    ] {
        assert!(local.fails(FAILURE, command).contains("citius ttl rm /data/"), "{command:?}");
    }
    Api::of(&local).expect(409, "PUT /ttls", &json!({ "path": "/data/deleted", "ttl_ms": 1 }));
    // This job needs a worker with the ability `rare`. There is none, so the job stays queued.
    let load = JobSpec::new(JobKind::Load, vec!["/data/busy".into()]);
    client.submit_job(JobSpec { ability: Some("rare".into()), ttl, ..load }).unwrap();
    assert!(local.fails(FAILURE, &["ttl", "set", "/data/busy", "1h", "--action", "delete"]).contains("job 1"));
    assert_eq!(client.ttls().unwrap().len(), before.len());
    assert!(client.ttls().unwrap().iter().zip(&before).all(|(now, before)| now.action == before.action));
    local.run(&["ttl", "set", "/data/deleted", "2h", "--action", "delete"]);
}

#[test]
fn mounts_and_moves_drop_no_setting_silently() {
    let (data, local) = cluster(&["pinned/f", "limited/f", "brief/f"]);
    let other = tempfile::tempdir().unwrap();
    let folder = other.path().to_str().unwrap();
    local.run(&["pin", "/data/pinned"]);
    local.run(&["quota", "set", "/data/limited", "1GiB"]);
    local.run(&["ttl", "set", "/data/brief/f", "1h"]);
    for (path, advice) in [("/data/pinned", "unpin"), ("/data/limited", "quota rm"), ("/data/brief", "ttl rm")] {
        assert!(local.fails(FAILURE, &["mount", "add", path, folder]).contains(&format!("citius {advice} {path}")));
    }
    std::fs::remove_dir_all(data.path().join("limited")).unwrap();
    assert!(local.fails(FAILURE, &["mv", "/data/pinned", "/data/limited"]).contains("drop the quota of /data/limited"));
    assert!(local.fails(0, &["mv", "/data/brief", "/moved"]).contains("the TTL of /data/brief/f does not move"));
    assert!(local.fails(0, &["mount", "rm", "/data"]).contains("the pin of /data/pinned has ended"));
}

#[test]
fn a_start_with_other_options_names_those_that_it_removes() {
    let bucket = Prefix::new("options");
    let mut local = bucket.local();
    local.run(&["mount", "set", "/data", "--option", "read_type=no-cache"]);
    local.kill();
    local.add_flag("--option=hedge=on");
    local.restart();
    assert!(local.log().contains("removed the option read_type"));

    // A new token is no change of the command line. Regression: the keys that `mount set` had given were removed.
    local.run(&["mount", "set", "/data", "--option", "read_type=no-cache"]);
    local.kill();
    std::fs::write(local.home.join("token"), "ab".repeat(32)).unwrap();
    local.restart();
    assert!(local.text(&["--json", "mount", "ls"]).contains("read_type"));
}

/// Regression: merging a tree into its own parent overwrote source files before they were read.
#[test]
fn a_tree_is_not_merged_over_itself() {
    let (_data, local) = cluster(&["m/m/z", "m/m/m/z"]);
    let output = local.try_run(&["cp", "-rf", "/data/m/m", "/data"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("/data/m/m/m would replace it"), "{output:?}");
    assert_eq!(local.text(&["cat", "/data/m/m/z"]), "m/m/z");
}

/// Regression: these calls succeeded, and `citius persist` then failed for good.
#[test]
fn what_needs_too_long_a_key_is_refused_at_once() {
    const KEY_BYTES_MAX: usize = 1024;
    let bucket = Prefix::new("long-keys");
    let local = bucket.local();
    let prefix_bytes = bucket.uri().splitn(4, '/').last().unwrap().len() + 1;
    // Returns a path below `top` whose key has this length.
    let path_of = |top: &str, key_bytes: usize| {
        let upper = format!("{top}/{}", format!("{}/", "d".repeat(200)).repeat(4));
        format!("/data/{upper}{}", "e".repeat(key_bytes - prefix_bytes - upper.len()))
    };
    let (shallow, deep) = (path_of("a", KEY_BYTES_MAX - 38), path_of("a", KEY_BYTES_MAX - 37));
    local.run(&["mkdir", "-p", &format!("{shallow}/x"), &format!("{deep}/x")]);
    local.run(&["chmod", "775", &format!("{shallow}/x")]);
    let refusal = local.try_run(&["chmod", "700", &format!("{deep}/x")]);
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("would be too long"), "{refusal:?}");

    let client = local.client();
    let is_too_long =
        |result: Result<(), Error>| result.is_err_and(|error| error.errno() == Errno::NAMETOOLONG.raw_os_error());
    assert!(is_too_long(client.mkdir(&path_of("a", KEY_BYTES_MAX + 1), false)));
    let too_long = format!("{deep}/{}", "f".repeat(37));
    assert!(is_too_long(client.create(&too_long, citius_client::CreateOptions::default()).map(drop)));
    assert!(is_too_long(client.rename(&format!("{shallow}/x"), &format!("{deep}/moved"), false)));
    assert!(is_too_long(client.rename("/data/a", "/data/ab", false)));
    client.rename("/data/a", "/data/b", false).unwrap();

    // The key of a pending directory's marker has a slash more than its path.
    let pending = path_of("c", KEY_BYTES_MAX - 1);
    for (end, _) in format!("{pending}/").match_indices('/').skip(2) {
        defer(&client, NameChange::Mkdir(pending[..end].to_owned(), None)).unwrap();
    }
    let refusal = defer(&client, NameChange::Rename("/data/c".into(), "/data/cd".into(), false)).unwrap_err();
    assert!(refusal.to_string().contains("never be persisted"), "{refusal}");
    local.run(&["persist", "/data"]);
}

/// Regression: the refusal advised `citius cp -r`, which fails at such a link too.
#[test]
fn the_advice_for_a_move_with_a_dangling_link_works() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    put(from.path().join("tree/file"), b"x");
    symlink("nothing", from.path().join("tree/link")).unwrap();
    let [from, to] =
        [("from", &from), ("to", &to)].map(|(name, dir)| format!("--mount=/{name}={}", dir.path().display()));
    let local = Process::local(&[&from, &to]);
    let said = local.fails(USAGE, &["mv", "/from/tree", "/to/tree"]);
    assert!(said.contains("`citius rm /from/tree/link`"), "{said}");
    local.run(&["rm", "/from/tree/link"]);
    local.run(&["mv", "/from/tree", "/to/tree"]);
}

/// Regression: only the state refused the unmount, and only for a minute. Then it dropped the delete.
#[test]
fn a_mount_stays_until_its_deferred_delete_is_stored_or_given_up() {
    let bucket = Prefix::new("unmounted");
    bucket.put("d/file", b"x".into());
    let gate = bucket.gate();
    let local = Process::local(&[]);
    bucket.mount_through(&gate.endpoint(), &local, "/data", &["--sync-interval=1h"]);
    let client = local.client();
    assert_eq!(client.list("/data/d").unwrap().count(), 1);
    gate.revoke_all();
    defer(&client, NameChange::Delete("/data/d/file".into())).unwrap();
    poll("the unmount names the change", || {
        let said = local.fails(FAILURE, &["mount", "rm", "/data"]);
        said.contains("`citius backlog discard /data/d/file`").then_some(()).ok_or(said)
    });
    // Only a change that has failed once can be given up.
    poll("the change is given up", || {
        local.try_run(&["backlog", "discard", "/data/d/file"]);
        let output = local.try_run(&["mount", "rm", "/data"]);
        output.status.success().then_some(()).ok_or(format!("{output:?}"))
    });
}
