//! Authenticates and authorizes S3 requests, which are signed with AWS Signature Version 4 (SigV4)
//! or Version 2.
//!
//! A signature is either in the `Authorization` header or in the query of a presigned URL. It is
//! verified in these steps:
//!
//! 1. [`crate::validation`] makes three checks. A SigV4 signature must cover `Host` and the
//!    `x-amz-*` headers. A presigned URL must be valid for at most a week. With a SigV2
//!    `Authorization` header, the request's date must be within 15 minutes of the node's clock.
//! 2. The `s3s` crate calls `get_secret_key` in this module to look up the secret of the request's
//!    access key.
//! 3. `s3s` recomputes the signature (an HMAC of the canonical request) with that secret, and
//!    compares it with the client's. Signed chunks of an `aws-chunked` body are verified later, as
//!    they arrive. A SigV2 signature gets this far only after [`sigv2`] has verified it in constant
//!    time.
//! 4. `s3s` calls `check` in this module, which maps the operation to the rights that it needs.
//!    [`gossip_cdn_service::auth`] decides whether the client has those rights. An operation that
//!    needs the read right also passes its read barrier here.
//!
//! Everybody may read public objects without a signature, and list them if their bucket is
//! listable.
//!
//! A request signed with a secret key may come from any origin, because a malicious web page cannot
//! forge the signature. Unsigned requests, requests with a plain key (HTTP Basic or a bearer
//! token), and requests signed with the publicly known key of an open node must pass the check
//! against cross-site request forgery. An open node also checks the host name, to prevent DNS
//! rebinding.

pub(crate) mod sigv2;

use gossip_cdn_protocol::model::grant::Invalid;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::buckets::import::IMPORT_HEADER;
use gossip_cdn_server::request::{Action, note};
use gossip_cdn_service::auth::{DEMO_KEY, DEMO_SECRET, Exposure, Principal, Resource};
use gossip_cdn_service::barriers::Freshness;
use s3s::S3Result;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::host::{S3Host, VirtualHost};
use send_wrapper::SendWrapper;

use super::bridge::utf8_headers::Verified;
use super::checksums::fields;
use super::errors::{ApiError, api_error, refusal};
use super::{Api, Call, conditions, declared, forward, parameters, validation, xml};

/// The only operations that a client without a key may call. What they ask for must also be public.
const PUBLIC: [&str; 6] = [
    "GetObject",
    "HeadObject",
    "ListObjects",
    "ListObjectsV2",
    "HeadBucket",
    "GetBucketLocation",
];

/// The operations that run on the node where their multipart upload began, if it is plain.
const FORWARDED: [&str; 5] = [
    "UploadPart",
    "UploadPartCopy",
    "ListParts",
    "AbortMultipartUpload",
    "CompleteMultipartUpload",
];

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

#[async_trait::async_trait]
impl S3Auth for Api {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        SendWrapper::new(self.0.secret_of(access_key))
            .await
            .map_err(|error| self.0.with_request_id(error))
    }
}

#[async_trait::async_trait]
impl S3Access for Api {
    async fn check(&self, asked: &mut S3AccessContext<'_>) -> S3Result<()> {
        let is_signed =
            asked.credentials().is_some() || asked.extensions_mut().get::<Verified>().is_some();
        SendWrapper::new(self.0.admit(asked, is_signed))
            .await
            .map_err(|error| self.0.with_request_id(error))
    }
}

impl S3Host for Api {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        Ok(self
            .0
            .guards
            .hosts
            .subdomain(host)
            .into_iter()
            .fold(VirtualHost::new(host), VirtualHost::with_bucket))
    }
}

impl Call {
    /// Checks that the client has a right on a resource.
    pub(super) fn may(&self, right: Right, resource: Resource<'_>) -> Result<Exposure, ApiError> {
        if right == Right::Admin && !self.request.method().is_safe() {
            note(&self.request, |details| {
                details.action = Some(Action::Admin)
            });
        }
        self.service
            .authorize(&self.principal.borrow(), right, resource)
            .map_err(refusal)
    }

    /// Checks that the client may read a resource, and passes the barrier that the read needs.
    pub(super) async fn may_read(&self, resource: Resource<'_>) -> Result<Exposure, ApiError> {
        self.service
            .authorize_fresh(&self.principal(), self.freshness(), Right::Read, resource)
            .await
            .map_err(refusal)
    }

    /// How fresh the reads of the request must be. Call it only after the signature was checked.
    pub(super) fn freshness(&self) -> &Freshness {
        self.freshness
            .get_or_init(|| Freshness::of(&self.principal.borrow()))
    }

    /// The sender of the request.
    pub(super) fn principal(&self) -> Principal {
        self.principal.borrow().clone()
    }

    pub(super) async fn secret_of(&self, access_key: &str) -> Result<SecretKey, ApiError> {
        let found = self.service.find_key(access_key).await?;
        if let Err(why) = found {
            Box::pin(self.on_invalid_id(access_key, why)).await;
        }
        let known = found.map_err(|why| match why {
            _ if !self.service.settings.is_locked => api_error!(
                InvalidAccessKeyId,
                "This node is open and has no keys of its own. Sign with the access key id \
                 {DEMO_KEY} and the secret {DEMO_SECRET}."
            ),
            Invalid::Revoked => api_error!(
                InvalidAccessKeyId,
                "This key was revoked. Ask for a new one."
            ),
            Invalid::Expired(_) | Invalid::Exposed => api_error!(
                InvalidAccessKeyId,
                "This key is no longer valid. Ask for a new one."
            ),
            Invalid::Unknown | Invalid::Foreign => {
                api_error!(
                    InvalidAccessKeyId,
                    "This node does not know that access key id. Check that the key is for this \
                     network."
                )
            }
        })?;
        Ok(self.access_key.get_or_init(|| known).secret.reveal().into())
    }

    /// Runs after the signature was checked, and before `s3s` reads the body.
    async fn admit(&self, asked: &S3AccessContext<'_>, is_signed: bool) -> Result<(), ApiError> {
        let operation = asked.s3_op().name();
        let bucket = asked.s3_path().get_bucket_name();
        let is_proven = self.log_in(is_signed, operation)?;
        let key = asked.s3_path().get_object_key();
        let allowed = self.authorize(operation, bucket, key).await;
        let is_public = PUBLIC.contains(&operation) && matches!(allowed, Ok(Exposure::Public));
        let is_welcome = self
            .header("origin")
            .is_some_and(|origin| self.guards.origins.allow(origin, ""));
        self.is_shared.set(is_proven || is_public || is_welcome);
        self.exposure.set(allowed?);
        conditions::check(self, operation)?;
        if let Some(bucket) = bucket {
            self.bucket_name.get_or_init(|| bucket.to_owned());
        }
        key.map(|key| self.key.get_or_init(|| key.to_owned()));
        parameters::check(self, parameters::table::of(operation))?;
        if let Some((header, bucket)) = self
            .header(IMPORT_HEADER)
            .filter(|header| !header.is_empty())
            .zip(bucket)
        {
            Box::pin(self.admit_import(header, bucket)).await?;
        }
        // The node creates these buckets on first use. At the start it may not have heard yet that
        // they exist. An operation on an object leaves this to `Call::bucket`, so a read that finds
        // its object reads no settings.
        for name in self
            .service
            .settings
            .buckets
            .iter()
            .filter(|name| key.is_none() && bucket.is_none_or(|bucket| bucket == *name))
        {
            self.service
                .buckets
                .make_if_unknown(&Principal::Admin, name)
                .await?;
        }
        if xml::is_body_of(operation) {
            Box::pin(xml::receive(self, operation)).await?;
        }
        if let Some(id) = self
            .parameter("uploadId")
            .filter(|_| FORWARDED.contains(&operation))
        {
            let completes = asked
                .s3_path()
                .as_object()
                .filter(|_| operation == "CompleteMultipartUpload");
            Box::pin(forward::pass_on(self, id, completes)).await?;
            if let Some(xml) = completes
                .and(self.xml.get())
                .and_then(|xml| fields::incoming_xml(xml))
            {
                self.unparsed_parts.set(Some(xml));
                return Err(api_error!(
                    NotImplemented,
                    "The bridge completes this upload, and replaces this error."
                ));
            }
        }
        Ok(())
    }

    /// An import chooses dates and version ids, so it needs the admin right.
    async fn admit_import(&self, header: &str, bucket: &str) -> Result<(), ApiError> {
        self.service.authorize_private(
            &self.principal(),
            Right::Admin,
            Resource::Bucket(bucket),
        )?;
        let import = serde_json::from_str(header).map_err(|error| {
            api_error!(InvalidArgument, "{IMPORT_HEADER} is not valid: {error}.")
        })?;
        if !self.bucket(bucket).await?.config.is_importing() {
            return Err(api_error!(
                InvalidBucketState,
                "No import into this bucket is running."
            ));
        }
        self.import.get_or_init(|| import);
        Ok(())
    }

    /// Sets the sender of a request whose signature is right or absent. Returns whether that proves
    /// who it is.
    fn log_in(&self, is_signed: bool, operation: &str) -> Result<bool, ApiError> {
        let signer = self
            .access_key
            .get()
            .filter(|_| is_signed)
            .map(|key| key.principal.clone());
        let sender = signer.as_ref().or(self.plain_sender.get());
        self.identify(sender, operation)?;
        validation::check_operation(self, operation, signer.is_some())?;
        let is_proven = signer.is_some() && self.service.settings.is_locked;
        self.principal
            .replace(sender.cloned().unwrap_or_else(|| self.service.anonymous()));
        if is_proven {
            Ok(true)
        } else {
            self.pass_guards().map(|()| false)
        }
    }

    /// Like [`Self::admit`], for a form whose signature is right or absent. It needs the same right
    /// as a PutObject.
    pub(super) async fn admit_form(
        &self,
        is_signed: bool,
        bucket: &str,
        key: &str,
    ) -> Result<(), ApiError> {
        self.log_in(is_signed, "PostObject")?;
        self.authorize("PutObject", Some(bucket), Some(key)).await?;
        self.bucket_name.get_or_init(|| bucket.to_owned());
        Ok(())
    }

    /// Checks the right that the operation has declared. An operation that has declared none is not
    /// implemented.
    async fn authorize(
        &self,
        operation: &str,
        bucket: Option<&str>,
        key: Option<&str>,
    ) -> Result<Exposure, ApiError> {
        if !PUBLIC.contains(&operation)
            || matches!(*self.principal.borrow(), Principal::Rejected(_))
        {
            self.principal
                .borrow()
                .require_key()
                .map_err(|denial| refusal(denial.into()))?;
        }
        let (_, right, on) = declared(operation)
            .ok_or_else(|| api_error!(NotImplemented, "This node does not support {operation}."))?;
        let owner = self.service.buckets.owner;
        let resource = match (on, bucket, key) {
            (On::AnyBucket, None, None) => return Ok(Exposure::Private),
            (On::Bucket, Some(bucket), None) => Resource::Bucket(bucket),
            (On::PartOfBucket, Some(bucket), None) => Resource::PartOf(bucket),
            (On::Listing, Some(bucket), None) => {
                Resource::Listing(owner, bucket, self.parameter("prefix").unwrap_or_default())
            }
            (On::Object, Some(bucket), Some(key)) => Resource::Object(owner, bucket, key),
            _ => {
                return Err(api_error!(
                    InvalidRequest,
                    "The path does not fit the operation {operation}."
                ));
            }
        };
        if operation == "GetObject" {
            let range_of = |size| {
                s3s::dto::Range::parse(self.header("range")?)
                    .ok()?
                    .check(size)
                    .ok()
            };
            let allowed = self
                .service
                .authorize_download(&self.principal(), self.freshness(), resource, range_of)
                .await;
            let (exposure, prefetch) = allowed.map_err(refusal)?;
            self.prefetch.set(prefetch);
            return Ok(exposure);
        }
        if right.is_reading() {
            return self
                .service
                .authorize_fresh(&self.principal(), self.freshness(), right, resource)
                .await
                .map_err(refusal);
        }
        self.may(right, resource)
    }

    fn pass_guards(&self) -> Result<(), ApiError> {
        let guards = &self.guards;
        let head = self.request.head();
        let names_bucket = self
            .header("host")
            .and_then(|host| guards.hosts.subdomain(host))
            .is_some();
        let host = if names_bucket || self.service.settings.is_locked {
            Ok(())
        } else {
            guards.hosts.check(head)
        };
        host.and_then(|()| guards.origins.check(head))
            .map_err(|problem| api_error!(AccessDenied, "{problem}"))
    }
}
