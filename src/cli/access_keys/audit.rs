//! The commands `access` and `audit`: who can reach what, and who has done what.

use clap::Args;
use gossip_cdn_schema::access::audit::{AuditEntry, AuditResponse, GrantResponse, GrantsResponse};
use gossip_cdn_schema::plural::counted;
use serde_json::json;

use super::names::key_id;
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
    /// Only what the key with this name or id has made, or a key that it has issued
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
    /// Only entries of this person, or of the key with this name or id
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
    let route = |created_by| {
        let query = [
            ("path", arguments.path.clone()),
            ("created_by", created_by),
            ("since", arguments.since.clone()),
            ("files", arguments.files.then(|| "true".to_owned())),
        ];
        with_query("/-/access", &query)
    };
    let mut response: GrantsResponse = client.json(&route(arguments.created_by.clone())).await?;
    // `--created-by` is first taken for an id. If that finds nothing, it may be the name of a key.
    if response.grants.is_empty()
        && let Some(id) = id_for_name(screen, &client, arguments.created_by.as_deref()).await?
    {
        response = client.json(&route(Some(id))).await?;
    }
    screen.show(&json!(response), &grant_table(&response.grants))?;
    Ok(Tally::default())
}

/// Returns the id of the key whose name is `word`, if there is one, and tells the user the result.
///
/// Call it only after a search for `word` as an id has found nothing. Otherwise a thief could hide
/// the trail of a revoked key, by giving another key that id as its name.
async fn id_for_name(
    screen: &Screen,
    client: &Client,
    word: Option<&str>,
) -> Result<Option<String>, CommandError> {
    let Some(word) = word else {
        return Ok(None);
    };
    let id = key_id(client, word).await?;
    // `key_id` returns the word unchanged unless it is the name of a key.
    if id == word {
        screen.note("nothing was found; a key that has ended is found only by its id");
        return Ok(None);
    }
    screen.note(&printable(&format!("{word} is the name of the key {id}")));
    Ok(Some(id))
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
    let route = |key| {
        let query = [
            ("path", arguments.path.clone()),
            ("key", key),
            ("since", arguments.since.clone()),
            ("until", arguments.until.clone()),
            ("limit", Some(arguments.limit.to_string())),
        ];
        with_query("/-/audit", &query)
    };
    let mut trail: AuditResponse = client.json(&route(arguments.key.clone())).await?;
    // `--key` is first taken for an id. If that finds nothing, it may be the name of a key. A "gap"
    // only says that entries may be missing, and every search returns it.
    let is_nothing_found = trail.entries.iter().all(|entry| entry.action == "gap");
    if is_nothing_found
        && let Some(id) = id_for_name(screen, &client, arguments.key.as_deref()).await?
    {
        trail = client.json(&route(Some(id))).await?;
    }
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

    if trail.has_more {
        screen.note("there are earlier entries; narrow the search, or use --until or --limit");
    }
    if trail.unreadable > 0 {
        let parts = counted(trail.unreadable, "part");
        let why =
            format!("this node lacks the key of {parts} of the trail; see `gossip-cdn doctor`");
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
