//! A program that uses the real client, and records what it sees.

use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use citius_client::{AsyncClient, Config, CreateOptions, Endpoint, Error, FileInfo, Local, Status, WriteType};
use citius_wire::units::SECTOR_BYTES;
use futures::TryStreamExt;

use crate::cluster::{TOKEN, cluster};
use crate::executor::{Process, chance, choose, event, fail, random, random_index, sleep_ms};
use crate::linearizability::Call;
use crate::model::{BLOCK_BYTES, FileId, LOCK, Name, Operation, Outcome, PATHS, content_of};
use crate::socket::SimulatedRuntime;
use crate::{Scenario, Violation};

const WHOLE_BLOCKS_MAX: u64 = 2;

/// The calls of all clients.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) calls: Vec<Call>,
    /// The write type of each file, from file 1 on.
    write_types: Vec<WriteType>,
    lock_winner: Option<FileId>,
    /// The number of times that a call has begun or ended.
    events: u64,
}

impl History {
    /// Returns the id of a new file, which has `whole_blocks` and a few bytes.
    pub(crate) fn add_file(&mut self, write_type: WriteType, whole_blocks: u64) -> FileId {
        self.write_types.push(write_type);
        whole_blocks * BLOCK_BYTES + self.write_types.len() as u64
    }

    pub(crate) fn write_type_of(&self, file: FileId) -> WriteType {
        self.write_types[(file % BLOCK_BYTES) as usize - 1]
    }
}

/// See the module.
pub(crate) struct Client(pub(crate) AsyncClient);

impl Client {
    /// Tries until a master answers. `timeout` limits each later call.
    pub(crate) async fn connect(timeout: Duration) -> Client {
        Self::connect_as(Config::default(), timeout).await
    }

    /// The same for a kind of program that the master treats differently.
    pub(crate) async fn connect_as(program: Config, timeout: Duration) -> Client {
        Self::connect_to(|| Endpoint::new(cluster().master_addresses(), TOKEN.for_clients()), program, timeout).await
    }

    /// The same with other masters or another token. Each attempt calls `endpoint`, because masters may be added.
    pub(crate) async fn connect_to(endpoint: impl Fn() -> Endpoint, program: Config, timeout: Duration) -> Client {
        let config = simulated(program, timeout);
        loop {
            match AsyncClient::connect(endpoint(), config.clone()).await {
                Ok(client) => return Client(client),
                Err(_) => sleep_ms(100..300).await,
            }
        }
    }

    /// Writes, deletes or renames a random file.
    pub(crate) async fn change_something(&self) {
        let name = random_index(LOCK);
        let overwrite = chance(70);
        let write_type = if cluster().has_broken_clocks { WriteType::MustCache } else { choose(&WriteType::ALL) };
        // In fallback, the rename of an object shows as it does in its bucket: as a copy and a delete.
        let can_rename = cluster().options.scenario != Scenario::Fallback;
        if chance(10) {
            self.write(LOCK, false, write_type).await;
        } else if chance(50) {
            self.write(name, overwrite, write_type).await;
        } else if chance(40) || !can_rename {
            self.delete(name).await;
        } else {
            self.rename(name, (name + 1 + random_index(LOCK - 1)) % LOCK, overwrite).await;
        }
    }

    pub(crate) async fn rename(&self, from: Name, to: Name, overwrite: bool) {
        let began = next_event();
        let result = self.0.rename(PATHS[from], PATHS[to], overwrite).await;
        record(began, Operation::Rename { from, to, overwrite }, result.as_ref().map(|()| Outcome::Done));
    }

    /// Stats or reads a file, or lists a directory.
    pub(crate) async fn look_at(&self, name: Name) {
        match random_index(4) {
            0 => self.list(choose(&["/", "/dir"])).await,
            1 => drop(self.read(name).await),
            _ => drop(self.stat(name).await),
        }
    }

    pub(crate) async fn write(&self, name: Name, overwrite: bool, write_type: WriteType) {
        let is_large = cluster().has_large_files && chance(40);
        let whole_blocks = if is_large { random(1..WHOLE_BLOCKS_MAX + 1) } else { 0 };
        let file = cluster().history.lock().add_file(write_type, whole_blocks);
        let block_bytes = if is_large { BLOCK_BYTES as u32 } else { 0 };
        let options = CreateOptions { overwrite, write_type, block_bytes, ..CreateOptions::default() };
        let began = next_event();
        let created = self.0.create(PATHS[name], options).await;
        record(began, Operation::Create { name, file, overwrite }, created.as_ref().map(|_| Outcome::Done));
        let Ok(mut writer) = created else { return };
        // Its failure is final, so `close` reports it.
        drop(writer.append(&content_of(file)).await);
        let began = next_event();
        let closed = writer.close().await;
        record(began, Operation::Close { name, file }, closed.as_ref().map(|_| Outcome::Done));
        if closed.is_ok() {
            event(write_type.name(), format_args!("file {file} is acknowledged"));
            if is_large {
                event("several blocks", format_args!("file {file}"));
            }
            if name == LOCK
                && let Some(first) = cluster().history.lock().lock_winner.replace(file)
            {
                fail(Violation::TwoWinners(format!("files {first} and {file} at {}", PATHS[LOCK])));
            }
        }
    }

    pub(crate) async fn delete(&self, name: Name) {
        let began = next_event();
        let result = self.0.delete(PATHS[name], false).await;
        record(began, Operation::Delete { name }, result.as_ref().map(|()| Outcome::Done));
    }

    pub(crate) async fn stat(&self, name: Name) -> Result<FileInfo, Error> {
        let began = next_event();
        let result = self.0.stat(PATHS[name]).await;
        record(began, Operation::Look { name }, result.as_ref().map(|info| Outcome::Found(info.length)));
        result
    }

    pub(crate) async fn read(&self, name: Name) -> Result<(), Error> {
        let whole_blocks = if cluster().has_large_files { WHOLE_BLOCKS_MAX } else { 0 };
        let mut content = vec![0; (whole_blocks * BLOCK_BYTES) as usize + SECTOR_BYTES];
        let began = next_event();
        let result = async { self.0.open(PATHS[name]).await?.read_at(&mut content, 0).await }.await;
        record(began, Operation::Look { name }, result.as_ref().map(|length| Outcome::Found(*length as FileId)));
        content.truncate(result?);
        check_content(name, &content);
        Ok(())
    }

    /// A listing is no snapshot, so it counts as one call for each name.
    pub(crate) async fn list(&self, directory: &str) {
        let began = next_event();
        let listing = self.0.list(directory).expect("the path is valid");
        let Ok(entries) = listing.into_stream().try_collect::<Vec<_>>().await else { return };
        for (name, path) in PATHS.into_iter().enumerate() {
            let (parent, last) = path.rsplit_once('/').expect("paths are absolute");
            if parent == directory.trim_end_matches('/') {
                let entry = entries.iter().find(|entry| entry.path == last);
                let outcome = entry.map_or(Outcome::Refused(Status::NotFound), |entry| Outcome::Found(entry.length));
                record(began, Operation::Look { name }, Ok(outcome));
            }
        }
    }
}

/// The settings of a program on the simulated network. `timeout` limits each call.
pub(crate) fn simulated(program: Config, timeout: Duration) -> Config {
    // Otherwise the reports of calls would name the client by the real process id.
    let program = Config { forwarded_for: Some(Ipv4Addr::LOCALHOST.into()), ..program };
    Config { timeout, transfer_timeout: timeout, local: Local::Never, runtime: &SimulatedRuntime, ..program }
}

pub(crate) fn check_content(name: Name, content: &[u8]) {
    if content != content_of(content.len() as FileId) {
        fail(Violation::DataLost(format!("{} reads as file {} with wrong bytes", PATHS[name], content.len())));
    }
}

pub(crate) fn next_event() -> u64 {
    let mut history = cluster().history.lock();
    history.events += 1;
    history.events
}

fn record(began: u64, operation: Operation, result: Result<Outcome, &Error>) {
    let outcome = result.unwrap_or_else(|error| match error.status() {
        // A close that fails promises nothing.
        _ if matches!(operation, Operation::Close { .. }) => Outcome::Unknown,
        status @ (Status::NotFound | Status::AlreadyExists | Status::FileBusy) => Outcome::Refused(status),
        _ => Outcome::Unknown,
    });
    add_call(began, operation, outcome, &result.map_err(|error| (error.status(), error.message())));
}

/// Adds a call that has just ended to the history. The trace shows its `answer`.
pub(crate) fn add_call(began: u64, operation: Operation, outcome: Outcome, answer: &dyn fmt::Debug) {
    let kind = if outcome == Outcome::Unknown { "operation failed" } else { "operation" };
    let ended = next_event();
    event(kind, format_args!("{}, {began} to {ended}: {operation:?} -> {answer:?}", Process::current().machine()));
    // With broken clocks a deposed leader may answer from its old state, so only changes that have succeeded count.
    let outcome = if cluster().has_broken_clocks && outcome != Outcome::Done { Outcome::Unknown } else { outcome };
    if !matches!((operation, outcome), (Operation::Look { .. }, Outcome::Unknown)) {
        cluster().history.lock().calls.push(Call { operation, outcome, began, ended });
    }
}
