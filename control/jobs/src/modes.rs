//! The modes of copies. As with cp(1), a new copy of a path that not everybody may read is closed too, and an existing target keeps
//! its mode.

use citius_client::{Attributes, Client, Error, NamespacePath, Status, none_if_missing};
use citius_wire::SETGID;

const READ_BY_ALL: u32 = 0o044;

/// The mode for a copy of a source with this mode; `None` if the default serves. Its owner can always fill the copy.
pub fn closed_mode(source: Option<u32>) -> Option<u32> {
    source.filter(|mode| mode & READ_BY_ALL != READ_BY_ALL).map(|mode| mode & 0o750 | 0o600)
}

/// The mode to set on a copy that is about to be created at `to`.
///
/// # Errors
/// If the master does not answer, or the user cannot reach the path.
pub fn mode_of_copy(client: &Client, source: Option<u32>, to: &str) -> Result<Option<u32>, Error> {
    let Some(mode) = closed_mode(source) else { return Ok(None) };
    match client.stat(to) {
        Err(error) if error.status() == Status::NotFound => {}
        found => return found.map(|_| None),
    }
    // The files of superusers take no room in the log. That stays so where their directory keeps the same users out.
    let must_not_pass = (!mode & READ_BY_ALL) >> 2;
    let parent = NamespacePath::parse(to)?.parent().unwrap_or_else(NamespacePath::root);
    let is_guarded = client.whoami()?.is_superuser()
        && client.permissions(parent.as_str()).is_ok_and(|it| it.mode() & must_not_pass == 0);
    Ok((!is_guarded).then_some(mode))
}

/// Creates the copy of a directory with this mode, unless it exists.
///
/// # Errors
/// As [`Client::mkdir_with`].
pub fn copy_directory(client: &Client, source: Option<u32>, to: &str) -> Result<(), Error> {
    let Some(mode) = mode_of_copy(client, source, to)? else { return client.mkdir(to, true) };
    let parent = NamespacePath::parse(to)?.parent().unwrap_or_else(NamespacePath::root);
    let inherited = none_if_missing(client.permissions(parent.as_str()))?.map_or(0, |parent| parent.flags & SETGID);
    client.mkdir_with(to, true, &Attributes::of_mode(Some(mode | 0o100 | inherited)))
}
