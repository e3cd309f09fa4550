//! Converts between S3's notification configuration and the rules for events. As in MinIO, a
//! webhook counts as a queue.

use gossip_cdn_protocol::model::bucket::events::{EventRule, arn_of};
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::webhooks::check_rules;
use s3s::{S3Response, dto};

use crate::errors::{ApiError, api_error};
use crate::request::Call;
use crate::response::OperationResult;

pub(crate) async fn get_bucket_notification_configuration(
    call: &Call,
    input: dto::GetBucketNotificationConfigurationInput,
) -> OperationResult<dto::GetBucketNotificationConfigurationOutput> {
    let rules = call.bucket(&input.bucket).await?.config.events;
    let output = dto::GetBucketNotificationConfigurationOutput {
        queue_configurations: Some(rules.into_iter().map(rule_to_s3).collect()),
        ..Default::default()
    };
    Ok(S3Response::new(output))
}

pub(crate) async fn put_bucket_notification_configuration(
    call: &Call,
    input: dto::PutBucketNotificationConfigurationInput,
) -> OperationResult<dto::PutBucketNotificationConfigurationOutput> {
    let queues = input
        .notification_configuration
        .queue_configurations
        .unwrap_or_default();
    let rules: Vec<EventRule> = queues
        .into_iter()
        .map(rule_from_s3)
        .collect::<Result<_, _>>()?;

    // The rules may name a webhook that another node has just added.
    call.service
        .barriers
        .before_read(&call.freshness, Resource::Bucket(&input.bucket))
        .await?;
    if let Err(error) = check_rules(&call.service.owner_settings()?, &rules) {
        let (_, _, message) = error.describe();
        return Err(api_error!(InvalidArgument, "{message}"));
    }

    call.replace_setting(&input.bucket, "events", rules, |config| &mut config.events)
        .await
}

/// Converts the configuration of a queue into a rule. Fails if its filter has anything but one
/// prefix and one suffix, each optional.
fn rule_from_s3(queue: dto::QueueConfiguration) -> Result<EventRule, ApiError> {
    let mut rule = EventRule {
        id: queue.id.unwrap_or_default(),
        webhook: queue.queue_arn,
        on: queue.events.into_iter().map(String::from).collect(),
        prefix: None,
        suffix: None,
    };

    let filters = queue.filter.and_then(|filter| filter.key?.filter_rules);
    for filter in filters.unwrap_or_default() {
        let name = filter.name.map(|name| name.as_str().to_ascii_lowercase());
        match name.as_deref() {
            Some("prefix") if rule.prefix.is_none() => rule.prefix = filter.value,
            Some("suffix") if rule.suffix.is_none() => rule.suffix = filter.value,
            _ => {
                return Err(api_error!(
                    InvalidArgument,
                    "A filter may have one prefix and one suffix."
                ));
            }
        }
    }
    Ok(rule)
}

/// Converts a rule into the configuration of a queue. A webhook that the rule names plainly gets
/// its ARN.
fn rule_to_s3(rule: EventRule) -> dto::QueueConfiguration {
    let queue_arn = if rule.webhook.starts_with("arn:") {
        rule.webhook
    } else {
        arn_of(&rule.webhook)
    };
    dto::QueueConfiguration {
        id: Some(rule.id).filter(|id| !id.is_empty()),
        queue_arn,
        events: rule.on.into_iter().map(Into::into).collect(),
        filter: filter_to_s3(rule.prefix, rule.suffix),
    }
}

/// Returns the filter for keys with that prefix and suffix, or `None` if there is neither.
fn filter_to_s3(
    prefix: Option<String>,
    suffix: Option<String>,
) -> Option<dto::NotificationConfigurationFilter> {
    let mut filter_rules = Vec::new();
    for (name, value) in [("prefix", prefix), ("suffix", suffix)] {
        if value.is_some() {
            let name = Some(dto::FilterRuleName::from_static(name));
            filter_rules.push(dto::FilterRule { name, value });
        }
    }
    if filter_rules.is_empty() {
        return None;
    }

    let key = dto::S3KeyFilter {
        filter_rules: Some(filter_rules),
    };
    Some(dto::NotificationConfigurationFilter { key: Some(key) })
}
