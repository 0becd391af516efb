//! A new user's first steps with a local folder: start, list, read, copy, stat, stop, start again.

use crate::support::{Process, noise, poll, put};

const NAMES: [&str; 8] = ["plain", "with space", "ünïcödé-文字", "per%cent", "ha#sh", "pl+us", "q?mark*", "-dash"];

#[test]
fn files_of_all_sizes_are_read_correctly() {
    let (local, data) = super::local_with_folder(&[]);
    let sizes = [0, 1, 4096, (2 << 20) - 1, (64 << 20) + 1];
    for size in sizes {
        put(data.path().join(format!("f{size}")), &noise(size, size as u64));
    }
    for size in sizes {
        let path = format!("/data/f{size}");
        let expected = noise(size, size as u64);
        assert!(local.run(&["cat", &path]) == expected, "cold, {size} bytes");
        assert!(local.run(&["cat", &path]) == expected, "warm, {size} bytes");
        let stat = local.json(&["stat", &path]);
        assert_eq!((stat["length"].as_u64(), stat["persisted"].as_bool()), (Some(size as u64), Some(true)));
        assert_eq!(stat["cached_bytes"].as_u64(), Some(size as u64), "{stat}");
    }
}

#[test]
fn special_names_are_listed_and_read() {
    let (local, data) = super::local_with_folder(&[]);
    for (i, name) in NAMES.iter().enumerate() {
        put(data.path().join(name), &noise(100 + i, i as u64));
    }
    let mut expected = NAMES.map(str::to_owned).to_vec();
    expected.sort_unstable();
    let listed: Vec<String> = local.text(&["ls", "/data"]).lines().map(str::to_owned).collect();
    assert_eq!(listed, expected);
    for (i, name) in NAMES.iter().enumerate() {
        assert!(local.run(&["cat", &format!("/data/{name}")]) == noise(100 + i, i as u64), "{name}");
    }
}

#[test]
fn written_files_are_in_the_folder_and_survive_a_restart() {
    let (mut local, data) = super::local_with_folder(&[]);
    let source_dir = tempfile::tempdir().unwrap();
    let source = source_dir.path().join("in");
    put(&source, &noise(5 << 20, 1));
    local.run(&["mkdir", "/data/d"]);
    local.run(&["cp", &format!("file:{}", source.display()), "/data/d/f"]);
    assert!(std::fs::read(data.path().join("d/f")).unwrap() == noise(5 << 20, 1));
    for number in 0..10 {
        local.run(&["mount", "add", &format!("/kv{number}"), "scratch:", "--size", "1MiB"]);
    }
    assert_eq!(local.text(&["mount", "set", "/kv0", "--size", "8MiB"]), "/kv0 -> scratch: 8.0 MiB\n");
    assert_eq!(local.terminate(), Some(0));
    local.restart();
    // The banner once listed only the mounts of the command line.
    let log = local.log();
    let banner = log.rsplit("is ready after").next().unwrap();
    assert_eq!(banner.matches("  mount   /data -> ").count(), 1, "{banner}");
    assert!(banner.contains("  mount   /kv8 -> scratch:\n          and 1 more"), "{banner}");
    assert!(local.run(&["cat", "/data/d/f"]) == noise(5 << 20, 1));
    let mounts = local.text(&["--json", "mount", "ls"]);
    assert!(mounts.contains("\"/data\""), "{mounts}");
}

/// Regression: the banner and `mount ls` showed a mount whose folder was gone like any other.
#[test]
fn degraded_mount_is_shown_with_its_reason() {
    let data = tempfile::tempdir().unwrap();
    let folder = data.path().join("away");
    std::fs::create_dir(&folder).unwrap();
    let mut local = Process::local(&[]);
    local.run(&["mount", "add", "/away", folder.to_str().unwrap()]);
    assert_eq!(local.terminate(), Some(0));
    std::fs::remove_dir(&folder).unwrap();
    local.restart();
    let log = local.log();
    assert!(log.contains(&format!("  mount   /away -> {} (degraded: ", folder.display())), "{log}");

    let reason = format!("folder {} does not exist; create it, or check the path", folder.display());
    let table = poll("the reason is listed", || {
        let table = local.text(&["mount", "ls"]);
        if table.ends_with(&format!("\n/away is degraded: {reason}\n")) { Ok(table) } else { Err(table) }
    });
    assert_eq!(table.matches(" (degraded) ").count(), 1, "{table}");
    let json = local.text(&["--json", "mount", "ls"]);
    assert!(json.contains(&format!("\"degraded_reason\":\"{reason}\"")), "{json}");
    assert_eq!(json.matches("degraded_reason").count(), 1, "{json}");
}
