//! An S3 server that checks the signature of each GET and answers with the same 4 KiB.
//!
//! It has only the overhead of hyper and s3s, which makes it the baseline for small reads in `perf/python/s3.py`.

use std::error::Error;
use std::time::SystemTime;

use bytes::Bytes;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use s3s::auth::SimpleAuth;
use s3s::dto::{ETag, GetObjectInput, GetObjectOutput};
use s3s::service::S3ServiceBuilder;
use s3s::{Body, S3, S3Request, S3Response, S3Result};
use tokio::net::TcpListener;

static CONTENT: [u8; 4096] = [0; 4096];

struct Constant;

#[async_trait::async_trait]
impl S3 for Constant {
    /// Sends only the headers that clients require.
    async fn get_object(&self, _: S3Request<GetObjectInput>) -> S3Result<S3Response<GetObjectOutput>> {
        Ok(S3Response::new(GetObjectOutput {
            body: Some(Body::from(Bytes::from_static(&CONTENT)).into()),
            content_length: Some(CONTENT.len() as i64),
            e_tag: Some(ETag::Strong("620f0b67a91f7f74151bc5be745b7110".to_owned())),
            last_modified: Some(SystemTime::UNIX_EPOCH.into()),
            ..GetObjectOutput::default()
        }))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [address, key_id, secret] = arguments.as_slice() else {
        return Err("usage: constant ADDRESS KEY_ID SECRET".into());
    };
    let mut builder = S3ServiceBuilder::new(Constant);
    builder.set_auth(SimpleAuth::from_single(key_id.as_str(), secret.as_str()));
    let service = builder.build();
    let listener = TcpListener::bind(address.as_str()).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()));
    }
}
