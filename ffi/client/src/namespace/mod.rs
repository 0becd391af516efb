//! Operations on the namespace: stat, list, mkdir, delete, rename, mounts, and batches of operations.

pub(crate) mod cache;
mod leases;
pub(crate) mod listing;
mod objects;
pub(crate) mod posix;
pub(crate) mod watch;

use crate::client::{AsyncClient, ClientInner};
use crate::cluster::master::{FailedCall, error_at};
use crate::cluster::retry::Retry;
use crate::error::Error;
use crate::namespace::cache::Query;
use crate::namespace::listing::AsyncListing;
use crate::read::links::{LastName, describe_target, is_link, real_path};
use citius_rpc::boxed;
use citius_wire::{
    Attributes, Batch, ClusterInfo, Failure, FileInfo, HEADER_BYTES_MAX, MountCheckup, MountInfo, NamespacePath,
    OPERATIONS_MAX, Operation, Outcome, Secret, Serial, Status, WriteType, WriterInfo,
};
use std::sync::Arc;

/// Estimated bytes that one batch may have, and likewise its reply. A header has at most [`HEADER_BYTES_MAX`] bytes;
/// the difference leaves room for errors of the estimate.
const BATCH_BYTES_MAX: usize = HEADER_BYTES_MAX - (HEADER_BYTES_MAX / 8);
/// Bytes that an operation and its reply take in addition to their strings: fixed fields, a capability and attributes.
const OPERATION_BYTES: usize = 1024;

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
        Ok(AsyncListing::new(self.0.clone(), parse_path(path)?, after.to_owned(), limit))
    }

    /// Like [`AsyncClient::list_from`], for a caller that will also list all directories below the entries. The master then
    /// fetches those with one recursive listing.
    ///
    /// # Errors
    /// As [`AsyncClient::list`].
    pub fn list_for_walk(&self, path: &str, after: &str, limit: Option<u64>) -> Result<AsyncListing, Error> {
        let mut listing = self.list_from(path, after, limit)?;
        listing.begins_walk = true;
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
        self.check_earlier_read(path, WriteType::CacheThrough).await?;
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
        for path in [&from].into_iter().chain(overwrite.then_some(&to)) {
            self.check_earlier_read(path.as_str(), WriteType::CacheThrough).await?;
        }
        self.execute_expecting_done(Operation::Rename { from: from.to_string(), to: to.to_string(), overwrite }, &from)
            .await
    }

    /// Sets owner, group, mode or times of a file or directory, or of a file that is being written. The master enforces
    /// them.
    ///
    /// # Errors
    /// `NotFound`, `ReadOnly`, `InvalidArgument` as [`Attributes::check`], or another status that the master returns.
    pub async fn set_attributes(&self, path: &str, attributes: Attributes) -> Result<(), Error> {
        let path = parse_path(path)?;
        attributes.check().map_err(|failure| error_at(failure, Some(path.as_str())))?;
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

    /// Executes operations in order, many in one request, and returns their results in the same order.
    ///
    /// Each operation succeeds or fails independently. One that fails with a retryable status is repeated, after the
    /// others of its request were executed. The master executes each change only once. Waits for at most
    /// [`Config::timeout`](crate::Config::timeout) for each request.
    #[boxed]
    pub async fn batch(&self, operations: Vec<Operation>) -> Vec<Result<Outcome, Error>> {
        let mut results = Vec::with_capacity(operations.len());
        let mut rest = operations.into_iter().peekable();
        while rest.peek().is_some() {
            let mut part = Vec::new();
            let mut bytes = 0;
            while let Some(operation) = rest.next_if(|operation| {
                part.is_empty()
                    || (part.len() < OPERATIONS_MAX && bytes + operation_bytes(operation) <= BATCH_BYTES_MAX)
            }) {
                bytes += operation_bytes(&operation);
                part.push(operation);
            }
            if bytes > BATCH_BYTES_MAX {
                let error = Error::new(Status::InvalidArgument, format!("an operation of {bytes} bytes is too long"));
                results.push(Err(error));
                continue;
            }
            results.extend(self.0.execute_batch(&part).await);
        }
        results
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

    async fn execute(&self, operation: Operation, path: &NamespacePath) -> Result<Outcome, Error> {
        self.0.execute(operation, self.0.deadline()).await.map_err(|error| error.with_path(path))
    }

    /// Executes an operation on `path`, which `operation` gets in its normal form. Errors name the path.
    pub(crate) async fn execute_at(
        &self,
        path: &str,
        operation: impl FnOnce(String) -> Operation,
    ) -> Result<Outcome, Error> {
        let path = parse_path(path)?;
        self.execute(operation(path.to_string()), &path).await
    }

    /// As [`Self::execute_at`], for an operation that returns nothing.
    pub(crate) async fn change_at(&self, path: &str, operation: impl FnOnce(String) -> Operation) -> Result<(), Error> {
        let path = parse_path(path)?;
        self.execute_expecting_done(operation(path.to_string()), &path).await
    }

    async fn execute_expecting_done(&self, operation: Operation, path: &NamespacePath) -> Result<(), Error> {
        match self.execute(operation, path).await? {
            Outcome::Done => Ok(()),
            _ => Err(self.unexpected_outcome()),
        }
    }

    pub(crate) fn unexpected_outcome(&self) -> Error {
        self.0.protocol_error("its reply does not fit the operation")
    }
}

impl ClientInner {
    /// The metadata of a path as the master has it, in which a link describes itself.
    pub(crate) async fn stat_no_follow(self: &Arc<Self>, path: &NamespacePath) -> Result<FileInfo, Error> {
        let stat = || Operation::Stat { path: path.to_string() };
        match self.read_metadata(Query::Stat, path, stat).await.map_err(|error| error.with_path(path))? {
            Outcome::Info(info) => Ok(info),
            _ => Err(self.protocol_error("its reply does not fit the operation")),
        }
    }

    /// Executes operations that fit into one request.
    pub(crate) async fn execute_batch(&self, operations: &[Operation]) -> Vec<Result<Outcome, Error>> {
        let (results, mut spent) = self.timed(core::pin::pin!(self.execute_until_final(operations))).await;
        if operations.iter().any(Operation::is_mutation) {
            self.note_change();
        }
        // Each operation took the whole time, but the program has waited only once.
        for operation in operations {
            self.count_operation(operation, spent);
            spent.waits = Default::default();
        }
        results
    }

    async fn execute_until_final(&self, operations: &[Operation]) -> Vec<Result<Outcome, Error>> {
        let mut deadline = self.deadline();
        let mut retry = Retry::new(deadline, self);
        let first_serial = self.reserve_serials(operations.len());
        let mut results: Vec<Option<Result<Outcome, Failure>>> = vec![None; operations.len()];
        let failed_call = loop {
            if let Err(call) = self.execute_pending(first_serial, operations, &mut results, &mut deadline).await {
                break Some(call);
            }
            let mut failures = results.iter().flatten().filter_map(|result| result.as_ref().err());
            let Some(retryable) = failures.find(|failure| failure.status.is_retryable()).cloned() else { break None };
            retry.set_deadline(deadline);
            if retry.wait(retryable.into()).await.is_err() {
                break None;
            }
        };
        // After a failed call, results received so far are valid. Whether the other operations were executed is
        // unknown.
        let conclude = |(result, operation): (Option<Result<Outcome, Failure>>, _)| match (result, &failed_call) {
            (Some(Err(failure)), Some(call)) if failure.status.is_retryable() => {
                Err(call.add_doubt(operation, error_at(failure, path_of(operation))))
            }
            (Some(result), _) => result.map_err(|failure| error_at(failure, path_of(operation))),
            (None, Some(call)) => Err(call.add_doubt(operation, call.error.clone())),
            (None, None) => unreachable!("every operation of the frame was answered"),
        };
        results.into_iter().zip(operations).map(conclude).collect()
    }

    /// Sends the operations that have no result yet or failed with a retryable status. Each run of consecutive ones is
    /// a batch of its own, so that every operation keeps its serial.
    async fn execute_pending(
        &self,
        first_serial: Serial,
        operations: &[Operation],
        results: &mut [Option<Result<Outcome, Failure>>],
        deadline: &mut citius_rpc::Deadline,
    ) -> Result<(), FailedCall> {
        let is_pending = |result: &Option<Result<Outcome, Failure>>| match result {
            None => true,
            Some(result) => result.as_ref().is_err_and(|failure| failure.status.is_retryable()),
        };
        let mut start = 0;
        while start < operations.len() {
            let count = results[start..].iter().take_while(|result| is_pending(result)).count();
            if count == 0 {
                start += 1;
                continue;
            }
            let range = start..start + count;
            let batch =
                Batch { first: Serial(first_serial.0 + start as u64), operations: operations[range.clone()].to_vec() };
            let reply = self.call_master(&batch, deadline).await?;
            if reply.results.len() != count {
                let error = self.protocol_error("its reply to a batch has another number of results");
                return Err(FailedCall { error, is_unanswered: true });
            }
            for (slot, result) in results[range].iter_mut().zip(reply.results) {
                *slot = Some(result);
            }
            start += count;
        }
        Ok(())
    }
}

/// Normalizes a path and checks that it is valid.
pub(crate) fn parse_path(path: &str) -> Result<NamespacePath, Error> {
    NamespacePath::parse(path).map_err(|failure| Error::from(failure).with_path(path))
}

/// The path to name when the operation fails.
pub(crate) fn path_of(operation: &Operation) -> Option<&str> {
    match operation {
        Operation::Stat { path }
        | Operation::Open { path, .. }
        | Operation::Lease { path, .. }
        | Operation::Create { path, .. }
        | Operation::Mkdir { path, .. }
        | Operation::Delete { path, .. }
        | Operation::Rename { from: path, .. }
        | Operation::Exchange(path, _)
        | Operation::Link(_, path)
        | Operation::SetAttributes { path, .. }
        | Operation::SetPinned { path, .. }
        | Operation::SetQuota { path, .. }
        | Operation::MountAdd { path, .. }
        | Operation::MountRemove { path, .. }
        | Operation::MountSet { path, .. }
        | Operation::MountCheck { path, .. }
        | Operation::AnnounceClose { path, .. }
        | Operation::Persist { path } => Some(path),
        Operation::Edit(edit) => Some(edit.change.path()),
        Operation::Object(operation) => operation.changed_path(),
        Operation::Job(operation) if let citius_wire::JobOperation::SetTtl(path, _) = &**operation => Some(path),
        _ => None,
    }
}

fn options_bytes(options: &[(String, Secret)]) -> usize {
    options.iter().map(|(key, value)| key.len() + value.expose().len() + 16).sum()
}

/// Upper estimate of the header bytes that an operation or its reply takes. Replies repeat the path twice, in the
/// metadata and in the capability.
fn operation_bytes(operation: &Operation) -> usize {
    let text = match operation {
        Operation::Rename { from, to, .. } | Operation::Exchange(from, to) | Operation::Link(from, to) => {
            from.len() + to.len()
        }
        Operation::MountAdd { path, uri, options, .. } => path.len() + uri.len() + options_bytes(options),
        Operation::MountSet { path, options, unset, .. } => {
            path.len() + options_bytes(options) + unset.iter().map(|name| name.len() + 16).sum::<usize>()
        }
        Operation::StageStarted { record, .. } | Operation::PublishIntent { record, .. } => record.len(),
        Operation::PublishDone { token, .. } => token.len(),
        other => path_of(other).map_or(0, str::len),
    };
    OPERATION_BYTES + 2 * text
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::{Encoder, Request as _};

    #[test]
    fn the_longest_batch_fits_a_header() {
        let path = format!("/{}", "n".repeat(255)).repeat(16);
        let operation = Operation::Open { path, stale: None };
        let count = (BATCH_BYTES_MAX / operation_bytes(&operation)).min(OPERATIONS_MAX);
        let batch = Batch { first: Serial(1), operations: vec![operation; count] };
        let mut out = Vec::new();
        Encoder::default().encode(&mut out, Batch::KIND, citius_wire::Flags::default(), 1, &batch, 0);
        assert!(out.len() < HEADER_BYTES_MAX);
    }
}
