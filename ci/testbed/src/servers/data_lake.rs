//! A stand-in for an Azure account with a hierarchical namespace (ADLS Gen2): a proxy in front of Azurite.
//!
//! | behaviour | source |
//! |---|---|
//! | a DELETE whose path ends in a slash gets 400 `InvalidUri` | rclone, issue 7047; Arrow, pull request 40054 |
//! | a directory with entries is not deleted: 409 `DirectoryIsNotEmpty` | Azure's error codes of Data Lake Storage |
//! | a new blob creates the directories above it | Azure's "Data Lake Storage hierarchical namespace" |
//!
//! Listings keep Azurite's order, and the path is not checked for files that stand in the place of directories.

use std::{collections::HashSet, io, sync::Arc};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use object_store::{
    azure::{AzureAccessKey, AzureAuthorizer, AzureCredential},
    client::HttpRequestBody,
};
use parking_lot::Mutex;

use super::{
    azurite::Azurite,
    http::{call, rebase, send},
    http_server::{Body, HttpServer, bad_gateway, error_response, forwarded_body},
};
use citius_understore::MountSpec;

const FOLDER_HEADER: &str = "x-ms-meta-hdi_isfolder";

/// A running stand-in.
#[derive(Debug)]
pub struct DataLake {
    proxy: HttpServer,
    azurite: Azurite,
}

struct Namespace {
    /// Scheme, host and port of Azurite.
    origin: String,
    /// The path of the container.
    container: String,
    account: &'static str,
    credential: AzureCredential,
    /// The percent-encoded keys of the directories that are known to exist.
    directories: Mutex<HashSet<String>>,
}

impl DataLake {
    /// Starts Azurite and the proxy.
    ///
    /// # Errors
    /// As [`Azurite::start`].
    pub async fn start() -> io::Result<Self> {
        let azurite = Azurite::start().await?;
        let namespace = Arc::new(Namespace {
            origin: azurite.endpoint().trim_end_matches(azurite.account()).trim_end_matches('/').to_owned(),
            container: format!("/{}/{}", azurite.account(), azurite.container()),
            account: azurite.account(),
            credential: AzureCredential::AccessKey(AzureAccessKey::try_new(azurite.key()).map_err(io::Error::other)?),
            directories: Mutex::default(),
        });
        let proxy = HttpServer::start(move |request| {
            let namespace = Arc::clone(&namespace);
            async move { namespace.answer(request).await.unwrap_or_else(|error| bad_gateway(&error)) }
        })?;
        Ok(Self { proxy, azurite })
    }

    /// A mount of the container or of a prefix in it.
    pub fn mount(&self, prefix: &str) -> MountSpec {
        let endpoint = format!("http://{}/{}", self.proxy.address, self.azurite.account());
        self.azurite.mount(prefix).option("azure_storage_endpoint", endpoint)
    }
}

impl Namespace {
    async fn answer(&self, request: Request<Incoming>) -> io::Result<Response<Body>> {
        let (mut head, body) = request.into_parts();
        let key = head.uri.path().strip_prefix(&self.container).and_then(|rest| rest.strip_prefix('/'));
        let key = key.unwrap_or_default().to_owned();
        if head.method == Method::DELETE {
            if key.ends_with('/') {
                return Ok(error_response(StatusCode::BAD_REQUEST, "InvalidUri", "No resource has this URI."));
            }
            if self.is_directory_in_use(&key).await? {
                return Ok(error_response(StatusCode::CONFLICT, "DirectoryIsNotEmpty", "It has entries."));
            }
            self.directories.lock().remove(&key);
        }
        let is_block = head.uri.query().is_some_and(|query| query.contains("blockid="));
        let creates = head.method == Method::PUT && !is_block;
        head.uri = rebase(&head.uri, &self.origin)?;
        let answer = send(Request::from_parts(head, body)).await?;
        if creates && answer.status().is_success() {
            self.create_parents(&key).await?;
        }
        Ok(answer.map(forwarded_body))
    }

    async fn is_directory_in_use(&self, key: &str) -> io::Result<bool> {
        if !self.send_own(Method::HEAD, &format!("/{key}"), &[]).await?.headers().contains_key(FOLDER_HEADER) {
            return Ok(false);
        }
        let query = format!("?comp=list&maxresults=1&prefix={key}/&restype=container");
        Ok(String::from_utf8_lossy(self.send_own(Method::GET, &query, &[]).await?.body()).contains("<Blob>"))
    }

    async fn create_parents(&self, key: &str) -> io::Result<()> {
        let headers = [("x-ms-blob-type", "BlockBlob"), (FOLDER_HEADER, "true"), ("if-none-match", "*")];
        let parents: Vec<_> = key.match_indices('/').map(|(slash, _)| &key[..slash]).collect();
        for parent in parents {
            if !self.directories.lock().contains(parent) {
                self.send_own(Method::PUT, &format!("/{parent}"), &headers).await?;
                self.directories.lock().insert(parent.to_owned());
            }
        }
        Ok(())
    }

    /// Sends a request of the proxy itself. `target` follows the container's path.
    async fn send_own(&self, method: Method, target: &str, headers: &[(&str, &str)]) -> io::Result<Response<Bytes>> {
        let request = Request::builder().method(method).uri(format!("{}{}{target}", self.origin, self.container));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let mut request =
            request.header("content-length", 0).body(HttpRequestBody::empty()).map_err(io::Error::other)?;
        AzureAuthorizer::new(&self.credential, self.account).try_authorize(&mut request).map_err(io::Error::other)?;
        call(request.map(|_| Bytes::new())).await
    }
}
