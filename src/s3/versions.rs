//! Implements versioning and object lock: their settings, retentions, legal holds, and the headers
//! about a version.

use gossip_cdn_protocol::model::bucket::lifecycle::Standing;
use gossip_cdn_protocol::model::condition::Condition;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::archive::{ObjectVersionId, Versioning};
use gossip_cdn_protocol::model::object::edit::{Action, Annotation};
use gossip_cdn_protocol::model::object::import::Imported;
use gossip_cdn_protocol::model::object::lock::{
    DefaultRetention, LockMode, LockSettings, Period, Retention,
};
use gossip_cdn_protocol::{Stamp, WallTime};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::buckets::{Bucket, BucketConfig};
use http1::StatusCode;
use percent_encoding::{CONTROLS, utf8_percent_encode};
use s3s::{S3Response, dto};

use super::buckets::encryption;
use super::conditions::write_options;
use super::errors::{ApiError, api_error, custom, missing};
use super::read::{find_object, refuse_marker, version_id};
use super::{Answer, Call, seconds, wall_time};

/// The longest default retention, in years, as in S3.
const MAX_YEARS: u16 = 100;

impl Call {
    /// Whether the client asks to override retentions in governance mode.
    pub(super) fn bypasses_governance(&self) -> bool {
        self.header_or_query("x-amz-bypass-governance-retention")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Changes a field of a version.
    pub(super) async fn annotate<T: Default>(
        &self,
        bucket: &Bucket,
        key: &str,
        action: Action,
    ) -> Answer<T> {
        let options = write_options(self, Condition::default());
        let edited = self
            .service
            .edit(
                &self.principal(),
                (bucket, key),
                (action.clone(), self.bypasses_governance()),
                &options,
            )
            .await;
        if let (
            Err(Error::UnknownVersion),
            Action::Annotate {
                version: Some(id), ..
            },
        ) = (&edited, action)
            && self.service.find_version(&bucket.name, key, id)?.is_none()
        {
            return Err(refuse_marker(self, id));
        }
        edited?;
        Ok(S3Response::new(T::default()))
    }

    /// Adds the headers about an object of that size that the request has written or read: its id,
    /// when it expires, and its encryption.
    pub(super) fn set_version_headers(
        &self,
        config: &BucketConfig,
        (object, size): (&Object, u64),
        date: WallTime,
        id: Option<ObjectVersionId>,
    ) {
        id.inspect(|id| self.set_header("x-amz-version-id", id));
        if !object.is_archived
            && let Some((due, rule)) =
                config
                    .lifecycle
                    .expiry(&object.key, size, &object.tags, Standing::Current(date))
        {
            let date = httpdate::fmt_http_date(seconds(due));
            let id = utf8_percent_encode(&rule.id, CONTROLS);
            self.set_header(
                "x-amz-expiration",
                format_args!("expiry-date=\"{date}\", rule-id=\"{id}\""),
            );
        }
        if self.service.settings.encrypted_disks {
            self.set_header(encryption::HEADER, encryption::AES256);
        }
    }

    /// The same for an object that it has written.
    pub(super) fn set_written_headers(
        &self,
        object: &Object,
        size: u64,
        written: Stamp,
    ) -> Result<(), ApiError> {
        let config = self
            .service
            .buckets
            .bucket(&object.bucket)?
            .map(|bucket| bucket.config)
            .unwrap_or_default();
        // A stamp is ahead of its date if it follows one from a wrong clock.
        let date = written.wall().min(self.now());
        let Imported { id, date } = object.imported.unwrap_or(Imported {
            id: ObjectVersionId::Stamp(written),
            date,
        });
        self.set_version_headers(
            &config,
            (object, size),
            date,
            config.keeps_versions().then_some(id),
        );
        Ok(())
    }

    /// Adds the headers about the locks and the tags of an object.
    pub(super) fn set_annotation_headers(&self, object: &Object) {
        if let Some(Retention { mode, until }) = object.retention {
            self.set_header("x-amz-object-lock-mode", mode.name());
            self.set_header("x-amz-object-lock-retain-until-date", rfc3339(until));
        }
        if let Some(is_on) = object.legal_hold {
            self.set_header("x-amz-object-lock-legal-hold", hold_status(is_on));
        }
        if !object.tags.0.is_empty() {
            self.set_header("x-amz-tagging-count", object.tags.0.len());
        }
    }

    /// The bucket of that name, if it allows locks.
    pub(super) async fn locking_bucket(&self, name: &str) -> Result<Bucket, ApiError> {
        self.service
            .barriers
            .before_read(self.freshness(), Resource::Bucket(name))
            .await?;
        let bucket = Some(self.bucket(name).await?).filter(|bucket| bucket.config.lock.is_some());
        bucket.ok_or_else(|| {
            api_error!(
                InvalidRequest,
                "This bucket has no object lock configuration. Enable object lock first."
            )
        })
    }

    /// The retention with that mode and end; `None` if it has neither.
    pub(super) fn parse_retention(
        &self,
        mode: Option<&str>,
        until: Option<&dto::Timestamp>,
    ) -> Result<Option<Retention>, ApiError> {
        match (mode.map(LockMode::named), until.map(wall_time).transpose()?) {
            (None, None) => Ok(None),
            (Some(Some(_)), Some(until)) if until <= self.now() && self.import.get().is_none() => {
                Err(api_error!(
                    InvalidArgument,
                    "A retention must end in the future."
                ))
            }
            (Some(Some(mode)), Some(until)) => Ok(Some(Retention { mode, until })),
            _ => Err(api_error!(
                MalformedXML,
                "A retention needs the mode GOVERNANCE or COMPLIANCE, and a date."
            )),
        }
    }
}

/// Whether that status turns a legal hold on.
pub(super) fn parse_hold(status: &str) -> Result<bool, ApiError> {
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
) -> Answer<dto::GetBucketVersioningOutput> {
    let status = call
        .bucket(&input.bucket)
        .await?
        .config
        .versioning
        .map(|state| dto::BucketVersioningStatus::from_static(state.name()));
    Ok(S3Response::new(dto::GetBucketVersioningOutput {
        status,
        mfa_delete: None,
    }))
}

pub(super) async fn put_bucket_versioning(
    call: &Call,
    input: dto::PutBucketVersioningInput,
) -> Answer<dto::PutBucketVersioningOutput> {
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
    let state = status.and_then(|status| Versioning::named(status.as_str()));
    let state = state.ok_or_else(|| {
        api_error!(
            MalformedXML,
            "The status of versioning is Enabled or Suspended."
        )
    })?;
    call.configure(
        &input.bucket,
        format!("versioning={}", state.name()),
        |config| config.versioning = Some(state),
    )
    .await
}

pub(super) async fn get_object_lock_configuration(
    call: &Call,
    input: dto::GetObjectLockConfigurationInput,
) -> Answer<dto::GetObjectLockConfigurationOutput> {
    let settings = call.bucket(&input.bucket).await?.config.lock;
    let settings = settings.ok_or_else(|| {
        missing(
            "ObjectLockConfigurationNotFoundError",
            "object lock configuration",
        )
    })?;
    let default = settings
        .default_retention
        .map(|DefaultRetention { mode, period }| {
            let (days, years) = match period {
                Period::Days(days) => (Some(days.into()), None),
                Period::Years(years) => (None, Some(years.into())),
            };
            dto::DefaultRetention {
                mode: Some(mode.name().to_owned().into()),
                days,
                years,
            }
        });
    let configuration = dto::ObjectLockConfiguration {
        object_lock_enabled: Some(dto::ObjectLockEnabled::from_static("Enabled")),
        rule: default.map(|default| dto::ObjectLockRule {
            default_retention: Some(default),
        }),
    };
    Ok(S3Response::new(dto::GetObjectLockConfigurationOutput {
        object_lock_configuration: Some(configuration),
    }))
}

pub(super) async fn put_object_lock_configuration(
    call: &Call,
    input: dto::PutObjectLockConfigurationInput,
) -> Answer<dto::PutObjectLockConfigurationOutput> {
    let malformed = || {
        api_error!(
            MalformedXML,
            "Object lock can only be Enabled. A default retention has a mode, and either days or \
             years."
        )
    };
    let wanted = input.object_lock_configuration.filter(|wanted| {
        wanted
            .object_lock_enabled
            .as_ref()
            .is_some_and(|state| state.as_str() == "Enabled")
    });
    let mut settings = LockSettings::default();
    if let Some(dto::DefaultRetention { mode, days, years }) = wanted
        .ok_or_else(malformed)?
        .rule
        .and_then(|rule| rule.default_retention)
    {
        let length = |number: i32, most| {
            let bad = || {
                custom(
                    "InvalidRetentionPeriod",
                    StatusCode::BAD_REQUEST,
                    format!("A retention lasts from a day to {MAX_YEARS} years."),
                )
            };
            u16::try_from(number)
                .ok()
                .filter(|number| (1..=most).contains(number))
                .ok_or_else(bad)
        };
        let mode = mode
            .and_then(|mode| LockMode::named(mode.as_str()))
            .ok_or_else(malformed)?;
        let period = match (days, years) {
            (Some(days), None) => Period::Days(length(days, 365 * MAX_YEARS)?),
            (None, Some(years)) => Period::Years(length(years, MAX_YEARS)?),
            (None, None) | (Some(_), Some(_)) => return Err(malformed()),
        };
        settings.default_retention = Some(DefaultRetention { mode, period });
    }
    call.store(&input.bucket, "lock", Some(settings), |config| {
        &mut config.lock
    })
    .await
}

fn no_lock() -> ApiError {
    custom(
        "NoSuchObjectLockConfiguration",
        StatusCode::NOT_FOUND,
        "This version has no such lock.".to_owned(),
    )
}

pub(super) async fn get_object_retention(
    call: &Call,
    input: dto::GetObjectRetentionInput,
) -> Answer<dto::GetObjectRetentionOutput> {
    call.locking_bucket(&input.bucket).await?;
    let object = find_object(call, &input.bucket, &input.key, input.version_id.as_deref()).await?;
    let Retention { mode, until } = object.retention.ok_or_else(no_lock)?;
    let retain_until_date =
        dto::Timestamp::parse(dto::TimestampFormat::DateTime, &rfc3339(until)).ok();
    let retention = Some(dto::ObjectLockRetention {
        mode: Some(mode.name().to_owned().into()),
        retain_until_date,
    });
    Ok(S3Response::new(dto::GetObjectRetentionOutput { retention }))
}

pub(super) async fn put_object_retention(
    call: &Call,
    input: dto::PutObjectRetentionInput,
) -> Answer<dto::PutObjectRetentionOutput> {
    let bucket = call.locking_bucket(&input.bucket).await?;
    let wanted = input.retention.unwrap_or_default();
    let retention = call.parse_retention(
        wanted
            .mode
            .as_ref()
            .map(dto::ObjectLockRetentionMode::as_str),
        wanted.retain_until_date.as_ref(),
    )?;
    let version = version_id(&input.key, input.version_id.as_deref())?;
    call.annotate(
        &bucket,
        &input.key,
        Action::Annotate {
            version,
            annotation: Annotation::Retention(retention),
        },
    )
    .await
}

pub(super) async fn get_object_legal_hold(
    call: &Call,
    input: dto::GetObjectLegalHoldInput,
) -> Answer<dto::GetObjectLegalHoldOutput> {
    call.locking_bucket(&input.bucket).await?;
    let object = find_object(call, &input.bucket, &input.key, input.version_id.as_deref()).await?;
    let status = Some(dto::ObjectLockLegalHoldStatus::from_static(hold_status(
        object.legal_hold.ok_or_else(no_lock)?,
    )));
    Ok(S3Response::new(dto::GetObjectLegalHoldOutput {
        legal_hold: Some(dto::ObjectLockLegalHold { status }),
    }))
}

pub(super) async fn put_object_legal_hold(
    call: &Call,
    input: dto::PutObjectLegalHoldInput,
) -> Answer<dto::PutObjectLegalHoldOutput> {
    let bucket = call.locking_bucket(&input.bucket).await?;
    let is_on = parse_hold(
        input
            .legal_hold
            .and_then(|hold| hold.status)
            .as_ref()
            .map_or("", dto::ObjectLockLegalHoldStatus::as_str),
    )?;
    let version = version_id(&input.key, input.version_id.as_deref())?;
    call.audit(format!("legal-hold={}", hold_status(is_on)));
    call.annotate(
        &bucket,
        &input.key,
        Action::Annotate {
            version,
            annotation: Annotation::LegalHold(is_on),
        },
    )
    .await
}
