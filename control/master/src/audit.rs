//! The audit log: a line of JSON for each change and each refusal. docs/security.md has its fields.
//!
//! Requests never wait for the disk: a thread writes the lines. If it falls far behind, a line says how many were lost. Every text is
//! a JSON string, so no name can begin a line of its own.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::{fs, io};

use citius_wire::{AccessOperation, Failure, JobOperation, LineageOperation, Operation, Rule, Status};
use parking_lot::{Condvar, Mutex};

use crate::callers::{Peer, Principal};

/// A file is rotated when it has this size, and this many old ones are kept.
const FILE_BYTES_MAX: u64 = if cfg!(test) { 1000 } else { 64 << 20 };
const OLD_FILES_MAX: u32 = if cfg!(test) { 2 } else { 15 };
/// Lines that wait for the disk.
const PENDING_BYTES_MAX: usize = 64 << 20;

/// An open audit log. Dropping it writes the remaining lines.
pub struct AuditLog {
    queue: Arc<Queue>,
    writer: Option<JoinHandle<()>>,
    pub(crate) has_opens: bool,
}

#[derive(Default)]
struct Queue {
    pending: Mutex<Pending>,
    changed: Condvar,
}

#[derive(Default)]
struct Pending {
    lines: Vec<u8>,
    lost: usize,
    is_closed: bool,
}

/// The lines of one request, which still lack their results.
pub(crate) struct AuditDraft<'a> {
    log: &'a AuditLog,
    /// The beginning of each line.
    head: Vec<u8>,
    /// The rest of each line without its result, one after the other.
    text: Vec<u8>,
    /// The number of each operation, the end of its text, and whether only a refusal is logged.
    entries: Vec<(usize, usize, bool)>,
}

impl std::fmt::Debug for AuditLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AuditLog")
    }
}

impl AuditLog {
    /// Appends to the file at `path`, which only its owner can read. Older ones get the endings `.1`, `.2` and so on. With `has_opens`
    /// it also has each open that a master sees.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn open(path: PathBuf, has_opens: bool) -> io::Result<Self> {
        let file = open_file(&path)?;
        let queue = Arc::<Queue>::default();
        let shared = Arc::clone(&queue);
        let writer =
            std::thread::Builder::new().name("citius-audit".to_owned()).spawn(move || shared.write_all(file, &path))?;
        Ok(Self { queue, writer: Some(writer), has_opens })
    }

    /// Begins the lines of a request. `principal` is `None` if its token is not valid.
    pub(crate) fn draft(&self, peer: &Peer, principal: Option<&Principal>) -> AuditDraft<'_> {
        let mut head = head();
        field(&mut head, "user", principal.map(|it| it.user.name.as_str()));
        field(&mut head, "by", principal.and_then(|it| Some(it.actor.as_ref()?.name.as_str())));
        field(&mut head, "token", peer.login.token.map(|id| id.to_string()).as_deref());
        field(&mut head, "address", Some(&peer.address.to_string()));
        field(&mut head, "forwarded_for", peer.login.forwarded_for.map(|it| it.to_string()).as_deref());
        field(&mut head, "interface", Some(peer.login.interface.as_str()).filter(|name| !name.is_empty()));
        AuditDraft { log: self, head, text: Vec::new(), entries: Vec::new() }
    }

    /// Whether the log has an operation even if it is not refused.
    pub(crate) fn wants(&self, rule: &Rule<'_>) -> bool {
        rule.is_audited || self.has_opens && rule.action.starts_with("open")
    }
}

impl AuditDraft<'_> {
    /// Adds a field to all lines.
    pub(crate) fn with(mut self, name: &str, value: Option<&str>) -> Self {
        field(&mut self.head, name, value);
        self
    }

    /// Logs a request that is no batch.
    pub(crate) fn finish_one(mut self, rule: &Rule<'_>, failure: Option<&Failure>) {
        self.add(0, rule, None);
        self.finish(|_| failure);
    }

    /// Adds the operation with this number.
    pub(crate) fn add(&mut self, number: usize, rule: &Rule<'_>, operation: Option<&Operation>) {
        field(&mut self.text, "action", Some(rule.action));
        field(&mut self.text, "path", rule.paths[0]);
        field(&mut self.text, "target", rule.paths[1]);
        field(&mut self.text, "subject", operation.and_then(subject_of).as_deref());
        self.entries.push((number, self.text.len(), !self.log.wants(rule)));
    }

    /// Logs the operations with their failures. One that its client will repeat is left out.
    pub(crate) fn finish<'f>(self, failure_of: impl Fn(usize) -> Option<&'f Failure>) {
        let mut lines = Vec::new();
        let mut start = 0;
        let mut count = 0;
        for (number, end, needs_refusal) in self.entries {
            let text = &self.text[std::mem::replace(&mut start, end)..end];
            let status = failure_of(number).map(|it| it.status);
            let is_refusal = matches!(status, Some(Status::PermissionDenied | Status::Unauthenticated));
            if is_refusal || !needs_refusal && !matches!(status, Some(Status::Busy | Status::NotLeader)) {
                lines.extend_from_slice(&self.head);
                lines.extend_from_slice(text);
                field(&mut lines, "result", Some(status.map(|it| format!("{it:?}")).as_deref().unwrap_or("Ok")));
                lines.extend_from_slice(b"}\n");
                count += 1;
            }
        }
        if count > 0 {
            self.log.queue.push(&lines, count);
        }
    }
}

impl Queue {
    fn push(&self, lines: &[u8], count: usize) {
        let mut pending = self.pending.lock();
        if pending.lines.len() < PENDING_BYTES_MAX {
            pending.lines.extend_from_slice(lines);
        } else {
            pending.lost += count;
        }
        self.changed.notify_one();
    }

    fn write_all(&self, mut file: File, path: &Path) {
        let mut lines = Vec::new();
        let mut lost = 0;
        let mut has_failed = false;
        loop {
            let mut pending = self.pending.lock();
            self.changed.wait_while(&mut pending, |it| it.lines.is_empty() && !it.is_closed);
            if pending.lines.is_empty() {
                return;
            }
            lines.clear();
            std::mem::swap(&mut lines, &mut pending.lines);
            lost += std::mem::take(&mut pending.lost);
            drop(pending);
            let written = report_lost(&mut file, lost).inspect(|()| lost = 0).and_then(|()| file.write_all(&lines));
            if written.is_err() {
                lost += lines.iter().filter(|byte| **byte == b'\n').count();
            }
            match written.and_then(|()| rotate_if_full(&mut file, path)) {
                Err(error) if !has_failed => {
                    tracing::error!(%error, file = %path.display(), "cannot write the audit log");
                    has_failed = true;
                }
                result => has_failed = result.is_err(),
            }
            // Lets lines collect, so that a busy master does not wake this thread for each request.
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.queue.pending.lock().is_closed = true;
        self.queue.changed.notify_one();
        // A panic of the thread has been reported.
        drop(self.writer.take().map(JoinHandle::join));
    }
}

fn head() -> Vec<u8> {
    let now = chrono::DateTime::<chrono::Utc>::from(std::time::SystemTime::now());
    format!("{{\"time\":\"{}\"", now.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)).into_bytes()
}

fn field(line: &mut Vec<u8>, name: &str, value: Option<&str>) {
    if let Some(value) = value {
        [b",\"", name.as_bytes(), b"\":"].iter().for_each(|part| line.extend_from_slice(part));
        serde_json::to_writer(line, value).expect("writing to memory succeeds");
    }
}

/// The user, token, job or record that an operation is about.
fn subject_of(operation: &Operation) -> Option<String> {
    match operation {
        Operation::Access(it) => match &**it {
            AccessOperation::AddUser(user) | AccessOperation::SetUser(user) => {
                Some(format!("{} as {}", user.name, user.role.name()))
            }
            AccessOperation::RemoveUser(user) | AccessOperation::IssueToken { user, .. } => Some(user.clone()),
            AccessOperation::RevokeToken(id) => Some(id.to_string()),
            _ => None,
        },
        Operation::Job(it) if let JobOperation::Cancel(id) = **it => Some(id.to_string()),
        Operation::Lineage(it) if let LineageOperation::Remove(id) | LineageOperation::Recompute(id) = **it => {
            Some(id.to_string())
        }
        _ => None,
    }
}

/// It begins with a line break, because a failed write may have ended within a line.
fn report_lost(file: &mut File, lost: usize) -> io::Result<()> {
    if lost == 0 {
        return Ok(());
    }
    file.write_all(&[b"\n", &head()[..], format!(",\"action\":\"lost\",\"lines\":{lost}}}\n").as_bytes()].concat())
}

fn open_file(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path)
}

fn rotate_if_full(file: &mut File, path: &Path) -> io::Result<()> {
    if file.metadata()?.len() < FILE_BYTES_MAX {
        return Ok(());
    }
    let name = |number: u32| if number == 0 { path.to_owned() } else { path.with_added_extension(number.to_string()) };
    for number in (0..OLD_FILES_MAX).rev() {
        match fs::rename(name(number), name(number + 1)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    *file = open_file(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use citius_wire::{ClientId, Login, Role};

    fn log_deletes(path: &Path, names: &[&str]) {
        let login = Login { interface: "\"}\n".to_owned(), ..Login::default() };
        let peer = Peer { client: ClientId([0; 16]), role: Role::Client, login, address: [127, 0, 0, 1].into() };
        let log = AuditLog::open(path.to_owned(), false).unwrap();
        let mut draft = log.draft(&peer, None);
        for (number, name) in names.iter().enumerate() {
            draft.add(number, &Operation::Delete { path: (*name).to_owned(), recursive: false }.rule(), None);
        }
        draft.add(names.len(), &Rule::of_listing("/allowed"), None);
        draft.finish(|_| None);
    }

    #[test]
    fn no_name_forges_a_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("audit.jsonl");
        let names = ["/a\"}\n{\"user\":\"admin", "/b\\\r\u{1b}"];
        log_deletes(&path, &names);
        let text = fs::read_to_string(path).unwrap();
        let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines.iter().map(|line| line["path"].as_str().unwrap()).collect::<Vec<_>>(), names);
        assert!(lines.iter().all(|line| line["user"].is_null() && line["result"] == "Ok"));
    }

    #[test]
    fn full_files_are_rotated_and_the_oldest_is_dropped() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("audit.jsonl");
        ["/1", "/2", "/3"].iter().for_each(|name| log_deletes(&path, &[*name; 10]));
        let read = |ending: &str| fs::read_to_string(format!("{}{ending}", path.display())).unwrap();
        assert!(read("").is_empty() && read(".1").contains("/3") && read(".2").contains("/2"));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3);
    }
}
