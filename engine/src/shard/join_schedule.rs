//! Decides when cached files are *joined*: moved into one memfd, as FUSE passthrough requires. The aim is to do so
//! before a program opens them.
//!
//! - A large file that is cached by an explicit load is joined before the load returns, if possible without a copy.
//! - A large file that is cached by reads or a `cache-through` write is joined when such traffic pauses, if there is
//!   room.
//! - Any other fully cached file is joined on demand, when a FUSE mount asks for its memfd.
//!
//! A join costs a copy, and the file can no longer be evicted block by block. So a worker joins nothing until a FUSE
//! mount on its host has asked for joined files.

use super::Shard;
use super::join::{Layout, Room};
use crate::executor::catch_panic;
use crate::tier::mem::JoinedFile;
use citius_wire::FileKey;
use citius_wire::units::JOINED_BYTES_MIN;
use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The maximum number of files that wait to be joined (moved into one memfd each). Beyond it, the oldest are forgotten.
const WAITING_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("it is not 0");
/// A file is moved into one memfd in the background only when no block of a large file has entered the cache for this
/// long. Until then, readers that wait for fetches need the CPU more.
const PAUSE_INTERVAL: Duration = Duration::from_millis(200);

/// Schedules a worker's *joins*, each of which moves the blocks of a cached file into one memfd.
pub(super) struct JoinSchedule {
    state: Mutex<State>,
    /// Locked while a file is moved into one memfd. Two such moves could deadlock, each holding the blocks that the
    /// other needs to evict.
    turn: tokio::sync::Mutex<()>,
    /// The memfds that loads are fetching into.
    loading: Mutex<HashMap<FileKey, Weak<JoinedFile>>>,
}

struct State {
    joiner: Joiner,
    current: Option<FileKey>,
    /// The files that wait to be moved into one memfd each. Some may not be fully cached yet.
    waiting: LruCache<FileKey, Layout>,
    /// Whether a file was added to `waiting`, or added again for a new block, since the background task last checked.
    has_arrivals: bool,
}

/// The state of the background task that moves each waiting file into one memfd.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Joiner {
    Unwanted,
    Stopped,
    Running,
}

impl Default for JoinSchedule {
    fn default() -> Self {
        let state =
            State { joiner: Joiner::Unwanted, current: None, waiting: LruCache::new(WAITING_MAX), has_arrivals: false };
        Self { state: Mutex::new(state), turn: Default::default(), loading: Default::default() }
    }
}

impl State {
    fn note_mount(&mut self) {
        if self.joiner == Joiner::Unwanted {
            self.joiner = Joiner::Stopped;
        }
    }

    /// Takes the most recently queued file. If there is none, marks the background task as stopped, and it must exit.
    fn next_for_joiner(&mut self) -> Option<Layout> {
        if self.waiting.is_empty() {
            self.joiner = Joiner::Stopped;
        }
        self.waiting.pop_mru().map(|(_, file)| file)
    }
}

impl Shard {
    /// Handles [`citius_wire::JoinFiles`]: moves each waiting file into one memfd, ready for FUSE passthrough.
    pub(crate) async fn join_cached_files(&self) {
        self.joins().note_mount();
        let count = self.joins().waiting.len();
        for (_, file) in std::iter::from_fn(|| self.joins().waiting.pop_mru()).take(count) {
            self.join_in_turn(file, Room::Spare).await;
        }
    }

    /// Called after an explicit load has cached a block of the file. If a FUSE mount uses this worker, tries at once to
    /// move the file into one memfd for passthrough. If no mount does, only queues the file. Files smaller than
    /// `JOINED_BYTES_MIN` are skipped.
    pub(super) async fn join_loaded(self: &Rc<Self>, file: Layout) {
        if self.is_joined_by_load(file) {
            Box::pin(self.join_in_turn(file, Room::OfAnyBlock)).await;
        } else {
            self.join_in_a_pause(file);
        }
    }

    /// The memfd that the loads of a file fetch into. The first of them calls `create`.
    pub(super) fn memfd_of_loads(
        &self,
        file: Layout,
        create: impl FnOnce() -> Option<JoinedFile>,
    ) -> Option<Arc<JoinedFile>> {
        if !self.is_joined_by_load(file) {
            return None;
        }
        let mut loading = self.cache.shared.joins.loading.lock();
        loading.get(&file.key).and_then(Weak::upgrade).or_else(|| {
            let created = Arc::new(create()?);
            loading.retain(|_, memfd| memfd.strong_count() > 0);
            loading.insert(file.key, Arc::downgrade(&created));
            Some(created)
        })
    }

    fn is_joined_by_load(&self, file: Layout) -> bool {
        file.length >= JOINED_BYTES_MIN && self.joins().joiner != Joiner::Unwanted
    }

    /// Called when a FUSE mount has opened a fully cached file whose blocks are not in one memfd yet. Starts to move
    /// them there, or queues the file if another one is being moved.
    pub(super) fn join_opened(self: &Rc<Self>, file: Layout) {
        self.joins().note_mount();
        if self.file_being_joined().is_some() {
            return self.join_in_a_pause(file);
        }
        let this = Rc::clone(self);
        self.executor.spawn(async move { this.join_in_turn(file, Room::OfAnyBlock).await });
    }

    /// Queues a file to be moved into one memfd. The move starts when blocks stop entering the cache for a moment.
    /// Files below `JOINED_BYTES_MIN` are skipped.
    pub(super) fn join_in_a_pause(self: &Rc<Self>, file: Layout) {
        if file.length < JOINED_BYTES_MIN {
            return;
        }
        let mut joins = self.joins();
        joins.waiting.put(file.key, file);
        joins.has_arrivals = true;
        if joins.joiner == Joiner::Stopped {
            joins.joiner = Joiner::Running;
            drop(joins);
            self.executor.spawn(Rc::clone(self).run_joiner());
        }
    }

    async fn run_joiner(self: Rc<Self>) {
        loop {
            while std::mem::take(&mut self.joins().has_arrivals) {
                let Ok(()) = self.sleep(PAUSE_INTERVAL).await else { return };
            }
            let Some(file) = self.joins().next_for_joiner() else { return };
            self.join_in_turn(file, Room::Spare).await;
        }
    }

    async fn join_in_turn(&self, file: Layout, room: Room) {
        // Return before taking the lock if the file is not fully cached. That is the common case, and it must not wait
        // while another file is being copied.
        if self.cache.shared.ask(|cache| cache.bytes_in_memory(file.key)) < file.length {
            return;
        }
        let _turn = self.cache.shared.joins.turn.lock().await;
        self.joins().current = Some(file.key);
        let joined = catch_panic(self.join(file, room)).await;
        self.joins().current = None;
        match joined {
            Some(Err(failure)) => tracing::debug!(file = %file.key, %failure, "a file is not joined"),
            _ => drop(self.cache.shared.joins.loading.lock().remove(&file.key)),
        }
    }

    pub(super) fn file_being_joined(&self) -> Option<FileKey> {
        self.joins().current
    }

    fn joins(&self) -> MutexGuard<'_, State> {
        self.cache.shared.joins.state.lock()
    }
}
