//! Cache rules: a *pin* keeps a path's blocks in the cache, and a *quota* limits how much cache they take. Workers
//! receive the rules with the cluster view, and enforce them.
//!
//! A rule covers its path and all below it in the same mount. Rules are few, so queries look at all of them.

use crate::command::Reply;
use crate::writes::claimed_failure;
use crate::{Entries, Metadata, State};
use citius_wire::{
    Account, Added, CACHE_RULES_MAX, CacheRule, Failure, MountId, NamespacePath, PATH_BYTES_MAX, SharedLimit, Status,
    User, is_at_or_below, shell_operand,
};
use rkyv::{Archive, Deserialize, Serialize};

/// The pin and the quota of one path.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rule {
    is_pinned: bool,
    quota_bytes: Option<u64>,
    /// The user against whose fair share of pins this pin counts.
    #[rkyv(with = Added<66>)]
    pub(crate) account: Account,
}

impl Entries {
    /// Whether a pin covers a path in the under-store of a mount.
    pub fn is_pinned(&self, mount: MountId, store_path: &str) -> bool {
        self.pin_over(mount, store_path).is_some()
    }

    fn pin_over(&self, mount: MountId, store_path: &str) -> Option<&str> {
        Some(
            self.rules().find(|(own, top, rule)| *own == mount && rule.is_pinned && is_at_or_below(store_path, top))?.1,
        )
    }

    pub(super) fn validate_rules(&self) {
        assert!(self.rules().count() <= CACHE_RULES_MAX);
        assert!(self.rules().all(|(_, path, rule)| rule != Rule::default() && path.len() <= PATH_BYTES_MAX));
    }

    fn rules(&self) -> impl Iterator<Item = (MountId, &str, Rule)> {
        self.indexes().rules.iter().map(|((mount, path), rule)| (*mount, path.as_str(), *rule))
    }
}

impl Metadata<'_> {
    /// Returns the mount of a path, and the pin and quota that are set on exactly that path. Both may be unset.
    fn rule_at(self, path: &NamespacePath) -> Result<(MountId, Rule), Failure> {
        let (mount, store_path) = self.tree.locate_in_mount(path)?;
        let rule = self.entries.get(mount.id, store_path).and_then(|entry| entry.rule.as_deref());
        Ok((mount.id, rule.copied().unwrap_or_default()))
    }

    fn check_new_rule(self, path: &NamespacePath, existing: Rule) -> Result<(), Failure> {
        if self.tree.namespace.is_claimed(self.tree.find_changeable(path)?) {
            return Err(claimed_failure(path));
        }
        if existing == Rule::default() && self.entries.indexes().rules.len() >= CACHE_RULES_MAX {
            let text = format!(
                "cannot add a pin or quota for {path}: {CACHE_RULES_MAX} paths have one, which is the limit; remove some, \
                 and pin directories instead of their files"
            );
            return Err(Failure::new(Status::NoSpace, text));
        }
        Ok(())
    }

    fn not_pinned_failure(self, mount: MountId, path: &NamespacePath) -> Failure {
        let store_path = self.tree.mounts.store_path(mount, path);
        let text = match self.entries.pin_over(mount, store_path).and_then(|top| self.tree.mounts.path_in(mount, top)) {
            Some(above) => format!(
                "{path} has no pin of its own, but {above} is pinned: run `citius unpin {}`",
                shell_operand(&above)
            ),
            None => format!("{path} is not pinned: `citius pin --list` lists all pins"),
        };
        Failure::new(Status::NotFound, text)
    }
}

impl State {
    /// All pins and quotas, sorted by mount and path.
    pub fn cache_rules(&self) -> impl Iterator<Item = CacheRule> {
        self.entries.rules().map(|(mount, path, Rule { is_pinned, quota_bytes, account })| CacheRule {
            mount,
            path: path.to_owned(),
            is_pinned,
            quota_bytes,
            pinned_by: self.users.of_account(account).map(|user| Box::new(User::clone(user))),
        })
    }

    pub(crate) fn set_pinned(&mut self, path: &str, is_pinned: bool) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        let (mount, rule) = self.metadata().rule_at(&path)?;
        if is_pinned {
            self.metadata().check_new_rule(&path, rule)?;
            self.check_share(SharedLimit::Pins, (!rule.is_pinned).into())?;
        } else if !rule.is_pinned {
            return Err(self.metadata().not_pinned_failure(mount, &path));
        }
        let account = match (rule.is_pinned, is_pinned) {
            (_, false) => Account::CLUSTER,
            (true, true) => rule.account,
            (false, true) => self.entries.payer,
        };
        Ok(self.set_rule(mount, &path, Rule { is_pinned, account, ..rule }))
    }

    pub(crate) fn set_quota(&mut self, path: &str, quota_bytes: Option<u64>) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        let (mount, rule) = self.metadata().rule_at(&path)?;
        if quota_bytes.is_some() {
            self.metadata().check_new_rule(&path, rule)?;
        } else if rule.quota_bytes.is_none() {
            let text = format!("{path} has no quota: `citius quota ls` lists all quotas");
            return Err(Failure::new(Status::NotFound, text));
        }
        Ok(self.set_rule(mount, &path, Rule { quota_bytes, ..rule }))
    }

    /// Stores the pin and quota of a path, and sends workers a new cluster view even if nothing has changed. The view
    /// acts as a barrier: once workers have applied it, they have also run their earlier tasks. So a client can wait
    /// for the view and then load blocks, without an earlier task dropping them again.
    fn set_rule(&mut self, mount: MountId, path: &NamespacePath, rule: Rule) -> Reply {
        let rule = (rule != Rule::default()).then(|| Box::new(rule));
        self.entries.change(mount, self.mounts.store_path(mount, path), |entry| entry.rule = rule);
        self.bump_view_version();
        Reply::Done
    }
}
