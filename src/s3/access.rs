//! Authenticates and authorizes S3 requests, which are signed with AWS Signature Version 4 (SigV4)
//! or Version 2.
//!
//! A signature is either in the `Authorization` header or in the query of a presigned URL. It is
//! verified in these steps:
//!
//! 1. [`crate::validation`] makes three checks. A SigV4 signature must cover `Host` and the
//!    `x-amz-*` headers. A presigned URL must be valid for at most a week. By the network's
//!    time, a presigned URL must not have expired, and the date of any other request must be at
//!    most 15 minutes off.
//! 2. The `s3s` crate calls [`AccessCheck::secret_of`] to look up the secret of the request's
//!    access key.
//! 3. `s3s` recomputes the signature (an HMAC of the canonical request) with that secret, and
//!    compares it with the client's. Signed chunks of an `aws-chunked` body are verified later, as
//!    they arrive. For a SigV2 signature, [`sigv2`] takes the place of `s3s` in steps 2 and 3.
//! 4. `s3s` calls [`AccessCheck::admit`], which maps the operation to its action in a policy.
//!    [`gossip_cdn_service::auth`] decides whether the client may do that. An operation that reads
//!    also passes its read barrier here.
//!
//! A request without a signature gets what its bucket allows everybody.
//!
//! A request signed with a secret key may come from any origin, because a malicious web page cannot
//! forge the signature. Unsigned requests, requests with a plain key (HTTP Basic or a bearer
//! token), and requests signed with the publicly known key of an open node must pass the check
//! against cross-site request forgery. An open node also checks the host name, to prevent DNS
//! rebinding.

pub(crate) mod circumstances;
pub(crate) mod login;
pub(crate) mod sigv2;
pub(crate) mod sts;

use std::cell::OnceCell;
use std::rc::Rc;

use gossip_cdn_protocol::model::grant::policy::{Action, Circumstances};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::buckets::import::{DRY_RUN_HEADER, IMPORT_HEADER, ImportHeader};
use gossip_cdn_server::request::{self, note};
use gossip_cdn_service::auth::{Exposure, KnownKey, Principal, Resource};
use gossip_cdn_service::multipart::parse_id;
use s3s::path::S3Path;

use super::errors::{ApiError, access_error, api_error};
use super::request::{Call, Request};
use super::response::ReadableBy;
use super::{Operation, conditions, parameters, xml};

/// The part of a request on which an operation needs its right.
#[derive(Clone, Copy)]
pub(super) enum On {
    /// Any key will do, because the operation shows only the key's own buckets.
    AnyBucket,
    /// The whole bucket.
    Bucket,
    /// Any part of the bucket.
    PartOfBucket,
    /// The keys that start with the `prefix` parameter.
    Listing,
    /// The object in the path. A copy also checks its source.
    Object,
}

/// How a request says who has sent it.
#[derive(Clone, Copy)]
pub(crate) enum Credential<'a> {
    /// A signature that has been verified.
    Signature,
    /// A key in plain form, which has been authenticated as this principal.
    PlainKey(&'a Principal),
    Absent,
}

/// The access check of one request.
///
/// `s3s` runs the steps of the check as callbacks, and may then refuse the request itself. Its
/// errors say nothing of what the callbacks have found, so the two findings that every response
/// needs are stored here, each at most once.
pub(crate) struct AccessCheck {
    pub(crate) request: Rc<Request>,
    /// The access key with which the request claims to be signed. The signature may be wrong.
    named_key: OnceCell<KnownKey>,
    /// The id of that key, with its session token if it is a temporary one.
    key_id: OnceCell<String>,
    /// The session token in the fields of a form.
    pub(crate) form_token: OnceCell<String>,
    verdict: OnceCell<Verdict>,
}

/// What the access check has decided about the response to a request, whether it succeeds or fails.
pub(crate) struct Verdict {
    /// Whether shared caches may store the response.
    pub(crate) exposure: Exposure,
    pub(crate) readable_by: ReadableBy,
    /// The bucket in the request's URL, for the metrics and the details of an error.
    pub(crate) bucket: Option<String>,
    /// The key in the request's URL, for the details of an error.
    pub(crate) key: Option<String>,
}

impl AccessCheck {
    pub(crate) fn new(request: &Rc<Request>) -> Self {
        Self {
            request: Rc::clone(request),
            named_key: OnceCell::new(),
            key_id: OnceCell::new(),
            form_token: OnceCell::new(),
            verdict: OnceCell::new(),
        }
    }

    /// Returns whether the request claims to be signed with a key that the node knows.
    pub(crate) fn has_named_key(&self) -> bool {
        self.named_key.get().is_some()
    }

    /// Returns the id under which the service knows the key of a signed request.
    pub(crate) fn key_id(&self) -> &str {
        self.key_id.get().map_or("", String::as_str)
    }

    /// Returns what the access check has decided about the response: who may cache it, and which
    /// web pages may read it. A request that was refused before its sender was known gets the
    /// strictest verdict.
    pub(crate) fn verdict(&self) -> &Verdict {
        self.verdict.get_or_init(|| Verdict {
            exposure: Exposure::Private,
            readable_by: ReadableBy::SameOrigin,
            bucket: None,
            key: None,
        })
    }

    /// Authorizes a request and checks its parameters. Returns the call for its operation. `s3s`
    /// runs this after it has checked the signature, and before it reads the body.
    pub(crate) async fn admit(
        &self,
        credential: Credential<'_>,
        operation: &str,
        path: &S3Path,
    ) -> Result<Call, ApiError> {
        let request = &self.request;
        let bucket = path.get_bucket_name();
        let key = path.get_object_key();
        let login = self.log_in(credential, operation)?;
        let principal = login.principal.under(|| circumstances::of(request));
        let mut call = Call::new(request, principal);
        let authorized = call.authorize(operation, bucket, key).await;

        // Record who may read the response before failing, because a web page that may read a
        // success may also read a refusal.
        let exposure = *authorized.as_ref().unwrap_or(&Exposure::Private);
        let is_public = exposure == Exposure::Public && is_public_read(operation);
        let readable_by = if login.is_proven || is_public || has_allowed_origin(request) {
            ReadableBy::AnyOrigin
        } else {
            ReadableBy::SameOrigin
        };
        self.verdict.get_or_init(|| Verdict {
            exposure,
            readable_by,
            bucket: bucket.map(str::to_owned),
            key: key.map(str::to_owned),
        });
        authorized?;

        conditions::check(request, operation)?;
        parameters::check(request, parameters::table::of(operation))?;
        if let Some(bucket) = bucket
            && let Some(value) = request.headers().get(DRY_RUN_HEADER)
            && !value.is_empty()
        {
            let header = value.to_str().unwrap_or_default();
            call.dry_run = Some(
                Box::pin(call.bucket_for_dry_run(header, bucket))
                    .await?
                    .into(),
            );
        }
        if let Some(bucket) = bucket
            && let Some(header) = request.header(IMPORT_HEADER)
            && !header.is_empty()
        {
            call.import = Some(Box::pin(call.admit_import(header, bucket)).await?);
        }
        // Create the buckets that the node's settings name. An operation on an object leaves this
        // to `Call::bucket`, so that a read that finds its object need not read the bucket's
        // settings.
        if key.is_none() && call.dry_run.is_none() {
            call.create_implicit_buckets(bucket).await?;
        }
        if xml::is_body_of(operation) {
            call.xml = Box::pin(xml::receive(request, operation)).await?;
        }
        // A malformed upload id gets NoSuchUpload, even if `s3s` could not parse the request.
        if let Some(id) = request.parameter("uploadId") {
            parse_id(id)?;
        }
        Ok(call)
    }

    /// Records who may read the response to a form that is posted to `bucket`. Any web page may
    /// post a form, so any page may learn why it was refused.
    pub(crate) fn begin_form(&self, bucket: &str) {
        self.verdict.get_or_init(|| Verdict {
            exposure: Exposure::Private,
            readable_by: ReadableBy::AnyOrigin,
            bucket: Some(bucket.to_owned()),
            key: None,
        });
    }

    /// Authorizes a form whose signature is right or absent, and returns its call. A form needs the
    /// same right as a PutObject.
    pub(crate) async fn admit_form(
        &self,
        credential: Credential<'_>,
        bucket: &str,
        key: &str,
        field: impl Fn(&str) -> Option<String>,
    ) -> Result<Call, ApiError> {
        let login = self.log_in(credential, "PostObject")?;
        let principal = login.principal.under(|| Circumstances {
            acl: field("acl").or_else(|| field("x-amz-acl")),
            encryption: field("x-amz-server-side-encryption"),
            ..circumstances::of(&self.request)
        });
        let call = Call::new(&self.request, principal);
        call.authorize("PutObject", Some(bucket), Some(key)).await?;
        Ok(call)
    }
}

/// Returns whether `operation` only reads, and can be open to everybody.
fn is_public_read(operation: &str) -> bool {
    Operation::named(operation)
        .is_some_and(|Operation { action, .. }| action.is_reading() && action.can_be_public())
}

/// Returns whether the request comes from a page whose origin the operator has allowed.
fn has_allowed_origin(request: &Request) -> bool {
    request
        .header("origin")
        .is_some_and(|origin| request.guards.origins.allow(origin, ""))
}

impl Call {
    /// Checks that the client may do `action` on a resource. A write that needs the admin right is
    /// noted for the audit log, even if it is refused.
    pub(super) fn check_right(
        &self,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<Exposure, ApiError> {
        if action.right() == Right::Admin && !self.request.http.method().is_safe() {
            note(&self.request.http, |details| {
                details.action = Some(request::Action::Admin);
                details.object = resource.path();
            });
        }
        self.service
            .authorize(&self.principal, action, resource)
            .map_err(access_error)
    }

    /// Checks that the client may read a resource, after waiting until this node is as up to date
    /// as the read needs (a read barrier). Returns who else may see the response.
    pub(super) async fn check_read(&self, resource: Resource<'_>) -> Result<Exposure, ApiError> {
        self.service
            .authorize_fresh(
                &self.principal,
                &self.freshness,
                Action::GetObject,
                resource,
            )
            .await
            .map_err(access_error)
    }

    /// Parses the header of an import's write, and checks that an import into `bucket` is running.
    /// An import chooses dates and version ids, so it needs the admin right.
    async fn admit_import(&self, header: &str, bucket: &str) -> Result<ImportHeader, ApiError> {
        self.service
            .authorize_private(&self.principal, Action::Admin, Resource::Bucket(bucket))?;
        let import = serde_json::from_str(header).map_err(|error| {
            api_error!(InvalidArgument, "{IMPORT_HEADER} is not valid: {error}.")
        })?;
        if self.dry_run.is_none() && !self.bucket(bucket).await?.config.is_importing() {
            return Err(api_error!(
                InvalidBucketState,
                "No import into this bucket is running."
            ));
        }
        Ok(import)
    }

    /// Creates the buckets that the node's settings name, unless they exist: all of them, or `only`
    /// the one of that name. They are created on first use, because a node that starts may not have
    /// heard yet that they exist.
    async fn create_implicit_buckets(&self, only: Option<&str>) -> Result<(), ApiError> {
        for name in &self.service.settings.buckets {
            if only.is_none_or(|bucket| bucket == name) {
                let buckets = &self.service.buckets;
                buckets.make_if_unknown(&Principal::ADMIN, name).await?;
            }
        }
        Ok(())
    }

    /// Checks that the client has the right that `operation` needs on the bucket or the object
    /// `key`. Returns who else may see the response. Fails with NotImplemented for an unknown
    /// operation.
    async fn authorize(
        &self,
        operation: &str,
        bucket: Option<&str>,
        key: Option<&str>,
    ) -> Result<Exposure, ApiError> {
        // Only a few operations can work without an access key, and none with a wrong one.
        let supported = Operation::named(operation);
        let needs_key = match &supported {
            Some(known) => !known.action.can_be_public(),
            None => true,
        };
        if needs_key || self.principal.is_rejected() {
            self.principal
                .require_key()
                .map_err(|denial| access_error(denial.into()))?;
        }

        let Operation { action, on, .. } = supported
            .ok_or_else(|| api_error!(NotImplemented, "This node does not support {operation}."))?;
        let owner = self.service.buckets.owner;
        let resource = match (on, bucket, key) {
            (On::AnyBucket, None, None) => return Ok(Exposure::Private),
            (On::Bucket, Some(bucket), None) => Resource::Bucket(bucket),
            (On::PartOfBucket, Some(bucket), None) => Resource::PartOf(bucket),
            (On::Listing, Some(bucket), None) => {
                let prefix = self.request.parameter("prefix").unwrap_or_default();
                Resource::Listing(owner, bucket, prefix)
            }
            (On::Object, Some(bucket), Some(key)) => Resource::Object(owner, bucket, key),
            _ => {
                return Err(api_error!(
                    InvalidRequest,
                    "The path does not fit the operation {operation}."
                ));
            }
        };

        // A download may begin to fetch its range while it is being authorized.
        if operation == "GetObject" {
            let range_of = |size| {
                let range = s3s::dto::Range::parse(self.request.header("range")?).ok()?;
                range.check(size).ok()
            };
            let allowed = self
                .service
                .authorize_download(&self.principal, &self.freshness, resource, range_of)
                .await;
            let (exposure, prefetch) = allowed.map_err(access_error)?;
            self.prefetch.set(prefetch);
            return Ok(exposure);
        }
        // A read first lets this node catch up, as far as the request needs.
        if action.is_reading() {
            return self
                .service
                .authorize_fresh(&self.principal, &self.freshness, action, resource)
                .await
                .map_err(access_error);
        }
        self.check_right(action, resource)
    }
}
