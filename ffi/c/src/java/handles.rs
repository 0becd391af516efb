//! The table of the objects that Java refers to by number.

use super::error::{Failure, Reason, call};
use crate::{CitiusClient, CitiusFile};
use citius_client::{Client, File};
use core::any::Any;
use core::ops::Deref;
use core::sync::atomic::{AtomicI64, Ordering};
use jni::objects::JClass;
use jni::{EnvUnowned, jni_mangle};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Numbers are never used again, so a stale one is always found out.
static NEXT: AtomicI64 = AtomicI64::new(1);
static OBJECTS: RwLock<BTreeMap<i64, Arc<dyn Any + Send + Sync>>> = RwLock::new(BTreeMap::new());

/// Keeps an object until [`release`], and returns its number.
pub(super) fn keep(object: impl Any + Send + Sync) -> i64 {
    let handle = NEXT.fetch_add(1, Ordering::Relaxed);
    OBJECTS.write().insert(handle, Arc::new(object));
    handle
}

/// The object with this number. It lives at least until the caller drops it, even if another thread releases it.
pub(super) fn get<T: Any + Send + Sync>(handle: i64) -> Result<Arc<T>, Failure> {
    find(handle)?.downcast().map_err(|_| closed())
}

fn find(handle: i64) -> Result<Arc<dyn Any + Send + Sync>, Failure> {
    OBJECTS.read().get(&handle).cloned().ok_or_else(closed)
}

pub(super) fn closed() -> Failure {
    Failure::new(Reason::Other, "the file or file system was closed")
}

/// The Rust object in a handle of the C interface.
pub(super) struct Inner<H, T>(Arc<H>, fn(&H) -> &T);

impl<H, T> Deref for Inner<H, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.1(&self.0)
    }
}

pub(super) fn client(handle: i64) -> Result<Inner<CitiusClient, Client>, Failure> {
    Ok(Inner(get(handle)?, |client| &client.0))
}

pub(super) fn file(handle: i64) -> Result<Inner<CitiusFile, File>, Failure> {
    Ok(Inner(get(handle)?, |file| &file.0))
}

#[jni_mangle("org.citius.Native")]
pub fn pointer(env: EnvUnowned<'_>, class: JClass<'_>, handle: i64) -> i64 {
    call(env, &class, |_| Ok(Arc::as_ptr(&find(handle)?).cast::<()>().expose_provenance() as i64))
}

/// Forgets an object. Does nothing if that was done before.
pub(super) fn release(handle: i64) {
    let object = OBJECTS.write().remove(&handle);
    // Dropped without the lock, since it may take a while.
    drop(object);
}
