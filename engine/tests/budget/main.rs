//! The cost of warm reads and of puts over TCP for a shard: system calls, counted with strace(1); allocations of the shard's
//! thread, counted by the global allocator; and copied payload, counted by a replaced memcpy. This binary contains only
//! one test, so that there is one shard and nothing else.

#![allow(clippy::unwrap_used, unsafe_code, dead_code)]

#[path = "../worker/cluster.rs"]
mod cluster;
#[path = "../worker/peer.rs"]
mod peer;

use citius_engine::io_queue::IoEngine;
use citius_wire::{Handle, PUT_BYTES_MAX, Read, ReadMode, WriteType};
use cluster::{Cluster, noise};
use peer::{Peer, put_of};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::c_void;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};

/// Number of measured batches.
const BATCHES: u64 = 100;
/// One receive, one send, and one call that submits the next wait and sleeps. epoll takes two for that.
const CALLS_PER_BATCH: u64 = 3;
/// Shorter copies are headers, and moves of values, for which an unoptimised build calls memcpy, too. They are not
/// counted.
const PAYLOAD_BYTES_MIN: usize = READ_BYTES as usize * 3 / 4;
/// Bytes of one read.
const READ_BYTES: u32 = 4096;
/// The thread whose costs are counted.
static COUNTED_THREAD: AtomicI32 = AtomicI32::new(0);
static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);
static COPIED_BYTES: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static OWN: Cell<i32> = const { Cell::new(0) };
}

struct Counting;

// SAFETY: every call goes to the system's allocator unchanged, and the counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if OWN.get() == 0 {
            OWN.set(rustix::thread::gettid().as_raw_nonzero().get());
        }
        if OWN.get() == COUNTED_THREAD.load(Ordering::Relaxed) {
            ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        }
        // SAFETY: the caller's promises are the system allocator's.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller's promises are the system allocator's.
        unsafe { System.dealloc(block, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

/// Replaces memcpy of the C library in this binary.
///
/// # Safety
/// As in C: both ranges are valid and do not overlap.
#[unsafe(no_mangle)]
unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, length: usize) -> *mut c_void {
    // SAFETY: memmove has weaker requirements.
    unsafe { memmove(to, from, length) }
}

/// As [`memcpy`], for ranges that may overlap.
///
/// # Safety
/// As in C: both ranges are valid.
#[unsafe(no_mangle)]
unsafe extern "C" fn memmove(to: *mut c_void, from: *const c_void, length: usize) -> *mut c_void {
    if length >= PAYLOAD_BYTES_MIN && OWN.get() != 0 && OWN.get() == COUNTED_THREAD.load(Ordering::Relaxed) {
        COPIED_BYTES.fetch_add(length as u64, Ordering::Relaxed);
    }
    let is_forward = to.cast_const() <= from;
    for i in 0..length {
        let at = if is_forward { i } else { length - 1 - i };
        // Volatile, because the compiler would otherwise turn the loop into a call of memmove.
        // SAFETY: `at` is below the length, for which the caller vouches.
        unsafe { to.cast::<u8>().add(at).write_volatile(from.cast::<u8>().add(at).read_volatile()) };
    }
    to
}

/// The thread of the only shard in this process.
fn shard_thread() -> i32 {
    let threads = std::fs::read_dir("/proc/self/task").unwrap().map(|entry| entry.unwrap().path());
    let named = |path: &std::path::PathBuf| {
        std::fs::read_to_string(path.join("comm")).is_ok_and(|name| name.starts_with("citius-shard-0"))
    };
    // Helper threads of the executor inherit its name. The shard's own thread is the oldest.
    let ids = threads.filter(named).map(|path| path.file_name().unwrap().to_str().unwrap().parse().unwrap());
    ids.min().expect("the shard has a thread")
}

/// An strace of one thread.
struct Strace {
    child: Child,
    trace: tempfile::NamedTempFile,
}

impl Strace {
    fn attach(thread: i32) -> Self {
        // A hardened kernel lets other processes trace this one only if it allows them to.
        rustix::process::set_ptracer(rustix::process::PTracer::Any).ok();
        let trace = tempfile::NamedTempFile::new().unwrap();
        let mut child = Command::new("strace")
            .args(["-p", &thread.to_string(), "-o"])
            .arg(trace.path())
            .stderr(Stdio::piped())
            .spawn()
            .expect("strace is needed to count system calls: install the package strace");
        let mut said = String::new();
        BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut said).unwrap();
        assert!(said.contains("attached"), "strace may not trace this process: {said}");
        Self { child, trace }
    }

    /// Stops the trace, and returns how often each system call was made. Names with a `!` count the calls that would
    /// have blocked.
    fn finish(mut self) -> BTreeMap<String, u64> {
        let id = rustix::process::Pid::from_child(&self.child);
        // strace loses a signal that arrives between two of its waits.
        cluster::wait_until("strace stops", || {
            rustix::process::kill_process(id, rustix::process::Signal::INT).unwrap();
            self.child.try_wait().unwrap().is_some()
        });
        let mut calls = BTreeMap::new();
        for line in std::fs::read_to_string(self.trace.path()).unwrap().lines() {
            let Some((name, rest)) = line.split_once('(') else { continue };
            let name = name.trim_start_matches("<... ").to_owned();
            if rest.contains("EAGAIN") {
                *calls.entry(format!("{name}!")).or_default() += 1;
            } else {
                *calls.entry(name).or_default() += 1;
            }
        }
        calls
    }
}

/// Sends batches of `depth` reads, with one send for each batch.
fn read_batches(peer: &mut Peer, handle: Handle, depth: u64, batches: u64) {
    for batch in 0..batches {
        let reads = (0..depth).map(|i| {
            let offset = (batch * depth + i) * 7 % 256 * u64::from(READ_BYTES);
            Read { handle, offset, length: READ_BYTES, mode: ReadMode::Cache }
        });
        peer.send_all(reads);
        for _ in 0..depth {
            let answer = peer.receive().unwrap();
            assert_eq!((answer.read::<Read>().unwrap().crcs.len(), answer.payload.len()), (1, READ_BYTES as usize));
        }
    }
}

/// The allocations and copied bytes of the shard's thread while `work` runs.
fn memory_costs(shard: i32, work: impl FnOnce()) -> (u64, u64) {
    let now = || (ALLOCATIONS.load(Ordering::Relaxed), COPIED_BYTES.load(Ordering::Relaxed));
    COUNTED_THREAD.store(shard, Ordering::Relaxed);
    let before = now();
    work();
    let after = now();
    COUNTED_THREAD.store(0, Ordering::Relaxed);
    (after.0 - before.0, after.1 - before.1)
}

#[test]
fn warm_reads_and_puts_over_tcp_keep_to_their_budget() {
    let cluster = Cluster::start();
    let claims = cluster.put("f", &noise(1 << 20, 1));
    let mut peer = cluster.tcp();
    let handle = peer.attach(&claims);
    let shard = shard_thread();
    peer.read(handle, 0, 1 << 20).unwrap();
    let payload = noise(READ_BYTES as usize, 2);
    let (_, copied) = memory_costs(OWN.get(), || drop(std::hint::black_box(payload.clone())));
    assert_eq!(copied, u64::from(READ_BYTES), "copies are counted");
    let calls_per_batch = CALLS_PER_BATCH + u64::from(IoEngine::of_environment() == IoEngine::Epoll);
    for depth in [1, 32] {
        read_batches(&mut peer, handle, depth, 20);
        let (allocations, copied) = memory_costs(shard, || read_batches(&mut peer, handle, depth, BATCHES));
        let strace = Strace::attach(shard);
        read_batches(&mut peer, handle, depth, BATCHES);
        let calls = strace.finish();
        let count = |name: &str| calls.get(name).copied().unwrap_or(0);
        let all: u64 = calls.values().sum();
        // A full socket or a late packet rarely splits a batch, which then costs a little more.
        let rare = BATCHES / 10;
        let what = format!("at depth {depth}: {calls:?}, {allocations} allocations, {copied} bytes copied");
        assert!((BATCHES..=BATCHES + rare).contains(&count("recvfrom")), "one receive a batch, {what}");
        assert!((BATCHES..=BATCHES + rare).contains(&count("sendmsg")), "one send a batch, {what}");
        assert!(all <= BATCHES * calls_per_batch + rare, "no other calls than that of the sleep, {what}");
        assert!(allocations <= rare, "none a request, {what}");
        assert_eq!(copied, 0, "no payload is copied, {what}");
    }

    // The bytes that arrive with a header are copied, and so is every eighth put, which waits for a new page.
    let content = noise(PUT_BYTES_MAX, 3);
    let mut put = |file| peer.ask_with(&put_of(&cluster.writing(file, WriteType::MustCache), &content), &content);
    let (_, copied) = memory_costs(shard, || (0..32).for_each(|file| drop(put(file).unwrap())));
    assert!(copied <= 32 * PUT_BYTES_MAX as u64 / 2, "32 puts have copied {copied} bytes");
}
