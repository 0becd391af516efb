//! Tracks files that a program may have closed on a POSIX mount, but whose content is still being uploaded.
//!
//! The kernel reports the last close of a memory-mapped file asynchronously. So a program may exit before the mount has
//! uploaded its data, and another client could read the old content. To prevent that, the mount *announces* the close
//! to the master, and other clients' opens wait for the upload. Announcements are not stored in the Raft log: they last
//! for seconds, and the mount repeats them.

use std::collections::BTreeMap;

use citius_wire::{CLOSE_NOTICE, ClientId, Failure, NamespacePath, Outcome, SharedLimit, Status, Usage};
use parking_lot::RwLock;

use super::Reader;

/// Limit for the files that POSIX mounts have announced as closed but still uploading. Further announcements are
/// refused.
const CLOSING_FILES_MAX: usize = 16 << 10;

/// For each path, the clients that have reported the file as closed but still uploading, and when each report expires.
#[derive(Default)]
pub(crate) struct ClosingFiles(RwLock<BTreeMap<String, BTreeMap<ClientId, u64>>>);

impl ClosingFiles {
    /// Returns the clients that have announced that they are closing `path`, and whose announcements have not expired.
    pub(crate) fn closers(&self, path: &NamespacePath, now_ms: u64) -> Vec<ClientId> {
        let files = self.0.read();
        let announcements = files.get(path.as_str()).into_iter().flatten();
        announcements.filter(|(_, until_ms)| now_ms < **until_ms).map(|(client, _)| *client).collect()
    }

    /// Returns the limit for files that POSIX mounts have announced as closed but still uploading
    /// ([`SharedLimit::Closes`]), and how many each user has.
    pub(crate) fn usage(&self, now_ms: u64) -> (u64, Usage) {
        let files = self.0.read();
        let held = files.values().flatten().filter(|(_, until_ms)| now_ms < **until_ms);
        (CLOSING_FILES_MAX as u64, held.map(|(client, _)| (client.account(), 1)).collect())
    }

    fn set(&self, path: &NamespacePath, client: ClientId, until_ms: u64, now_ms: u64) -> Result<(), Failure> {
        let mut files = self.0.write();
        if files.len() >= CLOSING_FILES_MAX && !files.contains_key(path.as_str()) {
            files.retain(|_, announcements| announcements.values().any(|until_ms| now_ms < *until_ms));
            if files.len() >= CLOSING_FILES_MAX {
                return Err(Failure::new(Status::NoSpace, format!("{CLOSING_FILES_MAX} files are being closed")));
            }
        }
        let announcements = files.entry(path.to_string()).or_default();
        announcements.insert(client, until_ms);
        announcements.retain(|_, until_ms| now_ms < *until_ms);
        if announcements.is_empty() {
            files.remove(path.as_str());
        }
        Ok(())
    }
}

impl Reader {
    /// Records or withdraws a POSIX mount's announcement that a file is closed but still uploading, which delays other
    /// clients' opens. See [`citius_wire::Operation::AnnounceClose`].
    pub(crate) async fn announce_close(
        &self,
        client: ClientId,
        path: &NamespacePath,
        is_closing: bool,
    ) -> Result<Outcome, Failure> {
        // Recall the metadata leases on the path, and grant none until the file is recorded as closing. Otherwise a
        // client could keep opening the previous version from its own cache.
        let _recalled = if is_closing { Some(self.leader.recall_for_path(path).await) } else { None };
        let now_ms = self.leader.now_ms();
        if is_closing
            && let Some(user) = self.leader.state(|state| state.user_of(client.account()).cloned())
            && !self.closing.closers(path, now_ms).contains(&client)
        {
            let (size, usage) = self.closing.usage(now_ms);
            usage.share(SharedLimit::Closes, size, client.account()).check(&user, 1)?;
        }
        let until_ms = if is_closing { now_ms + CLOSE_NOTICE.as_millis() as u64 } else { now_ms };
        self.closing.set(path, client, until_ms, now_ms).map(|()| Outcome::Done)
    }

    /// Refuses an open if another client has closed the file but is still uploading its data. A client that is itself
    /// closing or writing the file is let through, because the other close may be waiting for it.
    pub(super) fn check_not_closing(&self, client: ClientId, path: &NamespacePath) -> Result<(), Failure> {
        let closers = self.closing.closers(path, self.leader.now_ms());
        let writer = || self.leader.state(|state| Some(state.write_of(state.resolve(path).ok()?.writer?)?.client));
        if closers.is_empty() || closers.contains(&client) || writer() == Some(client) {
            return Ok(());
        }
        Err(Failure::new(Status::Busy, format!("another host is writing {path} through a mapping, or closing it")))
    }
}
