//! The stand-in under-store of a scratch directory, which is a cache-only mount. It keeps just the directory tree, in
//! memory. File contents exist only on workers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use citius_understore::{
    Backend, Capabilities, Condition, ConditionalWrite, Depth, Entry, Error, FileId, MountSpec, OrphanedWrite,
    PAGE_ENTRIES_MAX, Page, Pages, ReadSink, Result, Settled, Staged, StagedRecord, Stat, StorePath, SweepReport,
    Traffic, TrafficSettings, UnderStore, VersionToken,
};
use citius_wire::{PATH_BYTES_MAX, SCRATCH_SIZE_OPTION, SCRATCH_URI};
use parking_lot::Mutex;

use crate::state::{join, split};

/// The under-store backend for the URI `scratch:`, which mounts a cache-only directory.
pub const SCRATCH: &[Backend] = &[Backend::new(&["scratch"], open)];

/// Limit for the directories of one mount. Above half of this number, empty ones are evicted.
const SCRATCH_DIRECTORIES_MAX: usize = if cfg!(test) { 16 } else { 1 << 22 };
/// How many leaf directories one round of eviction tries to remove at most.
const EVICTION_ROUND: usize = 20_000;
/// How many directories of one mount are saved in the log at most.
const SAVED_DIRECTORIES_MAX: usize = 1024;
/// If a directory other than the root has more subdirectories than this, they are not saved in the Raft log. They are
/// probably named by hashes, and programs recreate such directories on demand.
const SAVED_SIBLINGS_MAX: usize = if cfg!(test) { 2 } else { 200 };

#[derive(Debug)]
pub(crate) struct Directories {
    tree: Arc<Mutex<Tree>>,
    traffic: Traffic,
}

#[derive(Debug)]
struct Tree {
    /// The names of each directory's subdirectories, keyed by its path. The path of the root is empty.
    children: BTreeMap<String, BTreeSet<String>>,
    /// The path at which the last round of eviction has ended.
    cursor: String,
}

fn open(spec: &MountSpec) -> Result<Arc<dyn UnderStore>> {
    let uri = spec.redacted_uri();
    if spec.uri != SCRATCH_URI {
        return Err(Error::InvalidUri { uri, reason: format!("write just {SCRATCH_URI}") });
    }
    match spec.options.keys().find(|name| *name != SCRATCH_SIZE_OPTION).cloned() {
        Some(option) => Err(Error::UnknownOption { uri, option, advice: "it has only the option size".to_owned() }),
        None => Ok(Arc::new(Directories::new(&[]))),
    }
}

impl Tree {
    fn get(&self, path: &str) -> Result<&BTreeSet<String>> {
        self.children.get(path).ok_or_else(|| Error::NotFound { path: path.to_owned() })
    }

    fn check_new(&self, path: &str) -> Result<()> {
        if self.children.contains_key(path) {
            return Err(Error::AlreadyExists { path: path.to_owned() });
        }
        self.get(split(path).0).map(drop)
    }

    /// Adds a directory whose parent exists.
    fn insert(&mut self, path: &str) {
        let (parent, name) = split(path);
        self.children.entry(parent.to_owned()).or_default().insert(name.to_owned());
        self.children.entry(path.to_owned()).or_default();
    }

    /// Removes a directory and its descendants, and returns the paths of the descendants.
    fn remove(&mut self, top: &str) -> Vec<String> {
        let (parent, name) = split(top);
        self.children.get_mut(parent).map(|names| names.remove(name));
        self.children.remove(top);
        self.children.extract_if(format!("{top}/")..format!("{top}0"), |_, _| true).map(|(path, _)| path).collect()
    }
}

impl Directories {
    pub(crate) fn new(paths: &[String]) -> Self {
        let mut tree = Tree { children: BTreeMap::from([Default::default()]), cursor: String::new() };
        paths.iter().for_each(|path| tree.insert(path));
        Self { tree: Arc::new(Mutex::new(tree)), traffic: Traffic::new(TrafficSettings::default()) }
    }

    /// Returns the top levels of the tree in breadth-first order. These directories are saved in the Raft log, so that
    /// they survive a change of leader.
    pub(crate) fn upper(&self) -> Vec<String> {
        let tree = self.tree.lock();
        let mut upper: Vec<_> = tree.children[""].iter().take(SAVED_DIRECTORIES_MAX).cloned().collect();
        let mut next = 0;
        while let Some(parent) = upper.get(next).cloned() {
            let names = &tree.children[&parent];
            if names.len() <= SAVED_SIBLINGS_MAX.min(SAVED_DIRECTORIES_MAX - upper.len()) {
                upper.extend(names.iter().map(|name| join(&parent, name)));
            }
            next += 1;
        }
        upper
    }

    /// If there are too many directories, removes some that have no subdirectory and are not [saved](Self::upper).
    /// `release` can refuse each removal by returning false.
    pub(crate) fn evict(&self, mut release: impl FnMut(&str) -> bool) {
        if self.tree.lock().children.len() <= SCRATCH_DIRECTORIES_MAX / 2 {
            return;
        }
        let upper = BTreeSet::from_iter(self.upper());
        let mut tree = self.tree.lock();
        let later = tree.children.range::<str, _>((Excluded(tree.cursor.as_str()), Unbounded));
        let leaves = later.filter(|(path, names)| names.is_empty() && !upper.contains(*path));
        let leaves: Vec<_> = leaves.map(|(path, _)| path.clone()).take(EVICTION_ROUND).collect();
        tree.cursor = leaves.last().cloned().unwrap_or_default();
        for path in leaves.iter().filter(|path| release(path)) {
            tree.remove(path);
        }
    }
}

fn no_files<T>() -> Result<T> {
    Err(Error::NotSupported { store: SCRATCH_URI.to_owned(), operation: "persist files" })
}

#[async_trait]
impl UnderStore for Directories {
    fn uri(&self) -> &str {
        SCRATCH_URI
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities {
            writes: true,
            lists: true,
            create_only: ConditionalWrite::Atomic,
            replace: ConditionalWrite::Atomic,
            large_writes: ConditionalWrite::Atomic,
            native_rename: true,
            native_copy: false,
            real_directories: true,
            descriptors: false,
            file_bytes_max: None,
            control_characters: true,
            refused_characters: "",
            final_dots: true,
            path_bytes_max: PATH_BYTES_MAX,
            expires_uploads: true,
        }
    }

    fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    async fn check(&self) -> Result<()> {
        Ok(())
    }

    async fn stat(&self, path: &StorePath) -> Result<Stat> {
        self.tree.lock().get(path.as_str()).map(|_| Stat::dir(0))
    }

    fn list(&self, dir: &StorePath, after: &str) -> Pages {
        let tree = Arc::clone(&self.tree);
        let dir = dir.clone();
        let mut next = Some(after.to_owned());
        Box::pin(futures::stream::iter(std::iter::from_fn(move || {
            let after = next.take()?;
            Some(tree.lock().get(dir.as_str()).map(|names| {
                let later = names.range((Excluded(after), Unbounded)).take(PAGE_ENTRIES_MAX);
                let entries: Vec<_> = later.map(|name| Entry { name: name.clone(), stat: Stat::dir(0) }).collect();
                next = entries.get(PAGE_ENTRIES_MAX - 1).map(|last| last.name.clone());
                Page { entries, refused: Vec::new() }
            }))
        })))
    }

    async fn mkdir(&self, path: &StorePath) -> Result<()> {
        let mut tree = self.tree.lock();
        tree.check_new(path.as_str())?;
        if tree.children.len() >= SCRATCH_DIRECTORIES_MAX {
            return Err(Error::NoSpace { path: path.to_string() });
        }
        tree.insert(path.as_str());
        Ok(())
    }

    async fn delete_dir(&self, path: &StorePath, depth: Depth) -> Result<()> {
        let mut tree = self.tree.lock();
        if !tree.get(path.as_str())?.is_empty() && depth == Depth::Empty || path.is_root() {
            return Err(Error::NotEmpty { path: path.to_string() });
        }
        tree.remove(path.as_str());
        Ok(())
    }

    async fn rename(&self, from: &StorePath, to: &StorePath, _: &Condition) -> Result<Stat> {
        let [from, to] = [from, to].map(StorePath::as_str);
        let mut tree = self.tree.lock();
        tree.get(from)?;
        tree.check_new(to)?;
        tree.insert(to);
        for below in tree.remove(from) {
            tree.insert(&format!("{to}{}", &below[from.len()..]));
        }
        Ok(Stat::dir(0))
    }

    async fn read(&self, _: &StorePath, _: &VersionToken, _: Range<u64>, _: &mut dyn ReadSink) -> Result<()> {
        no_files()
    }

    async fn delete_file(&self, _: &StorePath) -> Result<()> {
        no_files()
    }

    async fn stage(&self, _: &StorePath, _: FileId, _: Option<u64>) -> Result<Box<dyn Staged>> {
        no_files()
    }

    async fn publish(&self, _: &StagedRecord, _: &Condition) -> Result<VersionToken> {
        no_files()
    }

    async fn settle(&self, _: &StagedRecord) -> Result<Settled> {
        no_files()
    }

    async fn sweep(&self, _: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync)) -> Result<SweepReport> {
        Ok(SweepReport::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_tree_gives_up_only_unused_directories_that_are_not_saved() {
        let store = Directories::new(&["app", "app/model", "hashes"].map(String::from));
        let mkdir = async |number: usize| store.mkdir(&StorePath::parse(&format!("hashes/{number}")).unwrap()).await;
        for number in 4..SCRATCH_DIRECTORIES_MAX {
            mkdir(number).await.unwrap();
        }
        assert_eq!(mkdir(0).await.unwrap_err().status(), citius_wire::Status::NoSpace);
        assert_eq!(store.upper(), ["app", "hashes", "app/model"]);
        store.evict(|path| path != "hashes/7");
        assert!(store.tree.lock().children.keys().eq(["", "app", "app/model", "hashes", "hashes/7"]));
        mkdir(0).await.unwrap();
    }
}
