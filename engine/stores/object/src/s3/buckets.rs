//! Lists the buckets that a key may see. This costs one request for each 1,000 buckets.

use http::Method;
use serde::Deserialize;

use super::client::{Client, Failure, Request};
use super::{aws, translate_aws};
use citius_store_http::Document;
use citius_understore::{Error, MountSpec, Operation, Result};

/// Amazon reports the regions of buckets only if the request has a parameter.
const PAGE_SIZE: (&str, &str) = ("max-buckets", "1000");
/// Amazon allows an account a million buckets.
const PAGES_MAX: usize = 1000;
/// Stands in for the bucket that a connection needs, and shows in errors.
const ALL: &str = "ALL-BUCKETS";

/// An entry of [`list_buckets`].
#[derive(Debug, Deserialize)]
pub struct ListedBucket {
    /// The name of the bucket.
    #[serde(rename = "Name")]
    pub name: String,
    /// Its region, if the server tells it.
    #[serde(rename = "BucketRegion")]
    pub region: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    #[serde(default)]
    buckets: Buckets,
    continuation_token: Option<String>,
}

#[derive(Default, Deserialize)]
struct Buckets {
    #[serde(default, rename = "Bucket")]
    entries: Vec<ListedBucket>,
}

impl Document for Page {
    const ROOT: &'static str = "ListAllMyBucketsResult";
}

/// Lists the buckets of the server that the options of an `s3://` mount name. The URI of `spec` is ignored.
///
/// # Errors
/// Those of opening such a mount, and `PermissionDenied` if its key may not list buckets.
pub async fn list_buckets(spec: &MountSpec) -> Result<Vec<ListedBucket>> {
    let spec = translate_aws(&MountSpec { uri: format!("s3://{ALL}"), ..spec.clone() })?;
    let client = aws::connect(&spec.uri, &spec.options)?.0.client;
    let client = Client { bucket_url: format!("{}/", client.web.endpoint), ..client };
    let mut buckets = Vec::new();
    let mut token: Option<String> = None;
    for _ in 0..PAGES_MAX {
        let query = Vec::from_iter(token.iter().map(|token| ("continuation-token", token.as_str())).chain([PAGE_SIZE]));
        let answer = client.send(&Request { query: &query, ..Request::new(Operation::List, Method::GET, "") }).await?;
        match Failure::of(&answer) {
            Some(failure) if failure.code == "AccessDenied" => {
                let reason = format!("{}; the key needs the permission s3:ListAllMyBuckets", failure.text());
                return Err(Error::PermissionDenied { path: client.web.endpoint.clone(), reason });
            }
            Some(failure) => return Err(client.to_error(ALL, &failure)),
            None => {}
        }
        let page: Page = answer.document(ALL)?;
        buckets.extend(page.buckets.entries);
        token = page.continuation_token.filter(|token| !token.is_empty());
        if token.is_none() {
            return Ok(buckets);
        }
    }
    Err(Error::store(ALL, format!("the list of buckets has more than {PAGES_MAX} pages")))
}
