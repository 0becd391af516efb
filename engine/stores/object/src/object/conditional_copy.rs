//! Copies with a condition on their target, as renames make them.
//!
//! Many stores check the condition of a write, but accept and ignore that of a copy. A look at the target before the
//! copy would leave a gap in which another program's file is lost. On such a store the copy is therefore a write.
//!
//! | the store checks | the copy is | requests |
//! |---|---|---|
//! | copies | a copy | one |
//! | PUTs, and the object is small | a GET and a PUT | seven, in four round trips |
//! | completions, and the object is large | an upload, whose parts the store copies if it can | nine, and the parts |
//! | none of these | a copy, right behind a look at the target | two |

use std::{
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use futures::future::try_join;
use tokio::sync::Semaphore;

use super::{Inner, NewObject, Object, replaced_copy, retry_while_unavailable, write::UploadTarget};
use citius_understore::{Condition, ConditionCheck, ConditionalRequest, ConditionalWrite, Error, FileId, Result};

/// Content that all copies of a mount hold in memory at once.
const BUFFERED_BYTES_MAX: usize = 256 << 20;
/// The share of one copy, which sends a few parts at a time.
const COPY_BYTES_MAX: u64 = 64 << 20;

/// Limits the memory of copies whose content passes through this process.
pub(super) struct CopyMemory(Semaphore);

impl Default for CopyMemory {
    fn default() -> Self {
        Self(Semaphore::new(BUFFERED_BYTES_MAX))
    }
}

/// The request that creates the target of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyMethod {
    Copy,
    Put,
    Upload,
}

impl Inner {
    pub(super) async fn probe(&self, request: ConditionalRequest) -> Result<ConditionCheck> {
        self.protocol.probe(request, &self.prefix_key()).await
    }

    /// The cheapest method whose condition the store checks.
    pub(super) async fn copy_method(&self, object: &Object, condition: &Condition) -> Result<CopyMethod> {
        use ConditionalRequest::*;

        let rules = self.protocol.rules();
        let (writes, [copy, put, completion]) = match condition {
            Condition::Any => return Ok(CopyMethod::Copy),
            Condition::MustNotExist => (rules.create, [CreatingCopy, CreatingPut, CreatingCompletion]),
            Condition::Replaces(_) => (rules.replace, [ReplacingCopy, ReplacingPut, ReplacingCompletion]),
        };
        if !self.protocol.needs_probes()
            || writes != ConditionalWrite::Atomic
            || self.probe(copy).await? == ConditionCheck::Checked
        {
            return Ok(CopyMethod::Copy);
        }
        let (request, method) = match object.len <= rules.small_bytes_max {
            true => (put, CopyMethod::Put),
            false => (completion, CopyMethod::Upload),
        };
        Ok(if self.probe(request).await? == ConditionCheck::Ignored { CopyMethod::Copy } else { method })
    }

    /// Like [`Protocol::copy`](super::Protocol::copy), but the condition holds if the store can check it in any way.
    pub(super) async fn copy_if(&self, from: &str, object: &Object, to: &str, condition: &Condition) -> Result<Object> {
        let method = self.copy_method(object, condition).await?;
        if method == CopyMethod::Copy {
            return self.protocol.copy(from, object, to, condition).await;
        }
        let (source, properties) =
            try_join(self.protocol.head(from), self.protocol.properties(from, &object.version)).await?;
        let new = Arc::new(NewObject { file_id: source.file_id.unwrap_or_else(random_file_id), properties });
        let is_buffered = method == CopyMethod::Put || !self.protocol.rules().copies_parts;
        let buffered_bytes = if is_buffered { object.len.min(COPY_BYTES_MAX) } else { 0 };
        let _memory = self.copy_memory.0.acquire_many(buffered_bytes as u32).await.expect("nothing closes it");
        let written = match method {
            CopyMethod::Upload => self.upload_copy(from, object, to, &new, condition).await,
            _ => self.put_copy(from, object, to, &new, condition).await,
        };
        match (written, self.protocol.head(to).await) {
            (Ok(version), Ok(target)) if target.object.version == version => Ok(target.object),
            (Ok(_), Ok(_) | Err(Error::NotFound { .. })) => Err(replaced_copy(to)),
            // An earlier attempt, whose answer was lost, may have written the target. The caller compares the content.
            (Err(Error::AlreadyExists { .. } | Error::StagedLost { .. }), Ok(target))
                if target.file_id == Some(new.file_id) =>
            {
                Err(Error::Conflict { path: to.to_owned(), reason: "the target exists now".into() })
            }
            (Err(error), _) | (Ok(_), Err(error)) => Err(error),
        }
    }

    async fn put_copy(
        &self,
        from: &str,
        object: &Object,
        to: &str,
        new: &NewObject,
        condition: &Condition,
    ) -> Result<String> {
        let mut content = Vec::new();
        if object.len > 0 {
            content.push(self.read_piece(from, object, &(0..object.len)).await?.into());
        }
        self.traffic.pace_write(object.len).await;
        let version = self.protocol.put(to, content, new, condition).await?;
        self.traffic.count_written(object.len);
        Ok(version)
    }

    async fn upload_copy(
        &self,
        from: &str,
        object: &Object,
        to: &str,
        new: &Arc<NewObject>,
        condition: &Condition,
    ) -> Result<String> {
        let upload_id = retry_while_unavailable(|| self.protocol.begin_upload(to, new)).await?;
        let upload = UploadTarget { key: to.to_owned(), upload_id, new: Arc::clone(new) };
        let completed = async {
            let parts = self.copy_into_upload(&upload, from, object).await?;
            self.protocol.complete_upload(to, &upload.upload_id, &parts, new, condition).await
        };
        let completed = completed.await;
        if completed.is_err() {
            // If this fails too, garbage collection finds the upload.
            let _ = self.protocol.abort_upload(to, &upload.upload_id).await;
        }
        completed
    }
}

/// An id for an object that no write of Citius has made.
pub(crate) fn random_file_id() -> FileId {
    let random = || u128::from(RandomState::new().hash_one("file id"));
    FileId((random() << 64 | random()).to_be_bytes())
}
