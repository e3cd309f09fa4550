//! The commands for the message history (the replicated log of messages): `say`, `history` and
//! `adopt`.

use std::io::Read as _;
use std::time::Duration;

use awc::http::{Method, StatusCode, header};
use clap::Args;
use gossip_cdn_client::events::EventReader;
use gossip_cdn_schema::messages::{AcceptedMessage, MessageResponse};
use serde::Deserialize;
use uuid::Uuid;

use super::client::{Client, collect, with_query};
use super::error::{CommandError, Tally};
use super::screen::{Screen, Verbatim, printable};
use super::{Connection, Outcome};

/// One byte more than a node accepts, so that it refuses a message that is too long.
const MAX_READ: u64 = (64 << 10) + 1;
/// Messages requested at a time: the most that a node gives.
const PAGE: usize = 1000;
/// How long to wait for an ordered message, in seconds.
const WAIT: f64 = 10.0;
/// How long to wait before a broken stream is opened again.
const AGAIN: Duration = Duration::from_secs(1);

/// Further attempts, one in a second, if a node has not met any of the history that it is to adopt:
/// perhaps it was introduced to one just now.
const MEETING: u32 = 5;

/// Arguments of `say`.
#[derive(Debug, Args)]
pub struct SayArgs {
    /// Message text, or - to read it from standard input
    #[arg(value_name = "TEXT")]
    text: String,
    /// Deliver the message in the same order on all nodes (total order), and wait for its sequence
    /// number. The default is causal order
    #[arg(long)]
    ordered: bool,
    /// Wait up to this many seconds for the message to be delivered; --ordered always waits
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, require_equals = true, default_missing_value = "10")]
    wait: Option<f64>,
    /// Media type of the message
    #[arg(
        long = "type",
        value_name = "TYPE",
        default_value = "text/plain; charset=utf-8"
    )]
    media_type: String,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `history`.
#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// Keep running, and print new messages as they are delivered
    #[arg(long, conflicts_with = "pending")]
    follow: bool,
    /// Start after the message with this cursor (the `cursor` field in the --json output)
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
    /// List messages that the node has received but not yet delivered
    #[arg(long)]
    pending: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `message adopt`.
#[derive(Debug, Args)]
pub struct AdoptArgs {
    /// Id of the history to join, as shown by `gossip-cdn doctor` or under `history.apart` in
    /// `gossip-cdn status --all`
    #[arg(value_name = "ID")]
    history: Uuid,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Deserialize)]
struct MessagePage {
    messages: Vec<Verbatim<MessageResponse>>,
    next: Option<String>,
}

pub(crate) async fn say(screen: &Screen, arguments: SayArgs) -> Outcome {
    let SayArgs {
        text,
        ordered,
        wait,
        media_type,
        connection,
    } = arguments;
    let wait = wait.or(ordered.then_some(WAIT));
    let mut client = connection.client().await?;
    client.time_limit += Duration::try_from_secs_f64(wait.unwrap_or_default()).unwrap_or_default();
    let body = if text == "-" {
        standard_input()?
    } else {
        text.into_bytes()
    };
    let query = [
        (
            "channel",
            Some(if ordered { "ordered" } else { "causal" }.into()),
        ),
        ("wait", wait.map(|_| "delivered".into())),
        ("timeout", wait.map(|seconds| seconds.to_string())),
    ];
    let request = client
        .write(Method::POST, &with_query("/-/messages", &query))
        .insert_header((header::CONTENT_TYPE, media_type));
    let response = client.success(request.send_body(body)).await?;
    let delivered = response.status() == StatusCode::CREATED;
    let said: Verbatim<AcceptedMessage> = client.parse(&collect(response).await?)?;
    screen.show(&said.json, &printable(&said.read.id))?;
    if !delivered && wait.is_some() {
        return Err(CommandError::Failed(
            "the message is stored on the node but not delivered yet; `gossip-cdn message history \
             --pending` lists it"
                .into(),
        ));
    }
    Ok(Tally::default())
}

fn standard_input() -> Result<Vec<u8>, CommandError> {
    let mut body = Vec::new();
    let read = std::io::stdin()
        .lock()
        .take(MAX_READ)
        .read_to_end(&mut body);
    read.map(|_| body)
        .map_err(|error| CommandError::Failed(format!("cannot read standard input: {error}")))
}

pub(crate) async fn history(screen: &Screen, arguments: HistoryArgs) -> Outcome {
    let HistoryArgs {
        follow,
        mut after,
        pending,
        connection,
    } = arguments;
    let client = connection.client().await?;
    loop {
        let query = [
            ("limit", Some(PAGE.to_string())),
            ("status", pending.then(|| "pending".into())),
            ("after", after.clone()),
        ];
        let page: MessagePage = client.json(&with_query("/-/messages", &query)).await?;
        for message in &page.messages {
            show(screen, message)?;
        }
        let last = page
            .messages
            .last()
            .and_then(|message| message.read.cursor.clone());
        after = page.next.clone().or(last).or(after);
        if page.next.is_none() {
            break;
        }
    }
    if !follow {
        return Ok(Tally::default());
    }
    let mut cursor = after.unwrap_or_else(|| "0".to_owned());
    loop {
        // Keep trying, because the node may come back.
        if let Err(error) = follow_from(screen, &client, &mut cursor).await {
            if !matches!(
                error,
                CommandError::Unreachable(_) | CommandError::Failed(_)
            ) {
                return Err(error);
            }
            screen.note(&error.to_string());
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Shows events until the stream ends; `cursor` names the last one shown.
async fn follow_from(
    screen: &Screen,
    client: &Client,
    cursor: &mut String,
) -> Result<(), CommandError> {
    let mut stream = EventReader::open(client, "/-/messages/stream", Some(cursor)).await?;
    while let Some(event) = stream.next().await? {
        if let ("message", Some(id)) = (event.name.as_str(), event.id) {
            show(screen, &client.parse(event.data.as_bytes())?)?;
            *cursor = id;
        }
    }
    Ok(())
}

fn show(screen: &Screen, message: &Verbatim<MessageResponse>) -> Result<(), CommandError> {
    let MessageResponse {
        taken,
        media_type,
        body,
        encoding,
        sent,
        ..
    } = &message.read;
    let number = taken
        .number
        .map(|number| format!("#{number} "))
        .unwrap_or_default();
    let encoding = encoding
        .as_ref()
        .map(|encoding| format!("({media_type} in {encoding}) "))
        .unwrap_or_default();
    screen.show(
        &message.json,
        &printable(&format!(
            "{sent}  {}  {number}{encoding}{body}",
            taken.sender
        )),
    )
}

pub(crate) async fn adopt(_: &Screen, arguments: AdoptArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let mut attempts = 0..MEETING;
    loop {
        let adopted = client
            .success(
                client
                    .write(
                        Method::PUT,
                        &format!("/-/messages/history/{}", arguments.history),
                    )
                    .send(),
            )
            .await;
        match adopted {
            Err(CommandError::NotFound(_)) if attempts.next().is_some() => {
                tokio::time::sleep(AGAIN).await
            }
            adopted => return adopted.map(|_| Tally::default()),
        }
    }
}
