//! A worker's view of the cluster: ring, keys and open under-stores, as one immutable value.
//!
//! When the master has a newer view, the agent builds a new value and notifies every shard. Each shard keeps the view
//! that it got last, so serving requests needs no lock.

use super::access::Access;
use super::shared_bucket::SharedBucket;
use citius_understore::{MountSpec, Registry, Traffic, UnderStore};
use citius_wire::units::parse_size;
use citius_wire::{
    CacheRule, ClusterId, ClusterView, Failure, MacKey, MountId, MountSecret, Ring, SCRATCH_SIZE_OPTION, Status, User,
    UserRole, WorkerId,
};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// By the mounts of source and target.
type SharedBuckets = HashMap<[MountId; 2], Option<Arc<SharedBucket>>>;

/// A mount with its under-store, or the reason why that could not be opened.
#[derive(Clone)]
pub(crate) struct Mounted {
    secret: MountSecret,
    store: Result<Arc<dyn UnderStore>, String>,
    /// Traffic so far, summed over all under-stores that this mount had. `None` if none was ever open.
    traffic: Option<Traffic>,
    access: Arc<Access>,
    scratch_bytes: Option<u64>,
}

/// One version of the cluster.
#[derive(Clone, Default)]
pub(crate) struct View {
    /// Version number from the master; 0 before the first view.
    pub(crate) version: u64,
    /// The current ring.
    pub(crate) ring: Ring,
    /// The part of it in this worker's zone, which places the blocks of persisted files.
    pub(crate) zone_ring: Ring,
    zone: String,
    digest: Option<ClusterId>,
    /// Keys that sign capabilities, newest first.
    pub(crate) keys: Vec<MacKey>,
    /// Pins and quotas.
    pub(crate) rules: Vec<CacheRule>,
    exceptional_users: Vec<User>,
    mounts: HashMap<MountId, Mounted>,
    shared_buckets: Arc<Mutex<SharedBuckets>>,
    under_stores: Registry,
}

impl View {
    /// The view before the master sends the first one. `under_stores` are the kinds that can be mounted.
    pub(crate) fn new(under_stores: Registry, zone: &str) -> Self {
        Self { under_stores, zone: zone.to_owned(), ..Self::default() }
    }

    /// Builds the next view. The under-stores of unchanged mounts stay open; the others are opened again and keep their
    /// traffic totals.
    pub(crate) fn next(&self, cluster: ClusterView) -> Self {
        let mounts = cluster
            .mounts
            .into_iter()
            .map(|secret| {
                let mounted = match self.mounts.get(&secret.mount) {
                    Some(old) if old.secret == secret && old.store.is_ok() => old.clone(),
                    old => Mounted::open(self.under_stores, secret, old),
                };
                (mounted.secret.mount, mounted)
            })
            .collect();
        Self {
            version: cluster.version,
            zone_ring: cluster.ring.of_zone(&self.zone),
            zone: self.zone.clone(),
            digest: cluster.digest.or_else(|| cluster.keys.last().map(MacKey::digest)),
            ring: cluster.ring,
            keys: cluster.keys,
            rules: cluster.rules,
            exceptional_users: cluster.exceptional_users,
            mounts,
            shared_buckets: Arc::default(),
            under_stores: self.under_stores,
        }
    }

    /// This view with another attempt to open the under-store of a mount, if that has failed so far.
    pub(super) fn reopened(&self, mount: MountId) -> Self {
        let mut view = self.clone();
        if let Some(old) = self.mounts.get(&mount).filter(|old| old.store.is_err()) {
            view.mounts.insert(mount, Mounted::open(self.under_stores, old.secret.clone(), Some(old)));
        }
        view
    }

    /// The state of the checks of each mount.
    pub(super) fn accesses(&self) -> impl Iterator<Item = (MountId, &Arc<Access>)> {
        self.mounts.iter().map(|(&mount, mounted)| (mount, &mounted.access))
    }

    /// The same for one mount.
    pub(super) fn access(&self, mount: MountId) -> Option<&Arc<Access>> {
        self.mounts.get(&mount).map(|mounted| &mounted.access)
    }

    /// Why this worker cannot use the under-store of a mount, if that is known.
    pub(crate) fn fault(&self, mount: MountId) -> Option<String> {
        let mounted = self.mounts.get(&mount)?;
        mounted.store.as_ref().err().cloned().or_else(|| mounted.access.fault())
    }

    /// Whether a mount leads to the same store here as on the masters. A folder at the same path may be another one.
    pub(super) fn has_masters_store(&self, mount: MountId) -> bool {
        self.mounts.get(&mount).is_some_and(|Mounted { store, access, .. }| {
            store.as_ref().is_ok_and(|store| store.folder().is_none() || access.has_proof())
        })
    }

    /// Identifies the log of the cluster, within which mount ids and file keys have their meaning.
    pub(crate) fn cluster_digest(&self) -> ClusterId {
        self.digest.unwrap_or(ClusterId([0; 16]))
    }

    /// The under-store of a mount.
    ///
    /// # Errors
    /// `NotFound` for an unknown mount; `UnderStore` if it could not be opened.
    pub(crate) fn store(&self, mount: MountId) -> Result<&Arc<dyn UnderStore>, Failure> {
        let mounted = self.mounts.get(&mount).ok_or_else(|| {
            Failure::new(Status::NotFound, format!("mount {mount} is unknown: it may have been removed"))
        })?;
        mounted.store.as_ref().map_err(|why| Failure::new(Status::UnderStore, why.clone()))
    }

    /// The URI of each mount.
    pub(crate) fn uris(&self) -> impl Iterator<Item = (MountId, &str)> {
        self.mounts.iter().map(|(mount, mounted)| (*mount, mounted.secret.uri.as_str()))
    }

    /// The size of a mount, if it is a scratch directory.
    pub(crate) fn scratch_bytes(&self, mount: MountId) -> Option<u64> {
        self.mounts.get(&mount)?.scratch_bytes
    }

    /// The bucket that contains two mounts, if there is one.
    pub(super) fn shared_bucket(&self, mounts @ [from, to]: [MountId; 2]) -> Option<Arc<SharedBucket>> {
        let (from, to, target) = (self.mounts.get(&from)?, self.mounts.get(&to)?, self.store(to).ok()?);
        let open = || SharedBucket::open(self.under_stores, [&from.secret, &to.secret], &**target).map(Arc::new);
        self.shared_buckets.lock().entry(mounts).or_insert_with(open).clone()
    }

    /// The part of an amount for the whole cluster that falls to a worker: the same as its part of the blocks.
    fn part_of(&self, worker: WorkerId, bytes: u64) -> u64 {
        let all = self.ring.members.iter().map(|member| u128::from(member.weight)).sum::<u128>().max(1);
        let own = self.ring.member(worker).map_or(all, |member| u128::from(member.weight));
        (u128::from(bytes) * own / all) as u64
    }

    /// A user, with a worker's part of the user's limits; `None` if the user may take all of the memory.
    pub(crate) fn limited_user(&self, worker: WorkerId, name: &str) -> Option<User> {
        let exception = self.exceptional_users.iter().find(|user| user.name == name);
        if exception.is_some_and(User::is_superuser) {
            return None;
        }
        let mut user = exception.cloned().unwrap_or_else(|| User::new(name, UserRole::Writer));
        user.limits.iter_mut().for_each(|(_, bytes)| *bytes = self.part_of(worker, *bytes));
        Some(user)
    }

    /// The rules, with a worker's part of each quota.
    pub(crate) fn rules_of(&self, worker: WorkerId) -> Vec<CacheRule> {
        let own_part = |rule: &CacheRule| CacheRule {
            quota_bytes: rule.quota_bytes.map(|bytes| self.part_of(worker, bytes)),
            pinned_by: rule.pinned_by.as_ref().and_then(|user| self.limited_user(worker, &user.name)).map(Box::new),
            ..rule.clone()
        };
        self.rules.iter().map(own_part).collect()
    }

    /// The traffic of every mount that is open or was open.
    pub(crate) fn traffic(&self) -> impl Iterator<Item = (MountId, &Traffic)> {
        self.mounts.iter().filter_map(|(&mount, mounted)| Some((mount, mounted.traffic.as_ref()?)))
    }
}

impl Mounted {
    /// Opens a mount, and continues the traffic totals and the checks of `old`.
    fn open(under_stores: Registry, secret: MountSecret, old: Option<&Self>) -> Self {
        let before = old.and_then(|old| old.traffic.as_ref());
        let spec = MountSpec {
            uri: secret.uri.clone(),
            options: secret.options.iter().cloned().collect(),
            read_only: secret.read_only,
        };
        let store = under_stores.reopen(&spec, before).map_err(|error| {
            if old.is_none_or(|old| old.store.is_ok()) {
                tracing::error!(mount = %secret.mount, %error, "cannot open an under-store");
            }
            error.to_string()
        });
        let traffic = store.as_ref().ok().map(|store| store.traffic()).or(before).cloned();
        let scratch_bytes = spec.options.get(SCRATCH_SIZE_OPTION).and_then(|size| parse_size(size.expose()).ok());
        Self {
            secret,
            store,
            scratch_bytes,
            traffic,
            access: old.map(|old| Arc::clone(&old.access)).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn view_of(uri: &str, generation: u64) -> ClusterView {
        let mount =
            MountSecret { mount: MountId(1), uri: uri.to_owned(), options: Vec::new(), read_only: false, generation };
        ClusterView {
            version: generation + 1,
            ring: Ring::default(),
            mounts: vec![mount],
            keys: Vec::new(),
            rules: Vec::new(),
            exceptional_users: Vec::new(),
            digest: None,
        }
    }

    /// Setting options to their old values must open the store again, because they may name a file whose content has
    /// changed. Regression: the traffic totals then started at zero again, and consumers that sum them counted later
    /// traffic twice.
    #[test]
    fn reopens_store_after_new_options_and_keeps_traffic_totals() {
        let first = View::new(Registry::new(&[citius_understore::FOLDERS]), "").next(view_of("file:///", 0));
        let same = first.next(view_of("file:///", 0));
        let set = same.next(view_of("file:///", 3));
        let store = |view: &View| Arc::clone(view.store(MountId(1)).unwrap());
        assert!(Arc::ptr_eq(&store(&first), &store(&same)));
        assert!(!Arc::ptr_eq(&store(&same), &store(&set)));

        store(&first).traffic().count_read(5);
        store(&set).traffic().count_read(2);
        let read = |view: &View| view.traffic().map(|(_, traffic)| traffic.totals().read_bytes).collect::<Vec<_>>();
        assert_eq!(read(&set), [7]);
        let closed = set.next(view_of("gopher://x", 4));
        assert!(closed.store(MountId(1)).is_err());
        assert_eq!(read(&closed), [7], "the totals stay while it is closed");
    }
}
