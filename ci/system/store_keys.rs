//! The keys of stores are encrypted in homes and backups, and every master can decrypt them, or says that it cannot.

use crate::async_through::{assert_reads, options, write, write_as};
use crate::bucket::Prefix;
use crate::cluster::worker_with;
use crate::support::{Process, files_below, poll, put};
use citius_client::{Persistence, WriteType};
use citius_testbed::servers::{AuthProxy, Credential, Ports};
use std::path::{Path, PathBuf};

const SECRET: &str = "the-secret-of-the-mount";
const KEY_ID_OPTION: &str = "--option=aws_access_key_id=MOUNT";
const SECRET_OPTION: &str = "--option=aws_secret_access_key=the-secret-of-the-mount";
/// Keys that the servers find in their environment, and that the bucket accepts too.
const HOST_KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "HOST"), ("AWS_SECRET_ACCESS_KEY", "the-secret-of-the-host")];

/// A bucket with the object `old`, behind a proxy that tells which keys were used.
struct Lake {
    prefix: Prefix,
    gate: AuthProxy,
}

impl Lake {
    fn new(name: &str) -> Self {
        let prefix = Prefix::new(name);
        prefix.put("old", b"old".to_vec());
        let lake = Self { gate: prefix.gate(), prefix };
        lake.accept_keys();
        lake
    }

    fn accept_keys(&self) {
        self.gate.accept(Credential::keys("MOUNT", SECRET, None));
        self.gate.accept(Credential::keys(HOST_KEYS[0].1, HOST_KEYS[1].1, None));
    }

    /// Passes `start`, followed by the URI and the options, to `run`.
    fn with_mount<T>(&self, start: &[&str], run: impl FnOnce(&[&str]) -> T) -> T {
        let (uri, endpoint) = (self.prefix.uri(), format!("--option=aws_endpoint={}", self.gate.endpoint()));
        let others = ["--option=aws_allow_http=true", "--option=aws_region=us-east-1", "--option=request_timeout=10s"];
        run(&[start, &[&uri, &endpoint, KEY_ID_OPTION, SECRET_OPTION], &others].concat())
    }

    fn mount(&self, master: &Process, path: &str) {
        self.with_mount(&["mount", "add", path], |arguments| master.run(arguments));
    }
}

/// The files at or below `place` that contain `text`.
fn files_with(text: &str, place: &Path) -> Vec<PathBuf> {
    let has_text = |file: &PathBuf| {
        std::fs::read(file).is_ok_and(|bytes| bytes.windows(text.len()).any(|window| window == text.as_bytes()))
    };
    files_below(place).into_iter().chain([place.to_owned()]).filter(has_text).collect()
}

fn s3_secrets(master: &Process) -> Vec<String> {
    let keys = citius_client::wait(master.client().as_async().access_keys()).unwrap().unwrap();
    keys.iter().map(|key| key.secret.expose().to_owned()).collect()
}

/// A master that has joined never got the file `store-key` from anybody, and the new token does not open the log's copy.
#[test]
fn a_master_that_has_joined_goes_on_alone_with_a_new_token_and_a_pending_file() {
    let (lake, dir, ports) = (Lake::new("joined-keys"), tempfile::tempdir().unwrap(), Ports::<2>::take().unwrap());
    let [token, backup] = ["token", "backup"].map(|name| dir.path().join(name).display().to_string());
    let addresses = [0, 1].map(|number| format!("127.0.0.1:{}", ports[number]));
    put(&token, "1a".repeat(32).as_bytes());
    let start = ["master", "--listen", &addresses[0], "--token-file", &token, "--root"];
    let mut first = lake.with_mount(&start, Process::start);
    let mut second =
        Process::start(&["master", "--listen", &addresses[1], "--token-file", &token, "--join", &addresses[0]]);
    let mut worker = worker_with(&first, None, &["--stop-timeout=0"]);
    lake.mount(&first, "/lake");
    first.run(&["mount", "set", "/lake", "--option=max_concurrency=8"]);
    first.run(&["s3", "key", "add", "trino"]);
    let s3_secret = s3_secrets(&first).remove(0);
    let client = first.client();
    let mut file = client.create("/lake/pending", options(WriteType::AsyncThrough)).unwrap();
    file.append(b"pending").unwrap();
    lake.gate.revoke_all();
    file.close().unwrap();
    first.run(&["masters", "backup", &backup]);
    for place in [&first.home, &second.home, &worker.home, Path::new(&backup)] {
        let found = [SECRET, &s3_secret].map(|secret| files_with(secret, place)).concat();
        assert!(found.is_empty(), "{found:?}");
    }

    assert_eq!(worker.terminate(), Some(0));
    second.kill();
    first.kill();
    put(&token, "2b".repeat(32).as_bytes());
    assert_eq!(second.json(&["masters", "recover"])["pending_files"], 1);
    lake.accept_keys();
    let alone = Process::start_at(second.home.clone(), &["master", "--listen", &addresses[1], "--token-file", &token]);
    worker.set_flag("--master", &addresses[1]);
    worker.set_flag("--token-file", &token);
    worker.restart();
    alone.run(&["persist", "/lake"]);
    assert_eq!(lake.prefix.get("pending").unwrap(), b"pending");
    assert_eq!(alone.text(&["cat", "/old"]), "old");
    alone.run(&["masters", "finish-recovery"]);
    assert_eq!(s3_secrets(&alone), [s3_secret]);
    let newcomer = Process::start(&["master", "--listen=127.0.0.1:0", "--token-file", &token, "--join", &addresses[1]]);
    let key_of = |master: &Process| std::fs::read_to_string(master.home.join("store-key")).unwrap();
    assert_eq!(key_of(&newcomer), key_of(&first));
}

#[test]
fn a_restore_without_the_key_asks_for_mount_set_drops_nothing_and_uses_no_other_keys() {
    let (lake, dir, ports) = (Lake::new("lost-key"), tempfile::tempdir().unwrap(), Ports::<1>::take().unwrap());
    let address = format!("127.0.0.1:{}", ports[0]);
    let mut master = Process::start_in(&HOST_KEYS, &["master", "--listen", &address]);
    let token = master.home.join("token").display().to_string();
    let sizes = ["--data-listen=127.0.0.1:0", "--memory=256MiB", "--shards=1"];
    let _worker = Process::start_in(
        &HOST_KEYS,
        &[&["worker", "--master", &address, "--token-file", &token][..], &sizes].concat(),
    );
    ["/lake", "/other"].iter().for_each(|path| lake.mount(&master, path));
    master.run(&["mount", "set", "/other", "--read-only"]);
    master.run(&["mount", "set", "/lake", "--option=attributes=masters"]);
    master.run(&["chmod", "604", "/lake/old"]);
    master.run(&["s3", "key", "add", "trino"]);
    write_as(WriteType::MustCache, &master.client(), "/lake/pending", b"pending").unwrap();
    let (backup, key_file) = (dir.path().join("backup").display().to_string(), master.home.join("store-key"));
    master.run(&["masters", "backup", &backup]);
    master.kill();
    std::fs::remove_dir_all(master.home.join("raft")).unwrap();
    std::fs::rename(&key_file, dir.path().join("key")).unwrap();
    assert_eq!(
        master.json(&["masters", "restore", &backup])["encrypted_mounts"],
        serde_json::json!(["/lake", "/other"])
    );
    master.restart();
    master.run(&["masters", "finish-recovery"]);

    let asks_for = |arguments: &[&str], names: &str| {
        let output = master.try_run(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("`citius mount set`") && error.contains(names), "{error}");
    };
    asks_for(&["cat", "/lake/old"], "options: aws_access_key_id, aws_secret_access_key");
    asks_for(&["mount", "set", "/lake", KEY_ID_OPTION], "options: aws_secret_access_key");
    assert!(!master.try_run(&["persist", "--timeout=3s", "/lake"]).status.success());
    assert!(master.client().cluster().unwrap().warnings.concat().contains("cannot be decrypted"));
    assert_eq!(s3_secrets(&master), [""; 0]);
    let client =
        master.client_with(citius_client::Config { timeout: std::time::Duration::from_secs(4), ..Default::default() });
    master.signal("STOP");
    assert!(client.stat("/other/old").is_err(), "the standby has no key either");
    master.signal("CONT");

    master.run(&["mount", "set", "/lake", KEY_ID_OPTION, SECRET_OPTION]);
    assert_reads(&master, "/lake/pending", b"pending");
    master.run(&["persist", "/lake"]);
    assert_eq!(master.client().stat("/lake/pending").unwrap().persistence, Persistence::Persisted);
    assert_eq!(lake.prefix.get("pending").unwrap(), b"pending");
    assert!(master.text(&["ls", "-l", "/lake/old"]).contains("-rw----r--"));

    // The old file turns up, and takes the place of the one that the master has made meanwhile.
    master.kill();
    std::fs::rename(dir.path().join("key"), &key_file).unwrap();
    master.restart();
    for path in ["/other/old", "/lake/old"] {
        let read =
            poll("the worker has the keys", || master.client().read_file(path).map_err(|error| error.to_string()));
        assert_eq!(read, b"old");
    }
    assert_eq!(s3_secrets(&master).len(), 1);
    assert_eq!(lake.gate.used(), ["MOUNT"]);
}

/// `ci/test upgrade` names the previous release in `CITIUS_PREVIOUS_BIN`. Otherwise this is a rolling restart.
#[test]
fn an_upgrade_takes_clear_keys_out_of_all_homes() {
    let (lake, previous) = (Lake::new("upgraded-keys"), std::env::var("CITIUS_PREVIOUS_BIN").ok());
    let start = |flags: &[&str]| {
        Process::start_program(previous.as_deref(), &[&["master", "--listen=127.0.0.1:0"], flags].concat())
    };
    let first = start(&[]);
    let (seed, token) = (first.endpoint(), first.home.join("token").display().to_string());
    let join = || start(&["--join", &seed, "--token-file", &token]);
    let mut masters = [first, join(), join()];
    let _worker = worker_with(&masters[0], previous.as_deref(), &[]);
    lake.mount(&masters[0], "/removed");
    masters[0].run(&["mount", "rm", "/removed"]);
    masters[0].run(&["s3", "key", "add", "trino"]);
    let s3_secret = s3_secrets(&masters[0]).remove(0);
    for (number, master) in masters.iter_mut().enumerate() {
        assert_eq!(master.terminate(), Some(0));
        master.program = None;
        master.restart();
        lake.mount(master, &format!("/{number}"));
    }
    poll("no home has a clear key", || {
        let in_home = |master: &Process| [SECRET, &s3_secret].map(|secret| files_with(secret, &master.home)).concat();
        let found = Vec::from_iter(masters.iter().flat_map(in_home));
        found.is_empty().then_some(()).ok_or(format!("{found:?}"))
    });
    masters[0].run(&["masters", "verify"]);
    masters.iter_mut().for_each(Process::kill);
    std::thread::scope(|scope| masters.iter_mut().for_each(|master| drop(scope.spawn(|| master.restart()))));
    write(&masters[0].client(), "/0/new", b"new");
    masters[0].run(&["persist", "/0"]);
    assert_eq!(masters[0].text(&["cat", "/2/new"]), "new");
    assert_eq!(s3_secrets(&masters[0]), [s3_secret]);
}
