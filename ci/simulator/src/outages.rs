//! First the under-store is away, while another program changes it, and then a worker hangs. Checks what readers get
//! meanwhile, and how long they wait: simulated time makes that exact.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use citius_client::{AsyncClient, Config, CreateOptions, Endpoint, Error, MountChange, MountOptions, Status};
use citius_wire::{SCRATCH_SIZE_OPTION, SCRATCH_URI, WriteType};
use futures::TryStreamExt;
use futures::future::{join, join3};

use crate::Violation;
use crate::client::Client;
use crate::cluster::{TOKEN, cluster};
use crate::executor::{chance, choose, event, fail, now_us, random, sleep_ms};
use crate::faults::pause_for;
use crate::network::Machine;
use crate::scenario::{Size, form};
use crate::store::Absence;

const FILES: u64 = 12;
const TIMEOUT: Duration = Duration::from_secs(6);
const OUTAGE_MS: u64 = 60_000;
/// Less than the time after which the leader removes a silent worker.
const HANG_MS: u64 = 7000;
/// The longest call that has waited for nothing but messages.
const PROMPT_MS_MAX: u64 = 200;
/// The delay that the guarantees allow one caller.
const DELAY_MS_MAX: u64 = 2000;

/// The reads that workers have served in place of the block's owner.
pub(crate) static RELAYED_READS: AtomicU64 = AtomicU64::new(0);

pub(crate) async fn run() {
    form(Size { masters: 1, workers: choose(&[2, 3]) }).await;
    cluster().start(Machine::Client(0)).run(async { check().await.unwrap_or_else(|error| wrong(&error)) }).await;
}

async fn check() -> Result<(), Error> {
    let endpoint = || Endpoint::new(cluster().master_addresses(), TOKEN);
    let Client(client) = &Client::connect_to(endpoint, Config::default(), TIMEOUT).await;
    let options = vec![("stale_if_error".to_owned(), "1h".to_owned().into())];
    client.mount_set("/", MountChange { options, sync_interval_ms: Some(1000), ..MountChange::default() }).await?;
    let options = vec![(SCRATCH_SIZE_OPTION.to_owned(), "1MiB".to_owned().into())];
    client.mount_add("/nested", SCRATCH_URI, MountOptions { options, ..MountOptions::default() }).await?;
    client.mkdir("/nested/d", false).await?;
    (0..FILES).for_each(|file| put(&format!("read/{file}")));
    put("changed/gone");
    sleep_ms(10_000..11_000).await;
    for directory in ["/read", "/changed"] {
        list(client, directory).await?;
    }
    read_all(client, &mut Waits::default()).await?;
    client.stat("/changed/gone").await?;

    cluster().store.lock().absence = Some(choose(&[Absence::Silent, Absence::Unreachable]));
    put("read/new");
    put("changed/new");
    cluster().store.lock().change_directly("changed/gone", None);
    sleep_ms(2000..8000).await;
    let end_us = now_us() + OUTAGE_MS * 1000;
    join3(look_at_cached(client, end_us), ask_for_uncached(client, end_us), change(client, end_us)).await.0?;
    if RELAYED_READS.load(Relaxed) > 0 {
        wrong(&"a worker that waits for its store was passed by");
    }

    cluster().store.lock().absence = None;
    while !list(client, "/read").await.is_ok_and(|names| names == FILES + 1) {
        sleep_ms(500..2000).await;
    }
    // Each process has a circuit breaker of its own.
    while read_all(client, &mut Waits::default()).await.is_err() {
        sleep_ms(500..2000).await;
    }
    pass_by_hung_worker(client).await
}

fn wrong(details: &dyn std::fmt::Display) {
    fail(Violation::WrongAnswer(details.to_string()));
}

fn put(key: &str) {
    cluster().store.lock().change_directly(key, Some(format!("/{key}").into()));
}

/// Returns the number of names.
async fn list(client: &AsyncClient, directory: &str) -> Result<u64, Error> {
    client.list(directory)?.into_stream().try_fold(0, async |count, _| Ok(count + 1)).await
}

async fn read(client: &AsyncClient, path: &str) -> Result<(), Error> {
    let mut content = vec![0; path.len()];
    client.open(path).await?.read_exact_at(&mut content, 0).await?;
    if content != path.as_bytes() {
        fail(Violation::DataLost(format!("{path} has wrong bytes")));
    }
    Ok(())
}

async fn read_all(client: &AsyncClient, waits: &mut Waits) -> Result<(), Error> {
    for file in 0..FILES {
        waits.time(read(client, &format!("/read/{file}"))).await?;
    }
    Ok(())
}

/// Checks that the calls of one program together are delayed by no more than the guarantees allow the first.
#[derive(Default)]
struct Waits {
    delay_ms: u64,
}

impl Waits {
    async fn time<T>(&mut self, call: impl Future<Output = T>) -> T {
        let began_us = now_us();
        let result = call.await;
        self.delay_ms += ((now_us() - began_us) / 1000).saturating_sub(PROMPT_MS_MAX);
        result
    }

    fn check(&self, cause: &str) {
        if self.delay_ms > DELAY_MS_MAX {
            wrong(&format_args!("{cause} has delayed a reader by {} ms", self.delay_ms));
        }
    }
}

async fn look_at_cached(client: &AsyncClient, end_us: u64) -> Result<(), Error> {
    let mut waits = Waits::default();
    while now_us() < end_us {
        let path = format!("/read/{}", random(0..FILES));
        match random(0..4) {
            0 => drop(waits.time(client.stat(&path)).await?),
            1 => drop(waits.time(client.open(&path)).await?),
            2 => drop(waits.time(client.stat("/nested/d")).await?),
            _ if waits.time(list(client, "/read")).await? != FILES => wrong(&"an expired listing has changed"),
            _ => event("expired listing served", format_args!("/read")),
        }
        sleep_ms(0..choose(&[100, 5000])).await;
    }
    waits.check("a store that is away");
    Ok(())
}

/// Only the store can answer these calls. Simulated workers cache nothing that they fetch.
async fn ask_for_uncached(client: &AsyncClient, end_us: u64) {
    while now_us() < end_us {
        let path = choose(&["/read/new", "/read/0"]);
        expect_outage(path, read(client, path).await);
        sleep_ms(0..5000).await;
    }
}

/// By the expired metadata, `gone` exists and `new` does not. Neither may decide a change.
async fn change(client: &AsyncClient, end_us: u64) {
    while now_us() < end_us {
        let path = choose(&["/changed/gone", "/changed/new"]);
        drop(client.stat(path).await);
        let options = CreateOptions { write_type: choose(&WriteType::ALL), ..CreateOptions::default() };
        if chance(50) {
            expect_outage(path, client.create(path, options).await.map(drop));
        } else {
            expect_outage(path, client.mkdir(path, false).await);
        }
        sleep_ms(0..5000).await;
    }
}

fn expect_outage(path: &str, result: Result<(), Error>) {
    match result {
        Err(error) if error.is_absence() || error.status() == Status::UnderStore => {
            event("failed for the outage", format_args!("{error}"))
        }
        other => wrong(&format_args!("{path} without its store: {other:?}")),
    }
}

async fn pass_by_hung_worker(client: &AsyncClient) -> Result<(), Error> {
    let end_us = now_us() + HANG_MS * 1000;
    let reads = async {
        let mut waits = Waits::default();
        while now_us() < end_us {
            read_all(client, &mut waits).await?;
        }
        waits.check("a hung worker");
        Ok::<_, Error>(())
    };
    join(pause_for(Machine::Worker(0), HANG_MS), reads).await.1?;
    sleep_ms(1000..1001).await;
    let relayed = RELAYED_READS.load(Relaxed);
    read_all(client, &mut Waits::default()).await?;
    if RELAYED_READS.load(Relaxed) > relayed {
        wrong(&"a worker that answers again is still passed by");
    }
    Ok(())
}
