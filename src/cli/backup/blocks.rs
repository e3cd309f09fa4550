//! Reads the blocks of a file from the pieces of a backup, and decrypts them if necessary.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use gossip_cdn_model::Block;
use gossip_cdn_model::blocks::Segment;
use gossip_cdn_model::encryption::{BlockDecryptor, KeyError};
use gossip_cdn_schema::backup::{CatalogEntry, piece_path};

/// How many stored bytes are read at once.
const READ_SIZE: u64 = 256 << 10;

/// Reads the decrypted bytes of a piece.
struct Decrypting {
    piece: File,
    decryptor: BlockDecryptor,
    /// What has been decrypted, and not yet read.
    decrypted: Cursor<Vec<u8>>,
}

/// Returns the hash and the size of the plain bytes in each block of `file`.
pub(super) fn plain_blocks(file: &CatalogEntry) -> Result<Vec<Block>, KeyError> {
    let plain = |segment: Segment| match &file.keys {
        Some((blob, keyring)) => keyring.plain_block(*blob, &segment),
        None => Ok(segment.plain),
    };
    file.segments().map(plain).collect()
}

/// Opens a block of `file` in the folder `pieces`. Its bytes may still be compressed.
pub(super) fn open_decrypted(
    file: &CatalogEntry,
    segment: Segment,
    pieces: &Path,
) -> io::Result<Box<dyn Read>> {
    let piece = File::open(piece_path(pieces, segment.block.hash))?;
    let (Some(encryption), Some((blob, keyring))) = (&segment.encryption, &file.keys) else {
        return Ok(Box::new(piece));
    };
    let key = keyring
        .block_key(*blob, encryption)
        .map_err(io::Error::other)?;
    Ok(Box::new(Decrypting {
        piece,
        decryptor: key.decryptor(segment.block.size, 0..segment.decrypted_size()),
        decrypted: Cursor::default(),
    }))
}

impl Read for Decrypting {
    /// Returns decrypted bytes that are left over, or else decrypts more of the piece until there
    /// are some.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.decrypted.read(buffer)?;
            if length > 0 || buffer.is_empty() || self.decryptor.is_done() {
                return Ok(length);
            }
            let mut stored = Vec::new();
            if (&self.piece).take(READ_SIZE).read_to_end(&mut stored)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let decrypted = self.decryptor.update(&stored).map_err(io::Error::other)?;
            self.decrypted = Cursor::new(decrypted);
        }
    }
}
