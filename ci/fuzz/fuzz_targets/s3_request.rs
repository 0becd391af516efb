//! Sends bytes to the decoder of the S3 endpoint: HTTP, signatures, headers, XML and forms. It must answer without a
//! panic.
//!
//! Random bytes would rarely get past the HTTP parser. So the first byte chooses a valid request, and the other bytes
//! fill its placeholder.
#![no_main]

use std::sync::LazyLock;
use tokio::runtime::{Builder, Runtime};

const GAP: char = '_';
/// Request templates. Each has a request line, extra headers and a body; fuzzed bytes replace the `_`.
const SAMPLES: [[&str; 3]; 15] = [
    ["GET /_", "", ""],
    ["GET /bucket?list-type=2&_", "", ""],
    ["GET /bucket/key", "Range: bytes=_\r\n", ""],
    ["GET /bucket/key", "If-Modified-Since: _\r\n", ""],
    ["GET /bucket/key?AWSAccessKeyId=key&Signature=a&Expires=_", "", ""],
    ["GET /", "Authorization: AWS4-HMAC-SHA256 Credential=key/_, SignedHeaders=host, Signature=0\r\n", ""],
    ["GET /bucket/key?AWSAccessKeyId=CU_&Signature=a&Expires=9999999999", "", ""],
    ["GET /bucket/key", "Origin: https://_\r\n", ""],
    ["GET /bucket/key", "Origin: https://a.example\r\nAccess-Control-Request-Headers: _\r\n", ""],
    ["PUT /bucket/key", "x-amz-_\r\n", "content"],
    ["PUT /bucket/key", "x-amz-meta-name: _\r\n", "content"],
    ["PUT /bucket/key", "x-amz-copy-source: _\r\n", ""],
    ["POST /bucket?delete", "", "<Delete><Object><Key>_</Key></Object></Delete>"],
    ["POST /bucket/key?uploadId=1", "", "<CompleteMultipartUpload><Part>_</Part></CompleteMultipartUpload>"],
    [
        "POST /bucket",
        "Content-Type: multipart/form-data; boundary=b\r\n",
        "--b\r\nContent-Disposition: form-data; name=\"_\r\n--b--\r\n",
    ],
];

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().expect("it needs no thread"));

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some((choice, bytes)) = input.split_first() else { return };
    let request = SAMPLES.get(usize::from(*choice) % (SAMPLES.len() + 1)).map_or(bytes.to_vec(), |sample| {
        let [line, headers, body] = sample.map(|text| Vec::from_iter(text.split(GAP).map(str::as_bytes)).join(bytes));
        let fixed = format!(" HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n", body.len());
        [line, fixed.into(), headers, b"\r\n".into(), body].concat()
    });
    let answers = RUNTIME.block_on(citius_s3::decode_only(&request));
    assert!(answers.is_empty() || answers.starts_with(b"HTTP/1."));
});
