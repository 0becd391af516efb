//! Open files.

use super::error::{Failure, Reason, call};
use super::{handles, record};
use citius_client::File;
use jni::objects::{JByteArray, JByteBuffer, JClass, JIntArray, JLongArray, JObjectArray, JString};
use jni::{Env, EnvUnowned, jni_mangle};
use std::cell::RefCell;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;

/// Bytes that one call of `read` returns at most. Each thread that reads keeps a buffer of up to this size.
const READ_BYTES_MAX: usize = 1 << 20;
/// Bytes of a vectored read that are requested from the workers at the same time.
const VECTORED_BYTES_MAX: usize = 32 << 20;
/// Bytes of each range that a vectored read requests first. The client then maps the blocks that a worker of this host
/// holds, and the rest of the range is copied from there.
const PROBE_BYTES: usize = 256 << 10;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

#[jni_mangle("org.citius.Native")]
pub fn open(env: EnvUnowned<'_>, class: JClass<'_>, client: i64, path: JString<'_>) -> i64 {
    call(env, &class, |env| {
        Ok(handles::keep(crate::CitiusFile(handles::client(client)?.open(&path.try_to_string(env)?)?)))
    })
}

#[jni_mangle("org.citius.Native")]
pub fn length(env: EnvUnowned<'_>, class: JClass<'_>, file: i64) -> i64 {
    call(env, &class, |_| Ok(handles::file(file)?.len() as i64))
}

#[jni_mangle("org.citius.Native")]
pub fn mount_id(env: EnvUnowned<'_>, class: JClass<'_>, file: i64) -> i32 {
    call(env, &class, |_| Ok(handles::file(file)?.as_async().mount().0.cast_signed()))
}

#[jni_mangle("org.citius.Native")]
pub fn etag_in_store<'a>(env: EnvUnowned<'a>, class: JClass<'_>, file: i64) -> JString<'a> {
    call(env, &class, |env| match handles::file(file)?.as_async().etag_in_store() {
        Some(etag) => Ok(JString::from_str(env, etag)?),
        None => Ok(JString::default()),
    })
}

#[jni_mangle("org.citius.Native")]
pub fn read(
    env: EnvUnowned<'_>,
    class: JClass<'_>,
    file: i64,
    position: i64,
    target: JByteArray<'_>,
    offset: i32,
    length: i32,
) -> i32 {
    call(env, &class, |env| {
        let file = handles::file(file)?;
        let length = (length.max(0) as usize).min(READ_BYTES_MAX);
        if let Some(count) = copy_mapped(env, &file, position as u64, &target, offset, length)? {
            return Ok(count as i32);
        }
        BUFFER.with_borrow_mut(|buffer| {
            if buffer.len() < length {
                buffer.resize(length, 0);
            }
            let count = file.read_at(&mut buffer[..length], position as u64)?;
            set_region(env, &target, offset, &buffer[..count])?;
            Ok(count as i32)
        })
    })
}

#[jni_mangle("org.citius.Native")]
pub fn read_direct(
    env: EnvUnowned<'_>,
    class: JClass<'_>,
    file: i64,
    position: i64,
    target: JByteBuffer<'_>,
    offset: i32,
    length: i32,
) -> i32 {
    call(env, &class, |env| {
        let file = handles::file(file)?;
        let offset = offset.max(0) as usize;
        let length = length.max(0) as usize;
        let capacity = env.get_direct_buffer_capacity(&target)?;
        if offset > capacity || length > capacity - offset {
            return Err(Failure::new(Reason::Other, "the range is not within the buffer"));
        }
        let address = env.get_direct_buffer_address(&target)?;
        // SAFETY: The range is within the buffer, which `target` keeps alive until this function returns, and whose
        // bytes are initialised. As for every read in Java, the program must not use them meanwhile.
        let buffer = unsafe { core::slice::from_raw_parts_mut(address.add(offset), length) };
        Ok(file.read_at(buffer, position as u64)? as i32)
    })
}

#[jni_mangle("org.citius.Native")]
pub fn read_ranges(
    env: EnvUnowned<'_>,
    class: JClass<'_>,
    file: i64,
    positions: JLongArray<'_>,
    targets: JObjectArray<'_, JByteArray<'_>>,
    offsets: JIntArray<'_>,
    lengths: JIntArray<'_>,
) {
    call(env, &class, |env| {
        let file = handles::file(file)?;
        let count = targets.len(env)?;
        let mut starts = vec![0; count];
        let mut at = vec![0; count];
        let mut sizes = vec![0; count];
        positions.get_region(env, 0, &mut starts)?;
        offsets.get_region(env, 0, &mut at)?;
        lengths.get_region(env, 0, &mut sizes)?;
        let mut ranges: Vec<Range> = (0..count)
            .map(|index| Range {
                index,
                position: starts[index] as u64,
                offset: at[index],
                length: sizes[index] as usize,
            })
            .collect();
        if ranges.iter().any(|range| range.position + range.length as u64 > file.len()) {
            let message = format!("{} ends within a range to read: it has {} bytes", file.path(), file.len());
            return Err(Failure::new(Reason::EndOfFile, message));
        }
        let mut piece_bytes_max = PROBE_BYTES;
        loop {
            copy_mapped_ranges(env, &file, &targets, &mut ranges)?;
            if ranges.is_empty() {
                return Ok(());
            }
            read_pieces(env, &file, &targets, &mut ranges, piece_bytes_max)?;
            piece_bytes_max = usize::MAX;
        }
    })
}

/// Reads the parts of ranges that are mapped, and removes the ranges that are complete.
fn copy_mapped_ranges(
    env: &mut Env<'_>,
    file: &File,
    targets: &JObjectArray<'_, JByteArray<'_>>,
    ranges: &mut Vec<Range>,
) -> Result<(), Failure> {
    for range in ranges.iter_mut() {
        let target = targets.get_element(env, range.index)?;
        while range.length > 0 {
            let length = range.length.min(READ_BYTES_MAX);
            let Some(count) = copy_mapped(env, file, range.position, &target, range.offset, length)? else { break };
            range.skip(count);
        }
        env.delete_local_ref(target);
    }
    ranges.retain(|range| range.length > 0);
    Ok(())
}

/// Reads the start of each range, up to a number of bytes, from all workers at the same time.
fn read_pieces(
    env: &mut Env<'_>,
    file: &File,
    targets: &JObjectArray<'_, JByteArray<'_>>,
    mut ranges: &mut [Range],
    piece_bytes_max: usize,
) -> Result<(), Failure> {
    while !ranges.is_empty() {
        let (batch, later) = ranges.split_at_mut(batch_length(ranges, piece_bytes_max));
        let mut buffers: Vec<Vec<u8>> = batch.iter().map(|range| vec![0; range.length.min(piece_bytes_max)]).collect();
        let pieces = batch.iter().map(|range| range.position).zip(buffers.iter_mut().map(|buffer| &mut buffer[..]));
        file.readv(&mut pieces.collect::<Vec<_>>())?;
        for (range, buffer) in batch.iter_mut().zip(&buffers) {
            let target = targets.get_element(env, range.index)?;
            set_region(env, &target, range.offset, buffer)?;
            env.delete_local_ref(target);
            range.skip(buffer.len());
        }
        ranges = later;
    }
    Ok(())
}

/// A part of a file to read into a part of an array.
struct Range {
    /// The number of the array.
    index: usize,
    position: u64,
    offset: i32,
    length: usize,
}

impl Range {
    fn skip(&mut self, count: usize) {
        self.position += count as u64;
        self.offset += count as i32;
        self.length -= count;
    }
}

/// The number of ranges to read at the same time: at least one.
fn batch_length(ranges: &[Range], piece_bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = ranges.iter().take_while(|range| {
        bytes += range.length.min(piece_bytes_max);
        bytes <= VECTORED_BYTES_MAX
    });
    fits.count().max(1)
}

/// Copies bytes from mapped memory directly into an array. Returns `None` if that is not possible without waiting.
fn copy_mapped(
    env: &Env<'_>,
    file: &File,
    position: u64,
    target: &JByteArray<'_>,
    offset: i32,
    length: usize,
) -> Result<Option<usize>, Failure> {
    let offset = offset.max(0) as usize;
    let capacity = target.len(env)?;
    if offset > capacity || length > capacity - offset {
        return Err(Failure::new(Reason::Other, "the range is not within the array"));
    }
    let env = env.get_raw();
    let array = target.as_raw();
    // SAFETY: `env` is that of this thread, and `array` a local reference. Until the elements are released, there is no
    // other call of the Java VM, and nothing waits: the collector may be stopped meanwhile. `jni`'s own wrapper would
    // create a reference to the whole array, of which other threads may read into other parts.
    unsafe {
        let elements = ((**env).v1_2.GetPrimitiveArrayCritical)(env, array, core::ptr::null_mut());
        if elements.is_null() {
            return Ok(None);
        }
        let elements = CriticalElements { env, array, elements };
        let buffer = core::slice::from_raw_parts_mut(elements.elements.cast::<u8>().add(offset), length);
        Ok(file.read_mapped(buffer, position))
    }
}

/// Releases the elements of an array, also after a panic.
struct CriticalElements {
    env: *mut jni::sys::JNIEnv,
    array: jni::sys::jarray,
    elements: *mut core::ffi::c_void,
}

impl Drop for CriticalElements {
    fn drop(&mut self) {
        // SAFETY: These are the arguments and the result of `GetPrimitiveArrayCritical`.
        unsafe { ((**self.env).v1_2.ReleasePrimitiveArrayCritical)(self.env, self.array, self.elements, 0) }
    }
}

#[jni_mangle("org.citius.Native")]
pub fn locations<'a>(env: EnvUnowned<'a>, class: JClass<'_>, file: i64, start: i64, length: i64) -> JByteArray<'a> {
    call(env, &class, |env| {
        let range = start as u64..(start as u64).saturating_add(length as u64);
        record::array(env, &handles::file(file)?.locations(range)?, record::put_location)
    })
}

#[jni_mangle("org.citius.Native")]
pub fn copy_to_temporary(env: EnvUnowned<'_>, class: JClass<'_>, file: i64) -> i64 {
    call(env, &class, |_| {
        let failure = |error| Failure::new(Reason::Other, format!("cannot copy the file to TMPDIR: {error}"));
        let (file, copy) = (handles::file(file)?, tempfile::tempfile().map_err(failure)?);
        let mut buffer = vec![0; file.len().min(VECTORED_BYTES_MAX as u64) as usize];
        for offset in (0..file.len()).step_by(VECTORED_BYTES_MAX) {
            let count = file.read_at(&mut buffer, offset)?;
            copy.write_all_at(&buffer[..count], offset).map_err(failure)?;
        }
        Ok(handles::keep(copy))
    })
}

#[jni_mangle("org.citius.Native")]
pub fn descriptor(env: EnvUnowned<'_>, class: JClass<'_>, temporary: i64) -> i32 {
    call(env, &class, |_| Ok(handles::get::<std::fs::File>(temporary)?.as_raw_fd()))
}

pub(super) fn set_region(env: &Env<'_>, target: &JByteArray<'_>, offset: i32, bytes: &[u8]) -> Result<(), Failure> {
    // SAFETY: Every byte is valid as either type, and the slice has the same address and length.
    let bytes = unsafe { core::slice::from_raw_parts(bytes.as_ptr().cast::<i8>(), bytes.len()) };
    Ok(target.set_region(env, offset, bytes)?)
}
