//! The request that delivers one event: S3's JSON, signed as Standard Webhooks 1.0.0 specifies.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::bucket::events::BucketEvent;
use gossip_cdn_protocol::model::grant::Secret;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::system::{Endpoint, EventBatch};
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
    /// Builds the signed request for `event`, which is the one at `index` in `batch`.
    pub(super) fn new(
        endpoint: &Endpoint,
        owner: OwnerId,
        event: &BucketEvent,
        (batch, index): (&EventBatch, usize),
        now: WallTime,
    ) -> Self {
        let body = event_json(owner, event, &batch.sequencer(index)).to_string();
        let id = format!("{}-{index}", batch.id.simple());
        let seconds = now.0 / 1000;
        let signature = sign(&endpoint.secret, &format!("{id}.{seconds}.{body}"));

        let mut headers = vec![
            ("content-type", "application/json".to_owned()),
            ("webhook-signature", signature),
            ("webhook-id", id),
            ("webhook-timestamp", seconds.to_string()),
        ];
        if let Some(token) = &endpoint.bearer {
            headers.push(("authorization", format!("Bearer {}", token.reveal())));
        }
        Self {
            url: endpoint.url.clone(),
            headers,
            body,
        }
    }
}

/// Returns the value of the header `webhook-signature` for `text`: its HMAC-SHA256 in base64.
fn sign(secret: &Secret, text: &str) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(&super::signing_key(secret))
        .expect("HMAC accepts a key of any length");
    mac.update(text.as_bytes());
    format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
}

/// Describes an event in the JSON format of S3's notifications. `EventName` and `Key` are MinIO's
/// additions to that format.
fn event_json(owner: OwnerId, event: &BucketEvent, sequencer: &str) -> Value {
    let BucketEvent {
        kind, bucket, key, ..
    } = event;
    let (source, event_name) = if event.is_minio_style {
        ("minio:s3", kind.name())
    } else {
        ("aws:s3", kind.name().trim_start_matches("s3:"))
    };
    let identity = json!({ "principalId": format!("{:012}", owner.0) });
    let record = json!({
        "eventVersion": "2.1",
        "eventSource": source,
        "awsRegion": "gossip",
        "eventTime": rfc3339(event.time),
        "eventName": event_name,
        "userIdentity": identity,
        "requestParameters": {},
        "responseElements": {},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": event.rule,
            "bucket": {
                "name": bucket,
                "ownerIdentity": identity,
                "arn": format!("arn:aws:s3:::{bucket}"),
            },
            "object": object_json(event, sequencer),
        },
    });
    json!({ "EventName": kind.name(), "Key": format!("{bucket}/{key}"), "Records": [record] })
}

/// Describes the object of an event. `contentType` is MinIO's addition to S3's format.
fn object_json(event: &BucketEvent, sequencer: &str) -> Value {
    let mut encoded_key: String = form_urlencoded::byte_serialize(event.key.as_bytes()).collect();
    // MinIO encodes the slashes in a key, and AWS does not.
    if !event.is_minio_style {
        encoded_key = encoded_key.replace("%2F", "/");
    }

    let mut object = json!({ "key": encoded_key, "sequencer": sequencer });
    if let Some((size, etag, media_type)) = &event.content {
        object["size"] = json!(size);
        object["eTag"] = json!(etag);
        object["contentType"] = json!(media_type);
    }
    if let Some(version) = &event.version {
        object["versionId"] = json!(version);
    }
    object
}
