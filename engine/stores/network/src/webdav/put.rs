//! Writes a file with one PUT.
//!
//! A file of up to [`BUFFERED_BYTES_MAX`] is buffered until it is finished, and sent with its length: not every server
//! accepts a body of unknown length, some lock a file during its PUT, and a buffered file can be sent again. A longer
//! file is sent while it is written.

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream;
use http::{Method, StatusCode};
use reqwest::Body;
use tokio::{sync::mpsc, task::JoinHandle};

use super::{Webdav, is_done};
use crate::tree::Sink;
use citius_understore::{COPY, Error, Result};

/// The longest file that is buffered.
const BUFFERED_BYTES_MAX: usize = 16 << 20;
/// Chunks of a longer file in the queue to the connection.
const QUEUED_CHUNKS_MAX: usize = 4;

/// Writes a file. If it is dropped, the request is aborted, so that the server does not accept an incomplete file.
pub(super) struct PutWriter {
    webdav: Webdav,
    path: String,
    /// The path in errors.
    shown: String,
    state: State,
}

enum State {
    Buffered {
        chunks: Vec<Bytes>,
        bytes: usize,
    },
    Streaming {
        sender: mpsc::Sender<Option<Bytes>>,
        answer: JoinHandle<Result<()>>,
    },
    /// The server copied the content from another file.
    Copied,
    Closed,
}

impl PutWriter {
    /// Starts to write the file at `path`. Nothing is sent yet.
    pub(super) fn new(webdav: Webdav, path: String, shown: String) -> Self {
        Self { webdav, path, shown, state: State::Buffered { chunks: Vec::new(), bytes: 0 } }
    }

    /// Starts a PUT that sends the buffered chunks, followed by those from the returned channel.
    fn start_streaming(&mut self, buffered: Vec<Bytes>) -> (mpsc::Sender<Option<Bytes>>, JoinHandle<Result<()>>) {
        let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
        // `None` marks the end of the file. If the channel closes without it, the writer was dropped, and the request
        // must fail.
        let receiver = stream::unfold(Some(receiver), |receiver| async move {
            let mut receiver: mpsc::Receiver<Option<Bytes>> = receiver?;
            match receiver.recv().await {
                Some(Some(bytes)) => Some((Ok(bytes), Some(receiver))),
                Some(None) => None,
                None => Some((Err(std::io::Error::other("the write was aborted")), None)),
            }
        });
        let body = Body::wrap_stream(futures::StreamExt::chain(stream::iter(buffered.into_iter().map(Ok)), receiver));
        let webdav = self.webdav.clone();
        let path = self.path.clone();
        let shown = self.shown.clone();
        let answer = tokio::spawn(async move {
            let answer = webdav.dav.send(Method::PUT, &path, &[], body).await?;
            if is_done(answer.status()) { Ok(()) } else { Err(webdav.dav.status_error(&shown, answer).await) }
        });
        (sender, answer)
    }

    /// Sends a buffered file.
    async fn send_buffered(&self, chunks: Vec<Bytes>) -> Result<()> {
        let len: usize = chunks.iter().map(Bytes::len).sum();
        let len = len.to_string();
        let headers = [("content-length", len.as_str())];
        let request = || {
            let body = Body::wrap_stream(stream::iter(chunks.clone().into_iter().map(Ok::<_, std::io::Error>)));
            let body = if chunks.is_empty() { Body::default() } else { body };
            self.webdav.dav.send(Method::PUT, &self.path, &headers, body)
        };
        let answer = self.webdav.retry_while_locked(request).await?;
        if is_done(answer.status()) { Ok(()) } else { Err(self.webdav.dav.status_error(&self.shown, answer).await) }
    }

    fn cancelled(&self) -> Error {
        Error::Cancelled { path: self.shown.clone() }
    }
}

#[async_trait]
impl Sink for PutWriter {
    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        match &mut self.state {
            State::Buffered { chunks, bytes: buffered } => {
                *buffered += bytes.len();
                chunks.push(bytes);
                if *buffered > BUFFERED_BYTES_MAX {
                    let chunks = std::mem::take(chunks);
                    let (sender, answer) = self.start_streaming(chunks);
                    self.state = State::Streaming { sender, answer };
                }
                Ok(())
            }
            State::Streaming { sender, .. } => {
                if sender.send(Some(bytes)).await.is_ok() {
                    return Ok(());
                }
                // The server answered before it had received everything, or the connection broke.
                self.finish().await?;
                let source = "the server ended the upload before the file was complete".into();
                Err(Error::Store { path: self.shown.clone(), source })
            }
            State::Copied | State::Closed => Err(self.cancelled()),
        }
    }

    async fn copy(&mut self, from: &str, _len: u64) -> Result<()> {
        let webdav = &self.webdav;
        let origin = webdav.server_origin.get().cloned().unwrap_or_else(|| webdav.dav.origin());
        let to = format!("{origin}{}", webdav.server_path(&self.path).await?);
        let answer = webdav.change("COPY", from, &[("destination", &to), ("overwrite", "T")]).await?;
        match answer.status() {
            status if is_done(status) => self.state = State::Copied,
            StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED => {
                return Err(Error::NotSupported { store: self.webdav.dav.endpoint().to_owned(), operation: COPY });
            }
            _ => return Err(self.webdav.dav.status_error(from, answer).await),
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<()> {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Buffered { chunks, .. } => self.send_buffered(chunks).await,
            State::Streaming { sender, answer } => {
                // If the request has ended already, its answer contains the reason.
                let _ = sender.send(None).await;
                answer.await.map_err(|_| self.cancelled())?
            }
            State::Copied => Ok(()),
            State::Closed => Err(self.cancelled()),
        }
    }
}

impl Drop for PutWriter {
    fn drop(&mut self) {
        if let State::Streaming { answer, .. } = &self.state {
            answer.abort();
        }
    }
}
