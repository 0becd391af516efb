//! Tests of [`TrafficClient`] with a paused clock and scripted servers.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use citius_understore::{Operation, Traffic, TrafficSettings};
use futures::StreamExt;
use http::Response;
use object_store::client::{
    HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use parking_lot::Mutex;
use tokio::time::{Instant as TokioInstant, sleep};

use crate::TrafficClient;

/// An HTTP server that answers from a list. Each answer has a status, headers, and pieces of a body.
#[derive(Debug, Default)]
struct Scripted {
    answers: Mutex<VecDeque<(u16, Vec<Piece>)>>,
    asked: AtomicU32,
}

#[derive(Debug, Clone)]
enum Piece {
    Bytes(&'static [u8]),
    Break,
    Silence,
}

#[async_trait::async_trait]
impl HttpService for Scripted {
    async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.asked.fetch_add(1, Relaxed);
        let Some((status, pieces)) = self.answers.lock().pop_front() else {
            return Err(HttpError::new(HttpErrorKind::Connect, std::io::Error::other("nobody listens")));
        };
        let pieces = futures::stream::iter(pieces).then(|piece| async move {
            match piece {
                Piece::Bytes(bytes) => Ok(http_body::Frame::data(Bytes::from_static(bytes))),
                Piece::Break => Err(HttpError::new(HttpErrorKind::Interrupted, std::io::Error::other("reset"))),
                Piece::Silence => std::future::pending().await,
            }
        });
        let response = Response::builder().status(status).header("retry-after", "30");
        Ok(response.body(HttpResponseBody::new(Pieces(Box::pin(pieces)))).unwrap())
    }
}

type Frames = dyn futures::Stream<Item = Result<http_body::Frame<Bytes>, HttpError>> + Send + Sync;

struct Pieces(std::pin::Pin<Box<Frames>>);

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<http_body::Frame<Bytes>, HttpError>>> {
        self.0.as_mut().poll_next(cx)
    }
}

fn limited_client(traffic: &Traffic, answers: Vec<(u16, Vec<Piece>)>) -> HttpClient {
    let scripted = Scripted { answers: Mutex::new(answers.into()), asked: AtomicU32::new(0) };
    HttpClient::new(TrafficClient::new(HttpClient::new(scripted), traffic.clone()))
}

fn ranged() -> HttpRequest {
    http::Request::get("http://x/y").header("range", "bytes=0-9").body(Bytes::new().into()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn permit_lasts_until_the_body_ends() {
    let traffic = Traffic::new(TrafficSettings::default());
    let client = limited_client(
        &traffic,
        vec![(206, vec![Piece::Bytes(b"ab"), Piece::Bytes(b"c")]), (404, vec![]), (206, vec![])],
    );
    let response = client.execute(ranged()).await.unwrap();
    assert_eq!(traffic.totals().in_flight, 1);
    assert_eq!(&response.into_body().bytes().await.unwrap()[..], b"abc");
    assert_eq!(traffic.totals().in_flight, 0);
    assert_eq!(client.execute(ranged()).await.unwrap().status(), 404);
    drop(client.execute(ranged()).await.unwrap());
    let totals = traffic.totals();
    assert_eq!((totals.in_flight, totals.requests(), totals.read_requests, totals.failures), (0, 3, 3, [0; 6]));
    assert_eq!(totals.latencies[Operation::Read as usize].count(), 3);
}

/// Users were told to check the store when only their proxy was down.
#[tokio::test]
async fn proxy_that_is_down_is_named() {
    let nobody = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let options =
        object_store::ClientOptions::new().with_allow_http(true).with_proxy_url(format!("http://me:secret@{nobody}"));
    let client = HttpClient::new(TrafficClient::new(
        super::client(&options, &[], Duration::from_secs(10)).unwrap(),
        Traffic::new(TrafficSettings { retry_timeout: Duration::ZERO, ..TrafficSettings::default() }),
    ));
    let error = super::chain(&client.execute(ranged()).await.unwrap_err());
    assert!(error.contains(&format!("through the proxy {nobody}")) && !error.contains("secret"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn waits_as_long_as_the_server_asks() {
    let traffic = Traffic::new(TrafficSettings::default());
    let client = limited_client(&traffic, vec![(503, vec![]), (206, vec![])]);
    let start = TokioInstant::now();
    assert_eq!(client.execute(ranged()).await.unwrap().status(), 206);
    assert!((30..32).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
    // The server asks for a longer delay than the call has left. The response is returned at once.
    let traffic =
        Traffic::new(TrafficSettings { retry_timeout: Duration::from_secs(10), ..TrafficSettings::default() });
    let client = limited_client(&traffic, vec![(503, vec![]), (206, vec![])]);
    let start = TokioInstant::now();
    assert_eq!(client.execute(ranged()).await.unwrap().status(), 503);
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn incomplete_and_stalled_bodies_fail() {
    let traffic =
        Traffic::new(TrafficSettings { request_timeout: Duration::from_secs(4), ..TrafficSettings::default() });
    let broken = vec![(206, vec![Piece::Bytes(b"ab"), Piece::Break]), (206, vec![Piece::Bytes(b"ab"), Piece::Silence])];
    let client = limited_client(&traffic, broken);
    let error = client.execute(ranged()).await.unwrap().into_body().bytes().await.unwrap_err();
    assert_eq!(error.kind(), HttpErrorKind::Interrupted);
    let response = client.execute(ranged()).await.unwrap();
    let start = TokioInstant::now();
    // A slow reader is not a failure of the server.
    sleep(Duration::from_secs(60)).await;
    let error = response.into_body().bytes().await.unwrap_err();
    assert_eq!((error.kind(), start.elapsed().as_secs()), (HttpErrorKind::Timeout, 64));
    let totals = traffic.totals();
    assert_eq!((totals.failures, totals.in_flight), ([0, 1, 1, 0, 0, 0], 0));
}

/// A conditional write may be refused because its own first attempt succeeded.
#[tokio::test(start_paused = true)]
async fn conditional_put_is_not_retried() {
    for (condition, tries) in [(None, 2), (Some("*"), 1)] {
        let traffic = Traffic::new(TrafficSettings { retries_max: 1, ..TrafficSettings::default() });
        let client = limited_client(&traffic, vec![(500, vec![]), (200, vec![])]);
        let mut put = http::Request::put("http://x/y");
        if let Some(condition) = condition {
            put = put.header("if-none-match", condition);
        }
        client.execute(put.body(Bytes::from_static(b"x").into()).unwrap()).await.unwrap();
        assert_eq!(traffic.totals().requests(), tries, "{condition:?}");
    }
}
