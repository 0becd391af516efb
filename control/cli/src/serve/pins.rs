//! Keeps a worker's cache in sync with the pinned paths, whose files must stay cached.
//!
//! In each round, the worker lists the files under each pinned path, as an ordinary client. It unpins the cached blocks
//! of files that were deleted or replaced. Then it loads the missing blocks of each file of which it owns at least one
//! block.
//!
//! Budget: the master answers these listings from its cache. So all workers together cost a bucket one listing of the
//! pinned directory and one recursive listing in each sync interval, as long as the tree fits into that cache.

use citius_client::raw::wire::{Freshness, Place, Ring, WorkerId};
use citius_client::{
    CacheRuleInfo, Client, Config, Endpoint, Error, ExitCode, FileKey, Persistence, Status, Walk, WalkEntry, WalkError,
    block_count,
};
use citius_engine::Pins;
use citius_engine::cache::{ListedFile, PinListing, PinSchedule};
use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// How often the local worker's counters are polled to see whether pinned files need loading. This needs no request.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Limit for the files that are loaded at the same time.
const THREADS_MAX: usize = 8;

/// Loads pinned files in the background until it is dropped.
pub(super) struct PinLoader {
    is_stopped: Arc<AtomicBool>,
}

impl PinLoader {
    pub(super) fn start(pins: Pins, endpoint: Endpoint) -> std::io::Result<Self> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let mut rounds = Rounds { pins, endpoint, is_stopped: Arc::clone(&is_stopped), loaded: HashSet::new() };
        thread::Builder::new().name("citius-pins".to_owned()).spawn(move || rounds.run())?;
        Ok(Self { is_stopped })
    }
}

impl Drop for PinLoader {
    fn drop(&mut self) {
        self.is_stopped.store(true, Relaxed);
    }
}

struct Rounds {
    pins: Pins,
    endpoint: Endpoint,
    is_stopped: Arc<AtomicBool>,
    /// The file versions that are known to be completely cached, and need no loading. The set is cleared whenever the
    /// worker may have lost pinned blocks.
    loaded: HashSet<FileKey>,
}

impl Rounds {
    fn run(&mut self) {
        let started = Instant::now();
        let mut schedule = PinSchedule::default();
        let mut warned = None;
        let now_ms = || started.elapsed().as_millis() as u64;
        while !self.is_stopped.load(Relaxed) {
            let begun = self.pins.view_version().and_then(|view| schedule.begin(view, self.pins.state(), now_ms()));
            if let Some(round) = begun {
                if round.may_have_lost {
                    self.loaded.clear();
                }
                let mut listing_time = Duration::ZERO;
                let failure = self.round(&mut listing_time).err();
                schedule.end(listing_time.as_millis() as u64, failure.is_none(), now_ms());
                let status = failure.as_ref().map(Error::status);
                if let Some(error) = failure.filter(|_| status != warned && !self.is_stopped.load(Relaxed)) {
                    tracing::warn!(%error, "cannot load all pinned files; will retry");
                }
                warned = status;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs one round. All pins are listed before any is loaded, because unpinning the stale blocks of one may make
    /// room for another. Sets `listing_time` to how long the listings took, even if one of them or a load fails.
    fn round(&mut self, listing_time: &mut Duration) -> Result<(), Error> {
        let view = self.pins.view_version();
        // The oldest listings will do, so that all workers share one.
        let config = Config { cached_names_max: 0, ..Config::default() }.for_work(Freshness::AGE_MS_MAX);
        let client = Client::connect(self.endpoint.clone(), config)?;
        let rules = client.cache_rules()?;
        let mounts = client.mounts()?;
        let started = Instant::now();
        let mut files = Vec::new();
        let mut result = Ok(());
        for pin in rules.iter().filter(|rule| is_outermost_pin(rule, &rules)) {
            if let Some(mount) = mounts.iter().find(|mount| mount.mount == pin.mount) {
                result = result.and(self.list(&client, pin, &mount.path, &mut files));
            }
        }
        let listed: HashSet<_> = files.iter().map(|(_, version)| *version).collect();
        self.loaded.retain(|version| listed.contains(version));
        files.retain(|(_, version)| !self.loaded.contains(version));
        *listing_time = started.elapsed();
        result.and(self.load(&client, view, files))
    }

    /// Lists the persisted files under a pinned path, and gives the list to the worker's cache, which unpins the blocks
    /// of files that are not in it. Each file of which this worker owns a block is added to `files`.
    fn list(
        &self,
        client: &Client,
        pin: &CacheRuleInfo,
        mount_path: &str,
        files: &mut Vec<(String, FileKey)>,
    ) -> Result<(), Error> {
        let in_store = |path: &str| path.strip_prefix(mount_path).unwrap_or(path).trim_matches('/').to_owned();
        let serial = self.pins.state().serial;
        let (ring, worker) = self.pins.ring();
        let mut listed = BTreeMap::new();
        for entry in Walk::files_of_same_mount(client, std::slice::from_ref(&pin.path)) {
            match entry {
                Ok(entry) if entry.info.persistence == Persistence::Persisted => {
                    let path = in_store(&entry.path);
                    let owned_blocks = owned_blocks(&ring, worker, Place::of_path(pin.mount, &path), &entry);
                    if !owned_blocks.is_empty() {
                        files.push((entry.path, entry.info.version));
                    }
                    listed.insert(entry.info.version, ListedFile { path, owned_blocks });
                }
                // An incomplete listing is not applied, because it would unpin files that still exist.
                Err(WalkError::Failed(error)) if error.status() != Status::NotFound => return Err(error),
                _ => {}
            }
        }
        self.pins.apply(PinListing { mount: pin.mount, path: in_store(&pin.path), serial, files: listed });
        Ok(())
    }

    /// Loads the missing blocks of these files. If one file fails, the others are still loaded, unless the error means
    /// that there is no space or that the cluster is unavailable.
    ///
    /// Loading also stops when the worker's view of the cluster no longer has the version `view`. The pins may have
    /// changed then, so these files may no longer be pinned.
    fn load(&mut self, client: &Client, view: Option<u64>, files: Vec<(String, FileKey)>) -> Result<(), Error> {
        let threads = files.len().min(THREADS_MAX);
        let is_in_vain = AtomicBool::new(false);
        let failure = OnceLock::new();
        let files = Mutex::new(files.into_iter());
        let loaded = Mutex::new(&mut self.loaded);
        let is_stopped = &self.is_stopped;
        let pins = &self.pins;
        let next = || {
            let file = files.lock().unwrap_or_else(PoisonError::into_inner).next();
            file.filter(|_| !is_in_vain.load(Relaxed) && !is_stopped.load(Relaxed) && pins.view_version() == view)
        };
        let load = |(path, version): (String, FileKey)| match client.load_missing(&path) {
            Ok(()) => drop(loaded.lock().unwrap_or_else(PoisonError::into_inner).insert(version)),
            Err(error) if matches!(error.status(), Status::NotFound | Status::VersionChanged) => {}
            Err(error) => {
                let concerns_all = error.status() == Status::NoSpace || error.exit_code() == ExitCode::Unavailable;
                is_in_vain.fetch_or(concerns_all, Relaxed);
                failure.get_or_init(|| error);
            }
        };
        thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| std::iter::from_fn(next).for_each(load));
            }
        });
        failure.into_inner().map_or(Ok(()), Err)
    }
}

fn is_outermost_pin(rule: &CacheRuleInfo, rules: &[CacheRuleInfo]) -> bool {
    let covers = |other: &CacheRuleInfo| {
        other.path != rule.path
            && citius_client::raw::wire::is_at_or_below(&rule.path, other.path.trim_end_matches('/'))
    };
    rule.is_pinned && !rules.iter().any(|other| other.is_pinned && other.mount == rule.mount && covers(other))
}

fn owned_blocks(ring: &Ring, worker: WorkerId, place: Place, file: &WalkEntry) -> Vec<u32> {
    let is_owned =
        |index: &u32| ring.owner(place, *index).is_some_and(|owner| ring.members[owner.member].worker == worker);
    (0..block_count(file.info.length, file.info.block_bytes) as u32).filter(is_owned).collect()
}
