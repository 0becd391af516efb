//! A scripted server: sends prepared responses and reports the requests that it received.

use std::sync::mpsc::{Receiver, channel};

use citius_testbed::servers;

/// Heads of the received requests, in lower case.
pub(crate) type Requests = Receiver<String>;

/// Starts a server that answers one request per connection, each with the next response.
pub(crate) fn scripted(answers: Vec<Vec<u8>>) -> (String, Requests) {
    let (sender, requests) = channel();
    let count = answers.len();
    let mut answers = answers.into_iter();
    let endpoint = servers::scripted(count, move |head| {
        sender.send(head.to_ascii_lowercase()).unwrap();
        answers.next().unwrap()
    });
    (endpoint.unwrap(), requests)
}

/// The value of a header, in lower case.
pub(crate) fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

/// A response.
pub(crate) fn answer(status: u16, headers: &[(&str, &str)], body: &str) -> Vec<u8> {
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let length = body.len();
    format!("HTTP/1.1 {status} x\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n{body}").into_bytes()
}

/// An error response in the format of S3.
pub(crate) fn refusal(status: u16, code: &str, message: &str) -> Vec<u8> {
    let body =
        format!("<?xml version='1.0' encoding='UTF-8'?><Error><Code>{code}</Code><Message>{message}</Message></Error>");
    answer(status, &[("content-type", "application/xml")], &body)
}

/// The response of a store that checks all conditions, if the request belongs to a probe of copies.
pub(crate) fn answer_probe(head: &str) -> Option<Vec<u8>> {
    const ETAG: &str = "\"probe\"";
    let is_probe = head.lines().next()?.contains("/.citius-probe-");
    let holds = header(head, "if-none-match").is_none() && header(head, "if-match").is_none_or(|etag| etag == ETAG);
    is_probe.then(|| if holds { answer(200, &[("etag", ETAG)], "") } else { refusal(412, "PreconditionFailed", "no") })
}
