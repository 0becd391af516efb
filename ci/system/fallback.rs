//! Workers answer opens, stats and listings while clients reach no master.

use crate::bucket::Prefix;
use crate::cluster::worker;
use crate::masters::{read, write};
use crate::outage::Proxy;
use crate::support::{Process, poll, put};
use citius_client::{Client, Config, Endpoint, Error, Status, Token, WriteType};
use std::time::Duration;

/// The time limit of calls that are expected to fail.
const SHORT_TIMEOUT: Duration = Duration::from_secs(4);
const NO_MASTER: &str = "no master answers, so workers serve only reads";

/// A master, a worker, and a bucket with the object `dir/old` at `/lake`.
struct Lake {
    prefix: Prefix,
    master: Process,
    worker: Process,
}

impl Lake {
    fn start(name: &str, flags: &[&str]) -> Self {
        let prefix = Prefix::new(name);
        prefix.put("dir/old", b"old".to_vec());
        let mut master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
        master.set_flag("--listen", &master.endpoint());
        let worker = worker(&master);
        prefix.mount_through(prefix.endpoint(), &master, "/lake", flags);
        Self { prefix, master, worker }
    }

    fn token(&self) -> Token {
        Endpoint::token_from_file(&self.master.home.join("token")).unwrap()
    }

    fn connect(&self, token: Token, timeout: Duration) -> Result<Client, Error> {
        Client::connect(Endpoint::new(self.worker.endpoint(), token), Config { timeout, ..Config::default() })
    }

    fn impatient_client(&self) -> Client {
        poll("a connection", || self.connect(self.token(), SHORT_TIMEOUT).map_err(|error| error.to_string()))
    }
}

fn names(client: &Client, path: &str) -> Vec<String> {
    client.list(path).unwrap().map(|entry| entry.unwrap().path).collect()
}

#[track_caller]
fn assert_waits_for_a_master<T: std::fmt::Debug>(result: Result<T, Error>) {
    let error = result.unwrap_err();
    assert!(error.is_absence(), "{error}");
}

#[test]
fn reads_go_on_while_the_master_is_dead_or_paused_and_see_the_bucket_as_it_is() {
    let mut lake = Lake::start("fallback-reads", &["--read-only"]);
    let client = lake.master.client();
    assert_eq!(read(&client, "/lake/dir/old"), b"old");
    assert_eq!(client.stat("/lake/dir/new").unwrap_err().status(), Status::NotFound);

    lake.master.signal("STOP");
    lake.prefix.put("dir/new", b"new".to_vec());
    lake.prefix.put("dir/old", b"replaced".to_vec());
    // Until its lease has ended, the client may answer from its own cache.
    poll("the new object shows", || client.stat("/lake/dir/new").map_err(|error| error.to_string()));
    assert_eq!(read(&client, "/lake/dir/old"), b"replaced");
    lake.master.signal("CONT");
    client.mkdir("/elsewhere", false).unwrap();
    crate::identity::assert_degraded(&lake.master, "answered their reads in fallback", "citius_fallback_recent");

    lake.master.kill();
    lake.prefix.delete("dir/new");
    poll("the delete shows", || client.stat("/lake/dir/new").map_or(Ok(()), |_| Err("it is there".to_owned())));
    assert_eq!(client.stat("/lake/dir/new").unwrap_err().status(), Status::NotFound);
    assert_eq!(names(&client, "/lake/dir"), ["old"]);

    let newcomer = lake.impatient_client();
    assert_eq!(
        newcomer.mounts().unwrap()[1].sync_interval_ms,
        citius_client::AUTOMATIC_SYNC_INTERVAL_MS,
        "the configured interval"
    );
    assert_waits_for_a_master(newcomer.stat("/elsewhere"));
    assert_waits_for_a_master(newcomer.list("/").unwrap().next().unwrap());
    let refusal = newcomer.mkdir("/more", false).unwrap_err();
    assert!(refusal.message().contains(NO_MASTER), "{refusal}");
    assert_eq!(lake.master.run(&["cat", "/lake/dir/old"]), b"replaced");

    lake.master.restart();
    client.mkdir("/more", false).unwrap();
    assert_eq!(names(&client, "/"), ["elsewhere", "lake", "more"]);
}

#[test]
fn a_listing_of_several_pages_is_complete() {
    let mut lake = Lake::start("fallback-pages", &["--read-only"]);
    let expected = Vec::from_iter((0..2000).map(|i| format!("{i:04}")));
    lake.prefix.put_all(expected.iter().map(|name| (format!("many/{name}"), Vec::new())));
    let client = lake.master.client();
    lake.master.kill();
    assert_eq!(names(&client, "/lake/many"), expected);
}

#[test]
fn a_client_with_a_wrong_address_is_told_so_although_a_worker_is_near() {
    let lake = Lake::start("fallback-typo", &["--read-only"]);
    poll("a refusal", || {
        let endpoint = Endpoint::new("127.0.0.1:1".to_owned(), lake.token());
        match Client::connect(endpoint, Config::default()) {
            Err(error) if error.message().contains("cannot connect to 127.0.0.1:1") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

#[test]
fn a_client_that_is_cut_off_sees_what_others_write() {
    let lake = Lake::start("fallback-cut", &["--option=fallback=true", "--sync-interval=never"]);
    let mut proxy = Proxy::start(&format!("http://{}", lake.master.endpoint()));
    let cut_off = Client::connect(Endpoint::new(proxy.address().to_string(), lake.token()), Config::default()).unwrap();
    assert_eq!(read(&cut_off, "/lake/dir/old"), b"old");
    proxy.close();
    let writer = lake.master.client();
    for (name, write_type) in [("a", WriteType::CacheThrough), ("b", WriteType::AsyncThrough)] {
        let path = format!("/lake/dir/{name}");
        assert_eq!(cut_off.stat(&path).unwrap_err().status(), Status::NotFound);
        write(&writer, &path, name.as_bytes(), write_type).unwrap();
        assert_eq!(read(&cut_off, &path), name.as_bytes());
    }
    writer.delete("/lake/dir/old", false).unwrap();
    assert_eq!(names(&cut_off, "/lake/dir"), ["a", "b"]);
}

#[test]
fn the_store_of_a_mount_with_fallback_has_every_closed_file() {
    let lake = Lake::start("fallback-writes", &[]);
    let client = lake.master.client();
    write(&client, "/lake/memory", b"only here", WriteType::MustCache).unwrap();
    let refusal = lake.master.fails(1, &["mount", "set", "/lake", "--option=fallback=true"]);
    assert!(refusal.contains("cannot give /lake fallback") && refusal.contains("citius persist"), "{refusal}");
    lake.master.run(&["persist", "/lake"]);
    lake.master.run(&["mount", "set", "/lake", "--option=fallback=true"]);

    let refusal = write(&client, "/lake/refused", b"", WriteType::MustCache).unwrap_err();
    assert!(refusal.message().contains("mount with fallback"), "{refusal}");
    assert!(!client.mounts().unwrap()[1].holds_back);
    // The flusher would hold this name back.
    write(&client, "/lake/x.tmp", b"stored", WriteType::AsyncThrough).unwrap();
    assert_eq!(lake.prefix.get("x.tmp").unwrap(), b"stored");
    assert!(lake.master.fails(2, &["mount", "set", "/lake", "--option=fallback=soon"]).contains("true, false or a"));
}

#[test]
fn writable_mounts_and_clusters_with_users_have_no_fallback_by_default() {
    for (name, flags, has_user) in [("fallback-writable", &[][..], false), ("fallback-users", &["--read-only"], true)] {
        let mut lake = Lake::start(name, flags);
        let client = lake.impatient_client();
        if has_user {
            lake.master.run(&["user", "add", "ada"]);
        }
        lake.master.kill();
        assert_waits_for_a_master(client.stat("/lake/dir/old"));
        assert_waits_for_a_master(lake.connect(lake.token(), SHORT_TIMEOUT));
    }
}

#[test]
fn rights_hold_in_fallback_also_above_the_mount() {
    let mut lake = Lake::start("fallback-rights", &["--option=fallback=true"]);
    lake.prefix.put("secret", b"secret".to_vec());
    for line in ["user add ada", "user add eve", "mkdir /team", "chown ada /team /lake/secret"] {
        lake.master.run(&Vec::from_iter(line.split(' ')));
    }
    let inner_flags = ["--read-only", "--option=fallback=true"];
    let inner = Prefix::new("fallback-rights-inner");
    inner.put("dir/old", b"old".to_vec());
    inner.mount_through(inner.endpoint(), &lake.master, "/team/inner", &inner_flags);
    let administrator = lake.master.client();
    let token = |user| administrator.issue_token(user, "", None).unwrap();
    let tokens = [token("ada"), token("eve"), token("ada")];
    let revoked_id = tokens[2].id().unwrap();
    let [ada, eve, revoked] = tokens.map(|token| lake.connect(token, SHORT_TIMEOUT).unwrap());
    lake.master.run(&["chmod", "600", "/lake/secret"]);
    lake.master.run(&["chmod", "700", "/team"]);
    administrator.revoke_token(revoked_id).unwrap();
    lake.master.kill();

    let read = |client: &Client, path: &str| {
        poll("an answer", || match client.open(path) {
            Err(error) if error.is_absence() => Err(error.to_string()),
            answer => Ok(answer.map(drop).map_err(|error| error.status())),
        })
    };
    for private in ["/lake/secret", "/team/inner/dir/old"] {
        assert_eq!([read(&ada, private), read(&eve, private)], [Ok(()), Err(Status::PermissionDenied)], "{private}");
    }
    assert_eq!(read(&eve, "/lake/dir/old"), Ok(()));
    assert_waits_for_a_master(revoked.open("/lake/dir/old"));
}

#[test]
fn a_folder_has_fallback_too() {
    let mut lake = Lake::start("fallback-folder", &[]);
    let folder = tempfile::tempdir().unwrap();
    put(folder.path().join("file"), b"content");
    lake.master.run(&["mount", "add", "/folder", &folder.path().display().to_string(), "--option=fallback=true"]);
    let client = lake.master.client();
    // A write waits until the worker has proven that it sees the master's folder.
    write(&client, "/folder/written", b"written", WriteType::CacheThrough).unwrap();
    lake.master.kill();
    assert_eq!(names(&client, "/folder"), ["file", "written"]);
    assert_eq!(read(&client, "/folder/file"), b"content");
}
