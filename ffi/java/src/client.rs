//! Connecting to a cluster, and releasing objects.

use crate::error::{Failure, call};
use crate::handles;
use citius_client::{Client, Config, Location};
use jni::objects::{JClass, JString};
use jni::{Env, EnvUnowned, jni_mangle};

/// The version of the native methods. `Native.VERSION` in Java has the same number.
const VERSION: i32 = 4;

#[jni_mangle("org.citius.hadoop.Native")]
pub fn version<'local>(_env: EnvUnowned<'local>, _class: JClass<'local>) -> i32 {
    VERSION
}

#[jni_mangle("org.citius.hadoop.Native")]
pub fn connect<'local>(
    env: EnvUnowned<'local>,
    class: JClass<'local>,
    master: JString<'local>,
    home: JString<'local>,
    token_file: JString<'local>,
) -> i64 {
    call(env, &class, |env| {
        let location = Location {
            home: optional_text(env, &home)?.map(Into::into),
            master: optional_text(env, &master)?,
            token_file: optional_text(env, &token_file)?.map(Into::into),
            token: None,
        };
        let endpoint = location.or_environment().endpoint()?;
        Ok(handles::keep(Client::connect(endpoint, Config::default())?))
    })
}

#[jni_mangle("org.citius.hadoop.Native")]
pub fn release<'local>(env: EnvUnowned<'local>, class: JClass<'local>, handle: i64) {
    call(env, &class, |_| {
        handles::release(handle);
        Ok(())
    })
}

pub(crate) fn optional_text(env: &Env<'_>, text: &JString<'_>) -> Result<Option<String>, Failure> {
    if text.is_null() { Ok(None) } else { Ok(Some(text.try_to_string(env)?)) }
}
