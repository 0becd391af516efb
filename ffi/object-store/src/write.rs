//! Puts, copies, renames and deletes objects.
//!
//! Citius allows one writer per path, and refuses a second. Users of an object store expect concurrent writes to
//! succeed, so a refused call is retried until the client's timeout. An exclusive create waits too, because the other
//! write may fail, and `AlreadyExists` would then be wrong.

use crate::error::{is_absent, of_source, of_target};
use crate::store::CitiusStore;
use citius_client::{AsyncWriter, CreateOptions, Error, Expected, FileKey, Status, WriteTerms};
use object_store::path::Path;
use object_store::{Extensions, PutMode, PutPayload, PutResult, Result, UpdateVersion};

impl CitiusStore {
    pub(crate) async fn write_object(
        &self,
        location: &Path,
        payload: &PutPayload,
        mode: &PutMode,
    ) -> Result<PutResult, Error> {
        let (overwrite, replaces) = match mode {
            PutMode::Overwrite => (true, Expected::Anything),
            PutMode::Create => (false, Expected::Anything),
            PutMode::Update(version) => (true, expected(version)?),
        };
        let explain = |error| failed_update(error, replaces);
        let mut writer = self.create(&self.path(location), overwrite, replaces).await.map_err(explain)?;
        append(&mut writer, payload).await?;
        let written = writer.close().await.map_err(|error| explain(exclusive_conflict(error, overwrite)))?;
        Ok(put_result(Some(written.version)))
    }

    pub(crate) async fn copy_object(&self, from: &Path, to: &Path, overwrite: bool) -> Result<()> {
        let source = self.client.open(&self.path(from)).await.map_err(|error| of_source(error, from))?;
        if from == to {
            return onto_itself(to, overwrite);
        }
        let path = self.path(to);
        let options = self.create_options(overwrite);
        let copied = self.client.in_turn(|| Box::pin(self.client.copy(&source, &path, options, |_| true))).await;
        copied.map(drop).map_err(|error| of_target(exclusive_conflict(error, overwrite), to))
    }

    pub(crate) async fn rename_object(&self, from: &Path, to: &Path, overwrite: bool) -> Result<()> {
        // Check that the source is a file, because Citius would also rename a directory with all its objects.
        self.stat_file(from).await.map_err(|error| of_source(error, from))?;
        if from == to {
            return onto_itself(to, overwrite);
        }
        let from_path = self.path(from);
        let to_path = self.path(to);
        let mut renamed = self.rename_file(&from_path, &to_path, overwrite).await;
        if renamed.as_ref().is_err_and(|error| error.status() == Status::NotFound) {
            self.make_parent(to).await.map_err(|error| of_target(error, to))?;
            renamed = self.rename_file(&from_path, &to_path, overwrite).await;
        }
        match renamed {
            Err(error) if error.status() == Status::CrossMount => {
                self.copy_object(from, to, overwrite).await?;
                self.delete_object(from).await.map_err(|error| of_source(error, from))
            }
            Err(error) if error.status() == Status::NotFound => Err(of_source(error, from)),
            renamed => renamed.map_err(|error| of_target(error, to)),
        }
    }

    pub(crate) async fn delete_object(&self, location: &Path) -> Result<(), Error> {
        self.client.delete_file(&self.path(location), Expected::Anything).await
    }

    pub(crate) fn create_options(&self, overwrite: bool) -> CreateOptions {
        CreateOptions { overwrite, parents: true, write_type: self.write_type, ..CreateOptions::default() }
    }

    pub(crate) async fn rename_file(&self, from: &str, to: &str, overwrite: bool) -> Result<(), Error> {
        self.client.in_turn(|| self.client.rename(from, to, overwrite)).await
    }

    async fn create(&self, path: &str, overwrite: bool, replaces: Expected) -> Result<AsyncWriter, Error> {
        // An update of a missing object must not leave new directories behind.
        let options = CreateOptions { parents: replaces == Expected::Anything, ..self.create_options(overwrite) };
        let terms = WriteTerms { replaces, ..WriteTerms::default() };
        self.client.in_turn(|| self.client.create_with(path, options, &terms)).await
    }

    async fn make_parent(&self, location: &Path) -> Result<(), Error> {
        match self.client.mkdir(&self.path(&location.parent().unwrap_or_default()), true).await {
            // A file exists where the parent directory should be. Let the rename report that, because `AlreadyExists`
            // would suggest that the destination object exists.
            Err(error) if error.status() == Status::AlreadyExists => Ok(()),
            made => made,
        }
    }
}

pub(crate) async fn append(writer: &mut AsyncWriter, payload: &PutPayload) -> Result<(), Error> {
    for bytes in payload {
        writer.append(bytes).await?;
    }
    Ok(())
}

pub(crate) fn put_result(version: Option<FileKey>) -> PutResult {
    PutResult { e_tag: version.map(|version| version.to_string()), version: None, extensions: Extensions::new() }
}

/// Converts the version of an update to the condition of a write. An ETag that Citius did not issue matches no file.
fn expected(version: &UpdateVersion) -> Result<Expected, Error> {
    let missing = || Error::new(Status::InvalidArgument, "an update needs the ETag of the object: get it with `head`");
    let e_tag = version.e_tag.as_deref().ok_or_else(missing)?;
    Ok(Expected::Version(FileKey::from_hex(e_tag).unwrap_or(FileKey([0; 16]))))
}

/// Reports an update as a failed precondition if its object is missing, or if another program has changed the object in
/// the under-store meanwhile.
fn failed_update(error: Error, replaces: Expected) -> Error {
    if replaces != Expected::Anything && (is_absent(&error) || error.status() == Status::Conflict) {
        return Error::new(Status::VersionChanged, error.to_string());
    }
    error
}

/// Reports the conflict of an exclusive write as `AlreadyExists`: another program has created the object in the
/// under-store meanwhile.
fn exclusive_conflict(error: Error, overwrite: bool) -> Error {
    if error.status() == Status::Conflict && !overwrite {
        return Error::new(Status::AlreadyExists, error.to_string());
    }
    error
}

/// The result of copying or renaming an existing object to its own location.
fn onto_itself(location: &Path, overwrite: bool) -> Result<()> {
    if overwrite {
        return Ok(());
    }
    Err(of_target(Error::new(Status::AlreadyExists, "source and target are the same: choose another target"), location))
}
