//! Workers answer reads while clients reach no master.
//!
//! The scenario `fallback` has the checks of `random`. Since its history must be linearizable, no read in fallback may
//! be stale, mix versions, or miss a file. `revocation` checks rights.

use std::time::Duration;

use citius_client::{AsyncClient, Attributes, Config, CreateOptions, Endpoint, Error, MountChange, User, UserRole};
use citius_wire::FALLBACK_OPTION;
use futures::FutureExt;
use futures::future::join_all;

use crate::Violation;
use crate::client::Client;
use crate::cluster::{TOKEN, cluster};
use crate::executor::{chance, choose, event, fail, measure, now_us, random, sleep_ms};
use crate::faults::{self, PERIOD_MS};
use crate::network::{Link, Machine};
use crate::scenario::{LONG_TIMEOUT, Size, form};

const FILE: &str = "/dir/file";
/// For how long the workers of `revocation` use the last known rights.
const RIGHTS_MS: u64 = 60_000;
const READ_TIMEOUT: Duration = Duration::from_secs(5);

async fn connect(token: citius_wire::Token, timeout: Duration) -> AsyncClient {
    Client::connect_to(|| Endpoint::new(cluster().master_addresses(), token.clone()), Config::default(), timeout)
        .await
        .0
}

/// Sets the option `fallback` of the mount at `/`.
pub(crate) async fn turn_on(value: &str) {
    let change = MountChange { options: vec![(FALLBACK_OPTION.to_owned(), value.into())], ..MountChange::default() };
    connect(TOKEN, LONG_TIMEOUT).await.mount_set("/", change).await.expect("no fault has begun");
}

/// Takes all masters away for some seconds. If only a worker and a client lose them, the others go on writing.
pub(crate) async fn lose_masters() {
    sleep_ms(0..PERIOD_MS).await;
    let duration_ms = random(3000..9000);
    match random(0..3) {
        0 => drop(
            join_all(faults::masters().into_iter().map(|master| faults::crash(master, exactly(duration_ms)))).await,
        ),
        1 => drop(join_all(faults::masters().into_iter().map(|master| faults::pause_for(master, duration_ms))).await),
        _ => {
            let links = cut_off(&[Machine::Worker(0), Machine::Client(0)]);
            exactly(duration_ms).await;
            cluster().network.lock().cut.retain(|link| !links.contains(link));
        }
    }
}

fn exactly(duration_ms: u64) -> crate::executor::Sleep {
    sleep_ms(duration_ms..duration_ms + 1)
}

fn cut_off(machines: &[Machine]) -> Vec<Link> {
    event("cut off from the masters", format_args!("{machines:?}"));
    let links = machines.iter().flat_map(|&from| faults::masters().into_iter().map(move |to| Link { from, to }));
    let links = Vec::from_iter(links.flat_map(|link| [link, link.reversed()]));
    cluster().network.lock().cut.extend(&links);
    links
}

/// `eve` loses her access, and `bob` keeps his. Then both lose the masters.
pub(crate) async fn revocation() {
    form(Size { masters: choose(&[1, 3]), workers: choose(&[1, 2]) }).await;
    turn_on(&format!("{RIGHTS_MS}ms")).await;
    let administrator = connect(TOKEN, LONG_TIMEOUT).await;
    administrator.write_file(FILE, b"content", CreateOptions::default()).await.expect("no fault has begun");
    let mut readers = Vec::new();
    for (number, name) in ["bob", "eve"].into_iter().enumerate() {
        administrator.add_user(User::new(name, UserRole::Reader)).await.expect("the name is free");
        let token = administrator.issue_token(name, "", None).await.expect("the user exists");
        let process = cluster().start(Machine::Client(number));
        let client = process.run(connect(token, READ_TIMEOUT)).await.expect("clients do not crash");
        let read = move || process.run(read_file(client.clone())).map(|read| read.expect("clients do not crash"));
        read().await.expect("everybody may read");
        readers.push(read);
    }
    let [bob, eve] = &readers[..] else { unreachable!("there are two") };

    let are_workers_told = chance(70);
    if !are_workers_told {
        cut_off(&Vec::from_iter((0..cluster().workers.lock().len()).map(Machine::Worker)));
    }
    if chance(50) {
        administrator.remove_user("eve").await.expect("she exists");
    } else {
        let private = Attributes { owner: Some("bob".to_owned()), ..Attributes::of_mode(Some(0o600)) };
        administrator.set_attributes(FILE, private).await.expect("it exists");
    }
    if chance(50) {
        faults::masters().into_iter().for_each(|master| cluster().crash(master));
    } else {
        cut_off(&[Machine::Client(0), Machine::Client(1), Machine::Worker(0), Machine::Worker(1)]);
    }

    // Leases end first.
    exactly(1200).await;
    let began_us = now_us();
    if let Err(error) = bob().await {
        fail(Violation::WrongAnswer(format!("bob cannot read in fallback: {error}")));
    }
    measure("first read in fallback, ms", (now_us() - began_us) / 1000);
    if eve().await.is_ok() && are_workers_told {
        fail(Violation::PrivateContentRead("eve reads in fallback, although she could not before".to_owned()));
    }
    // The clock of a worker may be slower than this one.
    exactly(RIGHTS_MS * 6 / 5).await;
    if bob().await.is_ok() || eve().await.is_ok() {
        fail(Violation::PrivateContentRead("a read succeeds with rights that have expired".to_owned()));
    }
}

async fn read_file(client: AsyncClient) -> Result<(), Error> {
    client.open(FILE).await?.read_at(&mut [0; 16], 0).await.map(drop)
}
