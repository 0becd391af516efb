//! Removes common prefixes that have no keys from a listing. Some servers list them in buckets with versioning, if only
//! delete markers are left under them ([`Protocol::lists_deleted_prefixes`]). A listing without a delimiter is right.
//!
//! Cost on those servers: one more listing for a page with subdirectories. If the directory has more than 1,000 keys at
//! and below it, also one for each subdirectory that this listing does not reach. Other stores pay nothing.
//!
//! [`Protocol::lists_deleted_prefixes`]: super::Protocol::lists_deleted_prefixes

use std::collections::HashSet;

use futures::{StreamExt, TryStreamExt, stream};

use super::{
    Inner,
    list::{KEYS_MAX, name_of},
    protocol::{Key, ListStart},
};
use citius_understore::Result;

/// Up to this many prefixes are checked one by one, which is cheaper for the server than a whole page of keys.
const FEW_PREFIXES_MAX: usize = 4;
const CHECKS_IN_FLIGHT_MAX: usize = 32;

impl Inner {
    /// Returns a page of the directory `dir_key` without the common prefixes that have no keys.
    pub(super) async fn without_deleted_prefixes(&self, dir_key: &str, mut keys: Vec<Key>) -> Result<Vec<Key>> {
        if !self.protocol.lists_deleted_prefixes() {
            return Ok(keys);
        }
        let prefixes = keys.iter().filter(|key| key.object.is_none());
        let mut doubtful: HashSet<String> = prefixes.filter_map(|key| key.name.clone().ok()).collect();
        let mut is_complete = false;
        if doubtful.len() > FEW_PREFIXES_MAX
            && let Some((below, next)) = unless_refused(self.keys(dir_key, false, KEYS_MAX, &ListStart::First).await)?
        {
            for prefix in below.iter().filter_map(|key| common_prefix(dir_key, name_of(key))) {
                doubtful.remove(prefix);
            }
            is_complete = next.is_none();
        }
        let deleted = if is_complete { doubtful } else { self.without_keys(doubtful).await? };
        keys.retain(|key| key.object.is_some() || !deleted.contains(name_of(key)));
        Ok(keys)
    }

    /// Those of `prefixes` that certainly have no keys.
    async fn without_keys(&self, prefixes: HashSet<String>) -> Result<HashSet<String>> {
        let check = |prefix: String| async move {
            let has_keys = unless_refused(self.has_keys(&prefix).await);
            has_keys.map(|has_keys| (has_keys == Some(false)).then_some(prefix))
        };
        let checks: Vec<_> = prefixes.into_iter().map(check).collect();
        let checked: Vec<_> = stream::iter(checks).buffer_unordered(CHECKS_IN_FLIGHT_MAX).try_collect().await?;
        Ok(checked.into_iter().flatten().collect())
    }
}

/// `None` if the store refuses a listing for good, as a policy may. The prefix then counts as a directory.
fn unless_refused<T>(listed: Result<T>) -> Result<Option<T>> {
    match listed {
        Err(error) if error.is_transient() => Err(error),
        listed => Ok(listed.ok()),
    }
}

/// The common prefix under which a listing of `dir_key` groups `key`.
fn common_prefix<'a>(dir_key: &str, key: &'a str) -> Option<&'a str> {
    let slash = key.strip_prefix(dir_key)?.find('/')?;
    Some(&key[..=dir_key.len() + slash])
}
