//! Receives change notifications from object stores, through a webhook or a message queue, and workers' reports
//! of content with a wrong hash.
//!
//! An event only invalidates cached metadata and recalls the leases on it. So a repeated, late or forged event costs
//! just one extra request, and after a lost event the metadata is stale for at most the sync interval. A new leader
//! starts with an empty cache, so it does not need earlier events.

use std::sync::Arc;
use std::time::Duration;

use citius_wire::{Failure, NamespacePath, Outcome, Status, is_at_or_below};
use futures::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::Mounts;
use super::event_formats::{Event, EventKind, parse};
use crate::namespace::resolve::PathEntry;
use crate::state::{CatalogChange, Change};
use crate::stores::table::Mounted;

/// The number of concurrent long polls on each queue. Each poll returns at most ten messages.
const RECEIVERS: usize = 4;
/// The interval at which the mounts are checked for newly configured event queues. It is also the minimum time between
/// two polls of an empty queue by one receiver.
const QUEUE_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failure of a queue.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

impl Mounts {
    /// Applies an object store's change notification, received by webhook, to the mount at `path`. See
    /// [`citius_wire::Operation::ReportEvents`].
    pub(crate) async fn receive_events(&self, path: &str, message: &str) -> Result<Outcome, Failure> {
        let path = NamespacePath::parse(path)?;
        let mounted = self.leader.stores.all().into_iter().find(|mounted| mounted.path == path);
        let no_mount = || Failure::new(Status::NotFound, format!("{path} is not a mount: see `citius mount ls`"));
        self.apply_events(&*mounted.ok_or_else(no_mount)?, message).await.map(|()| Outcome::Done)
    }

    /// Marks the version of a file as [suspect](citius_understore::VersionToken::suspect_key). Its store then gives it
    /// another, for which no cache has the wrong content.
    pub(crate) async fn report_wrong_hash(&self, path: &str) -> Result<Outcome, Failure> {
        let path = NamespacePath::parse(path)?;
        let resolved = self.resolver.resolve(&path).await?;
        let mount = resolved.mounted.id;
        if let PathEntry::StoredFile(file) = &resolved.entry
            && self.leader.state(|state| state.catalogs().get(mount).is_some())
        {
            let change =
                CatalogChange { mount, removed: Vec::new(), added: vec![(file.token.suspect_key(), Vec::new())] };
            self.leader.propose(None, Change::Catalog(Box::new(change))).await?;
            // The same version can have other paths.
            self.resolver.view.cache.changed_under(mount, "");
            drop(self.leader.recall_for_path(&resolved.mounted.path).await);
        }
        Ok(Outcome::Done)
    }

    async fn apply_events(&self, mounted: &Mounted, message: &str) -> Result<(), Failure> {
        let invalid = |text: &str| Failure::invalid(format!("{}: {text}", mounted.path));
        let prefix = mounted.store()?.key_prefix().ok_or_else(|| invalid("only object stores have change events"))?;
        let mut events =
            parse(message).ok_or_else(|| invalid("a message is no change event of S3, Google or Azure"))?;
        events.retain(|event| is_at_or_below(&event.key, prefix));
        // Update the counter before invalidating the cache. A rename in progress checks whether the counter has
        // changed, and if so does not cache metadata that these events may have made stale.
        mounted.events.lock().count += events.len() as u64;
        let mut paths = Vec::new();
        for Event { key, kind, .. } in &events {
            if let Some(path) =
                mounted.namespace_path(&key[prefix.len()..]).ok().filter(|path| path.is_under(&mounted.path))
            {
                self.invalidate(mounted, mounted.relative(&path), *kind);
                paths.push(path);
            }
        }
        drop(join_all(paths.iter().map(|path| self.leader.recall_for_path(path))).await);
        let now_ms = self.leader.time_of_day_ms();
        let oldest_ms = events.iter().filter_map(|event| event.time_ms).min();
        let mut status = mounted.events.lock();
        status.lag_ms = oldest_ms.map_or(status.lag_ms, |time_ms| now_ms.saturating_sub(time_ms));
        Ok(())
    }

    fn invalidate(&self, mounted: &Mounted, store_path: &str, kind: EventKind) {
        if kind == EventKind::Tree {
            self.resolver.view.cache.changed_under(mounted.id, store_path);
        }
        self.resolver.view.changed(mounted.id, store_path, None);
        for (at, _) in store_path.match_indices('/').filter(|_| kind != EventKind::Written) {
            self.resolver.view.cache.changed(mounted.id, &store_path[..at], None, self.leader.now_ms());
        }
    }

    /// The background task that starts receivers for each mount that has a message queue with its bucket's change
    /// notifications.
    pub(crate) async fn read_event_queues(self: Arc<Self>) {
        let mut receivers = JoinSet::new();
        loop {
            for mounted in self.leader.stores.all() {
                let has_queue = mounted.open().is_some_and(|store| store.event_queue().is_some());
                if has_queue && !std::mem::replace(&mut mounted.events.lock().has_receivers, true) {
                    receivers.extend((0..RECEIVERS).map(|_| Arc::clone(&self).read_queue(Arc::clone(&mounted))));
                }
            }
            while receivers.try_join_next().is_some() {}
            sleep(QUEUE_INTERVAL).await;
        }
    }

    /// Receives and applies the events of a mount's queue, until the mount is removed or its options change.
    async fn read_queue(self: Arc<Self>, mounted: Arc<Mounted>) {
        while self.leader.stores.get(mounted.id).is_some_and(|current| Arc::ptr_eq(&current, &mounted))
            && let Some(queue) = mounted.open().and_then(|store| store.event_queue())
        {
            let began = Instant::now();
            let received = queue.receive().await;
            mounted.events.lock().queue_error = received.as_ref().err().map(ToString::to_string);
            match received {
                Err(_) => sleep(RETRY_INTERVAL).await,
                Ok(messages) if messages.is_empty() => sleep_until(began + QUEUE_INTERVAL).await,
                Ok(messages) => {
                    let results = join_all(messages.iter().map(|message| self.apply_events(&mounted, message))).await;
                    if let Some(failure) = results.into_iter().find_map(Result::err) {
                        tracing::warn!(%failure, "dropped a message of events_queue");
                    }
                }
            }
        }
    }

    /// The warnings of the cluster about queues that cannot be read.
    pub(crate) fn event_queue_warnings(&self) -> impl Iterator<Item = String> {
        self.leader.stores.all().into_iter().filter_map(|mounted| {
            let error = mounted.events.lock().queue_error.clone()?;
            Some(format!(
                "{} gets no change events, and shows changes only after its sync interval: {error}",
                mounted.path
            ))
        })
    }
}
