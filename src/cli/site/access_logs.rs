//! The `access-log` command: writes the requests for a site or a bucket into another bucket.

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_model::owner::access_log::{AccessLog, DEFAULT_DAYS, LineFormat};
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::site::requests::AccessLogsResponse;

use crate::error::Tally;
use crate::screen::{Screen, Verbatim, table};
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
    #[arg(long, value_name = "BUCKET")]
    to: String,
    /// Format of the lines
    #[arg(long, value_parser = ["json", "combined"], default_value = "json")]
    format: String,
    /// After how many days the files expire, including those that exist
    #[arg(long, value_name = "N", default_value_t = DEFAULT_DAYS)]
    days: u32,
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

pub(crate) async fn run(screen: &Screen, command: AccessLogCommand) -> Outcome {
    let path_of = |name: &str| format!("/-/access-logs/{}", escaped(name));
    match command {
        AccessLogCommand::Set(SetArgs {
            name,
            to,
            format,
            days,
            connection,
        }) => {
            let log = AccessLog {
                to,
                format: if format == "json" {
                    LineFormat::Json
                } else {
                    LineFormat::Combined
                },
                days,
            };
            let client = connection.admin().await?;
            client
                .persist(|| client.write(Method::PUT, &path_of(&name)).send_json(&log))
                .await?;
            screen.note(&format!(
                "each request appears in {}/{} within a minute",
                log.to,
                AccessLog::folder(&name)
            ));
        }
        AccessLogCommand::Ls(connection) => {
            let listed: Verbatim<AccessLogsResponse> =
                connection.admin().await?.json("/-/access-logs").await?;
            let mut rows = vec![
                ["NAME", "FOLDER", "FORMAT", "DAYS"]
                    .map(String::from)
                    .to_vec(),
            ];
            for (name, AccessLog { to, format, days }) in listed.read.access_logs {
                let folder = format!("{to}/{}", AccessLog::folder(&name));
                rows.push(vec![
                    name,
                    folder,
                    format!("{format:?}").to_lowercase(),
                    days.to_string(),
                ]);
            }
            screen.show(&listed.json, &table(&rows))?;
        }
        AccessLogCommand::Rm(RmArgs { name, connection }) => {
            connection
                .admin()
                .await?
                .perform(Method::DELETE, &path_of(&name))
                .await?;
        }
    }
    Ok(Tally::default())
}
