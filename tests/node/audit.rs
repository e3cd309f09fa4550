//! Tests the review of access: the consequences of changes, the list of grants, and the audit
//! trail.

mod bucket_settings;
mod consequences;
mod credentials;
mod thief;
mod trail;

use gossip_cdn_cluster::{Answer, Node};
use serde_json::{Value, json};

/// Sends a request with a key and a body in JSON.
fn send_json(node: &Node, key: &str, request: &str, body: &Value) -> Answer {
    let (method, path) = request.split_once(' ').unwrap();
    let headers = [("content-type", "application/json")];
    node.ask_with(
        key,
        method,
        path,
        &headers,
        Some(body.to_string().as_bytes()),
    )
}

/// Sends a request to the S3 API.
fn s3(node: &Node, key: &str, request: &str, body: &str) -> Answer {
    let (method, path) = request.split_once(' ').unwrap();
    let headers = [("x-amz-user-agent", "test")];
    node.ask_with(key, method, path, &headers, Some(body.as_bytes()))
}

/// Asserts that a request has succeeded.
#[track_caller]
fn done(answer: Answer) -> Answer {
    assert!(answer.status < 300, "{} {}", answer.status, answer.text());
    answer
}

/// Creates a stored link, and returns the path with its query.
fn link(node: &Node, key: &str, body: &Value) -> String {
    let answer = done(send_json(node, key, "POST /-/links", body)).json();
    let url = answer["url"].as_str().unwrap();
    format!("/{}", url.splitn(4, '/').nth(3).unwrap())
}

/// Returns a policy with one statement about the objects of `bucket`.
fn bucket_policy(effect: &str, principal: &str, action: &str, bucket: &str) -> String {
    let statement = json!({
        "Effect": effect,
        "Principal": {"AWS": principal},
        "Action": action,
        "Resource": format!("arn:aws:s3:::{bucket}/*"),
    });
    json!({"Version": "2012-10-17", "Statement": [statement]}).to_string()
}

/// Returns the body of a request that sends a bucket's new objects to `webhook`.
fn event_rule(webhook: &str) -> String {
    format!(
        "<NotificationConfiguration><QueueConfiguration><Queue>arn:aws:sqs:::{webhook}</Queue>\
         <Event>s3:ObjectCreated:*</Event></QueueConfiguration></NotificationConfiguration>"
    )
}

/// Returns the value of `field` in each object of a list.
fn column(list: &Value, field: &str) -> Vec<String> {
    let text = |row: &Value| row[field].as_str().unwrap_or_default().to_owned();
    list.as_array().unwrap().iter().map(text).collect()
}
