//! Decides what all files of a client fetch ahead together. This folder does no I/O; `read/ahead` carries it out.
//!
//! Other small files are prefetched when a reader has to wait for the under-store. A wait counts for the file's directory,
//! and for the files with the same extension in each tree around it. `siblings` and `subtrees` choose the files.
//!
//! `shares` divides the memory for read-ahead among large files.

pub(crate) mod shares;
pub(crate) mod siblings;
mod subtrees;

use citius_wire::NamespacePath;
use siblings::{Action, Listed, Siblings};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The most directories that are tracked. `SIBLINGS_MAX` limits the file names kept for all of them together.
const DIRECTORIES_MAX: usize = 4096;
const SIBLINGS_MAX: usize = 1 << 20;
/// A directory is forgotten when it was not read for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The most files being prefetched across all directories. It is low because the reader's own misses queue behind them.
const FILES_IN_FLIGHT_MAX: usize = 64;

/// The files of a directory; or, with an extension, those of that kind at any depth below it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group {
    pub(crate) top: NamespacePath,
    pub(crate) extension: Option<String>,
}

/// The groups in which reads were slow, each with its prefetch state and the time of its last read.
#[derive(Default)]
pub(crate) struct Prefetcher {
    groups: BTreeMap<Group, (Siblings, Instant)>,
    files_in_flight: usize,
}

/// Tracks, for the prefetcher, how many bytes of an open file have been read and whether any read was slow.
#[derive(Default)]
pub(crate) struct ReadHistory {
    pub(crate) bytes: u64,
    pub(crate) has_waited: bool,
}

pub(crate) fn extension_of(path: &str) -> &str {
    let name = path.rsplit('/').next().unwrap_or_default();
    name.rsplit_once('.').map_or("", |(_, extension)| extension)
}

impl Prefetcher {
    /// The largest group that has something to do gets its turn.
    pub(crate) fn on_file_read(
        &mut self,
        path: &NamespacePath,
        has_waited: bool,
        now: Instant,
    ) -> Option<(Group, Action)> {
        if !has_waited && self.groups.is_empty() {
            return None;
        }
        let directory = path.parent()?;
        let above = core::iter::successors(directory.parent().filter(|_| has_waited), NamespacePath::parent);
        let trees = above.map(|top| Group { top, extension: Some(extension_of(path.as_str()).to_owned()) });
        let groups = Vec::from_iter([Group { top: directory, extension: None }].into_iter().chain(trees));
        groups
            .into_iter()
            .rev()
            .find_map(|group| self.on_read_in(&group, path, has_waited, now).map(|action| (group, action)))
    }

    fn on_read_in(&mut self, group: &Group, path: &NamespacePath, has_waited: bool, now: Instant) -> Option<Action> {
        if self.groups.get(group).is_none_or(|(_, read_at)| now > *read_at + IDLE_TIMEOUT) {
            if !has_waited {
                return None;
            }
            self.groups.retain(|_, (_, read_at)| now <= *read_at + IDLE_TIMEOUT);
            if self.groups.len() < DIRECTORIES_MAX {
                let siblings = if group.extension.is_some() { Siblings::of_tree() } else { Siblings::default() };
                self.groups.insert(group.clone(), (siblings, now));
            }
        }
        let (siblings, read_at) = self.groups.get_mut(group)?;
        *read_at = now;
        let action =
            siblings.on_read(path.relative_to(&group.top)?, has_waited, FILES_IN_FLIGHT_MAX - self.files_in_flight)?;
        if let Action::Load(names, _) = &action {
            self.files_in_flight += names.len();
        }
        Some(action)
    }

    pub(crate) fn on_listed(&mut self, group: &Group, mut listed: Listed) {
        let known_files = self.groups.values().map(|(siblings, _)| siblings.known_files()).sum();
        listed.files.truncate(SIBLINGS_MAX.saturating_sub(known_files));
        if let Some((siblings, _)) = self.groups.get_mut(group) {
            siblings.on_listed(listed);
        }
    }

    /// Records that the load of one file has ended.
    pub(crate) fn on_loaded(&mut self, group: &Group, has_failed: bool) {
        self.files_in_flight -= 1;
        if has_failed && let Some((siblings, _)) = self.groups.get_mut(group) {
            siblings.end_pattern();
        }
    }
}
