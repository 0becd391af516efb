//! A table whose size limit is part of its type.

use std::hash::Hash;
use std::num::NonZeroUsize;
use std::ops::{Deref, DerefMut};

use lru::LruCache;

/// An [`LruCache`] of at most `ENTRIES_MAX` entries. It allocates memory only as it fills.
pub struct BoundedLru<K, V, const ENTRIES_MAX: usize>(LruCache<K, V>);

impl<K: Hash + Eq, V, const ENTRIES_MAX: usize> Default for BoundedLru<K, V, ENTRIES_MAX> {
    fn default() -> Self {
        Self(LruCache::sparse(const { NonZeroUsize::new(ENTRIES_MAX).expect("the limit is not zero") }))
    }
}

impl<K, V, const ENTRIES_MAX: usize> Deref for BoundedLru<K, V, ENTRIES_MAX> {
    type Target = LruCache<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<K, V, const ENTRIES_MAX: usize> DerefMut for BoundedLru<K, V, ENTRIES_MAX> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
