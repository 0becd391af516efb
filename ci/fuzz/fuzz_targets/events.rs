//! Fuzzes the decoder of object stores' change notifications, which must not panic. This input is untrusted: a sender
//! needs only the webhook's URL or access to the queue, not a Citius token.
#![no_main]

mod corpus;
#[path = "../../../control/master/src/mounts/event_formats.rs"]
mod event_formats;

const SAMPLES: [&str; 5] = [
    r#"{"Records":[{"eventName":"ObjectCreated:Put","eventTime":"2026-01-01T00:00:01.5Z","s3":{"object":{"key":"a+b%2F"}}}]}"#,
    r#"{"Message":"{\"Event\":\"s3:TestEvent\"}"}"#,
    r#"{"detail-type":"Object Deleted","time":"1970-01-01T00:00:00+01:00","detail":{"object":{"key":"a"}}}"#,
    r#"{"message":{"attributes":{"eventType":"OBJECT_FINALIZE","objectId":"a"}}}"#,
    r#"[{"eventType":"DirectoryRenamed","subject":"/containers/c/blobs/a","data":{"sourceUrl":"https://a.example/c/x%20y"}}]"#,
];

libfuzzer_sys::fuzz_target!(init: corpus::seed(SAMPLES), |input: &[u8]| {
    drop(event_formats::parse(&String::from_utf8_lossy(input)));
});
