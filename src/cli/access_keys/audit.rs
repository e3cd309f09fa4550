//! The commands `access` and `audit`: who can reach what, and who has done what.

use clap::Args;
use gossip_cdn_schema::access::AccessKeysResponse;
use gossip_cdn_schema::access::audit::{AuditEntry, AuditResponse, GrantResponse, GrantsResponse};
use gossip_cdn_schema::plural::counted;
use serde_json::json;

use crate::client::{Client, with_query};
use crate::error::{CommandError, Tally};
use crate::files::key_ref::path_text;
use crate::screen::{Screen, printable, table, to_the_second};
use crate::{Connection, Outcome};

/// Arguments of `access`.
#[derive(Debug, Args)]
pub(super) struct AccessArgs {
    /// Only what may reach this bucket or folder
    #[arg(value_name = "BUCKET[/PREFIX]", value_parser = path_text)]
    path: Option<String>,
    /// Only what this key has made, or a key that it has issued
    #[arg(long, value_name = "KEY")]
    created_by: Option<String>,
    /// Only what was made or changed since then, such as 2d or 2027-01-31T12:00:00Z
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Also read all objects, and list those with a public ACL, whoever has set it and when
    #[arg(long)]
    files: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `audit`.
#[derive(Debug, Args)]
pub(super) struct AuditArgs {
    /// Only entries about this bucket, folder, file or GUID
    #[arg(value_parser = path_text)]
    path: Option<String>,
    /// Only entries of this key or person
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    /// Only entries since then, such as 2d or 2027-01-31T12:00:00Z
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only entries before then
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Print at most the latest N entries, up to 100000
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: usize,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `access`: prints the grants.
pub(super) async fn access(screen: &Screen, arguments: AccessArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let query = [
        ("path", arguments.path),
        ("created_by", arguments.created_by.clone()),
        ("since", arguments.since),
        ("files", arguments.files.then(|| "true".to_owned())),
    ];
    let response: GrantsResponse = client.json(&with_query("/-/access", &query)).await?;
    screen.show(&json!(response), &grant_table(&response.grants))?;
    if response.grants.is_empty() {
        refuse_key_name(&client, arguments.created_by.as_deref()).await?;
    }
    Ok(Tally::default())
}

/// Explains an empty result for the key id `text`: fails if `text` is really the name of a key, and
/// says which ids have that name.
///
/// The name is not accepted in place of the id, because a thief could name a key after a revoked
/// one.
async fn refuse_key_name(client: &Client, text: Option<&str>) -> Result<(), CommandError> {
    let Some(text) = text else {
        return Ok(());
    };
    let mut ids = Vec::new();
    for key in client.json::<AccessKeysResponse>("/-/keys").await?.keys {
        if key.name == text && key.id != text {
            ids.push(key.id);
        }
    }
    if ids.is_empty() {
        return Ok(());
    }
    let ids = ids.join(" or ");
    let why = format!("nothing is known of the id {text}; the key with that name has the id {ids}");
    Err(CommandError::NotFound(printable(&why)))
}

/// Returns the grants that the key `id` has made, itself or through the keys that it has issued.
pub(super) async fn grants_made_by(
    client: &Client,
    id: &str,
) -> Result<Vec<GrantResponse>, CommandError> {
    let path = with_query("/-/access", &[("created_by", Some(id.to_owned()))]);
    Ok(client.json::<GrantsResponse>(&path).await?.grants)
}

/// Formats grants as the table that `access` prints.
pub(super) fn grant_table(grants: &[GrantResponse]) -> String {
    let heading = ["KIND", "NAME", "CHANGED", "BY", "GRANT"];
    let mut rows = vec![heading.map(String::from).to_vec()];
    for grant in grants {
        rows.push(vec![
            grant.kind.name(),
            grant.name.clone(),
            to_the_second(grant.created.as_deref()),
            grant.created_by.clone().unwrap_or_else(|| "-".to_owned()),
            grant.text.clone(),
        ]);
    }
    table(&rows)
}

/// Runs `audit`: prints the latest entries of the audit trail, the oldest first.
pub(super) async fn audit(screen: &Screen, arguments: AuditArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let query = [
        ("path", arguments.path),
        ("key", arguments.key.clone()),
        ("since", arguments.since),
        ("until", arguments.until),
        ("limit", Some(arguments.limit.to_string())),
    ];
    let trail: AuditResponse = client.json(&with_query("/-/audit", &query)).await?;
    if screen.is_json {
        for entry in &trail.entries {
            screen.show(&json!(entry), "")?;
        }
    } else {
        let heading = ["TIME", "ACTOR", "ADDRESS", "RESULT", "ACTION"];
        let mut rows = vec![heading.map(String::from).to_vec()];
        rows.extend(trail.entries.iter().map(row_of));
        screen.raw(&table(&rows))?;
    }

    // Entries about gaps in the trail match every search.
    let has_found_nothing = trail.entries.iter().all(|entry| entry.action == "gap");
    if has_found_nothing {
        refuse_key_name(&client, arguments.key.as_deref()).await?;
    }
    if trail.has_more {
        screen.note("there are earlier entries; narrow the search, or use --until or --limit");
    }
    if trail.unreadable > 0 {
        let batches = counted(trail.unreadable, "part");
        let why =
            format!("this node lacks the key of {batches} of the trail; see `gossip-cdn doctor`");
        return Err(CommandError::Failed(printable(&why)));
    }
    Ok(Tally::default())
}

/// Formats an entry as a row of the table that `audit` prints. The last column has the action, its
/// object, and then its consequences or else its detail.
fn row_of(entry: &AuditEntry) -> Vec<String> {
    let mut action = entry.action.clone();
    // An action such as `PUT /photos/a.jpg` names its object already.
    let is_object_in_action = action.contains(&format!("/{}", entry.object));
    if !entry.object.is_empty() && !is_object_in_action {
        action += &format!(" {}", entry.object);
    }
    let consequences = Vec::from_iter(entry.consequences.iter().map(|it| it.text.as_str()));
    if !consequences.is_empty() {
        action += &format!(": {}", consequences.join("; "));
    } else if !entry.detail.is_empty() {
        action += &format!(": {}", entry.detail);
    }
    vec![
        to_the_second(Some(&entry.time)),
        entry.actor.clone(),
        entry.address.map_or("-".to_owned(), |it| it.to_string()),
        entry.result.clone(),
        action,
    ]
}
