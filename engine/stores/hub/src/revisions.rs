//! Pins each branch to the commit that it had when it was first used, and caches that commit's directory listings.
//!
//! They are stored as JSON in the *catalog*, a key-value map that the masters replicate. With `·` for NUL:
//!
//! - `revision·OWNER/NAME@BRANCH·` holds the branch's pinned commit, a [`Revision`].
//! - `refs·OWNER/NAME·` holds the branches and tags that the repository had when `main` was pinned, as [`Refs`].
//! - `trusted·OWNER·` holds the Hub's last answer to whether it trusts a publisher of kernels.
//! - `suspect·VERSION·` exists if the Hub has once sent this version of a file with a wrong hash.
//! - `tree·OWNER/NAME@COMMIT·DIRECTORY·NAME` holds one directory entry, a [`Listed`].
//! - `tree·OWNER/NAME@COMMIT·DIRECTORY·` holds the directory's entry count, once all of its entries are stored.
//!
//! A commit never changes, so nothing expires. If the catalog is full, the listings of the largest commit are evicted,
//! so that walking a huge data set does not push out models that are being served. Pins are never evicted.
//!
//! Expected cost: the first use of a revision costs two requests, three for `main`, and one Raft log entry. Listing
//! costs one request and one log entry per 1,000 directory entries.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use citius_hub::{BRANCH_DEFAULT, BRANCHES_PREFIX, EntryType, Place, Repository, TreeEntry, is_object_id};
use citius_store_http::rfc3339_ms;
use citius_understore::{Catalog, Error, Result, check_component};
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::api::{Api, Refs};
use crate::content::token_of;
use crate::memory_catalog::MemoryCatalog;

const REVISIONS: &str = "revision\0";
const REFS: &str = "refs\0";
const TRUSTED: &str = "trusted\0";
const TREES: &str = "tree\0";
const CHANGE_RECORDS_MAX: usize = 1000;
const TURNS: usize = 32;

pub(crate) struct Revisions {
    api: Arc<Api>,
    catalog: RwLock<Arc<dyn Catalog>>,
    /// Locks, chosen by the hash of a catalog key. One is held while the Hub is asked, so that concurrent lookups cause
    /// only one request.
    turns: [tokio::sync::Mutex<()>; TURNS],
    hasher: RandomState,
}

/// The commit to which a branch or a tag is pinned.
#[derive(Serialize, Deserialize)]
pub(crate) struct Revision {
    pub(crate) commit: String,
    pub(crate) modified_ms: i64,
    /// The commit to which the branch or tag was pinned before this one.
    previous: Option<String>,
    /// The task of a model, and the library that loads it.
    pub(crate) task: Option<String>,
    pub(crate) library: Option<String>,
}

/// An entry of a directory.
#[derive(Serialize, Deserialize)]
pub(crate) struct Listed {
    pub(crate) entry: TreeEntry,
    /// The commit from which the file is read. If the branch moves to a commit in which the file is unchanged, this
    /// stays the old commit, so that the cached data remains valid.
    pub(crate) commit: String,
}

impl Listed {
    pub(crate) fn name(&self) -> &str {
        split(&self.entry.path).1
    }
}

impl Revisions {
    pub(crate) fn new(api: Arc<Api>) -> Self {
        let catalog: Arc<dyn Catalog> = Arc::new(MemoryCatalog::default());
        Self { api, catalog: RwLock::new(catalog), turns: Default::default(), hasher: RandomState::new() }
    }

    pub(crate) fn use_catalog(&self, catalog: Arc<dyn Catalog>) {
        *self.catalog.write() = catalog;
    }

    /// Returns the repository revisions that have been accessed so far and whose directory paths begin with `prefix`.
    pub(crate) fn known(&self, prefix: &str) -> impl Iterator<Item = Repository> + use<> {
        self.catalog().keys(&format!("{REVISIONS}{prefix}")).into_iter().filter_map(|key| {
            match Place::parse(key.split('\0').nth(1)?)? {
                Place::Within(repository, _) => Some(repository),
                _ => None,
            }
        })
    }

    /// Finds a branch or tag that is pinned to the commit named in `repository`. Prefers `main` if there are several.
    pub(crate) fn branch_at(&self, repository: &Repository) -> Option<String> {
        let branches = self.known(&repository.at(BRANCH_DEFAULT).to_string());
        let mut branches = branches.filter(|branch| branch.name == repository.name && !is_object_id(&branch.revision));
        let commit_of =
            |branch: &Repository| self.record::<Revision>(&revision_key(branch)).map(|revision| revision.commit);
        Some(branches.find(|branch| commit_of(branch).as_ref() == Some(&repository.revision))?.revision)
    }

    /// Returns the commit to which a revision is pinned. The first use of a revision pins it to its current commit.
    pub(crate) async fn resolve(&self, repository: &Repository) -> Result<Revision> {
        let key = revision_key(repository);
        if let Some(revision) = self.record(&key) {
            return Ok(revision);
        }
        let _turn = self.turn(&key).lock().await;
        if self.catalog().get(&key).is_none() {
            let revision = self.newest(repository).await.map_err(|error| match error {
                Error::MissingBucket { .. } => Error::NotFound { path: repository.to_string() },
                other => other,
            })?;
            self.change(&[], &self.records_of(repository, &revision).await?).await?;
        }
        self.record(&key)
            .ok_or_else(|| Error::store(&repository.to_string(), "its record in the catalog is unreadable"))
    }

    /// Moves a branch to its newest commit. Returns whether the commit has changed.
    pub(crate) async fn update(&self, repository: &Repository) -> Result<bool> {
        let Revision { commit: current, previous, .. } = self.resolve(repository).await?;
        let newest = self.newest(repository).await?;
        let has_moved = newest.commit != current;
        let newest = Revision { previous: if has_moved { Some(current.clone()) } else { previous }, ..newest };
        // List the new commit before switching to it. If the Hub fails now, the old commit stays in use, and cached
        // files remain readable without the Hub.
        let was_listed =
            |directory: &String| self.catalog().get(&tree_key(repository, &current, directory, "")).is_some();
        let mut unlisted = Vec::from_iter(has_moved.then(String::new));
        while let Some(directory) = unlisted.pop() {
            let entries = self.entries(repository, &newest, &directory).await?.into_iter().map(|listed| listed.entry);
            unlisted.extend(
                entries.filter(|entry| entry.kind == EntryType::Directory).map(|entry| entry.path).filter(was_listed),
            );
        }
        self.replace(self.records_of(repository, &newest).await?).await.map(|()| has_moved)
    }

    /// Lists branches and tags in the format of `REFS_ATTRIBUTE`, given the revision of the default branch. A branch
    /// that is pinned has its pinned commit, so that a client gets the same files with and without this list.
    pub(crate) fn refs(&self, repository: &Repository, main: &Revision) -> String {
        let refs = self.record::<Refs>(&refs_key(repository)).unwrap_or_default().all();
        let others = refs.filter(|(_, found)| found.name != BRANCH_DEFAULT).filter_map(|(prefix, found)| {
            let named = Repository::new(repository.kind, &repository.owner, &repository.name, &found.name)?;
            let commit = self.record::<Revision>(&revision_key(&named)).map_or(found.target_commit, |pin| pin.commit);
            Some(format!("{commit} {prefix}{}\n", found.name))
        });
        format!("{} {BRANCHES_PREFIX}{BRANCH_DEFAULT}\n{}", main.commit, String::from_iter(others))
    }

    /// Whether the Hub trusts a publisher of kernels. Trust can be withdrawn, so it is not pinned: the last answer is
    /// used only while the Hub is away.
    pub(crate) async fn is_trusted(&self, owner: &str) -> Result<Option<bool>> {
        let key = format!("{TRUSTED}{owner}\0");
        let kept = self.record(&key);
        let answer = self.api.trust_unless_away(owner.to_owned()).await;
        // Any name can be asked for, so only a publisher that has been trusted gets a record.
        if let Some(is_trusted) = answer.filter(|is_trusted| *is_trusted || kept.is_some()) {
            self.replace(vec![encode(key, &is_trusted)]).await?;
        }
        Ok(answer.or(kept))
    }

    /// Whether the Hub has once sent a file with other content than its hash says.
    pub(crate) fn is_suspect(&self, file: &Listed) -> Result<bool> {
        Ok(self.catalog().get(&token_of(file, false)?.suspect_key()).is_some())
    }

    /// Looks up a path other than the repository's root. The lookup uses the parent's cached listing, so a missing name
    /// costs no extra request.
    pub(crate) async fn entry(&self, repository: &Repository, revision: &Revision, path: &str) -> Result<Listed> {
        let mut found: Option<Listed> = None;
        for end in path.match_indices('/').map(|(slash, _)| slash).chain([path.len()]) {
            let (directory, name) = split(&path[..end]);
            if found.is_some_and(|parent| parent.entry.kind != EntryType::Directory) {
                return Err(Error::NotADirectory { path: directory.to_owned() });
            }
            found = self.record(&tree_key(repository, &revision.commit, directory, name));
            if found.is_none() {
                found = self
                    .entries(repository, revision, directory)
                    .await?
                    .into_iter()
                    .find(|listed| listed.name() == name);
            }
            if found.is_none() {
                break;
            }
        }
        found.ok_or_else(|| Error::NotFound { path: path.to_owned() })
    }

    /// Lists a directory that is known to exist. On a cache miss, fetches the listing from the Hub and caches it.
    pub(crate) async fn entries(
        &self,
        repository: &Repository,
        revision: &Revision,
        directory: &str,
    ) -> Result<Vec<Listed>> {
        let key = tree_key(repository, &revision.commit, directory, "");
        if let Some(entries) = self.kept_entries(&key) {
            return Ok(entries);
        }
        let _turn = self.turn(&key).lock().await;
        if let Some(entries) = self.kept_entries(&key) {
            return Ok(entries);
        }
        let entries = self.fetch_entries(repository, revision, directory).await?;
        let records = entries.iter().map(|listed| encode(format!("{key}{}", listed.name()), listed));
        let records = Vec::from_iter(records.chain([encode(key.clone(), &entries.len())]));
        for records in records.chunks(CHANGE_RECORDS_MAX) {
            self.change(&[], records).await?;
        }
        Ok(entries)
    }

    /// Returns a directory's cached entries, or `None` if any is missing. A full cache may have evicted some entries
    /// while the rest were being added.
    fn kept_entries(&self, directory_key: &str) -> Option<Vec<Listed>> {
        let count: usize = self.record(directory_key)?;
        let keys = self.catalog().keys(directory_key);
        let entries: Vec<Listed> = keys.iter().skip(1).filter_map(|key| self.record(key)).collect();
        (entries.len() == count).then_some(entries)
    }

    async fn fetch_entries(
        &self,
        repository: &Repository,
        revision: &Revision,
        directory: &str,
    ) -> Result<Vec<Listed>> {
        let mut entries = Vec::new();
        // A file that is unchanged since an earlier commit is still read from that commit, so that its cached data
        // stays valid. But the repository's owner may have removed the commit by squashing the history. This map
        // records whether each earlier commit still exists, so that the Hub is asked only once about each.
        let mut earlier_commits = BTreeMap::new();
        for entry in self.api.entries_of(&repository.at(&revision.commit), directory).await? {
            let (parent, name) = split(&entry.path);
            if parent != directory || check_component(name).is_err() || entry.kind == EntryType::Unknown {
                continue;
            }
            let previous_key = revision.previous.as_ref().map(|commit| tree_key(repository, commit, directory, name));
            let previous = previous_key.and_then(|key| self.record::<Listed>(&key));
            let earlier = previous.filter(|previous| previous.entry.hash() == entry.hash()).map(|same| same.commit);
            if let Some(commit) = earlier.as_ref().filter(|commit| !earlier_commits.contains_key(*commit)) {
                earlier_commits.insert(commit.clone(), self.api.commit_of(&repository.at(commit)).await.is_ok());
            }
            let commit = earlier.filter(|commit| earlier_commits[commit]).unwrap_or_else(|| revision.commit.clone());
            entries.push(Listed { entry, commit });
        }
        Ok(entries)
    }

    async fn newest(&self, repository: &Repository) -> Result<Revision> {
        let commit = self.api.readable_commit_of(repository).await?;
        Ok(Revision {
            commit: commit.sha,
            modified_ms: commit.last_modified.as_deref().map_or(0, rfc3339_ms),
            previous: None,
            task: commit.pipeline_tag,
            library: commit.library_name,
        })
    }

    /// The records that pin a revision. Those of the default branch include the other branches and the tags.
    async fn records_of(&self, repository: &Repository, revision: &Revision) -> Result<Vec<(String, Vec<u8>)>> {
        let mut records = vec![encode(revision_key(repository), revision)];
        if repository.revision == BRANCH_DEFAULT {
            records.extend(self.api.refs_of(repository).await?.map(|refs| encode(refs_key(repository), &refs)));
        }
        Ok(records)
    }

    /// Stores those records that differ from the catalog's.
    async fn replace(&self, mut records: Vec<(String, Vec<u8>)>) -> Result<()> {
        records.retain(|(key, record)| self.catalog().get(key).as_deref() != Some(record));
        let keys = Vec::from_iter(records.iter().map(|(key, _)| key.clone()));
        if keys.is_empty() { Ok(()) } else { self.change(&keys, &records).await }
    }

    /// Removes and adds entries in the catalog, the cache of Hub metadata. While the catalog is full, the listings of
    /// the largest commit are evicted to make room.
    async fn change(&self, removed: &[String], added: &[(String, Vec<u8>)]) -> Result<()> {
        let catalog = self.catalog();
        loop {
            match catalog.change(removed.to_vec(), added.to_vec()).await {
                Err(Error::NoSpace { .. }) if let Some(tree) = largest_tree(&catalog.keys(TREES)) => {
                    catalog.change(vec![tree], Vec::new()).await?;
                }
                changed => return changed,
            }
        }
    }

    fn record<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_slice(&self.catalog().get(key)?).ok()
    }

    fn catalog(&self) -> Arc<dyn Catalog> {
        Arc::clone(&self.catalog.read())
    }

    fn turn(&self, key: &str) -> &tokio::sync::Mutex<()> {
        &self.turns[self.hasher.hash_one(key) as usize % TURNS]
    }
}

fn revision_key(repository: &Repository) -> String {
    format!("{REVISIONS}{repository}\0")
}

fn refs_key(repository: &Repository) -> String {
    format!("{REFS}{repository}\0")
}

fn tree_key(repository: &Repository, commit: &str, directory: &str, name: &str) -> String {
    format!("{TREES}{}\0{directory}\0{name}", repository.at(commit))
}

/// The key prefix of the commit that has the most entries in `keys`, which must be sorted.
fn largest_tree(keys: &[String]) -> Option<String> {
    let trees = Vec::from_iter(keys.iter().filter_map(|key| key.split('\0').nth(1)));
    let largest = trees.chunk_by(|one, other| one == other).max_by_key(|keys| keys.len())?;
    Some(format!("{TREES}{}\0", largest[0]))
}

fn encode(key: String, record: &impl Serialize) -> (String, Vec<u8>) {
    (key, serde_json::to_vec(record).expect("records have only texts and numbers"))
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_hub::Kind;

    #[test]
    fn a_full_catalog_drops_all_of_its_largest_tree_and_nothing_else() {
        let [model, data] = ["a", "ab"].map(|name| Repository::new(Kind::Model, "acme", name, "main").unwrap());
        let keys = [(&model, "1", ""), (&data, "1", ""), (&data, "1", "train"), (&data, "12", "")];
        let keys = keys.map(|(repository, commit, directory)| tree_key(repository, commit, directory, "f"));
        let dropped = largest_tree(&keys).unwrap();
        assert_eq!(keys.map(|key| key.starts_with(&dropped)), [false, true, true, false]);
        assert_eq!(largest_tree(&[]), None);
    }
}
