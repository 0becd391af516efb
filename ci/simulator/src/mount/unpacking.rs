//! Each host creates, renames and deletes a series of files, mostly in its own directory tree. Occasionally it reads
//! the other host's tree, or tries to create the name that the other host has just used.
//!
//! With write-back, no closed file may be lost or replace another, and files must appear in the order of their closes:
//! a host that sees one file must see all earlier ones. While both hosts are responsive, each sees all of the other's
//! files, and if both create the same name, only one succeeds.

use std::sync::atomic::{AtomicUsize, Ordering};

use citius_mount::OpenFlags;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustix::io::Errno;

use super::kernel::kernel;
use super::{Files, HOSTS, Result, Workload};
use crate::Violation;
use crate::executor::{chance, event, fail, random, random_index};

pub(super) const DIRECTORIES: [&str; HOSTS] = ["unpacked-0", "unpacked-1"];

pub(super) struct Unpacking {
    is_calm: bool,
    /// A counter that makes file names and contents unique.
    last_number: AtomicUsize,
    /// The hosts without a running program.
    idle_hosts: Mutex<Vec<usize>>,
    /// The files of each host, in the order of their closes.
    closed: [Mutex<Vec<File>>; HOSTS],
}

#[derive(Clone, Debug)]
struct File {
    path: String,
    content: String,
    fate: Fate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Kept,
    /// The other host has tried to create the same name.
    Contested,
    /// A delete of the file has begun or has failed, so the file may or may not exist.
    InDoubt,
    Deleted,
}

impl Unpacking {
    pub(super) fn new(is_calm: bool) -> Self {
        let idle_hosts = Mutex::new((0..HOSTS).collect());
        Self { is_calm, last_number: AtomicUsize::new(0), idle_hosts, closed: Default::default() }
    }

    async fn unpack(&self, host: usize) -> Result<()> {
        let directory = format!("{}/{}", DIRECTORIES[host], self.next_number());
        kernel(host).mkdir(&directory).await?;
        for _ in 0..random(1..6) {
            let path = format!("{directory}/{}", self.next_number());
            self.create(host, path, Fate::Kept).await?;
        }
        match random(0..10) {
            0 | 1 => self.delete(host, &directory).await,
            2 => self.look(host).await,
            3 => self.compete(host).await,
            _ => Ok(()),
        }
    }

    fn next_number(&self) -> usize {
        self.last_number.fetch_add(1, Ordering::Relaxed)
    }

    async fn create(&self, host: usize, path: String, fate: Fate) -> Result<()> {
        let flags = OpenFlags { can_write: true, is_exclusive: true, ..OpenFlags::default() };
        let temporary = (fate == Fate::Kept && chance(30)).then(|| format!("{path}.{}", self.next_number()));
        let file = kernel(host).open_or_create(temporary.as_ref().unwrap_or(&path), flags).await?;
        let content = format!("<{}>", self.next_number());
        let written = file.write(Some(0), content.clone()).await;
        file.close().await.and(written)?;
        if let Some(temporary) = temporary {
            kernel(host).rename(&temporary, &path, false).await?;
        }
        self.closed[host].lock().push(File { path, content, fate });
        Ok(())
    }

    /// Deletes about half of the host's last 12 files. A deleted file is always created again if it was in the
    /// directory `newest`, and otherwise only sometimes.
    async fn delete(&self, host: usize, newest: &str) -> Result<()> {
        let count = self.closed[host].lock().len();
        for index in (count.saturating_sub(12)..count).filter(|_| chance(50)) {
            let Some(File { path, .. }) = self.set_fate(host, index, Fate::Kept, Fate::InDoubt) else { continue };
            kernel(host).unlink(&path).await?;
            self.set_fate(host, index, Fate::InDoubt, Fate::Deleted);
            event("unpacked file deleted", format_args!("{path}"));
            if path.starts_with(newest) || chance(30) {
                self.create(host, path, Fate::Kept).await?;
            }
        }
        Ok(())
    }

    fn set_fate(&self, host: usize, index: usize, old: Fate, new: Fate) -> Option<File> {
        let mut closed = self.closed[host].lock();
        let file = closed.get_mut(index).filter(|file| file.fate == old)?;
        file.fate = new;
        Some(file.clone())
    }

    /// Reads the newest file of the other host, and then a random one of its files. If the newest is visible, the
    /// second must be too.
    async fn look(&self, host: usize) -> Result<()> {
        let closed = &self.closed[1 - host];
        let Some(newest) = closed.lock().len().checked_sub(1) else { return Ok(()) };
        let mut must_be_there = self.is_calm;
        for index in [newest, random_index(newest + 1)] {
            let path = closed.lock()[index].path.clone();
            let read = match kernel(host).read_file(&path).await {
                Err(Errno::NOENT | Errno::STALE) => None,
                read => Some(read?),
            };
            let File { content, fate, .. } = closed.lock()[index].clone();
            let is_there = read.as_ref() == Some(&content);
            if must_be_there && !is_there && fate == Fate::Kept {
                fail(Violation::WrongAnswer(format!("the other host reads {path} as {read:?} instead of {content}")));
            }
            must_be_there |= is_there;
        }
        event("unpacked files seen", format_args!("by mount-{host}"));
        Ok(())
    }

    async fn compete(&self, host: usize) -> Result<()> {
        let newest = self.closed[1 - host].lock().len().wrapping_sub(1);
        let Some(File { path, .. }) = self.set_fate(1 - host, newest, Fate::Kept, Fate::Contested) else {
            return Ok(());
        };
        let created = async {
            let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
            kernel(host)
                .mkdir(directory)
                .await
                .or_else(|errno| if errno == Errno::EXIST { Ok(()) } else { Err(errno) })?;
            self.create(host, path.clone(), Fate::Contested).await
        };
        match created.await {
            Err(Errno::EXIST) => {}
            Ok(()) if self.is_calm => fail(Violation::TwoWinners(path)),
            created => created.map(|()| event("name taken from a silent mount", format_args!("{path}")))?,
        }
        Ok(())
    }
}

impl Workload for Unpacking {
    fn programs(&self) -> usize {
        HOSTS
    }

    fn run(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            let host = self.idle_hosts.lock().pop().expect("each host has one program");
            let unpacked = self.unpack(host).await;
            self.idle_hosts.lock().push(host);
            unpacked
        })
    }

    fn check(&self, stored: &Files) -> std::result::Result<(), Violation> {
        for File { path, content, fate } in self.closed.iter().flat_map(|closed| closed.lock().clone()) {
            let is_at_path = stored.get(&path) == Some(&content);
            let is_in_conflict = || stored.iter().any(|(other, kept)| other.contains(".conflict-") && *kept == content);
            match fate {
                Fate::Deleted if is_at_path => return Err(Violation::StoreDiffers(format!("{path} has come back"))),
                Fate::Contested if !self.is_calm && is_in_conflict() => {}
                Fate::Kept | Fate::Contested if !is_at_path => {
                    return Err(Violation::DataLost(format!(
                        "{path} has {:?} instead of {content}",
                        stored.get(&path)
                    )));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
