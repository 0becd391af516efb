//! Files being written.

use crate::client::optional_text;
use crate::error::{Exception, Failure, call, placing};
use crate::handles;
use citius_client::{Client, CreateOptions, Error, WriteType, Writer};
use jni::objects::{JByteArray, JClass, JString};
use jni::{EnvUnowned, jni_mangle};
use parking_lot::Mutex;

/// Bytes that are copied out of a Java array at once.
const PIECE_BYTES: usize = 1 << 20;

/// `None` once it was closed.
type SharedWriter = Mutex<Option<Writer>>;

#[jni_mangle("org.citius.hadoop.Native")]
pub fn create<'local>(
    env: EnvUnowned<'local>,
    class: JClass<'local>,
    client: i64,
    path: JString<'local>,
    overwrite: bool,
    parents: bool,
    write_type: JString<'local>,
) -> i64 {
    call(env, &class, |env| {
        let write_type = optional_text(env, &write_type)?
            .map(|name| name.parse::<WriteType>())
            .transpose()
            .map_err(Error::from)?
            .unwrap_or_default();
        let options = CreateOptions { overwrite, parents, write_type, ..CreateOptions::default() };
        let created = handles::get::<Client>(client)?.create(&path.try_to_string(env)?, options);
        let writer = created.map_err(placing)?;
        Ok(handles::keep(SharedWriter::new(Some(writer))))
    })
}

#[jni_mangle("org.citius.hadoop.Native")]
pub fn write<'local>(
    env: EnvUnowned<'local>,
    class: JClass<'local>,
    writer: i64,
    source: JByteArray<'local>,
    offset: i32,
    length: i32,
) {
    call(env, &class, |env| {
        let shared = handles::get::<SharedWriter>(writer)?;
        let mut writer = shared.lock();
        let writer = writer.as_mut().ok_or_else(closed)?;
        let (mut offset, mut left) = (offset, length.max(0) as usize);
        let mut piece = vec![0_i8; left.min(PIECE_BYTES)];
        while left > 0 {
            let piece = &mut piece[..left.min(PIECE_BYTES)];
            source.get_region(env, offset, piece)?;
            // SAFETY: Every byte is valid as either type, and the slice has the same address and length.
            let bytes = unsafe { core::slice::from_raw_parts(piece.as_ptr().cast::<u8>(), piece.len()) };
            writer.append(bytes)?;
            offset += piece.len() as i32;
            left -= piece.len();
        }
        Ok(())
    })
}

#[jni_mangle("org.citius.hadoop.Native")]
pub fn complete<'local>(env: EnvUnowned<'local>, class: JClass<'local>, writer: i64) {
    call(env, &class, |_| {
        let shared = handles::get::<SharedWriter>(writer)?;
        handles::release(writer);
        let writer = shared.lock().take().ok_or_else(closed)?;
        writer.close()?;
        Ok(())
    })
}

fn closed() -> Failure {
    Failure::new(Exception::Io, "the file was closed")
}
