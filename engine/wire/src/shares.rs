//! Divides the cluster's limited resources fairly among users.
//!
//! An eighth of each limit is reserved for superusers and administrators. By default, any other user may use up to
//! `(limit - reserve - usage of all others) / 2`, which leaves room for the next user. Network switches divide their
//! buffers this way (Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998). A
//! user whose allowance drops below their usage keeps what they have.

use crate::ids::ClientId;
use crate::status::{Failure, Status};
use crate::units::human_bytes;
use crate::users::User;
use crate::{shell_operand, shell_word};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// `1 / RESERVED_PART` of each limit is reserved for superusers and administrators.
const RESERVED_PART: u64 = 8;
/// Magic bytes inside a client id, which show that the id belongs to a user. The remaining bytes of such an id are the
/// user's `Account`, a hash of the user's name.
const CLIENT_MARK: [u8; 3] = [0xac, 0xc7, 0x1d];
const CLIENT_MARK_AT: usize = 7;

/// Identifies the user whose resource usage is counted against a shared limit. It is a hash of the user's name.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Account([u8; 6]);

impl Account {
    /// The account of superusers and of the cluster itself, which may use the whole of each limit.
    pub const CLUSTER: Self = Self([0; 6]);

    /// The account of the user with this name.
    pub fn of(name: &str) -> Self {
        Self(*blake3::hash(name.as_bytes()).as_bytes().first_chunk().expect("a hash is longer"))
    }
}

impl ClientId {
    /// Returns the user account that the master has embedded in this client id. The client's writes, locks and leases
    /// count against that user's resource limits.
    pub fn account(self) -> Account {
        let account = self.0[CLIENT_MARK_AT..].strip_prefix(&CLIENT_MARK).and_then(|rest| rest.try_into().ok());
        account.map_or(Account::CLUSTER, Account)
    }

    /// Embeds `account` in an id that a client has chosen, so that the client's resource usage counts against that
    /// user.
    #[must_use]
    pub fn in_account(mut self, account: Account) -> Self {
        if account != Account::CLUSTER {
            let hash = blake3::hash(&self.0);
            self.0.copy_from_slice(&[&hash.as_bytes()[..CLIENT_MARK_AT], &CLIENT_MARK, &account.0].concat());
        } else if self.account() != Account::CLUSTER {
            self.0[CLIENT_MARK_AT] = 0;
        }
        self
    }
}

macro_rules! shared_limits {
    ($($variant:ident: $name:literal, $status:ident, $description:literal;)*) => {
        /// A limit that all users of a cluster share.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum SharedLimit {
            $(#[doc = $description] $variant,)*
        }

        impl SharedLimit {
            /// All shared limits.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The limit's name on the command line and in metrics.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Describes what the limit counts.
            pub const fn description(self) -> &'static str {
                match self { $(Self::$variant => $description,)* }
            }

            /// The status with which a request over the limit fails. It is `Busy` if room frees up by itself, so that
            /// clients wait.
            const fn status(self) -> Status {
                match self { $(Self::$variant => Status::$status,)* }
            }
        }
    };
}

shared_limits! {
    MustCacheBytes: "must-cache-bytes", NoSpace, "must-cache files in memory";
    PinnedBytes: "pinned-bytes", NoSpace, "pinned files in the cache";
    BacklogBytes: "backlog-bytes", Busy, "data that waits to be persisted in one mount";
    BacklogFiles: "backlog-files", Busy, "files that wait to be persisted in one mount";
    UnpersistedFiles: "unpersisted-files", NoSpace, "files that are in no under-store";
    Writes: "writes", Busy, "files being written";
    Closes: "closes", NoSpace, "mapped files being closed";
    NameChanges: "name-changes", Busy, "mkdirs, renames and deletes in progress";
    Attributes: "attributes", NoSpace, "paths with attributes";
    XattrBytes: "xattr-bytes", NoSpace, "ACLs and extended attributes";
    MetadataBytes: "metadata-bytes", NoSpace, "metadata of objects, tags and lists of parts";
    Uploads: "uploads", NoSpace, "open multipart uploads";
    Pins: "pins", NoSpace, "pinned paths";
    Ttls: "ttls", NoSpace, "paths with a TTL";
    Locks: "locks", NoSpace, "locked files";
    Leases: "leases", Busy, "directories that clients may cache";
    Jobs: "jobs", Busy, "active jobs";
    JobPathBytes: "job-path-bytes", Busy, "paths of active jobs";
    Tasks: "tasks", Busy, "running tasks of jobs on one worker";
    LineageRecords: "lineage-records", NoSpace, "lineage records in use";
    LineageCommands: "lineage-commands", Busy, "running lineage commands on one worker";
    Tokens: "tokens", NoSpace, "valid tokens";
    Connections: "connections", Busy, "connections to one server";
    HttpCalls: "http-calls", Busy, "calls of the HTTP API in progress at one master";
    S3Changes: "s3-changes", Busy, "changes in progress at one S3 endpoint";
    S3BufferBytes: "s3-buffer-bytes", Busy, "unverified request bodies at one S3 endpoint";
}

impl SharedLimit {
    /// Whether the limit counts bytes.
    pub fn is_of_bytes(self) -> bool {
        self.name().ends_with("-bytes")
    }

    /// Formats an amount in the limit's unit, for display.
    pub fn format(self, amount: u64) -> String {
        if self.is_of_bytes() { human_bytes(amount) } else { amount.to_string() }
    }
}

impl core::str::FromStr for SharedLimit {
    type Err = Failure;

    fn from_str(name: &str) -> Result<Self, Failure> {
        Self::ALL.iter().copied().find(|limit| limit.name() == name).ok_or_else(|| {
            let names = Vec::from_iter(Self::ALL.iter().map(|limit| limit.name())).join(", ");
            Failure::invalid(format!("{name:?} is no limit: use one of {names}"))
        })
    }
}

/// Returns how much of a limit is available to ordinary users in total: `size` minus the reserve for superusers.
pub const fn unreserved(size: u64) -> u64 {
    size - size / RESERVED_PART
}

/// The state of a shared limit, from which one user's allowance is computed.
#[derive(Clone, Copy, Debug)]
pub struct FairShare {
    /// The limit.
    pub limit: SharedLimit,
    /// The size of the limit, including the reserve.
    pub size: u64,
    /// The total usage of the resource by all users.
    pub used_by_all: u64,
    /// This user's current usage of the resource.
    pub used: u64,
}

impl FairShare {
    /// Returns the maximum amount of the resource that `user` may use now.
    pub fn allowance(&self, user: &User) -> u64 {
        match user.limit(self.limit) {
            _ if user.is_superuser() => self.size.saturating_sub(self.used_by_others()),
            Some(set) => set.min(self.left_by_others()),
            None => self.left_by_others().div_ceil(2),
        }
    }

    /// Checks that the user's usage can grow by `more` units without exceeding the user's allowance.
    ///
    /// # Errors
    /// `Busy` or `NoSpace`, with the name of the limit, its use, and the command that raises it.
    pub fn check(&self, user: &User, more: u64) -> Result<(), Failure> {
        let allowance = self.allowance(user);
        let wanted = self.used.saturating_add(more);
        if more == 0 || wanted <= allowance {
            return Ok(());
        }
        let Self { limit, .. } = *self;
        let [name, key, description] = [&user.name, limit.name(), limit.description()];
        let advice = if user.is_superuser() || wanted > self.left_by_others() {
            "`citius user show --all` tells an administrator who holds the rest".to_owned()
        } else {
            let unit = if limit.is_of_bytes() { "SIZE" } else { "COUNT" };
            format!(
                "an administrator raises it with `citius user set {} --limit {}`",
                shell_operand(&name),
                shell_word(&format_args!("{key}={unit}"))
            )
        };
        let [used, allowance, used_by_all, size] =
            [self.used, allowance, self.used_by_all, self.size].map(|amount| limit.format(amount));
        let message = format!(
            "{name} has reached the limit {key} ({description}) with {used} of {allowance}, while all users hold \
             {used_by_all} of {size}; {advice}"
        );
        Err(Failure::new(limit.status(), message))
    }

    fn used_by_others(&self) -> u64 {
        self.used_by_all.saturating_sub(self.used)
    }

    fn left_by_others(&self) -> u64 {
        unreserved(self.size).saturating_sub(self.used_by_others())
    }
}

/// Tracks how much of one limited resource each user is using.
///
/// Sums use wrapping arithmetic, because file lengths come from clients and could overflow them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The usage per user. `Account::CLUSTER` (superusers) has no entry, so a cluster without ordinary users only
    /// maintains `total`.
    by_user: BTreeMap<Account, u64>,
    total: u64,
}

impl Usage {
    /// Adds `amount` to a user's usage.
    #[inline]
    pub fn add(&mut self, account: Account, amount: u64) {
        self.total = self.total.wrapping_add(amount);
        if account != Account::CLUSTER && amount != 0 {
            match self.of(account).wrapping_add(amount) {
                0 => self.by_user.remove(&account),
                sum => self.by_user.insert(account, sum),
            };
        }
    }

    /// Subtracts `amount` from a user's usage.
    #[inline]
    pub fn remove(&mut self, account: Account, amount: u64) {
        self.add(account, amount.wrapping_neg());
    }

    /// Returns one user's usage. This is always 0 for `Account::CLUSTER`, whose usage counts only in the total.
    pub fn of(&self, account: Account) -> u64 {
        self.by_user.get(&account).copied().unwrap_or(0)
    }

    /// Returns the total usage, including that of superusers.
    #[inline]
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns each user whose usage is not zero, with that usage.
    pub fn users(&self) -> impl Iterator<Item = (Account, u64)> {
        self.by_user.iter().map(|(account, amount)| (*account, *amount))
    }

    /// Builds the `FairShare` from which a user's allowance is computed. `limit` and `size` describe the resource that
    /// `self` tracks.
    pub fn share(&self, limit: SharedLimit, size: u64, account: Account) -> FairShare {
        FairShare { limit, size, used_by_all: self.total, used: self.of(account) }
    }
}

impl FromIterator<(Account, u64)> for Usage {
    fn from_iter<I: IntoIterator<Item = (Account, u64)>>(charges: I) -> Self {
        let mut usage = Self::default();
        charges.into_iter().for_each(|(account, amount)| usage.add(account, amount));
        usage
    }
}

/// Reports one user's usage of one limited resource.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LimitUse {
    /// The name of the user.
    pub user: String,
    /// The name of a [`SharedLimit`]. It is a string, because a newer release may report limits that this one lacks.
    pub limit: String,
    /// The user's current usage.
    pub used: u64,
    /// The maximum usage that the user is allowed now.
    pub allowance: u64,
    /// The size of the whole limit.
    pub size: u64,
}

impl LimitUse {
    /// The name of the limit on a FUSE mount's spool, its local disk space for unpublished writes. It is not a
    /// [`SharedLimit`], because each mount sets its own.
    pub const SPOOL: &str = "spool-bytes";
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::UserRole;

    fn take_all(usage: &mut Usage, user: &User) -> u64 {
        let before = usage.total();
        while usage.share(SharedLimit::Jobs, 1024, user.account()).check(user, 1).is_ok() {
            usage.add(user.account(), 1);
        }
        usage.total() - before
    }

    #[test]
    fn each_greedy_user_leaves_half_and_no_user_gets_the_reserve() {
        let mut usage = Usage::default();
        let taken = ["a", "b", "c"].map(|name| take_all(&mut usage, &User::new(name, UserRole::Writer)));
        assert_eq!(taken, [448, 224, 112]);
        let raised = User { limits: vec![("jobs".into(), u64::MAX)], ..User::new("d", UserRole::Writer) };
        assert_eq!(take_all(&mut usage, &raised), 112);
        assert_eq!(take_all(&mut usage, &User::new("e", UserRole::Administrator)), 128);
    }

    #[test]
    fn no_client_can_choose_the_account_of_another_user() {
        let of_ada = ClientId([1; 16]).in_account(Account::of("ada"));
        for account in [Account::CLUSTER, Account::of("ada"), Account::of("bo")] {
            assert_eq!(of_ada.in_account(account).account(), account);
        }
    }
}
