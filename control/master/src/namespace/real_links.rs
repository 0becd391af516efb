//! Finds where a path leads through the real symbolic links of a mounted folder. The store follows them with the rights
//! of the server, so a user's rights must also be checked at the end of the way.
//!
//! Cost: one stat in the folder for each name of the path. Superusers need none.

use citius_understore::{LocalStat, StorePath};
use citius_wire::{Failure, LINKS_MAX, NamespacePath};

use super::Resolver;
use crate::failure;
use crate::stores::table::Mounted;

/// Whether to follow a link that is the last name of a path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastName {
    Followed,
    Kept,
}

/// With `permissions=folder`, the store follows no link for a user.
fn follows_links(mounted: &Mounted) -> bool {
    mounted.folder_permissions.is_none() && mounted.folder().is_some()
}

/// Whether the store may follow a link at this path. It never waits, and so answers true in a remote file system.
pub(super) fn may_be_link(mounted: &Mounted, store_path: &str) -> bool {
    let stat = || mounted.open()?.local()?.stat_local(&StorePath::parse(store_path).ok()?).ok();
    follows_links(mounted)
        && match stat() {
            Some(LocalStat::Found(stat)) => stat.own.link.is_some(),
            Some(LocalStat::Missing) => false,
            Some(LocalStat::OtherFileSystem) | None => true,
        }
}

impl Resolver {
    /// Returns the path without links that `path` leads to. Returns `None` if there is no link on the way, or one that
    /// the store refuses to follow.
    pub(crate) async fn behind_links(
        &self,
        path: &NamespacePath,
        last: LastName,
    ) -> Result<Option<NamespacePath>, Failure> {
        let Some(mounted) = self.leader.find_mount(path).ok().filter(|mounted| follows_links(mounted)) else {
            return Ok(None);
        };
        let mut ahead = Vec::from_iter(mounted.relative(path).rsplit('/').map(str::to_owned));
        let mut passed = Vec::new();
        let mut links = 0;
        while let Some(name) = ahead.pop() {
            match name.as_str() {
                "" | "." => continue,
                ".." if passed.is_empty() => return Ok(None),
                ".." => drop(passed.pop()),
                _ => passed.push(name),
            }
            let at = passed.join("/");
            if ahead.is_empty() && last == LastName::Kept || !may_be_link(&mounted, &at) {
                continue;
            }
            let failed = |error| failure::of_store("looking at", &error, path);
            let at = StorePath::parse(&at).map_err(failed)?;
            let Some(target) = mounted.store()?.link_target(&at).await.map_err(failed)? else { continue };
            links += 1;
            if target.starts_with('/') || links > LINKS_MAX {
                return Ok(None);
            }
            passed.pop();
            ahead.extend(target.rsplit('/').map(str::to_owned));
        }
        (links > 0).then(|| mounted.namespace_path(&passed.join("/"))).transpose()
    }
}
