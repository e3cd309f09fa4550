//! Who may do what at the S3 API. The rights are those of [`crate::http::auth`].
//!
//! 1. Everybody may read and list the objects of a public bucket.
//! 2. A stranger's web page cannot sign with a secret. So such requests may use any host name and come from any origin.
//!    All others must pass the node's guards.

use actix_web::http::Method;
use gossip_cdn_protocol::grant::Right;
use s3s::S3Result;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::host::{S3Host, VirtualHost};
use send_wrapper::SendWrapper;

use super::errors::{Failure, failure};
use super::{Call, Door, elsewhere, screening};
use crate::http::auth::{self, Denial, Signer};

/// The operations that a public bucket allows to everybody.
const PUBLIC: [&str; 6] = ["GetObject", "HeadObject", "ListObjects", "ListObjectsV2", "HeadBucket", "GetBucketLocation"];

#[async_trait::async_trait]
impl S3Auth for Door {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        SendWrapper::new(self.0.secret_of(access_key)).await.map_err(|failure| self.0.named(failure))
    }
}

#[async_trait::async_trait]
impl S3Access for Door {
    async fn check(&self, asked: &mut S3AccessContext<'_>) -> S3Result<()> {
        SendWrapper::new(self.0.admit(asked)).await.map_err(|failure| self.0.named(failure))
    }
}

impl S3Host for Door {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        Ok(self.0.guards.hosts.subdomain(host).into_iter().fold(VirtualHost::new(host), VirtualHost::with_bucket))
    }
}

impl Call {
    /// Checks that the client has a right.
    pub(super) fn may(&self, right: Right) -> Result<(), Failure> {
        auth::may(&self.request, &self.context.settings, right).map_err(|denial| {
            if matches!(denial, Denial::NoToken(_) | Denial::WriteToken { .. }) {
                return failure!(AccessDenied, "This request needs a key pair with the {} right. Ask the node's operator.", right.name());
            }
            denial.into()
        })
    }

    async fn secret_of(&self, access_key: &str) -> Result<SecretKey, Failure> {
        let signer = Signer::of(&self.context, access_key).await?.ok_or_else(|| {
            failure!(InvalidAccessKeyId, "This node does not know that access key. docs/s3.md lists the key pairs that a node takes.")
        })?;
        Ok(self.signer.get_or_init(|| signer).secret.as_str().into())
    }

    /// Runs after the signature was checked, and before the body is read.
    async fn admit(&self, asked: &S3AccessContext<'_>) -> Result<(), Failure> {
        let (operation, bucket) = (asked.s3_op().name(), asked.s3_path().get_bucket_name());
        let is_proven = asked.credentials().and(self.signer.get()).is_some_and(|signer| signer.vouch_for(&self.request));
        if !is_proven {
            self.pass_guards()?;
        }
        let allowed = self.may_do(operation);
        let is_public = match bucket.filter(|_| PUBLIC.contains(&operation) && !(is_proven && allowed.is_ok())) {
            Some(bucket) => self.context.buckets.bucket(bucket)?.is_some_and(|bucket| bucket.is_public),
            None => false,
        };
        let is_welcome = self.header("origin").is_some_and(|origin| self.guards.origins.allow(origin, ""));
        self.is_shared.set(is_proven || is_public || is_welcome);
        if let Err(failure) = allowed {
            return if is_public { Ok(()) } else { Err(failure) };
        }
        if ["PutObject", "CopyObject", "DeleteObject", "CreateBucket", "DeleteBucket"].contains(&operation) {
            screening::check_plain(self)?;
        }
        if self.header("x-amz-expected-bucket-owner").is_some_and(|owner| Some(owner) != self.owner().id.as_deref()) {
            return Err(failure!(AccessDenied, "The bucket has another owner than the request expects."));
        }
        // The node makes this bucket at its first use. At the start it may not have heard yet that the bucket is there.
        if let Some(first) = self.context.settings.bucket.as_deref().filter(|first| bucket.is_none_or(|bucket| bucket == *first)) {
            Box::pin(self.context.buckets.make(first)).await?;
        }
        match self.parameter("uploadId") {
            Some(id) => Box::pin(elsewhere::pass_on(self, id)).await,
            None => Ok(()),
        }
    }

    fn may_do(&self, operation: &str) -> Result<(), Failure> {
        match operation {
            // Clients call these before or during an upload.
            "HeadBucket" | "GetBucketLocation" | "ListParts" => self.may(Right::Write).or_else(|_| self.may(Right::Read)),
            "CopyObject" | "UploadPartCopy" | "PutBucketAcl" => self.may(Right::Write).and(self.may(Right::Read)),
            _ if operation.starts_with("Delete") => self.may(Right::Delete),
            _ if [Method::GET, Method::HEAD].contains(self.request.method()) => self.may(Right::Read),
            _ => self.may(Right::Write),
        }
    }

    fn pass_guards(&self) -> Result<(), Failure> {
        let (guards, head) = (&self.guards, self.request.head());
        let names_bucket = self.header("host").and_then(|host| guards.hosts.subdomain(host)).is_some();
        let host = if names_bucket { Ok(()) } else { guards.hosts.check(head) };
        host.and_then(|()| guards.origins.check(head)).map_err(|problem| Failure::of_problem(&problem))
    }
}
