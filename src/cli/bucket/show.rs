//! `bucket show`: all settings of one bucket.

use gossip_cdn_schema::buckets::{BucketResponse, KeysResponse};
use serde_json::{Value, json};

use super::{describe_access, describe_usage};
use crate::Connection;
use crate::error::CommandError;
use crate::screen::{Screen, labelled, to_the_second};

/// The settings that are documents: their labels, and their names in a setup file.
const DOCUMENTS: [(&str, &str); 7] = [
    ("Versioning", "versioning"),
    ("Object lock", "lock"),
    ("Lifecycle rules", "lifecycle"),
    ("CORS rules", "cors"),
    ("Events", "events"),
    ("Tags", "tags"),
    ("Policy", "policy"),
];

/// Prints the settings of the bucket `name`. A key without the admin right sees only some of them.
pub(crate) async fn show(
    screen: &Screen,
    connection: Connection,
    name: &str,
) -> Result<(), CommandError> {
    let client = connection.admin().await?;
    // A listing of the bucket's keys comes with its settings, so ask for the shortest one.
    let KeysResponse { bucket, .. } = client.json(&format!("/-/buckets/{name}?limit=1")).await?;
    let mut fields = describe(&bucket, client.is_locked().await?);
    let mut json = json!(bucket);

    match client.json::<Value>("/-/setup").await {
        Ok(setup) => {
            let settings = &setup["buckets"][name];
            for (label, field) in DOCUMENTS {
                fields.push((label, on_one_line(&settings[field])));
                json[field] = settings[field].clone();
            }
        }
        Err(CommandError::Denied(_)) => {
            screen.note("only a key with the admin right sees the bucket's rules and its policy");
        }
        Err(error) => return Err(error),
    }
    screen.show(&json, &labelled(fields))
}

/// Returns the settings that every reader of a bucket may see, with their labels.
fn describe(bucket: &BucketResponse, is_node_locked: bool) -> Vec<(&'static str, String)> {
    let on_or_off = |is_on: bool| if is_on { "on" } else { "off" }.to_owned();
    let mut fields = vec![
        ("Name", bucket.name.clone()),
        ("URL", bucket.url.clone()),
        ("Created", to_the_second(Some(&bucket.created))),
    ];
    if bucket.usage.is_some() {
        fields.push(("Holds", describe_usage(bucket).join(", ")));
    }
    if !bucket.site_names.is_empty() {
        fields.push(("Host names", bucket.site_names.join(" ")));
    }
    fields.extend([
        ("Access", describe_access(bucket, is_node_locked)),
        ("Anyone may write", on_or_off(bucket.public_writes)),
        ("Public uploads", on_or_off(bucket.public_uploads)),
        ("Ignore ACLs", on_or_off(bucket.ignore_acls)),
        ("Consistency", bucket.consistency.name().to_owned()),
        ("Compression", on_or_off(bucket.compression)),
        ("Encryption", on_or_off(bucket.encryption)),
        ("Trash", bucket.trash.clone()),
        ("Keep versions", bucket.keep_versions.clone()),
        ("Max retention", bucket.max_retention.clone()),
    ]);
    fields
}

/// Formats a setting as one line. A string that holds JSON, as a policy does, is parsed and printed
/// again without its line breaks.
fn on_one_line(setting: &Value) -> String {
    match setting {
        Value::Null => "none".to_owned(),
        Value::String(text) => serde_json::from_str::<Value>(text)
            .map_or_else(|_| text.clone(), |document| document.to_string()),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            setting.to_string()
        }
    }
}
