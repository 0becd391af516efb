//! `opendal+SERVICE://` under-stores: the other services of OpenDAL through the crate `opendal`, read-only.
//!
//! The code that all network file systems share is in `tree/`; this module makes the calls of OpenDAL, which are the
//! same for every service. Mounts of this kind are read-only for these reasons:
//!
//! - Citius must publish a file atomically, and find it again after a crash. Some services of OpenDAL rename by
//!   deleting the target first and moving then (Google Drive, Koofr). None reports whether the target exists, a
//!   deletion succeeds if the file does not exist, and an unfinished upload has no name by which another process could
//!   abort it. The writers of many services buffer a whole file in memory.
//! - A version is length, modification time, and the etag, else the version, else the digest that the service reports.
//!   A file for which it reports only a length could not be distinguished from its next version, so it is refused.
//!   Times have the resolution of the service: a change within one step of its clock that keeps the length is not
//!   detected.
//! - OpenDAL creates its root folder if it does not exist. So its root is always the root of the service, and the
//!   mounted folder is part of every path. OpenDAL also trims white space from the end of a path, so files whose names
//!   end in white space are refused.
//! - If a path is not found, it is requested again with a trailing slash, because it may be a directory.
//! - A listing contains the directory itself, and is empty for a missing directory; so the directory is checked first.
//! - All messages of a service go through [`OpenDal::error_message`], which removes the values of secret options: some
//!   services put tokens into their URLs.
//!
//! `connect.rs` reads the URI and the options; `services.rs` is the table of services.

mod connect;
mod services;

use std::{error::Error as _, sync::Arc};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use opendal::{EntryMode, ErrorKind, Metadata, Operator};

pub(crate) use self::connect::{SCHEME, open};
use self::services::ListingContent;
use crate::tree::{ADVICE_UNREACHABLE, Chunks, Listing, Node, NodeKind, Protocol, ReadRange, Rules, Sink, tag_text};
use citius_store_http::tls_advice;
use citius_understore::{ConditionalWrite, Error, Result, Secret};

/// Concurrent requests for the attributes of listed files, if the listing has only names.
const STATS_IN_FLIGHT_MAX: usize = 16;
/// The error for changes. The mount is read-only, so no change should get here.
const READ_ONLY: &str = "accept writes: mounts of OpenDAL services are read-only";
const ADVICE_WRONG_CREDENTIALS: &str = "check the service's options: user, password, token or key";

/// A folder of a service. Clones share its client.
#[derive(Clone)]
struct OpenDal {
    operator: Operator,
    listing: ListingContent,
    /// The name of the service in errors.
    endpoint: String,
    /// The mounted folder, without leading and trailing slashes.
    root: String,
    /// Values of secret options, which must never be printed.
    secrets: Arc<[Secret]>,
}

impl OpenDal {
    /// The path in the service. The leading slash keeps OpenDAL from trimming white space at the beginning.
    fn remote_path(&self, path: &str) -> String {
        match (self.root.as_str(), path) {
            ("", path) => format!("/{path}"),
            (root, "") => format!("/{root}"),
            (root, path) => format!("/{root}/{path}"),
        }
    }

    async fn get_node(&self, path: &str) -> Result<Node> {
        let remote_path = self.remote_path(path);
        if remote_path == "/" {
            return Ok(Node::dir(0));
        }
        if ends_in_white_space(&remote_path) {
            let node = self
                .operator
                .stat(&format!("{remote_path}/"))
                .await
                .map_err(|error| self.convert_error(path, &error))?;
            let node = to_node(&node);
            return Ok(if node.kind == NodeKind::Dir { node } else { white_space_node() });
        }
        let found = match self.operator.stat(&remote_path).await {
            Err(error) if error.kind() == ErrorKind::NotFound => self.operator.stat(&format!("{remote_path}/")).await,
            other => other,
        };
        match found {
            Ok(metadata) => Ok(to_node(&metadata)),
            Err(error) => Err(self.convert_error(path, &error)),
        }
    }

    async fn list_all(&self, dir: &str) -> Result<Listing> {
        match self.get_node(dir).await?.kind {
            NodeKind::Dir => {}
            _ => return Err(Error::NotADirectory { path: dir.to_owned() }),
        }
        let remote_path = self.remote_path(dir);
        let remote_path = if remote_path.ends_with('/') { remote_path } else { format!("{remote_path}/") };
        let lister = self.operator.lister(&remote_path).await.map_err(|error| self.convert_error(dir, &error))?;
        let this = self.clone();
        let dir = dir.to_owned();
        let here = remote_path.trim_start_matches('/').to_owned();
        let entries = lister.try_filter(move |entry| {
            let path = entry.path().trim_start_matches('/');
            std::future::ready(!path.is_empty() && path != here)
        });
        let nodes = entries.map(move |entry| {
            let this = this.clone();
            let dir = dir.clone();
            async move {
                let entry = entry.map_err(|error| this.convert_error(&dir, &error))?;
                let name = entry.name().trim_end_matches('/').to_owned();
                let metadata = entry.metadata();
                let node = match (metadata.mode(), this.listing) {
                    (EntryMode::FILE, _) if ends_in_white_space(&name) => white_space_node(),
                    (EntryMode::FILE, ListingContent::Names) => {
                        let path = if dir.is_empty() { name.clone() } else { format!("{dir}/{name}") };
                        match this.get_node(&path).await {
                            // It was deleted since the listing.
                            Err(Error::NotFound { .. }) => return Ok(None),
                            other => other?,
                        }
                    }
                    _ => to_node(metadata),
                };
                Ok(Some((Ok(name), node)))
            }
        });
        Ok(nodes.buffered(STATS_IN_FLIGHT_MAX).try_filter_map(|found| std::future::ready(Ok(found))).boxed())
    }

    /// Converts an error of OpenDAL.
    fn convert_error(&self, path: &str, error: &opendal::Error) -> Error {
        let shown = path.to_owned();
        let reason = self.error_message(error);
        match error.kind() {
            ErrorKind::NotFound => Error::NotFound { path: shown },
            _ if is_below_a_file(error) => Error::NotFound { path: shown },
            ErrorKind::PermissionDenied => Error::PermissionDenied { path: shown, reason },
            ErrorKind::NotADirectory => Error::NotADirectory { path: shown },
            ErrorKind::IsADirectory => Error::IsADirectory { path: shown },
            ErrorKind::ConditionNotMatch => Error::VersionChanged { path: shown },
            ErrorKind::ConfigInvalid => {
                Error::WrongKeys { endpoint: self.endpoint.clone(), reason, advice: ADVICE_WRONG_CREDENTIALS }
            }
            _ if is_unreachable(error) => {
                let endpoint = self.endpoint.clone();
                match tls_advice(&reason) {
                    Some(advice) => Error::Untrusted { endpoint, reason, advice },
                    None => Error::Unreachable { endpoint, reason, advice: ADVICE_UNREACHABLE },
                }
            }
            _ => Error::Store { path: shown, source: reason.into() },
        }
    }

    /// The message of an error with its causes, and without secrets. The context of the error is omitted, because it
    /// contains URLs.
    fn error_message(&self, error: &opendal::Error) -> String {
        let mut message = error.message().to_owned();
        for cause in causes(error) {
            // The message of a `reqwest` error contains the URL; the next cause has the reason.
            if cause.downcast_ref::<reqwest::Error>().is_none() {
                let text = cause.to_string();
                if !message.contains(&text) {
                    message = format!("{message}: {text}");
                }
            }
        }
        self.secrets.iter().fold(message, |message, secret| message.replace(secret.expose(), "***"))
    }
}

/// Whether OpenDAL would trim the path, and request another file.
fn ends_in_white_space(path: &str) -> bool {
    path.ends_with(char::is_whitespace)
}

fn white_space_node() -> Node {
    let kind = NodeKind::Other("a file whose name ends in white space, which OpenDAL cannot access");
    Node { kind, ..Node::dir(0) }
}

fn causes(error: &opendal::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

/// Whether the requested path is below a file.
fn is_below_a_file(error: &opendal::Error) -> bool {
    let mut kinds = causes(error).filter_map(|cause| Some(cause.downcast_ref::<std::io::Error>()?.kind()));
    kinds.any(|kind| kind == std::io::ErrorKind::NotADirectory)
}

/// Whether the causes of an error show that the server was not reached.
fn is_unreachable(error: &opendal::Error) -> bool {
    let mut next = error.source();
    while let Some(cause) = next {
        if cause.downcast_ref::<std::io::Error>().is_some()
            || cause.downcast_ref::<reqwest::Error>().is_some_and(|error| error.is_connect() || error.is_timeout())
        {
            return true;
        }
        next = cause.source();
    }
    error.is_temporary()
}

fn to_node(metadata: &Metadata) -> Node {
    let mtime_ns = metadata.last_modified().map_or(0, |time| time.into_inner().as_nanosecond());
    let mtime_ns = i64::try_from(mtime_ns).unwrap_or(0);
    let tag = metadata.etag().map(tag_text).or(metadata.version()).or(metadata.content_md5()).unwrap_or_default();
    let kind = match metadata.mode() {
        EntryMode::DIR => return Node::dir(mtime_ns),
        EntryMode::FILE if mtime_ns == 0 && tag.is_empty() => {
            NodeKind::Other("a file without modification time and version")
        }
        EntryMode::FILE => NodeKind::File,
        EntryMode::Unknown => NodeKind::Other("neither a file nor a directory"),
    };
    let len = if kind == NodeKind::File { metadata.content_length() } else { 0 };
    Node { kind, len, mtime_ns, tag: tag.to_owned(), mode: None }
}

#[async_trait]
impl Protocol for OpenDal {
    fn endpoint(&self) -> &str {
        &self.endpoint
    }

    fn rules(&self) -> Rules {
        Rules {
            writes: false,
            lists: true,
            create_only: ConditionalWrite::Racy,
            replaces: true,
            mtime_step_ns: None,
            keeps_tags: false,
            copies: false,
            delete_dir_checks_empty: false,
            refused_characters: "",
        }
    }

    async fn stat(&self, path: &str) -> Result<Node> {
        self.get_node(path).await
    }

    fn list(&self, dir: &str) -> Listing {
        let this = self.clone();
        let dir = dir.to_owned();
        stream::once(async move { this.list_all(&dir).await }).try_flatten().boxed()
    }

    async fn read(&self, path: &str, range: ReadRange<'_>) -> Result<Chunks> {
        let remote_path = self.remote_path(path);
        if ends_in_white_space(&remote_path) {
            return Err(Error::NotFound { path: path.to_owned() });
        }
        let reader = self.operator.reader(&remote_path).await.map_err(|error| self.convert_error(path, &error))?;
        let chunks = reader.into_stream(range.offset..range.offset + range.len).await;
        let chunks = chunks.map_err(|error| self.convert_error(path, &error))?;
        let this = self.clone();
        let path = path.to_owned();
        let chunks = chunks.map(move |chunk| chunk.map_err(|error| this.convert_error(&path, &error)));
        Ok(chunks.map_ok(|buffer| stream::iter(Iterator::map(buffer, Ok))).try_flatten().boxed())
    }

    async fn create(&self, _path: &str, _shown: &str) -> Result<Box<dyn Sink>> {
        Err(self.read_only_error())
    }

    async fn mkdir(&self, _path: &str, _is_private: bool) -> Result<()> {
        Err(self.read_only_error())
    }

    async fn rename(&self, _from: &str, _to: &str, _replace: bool) -> Result<()> {
        Err(self.read_only_error())
    }

    async fn delete_file(&self, _path: &str) -> Result<()> {
        Err(self.read_only_error())
    }

    async fn delete_dir(&self, _path: &str) -> Result<()> {
        Err(self.read_only_error())
    }
}

impl OpenDal {
    fn read_only_error(&self) -> Error {
        Error::NotSupported { store: self.endpoint.clone(), operation: READ_ONLY }
    }
}
