//! Copies one file within the namespace.

use crate::client::AsyncClient;
use crate::error::Error;
use crate::read::file::AsyncFile;
use crate::read::version::{Version, version_changed};
use crate::write::metadata::{has_own_settings, lasting_metadata};
use crate::write::writer::{AsyncWriter, CreateOptions, Written};
use citius_wire::{Acl, AclChange, Attributes, FileKey, Permissions, Status, WriteTerms};

/// How many bytes a copy reads at a time.
const CHUNK_BYTES: u64 = 4 << 20;

/// The destination of a copy.
#[derive(Clone, Copy)]
pub struct CopyTarget<'a> {
    pub(crate) path: &'a str,
    pub(crate) options: CreateOptions,
    pub(crate) terms: &'a WriteTerms,
    /// An ACL that is set before any content is written, so that the copy is never readable without it.
    pub acl: Option<&'a AclChange>,
    /// Called with the id of each write attempt before any content is sent. The caller can later pass the id to
    /// [`AsyncClient::outcome_of_write`].
    pub on_create: &'a (dyn Fn(FileKey) + Sync),
}

impl<'a> CopyTarget<'a> {
    /// Creates a target with no ACL and no callback.
    pub fn new(path: &'a str, options: CreateOptions, terms: &'a WriteTerms) -> Self {
        Self { path, options, terms, acl: None, on_create: &|_| {} }
    }
}

impl AsyncClient {
    /// Copies a file: by [`AsyncClient::copy_in_store`] if its under-store can, and else by
    /// [`AsyncClient::copy_by_reading`].
    ///
    /// Only users who can read the source can read the copy.
    ///
    /// `on_progress` is told the number of bytes so far, which stays 0 while the under-store copies. Returning `false`
    /// cancels the copy.
    ///
    /// # Errors
    /// As `copy_in_store` and `copy_by_reading`.
    pub async fn copy(
        &self,
        from: &AsyncFile,
        to: &str,
        options: CreateOptions,
        on_progress: impl Fn(u64) -> bool,
    ) -> Result<Written, Error> {
        self.copy_with_attributes(from, to, options, &Attributes::default(), on_progress).await
    }

    /// As [`AsyncClient::copy`], but the target's attributes take effect atomically with its content.
    ///
    /// # Errors
    /// As `copy` and [`AsyncClient::set_attributes`].
    pub async fn copy_with_attributes(
        &self,
        from: &AsyncFile,
        to: &str,
        options: CreateOptions,
        attributes: &Attributes,
        on_progress: impl Fn(u64) -> bool,
    ) -> Result<Written, Error> {
        self.copy_to(from, CopyTarget::new(to, options, &self.terms_of_copy(from, attributes).await?), on_progress)
            .await
    }

    /// As [`AsyncClient::copy_to`], but this client reads and writes the content and metadata itself, instead of asking
    /// the under-store to copy them. A cached source needs no download. The target's write type decides whether the
    /// copy is cached. An object with an encryption key or a storage class is still copied by its store.
    ///
    /// # Errors
    /// As [`AsyncClient::copy_by_reading`].
    pub async fn copy_from_cache(&self, from: &AsyncFile, target: CopyTarget<'_>) -> Result<Written, Error> {
        let mut properties = lasting_metadata(from).await?;
        // The target may be in another store, where the source's key or storage class means nothing.
        if has_own_settings(&properties) {
            return self.copy_to(from, target, |_| true).await;
        }
        properties.retain(|(name, _)| !citius_wire::is_storage_setting(name));
        let terms = &WriteTerms { properties, ..target.terms.clone() };
        write_copy(self.create_target(CopyTarget { terms, ..target }).await?, from, |_| true).await
    }

    /// As [`AsyncClient::copy`], with all the options of a `CopyTarget`.
    ///
    /// # Errors
    /// As `copy`, [`AsyncClient::set_attributes`] and [`AsyncClient::change_acl`].
    pub async fn copy_to(
        &self,
        from: &AsyncFile,
        target: CopyTarget<'_>,
        on_progress: impl Fn(u64) -> bool,
    ) -> Result<Written, Error> {
        match self.copy_in_store_to(from, target, || on_progress(0)).await {
            Err(error) if error.status() == Status::Unsupported => {
                write_copy(self.create_target(target).await?, from, on_progress).await
            }
            copied => copied,
        }
    }

    /// As [`AsyncClient::copy_with_attributes`], but this client always reads and writes the data itself, instead of
    /// asking the under-store to copy it. The target's write type decides whether the copy is cached.
    ///
    /// # Errors
    /// `Aborted` if the copy was cancelled. Otherwise as [`AsyncFile::read_at`] and [`AsyncClient::write_file`].
    pub async fn copy_by_reading(
        &self,
        from: &AsyncFile,
        to: &str,
        options: CreateOptions,
        attributes: &Attributes,
        on_progress: impl Fn(u64) -> bool,
    ) -> Result<Written, Error> {
        let terms = self.terms_of_copy(from, attributes).await?;
        let target = CopyTarget::new(to, options, &terms);
        write_copy(self.create_target(target).await?, from, on_progress).await
    }

    /// Returns the permissions of `from` for use in [`WriteTerms::sources`], which keeps a copy from being readable by
    /// more users than the original. The result is empty if everybody may read the file. The master is asked only if
    /// the file has an ACL, or may have one in its file system.
    ///
    /// # Errors
    /// As [`AsyncClient::permissions`].
    pub async fn sources_of_copy(&self, from: &AsyncFile) -> Result<Vec<Permissions>, Error> {
        // The accessors of the file would pin its version.
        let Version { info, path, is_in_bucket, .. } = from.0.current();
        let asked = match info.has_acl || !is_in_bucket {
            true => match self.permissions(path.as_str()).await {
                // The file has been renamed or deleted since it was opened.
                Err(error) if error.status() == Status::NotFound && !info.has_acl => None,
                asked => Some(asked?),
            },
            false => None,
        };
        let permissions = match (asked, info.attributes.as_deref().cloned()) {
            (Some(asked), _) => asked,
            (None, Some(Attributes { owner, group, mode: Some(mode), .. })) => {
                Permissions { owner, group, access: Acl::of_mode(mode), ..Permissions::closed() }
            }
            _ => return Ok(Vec::new()),
        };
        Ok(Vec::from_iter((!permissions.is_public()).then_some(permissions)))
    }

    /// Builds the attributes and access restrictions for a copy. The source's permissions limit who can read the copy,
    /// unless the caller gives an explicit mode.
    pub(crate) async fn terms_of_copy(&self, from: &AsyncFile, attributes: &Attributes) -> Result<WriteTerms, Error> {
        let sources = if attributes.mode.is_some() { Vec::new() } else { self.sources_of_copy(from).await? };
        Ok(WriteTerms { sources, ..attributes.clone().into() })
    }

    pub(crate) async fn create_target(&self, target: CopyTarget<'_>) -> Result<AsyncWriter, Error> {
        let CopyTarget { path, options, terms, acl, on_create } = target;
        let writer = self.create_with(path, options, terms).await?;
        on_create(writer.key());
        if let Some(acl) = acl
            && let Err(error) = self.change_acl(path, acl.clone()).await
        {
            writer.abort().await;
            return Err(error);
        }
        Ok(writer)
    }
}

async fn write_copy(
    mut writer: AsyncWriter,
    from: &AsyncFile,
    on_progress: impl Fn(u64) -> bool,
) -> Result<Written, Error> {
    if let Err(error) = append_file(&mut writer, from, on_progress).await {
        writer.abort().await;
        return Err(error);
    }
    writer.close().await
}

async fn append_file(
    writer: &mut AsyncWriter,
    from: &AsyncFile,
    on_progress: impl Fn(u64) -> bool,
) -> Result<(), Error> {
    // Do not call `from.len()`. It ties the handle to the version that was opened, which may have been overwritten
    // since. Without that call, the first read can still switch to the new version.
    let chunk_bytes = || from.0.current().info.length.saturating_add(1).min(CHUNK_BYTES) as usize;
    let mut buffer = vec![0; chunk_bytes()];
    let was_link_target = from.0.current().is_link_target;
    loop {
        let count = from.read_at(&mut buffer, writer.position()).await?;
        if from.0.current().is_link_target && !was_link_target {
            // The copy has got the rights of the link, which may be more open than its target.
            return Err(version_changed(from.path()));
        }
        writer.append(&buffer[..count]).await?;
        if !on_progress(writer.position()) {
            return Err(Error::new(Status::Aborted, "the copy was cancelled").with_path(writer.path()));
        }
        if count < buffer.len() {
            return Ok(());
        }
        buffer.resize(chunk_bytes(), 0);
    }
}
