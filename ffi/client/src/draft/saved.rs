//! A draft as the next process of a mount finds it. Its writer has died, so it streams its content again, from the spool.

use super::spool::Spool;
use super::{Base, Change, Draft, SpoolSpace};
use crate::{Attributes, CreateOptions, Error};
use rkyv::{Archive, Deserialize, Serialize, rancor};

/// The fields of a [`Draft`], but for its path, base and stable id, which its owner keeps.
#[derive(Archive, Serialize, Deserialize)]
struct State {
    kept: u64,
    length: u64,
    change: Change,
    ordered_until: Option<u64>,
    attributes: Attributes,
    can_overwrite: bool,
    holds_path: bool,
    is_new: bool,
    is_emptied: bool,
    is_unlinked: bool,
    is_rebased: bool,
    note: Vec<u8>,
}

/// The changes that an earlier process has saved.
pub struct SavedDraft {
    state: State,
    spool: Spool,
}

impl SavedDraft {
    /// `None` if its file is missing or damaged.
    pub fn load(space: &SpoolSpace, number: u64) -> Option<Self> {
        let (spool, state) = Spool::load(space, number)?;
        Some(Self { state: rkyv::from_bytes::<State, rancor::Failure>(&state).ok()?, spool })
    }

    /// The bytes that its owner has saved with it.
    pub fn note(&self) -> &[u8] {
        &self.state.note
    }

    /// The length of the file in bytes.
    pub fn length(&self) -> u64 {
        self.state.length
    }

    /// Whether it has kept other writers away.
    pub fn held_path(&self) -> bool {
        self.state.holds_path
    }
}

impl Draft {
    /// Saves its changes with a note of its owner, and returns the number of their file. `None` if it has none, if there is no note, or if
    /// the spool lacks some of them.
    ///
    /// The number changes with each new base. The owner removes the file with the previous one, after it has stored both.
    pub fn save(&mut self, note: impl FnOnce() -> Option<Vec<u8>>) -> Option<u64> {
        let is_needed = self.is_private() || self.spool.bytes() > 0;
        let has_lost_base = self.is_unlinked && !self.spool.gaps(0..self.kept).is_empty();
        let can_save = is_needed && !self.has_unspooled_bytes && !has_lost_base && self.check().is_ok();
        let state = can_save.then(note).flatten().map(|note| State {
            kept: self.kept,
            length: self.length,
            change: self.change,
            ordered_until: self.ordered_until,
            attributes: self.attributes.clone(),
            can_overwrite: self.options.overwrite,
            holds_path: self.holds_path(),
            is_new: self.is_new,
            is_emptied: self.is_emptied,
            is_unlinked: self.is_unlinked,
            is_rebased: self.is_rebased,
            note,
        });
        self.spool.save(state.and_then(|state| rkyv::to_bytes::<rancor::Failure>(&state).ok()).as_deref())
    }

    /// Gives a new draft the saved changes of its base. `is_gone` says that its path is only a placeholder.
    pub fn with_changes(self, SavedDraft { state, spool }: SavedDraft, is_gone: bool) -> Self {
        let State { kept, length, change, ordered_until, attributes, is_emptied, is_unlinked, is_rebased, .. } = state;
        let options = CreateOptions { overwrite: state.can_overwrite, ..self.options };
        Self {
            is_gone,
            is_new: state.is_new,
            options,
            kept,
            length,
            change,
            is_emptied,
            spool,
            ordered_until,
            attributes,
            is_unlinked,
            is_rebased,
            ..self
        }
    }

    /// Goes on after a publication that the earlier process has completed, but not reported. Some of its attributes may still be missing.
    pub async fn finish_publication(&mut self, published: Base) -> Result<(), Error> {
        let (has_appended, has_grown) = (self.has_only_appended(), published.length != self.length);
        let attributes = core::mem::take(&mut self.attributes);
        self.reset(Some(published));
        self.is_rebased |= has_grown;
        self.store_attributes(attributes).await?;
        if has_appended { self.identify().await } else { Ok(()) }
    }

    /// Takes the path of a new file again, so that no other host can create it. If one has done so meanwhile, the publication decides.
    pub async fn take_path_again(&mut self) {
        if self.base.is_none() && self.is_dirty() && !self.is_gone {
            let options = CreateOptions { overwrite: false, ..self.options };
            self.writer = Box::pin(self.client.create(&self.path, options)).await.ok().map(Box::new);
        }
    }
}
