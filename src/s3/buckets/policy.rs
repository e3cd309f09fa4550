//! Implements the operations on the policy of a bucket.

use gossip_cdn_protocol::model::grant::policy::Policy;
use s3s::{S3Response, dto};

use crate::errors::{ApiError, api_error};
use crate::request::Call;
use crate::response::OperationResult;

pub(crate) async fn get_bucket_policy(
    call: &Call,
    input: dto::GetBucketPolicyInput,
) -> OperationResult<dto::GetBucketPolicyOutput> {
    let Some(policy) = call.bucket(&input.bucket).await?.config.policy else {
        return Err(ApiError::no_setting("NoSuchBucketPolicy", "policy"));
    };
    Ok(S3Response::new(dto::GetBucketPolicyOutput {
        policy: Some(policy.text().to_owned()),
    }))
}

/// Reports a bucket as public if its settings or its policy open any part of it to everybody.
pub(crate) async fn get_bucket_policy_status(
    call: &Call,
    input: dto::GetBucketPolicyStatusInput,
) -> OperationResult<dto::GetBucketPolicyStatusOutput> {
    let config = call.bucket(&input.bucket).await?.config;
    let has_public_prefix = !config.public_prefixes(&input.bucket).is_empty();
    let has_public_policy = config.has_public_policy() && !config.access_block().ignore_policy;
    let is_public = Some(has_public_prefix || has_public_policy);
    Ok(S3Response::new(dto::GetBucketPolicyStatusOutput {
        policy_status: Some(dto::PolicyStatus { is_public }),
    }))
}

pub(crate) async fn put_bucket_policy(
    call: &Call,
    input: dto::PutBucketPolicyInput,
) -> OperationResult<dto::PutBucketPolicyOutput> {
    let policy = Policy::of_bucket(&input.bucket, &input.policy)
        .map_err(|why| api_error!(MalformedPolicy, "The policy was not stored: {why}."))?;
    call.replace_setting(&input.bucket, "policy", Some(policy), |config| {
        &mut config.policy
    })
    .await
}

pub(crate) async fn delete_bucket_policy(
    call: &Call,
    input: dto::DeleteBucketPolicyInput,
) -> OperationResult<dto::DeleteBucketPolicyOutput> {
    call.replace_setting(&input.bucket, "policy", None, |config| &mut config.policy)
        .await
}
