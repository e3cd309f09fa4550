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
use crate::tags::{key_and_value, tag_set, validate_tags};
use crate::{timestamp, wall_time};

/// No rule has a transition, so this header has no effect. But OpenTofu waits until it reads its
/// value back.
pub(crate) const TRANSITION_MINIMUM: &str = "x-amz-transition-default-minimum-object-size";

pub(crate) async fn get_bucket_lifecycle_configuration(
    call: &Call,
    input: dto::GetBucketLifecycleConfigurationInput,
) -> OperationResult<dto::GetBucketLifecycleConfigurationOutput> {
    let config = call.bucket(&input.bucket).await?.config;
    let Lifecycle(rules) = config.lifecycle;
    if rules.is_empty() {
        return Err(ApiError::no_setting(
            "NoSuchLifecycleConfiguration",
            "lifecycle rules",
        ));
    }

    let output = dto::GetBucketLifecycleConfigurationOutput {
        rules: Some(rules.iter().map(rule_to_s3).collect()),
        transition_default_minimum_object_size: config.transition_minimum.map(Into::into),
    };
    Ok(S3Response::new(output))
}

pub(crate) async fn put_bucket_lifecycle_configuration(
    call: &Call,
    input: dto::PutBucketLifecycleConfigurationInput,
) -> OperationResult<dto::PutBucketLifecycleConfigurationOutput> {
    let requested = input
        .lifecycle_configuration
        .map(|configuration| configuration.rules);
    let mut rules = Vec::new();
    for (number, rule) in (1..).zip(requested.unwrap_or_default()) {
        rules.push(rule_from_s3(number, rule)?);
    }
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
    let lifecycle = Lifecycle(rules.into());
    let result = replace_lifecycle(call, &input.bucket, lifecycle, transition_minimum).await;
    with_headers(result, headers)
}

pub(crate) async fn delete_bucket_lifecycle(
    call: &Call,
    input: dto::DeleteBucketLifecycleInput,
) -> OperationResult<dto::DeleteBucketLifecycleOutput> {
    replace_lifecycle(call, &input.bucket, Lifecycle::default(), None).await
}

/// Replaces the lifecycle rules of a bucket, and its value of [`TRANSITION_MINIMUM`].
async fn replace_lifecycle<T: Default>(
    call: &Call,
    bucket: &str,
    lifecycle: Lifecycle,
    transition_minimum: Option<&str>,
) -> OperationResult<T> {
    lifecycle
        .check_limits()
        .map_err(|reason| api_error!(InvalidArgument, "{reason}"))?;

    let json = serde_json::to_string(&lifecycle).map_err(Error::internal)?;
    let change = |config: &mut BucketConfig| {
        config.lifecycle = lifecycle.clone();
        config.transition_minimum = transition_minimum.map(str::to_owned);
    };
    call.configure(bucket, format!("lifecycle={json}"), change)
        .await
}

/// The filters of a rule. S3 has three places for them: the rule itself, its `Filter`, and the
/// `And` in that.
struct Filters {
    /// Which of the places the client has used.
    form: FilterForm,
    /// The prefixes from all places, including empty ones.
    prefixes: Vec<String>,
    tags: Vec<dto::Tag>,
    larger_than: Option<i64>,
    smaller_than: Option<i64>,
}

impl Filters {
    /// Gathers the filters of a lifecycle rule from the three places where S3 allows them: the rule
    /// itself, its `Filter` element, and the `And` inside that. Of two limits on the size, the
    /// stricter one counts.
    fn gather(rule_prefix: Option<String>, filter: Option<dto::LifecycleRuleFilter>) -> Self {
        let form = match &filter {
            None => FilterForm::Bare,
            Some(filter) if filter.and.is_some() => FilterForm::And,
            Some(_) => FilterForm::Filter,
        };
        let filter = filter.unwrap_or_default();
        let and = filter.and.unwrap_or_default();

        let prefixes = [rule_prefix, filter.prefix, and.prefix];
        let lower_limits = [
            filter.object_size_greater_than,
            and.object_size_greater_than,
        ];
        let upper_limits = [filter.object_size_less_than, and.object_size_less_than];
        let mut tags = Vec::from_iter(filter.tag);
        tags.extend(and.tags.unwrap_or_default());
        Self {
            form,
            prefixes: prefixes.into_iter().flatten().collect(),
            tags,
            larger_than: lower_limits.into_iter().flatten().max(),
            smaller_than: upper_limits.into_iter().flatten().min(),
        }
    }

    /// Returns the prefix that is not empty. An empty prefix is kept if there is no other, because
    /// the client expects it back.
    fn prefix(&self) -> Option<String> {
        let non_empty = self.prefixes.iter().find(|prefix| !prefix.is_empty());
        non_empty.or(self.prefixes.first()).cloned()
    }

    fn has_several_prefixes(&self) -> bool {
        self.prefixes
            .iter()
            .filter(|prefix| !prefix.is_empty())
            .count()
            > 1
    }
}

/// Converts and validates a rule. `number` is its place in the list, and names it if it has no id.
fn rule_from_s3(number: u32, rule: dto::LifecycleRule) -> Result<Rule, ApiError> {
    let filters = Filters::gather(rule.prefix, rule.filter);
    validate_tags(filters.tags.clone(), usize::MAX)?;
    let expiration = rule.expiration.unwrap_or_default();
    let noncurrent = rule.noncurrent_version_expiration.unwrap_or_default();
    let abort = rule.abort_incomplete_multipart_upload.unwrap_or_default();
    let id = rule.id.filter(|id| !id.is_empty());

    let converted = Rule {
        id: id.unwrap_or_else(|| format!("rule-{number}")),
        is_disabled: rule.status.as_str() == "Disabled",
        form: filters.form,
        prefix: filters.prefix(),
        tags: filters.tags.iter().cloned().map(key_and_value).collect(),
        larger_than: check_size(filters.larger_than)?,
        smaller_than: check_size(filters.smaller_than)?,
        days: check_positive(expiration.days)?,
        date: expiration.date.as_ref().map(wall_time).transpose()?,
        removes_markers: expiration.expired_object_delete_marker,
        noncurrent_days: check_positive(noncurrent.noncurrent_days)?,
        noncurrent_kept: check_positive(noncurrent.newer_noncurrent_versions)?,
        upload_days: check_positive(abort.days_after_initiation)?,
    };

    let is_status_known = matches!(rule.status.as_str(), "Enabled" | "Disabled");
    let has_days_and_date = converted.days.is_some() && converted.date.is_some();
    if !is_status_known || filters.has_several_prefixes() || has_days_and_date {
        return Err(api_error!(
            MalformedXML,
            "A rule has the status Enabled or Disabled, at most one prefix, and either Days or a \
             Date."
        ));
    }
    let transitions = rule.transitions.unwrap_or_default();
    let noncurrent_transitions = rule.noncurrent_version_transitions.unwrap_or_default();
    if !transitions.is_empty() || !noncurrent_transitions.is_empty() {
        return Err(api_error!(
            InvalidStorageClass,
            "There is only one storage class, so a rule cannot have transitions."
        ));
    }
    converted
        .check_actions()
        .map_err(|reason| api_error!(InvalidRequest, "{reason}"))?;
    Ok(converted)
}

/// Converts an optional size. Fails if it is negative.
fn check_size(size: Option<i64>) -> Result<Option<u64>, ApiError> {
    match size {
        None => Ok(None),
        Some(size @ 0..) => Ok(Some(size.unsigned_abs())),
        Some(_) => Err(out_of_range()),
    }
}

/// Converts an optional number of days or versions. Fails unless it is positive.
fn check_positive(number: Option<i32>) -> Result<Option<u32>, ApiError> {
    match number {
        None => Ok(None),
        Some(number @ 1..) => Ok(Some(number.unsigned_abs())),
        Some(_) => Err(out_of_range()),
    }
}

fn out_of_range() -> ApiError {
    api_error!(
        InvalidArgument,
        "A number of days or versions must be positive, and a size must not be negative."
    )
}

/// Converts a rule for S3, in the form in which its client has written it.
fn rule_to_s3(rule: &Rule) -> dto::LifecycleRule {
    let expiration = dto::LifecycleExpiration {
        date: rule.date.and_then(timestamp),
        days: rule.days.map(u32::cast_signed),
        expired_object_delete_marker: rule.removes_markers,
    };
    let has_expiration = expiration != dto::LifecycleExpiration::default();
    let noncurrent_expiration = rule
        .noncurrent_days
        .map(|days| dto::NoncurrentVersionExpiration {
            noncurrent_days: Some(days.cast_signed()),
            newer_noncurrent_versions: rule.noncurrent_kept.map(u32::cast_signed),
        });
    let abort = rule
        .upload_days
        .map(|days| dto::AbortIncompleteMultipartUpload {
            days_after_initiation: Some(days.cast_signed()),
        });

    // Only a prefix can stand in the rule itself. Any other filter needs the element `Filter`.
    let (prefix, filter) = if rule.form == FilterForm::Bare && count_tags_and_sizes(rule) == 0 {
        (rule.prefix.clone(), None)
    } else {
        (None, Some(filter_to_s3(rule)))
    };
    let status = if rule.is_disabled {
        "Disabled"
    } else {
        "Enabled"
    };
    dto::LifecycleRule {
        id: Some(rule.id.clone()),
        status: dto::ExpirationStatus::from_static(status),
        prefix,
        filter,
        expiration: has_expiration.then_some(expiration),
        noncurrent_version_expiration: noncurrent_expiration,
        abort_incomplete_multipart_upload: abort,
        noncurrent_version_transitions: None,
        transitions: None,
    }
}

/// Returns the `Filter` element of a rule. Its conditions are inside an `And` if there are several,
/// or if the client has written them so.
fn filter_to_s3(rule: &Rule) -> dto::LifecycleRuleFilter {
    let object_size_greater_than = rule.larger_than.map(u64::cast_signed);
    let object_size_less_than = rule.smaller_than.map(u64::cast_signed);
    let prefix = rule.prefix.clone();
    let mut tags = tag_set(rule.tags.clone());

    let mut condition_count = count_tags_and_sizes(rule);
    if prefix.as_ref().is_some_and(|prefix| !prefix.is_empty()) {
        condition_count += 1;
    }
    if rule.form == FilterForm::And || condition_count > 1 {
        let and = dto::LifecycleRuleAndOperator {
            object_size_greater_than,
            object_size_less_than,
            prefix,
            tags: Some(tags),
        };
        return dto::LifecycleRuleFilter {
            and: Some(and),
            ..Default::default()
        };
    }
    dto::LifecycleRuleFilter {
        object_size_greater_than,
        object_size_less_than,
        prefix,
        tag: tags.pop(),
        ..Default::default()
    }
}

/// Returns how many filters a rule has besides its prefix.
fn count_tags_and_sizes(rule: &Rule) -> usize {
    let size_limits = [rule.larger_than, rule.smaller_than];
    rule.tags.len() + size_limits.iter().flatten().count()
}
