//! Users, the ids of their tokens, and the owners of jobs, lineage records and uploads. Nothing here is a secret.

use crate::command::Reply;
use crate::lineage::LineageChange;
use crate::{Objects, State};
use citius_wire::{
    ADMIN_USER, Account, CLIENT_USER, EntryKind, Failure, JobId, JobKind, JobSpec, LineageId, LineageSpec, MountId,
    Permissions, Properties, SharedLimit, Status, TokenId, TokenInfo, UploadId, UploadName, Usage, User, UserRole,
    shell_operand,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, LazyLock};

const USERS_MAX: usize = if cfg!(test) { 4 } else { 1 << 16 };
pub(crate) const TOKENS_MAX: usize = if cfg!(test) { 4 } else { 1 << 17 };
const NOTE_BYTES_MAX: usize = 256;

static ADMIN: LazyLock<Arc<User>> = LazyLock::new(|| User::new(ADMIN_USER, UserRole::Administrator).into());
static CLIENT: LazyLock<Arc<User>> = LazyLock::new(|| User::new(CLIENT_USER, UserRole::Superuser).into());
/// Any job may have got the client token before there were users, so it must not open their files.
static CLIENT_AMONG_USERS: LazyLock<Arc<User>> = LazyLock::new(|| User::new(CLIENT_USER, UserRole::Writer).into());

/// A change of users, tokens or permissions.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum AccessChange {
    /// Adds a user.
    AddUser(User),
    /// Replaces the record of an existing user, including the role, groups and limits.
    SetUser(User),
    /// Removes a user, and revokes that user's tokens.
    RemoveUser(String),
    /// Adds a token, and forgets those that have expired.
    IssueToken(TokenInfo),
    /// Removes a token.
    RevokeToken(TokenId),
    /// Replaces the permissions of a path.
    SetPermissions(String, MountId, Permissions),
    /// Sets the permissions of a file or directory that is about to be created.
    ClaimName(String, MountId, Permissions),
    /// Sets the permissions of a parent directory that is about to be created, unless it has an owner. Other clients
    /// may be creating it at the same time.
    ClaimParent(String, MountId, Permissions),
    /// Sets the user whose permissions apply when the path's TTL deletes it. `None` means a superuser's rights.
    SetTtlOwner(String, MountId, Option<String>),
    /// Submits a job that runs with the rights of this user.
    SubmitJob(String, JobSpec),
    /// Creates a lineage record whose command runs with the rights of this user.
    CreateLineage(String, Box<LineageSpec>),
    /// Begins a multipart upload that belongs to this user.
    BeginUpload(String, UploadName, Properties),
    /// Removes the stale permissions of a deleted file, before a superuser creates a new one at its path.
    ClearPermissions(String, MountId),
    /// Copies a path's inherited permissions onto the path itself, so that a following rename does not change them.
    KeepPermissions {
        /// The old path.
        path: String,
        /// Whether the path is a file or a directory. A file does not inherit execute bits.
        kind: EntryKind,
        /// The user who renames the path. The copied permissions count against this user's fair share of attributes.
        payer: Account,
    },
}

impl From<AccessChange> for crate::Change {
    fn from(change: AccessChange) -> Self {
        Self::Access(Box::new(change))
    }
}

/// Work that the cluster does for a user.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Job(u64),
    Lineage(u64),
    /// A multipart upload, with its path and id.
    Upload(String, [u8; 16]),
}

/// A way into the cluster that can be revoked.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Credential {
    /// The token of a user.
    Token(TokenId),
    /// Signing in as this user, without a token.
    SignIn(String),
    /// The S3 key with this id.
    AccessKey(String),
}

/// The users, their tokens, and the owners of work.
#[derive(Clone, Default)]
pub struct Users {
    by_name: BTreeMap<String, Arc<User>>,
    by_account: BTreeMap<Account, Arc<User>>,
    tokens: BTreeMap<TokenId, TokenInfo>,
    owners: BTreeMap<Work, String>,
    /// See [`Self::is_suspended`].
    suspended: BTreeSet<Credential>,
    /// A counter that increases whenever a user or a token changes. It is not saved in snapshots.
    pub(crate) version: u64,
}

/// A user, a token, or the owner of a job, lineage record or upload, as stored in a snapshot.
#[derive(Archive, Serialize, Deserialize)]
pub(crate) enum UserRecord {
    User(User),
    Token(TokenInfo),
    Owner(Work, String),
    Suspended(Credential),
}

impl UserRecord {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::User(user) => user.groups.iter().map(String::len).sum(),
            Self::Token(token) => token.note.len(),
            Self::Owner(Work::Upload(path, _), _) => path.len(),
            Self::Owner(..) | Self::Suspended(_) => 0,
        }
    }
}

impl Users {
    /// Returns the maximum number of tokens ([`SharedLimit::Tokens`]), and how many each user has.
    pub fn token_usage(&self, now_ms: u64) -> (u64, Usage) {
        (TOKENS_MAX as u64, self.tokens_after(None, now_ms).map(|token| (Account::of(&token.user), 1)).collect())
    }

    /// Looks up a user by name, including the two built-in users.
    pub fn get(&self, name: &str) -> Option<&Arc<User>> {
        self.by_name.get(name).or(match name {
            ADMIN_USER => Some(&*ADMIN),
            CLIENT_USER if self.has_added() => Some(&*CLIENT_AMONG_USERS),
            CLIENT_USER => Some(&*CLIENT),
            _ => None,
        })
    }

    /// Looks up a user by account, which is a hash of the user's name. Returns `None` for the cluster's own account,
    /// for a user who was removed, and for a built-in user whose settings were never changed.
    pub fn of_account(&self, account: Account) -> Option<&Arc<User>> {
        self.by_account.get(&account)
    }

    /// Returns all users except the two built-in ones.
    pub fn added(&self) -> impl Iterator<Item = &Arc<User>> {
        self.by_name.values().filter(|user| user.name != CLIENT_USER)
    }

    /// Returns the users that workers must treat specially: superusers, and those with individual limits.
    pub fn exceptional(&self) -> Vec<User> {
        let all = [ADMIN_USER, CLIENT_USER].into_iter().filter_map(|name| self.get(name)).chain(self.added());
        all.filter(|user| is_exceptional(user)).map(|user| User::clone(user)).collect()
    }

    /// Whether there are users besides the two built-in ones, or the built-in user `client` has been changed.
    pub fn has_added(&self) -> bool {
        !self.by_name.is_empty()
    }

    /// Lists up to `count` users in order of name, starting after the name `after`.
    pub fn after(&self, after: &str, count: usize) -> Vec<User> {
        let added = self.by_name.range::<str, _>((Excluded(after), Unbounded)).take(count);
        let names = added.map(|(name, _)| name.as_str()).chain([ADMIN_USER, CLIENT_USER]).filter(|name| *name > after);
        let names: BTreeSet<_> = names.collect();
        names.into_iter().take(count).filter_map(|name| Some(User::clone(self.get(name)?))).collect()
    }

    /// A token that is accepted.
    pub fn token(&self, id: TokenId, now_ms: u64) -> Option<&TokenInfo> {
        self.listed_token(id, now_ms).filter(|_| !self.is_suspended(&Credential::Token(id)))
    }

    /// A token that is neither revoked nor expired, but may be suspended.
    pub fn listed_token(&self, id: TokenId, now_ms: u64) -> Option<&TokenInfo> {
        self.tokens.get(&id).filter(|token| is_live(token, now_ms))
    }

    /// Whether a credential comes from a recovered state, and is refused until the recovery is finished. The lost part
    /// of the log may have revoked it.
    pub fn is_suspended(&self, credential: &Credential) -> bool {
        self.suspended.contains(credential)
    }

    /// Whether any credential is [suspended](Self::is_suspended).
    pub fn has_suspended_credentials(&self) -> bool {
        !self.suspended.is_empty()
    }

    pub(crate) fn suspend_credentials(&mut self, objects: &Objects) {
        let tokens = self.tokens.keys().copied().map(Credential::Token);
        let users = self.added().map(|user| Credential::SignIn(user.name.clone()));
        let keys = objects.access_keys().map(|key| Credential::AccessKey(key.id.clone()));
        self.suspended = tokens.chain(users).chain(keys).collect();
    }

    pub(crate) fn resume_credentials(&mut self) {
        self.suspended.clear();
        self.version += 1;
    }

    /// Lists the valid tokens in order of id, starting after `after`.
    pub fn tokens_after(&self, after: Option<TokenId>, now_ms: u64) -> impl Iterator<Item = &TokenInfo> {
        let tokens = self.tokens.range((after.map_or(Unbounded, Excluded), Unbounded));
        tokens.map(|(_, token)| token).filter(move |token| is_live(token, now_ms))
    }

    pub(crate) fn submitter(&self, id: JobId) -> Option<&str> {
        self.owners.get(&Work::Job(id.0)).map(String::as_str)
    }

    /// The user who has created a lineage record; `None` for an administrator.
    pub fn lineage_owner(&self, id: LineageId) -> Option<&str> {
        self.owners.get(&Work::Lineage(id.0)).map(String::as_str)
    }

    /// The user who has begun a multipart upload; `None` for a superuser.
    pub fn upload_owner(&self, name: &UploadName) -> Option<&str> {
        self.owners.get(&Work::Upload(name.path.clone(), name.id.0)).map(String::as_str)
    }

    fn add(&mut self, user: &User) -> Result<(), Failure> {
        user.check()?;
        if self.get(&user.name).is_some() {
            let text = format!(
                "the user {} exists: change it with `citius user set {}`",
                user.name,
                shell_operand(&user.name)
            );
            return Err(Failure::new(Status::AlreadyExists, text));
        }
        if self.by_name.len() >= USERS_MAX {
            return Err(Failure::new(Status::NoSpace, format!("a cluster can have {USERS_MAX} users: remove one")));
        }
        self.restore(UserRecord::User(user.clone()));
        Ok(())
    }

    fn set(&mut self, user: &User) -> Result<(), Failure> {
        user.check()?;
        match self.get(&user.name).ok_or_else(|| no_user(&user.name))?.name.as_str() {
            ADMIN_USER => return Err(built_in(ADMIN_USER, "cannot be changed")),
            CLIENT_USER if user.role == UserRole::Administrator => {
                return Err(built_in(CLIENT_USER, "cannot be an administrator, because its token cannot be revoked"));
            }
            _ => self.restore(UserRecord::User(user.clone())),
        }
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), Failure> {
        if [ADMIN_USER, CLIENT_USER].contains(&name) {
            return Err(built_in(
                name,
                "cannot be removed; `citius user set client --role monitor` disarms the client token",
            ));
        }
        self.by_name.remove(name).ok_or_else(|| no_user(name))?;
        self.by_account.remove(&Account::of(name));
        self.tokens.retain(|_, token| token.user != name);
        Ok(())
    }

    fn issue_token(&mut self, token: &TokenInfo, now_ms: u64) -> Result<Reply, Failure> {
        self.get(&token.user).ok_or_else(|| no_user(&token.user))?;
        if token.note.len() > NOTE_BYTES_MAX {
            return Err(Failure::invalid(format!("a note can have {NOTE_BYTES_MAX} bytes")));
        }
        if self.tokens_after(None, now_ms).count() >= TOKENS_MAX {
            return Err(Failure::new(Status::NoSpace, format!("a cluster can have {TOKENS_MAX} tokens: revoke one")));
        }
        if self.tokens.contains_key(&token.id) {
            return Err(Failure::new(Status::Unavailable, "the random id of the token is taken: try again"));
        }
        self.tokens.retain(|_, token| is_live(token, now_ms));
        self.tokens.insert(token.id, token.clone());
        Ok(Reply::Token(token.id))
    }

    pub(crate) fn validate(&self) {
        assert!(self.by_name.iter().all(|(name, user)| *name == user.name && user.check().is_ok()));
        assert!(self.tokens.values().all(|token| self.get(&token.user).is_some()), "tokens end with their user");
    }

    /// Whether paths inherit permissions from any ancestor directory. If false, they inherit only from the root of
    /// their mount.
    pub fn inherits_permissions(&self) -> bool {
        self.has_added()
    }

    /// Replaces the users and tokens with copies of those in `other`. The owners of jobs, lineage records and uploads
    /// stay.
    pub(crate) fn follow(&mut self, other: &Self) {
        *self = Self { owners: core::mem::take(&mut self.owners), ..other.clone() };
    }

    pub(crate) fn records(self) -> impl Iterator<Item = UserRecord> {
        let users = self.by_name.into_values().map(|user| UserRecord::User(Arc::unwrap_or_clone(user)));
        let owners = self.owners.into_iter().map(|(work, user)| UserRecord::Owner(work, user));
        let suspended = self.suspended.into_iter().map(UserRecord::Suspended);
        users.chain(self.tokens.into_values().map(UserRecord::Token)).chain(owners).chain(suspended)
    }

    pub(crate) fn restore(&mut self, record: UserRecord) {
        match record {
            UserRecord::User(user) => {
                let user = Arc::new(user);
                self.by_account.insert(Account::of(&user.name), Arc::clone(&user));
                self.by_name.insert(user.name.clone(), user);
            }
            UserRecord::Token(token) => drop(self.tokens.insert(token.id, token)),
            UserRecord::Owner(work, user) => drop(self.owners.insert(work, user)),
            UserRecord::Suspended(credential) => drop(self.suspended.insert(credential)),
        }
    }
}

fn no_user(name: &str) -> Failure {
    Failure::new(Status::NotFound, format!("there is no user {name:?}: see `citius user ls`"))
}

fn built_in(name: &str, what: &str) -> Failure {
    Failure::invalid(format!("the user {name} is built in, and {what}"))
}

impl State {
    /// Returns the user with whose permissions a job runs. `None` means a superuser's rights.
    pub fn job_owner(&self, id: JobId) -> Option<&str> {
        match self.jobs.get(id)?.spec.kind {
            JobKind::Recompute(record) => self.users.lineage_owner(LineageId(record)),
            _ => self.users.submitter(id),
        }
    }

    /// Records the owner of `work`, and forgets the owners of work that no longer exists. A removed lineage record
    /// keeps its owner until its jobs end.
    fn set_owner(&mut self, work: Work, user: &str) {
        let Self { users, jobs, lineage, objects, .. } = self;
        users.owners.retain(|work, _| match *work {
            Work::Job(id) => jobs.get(JobId(id)).is_some(),
            Work::Lineage(id) => {
                lineage.get(LineageId(id)).is_ok() || jobs.active().any(|job| job.spec.kind == JobKind::Recompute(id))
            }
            Work::Upload(ref path, id) => {
                objects.upload(&UploadName { path: path.clone(), id: UploadId(id) }).is_some()
            }
        });
        users.owners.insert(work, user.to_owned());
    }

    pub(crate) fn change_access(&mut self, change: &AccessChange, now_ms: u64) -> Result<Reply, Failure> {
        if let AccessChange::AddUser(_)
        | AccessChange::SetUser(_)
        | AccessChange::RemoveUser(_)
        | AccessChange::IssueToken(_)
        | AccessChange::RevokeToken(_) = change
        {
            self.users.version += 1;
        }
        let concerns_workers = match change {
            AccessChange::AddUser(user) | AccessChange::SetUser(user) if is_exceptional(user) => true,
            // The first user changes the role of `client`.
            AccessChange::AddUser(_) => !self.users.has_added() && self.log_format >= crate::ENCRYPTED_LOG_FORMAT,
            // Without users, read-only mounts have fallback again.
            AccessChange::RemoveUser(_) if self.users.by_name.len() == 1 => true,
            AccessChange::SetUser(User { name, .. }) | AccessChange::RemoveUser(name) => {
                self.users.by_name.get(name).is_none_or(|user| is_exceptional(user))
            }
            _ => false,
        };
        match change {
            AccessChange::AddUser(user) => self.users.add(user)?,
            AccessChange::SetUser(user) => self.users.set(user)?,
            AccessChange::RemoveUser(name) => self.users.remove(name)?,
            AccessChange::IssueToken(token) => return self.users.issue_token(token, now_ms),
            AccessChange::RevokeToken(id) => drop(self.users.tokens.remove(id)),
            AccessChange::SetPermissions(path, mount, permissions) => {
                self.set_permissions(path, *mount, permissions, true)?
            }
            AccessChange::ClaimName(path, mount, permissions) => self.claim_name(path, *mount, permissions)?,
            AccessChange::ClaimParent(path, mount, permissions) => {
                self.set_permissions(path, *mount, permissions, false)?
            }
            AccessChange::SetTtlOwner(path, mount, user) => self.set_ttl_owner(path, *mount, user.as_deref())?,
            AccessChange::SubmitJob(user, spec) => {
                self.check_share(SharedLimit::Jobs, 1)?;
                self.check_share(
                    SharedLimit::JobPathBytes,
                    spec.paths.iter().chain(&spec.targets).map(String::len).sum(),
                )?;
                let id = self.submit_job(spec.clone(), now_ms)?;
                self.set_owner(Work::Job(id.0), user);
                return Ok(Reply::Job(id));
            }
            AccessChange::CreateLineage(user, spec) => {
                let reply = self.change_lineage(&LineageChange::Create(spec.clone()), now_ms)?;
                if let Reply::Lineage(id) = reply {
                    self.set_owner(Work::Lineage(id.0), user);
                }
                return Ok(reply);
            }
            AccessChange::BeginUpload(user, name, properties) => {
                // The id must be unique across all paths, because parts are keyed by the id alone.
                if self.objects.has_upload_id(name.id) {
                    return Err(Failure::invalid("an upload needs a new id"));
                }
                self.begin_upload(name, properties, now_ms)?;
                self.set_owner(Work::Upload(name.path.clone(), name.id.0), user);
                self.objects.charges.extend(self.objects.charge_of(&self.users, name));
            }
            AccessChange::ClearPermissions(path, mount) => self.clear_permissions(path, *mount)?,
            AccessChange::KeepPermissions { path, kind, .. } => self.keep_permissions(path, *kind)?,
        }
        if concerns_workers {
            self.bump_view_version();
        }
        Ok(Reply::Done)
    }
}

fn is_exceptional(user: &User) -> bool {
    user.is_superuser() || !user.limits.is_empty()
}

fn is_live(token: &TokenInfo, now_ms: u64) -> bool {
    token.expires_ms.is_none_or(|end_ms| now_ms < end_ms)
}
