//! Writes many small files at once, so that their calls share batches, log entries and syncs.

use crate::client::AsyncClient;
use crate::error::Error;
use crate::write::writer::{CreateOptions, Written};
use futures::future::join_all;

/// The most files that are written at the same time.
const FILES_MAX: usize = 256;
/// The most bytes written at the same time, unless a single file is larger. Unfinished uploads to the under-store
/// expire, so a worker must be able to finish this much in time, even over a slow link.
const BYTES_MAX: usize = 4 << 20;

impl AsyncClient {
    /// Writes whole files, each given as a path and its content, and returns the results in the same order. For small
    /// files, this is much faster than writing them one by one. The files become visible in any order. The paths must
    /// be distinct.
    ///
    /// # Errors
    /// For each file, as [`AsyncClient::write_file`].
    pub async fn write_files(
        &self,
        mut files: &[(&str, &[u8])],
        options: CreateOptions,
    ) -> Vec<Result<Written, Error>> {
        let mut results = Vec::with_capacity(files.len());
        while !files.is_empty() {
            let mut writes = Vec::new();
            let mut bytes = 0;
            while let [(path, content), rest @ ..] = files
                && (writes.is_empty() || (writes.len() < FILES_MAX && bytes + content.len() <= BYTES_MAX))
            {
                writes.push(self.write_file(path, content, options));
                (files, bytes) = (rest, bytes + content.len());
            }
            results.extend(join_all(writes).await);
        }
        results
    }
}
