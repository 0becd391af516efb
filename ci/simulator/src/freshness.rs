//! Another program writes, replaces and deletes objects, while clients poll and scan them and the masters fail. Checks the
//! age of every answer by the rule in docs/guarantees.md. Each version has another length, which tells when it was written.

use std::collections::BTreeMap;

use citius_client::{AsyncClient, Config, Error, Status};
use futures::TryStreamExt;
use futures::future::{join_all, join3};
use parking_lot::Mutex;

use crate::client::Client;
use crate::cluster::cluster;
use crate::executor::{chance, choose, event, fail, now_us, random, sleep_ms};
use crate::network::Machine;
use crate::scenario::{LONG_TIMEOUT, Size, form};
use crate::{Violation, fallback, faults};

const DIRECTORIES: u64 = 12;
const NAMES: u64 = 8;
const DURATION_US: u64 = 20_000_000;
const SECOND_US: u64 = 1_000_000;
/// Ages are whole milliseconds, and two are added up.
const ROUNDING_US: u64 = 3_000;

/// The length of an object, or `None` if it is missing.
type Version = Option<u64>;

/// The versions of each key, with the time from which on the bucket had them.
static VERSIONS: Mutex<BTreeMap<String, Vec<(u64, Version)>>> = Mutex::new(BTreeMap::new());

pub(crate) async fn run() {
    form(Size { masters: choose(&[1, 3]), workers: 1 }).await;
    fallback::turn_on("true").await;
    for directory in 0..DIRECTORIES {
        // No directory is ever empty.
        change(&format!("table/{directory}/kept"), true);
        (0..NAMES).for_each(|name| change(&key(directory, name), chance(70)));
    }
    sleep_ms(2000..3000).await;
    let end_us = now_us() + DURATION_US;
    // Several readers keep the master's cache fresh for each other.
    let readers = (0..choose(&[1, 1, 2, 4]))
        .map(|number| cluster().start(Machine::Client(number)).run(read(number % 2 == 1, end_us)));
    join3(join_all(readers), write(end_us), lose_masters()).await;
}

fn key(directory: u64, name: u64) -> String {
    format!("table/{directory}/{name}")
}

fn change(key: &str, exists: bool) {
    let mut versions = VERSIONS.lock();
    let of_key = versions.entry(key.to_owned()).or_default();
    let version = exists.then_some(of_key.len() as u64 + 1);
    cluster().store.lock().change_directly(key, version.map(|length| vec![0; length as usize].into()));
    of_key.push((now_us(), version));
}

/// The first directory changes all the time, and the others in bursts.
async fn write(end_us: u64) {
    let pause_ms = choose(&[200, 1000, 4000]);
    while now_us() < end_us {
        for _ in 0..choose(&[1, 1, 20]) {
            change(&key(random(0..choose(&[1, DIRECTORIES])), random(0..NAMES)), chance(70));
        }
        sleep_ms(0..pause_ms).await;
    }
}

async fn lose_masters() {
    sleep_ms(0..8000).await;
    match cluster().leader().filter(|_| chance(50)) {
        Some(leader) => faults::crash(Machine::Master(leader), sleep_ms(500..3000)).await,
        None => fallback::lose_masters().await,
    }
}

async fn read(asks_store: bool, end_us: u64) {
    let mut program = Config::default();
    program.consistency.asks_store = asks_store;
    let Client(client) = Client::connect_as(program, LONG_TIMEOUT).await;
    // A client learns of the workers, which answer in fallback, with its first read.
    drop(client.read_file("/table/0/kept").await);
    let mut reader = Reader { client, asks_store, scan_began_us: None, seen_us: 0 };
    while now_us() < end_us {
        // A failed call is no answer.
        drop(if chance(50) { reader.poll().await } else { reader.scan().await });
        sleep_ms(1100..2000).await;
    }
    if reader.client.stats().metadata_hits > 0 {
        event("metadata lease used", format_args!("by a reader"));
    }
}

struct Reader {
    client: AsyncClient,
    /// Whether it stands in for the store, as the jar does.
    asks_store: bool,
    scan_began_us: Option<u64>,
    /// When the newest version that it has seen was written.
    seen_us: u64,
}

impl Reader {
    async fn poll(&mut self) -> Result<(), Error> {
        self.scan_began_us = None;
        let (name, by_listing) = (random(0..NAMES), chance(50));
        for _ in 0..random(5..30) {
            if by_listing {
                self.list(0).await?
            } else {
                self.look_at(0, name).await?
            }
            sleep_ms(0..400).await;
        }
        Ok(())
    }

    /// Goes through the table once or several times.
    async fn scan(&mut self) -> Result<(), Error> {
        let (lists, step, pause_ms) = (chance(50), choose(&[1, 5]), choose(&[1, 50, 200]));
        self.scan_began_us = Some(now_us());
        for count in 0..DIRECTORIES * random(1..4) {
            let directory = count * step % DIRECTORIES;
            // A quick start makes the master list ahead, and the rest of the scan uses those listings as they age.
            let pause_ms = if count < DIRECTORIES / 2 { 1 } else { pause_ms };
            if lists {
                self.list(directory).await?;
            }
            for name in 0..NAMES {
                self.look_at(directory, name).await?;
                sleep_ms(0..pause_ms).await;
            }
        }
        Ok(())
    }

    async fn look_at(&mut self, directory: u64, name: u64) -> Result<(), Error> {
        let (key, called_us) = (key(directory, name), now_us());
        let path = format!("/{key}");
        let length = match chance(50) {
            true => self.client.stat(&path).await.map(|info| info.length),
            false => self.client.open(&path).await.map(|file| file.info().length),
        };
        let version = match length {
            Err(error) if error.status() == Status::NotFound => None,
            length => Some(length?),
        };
        let since_us = if self.asks_store && version.is_none() { called_us } else { self.since_us(called_us) };
        self.check(&key, version, (since_us, called_us));
        Ok(())
    }

    async fn list(&mut self, directory: u64) -> Result<(), Error> {
        let (called_us, since_us) = (now_us(), self.since_us(now_us()));
        let entries: Vec<_> = self.client.list(&format!("/table/{directory}"))?.into_stream().try_collect().await?;
        for name in 0..NAMES {
            let version = entries.iter().find(|info| info.path == name.to_string()).map(|info| info.length);
            self.check(&key(directory, name), version, (since_us, called_us));
        }
        Ok(())
    }

    /// The earliest state of the bucket that a call may show.
    fn since_us(&self, called_us: u64) -> u64 {
        let second_ago_us = called_us - SECOND_US;
        match (self.asks_store, self.scan_began_us) {
            (true, None) => called_us,
            // Time does not run backward: whoever has seen a commit sees the files that were written before it.
            (true, Some(began_us)) => began_us.max(second_ago_us).max(self.seen_us),
            (false, None) => second_ago_us,
            (false, Some(began_us)) => second_ago_us.min(began_us.max(self.seen_us).saturating_sub(SECOND_US)),
        }
    }

    fn check(&mut self, key: &str, version: Version, (since_us, called_us): (u64, u64)) {
        let versions = VERSIONS.lock();
        let last = versions[key].iter().rposition(|(_, had)| *had == version).expect("the bucket has had the version");
        if version.is_some() {
            self.seen_us = self.seen_us.max(versions[key][last].0);
        }
        let Some(&(ended_us, _)) = versions[key].get(last + 1).filter(|(ended_us, _)| *ended_us < called_us) else {
            return;
        };
        let age_ms = (called_us - ended_us) / 1000;
        event(if age_ms > 1000 { "earlier state in a scan" } else { "cached answer" }, format_args!("{key}"));
        if ended_us + ROUNDING_US < since_us {
            let (reader, allowed_ms) =
                (if self.asks_store { "stand-in" } else { "library" }, (called_us - since_us) / 1000);
            let details =
                format!("a {reader} sees {key} as {version:?}, {age_ms} ms after its change, not {allowed_ms}");
            fail(Violation::WrongAnswer(details));
        }
    }
}
