//! A master or a worker: its process, its disk and its clock.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};

use super::disk::Disk;
use super::network::{Host, MASTERS};
use super::{endpoint, state};

pub(crate) struct Server {
    pub(crate) host: Host,
    pub(crate) disk: Disk,
    pub(crate) log: PathBuf,
    citius: PathBuf,
    /// The running process, or `None` from a kill until the next start.
    process: Mutex<Option<Child>>,
}

impl Server {
    pub(super) fn start(host: Host, citius: &Path, logs: &Path) -> Result<Self> {
        let disk = Disk::create(host.name)?;
        let log = logs.join(format!("{host}.log"));
        let server = Self { host, disk, log, citius: citius.to_owned(), process: Mutex::default() };
        server.set_clock(0)?;
        server.restart()?;
        Ok(server)
    }

    /// Kills the process if it runs, and starts another.
    pub(crate) fn restart(&self) -> Result<()> {
        self.kill()?;
        // Remove the endpoint file of the killed process, which would make the new process look ready.
        let _ = fs::remove_file(self.home().join("endpoint"));
        let address = self.host.address();
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = self.host.command(":");
        command.arg("env").arg(format!("LD_PRELOAD={}", faketime_library()?.display())).arg(&self.citius);
        if MASTERS.contains(&self.host) {
            command.args(["master", "--listen", &format!("{address}:7700"), "--root"]).arg(state("root"));
            if self.host != MASTERS[0] {
                command.args(["--join", &master_addresses()]);
            }
        } else {
            command.args(["worker", "--data-listen", &format!("{address}:7701"), "--master", &master_addresses()]);
            command.args(["--memory", "512MiB", "--shards", "1", "--s3-listen", &endpoint::ADDRESS.to_string()]);
            command.args(["--runner", "local"]);
        }
        command.arg("--home").arg(self.home()).arg("--token-file").arg(state("token"));
        command.env("FAKETIME_TIMESTAMP_FILE", self.clock_file()).envs([
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
            ("NO_FAKE_STAT", "1"),
            ("NO_COLOR", "1"),
        ]);
        *self.process.lock() = Some(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.home().join("endpoint").exists()
    }

    /// Returns the exit status if the process has exited. Returns `None` while it runs, and after `kill`.
    pub(crate) fn exit_status(&self) -> Option<ExitStatus> {
        self.process.lock().as_mut()?.try_wait().ok()?
    }

    pub(crate) fn kill(&self) -> Result<()> {
        if let Some(mut process) = self.process.lock().take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        self.pid().map_or(Ok(()), |pid| Ok(kill_process(pid, signal)?))
    }

    /// Removes all that the host has stored, as if it were replaced by a new machine.
    pub(crate) fn erase(&self) -> Result<()> {
        Ok(fs::remove_dir_all(self.home())?)
    }

    /// Sets the server's wall clock to `offset_s` seconds from the true time. The change takes effect within a second.
    pub(crate) fn set_clock(&self, offset_s: i64) -> Result<()> {
        let next = self.clock_file().with_extension("next");
        fs::write(&next, format!("{offset_s:+}\n"))?;
        Ok(fs::rename(next, self.clock_file())?)
    }

    /// Slows down each disk sync of the server by attaching a tracer process. Killing the returned tracer ends the
    /// delay.
    pub(crate) fn delay_syncs(&self, delay: Duration) -> Result<Child> {
        let pid = self.pid().with_context(|| format!("{} does not run", self.host))?;
        let inject = format!("--inject=fsync,fdatasync:delay_enter={}", delay.as_micros());
        let mut command = Command::new("strace");
        command.args(["-f", "-qq", "-o", "/dev/null", "--trace=fsync,fdatasync", &inject]);
        command.arg(format!("--attach={}", pid.as_raw_nonzero())).spawn().context("cannot run strace")
    }

    fn pid(&self) -> Option<Pid> {
        let mut process = self.process.lock();
        let process = process.as_mut()?;
        matches!(process.try_wait(), Ok(None)).then(|| Pid::from_child(process))
    }

    fn home(&self) -> PathBuf {
        self.disk.path().join("citius")
    }

    fn clock_file(&self) -> PathBuf {
        state(&format!("{}-clock", self.host))
    }
}

pub(super) fn master_addresses() -> String {
    MASTERS.map(|host| format!("{}:7700", host.address())).join(",")
}

fn faketime_library() -> Result<PathBuf> {
    let folders = fs::read_dir("/usr/lib")?.flatten().map(|entry| entry.path()).chain(["/usr/lib".into()]);
    let mut libraries = folders.map(|folder| folder.join("faketime/libfaketimeMT.so.1"));
    libraries.find(|library| library.exists()).context("libfaketime is missing: install the Debian package faketime")
}
