//! Follows the symbolic links that are stored as files, as in a bucket. The master follows the real links of a folder.
//!
//! The client opens a link's target like any other path, so a link gives its reader no rights. A link to a directory is
//! followed if a stat, an open or a listing names a path through it, which the master answers with `Unsupported`. The
//! link itself still shows as a file, so that no walk or delete descends into it. Changes follow no link: the master
//! refuses them.
//!
//! Cost: nothing for a plain file. Each link takes a read and a further open, also in a `stat` or a listing. A path
//! through a link also takes a stat of each directory on the way.

use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::lookup::is_link;
use crate::paths::parse_path;
use crate::read::file::AsyncFile;
use crate::read::version::{Version, version_changed};
use citius_rpc::boxed;
use citius_wire::{EntryKind, FileInfo, LINK_BYTES_MAX, LINKS_MAX, MountId, NamespacePath, Operation, Outcome, Status};
use std::sync::Arc;

impl AsyncClient {
    /// Like [`AsyncClient::open`], but opens a [link](is_link) itself instead of its target.
    ///
    /// # Errors
    /// As [`AsyncClient::open`].
    pub async fn open_no_follow(&self, path: &str) -> Result<AsyncFile, Error> {
        Ok(AsyncFile::from_version(&self.0, self.0.open_last_name(&parse_path(path)?).await?))
    }

    /// Reads the target of a real symbolic link in a folder, or of a link that an object has in its metadata. Returns
    /// `None` if the path is neither. See also [`AsyncFile::read_link`].
    ///
    /// # Errors
    /// `Unsupported` for other under-stores, or another status that the master returns.
    pub async fn link_target(&self, path: &str) -> Result<Option<String>, Error> {
        match self.execute_at(path, |path| Operation::LinkTarget { path }).await? {
            Outcome::LinkTarget(target) => Ok(target),
            _ => Err(self.unexpected_outcome()),
        }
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

    /// Whether the master may have refused a path because of a link that this client follows.
    pub(crate) fn may_be_behind_link(&self, error: &Error) -> bool {
        error.status() == Status::Unsupported && self.config.follows_links()
    }

    /// Opens a path, and follows all links in it but the last name.
    pub(crate) async fn open_last_name(self: &Arc<Self>, path: &NamespacePath) -> Result<Version, Error> {
        match Version::open_leased(self, path).await {
            Err(error) if self.may_be_behind_link(&error) => open_behind_links(self, path, error).await,
            opened => opened,
        }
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
    (link.version, link.modified_ms, link.etag) = (target.version, target.modified_ms, target.etag);
    Ok(())
}

#[boxed]
async fn open_target(client: &Arc<ClientInner>, mut opened: Version) -> Result<Version, Error> {
    let (first, mount) = (opened.path.clone(), opened.info.mount);
    for _ in 0..LINKS_MAX {
        let link = opened.path.clone();
        opened = match AsyncFile::from_version(client, opened).read_link().await {
            Err(error) if error.status() == Status::VersionChanged => Version::open_leased(client, &link).await?,
            target => {
                let target = target?;
                let next = async {
                    let way = target_names(&link, &target)?;
                    let parent = link.parent().unwrap_or_else(NamespacePath::root);
                    let next = Version::open_leased(client, &walk(client, parent, way, LastName::Kept).await?).await?;
                    check_mount(client, &link, [mount, next.info.mount]).map(|()| next)
                };
                next.await.map_err(|error| error.with_remark(&format!("{link} is a symbolic link to {target}")))?
            }
        };
        if !is_link(&opened.info) {
            opened.is_link_target = true;
            return Ok(opened);
        }
    }
    Err(too_many_links(&first))
}

#[boxed]
pub(crate) async fn open_behind_links(
    client: &Arc<ClientInner>,
    path: &NamespacePath,
    refusal: Error,
) -> Result<Version, Error> {
    let real = real_path(client, path, LastName::Kept, refusal).await?;
    let mut opened = Version::open_leased(client, &real).await?;
    opened.is_link_target = true;
    Ok(opened)
}

/// Whether to follow a link that is the last name of a path. It must then lead to a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastName {
    Followed,
    Kept,
}

/// Returns the path that `path` leads to, after the master has refused it. Returns that refusal if it has no link.
#[boxed]
pub(crate) async fn real_path(
    client: &Arc<ClientInner>,
    path: &NamespacePath,
    last: LastName,
    refusal: Error,
) -> Result<NamespacePath, Error> {
    let names = path.names().rev().map(str::to_owned).collect();
    let real = walk(client, NamespacePath::root(), names, last).await?;
    if real == *path { Err(refusal) } else { Ok(real) }
}

/// Goes from a directory without links along the names in `ahead`, the last one first.
async fn walk(
    client: &Arc<ClientInner>,
    mut real: NamespacePath,
    mut ahead: Vec<String>,
    last: LastName,
) -> Result<NamespacePath, Error> {
    let mut links = 0;
    let mut first_link = None;
    while let Some(name) = ahead.pop() {
        if name == ".." {
            // The top directories are the buckets of the S3 endpoint.
            let parent = real.parent().filter(|parent| !parent.is_root() || !client.config.is_s3_endpoint());
            real = parent.ok_or_else(|| leads_outside(&real))?;
            continue;
        }
        let next = real.join(&name)?;
        if ahead.is_empty() && last == LastName::Kept {
            real = next;
            break;
        }
        let info = client.stat_no_follow(&next).await?;
        if is_link(&info) {
            links += 1;
            if links > LINKS_MAX {
                return Err(too_many_links(&next));
            }
            let link = AsyncFile::from_version(client, Version::open_leased(client, &next).await?);
            ahead.extend(target_names(&next, &link.read_link().await?)?);
            first_link.get_or_insert((next, info.mount));
        } else if info.kind == EntryKind::Directory {
            real = next;
        } else {
            return Err(Error::new(Status::NotADirectory, "it is a file, not a directory").with_path(next));
        }
    }
    if let Some((link, mount)) = first_link
        && client.config.is_s3_endpoint()
    {
        check_mount(client, &link, [mount, client.stat_no_follow(&real).await?.mount])?;
    }
    Ok(real)
}

/// The names in the target of a link, the last one first.
fn target_names(link: &NamespacePath, target: &str) -> Result<Vec<String>, Error> {
    if target.starts_with('/') {
        let message = "an absolute target is a path of some machine, which only a POSIX mount can follow";
        return Err(Error::new(Status::EscapesMount, message).with_path(link));
    }
    Ok(target.rsplit('/').filter(|name| !matches!(*name, "" | ".")).map(str::to_owned).collect())
}

/// Keeps the S3 endpoint within the mount of a link, because a public bucket must not open any other.
fn check_mount(client: &ClientInner, link: &NamespacePath, [own, target]: [MountId; 2]) -> Result<(), Error> {
    if own != target && client.config.is_s3_endpoint() { Err(leads_outside(link)) } else { Ok(()) }
}

fn leads_outside(path: &NamespacePath) -> Error {
    Error::new(Status::EscapesMount, "a symbolic link leads out of the bucket or the namespace here").with_path(path)
}

fn too_many_links(path: &NamespacePath) -> Error {
    let message = format!("it begins a loop of symbolic links, or a chain of more than {LINKS_MAX}");
    Error::new(Status::InvalidArgument, message).with_path(path)
}
