//! Disaster recovery: builds a home (state) directory from which a single master can continue the cluster, using either
//! a backup or that master's own Raft log.
//!
//! The caller locks the directory. The new log is complete before it replaces the old one, so a crash changes nothing.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use citius_understore::{Condition, FileId, Registry, StorePath, UnderStore};
use citius_wire::{Cause, Failure, NamespacePath, Secret, Status, Token, TokenInfo, User};
use futures::future::join_all;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::leader::wall_ms;
use crate::member::transport;
use crate::raft::offline;
use crate::raft::offline::Coverage;
use crate::state::{Abandoned, Mount, State};
use crate::state_machine::StateMachine;
use crate::stores::keyring;
use crate::stores::table::{HOME_ROOT, open_checked, store_spec};
use crate::{failure, home};

/// How long to wait for an answer from a former master before assuming that it is down.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How many bytes of a backup are read or written in one call to an under-store.
const PIECE_BYTES: u64 = 8 << 20;

/// A state from which a master can continue.
pub struct RecoveredState {
    machine: StateMachine,
    /// The position in the old Raft log at which this state was taken, with the log's time and members at that point.
    pub coverage: Coverage,
    /// The operations that were in progress in the old cluster, and that the recovery gives up.
    pub abandoned: Abandoned,
}

/// The state from a log or a backup in a format that a master does not read.
pub struct ConvertedState {
    /// The state, as a snapshot that this release reads.
    pub snapshot: Vec<u8>,
    /// Its position in the old log.
    pub coverage: Coverage,
    /// The paths of changes that the conversion has given up.
    pub abandoned_paths: Vec<String>,
}

impl RecoveredState {
    /// Continues from a converted state.
    ///
    /// # Errors
    /// `Corrupt` if its snapshot is invalid.
    pub fn from_converted(converted: ConvertedState) -> Result<Self, Failure> {
        let state = State::restore(&mut &converted.snapshot[..]).map_err(|error| unusable(&error))?;
        let mut recovered = Self::new(StateMachine { state, interceptor: None }, converted.coverage)?;
        recovered.abandoned.changes.extend(converted.abandoned_paths);
        Ok(recovered)
    }

    /// Reads a backup. This does blocking I/O.
    ///
    /// # Errors
    /// `Corrupt` if the file is damaged or is not a backup; `Unsupported` if this release cannot read its state.
    pub fn from_backup(backup: &mut File) -> Result<Self, Failure> {
        let (machine, coverage) = offline::import(backup, StateMachine::default()).map_err(|error| unusable(&error))?;
        Self::new(machine, coverage)
    }

    /// Reads the Raft log of a stopped master. This does blocking I/O.
    ///
    /// # Errors
    /// `NotFound` if the home has no log; `Corrupt` if it cannot be read.
    pub fn from_home(home: &Path) -> Result<Self, Failure> {
        let raft_dir = home.join("raft");
        if !raft_dir.join("log").exists() {
            let message = format!("{} holds no log: name the home of a master with --home DIR", home.display());
            return Err(Failure::new(Status::NotFound, message));
        }
        home::check_format(&raft_dir).map_err(failed)?;
        let replayed = offline::replay(&raft_dir, StateMachine::default());
        let (machine, coverage) = replayed.map_err(|error| Failure::new(Status::Corrupt, error.to_string()))?;
        Self::new(machine, coverage)
    }

    fn new(mut machine: StateMachine, coverage: Coverage) -> Result<Self, Failure> {
        if machine.state.identity().cluster().is_none() {
            let message = "this master never got the state of its cluster: recover from another one, or from a backup";
            return Err(Failure::new(Status::NotFound, message));
        }
        let abandoned = machine.state.recover(coverage.members.clone(), coverage.time_ms, wall_ms());
        Ok(Self { machine, coverage, abandoned })
    }

    /// The time of the state's last change, in milliseconds since 1970.
    pub fn last_change_ms(&self) -> u64 {
        self.machine.state.time_of_day_ms(self.coverage.time_ms)
    }

    /// The number of files that wait to be persisted.
    pub fn pending_files(&self) -> usize {
        self.machine.state.backlog().files()
    }

    /// Whether the under-store of `/` is a folder in the first master's home directory. The files in that folder are
    /// not part of the recovered state.
    pub fn has_root_in_home(&self) -> bool {
        self.machine.state.tree().mount_of(&NamespacePath::root()).is_some_and(|root| root.uri == HOME_ROOT)
    }

    /// The mounts with encrypted options, which need the file [`STORE_KEY_FILE`](crate::STORE_KEY_FILE).
    pub fn encrypted_mounts(&self) -> Vec<&str> {
        let is_encrypted = |mount: &&Mount| mount.options.0.iter().any(|(_, value)| keyring::is_encrypted(value));
        self.machine.state.mounts().iter().filter(is_encrypted).map(|mount| mount.path.as_str()).collect()
    }

    /// The users who cannot sign in until the recovery is finished.
    pub fn suspended_users(&self) -> impl Iterator<Item = &User> {
        self.machine.state.users().added().map(|user| &**user)
    }

    /// The tokens that are refused until the recovery is finished.
    pub fn suspended_tokens(&self) -> impl Iterator<Item = &TokenInfo> {
        self.machine.state.users().tokens_after(None, self.coverage.time_ms)
    }

    /// The names of the S3 keys that are refused until the recovery is finished.
    pub fn suspended_access_keys(&self) -> impl Iterator<Item = &str> {
        self.machine.state.objects().access_keys().map(|key| key.name.as_str())
    }

    /// Checks that none of the old masters is running. A recovery would permanently stop such a master from serving.
    ///
    /// # Errors
    /// `FileBusy` if one is running.
    pub async fn check_old_masters_are_down(&self) -> Result<(), Failure> {
        let running = self.coverage.members.iter().map(|(_, address)| async move {
            // A master is recognized by how it refuses an invalid token: no other server answers with
            // `Unauthenticated`. A master of another protocol version does not get as far as the token.
            let answer = tokio::time::timeout(
                ANSWER_TIMEOUT,
                transport::connect(address, &Token([0; 32]), citius_wire::Target::Master),
            )
            .await;
            matches!(answer, Ok(Err(failure)) if failure.status == Status::Unauthenticated || failure.cause == Cause::OtherVersion).then_some(address.as_str())
        });
        let running: Vec<_> = join_all(running).await.into_iter().flatten().collect();
        if running.is_empty() {
            return Ok(());
        }
        let message = format!(
            "a master still runs at {}, and nothing was changed: if the cluster is really lost, stop all its masters first",
            running.join(", ")
        );
        Err(Failure::new(Status::FileBusy, message))
    }

    /// Writes this state as the new Raft log in the directory `home`. Returns where the previous log was moved, if
    /// there was one. This does blocking I/O.
    ///
    /// # Errors
    /// `Aborted` if the directory cannot be written.
    pub fn install(&mut self, home: &Path) -> Result<Option<PathBuf>, Failure> {
        let current = home.join("raft");
        let next = home.join(format!("raft-until-{}", wall_ms()));
        home::check_format(&next).map_err(failed)?;
        offline::bootstrap(&next, &mut self.machine, &self.coverage).map_err(failed)?;
        // Carry over the file with the listen address. Its existence shows that this master has had peers. If a single
        // master without that file is contacted by another master, it concludes that its own home directory was lost.
        let listen = home::read(&current.join(home::LISTEN_FILE)).map_err(failed)?;
        home::write(&next.join(home::LISTEN_FILE), &listen.unwrap_or_default()).map_err(failed)?;
        if let Some(uri) = home::read(&current.join(home::HOME_ROOT_FILE)).map_err(failed)? {
            home::write(&next.join(home::HOME_ROOT_FILE), &uri).map_err(failed)?;
        }
        let had_log = current.exists();
        let moved = match had_log {
            true => renameat_with(CWD, &next, CWD, &current, RenameFlags::EXCHANGE).map_err(io::Error::from),
            false => fs::rename(&next, &current),
        };
        moved
            .and_then(|()| File::open(home)?.sync_all())
            .map_err(crate::Error::home("replace", &current))
            .map_err(failed)?;
        Ok(had_log.then_some(next))
    }
}

/// Verifies the checksum of a backup. This does blocking I/O.
///
/// # Errors
/// `Corrupt`.
pub fn verify_backup(backup: &mut File) -> Result<Coverage, Failure> {
    offline::verify(backup).map_err(|error| unusable(&error))
}

/// A backup file in an under-store, which is accessed directly and without a running cluster.
pub struct BackupObject {
    store: std::sync::Arc<dyn UnderStore>,
    name: StorePath,
}

impl BackupObject {
    /// Opens the folder that holds the file with this URI.
    ///
    /// # Errors
    /// Fails if the URI names no file or its folder cannot be opened.
    pub async fn open(under_stores: Registry, uri: &str, options: &[(String, Secret)]) -> Result<Self, Failure> {
        let parts = uri.rsplit_once('/').filter(|(folder, name)| !folder.ends_with('/') && !name.is_empty());
        let (folder, name) =
            parts.ok_or_else(|| Failure::invalid("the URI must name a file, such as s3://bucket/citius.backup"))?;
        let name = StorePath::parse(name).map_err(|error| failure::of_mount(&error))?;
        Ok(Self { store: open_checked(under_stores, &store_spec(folder, options, false), None).await?, name })
    }

    /// Replaces the file, in one step, with the content of `backup` from its current position on.
    ///
    /// # Errors
    /// Fails if the backup cannot be read or the under-store refuses the upload.
    pub async fn upload(&self, backup: &mut File) -> Result<(), Failure> {
        let refused = |error: citius_understore::Error| error.to_failure("writing", self.name.as_str());
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(failed)?;
        let length = backup.metadata().map_err(failed)?.len();
        let mut staged = self.store.stage(&self.name, FileId(id), Some(length)).await.map_err(refused)?;
        let published = async {
            for _ in 0..length.div_ceil(PIECE_BYTES) {
                let mut piece = Vec::new();
                backup.take(PIECE_BYTES).read_to_end(&mut piece).map_err(failed)?;
                staged.write(piece.into()).await.map_err(refused)?;
            }
            staged.seal().await.map_err(refused)?;
            staged.publish(&Condition::Any).await.map(drop).map_err(refused)
        };
        let published = published.await;
        if published.is_err() {
            // A failure to clean up is ignored, because the upload's error is more useful.
            drop(staged.abandon().await);
        }
        published
    }

    /// Downloads the backup into `to`, an empty local file.
    ///
    /// # Errors
    /// Fails if the under-store cannot be read or the local file cannot be written.
    pub async fn download(&self, to: &File) -> Result<(), Failure> {
        let refused = |error: citius_understore::Error| error.to_failure("reading", self.name.as_str());
        let stat = self.store.stat(&self.name).await.map_err(refused)?;
        for start in (0..stat.len).step_by(PIECE_BYTES as usize) {
            let mut first_error = None;
            let mut sink = |offset: u64, bytes: &[u8]| {
                first_error = first_error.take().or(to.write_all_at(bytes, offset).err());
            };
            let range = start..stat.len.min(start + PIECE_BYTES);
            self.store.read(&self.name, &stat.token, range, &mut sink).await.map_err(refused)?;
            first_error.map_or(Ok(()), |error| Err(failed(format!("cannot keep a copy of the backup: {error}"))))?;
        }
        Ok(())
    }
}

fn unusable(error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::Unsupported {
        return Failure::new(Status::Unsupported, format!("the backup cannot be used: {error}"));
    }
    Failure::new(Status::Corrupt, format!("the backup cannot be used: {error}; take or choose another"))
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(Status::Aborted, error.to_string())
}
