//! Builds the metadata of a new object in a bucket: the metadata and tags that the writer gave, and a content type
//! guessed from the file name.

use std::num::NonZeroUsize;

use citius_understore::{CONTENT_TYPE_DEFAULT, DESCRIBES_COPY};
use citius_wire::{Failure, FileKey, ObjectOutcome, Outcome, Properties, Status};
use lru::LruCache;
use parking_lot::Mutex;

use super::Writes;

const CONTENT_TYPE: &str = "content-type";
/// The most object metadata that a client passes to a worker when it closes a file. The request must also have room for
/// the signed write permission and the file's attributes.
const PASSED_BYTES_MAX: usize = 4 << 10;
const ENDPOINT_WRITES_MAX: NonZeroUsize = NonZeroUsize::new(1 << 18).expect("it is not zero");

/// The recent writes of S3 endpoints. They get no guessed content type, because S3 clients specify all metadata
/// themselves. This set is not logged, so after a change of leader such a write may get a content type that nobody
/// asked for.
pub(super) struct EndpointWrites(pub(super) Mutex<LruCache<FileKey, ()>>);

impl Default for EndpointWrites {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(ENDPOINT_WRITES_MAX)))
    }
}

impl Writes {
    /// Tells a worker which metadata to give the object that it writes to a bucket. `Outcome::Done` means that a copied
    /// object keeps the metadata of its source.
    pub(crate) fn metadata_of_write(&self, id: FileKey, is_copy: bool) -> Result<Outcome, Failure> {
        let metadata = self.metadata(id, is_copy)?;
        Ok(metadata.map_or(Outcome::Done, |metadata| Outcome::Object(Box::new(ObjectOutcome::Properties(metadata)))))
    }

    /// Returns an object's metadata in advance, so that the writer can pass it to the worker with the close. Returns
    /// `None` if it is too long.
    pub(super) fn metadata_for_close(&self, file: FileKey) -> Option<Properties> {
        let bytes = |(name, value): &(String, String)| size_of::<(String, String)>() + name.len() + value.len();
        let metadata = self.metadata(file, false).ok()??;
        (metadata.iter().map(bytes).sum::<usize>() <= PASSED_BYTES_MAX).then_some(metadata)
    }

    /// Returns the metadata for a new object, or `None` for a copy that keeps the metadata of its source.
    fn metadata(&self, id: FileKey, is_copy: bool) -> Result<Option<Properties>, Failure> {
        let found = self.leader.provisional_create(id).map(|new| (id, new.path.clone(), Vec::new())).or_else(|| {
            self.leader.state(|state| {
                let file = state.file(state.backlog().attempt(id).map_or(id, |(file, _)| file))?;
                Some((file.key, state.destination_of(file).0, state.properties_of_write(file).to_vec()))
            })
        });
        let (file, path, mut metadata) = found.ok_or_else(|| {
            Failure::new(Status::Aborted, "the write was aborted, or its file was deleted or replaced: write it again")
        })?;
        if !self.endpoint_writes.0.lock().contains(&file) {
            if is_copy && metadata.is_empty() {
                return Ok(None);
            }
            let by_name = mime_guess::from_path(path.as_str()).first_raw().filter(|name| *name != CONTENT_TYPE_DEFAULT);
            let has_type = metadata.iter().any(|(name, _)| name == CONTENT_TYPE);
            metadata.extend(by_name.filter(|_| !has_type).map(|name| (CONTENT_TYPE.to_owned(), name.to_owned())));
        } else if is_copy {
            metadata.push((DESCRIBES_COPY.to_owned(), String::new()));
        }
        Ok(Some(metadata))
    }
}
