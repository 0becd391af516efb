//! `sftp://` under-stores: folders of machines that are reached by SSH.
//!
//! The code that all network file systems share is in `tree/`; this module makes the requests of SFTP: version 3 of the
//! protocol, which all servers support, and OpenSSH's extensions if the server has them. Uses the crates `russh` and
//! `russh-sftp`; no `ssh` program is needed.
//!
//! - A version is length and modification time in seconds, because the protocol has nothing else. So if a file replaces
//!   one of the same length, it gets a modification time at least one second later. A change in place by another
//!   program is not detected if it happens within one second and keeps the length.
//! - A plain rename fails if the target exists; OpenSSH guarantees that with a hard link. Only
//!   `posix-rename@openssh.com` replaces a file atomically. On a server without it, files can be created but not
//!   replaced, and a write that would replace one fails before any content is sent.
//! - A file is finished with `fsync@openssh.com`, and copied with `copy-data`, if the server has these extensions.
//! - Symbolic links are refused in listings, and not followed as the last component of a path, because the server would
//!   follow them out of the mounted folder.
//! - The status "failure" has many causes; a second request finds out which one it is.
//! - RSA keys are not supported, because the pure Rust implementation has a known leak.
//!
//! `connect.rs` reads the URI and the options, `keys.rs` reads key files, `session.rs` connects, `transfer.rs` reads
//! and writes files.

mod connect;
mod keys;
mod known_hosts;
mod session;
mod transfer;

use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use russh_sftp::{
    client::error::Error as SftpError,
    extensions::HardlinkExtension,
    protocol::{FileAttributes, OpenFlags, StatusCode},
};
use tokio::sync::{Mutex, OnceCell};

pub(crate) use self::connect::open;
use self::{
    session::{Extensions, POSIX_RENAME, Session, Target},
    transfer::{OpenHandle, Writer},
};
use crate::tree::{Chunks, Listing, Node, NodeKind, Protocol, ReadRange, Rules, Sink};
use citius_understore::{ConditionalWrite, Error, Result};

const SECOND_NS: i64 = 1_000_000_000;
const PRIVATE_MODE: u32 = 0o700;
/// The mode bits that are kept. Setuid and setgid are left out, because a replaced file must not pass them on to the
/// new content.
const MODE_BITS: u32 = 0o1777;

/// A shared connection, if there is one.
type SharedSession = Arc<Mutex<Option<Arc<Session>>>>;

/// A folder of an SFTP server. Clones share its connections.
#[derive(Clone)]
struct Sftp {
    target: Arc<Target>,
    /// The mounted folder, without a trailing slash: absolute, or relative to the home of the user.
    root: Arc<str>,
    session: SharedSession,
    /// A separate connection for file content. On a slow line, content would otherwise delay all other requests.
    data_session: SharedSession,
    /// The extensions of the server, known after the first connection.
    extensions: Arc<OnceCell<Extensions>>,
}

impl Sftp {
    fn new(target: Target, root: String) -> Self {
        let target = Arc::new(target);
        let root = root.into();
        Self {
            target,
            root,
            session: SharedSession::default(),
            data_session: SharedSession::default(),
            extensions: Arc::default(),
        }
    }

    /// Returns a clone that sends its requests through the connection for file content.
    fn with_data_session(&self) -> Self {
        Self { session: Arc::clone(&self.data_session), ..self.clone() }
    }

    fn remote_path(&self, path: &str) -> String {
        match (&*self.root, path) {
            ("", "") => ".".to_owned(),
            ("/", path) => format!("/{path}"),
            ("", path) => path.to_owned(),
            (root, "") => root.to_owned(),
            (root, path) => format!("{root}/{path}"),
        }
    }

    /// The connection. Opens a new one if there is none, or if it is closed.
    async fn session(&self) -> Result<Arc<Session>> {
        let mut held = self.session.lock().await;
        if let Some(session) = held.as_ref().filter(|session| !session.is_closed()) {
            return Ok(Arc::clone(session));
        }
        let session = Arc::new(Session::open(&self.target).await?);
        let _ = self.extensions.set(session.extensions);
        *held = Some(Arc::clone(&session));
        Ok(session)
    }

    /// Sends a request that changes nothing, and repeats it on a new connection if the old one is broken.
    async fn query<T, F>(&self, path: &str, ask: impl Fn(Arc<Session>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, SftpError>>,
    {
        for is_last in [false, true] {
            let session = self.session().await?;
            match ask(Arc::clone(&session)).await {
                Err(error) if is_connection_lost(&error) => {
                    self.discard_session(&session).await;
                    if is_last {
                        return Err(self.convert_error(path, error));
                    }
                }
                other => return other.map_err(|error| self.convert_error(path, error)),
            }
        }
        unreachable!("the last attempt returns")
    }

    /// Sends a request that changes something, once.
    async fn change<T, F>(&self, path: &str, ask: impl FnOnce(Arc<Session>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, SftpError>>,
    {
        let session = self.session().await?;
        let answer = ask(Arc::clone(&session)).await;
        if answer.as_ref().is_err_and(is_connection_lost) {
            self.discard_session(&session).await;
        }
        answer.map_err(|error| self.convert_error(path, error))
    }

    /// Drops a broken connection, so that the next call opens another.
    async fn discard_session(&self, session: &Arc<Session>) {
        let mut held = self.session.lock().await;
        if held.as_ref().is_some_and(|now| Arc::ptr_eq(now, session)) {
            *held = None;
        }
    }

    async fn attributes(&self, path: &str) -> Result<FileAttributes> {
        let remote_path = self.remote_path(path);
        let ask = |session: Arc<Session>| {
            let remote_path = remote_path.clone();
            async move { session.sftp.lstat(remote_path).await.map(|answer| answer.attrs) }
        };
        self.query(path, ask).await
    }

    /// Refines the error of a failed change: returns `AlreadyExists` if the server gave no reason and the path exists.
    async fn or_already_exists(&self, path: &str, error: Error) -> Error {
        match (&error, self.attributes(path).await) {
            (Error::Store { .. }, Ok(_)) => Error::AlreadyExists { path: path.to_owned() },
            _ => error,
        }
    }

    async fn list_all(&self, dir: &str) -> Result<Listing> {
        let remote_path = self.remote_path(dir);
        let opened = self
            .query(dir, |session| {
                let remote_path = remote_path.clone();
                async move {
                    let handle = session.sftp.opendir(remote_path).await?.handle;
                    Ok(OpenHandle::new(session, handle))
                }
            })
            .await;
        let handle = match opened {
            // The server gives the same errors if the path is a file, so look at its attributes to find the cause.
            Err(error @ (Error::NotFound { .. } | Error::Store { .. })) => {
                return match self.attributes(dir).await {
                    Ok(attributes) if !attributes.is_dir() => Err(Error::NotADirectory { path: dir.to_owned() }),
                    Ok(_) => Err(error),
                    Err(other) => Err(other),
                };
            }
            other => other?,
        };
        let this = self.clone();
        let dir = dir.to_owned();
        let batches = stream::try_unfold((this, dir, handle), |(this, dir, handle)| async move {
            match handle.session().sftp.readdir(handle.name()).await {
                Ok(batch) => Ok(Some((batch.files, (this, dir, handle)))),
                Err(SftpError::Status(status)) if status.status_code == StatusCode::Eof => Ok(None),
                Err(error) => Err(this.convert_error(&dir, error)),
            }
        });
        let names = batches.map_ok(|files| stream::iter(files.into_iter().map(Ok))).try_flatten();
        let names = names.try_filter_map(|file| {
            let name = match file.filename {
                name if matches!(name.as_str(), "." | "..") => return std::future::ready(Ok(None)),
                // The client replaces bytes that are not UTF-8 with this character.
                name if name.contains(char::REPLACEMENT_CHARACTER) => Err(name),
                name => Ok(name),
            };
            std::future::ready(Ok(Some((name, to_node(&file.attrs)))))
        });
        Ok(names.boxed())
    }

    /// Converts an error of the client.
    fn convert_error(&self, path: &str, error: SftpError) -> Error {
        convert_error(&self.target, path, error)
    }
}

/// Whether the connection is unusable after this error.
fn is_connection_lost(error: &SftpError) -> bool {
    !matches!(error, SftpError::Status(_) | SftpError::Limited(_))
}

fn convert_error(target: &Target, path: &str, error: SftpError) -> Error {
    let shown = path.to_owned();
    match error {
        SftpError::Status(status) => match status.status_code {
            StatusCode::NoSuchFile => Error::NotFound { path: shown },
            StatusCode::PermissionDenied => Error::PermissionDenied { path: shown, reason: status.error_message },
            StatusCode::NoConnection | StatusCode::ConnectionLost => target.unreachable(status.error_message),
            code => Error::Store { path: shown, source: format!("{code}: {}", status.error_message).into() },
        },
        SftpError::Limited(reason) => Error::Store { path: shown, source: reason.into() },
        SftpError::Timeout => target.unreachable("a request was not answered in time".to_owned()),
        other => target.unreachable(other.to_string()),
    }
}

fn to_node(attributes: &FileAttributes) -> Node {
    let mtime_ns = i64::from(attributes.mtime.unwrap_or(0)) * SECOND_NS;
    let mode = attributes.permissions.map(|mode| mode & MODE_BITS);
    let kind = match attributes.permissions {
        _ if attributes.is_dir() => return Node { mode, ..Node::dir(mtime_ns) },
        _ if attributes.is_symlink() => NodeKind::Other("a symbolic link, which is not followed"),
        // Some servers do not report the type; then the path counts as a file.
        None => NodeKind::File,
        Some(_) if attributes.is_regular() => NodeKind::File,
        Some(_) => NodeKind::Other("neither a file nor a directory"),
    };
    let len = if kind == NodeKind::File { attributes.size.unwrap_or(0) } else { 0 };
    Node { kind, len, mtime_ns, tag: String::new(), mode }
}

/// An empty set of attributes: a request changes only those that are `Some`.
fn no_attributes() -> FileAttributes {
    FileAttributes {
        size: None,
        uid: None,
        user: None,
        gid: None,
        group: None,
        permissions: None,
        atime: None,
        mtime: None,
    }
}

#[async_trait]
impl Protocol for Sftp {
    fn endpoint(&self) -> &str {
        &self.target.endpoint
    }

    fn rules(&self) -> Rules {
        let server = self.extensions.get().copied().unwrap_or_default();
        Rules {
            writes: true,
            lists: true,
            create_only: if server.has_posix_rename { ConditionalWrite::Atomic } else { ConditionalWrite::Racy },
            replaces: server.has_posix_rename,
            mtime_step_ns: Some(SECOND_NS),
            keeps_tags: true,
            copies: server.has_copy_data,
            delete_dir_checks_empty: true,
            refused_characters: "",
        }
    }

    async fn stat(&self, path: &str) -> Result<Node> {
        self.attributes(path).await.map(|attributes| to_node(&attributes))
    }

    fn list(&self, dir: &str) -> Listing {
        let this = self.clone();
        let dir = dir.to_owned();
        stream::once(async move { this.list_all(&dir).await }).try_flatten().boxed()
    }

    async fn read(&self, path: &str, range: ReadRange<'_>) -> Result<Chunks> {
        let remote_path = self.remote_path(path);
        let ask = |session: Arc<Session>| {
            let remote_path = remote_path.clone();
            async move {
                let handle = session.sftp.open(remote_path, OpenFlags::READ, no_attributes()).await?.handle;
                let handle = OpenHandle::new(session, handle);
                let attributes = handle.session().sftp.fstat(handle.name()).await?.attrs;
                Ok((handle, attributes))
            }
        };
        let (handle, attributes) = self.with_data_session().query(path, ask).await?;
        let node = to_node(&attributes);
        if node.len != range.version.len || node.mtime_ns != range.version.mtime_ns {
            return Err(Error::VersionChanged { path: path.to_owned() });
        }
        let target = Arc::clone(&self.target);
        let path = path.to_owned();
        let chunks = transfer::read(handle, range.offset, range.len);
        Ok(chunks.map_err(move |error| convert_error(&target, &path, error)).boxed())
    }

    async fn create(&self, path: &str, shown: &str) -> Result<Box<dyn Sink>> {
        let remote_path = self.remote_path(path);
        let flags = OpenFlags::WRITE | OpenFlags::CREATE | OpenFlags::EXCLUDE;
        let ask = |session: Arc<Session>| async move {
            let handle = session.sftp.open(remote_path, flags, no_attributes()).await?.handle;
            Ok(OpenHandle::new(session, handle))
        };
        match self.with_data_session().change(path, ask).await {
            Ok(handle) => Ok(Box::new(Writer::new(handle, self.clone(), shown.to_owned()))),
            Err(error) => Err(self.or_already_exists(path, error).await),
        }
    }

    async fn mkdir(&self, path: &str, is_private: bool) -> Result<()> {
        let remote_path = self.remote_path(path);
        let permissions = is_private.then_some(PRIVATE_MODE);
        let attributes = FileAttributes { permissions, ..no_attributes() };
        let made = self.change(path, |session| async move { session.sftp.mkdir(remote_path, attributes).await }).await;
        match made {
            Ok(_) => Ok(()),
            Err(error) => Err(self.or_already_exists(path, error).await),
        }
    }

    async fn rename(&self, from: &str, to: &str, replace: bool) -> Result<()> {
        let session = self.session().await?;
        let old = self.remote_path(from);
        let new = self.remote_path(to);
        if replace && session.extensions.has_posix_rename {
            // The client has no type for this extension. Its request has the same form as the one for hard links: two
            // paths.
            let paths = HardlinkExtension { oldpath: old, newpath: new };
            let ask = |session: Arc<Session>| async move { session.extended(POSIX_RENAME, paths.try_into()?).await };
            return self.change(to, ask).await;
        }
        let renamed = self.change(to, |session| async move { session.sftp.rename(old, new).await }).await;
        match renamed {
            Ok(_) => Ok(()),
            Err(error) => Err(self.or_already_exists(to, error).await),
        }
    }

    async fn delete_file(&self, path: &str) -> Result<()> {
        let remote_path = self.remote_path(path);
        self.change(path, |session| async move { session.sftp.remove(remote_path).await }).await.map(drop)
    }

    async fn delete_dir(&self, path: &str) -> Result<()> {
        let remote_path = self.remote_path(path);
        match self.change(path, |session| async move { session.sftp.rmdir(remote_path).await }).await {
            Ok(_) => Ok(()),
            Err(error @ Error::Store { .. }) => match self.list(path).try_next().await {
                Ok(Some(_)) => Err(Error::NotEmpty { path: path.to_owned() }),
                _ => Err(error),
            },
            Err(error) => Err(error),
        }
    }

    async fn set_mtime(&self, path: &str, mtime_ns: i64) -> Result<()> {
        let remote_path = self.remote_path(path);
        // The protocol can only set both times together.
        let atime = self.attributes(path).await?.atime;
        let mtime = u32::try_from(mtime_ns / SECOND_NS).unwrap_or(u32::MAX);
        let attributes = FileAttributes { atime: atime.or(Some(mtime)), mtime: Some(mtime), ..no_attributes() };
        self.change(path, |session| async move { session.sftp.setstat(remote_path, attributes).await }).await.map(drop)
    }

    fn has_modes(&self) -> bool {
        true
    }

    async fn set_mode(&self, path: &str, mode: u32) -> Result<()> {
        let remote_path = self.remote_path(path);
        let attributes = FileAttributes { permissions: Some(mode), ..no_attributes() };
        self.change(path, |session| async move { session.sftp.setstat(remote_path, attributes).await }).await.map(drop)
    }
}
