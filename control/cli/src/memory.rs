//! The allocator, and the memory that this process may use.

use mimalloc::MiMalloc;
use std::fs::read_to_string;
use std::path::Path;
use std::time::Duration;

const PURGE_INTERVAL: Duration = Duration::from_secs(5);

/// With mimalloc, a master creates 10% more files per core than with the system allocator, because each create
/// allocates about a dozen times.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Gives freed memory back to the system. By itself the allocator does that only while the process goes on allocating.
pub(crate) async fn keep_purging() {
    loop {
        tokio::time::sleep(PURGE_INTERVAL).await;
        // SAFETY: any thread may call `mi_collect` at any time.
        #[allow(unsafe_code)]
        unsafe {
            libmimalloc_sys::mi_collect(true);
        }
    }
}

/// The lowest memory limit of this process's control group (version 2) and those above it, in bytes.
pub(crate) fn cgroup_limit() -> Option<u64> {
    let groups = read_to_string("/proc/self/cgroup").ok()?;
    let own = Path::new(groups.lines().find_map(|line| line.strip_prefix("0::/"))?);
    let limit_of = |group| read_to_string(Path::new("/sys/fs/cgroup").join(group).join("memory.max")).ok();
    own.ancestors().filter_map(|group| limit_of(group)?.trim().parse().ok()).min()
}
