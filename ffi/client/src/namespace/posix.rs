//! The calls that a POSIX mount needs in addition to file calls: extended attributes, stable ids, advisory locks, and a
//! clean start after a crash.

use crate::client::{AsyncClient, connect_patiently};
use crate::cluster::session::KeptClaim;
use crate::config::Config;
use crate::error::Error;
use crate::paths::parse_path;
use citius_rpc::boxed;
use citius_wire::{
    Attributes, CLOSE_NOTICE, Claim, ClientId, EXTENDED_BYTES_MAX, ExtendedChange, FileKey, FileLocks, LOCKS_MAX,
    LockChange, LockedFile, NameChange, NamespacePath, Operation, Outcome, Serial, StableId, Status, WriteLeaseId,
    WriteLeaseRequest, WriteLeaseStep, WriteType,
};

/// A namespace change for [`AsyncClient::change_once`]. Each variant holds the arguments of the client method of the
/// same name.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the calls describe them")]
pub enum PathChange<'a> {
    Mkdir { path: &'a str, parents: bool, attributes: &'a Attributes },
    Delete { path: &'a str, recursive: bool },
    Rename { from: &'a str, to: &'a str, overwrite: bool },
    Exchange(&'a str, &'a str),
    Link { from: &'a str, to: &'a str },
}

impl PathChange<'_> {
    pub(super) fn into_operation(self) -> Operation {
        match self {
            Self::Mkdir { path, parents, attributes } => {
                let attributes = (!attributes.is_empty()).then(|| Box::new(attributes.clone()));
                Operation::Mkdir { path: path.into(), parents, attributes }
            }
            Self::Delete { path, recursive } => Operation::Delete { path: path.into(), recursive },
            Self::Rename { from, to, overwrite } => Operation::Rename { from: from.into(), to: to.into(), overwrite },
            Self::Link { from, to } => Operation::Link(from.into(), to.into()),
            Self::Exchange(one, other) => Operation::Exchange(one.into(), other.into()),
        }
    }
}

impl AsyncClient {
    /// The names and values of the extended attributes of a path, sorted by name. A path that does not exist has none.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn extended_attributes(&self, path: &str) -> Result<Vec<(String, Vec<u8>)>, Error> {
        match self.execute_at(path, |path| Operation::ExtendedAttributes { path }).await? {
            Outcome::ExtendedAttributes(attributes) => Ok(attributes),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Sets an extended attribute, or removes it if `value` is `None`. Extended attributes are stored in the same way
    /// as a file's owner and mode.
    ///
    /// # Errors
    /// `NoSpace` if the path would have more than 64 KiB of extended attributes. Otherwise as
    /// [`AsyncClient::set_attributes`].
    pub async fn set_extended_attribute(&self, path: &str, name: &str, value: Option<&[u8]>) -> Result<(), Error> {
        let path = parse_path(path)?;
        if name.len() + value.map_or(0, <[u8]>::len) > EXTENDED_BYTES_MAX {
            let text = format!("an extended attribute may have {EXTENDED_BYTES_MAX} bytes");
            return Err(Error::new(Status::NoSpace, text).with_path(path));
        }
        let change = ExtendedChange { path: path.to_string(), name: name.to_owned(), value: value.map(Vec::from) };
        self.execute_expecting_done(Operation::SetExtendedAttribute(Box::new(change)), &path).await
    }

    /// Copies the extended attributes of `from` to `to`.
    ///
    /// # Errors
    /// As [`AsyncClient::set_extended_attribute`].
    pub async fn copy_extended_attributes(&self, from: &str, to: &str) -> Result<(), Error> {
        for (name, value) in self.extended_attributes(from).await? {
            self.set_extended_attribute(to, &name, Some(&value)).await?;
        }
        Ok(())
    }

    /// Returns the stable id of a file or directory, which survives renames and new versions. The first call for each
    /// file adds an entry to the masters' replicated log.
    ///
    /// # Errors
    /// `NotFound`, also for a new file that is still being written; or another status that the master returns.
    pub async fn identify(&self, path: &str) -> Result<StableId, Error> {
        match self.execute_at(path, Operation::Identify).await? {
            Outcome::Identified(id) => Ok(id),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Returns the current path of the file with a stable id. `None` if the file was deleted or replaced by a rename.
    /// Also `None` if the id was forgotten: the master keeps only the newest million. Renames that bypass Citius are
    /// not followed.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn locate(&self, id: StableId) -> Result<Option<String>, Error> {
        match self.0.execute(Operation::Locate(id), self.0.deadline()).await? {
            Outcome::Located(path) => Ok(path),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// The advisory locks on a file.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn locks(&self, file: LockedFile) -> Result<FileLocks, Error> {
        let path = parse_path(&file.path)?;
        match self.execute(Operation::Locks(Box::new(file)), &path).await? {
            Outcome::Locks(locks) => Ok(*locks),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Replaces the advisory locks of a holder on a file. It does not wait for other holders.
    ///
    /// # Errors
    /// `FileBusy` if another holder has a conflicting lock, `Aborted` if earlier locks were lost, `NoSpace` for too
    /// many locks.
    pub async fn set_locks(&self, change: LockChange) -> Result<(), Error> {
        let path = parse_path(&change.file.path)?;
        if change.locks.len() > LOCKS_MAX {
            return Err(Error::new(Status::NoSpace, format!("a file may have {LOCKS_MAX} locks")).with_path(path));
        }
        self.execute_expecting_done(Operation::SetLocks(Box::new(change)), &path).await
    }

    /// Tells the master that a file is being closed, so that other clients' opens wait for up to [`CLOSE_NOTICE`]. If
    /// `is_closing` is false, releases those opens. The call times out after twice `CLOSE_NOTICE`.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn announce_close(&self, path: &str, is_closing: bool) -> Result<(), Error> {
        let announce = Operation::AnnounceClose { path: parse_path(path)?.into_string(), is_closing };
        self.0.execute(announce, self.0.deadline_after(2 * CLOSE_NOTICE)).await.map(drop)
    }

    /// Discards the unfinished files of a client that has died. Otherwise nobody could write those paths until the dead
    /// client's writer leases expire.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn abort_writes_of(&self, client: ClientId) -> Result<(), Error> {
        self.execute_expecting_done(Operation::AbortWrites(client), &NamespacePath::root()).await
    }

    /// Reserves a new idempotency key for [`AsyncClient::change_once`].
    pub fn new_change_id(&self) -> (ClientId, Serial) {
        (self.id(), self.0.reserve_serials(1))
    }

    /// Executes a namespace change exactly once, using an id that the caller has stored as an idempotency key. The id
    /// may come from a dead client of the same user. If the master has already executed the change, it returns the
    /// original result.
    ///
    /// With `async-through`, the change may be applied to the bucket in the background, like the upload of a file.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn change_once(
        &self,
        (client, serial): (ClientId, Serial),
        change: PathChange<'_>,
        write_type: WriteType,
    ) -> Result<(), Error> {
        let change = change.into_operation();
        let sender = if client == self.id() { self.clone() } else { self.stand_in_for(client).await? };
        let change = NameChange::of(&change).map_or(change, |change| change.with(write_type));
        match sender.0.execute_retrying(serial, change, self.0.deadline(), Status::is_retryable).await? {
            Outcome::Done => Ok(()),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Sends one step of the write lease protocol to the master.
    ///
    /// # Errors
    /// As [`WriteLeaseStep`] says, or another status that the master returns.
    pub async fn write_lease(&self, id: WriteLeaseId, step: WriteLeaseStep) -> Result<(), Error> {
        self.0
            .execute(Operation::WriteLease(Box::new(WriteLeaseRequest { id, step })), self.0.deadline())
            .await
            .map(drop)
    }

    /// Renews a claim that the master has just granted for `timeout`, until the returned value is dropped.
    ///
    /// # Errors
    /// `Unavailable` if no thread can be started for that.
    pub fn keep_claim(&self, claim: Claim, timeout: core::time::Duration) -> Result<KeptClaim, Error> {
        self.0.session.keep(claim, timeout)
    }

    #[boxed]
    async fn stand_in_for(&self, dead: ClientId) -> Result<Self, Error> {
        let config = Config { cached_names_max: 0, cached_listings: false, ..self.config().clone() };
        let connect = || Self::connect_as(Some(dead), self.endpoint(), config.clone());
        connect_patiently(config.runtime, config.timeout, connect, Error::is_absence).await
    }

    /// Waits for the write with this [key](crate::AsyncWriter::key) to end. Returns the version that it created, or
    /// `None` if it was aborted.
    ///
    /// # Errors
    /// `FileBusy` if the write is still running after [`Config::timeout`](crate::Config::timeout). `NotFound` if the
    /// master no longer knows the write. That happens after many later writes, or after a change of leader if the file
    /// was replaced before it was persisted.
    pub async fn outcome_of_write(&self, write: FileKey) -> Result<Option<FileKey>, Error> {
        match self.in_turn(|| self.0.execute(Operation::PersistedKey { file: write }, self.0.deadline())).await {
            Ok(Outcome::Persisted { file }) => Ok(Some(file)),
            Ok(_) => Err(self.unexpected_outcome()),
            Err(error) if error.status() == Status::Aborted => Ok(None),
            Err(error) => Err(error),
        }
    }
}
