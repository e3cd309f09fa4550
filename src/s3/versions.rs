//! Implements versioning and object lock: their settings, retentions, legal holds, and the headers
//! about a version.

use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::bucket::lifecycle::Standing;
use gossip_cdn_protocol::model::condition::Condition;
use gossip_cdn_protocol::model::grant::policy;
use gossip_cdn_protocol::model::object::archive::Versioning;
use gossip_cdn_protocol::model::object::edit::{Annotation, EditKind};
use gossip_cdn_protocol::model::object::import::Imported;
use gossip_cdn_protocol::model::object::lock::{
    DefaultRetention, LockMode, LockSettings, Period, Retention,
};
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::model::object::{Object, Tags};
use gossip_cdn_protocol::{Payload, Stamp, WallTime};
use gossip_cdn_schema::headers::ONE_COPY;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::Error;
use gossip_cdn_service::blobs::WriteOptions;
use gossip_cdn_service::buckets::{Bucket, BucketConfig};
use http1::{HeaderMap, StatusCode};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use s3s::{S3Response, dto};

use super::buckets::encryption;
use super::conditions::write_options;
use super::errors::{ApiError, api_error};
use super::read::{delete_marker_error, find_object, parse_version_id};
use super::request::Call;
use super::response::{OperationResult, document, empty, set_header};
use super::{wall_time, whole_seconds};

/// The longest default retention, in years, as in S3.
const MAX_YEARS: u16 = 100;

impl Call {
    /// Applies an action to the versions of a key. It bypasses a retention in governance mode if
    /// the client asks for that, and may.
    pub(super) async fn edit(
        &self,
        bucket: &Bucket,
        key: &str,
        action: EditKind,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let bypasses_governance = self
            .request
            .header_or_query("x-amz-bypass-governance-retention")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"));
        self.service
            .edit(
                &self.principal,
                bucket,
                key,
                action,
                bypasses_governance,
                options,
            )
            .await
    }

    /// Changes the tags, the ACL or a lock of the version with that id, or of the current version
    /// if there is no id. The response names the version.
    pub(super) async fn annotate<T: Default>(
        &self,
        bucket: &Bucket,
        key: &str,
        version: Option<ObjectVersionId>,
        annotation: Annotation,
    ) -> OperationResult<T> {
        let options = write_options(self, Condition::default());
        let action = EditKind::Annotate {
            version,
            annotation,
        };
        let result = self.edit(bucket, key, action, &options).await;

        // The edit treats a delete marker like a missing version, but S3 has another error for it.
        let marker = match (&result, version) {
            (Err(Error::UnknownVersion), Some(id)) => {
                // `find_version` returns `None` for a marker, and fails for a missing version.
                let is_marker = self.service.find_version(&bucket.name, key, id)?.is_none();
                is_marker.then_some(id)
            }
            (Err(Error::UnknownBlob | Error::Deleted(_)), None) => {
                self.service.buckets.latest_marker(&bucket.name, key)?
            }
            _ => None,
        };
        if let Some(id) = marker {
            return Err(delete_marker_error(id));
        }
        let written = result?;

        // Without an id in the request, the response names the current version that was changed.
        let mut response = empty();
        if let Some(id) = version.or_else(|| self.id_if_current(&written)) {
            set_version_id(&mut response.headers, &bucket.config, id);
        }
        Ok(response)
    }

    /// Returns the version id of the object that a write has changed. Returns `None` if it cannot
    /// be read, or if a later write has replaced it. The write has succeeded all the same.
    fn id_if_current(&self, written: &Written) -> Option<ObjectVersionId> {
        let current = self.service.find_live(written.blob).ok()??;
        let object = current.payload.object()?;
        (current.version == written.version).then(|| object.version_id())
    }

    /// Returns the headers about a version that the request reads: its id, its expiry, its
    /// encryption, its locks and the number of its tags.
    pub(super) fn read_headers(
        &self,
        config: &BucketConfig,
        object: &Object,
        payload: &Payload,
        date: WallTime,
    ) -> HeaderMap {
        let mut headers = self.storage_headers(config, object, payload, date);
        set_version_id(&mut headers, config, object.version_id());
        if let Some(Retention { mode, until }) = object.retention {
            set_header(&mut headers, "x-amz-object-lock-mode", mode.name());
            set_header(
                &mut headers,
                "x-amz-object-lock-retain-until-date",
                &rfc3339(until),
            );
        }
        if let Some(is_on) = object.legal_hold {
            set_header(
                &mut headers,
                "x-amz-object-lock-legal-hold",
                hold_status(is_on),
            );
        }
        let Tags(tags) = &object.tags;
        if !tags.is_empty() {
            set_header(&mut headers, "x-amz-tagging-count", &tags.len().to_string());
        }
        headers
    }

    /// Returns the headers about a version that the request has written: its id, its expiry and its
    /// encryption. A further header warns if it is durable on only one node.
    pub(super) fn written_headers(
        &self,
        payload: Option<&Payload>,
        stamp: Stamp,
        copies: usize,
    ) -> Result<HeaderMap, ApiError> {
        let mut headers = HeaderMap::new();
        if let Some(payload) = payload
            && let Some(object) = payload.object()
        {
            let config = self.local_config(&object.bucket)?;
            let (id, date) = match object.imported {
                Some(Imported { id, date }) => (id, date),
                // The stamp may lie in the future if it follows one from a node with a wrong clock,
                // so the date is capped at the present.
                None => (
                    ObjectVersionId::Stamp(stamp),
                    stamp.wall().min(self.service.now()),
                ),
            };
            headers = self.storage_headers(&config, object, payload, date);
            if config.keeps_versions() {
                set_header(&mut headers, "x-amz-version-id", &id.to_string());
            }
        }

        if copies == 1 {
            let (name, value) = ONE_COPY;
            set_header(&mut headers, name, value);
        }
        Ok(headers)
    }

    /// Returns the headers that say when a lifecycle rule expires a version of that date,
    /// and how it is encrypted.
    fn storage_headers(
        &self,
        config: &BucketConfig,
        object: &Object,
        payload: &Payload,
        date: WallTime,
    ) -> HeaderMap {
        let mut headers = encryption::headers_confirming_encryption(payload.is_encrypted());
        let standing = Standing::Current(date);
        if !object.is_archived
            && let Some((expiry, rule)) =
                config
                    .lifecycle
                    .expiry(&object.key, payload.size, &object.tags, standing)
        {
            let expiry_date = httpdate::fmt_http_date(whole_seconds(expiry));
            let rule_id = utf8_percent_encode(&rule.id, CONTROLS);
            let value = format!("expiry-date=\"{expiry_date}\", rule-id=\"{rule_id}\"");
            set_header(&mut headers, "x-amz-expiration", &value);
        }
        headers
    }

    /// Returns the bucket of that name, with fresh settings. Fails unless it has object lock
    /// enabled.
    pub(super) async fn bucket_with_locks(&self, name: &str) -> Result<Bucket, ApiError> {
        let bucket = self.fresh_bucket(name).await?;
        if bucket.config.lock.is_none() {
            return Err(api_error!(
                InvalidRequest,
                "This bucket has no object lock configuration. Enable object lock first."
            ));
        }
        Ok(bucket)
    }

    /// Returns the retention with that mode and end, or `None` if both are absent. Only an import
    /// may set a retention that has ended.
    pub(super) fn parse_retention(
        &self,
        mode: Option<&str>,
        until: Option<&dto::Timestamp>,
    ) -> Result<Option<Retention>, ApiError> {
        if mode.is_none() && until.is_none() {
            return Ok(None);
        }
        let until = until.map(wall_time).transpose()?;
        let (Some(mode), Some(until)) = (mode.and_then(LockMode::named), until) else {
            return Err(api_error!(
                MalformedXML,
                "A retention needs the mode GOVERNANCE or COMPLIANCE, and a date."
            ));
        };

        if until <= self.service.now() && self.import.is_none() {
            return Err(api_error!(
                InvalidArgument,
                "A retention must end in the future."
            ));
        }
        Ok(Some(Retention { mode, until }))
    }
}

/// Adds the header `x-amz-version-id`, unless the bucket has never had versioning.
pub(super) fn set_version_id(headers: &mut HeaderMap, config: &BucketConfig, id: ObjectVersionId) {
    if config.versioning.is_some() {
        set_header(headers, "x-amz-version-id", &id.to_string());
    }
}

/// Parses the status of a legal hold. Returns true for `ON`.
pub(super) fn parse_legal_hold(status: &str) -> Result<bool, ApiError> {
    match status {
        "ON" => Ok(true),
        "OFF" => Ok(false),
        _ => Err(api_error!(
            MalformedXML,
            "The status of a legal hold is ON or OFF."
        )),
    }
}

fn hold_status(is_on: bool) -> &'static str {
    if is_on { "ON" } else { "OFF" }
}

pub(super) async fn get_bucket_versioning(
    call: &Call,
    input: dto::GetBucketVersioningInput,
) -> OperationResult<dto::GetBucketVersioningOutput> {
    let versioning = call.bucket(&input.bucket).await?.config.versioning;
    let status = versioning.map(|state| dto::BucketVersioningStatus::from_static(state.name()));
    Ok(S3Response::new(dto::GetBucketVersioningOutput {
        status,
        mfa_delete: None,
    }))
}

pub(super) async fn put_bucket_versioning(
    call: &Call,
    input: dto::PutBucketVersioningInput,
) -> OperationResult<dto::PutBucketVersioningOutput> {
    let dto::VersioningConfiguration {
        mfa_delete, status, ..
    } = input.versioning_configuration;
    if mfa_delete.is_some_and(|status| status.as_str() == "Enabled") {
        return Err(api_error!(
            NotImplemented,
            "MFA delete is not supported. Issue keys without the destroy right, or use object \
             lock."
        ));
    }
    let Some(state) = status.and_then(|status| Versioning::named(status.as_str())) else {
        return Err(api_error!(
            MalformedXML,
            "The status of versioning is Enabled or Suspended."
        ));
    };

    let summary = format!("versioning={}", state.name());
    let change = |config: &mut BucketConfig| config.versioning = Some(state);
    call.configure(&input.bucket, summary, change).await
}

pub(super) async fn get_object_lock_configuration(
    call: &Call,
    input: dto::GetObjectLockConfigurationInput,
) -> OperationResult<dto::GetObjectLockConfigurationOutput> {
    let Some(settings) = call.bucket(&input.bucket).await?.config.lock else {
        return Err(ApiError::no_setting(
            "ObjectLockConfigurationNotFoundError",
            "object lock configuration",
        ));
    };

    let configuration = dto::ObjectLockConfiguration {
        object_lock_enabled: Some(dto::ObjectLockEnabled::from_static("Enabled")),
        rule: settings.default_retention.map(default_retention_to_s3),
    };
    document::response("ObjectLockConfiguration", &configuration)
}

fn default_retention_to_s3(retention: DefaultRetention) -> dto::ObjectLockRule {
    let mut converted = dto::DefaultRetention {
        mode: Some(retention.mode.name().to_owned().into()),
        days: None,
        years: None,
    };
    match retention.period {
        Period::Days(days) => converted.days = Some(days.into()),
        Period::Years(years) => converted.years = Some(years.into()),
    }
    dto::ObjectLockRule {
        default_retention: Some(converted),
    }
}

/// Enables object lock, and replaces the default retention. Object lock cannot be disabled.
pub(super) async fn put_object_lock_configuration(
    call: &Call,
    input: dto::PutObjectLockConfigurationInput,
) -> OperationResult<dto::PutObjectLockConfigurationOutput> {
    let requested = input.object_lock_configuration.unwrap_or_default();
    let is_enabled = requested
        .object_lock_enabled
        .is_some_and(|state| state.as_str() == "Enabled");
    if !is_enabled {
        return Err(malformed_lock_configuration());
    }

    let mut settings = LockSettings::default();
    if let Some(retention) = requested.rule.and_then(|rule| rule.default_retention) {
        settings.default_retention = Some(default_retention_from_s3(retention)?);
    }
    call.replace_setting(&input.bucket, "lock", Some(settings), |config| {
        &mut config.lock
    })
    .await
}

/// Converts a default retention. Fails unless it has a mode, and either days or years.
fn default_retention_from_s3(
    retention: dto::DefaultRetention,
) -> Result<DefaultRetention, ApiError> {
    let Some(mode) = retention
        .mode
        .and_then(|mode| LockMode::named(mode.as_str()))
    else {
        return Err(malformed_lock_configuration());
    };
    let period = match (retention.days, retention.years) {
        (Some(days), None) => Period::Days(check_period_length(days, 365 * MAX_YEARS)?),
        (None, Some(years)) => Period::Years(check_period_length(years, MAX_YEARS)?),
        (None, None) | (Some(_), Some(_)) => return Err(malformed_lock_configuration()),
    };
    Ok(DefaultRetention { mode, period })
}

/// Checks that the number of days or years of a default retention is between 1 and `max`.
fn check_period_length(length: i32, max: u16) -> Result<u16, ApiError> {
    match u16::try_from(length) {
        Ok(length) if (1..=max).contains(&length) => Ok(length),
        Ok(_) | Err(_) => Err(ApiError::custom(
            "InvalidRetentionPeriod",
            StatusCode::BAD_REQUEST,
            format!("A retention lasts from a day to {MAX_YEARS} years."),
        )),
    }
}

fn malformed_lock_configuration() -> ApiError {
    api_error!(
        MalformedXML,
        "Object lock can only be Enabled. A default retention has a mode, and either days or \
         years."
    )
}

/// Returns the error for a version without the retention or the legal hold that a client asks
/// about.
fn no_lock() -> ApiError {
    ApiError::custom(
        "NoSuchObjectLockConfiguration",
        StatusCode::NOT_FOUND,
        "This version has no such lock.".to_owned(),
    )
}

pub(super) async fn get_object_retention(
    call: &Call,
    input: dto::GetObjectRetentionInput,
) -> OperationResult<dto::GetObjectRetentionOutput> {
    call.bucket_with_locks(&input.bucket).await?;
    let object = find_object(
        call,
        policy::Action::GetObjectRetention,
        &input.bucket,
        &input.key,
        input.version_id.as_deref(),
    )
    .await?;
    let Retention { mode, until } = object.retention.ok_or_else(no_lock)?;

    let retain_until_date =
        dto::Timestamp::parse(dto::TimestampFormat::DateTime, &rfc3339(until)).ok();
    let retention = dto::ObjectLockRetention {
        mode: Some(mode.name().to_owned().into()),
        retain_until_date,
    };
    document::response("Retention", &retention)
}

/// Replaces the retention of a version. A request without a mode and a date removes it.
pub(super) async fn put_object_retention(
    call: &Call,
    input: dto::PutObjectRetentionInput,
) -> OperationResult<dto::PutObjectRetentionOutput> {
    let bucket = call.bucket_with_locks(&input.bucket).await?;
    let requested = input.retention.unwrap_or_default();
    let mode = requested
        .mode
        .as_ref()
        .map(dto::ObjectLockRetentionMode::as_str);
    let retention = call.parse_retention(mode, requested.retain_until_date.as_ref())?;
    let version = parse_version_id(&input.key, input.version_id.as_deref())?;

    let annotation = Annotation::Retention(retention);
    call.annotate(&bucket, &input.key, version, annotation)
        .await
}

pub(super) async fn get_object_legal_hold(
    call: &Call,
    input: dto::GetObjectLegalHoldInput,
) -> OperationResult<dto::GetObjectLegalHoldOutput> {
    call.bucket_with_locks(&input.bucket).await?;
    let object = find_object(
        call,
        policy::Action::GetObjectLegalHold,
        &input.bucket,
        &input.key,
        input.version_id.as_deref(),
    )
    .await?;
    let is_on = object.legal_hold.ok_or_else(no_lock)?;

    let status = Some(dto::ObjectLockLegalHoldStatus::from_static(hold_status(
        is_on,
    )));
    document::response("LegalHold", &dto::ObjectLockLegalHold { status })
}

pub(super) async fn put_object_legal_hold(
    call: &Call,
    input: dto::PutObjectLegalHoldInput,
) -> OperationResult<dto::PutObjectLegalHoldOutput> {
    let bucket = call.bucket_with_locks(&input.bucket).await?;
    let status = input.legal_hold.and_then(|hold| hold.status);
    let is_on = parse_legal_hold(status.as_ref().map_or("", |status| status.as_str()))?;
    let version = parse_version_id(&input.key, input.version_id.as_deref())?;

    call.mark_as_object_change(
        &bucket.name,
        &input.key,
        format!("legal-hold={}", hold_status(is_on)),
    );
    call.annotate(&bucket, &input.key, version, Annotation::LegalHold(is_on))
        .await
}
