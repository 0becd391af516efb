//! The requests that everyday work sends to a bucket that is 20 ms away.

use crate::bucket::Prefix;
use crate::support::{Process, noise, poll};
use citius_client::{Client, Config, CreateOptions, Error, Local, Status, WriteType};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const DISTANCE: Duration = Duration::from_millis(20);

/// A bucket at `/data`, behind a proxy that delays and reports each request.
struct Distant {
    local: Process,
    prefix: Prefix,
    lines: Receiver<String>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Requests {
    lists: usize,
    heads: usize,
    gets: usize,
    puts: usize,
}

impl Distant {
    /// The directory `d` has `files` files of `length` bytes.
    fn new(name: &str, (files, length): (usize, usize), flags: &[&str]) -> Self {
        let (prefix, local, listener) =
            (Prefix::new(name), Process::local(&[]), TcpListener::bind("127.0.0.1:0").unwrap());
        prefix.put_all((0..files).map(|number| (format!("d/{number:03}"), noise(length, number as u64))));
        let (endpoint, store) =
            (format!("http://{}", listener.local_addr().unwrap()), prefix.endpoint().replace("http://", ""));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (store, sender) = (TcpStream::connect(&store).unwrap(), sender.clone());
                relay(&store, &client, |_| {});
                relay(&client, &store, move |line| {
                    if line.ends_with(" HTTP/1.1") && sender.send(line.to_owned()).is_ok() {
                        std::thread::sleep(DISTANCE);
                    }
                });
            }
        });
        prefix.mount_through(&endpoint, &local, "/data", flags);
        Self { local, prefix, lines }
    }

    /// Those for `d` since the last call. Workers also check their access to the mount.
    fn requests(&self) -> Requests {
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

    fn total(&self, name: &str) -> u64 {
        self.local.json(&["cluster"])["totals"][name].as_u64().unwrap()
    }

    fn wait_for_total(&self, name: &str, is_reached: impl Fn(u64) -> bool) {
        poll(name, || {
            Some(self.total(name)).filter(|total| !is_reached(*total)).map_or(Ok(()), |it| Err(it.to_string()))
        });
    }
}

fn relay(from: &TcpStream, to: &TcpStream, on_first_line: impl Fn(&str) + Send + 'static) {
    let (mut from, mut to, mut buffer) = (from.try_clone().unwrap(), to.try_clone().unwrap(), vec![0; 1 << 18]);
    to.set_nodelay(true).unwrap();
    std::thread::spawn(move || {
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            on_first_line(String::from_utf8_lossy(&buffer[..count.min(1000)]).lines().next().unwrap_or_default());
            to.write_all(&buffer[..count])?;
        }
        to.shutdown(Shutdown::Write)
    });
}

fn read(client: &Client, number: usize) {
    let file = client.open(&format!("/data/d/{number:03}")).unwrap();
    let mut content = vec![0; file.len() as usize];
    file.read_exact_at(&mut content, 0).unwrap();
    assert!(content == noise(content.len(), number as u64));
}

fn write(client: &Client, name: &str, write_type: WriteType) -> Result<(), Error> {
    let options = CreateOptions { write_type, overwrite: true, ..CreateOptions::default() };
    let mut writer = client.create(&format!("/data/d/{name}"), options)?;
    writer.append(b"ours")?;
    writer.close().map(drop)
}

const HOUR: &str = "--sync-interval=1h";

#[test]
fn a_second_walk_and_missing_names_cost_no_request_and_show_own_changes() {
    let bucket = Distant::new("far-walk", (3, 10), &[HOUR]);
    let walk = || bucket.local.text(&["find", "/data"]);
    walk();
    write(&bucket.local.client(), "ours", WriteType::CacheThrough).unwrap();
    bucket.prefix.put("d/theirs", vec![1]);
    assert!(bucket.requests().lists > 0);
    assert!(walk().contains("/d/ours") && !walk().contains("theirs"));
    assert_eq!(bucket.local.client().stat("/data/d/missing").unwrap_err().status(), Status::NotFound);
    assert_eq!(bucket.requests(), Requests::default());
    bucket.prefix.put("d/new/file", vec![1]);
    bucket.local.run(&["load", "/data/d/new"]);
    assert!(bucket.local.text(&["ls", "/data/d"]).contains("theirs") && walk().contains("theirs"));
    bucket.local.run(&["mv", "/data/d/ours", "/data/d/moved"]);
    assert!(walk().contains("/d/moved") && !walk().contains("/d/ours"));
}

#[test]
fn a_directory_in_use_is_revalidated_without_its_reader() {
    let bucket = Distant::new("far-revalidation", (20, 10), &["--sync-interval=2s"]);
    let client = bucket.local.client();
    (0..20).for_each(|number| read(&client, number));
    bucket.prefix.put("d/000", vec![1]);
    bucket.requests();
    for _ in 0..4 {
        poll("it is listed again", || if bucket.requests().lists > 0 { Ok(()) } else { Err("not yet".to_owned()) });
    }
    assert_eq!(client.stat("/data/d/000").unwrap().length, 1);
}

#[test]
fn a_burst_of_new_files_costs_a_request_for_each_and_replaces_no_foreign_one() {
    let bucket = Distant::new("far-burst", (1, 10), &[]);
    let (client, mut number) = (bucket.local.client(), 0);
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
    // The create succeeds only if it has relied on the listing.
    bucket.prefix.put("d/taken", b"theirs".to_vec());
    let exclusive = client.create("/data/d/taken", CreateOptions { overwrite: false, ..CreateOptions::default() });
    let status = exclusive.and_then(citius_client::Writer::close).unwrap_err().status();
    assert!(matches!(status, Status::AlreadyExists | Status::Conflict), "{status:?}");
    assert_eq!(bucket.local.text(&["cat", "/data/d/taken"]), "theirs");
    write(&client, "taken", WriteType::CacheThrough).unwrap();
}

#[test]
fn files_are_fetched_ahead_of_a_reader_once_and_the_unused_ones_are_shown() {
    for (step, name) in [(1, "far-ordered"), (123, "far-shuffled")] {
        let bucket = Distant::new(name, (200, 1000), &[HOUR]);
        let (client, mut order) = (bucket.local.client(), (0..200).map(|at| at * step % 200));
        while bucket.total("unused_requests") < 2 {
            read(&client, order.next().expect("some files are fetched ahead"));
        }
        order.for_each(|number| read(&client, number));
        bucket.wait_for_total("read_bytes", |bytes| bytes == 200_000);
        assert_eq!((bucket.requests().gets, bucket.total("unused_bytes")), (200, 0));
        assert!(bucket.local.text(&["cluster"]).contains("unused read-ahead took 0 requests"));
    }
}

#[test]
fn a_mount_can_turn_prefetching_off() {
    let bucket = Distant::new("far-off", (60, 1000), &[HOUR, "--option=prefetch=false"]);
    let client = bucket.local.client();
    (0..40).for_each(|number| read(&client, number));
    assert_eq!(bucket.requests().gets, 40);
    assert!(bucket.local.fails(2, &["mount", "set", "/data", "--option=prefetch=no"]).contains("true or false"));
}

/// The window of the shard is only filled by a miss, and ends 15 MiB behind it.
#[test]
fn a_sequential_reader_on_another_host_is_kept_ahead_of() {
    let bucket = Distant::new("far-remote", (1, 48 << 20), &[]);
    let client = bucket.local.client_with(Config { local: Local::Never, ..Config::default() });
    let (file, mut piece) = (client.open("/data/d/000").unwrap(), vec![0; 1 << 20]);
    (0..24).for_each(|mib| file.read_exact_at(&mut piece, mib << 20).unwrap());
    bucket.wait_for_total("fetched_bytes", |bytes| bytes == 48 << 20);
}

/// Each of them once took a page of 2 MiB, because a local reader mapped it.
#[test]
fn files_of_300_kb_share_their_pages() {
    let bucket = Distant::new("far-middle", (12, 300_000), &[]);
    let client = bucket.local.client();
    (0..24).for_each(|number| read(&client, number % 12));
    bucket.wait_for_total("read_bytes", |bytes| bytes == 24 * 300_000);
    assert!(bucket.local.json(&["cluster"])["tiers"][0]["used_bytes"].as_u64().unwrap() <= 8 << 20);
}
