//! `bucket set` and `bucket restore`: keeps the versions of a bucket's objects, and puts a folder
//! back to an earlier time.

use awc::http::Method;
use clap::Args;
use gossip_cdn_platform::process;
use gossip_cdn_schema::buckets::RestoreResponse;
use gossip_cdn_schema::plural::counted;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use serde_json::json;

use super::{name, read_or_change_settings};
use crate::Connection;
use crate::client::{Client, with_query};
use crate::credentials::confirming;
use crate::error::CommandError;
use crate::files::key_ref::KeyRef;
use crate::screen::{Screen, printable};

const ENCRYPTION_NOTE: &str = "New files are encrypted from now on. Existing files, their \
    earlier versions and the trash stay as they are; docs/encryption.md says how to encrypt them. \
    The key comes from the network secret, so keep what `gossip-cdn secret` prints in a safe \
    place: without a node, the secret or a backup, nobody can read these files.";

/// Arguments of `bucket set`.
#[derive(Debug, Args)]
pub(super) struct SetArgs {
    /// Bucket name
    #[arg(value_parser = name)]
    bucket: String,
    /// Keep overwritten and deleted files for this long, such as 30d, or "forever". "off" keeps no
    /// further versions
    #[arg(long, value_name = "DAYS")]
    keep_versions: Option<String>,
    /// How long the files that are deleted or overwritten from now on stay in the trash, such as
    /// 7d. "default" follows `gossip-cdn data settings`
    #[arg(long, value_name = "TIME|off|default")]
    trash: Option<String>,
    /// Refuse object locks that last longer than this, such as 90d. With "none", only compliance
    /// mode has a limit, of ten years
    #[arg(long, value_name = "DAYS")]
    max_retention: Option<String>,
    /// Whether a key that may upload may also make its objects public, with the ACL public-read
    #[arg(long, value_name = "true|false")]
    public_uploads: Option<bool>,
    /// Whether the ACL of an S3 upload is accepted and has no effect, as at MinIO. Existing files
    /// do not change
    #[arg(long, value_name = "true|false")]
    ignore_acls: Option<bool>,
    /// Whether new files are compressed on disk, if that saves space
    #[arg(long, value_name = "true|false", value_parser = clap::builder::BoolishValueParser::new())]
    compression: Option<bool>,
    /// Whether new files are encrypted, so that guests and the thieves of disks cannot read them.
    /// Existing files do not change
    #[arg(long, value_name = "true|false", value_parser = clap::builder::BoolishValueParser::new())]
    encryption: Option<bool>,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `bucket restore`.
#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// Bucket or folder to put back
    #[arg(value_name = "BUCKET[/FOLDER]")]
    folder: KeyRef,
    /// The time to go back to: "2026-12-24 18:00" in local time, or with an offset such as
    /// 2026-12-24T17:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Timestamp,
    /// Only say how many files would change
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before deleting files. A script needs this only if no file would be left, or a
    /// newer link would show the restored files
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Parses a time with an offset, or else a local time.
pub(crate) fn parse_time(text: &str) -> Result<Timestamp, jiff::Error> {
    if let Ok(timestamp) = text.parse() {
        return Ok(timestamp);
    }
    TimeZone::system().to_timestamp(text.parse::<DateTime>()?)
}

/// Changes the settings that the user has given, if any, and prints all of them.
pub(super) async fn set(screen: &Screen, arguments: SetArgs) -> Result<(), CommandError> {
    let to_text = |flag: Option<bool>| flag.map(|value| value.to_string());
    let settings = [
        ("keep_versions", arguments.keep_versions),
        ("trash", arguments.trash),
        ("max_retention", arguments.max_retention),
        ("public_uploads", to_text(arguments.public_uploads)),
        ("ignore_acls", to_text(arguments.ignore_acls)),
        ("compression", to_text(arguments.compression)),
        ("encryption", to_text(arguments.encryption)),
    ];
    let bucket =
        read_or_change_settings(screen, arguments.connection, &arguments.bucket, &settings).await?;

    let text = format!(
        "keep-versions={} max-retention={} public-uploads={} ignore-acls={} compression={} \
         encryption={} trash={}",
        printable(&bucket.keep_versions),
        printable(&bucket.max_retention),
        bucket.public_uploads,
        bucket.ignore_acls,
        bucket.compression,
        bucket.encryption,
        printable(&bucket.trash)
    );
    screen.show(&json!(bucket), &text)?;
    if arguments.encryption == Some(true) {
        screen.note(ENCRYPTION_NOTE);
    }
    Ok(())
}

/// Puts a folder back to an earlier time, and prints how many files were restored and deleted.
pub(super) async fn restore(screen: &Screen, arguments: RestoreArgs) -> Result<(), CommandError> {
    let RestoreArgs {
        folder,
        at,
        dry_run,
        yes,
        connection,
    } = arguments;
    let client = connection.client().await?;
    // The dry run checks every file, so that a refusal comes before the first change.
    let is_dry_run = true;
    let mut total = restore_all_pages(&client, &folder, at, is_dry_run).await?;
    if !dry_run {
        if total.deleted > 0 && !yes && process::is_input_terminal() {
            ask_about_deletes(screen, &folder, at, &total)?;
        }
        total = restore_all_pages(&confirming(client, yes), &folder, at, dry_run).await?;
    }
    let RestoreResponse {
        restored, deleted, ..
    } = total;

    let files = counted(restored, "file");
    let changes = if dry_run {
        format!("would restore {files}, and delete {deleted}")
    } else {
        format!("restored {files}, and deleted {deleted}")
    };
    screen.show(
        &json!({ "at": at.to_string(), "restored": restored, "deleted": deleted }),
        &format!("back to {at}: {changes} that did not exist then"),
    )
}

/// Asks the user to confirm the deletes in `plan`, which a dry run has returned. Fails if the user
/// declines.
fn ask_about_deletes(
    screen: &Screen,
    folder: &KeyRef,
    at: Timestamp,
    plan: &RestoreResponse,
) -> Result<(), CommandError> {
    let question = format!(
        "Restore {} in {folder}, and delete {} without a version from {at}?",
        counted(plan.restored, "file"),
        counted(plan.deleted, "file")
    );
    if screen.confirm(&printable(&question)) {
        return Ok(());
    }
    Err(CommandError::Usage(printable(&format!(
        "nothing was changed in {folder}; `gossip-cdn ls --versions` shows the times of its \
         versions"
    ))))
}

/// Restores `folder` to the time `at`, with one request for each page of its keys. Returns the sums
/// of their results.
async fn restore_all_pages(
    client: &Client,
    folder: &KeyRef,
    at: Timestamp,
    is_dry_run: bool,
) -> Result<RestoreResponse, CommandError> {
    let path = format!("/-/buckets/{}/restore", folder.bucket);
    let mut total = RestoreResponse {
        restored: 0,
        deleted: 0,
        // The first page begins after the empty key.
        next: Some(String::new()),
    };
    while total.next.is_some() {
        let query = [
            ("prefix", Some(folder.prefix())),
            ("at", Some(at.to_string())),
            ("after", total.next),
            ("dry_run", Some(is_dry_run.to_string())),
        ];
        let page: RestoreResponse = client
            .change(Method::POST, &with_query(&path, &query))
            .await?;
        total.restored += page.restored;
        total.deleted += page.deleted;
        total.next = page.next;
    }
    Ok(total)
}
