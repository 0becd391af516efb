//! Follows the symbolic links that are stored as files, as in a bucket. The master follows the real links of a folder.
//!
//! The client opens a link's target like any other path, so a link gives its reader no rights. Only the last name of a
//! path is followed, and only to a file, so that no walk or delete descends through a link.
//!
//! Cost: nothing for a plain file. Each link takes a read and a further open, also in a `stat` or a listing.

use super::file::AsyncFile;
use super::version::{Version, version_changed};
use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::namespace::parse_path;
use citius_rpc::boxed;
use citius_wire::{EntryKind, FileInfo, LINK_BYTES_MAX, LINKS_MAX, NamespacePath, SYMLINK_MODE, Status};
use std::sync::Arc;

/// Whether an entry is a symbolic link that is stored as a file.
pub fn is_link(info: &FileInfo) -> bool {
    info.kind == EntryKind::File && info.attributes.as_ref().is_some_and(|set| set.mode == Some(SYMLINK_MODE))
}

impl AsyncClient {
    /// Like [`AsyncClient::open`], but opens a [link](is_link) itself instead of its target.
    ///
    /// # Errors
    /// As [`AsyncClient::open`].
    pub async fn open_no_follow(&self, path: &str) -> Result<AsyncFile, Error> {
        Ok(AsyncFile::from_version(&self.0, Version::open_leased(&self.0, &parse_path(path)?).await?))
    }
}

impl AsyncFile {
    /// Reads the target of a [link](is_link) that [`AsyncClient::open_no_follow`] has opened.
    ///
    /// # Errors
    /// `VersionChanged` if the file is not a link, `InvalidArgument` if it holds no path, or as [`AsyncFile::read_at`].
    #[boxed]
    pub async fn read_link(&self) -> Result<String, Error> {
        let Version { info, path, .. } = self.0.pinned();
        let target = match info.length {
            _ if !is_link(info) => return Err(version_changed(path)),
            // GeeseFS keeps the target in the metadata of an empty object.
            0 => match AsyncClient(Arc::clone(&self.0.client)).link_target(path.as_str()).await {
                Err(error) if error.status() == Status::Unsupported => None,
                target => target?,
            },
            1..=LINK_BYTES_MAX => {
                let mut target = vec![0; info.length as usize];
                self.read_exact_at(&mut target, 0).await?;
                String::from_utf8(target).ok()
            }
            _ => None,
        };
        target.ok_or_else(|| Error::new(Status::InvalidArgument, "the symbolic link holds no path").with_path(path))
    }
}

impl ClientInner {
    /// Whether the entry is a link that this client follows.
    pub(crate) fn must_follow(&self, info: &FileInfo) -> bool {
        is_link(info) && self.config.follows_links()
    }

    /// Returns the file that a link leads to, or else `opened` itself.
    pub(crate) async fn follow_link(self: &Arc<Self>, opened: Version) -> Result<Version, Error> {
        if self.must_follow(&opened.info) { open_target(self, opened).await } else { Ok(opened) }
    }
}

/// Gives the entry of the link at `path` the length, version and time of its target, because programs read as many
/// bytes as a `stat` or a listing has shown. A link that cannot be opened stays as it is, so that it can be removed.
#[boxed]
pub(crate) async fn describe_target(
    client: &Arc<ClientInner>,
    path: &NamespacePath,
    link: &mut FileInfo,
) -> Result<(), Error> {
    use Status::{
        DataLost, EscapesMount, InvalidArgument, InvalidName, IsADirectory, NotADirectory, NotFound, PermissionDenied,
    };
    let target = match async { client.follow_link(Version::open_leased(client, path).await?).await }.await {
        Ok(target) => target.info,
        Err(error) => {
            return match error.status() {
                NotFound | NotADirectory | IsADirectory | PermissionDenied | DataLost => Ok(()),
                InvalidArgument | InvalidName | EscapesMount => Ok(()),
                // A later open could succeed, and find another length.
                _ => Err(error),
            };
        }
    };
    link.attributes.get_or_insert_default().modified = Some(target.modified());
    (link.length, link.block_bytes) = (target.length, target.block_bytes);
    (link.version, link.modified_ms) = (target.version, target.modified_ms);
    Ok(())
}

#[boxed]
async fn open_target(client: &Arc<ClientInner>, mut opened: Version) -> Result<Version, Error> {
    let first = opened.path.clone();
    for _ in 0..LINKS_MAX {
        let link = opened.path.clone();
        opened = match AsyncFile::from_version(client, opened).read_link().await {
            Err(error) if error.status() == Status::VersionChanged => Version::open_leased(client, &link).await?,
            target => {
                let target = target?;
                let next = async { Version::open_leased(client, &path_of_target(&link, &target)?).await };
                next.await.map_err(|error| error.with_remark(&format!("{link} is a symbolic link to {target}")))?
            }
        };
        if !is_link(&opened.info) {
            opened.is_link_target = true;
            return Ok(opened);
        }
    }
    let message = format!("it begins a loop of symbolic links, or a chain of more than {LINKS_MAX}");
    Err(Error::new(Status::InvalidArgument, message).with_path(first))
}

fn path_of_target(link: &NamespacePath, target: &str) -> Result<NamespacePath, Error> {
    if target.starts_with('/') {
        let message = "an absolute target is a path of some machine, which only a POSIX mount can follow";
        return Err(Error::new(Status::EscapesMount, message).with_path(link));
    }
    parse_path(&format!("{link}/../{target}"))
}
