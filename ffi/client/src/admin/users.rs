//! Users, their tokens and their usage, and the ACLs of paths.

use crate::client::AsyncClient;
use crate::error::Error;
use crate::paths::parse_path;
use citius_wire::{
    AccessOperation, AccessOutcome, AclChange, AclTag, ActivityInfo, LimitUse, Outcome, Permissions, Token, TokenId,
    TokenInfo, User,
};
use core::time::Duration;

impl AsyncClient {
    /// The user whose rights this client has.
    ///
    /// # Errors
    /// `Unauthenticated` if its token has expired or is revoked.
    pub async fn whoami(&self) -> Result<User, Error> {
        match self.operate_access(AccessOperation::WhoAmI).await? {
            Some(AccessOutcome::Users(mut users)) => users.pop(),
            _ => None,
        }
        .ok_or_else(|| self.unexpected_outcome())
    }

    /// All users, by name.
    ///
    /// # Errors
    /// `PermissionDenied` unless the caller is an administrator. The calls that change users require that too.
    pub async fn users(&self) -> Result<Vec<User>, Error> {
        let mut all = Vec::<User>::new();
        loop {
            let after = all.last().map(|user| user.name.clone()).unwrap_or_default();
            match self.operate_access(AccessOperation::Users(after)).await? {
                Some(AccessOutcome::Users(page)) if page.is_empty() => return Ok(all),
                Some(AccessOutcome::Users(page)) => all.extend(page),
                _ => return Err(self.unexpected_outcome()),
            }
        }
    }

    /// Adds a user, who has no token yet.
    ///
    /// # Errors
    /// `AlreadyExists`; `InvalidArgument` as [`User::check`].
    pub async fn add_user(&self, user: User) -> Result<(), Error> {
        self.operate_access(AccessOperation::AddUser(user)).await.map(drop)
    }

    /// Replaces all settings of a user. The change applies to all clients by the time this returns.
    ///
    /// # Errors
    /// `NotFound`; `InvalidArgument` as [`User::check`], and for the user `admin`.
    pub async fn set_user(&self, user: User) -> Result<(), Error> {
        self.operate_access(AccessOperation::SetUser(user)).await.map(drop)
    }

    /// Removes a user and all of that user's tokens. The user's files still show the removed name as their owner.
    ///
    /// # Errors
    /// `NotFound`; `InvalidArgument` for the users that are built in.
    pub async fn remove_user(&self, name: &str) -> Result<(), Error> {
        self.operate_access(AccessOperation::RemoveUser(name.to_owned())).await.map(drop)
    }

    /// Issues a token for a user. The token cannot be retrieved again later.
    ///
    /// # Errors
    /// `NotFound` if there is no such user.
    pub async fn issue_token(&self, user: &str, note: &str, lifetime: Option<Duration>) -> Result<Token, Error> {
        let lifetime_ms = lifetime.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        let issue = AccessOperation::IssueToken { user: user.to_owned(), note: note.to_owned(), lifetime_ms };
        match self.operate_access(issue).await? {
            Some(AccessOutcome::Issued(digits)) => Token::from_hex(digits.expose()),
            _ => None,
        }
        .ok_or_else(|| self.unexpected_outcome())
    }

    /// The valid tokens of the caller, and for an administrator those of all users.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn tokens(&self) -> Result<Vec<TokenInfo>, Error> {
        let mut all = Vec::<TokenInfo>::new();
        loop {
            match self.operate_access(AccessOperation::Tokens(all.last().map(|token| token.id))).await? {
                Some(AccessOutcome::Tokens(page)) if page.is_empty() => return Ok(all),
                Some(AccessOutcome::Tokens(page)) => all.extend(page),
                _ => return Err(self.unexpected_outcome()),
            }
        }
    }

    /// Revokes a token. Clients that use it can rely on their caches for another second, and can still read their open
    /// files.
    ///
    /// # Errors
    /// `NotFound`, also if it belongs to another user and the caller is no administrator.
    pub async fn revoke_token(&self, id: TokenId) -> Result<(), Error> {
        self.operate_access(AccessOperation::RevokeToken(id)).await.map(drop)
    }

    /// The owner, group and ACLs that are in force at a path, which may be inherited.
    ///
    /// # Errors
    /// `NotFound`; `PermissionDenied` if the caller cannot reach it.
    pub async fn permissions(&self, path: &str) -> Result<Permissions, Error> {
        match self.operate_access(AccessOperation::Permissions(parse_path(path)?.into_string())).await? {
            Some(AccessOutcome::Permissions(permissions)) => Ok(permissions),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Changes the ACLs of a path.
    ///
    /// # Errors
    /// `NotFound`; `PermissionDenied` unless the caller is its owner or a superuser; as [`Permissions::change`].
    pub async fn change_acl(&self, path: &str, change: AclChange) -> Result<(), Error> {
        self.operate_access(AccessOperation::ChangeAcl(parse_path(path)?.into_string(), change)).await.map(drop)
    }

    /// Returns `user`'s usage of each limited cluster resource, or each resource's largest users if `user` is `None`.
    /// Superusers are not tracked individually.
    ///
    /// # Errors
    /// `NotFound`; `PermissionDenied` if a caller who is not an administrator asks about other users.
    pub async fn limit_uses(&self, user: Option<&str>) -> Result<Vec<LimitUse>, Error> {
        match self.operate_access(AccessOperation::Usage(user.map(str::to_owned))).await? {
            Some(AccessOutcome::Usage(uses)) => Ok(uses),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// The heaviest users, clients, mounts and directories of the last seconds. Only superusers get the calls of
    /// others.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn activity(&self) -> Result<ActivityInfo, Error> {
        match self.operate_access(AccessOperation::Activity).await? {
            Some(AccessOutcome::Activity(info)) => Ok(*info),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Checks that user and group names exist, to catch typing errors before the names get rights on a path.
    ///
    /// # Errors
    /// `NotFound` if the cluster has users, and one of the names is unknown.
    pub async fn check_names(&self, path: &str, names: Vec<AclTag>) -> Result<(), Error> {
        self.operate_access(AccessOperation::CheckNames(parse_path(path)?.into_string(), names)).await.map(drop)
    }

    async fn operate_access(&self, operation: AccessOperation) -> Result<Option<AccessOutcome>, Error> {
        match self.0.execute(operation.into(), self.0.deadline()).await? {
            Outcome::Access(outcome) => Ok(Some(*outcome)),
            Outcome::Done => Ok(None),
            _ => Err(self.unexpected_outcome()),
        }
    }
}
