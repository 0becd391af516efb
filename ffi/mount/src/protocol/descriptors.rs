//! Whether a process closes its last descriptor of a file. The kernel reports each close alike, also that of the
//! duplicate which a shell makes for `>`, so the answer comes from `/proc`.

use crate::tree::{Close, NodeId};
use core::time::Duration;
use rustix::fs::OFlags;
use std::path::Path;

/// A process that closes files in `execve` may hold a lock that `/proc` needs, until this close is answered.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Classifies a close by the thread `closer`, of a file that the thread `opener` has opened.
pub(super) async fn classify_close(node: NodeId, opener: u32, closer: u32) -> Close {
    let inspection = tokio::task::spawn_blocking(move || inspect(node, opener, closer));
    match tokio::time::timeout(INSPECTION_TIMEOUT, inspection).await {
        Ok(Ok(Some(close))) => close,
        _ => Close::Unknown,
    }
}

/// `None` if the closer is in another namespace of processes, or belongs to another user.
fn inspect(node: NodeId, opener: u32, closer: u32) -> Option<Close> {
    let process = Path::new("/proc").join(closer.to_string());
    let descriptors = process.join("fdinfo").read_dir().ok()?;
    if !process.join(format!("task/{opener}")).exists() {
        return Some(Close::InPassing);
    }
    // Other threads may close descriptors meanwhile.
    for info in descriptors.flatten().filter_map(|entry| std::fs::read_to_string(entry.path()).ok()) {
        if writes_to(&info, node.inode_number())? {
            return Some(Close::InPassing);
        }
    }
    Some(Close::Last)
}

/// Reads an entry of proc_pid_fdinfo(5). `None` before Linux 5.14, which shows no inode there.
fn writes_to(info: &str, inode_number: u64) -> Option<bool> {
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let flags = OFlags::from_bits_retain(u32::from_str_radix(field("flags:")?, 8).ok()?);
    Some(field("ino:")?.parse() == Ok(inode_number) && flags.intersects(OFlags::WRONLY | OFlags::RDWR))
}
