//! Writes and reads whole files.

use bytes::Bytes;
use citius_understore::{Condition, Error, FileId, StorePath, UnderStore, VersionToken};

pub(crate) fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

/// Content that differs between seeds.
pub(crate) fn body(len: usize, seed: u8) -> Bytes {
    citius_testbed::noise(len, seed.into()).into()
}

pub(crate) async fn put(
    store: &dyn UnderStore,
    at: &StorePath,
    id: u8,
    content: &Bytes,
) -> Result<VersionToken, Error> {
    let mut staged = store.stage(at, FileId([id; 16]), Some(content.len() as u64)).await?;
    staged.write(content.clone()).await?;
    staged.publish(&Condition::Any).await
}

pub(crate) async fn get(
    store: &dyn UnderStore,
    at: &StorePath,
    token: &VersionToken,
    len: usize,
) -> Result<Vec<u8>, Error> {
    let mut out = Vec::new();
    store.read(at, token, 0..len as u64, &mut |_: u64, bytes: &[u8]| out.extend_from_slice(bytes)).await?;
    Ok(out)
}

/// A sink that collects bytes in order from `start` on. A read may begin again at `start`.
pub(crate) fn collecting_sink(start: u64, received: &mut Vec<u8>) -> impl FnMut(u64, &[u8]) + Send {
    move |at: u64, bytes: &[u8]| {
        if at == start {
            received.clear();
        }
        assert_eq!(at, start + received.len() as u64);
        received.extend_from_slice(bytes);
    }
}
