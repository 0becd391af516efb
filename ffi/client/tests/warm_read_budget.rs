//! Checks the costs of warm reads by means of the kernel and the allocator.
//!
//! Mapped: no system call and no allocation. A thread in strict seccomp mode may only read, write and exit; any other
//! system call kills it. It makes 10,000 warm reads and reports the result through a pipe. Several do so at the same
//! time, so that a lock would make one of them wait in the kernel. The reads are counted for `citius top` meanwhile.
//!
//! TCP: ten allocations for a 4 KiB read: its futures, its requests, its reply and one wait. Counting it takes none.
#![allow(clippy::unwrap_used, unsafe_code, dead_code)]

#[path = "client/memory.rs"]
mod memory;
#[path = "client/server/mod.rs"]
mod server;

use citius_client::{Client, Config, Endpoint, File, Local};
use server::{Server, TOKEN};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::io::Read as _;
use std::os::fd::{AsRawFd as _, FromRawFd as _};

const BLOCK: u32 = 2 << 20;
const READS: u64 = 10_000;
const THREADS: u64 = 8;

struct Counting;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

// SAFETY: every call is passed unchanged to the system allocator. Accessing a constant thread-local never allocates.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.with(|count| count.set(count.get() + 1));
        // SAFETY: the caller fulfils the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller fulfils the contract of `dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn allocations() -> u64 {
    ALLOCATIONS.with(Cell::get)
}

fn open(server: &Server, local: Local) -> (Client, File, Vec<u8>) {
    let bytes: Vec<u8> =
        (0..3 * u64::from(BLOCK)).map(|i| (i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 29) as u8).collect();
    server.put("/d/f", bytes.clone(), BLOCK);
    let endpoint = Endpoint::new(server.master.clone(), TOKEN);
    let client = Client::connect(endpoint, Config { local, ..Config::default() }).unwrap();
    let file = client.open("/d/f").unwrap();
    let mut all = vec![0; bytes.len()];
    file.read_at(&mut all, 0).unwrap();
    assert!(all == bytes);
    (client, file, bytes)
}

/// Reads all over the file, some across blocks. Returns a checksum of the bytes read, and the number of allocations.
fn read_warm(file: &File, buffer: &mut [u8]) -> [u64; 2] {
    let before = allocations();
    let mut sum = 0_u64;
    for i in 0..READS {
        let offset = i * 7_919_333 % (3 * u64::from(BLOCK) - buffer.len() as u64);
        match file.read_at(buffer, offset) {
            Ok(count) => {
                sum = sum.wrapping_mul(31).wrapping_add(u64::from(buffer[count - 1])).wrapping_add(count as u64)
            }
            Err(_) => return [0, u64::MAX],
        }
    }
    [sum, allocations() - before]
}

#[test]
fn a_warm_mapped_read_is_counted_without_a_system_call_a_lock_or_an_allocation() {
    let server = Server::start(1, "x");
    let (client, file, bytes) = open(&server, Local::Always);
    assert_eq!(client.stats().maps, 3);
    let stats = client.stats();
    let mut buffer = [0; 4096];
    let expected = (0..READS).fold(0_u64, |sum, i| {
        let offset = (i * 7_919_333 % (bytes.len() as u64 - 4096)) as usize;
        sum.wrapping_mul(31).wrapping_add(u64::from(bytes[offset + 4095])).wrapping_add(4096)
    });
    assert_eq!(read_warm(&file, &mut buffer), [expected, 0]);

    let mut pipe_ends = [0; 2];
    // SAFETY: `pipe_ends` has room for the two descriptors.
    assert_eq!(unsafe { libc::pipe2(pipe_ends.as_mut_ptr(), libc::O_CLOEXEC) }, 0);
    // SAFETY: both descriptors are new and have no other owner.
    let (mut reader, writer) =
        unsafe { (std::fs::File::from_raw_fd(pipe_ends[0]), std::fs::File::from_raw_fd(pipe_ends[1])) };
    let writer_fd = writer.as_raw_fd();
    let start = std::sync::Arc::new(std::sync::Barrier::new(THREADS as usize));
    let restricted_file = file.clone();
    // Ends the thread with the bare exit system call, since the regular end of a thread makes system calls that would
    // kill it. Therefore it cannot be joined; its report shows that it is done.
    let restricted = move || {
        let mut buffer = [0; 4096];
        start.wait();
        // SAFETY: no pointers are passed.
        let prctl_result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, 1) };
        let mut report = [u64::MAX; 2];
        if prctl_result == 0 {
            report = read_warm(&restricted_file, &mut buffer);
        }
        // SAFETY: the report is 16 bytes long and lives until the call returns. Exit ends only this thread, whose stack
        // and values are leaked.
        unsafe {
            libc::write(writer_fd, report.as_ptr().cast(), 16);
            libc::syscall(libc::SYS_exit, 0);
        }
    };
    (0..THREADS).for_each(|_| drop(std::thread::spawn(restricted.clone())));
    for _ in 0..THREADS {
        let mut report = [0; 16];
        // A killed thread does not report, so the wait has a time limit.
        let mut poll = libc::pollfd { fd: reader.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: one pollfd is passed.
        let ready = unsafe { libc::poll(&raw mut poll, 1, 30_000) };
        assert_eq!(ready, 1, "the restricted thread was killed: a warm mapped read made a system call");
        reader.read_exact(&mut report).unwrap();
        let word = |i: usize| u64::from_le_bytes(report[i * 8..][..8].try_into().unwrap());
        assert_eq!([word(0), word(1)], [expected, 0]);
    }
    // In the background, read-ahead may only now have counted a block, and the listener for recalls its connection.
    let mut counted = client.stats();
    (counted.readaheads, counted.connects) = (stats.readaheads, stats.connects);
    assert_eq!(counted, stats, "warm reads change no counter that threads share");
    let (began, read_bytes) = (std::time::Instant::now(), bytes.len() as u64 + (1 + THREADS) * READS * 4096);
    while server.state.reported_bytes.load(std::sync::atomic::Ordering::Relaxed) != read_bytes {
        assert!(began.elapsed().as_secs() < 60, "the reads were not counted");
        // This claims the directory's row again, which may hold a read that ended while it was freed.
        file.read_at(&mut [], 0).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    drop(writer);
}

/// Checks the method of the test above: a forbidden system call ends the thread before it reports.
#[test]
fn seccomp_kills_other_system_calls() {
    let mut pipe_ends = [0; 2];
    // SAFETY: `pipe_ends` has room for the two descriptors.
    assert_eq!(unsafe { libc::pipe2(pipe_ends.as_mut_ptr(), libc::O_CLOEXEC | libc::O_NONBLOCK) }, 0);
    // SAFETY: both descriptors are new and owned by nobody else.
    let (mut reader, writer) =
        unsafe { (std::fs::File::from_raw_fd(pipe_ends[0]), std::fs::File::from_raw_fd(pipe_ends[1])) };
    let writer_fd = writer.as_raw_fd();
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        // SAFETY: the only pointer passed is to one byte of static memory.
        unsafe {
            sender.send(libc::gettid()).unwrap();
            assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, 1), 0);
            libc::syscall(libc::SYS_getppid);
            libc::write(writer_fd, b"x".as_ptr().cast(), 1);
            libc::syscall(libc::SYS_exit, 0);
        }
    });
    // The kernel removes this entry when the thread is gone.
    let task = format!("/proc/self/task/{}", receiver.recv().unwrap());
    while std::path::Path::new(&task).exists() {
        std::thread::yield_now();
    }
    assert!(reader.read(&mut [0; 1]).is_err(), "the system call was allowed");
    drop(writer);
}

/// Each wake-up allocates, so this counts the cheapest of many reads whose replies take a moment.
#[test]
fn a_warm_tcp_read_makes_few_allocations() {
    const ALLOCATIONS_MAX: u64 = 10;
    let server = Server::start(1, "x");
    let (_client, file, bytes) = open(&server, Local::Never);
    let mut buffer = [0; 4096];
    let counts = (0..100).map(|i| {
        server.inject(citius_wire::Kind::Read, [server::InjectedFault::Delay(std::time::Duration::from_millis(1))]);
        let before = allocations();
        file.read_at(&mut buffer, i * 8192).unwrap();
        allocations() - before
    });
    let counts: Vec<u64> = counts.collect();
    assert!(buffer == bytes[99 * 8192..][..4096]);
    assert!(counts.iter().any(|count| *count <= ALLOCATIONS_MAX), "{counts:?}");
}
