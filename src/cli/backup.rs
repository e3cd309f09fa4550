//! The `backup` command: copies a running node into a folder, or to another S3 server. Later runs
//! copy only the contents that are new.

#[cfg(feature = "remote-backup")]
mod download;
mod folder;
#[cfg(feature = "remote-backup")]
mod packs;
#[cfg(feature = "remote-backup")]
mod upload;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use awc::ClientResponse;
use awc::http::Method;
use bytes::BytesMut;
use clap::Args;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_model::ContentHash;
use gossip_cdn_schema::backup::{Frame, Manifest};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::StatusResponse;
use indicatif::HumanBytes;
use serde_json::json;

use self::folder::BackupFolder;
use super::client::{Client, chunk};
use super::error::{CommandError, Tally};
use super::remote::Region;
use super::screen::{Screen, printable};
use super::{Connection, Outcome};

/// Arguments of `backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// Folder for the backup: a new or empty one, or the one of the last run. Or a place at another
    /// S3 server, as `https://HOST/BUCKET/PREFIX`
    #[arg(value_name = "DIR|URL")]
    destination: PathBuf,
    /// With a URL: encrypt the backup for this public key, which `age-keygen` prints; can be
    /// repeated
    #[arg(long = "recipient", value_name = "KEY")]
    recipients: Vec<String>,
    /// Leave out the contents that only other nodes have. Back up every node then
    #[arg(long)]
    local: bool,
    /// Also verify what earlier runs have copied, and copy it again if it is damaged
    #[arg(long)]
    verify: bool,
    /// Replace a backup that was made of another node, for example of this one before its restore
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    region: Region,
    #[command(flatten)]
    connection: Connection,
}

/// The arguments of `restore` for a backup at another S3 server.
#[derive(Debug, Args)]
pub struct DownloadArgs {
    /// With a URL: the file with the private key, from `age-keygen`
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// With a URL: the folder that holds the decrypted backup until it is restored [default: the
    /// data folder's name with .download]
    #[arg(long, value_name = "DIR", requires = "identity")]
    pub download_to: Option<PathBuf>,
    #[command(flatten)]
    region: Region,
}

/// Returns the location of a backup as a URL, or `None` if the location is a local folder.
pub fn backup_url(location: &Path) -> Option<&str> {
    location.to_str().filter(|text| text.contains("://"))
}

/// Downloads and decrypts the backup at `url` into `dir`, from where it can be restored. With
/// `is_previous`, downloads the earlier backup that is kept while later runs are incomplete.
pub fn download_backup<'a>(
    url: &'a str,
    arguments: DownloadArgs,
    is_previous: bool,
    dir: &'a Path,
) -> LocalBoxFuture<'a, Result<(), CommandError>> {
    Box::pin(download_backup_unboxed(url, arguments, is_previous, dir))
}

/// Downloads a backup, or refuses if this build lacks the feature for remote backups.
#[cfg_attr(
    not(feature = "remote-backup"),
    expect(unused_variables, reason = "it only refuses")
)]
async fn download_backup_unboxed(
    url: &str,
    arguments: DownloadArgs,
    is_previous: bool,
    dir: &Path,
) -> Result<(), CommandError> {
    cfg_select! {
        feature = "remote-backup" => {
            let screen = Screen::new(false);
            Box::pin(download::run(&screen, url, arguments, is_previous, dir)).await
        }
        _ => Err(not_built()),
    }
}

#[cfg(not(feature = "remote-backup"))]
fn not_built() -> CommandError {
    CommandError::Usage(
        "this build has no backups at S3 servers: build the program with `--features \
         remote-backup`"
            .to_owned(),
    )
}

pub(crate) async fn run(screen: &Screen, arguments: BackupArgs) -> Outcome {
    if backup_url(&arguments.destination).is_none() {
        return back_up_to_folder(screen, arguments).await;
    }
    cfg_select! {
        feature = "remote-backup" => Box::pin(upload::run(screen, arguments)).await,
        _ => Err(not_built()),
    }
}

/// Copies the node into a local folder. Transfers only the pieces that the folder lacks.
async fn back_up_to_folder(screen: &Screen, arguments: BackupArgs) -> Outcome {
    let BackupArgs {
        destination: dir,
        recipients,
        local,
        verify,
        replace,
        connection,
        ..
    } = arguments;
    if !recipients.is_empty() {
        return Err(CommandError::Usage(
            "a backup in a folder is not encrypted; --recipient needs the URL of an S3 bucket"
                .to_owned(),
        ));
    }

    let client = connection.owner().await?;
    let status: StatusResponse = client.json("/-/status").await?;
    let mut folder = BackupFolder::open(&dir)?;
    if !replace {
        folder.check_node(&printable(&status.id))?;
    }
    if verify {
        let damaged = folder.verify(screen);
        screen.note(&format!(
            "verified the existing backup, and found {}",
            counted(damaged as u64, "damaged piece")
        ));
    }

    let response = request_backup(&client, local, &folder.existing).await?;
    let received = receive_frames(screen, response, async |frame| folder.write_frame(frame)).await;
    // Store the pieces that have arrived before looking at the result of the transfer, so that the
    // next run can use them even if this one has failed.
    let mut manifest = folder.store_staged().and(received).map_err(|error| {
        CommandError::Failed(format!(
            "{error}; the backup in {} is as it was before, and the next run will resume",
            dir.display()
        ))
    })?;

    if !replace {
        // A load balancer may have chosen another node for the second request.
        folder.check_node(&manifest.node.to_string())?;
    }
    manifest.unreadable += folder.rejected;
    folder.commit(&manifest)?;
    report(screen, &dir, &manifest, folder.copied)
}

/// Prints the summary of a finished backup, and reports what the backup lacks.
fn report(screen: &Screen, location: &Path, manifest: &Manifest, copied: u64) -> Outcome {
    let Manifest {
        name,
        node,
        time,
        files,
        skipped,
        unreadable,
        is_current,
        ..
    } = manifest;
    let result = json!({
        "node": node,
        "time": time,
        "files": files,
        "copied_bytes": copied,
        "skipped": skipped,
        "unreadable": unreadable,
        "is_current": is_current,
    });
    screen.show(&result, "")?;

    let name = printable(name);
    let time = printable(time);
    let copied = HumanBytes(copied);
    screen.note(&format!(
        "{} holds {name} (node {node}) as of {time}, with {files} files and buckets; {copied} \
         were copied",
        location.display()
    ));
    report_gaps(screen, manifest)
}

/// Requests a backup from the node. The node omits the `existing` pieces, and with `is_local` also
/// the contents that only other nodes have.
async fn request_backup(
    client: &Client,
    is_local: bool,
    existing: &BTreeSet<ContentHash>,
) -> Result<ClientResponse, CommandError> {
    let concatenated_hashes: Vec<u8> = existing.iter().flat_map(|hash| hash.0).collect();
    let request = client.write(Method::POST, &format!("/-/backup?local={is_local}"));
    client.success(request.send_body(concatenated_hashes)).await
}

/// Reads the node's response, and passes each frame with contents to `write_frame`. Returns the
/// manifest from the final frame.
async fn receive_frames(
    screen: &Screen,
    mut response: ClientResponse,
    mut write_frame: impl AsyncFnMut(Frame) -> Result<(), CommandError>,
) -> Result<Manifest, CommandError> {
    let bar = screen.bar("backup", None);
    let mut buffer = BytesMut::new();
    while let Some(bytes) = chunk(&mut response).await? {
        bar.inc(bytes.len() as u64);
        buffer.extend_from_slice(&bytes);
        let invalid =
            |error| CommandError::Failed(format!("the response is not a backup: {error}"));
        while let Some(frame) = Frame::decode(&mut buffer).map_err(invalid)? {
            match frame {
                Frame::Data(_) | Frame::Piece(_) | Frame::Discard | Frame::Keep(_) => {
                    write_frame(frame).await?
                }
                Frame::Failed(why) => {
                    return Err(CommandError::Failed(format!(
                        "the node gave up: {}",
                        printable(&why)
                    )));
                }
                Frame::End(manifest) => {
                    bar.finish_and_clear();
                    return Ok(*manifest);
                }
            }
        }
    }
    Err(CommandError::Failed(
        "the transfer was interrupted".to_owned(),
    ))
}

/// Prints what the backup lacks. Each gap counts as an error, except for the contents that the user
/// has excluded with `--local`.
fn report_gaps(screen: &Screen, manifest: &Manifest) -> Outcome {
    if manifest.skipped > 0 {
        screen.note(&format!(
            "the contents of {} are only on other nodes; back up those nodes too, or omit --local",
            counted(manifest.skipped, "file")
        ));
    }

    let mut tally = Tally::default();
    if !manifest.is_current {
        let message = "the node could not reach a majority of the voters, so the backup may lack \
                       recent writes; see `gossip-cdn doctor`";
        screen.note(message);
        tally.add(CommandError::Failed(message.to_owned()));
    }
    if manifest.unreadable > 0 {
        let message = format!(
            "the backup lacks the contents of {}, which no live node could provide intact. If \
             they were overwritten meanwhile, run the command again; otherwise see `gossip-cdn ls \
             --lost` and `gossip-cdn data scrub`. Until a run is complete, nothing is removed \
             from the backup, and `gossip-cdn restore --previous` gives the backup from before",
            counted(manifest.unreadable, "file")
        );
        screen.note(&message);
        tally.add(CommandError::Failed(message));
    }
    Ok(tally)
}
