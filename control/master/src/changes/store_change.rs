//! Carries out an intent (a logged mkdir, link, delete or rename) in its under-store, and finds out after an
//! interruption whether it took effect.

use citius_understore::{
    Bucket, Condition, Depth, Error as StoreError, Kind, MovedFile, Seen, Stat, StorePath, UnderStore, VersionToken,
};

use crate::state::{Action, Intent};
use crate::view::KnownDirectories;

/// Which paths of the store a change affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangedScope {
    /// The change did not happen, or did not complete.
    Nothing,
    /// Only the paths that the change names, and nothing below them.
    Name,
    /// Possibly the whole subtree.
    Tree,
    /// The store looks the same whether the change happened or not.
    Unknown,
}

pub(super) type StoreResult = citius_understore::Result<ChangedScope>;

/// An intent (a logged mkdir, link, delete or rename), with the under-store in which to carry it out.
#[derive(Clone, Copy)]
pub(super) struct StoreChange<'a> {
    pub(super) store: &'a dyn UnderStore,
    pub(super) intent: &'a Intent,
    pub(super) at: &'a StorePath,
    /// The target of a rename or a link.
    pub(super) to: &'a StorePath,
    /// Whether the source of a rename may be absent from the under-store. This is true for a directory with entries in
    /// the replicated state, such as unpersisted files: it exists in Citius even if the store does not have it yet.
    pub(super) may_be_missing: bool,
    /// Whether the intent applies a deferred change: one that was acknowledged before the bucket was updated. Such a
    /// mkdir succeeds even if another program has created the directory meanwhile.
    pub(super) is_flush: bool,
}

impl StoreChange<'_> {
    /// Carries out the intent for the first time, and puts the files that it has copied into `copied`. With
    /// `changes_only_key`, a bucket gets no markers for the directories above the path.
    pub(super) async fn act(
        self,
        changes_only_key: bool,
        mut known: KnownDirectories,
        copied: &mut Vec<MovedFile>,
    ) -> StoreResult {
        let Self { store, intent, at, to, may_be_missing, is_flush } = self;
        let token = |version: &Option<Vec<u8>>| version.as_deref().map(VersionToken::new).transpose();
        let seen = Seen { source: token(&intent.versions.source)?, target: token(&intent.versions.target)? };
        // Work out how much cached metadata the change invalidates: one name for a regular file or an empty directory
        // in a bucket, and otherwise the whole subtree. A symbolic link counts as a subtree, because it may point to a
        // directory.
        let is_empty_prefix =
            matches!(intent.action, Action::Delete { recursive: false, .. }) && !store.capabilities().real_directories;
        let is_one_name = seen.source.is_some() && !has_link(intent) || is_empty_prefix;
        let scope = if is_one_name { ChangedScope::Name } else { ChangedScope::Tree };
        let bucket_of_keys = store.bucket().filter(|_| changes_only_key);
        match &intent.action {
            Action::Mkdir { parents: true, .. } if known.missing.is_none() && is_directory(store, at).await? => {
                Ok(ChangedScope::Name)
            }
            Action::Mkdir { parents, .. } if *parents || is_flush => {
                if bucket_of_keys.is_some() || !parents {
                    known.existing = at.parent();
                }
                mkdir_all_missing(store, at, &known).await.map(|_| ChangedScope::Name)
            }
            Action::Mkdir { .. } => store.mkdir_missing(at).await.map(|()| ChangedScope::Name),
            Action::Link { .. } => {
                let token = seen.source.unwrap_or_else(VersionToken::empty);
                store.link(at, &token, to).await.map(|()| ChangedScope::Name)
            }
            Action::Delete { .. } | Action::Rename { .. } if intent.moves_overlay_file => {
                delete_hidden(store, bucket_of_keys, at, intent.versions.source.as_deref()).await
            }
            Action::Delete { recursive, .. } => {
                let deleted = match bucket_of_keys {
                    Some(bucket) if known.missing.is_some() => bucket.forget_prefix(at).await,
                    Some(bucket) => bucket.delete_key(at, seen.source.as_ref()).await,
                    None => {
                        store.delete_seen(at, &seen, if *recursive { Depth::Recursive } else { Depth::Empty }).await
                    }
                };
                match deleted {
                    // The path existed only in the replicated state, or another program deleted it first. Nothing is
                    // left below it either.
                    Err(error) if is_missing(&error) => Ok(ChangedScope::Name),
                    deleted => deleted.map(|()| scope),
                }
            }
            Action::Rename { overwrite, .. } => {
                // Ignore `overwrite` when renaming a directory. Its target was free when the rename was validated, so
                // anything there now belongs to another program.
                let condition =
                    if *overwrite && seen.source.is_some() { Condition::Any } else { Condition::MustNotExist };
                match store.rename_seen(at, to, &seen, &condition).await {
                    Err(error)
                        if may_be_missing
                            && is_missing(&error)
                            && find(store, at).await?.is_none_or(|stat| stat.is_file()) => {}
                    renamed => *copied = renamed?,
                }
                Ok(scope)
            }
        }
    }

    /// Deletes the copy that the refused rename of a file has left under a new name. Only an object with the version of
    /// the source is known to be that copy.
    pub(super) async fn remove_copy(self) {
        let Self { store, intent, to, .. } = self;
        if let (Some(source), None) = (&intent.versions.source, &intent.versions.target)
            && let Ok(Some(copy)) = find(store, to).await
            && copy.token.as_bytes() == source
            && find(store, self.at).await.is_ok_and(|left| left.is_some_and(|left| left.token == copy.token))
        {
            // If this is refused too, the caller finds the copy.
            drop(store.delete_seen(to, &Seen { source: Some(copy.token), target: None }, Depth::Empty).await);
        }
    }

    /// Whether a rename by copy and delete has changed its target, although it has failed with `error`.
    pub(super) async fn has_left_copies(self, error: &StoreError) -> bool {
        let Self { store, intent, to, .. } = self;
        let is_changed = |stat: Stat| intent.versions.target.as_deref() != Some(stat.token.as_bytes());
        matches!(intent.action, Action::Rename { .. })
            && !intent.moves_overlay_file
            && !store.capabilities().native_rename
            && !matches!(error, StoreError::AlreadyExists { .. } | StoreError::Conflict { .. })
            && find(store, to).await.is_ok_and(|found| found.is_some_and(is_changed))
    }

    /// Finds out whether an intent took effect, after a crash or a missing answer from the store interrupted it. The
    /// change is not attempted again, because other programs may have put new files at its paths since, and its client
    /// may have seen it fail. A client that still waits is told to try again.
    ///
    /// The exception is a rename that works by copy and delete. It is finished, because some copies are already at the
    /// target. It moves the files that were at the source at `began_ms`, by the clock of the store.
    pub(super) async fn conclude(self, began_ms: u64) -> StoreResult {
        let Self { store, intent, at, to, may_be_missing, .. } = self;
        let prior = &intent.versions;
        let as_seen = |stat: Stat| match stat.own.link {
            Some(_) if has_link(intent) => Stat::file(0, VersionToken::empty(), 0),
            _ => stat,
        };
        let source = find(store, at).await?.map(as_seen);
        let is_prior = |stat: &Stat, version: &Option<Vec<u8>>| match version {
            Some(version) => stat.is_file() && stat.token.as_bytes() == version,
            None => !stat.is_file(),
        };
        match &intent.action {
            Action::Mkdir { .. } if source.as_ref().is_some_and(|stat| !stat.is_file()) => {
                return Ok(ChangedScope::Name);
            }
            Action::Mkdir { .. } => return Ok(ChangedScope::Nothing),
            Action::Link { .. } => {
                let is_made = source.zip(find(store, to).await?).is_some_and(|(one, other)| one == other);
                return Ok(if is_made { ChangedScope::Name } else { ChangedScope::Nothing });
            }
            Action::Delete { .. } | Action::Rename { .. } if intent.moves_overlay_file => {
                let may_be_left = prior.source.is_some() && source.is_some();
                return Ok(if may_be_left { ChangedScope::Nothing } else { ChangedScope::Name });
            }
            // Only a missing path proves that the delete happened. A different version at the path may be a new file,
            // but may also be a wrong answer from a failing store.
            Action::Delete { .. } => {
                return Ok(if source.is_some() { ChangedScope::Nothing } else { ChangedScope::Tree });
            }
            Action::Rename { .. } => {}
        }
        let is_source_left = source.as_ref().is_some_and(|stat| is_prior(stat, &prior.source));
        let target = find(store, to).await?.map(as_seen);
        let has_target_changed = target.as_ref().is_some_and(|stat| match &prior.target {
            Some(_) => !is_prior(stat, &prior.target),
            None => stat.is_file() == prior.source.is_some(),
        });
        match (is_source_left, has_target_changed) {
            (false, false) if source.is_none() && may_be_missing => Ok(ChangedScope::Tree),
            // The source is gone, but the target's version is unchanged. If both files had the same version and the
            // store renames by copying, that is what a successful rename looks like. Otherwise the result is unknown,
            // because there are two explanations. The rename may have succeeded with equal content under different
            // versions, as when the source was a multipart upload. Or another program may have deleted the source
            // before it was copied.
            (false, false)
                if source.is_none() && target.is_some_and(|stat| stat.is_file()) && prior.target.is_some() =>
            {
                let is_same_content = prior.source == prior.target && !store.capabilities().native_rename;
                Ok(if is_same_content { ChangedScope::Name } else { ChangedScope::Unknown })
            }
            (_, false) => Ok(ChangedScope::Nothing),
            // The source still exists, with a different version. That may be a wrong answer from a failing store, so it
            // does not prove that the rename happened.
            (false, true) if source.is_some() => Ok(ChangedScope::Nothing),
            (false, true) => Ok(ChangedScope::Tree),
            (true, true) if !store.capabilities().native_rename => {
                match store.finish_rename(at, to, began_ms).await {
                    // The target is not a copy of the source, so both stay.
                    Err(StoreError::AlreadyExists { .. }) => Ok(ChangedScope::Nothing),
                    // The source has just vanished. The store may have executed a delayed delete request of the
                    // interrupted rename.
                    Err(error) if is_missing(&error) => Ok(ChangedScope::Unknown),
                    finished => finished.map(|_| ChangedScope::Tree),
                }
            }
            // The same file is still at the source, so another program has written the target.
            (true, true) if prior.source.is_some() => Ok(ChangedScope::Nothing),
            // Both paths are directories now, and the target did not exist before. This store renames natively, so the
            // rename has happened, and the source was recreated afterwards.
            (true, true) => Ok(ChangedScope::Tree),
        }
    }
}

/// Whether an intent deletes, moves or replaces a symbolic link itself, without following it. An empty version token
/// marks such a link.
fn has_link(intent: &Intent) -> bool {
    intent.versions.source.iter().chain(&intent.versions.target).any(Vec::is_empty)
}

/// The file or directory at a path, if there is one.
async fn find(store: &dyn UnderStore, path: &StorePath) -> citius_understore::Result<Option<Stat>> {
    match store.stat(path).await {
        Ok(stat) => Ok(Some(stat)),
        Err(error) if is_missing(&error) => Ok(None),
        // An escaped name (an alias for a key that is not a valid path) becomes invalid when its object is gone, so
        // this error means "not found".
        Err(StoreError::InvalidName { .. } | StoreError::NameTooLong { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates a directory that was just found missing, and its missing parents, and returns those that were created.
/// Idempotent; a failure leaves at most some empty directories.
pub(super) async fn mkdir_all_missing(
    store: &dyn UnderStore,
    path: &StorePath,
    known: &KnownDirectories,
) -> citius_understore::Result<Vec<StorePath>> {
    let mut missing = vec![path.clone()];
    while let Some(parent) = missing.last().and_then(StorePath::parent)
        && known.existing.as_ref() != Some(&parent)
        && (known.missing.as_ref().is_some_and(|top| top.contains(&parent)) || !is_directory(store, &parent).await?)
    {
        missing.push(parent);
    }
    let mut made = Vec::new();
    for path in missing.into_iter().rev() {
        match store.mkdir_missing(&path).await {
            Ok(()) => made.push(path),
            Err(StoreError::AlreadyExists { .. }) if is_directory(store, &path).await? => {}
            Err(error) => return Err(error),
        }
    }
    Ok(made)
}

/// Whether a directory exists at `path`. A file at that path is an error.
async fn is_directory(store: &dyn UnderStore, path: &StorePath) -> citius_understore::Result<bool> {
    if path.is_root() {
        return Ok(true);
    }
    match store.stat_by_listing(path).await {
        Ok(stat) if stat.kind == Kind::Dir => Ok(true),
        Ok(_) => Err(StoreError::NotADirectory { path: path.to_string() }),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Deletes the version `hidden` from the store. An unpersisted file has overwritten that version in Citius, so it must
/// not reappear when that file is deleted or renamed. Any other version at the path was written by another program, and
/// is kept.
async fn delete_hidden(
    store: &dyn UnderStore,
    bucket_of_keys: Option<&dyn Bucket>,
    path: &StorePath,
    hidden: Option<&[u8]>,
) -> StoreResult {
    if let Some(hidden) = hidden
        && let Some(stat) = find(store, path).await?.filter(|stat| stat.is_file() && stat.token.as_bytes() == hidden)
        && let Err(error) = match bucket_of_keys {
            Some(bucket) => bucket.delete_key(path, Some(&stat.token)).await,
            None => store.delete_file(path).await,
        }
        && !is_missing(&error)
    {
        return Err(error);
    }
    Ok(ChangedScope::Name)
}

fn is_missing(error: &StoreError) -> bool {
    matches!(error, StoreError::NotFound { .. } | StoreError::NotADirectory { .. })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use citius_testbed::Bucket;
    use citius_wire::MountId;

    use super::*;
    use crate::state::{IntentId, PriorVersions};

    fn intent(action: Action, versions: PriorVersions) -> Intent {
        let mut paths = action.paths().map(|path| path[1..].to_owned());
        let store_path = paths.next().unwrap();
        let store_path_to = paths.next().unwrap_or_default();
        drop(paths);
        Intent {
            id: IntentId(std::num::NonZero::<u64>::MIN),
            caller: None,
            mount: MountId(1),
            action,
            store_path,
            store_path_to,
            moves_overlay_file: false,
            upload: crate::state::Upload::None,
            versions,
            began_ms: 0,
        }
    }

    fn rename_action() -> Action {
        Action::Rename { from: "/from".into(), to: "/to".into(), overwrite: true }
    }

    fn paths(intent: &Intent) -> (StorePath, StorePath) {
        (StorePath::parse(&intent.store_path).unwrap(), StorePath::parse(&intent.store_path_to).unwrap())
    }

    async fn conclude(store: &dyn UnderStore, intent: &Intent) -> ChangedScope {
        let (at, to) = paths(intent);
        StoreChange { store, intent, at: &at, to: &to, may_be_missing: false, is_flush: false }
            .conclude(0)
            .await
            .unwrap()
    }

    /// Regression test: a rename used to report success if another program deleted the source between the check and the
    /// rename.
    #[tokio::test]
    async fn rename_of_a_deleted_source_fails() {
        let store = Bucket::default().mount("");
        let intent = intent(rename_action(), PriorVersions::default());
        let (at, to) = paths(&intent);
        let change =
            StoreChange { store: &*store, intent: &intent, at: &at, to: &to, may_be_missing: false, is_flush: false };
        assert!(matches!(
            change.act(false, KnownDirectories::default(), &mut Vec::new()).await,
            Err(StoreError::NotFound { .. })
        ));
        assert_eq!(
            StoreChange { may_be_missing: true, ..change }
                .act(false, KnownDirectories::default(), &mut Vec::new())
                .await
                .unwrap(),
            ChangedScope::Tree
        );
    }

    /// Regression test: `rm -r` and `mv` of a directory with unpersisted files used to delete or move a file that
    /// another program had put at the directory's path.
    #[tokio::test]
    async fn change_of_a_directory_spares_a_file_in_its_place() {
        for action in [Action::Delete { path: "/from".into(), recursive: true }, rename_action()] {
            let bucket = Bucket::default();
            let intent = intent(action, PriorVersions::default());
            bucket.put_object("from", "theirs");
            let store = bucket.mount("");
            let (at, to) = paths(&intent);
            StoreChange { store: &*store, intent: &intent, at: &at, to: &to, may_be_missing: true, is_flush: false }
                .act(false, KnownDirectories::default(), &mut Vec::new())
                .await
                .unwrap();
            assert_eq!(bucket.all_keys(), ["from"]);
        }
    }

    /// Regression test: a directory renamed with `overwrite`, which fsspec always sets, used to replace what other
    /// programs had just put at the target.
    #[tokio::test]
    async fn rename_of_a_directory_replaces_nothing() {
        let bucket = Bucket::default();
        let intent = intent(rename_action(), PriorVersions::default());
        bucket.put_object("from/f", "ours");
        bucket.put_object("to/f", "theirs");
        let store = bucket.mount("");
        let (at, to) = paths(&intent);
        let change =
            StoreChange { store: &*store, intent: &intent, at: &at, to: &to, may_be_missing: false, is_flush: false };
        assert!(matches!(
            change.act(false, KnownDirectories::default(), &mut Vec::new()).await,
            Err(StoreError::AlreadyExists { .. })
        ));
        assert_eq!(["from/f", "to/f"].map(|key| bucket.object(key).unwrap()), ["ours", "theirs"]);
    }

    /// Regression test: a failed delete used to be reported as done when the store then returned a different version
    /// for the same file.
    #[tokio::test]
    async fn interrupted_delete_is_done_only_if_nothing_is_there() {
        let bucket = Bucket::default();
        let store = bucket.mount("");
        let path = StorePath::parse("file").unwrap();
        let versions = PriorVersions { source: Some(b"another".to_vec()), target: None };
        let intent = intent(Action::Delete { path: "/file".into(), recursive: false }, versions);
        bucket.put_object("file", "content");
        assert_eq!(conclude(&*store, &intent).await, ChangedScope::Nothing);
        store.delete_file(&path).await.unwrap();
        assert_eq!(conclude(&*store, &intent).await, ChangedScope::Tree);
    }

    /// Regression test: an interrupted rename onto a file with identical content used to count as not done, so the
    /// client's retry reported a missing source.
    #[tokio::test]
    async fn interrupted_rename_may_leave_the_version_of_its_target_unchanged() {
        let bucket = Bucket::default();
        let store = bucket.mount("");
        let to = StorePath::parse("to").unwrap();
        bucket.put_object("to", "content");
        let version = store.stat(&to).await.unwrap().token.as_bytes().to_vec();
        let conclude_with_source = async |source: &[u8]| {
            let versions = PriorVersions { source: Some(source.to_vec()), target: Some(version.clone()) };
            conclude(&*store, &intent(rename_action(), versions)).await
        };
        assert_eq!(conclude_with_source(&version).await, ChangedScope::Name);
        assert_eq!(conclude_with_source(b"another").await, ChangedScope::Unknown);
        bucket.put_object("from", "content");
        assert_eq!(conclude_with_source(&version).await, ChangedScope::Nothing, "the source is still there");
    }
}
