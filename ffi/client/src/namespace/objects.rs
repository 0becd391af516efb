//! The calls that object protocols such as S3 need in addition to file calls. [`ObjectOperation`] describes each.

use crate::AsyncFile;
use crate::client::AsyncClient;
use crate::error::Error;
use citius_wire::{
    AccessKey, Expected, ObjectChange, ObjectOperation, ObjectOutcome, Operation, Outcome, Part, Properties,
    TAGS_PROPERTY, TagLookup, Upload, UploadName,
};
use std::sync::Arc;

impl AsyncFile {
    /// Whether this version of the file is stored as an object in a bucket, where it has metadata of its own.
    pub fn is_in_bucket(&self) -> bool {
        self.0.pinned().is_in_bucket
    }

    /// Returns the file's [properties](AsyncFile::properties), merged with the object's metadata in the bucket, such as
    /// the content type. This costs a request to the bucket, unless the master has just looked at the object.
    ///
    /// # Errors
    /// `VersionChanged` if the file has been replaced, or another status that the master returns.
    pub async fn metadata(&self, tags: TagLookup) -> Result<Properties, Error> {
        if !self.is_in_bucket() {
            return Ok(self.properties().to_vec());
        }
        let client = AsyncClient(Arc::clone(&self.0.client));
        let query = ObjectOperation::StoredMetadata(self.path().to_string(), self.info().version, tags);
        let Some(ObjectOutcome::Properties(mut metadata)) = client.on_objects(query).await? else {
            return Err(client.unexpected_outcome());
        };
        // If both the master and the bucket have a property, prefer the master's value, because the bucket cannot store
        // every value exactly. For tags, prefer the bucket's value, because other programs can change tags without
        // creating a new version.
        for (name, value) in self.properties() {
            match metadata.iter_mut().find(|(stored, _)| stored == name) {
                Some(_) if name == TAGS_PROPERTY => {}
                Some((_, stored)) => stored.clone_from(value),
                None => metadata.push((name.clone(), value.clone())),
            }
        }
        Ok(metadata)
    }
}

impl AsyncClient {
    /// Changes state that the masters keep for object protocols: file properties, multipart uploads or S3 access keys.
    ///
    /// # Errors
    /// As each [`ObjectChange`] says, or another status that the master returns.
    pub async fn change_objects(&self, change: ObjectChange) -> Result<(), Error> {
        self.on_objects(ObjectOperation::Change(change)).await.map(drop)
    }

    /// Deletes a file, after [waiting](AsyncClient::in_turn) for any writer of its path.
    ///
    /// # Errors
    /// `NotFound`, `IsADirectory`, `VersionChanged` unless the file is as `expected`, or another status that the master
    /// returns.
    pub async fn delete_file(&self, path: &str, expected: Expected) -> Result<(), Error> {
        self.in_turn(|| self.on_objects(ObjectOperation::DeleteFile(path.to_owned(), expected))).await.map(drop)
    }

    /// Deletes an empty directory.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`, `NotEmpty`, or another status that the master returns.
    pub async fn delete_directory(&self, path: &str) -> Result<(), Error> {
        self.on_objects(ObjectOperation::DeleteDirectory(path.to_owned())).await.map(drop)
    }

    /// Deletes an empty directory if it was created only implicitly by S3 puts and nothing has been set on it.
    ///
    /// # Errors
    /// As [`AsyncClient::delete_directory`].
    pub async fn prune_directory(&self, path: &str) -> Result<(), Error> {
        self.on_objects(ObjectOperation::PruneDirectory(path.to_owned())).await.map(drop)
    }

    /// The properties of a directory. A path that does not exist has none.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn directory_properties(&self, path: &str) -> Result<Properties, Error> {
        match self.on_objects(ObjectOperation::DirectoryProperties(path.to_owned())).await? {
            Some(ObjectOutcome::Properties(properties)) => Ok(properties),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Looks up a multipart upload that is in progress or has ended recently. Also returns its parts if `with_parts` is
    /// set.
    ///
    /// # Errors
    /// `NotFound`, or another status that the master returns.
    pub async fn upload(&self, name: UploadName, with_parts: bool) -> Result<(Upload, Vec<Part>), Error> {
        match self.on_objects(ObjectOperation::Upload(name, with_parts)).await? {
            Some(ObjectOutcome::Upload(upload, parts)) => Ok((upload, parts)),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Returns the next page of open uploads whose paths begin with `prefix`. An empty page marks the end.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn open_uploads(&self, prefix: String, after: UploadName) -> Result<Vec<Upload>, Error> {
        self.list_uploads(ObjectOperation::OpenUploads(prefix, after)).await
    }

    /// Returns a batch of multipart uploads to clean up: those idle for `idle_ms`, and those that ended a while ago.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn expired_uploads(&self, idle_ms: u64) -> Result<Vec<Upload>, Error> {
        self.list_uploads(ObjectOperation::ExpiredUploads(idle_ms)).await
    }

    /// Lists the access keys of the S3 endpoint, including their secrets.
    ///
    /// # Errors
    /// `PermissionDenied` for a caller that has only the client token, or another status that the master
    /// returns.
    pub async fn access_keys(&self) -> Result<Vec<AccessKey>, Error> {
        match self.on_objects(ObjectOperation::Keys).await? {
            Some(ObjectOutcome::Keys(keys)) => Ok(keys),
            _ => Err(self.unexpected_outcome()),
        }
    }

    async fn list_uploads(&self, query: ObjectOperation) -> Result<Vec<Upload>, Error> {
        match self.on_objects(query).await? {
            Some(ObjectOutcome::Uploads(uploads)) => Ok(uploads),
            _ => Err(self.unexpected_outcome()),
        }
    }

    async fn on_objects(&self, operation: ObjectOperation) -> Result<Option<ObjectOutcome>, Error> {
        match self.0.execute(Operation::Object(Box::new(operation)), self.0.deadline()).await? {
            Outcome::Done => Ok(None),
            Outcome::Object(outcome) => Ok(Some(*outcome)),
            _ => Err(self.unexpected_outcome()),
        }
    }
}
