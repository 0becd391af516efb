//! Fault injection between a cluster and its bucket: a mixed workload meets thousands of HTTP faults, and all
//! guarantees hold.
//!
//! Each name is changed by one task and read by all, so its possible contents are known: the last acknowledged one, and
//! all later attempts. No read, through the mount or from the bucket, may return anything else. At the end, mount and
//! bucket must have the same content.

use crate::bucket::Prefix;
use crate::support::{Process, noise, poll, random};
use citius_client::{Client, Config, CreateOptions, Error, Status, WriteType};
use citius_testbed::servers::{FaultProxy, HttpFault};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Number of faults to inject; `ci/test --all` has time for more.
const FAULTS: u64 = if option_env!("CITIUS_FULL_SIZE").is_some() { 10_000 } else { 2_000 };
/// Time limit for the injection, on any machine.
const INJECTION_TIMEOUT: Duration = Duration::from_secs(FAULTS / 5);
/// Percentage of requests that fail.
const FAULT_PERCENT: u64 = 30;
const WRITERS: u64 = 8;
const READERS: u64 = 4;
/// Names that each writer uses in its own directory.
const NAMES: [&str; 6] = ["a", "b", "c", "d/x", "d/y", "d/e/z"];
const BLOCK_BYTES: u32 = 4 << 20;
/// Minimum size of a multipart upload; smaller files are a single PUT.
const LARGE_BYTES: usize = (8 << 20) + 1;
const LENGTH_MAX: usize = LARGE_BYTES + (1 << 20);
/// Maximum start offset of a content in the shared pseudo-random bytes.
const SHIFT_MAX: u64 = 1 << 20;
/// The retry budget (`engine/stores/contract/src/traffic/retry.rs`): its capacity, and the amounts that each request
/// and each second add. Master and worker have one each.
const RETRIES_MAX: f64 = 2.0 * 100.0;
const RETRIES_PER_REQUEST: f64 = 0.2;
const RETRIES_PER_SECOND: f64 = 2.0 * 1.0;

/// Content of a name: nothing, or start and length in the shared pseudo-random bytes.
type Content = Option<(usize, usize)>;

/// The contents that a name has had or may have had since the start, oldest first. In the first entry, the file does
/// not exist.
struct History {
    contents: Vec<Content>,
    /// The index in `contents` of the last content that the name has certainly had.
    certain: usize,
}

/// Expected contents of all names.
struct Truth {
    noise: Vec<u8>,
    names: Mutex<BTreeMap<String, History>>,
}

impl Truth {
    fn new() -> Self {
        Self { noise: noise(LENGTH_MAX + SHIFT_MAX as usize, 7), names: Mutex::default() }
    }

    fn bytes(&self, (start, length): (usize, usize)) -> &[u8] {
        &self.noise[start..start + length]
    }

    /// Adds a content that is certain or possible.
    fn record(&self, name: &str, content: Content, is_certain: bool) {
        let mut names = self.names.lock().unwrap();
        let history = names.entry(name.to_owned()).or_insert_with(|| History { contents: vec![None], certain: 0 });
        history.contents.push(content);
        if is_certain {
            history.certain = history.contents.len() - 1;
        }
    }

    /// Returns the index of the oldest content that a read which starts now may return.
    fn since(&self, name: &str) -> usize {
        self.names.lock().unwrap().get(name).map_or(0, |history| history.certain)
    }

    /// Whether any possible content since the index `since` matches.
    fn may_be(&self, name: &str, since: usize, matches: impl Fn(Content) -> bool) -> bool {
        match self.names.lock().unwrap().get(name) {
            Some(history) => history.contents[since..].iter().any(|content| matches(*content)),
            None => matches(None),
        }
    }

    /// Returns the content of a name if it is certain.
    fn certain(&self, name: &str) -> Content {
        let names = self.names.lock().unwrap();
        let history = names.get(name).filter(|history| history.certain + 1 == history.contents.len())?;
        history.contents[history.certain]
    }

    /// Whether any possible content since the index `since` has this length, and these bytes in this range.
    fn may_read(&self, name: &str, since: usize, length: u64, range: Range<usize>, bytes: &[u8]) -> bool {
        self.may_be(name, since, |content| {
            content.is_some_and(|content| {
                content.1 as u64 == length && self.bytes(content).get(range.clone()) == Some(bytes)
            })
        })
    }
}

/// State shared by all tasks.
struct Workload<'a> {
    storm: &'a FaultProxy,
    prefix: &'a Prefix,
    client: &'a Client,
    /// A client that does not map blocks.
    unmapped: &'a Client,
    truth: &'a Truth,
    failures: AtomicU64,
    /// Errors that do not name path, operation and cause.
    unclear_errors: Mutex<Vec<String>>,
    steps: Mutex<BTreeMap<&'static str, u64>>,
    deadline: Instant,
}

/// An operation on a path.
struct Action {
    name: &'static str,
    /// An error of this operation must contain one of these words.
    words: &'static [&'static str],
}

const READ: Action = Action { name: "read", words: &["reading", "looking at", "being read"] };
const WRITE: Action = Action { name: "write", words: &["writing", "publishing", "looking at", "making"] };
const DELETE: Action = Action { name: "delete", words: &["deleting", "looking at", "listing"] };
const RENAME: Action = Action { name: "rename", words: &["renaming", "looking at"] };
const LIST: Action = Action { name: "list", words: &["listing", "looking at"] };
const LOAD: Action = Action { name: "load", words: &["reading", "looking at", "being read"] };

/// Descriptions of the injected faults. Each error must contain one of them.
const CAUSES: [&str; 15] = [
    "InternalError",
    "HTTP 500",
    "is overloaded",
    "refused the keys (ExpiredToken",
    "denies access (HTTP 403",
    "does not answer (",
    "requests to it are paused",
    "under-store sent",
    "does not match the digest (CRC64/NVME)",
    "changed in the under-store",
    "the store does not say which bytes it sends",
    "expected a ListBucketResult",
    "document is incomplete",
    "the staged write",
    "the file was replaced",
];

impl Workload<'_> {
    /// Whether more faults must be injected.
    fn is_running(&self) -> bool {
        assert!(Instant::now() < self.deadline, "too few faults: {:?}", self.storm.injected());
        self.storm.injected().values().sum::<u64>() < FAULTS
    }

    /// Counts a successful step.
    fn done(&self, step: &'static str) {
        *self.steps.lock().unwrap().entry(step).or_insert(0) += 1;
    }

    /// Counts an error, and checks that it names the path, the operation and the cause.
    fn failed(&self, action: &Action, path: &str, error: &Error) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        let said = error.to_string();
        let contains_any = |words: &[&str]| words.iter().any(|words| said.contains(words));
        // A reader follows its file through a rename, so a read error may name the file's new path. That path is in the
        // same writer's directory, `top`.
        let top = path.split('/').take(3).collect::<Vec<_>>().join("/");
        let is_renamed = |name| said.contains(&format!("{top}/{name}:"));
        let names_path = said.contains(path) || action.words.contains(&"reading") && NAMES.iter().any(is_renamed);
        let is_clear = names_path && contains_any(action.words) && contains_any(&CAUSES);
        // A concurrent change of the path has an error of its own.
        let is_busy = error.status() == Status::FileBusy || said.contains("was being changed");
        let is_busy = is_busy && said.contains(path);
        if !is_clear && !is_busy {
            self.unclear_errors.lock().unwrap().push(format!("{}: {error:?}", action.name));
        }
    }

    /// Returns a random name of a writer.
    fn name(state: &mut u64, writer: u64) -> String {
        format!("w{writer}/{}", NAMES[random(state) as usize % NAMES.len()])
    }

    /// Returns a random name, if possible one that exists.
    fn existing_name(&self, state: &mut u64) -> String {
        let mut name = String::new();
        for _ in 0..NAMES.len() {
            let writer = random(state) % WRITERS;
            name = Self::name(state, writer);
            if self.truth.may_be(&name, self.truth.since(&name), |content| content.is_some()) {
                break;
            }
        }
        name
    }

    /// Writes, renames and deletes files.
    fn run_writer(&self, writer: u64) {
        let mut state = writer * 7919 + 1;
        while self.is_running() {
            match random(&mut state) % 20 {
                0..14 => self.write(&mut state, writer),
                14..17 => self.rename(&mut state, writer),
                17..19 => self.delete(&Self::name(&mut state, writer), false),
                _ => self.delete(&format!("w{writer}/d"), true),
            }
        }
    }

    fn write(&self, state: &mut u64, writer: u64) {
        let name = Self::name(state, writer);
        let path = format!("/data/{name}");
        let length = match random(state) % 8 {
            0 => 0,
            1..6 => random(state) as usize % 100_000,
            6 => (BLOCK_BYTES as usize) + 1,
            _ => LARGE_BYTES + random(state) as usize % (1 << 20),
        };
        let content = ((random(state) % SHIFT_MAX) as usize, length);
        let write_type = if random(state).is_multiple_of(2) { WriteType::CacheThrough } else { WriteType::Through };
        let block_bytes = if random(state).is_multiple_of(2) { BLOCK_BYTES } else { 0 };
        let options = CreateOptions { overwrite: true, parents: true, write_type, block_bytes };
        let mut file = match self.client.create(&path, options) {
            Ok(file) => file,
            Err(error) => return self.failed(&WRITE, &path, &error),
        };
        if let Err(error) = file.append(self.truth.bytes(content)) {
            return self.failed(&WRITE, &path, &error);
        }
        self.truth.record(&name, Some(content), false);
        match file.close() {
            Ok(_) => {
                self.truth.record(&name, Some(content), true);
                self.done("write");
            }
            Err(error) => self.failed(&WRITE, &path, &error),
        }
    }

    fn rename(&self, state: &mut u64, writer: u64) {
        let from = Self::name(state, writer);
        let to = Self::name(state, writer);
        let Some(content) = self.truth.certain(&from).filter(|_| from != to) else { return };
        self.truth.record(&to, Some(content), false);
        self.truth.record(&from, None, false);
        let path = format!("/data/{from}");
        match self.client.rename(&path, &format!("/data/{to}"), true) {
            Ok(()) => {
                self.truth.record(&to, Some(content), true);
                self.truth.record(&from, None, true);
                self.done("rename");
            }
            // The target directory was never created, or was removed with its last file. The source must exist.
            Err(error) if error.status() == Status::NotFound && to.contains("/d/") => {
                let said = error.to_string();
                assert!(said.contains("no such directory; create it"), "{path} was there, and is not found: {said}");
            }
            Err(error) => self.failed(&RENAME, &path, &error),
        }
    }

    fn delete(&self, name: &str, recursive: bool) {
        let path = format!("/data/{name}");
        let is_in = |other: &&String| **other == name || other.starts_with(&format!("{name}/"));
        let deleted: Vec<_> = self.truth.names.lock().unwrap().keys().filter(is_in).cloned().collect();
        let record = |is_certain| deleted.iter().for_each(|name| self.truth.record(name, None, is_certain));
        let may_be_nothing =
            |name: &String| self.truth.may_be(name, self.truth.since(name), |content| content.is_none());
        let existing = deleted.iter().find(|name| !may_be_nothing(name));
        record(false);
        match self.client.delete(&path, recursive) {
            Ok(()) => {
                record(true);
                self.done("delete");
            }
            Err(error) if error.status() == Status::NotFound => {
                assert!(existing.is_none(), "{existing:?} must exist, but {path} is not found: {error}");
            }
            Err(error) => self.failed(&DELETE, &path, &error),
        }
    }

    /// Reads files completely or partly, from the cache or the bucket. Sometimes lists or loads instead.
    fn run_reader(&self, reader: u64) {
        let mut state = reader * 104_729 + 1;
        while self.is_running() {
            let writer = random(&mut state) % WRITERS;
            match random(&mut state) % 24 {
                0..5 => self.list(&format!("w{writer}")),
                5 => self.load(writer),
                _ => {
                    let name = self.existing_name(&mut state);
                    self.read(&mut state, &name);
                }
            }
        }
    }

    fn read(&self, state: &mut u64, name: &str) {
        let path = format!("/data/{name}");
        let since = self.truth.since(name);
        // The first client maps blocks, and so fetches them whole. The second fetches only the requested range.
        let client = if random(state).is_multiple_of(2) { self.client } else { self.unmapped };
        let read = client.open(&path).and_then(|file| {
            if !random(state).is_multiple_of(4) {
                file.free()?;
            }
            let length = file.len();
            let start = if random(state).is_multiple_of(2) { 0 } else { random(state) % (length + 1) };
            let wanted = if random(state).is_multiple_of(2) { length - start } else { random(state) % 300_000 };
            let mut bytes = vec![0; wanted.min(length - start) as usize];
            file.read_exact_at(&mut bytes, start)?;
            Ok((length, start as usize, bytes))
        });
        match read {
            Ok((length, start, bytes)) => {
                let range = start..start + bytes.len();
                let is_right = self.truth.may_read(name, since, length, range.clone(), &bytes);
                assert!(is_right, "{path}: wrong bytes in {range:?} of {length}");
                self.done("read");
            }
            Err(error) if error.status() == Status::NotFound => {
                let is_right = self.truth.may_be(name, since, |content| content.is_none());
                assert!(is_right, "{path} must exist, but is not found: {error}");
                self.done("miss");
            }
            Err(error) => self.failed(&READ, &path, &error),
        }
    }

    fn list(&self, dir: &str) {
        let path = format!("/data/{dir}");
        let listed: Result<Vec<_>, _> = self.client.list(&path).and_then(Iterator::collect);
        match listed {
            Ok(listed) => {
                for entry in listed {
                    let name = entry.path.rsplit('/').next().unwrap();
                    assert!(["a", "b", "c", "d"].contains(&name), "{path} has an unexpected entry {name}");
                }
                self.done("list");
            }
            Err(error) if error.status() == Status::NotFound => {}
            Err(error) => self.failed(&LIST, &path, &error),
        }
    }

    fn load(&self, writer: u64) {
        let mut paths = NAMES.iter().map(|name| format!("/data/w{writer}/{name}"));
        self.client.load_all(
            4,
            |_| paths.next(),
            |path, loaded| match loaded {
                Ok(_) => self.done("load"),
                Err(error) if error.status() == Status::NotFound => {}
                Err(error) => self.failed(&LOAD, &path, &error),
            },
        );
    }

    /// Reads the bucket directly, without faults: published files must be complete.
    fn run_bucket_reader(&self) {
        let mut state = 31;
        while self.is_running() {
            let writer = random(&mut state) % WRITERS;
            let name = Self::name(&mut state, writer);
            let since = self.truth.since(&name);
            let Ok(found) = self.prefix.try_get(&name) else { continue };
            let is_right = self
                .truth
                .may_be(&name, since, |content| content.map(|content| self.truth.bytes(content)) == found.as_deref());
            assert!(is_right, "{name} has unexpected content of {:?} bytes", found.map(|bytes| bytes.len()));
            self.done("bucket read");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Checks the final state: each name in the bucket has a possible content, and mount and cache have the same.
    fn verify(&self) {
        poll("no change is pending", || {
            let warnings = self.client.cluster().unwrap().warnings;
            let open = warnings.iter().find(|words| words.contains("published") || words.contains("namespace change"));
            open.map_or(Ok(()), |words| Err(words.clone()))
        });
        let mut existing = 0;
        for writer in 0..WRITERS {
            for name in NAMES.map(|name| format!("w{writer}/{name}")) {
                let found = self.prefix.get(&name);
                let is_right = self.truth.may_be(&name, self.truth.since(&name), |content| {
                    content.map(|content| self.truth.bytes(content)) == found.as_deref()
                });
                assert!(is_right, "{name} has unexpected content of {:?} bytes", found.map(|bytes| bytes.len()));
                existing += u64::from(found.is_some());
                let path = format!("/data/{name}");
                for cache_state in ["unchanged", "cold", "warm"] {
                    let read = self.client.open(&path).and_then(|file| {
                        if cache_state == "cold" {
                            file.free()?;
                        }
                        let mut bytes = vec![0; file.len() as usize];
                        file.read_exact_at(&mut bytes, 0).map(|()| bytes)
                    });
                    let read = match read {
                        Err(error) if error.status() == Status::NotFound => None,
                        read => Some(read.unwrap()),
                    };
                    assert!(read == found, "{path}, cache {cache_state}: the content differs from the bucket");
                }
            }
            let mut listed = self.prefix.entries(&format!("w{writer}"));
            listed.retain(|(name, _)| !["a", "b", "c", "d"].contains(&name.as_str()));
            assert!(listed.is_empty(), "unexpected entries: {listed:?}");
        }
        assert!(existing > 0);
        // An upload is left behind if the response with its id was lost. That is not a failure, because garbage
        // collection removes such uploads when they are old.
        println!("{} uploads without a known id", self.prefix.uploads().len());
    }
}

#[test]
fn guarantees_hold_under_thousands_of_bucket_faults() {
    let prefix = Prefix::new("storm");
    let storm = FaultProxy::start(prefix.endpoint().strip_prefix("http://").unwrap(), 1).unwrap();
    let local = Process::local(&[]);
    // Each open checks the store, and requests have short timeouts.
    let options = ["--sync-interval", "0", "--option", "request_timeout=3s", "--option", "retry_timeout=15s"];
    prefix.mount_through(&storm.endpoint(), &local, "/data", &options);
    let started = Instant::now();
    // The client must not time out first, or its error would not name the injected fault. So the timeout covers a
    // change that waits for another change, and then for each of its own requests to the store.
    let config = Config { timeout: Duration::from_secs(180), ..Config::default() };
    let client = local.client_with(config.clone());
    let unmapped = local.client_with(Config { map: false, ..config });
    let truth = Truth::new();
    let workload = Workload {
        storm: &storm,
        prefix: &prefix,
        client: &client,
        unmapped: &unmapped,
        truth: &truth,
        failures: AtomicU64::new(0),
        unclear_errors: Mutex::default(),
        steps: Mutex::default(),
        deadline: started + INJECTION_TIMEOUT,
    };
    for writer in 0..WRITERS {
        client.mkdir(&format!("/data/w{writer}"), false).unwrap();
    }
    storm.set_fault_percent(FAULT_PERCENT);
    std::thread::scope(|scope| {
        let workload = &workload;
        (0..WRITERS).for_each(|writer| drop(scope.spawn(move || workload.run_writer(writer))));
        (0..READERS).for_each(|reader| drop(scope.spawn(move || workload.run_reader(reader))));
        scope.spawn(move || workload.run_bucket_reader());
    });
    storm.set_fault_percent(0);
    let faults = storm.injected();
    let seconds = started.elapsed().as_secs_f64();
    let failures = workload.failures.load(Ordering::Relaxed);
    println!(
        "{} faults of {} requests in {seconds:.0} s: {faults:?}; {:?}, and {failures} failures",
        faults.values().sum::<u64>(),
        storm.requests(),
        workload.steps.lock().unwrap()
    );
    assert_eq!(faults.len(), HttpFault::KINDS, "each kind of fault must occur");
    let unclear = std::mem::take(&mut *workload.unclear_errors.lock().unwrap());
    assert!(unclear.is_empty(), "errors without path, operation or cause: {unclear:#?}");
    workload.verify();
    let traffic = local.under_store("/data");
    let count = |name: &str| traffic[name].as_u64().unwrap();
    let requests = count("read_requests") + count("other_requests");
    let retries = count("retries");
    println!("{retries} retries of {requests} requests, {} more denied", count("retries_denied"));
    let seconds = started.elapsed().as_secs_f64();
    let retries_max = RETRIES_MAX + RETRIES_PER_REQUEST * requests as f64 + RETRIES_PER_SECOND * seconds;
    assert!(retries > 0 && retries as f64 <= retries_max, "{retries} retries of {requests} requests in {seconds} s");
}
