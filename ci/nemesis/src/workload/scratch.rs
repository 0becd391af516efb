//! Throughout the run, a program on each FUSE mount writes and reads files ("pages") in a small scratch directory,
//! which has no under-store and evicts files when it is full.
//!
//! No history is recorded, because a page may vanish at any time. The checks are that no page is wrong or partial, the
//! directory stays within its size limit, and every file that remains after the faults can be read.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{fs, io, thread};

use anyhow::Result;
use citius_client::{Client, MountOptions, SCRATCH_SIZE_OPTION};
use parking_lot::Mutex;

use super::content::{Contents, Size};
use crate::checker::{Kind, Violation};
use crate::cluster::{Cluster, Fuse};
use crate::random::Random;

const DIRECTORY: &str = "/scratch/pages";
/// The size limit of the scratch directory. It is below the total size of the test files, so some get evicted.
const SIZE_BYTES: u64 = 8 << 20;
const PAGES: usize = 60;
const CALL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Scratch {
    pages: Vec<&'static [u8]>,
    /// The number of successful file reads, each of which was compared with the expected content.
    pub(crate) loads: AtomicU64,
    violations: Mutex<Vec<Violation>>,
}

impl Scratch {
    pub(super) fn mount(operator: &Client) -> Result<Self> {
        let options = vec![(SCRATCH_SIZE_OPTION.to_owned(), SIZE_BYTES.to_string().into())];
        operator.mount_add("/scratch", "scratch:", MountOptions { options, ..MountOptions::default() })?;
        operator.mkdir(DIRECTORY, false)?;
        let mut contents = Contents::default();
        let mut random = Random::new(0);
        let page = |number| contents.add(if number == 0 { Size::SeveralBlocks } else { Size::Medium }, &mut random).1;
        Ok(Self { pages: (0..PAGES).map(page).collect(), loads: AtomicU64::new(0), violations: Mutex::default() })
    }

    /// Stores and loads random pages until the run is over. Errors are ignored, because any call may fail during a
    /// fault.
    pub(super) fn use_pages(&self, fuse: &Fuse, mut random: Random, is_over: &AtomicBool) {
        while !is_over.load(Relaxed) {
            let page = random.within(0..PAGES);
            drop(if random.percent(50) { self.store(fuse, page) } else { self.load(fuse, page) });
            thread::sleep(CALL_INTERVAL);
        }
    }

    /// Returns the violations of the whole run.
    pub(crate) fn audit(self, cluster: &Cluster) -> Vec<Violation> {
        if let Err(error) = self.check_recovery(&cluster.fuses()[0]) {
            self.note(Kind::NoRecovery, &format!("after the faults: {error}"));
        }
        self.violations.into_inner()
    }

    fn check_recovery(&self, fuse: &Fuse) -> io::Result<()> {
        self.store(fuse, 0)?;
        let mut bytes = 0;
        for entry in fs::read_dir(fuse.path_of(DIRECTORY))? {
            if let Ok(page) = entry?.file_name().to_string_lossy().parse() {
                self.load(fuse, page)?;
                bytes += self.pages[page].len() as u64;
            }
        }
        if (1..=SIZE_BYTES).contains(&bytes) { Ok(()) } else { Err(io::Error::other(format!("it has {bytes} bytes"))) }
    }

    fn store(&self, fuse: &Fuse, page: usize) -> io::Result<()> {
        let temporary = fuse.path_of(&format!("{DIRECTORY}/{page}.{}.tmp", fuse.host));
        let mut file = fs::File::create(&temporary)?;
        io::Write::write_all(&mut file, self.pages[page])?;
        // Sync first, because dropping the file would hide an error of its close.
        file.sync_all()?;
        drop(file);
        fs::rename(temporary, fuse.path_of(&format!("{DIRECTORY}/{page}")))
    }

    fn load(&self, fuse: &Fuse, page: usize) -> io::Result<()> {
        let bytes = fs::read(fuse.path_of(&format!("{DIRECTORY}/{page}")))?;
        self.loads.fetch_add(1, Relaxed);
        if bytes != self.pages[page] {
            self.note(
                Kind::WrongBytes,
                &format!("{} has read {} bytes that are not page {page}", fuse.host, bytes.len()),
            );
        }
        Ok(())
    }

    fn note(&self, kind: Kind, evidence: &str) {
        self.violations.lock().push(Violation { kind, evidence: format!("{DIRECTORY}: {evidence}") });
    }
}
