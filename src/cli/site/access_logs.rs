//! The `access-log` command: writes the requests for a site or a bucket into another bucket.

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_model::owner::access_log::{AccessLog, DEFAULT_DAYS, LineFormat};
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::site::requests::AccessLogsResponse;
use gossip_cdn_schema::size::Size;

use crate::error::Tally;
use crate::files::key_ref::path_text;
use crate::screen::{Screen, Verbatim, header_row, table};
use crate::{Connection, Outcome};

/// The subcommands of `access-log`.
#[derive(Debug, Subcommand)]
pub enum AccessLogCommand {
    /// Start or replace the access log of a site or a bucket
    #[command(
        after_help = "Example: gossip-cdn site access-log set www --to logs --format combined \
                      --days 14"
    )]
    Set(SetArgs),
    /// List the access logs
    #[command(after_help = "Example: gossip-cdn site access-log ls")]
    Ls(Connection),
    /// End an access log; its files stay until they expire
    #[command(after_help = "Example: gossip-cdn site access-log rm www")]
    Rm(RmArgs),
}

/// Arguments of `access-log set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// Name of the site or the bucket
    name: String,
    /// The private bucket that gets the files; it is created if it is missing
    #[arg(long, value_name = "BUCKET", value_parser = path_text)]
    to: String,
    /// Format of the lines
    #[arg(long, value_parser = ["json", "combined"], default_value = "json")]
    format: String,
    /// After how many days the files expire, including those that exist
    #[arg(long, value_name = "N", default_value_t = DEFAULT_DAYS)]
    days: u32,
    /// The most space for all its files, in equal shares for each day [default: a tenth of the
    /// network's space]
    #[arg(long, value_name = "SIZE")]
    max_size: Option<Size>,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `access-log rm`.
#[derive(Debug, Args)]
pub struct RmArgs {
    /// Name of the site or the bucket
    name: String,
    #[command(flatten)]
    connection: Connection,
}

/// Runs a subcommand of `site access-log`.
pub(crate) async fn run(screen: &Screen, command: AccessLogCommand) -> Outcome {
    match command {
        AccessLogCommand::Set(arguments) => set(screen, arguments).await,
        AccessLogCommand::Ls(connection) => list(screen, connection).await,
        AccessLogCommand::Rm(arguments) => remove(arguments).await,
    }
}

fn path_of(name: &str) -> String {
    format!("/-/access-logs/{}", escaped(name))
}

/// Starts or replaces the access log of a site or a bucket.
async fn set(screen: &Screen, arguments: SetArgs) -> Outcome {
    let format = if arguments.format == "json" {
        LineFormat::Json
    } else {
        LineFormat::Combined
    };
    let log = AccessLog {
        to: arguments.to,
        format,
        days: arguments.days,
        max_bytes: arguments.max_size.map(|Size(bytes)| bytes),
    };

    let client = arguments.connection.admin().await?;
    let path = path_of(&arguments.name);
    let send = || client.write(Method::PUT, &path).send_json(&log);
    client.send_with_retries(send).await?;

    // The command replaces all settings, so it also shows those that have got their defaults.
    let limit = match log.max_bytes {
        Some(bytes) => Size(bytes).to_string(),
        None => "a tenth of the network's space".to_owned(),
    };
    screen.note(&format!(
        "each request appears in {}/{} within a minute; the log is kept for {} days, and may take \
         {limit}",
        log.to,
        AccessLog::folder(&arguments.name),
        log.days
    ));
    Ok(Tally::default())
}

/// Prints a table of all access logs.
async fn list(screen: &Screen, connection: Connection) -> Outcome {
    let client = connection.admin().await?;
    let listing: Verbatim<AccessLogsResponse> = client.json("/-/access-logs").await?;

    let mut rows = vec![header_row(&[
        "NAME", "FOLDER", "FORMAT", "DAYS", "MAX SIZE",
    ])];
    for (name, log) in listing.read.access_logs {
        let folder = format!("{}/{}", log.to, AccessLog::folder(&name));
        let format = format!("{:?}", log.format).to_lowercase();
        let max_size = log
            .max_bytes
            .map_or("default".to_owned(), |bytes| Size(bytes).to_string());
        rows.push(vec![name, folder, format, log.days.to_string(), max_size]);
    }
    screen.show(&listing.json, &table(&rows))?;
    Ok(Tally::default())
}

async fn remove(RmArgs { name, connection }: RmArgs) -> Outcome {
    let client = connection.admin().await?;
    client.perform(Method::DELETE, &path_of(&name)).await?;
    Ok(Tally::default())
}
