//! Inspects `/proc` to find the descriptors that a process has for a file. FUSE reports all closes alike, so it cannot
//! tell the last close from the close of a duplicate, such as a shell makes for `>` or NumPy for `tofile`.
//!
//! Cost: one switch to a blocking thread, and one system call per descriptor of the process. Each descriptor that
//! refers to a path takes three more.

use crate::tree::{Close, CloseQuestion, NodeId};
use core::time::Duration;
use rustix::fs::{OFlags, readlinkat_raw};
use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The time limit for reading `/proc`. It prevents a deadlock: a process that closes files in `execve` may hold a lock
/// that `/proc` needs until the close is answered.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The most descriptors that a closing process may have for the mount to search them for a duplicate of the closed one.
/// Finding a duplicate avoids publishing the file too early. With more descriptors, the search would usually cost more
/// than publishing, so it is skipped.
const DESCRIPTORS_MAX: usize = 256;
/// Standard output and standard error.
const OUTPUTS: [&str; 2] = ["fdinfo/1", "fdinfo/2"];

/// The `/proc` directory of the thread that made a FUSE request. It cannot be read if the thread is outside this
/// process's PID namespace, or belongs to another user and this process is not root.
struct Process(PathBuf);

/// An entry of proc_pid_fdinfo(5).
struct Descriptor {
    inode_number: u64,
    mount_id: u64,
    can_write: bool,
}

/// Uses `/proc` to find out what kind of close the thread `closer` is making, for example whether its process still has
/// the file open. `mount` is the mount's [device number](crate::device_number).
pub(super) async fn classify_close(node: NodeId, question: CloseQuestion, closer: u32, mount: Option<String>) -> Close {
    let classify = move || match question {
        CloseQuestion::IsLastOfOpener(opener) => Process::of(closer).close_of_unwritten(node, opener),
        CloseQuestion::IsOfDuplicate => Process::of(closer).writes_to(node, &mount?).then_some(Close::OfDuplicate),
    };
    inspect(classify).await.unwrap_or(Close::Unknown)
}

/// Returns those of the files that are the standard output or the standard error of one of their threads, as far as
/// `/proc` can tell. It looks at each thread once, however many files that has written.
pub(super) async fn outputs_among(files: Vec<(NodeId, Vec<u32>)>, mount: Option<String>) -> Vec<(NodeId, Vec<u32>)> {
    if files.is_empty() {
        return files;
    }
    let select = move || {
        let (mount, mut outputs) = (mount?, HashMap::new());
        let is_output = |(node, threads): &(NodeId, Vec<u32>)| {
            threads.iter().any(|&thread| {
                let (process, descriptors) = outputs.entry(thread).or_insert_with(|| {
                    let process = Process::of(thread);
                    let descriptors =
                        Descriptor::read_all(&OUTPUTS.map(|output| process.0.join(output))).collect::<Vec<_>>();
                    (process, descriptors)
                });
                descriptors.iter().any(|descriptor| process.is_writer(descriptor, *node, &mount))
            })
        };
        Some(files.into_iter().filter(is_output).collect())
    };
    inspect(select).await.unwrap_or_default()
}

async fn inspect<T: Send + 'static>(look: impl FnOnce() -> Option<T> + Send + 'static) -> Option<T> {
    tokio::time::timeout(INSPECTION_TIMEOUT, tokio::task::spawn_blocking(look)).await.ok()?.ok()?
}

impl Process {
    fn of(thread: u32) -> Self {
        Self(Path::new("/proc").join(thread.to_string()))
    }

    /// The `fdinfo` paths of the process's descriptors, except sockets and pipes. `None` if it has more than
    /// `count_max` descriptors in total.
    fn entries(&self, count_max: usize) -> Option<Vec<PathBuf>> {
        let mut links = rustix::fs::Dir::new(File::open(self.0.join("fd")).ok()?).ok()?;
        let mut names = links.by_ref().flatten().flat_map(|link| link.file_name().to_str().ok()?.parse::<u32>().ok());
        let numbers: Vec<_> = names.by_ref().take(count_max).map(|number| number.to_string()).collect();
        if names.next().is_some() {
            return None;
        }
        let links = links.fd().ok()?;
        let may_have_path = |number: &&String| {
            let mut start = [0];
            readlinkat_raw(links, *number, &mut start).is_err() || start == *b"/"
        };
        Some(numbers.iter().filter(may_have_path).map(|number| self.0.join("fdinfo").join(number)).collect())
    }

    fn close_of_unwritten(&self, node: NodeId, opener: u32) -> Option<Close> {
        let entries = self.entries(usize::MAX)?;
        if !self.0.join(format!("task/{opener}")).exists() {
            return Some(Close::InPassing);
        }
        // Skip unreadable entries, because other threads may close descriptors meanwhile.
        for info in entries.iter().filter_map(|entry| read_head(entry)) {
            if Descriptor::parse(&info)?.writes_to(node) {
                return Some(Close::InPassing);
            }
        }
        Some(Close::Last)
    }

    /// Whether the process has the file open for writing. Returns false if `/proc` cannot tell.
    fn writes_to(&self, node: NodeId, mount: &str) -> bool {
        let entries = self.entries(DESCRIPTORS_MAX).unwrap_or_default();
        Descriptor::read_all(&entries).any(|descriptor| self.is_writer(&descriptor, node, mount))
    }

    /// Whether a descriptor of this process can write to the node. It must also be on this `mount`, because a second
    /// Citius mount would give the same path the same inode number.
    fn is_writer(&self, descriptor: &Descriptor, node: NodeId, mount: &str) -> bool {
        descriptor.writes_to(node) && {
            let mounts = std::fs::read(self.0.join("mountinfo")).unwrap_or_default();
            number_of_mount(&String::from_utf8_lossy(&mounts), descriptor.mount_id) == Some(mount)
        }
    }
}

impl Descriptor {
    /// Reads these `fdinfo` files, and skips the unreadable ones.
    fn read_all(entries: &[PathBuf]) -> impl Iterator<Item = Self> {
        entries.iter().filter_map(|entry| Self::parse(&read_head(entry)?))
    }

    /// Parses an `fdinfo` entry. Returns `None` before Linux 5.14, where the entry has no inode number.
    fn parse(info: &str) -> Option<Self> {
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let flags = OFlags::from_bits_retain(u32::from_str_radix(field("flags:")?, 8).ok()?);
        Some(Self {
            inode_number: field("ino:")?.parse().ok()?,
            mount_id: field("mnt_id:")?.parse().ok()?,
            can_write: flags.intersects(OFlags::WRONLY | OFlags::RDWR),
        })
    }

    fn writes_to(&self, node: NodeId) -> bool {
        self.can_write && self.inode_number == node.inode_number()
    }
}

/// Reads the first lines of an `fdinfo` entry in one read. They contain all fields of a [`Descriptor`].
fn read_head(entry: &Path) -> Option<String> {
    let mut head = [0; 128];
    let count = File::open(entry).ok()?.read(&mut head).ok()?;
    Some(String::from_utf8_lossy(&head[..count]).into_owned())
}

/// Returns the `MAJOR:MINOR` device number for a mount id. `mounts` is the text of proc_pid_mountinfo(5).
fn number_of_mount(mounts: &str, id: u64) -> Option<&str> {
    let start = format!("{id} ");
    mounts.lines().find(|line| line.starts_with(&start))?.split(' ').nth(2)
}
