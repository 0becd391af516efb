//! Throughout the run, the programs of `citius_freshness` work in a mount with fallback, and check the age of each answer.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use citius_client::{Client, MountOptions, Token, wait};
use citius_freshness::{Change, PRIVATE_MODE, Reader, Role, Table, World, edit};
use parking_lot::Mutex;

use crate::checker::{Kind, Violation};
use crate::cluster::{CLIENTS, Cluster, OPERATOR, bucket_options};
use crate::random::Random;

/// The directory of the bucket that is mounted.
const PREFIX: &str = "freshness";
/// It is long enough for a failover, and for fallback to begin.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_PAUSE_MS_MAX: u64 = 1500;

pub(crate) struct Freshness<'a> {
    table: Table<RealWorld<'a>>,
    /// For each of [`CLIENTS`], a reader's client, its role, and whether it is a stranger.
    readers: Vec<(Client, Role, bool)>,
    editor: Client,
}

struct RealWorld<'a> {
    cluster: &'a Cluster,
    random: Mutex<Random>,
    is_over: AtomicBool,
    events: Mutex<BTreeMap<&'static str, u64>>,
    violations: Mutex<Vec<Violation>>,
}

impl<'a> Freshness<'a> {
    /// Leaves the calling thread on the operator's host.
    pub(super) fn mount(cluster: &'a Cluster, stranger: &Token, mut random: Random) -> Result<Self> {
        let (mut readers, owner) = (Vec::new(), random.within(0..CLIENTS.len()));
        for (index, (host, role)) in CLIENTS.into_iter().zip(Role::ALL).enumerate() {
            host.enter()?;
            let token = if index == owner { cluster.token() } else { stranger };
            readers.push((cluster.connect_as(token.clone(), role.config(), CALL_TIMEOUT)?, role, index != owner));
        }
        OPERATOR.enter()?;
        let (is_over, events, violations) = Default::default();
        let table = Table::create(RealWorld { cluster, random: Mutex::new(random), is_over, events, violations });
        let mut options = bucket_options();
        options.push(("fallback".to_owned(), "true".into()));
        let editor = cluster.connect(CALL_TIMEOUT)?;
        let options = MountOptions { options, ..MountOptions::default() };
        editor.mount_add(RealWorld::MOUNT, &format!("s3://bucket/{PREFIX}"), options)?;
        Ok(Self { table, readers, editor })
    }

    /// Runs the programs until `is_over` is set.
    pub(super) fn run(&self, is_over: &AtomicBool) {
        let (table, editor) = (&self.table, self.editor.as_async());
        thread::scope(|scope| {
            for (host, (client, role, is_stranger)) in CLIENTS.into_iter().zip(&self.readers) {
                let reader = Reader::new(table, client.as_async(), *role, *is_stranger);
                scope.spawn(move || host.enter().map(|()| wait(reader.run())).expect("the host was entered before"));
            }
            scope.spawn(|| wait(table.write(WRITE_PAUSE_MS_MAX)));
            scope.spawn(|| wait(edit(&table.world, editor, editor)));
            while !is_over.load(Relaxed) {
                thread::sleep(Duration::from_millis(100));
            }
            table.world.is_over.store(true, Relaxed);
        });
    }

    /// Returns a line with the counts of the answers, and the violations.
    pub(crate) fn audit(self) -> Result<(String, Vec<Violation>)> {
        let RealWorld { events, violations, .. } = self.table.world;
        let (events, violations) = (events.into_inner(), violations.into_inner());
        ensure!(events.contains_key("current answer") || !violations.is_empty(), "no age of an answer was checked");
        let counts = Vec::from_iter(events.iter().map(|(event, count)| format!("{event} {count}")));
        Ok((format!("beside another program: {}", counts.join(", ")), violations))
    }
}

impl World for RealWorld<'_> {
    const MOUNT: &'static str = "/freshness";

    fn now_us(&self) -> u64 {
        self.cluster.now().as_micros() as u64
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Relaxed)
    }

    fn random(&self, range: Range<u64>) -> u64 {
        self.random.lock().within(range.start as usize..range.end as usize) as u64
    }

    /// Blocks, since each program has its own thread.
    async fn sleep_ms(&self, range: Range<u64>) {
        thread::sleep(Duration::from_millis(self.random(range)));
    }

    fn change(&self, key: &str, change: Change) -> bool {
        let (stores, path) = (&self.cluster.stores, format!("/bucket/{PREFIX}/{key}"));
        match change {
            Change::Put(content) => stores.put_object(&path, "", &content),
            Change::PutPrivate(content) => {
                stores.put_object(&path, &format!("x-amz-meta-mode: {PRIVATE_MODE}\r\n"), &content)
            }
            Change::Delete => stores.delete_object(&path),
        }
        .is_ok()
    }

    fn count(&self, event: &'static str, _: &str) {
        *self.events.lock().entry(event).or_default() += 1;
    }

    fn fail(&self, violation: citius_freshness::Violation) {
        use citius_freshness::Violation::{LostUpdate, NeverWritten, PrivateRead, Stale};
        let (kind, details) = match violation {
            Stale(details) => (Kind::StaleRead, details),
            NeverWritten(details) => (Kind::WrongBytes, details),
            LostUpdate(details) => (Kind::Lost, details),
            PrivateRead(details) => (Kind::WrongAttributes, details),
        };
        let evidence = format!("{} at {:.3?}: {details}", Self::MOUNT, self.cluster.now());
        self.violations.lock().push(Violation { kind, evidence });
    }
}
