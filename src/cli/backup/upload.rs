//! Writes a backup to another S3 server, with only the public key.
//!
//! 1. The index is replaced after all its objects are there, and older objects are removed only
//!    after that. So the server has a complete backup at every moment after the first run.
//! 2. A run that lacks contents removes nothing, and keeps the index before it.
//! 3. Nobody here can open a pack. So if more than half of one is obsolete, the node sends the rest
//!    again.

use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

use age::secrecy::SecretString;
use age::{Recipient, pq, x25519};
use gossip_cdn_model::ContentHash;
use gossip_cdn_schema::backup::{Frame, Manifest};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::StatusResponse;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::packs::{INDEX, Index, PREVIOUS, Pack, Repository, STATE, data_name, decrypt, encrypt};
use super::{BackupArgs, ask, receive, report};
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

/// What the next run needs to know.
#[derive(Default, Serialize, Deserialize)]
struct State {
    recipients: Vec<String>,
    packs: Vec<Pack>,
}

struct Uploader {
    repository: Repository,
    recipients: Vec<Box<dyn Recipient>>,
    /// Encrypts the state.
    passphrase: SecretString,
    state: State,
    saved_at: Instant,
    needed: BTreeSet<ContentHash>,
    /// The pack that is being written, and the frames for its next object.
    pack: Pack,
    buffer: Vec<u8>,
    /// Hashes the piece that is arriving.
    hasher: blake3::Hasher,
    copied: u64,
    /// How many pieces did not match their hashes.
    rejected: u64,
}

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
    let keys = recipients
        .iter()
        .map(|key| parse_recipient(key))
        .collect::<Option<Vec<_>>>()
        .filter(|keys| !keys.is_empty());
    let keys = keys.ok_or_else(|| {
        CommandError::Usage(
            "add --recipient with a public key (age1...), which `age-keygen` prints".to_owned(),
        )
    })?;
    let client = connection.admin().await?;
    let node = client.json::<StatusResponse>("/-/status").await?.id;
    let _lock = lock(&format!("{node} {}", repository.path("")))?;
    let mut uploader = Uploader {
        repository,
        recipients: keys,
        passphrase: format!(
            "{node} {}",
            client.key().map_or("", |key| key.secret.reveal())
        )
        .into(),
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
    let held = uploader
        .state
        .packs
        .iter()
        .flat_map(|pack| pack.pieces.keys().copied())
        .collect();
    let response = ask(&client, local, &held).await?;
    // Only now is the key known to be the admin key. A weak one could be guessed from the state.
    uploader.save_state().await?;
    let manifest = match receive(screen, response, async |frame| uploader.take(frame).await).await {
        Ok(manifest) => Manifest {
            unreadable: manifest.unreadable + uploader.rejected,
            ..manifest
        },
        Err(error) => {
            // The first error is the one to report.
            uploader.save_state().await.ok();
            return Err(CommandError::Failed(format!(
                "{error}; the backup is as it was before, and the next run will resume"
            )));
        }
    };
    if manifest.node.to_string() != node {
        return Err(CommandError::Failed(
            "two nodes have answered; give --node the address of one".to_owned(),
        ));
    }
    uploader.commit(&manifest).await?;
    report(screen, &destination, &manifest, uploader.copied)
}

/// A classic public key, or a post-quantum one.
#[expect(deprecated, reason = "age-keygen still makes classic keys by default")]
fn parse_recipient(key: &str) -> Option<Box<dyn Recipient>> {
    match key.parse::<x25519::Recipient>() {
        Ok(classic) => Some(Box::new(classic)),
        Err(_) => Some(Box::new(key.parse::<pq::Recipient>().ok()?)),
    }
}

/// Keeps two runs on this machine from removing each other's objects.
fn lock(name: &str) -> Result<File, CommandError> {
    let path = std::env::temp_dir().join(format!(
        "gossip-cdn-backup-{:.16}.lock",
        ContentHash::of(name.as_bytes()).to_string()
    ));
    let file = File::create_new(&path)
        .or_else(|_| File::open(&path))
        .map_err(|error| CommandError::of_file("use", &path, &error))?;
    file.try_lock()
        .map(|()| file)
        .map_err(|_| CommandError::Failed("another backup to this place is under way".to_owned()))
}

fn to_json(value: &impl Serialize) -> Result<Vec<u8>, CommandError> {
    serde_json::to_vec(value).map_err(|error| CommandError::Failed(error.to_string()))
}

impl Uploader {
    /// Finds the packs of earlier runs that are worth keeping. Returns how many of their objects
    /// are not intact.
    async fn resume(&mut self, replaces: bool, verifies: bool) -> Result<usize, CommandError> {
        let present = self.repository.list().await?;
        let identity = age::scrypt::Identity::new(self.passphrase.clone());
        let saved = self.repository.get(STATE).await?;
        let Some(mut state) = saved
            .as_ref()
            .and_then(|saved| serde_json::from_slice::<State>(&decrypt(&[&identity], saved)?).ok())
        else {
            if !replaces && (saved.is_some() || !present.is_empty()) {
                let why = "this place has a backup of another node, or with another admin key; \
                           choose another prefix, or add --replace";
                return Err(CommandError::Usage(why.to_owned()));
            }
            return Ok(0);
        };
        let mut damaged = BTreeSet::new();
        for hash in state
            .packs
            .iter()
            .flat_map(|pack| pack.objects.iter().copied())
        {
            if !present.contains(&hash)
                || verifies && self.repository.get_data(hash).await?.is_none()
            {
                damaged.insert(hash);
            }
        }
        state.packs.retain(|pack| {
            2 * pack.pieces.values().sum::<u64>() >= pack.bytes
                && !pack.objects.iter().any(|hash| damaged.contains(hash))
        });
        if state.recipients == self.state.recipients {
            self.state = state;
        }
        Ok(damaged.len())
    }

    async fn take(&mut self, frame: Frame) -> Result<(), CommandError> {
        match &frame {
            Frame::Keep(hashes) => {
                self.needed.extend(hashes);
                return Ok(());
            }
            Frame::Data(bytes) => {
                self.hasher.update(bytes);
                self.pack.bytes += bytes.len() as u64;
            }
            Frame::Piece(hash) if self.hasher.finalize() == hash.0 => {
                self.pack.pieces.insert(*hash, self.hasher.count());
                self.needed.insert(*hash);
            }
            Frame::Piece(_) => self.rejected += 1,
            Frame::Discard | Frame::End(_) | Frame::Failed(_) => {}
        }
        self.buffer.extend(
            frame
                .encode()
                .map_err(|error| CommandError::Failed(error.to_string()))?,
        );
        if matches!(frame, Frame::Data(_)) {
            return if self.buffer.len() > OBJECT_SIZE {
                self.upload().await
            } else {
                Ok(())
            };
        }
        self.hasher.reset();
        // Half of the size, so that a small piece seldom spans two objects.
        if self.buffer.len() >= OBJECT_SIZE / 2 || !self.pack.objects.is_empty() {
            self.end_pack().await
        } else {
            Ok(())
        }
    }

    async fn upload(&mut self) -> Result<(), CommandError> {
        let encrypted = encrypt(&self.recipients, &std::mem::take(&mut self.buffer))?;
        let hash = ContentHash::of(&encrypted);
        self.copied += encrypted.len() as u64;
        self.pack.objects.push(hash);
        Ok(self.repository.put(&data_name(hash), encrypted).await?)
    }

    async fn end_pack(&mut self) -> Result<(), CommandError> {
        if !self.buffer.is_empty() {
            self.upload().await?;
            self.state.packs.push(std::mem::take(&mut self.pack));
        }
        if self.saved_at.elapsed() >= CHECKPOINT {
            self.save_state().await
        } else {
            Ok(())
        }
    }

    async fn save_state(&mut self) -> Result<(), CommandError> {
        let mut recipient = age::scrypt::Recipient::new(self.passphrase.clone());
        recipient.set_work_factor(WORK_FACTOR);
        self.repository
            .put(
                STATE,
                encrypt(&[Box::new(recipient)], &to_json(&self.state)?)?,
            )
            .await?;
        self.saved_at = Instant::now();
        Ok(())
    }

    /// Makes the stored packs the server's backup. Unless it lacks contents, removes all others.
    async fn commit(&mut self, manifest: &Manifest) -> Result<(), CommandError> {
        self.end_pack().await?;
        let has_database = self.needed.contains(&manifest.database);
        for pack in &mut self.state.packs {
            pack.pieces.retain(|hash, _| self.needed.remove(hash));
        }
        self.state.packs.retain(|pack| !pack.pieces.is_empty());
        self.save_state().await?;
        let repository = &self.repository;
        let used = BTreeSet::from_iter(
            self.state
                .packs
                .iter()
                .flat_map(|pack| pack.objects.iter().copied()),
        );
        let present = repository.list().await?;
        if !has_database || !used.is_subset(&present) {
            return Err(CommandError::Failed(
                "a part of the backup was damaged or removed meanwhile; run the command again"
                    .to_owned(),
            ));
        }
        let has_previous = repository.get(PREVIOUS).await?.is_some();
        if manifest.unreadable > 0
            && !has_previous
            && let Some(index) = repository.get(INDEX).await?
        {
            repository.put(PREVIOUS, index).await?;
        }
        let index = Index {
            manifest: manifest.clone(),
            packs: std::mem::take(&mut self.state.packs),
        };
        repository
            .put(INDEX, encrypt(&self.recipients, &to_json(&index)?)?)
            .await?;
        let obsolete = has_previous
            .then(|| PREVIOUS.to_owned())
            .into_iter()
            .chain(present.difference(&used).copied().map(data_name));
        for name in obsolete.filter(|_| manifest.unreadable == 0) {
            repository.delete(&name).await?;
        }
        Ok(())
    }
}
