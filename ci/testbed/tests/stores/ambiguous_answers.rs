//! S3 servers whose responses are ambiguous: the response is lost after the change, an error follows a change, or the
//! server does not support a request. Every operation must still happen exactly once.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, Mutex},
};

use crate::scripted::{answer, answer_probe, header, refusal};
use bytes::Bytes;
use citius_testbed::{
    open,
    servers::{self},
};
use citius_understore::{Condition, Error, FileId, MountSpec, StorePath, UnderStore};

/// A listing without keys.
const NOTHING: &str = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";

fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

fn mounted(endpoint: &str) -> MountSpec {
    MountSpec::new("s3://b")
        .option("aws_endpoint", endpoint)
        .option("aws_allow_http", "true")
        .option("aws_access_key_id", "k")
        .option("aws_secret_access_key", "s")
}

/// The misbehaviour of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quirk {
    /// Executes the first change of each kind, but breaks the connection before the response.
    LosesAnswers,
    /// Like `LosesAnswers`, and another writer creates the target first.
    TargetRaced,
    /// Gives copies an etag that is not a digest of their content, and reports the encryption that causes this.
    Encrypts,
    /// Gives copies such an etag without reporting a reason.
    ChangesEtags,
    /// Changes the content of copies.
    CorruptsCopies,
    /// Another writer replaces a source named `from` during its copy. Deletions ignore the version.
    SourceReplaced,
    /// Rejects conditional deletions with this status and code.
    RejectsConditionalDelete(u16, &'static str),
}

/// Objects of seven bytes by path: their content and their etag.
type Objects = Arc<Mutex<BTreeMap<String, (&'static str, &'static str)>>>;

/// A bucket with one object, at `from`.
fn bucket(quirk: Quirk) -> (Arc<dyn UnderStore>, Objects) {
    const ETAG: &str = "\"9e107d9d372bb6826bd81d3542a419d6\"";
    const OTHER: &str = "\"e4d909c290d0fb1ca068ffaddf22cbd0\"";
    let stored = Objects::new(Mutex::new([("/b/from".to_owned(), ("content", ETAG))].into()));
    let objects = Arc::clone(&stored);
    let mut seen = HashSet::new();
    let respond = move |head: &str| {
        if let Some(answer) = answer_probe(head) {
            return answer;
        }
        let head = head.to_ascii_lowercase();
        let (method, rest) = head.split_once(' ').unwrap();
        let path = rest.split(['?', ' ']).next().unwrap().to_owned();
        let mut objects = objects.lock().unwrap();
        let found = objects.get(&path).copied();
        let response = match (method, found) {
            ("get" | "head", Some((content, etag))) => {
                let encryption = if quirk == Quirk::Encrypts { "aws:kms" } else { "AES256" };
                let headers = [("etag", etag), ("x-amz-server-side-encryption", encryption)];
                return match method {
                    "get" => answer(206, &[&headers[..], &[("content-range", "bytes 0-6/7")]].concat(), content),
                    // A HEAD response has the length of the content but no body.
                    _ => String::from_utf8(answer(200, &headers, content))
                        .unwrap()
                        .replace("\r\n\r\ncontent", "\r\n\r\n")
                        .into_bytes(),
                };
            }
            ("get", None) if rest.contains("prefix=dir%2f") => {
                let listed = objects.iter().filter_map(|(path, (_, etag))| {
                    let name = path.strip_prefix("/b/dir/")?;
                    Some(format!("<Contents><Key>dir/{name}</Key><Size>7</Size><ETag>{etag}</ETag></Contents>"))
                });
                return answer(
                    200,
                    &[],
                    &format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(listed)),
                );
            }
            ("get", None) if path == "/b" => return answer(200, &[], NOTHING),
            ("put", found) => {
                if quirk == Quirk::TargetRaced && found.is_none() {
                    objects.insert(path.clone(), ("another", OTHER));
                }
                if objects.contains_key(&path) && header(&head, "if-none-match").is_some() {
                    refusal(412, "PreconditionFailed", "At least one of the preconditions did not hold")
                } else {
                    let copy = match quirk {
                        Quirk::CorruptsCopies => ("CONTENT", OTHER),
                        Quirk::Encrypts | Quirk::ChangesEtags => ("content", OTHER),
                        _ => ("content", ETAG),
                    };
                    objects.insert(path.clone(), copy);
                    if quirk == Quirk::SourceReplaced
                        && let Some(source) = header(&head, "x-amz-copy-source").filter(|key| key.ends_with("from"))
                    {
                        objects.insert(format!("/{}", source.trim_start_matches('/')), ("another", OTHER));
                    }
                    answer(200, &[], "<CopyObjectResult/>")
                }
            }
            ("delete", found) => match (quirk, found, header(&head, "if-match")) {
                (Quirk::RejectsConditionalDelete(status, code), _, Some(_)) => refusal(status, code, "No"),
                (_, None, Some(_)) => refusal(412, "PreconditionFailed", "No"),
                _ => {
                    objects.remove(&path);
                    answer(204, &[], "")
                }
            },
            _ => answer(404, &[], ""),
        };
        let is_lost =
            matches!(quirk, Quirk::LosesAnswers | Quirk::TargetRaced) && seen.insert(format!("{method} {path}"));
        if is_lost && method != "head" { Vec::new() } else { response }
    };
    let endpoint = servers::scripted(64, respond).unwrap();
    (open(&mounted(&endpoint)).unwrap(), stored)
}

/// Regression: `mv` failed with "exists already" because of its own copy or its own deletion, and both files remained.
/// In buckets whose etags are not digests, it never ended and overwrote its target again and again.
#[tokio::test(flavor = "multi_thread")]
async fn rename_happens_once_on_ambiguous_answers() {
    let good = [
        Quirk::LosesAnswers,
        Quirk::Encrypts,
        Quirk::ChangesEtags,
        Quirk::RejectsConditionalDelete(501, "NotImplemented"),
        Quirk::RejectsConditionalDelete(412, "PreconditionFailed"),
    ];
    for quirk in good {
        let (store, stored) = bucket(quirk);
        let moved = store.rename(&path("from"), &path("to"), &Condition::MustNotExist).await;
        assert!(matches!(&moved, Ok(stat) if stat.len == 7), "{quirk:?}: {moved:?}");
        assert_eq!(stored.lock().unwrap().keys().collect::<Vec<_>>(), ["/b/to"], "{quirk:?}");
        let reads = store.traffic().totals().read_requests;
        // Copies with the same etag need no comparison of their content.
        assert_eq!(reads > 0, quirk == Quirk::ChangesEtags, "{quirk:?}: {reads} reads");
    }
    for quirk in [Quirk::TargetRaced, Quirk::CorruptsCopies] {
        let (store, stored) = bucket(quirk);
        let error = store.rename(&path("from"), &path("to"), &Condition::MustNotExist).await.unwrap_err();
        assert!(matches!(error, Error::Conflict { .. } | Error::WrongCopy { .. }), "{quirk:?}: {error}");
        assert_eq!(stored.lock().unwrap()["/b/from"].0, "content", "{quirk:?}");
        assert!(!error.is_transient(), "{quirk:?}: {error}");
    }
    let (store, stored) = bucket(Quirk::SourceReplaced);
    // Regression: the rename failed, and said that nothing was overwritten, although it had replaced its target.
    store.rename(&path("from"), &path("to"), &Condition::MustNotExist).await.unwrap();
    assert_eq!(stored.lock().unwrap()["/b/to"].0, "content");
    assert_eq!(stored.lock().unwrap()["/b/from"].0, "another", "the new source was deleted without a copy");
}

/// Regression: the rename stopped with all files at the target and some at the source, and said that it had changed
/// nothing. Two files or more are deleted in bulk.
#[tokio::test(flavor = "multi_thread")]
async fn rename_of_a_directory_leaves_only_the_file_that_was_rewritten_after_its_copy() {
    for names in [&["from"][..], &["from", "other"]] {
        let (store, stored) = bucket(Quirk::SourceReplaced);
        let object = stored.lock().unwrap().remove("/b/from").unwrap();
        stored.lock().unwrap().extend(names.iter().map(|name| (format!("/b/dir/{name}"), object)));
        store.rename(&path("dir"), &path("to"), &Condition::MustNotExist).await.unwrap();
        let left = Vec::from_iter(stored.lock().unwrap().iter().map(|(path, (content, _))| (path.clone(), *content)));
        let moved = names.iter().map(|name| (format!("/b/to/{name}"), "content"));
        assert_eq!(left, Vec::from_iter([("/b/dir/from".to_owned(), "another")].into_iter().chain(moved)));
    }
}

/// Regression: each of these failures ended a write after all its bytes had been sent: a part that arrived too slowly,
/// a store that was busy for longer than one request retries, and an error in the body of a successful response.
#[tokio::test(flavor = "multi_thread")]
async fn large_write_survives_transient_failures() {
    const BUSY: usize = 4;
    let requests = Arc::new(Mutex::new(Vec::new()));
    let mut count = HashMap::new();
    let tells = Arc::clone(&requests);
    let endpoint = servers::scripted(64, move |head| {
        let request = head.split(" HTTP/").next().unwrap().to_owned();
        let kind = match &*request {
            begin if begin.contains("uploads=") => "begin",
            part if part.contains("partNumber=1") => "first part",
            part if part.contains("partNumber=2") => "second part",
            end if end.starts_with("POST") => "end",
            other => panic!("{other}"),
        };
        tells.lock().unwrap().push(kind);
        let tries = count.entry(kind).or_insert(0);
        *tries += 1;
        match (kind, *tries) {
            ("begin", _) => {
                let id = "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
                answer(200, &[], id)
            }
            ("first part", 1) => refusal(400, "RequestTimeout", "Your socket connection to the server was idle"),
            ("second part", ..=BUSY) => refusal(503, "SlowDown", "Please reduce your request rate."),
            ("end", 1) => refusal(200, "InternalError", "We encountered an internal error. Please try again."),
            ("end", _) => {
                let etag = "<CompleteMultipartUploadResult><ETag>\"x-2\"</ETag></CompleteMultipartUploadResult>";
                answer(200, &[], etag)
            }
            _ => answer(200, &[("etag", "\"p\"")], ""),
        }
    });
    let store = open(&mounted(&endpoint.unwrap()).option("retries_max", "1")).unwrap();
    let mut staged = store.stage(&path("f"), FileId([1; 16]), None).await.unwrap();
    staged.write(Bytes::from(vec![1; 9 << 20])).await.unwrap();
    assert_eq!(staged.publish(&Condition::Any).await.unwrap().as_bytes(), b"\"x-2\"");
    let requests = requests.lock().unwrap();
    let times = |kind| requests.iter().filter(|other| **other == kind).count();
    assert_eq!(["begin", "first part", "second part", "end"].map(times), [1, 2, BUSY + 1, 2]);
}
