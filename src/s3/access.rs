//! Authenticates and authorizes S3 requests, which are signed with AWS Signature Version 4 (SigV4) or Version 2.
//!
//! A signature is either in the `Authorization` header or in the query of a presigned URL. It is verified in these
//! steps:
//!
//! 1. [`crate::validation`] makes three checks. A SigV4 signature must cover the required `x-amz-*` headers. A
//!    presigned SigV4 URL must be valid for at most a week. With a SigV2 `Authorization` header, the request's date
//!    must be within 15 minutes of the node's clock.
//! 2. The `s3s` crate calls `get_secret_key` in this module to look up the secret of the request's access key.
//! 3. `s3s` recomputes the signature (an HMAC of the canonical request) with that secret, and compares it with the
//!    client's. Signed chunks of an `aws-chunked` body are verified later, as they arrive.
//! 4. `s3s` calls `check` in this module, which maps the operation to the rights that it needs.
//!    [`gossip_cdn_service::auth`] decides whether the client has those rights.
//!
//! Everybody may read and list the objects of a public bucket, without a signature.
//!
//! A request signed with a secret key may use any host name and come from any origin, because a malicious web page
//! cannot forge the signature. Unsigned requests, and requests signed with the publicly known default key pair, must
//! pass the checks against DNS rebinding and cross-site request forgery.

use actix_web::http::Method;
use gossip_cdn_protocol::model::grant::Right;
use gossip_cdn_server::transport::Transport;
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::{Denial, Exposure, Principal, Resource};
use s3s::S3Result;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::host::{S3Host, VirtualHost};
use send_wrapper::SendWrapper;

use super::errors::{ApiError, api_error};
use super::{Api, Call, forward, validation};

/// The operations that a public bucket allows to everybody.
const PUBLIC: [&str; 6] = ["GetObject", "HeadObject", "ListObjects", "ListObjectsV2", "HeadBucket", "GetBucketLocation"];

#[async_trait::async_trait]
impl S3Auth for Api {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        SendWrapper::new(self.0.secret_of(access_key)).await.map_err(|error| self.0.with_request_id(error))
    }
}

#[async_trait::async_trait]
impl S3Access for Api {
    async fn check(&self, asked: &mut S3AccessContext<'_>) -> S3Result<()> {
        SendWrapper::new(self.0.admit(asked)).await.map_err(|error| self.0.with_request_id(error))
    }
}

impl S3Host for Api {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        Ok(self.0.guards.hosts.subdomain(host).into_iter().fold(VirtualHost::new(host), VirtualHost::with_bucket))
    }
}

impl Call {
    /// Checks that the client has a right on a resource.
    pub(super) fn may(&self, right: Right, resource: Resource<'_>) -> Result<Exposure, ApiError> {
        self.service.authorize(&self.principal.get(), right, resource).map_err(|error| {
            if matches!(error, Error::Denied(Denial::NoToken(_) | Denial::WriteToken { .. })) {
                return api_error!(AccessDenied, "This request needs a key pair with the {} right. Ask the node's operator.", right.name());
            }
            error.into()
        })
    }

    async fn secret_of(&self, access_key: &str) -> Result<SecretKey, ApiError> {
        let known = self.service.access_key(access_key).await?.ok_or_else(|| {
            api_error!(InvalidAccessKeyId, "The access key does not exist on this node. See docs/s3.md for the accepted key pairs.")
        })?;
        Ok(self.access_key.get_or_init(|| known).secret.as_str().into())
    }

    /// Runs after the signature was checked, and before the body is read.
    async fn admit(&self, asked: &S3AccessContext<'_>) -> Result<(), ApiError> {
        let (operation, bucket, owner) = (asked.s3_op().name(), asked.s3_path().get_bucket_name(), self.service.buckets.owner);
        let proven = asked.credentials().and(self.access_key.get()).and_then(|key| key.principal);
        self.principal.set(proven.unwrap_or_else(|| Principal::anonymous(Transport::of(&self.request).looks_local)));
        let is_proven = proven.is_some();
        if !is_proven {
            self.pass_guards()?;
        }
        let in_bucket =
            |bucket| asked.s3_path().get_object_key().map_or(Resource::Bucket(owner, bucket), |key| Resource::Key(owner, bucket, key));
        let resource = bucket.map_or(Resource::Node, in_bucket);
        let allowed = self.may_do(operation, resource);
        let is_public = PUBLIC.contains(&operation)
            && !(is_proven && allowed.is_ok())
            && bucket.is_some()
            && self.may(Right::Read, resource).is_ok_and(|exposure| exposure == Exposure::Public);
        let is_welcome = self.header("origin").is_some_and(|origin| self.guards.origins.allow(origin, ""));
        self.is_shared.set(is_proven || is_public || is_welcome);
        if let Err(error) = allowed {
            return if is_public { Ok(()) } else { Err(error) };
        }
        if ["PutObject", "CopyObject", "DeleteObject", "CreateBucket", "DeleteBucket"].contains(&operation) {
            validation::check_plain(self)?;
        }
        if self.header("x-amz-expected-bucket-owner").is_some_and(|owner| Some(owner) != self.owner().id.as_deref()) {
            return Err(api_error!(AccessDenied, "The bucket owner does not match the expected owner in the request."));
        }
        // The node makes this bucket at its first use. At the start it may not have heard yet that the bucket is there.
        if let Some(first) = self.service.settings.bucket.as_deref().filter(|first| bucket.is_none_or(|bucket| bucket == *first)) {
            Box::pin(self.service.buckets.make(first)).await?;
        }
        match self.parameter("uploadId") {
            Some(id) => Box::pin(forward::pass_on(self, id)).await,
            None => Ok(()),
        }
    }

    /// Checks the rights that an operation needs. It reads with the right on the node, which a public bucket does not
    /// give.
    fn may_do(&self, operation: &str, resource: Resource<'_>) -> Result<Exposure, ApiError> {
        let may_read = || self.may(Right::Read, Resource::Node);
        match operation {
            // Clients call these before or during an upload.
            "HeadBucket" | "GetBucketLocation" | "ListParts" => self.may(Right::Write, resource).or_else(|_| may_read()),
            "CopyObject" | "UploadPartCopy" | "PutBucketAcl" => self.may(Right::Write, resource).and_then(|_| may_read()),
            _ if operation.starts_with("Delete") => self.may(Right::Delete, resource),
            _ if [Method::GET, Method::HEAD].contains(self.request.method()) => may_read(),
            _ => self.may(Right::Write, resource),
        }
    }

    fn pass_guards(&self) -> Result<(), ApiError> {
        let (guards, head) = (&self.guards, self.request.head());
        let names_bucket = self.header("host").and_then(|host| guards.hosts.subdomain(host)).is_some();
        let host = if names_bucket { Ok(()) } else { guards.hosts.check(head) };
        host.and_then(|()| guards.origins.check(head)).map_err(|problem| api_error!(AccessDenied, "{problem}"))
    }
}
