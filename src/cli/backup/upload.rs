//! Writes a backup to another S3 server, with only the public key.
//!
//! 1. The index is replaced after all its objects are there, and older objects are removed only
//!    after that. So the server has a complete backup at every moment after the first run.
//! 2. A run that lacks contents removes nothing, and keeps the index before it.
//! 3. Without the private key, a pack cannot be opened and compacted. So if more than half of a
//!    pack is obsolete, the node sends its other pieces again.

use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

use age::secrecy::SecretString;
use age::{Recipient, pq, x25519};
use gossip_cdn_model::ContentHash;
use gossip_cdn_platform::process;
use gossip_cdn_schema::backup::{Frame, Manifest};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::StatusResponse;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::packs::{
    INDEX, Index, PREVIOUS, Pack, Repository, STATE, data_name, decrypt_json, encrypt,
};
use super::{BackupArgs, receive_frames, report, request_backup};
use crate::Outcome;
use crate::error::CommandError;
use crate::screen::Screen;

/// The size at which an object is uploaded. The node waits meanwhile, and gives up on a client that
/// waits for long.
const OBJECT_SIZE: usize = 4 << 20;
/// How often the state is saved, so that a run that is killed can be resumed.
const CHECKPOINT: Duration = Duration::from_mins(5);
/// The cost of scrypt, as a power of two. The admin key is random, so it needs no stretching.
const WORK_FACTOR: u8 = 1;

/// The progress of the backup, which is saved on the server for the next run.
#[derive(Default, Serialize, Deserialize)]
struct State {
    /// The public keys for which the packs are encrypted.
    recipients: Vec<String>,
    packs: Vec<Pack>,
}

impl State {
    /// Returns the hashes of the data objects of all packs.
    fn objects(&self) -> impl Iterator<Item = ContentHash> {
        self.packs
            .iter()
            .flat_map(|pack| pack.objects.iter().copied())
    }

    /// Returns the hashes of the pieces in all packs.
    fn pieces(&self) -> impl Iterator<Item = ContentHash> {
        self.packs
            .iter()
            .flat_map(|pack| pack.pieces.keys().copied())
    }
}

/// Groups the frames of one run into packs, and encrypts and uploads them.
struct Uploader {
    repository: Repository,
    recipients: Vec<Box<dyn Recipient>>,
    /// Encrypts the state.
    passphrase: SecretString,
    state: State,
    saved_at: Instant,
    /// The pieces of the new backup.
    needed: BTreeSet<ContentHash>,
    /// The pack that is being written.
    pack: Pack,
    /// The encoded frames for the next object of that pack.
    buffer: Vec<u8>,
    /// Hashes the piece that is arriving.
    hasher: blake3::Hasher,
    /// The encrypted bytes that this run has uploaded.
    copied: u64,
    /// How many pieces did not match their hashes.
    rejected: u64,
}

/// Copies the node to another S3 server. Uploads only the pieces that earlier runs have not stored
/// there.
pub(super) async fn run(screen: &Screen, arguments: BackupArgs) -> Outcome {
    let BackupArgs {
        destination,
        recipients,
        local,
        verify,
        replace,
        region,
        connection,
    } = arguments;
    let repository = Repository::new(&destination.to_string_lossy(), region)?;
    let public_keys = parse_recipients(&recipients)?;
    let client = connection.admin().await?;
    let node = client.json::<StatusResponse>("/-/status").await?.id;
    let _lock = lock(&format!("{node} {}", repository.path("")))?;

    let secret = client.key().map_or("", |key| key.secret.reveal());
    let mut uploader = Uploader {
        repository,
        recipients: public_keys,
        passphrase: format!("{node} {secret}").into(),
        state: State {
            recipients,
            packs: Vec::new(),
        },
        saved_at: Instant::now(),
        needed: BTreeSet::new(),
        pack: Pack::default(),
        buffer: Vec::new(),
        hasher: blake3::Hasher::new(),
        copied: 0,
        rejected: 0,
    };
    let damaged = uploader.resume(replace, verify).await?;
    if verify || damaged > 0 {
        screen.note(&format!(
            "checked the existing backup, and found {}",
            counted(damaged, "damaged or missing object")
        ));
    }

    let existing = uploader.state.pieces().collect();
    let response = request_backup(&client, local, &existing).await?;
    // The state is encrypted with the client's key, and a weak key could be guessed from it. So it
    // is saved only now that the node has accepted that key as its admin key, which is random.
    uploader.save_state().await?;

    let write_frame = async |frame| uploader.write_frame(frame).await;
    let mut manifest = match receive_frames(screen, response, write_frame).await {
        Ok(manifest) => manifest,
        Err(error) => {
            // If saving fails too, the first error is still the one to report.
            uploader.save_state().await.ok();
            return Err(CommandError::Failed(format!(
                "{error}; the backup is as it was before, and the next run will resume"
            )));
        }
    };
    manifest.unreadable += uploader.rejected;

    // A load balancer may have chosen another node for the second request.
    if manifest.node.to_string() != node {
        return Err(CommandError::Failed(
            "two nodes have answered; give --node the address of one".to_owned(),
        ));
    }
    uploader.commit(&manifest).await?;
    report(screen, &destination, &manifest, uploader.copied)
}

/// Parses the values of `--recipient`. Fails if there are none, or if one is not a public key.
fn parse_recipients(texts: &[String]) -> Result<Vec<Box<dyn Recipient>>, CommandError> {
    let parsed: Option<Vec<_>> = texts.iter().map(|text| parse_recipient(text)).collect();
    match parsed {
        Some(keys) if !keys.is_empty() => Ok(keys),
        Some(_) | None => Err(CommandError::Usage(
            "add --recipient with a public key (age1...), which `age-keygen` prints".to_owned(),
        )),
    }
}

/// Parses a classic or a post-quantum public key of age.
#[expect(deprecated, reason = "age-keygen still makes classic keys by default")]
fn parse_recipient(key: &str) -> Option<Box<dyn Recipient>> {
    match key.parse::<x25519::Recipient>() {
        Ok(classic) => Some(Box::new(classic)),
        Err(_) => Some(Box::new(key.parse::<pq::Recipient>().ok()?)),
    }
}

/// Locks a temporary file that stands for `name`, until the returned file is dropped. This keeps
/// two runs on this machine from removing each other's objects.
fn lock(name: &str) -> Result<File, CommandError> {
    let hash = ContentHash::of(name.as_bytes()).to_string();
    let path = process::temp_dir().join(format!("gossip-cdn-backup-{hash:.16}.lock"));
    let file = File::create_new(&path)
        .or_else(|_| File::open(&path))
        .map_err(|error| CommandError::of_file("use", &path, &error))?;
    if file.try_lock().is_err() {
        return Err(CommandError::Failed(
            "another backup to this place is under way".to_owned(),
        ));
    }
    Ok(file)
}

fn to_json(value: &impl Serialize) -> Result<Vec<u8>, CommandError> {
    serde_json::to_vec(value).map_err(|error| CommandError::Failed(error.to_string()))
}

impl Uploader {
    /// Loads the list of packs (groups of encrypted objects) that earlier runs have uploaded, and
    /// keeps those that are intact and mostly still needed. The node then sends the contents of the
    /// other packs again.
    ///
    /// Returns the number of objects that are missing or, with `verify`, damaged. Fails if the
    /// server has a backup whose list cannot be decrypted, unless `replace` is set.
    async fn resume(&mut self, replace: bool, verify: bool) -> Result<usize, CommandError> {
        let stored_objects = self.repository.list().await?;
        let identity = age::scrypt::Identity::new(self.passphrase.clone());
        let encrypted_state = self.repository.get(STATE).await?;
        let has_backup = encrypted_state.is_some() || !stored_objects.is_empty();
        let saved_state =
            encrypted_state.and_then(|bytes| decrypt_json::<State>(&[&identity], &bytes));
        let Some(mut state) = saved_state else {
            if has_backup && !replace {
                let why = "this place has a backup of another node, or with another admin key; \
                           choose another prefix, or add --replace";
                return Err(CommandError::Usage(why.to_owned()));
            }
            return Ok(0);
        };

        let mut damaged = BTreeSet::new();
        for hash in state.objects() {
            let is_missing = !stored_objects.contains(&hash);
            if is_missing || (verify && self.repository.get_data(hash).await?.is_none()) {
                damaged.insert(hash);
            }
        }
        state.packs.retain(|pack| {
            let is_damaged = pack.objects.iter().any(|hash| damaged.contains(hash));
            !is_damaged && !pack.is_mostly_obsolete()
        });

        // Packs that were encrypted for other public keys cannot be reused.
        if state.recipients == self.state.recipients {
            self.state = state;
        }
        Ok(damaged.len())
    }

    /// Handles one frame of the node's backup stream, in which each piece (a file that is named by
    /// its hash) arrives as `Data` frames, followed by a `Piece` frame with the hash. The frames
    /// are buffered, and uploaded when they fill an object.
    async fn write_frame(&mut self, frame: Frame) -> Result<(), CommandError> {
        match &frame {
            // The backup has these pieces already, and still needs them.
            Frame::Keep(hashes) => {
                self.needed.extend(hashes);
                Ok(())
            }
            Frame::Data(bytes) => {
                self.hasher.update(bytes);
                self.pack.bytes += bytes.len() as u64;
                self.buffer_frame(&frame)?;
                if self.buffer.len() > OBJECT_SIZE {
                    self.upload_buffer().await?;
                }
                Ok(())
            }
            Frame::Piece(hash) => {
                if self.hasher.finalize() == hash.0 {
                    self.pack.pieces.insert(*hash, self.hasher.count());
                    self.needed.insert(*hash);
                } else {
                    self.rejected += 1;
                }
                self.end_piece(&frame).await
            }
            // The data since the last piece is void, so nothing is recorded for it.
            Frame::Discard | Frame::End(_) | Frame::Failed(_) => self.end_piece(&frame).await,
        }
    }

    fn buffer_frame(&mut self, frame: &Frame) -> Result<(), CommandError> {
        let encoded = frame
            .encode()
            .map_err(|error| CommandError::Failed(error.to_string()))?;
        self.buffer.extend(encoded);
        Ok(())
    }

    /// Buffers the frame that ends a piece. Also ends the current pack, the group of objects in
    /// which consecutive pieces are stored, if it is large enough. A pack can end only between
    /// pieces.
    async fn end_piece(&mut self, last_frame: &Frame) -> Result<(), CommandError> {
        self.buffer_frame(last_frame)?;
        self.hasher.reset();

        // Ending a pack at half of an object's size means that a small piece seldom spans two
        // objects.
        let is_half_full = self.buffer.len() >= OBJECT_SIZE / 2;
        let has_full_object = !self.pack.objects.is_empty();
        if is_half_full || has_full_object {
            self.end_pack().await?;
        }
        Ok(())
    }

    /// Encrypts the buffered frames, and uploads them as the next object of the current pack.
    async fn upload_buffer(&mut self) -> Result<(), CommandError> {
        let encrypted = encrypt(&self.recipients, &std::mem::take(&mut self.buffer))?;
        let hash = ContentHash::of(&encrypted);
        self.copied += encrypted.len() as u64;
        self.pack.objects.push(hash);
        Ok(self.repository.put(&data_name(hash), encrypted).await?)
    }

    /// Uploads the rest of the current pack and begins a new one. Saves the state if a checkpoint
    /// is due.
    async fn end_pack(&mut self) -> Result<(), CommandError> {
        if !self.buffer.is_empty() {
            self.upload_buffer().await?;
            self.state.packs.push(std::mem::take(&mut self.pack));
        }
        if self.saved_at.elapsed() >= CHECKPOINT {
            self.save_state().await?;
        }
        Ok(())
    }

    /// Encrypts the state with the passphrase, and uploads it.
    async fn save_state(&mut self) -> Result<(), CommandError> {
        let mut recipient = age::scrypt::Recipient::new(self.passphrase.clone());
        recipient.set_work_factor(WORK_FACTOR);
        let encrypted = encrypt(&[Box::new(recipient)], &to_json(&self.state)?)?;
        self.repository.put(STATE, encrypted).await?;
        self.saved_at = Instant::now();
        Ok(())
    }

    /// Completes the backup by replacing the server's index with one that lists the uploaded packs.
    /// Then deletes the objects that the index does not use. If the node could not read some files,
    /// nothing is deleted, and an earlier index is kept, because it may still have them.
    async fn commit(&mut self, manifest: &Manifest) -> Result<(), CommandError> {
        self.end_pack().await?;
        let has_database = self.needed.contains(&manifest.database);
        // Drop the pieces that the new backup does not need. `remove` returns true only once for
        // each hash, so a piece that several packs have stays only in the first.
        for pack in &mut self.state.packs {
            pack.pieces.retain(|hash, _| self.needed.remove(hash));
        }
        self.state.packs.retain(|pack| !pack.pieces.is_empty());
        self.save_state().await?;

        let repository = &self.repository;
        let used_objects: BTreeSet<ContentHash> = self.state.objects().collect();
        let stored_objects = repository.list().await?;
        if !has_database || !used_objects.is_subset(&stored_objects) {
            return Err(CommandError::Failed(
                "a part of the backup was damaged or removed meanwhile; run the command again"
                    .to_owned(),
            ));
        }

        // If this run is incomplete, save the old index as `PREVIOUS`, unless an earlier incomplete
        // run has saved one already.
        let is_complete = manifest.unreadable == 0;
        let has_previous = repository.get(PREVIOUS).await?.is_some();
        if !is_complete
            && !has_previous
            && let Some(last_index) = repository.get(INDEX).await?
        {
            repository.put(PREVIOUS, last_index).await?;
        }
        let index = Index {
            manifest: manifest.clone(),
            packs: std::mem::take(&mut self.state.packs),
        };
        let encrypted_index = encrypt(&self.recipients, &to_json(&index)?)?;
        repository.put(INDEX, encrypted_index).await?;

        if is_complete {
            if has_previous {
                repository.delete(PREVIOUS).await?;
            }
            for hash in stored_objects.difference(&used_objects) {
                repository.delete(&data_name(*hash)).await?;
            }
        }
        Ok(())
    }
}
