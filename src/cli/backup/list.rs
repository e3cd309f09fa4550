//! `backup ls`: lists the generations of a backup, or the files in one.

use std::path::PathBuf;

use clap::Args;
use gossip_cdn_schema::time::rfc3339;
use serde_json::json;

use super::generation::Generation;
use super::source::{Backup, Source, SourceArgs};
use crate::Outcome;
use crate::error::Tally;
use crate::files::key_ref::path_text;
use crate::screen::{Screen, bytes, header_row, printable, table};

/// Arguments of `backup ls`.
#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Folder or URL to which `gossip-cdn backup` has written
    #[arg(value_name = "DIR|URL")]
    backup: PathBuf,
    /// List the files in this bucket or folder; `blobs` has those outside buckets, and `/` has all.
    /// Without a path and without --at, the generations are listed
    #[arg(value_name = "BUCKET/PATH", value_parser = path_text)]
    path: Option<String>,
    #[command(flatten)]
    source: SourceArgs,
}

/// Runs `backup ls`. With a path or `--at`, lists the files of one generation. Otherwise lists the
/// generations.
pub(super) async fn run(screen: &Screen, arguments: ListArgs) -> Outcome {
    if arguments.path.is_none() && arguments.source.at.is_none() {
        return list_generations(screen, &arguments).await;
    }
    let source = Source::open(screen, &arguments.backup, &arguments.source).await?;
    for file in source
        .files(screen, &arguments.path.unwrap_or_default())
        .await?
    {
        let mut line = format!("{}  {:>10}  {}", file.modified, bytes(file.size), file.path);
        if let Some(name) = &file.file_name {
            line += &format!("  {name}");
        }
        let json = json!({
            "path": file.path,
            "file_name": file.file_name,
            "size": file.size,
            "modified": file.modified,
        });
        screen.show(&json, &printable(&line))?;
    }
    Ok(Tally::default())
}

/// Lists the generations, the latest last. With `--fingerprint`, lists only those of that signer.
/// Fails afterwards if the file of any generation is invalid.
async fn list_generations(screen: &Screen, arguments: &ListArgs) -> Outcome {
    let generations = Backup::open(&arguments.backup, &arguments.source)
        .await?
        .generations;
    let expected = arguments.source.fingerprint.as_deref();
    let mut rows = vec![header_row(&[
        "GENERATION",
        "TIME",
        "STATE",
        "SCOPE",
        "NODE",
        "SIGNER",
    ])];
    for Generation { summary, signer } in &generations.valid {
        let fingerprint = signer.fingerprint();
        if expected.is_some_and(|expected| !expected.eq_ignore_ascii_case(&fingerprint)) {
            continue;
        }
        let json = json!({
            "generation": summary.number,
            "time": rfc3339(summary.time),
            "is_complete": summary.is_complete,
            "is_local": summary.is_local,
            "node": signer.node,
            "fingerprint": fingerprint,
            "file": summary.path(),
        });
        // This prints only with `--json`. The table follows after the loop.
        screen.show(&json, "")?;

        let state = if summary.is_complete {
            "complete"
        } else {
            "incomplete"
        };
        let scope = if summary.is_local { "local" } else { "network" };
        rows.push(vec![
            summary.number.to_string(),
            rfc3339(summary.time),
            state.to_owned(),
            scope.to_owned(),
            signer.node.to_string().chars().take(8).collect(),
            fingerprint,
        ]);
    }
    if !screen.is_json {
        screen.raw(&table(&rows))?;
    }
    generations.check_all_valid("no run frees space until you delete that")?;
    Ok(Tally::default())
}
