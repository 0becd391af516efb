//! Keeps the names of a file alike. A new version reaches only one name, so a file that has several cannot be changed in
//! place. Its names are real links in a folder, or copies in a link group of the replicated state.

use citius_wire::{Failure, NamespacePath, Status, User, WRITE, WriteTerms};

use super::Writes;
use crate::leader::Scope;
use crate::namespace::resolve::ResolvedPath;
use crate::state::{HARD_LINKS_FORMAT, Stores};
use crate::stored_attributes::Use;

/// How many other names of a file are looked for in the under-store. Usually the first one is there.
const CHECKED_NAMES_MAX: usize = 64;

impl Writes {
    /// Checks the terms of a write that makes a hard link. As on Linux, the user must own the source or be allowed to
    /// write it, because the link keeps others from changing it.
    pub(super) async fn admit_link(&self, user: &User, mut terms: WriteTerms) -> Result<WriteTerms, Failure> {
        let Some(source) = &terms.link_of else { return Ok(terms) };
        let path = NamespacePath::parse(source)?;
        Box::pin(self.resolver.read_permissions(&[source], Use::Contents)).await?;
        self.leader.rights(|rights| {
            rights.check_rights(user, &path, 0)?;
            rights.check_owner(user, &path).or_else(|_| rights.check_rights(user, &path, WRITE))
        })?;
        if self.leader.scope != Scope::Scratch && self.leader.state(|state| state.log_format()) < HARD_LINKS_FORMAT {
            terms.link_of = None;
        }
        Ok(terms)
    }

    /// Refuses a change in place of the existing file at `path` while the file has another name.
    pub(super) async fn check_sole_name(
        &self,
        user: &User,
        resolved: &ResolvedPath,
        path: &NamespacePath,
    ) -> Result<(), Failure> {
        let refuse = |other: &str| {
            let message = format!(
                "{path} cannot be changed in place, because the change would not reach its hard link{other}: delete one \
                 of the names, or replace the file"
            );
            Err(Failure::new(Status::Unsupported, message))
        };
        let has_real_link = |found: &ResolvedPath| found.entry.own().is_some_and(|own| own.has_other_names);
        if has_real_link(resolved) && has_real_link(&self.resolver.resolve_uncached(path).await?) {
            return refuse("");
        }
        let (mount, store_path) = (resolved.mounted.id, resolved.store_path(path));
        // A link that was made through a second mount of the store is recorded there.
        let mut places = self.leader.stores.other_paths(mount, store_path);
        places.insert(0, (mount, store_path.to_owned()));
        let others: Vec<_> = self.leader.state(|state| {
            let names = places.iter().flat_map(|(mount, store_path)| {
                state.entries().linked_names(*mount, store_path).filter_map(|name| state.mounts().path_in(*mount, name))
            });
            names.take(CHECKED_NAMES_MAX).collect()
        });
        for other in others {
            let is_being_made = self.leader.has_writer(&other);
            if is_being_made || !self.resolver.is_missing(&other).await? {
                let is_visible = self.leader.rights(|rights| rights.is_visible_to(user, other.as_str()));
                return refuse(&if is_visible { format!(" {other}") } else { String::new() });
            }
        }
        Ok(())
    }
}
