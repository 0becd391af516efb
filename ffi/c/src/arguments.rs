//! Checks of the arguments that C programs pass. What can be checked becomes `-EINVAL`: NULL, misaligned pointers,
//! impossible lengths, text that is not UTF-8, and option structs of an impossible size.

use crate::error::Failure;
use core::ffi::{CStr, c_char};

/// Bytes of an option struct at most, whatever release the program was compiled with. A larger `struct_size` was never
/// set.
const STRUCT_BYTES_MAX: usize = 4096;

/// A struct that begins with its size, so that later releases can add fields.
///
/// # Safety
/// The type is `repr(C)`, its first field is `struct_size: usize`, and all its bytes may be zero.
pub(crate) unsafe trait SizedStruct: Copy {
    /// Size in the first release that had the struct.
    const BYTES_MIN: usize;
}

/// The object behind a handle, or behind a pointer to a struct.
///
/// # Safety
/// `pointer` is NULL or points to a valid `T`, which lives for `'a`.
pub(crate) unsafe fn object<'a, T>(pointer: *const T, name: &str) -> Result<&'a T, Failure> {
    check(pointer, name)?;
    // SAFETY: It is neither NULL nor misaligned; the rest is the caller's promise.
    Ok(unsafe { &*pointer })
}

/// Fails if a pointer is NULL or misaligned.
pub(crate) fn check<T>(pointer: *const T, name: &str) -> Result<(), Failure> {
    if pointer.is_null() {
        return Err(Failure::invalid(format!("`{name}` is NULL")));
    }
    if !pointer.is_aligned() {
        return Err(Failure::invalid(format!("`{name}` is not aligned: it points to something else")));
    }
    Ok(())
}

/// A string that must be there.
///
/// # Safety
/// `pointer` is NULL or points to a NUL-terminated string, which stays unchanged for `'a`.
pub(crate) unsafe fn text<'a>(pointer: *const c_char, name: &str) -> Result<&'a str, Failure> {
    check(pointer, name)?;
    // SAFETY: It is not NULL; the rest is the caller's promise.
    let text = unsafe { CStr::from_ptr(pointer) };
    text.to_str().map_err(|_| Failure::invalid(format!("`{name}` is not UTF-8: {}", text.to_string_lossy())))
}

/// A string that may be NULL.
///
/// # Safety
/// As [`text`].
pub(crate) unsafe fn optional_text<'a>(pointer: *const c_char, name: &str) -> Result<Option<&'a str>, Failure> {
    // SAFETY: The caller's promise is the same.
    if pointer.is_null() { Ok(None) } else { unsafe { text(pointer, name) }.map(Some) }
}

/// An array of `count` elements. It may be NULL if it is empty.
///
/// # Safety
/// `pointer` is NULL or points to `count` valid elements, which stay unchanged for `'a`.
pub(crate) unsafe fn array<'a, T>(pointer: *const T, count: usize, name: &str) -> Result<&'a [T], Failure> {
    if count == 0 {
        return Ok(&[]);
    }
    check_array(pointer, count, name)?;
    // SAFETY: Pointer and length are possible; the rest is the caller's promise.
    Ok(unsafe { core::slice::from_raw_parts(pointer, count) })
}

/// An array to write to. It may be NULL if it is empty.
///
/// # Safety
/// `pointer` is NULL or points to memory for `count` elements, which nothing else uses for `'a`. Any bytes must be a
/// valid `T`.
pub(crate) unsafe fn array_mut<'a, T>(pointer: *mut T, count: usize, name: &str) -> Result<&'a mut [T], Failure> {
    if count == 0 {
        return Ok(&mut []);
    }
    check_array(pointer, count, name)?;
    // SAFETY: Pointer and length are possible; the rest is the caller's promise.
    Ok(unsafe { core::slice::from_raw_parts_mut(pointer, count) })
}

/// Fails if there can be no such array.
pub(crate) fn check_array<T>(pointer: *const T, count: usize, name: &str) -> Result<(), Failure> {
    check(pointer, name)?;
    let is_possible = count.checked_mul(size_of::<T>()).is_some_and(|bytes| {
        // A negative number that was converted to `size_t` is refused here.
        isize::try_from(bytes).is_ok() && pointer.addr().checked_add(bytes).is_some()
    });
    if is_possible { Ok(()) } else { Err(Failure::invalid(format!("`{name}` cannot have {count} elements"))) }
}

/// Options; NULL for the defaults, as are fields that the program did not know.
///
/// # Safety
/// `pointer` is NULL or points to a struct that begins with its own size.
pub(crate) unsafe fn read_options<T: SizedStruct>(pointer: *const T) -> Result<T, Failure> {
    // SAFETY: `SizedStruct` promises that zeros are valid.
    let mut options = unsafe { core::mem::zeroed::<T>() };
    if pointer.is_null() {
        return Ok(options);
    }
    // SAFETY: The caller's promise is the same.
    let size = unsafe { struct_size(pointer, "options") }?;
    // SAFETY: The struct has `size` bytes, of which the first ones belong to `T`.
    let (known, unknown) =
        unsafe { core::slice::from_raw_parts(pointer.cast::<u8>(), size) }.split_at(size.min(size_of::<T>()));
    if unknown.iter().any(|byte| *byte != 0) {
        return Err(Failure::invalid("`options` has a field that this release of the library does not know"));
    }
    // SAFETY: `known` is at most as long as `T`, all of whose prefixes are valid beside zeros.
    unsafe { core::ptr::copy_nonoverlapping(known.as_ptr(), (&raw mut options).cast::<u8>(), known.len()) };
    Ok(options)
}

/// Writes a struct for the program, as far as the program knows its fields.
///
/// # Safety
/// `pointer` is NULL or points to a struct that begins with its own size, and that nothing else uses.
pub(crate) unsafe fn write_struct<T: SizedStruct>(pointer: *mut T, value: &T, name: &str) -> Result<(), Failure> {
    // SAFETY: The caller's promise is the same.
    let size = unsafe { struct_size(pointer, name) }?;
    let bytes = pointer.cast::<u8>();
    let start = size_of::<usize>();
    let end = size.min(size_of::<T>());
    // SAFETY: Both structs have at least `end` bytes and the program's has `size`; `struct_size` stays as it is.
    unsafe {
        core::ptr::copy_nonoverlapping((&raw const *value).cast::<u8>().add(start), bytes.add(start), end - start);
        core::ptr::write_bytes(bytes.add(end), 0, size - end);
    }
    Ok(())
}

/// Reads the size with which a struct begins.
///
/// # Safety
/// `pointer` is NULL or points to a struct that begins with its own size.
pub(crate) unsafe fn struct_size<T: SizedStruct>(pointer: *const T, name: &str) -> Result<usize, Failure> {
    check(pointer, name)?;
    // SAFETY: `SizedStruct` promises that the struct begins with it.
    let size = unsafe { pointer.cast::<usize>().read() };
    if (T::BYTES_MIN..=STRUCT_BYTES_MAX).contains(&size) {
        return Ok(size);
    }
    Err(Failure::invalid(format!("`{name}` has struct_size {size}: set it to the sizeof of the struct")))
}

/// Hands an object to the program, which may use it in any thread.
///
/// # Safety
/// `handle` is valid for writing, which [`check`] has confirmed as far as possible.
pub(crate) unsafe fn give<T: Send + Sync>(handle: *mut *mut T, object: T) {
    // SAFETY: The caller's promise.
    unsafe { handle.write(Box::into_raw(Box::new(object))) };
}

/// Takes an object back from the program, which may not use the handle any more.
///
/// # Safety
/// `handle` is NULL or was written by [`give`], and was not taken yet.
pub(crate) unsafe fn take<T>(handle: *mut T, name: &str) -> Result<Box<T>, Failure> {
    check(handle, name)?;
    // SAFETY: The caller's promise.
    Ok(unsafe { Box::from_raw(handle) })
}

/// Frees an object, if there is one. A panic while it is dropped stays here.
///
/// # Safety
/// As [`take`].
pub(crate) unsafe fn free<T>(handle: *mut T) {
    if !handle.is_null() {
        crate::error::call(|| {
            // SAFETY: The caller's promise.
            drop(unsafe { take(handle, "handle") }?);
            Ok(0)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[repr(C)]
    #[derive(Clone, Copy, Debug, PartialEq)]
    struct Old {
        struct_size: usize,
        first: u64,
    }

    #[repr(C)]
    #[derive(Clone, Copy, Debug, PartialEq)]
    struct New {
        struct_size: usize,
        first: u64,
        second: u64,
    }

    // SAFETY: Numbers only, the size first.
    unsafe impl SizedStruct for Old {
        const BYTES_MIN: usize = size_of::<Old>();
    }
    // SAFETY: Numbers only, the size first.
    unsafe impl SizedStruct for New {
        const BYTES_MIN: usize = size_of::<Old>();
    }

    /// A program and a library of different releases, in both directions.
    #[test]
    fn structs_of_other_releases_are_understood() {
        let old = Old { struct_size: size_of::<Old>(), first: 1 };
        let mut new = New { struct_size: size_of::<New>(), first: 1, second: 0 };
        // SAFETY: Each struct has the size that it names.
        unsafe {
            assert_eq!(
                read_options((&raw const old).cast::<New>()).unwrap(),
                New { struct_size: 16, first: 1, second: 0 }
            );
            assert_eq!(read_options((&raw const new).cast::<Old>()).unwrap().first, 1);
            new.second = 2;
            assert_eq!(read_options((&raw const new).cast::<Old>()).unwrap_err().errno, libc::EINVAL);

            write_struct((&raw mut new).cast::<Old>(), &Old { struct_size: 0, first: 9 }, "new").unwrap();
            assert_eq!(new, New { struct_size: 24, first: 9, second: 0 });
            let mut pair = [old, old];
            write_struct(pair.as_mut_ptr().cast::<New>(), &New { struct_size: 0, first: 5, second: 6 }, "pair")
                .unwrap();
            assert_eq!(pair, [Old { first: 5, ..old }, old]);
        }
    }

    #[test]
    fn impossible_arguments_are_refused() {
        for struct_size in [0, 15, STRUCT_BYTES_MAX + 1, usize::MAX] {
            let old = Old { struct_size, first: 0 };
            // SAFETY: Nothing but the size is read.
            assert_eq!(unsafe { read_options(&raw const old) }.unwrap_err().errno, libc::EINVAL, "{struct_size}");
        }
        let word = 0_u64;
        assert!(check((&raw const word).cast::<u8>().wrapping_add(1).cast::<u64>(), "word").is_err());
        assert!(check_array(&raw const word, usize::MAX, "word").is_err());
        assert!(check_array(&raw const word, usize::MAX / 8, "word").is_err());
        // SAFETY: The string ends with a NUL.
        assert!(unsafe { text(c"\xff".as_ptr(), "path") }.is_err());
    }
}
