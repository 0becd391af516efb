//! The loss of a zone, with its master, its workers and their journals, must cost no acknowledged `async-through` file.

use std::collections::{BTreeMap, BTreeSet};

use citius_engine::host::JournaledBlocks;
use citius_wire::{FileKey, WriteType};

use crate::blocks::Journal;
use crate::client::Client;
use crate::cluster::cluster;
use crate::executor::{choose, event, fail, random_index, sleep_ms};
use crate::model::{LOCK, PATHS};
use crate::network::Machine;
use crate::scenario::{Size, form};
use crate::store::Refusal;
use crate::{Scenario, Violation};

/// Master and worker `n` are in the zone `n % ZONES`.
const ZONES: usize = 3;

/// The zone of a worker. Other scenarios have none.
pub(crate) fn zone_of(worker: usize) -> String {
    if cluster().options.scenario == Scenario::Zones { format!("zone-{}", worker % ZONES) } else { String::new() }
}

pub(crate) async fn run() {
    let workers = choose(&[4, 6, 9]);
    let client = form(Size { masters: ZONES, workers }).await;
    cluster().store.lock().refusal = Some(Refusal::Denied);
    for name in 0..PATHS.len() {
        client.write(name, name != LOCK, WriteType::AsyncThrough).await;
    }
    check_copies();

    let zone = random_index(ZONES);
    let lost = Vec::from_iter((zone..workers).step_by(ZONES));
    let machines = || lost.iter().copied().map(Machine::Worker).chain([Machine::Master(zone)]);
    event("zone lost", format_args!("{}", zone_of(zone)));
    machines().for_each(|machine| cluster().crash(machine));
    lost.iter().for_each(|worker| cluster().workers.lock()[*worker].journal = Journal::default());
    sleep_ms(0..5000).await;
    read_all(&client).await;

    cluster().store.lock().refusal = None;
    for machine in machines() {
        cluster().start(machine);
    }
}

/// Checks that the journals of two zones have each file.
fn check_copies() {
    let mut zones = BTreeMap::<FileKey, BTreeSet<String>>::new();
    for (number, host) in cluster().workers.lock().iter().enumerate() {
        for file in host.journal.files() {
            zones.entry(file).or_default().insert(zone_of(number));
        }
    }
    if zones.len() != PATHS.len() || zones.values().any(|zones| zones.len() < 2) {
        fail(Violation::DataLost(format!("not all {} files are in two zones: {zones:?}", PATHS.len())));
    }
}

async fn read_all(client: &Client) {
    for (name, path) in PATHS.into_iter().enumerate() {
        if let Err(error) = client.read(name).await {
            fail(Violation::DataLost(format!("{path} cannot be read without one zone: {error}")));
        }
    }
}
