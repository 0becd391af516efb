//! Tests the read-ahead from a distant bucket: its requests, their order, and their counts.

use crate::bucket::Prefix;
use crate::distant::{Distant, HOUR, proxy, read, relay};
use crate::support::{Process, noise};
use citius_client::{Config, Local};
use std::io::Read;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::channel;
use std::sync::{Arc, RwLock};
use std::time::Duration;

#[test]
fn files_are_fetched_ahead_of_a_reader_once_and_the_unused_ones_are_shown() {
    for (step, name) in [(1, "far-ordered"), (123, "far-shuffled")] {
        let bucket = Distant::new(name, (200, 1000), &[HOUR]);
        let client = bucket.local.client();
        let mut order = (0..200).map(|at| at * step % 200);
        while bucket.total("unused_requests") < 2 {
            read(&client, order.next().expect("some files are fetched ahead"));
        }
        order.for_each(|number| read(&client, number));
        bucket.wait_for_total("read_bytes", |bytes| bytes == 200_000);
        bucket.wait_for_total("unused_bytes", |bytes| bytes == 0);
        assert_eq!(bucket.requests().gets, 200);
        assert!(bucket.local.text(&["cluster"]).contains("fetched and never read: 0 requests"));
    }
}

#[test]
fn files_that_are_only_opened_ahead_save_no_request() {
    let bucket = Distant::new("far-saved", (600, 1000), &[HOUR]);
    let client = bucket.local.client();
    (0..30).for_each(|at| read(&client, at * 123 % 600));
    let saved = bucket.total("saved_requests");
    assert!(client.stats().opens_ahead > 200 && saved < 100, "{saved} saved, {:?}", client.stats());
}

#[test]
fn commands_that_manage_the_cache_save_no_request_for_each_file() {
    let bucket = Distant::new("far-freed", (100, 1000), &[HOUR]);
    for command in ["load", "load", "free", "free"] {
        bucket.local.run(&[command, "/data/d"]);
    }
    let saved = bucket.total("saved_requests");
    assert!(saved < 50, "{saved} saved");
}

/// The store holds back the requests of a load until the read has returned.
#[test]
fn a_read_goes_ahead_of_the_requests_of_a_load() {
    let prefix = Prefix::new("far-ahead");
    prefix.put_all((0..40).map(|number| (format!("d/held-{number}"), noise(1000, number))));
    prefix.put("wanted", noise(1000, 40));
    let ((sender, held), gate) = (channel(), Arc::new(RwLock::new(())));
    let gate_of_store = Arc::clone(&gate);
    let endpoint = proxy(prefix.endpoint(), move |line| {
        if line.starts_with("GET ") && line.contains("/d/held-") && sender.send(()).is_ok() {
            drop(gate_of_store.read());
        }
    });
    let local = Process::local(&[]);
    prefix.mount_through(&endpoint, &local, "/data", &["--option=max_concurrency=4", "--option=request_timeout=10m"]);
    std::thread::scope(|scope| {
        let _closed = gate.write().unwrap();
        scope.spawn(|| local.run(&["load", "/data/d"]));
        (0..3).for_each(|_| held.recv_timeout(Duration::from_secs(60)).unwrap());
        assert_eq!(local.client().read_file("/data/wanted").unwrap(), noise(1000, 40));
        assert_eq!(held.try_iter().count(), 0);
    });
}

#[test]
fn a_mount_can_turn_prefetching_off() {
    let bucket = Distant::new("far-off", (60, 1000), &[HOUR, "--option=prefetch=false"]);
    let client = bucket.local.client();
    (0..40).for_each(|number| read(&client, number));
    assert_eq!(bucket.requests().gets, 40);
    assert!(bucket.local.fails(2, &["mount", "set", "/data", "--option=prefetch=no"]).contains("true or false"));
}

#[test]
fn shuffled_records_fetch_their_whole_block() {
    let bucket = Distant::new("far-records", (1, 32 << 20), &[HOUR]);
    let file = bucket.local.client().open("/data/d/000").unwrap();
    let read = |record: u64| file.read_exact_at(&mut [0; 1000], (record * 397 % 1024) << 15).unwrap();
    let requests = bucket.count(|| {
        (0..32).for_each(read);
        bucket.wait_for_total("fetched_bytes", |bytes| bytes == 32 << 20);
        (32..1024).for_each(read);
    });
    assert!(requests <= 70, "{requests}");
}

#[test]
fn a_reader_that_skips_is_kept_ahead_of_in_both_directions() {
    let bucket = Distant::new("far-skips", (2, 16 << 20), &[HOUR]);
    let client = bucket.local.client();
    let headers = Vec::from_iter((0..150).map(|member: u64| member * 110_000 + member * member % 7 * 5000));
    for (name, offsets) in [("000", headers.clone()), ("001", headers.into_iter().rev().collect())] {
        let file = client.open(&format!("/data/d/{name}")).unwrap();
        let read = |offset: &u64| file.read_exact_at(&mut [0; 512], *offset).unwrap();
        let requests = bucket.count(|| offsets.iter().for_each(read));
        assert!(requests <= 75, "{requests} requests for 150 reads of {name}");
    }
}

#[test]
fn a_sequential_reader_on_another_host_is_kept_ahead_of() {
    let bucket = Distant::new("far-remote", (1, 48 << 20), &[]);
    let client = bucket.local.client_with(Config { local: Local::Never, ..Config::default() });
    let file = client.open("/data/d/000").unwrap();
    let mut piece = vec![0; 1 << 20];
    (0..24).for_each(|mib| file.read_exact_at(&mut piece, mib << 20).unwrap());
    bucket.wait_for_total("fetched_bytes", |bytes| bytes == 48 << 20);
}

/// The store sends the first 5 MiB of a request for 16, and then nothing until the reader has got four of them. Then
/// the connection breaks, and the request goes on in the middle of a MiB.
#[test]
fn cold_bytes_are_served_before_their_request_ends() {
    let prefix = Prefix::new("far-arriving");
    let content = noise(20 << 20, 0);
    prefix.put_all([("f".to_owned(), content.clone())]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let store = prefix.endpoint().replace("http://", "");
    let (stalled, stalls) = channel();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let (store, stalled) = (TcpStream::connect(&store).unwrap(), stalled.clone());
            relay(&client, &store, |_| {});
            std::thread::spawn(move || {
                if std::io::copy(&mut store.take(5 << 20), &mut client).is_ok_and(|sent| sent == 5 << 20) {
                    drop(stalled.send(client));
                }
            });
        }
    });
    let local = Process::start(&["local", "--listen=127.0.0.1:0", "--memory=512MiB"]);
    prefix.mount_through(&endpoint, &local, "/data", &[]);
    let file = local.client_with(Config { local: Local::Never, ..Config::default() }).open("/data/f").unwrap();
    file.read_ahead(0..16 << 20);
    let connection = stalls.recv().unwrap();
    let mut read = vec![0; 7 << 20];
    file.read_exact_at(&mut read[..4 << 20], 0).unwrap();
    let fetched = local.json(&["cluster"])["totals"]["fetched_bytes"].as_u64().unwrap();
    assert!(read[..4 << 20] == content[..4 << 20] && fetched <= 5 << 20, "{fetched} bytes were fetched");
    // A sequential reader on the worker's host would rather map the block, but does not wait until it is whole.
    let near = local.client_with(Config { timeout: Duration::from_secs(120), ..Config::default() });
    let streamed = near.open("/data/f").unwrap();
    for (number, expected) in content[..4 << 20].chunks(1 << 20).enumerate() {
        streamed.read_exact_at(&mut read[..1 << 20], (number as u64) << 20).unwrap();
        assert!(read[..1 << 20] == *expected);
    }
    assert_eq!(near.stats().maps, 0);
    connection.shutdown(Shutdown::Both).unwrap();
    file.read_exact_at(&mut read, 0).unwrap();
    assert!(read == content[..7 << 20]);
}
