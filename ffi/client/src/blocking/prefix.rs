//! Lists the names of a directory that begin with a prefix, without reading the others.

use super::Client;
use crate::error::Error;
use citius_wire::FileInfo;

/// The limit of the first request. The master sends entries up to the limit, whether or not they are read.
const FIRST_ENTRIES_MAX: u64 = 500;
/// Each further request may return this many times the entries of the one before it.
const GROWTH: u64 = 4;
/// A start is shorter than the longest name, also with a character of four bytes after it.
const START_BYTES_MAX: usize = 200;

impl Client {
    /// Passes the entries of `directory` whose names begin with `prefix` to `found`, in the order of their names. Returns
    /// the [`unnameable`](super::Listing::unnameable) names that it has met.
    ///
    /// # Errors
    /// As [`Self::list`].
    pub fn list_prefix(&self, directory: &str, prefix: &str, mut found: impl FnMut(&FileInfo)) -> Result<u64, Error> {
        let (mut after, mut unnameable) = (name_before(prefix), 0);
        // The client caches only listings without a limit.
        let mut limit = (!prefix.is_empty()).then_some(FIRST_ENTRIES_MAX);
        loop {
            let (mut listing, mut count) = (self.list_from(directory, &after, limit)?, 0);
            for entry in &mut listing {
                let entry = entry?;
                if entry.path.starts_with(prefix) {
                    found(&entry);
                } else if entry.path.as_str() > prefix {
                    break;
                }
                (after, count) = (entry.path, count + 1);
            }
            unnameable += listing.unnameable();
            if limit != Some(count) {
                return Ok(unnameable);
            }
            limit = Some(count.saturating_mul(GROWTH));
        }
    }
}

/// A name that sorts shortly before `prefix`. It is empty if `prefix` is.
fn name_before(prefix: &str) -> String {
    // A listing cannot start at a control character.
    let prefix = prefix.split(char::is_control).next().unwrap_or_default();
    let mut name = prefix[..prefix.floor_char_boundary(START_BYTES_MAX)].to_owned();
    let previous =
        name.pop().and_then(|last| (' '..last).rfind(|character| *character != '/' && !character.is_control()));
    if let Some(previous) = previous {
        name.extend([previous, char::MAX]);
    }
    name
}
