//! Converts a store's key order to name order, in bounded memory.
//!
//! An object store lists a directory by key, and the key of a subdirectory ends in a slash: `a-b` comes before `a/`,
//! although by name `a` comes before `a-b`. So a name can be returned only if no subdirectory that sorts before it can
//! still follow. The name of such a subdirectory would be a proper prefix of the name, followed there by a byte below
//! the slash. As long as it can still follow, it is also a prefix of the last key seen. Therefore:
//!
//! - Names are held in order until the cursor (the greatest key seen) is past every such `prefix/`.
//! - If more than [`HELD_MAX`] names are held (a million `part-00001` while `part/` may follow), the caller asks the
//!   store whether the few remaining prefixes are directories, once for each: [`NameOrder::unresolved_names`],
//!   [`NameOrder::resolve`].
//!
//! Stores that list in name order (SeaweedFS) pass through unchanged. A name that is both an object and a directory is
//! returned as the object and then as a hidden directory, or only as the directory if the object is empty. An empty
//! object is therefore held until its directory cannot follow any more. Keys are relative to the listed directory, and
//! the key of a directory ends in a slash. A name may be empty.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of held names, before prefixes must be resolved.
pub const HELD_MAX: usize = 1000;

/// Reorders the entries of one listing. `T` is the metadata of an object.
#[derive(Debug)]
pub struct NameOrder<T> {
    /// The greatest key seen; a directory's key with its slash.
    cursor: String,
    /// Names that cannot be returned yet. If a name is an object and a directory, this has the object.
    held: BTreeMap<String, Entry<T>>,
    /// Prefixes of the cursor for which the store has said whether they are directories.
    resolved: BTreeSet<String>,
    ready: VecDeque<(String, Entry<T>)>,
    /// The last name returned, so that each is returned once, and whether a directory of that name was returned.
    last: Option<(String, bool)>,
    /// The names of held objects for which a directory of the same name exists too.
    hiding: BTreeSet<String>,
}

/// An object or a subdirectory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry<T> {
    /// An object.
    Object(T),
    /// An empty object, which only marks a directory of the same name if there is one.
    Empty(T),
    /// A subdirectory.
    Dir,
    /// A subdirectory with the name of the object that was returned just before it.
    HiddenDir,
}

impl<T> Default for NameOrder<T> {
    fn default() -> Self {
        Self {
            cursor: String::new(),
            held: BTreeMap::new(),
            resolved: BTreeSet::new(),
            ready: VecDeque::new(),
            last: None,
            hiding: BTreeSet::new(),
        }
    }
}

impl<T> NameOrder<T> {
    /// Adds the next entry in the store's order.
    pub fn push(&mut self, name: String, entry: Entry<T>) {
        let is_dir = matches!(entry, Entry::Dir);
        let key = if is_dir { format!("{name}/") } else { name.clone() };
        if key > self.cursor {
            self.cursor = key;
        }
        if is_dir && self.resolved.contains(&name) {
            // This directory was already resolved by asking the store. If it existed then, it has been returned. If it
            // was created since, it is too late to return it in order.
            return self.release();
        }
        self.hold(name, entry);
        self.release();
    }

    /// Adds a directory marker whose key is `name` without a slash. The key `name/` may follow next, later, or never.
    pub fn push_marker(&mut self, name: String) {
        if is_past(&self.cursor, &name) {
            return;
        }
        if name > self.cursor {
            self.cursor.clone_from(&name);
        }
        self.resolve(name, true);
    }

    /// Ends the listing: no more entries follow.
    pub fn finish(&mut self) {
        for (name, entry) in std::mem::take(&mut self.held) {
            self.emit(name, entry);
        }
    }

    /// Names for which the caller must now ask the store whether they are directories, because too many others are
    /// held. Usually empty.
    pub fn unresolved_names(&self) -> Vec<String> {
        if self.held.len() <= HELD_MAX {
            return Vec::new();
        }
        let mut questions: Vec<String> = self
            .held
            .iter()
            .flat_map(|(name, entry)| self.possible_dirs_before(name, entry))
            .map(str::to_owned)
            .collect();
        questions.sort_unstable();
        questions.dedup();
        questions
    }

    /// Takes the store's answer whether `name` is a directory.
    pub fn resolve(&mut self, name: String, is_dir: bool) {
        self.resolved.insert(name.clone());
        if is_dir {
            self.hold(name, Entry::Dir);
        }
        self.release();
    }

    /// Removes the next entry in name order, if its place is certain.
    pub fn pop(&mut self) -> Option<(String, Entry<T>)> {
        self.ready.pop_front()
    }

    /// Number of entries that [`Self::pop`] can return.
    pub fn ready(&self) -> usize {
        self.ready.len()
    }

    fn hold(&mut self, name: String, entry: Entry<T>) {
        match (self.held.get(&name), &entry) {
            (Some(Entry::Object(_)), Entry::Dir) => {
                self.hiding.insert(name);
            }
            (Some(Entry::Dir), Entry::Object(_)) => {
                self.hiding.insert(name.clone());
                self.held.insert(name, entry);
            }
            (None | Some(Entry::Empty(_)), _) => {
                self.held.insert(name, entry);
            }
            (Some(_), _) => {}
        }
    }

    fn release(&mut self) {
        while let Some((name, entry)) = self.held.first_key_value()
            && self.possible_dirs_before(name, entry).next().is_none()
        {
            let (name, entry) = self.held.pop_first().expect("the first was just looked at");
            self.emit(name, entry);
        }
        let cursor = &self.cursor;
        self.resolved.retain(|prefix| cursor.starts_with(prefix.as_str()));
    }

    /// Returns the names of directories that the store may still list, and that would sort before this entry or replace
    /// it.
    fn possible_dirs_before<'a>(
        &'a self,
        name: &'a str,
        entry: &Entry<T>,
    ) -> impl Iterator<Item = &'a str> + use<'a, T> {
        // A byte below the slash is ASCII, so `at` is a character boundary.
        let shorter = name.bytes().enumerate().filter(|(_, byte)| *byte < b'/').map(|(at, _)| &name[..at]);
        let dirs = shorter.chain(matches!(entry, Entry::Empty(_)).then_some(name));
        dirs.filter(|dir| !is_past(&self.cursor, dir) && !self.resolved.contains(*dir))
    }

    fn emit(&mut self, name: String, entry: Entry<T>) {
        let is_dir = matches!(entry, Entry::Dir);
        match self.last.as_mut().filter(|(last, _)| *last == name) {
            Some((_, has_dir)) => {
                if is_dir && !std::mem::replace(has_dir, true) {
                    self.ready.push_back((name, Entry::HiddenDir));
                }
            }
            None => {
                self.last = Some((name.clone(), is_dir));
                let hidden = self.hiding.take(&name);
                self.ready.push_back((name, entry));
                if let Some(name) = hidden {
                    self.emit(name, Entry::Dir);
                }
            }
        }
    }
}

/// Whether the key `prefix/` is at or before the cursor.
fn is_past(cursor: &str, prefix: &str) -> bool {
    match cursor.strip_prefix(prefix) {
        Some(rest) => rest.as_bytes().first().is_some_and(|byte| *byte >= b'/'),
        None => cursor > prefix,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The objects of these tests are empty if their names end in a digit.
    fn is_empty(key: &str) -> bool {
        key.ends_with(|last: char| last.is_ascii_digit())
    }

    /// Naive reference: sorts everything by name at once, each object before the directory.
    fn naive(keys: &[String]) -> Vec<(String, bool)> {
        let names = keys.iter().filter_map(|key| match key.strip_suffix('/') {
            Some(name) => Some((name.to_owned(), true)),
            None if is_empty(key) && keys.contains(&format!("{key}/")) => None,
            None => Some((key.clone(), false)),
        });
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn is_dir(entry: &Entry<()>) -> bool {
        matches!(entry, Entry::Dir | Entry::HiddenDir)
    }

    fn run(keys: &[String], may_ask: bool) -> (Vec<(String, bool)>, usize) {
        let mut order = NameOrder::default();
        let mut out = Vec::new();
        let mut held_max = 0;
        for key in keys {
            match key.strip_suffix('/') {
                Some(name) => order.push(name.to_owned(), Entry::Dir),
                None if is_empty(key) => order.push(key.clone(), Entry::Empty(())),
                None => order.push(key.clone(), Entry::Object(())),
            }
            for name in order.unresolved_names() {
                assert!(may_ask, "a small listing needs no requests");
                let has_keys = keys.contains(&format!("{name}/"));
                order.resolve(name, has_keys);
            }
            held_max = held_max.max(order.held.len());
            while let Some((name, entry)) = order.pop() {
                out.push((name, is_dir(&entry)));
            }
        }
        order.finish();
        while let Some((name, entry)) = order.pop() {
            out.push((name, is_dir(&entry)));
        }
        (out, held_max)
    }

    proptest! {
        #[test]
        fn matches_naive_sort(keys in prop::collection::btree_set("[ a-c.0-]{0,5}/?", 0..60)) {
            let by_key: Vec<String> = keys.iter().cloned().collect();
            prop_assert_eq!(run(&by_key, false).0, naive(&by_key));
            // The order of stores that sort by name. They have real directories, and no marker of the same name.
            let mut by_name = by_key;
            by_name.retain(|key| !is_empty(key) || !keys.contains(&format!("{key}/")));
            by_name.sort_by(|a, b| a.trim_end_matches('/').cmp(b.trim_end_matches('/')).then(a.cmp(b)));
            prop_assert_eq!(run(&by_name, false).0, naive(&by_name));
        }
    }

    proptest! {
        /// Markers beside their directories. The store sends pages in key order; each page is sorted with the markers
        /// at the place of their directories. Some directories contain nothing but their marker.
        #[test]
        fn markers_count_as_directories(
            keys in prop::collection::btree_set("[a-c][ a-c.0-]{0,4}/?", 0..60),
            marked in prop::collection::btree_set("[a-c][ a-c.0-]{0,4}", 0..20),
            page_len in 1_usize..20,
            is_marker_first: bool,
        ) {
            let keys: BTreeSet<String> = keys.into_iter().filter(|key| !is_empty(key)).collect();
            let objects: Vec<String> = keys.iter().filter(|key| !key.ends_with('/')).cloned().collect();
            let marked: BTreeSet<String> = marked.into_iter().filter(|name| !objects.contains(name)).collect();
            let mut sent: Vec<(String, bool)> =
                keys.iter().map(|key| (key.clone(), false)).chain(marked.iter().map(|key| (key.clone(), true))).collect();
            sent.sort();
            let mut order = NameOrder::default();
            for page in sent.chunks(page_len) {
                let mut page: Vec<_> = page
                    .iter()
                    .map(|(key, is_marker)| (if *is_marker { format!("{key}/") } else { key.clone() }, *is_marker))
                    .collect();
                page.sort_by_key(|(key, is_marker)| (key.clone(), *is_marker != is_marker_first));
                for (key, is_marker) in page {
                    match (key.strip_suffix('/'), is_marker) {
                        (Some(name), true) => order.push_marker(name.to_owned()),
                        (Some(name), false) => order.push(name.to_owned(), Entry::Dir),
                        (None, _) => order.push(key, Entry::Object(())),
                    }
                }
            }
            order.finish();
            let out: Vec<_> = std::iter::from_fn(|| order.pop()).map(|(name, entry)| (name, is_dir(&entry))).collect();
            let all: BTreeSet<String> = keys.into_iter().chain(marked.into_iter().map(|name| name + "/")).collect();
            prop_assert_eq!(out, naive(&all.into_iter().collect::<Vec<_>>()));
        }
    }

    #[test]
    fn held_names_are_bounded() {
        for late_dir in [None, Some("part/"), Some("part-0/"), Some("part-00007/")] {
            let mut keys: Vec<String> = (0..5 * HELD_MAX).map(|i| format!("part-{i:05}")).collect();
            keys.extend(late_dir.map(str::to_owned));
            keys.sort();
            let (out, held_max) = run(&keys, true);
            assert_eq!(out, naive(&keys), "{late_dir:?}");
            assert!(held_max <= HELD_MAX + 1, "{held_max} held");
        }
    }

    #[test]
    fn object_hides_directory_of_the_same_name() {
        let mut order = NameOrder::default();
        for (name, entry) in [("a", Entry::Object(1)), ("a-b", Entry::Object(2)), ("a", Entry::Dir)] {
            order.push(name.to_owned(), entry);
        }
        order.finish();
        let names: Vec<_> = std::iter::from_fn(|| order.pop()).collect();
        let expected = [("a", Entry::Object(1)), ("a", Entry::HiddenDir), ("a-b", Entry::Object(2))];
        assert_eq!(names, expected.map(|(name, entry)| (name.to_owned(), entry)));
    }
}
