//! The commands for the message history (the replicated log of messages): `say`, `history` and
//! `adopt`.

use std::io::Read as _;
use std::time::Duration;

use awc::http::{Method, StatusCode, header};
use clap::Args;
use gossip_cdn_client::events::EventReader;
use gossip_cdn_platform::process;
use gossip_cdn_schema::messages::{AcceptedMessage, MessageResponse};
use serde::Deserialize;
use uuid::Uuid;

use super::client::{Client, collect, with_query};
use super::error::{CommandError, Tally};
use super::screen::{Screen, Verbatim, printable};
use super::{Connection, Outcome};

/// One byte more than a node accepts, so that it refuses a message that is too long.
const MAX_READ: u64 = (64 << 10) + 1;
/// How many messages to request at a time, which is the most that a node returns.
const PAGE_SIZE: usize = 1000;
/// How long to wait for an ordered message, in seconds.
const ORDERED_WAIT: f64 = 10.0;
/// How long to wait before a request is repeated, or a broken stream is opened again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How often `adopt` retries if the node knows no member of the history. The node may have been
/// introduced to one just now.
const ADOPT_RETRIES: u32 = 5;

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
    #[arg(
        long,
        value_name = "SECONDS",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "10"
    )]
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

/// Runs `message say`: sends a message, and prints its id. Fails if the command waits for the
/// delivery, and that does not happen in time.
pub(crate) async fn say(screen: &Screen, arguments: SayArgs) -> Outcome {
    let mut wait_seconds = arguments.wait;
    if arguments.ordered && wait_seconds.is_none() {
        wait_seconds = Some(ORDERED_WAIT);
    }
    let channel = if arguments.ordered {
        "ordered"
    } else {
        "causal"
    };
    let mut query = vec![("channel", Some(channel.to_owned()))];

    let mut client = arguments.connection.client().await?;
    if let Some(seconds) = wait_seconds {
        query.push(("wait", Some("delivered".to_owned())));
        query.push(("timeout", Some(seconds.to_string())));
        client.time_limit += Duration::try_from_secs_f64(seconds).unwrap_or_default();
    }
    let body = if arguments.text == "-" {
        read_standard_input()?
    } else {
        arguments.text.into_bytes()
    };

    let request = client
        .write(Method::POST, &with_query("/-/messages", &query))
        .insert_header((header::CONTENT_TYPE, arguments.media_type));
    let response = client.success(request.send_body(body)).await?;
    let is_delivered = response.status() == StatusCode::CREATED;
    let accepted: Verbatim<AcceptedMessage> = client.parse(&collect(response).await?)?;
    screen.show(&accepted.json, &printable(&accepted.read.id))?;

    if !is_delivered && wait_seconds.is_some() {
        return Err(CommandError::Failed(
            "the message is stored on the node but not delivered yet; `gossip-cdn message history \
             --pending` lists it"
                .into(),
        ));
    }
    Ok(Tally::default())
}

/// Reads at most [`MAX_READ`] bytes from standard input.
fn read_standard_input() -> Result<Vec<u8>, CommandError> {
    let mut body = Vec::new();
    let mut input = process::input().take(MAX_READ);
    input
        .read_to_end(&mut body)
        .map_err(|error| CommandError::Failed(format!("cannot read standard input: {error}")))?;
    Ok(body)
}

/// Runs `message history`: prints the messages page by page, and with `--follow`, then waits for
/// new ones.
pub(crate) async fn history(screen: &Screen, arguments: HistoryArgs) -> Outcome {
    let client = arguments.connection.client().await?;
    let mut cursor = arguments.after;
    loop {
        let query = [
            ("limit", Some(PAGE_SIZE.to_string())),
            ("status", arguments.pending.then(|| "pending".into())),
            ("after", cursor.clone()),
        ];
        let page: MessagePage = client.json(&with_query("/-/messages", &query)).await?;
        for message in &page.messages {
            print_message(screen, message)?;
        }

        if page.next.is_some() {
            cursor = page.next;
            continue;
        }
        // This was the last page. `--follow` resumes after its last message.
        if let Some(last) = page.messages.last()
            && last.read.cursor.is_some()
        {
            cursor = last.read.cursor.clone();
        }
        break;
    }

    if !arguments.follow {
        return Ok(Tally::default());
    }
    // The cursor 0 stands before the first message.
    follow(screen, &client, cursor.unwrap_or_else(|| "0".to_owned())).await
}

/// Prints the messages after `cursor` as they are delivered, and reconnects whenever the stream
/// ends. Returns only with an error that reconnecting cannot fix.
async fn follow(screen: &Screen, client: &Client, mut cursor: String) -> Outcome {
    loop {
        match print_stream(screen, client, &mut cursor).await {
            Ok(()) => {}
            // Keep trying, because the node may come back.
            Err(error @ (CommandError::Unreachable(_) | CommandError::Failed(_))) => {
                screen.error(&error.to_string());
            }
            Err(error) => return Err(error),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Prints the messages after `cursor` until the node's event stream ends, and advances `cursor`
/// past each of them.
async fn print_stream(
    screen: &Screen,
    client: &Client,
    cursor: &mut String,
) -> Result<(), CommandError> {
    let mut stream = EventReader::open(client, "/-/messages/stream", Some(cursor)).await?;
    while let Some(event) = stream.next().await? {
        if event.name == "message"
            && let Some(id) = event.id
        {
            print_message(screen, &client.parse(event.data.as_bytes())?)?;
            *cursor = id;
        }
    }
    Ok(())
}

/// Prints a message on one line: its time, its sender, its number if it is ordered, and its body.
fn print_message(screen: &Screen, message: &Verbatim<MessageResponse>) -> Result<(), CommandError> {
    let fields = &message.read;
    let mut line = format!("{}  {}  ", fields.sent, fields.taken.sender);
    if let Some(number) = fields.taken.number {
        line += &format!("#{number} ");
    }
    if let Some(encoding) = &fields.encoding {
        line += &format!("({} in {encoding}) ", fields.media_type);
    }
    line += &fields.body;
    screen.show(&message.json, &printable(&line))
}

/// Runs `message adopt`: switches the node to another message history. Retries for a few seconds
/// while the node does not know that history.
pub(crate) async fn adopt(arguments: AdoptArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let path = format!("/-/messages/history/{}", arguments.history);
    let mut retries_left = ADOPT_RETRIES;
    loop {
        let request = client.write(Method::PUT, &path).send();
        match client.success(request).await {
            Ok(_) => return Ok(Tally::default()),
            Err(CommandError::NotFound(_)) if retries_left > 0 => retries_left -= 1,
            Err(error) => return Err(error),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
