//! Decides when files are joined, so that they are ready before a program opens them.
//!
//! | a file has become complete by | it is joined |
//! |---|---|
//! | a load | before the load returns |
//! | reads, or a `cache-through` write | when such reads and writes pause, if there is room |
//! | anything else | after its next open on a mount |
//!
//! A join costs a copy, and the file can no longer be evicted block by block. So a worker joins nothing until a mount
//! of its host has asked for it.

use super::Shard;
use super::join::{Layout, Room};
use crate::executor::catch_panic;
use citius_wire::FileKey;
use citius_wire::units::JOINED_BYTES_MIN;
use lru::LruCache;
use std::num::NonZeroUsize;
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The maximum number of files that wait to be joined. Beyond it, the oldest are forgotten.
const WAITING_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("it is not 0");
/// A join starts only when no block has arrived for this long, because readers that wait for fetches need the CPU more.
const PAUSE_INTERVAL: Duration = Duration::from_millis(200);

/// The joins of a worker.
pub(super) struct JoinSchedule {
    state: Mutex<State>,
    /// Held during a join. Two concurrent joins could deadlock, each holding the blocks that the other needs to evict.
    turn: tokio::sync::Mutex<()>,
}

struct State {
    joiner: Joiner,
    current: Option<FileKey>,
    /// Files that may be complete.
    waiting: LruCache<FileKey, Layout>,
    /// Whether a block has arrived since the joiner last looked.
    has_arrivals: bool,
}

/// The task that joins the waiting files.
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
        Self { state: Mutex::new(state), turn: Default::default() }
    }
}

impl State {
    fn note_mount(&mut self) {
        if self.joiner == Joiner::Unwanted {
            self.joiner = Joiner::Stopped;
        }
    }

    /// The newest waiting file. If there is none, the joiner must end.
    fn next_for_joiner(&mut self) -> Option<Layout> {
        if self.waiting.is_empty() {
            self.joiner = Joiner::Stopped;
        }
        self.waiting.pop_mru().map(|(_, file)| file)
    }
}

impl Shard {
    /// Answers [`citius_wire::JoinFiles`].
    pub(crate) async fn join_cached_files(&self) {
        self.joins().note_mount();
        let count = self.joins().waiting.len();
        for (_, file) in std::iter::from_fn(|| self.joins().waiting.pop_mru()).take(count) {
            self.join_in_turn(file, Room::Spare).await;
        }
    }

    /// Called after a block of the file was loaded. Joins a large file at once if a mount uses this worker, and
    /// otherwise leaves it for later.
    pub(super) async fn join_loaded(self: &Rc<Self>, file: Layout) {
        if file.length >= JOINED_BYTES_MIN && self.joins().joiner != Joiner::Unwanted {
            Box::pin(self.join_in_turn(file, Room::OfAnyBlock)).await;
        } else {
            self.join_in_a_pause(file);
        }
    }

    /// Called when a mount has opened a complete file that is not joined. Starts the join, or queues it if another join
    /// is running.
    pub(super) fn join_opened(self: &Rc<Self>, file: Layout) {
        self.joins().note_mount();
        if self.file_being_joined().is_some() {
            return self.join_in_a_pause(file);
        }
        let this = Rc::clone(self);
        self.executor.spawn(async move { this.join_in_turn(file, Room::OfAnyBlock).await });
    }

    /// Queues a file to be joined when blocks stop arriving. Called when a block of the file has become complete.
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
        // Return before taking the lock if the file is incomplete. That is the common case, and must not wait for the
        // join of another file.
        if self.cache.shared.ask(|cache| cache.bytes_in_memory(file.key)) < file.length {
            return;
        }
        let _turn = self.cache.shared.joins.turn.lock().await;
        self.joins().current = Some(file.key);
        let joined = catch_panic(self.join(file, room)).await;
        self.joins().current = None;
        if let Some(Err(failure)) = joined {
            tracing::debug!(file = %file.key, %failure, "a file is not joined");
        }
    }

    pub(super) fn file_being_joined(&self) -> Option<FileKey> {
        self.joins().current
    }

    fn joins(&self) -> MutexGuard<'_, State> {
        self.cache.shared.joins.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
