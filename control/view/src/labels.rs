//! Reads the labels of objects, and keeps what they say about other objects: which versions have none, and where the next
//! request is likely to find one. The master applies each label to the attributes of its path.

use citius_understore::{Bucket, Error as StoreError, StorePath};
use citius_wire::{Failure, FileKey, Label, MountId, split};
use parking_lot::RwLock;

use crate::{BoundedLru, FoundFile, Source, View, failure_of_store};

const PLAIN_VERSIONS_MAX: usize = 1 << 16;
const DIRECTORIES_MAX: usize = 1 << 12;
const PATTERNS_MAX: usize = 1 << 12;
/// A listing is believed after this many plain objects in a row with the same pattern of name.
const PLAIN_SAMPLES_MIN: u32 = 4;
/// The same, once such an object has had a label, even one that says nothing.
const PLAIN_SAMPLES_BESIDE_LABELS_MIN: u32 = 256;

/// The results of earlier requests for labels.
#[derive(Default)]
pub struct Labels {
    /// The versions whose label says nothing, each with the second in which it was stored.
    plain: RwLock<BoundedLru<FileKey, u64, PLAIN_VERSIONS_MAX>>,
    /// The directories in which an object had a label that no index has.
    unindexed: RwLock<BoundedLru<(MountId, String), (), DIRECTORIES_MAX>>,
    /// The directories that a POSIX mount has listed for a program, each with the end of that listing's sync interval.
    shown: RwLock<BoundedLru<(MountId, String), u64, DIRECTORIES_MAX>>,
    samples: RwLock<BoundedLru<(MountId, String), Samples, PATTERNS_MAX>>,
}

/// The labels that were read of the objects with one pattern of name.
#[derive(Default)]
struct Samples {
    plain: u32,
    has_labels: bool,
}

impl Samples {
    fn add(&mut self, label: Option<&Label>) {
        self.plain = self.plain.saturating_add(1);
        if label.is_some_and(|label| !self.has_labels || !label.is_empty()) {
            *self = Self { plain: 0, has_labels: true };
        }
    }

    fn are_plain(&self) -> bool {
        self.plain >= if self.has_labels { PLAIN_SAMPLES_BESIDE_LABELS_MIN } else { PLAIN_SAMPLES_MIN }
    }
}

/// The extension of a file, or else its name without numbers. The files of a data set or a package have few patterns,
/// and a link to a directory or a program seldom has one of those.
fn name_pattern(store_path: &str) -> String {
    const HASH_BYTES_MIN: usize = 16;
    let name = split(store_path).1;
    match name.rfind('.').map(|dot| &name[dot..]) {
        Some(extension) if extension[1..].starts_with(char::is_alphabetic) => extension.to_owned(),
        _ => name.replace(|digit: char| digit.is_digit(if name.len() < HASH_BYTES_MIN { 10 } else { 16 }), ""),
    }
}

impl Labels {
    /// Whether the label of this version is known to say nothing.
    #[inline]
    pub fn is_plain(&self, file: &FoundFile) -> bool {
        self.plain.read().peek(&file.version) == Some(&(file.modified_ms / 1000))
    }

    /// The same, even if the content has been stored again since.
    pub fn was_plain(&self, version: FileKey) -> bool {
        self.plain.read().contains(&version)
    }

    /// Records that the label of this version says nothing.
    pub fn note_plain(&self, file: &FoundFile) {
        self.plain.write().put(file.version, file.modified_ms / 1000);
    }

    /// Whether an object in the same directory had a label that no index has.
    pub fn is_beside_label(&self, mount: MountId, store_path: &str) -> bool {
        self.unindexed.read().contains(&directory_of(mount, store_path))
    }

    /// Records that an object has a label that no index has.
    pub fn note_unindexed(&self, mount: MountId, store_path: &str) {
        self.unindexed.write().put(directory_of(mount, store_path), ());
    }

    /// Stops expecting labels in the directory of an object.
    pub fn forget_unindexed(&self, mount: MountId, store_path: &str) {
        self.unindexed.write().pop(&directory_of(mount, store_path));
    }

    /// Whether too few objects with such a name have been plain to believe a listing, and no program has seen one of
    /// that directory.
    pub fn doubts_listing(&self, mount: MountId, store_path: &str, now_ms: u64) -> bool {
        !self.samples.read().peek(&(mount, name_pattern(store_path))).is_some_and(Samples::are_plain)
            && self.shown.read().peek(&directory_of(mount, store_path)) <= Some(&now_ms)
    }

    /// Counts the label of an object among the samples for its pattern of name.
    pub fn note_sample(&self, mount: MountId, store_path: &str, label: Option<&Label>) {
        self.samples.write().get_or_insert_mut((mount, name_pattern(store_path)), Samples::default).add(label);
    }
}

fn directory_of(mount: MountId, store_path: &str) -> (MountId, String) {
    (mount, split(store_path).0.to_owned())
}

impl Source {
    /// The store, if it is open and is a bucket.
    pub fn bucket(&self) -> Option<&dyn Bucket> {
        self.open()?.bucket()
    }

    /// Whether an earlier answer of the bucket had the label of this version, so that reading it costs no request.
    pub fn has_seen_label(&self, store_path: &str, file: &FoundFile) -> bool {
        let has_seen =
            |bucket: &dyn Bucket| StorePath::parse(store_path).is_ok_and(|at| bucket.has_seen_label(&at, &file.token));
        self.bucket().is_some_and(has_seen)
    }
}

impl View {
    /// Notes that a program lists a directory through a POSIX mount. The kernel keeps the kinds and modes of that listing,
    /// so the lookups that follow need not wait for labels either. Otherwise an `async-through` rename over a listed file
    /// would depend on the store.
    pub fn note_shown(&self, source: &Source, directory: &str) {
        let until_ms = self.host.now_ms().saturating_add(source.interval.as_ms());
        self.labels.shown.write().put((source.id, directory.to_owned()), until_ms);
    }

    /// Reads the label of a version. Returns `None` if the store is no bucket, or if the version is gone.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn read_label(
        &self,
        source: &Source,
        store_path: &str,
        file: &FoundFile,
    ) -> Result<Option<Option<Label>>, Failure> {
        let Some(bucket) = source.bucket() else { return Ok(None) };
        let label = async { bucket.label(&StorePath::parse(store_path)?, &file.token).await };
        match label.await {
            Ok(label) => Ok(Some(label)),
            Err(StoreError::VersionChanged { .. } | StoreError::NotFound { .. } | StoreError::IsADirectory { .. }) => {
                self.changed(source.id, store_path, None);
                Ok(None)
            }
            Err(error) => Err(failure_of_store("looking at", &error, &source.namespace_path(store_path)?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_an_extension_or_a_name_without_numbers() {
        let names = ["a.b/7.jpg", "d/part-007", "d/3f786850e387550fdab8", "d/lib64", "d/python3.11", "d/cafe", "x."];
        assert_eq!(names.map(name_pattern), [".jpg", "part-", "", "lib", "python.", "cafe", "x."]);
    }

    #[test]
    fn objects_beside_labels_need_more_samples() {
        let count = |samples: &mut Samples, label: Option<&Label>| {
            (1..1000).find(|_| {
                samples.add(label);
                samples.are_plain()
            })
        };
        let label = |mode: &str| Label::read(&[("x-amz-meta-mode".to_owned(), mode.to_owned())]);
        let mut samples = Samples::default();
        assert_eq!(count(&mut samples, None), Some(4));
        assert_eq!(count(&mut samples, label("0100644").as_ref()), Some(257));
        assert_eq!(count(&mut samples, label("0100755").as_ref()), None);
    }
}
