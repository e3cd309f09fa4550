//! Implements access control lists (ACLs) and the public access block.
//!
//! There is one owner, so an ACL says only whether everybody may read. Any other grant is refused.

use gossip_cdn_protocol::model::bucket::access::PublicAccessBlock;
use gossip_cdn_protocol::model::grant::policy;
use gossip_cdn_protocol::model::object::edit::Annotation;
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::model::object::{Acl, Object};
use gossip_cdn_schema::headers::OWN_ACL;
use gossip_cdn_service::auth::Denial;
use gossip_cdn_service::buckets::BucketConfig;
use s3s::{S3Response, dto};

use super::owner_id;
use crate::errors::{ApiError, api_error};
use crate::read::{find_object, parse_version_id};
use crate::request::Call;
use crate::response::{OperationResult, empty, set_header};

/// The URI of the group of all users, including anonymous ones.
const EVERYBODY: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

impl Call {
    /// Returns the ACL that an upload, a form or a copy gives its object, if any.
    pub(crate) fn acl_of_new_object(&self, config: &BucketConfig) -> Result<Option<Acl>, ApiError> {
        if self.is_acl_ignored(config) {
            return Ok(None);
        }
        self.canned_acl(config)
    }

    /// Returns whether the bucket ignores the ACL of this request. It never ignores one in the
    /// header [`OWN_ACL`].
    fn is_acl_ignored(&self, config: &BucketConfig) -> bool {
        config.ignores_acls && self.own_acl_header().is_none()
    }

    fn own_acl_header(&self) -> Option<&str> {
        self.request.header(OWN_ACL).filter(|acl| !acl.is_empty())
    }

    /// Returns the name of the request's canned ACL. It is empty if there is none.
    fn canned_acl_name(&self) -> &str {
        self.own_acl_header()
            .or_else(|| self.request.header_or_query("x-amz-acl"))
            .unwrap_or_default()
    }

    /// Returns the canned ACL of the request, or `None` if it has none, or one that changes
    /// nothing. Fails if the ACL is not supported, or if the bucket blocks public ACLs.
    pub(super) fn canned_acl(&self, config: &BucketConfig) -> Result<Option<Acl>, ApiError> {
        match self.canned_acl_name() {
            "" | "bucket-owner-full-control" | "bucket-owner-read" => Ok(None),
            "private" => Ok(Some(Acl::Private)),
            "public-read" | "public-read-write" | "authenticated-read"
                if config.access_block().block_acls =>
            {
                Err(Denial::PublicAccessBlocked.into())
            }
            "public-read" => Ok(Some(Acl::PublicRead)),
            "public-read-write" | "authenticated-read" | "aws-exec-read" | "log-delivery-write" => {
                Err(unsupported())
            }
            other => Err(api_error!(
                InvalidArgument,
                "{other:?} is not a canned ACL. Use private or public-read."
            )),
        }
    }

    /// Returns the ACL that a PutBucketAcl or PutObjectAcl asks for, by its list of grants or else
    /// by its canned ACL. Returns `None` if it asks for no change.
    fn requested_acl(
        &self,
        config: &BucketConfig,
        policy: Option<dto::AccessControlPolicy>,
    ) -> Result<Option<Acl>, ApiError> {
        let acl = match policy {
            Some(policy) => Some(self.acl_of_grants(policy)?),
            None => self.canned_acl(config)?,
        };
        // MinIO refuses this request too.
        if acl == Some(Acl::PublicRead) && self.is_acl_ignored(config) {
            return Err(api_error!(
                NotImplemented,
                "This bucket ignores ACLs. `gossip-cdn bucket set BUCKET --ignore-acls false` \
                 changes that."
            ));
        }
        Ok(acl)
    }

    /// Converts a list of grants into an ACL. The list must give the owner full control, and may
    /// let everybody read. Any other grant is refused.
    fn acl_of_grants(&self, policy: dto::AccessControlPolicy) -> Result<Acl, ApiError> {
        if !self.canned_acl_name().is_empty() {
            return Err(api_error!(
                InvalidRequest,
                "A request may have a canned ACL or a list of grants, but not both."
            ));
        }
        let owner = owner_id(&self.service);
        if let Some(named_owner) = policy.owner.and_then(|owner| owner.id)
            && !named_owner.is_empty()
            && named_owner != owner
        {
            return Err(api_error!(AccessDenied, "An ACL cannot change the owner."));
        }

        let mut acl = Acl::Private;
        let mut has_owner_grant = false;
        for grant in policy.grants.unwrap_or_default() {
            let (Some(permission), Some(grantee)) = (grant.permission, grant.grantee) else {
                return Err(unsupported());
            };
            let is_owner = grantee.type_.as_str() == dto::Type::CANONICAL_USER
                && grantee.id.as_ref() == Some(&owner);
            let is_everybody = grantee.uri.as_deref() == Some(EVERYBODY);
            match permission.as_str() {
                "FULL_CONTROL" if is_owner => has_owner_grant = true,
                "READ" if is_everybody => acl = Acl::PublicRead,
                _ => return Err(unsupported()),
            }
        }
        if !has_owner_grant {
            return Err(unsupported());
        }
        Ok(acl)
    }

    /// Returns the grants of a bucket or an object: the owner has full control, and everybody may
    /// read it if it is public.
    fn grants(&self, is_public: bool) -> Vec<dto::Grant> {
        let mut grants = Vec::new();
        if is_public {
            let everybody = dto::Grantee {
                type_: dto::Type::from_static("Group"),
                uri: Some(EVERYBODY.to_owned()),
                id: None,
                display_name: None,
                email_address: None,
            };
            grants.push(grant(everybody, "READ"));
        }

        let dto::Owner { display_name, id } = self.owner();
        let owner = dto::Grantee {
            type_: dto::Type::from_static("CanonicalUser"),
            uri: None,
            id,
            display_name,
            email_address: None,
        };
        grants.push(grant(owner, "FULL_CONTROL"));
        grants
    }
}

fn grant(grantee: dto::Grantee, permission: &'static str) -> dto::Grant {
    dto::Grant {
        grantee: Some(grantee),
        permission: Some(dto::Permission::from_static(permission)),
    }
}

/// Returns the error for an ACL that is valid in S3, but that a node cannot enforce.
fn unsupported() -> ApiError {
    api_error!(
        NotImplemented,
        "Only the ACLs private and public-read are supported. To give others more rights, issue \
         keys."
    )
}

/// Makes a whole bucket public or private. As in S3, everybody may also list a public bucket.
pub(super) fn set_bucket_public(config: &mut BucketConfig, is_public: bool) {
    config.set_public("", is_public);
    config.is_listable = is_public;
}

pub(crate) async fn get_bucket_acl(
    call: &Call,
    input: dto::GetBucketAclInput,
) -> OperationResult<dto::GetBucketAclOutput> {
    let config = call.bucket(&input.bucket).await?.config;
    let is_public = config.has_public_prefix("");
    Ok(S3Response::new(dto::GetBucketAclOutput {
        grants: Some(call.grants(is_public)),
        owner: Some(call.owner()),
    }))
}

pub(crate) async fn put_bucket_acl(
    call: &Call,
    input: dto::PutBucketAclInput,
) -> OperationResult<dto::PutBucketAclOutput> {
    let config = call.bucket(&input.bucket).await?.config;
    let Some(acl) = call.requested_acl(&config, input.access_control_policy)? else {
        return Err(unsupported());
    };

    let is_public = acl == Acl::PublicRead;
    let change = |config: &mut BucketConfig| set_bucket_public(config, is_public);
    call.configure(&input.bucket, format!("public={is_public}"), change)
        .await
}

/// Returns whether an object is public. A further header has the object's own ACL, because the
/// bucket's settings can make it public too.
pub(crate) async fn get_object_acl(
    call: &Call,
    input: dto::GetObjectAclInput,
) -> OperationResult<dto::GetObjectAclOutput> {
    let object = find_object(
        call,
        policy::Action::GetObjectAcl,
        &input.bucket,
        &input.key,
        input.version_id.as_deref(),
    )
    .await?;
    let config = call.bucket(&input.bucket).await?.config;
    let mut response = S3Response::new(dto::GetObjectAclOutput {
        grants: Some(call.grants(config.is_public_version(&object))),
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

/// Makes a version of an object public or private. Only the current version can be made public.
pub(crate) async fn put_object_acl(
    call: &Call,
    input: dto::PutObjectAclInput,
) -> OperationResult<dto::PutObjectAclOutput> {
    let bucket = call.fresh_bucket(&input.bucket).await?;
    let key = &input.key;
    let acl = call.requested_acl(&bucket.config, input.access_control_policy)?;
    let named_id = parse_version_id(key, input.version_id.as_deref())?;

    let current_id = current_version_id(call, &bucket.name, key)?;
    let Some(id) = named_id.or(current_id) else {
        return Err(ApiError::no_key());
    };
    if acl == Some(Acl::PublicRead) && Some(id) != current_id {
        return Err(api_error!(
            NotImplemented,
            "An earlier version cannot be public. Copy it to a key of its own."
        ));
    }

    let Some(acl) = acl else {
        if call.request.header_or_query("x-amz-acl").is_none() {
            return Err(api_error!(
                InvalidRequest,
                "The request needs a canned ACL or a list of grants."
            ));
        }
        // The canned ACL is for the bucket's owner, who has full control of every object anyway.
        return Ok(empty());
    };
    // A bucket that ignores ACLs has refused `public-read` above, so `acl` is `private`. That needs
    // a write only if an earlier ACL has made the object public.
    if call.is_acl_ignored(&bucket.config) && lacks_public_acl(call, &bucket.name, key, id)? {
        return Ok(empty());
    }

    call.mark_as_object_change(
        &bucket.name,
        key,
        format!("public={}", acl == Acl::PublicRead),
    );
    call.annotate(&bucket, key, named_id, Annotation::Acl(acl))
        .await
}

/// Returns the id of a key's current version, or `None` if the key has no object.
fn current_version_id(
    call: &Call,
    bucket: &str,
    key: &str,
) -> Result<Option<ObjectVersionId>, ApiError> {
    let Some((_, payload)) = call.service.buckets.object(bucket, key)? else {
        return Ok(None);
    };
    Ok(payload.object().map(Object::version_id))
}

/// Returns whether the version with that id is an object whose own ACL is not `public-read`.
/// Returns false for a delete marker.
fn lacks_public_acl(
    call: &Call,
    bucket: &str,
    key: &str,
    id: ObjectVersionId,
) -> Result<bool, ApiError> {
    let Some((_, version)) = call.service.buckets.version(bucket, key, id)? else {
        return Err(ApiError::no_version());
    };
    Ok(version
        .object()
        .is_some_and(|object| object.acl != Some(Acl::PublicRead)))
}

pub(crate) async fn get_public_access_block(
    call: &Call,
    input: dto::GetPublicAccessBlockInput,
) -> OperationResult<dto::GetPublicAccessBlockOutput> {
    let Some(block) = call.bucket(&input.bucket).await?.config.public_access_block else {
        return Err(ApiError::no_setting(
            "NoSuchPublicAccessBlockConfiguration",
            "public access block",
        ));
    };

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
    let requested = input.public_access_block_configuration;
    let block = PublicAccessBlock {
        block_acls: requested.block_public_acls.unwrap_or(false),
        ignore_acls: requested.ignore_public_acls.unwrap_or(false),
        block_policy: requested.block_public_policy.unwrap_or(false),
        ignore_policy: requested.restrict_public_buckets.unwrap_or(false),
    };
    call.replace_setting(&input.bucket, "access-block", Some(block), |config| {
        &mut config.public_access_block
    })
    .await
}

pub(crate) async fn delete_public_access_block(
    call: &Call,
    input: dto::DeletePublicAccessBlockInput,
) -> OperationResult<dto::DeletePublicAccessBlockOutput> {
    call.replace_setting(&input.bucket, "access-block", None, |config| {
        &mut config.public_access_block
    })
    .await
}
