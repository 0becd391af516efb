//! Supports FUSE passthrough, in which the kernel reads a backing file directly. Detects the feature, registers the
//! backing files, and fills the page cache.
#![allow(unsafe_code)]

use super::kernel::is_kernel_at_least;
use super::messages::Device;
use crate::tree::{BackingId, Kernel, NodeId};
use citius_client::mounted_directories;
use core::time::Duration;
use nix::errno::Errno;
use rustix::ioctl::opcode;
use rustix::thread::{CapabilitySet, capabilities};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

const IOCTL_GROUP: u8 = 229;
const BACKING_OPEN: u8 = 1;
const BACKING_CLOSE: u8 = 2;
const KERNEL_MIN: [u32; 2] = [6, 9];
/// How long to wait for a mount to answer a `getxattr` for a status flag such as `user.citius.passthrough`.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Before this version, the kernel did not zero the rest of a page that was stored in part, and could not map a file
/// that is open for direct I/O.
const KERNEL_OF_SHORTCUTS_MIN: [u32; 2] = [6, 11];

/// The kernel behind an open /dev/fuse.
pub(crate) struct HostKernel {
    device: Device,
    has_read_shortcuts: bool,
}

impl HostKernel {
    pub(crate) fn new(device: OwnedFd) -> std::io::Result<Self> {
        Ok(Self { device: Device::new(device)?, has_read_shortcuts: is_kernel_at_least(KERNEL_OF_SHORTCUTS_MIN) })
    }

    fn control<const N: usize>(&self, number: u8, argument: [u32; N]) -> Result<i32, Errno> {
        let request = opcode::write::<[u32; N]>(IOCTL_GROUP, number);
        // SAFETY: the descriptor is open, and the kernel only reads the argument, whose size is part of the request.
        Errno::result(unsafe { nix::libc::ioctl(self.device.0.as_raw_fd(), request as _, argument.as_ptr()) })
    }
}

impl Kernel for HostKernel {
    fn has_read_shortcuts(&self) -> bool {
        self.has_read_shortcuts
    }

    fn page_bytes(&self) -> usize {
        super::kernel::page_bytes() as usize
    }

    fn store_pages(&self, node: NodeId, offset: u64, content: &[u8]) {
        self.device.store(node, offset, content);
    }

    /// Probes for passthrough by closing the invalid backing id 0. The kernel answers `EINVAL` only if the feature was
    /// negotiated and the process is privileged. A probe is needed because a restarted server has not seen the `INIT`
    /// negotiation.
    fn can_pass_through(&self) -> bool {
        self.control(BACKING_CLOSE, [0]) == Err(Errno::EINVAL)
    }

    fn open_backing(&self, file: BorrowedFd<'_>) -> Option<BackingId> {
        let opened = self.control(BACKING_OPEN, [file.as_raw_fd().cast_unsigned(), 0, 0, 0]);
        let id =
            opened.inspect_err(|error| tracing::warn!(%error, "the kernel refuses to pass a file through")).ok()?;
        Some(BackingId(id.cast_unsigned()))
    }

    fn close_backing(&self, id: BackingId) {
        // Ignore errors: the previous server may have closed this backing file just before it ended.
        let _ = self.control(BACKING_CLOSE, [id.0]);
    }
}

/// Whether the kernel is new enough for passthrough, and this process has the privilege for it.
pub fn can_pass_through() -> bool {
    let users = std::fs::read_to_string("/proc/self/uid_map");
    let is_in_user_namespace = users.is_ok_and(|users| users.split_whitespace().ne(["0", "0", "4294967295"]));
    let is_privileged = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_ADMIN));
    is_kernel_at_least(KERNEL_MIN) && is_privileged && !is_in_user_namespace
}

/// Lists this host's Citius mounts that the user can query, each with the value of a flag such as
/// `user.citius.passthrough`.
pub fn flag_of_mounts(attribute: &'static str) -> Vec<(PathBuf, bool)> {
    let (sender, answers) = std::sync::mpsc::channel();
    for dir in mounted_directories() {
        let sender = sender.clone();
        let mut value = [0];
        // Ask each mount on its own thread, because the call blocks if the mount's cluster is unreachable.
        drop(std::thread::Builder::new().spawn(move || {
            if rustix::fs::getxattr(&dir, attribute, &mut value).is_ok() {
                drop(sender.send((dir, value == *b"1")));
            }
        }));
    }
    drop(sender);
    let mut mounts: Vec<_> = core::iter::from_fn(|| answers.recv_timeout(ANSWER_TIMEOUT).ok()).collect();
    mounts.sort();
    mounts
}
