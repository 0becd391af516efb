//! Operations on paths: metadata, directories, mounts, and the cached data of a file.

use crate::arguments::{SizedStruct, array, check, free, give, object, read_options, struct_size, text, write_struct};
use crate::client::CitiusClient;
use crate::error::{Failure, call};
use citius_client::{Client, EntryKind, Error, FileInfo, Listing, MountOptions, Persistence, Secret};
use core::ffi::{c_char, c_int};
use std::ffi::CString;
use std::sync::{Mutex, PoisonError};

/// Kind of a file.
pub const CITIUS_FILE: u32 = 1;
/// Kind of a directory.
pub const CITIUS_DIRECTORY: u32 = 2;

/// The file is complete in the under-store; so is every directory.
pub const CITIUS_PERSISTED: u32 = 1;
/// The file is only in the memory of workers.
pub const CITIUS_MEMORY_ONLY: u32 = 2;
/// The file was only in the memory of workers, and every copy is lost.
pub const CITIUS_LOST: u32 = 3;
/// The file was written with CITIUS_WRITE_ASYNC_THROUGH, and has not reached the under-store yet.
pub const CITIUS_PENDING: u32 = 4;

/// Options of one citius_mount() at most.
pub const CITIUS_MOUNT_OPTIONS_MAX: usize = 1024;

/// Metadata of a file or directory.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct CitiusInfo {
    /// sizeof(citius_info). Set it before the call.
    pub struct_size: usize,
    /// Length of a file in bytes; 0 for a directory.
    pub length: u64,
    /// Time of the last change in milliseconds since 1970.
    pub modified_ms: u64,
    /// CITIUS_FILE or CITIUS_DIRECTORY.
    pub kind: u32,
    /// CITIUS_PERSISTED, CITIUS_PENDING, CITIUS_MEMORY_ONLY or CITIUS_LOST.
    pub persistence: u32,
    /// Block size of a file in bytes; 0 for a directory.
    pub block_bytes: u32,
    /// 1 for a mount point, otherwise 0.
    pub is_mount: u32,
}

// SAFETY: `repr(C)`, the size first; numbers may be 0.
unsafe impl SizedStruct for CitiusInfo {
    const BYTES_MIN: usize = size_of::<Self>();
}

impl From<&FileInfo> for CitiusInfo {
    fn from(info: &FileInfo) -> Self {
        Self {
            struct_size: size_of::<Self>(),
            length: info.length,
            modified_ms: info.modified_ms,
            kind: match info.kind {
                EntryKind::File => CITIUS_FILE,
                EntryKind::Directory => CITIUS_DIRECTORY,
            },
            persistence: match info.persistence {
                Persistence::Persisted => CITIUS_PERSISTED,
                Persistence::MemoryOnly => CITIUS_MEMORY_ONLY,
                Persistence::Lost => CITIUS_LOST,
                Persistence::Pending => CITIUS_PENDING,
            },
            block_bytes: info.block_bytes,
            is_mount: info.is_mount.into(),
        }
    }
}

/// The entries of a directory, one after the other.
pub struct CitiusListing(Mutex<Entries>);

struct Entries {
    listing: Listing,
    /// The name that the program received last.
    name: CString,
}

/// An option of an under-store.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct CitiusMountOption {
    /// Its name, such as aws_region.
    pub name: *const c_char,
    /// Its value.
    pub value: *const c_char,
}

/// Options of citius_mount(). Fields that are NULL or 0 have defaults.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct CitiusMountOptions {
    /// sizeof(citius_mount_options).
    pub struct_size: usize,
    /// Options of the under-store, such as its access keys.
    pub options: *const CitiusMountOption,
    /// Number of these options.
    pub option_count: usize,
    /// 1 to refuse writes.
    pub read_only: c_int,
    /// 0.
    pub reserved: c_int,
}

// SAFETY: `repr(C)`, the size first; pointers may be NULL and numbers 0.
unsafe impl SizedStruct for CitiusMountOptions {
    const BYTES_MIN: usize = size_of::<Self>();
}

/// Writes the metadata of a file or directory to info.
///
/// Errors: -ENOENT.
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_stat(client: *const CitiusClient, path: *const c_char, info: *mut CitiusInfo) -> c_int {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL.
        let (client, path, _) = unsafe { (object(client, "client")?, text(path, "path")?, struct_size(info, "info")?) };
        let found = client.0.stat(path)?;
        // SAFETY: The caller passes a valid pointer.
        unsafe { write_struct(info, &CitiusInfo::from(&found), "info") }?;
        Ok(0)
    })
}

/// Starts to list a directory, in the order of names. The entries are fetched in pages, so a directory may have any
/// size.
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_list(
    client: *const CitiusClient,
    path: *const c_char,
    listing: *mut *mut CitiusListing,
) -> c_int {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL.
        let (client, path) = unsafe { (object(client, "client")?, text(path, "path")?) };
        check(listing, "listing")?;
        let entries = Entries { listing: client.0.list(path)?, name: CString::default() };
        // SAFETY: The caller passes a valid pointer.
        unsafe { give(listing, CitiusListing(Mutex::new(entries))) };
        Ok(0)
    })
}

/// Returns 1 and the next entry of a directory, or 0 after the last one. name is valid until the next call with this
/// listing. info may be NULL.
///
/// Errors: -ENOENT, -ENOTDIR. The listing ends after an error.
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_list_next(
    listing: *mut CitiusListing,
    name: *mut *const c_char,
    info: *mut CitiusInfo,
) -> c_int {
    call(|| {
        // SAFETY: The caller passes a valid pointer or NULL.
        let listing = unsafe { object(listing, "listing") }?;
        check(name, "name")?;
        if !info.is_null() {
            // SAFETY: The caller passes a valid pointer.
            unsafe { struct_size(info, "info") }?;
        }
        let mut entries = listing.0.lock().map_err(stopped)?;
        let Some(entry) = entries.listing.next().transpose()? else { return Ok(0) };
        let info_found = CitiusInfo::from(&entry);
        entries.name =
            CString::new(entry.path).map_err(|_| Failure::new(libc::EPROTO, "the master sent a name with a NUL"))?;
        // SAFETY: The caller passes valid pointers; `info` may be NULL.
        unsafe {
            name.write(entries.name.as_ptr());
            if !info.is_null() {
                write_struct(info, &info_found, "info")?;
            }
        }
        Ok(1)
    })
}

/// Frees a listing, which may be unfinished. NULL is ignored.
///
/// # Safety
/// `listing` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_list_close(listing: *mut CitiusListing) {
    // SAFETY: The caller's promise is the same.
    unsafe { free(listing) };
}

/// Creates a directory. If parents is not 0, also creates missing parent directories, and succeeds if the directory
/// exists.
///
/// Errors: -EEXIST, -ENOENT if the parent directory does not exist.
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_mkdir(client: *const CitiusClient, path: *const c_char, parents: c_int) -> c_int {
    // SAFETY: The caller's promise is the same.
    unsafe { call_on_path(client, path, |client, path| client.mkdir(path, parents != 0).map(|()| 0)) }
}

/// Renames a file or directory. If overwrite is not 0, replaces an existing file.
///
/// Errors: -ENOENT, -EEXIST, -EXDEV if the paths are in different mounts.
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_rename(
    client: *const CitiusClient,
    from: *const c_char,
    to: *const c_char,
    overwrite: c_int,
) -> c_int {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL.
        let (client, from, to) = unsafe { (object(client, "client")?, text(from, "from")?, text(to, "to")?) };
        client.0.rename(from, to, overwrite != 0)?;
        Ok(0)
    })
}

/// Deletes a file or an empty directory. If recursive is not 0, deletes a directory with all its contents.
///
/// Errors: -ENOENT, -ENOTEMPTY.
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_delete(client: *const CitiusClient, path: *const c_char, recursive: c_int) -> c_int {
    // SAFETY: The caller's promise is the same.
    unsafe { call_on_path(client, path, |client, path| client.delete(path, recursive != 0).map(|()| 0)) }
}

/// Mounts an under-store, such as a folder or s3://bucket/prefix, at a path. options may be NULL.
///
/// Errors: -EACCES if the token does not allow it, or what the under-store answers.
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_mount(
    client: *const CitiusClient,
    path: *const c_char,
    uri: *const c_char,
    options: *const CitiusMountOptions,
) -> c_int {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL.
        let (client, path, uri, given) =
            unsafe { (object(client, "client")?, text(path, "path")?, text(uri, "uri")?, read_options(options)?) };
        if given.option_count > CITIUS_MOUNT_OPTIONS_MAX {
            return Err(Failure::invalid(format!("at most {CITIUS_MOUNT_OPTIONS_MAX} options are allowed")));
        }
        // SAFETY: As above.
        let pairs = unsafe { array(given.options, given.option_count, "options.options") }?.iter().map(|option| {
            // SAFETY: As above.
            let (name, value) = unsafe { (text(option.name, "name")?, text(option.value, "value")?) };
            Ok((name.to_owned(), Secret::new(value)))
        });
        let pairs = pairs.collect::<Result<Vec<_>, Failure>>()?;
        let options = MountOptions { options: pairs, read_only: given.read_only != 0, ..MountOptions::default() };
        client.0.mount_add(path, uri, options)?;
        Ok(0)
    })
}

/// Removes a mount. The files remain in the under-store.
///
/// Errors: -ENOENT.
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_unmount(client: *const CitiusClient, path: *const c_char) -> c_int {
    // SAFETY: The caller's promise is the same.
    unsafe { call_on_path(client, path, |client, path| client.mount_remove(path).map(|()| 0)) }
}

/// Loads a file into the memory of its workers, and returns when it is there.
///
/// Errors: -ENOSPC if the file does not fit, or if another program wrote it a moment ago; otherwise as citius_open()
/// and citius_pread().
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_load(client: *const CitiusClient, path: *const c_char) -> c_int {
    // SAFETY: The caller's promise is the same.
    unsafe { call_on_path(client, path, |client, path| client.open(path)?.load().map(|()| 0)) }
}

/// Drops the cached data of a file from the memory of all workers, and returns its size in bytes. The file stays in the
/// under-store. Data that is only in memory is not dropped.
///
/// Errors: as citius_open().
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_free(client: *const CitiusClient, path: *const c_char) -> i64 {
    // SAFETY: The caller's promise is the same.
    unsafe { call_on_path(client, path, |client, path| Ok(client.open(path)?.free()? as i64)) }
}

/// Runs the body of a function whose only pointers are a client and a path.
///
/// # Safety
/// Pointers must be valid or NULL.
unsafe fn call_on_path<R: From<c_int>>(
    client: *const CitiusClient,
    path: *const c_char,
    body: impl FnOnce(&Client, &str) -> Result<R, Error>,
) -> R {
    call(|| {
        // SAFETY: The caller passes valid pointers or NULL.
        let (client, path) = unsafe { (object(client, "client")?, text(path, "path")?) };
        Ok(body(&client.0, path)?)
    })
}

fn stopped<T>(_: PoisonError<T>) -> Failure {
    Failure::new(libc::EIO, "a defect of Citius stopped an earlier call with this listing")
}
