//! The modes of copied files. As with cp(1), a new copy of a private path is private too, and an existing target keeps
//! its mode.

use crate::share::Entry;
use citius_client::{Attributes, Client, Error, NamespacePath, Permissions, none_if_missing};
use citius_wire::{SEARCH, SETGID};

const READ_BY_ALL: u32 = 0o044;
const LISTED_BY_ALL: u32 = 0o055;

/// Returns the mode for the copy of a file that not everybody may read. `source` is the mode of that file. The owner
/// can always read and write the copy. Returns `None`, which stands for the default mode, if the source has no mode or
/// everybody can read it.
pub fn closed_mode(source: Option<u32>) -> Option<u32> {
    source.filter(|mode| mode & READ_BY_ALL != READ_BY_ALL).map(|mode| mode & 0o750 | 0o600)
}

/// Chooses the mode for a local file that is being copied to the path `to`. `source` is the local file's mode. Returns
/// `None` if `to` exists already, or the copy needs no restriction.
///
/// # Errors
/// If the master does not answer, or the user cannot reach the path.
pub fn mode_of_copy(client: &Client, source: Option<u32>, to: &str) -> Result<Option<u32>, Error> {
    let Some(mode) = closed_mode(source) else { return Ok(None) };
    if none_if_missing(client.stat(to))?.is_some() {
        return Ok(None);
    }
    // For a superuser, skip the explicit mode if the parent directory already keeps the same users out. That saves
    // space in the master's replicated state.
    let must_not_pass = (!mode & READ_BY_ALL) >> 2;
    let parent = NamespacePath::parse(to)?.parent().unwrap_or_else(NamespacePath::root);
    let user = client.whoami()?;
    let keeps_out =
        |parent: Permissions| parent.mode() & must_not_pass == 0 && parent.owner.is_none_or(|owner| owner == user.name);
    let is_guarded = user.is_superuser() && client.permissions(parent.as_str()).is_ok_and(keeps_out);
    Ok((!is_guarded).then_some(mode))
}

/// Creates the directory `to`, unless it exists, as the copy of a local directory whose mode is `source`. The copy of a
/// private directory is private too.
///
/// # Errors
/// As [`Client::mkdir_with`].
pub fn copy_directory(client: &Client, source: Option<u32>, to: &str) -> Result<(), Error> {
    let Some(mode) = mode_of_copy(client, source, to)? else { return client.mkdir(to, true) };
    let parent = NamespacePath::parse(to)?.parent().unwrap_or_else(NamespacePath::root);
    let inherited = none_if_missing(client.permissions(parent.as_str()))?.map_or(0, |parent| parent.flags & SETGID);
    client.mkdir_with(to, true, &Attributes::of_mode(Some(mode | 0o100 | inherited)))
}

/// Creates the copy of a directory of the namespace, unless it exists. Other users can list or enter the copy only if
/// they can both list and enter the source. A superuser's copy of a private directory has the owner and the group of
/// the source.
pub(crate) fn copy_listed_directory(client: &Client, from: &Entry, to: &str) -> Result<(), Error> {
    // A listing does not show the ACL that a directory has in its file system.
    let mut source = client.permissions(&from.path)?;
    if !source.access.is_extended() && source.mode() & LISTED_BY_ALL == LISTED_BY_ALL {
        return client.mkdir(to, true);
    }
    let parent = NamespacePath::parse(to)?.parent().unwrap_or_else(NamespacePath::root);
    let parent = none_if_missing(client.permissions(parent.as_str()))?.unwrap_or_else(Permissions::closed);
    let user = client.whoami()?;
    let inherits_the_same = user.is_superuser() && source == parent && parent.default.0.is_empty();
    source.access.0.iter_mut().filter(|entry| entry.rights & SEARCH == 0).for_each(|entry| entry.rights = 0);
    if source.is_public() || inherits_the_same {
        return client.mkdir(to, true);
    }
    let mut copy = parent.of_new_entry(&user, true);
    let mut attributes = Attributes::default();
    if user.is_superuser() {
        attributes.owner.clone_from(&source.owner);
        attributes.group.clone_from(&source.group);
        copy.group.clone_from(&source.group);
    }
    attributes.mode = Some(copy.mode_as_copy_of(&source).unwrap_or(copy.mode() & source.mode()) | 0o700 | copy.flags);
    client.mkdir_with(to, true, &attributes)
}
