//! All schemes and forms of URI for the same store: a file written through one can be read through the others.

use citius_testbed::{
    open,
    servers::{Azurite, Dialect, Emulator, SeaweedFs, ServerCertificate, TlsProxy},
};
use citius_understore::MountSpec;

use crate::files::{body, get, path, put};

const BYTES: usize = 5000;

/// Writes one file through each mount and reads all files through each.
async fn check_same_store(specs: &[MountSpec]) {
    let stores: Vec<_> =
        specs.iter().map(|spec| open(spec).unwrap_or_else(|error| panic!("{spec:?}: {error}"))).collect();
    let own = |writer: usize| path(&format!("by-{writer}"));
    for (writer, store) in stores.iter().enumerate() {
        store.check().await.unwrap_or_else(|error| panic!("{:?}: {error}", specs[writer]));
        put(&**store, &own(writer), 1, &body(BYTES, writer as u8)).await.unwrap();
    }
    for (reader, store) in stores.iter().enumerate() {
        for writer in 0..stores.len() {
            let token = store.stat(&own(writer)).await.unwrap().token;
            let found = get(&**store, &own(writer), &token, BYTES).await.unwrap();
            assert!(found == body(BYTES, writer as u8), "{:?} of {:?}", specs[reader], specs[writer]);
        }
    }
}

/// The host name contains the account. The endpoint option points to Azurite.
#[tokio::test(flavor = "multi_thread")]
async fn azure() {
    let server = Azurite::start().await.unwrap();
    let container = server.container();
    let account = server.account();
    let short =
        ["az", "azure"].map(|scheme| MountSpec { uri: format!("{scheme}://{container}/p"), ..server.mount("") });
    let long = [("abfs", "dfs"), ("abfss", "dfs"), ("wasb", "blob"), ("wasbs", "blob")].map(|(scheme, service)| {
        let mut spec = server.mount("");
        spec.uri = format!("{scheme}://{container}@{account}.{service}.core.windows.net/p");
        spec.options.remove("azure_storage_account_name").unwrap();
        spec
    });
    check_same_store(&[&short[..], &long].concat()).await;
    server.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn gcs() {
    let server = Emulator::start(Dialect::Gcs).await.unwrap();
    let specs =
        ["gs", "gcs"].map(|scheme| MountSpec { uri: format!("{scheme}://{}/p", server.bucket()), ..server.mount("") });
    check_same_store(&specs).await;
    server.stop().unwrap();
}

/// With and without TLS, which the letter s at the end of the scheme selects.
#[tokio::test(flavor = "multi_thread")]
async fn webdav() {
    let server = SeaweedFs::start().await.unwrap();
    let plain = server.webdav().strip_prefix("http://").unwrap().to_owned();
    let tls = TlsProxy::start(&plain, ServerCertificate::Valid).unwrap();
    let safe = tls.endpoint().strip_prefix("https://").unwrap().to_owned();
    // The root contains a folder of SeaweedFS itself.
    open(&MountSpec::new(format!("webdav://{plain}"))).unwrap().mkdir(&path("p")).await.unwrap();
    let without = ["webdav", "dav", "http"].map(|scheme| MountSpec::new(format!("{scheme}://{plain}/p")));
    let with = ["webdavs", "davs", "https"].map(|scheme| {
        let spec = MountSpec::new(format!("{scheme}://{safe}/p"));
        spec.option("ca_certificate_file", tls.ca_file().display().to_string())
    });
    check_same_store(&[without, with].concat()).await;
    server.stop().unwrap();
}
