//! Connecting to a cluster, and releasing objects.

use super::error::{Failure, call};
use super::handles;
use citius_client::raw::wire::{ADMIN_USER, CLIENT_USER};
use citius_client::{Answering, Client, Config, Consistency, Error, Location, WaitObserver, wait};
use core::time::Duration;
use jni::objects::{JClass, JLongArray, JString};
use jni::{Env, EnvUnowned, jni_mangle};
use std::io::Write;

/// The version of the native methods. `Native.VERSION` in Java has the same number.
const VERSION: i32 = 10;

#[jni_mangle("org.citius.Native")]
pub fn version(_env: EnvUnowned<'_>, _class: JClass<'_>) -> i32 {
    VERSION
}

#[jni_mangle("org.citius.Native")]
pub fn connect(
    env: EnvUnowned<'_>,
    class: JClass<'_>,
    master: JString<'_>,
    home: JString<'_>,
    token_file: JString<'_>,
    acts_for: JString<'_>,
    timeouts_ms: JLongArray<'_>,
    asks_store: bool,
    immutable: JString<'_>,
    is_hadoop: bool,
) -> i64 {
    call(env, &class, |env| {
        let location = Location {
            home: optional_text(env, &home)?.map(Into::into),
            master: optional_text(env, &master)?,
            token_file: optional_text(env, &token_file)?.map(Into::into),
            token: None,
        };
        let endpoint = location.or_environment().endpoint()?;
        let mut given_ms = [0; 3];
        timeouts_ms.get_region(env, 0, &mut given_ms)?;
        let [timeout, transfer_timeout, connect_timeout] =
            given_ms.map(|ms| u64::try_from(ms).ok().map(Duration::from_millis));
        let immutable = optional_text(env, &immutable)?.unwrap_or_default().parse().map_err(Error::from)?;
        let default = Config::default();
        let config = Config {
            acts_for: optional_text(env, &acts_for)?,
            interface: if is_hadoop { "hadoop" } else { "java" },
            consistency: Consistency { asks_store, immutable },
            timeout: timeout.unwrap_or(default.timeout),
            transfer_timeout: transfer_timeout.unwrap_or(default.transfer_timeout),
            connect_timeout: connect_timeout.unwrap_or(default.connect_timeout),
            // Spark, Flink and YARN keep standard error with the logs of a task.
            on_wait: Some(WaitObserver::reporting(|line| drop(writeln!(std::io::stderr(), "citius: {line}")))),
            ..default
        };
        Ok(handles::keep(crate::CitiusClient(Client::connect(endpoint, config)?)))
    })
}

#[jni_mangle("org.citius.Native")]
pub fn ignores_proxy_users(env: EnvUnowned<'_>, class: JClass<'_>, client: i64) -> bool {
    call(env, &class, |_| {
        let user = handles::client(client)?.whoami()?;
        Ok([ADMIN_USER, CLIENT_USER].contains(&user.name.as_str()) && !user.can_impersonate)
    })
}

#[jni_mangle("org.citius.Native")]
pub fn probe(env: EnvUnowned<'_>, class: JClass<'_>, client: i64) -> i32 {
    call(env, &class, |_| {
        // The ordinals of `Client.Answering` in Java.
        Ok(match wait(handles::client(client)?.as_async().probe())? {
            Answering::Nothing => 0,
            Answering::Masters => 1,
            Answering::MastersAndWorkers => 2,
        })
    })
}

#[jni_mangle("org.citius.Native")]
pub fn release(env: EnvUnowned<'_>, class: JClass<'_>, handle: i64) {
    call(env, &class, |_| {
        handles::release(handle);
        Ok(())
    })
}

pub(super) fn optional_text(env: &Env<'_>, text: &JString<'_>) -> Result<Option<String>, Failure> {
    if text.is_null() { Ok(None) } else { Ok(Some(text.try_to_string(env)?)) }
}
