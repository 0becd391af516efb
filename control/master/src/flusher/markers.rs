//! Delays the synchronous write of a `_SUCCESS` marker file until the earlier files of its directory are persisted.
//! Markers that are themselves persisted in the background are ordered by `plan`.

use citius_wire::{Failure, NamespacePath, SUCCESS_MARKER, Status};
use parking_lot::Mutex;

use super::Flusher;
use crate::bounded::BoundedLru;
use crate::state::{Action, Caller, Change, Presence, Upload};

/// The maximum number of waiting `_SUCCESS` writes whose start time is remembered. Such a write waits only for files
/// that were closed before it started. If its start time is forgotten, it waits for later files too.
const WAITING_MAX: usize = 1024;

/// When each operation that waits to write a `_SUCCESS` file was first tried. Its retries then do not wait for files
/// that were closed later.
#[derive(Default)]
pub(crate) struct WaitingMarkers(Mutex<BoundedLru<Caller, u64, WAITING_MAX>>);

impl Flusher {
    /// Checks that a change does not put a `_SUCCESS` file into an under-store before the earlier files of its
    /// directory are persisted.
    ///
    /// # Errors
    /// `Busy`, which clients retry; `DataLost` if one of these files will never be persisted.
    pub(crate) fn check_marker_order(&self, caller: Caller, change: &Change) -> Result<(), Failure> {
        let Some(marker) = self.marker_published_by(change) else { return Ok(()) };
        let asked_ms = *self.waiting_markers.0.lock().get_or_insert(caller, || self.leader.now_ms());
        let mut plan = self.plan.lock();
        self.leader.state(|state| {
            self.hasten_files(&mut plan, state, &state.files_before(&marker, asked_ms).collect::<Vec<_>>());
            if let Some(path) = state.removal_before(&marker, asked_ms) {
                plan.hasten_names(asked_ms);
                let message =
                    format!("{marker} waits until {path} has left its bucket: `citius cluster` shows the backlog");
                return Err(Failure::new(Status::Busy, message));
            }
            let is_lost = |file| self.leader.presence(state, file) == Presence::Lost && !state.is_recoverable(file);
            let Some(file) = state.files_before(&marker, asked_ms).max_by_key(|file| is_lost(*file)) else {
                return Ok(());
            };
            let path = state.path_of(file);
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

    /// Returns the path of the `_SUCCESS` file that a change is about to put into an under-store, if any.
    fn marker_published_by(&self, change: &Change) -> Option<NamespacePath> {
        let marker = |path: &str| {
            let is_marker = path.strip_suffix(SUCCESS_MARKER).is_some_and(|directory| directory.ends_with('/'));
            is_marker.then(|| NamespacePath::parse(path).ok()).flatten()
        };
        match change {
            // A `_SUCCESS` file is checked twice: at its create and at its close. Most of the waiting should happen at
            // the create. By the close, the upload has begun, and a long wait would let it expire.
            Change::Create(create) if create.write_type.is_persisted_at_close() => marker(&create.path),
            Change::PublishIntent { file, .. } => self.leader.state(|state| {
                let marker = state.file(*file).filter(|file| file.is_leased() && state.is_marker(*file))?;
                Some(state.path_of(marker))
            }),
            Change::IntentBegin { action: Action::Rename { from, to, .. }, versions, must_store, .. } => {
                let to = marker(to)?;
                let from = NamespacePath::parse(from).ok()?;
                let is_stored_file = self.leader.state(|state| match state.file_at(&from) {
                    Some(_) => state.upload_before_rename([&from, &to], versions, *must_store) != Upload::None,
                    None => versions.source.is_some(),
                });
                is_stored_file.then_some(to)
            }
            _ => None,
        }
    }
}
