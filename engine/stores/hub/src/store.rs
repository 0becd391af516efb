//! Implements the `UnderStore` trait for a subtree of the Hugging Face Hub.
//!
//! The Hub is too large to list. Any valid owner name (a user or an organization) can be opened as a directory, but
//! listings show only the owners and revisions that have been accessed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use citius_hub::{
    BRANCH_ATTRIBUTE, BRANCH_DEFAULT, COMMIT_ATTRIBUTE, EntryType, Kind, LIBRARY_ATTRIBUTE, NO_OWNER, Place,
    REFS_ATTRIBUTE, Repository, SUSPECT_ATTRIBUTE, TASK_ATTRIBUTE, TRUSTED_ATTRIBUTE, is_object_id,
};
use citius_understore::{
    Capabilities, Catalog, Condition, ConditionalWrite, Depth, Entry, Error, FileId, OrphanedWrite, PAGE_ENTRIES_MAX,
    PATH_BYTES_MAX, Page, Pages, ReadSink, Result, Settled, Staged, StagedRecord, Stat, StorePath, SweepReport,
    Traffic, UnderStore, VersionToken,
};
use futures::{StreamExt, TryFutureExt, stream};

use crate::api::Api;
use crate::content::{Content, token_of};
use crate::revisions::{Listed, Revision, Revisions};

#[derive(Clone)]
pub(crate) struct HubStore {
    uri: String,
    /// The mounted path below `hf://`.
    top: StorePath,
    api: Arc<Api>,
    revisions: Arc<Revisions>,
    content: Arc<Content>,
}

impl HubStore {
    pub(crate) fn new(uri: String, top: StorePath, api: Api) -> Self {
        let api = Arc::new(api);
        let revisions = Arc::new(Revisions::new(Arc::clone(&api)));
        Self { uri, top, revisions, content: Arc::new(Content::new(Arc::clone(&api))), api }
    }

    fn place_of(&self, path: &StorePath) -> Result<Place> {
        Place::parse(&format!("{}/{path}", self.top)).ok_or_else(|| Error::NotFound { path: path.to_string() })
    }

    /// Resolves a repository's revision and looks up a path in it. The entry is `None` for the repository's root.
    async fn find(&self, repository: &Repository, path: &str) -> Result<(Revision, Option<Listed>)> {
        let revision = self.revisions.resolve(repository).await?;
        let listed =
            if path.is_empty() { None } else { Some(self.revisions.entry(repository, &revision, path).await?) };
        Ok((revision, listed))
    }

    async fn entries(self, directory: StorePath) -> Result<BTreeMap<String, Stat>> {
        let place = self.place_of(&directory)?;
        if let Place::Within(repository, path) = &place {
            let (revision, listed) = self.find(repository, path).await?;
            if self.stat_of(&revision, listed.as_ref())?.is_file() {
                return Err(Error::NotADirectory { path: directory.to_string() });
            }
            let entries = self.revisions.entries(repository, &revision, path).await?;
            return entries
                .iter()
                .map(|listed| Ok((listed.name().to_owned(), self.stat_of(&revision, Some(listed))?)))
                .collect();
        }
        let used = self.revisions.known("").filter_map(|repository| place.path_of(&repository));
        let mut names = Vec::from_iter(used.filter_map(|path| path.split('/').next().map(str::to_owned)));
        if let Place::Owner(kind, owner) = &place
            && owner != NO_OWNER
        {
            names.extend(self.api.names_unless_away(*kind, owner.clone()).await);
        }
        Ok(names.into_iter().map(|name| (name, Stat::dir(0))).collect())
    }

    fn stat_of(&self, revision: &Revision, listed: Option<&Listed>) -> Result<Stat> {
        let Some(file) = listed.filter(|listed| listed.entry.kind == EntryType::File) else {
            return Ok(Stat::dir(revision.modified_ms));
        };
        Ok(Stat::file(file.entry.size, token_of(file, self.revisions.is_suspect(file)?)?, revision.modified_ms))
    }

    fn refuse_change<T>(&self) -> Result<T> {
        Err(Error::NotSupported { store: self.uri.clone(), operation: "be changed" })
    }
}

/// The extended attributes that have a value.
fn present(attributes: impl IntoIterator<Item = (&'static str, Option<String>)>) -> Vec<(String, Vec<u8>)> {
    attributes.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?.into_bytes()))).collect()
}

impl std::fmt::Debug for HubStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.uri)
    }
}

#[async_trait]
impl UnderStore for HubStore {
    fn uri(&self) -> &str {
        &self.uri
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities {
            writes: false,
            lists: true,
            create_only: ConditionalWrite::Unsupported,
            replace: ConditionalWrite::Unsupported,
            large_writes: ConditionalWrite::Unsupported,
            native_rename: false,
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
        &self.api.client.traffic
    }

    async fn check(&self) -> Result<()> {
        let place = self.place_of(&StorePath::root())?;
        self.api.client.checked(self.api.check(&place)).await?;
        if matches!(&place, Place::Within(_, path) if !path.is_empty())
            && self.stat(&StorePath::root()).await?.is_file()
        {
            return Err(Error::NotAFolder { path: self.uri.clone() });
        }
        Ok(())
    }

    async fn stat(&self, path: &StorePath) -> Result<Stat> {
        let Place::Within(repository, path) = self.place_of(path)? else { return Ok(Stat::dir(0)) };
        let (revision, listed) = self.find(&repository, &path).await?;
        self.stat_of(&revision, listed.as_ref())
    }

    fn list(&self, dir: &StorePath, after: &str) -> Pages {
        let after = after.to_owned();
        let pages = self.clone().entries(dir.clone()).map_ok(|entries| {
            let later =
                entries.into_iter().filter(move |(name, _)| *name > after).map(|(name, stat)| Entry { name, stat });
            stream::iter(later).chunks(PAGE_ENTRIES_MAX).map(|entries| Ok(Page { entries, refused: Vec::new() }))
        });
        pages.try_flatten_stream().boxed()
    }

    async fn read(
        &self,
        path: &StorePath,
        token: &VersionToken,
        range: Range<u64>,
        sink: &mut dyn ReadSink,
    ) -> Result<()> {
        match self.place_of(path)? {
            Place::Within(repository, path) => self.content.read(&repository, &path, token, range, sink).await,
            _ => Err(Error::IsADirectory { path: path.to_string() }),
        }
    }

    async fn extended_attributes(&self, path: &StorePath) -> Result<Vec<(String, Vec<u8>)>> {
        let (repository, path) = match self.place_of(path)? {
            Place::Within(repository, path) => (repository, path),
            Place::Owner(Kind::Kernel, owner) => {
                let answer = self.revisions.is_trusted(&owner).await?;
                return Ok(present([(TRUSTED_ATTRIBUTE, answer.map(|is_trusted| is_trusted.to_string()))]));
            }
            Place::Owner(..) | Place::Owners(_) => return Ok(Vec::new()),
        };
        if path.is_empty()
            && let Some(branch) = self.revisions.branch_at(&repository)
        {
            return Ok(vec![
                (BRANCH_ATTRIBUTE.to_owned(), branch.into()),
                (COMMIT_ATTRIBUTE.to_owned(), repository.revision.into()),
            ]);
        }
        let (revision, listed) = self.find(&repository, &path).await?;
        let mut attributes = if let Some(listed) = listed {
            let suspect = self.revisions.is_suspect(&listed)?.then(|| true.to_string());
            listed.entry.attributes().chain(present([(SUSPECT_ATTRIBUTE, suspect)])).collect()
        } else {
            let refs = (repository.revision == BRANCH_DEFAULT).then(|| self.revisions.refs(&repository, &revision));
            present([(REFS_ATTRIBUTE, refs), (TASK_ATTRIBUTE, revision.task), (LIBRARY_ATTRIBUTE, revision.library)])
        };
        attributes.push((COMMIT_ATTRIBUTE.to_owned(), revision.commit.into_bytes()));
        Ok(attributes)
    }

    fn use_catalog(&self, catalog: Arc<dyn Catalog>) {
        self.revisions.use_catalog(catalog);
    }

    async fn update_revisions(&self, path: &StorePath) -> Result<Vec<StorePath>> {
        let repositories = match self.place_of(path)? {
            Place::Within(repository, _) => vec![repository],
            place => self.revisions.known("").filter(|known| place.path_of(known).is_some()).collect(),
        };
        let top = self.place_of(&StorePath::root())?;
        let mut moved = Vec::new();
        let mut first_error = None;
        for repository in repositories.into_iter().filter(|repository| !is_object_id(&repository.revision)) {
            match self.revisions.update(&repository).await {
                Ok(true) => moved.push(StorePath::parse(&top.path_of(&repository).unwrap_or_default())?),
                Ok(false) => {}
                Err(error) if error.is_transient() => return Err(error),
                // Keep updating the other repositories if this one was deleted or made private.
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        first_error.map_or(Ok(moved), Err)
    }

    fn is_personal(&self) -> bool {
        self.api.has_token
    }

    async fn mkdir(&self, _path: &StorePath) -> Result<()> {
        self.refuse_change()
    }

    async fn delete_file(&self, _path: &StorePath) -> Result<()> {
        self.refuse_change()
    }

    async fn delete_dir(&self, _path: &StorePath, _depth: Depth) -> Result<()> {
        self.refuse_change()
    }

    async fn rename(&self, _from: &StorePath, _to: &StorePath, _condition: &Condition) -> Result<Stat> {
        self.refuse_change()
    }

    async fn stage(&self, _path: &StorePath, _file_id: FileId, _len_hint: Option<u64>) -> Result<Box<dyn Staged>> {
        self.refuse_change()
    }

    async fn publish(&self, _record: &StagedRecord, _condition: &Condition) -> Result<VersionToken> {
        self.refuse_change()
    }

    async fn settle(&self, _record: &StagedRecord) -> Result<Settled> {
        self.refuse_change()
    }

    async fn sweep(&self, _dead: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync)) -> Result<SweepReport> {
        Ok(SweepReport::default())
    }
}
