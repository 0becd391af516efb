//! Creates that are answered before they are logged; see [`citius_wire::Claiming::Provisional`].
//!
//! ```text
//!  open ──▶ in this table ──its close──────────────────────────────▶ logged in the same entry: one sync for both
//!                         ──a change of its path, or one second──▶ logged by itself
//! ```
//!
//! The state checks such a create when it is logged, like any other. If it is refused then, or the leader changes
//! first, the write does not exist, and its close fails with `Aborted`.
//!
//! Invariants:
//! - A create is logged before any change that could meet it. That change holds a lock on its path, as the create did.
//! - A create leaves this table only when the state has it, or has refused it. So look here first, and then there.
//! - Several callers may log the same create. It is executed once, because it keeps its client's serial.

use std::collections::BTreeMap;
use std::sync::Arc;

use citius_wire::{Account, FileKey, NamespacePath};
use parking_lot::Mutex;

use crate::leader::Leader;
use crate::state::{Caller, Change, Command, Create, Outgoing, State};

/// Further creates are logged at once. The limit is low, because each change of a name is compared with all of them.
const PROVISIONAL_MAX: usize = 256;

pub(super) type ProvisionalCreates = Mutex<BTreeMap<FileKey, Arc<Provisional>>>;

/// A create that is not logged yet. Nothing is at its path, and it has no terms.
pub(crate) struct Provisional {
    caller: Caller,
    pub(crate) path: NamespacePath,
    pub(crate) create: Create,
}

/// An open write, as far as the checks of its close must know it.
pub(crate) struct OpenWrite {
    pub(crate) path: NamespacePath,
    /// The account of its writer.
    pub(crate) account: Account,
    /// Whether a file is at its path.
    pub(crate) is_replacing: bool,
}

impl Provisional {
    pub(in crate::leader) fn command(&self) -> Command {
        Command { caller: Some(self.caller), change: Change::Create(self.create.clone()) }
    }
}

impl Leader {
    /// Keeps a create to log it later, and returns whether there was room for it.
    pub(crate) fn add_provisional(&self, caller: Caller, path: NamespacePath, create: Create) -> bool {
        let mut creates = self.claims.provisional.lock();
        creates.len() < PROVISIONAL_MAX
            && creates.insert(create.file, Arc::new(Provisional { caller, path, create })).is_none()
    }

    pub(crate) fn provisional_create(&self, file: FileKey) -> Option<Arc<Provisional>> {
        self.claims.provisional.lock().get(&file).cloned()
    }

    /// Calls `read` with the file that a worker is putting into its under-store, under the id of a write or of an upload.
    pub(crate) fn with_outgoing<T>(&self, id: FileKey, read: impl FnOnce(&State, Outgoing<'_>) -> T) -> Option<T> {
        let provisional = self.provisional_create(id);
        self.state(|state| {
            let outgoing = match &provisional {
                Some(new) => Outgoing::Provisional(new.create.mount, &new.path),
                None => {
                    Outgoing::Logged(state.files().by_key(state.backlog().attempt(id).map_or(id, |(file, _)| file))?)
                }
            };
            Some(read(state, outgoing))
        })
    }

    /// Describes a write that is not closed yet, whether or not it is logged.
    pub(crate) fn open_write(&self, file: FileKey) -> Option<OpenWrite> {
        if let Some(new) = self.provisional_create(file) {
            let account = new.caller.client.account();
            return Some(OpenWrite { path: new.path.clone(), account, is_replacing: false });
        }
        self.state(|state| {
            let file = state.files().by_key(file).filter(|file| file.is_leased())?;
            let account = state.tree().write_of(file)?.client.account();
            let is_replacing = state.tree().replaced_by(file).is_some();
            Some(OpenWrite { path: state.tree().path_of(file), account, is_replacing })
        })
    }

    /// Logs the chosen provisional creates. A refusal is reported to its writer, at the close.
    pub(crate) async fn log_provisional(&self, is_chosen: impl Fn(&Provisional) -> bool) {
        let chosen = Vec::from_iter(self.claims.provisional.lock().values().filter(|new| is_chosen(new)).cloned());
        if !chosen.is_empty() {
            Box::pin(self.propose_after(&chosen, &[])).await;
        }
    }

    pub(in crate::leader) fn remove_provisional(&self, logged: &Provisional) {
        self.claims.provisional.lock().remove(&logged.create.file);
    }
}
