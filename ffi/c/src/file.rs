//! Files open for reading, and their maps.

use crate::arguments::{array, array_mut, check, free, give, object, text};
use crate::client::CitiusClient;
use crate::error::{Failure, call};
use citius_client::File;
use core::ffi::{c_char, c_int, c_void};

/// Ranges of one citius_preadv() at most.
pub const CITIUS_RANGES_MAX: usize = 65536;

/// A file open for reading. It stays at the version that it first returned bytes or the size of.
pub struct CitiusFile(pub(crate) File);

/// A whole file, or a part of one, in contiguous memory.
pub struct CitiusMapping(Box<dyn AsRef<[u8]> + Send + Sync>);

impl CitiusMapping {
    pub(crate) fn of(mapped: impl AsRef<[u8]> + Send + Sync + 'static) -> Self {
        Self(Box::new(mapped))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        (*self.0).as_ref()
    }
}

/// A part of a file, and the buffer for its bytes.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct CitiusRange {
    /// Receives the bytes.
    pub buffer: *mut c_void,
    /// Bytes to read.
    pub length: usize,
    /// Offset in the file, in bytes.
    pub offset: u64,
}

/// Opens a file for reading.
///
/// Errors: -ENOENT, -EISDIR.
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_open(
    client: *const CitiusClient,
    path: *const c_char,
    file: *mut *mut CitiusFile,
) -> c_int {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL.
        let (client, path) = unsafe { (object(client, "client")?, text(path, "path")?) };
        check(file, "file")?;
        let opened = client.0.open(path)?;
        // SAFETY: The caller passes a valid pointer.
        unsafe { give(file, CitiusFile(opened)) };
        Ok(0)
    })
}

/// Returns the size of a file in bytes.
///
/// # Safety
/// `file` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_size(file: *const CitiusFile) -> i64 {
    call(|| {
        // SAFETY: The caller passes a valid pointer or NULL.
        let file = unsafe { object(file, "file") }?;
        i64::try_from(file.0.len()).map_err(|_| Failure::new(libc::EOVERFLOW, "the file is too long for an int64_t"))
    })
}

/// Reads up to length bytes, starting at offset. Returns the number of bytes read, which is less than length only at
/// the end of the file, and 0 past it. Reading bytes that this process has mapped takes no system call.
///
/// Errors: -ESTALE if the file was replaced; open it again. -ETIMEDOUT, -ENOTCONN, -EIO.
///
/// # Safety
/// `file` must be a handle that was not freed, or NULL; `buffer` must have room for `length` bytes, or be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_pread(file: *const CitiusFile, buffer: *mut c_void, length: usize, offset: u64) -> i64 {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL. All bytes are valid as `u8`.
        let (file, buffer) = unsafe { (object(file, "file")?, array_mut(buffer.cast::<u8>(), length, "buffer")?) };
        Ok(file.0.read_at(buffer, offset)? as i64)
    })
}

/// Reads many ranges of a file at once, from all workers that have them in parallel. Unlike preadv(2), each range has
/// an offset of its own. Buffers must not overlap. Returns the total number of bytes read; a range that reaches past
/// the end of the file is filled only up to there.
///
/// Errors: as citius_pread().
///
/// # Safety
/// `file` must be a handle that was not freed, or NULL; `ranges` must have `count` elements with valid buffers, or be
/// NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_preadv(file: *const CitiusFile, ranges: *const CitiusRange, count: usize) -> i64 {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL.
        let (file, ranges) = unsafe { (object(file, "file")?, array(ranges, count, "ranges")?) };
        if count > CITIUS_RANGES_MAX {
            return Err(Failure::invalid(format!(
                "{count} ranges are too many: at most {CITIUS_RANGES_MAX} are allowed"
            )));
        }
        check_disjoint(ranges)?;
        let buffers = ranges.iter().map(|range| {
            // SAFETY: The caller passes valid buffers, and they do not overlap.
            let buffer = unsafe { array_mut(range.buffer.cast::<u8>(), range.length, "buffer") }?;
            Ok((range.offset, buffer))
        });
        let mut buffers = buffers.collect::<Result<Vec<_>, Failure>>()?;
        Ok(file.0.readv(&mut buffers)? as i64)
    })
}

/// Fails if two buffers share bytes, because several threads may write to them at once.
fn check_disjoint(ranges: &[CitiusRange]) -> Result<(), Failure> {
    let starts = ranges.iter().filter(|range| range.length > 0).map(|range| (range.buffer.addr(), range.length));
    let mut buffers: Vec<_> = starts.collect();
    buffers.sort_unstable();
    let overlaps = buffers.windows(2).any(|pair| pair[0].0.saturating_add(pair[0].1) > pair[1].0);
    if overlaps { Err(Failure::invalid("the buffers of two ranges overlap")) } else { Ok(()) }
}

/// Maps a whole file into contiguous, read-only memory, which all processes of the machine share. Nothing is copied.
/// The worker of this machine first fetches any data that it lacks.
///
/// The bytes never change, and stay valid until citius_unmap(), even after the file or the client is closed, the file
/// is deleted, or the worker ends.
///
/// Errors: -EOPNOTSUPP if no worker runs on this machine. -ENOSPC if the file does not fit into the worker's memory.
/// citius_pread() works in both cases. Otherwise as citius_pread().
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_map(file: *const CitiusFile, mapping: *mut *mut CitiusMapping) -> c_int {
    call(|| {
        // SAFETY: The caller passes a valid pointer or NULL.
        let file = unsafe { object(file, "file") }?;
        check(mapping, "mapping")?;
        let map = file.0.map()?;
        // SAFETY: The caller passes a valid pointer.
        unsafe { give(mapping, CitiusMapping::of(map)) };
        Ok(0)
    })
}

/// Like citius_map(), for up to length bytes from offset on. The mapping ends at the latest where the block or the file
/// ends: see citius_mapping_size(). The worker needs room only for that block, so the file can have any size.
///
/// Errors: as citius_map().
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_view(
    file: *const CitiusFile,
    offset: u64,
    length: usize,
    mapping: *mut *mut CitiusMapping,
) -> c_int {
    call(|| {
        // SAFETY: The caller passes a valid pointer or NULL.
        let file = unsafe { object(file, "file") }?;
        check(mapping, "mapping")?;
        let view = file.0.view(offset, length)?;
        // SAFETY: The caller passes a valid pointer.
        unsafe { give(mapping, CitiusMapping::of(view)) };
        Ok(0)
    })
}

/// Returns the first byte of a mapping. Not NULL for an empty file, but then nothing may be read there.
///
/// # Safety
/// `mapping` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_mapping_data(mapping: *const CitiusMapping) -> *const u8 {
    // SAFETY: The caller passes a valid pointer or NULL.
    unsafe { object(mapping, "mapping") }.map_or(core::ptr::null(), |mapping| mapping.bytes().as_ptr())
}

/// Returns the size of a mapping in bytes.
///
/// # Safety
/// `mapping` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_mapping_size(mapping: *const CitiusMapping) -> usize {
    // SAFETY: The caller passes a valid pointer or NULL.
    unsafe { object(mapping, "mapping") }.map_or(0, |mapping| mapping.bytes().len())
}

/// Frees a map. Its bytes must not be used any more. NULL is ignored.
///
/// # Safety
/// `mapping` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_unmap(mapping: *mut CitiusMapping) {
    // SAFETY: The caller's promise is the same.
    unsafe { free(mapping) };
}

/// Closes a file. Its maps, and reads that a queue has accepted, stay valid. NULL is ignored.
///
/// # Safety
/// `file` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_close(file: *mut CitiusFile) {
    // SAFETY: The caller's promise is the same.
    unsafe { free(file) };
}
