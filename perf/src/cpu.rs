//! Pinning to cores, and the CPU time of processes.

#![allow(unsafe_code)]

use anyhow::{Context as _, Result};
use rustix::process::{Signal, set_parent_process_death_signal};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

/// The cores that server and client run on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cores {
    /// Index of the server's core.
    pub(crate) server: usize,
    /// Index of the client's core. The same as the server's if there is only one.
    pub(crate) client: usize,
}

impl Cores {
    /// Chooses the first and the last core that this process may use, which are the least likely to be two threads of
    /// one physical core.
    pub(crate) fn choose() -> Result<Self> {
        let allowed = sched_getaffinity(None).context("asking which cores may be used")?;
        let mut cores = (0..CpuSet::MAX_CPU).filter(|&core| allowed.is_set(core));
        let server = cores.next().context("no core may be used")?;
        Ok(Self { server, client: cores.next_back().unwrap_or(server) })
    }
}

/// Pins the calling thread, and threads that it starts later, to one core.
pub(crate) fn pin(core: usize) -> Result<()> {
    let mut set = CpuSet::new();
    set.set(core);
    sched_setaffinity(None, &set).with_context(|| format!("pinning to core {core}"))
}

/// Allows the calling thread, and threads that it starts later, to run on both cores.
pub(crate) fn unpin(cores: Cores) -> Result<()> {
    let mut set = CpuSet::new();
    set.set(cores.server);
    set.set(cores.client);
    sched_setaffinity(None, &set).context("unpinning")
}

/// Pins the process of a command to cores, and has it terminated when the thread that starts it ends.
pub(crate) fn pin_command(command: &mut Command, cores: &[usize]) {
    let mut set = CpuSet::new();
    cores.iter().for_each(|&core| set.set(core));
    let confined = move || {
        sched_setaffinity(None, &set)?;
        set_parent_process_death_signal(Some(Signal::TERM))?;
        Ok(())
    };
    // SAFETY: between fork and exec, the closure makes two system calls and neither allocates nor locks.
    unsafe { command.pre_exec(confined) };
}

/// CPU time used so far by all threads of a process, including those that ended. The resolution is nanoseconds, while
/// the times in /proc have ticks of 10 ms.
pub(crate) fn process_time(process: u32) -> Result<Duration> {
    let mut clock = 0;
    // SAFETY: the call writes one clock id to the given address.
    let code = unsafe { libc::clock_getcpuclockid(process as libc::pid_t, &raw mut clock) };
    if code != 0 {
        return Err(std::io::Error::from_raw_os_error(code)).context("finding the CPU clock of a process");
    }
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes one timespec to the given address.
    if unsafe { libc::clock_gettime(clock, &raw mut time) } != 0 {
        return Err(std::io::Error::last_os_error()).context("reading the CPU clock of a process");
    }
    Ok(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

/// CPU time of all child processes that have ended.
fn commands_time() -> Result<Duration> {
    // SAFETY: all fields are integers, for which zero is valid.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the call writes one rusage to the given address.
    if unsafe { libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage) } != 0 {
        return Err(std::io::Error::last_os_error()).context("reading the CPU time of commands");
    }
    let time = |value: libc::timeval| Duration::new(value.tv_sec as u64, 1000 * value.tv_usec as u32);
    Ok(time(usage.ru_utime) + time(usage.ru_stime))
}

/// Measures elapsed time, and the CPU time of all processes that work for the client: this process, the commands that
/// it runs in the meantime, and an optional server process.
pub(crate) struct Stopwatch {
    start: Instant,
    server: Option<u32>,
    before: Duration,
}

impl Stopwatch {
    /// Starts measuring.
    pub(crate) fn start(server: Option<u32>) -> Result<Self> {
        let before = Self::time(server)?;
        Ok(Self { start: Instant::now(), server, before })
    }

    /// Stops measuring and returns the time since the start.
    pub(crate) fn stop(self) -> Result<TimeSpent> {
        let seconds = self.start.elapsed().as_secs_f64();
        Ok(TimeSpent { seconds, cpu_seconds: (Self::time(self.server)? - self.before).as_secs_f64() })
    }

    fn time(server: Option<u32>) -> Result<Duration> {
        let of_server = server.map_or(Ok(Duration::ZERO), process_time)?;
        Ok(process_time(std::process::id())? + commands_time()? + of_server)
    }
}

/// The result of a [`Stopwatch`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeSpent {
    pub(crate) seconds: f64,
    pub(crate) cpu_seconds: f64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_grows_with_work() {
        let before = process_time(std::process::id()).unwrap();
        let mut sum = 0_u64;
        while process_time(std::process::id()).unwrap() < before + Duration::from_millis(2) {
            sum = std::hint::black_box(sum.wrapping_mul(3) + 1);
        }
        // This is above the largest process id of the kernel.
        assert!(process_time(1 << 22).is_err());
    }

    #[test]
    fn counts_this_process_its_commands_and_its_server() {
        let spin = "i=0; while [ $i -lt 20000 ]; do i=$((i+1)); done";
        let stopwatch = Stopwatch::start(None).unwrap();
        assert!(Command::new("sh").args(["-c", spin]).status().unwrap().success());
        let of_command = stopwatch.stop().unwrap();
        assert!(of_command.cpu_seconds > 1e-3 && of_command.seconds > 1e-3, "{of_command:?}");

        let mut server = Command::new("sh").args(["-c", "while :; do :; done"]).spawn().unwrap();
        let stopwatch = Stopwatch::start(Some(server.id())).unwrap();
        let before = process_time(server.id()).unwrap();
        while process_time(server.id()).unwrap() < before + Duration::from_millis(20) {
            std::thread::sleep(Duration::from_millis(1));
        }
        let of_server = stopwatch.stop().unwrap();
        server.kill().unwrap();
        server.wait().unwrap();
        assert!(of_server.cpu_seconds >= 0.02, "{of_server:?}");
    }

    #[test]
    fn a_pinned_thread_stays_on_its_core() {
        let cores = Cores::choose().unwrap();
        std::thread::spawn(move || {
            pin(cores.client).unwrap();
            assert_eq!(rustix::thread::sched_getcpu(), cores.client);
            let only = sched_getaffinity(None).unwrap();
            assert_eq!((only.count(), only.is_set(cores.client)), (1, true));
        })
        .join()
        .unwrap();
    }
}
