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
    let queue_configurations = Some(
        call.bucket(&input.bucket)
            .await?
            .config
            .events
            .into_iter()
            .map(described)
            .collect(),
    );
    Ok(S3Response::new(
        dto::GetBucketNotificationConfigurationOutput {
            queue_configurations,
            ..Default::default()
        },
    ))
}

pub(crate) async fn put_bucket_notification_configuration(
    call: &Call,
    input: dto::PutBucketNotificationConfigurationInput,
) -> OperationResult<dto::PutBucketNotificationConfigurationOutput> {
    let queues = input
        .notification_configuration
        .queue_configurations
        .unwrap_or_default();
    let rules: Vec<EventRule> = queues.into_iter().map(parsed).collect::<Result<_, _>>()?;
    call.service
        .barriers
        .before_read(&call.freshness, Resource::Bucket(&input.bucket))
        .await?;
    check_rules(&call.service.owner_settings()?, &rules)
        .map_err(|error| api_error!(InvalidArgument, "{}", error.describe().2))?;
    call.store(&input.bucket, "events", rules, |config| &mut config.events)
        .await
}

fn parsed(
    dto::QueueConfiguration {
        events,
        filter,
        id,
        queue_arn,
    }: dto::QueueConfiguration,
) -> Result<EventRule, ApiError> {
    let on = events.into_iter().map(String::from).collect();
    let mut rule = EventRule {
        id: id.unwrap_or_default(),
        webhook: queue_arn,
        on,
        prefix: None,
        suffix: None,
    };
    for dto::FilterRule { name, value } in filter
        .and_then(|filter| filter.key?.filter_rules)
        .unwrap_or_default()
    {
        match name
            .map(|name| name.as_str().to_ascii_lowercase())
            .as_deref()
        {
            Some("prefix") if rule.prefix.is_none() => rule.prefix = value,
            Some("suffix") if rule.suffix.is_none() => rule.suffix = value,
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

fn described(
    EventRule {
        id,
        webhook,
        on,
        prefix,
        suffix,
    }: EventRule,
) -> dto::QueueConfiguration {
    let given = [("prefix", prefix), ("suffix", suffix)]
        .into_iter()
        .filter(|(_, value)| value.is_some());
    let filters = Vec::from_iter(given.map(|(name, value)| dto::FilterRule {
        name: Some(dto::FilterRuleName::from_static(name)),
        value,
    }));
    let key = (!filters.is_empty()).then_some(dto::S3KeyFilter {
        filter_rules: Some(filters),
    });
    dto::QueueConfiguration {
        id: Some(id).filter(|id| !id.is_empty()),
        queue_arn: if webhook.starts_with("arn:") {
            webhook
        } else {
            arn_of(&webhook)
        },
        events: on.into_iter().map(Into::into).collect(),
        filter: key.map(|key| dto::NotificationConfigurationFilter { key: Some(key) }),
    }
}
