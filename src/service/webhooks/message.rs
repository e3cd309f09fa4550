//! The request that delivers one event: S3's JSON, signed as Standard Webhooks 1.0.0 specifies.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::bucket::events::BucketEvent;
use gossip_cdn_protocol::model::grant::Secret;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::system::{EventBatch, Webhook};
use gossip_cdn_schema::time::rfc3339;
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde_json::{Value, json};
use sha2::Sha256;

/// A `POST` to a webhook.
pub struct WebhookMessage {
    /// Its URL.
    pub url: String,
    /// Its headers.
    pub headers: Vec<(&'static str, String)>,
    /// Its body.
    pub body: String,
}

impl WebhookMessage {
    /// The message for the event with that index in a batch.
    pub(super) fn new(
        webhook: &Webhook,
        owner: OwnerId,
        batch: &EventBatch,
        index: usize,
        now: WallTime,
    ) -> Self {
        let body = describe(owner, &batch.events[index], &batch.sequencer(index)).to_string();
        let id = format!("{}-{index}", batch.id.simple());
        let seconds = now.0 / 1000;
        let mut headers = vec![
            ("content-type", "application/json".to_owned()),
            (
                "webhook-signature",
                sign(&webhook.secret, &format!("{id}.{seconds}.{body}")),
            ),
            ("webhook-id", id),
            ("webhook-timestamp", seconds.to_string()),
        ];
        headers.extend(
            webhook
                .bearer
                .as_ref()
                .map(|token| ("authorization", format!("Bearer {}", token.reveal()))),
        );
        Self {
            url: webhook.url.clone(),
            headers,
            body,
        }
    }
}

fn sign(secret: &Secret, text: &str) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(&super::signing_key(secret))
        .expect("HMAC accepts a key of any length");
    mac.update(text.as_bytes());
    format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
}

/// `EventName`, `Key` and `contentType` are MinIO's additions to S3's message.
fn describe(owner: OwnerId, event: &BucketEvent, sequencer: &str) -> Value {
    let BucketEvent {
        kind,
        time,
        rule,
        bucket,
        key,
        version,
        content,
        is_minio_style,
    } = event;
    let encoded = String::from_iter(form_urlencoded::byte_serialize(key.as_bytes()));
    let (source, name, encoded) = if *is_minio_style {
        ("minio:s3", kind.name(), encoded)
    } else {
        (
            "aws:s3",
            kind.name().trim_start_matches("s3:"),
            encoded.replace("%2F", "/"),
        )
    };
    let mut object = json!({ "key": encoded, "sequencer": sequencer });
    if let Some((size, etag, media_type)) = content {
        object["size"] = json!(size);
        object["eTag"] = json!(etag);
        object["contentType"] = json!(media_type);
    }
    if let Some(version) = version {
        object["versionId"] = json!(version);
    }
    let identity = json!({ "principalId": format!("{:012}", owner.0) });
    let record = json!({
        "eventVersion": "2.1",
        "eventSource": source,
        "awsRegion": "gossip",
        "eventTime": rfc3339(*time),
        "eventName": name,
        "userIdentity": identity,
        "requestParameters": {},
        "responseElements": {},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": rule,
            "bucket": { "name": bucket, "ownerIdentity": identity, "arn": format!("arn:aws:s3:::{bucket}") },
            "object": object,
        },
    });
    json!({ "EventName": kind.name(), "Key": format!("{bucket}/{key}"), "Records": [record] })
}
