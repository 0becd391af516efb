//! Cache rules: a *pin* keeps a path's blocks in the cache, and a *quota* limits how much cache they take.

use crate::old_state::State;
use crate::old_state::command::Reply;
use crate::old_state::write::claimed_failure;
use citius_wire::{
    Account, Added, CACHE_RULES_MAX, CacheRule, Failure, MountId, NamespacePath, SharedLimit, Status, User,
};
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rule {
    is_pinned: bool,
    quota_bytes: Option<u64>,
    #[rkyv(with = Added<66>)]
    pub(crate) account: Account,
}

impl State {
    pub(crate) fn cache_rules(&self) -> impl Iterator<Item = CacheRule> {
        self.rules().map(|(mount, path, Rule { is_pinned, quota_bytes, account })| CacheRule {
            mount,
            path: path.to_owned(),
            is_pinned,
            quota_bytes,
            pinned_by: self.user_of(account).map(|user| Box::new(User::clone(user))),
        })
    }

    pub(crate) fn set_pinned(&mut self, path: &str, is_pinned: bool) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        let (mount, rule) = self.rule_at(&path)?;
        if is_pinned {
            self.check_new_rule(&path, rule)?;
            self.check_share(SharedLimit::Pins, (!rule.is_pinned).into())?;
        } else if !rule.is_pinned {
            return Err(self.not_pinned_failure(mount, &path));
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
        let (mount, rule) = self.rule_at(&path)?;
        if quota_bytes.is_some() {
            self.check_new_rule(&path, rule)?;
        } else if rule.quota_bytes.is_none() {
            let text = format!("{path} has no quota: `citius quota ls` lists all quotas");
            return Err(Failure::new(Status::NotFound, text));
        }
        Ok(self.set_rule(mount, &path, Rule { quota_bytes, ..rule }))
    }

    fn rules(&self) -> impl Iterator<Item = (MountId, &str, Rule)> {
        self.entries.indexes().rules.iter().map(|((mount, path), rule)| (*mount, path.as_str(), *rule))
    }

    fn rule_at(&self, path: &NamespacePath) -> Result<(MountId, Rule), Failure> {
        let (mount, store_path) = self.locate_in_mount(path)?;
        let rule = self.entries.get(mount.id, store_path).and_then(|entry| entry.rule.as_deref());
        Ok((mount.id, rule.copied().unwrap_or_default()))
    }

    fn set_rule(&mut self, mount: MountId, path: &NamespacePath, rule: Rule) -> Reply {
        let rule = (rule != Rule::default()).then(|| Box::new(rule));
        self.entries.change(mount, self.store_path(mount, path), |entry| entry.rule = rule);
        self.bump_view_version();
        Reply::Done
    }

    fn check_new_rule(&self, path: &NamespacePath, existing: Rule) -> Result<(), Failure> {
        if self.find_changeable(path)?.is_some_and(|inode| self.namespace.links(inode).claim.is_some()) {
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

    fn not_pinned_failure(&self, mount: MountId, path: &NamespacePath) -> Failure {
        let above = self.cache_rules().find(|rule| rule.is_pinned && rule.covers(mount, self.store_path(mount, path)));
        let text = match above.and_then(|rule| self.path_in(mount, &rule.path)) {
            Some(above) => format!("{path} has no pin of its own, but {above} is pinned"),
            None => format!("{path} is not pinned: `citius pin --list` lists all pins"),
        };
        Failure::new(Status::NotFound, text)
    }
}
