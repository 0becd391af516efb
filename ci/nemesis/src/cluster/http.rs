//! Sends one HTTP request on a new connection. It uses HTTP/1.0, so that replies are never chunked.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
    head: String,
}

impl Reply {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(':'));
        headers.find(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    pub(crate) fn content_length(&self) -> Option<u64> {
        self.header("Content-Length")?.parse().ok()
    }

    /// The text of the first XML element of this name in the body.
    pub(crate) fn element(&self, name: &str) -> Option<&str> {
        let (_, rest) = str::from_utf8(&self.body).ok()?.split_once(&format!("<{name}>"))?;
        Some(rest.split_once(&format!("</{name}>"))?.0)
    }
}

pub(super) struct Request<'a> {
    pub(super) method: &'a str,
    pub(super) target: &'a str,
    /// Extra header lines, each ending in CRLF.
    pub(super) headers: &'a str,
    pub(super) body: &'a [u8],
}

impl Request<'_> {
    /// Sends the request. Fails if the server is silent for `timeout`, or cuts its reply short.
    pub(super) fn send(&self, server: SocketAddr, timeout: Duration) -> Result<Reply> {
        let Self { method, target, headers, body } = *self;
        let mut stream = TcpStream::connect_timeout(&server, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        let head =
            format!("{method} {target} HTTP/1.0\r\nHost: {server}\r\nContent-Length: {}\r\n{headers}\r\n", body.len());
        stream.write_all(&[head.as_bytes(), body].concat())?;
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes)?;
        let head_bytes = bytes.windows(4).position(|four| four == b"\r\n\r\n").context("the reply has no head")? + 4;
        let body = bytes.split_off(head_bytes);
        let head = String::from_utf8_lossy(&bytes).into_owned();
        let status = head.split(' ').nth(1).context("the reply has no status")?.parse()?;
        let reply = Reply { status, body, head };
        let is_complete = reply.content_length().is_none_or(|length| length == reply.body.len() as u64);
        ensure!(is_complete || method == "HEAD", "the reply is cut short");
        Ok(reply)
    }
}
