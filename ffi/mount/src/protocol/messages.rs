//! The messages of FUSE, version 7.45, as `include/uapi/linux/fuse.h` of Linux defines them. Numbers have the host's
//! byte order.
//!
//! ```text
//!  request: | length u32 | opcode u32 | unique u64 | node u64 | uid u32 | gid u32 | thread u32 | 4 bytes | arguments |
//!  reply:   | length u32 | -errno, or the code of a notification i32 | unique u64, 0 for a notification | result |
//! ```

use super::kernel::can_take_over;
use crate::tree::{Call, DirEntry, Entry, NodeId};
use citius_client::View;
use core::time::Duration;
use memmap2::{MmapMut, MmapOptions};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, IoSlice, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use tokio::io::{Interest, unix::AsyncFd};

pub(crate) const VERSION: [u32; 2] = [7, 45];
/// The most bytes in one FUSE read or write.
pub(crate) const TRANSFER_BYTES_MAX: u32 = 1 << 20;
const REQUEST_BYTES_MAX: usize = TRANSFER_BYTES_MAX as usize + 4096;
/// Shorter requests leave the spare buffer to those whose copy would cost more.
const COPIED_BYTES_MAX: usize = 64 << 10;
/// `st_blksize`, which programs take for the size of their buffers.
const BLOCK_BYTES: u32 = 128 << 10;
const REQUEST_HEADER_BYTES: usize = 40;
const REPLY_HEADER_BYTES: usize = 16;
const ENTRY_BYTES: usize = 128;
const DIRENT_BYTES: usize = 24;
pub(crate) const NS_PER_SECOND: u64 = 1_000_000_000;
/// The bit that the kernel sets in the `unique` id of a request that it had already delivered to an earlier server.
const RESENT: u64 = 1 << 63;
const NOTIFY_INVALIDATE_INODE: i32 = 2;
const NOTIFY_INVALIDATE_ENTRY: i32 = 3;
const NOTIFY_STORE: i32 = 4;
const NOTIFY_RESEND: i32 = 7;
/// A flag that makes the kernel look a name up again at its next use. Without it, an invalidated name counts as
/// deleted, even if it is a working directory or a mount point.
const EXPIRE_ONLY: u32 = 1;

macro_rules! opcodes {
    ($($name:ident = $number:literal),*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub(crate) enum Opcode { $($name,)* Unsupported }

        impl From<u32> for Opcode {
            fn from(number: u32) -> Self {
                match number { $($number => Self::$name,)* _ => Self::Unsupported }
            }
        }
    };
}

opcodes! {
    Lookup = 1, Forget = 2, GetAttr = 3, SetAttr = 4, ReadLink = 5, Symlink = 6, Mknod = 8, Mkdir = 9, Unlink = 10,
    Rmdir = 11, Rename = 12, Link = 13, Open = 14, Read = 15, Write = 16, StatFs = 17, Release = 18, Fsync = 20,
    SetXattr = 21, GetXattr = 22, ListXattr = 23, RemoveXattr = 24, Flush = 25, Init = 26, OpenDir = 27, ReleaseDir = 29,
    FsyncDir = 30, GetLock = 31, SetLock = 32, WaitForLock = 33, Create = 35, Interrupt = 36, BatchForget = 42,
    Fallocate = 43, ReadDirPlus = 44, Rename2 = 45, CopyRange = 47, CopyRange64 = 53
}

pub(crate) struct Request {
    pub(crate) opcode: Opcode,
    pub(crate) unique: u64,
    pub(crate) node: NodeId,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) thread: u32,
    pub(super) body: Body,
}

pub(super) enum Body {
    Copied(Vec<u8>),
    /// The buffer into which a large write was read, and the length of that request.
    Lent(Arc<MmapMut>, usize),
}

/// The two buffers into which requests are read. A large write keeps its buffer if the other one is free.
pub(crate) struct Buffers {
    next: Arc<MmapMut>,
    spare: Arc<MmapMut>,
}

impl Buffers {
    pub(crate) fn new() -> io::Result<Self> {
        // Pre-fault them. If the process were killed during a page fault in one, the request being copied would fail
        // with EIO instead of going to the next server.
        let map = || MmapOptions::new().len(REQUEST_BYTES_MAX).populate().map_anon().map(Arc::new);
        Ok(Self { next: map()?, spare: map()? })
    }

    fn take_body(&mut self, length: usize) -> Body {
        if length <= COPIED_BYTES_MAX || Arc::get_mut(&mut self.spare).is_none() {
            return Body::Copied(self.next[REQUEST_HEADER_BYTES..length].to_vec());
        }
        core::mem::swap(&mut self.next, &mut self.spare);
        Body::Lent(Arc::clone(&self.spare), length)
    }
}

impl Request {
    pub(crate) fn arguments(&self) -> Fields<'_> {
        match &self.body {
            Body::Copied(bytes) => Fields(bytes),
            Body::Lent(buffer, length) => Fields(&buffer[REQUEST_HEADER_BYTES..*length]),
        }
    }

    pub(crate) fn call(&self) -> Call {
        Call { id: self.unique & !RESENT, is_resent: self.unique & RESENT != 0 }
    }
}

/// A cursor that parses the fields of a request from the front of its bytes.
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn u32s<const N: usize>(&mut self) -> Result<[u32; N], Errno> {
        let words = self.0.split_off(..4 * N).ok_or(Errno::INVAL)?.as_chunks().0;
        Ok(core::array::from_fn(|i| u32::from_ne_bytes(words[i])))
    }

    pub(crate) fn u64s<const N: usize>(&mut self) -> Result<[u64; N], Errno> {
        let words = self.0.split_off(..8 * N).ok_or(Errno::INVAL)?.as_chunks().0;
        Ok(core::array::from_fn(|i| u64::from_ne_bytes(words[i])))
    }

    /// Takes a NUL-terminated string.
    pub(crate) fn text(&mut self) -> Result<&'a [u8], Errno> {
        let text = core::ffi::CStr::from_bytes_until_nul(self.0).map_err(|_| Errno::INVAL)?.to_bytes();
        self.0 = &self.0[text.len() + 1..];
        Ok(text)
    }

    pub(crate) fn name(&mut self) -> Result<&'a str, Errno> {
        str::from_utf8(self.text()?).map_err(|_| Errno::ILSEQ)
    }
}

/// How long the kernel may cache names and attributes that no metadata lease covers.
#[derive(Clone, Copy)]
pub(crate) struct Timeouts {
    pub(crate) names: Duration,
    pub(crate) attributes: Duration,
}

impl Timeouts {
    fn rest(timeout: Duration, entry: &Entry, is_for_others: bool) -> Duration {
        match entry.age_for_others.filter(|_| is_for_others) {
            Some(age) => timeout.saturating_sub(age),
            None => timeout.saturating_sub(entry.age).max(entry.leased_for),
        }
    }

    fn of_name(self, entry: &Entry) -> Duration {
        Self::rest(self.names, entry, !entry.is_directory_of_scan())
    }

    fn of_attributes(self, entry: &Entry) -> Duration {
        let timeout = Self::rest(self.attributes, entry, entry.is_directory_of_scan());
        if entry.is_cacheable { timeout } else { Duration::ZERO }
    }
}

/// The body of a reply: owned bytes, optionally followed by a view of a worker's memory.
pub(crate) struct Reply(Vec<u8>, Option<View>);

impl Default for Reply {
    /// Reserves room for a typical reply, to avoid reallocations.
    fn default() -> Self {
        Vec::with_capacity(ENTRY_BYTES).into()
    }
}

impl From<Vec<u8>> for Reply {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes, None)
    }
}

impl From<View> for Reply {
    fn from(view: View) -> Self {
        Self(Vec::new(), Some(view))
    }
}

impl Reply {
    pub(crate) fn u16s(mut self, words: &[u16]) -> Self {
        words.iter().for_each(|word| self.0.extend_from_slice(&word.to_ne_bytes()));
        self
    }

    pub(crate) fn u32s(mut self, words: &[u32]) -> Self {
        words.iter().for_each(|word| self.0.extend_from_slice(&word.to_ne_bytes()));
        self
    }

    pub(crate) fn u64s(mut self, words: &[u64]) -> Self {
        words.iter().for_each(|word| self.0.extend_from_slice(&word.to_ne_bytes()));
        self
    }

    /// Appends a `fuse_entry_out`. The kernel may cache it until the timeouts in `valid` or the entry's lease expire,
    /// whichever is later. The attributes get a timeout of zero unless the entry is cacheable.
    pub(crate) fn entry(self, entry: &Entry, valid: Timeouts) -> Self {
        let both = [valid.of_name(entry), valid.of_attributes(entry)];
        let reply = self.u64s(&[entry.node.0, 0]).u64s(&both.map(|time| time.as_secs()));
        reply.u32s(&both.map(|time| time.subsec_nanos())).stat(entry)
    }

    /// Appends a `fuse_attr_out`.
    pub(crate) fn attributes(self, entry: &Entry, valid: Timeouts) -> Self {
        let valid = valid.of_attributes(entry);
        self.u64s(&[valid.as_secs()]).u32s(&[valid.subsec_nanos(), 0]).stat(entry)
    }

    /// Appends a `fuse_direntplus`.
    pub(crate) fn listed(self, entry: &DirEntry, valid: Timeouts) -> Self {
        let end = self.0.len() + Self::listed_bytes(&entry.name);
        let head = match &entry.found {
            Some(found) => self.entry(found, valid),
            None => self.u64s(&[0; ENTRY_BYTES / 8]),
        };
        let mut reply =
            head.u64s(&[entry.node.inode_number(), entry.offset]).u32s(&[entry.name.len() as u32, entry.mode >> 12]);
        reply.0.extend_from_slice(entry.name.as_bytes());
        reply.0.resize(end, 0);
        reply
    }

    pub(crate) fn listed_bytes(name: &str) -> usize {
        (ENTRY_BYTES + DIRENT_BYTES + name.len()).next_multiple_of(8)
    }

    /// Appends a `fuse_attr`. Directories report a link count of 1, which tells `find` not to infer the number of
    /// subdirectories from it.
    fn stat(self, Entry { inode_number, metadata, links, .. }: &Entry) -> Self {
        let times = [metadata.accessed_ns, metadata.modified_ns, metadata.changed_ns];
        self.u64s(&[*inode_number, metadata.length, metadata.length.div_ceil(512)])
            .u64s(&times.map(|time_ns| time_ns / NS_PER_SECOND))
            .u32s(&times.map(|time_ns| (time_ns % NS_PER_SECOND) as u32))
            .u32s(&[metadata.mode, *links, metadata.uid, metadata.gid, 0, BLOCK_BYTES, 0])
    }
}

/// An open /dev/fuse.
pub(crate) struct Device(pub(super) File);

impl Device {
    pub(crate) fn new(device: OwnedFd) -> io::Result<Self> {
        rustix::fs::fcntl_setfl(&device, rustix::fs::fcntl_getfl(&device)? | rustix::fs::OFlags::NONBLOCK)?;
        Ok(Self(device.into()))
    }

    /// The next request, if one is waiting. Fails with `ENODEV` after the unmount.
    pub(crate) fn receive(&self, buffers: &mut Buffers) -> io::Result<Option<Request>> {
        let buffer = Arc::get_mut(&mut buffers.next).expect("only the spare buffer is lent");
        let length = loop {
            match (&self.0).read(buffer) {
                Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::INTR | Errno::NOENT)) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                read => break read?,
            }
        };
        let mut header = Fields(&buffer[..length]);
        let [_, opcode] = header.u32s()?;
        let [unique, node] = header.u64s()?;
        let [uid, gid, thread, _] = header.u32s()?;
        let body = buffers.take_body(length);
        Ok(Some(Request { opcode: opcode.into(), unique, node: NodeId(node), uid, gid, thread, body }))
    }

    /// Whether [`Device::receive`] has something to return within this time.
    pub(crate) fn is_ready(&self, timeout: Timespec) -> bool {
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&timeout)) != Ok(0)
    }

    /// Whether the file system that this /dev/fuse descriptor serves has been unmounted.
    pub(crate) fn is_unmounted(device: impl AsFd) -> io::Result<bool> {
        let mut device = [PollFd::new(&device, PollFlags::OUT)];
        poll(&mut device, Some(&Timespec::default()))?;
        Ok(device[0].revents().contains(PollFlags::ERR))
    }

    /// Waits for a request or the unmount. The device is registered with the runtime only during this wait, because
    /// otherwise every request would wake the runtime too.
    #[allow(unsafe_code)]
    pub(crate) async fn until_ready(&self) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::ERROR;
        // SAFETY: the descriptor is borrowed, so it stays open and refers to the same file while it is registered.
        let device = unsafe { AsyncFd::register_with_interest(self.0.as_fd(), interest) }?;
        device.ready(interest).await.map(drop)
    }

    pub(crate) fn reply(&self, unique: u64, result: Result<Reply, Errno>) -> io::Result<()> {
        match result {
            Ok(reply) => self.send(0, unique, &reply),
            Err(errno) => self.send(-errno.raw_os_error(), unique, &Reply::default()),
        }
    }

    /// Asks the kernel to resend the requests that an earlier server has read, but not answered. See [`can_take_over`].
    pub(crate) fn resend(&self) -> io::Result<()> {
        // Ignore a failure after the unmount: the server must still start, to send its queued write-back changes.
        let too_old = || Err(io::Error::other("this kernel is older than Linux 6.9"));
        let sent = if can_take_over() { self.send(NOTIFY_RESEND, 0, &Reply::default()) } else { too_old() };
        if Self::is_unmounted(&self.0)? { Ok(()) } else { sent }
    }

    /// Drops the kernel's cached attributes of a node. The kernel then also ignores the node's attributes in replies
    /// that are in flight. If `pages` is true, the cached content is dropped too, which blocks until the node's reads
    /// and writes are answered. Returns whether the kernel knows the node.
    pub(crate) fn invalidate(&self, node: NodeId, pages: bool) -> bool {
        let range = Reply::default().u64s(&[node.0, if pages { 0 } else { u64::MAX }, 0]);
        self.send(NOTIFY_INVALIDATE_INODE, 0, &range).is_ok()
    }

    /// Stores bytes in the kernel's page cache, which extends the cached file size to include them. Blocks while one of
    /// those pages is being read.
    pub(crate) fn store(&self, node: NodeId, offset: u64, bytes: &[u8]) {
        let range = Reply::default().u64s(&[node.0, offset]).u32s(&[bytes.len() as u32, 0]);
        // The notification fails if the kernel has forgotten the node, which is harmless.
        drop(self.send_parts(NOTIFY_STORE, 0, &range.0, bytes));
    }

    /// Expires a name in the kernel's cache. Blocks while calls in the parent directory are running.
    pub(crate) fn expire_name(&self, parent: NodeId, name: &str) {
        let mut entry = Reply::default().u64s(&[parent.0]).u32s(&[name.len() as u32, EXPIRE_ONLY]);
        entry.0.extend(name.bytes().chain([0]));
        // The notification fails if the kernel has forgotten the name, which is harmless.
        drop(self.send(NOTIFY_INVALIDATE_ENTRY, 0, &entry));
    }

    fn send(&self, code: i32, unique: u64, Reply(body, view): &Reply) -> io::Result<()> {
        self.send_parts(code, unique, body, view.as_deref().unwrap_or_default())
    }

    fn send_parts(&self, code: i32, unique: u64, body: &[u8], content: &[u8]) -> io::Result<()> {
        let mut header = [0; REPLY_HEADER_BYTES];
        header[..4].copy_from_slice(&((REPLY_HEADER_BYTES + body.len() + content.len()) as u32).to_ne_bytes());
        header[4..8].copy_from_slice(&code.to_ne_bytes());
        header[8..].copy_from_slice(&unique.to_ne_bytes());
        (&self.0).write_vectored(&[IoSlice::new(&header), IoSlice::new(body), IoSlice::new(content)]).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_request_keeps_its_buffer_unless_another_one_has_the_spare() -> io::Result<()> {
        let mut buffers = Buffers::new()?;
        assert!(matches!(buffers.take_body(COPIED_BYTES_MAX), Body::Copied(_)));
        let first = buffers.take_body(REQUEST_BYTES_MAX);
        assert!(matches!(&first, Body::Lent(buffer, _) if !Arc::ptr_eq(buffer, &buffers.next)));
        assert!(matches!(buffers.take_body(REQUEST_BYTES_MAX), Body::Copied(_)));
        drop(first);
        assert!(matches!(buffers.take_body(REQUEST_BYTES_MAX), Body::Lent(..)));
        Ok(())
    }
}
