//! The commands that manage access tokens and shared links in a closed network: `token`, `tokens`, `revoke` and
//! `share`.

use awc::http::Method;
use clap::Args;
use gossip_cdn_protocol::model::grant::{GrantId, Rights, SignedGrant};
use gossip_cdn_schema::size::Size;
use gossip_cdn_schema::time::Span;
use serde_json::Value;

use super::address::BlobName;
use super::client::{Client, collect, with_query};
use super::error::{CommandError, Tally};
use super::list::delete;
use super::screen::{Screen, bytes, entries, table, text_of};
use super::{Connection, Outcome};

/// Arguments of `token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Permissions, comma-separated: read, write (upload and replace), delete, admin (everything, including managing
    /// members and tokens)
    #[arg(long, value_name = "RIGHTS", default_value = "read,write")]
    may: Rights,
    /// How long the token is valid, such as 90m, 24h or 365d
    #[arg(long = "for", value_name = "TIME", default_value = "30d")]
    span: Span,
    /// Total upload quota, such as 10G [default: no limit]
    #[arg(long, value_name = "SIZE")]
    bytes: Option<Size>,
    /// Name to show in `gossip-cdn tokens`
    #[arg(long)]
    name: Option<String>,
    /// Create an S3 access key and secret instead of a token; they also work for HTTP Basic authentication
    #[arg(long)]
    s3: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `tokens`.
#[derive(Debug, Args)]
pub struct TokensArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `revoke`.
#[derive(Debug, Args)]
pub struct RevokeArgs {
    /// Token ids (see `gossip-cdn tokens`), access keys, or complete tokens
    #[arg(required = true, value_name = "ID|TOKEN", value_parser = parse_id)]
    ids: Vec<GrantId>,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `share`.
#[derive(Debug, Args)]
pub struct ShareArgs {
    /// Id or link of the blob
    #[arg(value_name = "ID|LINK")]
    blob: BlobName,
    /// How long the link is valid, such as 90m, 24h or 30d
    #[arg(long = "for", value_name = "TIME", default_value = "7d")]
    span: Span,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn issue(screen: &Screen, arguments: TokenArgs) -> Outcome {
    let TokenArgs { may, span, bytes, name, s3, json, connection } = arguments;
    let query = [
        ("may", Some(may.to_string())),
        ("seconds", Some(span.0.as_secs().to_string())),
        ("bytes", bytes.map(|size| size.0.to_string())),
        ("name", name),
        ("s3", Some(s3.to_string())),
    ];
    let answer = post(&connection.admin().await, &with_query("/tokens", &query)).await?;
    let [id, secret, until] = ["id", "secret", "until"].map(|field| text_of(&answer, field));
    let (printed, usage) = match s3 {
        true => (
            format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY={secret}"),
            "Use it with an S3 client or `curl -u KEY:SECRET`. Expelling any of your nodes revokes it.",
        ),
        false => (secret, "Enter it in the web UI, pass it in --token or GOSSIP_CDN_TOKEN, or send it as `Authorization: Bearer`."),
    };
    screen.line(&if json { answer.to_string() } else { printed })?;
    screen.note(&format!(
        "This credential is shown only once. It grants {may} on all your nodes until {until}. {usage} To revoke it: gossip-cdn revoke {id}"
    ));
    Ok(Tally::default())
}

pub(crate) async fn list(screen: &Screen, arguments: TokensArgs) -> Outcome {
    let found: Value = arguments.connection.admin().await.json("/tokens").await?;
    let mut rows = vec![["ID", "NAME", "KIND", "MAY", "UNTIL", "STATE", "USED"].map(String::from).to_vec()];
    rows.extend(entries(&found, "tokens").map(|token| {
        let used = token["used"].as_u64().zip(token["bytes"].as_u64()).map(|(used, most)| format!("{} of {}", bytes(used), bytes(most)));
        let fields = ["id", "name", "kind", "may", "until", "state"].map(|field| text_of(token, field));
        fields.into_iter().chain([used.unwrap_or_default()]).collect()
    }));
    screen.raw(&if arguments.json { format!("{found}\n") } else { table(&rows) })?;
    Ok(Tally::default())
}

pub(crate) async fn revoke(screen: &Screen, arguments: RevokeArgs) -> Outcome {
    delete(screen, &arguments.connection.admin().await, "/tokens", arguments.ids.iter()).await
}

pub(crate) async fn share(screen: &Screen, arguments: ShareArgs) -> Outcome {
    let ShareArgs { blob, span, connection } = arguments;
    let client = connection.client();
    let blob = client.resolve(&blob).await?;
    let answer = post(&client, &format!("/shares?blob={}&seconds={}", blob.id, span.0.as_secs())).await?;
    screen.line(&text_of(&answer, "url"))?;
    screen.note(&format!("The link opens without a token on all your nodes until {}.", text_of(&answer, "until")));
    if answer["private"] == false {
        screen.note(
            "Even after the link expires, anyone can open the blob by removing the link's query string. Start your nodes with \
            --private to prevent this.",
        );
    }
    Ok(Tally::default())
}

async fn post(client: &Client, path: &str) -> Result<Value, CommandError> {
    client.parse(&collect(client.success(client.write(Method::POST, path).send()).await?).await?)
}

fn parse_id(text: &str) -> Result<GrantId, &'static str> {
    let id = SignedGrant::read(text).map(|token| token.grant.id).or_else(|| text.parse().ok());
    id.ok_or("specify a token id from `gossip-cdn tokens`, or the complete token")
}
