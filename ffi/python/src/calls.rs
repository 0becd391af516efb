//! Runs client calls for an asyncio event loop. The loop's own thread drives them, so no other thread needs the GIL.

use crate::call::{call, exception};
use crate::client::{Client, create_options};
use crate::file_info::FileInfo;
use crate::process::ProcessOwned;
use citius_client::{AsyncClient, Error, Status};
use futures::future::{AbortHandle, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use pyo3::IntoPyObjectExt as _;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use rustix::event::{EventfdFlags, eventfd};
use std::collections::HashMap;
use std::ops::Range;
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

/// The client calls in flight on one event loop. Each I/O method starts a call and returns its number; `poll` returns
/// the results.
#[pyclass(frozen, module = "citius._citius")]
pub(crate) struct Calls {
    state: ProcessOwned<Mutex<State>>,
    event: Arc<Event>,
}

struct State {
    client: AsyncClient,
    /// The calls in flight. A cancelled call yields `None`.
    running: FuturesUnordered<BoxFuture<'static, Option<Ended>>>,
    cancellers: HashMap<u64, AbortHandle>,
    last_number: u64,
}

/// The number of a call, and its result.
type Ended = (u64, Result<Value, Error>);

#[derive(IntoPyObject)]
enum Value {
    Length(u64),
    Bytes(Vec<u8>),
    Info(FileInfo),
    Infos(Vec<FileInfo>),
}

/// An eventfd that is readable while a call can make progress.
struct Event(OwnedFd);

impl Wake for Event {
    fn wake(self: Arc<Self>) {
        // The write fails only if the counter is full, and then the eventfd is readable anyway.
        let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }
}

#[pymethods]
impl Calls {
    #[new]
    fn new(py: Python<'_>, client: &Client) -> PyResult<Self> {
        let client = client.0.client(py)?.as_async().clone();
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).map_err(std::io::Error::from)?;
        let state = State { client, running: FuturesUnordered::new(), cancellers: HashMap::new(), last_number: 0 };
        Ok(Self { state: ProcessOwned::new(Mutex::new(state)), event: Arc::new(Event(event)) })
    }

    /// The descriptor that is readable when `poll` must be called.
    fn fileno(&self) -> RawFd {
        self.event.0.as_raw_fd()
    }

    /// Drives the calls without waiting. Returns those that have ended, each with its number and its value or
    /// exception.
    fn poll(&self, py: Python<'_>) -> PyResult<Vec<(u64, Py<PyAny>)>> {
        let state = self.state()?;
        let waker = Waker::from(Arc::clone(&self.event));
        let ended = call(py, || {
            let _ = rustix::io::read(&self.event.0, &mut [0; size_of::<u64>()]);
            let mut state = state.lock();
            let mut ended = Vec::new();
            while let Poll::Ready(Some(result)) = state.running.poll_next_unpin(&mut Context::from_waker(&waker)) {
                ended.extend(result.filter(|(number, _)| state.cancellers.remove(number).is_some()));
            }
            Ok(ended)
        })?;
        let convert = |(number, result): Ended| match result {
            Ok(value) => Ok((number, value.into_py_any(py)?)),
            Err(error) => Ok((number, exception(&error).into_py_any(py)?)),
        };
        ended.into_iter().map(convert).collect()
    }

    /// Cancels a call, unless it has finished. A cancelled write or other modification may still take effect.
    fn cancel(&self, number: u64) -> PyResult<()> {
        self.state()?.lock().cancellers.remove(&number).iter().for_each(AbortHandle::abort);
        Ok(())
    }

    fn stat(&self, path: String) -> PyResult<u64> {
        self.start(|client| async move {
            let info = client.stat(&path).await?;
            Ok(Value::Info(FileInfo::new(info.path.clone(), &info)))
        })
    }

    fn list(&self, path: String) -> PyResult<u64> {
        self.start(|client| async move {
            let entries = client.list(&path)?.into_stream().map_ok(|entry| FileInfo::listed(&path, &entry));
            entries.try_collect().await.map(Value::Infos)
        })
    }

    /// Reads the bytes `[start:end]` of a file, with the meaning of a Python slice.
    fn read(&self, path: String, start: Option<i64>, end: Option<i64>) -> PyResult<u64> {
        self.start(|client| async move {
            let read = match read_slice(&client, &path, start, end).await {
                // The file was replaced during the read. Retry once: the new open makes the master check the
                // under-store, and so finds the current version.
                Err(error) if error.status() == Status::VersionChanged => read_slice(&client, &path, start, end).await,
                read => read,
            };
            read.map(Value::Bytes)
        })
    }

    /// Writes a whole file, and creates its parent directories.
    fn write(&self, path: String, content: PyBackedBytes, overwrite: bool, write_type: Option<&str>) -> PyResult<u64> {
        let options = create_options(overwrite, write_type)?;
        self.start(|client| async move { Ok(Value::Length(client.write_file(&path, &content, options).await?.length)) })
    }
}

impl Calls {
    fn state(&self) -> PyResult<&Mutex<State>> {
        self.state.get().ok_or_else(|| PyRuntimeError::new_err("a forked process needs an event loop of its own"))
    }

    fn start<Call>(&self, call: impl FnOnce(AsyncClient) -> Call) -> PyResult<u64>
    where
        Call: Future<Output = Result<Value, Error>> + Send + 'static,
    {
        let mut state = self.state()?.lock();
        state.last_number += 1;
        let number = state.last_number;
        let (call, canceller) = abortable(call(state.client.clone()));
        state.running.push(call.map(move |result| Some((number, result.ok()?))).boxed());
        state.cancellers.insert(number, canceller);
        self.event.wake_by_ref();
        Ok(number)
    }
}

async fn read_slice(client: &AsyncClient, path: &str, start: Option<i64>, end: Option<i64>) -> Result<Vec<u8>, Error> {
    if (start, end) == (None, None) {
        return client.read_file(path).await;
    }
    let file = client.open(path).await?;
    let range = slice_of(file.len(), start, end);
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start).await.map(|()| bytes)
}

/// The offsets that the Python slice `[start:end]` selects in `length` bytes.
pub(crate) fn slice_of(length: u64, start: Option<i64>, end: Option<i64>) -> Range<u64> {
    let offset = |at: i64| u64::try_from(at).unwrap_or_else(|_| length.saturating_add_signed(at)).min(length);
    let start = start.map_or(0, offset);
    start..end.map_or(length, offset).max(start)
}
