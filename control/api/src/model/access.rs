//! Users, their tokens, and the permissions of paths.

use citius_client::{Acl, Error, SharedLimit, Status, Token, UserRole};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A user of the cluster.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// The user's name, which is also shown as the owner of their files.
    pub name: String,
    /// `monitor`, `reader`, `writer`, `superuser` or `administrator`.
    pub role: String,
    /// The user's groups. New files get the first group, or the user's name as their group if the list is empty.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Whether this user may act on behalf of any user who is not a superuser.
    #[serde(default)]
    pub can_impersonate: bool,
    /// This user's allowances of shared resources, by limit name. Each overrides the default fair share.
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
            return Err(Error::new(Status::InvalidArgument, format!("the role must be one of {known}")));
        };
        Ok(Self { name, role, groups, can_impersonate, limits: limits.into_iter().collect() })
    }
}

/// One user's usage of a resource limit that all users share. Amounts are bytes if the limit's name ends with `-bytes`.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct LimitUse {
    /// The name of the user.
    pub user: String,
    /// The name of the limit.
    pub limit: String,
    /// A description of the resource that the limit counts.
    pub description: &'static str,
    /// The amount that the user currently uses.
    pub used: u64,
    /// The most that the user may use at present.
    pub allowance: u64,
    /// The total limit for all users together.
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
    /// The token's id, which also identifies it in the audit log.
    pub id: String,
    /// The user whom the token authenticates.
    pub user: String,
    /// The token's expiry time in milliseconds since 1970, if it expires.
    pub expires_ms: Option<u64>,
    /// A note on what the token is for.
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
    /// The id by which the token is listed and revoked.
    pub id: String,
    /// The token's secret. It is returned only once.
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
    /// The path's owner, if it has one.
    pub owner: Option<String>,
    /// The path's group, if it has one.
    pub group: Option<String>,
    /// The twelve mode bits, as a number. If the ACL has a mask, the group bits show that mask.
    pub mode: u32,
    /// The entries of the path's access ACL, such as `user::rwx` and `group:ml:r-x`.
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
