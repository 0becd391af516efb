//! Tests with real pipes, sockets and files, especially with futures that are dropped early.

use super::*;
use core::future::Future;
use core::pin::pin;
use core::task::{Context, Poll};
use futures::FutureExt;
use futures::future::join_all;
use std::io::Write as _;
use std::os::unix::net::UnixStream;

/// Drives one future as an executor does: submit, sleep, reap, poll again.
///
/// # Panics
/// If nothing completes for 20 seconds.
pub(crate) fn block_on<F: Future>(io: &IoHandle, future: F) -> F::Output {
    let mut cx = Context::from_waker(Waker::noop());
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
            return output;
        }
        io.submit().unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        while io.reap() == 0 {
            assert!(Instant::now() < deadline, "no completion came, {} in flight", io.in_flight());
            io.submit_and_wait(Some(Duration::from_secs(20)));
        }
    }
}

/// Polls once. The future must stay pending.
fn poll_pending<F: Future + Unpin>(future: &mut F) {
    assert!(pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_pending());
}

/// A destination, with a weak reference that shows when it is released.
fn watched(len: usize) -> (SpanMut, std::rc::Weak<Vec<u8>>) {
    let mut owner = Rc::new(vec![0u8; len]);
    let start = core::ptr::NonNull::from(Rc::get_mut(&mut owner).unwrap().as_mut_slice()).cast();
    let weak = Rc::downgrade(&owner);
    // SAFETY: the vector lives as long as its owner, is initialised, and nothing else touches it.
    (unsafe { SpanMut::new(start, len, owner) }, weak)
}

fn file_with(content: &[u8]) -> Rc<std::fs::File> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(content).unwrap();
    Rc::new(file)
}

#[test]
fn reads_a_file() {
    let io = IoQueue::new(8, IoEngine::of_environment()).unwrap();
    let file = file_with(b"well hello, ring");
    let (count, into) = block_on(&io, io.read_at(&file, SpanMut::from(vec![9u8; 6]), 12));
    assert_eq!(
        (count.unwrap(), into.bytes()),
        (4, &b"ring\x09\x09"[..]),
        "a read at the end is short and changes no further bytes"
    );
    let (count, _) = block_on(&io, io.read_at(&file, SpanMut::from(vec![0u8; 6]), 1 << 30));
    assert_eq!(count.unwrap(), 0);
    assert_eq!(io.in_flight(), 0);
}

#[test]
fn errors_come_back_with_the_destination() {
    let io = IoQueue::new(8, IoEngine::of_environment()).unwrap();
    let folder = Rc::new(std::fs::File::open("/").unwrap());
    let (into, weak) = watched(64);
    let (result, into) = block_on(&io, io.read_at(&folder, into, 0));
    assert_eq!(result.unwrap_err().raw_os_error(), Some(libc::EISDIR));
    assert!(weak.upgrade().is_some());
    drop(into);
    assert!(weak.upgrade().is_none(), "nothing holds the destination of a finished read");
}

#[test]
fn dropped_future_keeps_its_memory_until_the_completion() {
    let io = IoQueue::new(8, IoEngine::of_environment()).unwrap();
    let file = Rc::new(tempfile::tempfile().unwrap());
    let (into, weak) = watched(4096);
    let mut read = io.read_at(&file, into, 0);
    poll_pending(&mut read);
    io.submit().unwrap();
    drop(read);
    assert!(weak.upgrade().is_some(), "the kernel may still write it");
    assert_eq!(io.in_flight(), 1, "an orphan");
    assert!(io.drain(Duration::from_secs(20)));
    assert!(weak.upgrade().is_none(), "the completion frees the orphan's memory");
    assert_eq!(Rc::strong_count(&file), 1, "and its descriptor");
}

#[test]
fn polls_of_one_socket_end_or_are_cancelled_one_by_one() {
    let io = IoQueue::new(8, IoEngine::of_environment()).unwrap();
    // The second socket gets the number of the first.
    for _ in 0..2 {
        let (near, mut far) = UnixStream::pair().unwrap();
        let near = Rc::new(near);
        let [dropped, mut readable, writable] =
            [libc::POLLIN, libc::POLLIN, libc::POLLOUT].map(|events| io.poll_add(&near, events as u32));
        assert_eq!(block_on(&io, writable).unwrap(), libc::POLLOUT as u32);
        drop(dropped);
        assert!(io.drain(Duration::from_secs(20)), "the peer has not sent, so only the cancellation can end it");
        poll_pending(&mut readable);
        far.write_all(b"x").unwrap();
        assert_ne!(block_on(&io, readable).unwrap() & libc::POLLIN as u32, 0);
        assert_eq!(Rc::strong_count(&near), 1);
    }
}

#[test]
fn queued_operation_keeps_its_descriptor_open() {
    let io = IoQueue::new(8, IoEngine::of_environment()).unwrap();
    let op = io.read_at(file_with(b"kept"), SpanMut::from(vec![0; 4]), 0);
    // The operation now has the only reference to the file. Its number must not become free for another file.
    let _other = tempfile::tempfile().unwrap();
    let (count, into) = block_on(&io, op);
    assert_eq!((count.unwrap(), into.bytes()), (4, &b"kept"[..]));
}

#[test]
fn one_submit_sends_all_queued_operations() {
    let io = IoQueue::new(64, IoEngine::of_environment()).unwrap();
    let file = Rc::new(tempfile::tempfile().unwrap());
    let allocate = |i: u64| io.fallocate_then((&file).into(), FallocateFlags::empty(), i * 8..i * 8 + 8, None, drop);
    (0..32).try_for_each(allocate).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 0, "queueing starts nothing");
    assert_eq!(io.submit().unwrap(), 32);
    assert!(io.drain(Duration::from_secs(20)));
    assert_eq!(file.metadata().unwrap().len(), 32 * 8);
}

#[test]
fn more_operations_than_entries() {
    let io = IoQueue::new(2, IoEngine::of_environment()).unwrap();
    let count = 3_000u64;
    let file = file_with(&Vec::from_iter((0..count).flat_map(u64::to_le_bytes)));
    let reads = (0..count).map(|i| io.read_at(&file, SpanMut::from(vec![0u8; 8]), i * 8));
    for (i, (result, into)) in block_on(&io, join_all(reads)).into_iter().enumerate() {
        assert_eq!(result.unwrap(), 8);
        assert_eq!(into.bytes(), (i as u64).to_le_bytes());
    }
    assert_eq!(io.in_flight(), 0);
}

#[test]
fn operation_past_the_limit_is_refused_and_releases_memory() {
    let io = IoQueue::new(256, IoEngine::of_environment()).unwrap();
    let (near, far) = UnixStream::pair().unwrap();
    let near = Rc::new(near);
    let polls: Vec<_> = (0..slots::OPS_IN_FLIGHT_MAX).map(|_| io.poll_add(&near, libc::POLLIN as u32)).collect();
    assert_eq!(io.in_flight(), slots::OPS_IN_FLIGHT_MAX);
    let (into, weak) = watched(8);
    let (result, into) = block_on(&io, io.read_at(&near, into, 0));
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ResourceBusy);
    drop(into);
    assert!(weak.upgrade().is_none());
    // Far more completions at once than the completion queue has entries: none may be lost.
    drop(far);
    for result in block_on(&io, join_all(polls)) {
        assert_ne!(result.unwrap() & libc::POLLIN as u32, 0);
    }
}

#[test]
fn detached_result_reaches_its_callback() {
    let io = IoQueue::new(8, IoEngine::of_environment()).unwrap();
    let file = tempfile::tempfile().unwrap();
    let second = file.try_clone().unwrap();
    let seen = Rc::new(Cell::new(None));
    let done_flag = Rc::clone(&seen);
    let done = move |result: io::Result<u32>| done_flag.set(Some(result.unwrap()));
    io.fallocate_then(Rc::new(file).into(), FallocateFlags::empty(), 0..8192, None, done).unwrap();
    assert!(io.drain(Duration::from_secs(20)));
    assert_eq!(seen.get(), Some(0));
    assert_eq!(second.metadata().unwrap().len(), 8192);
}

#[test]
fn dropped_queue_cancels_waiting_operations() {
    let io = IoQueue::new(8, IoEngine::of_environment()).unwrap();
    let handle = io.handle();
    let (near, _far) = UnixStream::pair().unwrap();
    let near = Rc::new(near);
    let poll = io.poll_add(&near, libc::POLLIN as u32);
    drop(io);
    assert_eq!(block_on(&handle, poll).unwrap_err().raw_os_error(), Some(libc::ECANCELED));
    assert_eq!(Rc::strong_count(&near), 1, "cancelled in time, so nothing was leaked");
    let (refused, _) = block_on(&handle, handle.read_at(file_with(b"x"), SpanMut::from(vec![0]), 0));
    assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
}

#[test]
fn callback_may_queue_another_operation() {
    struct Again(IoHandle, Rc<Cell<bool>>);
    impl Drop for Again {
        fn drop(&mut self) {
            let done_flag = Rc::clone(&self.1);
            let file = tempfile::tempfile().unwrap();
            let mode = FallocateFlags::empty();
            self.0.fallocate_then(Rc::new(file).into(), mode, 0..4096, None, move |_| done_flag.set(true)).unwrap();
        }
    }
    let io = IoQueue::new(2, IoEngine::of_environment()).unwrap();
    let done_flag = Rc::new(Cell::new(false));
    let again: Owner = Rc::new(Again(io.handle(), Rc::clone(&done_flag)));
    let file = Rc::new(tempfile::tempfile().unwrap());
    io.fallocate_then(file.into(), FallocateFlags::empty(), 0..4096, Some(again), |_| ()).unwrap();
    assert!(io.drain(Duration::from_secs(20)));
    assert!(done_flag.get(), "a guard may queue an operation when it is dropped");
}

/// Regression: a stopping shard waited for its full timeout for polls of idle connections, which no peer was going to
/// end.
#[test]
fn drain_does_not_wait_for_peers() {
    let io = IoQueue::new(8, IoEngine::of_environment()).unwrap();
    let (near, _far) = UnixStream::pair().unwrap();
    let mut poll = io.poll_add(Rc::new(near), libc::POLLIN as u32);
    poll_pending(&mut poll);
    let read = io.read_at(file_with(&[7; 4096]), SpanMut::from(vec![0; 4096]), 0);
    assert!(io.drain(Duration::from_secs(20)));
    assert_eq!(block_on(&io, read).0.unwrap(), 4096, "operations without a peer have completed");
    assert_eq!(io.in_flight(), 1, "the poll still waits for its peer");
    drop(io);
    assert_eq!(poll.now_or_never().unwrap().unwrap_err().raw_os_error(), Some(libc::ECANCELED));
}

/// Regression: Docker forbids io_uring by default, and the advice was to raise limits that were fine.
#[test]
fn seccomp_profile_is_named_as_the_cause() {
    let forbidden = || {
        let statement = |code: u32, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf, k };
        let mut filter = [
            // The number of the system call is the first field.
            statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
            statement(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, libc::SYS_io_uring_setup as u32),
            statement(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
            statement(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ALLOW),
        ];
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        // SAFETY: the kernel copies the program, which lives until then. It applies to this thread only.
        let installed = unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
                + libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program)
        };
        assert_eq!(installed, 0, "{}", io::Error::last_os_error());
        IoEngine::check_io_uring().unwrap_err().to_string()
    };
    let said = std::thread::spawn(forbidden).join().unwrap();
    assert!(said.contains("seccomp") && !said.contains("ulimit"), "{said}");
}

#[test]
fn the_kernel_threads_of_a_pinned_queue_have_the_other_cores() {
    use rustix::thread::{CpuSet, Pid, gettid, sched_getaffinity, sched_getcpu, sched_setaffinity};
    let (mut others, mut own) = (sched_getaffinity(None).unwrap(), CpuSet::new());
    if others.count() == 1 || IoEngine::of_environment() != IoEngine::IoUring {
        return;
    }
    let core = sched_getcpu();
    own.set(core);
    others.unset(core);
    let pinned = move || {
        sched_setaffinity(None, &own).unwrap();
        let io = IoQueue::new(8, IoEngine::IoUring).unwrap();
        io.fallocate_then(Fd::from(&file_with(b"")), FallocateFlags::empty(), 0..1, None, drop).unwrap();
        assert!(io.drain(Duration::from_secs(20)));
        let name = format!("iou-wrk-{}\n", gettid().as_raw_pid());
        let mut threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
        let found = threads.find(|task| std::fs::read_to_string(task.path().join("comm")).is_ok_and(|is| is == name));
        sched_getaffinity(Pid::from_raw(found.unwrap().file_name().to_str().unwrap().parse().unwrap())).unwrap()
    };
    assert_eq!(std::thread::spawn(pinned).join().unwrap(), others);
}
