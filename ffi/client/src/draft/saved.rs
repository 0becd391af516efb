//! Saves a draft (the unpublished changes to an open file), so that a mount can restore it after a restart. A transfer
//! to the cluster does not survive the restart, so the content is sent again from its local copy, the spool.

use super::spool::Spool;
use super::state::State;
use super::{Draft, SpoolSpace};
use crate::error::Error;
use citius_rpc::boxed;
use citius_wire::{Attributes, Claiming, FileKey, Layout, WriteTerms, append_archive, read_archive};
use rkyv::{Archive, Deserialize, Serialize};

/// The magic prefix that marks a header as encoded with `Layout::WithTable`. A header with `Layout::Plain` has no
/// prefix, and never starts with these bytes.
const TABLE_MARK: [u8; 4] = [0xff; 4];

/// The saved metadata of a draft. It excludes the content, and the [`TrackedFile`](super::TrackedFile), which the mount
/// saves separately.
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

/// The unpublished changes to an open file, as saved on disk by an earlier process of the mount.
pub struct SavedDraft {
    header: Header,
    spool: Spool,
}

impl SavedDraft {
    /// Loads the saved draft with this number. Returns `None` if its file is missing or damaged.
    pub fn load(space: &SpoolSpace, number: u64) -> Option<Self> {
        let (spool, header) = Spool::load(space, number).ok()?;
        Some(Self { header: Header::decode(&header)?, spool })
    }

    /// The note that the draft's owner passed to `Draft::save`.
    pub fn note(&self) -> &[u8] {
        &self.header.note
    }

    /// The length of the file in bytes.
    pub fn length(&self) -> u64 {
        self.header.state.length()
    }

    /// Reads a range of a new file.
    pub(crate) fn read(&self, range: core::ops::Range<u64>) -> Result<Vec<u8>, Error> {
        self.spool.read(range)
    }

    /// Copies a new file into a plain file in the spool, and returns its path.
    pub(crate) fn export(&self, name: &str) -> Result<std::path::PathBuf, Error> {
        self.spool.export(self.length(), name)
    }

    pub(crate) fn into_attributes(self) -> Attributes {
        self.header.attributes
    }

    /// Whether the draft was keeping other writers off its path when it was saved.
    pub fn held_path(&self) -> bool {
        self.header.holds_path
    }
}

impl Draft {
    /// Saves the draft's changes for the mount's next process, together with `note`, opaque bytes from the caller.
    /// Returns the number that names the saved file. Returns `None` if there are no changes, there is no note, the
    /// draft has failed, some of its content has no local copy, or the file cannot be written.
    ///
    /// The number changes whenever the draft is based on a different version of the file. The caller must record the
    /// new number and that version before it removes the old saved file.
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

    /// Restores saved changes into this new draft. It must start from the same file version to which the changes were
    /// made.
    pub fn restore(&mut self, SavedDraft { header, spool }: SavedDraft) {
        self.state = header.state;
        self.attributes = header.attributes;
        self.is_rebased = header.is_rebased;
        self.spool = spool;
        if self.state.is_unlinked() {
            self.file.forget_path();
        }
    }

    /// Marks the restored changes as published. Call this if the mount's previous process published them, but exited
    /// before it could record that.
    ///
    /// # Errors
    /// As [`Draft::prepare_appends`]. The content stays published even after an error.
    #[boxed]
    pub async fn finish_publication(&mut self, write: FileKey, key: FileKey, length: u64) -> Result<(), Error> {
        let has_appended = self.has_only_appended();
        self.attributes = Attributes::default();
        self.is_rebased |= length != self.length();
        self.reset(Some(self.published_as(write, key, length)));
        if has_appended { self.prepare_appends().await } else { Ok(()) }
    }

    /// Reacquires the writer lease for a new file after the mount's process has restarted. If the file was created with
    /// `O_EXCL`, the master has kept its name reserved. Without `O_EXCL`, another host may have created the file
    /// meanwhile. That conflict is resolved when the changes are published.
    ///
    /// # Errors
    /// As [`AsyncClient::create`](crate::AsyncClient::create). The draft stays usable.
    #[boxed]
    pub async fn take_path_again(&mut self) -> Result<(), Error> {
        if self.file.version().is_none() && self.is_dirty() && self.file.path().is_some() {
            self.writer = Some(self.create_writer(false, &WriteTerms::default(), Claiming::Logged).await?);
        }
        Ok(())
    }
}
