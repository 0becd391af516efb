//! Simulates the kernel side of FUSE. It numbers the requests, and resends the unanswered ones after a server restart.
//!
//! [`serve`] replaces `ffi/mount/src/protocol`. A simulated server leaves its successor the same state as a real one:
//! its inode table in an in-memory file, and the uncommitted writes of open files in a local folder.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::File;
use std::os::fd::BorrowedFd;
use std::sync::LazyLock;
use std::time::Duration;

use citius_client::{Endpoint, NamespacePath, WriteType};
use citius_mount::{Accounts, BackingId, Call, Config, SpoolSpace, Vfs};
use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::sync::Notify;

use super::system_calls::Inodes;
use super::{HOSTS, PREFIX, Result, shared, writes_back};
use crate::client::Client;
use crate::cluster::{TOKEN, cluster};
use crate::executor::{Process, WORLD, chance, choose, event, sleep_ms, spawn};
use crate::network::Machine;
use crate::scenario::LONG_TIMEOUT;
use crate::{Bug, Scenario};

const SPOOL_BYTES: u64 = 1 << 20;

/// The flags with which a host has mounted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) write_type: WriteType,
    pub(super) writes_back: bool,
    pub(super) is_of_other_cluster: bool,
}

/// The simulated kernel of one host, whose queue of calls outlives the mount's servers.
pub(super) struct Kernel {
    host: usize,
    pub(super) settings: Settings,
    saved_nodes: File,
    queue: Mutex<Queue>,
    has_calls: Notify,
    pub(super) inodes: Mutex<Inodes>,
}

#[derive(Default)]
struct Queue {
    last_id: u64,
    unanswered: BTreeMap<u64, Request>,
    /// The chance, in percent, that the FUSE server crashes during or just after a call. Lookups, forgets and reads
    /// never trigger a crash.
    crash_percent: u64,
}

struct Request {
    kind: Kind,
    progress: Progress,
    /// Executes the call, and answers it.
    handler: Box<dyn Fn(Vfs, Call) -> BoxFuture<'static, ()> + Send>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    New,
    Running,
    /// An earlier server has received the call, but has not answered it.
    Resent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Lookup,
    Forget,
    Read,
    Open,
    Create,
    Write,
    Truncate,
    SetAttributes,
    Flush,
    Fsync,
    Release,
    Lock,
    Unlock,
    Mkdir,
    Exchange,
    Link,
    Symlink,
    Unlink,
    Rename,
}

pub(super) fn kernel(host: usize) -> &'static Kernel {
    static KERNELS: LazyLock<Vec<Kernel>> = LazyLock::new(|| {
        let settings = match cluster().options.scenario {
            Scenario::SharedStore | Scenario::SharedFolder => shared::settings().to_vec(),
            _ => (0..HOSTS).map(|_| Settings::random()).collect(),
        };
        settings.into_iter().enumerate().map(|(host, settings)| Kernel::new(host, settings)).collect()
    });
    &KERNELS[host]
}

impl Settings {
    fn random() -> Settings {
        let write_type = choose(&[WriteType::CacheThrough, WriteType::CacheThrough, WriteType::AsyncThrough]);
        let write_type = if writes_back() { WriteType::AsyncThrough } else { write_type };
        Settings { write_type, writes_back: writes_back(), is_of_other_cluster: false }
    }

    pub(super) fn endpoint(self) -> Endpoint {
        let masters =
            if self.is_of_other_cluster { Machine::OtherMaster.address() } else { cluster().master_addresses() };
        Endpoint::new(masters, TOKEN.for_clients())
    }
}

impl Kernel {
    fn new(host: usize, settings: Settings) -> Kernel {
        Kernel {
            host,
            settings,
            saved_nodes: memfd_create("nodes", MemfdFlags::CLOEXEC).expect("there is memory for a file").into(),
            queue: Mutex::default(),
            has_calls: Notify::new(),
            inodes: Mutex::default(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.lock().unanswered.is_empty()
    }

    pub(super) fn set_crash_percent(&self, percent: u64) {
        self.queue.lock().crash_percent = percent;
    }

    /// Queues a FUSE request immediately, even if the caller never awaits the reply. `subject` describes it in the
    /// trace.
    pub(super) fn call<T, F>(
        &'static self,
        kind: Kind,
        subject: &(dyn Debug + Sync),
        execute: impl FnOnce(Vfs, Call) -> F + Clone + Send + 'static,
    ) -> BoxFuture<'static, Result<T>>
    where
        T: Debug + Send + 'static,
        F: Future<Output = std::result::Result<T, citius_mount::Error>> + Send + 'static,
    {
        let mut queue = self.queue.lock();
        queue.last_id += 1;
        let id = queue.last_id;
        event("mount call", format_args!("mount-{} #{id}: {kind:?} {subject:?}", self.host));
        let (answer, mut answers) = mpsc::unbounded();
        let handler = move |vfs, call| {
            let answer = answer.clone();
            let reply = move |result: std::result::Result<T, citius_mount::Error>| {
                let shown = result.as_ref().map_err(ToString::to_string);
                event("mount answer", format_args!("mount-{} #{id}: {shown:?}", self.host));
                self.queue.lock().unanswered.remove(&id);
                drop(answer.unbounded_send(result.map_err(|error| error.errno())));
            };
            execute.clone()(vfs, call).map(reply).boxed()
        };
        queue.unanswered.insert(id, Request { kind, progress: Progress::New, handler: Box::new(handler) });
        self.has_calls.notify_waiters();
        Box::pin(async move { answers.next().await.expect("a call stays until it is answered") })
    }

    fn resend(&self) {
        for (id, request) in &mut self.queue.lock().unanswered {
            if request.progress == Progress::Running {
                event("call resent", format_args!("mount-{} #{id}", self.host));
                request.progress = Progress::Resent;
            }
        }
    }

    /// Hands the oldest waiting call to the FUSE server, and may schedule a crash of the server for shortly afterwards.
    fn receive(&self, vfs: &Vfs) -> Option<BoxFuture<'static, ()>> {
        let Queue { last_id, unanswered, crash_percent } = &mut *self.queue.lock();
        let (&id, request) = unanswered.iter_mut().find(|(_, request)| request.progress != Progress::Running)?;
        let mut call = Call { id, is_resent: request.progress == Progress::Resent };
        request.progress = Progress::Running;
        if call.is_resent && request.kind == Kind::Rename && cluster().has_bug(Bug::RepeatedRename) {
            *last_id += 1;
            call = Call { id: *last_id, is_resent: false };
        }
        if !matches!(request.kind, Kind::Lookup | Kind::Forget | Kind::Read) && chance(*crash_percent) {
            WORLD.spawn(Box::pin(crash_soon(Process::current(), self.host)));
        }
        Some((request.handler)(vfs.clone(), call))
    }

    fn config(&self) -> Config {
        let drafts = cluster().folder.join(format!("drafts-{}", self.host));
        if cluster().has_bug(Bug::CloseWithoutBytes) {
            drop(std::fs::remove_dir_all(&drafts));
        }
        let spool = SpoolSpace::new(cluster().folder.clone(), Some(SPOOL_BYTES));
        Config {
            root: NamespacePath::parse(&format!("/{PREFIX}")).expect("the path is valid"),
            write_type: self.settings.write_type,
            holds_back_temporary: true,
            writes_back: self.settings.writes_back,
            spool: spool.saving_in(&drafts).expect("the folder of the history can be written"),
            users: Box::new(OnlyRoot),
            groups: Box::new(OnlyRoot),
            kernel: Box::new(NoPassthrough),
            acts_for_callers: false,
            attribute_timeout: Duration::ZERO,
            kernel_checks_modes: true,
        }
    }
}

/// Runs a simulated FUSE server process. Like the real one, it starts requests in the order of their ids.
pub(crate) async fn serve(host: usize) {
    let kernel = kernel(host);
    let config = kernel.config();
    let program = citius_client::Config { interface: citius_wire::MOUNT_INTERFACE, ..Default::default() };
    let client =
        Client::connect_to(|| kernel.settings.endpoint(), program.for_mount(config.write_type), LONG_TIMEOUT).await.0;
    let saved_nodes = kernel.saved_nodes.try_clone().expect("a descriptor is free");
    let vfs = Vfs::new(client, config, saved_nodes).expect("the saved nodes can be read");
    if vfs.is_taken_over() {
        // Abort the writes that the previous server left open. If that fails, their paths just stay busy until the
        // writers' leases expire.
        drop(vfs.abort_previous_writers().await);
    }
    kernel.resend();
    let background = vfs.clone();
    spawn(async move {
        futures::future::join3(background.resume_drafts(), background.restore_locks(), background.write_back()).await;
    });
    loop {
        while let Some(mut call) = kernel.receive(&vfs) {
            if call.as_mut().now_or_never().is_none() {
                spawn(call);
            }
        }
        kernel.has_calls.notified().await;
    }
}

async fn crash_soon(server: Process, host: usize) {
    sleep_ms(0..choose(&[10, 60])).await;
    if server.is_alive() {
        event("mount crash", format_args!("mount-{host}"));
        restart(host).await;
    }
}

pub(super) async fn restart(host: usize) {
    cluster().crash(Machine::Mount(host));
    sleep_ms(0..choose(&[10, 200])).await;
    cluster().start(Machine::Mount(host));
}

struct OnlyRoot;

impl Accounts for OnlyRoot {
    fn default_id(&self) -> u32 {
        0
    }

    fn id(&self, name: &str) -> Option<u32> {
        name.parse().ok()
    }

    fn name(&self, id: u32) -> String {
        id.to_string()
    }
}

struct NoPassthrough;

impl citius_mount::Kernel for NoPassthrough {
    fn has_read_shortcuts(&self) -> bool {
        false
    }

    fn page_bytes(&self) -> usize {
        4096
    }

    fn store_pages(&self, _: citius_mount::NodeId, _: u64, _: &[u8]) {
        unreachable!("it has no shortcuts");
    }

    fn can_pass_through(&self) -> bool {
        false
    }

    fn open_backing(&self, _: BorrowedFd<'_>) -> Option<BackingId> {
        None
    }

    fn close_backing(&self, _: BackingId) {}
}
