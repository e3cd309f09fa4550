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
//! | module | contents |
//! |---|---|
//! | `bridge`, `headers` | conversion between actix-web and `s3s`; the headers of every response |
//! | `marks`, `validation`, `access`, `login` | recognising and validating requests; signatures and access control; failed logins |
//! | `parameters` | the headers, query parameters and XML elements that each operation understands |
//! | `xml`, `caching` | digests of XML request bodies; what shared caches may store |
//! | `buckets`, `list` | buckets with their ACLs, policies, CORS, lifecycle rules and events; lists of their keys |
//! | `versions`, `tags` | versioning and object lock; tags |
//! | `read`, `write`, `copy`, `conditions`, `checksums` | objects |
//! | `multipart`, `completion` | multipart uploads |
//! | `forward` | the requests for eventual buckets that run at another node |
//! | `minio` | MinIO's health checks |
//! | `errors` | the error codes of S3 |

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
mod headers;
mod list;
mod login;
mod marks;
mod minio;
mod multipart;
mod parameters;
mod read;
mod tags;
mod validation;
mod versions;
mod write;
mod xml;

use std::cell::{Cell, OnceCell, RefCell};
use std::fmt::Display;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use actix_web::http::header::HeaderMap;
use actix_web::web::{Bytes, Data};
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::buckets::import::ImportHeader;
use gossip_cdn_server::body::Body;
use gossip_cdn_server::guard::Guards;
use gossip_cdn_server::pool::{Client, Permit};
use gossip_cdn_server::request;
use gossip_cdn_service::auth::{Exposure, KnownKey, Principal};
use gossip_cdn_service::barriers::Freshness;
use gossip_cdn_service::prefetch::Prefetch;
use gossip_cdn_service::{Error, Service};
use s3s::dto::{self, Timestamp};
use s3s::{S3Request, S3Response, S3Result};
use send_wrapper::SendWrapper;

use self::access::On;
pub use self::bridge::serve;
use self::bridge::utf8_headers::Verified;
pub use self::buckets::cors::Cors;
use self::buckets::{acl, cors, encryption, events, lifecycle, policy};
pub use self::errors::misdirected;
use self::errors::{ApiError, api_error};
pub use self::minio::MinioRequest;
pub use self::validation::{is_s3, may_be_forwarded};

/// The region that the node names. Clients may sign for any.
const REGION: &str = "gossip";

type Answer<T> = Result<S3Response<T>, ApiError>;

/// One request, and what the node has found out about it.
struct Call {
    request: HttpRequest,
    /// The names and values in its query, decoded.
    parameters: Vec<(String, String)>,
    body: Body,
    /// The body, if it is XML that has been received and verified.
    xml: OnceCell<Bytes>,
    /// The list of parts of an admitted completion, if it has checksums that `s3s` cannot parse.
    unparsed_parts: Cell<Option<String>>,
    service: Data<Service>,
    guards: Data<Guards>,
    /// The bucket that the request names, once it is authorized.
    bucket_name: OnceCell<String>,
    /// The key that it names, likewise.
    key: OnceCell<String>,
    /// The source of a copy, if it was not found. The error is then about the source.
    missing_source: OnceCell<dto::CopySource>,
    /// Present if it is the write of an import.
    import: OnceCell<ImportHeader>,
    /// The access key that the request names.
    access_key: OnceCell<KnownKey>,
    /// The sender, if it has sent its key in plain form instead of a signature.
    plain_sender: OnceCell<Principal>,
    /// The sender: anonymous until its signature has been checked.
    principal: RefCell<Principal>,
    /// How fresh its reads must be, once its sender is known.
    freshness: OnceCell<Freshness>,
    /// What was fetched for a download while it waited at its barrier.
    prefetch: Cell<Option<Prefetch>>,
    /// On how many nodes the object that it has written is known to be durable.
    copies: Cell<Option<usize>>,
    /// Who else may see the answer; private until the request is authorized.
    exposure: Cell<Exposure>,
    /// Whether the page that sent it may read the answer, whatever its origin.
    is_shared: Cell<bool>,
    /// Bytes of the body that `s3s` has taken and not passed on.
    buffered: Cell<usize>,
    /// The memory for a large body or chunk, once it has been reserved.
    memory: OnceCell<Permit>,
    /// The headers that follow the body. They can be taken once the body has been read.
    trailers: Cell<Option<s3s::TrailingHeaders>>,
    /// The fields of a POST form, which take the place of the request's headers.
    form: OnceCell<HeaderMap>,
    /// Further headers of the answer.
    answer_headers: RefCell<Vec<(&'static str, String)>>,
    /// The XML of a list, which replaces the body that `s3s` writes.
    document: Cell<Option<Bytes>>,
    /// An answer that replaces that of `s3s`.
    answer: Cell<Option<HttpResponse>>,
}

/// A call as `s3s` sees it. That crate demands `Send`, but starts no task, so everything stays on
/// the server's thread.
#[derive(Clone)]
struct Api(SendWrapper<Rc<Call>>);

macro_rules! operations {
    ($($module:ident::$name:ident($input:ident) -> $output:ident: $right:ident on $on:ident;)*) => {
        /// The right that each operation needs, and on what, by the name of the operation's input
        /// type.
        const OPERATIONS: &[(&str, Right, On)] = &[$((stringify!($input), Right::$right, On::$on)),*];

        #[async_trait::async_trait]
        impl s3s::S3 for Api {
            $(async fn $name(&self, request: S3Request<dto::$input>) -> S3Result<S3Response<dto::$output>> {
                self.0.trailers.set(request.trailing_headers.or_else(|| request.extensions.get::<Verified>()?.trailers.clone()));
                SendWrapper::new(Box::pin($module::$name(&self.0, request.input))).await.map_err(|error| self.0.with_request_id(error))
            })*
        }
    };
}

operations! {
    buckets::list_buckets(ListBucketsInput) -> ListBucketsOutput: Read on AnyBucket;
    buckets::create_bucket(CreateBucketInput) -> CreateBucketOutput: Create on PartOfBucket;
    buckets::head_bucket(HeadBucketInput) -> HeadBucketOutput: Read on PartOfBucket;
    buckets::delete_bucket(DeleteBucketInput) -> DeleteBucketOutput: Delete on Bucket;
    buckets::get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput: Read on PartOfBucket;
    acl::get_bucket_acl(GetBucketAclInput) -> GetBucketAclOutput: Read on Bucket;
    acl::put_bucket_acl(PutBucketAclInput) -> PutBucketAclOutput: Admin on Bucket;
    acl::get_object_acl(GetObjectAclInput) -> GetObjectAclOutput: Read on Object;
    acl::put_object_acl(PutObjectAclInput) -> PutObjectAclOutput: Write on Object;
    acl::get_public_access_block(GetPublicAccessBlockInput) -> GetPublicAccessBlockOutput: Read on Bucket;
    acl::put_public_access_block(PutPublicAccessBlockInput) -> PutPublicAccessBlockOutput: Admin on Bucket;
    acl::delete_public_access_block(DeletePublicAccessBlockInput) -> DeletePublicAccessBlockOutput: Admin on Bucket;
    policy::get_bucket_policy(GetBucketPolicyInput) -> GetBucketPolicyOutput: Read on Bucket;
    policy::put_bucket_policy(PutBucketPolicyInput) -> PutBucketPolicyOutput: Admin on Bucket;
    policy::delete_bucket_policy(DeleteBucketPolicyInput) -> DeleteBucketPolicyOutput: Admin on Bucket;
    policy::get_bucket_policy_status(GetBucketPolicyStatusInput) -> GetBucketPolicyStatusOutput: Read on Bucket;
    cors::get_bucket_cors(GetBucketCorsInput) -> GetBucketCorsOutput: Read on Bucket;
    cors::put_bucket_cors(PutBucketCorsInput) -> PutBucketCorsOutput: Admin on Bucket;
    cors::delete_bucket_cors(DeleteBucketCorsInput) -> DeleteBucketCorsOutput: Admin on Bucket;
    encryption::get_bucket_encryption(GetBucketEncryptionInput) -> GetBucketEncryptionOutput: Read on Bucket;
    encryption::put_bucket_encryption(PutBucketEncryptionInput) -> PutBucketEncryptionOutput: Admin on Bucket;
    encryption::delete_bucket_encryption(DeleteBucketEncryptionInput) -> DeleteBucketEncryptionOutput: Admin on Bucket;
    lifecycle::get_bucket_lifecycle_configuration(GetBucketLifecycleConfigurationInput) -> GetBucketLifecycleConfigurationOutput: Read on Bucket;
    lifecycle::put_bucket_lifecycle_configuration(PutBucketLifecycleConfigurationInput) -> PutBucketLifecycleConfigurationOutput: Admin on Bucket;
    lifecycle::delete_bucket_lifecycle(DeleteBucketLifecycleInput) -> DeleteBucketLifecycleOutput: Admin on Bucket;
    events::get_bucket_notification_configuration(GetBucketNotificationConfigurationInput) -> GetBucketNotificationConfigurationOutput: Read on Bucket;
    events::put_bucket_notification_configuration(PutBucketNotificationConfigurationInput) -> PutBucketNotificationConfigurationOutput: Admin on Bucket;
    tags::get_bucket_tagging(GetBucketTaggingInput) -> GetBucketTaggingOutput: Read on Bucket;
    tags::put_bucket_tagging(PutBucketTaggingInput) -> PutBucketTaggingOutput: Admin on Bucket;
    tags::delete_bucket_tagging(DeleteBucketTaggingInput) -> DeleteBucketTaggingOutput: Admin on Bucket;
    tags::get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput: GetTags on Object;
    tags::put_object_tagging(PutObjectTaggingInput) -> PutObjectTaggingOutput: Write on Object;
    tags::delete_object_tagging(DeleteObjectTaggingInput) -> DeleteObjectTaggingOutput: Write on Object;
    versions::get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput: Read on PartOfBucket;
    versions::put_bucket_versioning(PutBucketVersioningInput) -> PutBucketVersioningOutput: Admin on Bucket;
    versions::get_object_lock_configuration(GetObjectLockConfigurationInput) -> GetObjectLockConfigurationOutput: Read on PartOfBucket;
    versions::put_object_lock_configuration(PutObjectLockConfigurationInput) -> PutObjectLockConfigurationOutput: Admin on Bucket;
    versions::get_object_retention(GetObjectRetentionInput) -> GetObjectRetentionOutput: Read on Object;
    versions::put_object_retention(PutObjectRetentionInput) -> PutObjectRetentionOutput: Lock on Object;
    versions::get_object_legal_hold(GetObjectLegalHoldInput) -> GetObjectLegalHoldOutput: Read on Object;
    versions::put_object_legal_hold(PutObjectLegalHoldInput) -> PutObjectLegalHoldOutput: Lock on Object;
    list::list_objects(ListObjectsInput) -> ListObjectsOutput: List on Listing;
    list::list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output: List on Listing;
    list::list_object_versions(ListObjectVersionsInput) -> ListObjectVersionsOutput: List on Listing;
    list::list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput: Create on Listing;
    read::get_object(GetObjectInput) -> GetObjectOutput: Read on Object;
    read::head_object(HeadObjectInput) -> HeadObjectOutput: Read on Object;
    read::get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput: Read on Object;
    write::put_object(PutObjectInput) -> PutObjectOutput: Create on Object;
    copy::copy_object(CopyObjectInput) -> CopyObjectOutput: Create on Object;
    write::delete_object(DeleteObjectInput) -> DeleteObjectOutput: Delete on Object;
    write::delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput: Delete on PartOfBucket;
    multipart::create_multipart_upload(CreateMultipartUploadInput) -> CreateMultipartUploadOutput: Create on Object;
    multipart::upload_part(UploadPartInput) -> UploadPartOutput: Create on Object;
    multipart::upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput: Create on Object;
    multipart::list_parts(ListPartsInput) -> ListPartsOutput: Create on Object;
    multipart::abort_multipart_upload(AbortMultipartUploadInput) -> AbortMultipartUploadOutput: Create on Object;
    completion::complete_multipart_upload(CompleteMultipartUploadInput) -> CompleteMultipartUploadOutput: Create on Object;
}

/// The name, the right and the scope of an operation; `None` if it is not implemented.
fn declared(operation: &str) -> Option<(&'static str, Right, On)> {
    OPERATIONS.iter().find_map(|&(input, right, on)| {
        Some((
            input
                .strip_suffix("Input")
                .filter(|name| *name == operation)?,
            right,
            on,
        ))
    })
}

impl Call {
    fn headers(&self) -> &HeaderMap {
        self.form.get().unwrap_or(self.request.headers())
    }

    /// A header that asks for something. The AWS SDK for JavaScript moves those into the query of a
    /// presigned URL.
    fn header_or_query(&self, name: &str) -> Option<&str> {
        let signed = self
            .parameter("X-Amz-Signature")
            .into_iter()
            .flat_map(|_| &self.parameters);
        signed
            .rev()
            .find(|(found, _)| found.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
            .or_else(|| self.header(name))
    }

    /// Adds a header to the answer, even if that is an error. It replaces an earlier one of that
    /// name.
    fn set_header(&self, name: &'static str, value: impl Display) {
        self.answer_headers
            .borrow_mut()
            .push((name, value.to_string()));
    }

    /// A header of the request, if it is text.
    fn header(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.headers().get(name)?.as_bytes()).ok()
    }

    /// A parameter of the request's query, decoded.
    fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters
            .iter()
            .find(|(found, _)| found == name)
            .map(|(_, value)| value.as_str())
    }

    /// The client that the pools charge.
    fn client(&self) -> Client {
        request::client_of(&self.request)
    }

    /// Reserves `bytes` of memory until the end of the request, unless some has been reserved
    /// already.
    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        if self.memory.get().is_none() {
            let permit = self.service.pools.admit_body(self.client(), bytes)?;
            self.memory.get_or_init(|| permit);
        }
        Ok(())
    }

    fn now(&self) -> WallTime {
        self.service.now()
    }
}

/// A time in whole seconds, so that lists and headers agree. The formats of dates end with the
/// year 9999.
fn seconds(time: WallTime) -> SystemTime {
    const LAST_SECOND: u64 = 253_402_300_799;
    SystemTime::UNIX_EPOCH + Duration::from_secs((time.0 / 1000).min(LAST_SECOND))
}

fn wall_time(time: &Timestamp) -> Result<WallTime, ApiError> {
    let mut text = Vec::new();
    let text = time
        .format(dto::TimestampFormat::EpochSeconds, &mut text)
        .ok()
        .and_then(|()| String::from_utf8(text).ok());
    let since =
        text.and_then(|text| Duration::try_from_secs_f64(text.parse::<f64>().ok()? + 0.0005).ok());
    since
        .and_then(|since| since.as_millis().try_into().ok())
        .map(WallTime)
        .ok_or_else(|| api_error!(InvalidArgument, "A date must be after 1970."))
}

fn exact_timestamp(time: WallTime) -> Option<Timestamp> {
    Some((seconds(time) + Duration::from_millis(time.0 % 1000)).into())
}

fn timestamp(time: WallTime) -> Option<Timestamp> {
    Some(seconds(time).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_time_in_a_record_can_be_shown_as_a_date() {
        assert_eq!(
            httpdate::fmt_http_date(seconds(WallTime(u64::MAX))),
            "Fri, 31 Dec 9999 23:59:59 GMT"
        );
        assert!(timestamp(WallTime(u64::MAX)).is_some());
    }
}
