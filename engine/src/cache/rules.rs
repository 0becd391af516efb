//! Pins and quotas: which rules cover a file, and how many bytes each rule covers.

use super::entries::{Class, Entry, Totals, set_member};
use super::event::{EntryId, FilePath};
use citius_wire::{CacheRule, MountId, RuleUsage, User};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Rules {
    rules: Vec<Rule>,
    by_path: BTreeMap<MountId, BTreeMap<String, Vec<usize>>>,
    /// Rules with more bytes than their quota.
    exceeded: BTreeSet<usize>,
}

struct Rule {
    given: CacheRule,
    /// Whether a pin above it counts its bytes already.
    is_nested_pin: bool,
    totals: Totals,
    /// The evictable copies under a quota, the least recently used first.
    order: BTreeSet<(u64, EntryId)>,
}

impl Rules {
    /// Rules that cover no copies yet.
    pub(super) fn new(given: Vec<CacheRule>) -> Self {
        let mut all = Self::default();
        for (number, given) in given.into_iter().enumerate() {
            let path = given.path.trim_matches('/').to_owned();
            all.by_path.entry(given.mount).or_default().entry(path).or_default().push(number);
            let is_nested_pin =
                all.rules.iter().any(|outer| outer.given.is_pinned && outer.given.covers(given.mount, &given.path));
            all.rules.push(Rule { given, is_nested_pin, totals: Totals::default(), order: BTreeSet::new() });
        }
        all
    }

    pub(super) fn are(&self, given: &[CacheRule]) -> bool {
        self.rules.iter().map(|rule| &rule.given).eq(given)
    }

    /// The numbers of the rules that cover a file.
    pub(super) fn covering(&self, file: &FilePath) -> Arc<[usize]> {
        let Some(by_path) = self.by_path.get(&file.mount) else { return Arc::default() };
        file.ancestors().filter_map(|path| by_path.get(path)).flatten().copied().collect()
    }

    pub(super) fn is_pinned(&self, numbers: &[usize]) -> bool {
        numbers.iter().any(|number| self.rules[*number].given.is_pinned)
    }

    /// A quota that a block would exceed with `more_bytes`, even if all other evictable blocks were evicted.
    pub(super) fn quota_in_the_way(&self, entry: &Entry, more_bytes: u64) -> Option<u64> {
        entry.counted_rules().iter().map(|number| &self.rules[*number]).filter(|_| !entry.is_pinned).find_map(|rule| {
            let fixed = rule.totals.of(Class::Pinned) + rule.totals.of(Class::Kept);
            rule.given.quota_bytes.filter(|quota| fixed + entry.size.bytes + more_bytes > *quota)
        })
    }

    /// A quota over a file that `must-cache` files would exceed with `more_bytes`.
    pub(super) fn quota_full_of_kept(&self, file: &FilePath, more_bytes: u64) -> Option<u64> {
        let full =
            |rule: &Rule| rule.given.quota_bytes.filter(|quota| rule.totals.of(Class::Kept) + more_bytes > *quota);
        self.covering(file).iter().find_map(|number| full(&self.rules[*number]))
    }

    /// The user of the outermost pin over a copy, and the bytes of all pins of that user. `None` if a superuser has
    /// pinned it too.
    pub(super) fn pinner(&self, entry: &Entry) -> Option<(&User, u64)> {
        let pins = entry.counted_rules().iter().map(|number| &self.rules[*number].given).filter(|rule| rule.is_pinned);
        let user = pins.min_by_key(|pin| (pin.pinned_by.is_some(), pin.path.len()))?.pinned_by.as_deref()?;
        let own = self.rules.iter().filter(|rule| !rule.is_nested_pin && rule.given.pinned_by.as_deref() == Some(user));
        Some((user, own.map(|rule| rule.totals.of(Class::Pinned)).sum()))
    }

    /// The copies that exceeded quotas may evict, in order.
    pub(super) fn excess(&self) -> impl Iterator<Item = EntryId> {
        self.exceeded.iter().flat_map(|number| &self.rules[*number].order).map(|(_, id)| *id)
    }

    pub(super) fn usage(&self) -> Vec<RuleUsage> {
        let usage = |rule: &Rule| RuleUsage {
            mount: rule.given.mount,
            path: rule.given.path.clone(),
            // The old versions below a pin wait for their eviction, and are no part of what it keeps.
            used_bytes: rule.totals.staying() - rule.given.quota_bytes.map_or(rule.totals.of(Class::Evictable), |_| 0),
        };
        self.rules.iter().map(usage).collect()
    }

    /// Adds a copy to its rules (`sign` 1), or subtracts it (-1).
    pub(super) fn count(&mut self, id: EntryId, entry: &Entry, sign: i64) {
        for &number in entry.counted_rules() {
            let rule = &mut self.rules[number];
            rule.totals.count(entry, sign);
            let Some(quota) = rule.given.quota_bytes else { continue };
            if entry.class() == Class::Evictable {
                set_member(&mut rule.order, (entry.used_at, id), sign > 0);
            }
            set_member(&mut self.exceeded, number, rule.totals.staying() > quota);
        }
    }

    #[cfg(test)]
    pub(super) fn validate(&self, entries: &BTreeMap<EntryId, Entry>) {
        for (number, rule) in self.rules.iter().enumerate() {
            let mut totals = Totals::default();
            let mut ordered = 0;
            for (id, entry) in entries.iter().filter(|(_, entry)| entry.counted_rules().contains(&number)) {
                totals.count(entry, 1);
                let is_ordered = rule.given.quota_bytes.is_some() && entry.class() == Class::Evictable;
                assert_eq!(rule.order.contains(&(entry.used_at, *id)), is_ordered);
                ordered += usize::from(is_ordered);
            }
            assert_eq!((&rule.totals, rule.order.len()), (&totals, ordered));
            let is_exceeded = rule.given.quota_bytes.is_some_and(|quota| totals.staying() > quota);
            assert_eq!(self.exceeded.contains(&number), is_exceeded);
        }
    }
}
