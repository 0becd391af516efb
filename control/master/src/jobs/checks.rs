//! Keeps jobs from losing data. A job is checked when it is submitted, and each of its deletes is checked again while
//! the affected paths are locked.

use citius_wire::{
    Failure, FileKey, JobKind, JobOperation, JobSpec, LinkEnd, Moved, NamespacePath, Status, TtlAction, shell_operand,
};

use super::Jobs;
use crate::callers::{Links, Principal};
use crate::changes::settings::ttl_paths;
use crate::failure;
use crate::namespace::resolve::{PathEntry, ResolvedPath, not_found};
use crate::state::{Change, JobChange};
use crate::stores::table::Mounted;
use crate::view::{AgeLimit, FoundFile, Likely};

/// Limits for the parallelism and the timeout of a job. For a load job, the parallelism is the number of blocks in
/// flight. For other jobs it is a number of worker threads, so its limit is lower.
const BLOCKS_IN_FLIGHT_MAX: u16 = 4096;
const THREADS_MAX: u16 = 256;
const TIMEOUT_MS_MAX: u64 = 366 * 24 * 3_600_000;

impl Jobs {
    /// Checks a job of a user.
    pub(super) async fn check_job(&self, spec: &JobSpec) -> Result<(), Failure> {
        if matches!(spec.kind, JobKind::Expire(_) | JobKind::Recompute(_)) {
            return Err(Failure::invalid(format!("only the cluster itself submits {} jobs", spec.kind.name())));
        }
        let parallelism_max = if spec.kind == JobKind::Load { BLOCKS_IN_FLIGHT_MAX } else { THREADS_MAX };
        if !(1..=parallelism_max).contains(&spec.parallelism) || !(1..=TIMEOUT_MS_MAX).contains(&spec.timeout_ms) {
            return Err(Failure::invalid(format!(
                "this job needs a parallelism of 1 to {parallelism_max}, and a timeout of 1 ms to a year"
            )));
        }
        let deletes_later = spec.ttl.is_some_and(|ttl| ttl.action == TtlAction::Delete);
        if deletes_later && spec.targets.is_empty() {
            return Err(Failure::invalid(
                "only copies can get a TTL that deletes: for other paths, use `citius ttl set`",
            ));
        }
        if spec.kind == JobKind::Move && spec.paths.len() > 1 {
            return Err(Failure::invalid("a move takes one path: submit a job for each"));
        }
        if let Some(ttl) = spec.ttl {
            self.settings.check_ttl_action(ttl_paths(spec), ttl.action)?;
        }
        self.resolver.check_no_overlap(spec).await?;
        for (from, to) in spec.paths.iter().zip(&spec.targets) {
            let from = NamespacePath::parse(from)?;
            let to = NamespacePath::parse(to)?;
            if spec.kind == JobKind::Move {
                self.check_move(&from, &to, spec.overwrite).await?;
            } else if deletes_later
                && matches!(self.resolver.resolve_uncached(&to).await?.entry, PathEntry::Directory { .. })
            {
                return Err(Failure::invalid(format!(
                    "the TTL would also delete what {to} holds already: copy to a new directory"
                )));
            }
        }
        Ok(())
    }

    /// Prepares an operation that locks its paths; `None` if there is nothing to do.
    pub(crate) async fn prepare_job_operation(
        &self,
        principal: &Principal,
        operation: &JobOperation,
        path: &NamespacePath,
    ) -> Result<Option<Change>, Failure> {
        match operation {
            JobOperation::SetTtl(_, ttl) => {
                if let Some(ttl) = ttl {
                    self.resolver.resolve_existing(path).await?;
                    self.settings.check_ttl_action(&[path.to_string()], ttl.action)?;
                    self.access.log_ttl_owner(principal, path, *ttl).await?;
                }
                Ok(Some(Change::from(JobChange::SetTtl(path.to_string(), *ttl))))
            }
            JobOperation::DeleteExpired(_) if self.leader.state(|state| state.metadata().is_expired(path)) => {
                self.intents.prepare_delete(path, true, Links::Followed, AgeLimit::Zero, None).await.map(Some)
            }
            JobOperation::DeleteExpired(_) => {
                Err(Failure::new(Status::NotFound, format!("{path} has no TTL that has ended")))
            }
            JobOperation::DeleteMoved(moved) => self.prepare_delete_moved(moved, path).await,
            _ => unreachable!("it locks no path"),
        }
    }

    /// Checks a move job by the rules of a rename. If the move would overwrite a file, this also checks that source and
    /// target are not the same file seen through two mounts.
    async fn check_move(&self, from: &NamespacePath, to: &NamespacePath, overwrite: bool) -> Result<(), Failure> {
        let mount = self
            .leader
            .state(|state| state.mounts().iter().map(|mount| &mount.path).find(|at| at.is_under(from)).cloned());
        if let Some(at) = mount {
            return Err(Failure::invalid(format!("cannot move {from}: {at} is a mount; move the paths in it instead")));
        }
        let source = self.resolver.resolve_uncached(from).await?;
        let target = self.resolver.resolve_uncached(to).await?;
        source.mounted.check_writable(from)?;
        target.mounted.check_writable(to)?;
        let is_directory = |entry: &PathEntry| matches!(entry, PathEntry::Directory { .. });
        match (&source.entry, &target.entry) {
            (PathEntry::Missing, _) => Err(not_found(from)),
            (_, PathEntry::Missing) => {
                let parent = to.parent().unwrap_or_else(NamespacePath::root);
                self.resolver.resolve_existing_or_written(&parent, AgeLimit::Zero, Likely::DirectoryOrNothing).await?;
                check_no_inner_link(&source.mounted, from).await
            }
            (old, new) if !overwrite || is_directory(old) || is_directory(new) => {
                let text = format!(
                    "{to} already exists: only a file can replace a file, and only with --force; delete it first"
                );
                Err(Failure::new(Status::AlreadyExists, text))
            }
            _ => match self.resolver.stat_uncached(&target.mounted, to).await?.file() {
                Some(stored) => self.check_distinct(&source, from, stored).await,
                None => Ok(()),
            },
        }
    }

    async fn prepare_delete_moved(&self, moved: &Moved, from: &NamespacePath) -> Result<Option<Change>, Failure> {
        let kept = |status, why: &str| Err(Failure::new(status, format!("{from} was not removed: {why}")));
        let to = NamespacePath::parse(&moved.to)?;
        let copy = self.resolver.resolve_uncached(&to).await?;
        // Check for a writer before resolving the source. The source's path is locked, so no new write can begin, but a
        // write that is already open could still replace the file.
        let has_writer = self.leader.has_writer(from);
        let source = self.resolver.resolve_uncached(from).await?;
        // In a local-folder under-store, the copy gets a new version when the move sets its permissions. So also accept
        // the other versions that the store knows to have the same content.
        let has_content_of =
            |file: &FoundFile, version| file.version == version || copy.versions_of_content(&to).contains(&version);
        match (moved.versions, &source.entry, &copy.entry) {
            (_, PathEntry::Missing, _) => return Ok(None),
            _ if has_writer => return kept(Status::FileBusy, "it is being written; move it again afterwards"),
            (None, PathEntry::Directory { .. }, PathEntry::Directory { .. }) => {}
            (Some((read, written)), entry, PathEntry::StoredFile(copy)) if has_content_of(copy, written) => match entry
            {
                PathEntry::StoredFile(file) if file.version == read => {}
                // The source was not yet persisted when it was copied. If both mounts show the same folder, the stored
                // file at the source's path may be the copy itself, and deleting it would lose the data.
                entry if self.was_written_as(entry, read) => self.check_distinct(&source, from, copy).await?,
                _ => {
                    return kept(
                        Status::VersionChanged,
                        "it has changed since it was copied; move it again with --force",
                    );
                }
            },
            _ => return kept(Status::Conflict, &format!("its copy {} is missing or has changed", moved.to)),
        }
        if is_behind_link(&source.mounted, &NamespacePath::parse(&moved.root)?, from).await? {
            return kept(
                Status::Unsupported,
                "it lies behind a symbolic link; it was copied, so remove the link yourself",
            );
        }
        self.intents.prepare_delete_of(&source, from, false, AgeLimit::Zero).await.map(Some)
    }

    /// Whether this is the file that was written under `key`, which may have been persisted since.
    fn was_written_as(&self, entry: &PathEntry, key: FileKey) -> bool {
        match entry {
            PathEntry::MemoryFile(file) => file.written.key == key,
            PathEntry::StoredFile(file) => {
                self.leader.state(|state| state.write_outcomes().is_persisted_as(key, file.version))
            }
            PathEntry::Missing | PathEntry::Directory { .. } => false,
        }
    }

    /// Fails if the under-store's file at `from` cannot be told apart from `target`.
    async fn check_distinct(
        &self,
        source: &ResolvedPath,
        from: &NamespacePath,
        target: &FoundFile,
    ) -> Result<(), Failure> {
        let found = self.resolver.stat_uncached(&source.mounted, from).await?;
        if found.file().is_some_and(|file| file.token == target.token && file.modified_ms == target.modified_ms) {
            return Err(Failure::invalid(format!(
                "{from} was not moved: its target seems to be the same file, under another mount"
            )));
        }
        Ok(())
    }
}

/// Whether `path` lies behind a symbolic link, and so does not belong to the moved tree at `root`.
async fn is_behind_link(mounted: &Mounted, root: &NamespacePath, path: &NamespacePath) -> Result<bool, Failure> {
    // A mount may have been added inside the tree since the move began.
    let top = mounted.store_path(if root.is_under(&mounted.path) { root } else { &mounted.path })?;
    let found = mounted.store()?.is_behind_link(&top, &mounted.store_path(path)?).await;
    found.map_err(|error| failure::of_store("looking at", &error, path))
}

/// Refuses to move a tree that contains a symbolic link to a path in the same tree. The move could delete the link's
/// target before it has copied the data through the link.
async fn check_no_inner_link(mounted: &Mounted, root: &NamespacePath) -> Result<(), Failure> {
    let store = mounted.store()?;
    let found = store.find_inner_link(&mounted.store_path(root)?).await;
    let Some(link) = found.map_err(|error| failure::of_store("looking at", &error, root))? else { return Ok(()) };
    let link = NamespacePath::parse(&format!("{root}/{}", link.display()))?;
    let stat = store.stat(&mounted.store_path(&link)?).await;
    let reason = if stat.is_ok_and(|stat| stat.own.link.is_some_and(|link| link.end == LinkEnd::Nowhere)) {
        format!("to nothing, which cannot be copied; first run `citius rm {}`", shell_operand(&link))
    } else {
        "into it, and would break; use `citius cp -r`, which copies the targets of links, and then `citius rm -r`"
            .into()
    };
    Err(Failure::invalid(format!("cannot move {root} to another mount: {link} is a symbolic link {reason}")))
}
