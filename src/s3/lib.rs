//! The S3-compatible API. It is served on the same port as the native HTTP API.
//!
//! The `s3s` crate parses requests and writes the XML responses. It also verifies AWS Signature Version 4 (SigV4) and
//! Version 2, including presigned URLs; the `access` module describes the steps. This crate implements each S3
//! operation by calling [`gossip_cdn_service`].
//!
//! 1. The S3 API and the native HTTP API share the same paths. A request goes to this API if it looks like an S3
//!    request, whatever its path: see [`is_s3`].
//! 2. The response status is sent only after the operation has finished. In contrast, Amazon S3 may send 200 and then
//!    an error, which some clients overlook.
//! 3. An unsupported operation gets 501, and so does an unsupported option such as encryption.
//!
//! | module | contents |
//! |---|---|
//! | `bridge`, `frames` | conversion between actix-web and `s3s` |
//! | `validation`, `access`, `login` | request validation; signatures and access control; failed logins |
//! | `xml`, `caching` | digests of XML request bodies; what shared caches may store |
//! | `buckets`, `list` | buckets, and lists of their keys |
//! | `read`, `write`, `copy`, `conditions`, `checksums` | objects |
//! | `multipart`, `completion`, `layout` | multipart uploads |
//! | `forward` | requests that run at the node that has their bytes |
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
mod frames;
mod layout;
mod list;
mod login;
mod multipart;
mod read;
mod validation;
mod write;
mod xml;

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use actix_web::web::{Bytes, Data};
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::grant::scope::Right;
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
use self::errors::ApiError;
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
    xml: Cell<Option<Bytes>>,
    service: Data<Service>,
    guards: Data<Guards>,
    /// The bucket that the request names, once it is authorized.
    bucket_name: OnceCell<String>,
    /// The access key that the request names.
    access_key: OnceCell<KnownKey>,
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
    /// An answer that replaces that of `s3s`.
    answer: Cell<Option<HttpResponse>>,
}

/// A call as `s3s` sees it. That crate demands `Send`, but starts no task, so everything stays on the server's thread.
#[derive(Clone)]
struct Api(SendWrapper<Rc<Call>>);

macro_rules! operations {
    ($($module:ident::$name:ident($input:ident) -> $output:ident: $right:ident on $on:ident;)*) => {
        /// The right that each operation needs, and on what, by the name of the operation's input type.
        const OPERATIONS: &[(&str, Right, On)] = &[$((stringify!($input), Right::$right, On::$on)),*];

        #[async_trait::async_trait]
        impl s3s::S3 for Api {
            $(async fn $name(&self, request: S3Request<dto::$input>) -> S3Result<S3Response<dto::$output>> {
                self.0.trailers.set(request.trailing_headers);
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
    buckets::get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput: Read on PartOfBucket;
    buckets::get_object_lock_configuration(GetObjectLockConfigurationInput) -> GetObjectLockConfigurationOutput: Read on PartOfBucket;
    buckets::get_bucket_acl(GetBucketAclInput) -> GetBucketAclOutput: Read on Bucket;
    buckets::put_bucket_acl(PutBucketAclInput) -> PutBucketAclOutput: Admin on Bucket;
    buckets::get_object_acl(GetObjectAclInput) -> GetObjectAclOutput: Read on Object;
    buckets::put_object_acl(PutObjectAclInput) -> PutObjectAclOutput: Create on Object;
    list::list_objects(ListObjectsInput) -> ListObjectsOutput: Read on Listing;
    list::list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output: Read on Listing;
    list::list_object_versions(ListObjectVersionsInput) -> ListObjectVersionsOutput: Read on Listing;
    list::list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput: Create on Listing;
    read::get_object(GetObjectInput) -> GetObjectOutput: Read on Object;
    read::head_object(HeadObjectInput) -> HeadObjectOutput: Read on Object;
    read::get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput: Read on Object;
    read::get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput: Read on Object;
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
    OPERATIONS.iter().find_map(|&(input, right, on)| Some((input.strip_suffix("Input").filter(|name| *name == operation)?, right, on)))
}

impl Call {
    /// A header of the request, if it is text.
    fn header(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.request.headers().get(name)?.as_bytes()).ok()
    }

    /// A parameter of the request's query, decoded.
    fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    /// The client that the pools charge.
    fn client(&self) -> Client {
        request::client_of(&self.request)
    }

    /// Reserves `bytes` of memory until the end of the request, unless some has been reserved already.
    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        if self.memory.get().is_none() {
            let permit = self.service.pools.admit_body(self.client(), bytes)?;
            self.memory.get_or_init(|| permit);
        }
        Ok(())
    }

    fn now(&self) -> WallTime {
        (self.service.wall)()
    }
}

/// A time in whole seconds, so that lists and headers agree.
fn seconds(time: WallTime) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(time.0 / 1000)
}

fn timestamp(time: WallTime) -> Option<Timestamp> {
    Some(seconds(time).into())
}
