//! The allocator.

use mimalloc::MiMalloc;
use std::time::Duration;

const PURGE_INTERVAL: Duration = Duration::from_secs(5);

/// With mimalloc, a master creates 10% more files per core than with the system allocator, because each create
/// allocates about a dozen times.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Allows transparent hugepages again. The allocator must not ask for them, and so has forbidden them to the whole process
/// and its children. The memory tier needs them: small pages take three times the CPU.
pub(crate) fn allow_hugepages() {
    // The tier finds out by itself which pages it gets.
    let _ = rustix::thread::disable_transparent_huge_pages(false);
}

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
