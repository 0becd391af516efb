//! Users, the ids of their tokens, and the owners of jobs, lineage records and uploads.

use super::State;
use super::command::{Caller, Reply};
use super::jobs::JobChange;
use super::lineage::LineageChange;
use citius_wire::{
    ADMIN_USER, Account, CLIENT_USER, EntryKind, Failure, JobId, JobKind, JobSpec, LineageId, LineageSpec, MountId,
    Permissions, Properties, SharedLimit, Status, TokenId, TokenInfo, UploadId, UploadName, User, UserRole,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, LazyLock};

const USERS_MAX: usize = 1 << 16;
pub(super) const TOKENS_MAX: usize = 1 << 17;
const NOTE_BYTES_MAX: usize = 256;

static ADMIN: LazyLock<Arc<User>> = LazyLock::new(|| User::new(ADMIN_USER, UserRole::Administrator).into());
static CLIENT: LazyLock<Arc<User>> = LazyLock::new(|| User::new(CLIENT_USER, UserRole::Superuser).into());

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum AccessChange {
    AddUser(User),
    SetUser(User),
    RemoveUser(String),
    IssueToken(TokenInfo),
    RevokeToken(TokenId),
    SetPermissions(String, MountId, Permissions),
    ClaimName(String, MountId, Permissions),
    ClaimParent(String, MountId, Permissions),
    SetTtlOwner(String, MountId, Option<String>),
    SubmitJob(String, JobSpec),
    CreateLineage(String, Box<LineageSpec>),
    BeginUpload(String, UploadName, Properties),
    ClearPermissions(String, MountId),
    KeepPermissions { path: String, kind: EntryKind, payer: Account },
}

impl From<AccessChange> for super::Change {
    fn from(change: AccessChange) -> Self {
        Self::Access(Box::new(change))
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    Job(u64),
    Lineage(u64),
    Upload(String, [u8; 16]),
}

#[derive(Clone, Default)]
pub(super) struct Users {
    by_name: BTreeMap<String, Arc<User>>,
    by_account: BTreeMap<Account, Arc<User>>,
    tokens: BTreeMap<TokenId, TokenInfo>,
    owners: BTreeMap<Work, String>,
    pub(super) version: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone)]
pub(super) enum UserRecord {
    User(User),
    Token(TokenInfo),
    Owner(Work, String),
}

impl Users {
    pub(super) fn records(self) -> impl Iterator<Item = UserRecord> {
        let users = self.by_name.into_values().map(|user| UserRecord::User(Arc::unwrap_or_clone(user)));
        let owners = self.owners.into_iter().map(|(work, user)| UserRecord::Owner(work, user));
        users.chain(self.tokens.into_values().map(UserRecord::Token)).chain(owners)
    }

    pub(super) fn restore(&mut self, record: UserRecord) {
        match record {
            UserRecord::User(user) => {
                let user = Arc::new(user);
                self.by_account.insert(Account::of(&user.name), Arc::clone(&user));
                self.by_name.insert(user.name.clone(), user);
            }
            UserRecord::Token(token) => drop(self.tokens.insert(token.id, token)),
            UserRecord::Owner(work, user) => drop(self.owners.insert(work, user)),
        }
    }
}

fn no_user(name: &str) -> Failure {
    Failure::new(Status::NotFound, format!("there is no user {name:?}: see `citius user ls`"))
}

fn built_in(name: &str, what: &str) -> Failure {
    Failure::new(Status::InvalidArgument, format!("the user {name} is built in, and {what}"))
}

impl State {
    pub(crate) fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.by_name.get(name).or(match name {
            ADMIN_USER => Some(&*ADMIN),
            CLIENT_USER => Some(&*CLIENT),
            _ => None,
        })
    }

    pub(crate) fn user_of(&self, account: Account) -> Option<&Arc<User>> {
        self.users.by_account.get(&account)
    }

    pub(crate) fn has_added_users(&self) -> bool {
        !self.users.by_name.is_empty()
    }

    pub(crate) fn tokens_after(&self, after: Option<TokenId>, now_ms: u64) -> impl Iterator<Item = &TokenInfo> {
        let tokens = self.users.tokens.range((after.map_or(Unbounded, Excluded), Unbounded));
        tokens.map(|(_, token)| token).filter(move |token| is_live(token, now_ms))
    }

    pub(crate) fn job_owner(&self, id: JobId) -> Option<&str> {
        match self.job(id)?.spec.kind {
            JobKind::Recompute(record) => self.lineage_owner(LineageId(record)),
            _ => self.submitter(id),
        }
    }

    pub(super) fn submitter(&self, id: JobId) -> Option<&str> {
        self.users.owners.get(&Work::Job(id.0)).map(String::as_str)
    }

    pub(crate) fn lineage_owner(&self, id: LineageId) -> Option<&str> {
        self.users.owners.get(&Work::Lineage(id.0)).map(String::as_str)
    }

    pub(crate) fn upload_owner(&self, name: &UploadName) -> Option<&str> {
        self.users.owners.get(&Work::Upload(name.path.clone(), name.id.0)).map(String::as_str)
    }

    pub(super) fn change_access(
        &mut self,
        change: &AccessChange,
        caller: Option<Caller>,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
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
            AccessChange::SetUser(User { name, .. }) | AccessChange::RemoveUser(name) => {
                self.user(name).is_some_and(|user| is_exceptional(user))
            }
            _ => false,
        };
        match change {
            AccessChange::AddUser(user) => self.add_user(user)?,
            AccessChange::SetUser(user) => self.set_user(user)?,
            AccessChange::RemoveUser(name) => self.remove_user(name)?,
            AccessChange::IssueToken(token) => return self.issue_token(token, now_ms),
            AccessChange::RevokeToken(id) => drop(self.users.tokens.remove(id)),
            AccessChange::SetPermissions(path, mount, permissions)
            | AccessChange::ClaimName(path, mount, permissions) => {
                self.set_permissions(path, *mount, permissions, true)?
            }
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
                let reply = self.change_jobs(&JobChange::Submit(spec.clone()), caller, now_ms)?;
                return Ok(self.record_owner(reply, user));
            }
            AccessChange::CreateLineage(user, spec) => {
                let reply = self.change_lineage(&LineageChange::Create(spec.clone()), now_ms)?;
                return Ok(self.record_owner(reply, user));
            }
            AccessChange::BeginUpload(user, name, properties) => {
                // The id must be unique across all paths, because parts are keyed by the id alone.
                if self.has_upload_id(name.id) {
                    return Err(Failure::new(Status::InvalidArgument, "an upload needs a new id"));
                }
                self.begin_upload(name, properties, now_ms)?;
                self.set_owner(Work::Upload(name.path.clone(), name.id.0), user);
                self.objects.charges.extend(self.charge_of(name));
            }
            AccessChange::ClearPermissions(path, mount) => self.clear_permissions(path, *mount)?,
            AccessChange::KeepPermissions { path, kind, .. } => self.keep_permissions(path, *kind)?,
        }
        if concerns_workers && self.log_format >= super::SHARES_FORMAT {
            self.bump_view_version();
        }
        Ok(Reply::Done)
    }

    fn add_user(&mut self, user: &User) -> Result<(), Failure> {
        user.check()?;
        if self.user(&user.name).is_some() {
            let text = format!("the user {0} exists", user.name);
            return Err(Failure::new(Status::AlreadyExists, text));
        }
        if self.users.by_name.len() >= USERS_MAX {
            return Err(Failure::new(Status::NoSpace, format!("a cluster can have {USERS_MAX} users: remove one")));
        }
        self.users.restore(UserRecord::User(user.clone()));
        Ok(())
    }

    fn set_user(&mut self, user: &User) -> Result<(), Failure> {
        user.check()?;
        match self.user(&user.name).ok_or_else(|| no_user(&user.name))?.name.as_str() {
            ADMIN_USER => return Err(built_in(ADMIN_USER, "cannot be changed")),
            CLIENT_USER if user.role == UserRole::Administrator => {
                return Err(built_in(CLIENT_USER, "cannot be an administrator, because its token cannot be revoked"));
            }
            _ => self.users.restore(UserRecord::User(user.clone())),
        }
        Ok(())
    }

    fn remove_user(&mut self, name: &str) -> Result<(), Failure> {
        if [ADMIN_USER, CLIENT_USER].contains(&name) {
            return Err(built_in(
                name,
                "cannot be removed; `citius user set client --role monitor` disarms the client token",
            ));
        }
        self.users.by_name.remove(name).ok_or_else(|| no_user(name))?;
        self.users.by_account.remove(&Account::of(name));
        self.users.tokens.retain(|_, token| token.user != name);
        Ok(())
    }

    fn issue_token(&mut self, token: &TokenInfo, now_ms: u64) -> Result<Reply, Failure> {
        self.user(&token.user).ok_or_else(|| no_user(&token.user))?;
        if token.note.len() > NOTE_BYTES_MAX {
            return Err(Failure::new(Status::InvalidArgument, format!("a note can have {NOTE_BYTES_MAX} bytes")));
        }
        if self.tokens_after(None, now_ms).count() >= TOKENS_MAX {
            return Err(Failure::new(Status::NoSpace, format!("a cluster can have {TOKENS_MAX} tokens: revoke one")));
        }
        if self.users.tokens.contains_key(&token.id) {
            return Err(Failure::new(Status::Unavailable, "the random id of the token is taken: try again"));
        }
        self.users.tokens.retain(|_, token| is_live(token, now_ms));
        self.users.tokens.insert(token.id, token.clone());
        Ok(Reply::Token(token.id))
    }

    fn record_owner(&mut self, reply: Reply, user: &str) -> Reply {
        match reply {
            Reply::Job(id) => self.set_owner(Work::Job(id.0), user),
            Reply::Lineage(id) => self.set_owner(Work::Lineage(id.0), user),
            _ => unreachable!("new work has an id"),
        }
        reply
    }

    fn set_owner(&mut self, work: Work, user: &str) {
        let mut owners = core::mem::take(&mut self.users.owners);
        owners.retain(|work, _| match *work {
            Work::Job(id) => self.job(JobId(id)).is_some(),
            Work::Lineage(id) => {
                self.lineage.by_id.contains_key(&LineageId(id))
                    || self.active_jobs().any(|job| job.spec.kind == JobKind::Recompute(id))
            }
            Work::Upload(ref path, id) => self.upload(&UploadName { path: path.clone(), id: UploadId(id) }).is_some(),
        });
        owners.insert(work, user.to_owned());
        self.users.owners = owners;
    }
}

fn is_exceptional(user: &User) -> bool {
    user.is_superuser() || !user.limits.is_empty()
}

fn is_live(token: &TokenInfo, now_ms: u64) -> bool {
    token.expires_ms.is_none_or(|end_ms| now_ms < end_ms)
}
