//! Refuses to copy or move a tree into itself, or a file onto itself, when several namespace paths lead to the same
//! data.
//!
//! Local folders are compared by inode. Other under-stores have no unique id, and many addresses, schemes and options
//! can lead to the same store. So if the paths within two such stores overlap, the master checks whether both show the
//! same version of some file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use citius_understore::{Stat, StorePath, UnderStore};
use citius_wire::{ExitCode, Failure, JobKind, JobSpec, MountId, NamespacePath, Outcome, Status};
use futures::StreamExt;
use hashbrown::HashMap;
use tokio::sync::Semaphore;

use super::Resolver;
use super::resolve::PathEntry;
use crate::callers::hiding_name;
use crate::folders::{LINK_SEARCH_TIMEOUT, folder_of_store, is_copy_into_source};
use crate::state::{Change, PriorVersions};
use crate::stores::table::{CHECK_TIMEOUT, Mounted};

/// Limit for the directories that are listed to find a sample file, which is used to test whether two mounts show the
/// same store.
const LISTINGS_MAX: usize = 16;
/// Bounds the threads that compare folders, whose file system may stop answering.
static FOLDER_THREADS: Semaphore = Semaphore::const_new(8);

/// The results of [`is_same_store`] for the mounts of one job.
type KnownStores = HashMap<(MountId, MountId), Option<bool>>;

/// One of the two paths that are checked for overlap, with its under-store.
struct Side<'a> {
    path: &'a NamespacePath,
    mounted: Arc<Mounted>,
    store: Arc<dyn UnderStore>,
}

impl Resolver {
    /// Checks that no target of a job is its source or lies inside it. The mounts below both paths are checked too.
    pub(crate) async fn check_no_overlap(&self, spec: &JobSpec) -> Result<(), Failure> {
        let mounts: Vec<_> = self.leader.state(|state| state.mounts().iter().map(|mount| mount.path.clone()).collect());
        let below = |top: &NamespacePath| -> Vec<_> {
            mounts.iter().filter(|at| *at != top && at.is_under(top)).cloned().collect()
        };
        let mut known = KnownStores::new();
        for (from, to) in spec.paths.iter().zip(&spec.targets) {
            let from = NamespacePath::parse(from)?;
            let to = NamespacePath::parse(to)?;
            if to.is_under(&from) {
                return Err(into_itself(spec.kind, &from, &to));
            }
            if spec.overwrite {
                self.check_target_spares_source(spec.kind, &from, &to).await?;
            }
            let mut sources = below(&from);
            let mut targets = vec![to.clone()];
            sources.push(from.clone());
            for mount in below(&to) {
                // The job writes into a mount below the target only if the source has a directory at the same relative
                // path. Other mounts need no check.
                let origin = NamespacePath::parse(&format!("{from}/{}", mount.relative_to(&to).unwrap_or_default()))?;
                if self.is_directory(&origin).await? {
                    targets.push(mount);
                }
            }
            for source in &sources {
                for target in &targets {
                    let advice = match self.is_inside(target, source, &mut known).await? {
                        Some(false) => continue,
                        Some(true) => "choose another destination",
                        None => "if their mounts are on different servers, write any file into the empty one first",
                    };
                    let relation = match self.is_directory(source).await? {
                        true => format!("{from} into itself: {target} leads into {source}"),
                        false => format!("{from} to itself: {target} is the same file"),
                    };
                    let text = format!("cannot {} {relation}, through a mount or a link; {advice}", spec.kind.name());
                    return Err(Failure::invalid(text));
                }
            }
        }
        Ok(())
    }

    /// Refuses to merge a tree into one of its ancestors if part of it would land inside the source. For example,
    /// merging `m/m` into `m` would move `m/m/m` to `m/m`.
    async fn check_target_spares_source(
        &self,
        kind: JobKind,
        from: &NamespacePath,
        to: &NamespacePath,
    ) -> Result<(), Failure> {
        let Some(way_down) = from.relative_to(to) else { return Ok(()) };
        let inner = NamespacePath::parse(&format!("{from}/{way_down}"))?;
        if !self.is_directory(&inner).await? {
            return Ok(());
        }
        let text =
            format!("cannot {} {from} into itself: {inner} would replace it; choose another destination", kind.name());
        Err(Failure::invalid(text))
    }

    /// Refuses to rename a symbolic link over its own target, which would destroy the file and leave only the link.
    /// Comparing version tokens detects this, because in a local-folder under-store they contain the inode number.
    pub(crate) fn check_rename_of_link(
        &self,
        from: &NamespacePath,
        to: &NamespacePath,
        rename: &Change,
    ) -> Result<(), Failure> {
        if let Change::IntentBegin { mount, versions: PriorVersions { source, target }, .. } = rename
            && source.as_ref().is_some_and(|token| !token.is_empty())
            && source == target
            && from != to
            && self.leader.state(|state| state.tree().mount_of(to).is_some_and(|other| other.id == *mount))
            && self.leader.stores.find(*mount)?.folder().is_some()
        {
            let text =
                format!("cannot move {from} to itself: {to} is the same file, through a link; remove the link instead");
            return Err(Failure::invalid(text));
        }
        Ok(())
    }

    /// Returns the target of the symbolic link at `path`, as the under-store reports it. See
    /// [`citius_wire::Operation::LinkTarget`].
    pub(crate) async fn link_target(&self, path: &NamespacePath) -> Result<Outcome, Failure> {
        if let Some(target) = self.link_target_in_label(path).await? {
            return Ok(Outcome::LinkTarget(Some(target)));
        }
        let mounted = self.leader.find_mount(path)?;
        let target = mounted.store()?.link_target(&mounted.store_path(path)?).await;
        target.map(Outcome::LinkTarget).map_err(|error| crate::failure::of_store("looking at", &error, path))
    }

    /// Whether `path` equals `top` or lies inside it, judged by where both are stored. Returns `None` if their mounts
    /// have the same bucket or server name, but no sample file could be compared to confirm that it is the same store.
    async fn is_inside(
        &self,
        path: &NamespacePath,
        top: &NamespacePath,
        known: &mut KnownStores,
    ) -> Result<Option<bool>, Failure> {
        let inner = self.side(path)?;
        let outer = self.side(top)?;
        match (folder_of_store(&*inner.store), folder_of_store(&*outer.store)) {
            (Some(inner_folder), Some(outer_folder)) => {
                // Stat both paths through their under-stores first. If a file system hangs, these calls time out with
                // an error that names it.
                self.is_directory(path).await?;
                self.is_directory(top).await?;
                let from = outer.below(&outer_folder);
                let to = inner.below(&inner_folder);
                let compared = compare_folders(move || is_copy_into_source(&from, &to, Some(&outer_folder))).await;
                compared.map(Some).ok_or_else(|| {
                    let text =
                        format!("the folders of {top} and {path} do not answer: check them with `citius mount check`");
                    Failure::new(Status::TimedOut, text)
                })
            }
            (None, None) if inner.key().starts_with(outer.key()) => {
                let mounts = (inner.mounted.id, outer.mounted.id);
                if self.is_one_kind([inner.scheme(), outer.scheme()]) && !known.contains_key(&mounts) {
                    known.insert(mounts, is_same_store(&inner, &outer).await);
                }
                Ok(known.get(&mounts).copied().unwrap_or(Some(false)))
            }
            _ => Ok(Some(false)),
        }
    }

    fn is_one_kind(&self, schemes: [&str; 2]) -> bool {
        let mut backends = self.leader.config.under_stores.backends();
        schemes[0] == schemes[1]
            || backends.any(|backend| schemes.iter().all(|scheme| backend.schemes().contains(scheme)))
    }

    /// Whether a path is a directory. Only an outage is an error here, because the job reports other errors for each
    /// path later.
    async fn is_directory(&self, path: &NamespacePath) -> Result<bool, Failure> {
        match self.resolve_uncached(path).await {
            Err(failure) if failure.status.exit_code() == ExitCode::Unavailable => Err(failure),
            resolved => Ok(resolved.is_ok_and(|resolved| matches!(resolved.entry, PathEntry::Directory { .. }))),
        }
    }

    fn side<'a>(&self, path: &'a NamespacePath) -> Result<Side<'a>, Failure> {
        let mounted = self.leader.find_mount(path)?;
        Ok(Side { path, store: Arc::clone(mounted.store()?), mounted })
    }
}

impl Side<'_> {
    /// Returns this path on the local file system. `root` is the local folder behind its mount.
    fn below(&self, root: &Path) -> PathBuf {
        root.components().chain(Path::new(self.mounted.relative(self.path)).components()).collect()
    }

    /// Returns the path within the whole bucket or server. Citius adds a suffix to the name of a directory if an object
    /// has the same name. That suffix is removed here.
    fn key(&self) -> PathBuf {
        let names = self.mounted.relative(self.path).split('/');
        self.root().join(names.map(|name| hiding_name(name).unwrap_or(name)).collect::<PathBuf>())
    }

    fn scheme(&self) -> &str {
        self.mounted.uri_shown.split(':').next().unwrap_or_default()
    }

    /// The bucket or server in the URI of the mount.
    fn authority(&self) -> &str {
        self.mounted.uri_shown.split('/').nth(2).unwrap_or_default()
    }

    /// The path in the URI of the mount.
    fn root(&self) -> &Path {
        Path::new(self.mounted.uri_shown.splitn(4, '/').nth(3).unwrap_or_default())
    }

    /// Converts a path within the whole bucket or server to a path relative to this mount.
    fn store_path(&self, path: &Path) -> Option<StorePath> {
        StorePath::parse(path.strip_prefix(self.root()).ok()?.to_str()?).ok()
    }

    /// Finds any file below `top`, a path within the whole bucket or server. Gives up after `LISTINGS_MAX` listings.
    async fn find_file(&self, top: &Path) -> Option<PathBuf> {
        let mut pending = vec![top.to_owned()];
        for _ in 0..LISTINGS_MAX {
            let dir = pending.pop()?;
            let Some(Ok(page)) = self.store.list(&self.store_path(&dir)?, "").next().await else { continue };
            if let Some(file) = page.entries.iter().find(|entry| entry.stat.is_file()) {
                return Some(dir.join(&file.name));
            }
            pending.extend(page.entries.iter().map(|entry| dir.join(&entry.name)));
        }
        None
    }

    /// Stats a path of the bucket or server. Returns `Some(None)` if it is missing, and `None` if the store gives no
    /// answer.
    async fn stat(&self, path: &Path) -> Option<Option<Stat>> {
        match self.store.stat(&self.store_path(path)?).await {
            Ok(stat) => Some(Some(stat)),
            Err(error) => (error.status() == Status::NotFound).then_some(None),
        }
    }
}

/// Whether two mounts are backed by the same bucket or server. Both must use the same kind of store, and the root path
/// of one must contain that of the other. Returns `None` if the bucket or server names match, but the mount options
/// differ and no sample file could be compared.
async fn is_same_store(one: &Side<'_>, other: &Side<'_>) -> Option<bool> {
    let has_same_name = one.authority() == other.authority();
    if has_same_name && one.mounted.spec.options == other.mounted.spec.options {
        return Some(true);
    }
    // A server can have many host names, but a bucket has only one name, so different names mean different buckets.
    // Decide this now, because the comparison of a sample file below cannot tell a bucket from its replica.
    let [bucket, other_bucket] = [one, other].map(|side| side.authority().split(['.', '@']).next());
    if !one.store.capabilities().real_directories && bucket != other_bucket {
        return Some(false);
    }
    let shared = if one.root().starts_with(other.root()) { one.root() } else { other.root() };
    for side in [other, one] {
        if let Some(file) = side.find_file(shared).await
            && let Some((seen, seen_by_other)) = one.stat(&file).await.zip(other.stat(&file).await)
        {
            return Some(seen == seen_by_other);
        }
    }
    (!has_same_name).then_some(false)
}

/// Runs a comparison on a thread that may block. `None` if it takes too long.
async fn compare_folders<T: Send + 'static>(compare: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let compared = async {
        let permit = FOLDER_THREADS.acquire().await.ok()?;
        let compare = move || {
            let _permit = permit;
            compare()
        };
        tokio::task::spawn_blocking(compare).await.ok()
    };
    tokio::time::timeout(LINK_SEARCH_TIMEOUT + CHECK_TIMEOUT, compared).await.ok()?
}

pub(crate) fn into_itself(kind: JobKind, from: &NamespacePath, to: &NamespacePath) -> Failure {
    let text = format!("cannot {} {from} into itself as {to}: choose another destination", kind.name());
    Failure::invalid(text)
}
