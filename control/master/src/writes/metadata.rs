//! Builds the metadata of a new object in a bucket: the metadata and tags that the writer gave, a content type
//! guessed from the file name, and the label with the file's kind, rights and time.

use citius_understore::{DESCRIBES_COPY, content_type_of};
use citius_wire::{
    AttributeChange, Failure, FileKey, LABEL_PROPERTY, Label, ObjectOutcome, Outcome, Properties, Status,
};
use parking_lot::Mutex;

use super::Writes;
use crate::state::Outgoing;
use crate::view::BoundedLru;

const CONTENT_TYPE: &str = "content-type";
/// The most object metadata that a client passes to a worker when it closes a file. The request must also have room for
/// the signed write permission and the file's attributes.
const PASSED_BYTES_MAX: usize = 4 << 10;
const ENDPOINT_WRITES_MAX: usize = 1 << 18;

/// The recent writes of S3 endpoints. They get no guessed content type, because S3 clients specify all metadata
/// themselves. This set is not logged, so after a change of leader such a write may get a content type that nobody
/// asked for.
pub(super) type EndpointWrites = Mutex<BoundedLru<FileKey, (), ENDPOINT_WRITES_MAX>>;

impl Writes {
    /// Tells a worker which metadata to give the object that it writes to a bucket, including its label. A copy that
    /// keeps the metadata of its source gets only its label, as `Outcome::AttributesToSet`.
    pub(crate) fn metadata_of_write(&self, id: FileKey, is_copy: bool) -> Result<Outcome, Failure> {
        Ok(match self.metadata(id, is_copy)? {
            (None, label) => Outcome::AttributesToSet(Box::new(label)),
            (Some(metadata), _) => Outcome::Object(Box::new(ObjectOutcome::Properties(metadata))),
        })
    }

    /// Returns an object's metadata in advance, so that the writer can pass it to the worker with the close. Returns
    /// `None` if it is too long.
    pub(super) fn metadata_for_close(&self, file: FileKey) -> Option<Properties> {
        let bytes = |(name, value): &(String, String)| size_of::<(String, String)>() + name.len() + value.len();
        let metadata = self.metadata(file, false).ok()?.0?;
        (metadata.iter().map(bytes).sum::<usize>() <= PASSED_BYTES_MAX).then_some(metadata)
    }

    /// Returns the metadata for a new object, or `None` for a copy that keeps the metadata of its source, and its label.
    fn metadata(&self, id: FileKey, is_copy: bool) -> Result<(Option<Properties>, AttributeChange), Failure> {
        let found = self.leader.with_outgoing(id, |state, outgoing| {
            let (file, destination, metadata) = match outgoing {
                Outgoing::Logged(file) => {
                    (file.key, state.in_flight().destination_of(file).0, state.metadata().properties_of_write(file))
                }
                Outgoing::Provisional(_, path) => (id, path.clone(), &[][..]),
            };
            (file, destination, metadata.to_vec(), state.metadata().label_to_publish(outgoing, None))
        });
        let (file, path, mut metadata, label) = found.ok_or_else(|| {
            Failure::new(Status::Aborted, "the write was aborted, or its file was deleted or replaced: write it again")
        })?;
        if !self.endpoint_writes.lock().contains(&file) {
            if is_copy && metadata.is_empty() {
                return Ok((None, label));
            }
            let by_name = content_type_of(path.as_str());
            let has_type = metadata.iter().any(|(name, _)| name == CONTENT_TYPE);
            metadata.extend(by_name.filter(|_| !has_type).map(|name| (CONTENT_TYPE.to_owned(), name.to_owned())));
        } else if is_copy {
            metadata.push((DESCRIBES_COPY.to_owned(), String::new()));
        }
        metadata.retain(|(name, _)| name != LABEL_PROPERTY);
        metadata.extend(Label::own_property(&label));
        Ok((Some(metadata), label))
    }
}
