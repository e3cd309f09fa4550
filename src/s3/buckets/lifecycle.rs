//! Converts between S3's lifecycle configuration and the rules of
//! [`gossip_cdn_protocol::model::bucket::lifecycle`].

use gossip_cdn_protocol::model::bucket::lifecycle::{FilterForm, Lifecycle, Rule};
use gossip_cdn_service::Error;
use gossip_cdn_service::buckets::BucketConfig;
use http1::HeaderMap;
use s3s::{S3Response, dto};

use crate::errors::{ApiError, api_error};
use crate::request::Call;
use crate::response::{OperationResult, set_header, with_headers};
use crate::tags::{tag_set, tags_in};
use crate::{timestamp, wall_time};

/// No rule has a transition, so this header has no effect. But OpenTofu waits until it reads its
/// value back.
pub(crate) const TRANSITION_MINIMUM: &str = "x-amz-transition-default-minimum-object-size";

pub(crate) async fn get_bucket_lifecycle_configuration(
    call: &Call,
    input: dto::GetBucketLifecycleConfigurationInput,
) -> OperationResult<dto::GetBucketLifecycleConfigurationOutput> {
    let BucketConfig {
        lifecycle: Lifecycle(rules),
        transition_minimum,
        ..
    } = call.bucket(&input.bucket).await?.config;
    if rules.is_empty() {
        return Err(ApiError::no_setting(
            "NoSuchLifecycleConfiguration",
            "lifecycle rules",
        ));
    }
    let rules = Some(rules.iter().cloned().map(shown).collect());
    Ok(S3Response::new(
        dto::GetBucketLifecycleConfigurationOutput {
            rules,
            transition_default_minimum_object_size: transition_minimum.map(Into::into),
        },
    ))
}

pub(crate) async fn put_bucket_lifecycle_configuration(
    call: &Call,
    input: dto::PutBucketLifecycleConfigurationInput,
) -> OperationResult<dto::PutBucketLifecycleConfigurationOutput> {
    let rules = input
        .lifecycle_configuration
        .map(|configuration| configuration.rules)
        .unwrap_or_default();
    let rules: Vec<Rule> = (1..)
        .zip(rules)
        .map(|(number, rule)| parsed(number, rule))
        .collect::<Result<_, _>>()?;
    if rules.is_empty() {
        return Err(api_error!(
            InvalidArgument,
            "There must be at least one rule."
        ));
    }

    let transition_minimum = call.request.header_or_query(TRANSITION_MINIMUM);
    let mut headers = HeaderMap::new();
    if let Some(minimum) = transition_minimum {
        set_header(&mut headers, TRANSITION_MINIMUM, minimum);
    }
    let result = store(
        call,
        &input.bucket,
        Lifecycle(rules.into()),
        transition_minimum,
    )
    .await;
    with_headers(result, headers)
}

pub(crate) async fn delete_bucket_lifecycle(
    call: &Call,
    input: dto::DeleteBucketLifecycleInput,
) -> OperationResult<dto::DeleteBucketLifecycleOutput> {
    store(call, &input.bucket, Lifecycle::default(), None).await
}

async fn store<T: Default>(
    call: &Call,
    bucket: &str,
    rules: Lifecycle,
    transition_minimum: Option<&str>,
) -> OperationResult<T> {
    rules
        .check_limits()
        .map_err(|why| api_error!(InvalidArgument, "{why}"))?;
    let change = |config: &mut BucketConfig| {
        config.lifecycle = rules.clone();
        config.transition_minimum = transition_minimum.map(str::to_owned);
    };
    call.configure(
        bucket,
        format!(
            "lifecycle={}",
            serde_json::to_string(&rules).map_err(Error::internal)?
        ),
        change,
    )
    .await
}

fn at_least<T: TryFrom<i64>>(
    least: i64,
    number: Option<impl Into<i64>>,
) -> Result<Option<T>, ApiError> {
    let bad = || {
        api_error!(
            InvalidArgument,
            "A number of days or versions must be positive, and a size must not be negative."
        )
    };
    number
        .map(Into::into)
        .map(|number| {
            T::try_from(number)
                .ok()
                .filter(|_| number >= least)
                .ok_or_else(bad)
        })
        .transpose()
}

fn parsed(number: u32, rule: dto::LifecycleRule) -> Result<Rule, ApiError> {
    let form = match &rule.filter {
        None => FilterForm::Bare,
        Some(filter) if filter.and.is_some() => FilterForm::And,
        Some(_) => FilterForm::Filter,
    };
    let filter = rule.filter.unwrap_or_default();
    let expiration = rule.expiration.unwrap_or_default();
    let and = filter.and.unwrap_or_default();
    let noncurrent = rule.noncurrent_version_expiration.unwrap_or_default();
    let has_prefix = rule.prefix.is_some() || filter.prefix.is_some() || and.prefix.is_some();
    let tags = Vec::from_iter(filter.tag.into_iter().chain(and.tags.into_iter().flatten()));
    tags_in(tags.clone(), usize::MAX)?;
    let mut prefixes = [rule.prefix, filter.prefix, and.prefix]
        .into_iter()
        .flatten()
        .filter(|prefix| !prefix.is_empty());
    let parsed = Rule {
        id: rule
            .id
            .filter(|id| !id.is_empty())
            .unwrap_or_else(|| format!("rule-{number}")),
        is_disabled: rule.status.as_str() == "Disabled",
        form,
        prefix: prefixes.next().or(has_prefix.then(String::new)),
        tags: tags
            .into_iter()
            .map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default()))
            .collect(),
        larger_than: at_least(
            0,
            filter
                .object_size_greater_than
                .max(and.object_size_greater_than),
        )?,
        smaller_than: at_least(
            0,
            filter
                .object_size_less_than
                .into_iter()
                .chain(and.object_size_less_than)
                .min(),
        )?,
        days: at_least(1, expiration.days)?,
        date: expiration.date.as_ref().map(wall_time).transpose()?,
        removes_markers: expiration.expired_object_delete_marker,
        noncurrent_days: at_least(1, noncurrent.noncurrent_days)?,
        noncurrent_kept: at_least(1, noncurrent.newer_noncurrent_versions)?,
        upload_days: at_least(
            1,
            rule.abort_incomplete_multipart_upload
                .and_then(|abort| abort.days_after_initiation),
        )?,
    };
    if !["Enabled", "Disabled"].contains(&rule.status.as_str())
        || prefixes.next().is_some()
        || parsed.days.is_some() && parsed.date.is_some()
    {
        Err(api_error!(
            MalformedXML,
            "A rule has the status Enabled or Disabled, at most one prefix, and either Days or a \
             Date."
        ))
    } else if rule.transitions.is_some_and(|all| !all.is_empty())
        || rule
            .noncurrent_version_transitions
            .is_some_and(|all| !all.is_empty())
    {
        Err(api_error!(
            InvalidStorageClass,
            "There is only one storage class, so a rule cannot have transitions."
        ))
    } else {
        parsed
            .check_actions()
            .map_err(|why| api_error!(InvalidRequest, "{why}"))?;
        Ok(parsed)
    }
}

fn shown(rule: Rule) -> dto::LifecycleRule {
    let number = |number: Option<u32>| number.map(u32::cast_signed);
    let object_size_greater_than = rule.larger_than.map(u64::cast_signed);
    let object_size_less_than = rule.smaller_than.map(u64::cast_signed);
    let mut tags = tag_set(rule.tags);
    let sizes = rule.larger_than.iter().chain(&rule.smaller_than).count();
    let others = tags.len() + sizes;
    let prefix = rule.prefix;
    let filter = if rule.form == FilterForm::And
        || others + prefix.iter().filter(|prefix| !prefix.is_empty()).count() > 1
    {
        let and = dto::LifecycleRuleAndOperator {
            object_size_greater_than,
            object_size_less_than,
            prefix: prefix.clone(),
            tags: Some(tags),
        };
        dto::LifecycleRuleFilter {
            and: Some(and),
            ..Default::default()
        }
    } else {
        let prefix = prefix.clone();
        dto::LifecycleRuleFilter {
            object_size_greater_than,
            object_size_less_than,
            prefix,
            tag: tags.pop(),
            ..Default::default()
        }
    };
    let expiration = dto::LifecycleExpiration {
        date: rule.date.and_then(timestamp),
        days: number(rule.days),
        expired_object_delete_marker: rule.removes_markers,
    };
    let is_bare = rule.form == FilterForm::Bare && others == 0;
    dto::LifecycleRule {
        id: Some(rule.id),
        status: dto::ExpirationStatus::from_static(if rule.is_disabled {
            "Disabled"
        } else {
            "Enabled"
        }),
        prefix: prefix.filter(|_| is_bare),
        filter: (!is_bare).then_some(filter),
        expiration: Some(expiration)
            .filter(|expiration| *expiration != dto::LifecycleExpiration::default()),
        noncurrent_version_expiration: rule.noncurrent_days.map(|_| {
            dto::NoncurrentVersionExpiration {
                noncurrent_days: number(rule.noncurrent_days),
                newer_noncurrent_versions: number(rule.noncurrent_kept),
            }
        }),
        abort_incomplete_multipart_upload: rule.upload_days.map(|_| {
            dto::AbortIncompleteMultipartUpload {
                days_after_initiation: number(rule.upload_days),
            }
        }),
        noncurrent_version_transitions: None,
        transitions: None,
    }
}
