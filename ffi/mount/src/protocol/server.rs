//! Serves a mount until it is unmounted, or until it is asked to make way for the next server.
//!
//! One thread reads and starts all requests, so they queue for the locks of the `Vfs` in the kernel's order. So later
//! calls cannot overtake a FUSE `RELEASE`, which the kernel sends asynchronously after a close.
//!
//! That thread also finishes them: it waits for /dev/fuse and for the sockets of all running requests in one `poll`, so
//! a reply wakes no other thread. A request that copies many bytes, or keeps the thread busy, continues as a task of
//! tokio, so that it delays no other.

use super::interrupts::OnSignal;
use super::kernel::can_take_over;
use super::messages::{Buffers, Device, Opcode, Request, Timeouts};
use super::passthrough::HostKernel;
use super::processes::Processes;
use super::profile::Profiler;
use super::recalls::DIRECTORIES_MAX;
use super::retries::Retries;
use crate::accounts::{CommonAccount, HostAccounts};
use crate::mount::{Callers, Session};
use crate::tree::{Accounts, Handle, NodeId, Vfs};
use citius_client::{Asker, AsyncClient, LAST_REPORT_TIMEOUT, NamespacePath, SpoolSpace, TrafficMeter, WriteType};
use citius_rpc::{Runtime, System, Watched, block_on, boxed, measure};
use citius_wire::{BacklogInfo, Interface};
use core::panic::AssertUnwindSafe;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use rustix::event::Timespec;
use rustix::io::Errno;
use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{Notify, Semaphore, oneshot};

/// Reads and writes longer than this are normally handed from the thread that reads requests to other threads.
const INLINE_BYTES_MAX: u32 = 128 << 10;
/// The reader thread of a mount exits after this long without a request, which frees its buffer and its allocator
/// cache.
const THREAD_TIMEOUT: Duration = Duration::from_secs(1);
/// A request leaves the reader thread when it has used that thread for this long.
const READER_TIMEOUT: Duration = Duration::from_millis(1);
/// The pause before a retry when the process cannot get a thread or memory for a mount.
const SHORTAGE_INTERVAL: Duration = Duration::from_millis(200);
const JOIN_REQUEST_INTERVAL: Duration = Duration::from_secs(60);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How often a server that is shutting down checks whether it can exit.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The settings of a [`Server`].
pub struct ServerConfig {
    /// The directory of the namespace that the mount shows.
    pub root: NamespacePath,
    /// The write type, which says where a file's data is when `close` returns.
    pub write_type: WriteType,
    /// Whether a file whose name looks temporary is uploaded only after it is renamed. This applies to the write type
    /// `cache-through`, which otherwise uploads a file before `close` returns.
    pub holds_back_temporary: bool,
    /// Whether new files, mkdirs and deletes are acknowledged locally and sent to the cluster later; see
    /// [`Config`](crate::Config::writes_back).
    pub writes_back: bool,
    /// The local disk space and memory for buffering writes to open files.
    pub spool: SpoolSpace,
    /// How long the kernel may cache attributes that no metadata lease covers.
    pub attribute_timeout: Duration,
    /// Whether the kernel reads large cached files from the worker's memory by itself, where that is permitted.
    pub wants_passthrough: bool,
    /// Whether the kernel caches a directory's entries until the master revokes this mount's lease on that directory.
    /// See [`can_die_in_recall`](crate::can_die_in_recall).
    pub wants_leases: bool,
    /// How the programs on the mount get their permissions.
    pub callers: Callers,
    /// The owner shown for files that have none. Default: the user of this process.
    pub default_uid: Option<u32>,
    /// The same for the group.
    pub default_gid: Option<u32>,
}

/// The server of one mount. It needs tokio, and a process can have many.
pub struct Server {
    client: AsyncClient,
    pub(crate) callers: Callers,
    pub(crate) vfs: Vfs,
    pub(crate) device: Device,
    /// A second descriptor of /dev/fuse, which the reader thread watches.
    requests: Watched,
    /// See [`Session::number`].
    pub(crate) number: Option<String>,
    pub(crate) timeouts: Timeouts,
    pub(crate) wants_passthrough: bool,
    pub(crate) wants_leases: bool,
    pub(crate) retries: Retries,
    pub(crate) recall_turns: Semaphore,
    /// Keeps invalidations of the kernel's cache in order. A lease recall holds this lock from when it decides to
    /// invalidate a node's attributes until it has notified the kernel.
    pub(crate) recalling: Mutex<()>,
    pub(crate) meter: Arc<TrafficMeter>,
    pub(super) profiler: Profiler,
    processes: Processes,
    calls: Mutex<Calls>,
}

#[derive(Default)]
struct Calls {
    /// The running requests, by their `unique` id. The map needs no limit: each request either blocks a program's
    /// thread, or is a background request, of which the kernel sends only a limited number at once.
    running: HashMap<u64, RunningCall>,
    /// The number of running background operations that the server started itself, each with an [`OwnWork`] guard.
    own_work: usize,
    /// Whether all further requests are left to the next server.
    is_closed: bool,
    /// Whether the server is shutting down. It then starts no background work, and accepts only requests that running
    /// work may be waiting for.
    is_draining: bool,
}

/// A guard for work that the server starts itself, such as invalidating a kernel cache. The kernel may block such work
/// until other FUSE requests are answered, so the server keeps serving while a guard exists.
pub(crate) struct OwnWork<'a>(&'a Mutex<Calls>);

impl Drop for OwnWork<'_> {
    fn drop(&mut self) {
        self.0.lock().own_work -= 1;
    }
}

struct RunningCall {
    opcode: Opcode,
    signalled: Arc<Notify>,
    /// Whether the call is currently just waiting for a file lock, and so is safe to abandon. At other times, the same
    /// call may be publishing buffered writes.
    is_waiting: bool,
}

/// A request that runs on the reader thread. If that thread gives it up or ends, it continues as a task.
struct LocalCall {
    answer: Option<BoxFuture<'static, ()>>,
    busy_time: Duration,
}

type LocalCalls = FuturesUnordered<LocalCall>;

impl Future for LocalCall {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let began = Instant::now();
        if self.answer.as_mut().is_none_or(|answer| answer.poll_unpin(context).is_ready()) {
            self.answer = None;
            return Poll::Ready(());
        }
        self.busy_time += began.elapsed();
        if self.busy_time < READER_TIMEOUT { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for LocalCall {
    fn drop(&mut self) {
        self.answer.take().map(tokio::spawn);
    }
}

impl RunningCall {
    /// Whether the process can exit during this call without leaving anything half done.
    fn can_be_dropped(&self) -> bool {
        use Opcode::{GetAttr, Lookup, OpenDir, Read, ReadDirPlus, StatFs};
        self.is_waiting || matches!(self.opcode, GetAttr | Lookup | OpenDir | Read | ReadDirPlus | StatFs)
    }
}

impl Calls {
    fn admits(&self, opcode: Opcode) -> bool {
        use Opcode::{Read, Write};
        // A running call may invalidate a file's page cache, which blocks until the file's pending reads and writes are
        // answered. So while such a call runs, accept reads and writes even during shutdown.
        let may_drop_pages =
            || self.running.values().any(|call| !call.is_waiting && !matches!(call.opcode, Read | Write));
        !self.is_closed
            && (!self.is_draining || self.own_work > 0 || matches!(opcode, Read | Write) && may_drop_pages())
    }
}

impl Server {
    /// Prepares to serve a new mount, or takes one over from a previous server process. Each mount needs its own
    /// `client`, because locks and leases belong to the client. `drafts_dir` stores the unpublished changes of open
    /// files, and must stay the same across restarts. It is created if it is missing.
    ///
    /// # Errors
    /// If the mount cannot be taken over.
    #[boxed]
    pub async fn new(
        client: AsyncClient,
        config: ServerConfig,
        session: Session,
        drafts_dir: &Path,
    ) -> io::Result<Arc<Self>> {
        let ServerConfig { attribute_timeout, callers, spool, .. } = config;
        let Session { device, nodes, number } = session;
        let acts_for_callers = callers == Callers::ClusterUsers;
        let [users, groups]: [Box<dyn Accounts>; 2] = match callers.common_ids() {
            Some((uid, gid)) => {
                [uid, gid].map(|id| Box::new(CommonAccount { id, name: client.config().acts_for.clone() }) as _)
            }
            None => {
                [Box::new(HostAccounts::users(config.default_uid)), Box::new(HostAccounts::groups(config.default_gid))]
            }
        };
        let spool = spool.saving_in(drafts_dir).unwrap_or_else(|error| {
            tracing::warn!(%error, "files that are open for writing will not outlast a crash: check --spool-dir");
            spool
        });
        let kernel = Box::new(HostKernel::new(device.try_clone()?)?);
        let vfs = Vfs::new(
            client.clone(),
            crate::tree::Config {
                root: config.root,
                write_type: config.write_type,
                holds_back_temporary: config.holds_back_temporary,
                writes_back: config.writes_back,
                spool,
                users,
                groups,
                kernel,
                acts_for_callers,
                attribute_timeout,
                kernel_checks_modes: callers.common_ids().is_none(),
            },
            nodes.into(),
        )?;
        // The kernel has one attribute cache for all users, so turn it off if users have different permissions.
        let attributes = if acts_for_callers { Duration::ZERO } else { attribute_timeout };
        let timeouts = Timeouts { names: attribute_timeout, attributes };
        let retries = Retries::new(vfs.is_taken_over());
        let server = Arc::new(Self {
            client,
            callers,
            vfs,
            requests: Watched::new(device.try_clone()?),
            device: Device::new(device)?,
            number,
            timeouts,
            wants_passthrough: config.wants_passthrough,
            wants_leases: config.wants_leases,
            retries,
            recall_turns: Semaphore::new(DIRECTORIES_MAX),
            recalling: Mutex::default(),
            meter: TrafficMeter::new(Interface::Fuse, None).into(),
            profiler: Profiler::default(),
            processes: Processes::default(),
            calls: Mutex::default(),
        });
        if server.vfs.is_taken_over() {
            if let Err(error) = server.vfs.abort_previous_writers().await {
                tracing::warn!(%error, "the files that the previous server was writing stay busy for a minute");
            }
            if let Err(error) = server.device.resend() {
                server.rescue_open_files().await;
                return Err(io::Error::other(format!("cannot take the mount over: {error}")));
            }
            // Metadata leases need a kernel that can expire cached directory entries on request. Any kernel that
            // supports `resend`, which has just succeeded, is new enough for that too.
            server.enable_leases();
        }
        Ok(server)
    }

    /// Publishes what it can of the drafts that the previous server has saved, before the mount ends.
    async fn rescue_open_files(&self) {
        tokio::select! {
            () = self.vfs.publish_unclosed() => {}
            () = self.vfs.write_back() => {}
        }
    }

    /// Serves until the unmount.
    ///
    /// # Errors
    /// If /dev/fuse cannot be read.
    #[boxed]
    pub async fn run(self: Arc<Self>) -> io::Result<()> {
        let serve = async {
            self.read_until_unmounted().await?;
            self.vfs.end_write_back();
            self.close_when(|| !self.vfs.has_queued_changes()).await;
            io::Result::Ok(())
        };
        tokio::select! {
            served = serve => served?,
            () = self.vfs.write_back() => {}
            _ = futures::future::join(self.vfs.resume_drafts(), self.vfs.restore_locks()) => {}
            () = self.meter.keep_reporting(&self.client, || self.meter.note_spool(self.vfs.spool())) => {}
            () = self.follow_recalls() => {}
            () = self.publish_logs() => {}
            () = self.copy_scratch_files() => {}
            () = self.ask_for_joins() => {}
        }
        self.vfs.finish().await.map_err(io::Error::other)
    }

    /// Never returns. It has the interval of `publish_logs`, so that an idle mount wakes up once for both.
    async fn copy_scratch_files(&self) {
        loop {
            tokio::time::sleep(crate::tree::LOG_CHECK_INTERVAL).await;
            self.vfs.copy_open_scratch_files().await;
        }
    }

    /// Periodically asks this host's worker to keep each large cached file in a single memfd, as passthrough requires.
    /// Repeating the request reaches a worker that starts later. Never returns.
    async fn ask_for_joins(&self) {
        while self.wants_passthrough && super::passthrough::can_pass_through() {
            // Ignore errors, because files can still be read without passthrough.
            drop(self.client.join_local_files().await);
            tokio::time::sleep(JOIN_REQUEST_INTERVAL).await;
        }
        core::future::pending().await
    }

    /// Ends the work of a mount: reports its last traffic, and waits until its changes have been uploaded to the
    /// under-stores. Periodically logs how much is left.
    ///
    /// # Errors
    /// If an under-store refuses the changes, or no upload finishes within the client's timeout. The cluster keeps the
    /// changes and goes on trying.
    #[boxed]
    pub async fn wait_for_backlog(&self) -> io::Result<()> {
        self.client.report_now(Some(&self.meter), LAST_REPORT_TIMEOUT).await;
        let mut reported = Instant::now();
        let report = |left: &BacklogInfo| {
            if left.files > 0 && reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                tracing::warn!(changes = left.files, bytes = left.bytes, "the mount waits for its under-store");
            }
        };
        let unsafe_changes = |error| io::Error::other(format!("not all changes are in their under-store: {error}"));
        self.vfs.wait_for_backlog(report).await.map_err(unsafe_changes)
    }

    /// Whether there are unpublished changes, which would be lost if the mount ended now.
    pub fn has_drafts(&self) -> bool {
        self.vfs.has_drafts()
    }

    /// Prepares to hand the mount to the next server process: waits until all unpublished changes are saved locally,
    /// and then stops accepting requests. Can be cancelled.
    pub async fn retire(&self) {
        self.vfs.end_write_back();
        self.close_when(|| !self.vfs.has_unsaved_drafts()).await;
    }

    /// Like [`Server::retire`], but does not wait for unpublished changes to be saved locally. The next server could
    /// not restore unsaved changes, so they are published to the cluster now. Programs can then keep writing after the
    /// restart. If no server [can take over](can_take_over), this publishes the open files that replace nothing.
    ///
    /// # Errors
    /// If a file's changes are lost. The program that writes the file gets `EIO`.
    #[boxed]
    pub async fn sync_and_retire(&self) -> io::Result<()> {
        self.calls.lock().is_draining = true;
        self.close_when(|| true).await;
        if !can_take_over() {
            self.vfs.publish_unclosed().await;
            return Ok(());
        }
        self.vfs.sync_unsaved().await.map_err(io::Error::other)
    }

    async fn read_until_unmounted(self: &Arc<Self>) -> io::Result<()> {
        let mut has_warned = false;
        loop {
            let Err(error) = self.read_until_idle().await else {
                has_warned = false;
                continue;
            };
            match Errno::from_io_error(&error) {
                // A read that has just taken a request when the mount ends gets `ECONNABORTED`.
                Some(Errno::NODEV | Errno::CONNABORTED) => return Ok(()),
                Some(Errno::AGAIN | Errno::NOMEM | Errno::NOSPC) => {
                    if !core::mem::replace(&mut has_warned, true) {
                        tracing::warn!(%error, "a mount waits for a thread or for memory: raise the limits of this process");
                    }
                    tokio::time::sleep(SHORTAGE_INTERVAL).await;
                }
                _ => return Err(error),
            }
        }
    }

    /// Waits for a request, and starts a thread for [`Server::read_requests`].
    async fn read_until_idle(self: &Arc<Self>) -> io::Result<()> {
        self.device.until_ready().await?;
        let reader = Arc::clone(self);
        let runtime = tokio::runtime::Handle::current();
        let (end, ended) = oneshot::channel();
        // Use a dedicated thread, because many mounts would exhaust the runtime's pool of blocking threads.
        std::thread::Builder::new().name("citius-fuse".to_owned()).spawn(move || {
            let _entered = runtime.enter();
            drop(end.send(reader.read_requests()));
        })?;
        ended.await.map_err(io::Error::other)?
    }

    /// Reads and runs requests until the mount is idle. This costs one `poll` and one `read` for each request.
    fn read_requests(self: &Arc<Self>) -> io::Result<()> {
        let mut buffers = Buffers::new()?;
        let mut calls = LocalCalls::new();
        let mut timer = System.sleep_until(Instant::now() + THREAD_TIMEOUT);
        let mut is_idle = true;
        block_on(core::future::poll_fn(|context| {
            loop {
                while calls.poll_next_unpin(context) == Poll::Ready(Some(())) {}
                if self.requests.poll_readable(context)?.is_pending() {
                    ready!(timer.poll_unpin(context));
                    if core::mem::replace(&mut is_idle, true) {
                        return Poll::Ready(Ok(()));
                    }
                    timer = System.sleep_until(Instant::now() + THREAD_TIMEOUT);
                    continue;
                }
                is_idle = false;
                match self.device.receive(&mut buffers)? {
                    Some(request) if request.call().is_resent => self.accept_resent(request, &mut buffers, &calls)?,
                    Some(request) => self.accept(request, &calls)?,
                    None => {}
                }
            }
        }))
    }

    /// Collects the requests that the kernel resends after a server restart, and starts them in their original order.
    /// They arrive before new requests, but in hash table order. The order matters: a close that overtook a half-done
    /// rename would publish the file that the rename has replaced.
    fn accept_resent(self: &Arc<Self>, first: Request, buffers: &mut Buffers, calls: &LocalCalls) -> io::Result<()> {
        let may_precede_more = |request: &Request| {
            request.call().is_resent || matches!(request.opcode, Opcode::Forget | Opcode::BatchForget)
        };
        let mut requests = vec![first];
        while requests.last().is_some_and(may_precede_more)
            && let Some(request) = self.device.receive(buffers)?
        {
            requests.push(request);
        }
        requests.sort_by_key(|request| request.call().id);
        requests.into_iter().try_for_each(|request| self.accept(request, calls))
    }

    fn accept(self: &Arc<Self>, request: Request, calls: &LocalCalls) -> io::Result<()> {
        let mut arguments = request.arguments();
        match request.opcode {
            Opcode::Forget => self.vfs.forget(request.node, arguments.u64s::<1>()?[0]),
            Opcode::BatchForget => {
                for _ in 0..arguments.u32s::<2>()?[0] {
                    arguments.u64s().map(|[node, count]| self.vfs.forget(NodeId(node), count))?;
                }
            }
            Opcode::Interrupt => {
                if let Some(call) = self.calls.lock().running.get(&arguments.u64s::<1>()?[0]) {
                    call.signalled.notify_one();
                }
            }
            Opcode::Read | Opcode::Write if arguments.u32s::<5>()?[4] > INLINE_BYTES_MAX => {
                // If nothing else runs or is about to come, handing it off would only add the time to wake another core
                // and move the bytes there. Reads into the page cache come in bursts.
                let is_alone =
                    request.opcode == Opcode::Write || Handle(request.arguments().u64s::<1>()?[0]).is_direct();
                self.begin(request, (is_alone && self.is_idle()).then_some(calls));
            }
            // Reject unsupported requests right here, because they are frequent: Python sends an ioctl for each file
            // that it opens.
            Opcode::Unsupported => drop(self.device.reply(request.unique, Err(Errno::NOSYS))),
            _ => self.begin(request, Some(calls)),
        }
        Ok(())
    }

    /// Whether no request runs, and none waits in the kernel.
    fn is_idle(&self) -> bool {
        self.calls.lock().running.is_empty() && !self.device.is_ready(Timespec::default())
    }

    /// Starts a request among the `local` ones, or else as a task.
    fn begin(self: &Arc<Self>, request: Request, local: Option<&LocalCalls>) {
        let signalled = Arc::new(Notify::new());
        let mut calls = self.calls.lock();
        if !calls.admits(request.opcode) {
            return;
        }
        let call = RunningCall { opcode: request.opcode, signalled: Arc::clone(&signalled), is_waiting: false };
        calls.running.insert(request.unique, call);
        drop(calls);
        let answer = Arc::clone(self).answer(request, signalled).boxed();
        match local {
            Some(local) => local.push(LocalCall { answer: Some(answer), busy_time: Duration::ZERO }),
            None => drop(tokio::spawn(answer)),
        }
    }

    async fn answer(self: Arc<Self>, request: Request, signalled: Arc<Notify>) {
        let passed_on = Notify::new();
        let on_signal = OnSignal::of(&request);
        let stopped = async {
            signalled.notified().await;
            passed_on.notify_one();
            on_signal.until_stop_is_wanted(request.thread).await;
        };
        let executed = core::pin::pin!(self.execute(&request, &passed_on));
        let pid = self.processes.of(request.thread);
        let asker = Asker::Process { id: pid, group: super::processes::group_of(pid), user: request.uid };
        let executed = asker.run(executed);
        let mut call = measure(&System, AssertUnwindSafe(executed).catch_unwind()).map(|(result, spent)| {
            self.meter.time_request(request.opcode.kind(), spent.total);
            self.profiler.count(&request, pid, spent);
            let result = result.unwrap_or_else(|panic| Err(citius_client::Error::from_panic(&*panic).into()));
            let failure = result.as_ref().err().filter(|error| !error.is_routine());
            self.meter.count_request(failure.is_some());
            if let Some(error) = failure {
                let inode = request.node.inode_number();
                tracing::warn!(call = ?request.opcode, inode, thread = request.thread, "{error}");
            }
            result.map_err(|error| error.errno())
        });
        let (result, is_interrupted) = tokio::select! {
            biased;
            result = &mut call => (result, false),
            () = stopped => (Err(Errno::INTR), true),
        };
        if let Err(error) = self.device.reply(request.unique, result) {
            tracing::debug!(call = ?request.opcode, %error, "the kernel has refused a reply");
        }
        if is_interrupted && on_signal == OnSignal::Finish {
            drop(call.await);
        }
        self.calls.lock().running.remove(&request.unique);
    }

    /// Awaits `wait`, and meanwhile marks the request as safe to leave to the next server process. If the server hands
    /// over the mount during the wait, this never returns.
    pub(crate) async fn while_waiting<T>(&self, request: &Request, wait: impl Future<Output = T>) -> T {
        let set_waiting = |is_waiting| {
            let mut calls = self.calls.lock();
            let is_waiting = is_waiting || calls.is_closed;
            calls.running.entry(request.unique).and_modify(|call| call.is_waiting = is_waiting);
            is_waiting
        };
        set_waiting(true);
        let result = wait.await;
        if set_waiting(false) { core::future::pending().await } else { result }
    }

    /// Registers background work that the server must finish before it exits. Returns `None` if the server is already
    /// shutting down.
    pub(crate) fn begin_own_work(&self) -> Option<OwnWork<'_>> {
        let mut calls = self.calls.lock();
        (!calls.is_closed && !calls.is_draining).then(|| {
            calls.own_work += 1;
            OwnWork(&self.calls)
        })
    }

    /// Stops accepting requests as soon as `can_end` returns true and all running requests are safe to abandon. The
    /// kernel resends abandoned requests to the next server process.
    pub(crate) async fn close_when(&self, can_end: impl Fn() -> bool) {
        let try_to_close = || {
            let mut calls = self.calls.lock();
            let is_idle = calls.running.values().all(RunningCall::can_be_dropped);
            calls.is_closed |= is_idle && calls.own_work == 0 && can_end();
            calls.is_closed
        };
        while !try_to_close() {
            tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        }
    }
}
