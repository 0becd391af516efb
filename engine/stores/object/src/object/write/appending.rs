//! Lets the store add a few bytes to an object in place, if a write is all of that object and then those bytes.
//!
//! The object keeps the id of the write that created it. So only the store's answer shows that an append has happened,
//! and only an unchanged version shows that it has not. The content is never compared, because another writer may have
//! added the same bytes.

use bytes::Bytes;

use super::{
    StagedObject,
    copied_ranges::{CopiedRange, Source},
    publish_timeout, retry_while_unavailable, wait_until_expired,
};
use crate::object::{Inner, properties::Properties, token_of, version_text};
use citius_understore::{Condition, Error, Result, Settled, StagedRecord, VersionToken};

/// The content of a write that may still become an append. Nothing of it has been sent.
pub(super) struct Append {
    /// The start of the object that the write replaces.
    base: CopiedRange,
    added: Vec<Bytes>,
    /// The headers of the request, once the write is sealed.
    headers: Properties,
}

impl Append {
    pub(super) fn version(&self) -> &str {
        &self.base.source.object.version
    }

    pub(super) fn added_bytes(&self) -> u64 {
        self.added.iter().map(|bytes| bytes.len() as u64).sum()
    }

    fn has_whole_base(&self) -> bool {
        self.base.range.end == self.base.source.object.len
    }
}

impl StagedObject {
    /// Holds a range back if it continues the start of the write's own object, and returns it otherwise.
    pub(super) fn hold_range(&mut self, next: CopiedRange) -> Option<CopiedRange> {
        let (start, count) = (next.range.start, next.range.end - next.range.start);
        if next.source.key != self.key || start != self.len || self.sealed.is_some() {
            return Some(next);
        }
        match &mut self.append {
            Some(append) if append.added.is_empty() && append.version() == next.source.object.version => {
                append.base.range.end = next.range.end;
            }
            None if start == 0 && count > 0 && self.inner.protocol.appends() => {
                self.append = Some(Append { base: next, added: Vec::new(), headers: Properties::default() });
            }
            _ => return Some(next),
        }
        self.len += count;
        None
    }

    /// Holds bytes back if one request can still append them, and returns them otherwise.
    pub(super) fn hold_bytes(&mut self, bytes: Bytes) -> Option<Bytes> {
        let (count, bytes_max) = (bytes.len() as u64, self.inner.protocol.rules().small_bytes_max);
        match &mut self.append {
            Some(append)
                if self.sealed.is_none() && append.has_whole_base() && append.added_bytes() + count <= bytes_max =>
            {
                append.added.push(bytes);
                self.len += count;
                None
            }
            _ => Some(bytes),
        }
    }

    /// Turns what was held back into the parts of an ordinary write.
    pub(super) async fn give_up_append(&mut self) -> Result<()> {
        let Some(Append { base, added, .. }) = self.append.take() else { return Ok(()) };
        self.add_range(base).await?;
        for bytes in added {
            self.read_short_range().await?;
            self.buffer(bytes.into()).await?;
        }
        Ok(())
    }

    /// Decides whether the write is an append, and gives that up otherwise.
    pub(super) async fn prepare_append(&mut self) -> Result<bool> {
        self.inner.capabilities().check_len(&self.path, self.len)?;
        if let Some(append) = self.append.as_mut().filter(|append| append.added_bytes() > 0) {
            let (protocol, Source { key, object }) = (&self.inner.protocol, &*append.base.source);
            let prepare = || protocol.prepare_append(key, object, &append.added, &self.new.properties);
            if let Some(headers) = retry_while_unavailable(prepare).await? {
                append.headers = headers;
                self.inner.traffic.pace_write(append.added_bytes()).await;
                return Ok(true);
            }
        }
        self.give_up_append().await.map(|()| false)
    }

    pub(super) async fn publish_append(
        &self,
        record: &StagedRecord,
        publish_by_ms: u64,
        condition: &Condition,
    ) -> Result<VersionToken> {
        let append = self.append.as_ref().expect("the write was sealed as an append");
        let (inner, path) = (&self.inner, self.path.to_string());
        match condition {
            Condition::MustNotExist => return Err(Error::AlreadyExists { path }),
            Condition::Replaces(token) if version_text(token) != Some(append.version()) => {
                return Err(Error::Conflict { path, reason: "it has another version now".into() });
            }
            _ => {}
        }
        let Source { key, object } = &*append.base.source;
        let request = async {
            let version = inner.protocol.append(key, object, append.added.clone(), &append.headers).await?;
            inner.traffic.count_written(append.added_bytes());
            token_of(&path, &version)
        };
        inner.publish_before(record, publish_by_ms, publish_timeout(append.added_bytes()), request).await
    }
}

impl Inner {
    pub(super) async fn settle_append(
        &self,
        record: &StagedRecord,
        version: &str,
        publish_by_ms: u64,
    ) -> Result<Settled> {
        let is_unchanged = async || match self.head(&record.path).await {
            Ok(head) => Ok(head.object.version == version),
            Err(Error::NotFound { .. } | Error::IsADirectory { .. }) => Ok(false),
            Err(other) => Err(other),
        };
        // A request that is still on its way fails once the version has changed.
        if !is_unchanged().await? {
            return Ok(Settled::Unknowable);
        }
        let timeout = publish_timeout(self.protocol.rules().small_bytes_max);
        wait_until_expired(publish_by_ms, timeout, self.traffic.settings().request_timeout).await;
        Ok(if is_unchanged().await? { Settled::Absent } else { Settled::Unknowable })
    }
}
