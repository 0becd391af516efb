//! Users, their roles and their tokens. docs/security.md has the rules.

use crate::acl::{AclChange, AclTag};
use crate::added::Added;
use crate::secret::Secret;
use crate::shares::{Account, LimitUse, SharedLimit};
use crate::status::Failure;
use crate::token::TokenId;
use rkyv::{Archive, Deserialize, Serialize};

/// The built-in user for connections that authenticate with the cluster's token.
pub const ADMIN_USER: &str = "admin";
/// The built-in user for connections that authenticate with the shared client token. It is a superuser until an
/// administrator gives it another role.
pub const CLIENT_USER: &str = "client";
/// The longest name of a user or a group.
const NAME_BYTES_MAX: usize = 128;
/// The most groups of one user.
const GROUPS_MAX: usize = 64;

/// The role of a user. Each role includes the rights of the roles listed before it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserRole {
    /// Reads metrics and the state of the cluster, but no files.
    Monitor,
    /// Reads files, as their modes allow.
    Reader,
    /// Reads and changes files, as their modes allow.
    Writer,
    /// Reads and changes all files.
    Superuser,
    /// Also changes mounts, quotas and users.
    Administrator,
}

impl UserRole {
    /// All roles, the weakest first.
    pub const ALL: [Self; 5] = [Self::Monitor, Self::Reader, Self::Writer, Self::Superuser, Self::Administrator];

    /// The role's name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Monitor => "monitor",
            Self::Reader => "reader",
            Self::Writer => "writer",
            Self::Superuser => "superuser",
            Self::Administrator => "administrator",
        }
    }
}

/// A user of a cluster.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user's name, which is also shown as the owner of the user's files.
    pub name: String,
    /// The user's role, which limits what the user may do.
    pub role: UserRole,
    /// The user's groups. New files belong to the first group, or to a group named after the user if the list is empty.
    pub groups: Vec<String>,
    /// Whether this user may impersonate any user except superusers, as a shared service needs to.
    pub can_impersonate: bool,
    /// Per-user quotas that override the computed fair share, as pairs of a [limit](SharedLimit)'s name and an amount.
    #[rkyv(with = Added<54>)]
    pub limits: Vec<(String, u64)>,
}

impl User {
    /// A user without groups.
    pub fn new(name: &str, role: UserRole) -> Self {
        Self { name: name.to_owned(), role, groups: Vec::new(), can_impersonate: false, limits: Vec::new() }
    }

    /// Whether modes and ACLs do not apply to this user.
    pub fn is_superuser(&self) -> bool {
        self.role >= UserRole::Superuser
    }

    /// Returns the account under which this user's resource usage is counted. All superusers share the cluster's.
    pub fn account(&self) -> Account {
        if self.is_superuser() { Account::CLUSTER } else { Account::of(&self.name) }
    }

    /// Returns the quota that an administrator has set for this user on the given resource, if any.
    pub fn limit(&self, limit: SharedLimit) -> Option<u64> {
        self.limits.iter().find(|(name, _)| name == limit.name()).map(|(_, amount)| *amount)
    }

    /// The group of the user's new files.
    pub fn primary_group(&self) -> &str {
        self.groups.first().unwrap_or(&self.name)
    }

    /// Whether the user is a member of a group.
    pub fn is_in(&self, group: &str) -> bool {
        self.primary_group() == group || self.groups.iter().any(|own| own == group)
    }

    /// Sets the user's groups to at most 64 of the valid names in `groups`. The primary group stays the same if it is
    /// among them.
    pub fn set_groups(&mut self, groups: &[String]) {
        let mut valid = Vec::from_iter(groups.iter().filter(|name| check_name(name).is_ok()).cloned());
        valid.sort_by_key(|name| (name != self.primary_group(), name.clone()));
        valid.dedup();
        valid.truncate(GROUPS_MAX);
        self.groups = valid;
    }

    /// Validates the user's name, groups and limits.
    ///
    /// # Errors
    /// `InvalidArgument` for an invalid name, for over 64 groups, and for a limit that is unknown or set twice.
    pub fn check(&self) -> Result<(), Failure> {
        if self.groups.len() > GROUPS_MAX {
            return Err(Failure::invalid(format!("a user can be in {GROUPS_MAX} groups")));
        }
        for (at, (name, _)) in self.limits.iter().enumerate() {
            name.parse::<SharedLimit>()?;
            if self.limits[..at].iter().any(|(earlier, _)| earlier == name) {
                return Err(Failure::invalid(format!("the limit {name} is set twice")));
            }
        }
        self.groups.iter().chain([&self.name]).try_for_each(|name| check_name(name))
    }
}

/// Checks the name of a user or a group. It must not contain `:` or `,`, which separate the parts of an ACL.
pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_valid) && !name.starts_with('-') {
        return Ok(());
    }
    let message =
        format!("{name:?} is no name of a user or a group: use 1 to {NAME_BYTES_MAX} letters, digits and ._-@");
    Err(Failure::invalid(message))
}

/// A token without its secret.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct TokenInfo {
    /// The id of the token, which is not secret.
    pub id: TokenId,
    /// The user to whom the token belongs.
    pub user: String,
    /// The purpose of the token.
    pub note: String,
    /// When the token expires, if ever. In a reply this is milliseconds since 1970. In the masters' state it is a time
    /// on their replicated expiry clock, which is not the time of day.
    pub expires_ms: Option<u64>,
}

/// An operation on users, tokens or ACLs.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum AccessOperation {
    /// Returns [`AccessOutcome::Users`] with a single entry: the calling user.
    WhoAmI,
    /// Returns a page of the users whose names follow this one.
    Users(String),
    /// Adds a user.
    AddUser(User),
    /// Replaces all settings of a user: role, groups, limits and the right to impersonate.
    SetUser(User),
    /// Removes a user with all tokens.
    RemoveUser(String),
    /// Returns a page of the tokens whose ids follow this one. Only administrators see other users' tokens.
    Tokens(Option<TokenId>),
    /// Issues a new token for a user, and returns it as [`AccessOutcome::Issued`].
    IssueToken {
        /// The user for whom the token is issued.
        user: String,
        /// The purpose of the token.
        note: String,
        /// How long the token is valid, or `None` if it lasts until it is revoked.
        lifetime_ms: Option<u64>,
    },
    /// Revokes a token. Only administrators revoke other users' tokens.
    RevokeToken(TokenId),
    /// Returns the [`AccessOutcome::Permissions`] of a path.
    Permissions(String),
    /// Changes the ACLs of a path.
    ChangeAcl(String, AclChange),
    /// Returns the [`AccessOutcome::Usage`] of the named user. Without a name, it lists for each limit the users who
    /// use the most of it. Only administrators see other users' usage.
    Usage(Option<String>),
    /// Checks that these users and groups exist before they get rights on a path, and fails with `NotFound` otherwise.
    /// Numeric ids are not checked. Nothing is checked if the cluster has no users, or if the path takes its
    /// permissions from a local-folder under-store.
    CheckNames(String, Vec<AclTag>),
    /// Returns the [`AccessOutcome::Activity`] of the calling user; for a superuser, that of all users.
    Activity,
}

/// The result of an [`AccessOperation`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum AccessOutcome {
    /// Users, sorted by name.
    Users(Vec<User>),
    /// Tokens, sorted by id.
    Tokens(Vec<TokenInfo>),
    /// A new token, in text form. It cannot be retrieved again.
    Issued(Secret),
    /// The effective permissions of a path, which may be inherited.
    Permissions(crate::Permissions),
    /// The usage of limits, in the order of [`SharedLimit::ALL`].
    Usage(Vec<LimitUse>),
    /// The calls of the last seconds.
    Activity(Box<crate::ActivityInfo>),
}

impl AccessOperation {
    /// Whether the operation changes state, and so must go through the Raft log.
    pub const fn is_mutation(&self) -> bool {
        !matches!(
            self,
            Self::WhoAmI
                | Self::Users(_)
                | Self::Tokens(_)
                | Self::Permissions(_)
                | Self::Usage(_)
                | Self::CheckNames(..)
                | Self::Activity
        )
    }
}

impl From<AccessOperation> for crate::Operation {
    fn from(operation: AccessOperation) -> Self {
        Self::Access(Box::new(operation))
    }
}
