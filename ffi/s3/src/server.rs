//! Runs the threads and connections of the S3 endpoint. The endpoint has its own async runtime, so that S3 load cannot
//! delay the heartbeats of the worker in the same process.

use crate::access::Access;
use crate::callers::Connection;
use crate::calls::Calls;
use crate::cors;
use crate::decoder::{Decoder, error_response, http};
use crate::error::refusal;
use crate::hub::{self, HUB_PATH};
use crate::limits::{CONNECTIONS_MAX, IDLE_TIMEOUT, SEND_TIMEOUT};
use crate::names::bucket_of_host;
use crate::socket::Socket;
use citius_client::{AsyncClient, TrafficMeter};
use citius_tls::{Acceptor, HTTPS_REQUIRED, HttpStream};
use citius_wire::Interface;
use core::convert::Infallible;
use core::time::Duration;
use futures::FutureExt as _;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use hyper::body::{Body as _, Incoming};
use hyper_util::rt::TokioIo;
use rustix::net::sockopt::{set_tcp_nodelay, set_tcp_user_timeout};
use rustix::process::{Resource, getrlimit};
use s3s::HttpResponse;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

const ACCEPT_QUEUE_MAX: i32 = 4096;
/// The pause before `accept` is retried after an error, such as too many open files.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The path of the health check. It cannot collide with a valid S3 bucket name.
const HEALTH_PATH: &str = "/.health";
/// How long a health check waits for a master or a standby. It takes 1.5 s to give up on silent masters, and the standby
/// then opens its stores. The chart's probe waits a second longer.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(4);

/// The settings of an endpoint.
pub struct Config {
    /// The name or address at which clients reach this machine.
    pub host: String,
    /// The endpoint's certificates, and the rule for which connections must use TLS.
    pub tls: Acceptor,
    /// The domains for virtual-hosted requests, which name their bucket in the host as `BUCKET.DOMAIN`.
    pub domains: Vec<String>,
    /// The buckets that can be read without a key.
    pub public_buckets: Vec<String>,
    /// Whether clients may create buckets in the mount at `/`, and use its directories even if it is the default root.
    pub has_root_buckets: bool,
    /// A multipart upload is aborted when it has got no part for this long.
    pub upload_timeout: Duration,
}

/// A running endpoint. Dropping it cuts its connections.
pub struct Server {
    url: String,
    endpoint: Arc<Endpoint>,
    /// Signals the shutdown. Each connection and each running modifying request holds a receiver, so `stop` can wait
    /// for them.
    stopping: watch::Sender<()>,
    runtime: Option<Runtime>,
}

struct Endpoint {
    calls: Calls,
    access: Access,
    decoder: Decoder,
    domains: Vec<String>,
    tls: Acceptor,
}

impl Server {
    /// Starts serving S3 requests on `listener`. `client` must have the cluster's token, because it fetches the access
    /// keys.
    ///
    /// # Errors
    /// If the listener cannot be used, or no thread can be started.
    pub fn start(listener: std::net::TcpListener, client: AsyncClient, config: Config) -> io::Result<Self> {
        let Config { host, tls, domains, public_buckets, has_root_buckets, upload_timeout } = config;
        let address = listener.local_addr()?;
        let scheme = tls.mode.http_scheme(&address.to_string());
        let url = format!("{scheme}://{host}:{}", address.port());
        listener.set_nonblocking(true)?;
        rustix::net::listen(&listener, ACCEPT_QUEUE_MAX)?;
        // Accepted sockets inherit both options.
        set_tcp_user_timeout(&listener, SEND_TIMEOUT.as_millis() as u32)?;
        set_tcp_nodelay(&listener, true)?;
        let access = Access::new(client.clone(), public_buckets, connections_max());
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let calls = Calls::new(client, threads, TrafficMeter::new(Interface::S3, Some(url.clone())), has_root_buckets);
        let decoder = Decoder::new(calls.clone(), access.clone(), access.clone(), domains.clone());
        let buffers = decoder.unparsed_budget.clone();
        let endpoint = Arc::new(Endpoint { calls: calls.clone(), access: access.clone(), decoder, domains, tls });

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("citius-s3")
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        let stopping = watch::Sender::new(());
        let server = Self { url, endpoint: Arc::clone(&endpoint), stopping, runtime: Some(runtime) };
        let _entered = handle.enter();
        handle.spawn(endpoint.accept(TcpListener::from_std(listener)?, server.stopping.subscribe()));
        handle.spawn(async move {
            let turns = &access.callers().turns;
            let reports = calls.meter.keep_reporting(&calls.client, || {
                calls.meter.note_turns(turns.size(), &turns.usage());
                calls.meter.note_buffers(buffers.size(), &buffers.usage());
            });
            tokio::join!(reports, access.keep_reporting_counts(), calls.keep_expiring_uploads(upload_timeout))
        });
        Ok(server)
    }

    /// The value for `AWS_ENDPOINT_URL`.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Reports the endpoint's URL to the leader now, instead of with the next periodic report.
    pub async fn announce(&self) {
        let Calls { client, meter, .. } = &self.endpoint.calls;
        client.report_now(Some(meter), client.config().timeout).await;
    }

    /// Stops accepting requests, and waits for those in progress until `limit` ends.
    pub async fn stop(self, limit: impl Future<Output = ()>) {
        self.stopping.send_replace(());
        citius_rpc::race(self.stopping.closed(), limit).await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(citius_rpc::end_runtime);
    }
}

impl Endpoint {
    async fn accept(self: Arc<Self>, listener: TcpListener, mut stopping: watch::Receiver<()>) {
        let slots = Arc::new(Semaphore::new(connections_max()));
        loop {
            let (slot, accepted) = tokio::select! {
                next = async { (Arc::clone(&slots).acquire_owned().await, listener.accept().await) } => next,
                _ = stopping.changed() => return,
            };
            let Ok((stream, peer)) =
                accepted.inspect_err(|error| tracing::warn!(%error, "cannot accept an S3 connection; retrying"))
            else {
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
                continue;
            };
            let endpoint = Arc::clone(&self);
            let mut stopping = stopping.clone();
            let (connection, evicted) = self.access.callers().connect(peer.ip());
            let serving = async move {
                let _slot = slot;
                let accepted = tokio::select! {
                    biased;
                    accepted = timeout(IDLE_TIMEOUT, endpoint.tls.accept_http(stream)) => accepted,
                    _ = stopping.changed() => return,
                };
                match accepted {
                    Ok(Ok(HttpStream::Plain(stream))) => endpoint.serve(Socket(stream), connection, stopping).await,
                    Ok(Ok(HttpStream::Tls(stream))) => endpoint.serve(stream, connection, stopping).await,
                    Ok(Ok(HttpStream::Refused(stream))) => endpoint.refuse_plain(stream).await,
                    Ok(Err(_)) | Err(_) => {}
                }
            };
            tokio::spawn(futures::future::select(Box::pin(serving), Box::pin(evicted)).map(drop));
        }
    }

    async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        peer: Arc<Connection>,
        mut stopping: watch::Receiver<()>,
    ) {
        let running = Arc::new(stopping.clone());
        let service = hyper::service::service_fn(|request| {
            self.answer(request, Arc::clone(&peer), Arc::clone(&running)).map(Ok::<_, Infallible>).boxed()
        });
        let mut connection = core::pin::pin!(http().serve_connection(TokioIo::new(stream), service));
        tokio::select! {
            biased;
            _ = connection.as_mut() => return,
            _ = stopping.changed() => connection.as_mut().graceful_shutdown(),
        }
        drop(connection.await);
    }

    async fn answer(
        &self,
        mut request: Request<Incoming>,
        connection: Arc<Connection>,
        running: Arc<watch::Receiver<()>>,
    ) -> HttpResponse {
        if self.is_health_check(&request) {
            return self.health().await;
        }
        if let Some(path) = request.uri().path().strip_prefix(HUB_PATH).and_then(|path| path.strip_prefix('/')) {
            let path = path.to_owned();
            let response = hub::answer(&self.calls, &self.access, &connection, request, &path).await;
            self.calls.meter.count_request(response.status().is_server_error());
            return response;
        }
        let address = connection.address;
        request.extensions_mut().insert(connection);
        // Close the connection after a request with `Expect` and an empty body. hyper sends no `100 Continue` for it,
        // and botocore would then misread the next upload's response.
        let must_close = request.body().is_end_stream() && request.headers().contains_key(header::EXPECT);
        let has_origin = request.headers().contains_key(header::ORIGIN);
        let permission = if has_origin { self.permission(&request).await } else { None };
        let mut response = if request.method() != Method::OPTIONS {
            self.decoder.answer(request, running).await
        } else if !has_origin || !request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
            error_response(refusal!(
                InvalidRequest,
                "a preflight request needs Origin and Access-Control-Request-Method"
            ))
        } else if permission.is_none() {
            error_response(refusal!(AccessDenied, "no CORS rule of the bucket allows this request"))
        } else {
            HttpResponse::default()
        };
        if response.status() == StatusCode::FORBIDDEN {
            let body = response.body().bytes().unwrap_or_default();
            self.access.report_if_wrong_key(&body, address).await;
        }
        response.headers_mut().extend(permission.unwrap_or_default());
        if must_close {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        self.calls
            .meter
            .count_request(response.status().is_server_error() && response.status() != StatusCode::NOT_IMPLEMENTED);
        response
    }

    async fn permission(&self, request: &Request<Incoming>) -> Option<HeaderMap> {
        let host = request.headers().get(header::HOST)?.to_str().ok()?;
        let bucket = bucket_of_host(host, &self.domains).or_else(|| request.uri().path().split('/').nth(1))?;
        let directory = self.calls.find_bucket(bucket).await.ok()?.path;
        let rules = cors::rules_of(&self.calls.client, &directory).await.ok()??;
        cors::permission(&rules, request.method(), request.headers())
    }

    fn is_health_check(&self, request: &Request<Incoming>) -> bool {
        let host = || request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        request.uri().path() == HEALTH_PATH
            && request.method().is_safe()
            && host().and_then(|host| bucket_of_host(host, &self.domains)).is_none()
    }

    /// Answers a health check. It needs no key, so it tells nothing but its status.
    async fn health(&self) -> HttpResponse {
        match timeout(HEALTH_TIMEOUT, self.calls.check_health()).await {
            Ok(Ok(())) => HttpResponse::new("ok\n".to_owned().into()),
            Ok(Err(_)) | Err(_) => error_response(refusal!(ServiceUnavailable, "no master answers")),
        }
    }

    /// Answers a plain HTTP request with an error that asks for HTTPS, and closes the connection. A health check is
    /// exempt, because load balancers seldom trust the cluster's certificate.
    async fn refuse_plain(&self, stream: TcpStream) {
        let answer = |request: Request<Incoming>| async move {
            if self.is_health_check(&request) {
                return self.health().await;
            }
            error_response(refusal!(InvalidRequest, "{HTTPS_REQUIRED}"))
        };
        let service = hyper::service::service_fn(|request| answer(request).map(Ok::<_, Infallible>).boxed());
        drop(http().keep_alive(false).serve_connection(TokioIo::new(stream), service).await);
    }
}

fn connections_max() -> usize {
    CONNECTIONS_MAX.min(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) as usize / 2)
}
