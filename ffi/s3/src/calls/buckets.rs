//! Handles the S3 calls on buckets.

use super::Calls;
use crate::REGION;
use crate::error::{Error, Result, refusal};
use crate::names::{bucket_path, owner, timestamp};
use citius_client::{EntryKind, FileInfo, Status};
use citius_wire::shell_operand;
use s3s::S3ErrorCode;
use s3s::dto::{
    Bucket, CreateBucketInput, CreateBucketOutput, DeleteBucketInput, DeleteBucketOutput, HeadBucketInput,
    HeadBucketOutput, ListBucketsInput, ListBucketsOutput,
};
use std::collections::BTreeMap;

/// The most buckets in one response, as in S3.
const BUCKETS_MAX: i32 = 10_000;

impl Calls {
    pub(super) async fn list_buckets(&self, input: ListBucketsInput) -> Result<ListBucketsOutput> {
        let routes = self.mounts.current().await?;
        let after = input.continuation_token.as_deref().unwrap_or_default();
        let is_wanted = |name: &str| name > after && name.starts_with(input.prefix.as_deref().unwrap_or_default());
        let mut listing = self.client.list_from("/", after, None)?;
        let count_max = input.max_buckets.unwrap_or(BUCKETS_MAX).clamp(1, BUCKETS_MAX) as usize;
        let mut times = BTreeMap::new();
        while times.len() <= count_max
            && let Some(info) = listing.next().await.transpose()?
        {
            if info.kind == EntryKind::Directory && is_wanted(&info.path) && routes.of_bucket(&info.path).is_ok() {
                times.insert(info.path, info.modified_ms);
            }
        }
        for name in routes.real_names().filter(|name| is_wanted(name)) {
            times.entry(name.to_owned()).or_insert(0);
        }
        let bucket = |(name, ms)| Bucket { name: Some(name), creation_date: Some(timestamp(ms)), ..Default::default() };
        let mut buckets = Vec::from_iter(times.into_iter().map(bucket));
        let continuation_token = buckets.get(count_max).and_then(|_| buckets[count_max - 1].name.clone());
        buckets.truncate(count_max);
        Ok(ListBucketsOutput { buckets: Some(buckets), continuation_token, owner: Some(owner()), prefix: input.prefix })
    }

    pub(super) async fn head_bucket(&self, input: HeadBucketInput) -> Result<HeadBucketOutput> {
        self.find_bucket(&input.bucket).await?;
        Ok(HeadBucketOutput { bucket_region: Some(REGION.to_owned()), ..Default::default() })
    }

    /// Creates a bucket, if the administrator allows that. As in us-east-1, this succeeds if the bucket exists. rclone sends this call before its
    /// uploads.
    pub(super) async fn create_bucket(&self, input: CreateBucketInput) -> Result<CreateBucketOutput> {
        let path = bucket_path(&input.bucket)?;
        if let Err(error) = self.find_bucket(&input.bucket).await {
            let is_missing = matches!(&error, Error::Refused(error) if *error.code() == S3ErrorCode::NoSuchBucket);
            if !is_missing || !self.mounts.has_root_buckets {
                return Err(error);
            }
            if !s3s::path::check_bucket_name(&input.bucket)
                || input.bucket.contains(".-")
                || input.bucket.contains("-.")
            {
                return Err(refusal!(
                    InvalidBucketName,
                    "the name of a new bucket has 3 to 63 lowercase letters, digits, dots and hyphens"
                ));
            }
            match self.client.mkdir(path.as_str(), false).await {
                Err(error) if error.status() == Status::AlreadyExists => {}
                made => made?,
            }
        }
        Ok(CreateBucketOutput { location: Some(path.into_string()), ..Default::default() })
    }

    pub(super) async fn delete_bucket(&self, input: DeleteBucketInput) -> Result<DeleteBucketOutput> {
        let FileInfo { path, is_mount, .. } = self.find_bucket(&input.bucket).await?;
        if is_mount {
            return Err(refusal!(
                AccessDenied,
                "the bucket is a mount: remove it with `citius mount rm {}`",
                shell_operand(&path)
            ));
        }
        match self.client.delete_directory(&path).await {
            Err(error) if error.status() == Status::NotEmpty => {
                return Err(refusal!(BucketNotEmpty, "delete its objects first"));
            }
            deleted => deleted?,
        }
        self.abort_uploads_below(&path).await.map(|()| DeleteBucketOutput {})
    }
}
