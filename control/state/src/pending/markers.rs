//! Success markers: files named `_SUCCESS`, by which a job tells readers of the under-store that its output is
//! complete.
//!
//! A marker is persisted only after the earlier files in and below its directory that are queued for persisting. A file
//! is earlier if it was closed before the marker got its name. Later files do not count, so they cannot delay the
//! marker forever. Markers in parent directories do not count, so two markers cannot wait for each other. The
//! uncommitted output of other jobs does not count either.
//!
//! A rename that uploads a marker holds its paths meanwhile, which can keep other files from being persisted. So the
//! marker then waits only for the files of that rename, and the rename waits for the others before it begins.
//!
//! This module has only queries. The master runs them before it proposes the command that lets a marker reach the
//! under-store.

use crate::changes::event::{FollowsNames, NamesChanged};
use crate::files::WrittenFile;
use crate::{Backlog, InFlight, Tree};
use citius_wire::{NamespacePath, SUCCESS_MARKER, UPLOAD_FILE_PREFIX, is_in_staging_directory};

impl Backlog {
    /// Returns the time at which a queued `_SUCCESS` file was created or renamed to its path. The result may be later
    /// than the true time, but not earlier.
    pub(super) fn named_ms(&self, file: WrittenFile) -> u64 {
        self.get(file.key).map_or(0, |entry| entry.since_ms).max(file.modified_ms)
    }
}

impl FollowsNames for Backlog {
    /// Queues a file that was renamed to `_SUCCESS` again with the time of the rename, so that it waits for all files
    /// that were closed before then.
    fn names_changed(&mut self, event: &NamesChanged<'_>) {
        if let Some(marker) = event.moved_file.filter(|_| event.paths[1].name() == Some(SUCCESS_MARKER)) {
            self.requeue(marker, event.intent.began_ms);
        }
    }
}

impl Tree<'_> {
    /// Whether a file is in a job's staging directory, from which the job will rename or delete it. Allocates memory
    /// for the file's path.
    pub fn is_uncommitted(self, file: WrittenFile) -> bool {
        is_in_staging_directory(self.path_of(file).as_str())
    }

    /// Whether the upload of a file waits for the commit of its job. Allocates.
    pub fn is_staged(self, file: WrittenFile) -> bool {
        !self.is_upload_file(file) && self.is_uncommitted(file)
    }

    /// Whether a file is named `_SUCCESS`, the marker for a job's complete output.
    pub fn is_marker(self, file: WrittenFile) -> bool {
        self.namespace.name(file.inode) == SUCCESS_MARKER
    }

    /// Whether a file holds temporary data of an S3 multipart upload, judging by its name. Such a file does not count
    /// as a job's output.
    pub fn is_upload_file(self, file: WrittenFile) -> bool {
        self.namespace.name(file.inode).starts_with(UPLOAD_FILE_PREFIX)
    }
}

impl<'a> InFlight<'a> {
    /// Returns the files that must be persisted before the `_SUCCESS` file at `marker`. `named_ms` is the time at which
    /// that file got its path. Allocates memory for paths.
    pub fn files_before(self, marker: &NamespacePath, named_ms: u64) -> impl Iterator<Item = WrittenFile> + use<'a> {
        let own = self.tree.namespace.find(marker);
        let mount = self.tree.mount_of(marker).map(|mount| mount.id);
        let directory_bytes = marker.parent_str().map_or(0, str::len);
        let directory = marker.parent().filter(move |_| self.backlog.files() > 0);
        directory.into_iter().flat_map(move |directory| self.tree.files_below(&directory)).filter(move |file| {
            // The time of the file's close is not recorded. It is estimated as the earlier of two times: the file's
            // modification time, and the time at which it was queued for persisting. The queue time is the earlier one
            // if the file replaced another queued file, whose queue time it took over. The modification time is the
            // earlier one for a `must-cache` file, which is queued some time after its close.
            let closed_ms = self.backlog.get(file.key).map(|entry| entry.since_ms.min(file.modified_ms));
            Some(file.inode) != own
                && Some(file.mount) == mount
                && closed_ms.is_some_and(|ms| ms <= named_ms)
                && !self.tree.is_upload_file(*file)
                && !is_in_staging_directory(&self.tree.path_of(*file).as_str()[directory_bytes..])
        })
    }

    /// Returns the files that must be persisted before `file`. There are none unless it is a queued `_SUCCESS` file.
    pub fn files_awaited_by(self, file: WrittenFile) -> impl Iterator<Item = WrittenFile> + use<'a> {
        let entry = self.tree.is_marker(file).then(|| self.backlog.get(file.key)).flatten();
        let named_ms = entry.map(move |_| self.backlog.named_ms(file));
        let rename_of = move |file| self.rename_awaiting(file).map(|rename| rename.id);
        let rename = entry.and_then(|_| rename_of(file));
        let before =
            named_ms.into_iter().flat_map(move |named_ms| self.files_before(&self.tree.path_of(file), named_ms));
        before.filter(move |earlier| rename.is_none() || rename_of(*earlier) == rename)
    }
}
