//! An HTTP proxy that answers in place of every host. It emulates metadata servers, whose addresses exist only in
//! clouds, and identity providers whose names no option can change.
//!
//! Mounts use it through `proxy_url`. The handler sees each request with the scheme, host, path and body that the real
//! host would see. `CONNECT` tunnels end in the proxy, with TLS and a self-signed certificate, so mounts need
//! `allow_invalid_certificates`. Loopback addresses must be excluded with `proxy_excludes`.

use std::{convert::Infallible, io, sync::Arc};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use tokio_rustls::TlsAcceptor;

use super::{
    http::rebase,
    http_server::{Body, HttpServer, full_body, response},
    setup,
    tls_proxy::acceptor,
};
use citius_understore::MountSpec;

/// Bytes of a request's body.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A running proxy.
#[derive(Debug)]
pub struct InterceptingProxy {
    proxy: HttpServer,
}

impl InterceptingProxy {
    /// Answers every request to every host with `answer`. Requests have absolute URIs.
    ///
    /// # Errors
    /// If no port can be bound, no thread started or no certificate created.
    pub fn start(answer: impl Fn(&Request<String>) -> Response<String> + Send + Sync + 'static) -> io::Result<Self> {
        let interceptor = Arc::new(Interceptor { answer: Box::new(answer), tls: tls()? });
        let proxy = HttpServer::start(move |request| {
            let interceptor = Arc::clone(&interceptor);
            async move { interceptor.handle(request).await }
        })?;
        Ok(Self { proxy })
    }

    /// Routes all requests of the mount to hosts other than this machine through the proxy.
    pub fn route(&self, spec: MountSpec) -> MountSpec {
        self.options().into_iter().fold(spec, |spec, (name, value)| spec.option(name, value))
    }

    fn options(&self) -> [(&'static str, String); 3] {
        [
            ("proxy_url", format!("http://{}", self.proxy.address)),
            ("proxy_excludes", "127.0.0.1".to_owned()),
            ("allow_invalid_certificates", "true".to_owned()),
        ]
    }
}

/// The handler that answers requests.
type Answer = dyn Fn(&Request<String>) -> Response<String> + Send + Sync;

struct Interceptor {
    answer: Box<Answer>,
    tls: TlsAcceptor,
}

impl Interceptor {
    async fn handle(self: Arc<Self>, mut request: Request<Incoming>) -> Response<Body> {
        if request.method() != Method::CONNECT {
            let base = request.uri().clone();
            let base =
                format!("{}://{}", base.scheme_str().unwrap_or("http"), base.authority().map_or("", |at| at.as_str()));
            return self.respond(&base, request).await;
        }
        let base = request.uri().host().map(|host| format!("https://{host}"));
        let upgrade = hyper::upgrade::on(&mut request);
        tokio::spawn(self.tunnel(base.unwrap_or_default(), upgrade));
        Response::new(full_body(Bytes::new()))
    }

    /// Errors are ignored here: the client sees that its connection ended.
    async fn tunnel(self: Arc<Self>, base: String, upgrade: OnUpgrade) {
        let Ok(upgraded) = upgrade.await else { return };
        let Ok(stream) = self.tls.accept(TokioIo::new(upgraded)).await else { return };
        let service = service_fn(|request| {
            let interceptor = Arc::clone(&self);
            let base = base.clone();
            async move { Ok::<_, Infallible>(interceptor.respond(&base, request).await) }
        });
        let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
    }

    async fn respond(&self, base: &str, request: Request<Incoming>) -> Response<Body> {
        let (mut head, body) = request.into_parts();
        let Ok(body) = Limited::new(body, BODY_BYTES_MAX).collect().await else {
            return response(StatusCode::PAYLOAD_TOO_LARGE, "");
        };
        let (Ok(uri), Ok(body)) = (rebase(&head.uri, base), String::from_utf8(body.to_bytes().into())) else {
            return response(StatusCode::BAD_REQUEST, "");
        };
        head.uri = uri;
        (self.answer)(&Request::from_parts(head, body)).map(full_body)
    }
}

/// TLS with a self-signed certificate.
fn tls() -> io::Result<TlsAcceptor> {
    let folder = setup::temp_folder("internet")?;
    let file = |name| folder.path().join(name).to_string_lossy().into_owned();
    let key = file("key.pem");
    let certificate = file("certificate.pem");
    let curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2"];
    let files = ["-subj", "/CN=citius-test", "-keyout", &key, "-out", &certificate];
    setup::openssl(&[&["req", "-x509"][..], &curve, &files].concat())?;
    acceptor(certificate.as_ref(), key.as_ref())
}
