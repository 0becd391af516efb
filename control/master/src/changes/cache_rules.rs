//! Pins and quotas: setting them, and listing them with the cache space that their paths use.
//!
//! Removing a pin or a quota does not ask the under-store: another program may have deleted the path, or the store may
//! be down.

use citius_wire::{CacheRuleInfo, Failure, NamespacePath, Status};

use super::Settings;
use crate::namespace::resolve::PathEntry;
use crate::state::Change;
use crate::view::{AgeLimit, Likely};

impl Settings {
    pub(crate) async fn prepare_set_pinned(&self, path: &NamespacePath, is_pinned: bool) -> Result<Change, Failure> {
        if is_pinned {
            self.resolver.resolve_existing(path).await?;
        }
        Ok(Change::SetPinned { path: path.as_str().to_owned(), is_pinned })
    }

    pub(crate) async fn prepare_set_quota(
        &self,
        path: &NamespacePath,
        quota_bytes: Option<u64>,
    ) -> Result<Change, Failure> {
        if quota_bytes.is_some()
            && !matches!(
                self.resolver
                    .resolve_existing_or_written(path, AgeLimit::Zero, Likely::DirectoryOrNothing)
                    .await?
                    .entry,
                PathEntry::Directory { .. }
            )
        {
            let message = format!("{path} is a file: set the quota on a directory");
            return Err(Failure::new(Status::NotADirectory, message));
        }
        Ok(Change::SetQuota { path: path.as_str().to_owned(), quota_bytes })
    }

    /// All pins and quotas, sorted by path.
    pub(crate) fn cache_rule_infos(&self) -> Vec<CacheRuleInfo> {
        let used = self.leader.registry.bytes_by_rule(&self.leader.current_ring());
        let mut infos: Vec<_> = self.leader.state(|state| {
            let infos = state.cache_rules().filter_map(|rule| {
                Some(CacheRuleInfo {
                    mount: rule.mount,
                    path: state.mounts().path_in(rule.mount, &rule.path)?.into_string(),
                    is_pinned: rule.is_pinned,
                    quota_bytes: rule.quota_bytes,
                    used_bytes: used.get(&(rule.mount, rule.path)).copied().unwrap_or(0),
                })
            });
            infos.collect()
        });
        infos.sort_by(|one, other| one.path.cmp(&other.path));
        infos
    }
}
