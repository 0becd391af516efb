//! Injects faults into every kind of request while several clients use one bucket in memory. Acknowledged writes must
//! survive.

use std::{
    collections::{BTreeMap, HashSet},
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use crate::files::{collecting_sink, path};
use bytes::Bytes;
use citius_testbed::{Bucket, EmulatedStore, Request, RequestFault};
use citius_understore::{Condition, Depth, Error, FileId, Settled, Stat, UnderStore};

/// A pseudo-random generator with a fixed seed.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }
}

const NAMES: [&str; 6] = ["a", "b", "d/a", "d/b", "d/e/a", "x y/ü%"];
/// Clients that use one bucket concurrently, each with its own mount, like masters and workers.
const CLIENTS: usize = 4;
/// Steps of each client in one run.
const STEPS: u64 = 30;
/// Attempts per read: the first one, and `retries_max` more.
const READ_TRIES_MAX: usize = 6;
/// The retry budget (`traffic/retry.rs`): its capacity, and what each request and each second adds.
const RETRIES_HELD: f64 = 100.0;
const RETRIES_PER_REQUEST: f64 = 0.2;
const RETRIES_PER_SECOND: f64 = 1.0;

type Kinds = BTreeMap<RequestFault, u64>;

/// Part of the error message for a fault; `None` if the fault causes no error.
fn message_of(fault: RequestFault) -> Option<&'static str> {
    Some(match fault {
        RequestFault::None | RequestFault::Slow => return None,
        RequestFault::Fail => "the under-store failed: HTTP 500",
        RequestFault::Throttled => "memory is overloaded (503 SlowDown",
        RequestFault::Expired => "memory refused the keys (the token has expired",
        RequestFault::AnswerLost => "the under-store failed: the connection was reset",
        RequestFault::TimedOut => "the under-store took longer than",
        RequestFault::Unreachable => "memory does not answer (nobody listens",
        RequestFault::OtherVersion | RequestFault::ConditionIgnored => "changed in the under-store since it was opened",
        // A listed object that was deleted cannot be copied, and its directory is not empty.
        RequestFault::StaleKeys => "the directory is not empty",
        RequestFault::Truncated | RequestFault::WrongRange => "bytes instead of",
        RequestFault::CutOff | RequestFault::Overlong => "memory does not answer (the connection was reset",
        RequestFault::Damaged => "does not match the digest (CRC64/NVME)",
    })
}

/// All states that a name has, or may have had, in this run. The first state is "absent". Only the client that owns the
/// name adds states: before each change, and again when its result is known. A reader may therefore see the last
/// certain state or any later one.
#[derive(Default)]
struct History {
    states: Vec<Option<Bytes>>,
    /// Index of the last state that is certain.
    certain: usize,
}

#[derive(Default)]
struct Histories(Mutex<BTreeMap<String, History>>);

impl Histories {
    fn add(&self, name: &str, state: Option<Bytes>, is_certain: bool) {
        let mut histories = self.0.lock().unwrap();
        let history = histories.entry(name.to_owned()).or_insert_with(|| History { states: vec![None], certain: 0 });
        history.states.push(state);
        if is_certain {
            history.certain = history.states.len() - 1;
        }
    }

    fn certain(&self, name: &str) -> usize {
        self.0.lock().unwrap().get(name).map_or(0, |history| history.certain)
    }

    /// Whether one of the possible states since index `since` matches.
    fn had(&self, name: &str, since: usize, is_it: impl Fn(Option<&Bytes>) -> bool) -> bool {
        match self.0.lock().unwrap().get(name) {
            Some(history) => history.states[since..].iter().any(|state| is_it(state.as_ref())),
            None => is_it(None),
        }
    }

    /// Whether the name may have changed since index `since`.
    fn moved(&self, name: &str, since: usize) -> bool {
        self.0.lock().unwrap().get(name).is_some_and(|history| history.states.len() > since + 1)
    }
}

/// Totals over all runs.
#[derive(Default)]
struct Tally {
    /// Injected faults by kind.
    injected: Mutex<Kinds>,
    /// Faults that an error message reported, by kind.
    reported: Mutex<Kinds>,
    /// Retries of the step with the most.
    retries_max: AtomicU64,
}

/// One client. It alone changes the names below its own directory, but reads those of all clients.
struct Client {
    bucket: Bucket,
    store: Arc<dyn UnderStore>,
    number: usize,
    expected: BTreeMap<String, Bytes>,
    histories: Arc<Histories>,
    tally: Arc<Tally>,
    /// Requests of the current step with their faults, in order.
    injected: Arc<Mutex<Vec<(Request, RequestFault)>>>,
    random: Random,
    next_id: u128,
}

/// In some runs, nearly every GET has the same one of these faults, so that even the last attempt fails.
const PERSISTENT_GET_FAULTS: [RequestFault; 6] = [
    RequestFault::CutOff,
    RequestFault::Overlong,
    RequestFault::Damaged,
    RequestFault::Truncated,
    RequestFault::WrongRange,
    RequestFault::ConditionIgnored,
];

/// Draws the fault for a request.
fn fault_of(request: Request, persistent: Option<RequestFault>, random: &mut Random) -> RequestFault {
    match (request, persistent) {
        (Request::Get, Some(fault)) if random.below(10) > 0 => return fault,
        _ if random.below(100) >= 25 => return RequestFault::None,
        _ => {}
    }
    match (request, random.below(14)) {
        (Request::Get, 0) => RequestFault::Truncated,
        (Request::Get, 1) => RequestFault::CutOff,
        (Request::Get, 2) => RequestFault::WrongRange,
        (Request::Get, 3) => RequestFault::ConditionIgnored,
        (Request::Get | Request::Head, 4 | 5) => RequestFault::OtherVersion,
        (Request::Get, 6) => RequestFault::Overlong,
        (Request::Get, 8..) => RequestFault::Damaged,
        (Request::Keys, 0..6) => RequestFault::StaleKeys,
        (_, 0..3) => RequestFault::AnswerLost,
        (_, 3..6) => RequestFault::TimedOut,
        (_, 6 | 7) => RequestFault::Unreachable,
        (_, 8 | 9) => RequestFault::Throttled,
        (_, 10) => RequestFault::Expired,
        (_, 11) => RequestFault::Slow,
        _ => RequestFault::Fail,
    }
}

impl Client {
    fn new(seed: u64, number: usize, bucket: &Bucket, run: &FaultRun) -> Self {
        let persistent = PERSISTENT_GET_FAULTS.get(seed as usize % (2 * PERSISTENT_GET_FAULTS.len())).copied();
        let seed = seed * CLIENTS as u64 + number as u64;
        let is_faulty = Arc::clone(&run.is_faulty);
        let tally = Arc::clone(&run.tally);
        let injected: Arc<Mutex<Vec<_>>> = Arc::default();
        let meeting = Arc::clone(&injected);
        let random = Mutex::new(Random(seed ^ 0xfa17));
        let bucket = bucket.client_with_faults(move |request, _| {
            let fault = match is_faulty.load(Relaxed) {
                true => fault_of(request, persistent, &mut random.lock().unwrap()),
                false => RequestFault::None,
            };
            meeting.lock().unwrap().push((request, fault));
            if fault != RequestFault::None {
                *tally.injected.lock().unwrap().entry(fault).or_insert(0) += 1;
            }
            fault
        });
        Self {
            store: bucket.mount("p"),
            bucket,
            number,
            expected: BTreeMap::new(),
            histories: Arc::clone(&run.histories),
            tally: Arc::clone(&run.tally),
            injected,
            random: Random(seed),
            next_id: 1,
        }
    }

    /// A random name that belongs to this client.
    fn name(&mut self) -> String {
        format!("t{}/{}", self.number, NAMES[self.random.below(NAMES.len() as u64) as usize])
    }

    /// Content that no other write has.
    fn content(&mut self) -> Bytes {
        let len = match self.random.below(4) {
            0 => 0,
            1 => self.random.below(5000),
            2 => (1 << 20) + self.random.below(3),
            _ => 2_500_000 + self.random.below(1000),
        };
        let seed = self.next_id as u64 * CLIENTS as u64 + self.number as u64;
        citius_testbed::noise(len as usize, seed).into()
    }

    async fn step(&mut self) {
        self.injected.lock().unwrap().clear();
        let retries = self.store.traffic().totals().retries;
        match self.random.below(24) {
            0..8 => self.write().await,
            8..13 => self.read_own().await,
            13..18 => self.read_another().await,
            18..20 => self.delete().await,
            20..23 => self.rename().await,
            _ => self.delete_tree().await,
        }
        let retries = self.store.traffic().totals().retries - retries;
        self.tally.retries_max.fetch_max(retries, Relaxed);
        self.check();
    }

    /// Checks an error message: it must name the operation, the path and the cause. The cause must be a fault of this
    /// step, unless `is_expected`.
    fn failed(&self, doing: &str, name: &str, error: &Error, is_expected: bool) {
        let reported = error.to_message(doing, name);
        assert!(reported.starts_with(&format!("{doing} {name}: ")), "{reported}");
        let injected = self.injected.lock().unwrap();
        let causes: HashSet<_> =
            injected.iter().map(|(_, fault)| *fault).filter(|fault| is_reported_as(error, &reported, *fault)).collect();
        assert!(is_expected || !causes.is_empty(), "no injected fault explains the error: {reported}: {injected:?}");
        for fault in causes {
            *self.tally.reported.lock().unwrap().entry(fault).or_insert(0) += 1;
        }
    }

    /// Writes, publishes and, after an error, settles a file, as the master does. The result decides what must exist
    /// afterwards.
    async fn write(&mut self) {
        let name = self.name();
        let mut content = self.content();
        let source = match self.random.below(4) {
            0 => self.expected.keys().nth(self.random.below(4) as usize).cloned(),
            _ => None,
        };
        // Sometimes the store copies an existing file instead.
        let source = match source {
            Some(from) => match self.store.stat(&path(&from)).await {
                Ok(stat) => {
                    content = self.expected[&from].clone();
                    Some((path(&from), stat))
                }
                Err(error) => return self.failed("looking at", &from, &error, false),
            },
            None => None,
        };
        let mut file_id = self.next_id.to_be_bytes();
        file_id[0] = self.number as u8;
        self.next_id += 1;
        let mut staged = match self.store.stage(&path(&name), FileId(file_id), None).await {
            Ok(staged) => staged,
            Err(error) => return self.failed("writing", &name, &error, false),
        };
        let (_, undetectable) = self.bucket.damaged();
        let written = async {
            match &source {
                Some((from, stat)) => staged.copy(from, &stat.token, stat.len).await?,
                None => {
                    for piece in content.chunks(700_001) {
                        staged.write(content.slice_ref(piece)).await?;
                    }
                }
            }
            staged.seal().await
        };
        let record = match written.await {
            Ok(record) => record,
            Err(error) => {
                self.failed("writing", &name, &error, false);
                // The record from before the seal is enough to settle the write.
                let begun = staged.record();
                drop(staged);
                assert_eq!(self.settled(&begun).await, Settled::Absent, "the write was never published");
                return;
            }
        };
        // A small copy is read like any file, and not every answer has a digest.
        if self.bucket.damaged().1 != undetectable {
            return;
        }
        let is_there = self.expected.contains_key(&name);
        let condition = match is_there {
            true if self.random.below(4) == 0 => Condition::MustNotExist,
            false if self.random.below(2) == 0 => Condition::MustNotExist,
            _ => Condition::Any,
        };
        self.histories.add(&name, Some(content.clone()), false);
        let is_published = match staged.publish(&condition).await {
            Ok(_) => true,
            Err(error) => {
                let is_refused = is_there && condition == Condition::MustNotExist && error.refuses_publication();
                // The effect of an earlier request with a lost response makes the next request fail.
                let lost = [RequestFault::AnswerLost, RequestFault::TimedOut];
                let was_lost = self.injected.lock().unwrap().iter().any(|(_, fault)| lost.contains(fault));
                let is_in_the_way = was_lost && (error.refuses_publication() || is_lost(&error));
                self.failed("publishing", &name, &error, is_refused || is_in_the_way);
                matches!(self.settled(&record).await, Settled::Published(_))
            }
        };
        if is_published {
            assert!(condition == Condition::Any || !is_there, "{name} was replaced in spite of the condition");
            self.expected.insert(name.clone(), content);
        }
        self.record_certain(&name);
    }

    /// Records the expected state of a name as certain.
    fn record_certain(&self, name: &str) {
        self.histories.add(name, self.expected.get(name).cloned(), true);
    }

    async fn settled(&self, record: &citius_understore::StagedRecord) -> Settled {
        loop {
            match self.store.settle(record).await {
                Ok(settled) => return settled,
                Err(error) => self.failed("settling", record.path.as_str(), &error, false),
            }
        }
    }

    /// Reads a file of this client. Another program may replace it between stat and read.
    async fn read_own(&mut self) {
        // Sometimes the name of a file that does not exist.
        let name = self.name();
        let there = self.random.below(8) as usize;
        let name = self.expected.keys().nth(there).cloned().unwrap_or(name);
        let stat = match self.store.stat(&path(&name)).await {
            Ok(stat) => stat,
            Err(error) => {
                let is_expected = error.is_not_found() && !self.expected.contains_key(&name);
                return self.failed("looking at", &name, &error, is_expected);
            }
        };
        let expected = self.expected.get(&name).unwrap_or_else(|| panic!("{name} exists but was never written"));
        assert_eq!(stat.len, expected.len() as u64, "{name}");
        let is_replaced = self.random.below(3) == 0;
        if is_replaced {
            // Replaced by another program, which checks no versions.
            let other: Bytes = self.expected[&name].iter().map(|byte| !byte).collect::<Vec<_>>().into();
            self.histories.add(&name, Some(other.clone()), false);
            self.bucket.put_object(&format!("p/{name}"), other.clone());
            self.expected.insert(name.clone(), other);
            self.record_certain(&name);
        }
        match self.read(&name, &stat).await {
            Ok((range, received, is_told)) => {
                assert!(!is_replaced, "{name}: the read returned another version");
                let is_right = received == self.expected[&name][range];
                assert!(is_right || !is_told, "{name}: the read returned other bytes than were written");
            }
            Err(error) => {
                let is_expected = is_replaced && matches!(error, Error::VersionChanged { .. });
                self.failed("reading", &name, &error, is_expected);
            }
        }
    }

    /// Reads a file that another client may be changing. The result must be an error, or bytes of one version that may
    /// have existed.
    async fn read_another(&mut self) {
        let mut name = String::new();
        for _ in 0..NAMES.len() {
            let number = self.random.below(CLIENTS as u64);
            name = format!("t{number}/{}", NAMES[self.random.below(NAMES.len() as u64) as usize]);
            if self.histories.had(&name, self.histories.certain(&name), |state| state.is_some()) {
                break;
            }
        }
        let since = self.histories.certain(&name);
        let looked = self.store.stat(&path(&name)).await;
        let read = match &looked {
            Ok(stat) => self.read(&name, stat).await.map(|read| (stat.len, read)),
            Err(Error::NotFound { .. }) if self.histories.had(&name, since, |state| state.is_none()) => return,
            Err(error) => return self.failed("looking at", &name, error, false),
        };
        match read {
            Ok((len, (range, received, is_told))) => {
                let is_one = self.histories.had(&name, since, |state| {
                    state.is_some_and(|state| {
                        let is_right = || state[range.clone()] == received;
                        state.len() as u64 == len && (!is_told || is_right())
                    })
                });
                assert!(is_one, "{name}: the bytes belong to no version that may have existed");
            }
            Err(error) => {
                let is_expected = matches!(error, Error::VersionChanged { .. } | Error::NotFound { .. });
                self.failed("reading", &name, &error, is_expected && self.histories.moved(&name, since));
            }
        }
    }

    /// Reads a random range or the whole file. The flag tells whether every corrupted response had a digest.
    async fn read(&mut self, name: &str, stat: &Stat) -> Result<(Range<usize>, Vec<u8>, bool), Error> {
        let is_whole = self.random.below(2) == 0;
        let start = if is_whole { 0 } else { self.random.below(stat.len + 1) };
        let end = if is_whole { stat.len } else { start + self.random.below(stat.len - start + 1) };
        let (_, untold) = self.bucket.damaged();
        let gets = || self.injected.lock().unwrap().iter().filter(|(request, _)| *request == Request::Get).count();
        let asked = gets();
        let mut received = Vec::new();
        let mut sink = collecting_sink(start, &mut received);
        let read = match is_whole {
            true => self.store.read_whole(&path(name), &stat.token, end, &mut sink).await,
            false => self.store.read(&path(name), &stat.token, start..end, &mut sink).await,
        };
        drop(sink);
        assert!(gets() - asked <= READ_TRIES_MAX, "{name} was requested {} times", gets() - asked);
        read.map(|()| (start as usize..end as usize, received, self.bucket.damaged().1 == untold))
    }

    async fn delete(&mut self) {
        let name = self.name();
        self.histories.add(&name, None, false);
        loop {
            match self.store.delete_file(&path(&name)).await {
                Ok(()) | Err(Error::NotFound { .. }) => break,
                Err(error) => self.failed("deleting", &name, &error, false),
            }
        }
        self.expected.remove(&name);
        self.record_certain(&name);
    }

    /// Repeats the rename until it succeeds, as the master does for its intents.
    async fn rename(&mut self) {
        let from = self.name();
        let to = self.name();
        let Some(moved) = self.expected.get(&from).cloned().filter(|_| from != to) else { return };
        self.histories.add(&to, Some(moved.clone()), false);
        self.histories.add(&from, None, false);
        loop {
            match self.store.rename(&path(&from), &path(&to), &Condition::Any).await {
                Ok(_) | Err(Error::NotFound { .. }) => break,
                Err(error) => self.failed("renaming", &from, &error, false),
            }
        }
        self.expected.remove(&from);
        self.expected.insert(to.clone(), moved);
        self.record_certain(&to);
        self.record_certain(&from);
    }

    async fn delete_tree(&mut self) {
        let tree = format!("t{}/d", self.number);
        let below: Vec<_> =
            self.expected.keys().filter(|name| name.starts_with(&format!("{tree}/"))).cloned().collect();
        for name in &below {
            self.histories.add(name, None, false);
        }
        loop {
            match self.store.delete_dir(&path(&tree), Depth::Recursive).await {
                Ok(()) | Err(Error::NotFound { .. }) => break,
                Err(error) => self.failed("deleting", &tree, &error, false),
            }
        }
        for name in &below {
            self.expected.remove(name);
            self.record_certain(name);
        }
    }

    /// The client's directory must contain exactly its acknowledged files.
    fn check(&self) {
        let mine = format!("p/t{}/", self.number);
        let is_file_of_mine = |key: &String| key.strip_prefix(&mine).is_some_and(|name| !is_marker(name));
        let files: HashSet<_> = self.bucket.all_keys().into_iter().filter(is_file_of_mine).collect();
        let expected: HashSet<_> = self.expected.keys().map(|name| format!("p/{name}")).collect();
        assert_eq!(files, expected, "after {:?}", self.injected.lock().unwrap());
        for (name, content) in &self.expected {
            assert!(
                self.bucket.object(&format!("p/{name}")).unwrap() == *content,
                "{name} has other content than was written"
            );
        }
    }
}

/// Whether a key, below the directory of a client, is that of a directory: with a slash, or without as on Azure.
fn is_marker(name: &str) -> bool {
    name.is_empty() || name.ends_with('/') || NAMES.iter().any(|file| file.starts_with(&format!("{name}/")))
}

fn is_lost(error: &Error) -> bool {
    matches!(error, Error::StagedLost { .. })
}

/// Whether an error reports this fault.
fn is_reported_as(error: &Error, reported: &str, fault: RequestFault) -> bool {
    match fault {
        // An object in a stale listing does not exist when it is requested.
        RequestFault::StaleKeys if error.is_not_found() => true,
        // A deletion or a copy names the version that it was told.
        RequestFault::OtherVersion if matches!(error, Error::Conflict { .. }) => {
            reported.starts_with("deleting") || reported.starts_with("renaming")
        }
        _ => message_of(fault).is_some_and(|words| reported.contains(words)),
    }
}

/// One run: several clients on one bucket, with faults.
struct FaultRun {
    is_faulty: Arc<AtomicBool>,
    histories: Arc<Histories>,
    tally: Arc<Tally>,
}

impl FaultRun {
    fn new(tally: &Arc<Tally>) -> Self {
        let is_faulty = Arc::new(AtomicBool::new(true));
        Self { is_faulty, histories: Arc::default(), tally: Arc::clone(tally) }
    }

    /// Runs all clients with faults, then checks the bucket without faults. Returns the number of retries, and of
    /// corrupted bodies with and without a digest.
    async fn run(&self, seed: u64, emulated: EmulatedStore) -> (u64, (u64, u64)) {
        let bucket = Bucket::default().emulating(emulated);
        let begun = tokio::time::Instant::now();
        let clients = (0..CLIENTS).map(|number| Client::new(seed, number, &bucket, self));
        let clients = futures::future::join_all(clients.map(async |mut client| {
            for _ in 0..STEPS {
                client.step().await;
            }
            client
        }));
        let clients = clients.await;
        self.is_faulty.store(false, Relaxed);
        // A sweep finds uploads even if the response to their start was lost.
        clients[0].store.sweep(&|_| true).await.unwrap();
        if emulated == EmulatedStore::Amazon {
            assert_eq!(bucket.pending_uploads(), 0);
        }
        let seconds = begun.elapsed().as_secs_f64();
        let mut retries = 0;
        let mut damaged = (0, 0);
        for client in &clients {
            client.check();
            let totals = client.store.traffic().totals();
            let most = RETRIES_HELD + RETRIES_PER_REQUEST * totals.requests() as f64 + RETRIES_PER_SECOND * seconds;
            assert!(totals.retries as f64 <= most, "{} retries of {} requests", totals.retries, totals.requests());
            retries += totals.retries;
            let (reported, untold) = client.bucket.damaged();
            damaged = (damaged.0 + reported, damaged.1 + untold);
        }
        (retries, damaged)
    }
}

/// Injects ten thousand faults into concurrent writes, reads, renames and deletions. There must be no partial files, no
/// mixed content, no lost acknowledged writes and no leftover uploads. Retries must stay bounded, and every error must
/// name the operation, the path and its cause. The clock is tokio's paused one, so delays take no time.
#[tokio::test(start_paused = true)]
async fn acknowledged_writes_survive_ten_thousand_faults() {
    const FAULTS: u64 = 10_000;
    /// Kinds of faults, without `None`.
    const KINDS: usize = 15;
    let tally = Arc::new(Tally::default());
    let mut seed = 0;
    let mut retries = 0;
    let mut damaged = (0, 0);
    while tally.injected.lock().unwrap().values().sum::<u64>() < FAULTS {
        seed += 1;
        let emulated = if seed % 2 == 0 { EmulatedStore::Azure } else { EmulatedStore::Amazon };
        let passed = FaultRun::new(&tally).run(seed, emulated).await;
        retries += passed.0;
        damaged = (damaged.0 + passed.1.0, damaged.1 + passed.1.1);
    }
    let (injected, reported) = (tally.injected.lock().unwrap(), tally.reported.lock().unwrap());
    let steps = seed * CLIENTS as u64 * STEPS;
    let retries_max = tally.retries_max.load(Relaxed);
    println!(
        "{} faults in {steps} steps of {seed} storms: {injected:?}; {retries} retries, {retries_max} of one step at most",
        injected.values().sum::<u64>()
    );
    println!("reported by {} errors: {reported:?}", reported.values().sum::<u64>());
    println!("corrupted bodies: {} with a digest, which were detected; {} without", damaged.0, damaged.1);
    assert!(damaged.0 > 10 && damaged.1 > 10 && retries > 100, "{damaged:?} {retries}");
    assert_eq!(injected.len(), KINDS, "{injected:?}");
    // A delay causes no error, and a stale listing rarely does.
    let silent = [RequestFault::Slow, RequestFault::StaleKeys];
    let untold: Vec<_> =
        injected.keys().filter(|fault| !reported.contains_key(fault) && !silent.contains(fault)).collect();
    assert!(untold.is_empty(), "no error reported {untold:?}");
}
