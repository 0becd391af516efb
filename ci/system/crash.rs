//! kill -9 at random moments during writes: acknowledged files are complete, other files are complete or absent, and no
//! temporary files are left.
//!
//! Each path has one writer, so its possible contents are known: the last acknowledged one, and all later attempts
//! without a response. The under-stores are checked while no process runs, the namespace after the restart.

use crate::cluster::worker;
use crate::support::{Process, files_below, noise, poll, random};
use citius_client::{Client, Config, CreateOptions, Local, Persistence, Status, WriteType};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const ROUNDS: u64 = if option_env!("CITIUS_FULL_SIZE").is_some() { 100 } else { 30 };
/// Rounds of the test in which only the worker is killed.
const WORKER_ROUNDS: u64 = 30;
/// How long to wait for the first acknowledged close of a round.
const ACK_TIMEOUT: Duration = Duration::from_secs(2);
const WRITERS: u64 = 4;
/// Paths per writer and mount: few, so that most writes are overwrites.
const PATHS: u64 = 4;
const BLOCK_BYTES: u32 = 2 << 20;
const LENGTH_MAX: usize = 5 << 20;
/// Maximum start offset of a content in the shared pseudo-random bytes.
const SHIFT_MAX: u64 = 1 << 20;

/// Content of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Nothing,
    /// A range of the shared pseudo-random bytes.
    Bytes {
        start: usize,
        length: usize,
    },
    /// The file was in memory only, and the memory is lost.
    Lost,
}

/// Possible contents of a path.
struct Possible {
    /// In the namespace, after a restart.
    visible: Vec<Content>,
    /// In the under-store.
    stored: Vec<Content>,
}

impl Possible {
    fn new() -> Self {
        Self { visible: vec![Content::Nothing], stored: vec![Content::Nothing] }
    }

    /// Adds a write or a deletion that may have happened.
    fn add(&mut self, content: Content, in_store: bool) {
        self.visible.push(content);
        if in_store {
            self.stored.push(content);
        }
    }

    /// Records a write or a deletion that has certainly happened.
    fn set(&mut self, content: Content, in_store: bool) {
        self.visible = vec![content];
        if in_store {
            self.stored = vec![content];
        }
    }
}

/// Possible contents of all paths.
#[derive(Default)]
struct Oracle {
    paths: Mutex<BTreeMap<String, Possible>>,
    /// Changed under the lock of `paths`. Reports from writers of earlier rounds are ignored.
    round: AtomicU64,
    acknowledged: AtomicU64,
}

impl Oracle {
    /// Records what a writer knows about a path. Returns `false` if its round is over: the writer must not make the
    /// change then, because the master may have survived the kill.
    fn record(&self, round: u64, path: &str, change: impl FnOnce(&mut Possible)) -> bool {
        let mut paths = self.paths.lock().unwrap();
        let is_current = self.round.load(Ordering::Relaxed) == round;
        if is_current {
            change(paths.entry(path.to_owned()).or_insert_with(Possible::new));
        }
        is_current
    }

    /// Starts the next round. Results that writers have not recorded yet stay uncertain.
    fn next_round(&self) {
        let _paths = self.paths.lock().unwrap();
        self.round.fetch_add(1, Ordering::Relaxed);
    }

    fn for_each(&self, mut check: impl FnMut(&str, &mut Possible)) {
        for (path, possible) in self.paths.lock().unwrap().iter_mut() {
            check(path, possible);
        }
    }
}

/// A cluster with a folder mounted at /data, and the expected contents.
struct Fixture {
    process: Process,
    /// The process to kill, if it is not `process`.
    worker: Option<Process>,
    data: tempfile::TempDir,
    noise: Arc<Vec<u8>>,
    oracle: Arc<Oracle>,
}

impl Fixture {
    /// Starts master and worker in one process.
    fn new() -> Self {
        Self::with_master(|mount| Process::local(&["--mount", mount]))
    }

    /// Starts master and worker as two processes.
    fn with_separate_worker() -> Self {
        let master = |mount: &str| Process::start(&["master", "--listen", "127.0.0.1:0", "--mount", mount]);
        let mut fixture = Self::with_master(master);
        fixture.worker = Some(worker(&fixture.process));
        fixture
    }

    fn with_master(start: impl FnOnce(&str) -> Process) -> Self {
        let data = tempfile::tempdir().unwrap();
        let process = start(&format!("/data={}", data.path().display()));
        let noise = Arc::new(noise(LENGTH_MAX + SHIFT_MAX as usize, 1));
        Self { process, worker: None, data, noise, oracle: Arc::default() }
    }

    /// The process to kill.
    fn victim(&mut self) -> &mut Process {
        self.worker.as_mut().unwrap_or(&mut self.process)
    }

    fn root(&self) -> PathBuf {
        self.process.home.join("root")
    }

    /// Returns the file of a path in the under-store.
    fn stored_path(&self, path: &str) -> PathBuf {
        match path.strip_prefix("/data/") {
            Some(within) => self.data.path().join(within),
            None => self.root().join(&path[1..]),
        }
    }

    /// Checks that each file in both under-stores has a possible content. No process may run meanwhile.
    fn check_stores(&self) {
        let mut found: Vec<PathBuf> = files_below(self.data.path());
        found.extend(files_below(&self.root()));
        found.retain(|path| !is_temporary(path));
        self.oracle.for_each(|path, possible| {
            let stored_path = self.stored_path(path);
            found.retain(|path| *path != stored_path);
            let bytes = std::fs::read(&stored_path).ok();
            let content = possible.stored.iter().rev().find(|content| self.matches(**content, bytes.as_deref()));
            let Some(content) = content else {
                panic!(
                    "{} has {:?} bytes, which is none of {:?}",
                    stored_path.display(),
                    bytes.map(|bytes| bytes.len()),
                    possible.stored
                );
            };
            // A logged deletion may still be carried out after the restart.
            let content = *content;
            possible.stored.retain(|other| *other == content || *other == Content::Nothing);
        });
        assert!(found.is_empty(), "unexpected files: {found:?}");
    }

    fn matches(&self, content: Content, bytes: Option<&[u8]>) -> bool {
        match (content, bytes) {
            (Content::Nothing, None) => true,
            (Content::Bytes { start, length }, Some(bytes)) => bytes == &self.noise[start..start + length],
            _ => false,
        }
    }

    /// Checks that each path in the namespace has a possible content. After recovery this content is final. Before,
    /// recovery may still find out that a publication of the killed process has succeeded.
    fn check_namespace(&self, client: &Client, is_recovered: bool) {
        self.oracle.for_each(|path, possible| {
            let (state, bytes) = read_state(client, path);
            let is_match = |content: &&Content| match state {
                State::Absent => **content == Content::Nothing,
                State::Lost => **content == Content::Lost,
                State::Readable => self.matches(**content, Some(&bytes)),
            };
            let Some(content) = possible.visible.iter().rev().find(is_match).copied() else {
                panic!("{path} is {state:?} with {} bytes, which is none of {:?}", bytes.len(), possible.visible);
            };
            if is_recovered {
                possible.visible = vec![content];
            }
        });
    }

    /// Waits until recovery has completed or aborted all changes of the killed process.
    fn wait_recovered(&self, client: &Client) {
        poll("no publication and no change of names is pending", || {
            let warnings = client.cluster().unwrap().warnings;
            let pending =
                warnings.iter().find(|words| words.contains("published") || words.contains("namespace change"));
            pending.map_or(Ok(()), |words| Err(words.clone()))
        });
    }

    /// Waits until recovery has removed the temporary files of the killed process.
    fn wait_clean(&self) {
        poll("no temporary file is left in the under-stores", || {
            let left = files_below(self.data.path())
                .into_iter()
                .chain(files_below(&self.root()))
                .find(|path| is_temporary(path));
            left.map_or(Ok(()), |path| Err(format!("{}", path.display())))
        });
    }
}

/// State of a path in the namespace.
#[derive(Clone, Copy, Debug)]
enum State {
    Absent,
    Lost,
    Readable,
}

/// Stats and reads a path, and checks that a lost file is still listed.
fn read_state(client: &Client, path: &str) -> (State, Vec<u8>) {
    let info = match client.stat(path) {
        Ok(info) => info,
        Err(error) if error.status() == Status::NotFound => return (State::Absent, Vec::new()),
        Err(error) => panic!("{error:?}"),
    };
    if info.persistence == Persistence::Lost {
        match client.open(path).and_then(|file| file.read_at(&mut [0; 1], 0)) {
            Err(error) => assert_eq!(error.status(), Status::DataLost, "{path}"),
            // Recovery has found another version meanwhile.
            Ok(_) => return read_state(client, path),
        }
        let name = path.rsplit('/').next().unwrap();
        let parent = if path.starts_with("/data/") { "/data" } else { "/" };
        let listed: Vec<_> = client.list(parent).unwrap().map(|entry| entry.unwrap().path).collect();
        assert!(listed.iter().any(|entry| entry.ends_with(name)), "{path} is lost and not listed: {listed:?}");
        return (State::Lost, Vec::new());
    }
    let file = client.open(path).unwrap();
    let mut bytes = vec![0; file.len() as usize];
    match file.read_exact_at(&mut bytes, 0) {
        Err(error) if error.status() == Status::VersionChanged => read_state(client, path),
        read => {
            read.unwrap();
            (State::Readable, bytes)
        }
    }
}

fn is_temporary(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str().to_string_lossy().starts_with(".citius-staging"))
}

/// Writes and deletes files until the process is killed.
fn run_writer(client: &Client, writer: u64, round: u64, seed: u64, noise: &[u8], oracle: &Oracle) {
    let mut state = seed;
    while oracle.round.load(Ordering::Relaxed) == round {
        let i = random(&mut state) % PATHS;
        let path = match random(&mut state) % 2 {
            0 => format!("/data/w{writer}-{i}"),
            _ => format!("/w{writer}-{i}"),
        };
        if random(&mut state).is_multiple_of(12) {
            if !oracle.record(round, &path, |possible| possible.add(Content::Nothing, true)) {
                return;
            }
            match client.delete(&path, false) {
                Ok(()) => drop(oracle.record(round, &path, |possible| possible.set(Content::Nothing, true))),
                Err(error) if matches!(error.status(), Status::NotFound | Status::FileBusy) => {}
                Err(_) => return,
            }
            continue;
        }
        let write_type = match random(&mut state) % 6 {
            0 | 1 => WriteType::Through,
            2 => WriteType::MustCache,
            _ => WriteType::CacheThrough,
        };
        let length = match random(&mut state) % 8 {
            0 => 0,
            1 => 1,
            2 => 4096,
            3 => (BLOCK_BYTES as usize) + 1,
            4 => random(&mut state) as usize % LENGTH_MAX,
            _ => random(&mut state) as usize % 100_000,
        };
        let start = (random(&mut state) % SHIFT_MAX) as usize;
        let options =
            CreateOptions { overwrite: true, write_type, block_bytes: BLOCK_BYTES, ..CreateOptions::default() };
        let mut file = match client.create(&path, options) {
            Ok(file) => file,
            Err(error) if error.status() == Status::FileBusy => continue,
            Err(_) => return,
        };
        let in_store = write_type != WriteType::MustCache;
        // A must-cache file is lost at the next restart, unless it is empty.
        let survives = in_store || length == 0;
        let content = if survives { Content::Bytes { start, length } } else { Content::Lost };
        if file.append(&noise[start..start + length]).is_err() {
            return;
        }
        if !oracle.record(round, &path, |possible| possible.add(content, in_store)) || file.close().is_err() {
            return;
        }
        oracle.record(round, &path, |possible| possible.set(content, in_store));
        oracle.acknowledged.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn acknowledged_files_survive_kills() {
    kill_repeatedly(Fixture::new(), ROUNDS);
}

/// The master keeps running, and completes or aborts the publications of the killed worker.
#[test]
fn acknowledged_files_survive_kills_of_the_worker() {
    kill_repeatedly(Fixture::with_separate_worker(), WORKER_ROUNDS);
}

fn kill_repeatedly(mut fixture: Fixture, rounds: u64) {
    let seed = std::env::var("CITIUS_TEST_SEED").map_or_else(
        |_| std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos() as u64 | 1,
        |text| text.parse().unwrap(),
    );
    println!("CITIUS_TEST_SEED={seed}");
    let mut state = seed;
    let mut writers = Vec::new();
    for round in 0..rounds {
        for writer in 0..WRITERS {
            // Half of the writers may use mapped memory, the others use TCP only.
            let local = if writer % 2 == 0 { Local::Auto } else { Local::Never };
            let timeout = Duration::from_millis(500);
            let config = Config { local, timeout, transfer_timeout: timeout, ..Config::default() };
            let client = fixture.process.client_with(config);
            let noise = Arc::clone(&fixture.noise);
            let oracle = Arc::clone(&fixture.oracle);
            let seed = random(&mut state);
            writers.push(std::thread::spawn(move || run_writer(&client, writer, round, seed, &noise, &oracle)));
        }
        if round % 2 == 0 {
            // On a busy machine, the kills would come before any close.
            let before = fixture.oracle.acknowledged.load(Ordering::Relaxed);
            let started = std::time::Instant::now();
            while fixture.oracle.acknowledged.load(Ordering::Relaxed) == before && started.elapsed() < ACK_TIMEOUT {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        std::thread::sleep(Duration::from_micros(1_000 + random(&mut state) % 100_000));
        fixture.victim().kill();
        // Give the responses in transit time to arrive. A change that has no response by then may or may not have
        // happened. Do not wait for the writers to exit, because each keeps trying for a while to abort its write at
        // the killed master.
        std::thread::sleep(Duration::from_millis(10));
        fixture.oracle.next_round();
        println!("round {round}: {} closes acknowledged", fixture.oracle.acknowledged.load(Ordering::Relaxed));
        fixture.check_stores();
        fixture.victim().restart();
        let client = fixture.process.client();
        fixture.check_namespace(&client, false);
        fixture.wait_recovered(&client);
        fixture.check_namespace(&client, true);
        fixture.wait_clean();
    }
    for writer in writers {
        writer.join().unwrap();
    }
    let acknowledged = fixture.oracle.acknowledged.load(Ordering::Relaxed);
    assert!(acknowledged > rounds / 3, "only {acknowledged} closes were acknowledged: too few for this test");
}

#[test]
fn lost_must_cache_file_is_reported_and_can_be_replaced_or_deleted() {
    let mut fixture = Fixture::new();
    let client = fixture.process.client();
    let must_cache = CreateOptions { write_type: WriteType::MustCache, ..CreateOptions::default() };
    for path in ["/data/gone", "/data/again"] {
        let mut file = client.create(path, must_cache).unwrap();
        file.append(&fixture.noise[..3_000_000]).unwrap();
        file.close().unwrap();
        assert!(fixture.process.run(&["cat", path]) == fixture.noise[..3_000_000]);
    }
    fixture.process.run(&["mkdir", "/data/kept"]);
    fixture.process.kill();
    fixture.process.restart();

    let said = fixture.process.fails(6, &["cat", "/data/gone"]);
    assert!(said.contains("/data/gone") && said.contains("memory"), "{said}");
    assert_eq!(fixture.process.text(&["ls", "/data"]), "again\ngone\nkept/\n");
    let stat = fixture.process.json(&["stat", "/data/gone"]);
    assert_eq!((stat["length"].as_u64(), stat["persisted"].as_bool()), (Some(3_000_000), Some(false)), "{stat}");

    fixture.process.run(&["rm", "/data/gone"]);
    fixture.process.fails(3, &["cat", "/data/gone"]);
    let client = fixture.process.client();
    let mut file = client.create("/data/again", CreateOptions { overwrite: true, ..CreateOptions::default() }).unwrap();
    file.append(b"again").unwrap();
    file.close().unwrap();
    assert_eq!(fixture.process.text(&["cat", "/data/again"]), "again");
    assert_eq!(std::fs::read(fixture.data.path().join("again")).unwrap(), b"again");
    assert_eq!(fixture.process.text(&["ls", "/data"]), "again\nkept/\n");
}

#[test]
fn mounts_and_names_survive_kills() {
    let mut fixture = Fixture::new();
    let other = tempfile::tempdir().unwrap();
    crate::support::put(other.path().join("f"), b"there");
    fixture.process.run(&["mount", "add", "/other", &other.path().display().to_string(), "--read-only"]);
    fixture.process.run(&["mkdir", "-p", "/data/a/b"]);
    fixture.process.run(&["mv", "/data/a", "/data/c"]);
    for _ in 0..3 {
        fixture.process.kill();
        fixture.process.restart();
        assert_eq!(fixture.process.text(&["cat", "/other/f"]), "there");
        fixture.process.fails(4, &["rm", "/other/f"]);
        assert_eq!(fixture.process.text(&["ls", "/data/c"]).trim(), "b/");
        fixture.process.fails(3, &["ls", "/data/a"]);
    }
    fixture.process.run(&["mount", "rm", "/other"]);
    fixture.process.kill();
    fixture.process.restart();
    fixture.process.fails(3, &["cat", "/other/f"]);
}
