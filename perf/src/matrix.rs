//! The programs of the column `object_store` in `perf/python/matrix.py`. Both make the same calls, one on `AmazonS3` and
//! one on Citius. `perf/python/matrix_clients.py` describes the lines that they read and print.

use anyhow::{Result, bail};
use citius_client::{AsyncClient, Config, Location};
use citius_object_store::CitiusStore;
use clap::Args;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::AmazonS3Builder;
use object_store::{ObjectStore, ObjectStoreExt as _, path::Path};
use std::io::Write as _;
use std::ops::Range;

/// As many as the programs in Python have threads.
const FILES_IN_FLIGHT_MAX: usize = 16;
const RANGES: [Range<u64>; 4] = [0..1000, 200_000..201_000, 400_000..401_000, 600_000..601_000];

#[derive(Args)]
pub(crate) struct MatrixArgs {
    /// The name of the bucket, which Citius has mounted at /BUCKET.
    bucket: String,
    /// Call the bucket at this URL instead of Citius, with the keys of the environment.
    endpoint: Option<String>,
}

pub(crate) fn run(args: &MatrixArgs) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let store = runtime.block_on(connect(args))?;
    for line in std::io::stdin().lines() {
        let seen = runtime.block_on(call(&*store, &line?))?;
        writeln!(std::io::stdout(), "{}", seen.map_or("-".to_owned(), |count| count.to_string()))?;
    }
    Ok(())
}

async fn connect(MatrixArgs { bucket, endpoint }: &MatrixArgs) -> Result<Box<dyn ObjectStore>> {
    let Some(endpoint) = endpoint else {
        let client = AsyncClient::connect(Location::default().or_environment().endpoint()?, Config::default()).await?;
        return Ok(Box::new(CitiusStore::new(client).with_root(bucket.as_str().into())));
    };
    citius_testbed::install_tls();
    let builder = AmazonS3Builder::from_env().with_endpoint(endpoint).with_bucket_name(bucket).with_allow_http(true);
    Ok(Box::new(builder.build()?))
}

/// Returns the entries or bytes that the call has seen, or `None` if `ObjectStore` lacks the operation.
async fn call(store: &dyn ObjectStore, line: &str) -> Result<Option<usize>> {
    let words = Vec::from_iter(line.split(' '));
    let [operation, target, local, ref files @ ..] = words[..] else { bail!("{line:?} is not a call") };
    let prefix = Path::from(target);
    let on_file = async |file: &&str| {
        let (path, new) = (Path::from(*file), Path::from(file.replacen(target, &format!("{target}-new"), 1)));
        let source = file.replacen(target, local, 1);
        anyhow::Ok(match operation {
            "stat" => store.head(&path).await?.size as usize,
            "read" => store.get(&path).await?.bytes().await?.len(),
            "ranges" => store.get_ranges(&path, &RANGES).await?.iter().map(|bytes| bytes.len()).sum(),
            "write" => store.put(&new, std::fs::read(source)?.into()).await.map(|_| 0)?,
            "copy" => store.copy(&path, &new).await.map(|()| 0)?,
            _ => store.rename(&path, &new).await.map(|()| 0)?,
        })
    };
    let counts = match operation {
        "list" => return Ok(Some(store.list_with_delimiter(Some(&prefix)).await?.objects.len())),
        "walk" => store.list(Some(&prefix)).map_ok(|_| 1).try_collect().await?,
        "delete" => {
            let paths = Vec::from_iter(files.iter().map(|file| Ok(Path::from(*file))));
            store.delete_stream(stream::iter(paths).boxed()).map_ok(|_| 1).try_collect().await?
        }
        "stat" | "read" | "ranges" | "write" | "copy" | "rename" => {
            stream::iter(files).map(on_file).buffer_unordered(FILES_IN_FLIGHT_MAX).try_collect::<Vec<_>>().await?
        }
        _ => return Ok(None),
    };
    Ok(Some(counts.iter().sum()))
}
