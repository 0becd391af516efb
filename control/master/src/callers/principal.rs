//! Identifies the user behind a connection. The user is looked up for each request, so a revoked token or a changed
//! role takes effect at once.

use std::net::IpAddr;
use std::sync::Arc;

use citius_wire::{
    ADMIN_USER, CLIENT_USER, Callers, ClientId, Failure, Freshness, Interface, Login, Role, Rule, Status, User,
    UserRole,
};

use super::denied;
use crate::state::State;
use crate::view::{AgeLimit, ScanStarts};

/// The other end of a connection: the identity that its handshake authenticated, and what it says about itself.
pub(crate) struct Peer {
    pub(crate) client: ClientId,
    pub(crate) role: Role,
    pub(crate) login: Login,
    pub(crate) address: IpAddr,
}

/// The sender of a request.
#[derive(Clone)]
pub(crate) struct Principal {
    pub(crate) peer: Arc<Peer>,
    /// The effective user, whose permissions are checked.
    pub(crate) user: Arc<User>,
    /// The owner of the token, if the owner is impersonating `user`.
    pub(crate) actor: Option<Arc<User>>,
    /// The id under which the master knows the client; see [`Principal::own_client`].
    pub(crate) client: ClientId,
    /// How old the answers to this request may be.
    pub(crate) age_limit: AgeLimit,
}

impl Peer {
    /// An unauthenticated caller. It is used only for the audit log.
    pub(crate) fn unknown(address: IpAddr, interface: &str) -> Self {
        let login = Login { interface: interface.to_owned(), ..Login::default() };
        Self { client: ClientId([0; 16]), role: Role::Client, login, address }
    }

    /// Whether the peer is the built-in administrator acting as itself, whose rights can never change.
    pub(crate) fn is_admin(&self) -> bool {
        self.role == Role::Administrator && self.login.acts_for.is_none()
    }

    pub(crate) fn principal(self: &Arc<Self>, state: &State, now_ms: u64) -> Result<Principal, Failure> {
        let (user, actor) = self.users(state, now_ms)?;
        let age_limit = AgeLimit::of(&self.login);
        Ok(Principal { peer: Arc::clone(self), client: self.client.in_account(user.account()), user, actor, age_limit })
    }

    /// Returns the effective user and, in the case of impersonation, the owner of the token.
    fn users(&self, state: &State, now_ms: u64) -> Result<(Arc<User>, Option<Arc<User>>), Failure> {
        let named = |name: &str| state.users().get(name).cloned();
        let own = match (self.role, self.login.token) {
            (Role::Administrator, _) => named(ADMIN_USER),
            (Role::Client, None) => named(CLIENT_USER),
            (Role::Client, Some(citius_wire::TokenId::NODE)) => {
                Some(User { can_impersonate: true, ..User::new(NODE_USER, UserRole::Monitor) }.into())
            }
            (Role::Client, Some(id)) => state.users().token(id, now_ms).and_then(|token| named(&token.user)),
        };
        let own = own.ok_or_else(Failure::invalid_token)?;
        let (user, actor) = match self.login.acts_for.as_deref().filter(|other| *other != own.name) {
            None => (own, None),
            Some(other) => (impersonate(state, &own, other)?, Some(own)),
        };
        Ok((user, actor))
    }
}

/// The holder of the node token. No added user can have this name.
const NODE_USER: &str = "(node)";

fn impersonate(state: &State, actor: &User, name: &str) -> Result<Arc<User>, Failure> {
    match state.users().get(name) {
        Some(user) if actor.role == UserRole::Administrator || actor.can_impersonate && !user.is_superuser() => {
            Ok(Arc::clone(user))
        }
        // An administrator may impersonate a deleted user, who then gets the weakest role. A worker runs a job by
        // impersonating its owner. It must be able to start even a deleted user's job, so that the job fails instead of
        // staying unfinished.
        None if actor.role == UserRole::Administrator => Ok(User::new(name, UserRole::Monitor).into()),
        _ => Err(denied(format!(
            "{} may not act for {name:?}: that needs `citius user set --impersonate`, and a user who exists and is no superuser",
            actor.name
        ))),
    }
}

impl Principal {
    /// Checks that the caller's token is still valid and its user is unchanged. If the user has changed (its role or
    /// groups, for example), fails with `Busy`, so that the client sends the request again.
    pub(crate) fn check_current(&self, state: &State, now_ms: u64) -> Result<(), Failure> {
        if self.peer.users(state, now_ms)?.0 == self.user {
            return Ok(());
        }
        Err(Failure::new(Status::Busy, format!("the user {} has just been changed: try again", self.user.name)))
    }

    /// The sender of a request that may name its freshness.
    pub(crate) fn within(self, freshness: Option<Freshness>, starts: &ScanStarts, now_ms: u64) -> Self {
        Self { age_limit: self.age_limit.within(freshness, starts, now_ms), ..self }
    }

    /// Maps a client-chosen id into the id range of the client's user. Open writes, locks and the replies kept for
    /// retries belong to a client id, so one user must not be able to use another user's id.
    pub(crate) fn own_client(&self, chosen: ClientId) -> ClientId {
        chosen.in_account(self.client.account())
    }

    /// Returns the name of the user, or `None` for a superuser. This is recorded as the owner of the caller's jobs.
    pub(crate) fn restricted_name(&self) -> Option<&str> {
        (!self.user.is_superuser()).then_some(&self.user.name)
    }

    /// Whether the caller has introduced itself as an S3 endpoint. Any client can do so, so this grants no rights.
    pub(crate) fn is_s3_endpoint(&self) -> bool {
        self.peer.login.interface == Interface::S3.name()
    }

    /// Whether the caller wants to be as consistent as the under-store, whatever the sync interval.
    pub(crate) fn asks_store(&self) -> bool {
        self.peer.login.consistency.asks_store
    }

    /// Whether the caller is `citius fuse` or a CSI volume.
    pub(crate) fn is_posix_mount(&self) -> bool {
        [citius_wire::MOUNT_INTERFACE, "csi"].contains(&self.peer.login.interface.as_str())
    }

    /// Whether the caller turns a recursive mkdir into one plain mkdir for each missing directory, as `mkdir -p` and
    /// `java.nio.file` do. Its plain mkdir then does not show that anybody has named that directory.
    pub(crate) fn makes_parents_one_by_one(&self) -> bool {
        self.is_posix_mount() || self.peer.login.interface == "java"
    }

    /// Whether the caller may see and change work that belongs to `owner`.
    pub(crate) fn can_manage(&self, owner: Option<&str>) -> bool {
        self.restricted_name().is_none_or(|name| owner == Some(name))
    }

    /// Checks that the caller's role allows an operation.
    pub(crate) fn check_role(&self, rule: &Rule<'_>) -> Result<(), Failure> {
        let User { name, role, .. } = &*self.user;
        let action = rule.action;
        match rule.callers {
            Callers::Users(least) if *role >= least => Ok(()),
            Callers::Servers | Callers::ServersOrAdministrators if self.peer.role == Role::Administrator => Ok(()),
            Callers::ServersOrAdministrators if *role == UserRole::Administrator => Ok(()),
            Callers::Users(least) if least < UserRole::Administrator => Err(denied(format!(
                "{name} has the role {}, and {action} needs the role {}",
                role.name(),
                least.name()
            ))),
            _ => Err(denied(format!(
                "{} does not change mounts or quotas, or administer the cluster ({action}): use the file token in the home of the \
                 master",
                if name == CLIENT_USER { "a client token" } else { name }
            ))),
        }
    }
}
