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

/// The place of a backup, if it is at another S3 server.
pub fn backup_url(place: &Path) -> Option<&str> {
    place.to_str().filter(|text| text.contains("://"))
}

/// Downloads and decrypts the backup at `url`, or the one before it, into a folder from which it
/// can be restored.
#[cfg_attr(
    not(feature = "remote-backup"),
    expect(unused_variables, reason = "it only refuses")
)]
pub async fn download_backup(
    url: &str,
    arguments: DownloadArgs,
    is_previous: bool,
    dir: &Path,
) -> Result<(), CommandError> {
    cfg_select! {
        feature = "remote-backup" => Box::pin(download::run(&Screen::new(false), url, arguments, is_previous, dir)).await,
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
        return to_folder(screen, arguments).await;
    }
    cfg_select! {
        feature = "remote-backup" => Box::pin(upload::run(screen, arguments)).await,
        _ => Err(not_built()),
    }
}

async fn to_folder(screen: &Screen, arguments: BackupArgs) -> Outcome {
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
    let node = printable(&client.json::<StatusResponse>("/-/status").await?.id);
    let mut folder = BackupFolder::open(&dir)?;
    let check_node = |folder: &BackupFolder, node: &str| {
        if replace {
            Ok(())
        } else {
            folder.check_node(node)
        }
    };
    check_node(&folder, &node)?;
    if verify {
        screen.note(&format!(
            "verified the existing backup, and found {}",
            counted(folder.verify(screen) as u64, "damaged piece")
        ));
    }
    let response = ask(&client, local, &folder.held).await?;
    let received = receive(screen, response, async |frame| folder.take(frame)).await;
    // The next run can use the pieces that have arrived, even if this one has failed.
    let manifest = folder.store_staged().and(received).map_err(|error| {
        CommandError::Failed(format!(
            "{error}; the backup in {} is as it was before, and the next run will resume",
            dir.display()
        ))
    })?;
    // A load balancer may have chosen another node for the second request.
    check_node(&folder, &manifest.node.to_string())?;
    let manifest = Manifest {
        unreadable: manifest.unreadable + folder.rejected,
        ..manifest
    };
    folder.commit(&manifest)?;
    report(screen, &dir, &manifest, folder.copied)
}

fn report(screen: &Screen, place: &Path, manifest: &Manifest, copied: u64) -> Outcome {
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
        "node": node, "time": time, "files": files, "copied_bytes": copied,
        "skipped": skipped, "unreadable": unreadable, "is_current": is_current,
    });
    screen.show(&result, "")?;
    let name = printable(name);
    let time = printable(time);
    let copied = HumanBytes(copied);
    screen.note(&format!(
        "{} holds {name} (node {node}) as of {time}, with {files} files and buckets; {copied} \
         were copied",
        place.display()
    ));
    report_gaps(screen, manifest)
}

/// Asks the node for a backup without the pieces that are `held` already.
async fn ask(
    client: &Client,
    is_local: bool,
    held: &BTreeSet<ContentHash>,
) -> Result<ClientResponse, CommandError> {
    let hashes = Vec::from_iter(held.iter().flat_map(|hash| hash.0));
    client
        .success(
            client
                .write(Method::POST, &format!("/-/backup?local={is_local}"))
                .send_body(hashes),
        )
        .await
}

/// Passes on all frames but the last.
async fn receive(
    screen: &Screen,
    mut response: ClientResponse,
    mut take: impl AsyncFnMut(Frame) -> Result<(), CommandError>,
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
                    take(frame).await?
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

/// Says what the backup lacks. It is a failure if the user did not ask for that.
fn report_gaps(
    screen: &Screen,
    &Manifest {
        skipped,
        unreadable,
        is_current,
        ..
    }: &Manifest,
) -> Outcome {
    if skipped > 0 {
        screen.note(&format!(
            "the contents of {} are only on other nodes; back up those nodes too, or omit --local",
            counted(skipped, "file")
        ));
    }
    let outdated = (!is_current).then(|| {
        "the node could not reach a majority of the voters, so the backup may lack recent writes; \
         see `gossip-cdn doctor`"
            .to_owned()
    });
    let incomplete = (unreadable > 0).then(|| {
        format!(
            "the backup lacks the contents of {}, which no live node could provide intact. If \
             they were overwritten meanwhile, run the command again; otherwise see `gossip-cdn ls \
             --lost` and `gossip-cdn data scrub`. Until a run is complete, nothing is removed \
             from the backup, and `gossip-cdn restore --previous` gives the backup from before",
            counted(unreadable, "file")
        )
    });
    let mut tally = Tally::default();
    for gap in outdated.into_iter().chain(incomplete) {
        screen.note(&gap);
        tally.add(CommandError::Failed(gap));
    }
    Ok(tally)
}
