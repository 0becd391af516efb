//! Checks the file permissions that each operation needs in addition to the user's role, and removes from results what
//! the user may not see.

use std::sync::Arc;

use citius_understore::KeptAttributes;
use citius_wire::{
    AccessOperation, Account, Attributes, Claiming, Claims, ClientId, EntryKind, Failure, FileInfo, FileKey,
    JobOperation, JobSpec, LineageOperation, Link, LinkEnd, NamespacePath, ObjectChange, ObjectOperation, Opened,
    Operation, Origin, Outcome, OwnAttributes, READ, Rule, SEARCH, Status, TtlAction, UploadName, User, UserRole,
    WRITE, WorkersOutcome, WriteTerms,
};

use super::Access;
use super::hidden_directories::PathUse;
use crate::callers::{Parts, Principal, Viewer, denied};
use crate::leader::OpenWrite;
use crate::namespace::real_links::LastName;
use crate::state::{Action, Change, Mount, Overlay, Rights, State, split};
use crate::stored_attributes::Use;

impl Access {
    /// Checks that a user may list a directory.
    pub(crate) async fn authorize_listing(&self, principal: &Principal, path: &str) -> Result<(), Failure> {
        self.resolver.read_permissions(&[path], Use::Contents).await?;
        self.resolver.read_real_modes(&principal.user, &[path]).await?;
        self.check_hidden_directory(path, PathUse::ReadOrRemove)?;
        self.leader.check_current(principal)?;
        let rule = Rule::of_listing(path);
        self.check_rule(&principal.user, &rule)?;
        self.check_behind_links(&principal.user, path, rule.rights, LastName::Followed).await
    }

    /// Checks that the user also has the `wanted` rights where `path` leads through the real links of a folder.
    async fn check_behind_links(&self, user: &User, path: &str, wanted: u8, last: LastName) -> Result<(), Failure> {
        if user.is_superuser() {
            return Ok(());
        }
        let Some(real) = Box::pin(self.resolver.behind_links(&NamespacePath::parse(path)?, last)).await? else {
            return Ok(());
        };
        self.resolver.read_real_modes(user, &[real.as_str()]).await?;
        // The message does not name the real path, which may come from a link in a private directory.
        self.leader.check_rights(user, real.as_str(), wanted).map_err(|_| {
            denied(format!("{path} leads through a symbolic link to a path that is closed to {}", user.name))
        })
    }

    /// Describes a real link of a folder by itself, as one that Citius does not follow, if the user may not reach its
    /// target. `info` is about `path`.
    pub(crate) async fn hide_closed_target(&self, user: &User, path: &str, info: &mut FileInfo) {
        let Some(&link) = info.own.link.as_deref() else { return };
        if self.check_behind_links(user, path, 0, LastName::Followed).await.is_ok() {
            return;
        }
        let Attributes { owner, group, .. } = *info.attributes.take().unwrap_or_default();
        *info = FileInfo {
            path: std::mem::take(&mut info.path),
            kind: EntryKind::File,
            length: link.length,
            modified_ms: link.modified.ms,
            version: FileKey([0; 16]),
            block_bytes: 0,
            attributes: (owner.is_some() || group.is_some())
                .then(|| Attributes { owner, group, ..Attributes::default() }.into()),
            has_acl: false,
            own: OwnAttributes {
                link: Some(Link { end: LinkEnd::Outside, ..link }.into()),
                ..OwnAttributes::default()
            },
            etag: None,
            ..*info
        };
    }

    /// Refuses a user's change behind a real link of a folder. Its permissions would be recorded for the wrong path.
    async fn check_not_behind_link(&self, path: &NamespacePath) -> Result<(), Failure> {
        if self.resolver.behind_links(path, LastName::Kept).await?.is_none() {
            return Ok(());
        }
        Err(denied(format!("{path} lies behind a symbolic link: change it by its real path, or on a POSIX mount")))
    }

    /// Checks an operation's access rule: the user must have `rights` on the first path, and be able to traverse to the
    /// second.
    fn check_rule(&self, user: &User, Rule { paths, rights, .. }: &Rule<'_>) -> Result<(), Failure> {
        paths
            .iter()
            .flatten()
            .zip([*rights, 0])
            .try_for_each(|(path, wanted)| self.leader.check_rights(user, path, wanted))
    }

    /// Checks the file permissions that an operation needs. The user's cluster-wide role is checked elsewhere. For a
    /// change, the paths must be locked. The right to create a name is checked later, by [`Self::claim_name`].
    pub(crate) async fn authorize(&self, principal: &Principal, operation: &Operation) -> Result<(), Failure> {
        Parts::of(principal).check(operation)?;
        if self.leader.stores.has_folder_permissions() || self.leader.stores.has_remote() {
            Box::pin(self.read_permissions_for(principal, operation)).await?;
        }
        self.leader.check_current(principal)?;
        self.check_hidden_directories(operation)?;
        if let Operation::Job(job) = operation
            && let JobOperation::DeleteExpired(path) = &**job
        {
            return Box::pin(self.authorize_expiry(&NamespacePath::parse(path)?)).await;
        }
        if principal.user.is_superuser() {
            return Ok(());
        }
        Box::pin(self.resolver.read_real_modes(&principal.user, &paths_of(operation))).await?;
        self.check_rule(&principal.user, &operation.rule())?;
        if let Some(path) = path_decided_by_label(operation).filter(|_| self.leader.stores.has_remote()) {
            Box::pin(self.learn_label(&NamespacePath::parse(path)?)).await?;
            self.check_rule(&principal.user, &operation.rule())?;
        }
        Box::pin(self.authorize_further(principal, operation)).await
    }

    async fn learn_label(&self, path: &NamespacePath) -> Result<(), Failure> {
        let mounted = self.leader.find_mount(path)?;
        let is_written = |state: &State| state.tree().resolve(path).is_ok_and(|found| found.overlay != Overlay::None);
        if self.leader.state(|state| !state.entries().is_bucket(mounted.id) || is_written(state)) {
            return Ok(());
        }
        let resolved = self.resolver.resolve(path).await?;
        self.resolver.require_label(&resolved, path).await
    }

    /// Rechecks the caller's token and permissions after an operation may have waited. The user may have lost a right
    /// meanwhile, or a rename may have put other files at the operation's paths.
    pub(crate) async fn authorize_again(&self, principal: &Principal, operation: &Operation) -> Result<(), Failure> {
        self.leader.check_current(principal)?;
        if principal.user.is_superuser() {
            return Ok(());
        }
        let rule = operation.rule();
        // Reload the paths' owners and modes. If a bucket stores them, the master has only a cached copy, which may
        // have been evicted.
        self.resolver.stored.load(&Vec::from_iter(rule.paths.into_iter().flatten()), Use::Name).await?;
        self.check_rule(&principal.user, &rule)
    }

    /// Checks that the user who began a write may still write, just before the file becomes visible. The file's owner
    /// passes even after making it read-only, which tar does before the close.
    pub(crate) fn check_publication(&self, file: FileKey) -> Result<(), Failure> {
        let Some(OpenWrite { path, account, is_replacing }) =
            self.leader.open_write(file).filter(|write| write.account != Account::CLUSTER)
        else {
            return Ok(());
        };
        self.leader.rights(|rights| {
            let state = rights.state;
            let user = state.users().of_account(account).filter(|user| user.role >= UserRole::Writer);
            let user =
                user.ok_or_else(|| denied(format!("the user who has begun to write {path} may no longer write")))?;
            // With `permissions=folder`, the server writes to the local file system as this user, so the kernel checks
            // the permissions.
            if self.leader.needs_folders(state, path.as_str()) {
                return Ok(());
            }
            match path.parent().filter(|_| !is_replacing) {
                Some(directory) => rights.check_rights_or_owner(user, &directory, WRITE | SEARCH),
                None => rights.check_rights_or_owner(user, &path, WRITE),
            }
        })
    }

    /// Restricts the permissions of a copy, so that users who cannot read its source files cannot read the copy either.
    /// `terms.sources` has the permissions of the source files. This empties that list, and writes the restricted
    /// permissions into `terms.attributes`.
    ///
    /// For a new file, `claim_name` must have run first. If no users were added to the cluster, an overwritten file
    /// keeps its mode, as with cp(1).
    pub(crate) fn close_copy(
        &self,
        user: &User,
        path: &NamespacePath,
        is_new: bool,
        mut terms: WriteTerms,
    ) -> Result<WriteTerms, Failure> {
        let sources = std::mem::take(&mut terms.sources);
        let Some(source) = sources.first() else { return Ok(terms) };
        self.leader.rights(|rights| {
            if !is_new && !rights.state.users().has_added() {
                return Ok(terms);
            }
            let target = rights.permissions(path, false)?;
            let modes = sources.iter().filter_map(|source| target.mode_as_copy_of(source));
            let mode = modes.reduce(|one, other| one & other);
            let could_read = |owner: &Arc<User>| {
                owner.name == user.name || sources.iter().all(|source| source.is_readable_by(owner))
            };
            let new_owner = target.owner.as_ref().and_then(|name| rights.state.users().get(name));
            let owner_gains = new_owner.is_some_and(|owner| !could_read(owner));
            if mode.is_none() && !owner_gains {
                return Ok(terms);
            }
            if rights.check_owner(user, path).is_err() {
                let name = &user.name;
                return Err(denied(format!(
                    "{path} is more open than the source, and {name} cannot close it: delete it"
                )));
            }
            terms.attributes.mode = mode.or(Some(target.mode()));
            if user.is_superuser() {
                terms.attributes.owner =
                    if owner_gains { source.owner.clone().or_else(|| Some(user.name.clone())) } else { target.owner };
                terms.attributes.group = target.group;
            }
            Ok(terms)
        })
    }

    async fn read_permissions_for(&self, principal: &Principal, operation: &Operation) -> Result<(), Failure> {
        let paths = paths_of(operation);
        let purpose = match operation {
            Operation::Stat { .. } | Operation::Lease { .. } => Use::Name,
            Operation::Object(object) if matches!(**object, ObjectOperation::DirectoryProperties(_)) => Use::Name,
            // These operations neither show nor change attributes, and must work while the under-store is unreachable.
            Operation::MountCheck { .. }
            | Operation::ReportEvents { .. }
            | Operation::SetPinned { .. }
            | Operation::SetQuota { .. }
            | Operation::Persist { .. }
            | Operation::Backlog { .. }
            | Operation::CommittedBacklog { .. }
            | Operation::ListBacklog { .. }
            | Operation::Discard { .. }
            | Operation::Writers { .. }
            | Operation::WaitReason { .. }
            | Operation::SetLocks(_)
                if principal.user.is_superuser() =>
            {
                return self.leader.read_folders(&paths).await.map(drop);
            }
            _ => Use::Contents,
        };
        self.resolver.read_permissions(&paths, purpose).await
    }

    async fn authorize_further(&self, principal: &Principal, operation: &Operation) -> Result<(), Failure> {
        let user = &*principal.user;
        let parse = NamespacePath::parse;
        let rule = operation.rule();
        // The tasks of a job are checked one by one.
        let is_change =
            rule.is_audited && !matches!(operation, Operation::Job(job) if matches!(**job, JobOperation::Submit(_)));
        // The answers and even the errors of these operations describe the target of a link.
        let last = match operation {
            Operation::Open { .. } => LastName::Followed,
            Operation::Access(access) if matches!(**access, AccessOperation::Permissions(_)) => LastName::Followed,
            _ => LastName::Kept,
        };
        for (path, wanted) in rule.paths.into_iter().zip([rule.rights, 0]) {
            match path {
                Some(path) if is_change => self.check_not_behind_link(&parse(path)?).await?,
                Some(path) => self.check_behind_links(user, path, wanted, last).await?,
                None => {}
            }
        }
        match operation {
            Operation::Delete { path, recursive } => self.check_removal(user, &parse(path)?, *recursive).await,
            Operation::Exchange(one, other) => {
                let [one, other] = [parse(one)?, parse(other)?];
                self.check_rename(user, &one, &other).await?;
                self.check_rename(user, &other, &one).await
            }
            // Only the owner may hard-link a file. Anyone else would own the new path, and could change the file
            // through it. Such users get `Unsupported`, so that they copy instead.
            Operation::Link(from, to) => self.leader.rights(|rights| {
                rights.check_rights(user, &parse(to)?.parent().unwrap_or_else(NamespacePath::root), WRITE | SEARCH)?;
                rights
                    .check_owner(user, &parse(from)?)
                    .map_err(|refusal| Failure { status: Status::Unsupported, ..refusal })
            }),
            Operation::Rename { from, to, .. } => self.check_rename(user, &parse(from)?, &parse(to)?).await,
            Operation::SetAttributes { path, attributes } => {
                self.leader.rights(|rights| check_attributes(rights, user, &parse(path)?, attributes))
            }
            Operation::Create { path, terms: Some(terms), .. } => {
                self.leader.state(|state| check_completion(state, principal, &parse(path)?, terms))
            }
            Operation::Complete { file, attributes: Some(attributes), .. } => {
                self.check_attributes_of_write(&user.name, *file, attributes)
            }
            Operation::Access(access) if let AccessOperation::ChangeAcl(path, _) = &**access => {
                self.leader.rights(|rights| rights.check_owner(user, &parse(path)?))
            }
            // As on Linux, a user may lock a file only if they could open it: they must own it, or be allowed to read
            // or write it.
            Operation::SetLocks(request) if !request.is_held && !request.locks.is_empty() => {
                self.leader.rights(|rights| {
                    let path = parse(&request.file.path)?;
                    check_owner_or_writer(rights, user, &path).or_else(|_| rights.check_rights(user, &path, READ))
                })
            }
            Operation::WriteLease(request) if let Some(top) = request.step.path() => {
                self.leader.rights(|rights| rights.check_rights(user, &parse(top)?, WRITE | SEARCH))
            }
            Operation::Persist { path } | Operation::RecordConflict { path, .. } => {
                self.leader.rights(|rights| check_owner_or_writer(rights, user, &parse(path)?))
            }
            Operation::Object(object) => match &**object {
                ObjectOperation::DeleteFile(path, _)
                | ObjectOperation::DeleteDirectory(path)
                | ObjectOperation::PruneDirectory(path) => self.check_removal(user, &parse(path)?, false).await,
                ObjectOperation::Change(ObjectChange::BeginUpload(name, _)) => {
                    self.check_could_write(user, &parse(&name.path)?).await
                }
                ObjectOperation::Upload(name, _)
                | ObjectOperation::Change(
                    ObjectChange::AddPart(name, _) | ObjectChange::AddSource(name, _) | ObjectChange::AbortUpload(name),
                ) => self.leader.state(|state| check_upload(state, principal, name)),
                ObjectOperation::Change(ObjectChange::SetTerms(file, terms)) => {
                    self.check_attributes_of_write(&user.name, *file, &terms.attributes)?;
                    self.leader.state(|state| match state.files().by_key(*file) {
                        Some(file) => check_completion(state, principal, &state.tree().path_of(file), terms),
                        None => Ok(()),
                    })
                }
                _ => Ok(()),
            },
            Operation::Job(job_operation) => match &**job_operation {
                JobOperation::Submit(spec) => self.check_job_paths(user, spec),
                JobOperation::Get { job, .. } | JobOperation::Cancel(job) => self.leader.state(|state| {
                    state.jobs().find(*job)?;
                    check_manages(principal, state.job_owner(*job), &format!("job {job}"))
                }),
                JobOperation::SetTtl(path, Some(ttl)) if ttl.action == TtlAction::Delete => {
                    self.check_removal(user, &parse(path)?, true).await
                }
                JobOperation::DeleteMoved(moved) => self.check_removal(user, &parse(&moved.from)?, false).await,
                _ => Ok(()),
            },
            Operation::Lineage(lineage) => match &**lineage {
                LineageOperation::Create(spec) => {
                    self.resolver.read_permissions(&spec.inputs, Use::Contents).await?;
                    self.resolver.read_real_modes(user, &spec.inputs).await?;
                    spec.inputs.iter().try_for_each(|input| self.leader.check_rights(user, input, READ))?;
                    for output in &spec.outputs {
                        self.check_could_write(user, &parse(output)?).await?;
                    }
                    Ok(())
                }
                LineageOperation::Get(id) | LineageOperation::Remove(id) | LineageOperation::Recompute(id) => self
                    .leader
                    .state(|state| check_manages(principal, state.users().lineage_owner(*id), &format!("record {id}"))),
                LineageOperation::List(_) | LineageOperation::Report(..) => Ok(()),
            },
            _ => Ok(()),
        }
    }

    /// Checks that a user may overwrite a file, and may set the attributes that the write requests in `terms`.
    pub(crate) fn check_replacement(
        &self,
        user: &User,
        path: &NamespacePath,
        terms: Option<&WriteTerms>,
    ) -> Result<(), Failure> {
        self.leader.rights(|rights| {
            match terms {
                Some(WriteTerms { is_open: true, .. }) => check_owner_or_writer(rights, user, path)?,
                _ => rights.check_rights(user, path, WRITE)?,
            }
            let attributes = terms.map(|terms| &terms.attributes).filter(|attributes| attributes.has_rights());
            let Some(attributes) = attributes else { return Ok(()) };
            check_attributes(rights, user, path, attributes)?;
            check_group_of_replacement(rights, user, path, attributes)
        })
    }

    /// Checks that a user may set the attributes sent with a file's close. Any writer may set times. If the write has
    /// already ended, no check is needed: the Raft state machine will reject the close anyway.
    pub(crate) fn check_attributes_of_write(
        &self,
        user: &str,
        file: FileKey,
        attributes: &Attributes,
    ) -> Result<(), Failure> {
        let write = attributes.has_rights().then(|| self.leader.open_write(file)).flatten();
        let Some(OpenWrite { path, is_replacing, .. }) = write else { return Ok(()) };
        self.leader.rights(|rights| {
            let user =
                rights.state.users().get(user).ok_or_else(|| denied(format!("the user {user} has been removed")))?;
            check_attributes(rights, user, &path, attributes)?;
            if is_replacing {
                check_group_of_replacement(rights, user, &path, attributes)?;
            }
            Ok(())
        })
    }

    /// Returns the user to impersonate when an operation changes a local file system that is mounted with
    /// `permissions=folder`. `None` means that the operation runs with the server's full rights.
    pub(crate) fn user_to_act_for(&self, principal: &Principal, operation: &Operation) -> Option<String> {
        match operation {
            Operation::Job(job) if let JobOperation::DeleteExpired(path) = &**job => self
                .leader
                .state(|state| state.metadata().ttl_owner(&NamespacePath::parse(path).ok()?).map(str::to_owned)),
            _ => principal.restricted_name().map(str::to_owned),
        }
    }

    /// Keeps users other than superusers from moving a symbolic link of a local-folder under-store to another
    /// directory. A relative link would then point at other files, which the store would open without checking the
    /// user's rights. Mounts with `permissions=folder` are exempt, because they follow no links.
    pub(crate) fn check_move_of_link(&self, user: &User, rename: &Change) -> Result<(), Failure> {
        if let Change::IntentBegin { mount, action: Action::Rename { from, to, .. }, versions, .. } = rename
            && versions.source.as_ref().is_some_and(Vec::is_empty)
            && !user.is_superuser()
            && split(from).0 != split(to).0
            && self.leader.stores.find(*mount)?.kept_attributes() != KeptAttributes::All
        {
            let message = format!("{from} is a symbolic link of a folder, which only a superuser moves: copy it");
            return Err(Failure::new(Status::CrossMount, message));
        }
        Ok(())
    }

    /// Checks that the user who set a TTL is still allowed to delete its path.
    async fn authorize_expiry(&self, path: &NamespacePath) -> Result<(), Failure> {
        let owner = self.leader.state(|state| {
            state.metadata().ttl_owner(path).map(|name| (name.to_owned(), state.users().get(name).cloned()))
        });
        match owner {
            None => Ok(()),
            Some((_, Some(user))) if user.role >= UserRole::Writer => {
                self.resolver.read_real_modes(&user, &[path.as_str()]).await?;
                if !user.is_superuser() {
                    self.check_not_behind_link(path).await?;
                }
                self.check_removal(&user, path, true).await
            }
            Some((name, _)) => Err(denied(format!("{name} has set the TTL of {path}, and may no longer delete files"))),
        }
    }

    /// Checks that a user can reach the paths of a job, and may set the TTL that the job requests. Without this check,
    /// the errors of a submission could reveal which private paths exist. The job's tasks check each file later.
    fn check_job_paths(&self, user: &User, spec: &JobSpec) -> Result<(), Failure> {
        if spec.ttl.is_some_and(|ttl| ttl.action == TtlAction::Delete) {
            return Err(denied(
                "only a superuser copies with a TTL that deletes: use `citius ttl set` afterwards".to_owned(),
            ));
        }
        if spec.ttl.is_some() && spec.targets.is_empty() {
            if user.role < UserRole::Writer {
                return Err(denied(format!("{} needs the role writer to set a TTL", user.name)));
            }
            spec.paths.iter().try_for_each(|path| self.leader.check_rights(user, path, WRITE))?;
        }
        spec.paths.iter().chain(&spec.targets).try_for_each(|path| self.leader.check_rights(user, path, 0))
    }

    /// Removes the paths that the user cannot reach from a result.
    pub(crate) fn conceal(&self, principal: &Principal, mut outcome: Outcome) -> Result<Outcome, Failure> {
        let is_visible = |path: &str| self.leader.rights(|rights| rights.is_visible_to(&principal.user, path));
        match &mut outcome {
            Outcome::Located(path) => {
                drop(path.take_if(|path| self.leader.check_rights(&principal.user, path, 0).is_err()))
            }
            Outcome::CacheRules(rules) => rules.retain(|rule| is_visible(&rule.path)),
            Outcome::Workers(outcome) => {
                if let WorkersOutcome::List(workers) = &mut **outcome {
                    for worker in workers {
                        worker.holdings.paths.retain(|path| is_visible(path));
                        let failures = worker.holdings.failure.iter_mut().chain(&mut worker.journal.failure);
                        failures.for_each(|failure| *failure = Viewer::hidden(failure));
                    }
                }
            }
            Outcome::Writers(writers) => {
                writers.retain(|writer| writer.client == principal.client || is_visible(&writer.path));
                let own = writers.iter_mut().filter(|writer| writer.client == principal.client);
                own.for_each(|writer| writer.client = principal.peer.client);
            }
            _ => {}
        }
        Ok(outcome)
    }

    /// Checks that a user may read the file that was actually opened. A rename may have put a different file at the
    /// path since the first permission check.
    pub(crate) async fn check_opened(&self, user: &User, opened: &Opened) -> Result<(), Failure> {
        let walks = self.leader.read_folders(&[&opened.info.path]).await?;
        let path = NamespacePath::parse(&opened.info.path)?;
        self.resolver.stored.load_file((&opened.info).into()).await?;
        self.resolver.read_real_modes(user, &[path.as_str()]).await?;
        self.check_hidden_directory(path.as_str(), PathUse::ReadOrRemove)?;
        self.check_behind_links(user, path.as_str(), READ, LastName::Followed).await?;
        self.leader.state(|state| {
            let folders = &|id, store_path: &str| match walks.get(&id).and_then(|walk| walk.get(store_path)) {
                Some(step) => Some(Arc::clone(&step.permissions)),
                // The directories above this folder, in another mount.
                None => self.leader.stores.get(id)?.folder_permissions.as_ref()?.get(store_path),
            };
            self.leader.rights_in(state, |rights| Rights { folders, ..rights }.check_rights(user, &path, READ))?;
            let replaced = || Err(Failure::new(Status::Busy, format!("{path} was replaced while it was opened")));
            let claims = Claims::check(&opened.capability, &Vec::from_iter(self.leader.signing_keys(state)), 0)?;
            // An index that was loaded since the open may describe another version, and so have other rights.
            if opened.is_in_bucket
                && let Origin::UnderStore { token, is_checked: true } = &claims.origin
                && !self.resolver.has_label_of(state, &claims, token, opened.info.version)
            {
                return replaced();
            }
            let Some(walk) = walks.get(&opened.info.mount) else { return Ok(()) };
            match (walk.get(&claims.path).and_then(|step| step.inode), claims.origin) {
                // Verify that the checked inode is the opened one. In a local-folder under-store, a file's version
                // token begins with its inode number, and workers serve only that version.
                (Some(inode), Origin::UnderStore { token, .. }) if token.starts_with(&inode.to_le_bytes()) => Ok(()),
                _ => replaced(),
            }
        })
    }
}

impl Principal {
    /// Maps the client ids in an operation into this user's own range, so that a user cannot pose as another's client.
    pub(crate) fn translate(&self, operation: &mut Operation) {
        let id: &mut ClientId = match operation {
            Operation::AbortWrites(client) if !self.user.is_superuser() => client,
            Operation::Create { claiming: Claiming::Reserved(holder), .. } => holder,
            Operation::Locks(file) => &mut file.holder,
            Operation::SetLocks(change) => &mut change.file.holder,
            _ => return,
        };
        *id = self.own_client(*id);
    }
}

/// Returns the paths on which an operation needs rights.
fn paths_of(operation: &Operation) -> Vec<&str> {
    match operation {
        Operation::Job(job) if let JobOperation::Submit(spec) = &**job => {
            spec.paths.iter().chain(&spec.targets).map(String::as_str).collect()
        }
        _ => operation.rule().paths.into_iter().flatten().collect(),
    }
}

/// Returns the path of an operation that would show or change what only the label of an object may protect.
fn path_decided_by_label(operation: &Operation) -> Option<&str> {
    match operation {
        Operation::SetAttributes { path, attributes } if attributes.has_rights() => Some(path),
        Operation::Access(access) if let AccessOperation::ChangeAcl(path, _) = &**access => Some(path),
        Operation::Object(object) if let ObjectOperation::StoredMetadata(path, ..) = &**object => Some(path),
        _ => None,
    }
}

fn check_manages(principal: &Principal, owner: Option<&str>, work: &str) -> Result<(), Failure> {
    if principal.can_manage(owner) {
        return Ok(());
    }
    Err(denied(format!("{work} does not belong to {}", principal.user.name)))
}

/// Checks that the caller began this S3 multipart upload or is a superuser. Nothing else protects the upload's parts,
/// which have no permissions.
fn check_upload(state: &State, principal: &Principal, name: &UploadName) -> Result<(), Failure> {
    let owner = state.users().upload_owner(name);
    state.objects().upload(name).map_or(Ok(()), |_| check_manages(principal, owner, "the upload"))
}

fn check_completion(
    state: &State,
    principal: &Principal,
    path: &NamespacePath,
    terms: &WriteTerms,
) -> Result<(), Failure> {
    terms.completes.map_or(Ok(()), |(id, _)| check_upload(state, principal, &UploadName { path: path.to_string(), id }))
}

fn check_owner_or_writer(rights: Rights<'_>, user: &User, path: &NamespacePath) -> Result<(), Failure> {
    rights.check_owner(user, path).or_else(|_| rights.check_rights(user, path, WRITE))
}

/// Checks a change of attributes by the rules of chown(2), chmod(2) and utimensat(2).
fn check_attributes(rights: Rights<'_>, user: &User, path: &NamespacePath, change: &Attributes) -> Result<(), Failure> {
    if !change.has_rights() {
        return check_owner_or_writer(rights, user, path);
    }
    rights.check_owner(user, path)?;
    check_owners(user, path, change, rights.permissions(path, false)?.group.as_deref())
}

/// Refuses a write that both overwrites a file and changes its group, in a mount with `permissions=folder`. The new
/// content would inherit the old group, whose members could then read it.
fn check_group_of_replacement(
    rights: Rights<'_>,
    user: &User,
    path: &NamespacePath,
    change: &Attributes,
) -> Result<(), Failure> {
    if change.group.is_none()
        || user.is_superuser()
        || !rights.state.tree().mount_of(path).is_some_and(Mount::has_folder_permissions)
        || rights.permissions(path, false)?.group == change.group
    {
        return Ok(());
    }
    Err(denied(format!("new content keeps the group of {path}: change its group first, or remove it")))
}

/// Checks that the owner of a path may set the owner and group in `change`. `group` is the path's current group.
pub(super) fn check_owners(
    user: &User,
    path: &NamespacePath,
    change: &Attributes,
    group: Option<&str>,
) -> Result<(), Failure> {
    if user.is_superuser() {
        return Ok(());
    }
    if change.owner.as_ref().is_some_and(|owner| *owner != user.name) {
        return Err(denied(format!("only a superuser gives {path} to another owner")));
    }
    match &change.group {
        Some(new) if !user.is_in(new) && group != Some(new) => {
            Err(denied(format!("{} cannot give {path} to the group {new} without being in it", user.name)))
        }
        _ => Ok(()),
    }
}
