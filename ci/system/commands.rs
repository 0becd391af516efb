//! The user's commands and their output, as text and as JSON.

use crate::support::{Process, citius, noise, put};
use serde_json::Value;
use std::io::Read;
use std::os::unix::net::UnixDatagram;
use std::process::Stdio;
use std::time::Instant;

/// Starts a cluster with `folder` mounted at `/data`.
fn start_with(folder: &tempfile::TempDir) -> Process {
    Process::with_root(&["--mount", &format!("/data={}", folder.path().display())])
}

fn lines(text: &str) -> Vec<&str> {
    text.lines().collect()
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Polls `citius cluster` until a condition holds. Workers report their counters with heartbeats.
fn wait_for_cluster(local: &Process, condition: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + crate::support::TIMEOUT;
    loop {
        let cluster = local.json(&["cluster"]);
        if condition(&cluster) {
            return cluster;
        }
        assert!(
            Instant::now() < deadline,
            "the condition does not hold after {:?}: {cluster}",
            crate::support::TIMEOUT
        );
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
}

fn mount_of<'a>(cluster: &'a Value, path: &str) -> &'a Value {
    cluster["mounts"].as_array().unwrap().iter().find(|mount| mount["path"] == path).unwrap()
}

#[test]
fn stat_shows_owner_and_mode_once_they_are_set() {
    let local = Process::local(&[]);
    local.run(&["mkdir", "/d"]);
    assert!(!local.text(&["stat", "/d"]).contains("owner"));
    let attributes =
        citius_client::Attributes { owner: Some("ada".to_owned()), mode: Some(0o750), ..Default::default() };
    local.client().set_attributes("/d", attributes).unwrap();
    assert!(local.text(&["stat", "/d"]).ends_with("  owner      ada\n  mode       0750\n"));
    let listed = local.json(&["ls", "/"]);
    assert!(listed["owner"] == "ada" && listed["mode"] == "0750" && listed["group"].is_null(), "{listed}");
}

#[test]
fn ls_options_and_formats() {
    let data = tempfile::tempdir().unwrap();
    for name in ["a", "b", "c"] {
        put(data.path().join(name), &noise(1536, 1));
    }
    put(data.path().join("sub/deep/d"), b"d");
    let local = start_with(&data);
    assert_eq!(lines(&local.text(&["ls", "/data"])), ["a", "b", "c", "sub/"]);
    assert_eq!(lines(&local.text(&["ls", "/data/b"])), ["/data/b"]);
    assert_eq!(lines(&local.text(&["ls", "--limit", "2", "/data"])), ["a", "b"]);
    assert_eq!(lines(&local.text(&["ls", "--after", "a", "--limit", "1", "/data"])), ["b"]);
    assert_eq!(lines(&local.text(&["ls", "--after", "sub", "/data"])), Vec::<&str>::new());
    let tree = local.text(&["ls", "-R", "/data"]);
    assert_eq!(lines(&tree), ["/data:", "a", "b", "c", "sub/", "", "/data/sub:", "deep/", "", "/data/sub/deep:", "d"]);
    let long = local.text(&["ls", "-l", "/data"]);
    assert!(lines(&long)[0].contains("1536") && lines(&long)[0].contains("persisted"), "{long}");
    assert!(local.text(&["ls", "-lH", "/data"]).contains("1.5 KiB"));
    let entries = json_lines(&local.text(&["--json", "ls", "-R", "/data"]));
    let paths: Vec<_> = entries.iter().map(|entry| entry["path"].as_str().unwrap()).collect();
    assert_eq!(paths, ["/data/a", "/data/b", "/data/c", "/data/sub", "/data/sub/deep", "/data/sub/deep/d"]);
    assert_eq!((&entries[0]["kind"], &entries[0]["length"]), (&Value::from("file"), &Value::from(1536)));
    assert_eq!(entries[3]["kind"], "directory");
    assert_eq!(lines(&local.text(&["ls"])), ["data/"]);
    // A missing path does not keep the others from being listed.
    let output = local.try_run(&["ls", "/data/a", "/data/none"]);
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(7), b"/data/a\n".as_slice()));
}

#[test]
fn head_and_tail_count_lines_and_bytes() {
    let data = tempfile::tempdir().unwrap();
    let numbers: String = (0..50_000).map(|i| format!("{i}\n")).collect();
    put(data.path().join("n"), numbers.as_bytes());
    put(data.path().join("open"), b"one\ntwo");
    put(data.path().join("empty"), b"");
    let local = start_with(&data);
    let run = |arguments: &[&str]| local.text(arguments);
    assert_eq!(run(&["head", "/data/n"]), (0..10).map(|i| format!("{i}\n")).collect::<String>());
    assert_eq!(run(&["head", "-n", "2", "/data/n"]), "0\n1\n");
    assert_eq!(run(&["head", "-n", "0", "/data/n"]), "");
    assert_eq!(run(&["head", "-n", "99999", "/data/n"]), numbers);
    assert_eq!(run(&["head", "-c", "3", "/data/n"]), "0\n1");
    assert_eq!(run(&["tail", "-n", "2", "/data/n"]), "49998\n49999\n");
    assert_eq!(run(&["tail", "-n", "40000", "/data/n"]), numbers[numbers.find("10000\n").unwrap()..]);
    assert_eq!(run(&["tail", "-c", "6", "/data/n"]), "49999\n");
    assert_eq!(run(&["tail", "-c", "1GiB", "/data/n"]), numbers);
    assert_eq!(run(&["tail", "-n", "1", "/data/open"]), "two");
    assert_eq!(run(&["head", "/data/empty"]) + &run(&["tail", "/data/empty"]), "");
}

#[test]
fn cp_copies_trees_in_every_direction() {
    let data = tempfile::tempdir().unwrap();
    let local_dir = tempfile::tempdir().unwrap();
    let tree = local_dir.path().join("tree");
    let files = [("a", 0), ("sub/b", 5000), ("sub/deep/c d", 3 << 20), ("sub/ü", 1)];
    for (i, (name, length)) in files.iter().enumerate() {
        put(tree.join(name), &noise(*length, i as u64));
    }
    std::fs::create_dir(tree.join("hollow")).unwrap();
    let local = start_with(&data);
    // A path that starts with / is in the namespace.
    let said = local.fails(3, &["cp", "-r", tree.to_str().unwrap(), "/data/t"]);
    assert!(said.contains(&format!("use file:{}", tree.display())), "{said}");
    local.fails(2, &["cp", &format!("file:{}", tree.display()), "/data/t"]);
    local.run(&["cp", "-r", &format!("file:{}", tree.display()), "/data/t"]);
    local.run(&["cp", "-r", "/data/t", "/copy"]);
    // Copies into an existing directory, as cp(1) does.
    local.run(&["cp", "-r", "/data/t/sub", "/copy/hollow"]);
    // `DIR/.` stands for the contents of DIR.
    local.run(&["mkdir", "/data/contents"]);
    local.run(&["cp", "-r", &format!("file:{}/sub/.", tree.display()), "/data/contents"]);
    assert!(std::fs::read(data.path().join("contents/b")).unwrap() == noise(5000, 1));
    let said = local.fails(1, &["cp", "-r", "-f", "/data/t", "/data/contents/b"]);
    assert!(said.contains("cannot replace the file /data/contents/b by a directory"), "{said}");
    let out = local_dir.path().join("out");
    local.run(&["cp", "-r", "/copy", &format!("file:{}", out.display())]);
    for (i, (name, length)) in files.iter().enumerate() {
        let expected = noise(*length, i as u64);
        assert!(
            std::fs::read(data.path().join("t").join(name)).unwrap() == expected,
            "copied into the namespace: {name}"
        );
        assert!(std::fs::read(out.join(name)).unwrap() == expected, "copied out of the namespace: {name}");
        if let Some(relative_path) = name.strip_prefix("sub/") {
            assert!(
                std::fs::read(out.join("hollow/sub").join(relative_path)).unwrap() == expected,
                "copied into an existing directory: {name}"
            );
        }
    }
    assert!(data.path().join("t/hollow").is_dir());
    let said = local.fails(1, &["cp", "/copy/a", &format!("file:{}", out.join("a").display())]);
    assert!(said.contains("--force"), "{said}");
    local.run(&["cp", "--force", "/copy/sub/b", &format!("file:{}", out.join("a").display())]);
    assert!(std::fs::read(out.join("a")).unwrap() == noise(5000, 1));
    let parts = std::fs::read_dir(&out)
        .unwrap()
        .filter(|entry| entry.as_ref().unwrap().file_name().to_string_lossy().contains("citius-part"));
    assert_eq!(parts.count(), 0);
}

/// `cp` cannot name its temporary file by adding a suffix to a name that already has 255 bytes. It must skip a pipe,
/// because reading it would never end.
#[test]
fn cp_handles_names_of_maximum_length_and_skips_pipes() {
    let data = tempfile::tempdir().unwrap();
    let local_dir = tempfile::tempdir().unwrap();
    let long = "n".repeat(255);
    put(local_dir.path().join("in").join(&long), b"long");
    rustix::fs::mknodat(
        rustix::fs::CWD,
        local_dir.path().join("in/pipe"),
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RUSR,
        0,
    )
    .unwrap();
    let local = start_with(&data);
    let side = |name: &str| format!("file:{}", local_dir.path().join(name).display());
    let said = local.fails(7, &["cp", "-r", &side("in"), "/data/t"]);
    assert!(said.contains("pipe: it is neither a file nor a directory"), "{said}");
    local.run(&["cp", "-r", "/data/t", &side("out")]);
    assert_eq!(std::fs::read(local_dir.path().join("out").join(&long)).unwrap(), b"long");
    assert_eq!(std::fs::read_dir(local_dir.path().join("out")).unwrap().count(), 1);
}

#[test]
fn mkdir_mv_and_rm() {
    let data = tempfile::tempdir().unwrap();
    put(data.path().join("f"), b"f");
    put(data.path().join("g"), b"g");
    let local = start_with(&data);
    local.fails(3, &["mkdir", "/data/p/q"]);
    local.run(&["mkdir", "-p", "/data/p/q/r"]);
    local.run(&["mkdir", "-p", "/data/p/q/r"]);
    local.fails(1, &["mkdir", "/data/p"]);
    assert!(data.path().join("p/q/r").is_dir());
    local.fails(1, &["mv", "/data/f", "/data/g"]);
    local.run(&["mv", "--force", "/data/f", "/data/g"]);
    assert_eq!(std::fs::read(data.path().join("g")).unwrap(), b"f");
    local.run(&["mv", "/data/g", "/data/p"]);
    assert_eq!(local.text(&["cat", "/data/p/g"]), "f");
    local.fails(2, &["mv", "/data/p", "/data/p/q/s"]);
    local.run(&["mv", "/data/p/g", "/elsewhere"]);
    assert_eq!(local.text(&["cat", "/elsewhere"]), "f");
    let said = local.fails(1, &["rm", "/data/p"]);
    assert!(said.contains("rm -r"), "{said}");
    local.run(&["rm", "-r", "/data/p"]);
    assert_eq!(std::fs::read_dir(data.path()).unwrap().count(), 0);
    local.fails(3, &["rm", "/data/p"]);
    local.run(&["rm", "--force", "/data/p"]);
    local.fails(2, &["rm", "-r", "/data"]);
}

#[test]
fn symlinks_are_followed_unless_they_leave_the_mount() {
    let outside = tempfile::tempdir().unwrap();
    put(outside.path().join("secret"), b"not yours");
    let data = tempfile::tempdir().unwrap();
    put(data.path().join("keep/f"), b"inside");
    let link = |to: &str, from: &str| std::os::unix::fs::symlink(to, data.path().join(from)).unwrap();
    std::fs::create_dir(data.path().join("d")).unwrap();
    link("keep/f", "beneath");
    link("../keep/f", "d/up");
    link("keep", "folder");
    link(".", "loop");
    link(outside.path().join("secret").to_str().unwrap(), "absolute");
    link("../../../../../../etc/passwd", "d/climbs");
    link("nowhere", "dangling");
    let local = start_with(&data);
    for path in ["/data/beneath", "/data/d/up", "/data/folder/f", "/data/d/../keep/f", "/data/./keep/f"] {
        assert_eq!(local.text(&["cat", path]), "inside", "{path}");
    }
    for path in ["/data/absolute", "/data/d/climbs"] {
        for command in ["cat", "stat"] {
            let said = local.fails(4, &[command, path]);
            assert!(said.contains("leads out of the mounted folder"), "{said}");
        }
    }
    local.fails(4, &["cat", "/data/../../etc/passwd"]);
    local.fails(4, &["cat", "/.."]);
    local.fails(3, &["cat", "/data/dangling"]);
    // A listing skips unusable names with a warning.
    let output = local.try_run(&["ls", "/data"]);
    assert!(output.status.success());
    assert_eq!(lines(&String::from_utf8(output.stdout).unwrap()), ["beneath", "d/", "folder/", "keep/"]);
    assert!(String::from_utf8(output.stderr).unwrap().contains("warning: skipped 3 names in /data: "));
    let output = local.try_run(&["ls", "--json", "/data"]);
    let said: serde_json::Value = serde_json::from_slice(&output.stderr).unwrap();
    assert_eq!((&said["warning"]["path"], &said["warning"]["names"]), (&"/data".into(), &3.into()));
    // Removing the parent of a link does not remove the target of the link.
    local.run(&["rm", "-r", "/data/d"]);
    assert_eq!(std::fs::read(data.path().join("keep/f")).unwrap(), b"inside");
    assert_eq!(std::fs::read(outside.path().join("secret")).unwrap(), b"not yours");
    local.try_run(&["rm", "-r", "/data/folder"]);
    assert_eq!(std::fs::read(data.path().join("keep/f")).unwrap(), b"inside");
}

/// Regression: a folder with a link to its own parent was listed, copied and loaded forty levels deep, until the kernel
/// refused to follow more links.
#[test]
fn symlink_loops_are_skipped_with_a_warning() {
    let data = tempfile::tempdir().unwrap();
    let link = |to: &str, from: &str| std::os::unix::fs::symlink(to, data.path().join(from)).unwrap();
    put(data.path().join("t/a/f"), b"once");
    put(data.path().join("t/b/g"), b"two");
    link("..", "t/a/up");
    // These two links form a loop together, although neither of them points to one of its own ancestors.
    link("../b", "t/a/other");
    link("../a", "t/b/other");
    let local = start_with(&data);
    let said = |output: &std::process::Output| String::from_utf8_lossy(&output.stderr).into_owned();

    let output = local.try_run(&["ls", "-R", "/data/t"]);
    assert!(output.status.success());
    let listed = String::from_utf8(output.stdout.clone()).unwrap();
    let headings: Vec<_> = listed.lines().filter_map(|line| line.strip_suffix(':')).collect();
    assert_eq!(headings, ["/data/t", "/data/t/a", "/data/t/a/other", "/data/t/b", "/data/t/b/other"]);
    assert_eq!(said(&output).lines().count(), 3, "{}", said(&output));
    assert!(said(&output).contains("warning: skipped 1 name in /data/t/a: "), "{}", said(&output));
    assert_eq!(local.text(&["cat", "/data/t/a/up/b/g"]), "two", "a link in the path itself is followed");

    let local_dir = tempfile::tempdir().unwrap();
    let out = local_dir.path().join("out");
    let output = local.try_run(&["cp", "-r", "/data/t", &format!("file:{}", out.display())]);
    assert_eq!(output.status.code(), Some(7), "{}", said(&output));
    assert!(said(&output).contains("error: skipped 2 names in /data/t/b/other: "), "{}", said(&output));
    let mut copied = crate::support::files_below(&out);
    copied.sort_unstable();
    assert_eq!(copied, ["a/f", "a/other/g", "b/g", "b/other/f"].map(|name| out.join(name)));

    for (command, verb, code) in [("load", "loaded", 7), ("free", "freed", 0)] {
        let output = local.try_run(&[command, "/data/t"]);
        assert_eq!(output.status.code(), Some(code), "{}", said(&output));
        assert!(said(&output).contains(&format!("{verb} 4 files (")), "{}", said(&output));
    }

    // The same from a local folder.
    let output = local.try_run(&["cp", "-r", &format!("file:{}", data.path().join("t").display()), "/in"]);
    assert_eq!(output.status.code(), Some(7), "{}", said(&output));
    assert!(
        said(&output).contains("t/a/up: it is a symbolic link to a directory that contains it"),
        "{}",
        said(&output)
    );
    for name in ["a/f", "a/other/g", "b/g", "b/other/f"] {
        local.run(&["cat", &format!("/in/{name}")]);
    }
    local.fails(3, &["stat", "/in/a/up"]);
    local.fails(3, &["stat", "/in/a/other/other"]);
}

#[test]
fn stat_and_cluster_as_json() {
    let data = tempfile::tempdir().unwrap();
    let length = (64 << 20) + 4096;
    put(data.path().join("f"), &noise(length, 1));
    let local = start_with(&data);
    let stat = local.json(&["stat", "/data/f"]);
    assert_eq!((&stat["path"], &stat["kind"]), (&Value::from("/data/f"), &Value::from("file")));
    assert_eq!(stat["length"].as_u64(), Some(length as u64));
    assert_eq!(stat["version"].as_str().map(str::len), Some(32), "{stat}");
    assert_eq!((&stat["persisted"], &stat["cached_bytes"]), (&Value::from(true), &Value::from(0)));
    local.run(&["load", "/data/f"]);
    let stat = local.json(&["stat", "/data/f"]);
    assert_eq!(stat["cached_bytes"].as_u64(), Some(length as u64));
    let blocks = stat["blocks"].as_array().unwrap();
    let of = |i: usize| (blocks[i]["index"].as_u64(), blocks[i]["length"].as_u64(), blocks[i]["tiers"]["mem"].as_u64());
    assert_eq!(blocks.len(), 2);
    assert_eq!(of(0), (Some(0), Some(64 << 20), Some(64 << 20)));
    assert_eq!(of(1), (Some(1), Some(4096), Some(4096)));

    let read_bytes = |cluster: &Value| mount_of(cluster, "/data")["under_store"]["read_bytes"].as_u64().unwrap();
    let cluster = wait_for_cluster(&local, |cluster| read_bytes(cluster) >= length as u64);
    assert_eq!(read_bytes(&cluster), length as u64, "each byte must be fetched once");
    assert!(mount_of(&cluster, "/data")["under_store"]["read_requests"].as_u64().unwrap() > 0);
    assert_eq!(cluster["endpoints"]["rpc"].as_str(), Some(local.endpoint().as_str()));
    assert!(cluster["endpoints"]["http"].as_str().unwrap().starts_with("127.0.0.1:"));
    let worker = &cluster["workers"][0];
    assert_eq!(worker["live"], true);
    assert_eq!(worker["tiers"]["mem"]["capacity_bytes"].as_u64(), Some(512 << 20));
    assert!(worker["tiers"]["mem"]["used_bytes"].as_u64().unwrap() >= length as u64);

    // Loaded files are read without another request for content to the under-store.
    let requests = worker["counters"]["requests"].as_u64().unwrap();
    assert!(local.run(&["cat", "/data/f"]) == noise(length, 1));
    // `cat` reads through mapped memory, while `head` sends a read request. Wait for the heartbeat that reports these
    // reads, because it also reports all earlier fetches from the under-store.
    local.run(&["head", "-c", "100", "/data/f"]);
    let cluster = wait_for_cluster(&local, |cluster| {
        cluster["workers"][0]["counters"]["requests"].as_u64().unwrap() > requests
            || cluster["workers"][0]["counters"]["maps"].as_u64().unwrap() > 0
    });
    assert_eq!(read_bytes(&cluster), length as u64);

    local.run(&["free", "/data/f"]);
    assert_eq!(local.json(&["stat", "/data/f"])["cached_bytes"].as_u64(), Some(0));
    assert!(local.run(&["cat", "/data/f"]) == noise(length, 1));
    wait_for_cluster(&local, |cluster| read_bytes(cluster) == 2 * length as u64);
}

#[test]
fn mounts_are_added_and_removed() {
    let one = tempfile::tempdir().unwrap();
    let two = tempfile::tempdir().unwrap();
    put(one.path().join("f"), b"one");
    put(two.path().join("g"), b"two");
    let mut local = Process::local(&[]);
    let folder = one.path().to_str().unwrap();
    local.run(&["mount", "add", "/m", folder]);
    assert_eq!(local.text(&["cat", "/m/f"]), "one");
    local.run(&["mount", "add", "/m/inner", two.path().to_str().unwrap(), "--read-only"]);
    assert_eq!(local.text(&["cat", "/m/inner/g"]), "two");
    for path in ["/m/f", "/m/f/x"] {
        let said = local.fails(1, &["mount", "add", path, two.path().to_str().unwrap()]);
        assert!(said.contains("/m/f is a file"), "{said}");
    }
    local.fails(4, &["rm", "/m/inner/g"]);
    local.fails(4, &["mkdir", "/m/inner/d"]);
    let mounts = json_lines(&local.text(&["--json", "mount", "ls"]));
    let paths: Vec<_> = mounts.iter().map(|mount| mount["path"].as_str().unwrap()).collect();
    assert_eq!(paths, ["/", "/m", "/m/inner"]);
    assert_eq!(mounts[2]["read_only"], true);
    assert!(local.text(&["mount", "ls"]).contains(folder));
    assert_eq!(local.terminate(), Some(0));
    local.restart();
    assert_eq!(local.text(&["cat", "/m/inner/g"]), "two");
    local.run(&["mount", "rm", "/m/inner"]);
    local.fails(3, &["cat", "/m/inner/g"]);
    local.run(&["mount", "rm", "/m"]);
    local.fails(3, &["ls", "/m"]);
    local.fails(3, &["mount", "rm", "/m"]);
    assert_eq!(std::fs::read(one.path().join("f")).unwrap(), b"one", "removing a mount must not delete files");
}

/// Regression test: a signal just after the start killed the process without a shutdown.
#[test]
fn a_process_that_is_ready_stops_cleanly_at_once() {
    // Fill the queue of a fake systemd notification socket. The process then blocks on that socket right after it has
    // written its endpoint file, so the signal arrives at that moment.
    let dir = tempfile::tempdir().unwrap();
    let path: &'static str = dir.path().join("notify").display().to_string().leak();
    let systemd = UnixDatagram::bind(path).unwrap();
    let send = || {
        let sender = UnixDatagram::unbound()?;
        sender.set_nonblocking(true)?;
        sender.send_to(b"", path)
    };
    while send().is_ok() {}
    let mut master = Process::start_in(&[("NOTIFY_SOCKET", path)], &["master", "--quiet", "--listen", "127.0.0.1:0"]);
    master.signal("TERM");
    drop(systemd);
    assert_eq!(master.terminate(), Some(0));
}

#[test]
fn ephemeral_cluster_leaves_no_state() {
    let data = tempfile::tempdir().unwrap();
    put(data.path().join("f"), b"f");
    let mut local = Process::local(&["--ephemeral", "--mount", &format!("/data={}", data.path().display())]);
    let source = data.path().join("f");
    local.run(&["mkdir", "/in-root"]);
    local.run(&["cp", &format!("file:{}", source.display()), "/in-root/f"]);
    assert_eq!(local.text(&["cat", "/in-root/f"]), "f");
    assert_eq!(local.terminate(), Some(0));
    assert!(!local.home.exists(), "the home did not exist before");
    local.restart();
    local.fails(3, &["cat", "/in-root/f"]);
    // A killed process cannot clean up; the next start does.
    local.run(&["mkdir", "/in-root"]);
    local.run(&["cp", &format!("file:{}", source.display()), "/in-root/f"]);
    local.kill();
    local.restart();
    let temporary = std::fs::read_dir(&local.home)
        .unwrap()
        .filter(|entry| entry.as_ref().unwrap().file_name().to_string_lossy().starts_with("passing-"));
    assert_eq!(temporary.count(), 1);
    local.fails(3, &["cat", "/in-root/f"]);
}

#[test]
fn closed_pipes_are_not_errors() {
    let data = tempfile::tempdir().unwrap();
    put(data.path().join("f"), &noise(16 << 20, 1));
    std::os::unix::fs::symlink("/etc", data.path().join("escapes")).unwrap();
    let local = start_with(&data);
    let mut child = local.command(&["cat", "/data/f"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut first = [0; 1000];
    child.stdout.take().unwrap().read_exact(&mut first).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), String::from_utf8_lossy(&output.stderr).as_ref()), (Some(0), ""));
    assert!(first == noise(1000, 1)[..]);
    // The command must also succeed if its standard error is closed when it prints a warning.
    let mut command = local.command(&["ls", "/data"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stderr.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(0), b"f\n".as_slice()));
}

#[test]
fn errors_without_a_cluster_name_the_next_command() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("h");
    let run = |arguments: &[&str]| citius().arg("--home").arg(&home).args(arguments).output().unwrap();
    let output = run(&["ls", "/"]);
    assert_eq!(output.status.code(), Some(3));
    assert!(String::from_utf8_lossy(&output.stderr).contains("citius local"));
    std::fs::create_dir(&home).unwrap();
    assert_eq!(run(&["ls", "/"]).status.code(), Some(5));
    assert_eq!(run(&["cat"]).status.code(), Some(2));
    assert_eq!(run(&["nonsense"]).status.code(), Some(2));
}

/// Regression: `free` of a whole tree exited with 7 because of one link out of the mount, although such a link is never
/// cached.
#[test]
fn free_ignores_unusable_names_and_load_reports_them() {
    let data = tempfile::tempdir().unwrap();
    put(data.path().join("d/a"), &noise(5000, 2));
    std::os::unix::fs::symlink("/etc/hostname", data.path().join("d/out")).unwrap();
    let local = start_with(&data);
    local.fails(7, &["load", "/data"]);
    let output = local.try_run(&["free", "/data"]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    assert!(said.contains("skipped 1 name in /data/d: ") && said.contains("freed 1 file ("), "{said}");
    assert_eq!(local.json(&["stat", "/data/d/a"])["cached_bytes"], 0);
}

/// Regression: `cp -r /data /data/sub` created sub/sub/sub... until paths were too long, also through other paths of
/// one folder.
#[test]
fn cp_refuses_to_copy_a_directory_into_itself() {
    let data = tempfile::tempdir().unwrap();
    put(data.path().join("a"), b"a");
    put(data.path().join("in/b"), b"b");
    let local = start_with(&data);
    local.run(&["mount", "add", "/again", &data.path().join("in").display().to_string()]);
    let here = format!("file:{}", data.path().display());
    let below = format!("file:{}/in/deep", data.path().display());
    for (from, to) in [
        ("/data", "/data/sub"),
        ("/data", "/data"),
        ("/data", "/data/in"),
        ("/data", "/again/sub"),
        (here.as_str(), "/data/sub"),
        (here.as_str(), "/again"),
        ("/data", below.as_str()),
    ] {
        let said = local.fails(2, &["cp", "-r", from, to]);
        assert!(said.contains("into itself"), "{from} to {to}: {said}");
    }
    let mut names: Vec<_> = crate::support::files_below(data.path());
    names.sort();
    assert_eq!(names, [data.path().join("a"), data.path().join("in/b")]);
    // A path that only has the same prefix is copied.
    local.run(&["cp", "-r", "/data/in", "/data/in2"]);
    local.run(&["cp", "-r", "/again", "/data/other"]);
    assert_eq!((local.text(&["cat", "/data/in2/b"]), local.text(&["cat", "/data/other/b"])), ("b".into(), "b".into()));
}

/// Regression: a missing source kept the sources after it from being copied.
#[test]
fn cp_continues_after_a_missing_source() {
    let data = tempfile::tempdir().unwrap();
    for name in ["a", "c", "to/x"] {
        put(data.path().join(name), name.as_bytes());
    }
    let local = start_with(&data);
    let said = local.fails(7, &["cp", "/data/a", "/data/b", "/data/c", "/data/to"]);
    assert!(said.contains("/data/b does not exist") && said.contains("2 files copied, 1 failed"), "{said}");
    assert_eq!(local.text(&["cat", "/data/to/a", "/data/to/c"]), "ac");
    let said = local.fails(3, &["cp", "/data/b", "/data/d"]);
    assert!(!said.contains("copied"), "nothing was copied: {said}");
}

/// Regression: with --json, `load`, `free` and all errors but the last still printed text.
#[test]
fn json_flag_applies_to_all_results_and_errors() {
    let data = tempfile::tempdir().unwrap();
    put(data.path().join("a"), &noise(5000, 3));
    put(data.path().join("b"), b"b");
    std::os::unix::fs::symlink("/etc/hostname", data.path().join("out")).unwrap();
    let local = start_with(&data);
    let summary =
        |files: u64, failed: u64, bytes: u64| serde_json::json!({"files": files, "failed": failed, "bytes": bytes});
    assert_eq!(local.json(&["load", "/data/a"]), summary(1, 0, 5000));
    assert_eq!(local.json(&["free", "/data"]), summary(2, 0, 5000));
    assert_eq!(local.json(&["cp", "/data/a", "/data/c"]), summary(1, 0, 5000));
    let commands: [&[&str]; 7] = [
        &["cat", "/none", "/neither"],
        &["rm", "/none", "/neither"],
        &["load", "/data", "/none", "/neither"],
        &["cp", "/none", "/neither", "/data"],
        &["ls", "/data", "/none"],
        &["ls", "--bogus"],
        &["nonsense"],
    ];
    for command in commands {
        let output = local.try_run(&[&["--json"], command].concat());
        assert!(!output.status.success());
        let said = String::from_utf8(output.stderr).unwrap();
        let errors = json_lines(&said);
        assert!(!errors.is_empty(), "{command:?}");
        let has_message =
            |line: &serde_json::Value| ["error", "warning"].iter().any(|kind| line[kind]["message"].is_string());
        assert!(errors.iter().all(has_message), "{command:?}: {said}");
        assert_eq!(errors.last().unwrap()["error"]["exit_code"], output.status.code().unwrap(), "{command:?}");
        drop(json_lines(&String::from_utf8(output.stdout).unwrap()));
    }
}

/// Regression: other users could read the log in the home.
#[test]
fn home_files_are_private() {
    use std::os::unix::fs::PermissionsExt;
    let mut local = Process::local(&[]);
    local.run(&["mkdir", "/d"]);
    assert_eq!(local.terminate(), Some(0));
    local.restart();
    let files = crate::support::files_below(&local.home);
    assert!(files.len() > 5, "{files:?}");
    for file in files {
        let mode = std::fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{} has mode {mode:o}", file.display());
    }
}

/// Regression: after Ctrl-C in a copy, the next copy to the same path was refused for a minute, and a copy out of the
/// namespace left its temporary file in the user's directory.
#[test]
fn interrupted_cp_removes_incomplete_files() {
    let data = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    std::fs::File::create(data.path().join("big")).unwrap().set_len(8 << 30).unwrap();
    put(other.path().join("small"), b"small");
    let local = start_with(&data);
    let interrupt = |from: &str, to: &str, has_started: &dyn Fn() -> bool| {
        let copy = local.command(&["cp", from, to]).stderr(Stdio::piped()).spawn().unwrap();
        crate::support::poll("the copy has started", || if has_started() { Ok(()) } else { Err(String::new()) });
        let kill = std::process::Command::new("kill").arg("-INT").arg(copy.id().to_string()).status().unwrap();
        assert!(kill.success());
        let output = copy.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(130), "{}", String::from_utf8_lossy(&output.stderr));
    };
    let names = || std::fs::read_dir(other.path()).unwrap().count();
    let out = other.path().join("out");
    interrupt("/data/big", &format!("file:{}", out.display()), &|| names() == 2);
    assert_eq!(names(), 1, "the temporary file must be removed");

    let big = format!("file:{}", data.path().join("big").display());
    interrupt(&big, "/to", &|| !crate::support::files_below(&local.root()).is_empty());
    local.run(&["cp", &format!("file:{}", other.path().join("small").display()), "/to"]);
    assert_eq!(local.text(&["cat", "/to"]), "small");
}
