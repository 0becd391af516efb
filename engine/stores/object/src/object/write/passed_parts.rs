//! An upload whose parts are sent by any process, and that a write then takes over.
//!
//! Such an upload may have begun long before its write had the path. Amazon S3 orders the versions of a key by the time at
//! which their uploads began, so it can accept the completion, and yet keep what was put or deleted in between. A HEAD
//! request after the completion detects that.

use std::sync::Arc;

use super::{AlreadyPublished, Refused, StagedObject, upload_body};
use crate::object::properties::NewObject;
use crate::object::protocol::{Rules, UploadFencing};
use citius_understore::{Condition, Error, Part, Piece, Result, StagedBody, StagedRecord, ordered_parts};

/// Whether the rules of a store allow an object of such parts. An upload that cannot be aborted must not outlive a write.
pub(in crate::object) fn can_join(rules: &Rules, lengths: &[u64]) -> bool {
    let Some((last, others)) = lengths.split_last() else { return false };
    rules.upload_fencing == UploadFencing::Abort
        && rules.is_consistent
        && lengths.iter().all(|length| *length <= rules.part_bytes_max)
        && (!rules.has_equal_parts || others.iter().all(|length| *length == lengths[0] && length >= last))
}

impl StagedObject {
    /// See [`citius_understore::Staged::put_part`].
    pub(super) async fn pass_part(&self, upload: &StagedRecord, number: u32, content: Vec<Piece>) -> Result<String> {
        let target = self.upload_target(self.id_of(upload)?);
        self.inner.send_part(&target, number, content).await.map(|part| part.tag)
    }

    /// See [`citius_understore::Staged::take_parts`].
    pub(super) fn take_over(&mut self, upload: &StagedRecord, parts: Vec<Part>) -> Result<()> {
        assert!(self.len == 0 && self.upload_id.is_none(), "the parts must be the whole content of a write");
        let (upload_id, parts) = (self.id_of(upload)?, ordered_parts(&self.path, parts)?);
        self.new = Arc::new(NewObject { file_id: upload.file_id, properties: self.new.properties.clone() });
        self.len = parts.iter().map(|part| part.len).sum();
        self.sealed = Some(self.record(upload_body(&upload_id, parts, None)));
        (self.upload_id, self.is_taken_over) = (Some(upload_id), true);
        Ok(())
    }

    /// Fails if the key is as it was before a completion that the store has accepted, or if that cannot be found out.
    pub(super) async fn check_replaced(&self, condition: &Condition) -> Result<()> {
        match self.inner.check_condition(&self.path, self.new.file_id, condition).await {
            Ok(()) if *condition != Condition::Any => Err(Error::StagedLost {
                path: self.path.to_string(),
                file_id: self.new.file_id.to_string(),
                reason: "the store prefers a change that was made after the upload had begun".into(),
            }),
            // The last two say that another program has replaced the new object already.
            Ok(()) | Err(AlreadyPublished(_) | Refused(Error::AlreadyExists { .. } | Error::Conflict { .. })) => Ok(()),
            Err(Refused(error)) => Err(Error::store(self.path.as_str(), error)),
        }
    }

    fn id_of(&self, upload: &StagedRecord) -> Result<String> {
        match &upload.body {
            StagedBody::Upload { upload_id, .. } if upload.path == self.path => Ok(upload_id.clone()),
            _ => Err(Error::BadRecord { reason: "it does not describe an upload for this path" }),
        }
    }
}
