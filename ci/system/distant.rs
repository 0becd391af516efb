//! Counts the S3 requests that everyday operations send to a bucket with 20 ms of latency.

use crate::bucket::Prefix;
use crate::support::{Process, noise, poll};
use citius_client::{Client, Config, Consistency, CreateOptions, Error, Local, Status, WriteType};
use citius_understore::ATTRIBUTES_TREE;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const DISTANCE: Duration = Duration::from_millis(20);

/// A bucket at `/data`, behind a proxy that delays and reports each request.
pub(crate) struct Distant {
    pub(crate) local: Process,
    pub(crate) prefix: Prefix,
    lines: Receiver<String>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Requests {
    pub(crate) lists: usize,
    pub(crate) heads: usize,
    pub(crate) gets: usize,
    pub(crate) puts: usize,
}

impl Distant {
    /// Starts a cluster on a bucket whose directory `d` has `files` files of `length` bytes.
    pub(crate) fn new(name: &str, (files, length): (usize, usize), flags: &[&str]) -> Self {
        Self::on(Prefix::new(name), (files, length), flags)
    }

    fn on(prefix: Prefix, (files, length): (usize, usize), flags: &[&str]) -> Self {
        let local = Process::start(&["local", "--listen=127.0.0.1:0", "--memory=512MiB", "--shards=2"]);
        prefix.put_all((0..files).map(|number| (format!("d/{number:03}"), noise(length, number as u64))));
        let (sender, lines) = channel();
        let endpoint = proxy(prefix.endpoint(), move |line| {
            // Ignore requests for the hidden objects that store file attributes. They are listed periodically and written
            // in the background; ffi/mount/tests counts them.
            if line.ends_with(" HTTP/1.1") && !line.contains(ATTRIBUTES_TREE) && sender.send(line.to_owned()).is_ok() {
                std::thread::sleep(DISTANCE);
            }
        });
        prefix.mount_through(&endpoint, &local, "/data", flags);
        Self { local, prefix, lines }
    }

    /// Counts the requests for the directory `d` since the last call. This leaves out the workers' checks of their
    /// access to the mount.
    pub(crate) fn requests(&self) -> Requests {
        let mut requests = Requests::default();
        for line in self.lines.try_iter().filter(|line| line.replace("%2F", "/").replace(' ', "/").contains("/d/")) {
            *match &line[..3] {
                "GET" if line.contains("list-type") => &mut requests.lists,
                "GET" => &mut requests.gets,
                "PUT" => &mut requests.puts,
                _ => &mut requests.heads,
            } += 1;
        }
        requests
    }

    /// Runs `action`, and returns the number of S3 requests sent meanwhile. Requests that list or begin multipart
    /// uploads are not counted.
    pub(crate) fn count(&self, action: impl FnOnce()) -> usize {
        self.requests();
        action();
        self.lines.try_iter().inspect(|line| println!("{line}")).filter(|line| !line.contains("uploads")).count()
    }

    /// Disables object ACLs, as they are in every new bucket at Amazon.
    fn disable_acls(&self) {
        let rule = "<OwnershipControls><Rule><ObjectOwnership>BucketOwnerEnforced</ObjectOwnership></Rule></OwnershipControls>";
        self.prefix.configure("ownershipControls", rule);
    }

    pub(crate) fn total(&self, name: &str) -> u64 {
        self.local.json(&["cluster"])["totals"][name].as_u64().unwrap()
    }

    pub(crate) fn wait_for_total(&self, name: &str, is_reached: impl Fn(u64) -> bool) {
        poll(name, || {
            Some(self.total(name)).filter(|total| !is_reached(*total)).map_or(Ok(()), |total| Err(total.to_string()))
        });
    }
}

pub(crate) fn relay(from: &TcpStream, to: &TcpStream, on_first_line: impl Fn(&str) + Send + 'static) {
    let mut from = from.try_clone().unwrap();
    let mut to = to.try_clone().unwrap();
    let mut buffer = vec![0; 1 << 18];
    to.set_nodelay(true).unwrap();
    std::thread::spawn(move || {
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            on_first_line(String::from_utf8_lossy(&buffer[..count.min(1000)]).lines().next().unwrap_or_default());
            to.write_all(&buffer[..count])?;
        }
        to.shutdown(Shutdown::Write)
    });
}

/// Starts a proxy in front of `store`, and returns its endpoint. Each piece of a request waits until `on_first_line` returns.
pub(crate) fn proxy(store: &str, on_first_line: impl Fn(&str) + Clone + Send + 'static) -> String {
    let (listener, store) = (TcpListener::bind("127.0.0.1:0").unwrap(), store.replace("http://", ""));
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let store = TcpStream::connect(&store).unwrap();
            relay(&store, &client, |_| {});
            relay(&client, &store, on_first_line.clone());
        }
    });
    endpoint
}

pub(crate) fn read(client: &Client, number: usize) {
    read_at(client, &format!("/data/d/{number:03}"), number);
}

pub(crate) fn read_at(client: &Client, path: &str, number: usize) {
    let file = client.open(path).unwrap();
    let mut content = vec![0; file.len() as usize];
    file.read_exact_at(&mut content, 0).unwrap();
    assert!(content == noise(content.len(), number as u64));
}

pub(crate) fn write(client: &Client, name: &str, write_type: WriteType) -> Result<(), Error> {
    let options = CreateOptions { write_type, overwrite: true, ..CreateOptions::default() };
    let mut writer = client.create(&format!("/data/d/{name}"), options)?;
    writer.append(b"ours")?;
    writer.close().map(drop)
}

pub(crate) const HOUR: &str = "--sync-interval=1h";

#[test]
fn a_second_walk_and_missing_names_cost_no_request_and_show_own_changes() {
    let bucket = Distant::new("far-walk", (3, 10), &[HOUR]);
    let walk = || bucket.local.text(&["find", "/data"]);
    assert!(bucket.count(|| drop(walk())) > 0);
    write(&bucket.local.client(), "ours", WriteType::CacheThrough).unwrap();
    bucket.prefix.put("d/theirs", vec![1]);
    bucket.requests();
    assert!(walk().contains("/d/ours") && !walk().contains("theirs"));
    assert_eq!(bucket.local.client().stat("/data/d/missing").unwrap_err().status(), Status::NotFound);
    assert_eq!(bucket.requests(), Requests::default());
    let saved = bucket.total("saved_requests");
    walk();
    assert_eq!(bucket.total("saved_requests"), saved, "the lookups of a command do not count as saved");
    bucket.prefix.put("d/new/file", vec![1]);
    bucket.local.run(&["load", "/data/d/new"]);
    assert!(bucket.local.text(&["ls", "/data/d"]).contains("theirs") && walk().contains("theirs"));
    bucket.local.run(&["mv", "/data/d/ours", "/data/d/moved"]);
    assert!(walk().contains("/d/moved") && !walk().contains("/d/ours"));
}

pub(crate) fn asking_the_store(immutable: &str) -> Config {
    let consistency = Consistency { asks_store: true, immutable: immutable.parse().unwrap() };
    Config { consistency, ..Config::default() }
}

/// A job on a shared table must see a commit that another program has made a moment ago.
#[test]
fn a_client_that_asks_the_store_sees_and_replaces_foreign_changes_at_once() {
    let bucket = Distant::new("far-asking", (3, 10), &[HOUR]);
    let (cached, asking) = (bucket.local.client(), bucket.local.client_with(asking_the_store("")));
    let names = |client: &Client| client.list("/data/d").unwrap().map(|entry| entry.unwrap().path).collect::<Vec<_>>();
    for client in [&asking, &cached] {
        assert_eq!(names(client), ["000", "001", "002"]);
        (0..3).for_each(|number| read(client, number));
        assert_eq!(client.stat("/data/d/003").unwrap_err().status(), Status::NotFound);
    }
    // Calls for several names are a scan, whose answers may be a second old. A pause ends it.
    let end_scan = || std::thread::sleep(std::time::Duration::from_secs(1));
    end_scan();
    bucket.prefix.put("d/000", vec![1]);
    bucket.prefix.delete("d/001");
    bucket.prefix.put_all(["d/003", "d/004"].map(|name| (name.to_owned(), vec![1])));
    assert_eq!(cached.stat("/data/d/000").unwrap().length, 10);
    assert_eq!(asking.open("/data/d/000").unwrap().len(), 1);
    assert_eq!(asking.open("/data/d/001").unwrap_err().status(), Status::NotFound);
    assert_eq!(asking.stat("/data/d/003").unwrap().length, 1);
    assert_eq!(asking.create("/data/d/004", CreateOptions::default()).unwrap_err().status(), Status::AlreadyExists);
    bucket.prefix.put("d/005", vec![1]);
    write(&asking, "005", WriteType::CacheThrough).unwrap();
    assert_eq!(bucket.prefix.get("d/005").unwrap(), b"ours");
    bucket.prefix.put("d/006", vec![1]);
    assert_eq!(names(&asking), ["000", "002", "003", "004", "005", "006"]);
    bucket.requests();
    read(&asking, 2);
    assert_eq!(bucket.requests(), Requests { heads: 1, ..Requests::default() });
}

#[test]
fn fetching_ahead_costs_a_client_that_asks_the_store_no_second_stat() {
    let bucket = Distant::new("far-asking-ahead", (40, 10), &[HOUR]);
    let client = bucket.local.client_with(asking_the_store(""));
    (0..40).for_each(|number| read(&client, number));
    let Requests { lists, heads, gets, .. } = bucket.requests();
    assert!(gets == 40 && lists + heads <= 44, "{lists} listings, {heads} stats, {gets} reads");
}

#[test]
fn cached_files_that_a_job_or_a_mount_declares_immutable_cost_no_request() {
    let by_mount = ["--sync-interval=0", "--option=immutable=*1,*2"];
    for (name, flags, config) in [
        ("far-immutable-job", &["--sync-interval=1ms"][..], asking_the_store("*1,*2")),
        ("far-immutable-job-uncached", &["--sync-interval=0"], asking_the_store("*1,*2")),
        ("far-immutable-mount", &by_mount, Config::default()),
    ] {
        let bucket = Distant::new(name, (2, 10), &[flags, &["--option=prefetch=false"]].concat());
        let client = bucket.local.client_with(config);
        assert_eq!(client.stat("/data/d/002").unwrap_err().status(), Status::NotFound);
        bucket.prefix.put("d/002", noise(10, 2));
        (0..3).for_each(|number| read(&client, number));
        bucket.requests();
        (0..3).for_each(|number| read(&client, number));
        client.stat("/data/d/001").unwrap();
        assert_eq!(bucket.requests(), Requests { heads: 1, ..Requests::default() }, "{name}");
        // Such a file is still replaced through Citius, and a listing shows when another program has deleted it.
        write(&client, "001", WriteType::CacheThrough).unwrap();
        assert_eq!(client.open("/data/d/001").unwrap().len(), 4);
        bucket.prefix.delete("d/002");
        assert_eq!(client.list("/data/d").unwrap().count(), 2);
        assert_eq!(client.stat("/data/d/002").unwrap_err().status(), Status::NotFound);
    }
}

#[test]
fn a_mount_in_use_gets_another_sync_interval_and_becomes_read_only() {
    let bucket = Distant::new("far-mount-set", (1, 10), &[HOUR]);
    let client = bucket.local.client();
    read(&client, 0);
    bucket.local.run(&["mount", "set", "/data", "--sync-interval=0"]);
    read(&client, 0);
    bucket.prefix.put("d/000", vec![1]);
    assert_eq!(client.stat("/data/d/000").unwrap().length, 1);
    write(&client, "kept", WriteType::MustCache).unwrap();
    assert!(bucket.local.fails(1, &["mount", "set", "/data", "--read-only"]).contains("citius persist /data"));
    bucket.local.run(&["persist", "/data"]);
    bucket.local.run(&["mount", "set", "/data", "--read-only"]);
    assert_eq!(write(&client, "new", WriteType::CacheThrough).unwrap_err().status(), Status::ReadOnly);
    bucket.local.run(&["mount", "set", "/data", "--read-only=false"]);
    write(&client, "new", WriteType::CacheThrough).unwrap();
    assert!(["d/kept", "d/new"].iter().all(|name| bucket.prefix.get(name).unwrap() == b"ours"));
}

/// Each worker used to list each pinned directory every minute, past the master's cache.
#[test]
fn pins_cost_one_recursive_listing_for_all_workers() {
    let bucket = Distant::new("far-pins", (0, 0), &["--sync-interval=never", "--read-only"]);
    bucket.prefix.put_all((0..30).map(|number| (format!("d/{number:03}/part/f"), vec![1])));
    let client = bucket.local.client();
    let pinned_bytes = || client.cluster().unwrap().workers[0].counters.memory_pinned_bytes;
    // Only a worker's round loads the files, because `Client::pin` does not.
    let listings_of_a_round = || {
        client.pin("/data/d").unwrap();
        poll("a file is pinned", || if pinned_bytes() > 0 { Ok(()) } else { Err("none yet".to_owned()) });
        bucket.requests().lists
    };
    let first = listings_of_a_round();
    assert!((1..=4).contains(&first), "{first} listings for 61 directories");
    client.unpin("/data/d").unwrap();
    poll("the pin has ended", || {
        bucket.local.run(&["free", "/data/d"]);
        let du = bucket.local.json(&["du", "--cached", "/data/d"]);
        if du["cached_bytes"] == 0 && pinned_bytes() == 0 { Ok(()) } else { Err(du.to_string()) }
    });
    bucket.requests();
    assert_eq!(listings_of_a_round(), 1, "the call that pins checks that the path exists, and the round asks nothing");
}

#[test]
fn a_directory_in_use_is_revalidated_without_its_reader() {
    let bucket = Distant::new("far-revalidation", (20, 10), &["--sync-interval=4s"]);
    let client = bucket.local.client();
    // Reads would make the client list the directory for its read-ahead, perhaps before the master has seen enough waits.
    (0..20).for_each(|number| drop(client.stat(&format!("/data/d/{number:03}")).unwrap()));
    bucket.prefix.put("d/000", vec![1]);
    bucket.requests();
    for _ in 0..4 {
        poll("it is listed again", || if bucket.requests().lists > 0 { Ok(()) } else { Err("not yet".to_owned()) });
    }
    assert_eq!(client.stat("/data/d/000").unwrap().length, 1);
}

#[test]
fn a_burst_of_new_files_costs_a_request_for_each_and_replaces_no_foreign_one() {
    let bucket = Distant::new("far-burst", (1, 10), &[HOUR]);
    let client = bucket.local.client();
    let mut number = 0;
    poll("five files cost five requests", || {
        bucket.requests();
        for _ in 0..5 {
            number += 1;
            write(&client, &format!("{number:03}"), WriteType::CacheThrough).unwrap();
        }
        let requests = bucket.requests();
        if requests == (Requests { puts: 5, ..Requests::default() }) { Ok(()) } else { Err(format!("{requests:?}")) }
    });
    assert_eq!(write(&client, "x\n", WriteType::AsyncThrough).unwrap_err().status(), Status::InvalidName);
    // Put an object behind the master's back. The master's cached listing may let the create pass, but then the close
    // must fail instead of replacing the object.
    bucket.prefix.put("d/taken", b"theirs".to_vec());
    let exclusive = client.create("/data/d/taken", CreateOptions { overwrite: false, ..CreateOptions::default() });
    let status = exclusive.and_then(citius_client::Writer::close).unwrap_err().status();
    assert!(matches!(status, Status::AlreadyExists | Status::Conflict), "{status:?}");
    assert_eq!(bucket.local.text(&["cat", "/data/d/taken"]), "theirs");
    write(&client, "taken", WriteType::CacheThrough).unwrap();
}

#[test]
fn a_command_with_few_paths_changes_what_another_program_has_just_written() {
    let bucket = Distant::new("far-command", (2, 10), &[HOUR]);
    bucket.local.text(&["ls", "/data/d"]);
    bucket.prefix.put("d/000", b"theirs".to_vec());
    bucket.prefix.put("d/made/file", b"theirs".to_vec());
    bucket.local.text(&["rm", "/data/d/000"]);
    assert!(bucket.local.fails(1, &["mkdir", "/data/d/made"]).contains("already exists"));
    assert!(!bucket.local.text(&["ls", "/data/d"]).contains("000"));
}

/// Regression: each 300 kB file took a whole 2 MiB page of cache memory, because a local reader memory-mapped it.
#[test]
fn files_of_300_kb_share_their_pages() {
    let bucket = Distant::new("far-middle", (12, 300_000), &[]);
    let client = bucket.local.client();
    (0..24).for_each(|number| read(&client, number % 12));
    bucket.wait_for_total("read_bytes", |bytes| bytes == 24 * 300_000);
    assert!(bucket.local.json(&["cluster"])["tiers"][0]["used_bytes"].as_u64().unwrap() <= 8 << 20);
}

#[test]
fn a_cold_walk_lists_many_directories_with_each_request() {
    let bucket = Distant::new("far-cold-walk", (0, 0), &[HOUR]);
    let names = |number| ["a/f", "a-b/f", "a.tmp", "b", "c"].map(|name| format!("d/{number:03}/{name}"));
    bucket.prefix.put_all((0..250).flat_map(names).map(|name| (name, vec![1])));
    let client = bucket.local.client();
    let list = |path: &str| client.list(path).unwrap().map(|entry| entry.unwrap().path).collect::<Vec<_>>();
    let walk = |numbers: std::ops::Range<u32>| {
        for number in numbers {
            assert_eq!(list(&format!("/data/d/{number:03}")), ["a", "a-b", "a.tmp", "b", "c"]);
            assert_eq!(["a", "a-b"].map(|name| list(&format!("/data/d/{number:03}/{name}"))), [["f"], ["f"]]);
        }
    };
    let first = bucket.count(|| walk(0..10));
    // Write into the directory in which the first page of the master's recursive bucket listing ended.
    write(&client, "201/0", WriteType::CacheThrough).unwrap();
    let rest = bucket.count(|| [10..201, 202..250].into_iter().for_each(walk));
    assert!(first + rest <= 30, "{first} and {rest} requests for 750 directories");
    assert_eq!(list("/data/d/201")[0], "0");
}

#[test]
fn a_load_lists_many_directories_with_each_request_and_misses_no_new_file() {
    let bucket = Distant::new("far-load-tree", (0, 0), &[HOUR]);
    bucket.prefix.put_all((0..100).map(|number| (format!("d/{number:03}/f"), vec![1])));
    bucket.local.run(&["ls", "-R", "/data/d"]);
    bucket.prefix.put("d/099/late", vec![1]);
    bucket.requests();
    bucket.local.run(&["load", "/data/d"]);
    let Requests { lists, gets, .. } = bucket.requests();
    assert!(lists <= 12 && gets == 101, "{lists} listings and {gets} reads");
}

#[test]
fn renames_and_deletes_keep_their_budgets_and_the_cache() {
    const FILES: usize = 60;
    let bucket = Distant::on(Prefix::alone("far-rename"), (FILES, 5000), &[HOUR, "--option=prefetch=false"]);
    bucket.disable_acls();
    let client = bucket.local.client();
    (0..FILES).for_each(|number| read(&client, number));
    let rename = |from: &str, to: &str| {
        bucket.count(|| client.rename(&format!("/data/{from}"), &format!("/data/{to}"), true).unwrap())
    };
    // Take the cheapest of three renames: the first one also probes the store, and once a minute one reads the bucket's
    // ACL setting.
    assert_eq!([rename("d/000", "d/x"), rename("d/x", "d/y"), rename("d/y", "d/000")].iter().min(), Some(&4));
    let requests = rename("d", "e");
    assert!(requests <= 2 * FILES + 12, "{requests}");
    assert_eq!(
        bucket.count(|| (0..10).for_each(|number| read_at(&client, &format!("/data/e/{number:03}"), number))),
        0
    );
    // List the directory first, which refreshes the metadata of all its files with one request. A delete trusts cached
    // metadata only for a few seconds.
    assert_eq!(client.list("/data/e").unwrap().count(), FILES);
    let delete = |number| bucket.count(|| client.delete(&format!("/data/e/{number:03}"), false).unwrap());
    // These files were not read here, so no earlier read has to be checked.
    assert_eq!((10..14).map(delete).min(), Some(1));
}

#[test]
fn open_readers_follow_renames_and_never_get_another_file() {
    const LENGTH: usize = 20 << 20;
    let mut bucket = Distant::new("far-readers", (2, LENGTH), &[]);
    let client = bucket.local.client_with(Config { local: Local::Never, ..Config::default() });
    let content = noise(LENGTH, 0);
    let check = |file: &citius_client::File, mib: usize| {
        let mut bytes = [0; 100];
        file.read_exact_at(&mut bytes, (mib << 20) as u64).map(|()| assert_eq!(bytes, content[mib << 20..][..100]))
    };
    let file = client.open("/data/d/000").unwrap();
    check(&file, 19).unwrap();
    for (from, to) in [("/data/d/000", "/data/d/moved"), ("/data/d/001", "/data/d/000"), ("/data/d", "/data/e")] {
        client.rename(from, to, false).unwrap();
    }
    check(&file, 15).unwrap();
    read_at(&client, "/data/e/000", 1);
    client.rename("/data/e/000", "/data/e/moved", true).unwrap();
    assert_eq!(check(&file, 5).unwrap_err().status(), Status::VersionChanged);
    bucket.local.run(&["pin", "/data/e"]);
    read_at(&client, "/data/e/moved", 1);
    bucket.local.kill();
    bucket.local.restart();
    read_at(&bucket.local.client(), "/data/e/moved", 1);
}

#[test]
fn output_of_a_job_is_uploaded_once_under_its_last_name_and_stays_cached() {
    let bucket = Distant::new("far-commit", (1, 10), &[HOUR]);
    let client = bucket.local.client();
    client.mkdir("/data/d/_temporary/0", true).unwrap();
    bucket.requests();
    (0..9).for_each(|part| write(&client, &format!("_temporary/0/{part}"), WriteType::AsyncThrough).unwrap());
    // Check that the files in `_temporary` are held back from upload. To do so, persist a `_SUCCESS` file. It is
    // uploaded after all older files of its directory tree, except for those that are held back.
    write(&client, "_SUCCESS", WriteType::AsyncThrough).unwrap();
    client.persist("/data/d/_SUCCESS").unwrap();
    assert_eq!(bucket.prefix.entries("d/_temporary/0"), []);
    (0..8).for_each(|part| {
        client.rename(&format!("/data/d/_temporary/0/{part}"), &format!("/data/d/{part}"), false).unwrap()
    });
    client.wait_for_commit("/data/d").unwrap();
    assert!(bucket.prefix.has("d/7") && !bucket.prefix.has("d/_temporary/0/8"));
    client.persist("/data/d").unwrap();
    assert!(bucket.prefix.has("d/_temporary/0/8"));
    poll("the blocks have their new keys", || {
        match client.cluster().unwrap().workers[0].counters.memory_pinned_bytes {
            0 => Ok(()),
            bytes => Err(bytes.to_string()),
        }
    });
    (0..8).for_each(|part| assert_eq!(client.read_file(&format!("/data/d/{part}")).unwrap(), b"ours"));
    assert_eq!(bucket.requests().gets, 0);
}

/// Makes the calls that Hadoop's committer makes for each task.
#[test]
fn a_task_of_a_job_costs_few_requests_and_replaces_no_foreign_file() {
    let bucket = Distant::on(Prefix::alone("far-tasks"), (1, 10), &[HOUR]);
    bucket.disable_acls();
    let client = bucket.local.client();
    let staging = "/data/d/_temporary/0";
    client.mkdir(staging, true).unwrap();
    let create = |path: &str| {
        let mut writer = client.create(path, CreateOptions { parents: true, ..CreateOptions::default() })?;
        writer.append(b"ours")?;
        writer.close().map(drop)
    };
    let run_task = |number: u32| {
        let attempt = format!("{staging}/_temporary/attempt_{number}");
        let task = format!("{staging}/task_{number}");
        let written = bucket.count(|| create(&format!("{attempt}/part")).unwrap());
        (written, bucket.count(|| client.rename(&attempt, &task, false).unwrap()))
    };
    // Writing takes two PUTs: the directory marker and the file. Committing takes a listing, a HEAD, two copies, two
    // deletions and two checks for other tools' directory markers.
    let (written, committed) = (0..6).map(run_task).min().unwrap();
    assert!(written == 2 && committed <= 8, "{written} and {committed}");
    assert_eq!(
        client.rename(&format!("{staging}/task_0"), &format!("{staging}/task_1"), false).unwrap_err().status(),
        Status::AlreadyExists
    );
    assert_eq!(create(&format!("{staging}/new/x\n")).unwrap_err().status(), Status::InvalidName);
    bucket.prefix.put("d/_temporary/0/_temporary/attempt_9/part", b"theirs".to_vec());
    assert!(create(&format!("{staging}/_temporary/attempt_9/part")).is_err());
    assert_eq!(bucket.local.text(&["cat", &format!("{staging}/_temporary/attempt_9/part")]), "theirs");
}

#[test]
fn the_second_missing_name_lists_its_directory() {
    let bucket = Distant::new("far-missing", (1, 10), &[HOUR]);
    let client = bucket.local.client();
    let probe = |name| bucket.count(|| assert!(client.stat(&format!("/data/d/{name}")).is_err()));
    assert_eq!(["a", "b", "c"].map(probe), [2, 1, 0]);
    read(&client, 0);
}

/// The directories are walked in reverse order. Programs on a FUSE mount do not walk in sorted order either, because
/// the mount lists names in the order of their hashes.
#[test]
fn a_cold_walk_in_any_order_lists_many_directories_with_each_request() {
    let bucket = Distant::new("far-shuffled-walk", (0, 0), &[HOUR]);
    bucket.prefix.put_all((0..200).map(|number| (format!("d/{number:03}/f{number}"), vec![1])));
    let client = bucket.local.client();
    let list = |path: &str| client.list(path).unwrap().map(|entry| entry.unwrap().path).collect::<Vec<_>>();
    let requests = bucket.count(|| {
        assert_eq!(list("/data/d").len(), 200);
        (0..200).rev().for_each(|number| assert_eq!(list(&format!("/data/d/{number:03}")), [format!("f{number}")]));
    });
    assert!(requests <= 30, "{requests}");
}

/// Walks a deep, narrow tree, as `rm -r` of a source tree does. The master must detect the walk and prefetch listings,
/// even though the client never lists many sibling directories in a row.
#[test]
fn a_cold_walk_of_a_deep_tree_lists_many_directories_with_each_request() {
    let bucket = Distant::new("far-deep-walk", (0, 0), &[HOUR]);
    let key = |number: u32| format!("d/{}/{}/{}/{}/f", number / 64, number / 16 % 4, number / 4 % 4, number % 4);
    bucket.prefix.put_all((0..256).map(|number| (key(number), vec![1])));
    let client = bucket.local.client();
    let mut files = Vec::new();
    let requests = bucket.count(|| {
        let mut pending = vec!["d".to_owned()];
        while let Some(directory) = pending.pop() {
            for entry in client.list(&format!("/data/{directory}")).unwrap().map(Result::unwrap) {
                let found = if entry.path == "f" { &mut files } else { &mut pending };
                found.push(format!("{directory}/{}", entry.path));
            }
        }
    });
    assert_eq!(files, (0..256).rev().map(key).collect::<Vec<_>>());
    assert!(requests <= 30, "{requests} for 341 directories");
}

/// Regression: read-ahead omitted the last 32 KiB unit of an unaligned range, so one in eight of pyarrow's column
/// chunks still waited for the store.
#[test]
fn a_range_that_begins_within_a_sector_is_read_ahead_to_its_end() {
    let bucket = Distant::new("far-unaligned", (1, 9 << 20), &[HOUR]);
    let file = bucket.local.client().open("/data/d/000").unwrap();
    file.read_ahead(4000..(1 << 20) + 100);
    bucket.wait_for_total("fetched_bytes", |bytes| bytes > 0);
    assert_eq!(bucket.count(|| file.read_exact_at(&mut [0; 100], 1 << 20).unwrap()), 0);
}

/// A retried task writes the same bytes to the same path, so two different files have the same object version.
#[test]
fn a_reader_finds_its_file_after_a_twin_has_left_the_same_path() {
    let bucket = Distant::new("far-twin", (1, 5000), &[HOUR]);
    let client = bucket.local.client();
    let file = client.open("/data/d/000").unwrap();
    client.rename("/data/d/000", "/data/d/first", false).unwrap();
    bucket.prefix.put_all([("d/000".to_owned(), noise(5000, 0))]);
    client.rename("/data/d/000", "/data/d/second", false).unwrap();
    client.delete("/data/d/second", false).unwrap();
    let mut content = vec![0; 5000];
    file.read_exact_at(&mut content, 0).unwrap();
    assert!(content == noise(5000, 0));
}

#[test]
fn a_renamed_file_that_is_pinned_is_cached_once() {
    let bucket = Distant::new("far-pinned", (1, 10 << 20), &[HOUR]);
    bucket.local.run(&["load", "/data/d"]);
    bucket.local.run(&["mv", "/data/d", "/data/e"]);
    bucket.local.run(&["pin", "/data/e"]);
    bucket.wait_for_total("fetched_bytes", |bytes| bytes == 20 << 20);
    poll("the old blocks are dropped", || {
        match bucket.local.json(&["cluster"])["tiers"][0]["used_bytes"].as_u64().unwrap() >> 20 {
            10 => Ok(()),
            mib => Err(format!("{mib} MiB")),
        }
    });
}

#[test]
fn an_ephemeral_cluster_does_not_wait_for_the_commit_of_a_job() {
    let folder = tempfile::tempdir().unwrap();
    let mut local = Process::local(&[&format!("--mount=/data={}", folder.path().display()), "--ephemeral"]);
    local.client().mkdir("/data/d/_temporary", true).unwrap();
    write(&local.client(), "_temporary/f", WriteType::AsyncThrough).unwrap();
    assert_eq!(local.terminate(), Some(0));
    assert_eq!(std::fs::read(folder.path().join("d/_temporary/f")).unwrap(), b"ours");
}

/// Regression: `citius bench` reported thousands of creates a second, and finished no file.
#[test]
fn bench_counts_the_files_that_the_bucket_gets() {
    let distant = Distant::new("distant-bench", (0, 0), &[]);
    let command = "bench --path /data --no-store --workload write --size 4KiB --concurrency 1,8 --time 500ms";
    let counted =
        crate::bench::rows(&distant.local, command).into_iter().map(|row| row["operations"].as_u64().unwrap());
    let is_file = |line: &String| line.starts_with("PUT") && line.contains("/written-") && !line.contains("/ HTTP");
    assert_eq!(counted.sum::<u64>(), distant.lines.try_iter().filter(is_file).count() as u64);
}

#[test]
fn stat_shows_the_uri_in_the_store() {
    let distant = Distant::new("distant-uri", (1, 5), &[]);
    let top = distant.local.json(&["stat", "/data"])["uri"].as_str().unwrap().trim_end_matches('/').to_owned();
    assert!(
        top.starts_with("s3://") && distant.local.text(&["stat", "/data/d/000"]).contains(&format!("{top}/d/000\n"))
    );
}

#[test]
fn top_shows_that_a_job_waits_for_the_bucket_and_counts_its_hits_by_bytes() {
    const BYTES: usize = 3 << 20;
    let distant = Distant::new("waits", (4, BYTES), &["--sync-interval=1h"]);
    let api = crate::http_api::Api::of(&distant.local);
    // The interface tells the clients apart.
    let run = |interface, local, bytes: usize, job: &dyn Fn(&Client)| {
        job(&distant.local.client_with(Config { interface, local, ..Config::default() }));
        poll("the job is reported", || {
            let row = crate::activity::row(&api.get("/activity"), "clients", &format!("({interface})"))?;
            if row["read_bytes"] == bytes { Ok(row) } else { Err(row.to_string()) }
        })
    };
    let waits =
        |row: &serde_json::Value| ["master_us", "worker_us", "store_us"].map(|name| row[name].as_u64().unwrap());
    let distance_us = DISTANCE.as_micros() as u64;

    let lists = run("lists", Local::Auto, 0, &|client| assert_eq!(client.list("/data/d").unwrap().count(), 4));
    assert!(matches!(waits(&lists), [_, 0, store_us] if store_us >= distance_us), "{lists}");
    for (names, local, path) in
        [(["maps", "remaps"], Local::Always, "/data/d/000"), (["gets", "regets"], Local::Never, "/data/d/003")]
    {
        let [cold, warm] = names.map(|name| run(name, local, BYTES, &|client| drop(client.read_file(path).unwrap())));
        assert!(cold["hit_ratio"] == 0.0 && waits(&cold)[2] >= distance_us, "{cold}");
        assert!(warm["hit_ratio"] == 1.0 && waits(&warm).map(|us| us > 0) == [true, true, false], "{warm}");
    }
    let uncached = distant.local.client_with(Config { interface: "slow", ..Config::default() });
    poll("the text names the store", || {
        let file = uncached.open_with("/data/d/002", citius_client::ReadType::NoCache).unwrap();
        file.free().unwrap();
        (0..10).for_each(|_| file.read_exact_at(&mut [0], 0).unwrap());
        let text = distant.local.text(&["top", "--count=1", "--interval=1s"]);
        if text.lines().any(|line| line.contains(" store ") && line.ends_with("(slow)")) { Ok(()) } else { Err(text) }
    });
}

/// The reader gives up its request to map the block, which the worker finishes nevertheless.
#[test]
fn a_block_that_comes_too_late_to_be_mapped_still_counts_as_missed() {
    const BYTES: usize = 4 << 20;
    let prefix = Prefix::new("late-block");
    prefix.put("f", noise(BYTES, 1));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (endpoint, store) = (listener.local_addr().unwrap(), prefix.endpoint().replace("http://", ""));
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let store = TcpStream::connect(&store).unwrap();
            relay(&store, &client, |_| {});
            relay(&client, &store, |line| {
                std::thread::sleep(DISTANCE * if line.starts_with("GET") && line.contains("/f ") { 30 } else { 0 })
            });
        }
    });
    let local = prefix.local_at(&format!("http://{endpoint}"));
    let file = local.client_with(Config { interface: "late", ..Config::default() }).open("/data/f").unwrap();
    (0..BYTES as u64)
        .step_by(512 << 10)
        .for_each(|offset| file.read_exact_at(&mut vec![0; 512 << 10], offset).unwrap());
    let api = crate::http_api::Api::of(&local);
    let row = poll("the reads are reported", || {
        let row = crate::activity::row(&api.get("/activity"), "clients", "(late)")?;
        if row["read_bytes"] == BYTES { Ok(row) } else { Err(row.to_string()) }
    });
    assert_eq!(row["hit_ratio"], 0.0, "{row}");
}
