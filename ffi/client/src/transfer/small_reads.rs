//! Reads many small files at once. They share one call to the master, and their requests to workers share system calls.

use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::paths::parse_path;
use crate::read::file::AsyncFile;
use crate::read::links::open_behind_links;
use crate::read::version::{Opener, Version};
use citius_rpc::boxed;
use futures::future::join_all;
use std::sync::Arc;

/// The most files that are read at the same time.
const FILES_MAX: usize = 256;

impl AsyncClient {
    /// Reads a whole file. A small one costs one round trip to its worker, plus one to the master unless the client has
    /// cached the result of an earlier open.
    ///
    /// # Errors
    /// As [`AsyncClient::open`] and [`AsyncFile::read_at`].
    pub async fn read_file(&self, path: &str) -> Result<Vec<u8>, Error> {
        read_whole(&self.0, path, Version::open_leased(&self.0, &parse_path(path)?).await).await
    }

    /// Reads whole files, and returns their contents in the order of the paths. This is much faster than one after the
    /// other, if they are small. All contents are in memory at the same time.
    ///
    /// Waits for at most [`Config::timeout`](crate::Config::timeout) without progress.
    ///
    /// # Errors
    /// For each file, as [`AsyncClient::open`] and [`AsyncFile::read_at`].
    pub async fn read_files(&self, paths: &[impl AsRef<str>]) -> Vec<Result<Vec<u8>, Error>> {
        let mut contents = Vec::with_capacity(paths.len());
        for part in paths.chunks(FILES_MAX) {
            let paths = part.iter().map(|path| parse_path(path.as_ref())).collect();
            let mut reads = Vec::with_capacity(part.len());
            for (opened, path) in Version::open_all(&self.0, paths, Opener::Program).await.into_iter().zip(part) {
                reads.push(read_whole(&self.0, path.as_ref(), opened));
            }
            contents.extend(join_all(reads).await);
        }
        contents
    }
}

#[boxed]
async fn read_whole(client: &Arc<ClientInner>, path: &str, opened: Result<Version, Error>) -> Result<Vec<u8>, Error> {
    let opened = match opened {
        Err(error) if client.may_be_behind_link(&error) => open_behind_links(client, &parse_path(path)?, error).await,
        opened => opened,
    };
    let version = client.follow_link(opened?).await?;
    // Ask for one byte more than expected, so that a short read proves the end of the file.
    let mut content = vec![0; version.info.length as usize + 1];
    let file = AsyncFile::from_version(client, version).for_program();
    let mut filled = 0;
    loop {
        filled += file.read_at(&mut content[filled..], filled as u64).await?;
        if filled < content.len() {
            content.truncate(filled);
            return Ok(content);
        }
        content.resize(2 * filled, 0);
    }
}
