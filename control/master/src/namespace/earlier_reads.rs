//! Keeps a program from replacing a file with what it has made of outdated content.

use citius_wire::{EarlierRead, Failure, NamespacePath, Outcome, Status};

use super::Resolver;
use super::resolve::PathEntry;
use crate::view::AgeLimit;

impl Resolver {
    /// Answers [`CheckRead`](citius_wire::Operation::CheckRead). A version that was written through Citius, or after the
    /// read, is no conflict: the program would have replaced it without Citius too. `VersionChanged` says that the file had been
    /// deleted. No store keeps the time of that, so the middle of the time in which it can have happened counts.
    ///
    /// Budget: one request, unless the store has been asked about the file since the read. The check of a missing name shares
    /// its request with the create that follows.
    pub(crate) async fn check_read(&self, read: &EarlierRead, now_ms: u64) -> Result<Outcome, Failure> {
        let path = NamespacePath::parse(&read.path)?;
        let mounted = self.leader.find_mount(&path)?;
        let age_limit = if read.asks_store { AgeLimit::Recent } else { AgeLimit::OfMount };
        if read.version.is_none() && (!mounted.is_remote() || self.assume_no_file(&path, age_limit).await.is_some()) {
            return Ok(Outcome::Done);
        }
        let cached = || self.view.cache.last_with_time(mounted.id, mounted.relative(&path));
        let known =
            cached().map(|(found, at_ms)| (found.file().map(|file| file.version), now_ms.saturating_sub(at_ms)));
        let is_known = !read.asks_store || known.is_some_and(|(_, age_ms)| age_ms < least_age_ms(read.age_ms));
        let is_late = |(version, age_ms)| read.version.is_some() && version == read.version && age_ms / 2 > read.age_ms;
        // The file's time is the store's, whose clock may be ahead of the client's.
        let store_ms = mounted.traffic().and_then(|traffic| traffic.server_now_ms()).unwrap_or(0);
        let opened_ms = read.opened_ms.max(store_ms.saturating_sub(read.age_ms));
        let resolved =
            if is_known { self.resolve_for(None, &path, now_ms).await? } else { self.resolve_uncached(&path).await? };
        match &resolved.entry {
            PathEntry::StoredFile(file)
                if Some(file.version) != read.version
                    && file.modified_ms <= opened_ms
                    && !self.view.cache.is_own(resolved.mounted.id, resolved.store_path(&path)) =>
            {
                Err(Failure::new(Status::Conflict, "the file had changed before the read"))
            }
            PathEntry::Missing if known.is_some_and(is_late) && cached().is_none_or(|it| it.0.file().is_none()) => {
                Err(Failure::new(Status::VersionChanged, "the file had been deleted before the read"))
            }
            _ => Ok(Outcome::Done),
        }
    }
}

/// The time that has certainly passed on this clock, which may be slower than the client's and also rounds to milliseconds.
/// With a greater age, a read would be checked against the same cached answer that has served it.
fn least_age_ms(client_ms: u64) -> u64 {
    (client_ms - client_ms / 4).saturating_sub(2)
}
