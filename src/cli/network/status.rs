//! The `status` command: a summary of a node in words, or all of its values.

use std::time::Duration;

use clap::Args;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::time::Span;
use serde_json::{Value, json};

use crate::client::Client;
use crate::error::Tally;
use crate::screen::{Screen, bytes, labelled, printable, table};
use crate::{Connection, Outcome, health};

/// Arguments of `status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Show every value and counter
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `status`.
pub(crate) async fn run(screen: &Screen, arguments: StatusArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let mut status: Value = client.json("/-/status").await?;
    if let Some(fields) = status.as_object_mut() {
        fields.insert("data".to_owned(), data_status(&client).await);
    }

    let text = if arguments.all {
        let mut rows = Vec::new();
        flatten("", &status, &mut rows);
        table(&rows)
    } else {
        let mut fields = describe_node(&status);
        fields.extend(describe_network(&status));
        fields.extend(describe_disks_and_origins(&status));
        labelled(fields)
    };
    screen.show(&status, &text)?;
    Ok(Tally::default())
}

/// Lines of the summary, each with its label.
type Fields = Vec<(&'static str, String)>;

/// Returns a JSON string, or "unknown" for any other value.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("unknown")
}

/// Formats a JSON number as a size, or returns "unknown" for any other value.
fn size(value: &Value) -> String {
    value.as_u64().map_or_else(|| "unknown".to_owned(), bytes)
}

/// Formats a JSON number with its `noun`, or returns "unknown" for any other value.
fn count(value: &Value, noun: &str) -> String {
    value
        .as_u64()
        .map_or_else(|| "unknown".to_owned(), |number| counted(number, noun))
}

/// Describes the node itself.
fn describe_node(status: &Value) -> Fields {
    let uptime = Duration::from_secs(status["uptime"].as_u64().unwrap_or_default());
    let version = text(&status["version"]);
    let votes = match text(&status["epoch"]["role"]) {
        "voter" => "yes",
        "learner" => "no, it follows the voters",
        _ => "no",
    };
    vec![
        ("Name", text(&status["name"]).to_owned()),
        ("Address", text(&status["address"]).to_owned()),
        ("ID", text(&status["id"]).to_owned()),
        (
            "Version",
            format!("{version}, protocol {}", status["protocol"]),
        ),
        ("Running for", Span(uptime).to_string()),
        ("Votes", votes.to_owned()),
        ("Stored here", size(&status["block_bytes"])),
        ("Free on disk", size(&status["disk"]["free"])),
        ("Still to fetch", count(&status["wanted"], "block")),
    ]
}

/// Describes the whole network, as the node sees it.
fn describe_network(status: &Value) -> Fields {
    let data = &status["data"];
    let mut fields = vec![
        ("Alive", count(&status["live_members"], "node")),
        ("Can lose", count(&data["may_lose_nodes"], "node")),
        ("Blobs", status["blobs"].to_string()),
        ("Size of all files", size(&data["stored_bytes"])),
        ("Usable space", size(&data["usable_space"])),
        ("Erasure code", text(&data["code"]).to_owned()),
        ("Still to convert", size(&data["converting_bytes"])),
    ];
    if let Some(error) = data["conversion_error"].as_str() {
        fields.push(("Cannot convert", error.to_owned()));
    }
    fields.push(("Conflicts", count(&status["conflicts"], "file")));
    fields.push(("History", count(&status["history"]["messages"], "message")));
    fields
}

/// Describes each further disk of the node, and each origin that it caches.
fn describe_disks_and_origins(status: &Value) -> Fields {
    let mut fields = Vec::new();
    for (path, disk) in status["disks"].as_object().into_iter().flatten() {
        fields.push(("Disk", format!("{path}: {}", text(&disk["state"]))));
    }
    for (name, origin) in status["cache"]["origins"].as_object().into_iter().flatten() {
        let list = |field: &str| {
            let urls = origin[field].as_array().into_iter().flatten();
            Vec::from_iter(urls.map(text)).join(" ")
        };
        let percent = origin["hit_rate"].as_f64().unwrap_or_default() * 100.0;
        let mut line = format!("{name} at {}: hit rate {percent:.1}%", list("urls"));
        let down = list("down");
        if !down.is_empty() {
            line += &format!("; down: {down}");
        }
        fields.push(("Origin", line));
    }
    fields
}

/// Fetches a summary of how the whole network stores its files. A value that the node cannot
/// provide at the moment is null.
async fn data_status(client: &Client) -> Value {
    let placement: Value = client.json("/-/placement").await.unwrap_or_default();
    let health: Value = client.json("/-/health").await.unwrap_or_default();
    let mut data = json!({
        // The node sends a null code for "off". Here, null means that the request has failed.
        "code": placement.get("code").map(|code| code.as_str().unwrap_or("off")),
        "usable_space": placement["usable_space"],
        "stored_bytes": health["storage"]["bytes"],
        "converting_bytes": health["storage"]["converting_bytes"],
        "may_lose_nodes": health["storage"]["may_lose_nodes"],
    });

    let storage = serde_json::from_value(health["storage"].clone()).ok();
    if let Some(stall) = storage.and_then(health::describe_stall) {
        data["conversion_error"] = stall.into();
    }
    data
}

/// Adds a row to `rows` for each leaf of the JSON `value`, with its dotted name, such as
/// `disk.free`. Because no schema is involved, the fields of a newer node are shown too.
fn flatten(name: &str, value: &Value, rows: &mut Vec<Vec<String>>) {
    match value {
        Value::Object(fields) => {
            for (field, value) in fields {
                let name = if name.is_empty() {
                    field.clone()
                } else {
                    format!("{name}.{field}")
                };
                flatten(&name, value, rows);
            }
        }
        Value::String(text) => rows.push(vec![printable(name), printable(text)]),
        Value::Null => rows.push(vec![printable(name), "-".into()]),
        Value::Array(_) | Value::Bool(_) | Value::Number(_) => {
            rows.push(vec![printable(name), printable(&value.to_string())])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_shown_whatever_is_in_it() {
        let mut rows = Vec::new();
        flatten(
            "",
            &json!({"id": "x", "disk": {"free": 3}, "peers": ["a"], "advertise": null}),
            &mut rows,
        );
        assert_eq!(
            table(&rows),
            "advertise  -\ndisk.free  3\nid         x\npeers      [\"a\"]\n"
        );
    }
}
