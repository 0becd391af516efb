//! Tests of an upload that a write takes over, with an HTTP server in memory.

use std::sync::Arc;

use http::Response;
use object_store::client::{HttpError, HttpRequest, HttpResponse, HttpService};

use super::{
    tests::{bucket, store_of},
    *,
};
use citius_understore::{StorePath, TrafficSettings, UnderStore};

const UPLOAD: FileId = FileId([1; 16]);

/// Accepts every request, and notes its method. The object shows after the completion unless `hides_object` is set.
#[derive(Debug, Clone, Default)]
struct Server {
    hides_object: bool,
    methods: Arc<Mutex<Vec<Method>>>,
}

#[async_trait]
impl HttpService for Server {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut methods = self.methods.lock();
        let posts = methods.iter().filter(|method| **method == Method::POST).count();
        methods.push(request.method().clone());
        let answer = Response::builder().header("etag", "\"v\"");
        let (answer, body) = match (request.method().as_str(), posts) {
            ("POST", 0) => {
                (answer, "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>")
            }
            ("POST", _) => {
                (answer, "<CompleteMultipartUploadResult><ETag>\"v\"</ETag></CompleteMultipartUploadResult>")
            }
            ("HEAD", 2) if !self.hides_object => {
                (answer.header("content-length", "3").header(dialect::S3.file_id, UPLOAD.to_string()), "")
            }
            ("HEAD", _) => (answer.status(404), ""),
            _ => (answer, ""),
        };
        Ok(answer.body(Bytes::from(body).into()).unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn a_completion_counts_only_if_its_object_shows() {
    for hides_object in [false, true] {
        let server = Server { hides_object, ..Server::default() };
        let store = store_of(bucket(server.clone(), TrafficSettings::default(), dialect::S3.rules));
        let path = StorePath::parse("f").unwrap();
        let mut begun = store.stage(&path, UPLOAD, None).await.unwrap();
        begun.begin_upload().await.unwrap();
        let tag = begun.put_part(&begun.record(), 1, vec![Bytes::from("abc").into()]).await.unwrap();
        let mut write = store.stage(&path, FileId([2; 16]), None).await.unwrap();
        write.take_parts(&begun.record(), vec![Part { number: 1, len: 3, tag }]).unwrap();
        assert_eq!(write.seal().await.unwrap().file_id, UPLOAD);
        let published = write.publish(&Condition::MustNotExist).await;
        assert_eq!(matches!(published, Err(Error::StagedLost { .. })), hides_object, "{published:?}");
        assert_eq!(published.is_ok(), !hides_object);
        assert_eq!(*server.methods.lock(), ["POST", "PUT", "HEAD", "POST", "HEAD"]);
    }
}

#[tokio::test]
async fn r2_joins_only_equal_parts_and_a_last_one_that_is_not_longer() {
    for has_equal_parts in [false, true] {
        let rules = Rules { has_equal_parts, ..dialect::S3.rules };
        let store = store_of(bucket(Server::default(), TrafficSettings::default(), rules));
        let joins = |lengths: &[u64]| store.bucket().unwrap().joins_parts(lengths);
        assert!(joins(&[7]) && joins(&[7, 7, 7]) && joins(&[7, 7, 1]) && !joins(&[]));
        assert_eq!([joins(&[7, 6, 1]), joins(&[7, 7, 8])], [!has_equal_parts; 2]);
    }
}
