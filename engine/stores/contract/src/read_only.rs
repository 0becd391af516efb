//! Read-only mounts: every change is refused before it reaches the store.

use std::{ops::Range, os::fd::OwnedFd, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use citius_wire::AttributeChange;

use crate::{
    Bucket, Capabilities, Catalog, Condition, Depth, Error, EventQueue, FileId, KeptAttributes, LocalReads,
    LocalVersion, OrphanedWrite, Pages, ReadSink, Result, Settled, Staged, StagedRecord, Stat, StorePath, SweepReport,
    Traffic, TreePages, UnderStore, VersionToken,
};

/// Forwards reads to a store and refuses changes.
#[derive(Debug)]
pub(crate) struct ReadOnly {
    inner: Arc<dyn UnderStore>,
}

impl ReadOnly {
    pub(crate) fn new(inner: Arc<dyn UnderStore>) -> Self {
        Self { inner }
    }
}

fn refuse<T>(path: &StorePath) -> Result<T> {
    Err(Error::ReadOnly { path: path.to_string() })
}

#[async_trait]
impl UnderStore for ReadOnly {
    fn uri(&self) -> &str {
        self.inner.uri()
    }

    fn place(&self) -> Option<&str> {
        self.inner.place()
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { writes: false, ..self.inner.capabilities() }
    }

    fn traffic(&self) -> &Traffic {
        self.inner.traffic()
    }

    async fn check(&self) -> Result<()> {
        self.inner.check().await
    }

    async fn stat(&self, path: &StorePath) -> Result<Stat> {
        self.inner.stat(path).await
    }

    async fn stat_by_listing(&self, path: &StorePath) -> Result<Stat> {
        self.inner.stat_by_listing(path).await
    }

    fn list_trees_from(&self, first: &StorePath) -> Option<TreePages> {
        self.inner.list_trees_from(first)
    }

    fn list(&self, dir: &StorePath, after: &str) -> Pages {
        self.inner.list(dir, after)
    }

    async fn read(
        &self,
        path: &StorePath,
        token: &VersionToken,
        range: Range<u64>,
        sink: &mut dyn ReadSink,
    ) -> Result<()> {
        self.inner.read(path, token, range, sink).await
    }

    async fn read_whole(
        &self,
        path: &StorePath,
        token: &VersionToken,
        len: u64,
        sink: &mut dyn ReadSink,
    ) -> Result<()> {
        self.inner.read_whole(path, token, len, sink).await
    }

    async fn open_local(&self, path: &StorePath, token: &VersionToken) -> Result<Option<(OwnedFd, LocalVersion)>> {
        self.inner.open_local(path, token).await
    }

    async fn is_behind_link(&self, top: &StorePath, path: &StorePath) -> Result<bool> {
        self.inner.is_behind_link(top, path).await
    }

    async fn find_inner_link(&self, dir: &StorePath) -> Result<Option<PathBuf>> {
        self.inner.find_inner_link(dir).await
    }

    fn kept_attributes(&self) -> KeptAttributes {
        self.inner.kept_attributes()
    }

    async fn set_attributes(&self, path: &StorePath, _change: &AttributeChange) -> Result<()> {
        refuse(path)
    }

    async fn extended_attributes(&self, path: &StorePath) -> Result<Vec<(String, Vec<u8>)>> {
        self.inner.extended_attributes(path).await
    }

    fn has_server_acls(&self) -> bool {
        self.inner.has_server_acls()
    }

    async fn server_acl(&self, path: &StorePath) -> Result<Option<crate::Acl>> {
        self.inner.server_acl(path).await
    }

    async fn link_target(&self, path: &StorePath) -> Result<Option<String>> {
        self.inner.link_target(path).await
    }

    async fn link(&self, _from: &StorePath, _token: &VersionToken, to: &StorePath) -> Result<()> {
        refuse(to)
    }

    async fn mkdir(&self, path: &StorePath) -> Result<()> {
        refuse(path)
    }

    async fn delete_file(&self, path: &StorePath) -> Result<()> {
        refuse(path)
    }

    async fn delete_dir(&self, path: &StorePath, _depth: Depth) -> Result<()> {
        refuse(path)
    }

    async fn rename(&self, from: &StorePath, _to: &StorePath, _condition: &Condition) -> Result<Stat> {
        refuse(from)
    }

    async fn stage(&self, path: &StorePath, _file_id: FileId, _len_hint: Option<u64>) -> Result<Box<dyn Staged>> {
        refuse(path)
    }

    async fn publish(&self, record: &StagedRecord, _condition: &Condition) -> Result<VersionToken> {
        refuse(&record.path)
    }

    /// Writes that began before the mount became read-only are still settled, although that may delete their temporary
    /// files. Otherwise their outcome would stay unknown.
    async fn settle(&self, record: &StagedRecord) -> Result<Settled> {
        self.inner.settle(record).await
    }

    async fn sweep(&self, _dead: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync)) -> Result<SweepReport> {
        Ok(SweepReport::default())
    }

    fn use_catalog(&self, catalog: Arc<dyn Catalog>) {
        self.inner.use_catalog(catalog);
    }

    async fn update_revisions(&self, path: &StorePath) -> Result<Vec<StorePath>> {
        self.inner.update_revisions(path).await
    }

    fn is_personal(&self) -> bool {
        self.inner.is_personal()
    }

    fn key_prefix(&self) -> Option<&str> {
        self.inner.key_prefix()
    }

    /// This also exposes the calls that change tags and attributes. Only the master makes them, and it refuses them for
    /// a read-only mount.
    fn bucket(&self) -> Option<&dyn Bucket> {
        self.inner.bucket()
    }

    fn event_queue(&self) -> Option<&dyn EventQueue> {
        self.inner.event_queue()
    }

    fn folder(&self) -> Option<crate::Folder> {
        self.inner.folder()
    }

    fn local(&self) -> Option<&dyn LocalReads> {
        self.inner.local()
    }
}
