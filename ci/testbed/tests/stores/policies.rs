//! Buckets as companies have them: with a policy that demands encryption or withholds a permission, and behind a role.

use std::sync::Arc;

use crate::{
    conformance::check_in_own_directory,
    scripted::{answer, header, refusal, scripted},
};
use citius_testbed::{
    open,
    servers::{CountingProxy, S3Bucket, SeaweedFs},
};
use citius_understore::{
    Condition, Error, FileId, MountSpec, Outcome, Probe, Result, StorePath, UnderStore, diagnose_open,
};
use http::{Method, request::Parts};

const ENCRYPTION: &str = "x-amz-server-side-encryption";
const KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const CLASS: &str = "x-amz-storage-class";
const OPTION: &str = "aws_server_side_encryption";

/// Mounts a bucket through a proxy that denies the requests that `is_denied` selects.
fn behind_policy(
    bucket: &S3Bucket,
    is_denied: impl Fn(&Parts) -> bool + Send + Sync + 'static,
) -> (CountingProxy, MountSpec) {
    let proxy = CountingProxy::start_with_policy(bucket.endpoint().trim_start_matches("http://"), is_denied).unwrap();
    let spec = bucket.mount("p").option("aws_endpoint", proxy.endpoint());
    (proxy, spec)
}

/// A policy that denies new objects without this encryption. Like Amazon, it refuses the header on other requests.
fn demanding(algorithm: &'static str) -> impl Fn(&Parts) -> bool {
    move |request| {
        let creates =
            matches!((request.method.as_str(), request.uri.query()), ("PUT", None) | ("POST", Some("uploads=")));
        request.headers.get(ENCRYPTION).map(|value| value.to_str().unwrap()) != creates.then_some(algorithm)
    }
}

/// The first failure of `mount check --write`; empty if there is none.
async fn failure_of_check(spec: &MountSpec) -> String {
    match diagnose_open(&open(spec).unwrap(), false, Probe::Write).await.failure().map(|step| &step.outcome) {
        Some(Outcome::Failed(words, _)) => words.clone(),
        _ => String::new(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mount_check_names_the_missing_option_or_permission() {
    let server = SeaweedFs::start().await.unwrap();
    let (proxy, spec) = behind_policy(server.s3(), demanding("AES256"));
    let words = failure_of_check(&spec).await;
    assert!(words.contains(OPTION) && words.contains("s3:PutObject"), "{words}");
    let words = failure_of_check(&spec.clone().option(OPTION, "aws:kms")).await;
    assert!(words.contains("kms:GenerateDataKey") && words.contains("aws_sse_kms_key_id"), "{words}");

    // Citius bears a denied probe or marker without an error, so count the denials.
    let denied = proxy.refused();
    let spec = spec.option(OPTION, "AES256");
    assert_eq!(failure_of_check(&spec).await, "");
    let store = open(&spec).unwrap();
    store.bucket().unwrap().write_attributes(&StorePath::root(), "{}".into(), None).await.unwrap();
    assert_eq!(proxy.refused(), denied);

    type Policy = fn(&Parts) -> bool;
    let policies: [(&str, Policy); 3] = [
        ("s3:ListBucket", |request| request.uri.query().is_some_and(|query| query.contains("list-type"))),
        ("s3:GetObject", |request| request.method == Method::GET && request.uri.query().is_none()),
        ("s3:DeleteObject", |request| request.method == Method::DELETE),
    ];
    for (permission, is_denied) in policies {
        let (_proxy, spec) = behind_policy(server.s3(), is_denied);
        let words = failure_of_check(&spec).await;
        assert!(words.contains(permission), "{permission}: {words}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn seaweedfs_conforms_behind_a_policy_that_demands_sse_s3() {
    let server = SeaweedFs::start().await.unwrap();
    let (proxy, spec) = behind_policy(server.s3(), demanding("AES256"));
    let skips = ["backslashes_in_names", "descriptors_show_one_version"];
    check_in_own_directory(server.s3(), &spec.option(OPTION, "AES256"), &[], &skips).await;
    assert_eq!(proxy.refused(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn seaweedfs_conforms_behind_a_policy_that_hides_missing_keys() {
    let server = SeaweedFs::start().await.unwrap();
    let (proxy, spec) = behind_policy(server.s3(), |request| {
        let query = request.uri.query().unwrap_or_default();
        query.contains("list-type") && !query.contains("prefix=p%2F") || request.uri.path().ends_with("/secret")
    });
    proxy.hide_missing_keys();
    let skips = ["backslashes_in_names", "descriptors_show_one_version"];
    check_in_own_directory(server.s3(), &spec, &[], &skips).await;

    server.s3().send(Method::PUT, "/p/secret", &[], "content".into()).await.unwrap();
    let denied = open(&spec).unwrap().stat(&StorePath::parse("secret").unwrap()).await;
    assert!(matches!(denied, Err(Error::PermissionDenied { .. })), "{denied:?}");
}

/// Garage 2.2 accepts the header for SSE-S3, and stores the object as it is.
#[cfg(feature = "all-servers")]
#[tokio::test(flavor = "multi_thread")]
async fn mount_check_notices_a_server_that_ignores_encryption() {
    let server = citius_testbed::servers::S3Server::garage().await.unwrap();
    let words = failure_of_check(&server.s3().mount("p").option(OPTION, "AES256")).await;
    assert!(words.contains("the server ignores"), "{words}");
}

/// With SSE-KMS, the ETags of MinIO are no digests, like those of Amazon.
#[cfg(feature = "all-servers")]
#[tokio::test(flavor = "multi_thread")]
async fn minio_conforms_behind_a_policy_that_demands_sse_kms() {
    use citius_testbed::servers::Minio;

    let server = Minio::start().await.unwrap();
    let (proxy, spec) = behind_policy(server.s3(), demanding("aws:kms"));
    let spec = spec.option(OPTION, "aws:kms").option("aws_sse_kms_key_id", Minio::KMS_KEY);
    check_in_own_directory(server.s3(), &spec, &[], &crate::conformance::MINIO_PREFIX_SKIPS).await;
    assert_eq!(proxy.refused(), 0);
    server.stop().unwrap();
}

fn scripted_mount(endpoint: &str) -> MountSpec {
    let spec = MountSpec::new("s3://b").option("aws_endpoint", endpoint).option("aws_allow_http", "true");
    spec.option("aws_access_key_id", "own-id").option("aws_secret_access_key", "s").option("retries_max", "0")
}

async fn write(store: &Arc<dyn UnderStore>, metadata: &[(&str, &str)]) -> Result<()> {
    let mut staged = store.stage(&StorePath::parse("f")?, FileId([1; 16]), None).await?;
    staged.set_metadata(&metadata.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect());
    staged.write("content".into()).await?;
    staged.publish(&Condition::Any).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_of_a_write_win_over_the_mount_unless_the_bucket_denies_sse_s3() {
    let written = || answer(200, &[("etag", "\"v\"")], "");
    let denied = refusal(403, "AccessDenied", "no");
    let (endpoint, requests) = scripted(vec![written(), written(), written(), denied, written()]);
    let spec = scripted_mount(&endpoint).option(OPTION, "aws:kms").option("aws_sse_kms_key_id", "of-mount");
    let store = open(&spec).unwrap();
    write(&store, &[(CLASS, "GLACIER_IR")]).await.unwrap();
    write(&store, &[(ENCRYPTION, "aws:kms"), (KEY, "own")]).await.unwrap();
    write(&store, &[(ENCRYPTION, "AES256")]).await.unwrap();
    write(&store, &[(ENCRYPTION, "AES256")]).await.unwrap();
    let settings = |head: String| [ENCRYPTION, KEY, CLASS].map(|name| header(&head, name).unwrap_or("-")).join(" ");
    let sent: Vec<_> = requests.try_iter().map(settings).collect();
    assert_eq!(
        sent,
        ["aws:kms of-mount glacier_ir", "aws:kms own -", "aes256 - -", "aes256 - -", "aws:kms of-mount -"]
    );
}

/// An append or an edit passes this metadata on to the next version.
#[tokio::test(flavor = "multi_thread")]
async fn metadata_includes_encryption_and_storage_class() {
    let settings = [(ENCRYPTION, "aws:kms"), (KEY, "k"), (CLASS, "STANDARD_IA")];
    let (endpoint, _requests) = scripted(vec![answer(200, &[&settings[..], &[("etag", "\"v\"")]].concat(), "x")]);
    let store = open(&scripted_mount(&endpoint)).unwrap();
    let path = StorePath::parse("f").unwrap();
    let token = store.stat(&path).await.unwrap().token;
    let metadata = store.bucket().unwrap().metadata(&path, &token).await.unwrap();
    assert_eq!(metadata, settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
}

#[tokio::test(flavor = "multi_thread")]
async fn other_stores_refuse_the_settings_of_s3() {
    let gcs = MountSpec::new("gs://b").option("google_base_url", "https://127.0.0.1:1");
    let store = open(&gcs.option("google_bearer_token", "token")).unwrap();
    for setting in [(ENCRYPTION, "aws:kms"), (CLASS, "GLACIER_IR")] {
        let refused = write(&store, &[setting]).await;
        assert!(matches!(refused, Err(Error::NotSupported { .. })), "{refused:?}");
    }
}

/// Regression: the role was ignored, and the mount had all the rights of the keys.
#[tokio::test(flavor = "multi_thread")]
async fn keys_beside_a_role_serve_only_to_assume_it() {
    let keys = "<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>ASIAIDOFTHEROLE00000</AccessKeyId>\
        <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration>\
        </Credentials></AssumeRoleResult></AssumeRoleResponse>";
    let (sts, asked) = scripted(vec![answer(200, &[], keys)]);
    let (endpoint, requests) = scripted(vec![answer(200, &[("etag", "\"v\"")], "")]);
    let spec = scripted_mount(&endpoint).option("aws_access_key_id", "AKIAIDOFTHEUSER00000");
    let spec = spec.option("aws_role_arn", "arn:aws:iam::123456789012:role/writer");
    write(&open(&spec.option("aws_endpoint_url_sts", sts)).unwrap(), &[]).await.unwrap();
    let asked = asked.try_recv().unwrap();
    assert!(asked.contains("action=assumerole") && asked.contains("credential=akiaidoftheuser"), "{asked}");
    let put = requests.try_recv().unwrap();
    assert!(put.contains("credential=asiaidoftherole"), "{put}");
}
