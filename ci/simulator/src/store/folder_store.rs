//! The under-store of the simulated folder. It takes the place of `LocalStore`, which needs threads and a real disk.
//!
//! Like a folder on a network file system, it offers no descriptors, and each call is a request that takes time.
//! Directories cannot be renamed or deleted.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use citius_understore::{
    AttributeChange, Capabilities, Condition, ConditionalWrite, Depth, Error, FileId, KeptAttributes, MountSpec,
    MovedFile, OrphanedWrite, PATH_BYTES_MAX, Page, Pages, ReadSink, Result, Seen, Settled, Staged, StagedBody,
    StagedRecord, Stat, StorePath, SweepReport, Traffic, UnderStore, VersionToken, staging_path,
};
use futures::{StreamExt, stream};
use parking_lot::Mutex;

use super::folder::{Folder, Node, SameContent};
use super::protocol::StoreClient;
use super::{FOLDER_URI, Handler, Request};

pub(super) fn open(_: &MountSpec) -> Result<Arc<dyn UnderStore>> {
    Ok(Arc::new(FolderStore { client: StoreClient::new(), same_content: Arc::default() }))
}

#[derive(Clone)]
struct FolderStore {
    client: StoreClient,
    /// For each file, the versions that this process has made by renames and changes of attributes, oldest first.
    same_content: Arc<Mutex<Vec<Vec<VersionToken>>>>,
}

/// A write whose bytes reach its temporary file when it is sealed.
struct StagedFile {
    store: FolderStore,
    record: StagedRecord,
    content: Vec<u8>,
}

impl FolderStore {
    async fn request<T: Send + 'static>(
        &self,
        request: Request,
        path: &StorePath,
        handler: impl Handler<T, Folder>,
    ) -> Result<T> {
        path.check_unreserved()?;
        self.client.request_to(request, path.as_str(), handler).await
    }

    async fn content(&self, path: &StorePath, token: &VersionToken) -> Result<Bytes> {
        let token = token.clone();
        self.request(Request::Get, path, move |folder, path| folder.read(path, &token)).await
    }

    async fn rename_file(
        &self,
        [from, to]: [&StorePath; 2],
        seen: Option<Seen>,
        condition: &Condition,
    ) -> Result<Stat> {
        let (store, to, condition) = (self.clone(), to.clone(), condition.clone());
        let rename = self.request(Request::Rename, from, move |folder, from| {
            seen.iter().try_for_each(|seen| folder.check_kind(from, seen))?;
            let (stat, versions) = folder.rename(from, to.as_str(), &condition)?;
            store.remember(versions);
            Ok(stat)
        });
        rename.await
    }

    fn remember(&self, versions: SameContent) {
        let Some([earlier, later]) = versions else { return };
        let mut files = self.same_content.lock();
        match files.iter_mut().find(|versions| versions.last() == Some(&earlier)) {
            Some(versions) => versions.push(later),
            None => files.push(vec![earlier, later]),
        }
    }
}

impl fmt::Debug for FolderStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(FOLDER_URI)
    }
}

#[async_trait]
impl UnderStore for FolderStore {
    fn uri(&self) -> &str {
        FOLDER_URI
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities {
            writes: true,
            lists: true,
            create_only: ConditionalWrite::Atomic,
            replace: ConditionalWrite::Racy,
            large_writes: ConditionalWrite::Racy,
            native_rename: true,
            native_copy: true,
            real_directories: true,
            descriptors: false,
            file_bytes_max: None,
            control_characters: true,
            refused_characters: "",
            final_dots: true,
            path_bytes_max: PATH_BYTES_MAX,
            expires_uploads: false,
        }
    }

    fn traffic(&self) -> &Traffic {
        &self.client.0
    }

    fn kept_attributes(&self) -> KeptAttributes {
        KeptAttributes::AllButOwners
    }

    fn versions_like(&self, token: &VersionToken) -> Vec<VersionToken> {
        self.same_content.lock().iter().find(|versions| versions.contains(token)).cloned().unwrap_or_default()
    }

    async fn check(&self) -> Result<()> {
        self.stat(&StorePath::root()).await.map(drop)
    }

    async fn stat(&self, path: &StorePath) -> Result<Stat> {
        self.request(Request::Head, path, |folder, path| folder.stat(path)).await
    }

    fn list(&self, dir: &StorePath, after: &str) -> Pages {
        let (store, dir, after) = (self.clone(), dir.clone(), after.to_owned());
        let page = async move {
            let entries = store.request(Request::List, &dir, move |folder, dir| folder.list(dir, &after)).await?;
            Ok(Page { entries, refused: Vec::new() })
        };
        stream::once(page).boxed()
    }

    async fn read(
        &self,
        path: &StorePath,
        token: &VersionToken,
        range: Range<u64>,
        sink: &mut dyn ReadSink,
    ) -> Result<()> {
        let content = self.content(path, token).await?;
        sink.receive(range.start, &content[range.start as usize..range.end as usize]);
        Ok(())
    }

    async fn link_target(&self, path: &StorePath) -> Result<Option<String>> {
        self.request(Request::Head, path, |folder, path| Ok(folder.link_target(path))).await
    }

    async fn mkdir(&self, path: &StorePath) -> Result<()> {
        self.request(Request::PutMarker, path, Folder::mkdir).await
    }

    async fn set_attributes(&self, path: &StorePath, change: &AttributeChange) -> Result<()> {
        let (store, attributes) = (self.clone(), change.attributes.clone());
        let set = self.request(Request::SetAttributes, path, move |folder, path| {
            folder.set_attributes(path, &attributes).map(|versions| store.remember(versions))
        });
        set.await
    }

    async fn delete_file(&self, path: &StorePath) -> Result<()> {
        self.request(Request::Delete, path, Folder::unlink).await
    }

    async fn delete_dir(&self, _: &StorePath, _: Depth) -> Result<()> {
        Err(Error::NotSupported { store: FOLDER_URI.to_owned(), operation: "delete a directory" })
    }

    async fn rename(&self, from: &StorePath, to: &StorePath, condition: &Condition) -> Result<Stat> {
        self.rename_file([from, to], None, condition).await
    }

    async fn rename_seen(
        &self,
        from: &StorePath,
        to: &StorePath,
        seen: &Seen,
        condition: &Condition,
    ) -> Result<Vec<MovedFile>> {
        self.rename_file([from, to], Some(seen.clone()), condition).await.map(|_| Vec::new())
    }

    async fn stage(&self, path: &StorePath, file_id: FileId, _: Option<u64>) -> Result<Box<dyn Staged>> {
        self.request(Request::BeginUpload, path, move |folder, path| {
            folder.write_temporary(path, file_id, Bytes::new())
        })
        .await?;
        let record = StagedRecord::named(path.clone(), file_id);
        Ok(Box::new(StagedFile { store: self.clone(), record, content: Vec::new() }))
    }

    async fn publish(&self, record: &StagedRecord, condition: &Condition) -> Result<VersionToken> {
        let (sealed, condition) = (record.clone(), condition.clone());
        self.request(Request::CompleteUpload, &record.path, move |folder, _| folder.publish(&sealed, &condition)).await
    }

    async fn settle(&self, record: &StagedRecord) -> Result<Settled> {
        let left = record.clone();
        self.request(Request::AbortUpload, &record.path, move |folder, _| Ok(folder.settle(&left))).await
    }

    async fn sweep(&self, dead: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync)) -> Result<SweepReport> {
        let root = StorePath::root();
        let orphans = self.request(Request::List, &root, |folder, _| Ok(folder.orphans())).await?;
        let mut report = SweepReport { seen: orphans.len() as u64, removed: 0 };
        for (id, orphan) in orphans {
            if dead(&orphan) {
                self.settle(&StagedRecord::named(root.clone(), id)).await?;
                report.removed += 1;
            }
        }
        Ok(report)
    }
}

impl StagedFile {
    fn describe(&mut self, file: &Node, has_attributes: bool) {
        let name = staging_path(self.record.file_id);
        self.record.len = self.content.len() as u64;
        self.record.body = StagedBody::Temp { name, inode: file.inode, mtime_ns: file.mtime_ns as i64, has_attributes };
    }
}

#[async_trait]
impl Staged for StagedFile {
    fn record(&self) -> StagedRecord {
        self.record.clone()
    }

    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        self.content.extend_from_slice(&bytes);
        Ok(())
    }

    async fn copy(&mut self, from: &StorePath, token: &VersionToken, _: u64) -> Result<()> {
        self.content = self.store.content(from, token).await?.into();
        Ok(())
    }

    async fn seal(&mut self) -> Result<StagedRecord> {
        if self.record.body == StagedBody::Named {
            let (id, content) = (self.record.file_id, Bytes::from(self.content.clone()));
            let write = self.store.request(Request::PutPart, &self.record.path, move |folder, path| {
                folder.write_temporary(path, id, content.clone())
            });
            let file = write.await?;
            self.describe(&file, false);
        }
        Ok(self.record())
    }

    async fn set_attributes(&mut self, change: &AttributeChange) -> Result<()> {
        let (record, attributes) = (self.seal().await?, change.attributes.clone());
        let set = self.store.request(Request::SetAttributes, &self.record.path, move |folder, _| {
            folder.set_temporary_attributes(&record, &attributes)
        });
        let file = set.await?;
        self.describe(&file, true);
        Ok(())
    }

    async fn publish(&mut self, condition: &Condition) -> Result<VersionToken> {
        let record = self.seal().await?;
        self.store.publish(&record, condition).await
    }

    async fn abandon(&mut self) -> Result<()> {
        self.store.settle(&self.record).await.map(drop)
    }
}
