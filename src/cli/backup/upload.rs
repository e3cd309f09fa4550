//! Packs, encrypts and uploads the pieces of a backup, with only the public key.
//!
//! 1. The [`State`] lists the packs of earlier runs, only so that they need not be uploaded again.
//!    A node that cannot read it sends everything.
//! 2. Without the private key, a pack cannot be opened and compacted. So if more than half of a
//!    pack is obsolete, the node sends its other pieces again.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_cdn_model::{Block, ContentHash, NodeId};
use gossip_cdn_schema::backup::{Frame, Manifest};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::encryption::{decrypt_with_passphrase, encrypt, encrypt_with_passphrase};
use super::generation::Index;
use super::packs::Pack;
use super::place::Place;
use super::to_json;
use super::writer::{Written, check_metadata};
use crate::error::CommandError;

/// The size at which an object is uploaded. The node waits meanwhile, and gives up on a client that
/// waits for long.
const OBJECT_SIZE: usize = 4 << 20;
/// How often the state is saved, so that a run that is killed can be resumed.
const CHECKPOINT: Duration = Duration::from_mins(5);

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

    /// Returns the pieces in all packs.
    fn pieces(&self) -> impl Iterator<Item = Block> {
        let pieces = self.packs.iter().flat_map(|pack| &pack.pieces);
        pieces.map(|(&hash, &size)| Block { hash, size })
    }
}

/// Groups the frames of one run into packs, and encrypts and uploads them.
pub(super) struct Uploader<'a> {
    place: &'a Place,
    /// Each node has its own state, because it cannot read that of another.
    state_path: String,
    /// Encrypts the state.
    passphrase: String,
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

impl<'a> Uploader<'a> {
    /// Creates an uploader that encrypts for the public keys `recipients`.
    pub(super) fn new(
        place: &'a Place,
        node: NodeId,
        recipients: Vec<String>,
        passphrase: String,
    ) -> Self {
        Self {
            place,
            state_path: format!("state-{node}.age"),
            passphrase,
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
        }
    }

    /// Loads the packs that earlier runs have uploaded, and keeps those that consist of `reusable`
    /// objects and are mostly still needed. Returns their pieces, which the node need not send.
    pub(super) async fn resume(
        &mut self,
        reusable: &BTreeSet<ContentHash>,
    ) -> Result<Vec<Block>, CommandError> {
        // Packs that were encrypted for other public keys cannot be reused.
        if let Some(encrypted) = self.place.read(&self.state_path).await?
            && let Some(json) = decrypt_with_passphrase(&self.passphrase, &encrypted)
            && let Ok(state) = serde_json::from_slice::<State>(&json)
            && state.recipients == self.state.recipients
        {
            self.state = state;
        }
        self.state.packs.retain(|pack| {
            pack.objects.iter().all(|hash| reusable.contains(hash)) && !pack.is_mostly_obsolete()
        });
        Ok(self.state.pieces().collect())
    }

    /// Handles one frame of the node's backup stream, in which each piece (a file that is named by
    /// its hash) arrives as `Data` frames, followed by a `Piece` frame with the hash. The frames
    /// are buffered, and uploaded when they fill an object.
    pub(super) async fn write_frame(&mut self, frame: Frame) -> Result<(), CommandError> {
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
                self.pack.last_piece = Some(*hash);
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
        let encrypted = encrypt(&self.state.recipients, &std::mem::take(&mut self.buffer))?;
        self.copied += encrypted.len() as u64;
        let hash = self.place.put_object(encrypted).await?;
        self.pack.objects.push(hash);
        Ok(())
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
    pub(super) async fn save_state(&mut self) -> Result<(), CommandError> {
        let encrypted = encrypt_with_passphrase(&self.passphrase, &to_json(&self.state)?)?;
        self.place.write(&self.state_path, encrypted).await?;
        self.saved_at = Instant::now();
        Ok(())
    }

    /// Uploads the last pack and the state, and returns the contents of the new generation.
    pub(super) async fn finish(&mut self, mut manifest: Manifest) -> Result<Written, CommandError> {
        self.end_pack().await?;
        check_metadata(&manifest, &self.needed)?;
        // A piece that did not match its hash is missing from the backup, like one that the node
        // could not read.
        manifest.unreadable += self.rejected;
        // Drop the pieces that the new backup does not need. `remove` returns true only once for
        // each hash, so a piece that several packs have stays only in the first.
        for pack in &mut self.state.packs {
            pack.pieces.retain(|hash, _| self.needed.remove(hash));
        }
        self.state.packs.retain(|pack| !pack.pieces.is_empty());
        self.save_state().await?;

        let objects = self.state.objects().collect();
        let packs = std::mem::take(&mut self.state.packs);
        let index = Index { manifest, packs };
        Ok(Written {
            index: encrypt(&self.state.recipients, &to_json(&index)?)?,
            manifest: index.manifest,
            objects,
            copied: self.copied,
        })
    }
}
