//! Runs the programs of `citius_freshness`, while the leader crashes and while workers answer in fallback.

use std::ops::Range;
use std::sync::OnceLock;

use citius_client::{AsyncClient, Config, Endpoint, User, UserRole};
use citius_freshness::{Change, PRIVATE_MODE, Reader, Role, Table, World, edit};
use citius_wire::Token;
use futures::future::{join_all, join4};

use crate::client::Client;
use crate::cluster::{TOKEN, cluster};
use crate::executor::{chance, choose, event, fail, now_us, random, sleep_ms};
use crate::network::Machine;
use crate::scenario::{LONG_TIMEOUT, Size, form};
use crate::{Bug, Violation, fallback, faults};

const DURATION_US: u64 = 30_000_000;
/// The editor's machine comes after those of the readers.
const READERS_MAX: usize = 5;

static TABLE: OnceLock<Table<Simulation>> = OnceLock::new();

pub(crate) async fn run() {
    form(Size { masters: choose(&[1, 3]), workers: 1 }).await;
    fallback::turn_on("true").await;
    let administrator = connect(TOKEN, Config::default()).await;
    administrator.add_user(User::new("eve", UserRole::Reader)).await.expect("the name is free");
    let stranger = administrator.issue_token("eve", "", None).await.expect("the user exists");
    let table = TABLE.get_or_init(|| Table::create(Simulation { end_us: now_us() + DURATION_US }));
    sleep_ms(1000..2000).await;

    // Several readers keep the master's cache fresh for each other, and bring private content into the worker's.
    let readers = (0..choose(&[1, 1, 2, READERS_MAX])).map(|number| {
        let (role, is_stranger) = (choose(&[Role::Library, choose(&Role::ALL)]), chance(50));
        let token = if is_stranger { stranger.clone() } else { TOKEN };
        cluster().start(Machine::Client(number)).run(async move {
            let client = connect(token, role.config()).await;
            Reader::new(table, &client, role, is_stranger).run().await;
            if client.stats().metadata_hits > 0 {
                event("metadata lease used", format_args!("by a reader"));
            }
        })
    });
    let editor = cluster().start(Machine::Client(READERS_MAX)).run(async {
        let reader = connect(TOKEN, Config::default()).await;
        let forgets = cluster().has_bug(Bug::ForgottenRead);
        let writer = if forgets { connect(TOKEN, Config::default()).await } else { reader.clone() };
        edit(&table.world, &reader, &writer).await;
    });
    join4(join_all(readers), editor, table.write(choose(&[200, 1000, 4000])), lose_masters()).await;
}

async fn connect(token: Token, program: Config) -> AsyncClient {
    Client::connect_to(|| Endpoint::new(cluster().master_addresses(), token.clone()), program, LONG_TIMEOUT).await.0
}

async fn lose_masters() {
    sleep_ms(3000..10_000).await;
    if let Some(leader) = cluster().leader() {
        faults::crash(Machine::Master(leader), sleep_ms(500..3000)).await;
    }
    fallback::lose_masters().await;
}

struct Simulation {
    end_us: u64,
}

impl World for Simulation {
    const MOUNT: &'static str = "";

    fn now_us(&self) -> u64 {
        now_us()
    }

    fn is_over(&self) -> bool {
        now_us() >= self.end_us
    }

    fn random(&self, range: Range<u64>) -> u64 {
        random(range)
    }

    fn sleep_ms(&self, range: Range<u64>) -> impl Future<Output = ()> + Send {
        sleep_ms(range)
    }

    fn change(&self, key: &str, change: Change) -> bool {
        event("foreign change", format_args!("{key}: {change:?}"));
        let store = &mut *cluster().store.lock();
        match change {
            Change::PutPrivate(content) if !cluster().has_bug(Bug::DroppedLabel) => {
                store.bucket.put_as_s3fs(key, content.into(), PRIVATE_MODE);
            }
            Change::Put(content) | Change::PutPrivate(content) => store.change_directly(key, Some(content.into())),
            Change::Delete => store.change_directly(key, None),
        }
        true
    }

    fn count(&self, kind: &'static str, key: &str) {
        event(kind, format_args!("{key}"));
        let kind = match kind {
            "current answer" => "answer without a leader",
            "private object refused" => "private object refused without a leader",
            _ => return,
        };
        if cluster().leader().is_none() {
            event(kind, format_args!("{key}"));
        }
    }

    fn fail(&self, violation: citius_freshness::Violation) {
        use citius_freshness::Violation::{LostUpdate, NeverWritten, PrivateRead, Stale};
        fail(match violation {
            Stale(details) | NeverWritten(details) => Violation::WrongAnswer(details),
            LostUpdate(details) => Violation::LostUpdate(details),
            PrivateRead(details) => Violation::PrivateContentRead(details),
        });
    }
}
