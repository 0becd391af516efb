//! Keeps an outdated read from ending in a lost update. Before a file that was read is replaced, edited, removed or renamed,
//! the master checks that read. Editors and `cp -f` take the old file away before they write the new one.

use crate::client::AsyncClient;
use crate::error::Error;
use crate::freshness::{Loss, Read};
use crate::paths::parse_path;
use crate::read::file::AsyncFile;
use citius_rpc::boxed;
use citius_wire::{Operation, Persistence, Status, WriteType};

impl AsyncFile {
    /// Records that a program gets the content of this file, for [`AsyncClient::check_earlier_read`]. Only a POSIX mount
    /// has to call this, because it also opens files for other purposes.
    pub fn note_read(&self, is_for_edit: bool) {
        let (client, version) = (&self.0.client, self.0.current());
        if version.may_be_outdated && version.info.persistence == Persistence::Persisted && client.guards_updates() {
            client.note_earlier_read(version.path.as_str(), Read::now(Some(version.key()), is_for_edit));
        }
    }

    /// As [`Self::note_read`], in a library.
    pub(crate) fn for_program(self) -> Self {
        if !self.0.client.config.is_posix_mount() {
            self.note_read(false);
        }
        self
    }
}

impl AsyncClient {
    /// Call this before a file is replaced, edited, removed or renamed, so that an outdated read does not end in a lost update. The
    /// calls of this client that do so check by themselves. With `async-through`, only the master's cache is asked: the
    /// change then has the cached version as its condition.
    ///
    /// # Errors
    /// `Conflict` if another program had changed the file in its under-store before the calling process last read it, or
    /// was told that it is missing.
    #[boxed]
    pub async fn check_earlier_read(&self, path: &str, loss: Loss, write_type: WriteType) -> Result<(), Error> {
        let (client, path) = (&self.0, parse_path(path)?);
        let Some(check) = client.check_of(path.as_str(), loss, write_type) else { return Ok(()) };
        let checked = client.execute(Operation::CheckRead(Box::new(check)), client.deadline()).await;
        match checked.as_ref().map_err(Error::status) {
            Ok(_) => client.forget_earlier_read(path.as_str()),
            Err(Status::Conflict) => {
                client.earlier_reads.lock().note_refusal(path.as_str());
                client.metadata.lock().forget(&path);
            }
            Err(_) => {}
        }
        checked.map(drop).map_err(|error| error.with_path(&path))
    }
}
