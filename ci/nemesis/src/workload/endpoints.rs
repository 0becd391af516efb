//! Scenarios in which three S3 clients share one directory, each through a different worker's S3 endpoint.

use std::io;
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::Result;

use super::content::Size;
use super::scenarios::{Scenario, Sessions, rounds};
use super::session::Session;
use crate::cluster::{Reply, S3Request, WORKERS};
use crate::history::{Condition, Name, Operation, Outcome, Seen};
use crate::interface::Interface::Endpoints;

/// The pause of a client whose get has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// The number of names that the clients compete for.
const KEYS: usize = 2;

pub(super) const CONDITIONAL: Scenario = Scenario { name: "conditional", interface: Endpoints, run: conditional };

/// Each client reads an object, and then usually replaces it with a conditional PUT (compare-and-swap).
fn conditional(mut sessions: Sessions<'_>) {
    let first = sessions[0].random.within(0..WORKERS.len());
    thread::scope(|scope| {
        for (index, mut client) in sessions.into_iter().enumerate() {
            client.host = WORKERS[(first + index) % WORKERS.len()];
            scope.spawn(move || rounds().for_each(|_| round(&mut client)));
        }
    });
}

fn round(client: &mut Session<'_>) {
    let name = client.random.weighted(&[(4, 0), (1, KEYS - 1)]);
    let (condition, header) = match get(client, name) {
        Some((Seen::Absent, _)) => (Condition::Absent, "If-None-Match: *\r\n".to_owned()),
        Some((Seen::File(content), etag)) => (Condition::Is(content), format!("If-Match: {etag}\r\n")),
        _ => return sleep(RETRY_INTERVAL),
    };
    match client.random.within(0..100) {
        0..12 => delete(client, name),
        12..20 => put(client, name, Condition::None, ""),
        _ => put(client, name, condition, &header),
    }
    for name in 0..KEYS {
        head(client, name);
        get(client, name);
    }
}

/// Gets an object, and returns what the client saw, with its ETag.
fn get(client: &Session<'_>, name: Name) -> Option<(Seen, String)> {
    let mut etag = String::new();
    let outcome = client.record(Operation::Get(name), || match send(client, "GET", name, S3Request::default()) {
        Ok(reply) if reply.status == 200 => {
            etag = reply.header("ETag").unwrap_or_default().to_owned();
            Outcome::Saw(client.directory.contents.lock().by_bytes(&reply.body))
        }
        reply => failed_lookup(&reply),
    });
    if let Outcome::Saw(seen) = outcome { Some((seen, etag)) } else { None }
}

fn head(client: &Session<'_>, name: Name) {
    client.record(Operation::Head(name), || match send(client, "HEAD", name, S3Request::default()) {
        Ok(reply) if reply.status == 200 => {
            Outcome::Saw(client.directory.contents.lock().by_length(reply.content_length().unwrap_or(0)))
        }
        reply => failed_lookup(&reply),
    });
}

fn delete(client: &Session<'_>, name: Name) {
    client.record(Operation::DeleteObject(name), || outcome_of(&send(client, "DELETE", name, S3Request::default())));
}

/// Writes new content to an object, sometimes as a multipart upload. `headers` is the HTTP form of `condition`.
fn put(client: &mut Session<'_>, name: Name, condition: Condition, headers: &str) {
    let size = client.random.weighted(&[(15, Size::Small), (1, Size::Medium)]);
    let (content, body) = client.directory.contents.lock().add(size, &mut client.random);
    let is_multipart = client.random.percent(15);
    let client = &*client;
    let publish = |method, request| {
        client.record(Operation::Put { name, content, condition, is_multipart }, || {
            let reply = send(client, method, name, S3Request { headers, ..request });
            match (reply.as_ref().ok().and_then(|reply| reply.element("Code")), condition) {
                (Some("PreconditionFailed"), Condition::Absent | Condition::Is(_)) => Outcome::Exists,
                (Some("NoSuchKey"), Condition::Is(_)) => Outcome::Missing,
                // A slow CompleteMultipartUpload sends its HTTP status before it has finished, so only an ETag in the
                // body proves success.
                (None, _) if is_multipart && reply.as_ref().is_ok_and(|reply| reply.element("ETag").is_none()) => {
                    Outcome::Unknown(describe(&reply))
                }
                _ => outcome_of(&reply),
            }
        })
    };
    if !is_multipart {
        publish("PUT", S3Request { body, ..S3Request::default() });
        return;
    }
    let begun = prepare(client, "POST", name, S3Request { query: "uploads=", ..S3Request::default() });
    let Some(id) = begun.as_ref().and_then(|reply| reply.element("UploadId")) else { return };
    let query = &format!("uploadId={id}");
    let document = upload_parts(client, name, query, body);
    let complete = document.as_ref().map(|text| S3Request { query, body: text.as_bytes(), ..S3Request::default() });
    if complete.map(|request| publish("POST", request)) != Some(Outcome::Done) {
        prepare(client, "DELETE", name, S3Request { query, ..S3Request::default() });
    }
}

/// Uploads the bytes in two parts, and returns the document that completes the upload.
fn upload_parts(client: &Session<'_>, name: Name, upload: &str, bytes: &[u8]) -> Option<String> {
    let mut parts = String::new();
    for (number, body) in (1..).zip(bytes.chunks(bytes.len().div_ceil(2))) {
        let query = &format!("partNumber={number}&{upload}");
        let reply = prepare(client, "PUT", name, S3Request { query, body, ..S3Request::default() })?;
        parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", reply.header("ETag")?);
    }
    Some(format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"))
}

/// Sends a step of a multipart upload that does not change the object yet.
fn prepare(client: &Session<'_>, method: &str, name: Name, request: S3Request<'_>) -> Option<Reply> {
    let began = client.cluster.now();
    let reply = send(client, method, name, request);
    let outcome = outcome_of(&reply);
    let is_done = outcome == Outcome::Done;
    client.record_since(began, Operation::UploadStep, outcome);
    reply.ok().filter(|_| is_done)
}

fn send(client: &Session<'_>, method: &str, name: Name, request: S3Request<'_>) -> Result<Reply> {
    S3Request { method, path: &client.directory.path_of(name), ..request }.send(client.host)
}

/// Classifies a modifying request as done, refused or unknown. Only two failures prove that it had no effect: a refused
/// connection, and a 403, which an endpoint with a wrong clock returns when it rejects the signature.
fn outcome_of(reply: &Result<Reply>) -> Outcome {
    let is_unheard = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    match reply {
        Ok(answer) if matches!(answer.status, 200 | 204) && answer.element("Code").is_none() => Outcome::Done,
        Ok(answer) if answer.status == 403 => Outcome::Refused(describe(reply)),
        Err(error) if error.downcast_ref().is_some_and(is_unheard) => Outcome::Refused(describe(reply)),
        _ => Outcome::Unknown(describe(reply)),
    }
}

fn failed_lookup(reply: &Result<Reply>) -> Outcome {
    match reply {
        Ok(reply) if reply.status == 404 => Outcome::Saw(Seen::Absent),
        _ => Outcome::Refused(describe(reply)),
    }
}

fn describe(reply: &Result<Reply>) -> String {
    match reply {
        Ok(reply) => {
            let [code, message] = ["Code", "Message"].map(|name| reply.element(name).unwrap_or_default());
            format!("{} {code}: {message}", reply.status)
        }
        Err(error) => error.to_string(),
    }
}
