//! Files being written.

use crate::arguments::{SizedStruct, array, check, free, give, object, read_options, take, text};
use crate::client::CitiusClient;
use crate::error::{Failure, call};
use citius_client::{BlockingDraft, CreateOptions, Error, ExitCheck, OpenMode, SpoolSpace, WriteType};
use core::ffi::{c_char, c_int, c_void};
use std::sync::{Mutex, PoisonError};

/// Write type: the file is complete in the under-store when citius_writer_close() returns, and cached. The default.
pub const CITIUS_WRITE_CACHE_THROUGH: u32 = 1;
/// Write type: the file is complete in the under-store when citius_writer_close() returns, and not cached.
pub const CITIUS_WRITE_THROUGH: u32 = 2;
/// Write type: the file is only in the memory of workers, and lost when they lose it.
pub const CITIUS_WRITE_MUST_CACHE: u32 = 3;
/// Write type: the file survives the crash of any one machine when citius_writer_close() returns, and is written to the
/// under-store in the background.
pub const CITIUS_WRITE_ASYNC_THROUGH: u32 = 4;

/// A file being written. No reader sees the changes before it is closed or synced. If the program exits before
/// that, they are discarded, and an exit status of 0 becomes 1.
pub struct CitiusWriter(Mutex<OpenFile>);

struct OpenFile {
    draft: BlockingDraft,
    path: String,
    /// Set while the draft has changes that are not published.
    exit_check: Option<ExitCheck>,
}

impl OpenFile {
    fn change(&mut self) -> &mut BlockingDraft {
        self.exit_check.get_or_insert_with(|| ExitCheck::of_unclosed(&self.path));
        &mut self.draft
    }

    fn publish(&mut self) -> Result<(), Error> {
        self.draft.publish().map(|()| self.exit_check = None)
    }
}

/// Options of citius_create(). Fields that are 0 have defaults.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct CitiusCreateOptions {
    /// sizeof(citius_create_options).
    pub struct_size: usize,
    /// 1 to replace an existing file, which happens atomically when the writer is closed. Default: fail with -EEXIST.
    pub overwrite: c_int,
    /// 1 to create missing parent directories.
    pub parents: c_int,
    /// One of CITIUS_WRITE_*. Default: CITIUS_WRITE_CACHE_THROUGH.
    pub write_type: u32,
    /// Block size in bytes, a multiple of 2 MiB. Default: 64 MiB.
    pub block_bytes: u32,
}

// SAFETY: `repr(C)`, the size first; numbers may be 0.
unsafe impl SizedStruct for CitiusCreateOptions {
    const BYTES_MIN: usize = size_of::<Self>();
}

/// Creates a file for writing from start to end. options may be NULL.
///
/// Errors: -EEXIST, -ENOENT if the parent directory does not exist, -EBUSY if another writer has the path, -EROFS.
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_create(
    client: *const CitiusClient,
    path: *const c_char,
    options: *const CitiusCreateOptions,
    writer: *mut *mut CitiusWriter,
) -> c_int {
    // SAFETY: The caller's promise is the same.
    unsafe { open(client, path, options, writer, false) }
}

/// Opens a file to append to it, write anywhere in it or truncate it. It is created if it is missing, and emptied if
/// overwrite is set. The changes wait in TMPDIR. options may be NULL.
///
/// Errors: as citius_create().
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_edit(
    client: *const CitiusClient,
    path: *const c_char,
    options: *const CitiusCreateOptions,
    writer: *mut *mut CitiusWriter,
) -> c_int {
    // SAFETY: The caller's promise is the same.
    unsafe { open(client, path, options, writer, true) }
}

/// # Safety
/// Pointers must be valid or NULL.
unsafe fn open(
    client: *const CitiusClient,
    path: *const c_char,
    options: *const CitiusCreateOptions,
    writer: *mut *mut CitiusWriter,
    is_edit: bool,
) -> c_int {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL.
        let (client, path, options) =
            unsafe { (object(client, "client")?, text(path, "path")?, read_options(options)?) };
        check(writer, "writer")?;
        let options = CreateOptions {
            overwrite: options.overwrite != 0,
            parents: options.parents != 0,
            write_type: write_type(options.write_type)?,
            block_bytes: options.block_bytes,
        };
        let mode = if is_edit && !options.overwrite { OpenMode::ExistingOrCreate } else { OpenMode::Create };
        let space = if is_edit { SpoolSpace::temporary() } else { SpoolSpace::none() };
        let draft = BlockingDraft::open(&client.0, path, mode, options, space)?;
        let created = OpenFile { draft, path: path.to_owned(), exit_check: None };
        // SAFETY: The caller passes a valid pointer.
        unsafe { give(writer, CitiusWriter(Mutex::new(created))) };
        Ok(0)
    })
}

fn write_type(number: u32) -> Result<WriteType, Failure> {
    match number {
        0 => Ok(WriteType::default()),
        CITIUS_WRITE_CACHE_THROUGH => Ok(WriteType::CacheThrough),
        CITIUS_WRITE_THROUGH => Ok(WriteType::Through),
        CITIUS_WRITE_MUST_CACHE => Ok(WriteType::MustCache),
        CITIUS_WRITE_ASYNC_THROUGH => Ok(WriteType::AsyncThrough),
        _ => Err(Failure::invalid(format!("{number} is not a write type: use one of CITIUS_WRITE_*"))),
    }
}

/// Appends bytes to a file. Returns length: it writes all bytes or fails. After a failure, all later calls with this
/// writer fail too.
///
/// Errors: -ENOSPC, -ECANCELED if the file was deleted meanwhile, -ETIMEDOUT, -ENOTCONN, -EIO.
///
/// # Safety
/// `writer` must be a handle that was not freed, or NULL; `buffer` must have `length` bytes, or be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_write(writer: *mut CitiusWriter, buffer: *const c_void, length: usize) -> i64 {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL.
        let (writer, buffer) = unsafe { (object(writer, "writer")?, array(buffer.cast::<u8>(), length, "buffer")?) };
        writer.0.lock().map_err(stopped)?.change().write(buffer, None)?;
        Ok(length as i64)
    })
}

/// As citius_write(), at an offset in bytes. A gap reads as zeros. Only a writer of citius_edit() can go back.
///
/// # Safety
/// As `citius_write`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_pwrite(
    writer: *mut CitiusWriter,
    buffer: *const c_void,
    length: usize,
    offset: u64,
) -> i64 {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL.
        let (writer, buffer) = unsafe { (object(writer, "writer")?, array(buffer.cast::<u8>(), length, "buffer")?) };
        writer.0.lock().map_err(stopped)?.change().write(buffer, Some(offset))?;
        Ok(length as i64)
    })
}

/// Cuts a file of citius_edit() to a length in bytes, or extends it with zeros.
///
/// Errors: as citius_write().
///
/// # Safety
/// `writer` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_writer_truncate(writer: *mut CitiusWriter, length: u64) -> c_int {
    call(|| {
        // SAFETY: The caller's promise is the same.
        unsafe { object(writer, "writer") }?.0.lock().map_err(stopped)?.change().set_length(length)?;
        Ok(0)
    })
}

/// As citius_writer_close(), but the writer stays open. Each call after a change writes the whole file anew.
///
/// # Safety
/// `writer` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_writer_sync(writer: *mut CitiusWriter) -> c_int {
    call(|| {
        // SAFETY: The caller's promise is the same.
        unsafe { object(writer, "writer") }?.0.lock().map_err(stopped)?.publish()?;
        Ok(0)
    })
}

/// Completes a file and frees the writer, also if it fails. When this returns 0, the data is where the write type
/// requires it, and readers see the file.
///
/// Errors: as citius_write(); -EBUSY if another client has changed a file that this one has not only appended to. The
/// file is then not acknowledged.
///
/// # Safety
/// `writer` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_writer_close(writer: *mut CitiusWriter) -> c_int {
    call(|| {
        // SAFETY: The caller's promise is the same.
        let writer = unsafe { take(writer, "writer") }?;
        writer.0.into_inner().map_err(stopped)?.publish()?;
        Ok(0)
    })
}

/// Discards a file and frees the writer. NULL is ignored.
///
/// # Safety
/// `writer` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_writer_abort(writer: *mut CitiusWriter) {
    // SAFETY: The caller's promise is the same.
    unsafe { free(writer) };
}

fn stopped<T>(_: PoisonError<T>) -> Failure {
    Failure::new(libc::EIO, "a defect of Citius stopped an earlier call with this writer")
}
