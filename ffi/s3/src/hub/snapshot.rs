//! Finds the namespace directory that holds a given revision of a Hugging Face repository.
//!
//! Clients resolve a branch name once, and then ask for files by commit hash. Blocks are cached by path, so both kinds
//! of request must lead to the same directory. That is the branch's directory if the branch is at this commit, and
//! `NAME@COMMIT` otherwise.
//!
//! Invariant: an update can move the branch at any time. So each answer checks, as its last step, that the commit is
//! unchanged.

use super::refusal::{Refusal, Result};
use crate::error::Error;
use citius_client::{AsyncClient, AsyncFile, EntryKind};
use citius_hub::{
    BRANCH_ATTRIBUTE, BRANCH_DEFAULT, COMMIT_ATTRIBUTE, EntryType, Place, Repository, TreeEntry, URI_PREFIX, attribute,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};

const ENTRIES_MAX: usize = 100_000;
const LOOKUPS_IN_FLIGHT_MAX: usize = 32;

pub(super) struct Snapshot<'a> {
    client: &'a AsyncClient,
    directory: String,
    pub(super) commit: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    One,
    All,
}

/// The path of each Hugging Face mount, and the part of the Hub that it shows. The oldest comes first, so that a new
/// mount does not change where something is found.
pub(super) async fn hub_mounts(client: &AsyncClient) -> Result<Vec<(String, Place)>> {
    let mut mounts = client.mounts().await?;
    mounts.sort_by_key(|mount| mount.mount);
    let placed =
        mounts.into_iter().filter_map(|mount| Some((mount.path, Place::parse(mount.uri.strip_prefix(URI_PREFIX)?)?)));
    Ok(placed.collect())
}

impl<'a> Snapshot<'a> {
    /// Finds a revision in the Hugging Face mounts. If a mount is unavailable, the search fails instead of going on,
    /// because the next mount may serve another commit for the same branch.
    pub(super) async fn find(client: &'a AsyncClient, repository: &Repository) -> Result<Self> {
        let mut first_refusal = None;
        for (mount, top) in hub_mounts(client).await? {
            match Self::find_in(client, &mount, &top, repository).await {
                Ok(snapshot) => return Ok(snapshot),
                Err(Refusal::NotMounted(_)) => {}
                Err(outage @ (Refusal::Failed(_) | Refusal::RateLimited(..))) => return Err(outage),
                Err(refusal) => first_refusal = first_refusal.or(Some(refusal)),
            }
        }
        Err(first_refusal.unwrap_or_else(|| Refusal::NotMounted(repository.to_string())))
    }

    async fn find_in(client: &'a AsyncClient, mount: &str, top: &Place, repository: &Repository) -> Result<Self> {
        let directory_of = |revision: &str| top.path_of(&repository.at(revision)).map(|path| format!("{mount}/{path}"));
        let branch = if let Place::Within(mounted, _) = top { &mounted.revision } else { BRANCH_DEFAULT };
        let usual = directory_of(branch).ok_or_else(|| Refusal::NotMounted(repository.to_string()))?;
        if let Some(named) = directory_of(&repository.revision) {
            let attributes = client.extended_attributes(&named).await?;
            if let Some(commit) = attribute(&attributes, COMMIT_ATTRIBUTE) {
                let of_branch = attribute(&attributes, BRANCH_ATTRIBUTE).and_then(|branch| directory_of(&branch));
                return Ok(Self { client, directory: of_branch.unwrap_or(named), commit });
            }
            if named == usual {
                return Err(Refusal::NoRepository(repository.clone()));
            }
        }
        match attribute(&client.extended_attributes(&usual).await?, COMMIT_ATTRIBUTE) {
            Some(commit) if commit == repository.revision => Ok(Self { client, directory: usual, commit }),
            Some(_) => Err(Refusal::NoRevision(repository.clone())),
            None => Err(Refusal::NoRepository(repository.clone())),
        }
    }

    /// The path, the kind and the length of each entry below a directory.
    pub(super) async fn walk(&self, top: &str, depth: Depth) -> Result<Vec<(String, EntryType, u64)>> {
        let mut entries = Vec::new();
        let mut unlisted = vec![top.to_owned()];
        while let Some(directory) = unlisted.pop() {
            let mut listing = self.client.list(&self.path_of(&directory)).map_err(|error| self.refusal(error))?;
            while let Some(info) = listing.next().await {
                let info = info.map_err(|error| self.refusal(error))?;
                let path = format!("{directory}/{}", info.path).trim_start_matches('/').to_owned();
                let kind = type_of(info.kind);
                unlisted.extend((kind == EntryType::Directory && depth == Depth::All).then(|| path.clone()));
                entries.push((path, kind, info.length));
                if entries.len() > ENTRIES_MAX {
                    return Err(Refusal::TooManyEntries);
                }
            }
        }
        self.attributes_of("").await.map(|_| entries)
    }

    pub(super) async fn tree(&self, top: &str, depth: Depth) -> Result<Vec<TreeEntry>> {
        let entries = stream::iter(self.walk(top, depth).await?).map(|(path, kind, size)| self.entry(kind, path, size));
        entries.buffered(LOOKUPS_IN_FLIGHT_MAX).try_collect().await
    }

    /// The entries of those paths that exist.
    pub(super) async fn existing(&self, paths: Vec<String>) -> Result<Vec<TreeEntry>> {
        let entries = stream::iter(paths).map(|path| async move {
            match self.client.stat(&self.path_of(&path)).await.map_err(|error| self.refusal(error)) {
                Ok(info) => self.entry(type_of(info.kind), path, info.length).await.map(Some),
                Err(Refusal::NoEntry(_)) => Ok(None),
                Err(refusal) => Err(refusal),
            }
        });
        let entries: Vec<_> = entries.buffered(LOOKUPS_IN_FLIGHT_MAX).try_collect().await?;
        self.attributes_of("").await.map(|_| entries.into_iter().flatten().collect())
    }

    pub(super) async fn open(&self, path: &str) -> Result<(AsyncFile, TreeEntry)> {
        match self.client.open(&self.path_of(path)).await {
            Ok(file) => {
                self.entry(EntryType::File, path.to_owned(), file.info().length).await.map(|entry| (file, entry))
            }
            Err(error) => self.attributes_of("").await.and(Err(self.refusal(error))),
        }
    }

    pub(super) fn path_of(&self, path: &str) -> String {
        format!("{}/{path}", self.directory)
    }

    async fn entry(&self, kind: EntryType, path: String, size: u64) -> Result<TreeEntry> {
        let attributes = self.attributes_of(&path).await?;
        Ok(TreeEntry::with_attributes(kind, path, size, &attributes))
    }

    pub(super) async fn attributes_of(&self, path: &str) -> Result<Vec<(String, Vec<u8>)>> {
        let attributes = self.client.extended_attributes(&self.path_of(path)).await?;
        if attribute(&attributes, COMMIT_ATTRIBUTE).as_ref() != Some(&self.commit) {
            return Err(Refusal::Failed(format!("{} has just been updated: try again", self.directory)));
        }
        Ok(attributes)
    }

    fn refusal(&self, error: citius_client::Error) -> Refusal {
        let error = Error::from(error);
        if error.is_absent() { Refusal::NoEntry(self.commit.clone()) } else { error.into() }
    }
}

fn type_of(kind: EntryKind) -> EntryType {
    if kind == EntryKind::Directory { EntryType::Directory } else { EntryType::File }
}
