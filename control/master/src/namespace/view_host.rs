//! Gives the view of the under-stores its clock and its mounts, and passes on what it finds out.

use std::sync::Arc;

use citius_wire::NamespacePath;

use crate::leader::Leader;
use crate::state::{Overlay, State, join};
use crate::view::{DirectoryTimes, Found, Host, Source, View};

struct ViewHost {
    leader: Arc<Leader>,
    directory_times: Arc<DirectoryTimes>,
}

pub(super) fn new_view(leader: &Arc<Leader>, directory_times: &Arc<DirectoryTimes>) -> Arc<View> {
    let host = ViewHost { leader: Arc::clone(leader), directory_times: Arc::clone(directory_times) };
    View::new(host, leader.runtime.clone(), leader.config.cache_bytes_max)
}

#[async_trait::async_trait]
impl Host for ViewHost {
    fn now_ms(&self) -> u64 {
        self.leader.now_ms()
    }

    fn source_of(&self, path: &NamespacePath) -> Option<Arc<Source>> {
        let mounted = self.leader.find_mount(path).ok().filter(|_| !self.leader.has_ended())?;
        Some(Arc::clone(&mounted.source))
    }

    fn sources(&self) -> Vec<Arc<Source>> {
        self.leader.stores.all().iter().map(|mounted| Arc::clone(&mounted.source)).collect()
    }

    async fn recall(&self, path: &NamespacePath) {
        drop(self.leader.recall_for_path(path).await);
    }

    /// Advances a directory's modification time when a listing shows entries that other programs have added.
    /// `unexpected` holds the names for which the listing contradicts the cache.
    fn note_page(&self, source: &Source, directory: &str, entries: &[(String, Found)], unexpected: &[String]) {
        let mount = source.id;
        let newest_ms = self.leader.state(|state| {
            let is_foreign = |name: &str| !is_own_entry(state, source, &join(directory, name));
            let noticed_ms =
                unexpected.iter().any(|name| is_foreign(name)).then(|| state.time_of_day_ms(self.leader.now_ms()));
            let dated_ms =
                state.entries().directory_dated_ms(mount, directory).filter(|_| state.entries().is_bucket(mount));
            let files = entries.iter().filter_map(|(name, found)| Some((name, found.file()?.modified_ms)));
            let newer = files.filter(|(name, time_ms)| dated_ms.is_some_and(|ms| *time_ms > ms) && is_foreign(name));
            newer.map(|(_, time_ms)| time_ms).chain(noticed_ms).max()
        });
        newest_ms.into_iter().for_each(|time_ms| self.directory_times.note_change(mount, directory, time_ms));
    }
}

/// Whether a listed entry was created through Citius, so that its directory's modification time already reflects it.
/// Such an entry normally has a recorded timestamp. But a new upload can appear in a listing before its timestamp is
/// recorded, so any path that the replicated state still tracks counts too.
fn is_own_entry(state: &State, source: &Source, store_path: &str) -> bool {
    let is_in_log =
        |path| state.tree().resolve(&path).is_ok_and(|found| found.overlay != Overlay::None || found.is_changing);
    state.entries().stamp(source.id, store_path).is_some() || source.namespace_path(store_path).is_ok_and(is_in_log)
}
