//! The `webhook` command: names the receivers of bucket events, and shows their queues.

use std::path::{Path, PathBuf};

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_model::grant::Secret;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::setup::webhooks::{StoredWebhookResponse, WebhookRequest, WebhooksResponse};
use serde_json::json;

use crate::client::collect;
use crate::error::{CommandError, Tally};
use crate::files::key_ref::path_text;
use crate::screen::{Screen, Verbatim, header_row, printable, table};
use crate::{Connection, Outcome};

/// The subcommands of `webhook`.
#[derive(Debug, Subcommand)]
pub(crate) enum WebhookCommand {
    /// Add or change a webhook; prints its ARN, and the secret with which its requests are signed
    #[command(after_help = "Example: gossip-cdn bucket webhook set thumbnails \
                      https://app.example.org/events --token-file token.txt")]
    Set(SetArgs),
    /// List the webhooks, and how many events wait for each
    #[command(after_help = "Example: gossip-cdn bucket webhook ls")]
    Ls(Connection),
    /// Remove a webhook that no bucket uses, and the events that wait for it
    #[command(after_help = "Example: gossip-cdn bucket webhook rm thumbnails")]
    Rm(NameArgs),
    /// Set the number of dropped events to zero, after you have dealt with the loss
    #[command(after_help = "Example: gossip-cdn bucket webhook reset thumbnails")]
    Reset(NameArgs),
}

/// Arguments of `webhook set`.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// Name of the webhook
    name: String,
    /// Where the nodes post the events
    url: String,
    /// Send the text in this file as a bearer token, or as it is if it begins with a scheme such as
    /// `Basic`
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// How many events may wait before the oldest are dropped [default: 1000000]
    #[arg(long, value_name = "N")]
    max_waiting: Option<u64>,
    /// Let the admins of this bucket send its events here, which otherwise needs an admin of the
    /// network; can be repeated, and replaces the earlier list
    #[arg(long = "bucket", value_name = "BUCKET", value_parser = path_text)]
    buckets: Vec<String>,
    /// Empty the list of `--bucket`; rules that already send events here stay
    #[arg(long, conflicts_with = "buckets")]
    no_buckets: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `webhook rm` and `webhook reset`.
#[derive(Debug, Args)]
pub(crate) struct NameArgs {
    /// Name of the webhook
    name: String,
    #[command(flatten)]
    connection: Connection,
}

/// Runs a subcommand of `bucket webhook`.
pub(crate) async fn run(screen: &Screen, command: WebhookCommand) -> Outcome {
    match command {
        WebhookCommand::Set(arguments) => set(screen, arguments).await?,
        WebhookCommand::Ls(connection) => list(screen, connection).await?,
        WebhookCommand::Rm(NameArgs { name, connection }) => {
            let client = connection.admin().await?;
            client.perform(Method::DELETE, &path_of(&name)).await?;
        }
        WebhookCommand::Reset(NameArgs { name, connection }) => {
            let client = connection.admin().await?;
            let path = format!("{}/dropped", path_of(&name));
            client.perform(Method::DELETE, &path).await?;
        }
    }
    Ok(Tally::default())
}

fn path_of(name: &str) -> String {
    format!("/-/webhooks/{}", escaped(name))
}

/// Adds or changes a webhook, and prints its ARN and its signing secret.
async fn set(screen: &Screen, arguments: SetArgs) -> Result<(), CommandError> {
    let token = match &arguments.token_file {
        Some(file) => Some(read_token(file)?),
        None => None,
    };
    let replaces_buckets = arguments.no_buckets || !arguments.buckets.is_empty();
    let request = WebhookRequest {
        url: arguments.url,
        token,
        secret: None,
        max_waiting: arguments.max_waiting,
        buckets: replaces_buckets.then_some(arguments.buckets),
    };

    let client = arguments.connection.admin().await?;
    let path = path_of(&arguments.name);
    let send = || client.write(Method::PUT, &path).send_json(&request);
    let response = client.send_with_retries(send).await?;
    let StoredWebhookResponse { arn, secret } = client.parse(&collect(response).await?)?;

    screen.show(
        &json!({ "arn": arn, "secret": secret }),
        &format!(
            "WEBHOOK_ARN={}\nWEBHOOK_SECRET={}",
            printable(&arn),
            printable(&secret)
        ),
    )
}

/// Reads a bearer token from `file`, without the white space around it.
fn read_token(file: &Path) -> Result<Secret, CommandError> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| CommandError::of_file("read", file, &error))?;
    Ok(Secret::new(text.trim()))
}

/// Prints a table of the webhooks and their queues.
async fn list(screen: &Screen, connection: Connection) -> Result<(), CommandError> {
    let client = connection.admin().await?;
    let listing: Verbatim<WebhooksResponse> = client.json("/-/webhooks").await?;

    let mut rows = vec![header_row(&[
        "NAME", "WAITING", "DELAY", "DROPPED", "ERROR",
    ])];
    for webhook in listing.read.webhooks {
        rows.push(vec![
            webhook.name,
            webhook.waiting.to_string(),
            format!("{}s", webhook.delay_seconds),
            webhook.dropped.to_string(),
            webhook.error.unwrap_or_default(),
        ]);
    }
    screen.show(&listing.json, &table(&rows))
}
