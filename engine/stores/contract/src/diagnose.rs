//! Checks a mount step by step, for the person who mounts it.
//!
//! ```text
//!  settings ▶ network ▶ keys ▶ bucket ▶ list ▶ read
//!  if asked: write ▶ create only ▶ replace ▶ large write ▶ rename ▶ conditions
//! ```
//! The first step that fails reports the reason and the next step to take; later steps that depend on it are omitted.
//! With [`Probe::Read`] nothing is changed. [`Probe::Write`] creates, uses and deletes one hidden directory, and tests
//! whether writes keep their conditions. That does not show who has refused a write, because an adapter checks what its
//! server ignores. So the last step probes the server itself, with each kind of request.

use citius_wire::Status;
use std::{
    borrow::Cow,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use futures::{
    StreamExt,
    future::{join_all, try_join_all},
};

use crate::{
    Capabilities, Condition, ConditionCheck, ConditionalRequest, ConditionalWrite, Depth, Entry, Error, FileId,
    MountSpec, PATH_BYTES_MAX, Page, Refusal, Registry, Result, Stat, StorePath, UnderStore,
};

/// Timeout of one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of bytes read from the first file.
const READ_BYTES: u64 = 4096;
/// Length of the large write in bytes. No store writes this much in a single request.
const LARGE_BYTES: usize = 9 << 20;
/// Length of one piece of the large write in bytes.
const PIECE_BYTES: usize = 1 << 20;
/// The number of concurrent writes that race to replace the same version of a file. The next two constants are the
/// length of each write and the number of races.
const RACING_WRITES: u8 = 8;
const RACING_BYTES: usize = 256 << 10;
const RACES: u8 = 6;

/// Maximum number of unservable names in the report.
const REFUSALS_SHOWN_MAX: usize = 8;

const CREATE_ONLY: &str = "create a file only where none is";
const REPLACE: &str = "replace only the version that was read";
const ATOMIC: &str = "yes, in one step";
const RACY: &str = "checked just before the write; another program can write in between";
const SEVERAL_WINNERS: &str = "not safely: of several writes at once, more than one has replaced the same version";

/// Whether the check may change the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// Writes nothing.
    Read,
    /// Creates, uses and deletes a directory.
    Write,
}

/// Result of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It works. Contains an observation.
    Passed(String),
    /// It failed. Contains the reason with the next step to take, and the status.
    Failed(String, Status),
    /// It was not tried. Contains the reason.
    Skipped(String),
}

/// A step of the check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The name of the step.
    pub name: &'static str,
    /// The result.
    pub outcome: Outcome,
    /// The duration.
    pub took: Duration,
}

/// Source of the information about an ability.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// The documentation of the system.
    Declared,
    /// A test in this check.
    Observed,
}

/// An ability of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ability {
    /// The ability.
    pub name: &'static str,
    /// Whether or how the store does this.
    pub answer: Cow<'static, str>,
    /// The source of the information.
    pub evidence: Evidence,
}

/// Result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnosis {
    /// The URI, without secrets.
    pub uri: String,
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// The abilities of the store; empty if it could not be opened.
    pub abilities: Vec<Ability>,
}

impl Diagnosis {
    /// Returns the first step that failed.
    pub fn failure(&self) -> Option<&Step> {
        self.steps.iter().find(|step| matches!(step.outcome, Outcome::Failed(..)))
    }
}

/// The steps of [`UnderStore::check`], which stops at the first failure.
const CHECKED: [&str; 4] = ["network", "keys", "place", "list"];

/// The index in [`CHECKED`] of the step that failed with this error.
fn checked_step(error: &Error) -> usize {
    match error {
        Error::Unreachable { .. } | Error::Untrusted { .. } | Error::TimedOut { .. } | Error::Unresponsive { .. } => 0,
        // The server of a network file system is unreachable, or a FUSE program has ended.
        Error::Io { .. } if error.is_transient() => 0,
        Error::WrongKeys { .. } | Error::MissingKeys { .. } | Error::ClockSkew { .. } => 1,
        // Opening the mount has validated all other options, so this error can only be about the identity of the
        // server.
        Error::InvalidOption { .. } => 1,
        Error::MissingBucket { .. }
        | Error::WrongRegion { .. }
        | Error::MissingFolder { .. }
        | Error::NotAFolder { .. }
        | Error::NotFound { .. } => 2,
        _ => 3,
    }
}

/// Checks a mount. Must be called inside a tokio runtime.
pub async fn diagnose(registry: &Registry, spec: &MountSpec, probe: Probe) -> Diagnosis {
    let mut log = StepLog { steps: Vec::new(), last: Instant::now() };
    let uri = spec.redacted_uri();
    let store = match registry.open(spec) {
        Ok(store) => {
            log.passed("settings", "the URI and the options are valid");
            store
        }
        Err(error) => {
            log.failed("settings", &error);
            return Diagnosis { uri, steps: log.steps, abilities: Vec::new() };
        }
    };
    let abilities = diagnose_store(&store, spec.read_only, probe, &mut log).await;
    Diagnosis { uri, steps: log.steps, abilities }
}

/// Checks a store that is open already, like [`diagnose`].
pub async fn diagnose_open(store: &Arc<dyn UnderStore>, read_only: bool, probe: Probe) -> Diagnosis {
    let mut log = StepLog { steps: Vec::new(), last: Instant::now() };
    let abilities = diagnose_store(store, read_only, probe, &mut log).await;
    Diagnosis { uri: store.uri().to_owned(), steps: log.steps, abilities }
}

async fn diagnose_store(store: &Arc<dyn UnderStore>, read_only: bool, probe: Probe, log: &mut StepLog) -> Vec<Ability> {
    let checked = with_timeout(store.uri(), store.check()).await;
    // Read this after the check: some adapters learn the abilities of their server from the first request.
    let capabilities = store.capabilities();
    let mut abilities = declared(capabilities);
    for ability in abilities.iter_mut().filter(|ability| store.needs_probes() && ability.answer == ATOMIC) {
        ability.answer = "not known for this server: add --write to test it".into();
    }
    if let Err(error) = checked {
        let at = checked_step(&error);
        // If no keys were found, no request was sent to the store, so the earlier steps were not tested.
        let is_asked = !matches!(error, Error::MissingKeys { .. });
        for name in &CHECKED[..at] {
            if is_asked { log.passed(name, "") } else { log.skipped(name, "not checked without keys") }
        }
        log.failed(CHECKED[at], &error);
        return abilities;
    }
    CHECKED[..3].iter().for_each(|name| log.passed(name, ""));
    if capabilities.lists {
        let page = with_timeout("/", first_page(store)).await;
        let Some(page) = log.record("list", page, |page| listed(page, capabilities)) else { return abilities };
        read_first(store, &page.entries, log).await;
    } else {
        log.skipped("list", "this store cannot list directories; its files are read by path");
        log.skipped("read", "there is no listing to take a file from");
    }
    match (probe, read_only) {
        (Probe::Read, _) => log.skipped("write", "add --write to test writes in a temporary directory"),
        (Probe::Write, true) => log.skipped("write", "the mount is read-only"),
        (Probe::Write, false) if !capabilities.writes => log.skipped("write", "this store is read-only"),
        (Probe::Write, false) => write_all(store, log, &mut abilities).await,
    }
    abilities
}

/// The steps so far, and the end of the last one.
struct StepLog {
    steps: Vec<Step>,
    last: Instant,
}

impl StepLog {
    fn push(&mut self, name: &'static str, outcome: Outcome) {
        let now = Instant::now();
        self.steps.push(Step { name, outcome, took: now - self.last });
        self.last = now;
    }

    fn passed(&mut self, name: &'static str, what: impl Into<String>) {
        self.push(name, Outcome::Passed(what.into()));
    }

    fn skipped(&mut self, name: &'static str, why: &str) {
        self.push(name, Outcome::Skipped(why.to_owned()));
    }

    fn failed(&mut self, name: &'static str, error: &Error) {
        self.push(name, Outcome::Failed(error.to_string(), error.status()));
    }

    /// Records a step as failed because the store behaved differently from what it had reported.
    fn contradicted(&mut self, name: &'static str, what: &str) {
        self.push(name, Outcome::Failed(what.to_owned(), Status::UnderStore));
    }

    fn record<T>(&mut self, name: &'static str, result: Result<T>, what: impl FnOnce(&T) -> String) -> Option<T> {
        match result {
            Ok(value) => {
                self.passed(name, what(&value));
                Some(value)
            }
            Err(error) => {
                self.failed(name, &error);
                None
            }
        }
    }
}

async fn with_timeout<T>(shown: &str, call: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| Error::TimedOut { path: shown.to_owned(), seconds: STEP_TIMEOUT.as_secs() };
    tokio::time::timeout(STEP_TIMEOUT, call).await.map_err(late)?
}

async fn first_page(store: &Arc<dyn UnderStore>) -> Result<Page> {
    store.list(&StorePath::root(), "").next().await.unwrap_or_else(|| Ok(Page::default()))
}

/// Describes the first page of a listing.
fn listed(page: &Page, capabilities: Capabilities) -> String {
    let found = match page.entries.len() {
        // If directories are prefixes, a missing directory looks like an empty one.
        0 if !capabilities.real_directories => "it is empty: nothing is below it yet".to_owned(),
        0 => "it is empty".to_owned(),
        1 => "1 name".to_owned(),
        count => format!("{count} names on the first page"),
    };
    let refused = page.refused.iter().take(REFUSALS_SHOWN_MAX);
    let refused: Vec<_> = refused.map(|Refusal { name, reason }| format!("{name:?} ({reason})")).collect();
    match page.refused.len() {
        0 => found,
        count => format!(
            "{found}; {count} cannot be shown: {}{}",
            refused.join(", "),
            if count > refused.len() { ", …" } else { "" }
        ),
    }
}

async fn read_first(store: &Arc<dyn UnderStore>, entries: &[Entry], log: &mut StepLog) {
    let Some(file) = entries.iter().find(|entry| entry.stat.is_file() && entry.stat.len > 0) else {
        return log.skipped("read", "there is no file with content on the first page");
    };
    let bytes = file.stat.len.min(READ_BYTES);
    let reading = async {
        let path = StorePath::parse(&file.name)?;
        read(store, &path, &file.stat, bytes).await
    };
    let reading = with_timeout(&file.name, reading).await;
    log.record("read", reading, |read| format!("{} bytes of {:?}", read.len(), file.name));
}

async fn read(store: &Arc<dyn UnderStore>, path: &StorePath, stat: &Stat, bytes: u64) -> Result<Vec<u8>> {
    let mut received = Vec::with_capacity(bytes as usize);
    let mut sink = |at: u64, piece: &[u8]| {
        received.truncate(at as usize);
        received.extend_from_slice(piece);
    };
    store.read(path, &stat.token, 0..bytes, &mut sink).await?;
    Ok(received)
}

/// Path of the test directory. Its name contains the program, the time and the process, so that it cannot exist
/// already.
fn probe_dir() -> Result<StorePath> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    StorePath::parse(&format!("citius-check-{}-{}", now.as_micros(), std::process::id()))
}

async fn write_all(store: &Arc<dyn UnderStore>, log: &mut StepLog, abilities: &mut Vec<Ability>) {
    let dir = match probe_dir() {
        Ok(dir) => dir,
        Err(error) => return log.failed("write", &error),
    };
    let mut probe = WriteProbe { store, dir: &dir, log, abilities, serial: AtomicU8::new(0) };
    probe.run().await;
    let deleting = with_timeout(dir.as_str(), store.delete_dir(&dir, Depth::Recursive)).await;
    match deleting {
        // A directory that is a prefix disappears with its last object.
        Ok(()) | Err(Error::NotFound { .. }) => log.passed("clean up", "the test directory was deleted"),
        Err(error) => {
            let words = format!("delete the directory {dir} by hand: {error}");
            log.push("clean up", Outcome::Failed(words, error.status()));
        }
    }
}

/// The steps that write.
struct WriteProbe<'a> {
    store: &'a Arc<dyn UnderStore>,
    dir: &'a StorePath,
    log: &'a mut StepLog,
    abilities: &'a mut Vec<Ability>,
    serial: AtomicU8,
}

impl WriteProbe<'_> {
    async fn run(&mut self) {
        let made = with_timeout(self.dir.as_str(), self.store.mkdir(self.dir)).await;
        if let Err(error) = made {
            return self.log.failed("write", &error);
        }
        let (Ok(small), Ok(large), Ok(moved)) =
            (self.dir.join("small"), self.dir.join("large"), self.dir.join("moved"))
        else {
            return self.log.skipped("write", "the paths for this test would be too long");
        };
        let first = Bytes::from_static(b"citius: the first write\n");
        let written = self.put(&small, std::slice::from_ref(&first), &Condition::MustNotExist).await;
        let read_back = match written {
            Ok(()) => self.content(&small).await,
            Err(error) => Err(error),
        };
        match read_back {
            Ok((stat, content)) if content == first => {
                self.log.passed("write", "the file was read back correctly");
                self.encryption(&small, &stat).await;
            }
            Ok(_) => return self.log.contradicted("write", "the file has other content than was written"),
            Err(error) => return self.log.failed("write", &error),
        }
        self.condition("create only", CREATE_ONLY, &small, &Condition::MustNotExist).await;
        self.replace(&small).await;
        self.large(&large).await;
        let renamed = with_timeout(small.as_str(), self.store.rename(&small, &moved, &Condition::MustNotExist)).await;
        self.log.record("rename", renamed, |_| String::new());
        if self.store.needs_probes() {
            self.probe_server().await;
            if self.store.capabilities().replace == ConditionalWrite::Atomic && self.has_several_winners(&large).await {
                self.seen(REPLACE, Some(SEVERAL_WINNERS));
            }
        }
    }

    /// Checks that a new object has the encryption that the mount asks for. Some servers ignore the request.
    async fn encryption(&mut self, path: &StorePath, stat: &Stat) {
        let Some(bucket) = self.store.bucket() else { return };
        let Some(setting) = bucket.encryption_setting() else { return };
        match with_timeout(path.as_str(), bucket.metadata(path, &stat.token)).await {
            Ok(metadata) => match metadata.iter().find(|(name, _)| name == setting) {
                Some((_, algorithm)) => self.log.passed("encryption", algorithm),
                None => self.log.contradicted(
                    "encryption",
                    &format!(
                        "the server ignores {setting}: remove the mount's options for encryption, or use another server"
                    ),
                ),
            },
            Err(error) => self.log.failed("encryption", &error),
        }
    }

    /// Probes which preconditions the server itself enforces, and adds the results to the list of abilities.
    async fn probe_server(&mut self) {
        let probes = try_join_all(ConditionalRequest::ALL.map(|request| self.store.probe(request)));
        let checks = with_timeout(self.store.uri(), probes).await;
        let summary = |checks: &Vec<ConditionCheck>| {
            let checked = checks.iter().filter(|check| **check == ConditionCheck::Checked).count();
            format!("the store itself checks {checked} of {} kinds", checks.len())
        };
        if let Some(checks) = self.log.record("conditions", checks, summary) {
            self.abilities.extend(probed(&checks));
        }
    }

    /// Races concurrent writes that all replace the same version, and returns whether more than one succeeded. Only a
    /// race exposes a store that compares the version just once, when a request begins.
    async fn has_several_winners(&self, path: &StorePath) -> bool {
        for race in 0..RACES {
            let Ok(stat) = with_timeout(path.as_str(), self.store.stat(path)).await else { return false };
            let condition = &Condition::Replaces(stat.token);
            let writes = (0..RACING_WRITES).map(|writer| async move {
                let content = Bytes::from(vec![race * RACING_WRITES + writer; RACING_BYTES]);
                self.put(path, &[content], condition).await
            });
            if join_all(writes).await.iter().flatten().count() > 1 {
                return true;
            }
        }
        false
    }

    fn file_id(&self) -> FileId {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        FileId((now.as_nanos() << 8 | u128::from(self.serial.fetch_add(1, Relaxed))).to_be_bytes())
    }

    async fn put(&self, path: &StorePath, pieces: &[Bytes], condition: &Condition) -> Result<()> {
        let len = pieces.iter().map(|piece| piece.len() as u64).sum();
        let file_id = self.file_id();
        with_timeout(path.as_str(), async {
            let mut staged = self.store.stage(path, file_id, Some(len)).await?;
            let written = async {
                for piece in pieces {
                    staged.write(piece.clone()).await?;
                }
                staged.seal().await?;
                staged.publish(condition).await
            };
            let written = written.await;
            if written.is_err() {
                // The first error is reported. The whole directory is deleted later anyway.
                let _ = staged.abandon().await;
            }
            written.map(drop)
        })
        .await
    }

    async fn content(&self, path: &StorePath) -> Result<(Stat, Vec<u8>)> {
        with_timeout(path.as_str(), async {
            let stat = self.store.stat(path).await?;
            let content = read(self.store, path, &stat, stat.len).await?;
            Ok((stat, content))
        })
        .await
    }

    /// Checks that the store refuses a write whose condition does not hold.
    async fn condition(&mut self, step: &'static str, ability: &str, path: &StorePath, condition: &Condition) {
        let second = Bytes::from_static(b"citius: a write that must be refused\n");
        match self.put(path, &[second], condition).await {
            Err(Error::AlreadyExists { .. } | Error::Conflict { .. }) => {
                self.log.passed(step, "a write with a failed condition was refused");
                self.seen(ability, None);
            }
            Err(error) => self.log.failed(step, &error),
            Ok(()) => {
                let words =
                    "the store ignores the condition of a write, so two writers can overwrite each other's files";
                self.log.contradicted(step, words);
                self.seen(ability, Some("no: the store ignores the condition"));
            }
        }
    }

    async fn replace(&mut self, path: &StorePath) {
        let token = match self.content(path).await {
            Ok((stat, _)) => stat.token,
            Err(error) => return self.log.failed("replace", &error),
        };
        let third = Bytes::from_static(b"citius: the third write\n");
        if let Err(error) = self.put(path, &[third], &Condition::Replaces(token.clone())).await {
            return self.log.failed("replace", &error);
        }
        self.condition("replace", REPLACE, path, &Condition::Replaces(token)).await;
    }

    async fn large(&mut self, path: &StorePath) {
        let pieces: Vec<Bytes> =
            (0..LARGE_BYTES / PIECE_BYTES).map(|at| Bytes::from(vec![at as u8; PIECE_BYTES])).collect();
        let written = self.put(path, &pieces, &Condition::Any).await;
        let read_back = match written {
            Ok(()) => self.content(path).await,
            Err(error) => Err(error),
        };
        match read_back {
            Ok((_, content)) if content == pieces.concat() => {
                self.log.passed("large write", format!("{} MiB were read back correctly", LARGE_BYTES >> 20));
            }
            Ok(_) => self.log.contradicted("large write", "the file has other content than was written"),
            Err(error) => self.log.failed("large write", &error),
        }
    }

    /// Marks the ability `name` as observed in a test. Its answer becomes `instead`, if given. Otherwise the answer is
    /// read from the store's capabilities again, because the test's writes may have taught the adapter more.
    fn seen(&mut self, name: &str, instead: Option<&'static str>) {
        let learned = declared(self.store.capabilities()).into_iter().find(|ability| ability.name == name);
        let shown = self.abilities.iter_mut().find(|ability| ability.name == name);
        if let Some((shown, learned)) = shown.zip(learned) {
            shown.answer = instead.map_or(learned.answer, Cow::from);
            shown.evidence = Evidence::Observed;
        }
    }
}

/// Describes the results of the probes, which have the order of [`ConditionalRequest::ALL`].
fn probed(checks: &[ConditionCheck]) -> Vec<Ability> {
    use ConditionalRequest::*;

    let is_checked = |request: ConditionalRequest| checks[request as usize] == ConditionCheck::Checked;
    let rename = match [CreatingCopy, CreatingPut, CreatingCompletion].map(is_checked) {
        [true, _, _] => "yes, by a conditional copy",
        [false, true, true] => "yes, by a conditional write of its content",
        [false, true, false] => "yes if it is small; for a large file, another program can write in between",
        [false, false, _] => RACY,
    };
    let requests = ConditionalRequest::ALL.into_iter().zip(checks).map(|(request, check)| {
        let name = match request {
            CreatingPut => "a put checks that no object exists",
            ReplacingPut => "a put checks the version that it replaces",
            CreatingCompletion => "a multipart upload checks that no object exists",
            ReplacingCompletion => "a multipart upload checks the version that it replaces",
            CreatingCopy => "a copy checks that no object exists",
            ReplacingCopy => "a copy checks the version that it replaces",
            CopyOfVersion => "a copy checks the version of its source",
            DeletionOfVersion => "a deletion checks the version",
        };
        let answer = match check {
            ConditionCheck::Checked => "yes",
            ConditionCheck::Ignored => "no: the store ignores the condition",
            ConditionCheck::Unknown => "not known: the store did not allow the test",
        };
        (name, answer)
    });
    let answers = [("rename a file only to a free name", rename)].into_iter().chain(requests);
    answers.map(|(name, answer)| Ability { name, answer: answer.into(), evidence: Evidence::Observed }).collect()
}

/// Describes the documented abilities of a system.
pub fn declared(capabilities: Capabilities) -> Vec<Ability> {
    let condition = |how| match how {
        ConditionalWrite::Atomic => ATOMIC,
        ConditionalWrite::Racy => RACY,
        ConditionalWrite::Unsupported => "no: delete the existing file first",
    };
    let yes = |is| if is { "yes" } else { "no" };
    let Capabilities {
        writes,
        lists,
        create_only,
        replace,
        large_writes,
        native_rename,
        native_copy,
        real_directories,
        // Irrelevant for users, as long as one worker can upload the file.
        descriptors,
        file_bytes_max,
        control_characters,
        refused_characters,
        final_dots,
        path_bytes_max,
        expires_uploads,
    } = capabilities;
    if !writes {
        let answers = [
            ("write, rename and delete", "no: this store is read-only"),
            ("list directories", if lists { "yes" } else { "no: files are read by path" }),
            ("workers read its files without a copy through memory", yes(descriptors)),
        ];
        return answers
            .map(|(name, answer)| Ability { name, answer: answer.into(), evidence: Evidence::Declared })
            .into();
    }
    let answers = [
        (CREATE_ONLY, condition(create_only)),
        (REPLACE, condition(replace)),
        ("conditional writes of many parts", condition(large_writes)),
        (
            "rename a directory",
            if native_rename { "in one step" } else { "each file is copied, checked, then deleted" },
        ),
        (
            "copy a file within the store",
            if native_copy { "by the store itself" } else { "its bytes are read and written" },
        ),
        (
            "directories",
            if real_directories { "exist by themselves" } else { "are prefixes of names, or hidden marker objects" },
        ),
        ("workers read its files without a copy through memory", yes(descriptors)),
        ("control characters in names", yes(control_characters)),
        (
            "what a dead write has uploaded",
            if expires_uploads {
                "is deleted by the store itself after a while"
            } else {
                "is recorded in the master's log, and deleted"
            },
        ),
        (
            "every other character in names",
            if refused_characters.is_empty() && final_dots { "yes" } else { "no: some are refused by name" },
        ),
        (
            "long paths",
            if path_bytes_max < PATH_BYTES_MAX {
                "limited by the store's keys to about 1,000 bytes with the mounted prefix; longer ones are refused by name"
            } else {
                "yes"
            },
        ),
    ];
    let told = answers.map(|(name, answer)| Ability { name, answer: answer.into(), evidence: Evidence::Declared });
    let largest = file_bytes_max.map(|bytes| Ability {
        name: "the largest file",
        answer: format!("{} GiB", bytes >> 30).into(),
        evidence: Evidence::Declared,
    });
    told.into_iter().chain(largest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FOLDERS;

    const REGISTRY: Registry = Registry::new(&[FOLDERS]);

    fn names(diagnosis: &Diagnosis) -> Vec<(&'static str, char)> {
        let letter = |outcome: &Outcome| match outcome {
            Outcome::Passed(_) => '+',
            Outcome::Failed(..) => '-',
            Outcome::Skipped(_) => '.',
        };
        diagnosis.steps.iter().map(|step| (step.name, letter(&step.outcome))).collect()
    }

    #[tokio::test]
    async fn folder_passes_every_step_and_stays_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("f"), "content").unwrap();
        let spec = MountSpec::new(folder.path().to_str().unwrap());
        let diagnosis = diagnose(&REGISTRY, &spec, Probe::Write).await;
        let expected = [
            ("settings", '+'),
            ("network", '+'),
            ("keys", '+'),
            ("place", '+'),
            ("list", '+'),
            ("read", '+'),
            ("write", '+'),
            ("create only", '+'),
            ("replace", '+'),
            ("large write", '+'),
            ("rename", '+'),
            ("clean up", '+'),
        ];
        assert_eq!(names(&diagnosis), expected, "{diagnosis:?}");
        assert_eq!(diagnosis.failure(), None);
        let left: Vec<_> = std::fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["f"]);
        let seen = diagnosis.abilities.iter().filter(|ability| ability.evidence == Evidence::Observed).count();
        assert_eq!(seen, 2);
    }

    #[tokio::test]
    async fn writes_only_if_requested_and_allowed() {
        let folder = tempfile::tempdir().unwrap();
        let spec = MountSpec::new(folder.path().to_str().unwrap());
        let diagnosis = diagnose(&REGISTRY, &spec, Probe::Read).await;
        assert_eq!(names(&diagnosis)[4..], [("list", '+'), ("read", '.'), ("write", '.')]);
        let diagnosis = diagnose(&REGISTRY, &MountSpec { read_only: true, ..spec }, Probe::Write).await;
        assert_eq!(names(&diagnosis)[4..], [("list", '+'), ("read", '.'), ("write", '.')]);
        assert!(diagnosis.abilities[0].name.contains("write") && diagnosis.abilities[0].answer.starts_with("no"));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn reports_first_failure_and_omits_later_steps() {
        let diagnosis = diagnose(&REGISTRY, &MountSpec::new("/no/such/folder"), Probe::Write).await;
        assert_eq!(names(&diagnosis), [("settings", '+'), ("network", '+'), ("keys", '+'), ("place", '-')]);
        let diagnosis = diagnose(&REGISTRY, &MountSpec::new("gopher://x"), Probe::Write).await;
        assert_eq!(names(&diagnosis), [("settings", '-')]);
        assert!(diagnosis.abilities.is_empty());
    }
}
