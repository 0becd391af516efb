//! Lineage records. Both directions carry lists of texts, in the order that `Lineage` in Java has too.
//!
//! ```text
//! list  count u32 | texts        text  bytes u32 | UTF-8        (big-endian)
//! ```

use super::error::{Failure, Reason, call};
use super::handles;
use citius_client::{LineageId, LineageInfo, LineageSpec};
use jni::objects::{JByteArray, JClass};
use jni::{EnvUnowned, jni_mangle};
use std::time::Duration;

#[jni_mangle("org.citius.Native")]
pub fn lineage_submit(env: EnvUnowned<'_>, class: JClass<'_>, client: i64, spec: JByteArray<'_>) -> i64 {
    call(env, &class, |env| {
        let spec = decode(&env.convert_byte_array(&spec)?);
        let spec =
            spec.ok_or_else(|| Failure::new(Reason::Other, "the durations of a lineage record cannot be negative"))?;
        Ok(handles::client(client)?.lineage_submit(&spec)?.id.0.cast_signed())
    })
}

#[jni_mangle("org.citius.Native")]
pub fn lineage_wait<'a>(env: EnvUnowned<'a>, class: JClass<'_>, client: i64, id: i64, wait_ms: i64) -> JByteArray<'a> {
    call(env, &class, |env| {
        let wait = Duration::from_millis(wait_ms.unsigned_abs());
        let record = handles::client(client)?.lineage_wait_for(LineageId(id.cast_unsigned()), wait)?;
        Ok(env.byte_array_from_slice(&encode(record))?)
    })
}

#[jni_mangle("org.citius.Native")]
pub fn lineage<'a>(env: EnvUnowned<'a>, class: JClass<'_>, client: i64, id: i64) -> JByteArray<'a> {
    call(env, &class, |env| {
        let record = handles::client(client)?.lineage(LineageId(id.cast_unsigned()))?;
        Ok(env.byte_array_from_slice(&encode([record]))?)
    })
}

#[jni_mangle("org.citius.Native")]
pub fn lineages<'a>(env: EnvUnowned<'a>, class: JClass<'_>, client: i64) -> JByteArray<'a> {
    call(env, &class, |env| Ok(env.byte_array_from_slice(&encode(handles::client(client)?.lineages()?))?))
}

#[jni_mangle("org.citius.Native")]
pub fn lineage_recompute(env: EnvUnowned<'_>, class: JClass<'_>, client: i64, id: i64) {
    call(env, &class, |_| Ok(handles::client(client)?.lineage_start_recompute(LineageId(id.cast_unsigned()))?))
}

#[jni_mangle("org.citius.Native")]
pub fn lineage_remove(env: EnvUnowned<'_>, class: JClass<'_>, client: i64, id: i64) {
    call(env, &class, |_| Ok(handles::client(client)?.lineage_remove(LineageId(id.cast_unsigned()))?))
}

fn decode(mut bytes: &[u8]) -> Option<LineageSpec> {
    let mut list = || take_list(&mut bytes);
    let [runner, is_deterministic, bound, limit, delay]: [String; 5] = list()?.try_into().ok()?;
    Some(LineageSpec {
        runner,
        is_deterministic: is_deterministic.parse().ok()?,
        recovery_bound_ms: bound.parse().ok()?,
        time_limit_ms: limit.parse().ok()?,
        checkpoint_delay_ms: delay.parse().ok()?,
        command: list()?,
        inputs: list()?,
        outputs: list()?,
        environment: list()?.into_iter().zip(list()?).collect(),
    })
}

fn take_list(bytes: &mut &[u8]) -> Option<Vec<String>> {
    let take_count = |bytes: &mut &[u8]| Some(u32::from_be_bytes(bytes.split_off(..4)?.try_into().ok()?) as usize);
    let mut list = Vec::new();
    for _ in 0..take_count(bytes)? {
        let length = take_count(bytes)?;
        list.push(String::from_utf8(bytes.split_off(..length)?.to_vec()).ok()?);
    }
    Some(list)
}

fn encode(records: impl IntoIterator<Item = LineageInfo>) -> Vec<u8> {
    let lists =
        records.into_iter().flat_map(|LineageInfo { id, spec, state, failure, parents, recovery_ms, run, .. }| {
            [
                vec![id.to_string(), state.name().to_owned(), spec.runner, run.number.to_string(), run.log],
                spec.command,
                spec.inputs,
                spec.outputs,
                parents.iter().map(ToString::to_string).collect(),
                failure.iter().map(ToString::to_string).collect(),
                recovery_ms.iter().map(ToString::to_string).collect(),
            ]
        });
    let mut out = Vec::new();
    for list in lists {
        out.extend((list.len() as u32).to_be_bytes());
        for text in list {
            out.extend((text.len() as u32).to_be_bytes());
            out.extend(text.as_bytes());
        }
    }
    out
}
