//! Mapped bytes as direct buffers. `Mappings` in Java keeps a mapping until no buffer refers to it.

use super::error::{Failure, Reason, call};
use super::handles;
use crate::CitiusMapping;
use jni::objects::{JByteBuffer, JClass};
use jni::{EnvUnowned, jni_mangle};

#[jni_mangle("org.citius.Native")]
pub fn map(env: EnvUnowned<'_>, class: JClass<'_>, file: i64) -> i64 {
    call(env, &class, |_| Ok(handles::keep(CitiusMapping::of(handles::file(file)?.map()?))))
}

#[jni_mangle("org.citius.Native")]
pub fn view(env: EnvUnowned<'_>, class: JClass<'_>, file: i64, position: i64, length: i32) -> i64 {
    call(env, &class, |_| {
        Ok(handles::keep(CitiusMapping::of(handles::file(file)?.view(position as u64, length.max(0) as usize)?)))
    })
}

#[jni_mangle("org.citius.Native")]
pub fn mapping_size(env: EnvUnowned<'_>, class: JClass<'_>, mapping: i64) -> i64 {
    call(env, &class, |_| Ok(handles::get::<CitiusMapping>(mapping)?.bytes().len() as i64))
}

#[jni_mangle("org.citius.Native")]
pub fn buffer<'a>(env: EnvUnowned<'a>, class: JClass<'_>, mapping: i64, offset: i64, length: i32) -> JByteBuffer<'a> {
    call(env, &class, |env| {
        let mapping = handles::get::<CitiusMapping>(mapping)?;
        let bytes = mapping.bytes().get(offset as usize..).and_then(|rest| rest.get(..length as usize));
        let bytes = bytes.ok_or_else(|| Failure::new(Reason::EndOfFile, "the range is not within the file"))?;
        // SAFETY: The bytes stay mapped until the handle is released. `Mappings` does that only when the buffer is
        // unreachable, and hands out only read-only buffers that refer to it.
        Ok(unsafe { env.new_direct_byte_buffer(bytes.as_ptr().cast_mut(), bytes.len()) }?)
    })
}
