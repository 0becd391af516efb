//! The modes of copies. As with cp(1), a new copy of a private path is private too, and an existing target keeps its mode.

use crate::client::AsyncClient;
use crate::error::{Error, none_if_missing};
use crate::paths::parse_path;
use citius_wire::{Attributes, NamespacePath, Permissions, SEARCH, SETGID};

const READ_BY_ALL: u32 = 0o044;
const LISTED_BY_ALL: u32 = 0o055;

/// Returns the mode for the copy of a file that not everybody may read. `source` is the mode of that file. The owner
/// can always read and write the copy. Returns `None`, which stands for the default mode, if the source has no mode or
/// everybody can read it.
pub fn closed_mode(source: Option<u32>) -> Option<u32> {
    source.filter(|mode| mode & READ_BY_ALL != READ_BY_ALL).map(|mode| mode & 0o750 | 0o600)
}

fn parent_of(path: &str) -> Result<NamespacePath, Error> {
    Ok(parse_path(path)?.parent().unwrap_or_else(NamespacePath::root))
}

impl AsyncClient {
    /// Chooses the mode for a local file that is being copied to the path `to`. `source` is the local file's mode. Returns
    /// `None` if `to` exists already, or the copy needs no restriction.
    ///
    /// # Errors
    /// If the master does not answer, or the user cannot reach the path.
    pub async fn mode_of_copy(&self, source: Option<u32>, to: &str) -> Result<Option<u32>, Error> {
        let Some(mode) = closed_mode(source) else { return Ok(None) };
        if none_if_missing(self.stat(to).await)?.is_some() {
            return Ok(None);
        }
        // For a superuser, skip the explicit mode if the parent directory already keeps the same users out. That saves
        // space in the master's replicated state.
        let must_not_pass = (!mode & READ_BY_ALL) >> 2;
        let parent = parent_of(to)?;
        let user = self.whoami().await?;
        let keeps_out = |parent: Permissions| {
            parent.mode() & must_not_pass == 0 && parent.owner.is_none_or(|owner| owner == user.name)
        };
        let is_guarded = user.is_superuser() && self.permissions(parent.as_str()).await.is_ok_and(keeps_out);
        Ok((!is_guarded).then_some(mode))
    }

    /// Creates the directory `to`, unless it exists, as the copy of a local directory whose mode is `source`. The copy of a
    /// private directory is private too.
    ///
    /// # Errors
    /// As [`AsyncClient::mkdir_with`].
    pub async fn copy_local_directory(&self, source: Option<u32>, to: &str) -> Result<(), Error> {
        let Some(mode) = self.mode_of_copy(source, to).await? else { return self.mkdir(to, true).await };
        let parent = parent_of(to)?;
        let inherited =
            none_if_missing(self.permissions(parent.as_str()).await)?.map_or(0, |parent| parent.flags & SETGID);
        self.mkdir_with(to, true, &Attributes::of_mode(Some(mode | 0o100 | inherited))).await
    }

    /// Creates the copy of a directory of the namespace, unless it exists. Other users can list or enter the copy only if
    /// they can both list and enter the source. A superuser's copy of a private directory has the owner and the group of
    /// the source.
    ///
    /// # Errors
    /// As [`AsyncClient::permissions`] and [`AsyncClient::mkdir_with`].
    pub async fn copy_directory(&self, from: &str, to: &str) -> Result<(), Error> {
        // A listing does not show the ACL that a directory has in its file system.
        let mut source = self.permissions(from).await?;
        if !source.access.is_extended() && source.mode() & LISTED_BY_ALL == LISTED_BY_ALL {
            return self.mkdir(to, true).await;
        }
        let parent = parent_of(to)?;
        let parent = none_if_missing(self.permissions(parent.as_str()).await)?.unwrap_or_else(Permissions::closed);
        let user = self.whoami().await?;
        let inherits_the_same = user.is_superuser() && source == parent && parent.default.0.is_empty();
        source.access.0.iter_mut().filter(|entry| entry.rights & SEARCH == 0).for_each(|entry| entry.rights = 0);
        if source.is_public() || inherits_the_same {
            return self.mkdir(to, true).await;
        }
        let mut copy = parent.of_new_entry(&user, true);
        let mut attributes = Attributes::default();
        if user.is_superuser() {
            attributes.owner.clone_from(&source.owner);
            attributes.group.clone_from(&source.group);
            copy.group.clone_from(&source.group);
        }
        attributes.mode =
            Some(copy.mode_as_copy_of(&source).unwrap_or(copy.mode() & source.mode()) | 0o700 | copy.flags);
        self.mkdir_with(to, true, &attributes).await
    }
}
