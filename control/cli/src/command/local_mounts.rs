//! Detects when a Citius path and a local path are the same files, because a folder of this machine is mounted as an
//! under-store. The servers cannot check this, since they do not see the command's local paths.

use super::copy_path::CopyPath;
use crate::error::CliError;
use citius_client::{Client, MountInfo, NamespacePath};
use citius_control::{is_copy_into_source, mounted_folder};
use std::net::{ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// How many entries of an under-store's listing are compared with a local folder, to find out whether the under-store
/// is that folder.
const COMPARED_ENTRIES_MAX: u64 = 16;

/// The location on disk of a Citius path that lies in a local-folder under-store.
struct Place<'a> {
    mount: &'a MountInfo,
    folder: PathBuf,
    path: PathBuf,
    /// The rest of the Citius path after the path that was passed to `places`. It is empty for that path itself, and
    /// not empty for a mount point below it.
    below: String,
}

/// Whether a copy to or from this machine would write into its own source.
pub(super) fn is_into_itself(
    client: &Client,
    mounts: &[MountInfo],
    from: &CopyPath,
    to: &CopyPath,
) -> Result<bool, CliError> {
    let overlapping: Vec<_> = match (from, to) {
        (CopyPath::Local(from), CopyPath::Namespace(to)) => {
            let is_written = |place: &Place<'_>| place.below.is_empty() || from.join(&place.below).is_dir();
            places(mounts, to).filter(|to| is_written(to) && is_copy_into_source(from, &to.path, None)).collect()
        }
        (CopyPath::Namespace(from), CopyPath::Local(to)) => {
            places(mounts, from).filter(|from| is_copy_into_source(&from.path, to, Some(&from.folder))).collect()
        }
        _ => Vec::new(),
    };
    is_any_here(client, overlapping)
}

/// Whether any of these under-store folders is accessible on this machine, at the same path as on the servers.
fn is_any_here<'a>(client: &Client, places: impl IntoIterator<Item = Place<'a>>) -> Result<bool, CliError> {
    for place in places {
        if is_this_machine(&client.master()) || is_shared(client, place.mount, &place.folder)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the on-disk locations of the Citius path `top` and of the mounts below it. Only local-folder under-stores
/// are included.
fn places<'a>(mounts: &'a [MountInfo], top: &str) -> impl Iterator<Item = Place<'a>> {
    let top = NamespacePath::parse(top).ok();
    let parsed = || mounts.iter().filter_map(|mount| Some((mount, NamespacePath::parse(&mount.path).ok()?)));
    let above = parsed().filter_map(|(mount, at)| Some((mount, top.as_ref()?.relative_to(&at)?.to_owned())));
    let own = above.min_by_key(|(_, inside)| inside.len()).map(|(mount, inside)| (mount, inside, String::new()));
    let below =
        parsed().filter_map(|(mount, at)| Some((mount, String::new(), at.relative_to(top.as_ref()?)?.to_owned())));
    let all: Vec<_> = own.into_iter().chain(below.filter(|(.., below)| !below.is_empty())).collect();
    all.into_iter().filter_map(|(mount, inside, below)| {
        let folder = mounted_folder(&mount.uri)?;
        Some(Place { mount, path: folder.join(inside), folder, below })
    })
}

/// Whether an address belongs to this machine, which is the case if a socket can be bound to it.
fn is_this_machine(address: &str) -> bool {
    address.to_socket_addrs().is_ok_and(|mut all| all.any(|address| UdpSocket::bind((address.ip(), 0)).is_ok()))
}

/// Whether the local `folder` and a mount's folder on another machine are one shared directory, as with NFS. They are
/// assumed to be one if a listed entry of the mount has the same modification time in the local folder.
fn is_shared(client: &Client, mount: &MountInfo, folder: &Path) -> Result<bool, CliError> {
    let modified_ms =
        |path: PathBuf| Some(path.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis());
    let mut entries = client.list_from(&mount.path, "", Some(COMPARED_ENTRIES_MAX))?.flatten();
    Ok(entries.any(|entry| modified_ms(folder.join(&entry.path)) == Some(entry.modified_ms.into())))
}
