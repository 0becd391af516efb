//! Keeps a program from replacing a file with what it has made of outdated content.

use citius_wire::{EarlierRead, Failure, FileKey, NamespacePath, Outcome, Status};

use super::Resolver;
use super::resolve::PathEntry;
use crate::view::AgeLimit;

impl Resolver {
    /// Answers [`CheckRead`](citius_wire::Operation::CheckRead). A version that was written through Citius, or after the
    /// read, is no conflict: the program would have replaced it without Citius too.
    ///
    /// Budget: one request, unless the store has been asked about the file since the read. A version of zeros stands for
    /// a missing name, whose check shares its request with the create that follows.
    pub(crate) async fn check_read(&self, read: &EarlierRead, now_ms: u64) -> Result<Outcome, Failure> {
        let path = NamespacePath::parse(&read.path)?;
        let mounted = self.leader.find_mount(&path)?;
        let was_missing = read.version == FileKey([0; 16]);
        let age_limit = if read.age_ms.is_some() { AgeLimit::Recent } else { AgeLimit::OfMount };
        if was_missing && (!mounted.is_remote() || self.assume_no_file(&path, age_limit).await.is_some()) {
            return Ok(Outcome::Done);
        }
        let known = self.view.cache.last_with_time(mounted.id, mounted.relative(&path));
        let is_known =
            read.age_ms.is_none_or(|age_ms| known.is_some_and(|(_, at_ms)| at_ms.saturating_add(age_ms) > now_ms));
        let resolved = if is_known { self.resolve(&path, now_ms).await? } else { self.resolve_uncached(&path).await? };
        match &resolved.entry {
            PathEntry::StoredFile(file)
                if file.version != read.version
                    && file.modified_ms <= read.opened_ms
                    && !self.view.cache.is_own(resolved.mounted.id, resolved.store_path(&path)) =>
            {
                let seen = if was_missing { "reported missing" } else { "read from the cache" };
                let message = format!(
                    "{path} was {seen} after another program had changed it in the under-store: read it again before you \
                     replace or remove it"
                );
                Err(Failure::new(Status::Conflict, message))
            }
            _ => Ok(Outcome::Done),
        }
    }
}
