//! The under-store of one mount, as the view asks it, and its health.
//!
//! | the store is | when | its paths answer |
//! |---|---|---|
//! | not open | it has not passed its check yet | `Unavailable`, which clients retry |
//! | refused | its check keeps finding a fault that a person must mend | the same, but reads stop waiting |
//! | disputed | the workers see another folder at its path | as if it were not open |
//! | failing | it is open, but has a [`Fault`] | with the errors of their requests |
//! | away | it is open, but silent; see [`Outage`] | from expired metadata, if the mount allows that |

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use citius_understore::{ATTRIBUTES_TREE, Error as StoreError, Outage, StorePath, UnderStore};
use citius_wire::{Cause, Failure, Freshness, MountId, NamePatterns, NamespacePath, SCRATCH_URI, Status};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Fault, Health, SyncInterval};

/// The store of a mount, with the settings that say how far to trust cached answers.
pub struct Source {
    /// The mount's id.
    pub id: MountId,
    /// The mount point.
    pub path: NamespacePath,
    /// The URI without secrets.
    pub uri_shown: String,
    /// How long cached metadata is used.
    pub interval: SyncInterval,
    /// The files that never change once they are written.
    pub immutable: NamePatterns,
    /// For how long after their expiry cached files and listings are served while the store is away, if that is set.
    pub stale_if_error: Option<Duration>,
    /// The results of its checks and of recent requests.
    pub health: Mutex<Health>,
    /// Whether the store is away.
    pub outage: Arc<Outage>,
    /// Whether a request has needed the store since this was last cleared.
    pub was_used: AtomicBool,
    store: OnceLock<Arc<dyn UnderStore>>,
    is_disputed: AtomicBool,
}

impl Source {
    /// A source whose store is not open yet. `previous` is that of the same mount with its earlier options.
    pub fn new(
        (id, path, uri_shown): (MountId, NamespacePath, String),
        interval: SyncInterval,
        immutable: NamePatterns,
        stale_if_error: Option<Duration>,
        previous: Option<&Self>,
    ) -> Self {
        let (was_used, store) = Default::default();
        let is_disputed = previous.is_some_and(Self::is_disputed).into();
        let health = previous.map(|previous| previous.health.lock().restarted()).unwrap_or_default().into();
        let outage = Outage::new();
        Self { id, path, uri_shown, interval, immutable, stale_if_error, outage, was_used, store, health, is_disputed }
    }

    /// The store, if it has passed its check. Unlike [`Self::open`], this also answers while it is disputed.
    pub fn checked(&self) -> Option<&Arc<dyn UnderStore>> {
        self.store.get()
    }

    /// The store, if it is open.
    pub fn open(&self) -> Option<&Arc<dyn UnderStore>> {
        self.checked().filter(|_| !self.is_disputed())
    }

    /// The store.
    ///
    /// # Errors
    /// `Unavailable` while it is not open.
    pub fn store(&self) -> Result<&Arc<dyn UnderStore>, Failure> {
        // Read the flag before setting it. Writing it on every request would make the cores contend for its cache line.
        if !self.was_used.load(Relaxed) {
            self.was_used.store(true, Relaxed);
        }
        self.open().ok_or_else(|| {
            let reason = self.reason_not_open();
            let message = format!("the mount at {} ({}) is not open: {reason}", self.path, self.uri_shown);
            Failure::new(Status::Unavailable, message)
        })
    }

    /// Records that the store has passed its check.
    pub fn set_open(&self, store: Arc<dyn UnderStore>) {
        // Two attempts may run at once. Either store will do.
        drop(self.store.set(store));
        self.health.lock().note_open();
    }

    /// Records that the store has failed its check.
    pub fn set_open_error(&self, failure: Failure) {
        let mut health = self.health.lock();
        if health.check_error() != Some(&failure.message) {
            tracing::warn!(mount = %self.path, reason = %failure, "a mount is degraded; retrying");
        }
        health.end_check(Err(failure), Instant::now());
    }

    /// How the store fails or is slow, if it is open.
    pub fn fault(&self) -> Option<Fault> {
        self.checked()?;
        self.health.lock().fault(Instant::now())
    }

    /// Why the store is not open: the error of the store.
    pub fn open_error(&self) -> Option<String> {
        if self.is_disputed() {
            let reason = "the leading master has another folder at this path than its workers: mount the same file system on \
                          its host, or restart the workers if theirs is the old one";
            return Some(reason.to_owned());
        }
        if self.checked().is_some() {
            return None;
        }
        self.health.lock().check_error().map(str::to_owned)
    }

    /// Tells users why the store is not open, also while the first attempt to open it is under way.
    pub fn reason_not_open(&self) -> String {
        self.open_error().unwrap_or_else(|| "its under-store has not answered yet".to_owned())
    }

    /// Whether the store keeps refusing to open, so that waiting for it is unlikely to help.
    pub fn is_refused(&self) -> bool {
        self.checked().is_none() && self.health.lock().is_refusing()
    }

    /// Whether the workers see another directory behind this mount of a folder than this master does.
    pub fn is_disputed(&self) -> bool {
        self.is_disputed.load(Relaxed)
    }

    /// See [`Self::is_disputed`].
    pub fn set_disputed(&self, is_disputed: bool) {
        self.is_disputed.store(is_disputed, Relaxed);
    }

    /// Whether the store is open, and is not a file system of this machine.
    pub fn is_remote(&self) -> bool {
        self.open().is_some_and(|store| store.local().is_none()) && !self.is_scratch()
    }

    /// Whether this is a scratch directory, which has no store behind it.
    pub fn is_scratch(&self) -> bool {
        self.uri_shown == SCRATCH_URI
    }

    /// Whether a listing can save requests, and lasts long enough to save more than it costs.
    pub(crate) fn is_worth_listing(&self) -> bool {
        self.interval.as_ms() >= Freshness::AGE_MS.into() && self.is_remote()
    }

    /// Whether this is an object store whose listings may stand in for stats.
    pub fn is_listed_object_store(&self) -> bool {
        self.is_worth_listing() && self.open().is_some_and(|store| !store.capabilities().real_directories)
    }

    /// Whether it is a bucket in which a new directory never replaces an object.
    pub fn checks_new_directories(&self) -> bool {
        self.bucket().is_some_and(|bucket| bucket.checks_new_directories())
    }

    /// Whether the store is open, and accepts this path as the name of a file or directory.
    pub fn accepts(&self, path: &NamespacePath) -> bool {
        let Some(capabilities) = self.open().map(|store| store.capabilities()) else { return false };
        let store_path = self.relative(path);
        StorePath::parse(store_path).is_ok_and(|path| capabilities.check_name(&path).is_ok())
            && store_path.len() < capabilities.path_bytes_max
            && !store_path.contains(ATTRIBUTES_TREE)
    }

    /// A path of the namespace, as the store names it.
    ///
    /// # Panics
    /// If the path is not in this mount.
    #[inline]
    pub fn relative<'a>(&self, path: &'a NamespacePath) -> &'a str {
        path.relative_to(&self.path).expect("the path was resolved to this mount")
    }

    /// The same, parsed for the store.
    ///
    /// # Errors
    /// If no store can have such a name.
    pub fn store_path(&self, path: &NamespacePath) -> Result<StorePath, Failure> {
        StorePath::parse(self.relative(path)).map_err(|error| failure_of_store("looking at", &error, path))
    }

    /// Converts a path of the store to a path of the namespace.
    ///
    /// # Errors
    /// If the namespace cannot have such a name.
    pub fn namespace_path(&self, store_path: &str) -> Result<NamespacePath, Failure> {
        NamespacePath::parse(&format!("{}/{store_path}", self.path))
    }
}

/// Converts an error of an under-store to a failure for the client. `action` says what was being done to `path`, such
/// as "deleting".
pub fn failure_of_store(action: &str, error: &StoreError, path: &NamespacePath) -> Failure {
    let status = error.status();
    let words = match status {
        Status::NotFound => format!("{path}: no such file or directory"),
        Status::AlreadyExists => format!("{path} exists already: choose another name, or overwrite"),
        Status::NotADirectory => format!("{path} is not a directory"),
        Status::IsADirectory => format!("{path} is a directory"),
        Status::NotEmpty => format!("{path} is a directory with entries: delete them first, or delete recursively"),
        _ => return error.to_failure(action, path).caused_by(Cause::Store),
    };
    Failure::new(status, words).caused_by(Cause::Store)
}
