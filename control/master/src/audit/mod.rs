//! The audit log: a line of JSON for each change and each refusal. control/master/README.md has its fields.
//!
//! Requests never wait for the disk: a thread writes the lines. If it falls far behind, a line says how many were lost.
//! Every text is a JSON string, so a crafted name cannot inject a line.
//!
//! | file | content |
//! |---|---|
//! | `details` | formats what an operation acts on, and the rights that it grants |
//! | `files` | rotates the files, and diverts a user's excess lines to separate files |

mod details;
mod files;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;

use citius_wire::{Failure, Operation, Rule, Status, User};
use parking_lot::{Condvar, Mutex};

use crate::callers::{Peer, Principal};
use files::Files;

/// Limit for the bytes of audit lines that wait to be written. One source (usually a user) may fill half of the space
/// that the other sources leave free.
const PENDING_BYTES_MAX: usize = 64 << 20;
/// The user name under which the audit lines of unauthenticated callers are counted. No real user can have this name.
const ANONYMOUS: &str = "(anonymous)";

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
    /// The queued lines in order, grouped into runs from one source.
    lines: Vec<(Source, Vec<u8>)>,
    bytes: BTreeMap<Source, usize>,
    lost: BTreeMap<Source, u64>,
    is_closed: bool,
}

/// The originator of an audit line. Ordinary users each have a byte budget, so that nobody can flood the audit log.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Trusted,
    /// The name of a user, or [`ANONYMOUS`].
    Limited(String),
}

/// The audit lines of a request in progress. They are written once the results of its operations are known.
pub(crate) struct AuditDraft<'a> {
    log: &'a AuditLog,
    source: Source,
    /// The JSON fields that all lines of the request begin with: the time and the caller.
    head: Vec<u8>,
    /// The JSON fields of each operation, except its result, concatenated. `entries` has the boundaries.
    text: Vec<u8>,
    /// For each operation: its index in the request, the offset at which it ends in `text`, and whether it is logged
    /// only if refused.
    entries: Vec<(usize, usize, bool)>,
}

impl AuditLog {
    /// Opens the audit log at `path` for appending. Only the file's owner can read it. Rotated files get the suffixes
    /// `.1`, `.2` and so on. With `has_opens`, every open that a master sees is logged too.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn open(path: PathBuf, has_opens: bool) -> io::Result<Self> {
        let files = Files::open(path)?;
        let queue = Arc::<Queue>::default();
        let shared = Arc::clone(&queue);
        let writer =
            std::thread::Builder::new().name("citius-audit".to_owned()).spawn(move || shared.write_all(files))?;
        Ok(Self { queue, writer: Some(writer), has_opens })
    }

    /// Starts the audit lines for a request. `principal` is `None` if the sender's token is not valid.
    pub(crate) fn draft(&self, peer: &Peer, principal: Option<&Principal>) -> AuditDraft<'_> {
        let mut head = head();
        field(&mut head, "user", principal.map(|principal| principal.user.name.as_str()));
        field(&mut head, "by", principal.and_then(|principal| Some(principal.actor.as_ref()?.name.as_str())));
        field(&mut head, "token", peer.login.token.map(|id| id.to_string()).as_deref());
        field(&mut head, "key", peer.login.key_name.as_deref());
        field(&mut head, "address", Some(&peer.address.to_string()));
        field(&mut head, "forwarded_for", peer.login.forwarded_for.map(|address| address.to_string()).as_deref());
        field(&mut head, "interface", Some(peer.login.interface.as_str()).filter(|name| !name.is_empty()));
        let source = match principal {
            None => Source::Limited(ANONYMOUS.to_owned()),
            // Superusers are exempt from the per-user limit on audit output, except for the requests that an S3
            // endpoint sends without an access key. The endpoint writes the multipart upload parts of all users with
            // such requests, so without the limit any user could flood the log.
            Some(principal)
                if principal.user.is_superuser() && (!principal.is_s3_endpoint() || peer.login.key_name.is_some()) =>
            {
                Source::Trusted
            }
            // Slashes are replaced because the name becomes a file name, and an administrator can act under any name.
            Some(principal) => Source::Limited(principal.user.name.replace('/', "_")),
        };
        AuditDraft { log: self, source, head, text: Vec::new(), entries: Vec::new() }
    }

    /// Adds to the count of lost audit lines. `count` is the number of unauthenticated requests that another server
    /// refused without reporting them individually.
    pub(crate) fn count_lost(&self, count: u64) {
        *self.queue.pending.lock().lost.entry(Source::Limited(ANONYMOUS.to_owned())).or_default() += count;
        self.queue.changed.notify_one();
    }

    /// Whether an operation is logged even if it is not refused.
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

    /// Marks this as the audit line of a sign-in. If `user` is given, the line counts against that user's limit on
    /// audit output. If the sign-in changed the user's role or groups, pass the updated user as `changed` to log them.
    pub(crate) fn of_sign_in(mut self, user: Option<&str>, changed: Option<&User>) -> Self {
        changed.into_iter().for_each(|user| details::describe_user(&mut self.head, user));
        Self { source: user.map_or(self.source, |name| Source::Limited(name.to_owned())), ..self }
    }

    /// Logs a single request that is not part of a batch.
    pub(crate) fn finish_one(mut self, rule: &Rule<'_>, failure: Option<&Failure>) {
        self.add(0, rule, None);
        self.finish(|_| failure);
    }

    /// Adds an audit line for an operation. `number` is the operation's index in its request.
    pub(crate) fn add(&mut self, number: usize, rule: &Rule<'_>, operation: Option<&Operation>) {
        // No program has asked for it, and its refusal tells no more than the file's mode.
        if rule.action == Rule::PREFETCH {
            return;
        }
        field(&mut self.text, "action", Some(rule.action));
        field(&mut self.text, "path", rule.paths[0]);
        field(&mut self.text, "target", rule.paths[1]);
        operation.into_iter().for_each(|operation| details::describe(&mut self.text, operation));
        self.entries.push((number, self.text.len(), !self.log.wants(rule)));
    }

    /// Logs the operations with their results. An operation that the client will retry is left out.
    pub(crate) fn finish<'f>(self, failure_of: impl Fn(usize) -> Option<&'f Failure>) {
        let mut lines = Vec::new();
        let mut start = 0;

        for (number, end, needs_refusal) in self.entries {
            let text = &self.text[std::mem::replace(&mut start, end)..end];
            let failure = failure_of(number);
            let status = failure.map(|failure| failure.status);
            let is_refusal = matches!(status, Some(Status::PermissionDenied | Status::Unauthenticated));
            if is_refusal || !needs_refusal && !matches!(status, Some(Status::Busy | Status::NotLeader)) {
                lines.extend_from_slice(&self.head);
                lines.extend_from_slice(text);
                // If a superuser is refused an operation that is not normally audited, log the error message too. For
                // example, a worker acts as a superuser when it asks to publish a user's file. If that is refused, only
                // the message tells which user and path were involved.
                let reason = failure.filter(|_| needs_refusal && self.source == Source::Trusted);
                field(&mut lines, "reason", reason.map(|failure| failure.message.as_str()));
                let result = status.map(|status| format!("{status:?}"));
                field(&mut lines, "result", Some(result.as_deref().unwrap_or("Ok")));
                lines.extend_from_slice(b"}\n");
            }
        }
        if !lines.is_empty() {
            self.log.queue.push(self.source, lines);
        }
    }
}

impl Queue {
    fn push(&self, source: Source, lines: Vec<u8>) {
        let pending = &mut *self.pending.lock();
        let all: usize = pending.bytes.values().sum();
        let own = pending.bytes.entry(source.clone()).or_default();
        if all + *own + lines.len() > PENDING_BYTES_MAX {
            *pending.lost.entry(source).or_default() += count_lines(&lines);
        } else {
            *own += lines.len();
            match pending.lines.last_mut() {
                Some((last, run)) if *last == source => run.extend(lines),
                _ => pending.lines.push((source, lines)),
            }
        }
        self.changed.notify_one();
    }

    fn write_all(&self, mut files: Files) {
        let mut lost = BTreeMap::<Source, u64>::new();
        let mut has_failed = false;
        loop {
            let mut pending = self.pending.lock();
            self.changed.wait_while(&mut pending, |pending| {
                pending.lines.is_empty() && pending.lost.is_empty() && !pending.is_closed
            });
            let taken = std::mem::take(&mut *pending);
            drop(pending);
            taken.lost.into_iter().for_each(|(source, count)| *lost.entry(source).or_default() += count);
            // A failed write may have left half a line, so a new line is started.
            let mut result = if has_failed { files.append(&Source::Trusted, b"\n") } else { Ok(()) };
            lost.retain(|source, count| files.append(source, &notice(source, "lost", Some(*count))).is_err());
            for (source, lines) in taken.lines {
                let written = files.append(&source, &lines);
                if written.is_err() {
                    *lost.entry(source).or_default() += count_lines(&lines);
                }
                result = result.and(written);
            }
            let result = result.and_then(|()| files.tend());
            if let (Err(error), false) = (&result, has_failed) {
                tracing::error!(%error, file = %files.path.display(), "cannot write the audit log");
            }
            has_failed = result.is_err();
            if taken.is_closed {
                return;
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
        // The result is ignored, because a panic of the thread has already been reported.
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

/// Builds a line that reports on the audit log itself, for example how many lines of a source were lost.
fn notice(source: &Source, action: &str, count: Option<u64>) -> Vec<u8> {
    let mut line = head();
    if let Source::Limited(name) = source {
        field(&mut line, "user", Some(name));
    }
    field(&mut line, "action", Some(action));
    line.extend(count.map(|count| format!(",\"lines\":{count}")).unwrap_or_default().bytes().chain(*b"}\n"));
    line
}

fn count_lines(lines: &[u8]) -> u64 {
    lines.iter().filter(|byte| **byte == b'\n').count() as u64
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use citius_wire::{ClientId, Login, Role};
    use std::fs;
    use std::path::Path;

    fn log_deletes(path: &Path, names: &[&str]) {
        let login = Login { interface: "\"}\n".to_owned(), ..Login::default() };
        let peer = Peer { client: ClientId([0; 16]), role: Role::Client, login, address: [127, 0, 0, 1].into() };
        let log = AuditLog::open(path.to_owned(), false).unwrap();
        let mut draft = AuditDraft { source: Source::Trusted, ..log.draft(&peer, None) };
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
}
