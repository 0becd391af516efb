//! Reads and writes the content of files with many concurrent requests.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Buf, Bytes, BytesMut};
use futures::{Stream, StreamExt, stream};
use russh_sftp::protocol::SftpHandle;
use russh_sftp::{
    client::error::Error as SftpError,
    protocol::{OpenFlags, StatusCode},
};
use tokio::task::JoinSet;

use super::{
    Sftp, no_attributes,
    session::{COPY_DATA, Session},
};
use crate::tree::Sink;
use citius_understore::{Error, Result};

/// The maximum number of concurrent requests for one file. At 255 KiB per request, about 4 MiB are in flight.
const IN_FLIGHT_MAX: usize = 16;
/// The maximum number of bytes that one request copies. The server answers nothing else on this connection during a
/// copy.
const COPY_BYTES_MAX: u64 = 8 << 20;

/// An open file or directory on the server. Dropping it closes it.
pub(super) struct OpenHandle {
    session: Arc<Session>,
    name: SftpHandle,
    is_closed: bool,
}

impl OpenHandle {
    pub(super) fn new(session: Arc<Session>, name: SftpHandle) -> Self {
        Self { session, name, is_closed: false }
    }

    pub(super) fn session(&self) -> &Arc<Session> {
        &self.session
    }

    pub(super) fn name(&self) -> SftpHandle {
        self.name.clone()
    }

    /// Closes the file and waits for the answer.
    async fn close(&mut self) -> Result<(), SftpError> {
        self.is_closed = true;
        self.session.sftp.close(self.name.clone()).await.map(drop)
    }
}

impl Drop for OpenHandle {
    fn drop(&mut self) {
        if self.is_closed {
            return;
        }
        // If the runtime has ended, the connection is closed too, and the server closes its handles.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let session = Arc::clone(&self.session);
        let name = std::mem::take(&mut self.name);
        runtime.spawn(async move { session.sftp.close(name).await });
    }
}

/// Reads a byte range in order. The result is shorter if the file ends within the range.
pub(super) fn read(handle: OpenHandle, offset: u64, len: u64) -> impl Stream<Item = Result<Bytes, SftpError>> {
    let handle = Arc::new(handle);
    let part_bytes = u64::from(handle.session.read_bytes);
    let starts = (0..len.div_ceil(part_bytes)).map(move |part| part * part_bytes);
    let parts = starts.map(move |start| {
        let handle = Arc::clone(&handle);
        let wanted = part_bytes.min(len - start);
        async move { read_part(&handle, offset + start, wanted as u32).await }
    });
    stream::iter(parts).buffered(IN_FLIGHT_MAX)
}

/// Reads one part, repeating the request if the server returns less. The result is shorter only at the end of the file.
async fn read_part(handle: &OpenHandle, offset: u64, len: u32) -> Result<Bytes, SftpError> {
    let mut part = BytesMut::new();
    while part.len() < len as usize {
        let position = offset + part.len() as u64;
        let left = len - part.len() as u32;
        match handle.session.sftp.read(handle.name(), position, left).await {
            Ok(data) if data.data.len() > left as usize => return Err(SftpError::UnexpectedPacket),
            Ok(data) if part.is_empty() && data.data.len() == len as usize => return Ok(data.data.into()),
            Ok(data) if !data.data.is_empty() => part.extend_from_slice(&data.data),
            Ok(_) => break,
            Err(SftpError::Status(status)) if status.status_code == StatusCode::Eof => break,
            Err(other) => return Err(other),
        }
    }
    Ok(part.freeze())
}

/// Writes a file.
pub(super) struct Writer {
    handle: OpenHandle,
    sftp: Sftp,
    /// The path in errors.
    shown: String,
    offset: u64,
    /// Bytes that do not fill a request yet.
    partial: BytesMut,
    in_flight: JoinSet<Result<(), SftpError>>,
}

impl Writer {
    pub(super) fn new(handle: OpenHandle, sftp: Sftp, shown: String) -> Self {
        Self { handle, sftp, shown, offset: 0, partial: BytesMut::new(), in_flight: JoinSet::new() }
    }

    /// Sends a write request. Waits while [`IN_FLIGHT_MAX`] are in flight.
    async fn send(&mut self, part: Vec<u8>) -> Result<()> {
        while self.in_flight.len() >= IN_FLIGHT_MAX {
            self.join_one().await?;
        }
        let session = Arc::clone(self.handle.session());
        let handle = self.handle.name();
        let offset = self.offset;
        self.offset += part.len() as u64;
        self.in_flight.spawn(async move { session.sftp.write(handle, offset, part).await.map(drop) });
        Ok(())
    }

    async fn join_one(&mut self) -> Result<()> {
        match self.in_flight.join_next().await {
            None | Some(Ok(Ok(()))) => Ok(()),
            Some(Ok(Err(error))) => Err(self.convert_error(error)),
            Some(Err(_)) => Err(Error::Cancelled { path: self.shown.clone() }),
        }
    }

    fn convert_error(&self, error: SftpError) -> Error {
        self.sftp.convert_error(&self.shown, error)
    }
}

#[async_trait]
impl Sink for Writer {
    async fn write(&mut self, mut bytes: Bytes) -> Result<()> {
        let part_bytes = self.handle.session().write_bytes as usize;
        while !bytes.is_empty() {
            if self.partial.is_empty() && bytes.len() >= part_bytes {
                let part = bytes.split_to(part_bytes);
                self.send(part.into()).await?;
                continue;
            }
            let taken = bytes.len().min(part_bytes - self.partial.len());
            self.partial.extend_from_slice(&bytes[..taken]);
            bytes.advance(taken);
            if self.partial.len() == part_bytes {
                let part = self.partial.split();
                self.send(part.into()).await?;
            }
        }
        Ok(())
    }

    async fn copy(&mut self, from: &str, len: u64) -> Result<()> {
        let session = self.handle.session();
        let opened = session.sftp.open(self.sftp.remote_path(from), OpenFlags::READ, no_attributes()).await;
        let source =
            OpenHandle::new(Arc::clone(session), opened.map_err(|error| self.sftp.convert_error(from, error))?.handle);
        while self.offset < len {
            let bytes = COPY_BYTES_MAX.min(len - self.offset);
            let copied =
                self.handle.session().extended(COPY_DATA, copy_data(&source, &self.handle, self.offset, bytes));
            copied.await.map_err(|error| self.convert_error(error))?;
            self.offset += bytes;
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<()> {
        if !self.partial.is_empty() {
            let part = self.partial.split();
            self.send(part.into()).await?;
        }
        while !self.in_flight.is_empty() {
            self.join_one().await?;
        }
        if self.handle.session().extensions.has_fsync {
            let synced = self.handle.session().sftp.fsync(self.handle.name()).await;
            synced.map_err(|error| self.convert_error(error))?;
        }
        // Some servers report a full disk only here.
        let closed = self.handle.close().await;
        closed.map_err(|error| self.convert_error(error))
    }
}

/// The body of a `copy-data` request: copies bytes between two open files, at the same offset.
fn copy_data(from: &OpenHandle, to: &OpenHandle, offset: u64, bytes: u64) -> Vec<u8> {
    let text =
        |handle: &OpenHandle| [&(handle.name.as_bytes().len() as u32).to_be_bytes(), handle.name.as_bytes()].concat();
    [text(from), offset.to_be_bytes().into(), bytes.to_be_bytes().into(), text(to), offset.to_be_bytes().into()]
        .concat()
}
