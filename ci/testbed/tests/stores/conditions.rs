//! A store that checks conditions refuses one request that it should have taken: because it met another request, or
//! because its object changed and changed back. No request may then be sent without its condition.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use citius_testbed::{open, servers};
use citius_understore::{Condition, FileId, MountSpec, StorePath, UnderStore, VersionToken};

use crate::scripted::{answer, answer_probe, header, refusal};

const CONFLICT: (u16, &str) = (409, "ConditionalRequestConflict");
const FAILED: (u16, &str) = (412, "PreconditionFailed");

#[derive(Default)]
struct Bucket {
    etags: BTreeMap<String, String>,
    /// The method of the next request to refuse, with the status and the code of the refusal.
    refuses: Option<(&'static str, (u16, &'static str))>,
    unconditional: Vec<String>,
}

impl Bucket {
    fn respond(&mut self, head: &str) -> Vec<u8> {
        let (method, rest) = head.split_once(' ').unwrap();
        let key = rest.split(['?', ' ']).next().unwrap().trim_start_matches("/b/");
        let etag = self.etags.get(key).cloned();
        match (method, &etag) {
            ("head", Some(etag)) => return answer(200, &[("etag", etag)], ""),
            ("head", None) => return answer(404, &[], ""),
            ("get", _) => return answer(200, &[], "<ListBucketResult></ListBucketResult>"),
            _ => {}
        }
        let holds = match (header(head, "if-match"), header(head, "if-none-match")) {
            (Some(expected), _) => etag.as_deref() == Some(expected),
            (None, Some(_)) => etag.is_none(),
            (None, None) => {
                self.unconditional.push(format!("{method} {key}"));
                true
            }
        };
        let refused = if holds { self.refuses.take_if(|(refused, _)| *refused == method) } else { Some(("", FAILED)) };
        if let Some((_, (status, code))) = refused {
            return refusal(status, code, "no");
        }
        if method == "delete" {
            self.etags.remove(key);
            return answer(204, &[], "");
        }
        let source = header(head, "x-amz-copy-source").and_then(|source| source.rsplit('/').next());
        let new = source
            .map_or_else(|| format!("\"{key}{}\"", etag.map_or(0, |old| old.len())), |key| self.etags[key].clone());
        self.etags.insert(key.to_owned(), new.clone());
        answer(200, &[("etag", &new)], "<CopyObjectResult/>")
    }
}

/// Mounts a bucket with the objects `a` and `b`, after Citius has seen that it checks each kind of condition.
async fn mounted() -> (Arc<dyn UnderStore>, Arc<Mutex<Bucket>>) {
    let bucket = Arc::new(Mutex::new(Bucket::default()));
    let served = Arc::clone(&bucket);
    let respond =
        move |head: &str| answer_probe(head).unwrap_or_else(|| served.lock().unwrap().respond(&head.to_lowercase()));
    let spec = MountSpec::new("s3://b")
        .option("aws_endpoint", servers::scripted(200, respond).unwrap())
        .option("aws_allow_http", "true")
        .option("aws_access_key_id", "k")
        .option("aws_secret_access_key", "s");
    let store = open(&spec).unwrap();
    for name in ["a", "b", "gone"] {
        let first = put(&store, name, &Condition::MustNotExist).await.unwrap();
        put(&store, name, &Condition::Replaces(first)).await.unwrap();
    }
    store.delete_file(&path("gone")).await.unwrap();
    (store, bucket)
}

fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

async fn put(
    store: &Arc<dyn UnderStore>,
    name: &str,
    condition: &Condition,
) -> citius_understore::Result<VersionToken> {
    let mut staged = store.stage(&path(name), FileId([1; 16]), None).await?;
    staged.write(Bytes::from_static(b"content")).await?;
    staged.publish(condition).await
}

/// Regression: after a 409 a rename to a new name failed, and one over a file was repeated without its condition.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_request_is_repeated_with_its_condition_or_fails() {
    for refused in [CONFLICT, FAILED] {
        for call in ["rename", "rename over", "replace", "delete"] {
            let (store, bucket) = mounted().await;
            let version = store.stat(&path("b")).await.unwrap().token;
            bucket.lock().unwrap().refuses = Some((if call == "delete" { "delete" } else { "put" }, refused));
            let result = match call {
                "rename" => store.rename(&path("a"), &path("new"), &Condition::MustNotExist).await.map(drop),
                "rename over" => store.rename(&path("a"), &path("b"), &Condition::Any).await.map(drop),
                "replace" => put(&store, "b", &Condition::Replaces(version)).await.map(drop),
                _ => store.delete_file(&path("b")).await,
            };
            let bucket = bucket.lock().unwrap();
            assert!(bucket.refuses.is_none(), "{call}: nothing was refused");
            assert_eq!(result.is_ok(), refused == CONFLICT, "{call} after {refused:?}: {result:?}");
            assert_eq!(bucket.unconditional, Vec::<String>::new(), "{call} after {refused:?}");
        }
    }
}
