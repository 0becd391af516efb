//! All stores that use HTTP, behind a TLS server: connections are rejected until the mount names the server's
//! certificate authority.

use bytes::Bytes;
use citius_testbed::{
    open,
    servers::{Azurite, CephGateway, CephStore, Dialect, Emulator, SeaweedFs, ServerCertificate, TlsProxy, call},
};
use citius_understore::{Error, MountSpec};
use http::Request;

use crate::files::{body, get, path, put};

/// Enough for a multipart upload.
const BYTES: usize = 20 << 20;

/// The host and port of a URL.
fn upstream(endpoint: &str) -> &str {
    let rest = endpoint.split_once("://").unwrap().1;
    rest.split('/').next().unwrap()
}

/// The mount must be rejected without the option, and also if another authority issued the certificate. With the right
/// authority, writes and reads must work.
async fn check_certificate_verification(spec: MountSpec, endpoint: &str) {
    let tls = TlsProxy::start(upstream(endpoint), ServerCertificate::Valid).unwrap();
    let stranger = TlsProxy::start(upstream(endpoint), ServerCertificate::Valid).unwrap();
    let trusting = |spec: MountSpec| spec.option("ca_certificate_file", tls.ca_file().display().to_string());
    for refused in [tls.mount(spec.clone()), trusting(stranger.mount(spec.clone()))] {
        let error = open(&refused).unwrap().check().await.unwrap_err();
        assert!(matches!(error, Error::Untrusted { .. }), "{refused:?}: {error}");
        assert!(error.to_string().contains("as ca_certificate_file"), "{error}");
    }
    let store = open(&trusting(tls.mount(spec))).unwrap();
    store.check().await.unwrap();
    if !store.capabilities().writes {
        return;
    }
    for len in [100, BYTES] {
        let content = body(len, 3);
        let token = put(&*store, &path("through-tls"), 1, &content).await.unwrap();
        assert!(get(&*store, &path("through-tls"), &token, len).await.unwrap() == content);
        store.delete_file(&path("through-tls")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn s3_webdav_and_opendal() {
    let server = SeaweedFs::start().await.unwrap();
    check_certificate_verification(server.s3().mount(""), server.s3().endpoint()).await;
    let webdav = MountSpec::new(server.webdav().replace("http:", "webdav:"));
    check_certificate_verification(webdav, &server.webdav()).await;
    let opendal = MountSpec::new("opendal+webdav:///").option("endpoint", server.webdav());
    check_certificate_verification(MountSpec { read_only: true, ..opendal }, &server.webdav()).await;
}

/// If the mount allows it, certificates are not verified. With TLS, signatures need no digest of the content.
#[tokio::test(flavor = "multi_thread")]
async fn invalid_certificates_can_be_allowed() {
    let server = SeaweedFs::start().await.unwrap();
    let webdav = MountSpec::new(server.webdav().replace("http:", "webdav:"));
    let s3 = server.s3().mount("").option("aws_unsigned_payload", "true");
    for (spec, endpoint) in [(webdav, server.webdav()), (s3, server.s3().endpoint().to_owned())] {
        let tls = TlsProxy::start(upstream(&endpoint), ServerCertificate::OtherHost).unwrap();
        let spec = tls.mount(spec);
        let error = open(&spec).unwrap().check().await.unwrap_err();
        assert!(matches!(error, Error::Untrusted { .. }), "{error}");
        let store = open(&spec.option("allow_invalid_certificates", "true")).unwrap();
        let content = body(BYTES, 3);
        let token = put(&*store, &path("unverified"), 1, &content).await.unwrap();
        assert!(get(&*store, &path("unverified"), &token, BYTES).await.unwrap() == content);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gcs_and_oss() {
    for dialect in [Dialect::Gcs, Dialect::Oss] {
        let server = Emulator::start(dialect).await.unwrap();
        check_certificate_verification(server.mount(""), &server.endpoint()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn azure() {
    let server = Azurite::start().await.unwrap();
    check_certificate_verification(server.mount(""), &server.endpoint()).await;
}

/// A login returns the storage URL with `http`, because the server does not know about the TLS proxy. The mount
/// therefore gets URL and token directly.
#[tokio::test(flavor = "multi_thread")]
async fn swift() {
    let server = CephGateway::start(CephStore::Memory).await.unwrap();
    let (user, key) = server.swift_keys();
    let login = Request::get(server.swift_auth_url()).header("x-auth-user", user).header("x-auth-key", key);
    let answer = call(login.body(Bytes::new()).unwrap()).await.unwrap();
    let login_header = |name: &str| answer.headers()[name].to_str().unwrap().to_owned();
    let spec = MountSpec::new(format!("swift://{}", server.container()))
        .option("swift_storage_url", login_header("x-storage-url"))
        .option("swift_token", login_header("x-auth-token"))
        .option("swift_allow_http", "true");
    check_certificate_verification(spec, server.s3().endpoint()).await;
}
