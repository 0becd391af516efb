//! Adding, changing and removing mounts. A new mount or option is logged only after its under-store has passed a check.

use std::path::Path;
use std::time::Duration;

use citius_wire::{Failure, MountId, NamespacePath, Operation, Outcome, Secret, Status, shell_operand};
use tokio::sync::RwLockWriteGuard;
use tokio::time::timeout;

use super::Mounts;
use crate::failure;
use crate::namespace::resolve::PathEntry;
use crate::path_locks::{LockRequest, LockScope};
use crate::state::{Caller, Change, Mount, MountOptions, Overlay, Reply};
use crate::stored_attributes::Use;
use crate::stores::table::{folder_of, mount_spec, open_checked, store_spec};
use crate::view::SyncInterval;

/// How long an unmount waits for the mount's file attributes to be written to its bucket.
const STORE_ATTRIBUTES_TIMEOUT: Duration = Duration::from_secs(10);
/// The default permission mode of a mount whose credentials belong to one person. It keeps other users from reading
/// with those credentials.
const CLOSED_MODE: u32 = 0o700;
/// The most bytes in the names and values of a mount's options. A worker gets those of all mounts in one frame.
const OPTIONS_BYTES_MAX: usize = 64 << 10;

fn check_size_of_options(options: &[(String, Secret)]) -> Result<(), Failure> {
    let bytes: usize = options.iter().map(|(name, value)| name.len() + value.expose().len()).sum();
    if bytes > OPTIONS_BYTES_MAX {
        let kib = OPTIONS_BYTES_MAX >> 10;
        return Err(Failure::invalid(format!(
            "the options of the mount have {bytes} bytes, and their limit is {kib} KiB"
        )));
    }
    Ok(())
}

impl Mounts {
    /// Adds, changes or removes a mount.
    pub(crate) async fn change_mounts(&self, caller: Caller, operation: Operation) -> Result<Reply, Failure> {
        let (path, scope) = match &operation {
            Operation::MountAdd { path, .. } | Operation::MountRemove { path, .. } => (path, LockScope::Tree),
            // Lock only the mount point, not its subtree. Operations inside the mount hold locks too, and may be
            // waiting for the credentials that this change sets.
            Operation::MountSet { path, .. } => (path, LockScope::Name),
            other => unreachable!("{other:?} is not about mounts"),
        };
        let path = NamespacePath::parse(path)?;
        let request = [LockRequest { path: path.clone(), scope }];
        let _guard = self.resolver.wait_for_locks(&path, self.resolver.locks.lock(&request)).await?;
        if let Some(answer) =
            self.leader.state(|state| state.sessions().answer(caller).map(|answer| answer.cloned()))?
        {
            return answer;
        }
        match operation {
            Operation::MountAdd { uri, options, read_only, sync_interval_ms, mut permissions, .. } => {
                check_size_of_options(&options)?;
                self.check_unmounted(&path)?;
                self.check_no_file(&path).await?;
                self.settings.check_mount_keeps_settings(&path)?;
                let spec = mount_spec(&uri, options.clone(), read_only, sync_interval_ms)?;
                let store =
                    open_checked(self.leader.config.under_stores, &store_spec(&uri, &options, read_only), None).await?;
                self.check_outside_home(&uri).await?;
                let _no_new_jobs = self.check_no_job(&path, "mount").await?;
                if store.is_personal() {
                    permissions.get_or_insert_default().mode.get_or_insert(CLOSED_MODE);
                }
                let change = Change::MountAdd { path: path.to_string(), spec, permissions };
                let reply = self.leader.propose_mount(caller, change, store).await?;
                // Loads the permissions of the new root, which a listing of its parent shows. A failure is ignored
                // here, and reported by the first request in the mount.
                drop(self.resolver.stored.load(&[path.as_str()], Use::Name).await);
                Ok(reply)
            }
            Operation::MountSet { options, unset, read_only, sync_interval_ms, .. } => {
                let mount = self.mount_with(&path, options, &unset)?;
                self.set_mount(caller, mount, read_only, sync_interval_ms).await
            }
            _ => {
                let id = self.mount_at(&path);
                let is_forced = matches!(operation, Operation::MountRemove { force: true, .. });
                if id.is_some()
                    && let Err(failure) = self.store_attributes(&path).await
                    && !is_forced
                {
                    let message = format!(
                        "only the masters have some attributes of {path}, which would be lost ({failure}); add --force \
                         to remove the mount anyway"
                    );
                    return Err(Failure::new(Status::UnderStore, message));
                }
                let _no_new_jobs = if id.is_some() { Some(self.check_no_job(&path, "unmount").await?) } else { None };
                let dropped: Vec<_> = self.leader.state(|state| {
                    let deferred = state.pending().deferred_around(&path).map(|(at, _)| at);
                    deferred.filter(|at| state.tree().mount_of(at).map(|mount| mount.id) == id).collect()
                });
                if let Some(first) = dropped.first()
                    && !is_forced
                {
                    let message = format!(
                        "cannot unmount {path}: its bucket lacks a change of {first}; run `citius persist {}` first, or \
                         give the change up with `citius backlog discard {}`",
                        shell_operand(&path),
                        shell_operand(first)
                    );
                    return Err(Failure::new(Status::FileBusy, message));
                }
                let path = path.as_str().to_owned();
                let reply = self.leader.propose(Some(caller), Change::MountRemove { path }).await?;
                if let Some(first) = dropped.first() {
                    tracing::warn!(count = dropped.len(), %first, "the bucket of a removed mount never gets these mkdirs and deletes");
                }
                if let Some(id) = id {
                    self.resolver.view.cache.forget(id);
                }
                Ok(reply)
            }
        }
    }

    /// Logs the new options of `mount` and the other changes, if its under-store works with them.
    async fn set_mount(
        &self,
        caller: Caller,
        mount: Mount,
        read_only: Option<bool>,
        sync_interval_ms: Option<i64>,
    ) -> Result<Reply, Failure> {
        let spec = mount_spec(
            self.leader.stores.uri(&mount),
            mount.options.0.clone(),
            read_only.unwrap_or(mount.read_only),
            sync_interval_ms.or(Some(SyncInterval::chosen_ms(mount.sync_interval_ms))),
        )?;
        let previous_traffic = self.leader.stores.get(mount.id).and_then(|mounted| mounted.traffic().cloned());
        let store_spec = store_spec(&spec.uri, &spec.options.0, spec.read_only);
        let store = open_checked(self.leader.config.under_stores, &store_spec, previous_traffic).await?;
        if store.is_personal() {
            self.check_has_mode(&mount.path)?;
        }
        if spec.read_only && !mount.read_only {
            // The masters keep what the bucket does not take.
            drop(self.store_attributes(&mount.path).await);
        }
        let sync_interval_ms = sync_interval_ms.and(Some(spec.sync_interval_ms));
        let change =
            Change::MountSet { path: mount.path.into_string(), options: spec.options, read_only, sync_interval_ms };
        let reply = self.leader.propose_mount(caller, change, store).await?;
        // The new options may point to another endpoint or account, so cached metadata may be wrong.
        self.resolver.view.cache.changed_under(mount.id, "");
        Ok(reply)
    }

    /// Updates the repositories at, above or below `path` to the newest commits of their branches, and invalidates the
    /// mount's cached metadata. This is for stores such as the Hugging Face Hub. See [`Operation::UpdateRevisions`].
    pub(crate) async fn update_revisions(&self, path: &str) -> Result<Outcome, Failure> {
        let path = NamespacePath::parse(path)?;
        let mounted = self.leader.find_mount(&path)?;
        let updated = mounted.store()?.update_revisions(&mounted.store_path(&path)?).await;
        // Clear the mount's cached metadata even if the update failed, because some repositories may already show their
        // new revisions.
        self.resolver.view.cache.changed_under(mounted.id, "");
        drop(self.leader.recall_for_path(&mounted.path).await);
        let updated = updated.map_err(|error| failure::of_store("updating", &error, &path))?;
        let directories =
            updated.iter().map(|directory| mounted.namespace_path(directory.as_str()).map(NamespacePath::into_string));
        directories.collect::<Result<_, _>>().map(Outcome::Updated)
    }

    /// Fails if the mount has no permission mode, and so is open to all users. Call this before giving the mount one
    /// person's credentials, such as an access token, because everybody could otherwise read with them.
    fn check_has_mode(&self, path: &NamespacePath) -> Result<(), Failure> {
        if !self
            .leader
            .state(|state| state.tree().mount_of(path).is_some_and(|mount| state.modes().is_without_mode(mount)))
        {
            return Ok(());
        }
        let message = format!(
            "all users could read by this token: first run `citius chmod 700 {}`, or 755 to allow that",
            shell_operand(&path)
        );
        Err(Failure::invalid(message))
    }

    /// Writes the unsaved file attributes (such as owners and modes) of a mount to its bucket, before it is removed or
    /// becomes read-only.
    async fn store_attributes(&self, mount: &NamespacePath) -> Result<(), Failure> {
        let stored = self.resolver.stored.store_all(mount);
        let late = |_| Failure::new(Status::TimedOut, "the bucket does not take them in time");
        timeout(STORE_ATTRIBUTES_TIMEOUT, stored).await.map_err(late)?
    }

    /// Refuses to mount or unmount at a path on which a job is working. No job can be submitted while the returned
    /// guard is held.
    async fn check_no_job(&self, path: &NamespacePath, verb: &str) -> Result<RwLockWriteGuard<'_, ()>, Failure> {
        let guard = self.changing.write().await;
        let Some(id) = self.leader.state(|state| state.jobs().across(path).map(|job| job.id)) else { return Ok(guard) };
        let message = format!(
            "cannot {verb} {path}: job {id} works there; wait for it with `citius job watch {id}`, or run `citius job cancel {id}`"
        );
        Err(Failure::new(Status::FileBusy, message))
    }

    /// Checks that a new mount does not hide a file, and is not below one. An under-store that does not answer does not
    /// prevent the mount.
    async fn check_no_file(&self, path: &NamespacePath) -> Result<(), Failure> {
        let mut next = Some(path.clone());
        while let Some(at) = next {
            match self.resolver.resolve_uncached(&at).await.map(|resolved| resolved.entry) {
                Ok(PathEntry::MemoryFile(_) | PathEntry::StoredFile(_)) => {
                    let message = format!("{at} is a file: mount at a path that does not exist, or at a directory");
                    return Err(Failure::new(Status::NotADirectory, message));
                }
                Ok(PathEntry::Directory { .. }) => return Ok(()),
                Ok(PathEntry::Missing) | Err(_) => next = at.parent(),
            }
        }
        Ok(())
    }

    /// Refuses to mount the master's home (state) directory or a folder in it, because that would expose its secret
    /// keys and its Raft log.
    async fn check_outside_home(&self, uri: &str) -> Result<(), Failure> {
        let Some(home) = Path::new(folder_of(&self.leader.config.home_root)).parent() else { return Ok(()) };
        let resolved = (tokio::fs::canonicalize(home).await, tokio::fs::canonicalize(folder_of(uri)).await);
        match resolved {
            (Ok(home), Ok(folder)) if folder.starts_with(&home) => {
                let message = format!(
                    "{} belongs to the home of this Citius, which holds its keys: choose another folder",
                    folder.display()
                );
                Err(Failure::invalid(message))
            }
            _ => Ok(()),
        }
    }

    /// A copy of a mount, after setting `options` and removing `unset`.
    fn mount_with(
        &self,
        path: &NamespacePath,
        options: Vec<(String, Secret)>,
        unset: &[String],
    ) -> Result<Mount, Failure> {
        let mount = self.mount_at(path).and_then(|id| self.leader.state(|state| state.mounts().get(id).cloned()));
        let mount = mount.ok_or_else(|| {
            let message = format!("nothing is mounted at {path}: `citius mount ls` shows what is mounted where");
            Failure::new(Status::NotFound, message)
        })?;
        let is_same = |one: &str, other: &str| one.eq_ignore_ascii_case(other);
        let mut merged = self.leader.config.keyring.decrypted(&mount.options);
        for name in unset {
            let Some(at) = merged.iter().position(|(known, _)| is_same(known, name)) else {
                let known: Vec<&str> = merged.iter().map(|(known, _)| known.as_str()).collect();
                let message = format!("the mount at {path} has no option {name}; it has {}", known.join(", "));
                return Err(Failure::invalid(message.trim_end_matches("; it has ")));
            };
            merged.remove(at);
        }
        for (name, value) in options {
            match merged.iter_mut().find(|(known, _)| is_same(known, &name)) {
                Some((_, current)) => *current = value,
                None => merged.push((name, value)),
            }
        }
        check_size_of_options(&merged)?;
        Ok(Mount { options: MountOptions(merged), ..mount })
    }

    /// Refuses to mount at an existing mount point, before the under-store is contacted. The replicated state machine
    /// checks this again.
    fn check_unmounted(&self, path: &NamespacePath) -> Result<(), Failure> {
        match self.mount_at(path) {
            None => Ok(()),
            Some(_) if path.parent().is_none() => Err(Failure::new(
                Status::AlreadyExists,
                "/ is a mount already, and cannot be replaced: choose another path, such as /data",
            )),
            Some(_) => {
                let message = format!(
                    "{path} is a mount already: remove it first with `citius mount rm {}`, or choose another path",
                    shell_operand(&path)
                );
                Err(Failure::new(Status::AlreadyExists, message))
            }
        }
    }

    pub(super) fn mount_at(&self, path: &NamespacePath) -> Option<MountId> {
        self.leader.state(|state| match state.tree().resolve(path).ok()?.overlay {
            Overlay::Mount(mount) => Some(mount.id),
            _ => None,
        })
    }
}
