//! `citius masters backup`, `restore` and `recover`: a cluster goes on after the loss of most or all of its masters.

use crate::async_through::{wait_for_empty_journal, write, write_as};
use crate::bucket::Prefix;
use crate::http_api::Api;
use crate::sign_in::Provider;
use crate::support::{Process, citius, files_below, noise, poll, put};
use crate::users::Team;
use citius_client::{Config, Persistence, Status, WriteType};
use citius_testbed::servers::Ports;
use citius_understore::STAGING;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

fn text(path: impl AsRef<Path>) -> String {
    path.as_ref().display().to_string()
}

fn start_worker(masters: &str, token: &str) -> Process {
    let sizes = ["--data-listen=127.0.0.1:0", "--memory=256MiB", "--shards=1"];
    Process::start(&[&["worker", "--master", masters, "--token-file", token][..], &sizes].concat())
}

/// Mounts a folder in which nothing can be persisted, because a plain file occupies the name of its staging folder.
fn mount_refusing(master: &Process, dir: &Path, name: &str) {
    put(dir.join(name).join(STAGING), b"");
    master.run(&["mount", "add", &format!("/{name}"), &text(dir.join(name))]);
}

fn wait_for_warning(master: &Process, words: &str) {
    poll(words, || {
        let warnings = master.client().cluster().unwrap().warnings.concat();
        warnings.contains(words).then_some(()).ok_or(warnings)
    });
}

#[test]
fn one_surviving_master_continues_with_its_pending_files() {
    let dir = tempfile::tempdir().unwrap();
    let first = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let token = text(first.home.join("token"));
    let seed = first.endpoint();
    let join = |seed: &str| Process::start(&["master", "--listen=127.0.0.1:0", "--join", seed, "--token-file", &token]);
    let mut masters = [first, join(&seed), join(&seed)];
    let addresses = masters.each_ref().map(Process::endpoint);
    let _worker = start_worker(&addresses.join(","), &token);
    mount_refusing(&masters[0], dir.path(), "data");
    let bytes = noise(5 << 20, 1);
    write(&masters[0].client(), "/data/pending", &bytes);
    poll("all masters have it", || {
        let listed = masters[0].client().masters().unwrap();
        listed.iter().all(|master| master.lag_entries == Some(0)).then_some(()).ok_or(format!("{listed:?}"))
    });

    masters[1..].iter_mut().for_each(Process::kill);
    let refusal = masters[2].fails(1, &["masters", "recover"]);
    assert!(refusal.contains(&format!("still runs at {seed}")), "{refusal}");
    masters[0].kill();
    assert_eq!(masters[2].json(&["masters", "recover", "--dry-run"])["pending_files"], 1);
    let report = masters[2].text(&["masters", "recover"]);
    assert!(report.contains("1 pending file") && report.contains("may be missing"), "{report}");
    assert!(report.contains("owners, modes and ACLs"), "{report}");
    masters[2].restart();
    std::fs::remove_file(dir.path().join("data").join(STAGING)).unwrap();
    masters[2].run(&["persist", "/data"]);
    assert!(std::fs::read(dir.path().join("data/pending")).unwrap() == bytes);

    let returned = masters[1].try_run(&["master", "--listen=127.0.0.1:0", "--join", &addresses[2]]);
    let error = String::from_utf8_lossy(&returned.stderr);
    assert!(!returned.status.success() && error.contains("an empty home"), "{error}");
    let _newcomers = [join(&addresses[2]), join(&addresses[2])];
    assert_eq!(masters[2].json(&["masters", "verify"])["masters"], 3);
}

#[test]
fn a_restored_state_destroys_nothing_newer_and_retires_the_old_master() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::<2>::take().unwrap();
    let addresses = [0, 1].map(|index| format!("127.0.0.1:{}", ports[index]));
    let mut old = Process::start(&["master", "--listen", &addresses[0]]);
    let token = text(old.home.join("token"));
    let mut new = Process::start(&["master", "--listen", &addresses[1], "--token-file", &token]);
    new.kill();
    let worker = start_worker(&addresses.join(","), &token);
    let client = old.client();
    ["early", "late"].iter().for_each(|name| mount_refusing(&old, dir.path(), name));
    write(&client, "/early/file", b"persisted after the backup");
    old.run(&["ttl", "set", "/early/file", "1h", "--action", "delete"]);
    write_as(WriteType::MustCache, &client, "/early/in-memory", b"also persisted later").unwrap();
    let backup = text(dir.path().join("backup"));
    old.run(&["masters", "backup", &backup]);

    std::fs::remove_file(dir.path().join("early").join(STAGING)).unwrap();
    old.run(&["persist", "/early"]);
    wait_for_empty_journal(&worker);
    write(&client, "/late/file", b"unknown to the backup");
    assert!(new.fails(2, &["masters", "restore", &backup]).contains("holds the log of a master"));
    std::fs::remove_dir_all(new.home.join("raft")).unwrap();
    assert!(new.fails(1, &["masters", "restore", &backup]).contains("still runs"));
    old.kill();
    assert_eq!(new.json(&["masters", "restore", &backup])["removed_ttls"][0]["path"], "/early/file");
    new.restart();

    let wait_for_stored = |path, content| {
        poll("the file of the under-store shows", || {
            let info = new.json(&["stat", path]);
            (info["persisted"] == true).then_some(()).ok_or(info.to_string())
        });
        assert_eq!(new.text(&["cat", path]), content);
    };
    wait_for_stored("/early/file", "persisted after the backup");
    // This starts the lookup. The command fails if it sees that no worker has the file before the lookup has ended.
    new.try_run(&["persist", "/early/in-memory"]);
    wait_for_stored("/early/in-memory", "also persisted later");
    assert_eq!(new.text(&["--json", "ttl", "ls"]), "");
    wait_for_warning(&new, "(1 reported)");
    let rescued = dir.path().join("rescued");
    new.run(&["masters", "rescue", &text(worker.home.join("journal")), "--to", &text(&rescued)]);
    let contents: Vec<_> = files_below(&rescued).iter().map(|path| std::fs::read(path).unwrap()).collect();
    assert_eq!(contents, [b"unknown to the backup"]);
    new.run(&["masters", "finish-recovery"]);
    wait_for_empty_journal(&worker);

    old.restart();
    poll("its retirement", || old.log().contains("recovered without this master").then_some(()).ok_or(old.log()));
    old.kill();
    assert!(old.fails(1, &["master", "--listen=127.0.0.1:0"]).contains("recovered without this master"));
}

/// Regression: until the master had looked into the under-store, a reader was told that the file was lost, and to
/// delete it.
#[test]
fn a_restored_file_is_lost_only_if_its_under_store_lacks_it() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::<1>::take().unwrap();
    let address = format!("127.0.0.1:{}", ports[0]);
    let mut master = Process::start(&["master", "--listen", &address]);
    let worker = start_worker(&address, &text(master.home.join("token")));
    std::fs::create_dir_all(dir.path().join("data/d")).unwrap();
    mount_refusing(&master, dir.path(), "data");
    ["/data/d/kept", "/data/deleted"].iter().for_each(|path| write(&master.client(), path, b"text"));
    let backup = text(dir.path().join("backup"));
    master.run(&["masters", "backup", &backup]);
    let in_folder = |name: &str| dir.path().join("data").join(name);
    std::fs::remove_file(in_folder(STAGING)).unwrap();
    master.run(&["persist", "/data"]);
    master.run(&["rm", "/data/deleted"]);
    wait_for_empty_journal(&worker);
    master.kill();
    std::fs::remove_dir_all(master.home.join("raft")).unwrap();
    master.run(&["masters", "restore", &backup]);

    // A link to itself makes the lookup fail for as long as the test needs.
    std::fs::rename(in_folder("d"), in_folder("aside")).unwrap();
    std::os::unix::fs::symlink("d", in_folder("d")).unwrap();
    master.restart();
    let client = master.client();
    poll("the deleted file is lost", || {
        let persistence = client.stat("/data/deleted").unwrap().persistence;
        (persistence == Persistence::Lost).then_some(()).ok_or(format!("{persistence:?}"))
    });
    assert_eq!(client.open("/data/deleted").err().map(|error| error.status()), Some(Status::DataLost));
    poll("no worker has the other file", || {
        let said = String::from_utf8(master.try_run(&["cat", "--timeout=1s", "/data/d/kept"]).stderr).unwrap();
        said.contains("the master is looking for it").then_some(()).ok_or(said)
    });
    assert_eq!(client.stat("/data/d/kept").unwrap().persistence, Persistence::Pending);
    // Exit code 5 means "try again later", and 6 would mean "lost".
    master.fails(5, &["cat", "--timeout=1s", "/data/d/kept"]);
    std::fs::remove_file(in_folder("d")).unwrap();
    std::fs::rename(in_folder("aside"), in_folder("d")).unwrap();
    assert_eq!(master.text(&["cat", "/data/d/kept"]), "text");
}

/// After a disaster recovery, the master must wait before it changes a bucket. A delayed delete from the lost masters
/// could otherwise remove a file that it has just acknowledged.
#[test]
fn a_recovered_master_changes_no_bucket_while_former_requests_may_arrive() {
    let prefix = Prefix::new("recovered");
    let mut master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    prefix.mount_through(prefix.endpoint(), &master, "/long", &["--option=request_timeout=10m"]);
    master.kill();
    master.run(&["masters", "recover"]);
    master.restart();
    master.run(&["mkdir", "/in-a-folder"]);
    poll("the refusal", || {
        let refused = master.try_run(&["mkdir", "--timeout=1s", "/long/new"]);
        assert!(!refused.status.success());
        let error = String::from_utf8_lossy(&refused.stderr);
        error.contains("just recovered").then_some(()).ok_or(error.to_string())
    });
    master.run(&["mount", "set", "/long", "--option=request_timeout=10s"]);
    master.run(&["mkdir", "/long/new"]);
}

#[test]
fn a_restore_names_all_credentials_and_refuses_them_until_the_recovery_is_finished() {
    let (provider, dir) = (Provider::start(), tempfile::tempdir().unwrap());
    let mut team = Team::start(&[&provider.flag()]);
    let [kept, revoked] = ["ada", "bo"].map(|user| team.token(user));
    let revoked_id = revoked.id().unwrap().to_string();
    team.local.run(&["s3", "key", "add", "trino"]);
    let backup = text(dir.path().join("backup"));
    team.local.run(&["masters", "backup", &backup]);
    let revoke = |master: &Process| {
        master.run(&["token", "rm", &revoked_id]);
        master.run(&["user", "rm", "eve"]);
    };
    revoke(&team.local);
    team.local.kill();
    std::fs::remove_dir_all(team.local.home.join("raft")).unwrap();
    let report = team.local.text(&["masters", "restore", &backup]);
    for line in [&format!("  {revoked_id} of bo"), "  eve\n", "  trino\n"] {
        assert!(report.contains(line), "{report}");
    }
    team.local.restart();

    let master = &team.local;
    provider.trust(master);
    let signs_in = |user| provider.sign_in(&master.endpoint(), &provider.token(user, "citius", 3600)).is_ok();
    let connects = |token| team.connect(token, Config::default()).is_ok();
    let has_s3_key = || master.text(&["s3", "key", "ls"]).contains("trino");
    assert_eq!([connects(&kept), connects(&revoked), signs_in("ada"), signs_in("eve"), has_s3_key()], [false; 5]);
    Api::of(master).with_token(&revoked.to_hex()).expect(401, "GET /metrics", &serde_json::Value::Null);
    let new = master.client().issue_token("ada", "", None).unwrap();
    assert!(connects(&new));
    wait_for_warning(master, "from before are refused");

    revoke(master);
    master.run(&["masters", "finish-recovery"]);
    assert_eq!([connects(&kept), signs_in("ada"), has_s3_key()], [true; 3]);
    assert_eq!([connects(&revoked), signs_in("eve")], [false; 2]);
}

#[test]
fn a_backup_is_private_verified_and_can_lie_in_an_under_store() {
    let dir = tempfile::tempdir().unwrap();
    let prefix = Prefix::new("backups");
    let master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    // Make the state large enough that the backup is sent in more than one piece.
    let client = master.client();
    let deep = format!("/{:0240}", 0).repeat(14);
    let add_path = |number: usize| {
        std::fs::create_dir_all(master.home.join(format!("root{deep}/{number}"))).unwrap();
        let attributes = citius_client::Attributes { mode: Some(0o700), ..Default::default() };
        client.set_attributes(&format!("{deep}/{number}"), attributes).unwrap();
    };
    // Use several threads for speed, because concurrent changes share the syncs of the log.
    std::thread::scope(|scope| {
        for first in 0..20 {
            scope.spawn(move || (first..400).step_by(20).for_each(add_path));
        }
    });
    let backup = text(dir.path().join("backup"));
    master.fails(4, &["masters", "backup", &backup, "--token-file", &text(master.home.join("client-token"))]);
    assert!(master.fails(2, &["masters", "backup", &text(master.home.join("root/b"))]).contains("every client"));
    assert!(files_below(dir.path()).is_empty());
    let taken = master.json(&["masters", "backup", &backup]);
    assert!(taken["bytes"].as_u64().unwrap() > 1 << 20, "{taken}");
    assert_eq!(std::fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o600);

    let uri = format!("{}/state", prefix.uri());
    let options = prefix.options();
    let in_store = |command: &[&str]| {
        master.json(&[command, &[&uri], &options.iter().map(String::as_str).collect::<Vec<_>>()].concat())
    };
    assert_eq!(in_store(&["masters", "backup"])["last_index"], taken["last_index"]);
    assert_eq!(in_store(&["masters", "restore", "--dry-run"])["last_index"], taken["last_index"]);

    let mut bytes = std::fs::read(&backup).unwrap();
    bytes[100_000] ^= 1;
    put(&backup, &bytes);
    let home = dir.path().join("home");
    let refused = citius().args(["masters", "restore", &backup, "--home", &text(&home)]).output().unwrap();
    assert_eq!((refused.status.code(), home.exists()), (Some(6), false), "{refused:?}");
}
