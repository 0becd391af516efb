//! Writes many small files at once, so that their calls share batches, log entries and syncs.

use crate::client::AsyncClient;
use crate::error::Error;
use crate::write::writer::{CreateOptions, Written};
use citius_wire::{NamespacePath, Status};
use futures::future::join_all;
use std::collections::BTreeMap;

/// The most files that are written at the same time.
const FILES_MAX: usize = 256;
/// The most bytes written at the same time, unless a single file is larger. Unfinished uploads to the under-store
/// expire, so a worker must be able to finish this much in time, even over a slow link.
const BYTES_MAX: usize = 4 << 20;

impl Error {
    /// The error for a success marker that a copy has left out, because another file has failed.
    pub fn marker_left_out(path: &str) -> Self {
        Self::new(Status::Aborted, "this marker was left out, because another file has failed").with_path(path)
    }
}

impl AsyncClient {
    /// Writes whole files, each given as a path and its content, and returns the results in the same order. For small
    /// files, this is much faster than writing them one by one. The files become visible in any order. But a success
    /// marker is written [after the others](NamespacePath::copy_round), and only if none has failed. The paths
    /// must be distinct.
    ///
    /// # Errors
    /// For each file, as [`AsyncClient::write_file`]; `Aborted` for a marker that was left out.
    pub async fn write_files(&self, files: &[(&str, &[u8])], options: CreateOptions) -> Vec<Result<Written, Error>> {
        let mut rounds = BTreeMap::<usize, Vec<usize>>::new();
        for (index, (path, _)) in files.iter().enumerate() {
            rounds.entry(NamespacePath::copy_round(path)).or_default().push(index);
        }
        let mut results = BTreeMap::<usize, Result<Written, Error>>::new();
        for indexes in rounds.into_values() {
            let round = Vec::from_iter(indexes.iter().map(|index| files[*index]));
            let is_whole = results.values().all(Result::is_ok);
            let written = if is_whole {
                self.write_together(&round, options).await
            } else {
                round.iter().map(|(path, _)| Err(Error::marker_left_out(path))).collect()
            };
            results.extend(indexes.into_iter().zip(written));
        }
        results.into_values().collect()
    }

    async fn write_together(&self, mut files: &[(&str, &[u8])], options: CreateOptions) -> Vec<Result<Written, Error>> {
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
