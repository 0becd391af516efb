//! Manages the local directory in which a mount's FUSE server saves unpublished file changes (drafts), so that they
//! survive a restart of the server.
//!
//! The supervisor and its server hold a shared lock on the folder. An unlocked folder is left over from a mount
//! whose processes have all died. The next mount sends its write-back queue, and only then removes it.

use citius_client::{AsyncClient, CommitQueue, QUEUE_FILE, QueueEvent, Reach, SpoolSpace};
use citius_rpc::race;
use citius_wire::{WriteLeaseId, WriteLeaseStep};
use futures::future::try_join;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

const PREFIX: &str = "citius-drafts-";
/// The file with the masters that the mount has learnt of. The name of its next version begins in the same way.
pub(crate) const MASTERS_FILE: &str = "masters";
/// The file by which a server tells [`unmount_safely`] how it ends. It gets an empty line when the kernel has let go of
/// the mount, and then perhaps an error.
const ENDING_FILE: &str = "ending";
/// An unmount that takes longer says what it waits for.
const SILENT_WAIT_MAX: Duration = Duration::from_secs(2);
/// A new mount stops sending the queue of an earlier one when that has failed for this long.
const FAILING_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A locked folder in which a mount saves its unpublished file changes (drafts). The last process to drop its lock
/// removes the folder, unless it has a queue.
pub(crate) struct DraftsDir {
    path: PathBuf,
    lock: File,
}

impl DraftsDir {
    /// Creates a drafts folder in `spool_dir`, after removing abandoned ones.
    pub(crate) fn create(spool_dir: &Path) -> io::Result<Self> {
        own_folders(spool_dir).for_each(|path| drop(Self::open(path)));
        // Give the folder its `citius-drafts-` name only after locking it, because other mounts remove unlocked folders
        // with such names.
        let new =
            tempfile::Builder::new().prefix("").permissions(PermissionsExt::from_mode(0o700)).tempdir_in(spool_dir)?;
        let mut dir = Self::open(new.keep())?;
        let path = dir.path.with_file_name(format!("{PREFIX}{}", dir.path.file_name().unwrap_or_default().display()));
        fs::rename(&dir.path, &path)?;
        dir.path = path;
        File::create(dir.path.join(ENDING_FILE))?;
        Ok(dir)
    }

    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        let lock = File::open(&path)?;
        lock.try_lock_shared()?;
        Ok(Self { path, lock })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it has neither drafts nor a queue.
    pub(crate) fn is_empty(&self) -> bool {
        let is_note = |name: OsString| name == ENDING_FILE || name.to_string_lossy().starts_with(MASTERS_FILE);
        self.path.read_dir().into_iter().flatten().all(|entry| entry.is_ok_and(|entry| is_note(entry.file_name())))
    }

    /// Adds a line to [`ENDING_FILE`], as far as the spool allows.
    pub(crate) fn note_ending(&self, line: &str) {
        let file = File::options().append(true).open(self.path.join(ENDING_FILE));
        drop(file.and_then(|mut file| writeln!(file, "{line}")));
    }

    pub(crate) fn remove(&self) {
        if !self.path.join(QUEUE_FILE).exists() {
            drop(fs::remove_dir_all(&self.path));
        }
    }
}

impl Drop for DraftsDir {
    fn drop(&mut self) {
        if self.lock.try_lock().is_ok() {
            self.remove();
        }
    }
}

/// Sends the write-back queues that dead mounts of this account have left in `spool_dir`. Returns a line about each, for
/// the user. A queue that cannot be sent stays where it is. Needs tokio.
pub async fn send_left_queues(client: &AsyncClient, spool_dir: &Path) -> Vec<String> {
    let mut news = Vec::new();
    for path in own_folders(spool_dir).filter(|path| path.join(QUEUE_FILE).exists()).collect::<Vec<_>>() {
        let Some(dir) = DraftsDir::open(path).ok().filter(|dir| dir.lock.try_lock().is_ok()) else { continue };
        let refusals = parking_lot::Mutex::new(Vec::new());
        let report = |event: QueueEvent<'_>| {
            if let QueueEvent::Refused(text) = event {
                refusals.lock().push(text.to_owned());
            }
        };
        let sent = send_queue(client, spool_dir, &dir.path, &report).await;
        news.extend(refusals.into_inner());
        news.push(match sent {
            Ok(count) => format!("sent the changes that an earlier mount had left in its queue: {count}"),
            Err(error) => format!(
                "an earlier mount has left changes in {}, which cannot be sent now: {error}; they are kept, and the next \
                 mount with this --spool-dir tries again",
                dir.path.display()
            ),
        });
    }
    news
}

async fn send_queue(
    client: &AsyncClient,
    spool_dir: &Path,
    folder: &Path,
    report: &(dyn Fn(QueueEvent<'_>) + Sync),
) -> io::Result<usize> {
    let queue = CommitQueue::open(client.clone(), SpoolSpace::new(spool_dir.to_owned(), None).saving_in(folder)?)?;
    let Some(owner) = queue.owner().filter(|_| !queue.is_empty()) else { return Ok(0) };
    // The new mount can serve reads without masters, so it does not wait out its own timeout here.
    let identity = tokio::time::timeout(FAILING_TIMEOUT, try_join(client.cluster(), client.whoami())).await;
    let (info, user) = identity.map_err(|_| io::Error::other("no master answers"))?.map_err(io::Error::other)?;
    if owner.cluster != info.cluster || owner.user != user.name {
        return Err(io::Error::other(format!(
            "they are those of the user {} in the cluster {}",
            owner.user, owner.cluster
        )));
    }
    // Otherwise the writes and the lease of the dead mount would first have to expire.
    let lease = WriteLeaseId { holder: owner.holder, number: 0 };
    drop(client.write_lease(lease, WriteLeaseStep::Inherit).await);
    let _claim = client.keep_claim(citius_wire::Claim::Trees(lease), citius_wire::WRITE_LEASE_TERM);
    drop(client.abort_writes_of(owner.client).await);
    queue.take_over()?;
    let count = queue.len();
    let send = async {
        while queue.wait("/", Reach::Stores).await.is_err() {}
        Ok(count)
    };
    let watch = async {
        loop {
            match queue.failure() {
                Some((error, lasted)) if lasted >= FAILING_TIMEOUT => return Err(io::Error::other(error)),
                _ => tokio::time::sleep(FAILING_TIMEOUT / 10).await,
            }
        }
    };
    let run = async {
        queue.run(report).await;
        unreachable!("a queue is sent for ever")
    };
    let sent = race(race(send, watch), run).await;
    drop(client.write_lease(lease, WriteLeaseStep::Return).await);
    sent
}

/// Unmounts a mount that no program uses, and waits until the cluster has its changes and its processes have ended.
/// `dir` must be a canonical path. This call blocks, and tells `on_wait` why if that takes long.
///
/// # Errors
/// If the mount is in use, or its queue still fails after `timeout`; it then stays mounted. If the cluster has refused a
/// change, or an under-store does not take the backlog. If the mount lives on elsewhere after `timeout`.
pub fn unmount_safely(dir: &Path, timeout: Duration, on_wait: impl FnOnce(&str)) -> io::Result<()> {
    let folder = attribute(dir, "user.citius.drafts").map(PathBuf::from);
    sync_mount(dir, timeout)?;
    // It is opened now, because the mount removes its folder when it ends.
    let ending = folder.as_ref().map(|folder| File::open(folder.join(ENDING_FILE)));
    crate::mount::unmount_unless_busy(dir)?;
    let Some(folder) = folder else { return Ok(()) };
    if let Some(Ok(ending)) = ending {
        wait_for_end(&folder, ending, timeout, on_wait)?;
    }
    if folder.join(QUEUE_FILE).exists() {
        return Err(io::Error::other(format!("it has left changes in {}: mount again to send them", folder.display())));
    }
    Ok(())
}

fn wait_for_end(folder: &Path, mut ending: File, timeout: Duration, on_wait: impl FnOnce(&str)) -> io::Result<()> {
    const ELSEWHERE: &str = "another mount namespace or a bind mount, such as a container's, still has the mount";
    let (began, mut on_wait, mut lines) = (Instant::now(), Some(on_wait), Vec::new());
    while DraftsDir::open(folder.to_owned()).is_ok_and(|drafts| drafts.lock.try_lock().is_err()) {
        ending.read_to_end(&mut lines)?;
        if lines.is_empty() && began.elapsed() >= timeout.max(SILENT_WAIT_MAX) {
            return Err(io::Error::other(format!("it is unmounted here, but {ELSEWHERE}")));
        }
        if let Some(on_wait) = on_wait.take_if(|_| began.elapsed() >= SILENT_WAIT_MAX) {
            on_wait(if lines.is_empty() { ELSEWHERE } else { "the mount's changes are not in their under-store yet" });
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
    ending.read_to_end(&mut lines)?;
    match String::from_utf8_lossy(&lines).trim() {
        "" => Ok(()),
        error => Err(io::Error::other(format!("it is unmounted, but {error}"))),
    }
}

/// Syncs in a thread, because an `fsync` has no time limit but that of the mount.
fn sync_mount(dir: &Path, timeout: Duration) -> io::Result<()> {
    let (root, (answer, answered)) = (dir.to_owned(), mpsc::channel());
    std::thread::Builder::new().spawn(move || answer.send(File::open(root).and_then(|root| root.sync_all())))?;
    loop {
        let text = match (answered.recv_timeout(timeout), attribute(dir, "user.citius.queue_error")) {
            (Ok(Ok(())), _) => return Ok(()),
            (Ok(Err(error)), _) if error.kind() == io::ErrorKind::NotConnected => return Ok(()),
            (_, Some(cause)) => format!("it cannot send its write-back queue, and keeps trying: {}", cause.display()),
            (Ok(Err(error)), None) => format!("not all of its changes have arrived, as its log tells: {error}"),
            (Err(_), None) => continue,
        };
        return Err(io::Error::other(text));
    }
}

fn attribute(dir: &Path, name: &str) -> Option<OsString> {
    let mut value = [0; 8192];
    let length = rustix::fs::getxattr(dir, name, &mut value).ok()?;
    Some(OsString::from_vec(value[..length].to_vec()))
}

fn own_folders(spool_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let is_own = |entry: &fs::DirEntry| {
        entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == rustix::process::geteuid().as_raw())
    };
    spool_dir.read_dir().into_iter().flatten().flatten().filter(is_own).map(|entry| entry.path())
}
