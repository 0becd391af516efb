//! Implements [`Bucket`]: access to object metadata and to *attribute objects*. An attribute object is a hidden object
//! that stores the file attributes of one directory's entries. Together they form the *attribute tree*.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::try_join_all;

use super::{
    Inner, NewObject, Properties,
    list::KEYS_MAX,
    protocol::{DirectoryMarker, Key, ListStart, Object},
    random_file_id, to_stat, token_of,
    tree::Parent,
    version_text,
};
use citius_understore::{
    ATTRIBUTES_BYTES_MAX, ATTRIBUTES_TREE, AttributeListing, AttributeObject, Bucket, Condition, ConditionalWrite,
    Depth, Error, ObjectMetadata, Result, Stat, StorePath, TAGS, VersionToken,
};

/// The file name of an attribute object, the hidden object that stores the attributes of a directory's entries. The
/// name is reserved, so it cannot collide with a user's directory.
const OBJECT_NAME: &str = ".citius-attributes.json";
/// How long the metadata from a HEAD response is reused. It must expire, because metadata can change without a new
/// version.
const METADATA_AGE_MAX: Duration = Duration::from_secs(2);
/// The maximum number of attempts to read a directory's attribute object while other writers keep replacing it.
const READ_ATTEMPTS_MAX: usize = 8;

/// Locates a mount's attribute tree: the hidden objects that store file attributes, one per directory.
struct Tree {
    /// The key prefix of the mount that has created the attribute tree. It is empty or ends with a slash.
    top: String,
    /// This mount's key prefix relative to `top`. It is empty or ends with a slash.
    mount: String,
}

impl Tree {
    /// The key prefix of the attribute objects of a directory and its subdirectories.
    fn prefix_of(&self, directory: &StorePath) -> String {
        let slash = if directory.is_root() { "" } else { "/" };
        format!("{}{ATTRIBUTES_TREE}/{}{directory}{slash}", self.top, self.mount)
    }

    fn key_of(&self, directory: &StorePath) -> String {
        self.prefix_of(directory) + OBJECT_NAME
    }
}

impl Inner {
    /// Returns the location of the attribute objects, as found by `find_tree`. The default is the mount's own prefix.
    fn tree(&self) -> Tree {
        let mut top = self.prefix_key();
        let mount = top.split_off(self.tree_top_bytes.get().copied().unwrap_or(top.len()));
        Tree { top, mount }
    }

    /// Searches the mount's key prefix and its ancestors for a tree of attribute objects, and selects the nearest one.
    /// Returns `false` if the search finds none. A mount of a whole bucket needs no search, and gets `true`.
    async fn find_tree(&self) -> Result<bool> {
        let prefix = self.prefix_key();
        if prefix.is_empty() || self.tree_top_bytes.get().is_some() {
            return Ok(true);
        }
        let tops: Vec<usize> = prefix.rmatch_indices('/').map(|(at, _)| at + 1).chain([0]).collect();
        let trees: Vec<String> = tops.iter().map(|bytes| format!("{}{ATTRIBUTES_TREE}/", &prefix[..*bytes])).collect();
        let listings: Vec<_> = trees.iter().map(|tree| self.keys_if_allowed(tree, 1, &ListStart::First)).collect();
        let pages = try_join_all(listings).await?;
        let nearest = tops.into_iter().zip(pages).find(|(_, (keys, _))| !keys.is_empty());
        Ok(nearest.map(|(bytes, _)| self.tree_top_bytes.get_or_init(|| bytes)).is_some())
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

    async fn find_attribute_object(&self, key: &str) -> Result<Option<Object>> {
        if self.check_length(key, key).is_err() {
            return Ok(None);
        }
        match self.protocol.head(key).await {
            Ok(head) => Ok(Some(head.object)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(other) => Err(other),
        }
    }

    async fn read_attribute_object(&self, key: &str, mut listed: Option<Object>) -> Result<Option<AttributeObject>> {
        for _ in 0..READ_ATTEMPTS_MAX {
            let found = match listed.take() {
                None => self.find_attribute_object(key).await?,
                listed => listed,
            };
            let Some(object) = found else { return Ok(None) };
            let token = token_of(key, &object.version)?;
            let content = match object.len {
                0 => Ok(Vec::new()),
                1..=ATTRIBUTES_BYTES_MAX => self.read_piece(key, &object, &(0..object.len)).await,
                _ => Err(too_large(key)),
            };
            match content {
                Err(Error::VersionChanged { .. } | Error::NotFound { .. }) => {}
                content => return Ok(Some(AttributeObject { content: content?.into(), token })),
            }
        }
        Err(Error::VersionChanged { path: key.to_owned() })
    }
}

#[async_trait]
impl Bucket for Inner {
    fn copies_ranges(&self) -> bool {
        self.protocol.copies_ranges()
    }

    fn checks_new_directories(&self) -> bool {
        self.protocol.checks_markers()
    }

    async fn keep_directory(&self, dir: &StorePath) -> Result<()> {
        self.find_long_segments(dir).await?;
        self.ensure_marker(dir).await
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
            // SeaweedFS 4.48 lists a prefix for a while after its last key is gone, unless its marker is deleted.
            Err(Error::NotFound { .. }) if self.protocol.needs_probes() => self.delete_marker(path).await,
            deleted => deleted,
        }
    }

    async fn metadata(&self, path: &StorePath, token: &VersionToken) -> Result<ObjectMetadata> {
        self.find_long_segments(path).await?;
        let is_wanted = |object: &Object| Some(&*object.version) == version_text(token);
        let seen = self.seen_objects.lock().peek(path.as_str()).cloned();
        let head = match seen {
            Some((head, at)) if is_wanted(&head.object) && at.elapsed() < METADATA_AGE_MAX => head,
            _ => self.head(path).await?,
        };
        if !is_wanted(&head.object) {
            return Err(Error::VersionChanged { path: path.to_string() });
        }
        let mut metadata = head.metadata;
        if let Some((_, tags)) = metadata.iter_mut().find(|(name, _)| name == TAGS) {
            *tags = self.tags(path).await?.unwrap_or_default();
        }
        metadata.retain(|(_, value)| !value.is_empty());
        Ok(metadata)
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

    async fn list_attributes(&self, top: &StorePath, pages_max: usize) -> Result<AttributeListing> {
        let mut listing = AttributeListing { directories: Vec::new(), is_complete: true };
        if !self.find_tree().await? {
            return Ok(listing);
        }
        let tree = self.tree();
        let root_prefix = tree.prefix_of(&StorePath::root());
        let mut from = ListStart::First;
        for _ in 0..pages_max {
            let (keys, next) = self.keys_if_allowed(&tree.prefix_of(top), KEYS_MAX, &from).await?;
            let directory_of = |Key { name, object }: Key| {
                let key = name.ok()?;
                let path = key.strip_prefix(&root_prefix)?.strip_suffix(OBJECT_NAME)?;
                let directory = StorePath::parse(path.trim_end_matches('/')).ok()?;
                (tree.key_of(&directory) == key).then_some((directory, to_stat(&key, &object?).ok()?))
            };
            listing.directories.extend(keys.into_iter().filter_map(directory_of));
            let Some(token) = next else {
                // An eventually consistent store may leave the newest objects out of a listing.
                listing.is_complete = self.protocol.rules().is_consistent || listing.directories.is_empty();
                return Ok(listing);
            };
            from = ListStart::Token(token);
        }
        Ok(AttributeListing { is_complete: false, ..listing })
    }

    async fn read_attributes(&self, directory: &StorePath, listed: Option<&Stat>) -> Result<Option<AttributeObject>> {
        let listed = listed.and_then(|stat| {
            let version = version_text(&stat.token)?.to_owned();
            Some(Object { len: stat.len, version, mtime_ms: stat.mtime_ms, properties: None })
        });
        self.read_attribute_object(&self.tree().key_of(directory), listed).await
    }

    async fn read_outer_attributes(&self) -> Result<Vec<(String, Bytes)>> {
        let Tree { top, mount } = self.tree();
        let mut outer = Vec::new();
        let mut above = format!("{top}{ATTRIBUTES_TREE}/");
        for name in mount.split_terminator('/') {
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
        let key = self.tree().key_of(directory);
        self.check_length(&key, &key)?;
        if content.len() as u64 > ATTRIBUTES_BYTES_MAX {
            return Err(too_large(&key));
        }
        let rules = self.protocol.rules();
        let check = if replaces.is_some() { rules.replace } else { rules.create };
        if check != ConditionalWrite::Atomic {
            let found = self.find_attribute_object(&key).await?;
            if found.as_ref().map(|object| &*object.version) != replaces.and_then(version_text) {
                return Err(Error::Conflict { path: key, reason: "it has another version now".into() });
            }
        }
        let condition = replaces.cloned().map_or(Condition::MustNotExist, Condition::Replaces);
        let new = NewObject { file_id: random_file_id(), properties: Properties::default() };
        token_of(&key, &self.protocol.put(&key, vec![content], &new, &condition).await?)
    }

    async fn delete_attributes(&self, directory: &StorePath, token: &VersionToken) -> Result<()> {
        self.protocol.delete(&self.tree().key_of(directory), Some(version_text(token).unwrap_or_default())).await
    }
}

fn too_large(key: &str) -> Error {
    Error::TooLarge { path: key.to_owned(), bytes_max: ATTRIBUTES_BYTES_MAX }
}
