//! Outages of an under-store: short and long ones, during writes, reads and changes of names.

use crate::async_through;
use crate::bucket::Prefix;
use crate::full_disk::get;
use crate::support::{Process, noise, poll, put};
use citius_client::{Config, Status};
use citius_testbed::servers::{Ports, SeaweedFs};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Runtime;

/// Three full blocks and a short one.
const FILE_BYTES: usize = (3 << 26) + 12_345;
const MIB: u64 = 1 << 20;
/// Upper bound on the requests of one command in these tests.
const REQUESTS_MAX: usize = 40;
/// Number of commands of one kind that may time out because the master's disk is busy.
const SLOW_ANSWERS_MAX: usize = 20;
/// First bytes of an HTTP request.
const METHODS: [&[u8]; 5] = [b"GET ", b"HEAD ", b"PUT ", b"POST ", b"DELETE "];

/// A TCP proxy before a server. It can be closed and opened again at the same address.
pub(crate) struct Proxy {
    ports: Ports<1>,
    server: String,
    state: Arc<ProxyState>,
    listener: Option<JoinHandle<()>>,
}

struct ProxyState {
    is_closed: AtomicBool,
    /// Number of requests to forward before the proxy closes by itself.
    requests_left: AtomicI64,
    streams: Mutex<Vec<TcpStream>>,
    /// Bytes forwarded to the server.
    forwarded_bytes: AtomicU64,
    /// The time by which each request is held up.
    delay: Mutex<Duration>,
}

impl ProxyState {
    fn new() -> Self {
        Self {
            is_closed: AtomicBool::new(false),
            requests_left: AtomicI64::new(i64::MAX),
            streams: Mutex::default(),
            forwarded_bytes: AtomicU64::new(0),
            delay: Mutex::default(),
        }
    }

    /// Whether to forward bytes from a client. Bytes that start with a method are a new request, and are counted.
    fn may_forward(&self, bytes: &[u8]) -> bool {
        let is_request = METHODS.iter().any(|method| bytes.starts_with(method));
        let delay = *self.delay.lock().unwrap();
        std::thread::sleep(if is_request { delay } else { Duration::ZERO });
        let has_requests_left = !is_request || self.requests_left.fetch_sub(1, Ordering::SeqCst) > 0;
        if !has_requests_left {
            self.disconnect_all();
        }
        has_requests_left && !self.is_closed.load(Ordering::SeqCst)
    }

    /// Refuses new connections, and closes the existing ones.
    fn disconnect_all(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        for stream in self.streams.lock().unwrap().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

impl Proxy {
    pub(crate) fn start(endpoint: &str) -> Self {
        let ports = Ports::take().unwrap();
        let server = endpoint.strip_prefix("http://").unwrap().to_owned();
        let mut proxy = Self { ports, server, state: Arc::new(ProxyState::new()), listener: None };
        proxy.open();
        proxy
    }

    pub(crate) fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.ports[0]).into()
    }

    /// Makes the server as slow as a distant one.
    pub(crate) fn delay_requests(&self, delay: Duration) {
        *self.state.delay.lock().unwrap() = delay;
    }

    pub(crate) fn open(&mut self) {
        // Processes that were being started when the old listener was closed have inherited it, and keep the port busy
        // for a moment.
        let listener =
            poll("the address is free again", || TcpListener::bind(self.address()).map_err(|e| e.to_string()));
        // A new state, so that old connections that have not noticed the close yet cannot affect new ones.
        self.state = Arc::new(ProxyState::new());
        let state = Arc::clone(&self.state);
        let server = self.server.clone();
        self.listener = Some(std::thread::spawn(move || {
            for stream in listener.incoming() {
                if state.is_closed.load(Ordering::SeqCst) {
                    return;
                }
                let client = stream.unwrap();
                let server = TcpStream::connect(&server).unwrap();
                state.streams.lock().unwrap().extend([client.try_clone().unwrap(), server.try_clone().unwrap()]);
                let from_server = server.try_clone().unwrap();
                let to_client = client.try_clone().unwrap();
                let state = Arc::clone(&state);
                std::thread::spawn(move || {
                    forward(client, server, |bytes| {
                        state.forwarded_bytes.fetch_add(bytes.len() as u64, Ordering::SeqCst);
                        state.may_forward(bytes)
                    });
                });
                std::thread::spawn(move || forward(from_server, to_client, |_| true));
            }
        }));
    }

    pub(crate) fn close(&mut self) {
        self.state.is_closed.store(true, Ordering::SeqCst);
        // Wakes the listener, so that it checks the flag.
        drop(TcpStream::connect(self.address()));
        self.listener.take().unwrap().join().unwrap();
        self.state.disconnect_all();
    }

    /// Closes the proxy after it has forwarded this number of requests.
    pub(crate) fn close_after(&self, requests: i64) {
        self.state.requests_left.store(requests, Ordering::SeqCst);
    }

    fn wait_forwarded(&self, bytes: u64) {
        poll("bytes are forwarded", || match self.state.forwarded_bytes.load(Ordering::SeqCst) {
            forwarded if forwarded >= bytes => Ok(()),
            forwarded => Err(format!("{forwarded}")),
        });
    }
}

/// Forwards bytes until `may_forward` refuses some or a side closes the connection.
pub(crate) fn forward(mut from: TcpStream, mut to: TcpStream, may_forward: impl Fn(&[u8]) -> bool) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(bytes @ 1..) = from.read(&mut buffer) {
        if !may_forward(&buffer[..bytes]) || to.write_all(&buffer[..bytes]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

/// Regression: a worker that could not reach the store failed all reads and writes of its blocks, and nothing named it.
#[test]
fn worker_without_its_store_is_bypassed_and_named_until_it_is_back() {
    use crate::identity::{
        FILES, address_of, assert_contains_its_path, client, strs, wait_for_warning, worker_arguments, write,
    };
    let prefix = Prefix::new("bypassed");
    let mut proxy = Proxy::start(prefix.endpoint());
    let master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    prefix.mount_at(&master, "/data", "30s");
    let arguments = worker_arguments(&master, "127.0.0.1:0");
    let url: &str = format!("http://{}", proxy.address()).leak();
    let environment = [("HTTP_PROXY", url), ("http_proxy", url), ("NO_PROXY", ""), ("no_proxy", "")];
    let workers = [Process::start(&strs(&arguments)), Process::start_in(&environment, &strs(&arguments))];
    (0..FILES).for_each(|i| prefix.put(&i.to_string(), format!("/data/{i}").into_bytes()));
    let client = client(&master);

    proxy.close();
    (0..FILES).for_each(|i| assert_contains_its_path(&client, &format!("/data/{i}")));
    wait_for_warning(&client, &format!("the worker at {} cannot", address_of(&workers[1], &client)), true);
    for path in (0..FILES).map(|i| format!("/data/new-{i}")) {
        write(&client, &path, citius_client::WriteType::CacheThrough).unwrap();
        assert_contains_its_path(&client, &path);
    }
    proxy.open();
    wait_for_warning(&client, "/data", false);
}

fn start_cp(local: &Process, from: &str, to: &str) -> Child {
    local.command(&["cp", from, to]).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
}

/// The store is unavailable for as long as a restart takes, while the second block is written.
#[test]
fn write_survives_a_restart_of_the_store() {
    let prefix = Prefix::new("away/short");
    let mut proxy = Proxy::start(prefix.endpoint());
    let local = prefix.local_at(&format!("http://{}", proxy.address()));
    let bytes = noise(FILE_BYTES, 91);
    let folder = tempfile::tempdir().unwrap();
    let source = folder.path().join("f");
    put(&source, &bytes);
    let copy = start_cp(&local, &format!("file:{}", source.display()), "/data/f");
    proxy.wait_forwarded(80 * MIB);
    proxy.close();
    std::thread::sleep(Duration::from_secs(2));
    proxy.open();
    let output = copy.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(prefix.get("f").unwrap() == bytes);
    assert_eq!(prefix.uploads(), [""; 0]);
}

/// Regression: when the server had died, the error was "block 1 was to be staged when block 0 was due". Also, the
/// upload stayed in the bucket for ever, because it was logged only after its first block.
#[test]
fn write_during_a_long_outage_fails_and_leaves_no_upload() {
    let prefix = Prefix::new("away/long");
    let mut proxy = Proxy::start(prefix.endpoint());
    let local = prefix.local_at(&format!("http://{}", proxy.address()));
    let folder = tempfile::tempdir().unwrap();
    let source = folder.path().join("f");
    put(&source, &noise(FILE_BYTES, 92));
    let copy = start_cp(&local, &format!("file:{}", source.display()), "/data/f");
    proxy.wait_forwarded(16 * MIB);
    proxy.close();
    let output = copy.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("/data/f") && said.contains("writing f: "), "{said}");
    assert!(said.contains("does not answer") && said.contains("write the file again"), "{said}");
    assert_eq!(prefix.uploads(), ["f"], "the upload cannot be aborted while the store is away");
    proxy.open();
    poll("the upload is aborted", || match prefix.uploads() {
        left if left.is_empty() => Ok(()),
        left => Err(format!("{left:?}")),
    });
    assert_eq!(prefix.get("f"), None);
}

/// The store goes away in the middle of the upload, and Citius is killed before it is back.
#[test]
fn async_through_file_outlasts_an_outage_and_a_crash() {
    let prefix = Prefix::new("away/async");
    let mut proxy = Proxy::start(prefix.endpoint());
    let mut local = prefix.local_at(&format!("http://{}", proxy.address()));
    let bytes = noise(FILE_BYTES, 94);
    async_through::write(&local.client(), "/data/f", &bytes);
    proxy.wait_forwarded(16 * MIB);
    proxy.close();
    assert!(local.run(&["cat", "/data/f"]) == bytes);
    assert!(async_through::wait_for_failure(&local.client()).contains("does not answer"));
    local.kill();
    proxy.open();
    local.restart();
    local.run(&["persist", "/data/f"]);
    assert!(prefix.get("f").unwrap() == bytes);
    poll("the first upload is aborted", || prefix.uploads().pop().map_or(Ok(()), Err));
}

/// Regression: after a restart without the bucket, `citius ls` waited for a minute and printed nothing.
#[test]
fn command_says_that_it_waits_for_a_mount_that_is_not_open() {
    let prefix = Prefix::new("away/restart");
    prefix.put("f", Vec::new());
    let mut proxy = Proxy::start(prefix.endpoint());
    let mut local = prefix.local_at(&format!("http://{}", proxy.address()));
    local.kill();
    proxy.close();
    local.restart();
    let mut list = local.command(&["ls", "/data"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stderr = BufReader::new(list.stderr.take().unwrap());
    let mut said = String::new();
    stderr.read_line(&mut said).unwrap();
    proxy.open();
    let output = list.wait_with_output().unwrap();
    assert!(
        said.starts_with("waiting: ") && said.contains("the mount at /data") && said.contains("not open"),
        "{said}"
    );
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"f\n"[..]));
}

#[test]
fn files_outlast_the_bucket_only_on_request_and_nothing_is_reported_missing() {
    use crate::identity::{assert_degraded, wait_for_warning};
    let prefix = Prefix::new("away/stale");
    prefix.put_all(["models/a/weights", "plain/f"].map(|name| (name.to_owned(), b"old".to_vec())));
    let mut proxy = Proxy::start(prefix.endpoint());
    let local = Process::local(&[]);
    for (path, flags) in [
        ("/data", ["--sync-interval=1s", "--read-only"]),
        ("/lake", ["--sync-interval=1s", "--option=stale_if_error=1h"]),
        ("/never", ["--sync-interval=never", "--read-only"]),
        ("/immutable", ["--sync-interval=1s", "--option=immutable=weights"]),
    ] {
        prefix.mount_through(&format!("http://{}", proxy.address()), &local, path, &flags);
    }
    local.run(&["pin", "/data/models/a"]);
    let client = local.client_with(Config { timeout: Duration::from_secs(10), ..Config::default() });
    let read = |path: &str| {
        let mut content = vec![0; 3];
        client.open(path)?.read_exact_at(&mut content, 0).map(|()| content)
    };
    let list = |path: &str| client.list(path).unwrap().map(|entry| entry.unwrap().path).collect::<Vec<_>>();
    let check_cached = || {
        assert_eq!([list("/never/models/a"), list("/lake/plain")], [["weights"], ["f"]]);
        for path in ["/immutable/models/a/weights", "/lake/plain/f", "/never/plain/f"] {
            assert_eq!(read(path).unwrap(), b"old");
        }
    };
    check_cached();
    read("/data/models/a/weights").unwrap();
    proxy.close();
    prefix.put("plain/new", b"new".to_vec());
    std::thread::sleep(Duration::from_millis(1100));

    check_cached();
    assert_degraded(&local, "/lake is away", "citius_mount_stale_answers_total{mount=\"/lake\"}");
    // A name that the listing lacks gets an error that no client retries.
    let error = read("/lake/plain/new").unwrap_err();
    assert!(error.status() == Status::UnderStore && error.to_string().contains("is away"), "{error}");
    // Neither a pin nor a read-only mount asks for stale answers.
    let error = read("/data/models/a/weights").unwrap_err();
    assert!(matches!(error.status(), Status::TimedOut | Status::Unavailable), "{error}");
    proxy.open();
    poll("the listing is current", || Some(list("/lake/plain")).filter(|names| names.len() == 2).ok_or(String::new()));
    wait_for_warning(&client, "/lake is away", false);
}

/// Waiting does not bring a deleted bucket back, so reads get a final error long before their time limit.
#[test]
fn read_of_a_deleted_bucket_fails_with_a_final_error() {
    let prefix = Prefix::new("away/deleted");
    let uri = prefix.send_to_other_bucket("PUT", "-deleted");
    let options = prefix.options();
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    let mut local = Process::local(&[]);
    local.run(&[&["mount", "add", "/gone", uri.as_str()], options.as_slice()].concat());
    local.kill();
    prefix.send_to_other_bucket("DELETE", "-deleted");
    local.restart();
    let error = local.client().stat("/gone/f").unwrap_err();
    assert_eq!(error.status(), Status::UnderStore, "{error}");
    assert!(error.to_string().contains("does not exist"), "{error}");
}

/// The server of a WebDAV mount dies. The breaker then opens: requests fail immediately with the reason, until the
/// server is back.
#[test]
fn breaker_opens_for_a_dead_server_and_closes_when_it_is_back() {
    let runtime = Runtime::new().unwrap();
    let mut server = runtime.block_on(SeaweedFs::start()).unwrap();
    let local = Process::local(&[]);
    local.run(&["mount", "add", "/data", &server.webdav().replace("http:", "webdav:"), "--sync-interval", "0"]);
    let folder = tempfile::tempdir().unwrap();
    let source = folder.path().join("f");
    let bytes = noise(100_000, 93);
    put(&source, &bytes);
    local.run(&["cp", &format!("file:{}", source.display()), "/data/f"]);
    let traffic = local.under_store("/data");
    assert!(traffic["breaker"] == "closed" && traffic["breaker_reason"] == "", "{traffic}");
    let measured = || {
        let metrics = get(&local, "/metrics");
        let (_, rest) = metrics.split_once("\ncitius_mount_breaker{mount=\"/data\"} ").unwrap();
        rest.lines().next().unwrap().to_owned()
    };
    assert_eq!(measured(), "0");

    let killed = Command::new("kill").arg("-KILL").arg(server.pid().to_string()).status().unwrap();
    assert!(killed.success());
    poll("the breaker is open", || {
        local.fails(5, &["--timeout", "1s", "ls", "/data"]);
        let traffic = local.under_store("/data");
        if traffic["breaker"] == "open" { Ok(()) } else { Err(traffic.to_string()) }
    });
    let traffic = local.under_store("/data");
    assert!(traffic["breaker_reason"].as_str().unwrap().contains("refused"), "{traffic}");
    // Polls, because a test request may be in progress.
    poll("the metric of the breaker is `open`", || match measured() {
        open if open == "2" => Ok(()),
        other => Err(other),
    });
    let warnings = local.json(&["cluster"])["warnings"].to_string();
    assert!(warnings.contains("the under-store of /data") && warnings.contains("does not answer"), "{warnings}");
    // From time to time, one request tests whether the server is back. All others are refused without being sent, and
    // the command retries until its timeout.
    let said = poll("a command fails without sending a request", || {
        let before = local.under_store("/data");
        let said = local.fails(5, &["--timeout", "100ms", "ls", "/data"]);
        let after = local.under_store("/data");
        let grew = |count: &str| after[count].as_u64().unwrap() > before[count].as_u64().unwrap();
        // On a busy machine, the refusal may come after the command's timeout.
        let is_refused = grew("barred") && !grew("other_requests") && !said.contains("did not answer within");
        if is_refused { Ok(said) } else { Err(format!("{before} {after} {said}")) }
    });
    for words in ["/data", "does not answer (", "refused", "so requests to it are paused for", "check that it runs"] {
        assert!(said.contains(words), "{words}: {said}");
    }

    runtime.block_on(server.restart()).unwrap();
    poll("the mount works again", || {
        let output = local.try_run(&["cat", "/data/f"]);
        (output.stdout == bytes).then_some(()).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
    });
    let traffic = local.under_store("/data");
    assert!(traffic["breaker"] == "closed" && traffic["breaker_reason"] == "", "{traffic}");
    assert_eq!(measured(), "0");
}

/// Every error during an outage names the path and the operation.
#[test]
fn outage_errors_name_path_and_operation() {
    let prefix = Prefix::new("away/words");
    let mut proxy = Proxy::start(prefix.endpoint());
    for name in ["read", "deleted", "moved", "d/f"] {
        prefix.put(name, noise(1000, 93));
    }
    let local = prefix.local_at(&format!("http://{}", proxy.address()));
    let client = local.client_with(Config { timeout: Duration::from_secs(5), ..Config::default() });
    let file = poll("the file is open", || client.open("/data/read").map_err(|error| error.to_string()));
    proxy.close();
    type Attempt<'a> = &'a (dyn Fn() -> Result<(), citius_client::Error> + Sync);
    // On a busy machine, the client's timeout may come first.
    let first_answer = |attempt: Attempt<'_>| {
        poll("an answer", || match attempt().unwrap_err().to_string() {
            said if said.contains("did not answer within 5s") => Err(said),
            said => Ok(said),
        })
    };
    let tried: [(&str, &str, Attempt<'_>); 6] = [
        ("/data/read", "reading read", &|| file.read_at(&mut [0; 1000], 0).map(drop)),
        ("/data/unseen", "looking at /data/unseen", &|| client.stat("/data/unseen").map(drop)),
        ("/data/d", "listing /data/d", &|| {
            client.list("/data/d").and_then(|mut names| names.try_for_each(|name| name.map(drop)))
        }),
        // A delete or a rename starts with an uncached stat, so its error names that stat.
        ("/data/deleted", "looking at /data/deleted", &|| client.delete("/data/deleted", false)),
        ("/data/moved", "looking at /data/", &|| client.rename("/data/moved", "/data/elsewhere", false)),
        ("/data/made", "looking at /data/made", &|| client.mkdir("/data/made", false)),
    ];
    std::thread::scope(|scope| {
        let tries = tried.map(|(path, words, attempt)| scope.spawn(move || (path, words, first_answer(attempt))));
        for (path, words, said) in tries.map(|tried| tried.join().unwrap()) {
            assert!(said.contains(path) && said.contains(words) && said.contains("does not answer"), "{words}: {said}");
        }
    });
}

/// Names in the bucket.
type Names = &'static [&'static str];

/// A command that changes names, and is interrupted by an outage.
struct Change {
    mount: &'static str,
    /// Command without options. Arguments that start with a slash are paths in the mount.
    command: &'static [&'static str],
    /// Start of the path that an error must contain.
    path: &'static str,
    /// An error must name one of these operations.
    words: &'static [&'static str],
    before: Names,
    after: Names,
}

const CHANGES: [Change; 6] = [
    Change {
        mount: "/rm",
        command: &["rm", "/a"],
        path: "/rm/a",
        words: &["looking at", "deleting"],
        before: &["a", "b"],
        after: &["b"],
    },
    Change {
        mount: "/tree",
        command: &["rm", "-r", "/d"],
        path: "/tree/d",
        words: &["looking at", "deleting"],
        before: &["a", "d/x", "d/y", "d/z"],
        after: &["a"],
    },
    Change {
        mount: "/mv",
        command: &["mv", "/a", "/b"],
        path: "/mv/",
        words: &["looking at", "renaming"],
        before: &["a"],
        after: &["b"],
    },
    Change {
        mount: "/move",
        command: &["mv", "/d", "/e"],
        path: "/move/",
        words: &["looking at", "renaming"],
        before: &["d/x", "d/y"],
        after: &["e/x", "e/y"],
    },
    Change {
        mount: "/mkdir",
        command: &["mkdir", "/d"],
        path: "/mkdir/d",
        words: &["looking at", "making"],
        before: &["a"],
        after: &["a", "d"],
    },
    Change {
        mount: "/cp",
        command: &["cp", "/a", "/b"],
        path: "/cp/",
        words: &["copying", "looking at", "reading", "writing", "publishing"],
        before: &["a"],
        after: &["a", "b"],
    },
];

/// Result that a command reports.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reported {
    Done,
    /// Nothing was changed.
    NotDone,
    /// The change may have happened, or a part of it.
    Partial,
    /// The change may have happened or not.
    Unknown,
    /// The master was still working on an attempt when the command gave up.
    Unanswered,
}

impl Reported {
    /// Parses the error message of a failed command.
    fn from_error(said: &str) -> Self {
        if said.contains("it may have happened, or a part of it") {
            Self::Partial
        } else if said.contains("it is unknown whether the file was published") {
            Self::Unknown
        } else if said.contains("may still take effect") {
            Self::Unanswered
        } else {
            Self::NotDone
        }
    }
}

/// Returns the files and the empty directories below a directory of a bucket.
fn names_below(prefix: &Prefix, dir: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (name, is_dir) in prefix.entries(dir) {
        let name = if dir.is_empty() { name } else { format!("{dir}/{name}") };
        let descendants = if is_dir { names_below(prefix, &name) } else { Vec::new() };
        // SeaweedFS still lists a directory for a while after its last file was deleted.
        if descendants.is_empty() && prefix.has(&name) {
            found.push(name);
        }
        found.extend(descendants);
    }
    found
}

/// Runs a change repeatedly and starts the outage one request later each time, until all requests succeed. When the
/// store is back, the reported result must be true: the change is done, nothing was changed, or the command completes
/// it when it is repeated.
fn interrupt_at_every_request(local: &Process, change: &Change) {
    let mut counts = [0; 5];
    let content = noise(1000, 94);
    let mut requests = 0;
    let mut slow_answers = 0;
    while requests < REQUESTS_MAX {
        let mount = format!("{}{requests}-{slow_answers}", change.mount);
        let prefix = Prefix::new(&format!("away{mount}"));
        let in_mount = |path: &str| path.replacen(change.mount, &mount, 1);
        for name in change.before {
            prefix.put(name, content.clone());
        }
        let mut proxy = Proxy::start(prefix.endpoint());
        let options = ["--sync-interval", "0", "--option", "retry_timeout=1s"];
        prefix.mount_through(&format!("http://{}", proxy.address()), local, &mount, &options);
        let command: Vec<_> = change
            .command
            .iter()
            .map(|word| if word.starts_with('/') { format!("{mount}{word}") } else { (*word).to_owned() })
            .collect();
        let mut arguments = vec!["--timeout", "3s"];
        arguments.extend(command.iter().map(String::as_str));
        proxy.close_after(requests as i64);
        let output = local.try_run(&arguments);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        if said.contains("did not answer within") && slow_answers < SLOW_ANSWERS_MAX {
            // The disk of the master's log was busier than the timeout allows. That says nothing about the outage.
            slow_answers += 1;
            continue;
        }
        let found = || names_below(&prefix, "");
        let contains_any = |words: &[&str]| words.iter().any(|words| said.contains(words));
        let reported = if output.status.success() { Reported::Done } else { Reported::from_error(&said) };
        if reported != Reported::Done {
            let has_operation = said.contains(&in_mount(change.path)) && contains_any(change.words);
            assert!(
                has_operation && contains_any(&["does not answer", "has not answered"]),
                "{requests}: {command:?}: {said}"
            );
            assert!(said.contains("check that it runs"), "{requests}: {command:?}: {said}");
        }
        counts[reported as usize] += 1;
        if reported == Reported::Partial && counts[reported as usize] == 1 && change.mount == "/rm" {
            // A second change of the path waits for the interrupted one. Use a timeout that is longer than that wait,
            // so that the master's error arrives. Regression: that error mentioned only "other operations".
            // The client's last attempt stays queued and runs when the store is back, so it must create nothing.
            let said = local.fails(5, &["--timeout", "40s", "rm", &in_mount(change.path)]);
            for words in ["was being changed", "deleting /rm", "does not answer", "it may have happened"] {
                assert!(said.contains(words), "{words}: {said}");
            }
        }
        proxy.close();
        proxy.open();
        if reported == Reported::Unknown {
            // Once the master knows the result, the path can be written again.
            poll("the path is free", || {
                let forced = [&command[..1], &["--force".to_owned()], &command[1..]].concat();
                let output = local.command(&[]).args(forced).output().unwrap();
                let said = || String::from_utf8_lossy(&output.stderr).into_owned();
                output.status.success().then_some(()).ok_or_else(said)
            });
        }
        if matches!(reported, Reported::Partial | Reported::Unanswered) {
            // As soon as the master knows what has happened, the command is refused or completes the change.
            poll("the repeated command ends", || {
                let output = local.try_run(&arguments);
                let said = String::from_utf8_lossy(&output.stderr).into_owned();
                let is_over = output.status.success()
                    || ["no such file", "already exists"].iter().any(|words| said.contains(words));
                is_over.then_some(()).ok_or(said)
            });
        }
        let expected = if reported == Reported::NotDone { change.before } else { change.after };
        poll("the bucket matches the reported result", || match found() {
            names if names == expected => Ok(()),
            names => Err(format!("{requests}: {names:?} after {command:?} said {said}")),
        });
        for name in expected {
            let stat = local.try_run(&["stat", &format!("{mount}/{name}")]);
            assert!(stat.status.success(), "{requests}: {stat:?} after {command:?} said {said}");
            // `d` is a directory without content.
            assert!(*name == "d" || prefix.get(name).unwrap() == content, "{name}");
        }
        local.run(&["mount", "rm", &mount]);
        if reported == Reported::Done {
            println!(
                "{:?}: {requests} outages: {counts:?} done, not done, partial, unknown, unanswered",
                change.command
            );
            assert!(counts[Reported::NotDone as usize] + counts[Reported::Unanswered as usize] > 0, "{counts:?}");
            assert!(counts[Reported::Partial as usize] > 0 || change.mount == "/cp", "{counts:?}");
            return;
        }
        requests += 1;
    }
    panic!("{:?} makes more than {REQUESTS_MAX} requests", change.command);
}

/// A user whose `rm -r` was interrupted by an outage needs to know whether anything has changed, and can repeat it.
#[test]
fn interrupted_change_reports_whether_anything_happened() {
    let local = Process::local(&[]);
    std::thread::scope(|scope| {
        for change in &CHANGES {
            scope.spawn(|| interrupt_at_every_request(&local, change));
        }
    });
}
