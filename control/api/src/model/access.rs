//! Users, their tokens, and the permissions of paths.

use citius_client::{Acl, Error, SharedLimit, Status, Token, UserRole};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A user of the cluster.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// The name that files have as their owner.
    pub name: String,
    /// `monitor`, `reader`, `writer`, `superuser` or `administrator`.
    pub role: String,
    /// New files get the first one, or else the name of the user as their group.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Whether it may act for any user who is no superuser.
    #[serde(default)]
    pub can_impersonate: bool,
    /// Amounts that replace the fair share, by the names of their limits.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, u64>,
}

impl From<citius_client::User> for User {
    fn from(user: citius_client::User) -> Self {
        let role = user.role.name().to_owned();
        Self {
            name: user.name,
            role,
            groups: user.groups,
            can_impersonate: user.can_impersonate,
            limits: user.limits.into_iter().collect(),
        }
    }
}

impl TryFrom<User> for citius_client::User {
    type Error = Error;

    fn try_from(User { name, role, groups, can_impersonate, limits }: User) -> Result<Self, Error> {
        let Some(role) = UserRole::ALL.into_iter().find(|known| known.name() == role) else {
            let known = UserRole::ALL.map(UserRole::name).join(", ");
            return Err(crate::error(Status::InvalidArgument, format!("the role must be one of {known}")));
        };
        Ok(Self { name, role, groups, can_impersonate, limits: limits.into_iter().collect() })
    }
}

/// The use that a user makes of a limit that all users share. Amounts are bytes if its name ends with `-bytes`.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct LimitUse {
    /// The name of the user.
    pub user: String,
    /// The name of the limit.
    pub limit: String,
    /// The things that it counts.
    pub description: &'static str,
    /// The amount that the user holds.
    pub used: u64,
    /// The most that the user may hold now.
    pub allowance: u64,
    /// The size of the whole limit.
    pub size: u64,
}

impl From<citius_client::LimitUse> for LimitUse {
    fn from(citius_client::LimitUse { user, limit, used, allowance, size }: citius_client::LimitUse) -> Self {
        let description = match limit.as_str() {
            citius_client::LimitUse::SPOOL => "drafts in the spool of one mount or node",
            name => name.parse().map_or("", SharedLimit::description),
        };
        Self { user, description, limit, used, allowance, size }
    }
}

/// A valid token, without its secret.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct TokenInfo {
    /// Its id, as in the audit log.
    pub id: String,
    /// Its user.
    pub user: String,
    /// Its end in milliseconds since 1970, if it has one.
    pub expires_ms: Option<u64>,
    /// Its purpose.
    pub note: String,
}

impl From<citius_client::TokenInfo> for TokenInfo {
    fn from(token: citius_client::TokenInfo) -> Self {
        Self { id: token.id.to_string(), user: token.user, expires_ms: token.expires_ms, note: token.note }
    }
}

/// A new token.
#[derive(Serialize, ToSchema)]
pub struct IssuedToken {
    /// The id by which it is listed and revoked.
    pub id: String,
    /// The secret, which cannot be asked for again.
    pub token: String,
}

impl From<Token> for IssuedToken {
    fn from(token: Token) -> Self {
        Self { id: token.id().map(|id| id.to_string()).unwrap_or_default(), token: token.to_hex() }
    }
}

/// The permissions that are in force at a path. They may be inherited from a directory.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Permissions {
    /// The file or directory.
    pub path: String,
    /// Its owner, if it has one.
    pub owner: Option<String>,
    /// Its group, if it has one.
    pub group: Option<String>,
    /// The twelve bits of the mode, as a number. Those of the group show the mask, if the ACL has one.
    pub mode: u32,
    /// The entries of its ACL, such as `user::rwx` and `group:ml:r-x`.
    pub access: Vec<String>,
    /// The entries of the default ACL of a directory.
    pub default: Vec<String>,
}

impl Permissions {
    /// Describes the permissions of a path.
    pub fn new(path: &str, permissions: citius_client::Permissions) -> Self {
        let entries = |acl: &Acl| acl.0.iter().map(ToString::to_string).collect();
        Self {
            path: path.to_owned(),
            mode: permissions.mode(),
            access: entries(&permissions.access),
            default: entries(&permissions.default),
            owner: permissions.owner,
            group: permissions.group,
        }
    }
}
