//! Servers that redirect requests to another host: the error names the host, which must receive no keys, tokens or
//! signatures.

use crate::scripted::{answer, scripted};
use citius_testbed::open;
use citius_understore::{Condition, Error, FileId, MountSpec, StorePath, UnderStore, VersionToken};

/// Mounts of this server with every kind of credentials that another host could misuse.
fn mounts(endpoint: &str) -> [MountSpec; 5] {
    let azure = MountSpec::new("az://c")
        .option("azure_storage_account_name", "acc")
        .option("azure_storage_endpoint", endpoint)
        .option("azure_allow_http", "true");
    [
        MountSpec::new("s3://b")
            .option("aws_endpoint", endpoint)
            .option("aws_allow_http", "true")
            .option("aws_access_key_id", "k")
            .option("aws_secret_access_key", "s")
            .option("aws_session_token", "hidden"),
        azure.clone().option("azure_storage_sas_key", "sv=2022-11-02&sig=hidden"),
        azure.option("azure_storage_token", "hidden"),
        MountSpec::new("swift://c")
            .option("swift_storage_url", format!("{endpoint}/v1/a"))
            .option("swift_token", "hidden")
            .option("swift_allow_http", "true"),
        MountSpec::new(endpoint.replace("http:", "webdav:")).option("webdav_token", "hidden"),
    ]
}

async fn written(store: &dyn UnderStore) -> Result<VersionToken, Error> {
    let mut staged = store.stage(&StorePath::parse("f")?, FileId([1; 16]), None).await?;
    staged.write(bytes::Bytes::from_static(b"content")).await?;
    staged.publish(&Condition::Any).await
}

#[tokio::test(flavor = "multi_thread")]
async fn redirect_target_receives_no_secrets() {
    for status in [301, 302, 307, 308] {
        for number in 0..5 {
            let (elsewhere, shown) = scripted(vec![answer(200, &[], ""); 20]);
            let place = format!("{elsewhere}/other?sig=hidden");
            let (endpoint, requests) = scripted(vec![answer(status, &[("location", &place)], ""); 20]);
            let spec = mounts(&endpoint)[number].clone().option("retries_max", "0");
            let store = open(&spec).unwrap();
            let refused = [store.check().await.unwrap_err(), written(&*store).await.unwrap_err()];
            assert!(requests.try_iter().count() >= 2, "{spec:?}");
            assert_eq!(shown.try_iter().collect::<Vec<_>>(), [""; 0], "{status}: {spec:?}");
            for error in refused {
                let words = error.to_string();
                assert!(words.contains(&elsewhere) && !words.contains("hidden"), "{status}: {spec:?}: {words}");
                assert!(!matches!(error, Error::NotFound { .. }), "{words}");
            }
        }
    }
}
