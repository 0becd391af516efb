//! Scripted simulations that each provoke one race that random faults rarely hit. The usual checks apply to them.

use citius_wire::WriteType;
use futures::future::join;

use crate::client::Client;
use crate::cluster::cluster;
use crate::executor::{chance, choose, measure, now_us, sleep_ms};
use crate::faults::pause_for;
use crate::model::{Name, PATHS};
use crate::network::{Link, Machine};
use crate::scenario::{LONG_TIMEOUT, Size, form};
use crate::store::{Fault, next_change};

const NAME: Name = 0;
const NAME_IN_DIRECTORY: Name = 2;
const FOUNDER: Machine = Machine::Master(0);

/// The leader is cut off from the other masters while its delete request to the object store is unanswered. The file is
/// then written again under the new leader.
pub(crate) async fn interrupted_delete() {
    let client = form(Size { masters: 3, workers: 1 }).await;
    client.write(NAME, false, WriteType::Through).await;
    let depose = async {
        next_change(Some(Fault::Lost)).await;
        isolate_founder();
    };
    join(depose, client.delete(NAME)).await;
    client.write(NAME, true, WriteType::Through).await;
    heal();
}

/// A worker dies while the completion of its upload is in transit. Meanwhile the path is written and deleted.
pub(crate) async fn interrupted_upload() {
    let client = form(Size { masters: 1, workers: 1 }).await;
    let restart = async { restart(next_change(Some(Fault::Late)).await.expect("nothing else watches the store")) };
    join(restart, client.write(NAME, false, WriteType::Through)).await;
    sleep_ms(100..300).await;
    client.write(NAME, true, WriteType::Through).await;
    client.delete(NAME).await;
    drop(client.stat(NAME).await);
}

/// A worker misses the answer to its PUT, and is paused until the master has given it up. The file is deleted as soon
/// as the master allows it. The pause ends before or after the deadline for repeating the PUT.
pub(crate) async fn repeated_put() {
    let client = form(Size { masters: 1, workers: 1 }).await;
    let pause = async {
        let worker = next_change(Some(Fault::AnswerLost)).await.expect("nothing else watches the store");
        sleep_ms(0..40).await;
        pause_for(worker, choose(&[10_000, 40_000])).await;
    };
    let change = async {
        client.write(NAME, false, WriteType::Through).await;
        client.delete(NAME).await;
    };
    join(pause, change).await;
}

/// A paused leader resumes after its successor has acknowledged a write, and a client still queries the old leader.
pub(crate) async fn paused_leader() {
    form(Size { masters: 3, workers: 1 }).await;
    // Wait before connecting, because masters close their connections after a membership change.
    sleep_ms(300..400).await;
    let writer = Client::connect(LONG_TIMEOUT).await;
    let reader = Client::connect(LONG_TIMEOUT).await;
    isolate_founder();
    join(pause_for(FOUNDER, 6000), writer.write(NAME, false, WriteType::MustCache)).await;
    drop(reader.stat(NAME).await);
    heal();
}

/// A worker restarts while the master's reply to a create is still on its way to the client. The restart aborts the
/// write. It also discards the version of the hash ring that the client needs for this write.
pub(crate) async fn aborted_create() {
    let client = form(Size { masters: 1, workers: 1 }).await;
    cluster().network.lock().cut.insert(Link { from: FOUNDER, to: Machine::Operator });
    let abort = async {
        sleep_ms(200..300).await;
        restart(Machine::Worker(0));
        sleep_ms(200..300).await;
        heal();
    };
    join(abort, client.write(NAME, false, WriteType::Through)).await;
}

/// A file is created while another client has cached that it does not exist. The master's cache invalidation may not
/// reach that client.
pub(crate) async fn cached_name() {
    let writer = form(Size { masters: 1, workers: 1 }).await;
    let machine = Machine::Client(0);
    let reads = cluster().start(machine).run(async {
        let reader = Client::connect(LONG_TIMEOUT).await;
        for _ in 0..40 {
            drop(reader.stat(NAME).await);
            sleep_ms(40..60).await;
        }
    });
    sleep_ms(300..600).await;
    if chance(50) {
        cluster().network.lock().cut.insert(Link { from: FOUNDER, to: machine });
    }
    writer.write(NAME, false, WriteType::Through).await;
    heal();
    reads.await;
}

/// Lists both directories of a rename while the object store has made the copy, but not yet deleted the source.
pub(crate) async fn listed_rename() {
    let client = form(Size { masters: 1, workers: 1 }).await;
    client.write(NAME, false, WriteType::Through).await;
    let list = async {
        next_change(Some(Fault::Repeated)).await;
        next_change(Some(Fault::Late)).await;
        client.list("/dir").await;
        client.list("/").await;
    };
    join(list, client.rename(NAME, NAME_IN_DIRECTORY, false)).await;
}

/// Measures how long a file that is rewritten constantly takes to reach a slow under-store.
pub(crate) async fn restless_file() {
    let client = form(Size { masters: 1, workers: 1 }).await;
    let began_us = now_us();
    cluster().store.lock().part_delay_ms = 1200;
    while !cluster().store.lock().bucket.objects.contains_key(&PATHS[NAME][1..]) {
        client.write(NAME, true, WriteType::AsyncThrough).await;
        sleep_ms(800..900).await;
    }
    measure("seconds until the upload", (now_us() - began_us) / 1_000_000);
}

fn isolate_founder() {
    let links = (1..cluster().host_count()).map(|host| Link { from: FOUNDER, to: Machine::Master(host) });
    cluster().network.lock().cut.extend(links.flat_map(|link| [link, link.reversed()]));
}

fn heal() {
    cluster().network.lock().cut.clear();
}

fn restart(machine: Machine) {
    cluster().crash(machine);
    cluster().start(machine);
}
