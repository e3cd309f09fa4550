//! One run of `backup`: copies what is new, adds a generation, and removes what has expired.
//!
//! 1. A place with the generations of another network or owner is refused.
//! 2. The file of a generation is written after all its objects are durable, and nothing is removed
//!    before that. So an interrupted run spoils no generation.
//! 3. The network hears of a backup only when a complete generation of all its files is stored.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use awc::ClientResponse;
use awc::http::Method;
use bytes::BytesMut;
use clap::Args;
use gossip_cdn_model::admission::{Attestation, Signer};
use gossip_cdn_model::{Block, ContentHash};
use gossip_cdn_schema::backup::{Frame, Manifest, encode_saved};
use gossip_cdn_schema::members::Members;
use gossip_cdn_schema::placement::PlacementResponse;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::StatusResponse;
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_schema::time::parse_rfc3339;
use indicatif::HumanBytes;
use serde_json::json;

use super::encryption;
use super::folder::BackupFolder;
use super::generation::{Generation, Generations, Series, Summary, write_list};
use super::locks::RunLock;
use super::place::Place;
use super::prune::{check_intact, prune};
use super::retention::RetentionArgs;
use super::upload::Uploader;
use super::writer::{Writer, Written};
use crate::client::{Client, chunk, with_query};
use crate::error::{CommandError, Tally};
use crate::remote::Region;
use crate::screen::{Screen, printable};
use crate::{Connection, Outcome};

/// A node's signature of this text is the passphrase of its state at another S3 server.
const STATE_PURPOSE: &[u8] = b"gossip-cdn 2026 the passphrase of a backup's state";
/// For how many seconds a run waits for a node that is behind, as after its start; a guess.
const CATCH_UP_SECONDS: u32 = 30;
const PLAIN_FOLDER_NOTE: &str = "the folder is not encrypted: whoever can read it gets all keys \
    and all files, also the encrypted ones. Keep it on an encrypted disk, or back up to a URL \
    with --recipient";

/// Arguments of `backup` without a subcommand.
#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    /// Folder for the backup: a new or empty one, or the one of the last run. Or a place at another
    /// S3 server, as `https://HOST/BUCKET/PREFIX`
    #[arg(value_name = "DIR|URL", required = true)]
    destination: Option<PathBuf>,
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
    #[command(flatten)]
    retention: RetentionArgs,
    #[command(flatten)]
    region: Region,
    #[command(flatten)]
    connection: Connection,
}

/// What the steps of a run share.
struct Run<'a> {
    screen: &'a Screen,
    place: &'a Place,
    client: Client,
    signer: Signer,
    /// The hash of the name of the node's cluster.
    cluster: ContentHash,
    /// The ids of the node, of its data before a restore, and of all members that it has known.
    relatives: BTreeSet<String>,
    /// Whether the network has a replicated log, in which the backup can be recorded.
    has_log: bool,
    /// Whether the node was behind its network when the run began.
    is_behind: bool,
    /// The flag `--local`.
    is_local: bool,
    /// The flag `--verify`.
    should_verify: bool,
    retention: RetentionArgs,
}

/// Runs `backup`: checks the arguments and the place, locks the place, and adds a generation.
pub(super) async fn run(screen: &Screen, arguments: CreateArgs) -> Outcome {
    let place = Place::new(&arguments.destination.unwrap_or_default(), arguments.region)?;
    let recipients = arguments.recipients;
    check_recipients(&place, &recipients)?;

    let client = arguments.connection.owner().await?;
    let status = status_after_catching_up(&client).await?;
    if arguments.local {
        note_if_coded(screen, &client).await?;
    }
    // The signature of a fixed text tells who the node is. Only this node can make that signature,
    // so it is also the passphrase for the progress that the uploader saves at another S3 server.
    let (attestation, signer) = sign(&client, ContentHash::of(STATE_PURPOSE)).await?;
    let Members { members } = client.json("/-/members").await?;
    let member_ids = members.into_iter().map(|member| member.id);
    let run = Run {
        relatives: member_ids.chain(status.former_ids.clone()).collect(),
        screen,
        place: &place,
        client,
        signer,
        cluster: ContentHash::of(status.cluster.as_bytes()),
        has_log: status.epoch.history.is_some(),
        is_behind: is_behind(&status),
        is_local: arguments.local,
        should_verify: arguments.verify,
        retention: arguments.retention,
    };
    // Refuse the place of another network before anything is written to it.
    run.read_own_generations().await?;

    match &place {
        Place::Folder(dir) => {
            // Opening the folder locks it, so it needs no `RunLock`.
            let folder = BackupFolder::open(dir)?;
            run.back_up(Writer::Folder(Box::new(folder)), None).await
        }
        Place::Bucket(repository) => {
            let passphrase = attestation.signature.to_string();
            let uploader = Uploader::new(&place, signer.node, recipients, passphrase);
            let lock = RunLock::take(repository).await?;
            let work = run.back_up(Writer::Bucket(Box::new(uploader)), Some(&lock));
            lock.hold_during(Box::pin(work)).await
        }
    }
}

/// Fails unless there are valid public keys for a URL, and none for a folder.
fn check_recipients(place: &Place, recipients: &[String]) -> Result<(), CommandError> {
    match place {
        // Encrypting nothing validates the keys.
        Place::Bucket(_) => encryption::encrypt(recipients, b"").map(drop),
        Place::Folder(_) if recipients.is_empty() => Ok(()),
        Place::Folder(_) => Err(CommandError::Usage(
            "a backup in a folder is not encrypted; --recipient needs the URL of an S3 bucket"
                .to_owned(),
        )),
    }
}

/// If the network has an erasure code, warns that no large file can be restored from a backup with
/// `--local` alone.
async fn note_if_coded(screen: &Screen, client: &Client) -> Result<(), CommandError> {
    let placement: PlacementResponse = client.json("/-/placement").await?;
    if let Some(code) = placement.code {
        screen.note(&format!(
            "with the erasure code {}, --local saves only this node's shards of large files, and \
             no such file can be read from this backup alone. Back up all nodes at the same \
             time, or omit --local",
            printable(&code)
        ));
    }
    Ok(())
}

/// Returns the node's status once it has caught up, or when that takes too long.
async fn status_after_catching_up(client: &Client) -> Result<StatusResponse, CommandError> {
    for _ in 0..CATCH_UP_SECONDS {
        let status = client.json("/-/status").await?;
        if !is_behind(&status) {
            return Ok(status);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    client.json("/-/status").await
}

/// Returns whether the node may lack records of its network, so that its generation must not count
/// as complete. An empty node that is still catching up, for example, has none at all.
fn is_behind(status: &StatusResponse) -> bool {
    let Some(state) = status.unready else {
        return false;
    };
    // A node reports only the first reason why it is not ready. It checks its data before the
    // reasons below, so a node that gives one of these has current data.
    let has_current_data = matches!(
        state,
        Unreadiness::WrongClock
            | Unreadiness::SetupPending
            | Unreadiness::TakingOver
            | Unreadiness::Draining
            | Unreadiness::NoRoom
            | Unreadiness::NoConnections
    );
    !has_current_data
}

/// Has the node sign `digest`, and verifies the result.
async fn sign(client: &Client, digest: ContentHash) -> Result<(Attestation, Signer), CommandError> {
    let path = format!("/-/backup/signature?digest={digest}");
    let attestation: Attestation = client.change(Method::POST, &path).await?;
    match attestation.verify(digest) {
        Some(signer) => Ok((attestation, signer)),
        None => Err(CommandError::Failed(
            "the node's signature is invalid; see `gossip-cdn doctor`".to_owned(),
        )),
    }
}

impl Run<'_> {
    /// Copies what is new, adds the generation, and prunes. With `--verify`, also checks the stored
    /// objects, and reports the generations that remain damaged.
    ///
    /// The caller has locked the place: another S3 server with `lock`, and a folder with its
    /// `writer`.
    async fn back_up(&self, mut writer: Writer<'_>, lock: Option<&RunLock<'_>>) -> Outcome {
        let mut reusable = self.reusable_objects(lock).await?;
        let mut damaged = self.find_damaged(&reusable).await?;
        reusable.retain(|hash| !damaged.contains(hash));

        let written = self.copy(&mut writer, reusable).await?;
        let generation = self.publish(&written, lock).await?;
        let mut tally = self.report(&generation, &written)?;
        // A backup with `--local` that has skipped files does not protect the whole network.
        if generation.summary.is_complete && written.manifest.skipped == 0 {
            self.record_in_network(&written.manifest).await;
        }

        let pruned = prune(self.screen, self.place, &generation, lock).await;
        tally.go_on(self.screen, pruned)?;
        if self.should_verify {
            // In a folder, this run has replaced the damaged pieces that it needs, under the same
            // names. That also repairs the earlier generations.
            damaged.retain(|hash| !written.objects.contains(hash));
            tally.go_on(self.screen, check_intact(self.place, &damaged).await)?;
        }
        Ok(tally)
    }

    /// Reads the generations. Fails if one belongs to another network or owner.
    async fn read_own_generations(&self) -> Result<Generations, CommandError> {
        let generations = Generations::read(self.place).await?;
        // An open network has no key. Its generations are known by the nodes that have made them,
        // and a node that has lost its data folder knows none of those until it has joined again.
        let is_relative =
            |other: &Generation| self.relatives.contains(&other.signer.node.to_string());
        let is_stranger =
            self.signer.membership.is_none() && !generations.valid.iter().any(is_relative);
        for other in &generations.valid {
            if is_stranger
                || other.signer.membership != self.signer.membership
                || other.summary.cluster != self.cluster
            {
                return Err(CommandError::Usage(format!(
                    "{} holds the backups of another network or owner, such as {} of node {}; \
                     choose another place, or restore from there if this node has lost its data",
                    self.place,
                    other.summary.path(),
                    other.signer.node
                )));
            }
        }
        Ok(generations)
    }

    /// Returns the stored objects on which the new generation may rely: all of them, or only those
    /// of existing generations if another run is pruning.
    async fn reusable_objects(
        &self,
        lock: Option<&RunLock<'_>>,
    ) -> Result<BTreeSet<ContentHash>, CommandError> {
        let is_being_pruned = match lock {
            Some(lock) => lock.is_another_run_pruning().await?,
            None => false,
        };
        let mut objects = self.place.objects().await?;
        if is_being_pruned {
            // The other run may be about to remove any object that no generation names.
            let mut named = BTreeSet::new();
            for generation in Generations::read(self.place).await?.valid {
                named.extend(generation.objects(self.place).await?.unwrap_or_default());
            }
            objects.retain(|hash| named.contains(hash));
        }
        Ok(objects)
    }

    /// Reads `objects`, and returns those that do not match their hashes. Without `--verify`, reads
    /// nothing and returns none.
    async fn find_damaged(
        &self,
        objects: &BTreeSet<ContentHash>,
    ) -> Result<BTreeSet<ContentHash>, CommandError> {
        let mut damaged = BTreeSet::new();
        if !self.should_verify {
            return Ok(damaged);
        }
        let bar = self.screen.bar("verifying", None);
        for &hash in objects {
            if let Some(size) = self.place.verify_object(hash).await? {
                bar.inc(size);
            } else {
                damaged.insert(hash);
            }
        }
        bar.finish_and_clear();
        self.screen.note(&format!(
            "verified the existing backup, and found {}",
            counted(damaged.len(), "damaged piece")
        ));
        Ok(damaged)
    }

    /// Copies the pieces that are not in the `reusable` objects from the node to the place. After
    /// an interruption, saves the progress for the next run.
    async fn copy(
        &self,
        writer: &mut Writer<'_>,
        reusable: BTreeSet<ContentHash>,
    ) -> Result<Written, CommandError> {
        let existing = writer.resume(reusable).await?;
        let response = request_backup(&self.client, self.is_local, &existing).await?;
        let write_frame = async |frame| writer.write_frame(frame).await;
        match receive_frames(self.screen, response, write_frame).await {
            Ok(mut manifest) => {
                if self.is_behind {
                    manifest.is_current = false;
                }
                writer.finish(manifest).await
            }
            Err(error) => {
                // If saving fails too, the first error is still the one to report.
                writer.save_progress().await.ok();
                Err(CommandError::Failed(format!(
                    "{error}; the backup in {} is as it was before, and the next run will resume",
                    self.place
                )))
            }
        }
    }

    /// Stores the index and the list of the new generation, and then its signed file. Fails before
    /// that last step if another node has answered, an object has been removed, or the lock is
    /// lost.
    async fn publish(
        &self,
        written: &Written,
        lock: Option<&RunLock<'_>>,
    ) -> Result<Generation, CommandError> {
        let manifest = &written.manifest;
        let Some(time) = parse_rfc3339(&manifest.time) else {
            return Err(CommandError::Failed(
                "the node has sent an invalid time; check its clock".to_owned(),
            ));
        };
        let index = self.place.put_object(written.index.clone()).await?;
        let list = write_list(self.place, &written.objects).await?;
        let generations = self.read_own_generations().await?;
        let series = generations.summaries_of(&Series::new(&self.signer, self.is_local));
        let last_rule = series.last().map(|last| last.retention);
        let summary = Summary {
            index,
            list,
            number: generations.next_number()?,
            retention: self.retention.rule_after(last_rule.unwrap_or_default()),
            time,
            cluster: self.cluster,
            is_complete: manifest.is_current && manifest.unreadable == 0,
            is_local: self.is_local,
        };
        let (attestation, signer) = sign(&self.client, summary.digest()?).await?;
        // A load balancer may have chosen another node for each request.
        if signer != self.signer || manifest.node != signer.node {
            return Err(CommandError::Failed(
                "two nodes have answered; give --node the address of one".to_owned(),
            ));
        }

        let stored_objects = self.place.objects().await?;
        if !written.objects.is_subset(&stored_objects) {
            return Err(CommandError::Failed(
                "a part of the backup was removed meanwhile; run the command again".to_owned(),
            ));
        }
        // A run that has lost its lock must not add a generation: its objects may be being pruned.
        if let Some(lock) = lock {
            lock.renew().await?;
        }
        summary.write(self.place, attestation).await?;
        Ok(Generation { summary, signer })
    }

    /// Records the time of a complete backup in the network. The backup is good even if that fails.
    async fn record_in_network(&self, manifest: &Manifest) {
        // A node without a log joins the first log that it meets. This write would make it create a
        // log of its own, which could keep it apart from the other nodes. So such a node is not
        // asked.
        let why = if self.has_log {
            let path = with_query("/-/backup/last", &[("time", Some(manifest.time.clone()))]);
            match self.client.perform(Method::PUT, &path).await {
                Ok(_) => return,
                Err(error) => error.to_string(),
            }
        } else {
            "the network has no history yet in which to record it".to_owned()
        };
        self.screen.note(&format!(
            "`gossip-cdn doctor` may not know of this backup: {why}"
        ));
    }

    /// Prints the summary of a new generation, and reports what it lacks.
    fn report(&self, generation: &Generation, written: &Written) -> Outcome {
        let manifest = &written.manifest;
        let number = generation.summary.number;
        let fingerprint = generation.signer.fingerprint();
        let result = json!({
            "generation": number,
            "fingerprint": fingerprint,
            "node": manifest.node,
            "time": manifest.time,
            "files": manifest.files,
            "copied_bytes": written.copied,
            "skipped": manifest.skipped,
            "unreadable": manifest.unreadable,
            "is_current": manifest.is_current,
        });
        self.screen.show(&result, "")?;
        self.screen.note(&format!(
            "{} holds {} (node {}) as of {}, with {} files and buckets; {} were copied",
            self.place,
            printable(&manifest.name),
            manifest.node,
            manifest.time,
            manifest.files,
            HumanBytes(written.copied)
        ));
        self.screen.note(&format!(
            "this is generation {number}, and its signer has the fingerprint {fingerprint}"
        ));
        if matches!(self.place, Place::Folder(_)) {
            self.screen.note(PLAIN_FOLDER_NOTE);
        }
        report_gaps(self.screen, manifest)
    }
}

/// Requests a backup from the node. The node omits the `existing` pieces, and with `is_local` also
/// the contents that only other nodes have.
async fn request_backup(
    client: &Client,
    is_local: bool,
    existing: &[Block],
) -> Result<ClientResponse, CommandError> {
    let body: Vec<u8> = existing.iter().flat_map(encode_saved).collect();
    let request = client.write(Method::POST, &format!("/-/backup?local={is_local}"));
    client.success(request.send_body(body)).await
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
        let message = "the node has not caught up with a majority of the voters, so the backup \
                       may lack recent writes; see `gossip-cdn doctor`";
        screen.error(message);
        tally.add(CommandError::Failed(message.to_owned()));
    }
    if manifest.unreadable > 0 {
        let message = format!(
            "the backup lacks the contents of {}, which no live node could provide intact. If \
             they were overwritten meanwhile, run the command again; otherwise see `gossip-cdn ls \
             --lost` and `gossip-cdn data scrub`. This generation displaces no complete one",
            counted(manifest.unreadable, "file")
        );
        screen.error(&message);
        tally.add(CommandError::Failed(message));
    }
    Ok(tally)
}
