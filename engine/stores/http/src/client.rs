//! Makes the HTTP client for all requests to object stores, from `object_store`'s options.
//!
//! `object_store`'s own client is not used, because it follows redirects. Requests contain tokens in headers and
//! signatures in URLs, and it would send those to the other host.

use std::{
    error::Error,
    fmt::{self, Display},
    hash::{BuildHasher, RandomState},
    net::SocketAddr,
    time::Duration,
};

use async_trait::async_trait;
use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use object_store::{
    ClientOptions,
    client::{ClientConfigKey as Key, HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};
use reqwest::{
    Certificate, Client, NoProxy, Proxy,
    dns::{Addrs, Name, Resolve, Resolving},
    redirect::Policy,
};

use super::{chain, text::is_true};

/// The name that servers see.
const USER_AGENT: &str = concat!("citius/", env!("CARGO_PKG_VERSION"));

/// Returns a builder for an HTTP client that uses this process's TLS cryptography provider, and that closes its
/// connections with a TCP reset. The kernel would otherwise go on sending a request that was given up, also after its
/// process has died.
pub fn client_builder() -> reqwest::ClientBuilder {
    citius_rpc::install_crypto_provider();
    Client::builder().tcp_linger(Duration::ZERO)
}

/// Creates a client that also trusts the given authorities. Data that the server has not accepted after
/// `delivery_timeout` is dropped.
pub fn client(
    options: &ClientOptions,
    trusted: &[Certificate],
    delivery_timeout: Duration,
) -> Result<HttpClient, String> {
    let text = |key| options.get_config_value(&key);
    let is_set = |key: Key| text(key).is_some_and(|value| is_true(&value));
    let time = |key| parsed(options, key, humantime::parse_duration);
    let failed = |error: reqwest::Error| chain(&error);

    let mut builder = client_builder()
        .redirect(Policy::none())
        .tcp_user_timeout(delivery_timeout)
        // Lengths and ranges refer to the content as it is stored, so it must not be compressed in transit.
        .no_gzip()
        .no_brotli()
        .no_deflate()
        .no_zstd()
        .user_agent(text(Key::UserAgent).unwrap_or_else(|| USER_AGENT.to_owned()))
        .https_only(!is_set(Key::AllowHttp))
        .tls_danger_accept_invalid_certs(is_set(Key::AllowInvalidCertificates))
        .http2_keep_alive_while_idle(is_set(Key::Http2KeepAliveWhileIdle))
        .http2_max_frame_size(parsed(options, Key::Http2MaxFrameSize, str::parse)?);
    builder = match is_set(Key::NoSystemCertificates) {
        true => builder.tls_certs_only(trusted.iter().cloned()),
        false => builder.tls_certs_merge(trusted.iter().cloned()),
    };
    let mut proxies = Matcher::from_env();
    if let Some(url) = text(Key::ProxyUrl) {
        proxies = Matcher::builder().all(url.as_str()).no(text(Key::ProxyExcludes).unwrap_or_default()).build_lossy();
        let excluded = text(Key::ProxyExcludes).and_then(|hosts| NoProxy::from_string(&hosts));
        builder = builder.proxy(Proxy::all(url).map_err(failed)?.no_proxy(excluded));
        if let Some(pem) = text(Key::ProxyCaCertificate) {
            builder = builder.tls_certs_merge([Certificate::from_pem(pem.as_bytes()).map_err(failed)?]);
        }
    }
    let limits: [(Key, Limit); 6] = [
        (Key::Timeout, reqwest::ClientBuilder::timeout),
        (Key::ConnectTimeout, reqwest::ClientBuilder::connect_timeout),
        (Key::ReadTimeout, reqwest::ClientBuilder::read_timeout),
        (Key::PoolIdleTimeout, |builder, time| builder.pool_idle_timeout(time)),
        (Key::Http2KeepAliveInterval, |builder, time| builder.http2_keep_alive_interval(time)),
        (Key::Http2KeepAliveTimeout, reqwest::ClientBuilder::http2_keep_alive_timeout),
    ];
    for (key, limit) in limits {
        if let Some(time) = time(key)? {
            builder = limit(builder, time);
        }
    }
    if let Some(connections) = parsed(options, Key::PoolMaxIdlePerHost, str::parse)? {
        builder = builder.pool_max_idle_per_host(connections);
    }
    if is_set(Key::Http1Only) {
        builder = builder.http1_only();
    }
    if is_set(Key::Http2Only) {
        builder = builder.http2_prior_knowledge();
    }
    if is_set(Key::RandomizeAddresses) {
        builder = builder.dns_resolver(RandomAddressFirst);
    }
    let client = builder.build().map(HttpClient::new).map_err(failed)?;
    Ok(HttpClient::new(ProxiedClient { client, proxies }))
}

/// An HTTP client that adds the proxy's name to the error if a connection through a proxy fails.
#[derive(Debug)]
struct ProxiedClient {
    client: HttpClient,
    proxies: Matcher,
}

#[async_trait]
impl HttpService for ProxiedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let proxy = self.proxies.intercept(request.uri());
        self.client.execute(request).await.map_err(|error| match proxy {
            Some(proxy) if error.kind() == HttpErrorKind::Connect => {
                HttpError::new(HttpErrorKind::Connect, ProxyFailure { proxy: shown(&proxy), error })
            }
            _ => error,
        })
    }
}

/// A failure to connect through a proxy. `source` skips the wrapped error and returns that error's cause, because the
/// wrapped error's own message has no information.
#[derive(Debug)]
struct ProxyFailure {
    proxy: String,
    error: HttpError,
}

impl Display for ProxyFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "through the proxy {}", self.proxy)
    }
}

impl Error for ProxyFailure {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.error.source()
    }
}

/// The proxy that the environment names for a URL, such as `HTTPS_PROXY`.
pub fn proxy_of_environment(url: &str) -> Option<String> {
    Matcher::from_env().intercept(&url.parse::<Uri>().ok()?).as_ref().map(shown)
}

/// Host and port of a proxy, without its password.
fn shown(proxy: &Intercept) -> String {
    let host = proxy.uri().host().unwrap_or_default();
    let port = proxy.uri().port_u16();
    port.map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

/// Sets one of the client's timeouts.
type Limit = fn(reqwest::ClientBuilder, Duration) -> reqwest::ClientBuilder;

fn parsed<T, E: Display>(
    options: &ClientOptions,
    key: Key,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, String> {
    let value = options.get_config_value(&key);
    value.map(|text| parse(&text).map_err(|error| format!("{} is {text:?}: {error}", key.as_ref()))).transpose()
}

/// A DNS resolver that puts a random one of a host's addresses first. This spreads the load, because large stores have
/// many servers, each with a limited capacity.
struct RandomAddressFirst;

impl Resolve for RandomAddressFirst {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let mut addresses: Vec<SocketAddr> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            let first = RandomState::new().hash_one("address") as usize % addresses.len().max(1);
            addresses.rotate_left(first);
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncReadExt, net::TcpListener};

    /// Regression test: an upload that was abandoned during a network partition arrived 42 s later, and overwrote newer
    /// content.
    #[tokio::test]
    async fn the_connection_of_a_dropped_request_is_reset() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = crate::client_builder().no_proxy().build().unwrap();
        let put = client.put(format!("http://{}/key", listener.local_addr().unwrap())).body(vec![0; 64 << 20]).send();
        let first_byte = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream
        };
        let mut stream = tokio::select! {
            answer = put => panic!("nobody has answered: {answer:?}"),
            stream = first_byte => stream,
        };
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        // Wait for `peer_addr` to fail, which proves a reset. After an orderly close it would keep succeeding.
        for _ in 0..6000 {
            if stream.peer_addr().is_err() {
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        panic!("the connection was not reset");
    }
}
