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
use super::site::checks;
use super::{Connection, Outcome};
use crate::credentials::Confirming;

/// Arguments of `apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// The setup file, in TOML
    file: PathBuf,
    /// Also remove the keys, policies, roles, providers, sites, webhooks, domains, access logs and
    /// bucket settings that the file leaves out
    #[arg(long)]
    prune: bool,
    /// Only print the difference
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Confirming,
}

/// Arguments of `export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    connection: Connection,
}

/// Runs `setup apply`: makes the network match a setup file, and prints the changes.
pub(crate) async fn apply(screen: &Screen, arguments: ApplyArgs) -> Outcome {
    let ApplyArgs {
        file,
        prune,
        dry_run,
        connection,
    } = arguments;
    let setup = gossip_cdn_client::setup::read(&file, &variable)?;
    // An empty file is probably an accident: a failed `setup export > FILE` leaves one.
    if prune && setup == Setup::default() {
        return Err(CommandError::Usage(format!(
            "{} declares nothing, so --prune would remove all keys and sites",
            file.display()
        )));
    }

    let client = connection.admin().await?;
    let path = format!("/-/setup?prune={prune}&dry_run={dry_run}");
    let send = || client.write(Method::PUT, &path).send_json(&setup);
    let response = client.send_with_retries(send).await?;
    let AppliedResponse {
        changes,
        consequences,
    } = client.parse(&collect(response).await?)?;

    let text: String = changes.iter().map(|line| printable(line) + "\n").collect();
    screen.show(
        &json!({ "changes": changes, "consequences": consequences }),
        &text,
    )?;
    // The client has shown the consequences in the headers of the response. But those have only the
    // first few, and none in a dry run, so show the full list from the body.
    if let Some(reviewer) = &client.reviewer {
        reviewer.show(&Vec::from_iter(consequences.into_iter().map(|it| it.text)));
    }
    if changes.is_empty() {
        screen.note("the network matches the file");
    } else {
        let verb = if dry_run { "would make" } else { "made" };
        screen.note(&format!("{verb} {}", counted(changes.len(), "change")));
    }
    if !dry_run && !changes.is_empty() && !setup.sites.is_empty() {
        checks::report_all(screen, &client).await;
    }
    Ok(Tally::default())
}

/// Runs `setup export`: prints the network's setup as a file for `setup apply`.
pub(crate) async fn export(screen: &Screen, arguments: ExportArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let setup: Setup = client.json("/-/setup").await?;
    let text = toml::to_string(&setup).map_err(|error| {
        CommandError::Failed(format!("cannot write the setup as TOML: {error}"))
    })?;
    screen.show(&json!(setup), &text)?;
    Ok(Tally::default())
}
