//! Implements `ObjectStore`. An object's location is used verbatim as a file path below the store's root, without
//! percent-decoding.

use crate::error::{not_implemented, of_source, of_target};
use crate::read::read_ranges;
use crate::upload::Upload;
use async_trait::async_trait;
use bytes::Bytes;
use citius_client::{AsyncClient, CALLS_IN_FLIGHT_MAX, EntryKind, Error, FileInfo, Status, WriteType};
use core::fmt;
use core::ops::Range;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{
    CopyMode, CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, RenameTargetMode, Result,
};

/// The files of a Citius cluster as an [`ObjectStore`]. It needs no particular async runtime, and cloning is cheap.
///
/// Directories are created as needed, are never objects, and stay when they are emptied. Attributes are
/// `NotImplemented`, old versions are `NotSupported`, and tags are ignored.
///
/// Large reads on a worker's host return [`Bytes`] that point into the worker's memory. The worker cannot reuse that
/// block's memory while they exist, so copy data that you keep for long.
#[derive(Clone, Debug)]
pub struct CitiusStore {
    pub(crate) client: AsyncClient,
    pub(crate) write_type: WriteType,
    root: Path,
}

impl CitiusStore {
    /// A store of the whole namespace: the location `data/x` is the file `/data/x`.
    pub fn new(client: AsyncClient) -> Self {
        Self { client, write_type: WriteType::default(), root: Path::ROOT }
    }

    /// Makes all locations relative to a directory, which need not exist yet.
    #[must_use]
    pub fn with_root(self, root: Path) -> Self {
        Self { root, ..self }
    }

    /// Sets where data must be stored before a put, an upload or a copy returns. The default is both the cache and the
    /// under-store.
    #[must_use]
    pub fn with_write_type(self, write_type: WriteType) -> Self {
        Self { write_type, ..self }
    }

    /// The client, for its counters and for calls that an `ObjectStore` lacks.
    pub fn client(&self) -> &AsyncClient {
        &self.client
    }

    /// The path of a location in the namespace. A [`Path`] has no `..`, so it cannot leave the root.
    pub(crate) fn path(&self, location: &Path) -> String {
        let parts = [&self.root, location].map(Path::as_ref);
        let parts: Vec<&str> = parts.into_iter().filter(|part: &&str| !part.is_empty()).collect();
        format!("/{}", parts.join("/"))
    }

    /// The metadata of a file. A directory is an error.
    pub(crate) async fn stat_file(&self, location: &Path) -> Result<FileInfo, Error> {
        let info = self.client.stat(&self.path(location)).await?;
        if info.kind == EntryKind::Directory {
            let message = format!("{} is a directory, not an object: list it instead", info.path);
            return Err(Error::new(Status::IsADirectory, message));
        }
        Ok(info)
    }
}

impl fmt::Display for CitiusStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Citius(/{})", self.root)
    }
}

#[async_trait]
impl ObjectStore for CitiusStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        if !options.attributes.is_empty() {
            return Err(not_implemented("`put_opts` with attributes"));
        }
        self.write_object(location, &payload, &options.mode).await.map_err(|error| of_target(error, location))
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        if !options.attributes.is_empty() {
            return Err(not_implemented("`put_multipart_opts` with attributes"));
        }
        Ok(Box::new(Upload::start(self, location).await.map_err(|error| of_target(error, location))?))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        if options.version.is_some() {
            let message =
                format!("cannot read an old version of {location}, because Citius keeps none: use `if_match`");
            return Err(of_source(Error::new(Status::Unsupported, message), location));
        }
        self.read_object(location, &options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        let read = |file| async move { read_ranges(&file, ranges).await.map_err(|error| of_source(error, location)) };
        self.with_file(location, read).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let delete = move |location: Result<Path>| {
            let store = store.clone();
            async move {
                let location = location?;
                store.delete_object(&location).await.map_err(|error| of_source(error, &location))?;
                Ok(location)
            }
        };
        locations.map(delete).buffered(CALLS_IN_FLIGHT_MAX).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_with_offset(prefix, &Path::ROOT)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        let batches = self.list_tree(prefix.cloned().unwrap_or_default(), offset.clone());
        batches.map_ok(|objects| futures::stream::iter(objects).map(Ok)).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.list_directory(prefix.cloned().unwrap_or_default()).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.copy_object(from, to, options.mode == CopyMode::Overwrite).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.rename_object(from, to, options.target_mode == RenameTargetMode::Overwrite).await
    }
}
