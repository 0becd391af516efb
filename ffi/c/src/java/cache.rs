//! Loading, pinning and persisting a file or a tree.

use super::error::call;
use super::handles;
use citius_client::{Error, Walk};
use jni::objects::{JClass, JString};
use jni::{EnvUnowned, jni_mangle};

/// Blocks that are loaded at the same time.
const LOADS_MAX: usize = 16;

#[jni_mangle("org.citius.Native")]
pub fn load(env: EnvUnowned<'_>, class: JClass<'_>, client: i64, path: JString<'_>) {
    call(env, &class, |env| {
        let (client, paths) = (handles::client(client)?, [path.try_to_string(env)?]);
        let files = Walk::files(&client, &paths).map(|entry| entry.map(|entry| entry.path).map_err(Error::from));
        let mut files = files.collect::<Result<Vec<_>, _>>()?.into_iter();
        let mut failure = None;
        client.load_all(LOADS_MAX, |_| files.next(), |_, loaded| failure = failure.take().or(loaded.err()));
        failure.map_or(Ok(()), |error| Err(error.into()))
    })
}

#[jni_mangle("org.citius.Native")]
pub fn set_pinned(env: EnvUnowned<'_>, class: JClass<'_>, client: i64, path: JString<'_>, is_pinned: bool) {
    call(env, &class, |env| {
        let (client, path) = (handles::client(client)?, path.try_to_string(env)?);
        Ok(if is_pinned { client.pin(&path) } else { client.unpin(&path) }?)
    })
}

#[jni_mangle("org.citius.Native")]
pub fn persist(env: EnvUnowned<'_>, class: JClass<'_>, client: i64, path: JString<'_>) {
    call(env, &class, |env| Ok(handles::client(client)?.persist(&path.try_to_string(env)?)?))
}
