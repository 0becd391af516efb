//! Keeps an outdated read from ending in a lost update. Before a file that was read is replaced, edited, removed or renamed,
//! the master checks that read. Editors and `cp -f` take the old file away before they write the new one.

use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::freshness::{Asker, Loss, Read, Reader};
use crate::paths::parse_path;
use crate::read::file::AsyncFile;
use citius_rpc::{Deadline, boxed};
use citius_wire::{NamespacePath, Operation, Persistence, Status, WriteType};
use core::time::Duration;

const APPEND_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

impl ClientInner {
    /// Whether earlier reads are checked before a change. A client that stands in for the store adds no condition that its
    /// program has not sent, and a job has its own.
    pub(crate) fn guards_updates(&self) -> bool {
        self.usual_freshness().trusts_missing && self.config.fresh_since.is_none()
    }

    /// The calling process, as the board of reads knows it. A POSIX mount cannot see into every PID namespace.
    fn reader(&self) -> Option<Reader> {
        let is_mount = self.config.is_posix_mount();
        let (process, user) = match Asker::current() {
            Asker::Process { id, user, .. } if is_mount => (id, user),
            _ if is_mount => return None,
            _ => (std::process::id(), rustix::process::geteuid().as_raw()),
        };
        (process != 0).then_some(Reader { cluster: self.masters.cluster()?, user, process, is_mount })
    }

    /// Records an answer to the calling process that may be outdated.
    pub(crate) fn note_earlier_read(&self, path: &str, read: Read) {
        let is_news = self.earlier_reads.lock().note(path, read);
        if is_news && let Some(reader) = self.reader() {
            self.read_board.lock().post(reader, path, read);
        }
    }

    /// The last read on which a change of `path` may rest, through either kind of interface.
    fn basis_of(&self, path: &str, loss: Loss) -> Option<Read> {
        let reader = self.reader().filter(|_| self.guards_updates());
        let elsewhere = reader.and_then(|reader| self.read_board.lock().find(reader.other_kind(), path));
        let mut reads = self.earlier_reads.lock();
        elsewhere.into_iter().for_each(|read| reads.adopt(path, read));
        reads.basis_of(path, loss)
    }

    pub(crate) fn forget_earlier_read(&self, path: &str) {
        self.earlier_reads.lock().forget(path);
        for reader in self.reader().into_iter().flat_map(|reader| [reader, reader.other_kind()]) {
            self.read_board.lock().remove(reader, path);
        }
    }

    /// Asks the master whether a read was outdated in a way that matters for the change.
    async fn was_outdated(
        &self,
        path: &str,
        read: Read,
        loss: Loss,
        asks_store: bool,
        deadline: Deadline,
    ) -> Result<bool, Error> {
        let Some(check) = read.check(path, asks_store) else { return Ok(true) };
        match self.execute(Operation::CheckRead(Box::new(check)), deadline).await {
            Ok(_) if asks_store => self.forget_earlier_read(path),
            // The master's cache may learn better, from the upload of this change.
            Ok(_) => {}
            Err(error) if error.status() == Status::Conflict => return Ok(true),
            // The file had been deleted, which only a replacement would undo.
            Err(error) if error.status() == Status::VersionChanged => return Ok(matches!(loss, Loss::Replaced { .. })),
            Err(error) => return Err(error),
        }
        Ok(false)
    }

    fn note_outdated(&self, path: &NamespacePath, read: Read, is_refused: bool) {
        self.earlier_reads.lock().note_outdated(path.as_str(), read, is_refused);
        self.metadata.lock().forget(path);
    }
}

impl AsyncFile {
    /// Records that a program gets the content of this file, for [`AsyncClient::check_earlier_read`]. Only a POSIX mount
    /// has to call this, because it also opens files for other purposes.
    pub fn note_read(&self, is_for_edit: bool) {
        let (client, version) = (&self.0.client, self.0.current());
        let path = version.path.as_str();
        let may_be_outdated = version.may_be_outdated && version.info.persistence == Persistence::Persisted;
        // Any read takes the place of one that was found outdated.
        if may_be_outdated && client.guards_updates() || client.earlier_reads.lock().has_outdated(path) {
            client.note_earlier_read(path, Read::now(Some(version.key()), is_for_edit));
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
    /// Call this before a file is changed, so that an outdated read does not end in a lost update. The calls of this client
    /// check by themselves. With `async-through`, the change is checked against the master's cache, and has the cached
    /// version as its condition.
    ///
    /// # Errors
    /// `Conflict` if another program had changed the file in its under-store before the calling process last read it, or
    /// was told that it is missing.
    #[boxed]
    pub async fn check_earlier_read(&self, path: &str, loss: Loss, write_type: WriteType) -> Result<(), Error> {
        let (client, path) = (&self.0, parse_path(path)?);
        let Some(read) = client.basis_of(path.as_str(), loss) else { return Ok(()) };
        let asks_store = write_type != WriteType::AsyncThrough;
        let was_outdated = client.was_outdated(path.as_str(), read, loss, asks_store, client.deadline()).await;
        if !was_outdated.map_err(|error| error.with_path(&path))? {
            return Ok(());
        }
        client.note_outdated(&path, read, true);
        let seen = if read.version.is_some() { "read from the cache" } else { "reported missing" };
        let message = format!(
            "{path} was {seen} after another program had changed it in the under-store: read it again before you replace \
             or remove it"
        );
        Err(Error::new(Status::Conflict, message).with_path(&path))
    }

    /// Call this before an append. That loses nothing and is never refused, but afterwards nobody could tell that an earlier
    /// read was outdated. So this asks the store with every write type.
    #[boxed]
    pub async fn check_before_append(&self, path: &str) {
        let (client, Ok(path)) = (&self.0, parse_path(path)) else { return };
        let Some(read) = client.basis_of(path.as_str(), Loss::Removed) else { return };
        let deadline = client.deadline_after(APPEND_CHECK_TIMEOUT);
        if let Ok(true) = client.was_outdated(path.as_str(), read, Loss::Removed, true, deadline).await {
            client.note_outdated(&path, read, false);
        }
    }
}
