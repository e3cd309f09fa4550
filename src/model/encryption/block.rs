//! The format of an encrypted block: the STREAM construction, as in age.
//!
//! ```text
//!  16,368 bytes, encrypted | tag (16) | 16,368 bytes, encrypted | tag (16) | ... | the rest | tag
//! ```
//!
//! 1. A chunk with its tag is one group of the block's hash tree, and a range of bytes is found by
//!    arithmetic.
//! 2. A chunk's nonce is its index, and says whether it is the last one. So no chunk can be
//!    changed, moved or left out.
//! 3. The key follows from a data key, its owner, and a random salt of this block.

use std::mem::take;
use std::ops::Range;

use ring::aead::{Aad, LessSafeKey};

use super::{DataKey, DataKeyId, KeyError, Keyring, Salt, TAG, cipher, nonce};
use crate::blocks::{Block, Segment};
use crate::ids::{BlobId, ContentHash};
use crate::owner::OwnerId;

/// The bytes of a chunk with its tag.
const STORED_CHUNK: usize = 16 << 10;
/// The bytes of a chunk before its encryption.
const CHUNK: usize = STORED_CHUNK - TAG;

/// What a reader must know about an encrypted block, besides the data key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockEncryption {
    /// The data key.
    pub key: DataKeyId,
    /// The random salt.
    pub salt: Salt,
    /// Whether the bytes were compressed before they were encrypted.
    pub is_compressed: bool,
}

/// The key of one block.
#[derive(Clone)]
pub struct BlockKey {
    cipher: LessSafeKey,
    /// Hides the hash of the plain bytes.
    mask: [u8; 32],
}

/// Encrypts a block while its bytes arrive.
pub struct BlockEncryptor {
    key: BlockKey,
    id: DataKeyId,
    salt: Salt,
    /// The index of the chunk in `pending`.
    index: u64,
    /// At most one chunk. It waits until it is known whether it is the last.
    pending: Vec<u8>,
}

/// Decrypts a range of a block while its stored bytes arrive.
pub struct BlockDecryptor {
    key: BlockKey,
    stored_size: u64,
    /// The decrypted bytes that are still to be returned.
    wanted: Range<u64>,
    /// The beginning of the chunk in which `wanted` begins.
    pending: Vec<u8>,
}

impl BlockEncryption {
    /// Returns how many bytes a block of `stored_size` bytes has after its decryption.
    pub fn decrypted_size(stored_size: u64) -> u64 {
        let chunk_count = stored_size.div_ceil(STORED_CHUNK as u64);
        stored_size.saturating_sub(chunk_count * TAG as u64)
    }

    /// Returns how many bytes are stored for `size` bytes.
    pub fn stored_size(size: u64) -> u64 {
        size + size.div_ceil(CHUNK as u64) * TAG as u64
    }

    /// Returns the range of a stored block that must be read to decrypt the bytes in `range`. It
    /// consists of whole chunks with their tags. `stored_size` is the size of that block.
    pub fn stored_range(range: &Range<u64>, stored_size: u64) -> Range<u64> {
        if range.is_empty() {
            return 0..0;
        }
        let start = range.start / CHUNK as u64 * STORED_CHUNK as u64;
        let end = range.end.div_ceil(CHUNK as u64) * STORED_CHUNK as u64;
        start..end.min(stored_size)
    }
}

impl BlockKey {
    /// Derives the cipher and the mask of the block that has this `salt`.
    fn new(key: &DataKey, owner: OwnerId, salt: &Salt) -> Self {
        let inputs = [&owner.0.to_be_bytes()[..], salt];
        let hasher = key.hasher("gossip-cdn 2027 key of a block", &inputs);
        let mut output = hasher.finalize_xof();
        let mut secret = [0; 32];
        let mut mask = [0; 32];
        output.fill(&mut secret);
        output.fill(&mut mask);
        Self {
            cipher: cipher(&secret),
            mask,
        }
    }

    /// Returns `hash` XOR the mask. That hides a plain hash, and reveals a hidden one.
    fn toggle_mask(&self, hash: ContentHash) -> ContentHash {
        ContentHash(std::array::from_fn(|at| hash.0[at] ^ self.mask[at]))
    }

    /// Begins to decrypt the bytes in `wanted` of a block of `stored_size` bytes. The decryptor
    /// must be given the bytes in [`BlockEncryption::stored_range`].
    pub fn decryptor(&self, stored_size: u64, wanted: Range<u64>) -> BlockDecryptor {
        BlockDecryptor {
            key: self.clone(),
            stored_size,
            wanted,
            pending: Vec::new(),
        }
    }
}

impl Keyring {
    /// Begins a block under the current key. `salt` must be random, and never be used again.
    pub fn block_encryptor(&self, salt: Salt) -> Result<BlockEncryptor, KeyError> {
        let key = self.current()?;
        Ok(BlockEncryptor {
            key: BlockKey::new(key, self.owner(), &salt),
            id: key.id(),
            salt,
            index: 0,
            pending: Vec::new(),
        })
    }

    /// Returns the key of a block of the record `blob`.
    pub fn block_key(&self, blob: BlobId, block: &BlockEncryption) -> Result<BlockKey, KeyError> {
        let key = self.find(blob, block.key)?;
        Ok(BlockKey::new(key, self.owner(), &block.salt))
    }

    /// Returns the hash and the size of the plain bytes in a segment of the record `blob`. An
    /// encrypted segment has that hash only in masked form, so this needs its key.
    pub fn plain_block(&self, blob: BlobId, segment: &Segment) -> Result<Block, KeyError> {
        let mut plain = segment.plain;
        if let Some(encryption) = &segment.encryption {
            plain.hash = self.block_key(blob, encryption)?.toggle_mask(plain.hash);
        }
        Ok(plain)
    }
}

impl BlockEncryptor {
    /// Takes the next plain bytes of the block, and returns the encrypted chunks that are complete.
    /// The rest waits for the next call, or for [`Self::last_chunk`].
    pub fn update(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        // Before `chunk_start`, `stored` has encrypted chunks. From there on, it collects the next
        // plain chunk, which is then encrypted in place.
        let mut stored = take(&mut self.pending);
        stored.reserve(bytes.len() + (bytes.len() / CHUNK + 1) * TAG);
        let mut chunk_start = 0;
        while !bytes.is_empty() {
            // A full chunk is sealed only when more bytes follow, which shows that it is not the
            // last.
            if stored.len() - chunk_start == CHUNK {
                let is_last = false;
                self.seal(&mut stored, chunk_start, is_last);
                chunk_start = stored.len();
            }
            let room = CHUNK - (stored.len() - chunk_start);
            let (taken, rest) = bytes.split_at(room.min(bytes.len()));
            stored.extend_from_slice(taken);
            bytes = rest;
        }
        self.pending = split_off_pending(&mut stored, chunk_start);
        stored
    }

    /// Encrypts the remaining bytes as the last chunk, and returns that chunk. An empty block has
    /// no chunk, so the result is then empty.
    pub fn last_chunk(&mut self) -> Vec<u8> {
        let mut stored = take(&mut self.pending);
        if !stored.is_empty() {
            let is_last = true;
            self.seal(&mut stored, 0, is_last);
        }
        stored
    }

    /// Returns the segment for the finished, encrypted `block`. `plain` describes the bytes that a
    /// client reads from it; their hash is masked, because it would give them away.
    pub fn segment(&self, block: Block, plain: Block, is_compressed: bool) -> Segment {
        Segment {
            block,
            plain: Block {
                hash: self.key.toggle_mask(plain.hash),
                size: plain.size,
            },
            encryption: Some(BlockEncryption {
                key: self.id,
                salt: self.salt,
                is_compressed,
            }),
        }
    }

    /// Encrypts the bytes of `stored` from `start` on in place, as the next chunk, and appends its
    /// tag.
    fn seal(&mut self, stored: &mut Vec<u8>, start: usize, is_last: bool) {
        let nonce = nonce(self.index, is_last);
        let tag = self
            .key
            .cipher
            .seal_in_place_separate_tag(nonce, Aad::empty(), &mut stored[start..])
            .expect("a chunk is far below the limit of AES-GCM");
        stored.extend_from_slice(tag.as_ref());
        self.index += 1;
    }
}

impl BlockDecryptor {
    /// Takes the next stored bytes, and returns the wanted bytes of the chunks that are complete.
    pub fn update(&mut self, mut stored: &[u8]) -> Result<Vec<u8>, KeyError> {
        // Before `chunk_start`, `plain` has decrypted bytes. From there on, it collects the next
        // encrypted chunk, which is decrypted in place when it is complete.
        let mut plain = take(&mut self.pending);
        plain.reserve(stored.len());
        let mut chunk_start = 0;
        while !stored.is_empty() {
            // `open` advances `wanted.start`, so this is the chunk that is being received.
            let index = self.wanted.start / CHUNK as u64;
            let stored_rest = self.stored_size.saturating_sub(index * STORED_CHUNK as u64);
            let chunk_length = at_most(stored_rest, STORED_CHUNK);
            // Fail if the caller passes bytes beyond the wanted range, or beyond the block.
            if self.is_done() || chunk_length == 0 {
                return Err(KeyError::Mismatch);
            }
            let lacking = chunk_length - (plain.len() - chunk_start);
            let (taken, rest) = stored.split_at(lacking.min(stored.len()));
            plain.extend_from_slice(taken);
            stored = rest;
            if taken.len() == lacking {
                let is_last = stored_rest == chunk_length as u64;
                let wanted_length = self.open(&mut plain[chunk_start..], index, is_last)?;
                chunk_start += wanted_length;
                plain.truncate(chunk_start);
            }
        }
        self.pending = split_off_pending(&mut plain, chunk_start);
        Ok(plain)
    }

    /// Returns whether all wanted bytes were returned.
    pub fn is_done(&self) -> bool {
        self.wanted.is_empty()
    }

    /// Decrypts `chunk` in place, and moves the wanted bytes to the front of it. Returns how many
    /// these are, and advances `self.wanted` past them. Fails if the chunk was altered, or has no
    /// wanted byte.
    fn open(&mut self, chunk: &mut [u8], index: u64, is_last: bool) -> Result<usize, KeyError> {
        let plain = self
            .key
            .cipher
            .open_in_place(nonce(index, is_last), Aad::empty(), chunk)
            .map_err(|_| KeyError::Mismatch)?;
        let offset = index * CHUNK as u64;
        let start = at_most(self.wanted.start - offset, plain.len());
        let end = at_most(self.wanted.end - offset, plain.len());
        if start == end {
            return Err(KeyError::Mismatch);
        }
        if start > 0 {
            plain.copy_within(start..end, 0);
        }
        self.wanted.start += (end - start) as u64;
        Ok(end - start)
    }
}

/// Removes and returns the bytes from `start` on. Unlike `split_off`, it copies nothing if `start`
/// is 0.
fn split_off_pending(bytes: &mut Vec<u8>, start: usize) -> Vec<u8> {
    if start == 0 {
        take(bytes)
    } else {
        bytes.split_off(start)
    }
}

/// Returns the lesser of `length` and `limit`.
fn at_most(length: u64, limit: usize) -> usize {
    usize::try_from(length).unwrap_or(usize::MAX).min(limit)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::keys::tests::keyring;
    use super::*;

    const BLOB: fn() -> BlobId = || BlobId::random(OwnerId::FOUNDER, [7; 16]);

    /// Encrypts `plain` in pieces of `step` bytes.
    pub(in super::super) fn encrypt(plain: &[u8], step: usize, salt: u8) -> (Vec<u8>, Segment) {
        let mut encryptor = keyring(&[1]).block_encryptor([salt; 16]).unwrap();
        let pieces = plain.chunks(step).map(|piece| encryptor.update(piece));
        let mut stored: Vec<u8> = pieces.flatten().collect();
        stored.extend(encryptor.last_chunk());
        let block_of = |bytes: &[u8]| Block {
            hash: ContentHash::of(bytes),
            size: bytes.len() as u64,
        };
        let segment = encryptor.segment(block_of(&stored), block_of(plain), false);
        (stored, segment)
    }

    /// Returns `None` unless all bytes in `range` are decrypted.
    fn decrypt(stored: &[u8], segment: Segment, range: Range<u64>, step: usize) -> Option<Vec<u8>> {
        let key = keyring(&[1]).block_key(BLOB(), &segment.encryption?);
        let size = stored.len() as u64;
        let needed = BlockEncryption::stored_range(&range, size);
        let needed = stored.get(at_most(needed.start, usize::MAX)..at_most(needed.end, usize::MAX));
        let mut decryptor = key.ok()?.decryptor(size, range);
        let mut plain = Vec::new();
        for piece in needed?.chunks(step) {
            plain.extend(decryptor.update(piece).ok()?);
        }
        decryptor.is_done().then_some(plain)
    }

    fn bytes(length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        bytes
    }

    /// An offset within two bytes of a border between chunks.
    fn near_border() -> impl Strategy<Value = usize> {
        (0..5_usize, 0..5_usize).prop_map(|(chunk, at)| (chunk * CHUNK + at).saturating_sub(2))
    }

    proptest! {
        #[test]
        fn every_range_decrypts_however_the_bytes_arrive(
            mut offsets in [near_border(), near_border(), near_border()],
            write_step in prop_oneof![50..100_usize, near_border().prop_map(|step| step + 50)],
            read_step in prop_oneof![50..100_usize, Just(STORED_CHUNK), Just(1 << 20)],
        ) {
            offsets.sort_unstable();
            let [start, end, size] = offsets;
            let plain = bytes(size);
            let (stored, segment) = encrypt(&plain, write_step, 1);
            prop_assert_eq!(&stored, &encrypt(&plain, usize::MAX, 1).0);
            prop_assert_eq!(segment.block.size, BlockEncryption::stored_size(size as u64));
            prop_assert_eq!(BlockEncryption::decrypted_size(segment.block.size), size as u64);

            let read = decrypt(&stored, segment, start as u64..end as u64, read_step);
            prop_assert_eq!(read.as_deref(), Some(&plain[start..end]));
        }
    }

    #[test]
    fn a_changed_moved_or_missing_chunk_is_an_error() {
        let (stored, segment) = encrypt(&bytes(3 * CHUNK), 1000, 1);
        let (other, _) = encrypt(&bytes(3 * CHUNK), 1000, 2);
        let (chunks, _) = stored.as_chunks::<STORED_CHUNK>();
        let reads = |stored: &[u8]| {
            let size = BlockEncryption::decrypted_size(stored.len() as u64);
            decrypt(stored, segment, 0..size, 5000).is_some()
        };
        assert!(reads(&stored));

        for at in [0, CHUNK, STORED_CHUNK, stored.len() - 1] {
            let mut changed = stored.clone();
            changed[at] ^= 1;
            assert!(!reads(&changed), "byte {at}");
        }
        for order in [&[1, 0, 2][..], &[0, 1], &[0, 2], &[1, 2], &[0, 1, 2, 2]] {
            let moved: Vec<u8> = order.iter().flat_map(|index| chunks[*index]).collect();
            assert!(!reads(&moved), "{order:?}");
        }
        assert!(!reads(&stored[..stored.len() - 1]));
        assert!(!reads(&other));
    }

    #[test]
    fn only_the_key_reveals_the_plain_hash_and_only_for_a_record_of_its_owner() {
        let (_, segment) = encrypt(b"short", 2, 1);
        let hash = ContentHash::of(b"short");
        assert_ne!(segment.plain.hash, hash);
        assert_ne!(segment.plain.hash, encrypt(b"short", 2, 2).1.plain.hash);

        let plain = keyring(&[1]).plain_block(BLOB(), &segment);
        assert_eq!(plain, Ok(Block { hash, size: 5 }));
        let of_guest = BlobId::random(OwnerId(5), [7; 16]);
        let plain = keyring(&[1]).plain_block(of_guest, &segment);
        assert_eq!(plain, Err(KeyError::OtherOwner));
    }
}
