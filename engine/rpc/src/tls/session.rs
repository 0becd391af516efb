//! The TLS state of one connection.
//!
//! A connection has no background task that could flush buffered records later. Therefore bytes count as sent only when
//! the socket has taken their records, as on a plain connection. After `WouldBlock`, the caller must offer the same
//! bytes again, or give the connection up.

use citius_wire::{ChannelBinding, Failure, Status};
use core::ops::Range;
use std::io::{self, IoSlice, Read as _, Write};

/// The most bytes that are encrypted and sent with one system call. This is large enough to amortize the call, and
/// small enough to stay in the CPU cache.
const SEND_BYTES_MAX: usize = 256 << 10;
/// The initial and the maximum size of the receive buffer. It starts small, because most connections of a master are
/// idle, and grows whenever a receive fills it.
const RECEIVE_BYTES: Range<usize> = (2 << 10)..(256 << 10);
/// The label for exporting the channel binding, as defined in RFC 9266.
const BINDING_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// Encrypts and decrypts the bytes of a connection. Dropping it sends no TLS close message. So a forked child can drop
/// its copy without ending the parent's session.
#[derive(Debug)]
pub struct TlsSession {
    tls: rustls::Connection,
    /// Encrypted bytes from the socket. Without this buffer, rustls would make one system call for every 4 KiB.
    received: Vec<u8>,
    unread: Range<usize>,
    /// The number of plaintext bytes that are already encrypted, but not yet reported to the caller as sent.
    unreported: usize,
}

impl TlsSession {
    /// Wraps a rustls client or server connection.
    pub fn new(tls: impl Into<rustls::Connection>) -> Box<Self> {
        let mut tls = tls.into();
        tls.set_buffer_limit(Some(SEND_BYTES_MAX));
        Box::new(Self { tls, received: vec![0; RECEIVE_BYTES.start], unread: 0..0, unreported: 0 })
    }

    /// The channel binding: a value that only the two ends of this session know.
    ///
    /// # Errors
    /// If the TLS handshake is not complete.
    pub fn binding(&self) -> io::Result<ChannelBinding> {
        self.tls.export_keying_material([0; 32], BINDING_LABEL, Some(&[])).map(ChannelBinding).map_err(io::Error::other)
    }

    /// The last certificate of the peer's chain, in DER. For a Citius server, this is the cluster's CA certificate.
    pub fn peer_authority(&self) -> Option<&[u8]> {
        self.tls.peer_certificates()?.last().map(|certificate| &**certificate)
    }

    /// Checks that a Citius CA among `authorities`, which are certificates in PEM, has signed the server's certificate.
    pub(crate) fn check_peer(&self, authorities: &[u8]) -> Result<(), Failure> {
        super::verifier::check_chain(self.tls.peer_certificates().unwrap_or_default(), authorities).map_err(|error| {
            let advice = "check the address, and that CITIUS_CA_FILE has the output of `citius tls ca`";
            Failure::new(Status::Unauthenticated, format!("the server is not trusted ({error}): {advice}"))
        })
    }

    /// Decrypts received bytes into `buffer`, which is not empty. Returns 0 if the peer has ended the session, and
    /// `None` if more must be received first.
    ///
    /// # Errors
    /// If the bytes are forged or damaged.
    pub fn decrypt(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let mut count = 0;
        while count < buffer.len() {
            match self.tls.reader().read(&mut buffer[count..]) {
                Ok(0) => break,
                Ok(more) => count += more,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if self.process_received()? => {}
                Err(_) => return Ok((count > 0).then_some(count)),
            }
        }
        Ok(Some(count))
    }

    /// Returns the buffer into which the caller should receive encrypted bytes from the socket. Call this only after
    /// [`TlsSession::decrypt`] has returned `None`.
    pub fn spare(&mut self) -> &mut [u8] {
        assert!(self.unread.is_empty(), "received bytes are decrypted before more are received");
        &mut self.received
    }

    /// Records that `count` bytes were received into [`TlsSession::spare`].
    pub fn filled(&mut self, count: usize) {
        self.unread = 0..count;
        if count == self.received.len() {
            self.received.resize((4 * count).min(RECEIVE_BYTES.end), 0);
        }
    }

    /// Encrypts and sends a prefix of `parts`, and returns the number of bytes sent.
    ///
    /// # Errors
    /// The errors of the socket. After `WouldBlock`, the next call must pass the same data again, because some of it is
    /// already encrypted. That call may pass a shorter prefix of the data, or append more.
    pub fn send(&mut self, parts: &[IoSlice<'_>], socket: &mut dyn Write) -> io::Result<usize> {
        if self.unreported == 0 {
            self.flush(socket)?;
            self.unreported = self.tls.writer().write_vectored(parts)?;
        }
        self.flush(socket)?;
        let offered: usize = parts.iter().map(|part| part.len()).sum();
        let count = self.unreported.min(offered);
        if count == 0 && offered > 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.unreported -= count;
        Ok(count)
    }

    pub(super) fn flush(&mut self, socket: &mut dyn Write) -> io::Result<()> {
        while self.tls.wants_write() {
            if self.tls.write_tls(socket)? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// Passes some of the received bytes to rustls. Returns whether there were any.
    pub(super) fn process_received(&mut self) -> io::Result<bool> {
        if self.unread.is_empty() {
            return Ok(false);
        }
        match self.tls.read_tls(&mut &self.received[self.unread.clone()])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => self.unread.start += count,
        }
        self.tls.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(true)
    }
}
