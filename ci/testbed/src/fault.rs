//! Wraps an under-store and injects faults where a test asks for them.
//!
//! The hook is called before every operation and returns a [`Fault`]. `FailAfter` executes the operation and loses its
//! result: crash recovery must handle this case.

use std::{fmt, ops::Range, os::fd::OwnedFd, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;

use citius_understore::{
    AttributeChange, Capabilities, Condition, Depth, Error, FileId, KeptAttributes, LocalReads, LocalVersion,
    OrphanedWrite, Pages, ReadSink, Result, Settled, Staged, StagedRecord, Stat, StorePath, SweepReport, Traffic,
    UnderStore, VersionToken,
};

/// The operations that a hook can disturb.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operation {
    /// [`UnderStore::stat`]
    Stat,
    /// [`UnderStore::read`]
    Read,
    /// [`UnderStore::mkdir`]
    Mkdir,
    /// [`UnderStore::set_attributes`]
    SetAttributes,
    /// [`UnderStore::delete_file`]
    DeleteFile,
    /// [`UnderStore::delete_dir`]
    DeleteDir,
    /// [`UnderStore::rename`]
    Rename,
    /// [`UnderStore::stage`]
    Stage,
    /// [`Staged::write`]
    Write,
    /// [`Staged::seal`]
    Seal,
    /// [`Staged::publish`] and [`UnderStore::publish`]
    Publish,
    /// [`UnderStore::settle`]
    Settle,
}

/// The fault that is injected into one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// No fault.
    None,
    /// The call fails and is not executed.
    Fail,
    /// The call is executed, but reports a failure.
    FailAfter,
    /// The call is executed after a delay.
    Delay(Duration),
    /// A read ends after this number of bytes; other calls are not affected.
    CutAfter(u64),
}

type Hook = Arc<dyn Fn(Operation, &StorePath) -> Fault + Send + Sync>;

/// An under-store with injected faults.
#[derive(Clone)]
pub struct FaultyStore {
    inner: Arc<dyn UnderStore>,
    hook: Hook,
}

impl fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyStore").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl FaultyStore {
    /// A store that behaves like `inner`, with the faults that the hook returns.
    pub fn new(
        inner: Arc<dyn UnderStore>,
        hook: impl Fn(Operation, &StorePath) -> Fault + Send + Sync + 'static,
    ) -> Self {
        Self { inner, hook: Arc::new(hook) }
    }

    async fn inject<T>(
        &self,
        operation: Operation,
        path: &StorePath,
        call: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        inject(&self.hook, operation, path, call).await
    }

    async fn read_with_fault(
        &self,
        path: &StorePath,
        token: &VersionToken,
        range: Range<u64>,
        is_whole: bool,
        sink: &mut dyn ReadSink,
    ) -> Result<()> {
        match (self.hook)(Operation::Read, path) {
            Fault::Fail => return Err(injected(path)),
            Fault::CutAfter(got) if got < range.end - range.start => {
                let expected = range.end - range.start;
                self.inner.read(path, token, range, &mut TruncatedSink { sink, remaining: got }).await?;
                return Err(Error::WrongLength { path: path.to_string(), expected, got });
            }
            Fault::Delay(time) => tokio::time::sleep(time).await,
            Fault::FailAfter => {
                self.inner.read(path, token, range, sink).await?;
                return Err(injected(path));
            }
            Fault::None | Fault::CutAfter(_) => {}
        }
        match is_whole {
            true => self.inner.read_whole(path, token, range.end, sink).await,
            false => self.inner.read(path, token, range, sink).await,
        }
    }
}

async fn inject<T>(
    hook: &Hook,
    operation: Operation,
    path: &StorePath,
    call: impl Future<Output = Result<T>>,
) -> Result<T> {
    match hook(operation, path) {
        Fault::None | Fault::CutAfter(_) => call.await,
        Fault::Fail => Err(injected(path)),
        Fault::FailAfter => {
            call.await?;
            Err(injected(path))
        }
        Fault::Delay(time) => {
            tokio::time::sleep(time).await;
            call.await
        }
    }
}

fn injected(path: &StorePath) -> Error {
    Error::Store { path: path.to_string(), source: "injected by a test".into() }
}

/// Passes on only the first `remaining` bytes.
struct TruncatedSink<'a> {
    sink: &'a mut dyn ReadSink,
    remaining: u64,
}

impl ReadSink for TruncatedSink<'_> {
    fn receive(&mut self, offset: u64, bytes: &[u8]) {
        let passed = usize::try_from(self.remaining).unwrap_or(usize::MAX).min(bytes.len());
        self.remaining -= passed as u64;
        if passed > 0 {
            self.sink.receive(offset, &bytes[..passed]);
        }
    }
}

#[async_trait]
impl UnderStore for FaultyStore {
    fn uri(&self) -> &str {
        self.inner.uri()
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    fn traffic(&self) -> &Traffic {
        self.inner.traffic()
    }

    async fn check(&self) -> Result<()> {
        self.inner.check().await
    }

    async fn stat(&self, path: &StorePath) -> Result<Stat> {
        self.inject(Operation::Stat, path, self.inner.stat(path)).await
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
        self.read_with_fault(path, token, range, false, sink).await
    }

    async fn read_whole(
        &self,
        path: &StorePath,
        token: &VersionToken,
        len: u64,
        sink: &mut dyn ReadSink,
    ) -> Result<()> {
        self.read_with_fault(path, token, 0..len, true, sink).await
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

    async fn mkdir(&self, path: &StorePath) -> Result<()> {
        self.inject(Operation::Mkdir, path, self.inner.mkdir(path)).await
    }

    fn kept_attributes(&self) -> KeptAttributes {
        self.inner.kept_attributes()
    }

    async fn set_attributes(&self, path: &StorePath, change: &AttributeChange) -> Result<()> {
        self.inject(Operation::SetAttributes, path, self.inner.set_attributes(path, change)).await
    }

    async fn delete_file(&self, path: &StorePath) -> Result<()> {
        self.inject(Operation::DeleteFile, path, self.inner.delete_file(path)).await
    }

    async fn delete_dir(&self, path: &StorePath, depth: Depth) -> Result<()> {
        self.inject(Operation::DeleteDir, path, self.inner.delete_dir(path, depth)).await
    }

    async fn rename(&self, from: &StorePath, to: &StorePath, condition: &Condition) -> Result<Stat> {
        self.inject(Operation::Rename, from, self.inner.rename(from, to, condition)).await
    }

    async fn finish_rename(&self, from: &StorePath, to: &StorePath, began_ms: u64) -> Result<Stat> {
        self.inject(Operation::Rename, from, self.inner.finish_rename(from, to, began_ms)).await
    }

    async fn stage(&self, path: &StorePath, file_id: FileId, len_hint: Option<u64>) -> Result<Box<dyn Staged>> {
        let inner = self.inject(Operation::Stage, path, self.inner.stage(path, file_id, len_hint)).await?;
        Ok(Box::new(FaultyStaged { inner, path: path.clone(), hook: Arc::clone(&self.hook) }))
    }

    async fn publish(&self, record: &StagedRecord, condition: &Condition) -> Result<VersionToken> {
        self.inject(Operation::Publish, &record.path, self.inner.publish(record, condition)).await
    }

    async fn settle(&self, record: &StagedRecord) -> Result<Settled> {
        self.inject(Operation::Settle, &record.path, self.inner.settle(record)).await
    }

    async fn sweep(&self, dead: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync)) -> Result<SweepReport> {
        self.inner.sweep(dead).await
    }

    fn local(&self) -> Option<&dyn LocalReads> {
        self.inner.local()
    }
}

struct FaultyStaged {
    inner: Box<dyn Staged>,
    path: StorePath,
    hook: Hook,
}

#[async_trait]
impl Staged for FaultyStaged {
    fn record(&self) -> StagedRecord {
        self.inner.record()
    }

    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        inject(&self.hook, Operation::Write, &self.path, self.inner.write(bytes)).await
    }

    async fn copy(&mut self, from: &StorePath, token: &VersionToken, len: u64) -> Result<()> {
        inject(&self.hook, Operation::Write, &self.path, self.inner.copy(from, token, len)).await
    }

    async fn append_copy(&mut self, from: &StorePath, token: &VersionToken, len: u64, range: Range<u64>) -> Result<()> {
        inject(&self.hook, Operation::Write, &self.path, self.inner.append_copy(from, token, len, range)).await
    }

    async fn seal(&mut self) -> Result<StagedRecord> {
        inject(&self.hook, Operation::Seal, &self.path, self.inner.seal()).await
    }

    async fn publish(&mut self, condition: &Condition) -> Result<VersionToken> {
        inject(&self.hook, Operation::Publish, &self.path, self.inner.publish(condition)).await
    }

    async fn abandon(&mut self) -> Result<()> {
        self.inner.abandon().await
    }
}
