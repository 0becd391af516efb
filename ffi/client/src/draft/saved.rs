//! A draft as the next process of a mount finds it. Its writer has died, so it streams its content again, from the
//! spool.

use super::spool::Spool;
use super::state::State;
use super::{Draft, SpoolSpace};
use crate::{Attributes, Error, FileKey, WriteTerms};
use citius_wire::{Layout, append_archive, read_archive};
use rkyv::{Archive, Deserialize, Serialize};

/// Precedes a header that has a table. No other begins so: its first bytes are a name, or the mode in a note.
const TABLE_MARK: [u8; 4] = [0xff; 4];

/// A draft without its bytes, and without its [`TrackedFile`](super::TrackedFile), which its owner keeps.
#[derive(Archive, Serialize, Deserialize)]
struct Header {
    state: State,
    attributes: Attributes,
    holds_path: bool,
    is_rebased: bool,
    note: Vec<u8>,
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match append_archive(self, &mut bytes) {
            Layout::Plain => bytes,
            Layout::WithTable => [&TABLE_MARK[..], &bytes].concat(),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes.strip_prefix(&TABLE_MARK) {
            Some(rest) => read_archive(rest, Layout::WithTable),
            None => read_archive(bytes, Layout::Plain),
        }
    }
}

/// The changes that an earlier process has saved.
pub struct SavedDraft {
    header: Header,
    spool: Spool,
}

impl SavedDraft {
    /// `None` if its file is missing or damaged.
    pub fn load(space: &SpoolSpace, number: u64) -> Option<Self> {
        let (spool, header) = Spool::load(space, number)?;
        Some(Self { header: Header::decode(&header)?, spool })
    }

    /// The bytes that its owner has saved with it.
    pub fn note(&self) -> &[u8] {
        &self.header.note
    }

    /// The length of the file in bytes.
    pub fn length(&self) -> u64 {
        self.header.state.length()
    }

    /// Whether it has kept other writers away.
    pub fn held_path(&self) -> bool {
        self.header.holds_path
    }
}

impl Draft {
    /// Saves its changes with a note of its owner, and returns the number of their file. `None` if it has none, if
    /// there is no note, or if the spool lacks some of them.
    ///
    /// The number changes with each new base. The owner removes the file with the previous one, after it has stored
    /// both.
    pub fn save(&mut self, note: impl FnOnce() -> Option<Vec<u8>>) -> Option<u64> {
        let is_needed = self.is_private() || self.spool.bytes() > 0;
        let has_lost_base = self.state.is_unlinked() && !self.spool.gaps(0..self.state.kept()).is_empty();
        let can_save = is_needed && self.state.is_spooled() && !has_lost_base && self.state.check().is_ok();
        let header = can_save.then(note).flatten().map(|note| Header {
            state: self.state.clone(),
            attributes: self.attributes.clone(),
            holds_path: self.holds_path() || self.state.is_exclusive(),
            is_rebased: self.is_rebased,
            note,
        });
        self.spool.save(header.map(|header| header.encode()).as_deref())
    }

    /// Gives a new draft the saved changes of its base.
    pub fn restore(&mut self, SavedDraft { header, spool }: SavedDraft) {
        self.state = header.state;
        self.attributes = header.attributes;
        self.is_rebased = header.is_rebased;
        self.spool = spool;
        if self.state.is_unlinked() {
            self.file.forget_path();
        }
    }

    /// Goes on after a publication that the earlier process has completed, but not reported.
    ///
    /// # Errors
    /// As [`Draft::prepare_appends`]. The content is safe.
    pub async fn finish_publication(&mut self, write: FileKey, key: FileKey, length: u64) -> Result<(), Error> {
        let has_appended = self.has_only_appended();
        self.attributes = Attributes::default();
        self.is_rebased |= length != self.length();
        self.reset(Some(self.published_as(write, key, length)));
        if has_appended { self.prepare_appends().await } else { Ok(()) }
    }

    /// Takes the path of a new file again. That of an exclusive create has stayed reserved. If another host has taken
    /// any other meanwhile, the publication decides.
    ///
    /// # Errors
    /// As [`AsyncClient::create`](crate::AsyncClient::create). The draft goes on.
    pub async fn take_path_again(&mut self) -> Result<(), Error> {
        if self.file.version().is_none() && self.is_dirty() && self.file.path().is_some() {
            self.writer = Some(self.create_writer(false, &WriteTerms::default()).await?);
        }
        Ok(())
    }
}
