//! Asynchronous reads: the C functions over [`ReadQueue`].

use crate::arguments::{array, array_mut, check, check_array, free, give, object};
use crate::error::{Failure, call};
use crate::file::CitiusFile;
use citius_client::{QueuedRead, ReadQueue};
use core::ffi::{c_int, c_void};
use core::time::Duration;
use std::os::fd::{AsFd, AsRawFd};

/// Reads that a queue may hold at most.
pub const CITIUS_QUEUE_ENTRIES_MAX: u32 = 65536;
/// Threads that a queue may have at most.
pub const CITIUS_QUEUE_THREADS_MAX: u32 = 256;
/// Threads of a queue that asks for 0.
const THREADS_DEFAULT: u32 = 4;

/// A queue of asynchronous reads, used like io_uring: submit a batch of reads, do something else, and take the
/// completions.
///
/// All submitted reads are in flight at once, and none waits for another. A fixed number of threads copy their
/// bytes. Bytes that are already mapped into this process are faster read by citius_pread(): the
/// queue adds the time to wake a thread.
pub struct CitiusQueue(ReadQueue<LentBuffer>);

/// A read to submit.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct CitiusRead {
    /// The file. It may be closed as soon as the read is accepted.
    pub file: *const CitiusFile,
    /// Receives the bytes. Neither free nor use it before the completion.
    pub buffer: *mut c_void,
    /// Bytes to read.
    pub length: usize,
    /// Offset in the file, in bytes.
    pub offset: u64,
    /// Returned in the completion.
    pub user_data: u64,
}

/// The result of a read.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CitiusCompletion {
    /// As submitted.
    pub user_data: u64,
    /// As citius_pread() returns it: the number of bytes, or a negative errno number.
    pub result: i64,
}

/// The buffer of an accepted read.
struct LentBuffer {
    pointer: *mut u8,
    length: usize,
}

// SAFETY: The program lends the buffer to the queue until it receives the completion, so only one thread uses it.
unsafe impl Send for LentBuffer {}

impl AsMut<[u8]> for LentBuffer {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: As above.
        unsafe { array_mut(self.pointer, self.length, "buffer") }.expect("the buffer was checked when it was submitted")
    }
}

/// Creates a queue for up to entries reads, from their submission until their completions are taken. threads is the
/// number of threads that copy bytes, 0 for 4.
///
/// Errors: -EAGAIN or -EMFILE if the system has no thread or descriptor left.
///
/// # Safety
/// `queue` must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_queue_create(entries: u32, threads: u32, queue: *mut *mut CitiusQueue) -> c_int {
    call(|| {
        check(queue, "queue")?;
        if !(1..=CITIUS_QUEUE_ENTRIES_MAX).contains(&entries) || threads > CITIUS_QUEUE_THREADS_MAX {
            let message = format!(
                "a queue has 1 to {CITIUS_QUEUE_ENTRIES_MAX} entries and up to {CITIUS_QUEUE_THREADS_MAX} threads, not \
                 {entries} and {threads}"
            );
            return Err(Failure::invalid(message));
        }
        let threads = if threads == 0 { THREADS_DEFAULT } else { threads };
        let created = ReadQueue::new(entries as usize, threads).map_err(|error| {
            Failure::new(error.raw_os_error().unwrap_or(libc::EAGAIN), format!("cannot create a queue: {error}"))
        })?;
        // SAFETY: The caller passes a valid pointer.
        unsafe { give(queue, CitiusQueue(created)) };
        Ok(0)
    })
}

/// Submits reads, and returns without waiting for them. Returns how many were accepted, always the first ones. The
/// others did not fit: take completions, and submit them again.
///
/// Errors: -EAGAIN if none fits, -EINVAL if any has an invalid argument. Then none was accepted.
///
/// # Safety
/// `queue` must be a handle that was not freed, or NULL; `reads` must have `count` elements, or be NULL. Their buffers
/// must stay valid and unused until the completions are taken or the queue is closed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_queue_submit(queue: *mut CitiusQueue, reads: *const CitiusRead, count: usize) -> i64 {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL.
        let (queue, reads) = unsafe { (object(queue, "queue")?, array(reads, count, "reads")?) };
        for read in reads {
            check(read.file, "file")?;
            if read.length > 0 {
                check_array(read.buffer.cast::<u8>(), read.length, "buffer")?;
            }
        }
        let accepted = queue.0.submit(&mut reads.iter().map(|read| {
            // SAFETY: The caller passes valid files, and NULL was refused above.
            let file = unsafe { &*read.file }.0.clone();
            let CitiusRead { buffer, length, offset, user_data, .. } = *read;
            QueuedRead { file, buffer: LentBuffer { pointer: buffer.cast(), length }, offset, user_data }
        }));
        if accepted == 0 && count > 0 {
            return Err(Failure::new(libc::EAGAIN, "the queue is full: take completions, and submit again"));
        }
        Ok(accepted as i64)
    })
}

/// Takes up to count completions, in the order in which the reads ended, and returns their number. Waits for the first
/// one: up to timeout_ms milliseconds, without limit if it is negative, not at all if it is 0. Returns 0 if the time is
/// over, or if no read is left to wait for.
///
/// If a read failed, citius_last_error() is about the last one that did among those returned.
///
/// # Safety
/// `queue` must be a handle that was not freed, or NULL; `completions` must have room for `count` elements, or be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_queue_wait(
    queue: *mut CitiusQueue,
    completions: *mut CitiusCompletion,
    count: usize,
    timeout_ms: c_int,
) -> i64 {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL. All bytes are valid as numbers.
        let (queue, completions) = unsafe { (object(queue, "queue")?, array_mut(completions, count, "completions")?) };
        if completions.is_empty() {
            return Err(Failure::invalid("`count` is 0: there must be room for a completion"));
        }
        let timeout = u64::try_from(timeout_ms).ok().map(Duration::from_millis);
        let taken = queue.0.wait(count, timeout);
        for (completion, (read, result)) in completions.iter_mut().zip(&taken) {
            let result = match result {
                Ok(bytes) => *bytes as i64,
                Err(error) => {
                    let failure = Failure::from(error.clone());
                    failure.remember();
                    -i64::from(failure.errno)
                }
            };
            *completion = CitiusCompletion { user_data: read.user_data, result };
        }
        Ok(taken.len() as i64)
    })
}

/// Returns a descriptor that is readable while there are completions to take, for poll(2) and epoll(7). It belongs to
/// the queue: neither read nor close it. With edge-triggered notification, take completions until there are none.
///
/// # Safety
/// `queue` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_queue_eventfd(queue: *const CitiusQueue) -> c_int {
    call(|| {
        // SAFETY: The caller passes a valid pointer or NULL.
        let queue = unsafe { object(queue, "queue") }?;
        Ok(queue.0.as_fd().as_raw_fd())
    })
}

/// Frees a queue. Cancels its reads: no buffer is written to
/// afterwards. NULL is ignored.
///
/// # Safety
/// `queue` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_queue_close(queue: *mut CitiusQueue) {
    // SAFETY: The caller's promise is the same.
    unsafe { free(queue) };
}
