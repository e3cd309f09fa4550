//! The S3-compatible API. It is served on the same port as the native HTTP API.
//!
//! The `s3s` crate parses requests and writes the XML responses. It also verifies AWS Signature
//! Version 4 (SigV4) and Version 2, including presigned URLs; the `access` module describes the
//! steps. This crate implements each S3 operation by calling [`gossip_cdn_service`].
//!
//! 1. The S3 API and the native HTTP API share the same paths. A request goes to this API if it
//!    looks like an S3 request, whatever its path: see [`is_s3`].
//! 2. The response status is sent only after the operation has finished. In contrast, Amazon S3 may
//!    send 200 and then an error, which some clients overlook.
//! 3. An unsupported operation gets 501, and so does every S3 parameter that an operation has not
//!    declared.
//!
//! A request arrives as a `Request`. The access check makes a `Call` of it, which has the sender.
//! An operation is a function that reads a `Call` and its parsed input, and returns a response or
//! an error.
//!
//! The modules are:
//!
//! - `request`, `response`: what an operation gets, and what it returns.
//! - `bridge`: the connection between actix-web and `s3s`.
//! - `marks`, `validation`: recognising and validating requests.
//! - `access`: signatures, access control, failed logins, and temporary keys (STS).
//! - `parameters`: the headers, query parameters and XML elements that each operation understands.
//! - `xml`: XML request bodies and their digests.
//! - `caching`: what shared caches may store.
//! - `buckets`: buckets with their ACLs, policies, CORS rules, lifecycle rules and events.
//! - `list`: lists of keys, versions and uploads.
//! - `versions`, `tags`: versioning and object lock, and tags.
//! - `read`, `write`, `copy`, `conditions`, `checksums`: objects.
//! - `multipart`, `completion`: multipart uploads.
//! - `forward`: the requests for eventual buckets that run at another node.
//! - `minio`: MinIO's health checks.
//! - `errors`: the error codes of S3.

mod access;
mod bridge;
mod buckets;
mod caching;
mod checksums;
mod completion;
mod conditions;
mod copy;
mod errors;
mod forward;
mod list;
mod marks;
mod minio;
mod multipart;
mod parameters;
mod read;
mod request;
mod response;
mod tags;
mod validation;
mod versions;
mod write;
mod xml;

use std::time::{Duration, SystemTime};

use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::grant::policy::Action;
use s3s::dto::{self, Timestamp};
use s3s::{S3Request, S3Response, S3Result};
use send_wrapper::SendWrapper;

use self::access::On;
use self::bridge::hooks::Hooks;
pub use self::bridge::serve;
pub use self::buckets::cors::Cors;
use self::buckets::{acl, cors, encryption, events, lifecycle, policy};
use self::errors::{ApiError, api_error};
pub use self::errors::{misdirected, undecided};
pub use self::minio::MinioRequest;
use self::response::Substitute;
pub use self::validation::{is_s3, may_be_forwarded};
use self::write::delete;

/// The region that the node names. Clients may sign for any.
const REGION: &str = "gossip";

/// An operation that the node supports.
struct Operation {
    /// Its name in S3.
    name: &'static str,
    /// What a policy must allow.
    action: Action,
    /// On which resource it must allow that.
    on: On,
}

/// Declares the supported operations, each with the function that implements it and the action that
/// it is in a policy.
macro_rules! operations {
    ($(
        $module:ident::$name:ident($input:ident) -> $output:ident: $action:ident on $on:ident;
    )*) => {
        /// The name of each operation's input type, its action, and on what.
        const OPERATIONS: &[(&str, Action, On)] =
            &[$((stringify!($input), Action::$action, On::$on)),*];

        #[async_trait::async_trait]
        impl s3s::S3 for Hooks {$(
            async fn $name(
                &self,
                request: S3Request<dto::$input>,
            ) -> S3Result<S3Response<dto::$output>> {
                let call = self.take_call(request.trailing_headers, &request.extensions);
                let operation = SendWrapper::new(Box::pin($module::$name(&call, request.input)));
                let result = operation.await;
                Ok(result.unwrap_or_else(|error| Substitute::Error(error).into_response()))
            }
        )*}
    };
}

operations! {
    buckets::list_buckets(ListBucketsInput)
        -> ListBucketsOutput: ListAllMyBuckets on AnyBucket;
    buckets::create_bucket(CreateBucketInput)
        -> CreateBucketOutput: CreateBucket on PartOfBucket;
    buckets::head_bucket(HeadBucketInput)
        -> HeadBucketOutput: HeadBucket on PartOfBucket;
    buckets::delete_bucket(DeleteBucketInput)
        -> DeleteBucketOutput: DeleteBucket on Bucket;
    buckets::get_bucket_location(GetBucketLocationInput)
        -> GetBucketLocationOutput: GetBucketLocation on PartOfBucket;

    acl::get_bucket_acl(GetBucketAclInput)
        -> GetBucketAclOutput: GetBucketAcl on Bucket;
    acl::put_bucket_acl(PutBucketAclInput)
        -> PutBucketAclOutput: PutBucketAcl on Bucket;
    acl::get_object_acl(GetObjectAclInput)
        -> GetObjectAclOutput: GetObjectAcl on Object;
    acl::put_object_acl(PutObjectAclInput)
        -> PutObjectAclOutput: PutObjectAcl on Object;
    acl::get_public_access_block(GetPublicAccessBlockInput)
        -> GetPublicAccessBlockOutput: GetBucketPublicAccessBlock on Bucket;
    acl::put_public_access_block(PutPublicAccessBlockInput)
        -> PutPublicAccessBlockOutput: PutBucketPublicAccessBlock on Bucket;
    acl::delete_public_access_block(DeletePublicAccessBlockInput)
        -> DeletePublicAccessBlockOutput: PutBucketPublicAccessBlock on Bucket;

    policy::get_bucket_policy(GetBucketPolicyInput)
        -> GetBucketPolicyOutput: GetBucketPolicy on Bucket;
    policy::put_bucket_policy(PutBucketPolicyInput)
        -> PutBucketPolicyOutput: PutBucketPolicy on Bucket;
    policy::delete_bucket_policy(DeleteBucketPolicyInput)
        -> DeleteBucketPolicyOutput: DeleteBucketPolicy on Bucket;
    policy::get_bucket_policy_status(GetBucketPolicyStatusInput)
        -> GetBucketPolicyStatusOutput: GetBucketPolicyStatus on Bucket;

    cors::get_bucket_cors(GetBucketCorsInput)
        -> GetBucketCorsOutput: GetBucketCORS on Bucket;
    cors::put_bucket_cors(PutBucketCorsInput)
        -> PutBucketCorsOutput: PutBucketCORS on Bucket;
    cors::delete_bucket_cors(DeleteBucketCorsInput)
        -> DeleteBucketCorsOutput: PutBucketCORS on Bucket;

    encryption::get_bucket_encryption(GetBucketEncryptionInput)
        -> GetBucketEncryptionOutput: GetEncryptionConfiguration on Bucket;
    encryption::put_bucket_encryption(PutBucketEncryptionInput)
        -> PutBucketEncryptionOutput: PutEncryptionConfiguration on Bucket;
    encryption::delete_bucket_encryption(DeleteBucketEncryptionInput)
        -> DeleteBucketEncryptionOutput: PutEncryptionConfiguration on Bucket;

    lifecycle::get_bucket_lifecycle_configuration(GetBucketLifecycleConfigurationInput)
        -> GetBucketLifecycleConfigurationOutput: GetLifecycleConfiguration on Bucket;
    lifecycle::put_bucket_lifecycle_configuration(PutBucketLifecycleConfigurationInput)
        -> PutBucketLifecycleConfigurationOutput: PutLifecycleConfiguration on Bucket;
    lifecycle::delete_bucket_lifecycle(DeleteBucketLifecycleInput)
        -> DeleteBucketLifecycleOutput: PutLifecycleConfiguration on Bucket;

    events::get_bucket_notification_configuration(GetBucketNotificationConfigurationInput)
        -> GetBucketNotificationConfigurationOutput: GetBucketNotification on Bucket;
    events::put_bucket_notification_configuration(PutBucketNotificationConfigurationInput)
        -> PutBucketNotificationConfigurationOutput: PutBucketNotification on Bucket;

    tags::get_bucket_tagging(GetBucketTaggingInput)
        -> GetBucketTaggingOutput: GetBucketTagging on Bucket;
    tags::put_bucket_tagging(PutBucketTaggingInput)
        -> PutBucketTaggingOutput: PutBucketTagging on Bucket;
    tags::delete_bucket_tagging(DeleteBucketTaggingInput)
        -> DeleteBucketTaggingOutput: PutBucketTagging on Bucket;
    tags::get_object_tagging(GetObjectTaggingInput)
        -> GetObjectTaggingOutput: GetObjectTagging on Object;
    tags::put_object_tagging(PutObjectTaggingInput)
        -> PutObjectTaggingOutput: PutObjectTagging on Object;
    tags::delete_object_tagging(DeleteObjectTaggingInput)
        -> DeleteObjectTaggingOutput: DeleteObjectTagging on Object;

    versions::get_bucket_versioning(GetBucketVersioningInput)
        -> GetBucketVersioningOutput: GetBucketVersioning on PartOfBucket;
    versions::put_bucket_versioning(PutBucketVersioningInput)
        -> PutBucketVersioningOutput: PutBucketVersioning on Bucket;
    versions::get_object_lock_configuration(GetObjectLockConfigurationInput)
        -> GetObjectLockConfigurationOutput: GetBucketObjectLockConfiguration on PartOfBucket;
    versions::put_object_lock_configuration(PutObjectLockConfigurationInput)
        -> PutObjectLockConfigurationOutput: PutBucketObjectLockConfiguration on Bucket;
    versions::get_object_retention(GetObjectRetentionInput)
        -> GetObjectRetentionOutput: GetObjectRetention on Object;
    versions::put_object_retention(PutObjectRetentionInput)
        -> PutObjectRetentionOutput: PutObjectRetention on Object;
    versions::get_object_legal_hold(GetObjectLegalHoldInput)
        -> GetObjectLegalHoldOutput: GetObjectLegalHold on Object;
    versions::put_object_legal_hold(PutObjectLegalHoldInput)
        -> PutObjectLegalHoldOutput: PutObjectLegalHold on Object;

    list::list_objects(ListObjectsInput)
        -> ListObjectsOutput: ListBucket on Listing;
    list::list_objects_v2(ListObjectsV2Input)
        -> ListObjectsV2Output: ListBucket on Listing;
    list::list_object_versions(ListObjectVersionsInput)
        -> ListObjectVersionsOutput: ListBucketVersions on Listing;
    list::list_multipart_uploads(ListMultipartUploadsInput)
        -> ListMultipartUploadsOutput: ListBucketMultipartUploads on Listing;

    read::get_object(GetObjectInput)
        -> GetObjectOutput: GetObject on Object;
    read::head_object(HeadObjectInput)
        -> HeadObjectOutput: GetObject on Object;
    read::get_object_attributes(GetObjectAttributesInput)
        -> GetObjectAttributesOutput: GetObjectAttributes on Object;

    write::put_object(PutObjectInput)
        -> PutObjectOutput: CreateObject on Object;

    copy::copy_object(CopyObjectInput)
        -> CopyObjectOutput: CreateObject on Object;

    delete::delete_object(DeleteObjectInput)
        -> DeleteObjectOutput: DeleteObject on Object;
    delete::delete_objects(DeleteObjectsInput)
        -> DeleteObjectsOutput: DeleteObject on PartOfBucket;

    multipart::create_multipart_upload(CreateMultipartUploadInput)
        -> CreateMultipartUploadOutput: CreateObject on Object;
    multipart::upload_part(UploadPartInput)
        -> UploadPartOutput: CreateObject on Object;
    multipart::upload_part_copy(UploadPartCopyInput)
        -> UploadPartCopyOutput: CreateObject on Object;
    multipart::list_parts(ListPartsInput)
        -> ListPartsOutput: ListMultipartUploadParts on Object;
    multipart::abort_multipart_upload(AbortMultipartUploadInput)
        -> AbortMultipartUploadOutput: AbortOwnUpload on Object;

    completion::complete_multipart_upload(CompleteMultipartUploadInput)
        -> CompleteMultipartUploadOutput: CreateObject on Object;
}

impl Operation {
    /// Returns the operation with that name in S3, or `None` if the node does not support it.
    fn named(wanted_name: &str) -> Option<Self> {
        for &(input_type, action, on) in OPERATIONS {
            if let Some(name) = input_type.strip_suffix("Input")
                && name == wanted_name
            {
                return Some(Self { name, action, on });
            }
        }
        None
    }
}

/// Rounds a time down to whole seconds, so that lists and headers agree. The formats of dates end
/// with the year 9999, so a later time becomes the last second of that year.
fn whole_seconds(time: WallTime) -> SystemTime {
    const LAST_SECOND: u64 = 253_402_300_799;
    SystemTime::UNIX_EPOCH + Duration::from_secs((time.0 / 1000).min(LAST_SECOND))
}

/// Converts a date from a request, rounded to milliseconds. Fails if it is before 1970.
fn wall_time(time: &Timestamp) -> Result<WallTime, ApiError> {
    millis_since_epoch(time)
        .map(WallTime)
        .ok_or_else(|| api_error!(InvalidArgument, "A date must be after 1970."))
}

/// Returns the milliseconds from 1970 to a timestamp, or `None` if it is earlier.
fn millis_since_epoch(time: &Timestamp) -> Option<u64> {
    const HALF_A_MILLISECOND: f64 = 0.0005;

    // `s3s` reveals the value of a timestamp only as text, or as a type of the `time` crate.
    let mut text = Vec::new();
    time.format(dto::TimestampFormat::EpochSeconds, &mut text)
        .ok()?;
    let seconds: f64 = str::from_utf8(&text).ok()?.parse().ok()?;

    // `as_millis` rounds down, so add half a millisecond to round to the nearest.
    let duration = Duration::try_from_secs_f64(seconds + HALF_A_MILLISECOND).ok()?;
    duration.as_millis().try_into().ok()
}

/// Converts a time for an optional field of `s3s`, with its milliseconds.
fn exact_timestamp(time: WallTime) -> Option<Timestamp> {
    Some((whole_seconds(time) + Duration::from_millis(time.0 % 1000)).into())
}

/// Converts a time for an optional field of `s3s`, in whole seconds.
fn timestamp(time: WallTime) -> Option<Timestamp> {
    Some(whole_seconds(time).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_time_in_a_record_can_be_shown_as_a_date() {
        assert_eq!(
            httpdate::fmt_http_date(whole_seconds(WallTime(u64::MAX))),
            "Fri, 31 Dec 9999 23:59:59 GMT"
        );
        assert!(timestamp(WallTime(u64::MAX)).is_some());
    }
}
