//! Implements the S3 bucket operations and access control lists (ACLs).
//!
//! Only the canned ACLs `private` and `public-read` are supported. Objects inherit the ACL of their bucket.

use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::{Principal, Resource};
use gossip_cdn_service::buckets::{Bucket, BucketConfig};
use s3s::{S3Response, dto};

use super::errors::{ApiError, api_error};
use super::read::find;
use super::{Answer, Call, REGION, timestamp};

/// Most buckets of a page, as in S3.
const MAX_BUCKETS: usize = 10_000;

impl Call {
    /// The bucket of that name. If it is missing but the node's settings name it, it is created.
    pub(super) async fn bucket(&self, name: &str) -> Result<Bucket, ApiError> {
        let buckets = &self.service.buckets;
        match buckets.find(self.freshness(), name).await {
            Err(Error::UnknownBucket) if self.service.settings.buckets.iter().any(|implicit| implicit == name) => {
                buckets.make_if_unknown(&Principal::Admin, name).await?;
                Ok(buckets.find(self.freshness(), name).await?)
            }
            found => Ok(found?),
        }
    }

    /// The owner of all buckets here.
    pub(super) fn owner(&self) -> dto::Owner {
        let id = format!("{:012}", self.service.buckets.owner.0);
        dto::Owner { display_name: Some(id.clone()), id: Some(id) }
    }

    /// Whether the request's canned access control list is the public one.
    fn wants_public(&self) -> Result<bool, ApiError> {
        match self.header("x-amz-acl") {
            Some("private") => Ok(false),
            Some("public-read") => Ok(true),
            _ => Err(api_error!(NotImplemented, "Only the canned ACLs private and public-read are supported.")),
        }
    }

    async fn grants(&self, bucket: &str, key: &str) -> Result<Vec<dto::Grant>, ApiError> {
        let grant = |kind, dto::Owner { display_name, id }, uri, permission| dto::Grant {
            grantee: Some(dto::Grantee { type_: dto::Type::from_static(kind), display_name, id, uri, email_address: None }),
            permission: Some(dto::Permission::from_static(permission)),
        };
        let everybody = Some("http://acs.amazonaws.com/groups/global/AllUsers".to_owned());
        let public = self.bucket(bucket).await?.config.is_public(key).then(|| grant("Group", dto::Owner::default(), everybody, "READ"));
        Ok(public.into_iter().chain([grant("CanonicalUser", self.owner(), None, "FULL_CONTROL")]).collect())
    }
}

pub(super) async fn list_buckets(call: &Call, input: dto::ListBucketsInput) -> Answer<dto::ListBucketsOutput> {
    let dto::ListBucketsInput { continuation_token, max_buckets, prefix, .. } = input;
    let limit = max_buckets.and_then(|most| most.try_into().ok()).unwrap_or(MAX_BUCKETS).clamp(1, MAX_BUCKETS);
    let (start, after) = (prefix.as_deref().unwrap_or_default(), continuation_token.unwrap_or_default());
    let found = call.service.buckets_of(&call.principal(), call.freshness(), (start, &after, limit + 1)).await?;
    let continuation_token = found.get(limit).map(|_| found[limit - 1].name.clone());
    let listed = |bucket: Bucket| dto::Bucket { name: Some(bucket.name), creation_date: timestamp(bucket.created), bucket_region: None };
    let buckets = Some(found.into_iter().take(limit).map(listed).collect());
    Ok(S3Response::new(dto::ListBucketsOutput { buckets, continuation_token, owner: Some(call.owner()), prefix }))
}

/// Succeeds also if the bucket is there, because rclone creates it before every upload.
pub(super) async fn create_bucket(call: &Call, input: dto::CreateBucketInput) -> Answer<dto::CreateBucketOutput> {
    let name = &input.bucket;
    Object::new(name, "").validate().map_err(Error::Object)?;
    if input.object_lock_enabled_for_bucket == Some(true) {
        return Err(api_error!(NotImplemented, "This node does not support Object Lock."));
    }
    let is_public = input.acl.is_some_and(|acl| !acl.as_str().is_empty()) && call.wants_public()?;
    if is_public {
        call.may(Right::Admin, Resource::Bucket(name))?;
    }
    call.service.buckets.make(&call.principal(), name, |config| config.set_public("", is_public)).await?;
    Ok(S3Response::new(dto::CreateBucketOutput { location: Some(format!("/{name}")) }))
}

pub(super) async fn head_bucket(call: &Call, input: dto::HeadBucketInput) -> Answer<dto::HeadBucketOutput> {
    call.bucket(&input.bucket).await?;
    Ok(S3Response::new(dto::HeadBucketOutput { bucket_region: Some(REGION.to_owned()), ..Default::default() }))
}

pub(super) async fn delete_bucket(call: &Call, input: dto::DeleteBucketInput) -> Answer<dto::DeleteBucketOutput> {
    call.service.buckets.remove(&call.principal(), &input.bucket).await?;
    Ok(S3Response::new(Default::default()))
}

pub(super) async fn get_bucket_location(call: &Call, input: dto::GetBucketLocationInput) -> Answer<dto::GetBucketLocationOutput> {
    call.bucket(&input.bucket).await?;
    Ok(S3Response::new(dto::GetBucketLocationOutput { location_constraint: Some(dto::BucketLocationConstraint::from_static(REGION)) }))
}

/// Says that versioning is off.
pub(super) async fn get_bucket_versioning(call: &Call, input: dto::GetBucketVersioningInput) -> Answer<dto::GetBucketVersioningOutput> {
    call.bucket(&input.bucket).await.map(|_| S3Response::new(Default::default()))
}

/// Says that object lock is off.
pub(super) async fn get_object_lock_configuration(
    call: &Call,
    input: dto::GetObjectLockConfigurationInput,
) -> Answer<dto::GetObjectLockConfigurationOutput> {
    call.bucket(&input.bucket).await.and(Err(api_error!(ObjectLockConfigurationNotFoundError, "This node does not support Object Lock.")))
}

pub(super) async fn get_bucket_acl(call: &Call, input: dto::GetBucketAclInput) -> Answer<dto::GetBucketAclOutput> {
    Ok(S3Response::new(dto::GetBucketAclOutput { grants: Some(call.grants(&input.bucket, "").await?), owner: Some(call.owner()) }))
}

pub(super) async fn put_bucket_acl(call: &Call, input: dto::PutBucketAclInput) -> Answer<dto::PutBucketAclOutput> {
    let is_public = call.wants_public()?;
    let change = |config: &mut BucketConfig| {
        config.set_public("", is_public);
        Ok(())
    };
    call.service.buckets.configure(&input.bucket, change).await?;
    Ok(S3Response::new(Default::default()))
}

pub(super) async fn get_object_acl(call: &Call, input: dto::GetObjectAclInput) -> Answer<dto::GetObjectAclOutput> {
    let dto::GetObjectAclInput { bucket, key, version_id, .. } = input;
    find(call, &bucket, &key, version_id.as_deref()).await?;
    Ok(S3Response::new(dto::GetObjectAclOutput {
        grants: Some(call.grants(&bucket, &key).await?),
        owner: Some(call.owner()),
        request_charged: None,
    }))
}

/// Succeeds if the object is already as the client wants it.
pub(super) async fn put_object_acl(call: &Call, input: dto::PutObjectAclInput) -> Answer<dto::PutObjectAclOutput> {
    let dto::PutObjectAclInput { bucket, key, version_id, .. } = input;
    // This operation needs the create right, but only reads.
    call.service.barriers.before_read(call.freshness(), Resource::Bucket(&bucket)).await?;
    find(call, &bucket, &key, version_id.as_deref()).await?;
    if call.wants_public()? != call.bucket(&bucket).await?.config.is_public(&key) {
        return Err(api_error!(NotImplemented, "Objects inherit the ACL of their bucket. Change the bucket's ACL, or use another bucket."));
    }
    Ok(S3Response::new(Default::default()))
}
