//! Operations on the namespace: stat, list, mkdir, delete, rename and mounts.
//!
//! | file | content |
//! |---|---|
//! | `listing` | the entries of a directory, with their links followed |
//! | `objects` | the further calls of object protocols such as S3 |
//! | `posix`, `watch` | the further calls of a POSIX mount; leases for its kernel's caches |

pub(crate) mod listing;
mod objects;
pub(crate) mod posix;
mod watch;

use crate::client::AsyncClient;
use crate::error::Error;
use crate::freshness::Loss;
use crate::lookup::is_link;
use crate::lookup::pages::Pages;
use crate::namespace::listing::AsyncListing;
use crate::paths::parse_path;
use crate::read::links::{LastName, describe_target, real_path};
use citius_rpc::boxed;
use citius_wire::{
    Attributes, ClusterInfo, FileInfo, MountCheckup, MountInfo, NamespacePath, Operation, Outcome, Secret, WriteType,
    WriterInfo,
};

/// Options of a mount.
#[derive(Clone, Debug, Default)]
pub struct MountOptions {
    /// Options of the under-store, such as `aws_region`, by the names that the `object_store` crate gives them. `Debug`
    /// prints only the names, since values may be secrets.
    pub options: Vec<(String, Secret)>,
    /// Whether to reject writes.
    pub read_only: bool,
    /// How long the master uses cached metadata of the under-store, in milliseconds: 0 to check on each access, -1 to
    /// never check again, -2 for automatic, `None` for the default of the URI's scheme.
    pub sync_interval_ms: Option<i64>,
    /// The owner, group and mode that its root has from its first moment. Without a mode it is open to every user.
    pub permissions: Attributes,
}

/// Changes of the settings of a mount. The default changes nothing.
#[derive(Clone, Debug, Default)]
pub struct MountChange {
    /// Options to set, such as access keys.
    pub options: Vec<(String, Secret)>,
    /// The names of options to remove.
    pub unset: Vec<String>,
    /// Whether to reject writes from now on.
    pub read_only: Option<bool>,
    /// The new [`MountOptions::sync_interval_ms`].
    pub sync_interval_ms: Option<i64>,
}

impl AsyncClient {
    /// The metadata of the file or directory at `path`. A [link](crate::is_link) to a file keeps its own mode, but
    /// shows the length, version and time of its target, as it does in a listing.
    ///
    /// # Errors
    /// `NotFound`, or another status that the master returns.
    pub async fn stat(&self, path: &str) -> Result<FileInfo, Error> {
        let path = parse_path(path)?;
        match self.0.stat_no_follow(&path).await {
            Ok(mut info) if self.0.must_follow(&info) => {
                describe_target(&self.0, &path, &mut info).await.map(|()| info)
            }
            Err(error) if self.0.may_be_behind_link(&error) => self.stat_behind_links(path, error).await,
            found => found,
        }
    }

    #[boxed]
    async fn stat_behind_links(&self, path: NamespacePath, refusal: Error) -> Result<FileInfo, Error> {
        let real = real_path(&self.0, &path, LastName::Kept, refusal).await?;
        let mut info = self.0.stat_no_follow(&real).await?;
        if is_link(&info) {
            describe_target(&self.0, &real, &mut info).await?;
        }
        Ok(FileInfo { path: path.into_string(), ..info })
    }

    /// Lists a directory in the order of names. The listing fetches the entries page by page.
    ///
    /// # Errors
    /// `InvalidArgument` if `path` is malformed. The listing returns all other errors.
    pub fn list(&self, path: &str) -> Result<AsyncListing, Error> {
        self.list_from(path, "", None)
    }

    /// As [`AsyncClient::list`], starting after the name `after` and returning at most `limit` entries. An empty
    /// `after` starts at the first entry.
    ///
    /// # Errors
    /// As [`AsyncClient::list`].
    pub fn list_from(&self, path: &str, after: &str, limit: Option<u64>) -> Result<AsyncListing, Error> {
        Ok(AsyncListing {
            pages: Pages::new(self.0.clone(), parse_path(path)?, after.to_owned(), limit),
            has_links: false,
        })
    }

    /// Like [`AsyncClient::list_from`], for a caller that will also list all directories below the entries. The master then
    /// fetches those with one recursive listing.
    ///
    /// # Errors
    /// As [`AsyncClient::list`].
    pub fn list_for_walk(&self, path: &str, after: &str, limit: Option<u64>) -> Result<AsyncListing, Error> {
        let mut listing = self.list_from(path, after, limit)?;
        listing.pages.begins_walk = true;
        Ok(listing)
    }

    /// Creates a directory. With `parents`, also creates missing parent directories, and succeeds if the directory
    /// exists.
    ///
    /// # Errors
    /// `AlreadyExists`, `NotFound` if the parent does not exist, or another status that the master returns.
    pub async fn mkdir(&self, path: &str, parents: bool) -> Result<(), Error> {
        self.mkdir_with(path, parents, &Attributes::default()).await
    }

    /// As [`AsyncClient::mkdir`], but a new directory appears with these attributes. Its parents do not get them.
    ///
    /// # Errors
    /// Also as [`AsyncClient::set_attributes`].
    pub async fn mkdir_with(&self, path: &str, parents: bool, attributes: &Attributes) -> Result<(), Error> {
        let path = parse_path(path)?;
        let mkdir = posix::PathChange::Mkdir { path: path.as_str(), parents, attributes }.into_operation();
        self.execute_expecting_done(mkdir, &path).await
    }

    /// Deletes a file or an empty directory. With `recursive`, deletes a directory with all its contents.
    ///
    /// # Errors
    /// `NotFound`, `NotEmpty`, or another status that the master returns; as [`AsyncClient::check_earlier_read`].
    pub async fn delete(&self, path: &str, recursive: bool) -> Result<(), Error> {
        self.check_earlier_read(path, Loss::Removed, WriteType::CacheThrough).await?;
        self.change_at(path, |path| Operation::Delete { path, recursive }).await
    }

    /// Renames a file or directory. With `overwrite`, replaces an existing file at `to`.
    ///
    /// # Errors
    /// `NotFound`, `AlreadyExists`, `CrossMount` if the paths are in different mounts, or another status that the
    /// master returns; as [`AsyncClient::check_earlier_read`].
    pub async fn rename(&self, from: &str, to: &str, overwrite: bool) -> Result<(), Error> {
        let from = parse_path(from)?;
        let to = parse_path(to)?;
        let rename = |overwrite| Operation::Rename { from: from.to_string(), to: to.to_string(), overwrite };
        self.check_earlier_read(from.as_str(), Loss::Removed, WriteType::CacheThrough).await?;
        // The rename itself checks that the target is still missing, with no further request to the store.
        if !overwrite || self.0.earlier_reads.lock().was_missing(to.as_str()) {
            match self.execute_expecting_done(rename(false), &from).await {
                Err(taken) if overwrite && taken.status() == citius_wire::Status::AlreadyExists => {}
                renamed => return renamed.inspect(|()| self.0.forget_earlier_read(to.as_str())),
            }
        }
        self.check_earlier_read(to.as_str(), Loss::REPLACED, WriteType::CacheThrough).await?;
        self.execute_expecting_done(rename(true), &from).await
    }

    /// Sets owner, group, mode or times of a file or directory, or of a file that is being written. The master enforces
    /// them.
    ///
    /// # Errors
    /// `NotFound`, `ReadOnly`, `InvalidArgument` as [`Attributes::check`], or another status that the master returns.
    pub async fn set_attributes(&self, path: &str, attributes: Attributes) -> Result<(), Error> {
        let path = parse_path(path)?;
        attributes.check().map_err(|failure| Error::from(failure).with_path(&path))?;
        let operation = Operation::SetAttributes { path: path.to_string(), attributes: Box::new(attributes) };
        self.execute_expecting_done(operation, &path).await
    }

    /// Up to 256 files that are being written at or below a path, sorted by path.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn writers(&self, path: &str) -> Result<Vec<WriterInfo>, Error> {
        match self.execute_at(path, |path| Operation::Writers { path }).await? {
            Outcome::Writers(writers) => Ok(writers),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Mounts the under-store at `uri` at a path of the namespace.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn mount_add(&self, path: &str, uri: &str, options: MountOptions) -> Result<MountInfo, Error> {
        let operation = |path| Operation::MountAdd {
            path,
            uri: uri.to_owned(),
            options: options.options,
            read_only: options.read_only,
            sync_interval_ms: options.sync_interval_ms,
            permissions: options.permissions.has_rights().then(|| Box::new(options.permissions)),
        };
        match self.execute_at(path, operation).await? {
            Outcome::Mount(mount) => Ok(*mount),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Changes the settings of a mount. The under-store stays the same, and cached data remains valid. If the
    /// under-store does not work with the new settings, nothing is changed. Returns when the workers use them, so
    /// that the next file gets a new encryption.
    ///
    /// # Errors
    /// `FileBusy` if the mount is to become read-only while its under-store lacks a change; `NotFound`,
    /// `InvalidArgument`, or another status that the master returns; as [`AsyncClient::wait_for_workers`].
    pub async fn mount_set(&self, path: &str, change: MountChange) -> Result<MountInfo, Error> {
        let MountChange { options, unset, read_only, sync_interval_ms } = change;
        let operation = |path| Operation::MountSet { path, options, unset, read_only, sync_interval_ms };
        match self.execute_at(path, operation).await? {
            Outcome::Mount(mount) => self.wait_for_workers().await.map(|()| *mount),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Removes a mount. The files remain in the under-store.
    ///
    /// # Errors
    /// `NotFound`, or another status that the master returns.
    pub async fn mount_remove(&self, path: &str) -> Result<(), Error> {
        self.change_at(path, |path| Operation::MountRemove { path, force: false }).await
    }

    /// Like [`Self::mount_remove`], but drops the attributes that the mount's bucket does not take.
    ///
    /// # Errors
    /// As `mount_remove`.
    pub async fn mount_remove_by_force(&self, path: &str) -> Result<(), Error> {
        self.change_at(path, |path| Operation::MountRemove { path, force: true }).await
    }

    /// Checks step by step whether the master can use the under-store of a mount. With `may_write`, also creates a
    /// directory there, uses it and deletes it.
    ///
    /// # Errors
    /// `NotFound`, or another status that the master returns. Failed steps are not errors; they are part of the result.
    pub async fn mount_check(&self, path: &str, may_write: bool) -> Result<MountCheckup, Error> {
        match self.execute_at(path, |path| Operation::MountCheck { path, may_write }).await? {
            Outcome::Checkup(checkup) => Ok(*checkup),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// All mounts. Secrets in their options are replaced.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn mounts(&self) -> Result<Vec<MountInfo>, Error> {
        match self.0.execute(Operation::MountList, self.0.deadline()).await? {
            Outcome::Mounts(mounts) => Ok(mounts),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// The state of the cluster: workers, capacity, mounts and their traffic.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn cluster(&self) -> Result<ClusterInfo, Error> {
        match self.0.execute(Operation::Cluster, self.0.deadline()).await? {
            Outcome::Cluster(cluster) => Ok(*cluster),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Moves the branches at, above and below a path to their newest commits, in a mount of the Hugging Face Hub.
    /// Returns the directories that show another commit now.
    ///
    /// # Errors
    /// `PermissionDenied` for others than administrators; the failure of the Hub, after which some may have moved.
    pub async fn update_revisions(&self, path: &str) -> Result<Vec<String>, Error> {
        match self.execute_at(path, Operation::UpdateRevisions).await? {
            Outcome::Updated(directories) => Ok(directories),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Reports that the cached content of a file does not have the hash that its store lists, in a mount of the Hugging
    /// Face Hub. When this returns, the file has a new version, of which workers serve only verified bytes.
    ///
    /// # Errors
    /// `PermissionDenied` for others than administrators, or another status that the master returns.
    pub async fn report_wrong_hash(&self, path: &str) -> Result<(), Error> {
        self.change_at(path, Operation::ReportWrongHash).await
    }

    /// Passes on a message with change events of the object store at a mount, in its own JSON. Returns when no client
    /// has the old metadata of these objects any more.
    ///
    /// # Errors
    /// `NotFound` if the path is no mount; `InvalidArgument` for another kind of store or of message.
    pub async fn report_events(&self, path: &str, message: &str) -> Result<(), Error> {
        self.change_at(path, |path| Operation::ReportEvents { path, message: message.to_owned() }).await
    }
}
