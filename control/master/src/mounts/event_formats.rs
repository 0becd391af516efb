//! Extracts the changed object keys from the event notifications of object stores.
//!
//! | sender | where its format is documented |
//! |---|---|
//! | Amazon S3, MinIO, Ceph; also through SNS | S3 User Guide, "Event message structure" |
//! | Amazon EventBridge | S3 User Guide, "EventBridge event message structure" |
//! | Google Pub/Sub, pushed | "Pub/Sub notifications for Cloud Storage" |
//! | Azure Event Grid | "Azure Blob Storage as an Event Grid source" |
//!
//! A spurious event costs only one request. So bucket names are not checked, and a key that can be decoded in two ways
//! is reported in both forms.

use percent_encoding::percent_decode_str;
use serde_json::Value;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) key: String,
    pub(super) kind: EventKind,
    /// The time of the event in milliseconds since 1970, by the clock of the store.
    pub(super) time_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventKind {
    Written,
    /// Any other event, including a deletion. A directory in a bucket can vanish with its last key, so the key's parent
    /// directories may be gone too.
    Other,
    /// All keys below this key have changed too.
    Tree,
}

/// Extracts the events from a message. Returns `None` if its format is unknown.
pub(super) fn parse(message: &str) -> Option<Vec<Event>> {
    let mut message: Value = serde_json::from_str(message).ok()?;
    if let Some(wrapped) = message["Message"].as_str() {
        message = serde_json::from_str(wrapped).ok()?;
    }
    let records =
        message["Records"].as_array().or(message.as_array()).map_or(std::slice::from_ref(&message), |records| records);
    Some(records.iter().map(parse_record).collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
}

fn parse_record(record: &Value) -> Option<Vec<Event>> {
    let text = |pointers: &[&str]| pointers.iter().find_map(|pointer| record.pointer(pointer)?.as_str());
    let name = text(&["/eventName", "/detail-type", "/message/attributes/eventType", "/eventType", "/type", "/Event"])?;
    let is = |words: &[&str]| words.iter().any(|word| name.contains(word));
    let keys = if is(&["TestEvent", "ObjectAccessed", "Microsoft.EventGrid."]) {
        Vec::new()
    } else if let Some(key) = text(&["/s3/object/key", "/detail/object/key"]) {
        // Amazon URL-encodes keys but Ceph does not, so report both the raw and the decoded key. A key with `%2F`, as
        // MinIO sends it, is taken to be encoded, so report only its decoded form.
        let decoded = decode(&key.replace('+', " "));
        (decoded != key && !key.contains("%2F")).then(|| key.to_owned()).into_iter().chain([decoded]).collect()
    } else if let Some(key) = text(&["/message/attributes/objectId"]) {
        vec![key.to_owned()]
    } else {
        let (_, key) = text(&["/subject"])?.split_once("/containers/")?.1.split_once("/blobs/")?;
        let of_url = |pointer| Some(decode(text(&[pointer])?.splitn(5, '/').nth(4)?));
        ["/data/sourceUrl", "/data/destinationUrl"].into_iter().filter_map(of_url).chain([key.to_owned()]).collect()
    };
    let kind = match () {
        () if is(&["DirectoryDeleted", "DirectoryRenamed"]) => EventKind::Tree,
        () if is(&["Created", "FINALIZE"]) && !is(&["Delete"]) => EventKind::Written,
        () => EventKind::Other,
    };
    let time = text(&["/eventTime", "/time", "/message/attributes/eventTime"]);
    let time_ms =
        time.and_then(|time| chrono::DateTime::parse_from_rfc3339(time).ok()?.timestamp_millis().try_into().ok());
    Some(keys.into_iter().map(|key| Event { key, kind, time_ms }).collect())
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::EventKind::{Other, Tree, Written};
    use super::*;
    use serde_json::json;

    #[test]
    fn each_format_gives_its_keys() {
        let time = "1970-01-01T00:00:01.500Z";
        let s3 = |name, key| json!({ "Records": [{ "eventName": name, "eventTime": time, "s3": { "object": { "key": key } } }] });
        let azure = |name: &str, data| json!([{ "eventType": name, "eventTime": time, "subject": "/blobServices/default/containers/blobs/blobs/a/b", "data": data }]);
        let google = json!({ "eventType": "OBJECT_FINALIZE", "eventTime": time, "objectId": "a+b" });
        let renamed = json!({ "sourceUrl": "https://account.example/blobs/old/x%20y" });
        for (message, keys, kind) in [
            (s3("ObjectCreated:Put", "d/a+b%2B"), &["d/a+b%2B", "d/a b+"][..], Written),
            (s3("s3:ObjectRemoved:DeleteMarkerCreated", "d%2Fa"), &["d/a"], Other),
            (s3("s3:ObjectAccessed:Head", "a"), &[], Other),
            (json!({ "Message": s3("ObjectCreated:Copy", "a").to_string() }), &["a"], Written),
            (json!({ "Event": "s3:TestEvent" }), &[], Other),
            (
                json!({ "detail-type": "Object Deleted", "time": time, "detail": { "object": { "key": "a" } } }),
                &["a"],
                Other,
            ),
            (json!({ "message": { "attributes": google } }), &["a+b"], Written),
            (azure("Microsoft.Storage.BlobCreated", json!({})), &["a/b"], Written),
            (azure("Microsoft.Storage.DirectoryRenamed", renamed), &["old/x y", "a/b"], Tree),
        ] {
            let events = keys.iter().map(|key| Event { key: (*key).to_owned(), kind, time_ms: Some(1500) });
            assert_eq!(parse(&message.to_string()), Some(events.collect()), "{message}");
        }
        assert!(["", "{}", "3", r#"{"Records":[{"eventName":"x"}]}"#].into_iter().all(|text| parse(text).is_none()));
    }
}
