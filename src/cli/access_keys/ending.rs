//! The commands that end an access key: `key revoke` and `key rotate`.

use awc::http::Method;
use clap::Args;
use gossip_cdn_schema::access::AccessKeyResponse;
use gossip_cdn_schema::access::consequences::Topic;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::time::Span;

use super::audit::{grant_table, grants_made_by};
use super::names::key_id;
use super::variables_of;
use crate::client::Client;
use crate::error::Tally;
use crate::files::remove::delete;
use crate::screen::{Screen, Verbatim, printable};
use crate::{Connection, Outcome};

/// Arguments of `key revoke`.
#[derive(Debug, Args)]
pub(super) struct RevokeArgs {
    /// Keys by their names or ids, as shown by `gossip-cdn key ls`
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<String>,
    /// Also revoke the keys that they have issued, and so on, without asking
    #[arg(long)]
    with_issued: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `key rotate`.
#[derive(Debug, Args)]
pub(super) struct RotateArgs {
    /// The key's name or id, as shown by `gossip-cdn key ls`
    key: String,
    /// How long the old key still works
    #[arg(long, value_name = "TIME", default_value = "24h")]
    overlap: Span,
    #[command(flatten)]
    connection: Connection,
}

/// Revokes keys. Then lists the grants that they have made, which stay valid, and offers to revoke
/// the keys among these grants too.
///
/// The revocation comes first, because the list needs a majority and must not delay it.
pub(super) async fn revoke(screen: &Screen, arguments: RevokeArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let mut ids = Vec::new();
    for word in &arguments.keys {
        ids.push(key_id(&client, word).await?);
    }
    let mut tally = revoke_all(screen, &client, &ids).await?;
    for id in &ids {
        let id_text = printable(id);
        let grants = match grants_made_by(&client, id).await {
            Ok(grants) => grants,
            // Only `--with-issued` depends on the list. Without it, the revocation has succeeded.
            Err(error) if arguments.with_issued => return Err(error),
            Err(_) => {
                screen.note(&format!(
                    "cannot list now what {id_text} has made; try `gossip-cdn access --created-by \
                     {id_text}` later"
                ));
                continue;
            }
        };
        if grants.is_empty() {
            continue;
        }
        screen.note(&format!(
            "this outlives {id_text}:\n{}",
            grant_table(&grants).trim_end()
        ));

        let key_grants = grants.into_iter().filter(|grant| grant.kind == Topic::Key);
        let issued_ids = Vec::from_iter(key_grants.map(|grant| grant.name));
        if issued_ids.is_empty() {
            continue;
        }
        let question = format!("Revoke the {} too?", counted(issued_ids.len(), "key"));
        if arguments.with_issued || screen.confirm(&question) {
            tally = tally.and(revoke_all(screen, &client, &issued_ids).await?);
        } else {
            screen.note("those keys still work; run this again with --with-issued to revoke them");
        }
    }
    Ok(tally)
}

async fn revoke_all(screen: &Screen, client: &Client, ids: &[String]) -> Outcome {
    delete(screen, client, "/-/keys", ids.iter().map(|id| escaped(id))).await
}

/// Issues the successor of a key, and prints its id and its secret.
pub(super) async fn rotate(screen: &Screen, arguments: RotateArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let seconds = arguments.overlap.0.as_secs();
    let id = key_id(&client, &arguments.key).await?;
    let path = format!("/-/keys/{}/rotation?overlap={seconds}", escaped(&id));
    let key: Verbatim<AccessKeyResponse> = client.change(Method::POST, &path).await?;
    screen.show(&key.json, &variables_of(&key.read))?;
    screen.note(
        "The secret is shown only once. The new key has the rights and the links of the old one. \
         `gossip-cdn key ls` shows until when that works, and when it was last used.",
    );
    Ok(Tally::default())
}
