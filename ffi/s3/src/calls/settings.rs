//! Handles the S3 calls for tags, CORS rules and ACLs. ACLs are disabled, as in a new S3 bucket: the owner has full
//! control, and that cannot be changed.

use super::{Calls, not_configured};
use crate::access::no_acls;
use crate::cors;
use crate::error::Result;
use crate::names::owner;
use crate::properties::{BUCKET_TAGS_MAX, CORS, OBJECT_TAGS_MAX, TAGS, encode_tags, find, shown_tags};
use citius_client::{EntryKind, FileInfo};
use citius_wire::ObjectChange;
use s3s::dto::{self, AccessControlPolicy, Grant, Grantee, Owner, Permission, Type};

impl Calls {
    pub(super) async fn set_properties(&self, info: FileInfo, changes: Vec<(String, Option<String>)>) -> Result<()> {
        let version = (info.kind == EntryKind::File).then_some(info.version);
        Ok(self.client.change_objects(ObjectChange::SetProperties { path: info.path, version, changes }).await?)
    }

    /// Sets or removes one property, and returns an empty output for the call.
    async fn set<T: Default>(&self, info: FileInfo, name: &str, value: Option<String>) -> Result<T> {
        self.set_properties(info, vec![(name.to_owned(), value)]).await.map(|()| T::default())
    }

    pub(super) async fn get_bucket_cors(&self, input: dto::GetBucketCorsInput) -> Result<dto::GetBucketCorsOutput> {
        let rules = cors::rules_of(&self.client, &self.find_bucket(&input.bucket).await?.path)
            .await?
            .ok_or_else(|| not_configured("NoSuchCORSConfiguration"))?;
        Ok(dto::GetBucketCorsOutput { cors_rules: Some(rules) })
    }

    pub(super) async fn put_bucket_cors(&self, input: dto::PutBucketCorsInput) -> Result<dto::PutBucketCorsOutput> {
        let rules = cors::encode_rules(&input.cors_configuration.cors_rules)?;
        self.set(self.find_bucket(&input.bucket).await?, CORS, Some(rules)).await
    }

    pub(super) async fn delete_bucket_cors(
        &self,
        input: dto::DeleteBucketCorsInput,
    ) -> Result<dto::DeleteBucketCorsOutput> {
        self.set(self.find_bucket(&input.bucket).await?, CORS, None).await
    }

    pub(super) async fn get_bucket_tagging(
        &self,
        input: dto::GetBucketTaggingInput,
    ) -> Result<dto::GetBucketTaggingOutput> {
        let properties = self.client.directory_properties(&self.find_bucket(&input.bucket).await?.path).await?;
        let tags = find(&properties, TAGS).ok_or_else(|| not_configured("NoSuchTagSet"))?;
        Ok(dto::GetBucketTaggingOutput { tag_set: shown_tags(tags) })
    }

    pub(super) async fn put_bucket_tagging(
        &self,
        input: dto::PutBucketTaggingInput,
    ) -> Result<dto::PutBucketTaggingOutput> {
        let tags = encode_tags(input.tagging.tag_set, BUCKET_TAGS_MAX)?;
        self.set(self.find_bucket(&input.bucket).await?, TAGS, tags).await
    }

    pub(super) async fn delete_bucket_tagging(
        &self,
        input: dto::DeleteBucketTaggingInput,
    ) -> Result<dto::DeleteBucketTaggingOutput> {
        self.set(self.find_bucket(&input.bucket).await?, TAGS, None).await
    }

    pub(super) async fn get_object_tagging(
        &self,
        input: dto::GetObjectTaggingInput,
    ) -> Result<dto::GetObjectTaggingOutput> {
        self.check_current(&input.bucket, &input.key, input.version_id.as_deref()).await?;
        let object = self.open(&input.bucket, &input.key).await?.with_stored_metadata().await?;
        Ok(dto::GetObjectTaggingOutput {
            tag_set: shown_tags(find(&object.properties, TAGS).unwrap_or_default()),
            version_id: None,
        })
    }

    pub(super) async fn put_object_tagging(
        &self,
        input: dto::PutObjectTaggingInput,
    ) -> Result<dto::PutObjectTaggingOutput> {
        self.check_current(&input.bucket, &input.key, input.version_id.as_deref()).await?;
        let tags = encode_tags(input.tagging.tag_set, OBJECT_TAGS_MAX)?;
        self.set(self.open(&input.bucket, &input.key).await?.info, TAGS, tags).await
    }

    pub(super) async fn delete_object_tagging(
        &self,
        input: dto::DeleteObjectTaggingInput,
    ) -> Result<dto::DeleteObjectTaggingOutput> {
        self.check_current(&input.bucket, &input.key, input.version_id.as_deref()).await?;
        self.set(self.open(&input.bucket, &input.key).await?.info, TAGS, None).await
    }

    pub(super) async fn get_bucket_acl(&self, input: dto::GetBucketAclInput) -> Result<dto::GetBucketAclOutput> {
        self.find_bucket(&input.bucket).await?;
        Ok(dto::GetBucketAclOutput { grants: Some(full_control()), owner: Some(owner()) })
    }

    pub(super) async fn put_bucket_acl(&self, input: dto::PutBucketAclInput) -> Result<dto::PutBucketAclOutput> {
        self.find_bucket(&input.bucket).await?;
        keep_acl(input.access_control_policy)
    }

    pub(super) async fn get_object_acl(&self, input: dto::GetObjectAclInput) -> Result<dto::GetObjectAclOutput> {
        self.open(&input.bucket, &input.key).await?;
        Ok(dto::GetObjectAclOutput { grants: Some(full_control()), owner: Some(owner()), request_charged: None })
    }

    pub(super) async fn put_object_acl(&self, input: dto::PutObjectAclInput) -> Result<dto::PutObjectAclOutput> {
        self.open(&input.bucket, &input.key).await?;
        keep_acl(input.access_control_policy)
    }
}

fn full_control() -> Vec<Grant> {
    let Owner { display_name, id } = owner();
    let grantee =
        Grantee { display_name, id, email_address: None, uri: None, type_: Type::from_static(Type::CANONICAL_USER) };
    vec![Grant { grantee: Some(grantee), permission: Some(Permission::from_static(Permission::FULL_CONTROL)) }]
}

/// Accepts an ACL policy only if it changes nothing. ACLs given in headers have already been checked by the `access`
/// module.
fn keep_acl<T: Default>(policy: Option<AccessControlPolicy>) -> Result<T> {
    let essence = |grants: Vec<Grant>| {
        Vec::from_iter(grants.into_iter().map(|grant| (grant.grantee.and_then(|grantee| grantee.id), grant.permission)))
    };
    let is_same = policy.is_none_or(|policy| policy.grants.map(essence) == Some(essence(full_control())));
    if is_same { Ok(T::default()) } else { Err(no_acls()) }
}
