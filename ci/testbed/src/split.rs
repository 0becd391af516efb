//! Combines two under-stores: one for reads, one for writes. It runs the conformance suite on backends that can only
//! read.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use parking_lot::Mutex;

use citius_understore::{
    Capabilities, Condition, Depth, FileId, OrphanedWrite, Pages, ReadSink, Result, Settled, Staged, StagedRecord,
    Stat, StorePath, SweepReport, Traffic, UnderStore, VersionToken,
};

/// Two clients of the same folder on the same server. Both must report the same versions, because what one reads is
/// compared with what the other wrote.
#[derive(Debug)]
pub struct SplitStore {
    reads: Arc<dyn UnderStore>,
    writes: Arc<dyn UnderStore>,
    /// Sum of both stores' traffic, as of the last call of [`UnderStore::traffic`].
    traffic: Traffic,
    /// Held while `traffic` is updated.
    updating: Mutex<()>,
}

impl SplitStore {
    /// Sends stat, list and read to `reads`, and all changes to `writes`.
    pub fn new(reads: Arc<dyn UnderStore>, writes: Arc<dyn UnderStore>) -> Self {
        Self { reads, writes, traffic: Traffic::default(), updating: Mutex::default() }
    }
}

#[async_trait]
impl UnderStore for SplitStore {
    fn uri(&self) -> &str {
        self.reads.uri()
    }

    fn capabilities(&self) -> Capabilities {
        self.writes.capabilities()
    }

    fn traffic(&self) -> &Traffic {
        let _updating = self.updating.lock();
        let reads = self.reads.traffic().totals();
        let writes = self.writes.traffic().totals();
        let counted = self.traffic.totals();
        self.traffic.count_read(reads.read_bytes + writes.read_bytes - counted.read_bytes);
        self.traffic.count_written(reads.write_bytes + writes.write_bytes - counted.write_bytes);
        (counted.requests()..reads.requests() + writes.requests()).for_each(|_| self.traffic.count_request());
        &self.traffic
    }

    async fn check(&self) -> Result<()> {
        self.reads.check().await
    }

    async fn stat(&self, path: &StorePath) -> Result<Stat> {
        self.reads.stat(path).await
    }

    fn list(&self, dir: &StorePath, after: &str) -> Pages {
        self.reads.list(dir, after)
    }

    async fn read(
        &self,
        path: &StorePath,
        token: &VersionToken,
        range: Range<u64>,
        sink: &mut dyn ReadSink,
    ) -> Result<()> {
        self.reads.read(path, token, range, sink).await
    }

    async fn read_whole(
        &self,
        path: &StorePath,
        token: &VersionToken,
        len: u64,
        sink: &mut dyn ReadSink,
    ) -> Result<()> {
        self.reads.read_whole(path, token, len, sink).await
    }

    async fn mkdir(&self, path: &StorePath) -> Result<()> {
        self.writes.mkdir(path).await
    }

    async fn delete_file(&self, path: &StorePath) -> Result<()> {
        self.writes.delete_file(path).await
    }

    async fn delete_dir(&self, path: &StorePath, depth: Depth) -> Result<()> {
        self.writes.delete_dir(path, depth).await
    }

    async fn rename(&self, from: &StorePath, to: &StorePath, condition: &Condition) -> Result<Stat> {
        self.writes.rename(from, to, condition).await
    }

    async fn finish_rename(&self, from: &StorePath, to: &StorePath, began_ms: u64) -> Result<Stat> {
        self.writes.finish_rename(from, to, began_ms).await
    }

    async fn stage(&self, path: &StorePath, file_id: FileId, len_hint: Option<u64>) -> Result<Box<dyn Staged>> {
        self.writes.stage(path, file_id, len_hint).await
    }

    async fn publish(&self, record: &StagedRecord, condition: &Condition) -> Result<VersionToken> {
        self.writes.publish(record, condition).await
    }

    async fn settle(&self, record: &StagedRecord) -> Result<Settled> {
        self.writes.settle(record).await
    }

    async fn sweep(&self, dead: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync)) -> Result<SweepReport> {
        self.writes.sweep(dead).await
    }
}
