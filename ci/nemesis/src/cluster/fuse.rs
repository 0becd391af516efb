//! Runs the FUSE mount of a client host. It has two processes: the supervisor `citius fuse`, and its child, the FUSE
//! server.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use citius_client::WriteType;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::network::Host;
use super::server::master_addresses;
use super::{START_TIMEOUT, execute, state, wait_until};

/// The durability that a mount promises when a file is closed.
#[derive(Clone, Copy)]
pub(super) enum Promise {
    Of(WriteType),
    WriteBack,
}

/// A running FUSE mount. Dropping it simulates a power loss: its processes are killed, and the writes that it has
/// buffered on local disk are lost.
pub(crate) struct Fuse {
    pub(crate) host: Host,
    pub(crate) write_type: WriteType,
    pub(crate) log: PathBuf,
    folder: PathBuf,
    spool: PathBuf,
    supervisor: Mutex<Child>,
    /// The FUSE server process that answered most recently. If it changes without an injected fault, it has crashed.
    server: Mutex<Option<Pid>>,
}

impl Fuse {
    /// Starts a mount on `host`. `name` must not have been used before.
    pub(super) fn start(host: Host, name: &str, promise: Promise, citius: &Path, logs: &Path) -> Result<Self> {
        let [folder, spool, home] = ["mount", "spool", "home"].map(|part| state(&format!("{name}-{part}")));
        fs::create_dir(&spool)?;
        let log = logs.join(format!("{host}.log"));
        let output = File::options().create(true).append(true).open(&log)?;
        let mut command = host.command(":");
        command.arg(citius).arg("fuse").arg(&folder).arg("--spool-dir").arg(&spool).arg("--home").arg(home);
        let (write_type, flag) = match promise {
            Promise::Of(write_type) => (write_type, format!("--write-type={}", write_type.name())),
            Promise::WriteBack => (WriteType::AsyncThrough, "--write-back".to_owned()),
        };
        command.args([&flag, "--master", &master_addresses()]);
        // Without this flag a transfer may wait for ten minutes, which would count as a hang.
        command.args(["--timeout", "60s", "--token-file"]).arg(state("token")).env("NO_COLOR", "1");
        let supervisor = command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn()?;
        let fuse =
            Self { host, write_type, log, folder, spool, supervisor: supervisor.into(), server: Mutex::default() };
        wait_until(START_TIMEOUT, || fuse.is_mounted() || fuse.has_ended())
            .and_then(|()| fuse.is_mounted().then_some(()).context("it has ended"))
            .and_then(|()| fuse.await_next_server(START_TIMEOUT))
            .with_context(|| format!("{host} does not mount: see its log in {}", logs.display()))?;
        Ok(fuse)
    }

    /// Converts a path of the namespace to its local path under the mount point.
    pub(crate) fn path_of(&self, path: &str) -> PathBuf {
        self.folder.join(&path[1..])
    }

    pub(crate) fn signal_server(&self, signal: Signal) -> Result<()> {
        let server = self.newest_server().with_context(|| format!("the mount of {} has no server", self.host))?;
        Ok(kill_process(server, signal)?)
    }

    pub(crate) fn upgrade(&self) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.supervisor.lock()), Signal::HUP)?)
    }

    /// Waits until a new server has replaced the previous one and answers.
    pub(crate) fn await_next_server(&self, timeout: Duration) -> Result<()> {
        let last = *self.server.lock();
        wait_until(timeout, || self.newest_server().is_some_and(|server| Some(server) != last))?;
        *self.server.lock() = self.newest_server();
        // Probe with `statfs`, which the kernel never caches. A child process makes the call, because a thread could
        // not abandon it if it hangs.
        let mut probe = Command::new("stat").arg("--file-system").arg(&self.folder).stdout(Stdio::null()).spawn()?;
        wait_until(timeout, || !matches!(probe.try_wait(), Ok(None)))?;
        ensure!(probe.wait()?.success(), "statfs has failed");
        Ok(())
    }

    /// Returns a description of the crash, if the FUSE server process has gone or changed unexpectedly since the last
    /// check.
    pub(crate) fn take_crash(&self) -> Option<String> {
        let newest = self.newest_server();
        if std::mem::replace(&mut *self.server.lock(), newest) == newest {
            return None;
        }
        Some(match self.supervisor.lock().try_wait() {
            Ok(Some(status)) => format!("the mount of {} ended by itself with {status}", self.host),
            _ => format!("the server of the mount of {} ended by itself", self.host),
        })
    }

    fn has_ended(&self) -> bool {
        !matches!(self.supervisor.lock().try_wait(), Ok(None))
    }

    fn is_mounted(&self) -> bool {
        fs::read_to_string("/proc/mounts").is_ok_and(|mounts| mounts.contains(&*self.folder.to_string_lossy()))
    }

    fn newest_server(&self) -> Option<Pid> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.supervisor.lock().id())).ok()?.flatten();
        let lists = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
        Pid::from_raw(lists.collect::<String>().split_whitespace().next_back()?.parse().ok()?)
    }
}

impl Drop for Fuse {
    /// Kills the processes and forces the unmount. Only a forced unmount ends the system calls that hang on the mount.
    fn drop(&mut self) {
        if !self.has_ended() {
            let server = self.newest_server();
            let _ = kill_process_group(Pid::from_child(self.supervisor.get_mut()), Signal::KILL);
            let _ = server.map(|server| kill_process(server, Signal::KILL));
        }
        let folder = self.folder.to_string_lossy();
        let _ = execute("umount", &["--force", "--lazy", "--no-canonicalize", "--internal-only", &folder]);
        let _ = self.supervisor.get_mut().wait();
        let _ = fs::remove_dir_all(&self.spool);
    }
}
