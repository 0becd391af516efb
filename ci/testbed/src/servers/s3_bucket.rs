//! A bucket on a server that speaks S3.

use std::{
    io,
    process::Command,
    time::{Duration, Instant},
};

use bytes::Bytes;

use chrono::Utc;
use citius_object_stores::signature::{AWS4, AccessKeys, Scope};
use citius_understore::{Condition, FileId, MountSpec, Secret, StorePath};
use http::{Method, Request, Response};

use super::http::call;

const NAME: &str = "citius-test";
/// Holds `ENDPOINT KEY SECRET` of the bucket that a parent process shares.
const SHARED_VARIABLE: &str = "CITIUS_TEST_BUCKET";
/// The S3 port of a server may accept connections before its backend is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(240);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The region of servers without a configured one.
pub(super) const REGION: &str = "us-east-1";

/// The address and keys of a bucket.
#[derive(Debug, Clone)]
pub struct S3Bucket {
    pub(super) endpoint: String,
    pub(super) region: &'static str,
    pub(super) key: String,
    pub(super) secret: String,
}

impl S3Bucket {
    /// Makes this bucket the [`S3Bucket::shared`] one of a command and its children.
    pub fn share_with(&self, command: &mut Command) {
        command.env(SHARED_VARIABLE, format!("{} {} {}", self.endpoint, self.key, self.secret));
    }

    /// The bucket of a parent process, such as the program `with-bucket`. Other tests use it at the same time.
    pub fn shared() -> Option<Self> {
        let text = std::env::var(SHARED_VARIABLE).ok()?;
        let mut words = text.split(' ').map(str::to_owned);
        Some(Self { endpoint: words.next()?, key: words.next()?, secret: words.next()?, region: REGION })
    }

    /// The URL of the server.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The key pair: id and secret.
    pub fn keys(&self) -> (&str, &str) {
        (&self.key, &self.secret)
    }

    /// The name of the bucket.
    pub fn name(&self) -> &'static str {
        NAME
    }

    /// A mount of the bucket or of a prefix in it.
    pub fn mount(&self, prefix: &str) -> MountSpec {
        let uri = if prefix.is_empty() { format!("s3://{NAME}") } else { format!("s3://{NAME}/{prefix}") };
        MountSpec::new(uri)
            .option("aws_endpoint", &self.endpoint)
            .option("aws_access_key_id", &self.key)
            .option("aws_secret_access_key", &self.secret)
            .option("aws_region", self.region)
            .option("aws_allow_http", "true")
    }

    /// Enables versioning for the bucket.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub async fn enable_versioning(&self) -> io::Result<()> {
        let document = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        self.send(Method::PUT, "?versioning=", &[], document.into()).await.map(drop)
    }

    /// Sends a signed request as another program would. `target` follows the name of the bucket in the URL.
    ///
    /// # Errors
    /// If the server does not answer, or rejects the request.
    pub async fn send(
        &self,
        method: Method,
        target: &str,
        headers: &[(&str, &str)],
        content: Bytes,
    ) -> io::Result<Response<Bytes>> {
        let request = Request::builder().method(method).uri(format!("{}/{NAME}{target}", self.endpoint));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let mut request = request.body(content.clone().into()).map_err(io::Error::other)?;
        let keys = AccessKeys { id: Secret::new(&self.key), secret: Secret::new(&self.secret), token: None };
        let scope = Scope { scheme: &AWS4, region: self.region, root: "" };
        scope.sign(&mut request, &keys, Some(std::slice::from_ref(&content)), Utc::now()).map_err(io::Error::other)?;
        let answer = call(request.map(|_| content)).await?;
        let words = String::from_utf8_lossy(answer.body());
        match answer.status().is_success() || words.contains("<Code>BucketAlready") {
            true => Ok(answer),
            false => Err(io::Error::other(format!("{}: {words}", answer.status()))),
        }
    }

    /// Creates the bucket and writes a test object. Retries until the server is ready.
    pub(super) async fn create(&self) -> io::Result<()> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            match self.try_create().await {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() > deadline => return Err(io::Error::other(error)),
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn try_create(&self) -> io::Result<()> {
        self.send(Method::PUT, "", &[], Bytes::new()).await?;
        self.write_and_delete().await.map_err(io::Error::other)
    }

    async fn write_and_delete(&self) -> citius_understore::Result<()> {
        let store = crate::open(&self.mount(""))?;
        let path = StorePath::parse("ready")?;
        let mut staged = store.stage(&path, FileId([0; 16]), None).await?;
        staged.write(Bytes::from_static(b"ready")).await?;
        staged.publish(&Condition::Any).await?;
        store.delete_file(&path).await
    }
}
