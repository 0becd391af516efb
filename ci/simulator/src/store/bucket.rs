//! The simulated object store's server. It executes each request atomically, as Amazon S3 does.

use std::collections::BTreeMap;

use bytes::Bytes;
use citius_object_stores::object::{Key, Keys, ListQuery, ListStart, Object, Properties, Upload, version_text};
use citius_understore::{Condition, Error, FileId, Result};

use crate::Bug;
use crate::cluster::cluster;
use crate::executor::{now_us, true_wall_ms};

/// How long a new object stays invisible under the injected bug [`Bug::TwoWinners`], so that a second exclusive create
/// can succeed.
const HIDDEN_US: u64 = 1_000_000;

/// Objects by key, and uploads by id.
#[derive(Default)]
pub(crate) struct Bucket {
    pub(crate) objects: BTreeMap<String, Stored>,
    uploads: BTreeMap<String, PendingUpload>,
    ids_used: u64,
}

/// A version of an object.
#[derive(Clone)]
pub(crate) struct Stored {
    pub(crate) content: Bytes,
    pub(super) object: Object,
    pub(super) file_id: Option<FileId>,
    pub(super) properties: Properties,
    written_us: u64,
}

struct PendingUpload {
    key: String,
    properties: Properties,
    parts: BTreeMap<u32, Bytes>,
}

impl Bucket {
    /// Returns the object at `key`. If `version` is given, fails unless the object has that version.
    pub(super) fn get(&self, key: &str, version: Option<&str>) -> Result<Stored> {
        let is_hidden =
            |stored: &Stored| cluster().has_bug(Bug::TwoWinners) && now_us() < stored.written_us + HIDDEN_US;
        match self.objects.get(key).filter(|stored| !is_hidden(stored)) {
            Some(stored) if version.is_none_or(|version| version == stored.object.version) => Ok(stored.clone()),
            Some(_) => Err(Error::VersionChanged { path: key.to_owned() }),
            None => Err(Error::NotFound { path: key.to_owned() }),
        }
    }

    pub(super) fn put(
        &mut self,
        key: &str,
        content: Bytes,
        (file_id, properties): (Option<FileId>, Properties),
        condition: &Condition,
    ) -> Result<Object> {
        match condition {
            Condition::MustNotExist if self.get(key, None).is_ok() => {
                return Err(Error::AlreadyExists { path: key.to_owned() });
            }
            Condition::Replaces(token) if self.get(key, version_text(token)).is_err() => return Err(conflict(key)),
            _ => {}
        }
        let object = Object {
            len: content.len() as u64,
            version: self.next_id(),
            mtime_ms: true_wall_ms() as i64,
            properties: None,
        };
        self.objects.insert(
            key.to_owned(),
            Stored { content, object: object.clone(), file_id, properties, written_us: now_us() },
        );
        Ok(object)
    }

    /// Copies an object. If the target does not meet `condition`, this always fails with a plain conflict error. So the
    /// caller cannot tell whether another writer or an earlier attempt of the same copy created the target.
    pub(super) fn copy(&mut self, from: &str, version: &str, to: &str, condition: &Condition) -> Result<Object> {
        let source = self.get(from, Some(version))?;
        self.put(to, source.content, (source.file_id, source.properties), condition).map_err(|_| conflict(to))
    }

    /// Copies an object with its metadata, if it exists, as another program.
    pub(crate) fn copy_directly(&mut self, from: &str, to: &str) {
        if let Ok(source) = self.get(from, None) {
            self.copy(from, &source.object.version, to, &Condition::Any).expect("the request has no condition");
        }
    }

    pub(crate) fn put_as_s3fs(&mut self, key: &str, content: Bytes, mode: u32) {
        let mut properties = Properties::default();
        properties.push("x-amz-meta-mode", mode.to_string());
        self.put(key, content, (None, properties), &Condition::Any).expect("the request has no condition");
    }

    pub(super) fn delete(&mut self, key: &str, version: Option<&str>) -> Result<()> {
        if let Err(Error::VersionChanged { .. }) = self.get(key, version) {
            return Err(conflict(key));
        }
        self.objects.remove(key);
        Ok(())
    }

    pub(super) fn keys(&self, query: &ListQuery<'_>) -> Keys {
        let after = match query.from {
            ListStart::First => "",
            ListStart::After(key) | ListStart::Token(key) => key,
        };
        let entries = self.objects.iter().filter_map(|(key, stored)| {
            Some(match key.strip_prefix(query.prefix)?.find('/').filter(|_| query.is_delimited) {
                Some(slash) => (&key[..=query.prefix.len() + slash], None),
                None => (key.as_str(), Some(stored.object.clone())),
            })
        });
        let entries: BTreeMap<_, _> = entries.filter(|(name, _)| *name > after).collect();
        let last = entries.keys().nth(query.count_max - 1).filter(|_| entries.len() > query.count_max);
        let next = last.map(|name| (*name).to_owned());
        let keys = entries.into_iter().map(|(name, object)| Key { name: Ok(name.to_owned()), object });
        Keys { keys: keys.take(query.count_max).collect(), next }
    }

    pub(super) fn begin_upload(&mut self, key: &str, properties: Properties) -> String {
        let id = self.next_id();
        self.uploads.insert(id.clone(), PendingUpload { key: key.to_owned(), properties, parts: BTreeMap::new() });
        id
    }

    pub(super) fn put_part(&mut self, key: &str, id: &str, number: u32, content: Bytes) -> Result<()> {
        self.uploads.get_mut(id).ok_or_else(|| Error::NotFound { path: key.to_owned() })?.parts.insert(number, content);
        Ok(())
    }

    pub(super) fn complete_upload(
        &mut self,
        key: &str,
        id: &str,
        file_id: FileId,
        condition: &Condition,
    ) -> Result<Object> {
        let upload = self.uploads.get(id).ok_or_else(|| Error::StagedLost {
            path: key.to_owned(),
            file_id: file_id.to_string(),
            reason: "the upload was aborted or completed".into(),
        })?;
        let content = Vec::from_iter(upload.parts.values().cloned()).concat();
        let object = self.put(key, content.into(), (Some(file_id), upload.properties.clone()), condition)?;
        self.uploads.remove(id);
        Ok(object)
    }

    pub(super) fn abort_upload(&mut self, id: &str) {
        if !cluster().has_bug(Bug::LateUpload) {
            self.uploads.remove(id);
        }
    }

    pub(super) fn uploads(&self, prefix: &str) -> Vec<Upload> {
        let uploads = self.uploads.iter().filter(|(_, upload)| upload.key.starts_with(prefix));
        uploads
            .map(|(id, upload)| Upload { key: Some(upload.key.clone()), id: id.clone(), file_id: None, begun_ms: 0 })
            .collect()
    }

    fn next_id(&mut self) -> String {
        self.ids_used += 1;
        self.ids_used.to_string()
    }
}

fn conflict(key: &str) -> Error {
    Error::Conflict { path: key.to_owned(), reason: "it has another version".into() }
}
