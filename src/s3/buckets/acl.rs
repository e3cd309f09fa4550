//! Implements access control lists (ACLs) and the public access block.
//!
//! There is one owner, so an ACL says only whether everybody may read. Any other grant is refused.

use gossip_cdn_protocol::model::bucket::access::PublicAccessBlock;
use gossip_cdn_protocol::model::object::Acl;
use gossip_cdn_protocol::model::object::edit::Annotation;
use gossip_cdn_schema::headers::OWN_ACL;
use gossip_cdn_service::auth::{Denial, Resource, is_public};
use gossip_cdn_service::buckets::BucketConfig;
use s3s::{S3Response, dto};

use crate::errors::{ApiError, api_error};
use crate::read::{find_object, parse_version_id};
use crate::request::Call;
use crate::response::{OperationResult, empty, set_header};

const EVERYBODY: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

impl Call {
    /// The ACL that an upload, a form or a copy gives its object.
    pub(crate) fn acl_of_new_object(&self, config: &BucketConfig) -> Result<Option<Acl>, ApiError> {
        if self.is_acl_ignored(config) {
            return Ok(None);
        }
        Ok(self.wants_public(config)?.map(object_acl))
    }

    fn is_acl_ignored(&self, config: &BucketConfig) -> bool {
        config.ignores_acls && self.own_acl().is_none()
    }

    fn own_acl(&self) -> Option<&str> {
        self.request.header(OWN_ACL).filter(|acl| !acl.is_empty())
    }

    fn canned_acl(&self) -> Option<&str> {
        self.own_acl()
            .or_else(|| self.request.header_or_query("x-amz-acl"))
    }

    /// Whether the request's canned ACL is public or private; `None` if it has none, or one that
    /// changes nothing.
    pub(super) fn wants_public(&self, config: &BucketConfig) -> Result<Option<bool>, ApiError> {
        match self.canned_acl() {
            None | Some("" | "bucket-owner-full-control" | "bucket-owner-read") => Ok(None),
            Some("private") => Ok(Some(false)),
            Some("public-read" | "public-read-write" | "authenticated-read")
                if config.access_block().block_acls =>
            {
                Err(Denial::PublicAccessBlocked.into())
            }
            Some("public-read") => Ok(Some(true)),
            Some(
                "public-read-write" | "authenticated-read" | "aws-exec-read" | "log-delivery-write",
            ) => Err(unsupported()),
            Some(other) => Err(api_error!(
                InvalidArgument,
                "{other:?} is not a canned ACL. Use private or public-read."
            )),
        }
    }

    /// The same for a request that sets an ACL, which may also list its grants.
    fn sets_public(
        &self,
        config: &BucketConfig,
        policy: Option<dto::AccessControlPolicy>,
    ) -> Result<Option<bool>, ApiError> {
        let is_public = match policy {
            Some(policy) => Some(self.grants_public(policy)?),
            None => self.wants_public(config)?,
        };
        // MinIO refuses this request too.
        if is_public == Some(true) && self.is_acl_ignored(config) {
            return Err(api_error!(
                NotImplemented,
                "This bucket ignores ACLs. `gossip-cdn bucket set BUCKET --ignore-acls false` \
                 changes that."
            ));
        }
        Ok(is_public)
    }

    /// Whether a list of grants lets everybody read.
    fn grants_public(&self, policy: dto::AccessControlPolicy) -> Result<bool, ApiError> {
        if self.canned_acl().is_some_and(|canned| !canned.is_empty()) {
            return Err(api_error!(
                InvalidRequest,
                "A request may have a canned ACL or a list of grants, but not both."
            ));
        }
        if policy
            .owner
            .and_then(|owner| owner.id)
            .is_some_and(|id| !id.is_empty() && Some(id) != self.owner().id)
        {
            return Err(api_error!(AccessDenied, "An ACL cannot change the owner."));
        }
        let grants = policy.grants.unwrap_or_default();
        let is_to = |grant: &dto::Grant, permission, is_meant: &dyn Fn(&dto::Grantee) -> bool| {
            grant
                .permission
                .as_ref()
                .is_some_and(|given| given.as_str() == permission)
                && grant.grantee.as_ref().is_some_and(is_meant)
        };
        let is_owner = |to: &dto::Grantee| {
            to.type_.as_str() == dto::Type::CANONICAL_USER && to.id == self.owner().id
        };
        let (own, others): (Vec<_>, Vec<_>) = grants
            .iter()
            .partition(|grant| is_to(grant, "FULL_CONTROL", &is_owner));
        let is_supported = !own.is_empty()
            && others
                .iter()
                .all(|grant| is_to(grant, "READ", &|to| to.uri.as_deref() == Some(EVERYBODY)));
        if is_supported {
            Ok(!others.is_empty())
        } else {
            Err(unsupported())
        }
    }

    fn grants(&self, is_public: bool) -> Option<Vec<dto::Grant>> {
        let grant = |kind, dto::Owner { display_name, id }, uri, permission| dto::Grant {
            grantee: Some(dto::Grantee {
                type_: dto::Type::from_static(kind),
                display_name,
                id,
                uri,
                email_address: None,
            }),
            permission: Some(dto::Permission::from_static(permission)),
        };
        let public = is_public.then(|| {
            grant(
                "Group",
                dto::Owner::default(),
                Some(EVERYBODY.to_owned()),
                "READ",
            )
        });
        Some(
            public
                .into_iter()
                .chain([grant("CanonicalUser", self.owner(), None, "FULL_CONTROL")])
                .collect(),
        )
    }
}

/// The ACL that makes an object public or private.
fn object_acl(is_public: bool) -> Acl {
    if is_public {
        Acl::PublicRead
    } else {
        Acl::Private
    }
}

fn unsupported() -> ApiError {
    api_error!(
        NotImplemented,
        "Only the ACLs private and public-read are supported. To give others more rights, issue \
         keys."
    )
}

/// Applies the ACL of a bucket. As in S3, a public one allows listing.
pub(super) fn apply(config: &mut BucketConfig, is_public: bool) {
    config.set_public("", is_public);
    config.is_listable = is_public;
}

pub(crate) async fn get_bucket_acl(
    call: &Call,
    input: dto::GetBucketAclInput,
) -> OperationResult<dto::GetBucketAclOutput> {
    let grants = call.grants(
        call.bucket(&input.bucket)
            .await?
            .config
            .has_public_prefix(""),
    );
    Ok(S3Response::new(dto::GetBucketAclOutput {
        grants,
        owner: Some(call.owner()),
    }))
}

pub(crate) async fn put_bucket_acl(
    call: &Call,
    input: dto::PutBucketAclInput,
) -> OperationResult<dto::PutBucketAclOutput> {
    let is_public = call.sets_public(
        &call.bucket(&input.bucket).await?.config,
        input.access_control_policy,
    )?;
    let is_public = is_public.ok_or_else(unsupported)?;
    call.configure(&input.bucket, format!("public={is_public}"), |config| {
        apply(config, is_public)
    })
    .await
}

/// Returns whether an object is public. A further header has the object's own ACL, because the
/// bucket's settings can make it public too.
pub(crate) async fn get_object_acl(
    call: &Call,
    input: dto::GetObjectAclInput,
) -> OperationResult<dto::GetObjectAclOutput> {
    let object = find_object(call, &input.bucket, &input.key, input.version_id.as_deref()).await?;
    let config = call.bucket(&input.bucket).await?.config;
    let mut response = S3Response::new(dto::GetObjectAclOutput {
        grants: call.grants(is_public(&config, &object)),
        owner: Some(call.owner()),
        request_charged: None,
    });

    let own_acl = match object.acl {
        Some(Acl::Private) => "private",
        Some(Acl::PublicRead) => "public-read",
        None => "none",
    };
    set_header(&mut response.headers, OWN_ACL, own_acl);
    Ok(response)
}

pub(crate) async fn put_object_acl(
    call: &Call,
    input: dto::PutObjectAclInput,
) -> OperationResult<dto::PutObjectAclOutput> {
    call.service
        .barriers
        .before_read(&call.freshness, Resource::Bucket(&input.bucket))
        .await?;
    let bucket = call.bucket(&input.bucket).await?;
    let acl = call
        .sets_public(&bucket.config, input.access_control_policy)?
        .map(object_acl);
    let version = parse_version_id(&input.key, input.version_id.as_deref())?;
    let current = call
        .service
        .buckets
        .object(&input.bucket, &input.key)?
        .and_then(|(_, payload)| Some(payload.object()?.version_id()));
    if current.is_none() && version.is_none() {
        return Err(ApiError::no_key());
    }
    if version.is_some() && version != current && acl == Some(Acl::PublicRead) {
        return Err(api_error!(
            NotImplemented,
            "An earlier version cannot be public. Copy it to a key of its own."
        ));
    }
    let Some(acl) = acl else {
        // The bucket's owner has full control of every object anyway.
        call.request.header_or_query("x-amz-acl").ok_or_else(|| {
            api_error!(
                InvalidRequest,
                "The request needs a canned ACL or a list of grants."
            )
        })?;
        return Ok(empty());
    };
    // Even where ACLs are ignored, `private` closes an object that an earlier ACL has opened.
    if call.is_acl_ignored(&bucket.config) {
        let id = version.or(current).ok_or_else(ApiError::no_key)?;
        let (_, stored) = call
            .service
            .buckets
            .version(&input.bucket, &input.key, id)?
            .ok_or_else(ApiError::no_version)?;
        if stored
            .object()
            .is_some_and(|object| object.acl != Some(Acl::PublicRead))
        {
            return Ok(empty());
        }
    }
    call.audit(format!("public={}", acl == Acl::PublicRead));
    call.annotate(&bucket, &input.key, version, Annotation::Acl(acl))
        .await
}

pub(crate) async fn get_public_access_block(
    call: &Call,
    input: dto::GetPublicAccessBlockInput,
) -> OperationResult<dto::GetPublicAccessBlockOutput> {
    let block = call.bucket(&input.bucket).await?.config.public_access_block;
    let block = block.ok_or_else(|| {
        ApiError::no_setting(
            "NoSuchPublicAccessBlockConfiguration",
            "public access block",
        )
    })?;
    let configuration = dto::PublicAccessBlockConfiguration {
        block_public_acls: Some(block.block_acls),
        block_public_policy: Some(block.block_policy),
        ignore_public_acls: Some(block.ignore_acls),
        restrict_public_buckets: Some(block.ignore_policy),
    };
    Ok(S3Response::new(dto::GetPublicAccessBlockOutput {
        public_access_block_configuration: Some(configuration),
    }))
}

pub(crate) async fn put_public_access_block(
    call: &Call,
    input: dto::PutPublicAccessBlockInput,
) -> OperationResult<dto::PutPublicAccessBlockOutput> {
    let wanted = input.public_access_block_configuration;
    let flags = [
        wanted.block_public_acls,
        wanted.ignore_public_acls,
        wanted.block_public_policy,
        wanted.restrict_public_buckets,
    ];
    let [block_acls, ignore_acls, block_policy, ignore_policy] =
        flags.map(Option::unwrap_or_default);
    let block = PublicAccessBlock {
        block_acls,
        ignore_acls,
        block_policy,
        ignore_policy,
    };
    call.store(&input.bucket, "access-block", Some(block), |config| {
        &mut config.public_access_block
    })
    .await
}

pub(crate) async fn delete_public_access_block(
    call: &Call,
    input: dto::DeletePublicAccessBlockInput,
) -> OperationResult<dto::DeletePublicAccessBlockOutput> {
    call.store(&input.bucket, "access-block", None, |config| {
        &mut config.public_access_block
    })
    .await
}
