//! Throughout the run, a program on each FUSE mount writes and reads files ("pages") in a small scratch directory,
//! which has no under-store and evicts files when it is full.
//!
//! No history is recorded, because a page may vanish at any time. The checks are that no page is wrong or partial, the
//! directory stays within its size limit, and every file that remains after the faults can be read.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, ensure};
use citius_client::{Client, MountOptions, SCRATCH_SIZE_OPTION};
use parking_lot::Mutex;

use super::content::{Contents, Size};
use crate::checker::{Kind, Violation};
use crate::cluster::{Cluster, Fuse, state};
use crate::faults::RECOVERY_TIMEOUT;
use crate::process::{Answer, Failure, Process, SystemCall};
use crate::random::Random;

const DIRECTORY: &str = "/scratch/pages";
/// The size limit of the scratch directory. It is below the total size of the test files, so some get evicted.
const SIZE_BYTES: u64 = 8 << 20;
const PAGES: usize = 60;
const CALL_INTERVAL: Duration = Duration::from_millis(200);
/// The local folder with the right content of each page.
const ORIGINALS: &str = "pages";

pub(crate) struct Scratch {
    /// The number of successful file reads, each of which was compared with the expected content.
    pub(crate) loads: AtomicU64,
    violations: Mutex<Vec<Violation>>,
}

/// A program on one mount.
struct PageUser<'a> {
    scratch: &'a Scratch,
    fuse: &'a Fuse,
    process: Process,
}

impl Scratch {
    pub(super) fn mount(operator: &Client) -> Result<Self> {
        let options = vec![(SCRATCH_SIZE_OPTION.to_owned(), SIZE_BYTES.to_string().into())];
        operator.mount_add("/scratch", "scratch:", MountOptions { options, ..MountOptions::default() })?;
        operator.mkdir(DIRECTORY, false)?;
        let mut contents = Contents::default();
        let mut random = Random::new(0);
        fs::create_dir(state(ORIGINALS))?;
        for page in 0..PAGES {
            let size = if page == 0 { Size::SeveralBlocks } else { Size::Medium };
            fs::write(state(ORIGINALS).join(page.to_string()), contents.add(size, &mut random).1)?;
        }
        Ok(Self { loads: AtomicU64::new(0), violations: Mutex::default() })
    }

    /// Stores and loads random pages until the run is over. Errors are ignored, because any call may fail during a
    /// fault.
    pub(super) fn use_pages(&self, fuse: &Fuse, mut random: Random, is_over: &AtomicBool) {
        let mut user = self.start_user(fuse);
        while !is_over.load(Relaxed) {
            let page = random.within(0..PAGES);
            let answer = if random.percent(50) { user.store(page) } else { user.load(page) };
            if answer == Err(Failure::Hung) {
                return self.note(Kind::NoRecovery, &format!("a call of {} hangs", fuse.host));
            }
            thread::sleep(CALL_INTERVAL);
        }
    }

    /// Returns the violations of the whole run.
    pub(crate) fn audit(self, cluster: &Cluster) -> Vec<Violation> {
        if let Err(error) = self.start_user(&cluster.fuses()[0]).check_recovery() {
            self.note(Kind::NoRecovery, &format!("after the faults: {error}"));
        }
        self.violations.into_inner()
    }

    fn start_user<'a>(&'a self, fuse: &'a Fuse) -> PageUser<'a> {
        PageUser {
            scratch: self,
            fuse,
            process: Process::start(RECOVERY_TIMEOUT).expect("the nemesis can start itself"),
        }
    }

    fn note(&self, kind: Kind, evidence: &str) {
        self.violations.lock().push(Violation { kind, evidence: format!("{DIRECTORY}: {evidence}") });
    }
}

impl PageUser<'_> {
    fn check_recovery(&mut self) -> Result<()> {
        self.store(0)?;
        let mut bytes = 0;
        for page in self.run("ls".to_owned())?.lines().filter_map(|name| name.parse::<usize>().ok()) {
            self.load(page)?;
            bytes += fs::metadata(state(ORIGINALS).join(page.to_string()))?.len();
        }
        ensure!((1..=SIZE_BYTES).contains(&bytes), "it has {bytes} bytes");
        Ok(())
    }

    fn store(&mut self, page: usize) -> Answer {
        let temporary = format!("{page}.{}.tmp", self.fuse.host);
        self.run(format!("cp {}/{page} {temporary}; mv {temporary} {page}", state(ORIGINALS).display()))
    }

    fn load(&mut self, page: usize) -> Answer {
        // `cmp` exits with 1 for a difference, and with 2 for an error.
        let script = format!("cmp {}/{page} {page} 2>&1 || [ $? = 1 ]", state(ORIGINALS).display());
        let difference = self.run(script)?;
        self.scratch.loads.fetch_add(1, Relaxed);
        if !difference.is_empty() {
            self.scratch.note(Kind::WrongBytes, &format!("{} has read a wrong page: {difference}", self.fuse.host));
        }
        Ok(difference)
    }

    fn run(&mut self, script: String) -> Answer {
        self.process.call(&SystemCall::Run(self.fuse.path_of(DIRECTORY), script))
    }
}
