//! The connection of a `Client`. A forked process makes its own when it first needs one.

use crate::call::call;
use crate::process::ProcessOwned;
use citius_client::{Client, Config, Endpoint, PathResolver, SharedReads};
use parking_lot::Mutex;
use pyo3::{PyResult, Python};
use std::collections::BTreeMap;

/// The client of this process, and what is needed to connect again.
pub(crate) struct Connection {
    endpoint: Endpoint,
    config: Config,
    pub(crate) resolver: PathResolver,
    /// Locked only by threads that are attached to the interpreter, and never during a call. `os.fork` runs in such a
    /// thread, so the lock is free in the forked process.
    client: Mutex<ProcessOwned<Client>>,
}

/// Lets all clients of a cluster in this process share their earlier reads. fsspec makes a client for each thread and each set
/// of options, so a program may read and write through different ones without knowing it.
fn with_reads_of_process(_: Python<'_>, endpoint: &Endpoint, config: &Config) -> Config {
    /// Locked as [`Connection::client`] is. Each value has the id of the process that has used it last.
    static READS: Mutex<BTreeMap<String, (u32, SharedReads)>> = Mutex::new(BTreeMap::new());
    let mut all = READS.lock();
    let (process, reads) = all.entry(endpoint.master.clone()).or_default();
    if *process != std::process::id() {
        (*process, *reads) = (std::process::id(), reads.after_fork());
    }
    Config { shared_reads: Some(reads.clone()), ..config.clone() }
}

impl Connection {
    /// Connects to a master.
    pub(crate) fn new(py: Python<'_>, endpoint: Endpoint, config: Config, resolver: PathResolver) -> PyResult<Self> {
        let of_process = with_reads_of_process(py, &endpoint, &config);
        let client = call(py, || Client::connect(endpoint.clone(), of_process.clone()))?;
        Ok(Self { endpoint, config, resolver, client: Mutex::new(ProcessOwned::new(client)) })
    }

    /// `HOST:PORT` of the master.
    pub(crate) fn address(&self) -> &str {
        &self.endpoint.master
    }

    /// The client of this process.
    pub(crate) fn client(&self, py: Python<'_>) -> PyResult<Client> {
        if let Some(client) = self.client.lock().get() {
            return Ok(client.clone());
        }
        let mut endpoint = self.endpoint.clone();
        // The configured masters may be gone by now.
        if let Some(masters) = self.client.lock().inherited().and_then(Client::masters_after_fork) {
            endpoint.master = masters;
        }
        let of_process = with_reads_of_process(py, &self.endpoint, &self.config);
        let client = call(py, || Client::connect(endpoint.clone(), of_process.clone()))?;
        let mut current = self.client.lock();
        if let Some(earlier) = current.get() {
            // Another thread has connected meanwhile.
            return Ok(earlier.clone());
        }
        *current = ProcessOwned::new(client.clone());
        Ok(client)
    }
}
