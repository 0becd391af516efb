//! Files on an S3 server: read, write, rename, delete, change credentials, and read objects that other programs
//! replace.

use crate::bucket::Prefix;
use crate::support::{Process, noise, poll, put};
use citius_client::{File, Status};
use citius_testbed::servers::{self, Credential};

const NAMES: [&str; 8] = ["plain", "with space", "ünïcödé-文字", "per%cent", "ha#sh", "pl+us", "q?mark*", "-dash"];

fn lines(text: &str) -> Vec<&str> {
    text.lines().collect()
}

#[test]
fn objects_of_all_sizes_and_names_are_read_correctly() {
    let prefix = Prefix::new("read");
    let sizes = [0, 1, 4096, (2 << 20) - 1, (64 << 20) + 1];
    for size in sizes {
        prefix.put(&format!("sizes/f{size}"), noise(size, size as u64));
    }
    for (i, name) in NAMES.iter().enumerate() {
        prefix.put(&format!("names/{name}"), noise(100 + i, i as u64));
    }
    let local = prefix.local();
    for size in sizes {
        let path = format!("/data/sizes/f{size}");
        let expected = noise(size, size as u64);
        assert!(local.run(&["cat", &path]) == expected, "cold, {size} bytes");
        assert!(local.run(&["cat", &path]) == expected, "warm, {size} bytes");
        let stat = local.json(&["stat", &path]);
        assert_eq!(stat["length"].as_u64(), Some(size as u64));
        assert_eq!(stat["cached_bytes"].as_u64(), Some(size as u64), "{stat}");
    }
    let mut expected = NAMES;
    expected.sort_unstable();
    assert_eq!(lines(&local.text(&["ls", "/data/names"])), expected);
    assert_eq!(lines(&local.text(&["ls", "/data"])), ["names/", "sizes/"]);
    for (i, name) in NAMES.iter().enumerate() {
        assert!(local.run(&["cat", &format!("/data/names/{name}")]) == noise(100 + i, i as u64), "{name}");
    }
    local.fails(3, &["cat", "/data/sizes/missing"]);
}

#[test]
fn writes_renames_and_deletes_reach_the_bucket() {
    let prefix = Prefix::new("write");
    let own = tempfile::tempdir().unwrap();
    let source = |name: &str, bytes: &[u8]| {
        put(own.path().join(name), bytes);
        format!("file:{}", own.path().join(name).display())
    };
    let mut local = prefix.local();

    // Two blocks, so that the upload has several parts.
    let long = noise((64 << 20) + 5, 1);
    local.run(&["cp", &source("long", &long), "/data/long"]);
    assert!(prefix.get("long").unwrap() == long);

    local.run(&["cp", &source("empty", &[]), "/data/empty"]);
    assert_eq!(prefix.get("empty"), Some(Vec::new()));
    assert!(local.run(&["cat", "/data/empty"]).is_empty());

    let said = local.fails(1, &["cp", &source("short", &noise(5000, 2)), "/data/long"]);
    assert!(said.contains("/data/long"), "{said}");
    assert!(prefix.get("long").unwrap() == long, "a refused copy must not change the object");
    local.run(&["cp", "--force", &source("short", &noise(5000, 2)), "/data/long"]);
    assert!(prefix.get("long").unwrap() == noise(5000, 2));
    assert!(local.run(&["cat", "/data/long"]) == noise(5000, 2));

    local.run(&["mkdir", "/data/names"]);
    for (i, name) in NAMES.iter().enumerate() {
        local.run(&["cp", &source("name", &noise(50 + i, i as u64)), &format!("/data/names/{name}")]);
        assert!(prefix.get(&format!("names/{name}")).unwrap() == noise(50 + i, i as u64), "{name}");
    }

    local.run(&["mv", "/data/long", "/data/names/moved"]);
    assert_eq!(prefix.get("long"), None);
    assert!(prefix.get("names/moved").unwrap() == noise(5000, 2));
    local.fails(3, &["cat", "/data/long"]);
    local.run(&["mv", "/data/names", "/data/renamed"]);
    assert!(local.run(&["cat", "/data/renamed/moved"]) == noise(5000, 2));
    assert!(prefix.get("renamed/per%cent").is_some() && prefix.get("names/per%cent").is_none());

    local.run(&["mkdir", "/data/hollow"]);
    wait_listing(&local, &["empty", "hollow/", "renamed/"]);
    local.run(&["rm", "/data/empty"]);
    assert_eq!(prefix.get("empty"), None);
    local.fails(1, &["rm", "/data/renamed"]);
    assert_eq!(local.terminate(), Some(0));

    // The cache is empty after the restart.
    local.restart();
    wait_listing(&local, &["hollow/", "renamed/"]);
    assert!(local.run(&["cat", "/data/renamed/moved"]) == noise(5000, 2));
    local.run(&["rm", "-r", "/data/renamed"]);
    assert_eq!(prefix.get("renamed/moved"), None);
    wait_listing(&local, &["hollow/"]);
}

/// S3 copies a large file within its bucket, and Citius uploads nothing. It downloads only a copy that must be cached.
#[test]
fn cp_within_a_bucket_uses_server_side_copy() {
    let prefix = Prefix::new("copy");
    let large = noise((64 << 20) + 5, 1);
    prefix.put("large", large.clone());
    let local = prefix.local();
    local.run(&["cp", "/data/large", "/data/copy"]);
    assert!(prefix.get("copy").unwrap() == large);
    let said = local.fails(1, &["cp", "/data/large", "/data/copy"]);
    assert!(said.contains("/data/copy already exists"), "{said}");
    let client = local.client();
    client.copy(&client.open("/data/large").unwrap(), "/data/by-library", Default::default(), &|_| true).unwrap();
    assert!(prefix.get("by-library").unwrap() == large);
    let read_and_written = || {
        local.requests("/data");
        ["read_bytes", "write_bytes"].map(|name| local.under_store("/data")[name].as_u64().unwrap())
    };
    assert_eq!(read_and_written(), [0, 0]);
    assert_eq!(local.json(&["stat", "/data/copy"])["cached_bytes"], 0);

    local.run(&["cp", "--force", "--write-type", "cache-through", "/data/large", "/data/copy"]);
    assert_eq!(local.json(&["stat", "/data/copy"])["cached_bytes"], large.len());
    assert!(prefix.get("copy").unwrap() == large);
    assert_eq!(read_and_written(), [large.len() as u64, 0]);
}

/// Regression: such a move downloaded and uploaded the object. Only a server-side copy keeps the object's encryption
/// key and storage class.
#[test]
fn mv_between_two_mounts_of_a_bucket_uses_server_side_copy() {
    let prefixes = ["two/raw", "two/clean", "other"].map(Prefix::new);
    prefixes[0].put("d/f", noise(5000, 1));
    let local = prefixes[0].local();
    prefixes[1].mount_at(&local, "/clean", "0");
    prefixes[2].mount_through(prefixes[2].endpoint(), &local, "/other", &["--option", "hedge=on"]);
    local.run(&["cp", "/data/d/f", "/other/g"]);
    local.run(&["mv", "/data/d", "/clean/e"]);
    assert!(prefixes[1].get("e/f").unwrap() == noise(5000, 1));
    assert!(!prefixes[0].has("d/f") && prefixes[2].get("g").unwrap() == noise(5000, 1));
    // A server-side copy is counted for the mount of its target, so the source mount must show no reads. `requests`
    // waits until the worker has reported its counters.
    local.requests("/data");
    assert_eq!(local.under_store("/data")["read_bytes"], 0);
}

/// Waits until the mount lists exactly these names. SeaweedFS lists an empty directory until a background task removes
/// it.
fn wait_listing(local: &Process, names: &[&str]) {
    poll("the names of the mount", || {
        let listed = local.text(&["ls", "/data"]);
        if lines(&listed) == names { Ok(()) } else { Err(listed) }
    });
}

/// Reads a file from an offset to its end or to the first error; returns the bytes and the error's status.
fn read_until_error(file: &File, mut at: u64, piece: usize) -> (Vec<u8>, Option<Status>) {
    let mut bytes = Vec::new();
    let mut buffer = vec![0; piece];
    loop {
        match file.read_at(&mut buffer, at) {
            Ok(0) => return (bytes, None),
            Ok(count) => {
                bytes.extend_from_slice(&buffer[..count]);
                at += count as u64;
            }
            Err(error) => return (bytes, Some(error.status())),
        }
    }
}

#[test]
fn versions_of_a_replaced_object_are_never_mixed() {
    const LENGTH: usize = (64 << 20) + (4 << 20);
    const FIRST: usize = 4096;
    let prefix = Prefix::new("replace");
    let old = noise(LENGTH, 1);
    let new = noise(LENGTH, 2);
    prefix.put("o", old.clone());
    let local = prefix.local();
    prefix.mount_at(&local, "/always", "0");
    let client = local.client();
    let reader = client.open("/always/o").unwrap();
    let unread = client.open("/always/o").unwrap();
    let mut first = vec![0; FIRST];
    reader.read_exact_at(&mut first, 0).unwrap();
    assert!(first == old[..FIRST]);

    prefix.put("o", new.clone());
    // The second block was not fetched, so a reader of the old version cannot finish.
    let (rest, status) = read_until_error(&reader, FIRST as u64, 1 << 20);
    assert!(rest == old[FIRST..FIRST + rest.len()], "a reader of the old version got bytes of the new one");
    assert_eq!(status, Some(Status::VersionChanged));
    // A handle that has not returned any bytes may switch to the new version.
    let (all, status) = read_until_error(&unread, 0, 1 << 20);
    assert_eq!(status, None);
    assert!(all == new, "an unread handle must return the complete new version");
    assert!(local.run(&["cat", "/always/o"]) == new, "the next open sees the new bytes");
}

/// Regression: `cat` used the length of the cached version and the bytes of the current one, and truncated the new
/// object to the old length.
#[test]
fn length_and_bytes_belong_to_one_version() {
    let prefix = Prefix::new("lengths");
    let old = noise(1000, 1);
    let new = noise(300_000, 2);
    prefix.put("o", old.clone());
    let local = prefix.local();
    prefix.mount_at(&local, "/never", "never");
    let client = local.client();
    let measured = client.open("/never/o").unwrap();
    assert_eq!(measured.len(), 1000);
    let unmeasured = client.open("/never/o").unwrap();
    prefix.put("o", new.clone());
    let refused = measured.read_at(&mut [0; 1000], 0).unwrap_err();
    assert_eq!(refused.status(), Status::VersionChanged, "the old length was already returned");
    let mut bytes = vec![0; 400_000];
    assert_eq!(unmeasured.read_at(&mut bytes, 0).unwrap(), new.len());
    assert!(bytes[..new.len()] == new && unmeasured.len() == new.len() as u64);
    // Each command starts with the old version, because the mount never checks cached metadata again.
    for (i, command) in [&["cat"][..], &["tail", "-c", "10"], &["head", "-c", "299999"]].into_iter().enumerate() {
        let newer = noise(310_000 + i, i as u64);
        let name = format!("n{i}");
        prefix.put(&name, old.clone());
        let path = format!("/never/{name}");
        assert!(local.json(&["stat", &path])["length"] == 1000);
        prefix.put(&name, newer.clone());
        let expected = match i {
            0 => &newer[..],
            1 => &newer[newer.len() - 10..],
            _ => &newer[..299_999],
        };
        assert!(local.run(&[command, &[&path]].concat()) == expected, "{command:?}");
    }
}

#[test]
fn stale_metadata_never_mixes_versions() {
    const LENGTH: usize = 3 << 20;
    let prefix = Prefix::new("believe");
    let old = noise(LENGTH, 1);
    let new = noise(LENGTH, 2);
    prefix.put("cached", old.clone());
    prefix.put("cold", old.clone());
    let local = prefix.local();
    prefix.mount_at(&local, "/never", "never");
    prefix.mount_at(&local, "/always", "0");
    local.run(&["load", "/never/cached"]);
    local.run(&["stat", "/never/cold"]);
    prefix.put("cached", new.clone());
    prefix.put("cold", new.clone());
    assert!(local.run(&["cat", "/always/cached"]) == new);
    assert!(local.run(&["cat", "/never/cached"]) == old, "the old version is completely in memory");
    // The old version is in the metadata cache, but a worker finds that it no longer exists. Then the bucket is checked
    // again.
    assert!(local.run(&["cat", "/never/cold"]) == new);
}

/// Keys that were given as options are changed by a command while the mount is in use. Keys that do not work are
/// rejected, and cached files stay cached.
#[test]
fn keys_can_be_changed_while_mounted() {
    const USAGE: i32 = 2;
    const NOT_FOUND: i32 = 3;
    const DENIED: i32 = 4;
    let prefix = Prefix::new("rotation");
    let folder = tempfile::tempdir().unwrap();
    let bytes = noise(3 << 20, 1);
    for name in ["a", "b"] {
        prefix.put(name, bytes.clone());
    }
    let gate = prefix.gate();
    let mut local = prefix.local_at(&gate.endpoint());
    assert!(local.run(&["cat", "/data/a"]) == bytes);
    gate.revoke_all();
    gate.accept(Credential::keys("another", "hidden-secret", None));
    // The response to a HEAD request has no body that would give more details.
    let said = local.fails(DENIED, &["cat", "/data/b"]);
    assert!(said.contains("denies access"), "{said}");

    let secret = folder.path().join("secret");
    put(&secret, b"hidden-secret\n");
    let secret = format!("aws_secret_access_key=@{}", secret.display());
    let set = ["mount", "set", "/data", "--option"];
    let said = local.fails(DENIED, &[&set[..], &["aws_secret_access_key=hidden-wrong"]].concat());
    assert!(said.contains("refused the keys") && !said.contains("hidden"), "{said}");
    assert!(local.fails(USAGE, &["mount", "set", "/data"]).contains("--option"));
    let said = local.fails(USAGE, &["mount", "set", "/data", "--unset", "aws_nothing"]);
    assert!(said.contains("has no option aws_nothing") && said.contains("aws_secret_access_key"), "{said}");
    let said = local.fails(USAGE, &[&set[..], &["aws_regoin=x"]].concat());
    assert!(said.contains("did you mean aws_region?"), "{said}");
    local.fails(NOT_FOUND, &["mount", "set", "/data/a", "--unset", "aws_region"]);
    assert!(gate.used().is_empty(), "rejected keys must not be used: {:?}", gate.used());

    let both = [&set[..], &["aws_access_key_id=another", "--option", &secret]].concat();
    assert_eq!(local.text(&both), format!("/data -> {}\n", prefix.uri()));
    let requests = local.requests("/data").0;
    assert!(local.run(&["cat", "/data/a"]) == bytes);
    assert_eq!(local.requests("/data").0, requests, "cached files must not be read again");
    let new = folder.path().join("new");
    put(&new, &noise(9 << 20, 2));
    for _ in 0..2 {
        assert!(local.run(&["cat", "/data/b"]) == bytes);
        local.run(&["cp", "--force", &format!("file:{}", new.display()), "/data/new"]);
        assert!(prefix.get("new").unwrap() == noise(9 << 20, 2));
        assert_eq!(gate.used(), ["another"]);
        // After a restart the log has the new keys. The old keys on the command line do not change an existing mount.
        local.terminate();
        local.restart();
    }
    local.run(&["mount", "set", "/data", "--unset", "aws_region"]);
    assert!(local.run(&["cat", "/data/b"]) == bytes);
}

/// Regression: a rename that the store refused with a possibly temporary error was retried for ever, even after
/// restarts. Meanwhile its names were locked, and the mount could not be removed.
#[test]
fn rename_that_keeps_failing_is_given_up() {
    let endpoint = servers::scripted(1000, |head| {
        let request = head.split(" HTTP/").next().unwrap_or_default();
        let (status, length, body) = match request {
            "HEAD /b/from" => (200, 7, ""),
            "GET /b/from" => (200, 7, "content"),
            copy if copy.starts_with("PUT ") => (501, 0, ""),
            list if list.starts_with("GET /b?") => {
                let list = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";
                (200, list.len(), list)
            }
            _ => (404, 0, ""),
        };
        let head = format!("HTTP/1.1 {status} x\r\nconnection: close\r\netag: \"v\"\r\ncontent-length: {length}");
        format!("{head}\r\n\r\n{body}").into_bytes()
    });
    let options = ["endpoint", "allow_http=true", "access_key_id=k", "secret_access_key=s"];
    let options = options.map(|option| match option {
        "endpoint" => format!("aws_endpoint={}", endpoint.as_ref().unwrap()),
        other => format!("aws_{other}"),
    });
    let local = Process::local(&[]);
    let mut mount = vec!["mount", "add", "/odd", "s3://b"];
    options.iter().for_each(|option| mount.extend(["--option", option]));
    local.run(&mount);
    let said = local.fails(1, &["mv", "/odd/from", "/odd/to"]);
    assert!(said.contains("renaming /odd/from") && said.contains("HTTP 501"), "{said}");
    let said = poll("the mount can be removed", || {
        let output = local.try_run(&["--timeout", "1s", "mount", "rm", "/odd"]);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() { Ok(said) } else { Err(said) }
    });
    assert!(said.is_empty(), "{said}");
    assert!(local.log().contains("gave up on an intent"), "{}", local.log());
}
