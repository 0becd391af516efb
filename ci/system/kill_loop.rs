//! Reads and `async-through` writes pass through a small memory tier and a disk tier, while Citius is killed again and
//! again. Every byte that is read must be right, and no acknowledged file may be lost.
//!
//! | variable | default | full size |
//! |---|---|---|
//! | `CITIUS_KILL_DATA_MIB`: acknowledged data; memory is a tenth of it, the disk tier four tenths | 640 | 10240 |
//! | `CITIUS_KILL_ROUNDS` | 6 | 50 |
//! | `CITIUS_KILL_SEED` | 1 | |
//! | `CITIUS_TEST_BIN`: the program | that of this build | a release build |

use crate::async_through::wait_for_empty_journal;
use crate::support::{Process, TIMEOUT, files_below, noise, poll, random};
use citius_client::{Client, Config, CreateOptions, Error, Local, Status, WriteType};
use citius_testbed::servers::Ports;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

const PIECE_BYTES: usize = 1 << 20;
const PAUSE: Duration = Duration::from_millis(5);

/// The state that all threads share. Each file is named `START+LENGTH`, and contains that slice of `noise`.
struct Workload {
    noise: Vec<u8>,
    acknowledged: Mutex<Vec<String>>,
    acknowledged_bytes: AtomicU64,
    /// Writers pause when this many bytes are acknowledged.
    bytes_max: AtomicU64,
    read_bytes: AtomicU64,
    /// Grows before each kill and after each restart, so it is odd while Citius is down.
    phase: AtomicU64,
    is_over: AtomicBool,
}

/// Ends all threads when one ends, also by a panic.
struct EndsAll<'a>(&'a Workload);

impl Drop for EndsAll<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

impl Workload {
    fn content(&self, name: &str) -> &[u8] {
        let (start, length) = name.split_once('+').unwrap();
        &self.noise[start.parse().unwrap()..][..length.parse().unwrap()]
    }

    fn write(&self, client: &Client, name: &str) -> Result<(), Error> {
        let length = self.content(name).len();
        // Cover both cases: a file with the default block size (0) stays cached when it is persisted, and a file with
        // another block size does not.
        let block_bytes = if length.is_multiple_of(2) { 0 } else { 4 << 20 };
        let options = CreateOptions { write_type: WriteType::AsyncThrough, block_bytes, ..CreateOptions::default() };
        let mut writer = client.create(&format!("/data/{name}"), options)?;
        writer.append(self.content(name))?;
        writer.close()?;
        self.acknowledged.lock().unwrap().push(name.to_owned());
        self.acknowledged_bytes.fetch_add(length as u64, SeqCst);
        Ok(())
    }

    fn check(&self, client: &Client, name: &str) {
        let file = client.open(&format!("/data/{name}")).unwrap();
        let content = self.content(name);
        assert_eq!(file.len(), content.len() as u64);
        let mut buffer = vec![0; PIECE_BYTES];
        for (piece, offset) in content.chunks(PIECE_BYTES).zip((0..).step_by(PIECE_BYTES)) {
            file.read_exact_at(&mut buffer[..piece.len()], offset).unwrap();
            assert!(buffer[..piece.len()] == *piece, "wrong bytes in {name} after {offset}");
        }
        self.read_bytes.fetch_add(content.len() as u64, SeqCst);
    }

    fn run_writer(&self, client: &Client, mut seed: u64) {
        let _ends_all = EndsAll(self);
        let half = self.noise.len() as u64 / 2;
        while !self.is_over.load(SeqCst) {
            if self.acknowledged_bytes.load(SeqCst) >= self.bytes_max.load(SeqCst) {
                std::thread::sleep(PAUSE);
                continue;
            }
            let length = (random(&mut seed) % half) >> [0, 0, 0, 8][random(&mut seed) as usize % 4];
            let phase = self.phase.load(SeqCst);
            if let Err(error) = self.write(client, &format!("{}+{length}", random(&mut seed) % half)) {
                let was_killed = phase % 2 == 1 || phase != self.phase.load(SeqCst);
                assert!(was_killed && error.status() != Status::Corrupt, "{error}");
            }
        }
    }

    /// Alternates between reading the newest file and a random one. Reads must succeed even across a restart.
    fn run_reader(&self, client: &Client, mut seed: u64) {
        let _ends_all = EndsAll(self);
        while !self.is_over.load(SeqCst) {
            // Pause when the readers are far ahead of the writers. They would otherwise take most of the test's time.
            if self.read_bytes.load(SeqCst) > 2 * self.acknowledged_bytes.load(SeqCst) {
                std::thread::sleep(PAUSE);
                continue;
            }
            let names = self.acknowledged.lock().unwrap().clone();
            self.check(client, names.last().unwrap());
            self.check(client, &names[random(&mut seed) as usize % names.len()]);
        }
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

#[test]
fn no_acknowledged_byte_is_lost_or_wrong() {
    let bytes = setting("CITIUS_KILL_DATA_MIB", 640) << 20;
    let rounds = setting("CITIUS_KILL_ROUNDS", 6);
    let mut seed = setting("CITIUS_KILL_SEED", 1);
    println!("seed {seed}");
    let data = tempfile::tempdir().unwrap();
    let tier = tempfile::tempdir().unwrap();
    let ports = Ports::<3>::take().unwrap();
    let mut local = Process::start(&[
        "local",
        "--shards=2",
        &format!("--listen=127.0.0.1:{}", ports[0]),
        &format!("--data-listen=127.0.0.1:{}", ports[1]),
        &format!("--http-listen=127.0.0.1:{}", ports[2]),
        &format!("--memory={}", bytes / 10),
        &format!("--tier=ssd={}:{}", tier.path().display(), bytes / 10 * 4),
        &format!("--mount=/data={}", data.path().display()),
    ]);
    let work = &Workload {
        noise: noise(bytes as usize / 50, seed),
        acknowledged: Mutex::default(),
        acknowledged_bytes: AtomicU64::new(0),
        bytes_max: AtomicU64::new(0),
        read_bytes: AtomicU64::new(0),
        phase: AtomicU64::new(0),
        is_over: AtomicBool::new(false),
    };
    let config = |local| Config { local, timeout: TIMEOUT, transfer_timeout: TIMEOUT, ..Config::default() };
    let clients = [Local::Always, Local::Never].map(|kind| local.client_with(config(kind)));
    work.write(&clients[0], "0+1").unwrap();
    let mut recovered = 0;
    std::thread::scope(|scope| {
        let _ends_all = EndsAll(work);
        for client in &clients {
            let seeds = (random(&mut seed), random(&mut seed));
            scope.spawn(move || work.run_writer(client, seeds.0));
            scope.spawn(move || work.run_reader(client, seeds.1));
        }
        for round in 1..=rounds {
            // Let the writers run one round ahead, so that they are still writing when the process is killed.
            work.bytes_max.store(bytes * (round + 1) / rounds, SeqCst);
            poll("the data of a round is written", || match work.acknowledged_bytes.load(SeqCst) {
                written if written >= bytes * round / rounds || work.is_over.load(SeqCst) => Ok(()),
                written => Err(format!("{written} bytes")),
            });
            std::thread::sleep(Duration::from_millis(random(&mut seed) % 50));
            work.phase.fetch_add(1, SeqCst);
            local.kill();
            local.restart();
            work.phase.fetch_add(1, SeqCst);
            recovered += clients[0].cluster().unwrap().backlog.files;
        }
    });

    let names = work.acknowledged.lock().unwrap().clone();
    names.iter().for_each(|name| work.check(&clients[1], name));
    clients[0].persist("/data").unwrap();
    names.iter().for_each(|name| work.check(&clients[0], name));
    assert!(names.iter().all(|name| data.path().join(name).exists()));
    poll("no temporary file is left", || {
        files_below(&data.path().join(citius_understore::STAGING)).pop().map_or(Ok(()), |left| Err(format!("{left:?}")))
    });
    // Every file in the under-store must be complete, even one whose close was interrupted.
    for path in files_below(data.path()) {
        assert!(std::fs::read(&path).unwrap() == work.content(path.file_name().unwrap().to_str().unwrap()), "{path:?}");
    }
    wait_for_empty_journal(&local);
    let on_disk: u64 = files_below(tier.path()).iter().filter_map(|path| Some(path.metadata().ok()?.len())).sum();
    assert!(recovered > 0 && on_disk > bytes / 100, "the kills met no backlog, or the disk tier was not used");
    let written = work.acknowledged_bytes.load(SeqCst) >> 20;
    let read = work.read_bytes.load(SeqCst) >> 20;
    println!("{rounds} kills, {} files, {written} MiB written, {read} MiB read, {recovered} recoveries", names.len());
}
