//! Refuses changes that would replace or drop an existing pin, quota or TTL as a side effect.

use citius_wire::{CacheRule, Failure, JobSpec, NamespacePath, Status, TtlAction, shell_operand};
use hashbrown::HashSet;

use super::Settings;
use crate::state::State;

impl Settings {
    /// Refuses a TTL for paths that already have a TTL with a different action, or will get one from an active job.
    pub(crate) fn check_ttl_action(&self, paths: &[String], action: TtlAction) -> Result<(), Failure> {
        let paths = paths.iter().map(|path| NamespacePath::parse(path)).collect::<Result<Vec<_>, _>>()?;
        let names: HashSet<&str> = paths.iter().map(NamespacePath::as_str).collect();
        self.leader.state(|state| {
            paths.iter().try_for_each(|path| check_ttl_at(state, path, action))?;
            for job in state.jobs().active() {
                if let Some(ttl) = job.spec.ttl.filter(|ttl| ttl.action != action)
                    && let Some(path) = ttl_paths(&job.spec).iter().find(|path| names.contains(path.as_str()))
                {
                    let id = job.id;
                    let verb = verb(ttl.action);
                    return Err(conflict(format!(
                        "job {id} will give {path} a TTL that {verb}: wait for it with `citius job watch {id}`, or run \
                         `citius job cancel {id}`"
                    )));
                }
            }
            Ok(())
        })
    }

    /// Refuses a rename if the pins, quotas or TTLs that move with it would replace existing ones at the new paths.
    pub(crate) fn check_rename_keeps_settings(&self, from: &NamespacePath, to: &NamespacePath) -> Result<(), Failure> {
        self.leader.state(|state| {
            let is_one_mount =
                || state.tree().mount_of(from).map(|mount| mount.id) == state.tree().mount_of(to).map(|mount| mount.id);
            if (state.entries().ttl_count() == 0 && state.cache_rules().next().is_none()) || !is_one_mount() {
                return Ok(());
            }
            let target_of =
                |path: &NamespacePath| NamespacePath::parse(&format!("{to}/{}", path.relative_to(from)?)).ok();
            for path in state.metadata().ttls_around(from) {
                if let Some((target, action)) = target_of(&path).zip(state.metadata().ttl_action(&path)) {
                    check_ttl_at(state, &target, action)?;
                }
            }
            for (path, rule) in rules_below(state, from) {
                let Some(target) = target_of(&path) else { continue };
                let Some((_, old)) = rules_below(state, &target).find(|(at, _)| *at == target) else { continue };
                let lost = CacheRule {
                    is_pinned: old.is_pinned && !rule.is_pinned,
                    quota_bytes: old.quota_bytes.filter(|_| old.quota_bytes != rule.quota_bytes),
                    ..old
                };
                if let Some((setting, command)) = setting_of(&lost) {
                    return Err(would_drop(&format!("renaming {from}"), setting, command, &target));
                }
            }
            Ok(())
        })
    }

    /// Refuses a new mount that would cover a path with a pin, quota or TTL, because that setting would be lost.
    pub(crate) fn check_mount_keeps_settings(&self, path: &NamespacePath) -> Result<(), Failure> {
        let hidden = self.leader.state(|state| {
            let rule = rules_below(state, path).find_map(|(at, rule)| Some((at, setting_of(&rule)?)));
            let ttl = state.metadata().ttls_around(path).into_iter().find(|at| at.is_under(path));
            rule.or(ttl.map(|at| (at, ("TTL", "ttl rm"))))
        });
        match hidden {
            Some((at, (setting, command))) => Err(would_drop(&format!("a mount at {path}"), setting, command, &at)),
            None => Ok(()),
        }
    }
}

/// Returns the paths on which a job will set its TTL.
pub(crate) fn ttl_paths(spec: &JobSpec) -> &[String] {
    if spec.targets.is_empty() { &spec.paths } else { &spec.targets }
}

fn check_ttl_at(state: &State, path: &NamespacePath, action: TtlAction) -> Result<(), Failure> {
    match state.metadata().ttl_action(path) {
        Some(old) if old != action => Err(conflict(format!(
            "{path} has a TTL that {}, which would be replaced by one that {}: if you want that, run \
             `citius ttl rm {}` first",
            verb(old),
            verb(action),
            shell_operand(&path)
        ))),
        _ => Ok(()),
    }
}

/// The pins and quotas at and below a path, in its mount.
fn rules_below(state: &State, top: &NamespacePath) -> impl Iterator<Item = (NamespacePath, CacheRule)> {
    let mount = state.tree().mount_of(top).map(|mount| mount.id);
    state.cache_rules().filter(move |rule| Some(rule.mount) == mount).filter_map(move |rule| {
        let path = state.mounts().path_in(rule.mount, &rule.path)?;
        path.is_under(top).then_some((path, rule))
    })
}

/// Returns the name of the setting (pin or quota) in a cache rule, and the CLI command that removes it.
fn setting_of(rule: &CacheRule) -> Option<(&'static str, &'static str)> {
    rule.is_pinned.then_some(("pin", "unpin")).or(rule.quota_bytes.map(|_| ("quota", "quota rm")))
}

fn verb(action: TtlAction) -> &'static str {
    match action {
        TtlAction::Free => "frees",
        TtlAction::Delete => "deletes",
    }
}

fn would_drop(change: &str, setting: &str, command: &str, path: &NamespacePath) -> Failure {
    conflict(format!(
        "{change} would drop the {setting} of {path}: if you want that, run `citius {command} {}` first",
        shell_operand(&path)
    ))
}

fn conflict(text: String) -> Failure {
    Failure::new(Status::Conflict, text)
}
