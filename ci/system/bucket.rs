//! A prefix in the bucket of an S3 server. Tests mount it, and read and write it without Citius.

use crate::support::Process;
use citius_testbed::servers::{AuthProxy, Credential, S3Bucket, SeaweedFs};
use citius_understore::{Condition, FileId, OrphanedWrite, StorePath, UnderStore};
use futures::{TryStreamExt, stream};
use std::sync::{Arc, Mutex, Weak};
use tokio::runtime::Runtime;

/// Maximum number of parallel uploads.
const PUTS_IN_FLIGHT_MAX: usize = 64;

struct Server {
    bucket: S3Bucket,
    /// `None` if a parent process runs the server.
    process: Option<SeaweedFs>,
    runtime: Runtime,
}

/// A prefix of a server's bucket.
pub(crate) struct Prefix {
    server: Arc<Server>,
    name: String,
    store: Arc<dyn UnderStore>,
}

impl Server {
    fn start() -> Self {
        let runtime = Runtime::new().unwrap();
        let process = runtime.block_on(SeaweedFs::start()).unwrap();
        Self { bucket: process.s3().clone(), process: Some(process), runtime }
    }

    /// The server of the whole run, or else that of the tests in this process.
    fn shared() -> Arc<Self> {
        // Weak, because a static is never dropped: the server must stop when the last test ends.
        static CURRENT: Mutex<Weak<Server>> = Mutex::new(Weak::new());
        let mut current = CURRENT.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        current.upgrade().unwrap_or_else(|| {
            let of_parent = |bucket| Self { bucket, process: None, runtime: Runtime::new().unwrap() };
            let server = Arc::new(S3Bucket::shared().map_or_else(Self::start, of_parent));
            *current = Arc::downgrade(&server);
            server
        })
    }
}

impl Prefix {
    /// A prefix on a server that other tests use too.
    pub(crate) fn new(name: &str) -> Self {
        let server = Server::shared();
        let name = if server.process.is_some() { name.to_owned() } else { format!("{}/{name}", std::process::id()) };
        Self::on(server, name)
    }

    /// A prefix on a new server, for a test that needs more of the server than its objects.
    pub(crate) fn alone(name: &str) -> Self {
        Self::on(Arc::new(Server::start()), name.to_owned())
    }

    fn on(server: Arc<Server>, name: String) -> Self {
        let store = citius_testbed::open(&server.bucket.mount(&name)).unwrap();
        Self { server, name, store }
    }

    pub(crate) fn uri(&self) -> String {
        format!("s3://{}/{}", self.server.bucket.name(), self.name)
    }

    pub(crate) fn options(&self) -> Vec<String> {
        self.options_at(self.endpoint())
    }

    /// Address of the server.
    pub(crate) fn endpoint(&self) -> &str {
        self.server.bucket.endpoint()
    }

    fn options_at(&self, endpoint: &str) -> Vec<String> {
        let (key, secret) = self.server.bucket.keys();
        [
            format!("aws_endpoint={endpoint}"),
            format!("aws_access_key_id={key}"),
            format!("aws_secret_access_key={secret}"),
            "aws_region=us-east-1".to_owned(),
            "aws_allow_http=true".to_owned(),
        ]
        .into_iter()
        .flat_map(|option| ["--option".to_owned(), option])
        .collect()
    }

    /// Starts a proxy that checks credentials. At first it accepts only the server's own keys.
    pub(crate) fn gate(&self) -> AuthProxy {
        let bucket = &self.server.bucket;
        let (id, secret) = bucket.keys();
        let gate = AuthProxy::for_s3(bucket).unwrap();
        gate.accept(Credential::keys(id, secret, None));
        gate
    }

    /// Sets a part of the bucket's configuration, such as `ownershipControls`. Use it only with [`Prefix::alone`].
    pub(crate) fn configure(&self, name: &str, xml: &'static str) {
        let Server { bucket, runtime, .. } = &*self.server;
        let query = format!("?{name}=");
        let answer = runtime.block_on(bucket.send("PUT".parse().unwrap(), &query, &[], xml.into())).unwrap();
        assert!(answer.status().is_success(), "{answer:?}");
    }

    /// Deletes the index of a directory, as `aws s3 sync --delete` would.
    pub(crate) fn delete_index(&self, directory: &str) {
        let (bucket, directory) = (self.store.bucket().unwrap(), StorePath::parse(directory).unwrap());
        let token = self.server.runtime.block_on(bucket.find_attributes(&directory)).unwrap().unwrap();
        self.server.runtime.block_on(bucket.delete_attributes(&directory, &token)).unwrap();
    }

    /// Creates (`PUT`) or deletes (`DELETE`) another bucket of the server, and returns its URI. Its name is that of the
    /// shared bucket followed by `suffix`.
    pub(crate) fn send_to_other_bucket(&self, method: &str, suffix: &str) -> String {
        let Server { bucket, runtime, .. } = &*self.server;
        runtime.block_on(bucket.send(method.parse().unwrap(), suffix, &[], "".into())).unwrap();
        format!("s3://{}{suffix}", bucket.name())
    }

    /// Keys of a user without write permission.
    pub(crate) fn guest(&self) -> (&str, &str) {
        self.server.process.as_ref().expect("use Prefix::alone").read_only_keys()
    }

    /// Starts `citius local` with this prefix at `/data`.
    pub(crate) fn local(&self) -> Process {
        self.local_at(self.endpoint())
    }

    /// Like [`Prefix::local`], with another address of the server, such as that of a proxy.
    pub(crate) fn local_at(&self, endpoint: &str) -> Process {
        let mount = vec!["--mount".to_owned(), format!("/data={}", self.uri())];
        let arguments = [mount, self.options_at(endpoint)].concat();
        Process::local(&arguments.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Mounts this prefix with the given sync interval.
    pub(crate) fn mount_at(&self, master: &Process, path: &str, sync_interval: &str) {
        self.mount_through(self.endpoint(), master, path, &["--sync-interval", sync_interval]);
    }

    /// Mounts this prefix through another address of the server, with additional arguments.
    pub(crate) fn mount_through(&self, endpoint: &str, master: &Process, path: &str, flags: &[&str]) {
        let uri = self.uri();
        let options = self.options_at(endpoint);
        let mut arguments = vec!["mount", "add", path, &uri];
        arguments.extend(flags.iter().copied().chain(options.iter().map(String::as_str)));
        master.run(&arguments);
    }

    /// Writes an object.
    pub(crate) fn put(&self, name: &str, bytes: Vec<u8>) {
        self.put_pieces(name, bytes.len() as u64, [bytes]);
    }

    /// Writes an object of `length` bytes in pieces, so that it is never in memory as a whole.
    pub(crate) fn put_pieces(&self, name: &str, length: u64, pieces: impl IntoIterator<Item = Vec<u8>>) {
        self.server.runtime.block_on(put(&*self.store, name, length, pieces)).unwrap();
    }

    /// Writes many small objects, given by name and content.
    pub(crate) fn put_all(&self, objects: impl IntoIterator<Item = (String, Vec<u8>)>) {
        let objects = stream::iter(objects.into_iter().map(Ok));
        let puts = objects.try_for_each_concurrent(PUTS_IN_FLIGHT_MAX, |(name, bytes)| {
            let store = Arc::clone(&self.store);
            async move {
                let put = tokio::spawn(async move { put(&*store, &name, bytes.len() as u64, [bytes]).await });
                put.await.unwrap()
            }
        });
        self.server.runtime.block_on(puts).unwrap();
    }

    /// Returns the paths of incomplete multipart uploads.
    pub(crate) fn uploads(&self) -> Vec<String> {
        let found = Mutex::new(Vec::new());
        let collect = |remnant: &OrphanedWrite| {
            if let OrphanedWrite::Upload { path, .. } = remnant {
                found.lock().unwrap().push(path.to_string());
            }
            false
        };
        self.server.runtime.block_on(self.store.sweep(&collect)).unwrap();
        found.into_inner().unwrap()
    }

    /// Returns the content of an object; `None` if it does not exist.
    pub(crate) fn get(&self, name: &str) -> Option<Vec<u8>> {
        self.try_get(name).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// Like [`Prefix::get`], for an object that may be replaced during the read.
    pub(crate) fn try_get(&self, name: &str) -> citius_understore::Result<Option<Vec<u8>>> {
        let path = StorePath::parse(name).unwrap();
        self.server.runtime.block_on(async {
            let stat = match self.store.stat(&path).await {
                Ok(stat) => stat,
                Err(error) if error.is_not_found() => return Ok(None),
                Err(error) => return Err(error),
            };
            let mut bytes = Vec::new();
            let mut sink = |_: u64, part: &[u8]| bytes.extend_from_slice(part);
            if stat.len > 0 {
                self.store.read(&path, &stat.token, 0..stat.len, &mut sink).await?;
            }
            Ok(Some(bytes))
        })
    }

    /// Deletes an object.
    pub(crate) fn delete(&self, name: &str) {
        self.server.runtime.block_on(self.store.delete_file(&StorePath::parse(name).unwrap())).unwrap();
    }

    /// Whether a file or directory exists.
    pub(crate) fn has(&self, name: &str) -> bool {
        let path = StorePath::parse(name).unwrap();
        match self.server.runtime.block_on(self.store.stat(&path)) {
            Err(error) if error.is_not_found() => false,
            found => found.map(|_| true).unwrap(),
        }
    }

    /// Returns the names in a directory, and whether each is a directory.
    pub(crate) fn entries(&self, dir: &str) -> Vec<(String, bool)> {
        let dir = StorePath::parse(dir).unwrap();
        let listed = self.server.runtime.block_on(self.store.list(&dir, "").try_collect::<Vec<_>>());
        let pages = match listed {
            Err(error) if error.is_not_found() => Vec::new(),
            listed => listed.unwrap(),
        };
        let entries = pages.into_iter().flat_map(|page| page.entries);
        entries.map(|entry| (entry.name, !entry.stat.is_file())).collect()
    }
}

async fn put(
    store: &dyn UnderStore,
    name: &str,
    length: u64,
    pieces: impl IntoIterator<Item = Vec<u8>>,
) -> citius_understore::Result<()> {
    let path = StorePath::parse(name)?;
    let mut staged = store.stage(&path, FileId([7; 16]), Some(length)).await?;
    for piece in pieces {
        staged.write(piece.into()).await?;
    }
    staged.publish(&Condition::Any).await?;
    Ok(())
}
