//! Delays the synchronous write of a `_SUCCESS` marker file until the earlier files of its directory are persisted.
//! Markers that are themselves persisted in the background are ordered by `plan`.

use citius_wire::{Failure, NamespacePath, SUCCESS_MARKER, Status};
use parking_lot::Mutex;

use super::Flusher;
use crate::state::{Action, Caller, Change, ExchangeChange, Presence, Upload};
use crate::view::BoundedLru;

/// The maximum number of waiting `_SUCCESS` writes whose start time is remembered. Such a write waits only for files
/// that were closed before it started. If its start time is forgotten, it waits for later files too.
const WAITING_MAX: usize = 1024;

/// When each operation that waits to write a `_SUCCESS` file was first tried. Its retries then do not wait for files
/// that were closed later.
pub(crate) type WaitingMarkers = Mutex<BoundedLru<Caller, u64, WAITING_MAX>>;

impl Flusher {
    /// Checks that a change does not put a `_SUCCESS` file into an under-store before the earlier files of its
    /// directory are persisted.
    ///
    /// # Errors
    /// `Busy`, which clients retry; `DataLost` if one of these files will never be persisted.
    pub(crate) fn check_marker_order(&self, caller: Caller, change: &Change) -> Result<(), Failure> {
        self.markers_published_by(change).iter().flatten().try_for_each(|marker| self.check_marker(caller, marker))
    }

    fn check_marker(&self, caller: Caller, marker: &NamespacePath) -> Result<(), Failure> {
        let asked_ms = *self.waiting_markers.lock().get_or_insert(caller, || self.leader.now_ms());
        let mut plan = self.plan.lock();
        self.leader.state(|state| {
            self.hasten_files(&mut plan, state, &state.in_flight().files_before(marker, asked_ms).collect::<Vec<_>>());
            if let Some(path) = state.pending().removal_before(marker, asked_ms) {
                plan.hasten_names(asked_ms);
                let message =
                    format!("{marker} waits until {path} has left its bucket: `citius cluster` shows the backlog");
                return Err(Failure::new(Status::Busy, message));
            }
            let is_lost =
                |file| self.leader.presence(state, file) == Presence::Lost && !state.lineage().is_recoverable(file);
            let Some(file) = state.in_flight().files_before(marker, asked_ms).max_by_key(|file| is_lost(*file)) else {
                return Ok(());
            };
            let path = state.tree().path_of(file);
            Err(if is_lost(file) {
                let message =
                    format!("{marker} would mark {path} as complete, which is lost: write it again, or delete it");
                Failure::new(Status::DataLost, message)
            } else {
                let message = format!("{marker} waits until {path} is persisted: `citius cluster` shows the backlog");
                Failure::new(Status::Busy, message)
            })
        })
    }

    /// Returns the paths of the `_SUCCESS` files that a change is about to put into an under-store.
    fn markers_published_by(&self, change: &Change) -> [Option<NamespacePath>; 2] {
        let marker = |path: &str| {
            let is_marker = path.strip_suffix(SUCCESS_MARKER).is_some_and(|directory| directory.ends_with('/'));
            is_marker.then(|| NamespacePath::parse(path).ok()).flatten()
        };
        match change {
            // A `_SUCCESS` file is checked twice: at its create and at its close. Most of the waiting should happen at
            // the create. By the close, the upload has begun, and a long wait would let it expire.
            Change::Create(create) if create.write_type.is_persisted_at_close() => [marker(&create.path), None],
            Change::PublishIntent { file, .. } => self.leader.state(|state| {
                let marker =
                    state.files().by_key(*file).filter(|file| file.is_leased() && state.tree().is_marker(*file));
                [marker.map(|marker| state.tree().path_of(marker)), None]
            }),
            Change::IntentBegin { action: Action::Rename { from, to, .. }, versions, must_store, .. } => {
                let [source, target] = [marker(from), marker(to)];
                if source.is_none() && target.is_none() {
                    return [None, None];
                }
                let [Ok(from), Ok(to)] = [from, to].map(|path| NamespacePath::parse(path)) else { return [None, None] };
                let upload = self.leader.state(|state| {
                    state.tree().file_at(&from).map(|_| {
                        state.metadata().upload_before_rename(state.backlog(), [&from, &to], versions, *must_store)
                    })
                });
                match upload {
                    Some(Upload::ToSource) => [source, target],
                    Some(Upload::ToTarget) => [None, target],
                    None if versions.source.is_some() => [None, target],
                    _ => [None, None],
                }
            }
            Change::IntentBegin { action: Action::Link { to, .. }, .. } => [marker(to), None],
            Change::Exchange(exchange) if let ExchangeChange::Begin([one, other]) = &**exchange => {
                [marker(one), marker(other)]
            }
            _ => [None, None],
        }
    }
}
