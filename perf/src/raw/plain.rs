//! A plain client that uses only `object_store`: parallel ranges of one object, parallel GETs of many objects, and
//! multipart uploads. Its runtime has one thread for each core that it may use.

use crate::cpu::{Stopwatch, TimeSpent};
use crate::measure::Side;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use citius_testbed::servers::SeaweedFs;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::{ObjectStore as _, ObjectStoreExt as _, WriteMultipart, path::Path};
use std::sync::Arc;
use tokio::runtime::Runtime;

/// Bytes of deleted objects that the server may still hold when a round ends.
pub(crate) const RETAINED_BYTES_MAX: u64 = 256 << 20;

/// A client of the bucket, with a runtime of its own.
pub(crate) struct PlainClient {
    runtime: Runtime,
    store: AmazonS3,
    server: Arc<SeaweedFs>,
}

impl PlainClient {
    pub(crate) fn new(server: &Arc<SeaweedFs>) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("starting tokio")?;
        Ok(Self { runtime, store: client(server)?, server: Arc::clone(server) })
    }

    /// Creates objects with the same content.
    pub(crate) fn put_all(&self, keys: impl Iterator<Item = String>, content: &Bytes) -> Result<()> {
        const PUT_CONCURRENCY: usize = 64;
        let put = |key: String| async move {
            let key = Path::parse(key)?;
            self.store.put(&key, content.clone().into()).await.map(drop).map_err(anyhow::Error::from)
        };
        let putting = stream::iter(keys).map(put).buffer_unordered(PUT_CONCURRENCY).try_collect::<()>();
        self.runtime.block_on(putting).context("putting objects")
    }

    /// Deletes an object and has the server reclaim its space.
    fn delete_and_reclaim(&self, key: &Path) -> Result<()> {
        self.runtime.block_on(async {
            self.store.delete(key).await?;
            self.server.reclaim(RETAINED_BYTES_MAX).await.map_err(anyhow::Error::from)
        })
    }
}

/// Creates an `object_store` client for the server's bucket.
pub(crate) fn client(server: &SeaweedFs) -> Result<AmazonS3> {
    citius_testbed::install_tls();
    let (id, secret) = server.s3().keys();
    AmazonS3Builder::new()
        .with_endpoint(server.s3().endpoint())
        .with_bucket_name(server.s3().name())
        .with_access_key_id(id)
        .with_secret_access_key(secret)
        .with_allow_http(true)
        .build()
        .context("creating an S3 client")
}

/// Reads ranges of one object in parallel into an existing buffer.
pub(crate) struct Ranges {
    plain: PlainClient,
    key: Path,
    buffer: Vec<u8>,
    layout: RangeLayout,
    time_spent: Option<TimeSpent>,
}

/// How an object is divided into ranges.
#[derive(Clone, Copy, Debug)]
struct RangeLayout {
    /// Ranges requested at the same time.
    concurrency: usize,
    /// Bytes of a range.
    piece_bytes: usize,
}

impl Ranges {
    /// Tries all layouts and keeps the fastest.
    pub(crate) fn new(plain: PlainClient, key: &str, bytes: usize) -> Result<Self> {
        const CONCURRENCY: [usize; 5] = [2, 4, 8, 16, 32];
        const PIECE_BYTES: [usize; 3] = [4 << 20, 8 << 20, 16 << 20];
        let layout = RangeLayout { concurrency: CONCURRENCY[0], piece_bytes: PIECE_BYTES[0] };
        let mut ranges = Self { plain, key: Path::parse(key)?, buffer: vec![1; bytes], layout, time_spent: None };
        // Warms up the server.
        ranges.round(0)?;
        let mut best = (0.0, layout);
        for piece_bytes in PIECE_BYTES {
            for concurrency in CONCURRENCY {
                ranges.layout = RangeLayout { concurrency, piece_bytes };
                let speed = ranges.round(0)?.max(ranges.round(0)?);
                if speed > best.0 {
                    best = (speed, ranges.layout);
                }
            }
        }
        ranges.layout = best.1;
        Ok(ranges)
    }
}

impl Side for Ranges {
    /// Returns bytes per second.
    fn round(&mut self, _seed: u64) -> Result<f64> {
        let Self { plain: PlainClient { runtime, store, .. }, key, buffer, layout, time_spent } = self;
        let RangeLayout { concurrency, piece_bytes } = *layout;
        buffer.fill(1);
        let stopwatch = Stopwatch::start(None)?;
        runtime.block_on(async {
            let pieces = buffer.chunks_mut(piece_bytes).enumerate().map(|(index, piece)| {
                let store = store.clone();
                let key = key.clone();
                async move {
                    let first = (index * piece_bytes) as u64;
                    let options = object_store::GetOptions {
                        range: Some((first..first + piece.len() as u64).into()),
                        ..object_store::GetOptions::default()
                    };
                    let mut chunks = store.get_opts(&key, options).await?.into_stream();
                    let mut received = 0;
                    while let Some(chunk) = chunks.try_next().await? {
                        let end = received + chunk.len();
                        piece.get_mut(received..end).context("the range is too long")?.copy_from_slice(&chunk);
                        received = end;
                    }
                    ensure!(received == piece.len(), "{received} bytes instead of {}", piece.len());
                    Result::<_>::Ok(())
                }
            });
            stream::iter(pieces).buffer_unordered(concurrency).try_collect::<()>().await
        })?;
        Ok(buffer.len() as f64 / time_spent.insert(stopwatch.stop()?).seconds)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        self.time_spent.map(|spent| spent.cpu_seconds)
    }
}

/// Lists all objects under a prefix and gets them in parallel.
pub(crate) struct GetMany {
    plain: PlainClient,
    prefix: Path,
    count: usize,
    bytes: usize,
    time_spent: Option<TimeSpent>,
}

impl GetMany {
    /// GETs in flight at the same time.
    const CONCURRENCY: usize = 64;

    pub(crate) fn new(plain: PlainClient, prefix: &str, count: usize, bytes: usize) -> Result<Self> {
        Ok(Self { plain, prefix: Path::parse(prefix)?, count, bytes, time_spent: None })
    }
}

impl Side for GetMany {
    /// Returns objects per second.
    fn round(&mut self, _seed: u64) -> Result<f64> {
        let Self { plain: PlainClient { runtime, store, .. }, prefix, count, bytes, time_spent } = self;
        let stopwatch = Stopwatch::start(None)?;
        let got = runtime.block_on(async {
            let got = store.list(Some(prefix)).map(|object| {
                let store = store.clone();
                // One task for each object, so that all cores are used.
                tokio::spawn(async move { store.get(&object?.location).await?.bytes().await })
            });
            got.buffer_unordered(Self::CONCURRENCY)
                .map(|joined| Result::<_>::Ok(joined??.len()))
                .try_fold((0, 0), |(count, bytes), len| async move { Ok((count + 1, bytes + len)) })
                .await
        })?;
        ensure!(got == (*count, *count * *bytes), "{got:?} objects and bytes");
        Ok(*count as f64 / time_spent.insert(stopwatch.stop()?).seconds)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        self.time_spent.map(|spent| spent.cpu_seconds)
    }
}

/// Writes a stream as a multipart upload.
pub(crate) struct Upload {
    plain: PlainClient,
    key: Path,
    bytes: usize,
    time_spent: Option<TimeSpent>,
}

impl Upload {
    /// Bytes of a part.
    const PART_BYTES: usize = 8 << 20;
    /// Parts uploaded at the same time.
    const CONCURRENCY: usize = 8;

    pub(crate) fn new(plain: PlainClient, key: &str, bytes: usize) -> Result<Self> {
        Ok(Self { plain, key: Path::parse(key)?, bytes, time_spent: None })
    }
}

impl Side for Upload {
    /// Returns bytes per second.
    fn round(&mut self, _seed: u64) -> Result<f64> {
        let content = vec![7; 4 << 20];
        let stopwatch = Stopwatch::start(None)?;
        self.plain.runtime.block_on(async {
            let upload = self.plain.store.put_multipart(&self.key).await?;
            let mut writer = WriteMultipart::new_with_chunk_size(upload, Self::PART_BYTES);
            let mut left = self.bytes;
            while left > 0 {
                let piece = left.min(content.len());
                writer.wait_for_capacity(Self::CONCURRENCY).await?;
                writer.write(&content[..piece]);
                left -= piece;
            }
            writer.finish().await.map_err(anyhow::Error::from)
        })?;
        let speed = self.bytes as f64 / self.time_spent.insert(stopwatch.stop()?).seconds;
        self.plain.delete_and_reclaim(&self.key)?;
        Ok(speed)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        self.time_spent.map(|spent| spent.cpu_seconds)
    }
}
