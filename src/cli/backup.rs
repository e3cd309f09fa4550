//! The `backup` command: copies a running node into a folder. Later runs copy only the contents that are new.

mod folder;

use std::path::PathBuf;

use awc::ClientResponse;
use awc::http::Method;
use bytes::BytesMut;
use clap::Args;
use gossip_cdn_schema::backup::{Frame, Manifest};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::StatusResponse;
use indicatif::HumanBytes;

use self::folder::BackupFolder;
use super::client::chunk;
use super::error::{CommandError, Tally};
use super::screen::{Screen, printable};
use super::{Connection, Outcome};

/// Arguments of `backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// Folder for the backup: a new or empty one, or the one of the last run
    #[arg(value_name = "DIR")]
    dir: PathBuf,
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
    connection: Connection,
}

pub(crate) async fn run(screen: &Screen, BackupArgs { dir, local, verify, replace, connection }: BackupArgs) -> Outcome {
    let client = connection.admin().await?;
    let node = printable(&client.json::<StatusResponse>("/status").await?.id);
    let mut folder = BackupFolder::open(&dir)?;
    let check_node = |folder: &BackupFolder, node: &str| if replace { Ok(()) } else { folder.check_node(node) };
    check_node(&folder, &node)?;
    if verify {
        screen.note(&format!("verified the existing backup, and found {}", counted(folder.verify(screen) as u64, "damaged piece")));
    }
    let request = client.write(Method::POST, &format!("/-/backup?local={local}")).send_body(folder.hashes());
    let received = receive(screen, client.success(request).await?, &mut folder).await;
    // The next run can use the pieces that have arrived, even if this one has failed.
    let manifest = folder.store_staged().and(received).map_err(|error| {
        CommandError::Failed(format!("{error}; the backup in {} is as it was before, and the next run will resume", dir.display()))
    })?;
    // A load balancer may have chosen another node for the second request.
    check_node(&folder, &manifest.node.to_string())?;
    let manifest = Manifest { unreadable: manifest.unreadable + folder.rejected, ..manifest };
    folder.commit(&manifest)?;
    let Manifest { name, node, time, files, .. } = &manifest;
    let (name, time, copied) = (printable(name), printable(time), HumanBytes(folder.copied));
    screen
        .note(&format!("{} holds {name} (node {node}) as of {time}, with {files} files and buckets; {copied} were copied", dir.display()));
    report_gaps(screen, &manifest)
}

async fn receive(screen: &Screen, mut response: ClientResponse, folder: &mut BackupFolder) -> Result<Manifest, CommandError> {
    let (bar, mut buffer) = (screen.bar("backup", None), BytesMut::new());
    while let Some(bytes) = chunk(&mut response).await? {
        bar.inc(bytes.len() as u64);
        buffer.extend_from_slice(&bytes);
        let invalid = |error| CommandError::Failed(format!("the response is not a backup: {error}"));
        while let Some(frame) = Frame::decode(&mut buffer).map_err(invalid)? {
            match frame {
                Frame::Data(bytes) => folder.append(&bytes)?,
                Frame::Piece(hash) => folder.end_piece(hash)?,
                Frame::Discard => folder.discard(),
                Frame::Keep(hashes) => folder.keep(hashes),
                Frame::Failed(why) => return Err(CommandError::Failed(format!("the node gave up: {}", printable(&why)))),
                Frame::End(manifest) => {
                    bar.finish_and_clear();
                    return Ok(*manifest);
                }
            }
        }
    }
    Err(CommandError::Failed("the transfer was interrupted".to_owned()))
}

/// Says what the backup lacks. It is a failure if the user did not ask for that.
fn report_gaps(screen: &Screen, &Manifest { skipped, unreadable, is_current, .. }: &Manifest) -> Outcome {
    if skipped > 0 {
        screen.note(&format!(
            "the contents of {} are only on other nodes; back up those nodes too, or omit --local",
            counted(skipped, "file")
        ));
    }
    let outdated = (!is_current).then(|| {
        "the node could not reach a majority of the voters, so the backup may lack recent writes; see `gossip-cdn doctor`".to_owned()
    });
    let incomplete = (unreadable > 0).then(|| {
        format!(
            "the backup lacks the contents of {}, which no live node could provide intact. If they were overwritten \
             meanwhile, run the command again; otherwise see `gossip-cdn ls --lost` and `gossip-cdn data scrub`. Until a run is \
             complete, nothing is removed from the folder, and `gossip-cdn restore --previous` gives the backup from before",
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
