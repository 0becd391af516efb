//! A shortcut for batches that create many files in one directory of a local under-store, as the tasks of a job do.
//!
//! The files share one lock, one lookup of their directory and one command in the Raft log. The shortcut handles only
//! the simple case. If a file exists, is locked, is a retry or would be refused, the general path executes the
//! remaining operations one by one, and reports any errors.
//!
//! The general path is slower, because it looks up the directory and writes a command to the log for each file.

use std::sync::Arc;

use citius_wire::units::BLOCK_BYTES_DEFAULT;
use citius_wire::{
    Epoch, Failure, NAME_BYTES_MAX, NamespacePath, Operation, Outcome, Place, SUCCESS_MARKER, WriteType,
};

use crate::callers::may_be_guarded;
use crate::failure;
use crate::metadata_cache::Found;
use crate::namespace::batch_cache::BatchCache;
use crate::namespace::reading::INLINE_OPERATIONS_MAX;
use crate::namespace::resolve::relative_to_mount;
use crate::service::Service;
use crate::state::{Applied, Caller, Change, Command, CreateMany, NewFile, Reply};
use crate::stores::table::Mounted;
use crate::writes::writing::{CreateOptions, StartedWrite};

const _: () = assert!(NAME_BYTES_MAX <= u8::MAX as usize, "the command holds the length of a name in a byte");

/// Create operations that differ only in the last component of their paths.
struct Siblings<'a> {
    first_path: NamespacePath,
    directory: NamespacePath,
    options: CreateOptions<'a>,
    paths: Vec<&'a str>,
    names: Vec<&'a str>,
}

impl<'a> Siblings<'a> {
    /// Returns `None` unless the batch has at least two operations, and all are creates in one directory with the same
    /// options, normalized paths and no preconditions (`terms`). A `_SUCCESS` file also rules out the shortcut, because
    /// its create may have to wait. So does a path that may need special access checks.
    fn of(operations: &'a [Operation]) -> Option<Self> {
        let [first, _, ..] = operations else { return None };
        let (path, options) = CreateOptions::of(first).filter(|(_, options)| options.terms.is_none())?;
        let first_path = NamespacePath::parse(path).ok()?;
        let directory = first_path.parent()?;
        let prefix = first_path.as_str().strip_suffix(first_path.name()?)?;
        let mut paths = Vec::with_capacity(operations.len());
        let mut names = Vec::with_capacity(operations.len());
        for operation in operations {
            let (path, _) = CreateOptions::of(operation).filter(|(_, other)| *other == options)?;
            let is_plain = |name: &&str| directory.can_join(name) && *name != SUCCESS_MARKER && !may_be_guarded(path);
            names.push(path.strip_prefix(prefix).filter(is_plain)?);
            paths.push(path);
        }
        Some(Self { first_path, directory, options, paths, names })
    }

    /// The paths relative to their mount.
    fn store_paths(&self, mounted: &Mounted) -> impl Iterator<Item = &'a str> {
        let start = self.first_path.as_str().len() - relative_to_mount(mounted, &self.first_path).len();
        self.paths.iter().map(move |path| &path[start..])
    }
}

impl Service {
    /// Whether a batch is likely to take the shortcut, and is small enough to run directly on an RPC thread.
    pub(crate) fn is_quick(&self, operations: &[Operation]) -> bool {
        operations.len() <= INLINE_OPERATIONS_MAX
            && Siblings::of(operations).is_some_and(|siblings| self.local_mount_of(&siblings.directory).is_some())
    }

    /// Executes the first operations of a batch, as far as the shortcut applies, and returns their results.
    pub(super) async fn create_many(
        &self,
        user: &citius_wire::User,
        first: Caller,
        operations: &[Operation],
    ) -> Option<Vec<Result<Outcome, Failure>>> {
        // The shortcut is not used if any file needs a log entry for its permissions.
        let is_plain = |path: &str| NamespacePath::parse(path).is_ok_and(|path| !self.access.needs_claim(user, &path));
        let has_none = |siblings: &Siblings<'_>| {
            !self.access.needs_claim(user, &siblings.first_path)
                && (!self.leader.state(|state| state.has_added_users())
                    || siblings.paths.iter().all(|path| is_plain(path)))
        };
        let siblings = Siblings::of(operations).filter(has_none)?;
        let mounted = self.local_mount_of(&siblings.directory)?;
        let _guard = self.resolver.locks.try_lock_siblings(&siblings.directory, &siblings.paths)?;
        let create = self.prepare_many(&siblings, &mounted).await?;
        let command = Command { caller: Some(first), change: Change::CreateMany(Box::new(create.clone())) };
        let all_fail = |failure| vec![Err(failure); operations.len()];
        // The capabilities are signed while the log is synced, and handed out only if the files were created.
        let grant = |epoch| self.grant_writes(user, &create, epoch, siblings.store_paths(&mounted));
        let expected = self.leader.state(|state| state.ring().epoch);
        let (logged, granted) = futures::join!(self.leader.raft.propose(command.encode()), async { grant(expected) });
        match logged {
            Ok(Ok(Applied { reply: Reply::CreatedMany { count, epoch }, .. })) => {
                let mut results = if epoch == expected { granted } else { grant(epoch) }.unwrap_or_else(all_fail);
                results.truncate(count as usize);
                self.writes.abort_late_creates(first.client, &results).await;
                Some(results)
            }
            Ok(_) => None,
            Err(error) => Some(all_fail(failure::of_log(&error))),
        }
    }

    fn local_mount_of(&self, directory: &NamespacePath) -> Option<Arc<Mounted>> {
        let mounted = self.leader.stores.get(self.leader.state(|state| Some(state.mount_of(directory)?.id))?)?;
        mounted.open()?.local().is_some().then_some(mounted)
    }

    /// Builds the log command that creates the leading files of the batch. It stops before the first name that exists
    /// in the replicated state or in the under-store.
    async fn prepare_many(&self, siblings: &Siblings<'_>, mounted: &Mounted) -> Option<CreateMany> {
        let Siblings { first_path, directory, names, .. } = siblings;
        let CreateOptions { overwrite, write_type, block_bytes, .. } = siblings.options;
        mounted.check_writable(first_path).ok()?;
        if !self.mounts.store_access.faulty_workers(mounted.id).is_empty() {
            return None;
        }
        if write_type == WriteType::AsyncThrough {
            self.flusher.check_backlog_room(first_path).ok()?;
        }
        // A file that has vanished from the under-store may have left its TTL behind. Only the general path removes
        // such a TTL.
        let has_ttl = |path: &&str| {
            NamespacePath::parse(path).is_ok_and(|path| self.leader.state(|state| state.has_settled_ttl(&path)))
        };
        if self.leader.state(|state| state.ttl_count() > 0) && siblings.paths.iter().any(has_ttl) {
            return None;
        }
        // Check the replicated state before the under-store. In the other order, a file that is persisted between the
        // two checks would be missed by both.
        let names = &names[..self.leader.state(|state| state.count_unused(directory, names))];
        let batch_cache = BatchCache::new(names.len(), self.leader.key_prefix());
        let parent = self.resolver.load_directory(directory).await;
        let (mount, opened) = parent.opened.filter(|(mount, _)| *mount == mounted.id)?;
        let names = &names[..opened.count_missing(names)];
        let mut files = Vec::with_capacity(names.len());
        for (name, store_path) in names.iter().zip(siblings.store_paths(mounted)) {
            self.resolver.drop_cached_unless(mounted, store_path, Some(&Found::Nothing));
            let key = batch_cache.new_file_key().ok()?;
            let place = Place::of_path(mount, store_path);
            files.push(NewFile { key, place, name_bytes: name.len() as u8 });
        }
        (!files.is_empty()).then(|| CreateMany {
            directory: directory.as_str().to_owned(),
            mount,
            write_type,
            block_bytes: if block_bytes == 0 { BLOCK_BYTES_DEFAULT } else { block_bytes },
            overwrite,
            lease_ms: self.leader.config.lease_ms,
            names: names.concat(),
            files,
        })
    }

    /// Issues the capabilities for the files of a command.
    fn grant_writes<'a>(
        &self,
        user: &citius_wire::User,
        create: &CreateMany,
        epoch: Epoch,
        store_paths: impl Iterator<Item = &'a str>,
    ) -> Result<Vec<Result<Outcome, Failure>>, Failure> {
        let CreateMany { mount, write_type, block_bytes, .. } = *create;
        let grantor = self.writes.write_grantor(user)?;
        let outcomes = create.files.iter().zip(store_paths).map(|(&NewFile { key: file, place, .. }, path)| {
            Ok(Outcome::Created(grantor.grant(StartedWrite {
                file,
                mount,
                place,
                epoch,
                block_bytes,
                write_type,
                path: path.to_owned(),
            })))
        });
        Ok(outcomes.collect())
    }
}
