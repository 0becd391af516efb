//! `Bulk`: calls for many files, which the calling thread keeps in flight together.
//!
//! Each method returns a value or an exception for each item that it has begun, in the order of the items.

use crate::call::{call, exception};
use crate::calls::slice_of;
use crate::client::{Client, create_options};
use crate::connection::Connection;
use crate::file_info::FileInfo;
use citius_client::raw::wire::store_location;
use citius_client::{
    AsyncClient, Attributes, CALLS_IN_FLIGHT_MAX, CreateOptions, Error, Status, change_in_parallel, in_parallel,
    mount_of, wait,
};
use pyo3::IntoPyObjectExt as _;
use pyo3::exceptions::{PyOSError, PyStopIteration};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use std::cell::Cell;
use std::sync::Arc;

/// The most bytes that a download reads at a time.
const CHUNK_BYTES: usize = 4 << 20;

/// The start and the end of a Python slice.
type Slice = (Option<i64>, Option<i64>);
type PathAndMode = (String, Option<u32>);
type Results = PyResult<Vec<Py<PyAny>>>;

/// The calls of a client for many files.
#[pyclass(frozen, module = "citius._citius")]
pub(crate) struct Bulk(Arc<Connection>);

#[pymethods]
#[allow(clippy::needless_pass_by_value, reason = "PyO3 cannot lend lists")]
impl Bulk {
    #[new]
    fn new(client: &Client) -> Self {
        Self(Arc::clone(&client.0))
    }

    fn stat(&self, py: Python<'_>, paths: Vec<String>) -> Results {
        let client = self.0.client(py)?;
        let found = call(py, || Ok(Vec::from_iter(client.stat_all(&paths))))?;
        let infos = found.into_iter().map(|(_, info)| info.map(|info| FileInfo::new(info.path.clone(), &info)));
        to_python(py, infos.map(|info| info.map_err(|error| exception(&error))))
    }

    /// The entries of each directory whose names begin with `prefix`.
    fn list_prefix(&self, py: Python<'_>, paths: Vec<String>, prefix: &str) -> Results {
        let client = self.0.client(py)?;
        let listings =
            call(py, || client.list_prefix_in_all(&paths, prefix, |path, entry| Some(FileInfo::listed(path, entry))))?;
        to_python(py, listings.into_iter().map(|listed| listed.map(|found| found.0).map_err(|error| exception(&error))))
    }

    /// The entries of a directory whose whole tree is about to be listed.
    fn list_top(&self, py: Python<'_>, path: &str) -> PyResult<Vec<FileInfo>> {
        let client = self.0.client(py)?;
        let began = client.config().runtime.lease_time();
        call(py, || client.list(path)?.in_walk(began, true).map(|entry| Ok(FileInfo::listed(path, &entry?))).collect())
    }

    /// Where each path is stored, by the URI of its mount. Stores on different servers can give the same answer.
    fn locate(&self, py: Python<'_>, paths: Vec<String>) -> PyResult<Vec<String>> {
        let client = self.0.client(py)?;
        let mounts = call(py, || client.mounts())?;
        let locate = |path: &String| {
            let stored = mount_of(&mounts, path).and_then(|mount| {
                Some(format!("{}/{}", store_location(&mount.uri).trim_end_matches('/'), mount.store_path(path)?))
            });
            stored.as_deref().unwrap_or(path).trim_end_matches('/').to_owned()
        };
        Ok(paths.iter().map(locate).collect())
    }

    /// Reads slices of files. With `stops`, no read begins after a failure.
    fn read(&self, py: Python<'_>, files: Vec<(String, Vec<Slice>)>, stops: bool) -> Results {
        self.run(py, async |client| {
            let read = async |(path, slices): &(String, Vec<Slice>)| match read_slices(client, path, slices).await {
                Err(error) if error.status() == Status::VersionChanged => read_slices(client, path, slices).await,
                read => read,
            };
            in_parallel(&files, CALLS_IN_FLIGHT_MAX, |read: &Result<_, _>| stops && read.is_err(), read).await
        })
    }

    /// Makes directories and their parents, until one fails.
    fn mkdir(&self, py: Python<'_>, paths: Vec<String>) -> Results {
        self.run(py, async |client| {
            let make = async |path: &String| client.mkdir(path, true).await;
            change_in_parallel(&paths, |path| [path.as_str()], Result::is_err, make).await
        })
    }

    /// Makes the copies of directories, until one fails.
    fn copy_directories(&self, py: Python<'_>, pairs: Vec<(String, String)>) -> Results {
        self.run(py, async |client| {
            let copy = async |(from, to): &(String, String)| client.copy_directory(from, to).await;
            change_in_parallel(&pairs, |(_, to)| [to.as_str()], Result::is_err, copy).await
        })
    }

    /// The same for local directories, of which each is given by its mode.
    fn upload_directories(&self, py: Python<'_>, pairs: Vec<(Option<u32>, String)>) -> Results {
        self.run(py, async |client| {
            let copy = async |(mode, to): &(Option<u32>, String)| client.copy_local_directory(*mode, to).await;
            change_in_parallel(&pairs, |(_, to)| [to.as_str()], Result::is_err, copy).await
        })
    }

    /// The mode for the copy at `to` of a local file with the mode `source`, or `None` for the default.
    fn mode_of_upload(&self, py: Python<'_>, source: Option<u32>, to: &str) -> PyResult<Option<u32>> {
        let client = self.0.client(py)?;
        call(py, || client.mode_of_copy(source, to))
    }

    /// The mode for a local copy of a file with the mode `source`, or `None` for the default.
    #[staticmethod]
    fn mode_of_download(source: Option<u32>) -> Option<u32> {
        citius_client::closed_mode(source)
    }

    /// Deletes paths, until one fails.
    fn delete(&self, py: Python<'_>, paths: Vec<String>, recursive: bool) -> Results {
        self.run(py, async |client| {
            let delete = async |path: &String| client.delete(path, recursive).await;
            change_in_parallel(&paths, |path| [path.as_str()], Result::is_err, delete).await
        })
    }

    /// Renames paths over their targets, until one fails.
    fn rename(&self, py: Python<'_>, pairs: Vec<(String, String)>) -> Results {
        self.run(py, async |client| {
            let rename = async |(from, to): &(String, String)| client.rename(from, to, true).await;
            change_in_parallel(&pairs, |(from, to)| [from.as_str(), to.as_str()], Result::is_err, rename).await
        })
    }

    /// Copies files over their targets, until one fails. With `skips_missing`, a missing file does not stop the others.
    fn copy(&self, py: Python<'_>, pairs: Vec<(String, String)>, files_max: usize, skips_missing: bool) -> Results {
        let options = create_options(true, None)?;
        let stops = |error: &Error| !(skips_missing && error.status() == Status::NotFound);
        self.run(py, async |client| {
            let copy = async |(from, to): &(String, String)| {
                client.copy(&client.open(from).await?, to, options, |_| true).await.map(drop)
            };
            in_parallel(&pairs, files_max, |copied: &Result<_, _>| copied.as_ref().is_err_and(stops), copy).await
        })
    }

    /// Writes files, until one fails. Each has the mode of its source, and a generator that yields its chunks and then an
    /// empty one. The generator is resumed once more when the file is published.
    fn upload(
        &self,
        py: Python<'_>,
        files: Vec<(PathAndMode, Py<PyAny>)>,
        files_max: usize,
        overwrite: bool,
        write_type: Option<&str>,
    ) -> Results {
        let options = create_options(overwrite, write_type)?;
        self.transfer(py, &files, files_max, async |client, (path, mode), source| {
            upload(client, path, *mode, options, source).await
        })
    }

    /// Reads files, until one fails. Each has a generator that yields a guess of the length. It is sent the length, the
    /// chunks, and then an empty one.
    fn download(&self, py: Python<'_>, files: Vec<(String, Py<PyAny>)>, files_max: usize) -> Results {
        self.transfer(py, &files, files_max, async |client, path, target| download(client, path, target).await)
    }
}

impl Bulk {
    fn run<T: Send + for<'py> IntoPyObject<'py>>(
        &self,
        py: Python<'_>,
        calls: impl AsyncFnOnce(&AsyncClient) -> Vec<Result<T, Error>> + Send,
    ) -> Results {
        let client = self.0.client(py)?;
        let results = call(py, || wait(calls(client.as_async())))?;
        to_python(py, results.into_iter().map(|result| result.map_err(|error| exception(&error))))
    }

    fn transfer<F: Sync>(
        &self,
        py: Python<'_>,
        files: &[(F, Py<PyAny>)],
        files_max: usize,
        transfer: impl AsyncFn(&AsyncClient, &F, &LocalSide<'_>) -> PyResult<()> + Sync,
    ) -> Results {
        let client = self.0.client(py)?;
        let results = call(py, || {
            let interruption = Cell::new(None);
            let run = async |(file, generator): &(F, Py<PyAny>)| {
                transfer(client.as_async(), file, &LocalSide { generator, interruption: &interruption }).await
            };
            wait(in_parallel(files, files_max, Result::is_err, run))
                .map(|results| interruption.take().map_or(Ok(results), Err))
        })??;
        to_python(py, results.into_iter())
    }
}

/// The generator that reads or writes the local file of a transfer, and reports the progress.
struct LocalSide<'a> {
    generator: &'a Py<PyAny>,
    /// The exception that ends all transfers of the call, such as `KeyboardInterrupt`.
    interruption: &'a Cell<Option<PyErr>>,
}

impl LocalSide<'_> {
    /// Resumes the generator. Returns what it yields, or `None` if it has ended.
    fn send<T>(
        &self,
        value: impl for<'py> IntoPyObject<'py>,
        read: fn(&Bound<'_, PyAny>) -> Option<T>,
    ) -> PyResult<Option<T>> {
        Python::attach(|py| {
            let resumed = match self.interruption.take() {
                Some(earlier) => Err(earlier),
                None => self.generator.bind(py).call_method1("send", (value.into_py_any(py)?,)),
            };
            match resumed {
                Ok(yielded) => Ok(read(&yielded)),
                Err(end) if end.is_instance_of::<PyStopIteration>(py) => Ok(None),
                Err(error) if error.is_instance_of::<PyOSError>(py) => Err(error),
                Err(error) => {
                    self.interruption.set(Some(error.clone_ref(py)));
                    Err(error)
                }
            }
        })
    }

    fn next_chunk(&self) -> PyResult<Option<PyBackedBytes>> {
        Ok(self.send(None::<u8>, |chunk| chunk.extract::<PyBackedBytes>().ok())?.filter(|chunk| !chunk.is_empty()))
    }
}

async fn upload(
    client: &AsyncClient,
    path: &str,
    source_mode: Option<u32>,
    options: CreateOptions,
    source: &LocalSide<'_>,
) -> PyResult<()> {
    let failed = |error: Error| exception(&error);
    // A source that cannot be read must leave no directories.
    let mut next = source.next_chunk()?;
    let mode = client.mode_of_copy(source_mode, path).await.map_err(failed)?;
    let mut writer = client.create_with(path, options, &Attributes::of_mode(mode).into()).await.map_err(failed)?;
    let appended: PyResult<()> = async {
        while let Some(chunk) = next.take() {
            writer.append(&chunk).await.map_err(failed)?;
            next = source.next_chunk()?;
        }
        Ok(())
    }
    .await;
    if appended.is_err() {
        writer.abort().await;
        return appended;
    }
    writer.close().await.map_err(failed)?;
    source.next_chunk().map(drop)
}

async fn download(client: &AsyncClient, path: &str, target: &LocalSide<'_>) -> PyResult<()> {
    let failed = |error: Error| exception(&error);
    let guess = target.send(None::<u8>, |length| length.extract::<usize>().ok())?.unwrap_or(0);
    let file = client.open(path).await.map_err(failed)?;
    let mut buffer = vec![0; guess.saturating_add(1).min(CHUNK_BYTES)];
    let mut offset = 0;
    loop {
        let count = file.read_at(&mut buffer, offset).await.map_err(failed)?;
        // Asked before the first read, the length would keep the file from following a replacement.
        if offset == 0 {
            target.send(file.len(), |_| Some(()))?;
        }
        if count > 0 {
            target.send(&buffer[..count], |_| Some(()))?;
        }
        if count < buffer.len() {
            return target.send(&buffer[..0], |_| Some(())).map(drop);
        }
        offset += count as u64;
        buffer.resize(CHUNK_BYTES, 0);
    }
}

async fn read_slices(client: &AsyncClient, path: &str, slices: &[Slice]) -> Result<Vec<Vec<u8>>, Error> {
    let file = client.open(path).await?;
    let ranges: Vec<_> = slices.iter().map(|&(start, end)| slice_of(file.len(), start, end)).collect();
    let mut contents: Vec<_> = ranges.iter().map(|range| vec![0; (range.end - range.start) as usize]).collect();
    let starts = ranges.iter().map(|range| range.start);
    file.readv(&mut Vec::from_iter(starts.zip(contents.iter_mut().map(Vec::as_mut_slice)))).await?;
    Ok(contents)
}

fn to_python<T: for<'py> IntoPyObject<'py>>(py: Python<'_>, results: impl Iterator<Item = PyResult<T>>) -> Results {
    results.map(|result| result.map_or_else(|error| error.into_py_any(py), |value| value.into_py_any(py))).collect()
}
