//! Reads objects. The result points directly into a worker's shared memory where that pays off, and is a copy
//! otherwise.
//!
//! All bytes of a call come from one version of the file. A get reads its first chunk before it returns, and starts
//! again if the file is replaced meanwhile, for up to `VERSIONS_MAX` attempts. Later chunks are not retried: they fail
//! if their version is gone.

use crate::error::of_source;
use crate::list::object_meta;
use crate::store::CitiusStore;
use bytes::Bytes;
use citius_client::{AsyncFile, Error, Status};
use core::ops::Range;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{Attributes, Extensions, GetOptions, GetRange, GetResult, GetResultPayload, ObjectMeta, Result};

/// The most bytes that a stream copies at a time. Zero-copy chunks are limited only by the end of their block.
const COPY_BYTES_MAX: u64 = 8 << 20;
/// The most versions that one call tries to read if the file keeps being replaced.
const VERSIONS_MAX: u32 = 8;

impl CitiusStore {
    pub(crate) async fn read_object(&self, location: &Path, options: &GetOptions) -> Result<GetResult> {
        if options.head {
            let info = self.stat_file(location).await.map_err(|error| of_source(error, location))?;
            let meta = object_meta(location.clone(), &info);
            let range = selected_range(options, &meta)?;
            return Ok(get_result(meta, range, stream::empty().boxed()));
        }
        self.with_file(location, |file| async move {
            let meta = object_meta(location.clone(), &file.info());
            let range = selected_range(options, &meta)?;
            let first = read_chunk(&file, range.clone()).await.map_err(|error| of_source(error, location))?;
            let rest = range.start + first.len() as u64..range.end;
            let location = location.clone();
            let rest = chunks(file, rest).map_err(move |error| of_source(error, &location));
            let first = Some(first).filter(|first| !first.is_empty()).map(Ok);
            Ok(get_result(meta, range, stream::iter(first).chain(rest).boxed()))
        })
        .await
    }

    /// Opens a file and runs `read` on it. Starts again if the file is replaced during the read, for up to
    /// `VERSIONS_MAX` attempts.
    pub(crate) async fn with_file<T, Read: Future<Output = Result<T>>>(
        &self,
        location: &Path,
        read: impl Fn(AsyncFile) -> Read,
    ) -> Result<T> {
        let path = self.path(location);
        let mut versions = 1;
        loop {
            let file = self.client.open(&path).await.map_err(|error| of_source(error, location))?;
            match read(file).await {
                // If `source` is a Citius error, the file was replaced during the read, so retry. Any other
                // `Precondition` error means that the caller's own condition (such as `if_match`) failed.
                Err(object_store::Error::Precondition { source, .. })
                    if source.is::<Error>() && versions < VERSIONS_MAX =>
                {
                    versions += 1;
                }
                result => return result,
            }
        }
    }
}

/// Checks the preconditions of a get, and returns the requested byte range.
fn selected_range(options: &GetOptions, meta: &ObjectMeta) -> Result<Range<u64>> {
    options.check_preconditions(meta)?;
    let Some(range) = &options.range else { return Ok(0..meta.size) };
    resolve(range, meta.size).map_err(|error| of_source(error, &meta.location))
}

fn resolve(range: &GetRange, length: u64) -> Result<Range<u64>, Error> {
    range
        .as_range(length)
        .map_err(|error| Error::new(Status::InvalidArgument, format!("cannot read the range: {error}")))
}

fn get_result(meta: ObjectMeta, range: Range<u64>, chunks: BoxStream<'static, Result<Bytes>>) -> GetResult {
    let payload = GetResultPayload::Stream(chunks);
    GetResult { payload, meta, range, attributes: Attributes::new(), extensions: Extensions::new() }
}

/// Returns a stream of the bytes in `range`, which must lie within the file. Each chunk is read on demand.
fn chunks(file: AsyncFile, range: Range<u64>) -> BoxStream<'static, Result<Bytes, Error>> {
    let next = |(file, rest): (AsyncFile, Range<u64>)| async move {
        if rest.is_empty() {
            return Ok(None);
        }
        let chunk = read_chunk(&file, rest.clone()).await?;
        let rest = rest.start + chunk.len() as u64..rest.end;
        Ok(Some((chunk, (file, rest))))
    };
    stream::try_unfold((file, range), next).boxed()
}

/// Reads the start of a range within the file: at least one byte, unless the range is empty.
async fn read_chunk(file: &AsyncFile, range: Range<u64>) -> Result<Bytes, Error> {
    let length = range.end - range.start;
    if let Some(view) = file.view_if_worthwhile(range.start, length as usize).await? {
        return Ok(Bytes::from_owner(view));
    }
    let mut buffer = vec![0; length.min(COPY_BYTES_MAX) as usize];
    file.read_exact_at(&mut buffer, range.start).await?;
    Ok(buffer.into())
}

/// Returns zero-copy views where that pays off, and reads all other ranges from their workers in one parallel call.
pub(crate) async fn read_ranges(file: &AsyncFile, ranges: &[Range<u64>]) -> Result<Vec<Bytes>, Error> {
    let info = file.info();
    let block_bytes = u64::from(info.block_bytes);
    let mut results = vec![Bytes::new(); ranges.len()];
    let mut copies = Vec::new();
    for (index, range) in ranges.iter().enumerate() {
        if range.start == range.end {
            continue;
        }
        let Range { start, end } = resolve(&GetRange::Bounded(range.clone()), info.length)?;
        let length = (end - start) as usize;
        let is_in_one_block = start / block_bytes == (end - 1) / block_bytes;
        if is_in_one_block && let Some(view) = file.view_if_worthwhile(start, length).await? {
            results[index] = Bytes::from_owner(view);
        } else {
            copies.push((index, start, vec![0; length]));
        }
    }
    let mut buffers: Vec<_> = copies.iter_mut().map(|(_, start, buffer)| (*start, buffer.as_mut_slice())).collect();
    file.readv(&mut buffers).await?;
    for (index, _, buffer) in copies {
        results[index] = buffer.into();
    }
    Ok(results)
}
