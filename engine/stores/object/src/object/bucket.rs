//! Implements [`Bucket`]: access to object metadata and to *attribute objects*. An attribute object is a hidden object
//! that stores the file attributes of one directory's entries. Together they form the *attribute tree*.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{try_join, try_join_all};

use super::{
    Inner, NewObject, Properties,
    list::KEYS_MAX,
    protocol::{DirectoryMarker, Head, Key, ListStart, Object},
    random_file_id, to_stat, token_of,
    tree::Parent,
    version_text,
};
use citius_understore::{
    ATTRIBUTES_BYTES_MAX, ATTRIBUTES_TREE, AttributeListing, AttributeObject, Bucket, Condition, ConditionalWrite,
    Depth, Error, Label, ObjectMetadata, Result, Stat, StorePath, TAGS, VersionToken,
};

/// The file name of an attribute object. It is reserved, so it cannot collide with a user's directory, and it has no
/// extension, so that no pattern for data files matches it.
const OBJECT_NAME: &str = ATTRIBUTES_TREE;
/// Citius 0.1.0 added this to the name. Such an object counts unless one with the new name is beside it, and the next
/// write replaces it. Its version token ends with this too.
const OLD_SUFFIX: &str = ".json";
/// How long the metadata from a HEAD response is reused. It must expire, because metadata can change without a new
/// version.
const METADATA_AGE_MAX: Duration = Duration::from_secs(2);
/// The maximum number of attempts to read a directory's attribute object while other writers keep replacing it.
const READ_ATTEMPTS_MAX: usize = 8;

/// Locates a mount's attribute tree: the hidden objects that store file attributes, one per directory.
struct Tree {
    /// The key prefix of the mount that has created the attribute tree. It is empty or ends with a slash.
    top: String,
    /// This mount's key prefix.
    mount: String,
}

/// The result of the search for a mount's attribute tree.
enum FoundTree {
    None,
    Selected,
    /// The nearest tree belongs to an outer prefix, and cannot be read. The mount makes one of its own.
    Refused(Error),
}

impl Tree {
    /// The key prefix of the attribute objects of a directory and its subdirectories. If the tree begins below that
    /// directory, it is the prefix of the whole tree.
    fn prefix_of(&self, directory: &StorePath) -> String {
        let slash = if directory.is_root() { "" } else { "/" };
        let in_bucket = format!("{}{directory}{slash}", self.mount);
        format!("{}{ATTRIBUTES_TREE}/{}", self.top, in_bucket.strip_prefix(&self.top).unwrap_or_default())
    }

    fn key_of(&self, directory: &StorePath) -> String {
        self.prefix_of(directory) + OBJECT_NAME
    }

    /// The inverse of [`Self::key_of`].
    fn directory_of(&self, key: &str) -> Option<StorePath> {
        let in_tree = key.strip_prefix(&self.top)?.strip_prefix(ATTRIBUTES_TREE)?.strip_prefix('/')?;
        let in_bucket = format!("{}{}", self.top, in_tree.strip_suffix(OBJECT_NAME)?);
        let directory = StorePath::parse(in_bucket.strip_prefix(&self.mount)?.trim_end_matches('/')).ok()?;
        (self.key_of(&directory) == key).then_some(directory)
    }
}

impl Inner {
    /// Returns the location of the attribute objects, as found by `find_tree`. The default is the mount's own prefix.
    fn tree(&self) -> Tree {
        let mount = self.prefix_key();
        Tree { top: mount[..self.tree_top_bytes.get().copied().unwrap_or(mount.len())].to_owned(), mount }
    }

    fn inner_tree(&self, directory: &StorePath) -> Tree {
        let mount = self.prefix_key();
        Tree { top: format!("{mount}{directory}/"), mount }
    }

    /// The key of a directory's attribute object, which is in the nearest tree.
    fn attribute_key(&self, directory: &StorePath) -> String {
        let inner = self.inner_mounts.lock();
        let nearest = inner.iter().rev().find(|(top, has_tree)| **has_tree && top.contains(directory));
        nearest.map_or_else(|| self.tree(), |(top, _)| self.inner_tree(top)).key_of(directory)
    }

    /// Adds the attribute objects that a tree has at and below `top` to `found`. Returns whether these were all.
    async fn list_tree(
        &self,
        tree: &Tree,
        top: &StorePath,
        pages_max: usize,
        found: &mut BTreeMap<String, (StorePath, Stat)>,
    ) -> Result<bool> {
        let mut from = ListStart::First;
        for _ in 0..pages_max {
            let (keys, next) = self.keys_if_allowed(&tree.prefix_of(top), KEYS_MAX, &from).await?;
            for (name, object) in keys.into_iter().filter_map(|key| key.name.ok().zip(key.object)) {
                let old = name.strip_suffix(OLD_SUFFIX);
                let (key, object) = if let Some(key) = old { (key, marked_as_old(object)) } else { (&*name, object) };
                if old.is_none() || !found.contains_key(key) {
                    found.extend(
                        tree.directory_of(key).zip(to_stat(key, &object).ok()).map(|index| (key.to_owned(), index)),
                    );
                }
            }
            let Some(token) = next else { return Ok(true) };
            from = ListStart::Token(token);
        }
        Ok(false)
    }

    /// Searches the mount's key prefix and its ancestors for a tree of attribute objects, and selects the nearest one.
    /// A mount of a whole bucket needs no search.
    async fn find_tree(&self) -> Result<FoundTree> {
        let prefix = self.prefix_key();
        if prefix.is_empty() || self.tree_top_bytes.get().is_some() {
            return Ok(FoundTree::Selected);
        }
        let tops: Vec<usize> = prefix.rmatch_indices('/').map(|(at, _)| at + 1).chain([0]).collect();
        let trees: Vec<String> = tops.iter().map(|bytes| format!("{}{ATTRIBUTES_TREE}/", &prefix[..*bytes])).collect();
        let listings: Vec<_> = trees.iter().map(|tree| self.keys_if_allowed(tree, 1, &ListStart::First)).collect();
        let pages = try_join_all(listings).await?;
        let nearest = tops.into_iter().zip(pages).find_map(|(top, (keys, _))| Some((top, keys.into_iter().next()?)));
        let Some((top, first)) = nearest else { return Ok(FoundTree::None) };
        // A common policy lets keys list a whole bucket, but read and write only below their own prefix.
        if let (true, Ok(key)) = (top < prefix.len(), &first.name) {
            match self.protocol.head(key).await {
                Err(error @ Error::PermissionDenied { .. }) => return Ok(FoundTree::Refused(error)),
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.tree_top_bytes.get_or_init(|| top);
        Ok(FoundTree::Selected)
    }

    /// Lists keys, or returns an empty list if the credentials may not list this prefix.
    ///
    /// A denial is trusted only right after the mount's own prefix was listed successfully. Otherwise a store that
    /// briefly denies all requests would seem to have no stored permissions, and private files would be exposed.
    async fn keys_if_allowed(
        &self,
        prefix: &str,
        count_max: usize,
        from: &ListStart,
    ) -> Result<(Vec<Key>, Option<String>)> {
        let list = || self.keys(prefix, false, count_max, from);
        match list().await {
            Err(Error::PermissionDenied { .. } | Error::NotFound { .. }) => {}
            listed => return listed,
        }
        self.keys(&self.prefix_key(), true, 1, &ListStart::First).await?;
        match list().await {
            Err(Error::PermissionDenied { .. } | Error::NotFound { .. }) => Ok((Vec::new(), None)),
            listed => listed,
        }
    }

    async fn head_if_there(&self, key: &str) -> Result<Option<Object>> {
        if self.protocol.rules().check_storable(key, key).is_err() {
            return Ok(None);
        }
        match self.protocol.head(key).await {
            Ok(head) => Ok(Some(head.object)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(other) => Err(other),
        }
    }

    /// Finds an attribute object under either name. One listing covers both, unless it may be outdated.
    async fn find_attribute_object(&self, key: &str) -> Result<Option<Object>> {
        let old_key = format!("{key}{OLD_SUFFIX}");
        if !self.protocol.rules().is_consistent || self.protocol.lists_only_directories() {
            let (new, old) = try_join(self.head_if_there(key), self.head_if_there(&old_key)).await?;
            return Ok(new.or(old.map(marked_as_old)));
        }
        let (keys, _) = self.keys_if_allowed(key, 2, &ListStart::First).await?;
        let find = |wanted: &str| keys.iter().find(|found| found.name.as_deref() == Ok(wanted))?.object.clone();
        Ok(find(key).or_else(|| find(&old_key).map(marked_as_old)))
    }

    async fn read_attribute_object(&self, key: &str, mut listed: Option<Object>) -> Result<Option<AttributeObject>> {
        for _ in 0..READ_ATTEMPTS_MAX {
            let found = match listed.take() {
                None => self.find_attribute_object(key).await?,
                listed => listed,
            };
            let Some(object) = found else { return Ok(None) };
            let token = token_of(key, &object.version)?;
            let (key, version) = locate(key, &object.version);
            let object = Object { version: version.to_owned(), ..object };
            let content = match object.len {
                0 => Ok(Vec::new()),
                1..=ATTRIBUTES_BYTES_MAX => self.read_piece(&key, &object, &(0..object.len)).await,
                _ => Err(too_large(&key)),
            };
            match content {
                Err(Error::VersionChanged { .. } | Error::NotFound { .. }) => {}
                content => return Ok(Some(AttributeObject { content: content?.into(), token })),
            }
        }
        Err(Error::VersionChanged { path: key.to_owned() })
    }

    /// Returns the HEAD response for a version of an object, if one has just arrived.
    fn seen_head(&self, path: &StorePath, token: &VersionToken) -> Option<Head> {
        let (head, at) = self.seen_objects.lock().peek(path.as_str()).cloned()?;
        (Some(&*head.object.version) == version_text(token) && at.elapsed() < METADATA_AGE_MAX).then_some(head)
    }

    async fn head_of_version(&self, path: &StorePath, token: &VersionToken) -> Result<Head> {
        if let Some(head) = self.seen_head(path, token) {
            return Ok(head);
        }
        self.find_long_segments(path).await?;
        let head = self.head(path).await?;
        if Some(&*head.object.version) != version_text(token) {
            return Err(Error::VersionChanged { path: path.to_string() });
        }
        Ok(head)
    }
}

#[async_trait]
impl Bucket for Inner {
    fn copies_ranges(&self) -> bool {
        self.protocol.copies_ranges()
    }

    fn part_bytes(&self) -> u32 {
        self.protocol.rules().part_bytes as u32
    }

    fn joins_parts(&self, lengths: &[u64]) -> bool {
        self.protocol.takes_parts_twice() && super::write::can_join(&self.protocol.rules(), lengths)
    }

    fn checks_new_directories(&self) -> bool {
        self.protocol.checks_markers()
    }

    async fn keep_directory(&self, dir: &StorePath) -> Result<()> {
        self.find_long_segments(dir).await?;
        self.ensure_marker(Some(dir), async { Ok(()) }).await
    }

    async fn delete_marker(&self, dir: &StorePath) -> Result<()> {
        self.find_long_segments(dir).await?;
        self.markers.forget(dir);
        match self.protocol.rules().directory_marker {
            DirectoryMarker::WithSlash => self.protocol.delete(&self.dir_key(dir)?, None).await,
            DirectoryMarker::WithoutSlash => Ok(()),
        }
    }

    async fn delete_key(&self, path: &StorePath, version: Option<&VersionToken>) -> Result<()> {
        self.find_long_segments(path).await?;
        if let Some(token) = version {
            return self.delete_file(path, token, Parent::MayVanish).await;
        }
        match self.delete_dir(path, Depth::Empty, Parent::MayVanish).await {
            Err(Error::NotFound { .. }) if self.protocol.keeps_emptied_prefixes() => self.delete_marker(path).await,
            deleted => deleted,
        }
    }

    async fn forget_prefix(&self, dir: &StorePath) -> Result<()> {
        if self.protocol.keeps_emptied_prefixes() { self.delete_marker(dir).await } else { Ok(()) }
    }

    async fn stat_both_ways(&self, path: &StorePath) -> Result<Stat> {
        self.stat_with(path, true).await
    }

    async fn metadata(&self, path: &StorePath, token: &VersionToken) -> Result<ObjectMetadata> {
        let mut metadata = self.head_of_version(path, token).await?.metadata;
        if let Some((_, tags)) = metadata.iter_mut().find(|(name, _)| name == TAGS) {
            *tags = self.tags(path).await?.unwrap_or_default();
        }
        metadata.retain(|(_, value)| !value.is_empty());
        Ok(metadata)
    }

    async fn label(&self, path: &StorePath, token: &VersionToken) -> Result<Option<Label>> {
        Ok(Label::read(&self.head_of_version(path, token).await?.metadata))
    }

    async fn mode_of_marker(&self, dir: &StorePath) -> Result<Option<u32>> {
        self.find_long_segments(dir).await?;
        match self.protocol.head(&self.dir_key(dir)?).await {
            Ok(head) => Ok(Label::mode_of_marker(&head.metadata)),
            Err(Error::NotFound { .. } | Error::IsADirectory { .. }) => Ok(None),
            Err(other) => Err(other),
        }
    }

    fn has_seen_label(&self, path: &StorePath, token: &VersionToken) -> bool {
        self.seen_head(path, token).is_some()
    }

    fn has_storage_setting(&self, name: &str) -> bool {
        self.protocol.metadata_headers().is_some_and(|headers| headers.is_storage_setting(name))
    }

    fn encryption_setting(&self) -> Option<&'static str> {
        self.protocol.encryption_setting()
    }

    async fn stat_version(&self, path: &StorePath, id: &str) -> Result<(Stat, ObjectMetadata)> {
        self.find_long_segments(path).await?;
        let mut head = self.protocol.head_version(&self.object_key(path)?, id).await?;
        head.metadata.retain(|(_, value)| !value.is_empty());
        Ok((to_stat(path.as_str(), &head.object)?, head.metadata))
    }

    async fn tags(&self, path: &StorePath) -> Result<Option<String>> {
        self.find_long_segments(path).await?;
        Ok(self.protocol.tags(&self.object_key(path)?).await?.map(|tags| tags.to_query()))
    }

    async fn set_tags(&self, path: &StorePath, tags: &str) -> Result<()> {
        self.find_long_segments(path).await?;
        let set = self.protocol.set_tags(&self.object_key(path)?, &super::TagSet::from_query(tags)).await;
        self.seen_objects.lock().pop(path.as_str());
        set
    }

    fn set_inner_mounts(&self, directories: Vec<StorePath>) {
        let mut inner = self.inner_mounts.lock();
        // A tree stays in use when its mount is removed.
        inner.retain(|_, has_tree| *has_tree);
        for directory in directories {
            inner.entry(directory).or_default();
        }
    }

    fn can_have_attributes(&self, directory: &StorePath) -> bool {
        self.attribute_key(directory).len() <= self.protocol.rules().key_bytes_max
    }

    async fn list_attributes(&self, top: &StorePath, pages_max: usize) -> Result<AttributeListing> {
        let mut found = BTreeMap::new();
        let (mut is_complete, mut outer_refusal) = (true, None);
        match self.find_tree().await? {
            FoundTree::None => {}
            FoundTree::Refused(error) => outer_refusal = Some(error.to_string()),
            FoundTree::Selected => is_complete = self.list_tree(&self.tree(), top, pages_max, &mut found).await?,
        }
        let inner: Vec<_> =
            self.inner_mounts.lock().keys().filter(|at| top.contains(at) || at.contains(top)).cloned().collect();
        for directory in inner {
            let count = found.len();
            is_complete &= self.list_tree(&self.inner_tree(&directory), top, pages_max, &mut found).await?;
            *self.inner_mounts.lock().entry(directory).or_default() |= found.len() > count;
        }
        // An eventually consistent store may leave the newest objects out of a listing.
        is_complete &= self.protocol.rules().is_consistent || found.is_empty();
        let nearest = found.into_iter().filter(|(key, (directory, _))| self.attribute_key(directory) == *key);
        Ok(AttributeListing { directories: nearest.map(|(_, index)| index).collect(), is_complete, outer_refusal })
    }

    async fn read_attributes(&self, directory: &StorePath, listed: Option<&Stat>) -> Result<Option<AttributeObject>> {
        let listed = listed.and_then(|stat| {
            let version = version_text(&stat.token)?.to_owned();
            Some(Object { len: stat.len, version, mtime_ms: stat.mtime_ms, properties: None })
        });
        self.read_attribute_object(&self.attribute_key(directory), listed).await
    }

    async fn find_attributes(&self, directory: &StorePath) -> Result<Option<VersionToken>> {
        let key = self.attribute_key(directory);
        self.find_attribute_object(&key).await?.map(|object| token_of(&key, &object.version)).transpose()
    }

    async fn read_outer_attributes(&self) -> Result<Vec<(String, Bytes)>> {
        let Tree { top, mount } = self.tree();
        let mut outer = Vec::new();
        let mut above = format!("{top}{ATTRIBUTES_TREE}/");
        for name in mount[top.len()..].split_terminator('/') {
            let object = self.read_attribute_object(&format!("{above}{OBJECT_NAME}"), None).await?;
            outer.extend(object.map(|object| (name.to_owned(), object.content)));
            above = format!("{above}{name}/");
        }
        Ok(outer)
    }

    async fn write_attributes(
        &self,
        directory: &StorePath,
        content: Bytes,
        replaces: Option<&VersionToken>,
    ) -> Result<VersionToken> {
        let key = self.attribute_key(directory);
        self.protocol.rules().check_storable(&key, &key)?;
        if content.len() as u64 > ATTRIBUTES_BYTES_MAX {
            return Err(too_large(&key));
        }
        let old = replaces.and_then(version_text).and_then(|version| version.strip_suffix(OLD_SUFFIX));
        let rules = self.protocol.rules();
        let check = if replaces.is_some() { rules.replace } else { rules.create };
        if check != ConditionalWrite::Atomic || old.is_some() {
            let found = self.find_attribute_object(&key).await?;
            if found.as_ref().map(|object| &*object.version) != replaces.and_then(version_text) {
                return Err(Error::Conflict { path: key, reason: "it has another version now".into() });
            }
        }
        let condition =
            replaces.filter(|_| old.is_none()).cloned().map_or(Condition::MustNotExist, Condition::Replaces);
        let new = NewObject { file_id: random_file_id(), properties: Properties::default() };
        let token = token_of(&key, &self.protocol.put(&key, vec![content], &new, &condition).await?)?;
        if old.is_some() {
            // If it stays, it no longer counts.
            drop(self.protocol.delete(&format!("{key}{OLD_SUFFIX}"), old).await);
        }
        Ok(token)
    }

    async fn delete_attributes(&self, directory: &StorePath, token: &VersionToken) -> Result<()> {
        let (key, version) = locate(&self.attribute_key(directory), version_text(token).unwrap_or_default());
        // An object with the old name would count again.
        let old_key = format!("{key}{OLD_SUFFIX}");
        if !key.ends_with(OLD_SUFFIX) && self.head_if_there(&old_key).await?.is_some() {
            self.protocol.delete(&old_key, None).await?;
        }
        self.protocol.delete(&key, Some(version)).await
    }
}

fn marked_as_old(object: Object) -> Object {
    Object { version: object.version + OLD_SUFFIX, ..object }
}

/// Returns the key and the version that the store has for an attribute object.
fn locate<'a>(key: &str, version: &'a str) -> (String, &'a str) {
    version
        .strip_suffix(OLD_SUFFIX)
        .map_or((key.to_owned(), version), |version| (format!("{key}{OLD_SUFFIX}"), version))
}

fn too_large(key: &str) -> Error {
    Error::TooLarge { path: key.to_owned(), bytes_max: ATTRIBUTES_BYTES_MAX }
}
