//! The kernel's hugepage pool. It is grown for a run if permitted, and restored afterwards.

use anyhow::{Context as _, Result};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// Directory of the pool of 2 MiB pages.
const POOL: &str = "/sys/kernel/mm/hugepages/hugepages-2048kB";

/// The hugepage pool, possibly grown. Its former size is restored on drop and when the program is interrupted. Pages
/// that are in use then are released when they are freed. After `kill -9` the pool stays as it is.
#[derive(Debug)]
pub(crate) struct HugepagePool {
    folder: PathBuf,
    before: Arc<Mutex<Option<u64>>>,
}

impl HugepagePool {
    /// Grows the pool until `pages` are free, as far as permissions and memory allow; [`HugepagePool::free`] returns
    /// how many are. Returns `None` if the machine has no such pool.
    pub(crate) fn grow(pages: u64) -> Option<Self> {
        let pool = Self::grow_in(Path::new(POOL), pages)?;
        pool.restore_when_interrupted();
        Some(pool)
    }

    fn grow_in(folder: &Path, pages: u64) -> Option<Self> {
        let pool = Self { folder: folder.to_owned(), before: Arc::default() };
        let before = pool.number("nr_hugepages").ok()?;
        let missing = pages.saturating_sub(pool.free().ok()?);
        if missing > 0 {
            // Memory may be too fragmented, or this process may lack the permission. There are fewer free pages then.
            let grown = fs::write(folder.join("nr_hugepages"), (before + missing).to_string());
            if grown.is_ok() {
                *pool.before.lock().unwrap_or_else(PoisonError::into_inner) = Some(before);
            }
        }
        Some(pool)
    }

    /// Pages that are neither used nor reserved.
    pub(crate) fn free(&self) -> Result<u64> {
        Ok(self.number("free_hugepages")?.saturating_sub(self.number("resv_hugepages")?))
    }

    fn number(&self, name: &str) -> Result<u64> {
        let path = self.folder.join(name);
        let text = fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
        text.trim().parse().with_context(|| format!("{} holds {text:?}", path.display()))
    }

    fn restore_when_interrupted(&self) {
        let folder = self.folder.clone();
        let before = Arc::clone(&self.before);
        // Without this thread an interrupt leaves the pool grown, which is no reason to fail.
        let _ = std::thread::Builder::new().name("interrupt".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
            runtime.block_on(async {
                use tokio::signal::unix::{SignalKind, signal};
                let mut interrupt = signal(SignalKind::interrupt())?;
                let mut terminate = signal(SignalKind::terminate())?;
                let kind = tokio::select! {
                    _ = interrupt.recv() => SignalKind::interrupt(),
                    _ = terminate.recv() => SignalKind::terminate(),
                };
                restore(&folder, &before);
                std::process::exit(128 + kind.as_raw_value());
                #[allow(unreachable_code)]
                std::io::Result::Ok(())
            })
        });
    }
}

impl Drop for HugepagePool {
    fn drop(&mut self) {
        restore(&self.folder, &self.before);
    }
}

/// Restores the size of the pool, once.
fn restore(folder: &Path, before: &Mutex<Option<u64>>) {
    if let Some(before) = before.lock().unwrap_or_else(PoisonError::into_inner).take()
        && let Err(error) = fs::write(folder.join("nr_hugepages"), before.to_string())
    {
        use std::io::Write as _;
        // The program is ending, and standard error may be closed already.
        let _ = writeln!(std::io::stderr(), "cannot restore the hugepage pool to {before} pages: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory with the files of the pool. Writing one does not change the others.
    fn pool(nr: u64, free: u64, reserved: u64) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for (name, value) in [("nr_hugepages", nr), ("free_hugepages", free), ("resv_hugepages", reserved)] {
            fs::write(folder.path().join(name), format!("{value}\n")).unwrap();
        }
        folder
    }

    fn size(folder: &Path) -> u64 {
        fs::read_to_string(folder.join("nr_hugepages")).unwrap().trim().parse().unwrap()
    }

    #[test]
    fn grows_by_the_missing_pages_and_is_restored() {
        let folder = pool(10, 4, 1);
        let grown = HugepagePool::grow_in(folder.path(), 8).unwrap();
        assert_eq!(size(folder.path()), 15);
        drop(grown);
        assert_eq!(size(folder.path()), 10);
    }

    #[test]
    fn is_not_changed_if_large_enough() {
        let folder = pool(10, 10, 0);
        let same = HugepagePool::grow_in(folder.path(), 10).unwrap();
        assert_eq!((size(folder.path()), same.free().unwrap()), (10, 10));
        // A change by another program in the meantime must not be reverted.
        fs::write(folder.path().join("nr_hugepages"), "20").unwrap();
        drop(same);
        assert_eq!(size(folder.path()), 20);
    }

    #[test]
    fn is_none_on_a_machine_without_a_pool() {
        assert!(HugepagePool::grow_in(Path::new("/nowhere"), 1).is_none());
    }
}
