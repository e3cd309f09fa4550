//! Implements the S3 bucket operations. Each submodule implements one kind of setting.

pub(crate) mod acl;
pub(crate) mod cors;
mod dry_run;
pub(crate) mod encryption;
pub(crate) mod events;
pub(crate) mod lifecycle;
pub(crate) mod policy;

use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::object::archive::Versioning;
use gossip_cdn_protocol::model::object::lock::LockSettings;
use gossip_cdn_protocol::model::object::{Acl, check_place};
use gossip_cdn_schema::buckets::import::SOURCE_HEADER;
use gossip_cdn_schema::headers::IGNORES_ACLS;
use gossip_cdn_server::request::{self, note};
use gossip_cdn_service::admin::consequences::Consent;
use gossip_cdn_service::auth::{Principal, Resource};
use gossip_cdn_service::buckets::{Bucket, BucketConfig};
use gossip_cdn_service::{Error, Service};
use http1::HeaderMap;
use s3s::{S3Response, dto};
use serde::Serialize;

use super::errors::{ApiError, api_error};
use super::request::Call;
use super::response::document;
use super::response::{OperationResult, empty, set_header};
use super::{REGION, tags, timestamp};

/// Most buckets of a page, as in S3.
const MAX_BUCKETS: usize = 10_000;

/// Returns the id of the owner of all buckets, in twelve digits like the id of an AWS account.
pub(super) fn owner_id(service: &Service) -> String {
    format!("{:012}", service.buckets.owner.0)
}

impl Call {
    /// Returns the bucket of that name. Creates it if it is missing and the node's settings name
    /// it. A dry run gets the bucket that it assumes.
    pub(super) async fn bucket(&self, name: &str) -> Result<Bucket, ApiError> {
        if let Some(assumed) = &self.dry_run {
            return Ok(Bucket::clone(assumed));
        }
        let buckets = &self.service.buckets;
        let result = buckets.find(&self.freshness, name).await;

        let implicit_buckets = &self.service.settings.buckets;
        if matches!(result, Err(Error::UnknownBucket))
            && implicit_buckets.iter().any(|implicit| implicit == name)
        {
            buckets.make_if_unknown(&Principal::ADMIN, name).await?;
            return Ok(buckets.find(&self.freshness, name).await?);
        }
        Ok(result?)
    }

    /// Returns the bucket of that name. Unlike `Self::bucket`, it first waits until this node is as
    /// up to date as the request needs (a read barrier), so that the settings are current.
    pub(super) async fn fresh_bucket(&self, name: &str) -> Result<Bucket, ApiError> {
        self.service
            .barriers
            .before_read(&self.freshness, Resource::Bucket(name))
            .await?;
        self.bucket(name).await
    }

    /// Returns the settings of a bucket as this node knows them, or the defaults if it knows none.
    pub(super) fn local_config(&self, name: &str) -> Result<BucketConfig, ApiError> {
        let bucket = self.service.buckets.bucket(name)?;
        Ok(bucket.map(|bucket| bucket.config).unwrap_or_default())
    }

    /// Returns the owner of all buckets at this node.
    pub(super) fn owner(&self) -> dto::Owner {
        let id = owner_id(&self.service);
        dto::Owner {
            display_name: Some(id.clone()),
            id: Some(id),
        }
    }

    /// Returns the initiator to list for a multipart upload. That is always the owner, whichever of
    /// its keys has begun the upload.
    pub(super) fn initiator(&self) -> dto::Initiator {
        let dto::Owner { display_name, id } = self.owner();
        dto::Initiator { display_name, id }
    }

    /// Marks the request for the audit log. `change` has the values that it asks for.
    pub(super) fn mark_for_audit(&self, change: String) {
        note(&self.request.http, |details| {
            details.action = Some(request::Action::Routine);
            details.change = Some(change);
        });
    }

    /// Marks the request for the audit log, as a change of the object `key`. `change` has the
    /// values that the request asks for.
    pub(super) fn mark_as_object_change(&self, bucket: &str, key: &str, change: String) {
        self.mark_for_audit(change);
        note(&self.request.http, |details| {
            details.object = Some(format!("{bucket}/{key}"));
        });
    }

    /// Marks the request for the audit log, as a change of the settings of `bucket`. Call it before
    /// the change.
    fn mark_as_settings_change(&self, bucket: &str) {
        note(&self.request.http, |details| {
            details.action = Some(request::Action::Admin);
            details.object = Some(bucket.to_owned());
        });
    }

    /// Notes the consequences that `consent` has accepted, for the audit trail and the response.
    fn note_consequences(&self, consent: &Consent) {
        note(&self.request.http, |details| {
            details.consequences = consent.accepted();
            details.shown = self.service.consequences_for_author(consent);
        });
    }

    /// Changes the settings of a bucket, and returns an empty response. `summary` describes the
    /// change for the audit log.
    pub(super) async fn configure<T: Default>(
        &self,
        bucket: &str,
        summary: String,
        change: impl Fn(&mut BucketConfig),
    ) -> OperationResult<T> {
        let infallible_change = |config: &mut BucketConfig| {
            change(config);
            Ok(())
        };
        if let Some(assumed) = &self.dry_run {
            self.mark_for_audit(format!("dry run: {summary}"));
            return self.check_configure(assumed, infallible_change);
        }
        self.mark_for_audit(summary);
        self.mark_as_settings_change(bucket);
        let consent = Consent::accepting_all(&self.principal);
        let buckets = &self.service.buckets;
        let result = buckets.configure(&consent, bucket, infallible_change).await;
        self.note_consequences(&consent);
        result?;
        Ok(empty())
    }

    /// Sets one field of a bucket's settings to `value`, and returns an empty response. `name` is
    /// the setting's name in the audit log.
    pub(super) async fn replace_setting<T: Default, V: Clone + Serialize>(
        &self,
        bucket: &str,
        name: &str,
        value: V,
        field: fn(&mut BucketConfig) -> &mut V,
    ) -> OperationResult<T> {
        let json = serde_json::to_string(&value).map_err(Error::internal)?;
        let change = |config: &mut BucketConfig| field(config).clone_from(&value);
        self.configure(bucket, format!("{name}={json}"), change)
            .await
    }
}

/// Lists a page of the buckets in which the client has a right. The continuation token is the name
/// of the last bucket on the page.
pub(super) async fn list_buckets(
    call: &Call,
    input: dto::ListBucketsInput,
) -> OperationResult<dto::ListBucketsOutput> {
    let limit = match input.max_buckets.map(usize::try_from) {
        Some(Ok(requested)) => requested.clamp(1, MAX_BUCKETS),
        Some(Err(_)) | None => MAX_BUCKETS,
    };
    let prefix = input.prefix.as_deref().unwrap_or_default();
    let after = input.continuation_token.as_deref().unwrap_or_default();

    // One more bucket than the page holds shows whether the list goes on.
    let mut buckets = call
        .service
        .buckets_of(&call.principal, &call.freshness, prefix, after, limit + 1)
        .await?;
    let mut continuation_token = None;
    if buckets.len() > limit {
        buckets.truncate(limit);
        continuation_token = buckets.last().map(|bucket| bucket.name.clone());
    }

    let entries = buckets.into_iter().map(|bucket| dto::Bucket {
        name: Some(bucket.name),
        creation_date: timestamp(bucket.created),
        ..Default::default()
    });
    let list = dto::ListBucketsOutput {
        buckets: Some(entries.collect()),
        continuation_token,
        owner: Some(call.owner()),
        prefix: input.prefix,
    };
    document::response("ListAllMyBucketsResult", &list)
}

/// Creates a bucket. Succeeds also if it exists with the requested settings, because rclone creates
/// its bucket before every upload.
pub(super) async fn create_bucket(
    call: &Call,
    input: dto::CreateBucketInput,
) -> OperationResult<dto::CreateBucketOutput> {
    let name = &input.bucket;
    check_place(name, "").map_err(Error::Object)?;
    // A bucket that will ignore the ACLs of its objects ignores its own too.
    let defaults = call.service.buckets.default_config();
    let is_public = call.acl_of_new_object(&defaults)? == Some(Acl::PublicRead);
    let has_locks = input.object_lock_enabled_for_bucket == Some(true);
    let tags = tags::of_new_bucket(input.create_bucket_configuration)?;
    // Each initial setting needs the right that a later change of it would need.
    for (is_needed, action) in [
        (is_public, Action::PutBucketAcl),
        (has_locks, Action::PutBucketObjectLockConfiguration),
        (tags.is_some(), Action::PutBucketTagging),
    ] {
        if is_needed {
            call.check_right(action, Resource::Bucket(name))?;
            call.mark_for_audit(format!("public={is_public} lock={has_locks}"));
        }
    }

    let initialize = |config: &mut BucketConfig| {
        acl::set_bucket_public(config, is_public);
        config.versioning = has_locks.then_some(Versioning::Enabled);
        config.lock = has_locks.then(LockSettings::default);
        config.tags = tags.clone().unwrap_or_default();
    };
    // A request for a bucket that exists changes no settings.
    if call.service.buckets.bucket(name)?.is_none() {
        call.mark_as_settings_change(name);
    }
    let consent = Consent::accepting_all(&call.principal);
    let is_new = call
        .service
        .buckets
        .make(&consent, name, initialize)
        .await?;
    if is_new {
        call.note_consequences(&consent);
    } else {
        let config = call.bucket(name).await?.config;
        let lacks_public_access = is_public && !config.public_prefixes(name).contains("");
        let lacks_locks = has_locks && config.lock.is_none();
        let has_other_tags = tags.is_some_and(|tags| tags != config.tags);
        if lacks_public_access || lacks_locks || has_other_tags {
            return Err(api_error!(
                BucketAlreadyOwnedByYou,
                "This bucket exists with other settings, which were not changed."
            ));
        }
    }

    Ok(S3Response::new(dto::CreateBucketOutput {
        location: Some(format!("/{name}")),
        ..Default::default()
    }))
}

pub(super) async fn head_bucket(
    call: &Call,
    input: dto::HeadBucketInput,
) -> OperationResult<dto::HeadBucketOutput> {
    let config = call.bucket(&input.bucket).await?.config;
    let mut headers = HeaderMap::new();
    if config.ignores_acls {
        set_header(&mut headers, IGNORES_ACLS, "true");
    }
    // Only an admin may learn from where the bucket is imported.
    let resource = Resource::Bucket(&input.bucket);
    if let Some(import) = config.import
        && call
            .service
            .allows(&call.principal, Action::Admin, resource)
    {
        set_header(&mut headers, SOURCE_HEADER, &import.source);
    }

    let output = dto::HeadBucketOutput {
        bucket_region: Some(REGION.to_owned()),
        ..Default::default()
    };
    Ok(S3Response::with_headers(output, headers))
}

pub(super) async fn delete_bucket(
    call: &Call,
    input: dto::DeleteBucketInput,
) -> OperationResult<dto::DeleteBucketOutput> {
    call.mark_as_settings_change(&input.bucket);
    let consent = Consent::accepting_all(&call.principal);
    let is_dry_run = false;
    let name = &input.bucket;
    let result = Box::pin(call.service.remove_bucket(&consent, name, is_dry_run)).await;
    // Note the accepted consequences even if the removal has failed.
    call.note_consequences(&consent);
    result?;
    Ok(empty())
}

/// Returns the node's one region, if the bucket exists.
pub(super) async fn get_bucket_location(
    call: &Call,
    input: dto::GetBucketLocationInput,
) -> OperationResult<dto::GetBucketLocationOutput> {
    call.bucket(&input.bucket).await?;
    Ok(S3Response::new(dto::GetBucketLocationOutput {
        location_constraint: Some(dto::BucketLocationConstraint::from_static(REGION)),
    }))
}
