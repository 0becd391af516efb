//! Pins and quotas, by mount and path. Workers get them with the cluster view, and enforce them.
//!
//! A rule covers its path and all below it in the same mount. It moves with a rename, and ends when its path is deleted,
//! unmounted or hidden by a mount. It survives the replacement of a file, also by a rename: that is how programs update one.
//!
//! Workers are told of each path whose files are gone, so that their blocks lose their pins and are evicted first.

use super::command::{Action, Effect, Reply};
use super::intents::Intent;
use super::write::claimed_failure;
use super::{State, not_initialized};
use citius_wire::{
    CACHE_RULES_MAX, CacheRule, Failure, MountId, NamespacePath, PATH_BYTES_MAX, Status, is_at_or_below,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// The pin and the quota of one path.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rule {
    is_pinned: bool,
    quota_bytes: Option<u64>,
}

/// All rules; none is empty. Paths are relative to their mounts. They are few, so queries look at all of them.
#[derive(Default)]
pub(super) struct RuleTable(BTreeMap<(MountId, String), Rule>);

impl RuleTable {
    pub(super) fn iter(&self) -> impl Iterator<Item = (MountId, &str, Rule)> {
        self.0.iter().map(|((mount, path), rule)| (*mount, path.as_str(), *rule))
    }

    pub(super) fn set(&mut self, mount: MountId, path: String, rule: Rule) {
        if rule == Rule::default() {
            self.0.remove(&(mount, path));
        } else {
            self.0.insert((mount, path), rule);
        }
    }

    pub(super) fn validate(&self) {
        assert!(self.0.len() <= CACHE_RULES_MAX);
        assert!(self.iter().all(|(_, path, rule)| rule != Rule::default() && path.len() <= PATH_BYTES_MAX));
    }
}

impl State {
    /// All pins and quotas, sorted by mount and path.
    pub fn cache_rules(&self) -> impl Iterator<Item = CacheRule> {
        self.rules.iter().map(|(mount, path, Rule { is_pinned, quota_bytes })| CacheRule {
            mount,
            path: path.to_owned(),
            is_pinned,
            quota_bytes,
        })
    }

    /// Whether a pin covers a path in the under-store of a mount.
    pub fn is_pinned(&self, mount: MountId, store_path: &str) -> bool {
        self.rules.iter().any(|(own, top, rule)| own == mount && rule.is_pinned && is_at_or_below(store_path, top))
    }

    /// The namespace path of a rule that [`State::cache_rules`] has returned.
    pub fn path_of_rule(&self, rule: &CacheRule) -> String {
        let mount_path = self.mounts.by_id[&rule.mount].path.as_str();
        match rule.path.as_str() {
            "" => mount_path.to_owned(),
            below => format!("{}/{below}", mount_path.trim_end_matches('/')),
        }
    }

    pub(super) fn set_pinned(
        &mut self,
        path: &str,
        is_pinned: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        let (mount, rule) = self.rule_at(&path)?;
        if is_pinned {
            self.check_new_rule(&path, rule)?;
        } else if !rule.is_pinned {
            return Err(self.not_pinned_failure(mount, &path));
        }
        Ok(self.set_rule(mount, &path, Rule { is_pinned, ..rule }, effects))
    }

    pub(super) fn set_quota(
        &mut self,
        path: &str,
        quota_bytes: Option<u64>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        let (mount, rule) = self.rule_at(&path)?;
        if quota_bytes.is_some() {
            self.check_new_rule(&path, rule)?;
        } else if rule.quota_bytes.is_none() {
            let text = format!("{path} has no quota: `citius quota ls` lists all quotas");
            return Err(Failure::new(Status::NotFound, text));
        }
        Ok(self.set_rule(mount, &path, Rule { quota_bytes, ..rule }, effects))
    }

    /// Updates the rules after an intent has succeeded.
    pub(super) fn update_rules(&mut self, intent: &Intent, effects: &mut Vec<Effect>) {
        let (mount, from, to) = (intent.mount, &intent.store_path, &intent.store_path_to);
        match intent.action {
            Action::Mkdir { .. } | Action::Put { overwrite: false, .. } => {}
            Action::Put { overwrite: true, .. } => effects.push(Effect::Free { mount, path: from.clone() }),
            Action::Delete { .. } => drop(self.remove_rules(mount, from, effects)),
            Action::Rename { overwrite, .. } => {
                if overwrite {
                    effects.push(Effect::Free { mount, path: to.clone() });
                }
                for (path, rule) in self.remove_rules(mount, from, effects) {
                    let path = format!("{to}{}", &path[from.len()..]);
                    let moved = CacheRule { mount, path, is_pinned: rule.is_pinned, quota_bytes: rule.quota_bytes };
                    // Nobody could open a longer path, or remove its rule.
                    if self.path_of_rule(&moved).len() <= PATH_BYTES_MAX {
                        self.rules.set(mount, moved.path, rule);
                    }
                }
            }
        }
    }

    /// Removes and returns the rules at and below a path that leaves the namespace.
    pub(super) fn remove_rules(&mut self, mount: MountId, top: &str, effects: &mut Vec<Effect>) -> Vec<(String, Rule)> {
        effects.push(Effect::Free { mount, path: top.to_owned() });
        let removed = self.rules.0.extract_if(.., |(other, path), _| *other == mount && is_at_or_below(path, top));
        let removed: Vec<_> = removed.map(|((_, path), rule)| (path, rule)).collect();
        if !removed.is_empty() {
            self.bump_view_version(effects);
        }
        removed
    }

    /// The mount of a path, and its rule, which may be empty.
    fn rule_at(&self, path: &NamespacePath) -> Result<(MountId, Rule), Failure> {
        let mount = self.mount_of(path).ok_or_else(not_initialized)?.id;
        let rule = self.rules.0.get(&(mount, self.store_path(mount, path).to_owned()));
        Ok((mount, rule.copied().unwrap_or_default()))
    }

    /// Makes a new view even if the rule is the same. A client that waits for the view then also waits for the tasks that
    /// were queued before, so an earlier [`Effect::Free`] does not drop the blocks that it loads next.
    fn set_rule(&mut self, mount: MountId, path: &NamespacePath, rule: Rule, effects: &mut Vec<Effect>) -> Reply {
        self.rules.set(mount, self.store_path(mount, path).to_owned(), rule);
        self.bump_view_version(effects);
        Reply::Done
    }

    fn check_new_rule(&self, path: &NamespacePath, existing: Rule) -> Result<(), Failure> {
        if self.find_changeable(path)?.is_some_and(|inode| self.namespace.links(inode).claim.is_some()) {
            return Err(claimed_failure(path));
        }
        if existing == Rule::default() && self.rules.0.len() >= CACHE_RULES_MAX {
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
        let text = match above.map(|rule| self.path_of_rule(&rule)) {
            Some(above) => format!("{path} has no pin of its own, but {above} is pinned: run `citius unpin {above}`"),
            None => format!("{path} is not pinned: `citius pin --list` lists all pins"),
        };
        Failure::new(Status::NotFound, text)
    }
}
