//! The commands `apply` and `export`: the buckets, keys, sites and webhooks of a network as one
//! file.

use std::path::PathBuf;

use awc::http::Method;
use clap::Args;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::setup::{AppliedResponse, Setup};
use serde_json::json;

use super::client::collect;
use super::credentials::environment::variable;
use super::error::{CommandError, Tally};
use super::screen::{Screen, printable};
use super::{Connection, Outcome};

/// Arguments of `apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// The setup file, in TOML
    file: PathBuf,
    /// Also remove the keys, sites, webhooks, domains, access logs and bucket settings that the
    /// file leaves out
    #[arg(long)]
    prune: bool,
    /// Only print the difference
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn apply(
    screen: &Screen,
    ApplyArgs {
        file,
        prune,
        dry_run,
        connection,
    }: ApplyArgs,
) -> Outcome {
    let setup = gossip_cdn_client::setup::read(&file, &variable)?;
    // A failed command before `> FILE` leaves such a file.
    if prune && setup == Setup::default() {
        return Err(CommandError::Usage(format!(
            "{} declares nothing, so --prune would remove all keys and sites",
            file.display()
        )));
    }
    let client = connection.admin().await?;
    let send = || {
        client
            .write(
                Method::PUT,
                &format!("/-/setup?prune={prune}&dry_run={dry_run}"),
            )
            .send_json(&setup)
    };
    let AppliedResponse { changes } = client.parse(&collect(client.persist(send).await?).await?)?;
    screen.show(
        &json!({ "changes": changes }),
        &String::from_iter(changes.iter().map(|line| printable(line) + "\n")),
    )?;
    screen.note(&match changes.len() {
        0 => "the network matches the file".to_owned(),
        count => format!(
            "{} {}",
            if dry_run { "would make" } else { "made" },
            counted(count, "change")
        ),
    });
    Ok(Tally::default())
}

pub(crate) async fn export(screen: &Screen, ExportArgs { connection }: ExportArgs) -> Outcome {
    let setup: Setup = connection.admin().await?.json("/-/setup").await?;
    let text = toml::to_string(&setup).map_err(|error| {
        CommandError::Failed(format!("cannot write the setup as TOML: {error}"))
    })?;
    screen.show(&json!(setup), &text).map(|()| Tally::default())
}
