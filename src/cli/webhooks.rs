//! The `webhook` command: names the receivers of bucket events, and shows their queues.

use std::path::PathBuf;

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_model::grant::Secret;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::setup::webhooks::{
    StoredWebhookResponse, WebhookRequest, WebhookResponse, WebhooksResponse,
};
use serde_json::json;

use super::client::collect;
use super::error::{CommandError, Tally};
use super::screen::{Screen, Verbatim, printable, table};
use super::{Connection, Outcome};

/// The subcommands of `webhook`.
#[derive(Debug, Subcommand)]
pub(crate) enum WebhookCommand {
    /// Add or change a webhook; prints its ARN, and the secret with which its requests are signed
    #[command(
        after_help = "Example: gossip-cdn bucket webhook set thumbnails https://app.example.org/events --token-file token.txt"
    )]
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
    /// Send the text in this file as a bearer token
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// How many events may wait before the oldest are dropped [default: 1000000]
    #[arg(long, value_name = "N")]
    max_waiting: Option<u64>,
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

pub(crate) async fn run(screen: &Screen, command: WebhookCommand) -> Outcome {
    match command {
        WebhookCommand::Set(arguments) => set(screen, arguments).await?,
        WebhookCommand::Ls(arguments) => list(screen, arguments).await?,
        WebhookCommand::Rm(NameArgs { name, connection }) => {
            connection
                .admin()
                .await?
                .perform(Method::DELETE, &path_of(&name))
                .await?;
        }
        WebhookCommand::Reset(NameArgs { name, connection }) => {
            connection
                .admin()
                .await?
                .perform(Method::DELETE, &format!("{}/dropped", path_of(&name)))
                .await?;
        }
    }
    Ok(Tally::default())
}

fn path_of(name: &str) -> String {
    format!("/-/webhooks/{}", escaped(name))
}

async fn set(
    screen: &Screen,
    SetArgs {
        name,
        url,
        token_file,
        max_waiting,
        connection,
    }: SetArgs,
) -> Result<(), CommandError> {
    let read = |file: PathBuf| {
        std::fs::read_to_string(&file).map_err(|error| CommandError::of_file("read", &file, &error))
    };
    let token = token_file
        .map(read)
        .transpose()?
        .map(|text| Secret::new(text.trim()));
    let request = WebhookRequest {
        url,
        token,
        secret: None,
        max_waiting,
    };
    let client = connection.admin().await?;
    let response = client
        .persist(|| {
            client
                .write(Method::PUT, &path_of(&name))
                .send_json(&request)
        })
        .await?;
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

async fn list(screen: &Screen, connection: Connection) -> Result<(), CommandError> {
    let listed: Verbatim<WebhooksResponse> = connection.admin().await?.json("/-/webhooks").await?;
    let mut rows = vec![
        ["NAME", "WAITING", "DELAY", "DROPPED", "ERROR"]
            .map(String::from)
            .to_vec(),
    ];
    for WebhookResponse {
        name,
        waiting,
        delay_seconds,
        dropped,
        error,
        ..
    } in listed.read.webhooks
    {
        rows.push(vec![
            name,
            waiting.to_string(),
            format!("{delay_seconds}s"),
            dropped.to_string(),
            error.unwrap_or_default(),
        ]);
    }
    screen.show(&listed.json, &table(&rows))
}
