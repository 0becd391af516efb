//! Tracks files that a program may have closed on a POSIX mount, but whose content is still being uploaded.
//!
//! The kernel reports the last close of a memory-mapped file asynchronously. So a program may exit before the mount has
//! uploaded its data, and another client could read the old content. To prevent that, the mount *announces* the close
//! to the master, and other clients' opens wait for the upload. Announcements are not stored in the Raft log: they last
//! for seconds, and the mount renews them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use citius_wire::{Claim, ClientId, Failure, NamespacePath, Outcome, SharedLimit, Status, Usage};
use tokio::time::Instant;

use crate::leader::Leader;

/// Limit for the files that POSIX mounts have announced as closed but still uploading. Further announcements are
/// refused.
const CLOSING_FILES_MAX: u64 = 16 << 10;

impl Leader {
    /// Returns the clients that have announced that they are closing `path`, and whose announcements have not expired.
    pub(crate) fn closers(&self, path: &NamespacePath) -> Vec<ClientId> {
        if !self.claims.may_have_closes.load(Ordering::Acquire) {
            return Vec::new();
        }
        let table = self.claims.table.lock();
        let closes = table.closes(path.as_str(), Instant::now());
        closes.take_while(|(closed, _)| *closed == path.as_str()).map(|(_, client)| client).collect()
    }

    /// Returns the limit for files that POSIX mounts have announced as closed but still uploading
    /// ([`SharedLimit::Closes`]), and how many each user has.
    pub(crate) fn usage_of_closes(&self) -> (u64, Usage) {
        let table = self.claims.table.lock();
        (CLOSING_FILES_MAX, table.closes("", Instant::now()).map(|(_, client)| (client.account(), 1)).collect())
    }

    /// Records or withdraws a POSIX mount's announcement that a file is closed but still uploading, which delays other
    /// clients' opens. See [`citius_wire::Operation::AnnounceClose`].
    pub(crate) async fn announce_close(
        &self,
        client: ClientId,
        path: &NamespacePath,
        is_closing: bool,
    ) -> Result<Outcome, Failure> {
        let owned = (Claim::Close(path.to_string()), client);
        if !is_closing {
            self.claims.table.lock().remove(&owned);
            return Ok(Outcome::Done);
        }
        // Recall the metadata leases on the path, and grant none until the file is recorded as closing. Otherwise a
        // client could keep opening the previous version from its own cache.
        let _recalled = self.recall_for_path(path).await;
        if !self.closers(path).contains(&client) {
            let (size, usage) = self.usage_of_closes();
            if let Some(user) = self.state(|state| state.users().of_account(client.account()).cloned()) {
                usage.share(SharedLimit::Closes, size, client.account()).check(&user, 1)?;
            }
            if usage.total() >= size {
                return Err(Failure::new(Status::NoSpace, format!("{size} files are being closed")));
            }
        }
        let mut table = self.claims.table.lock();
        table.renew(&owned, Duration::MAX, Instant::now());
        self.claims.may_have_closes.store(true, Ordering::Release);
        Ok(Outcome::Done)
    }

    /// Refuses an open if another client has closed the file but is still uploading its data. A client that is itself
    /// closing or writing the file is let through, because the other close may be waiting for it.
    pub(crate) fn check_not_closing(&self, client: ClientId, path: &NamespacePath) -> Result<(), Failure> {
        let closers = self.closers(path);
        let writer =
            || self.state(|state| Some(state.tree().write_of(state.tree().resolve(path).ok()?.writer?)?.client));
        if closers.is_empty() || closers.contains(&client) || writer() == Some(client) {
            return Ok(());
        }
        Err(Failure::new(Status::Busy, format!("another host is writing {path} through a mapping, or closing it")))
    }
}
