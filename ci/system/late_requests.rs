//! Requests that reach an object store after their sender has lost the right to make them.

use crate::bucket::Prefix;
use crate::masters::{Cluster, read, write};
use crate::outage::forward;
use crate::support::{Process, TIMEOUT, poll};
use citius_client::{Config, WriteType};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

/// The mount's request timeout, which is also how long an unanswered request is assumed to stay in transit.
const REQUEST_TIMEOUT: [&str; 2] = ["--option", "request_timeout=10s"];
/// The environment for a clock that is ten minutes behind, which S3 servers still accept.
const CLOCK_BEHIND: [(&str, &str); 4] = [
    ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"),
    ("FAKETIME", "-10m"),
    ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
];

/// A proxy that holds back one request, and delivers it later even if its sender has gone.
struct DelayingProxy {
    endpoint: String,
    server: String,
    held: Arc<Mutex<Held>>,
}

#[derive(Default)]
struct Held {
    /// The next request whose first line has all these parts is held.
    pattern: Option<[&'static str; 2]>,
    request: Vec<u8>,
}

impl DelayingProxy {
    fn start(prefix: &Prefix) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let server = prefix.endpoint().replace("http://", "");
        let proxy = Self { endpoint, server: server.clone(), held: Arc::default() };
        let held = Arc::clone(&proxy.held);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (Ok(server), held) = (TcpStream::connect(&server), Arc::clone(&held)) else { return };
                let from_server = server.try_clone().unwrap();
                let to_client = client.try_clone().unwrap();
                std::thread::spawn(move || forward(from_server, to_client, |_| true));
                std::thread::spawn(move || forward_or_hold(client, server, &held));
            }
        });
        proxy
    }

    fn hold(&self, method: &'static str, part_of_url: &'static str) {
        self.held.lock().unwrap().pattern = Some([method, part_of_url]);
    }

    /// Waits until the proxy has held back a request that ends with the text `end`.
    fn wait_until_held(&self, end: &str) {
        poll("a request is held", || {
            self.held.lock().unwrap().request.ends_with(end.as_bytes()).then_some(()).ok_or(String::new())
        });
    }

    fn deliver(&self) {
        let mut server = TcpStream::connect(&self.server).unwrap();
        server.set_read_timeout(Some(TIMEOUT)).unwrap();
        server.write_all(&self.held.lock().unwrap().request).unwrap();
        server.read_exact(&mut [0]).unwrap();
    }
}

fn forward_or_hold(mut client: TcpStream, mut server: TcpStream, held: &Mutex<Held>) {
    let mut buffer = vec![0; 64 << 10];
    let mut is_held = false;
    while let Ok(count @ 1..) = client.read(&mut buffer) {
        let line = String::from_utf8_lossy(buffer[..count].split(|byte| *byte == b'\n').next().unwrap());
        let mut held = held.lock().unwrap();
        if is_held || held.pattern.take_if(|parts| parts.iter().all(|part| line.contains(part))).is_some() {
            is_held = true;
            held.request.extend(&buffer[..count]);
        } else if server.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _ = server.shutdown(std::net::Shutdown::Both);
}

fn patient() -> Config {
    Config { timeout: 3 * TIMEOUT, ..Config::default() }
}

/// Regression: a leader was cut off during `rm -r`. The next leader took over, and clients wrote new files. The old
/// leader then went on with its delete, and removed those files.
#[test]
fn a_deposed_leader_deletes_nothing_that_was_written_after_it() {
    let prefix = Prefix::new("deposed");
    let cluster = Cluster::start();
    let proxy = DelayingProxy::start(&prefix);
    prefix.mount_through(&proxy.endpoint, &cluster.masters[0], "/data", &REQUEST_TIMEOUT);
    prefix.put_all(["out/kept-name", "out/old"].map(|name| (name.to_owned(), b"old".to_vec())));
    let client = cluster.masters[0].client_with(patient());
    let leader = &cluster.masters[cluster.leader(&client)];
    proxy.hold("POST ", "?delete");
    std::thread::scope(|scope| {
        let deletion = scope.spawn(|| client.delete("/data/out", true));
        proxy.wait_until_held("</Delete>");
        leader.signal("STOP");
        deletion.join().unwrap().unwrap();
    });
    client.mkdir("/data/out", true).unwrap();
    for path in ["/data/out/kept-name", "/data/out/new"] {
        write(&client, path, b"new", WriteType::Through).unwrap();
    }
    proxy.deliver();
    let logged = leader.log().len();
    leader.signal("CONT");
    poll("the old leader steps down", || {
        leader.log()[logged..].contains("no longer leads").then_some(()).ok_or(leader.log())
    });
    assert_eq!(prefix.entries("out"), [("kept-name".to_owned(), false), ("new".to_owned(), false)]);
    assert_eq!(read(&client, "/data/out/kept-name"), b"new");
}

/// Regression: the master judged a worker's upload deadline by its own clock and found it long past. So it let the file
/// be deleted while the upload was still in transit.
#[test]
fn the_upload_of_a_dead_worker_with_a_wrong_clock_brings_no_deleted_file_back() {
    let prefix = Prefix::new("late");
    let master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let proxy = DelayingProxy::start(&prefix);
    prefix.mount_through(&proxy.endpoint, &master, "/data", &REQUEST_TIMEOUT);
    let token = master.home.join("token").display().to_string();
    let flags = [
        "worker",
        "--master",
        &master.endpoint(),
        "--token-file",
        &token,
        "--data-listen=127.0.0.1:0",
        "--memory=256MiB",
        "--shards=1",
    ];
    let mut worker = Process::start_in(&CLOCK_BEHIND, &flags);
    assert!(!worker.log().contains("LD_PRELOAD"), "install the Debian package faketime");
    let client = master.client_with(patient());
    proxy.hold("PUT ", "/late/file");
    write(&client, "/data/file", b"content", WriteType::AsyncThrough).unwrap();
    proxy.wait_until_held("content");
    worker.kill();
    worker.restart();
    let (deleted, is_deleted) = mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            client.delete("/data/file", false).unwrap();
            deleted.send(())
        });
        // Hold the request back for up to 8 s. A deletion that ends sooner has not waited for the request.
        let _ = is_deleted.recv_timeout(Duration::from_secs(8));
        proxy.deliver();
    });
    assert_eq!(prefix.get("file"), None);
}

/// Regression: when resuming a rename, the master compared its own clock with the store's timestamps. All objects
/// seemed to have been written after the rename began, so it moved none of them, but reported success.
#[test]
fn a_master_with_a_wrong_clock_completes_an_interrupted_rename() {
    let prefix = Prefix::new("clock");
    let mut master = Process::start_in(&CLOCK_BEHIND, &["master", "--listen", "127.0.0.1:0"]);
    let proxy = DelayingProxy::start(&prefix);
    prefix.mount_through(&proxy.endpoint, &master, "/data", &REQUEST_TIMEOUT);
    prefix.put_all(["from/a", "from/b"].map(|name| (name.to_owned(), name.into())));
    proxy.hold("PUT ", "/clock/to/b");
    let mut rename = master.command(&["mv", "/data/from", "/data/to"]).spawn().unwrap();
    proxy.wait_until_held("\r\n\r\n");
    poll("the first copy", || prefix.get("to/a").ok_or(String::new()));
    rename.kill().unwrap();
    rename.wait().unwrap();
    master.kill();
    master.restart();
    poll("the rename is completed", || (!prefix.has("from/b")).then_some(()).ok_or(master.log()));
    assert_eq!(prefix.get("to/b").unwrap(), b"from/b");
}
