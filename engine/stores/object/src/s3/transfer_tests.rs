//! Counts the requests of large transfers, with paused time and an HTTP server in memory.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use futures::future::try_join_all;
use http::Response;
use object_store::client::{HttpError, HttpRequest, HttpResponse, HttpService};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    tests::{bucket, store_of},
    *,
};
use crate::object::ObjectStore;
use citius_understore::{Budget, Hedging, StagedBody, StorePath, TrafficSettings, UnderStore, VersionToken};

const MIB: u64 = 1 << 20;
const LATENCY: Duration = Duration::from_millis(200);

static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; 64 << 20].into());

/// A distant store, which forgets what it gets.
#[derive(Debug, Clone, Default)]
struct Distant(Arc<Mutex<Link>>);

#[derive(Debug, Default)]
struct Link {
    /// Further requests are throttled.
    in_flight_max: Option<usize>,
    /// The time that the link takes for each request, one after the other.
    request_time: Duration,
    free_at: Option<Instant>,
    in_flight: usize,
    most_in_flight: usize,
    served: usize,
    throttled: usize,
}

#[async_trait]
impl HttpService for Distant {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let answer = Response::builder().header("etag", "\"v\"");
        if request.method() == Method::POST {
            let begun = "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
            return Ok(answer.body(Bytes::from(begun).into()).unwrap());
        }
        let free_at = {
            let mut link = self.0.lock();
            if link.in_flight_max.is_some_and(|max| link.in_flight >= max) {
                link.throttled += 1;
                return Ok(answer.status(503).body(Bytes::new().into()).unwrap());
            }
            link.in_flight += 1;
            link.most_in_flight = link.most_in_flight.max(link.in_flight);
            let free_at = link.free_at.map_or(Instant::now(), |at| at.max(Instant::now())) + link.request_time;
            *link.free_at.insert(free_at)
        };
        sleep_until(free_at + LATENCY).await;
        let mut link = self.0.lock();
        (link.in_flight, link.served) = (link.in_flight - 1, link.served + 1);
        Ok(match header_of(request.headers(), "range") {
            Some(range) => {
                let answer = answer.status(206).header("content-range", range.replace('=', " "));
                answer.body(ZEROS.slice(..16 << 20).into()).unwrap()
            }
            None => answer.body(Bytes::new().into()).unwrap(),
        })
    }
}

impl Distant {
    fn mount(&self) -> ObjectStore {
        store_of(bucket(self.clone(), without_hedging(), dialect::S3.rules))
    }

    /// Runs a transfer. It must reach 128 requests in flight, and then follow the store down to 20.
    async fn check_adapts(&self, transfer: impl Future<Output = Result<()>>) {
        let watch = async {
            sleep(LATENCY * 10).await;
            assert!(self.0.lock().most_in_flight >= 128, "{self:?}");
            self.0.lock().in_flight_max = Some(20);
            sleep(LATENCY * 50).await;
            let (served, throttled) = self.counts();
            sleep(LATENCY * 50).await;
            let (served, throttled) = (self.counts().0 - served, self.counts().1 - throttled);
            assert!(served >= 500 && throttled * 20 <= served, "{served} served, {throttled} throttled");
        };
        tokio::select! {
            ended = transfer => panic!("the transfer has ended: {ended:?}"),
            () = watch => {}
        }
    }

    fn counts(&self) -> (usize, usize) {
        let link = self.0.lock();
        (link.served, link.throttled)
    }
}

fn without_hedging() -> TrafficSettings {
    TrafficSettings { hedge: Hedging::Off, ..TrafficSettings::default() }
}

fn budget() -> Budget {
    Budget::new(16 << 30, None)
}

async fn upload(store: &ObjectStore, budget: &Budget, file: u8, blocks: usize) -> Result<()> {
    let mut staged = store.stage(&StorePath::parse("f")?, FileId([file; 16]), None).await?;
    staged.set_share(budget.upload(FileId([file; 16])));
    for _ in 0..blocks {
        staged.write(ZEROS.clone()).await?;
    }
    staged.seal().await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn one_writer_reaches_128_requests_and_falls_back() {
    let server = Distant::default();
    server.check_adapts(upload(&server.mount(), &budget(), 1, 1000)).await;
}

#[tokio::test(start_paused = true)]
async fn one_reader_reaches_128_requests_and_falls_back() {
    let (server, budget) = (Distant::default(), budget());
    let (store, path, token) = (server.mount(), StorePath::parse("f").unwrap(), VersionToken::new(b"\"v\"").unwrap());
    let reads = (0..8000).map(async |number| {
        let _in_flight = budget.read_ahead(FileId([1; 16]), None, 16 * MIB, store.traffic().clone(), || u64::MAX).await;
        store.read(&path, &token, number * 16 * MIB..(number + 1) * 16 * MIB, &mut |_: u64, _: &[u8]| {}).await
    });
    server.check_adapts(async { try_join_all(reads).await.map(drop) }).await;
}

/// With many parts in flight on 8 MiB/s, each would run into its time limit. The window holds 20 seconds.
#[tokio::test(start_paused = true)]
async fn a_slow_link_gets_few_parts_at_once() {
    let server = Distant::default();
    server.0.lock().request_time = Duration::from_secs(1);
    upload(&server.mount(), &budget(), 1, 40).await.unwrap();
    assert!(server.0.lock().most_in_flight <= 20, "{server:?}");
}

#[tokio::test(start_paused = true)]
async fn writers_keep_to_one_budget() {
    let (server, budget) = (Distant::default(), Budget::new(512 * MIB, None));
    let store = server.mount();
    try_join_all((1..=4).map(|file| upload(&store, &budget, file, 40))).await.unwrap();
    assert_eq!(server.0.lock().most_in_flight, 64);
}

/// Uploads whole blocks, and returns the sizes of their parts in MiB, each once.
async fn part_sizes(endpoint: &str, gib: u64, is_length_known: bool) -> Result<Vec<u64>> {
    let store = store_of(bucket(Distant::default(), without_hedging(), dialect::rules_at(Some(endpoint))));
    let mut staged =
        store.stage(&StorePath::parse("f")?, FileId([1; 16]), is_length_known.then_some(gib << 30)).await?;
    for _ in 0..gib * 16 {
        staged.write(ZEROS.clone()).await?;
    }
    let StagedBody::Upload { parts, .. } = staged.seal().await?.body else { panic!("it has no parts") };
    let mut sizes: Vec<_> = parts[..parts.len() - 1].iter().map(|part| part.len / MIB).collect();
    sizes.dedup();
    Ok(sizes)
}

/// Regression test: parts grew from 7.8 GiB on, and Cloudflare R2 then refused to complete the upload.
#[tokio::test(start_paused = true)]
async fn parts_are_equal_for_as_long_as_they_can_be() {
    let (r2, other) = ("https://account.eu.r2.cloudflarestorage.com", "https://store.example");
    assert_eq!(part_sizes(r2, 156, false).await.unwrap(), [16]);
    assert!(part_sizes(r2, 157, true).await.is_err());
    assert_eq!(part_sizes(other, 39, false).await.unwrap(), [8]);
    assert_eq!(part_sizes(other, 100, true).await.unwrap(), [11]);
    assert_eq!(part_sizes(other, 50, false).await.unwrap(), [8, 16, 32]);
    assert_eq!(Distant::default().mount().capabilities().file_bytes_max.unwrap() >> 30, 7992);
}
