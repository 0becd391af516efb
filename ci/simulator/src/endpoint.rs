//! Simulates clients of two S3 endpoints. They call the real request handlers directly, without HTTP.
//!
//! Each PUT, multipart completion, DELETE and GET is checked as one atomic call, so a write's precondition must hold at
//! the instant when its object appears. A native Citius client writes the same object key concurrently.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use citius_client::{CreateOptions, Status, WriteType};
use citius_wire::Interface;
use futures::TryStreamExt;
use futures::future::{join, join_all};
use http::{HeaderMap, HeaderValue, Method, header};
use parking_lot::Mutex;
use s3s::dto::{
    CompleteMultipartUploadInput, CompletedMultipartUpload, CompletedPart, CreateMultipartUploadInput,
    DeleteObjectInput, ETag, GetObjectInput, PutObjectInput, StreamingBlob, UploadPartInput,
};
use s3s::{Body, S3, S3Error, S3ErrorCode, S3Request, S3Result};

use crate::client::{Client, add_call, check_content, next_event};
use crate::cluster::cluster;
use crate::executor::{chance, event, fail, random, random_index, sleep_ms};
use crate::model::{Condition, FileId, LOCK, Name, Operation, Outcome, PATHS, content_of};
use crate::network::Machine;
use crate::scenario::{LONG_TIMEOUT, Size, form};
use crate::{Violation, faults};

pub(crate) const HOSTS: usize = 2;
const PROGRAMS: usize = 3;
const BUCKET: &str = "dir";
/// The object key that all kinds of writes compete for. A second key, [`LOCK`], is written only with `If-None-Match`.
const SHARED: Name = 2;
/// The maximum number of attempts to complete a multipart upload. Each attempt may go to a different endpoint.
const COMPLETIONS_MAX: usize = 3;

/// The S3 endpoint of each host, or `None` while it is down.
static ENDPOINTS: Mutex<[Option<Arc<dyn S3>>; HOSTS]> = Mutex::new([const { None }; HOSTS]);

pub(crate) async fn start(host: usize) {
    let program = citius_client::Config { interface: Interface::S3.name(), ..Default::default() };
    let calls = citius_s3::calls_only(Client::connect_as(program, LONG_TIMEOUT).await.0);
    ENDPOINTS.lock()[host] = Some(calls);
}

pub(crate) fn stop(host: usize) {
    ENDPOINTS.lock()[host] = None;
}

pub(crate) async fn run() {
    let client = form(Size::random()).await;
    for host in 0..HOSTS {
        cluster().start(Machine::Endpoint(host));
    }
    let has_faults = AtomicBool::new(true);
    let programs = (0..PROGRAMS).map(|_| async {
        let mut program = Program { client: &client, last_read: None };
        while has_faults.load(Ordering::Relaxed) {
            program.step().await;
            sleep_ms(0..300).await;
        }
    });
    let faults = async {
        faults::inject().await;
        has_faults.store(false, Ordering::Relaxed);
    };
    join(join_all(programs), Box::pin(faults)).await;
}

struct Program<'a> {
    client: &'a Client,
    /// The version that this program last read of `SHARED`, the object that all writers compete for.
    last_read: Option<(FileId, ETag)>,
}

/// An object to write.
#[derive(Clone)]
struct Target {
    name: Name,
    file: FileId,
    condition: Condition,
    headers: HeaderMap,
}

impl Program<'_> {
    async fn step(&mut self) {
        match random(0..12) {
            0 => self.write_past_the_endpoints().await,
            1 => delete(SHARED).await,
            2 => write(Target::new(SHARED, Condition::Always, None)).await,
            3 => write(Target::new(LOCK, Condition::IfNoneMatch, Some((header::IF_NONE_MATCH, "*".into())))).await,
            4..8 => self.last_read = get(SHARED).await,
            _ => self.replace_last_read().await,
        }
    }

    async fn replace_last_read(&mut self) {
        if chance(60) {
            self.last_read = get(SHARED).await;
        }
        let (condition, header) = match &self.last_read {
            Some((file, etag)) => (Condition::IfMatch(*file), (header::IF_MATCH, format!("\"{}\"", etag.value()))),
            None => (Condition::IfNoneMatch, (header::IF_NONE_MATCH, "*".into())),
        };
        write(Target::new(SHARED, condition, Some(header))).await;
    }

    /// Writes the object `SHARED` with the Rust client, bypassing the S3 endpoints. The file is `async-through`, so its
    /// ETag changes when it is persisted.
    async fn write_past_the_endpoints(&self) {
        let write_type = WriteType::AsyncThrough;
        let file = cluster().history.lock().add_file(write_type, 0);
        let options = CreateOptions { overwrite: true, write_type, ..CreateOptions::default() };
        let began = next_event();
        let result = self.client.0.write_file(PATHS[SHARED], &content_of(file), options).await;
        let outcome = match &result {
            Ok(_) => Outcome::Done,
            Err(error) if error.status() == Status::FileBusy => return,
            Err(_) => Outcome::Unknown,
        };
        add_call(began, Operation::Put { name: SHARED, file, condition: Condition::Always }, outcome, &result);
    }
}

impl Target {
    fn new(name: Name, condition: Condition, header: Option<(header::HeaderName, String)>) -> Target {
        let header = header.map(|(name, value)| (name, HeaderValue::try_from(value).expect("an ETag is text")));
        let file = cluster().history.lock().add_file(WriteType::CacheThrough, 0);
        Target { name, file, condition, headers: HeaderMap::from_iter(header) }
    }

    fn record(&self, began: u64, result: &S3Result<()>) {
        let outcome = match result.as_ref().map_err(S3Error::code) {
            Ok(()) => Outcome::Done,
            Err(S3ErrorCode::PreconditionFailed) => {
                event("condition failed", format_args!("file {}", self.file));
                Outcome::Refused(Status::VersionChanged)
            }
            Err(_) => Outcome::Unknown,
        };
        let Target { name, file, condition, .. } = *self;
        add_call(began, Operation::Put { name, file, condition }, outcome, &result.as_ref().map_err(describe));
    }
}

async fn write(target: Target) {
    if chance(60) {
        put(target).await
    } else if let Err(error) = upload(target).await {
        event("upload given up", format_args!("{}", describe(&error)));
    }
}

async fn put(target: Target) {
    let body = blob(&content_of(target.file));
    let input = PutObjectInput { bucket: BUCKET.into(), key: key_of(target.name), body, ..Default::default() };
    let request = request(input, target.headers.clone());
    let began = next_event();
    let result = call(|endpoint| async move { endpoint.put_object(request).await.map(drop) }).await;
    target.record(began, &result);
}

/// Writes an object as a multipart upload of two parts, the last one first. Each request goes to a random endpoint.
async fn upload(target: Target) -> S3Result<()> {
    let input = CreateMultipartUploadInput { bucket: BUCKET.into(), key: key_of(target.name), ..Default::default() };
    let create = request(input, HeaderMap::new());
    let created = call(|endpoint| async move { endpoint.create_multipart_upload(create).await }).await?;
    let upload_id = created.output.upload_id.expect("an upload has an id");
    let content = content_of(target.file);
    let (first, last) = content.split_at(content.len() / 2);
    let mut parts = Vec::new();
    for (part_number, bytes) in [(2, last), (1, first)] {
        let input = UploadPartInput {
            bucket: BUCKET.into(),
            key: key_of(target.name),
            upload_id: upload_id.clone(),
            part_number,
            body: blob(bytes),
            ..Default::default()
        };
        let part = request(input, HeaderMap::new());
        let e_tag = call(|endpoint| async move { endpoint.upload_part(part).await }).await?.output.e_tag;
        parts.insert(0, CompletedPart { part_number: Some(part_number), e_tag, ..Default::default() });
    }
    let input = CompleteMultipartUploadInput {
        bucket: BUCKET.into(),
        key: key_of(target.name),
        upload_id,
        multipart_upload: Some(CompletedMultipartUpload { parts: Some(parts) }),
        ..Default::default()
    };
    complete(&target, input).await;
    Ok(())
}

/// Completes an upload, with retries. All attempts count as one call in the recorded history, because together they
/// must not create the object more than once.
async fn complete(target: &Target, input: CompleteMultipartUploadInput) {
    let began = next_event();
    for attempt in 1..=COMPLETIONS_MAX {
        let request = request(input.clone(), target.headers.clone());
        let result = call(|endpoint| async move { endpoint.complete_multipart_upload(request).await.map(drop) }).await;
        match &result {
            Ok(()) => event("upload completed", format_args!("file {} in attempt {attempt}", target.file)),
            Err(error) if matches!(error.code(), S3ErrorCode::InvalidPart | S3ErrorCode::NoSuchUpload) => {
                fail(Violation::DataLost(format!("the upload of file {}: {}", target.file, describe(error))));
            }
            Err(error) if *error.code() != S3ErrorCode::PreconditionFailed && attempt < COMPLETIONS_MAX => continue,
            Err(_) => {}
        }
        return target.record(began, &result);
    }
}

async fn delete(name: Name) {
    let input = DeleteObjectInput { bucket: BUCKET.into(), key: key_of(name), ..Default::default() };
    let request = request(input, HeaderMap::new());
    let began = next_event();
    let result = call(|endpoint| async move { endpoint.delete_object(request).await.map(drop) }).await;
    let outcome = if result.is_ok() { Outcome::Done } else { Outcome::Unknown };
    add_call(began, Operation::Remove { name }, outcome, &result.as_ref().map_err(describe));
}

async fn get(name: Name) -> Option<(FileId, ETag)> {
    let input = GetObjectInput { bucket: BUCKET.into(), key: key_of(name), ..Default::default() };
    let request = request(input, HeaderMap::new());
    let began = next_event();
    let download = call(move |endpoint| async move {
        let output = endpoint.get_object(request).await?.output;
        let pieces = output.body.expect("an object has a body").try_collect::<Vec<Bytes>>().await;
        let content = pieces.map_err(|_| S3Error::new(S3ErrorCode::IncompleteBody))?.concat();
        check_content(name, &content);
        Ok((content.len() as FileId, output.e_tag.expect("an object has an ETag")))
    });
    let result = download.await;
    let outcome = match &result {
        Ok((file, _)) => Outcome::Found(*file),
        Err(error) if *error.code() == S3ErrorCode::NoSuchKey => Outcome::Refused(Status::NotFound),
        Err(_) => Outcome::Unknown,
    };
    add_call(began, Operation::Look { name }, outcome, &result.as_ref().map_err(describe));
    result.ok()
}

/// Runs a request on a randomly chosen live endpoint, as a load balancer would.
async fn call<T, F>(handler: impl FnOnce(Arc<dyn S3>) -> F) -> S3Result<T>
where
    T: Send + 'static,
    F: Future<Output = S3Result<T>> + Send + 'static,
{
    loop {
        sleep_ms(0..3).await;
        let host = random_index(HOSTS);
        let endpoint = ENDPOINTS.lock()[host].clone();
        if let Some((process, endpoint)) = cluster().process(Machine::Endpoint(host)).zip(endpoint) {
            let broken = || S3Error::with_message(S3ErrorCode::ServiceUnavailable, "the endpoint has died");
            return process.run(Box::pin(handler(endpoint))).await.ok_or_else(broken)?;
        }
        sleep_ms(20..100).await;
    }
}

/// Builds a request with a dummy method and URI, which the handlers ignore.
fn request<T>(input: T, headers: HeaderMap) -> S3Request<T> {
    S3Request {
        input,
        method: Method::PUT,
        uri: http::Uri::default(),
        headers,
        extensions: http::Extensions::new(),
        credentials: None,
        region: None,
        service: None,
        trailing_headers: None,
    }
}

fn blob(bytes: &[u8]) -> Option<StreamingBlob> {
    Some(Body::from(bytes.to_vec()).into())
}

fn key_of(name: Name) -> String {
    PATHS[name].rsplit('/').next().expect("a path has a name").to_owned()
}

fn describe(error: &S3Error) -> String {
    format!("{}: {}", error.code().as_str(), error.message().unwrap_or_default())
}
