//! Reads the index of a directory.

use std::collections::BTreeSet;

use citius_understore::{ATTRIBUTES_TREE, Error as StoreError, Stat, VersionToken};
use citius_wire::{Failure, Status};
use futures::TryStreamExt;

use super::format::{self, UnknownFields};
use super::{IndexEntries, Indexes, Loaded};

impl Indexes {
    /// Reads the index of a directory. Returns its description, its entries, and whether an index may have vanished.
    /// The entry of the root has the rights that it inherits from above the mounted prefix.
    ///
    /// `listed` is the result of [`super::Known::listed`]. The caller [has the turn](Self::take_turn).
    ///
    /// # Errors
    /// `Corrupt` if the index stays unreadable until somebody repairs it; otherwise the failure of the store.
    pub async fn read(
        &self,
        directory: &str,
        listed: Option<Option<Stat>>,
    ) -> Result<(Loaded, IndexEntries, bool), Failure> {
        // `at_ms` says how fresh the result is. If the listing shows no attribute object, the store is not asked again.
        // Use 0 then, so that the result does not seem fresher than that listing.
        let at_ms = if listed == Some(None) { 0 } else { self.view.host.now_ms() + 1 };
        let (version, (mut stored, unknown)) = self.fetch(directory, listed).await?;
        let root = stored.get("").cloned();
        let mut loaded = Loaded { version, root, unknown: unknown.into(), at_ms, ..Loaded::default() };
        let mut has_vanished = loaded.version.is_none();
        if directory.is_empty() {
            let known = self.known();
            loaded.private_above = known.private_above();
            has_vanished &= known.loaded("").is_none_or(|last| last.version.is_some() || last.inherited().is_none());
            if let Some(above) = loaded.inherited() {
                stored.insert(String::new(), loaded.root.clone().unwrap_or_default().with_rights_of(above));
            }
        }
        Ok((loaded, stored, has_vanished))
    }

    /// Records that the index of a directory is unreadable, so that it is neither replaced nor tried again at once.
    pub fn set_unreadable(&self, directory: &str) -> Loaded {
        let loaded = Loaded { is_unreadable: true, at_ms: self.view.host.now_ms(), ..Loaded::default() };
        self.known().set_loaded(directory, loaded.clone(), loaded.at_ms);
        loaded
    }

    /// Returns the size and the entries of a directory's index, as the bucket has it now.
    ///
    /// # Errors
    /// If the store fails, or the index is damaged.
    pub async fn inspect(&self, directory: &str) -> Result<(u64, IndexEntries), Failure> {
        let object = self.store()?.read_attributes(&self.store_path(directory)?, None).await;
        let Some(object) = object.map_err(|error| self.failure("looking at", directory, &error))? else {
            return Ok(Default::default());
        };
        Ok((object.content.len() as u64, self.decode(directory, &object.content)?.0))
    }

    /// Finds the version of an index without reading it.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn version_of_index(&self, directory: &str) -> Result<Option<VersionToken>, Failure> {
        let found = self.store()?.find_attributes(&self.store_path(directory)?).await;
        found.map_err(|error| self.failure("looking at", directory, &error))
    }

    /// Returns the mode that another program has given to the marker of a directory.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn mode_of_marker(&self, directory: &str) -> Result<Option<u32>, Failure> {
        let mode = self.store()?.mode_of_marker(&self.store_path(directory)?).await;
        mode.map_err(|error| self.failure("looking at", directory, &error))
    }

    /// Returns those of these names that exist in a directory. Costs one listing, unless there are no names.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn existing_names(&self, directory: &str, mut names: BTreeSet<String>) -> Result<Vec<String>, Failure> {
        let mut existing = Vec::new();
        let mut pages = self.source.store()?.list(&self.store_path(directory)?, "");
        while !names.is_empty() {
            match pages.try_next().await {
                Ok(Some(page)) => existing.extend(page.entries.iter().filter_map(|entry| names.take(&entry.name))),
                Err(error) if !error.is_not_found() => return Err(self.failure("looking at", directory, &error)),
                Ok(None) | Err(_) => break,
            }
        }
        Ok(existing)
    }

    async fn fetch(
        &self,
        directory: &str,
        listed: Option<Option<Stat>>,
    ) -> Result<(Option<VersionToken>, (IndexEntries, UnknownFields)), Failure> {
        if listed == Some(None) {
            return Ok(Default::default());
        }
        let (store, at, listed) = (self.store()?, self.store_path(directory)?, listed.flatten());
        let mut object = store.read_attributes(&at, listed.as_ref()).await;
        if let Err(StoreError::PermissionDenied { .. }) = object {
            // A bucket that refuses all requests for a while says nothing about this object.
            store.find_attributes(&at).await.map_err(|error| self.failure("looking at", directory, &error))?;
            object = store.read_attributes(&at, listed.as_ref()).await;
        }
        match object {
            Ok(None) => Ok(Default::default()),
            Ok(Some(object)) => Ok((Some(object.token), self.decode(directory, &object.content)?)),
            Err(error) => Err(self.failure_of_read(directory, &error)),
        }
    }

    /// Gives an error that will not pass by itself the status `Corrupt`.
    pub(super) fn failure_of_read(&self, directory: &str, error: &StoreError) -> Failure {
        let failure = self.failure("looking at", directory, error);
        let is_lasting = matches!(
            error,
            StoreError::PermissionDenied { .. } | StoreError::Unreadable { .. } | StoreError::TooLarge { .. }
        );
        if is_lasting { Failure { status: Status::Corrupt, ..failure } } else { failure }
    }

    pub(super) fn decode(&self, directory: &str, content: &[u8]) -> Result<(IndexEntries, UnknownFields), Failure> {
        format::decode(content).map_err(|reason| {
            let path = format!("{}/{directory}", self.source.path.as_str().trim_end_matches('/'));
            Failure::new(Status::Corrupt, format!("the index of {path} below {ATTRIBUTES_TREE}/ is damaged: {reason}"))
        })
    }
}
