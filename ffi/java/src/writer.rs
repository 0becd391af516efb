//! Files being written.

use crate::client::optional_text;
use crate::error::{Exception, Failure, call, placing};
use crate::handles;
use crate::permissions::initial_attributes;
use citius_client::{Attributes, BlockingDraft, Client, CreateOptions, Error, OpenMode, SpoolSpace, Status, WriteType};
use jni::objects::{JByteArray, JClass, JString};
use jni::{EnvUnowned, jni_mangle};
use parking_lot::Mutex;

/// Bytes that are copied out of a Java array at once.
const PIECE_BYTES: usize = 1 << 20;

/// `None` once it was closed.
type SharedWriter = Mutex<Option<BlockingDraft>>;

#[jni_mangle("org.citius.hadoop.Native")]
pub fn create(
    env: EnvUnowned<'_>,
    class: JClass<'_>,
    client: i64,
    path: JString<'_>,
    overwrite: bool,
    parents: bool,
    mode: i32,
    write_type: JString<'_>,
) -> i64 {
    call(env, &class, |env| {
        let options = CreateOptions { overwrite, parents, ..options(optional_text(env, &write_type)?)? };
        let client = handles::get::<Client>(client)?;
        let path = path.try_to_string(env)?;
        let create = |attributes| BlockingDraft::create(&client, &path, options, attributes);
        let created = match create(initial_attributes(mode)) {
            // The file of another owner keeps its mode, as with open(2).
            Err(error) if error.status() == Status::PermissionDenied && mode >= 0 && client.stat(&path).is_ok() => {
                create(Attributes::default())
            }
            created => created,
        };
        Ok(handles::keep(SharedWriter::new(Some(created.map_err(placing)?))))
    })
}

#[jni_mangle("org.citius.hadoop.Native")]
pub fn edit(env: EnvUnowned<'_>, class: JClass<'_>, client: i64, path: JString<'_>, write_type: JString<'_>) -> i64 {
    call(env, &class, |env| {
        let options = options(optional_text(env, &write_type)?)?;
        let client = handles::get::<Client>(client)?;
        let path = path.try_to_string(env)?;
        let opened = BlockingDraft::open(&client, &path, OpenMode::Existing, options, SpoolSpace::temporary())?;
        Ok(handles::keep(SharedWriter::new(Some(opened))))
    })
}

#[jni_mangle("org.citius.hadoop.Native")]
pub fn truncate(env: EnvUnowned<'_>, class: JClass<'_>, writer: i64, length: i64) {
    call(env, &class, |_| with_draft(writer, |draft| draft.set_length(length.cast_unsigned())))
}

#[jni_mangle("org.citius.hadoop.Native")]
pub fn publish(env: EnvUnowned<'_>, class: JClass<'_>, writer: i64) {
    call(env, &class, |_| with_draft(writer, BlockingDraft::publish))
}

#[jni_mangle("org.citius.hadoop.Native")]
pub fn write(env: EnvUnowned<'_>, class: JClass<'_>, writer: i64, source: JByteArray<'_>, offset: i32, length: i32) {
    call(env, &class, |env| {
        let shared = handles::get::<SharedWriter>(writer)?;
        let mut writer = shared.lock();
        let writer = writer.as_mut().ok_or_else(closed)?;
        let mut offset = offset;
        let mut left = length.max(0) as usize;
        let mut piece = vec![0_i8; left.min(PIECE_BYTES)];
        while left > 0 {
            let piece = &mut piece[..left.min(PIECE_BYTES)];
            source.get_region(env, offset, piece)?;
            // SAFETY: Every byte is valid as either type, and the slice has the same address and length.
            let bytes = unsafe { core::slice::from_raw_parts(piece.as_ptr().cast::<u8>(), piece.len()) };
            writer.write(bytes, None)?;
            offset += piece.len() as i32;
            left -= piece.len();
        }
        Ok(())
    })
}

#[jni_mangle("org.citius.hadoop.Native")]
pub fn complete(env: EnvUnowned<'_>, class: JClass<'_>, writer: i64) {
    call(env, &class, |_| {
        let shared = handles::get::<SharedWriter>(writer)?;
        handles::release(writer);
        let mut writer = shared.lock().take().ok_or_else(closed)?;
        writer.publish()?;
        Ok(())
    })
}

fn options(write_type: Option<String>) -> Result<CreateOptions, Error> {
    let write_type = write_type.map(|name| name.parse::<WriteType>()).transpose()?.unwrap_or_default();
    Ok(CreateOptions { write_type, ..CreateOptions::default() })
}

fn with_draft(writer: i64, change: impl FnOnce(&mut BlockingDraft) -> Result<(), Error>) -> Result<(), Failure> {
    Ok(change(handles::get::<SharedWriter>(writer)?.lock().as_mut().ok_or_else(closed)?)?)
}

fn closed() -> Failure {
    Failure::new(Exception::Io, "the file was closed")
}
